//! The task that owns the control state machine. It performs the machine's messaging, timing and
//! disk IO, and makes no decisions itself.
//!
//! The task runs on a dedicated thread together with the peer listener, so that heartbeats never
//! queue behind client requests. A promise that this broker makes in a controller election is
//! synced to disk before any message that depends on the promise is sent (E2).

mod sender;

use crate::cluster::event_log::{Line, News};
use crate::cluster::gate::PauseRequest;
use crate::cluster::losses::Losses;
use crate::cluster::watchdog::WriteCounts;
use crate::peer::endpoints::Endpoints;
use crate::peer::rpc::PeerClient;
use crate::store::{MetaStore, StoreError};
use futures::future::join_all;
use pubsub_core::Mono;
use pubsub_core::control::image::Image;
use pubsub_core::control::rebalance::BalanceMode;
use pubsub_core::control::{
    Action, BootstrapObstacle, Command, CommittedChange, Control, Event, Hard, Input, Refusal,
    Status, Ticket,
};
use pubsub_core::ids::{BrokerId, ClusterId};
use pubsub_core::limits::{INBOX_MAX, MESSAGES_MAX, PROTO};
use pubsub_core::peer::messages::{Message, PeerHeader};
use sender::Sender;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::{broadcast, mpsc, oneshot, watch};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

/// A broker is displayed as `suspect` if its gossip entry has not been updated for this long. The
/// duration spans several gossip rounds.
const GOSSIP_SUSPECT: Duration = Duration::from_secs(5);
/// A broker is displayed as `dead` if its gossip entry has not been updated for this long.
const GOSSIP_DEAD: Duration = Duration::from_secs(15);

/// How long to wait for the initial voters to connect before logging which ones are missing.
const FOUNDERS_TOLD_AFTER: Duration = Duration::from_secs(10);

/// A message from another task to the control task.
#[expect(
    clippy::large_enum_variant,
    reason = "nearly every message is an input"
)]
pub(crate) enum ToControl {
    /// An input that is passed directly to the state machine.
    Input(Input),
    /// Admin commands to commit together, each with a channel for its outcome.
    ProposeAll(Vec<(Command, oneshot::Sender<Result<CommittedChange, Refusal>>)>),
    /// Makes this broker continue as the only voter. The set lists the voters whose volumes are
    /// lost.
    FoundAnew(
        BTreeSet<BrokerId>,
        oneshot::Sender<Result<CommittedChange, Refusal>>,
    ),
    /// Hands over this broker's roles to other brokers and stops. The channel is notified on
    /// completion.
    Stop(oneshot::Sender<()>),
}

/// A handle onto the control task.
#[derive(Clone)]
pub(crate) struct ControlHandle {
    pub(crate) inbox: mpsc::Sender<ToControl>,
    pub(crate) status: watch::Receiver<Status>,
    pub(crate) images: watch::Receiver<Option<Arc<Image>>>,
    /// Changes before the image that causes a loss is published.
    pub(crate) losses: watch::Receiver<Arc<Losses>>,
    pub(crate) cluster: watch::Receiver<Option<ClusterId>>,
    /// The gossip state, for display only. It is updated every second.
    pub(crate) gossip: watch::Receiver<Vec<serde_json::Value>>,
    /// The sequence number of the newest cluster event that this process has stored.
    pub(crate) events: watch::Receiver<u64>,
    pub(crate) pauses: broadcast::Sender<PauseRequest>,
    pub(crate) balance: BalanceMode,
    pub(super) writes: WriteCounts,
}

impl ControlHandle {
    /// Recovers the cluster by making this broker its only voter. `lost` lists the voters whose
    /// volumes are permanently gone.
    ///
    /// # Errors
    /// Returns [`Refusal::Conflict`] in these cases:
    /// - The cluster still has a controller.
    /// - The remaining voters still form a majority.
    /// - This broker has no cluster metadata.
    /// - A voter in `lost` is running with its volume intact.
    ///
    /// # Cancel safety
    /// Dropping the future does not undo the request.
    pub(crate) async fn found_anew(
        &self,
        lost: BTreeSet<BrokerId>,
    ) -> Result<CommittedChange, Refusal> {
        let (reply, outcome) = oneshot::channel();
        if self
            .inbox
            .send(ToControl::FoundAnew(lost, reply))
            .await
            .is_err()
        {
            return Err(Refusal::NotController { controller: None });
        }
        outcome.await.unwrap_or(Err(Refusal::Unknown))
    }

    /// Submits admin commands to this broker's state machine, to be committed together, and returns
    /// their outcomes in order.
    ///
    /// # Cancel safety
    /// Dropping the future does not undo the requests.
    pub(crate) async fn propose_all(
        &self,
        commands: Vec<Command>,
    ) -> Vec<Result<CommittedChange, Refusal>> {
        let mut all = Vec::new();
        let mut outcomes = Vec::new();
        for command in commands {
            let (reply, outcome) = oneshot::channel();
            all.push((command, reply));
            outcomes.push(outcome);
        }
        // If the control task has exited, the reply channels are dropped without a response. If the
        // commands had reached the task's inbox by then, their outcome is unknown. Otherwise they
        // were definitely not applied.
        let sent = self.inbox.send(ToControl::ProposeAll(all)).await.is_ok();
        let lost = move |_| {
            Err(if sent {
                Refusal::Unknown
            } else {
                Refusal::NotController { controller: None }
            })
        };
        let outcomes = join_all(outcomes).await.into_iter();
        outcomes
            .map(|outcome| outcome.unwrap_or_else(lost))
            .collect()
    }
}

/// The state of the control task.
pub(crate) struct ControlTask {
    parts: ControlParts,
    inbox: mpsc::Receiver<ToControl>,
    to_self: mpsc::Sender<ToControl>,
    status: watch::Sender<Status>,
    images: watch::Sender<Option<Arc<Image>>>,
    losses: watch::Sender<Arc<Losses>>,
    cluster: watch::Sender<Option<ClusterId>>,
    gossip: watch::Sender<Vec<serde_json::Value>>,
    events: watch::Sender<u64>,
    pauses: broadcast::Sender<PauseRequest>,
    writes: WriteCounts,
    /// The cluster events that the current step of the state machine has produced so far.
    events_now: Vec<Event>,
    news: News,
    gossip_due: Instant,
    /// The initial voters that a new cluster was still waiting for at the last check.
    missing_founders: Vec<BrokerId>,
    bootstrap_obstacle: Option<BootstrapObstacle>,
    old_copies: Vec<BrokerId>,
    heard: BTreeMap<BrokerId, (u64, Instant)>,
    replies: BTreeMap<Ticket, oneshot::Sender<Result<CommittedChange, Refusal>>>,
    stopping: Option<oneshot::Sender<()>>,
    next_ticket: u64,
    /// The queues of outgoing messages, two per broker. The `bool` in the key is true for the queue
    /// of messages that carry an image, and false for the queue of small messages. The queues are
    /// separate so that heartbeats do not wait behind images.
    outboxes: BTreeMap<(BrokerId, bool), mpsc::Sender<Message>>,
}

/// The arguments of [`task`].
pub(crate) struct ControlParts {
    pub(crate) machine: Control,
    /// The store for election state and metadata. The mutex only shares the store with the blocking
    /// thread that performs the current write.
    pub(crate) meta: Arc<Mutex<MetaStore>>,
    /// This broker's durable election state as it was at startup. This copy is not updated, because
    /// the state machine holds the current state.
    pub(crate) hard: Hard,
    pub(crate) endpoints: Endpoints,
    pub(crate) peers: PeerClient,
    pub(crate) fatal: CancellationToken,
    pub(crate) started: Instant,
    pub(crate) timeout_scale: u32,
}

/// Creates the task and its handle. The task must run on the control thread.
pub(crate) fn task(parts: ControlParts) -> (ControlTask, ControlHandle) {
    let (to_self, inbox) = mpsc::channel(INBOX_MAX);
    let (status, status_seen) = watch::channel(parts.machine.status(0));
    let (images, images_seen) = watch::channel(None);
    let (losses, losses_seen) = watch::channel(Arc::default());
    let (cluster, cluster_seen) = watch::channel(parts.hard.cluster_id);
    let (gossip, gossip_seen) = watch::channel(vec![]);
    let (events, events_seen) = watch::channel(0);
    let handle = ControlHandle {
        inbox: to_self.clone(),
        status: status_seen,
        images: images_seen,
        losses: losses_seen,
        cluster: cluster_seen,
        gossip: gossip_seen,
        events: events_seen,
        pauses: broadcast::Sender::new(MESSAGES_MAX),
        balance: parts.machine.balance_mode(),
        writes: WriteCounts::default(),
    };
    let task = ControlTask {
        inbox,
        to_self,
        status,
        images,
        losses,
        cluster,
        gossip,
        events,
        pauses: handle.pauses.clone(),
        writes: handle.writes.clone(),
        events_now: Vec::new(),
        news: News::default(),
        gossip_due: parts.started,
        missing_founders: Vec::new(),
        bootstrap_obstacle: None,
        old_copies: Vec::new(),
        heard: BTreeMap::new(),
        replies: BTreeMap::new(),
        stopping: None,
        next_ticket: 0,
        outboxes: BTreeMap::new(),
        parts,
    };
    (task, handle)
}

impl ControlTask {
    /// Runs until cancelled, or until the state machine or a disk error requires the process to
    /// exit.
    ///
    /// # Errors
    /// Returns the reason why the process must exit.
    pub(crate) async fn run(mut self, cancel: CancellationToken) -> anyhow::Result<()> {
        let mut arrived = Vec::new();
        // A deadline can stay in the past: an expired session waits for the proposal in flight.
        let mut earliest_tick = 0;
        loop {
            let deadline = self.parts.machine.deadline().max(earliest_tick);
            let due = self.parts.started + Duration::from_millis(deadline);
            // Handle the inbox before the timer. If the process was suspended for a while, messages
            // such as heartbeats have queued up, and they must be handled before any timeout fires.
            tokio::select! {
                biased;
                () = cancel.cancelled() => return Ok(()),
                _ = self.inbox.recv_many(&mut arrived, 64) => {}
                () = tokio::time::sleep_until(due) => {}
            }
            for item in arrived.drain(..) {
                self.take(item).await?;
            }
            if Instant::now() >= due {
                earliest_tick = self.now() + 1;
                self.step(Input::Tick).await?;
            }
            self.publish();
        }
    }

    fn now(&self) -> Mono {
        u64::try_from(self.parts.started.elapsed().as_millis())
            .expect("milliseconds since the start fit 64 bits")
    }

    async fn take(&mut self, item: ToControl) -> anyhow::Result<()> {
        match item {
            ToControl::Input(input) => {
                if matches!(input, Input::Storage { healthy: true }) {
                    self.write(MetaStore::room_again).await?;
                }
                self.step(input).await
            }
            ToControl::ProposeAll(all) => {
                let all = all
                    .into_iter()
                    .map(|(command, reply)| (self.ticket(reply), command))
                    .collect();
                self.step(Input::ProposeAll(all)).await
            }
            ToControl::FoundAnew(lost, reply) => {
                let ticket = self.ticket(reply);
                self.step(Input::FoundAnew { ticket, lost }).await
            }
            ToControl::Stop(done) => {
                self.stopping = Some(done);
                self.step(Input::Stop).await
            }
        }
    }

    fn ticket(&mut self, reply: oneshot::Sender<Result<CommittedChange, Refusal>>) -> Ticket {
        self.next_ticket += 1;
        let ticket = Ticket(self.next_ticket);
        self.replies.insert(ticket, reply);
        ticket
    }

    async fn step(&mut self, input: Input) -> anyhow::Result<()> {
        let mut next = Some(input);
        while let Some(input) = next {
            next = self
                .step_once(input)
                .await?
                .map(|took_ms| Input::Persisted { took_ms });
        }
        Ok(())
    }

    /// Runs one step of the state machine and performs its actions. If the step wrote election
    /// state, returns the duration of the last such write in milliseconds.
    async fn step_once(&mut self, input: Input) -> anyhow::Result<Option<u64>> {
        let mut applied = None;
        let mut took_ms = None;
        for action in self.parts.machine.step(self.now(), input) {
            if let Action::Apply(image) = &action {
                applied = Some(image.clone());
            }
            let started = matches!(action, Action::Persist(_)).then(|| self.now());
            self.perform(action).await?;
            took_ms = started.map(|started| self.now() - started).or(took_ms);
        }
        let events = std::mem::take(&mut self.events_now);
        self.news
            .lines(self.parts.hard.broker_id, &events, applied.as_deref())
            .iter()
            .for_each(Line::log);
        self.keep_events(events).await?;
        Ok(took_ms)
    }

    /// Runs a write on a blocking thread and waits for it. Meanwhile the control thread keeps
    /// serving the peer listener and sending earlier messages.
    async fn write<T: Send + 'static>(
        &mut self,
        work: impl FnOnce(&mut MetaStore) -> T + Send + 'static,
    ) -> anyhow::Result<T> {
        let meta = self.parts.meta.clone();
        let number = self.writes.start();
        let done = tokio::task::spawn_blocking(move || {
            work(&mut meta.lock().expect("a panic ends the task"))
        })
        .await;
        self.writes.finish(number);
        Ok(done?)
    }

    async fn perform(&mut self, action: Action) -> anyhow::Result<()> {
        match action {
            Action::Persist(hard) => {
                let cluster_id = hard.cluster_id;
                self.write(move |meta| meta.persist(&hard))
                    .await?
                    .map_err(|error| {
                        anyhow::Error::new(error).context(
                            "election state could not be synced to disk; the process must exit",
                        )
                    })?;
                self.cluster
                    .send_if_modified(|known| std::mem::replace(known, cluster_id) != cluster_id);
            }
            Action::Send { to, message } => self.send(to, message),
            Action::Apply(image) => {
                self.parts.endpoints.learn_image(&image);
                let before = self.images.borrow().clone();
                let losses = self.losses.borrow().after(before.as_deref(), &image);
                if let Some(losses) = losses {
                    self.losses.send_replace(Arc::new(losses));
                }
                self.images.send_replace(Some(image));
            }
            Action::Reply { ticket, result } => {
                if let Some(reply) = self.replies.remove(&ticket) {
                    // Sending fails if the caller has stopped waiting. That is harmless, and a
                    // committed change remains in effect.
                    let _ = reply.send(result);
                }
            }
            Action::Event(event) => {
                tracing::debug!(?event, "something happened");
                if let Event::BrokerForgotten { broker } = event {
                    self.outboxes.retain(|(to, _), _| *to != broker);
                    self.heard.remove(&broker);
                }
                self.events_now.push(event);
            }
            Action::Pause {
                pause,
                wait_ms,
                lasts_ms,
            } => {
                let [wait, lasts] = [wait_ms, lasts_ms].map(Duration::from_millis);
                // Sending fails during startup and shutdown, when no task handles the controller's
                // requests to pause publishing before a leader change. That is harmless, because
                // the controller tolerates the loss of such requests.
                let _ = self.pauses.send(PauseRequest { pause, wait, lasts });
            }
            Action::Stopped => {
                if let Some(done) = self.stopping.take() {
                    // The caller may have stopped waiting. The process exits either way.
                    let _ = done.send(());
                }
            }
            Action::Halt { reason } => anyhow::bail!(reason),
        }
        Ok(())
    }

    /// Stores cluster events on disk. All events go into one write, because a single metadata
    /// change can produce events for a thousand topics.
    async fn keep_events(&mut self, events: Vec<Event>) -> anyhow::Result<()> {
        if events.is_empty() {
            return Ok(());
        }
        match self
            .write(move |meta| meta.append_events(crate::clock::wall_ms(), &events))
            .await?
        {
            Ok(newest) => drop(self.events.send_replace(newest)),
            Err(StoreError::DiskFull) => {
                tracing::debug!("the disk is full: events were not stored")
            }
            Err(error) if error.is_passing() => tracing::warn!(%error, "events were not stored"),
            Err(error) => {
                let text =
                    "events could not be stored in the election state file; the process must exit";
                return Err(anyhow::Error::new(error).context(text));
            }
        }
        Ok(())
    }

    fn publish(&mut self) {
        let status = self.parts.machine.status(self.now());
        self.status
            .send_if_modified(|known| std::mem::replace(known, status.clone()) != status);
        if Instant::now() >= self.gossip_due {
            self.gossip_due = Instant::now() + Duration::from_secs(1);
            self.parts
                .endpoints
                .learn_gossip(self.parts.machine.peers());
            self.parts
                .endpoints
                .learn_kafka(&self.parts.machine.gossip());
            let known = self.hearsay();
            self.gossip.send_replace(known);
            self.tell_of_founders();
            self.news
                .placement(&status.risks)
                .iter()
                .for_each(Line::log);
            let image = self.images.borrow().clone();
            if let Some(line) = self.news.second(status.controller, image.as_deref()) {
                line.log();
            }
        }
    }

    /// Logs what keeps a cluster from electing its first controller, such as the initial voters that
    /// a new one is waiting for.
    fn tell_of_founders(&mut self) {
        if self.parts.started.elapsed() < FOUNDERS_TOLD_AFTER {
            return;
        }
        let obstacle = self.parts.machine.bootstrap_obstacle(self.now());
        if let Some(reason) = obstacle.filter(|_| obstacle != self.bootstrap_obstacle) {
            tracing::warn!(
                "this broker has an empty volume, and does not create a cluster: {reason}"
            );
        }
        self.bootstrap_obstacle = obstacle;

        let old_copies = self.parts.machine.old_copies_without_controller();
        if old_copies != self.old_copies && !old_copies.is_empty() {
            let ids: Vec<_> = old_copies.iter().map(ToString::to_string).collect();
            tracing::warn!(
                "there is no controller, and the volume of broker {} is an old copy, which has no vote. \
                 If most voters run on old copies, run `pubsub cluster recover`",
                ids.join(", ")
            );
        }
        self.old_copies = old_copies;

        let missing = self.parts.machine.awaited_founders();
        if missing == self.missing_founders {
            return;
        }
        if !missing.is_empty() {
            let missing: Vec<_> = missing.iter().map(ToString::to_string).collect();
            tracing::warn!(
                "the cluster is not bootstrapped yet: waiting for broker {}. All initial voters must be running for the first start",
                missing.join(", ")
            );
        }
        self.missing_founders = missing;
    }

    /// Returns the gossip entries, each with the time since its last update. They are for display
    /// only and affect no decision.
    fn hearsay(&mut self) -> Vec<serde_json::Value> {
        let now = Instant::now();
        let entries = self.parts.machine.gossip();
        let known = entries.iter().map(|entry| {
            let (counter, heard) = self.heard.entry(entry.id).or_insert((entry.counter, now));
            if *counter != entry.counter {
                *counter = entry.counter;
                *heard = now;
            }
            let silence = now.duration_since(*heard);
            let status = match silence {
                _ if entry.id == self.parts.hard.broker_id || silence < GOSSIP_SUSPECT => "alive",
                _ if silence < GOSSIP_DEAD => "suspect",
                _ => "dead",
            };
            let mut value = serde_json::to_value(entry).expect("plain data");
            value["broker_id"] = entry.id.0.into();
            value["status"] = status.into();
            value["silent_ms"] = u64::try_from(silence.as_millis())
                .unwrap_or(u64::MAX)
                .into();
            value
        });
        known.collect()
    }

    fn send(&mut self, to: BrokerId, message: Message) {
        // The refused process exits, but one of release 0.2.0 does not always print the reason.
        if let Message::RegisterRefused { reason, .. } = &message {
            tracing::warn!(peer = %to, reason, "a broker process was refused");
        }

        let outbox = self
            .outboxes
            .entry((to, message.holds_image()))
            .or_insert_with(|| {
                // The queue for images holds only one message. The state machine resends an image
                // until the peer confirms it, so a longer queue would only fill with duplicates.
                let waiting = if message.holds_image() {
                    1
                } else {
                    MESSAGES_MAX
                };
                let (outbox, messages) = mpsc::channel(waiting);
                let sender = Sender {
                    header: PeerHeader {
                        cluster_id: None,
                        from: self.parts.hard.broker_id,
                        from_storage: self.parts.hard.storage_id,
                        to,
                        proto: PROTO,
                    },
                    cluster: self.cluster.subscribe(),
                    endpoints: self.parts.endpoints.clone(),
                    peers: self.parts.peers.clone(),
                    control: self.to_self.clone(),
                    timeout: Duration::from_millis(400) * self.parts.timeout_scale,
                };
                tokio::spawn(sender.run(messages, self.parts.fatal.clone()));
                outbox
            });
        // If the outbox is full, the peer is not responding, and the message is dropped. The state
        // machine tolerates lost messages and resends them.
        let _ = outbox.try_send(message);
    }
}
