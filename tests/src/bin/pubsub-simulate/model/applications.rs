//! The model test's operations for deduplication, pending delayed records, key lookup, pausing a
//! queue, listing unfinished jobs, and redriving dead letters.

use super::caller::{NO_BODY, until};
use super::operation::Protocol;
use super::record::Sample;
use super::run::{Run, TOPICS};
use super::state::{Job, Position, REDRIVEN, Topic, number, position_of};
use anyhow::{Context, Result, ensure};
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use pubsub_tests::http::Answer;
use pubsub_tests::http::items;
use serde_json::{Value, json};
use std::collections::BTreeSet;

/// One hour, in milliseconds. It is longer than any run, so no idempotency key expires during a
/// run, and no record with this delay becomes due.
pub(super) const HOUR_MS: u64 = 3_600_000;

/// A publish with an idempotency key.
#[derive(Clone)]
pub(super) struct Keyed {
    key: String,
    partition: usize,
    body: Value,
    /// The `offset`, `id` and `due_ms` fields of the first response. An immediate publish has an
    /// offset, and a delayed publish has an id and a due time.
    first: [Value; 3],
    delay_ms: u64,
    /// The number of broker restarts in the run before this publish.
    restarts: usize,
    /// Whether a mirror has copied the record, and so keeps the key even if the record is removed.
    was_mirrored: bool,
    /// Whether the topic was restored or promoted since the publish.
    is_copied: bool,
}

impl Topic {
    /// Returns whether a publish is still pending, or neither retention nor a purge has deleted it.
    fn retains(&self, keyed: &Keyed) -> bool {
        match &keyed.first {
            [_, Value::String(id), _] => self.scheduled.contains_key(id),
            [offset, ..] => number(offset).is_ok_and(|it| !self.is_deleted((keyed.partition, it))),
        }
    }

    /// Returns whether a backup or a mirror would get the key of a publish now.
    fn exports(&self, keyed: &Keyed) -> bool {
        let is_removable = |offset| self.record((keyed.partition, offset)).removable;
        self.retains(keyed) && !number(&keyed.first[0]).is_ok_and(is_removable)
    }

    fn retain_keys(&mut self, is_kept: impl Fn(&Self, &Keyed) -> bool) {
        let mut all = std::mem::take(&mut self.keyed);
        all.retain(|keyed| is_kept(self, keyed));
        self.keyed = all;
    }

    /// Notes that the topic's mirror has caught up.
    pub(super) fn note_mirrored_keys(&mut self) {
        for index in 0..self.keyed.len() {
            let is_exported = self.exports(&self.keyed[index]);
            self.keyed[index].was_mirrored |= is_exported;
        }
    }

    /// Forgets the keys that a restored or promoted topic may lack. The worker starts after the last
    /// restore, so no key was mirrored before one.
    pub(super) fn forget_uncopied_keys(&mut self) {
        self.retain_keys(|topic, keyed| keyed.was_mirrored || topic.exports(keyed));
        for keyed in &mut self.keyed {
            keyed.is_copied = true;
        }
    }
}

fn result_of(response: &Value) -> [Value; 3] {
    ["offset", "id", "due_ms"].map(|field| response[field].clone())
}

impl Run {
    async fn send_keyed(&self, topic: usize, keyed: &Keyed, body: &Value) -> Result<Answer> {
        let Keyed {
            key,
            partition,
            delay_ms,
            ..
        } = keyed;
        let name = &self.topics[topic].name;
        let operation =
            format!("POST /topics/{name}/publish?partition={partition}&delay_ms={delay_ms}");
        let content = self.caller.content(body).with("Idempotency-Key", key);
        self.caller
            .send_idempotent(self.via, &operation, content)
            .await
    }

    /// Publishes a record with a new idempotency key, either now or with a delay that outlasts the
    /// run.
    pub(super) async fn publish_keyed(
        &mut self,
        topic: usize,
        sample: Sample,
        is_delayed: bool,
        pick: usize,
    ) -> Result<()> {
        let record = self.sample(sample).over(Protocol::Http);
        let partition = self.topics[topic].partition_for(&record, pick);
        let mut keyed = Keyed {
            key: uuid::Uuid::new_v4().to_string(),
            partition,
            body: record.http.clone(),
            first: Default::default(),
            delay_ms: if is_delayed { HOUR_MS } else { 0 },
            restarts: self.restarts,
            was_mirrored: false,
            is_copied: false,
        };
        let response = self.send_keyed(topic, &keyed, &keyed.body).await?;
        ensure!(
            response.status == if is_delayed { 202 } else { 200 },
            "{response}"
        );
        let response = response.json();
        keyed.first = result_of(&response);
        self.topics[topic].keyed.push(keyed);
        if is_delayed {
            let id = response["id"].as_str().context("no id")?.to_owned();
            self.topics[topic].scheduled.insert(id, record);
            return Ok(());
        }
        let position = (partition, number(&response["offset"])?);
        self.append_batch(topic, position, vec![record])?;
        self.read_first_time(topic, position).await
    }

    /// Repeats every publish that had an idempotency key, and also reuses each key for a different
    /// record. Neither request may store a record.
    pub(super) async fn repeat_keyed(&mut self, topic: usize) -> Result<()> {
        // A replica that copies a log does not learn the keys of records that are gone.
        if self.was_ever_disturbed {
            self.topics[topic].retain_keys(Topic::retains);
        }

        let model = &self.topics[topic];
        for keyed in &model.keyed {
            let repeat = self.send_keyed(topic, keyed, &keyed.body).await?;
            let found = repeat.json();
            // A copy knows the id and the due time only from the pending record. During a fault, it
            // may warn that it could not look for that.
            let is_unchecked = !self.was_calm && repeat.text().contains("could not check");
            let is_unknown =
                keyed.is_copied && keyed.delay_ms > 0 && (is_unchecked || !model.retains(keyed));
            ensure!(
                found["duplicate"] == true && (is_unknown || result_of(&found) == keyed.first),
                "no duplicate of {:?}: {repeat}",
                keyed.first
            );
            let elsewhere = Keyed {
                key: keyed.key.clone(),
                partition: (keyed.partition + 1) % model.partitions.len(),
                body: json!({"value": "another record"}),
                first: Default::default(),
                ..*keyed
            };
            let reused = self.send_keyed(topic, &elsewhere, &elsewhere.body).await?;
            ensure!(
                reused.json()["code"] == "IDEMPOTENCY_KEY_REUSED",
                "{reused}"
            );
        }
        let has_restarted = model
            .keyed
            .iter()
            .any(|keyed| keyed.restarts < self.restarts);
        self.reach("a keyed publish is repeated after a restart", has_restarted);
        self.check_scheduled(topic).await
    }

    /// Repeats the keyed publishes in a restored or promoted topic. The situations are for an
    /// immediate and for a delayed one.
    pub(super) async fn repeat_copied_keys(
        &mut self,
        topic: usize,
        situations: [&'static str; 2],
    ) -> Result<()> {
        self.repeat_keyed(topic).await?;
        for (situation, delay_ms) in situations.into_iter().zip([0, HOUR_MS]) {
            let mut all = self.topics[topic].keyed.iter();
            let is_reached = all.any(|keyed| keyed.delay_ms == delay_ms);
            self.reach(situation, is_reached);
        }
        Ok(())
    }

    pub(super) async fn check_scheduled(&self, topic: usize) -> Result<()> {
        let model = &self.topics[topic];
        let page = self
            .caller
            .get(self.via, &format!("/topics/{}/delayed", model.name))
            .await?;
        let count = model.scheduled.len();
        ensure!(
            page["count"] == count && items(&page["records"]).len() == count,
            "not {count}: {page}"
        );
        for found in items(&page["records"]) {
            let expected = found["id"].as_str().and_then(|id| model.scheduled.get(id));
            expected
                .with_context(|| format!("{found} was not scheduled"))?
                .check_http(found)?;
        }
        Ok(())
    }

    pub(super) async fn cancel_scheduled(&mut self, topic: usize) -> Result<()> {
        self.check_scheduled(topic).await?;
        let model = &mut self.topics[topic];
        let Some((id, _)) = model.scheduled.pop_first() else {
            return Ok(());
        };
        let operation = format!("DELETE /topics/{}/delayed/{id}", model.name);
        // Accept status 404 too. If the first attempt cancelled the record but its response was
        // lost, the retry finds no such record.
        let response = self.caller.send(self.via, &operation, NO_BODY).await?;
        ensure!(
            response.json()["cancelled"] == 1 || response.status == 404,
            "{response}"
        );
        self.check_scheduled(topic).await
    }

    pub(super) async fn cancel_all_scheduled(&mut self, topic: usize) -> Result<()> {
        let operation = format!("DELETE /topics/{}/delayed", self.topics[topic].name);
        self.caller.call(self.via, &operation, NO_BODY).await?;
        self.topics[topic].scheduled.clear();
        self.check_scheduled(topic).await
    }

    /// Runs a key lookup for every key that the topic has had.
    pub(super) async fn look_up(&mut self, topic: usize) -> Result<()> {
        let records = self.topics[topic]
            .partitions
            .iter()
            .flat_map(|log| &log.records);
        let mut keys: BTreeSet<_> = records.filter_map(|it| it.kafka.key.clone()).collect();
        keys.insert(b"never used".to_vec());

        for key in keys.into_iter().map(Some) {
            let model = &self.topics[topic];
            let encoded = URL_SAFE_NO_PAD.encode(key.as_deref().unwrap_or_default());
            let operation = format!(
                "GET /topics/{}/keys/{encoded}?key_encoding=base64",
                model.name
            );
            let response = self.caller.send(self.via, &operation, NO_BODY).await?;
            if !model.compact {
                ensure!(response.status == 409, "{response}");
                return Ok(());
            }
            let newest = model.newest(key.as_deref());
            let Some(position) =
                newest.filter(|newest| model.record(*newest).kafka.value.is_some())
            else {
                // Once a tombstone is gone, a lookup finds what the key left in another partition,
                // or in a mirror that missed the tombstone.
                let found = response.json();
                let is_leftover = model.expires_tombstones
                    && response.status == 200
                    && newest.is_some_and(|(partition, _)| {
                        found["partition"] != partition || model.may_lack_tombstones
                    });
                ensure!(
                    found["code"] == "KEY_NOT_FOUND" || is_leftover,
                    "a deleted key is back: {response}"
                );
                continue;
            };
            let found = response.json();
            ensure!(
                response.status == 200 && position_of(&found)? == position,
                "not {position:?}: {response}"
            );
            model.record(position).check_http(&found)?;
            let is_kafka = model.record(position).origin == Protocol::Kafka;
            self.reach("a Kafka record is looked up", is_kafka);
        }
        Ok(())
    }

    /// Pauses a queue, checks that it delivers nothing and reports no backlog, and resumes it.
    pub(super) async fn pause(&mut self, topic: usize, queue: usize) -> Result<()> {
        let model = &self.topics[topic];
        let name = &model.name;
        let group = &model.queues[queue].group;
        let patch = format!("PATCH /groups/{group}");
        self.caller
            .call(self.via, &patch, &json!({"topic": name, "paused": true}))
            .await?;
        let take = json!({"topic": name, "group_id": group, "timeout_ms": 50});
        let taken = self.caller.call(self.via, "POST /take", &take).await?;
        ensure!(
            items(&taken["records"]).is_empty(),
            "a paused queue delivered {taken}"
        );
        let lag = self
            .caller
            .get(self.via, &format!("/groups/{group}/lag?topic={name}"))
            .await?;
        ensure!(lag["paused"] == true && lag["backlog"] == 0, "{lag}");
        self.caller
            .call(self.via, &patch, &json!({"topic": name, "paused": false}))
            .await?;
        self.reach(
            "a queue with available jobs is paused",
            self.topics[topic].must_deliver(queue),
        );
        Ok(())
    }

    /// Compares the broker's list of a queue's unfinished jobs, and the queue's total lag, with the
    /// model.
    pub(super) async fn check_jobs(&self, topic: usize, queue: usize) -> Result<()> {
        let model = &self.topics[topic];
        let name = &model.name;
        let group = &model.queues[queue].group;
        let page = self
            .caller
            .get(
                self.via,
                &format!("/groups/{group}/jobs?topic={name}&limit=1000"),
            )
            .await?;
        let mut in_flight = Vec::new();
        for found in items(&page["jobs"]) {
            let position = position_of(found)?;
            match model.queues[queue].jobs.get(&position) {
                Some(Job::InFlight { attempt, .. }) => {
                    ensure!(
                        found["state"] == "in_flight" && found["attempts"] == *attempt,
                        "{found}"
                    );
                    in_flight.push(position);
                }
                Some(Job::Waiting { .. }) => ensure!(found["state"] == "waiting", "{found}"),
                // The model considers this job finished, so the broker may list it only if its
                // record was deleted. The broker might not drop such a job until the next `/take`
                // request.
                _ => ensure!(model.is_deleted(position), "{found} is not open"),
            }
        }
        ensure!(in_flight == model.queues[queue].in_flight(), "{page}");
        let lag = self
            .caller
            .get(self.via, &format!("/groups/{group}/lag?topic={name}"))
            .await?;
        let (least, greatest) = model.queue_lag(queue);
        ensure!(
            (least..=greatest).contains(&number(&lag["lag"])?),
            "not {least} to {greatest}: {lag}"
        );
        Ok(())
    }

    /// Redrives the queue's newest dead letter. Then requests a redrive of all dead letters that
    /// are already redriven, and checks that none is redriven twice.
    pub(super) async fn redrive(&mut self, topic: usize, queue: usize) -> Result<()> {
        let pending = self.check_dead_letters(topic, queue).await?;
        let model = &self.topics[topic];
        let letters = &self.topics[topic + TOPICS];
        let name = model.name.clone();
        let group = model.queues[queue].group.clone();
        let operation = format!("POST /groups/{group}/redrive");
        let request = |positions: &BTreeSet<Position>| {
            let ids = positions
                .iter()
                .map(|(partition, offset)| json!({"partition": partition, "offset": offset}));
            json!({"topic": name, "dead_letters": ids.collect::<Vec<_>>()})
        };
        let newest = pending
            .into_iter()
            .max_by_key(|position| letters.record(*position).sequence);
        let Some(position) = newest else {
            return Ok(());
        };
        let letter = letters.record(position).clone();
        let body = request(&[position].into());
        let headers = &letter.http["headers"];
        let is_skipped =
            headers["dead-letter-compacted"] == "true" || (letter.is_huge() && !model.allows_huge);
        let job = ["partition", "offset", "published-ms", "id"]
            .map(|name| &headers[format!("dead-letter-{name}")]);
        let job = format!("{job:?}");
        let response = self.caller.send(self.via, &operation, &body).await?;
        if is_skipped {
            ensure!(items(&response.json()["skipped"]).len() == 1, "{response}");
            return Ok(());
        }
        ensure!(response.status == 200, "{response}");
        self.finish_redrive(&operation, body, response.json())
            .await?;
        self.topics[topic].queues[queue].redriven.insert(position);
        // The broker may have written more than one dead letter for the same failed job. Only the
        // first redrive for that job adds one.
        let is_first = self.topics[topic].queues[queue].redriven_jobs.insert(job);
        self.reach("a repeated dead letter is redriven", !is_first);
        if is_first {
            let is_kafka = letter.origin == Protocol::Kafka;
            self.reach("a Kafka record is redriven", is_kafka);
            let returned = &mut self.topics[topic].queues[queue].returned;
            returned.insert((REDRIVEN + position.0, position.1), letter);
        }
        let all = &self.topics[topic].queues[queue].redriven;
        let body = request(all);
        let first = self.caller.call(self.via, &operation, &body).await?;
        let (redriven, already_redriven) = self.finish_redrive(&operation, body, first).await?;
        ensure!(
            (redriven, already_redriven) == (0, all.len()),
            "a repeated redrive of {all:?} returned {redriven}, and passed {already_redriven}"
        );

        // The other queue of the topic must not notice the redrive.
        self.check_queue(topic, 0).await?;
        self.check_queue(topic, 1).await
    }

    /// Continues a redrive from its first response until none has a `next`, as after a fault. Returns
    /// the sums of `redriven` and of `already_redriven`.
    pub(super) async fn finish_redrive(
        &self,
        operation: &str,
        mut body: Value,
        mut response: Value,
    ) -> Result<(usize, usize)> {
        let (mut redriven, mut already_redriven) = (0, 0);
        loop {
            redriven += number(&response["redriven"])?;
            already_redriven += number(&response["already_redriven"])?;
            let Some(next) = response["next"].as_str() else {
                return Ok((redriven, already_redriven));
            };
            body["after"] = json!(next);
            response = self.caller.call(self.via, operation, &body).await?;
        }
    }

    /// Checks the list of a queue's dead letters, and that its status counts the same ones.
    pub(super) async fn check_dead_letter_count(&self, topic: usize, queue: usize) -> Result<()> {
        let expected = self.check_dead_letters(topic, queue).await?.len();
        let model = &self.topics[topic];
        let path = format!("/groups/{}", model.queues[queue].group);
        until(&format!("{expected} pending dead letters"), async || {
            let group = self.caller.get(self.via, &path).await?;
            let is_counted = |work: &Value| {
                work["topic"] == model.name
                    && work["pending_dead_letters"] == expected
                    && work["pending_dead_letters_partial"].is_null()
            };
            ensure!(items(&group["work"]).iter().any(is_counted), "{group}");
            Ok(())
        })
        .await
    }

    /// Compares the list of a queue's dead letters with the model, and returns those that are
    /// neither redriven nor discarded.
    pub(super) async fn check_dead_letters(
        &self,
        topic: usize,
        queue: usize,
    ) -> Result<Vec<Position>> {
        let model = &self.topics[topic];
        let letters = &self.topics[topic + TOPICS];
        let name = model.name.as_str();
        let queue = &model.queues[queue];
        let mut expected = letters.positions();
        expected.retain(|position| {
            letters.record(*position).failed_in() == Some((name, &queue.group))
                && !queue.redriven.contains(position)
                && !queue.discarded.contains(position)
        });
        let mut listed = Vec::new();
        let mut after = Some(String::new());
        while let Some(cursor) = after {
            let path = format!("/groups/{}/dead-letters?topic={name}{cursor}", queue.group);
            let page = self.caller.get(self.via, &path).await?;
            for found in items(&page["dead_letters"]) {
                let position = position_of(found)?;
                ensure!(
                    expected.contains(&position),
                    "{position:?} is not among {expected:?}"
                );
                letters.record(position).check_http(found)?;
                listed.push(position);
            }
            after = page["next"].as_str().map(|next| format!("&after={next}"));
        }
        ensure!(
            listed == expected,
            "the dead letters are {listed:?}, not {expected:?}"
        );
        Ok(expected)
    }
}
