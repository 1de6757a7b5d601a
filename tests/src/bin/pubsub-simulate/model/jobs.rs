//! The model test's operations that look up, cancel and pace jobs and discard dead letters, and the
//! scripted sequence that combines them with snoozing, previews, a restart, a restore and retention by groups.

use super::operation::{Action, Meanwhile, Operation, Proposed, Protocol, Verdict};
use super::record::{Headers, Key, Payload, Sample};
use super::run::Run;
use super::state::{Job, is_redriven};
use anyhow::{Result, ensure};
use serde_json::json;

pub(super) fn script() -> Vec<Operation> {
    let queue = 0;
    let publish = |protocol, keys: &[Key]| Action::Publish {
        protocol,
        samples: keys
            .iter()
            .map(|key| Sample(*key, Payload::Json, Headers::Text))
            .collect(),
        pick: 0,
    };
    let take = |max_records| Action::Take { queue, max_records };
    let cancel = |pick| Action::Cancel { queue, pick };
    let snooze = Action::Ack {
        queue,
        verdict: Verdict::Snooze,
        pick: 0,
    };
    let previewed = |proposed, kills| Action::Previewed {
        queue,
        proposed,
        meanwhile: Meanwhile {
            samples: vec![Sample(Key::None, Payload::Json, Headers::Text)],
            kills,
        },
    };

    let actions = [
        publish(Protocol::Http, &[Key::Text; 5]),
        Action::Pace { queue },
        Action::ToggleFair { queue },
        Action::FindJobs { queue },
        take(1),
        // Cancel a job that is blocked, one that is snoozed, and one that is in flight.
        cancel(1),
        snooze.clone(),
        Action::FindJobs { queue },
        cancel(0),
        take(1),
        cancel(0),
        take(1),
        snooze,
        Action::Restart { kill: true },
        Action::FindJobs { queue },
        take(1),
        // Cancel a job that the coordinator may not have seen yet.
        publish(Protocol::Kafka, &[Key::None, Key::Binary, Key::Binary]),
        cancel(3),
        take(1),
        Action::Ack {
            queue,
            verdict: Verdict::Dead,
            pick: 0,
        },
        Action::Discard { queue },
        previewed(Proposed::Replay { pick: 0 }, true),
        Action::BackUpAndRestore,
        Action::FindJobs { queue },
        take(10),
        previewed(Proposed::Replay { pick: 0 }, false),
        // This finds nothing to redrive, unless the restore has forgotten the discard.
        Action::Redrive { queue },
        // Cancelled and dead-lettered jobs count as finished. Later jobs must be kept.
        Action::TrimFinished { queue },
        Action::FindJobs { queue },
        previewed(Proposed::Reset { to_latest: true }, true),
        previewed(Proposed::Purge { pick: 0 }, true),
        previewed(Proposed::Filter, true),
        publish(Protocol::Http, &[Key::Text; 3]),
        Action::Commit {
            protocol: Protocol::Kafka,
            pick: 0,
        },
        previewed(Proposed::DeleteGroup, true),
        previewed(Proposed::CancelDelayed, true),
        previewed(Proposed::Trim, true),
        previewed(Proposed::DeleteTopic, true),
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
    /// Compares the state and the record of each job with the model. In a compacted topic, the
    /// model does not know which records are still in the log, so nothing is compared.
    pub(super) async fn find_jobs(&self, topic: usize, queue: usize) -> Result<()> {
        let model = &self.topics[topic];
        if model.compact {
            return Ok(());
        }

        let unfinished = model.unfinished(queue);
        let redriven = model.queues[queue].returned.keys().copied();
        for position in model.positions().into_iter().chain(redriven) {
            let states: &[&str] = match model.queues[queue].jobs.get(&position) {
                Some(Job::Finished) => &["finished"],
                Some(Job::InFlight { .. }) => &["in_flight"],
                // A restore forgets a first delivery.
                Some(Job::Waiting { next_attempt: 1 }) => &["waiting", "pending"],
                Some(Job::Waiting { .. }) => &["waiting"],
                None if unfinished.contains(&position) => &["pending", "blocked"],
                None => continue,
            };

            let path = format!(
                "/groups/{}/jobs/{}/{}?topic={}",
                model.queues[queue].group, position.0, position.1, model.name
            );
            let found = self.caller.get(self.via, &path).await?;

            ensure!(
                states.iter().any(|state| found["state"] == *state),
                "not {states:?}: {found}"
            );
            if !is_redriven(position) || found["state"] != "finished" {
                model.job(queue, position).check_http(&found["record"])?;
            }
        }
        Ok(())
    }

    /// Cancels a job. If it is in flight, its worker then reports it as dead, which must not write
    /// a dead letter.
    pub(super) async fn cancel_job(
        &mut self,
        topic: usize,
        queue: usize,
        pick: usize,
    ) -> Result<()> {
        let model = &self.topics[topic];
        let unfinished = model.unfinished(queue);
        let Some(&position) = unfinished.get(pick % unfinished.len().max(1)) else {
            return Ok(());
        };

        let operation = format!("POST /groups/{}/cancel", model.queues[queue].group);
        let jobs = json!([{"partition": position.0, "offset": position.1}]);
        let body = json!({"topic": model.name, "jobs": jobs});
        let failures = self.caller.failures();
        let response = self.caller.call(self.via, &operation, &body).await?;

        if let Some(Job::InFlight { receipt, .. }) = model.queues[queue].jobs.get(&position) {
            let is_repeat = self.caller.failures() > failures;
            ensure!(response["in_flight"] == 1 || is_repeat, "{response}");
            self.report(topic, queue, json!({"dead": [receipt]}))
                .await?;
        }
        self.topics[topic].queues[queue].set(position, Job::Finished);
        self.topics[topic].queues[queue].cancelled.insert(position);
        self.check_queue(topic, queue).await
    }

    pub(super) async fn discard(&mut self, topic: usize, queue: usize) -> Result<()> {
        let pending = self.check_dead_letters(topic, queue).await?;
        if pending.is_empty() {
            return Ok(());
        }
        self.reach("a dead letter is discarded", true);

        let model = &self.topics[topic];
        let operation = format!("POST /groups/{}/discard", model.queues[queue].group);
        let ids: Vec<_> = pending
            .iter()
            .map(|(partition, offset)| json!({"partition": partition, "offset": offset}))
            .collect();
        let body = json!({"topic": model.name, "dead_letters": ids});
        self.caller.call(self.via, &operation, &body).await?;

        self.topics[topic].queues[queue].discarded.extend(pending);
        self.check_dead_letters(topic, queue).await.map(drop)
    }

    pub(super) async fn toggle_fair(&mut self, topic: usize, queue: usize) -> Result<()> {
        let model = &mut self.topics[topic];
        let own = &mut model.queues[queue];
        own.fair = !own.fair;

        let operation = format!("PATCH /groups/{}", own.group);
        let body = json!({"topic": model.name, "fair": own.fair});
        self.caller.call(self.via, &operation, &body).await?;
        self.check_queue(topic, queue).await
    }

    pub(super) async fn pace(&mut self, topic: usize, queue: usize) -> Result<()> {
        let model = &mut self.topics[topic];
        let [rate, jitter] = [1_000, 50];
        model.queues[queue].pacing = [rate, jitter];

        let operation = format!("PATCH /groups/{}", model.queues[queue].group);
        let body =
            json!({"topic": model.name, "rate_limit": rate, "backoff_jitter_percent": jitter});
        self.caller.call(self.via, &operation, &body).await?;
        self.check_queue(topic, queue).await
    }
}
