//! The task that owns the state of the groups that this broker coordinates.

use super::dead_letters::DeadLetterJob;
use super::peek::PeekClient;
use super::replay::load;
use super::topic::{batches_of, groups_topic, led_by};
use super::{Answer, GroupsHandle, ONE_TRY, Pools, ToGroups, refuse};
use crate::cluster::DependencyEnded;
use crate::cluster::control::{ControlHandle, ToControl};
use crate::cluster::replicas::{OnlyIf, ReplicasHandle};
use crate::cluster::watermarks::Ends;
use crate::cooldown::Cooldown;
use crate::peer::link::Links;
use crate::store::Store;
use futures::future::OptionFuture;
use pubsub_core::Mono;
use pubsub_core::access::quoted;
use pubsub_core::control::image::Image;
use pubsub_core::control::{self, Ticket};
use pubsub_core::feature::Feature;
use pubsub_core::group::coordinator::{Action, Groups, Input};
use pubsub_core::group::records::Record;
use pubsub_core::group::transactions::{Durations, Ending};
use pubsub_core::group::work::{DeadLetter, Peek, Recipient};
use pubsub_core::group::{GroupError, GroupRequest};
use pubsub_core::ids::{BrokerId, LeaderEpoch, Offset, TopicId, TopicPartition};
use pubsub_core::limits::INBOX_MAX;
use pubsub_core::partition::Acks;
use pubsub_core::quota::{Exceeded, GroupCensus, GroupCounts};
use pubsub_core::record::Batch;
use pubsub_core::rules::Rules;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::task::JoinHandle;
use tokio::time::{Instant, MissedTickBehavior};
use tokio_util::sync::{CancellationToken, DropGuard};
use tokio_util::task::AbortOnDropHandle;

/// The delay before a failed replay of a partition is retried.
const LOAD_AGAIN: Duration = Duration::from_millis(100);
/// How long to wait for the in-sync replicas to confirm that this broker is still the leader. The
/// wait is long enough for a replica that is down to be removed from the ISR.
const CONFIRM_WAIT: Duration = Duration::from_secs(4);
/// The maximum number of requests that wait for one partition to be replayed.
const WAITING_MAX: usize = INBOX_MAX;
/// The interval at which the coordinators check for workers and transactions that have timed out,
/// and for groups that have expired.
const TICK: Duration = Duration::from_millis(100);
/// The maximum number of dead-letter outcomes in one message to this task. Other requests are
/// served between two such messages.
const OUTCOMES_MAX: usize = 256;

/// A transaction whose markers must be written, with a channel that is notified once they have been
/// written.
pub(crate) struct Decided {
    pub(crate) ending: Ending,
    pub(crate) reply: oneshot::Sender<()>,
}

/// Work that coordinators delegate to background tasks. This work needs the service layer, which
/// coordinators cannot call.
pub(crate) struct Jobs {
    pub(crate) dead_letter_jobs: mpsc::Receiver<Vec<DeadLetterJob>>,
    pub(crate) decided: mpsc::Receiver<Decided>,
}

/// The coordinator's state for one partition of `__groups` that this broker leads. While the
/// partition's log is being replayed, requests for its groups are queued.
enum Coordinated {
    Loading {
        leader_epoch: LeaderEpoch,
        waiting: Vec<(GroupRequest, oneshot::Sender<Answer>)>,
        /// Aborts the replay when this entry is dropped. The entry is dropped when its leader epoch
        /// ends, and the result of the replay is then no longer needed.
        _load: AbortOnDropHandle<()>,
    },
    Ready {
        leader_epoch: LeaderEpoch,
        groups: Box<Groups>,
        /// Stops the writing of transaction markers and dead letters for this partition when this
        /// entry is dropped.
        life: DropGuard,
    },
}

/// The task that owns the coordinator state machines, one for each partition of `__groups` that
/// this broker leads.
pub(crate) struct GroupsTask {
    me: BrokerId,
    inbox: mpsc::Receiver<ToGroups>,
    to_self: mpsc::Sender<ToGroups>,
    images: watch::Receiver<Option<Arc<Image>>>,
    replicas: ReplicasHandle,
    store: Store,
    coordinated: BTreeMap<u32, Coordinated>,
    replies: HashMap<Ticket, (oneshot::Sender<Answer>, Option<Recipient>)>,
    next_ticket: u64,
    started: Instant,
    peeks: PeekClient,
    dead_letter_jobs: mpsc::Sender<Vec<DeadLetterJob>>,
    decided: mpsc::Sender<Decided>,
    expiry_ms: Option<u64>,
    transactions: Durations,
    census: GroupCensus,
    /// The tenants whose quota on groups was recently logged as reached.
    warned: Cooldown,
    /// Whether the feature level for large queues was requested. The control task remembers that.
    has_requested_level: bool,
    rules: Rules,
}

/// Creates the groups task and its handle. Also returns the receivers through which background
/// tasks get the dead letters and transaction markers to write.
pub(crate) fn task(
    me: BrokerId,
    control: &ControlHandle,
    replicas: &ReplicasHandle,
    store: &Store,
    questions: &Links,
    expiry_ms: Option<u64>,
    transactions: Durations,
) -> (GroupsTask, GroupsHandle, Jobs) {
    let (to_self, inbox) = mpsc::channel(INBOX_MAX);
    let (dead_letter_jobs, to_write) = mpsc::channel(INBOX_MAX);
    let (decided, to_complete) = mpsc::channel(INBOX_MAX);
    let peeks = PeekClient {
        me,
        control: control.clone(),
        replicas: replicas.clone(),
        store: store.clone(),
        questions: questions.clone(),
    };
    let handle = GroupsHandle {
        me,
        inbox: to_self.clone(),
        control: control.clone(),
        questions: questions.clone(),
        ends: Ends::new(
            me,
            control.images.clone(),
            replicas.clone(),
            questions.clone(),
        ),
    };
    let task = GroupsTask {
        me,
        inbox,
        to_self,
        images: control.images.clone(),
        replicas: replicas.clone(),
        store: store.clone(),
        coordinated: BTreeMap::new(),
        replies: HashMap::new(),
        next_ticket: 0,
        started: Instant::now(),
        peeks,
        dead_letter_jobs,
        decided,
        expiry_ms,
        transactions,
        census: GroupCensus::default(),
        rules: Rules::default(),
        warned: Cooldown::for_log(),
        has_requested_level: false,
    };
    (
        task,
        handle,
        Jobs {
            dead_letter_jobs: to_write,
            decided: to_complete,
        },
    )
}

impl GroupsTask {
    /// Sets the protocol rules that the coordinators follow.
    pub(crate) fn with_rules(mut self, rules: Rules) -> Self {
        self.rules = rules;
        self
    }

    /// Runs the task until `cancel` is cancelled.
    ///
    /// # Errors
    /// Fails if the control task, which supplies the metadata images, has ended. The process must
    /// then exit.
    pub(crate) async fn run(mut self, cancel: CancellationToken) -> anyhow::Result<()> {
        let mut ticks = tokio::time::interval(TICK);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            tokio::select! {
                biased;
                () = cancel.cancelled() => return Ok(()),
                _ = ticks.tick() => self.tick(),
                changed = self.images.changed() => {
                    anyhow::ensure!(changed.is_ok(), DependencyEnded("the control task"));
                    self.follow_image();
                }
                item = self.inbox.recv() => match item {
                    Some(item) => self.take(item),
                    None => return Ok(()),
                },
            }
        }
    }

    fn share_memory(&mut self) {
        let ready = self.coordinated.values_mut().filter_map(|held| match held {
            Coordinated::Ready { groups, .. } => Some(&mut **groups),
            Coordinated::Loading { .. } => None,
        });
        Groups::share_memory(&mut ready.collect::<Vec<_>>());

        if !self.has_requested_level && self.ready().any(|(_, it)| it.awaits_large_queues()) {
            let level = Feature::LargeQueues.level();
            let need = ToControl::Input(control::Input::Need { level });
            self.has_requested_level = self.peeks.control.inbox.try_send(need).is_ok();
        }
    }

    fn tick(&mut self) {
        self.share_memory();
        let timed = self
            .ready()
            .filter(|(_, groups)| groups.is_timed())
            .map(|(partition, _)| partition);
        for partition in timed.collect::<Vec<_>>() {
            self.step(partition, Input::Tick);
        }
    }

    fn ready(&self) -> impl Iterator<Item = (u32, &Groups)> {
        self.coordinated
            .iter()
            .filter_map(|(partition, held)| match held {
                Coordinated::Ready { groups, .. } => Some((*partition, &**groups)),
                Coordinated::Loading { .. } => None,
            })
    }

    fn now(&self) -> Mono {
        u64::try_from(self.started.elapsed().as_millis()).expect("milliseconds fit 64 bits")
    }

    /// Stops coordinating each partition of `__groups` in which this broker's leader epoch has
    /// ended. Starts loading each partition that this broker has begun to lead.
    fn follow_image(&mut self) {
        let Some(image) = self.images.borrow_and_update().clone() else {
            return;
        };
        let led = led_by(&image, self.me);
        let ended = |no: &u32, held: &Coordinated| led.get(no) != Some(&held.leader_epoch());
        let ended: Vec<u32> = self
            .coordinated
            .iter()
            .filter(|(no, held)| ended(no, held))
            .map(|(no, _)| *no)
            .collect();
        for partition in ended {
            self.drop_partition(partition);
        }
        let Some((topic, _)) = groups_topic(&image) else {
            return;
        };
        for (partition, leader_epoch) in led {
            if self.coordinated.contains_key(&partition) {
                self.tell_topics(partition);
                continue;
            }
            let at = TopicPartition { topic, partition };
            let load = load(
                self.replicas.clone(),
                self.store.clone(),
                self.rules,
                at,
                leader_epoch,
            );
            let load = self.spawn(async move {
                let groups = load.await.map(Box::new);
                if groups.is_none() {
                    tokio::time::sleep(LOAD_AGAIN).await;
                }
                ToGroups::Loaded(partition, leader_epoch, groups)
            });
            let load = AbortOnDropHandle::new(load);
            let loading = Coordinated::Loading {
                leader_epoch,
                waiting: vec![],
                _load: load,
            };
            self.coordinated.insert(partition, loading);
        }
    }

    fn take(&mut self, item: ToGroups) {
        match item {
            ToGroups::Request(partition, request, reply) => {
                match self.coordinated.get_mut(&partition) {
                    None => refuse(reply),
                    Some(Coordinated::Loading { waiting, .. }) => {
                        if waiting.len() >= WAITING_MAX {
                            waiting.retain(|(_, reply)| !reply.is_closed());
                        }
                        if waiting.len() < WAITING_MAX {
                            waiting.push((request, reply));
                        } else {
                            refuse(reply);
                        }
                    }
                    Some(Coordinated::Ready { .. }) => self.request(partition, request, reply),
                }
            }
            ToGroups::Loaded(partition, leader_epoch, groups) => {
                self.loaded(partition, leader_epoch, groups)
            }
            ToGroups::Places(reply) => {
                let ready = self
                    .ready()
                    .map(|(partition, groups)| (partition, groups.places()));
                // The caller may have gone away.
                let _ = reply.send(ready.filter(|(_, places)| !places.is_empty()).collect());
            }
            ToGroups::Notice(partition, input) => self.step(partition, *input),
            ToGroups::Descriptions(reply) => {
                let now = self.now();
                let ready = self
                    .ready()
                    .map(|(partition, groups)| (partition, groups.descriptions(now)));
                // The caller may have gone away.
                let _ = reply.send(ready.collect());
            }
            ToGroups::DeadLetterTopics(reply) => {
                let topics = self
                    .ready()
                    .flat_map(|(_, groups)| groups.dead_letter_topics());
                // The caller may have gone away.
                let _ = reply.send(topics.collect());
            }
            ToGroups::Pools(reply) => {
                // The caller may have gone away.
                let _ = reply.send(self.pools());
            }
            ToGroups::Census(elsewhere, reply) => {
                self.count_groups(elsewhere);
                // The caller may have gone away.
                let _ = reply.send(self.census.counts());
            }
            ToGroups::Finished(partition, leader_epoch, input, _in_flight) => {
                self.finished(partition, leader_epoch, *input);
            }
            ToGroups::DeadLettersWritten(partition, leader_epoch, written, _handled) => {
                for (dead_letter, outcome) in written {
                    let input = Input::DeadLetterWritten {
                        dead_letter,
                        outcome,
                    };
                    self.finished(partition, leader_epoch, input);
                }
            }
        }
    }

    fn pools(&self) -> Pools {
        // An empty coordinator resets the usage on a broker that no longer coordinates anything.
        let idle = Groups::new().pools();
        let all = self.ready().flat_map(|(_, groups)| groups.pools());

        let mut pools = Pools::new();
        for (pool, used, limit) in all.chain(idle) {
            let fullest = pools.entry(pool).or_insert((used, limit));
            if used * fullest.1 > fullest.0 * limit {
                *fullest = (used, limit);
            }
        }
        pools
    }

    fn count_groups(&mut self, elsewhere: GroupCounts) {
        let Some(image) = self.images.borrow().clone() else {
            return;
        };
        let mut census = std::mem::take(&mut self.census);
        let groups = self
            .ready()
            .flat_map(|(_, groups)| groups.names_with_repeats());
        census.recount(&image.tenants, groups, elsewhere);
        let consumers = self
            .ready()
            .flat_map(|(_, groups)| groups.tenants_of_consumers());
        census.recount_consumers(consumers);
        self.census = census;
    }

    /// Checks a request that would create a group against the quota of the group's tenant.
    fn admit_group(&mut self, partition: u32, request: &GroupRequest) -> Result<(), GroupError> {
        let image = self.images.borrow().clone();
        let Some(image) = image.filter(|image| !image.tenants.is_empty()) else {
            return Ok(());
        };
        let Some(Coordinated::Ready { groups, .. }) = self.coordinated.get(&partition) else {
            return Ok(());
        };
        if let Some(tenant) = groups.tenant_of_new_consumer(request) {
            let admitted = self.census.admit_consumer(&image.tenants, &tenant);
            return admitted
                .map_err(|Exceeded { limit, .. }| GroupError::QuotaExceeded { tenant, limit });
        }

        let Some(group) = groups.created_by(request) else {
            return Ok(());
        };
        let Err(Exceeded { tenant, limit, .. }) = self.census.admit(&image.tenants, group) else {
            return Ok(());
        };

        // Most Kafka responses have only an error code, so the log must name the cause.
        if self.warned.start(&tenant) {
            tracing::warn!(
                tenant = tenant.as_str(),
                group = &*quoted(group.as_str()),
                limit,
                "a group was not created because its tenant has reached its quota on groups"
            );
        }
        Err(GroupError::QuotaExceeded { tenant, limit })
    }

    /// Passes the result of an action to the state machine that requested it in `leader_epoch`.
    fn finished(&mut self, partition: u32, leader_epoch: LeaderEpoch, input: Input) {
        // Ignore results from an earlier leader epoch. The requests of that epoch already received
        // responses when the epoch ended.
        let held = self.coordinated.get(&partition);
        if held.map(Coordinated::leader_epoch) == Some(leader_epoch) {
            self.step(partition, input);
        }
    }

    /// Discards the group state of a partition, and triggers a new replay of the partition's log.
    fn reload(&mut self, partition: u32) {
        self.drop_partition(partition);
        self.images.mark_changed();
    }

    /// Stops coordinating the groups in one partition of `__groups`. Discards their in-memory
    /// state, and fails all of their pending requests.
    fn drop_partition(&mut self, partition: u32) {
        match self.coordinated.remove(&partition) {
            Some(Coordinated::Loading { waiting, .. }) => {
                waiting.into_iter().for_each(|(_, reply)| refuse(reply));
            }
            Some(Coordinated::Ready { mut groups, .. }) => {
                let now = self.now();
                // Send the state machine two failure inputs. The first fails the operations that
                // are in flight. The second fails the operations that were queued behind them.
                let mut failures = Vec::new();
                for _ in 0..2 {
                    let actions = groups.step(
                        now,
                        Input::Settled {
                            sure: false,
                            snapshot_at: None,
                        },
                    );
                    failures.extend(actions);
                }
                for action in failures.into_iter().chain(groups.end()) {
                    self.answer(action);
                }
            }
            None => {}
        }
    }

    /// Sends the response if `action` is a reply. [`Self::step`] handles the other actions.
    ///
    /// If the caller has gone away, for example with its broker, returns the request that releases
    /// the jobs in the response.
    fn answer(&mut self, action: Action) -> Option<GroupRequest> {
        let Action::Reply { ticket, result } = action else {
            return None;
        };
        let (reply, recipient) = self.replies.remove(&ticket)?;
        let unsent = reply.send(result).err()?;
        recipient?.release(unsent.ok()?)
    }

    fn loaded(&mut self, partition: u32, leader_epoch: LeaderEpoch, groups: Option<Box<Groups>>) {
        let now = self.now();
        // Ignore the result of a replay that was started in an earlier leader epoch. The
        // coordinator of the current epoch may already be serving requests, and its state must not
        // be replaced.
        let held = self
            .coordinated
            .get_mut(&partition)
            .filter(|held| held.is_loading(leader_epoch));
        let Some(held) = held else { return };
        let Some(mut groups) = groups else {
            return self.reload(partition);
        };
        groups.begin(now);
        groups.limit_transactions(self.transactions);
        if let Some(limit_ms) = self.expiry_ms {
            groups.expire_after(now, limit_ms);
        }
        let life = CancellationToken::new().drop_guard();
        let was = std::mem::replace(
            held,
            Coordinated::Ready {
                leader_epoch,
                groups,
                life,
            },
        );
        self.tell_topics(partition);
        if let Coordinated::Loading { waiting, .. } = was {
            // Skip requests whose callers have given up. Those callers have already received an
            // error.
            for (request, reply) in waiting.into_iter().filter(|(_, reply)| !reply.is_closed()) {
                self.request(partition, request, reply);
            }
        }
    }

    fn request(&mut self, partition: u32, request: GroupRequest, reply: oneshot::Sender<Answer>) {
        let term = self.pausable(partition).zip(
            self.coordinated
                .get(&partition)
                .map(Coordinated::leader_epoch),
        );
        // Reject requests while the partition is paused for a leadership handover. The error
        // guarantees that the request was not applied, so the caller can safely retry at the new
        // coordinator.
        if term
            .is_some_and(|(at, leader_epoch)| self.replicas.gate.enter(at, leader_epoch).is_none())
        {
            return refuse(reply);
        }
        if let Err(error) = self.admit_group(partition, &request) {
            // The caller may have gone away.
            let _ = reply.send(Err(error));
            return;
        }

        self.next_ticket += 1;
        let ticket = Ticket(self.next_ticket);
        let recipient = Recipient::of(&request);
        self.replies.insert(ticket, (reply, recipient));
        self.step(partition, Input::Request { ticket, request });
    }

    fn step(&mut self, partition: u32, input: Input) {
        let now = self.now();
        let Some(Coordinated::Ready {
            leader_epoch,
            groups,
            ..
        }) = self.coordinated.get_mut(&partition)
        else {
            return;
        };
        let leader_epoch = *leader_epoch;
        let mut dead_letters = Vec::new();
        let mut releases = Vec::new();
        for action in groups.step(now, input) {
            match action {
                Action::Reply { .. } => releases.extend(self.answer(action)),
                Action::Append { records, snapshot } => {
                    self.append(partition, leader_epoch, records, snapshot);
                }
                Action::Trim { to } => self.trim(partition, leader_epoch, to),
                Action::Confirm => self.confirm(partition, leader_epoch),
                Action::Peek(peek) => self.peek(partition, leader_epoch, peek),
                Action::WriteDeadLetter(dead_letter) => dead_letters.push(dead_letter),
                Action::WriteMarkers(ending) => self.write_markers(partition, ending),
                Action::Expired(group) => tracing::info!(
                    principal = "system",
                    protocol = "internal",
                    action = "group.expire",
                    resource = &*quoted(group.as_str()),
                    outcome = "ok",
                    "audit"
                ),
                Action::Reload => self.reload(partition),
            }
        }

        // Request them together, so that jobs of the same stored batch share one read.
        if !dead_letters.is_empty() {
            self.write_dead_letters(partition, dead_letters);
        }
        for release in releases {
            let (unawaited, _) = oneshot::channel();
            self.request(partition, release, unawaited);
        }
    }

    /// Informs a partition's state machine of which topics exist and which were deleted.
    fn tell_topics(&mut self, partition: u32) {
        let Some(image) = self.images.borrow().clone() else {
            return;
        };
        let topics: BTreeSet<TopicId> = image.tombstones.keys().copied().collect();
        self.step(partition, Input::Metadata(image));
        self.share_memory();
        if !topics.is_empty() {
            self.step(partition, Input::Deleted { topics });
        }
    }

    fn topic_partition(&self, partition: u32) -> Option<TopicPartition> {
        let image = self.images.borrow().clone();
        let (topic, _) = image.as_deref().and_then(groups_topic)?;
        Some(TopicPartition { topic, partition })
    }

    /// Returns the partition if it may be paused for a leadership handover. That requires a second
    /// in-sync replica that can become the leader. If there is no such replica, this broker keeps
    /// serving the partition's groups until it shuts down.
    fn pausable(&self, partition: u32) -> Option<TopicPartition> {
        let at = self.topic_partition(partition)?;
        (self.images.borrow().as_ref()?.partition(at)?.isr.len() > 1).then_some(at)
    }

    fn append(
        &self,
        partition: u32,
        leader_epoch: LeaderEpoch,
        records: Vec<Record>,
        snapshot: Vec<Record>,
    ) {
        let records = batches_of(records);
        let snapshot = batches_of(snapshot);
        let at = self.topic_partition(partition);
        let pausable = self.pausable(partition);
        let replicas = self.replicas.clone();

        self.spawn(async move {
            // Count this append as in flight, so that a leadership handover waits until the
            // responses have been sent. Otherwise a job reservation could be committed while the
            // worker never receives the jobs.
            let in_flight =
                OptionFuture::from(pausable.map(|at| replicas.gate.await_entry(at, leader_epoch)))
                    .await;

            // This closure appends the batches in order. On success it returns `Some` with the
            // offset of the first batch, or `Some(None)` if there were no batches. It returns
            // `None` if the outcome is unknown.
            let append = async |batches: Vec<Batch>| {
                let mut first = None;
                for batch in batches {
                    // Append only if the leader epoch is unchanged. In a later epoch, a new
                    // coordinator rebuilds its state from the log, and would miss any records from
                    // this epoch that were appended afterwards.
                    let only_if = OnlyIf {
                        log_end: None,
                        leader_epoch: Some(leader_epoch),
                    };
                    let appended = replicas
                        .append(at?, batch, Acks::All, only_if, ONE_TRY)
                        .await
                        .ok()?;
                    first = first.or(Some(appended.base_offset));
                }
                Some(first)
            };

            // The snapshot already includes the changes in `records`, so it must be appended after
            // `records`.
            let snapshot_at = match append(records).await {
                Some(_) => append(snapshot).await,
                None => None,
            };
            let settled = Input::Settled {
                sure: snapshot_at.is_some(),
                snapshot_at: snapshot_at.flatten(),
            };
            ToGroups::Finished(partition, leader_epoch, Box::new(settled), in_flight)
        });
    }

    fn peek(&self, partition: u32, leader_epoch: LeaderEpoch, peek: Peek) {
        let peeks = self.peeks.clone();
        self.spawn(async move {
            let found = peeks.find(&peek).await;
            let peeked = Input::Peeked { peek, found };
            ToGroups::Finished(partition, leader_epoch, Box::new(peeked), None)
        });
    }

    fn write_dead_letters(&self, partition: u32, dead_letters: Vec<DeadLetter>) {
        let Some(Coordinated::Ready {
            leader_epoch, life, ..
        }) = self.coordinated.get(&partition)
        else {
            return;
        };

        let leader_epoch = *leader_epoch;
        let (jobs, mut outcomes) = DeadLetterJob::all(dead_letters);
        let dead_letter_jobs = self.dead_letter_jobs.clone();
        let to_self = self.to_self.clone();

        // If this broker stops coordinating the partition, this future is cancelled and drops
        // `outcomes`. The dead-letter task then skips the jobs, and the next coordinator requests
        // them again.
        tokio::spawn(life.token().clone().run_until_cancelled_owned(async move {
            // If the dead-letter task has exited, the dropped jobs report that they must be retried.
            drop(dead_letter_jobs.send(jobs).await);

            let mut written = Vec::new();
            while outcomes.recv_many(&mut written, OUTCOMES_MAX).await > 0 {
                let (handled, until_handled) = oneshot::channel();
                let some = std::mem::take(&mut written);
                let item = ToGroups::DeadLettersWritten(partition, leader_epoch, some, handled);
                if to_self.send(item).await.is_err() {
                    return;
                }

                // Send one message at a time, so that a large queue cannot fill the inbox. The
                // channel only ever closes, so the result carries no information.
                let _ = until_handled.await;
            }
        }));
    }

    fn write_markers(&self, partition: u32, ending: Ending) {
        let Some(Coordinated::Ready {
            leader_epoch, life, ..
        }) = self.coordinated.get(&partition)
        else {
            return;
        };

        let written = Box::new(Input::MarkersWritten {
            id: ending.id.clone(),
            marker: ending.marker,
        });
        let finished = ToGroups::Finished(partition, *leader_epoch, written, None);
        let decided = self.decided.clone();
        let to_self = self.to_self.clone();

        // If this broker stops coordinating the partition, this future is cancelled and drops
        // `done`. The background task that writes the transaction markers notices the closed
        // channel and stops. The next coordinator finds the commit or abort decision in the log,
        // and writes the markers again.
        tokio::spawn(life.token().clone().run_until_cancelled_owned(async move {
            let (reply, done) = oneshot::channel();
            decided.send(Decided { ending, reply }).await.ok()?;
            done.await.ok()?;
            to_self.send(finished).await.ok()
        }));
    }

    fn trim(&self, partition: u32, leader_epoch: LeaderEpoch, to: Offset) {
        let Some(at) = self.topic_partition(partition) else {
            return;
        };
        let replicas = self.replicas.clone();
        tracing::debug!(partition, to, "the group log was trimmed");
        tokio::spawn(async move { replicas.trim(at, leader_epoch, to).await });
    }

    fn confirm(&self, partition: u32, leader_epoch: LeaderEpoch) {
        let at = self.topic_partition(partition);
        let replicas = self.replicas.clone();
        self.spawn(async move {
            let sure = match at {
                Some(at) => replicas.confirm(at, leader_epoch, CONFIRM_WAIT).await,
                None => false,
            };
            let settled = Input::Settled {
                sure,
                snapshot_at: None,
            };
            ToGroups::Finished(partition, leader_epoch, Box::new(settled), None)
        });
    }

    /// Runs `work` in the background, and puts its result into the inbox.
    fn spawn(&self, work: impl Future<Output = ToGroups> + Send + 'static) -> JoinHandle<()> {
        let to_self = self.to_self.clone();
        // The send result can be ignored, because the receiving task exits only when the process
        // does.
        tokio::spawn(async move { drop(to_self.send(work.await).await) })
    }
}

impl Coordinated {
    fn is_loading(&self, term: LeaderEpoch) -> bool {
        matches!(self, Self::Loading { leader_epoch, .. } if *leader_epoch == term)
    }

    fn leader_epoch(&self) -> LeaderEpoch {
        match self {
            Self::Loading { leader_epoch, .. } | Self::Ready { leader_epoch, .. } => *leader_epoch,
        }
    }
}
