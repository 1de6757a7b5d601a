//! Brings delayed records to the partition that they are for, and then says so in the internal topic.
//!
//! It publishes as an idempotent producer: what a try may have stored is not stored again by the next one. So records are there
//! twice only if nobody lives to say that they were published, or another broker leads them before it hears of it.

use super::waiting::{Waiting, read};
use crate::cluster::delayed::Led;
use crate::service::Service;
use crate::service::error::ServiceError;
use crate::service::topics::Topic;
use pubsub_core::ids::{Offset, TopicPartition};
use pubsub_core::later::Input;
use pubsub_core::later::records::done;
use pubsub_core::limits::{BATCH_BYTES_MAX, BATCH_RECORDS_MAX};
use pubsub_core::record::{Batch, BatchBuilder, HEADER_BYTES, Producer};
use pubsub_core::wire::admin::Partitioner;
use pubsub_core::wire::error::ErrorCode;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio_util::sync::CancellationToken;
use uuid::Uuid;

/// Longest time for one try to publish.
const PUBLISH: Duration = Duration::from_secs(10);
/// Pause before it is said again that records were published.
const SAY_AGAIN: Duration = Duration::from_millis(500);
/// How often that is tried once another broker leads the partition.
const SAY_AFTER_TERM: u32 = 20;

/// What is to be published.
pub(super) struct Delivery {
    pub(super) service: Service,
    /// Where it waits.
    pub(super) led: Led,
    /// Ends with the leader's term: then nothing more is published.
    pub(super) term: CancellationToken,
    /// At which offsets, in order.
    pub(super) waiting: Vec<Offset>,
}

/// What is known of the records published for one partition.
pub(super) struct Courier {
    pub(super) to: TopicPartition,
    /// By partition: one, unless the topic got more of them since the records were published.
    producers: BTreeMap<u32, Numbered>,
}

/// An idempotent producer.
struct Numbered {
    id: Uuid,
    next_sequence: u32,
    /// The checksum of what may have been stored under the next sequence, and how many records that are.
    tried: Option<(u32, u32)>,
}

impl Numbered {
    fn new() -> Self {
        Self { id: Uuid::new_v4(), next_sequence: 0, tried: None }
    }

    /// Numbers a batch: as before if it is the one that was tried last.
    fn sign(&mut self, batch: &Batch) -> Batch {
        let this = (batch.checksum(), batch.count());
        if self.tried.is_some_and(|tried| tried != this)
            || self.next_sequence.checked_add(batch.count()).is_none()
        {
            *self = Self::new();
        }
        self.tried = Some(this);
        let mut signed = BatchBuilder::new();
        signed.append(batch).producer(Producer { id: self.id, epoch: 0, first_sequence: self.next_sequence });
        built(signed)
    }

    fn stored(&mut self) {
        if let Some((_, count)) = self.tried.take() {
            self.next_sequence += count;
        }
    }
}

fn built(batch: BatchBuilder) -> Batch {
    batch.build(0, Default::default(), 0).expect("it is as large as a batch may be")
}

impl Courier {
    pub(super) fn new(to: TopicPartition) -> Self {
        Self { to, producers: BTreeMap::new() }
    }

    /// Publishes what waits, as far as it fits a batch, and says that it is done.
    pub(super) async fn deliver(mut self, delivery: Delivery) -> (Self, Input) {
        let to = self.to;
        let input = match self.publish(&delivery).await {
            Some(count) => {
                say_done(&delivery, &delivery.waiting[..count]).await;
                Input::Delivered { to, count }
            }
            None => Input::Refused { to },
        };
        (self, input)
    }

    /// Returns how many publishes of the delivery are done; `None` if nobody knows of any.
    async fn publish(&mut self, delivery: &Delivery) -> Option<usize> {
        let Delivery { service, led, term, waiting } = delivery;
        let _admitted = match Topic::of(&*service.cluster_layer().image()?, self.to.topic) {
            Some(topic) => service.memory.admit_copy(&topic.entry.config).await,
            None => None,
        };
        let waiting = read(service.cluster_layer(), led.0, waiting).await?;
        let image = service.cluster_layer().image()?;
        let metrics = &service.cluster_layer().inner.metrics;
        let Some(topic) = Topic::of(&image, self.to.topic) else {
            // This broker may not have heard of the topic yet.
            let deleted = waiting.iter().take_while(|waiting| waiting.wait.known_at <= image.at);
            let counts: Vec<u64> = deleted.map(|waiting| waiting.records.count().into()).collect();
            let records: u64 = counts.iter().sum();
            if records == 0 {
                return None;
            }
            metrics.later_dropped.inc_by(records);
            tracing::info!(topic = %self.to.topic, records, "delayed records were dropped: their topic is deleted");
            return Some(counts.len());
        };
        let fitting = fitting(&waiting);
        let records: u64 = fitting.iter().map(|waiting| u64::from(waiting.records.count())).sum();
        // Whoever was replaced and does not know it would publish what its successor publishes too.
        if term.is_cancelled() || !service.cluster_layer().leads(led.0, led.1).await {
            return None;
        }
        let shares = shares(fitting, self.to.partition, topic.partitions(), topic.entry.config.partitioner);
        for (partition, batch) in &shares {
            let signed = self.producers.entry(*partition).or_insert_with(Numbered::new).sign(batch);
            if let Err(error) = service.append_internal(&topic, *partition, signed, PUBLISH).await {
                tracing::debug!(topic = %topic.name, partition, %error, "delayed records could not be published yet");
                if is_lost(&error) {
                    self.producers.remove(partition);
                }
                return None;
            }
        }
        for partition in shares.keys() {
            self.producers.entry(*partition).and_modify(Numbered::stored);
        }
        metrics.later_published.inc_by(records);
        Some(fitting.len())
    }
}

/// Returns whether a log knows other sequences of a producer than it should: it lost records.
fn is_lost(error: &ServiceError) -> bool {
    matches!(error.code(), ErrorCode::OutOfOrder | ErrorCode::DuplicateSequence | ErrorCode::ProducerFenced)
}

/// Returns the first ones that make one batch together. A large record makes one by itself.
fn fitting(waiting: &[Waiting]) -> &[Waiting] {
    let (mut records, mut bytes) = (0, HEADER_BYTES);
    let fits = |waiting: &&Waiting| {
        records += waiting.records.count() as usize;
        bytes += waiting.records.bytes().len() - HEADER_BYTES;
        records <= BATCH_RECORDS_MAX && bytes <= BATCH_BYTES_MAX
    };
    &waiting[..waiting.iter().take_while(fits).count().max(1).min(waiting.len())]
}

/// Returns one batch for each partition. All records go where they were meant to, except that keys choose again in a topic that has
/// more partitions by now.
fn shares(waiting: &[Waiting], partition: u32, partitions: u32, by: Partitioner) -> BTreeMap<u32, Batch> {
    let mut shares: BTreeMap<u32, BatchBuilder> = BTreeMap::new();
    for Waiting { wait, records, .. } in waiting {
        if wait.keyed_among.is_none_or(|before| before == partitions) {
            shares.entry(partition).or_default().append(records);
            continue;
        }
        for record in records.records() {
            let partition = record.key.map_or(partition, |key| by.partition(key, partitions));
            let share = shares.entry(partition).or_default();
            share.push(record.key, record.headers, record.kind, record.value);
        }
    }
    shares.into_iter().map(|(partition, share)| (partition, built(share))).collect()
}

/// Writes down that records wait no more, whoever leads the partition by now. As long as that is this broker it does not give up.
async fn say_done(delivery: &Delivery, offsets: &[Offset]) {
    let Delivery { service, led, term, .. } = delivery;
    let mut tries_left = SAY_AFTER_TERM;
    while tries_left > 0 {
        let topic = service.cluster_layer().image().and_then(|image| Topic::of(&image, led.0.topic));
        if let Some(topic) = topic
            && service.append_internal(&topic, led.0.partition, done(offsets), PUBLISH).await.is_ok()
        {
            return;
        }
        tries_left -= u32::from(term.is_cancelled());
        tokio::time::sleep(SAY_AGAIN).await;
    }
    tracing::warn!(partition = %led.0, "delayed records were published, but that could not be recorded: they may be published twice");
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use pubsub_core::ids::{At, TopicId};
    use pubsub_core::later::records::Wait;
    use pubsub_core::record::ValueKind;
    use pubsub_core::wire::client::partition_of_key;

    fn waiting(keyed_among: Option<u32>, records: &[(&str, usize)]) -> Waiting {
        let mut batch = BatchBuilder::new();
        for (key, bytes) in records {
            batch.push(Some(key.as_bytes()), b"", ValueKind::Bytes, &vec![0; *bytes]);
        }
        let to = TopicPartition { topic: TopicId(Uuid::nil()), partition: 1 };
        let known_at = At::default();
        let wait = Wait { to, known_at, keyed_among, delay_ms: 1, since_ms: None, instead_of: None };
        Waiting { wait, timestamp_ms: 0, records: built(batch) }
    }

    #[test]
    fn records_stay_together_unless_their_keys_have_more_partitions_to_choose_from() {
        let all = [waiting(Some(2), &[("a", 1), ("b", 1)]), waiting(None, &[("c", 1)])];
        let keys = |partitions| -> BTreeMap<u32, Vec<u8>> {
            let shares = shares(&all, 1, partitions, Partitioner::Crc32c).into_iter();
            shares
                .map(|(to, batch)| (to, batch.records().flat_map(|at| at.key.unwrap().to_vec()).collect()))
                .collect()
        };
        assert_eq!(keys(2), BTreeMap::from([(1, b"abc".to_vec())]));
        let mut expected: BTreeMap<u32, Vec<u8>> = BTreeMap::new();
        for (key, to) in [("a", partition_of_key(b"a", 50)), ("b", partition_of_key(b"b", 50)), ("c", 1)] {
            expected.entry(to).or_default().extend(key.as_bytes());
        }
        assert!(expected.len() > 1, "{expected:?}");
        assert_eq!(keys(50), expected);
    }

    #[test]
    fn as_many_are_published_together_as_fit_a_batch_and_one_always_does() {
        let large = || waiting(None, &[("a", 1 << 20), ("a", 1 << 20)]);
        assert_eq!(fitting(&[large(), large(), large()]).len(), 1);
        let many = || waiting(None, &[("a", 0); 4_000]);
        let three = [many(), many(), many()];
        assert_eq!(fitting(&three).len(), 2);
        assert_eq!(shares(fitting(&three), 1, 1, Partitioner::Crc32c)[&1].count(), 8_000);
    }

    #[test]
    fn what_may_be_stored_is_sent_under_the_same_numbers_and_anything_else_under_others() {
        let (one, other) = (waiting(None, &[("a", 1), ("b", 1)]).records, waiting(None, &[("c", 1)]).records);
        let mut producer = Numbered::new();
        let first = producer.sign(&one);
        assert_eq!(producer.sign(&one), first);
        producer.stored();
        let next = producer.sign(&other).producer().unwrap();
        assert_eq!((next.id, next.first_sequence), (first.producer_id(), 2));
        // Nobody knows whether that one is stored, and now there is something else to send.
        let fresh = producer.sign(&one).producer().unwrap();
        assert!(fresh.id != next.id && fresh.first_sequence == 0, "{fresh:?}");
    }
}
