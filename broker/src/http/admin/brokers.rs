//! Routes that let an administrator drain brokers, discard their corrupt data and change partition leaders.

use super::{Admin, answer, broker_in_path};
use crate::http::serve::{App, Segments, Whole};
use crate::service::admin::describe::describe_broker;
use crate::service::admin::discard::{Discard, discard_corrupt};
use crate::service::admin::named;
use crate::service::error::{ServiceResult, refusal};
use axum::Json;
use axum::extract::State;
use axum::response::Response;
use pubsub_core::control::Refusal;
use pubsub_core::ids::BrokerId;
use pubsub_core::limits::PARTITIONS_MAX;
use pubsub_core::peer::{Change, TopicChange};
use pubsub_core::wire::admin::{BrokerDescription, TopicDescription};
use pubsub_core::wire::corrupt::CorruptData;
use pubsub_core::wire::error::Problem;

/// Drains a broker: moves its leaderships and then its replicas to other brokers, a few at a time.
#[utoipa::path(
    post, path = "/admin/brokers/{broker}/drain", tag = "admin",
    responses(
        (status = 200, description = "The drain has started; the broker's `state` becomes `drained` once it \
            holds no replicas", body = BrokerDescription),
        (status = 400, description = "UNKNOWN_BROKER", body = Problem),
        (status = 409, description = "CONFLICT: a topic's replicas would not fit on the other brokers", body = Problem),
    )
)]
pub(crate) async fn drain(
    Segments(broker): Segments<String>,
    admin: Admin,
) -> ServiceResult<Response> {
    set_draining(admin, &broker, Change::Drain).await
}

/// Cancels a drain. Replicas that have already moved are not moved back.
#[utoipa::path(
    delete, path = "/admin/brokers/{broker}/drain", tag = "admin",
    responses(
        (status = 200, description = "Committed", body = BrokerDescription),
        (status = 400, description = "UNKNOWN_BROKER", body = Problem),
    )
)]
pub(crate) async fn cancel_drain(
    Segments(broker): Segments<String>,
    admin: Admin,
) -> ServiceResult<Response> {
    set_draining(admin, &broker, Change::CancelDrain).await
}

async fn set_draining(
    admin: Admin,
    broker: &str,
    change: fn(BrokerId) -> Change,
) -> ServiceResult<Response> {
    let broker = broker_in_path(broker)?;
    let (applied, image) = admin.change(change(broker)).await?;
    let described = describe_broker(&admin.app, &image, broker);
    Ok(answer(
        applied.at,
        described.ok_or_else(|| refusal(&Refusal::BrokerNotFound { broker }))?,
    ))
}

/// Reports a broker's corrupt data, and discards it on request.
///
/// Without `files` and `batches`, nothing is changed.
#[utoipa::path(
    post, path = "/admin/brokers/{broker}/discard", tag = "admin",
    params(
        ("broker" = u32, Path, description = "The broker's id. Send the request directly to that broker"),
        ("files" = Option<bool>, Query, description = "Delete the `corrupt-TIME/` directories"),
        ("batches" = Option<bool>, Query, description = "Skip the batches of internal topics that no replica \
            can read: the group state and delayed records in them are LOST"),
    ),
    responses(
        (status = 200, description = "The corrupt data that was found", body = CorruptData),
        (status = 409, description = "CONFLICT: the id in the path is not this broker's id, or the other \
            replicas do not confirm that the data is useless", body = Problem),
    )
)]
pub(crate) async fn discard_corrupt_data(
    State(app): State<App>,
    Segments(broker): Segments<String>,
    whole: Whole,
) -> ServiceResult<Json<CorruptData>> {
    let (admin, discard) = Admin::with(app, whole, |query| Discard {
        files: query.flag("files"),
        batches: query.flag("batches"),
    })?;
    let broker = broker_in_path(&broker)?;
    let found = discard_corrupt(&admin.app, &admin.whole.cx, broker, discard, admin.deadline);
    found.await.map(Json)
}

/// Moves leadership to the preferred replica, if it is in sync, or to the specified broker.
///
/// With `unclean`, partitions without a leader elect a live replica that may lack acknowledged records. Those records are lost.
#[utoipa::path(
    post, path = "/admin/topics/{name}/elect", tag = "admin",
    params(
        ("partition" = Option<u32>, Query, minimum = 0, maximum = 1000, description = "Elect a leader for \
            this partition only; default: all partitions"),
        ("broker_id" = Option<u32>, Query, minimum = 0, description = "The broker to elect as leader"),
        ("unclean" = Option<bool>, Query, description = "Elect an out-of-sync replica for partitions without a leader: acknowledged \
            records are LOST"),
    ),
    responses(
        (status = 200, description = "Committed", body = TopicDescription),
        (status = 409, description = "CONFLICT: no replica can be elected. The new leader must be alive and, \
            unless `unclean` is set, in sync", body = Problem),
    )
)]
pub(crate) async fn elect(
    State(app): State<App>,
    Segments(name): Segments<String>,
    whole: Whole,
) -> ServiceResult<Response> {
    let (admin, elect) = Admin::with(app, whole, |query| TopicChange::Elect {
        partition: query.number("partition", 0, PARTITIONS_MAX),
        broker: query.number("broker_id", 0, u32::MAX).map(BrokerId),
        unclean: query.flag("unclean"),
    })?;
    let (at, topic) = admin.described(&named(name, "path")?, elect).await?;
    Ok(answer(at, topic))
}
