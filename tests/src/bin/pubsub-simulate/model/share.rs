//! The model test's share consumer, and the scripted sequence that combines it with workers,
//! transactions, a restart, a restore and compaction, all within a tenant.

use super::caller::until;
use super::operation::{Action, Ending, Operation, Protocol, Verdict};
use super::record::{Headers, Key, Payload, Sample};
use super::run::{ATTEMPTS_MAX, Run, TOPICS};
use super::state::{Job, Position, REDRIVEN};
use anyhow::{Context, Result, ensure};
use pubsub_core::kafka::Api;
use pubsub_tests::kafka::request::{NOT_LEADER, Request};
use pubsub_tests::kafka::share::{ACCEPT, REJECT, RELEASE, ShareFetch};
use pubsub_tests::kafka::transactions::Version;
use serde_json::json;

const RELEASED: &str = "a Kafka share consumer released the record";
const REJECTED: &str = "a Kafka share consumer rejected the record";
const CLOSED: &str = "a Kafka share consumer closed its session without acknowledging the record";

pub(super) fn script() -> Vec<Operation> {
    let queue = 0;
    let samples = || {
        vec![
            Sample(Key::Text, Payload::Json, Headers::Repeated),
            Sample(Key::None, Payload::Binary, Headers::Text),
            Sample(Key::Text, Payload::Null, Headers::None),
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
        pick: 0,
    };
    let share = |verdict| Action::Share { queue, verdict };
    let take = |max_records| Action::Take { queue, max_records };

    let actions = [
        publish(Protocol::Kafka),
        // The worker's job is not delivered again, and blocks its key.
        take(1),
        share(Verdict::Dead),
        Action::Ack {
            queue,
            verdict: Verdict::Retry,
            pick: 0,
        },
        // The worker's attempt counts, so this one is the last.
        share(Verdict::Retry),
        share(Verdict::Done),
        transact(),
        share(Verdict::Done),
        Action::EndTransaction(Ending::Abort),
        transact(),
        Action::EndTransaction(Ending::Commit),
        share(Verdict::Retry),
        Action::Restart { kill: true },
        share(Verdict::Done),
        publish(Protocol::Http),
        share(Verdict::Retry),
        Action::BackUpAndRestore,
        Action::FindJobs { queue },
        share(Verdict::Done),
        share(Verdict::Done),
        Action::Compact(None),
        share(Verdict::Done),
        share(Verdict::Done),
    ];
    let brokers = [1, 2, 3].into_iter().cycle();
    let operations = actions.into_iter().zip(brokers);
    operations
        .map(|(action, via)| Operation {
            topic: 0,
            via,
            action,
        })
        .collect()
}

impl Run {
    /// Resets or deletes a queue. A deleted one remembers which dead letters it has settled. The reset
    /// is left out if the topic has dead letters, because it would keep the redriven jobs.
    pub(super) async fn replay_share(
        &mut self,
        topic: usize,
        queue: usize,
        deletes: bool,
    ) -> Result<()> {
        let has_letters = !self.topics[topic + TOPICS].partitions.is_empty();
        if has_letters && !deletes {
            return Ok(());
        }
        self.ack_all(topic, queue).await?;
        let group = self.topics[topic].queues[queue].group.clone();
        let request = |partition| Request {
            group: group.clone(),
            ..self.request(topic, partition)
        };

        // A member joins and leaves, which makes the group a share group.
        let mut requests = vec![
            (Api::ShareGroupHeartbeat, request(0)),
            (
                Api::ShareGroupHeartbeat,
                Request {
                    generation: -1,
                    ..request(0)
                },
            ),
        ];
        if deletes {
            requests.push((Api::DeleteShareGroupOffsets, request(0)));
        } else {
            let partitions = 0..self.topics[topic].partitions.len();
            requests.extend(partitions.map(|it| (Api::AlterShareGroupOffsets, request(it))));
        }
        for (api, request) in requests {
            let code = self.kafka(api, &request).await?.code;
            ensure!(code == 0, "{api:?} returned error code {code}");
        }

        self.topics[topic].queues[queue].give_back_letters();
        self.topics[topic].queues[queue].clear();
        if deletes {
            self.topics[topic].queues[queue].pacing = [0, 0];
            self.topics[topic].queues[queue].fair = false;
            self.create_queue(topic, queue).await?;
            self.check_dead_letters(topic, queue).await?;
        }
        self.check_queue(topic, queue).await
    }

    /// Deletes a queue's progress, and sets `from`. Setting it again must skip nothing.
    pub(super) async fn start_from(
        &mut self,
        topic: usize,
        queue: usize,
        is_latest: bool,
    ) -> Result<()> {
        if !self.topics[topic + TOPICS].partitions.is_empty() {
            return Ok(());
        }
        self.replay_share(topic, queue, true).await?;

        let model = &self.topics[topic];
        let operation = format!("PATCH /groups/{}", model.queues[queue].group);
        let from = if is_latest { "latest" } else { "earliest" };
        let body = json!({"topic": model.name, "from": from});
        self.caller.call(self.via, &operation, &body).await?;
        if is_latest {
            let model = &mut self.topics[topic];
            let skipped = model.positions().into_iter();
            model.queues[queue].jobs = skipped.map(|at| (at, Job::Finished)).collect();
            self.reach("a queue starts at the latest record", true);
        }

        self.publish_keyless(topic, 1).await?;
        self.caller.call(self.via, &operation, &body).await?;
        self.check_queue(topic, queue).await
    }

    /// Acquires records in a new share session, and acknowledges each. Does nothing unless the
    /// topic has one partition, and Kafka has the verdict.
    pub(super) async fn share(
        &mut self,
        topic: usize,
        queue: usize,
        verdict: Verdict,
    ) -> Result<()> {
        if self.topics[topic].partitions.len() > 1 {
            return Ok(());
        }
        // Compaction may remove a job that waits for a retry.
        let verdict = if self.topics[topic].compact {
            Verdict::Done
        } else {
            verdict
        };
        let kind = match verdict {
            Verdict::Done => ACCEPT,
            Verdict::Retry => RELEASE,
            Verdict::Dead => REJECT,
            Verdict::Back | Verdict::Snooze => return Ok(()),
        };
        let model = &self.topics[topic];
        let group = model.queues[queue].group.clone();
        let path = format!("/admin/topics/{}", model.name);
        let described = self.caller.get(self.via, &path).await?;
        let id = described["id"].as_str().context("no id")?;
        let opening = ShareFetch {
            group: &group,
            partition: (id.parse()?, 0),
            epoch: 0,
            records_max: 10,
            acks: &[],
        };

        let must_deliver = model.must_deliver(queue);
        let mut next_broker = self.caller.rotation(self.via);
        let acquisition = until("the leader delivers an available job", async || {
            let mut kafka = self.caller.connect(next_broker()).await?;
            let fetched = opening.send(&mut kafka).await;
            let has_records = fetched.as_ref().is_ok_and(|it| !it.records.is_empty());
            let is_elsewhere = fetched.as_ref().is_ok_and(|it| it.fetch_code == NOT_LEADER);
            if !has_records && !is_elsewhere && !self.was_calm {
                return Ok(None);
            }

            let fetched = fetched?;
            let is_missing = must_deliver && !has_records;
            ensure!(
                (fetched.code, fetched.fetch_code, is_missing) == (0, 0, false),
                "{fetched:?}"
            );
            Ok(Some((kafka, fetched)))
        });
        let Some((mut kafka, fetched)) = acquisition.await? else {
            self.caller.await_health().await?;
            return self.adopt_lost_jobs(topic, queue).await;
        };

        let model = &mut self.topics[topic];
        for (&(offset, count), record) in fetched.records.iter().zip(fetched.contents) {
            let position = position_at(offset)?;
            model
                .deliver(queue, position, "", u64::try_from(count)?)
                .with_context(|| format!("record {offset} was acquired"))?;
            model.job(queue, position).check_kafka(record)?;
        }

        if !self.was_calm {
            self.adopt_lost_jobs(topic, queue).await?;
        }

        let mut epoch = 0;
        for (offset, count) in fetched.records {
            epoch += 1;
            let acks = [(offset, kind)];
            let request = ShareFetch {
                epoch,
                records_max: 0,
                acks: &acks,
                ..opening
            };
            let (position, attempt) = (position_at(offset)?, u64::try_from(count)?);
            let response = match epoch % 2 {
                0 => request.acknowledge(&mut kafka).await,
                _ => request.send(&mut kafka).await,
            };
            if !response
                .as_ref()
                .is_ok_and(|it| (it.code, it.acknowledge_code) == (0, 0))
            {
                ensure!(!self.was_calm, "{response:?}");
                drop(kafka);
                let finished = (verdict == Verdict::Done).then_some(position);
                return self.adopt_lost_session(topic, queue, finished).await;
            }

            let is_retried = verdict == Verdict::Retry && attempt < ATTEMPTS_MAX;
            let job = if is_retried {
                Job::Waiting {
                    next_attempt: attempt + 1,
                }
            } else {
                Job::Finished
            };
            // A share consumer never sees a receipt, so none is recorded as expired.
            self.topics[topic].queues[queue].jobs.insert(position, job);
            if !is_retried && verdict != Verdict::Done {
                let reason = if kind == REJECT { REJECTED } else { RELEASED };

                // A broker that stops meanwhile releases the session's other jobs.
                let mut is_broken = false;
                if !self.was_calm {
                    self.caller.await_health().await?;
                    epoch += 1;
                    let probe = ShareFetch {
                        epoch,
                        records_max: 0,
                        ..opening
                    };
                    is_broken = !probe.send(&mut kafka).await.is_ok_and(|it| it.code == 0);
                }
                let mut dead = vec![(position, attempt, reason)];
                if is_broken {
                    for job in self.finish_last_attempts(topic, queue).await? {
                        dead.push((job, ATTEMPTS_MAX, CLOSED));
                    }
                    self.adopt_lost_session(topic, queue, None).await?;
                }

                self.await_dead_letters(topic, queue, &dead).await?;
                if is_broken {
                    return Ok(());
                }
            }
        }
        self.reach("a share consumer acknowledges a job", must_deliver);
        self.check_queue(topic, queue).await
    }
}

/// Returns the position of the job that a share consumer of partition 0 gets at `offset`.
fn position_at(offset: i64) -> Result<Position> {
    let offset = usize::try_from(offset)?;
    Ok(match offset.checked_sub(1 << 62) {
        Some(rest) => (REDRIVEN + (rest >> 52), rest % (1 << 52)),
        None => (0, offset),
    })
}
