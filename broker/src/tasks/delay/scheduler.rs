//! The scheduler of delayed records. It runs the `Delays` state machine for one partition of the
//! internal topic `__later`, for as long as this broker leads that partition.

use super::delivery::Delivery;
use crate::cluster::broker::Broker;
use crate::cluster::delayed::{Led, QUESTIONS_MAX, Question, Shown};
use crate::cluster::replicas::OnlyIf;
use crate::service::Service;
use crate::service::delayed::read::{READ_BYTES, read};
use crate::service::delayed::survey_delayed;
use crate::service::topics::Topic;
use crate::store::LogVersion;
use pubsub_core::Mono;
use pubsub_core::control::image::Image;
use pubsub_core::delay::listing::Summary;
use pubsub_core::delay::records::{Claim, Move, barrier, done, intents, moved};
use pubsub_core::delay::{Action, Delays, DeliveryEnd, Destination};
use pubsub_core::ids::{LeaderEpoch, Offset, TopicId, TopicPartition};
use pubsub_core::limits::{DELAY_CANCEL_MAX, DELAY_DELIVERIES_MAX};
use pubsub_core::partition::{Acks, AppendError, ReplicaView, Role};
use pubsub_core::record::Batch;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;
use tokio::time::Instant;
use tokio_util::sync::{CancellationToken, DropGuard};
use tokio_util::task::TaskTracker;
use uuid::Uuid;

/// Pause before retrying after the log could not be read or written.
const AGAIN: Duration = Duration::from_millis(100);
/// Timeout for one append to the internal topic.
const APPEND: Duration = Duration::from_secs(6);

/// Publishes a partition's delayed records when they are due, for as long as this broker leads the
/// partition in `leader_epoch`.
///
/// # Cancel safety
/// If this future is dropped, deliveries that are already in flight continue.
pub(super) async fn schedule(
    service: Service,
    partition: TopicPartition,
    leader_epoch: LeaderEpoch,
) {
    // Tracks the deliveries in flight. They must finish before the scheduler is reloaded from the
    // log, because the new scheduler would not know that they are still running.
    let under_way = TaskTracker::new();
    under_way.close();
    loop {
        if let Some(mut scheduler) =
            Scheduler::load(&service, (partition, leader_epoch), &under_way).await
        {
            scheduler.run().await;
        }
        under_way.wait().await;
        tokio::time::sleep(AGAIN).await;
    }
}

/// Schedules the delayed records of one partition of the internal topic. A method returns `None` to
/// stop the scheduler. That happens when this broker's leadership has ended, or when the state must
/// be rebuilt by replaying the log.
struct Scheduler {
    service: Service,
    led: Led,
    delays: Delays,
    view: watch::Receiver<ReplicaView>,
    /// Wakes the scheduler, because the tenants' shares of the partition depend on the metadata.
    images: watch::Receiver<Option<Arc<Image>>>,
    /// All records below this offset have been applied to `delays`.
    learned: Offset,
    /// Changes when corrupt records are discarded, which `delays` may still wait for.
    version: LogVersion,
    under_way: TaskTracker,
    ended: mpsc::Receiver<(TopicPartition, DeliveryEnd)>,
    to_self: mpsc::Sender<(TopicPartition, DeliveryEnd)>,
    /// The surveys in flight. `delays` limits their number.
    surveys: JoinSet<(TopicId, Option<Vec<Summary>>)>,
    term: CancellationToken,
    _end_of_term: DropGuard,
    shown: Shown,
    questions: mpsc::Receiver<Question>,
    started: Instant,
}

impl Scheduler {
    /// Builds a scheduler by replaying the partition's log. Before the replay, it appends a barrier
    /// record and waits for that record to be committed. This guarantees that all records from
    /// earlier leaders are committed too, so the replay sees every delivery that those leaders had
    /// started.
    async fn load(service: &Service, led: Led, under_way: &TaskTracker) -> Option<Self> {
        let (partition, leader_epoch) = led;
        let store = &service.cluster_layer().inner.store;
        let version = store.version(partition);
        // The replay would fail, and each attempt would add a barrier to the log.
        if store.corruption().affects(partition) {
            return None;
        }

        let mut view = service.cluster_layer().view(partition)?;
        let log_start = view
            .wait_for(|view| leads(view, leader_epoch))
            .await
            .ok()?
            .log_start;
        let end = append(service.cluster_layer(), led, barrier()).await.ok()?;
        let (to_self, ended) = mpsc::channel(DELAY_DELIVERIES_MAX);
        let term = CancellationToken::new();
        let (shown, questions) = service.cluster_layer().inner.delayed.show(led);
        let mut scheduler = Self {
            service: service.clone(),
            led,
            delays: Delays::new(Uuid::new_v4()),
            view,
            images: service.cluster_layer().images(),
            learned: log_start,
            version,
            under_way: under_way.clone(),
            ended,
            to_self,
            surveys: JoinSet::new(),
            _end_of_term: term.clone().drop_guard(),
            term,
            shown,
            questions,
            started: Instant::now(),
        };
        scheduler.learn(end, true).await?;
        let waiting = scheduler.delays.pending().publishes();
        tracing::debug!(%partition, %leader_epoch, waiting, "delayed records were loaded");
        Some(scheduler)
    }

    fn now(&self) -> Mono {
        u64::try_from(self.started.elapsed().as_millis()).expect("milliseconds fit 64 bits")
    }

    /// Applies the committed records below `end` to the state machine. `inherited` is true if the
    /// records were written before this scheduler was created.
    async fn learn(&mut self, end: Offset, inherited: bool) -> Option<()> {
        while self.learned < end {
            let batches = self
                .service
                .cluster_layer()
                .read(self.led.0, self.learned, end, READ_BYTES)
                .await
                .ok()?;
            // Read the wall clock before the monotonic clock. If the thread is suspended between
            // the two reads, the computed due times are then slightly too late, and never too
            // early.
            let wall_ms = crate::clock::trusted_ms();
            let now = self.now();
            for record in batches.iter().flat_map(Batch::records) {
                if (self.learned..end).contains(&record.offset) {
                    self.delays.learn((now, wall_ms), inherited, &record);
                }
            }
            self.learned = batches.last()?.end_offset().min(end);
        }
        let image = self.service.cluster_layer().image();
        self.shown.set(self.delays.pending(), image.as_deref());
        Some(())
    }

    async fn run(&mut self) -> Option<()> {
        loop {
            let view = self.view.borrow_and_update().clone();
            let version = self.service.cluster_layer().inner.store.version(self.led.0);
            if !leads(&view, self.led.1) || version != self.version {
                return None;
            }
            // Process all finished deliveries before the next step. The step can then start the
            // next deliveries to all of their target partitions with a single commit.
            while let Ok((to, outcome)) = self.ended.try_recv() {
                self.delays.finish(self.now(), to, outcome);
            }
            self.learn(view.high_watermark, false).await?;
            let image = self.service.cluster_layer().image();
            let describe = |id: TopicId| {
                Topic::of(image.as_ref()?, id).map(|topic| Destination {
                    partitions: topic.partitions(),
                    partitioner: topic.entry.config.partitioner,
                    has_grown: topic.entry.grown,
                    is_read_only: !topic.entry.mirroring.accepts_state(None),
                })
            };
            let actions = self.delays.step(self.now(), describe);
            for action in actions {
                match action {
                    Action::Deliver(claim) => self.deliver(claim),
                    Action::Survey(topic) => self.survey(topic),
                    Action::Claim(claims) => self.commit_or_pause(intents(&claims)).await?,
                    Action::Move(moves) => self.move_to_end(&moves).await?,
                    Action::Trim(to) => {
                        self.service
                            .cluster_layer()
                            .trim(self.led.0, self.led.1, to)
                            .await
                    }
                }
            }
            self.wait().await?;
        }
    }

    /// Waits until the next step is needed.
    async fn wait(&mut self) -> Option<()> {
        let due = self
            .delays
            .deadline()
            .map(|due| self.started + Duration::from_millis(due));
        let is_due = async {
            match due {
                Some(due) => tokio::time::sleep_until(due).await,
                None => std::future::pending().await,
            }
        };
        let mut questions = Vec::new();
        tokio::select! {
            changed = self.view.changed() => changed.ok(),
            changed = self.images.changed() => changed.ok(),
            ended = self.ended.recv() => {
                let (to, outcome) = ended?;
                self.delays.finish(self.now(), to, outcome);
                Some(())
            }
            Some(surveyed) = self.surveys.join_next() => {
                let (topic, summaries) = surveyed.ok()?;
                self.delays.finish_survey(self.now(), topic, summaries.as_deref());
                Some(())
            }
            _ = self.questions.recv_many(&mut questions, QUESTIONS_MAX) => self.respond(questions).await,
            () = is_due => Some(()),
        }
    }

    /// Responds to requests about the delayed records, such as counting, listing or cancelling
    /// them. All cancellations in `questions` are written in one commit. If a caller has already
    /// timed out, its reply is dropped.
    async fn respond(&mut self, questions: Vec<Question>) -> Option<()> {
        // Apply all committed records first, so that the responses reflect every change that was
        // acknowledged before the requests arrived.
        let committed = self.view.borrow().high_watermark;
        self.learn(committed, false).await?;
        let pending = self.delays.pending();
        let mut requests = Vec::new();
        let mut replies = Vec::new();
        let mut discards = Vec::new();
        let mut settles = Vec::new();
        for question in questions {
            match question {
                Question::Count(topic, reply) => _ = reply.send(pending.publishes_for(topic)),
                Question::Bytes(reply) => _ = reply.send(pending.bytes_by_topic()),
                Question::List {
                    topic,
                    from,
                    limit,
                    reply,
                } => _ = reply.send(pending.summary(topic, from, limit)),
                Question::Locate {
                    topic,
                    origins,
                    reply,
                } => {
                    let located =
                        |origin: Offset| Some((origin, pending.offset_of(topic, origin)?));
                    _ = reply.send(origins.into_iter().filter_map(located).collect());
                }
                Question::Discard {
                    topic,
                    generation,
                    offsets,
                    reply,
                } => discards.push((topic, generation, offsets, reply)),
                Question::Settle(topics, reply) => settles.push((topics, reply)),
                Question::Cancel { topic, reply, .. } if !self.accepts(topic, None) => {
                    _ = reply.send(Err(AppendError::ReadOnly));
                }
                Question::CountSelected(topic, selection, reply) => {
                    _ = reply.send(pending.count(topic, selection));
                }
                Question::Cancel {
                    topic,
                    selection,
                    reply,
                } => {
                    requests.push((topic, selection));
                    replies.push(reply);
                }
            }
        }
        let (offsets, results) = self.delays.cancel(&requests);
        let committed = if offsets.is_empty() {
            Ok(())
        } else {
            self.commit(done(&offsets, None)).await?
        };
        for (reply, result) in replies.into_iter().zip(results) {
            if committed.is_ok() {
                self.service
                    .cluster_layer()
                    .inner
                    .metrics
                    .delayed_cancelled
                    .inc_by(result.records);
            }
            _ = reply.send(committed.clone().map(|()| result));
        }

        for (topic, generation, offsets, reply) in discards {
            _ = reply.send(self.discard(topic, generation, offsets).await?);
        }
        for (topics, reply) in settles {
            let is_committed = self.commit(barrier()).await?.is_ok();
            _ = reply.send(is_committed && !self.delays.is_delivering_to(&topics));
        }
        Some(())
    }

    /// Returns whether the topic's mode lets a client, or a mirror's worker, remove its records.
    fn accepts(&self, topic: TopicId, generation: Option<u64>) -> bool {
        let image = self.service.cluster_layer().image();
        let entry = image.as_ref().and_then(|image| image.topics.get(&topic));
        entry.is_none_or(|entry| entry.mirroring.accepts_state(generation))
    }

    /// Logs a mirror's publishes as done. Returns `None` if the outcome is unknown.
    async fn discard(
        &mut self,
        topic: TopicId,
        generation: u64,
        offsets: Vec<Offset>,
    ) -> Option<Result<(), AppendError>> {
        if !self.accepts(topic, Some(generation)) {
            return Some(Err(AppendError::ReadOnly));
        }

        let mut offsets = self.delays.pending_among(topic, offsets);
        offsets.truncate(DELAY_CANCEL_MAX);
        if offsets.is_empty() {
            return Some(Ok(()));
        }
        self.commit(done(&offsets, None)).await
    }

    fn deliver(&self, claim: Claim) {
        let delivery = Delivery {
            service: self.service.clone(),
            led: self.led,
            term: self.term.clone(),
            claim,
        };
        let to_self = self.to_self.clone();
        self.under_way.spawn(async move {
            let outcome = delivery.run().await;
            // A failed send is ignored. It means that this scheduler has stopped, and the next
            // scheduler learns the delivery's outcome by replaying the log.
            let _ = to_self.send((delivery.claim.to, outcome)).await;
        });
    }

    /// Starts a survey. It runs in its own task, because this scheduler must respond to it too.
    fn survey(&mut self, topic: TopicId) {
        let service = self.service.clone();
        self.surveys.spawn(async move {
            let summaries = survey_delayed(&service, topic).await;
            if let Err(error) = &summaries {
                tracing::debug!(%topic, %error, "keyed delayed records wait for a scheduler that did not respond");
            }
            (topic, summaries.ok())
        });
    }

    async fn move_to_end(&mut self, moves: &[Move]) -> Option<()> {
        let offsets: Vec<_> = moves.iter().map(|it| it.offset).collect();
        let waiting = read(self.service.cluster_layer(), self.led.0, &offsets).await?;
        self.commit_or_pause(moved(moves, &waiting)).await
    }

    /// Commits a batch, or pauses if the batch is rejected. After a rejection, the state machine
    /// requests the same write again.
    async fn commit_or_pause(&mut self, batch: Batch) -> Option<()> {
        if self.commit(batch).await?.is_err() {
            tokio::time::sleep(AGAIN).await;
        }
        Some(())
    }

    /// Appends a batch and applies it to the state machine. Returns `Some(Err(_))` if the append
    /// was rejected and nothing was written. Returns `None` if the scheduler must be reloaded, for
    /// example because the outcome of the append is unknown.
    async fn commit(&mut self, batch: Batch) -> Option<Result<(), AppendError>> {
        match append(self.service.cluster_layer(), self.led, batch).await {
            Ok(end) => self.learn(end, false).await.map(Ok),
            Err(AppendError::Unknown | AppendError::TimedOut) => None,
            Err(refused) => Some(Err(refused)),
        }
    }
}

fn leads(view: &ReplicaView, leader_epoch: LeaderEpoch) -> bool {
    view.role == Role::Leader && view.leader_epoch == leader_epoch
}

/// Appends a batch to the internal topic of delayed records, provided that the partition's leader
/// epoch is still `leader_epoch`. Returns the offset after the batch.
async fn append(
    broker: &Broker,
    (partition, leader_epoch): Led,
    batch: Batch,
) -> Result<Offset, AppendError> {
    let only_if = OnlyIf {
        log_end: None,
        leader_epoch: Some(leader_epoch),
    };
    let count = batch.count();
    let appended = broker
        .inner
        .replicas
        .append(partition, batch, Acks::All, only_if, APPEND)
        .await?;
    Ok(appended.base_offset + u64::from(count))
}
