//! Operations on whole topics and on the cluster.

use super::applications::HOUR_MS;
use super::caller::{NO_BODY, until};
use super::operation::{Ending, Protocol, Verdict};
use super::record::{Headers, Key, Payload, Sample};
use super::run::{Run, TOPICS};
use super::settings::HUGE_BYTES_MAX;
use super::state::{Position, Queue, Topic, is_redriven};
use super::volumes::storage_key;
use anyhow::{Context, Result, ensure};
use pubsub_core::kafka::Api;
use pubsub_tests::cluster::await_condition::scaled;
use pubsub_tests::http::items;
use pubsub_tests::kafka::request::Request;
use pubsub_tests::kafka::transactions::Version;
use serde_json::{Value, json};
use std::time::Duration;
use tempfile::TempDir;

pub(super) const PARTITIONS_MAX: usize = 4;
/// How long a backup runs before the transaction that it waits for is ended.
const TRANSACTION_ENDS_AFTER: Duration = Duration::from_secs(2);
const TOPIC_ALREADY_EXISTS: i16 = 36;
const INVALID_PARTITIONS: i16 = 37;
pub(super) const POLICY_VIOLATION: i16 = 44;
/// The number of the backups' key, which no rotation of storage keys reaches.
const BACKUP_KEY: u8 = 200;

/// A directory with one backup.
pub(super) struct Backup {
    _parent: TempDir,
    /// The arguments that say where the backup is, and how to decrypt it.
    location: Vec<String>,
}

impl Backup {
    pub(super) fn arguments<'a>(&'a self, command: &'a str) -> Vec<&'a str> {
        let location = self.location.iter().map(String::as_str);
        [command].into_iter().chain(location).collect()
    }
}

impl Run {
    pub(super) fn path(&self, topic: usize) -> String {
        format!("/admin/topics/{}", self.topics[topic].name)
    }

    /// Waits until every broker's description of a topic matches the model, so that the next
    /// operation can go to any of them.
    pub(super) async fn await_metadata(&self, topic: usize) -> Result<()> {
        let Topic {
            partitions,
            compact,
            crc32c,
            allows_huge,
            segment_ms,
            validation,
            ..
        } = &self.topics[topic];
        let agrees = |found: Value| {
            let config = &found["config"];
            found["partition_count"] == partitions.len()
                && config["compact"] == *compact
                && (config["index_keys"] == true) == self.topics[topic].index_keys
                && config["validation"].as_str().unwrap_or("off") == validation.name()
                && config["schema"].is_null() == validation.is_default()
                && config["retention_ms"].is_null()
                && config["retention_groups"].is_null()
                && (config["follow_source_retention"] == true) == (topic >= TOPICS)
                && (config["partitioner"] == "murmur2") != *crc32c
                && config["value_format"] == if validation.is_default() { "auto" } else { "json" }
                // Do not compare `max_record_bytes` for a dead-letter topic, because brokers set
                // that limit themselves to fit the dead letters.
&& (topic >= TOPICS || (config["max_record_bytes"] == HUGE_BYTES_MAX) == *allows_huge)
                && config["kafka_settings"]["segment.ms"].as_str() == segment_ms.as_deref()
        };
        let path = self.path(topic);
        self.caller
            .everywhere(&path, |found| {
                if partitions.is_empty() {
                    found.status == 404
                } else {
                    agrees(found.json())
                }
            })
            .await
    }

    pub(super) async fn alter(&self, topic: usize, settings: Value) -> Result<()> {
        self.caller
            .call(self.via, &format!("PATCH {}", self.path(topic)), &settings)
            .await
            .map(drop)
    }

    pub(super) async fn create(
        &mut self,
        topic: usize,
        protocol: Protocol,
        partitions: usize,
        murmur2: bool,
    ) -> Result<()> {
        match protocol {
            Protocol::Http => {
                let body = json!({"name": self.topics[topic].name, "partitions": partitions, "rf": self.caller.replication_factor()});
                let (operation, body) = match partitions {
                    1 => ("POST /admin/topics?wait=ready", body),
                    _ => ("POST /admin/topics:batch", json!({"topics": [body]})),
                };
                self.caller.call(self.via, operation, &body).await?;
            }
            Protocol::Kafka => {
                let code = self
                    .kafka(Api::CreateTopics, &self.request(topic, partitions))
                    .await?
                    .code;
                ensure!(
                    [0, TOPIC_ALREADY_EXISTS].contains(&code),
                    "CreateTopics returned error code {code}"
                );
            }
        }
        self.topics[topic]
            .partitions
            .resize_with(partitions, Default::default);
        self.await_metadata(topic).await?;
        self.alter(topic, json!({"dedup_window_ms": HOUR_MS}))
            .await?;
        // With the other counts, searches must scan, and the feature level can stay low.
        self.topics[topic].index_keys = partitions.is_multiple_of(2);
        if self.topics[topic].index_keys {
            self.alter(topic, json!({"index_keys": true})).await?;
        }
        if !murmur2 {
            self.alter(topic, json!({"partitioner": "crc32c"})).await?;
            self.topics[topic].crc32c = true;
        }
        self.await_metadata(topic).await
    }

    /// Deletes a topic in the cluster, but not in the model. The response is not checked, because
    /// the request may be retried, and the retry fails if the first attempt already deleted the
    /// topic.
    async fn delete(&self, topic: usize, protocol: Protocol) -> Result<()> {
        let path = self.path(topic);
        match protocol {
            Protocol::Http => {
                _ = self
                    .caller
                    .send(self.via, &format!("DELETE {path}"), NO_BODY)
                    .await?
            }
            Protocol::Kafka => {
                _ = self
                    .kafka(Api::DeleteTopics, &self.request(topic, 0))
                    .await?;
            }
        }
        self.caller
            .everywhere(&path, |found| found.status == 404)
            .await
    }

    /// Deletes and recreates a topic. The new topic has no records, offsets, jobs or delayed
    /// records. Its queues keep their settings and dead letters, and those of unfinished redriven
    /// jobs are pending again.
    pub(super) async fn recreate(
        &mut self,
        topic: usize,
        protocol: Protocol,
        partitions: usize,
        murmur2: bool,
    ) -> Result<()> {
        let is_remembered = self.remembers_deletions().await?;
        self.delete(topic, protocol).await?;
        self.create_again(topic, protocol, (partitions, murmur2), is_remembered)
            .await
    }

    pub(super) async fn remembers_deletions(&self) -> Result<bool> {
        let listing = self.caller.get(self.via, "/admin/mirrors").await?;
        Ok(listing["feature_level"].as_u64() >= Some(10))
    }

    /// Creates a topic that the cluster has just deleted, but the model has not.
    pub(super) async fn create_again(
        &mut self,
        topic: usize,
        protocol: Protocol,
        (partitions, murmur2): (usize, bool),
        is_remembered: bool,
    ) -> Result<()> {
        self.delayed.take_if(|(target, ..)| *target == topic);
        self.followers.forget(topic);
        for queue in 0..2 {
            let has_letters = self.topics[topic].queues[queue].give_back_letters();
            self.reach("the topic of a redriven job is deleted", has_letters);
        }
        let model = &mut self.topics[topic];
        model.queues.iter_mut().for_each(Queue::clear);
        *model = Topic {
            name: model.name.clone(),
            queues: std::mem::take(&mut model.queues),
            ..Topic::default()
        };
        self.create(topic, protocol, partitions, murmur2).await?;
        self.commit_without(&[topic], is_remembered).await?;
        self.check_queue(topic, 0).await?;
        self.check_queue(topic, 1).await
    }

    pub(super) async fn add_partition(&mut self, topic: usize, protocol: Protocol) -> Result<()> {
        // Commit the open transaction first. Adding a partition can move a key to a different
        // partition. The queue keeps that key's jobs in order only if it can already see the older
        // jobs. It cannot see records in an open transaction.
        for partition in 0..self.topics[topic].partitions.len() {
            self.commit_if_open_in(topic, partition).await?;
        }
        let partitions = PARTITIONS_MAX.min(self.topics[topic].partitions.len() + 1);
        match protocol {
            Protocol::Http => self.alter(topic, json!({"partitions": partitions})).await?,
            Protocol::Kafka => {
                // Accept `INVALID_PARTITIONS`, which means that the request does not increase the
                // partition count. That happens on a retry, or if the topic already has
                // `PARTITIONS_MAX` partitions.
                let code = self
                    .kafka(Api::CreatePartitions, &self.request(topic, partitions))
                    .await?
                    .code;
                ensure!(
                    [0, INVALID_PARTITIONS].contains(&code),
                    "CreatePartitions returned error code {code}"
                );
            }
        }
        let model = &mut self.topics[topic];
        model.grown |= partitions > model.partitions.len();
        model.partitions.resize_with(partitions, Default::default);
        self.await_metadata(topic).await
    }

    /// Turns compaction on, and waits until it has removed a record. Compaction stays on during
    /// later operations.
    pub(super) async fn compact(&mut self, topic: usize, version: Option<Version>) -> Result<()> {
        if self.topics[topic].compact {
            return Ok(());
        }
        let sample = Sample(Key::Text, Payload::Text, Headers::None);
        let record = self.sample(sample);
        let partition = self.topics[topic].partition_for(&record, 0);
        self.commit_if_open_in(topic, partition).await?;
        let superseded = self.topics[topic].partitions[partition].records.len();
        // Publish three records with the same key, so that compaction removes the first. Two
        // records would not be enough, because compaction never processes the newest batch.
        for protocol in [Protocol::Kafka, Protocol::Http, Protocol::Kafka] {
            self.publish(topic, protocol, vec![record.clone()], 0)
                .await?;
        }
        if let Some(version) = version {
            self.transact(topic, version, &[sample], 0).await?;
            self.end_transaction(Ending::Abort).await?;
            let keyless = self.sample(Sample(Key::None, Payload::Text, Headers::None));
            self.publish(topic, Protocol::Http, vec![keyless], partition)
                .await?;
            self.transact(topic, version, &[sample], 0).await?;
            self.reach("a partition with an open transaction is compacted", true);
        }
        self.topics[topic].compact = true;
        self.retake_if_compacted(topic).await?;
        self.topics[topic].expires_tombstones = self.setup.tombstone_ms.is_some();
        self.topics[topic].mark_removable();

        let mut settings = json!({"compact": true});
        if std::mem::take(&mut self.topics[topic].index_keys) {
            settings["index_keys"] = false.into();
        }
        for (name, ms) in [
            ("delete.retention.ms", self.setup.tombstone_ms),
            ("max.compaction.lag.ms", self.setup.compaction_lag_ms),
        ] {
            if let Some(ms) = ms {
                settings["kafka_settings"][name] = ms.to_string().into();
            }
        }
        self.alter(topic, settings).await?;
        self.await_metadata(topic).await?;
        until("compaction removes a superseded record", async || {
            let found = self
                .read_http(topic, (partition, superseded), superseded + 1)
                .await?;
            ensure!(
                found.iter().all(|record| record["offset"] != superseded),
                "{superseded} is still there"
            );
            Ok(())
        })
        .await?;
        self.read(topic, Protocol::Kafka, (partition, superseded))
            .await
    }

    /// Sets a short retention time, so that retention deletes every record of a topic.
    pub(super) async fn trim(&mut self, topic: usize) -> Result<()> {
        self.alter(topic, json!({"retention_ms": short_retention_ms()?}))
            .await?;
        self.await_trimmed(topic).await
    }

    /// Waits until a short retention has deleted every record, and then removes that setting.
    pub(super) async fn await_trimmed(&mut self, topic: usize) -> Result<()> {
        let model = &mut self.topics[topic];
        model
            .partitions
            .iter_mut()
            .for_each(|log| log.start = log.records.len());
        let starts: Vec<_> = model.partitions.iter().map(|log| log.start).collect();
        self.await_starts(topic, &starts).await?;
        self.trim_dead_letters(topic).await?;
        self.alter(topic, json!({"retention_ms": null})).await?;
        self.await_metadata(topic).await?;

        for queue in 0..2 {
            // Acknowledge the jobs that are in flight. This must succeed even though retention has
            // deleted their records.
            self.ack_all(topic, queue).await?;
            let jobs = &mut self.topics[topic].queues[queue].jobs;
            jobs.retain(|position, _| is_redriven(*position));
        }
        Ok(())
    }

    /// Waits until a topic's short retention has deleted the dead letters that its queues no longer
    /// need, up to the first one that they do.
    async fn trim_dead_letters(&mut self, topic: usize) -> Result<()> {
        let (model, letters) = (&self.topics[topic], &self.topics[topic + TOPICS]);
        let is_settled = |position: Position| {
            let failed_in = letters.record(position).failed_in();
            model.queues.iter().any(|queue| {
                failed_in == Some((model.name.as_str(), queue.group.as_str()))
                    && queue.has_settled(position)
            })
        };

        let mut starts = Vec::new();
        for (partition, log) in letters.partitions.iter().enumerate() {
            let mut offsets = log.start..log.records.len();
            let first_needed = offsets.find(|offset| !is_settled((partition, *offset)));
            starts.push(first_needed.unwrap_or(log.records.len()));
        }
        let mut logs = letters.partitions.iter().zip(&starts);
        if logs.all(|(log, start)| log.start == *start) {
            return Ok(());
        }
        self.await_starts(topic + TOPICS, &starts).await?;
        self.reach("a dead letter follows the retention of its source", true);

        let logs = &mut self.topics[topic + TOPICS].partitions;
        for (log, start) in logs.iter_mut().zip(&starts) {
            log.start = *start;
        }
        let is_retained = |(partition, offset): &Position| *offset >= starts[*partition];
        for queue in &mut self.topics[topic].queues {
            queue.redriven.retain(is_retained);
            queue.discarded.retain(is_retained);
        }
        Ok(())
    }

    /// Waits until every replica's log starts at the offset of its partition.
    async fn await_starts(&self, topic: usize, starts: &[usize]) -> Result<()> {
        let path = format!("/replicas/{}", self.topics[topic].name);
        for broker in self.caller.cluster.ids() {
            until("every replica deletes the records", async || {
                let found = self.caller.get_at(broker, &path).await?.json();
                for (index, start) in starts.iter().enumerate() {
                    let partition = &found["partitions"][index];
                    let replicas = partition["replicas"].as_array().context("no replicas")?;
                    ensure!(
                        !replicas.contains(&json!(broker)) || partition["log_start"] == *start,
                        "broker {broker} does not start at {start}: {partition}"
                    );
                }
                Ok(())
            })
            .await?;
        }
        Ok(())
    }

    /// Sets `retention_groups`, and waits until each partition starts at the queue's first
    /// unfinished job. Does nothing if the queue may skip records, because it does so only when it
    /// reaches them.
    ///
    /// The first queue gives up finished records, and the second one outlasts a short age limit.
    pub(super) async fn trim_finished(&mut self, topic: usize, queue: usize) -> Result<()> {
        let model = &self.topics[topic];
        let unfinished = model.unfinished(queue);
        let mut starts = Vec::new();
        for (partition, log) in model.partitions.iter().enumerate() {
            let first = unfinished.iter().find(|position| position.0 == partition);
            starts.push(first.map_or(log.records.len(), |position| position.1));
        }
        let mut logs = model.partitions.iter().zip(&starts);
        let mut records = model
            .partitions
            .iter()
            .flat_map(|log| &log.records[log.start..]);
        let may_skip =
            model.compact || records.any(|it| !it.is_visible() || it.failed_in().is_some());
        if may_skip || logs.all(|(log, start)| log.start == *start) {
            return Ok(());
        }

        let mut settings = match queue {
            0 => json!({"keep_finished": false}),
            _ => json!({"retention_ms": short_retention_ms()?}),
        };
        settings["retention_groups"] = json!([model.queues[queue].group]);
        self.alter(topic, settings).await?;
        self.await_starts(topic, &starts).await?;
        self.trim_dead_letters(topic).await?;

        let forever = json!({"retention_groups": null, "retention_ms": null});
        self.alter(topic, forever).await?;
        self.await_metadata(topic).await?;

        for (partition, start) in starts.into_iter().enumerate() {
            self.advance_start(topic, partition, start).await?;
            self.read(topic, Protocol::Http, (partition, 0)).await?;
        }
        self.reach("retention deletes finished jobs", true);
        self.check_queue(topic, queue).await
    }

    /// Deletes the oldest records of a partition, up to an offset that the arbitrary number `pick`
    /// selects. Offsets in the middle of a batch are preferred. If `pick` is a multiple of 4,
    /// deletes all records of the partition.
    pub(super) async fn purge(
        &mut self,
        topic: usize,
        protocol: Protocol,
        pick: usize,
    ) -> Result<()> {
        let model = &self.topics[topic];
        let (inside, others): (Vec<_>, Vec<_>) =
            model
                .positions()
                .into_iter()
                .partition(|(partition, offset)| {
                    model.partitions[*partition].inside_batches.contains(offset)
                });
        let positions = if inside.is_empty() { others } else { inside };
        let Some(&(partition, offset)) = positions.get(pick % positions.len().max(1)) else {
            return Ok(());
        };
        let (offset, start) = match pick % 4 {
            0 => (-1, model.partitions[partition].records.len()),
            _ => (offset.try_into()?, offset),
        };
        if protocol == Protocol::Http {
            let body =
                json!({"partition": partition, "before_offset": (offset >= 0).then_some(offset)});
            let purged = self
                .caller
                .call(self.via, &format!("POST {}/purge", self.path(topic)), &body)
                .await?;
            ensure!(
                purged["partitions"] == json!([{"partition": partition, "log_start": start}]),
                "{purged}"
            );
        } else {
            let response = self
                .kafka(
                    Api::DeleteRecords,
                    &Request {
                        offset,
                        ..self.request(topic, partition)
                    },
                )
                .await?;
            let expected = if model.compact {
                (POLICY_VIOLATION, -1)
            } else {
                (0, start.try_into()?)
            };
            ensure!(
                (response.code, response.number) == expected,
                "DeleteRecords returned {response:?}, not {expected:?}"
            );
        }
        if protocol == Protocol::Http || !model.compact {
            self.advance_start(topic, partition, start).await?;
        }
        self.check_purged(topic, partition).await
    }

    pub(super) async fn check_purged(&mut self, topic: usize, partition: usize) -> Result<()> {
        // A follower that has left the ISR without knowing it still serves the deleted records.
        if !self.was_calm {
            let logs = self.topics[topic].partitions.iter();
            let starts: Vec<_> = logs.map(|log| log.start).collect();
            self.await_starts(topic, &starts).await?;
        }
        self.read(topic, Protocol::Http, (partition, 0)).await
    }

    /// Updates the model after the records of a partition below `start` were deleted.
    pub(super) async fn advance_start(
        &mut self,
        topic: usize,
        partition: usize,
        start: usize,
    ) -> Result<()> {
        self.topics[topic].partitions[partition].start = start;
        let is_deleted = |position: &Position| position.0 == partition && position.1 < start;
        for queue in 0..2 {
            for position in self.topics[topic].queues[queue]
                .in_flight()
                .into_iter()
                .filter(is_deleted)
            {
                self.ack(topic, queue, position, Verdict::Done).await?;
            }
            self.topics[topic].queues[queue]
                .jobs
                .retain(|position, _| !is_deleted(position));
        }
        Ok(())
    }

    pub(super) async fn restart(&mut self, kill: bool) -> Result<()> {
        self.caller.faults.restart(self.via, kill).await?;
        let in_flight = self
            .topics
            .iter()
            .flat_map(|topic| &topic.queues)
            .flat_map(Queue::in_flight)
            .count();
        self.restarts += 1;
        self.reach(
            "a broker restarts during a transaction",
            self.transaction.is_open(),
        );
        self.reach("a broker restarts while jobs are in flight", in_flight > 0);
        Ok(())
    }

    /// A majority must serve every partition that was in sync on three brokers.
    pub(super) async fn stop_all(&mut self, topic: usize, apart_ms: u64) -> Result<()> {
        if self.setup.brokers < 3 || self.caller.faults.corrupt_broker().is_some() {
            return Ok(());
        }
        self.settle_placement().await?;
        let name = &self.topics[topic].name;
        let path = format!("/replicas/{name}");
        let replicas = self.caller.get(self.via, &path).await?;
        let partitions = items(&replicas["partitions"]).iter().enumerate();
        let whole = partitions.filter(|(_, it)| items(&it["isr"]).len() >= 3);
        let whole = Vec::from_iter(whole.map(|(partition, _)| partition));

        let faults = &self.caller.faults;
        faults
            .stop_all(Duration::from_millis(apart_ms), self.via)
            .await?;
        let witness = self.caller.cluster.others(self.via)[0];
        let served = until("a majority serves after a clean stop", async || {
            let found = self.caller.get_at(witness, &path).await?.json();
            for partition in &whole {
                let entry = &found["partitions"][partition];
                let is_led = entry["leader"].is_u64() && entry["leader"] != self.via;
                ensure!(
                    is_led && !items(&entry["isr"]).contains(&json!(self.via)),
                    "{found}"
                );
            }
            ensure!(self.caller.get_at(witness, "/readyz").await?.status == 200);
            Ok(())
        });
        let served = served.await;

        faults.start_absent(self.via);
        self.restarts += 1;
        self.reach("a majority restarts after a clean stop", !whole.is_empty());
        served
    }

    /// Returns the topics that exist. A dead-letter topic is created with its first record.
    pub(super) fn existing_topics(&self) -> Vec<usize> {
        (0..self.topics.len())
            .filter(|topic| !self.topics[*topic].partitions.is_empty())
            .collect()
    }

    /// Finishes whatever the model could not predict in a backup or a mirror.
    pub(super) async fn prepare_for_copy(&mut self) -> Result<()> {
        // Wait for the pending delayed record if its partition's log may end in transaction
        // markers. A restore keeps those markers only if the record is delivered before the backup,
        // and the model cannot predict whether it will be.
        let is_uncertain = |(topic, partition, _): &(usize, usize, _)| {
            let model = &self.topics[*topic];
            let log = &self.topics[*topic].partitions[*partition];
            model.compact || log.visible_end() < log.records.len()
        };
        if self.delayed.as_ref().is_some_and(is_uncertain) {
            self.await_delayed().await?;
        }
        for (topic, queue) in (0..TOPICS).flat_map(|topic| [(topic, 0), (topic, 1)]) {
            for position in self.topics[topic].queues[queue].in_flight() {
                if self.topics[topic].may_skip(queue, position) {
                    self.ack(topic, queue, position, Verdict::Done).await?;
                }
            }
        }
        Ok(())
    }

    /// Takes a backup, deletes all topics and groups, and restores them. The state must be
    /// unchanged, except that jobs that were in flight are delivered again with the same attempt
    /// number.
    pub(super) async fn back_up_and_restore(&mut self) -> Result<()> {
        self.prepare_for_copy().await?;
        let backup = self.back_up_and_delete().await?;
        self.pubsub(&backup.arguments("restore")).await?;
        self.check_restored().await
    }

    fn new_backup(&self) -> Result<Backup> {
        let parent = tempfile::tempdir_in(self.caller.cluster.dir())?;
        let [directory, key] = ["backup", "key"].map(|it| parent.path().join(it));
        let mut location = vec![directory.display().to_string()];
        // A cluster with encryption at rest refuses a backup without a key.
        if self.setup.is_encrypted || self.storage_key > 0 {
            std::fs::write(&key, storage_key(BACKUP_KEY))?;
            location.push(format!("--key-file={}", key.display()));
        }
        Ok(Backup {
            _parent: parent,
            location,
        })
    }

    pub(super) async fn back_up_and_delete(&mut self) -> Result<Backup> {
        let backup = self.new_backup()?;
        let existing = self.existing_topics();
        let names = existing.iter().map(|it| self.topics[*it].name.clone());
        let queues = self.sqs_queues().into_iter().map(|it| it.name().to_owned());
        let names: Vec<String> = names.chain(queues).collect();
        let mut arguments = backup.arguments("backup");
        arguments.push("--report");
        arguments.extend(names.iter().flat_map(|name| ["--topic", name]));
        self.back_up(&arguments).await?;
        for topic in &existing {
            self.delete(*topic, Protocol::Http).await?;
        }
        self.delete_sqs_queues().await?;
        // Delete the queues' groups. Also delete the consumer group, unless the open transaction
        // has pending offsets for it, because such a group cannot be deleted.
        let readers = self.transaction.offsets.is_empty().then_some(&self.group);
        for group in self.topics[0]
            .queues
            .iter()
            .map(|queue| &queue.group)
            .chain(readers)
        {
            until("the group is deleted", async || {
                let response = self
                    .caller
                    .send(self.via, &format!("DELETE /groups/{group}"), NO_BODY)
                    .await?;
                ensure!([200, 404].contains(&response.status), "{response}");
                Ok(())
            })
            .await?;
        }
        Ok(backup)
    }

    pub(super) async fn check_restored(&mut self) -> Result<()> {
        for topic in self.existing_topics() {
            self.followers.forget(topic);
            self.await_metadata(topic).await?;
            self.restored(topic);
        }
        self.commit_without(&[0, 1], false).await?;
        self.await_delayed().await?;
        for topic in 0..TOPICS {
            self.retake_if_compacted(topic).await?;
            self.check_scheduled(topic).await?;
            self.check_dead_letters(topic, 0).await?;
            self.look_up(topic).await?;
            let situations = [
                "a keyed publish is repeated after a restore",
                "a delayed keyed publish is repeated after a restore",
            ];
            self.repeat_copied_keys(topic, situations).await?;
        }
        self.read_all().await.context("after the restore")
    }

    /// Runs a backup, and ends the open transaction meanwhile. The backup must then have the
    /// records behind it.
    async fn back_up(&mut self, arguments: &[&str]) -> Result<()> {
        if !self.transaction.is_open() {
            return self.pubsub(arguments).await.map(drop);
        }

        // The model does not know whether the backup reads the offsets before they are committed.
        let ending = if self.transaction.offsets.is_empty() {
            Ending::Commit
        } else {
            Ending::Abort
        };
        let (caller, via) = (self.caller.clone(), self.via);
        let (outcome, ended) = tokio::join!(caller.pubsub(via, arguments), async {
            tokio::time::sleep(TRANSACTION_ENDS_AFTER).await;
            self.end_transaction(ending).await
        });
        ended?;

        let warnings = self.repeat_after_fault(outcome, arguments).await?;
        let has_waited = warnings.contains("waiting for an open transaction");
        self.reach("a backup waits for a transaction", has_waited);
        Ok(())
    }

    fn restored(&mut self, topic: usize) {
        let model = &mut self.topics[topic];
        model.forget_uncopied_keys();
        // A backup of a partition ends before the first record of the open transaction. Later
        // records are not restored, even if they do not belong to the transaction.
        for log in &mut model.partitions {
            let end = log.visible_end();
            log.records.truncate(end);
            log.inside_batches.retain(|offset| *offset < end);
        }
        let has_hidden = model
            .partitions
            .iter()
            .any(|log| log.visible().count() < log.records.len() - log.start);
        let has_kafka = model
            .positions()
            .into_iter()
            .any(|position| model.record(position).origin == Protocol::Kafka);
        model.queues.iter_mut().for_each(Queue::return_in_flight);
        let has_scheduled = !model.scheduled.is_empty();
        let has_redriven = model.queues.iter().any(|queue| !queue.redriven.is_empty());
        let has_open = model.queues.iter().any(Queue::has_waiting);
        let has_huge = model
            .positions()
            .into_iter()
            .any(|position| model.record(position).is_huge());
        let has_metadata = model
            .commits
            .values()
            .any(|(_, metadata)| !metadata.is_empty());
        let is_cut = model
            .partitions
            .iter()
            .any(|log| log.inside_batches.contains(&log.start));
        self.reach("a log that starts inside a batch is restored", is_cut);
        self.reach("a pending delayed record is restored", has_scheduled);
        self.reach(
            "a queue with redriven dead letters is restored",
            has_redriven,
        );
        self.reach("a record above 4 MiB is restored", has_huge);
        self.reach("an offset with metadata is restored", has_metadata);
        self.reach("a log with ended transactions is restored", has_hidden);
        self.reach("a Kafka record is restored", has_kafka);
        self.reach("a queue with open jobs is restored", has_open);
    }

    /// Runs a command. If a fault interrupts it, runs it again, as the manual says. Returns the
    /// warnings of both runs.
    pub(super) async fn pubsub(&self, arguments: &[&str]) -> Result<String> {
        let outcome = self.caller.pubsub(self.via, arguments).await;
        self.repeat_after_fault(outcome, arguments).await
    }

    async fn repeat_after_fault(
        &self,
        outcome: Result<String>,
        arguments: &[&str],
    ) -> Result<String> {
        let failure = match outcome {
            Err(failure) if !self.was_calm => failure,
            outcome => return outcome,
        };

        self.await_health().await?;
        let warnings = self.caller.pubsub(self.via, arguments).await?;
        Ok(format!("{failure}{warnings}"))
    }
}

/// Returns a retention time of one second, not less. A retention check that starts with this setting
/// may still be running when the next test operation publishes records. Those records must be too
/// new for that check to delete.
pub(super) fn short_retention_ms() -> Result<u64> {
    Ok(scaled(Duration::from_secs(1)).as_millis().try_into()?)
}
