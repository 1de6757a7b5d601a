//! A producer that collects records into batches. A batch holds the records that accumulate while
//! the previous batch is in flight.
//!
//! Records wait in queues that are called lanes. Each partition has one lane, and one more lane
//! holds the records whose partition the broker chooses. The records of a lane are sent in order,
//! one batch at a time. With several batches in flight, one batch could overtake another, and a
//! failed batch could not be retried in its original position.

use super::lanes::Lanes;
use super::{Delivery, Producer, PublishError};
use crate::record::NewRecord;
use crate::spans::Span;
use pubsub_api::limits::{INBOX_MAX, RECORD_BYTES_MAX};
use std::collections::{BTreeMap, VecDeque};
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot};
use tokio::task::{JoinHandle, JoinSet};
use tokio::time::Instant;

/// The maximum number of batches in flight, across all partitions.
const BATCHES_IN_FLIGHT_MAX: usize = 16;

/// Identifies a lane, which is a queue of records that are sent in order. The value is the records'
/// partition, or `None` if the broker chooses the partition.
type LaneId = Option<u32>;

/// A record's delivery and, if the record is delayed, the id of its request.
type RecordResult = Result<(Delivery, Option<String>), PublishError>;

struct Item {
    lane: LaneId,
    record: NewRecord,
    arrived: Instant,
    outcome: oneshot::Sender<RecordResult>,
    _room: OwnedSemaphorePermit,
}

/// Collects records into batches and publishes them in order. Requires a Tokio runtime.
///
/// Accepted records are delivered even if the producer is dropped, as long as the runtime is
/// running. [`BatchProducer::close`] waits for their delivery.
#[derive(Debug)]
pub struct BatchProducer {
    inbox: mpsc::Sender<Item>,
    room: Arc<Semaphore>,
    buffer_bytes: u32,
    producer: Producer,
    task: JoinHandle<()>,
}

/// A future that resolves to the outcome of publishing one record.
#[derive(Debug)]
pub struct Ticket {
    outcome: oneshot::Receiver<RecordResult>,
}

impl Ticket {
    /// Waits for the record's delivery, and also returns the id that
    /// [`crate::admin::Admin::cancel_delayed`] takes. The id cancels all records of the same batch.
    /// It is `None` if the record is not delayed.
    ///
    /// # Errors
    /// See [`PublishError`].
    ///
    /// # Cancel safety
    /// Dropping the future does not stop the delivery.
    pub async fn with_delay_id(self) -> Result<(Delivery, Option<String>), PublishError> {
        self.outcome.await.unwrap_or(Err(PublishError::Closed))
    }
}

impl Future for Ticket {
    type Output = Result<Delivery, PublishError>;
    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        Pin::new(&mut self.outcome)
            .poll(context)
            .map(|outcome| outcome.unwrap_or(Err(PublishError::Closed)))
            .map_ok(|(delivery, _)| delivery)
    }
}

impl BatchProducer {
    pub(crate) fn start(producer: Producer) -> Self {
        let (inbox, items) = mpsc::channel(INBOX_MAX);
        let buffer_bytes = producer.config().buffer_bytes_max.max(1);
        let room = Arc::new(Semaphore::new(
            usize::try_from(buffer_bytes).expect("32 bits fit a usize"),
        ));
        let task = tokio::spawn(Collector::new(producer.clone()).run(items));
        Self {
            inbox,
            room,
            buffer_bytes,
            producer,
            task,
        }
    }

    /// Accepts a record for the configured partition, waiting while the buffer is full.
    ///
    /// # Errors
    /// [`PublishError::TooLarge`] or [`PublishError::Closed`]. The ticket reports all other errors.
    ///
    /// # Cancel safety
    /// If the future is dropped before it completes, the record was not accepted.
    pub async fn send(&self, record: NewRecord) -> Result<Ticket, PublishError> {
        self.send_to(self.producer.config().partition, record).await
    }

    /// Like [`BatchProducer::send`], for a partition of the caller's choice.
    ///
    /// # Errors
    /// See [`BatchProducer::send`].
    ///
    /// # Cancel safety
    /// See [`BatchProducer::send`].
    pub async fn send_to(
        &self,
        partition: Option<u32>,
        record: NewRecord,
    ) -> Result<Ticket, PublishError> {
        let record = Span::create(&self.producer.topic, record);
        self.producer.check(&record, Instant::now()).await?;
        let bytes = u32::try_from(record.bytes())
            .unwrap_or(u32::MAX)
            .clamp(1, self.buffer_bytes);
        let room = Arc::clone(&self.room)
            .acquire_many_owned(bytes)
            .await
            .map_err(|_| PublishError::Closed)?;
        let (sender, outcome) = oneshot::channel();
        let item = Item {
            lane: partition,
            record,
            arrived: Instant::now(),
            outcome: sender,
            _room: room,
        };
        self.inbox
            .send(item)
            .await
            .map_err(|_| PublishError::Closed)?;
        Ok(Ticket { outcome })
    }

    /// Waits until every accepted record has been delivered or has failed. The tickets report the
    /// outcomes.
    ///
    /// # Cancel safety
    /// Dropping the future does not stop the delivery.
    pub async fn close(self) {
        drop(self.inbox);
        // The task exits by itself once `inbox` is dropped. Ignore a panic of the task, because
        // each record's `Ticket` then reports an error.
        let _ = self.task.await;
    }
}

#[derive(Default)]
struct Lane {
    waiting: VecDeque<Item>,
    /// When the batch in flight was sent, if there is one.
    busy_since: Option<Instant>,
}

struct Collector {
    producer: Producer,
    lanes: BTreeMap<LaneId, Lane>,
    in_flight: JoinSet<(LaneId, bool)>,
    halted: bool,
    /// The partition to which an idempotent producer currently assigns records without a key. The
    /// producer chooses again after it sends a batch to this partition, or if this partition
    /// already has a batch in flight.
    keyless: LaneId,
    /// The records that cannot be assigned to a partition until the topic's partition count is
    /// known, in arrival order.
    unplaced: Vec<Item>,
    /// The request for the partition count. At most one is in flight.
    lookup: JoinSet<Result<u32, PublishError>>,
}

impl Collector {
    fn new(producer: Producer) -> Self {
        Self {
            producer,
            lanes: BTreeMap::new(),
            in_flight: JoinSet::new(),
            halted: false,
            keyless: None,
            unplaced: Vec::new(),
            lookup: JoinSet::new(),
        }
    }

    async fn run(mut self, mut items: mpsc::Receiver<Item>) {
        let mut open = true;
        while open || !self.lanes.is_empty() || !self.unplaced.is_empty() {
            let due = self.dispatch(!open);
            tokio::select! {
                item = items.recv(), if open => match item {
                    Some(item) if self.halted => fail([item], &PublishError::Closed),
                    Some(item) => self.take(item),
                    None => open = false,
                },
                Some(done) = self.in_flight.join_next() => {
                    let (lane, delivered) = done.expect("sending a batch does not panic");
                    self.finished(lane);
                    if !delivered && self.producer.config().halt_on_failure {
                        self.halt();
                    }
                }
                Some(learned) = self.lookup.join_next() => {
                    self.learned(learned.expect("asking does not panic"));
                }
                () = tokio::time::sleep_until(due.unwrap_or_else(Instant::now)), if due.is_some() => {}
            }
        }
    }

    /// Adds a record to its lane (the queue for its partition). An idempotent producer chooses the
    /// partition itself, and may first have to fetch the partition count.
    fn take(&mut self, item: Item) {
        let lane = item.lane.or(self.producer.config.partition);
        let (None, Some(lanes)) = (lane, &self.producer.lanes) else {
            return self.enqueue(lane, item);
        };
        // While earlier records wait in `unplaced`, treat the partition count as unknown. The new
        // record then waits behind them and cannot overtake them.
        let known = lanes.partitions().filter(|_| self.unplaced.is_empty());
        if known.is_none_or(|known| known.is_old) && self.lookup.is_empty() {
            let producer = self.producer.clone();
            let lanes = Arc::clone(lanes);
            let begun = item.arrived;
            self.lookup
                .spawn(async move { producer.learn(&lanes, begun).await });
        }
        let Some(known) = known else {
            return self.unplaced.push(item);
        };
        let lane = match item.record.key_bytes() {
            None => {
                self.keyless = Some(self.choose_keyless(lanes, known.partitions));
                self.keyless
            }
            key => Some(lanes.choose(key, known.partitions)),
        };
        self.enqueue(lane, item);
    }

    /// Chooses the partition for a record without a key. Reuses the partition of the previous
    /// keyless record if that partition has no batch in flight. Otherwise chooses the next
    /// partition that has no batch in flight.
    fn choose_keyless(&self, lanes: &Lanes, partitions: u32) -> u32 {
        let busy_since = |partition: &u32| self.lanes.get(&Some(*partition))?.busy_since;
        let turns = (0..partitions).map(|_| lanes.choose(None, partitions));
        let free = self
            .keyless
            .into_iter()
            .chain(turns)
            .find(|partition| busy_since(partition).is_none());
        // If every partition has a batch in flight, choose the partition whose batch was sent most
        // recently. A partition whose batch has been in flight for long may have no leader, and
        // records queued for that partition would miss their deadline.
        free.or_else(|| (0..partitions).max_by_key(busy_since))
            .unwrap_or_default()
    }

    fn enqueue(&mut self, lane: LaneId, item: Item) {
        self.lanes.entry(lane).or_default().waiting.push_back(item);
    }

    /// Handles the result of fetching the topic's partition count. On success, assigns the records
    /// that were waiting for the count to their partitions. On failure, fails all of those records.
    fn learned(&mut self, learned: Result<u32, PublishError>) {
        let waited = std::mem::take(&mut self.unplaced);
        match learned {
            Ok(_) => waited.into_iter().for_each(|item| self.take(item)),
            // Only a refresh of the cached partition count failed, and no record is waiting for it.
            // Keep using the stale count.
            Err(_) if waited.is_empty() => {}
            Err(error) => {
                fail(waited, &error);
                if self.producer.config().halt_on_failure {
                    self.halt();
                }
            }
        }
    }

    fn finished(&mut self, id: LaneId) {
        let lane = self
            .lanes
            .get_mut(&id)
            .expect("a lane outlives its batches");
        lane.busy_since = None;
        if lane.waiting.is_empty() {
            self.lanes.remove(&id);
        }
    }

    fn halt(&mut self) {
        self.halted = true;
        fail(self.unplaced.drain(..), &PublishError::Closed);
        for lane in self.lanes.values_mut() {
            fail(lane.waiting.drain(..), &PublishError::Closed);
        }
        self.lanes.retain(|_, lane| lane.busy_since.is_some());
    }

    /// Sends the batches that are due, and returns when the next batch is due.
    fn dispatch(&mut self, closing: bool) -> Option<Instant> {
        let free = BATCHES_IN_FLIGHT_MAX.saturating_sub(self.in_flight.len());
        if free == 0 {
            return None;
        }
        let config = self.producer.config();
        let now = Instant::now();
        let mut ready = Vec::new();
        let mut next_due = None;
        for (id, lane) in &self.lanes {
            let Some(oldest) = lane.waiting.front().filter(|_| lane.busy_since.is_none()) else {
                continue;
            };
            let due = oldest.arrived + config.linger;
            if closing || due <= now || lane.waiting.len() >= config.batch_records_max {
                ready.push((oldest.arrived, *id));
            } else {
                next_due = Some(next_due.map_or(due, |earliest: Instant| earliest.min(due)));
            }
        }
        // Send first from the queue whose oldest record has waited longest. If queues were served
        // in partition order, busy low-numbered partitions could starve the high-numbered ones.
        ready.sort_unstable();
        for (_, id) in ready.into_iter().take(free) {
            self.send_batch(id, now);
        }
        next_due
    }

    fn send_batch(&mut self, id: LaneId, now: Instant) {
        if self.keyless == id {
            self.keyless = None;
        }
        let producer = self.producer.clone();
        let config = producer.config();
        let lane = self
            .lanes
            .get_mut(&id)
            .expect("a lane outlives its records");
        let batch = take(
            &mut lane.waiting,
            config.batch_records_max,
            config.batch_bytes_max,
        );
        lane.busy_since = Some(now);
        self.in_flight.spawn(async move {
            let delivered = deliver(&producer, id, batch).await;
            (id, delivered)
        });
    }
}

/// Removes and returns the oldest items, up to `records_max` items and `bytes_max` bytes. The first
/// item is returned even if it exceeds a limit.
fn take(waiting: &mut VecDeque<Item>, records_max: usize, bytes_max: usize) -> Vec<Item> {
    let mut bytes = 0;
    let mut count = 0;
    for item in waiting.iter().take(records_max.max(1)) {
        bytes += item.record.bytes();
        // End the batch where the record format changes. Records copied from Kafka need their own
        // batch, because brokers do not store them together with other records.
        let is_same_kind = item.record.has_kafka_form() == waiting[0].record.has_kafka_form();
        // A large record is sent alone, because together with others it could exceed the maximum
        // batch size.
        let has_large = item.record.bytes().max(waiting[0].record.bytes()) > RECORD_BYTES_MAX;
        if !is_same_kind || ((bytes > bytes_max || has_large) && count > 0) {
            break;
        }
        count += 1;
    }
    waiting.drain(..count).collect()
}

/// Sends a batch and resolves its tickets. Returns whether all its records were delivered.
async fn deliver(producer: &Producer, partition: LaneId, mut batch: Vec<Item>) -> bool {
    let oldest = batch.first().map_or_else(Instant::now, |item| item.arrived);
    let mut is_complete = true;
    loop {
        let records = batch.iter().map(|item| &item.record);
        let error = match producer.send_many(partition, oldest, records).await {
            Ok((deliveries, delay_id)) => {
                for (item, delivery) in batch.into_iter().zip(deliveries) {
                    // Ignore a send error. It only means that the caller dropped its `Ticket`
                    // because it does not need the result.
                    let _ = item.outcome.send(Ok((delivery, delay_id.clone())));
                }
                return is_complete;
            }
            Err(error) => error,
        };

        let Some(index) = error.invalid_record().filter(|index| *index < batch.len()) else {
            fail(batch, &error);
            return false;
        };

        // Nothing was stored, so the other records are sent again: all of them, or if the producer
        // must halt, those before the invalid one.
        let halts = producer.config().halt_on_failure;
        let end = if halts { batch.len() } else { index + 1 };
        let among_failed = halts.then_some(0);
        fail(batch.drain(index..end), &error.at_record(among_failed));
        is_complete = false;
        if batch.is_empty() {
            return false;
        }
    }
}

fn fail(items: impl IntoIterator<Item = Item>, error: &PublishError) {
    for item in items {
        // Ignore a send error. It only means that the caller dropped its `Ticket`.
        let _ = item.outcome.send(Err(error.clone()));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::producer::ProducerConfig;
    use crate::transport::{Transport, TransportConfig};
    use std::time::Duration;

    /// Returns a collector for a topic with this many partitions. Its batches stay in flight,
    /// because these tests never let the send tasks run.
    fn collector(partitions: u32) -> Collector {
        let transport =
            Transport::new(&["http://127.0.0.1:1"], TransportConfig::default()).unwrap();
        let producer = Producer::new(transport, "t", ProducerConfig::default());
        producer.lanes.as_ref().unwrap().learn(Some(partitions));
        Collector::new(producer)
    }

    fn item(lane: LaneId, arrived: Instant) -> Item {
        let room = Arc::new(Semaphore::new(1)).try_acquire_owned().unwrap();
        Item {
            lane,
            record: NewRecord::text("a"),
            arrived,
            outcome: oneshot::channel().0,
            _room: room,
        }
    }

    fn waiting(collector: &Collector) -> Vec<usize> {
        collector
            .lanes
            .values()
            .map(|lane| lane.waiting.len())
            .collect()
    }

    #[tokio::test]
    async fn records_without_a_key_keep_away_from_a_partition_that_does_not_answer() {
        let mut collector = collector(2);
        let now = Instant::now();
        collector.lanes.entry(Some(0)).or_default().busy_since = Some(now);
        for keyless in [Some(0), None, None] {
            collector.keyless = keyless;
            collector.take(item(None, now));
        }
        assert_eq!(waiting(&collector), [0, 3], "one partition is free");
        collector.lanes.entry(Some(1)).or_default().busy_since = Some(now + Duration::from_secs(1));
        for keyless in [Some(0), None, None] {
            collector.keyless = keyless;
            collector.take(item(None, now));
        }
        assert_eq!(
            waiting(&collector),
            [0, 6],
            "none is free, and the first one is busy for longer"
        );
    }

    #[tokio::test]
    async fn the_records_that_waited_longest_are_sent_first() {
        let mut collector = collector(100);
        let now = Instant::now();
        for partition in 0..=16 {
            let waited = Duration::from_secs(1 + u64::from(partition));
            collector.take(item(Some(partition), now - waited));
        }
        collector.dispatch(false);
        let mut expected = vec![0; BATCHES_IN_FLIGHT_MAX + 1];
        expected[0] = 1;
        assert_eq!(waiting(&collector), expected);
    }
}
