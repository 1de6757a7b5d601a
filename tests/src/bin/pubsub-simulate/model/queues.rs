//! The work queue operations of the model-based test: taking jobs, acknowledging them, and checking
//! their dead letters.

use super::applications::HOUR_MS;
use super::caller::until;
use super::operation::{Protocol, Verdict};
use super::record::Expected;
use super::run::{ATTEMPTS_MAX, Run, TOPICS};
use super::state::{Job, Position, REDRIVEN, is_redriven, number, position_of};
use anyhow::{Context, Result, bail, ensure};
use pubsub_core::group::work::REPLAY_HEADER;
use pubsub_tests::http::items;
use serde_json::{Value, json};

const REASON: &str = "it failed";

impl Run {
    /// The acknowledgement timeout is so long that no job times out during a run.
    pub(super) async fn create_queue(&self, topic: usize, queue: usize) -> Result<()> {
        let model = &self.topics[topic];
        let operation = format!("PATCH /groups/{}", model.queues[queue].group);
        let settings =
            json!({"topic": model.name, "max_attempts": ATTEMPTS_MAX, "ack_wait_ms": HOUR_MS});
        self.caller
            .call(self.via, &operation, &settings)
            .await
            .map(drop)
    }

    /// Adds the topic and group of a queue to `fields`, and returns the result as a request body.
    pub(super) fn of_queue(&self, topic: usize, queue: usize, mut fields: Value) -> Value {
        fields["topic"] = self.topics[topic].name.as_str().into();
        fields["group_id"] = self.topics[topic].queues[queue].group.as_str().into();
        fields
    }

    pub(super) async fn take(
        &mut self,
        topic: usize,
        queue: usize,
        max_records: u32,
    ) -> Result<()> {
        let source = json!({"topic": self.topics[topic].name});
        self.take_from(source, &[topic], queue, max_records).await
    }

    /// Takes jobs from what `body` names. They must belong to one of `topics`.
    pub(super) async fn take_from(
        &mut self,
        mut body: Value,
        topics: &[usize],
        queue: usize,
        max_records: u32,
    ) -> Result<()> {
        let must_deliver = |run: &Self| topics.iter().any(|it| run.topics[*it].must_deliver(queue));
        body["group_id"] = json!(self.topics[topics[0]].queues[queue].group);
        body["max_records"] = json!(max_records);
        body["timeout_ms"] = json!(if must_deliver(self) { 1_000 } else { 0 });

        let taken = until("an available job is delivered", async || {
            let taken = self.take_once(&body, topics, queue).await;
            if let Ok(taken) = &taken {
                ensure!(
                    !items(&taken["records"]).is_empty() || !must_deliver(self),
                    "{taken}"
                );
            }
            Ok(taken)
        });
        let taken = taken.await??;
        ensure!(
            items(&taken["records"]).len() <= max_records.try_into()?,
            "too many records: {taken}"
        );
        Ok(())
    }

    async fn take_once(&mut self, body: &Value, topics: &[usize], queue: usize) -> Result<Value> {
        let failures = self.caller.failures();
        let taken = self.caller.call_once(self.via, "POST /take", body).await?;
        let taken = taken.unwrap_or_default();
        let jobs_of = |topic: &usize| self.topics[*topic].queues[queue].jobs.clone();
        let known_jobs: Vec<_> = topics.iter().map(jobs_of).collect();
        for job in items(&taken["records"]) {
            let topic = self.topic_among(topics, &taken)?;
            let position = position_of(job)?;
            self.receive(topic, queue, position, job)
                .with_context(|| format!("job {position:?} was delivered"))?;
        }

        // A broker repeats a take that its coordinator has not answered, so even a success can
        // leave jobs in flight that nobody has.
        let has_failed = self.caller.failures() > failures;
        if has_failed {
            self.caller.await_health().await?;
        }
        if has_failed || !self.was_calm {
            for (&topic, known) in topics.iter().zip(known_jobs) {
                // A superseded job that this response seems to have skipped may be in a lost one.
                let jobs = &mut self.topics[topic].queues[queue].jobs;
                let skipped: Vec<_> = jobs
                    .extract_if(.., |at, job| {
                        *job == Job::Finished && !known.contains_key(at)
                    })
                    .collect();
                self.adopt_lost_jobs(topic, queue).await?;

                let jobs = &mut self.topics[topic].queues[queue].jobs;
                for (position, job) in skipped {
                    jobs.entry(position).or_insert(job);
                }
            }
        }
        Ok(taken)
    }

    fn receive(
        &mut self,
        topic: usize,
        queue: usize,
        position: Position,
        job: &Value,
    ) -> Result<()> {
        let model = &mut self.topics[topic];
        let receipt = job["receipt"].as_str().context("no receipt")?;
        ensure!(
            self.receipts.insert((topic, queue, receipt.to_owned())),
            "the receipt {receipt} is not new"
        );
        model.deliver(
            queue,
            position,
            receipt,
            job["attempt"].as_u64().context("no attempt")?,
        )?;
        if !is_redriven(position) {
            model.partitions[position.0].records[position.1].learn_time(job);
        }
        let record = model.job(queue, position);
        record.check_http(job)?;
        let replay = model.queues[queue]
            .replayed
            .get(&position)
            .map(u64::to_string);
        ensure!(
            // A dead letter keeps the header, and so does a record that is published from one.
            job["headers"][REPLAY_HEADER] == json!(replay)
                || model.has_lost_end
                || (replay.is_none() && record.failed_in().is_some()),
            "its replay is not {replay:?}: {}",
            job["headers"]
        );
        let is_foreign = record
            .failed_in()
            .is_some_and(|(origin, _)| origin != model.name);
        self.reach("a replayed job is delivered", replay.is_some());
        self.reach("a redriven job is delivered", is_redriven(position));
        self.reach(
            "a job with the dead-letter headers of another topic is delivered",
            is_foreign,
        );
        Ok(())
    }

    pub(super) async fn ack_one(
        &mut self,
        topic: usize,
        queue: usize,
        verdict: Verdict,
        pick: usize,
    ) -> Result<()> {
        let in_flight = self.topics[topic].queues[queue].in_flight();
        let Some(&position) = in_flight.get(pick % in_flight.len().max(1)) else {
            return Ok(());
        };
        // In a compacted topic, the model cannot always predict the effect of retrying a job,
        // because the effect depends on when compaction runs. A superseded record may be removed
        // before it is redelivered. The coordinator may then also forget the record's key, so that
        // the record no longer blocks the next record with that key. Acknowledge such jobs as done
        // instead.
        let model = &self.topics[topic];
        let is_uncertain = (model.may_skip(queue, position) || model.is_blocked(queue, position))
            && verdict != Verdict::Dead;
        self.ack(
            topic,
            queue,
            position,
            if is_uncertain { Verdict::Done } else { verdict },
        )
        .await?;
        self.retake_if_compacted(topic).await
    }

    /// If the topic is compacted, takes all jobs that are waiting for a retry. Otherwise the next
    /// publish could supersede their records, and the model could not predict whether those jobs
    /// are delivered again.
    pub(super) async fn retake_if_compacted(&mut self, topic: usize) -> Result<()> {
        for queue in 0..2 {
            while self.topics[topic].compact && self.topics[topic].must_redeliver(queue) {
                ensure!(
                    self.topics[topic].must_deliver(queue),
                    "a job waits for a retry behind its own key"
                );
                self.take(topic, queue, 10).await?;
            }
        }
        Ok(())
    }

    pub(super) async fn ack(
        &mut self,
        topic: usize,
        queue: usize,
        position: Position,
        verdict: Verdict,
    ) -> Result<()> {
        let Job::InFlight { receipt, attempt } =
            self.topics[topic].queues[queue].jobs[&position].clone()
        else {
            bail!("{position:?} is not in flight")
        };
        let (fields, next_attempt) = match verdict {
            Verdict::Done => (json!({"done": [receipt]}), None),
            Verdict::Back => (json!({"back": [receipt]}), Some(attempt)),
            Verdict::Snooze => (
                json!({"snooze": [receipt], "snooze_ms": HOUR_MS}),
                Some(attempt),
            ),
            Verdict::Dead => (json!({"dead": [receipt], "reason": REASON}), None),
            Verdict::Retry => (
                json!({"retry": [receipt], "reason": REASON, "delay_ms": 0}),
                (attempt < ATTEMPTS_MAX).then_some(attempt + 1),
            ),
        };
        self.report(topic, queue, fields).await?;
        if verdict == Verdict::Snooze {
            let model = &self.topics[topic];
            let operation = format!("POST /groups/{}/retry", model.queues[queue].group);
            let body = json!({"topic": model.name});
            self.caller.call(self.via, &operation, &body).await?;
        }
        let job = next_attempt.map_or(Job::Finished, |next_attempt| Job::Waiting { next_attempt });
        self.topics[topic].queues[queue].set(position, job);
        if next_attempt.is_none() && verdict != Verdict::Done {
            let written = self
                .await_dead_letters(topic, queue, &[(position, attempt, REASON)])
                .await;
            written.with_context(|| format!("the dead letter of job {position:?}"))?;
        }
        Ok(())
    }

    /// Sends a worker's verdicts. A failed attempt may have used the receipts already, which later
    /// checks of the queue decide.
    pub(super) async fn report(&self, topic: usize, queue: usize, verdicts: Value) -> Result<()> {
        let failures = self.caller.failures();
        let body = self.of_queue(topic, queue, verdicts);
        let response = self.caller.send(self.via, "POST /ack", &body).await?;
        let is_repeat =
            self.caller.failures() > failures && response.json()["code"] == "RECEIPT_EXPIRED";
        ensure!(response.status == 200 || is_repeat, "{response}");
        Ok(())
    }

    pub(super) async fn await_dead_letters(
        &mut self,
        topic: usize,
        queue: usize,
        jobs: &[(Position, u64, &str)],
    ) -> Result<()> {
        // Until then, a deposed coordinator may still write a duplicate.
        self.caller.faults.calm().await;
        self.check_queue(topic, queue).await?;

        let mut missing: Vec<_> = jobs.iter().map(|(job, ..)| *job).collect();
        while let Some(&next) = missing.first() {
            for found in self.new_dead_letters(topic, queue, next).await? {
                let offset = &found["headers"]["dead-letter-offset"];
                let model = &self.topics[topic];
                let dead = jobs
                    .iter()
                    .find(|(job, ..)| *offset == origin_of(model.job(queue, *job), *job)[1]);
                let dead = *dead.with_context(|| format!("unexpected dead letter {found}"))?;
                self.append_dead_letter(topic, queue, dead, &found)?;
                missing.retain(|job| *job != dead.0);
            }
        }
        Ok(())
    }

    /// Waits for new records in the partition that gets the dead letter of `job`.
    async fn new_dead_letters(
        &mut self,
        topic: usize,
        queue: usize,
        job: Position,
    ) -> Result<Vec<Value>> {
        let model = &self.topics[topic];
        let letters = topic + TOPICS;
        let record = model.job(queue, job).clone();
        let partitions = model.partitions.len();

        if self.topics[letters].partitions.is_empty() {
            self.topics[letters]
                .partitions
                .resize_with(partitions, Default::default);
            self.await_metadata(letters).await?;
        }
        let count = self.topics[letters].partitions.len();
        let origin = job.0 % REDRIVEN;
        let partition = self.topics[topic].partition_of_copy(&record, origin, count);
        // If compaction has removed the record, its dead letter has no key.
        let keyless = if record.removable {
            origin % count
        } else {
            partition
        };
        let partition = until("a dead letter is written", async || {
            for partition in [partition, keyless] {
                let known = self.topics[letters].partitions[partition].records.len();
                if self.kafka_end(letters, partition).await? > known {
                    return Ok(partition);
                }
            }
            bail!("partition {partition} has no new record")
        })
        .await?;
        let found = self.read_new(letters, partition).await?;
        ensure!(!found.is_empty(), "the new dead letters are not readable");
        Ok(found)
    }

    fn append_dead_letter(
        &mut self,
        topic: usize,
        queue: usize,
        (job, attempts, reason): (Position, u64, &str),
        found: &Value,
    ) -> Result<()> {
        let model = &self.topics[topic];
        let letters = topic + TOPICS;
        let record = model.job(queue, job).clone();
        let [partition, offset, published_ms] = origin_of(&record, job);
        let history = [
            ("group", model.queues[queue].group.clone()),
            ("topic", model.name.clone()),
            ("partition", partition),
            ("offset", offset),
            ("attempts", attempts.to_string()),
            ("reason", reason.to_owned()),
            ("published-ms", published_ms),
        ];
        if record.removable && found["headers"]["dead-letter-compacted"] == "true" {
            let mut notice = Expected::from_http(
                json!({"key": null, "value": null, "headers": found["headers"]}),
            );
            notice.kafka.value = Some(b"null".to_vec());
            self.append(letters, notice, found)?;
        } else {
            let id = found["headers"]["dead-letter-id"]
                .as_str()
                .context("no dead-letter-id")?;
            let history = [&history[..], &[("id", id.to_owned())]].concat();
            self.append(letters, record.dead_letter(&history), found)?;
            self.reach(
                "a Kafka record is dead-lettered",
                record.origin == Protocol::Kafka,
            );
        }
        Ok(())
    }

    /// Acknowledges jobs with expired receipts. If a job at the same partition and offset is in
    /// flight again, the broker must reject the receipt. In all other cases, the broker may accept
    /// it as a harmless duplicate.
    pub(super) async fn ack_expired(&mut self, topic: usize, queue: usize) -> Result<()> {
        let model = &self.topics[topic].queues[queue];
        let state = |position| model.jobs.get(position);
        // Leave out jobs that are waiting for a retry. The broker still accepts the latest receipt
        // of such a job, so that receipt has not really expired.
        let expired = model
            .expired
            .iter()
            .filter(|(position, _)| !matches!(state(position), Some(Job::Waiting { .. })));
        let (receipts, in_flight): (Vec<_>, Vec<_>) = expired
            .map(|(position, receipt)| {
                (
                    receipt,
                    matches!(state(position), Some(Job::InFlight { .. })),
                )
            })
            .unzip();
        if receipts.is_empty() {
            return Ok(());
        }
        let body = self.of_queue(topic, queue, json!({"done": receipts}));
        let response = self.caller.send(self.via, "POST /ack", &body).await?;
        let found = response.json();
        ensure!(
            response.status == 200 || found["code"] == "RECEIPT_EXPIRED",
            "{response}"
        );
        for (receipt, _) in receipts
            .iter()
            .zip(&in_flight)
            .filter(|(_, in_flight)| **in_flight)
        {
            ensure!(
                items(&found["refused"]).contains(&json!(receipt)),
                "{receipt} was accepted: {response}"
            );
        }
        self.reach(
            "an old receipt names a job in flight",
            in_flight.contains(&true),
        );
        self.check_queue(topic, queue).await
    }

    pub(super) async fn ack_all(&mut self, topic: usize, queue: usize) -> Result<()> {
        let model = &mut self.topics[topic].queues[queue];
        let mut receipts = Vec::new();
        for position in model.in_flight() {
            if let Job::InFlight { receipt, .. } = &model.jobs[&position] {
                receipts.push(receipt.clone());
            }
            model.set(position, Job::Finished);
        }

        if receipts.is_empty() {
            return Ok(());
        }
        self.report(topic, queue, json!({"done": receipts})).await
    }

    pub(super) async fn reset(
        &mut self,
        topic: usize,
        queue: usize,
        to_latest: bool,
    ) -> Result<()> {
        self.ack_all(topic, queue).await?;
        let model = &mut self.topics[topic];
        let skipped = model.skipped_by_reset(queue, to_latest);
        let body =
            json!({"topic": model.name, "to": if to_latest { "latest" } else { "earliest" }});
        let queue = &mut model.queues[queue];
        self.caller
            .call(
                self.via,
                &format!("POST /groups/{}/reset", queue.group),
                &body,
            )
            .await?;
        queue.reset(skipped);
        Ok(())
    }

    /// Takes and acknowledges jobs until the queue is empty. Fails if the broker delivers a job
    /// that the model does not expect.
    pub(super) async fn drain(&mut self, topic: usize, queue: usize) -> Result<()> {
        loop {
            self.ack_all(topic, queue).await?;
            self.take(topic, queue, 100).await?;
            let model = &self.topics[topic];
            if model.queues[queue].in_flight().is_empty() && !model.must_deliver(queue) {
                return Ok(());
            }
        }
    }

    /// Waits until a queue's description matches the model, and no dead letter is still being
    /// written.
    pub(super) async fn check_queue(&self, topic: usize, queue: usize) -> Result<()> {
        let model = &self.topics[topic];
        let in_flight = model.queues[queue].in_flight().len();
        let (least, greatest) = model.queue_lag(queue);
        until(
            &format!(
                "{} should have {in_flight} jobs in flight, and lag {least} to {greatest}",
                model.name
            ),
            async || {
                let group = self
                    .caller
                    .get(self.via, &format!("/groups/{}", model.queues[queue].group))
                    .await?;
                let rows = |list| {
                    items(&group[list])
                        .iter()
                        .filter(|row| row["topic"] == model.name)
                };
                let work = rows("work")
                    .next()
                    .with_context(|| format!("no settings in {group}"))?;
                let lag = rows("partitions")
                    .map(|row| number(&row["lag"]))
                    .sum::<Result<usize>>()?;
                let counts = ["out", "dying", "max_attempts"].map(|name| work[name].clone());
                ensure!(
                    counts == [json!(in_flight), json!(0), json!(ATTEMPTS_MAX)],
                    "{group}"
                );
                ensure!(work["fair"] == model.queues[queue].fair, "{group}");
                let pacing = json!([work["rate_limit"], work["backoff_jitter_percent"]]);
                ensure!(pacing == json!(model.queues[queue].pacing), "{group}");
                ensure!(
                    (least..=greatest).contains(&lag),
                    "its lag is {lag}: {group}"
                );
                self.check_jobs(topic, queue).await
            },
        )
        .await
    }
}

/// Returns the partition, the offset and the publish time in the dead letter of a job. A redriven job
/// keeps those of its original record.
fn origin_of(record: &Expected, job: Position) -> [String; 3] {
    if !is_redriven(job) {
        return [
            job.0.to_string(),
            job.1.to_string(),
            record.appended_ms.to_string(),
        ];
    }
    ["partition", "offset", "published-ms"].map(|name| {
        let header = record.http["headers"][format!("dead-letter-{name}")].as_str();
        header.unwrap_or_default().to_owned()
    })
}
