//! The ending of a run that moves to a standby cluster, and the scripted sequence that changes
//! what the mirror has already copied.

use super::caller::until;
use super::operation::{Action, Ending, Operation, Proposed, Protocol, Verdict};
use super::record::{Headers, Key, Payload, Sample};
use super::run::{Run, TOPICS};
use super::sqs::{self, Step};
use super::state::Topic;
use super::transactions::Transaction;
use anyhow::{Context, Result, ensure};
use pubsub_tests::kafka::transactions::Version;
use serde_json::json;
use std::time::Instant;

pub(super) fn script() -> Vec<Operation> {
    let (http, kafka) = (Protocol::Http, Protocol::Kafka);
    let sample = Sample(Key::None, Payload::Binary, Headers::Text);
    let samples = || {
        vec![
            Sample(Key::Text, Payload::Json, Headers::Repeated),
            sample,
            Sample(Key::Binary, Payload::Null, Headers::None),
        ]
    };
    let publish = |protocol| Action::Publish {
        protocol,
        samples: samples(),
        pick: 0,
    };
    let transact = || Action::Transact {
        version: Version::Two,
        samples: samples(),
        pick: 1,
    };
    let schedule = || Action::PublishKeyed {
        sample,
        is_delayed: true,
        pick: 0,
    };
    let commit = |protocol, pick| Action::Commit { protocol, pick };
    let reset = |to_latest| Action::Reset {
        queue: 1,
        to_latest,
    };
    let take = || Action::Take {
        queue: 0,
        max_records: 10,
    };
    let ack = |verdict| Action::Ack {
        queue: 0,
        verdict,
        pick: 0,
    };
    let purge = Action::Purge {
        protocol: http,
        pick: 2,
    };
    let delay = Action::Delay {
        sample,
        delay_ms: 1_000,
        pick: 0,
    };

    let actions = [
        (0, publish(kafka)),
        (0, commit(kafka, 2)),
        (0, take()),
        (0, ack(Verdict::Dead)),
        (0, reset(true)),
        (0, schedule()),
        (0, schedule()),
        (1, publish(http)),
        (1, commit(http, 0)),
        (0, Action::AwaitMirror),
        (0, Action::FollowSelector),
        // The mirror must take back what it has copied.
        (0, commit(kafka, 0)),
        (0, reset(false)),
        (0, Action::CancelDelayed),
        (0, Action::Redrive { queue: 0 }),
        (0, purge),
        (1, Action::DeleteOffset { pick: 0 }),
        (1, Action::AddPartition { protocol: kafka }),
        (1, Action::Compact(None)),
        // The logs of this topic end in aborted records and markers.
        (1, transact()),
        (1, Action::EndTransaction(Ending::Abort)),
        (0, transact()),
        (0, Action::EndTransaction(Ending::Commit)),
        // At the promotion, one job has failed, others are in flight, and a record becomes due.
        (0, publish(http)),
        (0, take()),
        (0, ack(Verdict::Retry)),
        (0, delay),
    ];
    let brokers = [1, 2, 3].into_iter().cycle();
    let operations = actions.into_iter().zip(brokers);
    operations
        .map(|((topic, action), via)| Operation { topic, via, action })
        .collect()
}

/// Returns how many operations run before the worker starts. A mirror stops if its source is
/// recreated, so the worker starts after the last operation that does so.
pub(super) fn unmirrored_count(operations: &[Operation]) -> usize {
    let last = operations.iter().rposition(|it| {
        matches!(
            it.action,
            Action::Recreate { .. }
                | Action::Previewed {
                    proposed: Proposed::DeleteTopic,
                    ..
                }
                | Action::BackUpAndRestore
                | Action::InterruptRestore { .. }
                | Action::Sqs(_, Step::Recreate)
        )
    });
    last.map_or(0, |index| index + 1)
}

impl Run {
    /// Returns the arguments that select the topics of the mirror's commands.
    fn mirrored_topics(&self) -> Vec<String> {
        let queues = self.setup.has_sqs.then(|| sqs::PATTERN.to_owned());
        let patterns = [self.pattern()].into_iter().chain(queues);
        patterns.map(|it| format!("--topic={it}")).collect()
    }

    /// Starts `pubsub mirror run`, if the run has reached its mirrored part and no worker runs.
    pub(super) fn start_worker(&mut self) -> Result<()> {
        let (Some(standby), true, None) = (&self.standby, self.is_mirrored, &self.worker) else {
            return Ok(());
        };

        let worker = standby
            .command()
            .args(["mirror", "run", "--snapshot-interval", "500ms"])
            .args(self.mirrored_topics())
            .env("PUBSUB_SOURCE", self.caller.cluster.urls().join(","))
            .env("PUBSUB_BROKERS", standby.cluster.urls().join(","))
            .spawn()?;
        self.worker = Some(worker);
        Ok(())
    }

    /// Waits until the mirrors have a snapshot of the current state. An open transaction would
    /// delay that snapshot, and a rollback can stop a mirror, so nothing is awaited then.
    pub(super) async fn await_mirror(&mut self) -> Result<()> {
        let is_copying =
            self.worker.is_some() && !self.is_rolled_back && !self.transaction.is_open();
        let Some(standby) = self.standby.as_ref().filter(|_| is_copying) else {
            return Ok(());
        };

        let began = Instant::now();
        let topics = self.existing_topics().into_iter().map(|it| self.path(it));
        let queues = self.sqs_queues().into_iter();
        for path in topics.chain(queues.map(|it| format!("/admin/topics/{}", it.name()))) {
            until("the mirror has a new snapshot", async || {
                let waited_ms = u64::try_from(began.elapsed().as_millis())?;
                let found = standby.get(self.via, &path).await?;
                let copy = &found["mirror"]["copy"];
                let age_ms = copy["snapshot_age_ms"].as_u64().unwrap_or(u64::MAX);
                ensure!(copy["has_snapshot"] == true && age_ms < waited_ms, "{copy}");
                Ok(())
            })
            .await?;
        }
        self.topics.iter_mut().for_each(Topic::note_mirrored_keys);
        Ok(())
    }

    fn switch_clusters(&mut self) {
        if let Some(standby) = &mut self.standby {
            std::mem::swap(&mut self.caller, standby);
        }
    }

    /// Runs `pubsub mirror` for the run's topics.
    async fn mirror_command(&self, arguments: &[&str]) -> Result<String> {
        let topics = self.mirrored_topics();
        let topics: Vec<&str> = topics.iter().map(String::as_str).collect();
        self.pubsub(&[&["mirror"], arguments, &topics].concat())
            .await
    }

    /// Switches to the standby cluster, and runs `pubsub mirror promote` there.
    async fn run_promotion(&mut self, flags: &[&str]) -> Result<()> {
        let source = self.caller.cluster.urls().join(",");
        self.switch_clusters();
        let promote = ["promote", "--source", &source, "--timeout", "1m"];
        let warnings = self.mirror_command(&[&promote, flags].concat()).await?;

        for model in &mut self.topics {
            let warning = format!("mirror {}: it may keep deleted keys", model.name);
            model.may_lack_tombstones = model.expires_tombstones && warnings.contains(&warning);
        }
        let has_warned = self.topics.iter().any(|it| it.may_lack_tombstones);
        self.reach("a promotion warns of deleted keys", has_warned);
        Ok(())
    }

    /// Promotes by force once the status shows a snapshot of the current state, so nothing may be
    /// missing. The worker keeps running, and must not copy what the old source accepts afterwards.
    async fn force_promotion(&mut self) -> Result<()> {
        // Both clusters would deliver a record that becomes due after the snapshot.
        self.await_delayed().await?;
        self.is_mirrored = true;
        self.start_worker()?;
        self.await_mirror().await?;

        let old_source = self.caller.clone();
        self.run_promotion(&["--force"]).await?;
        self.reach("a mirror is promoted by force", true);

        let publish = format!("POST /topics/{}/publish", self.topics[0].name);
        let late = json!({"key": "late", "value": "only in the old source"});
        old_source.call(self.via, &publish, &late).await?;
        Ok(())
    }

    /// Promotes the mirrors, and continues the run in the standby cluster.
    ///
    /// After a rollback of the source, the promotion may be refused. The run then stays there.
    pub(super) async fn promote(&mut self) -> Result<()> {
        // Promotions and snapshots wait for open transactions.
        if self.transaction.is_open() {
            self.await_delayed().await?;
            self.end_transaction(Ending::Commit).await?;
        }
        self.prepare_for_copy().await?;

        if self.setup.forces_promotion && !self.is_rolled_back {
            self.force_promotion().await?;
            return self.check_promoted().await;
        }

        match self.run_promotion(&[]).await {
            Err(_) if self.is_rolled_back => {
                self.reach("the promotion of a rolled-back source is refused", true);
                self.switch_clusters();
                self.mirror_command(&["unfreeze"]).await?;
                return Ok(());
            }
            outcome => outcome?,
        }
        self.reach("a mirror is promoted", true);
        self.worker = None;
        self.check_promoted().await
    }

    /// Checks that the state is unchanged, except that jobs that were in flight are delivered again
    /// with the same attempt number.
    async fn check_promoted(&mut self) -> Result<()> {
        self.granted.clear();
        self.authorize_sqs().await?;

        // Producers and receipts are valid only in their own cluster.
        self.transaction = Transaction::default();
        self.receipts.clear();
        self.sqs.forget_topics();
        for topic in self.existing_topics() {
            self.topics[topic].forget_uncopied_keys();
            for queue in &mut self.topics[topic].queues {
                queue.return_in_flight();
            }
            self.await_metadata(topic).await?;
        }

        self.await_delayed().await?;
        for topic in 0..TOPICS {
            for partition in 0..self.topics[topic].partitions.len() {
                let read = self.read(topic, Protocol::Http, (partition, 0));
                read.await.context("the promoted topic differs")?;
            }
            self.retake_if_compacted(topic).await?;
            until("the delayed records are pending", async || {
                self.check_scheduled(topic).await
            })
            .await?;
            self.check_dead_letters(topic, 1).await?;
            let situations = [
                "a keyed publish is repeated after a promotion",
                "a delayed keyed publish is repeated after a promotion",
            ];
            self.repeat_copied_keys(topic, situations).await?;
        }

        // New records must continue at the offsets where the source ended.
        self.read_all().await.context("before the first publish")?;
        self.publish_keyed(0, Sample(Key::None, Payload::Text, Headers::None), false, 0)
            .await?;

        // A failure that the source has redriven must not be redriven again.
        for topic in 0..TOPICS {
            for queue in 0..self.topics[topic].queues.len() {
                self.redrive(topic, queue).await?;
            }
        }

        // The readers of the pattern resume with their positions in the source.
        self.follow_selector().await
    }
}
