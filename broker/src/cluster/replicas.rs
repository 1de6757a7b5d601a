//! The task that owns all replicas of this broker. It merges incoming appends into one batch per
//! partition, passes writes to the store and requests to peers, and responds to publishers. The
//! state machine makes all decisions.

mod keys;
mod pusher;
mod restore;
mod signals;
mod views;

use crate::cluster::DependencyEnded;
use crate::cluster::control::ToControl;
use crate::cluster::gate::Gate;
use crate::metrics::Metrics;
use crate::peer::link::Links;
use crate::store::Store;
use anyhow::Context;

use pubsub_core::Mono;
use pubsub_core::control::image::Image;
use pubsub_core::control::{Input as ControlInput, Ticket};
use pubsub_core::ids::{BrokerId, LeaderEpoch, Offset, TopicPartition};
use pubsub_core::limits::{INBOX_MAX, INFLIGHT_BYTES_MAX, WINDOW_REQUESTS_MAX};
use pubsub_core::partition::{
    Acks, Action, AppendError, Appended, Input, ProducerBatch, PushId, ReplicaView, ReplicaWrite,
    Replicas, RequestId, WriteId,
};
use pubsub_core::peer::messages::{ReplicateReply, ReplicateRequest};
use pubsub_core::pool::Pool;
use pubsub_core::record::Batch;
use pusher::Pusher;
use signals::Signals;
use std::collections::{BTreeMap, BTreeSet, HashMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot, watch};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use views::Views;

/// The interval at which the replica task removes the appends whose publishers have stopped
/// waiting.
const SWEEP_EVERY: Duration = Duration::from_secs(1);
/// With fewer waiting publishers, there is too little to merge to pay for the latency of a yield.
const BUSY_PUBLISHERS: usize = 4;

type AppendResult = Result<Appended, AppendError>;

/// Preconditions of an append. If one does not hold, the append is rejected and nothing is written.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct OnlyIf {
    /// The expected log end.
    pub(crate) log_end: Option<Offset>,
    /// The expected leader epoch. It prevents a record that was prepared in one epoch from being
    /// appended in a later one.
    pub(crate) leader_epoch: Option<LeaderEpoch>,
}

/// A message from another task to the replica task.
enum ToReplicas {
    /// Appends a publisher's records. `permit` reserves their size in the broker's limit on bytes
    /// in flight. The reservation lasts until the response is sent, or until the records are
    /// written if that happens later.
    Append {
        partition: TopicPartition,
        batch: Batch,
        acks: Acks,
        only_if: OnlyIf,
        permit: OwnedSemaphorePermit,
        reply: oneshot::Sender<AppendResult>,
    },
    /// Appends batches that are being restored from a backup.
    Restore(restore::Restore),
    /// Looks up whether an earlier publish has used an idempotency key.
    FindKey(keys::FindKey),
    ListKeys(keys::ListKeys),
    /// Confirms that this broker still leads a partition in an epoch.
    Confirm {
        partition: TopicPartition,
        leader_epoch: LeaderEpoch,
        reply: oneshot::Sender<bool>,
    },
    /// Requests the last batch of each producer that is known to this broker's replica of
    /// `partition`.
    Producers {
        partition: TopicPartition,
        reply: oneshot::Sender<Vec<ProducerBatch>>,
    },
    /// A replication request from a leader.
    Request {
        from: BrokerId,
        request: ReplicateRequest,
        reply: oneshot::Sender<ReplicateReply>,
    },
    /// An input that is passed directly to the state machine.
    Input(Box<Input>),
}

/// A handle to the replica task.
#[derive(Clone)]
pub(crate) struct ReplicasHandle {
    inbox: mpsc::Sender<ToReplicas>,
    bytes: Arc<Semaphore>,
    views: Views,
    /// Counts the appends in flight, so that a leadership handover can wait for them. Admits no new
    /// appends to a partition that is paused for a handover. Callers must register their appends
    /// here themselves.
    pub(super) gate: Gate,
    pub(super) signals: Signals,
}

impl ReplicasHandle {
    /// Queues records for appending, after all records that were queued earlier. The returned
    /// future waits for their acknowledgement.
    ///
    /// # Errors
    /// Returns an [`AppendError`] if the records cannot be queued within `timeout`, or if this
    /// broker is stopping. In both cases nothing was appended.
    pub(crate) async fn hand_over(
        &self,
        partition: TopicPartition,
        batch: Batch,
        acks: Acks,
        only_if: OnlyIf,
        timeout: Duration,
    ) -> Result<impl Future<Output = AppendResult> + Send + use<>, AppendError> {
        let deadline = Instant::now() + timeout;
        let bytes = u32::try_from(batch.bytes().len()).expect("batches are bounded by limits");

        let free_permit = self.bytes.clone().try_acquire_many_owned(bytes);
        let free_slot = self.inbox.try_reserve();
        let (permit, slot) = match (free_permit, free_slot) {
            (Ok(permit), Ok(slot)) => (permit, slot),
            partial => {
                // Either the byte permit or the inbox slot was not available. Release the other one
                // if it was acquired, because `await_capacity` acquires both again.
                drop(partial);
                Box::pin(self.await_capacity(bytes, deadline)).await?
            }
        };

        // Once the message is in the inbox, the append proceeds even if the publisher disconnects.
        let (reply, outcome) = oneshot::channel();
        slot.send(ToReplicas::Append {
            partition,
            batch,
            acks,
            only_if,
            permit,
            reply,
        });

        Ok(async move {
            match tokio::time::timeout_at(deadline, outcome).await {
                Ok(Ok(outcome)) => outcome,
                // The replica task dropped the reply channel without responding. It may already
                // have appended the records, so the outcome is unknown.
                Ok(Err(_)) => Err(AppendError::Unknown),
                Err(_) => Err(AppendError::TimedOut),
            }
        })
    }

    /// Waits until `bytes` fit within the broker's limit on bytes in flight, and then waits for a
    /// free slot in the replica task's inbox.
    async fn await_capacity(
        &self,
        bytes: u32,
        deadline: Instant,
    ) -> Result<(OwnedSemaphorePermit, mpsc::Permit<'_, ToReplicas>), AppendError> {
        let acquire = async {
            let permit = self.bytes.clone().acquire_many_owned(bytes).await;
            let permit = permit.expect("the semaphore is never closed");

            // The inbox is closed only if this broker is stopping.
            let slot = self.inbox.reserve().await;
            let slot = slot.map_err(|_| AppendError::NotLeader { leader: None })?;
            Ok((permit, slot))
        };

        let acquired = tokio::time::timeout_at(deadline, acquire).await;
        acquired.unwrap_or(Err(AppendError::Overloaded))
    }

    /// Like [`ReplicasHandle::hand_over`], but also waits for the acknowledgement.
    ///
    /// # Errors
    /// See [`AppendError`].
    pub(crate) async fn append(
        &self,
        partition: TopicPartition,
        batch: Batch,
        acks: Acks,
        only_if: OnlyIf,
        timeout: Duration,
    ) -> AppendResult {
        let acknowledgement = self
            .hand_over(partition, batch, acks, only_if, timeout)
            .await?;
        acknowledgement.await
    }

    /// Confirms that this broker leads a partition in `leader_epoch`. `true` means that no other
    /// broker had replaced this broker as leader at the time of the call. `false` means that this
    /// broker is not the leader, or that its leadership could not be confirmed in time.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub(crate) async fn confirm(
        &self,
        partition: TopicPartition,
        leader_epoch: LeaderEpoch,
        timeout: Duration,
    ) -> bool {
        let (reply, leads) = oneshot::channel();
        let confirmation = async {
            let message = ToReplicas::Confirm {
                partition,
                leader_epoch,
                reply,
            };
            self.inbox.send(message).await.ok()?;
            leads.await.ok()
        };

        let outcome = tokio::time::timeout(timeout, confirmation).await;
        matches!(outcome, Ok(Some(true)))
    }

    /// Returns the last batch of each producer that is known to this broker's replica of
    /// `partition`. Returns `None` if this broker is stopping.
    pub(crate) async fn producers(&self, partition: TopicPartition) -> Option<Vec<ProducerBatch>> {
        let (reply, producers) = oneshot::channel();
        let message = ToReplicas::Producers { partition, reply };
        self.inbox.send(message).await.ok()?;
        producers.await.ok()
    }

    /// Passes a leader's request to the local follower. Returns `None` if this broker is stopping.
    pub(crate) async fn replicate(
        &self,
        from: BrokerId,
        request: ReplicateRequest,
    ) -> Option<ReplicateReply> {
        let (reply, outcome) = oneshot::channel();
        let message = ToReplicas::Request {
            from,
            request,
            reply,
        };
        self.inbox.send(message).await.ok()?;
        outcome.await.ok()
    }

    /// Advances the log start to `to`, but not past the committed records, if this broker leads the
    /// partition in `leader_epoch`.
    pub(crate) async fn trim(
        &self,
        partition: TopicPartition,
        leader_epoch: LeaderEpoch,
        to: Offset,
    ) {
        self.send(Input::Trim {
            partition,
            leader_epoch,
            to,
        })
        .await;
    }

    /// Sends the state machine an input that has no response.
    pub(crate) async fn send(&self, input: Input) {
        // The send result can be ignored, because the replica task exits only when the process
        // does.
        let _ = self.inbox.send(ToReplicas::Input(Box::new(input))).await;
    }

    /// Returns a watch channel with the state of this broker's replica of a partition, or `None` if
    /// this broker has no such replica. See [`crate::cluster::broker::Broker::view`].
    pub(crate) fn view(&self, partition: TopicPartition) -> Option<watch::Receiver<ReplicaView>> {
        self.views
            .read()
            .get(&partition)
            .map(watch::Sender::subscribe)
    }

    /// Returns how many readers watch a replica.
    #[cfg(test)]
    pub(crate) fn watchers(&self, partition: TopicPartition) -> usize {
        self.views
            .read()
            .get(&partition)
            .map_or(0, watch::Sender::receiver_count)
    }

    /// Returns the current state of every replica on this broker.
    pub(crate) fn views(&self) -> BTreeMap<TopicPartition, ReplicaView> {
        self.views
            .read()
            .iter()
            .map(|(partition, view)| (*partition, view.borrow().clone()))
            .collect()
    }
}

/// The arguments of [`task`].
pub(crate) struct ReplicasParts {
    pub(crate) machine: Replicas,
    pub(crate) store: Store,
    pub(crate) images: watch::Receiver<Option<Arc<Image>>>,
    pub(crate) control: mpsc::Sender<ToControl>,
    pub(crate) links: Links,
    pub(crate) metrics: Arc<Metrics>,
    pub(crate) started: Instant,
    pub(crate) timeout_scale: u32,
}

/// A publisher that waits for the outcome of its append.
struct Publisher {
    reply: oneshot::Sender<AppendResult>,
    /// Reserves the size of the publisher's records in the broker's limit on bytes in flight.
    permit: OwnedSemaphorePermit,
}

/// The task that owns the replica state machine.
pub(crate) struct ReplicasTask {
    parts: ReplicasParts,
    inbox: mpsc::Receiver<ToReplicas>,
    to_self: mpsc::Sender<ToReplicas>,
    views: Views,
    signals: Signals,
    /// The writes that the store has synced, in that order, until this task takes them. The store's
    /// queue bounds their number.
    written: watch::Receiver<Vec<WriteId>>,
    written_tx: watch::Sender<Vec<WriteId>>,
    /// The writes whose completion the state machine has not seen yet.
    unsynced: BTreeSet<WriteId>,
    publishers: HashMap<Ticket, Publisher>,
    /// The permits of `acks=none` appends that are acknowledged but not yet on disk, each with the
    /// id of the write that it waits for. Until that write completes, the permit counts the
    /// append's bytes as in flight.
    unwritten: VecDeque<(WriteId, OwnedSemaphorePermit)>,
    requests: HashMap<RequestId, oneshot::Sender<ReplicateReply>>,
    confirms: HashMap<Ticket, oneshot::Sender<bool>>,
    links: BTreeMap<BrokerId, mpsc::Sender<(PushId, ReplicateRequest)>>,
    next_ticket: u64,
    sweep_at: Instant,
    /// The highest ticket (request number) that had been issued when `sweep` last ran. Requests
    /// with higher tickets arrived since then.
    swept: Ticket,
}

/// Creates the task and its handle.
pub(crate) fn task(parts: ReplicasParts) -> (ReplicasTask, ReplicasHandle) {
    let (to_self, inbox) = mpsc::channel(INBOX_MAX);

    // Report a full disk to the state machine before any replicated records can arrive. Otherwise
    // it would accept those records, and they would use up the reserved disk space.
    let storage = Input::Storage {
        healthy: !parts.store.storage_full(),
    };
    let queued = to_self.try_send(ToReplicas::Input(Box::new(storage)));
    assert!(queued.is_ok(), "a new inbox has space");

    let (written_tx, written) = watch::channel(Vec::new());
    let views = Views::default();
    let bytes = Arc::new(Semaphore::new(INFLIGHT_BYTES_MAX));

    let handle = ReplicasHandle {
        inbox: to_self.clone(),
        bytes,
        views: views.clone(),
        gate: Gate::default(),
        signals: Signals::default(),
    };

    let task = ReplicasTask {
        parts,
        inbox,
        to_self,
        views,
        signals: handle.signals.clone(),
        written,
        written_tx,
        unsynced: BTreeSet::new(),
        publishers: HashMap::new(),
        unwritten: VecDeque::new(),
        requests: HashMap::new(),
        confirms: HashMap::new(),
        links: BTreeMap::new(),
        next_ticket: 0,
        sweep_at: Instant::now() + SWEEP_EVERY,
        swept: Ticket(0),
    };
    (task, handle)
}

impl ReplicasTask {
    /// Runs until cancelled.
    ///
    /// # Errors
    /// Returns the reason why the process must exit.
    pub(crate) async fn run(mut self, cancel: CancellationToken) -> anyhow::Result<()> {
        let mut arrived = Vec::new();
        loop {
            let tick_at = self.parts.started + Duration::from_millis(self.parts.machine.deadline());
            tokio::select! {
                biased;
                () = cancel.cancelled() => return Ok(()),
                changed = self.parts.images.changed() => {
                    anyhow::ensure!(changed.is_ok(), DependencyEnded("the control task"));
                    let image = self.parts.images.borrow_and_update().clone();
                    if let Some(image) = image {
                        self.step(Input::Image(image)).await?;
                    }
                }
                Ok(()) = self.written.changed() => self.handle_written().await?,
                _ = self.inbox.recv_many(&mut arrived, 1_024) => {
                    self.handle_messages(&mut arrived).await?;
                }
                () = tokio::time::sleep_until(tick_at.min(self.sweep_at)) => {}
            }

            if Instant::now() >= self.sweep_at {
                self.sweep();
            }
            // The tick deadline is checked outside the `select!`, so that a constantly full inbox
            // cannot prevent the timers from running.
            if Instant::now() >= tick_at {
                self.step(Input::Tick).await?;
            }
        }
    }

    fn now(&self) -> Mono {
        u64::try_from(self.parts.started.elapsed().as_millis()).expect("milliseconds fit 64 bits")
    }

    fn new_ticket(&mut self) -> Ticket {
        self.next_ticket += 1;
        Ticket(self.next_ticket)
    }

    /// Stops tracking the appends whose publishers are no longer waiting, so that their bytes no
    /// longer count as in flight. All partitions share the limit on bytes in flight, and a
    /// partition that cannot commit must not exhaust it.
    ///
    /// Appends that arrived since the previous sweep are always kept, so that the limit still
    /// bounds the data that is waiting to be written.
    fn sweep(&mut self) {
        let swept = self.swept;
        self.publishers
            .retain(|ticket, publisher| *ticket > swept || !publisher.reply.is_closed());
        self.confirms.retain(|_, reply| !reply.is_closed());

        self.report_keys();
        let (used, limit) = self.parts.machine.producer_usage();
        let pools = &self.parts.metrics.pools;
        pools.set(Pool::IdempotentProducers, used, limit);

        let unresponsive = self.parts.machine.unresponsive();
        self.signals.unresponsive.send_replace(unresponsive);

        self.swept = Ticket(self.next_ticket);
        self.sweep_at = Instant::now() + SWEEP_EVERY;
    }

    async fn handle_written(&mut self) -> anyhow::Result<()> {
        // Taking the ids must not count as a change, which would wake this task again.
        let mut synced = Vec::new();
        self.written_tx.send_if_modified(|ids| {
            synced = std::mem::take(ids);
            false
        });

        for id in synced {
            self.unsynced.remove(&id);
            self.step(Input::Written { id }).await?;
        }

        let oldest = self.unsynced.first().copied();
        while let Some((awaited, _)) = self.unwritten.front()
            && oldest.is_none_or(|oldest| oldest > *awaited)
        {
            self.unwritten.pop_front();
        }
        Ok(())
    }

    /// Passes the messages from the inbox to the state machine, in their order of arrival.
    async fn handle_messages(&mut self, arrived: &mut Vec<ToReplicas>) -> anyhow::Result<()> {
        let mut appended = false;
        for message in arrived.drain(..) {
            match message {
                ToReplicas::Append {
                    partition,
                    batch,
                    acks,
                    only_if,
                    permit,
                    reply,
                } => {
                    if let Some(expected) = only_if.leader_epoch
                        && self.leader_epoch(partition) != Some(expected)
                    {
                        // The publisher may have gone away.
                        let _ = reply.send(Err(AppendError::NotLeader { leader: None }));
                        continue;
                    }

                    let ticket = self.new_ticket();
                    self.publishers.insert(ticket, Publisher { reply, permit });

                    let input = Input::Append {
                        ticket,
                        partition,
                        batch,
                        acks,
                        expected_offset: only_if.log_end,
                    };
                    self.step(input).await?;
                    appended = true;
                }
                ToReplicas::Restore(restore) => {
                    self.restore(restore).await?;
                    appended = true;
                }
                ToReplicas::FindKey(search) => self.find_key(search),
                ToReplicas::ListKeys(list) => self.list_keys(list),
                ToReplicas::Confirm {
                    partition,
                    leader_epoch,
                    reply,
                } => {
                    let ticket = self.new_ticket();
                    self.confirms.insert(ticket, reply);

                    let input = Input::Confirm {
                        ticket,
                        partition,
                        leader_epoch,
                    };
                    self.step(input).await?;
                }
                ToReplicas::Producers { partition, reply } => {
                    // The caller may have gone away.
                    let _ = reply.send(self.parts.machine.producers(partition));
                }
                ToReplicas::Request {
                    from,
                    request,
                    reply,
                } => {
                    let id = RequestId(self.new_ticket().0);
                    self.requests.insert(id, reply);
                    self.parts
                        .machine
                        .set_received_ms(crate::clock::trusted_ms());
                    self.step(Input::Request { id, from, request }).await?;
                }
                ToReplicas::Input(input) => self.step(*input).await?,
            }
        }

        // The state machine collects appends without writing them until it receives `Flush`. It can
        // then merge all collected appends of a partition into one batch.
        if appended {
            let now_ms = crate::clock::trusted_ms();
            self.step(Input::Flush { now_ms }).await?;

            // A task that waits for its inbox runs as soon as one publisher wakes it, and would flush
            // each record alone. Letting the other ready tasks run first merges their records.
            if self.publishers.len() >= BUSY_PUBLISHERS {
                tokio::task::yield_now().await;
            }
        }
        Ok(())
    }

    fn leader_epoch(&self, partition: TopicPartition) -> Option<LeaderEpoch> {
        let view = self.parts.machine.view(partition)?;
        Some(view.leader_epoch)
    }

    async fn step(&mut self, input: Input) -> anyhow::Result<()> {
        let now = self.now();
        for action in self.parts.machine.step(now, input) {
            self.perform(action).await?;
        }
        Ok(())
    }

    async fn perform(&mut self, action: Action) -> anyhow::Result<()> {
        match action {
            Action::Write { id, writes } => self.write(id, writes).await?,
            Action::Push { id, to, request } => self.push(id, to, request),
            Action::Load {
                to,
                partition,
                from,
                bytes_max,
            } => self.load(to, partition, from, bytes_max),
            Action::Answer { id, reply } => {
                if let Some(waiting) = self.requests.remove(&id) {
                    // Sending fails if the leader has stopped waiting for the reply. That is
                    // harmless, because the leader retries the replication request.
                    let _ = waiting.send(reply);
                }
            }
            Action::Acked { ticket, result } => self.respond_to_publisher(ticket, result),
            Action::Confirmed { ticket, leads } => {
                if let Some(reply) = self.confirms.remove(&ticket) {
                    // The caller may have gone away.
                    let _ = reply.send(leads);
                }
            }
            Action::Visible { partition, view } => self.views.set(partition, view),
            Action::AlterIsr(change) => {
                // If the control task's inbox is full, the ISR change request is dropped. The
                // replica state machine then retries it.
                let message = ToControl::Input(ControlInput::AlterIsr(change));
                let _ = self.parts.control.try_send(message);
            }
            // There is no receiver once the process is exiting.
            Action::Notify { to, notice } => drop(self.signals.notices.send((to, notice))),
            Action::RecordsLost {
                broker,
                partition,
                offsets,
            } => self.report_loss(broker, partition, &offsets),
            Action::Alarm {
                id,
                partition,
                detail,
            } => {
                self.parts.metrics.alarm(id);
                tracing::error!(invariant = ?id, %partition, detail, "an invariant was broken");
            }
        }
        Ok(())
    }

    /// Queues a write at the store, without waiting for its sync. Its completion arrives through
    /// `written`.
    async fn write(&mut self, id: WriteId, writes: Vec<ReplicaWrite>) -> anyhow::Result<()> {
        for write in writes.iter().filter(|write| write.reset_to == Some(0)) {
            tracing::info!(partition = %write.partition, "a replica was emptied, because it has moved away or must be copied again");
        }

        let written = self.written_tx.clone();
        let counts = self.signals.writes.clone();
        let number = counts.start();
        let on_synced = move |id| {
            counts.finish(number);
            written.send_modify(|ids| ids.push(id));
        };

        let queued = self.parts.store.write(id, writes, on_synced).await;
        queued.context(DependencyEnded("the store's writer"))?;
        self.unsynced.insert(id);
        Ok(())
    }

    fn respond_to_publisher(&mut self, ticket: Ticket, result: AppendResult) {
        let Some(Publisher { reply, permit }) = self.publishers.remove(&ticket) else {
            return;
        };

        // The publisher may have gone away. Its records remain in the log.
        let _ = reply.send(result);

        // With `acks=none`, the response is sent before the records are written to disk. Keep the
        // permit until the write completes, so that the records still count toward the limit on
        // bytes in flight.
        if let Some(newest) = self.unsynced.last() {
            self.unwritten.push_back((*newest, permit));
        }
    }

    /// Passes a replication request to the task that sends requests to the follower `to`. The first
    /// request for a follower starts that task.
    fn push(&mut self, id: PushId, to: BrokerId, request: ReplicateRequest) {
        let link = self.links.entry(to).or_insert_with(|| {
            let (link, requests) = mpsc::channel(WINDOW_REQUESTS_MAX);
            let pusher = Pusher {
                to,
                links: self.parts.links.clone(),
                replicas: self.to_self.clone(),
                metrics: self.parts.metrics.clone(),
                timeout: Duration::from_secs(2) * self.parts.timeout_scale,
            };
            tokio::spawn(pusher.run(requests));
            link
        });

        if link.try_send((id, request)).is_err() {
            debug_assert!(false, "the machine keeps within the window");
            tracing::error!(peer = %to, "a push was dropped because too many are outstanding");
        }
    }

    /// Reads batches for a follower in a separate task, so that the disk does not delay other
    /// partitions.
    fn load(&self, to: BrokerId, partition: TopicPartition, from: Offset, bytes_max: usize) {
        let store = self.parts.store.clone();
        let replicas = self.to_self.clone();
        // With the tiny segments of tests, even a short log is copied in several steps.
        let bytes_max = bytes_max.min(store.segment_bytes() / 4);

        tokio::spawn(async move {
            let read = store.read(partition, from, Offset::MAX, bytes_max).await;
            let batches = read.unwrap_or_else(|error| {
                tracing::error!(%partition, from, %error, "the log could not be read for a follower");
                vec![]
            });

            let loaded = Input::Loaded {
                to,
                partition,
                from,
                batches,
            };
            // The send result can be ignored, because the replica task exits only when the process
            // does.
            let _ = replicas.send(ToReplicas::Input(Box::new(loaded))).await;
        });
    }
}
