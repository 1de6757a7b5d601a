//! Checks whether the idempotency key of a publish was used before, in any partition of the topic.
//!
//! Each partition's leader makes the final decision whether to append (I1). The topic-wide search in
//! this module is needed first, because an earlier request with the same key may have gone to other
//! partitions. That happens if the earlier request had different record keys or a different delay
//! setting (I2), or if partitions were added since.

use crate::cluster::delayed::delay_topic_name;
use crate::service::Service;
use crate::service::context::Context;
use crate::service::error::{ServiceResult, key_reused, topic_not_found, unavailable};
use crate::service::router::Operation;
use crate::service::router::attempts::{Attempts, Destination};
use crate::service::topics::Topic;
use futures::future::join_all;
use pubsub_core::control::image::{Image, PartitionEntry};
use pubsub_core::dedup::fingerprint::Fingerprint;
use pubsub_core::dedup::witnesses::add_witnesses;
use pubsub_core::dedup::{Claim, KeyHash, KeyUse};
use pubsub_core::feature::Feature;
use pubsub_core::ids::At;
use pubsub_core::peer::request::FindKey;
use std::time::Duration;
use tokio::time::Instant;

/// The timeout for one broker's response to a key search. After a timeout, the search restarts with
/// the newest metadata.
const RESPONSE_WAIT: Duration = Duration::from_secs(1);

/// Whether to search for a key that the only partition's leader would find during the append.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Search {
    IfNeeded,
    Always,
}

/// The partitions to search for an earlier use of a key.
#[derive(Clone, Copy)]
struct SearchScope<'a> {
    /// The partitions that must all be searched, because they may hold an earlier attempt of the
    /// same request.
    required: &'a [PartitionEntry],
    /// The partitions that are searched only if they are online.
    optional: &'a [PartitionEntry],
}

/// Searches for an earlier use of an idempotency key, and returns the `Claim` to attach to the
/// request's batches, and whether it found one. The claim holds the key's hash and the request's
/// fingerprint, which let a partition's leader recognize a duplicate. The callback `describe` must
/// add the request's contents to that fingerprint.
///
/// # Errors
/// Nothing is published in any of these cases:
/// - 401 or 403 if the caller may not publish to the topic.
/// - 422 if the key was used for a different request, or the cluster does not support
///   idempotency keys yet.
/// - 503 if a partition that may hold the key cannot be searched.
///
/// # Cancel safety
/// This function is cancel safe.
pub(crate) async fn claim(
    service: &Service,
    cx: &Context,
    (topic, is_delayed): (&Topic, bool),
    (key, search): (&str, Search),
    describe: impl FnOnce(&mut Fingerprint),
    deadline: Instant,
) -> ServiceResult<(Claim, bool)> {
    cx.may_publish(topic.name.as_str())?;
    service
        .require_level(Feature::Deduplication, "Idempotency-Key")
        .await?;

    let space = topic.entry.key_space.unwrap_or(topic.id);
    let key = KeyHash::new(space, cx.principal.tenant().as_deref(), key);
    let mut fingerprint = Fingerprint::new(key);
    let key = key.moved(space, topic.id);
    describe(&mut fingerprint);
    let this_use = KeyUse {
        fingerprint: fingerprint.finish(),
        layout: topic.layout(),
    };

    // If the key was used before, reuse the partition layout of that first attempt. Each
    // retried record then goes to the same partition as before, and that partition's leader can
    // recognize it as a duplicate.
    let earlier_use = find_key(service, (topic, is_delayed), (key, search), deadline).await?;
    let used = earlier_use.unwrap_or(this_use);
    if used.fingerprint != this_use.fingerprint {
        return Err(key_reused());
    }
    if used.layout.partitions() > topic.partitions() {
        return Err(unavailable(
            "this broker has not yet received the topic's new partitions; try again",
        ));
    }

    let claim = Claim {
        topic: topic.id,
        key,
        used,
        window_ms: topic.entry.config.dedup_window(),
    };
    Ok((claim, earlier_use.is_some()))
}

/// Returns the earlier use of `key`, if any. Repeats a failed search until the deadline.
async fn find_key(
    service: &Service,
    (topic, is_delayed): (&Topic, bool),
    (key, when): (KeyHash, Search),
    deadline: Instant,
) -> ServiceResult<Option<KeyUse>> {
    let mut attempts = Attempts::new(Destination::Any);
    loop {
        let image = service.image().await?;
        let Some(entry) = image.topics.get(&topic.id) else {
            return Err(topic_not_found(topic.name.as_str()));
        };
        let topic_partitions = &entry.partitions[..];
        let delay_partitions = match image.topic_by_name(delay_topic_name()) {
            Some((_, delay_topic)) => &delay_topic.partitions[..],
            None => &[],
        };

        if !is_delayed
            && when == Search::IfNeeded
            && let [only] = topic_partitions
            && let Some(leader) = only.leader
            && delay_partitions
                .iter()
                .all(|other| other.isr.contains(&leader))
        {
            // No search is needed. The key can only be in the topic's single partition or in
            // the internal delay topic. This partition's leader is an in-sync replica of all
            // those partitions, so its own duplicate check during the append is enough.
            return Ok(None);
        }

        let scope = if is_delayed {
            SearchScope {
                required: delay_partitions,
                optional: topic_partitions,
            }
        } else {
            SearchScope {
                required: topic_partitions,
                optional: delay_partitions,
            }
        };
        let error = match search(service, &image, scope, key, deadline).await {
            Ok(found) => return Ok(found),
            Err(error) => error,
        };

        let error = unavailable(format!(
            "the Idempotency-Key could not be checked, and nothing was written: {}",
            error.0.detail
        ));
        attempts.pause(service, error, deadline).await?;
    }
}

/// Asks one in-sync replica of each partition in `scope` for an earlier use of `key`.
async fn search(
    service: &Service,
    image: &Image,
    scope: SearchScope<'_>,
    key: KeyHash,
    deadline: Instant,
) -> ServiceResult<Option<KeyUse>> {
    let mut brokers = vec![service.id];
    let unsearchable = add_witnesses(image, scope.required, &mut brokers);
    if unsearchable.is_some() {
        return Err(unavailable(
            "a partition that may hold it has no live in-sync replica",
        ));
    }
    add_witnesses(image, scope.optional, &mut brokers);

    let time_left = deadline.saturating_duration_since(Instant::now());
    let timeout = time_left.min(RESPONSE_WAIT);
    let requests = brokers
        .into_iter()
        .map(|id| service.ask_within(id, FindKey(key, image.at), timeout));
    let reports = join_all(requests).await;

    // If any broker found the key, that result is valid even if the requests to other brokers
    // failed.
    if let Some(found) = reports.iter().flatten().find_map(|(found, _)| *found) {
        return Ok(Some(found));
    }

    for report in reports {
        // The queried broker did not find the key. Trust that result only if the broker used
        // the same metadata version as this search. With newer metadata, it may no longer be an
        // in-sync replica of a partition that it had to search.
        let (_, searched_at) = report?;
        if searched_at != image.at {
            return Err(unavailable("the cluster's metadata is changing"));
        }
    }
    Ok(None)
}

impl Operation for FindKey {
    /// The earlier use of the key, if any, and the newest metadata version by which the broker may
    /// have decided which of its replicas are in sync.
    type Reply = (Option<KeyUse>, At);

    async fn run(self, service: &Service) -> ServiceResult<Self::Reply> {
        let Self(key, at) = self;
        if service.broker.image().is_none_or(|image| image.at < at) {
            let until = Instant::now() + RESPONSE_WAIT;
            Box::pin(service.image_where(until, |image| image.at >= at)).await;
        }

        let report = service.replicas.find_key(key).await;
        report.ok_or_else(|| unavailable(format!("broker {} is starting or stopping", service.id)))
    }
}
