//! Keeps a promotion from losing records at the start of a log.

use super::cluster::Cluster;
use super::plan::{FRESH_COPY, Link, positions_of};
use super::source::Source;
use crate::exit::Failure;
use pubsub_core::control::image::TopicConfig;
use pubsub_core::mirror::wire::ITEMS_MAX;
use std::time::Duration;

/// Fails if the source has records below a mirror's log start, as it does after a rollback has
/// undone a purge. Topics with retention are left out, because their replicas trim at different
/// times.
pub(super) async fn check_log_starts(
    source: &Source,
    target: &Cluster,
    links: &[Link],
) -> Result<(), Failure> {
    let mut positions = Vec::new();
    for topic in target.list(false).await?.topics {
        let config = &topic.settings.config;
        let has_retention = has_limit(config) || !config.retention_groups().is_empty();
        if !has_retention && Link::index_of(links, topic.name.as_str()).is_some() {
            positions.extend(positions_of(&topic));
        }
    }

    for some in positions.chunks(ITEMS_MAX) {
        let ours = target.read(some.to_vec(), 0, Duration::ZERO).await?;
        let theirs = source.read(some.to_vec(), 0, Duration::ZERO).await;
        let theirs = theirs.map_err(Failure::of_source)?;

        for ((position, ours), theirs) in some.iter().zip(ours).zip(theirs) {
            let ours = ours.map_err(Failure::local)?.log_start;
            let theirs = theirs.map_err(Failure::local)?.log_start;
            if theirs < ours {
                return Err(Failure::local(format!(
                    "topic {}, partition {}: the mirror starts at offset {ours}, and the source at \
                     {theirs}; purge the source up to {ours}, or, {FRESH_COPY}",
                    position.topic, position.partition
                )));
            }
        }
    }
    Ok(())
}

fn has_limit(config: &TopicConfig) -> bool {
    config.retention_ms.is_some() || config.retention_bytes.is_some()
}
