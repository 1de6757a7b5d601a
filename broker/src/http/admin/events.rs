//! Cluster events as seen by this broker, either as a list or as a live stream of server-sent
//! events.
//!
//! Each broker numbers the events that it stores on its volume. An event id consists of the
//! broker's id, the volume's id and the event's number. If a reader resumes on a different broker,
//! the new broker can therefore see that the id is not one of its own. The new broker then sends a
//! `reset` event, which warns the reader that it may have missed events.

use crate::http::serve::call::{accepts, header_text};
use crate::http::serve::slots::Slot;
use crate::http::serve::{App, Call, sse};
use crate::service::context::Context;
use crate::service::error::ServiceResult;
use crate::service::monitoring;
use crate::service::monitoring::events;
use crate::service::monitoring::events::{GoOn, event_id, event_place};
use axum::Json;
use axum::body::Body;
use axum::extract::State;
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use pubsub_core::limits::EVENTS_LIST_MAX;
use pubsub_core::wire::admin::EventList;
use pubsub_core::wire::error::Problem;
use std::convert::Infallible;
use std::fmt::Write;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::Instant;

/// The default number of events in a list response. This is also the maximum number of events in
/// one chunk of a stream.
const EVENTS_DEFAULT: u32 = 100;
/// The interval between keep-alive comments on an idle stream.
const KEEP_ALIVE_EVERY: Duration = Duration::from_secs(5);
/// The maximum lifetime of one stream. When the stream ends, the reader reconnects and resumes with
/// `Last-Event-ID`.
const LIFE: Duration = Duration::from_secs(600);

/// Returns cluster events, as seen by this broker.
///
/// The response is a stream of server-sent events, or a JSON list if you send `Accept: application/json`.
/// Each broker has its own event ids. A client that resumes with an event id from another broker gets
/// `event: reset`, followed by new events.
#[utoipa::path(
    get, path = "/admin/events", tag = "admin",
    params(
        ("after" = Option<String>, Query, description = "Continue after the event with this id; `0` starts \
            at the oldest retained event. If omitted, a stream sends only new events, and a JSON list \
            contains the newest events"),
        ("limit" = Option<u32>, Query, minimum = 1, maximum = 1000, description = "Maximum number of events in a list; default 100"),
        ("Last-Event-ID" = Option<String>, Header, description = "Continue after the event with this id. \
            This header overrides `after`; browsers send the header when they reconnect"),
    ),
    responses(
        (status = 200, description = "Events, oldest first", content(
            (EventList = "application/json"),
            (String = "text/event-stream"),
        )),
        (status = 503, description = "OVERLOADED: too many streams are open on this broker", body = Problem),
    )
)]
pub(crate) async fn events(State(app): State<App>, call: Call) -> ServiceResult<Response> {
    let mut query = call.query();
    let limit = query
        .number("limit", 1, EVENTS_LIST_MAX)
        .unwrap_or(EVENTS_DEFAULT);
    let last = Some(header_text(&call.headers, "last-event-id"));
    let after = last.filter(|id| !id.is_empty()).or(query.text("after"));
    let from = after.map(|id| event_place(&app, id));
    query.finish()?;
    if accepts(&call.headers, "application/json") && !accepts(&call.headers, "text/event-stream") {
        return Ok(Json(events::events(&app, &call.cx, from, limit).await?.0).into_response());
    }
    sse::or_come_back(
        sse::is_event_source(&call.headers),
        stream(app, call.cx, from).await,
    )
}

/// The state of one event stream.
struct Follower {
    app: App,
    cx: Context,
    /// The position in this broker's event log after which the stream continues.
    after: GoOn,
    kept: watch::Receiver<u64>,
    /// The chunk to send before any event.
    greeting: Option<String>,
    ends: Instant,
    over: bool,
    place: Slot,
}

async fn stream(app: App, cx: Context, from: Option<GoOn>) -> ServiceResult<Response> {
    let place = app.event_streams.enter()?;
    // Subscribe before reading the event log, so that no event is missed in between.
    let kept = monitoring::monitor(&app, &cx)?.events_kept();
    let (now, newest) = events::events(&app, &cx, None, 0).await?;
    let (after, greeting) = match from {
        None => (newest, place_mark(&now.last_id)),
        Some(from) => match (from, events::events(&app, &cx, Some(from), 1).await?) {
            (GoOn::Behind(number), (EventList { reset: false, .. }, _)) => {
                (from, place_mark(&event_id(&app, number)))
            }
            (_, (list, newest)) => (newest, reset_event(&list)),
        },
    };
    let greeting = Some(greeting);
    let ends = Instant::now() + LIFE;
    let follower = Follower {
        app,
        cx,
        after,
        kept,
        greeting,
        ends,
        over: false,
        place,
    };
    let pieces = futures::stream::unfold(follower, async |mut follower| {
        if follower.over || !follower.place.keep(1) {
            return None;
        }
        let piece = follower.next().await;
        Some((Ok::<_, Infallible>(Bytes::from(piece)), follower))
    });
    Ok(sse::events(Body::from_stream(pieces)))
}

/// Returns a `reset` event, which warns the reader that it may have missed events. The stream
/// continues from this event's id.
fn reset_event(list: &EventList) -> String {
    let data = serde_json::json!({
        "broker_id": list.broker_id,
        "reason": "this broker does not have the events after the requested id, so you may have missed some: \
            fetch the current cluster state again",
    });
    format!("event: reset\nid: {}\ndata: {data}\n\n", list.last_id)
}

/// Returns a server-sent message that has an id but no data, and therefore only sets the reader's
/// last event id. If the connection breaks before the first real event, the reader can resume from
/// this id without missing any events.
fn place_mark(id: &str) -> String {
    format!("id: {id}\n\n")
}

impl Follower {
    /// Returns the next chunk: events, a keep-alive comment, or the end of the stream.
    async fn next(&mut self) -> String {
        if let Some(greeting) = self.greeting.take() {
            return greeting;
        }
        let quiet = Instant::now() + KEEP_ALIVE_EVERY;
        let mut piece = String::new();
        while piece.is_empty() {
            self.over |= Instant::now() >= self.ends || self.app.is_stopping();
            if self.over {
                break;
            }
            self.kept.borrow_and_update();
            match events::events(&self.app, &self.cx, Some(self.after), EVENTS_DEFAULT).await {
                Ok((list, after)) => (piece, self.after) = (written(&list), after),
                Err(error) => {
                    tracing::warn!(%error, "an event stream ended");
                    self.over = true;
                }
            }
            if piece.is_empty() && !self.over {
                tokio::select! {
                    changed = self.kept.changed() => self.over |= changed.is_err(),
                    () = tokio::time::sleep_until(quiet) => piece.push_str(": keep-alive\n\n"),
                    () = self.app.stopping() => {}
                }
            }
        }
        if self.over {
            piece.push_str("retry: 500\n\n");
        }
        piece
    }
}

fn written(list: &EventList) -> String {
    if list.reset {
        return reset_event(list);
    }
    let mut piece = String::new();
    for event in &list.events {
        let data = serde_json::to_string(event).expect("an event is plain data");
        write!(
            piece,
            "id: {}\nevent: {}\ndata: {data}\n\n",
            event.id, event.event
        )
        .expect("text can be written to memory");
    }
    piece
}
