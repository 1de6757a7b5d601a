//! Reads the dead-letter topics of the queues that this broker coordinates, so that their
//! coordinators can count the dead letters.

use crate::service::Service;
use crate::service::context::SYSTEM;
use crate::service::read::fetch::{Cursor, Reading};
use crate::service::topics::Topic;
use pubsub_core::group::redrive::{Tallies, Tally};
use pubsub_core::ids::TopicPartition;
use pubsub_core::limits::REDRIVE_BATCH_BYTES;
use pubsub_core::peer::messages::PartitionEnds;
use pubsub_core::pool;
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

/// The pause between two rounds.
const INTERVAL: Duration = Duration::from_secs(2);
/// A round starts no further read after this time, which leaves most of a core to other work.
const READING_TIME: Duration = Duration::from_millis(500);
/// How often a compacted topic is counted anew, because its records vanish from anywhere.
const RECOUNT_INTERVAL: Duration = Duration::from_secs(300);
/// The [`Tally::weight`] of all partitions at which the largest stop growing: 12 MB.
const WEIGHT_MAX: usize = 500_000;
/// The further weight that the others share.
const WEIGHT_RESERVE: usize = 100_000;

/// Keeps the coordinators' tallies up to date, until cancelled.
///
/// # Errors
/// Never fails.
pub(crate) async fn run(service: Service, cancel: CancellationToken) -> anyhow::Result<()> {
    let mut counter = Counter {
        service,
        tallies: Tallies::new(),
        recount_at: Instant::now() + RECOUNT_INTERVAL,
        last_read: None,
        last_loss: 0,
    };
    let rounds = async {
        loop {
            tokio::time::sleep(INTERVAL).await;
            counter.round().await;
        }
    };
    cancel.run_until_cancelled(rounds).await;
    Ok(())
}

struct Counter {
    service: Service,
    tallies: Tallies,
    recount_at: Instant,
    /// The next round begins after this partition, so that a slow one starves no other.
    last_read: Option<TopicPartition>,
    /// The tallies have followed the losses up to this version of the image.
    last_loss: u64,
}

impl Counter {
    async fn round(&mut self) {
        let broker = self.service.cluster_layer().clone();
        let wanted = broker.inner.groups.dead_letter_topics().await;
        let is_idle = wanted.is_empty() && self.tallies.is_empty();
        let Some(image) = broker.image().filter(|_| !is_idle) else {
            return;
        };
        let topics = wanted.into_iter().filter_map(|id| Topic::of(&image, id));
        let topics: Vec<Topic> = topics.collect();
        self.follow(&topics);
        self.last_loss = image.last_loss;

        let partitions = topics.iter().flat_map(partitions_of).collect();
        let ends = broker.inner.ends.of(partitions).await;
        let mut unread = VecDeque::new();
        for topic in &topics {
            for at in partitions_of(topic) {
                let ends = ends.get(&at);
                if !self.note_ends(at, ends) {
                    unread.extend(ends.map(|ends| (topic, ends)));
                }
            }
        }
        self.read_in_turn(unread).await;

        let tallies = Arc::new(self.tallies.clone());
        broker.inner.groups.set_tallies(tallies).await;
    }

    /// Leaves a tally for each partition of `topics`, and no other.
    fn follow(&mut self, topics: &[Topic]) {
        let recounts = Instant::now() >= self.recount_at;
        if recounts {
            self.recount_at = Instant::now() + RECOUNT_INTERVAL;
        }

        let mut before = std::mem::take(&mut self.tallies);
        for topic in topics {
            let mut tallies = before.remove(&topic.id).unwrap_or_default();
            let mut partitions = topic.entry.partitions.iter();
            let has_lost_end = partitions.any(|it| it.losses.version() > self.last_loss);
            if has_lost_end || (recounts && topic.entry.config.compact) {
                tallies.clear();
            }
            tallies.resize_with(topic.entry.partitions.len(), Arc::default);
            self.tallies.insert(topic.id, tallies);
        }
    }

    /// Compares a tally with its log, and returns whether it is complete.
    fn note_ends(&mut self, at: TopicPartition, ends: Option<&PartitionEnds>) -> bool {
        // A change copies the tally, because the coordinators share it.
        let tally = self.tally(at);
        if let Some(ends) = ends {
            // The log has lost records in a way that the image does not show.
            if ends.acked_end.max(ends.high_watermark) < tally.read().end {
                *tally = Arc::default();
            }
            if ends.log_start > tally.read().start {
                Arc::make_mut(tally).trim(ends.log_start);
            }
        }

        let is_complete = ends.is_some_and(|ends| tally.read().end >= ends.high_watermark);
        if tally.is_complete != is_complete {
            Arc::make_mut(tally).is_complete = is_complete;
        }
        is_complete
    }

    /// Reads a page of each partition in turn, until all are complete or the time is up.
    async fn read_in_turn(&mut self, mut unread: VecDeque<(&Topic, &PartitionEnds)>) {
        let served = unread.partition_point(|(_, ends)| Some(ends.partition) <= self.last_read);
        unread.rotate_left(served);

        let mut weight: usize = self.tallies.values().flatten().map(|it| it.weight()).sum();
        let until = Instant::now() + READING_TIME;
        while Instant::now() < until
            && let Some((topic, ends)) = unread.pop_front()
        {
            let at = ends.partition;
            let own = self.tally(at).weight();
            if !pool::admits_with_reserve(WEIGHT_MAX, WEIGHT_RESERVE, weight, own) {
                continue;
            }

            self.last_read = Some(at);
            let has_more = self.read_page(topic, ends).await;
            weight += self.tally(at).weight() - own;
            if has_more {
                unread.push_back((topic, ends));
            }
        }
    }

    /// Returns whether the partition can be read further now.
    async fn read_page(&mut self, topic: &Topic, ends: &PartitionEnds) -> bool {
        let from = self.tally(ends.partition).read().end;
        let reading = Reading {
            records_max: u32::MAX,
            bytes_max: REDRIVE_BATCH_BYTES,
            retry_for: Duration::ZERO,
            ..Reading::of(&self.service, topic, &SYSTEM)
        };
        let read = reading.page(Cursor::new(ends.partition, from), Instant::now());
        let Ok(page) = read.await else {
            return false;
        };

        // Only compaction can have removed all further records. Otherwise the replica lacks them.
        let is_gap = page.batches.is_empty() && topic.entry.config.compact;
        let end = if is_gap {
            page.readable_end
        } else {
            page.end()
        };
        let end = end.min(ends.high_watermark);
        let tally = Arc::make_mut(self.tally(ends.partition));
        tally.extend(page.records(), end);
        tally.is_complete = end == ends.high_watermark;
        !tally.is_complete && end > from
    }

    fn tally(&mut self, at: TopicPartition) -> &mut Arc<Tally> {
        let tallies = self.tallies.get_mut(&at.topic);
        &mut tallies.expect("`follow` has added the topic")[at.partition as usize]
    }
}

fn partitions_of(topic: &Topic) -> impl Iterator<Item = TopicPartition> {
    (0..topic.partitions()).map(|partition| TopicPartition {
        topic: topic.id,
        partition,
    })
}
