//! Applies images to the replicas: which of them lead or follow, and which data is kept or may be
//! deleted.

use super::leader::{self, Leading, Progress};
use super::replica::{Completeness, Duty, Replica};
use super::{Action, AppendError, Replicas};
use crate::control::image::{BrokerState, Image, PartitionEntry, TopicEntry};
use crate::ids::{BrokerId, LeaderEpoch, TopicId, TopicPartition};
use crate::rules::Weakening;
use std::collections::BTreeSet;
use std::sync::Arc;

impl Replicas {
    /// Applies a committed image, if it registers this process.
    pub(super) fn obey(&mut self, image: Arc<Image>) {
        if self
            .image
            .as_ref()
            .is_some_and(|known| known.at >= image.at)
        {
            return;
        }
        let mine = image
            .brokers
            .get(&self.config.me)
            .filter(|entry| entry.run_id == self.config.run_id);
        let Some(mine) = mine.map(|entry| entry.broker_epoch) else {
            // The image does not register this process. If it was never registered, there is
            // nothing to do yet. If it was, a newer process has taken over the broker id, and this
            // process must stop serving.
            if self.registered.take().is_some() {
                let all: Vec<_> = self.replicas.keys().copied().collect();
                all.into_iter()
                    .for_each(|partition| self.go_offline(partition, None));
                self.image = Some(image);
            }
            return;
        };
        let first = self.registered.replace(mine).is_none();
        let before = self.image.replace(Arc::clone(&image));
        let before = before.filter(|_| !first);
        // A replica that is missing at startup may have been lost. A replica that is assigned to
        // this broker later is new.
        let completeness = if first {
            Completeness::Unknown
        } else {
            Completeness::Complete
        };
        for (id, topic) in &image.topics {
            let same = before.as_ref().and_then(|before| before.topics.get(id));
            if !same.is_some_and(|same| Arc::ptr_eq(same, topic) || same == topic) {
                self.obey_topic(*id, topic, &image, completeness);
            }
        }
        self.forget_unknown_topics(before.as_deref(), &image);
        if before.is_none_or(|before| before.brokers != image.brokers) {
            self.obey_brokers(&image);
        }
        self.review_comparisons();
    }

    fn obey_topic(
        &mut self,
        topic: TopicId,
        entry: &TopicEntry,
        image: &Image,
        if_new: Completeness,
    ) {
        for (index, part) in (0_u32..).zip(&entry.partitions) {
            let partition = TopicPartition {
                topic,
                partition: index,
            };
            self.obey_partition(partition, part, part.floor(&entry.config), image, if_new);
        }
    }

    fn obey_partition(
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
        let mine = self.replicas.entry(partition).or_insert_with(|| Replica {
            completeness: if_new,
            ..Replica::default()
        });
        let resumes = self.rules.without(Weakening::ResumeLeaderEpoch)
            && mine.leading().is_none()
            && entry.leader_epoch == mine.log.leader_epoch;
        let (known, leads) = (mine.log.leader_epoch, mine.leading().is_some());
        if entry.leader == Some(me) && (entry.leader_epoch > known || resumes) {
            self.set_part(partition, Duty::Follower, Some(me));
            self.adopt(partition, entry.leader_epoch);
            if self.must_compare(partition, entry, image) {
                self.begin_comparison(partition, entry.leader_epoch);
            } else {
                self.lead(partition, image);
            }
        } else if leads && entry.leader == Some(me) && entry.leader_epoch == known {
            self.learn(partition, entry, min_isr, image);
        } else {
            if leads || matches!(mine.part, Duty::Offline) {
                self.set_part(partition, Duty::Follower, entry.leader);
            }
            if entry.leader_epoch > known {
                self.adopt(partition, entry.leader_epoch);
            }
        }
    }

    /// Starts leading in the most recently adopted epoch. R4: that epoch is always above all
    /// previously known leader epochs.
    pub(super) fn lead(&mut self, partition: TopicPartition, image: &Image) {
        let (Some(topic), Some(entry)) = (
            image.topics.get(&partition.topic),
            image.partition(partition),
        ) else {
            return;
        };
        let Some(replica) = self.replicas.get_mut(&partition) else {
            return;
        };
        let (min_isr, log_end) = (entry.floor(&topic.config), replica.log.end);

        replica.completeness = Completeness::Complete;
        replica.part = Duty::Leader(Box::new(Leading::new(&replica.log, entry, min_isr)));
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
        leading.compression = image
            .topics
            .get(&partition.topic)
            .and_then(|topic| topic.config.compression);
        leading.learn(entry, min_isr, image);
        let wanted: BTreeSet<BrokerId> = placed(entry).into_iter().filter(|id| *id != me).collect();
        let gone: Vec<_> = leading
            .followers
            .keys()
            .filter(|id| !wanted.contains(id))
            .copied()
            .collect();
        let mut fresh = Vec::new();
        for id in wanted {
            let found = leader::registration(image, id);
            let known = leading.followers.get_mut(&id);
            match known {
                // Keep the progress only for the same registration. A new process may have a
                // different volume, so nothing is known about its log.
                Some(progress) if progress.registration == found.map(|found| found.0) => {
                    let state = found.map(|found| found.1);
                    progress.fenced = state.is_none_or(|state| state == BrokerState::Fenced);
                    progress.active = !progress.fenced;
                }
                Some(_) | None => fresh.push((id, found, log.end)),
            }
        }
        for id in gone {
            self.drop_follower(partition, id);
        }
        for (id, found, end) in fresh {
            self.drop_follower(partition, id);
            self.add_follower(partition, id, Progress::new(found, end));
        }
        self.watch_members(partition);
        self.touched.insert(partition);
        self.seen.insert(partition);
    }

    /// Updates all led partitions after brokers have changed their state or registration.
    fn obey_brokers(&mut self, image: &Image) {
        let led: Vec<_> = self
            .replicas
            .iter()
            .filter(|(_, mine)| mine.leading().is_some())
            .map(|(id, _)| *id)
            .collect();
        for partition in led {
            let Some(topic) = image.topics.get(&partition.topic) else {
                continue;
            };
            let entry = usize::try_from(partition.partition)
                .ok()
                .and_then(|index| topic.partitions.get(index));
            let known = self
                .replicas
                .get(&partition)
                .map(|mine| mine.log.leader_epoch);
            if let Some(entry) = entry.filter(|entry| Some(entry.leader_epoch) == known) {
                self.learn(partition, entry, entry.floor(&topic.config), image);
            }
        }
    }

    /// Handles topics that the image does not have. T1: only a tombstone permits deletion. The data
    /// of a topic that is merely missing is kept offline.
    fn forget_unknown_topics(&mut self, before: Option<&Image>, image: &Image) {
        let missing = |id: &TopicId| !image.topics.contains_key(id);
        let suspects: BTreeSet<TopicId> = match before {
            Some(before) => {
                let dead = image
                    .tombstones
                    .keys()
                    .filter(|id| !before.tombstones.contains_key(id));
                before
                    .topics
                    .keys()
                    .chain(dead)
                    .filter(|id| missing(id))
                    .copied()
                    .collect()
            }
            None => self
                .replicas
                .keys()
                .map(|id| id.topic)
                .filter(missing)
                .collect(),
        };
        for topic in suspects {
            let range = TopicPartition {
                topic,
                partition: 0,
            }..=TopicPartition {
                topic,
                partition: u32::MAX,
            };
            let held: Vec<_> = self
                .replicas
                .range(range)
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
        if self
            .replicas
            .get(&partition)
            .is_some_and(|mine| !matches!(mine.part, Duty::Offline))
        {
            self.set_part(partition, Duty::Offline, leader);
        }
    }

    /// Changes a replica's role. When a leader steps down, publishes that are already in the log
    /// get an unknown outcome. Publishes that are not yet in the log are definitely rejected.
    pub(super) fn set_part(
        &mut self,
        partition: TopicPartition,
        part: Duty,
        leader: Option<BrokerId>,
    ) {
        let Some(replica) = self.replicas.get_mut(&partition) else {
            return;
        };
        let old = std::mem::replace(&mut replica.part, part);
        self.seen.insert(partition);
        let Duty::Leader(old) = old else { return };
        self.tail_bytes -= old.tail.bytes();
        for waiting in old.waiting_all.into_iter().chain(old.waiting_leader) {
            self.out.rest.push(Action::Acked {
                ticket: waiting.ticket,
                result: Err(AppendError::Unknown),
            });
        }
        self.out.rest.extend(
            old.confirming
                .into_iter()
                .map(|asker| asker.answer(false, leader)),
        );
        let gathered = self
            .gathered
            .remove(&partition)
            .into_iter()
            .flat_map(|gathered| gathered.appends);
        for append in gathered {
            let result = Err(AppendError::NotLeader { leader });
            self.out.rest.push(Action::Acked {
                ticket: append.ticket,
                result,
            });
        }
        for (id, progress) in old.followers {
            self.forget_follower(partition, id, &progress);
        }
    }

    /// Adopts a leader epoch. From now on, items from older leaders are rejected.
    pub(super) fn adopt(&mut self, partition: TopicPartition, epoch: LeaderEpoch) {
        let Some(replica) = self.replicas.get_mut(&partition) else {
            return;
        };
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
        if !replica.is_complete() {
            replica.completeness = Completeness::Unknown;
        }
        self.seen.insert(partition);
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
