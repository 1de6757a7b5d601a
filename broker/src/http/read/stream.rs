//! Streams records live as server-sent events: `GET /topics/{topic}/stream`, `GET /stream`, and
//! `/records` for clients that accept events.
//!
//! A stream that reads for a group acts like a long-polling member of that group: it joins, and
//! renews its membership. Any broker can serve a stream by reading from local or
//! remote replicas, so a client can resume on any other broker.

mod body;
mod options;
mod write;

use crate::http::serve::slots::{COME_BACK_MS, Holder};
use crate::http::serve::sse::{events, is_event_source, or_come_back};
use crate::http::serve::{App, Call, Segments};
use crate::net::descriptors;
use crate::service::Service;
use crate::service::context::Context;
use crate::service::error::{ServiceError, ServiceResult};
use crate::service::read::selection::select_topics;
use crate::service::read::stream::{Follower, Source, StreamOptions};
use crate::service::topics::Topic;
use axum::body::Body;
use axum::extract::State;
use axum::response::Response;
use http::Method;
use pubsub_core::group::Reader;
use pubsub_core::group::selectors::Limit;
use pubsub_core::group::stream::EventId;
use pubsub_core::peer::Start;
use pubsub_core::position::Position;
use pubsub_core::wire::error::{Problem, ProblemCode};
use std::sync::Arc;

/// Streams a topic's records.
///
/// The response is a stream of server-sent events. A `record` event has one record, in the same format as
/// `GET /poll`. A `control` event reports offsets, high watermarks and lag, at least every 5 s. A `rebalance`
/// event lists a group member's partitions, at the start and whenever they change. An `error` event reports
/// why the stream is about to end. A `gap` event reports that the stream may have missed records.
///
/// Event ids are opaque. To resume, send the last id to any broker as
/// `Last-Event-ID`. With `group_id`, the client is a member of the group while it reads, and waits as a
/// standby if no partition is free.
#[utoipa::path(
    get, path = "/topics/{topic}/stream", tag = "read",
    params(
        ("group_id" = Option<String>, Query, description = "Read as a member of this consumer group. The \
            topic's partitions are divided among the group's members"),
        ("consumer_id" = Option<String>, Query, description = "The consumer's name; required with a group. \
            If a stream with the same consumer name is already open, that older stream is closed"),
        ("instance" = Option<String>, Query, description = "A random id that your client process chooses \
            once and sends with each request, including `/subscribe`. The broker uses the id to tell apart \
            processes that use the same `consumer_id`"),
        ("member_epoch" = Option<u64>, Query, minimum = 0, description = "When reconnecting, send the last \
            `member_epoch` that you received, together with `instance`. The request is refused if another \
            instance has taken over the consumer name"),
        ("partition" = Option<u32>, Query, minimum = 0, description = "Read only this partition; not allowed with a group"),
        ("from" = Option<String>, Query, description = "Where to start in a partition that has no \
            committed offset: `earliest` (default), `latest`, an offset, `timestamp:<ms since 1970>`, or \
            an RFC 3339 time. With `group_id` or `consumer_id`, an offset past the end of the partition is \
            treated as `latest`"),
        ("last" = Option<u32>, Query, minimum = 1, maximum = 1000, description = "Instead of `from`: start with this many \
            of the newest matching records. Not allowed with `group_id` or `consumer_id`"),
        ("commit" = Option<String>, Query, description = "A record is never committed because \
            it was sent. With `auto` (default), the header `Last-Event-ID` commits the records up to that \
            event. With `manual`, only `POST /commit` does"),
        ("key" = Option<Vec<String>>, Query, description = "Send only records with this key. Repeat it, or add `key_prefix`, \
            to allow several keys. Filters are not allowed with `group_id` or `consumer_id`"),
        ("key_prefix" = Option<Vec<String>>, Query, description = "Send only records whose key starts with this text. \
            May be repeated"),
        ("filter" = Option<Vec<String>>, Query, description = "A condition: `header:NAME=TEXT`, `header:NAME^=TEXT`, `key=TEXT` \
            or `key^=TEXT`. If repeated, all must hold"),
        ("format" = Option<String>, Query, description = "`full` (default), or `compact`: \
            `control` events have only totals, and the first id comes with a `start` event"),
        ("token" = Option<String>, Query, description = "A token for an end user. No other kind is accepted in the URL"),
        ("last_event_id" = Option<String>, Query, description = "Continue after this event, unless the header \
            `Last-Event-ID` is set. Unlike the header, it commits nothing"),
        ("Last-Event-ID" = Option<String>, Header, description = "Continue after this event; browsers send it when they reconnect"),
    ),
    responses(
        (status = 200, description = "Events", content((String = "text/event-stream"))),
        (status = 400, description = "CONSUMER_REQUIRED", body = Problem),
        (status = 409, description = "GROUP_BUSY: the group has reached its member limit; MEMBER_FENCED: \
            another consumer has taken over this `consumer_id`", body = Problem),
        (status = 422, description = "OFFSET_OUT_OF_RANGE, VALIDATION_FAILED", body = Problem),
        (status = 503, description = "OVERLOADED: too many streams are open on this broker; UNAVAILABLE", body = Problem),
    )
)]
pub(crate) async fn stream(
    State(app): State<App>,
    Segments(name): Segments<String>,
    call: Call,
) -> ServiceResult<Response> {
    let is_browser = is_event_source(&call.headers);
    or_come_back(is_browser, open_topic(&app, &name, call).await)
}

async fn open_topic(app: &App, name: &str, call: Call) -> ServiceResult<Response> {
    let mut wanted = options::parse(&call)?;
    let resumed = options::resumed(&call, EventId::parse)?;
    let cx = restrict(&call.cx, name, &mut wanted)?;

    let topic = app.topic(&cx, name).await?;
    if let Some(partition) = wanted.only {
        topic.partition(partition)?;
    }

    // Respond to a HEAD request without joining the group. Joining would close any open stream that
    // uses the same consumer name.
    if call.method == Method::HEAD {
        return Ok(events(Body::empty()));
    }
    open(app, Source::Topic(topic, resumed), wanted, cx).await
}

/// Streams the records of several topics.
///
/// The events are those of `GET /topics/{topic}/stream`. Each `record` event also has `topic` and `topic_id`,
/// and each topic has its own `control` and `rebalance` events. A topic that starts to match later is read from its
/// first record. Event ids are opaque. Without `group_id` or `consumer_id`, a new stream may have 128 partitions.
/// While a matching topic is left out, a `warning` event with a `message` follows the `control` events.
#[utoipa::path(
    get, path = "/stream", tag = "read",
    params(
        ("topics" = String, Query, description = "Topic names and patterns, separated by commas. In a pattern, \
            `*` matches any text"),
        ("group_id" = Option<String>, Query, description = "Read as a member of this consumer group"),
        ("consumer_id" = Option<String>, Query, description = "The consumer's name; required with a group"),
        ("instance" = Option<String>, Query, description = "As for one topic"),
        ("member_epoch" = Option<u64>, Query, minimum = 0, description = "As for one topic; the value of any topic will do"),
        ("from" = Option<String>, Query, description = "Where to start in the topics that match at the first \
            subscription: `earliest` (default), `latest`, `timestamp:<ms since 1970>`, or an RFC 3339 time"),
        ("commit" = Option<String>, Query, description = "As for one topic"),
        ("key" = Option<Vec<String>>, Query, description = "As for one topic"),
        ("key_prefix" = Option<Vec<String>>, Query, description = "As for one topic"),
        ("filter" = Option<Vec<String>>, Query, description = "As for one topic"),
        ("format" = Option<String>, Query, description = "As for one topic"),
        ("last_event_id" = Option<String>, Query, description = "As for one topic"),
        ("Last-Event-ID" = Option<String>, Header, description = "Continue after this event; browsers send it when they reconnect"),
    ),
    responses(
        (status = 200, description = "Events", content((String = "text/event-stream"))),
        (status = 400, description = "CONSUMER_REQUIRED", body = Problem),
        (status = 404, description = "TOPIC_NOT_FOUND: a topic that is listed by name does not exist", body = Problem),
        (status = 409, description = "GROUP_BUSY, MEMBER_FENCED", body = Problem),
        (status = 422, description = "VALIDATION_FAILED, also if too many partitions match; UNSUPPORTED: a broker \
            still runs an older release", body = Problem),
        (status = 503, description = "OVERLOADED: too many streams are open on this broker; UNAVAILABLE", body = Problem),
    )
)]
pub(crate) async fn stream_topics(State(app): State<App>, call: Call) -> ServiceResult<Response> {
    let is_browser = is_event_source(&call.headers);
    or_come_back(is_browser, open_selector(&app, call).await)
}

async fn open_selector(app: &App, call: Call) -> ServiceResult<Response> {
    let wanted = options::parse(&call)?;
    let selector = options::selector(&call)?;
    let resumed = options::resumed(&call, Position::parse)?;
    if matches!(wanted.start, Start::Offset(_)) {
        let msg = "each partition has its own offsets: use earliest, latest or a time";
        return Err(ServiceError::field("value_error", &["query", "from"], msg));
    }

    if call.method == Method::HEAD {
        select_topics(app, &call.cx, &selector, Limit::GENERAL).await?;
        return Ok(events(Body::empty()));
    }
    let source = Source::Selector(selector, resumed);
    open(app, source, wanted, call.cx).await
}

/// Streams one partition to an anonymous reader. No committed offset is read or written.
///
/// # Errors
/// 422 for an invalid `Last-Event-ID`, 503 if too many streams are open.
pub(super) async fn follow(
    app: App,
    topic: Topic,
    partition: u32,
    start: Start,
    limits: (u32, usize),
    call: Call,
) -> ServiceResult<Response> {
    let mut wanted = StreamOptions {
        only: Some(partition),
        start,
        limits,
        ..options::parse(&call)?
    };
    let resumed = options::resumed(&call, EventId::parse)?;
    let cx = restrict(&call.cx, topic.name.as_str(), &mut wanted)?;

    let response = open(&app, Source::Topic(topic, resumed), wanted, cx).await;
    or_come_back(is_event_source(&call.headers), response)
}

/// Limits the stream of an end user to the keys of its token. Returns the context to read with.
fn restrict(cx: &Context, topic: &str, wanted: &mut StreamOptions) -> ServiceResult<Context> {
    if wanted.who.reader != Reader::Anonymous {
        return Ok(cx.clone());
    }

    let requested = Arc::unwrap_or_clone(std::mem::take(&mut wanted.filter));
    let (cx, filter) = cx.for_filtered_read(topic, requested)?;
    wanted.filter = Arc::new(filter);
    Ok(cx)
}

/// Refuses a stream if its connection is one of the last that the broker can accept, and closes
/// that connection.
fn check_connections(cx: &Context) -> ServiceResult<()> {
    if !descriptors::is_near_limit() {
        return Ok(());
    }
    if let Some(connection) = &cx.connection {
        connection.drain();
    }

    let detail = "this broker is near its limit on open files, and accepts no more streams; retry \
        later or use another broker";
    Err(ServiceError::new(ProblemCode::Overloaded, detail).retry_after_ms(COME_BACK_MS))
}

async fn open(
    app: &App,
    source: Source,
    wanted: StreamOptions,
    cx: Context,
) -> ServiceResult<Response> {
    check_connections(&cx)?;

    // A selector's tenant is the one that its first item names.
    let topic = match &source {
        Source::Topic(topic, _) => topic.name.as_str(),
        Source::Selector(selector, _) => selector.items().next().unwrap_or_default(),
    };
    let tenant = app.quotas.charged_tenant(&cx, topic);
    let slot = app.record_streams.enter_for(Holder {
        percent: tenant
            .as_deref()
            .and_then(|name| app.quotas.pool_percent(name)),
        tenant: tenant.map(Into::into),
        end_user: cx.end_user(),
    })?;

    let opened = Follower::open(Service::clone(app), source, wanted, cx);
    let (follower, changes) = Box::pin(opened).await?;

    let retry_ms = write::retry_ms(app.record_streams.taken());
    Ok(events(body::of(follower, changes, slot, retry_ms)))
}
