//! Export and import for backups. The broker that receives the client's request authorizes it. That
//! broker also removes from the response any entries that the client may not see.

pub(crate) mod delayed;
pub(crate) mod progress;
pub(crate) mod records;
pub(in crate::service) mod small_parts;
pub(crate) mod transactions;

use crate::auth::Principal;
use crate::service::Service;
use crate::service::context::Context;
use crate::service::error::{ServiceError, ServiceResult, unavailable};
use crate::service::topics::Topic;
use bytes::Bytes;
use pubsub_core::access::{Action, What};
use pubsub_core::backup::{ImportError, split_cursor};
use pubsub_core::feature::Feature;
use pubsub_core::ids::{Offset, TopicName, TopicPartition};
use pubsub_core::partition::ReplicaView;
use pubsub_core::peer::Change;
use pubsub_core::record::Batch;
use std::time::Duration;
use tokio::time::Instant;

/// How long an import waits for the in-sync replicas.
const COMMIT_WAIT: Duration = Duration::from_secs(20);

/// How long to wait for the response to an export or import request that was forwarded to another
/// broker.
const FORWARD_WAIT: Duration = Duration::from_secs(25);

/// How long an export waits for a new leader to commit the records that the previous leader
/// acknowledged.
const NEW_LEADER_WAIT: Duration = Duration::from_secs(2);

/// Returns the metadata change that records a successful backup, with this broker's current time as
/// its timestamp.
pub(crate) fn success() -> Change {
    Change::RecordBackup(crate::clock::trusted_ms())
}

/// Rejects an export if this broker has not registered with the controller yet, because the export
/// could then be incomplete.
async fn allow_export(service: &Service) -> ServiceResult<()> {
    service.image().await?;
    // Until this broker has registered with the controller, its metadata may lack some topics and
    // grants. The export would then silently omit the data of the affected topics.
    if !service.broker.status().registered {
        return Err(unavailable("this broker has not joined the cluster yet"));
    }
    Ok(())
}

/// Checks that the caller may export a partition now, and returns it.
async fn admit_export(
    service: &Service,
    cx: &Context,
    name: &str,
    partition: Option<u32>,
) -> ServiceResult<TopicPartition> {
    cx.may_consume(name, None)?;
    allow_export(service).await?;
    let topic = service.user_topic(cx, name).await?;
    let at = topic.partition_or_only(partition, "query")?;
    let quotas = &service.quotas;
    quotas.admit_read(cx, &[topic], Instant::now()).await?;
    Ok(at)
}

/// Checks that the cluster has reached the feature level that a backup needs, and asks the cluster
/// to raise its level if necessary. The caller must be allowed to import into the topic `name`,
/// which need not exist.
pub(crate) async fn require_feature_level(
    service: &Service,
    cx: &Context,
    name: &str,
    level: u16,
) -> ServiceResult<()> {
    cx.may_import(name)?;
    service.image().await?;

    let feature = if level > Feature::Snapshots.level() {
        Feature::Release0_6
    } else {
        Feature::Snapshots
    };
    service
        .require_level(feature, "the contents of this backup")
        .await
}

/// Checks that the caller may import into the topic `name`, and returns that topic.
async fn import_topic(service: &Service, name: &str, cx: &Context) -> ServiceResult<Topic> {
    cx.may_import(name)?;
    service.image().await?;
    service
        .require_level(Feature::Snapshots, "restoring backups")
        .await?;
    service.user_topic(cx, name).await
}

/// Returns whether a topic's entries may be included in the caller's export. Visibility is checked
/// before the read permission, so that no denial is logged for a topic that the caller cannot see.
fn may_read(who: &Principal, topic: &str) -> bool {
    who.sees(topic) && who.may(Action::Read, What::Topic(topic)).is_ok()
}

/// Returns whether the caller is an administrator, or authentication is off.
fn is_trusted(cx: &Context) -> bool {
    cx.principal.holds(Action::Manage, What::Cluster)
}

/// Returns whether an export has idempotency keys. A tenant must not be able to confirm a guess of
/// somebody else's key.
pub(in crate::service) fn exports_keys(cx: &Context, is_asked: bool) -> bool {
    is_asked && cx.principal.tenant().is_none()
}

/// Removes the idempotency keys from exported batches.
pub(in crate::service) fn without_keys(body: Bytes) -> Bytes {
    match Batch::all_from_link(body.clone()) {
        Ok(batches) if batches.iter().any(|it| !it.receipts().is_empty()) => {
            let bytes: Vec<&[u8]> = batches.iter().map(|it| &it.bytes()[..]).collect();
            bytes.concat().into()
        }
        // The reader of an invalid body reports the fault.
        Ok(_) | Err(_) => body,
    }
}

fn invalid(error: &ImportError) -> ServiceError {
    ServiceError::field("value_error", &["body"], error.to_string())
}

/// Returns the partition of an internal topic to which a pagination cursor points; `None` before
/// the cluster has created the topic.
async fn partition_of_cursor(
    service: &Service,
    name: &str,
    cursor: u64,
) -> ServiceResult<Option<TopicPartition>> {
    allow_export(service).await?;
    let name = TopicName::try_from(name).expect("a valid name");
    let (partition, _) = split_cursor(cursor);

    let image = service.image().await?;
    let topic = image.topic_by_name(&name);
    Ok(topic.map(|(topic, _)| TopicPartition { topic, partition }))
}

/// Returns the state of this broker's replica.
fn local_view(service: &Service, partition: TopicPartition) -> ServiceResult<ReplicaView> {
    service.broker.online_view(partition).ok_or_else(|| {
        unavailable("this broker's replica of the partition is not ready for a backup or restore; try again")
            .partition(partition.partition)
    })
}

/// Like [`local_view`], but first waits until all acknowledged records are readable. Fails
/// otherwise, because a backup that lacks them would look complete.
async fn settled_view(service: &Service, partition: TopicPartition) -> ServiceResult<ReplicaView> {
    let acked_end = acked_end(service, partition)
        .await
        .ok_or_else(|| service.no_leader(partition))?;
    if let Some(mut view) = service.broker.view(partition) {
        let settled = view.wait_for(|view| view.high_watermark >= acked_end);
        // The check below covers a timeout.
        let _ = tokio::time::timeout(NEW_LEADER_WAIT, settled).await;
    }

    let view = local_view(service, partition)?;
    if view.high_watermark < acked_end {
        let detail = "the partition's newest records may have been acknowledged, but cannot be read \
            until enough in-sync replicas have confirmed them; try again";
        return Err(unavailable(detail).partition(partition.partition));
    }
    Ok(view)
}

/// Returns the offset below which records may have been acknowledged. Only a replica that already
/// and still leads knows it.
async fn acked_end(service: &Service, partition: TopicPartition) -> Option<Offset> {
    let broker = &service.broker;
    let image = broker.image()?;
    let entry = image.partition(partition)?;
    let leader = entry.leader?;
    if leader != service.id {
        let found = broker.ends().at_leader(leader, partition).await?;
        return Some(found.ends.acked_end);
    }
    let view = service.led_view(partition).ok()?;

    // A confirmation needs the whole ISR, but a cluster that has lost brokers needs a backup most.
    let is_survivor = entry.isr.iter().any(|id| !image.is_alive(*id))
        || (service.is_stale(partition) && !service.is_excluded());
    if !is_survivor && !broker.leads(partition, view.leader_epoch).await {
        return None;
    }
    Some(view.acked_end)
}
