//! The rules for replacing corrupt data with data from other replicas.
//!
//! Source: Alagappan et al., *Protocol-Aware Recovery for Consensus-Based Storage* (2018).

use crate::control::image::Image;
use crate::ids::{At, BrokerId, ClusterId, LeaderEpoch, Offset, StorageId, TopicPartition};
use crate::record::Batch;
use crate::rules::{Rules, Weakening};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

/// Returns `batch`, which comes from another replica, if it can replace the corrupt data at the
/// start of the offset range `wanted`.
///
/// `epochs` lists the start offset of each leader epoch in the local log. The batch's epoch must
/// match the local epoch at `wanted.start` (R2).
///
/// A gap batch covers offsets that hold no records. It is trimmed to `wanted`, because replicas
/// merge adjacent gaps differently.
pub fn fitted(
    batch: Batch,
    wanted: Range<Offset>,
    epochs: &[(LeaderEpoch, Offset)],
    rules: Rules,
) -> Option<Batch> {
    let epoch = batch.leader_epoch();
    let span = batch.base_offset()..batch.end_offset();
    let index = epochs
        .iter()
        .rposition(|(_, start)| *start <= wanted.start)?;
    let is_same_epoch = epochs[index].0 == epoch || rules.without(Weakening::RepairFromAnyEpoch);
    if !is_same_epoch || wanted.is_empty() || !span.contains(&wanted.start) {
        return None;
    }

    let epoch_end = epochs
        .get(index + 1)
        .map_or(Offset::MAX, |(_, start)| *start);
    let end = span.end.min(wanted.end).min(epoch_end);
    if batch.is_gap() && span != (wanted.start..end) {
        return Some(batch.gap_within(wanted.start..end));
    }
    (span.end == end).then_some(batch)
}

/// A request for another broker's [`Coverage`], sent by a broker with a corrupt volume.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct CoverageRequest {
    /// The broker with the corrupt volume.
    pub from: BrokerId,
    /// The receiver.
    pub to: BrokerId,
    #[serde(flatten)]
    pub identity: VolumeIdentity,
}

/// What shows that a corrupt volume is the one that its broker has used in the receiver's cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum VolumeIdentity {
    /// The election state names the sender, and this cluster.
    Cluster(ClusterId),
    /// The election state is lost, and `pubsub.sqlite` has this id. Brokers of release 0.4.0 cannot
    /// parse such a request, so they confirm nothing.
    Storage(StorageId),
}

impl CoverageRequest {
    /// Returns the sender's cluster, if it knows that.
    pub fn cluster(&self) -> Option<ClusterId> {
        match self.identity {
            VolumeIdentity::Cluster(id) => Some(id),
            VolumeIdentity::Storage(_) => None,
        }
    }

    /// Returns whether the volume is the sender's. Otherwise it may hold other partitions than the
    /// sender's in `image`, so their replicas prove nothing about it.
    pub fn is_about_own_volume(&self, image: &Image) -> bool {
        match self.identity {
            VolumeIdentity::Cluster(id) => id == image.cluster_id,
            VolumeIdentity::Storage(id) => {
                let registered = image.brokers.get(&self.from);
                registered.is_some_and(|broker| broker.storage_id == id)
            }
        }
    }
}

/// A broker's response to a broker whose volume is corrupt. For each partition on the corrupt
/// volume, the response states whether the responding broker holds an intact in-sync replica.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Coverage {
    /// The committed image that the other fields are based on.
    at: At,
    /// How many voters the cluster has.
    voters: usize,
    is_voter: bool,
    /// The partitions for which the responding broker is in sync and knows of no corrupt batch.
    held: Vec<TopicPartition>,
    /// The partitions on the corrupt volume that are not in `held`, each with its name.
    lacking: Vec<(TopicPartition, String)>,
}

impl Coverage {
    /// Determines which partitions of broker `corrupt` have an intact, in-sync replica on broker
    /// `me`. Returns `None` until the controller has fenced `corrupt`, because until then it could
    /// still become a partition's only in-sync replica. Also returns `None` while `me` is fenced.
    pub fn of(
        image: &Image,
        me: BrokerId,
        corrupt: BrokerId,
        is_intact: impl Fn(TopicPartition) -> bool,
    ) -> Option<Self> {
        if image.is_alive(corrupt) || !image.is_alive(me) {
            return None;
        }

        let mut held = Vec::new();
        let mut lacking = Vec::new();
        for (at, topic, entry) in image
            .partitions()
            .filter(|(_, _, entry)| entry.replicas.contains(&corrupt))
        {
            match entry.isr.contains(&me) && is_intact(at) {
                true => held.push(at),
                false => lacking.push((at, format!("{}/{}", topic.name, at.partition))),
            }
        }
        let is_voter = image.is_voter(me, image.brokers.get(&me)?.storage_id);
        Some(Self {
            at: image.at,
            voters: image.voters.len(),
            is_voter,
            held,
            lacking,
        })
    }
}

/// Why a corrupt volume must be kept.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum StillNeeded {
    /// Too few voters have responded to form a majority. Replacing the volume costs this broker its
    /// vote, so the other voters must form a majority without it.
    #[error("no majority of the voters has confirmed that the cluster works without this broker")]
    NoMajority,
    /// Committed records may exist only on this volume.
    #[error(
        "no other broker is known to have an intact in-sync replica of {first} (partitions affected: {count})"
    )]
    OnlyReplica {
        /// The name of one partition whose only intact in-sync replica may be on this volume.
        first: String,
        /// The number of partitions whose only intact in-sync replica may be on this volume.
        count: usize,
    },
}

/// Decides from the other brokers' responses whether a broker may give up its corrupt volume.
///
/// # Errors
/// See [`StillNeeded`].
pub fn may_replace_volume(
    responses: &BTreeMap<BrokerId, Coverage>,
    rules: Rules,
) -> Result<(), StillNeeded> {
    let newest = responses
        .values()
        .max_by_key(|coverage| coverage.at)
        .ok_or(StillNeeded::NoMajority)?;
    // Use only the responses that are based on the newest image. A broker with an older image may
    // have been removed from an ISR without knowing it.
    let current = || {
        responses
            .values()
            .filter(|coverage| coverage.at == newest.at)
    };
    let has_majority = current().filter(|coverage| coverage.is_voter).count() * 2 > newest.voters;
    if !has_majority && !rules.without(Weakening::ReplaceNeededVoter) {
        return Err(StillNeeded::NoMajority);
    }

    let held: BTreeSet<_> = current().flat_map(|coverage| &coverage.held).collect();
    let mut lacking = newest.lacking.iter().filter(|(at, _)| !held.contains(at));
    match lacking
        .next()
        .filter(|_| !rules.without(Weakening::ReplaceOnlyReplica))
    {
        Some((_, name)) => Err(StillNeeded::OnlyReplica {
            first: name.clone(),
            count: 1 + lacking.count(),
        }),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::TopicId;

    #[test]
    fn a_request_with_a_cluster_has_the_form_of_earlier_releases() {
        let id = uuid::Uuid::from_u128(7);
        let released = serde_json::json!({"from": 1, "to": 2, "cluster": id});
        let request: CoverageRequest = serde_json::from_value(released.clone()).expect("valid");
        assert_eq!(request.identity, VolumeIdentity::Cluster(ClusterId(id)));
        assert_eq!(serde_json::to_value(request).expect("plain data"), released);
    }

    /// Returns a broker's `Coverage` response in a cluster with three voters. The corrupt volume
    /// has partitions 0 and 1, and the responding broker has intact replicas of the partitions in
    /// `held`.
    fn coverage(version: u64, is_voter: bool, held: &[u32]) -> Coverage {
        let all = [0, 1].map(|partition| TopicPartition {
            topic: TopicId(uuid::Uuid::nil()),
            partition,
        });
        let (held, lacking): (Vec<_>, Vec<_>) =
            all.into_iter().partition(|at| held.contains(&at.partition));
        let lacking = lacking
            .into_iter()
            .map(|at| (at, format!("t/{}", at.partition)))
            .collect();
        Coverage {
            at: At {
                version,
                ..At::default()
            },
            voters: 3,
            is_voter,
            held,
            lacking,
        }
    }

    fn decide(responses: &[Coverage]) -> Result<(), StillNeeded> {
        may_replace_volume(
            &(1..).map(BrokerId).zip(responses.iter().cloned()).collect(),
            Rules::default(),
        )
    }

    #[test]
    fn a_trimmed_gap_still_begins_before_its_records() {
        let epoch = LeaderEpoch(1);
        let five = Batch::gaps(0..5).next().expect("the range has offsets");
        let (older, newer) = (five.placed(0, epoch, 100), five.placed(5, epoch, 900));
        let merged = newer.gap_after(Some(&older.gap_after(None)));

        let part = fitted(merged, 2..7, &[(epoch, 0)], Rules::default()).expect("the gap fits");
        assert_eq!(part.base_offset()..part.end_offset(), 2..7);
        assert_eq!(
            (part.base_timestamp_ms(), part.max_timestamp_ms()),
            (100, 900)
        );
    }

    #[test]
    fn a_volume_is_given_up_only_if_current_responses_cover_each_partition() {
        let with_third = |third| decide(&[coverage(5, true, &[0]), coverage(5, true, &[]), third]);
        let needed = Err(StillNeeded::OnlyReplica {
            first: "t/1".to_owned(),
            count: 1,
        });
        assert_eq!(with_third(coverage(5, false, &[1])), Ok(()));
        assert_eq!(with_third(coverage(5, false, &[0])), needed);
        assert_eq!(with_third(coverage(4, false, &[1])), needed);
    }

    #[test]
    fn a_volume_whose_vote_is_needed_is_kept() {
        assert_eq!(decide(&[]), Err(StillNeeded::NoMajority));
        for second in [coverage(5, false, &[0, 1]), coverage(4, true, &[0, 1])] {
            assert_eq!(
                decide(&[coverage(5, true, &[0, 1]), second]),
                Err(StillNeeded::NoMajority)
            );
        }
    }
}
