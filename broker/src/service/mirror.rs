//! The operations behind `pubsub mirror`. Reading needs the same grants as a backup. Everything that
//! changes a mirror or freezes a topic is for administrators.

pub(crate) mod export;
pub(crate) mod import;
mod inherited;
pub(crate) mod settle;
pub(crate) mod state;

use crate::service::Service;
use crate::service::admin::change_all;
use crate::service::admin::describe::visible_config;
use crate::service::context::Context;
use crate::service::error::{ServiceError, ServiceResult, unavailable};
use pubsub_core::control::image::Image;
use pubsub_core::feature::Feature;
use pubsub_core::ids::{TopicId, TopicPartition};
use pubsub_core::mirror::wire::{
    ITEMS_MAX, ItemResult, ListedTopic, Listing, ModeChanges, ModesChanged, TopicSettings,
};
use pubsub_core::mirror::{CopyStatus, Status};
use pubsub_core::partition::ReplicaView;
use pubsub_core::peer::Change;
use pubsub_core::wire::error::Detail;
use std::time::Duration;
use tokio::time::Instant;

/// How long a write waits for the in-sync replicas. It is short, because the other partitions of
/// the request wait too.
const COMMIT_WAIT: Duration = Duration::from_secs(5);

/// How long to wait for another broker.
const PEER_WAIT: Duration = Duration::from_secs(8);

/// How long a request waits for a version of the metadata.
const METADATA_WAIT: Duration = Duration::from_secs(1);

/// How many partitions or changes of one request are processed concurrently.
const ITEMS_AT_ONCE: usize = 64;

/// Lists the visible topics that were ever frozen or a mirror, or with `all` every visible topic.
pub(crate) async fn list(service: &Service, cx: &Context, all: bool) -> ServiceResult<Listing> {
    let image = service.confirmed_image().await?;
    // The metadata of a broker that has not registered may lack topics, or have old modes.
    if !service.broker.status().registered {
        return Err(unavailable("this broker has not joined the cluster yet"));
    }

    let now_ms = crate::clock::trusted_ms();
    let mut topics: Vec<_> = cx
        .listed_topics(&image, false)
        .filter(|(_, entry)| all || !entry.mirroring.is_unused())
        .map(|(id, entry)| ListedTopic {
            name: entry.name.clone(),
            id,
            settings: TopicSettings {
                partitions: u32::try_from(entry.partitions.len()).expect("bounded by limits"),
                grown: entry.grown,
                config: visible_config(cx, &entry.config),
                tombstones_expired_ms: entry.tombstones_expired_ms,
                key_space: Some(entry.key_space.unwrap_or(id)),
            },
            mirror: entry.mirroring.status(now_ms),
            copied_ends: entry.mirroring.copied_ends.clone(),
        })
        .collect();
    topics.sort_unstable_by(|one, other| one.name.cmp(&other.name));

    Ok(Listing {
        cluster_id: image.cluster_id,
        at: image.at,
        feature_level: image.feature_level,
        encrypts_at_rest: service.store.is_sealing(),
        topics,
    })
}

/// Fails unless this broker has a version of the metadata. One that was cut off before a freeze may
/// still believe that it leads, and would export old state.
pub(crate) async fn require_version(service: &Service, version: u64) -> ServiceResult<()> {
    let is_current = move |image: &Image| image.at.version >= version;
    let image = service
        .image_where(Instant::now() + METADATA_WAIT, is_current)
        .await;
    image
        .map(drop)
        .ok_or_else(|| unavailable("this broker's metadata is not current yet; try again"))
}

/// Returns a topic's status, unless the topic was never frozen or a mirror.
pub(crate) fn status(image: &Image, topic: TopicId) -> Option<Status> {
    let mirroring = &image.topics.get(&topic)?.mirroring;
    (!mirroring.is_unused()).then(|| mirroring.status(crate::clock::trusted_ms()))
}

/// Returns the name of each mirror, and how current it is.
pub(crate) fn copies(image: &Image) -> impl Iterator<Item = (&str, CopyStatus)> {
    let now_ms = crate::clock::trusted_ms();
    image.topics.values().filter_map(move |entry| {
        let copy = entry.mirroring.status(now_ms).copy?;
        Some((entry.name.as_str(), copy))
    })
}

/// Sends changes of modes to the controller.
pub(crate) async fn change_modes(
    service: &Service,
    cx: &Context,
    request: ModeChanges,
    deadline: Instant,
) -> ServiceResult<ModesChanged> {
    admit_change(service, cx, request.changes.len()).await?;
    let inherited = inherited::prepare(service, &request.changes).await?;

    let now_ms = crate::clock::trusted_ms();
    let changes: Vec<_> = request
        .changes
        .into_iter()
        .map(|change| Change::Mirror {
            inherited: inherited.get(&change.topic).cloned(),
            change: Box::new(change),
            new_id: TopicId(uuid::Uuid::new_v4()),
            now_ms,
        })
        .collect();
    let results = change_all(service, cx, &changes, deadline).await?;

    Ok(ModesChanged {
        at: service.image().await?.at,
        results: results
            .into_iter()
            .map(|result| outcome(result.map(drop)))
            .collect(),
    })
}

async fn admit_change(service: &Service, cx: &Context, items: usize) -> ServiceResult<()> {
    cx.may_administer()?;
    admit(service, items).await
}

/// Checks the size of a request, and that every broker supports mirroring.
async fn admit(service: &Service, items: usize) -> ServiceResult<()> {
    if items > ITEMS_MAX {
        return Err(invalid(format!(
            "one request can name at most {ITEMS_MAX} partitions, topics or changes"
        )));
    }
    service.image().await?;
    service.require_level(Feature::Snapshots, "mirroring").await
}

/// Returns this broker's replica, if it leads in the epoch that `image` has for the partition. It has
/// then applied the mode that `image` has for the topic.
fn leader_view(service: &Service, image: &Image, at: TopicPartition) -> ServiceResult<ReplicaView> {
    let epoch = image.partition(at).map(|entry| entry.leader_epoch);
    let view = service.led_view(at)?;
    if Some(view.leader_epoch) != epoch {
        return Err(service.no_leader(at));
    }
    Ok(view)
}

/// Leaves out the place of an invalid value, because the user did not write the request.
fn outcome<T>(result: ServiceResult<T>) -> ItemResult<T> {
    result.map_err(|error| match &error.0.detail {
        Detail::Fields(fields) => {
            let messages: Vec<_> = fields.iter().map(|field| field.msg.as_str()).collect();
            messages.join("; ")
        }
        Detail::Text(text) | Detail::Topic { message: text, .. } => text.clone(),
    })
}

fn invalid(message: impl Into<String>) -> ServiceError {
    ServiceError::field("value_error", &["body"], message)
}
