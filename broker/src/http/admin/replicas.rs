//! Adding replicas of a topic to brokers, and dropping them.

use super::{Meant, answer, bare_of_topic, broker_in_path, deadline, described};
use crate::http::serve::call::Whole;
use crate::http::serve::query::Query;
use crate::http::serve::{App, Call, Segments};
use crate::service::admin::changeable;
use crate::service::error::{ServiceResult, topic_not_found};
use axum::extract::State;
use axum::response::Response;
use pubsub_core::control::image::Image;
use pubsub_core::ids::{BrokerId, TopicName, TopicPartition};
use pubsub_core::peer::{Applied, TopicChange};
use pubsub_core::wire::admin::{ReassignRequest, ReplicasChanged, TopicDescription};
use pubsub_core::wire::error::Problem;
use std::sync::Arc;
use tokio::time::Instant;

/// Adds a replica to every partition of a topic. Each new replica joins the ISR once it has caught up.
#[utoipa::path(
    post, path = "/admin/topics/{name}/replicas", tag = "admin",
    params(
        ("name" = String, Path, description = "The topic's name"),
        ("broker_id_to_add" = u32, Query, minimum = 0, description = "The broker to add as a replica"),
    ),
    responses(
        (status = 200, description = "The replica was added, and is catching up with the leader", body = ReplicasChanged),
        (status = 400, description = "UNKNOWN_BROKER, INVALID_REPLICAS", body = Problem),
        (status = 404, description = "TOPIC_NOT_FOUND", body = Problem),
        (status = 409, description = "CONFLICT: the broker cannot accept replicas now", body = Problem),
    )
)]
pub(crate) async fn add_replica(
    State(app): State<App>,
    Segments(name): Segments<String>,
    call: Call,
) -> ServiceResult<Response> {
    let whole = call.body().await?;
    let mut query = Query::parse(whole.uri.query());
    let deadline = deadline(&mut query, &whole);
    let meant = Meant::of(&query);
    query.required("broker_id_to_add");
    let broker = BrokerId(query.number("broker_id_to_add", 0, u32::MAX).unwrap_or_default());
    query.finish()?;
    add(&app, &whole, deadline, &meant, name, broker).await
}

/// Adds a replica to every partition of a topic.
#[utoipa::path(
    post, path = "/admin/topics/{name}/replicas/{broker}", tag = "admin",
    params(
        ("name" = String, Path, description = "The topic's name"),
        ("broker" = u32, Path, description = "The broker to add as a replica"),
    ),
    responses(
        (status = 200, description = "The replica was added, and joins the ISR once it has caught up", body = ReplicasChanged),
        (status = 400, description = "UNKNOWN_BROKER, INVALID_REPLICAS", body = Problem),
        (status = 404, description = "TOPIC_NOT_FOUND", body = Problem),
        (status = 409, description = "CONFLICT: the broker cannot accept replicas now", body = Problem),
    )
)]
pub(crate) async fn add_replica_on(
    State(app): State<App>,
    Segments((name, broker)): Segments<(String, String)>,
    call: Call,
) -> ServiceResult<Response> {
    let (whole, deadline, meant) = bare_of_topic(call).await?;
    let broker = broker_in_path(&broker)?;
    add(&app, &whole, deadline, &meant, name, broker).await
}

async fn add(
    app: &App,
    whole: &Whole,
    deadline: Instant,
    meant: &Meant,
    name: String,
    broker: BrokerId,
) -> ServiceResult<Response> {
    let name = changeable(name, "path")?;
    let changed = meant.change(app, whole, &name, TopicChange::AddReplica(broker), deadline).await?;
    replicas_changed(&name, changed)
}

/// Drops a replica from every partition of a topic.
#[utoipa::path(
    delete, path = "/admin/topics/{name}/replicas/{broker}", tag = "admin",
    params(
        ("name" = String, Path, description = "The topic's name"),
        ("broker" = u32, Path, description = "The broker whose replica is removed"),
    ),
    responses(
        (status = 200, description = "Committed", body = ReplicasChanged),
        (status = 400, description = "INVALID_REPLICAS", body = Problem),
        (status = 404, description = "TOPIC_NOT_FOUND", body = Problem),
        (status = 409, description = "CONFLICT: too few replicas would remain", body = Problem),
    )
)]
pub(crate) async fn remove_replica(
    State(app): State<App>,
    Segments((name, broker)): Segments<(String, String)>,
    call: Call,
) -> ServiceResult<Response> {
    let (whole, deadline, meant) = bare_of_topic(call).await?;
    let broker = broker_in_path(&broker)?;
    let name = changeable(name, "path")?;
    let changed = meant.change(&app, &whole, &name, TopicChange::RemoveReplica(broker), deadline).await?;
    replicas_changed(&name, changed)
}

/// Moves partitions of a topic to other brokers: the new replicas catch up and join the ISR, then the old ones are dropped.
#[utoipa::path(
    post, path = "/admin/topics/{name}/reassign", tag = "admin", request_body = ReassignRequest,
    params(("name" = String, Path, description = "The topic's name")),
    responses(
        (status = 200, description = "The move has started. It is complete when `adding` and `removing` are \
            empty for every partition", body = TopicDescription),
        (status = 400, description = "UNKNOWN_BROKER", body = Problem),
        (status = 404, description = "TOPIC_NOT_FOUND", body = Problem),
        (status = 409, description = "CONFLICT: a broker cannot accept replicas now", body = Problem),
        (status = 422, description = "VALIDATION_FAILED", body = Problem),
    )
)]
pub(crate) async fn reassign(
    State(app): State<App>,
    Segments(name): Segments<String>,
    call: Call,
) -> ServiceResult<Response> {
    let (whole, deadline, meant) = bare_of_topic(call).await?;
    let request: ReassignRequest = whole.json()?;
    let name = changeable(name, "path")?;
    let moves: Vec<_> = request.moves.into_iter().map(|wish| (wish.partition, wish.replicas)).collect();
    described(&app, &name, meant.change(&app, &whole, &name, TopicChange::Reassign(moves), deadline).await?)
}

/// Cancels all of a topic's moves that are in progress.
#[utoipa::path(
    delete, path = "/admin/topics/{name}/reassign", tag = "admin",
    params(("name" = String, Path, description = "The topic's name")),
    responses(
        (status = 200, description = "The moves are cancelled. The request has no effect if no move is in \
            progress", body = TopicDescription),
        (status = 404, description = "TOPIC_NOT_FOUND", body = Problem),
    )
)]
pub(crate) async fn cancel(
    State(app): State<App>,
    Segments(name): Segments<String>,
    call: Call,
) -> ServiceResult<Response> {
    let (whole, deadline, meant) = bare_of_topic(call).await?;
    let name = changeable(name, "path")?;
    described(&app, &name, meant.change(&app, &whole, &name, TopicChange::CancelMoves, deadline).await?)
}

fn replicas_changed(name: &TopicName, (outcome, image): (Applied, Arc<Image>)) -> ServiceResult<Response> {
    let first = image.partition(TopicPartition { topic: outcome.topic, partition: 0 });
    let first = first.ok_or_else(|| topic_not_found(name.as_str()))?;
    let mut replicas = first.replicas.clone();
    replicas.extend(first.adding.iter().copied().filter(|id| !first.replicas.contains(id)));
    replicas.retain(|id| !first.removing.contains(id));
    let changed = ReplicasChanged {
        status: "ok".to_owned(),
        topic: name.to_string(),
        owner: first.leader,
        replica_count: replicas.len(),
        followers: replicas.into_iter().filter(|id| Some(*id) != first.leader).collect(),
    };
    Ok(answer(outcome.at, changed))
}
