//! Changes of topics. Whichever broker is asked, the controller decides, and the answer comes once it is committed and
//! known here.

pub(crate) mod batch;
pub(crate) mod brokers;

pub(crate) mod create;
pub(crate) mod describe;
pub(crate) mod events;
pub(crate) mod found_anew;
pub(crate) mod grants;
pub(crate) mod overview;
pub(crate) mod remove;
pub(crate) mod replicas;

use crate::http::serve::call::Whole;
use crate::http::serve::query::Query;
use crate::http::serve::{App, Call, Segments};
use crate::service::admin::changeable;
use crate::service::error::{ServiceError, ServiceResult, topic_not_found};
use axum::Json;
use axum::extract::State;
use axum::response::{IntoResponse, Response};
use pubsub_core::control::image::Image;
use pubsub_core::ids::{At, BrokerId, TopicName};
use pubsub_core::limits::{PUBLISH_TIMEOUT_MS_DEFAULT, REQUEST_TIMEOUT_MS_MAX};
use pubsub_core::peer::{Applied, Change, TopicChange};
use pubsub_core::wire::admin::{AlterTopicRequest, TopicAltered, TopicDescription};
use pubsub_core::wire::client::METADATA_HEADER;
use pubsub_core::wire::error::Problem;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

fn deadline(query: &mut Query<'_>, call: &Whole) -> Instant {
    let ms = query.number("timeout_ms", 1, REQUEST_TIMEOUT_MS_MAX).unwrap_or(PUBLISH_TIMEOUT_MS_DEFAULT);
    // Whoever passed the request on waits as long; this broker's answer has to reach it before that.
    let ms = if call.cx.is_forwarded() { ms - (ms / 10).min(200) } else { ms };
    Instant::now() + Duration::from_millis(ms)
}

/// Takes a request that has no parameters but its patience.
async fn bare(call: Call) -> ServiceResult<(Whole, Instant)> {
    let whole = call.body().await?;
    let mut query = Query::parse(whole.uri.query());
    let deadline = deadline(&mut query, &whole);
    query.finish()?;
    Ok((whole, deadline))
}

/// Takes a change of a topic that has no parameters of its own.
async fn bare_of_topic(call: Call) -> ServiceResult<(Whole, Instant, Meant)> {
    let whole = call.body().await?;
    let mut query = Query::parse(whole.uri.query());
    let deadline = deadline(&mut query, &whole);
    let meant = Meant::of(&query);
    query.finish()?;
    Ok((whole, deadline, meant))
}

/// For which owner of its topic a change is meant, if it says so.
struct Meant(Option<String>);

impl Meant {
    fn of(query: &Query<'_>) -> Self {
        Self(query.text("owner_uid").map(str::to_owned))
    }

    /// Makes a change that the controller refuses if the topic has another owner.
    async fn change(
        &self,
        app: &App,
        whole: &Whole,
        name: &TopicName,
        change: TopicChange,
        deadline: Instant,
    ) -> ServiceResult<(Applied, Arc<Image>)> {
        app.change(&whole.cx, Change::topic(name.clone(), self.0.clone(), change), deadline).await
    }
}

pub(super) fn broker_in_path(text: &str) -> ServiceResult<BrokerId> {
    let fault = |_| {
        ServiceError::field(
            "int_parsing",
            &["path", "broker"],
            "use a numeric broker id, as \
        listed by GET /admin/brokers",
        )
    };
    Ok(BrokerId(text.parse().map_err(fault)?))
}

/// Changes a topic's settings, or adds partitions.
#[utoipa::path(
    patch, path = "/admin/topics/{name}", tag = "admin", request_body = AlterTopicRequest,
    params(
        ("name" = String, Path, description = "The topic's name"),
        ("owner_uid" = Option<String>, Query, description = "If set, the change is refused when the \
            topic's `owner` has a different `uid`. The owner is whatever manages the topic, such as a \
            Kubernetes resource. A topic without an owner passes this check"),
        ("take_ownership" = Option<bool>, Query, description = "Replace the current owner with the `owner` in the body"),
    ),
    responses(
        (status = 200, description = "The change is committed by a majority of the voting brokers, and has \
            reached this broker", body = TopicAltered),
        (status = 404, description = "TOPIC_NOT_FOUND", body = Problem),
        (status = 409, description = "CONFLICT: a required broker cannot accept replicas now; TOPIC_OWNED: the topic has another \
            owner; TOO_FEW_BROKERS", body = Problem),
        (status = 422, description = "VALIDATION_FAILED", body = Problem),
    )
)]
pub(crate) async fn alter(
    State(app): State<App>,
    Segments(name): Segments<String>,
    call: Call,
) -> ServiceResult<Response> {
    let whole = call.body().await?;
    let mut query = Query::parse(whole.uri.query());
    let deadline = deadline(&mut query, &whole);
    let meant = Meant::of(&query);
    let take_ownership = query.flag("take_ownership");
    query.finish()?;
    let request: AlterTopicRequest = whole.json()?;

    let name = changeable(name, "path")?;

    // Not the image of the last attempt: an earlier one may have made the change.
    let before = app.topic(&whole.cx, name.as_str()).await.ok().map(|topic| topic.entry);
    let change = TopicChange::Alter { settings: request, take_ownership };
    let changed = meant.change(&app, &whole, &name, change, deadline).await?;
    described_as(&app, &name, changed, |topic| TopicAltered::new(before.as_deref(), topic))
}

/// Responds with the topic as a change left it.
fn described(app: &App, name: &TopicName, changed: (Applied, Arc<Image>)) -> ServiceResult<Response> {
    described_as(app, name, changed, std::convert::identity)
}

fn described_as<T: serde::Serialize>(
    app: &App,
    name: &TopicName,
    (applied, image): (Applied, Arc<Image>),
    body: impl FnOnce(TopicDescription) -> T,
) -> ServiceResult<Response> {
    let entry = image.topics.get(&applied.topic).ok_or_else(|| topic_not_found(name.as_str()))?;
    Ok(answer(applied.at, body(crate::service::describe::describe(app, &image, applied.topic, entry))))
}

/// Responds to a change, and names the first image that has it.
fn answer<T: serde::Serialize>(at: At, body: T) -> Response {
    ([(METADATA_HEADER, at.to_string())], Json(body)).into_response()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn names_that_could_never_be_published_to_are_refused() {
        for name in ["", "a/b", "..", "__groups"] {
            assert_eq!(changeable(name.to_owned(), "query").unwrap_err().0.status, 422, "{name:?}");
        }
    }
}
