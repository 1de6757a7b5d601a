//! Routes that add and remove replicas of a topic.

use super::{Admin, answer, broker_in_path};
use crate::http::serve::{App, Segments, Whole};
use crate::service::admin::changeable;
use crate::service::error::{ServiceResult, topic_not_found};
use axum::extract::State;
use axum::response::Response;
use pubsub_core::ids::{BrokerId, TopicPartition};
use pubsub_core::peer::TopicChange;
use pubsub_core::wire::admin::{ReassignRequest, ReplicasChanged, TopicDescription};
use pubsub_core::wire::error::Problem;

/// Adds a replica to every partition of a topic. Each new replica joins the ISR once it has caught up.
#[utoipa::path(
    post, path = "/admin/topics/{name}/replicas", tag = "admin",
    params(
        ("broker_id_to_add" = u32, Query, minimum = 0, description = "The broker to add as a replica"),
    ),
    responses(
        (status = 200, description = "The replica was added, and is catching up with the leader", body = ReplicasChanged),
        (status = 400, description = "UNKNOWN_BROKER, INVALID_REPLICAS", body = Problem),
        (status = 409, description = "CONFLICT: the broker cannot accept replicas now", body = Problem),
    )
)]
pub(crate) async fn add_replica(
    State(app): State<App>,
    Segments(name): Segments<String>,
    whole: Whole,
) -> ServiceResult<Response> {
    let (admin, broker) = Admin::with(app, whole, |query| {
        query.required("broker_id_to_add");
        BrokerId(
            query
                .number("broker_id_to_add", 0, u32::MAX)
                .unwrap_or_default(),
        )
    })?;
    change_replicas(admin, name, TopicChange::AddReplica(broker)).await
}

/// Adds a replica to every partition of a topic.
#[utoipa::path(
    post, path = "/admin/topics/{name}/replicas/{broker}", tag = "admin",
    params(
        ("broker" = u32, Path, description = "The broker to add as a replica"),
    ),
    responses(
        (status = 200, description = "The replica was added, and joins the ISR once it has caught up", body = ReplicasChanged),
        (status = 400, description = "UNKNOWN_BROKER, INVALID_REPLICAS", body = Problem),
        (status = 409, description = "CONFLICT: the broker cannot accept replicas now", body = Problem),
    )
)]
pub(crate) async fn add_replica_on(
    Segments((name, broker)): Segments<(String, String)>,
    admin: Admin,
) -> ServiceResult<Response> {
    change_replicas(
        admin,
        name,
        TopicChange::AddReplica(broker_in_path(&broker)?),
    )
    .await
}

/// Drops a replica from every partition of a topic.
#[utoipa::path(
    delete, path = "/admin/topics/{name}/replicas/{broker}", tag = "admin",
    params(
        ("broker" = u32, Path, description = "The broker whose replica is removed"),
    ),
    responses(
        (status = 200, description = "Committed", body = ReplicasChanged),
        (status = 400, description = "INVALID_REPLICAS", body = Problem),
        (status = 409, description = "CONFLICT: too few replicas would remain", body = Problem),
    )
)]
pub(crate) async fn remove_replica(
    Segments((name, broker)): Segments<(String, String)>,
    admin: Admin,
) -> ServiceResult<Response> {
    change_replicas(
        admin,
        name,
        TopicChange::RemoveReplica(broker_in_path(&broker)?),
    )
    .await
}

/// Moves partitions of a topic to other brokers: the new replicas catch up and join the ISR, then the old ones are dropped.
#[utoipa::path(
    post, path = "/admin/topics/{name}/reassign", tag = "admin", request_body = ReassignRequest,
    responses(
        (status = 200, description = "The move has started. It is complete when `adding` and `removing` are \
            empty for every partition", body = TopicDescription),
        (status = 400, description = "UNKNOWN_BROKER", body = Problem),
        (status = 409, description = "CONFLICT: a broker cannot accept replicas now", body = Problem),
    )
)]
pub(crate) async fn reassign(
    Segments(name): Segments<String>,
    admin: Admin,
) -> ServiceResult<Response> {
    let request: ReassignRequest = admin.whole.json()?;
    let moves = request
        .moves
        .into_iter()
        .map(|wish| (wish.partition, wish.replicas))
        .collect();
    let (at, topic) = admin
        .described(&changeable(name, "path")?, TopicChange::Reassign(moves))
        .await?;
    Ok(answer(at, topic))
}

/// Cancels all of a topic's moves that are in progress.
#[utoipa::path(
    delete, path = "/admin/topics/{name}/reassign", tag = "admin",
    responses(
        (status = 200, description = "The moves are cancelled. The request has no effect if no move is in \
            progress", body = TopicDescription),
    )
)]
pub(crate) async fn cancel(
    Segments(name): Segments<String>,
    admin: Admin,
) -> ServiceResult<Response> {
    let (at, topic) = admin
        .described(&changeable(name, "path")?, TopicChange::CancelMoves)
        .await?;
    Ok(answer(at, topic))
}

/// Changes a topic's replicas, and responds with the replicas that partition 0 will have once the
/// change is complete.
async fn change_replicas(
    admin: Admin,
    name: String,
    change: TopicChange,
) -> ServiceResult<Response> {
    let name = changeable(name, "path")?;
    let (outcome, image) = admin.change_topic(&name, change).await?;
    let first = image.partition(TopicPartition {
        topic: outcome.topic,
        partition: 0,
    });
    let first = first.ok_or_else(|| topic_not_found(name.as_str()))?;
    let mut replicas = first.replicas.clone();
    replicas.extend(
        first
            .adding
            .iter()
            .copied()
            .filter(|id| !first.replicas.contains(id)),
    );
    replicas.retain(|id| !first.removing.contains(id));
    let changed = ReplicasChanged {
        status: "ok".to_owned(),
        topic: name.to_string(),
        owner: first.leader,
        replica_count: replicas.len(),
        followers: replicas
            .into_iter()
            .filter(|id| Some(*id) != first.leader)
            .collect(),
    };
    Ok(answer(outcome.at, changed))
}
