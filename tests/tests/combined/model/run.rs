//! One run of a sequence of model test operations. Each run has its own topics and groups.

use super::mirroring::unmirrored_count;
use super::operation::{Action, Ending, Operation, Protocol};
use super::record::Expected;
use super::state::{Queue, Topic};
use super::subscriptions::Followers;
use super::transactions::Transaction;
use crate::caller::{Caller, until};
use crate::kafka::{RETRIABLE, Request, Response};
use anyhow::{Context, Result, ensure};
use pubsub_core::kafka::Api;
use serde_json::json;
use std::collections::BTreeSet;
use std::sync::atomic::{AtomicU32, Ordering};

/// The number of topics that operations can address. The dead-letter topic of topic `n` is topic
/// `n + TOPICS`.
pub(super) const TOPICS: usize = 2;
pub(super) const ATTEMPTS_MAX: u64 = 2;

/// The error that ends a run when the outcome of a `/take` request is unknown. The broker may then
/// have reserved jobs whose receipts the test never got, so the model cannot continue. This error
/// does not indicate a bug.
#[derive(Debug)]
pub(super) struct Undecided;

impl std::fmt::Display for Undecided {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("abandoned, because the outcome of a request is unknown")
    }
}

pub(super) struct Run {
    pub(super) caller: Caller,
    /// The cluster that mirrors the run's topics, until it is promoted.
    pub(super) standby: Option<Caller>,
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
    pub(super) restarts: usize,
    pub(super) reached: BTreeSet<&'static str>,
}

impl Run {
    /// Runs all operations. On success, returns the feature combinations that the run covered. On
    /// failure, returns the number of operations that ran, and the error. With a `standby`, the run
    /// ends with a promotion, and its final check applies to that cluster.
    pub(super) async fn all(
        caller: &Caller,
        standby: Option<&Caller>,
        operations: &[Operation],
    ) -> Result<BTreeSet<&'static str>, (usize, anyhow::Error)> {
        let mut run = Self::new(caller.clone(), standby.cloned());
        run.set_up().await.map_err(|error| (0, error))?;

        let (unmirrored, mirrored) = operations.split_at(unmirrored_count(operations));
        run.apply_all(1, unmirrored).await?;
        let _worker = run
            .start_worker()
            .map_err(|error| (unmirrored.len(), error))?;
        run.apply_all(unmirrored.len() + 1, mirrored).await?;

        run.finish()
            .await
            .map_err(|error| (operations.len(), error.context("in the final check")))?;
        Ok(run.reached)
    }

    fn new(caller: Caller, standby: Option<Caller>) -> Self {
        static RUNS: AtomicU32 = AtomicU32::new(0);
        let prefix = format!("run{}", RUNS.fetch_add(1, Ordering::Relaxed));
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
            via: 1,
            topics: ["topic0", "topic1", "topic0.dead", "topic1.dead"].map(topic),
            group: format!("{prefix}-readers"),
            tenant: prefix,
            delayed: None,
            transaction: Transaction::default(),
            receipts: BTreeSet::new(),
            followers: Followers::default(),
            restarts: 0,
            reached: BTreeSet::new(),
        }
    }

    async fn set_up(&mut self) -> Result<()> {
        self.set_tenant(None).await?;
        for topic in 0..TOPICS {
            self.create(topic, Protocol::Http, 1 + topic, topic == 1)
                .await?;
            let Topic { name, queues, .. } = &self.topics[topic];
            // Use a one-hour acknowledgement timeout, so that no job times out even on a slow
            // machine.
            let settings =
                json!({"topic": name, "max_attempts": ATTEMPTS_MAX, "ack_wait_ms": 3_600_000});
            for Queue { group, .. } in queues {
                self.caller
                    .call(self.via, &format!("PATCH /groups/{group}"), &settings)
                    .await?;
            }
        }
        Ok(())
    }

    /// Applies operations, which are numbered from `first`. Returns the number of one that fails.
    async fn apply_all(
        &mut self,
        first: usize,
        operations: &[Operation],
    ) -> Result<(), (usize, anyhow::Error)> {
        for (count, operation) in (first..).zip(operations) {
            let applied = self.apply(operation).await;
            applied.map_err(|error| (count, error))?;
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
            Action::Recreate { .. } | Action::Restart { .. } | Action::BackUpAndRestore
        ) {
            self.await_delayed().await?;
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
            Action::RepeatKeyed => self.repeat_keyed(topic).await,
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
            Action::AckExpired { queue } => self.ack_expired(topic, queue).await,
            Action::FindJobs { queue } => self.find_jobs(topic, queue).await,
            Action::Cancel { queue, pick } => self.cancel_job(topic, queue, pick).await,
            Action::Discard { queue } => self.discard(topic, queue).await,
            Action::Pace { queue } => self.pace(topic, queue).await,
            Action::Reset { queue, to_latest } => self.reset(topic, queue, to_latest).await,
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
            Action::BackUpAndRestore => self.back_up_and_restore().await,
            Action::AwaitMirror => self.await_mirror().await,
        }
    }

    /// Finishes every job, and reads every record over both protocols.
    async fn finish(&mut self) -> Result<()> {
        if let Some(standby) = self.standby.take() {
            self.promote(standby).await.context("in the promotion")?;
        }
        self.await_delayed().await?;
        self.end_transaction(Ending::Commit).await?;
        for topic in 0..TOPICS {
            self.check_lag(topic).await?;
            self.repeat_keyed(topic).await?;
            self.look_up(topic).await?;
            self.check_dead_letters(topic, 0).await?;
            self.drain(topic, 0).await?;
            self.drain(topic, 1).await?;
            self.check_lag(topic).await?;
            self.read_filtered(topic).await?;
        }
        self.follow_selector().await?;
        self.read_all().await
    }

    async fn check_lag(&self, topic: usize) -> Result<()> {
        self.check_commits(topic).await?;
        self.check_queue(topic, 0).await?;
        self.check_queue(topic, 1).await
    }

    pub(super) fn reach(&mut self, combination: &'static str, is_reached: bool) {
        self.reached.extend(is_reached.then_some(combination));
    }

    pub(super) fn request(&self, topic: usize, partition: usize) -> Request {
        let topic = self.topics[topic].name.clone();
        let group = self.group.clone();
        Request {
            topic,
            group,
            partition: partition.try_into().unwrap(),
            ..Request::default()
        }
    }

    /// Returns a function that yields the broker ids in rotation, starting with the broker of the
    /// current operation. A Kafka request is retried on each broker in turn until it reaches the
    /// leader.
    pub(super) fn brokers(&self) -> impl FnMut() -> u32 + use<> {
        let mut turn = self.via + 1;
        move || {
            turn += 1;
            turn % 3 + 1
        }
    }

    /// Sends a Kafka request, and retries it while its error code is retriable. The request must be
    /// safe to repeat.
    pub(super) async fn kafka(&self, api: Api, request: &Request) -> Result<Response> {
        let mut next_broker = self.brokers();
        until(&format!("{api:?} of {}", request.topic), async || {
            let response = request
                .send(&mut self.caller.connect(next_broker()).await?, api)
                .await?;
            ensure!(
                !RETRIABLE.contains(&response.code),
                "error code {}",
                response.code
            );
            Ok(response)
        })
        .await
    }
}
