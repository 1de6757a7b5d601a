//! Executes a plan, and compares each result with the model.

use super::caller::Caller;
use super::concurrent::Clients;
use super::followers::Followers;
use super::logs::Logs;
use super::mirroring::unmirrored_count;
use super::operation::{Action, Ending, Operation, Protocol};
use super::plan::{Plan, Setup};
use super::record::Expected;
use super::sqs;
use super::state::{Queue, Topic};
use super::transactions::Transaction;
use super::volumes::Snapshot;
use anyhow::{Context, Result};
use pubsub_core::kafka::Api;
use pubsub_tests::kafka::request::{Request, Response};
use std::collections::BTreeSet;
use std::time::{Duration, SystemTime};
use tokio::task::JoinSet;

/// The number of topics that operations can address. The dead-letter topic of topic `n` is topic
/// `n + TOPICS`.
pub(super) const TOPICS: usize = 2;
pub(super) const ATTEMPTS_MAX: u64 = 2;

pub(super) struct Run {
    pub(super) setup: Setup,
    pub(super) caller: Caller,
    /// The cluster that mirrors the run's topics. After the promotion, it is the old source.
    pub(super) standby: Option<Caller>,
    /// Whether the operations that would stop a mirror are over.
    pub(super) is_mirrored: bool,
    pub(super) worker: Option<tokio::process::Child>,
    /// Whether no fault can have affected the current operation.
    pub(super) was_calm: bool,
    pub(super) was_ever_disturbed: bool,
    /// The broker that receives the requests of the current operation.
    pub(super) via: u32,
    pub(super) topics: [Topic; 2 * TOPICS],
    pub(super) tenant: String,
    /// The name of this run's consumer group.
    pub(super) group: String,
    /// The topic, partition and record of a delayed publish that may not have been delivered to its
    /// partition yet.
    pub(super) delayed: Option<(usize, usize, Expected)>,
    pub(super) transaction: Transaction,
    /// Every job receipt that the brokers have returned so far, with the index of its topic and of
    /// its queue.
    pub(super) receipts: BTreeSet<(usize, usize, String)>,
    pub(super) followers: Followers,
    pub(super) sqs: sqs::Model,
    pub(super) restarts: usize,
    /// The topics that the service account may read.
    pub(super) granted: BTreeSet<usize>,
    pub(super) snapshot: Option<Snapshot>,
    pub(super) is_rolled_back: bool,
    /// The number of the newest storage key.
    pub(super) storage_key: u8,
    /// How many operations have started.
    pub(super) started: usize,
    pub(super) logs: Logs,
    /// For each new replica, whether the leader changed while it copied.
    pub(super) copies: JoinSet<bool>,
    /// The rare situations that the run has reached.
    pub(super) reached: BTreeSet<&'static str>,
}

impl Run {
    pub(super) async fn execute(&mut self, plan: &Plan) -> Result<()> {
        let outcome = self.apply_all(&plan.operations).await;
        while let Some(has_changed) = self.copies.try_join_next() {
            self.reach("the leader changes during a copy", has_changed?);
        }

        // A failed assertion is the cause of whatever the clients saw afterwards.
        self.check_brokers().and(outcome)
    }

    pub(super) async fn start(setup: &Setup) -> Self {
        let caller = Caller::start(setup).await;
        let standby = match setup.has_standby {
            true => Some(Caller::start(setup).await),
            false => None,
        };

        let prefix = "run".to_owned();
        let queue = |index| Queue {
            group: format!("{prefix}-queue{index}"),
            ..Queue::default()
        };
        let topic = |name| Topic {
            name: format!("{prefix}-{name}"),
            queues: [0, 1].map(queue),
            ..Topic::default()
        };
        Self {
            caller,
            standby,
            setup: setup.clone(),
            is_mirrored: false,
            worker: None,
            was_calm: true,
            was_ever_disturbed: false,
            via: 1,
            topics: ["topic0", "topic1", "topic0.dead", "topic1.dead"].map(topic),
            group: format!("{prefix}-readers"),
            tenant: prefix,
            delayed: None,
            transaction: Transaction::default(),
            receipts: BTreeSet::new(),
            followers: Followers::default(),
            sqs: sqs::Model::default(),
            restarts: 0,
            granted: BTreeSet::new(),
            snapshot: None,
            is_rolled_back: false,
            storage_key: 0,
            started: 0,
            copies: JoinSet::new(),
            logs: Logs::default(),
            reached: BTreeSet::new(),
        }
    }

    async fn set_up(&mut self) -> Result<()> {
        self.set_tenant(None).await?;
        for topic in 0..TOPICS {
            self.create(topic, Protocol::Http, 1 + topic, topic == 1)
                .await?;
            self.create_queue(topic, 0).await?;
            self.create_queue(topic, 1).await?;
        }

        self.authorize_sqs().await?;
        for queue in self.sqs_queues() {
            self.create_sqs_queue(queue).await?;
        }
        Ok(())
    }

    async fn apply_all(&mut self, operations: &[Operation]) -> Result<()> {
        self.set_up().await?;
        let clients = match self.setup.has_concurrent_clients {
            true => Some(Clients::start(&self.caller).await?),
            false => None,
        };

        let unmirrored = unmirrored_count(operations);
        for (index, operation) in operations.iter().enumerate() {
            if index == unmirrored {
                self.is_mirrored = true;
                self.start_worker()?;
            }
            self.started += 1;
            self.begin_step(&format!("{} {operation:?}", self.started));
            self.apply(operation).await?;
            self.check_brokers()?;
        }

        self.relax_validation().await?;
        if let Some(clients) = clients {
            self.begin_step("the history of the concurrent clients");
            clients.check(&self.caller).await?;
        }
        if self.standby.is_some() {
            self.begin_step("the promotion");
            self.promote().await.context("in the promotion")?;
        }
        self.finish().await.context("in the final check")
    }

    /// Prints a step with the time of day, which the brokers' logs show too.
    pub(super) fn begin_step(&mut self, step: &str) {
        let is_calm = self.callers().all(|caller| caller.faults.is_calm());
        self.was_calm = is_calm;
        self.was_ever_disturbed |= !is_calm;

        let ms = SystemTime::UNIX_EPOCH
            .elapsed()
            .unwrap_or_default()
            .as_millis();
        eprintln!(
            "{:02}:{:02}.{:03} {step}",
            ms / 60_000 % 60,
            ms / 1_000 % 60,
            ms % 1_000
        );
    }

    pub(super) fn callers(&self) -> impl Iterator<Item = &Caller> + use<'_> {
        std::iter::once(&self.caller).chain(&self.standby)
    }

    pub(super) async fn await_health(&self) -> Result<()> {
        for caller in self.callers() {
            caller.await_health().await?;
        }
        Ok(())
    }

    async fn apply(&mut self, operation: &Operation) -> Result<()> {
        let Operation {
            topic,
            via,
            ref action,
        } = *operation;
        self.via = via;
        if !matches!(
            action,
            Action::Recreate { .. }
                | Action::Restart { .. }
                | Action::BackUpAndRestore
                | Action::Disturb { .. }
        ) {
            self.await_delayed().await?;
        }
        if !action.allows_enforcement() {
            self.relax_validation().await?;
        }
        match *action {
            Action::Publish {
                protocol,
                ref samples,
                pick,
            } => {
                let records = samples.iter().map(|sample| self.sample(*sample)).collect();
                self.publish(topic, protocol, records, pick).await
            }
            Action::Delay {
                sample,
                delay_ms,
                pick,
            } => self.delay(topic, sample, delay_ms, pick).await,
            Action::PublishKeyed {
                sample,
                is_delayed,
                pick,
            } => self.publish_keyed(topic, sample, is_delayed, pick).await,
            Action::PublishOnce { sample, pick } => self.publish_once(topic, sample, pick).await,
            Action::StreamLive { sample, pick } => self.stream_live(topic, sample, pick).await,
            Action::CancelAllDelayed => self.cancel_all_scheduled(topic).await,
            Action::RepeatKeyed => self.repeat_keyed(topic).await,
            Action::Enforce(protocol) => self.enforce(topic, protocol).await,
            Action::ReadBytes => self.read_bytes(topic).await,
            Action::CancelDelayed => self.cancel_scheduled(topic).await,
            Action::LookUp => self.look_up(topic).await,
            Action::Pause { queue } => self.pause(topic, queue).await,
            Action::Redrive { queue } => self.redrive(topic, queue).await,
            Action::Transact {
                version,
                ref samples,
                pick,
            } => self.transact(topic, version, samples, pick).await,
            Action::EndTransaction(ending) => self.end_transaction(ending).await,
            Action::Read { protocol, pick } => self.read_some(topic, protocol, pick).await,
            Action::Commit { protocol, pick } => self.commit(topic, protocol, pick).await,
            Action::Poll => self.poll(topic).await,
            Action::ReadFiltered => self.read_filtered(topic).await,
            Action::FollowSelector => self.follow_selector().await,
            Action::TakeSelected { queue, priority } => self.take_selected(queue, priority).await,
            Action::Join { membership, pick } => self.join(topic, membership, pick).await,
            Action::DeleteOffset { pick } => self.delete_offset(topic, pick).await,
            Action::DeleteGroup => self.delete_group().await,
            Action::Take { queue, max_records } => self.take(topic, queue, max_records).await,
            Action::Ack {
                queue,
                verdict,
                pick,
            } => self.ack_one(topic, queue, verdict, pick).await,
            Action::Share { queue, verdict } => self.share(topic, queue, verdict).await,
            Action::Sqs(queue, ref step) => self.sqs_step(queue, step).await,
            Action::ReplayShare { queue, deletes } => {
                self.replay_share(topic, queue, deletes).await
            }
            Action::AckExpired { queue } => self.ack_expired(topic, queue).await,
            Action::FindJobs { queue } => self.find_jobs(topic, queue).await,
            Action::Cancel { queue, pick } => self.cancel_job(topic, queue, pick).await,
            Action::Discard { queue } => self.discard(topic, queue).await,
            Action::ToggleFair { queue } => self.toggle_fair(topic, queue).await,
            Action::Pace { queue } => self.pace(topic, queue).await,
            Action::Reset { queue, to_latest } => self.reset(topic, queue, to_latest).await,
            Action::Previewed {
                queue,
                proposed,
                ref meanwhile,
            } => self.previewed(topic, queue, proposed, meanwhile).await,
            Action::StartFrom { queue, is_latest } => {
                self.start_from(topic, queue, is_latest).await
            }
            Action::Republish { protocol, to } => self.republish(topic, protocol, to).await,
            Action::Lag => self.check_lag(topic).await,
            Action::Configure {
                incremental,
                allows_huge,
                pick,
            } => self.configure(topic, incremental, allows_huge, pick).await,
            Action::Compact(version) => self.compact(topic, version).await,
            Action::Trim => self.trim(topic).await,
            Action::TrimFinished { queue } => self.trim_finished(topic, queue).await,
            Action::Purge { protocol, pick } => self.purge(topic, protocol, pick).await,
            Action::AddPartition { protocol } => self.add_partition(topic, protocol).await,
            Action::Recreate {
                protocol,
                partitions,
                murmur2,
            } => self.recreate(topic, protocol, partitions, murmur2).await,
            Action::ExceedQuota { protocol, grows } => {
                self.exceed_quota(topic, protocol, grows).await
            }
            Action::Restart { kill } => self.restart(kill).await,
            Action::StopAll { apart_ms } => self.stop_all(topic, apart_ms).await,
            Action::FailStart { failure, kill } => self.fail_start(failure, kill).await,
            Action::BackUpAndRestore => self.back_up_and_restore().await,
            Action::InterruptRestore { queue, moment } => {
                self.interrupt_restore((topic, queue), moment).await
            }
            Action::InterruptMirror {
                queue,
                moment,
                kills_coordinator,
            } => {
                self.interrupt_mirror((topic, queue), moment, kills_coordinator)
                    .await
            }
            Action::AwaitMirror => self.await_mirror().await,
            Action::StopMirror => {
                self.worker = None;
                Ok(())
            }
            Action::StartMirror => self.start_worker(),
            Action::Wait { ms } => {
                tokio::time::sleep(Duration::from_millis(ms)).await;
                Ok(())
            }
            Action::Disturb {
                fault,
                victim,
                after_ms,
                lasts_ms,
            } => {
                self.disturb(topic, fault, victim, after_ms..after_ms + lasts_ms)
                    .await
            }
            Action::Endure { fault, uses_all } => self.endure(fault, uses_all).await,
            Action::SetReplicationFactor(count) => self.set_replication_factor(topic, count).await,
            Action::ToggleReplica => self.toggle_replica(topic).await,
            Action::Move { protocol, pick } => self.move_partition(topic, protocol, pick).await,
            Action::ReadReplicas => self.read_replicas(topic).await,
            Action::CancelMoves => self.cancel_moves(topic).await,
            Action::Elect(protocol) => self.elect(topic, protocol).await,
            Action::LoseEnd { queue, pick } => self.lose_end(topic, queue, pick).await,
            Action::Drain(is_on) => {
                self.caller.drained.lock().unwrap().insert(via);
                self.switch(&format!("/admin/brokers/{via}/drain"), is_on)
                    .await
            }
            Action::Rebalance(is_on) => self.switch("/admin/rebalance", is_on).await,
            Action::ReplaceVolume => self.replace_volume(topic).await,
            Action::FlipBit { pick } => self.flip_bit(pick).await,
            Action::Snapshot => self.take_snapshot().await,
            Action::RollBack => self.roll_back().await,
            Action::RotateKey => self.rotate_key().await,
            Action::Grant(is_granted) => self.grant(topic, is_granted).await,
            Action::Inspect => self.inspect(topic).await,
        }
    }

    /// Heals the cluster and lets every replica lead. Then finishes every job, and reads every
    /// record in every way.
    async fn finish(&mut self) -> Result<()> {
        self.begin_step("healing");
        self.await_delayed().await?;
        self.end_transaction(Ending::Commit).await?;
        self.check_every_leader().await?;

        self.begin_step("the remaining jobs and reads");
        self.check_grants().await?;
        for topic in 0..TOPICS {
            self.check_dead_letter_count(topic, 0).await?;
            self.drain(topic, 0).await?;
            self.drain(topic, 1).await?;
            self.check_lag(topic).await?;
            self.read_filtered(topic).await?;
        }
        self.drain_sqs().await?;
        self.follow_selector().await?;
        self.read_all().await
    }

    pub(super) async fn check_lag(&self, topic: usize) -> Result<()> {
        self.check_commits(topic).await?;
        self.check_queue(topic, 0).await?;
        self.check_queue(topic, 1).await
    }

    pub(super) fn reach(&mut self, situation: &'static str, is_reached: bool) {
        self.reached.extend(is_reached.then_some(situation));
    }

    pub(super) fn request(&self, topic: usize, partition: usize) -> Request {
        let topic = self.topics[topic].name.clone();
        let group = self.group.clone();
        Request {
            topic,
            group,
            partition: partition.try_into().unwrap(),
            replication_factor: self.caller.replication_factor().try_into().ok(),
            ..Request::default()
        }
    }

    pub(super) async fn kafka(&self, api: Api, request: &Request) -> Result<Response> {
        self.caller.kafka(self.via, api, request).await
    }
}
