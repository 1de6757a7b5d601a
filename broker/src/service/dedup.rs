//! Checks whether the idempotency key of a publish was used before, in any partition of its topic.
//!
//! The final decision whether to append is made by each partition's leader. This search runs before
//! that, because the earlier request may have gone to other partitions. It may have had other
//! record keys or a different delay setting, or have been sent before partitions were added.

use pubsub_core::feature::Feature;
use crate::cluster::delayed::delay_topic_name;
use crate::service::Service;
use crate::service::context::Context;
use crate::service::error::{ServiceResult, key_reused, topic_not_found, unavailable};
use crate::service::topics::Topic;
use futures::future::join_all;
use pubsub_core::control::image::{Image, PartitionEntry};
use pubsub_core::dedup::fingerprint::Fingerprint;
use pubsub_core::dedup::witnesses::add_witnesses;
use pubsub_core::dedup::{Claim, KeyHash, KeyUse};
use pubsub_core::ids::{At, BrokerId};
use pubsub_core::peer::Request;
use std::time::Duration;
use tokio::time::Instant;

/// How long one broker may take to respond, before the search starts again with the newest
/// metadata.
const RESPONSE_WAIT: Duration = Duration::from_secs(1);
/// The delay before the search is retried, unless newer metadata arrives first.
const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// The result of one broker's search: the earlier use of the key, if any, and a metadata version.
/// That version is the newest that the broker may have used to decide which of its replicas are in
/// sync.
pub(super) type KeyReport = (Option<KeyUse>, At);

impl Service {
    /// Claims an idempotency key, and returns the claim to attach to the request's batches.
    /// `describe` adds the request's contents to its fingerprint.
    ///
    /// # Errors
    /// 401 or 403; 422 if the key was used for another request, or the cluster is below the feature
    /// level; 503 if a partition that may hold the key cannot be searched. Nothing was published.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub(crate) async fn claim(
        &self,
        cx: &Context,
        (topic, is_delayed): (&Topic, bool),
        key: &str,
        describe: impl FnOnce(&mut Fingerprint),
        deadline: Instant,
    ) -> ServiceResult<Claim> {
        cx.may_publish(topic.name.as_str())?;
        self.require_level(Feature::Deduplication, "Idempotency-Key").await?;
        let key = KeyHash::new(topic.id, cx.principal.tenant().as_deref(), key);
        let mut fingerprint = Fingerprint::new(key);
        describe(&mut fingerprint);
        let own = KeyUse {
            fingerprint: fingerprint.finish(),
            layout: topic.layout(),
        };
        let used = self
            .find_key((topic, is_delayed), key, deadline)
            .await?
            .unwrap_or(own);
        if used.fingerprint != own.fingerprint {
            return Err(key_reused());
        }
        if used.layout.partitions() > topic.partitions() {
            return Err(unavailable(
                "this broker has not yet received the topic's new partitions; try again",
            ));
        }
        Ok(Claim {
            topic: topic.id,
            key,
            used,
            window_ms: topic.entry.config.dedup_window(),
        })
    }

    async fn find_key(
        &self,
        (topic, is_delayed): (&Topic, bool),
        key: KeyHash,
        deadline: Instant,
    ) -> ServiceResult<Option<KeyUse>> {
        loop {
            let image = self.image().await?;
            let entry = image
                .topics
                .get(&topic.id)
                .ok_or_else(|| topic_not_found(topic.name.as_str()))?;
            let delays = image
                .topic_by_name(delay_topic_name())
                .map_or(&[][..], |(_, it)| &it.partitions[..]);
            if let ([only], false) = (&entry.partitions[..], is_delayed)
                && only
                    .leader
                    .is_some_and(|leader| delays.iter().all(|other| other.isr.contains(&leader)))
            {
                // No search is needed. The leader of the topic's only partition is an in-sync
                // replica of every partition that could hold the key, so its own check on append is
                // enough.
                return Ok(None);
            }
            let logs = if is_delayed {
                (delays, &entry.partitions[..])
            } else {
                (&entry.partitions[..], delays)
            };
            let error = match self.search(&image, logs, key, deadline).await {
                Ok(found) => return Ok(found),
                Err(error) => error,
            };
            if Instant::now() + RETRY_PAUSE >= deadline {
                let why = error.0.detail;
                return Err(unavailable(format!(
                    "the Idempotency-Key could not be checked, and nothing was written: {why}"
                )));
            }
            Box::pin(self.image_where(Instant::now() + RETRY_PAUSE, |newer| newer.at > image.at))
                .await;
        }
    }

    /// Searches partitions for an earlier use of `key`. Every partition in `required` must be
    /// searched, because it may hold an earlier attempt of this same request. The partitions in
    /// `others` are searched only if they are online.
    async fn search(
        &self,
        image: &Image,
        (required, others): (&[PartitionEntry], &[PartitionEntry]),
        key: KeyHash,
        deadline: Instant,
    ) -> ServiceResult<Option<KeyUse>> {
        let mut brokers = vec![self.id];
        if add_witnesses(image, required, &mut brokers).is_some() {
            return Err(unavailable(
                "a partition that may hold it has no live in-sync replica",
            ));
        }
        add_witnesses(image, others, &mut brokers);
        let reports = join_all(
            brokers
                .into_iter()
                .map(|id| self.key_report(id, key, image.at, deadline)),
        )
        .await;
        if let Some(found) = reports.iter().flatten().find_map(|(found, _)| *found) {
            return Ok(Some(found));
        }
        for report in reports {
            // If the broker used newer metadata, it may no longer be in sync for a partition that
            // it was meant to search, so its empty result cannot be trusted.
            if report?.1 != image.at {
                return Err(unavailable("the cluster's metadata is changing"));
            }
        }
        Ok(None)
    }

    async fn key_report(
        &self,
        of: BrokerId,
        key: KeyHash,
        at: At,
        deadline: Instant,
    ) -> ServiceResult<KeyReport> {
        if of == self.id {
            return self.key_report_here(key, at).await;
        }
        let timeout = deadline
            .saturating_duration_since(Instant::now())
            .min(RESPONSE_WAIT);
        Box::pin(self.query_peer(of, &Request::FindKey(key, at), timeout)).await
    }

    /// Searches the in-sync replicas of this broker, once it has the metadata `at`.
    pub(super) async fn key_report_here(&self, key: KeyHash, at: At) -> ServiceResult<KeyReport> {
        if self.broker.image().is_none_or(|image| image.at < at) {
            Box::pin(self.image_where(Instant::now() + RESPONSE_WAIT, |image| image.at >= at))
                .await;
        }
        let report = self.broker.inner.replicas.find_key(key).await;
        report.ok_or_else(|| unavailable(format!("broker {} is starting or stopping", self.id)))
    }
}
