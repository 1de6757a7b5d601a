//! Admin routes that change topics. Any broker accepts a request, and the controller decides. The
//! response is sent once the change is committed and known to this broker.

pub(crate) mod backups;
pub(crate) mod batch;
pub(crate) mod brokers;
pub(crate) mod create;
pub(crate) mod describe;
pub(crate) mod events;
pub(crate) mod found_anew;
pub(crate) mod grants;
pub(crate) mod mirrors;
pub(crate) mod overview;
pub(crate) mod preview;
pub(crate) mod purge;
pub(crate) mod rebalance;
pub(crate) mod remove;
pub(crate) mod replicas;
pub(crate) mod tenants;
pub(crate) mod transactions;

use crate::http::serve::query::Query;
use crate::http::serve::{App, Segments, Whole};
use crate::service::admin;
use crate::service::admin::changeable;
use crate::service::error::{ServiceError, ServiceResult, topic_not_found};
use crate::service::groups::retention::retention_warnings;
use crate::service::publish::validation::schema_warning;
use axum::Json;
use axum::extract::{FromRequest, Request, State};
use axum::response::{IntoResponse, Response};
use pubsub_core::control::image::Image;
use pubsub_core::ids::{At, BrokerId, TopicName};
use pubsub_core::limits::{PUBLISH_TIMEOUT_MS_DEFAULT, REQUEST_TIMEOUT_MS_MAX};
use pubsub_core::peer::{Applied, Change, TopicChange};
use pubsub_core::wire::admin::{TopicAltered, TopicDescription, TopicPatch};
use pubsub_core::wire::client::METADATA_HEADER;
use pubsub_core::wire::error::Problem;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

fn deadline(query: &mut Query<'_>, call: &Whole) -> Instant {
    let ms = query
        .number("timeout_ms", 1, REQUEST_TIMEOUT_MS_MAX)
        .unwrap_or(PUBLISH_TIMEOUT_MS_DEFAULT);
    // Shorten the timeout of a request that another broker forwarded. The forwarding broker waits
    // for the same `timeout_ms`, so this broker must respond slightly earlier for the response to
    // arrive in time.
    let ms = if call.cx.is_forwarded() {
        ms - (ms / 10).min(200)
    } else {
        ms
    };
    Instant::now() + Duration::from_millis(ms)
}

/// A request for an administrative change, with the query parameters that all such requests share.
/// A route that has no additional parameters uses this type directly as an axum extractor.
pub(crate) struct Admin {
    app: App,
    whole: Whole,
    deadline: Instant,
    /// The expected owner of the topic. The controller rejects the change if the topic has a
    /// different owner.
    owner_uid: Option<String>,
}

impl FromRequest<App> for Admin {
    type Rejection = ServiceError;

    async fn from_request(request: Request, app: &App) -> ServiceResult<Self> {
        Ok(Self::with(
            app.clone(),
            Whole::from_request(request, app).await?,
            |_| (),
        )?
        .0)
    }
}

impl Admin {
    /// Parses the common query parameters, calls `own` to parse the route-specific ones, and
    /// reports all validation errors together.
    fn with<T>(
        app: App,
        whole: Whole,
        own: impl FnOnce(&mut Query<'_>) -> T,
    ) -> ServiceResult<(Self, T)> {
        let mut query = whole.query();
        let deadline = deadline(&mut query, &whole);
        let own = own(&mut query);
        let owner_uid = query.text("owner_uid").map(str::to_owned);
        query.finish()?;
        Ok((
            Self {
                app,
                whole,
                deadline,
                owner_uid,
            },
            own,
        ))
    }

    async fn change(&self, change: Change) -> ServiceResult<(Applied, Arc<Image>)> {
        admin::change(&self.app, &self.whole.cx, change, self.deadline).await
    }

    async fn change_topic(
        &self,
        name: &TopicName,
        change: TopicChange,
    ) -> ServiceResult<(Applied, Arc<Image>)> {
        self.change(Change::topic(name.clone(), self.owner_uid.clone(), change))
            .await
    }

    /// Changes a topic, and returns its description after the change.
    async fn described(
        &self,
        name: &TopicName,
        change: TopicChange,
    ) -> ServiceResult<(At, TopicDescription)> {
        let change = Change::topic(name.clone(), self.owner_uid.clone(), change);
        let (applied, image) = self.change(change).await?;
        let entry = image
            .topics
            .get(&applied.topic)
            .ok_or_else(|| topic_not_found(name.as_str()))?;
        let cx = &self.whole.cx;
        Ok((
            applied.at,
            crate::service::admin::describe::describe(&self.app, cx, &image, applied.topic, entry),
        ))
    }
}

pub(super) fn broker_in_path(text: &str) -> ServiceResult<BrokerId> {
    let msg = "use a numeric broker id, as listed by GET /admin/brokers";
    text.parse()
        .map(BrokerId)
        .map_err(|_| ServiceError::field("int_parsing", &["path", "broker"], msg))
}

/// Changes a topic's settings, or adds partitions.
#[utoipa::path(
    patch, path = "/admin/topics/{name}", tag = "admin", request_body = TopicPatch,
    params(
        ("take_ownership" = Option<bool>, Query, description = "Replace the current owner with the `owner` in the body"),
    ),
    responses(
        (status = 200, description = "The change is committed by a majority of the voting brokers, and has \
            reached this broker", body = TopicAltered),
        (status = 409, description = "CONFLICT: a required broker cannot accept replicas now; TOPIC_OWNED: the topic has another \
            owner; TOO_FEW_BROKERS", body = Problem),
    )
)]
pub(crate) async fn alter(
    State(app): State<App>,
    Segments(name): Segments<String>,
    whole: Whole,
) -> ServiceResult<Response> {
    let (admin, take_ownership) = Admin::with(app, whole, |query| query.flag("take_ownership"))?;
    let settings: TopicPatch = admin.whole.json()?;
    altered(admin, changeable(name, "path")?, settings, take_ownership).await
}

/// Changes a topic's settings, and responds with its description and any warnings.
async fn altered(
    admin: Admin,
    name: TopicName,
    settings: TopicPatch,
    take_ownership: bool,
) -> ServiceResult<Response> {
    // Read the topic's old state before the first attempt to change it. If the change is retried,
    // an earlier attempt may already have been applied, so the state seen by the last attempt may
    // not be the old state.
    let before = admin
        .app
        .topic(&admin.whole.cx, name.as_str())
        .await
        .ok()
        .map(|topic| topic.entry);
    let changes_retention = settings.retention_groups.is_some()
        || settings.keep_finished.is_some()
        || settings.retention_ms.is_some()
        || settings.retention_bytes.is_some();
    let sets_schema = settings.schema.is_some();
    let bypasses_owner = admin.owner_uid.is_none() && settings.owner.is_none();
    let (app, cx) = (admin.app.clone(), admin.whole.cx.clone());
    let change = TopicChange::Alter {
        settings,
        take_ownership,
    };
    let (at, topic) = admin.described(&name, change).await?;

    let mut altered = TopicAltered::of(topic);
    if changes_retention {
        altered.warnings = retention_warnings(&app, &cx, &altered.topic).await;
    }
    if sets_schema {
        altered
            .warnings
            .extend(schema_warning(&altered.topic.config));
    }
    if let Some(before) = before {
        altered = altered.compared_with(
            &before.config.clone().into(),
            before.partitions.len(),
            before.grown,
        );
    }
    if bypasses_owner && let Some(owner) = &altered.topic.config.owner {
        altered.warnings.extend(drift_warning(owner));
    }
    Ok(answer(at, altered))
}

/// Returns a warning if a topic's owner is a `Topic` resource.
fn drift_warning(owner: &serde_json::Value) -> Option<String> {
    let (namespace, name) = (&owner["namespace"], &owner["name"]);
    (owner["kind"] == "Topic").then(|| {
        format!(
            "the Topic resource {name} in namespace {namespace} manages this topic, and the operator reverts \
             settings that differ from its spec or its defaults: change that resource instead"
        )
    })
}

/// Builds the response to a change. A response header identifies the first version of the cluster
/// metadata that contains the change.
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
            assert_eq!(
                changeable(name.to_owned(), "query").unwrap_err().0.status,
                422,
                "{name:?}"
            );
        }
    }
}
