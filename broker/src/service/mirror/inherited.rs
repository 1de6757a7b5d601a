//! Finds where mirrors end at their promotion, so that the readers of their sources can resume.

use super::export::Pages;
use crate::service::Service;
use crate::service::error::ServiceResult;
use futures::future::join_all;
use pubsub_core::control::image::Image;
use pubsub_core::ids::{BrokerId, Offset, TopicId, TopicName, TopicPartition};
use pubsub_core::mirror::wire::{Action, ModeChange};
use pubsub_core::mirror::{Inherited, Mode};
use pubsub_core::peer::request::ExportMirror;
use std::collections::BTreeMap;
use std::time::Duration;

/// How long a leader may delay a promotion.
const LEADER_WAIT: Duration = Duration::from_secs(2);

/// A mirror that is about to be promoted.
struct Promotion {
    source: TopicId,
    is_forced: bool,
}

/// Returns what each mirror that `changes` promote has of its source.
///
/// # Errors
/// 503 if a partition is unavailable, unless its promotion is forced.
pub(super) async fn prepare(
    service: &Service,
    changes: &[ModeChange],
) -> ServiceResult<BTreeMap<TopicName, Inherited>> {
    let image = service.image().await?;

    let mut promotions = BTreeMap::new();
    for change in changes {
        let topic = image.topic_by_name(&change.topic);
        let mirror = topic.filter(|(_, entry)| entry.mirroring.mode == Mode::Mirror);
        if let (Action::Promote { generation, .. }, Some((id, entry))) = (&change.action, mirror)
            && let Some(following) = &entry.mirroring.following
            && let Some(source) = following.source.pubsub_topic()
        {
            let is_forced = generation.is_none();
            promotions.insert(id, Promotion { source, is_forced });
        }
    }

    let known = log_ends(service, &image, &promotions).await;
    let mut all = BTreeMap::new();
    for (topic, Promotion { source, is_forced }) in promotions {
        let entry = &image.topics[&topic];
        let mut ends = Vec::new();
        for (partition, _) in (0..).zip(&entry.partitions) {
            let at = TopicPartition { topic, partition };
            ends.push(match known.get(&at) {
                Some(end) => *end,
                None if is_forced => 0,
                None => return Err(service.no_leader(at)),
            });
        }
        all.insert(entry.name.clone(), Inherited { source, ends });
    }
    Ok(all)
}

/// Asks all leaders at once, and leaves out the partitions of those that do not respond.
async fn log_ends(
    service: &Service,
    image: &Image,
    promotions: &BTreeMap<TopicId, Promotion>,
) -> BTreeMap<TopicPartition, Offset> {
    let mut by_leader = BTreeMap::<BrokerId, Vec<_>>::new();
    for (at, _, entry) in image.partitions() {
        if let Some(leader) = entry.leader.filter(|_| promotions.contains_key(&at.topic)) {
            by_leader.entry(leader).or_default().push((at, 0));
        }
    }

    let mut reads = Vec::new();
    for (leader, positions) in &by_leader {
        reads.push(service.ask_within(*leader, ExportMirror(positions.clone(), 0), LEADER_WAIT));
    }
    let responses = join_all(reads).await;

    let mut ends = BTreeMap::new();
    for (positions, response) in by_leader.values().zip(responses) {
        let Ok(Pages(pages)) = response else {
            continue;
        };
        for ((at, _), (head, _)) in positions.iter().zip(pages) {
            ends.extend(head.ok().map(|head| (*at, head.end)));
        }
    }
    ends
}
