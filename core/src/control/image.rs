//! The metadata image, which holds everything that the cluster has agreed on, and the operations
//! that change it.
//!
//! An operation holds the new values, not the request that led to them. Applying it only assigns
//! those values, so different releases compute the same image from the same operations. Images form
//! a single hash chain (invariant M1).

mod balancing;
mod broker;
mod deletions;
mod entries;
mod stored;
mod tenants;
mod topics;

pub use balancing::{Balancing, Members, RebalanceState};
pub use broker::{BrokerEntry, BrokerState};
pub use deletions::Deletions;
pub use entries::{PartitionEntry, Placement};
pub use pubsub_api::topic::{StoredConfig, TopicConfig};
pub use tenants::Tenants;
pub use topics::{TopicEntry, Topics};

use crate::access::{GrantSpec, GrantSpecs};
use crate::feature::Feature;
use crate::ids::{
    At, BrokerId, ClusterId, ControllerEpoch, RunId, Start, StorageId, TopicId, TopicName,
    TopicPartition, Voter,
};
use crate::mirror::Mirroring;
use crate::wire::tenants::Tenant;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use std::collections::BTreeMap;
use std::sync::Arc;

pub use pubsub_api::image_hash::ImageHash;

/// The size of a deleted topic's tombstone in an image's JSON.
const TOMBSTONE_BYTES: usize = 48;

/// The cluster's agreed metadata at one point in its history.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Image {
    /// The cluster that this image belongs to.
    pub cluster_id: ClusterId,
    /// The image's position in the history: its epoch and version.
    pub at: At,
    /// The hash of the whole history up to this image.
    pub hash: ImageHash,
    /// The feature level. It is raised only by an explicit operation, once every registered broker
    /// supports the new level.
    pub feature_level: u16,
    /// The voters and their volumes. An image is committed once a majority of the voters have
    /// accepted it.
    #[serde(deserialize_with = "pubsub_api::by_broker::deserialize")]
    pub voters: BTreeMap<BrokerId, StorageId>,
    /// Every broker that has registered and has not been removed by an administrator.
    #[serde(deserialize_with = "pubsub_api::by_broker::deserialize")]
    pub brokers: BTreeMap<BrokerId, BrokerEntry>,
    /// The existing topics.
    pub topics: Topics,
    /// The tombstones: each deleted topic, with the version of the image that deleted it. A broker
    /// deletes a topic's data only if the topic has a tombstone, and never merely because the topic
    /// is missing from the image (invariant T1).
    pub tombstones: BTreeMap<TopicId, u64>,
    /// The grants, by name.
    #[serde(default, skip_serializing_if = "is_empty")]
    pub grants: Arc<GrantSpecs>,
    /// The keys that verify service account tokens, as the JSON of
    /// [`crate::access::accounts::AccountKeys`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub account_keys: Option<Arc<serde_json::Value>>,
    /// Whether the cluster was created with client authentication required. Each broker's own
    /// configuration determines whether that broker follows this value or overrides it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub identity: bool,
    /// When a scheduled backup last succeeded, in milliseconds since 1970.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_backup_ms: Option<i64>,
    /// The current or last rebalance, which moves partitions between brokers to even out their
    /// load.
    #[serde(default, skip_serializing_if = "Balancing::is_default")]
    pub balancing: Balancing,
    /// The tenants, which are the teams that share the cluster.
    #[serde(default, skip_serializing_if = "Tenants::is_unused")]
    pub tenants: Arc<Tenants>,
    #[serde(default, skip_serializing_if = "Deletions::is_empty")]
    pub deletions: Arc<Deletions>,
    /// The version that recorded the newest [loss](crate::loss) in any partition, or 0. It spares
    /// coordinators a pass over all partitions of each image.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub last_loss: u64,
}

fn is_zero(version: &u64) -> bool {
    *version == 0
}

fn is_empty(grants: &GrantSpecs) -> bool {
    grants.is_empty()
}

/// One change to an image. An operation holds the new values, not the request that led to them.
/// Applying it only assigns those values.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "op", rename_all = "snake_case")]
pub enum Op {
    /// Replaces one broker's entry.
    SetBroker { id: BrokerId, entry: BrokerEntry },
    /// Removes a broker's entry.
    RemoveBroker { id: BrokerId },
    /// Replaces the state of the current or last rebalance of replicas among the brokers.
    SetBalancing { balancing: Balancing },
    /// Replaces one partition's entry.
    SetPartition {
        partition: TopicPartition,
        entry: PartitionEntry,
    },
    /// Adds a topic with all its partitions.
    AddTopic {
        /// The topic's id, which must never have been used before.
        id: TopicId,
        entry: Arc<TopicEntry>,
    },
    /// Replaces a topic's settings.
    SetTopicConfig { id: TopicId, config: StoredConfig },
    /// Raises a topic's `tombstones_expired_ms`. Needs [`Feature::EarlierExpiry`].
    SetTombstonesExpired { id: TopicId, ms: i64 },
    /// Sets a topic's `has_redrives`. Needs [`Feature::Release0_6`].
    NoteRedrives { id: TopicId },
    /// Sets a topic's `key_space`. Needs [`Feature::Release0_6`].
    SetKeySpace { id: TopicId, space: TopicId },
    /// Replaces a topic's mode and generation. Needs [`Feature::Snapshots`].
    SetMirroring { id: TopicId, mirroring: Mirroring },
    /// Appends partitions to a topic.
    AddPartitions {
        id: TopicId,
        /// The new partitions, which follow the existing ones.
        partitions: Vec<PartitionEntry>,
    },
    /// Deletes a topic, and records the deletion in the image's `tombstones`.
    DeleteTopic { id: TopicId },
    /// Replaces the set of voters. At most one voter may be added or removed at a time.
    SetVoters {
        #[serde(deserialize_with = "pubsub_api::by_broker::deserialize")]
        voters: BTreeMap<BrokerId, StorageId>,
    },
    /// Creates, replaces or deletes a grant.
    SetGrant {
        name: String,
        /// The new grant. `None` deletes it.
        grant: Option<GrantSpec>,
    },
    /// Replaces the keys that verify service account tokens.
    SetAccountKeys {
        /// The keys that verify service account tokens, as Kubernetes publishes them.
        keys: serde_json::Value,
    },
    /// Creates, replaces or deletes a tenant.
    SetTenant {
        name: String,
        /// The new tenant. `None` deletes it.
        tenant: Option<Box<Tenant>>,
    },
    /// Records that a scheduled backup has succeeded.
    SetLastBackup {
        /// The time of the backup, in milliseconds since 1970.
        at_ms: i64,
    },
    /// Raises the feature level.
    SetFeatureLevel { level: u16 },
}

/// The error for an operation that refers to something that is not in the image.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("operation {index} refers to something that is missing from the cluster metadata at {at}")]
pub struct OpMisfit {
    /// The index of the failed operation in the list of operations that was applied.
    pub index: usize,
    /// The position (controller epoch and version) of the image to which the operation was applied.
    pub at: At,
}

impl Image {
    /// Creates the first image of a new cluster. The image contains only the initial voters and
    /// their volumes.
    pub fn genesis(
        cluster_id: ClusterId,
        epoch: ControllerEpoch,
        voters: BTreeMap<BrokerId, StorageId>,
    ) -> Self {
        let at = At { epoch, version: 1 };
        let founding =
            serde_json::to_vec(&(cluster_id, &voters)).expect("ids and maps of ids are valid JSON");
        Self {
            cluster_id,
            at,
            hash: chain(ImageHash::default(), at, &founding),
            feature_level: 1,
            voters,
            brokers: BTreeMap::new(),
            topics: Topics::default(),
            tombstones: BTreeMap::new(),
            grants: Arc::default(),
            last_backup_ms: None,
            account_keys: None,
            balancing: Balancing::default(),
            identity: false,
            tenants: Arc::default(),
            deletions: Arc::default(),
            last_loss: 0,
        }
    }

    /// Makes a new cluster require authentication. This also raises the feature level, so that
    /// brokers of older releases cannot join. Those brokers would accept every client without
    /// authentication.
    #[must_use]
    pub fn with_identity(self) -> Self {
        Self {
            identity: true,
            feature_level: Feature::Grants.level(),
            ..self
        }
    }

    /// Applies `ops` to a copy of this image, and gives the copy the epoch and version `at`. This
    /// is cheap, because unchanged topics are shared.
    ///
    /// # Errors
    /// Fails if an operation refers to something that does not exist, or adds something that
    /// already exists.
    pub fn apply(&self, ops: &[Op], at: At) -> Result<Self, OpMisfit> {
        let mut next = self.clone();
        next.at = at;
        for (index, op) in ops.iter().enumerate() {
            next.assign(op).ok_or(OpMisfit { index, at: self.at })?;
        }
        let text = serde_json::to_vec(ops).expect("operations are valid JSON");
        next.hash = chain(self.hash, at, &text);
        Ok(next)
    }

    /// Returns a copy of this image, with the epoch and version `at`. The copy omits the tombstones
    /// of topics that were deleted in version `up_to` or earlier.
    pub(crate) fn without_tombstones(&self, up_to: u64, at: At) -> Self {
        let mut next = Self { at, ..self.clone() };
        next.tombstones.retain(|_, version| *version > up_to);
        next.hash = chain(self.hash, at, format!("forget {up_to}").as_bytes());
        next
    }

    /// Returns the image for recovering a cluster with `voter` as its only voter, in a new epoch.
    /// The lost brokers may have used higher image versions and partition epochs than this image
    /// has. To avoid reusing those numbers, the image version and each partition's epochs are
    /// advanced by `leap`.
    pub(crate) fn with_only_voter(&self, voter: Voter, epoch: ControllerEpoch, leap: u32) -> Self {
        let at = At {
            epoch,
            version: self.at.version + u64::from(leap),
        };
        let voters = BTreeMap::from([(voter.id, voter.storage_id)]);
        let mut next = Self {
            at,
            voters,
            ..self.clone()
        };
        if let Some(entry) = next.brokers.get_mut(&voter.id) {
            // Let this broker vote again even if its volume was restored from an older copy. Such a
            // volume may have forgotten some of its votes. That is harmless here, because those
            // votes were all for epochs before the new one.
            entry.rolled_back = false;
        }
        for (partition, topic, _) in self.partitions() {
            if let Some(entry) = next.topics.partition_mut(partition) {
                entry.leader_epoch.0 += leap;
                entry.part_epoch.0 += leap;
                // The lost brokers may have committed records without the ISR that this image has.
                self.suspect_loss(topic, entry);
            }
        }
        next.hash = chain(self.hash, at, b"one voter");
        next
    }

    /// Notes that a partition's next leader may lack committed records. Internal topics are left
    /// out, because no position refers to their offsets.
    pub(super) fn suspect_loss(&self, topic: &TopicEntry, entry: &mut PartitionEntry) {
        if self.has(Feature::Release0_6) && !topic.name.is_internal() {
            entry.losses.suspect();
        }
    }

    /// Applies one operation. Returns `None` if the operation is not valid for this image.
    pub(super) fn assign(&mut self, op: &Op) -> Option<()> {
        match op {
            Op::SetBroker { id, entry } => {
                self.brokers.insert(*id, entry.clone());
            }
            Op::RemoveBroker { id } => drop(self.brokers.remove(id)?),
            Op::SetBalancing { balancing } => self.balancing = balancing.clone(),
            Op::SetPartition { partition, entry } => {
                *self.topics.partition_mut(*partition)? = entry.clone();
                self.last_loss = self.last_loss.max(entry.losses.version());
            }
            Op::AddTopic { id, entry } => {
                let used = self.topics.contains_key(id) || self.tombstones.contains_key(id);
                if used || self.topics.named(&entry.name).is_some() {
                    return None;
                }
                self.topics.insert(*id, entry.clone());
            }
            Op::SetTopicConfig { id, config } => {
                self.topics
                    .change(*id, |topic| topic.config = config.clone())?;
            }
            Op::SetTombstonesExpired { id, ms } => {
                self.topics.change(*id, |topic| {
                    topic.tombstones_expired_ms = topic.tombstones_expired_ms.max(Some(*ms));
                })?;
            }
            Op::NoteRedrives { id } => {
                self.topics.change(*id, |topic| topic.has_redrives = true)?;
            }
            Op::SetKeySpace { id, space } => {
                self.topics
                    .change(*id, |topic| topic.key_space = Some(*space))?;
            }
            Op::SetMirroring { id, mirroring } => {
                self.topics
                    .change(*id, |topic| topic.mirroring = mirroring.clone())?;
            }
            Op::AddPartitions { id, partitions } => {
                let recorded = self.has(Feature::GrownTopics);
                self.topics.change(*id, |topic| {
                    topic.partitions.extend_from_slice(partitions);
                    topic.grown |= recorded;
                })?;
            }
            Op::DeleteTopic { id } => {
                if self.has(Feature::DeletedNames) {
                    let topic = self.topics.get(id)?;
                    Arc::make_mut(&mut self.deletions).add(&topic.name, &topic.partitions);
                }
                self.topics.remove(*id)?;
                self.tombstones.insert(*id, self.at.version);
            }
            Op::SetVoters { voters } => {
                let gone = self
                    .voters
                    .iter()
                    .filter(|(id, volume)| voters.get(id) != Some(volume))
                    .count();
                let come = voters
                    .iter()
                    .filter(|(id, volume)| self.voters.get(id) != Some(volume))
                    .count();
                if gone + come > 1 || voters.is_empty() {
                    return None;
                }
                self.voters.clone_from(voters);
            }
            Op::SetGrant { name, grant } => {
                let grants = Arc::make_mut(&mut self.grants);
                match grant {
                    Some(grant) => drop(grants.insert(name.clone(), grant.clone())),
                    None => drop(grants.remove(name)),
                }
            }
            Op::SetLastBackup { at_ms } => self.last_backup_ms = Some(*at_ms),
            Op::SetAccountKeys { keys } => self.account_keys = Some(Arc::new(keys.clone())),
            Op::SetTenant { name, tenant } => match tenant {
                Some(tenant) => {
                    Arc::make_mut(&mut self.tenants).insert(name.clone(), Tenant::clone(tenant))
                }
                None => Arc::make_mut(&mut self.tenants).remove(name),
            },
            Op::SetFeatureLevel { level } => {
                if *level < self.feature_level {
                    return None;
                }
                self.feature_level = *level;
            }
        }
        Some(())
    }

    /// Returns whether the cluster's feature level includes a feature.
    pub fn has(&self, feature: Feature) -> bool {
        self.feature_level >= feature.level()
    }

    /// Returns whether every broker knows a feature, even if the level does not include it yet.
    pub fn all_support(&self, feature: Feature) -> bool {
        self.has(feature) || self.brokers.values().all(|it| it.supports(feature))
    }

    /// Returns the existing topic with that name.
    pub fn topic_by_name(&self, name: &TopicName) -> Option<(TopicId, &Arc<TopicEntry>)> {
        self.topics.named(name)
    }

    /// Returns whether a topic has replaced one of the same name.
    pub fn is_recreated(&self, topic: TopicId) -> bool {
        let topic = self.topics.get(&topic);
        topic.is_some_and(|topic| self.deletions.contains(&topic.name))
    }

    /// Returns whether a topic has replaced one of the same name since a Kafka producer got its id.
    pub fn was_recreated_since(&self, producer_id: u64, topic: TopicId) -> bool {
        let topic = self.topics.get(&topic);
        topic.is_some_and(|topic| self.deletions.has_since(producer_id, &topic.name))
    }

    /// Returns the approximate size of the image's JSON, in bytes.
    pub fn bytes(&self) -> usize {
        self.topics.bytes() + TOMBSTONE_BYTES * self.tombstones.len()
    }

    /// Returns one partition's entry.
    pub fn partition(&self, partition: TopicPartition) -> Option<&PartitionEntry> {
        let index = usize::try_from(partition.partition).ok()?;
        self.topics.get(&partition.topic)?.partitions.get(index)
    }

    /// Returns every partition with its topic.
    pub fn partitions(
        &self,
    ) -> impl Iterator<Item = (TopicPartition, &TopicEntry, &PartitionEntry)> {
        self.topics.iter().flat_map(|(id, topic)| {
            (0..).zip(&topic.partitions).map(move |(partition, entry)| {
                (
                    TopicPartition {
                        topic: *id,
                        partition,
                    },
                    topic.as_ref(),
                    entry,
                )
            })
        })
    }

    /// Returns the active brokers in id order. Only active brokers may be assigned partition
    /// leaderships and new replicas.
    pub fn live_brokers(&self) -> impl Iterator<Item = BrokerId> {
        self.brokers
            .iter()
            .filter(|(_, entry)| entry.state == BrokerState::Active)
            .map(|(id, _)| *id)
    }

    /// Returns whether a broker may be given leaderships and replicas.
    pub fn is_active(&self, id: BrokerId) -> bool {
        self.brokers
            .get(&id)
            .is_some_and(|entry| entry.state == BrokerState::Active)
    }

    /// Returns whether a broker is alive and its copy of the cluster metadata is up to date. A
    /// broker that is being drained also counts as alive.
    pub fn is_alive(&self, id: BrokerId) -> bool {
        self.brokers
            .get(&id)
            .is_some_and(|entry| entry.state != BrokerState::Fenced)
    }

    /// Returns how many of these brokers are alive according to [`Image::is_alive`].
    pub fn count_alive(&self, brokers: &[BrokerId]) -> usize {
        brokers.iter().filter(|id| self.is_alive(**id)).count()
    }

    /// Returns whether a broker is marked as draining and has no replicas left.
    pub fn is_drained(&self, id: BrokerId) -> bool {
        let draining = self.brokers.get(&id).is_some_and(|entry| entry.draining);
        draining
            && !self
                .partitions()
                .any(|(_, _, entry)| entry.replicas.contains(&id))
    }

    /// Returns whether the broker `id` is a voter when it runs on the volume `storage_id`. A broker
    /// does not vote with a replaced or rolled-back volume.
    pub fn is_voter(&self, id: BrokerId, storage_id: StorageId) -> bool {
        self.voters.get(&id) == Some(&storage_id) && !self.is_rolled_back(id, storage_id)
    }

    /// Returns whether a broker is registered but has no vote. That is the case if the broker is
    /// not a voter, or if its volume was replaced or restored from an older copy.
    pub fn lacks_vote(&self, id: BrokerId) -> bool {
        self.brokers
            .get(&id)
            .is_some_and(|entry| !self.is_voter(id, entry.storage_id))
    }

    /// Returns whether a broker's volume was found to be restored from an older copy.
    pub fn is_rolled_back(&self, id: BrokerId, storage_id: StorageId) -> bool {
        self.brokers
            .get(&id)
            .is_some_and(|entry| entry.storage_id == storage_id && entry.rolled_back)
    }

    /// Returns the boot count and run id of the process that last registered with the broker's
    /// volume. Returns `None` if the broker is not registered with that volume.
    pub fn start_of(&self, broker: Voter) -> Option<Start> {
        let entry = self
            .brokers
            .get(&broker.id)
            .filter(|entry| entry.storage_id == broker.storage_id)?;
        Some(entry.start())
    }

    /// Returns a broker's entry if it was registered by the process `run_id`.
    pub fn registered(&self, id: BrokerId, run_id: RunId) -> Option<&BrokerEntry> {
        self.brokers.get(&id).filter(|entry| entry.run_id == run_id)
    }

    /// Returns the partitions in which the broker `id` should be in sync but is not. Partitions
    /// without a live leader are excluded, because there is no leader to catch up with. Partitions
    /// that are still being moved to the broker are excluded too, because their old replicas keep
    /// serving until the move finishes.
    pub fn behind(&self, id: BrokerId) -> impl Iterator<Item = (&TopicName, TopicPartition)> {
        let behind = move |entry: &PartitionEntry| {
            let mine = entry.replicas.contains(&id) && !entry.adding.contains(&id);
            mine && !entry.isr.contains(&id)
                && entry.leader.is_some_and(|leader| self.is_alive(leader))
        };
        let found = self.partitions().filter(move |(_, _, entry)| behind(entry));
        found.map(|(partition, topic, _)| (&topic.name, partition))
    }
}

/// Computes an image's hash from the previous image's hash, the new epoch and version (`at`), and
/// the change. This links the images into a hash chain (M1).
fn chain(before: ImageHash, at: At, change: &[u8]) -> ImageHash {
    let mut sum = Sha256::new();
    sum.update(before.0);
    sum.update(at.epoch.0.to_be_bytes());
    sum.update(at.version.to_be_bytes());
    sum.update(change);
    ImageHash(sum.finalize().into())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::control::fixture;
    use proptest::prelude::*;

    fn at(epoch: u64, version: u64) -> At {
        At {
            epoch: ControllerEpoch(epoch),
            version,
        }
    }

    #[test]
    fn the_same_operations_lead_to_the_same_hash_and_other_ones_do_not() {
        let image = fixture::image(3);
        let ops = vec![fixture::add_topic("a", 1, &[1, 2])];
        let one = image.apply(&ops, at(1, 9)).unwrap();
        assert_eq!(one, image.apply(&ops, at(1, 9)).unwrap());
        assert_ne!(one.hash, image.apply(&ops, at(2, 9)).unwrap().hash);
        assert_ne!(one.hash, image.apply(&[], at(1, 9)).unwrap().hash);
    }

    #[test]
    fn a_deleted_topic_leaves_a_tombstone_and_its_identity_is_never_used_again() {
        let add = fixture::add_topic("a", 1, &[1]);
        let image = fixture::image(1)
            .apply(std::slice::from_ref(&add), at(1, 5))
            .unwrap();
        let Op::AddTopic { id, .. } = add else {
            panic!("not an added topic")
        };
        let gone = image.apply(&[Op::DeleteTopic { id }], at(1, 6)).unwrap();
        assert_eq!(gone.tombstones.get(&id), Some(&6));
        assert_eq!(
            gone.apply(&[add], at(1, 7)),
            Err(OpMisfit {
                index: 0,
                at: at(1, 6)
            })
        );
    }

    #[test]
    fn operations_on_what_is_not_there_are_refused_with_their_index() {
        let image = fixture::image(1);
        let lost = TopicId(uuid::Uuid::from_u128(99));
        let ops = [
            fixture::add_topic("a", 1, &[1]),
            Op::DeleteTopic { id: lost },
        ];
        assert_eq!(image.apply(&ops, at(1, 5)).unwrap_err().index, 1);
    }

    #[test]
    fn a_broker_is_behind_where_it_is_to_be_in_sync_with_a_leader_that_lives() {
        let image = fixture::image(3)
            .apply(&[fixture::add_topic("a", 1, &[1, 2])], at(1, 9))
            .unwrap();
        let (partition, _, whole) = image.partitions().next().unwrap();
        let two = BrokerId(2);
        let with = |change: &dyn Fn(&mut PartitionEntry)| {
            let mut entry = PartitionEntry {
                isr: vec![BrokerId(1)],
                ..whole.clone()
            };
            change(&mut entry);
            let image = image
                .apply(&[Op::SetPartition { partition, entry }], at(1, 10))
                .unwrap();
            image
                .behind(two)
                .map(|(name, at)| format!("{name}/{}", at.partition))
                .collect::<Vec<_>>()
        };
        assert_eq!(with(&|_| ()), ["a/0"]);
        assert!(with(&|entry| entry.isr.push(two)).is_empty());
        assert!(
            with(&|entry| entry.adding.push(two)).is_empty(),
            "it moves here"
        );
        assert!(with(&|entry| entry.leader = None).is_empty());
        assert!(
            with(&|entry| entry.leader = Some(BrokerId(9))).is_empty(),
            "that one is not alive"
        );
        assert!(with(&|entry| entry.replicas.retain(|id| *id != two)).is_empty());
    }

    #[test]
    fn at_most_one_voter_changes_at_a_time() {
        let image = fixture::image(3);
        let mut swapped = image.voters.clone();
        swapped.insert(BrokerId(3), StorageId(uuid::Uuid::from_u128(333)));
        assert!(
            image
                .apply(&[Op::SetVoters { voters: swapped }], at(1, 9))
                .is_err()
        );
        let mut fewer = image.voters.clone();
        fewer.remove(&BrokerId(3));
        assert!(
            image
                .apply(&[Op::SetVoters { voters: fewer }], at(1, 9))
                .is_ok()
        );
    }

    #[test]
    fn what_is_not_set_is_not_written_so_that_older_builds_read_and_hash_the_same() {
        let image = fixture::image(1)
            .apply(&[fixture::add_topic("a", 1, &[1])], at(1, 9))
            .unwrap();
        let text = serde_json::to_string(&image).unwrap();
        for name in [
            "max_record_bytes",
            "compression",
            "unclean_election",
            "partitioner",
            "dedup_window_ms",
            "retention_groups",
            "keep_finished",
            "follow_source_retention",
            "index_keys",
            "_format",
            "validation",
            "schema",
            "sqs",
            "kafka_settings",
            "owner",
            "sealed",
            "draining",
            "balancing",
            "placement",
            "loss",
            "grants",
            "account_keys",
            "identity",
            "tenants",
        ] {
            assert!(!text.contains(name), "{name} in {text}");
        }
        assert_eq!(serde_json::from_str::<Image>(&text).unwrap(), image);
    }

    #[test]
    fn an_image_survives_json_inside_a_message() {
        let image = Arc::new(
            fixture::image(3)
                .apply(&[fixture::add_topic("a", 2, &[1, 2])], at(1, 9))
                .unwrap(),
        );
        let ops = vec![Op::SetVoters {
            voters: image.voters.clone(),
        }];
        for body in [
            crate::peer::messages::ImageBody::Full(image.clone()),
            crate::peer::messages::ImageBody::Delta {
                base: image.at,
                ops,
            },
        ] {
            let message = crate::peer::messages::Message::Committed {
                epoch: ControllerEpoch(1),
                at: image.at,
                hash: image.hash,
                body,
            };
            let text = serde_json::to_string(&message).unwrap();
            assert_eq!(
                serde_json::from_str::<crate::peer::messages::Message>(&text).unwrap(),
                message
            );
        }
    }

    proptest! {
        #[test]
        fn a_later_place_always_has_another_hash(steps in proptest::collection::vec(0u64..3, 1..20)) {
            let mut image = fixture::image(1);
            let mut seen = std::collections::BTreeSet::from([image.hash]);
            for step in steps {
                let next = At { epoch: ControllerEpoch(image.at.epoch.0 + step), version: image.at.version + 1 };
                prop_assert!(next > image.at);
                image = image.apply(&[], next).unwrap();
                prop_assert!(seen.insert(image.hash));
            }
        }
    }
}
