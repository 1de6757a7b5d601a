//! The interface between the tasks that schedule delayed records and the rest of the broker. It
//! provides the name of the internal topic that stores those records, and their pending counts.

use pubsub_core::control::image::Image;
use pubsub_core::delay::listing::{Selection, Summary};
use pubsub_core::delay::records::{Entry, adds};
use pubsub_core::delay::{Cancelled, Pending};
use pubsub_core::ids::{LeaderEpoch, Offset, TopicId, TopicName, TopicPartition};
use pubsub_core::limits::{DELAY_RESERVE, DELAY_TOPIC, DELAY_WAITING_MAX};
use pubsub_core::partition::AppendError;
use pubsub_core::pool;
use pubsub_core::record::Batch;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, LazyLock, Mutex, MutexGuard};
use std::time::Duration;
use tokio::sync::{mpsc, oneshot};

/// The maximum number of requests that are queued for the task that schedules the delayed records
/// of one internal partition.
pub(crate) const QUESTIONS_MAX: usize = 64;

/// A request to the task that schedules the delayed records of one internal partition.
pub(crate) enum Question {
    /// Returns the number of a topic's delayed publishes that are still pending.
    Count(TopicId, oneshot::Sender<usize>),
    /// Returns the total size in bytes of each topic's pending delayed records.
    Bytes(oneshot::Sender<BTreeMap<TopicId, u64>>),
    /// Counts the pending delayed records of `topic`, and lists up to `limit` of its pending
    /// publishes. `from` is the cursor at which the list starts: a due time, and the offset at
    /// which a publish was first stored. See [`pubsub_core::delay::Pending::summary`].
    List {
        topic: TopicId,
        from: (i64, Offset),
        limit: usize,
        reply: oneshot::Sender<Summary>,
    },
    /// Looks up delayed publishes by their origin, which is the offset at which a publish was first
    /// stored. Returns the origin and the current offset of each publish that is still pending.
    Locate {
        topic: TopicId,
        origins: Vec<Offset>,
        reply: oneshot::Sender<Vec<(Offset, Offset)>>,
    },
    /// Removes a mirror's publishes at these offsets, for the worker with this generation.
    Discard {
        topic: TopicId,
        generation: u64,
        offsets: Vec<Offset>,
        reply: oneshot::Sender<Result<(), AppendError>>,
    },
    /// Commits what the partition has accepted. The reply is true if that succeeded, and no
    /// delivery to the topics is unfinished.
    Settle(Vec<TopicId>, oneshot::Sender<bool>),
    /// Counts the selected records of a topic.
    CountSelected(TopicId, Selection, oneshot::Sender<u64>),
    /// Cancels the selected records of a topic. An error means that nothing was cancelled.
    Cancel {
        topic: TopicId,
        selection: Selection,
        reply: oneshot::Sender<Result<Cancelled, AppendError>>,
    },
}

/// For each internal partition of delayed records that this broker leads: its pending
/// publishes, and the inbox of the task that schedules them.
type Counts = BTreeMap<Led, (Fill, mpsc::Sender<Question>)>;

/// How full one internal partition is.
#[derive(Debug)]
struct Fill {
    publishes: usize,
    /// The topics with pending publishes that have reached their own or their tenant's share of the
    /// partition.
    at_share: BTreeSet<TopicId>,
}

impl Fill {
    fn of(pending: &Pending, image: Option<&Image>) -> Self {
        let publishes = pending.publishes();
        let mut at_share = image
            .filter(|image| pool::is_contended(DELAY_WAITING_MAX, publishes, &image.tenants))
            .map(|image| topics_at_share(pending, image))
            .unwrap_or_default();
        if publishes >= DELAY_WAITING_MAX {
            at_share.extend(pending.bytes_by_topic().into_keys().filter(|topic| {
                let own = pending.publishes_for(*topic);
                !pool::admits_with_reserve(DELAY_WAITING_MAX, DELAY_RESERVE, publishes, own)
            }));
        }
        Self {
            publishes,
            at_share,
        }
    }

    fn refuses(&self, batch: &Batch) -> bool {
        if self.publishes >= DELAY_WAITING_MAX + DELAY_RESERVE {
            return adds(batch);
        }
        !self.at_share.is_empty()
            && batch.is_plain()
            && batch.records().any(|record| {
                matches!(Entry::of(&record), Entry::Wait(wait) if self.at_share.contains(&wait.to.topic))
            })
    }
}

fn topics_at_share(pending: &Pending, image: &Image) -> BTreeSet<TopicId> {
    let tenant_of = |id: &TopicId| {
        let topic = image.topics.get(id)?;
        image.tenant_of(topic.name.as_str())
    };
    let mut topics: BTreeSet<TopicId> = pending.bytes_by_topic().into_keys().collect();
    let parts = topics
        .iter()
        .map(|id| (tenant_of(id), pending.publishes_for(*id)));
    let tenants = pool::tenants_at_share(DELAY_WAITING_MAX, parts);

    topics.retain(|id| tenant_of(id).is_some_and(|(name, _)| tenants.contains(name)));
    topics
}

/// A partition of the internal topic, and the leader epoch in which this broker leads it.
pub(crate) type Led = (TopicPartition, LeaderEpoch);

/// Returns the name of the internal topic that stores delayed records.
pub(crate) fn delay_topic_name() -> &'static TopicName {
    static NAME: LazyLock<TopicName> =
        LazyLock::new(|| TopicName::try_from(DELAY_TOPIC).expect("a valid name"));
    &NAME
}

/// The number of pending delayed publishes in each partition of `__later` that this broker leads.
/// Clones share the state.
#[derive(Clone, Debug, Default)]
pub(crate) struct Delayed(Arc<Mutex<Counts>>);

impl Delayed {
    fn counts(&self) -> MutexGuard<'_, Counts> {
        self.0.lock().expect("no holder of this lock panics")
    }

    /// Returns the number of pending delayed publishes, summed over all partitions of the internal
    /// delay topic that this broker leads.
    pub(crate) fn waiting(&self) -> usize {
        self.counts().values().map(|(fill, _)| fill.publishes).sum()
    }

    /// Like [`Self::waiting`], but counts only the fullest partition.
    pub(crate) fn fullest(&self) -> usize {
        let counts = self.counts();
        let all = counts.values().map(|(fill, _)| fill.publishes);
        all.max().unwrap_or(0)
    }

    /// Returns the inbox of the scheduler task for `led`, a partition of `__later` and a leader
    /// epoch. Returns `None` unless this broker leads the partition in that epoch and has replayed
    /// its log.
    pub(crate) fn task(&self, led: Led) -> Option<mpsc::Sender<Question>> {
        Some(self.counts().get(&led)?.1.clone())
    }

    /// Returns the number of delayed publishes for `topic` that are pending in the internal
    /// partition `led`. Returns `None` unless this broker leads that partition in the given leader
    /// epoch.
    pub(crate) async fn waiting_for(&self, led: Led, topic: TopicId) -> Option<usize> {
        let (reply, count) = oneshot::channel();
        self.task(led)?
            .try_send(Question::Count(topic, reply))
            .ok()?;
        count.await.ok()
    }

    /// Returns the size of each topic's pending delayed records, in bytes. The result has one entry
    /// for each partition of `__later` that this broker leads. A partition is omitted if its
    /// scheduler task does not respond within `timeout`.
    pub(crate) async fn bytes_by_topic(
        &self,
        timeout: Duration,
    ) -> Vec<(TopicPartition, BTreeMap<TopicId, u64>)> {
        let askers: Vec<_> = self
            .counts()
            .iter()
            .map(|(led, (_, asker))| (led.0, asker.clone()))
            .collect();
        let answers = askers.into_iter().map(|(partition, asker)| async move {
            let (reply, bytes) = oneshot::channel();
            asker.try_send(Question::Bytes(reply)).ok()?;
            Some((
                partition,
                tokio::time::timeout(timeout, bytes).await.ok()?.ok()?,
            ))
        });
        futures::future::join_all(answers)
            .await
            .into_iter()
            .flatten()
            .collect()
    }

    /// Creates the handle through which a partition's scheduler task reports its number of pending
    /// delayed publishes. Also returns the receiving end of that task's inbox.
    pub(crate) fn show(&self, led: Led) -> (Shown, mpsc::Receiver<Question>) {
        let (asker, questions) = mpsc::channel(QUESTIONS_MAX);
        (
            Shown {
                led,
                all: self.clone(),
                asker,
            },
            questions,
        )
    }

    /// Returns whether `batch` must be rejected because it adds delayed records to a full partition
    /// of the internal delay topic, or because their topic or tenant has reached its share of it.
    pub(crate) fn refuses(&self, partition: TopicPartition, batch: &Batch) -> bool {
        self.counts()
            .iter()
            .any(|(led, (fill, _))| led.0 == partition && fill.refuses(batch))
    }
}

/// The handle through which a scheduler task reports the number of pending delayed publishes in its
/// partition. Dropping the handle removes the partition's entry.
pub(crate) struct Shown {
    led: Led,
    all: Delayed,
    asker: mpsc::Sender<Question>,
}

impl Shown {
    /// Sets the number of pending delayed publishes in this handle's partition.
    pub(crate) fn set(&self, pending: &Pending, image: Option<&Image>) {
        let fill = Fill::of(pending, image);
        self.all
            .counts()
            .insert(self.led, (fill, self.asker.clone()));
    }
}

impl Drop for Shown {
    fn drop(&mut self) {
        self.all.counts().remove(&self.led);
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use pubsub_core::delay::Delays;
    use pubsub_core::delay::records::push_wait;
    use pubsub_core::record::{BatchBuilder, Record, ValueKind};
    use serde_json::{from_value, json};

    fn publish_to(topic: u128) -> Batch {
        let mut records = BatchBuilder::new();
        records.push(None, b"", ValueKind::Json, b"1");
        let records = records.build(0, LeaderEpoch(0), 0).unwrap();

        let wait = json!({
            "topic": uuid::Uuid::from_u128(topic), "partition": 0, "delay_ms": 60_000,
            "known_at": {"epoch": 1, "version": 1},
        });
        let mut batch = BatchBuilder::new();
        push_wait(&mut batch, &from_value(wait).unwrap(), records.bytes());
        batch.build(0, LeaderEpoch(0), 0).unwrap()
    }

    #[test]
    fn only_the_topic_that_fills_a_partition_is_refused() {
        let publishes = [1, 2, 3].map(publish_to);
        let mut delays = Delays::new(uuid::Uuid::nil());
        for offset in (0..).take(DELAY_WAITING_MAX) {
            let record = publishes[usize::from(offset < 10)]
                .records()
                .next()
                .unwrap();
            delays.learn((0, 0), false, &Record { offset, ..record });
        }

        let fill = Fill::of(delays.pending(), None);
        assert_eq!(publishes.map(|it| fill.refuses(&it)), [true, false, false]);
    }
}
