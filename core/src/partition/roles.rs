//! Applies images to the replicas: which of them lead or follow, and which data is kept or may be
//! deleted.

use super::leader::{self, Leading, Progress, Registration};
use super::replica::{Completeness, Duty, Replica};
use super::{Action, AppendError, Replicas};
use crate::control::image::{Image, PartitionEntry, TopicEntry};
use crate::ids::{BrokerId, LeaderEpoch, TopicId, TopicPartition};
use crate::rules::Weakening;
use std::collections::BTreeSet;
use std::sync::Arc;

impl Replicas {
    /// Applies a committed image to the replicas, if the image lists this process as the current
    /// process of this broker id.
    pub(super) fn apply_image(&mut self, image: Arc<Image>) {
        // A broker never returns to an older image (M1).
        if let Some(known) = &self.image
            && known.at >= image.at
        {
            return;
        }

        let own_entry = image
            .brokers
            .get(&self.config.me)
            .filter(|entry| entry.run_id == self.config.run_id);
        let Some(broker_epoch) = own_entry.map(|entry| entry.broker_epoch) else {
            // The image does not list this process as the broker's current process. If no earlier
            // image listed it either, it is still starting and there is nothing to do. Otherwise a
            // newer process has taken over the broker id, and this process must stop serving.
            if self.registered.take().is_some() {
                let partitions: Vec<_> = self.replicas.keys().copied().collect();
                for partition in partitions {
                    self.go_offline(partition, None);
                }
                self.image = Some(image);
            }
            return;
        };

        let is_first = self.registered.replace(broker_epoch).is_none();
        let before = self.image.replace(Arc::clone(&image));
        let before = before.filter(|_| !is_first);

        // Decide whether a replica without data on disk counts as complete, that is, as having lost
        // no committed records. In the first image after startup, such a replica is not known to be
        // complete, because its data may have been lost. In a later image, the replica is newly
        // assigned, so it had nothing to lose.
        let completeness = if is_first {
            Completeness::Unknown
        } else {
            Completeness::Complete
        };
        for (id, topic) in &image.topics {
            let old_topic = before.as_ref().and_then(|before| before.topics.get(id));
            let is_unchanged = old_topic.is_some_and(|old| Arc::ptr_eq(old, topic) || old == topic);
            if !is_unchanged {
                self.apply_topic(*id, topic, &image, completeness);
            }
        }

        self.forget_unknown_topics(before.as_deref(), &image);
        if before.is_none_or(|before| before.brokers != image.brokers) {
            self.apply_brokers(&image);
        }
        self.review_comparisons();
    }

    fn apply_topic(
        &mut self,
        topic: TopicId,
        entry: &TopicEntry,
        image: &Image,
        if_new: Completeness,
    ) {
        for (index, partition_entry) in (0_u32..).zip(&entry.partitions) {
            let partition = TopicPartition {
                topic,
                partition: index,
            };
            let min_isr = partition_entry.floor(&entry.config);
            self.apply_partition(partition, partition_entry, min_isr, image, if_new);
        }
    }

    /// Gives this broker's replica the role that the image assigns to it, and creates the replica
    /// if necessary. `if_new` applies to a newly created replica. It states whether the empty log
    /// is known to be complete, that is, to have lost no committed records.
    fn apply_partition(
        &mut self,
        partition: TopicPartition,
        entry: &PartitionEntry,
        min_isr: u32,
        image: &Image,
        if_new: Completeness,
    ) {
        let me = self.config.me;
        if !placed(entry).contains(&me) {
            self.go_offline(partition, entry.leader);
            if image.balancing.is_used() {
                self.discard(partition, entry);
            }
            return;
        }

        let replica = self.replicas.entry(partition).or_insert_with(|| Replica {
            completeness: if_new,
            ..Replica::default()
        });
        let known_epoch = replica.log.leader_epoch;
        let leads = replica.leading().is_some();
        let is_elected = entry.leader == Some(me);
        let is_newer_epoch = entry.leader_epoch > known_epoch;
        let is_same_epoch = entry.leader_epoch == known_epoch;
        let resumes = self.rules.without(Weakening::ResumeLeaderEpoch) && !leads && is_same_epoch;

        if is_elected && (is_newer_epoch || resumes) {
            // This broker was elected leader in a new epoch. First become a follower, which ends
            // any leadership in an older epoch. If the replica has restarted, it stays a follower
            // until it has compared its log with the other ISR members (R7).
            self.set_duty(partition, Duty::Follower, Some(me));
            self.adopt(partition, entry.leader_epoch);
            if self.must_compare(partition, entry, image) {
                self.begin_comparison(partition, entry.leader_epoch);
            } else {
                self.lead(partition, image);
            }
        } else if is_elected && leads && is_same_epoch {
            self.learn(partition, entry, min_isr, image);
        } else {
            // The view of such a log depends on the image.
            if !replica.is_tracked {
                self.changed_views.insert(partition);
            }
            if leads || matches!(replica.duty, Duty::Offline) {
                self.set_duty(partition, Duty::Follower, entry.leader);
            }
            if is_newer_epoch {
                self.adopt(partition, entry.leader_epoch);
            }
        }
    }

    /// Starts leading the partition in the leader epoch that this replica adopted last. That epoch
    /// is always higher than all previously known leader epochs, so a process never becomes leader
    /// twice in the same epoch (R4).
    pub(super) fn lead(&mut self, partition: TopicPartition, image: &Image) {
        let Some(topic) = image.topics.get(&partition.topic) else {
            return;
        };
        let Some(entry) = image.partition(partition) else {
            return;
        };
        let Some(replica) = self.replicas.get_mut(&partition) else {
            return;
        };
        let min_isr = entry.floor(&topic.config);
        let log_end = replica.log.end;

        replica.completeness = Completeness::Complete;
        replica.duty = Duty::Leader(Box::new(Leading::new(&replica.log, entry, min_isr)));
        self.note_verified(partition, log_end);
        self.learn(partition, entry, min_isr, image);
    }

    /// Updates the leader's state from an image that does not change the leader epoch.
    fn learn(
        &mut self,
        partition: TopicPartition,
        entry: &PartitionEntry,
        min_isr: u32,
        image: &Image,
    ) {
        let me = self.config.me;
        let Some((log, leading)) = self.replicas.get_mut(&partition).and_then(Replica::led) else {
            return;
        };

        let topic = image.topics.get(&partition.topic);
        leading.compression = topic.and_then(|topic| topic.config.compression);
        leading.indexes_keys = topic.is_some_and(|topic| topic.config.index_keys);
        leading.learn(entry, min_isr, image);

        let wanted: BTreeSet<BrokerId> = placed(entry).into_iter().filter(|id| *id != me).collect();
        let removed: Vec<_> = leading
            .followers
            .keys()
            .filter(|id| !wanted.contains(id))
            .copied()
            .collect();

        let mut added = Vec::new();
        for id in wanted {
            let registration = leader::registration(image, id);
            let broker_epoch = registration.map(|found| found.broker_epoch);
            match leading.followers.get_mut(&id) {
                // Keep a follower's progress only if its process has not restarted. A new process
                // may have a different volume, so nothing is known about its log.
                Some(progress) if progress.registration == broker_epoch => {
                    progress.fenced = registration.is_none_or(Registration::is_fenced);
                    progress.active = !progress.fenced;
                }
                Some(_) | None => added.push((id, Progress::new(registration, log.end))),
            }
        }

        for id in removed {
            self.drop_follower(partition, id);
        }
        for (id, progress) in added {
            self.drop_follower(partition, id);
            self.add_follower(partition, id, progress);
        }

        self.watch_members(partition);
        self.touched.insert(partition);
        self.changed_views.insert(partition);
    }

    /// Updates the partitions that this broker leads, after the image has changed the state or
    /// registration of any broker.
    fn apply_brokers(&mut self, image: &Image) {
        let led: Vec<_> = self
            .replicas
            .iter()
            .filter(|(_, replica)| replica.leading().is_some())
            .map(|(partition, _)| *partition)
            .collect();

        for partition in led {
            let Some(topic) = image.topics.get(&partition.topic) else {
                continue;
            };
            let index = usize::try_from(partition.partition).ok();
            if let Some(entry) = index.and_then(|index| topic.partitions.get(index))
                && let Some(replica) = self.replicas.get(&partition)
                && entry.leader_epoch == replica.log.leader_epoch
            {
                self.learn(partition, entry, entry.floor(&topic.config), image);
            }
        }
    }

    /// Handles replicas whose topic is not in the image. Their data is deleted only if the image
    /// has a tombstone that marks the topic as deleted (T1). Otherwise the replicas go offline and
    /// keep their data.
    fn forget_unknown_topics(&mut self, before: Option<&Image>, image: &Image) {
        let is_missing = |id: &TopicId| !image.topics.contains_key(id);
        let missing: BTreeSet<TopicId> = match before {
            Some(before) => {
                let newly_deleted = image
                    .tombstones
                    .keys()
                    .filter(|id| !before.tombstones.contains_key(id));
                let candidates = before.topics.keys().chain(newly_deleted);
                candidates.copied().filter(is_missing).collect()
            }
            None => {
                let on_disk = self.replicas.keys().map(|partition| partition.topic);
                on_disk.filter(is_missing).collect()
            }
        };

        for topic in missing {
            let first = TopicPartition {
                topic,
                partition: 0,
            };
            let last = TopicPartition {
                topic,
                partition: u32::MAX,
            };
            let held: Vec<_> = self
                .replicas
                .range(first..=last)
                .map(|(partition, _)| *partition)
                .collect();

            for partition in held {
                self.go_offline(partition, None);
                if image.tombstones.contains_key(&topic) {
                    self.replicas.remove(&partition);
                    self.moved.remove(&partition);
                    self.receipts.truncate(partition, 0);
                    self.writes.stage_delete(partition);
                }
            }
        }
    }

    pub(super) fn go_offline(&mut self, partition: TopicPartition, leader: Option<BrokerId>) {
        if let Some(replica) = self.replicas.get(&partition)
            && !matches!(replica.duty, Duty::Offline)
        {
            self.set_duty(partition, Duty::Offline, leader);
        }
    }

    /// Changes a replica's role. When a leader steps down, its waiting publishes fail. Those that
    /// were already appended to the log get the error `Unknown`, because they may still be
    /// committed. Those that were not appended get `NotLeader`.
    pub(super) fn set_duty(
        &mut self,
        partition: TopicPartition,
        duty: Duty,
        leader: Option<BrokerId>,
    ) {
        let Some(replica) = self.replicas.get_mut(&partition) else {
            return;
        };
        let old_duty = std::mem::replace(&mut replica.duty, duty);
        replica.is_tracked = false;
        self.changed_views.insert(partition);

        let Duty::Leader(old) = old_duty else { return };
        self.tail_bytes -= old.tail.bytes();

        // These publishes are in this log but are not acknowledged yet. The next leader may or may
        // not have their records, so their outcome is unknown.
        for waiting in old.waiting_all.into_iter().chain(old.waiting_leader) {
            self.out.rest.push(Action::Acked {
                ticket: waiting.ticket,
                result: Err(AppendError::Unknown),
            });
        }
        for query in old.confirming {
            self.out.rest.push(query.response(false, leader));
        }
        if let Some(gathered) = self.gathered.remove(&partition) {
            for append in gathered.appends {
                self.out.rest.push(Action::Acked {
                    ticket: append.ticket,
                    result: Err(AppendError::NotLeader { leader }),
                });
            }
        }

        for (id, progress) in old.followers {
            self.forget_follower(partition, id, &progress);
        }
    }

    /// Adopts a leader epoch. From now on, replication requests from leaders of older epochs are
    /// rejected.
    pub(super) fn adopt(&mut self, partition: TopicPartition, epoch: LeaderEpoch) {
        let Some(replica) = self.replicas.get_mut(&partition) else {
            return;
        };

        debug_assert!(
            epoch >= replica.log.leader_epoch,
            "R4: a replica's leader epoch never decreases"
        );
        debug_assert!(
            replica.leading().is_none(),
            "R4: a leader steps down before it adopts an epoch"
        );
        let write = self.writes.stage(partition, &mut replica.log);
        if self.rules.without(Weakening::TruncateToHighWatermark) {
            let high_watermark = replica.log.high_watermark;
            if high_watermark < replica.log.end {
                write.truncate_to = Some(high_watermark);
                self.receipts.truncate(partition, high_watermark);
                replica.log.truncate(self.writes.id(), high_watermark);
            }
        }

        replica.log.leader_epoch = epoch;
        replica.alarmed = false;
        replica.is_tracked = false;
        if !replica.is_complete() {
            replica.completeness = Completeness::Unknown;
        }
        self.changed_views.insert(partition);
    }
}

/// Returns every broker that holds a replica of the partition, or is being added as one.
pub(super) fn placed(entry: &PartitionEntry) -> BTreeSet<BrokerId> {
    entry
        .replicas
        .iter()
        .chain(&entry.adding)
        .copied()
        .collect()
}
