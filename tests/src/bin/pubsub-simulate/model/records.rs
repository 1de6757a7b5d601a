//! The model test's operations that publish and read records.

use super::caller::until;
use super::operation::Protocol;
use super::record::{Expected, Sample};
use super::run::{Run, TOPICS};
use super::state::{Position, number, position_of};
use anyhow::{Context, Result, bail, ensure};
use pubsub_core::kafka::Api;
use pubsub_core::wire::formats::INVALID_VALUE;
use pubsub_tests::http::items;
use pubsub_tests::kafka::batch::{Producer, encode};
use pubsub_tests::kafka::request::Request;
use serde_json::{Value, json};
use uuid::Uuid;

const INVALID_RECORD: i16 = 87;

/// The response to a batch.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Published {
    At(usize),
    Invalid,
}

impl Published {
    /// Returns the offset of a batch that must not be rejected.
    pub(super) fn accepted(self) -> Result<usize> {
        match self {
            Self::At(offset) => Ok(offset),
            Self::Invalid => bail!("the batch was rejected as invalid"),
        }
    }
}

impl Run {
    pub(super) fn sample(&self, sample: Sample) -> Expected {
        sample.record(&self.topics[0].name, &self.topics[0].queues[0].group)
    }

    /// Publishes the records, with one batch for each partition that they belong to. Uses an
    /// idempotent producer, so that a retry stores no duplicates.
    pub(super) async fn publish(
        &mut self,
        topic: usize,
        protocol: Protocol,
        records: Vec<Expected>,
        pick: usize,
    ) -> Result<()> {
        for partition in 0..self.topics[topic].partitions.len() {
            let batch = records
                .iter()
                .filter(|record| self.topics[topic].partition_for(record, pick) == partition);
            let batch: Vec<_> = batch.map(|record| record.over(protocol)).collect();
            if batch.is_empty() {
                continue;
            }
            if self.is_refused(topic, protocol, partition, &batch).await? {
                continue;
            }
            let published = self.send_batch(topic, protocol, partition, &batch, None);
            let published = published.await?;
            if self.rejects(topic, &batch) {
                ensure!(
                    published == Published::Invalid,
                    "an invalid batch was stored"
                );
                self.reach("an invalid batch is rejected", true);
                continue;
            }
            let offset = published.accepted()?;
            self.append_batch(topic, (partition, offset), batch)?;
            self.read_first_time(topic, (partition, offset)).await?;
        }
        Ok(())
    }

    /// Publishes without deduplication. If the outcome is unknown, the next record's offset decides
    /// it. Until there is one, a replica that has the record can still become leader and commit it.
    pub(super) async fn publish_once(
        &mut self,
        topic: usize,
        sample: Sample,
        pick: usize,
    ) -> Result<()> {
        let record = self.sample(sample).over(Protocol::Http);
        let model = &self.topics[topic];
        let partition = model.partition_for(&record, pick);
        let operation = format!("POST /topics/{}/publish?partition={partition}", model.name);

        let end = model.partitions[partition].records.len();

        let response = self
            .caller
            .call_once(self.via, &operation, &record.http)
            .await?;
        let batch = vec![record];
        let offset = match &response {
            Some(response) => number(&response["offset"])?,
            None => self
                .publish_http(topic, partition, &batch, None)
                .await?
                .accepted()?,
        };
        if response.is_none() && offset > end {
            self.reach("a publish with an unknown outcome was stored", true);
            self.append_batch(topic, (partition, end), batch.clone())?;
        } else {
            self.reach(
                "a publish with an unknown outcome was not stored",
                response.is_none(),
            );
        }

        self.append_batch(topic, (partition, offset), batch)?;
        self.read_first_time(topic, (partition, end)).await
    }

    pub(super) fn append_batch(
        &mut self,
        topic: usize,
        (partition, offset): Position,
        batch: Vec<Expected>,
    ) -> Result<()> {
        let model = &mut self.topics[topic];
        let end = model.partitions[partition].records.len();
        ensure!(
            offset == end,
            "the batch for partition {partition} got offset {offset}, not {end}"
        );
        model.partitions[partition]
            .inside_batches
            .extend(end + 1..end + batch.len());
        batch
            .into_iter()
            .for_each(|record| model.append(partition, record));
        Ok(())
    }

    /// Reads the newly visible records of a partition, and stores their append times in the model.
    /// `from` is the partition and the start offset.
    pub(super) async fn read_first_time(&mut self, topic: usize, from: Position) -> Result<()> {
        let found = self
            .read_http(
                topic,
                from,
                self.topics[topic].partitions[from.0].visible_end(),
            )
            .await?;
        let offsets = self.check_records(topic, from, &found)?;
        for (offset, found) in offsets.iter().zip(&found) {
            self.topics[topic].partitions[from.0].records[*offset].learn_time(found);
        }
        self.check_end(topic, from, &offsets).await
    }

    /// Sends the first batch of an idempotent producer: of `producer`, or else of a new one.
    pub(super) async fn send_batch(
        &self,
        topic: usize,
        protocol: Protocol,
        partition: usize,
        batch: &[Expected],
        producer: Option<i64>,
    ) -> Result<Published> {
        match protocol {
            Protocol::Http => self.publish_http(topic, partition, batch, producer).await,
            Protocol::Kafka => self.publish_kafka(topic, partition, batch, producer).await,
        }
    }

    async fn publish_http(
        &self,
        topic: usize,
        partition: usize,
        batch: &[Expected],
        producer: Option<i64>,
    ) -> Result<Published> {
        let records: Vec<_> = batch.iter().map(|record| &record.http).collect();
        let content = self.caller.content(&json!({"records": records}));
        let producer =
            producer.map_or_else(Uuid::new_v4, |id| Uuid::from_u64_pair(0, id.unsigned_abs()));
        let content = content
            .with("Producer-Id", &producer.to_string())
            .with("Producer-Epoch", "0")
            .with("Producer-Seq", "0");
        let operation = format!(
            "POST /topics/{}/publish?partition={partition}",
            self.topics[topic].name
        );
        let response = self
            .caller
            .send_idempotent(self.via, &operation, content)
            .await?;
        if response.status == 422 && response.json()["detail"][0]["type"] == INVALID_VALUE {
            return Ok(Published::Invalid);
        }
        ensure!(response.status == 200, "{response}");
        number(&response.json()["results"][0]["offset"]).map(Published::At)
    }

    async fn publish_kafka(
        &self,
        topic: usize,
        partition: usize,
        batch: &[Expected],
        producer: Option<i64>,
    ) -> Result<Published> {
        let records: Vec<_> = batch.iter().map(|record| record.kafka.clone()).collect();
        let producer = Producer {
            id: producer.unwrap_or_else(|| rand::random_range(1..i64::MAX)),
            epoch: 0,
            sequence: 0,
        };
        let request = Request {
            batch: encode(&records, Some(producer)),
            ..self.request(topic, partition)
        };
        let response = self.kafka(Api::Produce, &request).await?;
        if response.code == INVALID_RECORD {
            return Ok(Published::Invalid);
        }
        ensure!(
            response.code == 0,
            "Produce returned error code {}",
            response.code
        );
        Ok(Published::At(response.number.try_into()?))
    }

    /// Adds a record to the model. `found` is the record as the broker returned it, and provides
    /// the partition, the offset and the append time.
    pub(super) fn append(
        &mut self,
        topic: usize,
        mut record: Expected,
        found: &Value,
    ) -> Result<()> {
        let topic = &mut self.topics[topic];
        let (partition, offset) = position_of(found)?;
        let end = topic.partitions[partition].records.len();
        ensure!(
            offset == end,
            "the next record of {}/{partition} is {offset}, not {end}",
            topic.name
        );
        record.appended_ms = found["ts_ms"].as_i64().context("no ts_ms")?;
        record
            .check_http(found)
            .with_context(|| format!("new record {}/{partition}@{offset}", topic.name))?;
        topic.append(partition, record);
        Ok(())
    }

    /// Waits until a broker has appended records by itself, such as dead letters or delayed
    /// records, and returns those records. There may be several, because a dead letter can be
    /// written more than once.
    pub(super) async fn read_new(&self, topic: usize, partition: usize) -> Result<Vec<Value>> {
        let known = self.topics[topic].partitions[partition].records.len();
        let end = until("a new record", async || {
            let end = self.kafka_end(topic, partition).await?;
            ensure!(
                end > known,
                "{}/{partition} still ends at {end}",
                self.topics[topic].name
            );
            Ok(end)
        });
        self.read_http(topic, (partition, known), end.await?).await
    }

    /// Returns the end of a partition. As in Kafka, a leader that was replaced without knowing it
    /// reports an old end to a client that names no leader epoch.
    pub(super) async fn kafka_end(&self, topic: usize, partition: usize) -> Result<usize> {
        let model = &self.topics[topic];
        let known = model.partitions[partition].records.len();
        until("the end includes all acknowledged records", async || {
            let found = self.list_end(topic, partition).await;
            if let Ok(end) = found {
                let name = &model.name;
                ensure!(
                    self.was_calm || end >= known,
                    "{name}/{partition} ends at {end}, not {known}"
                );
            }
            Ok(found)
        })
        .await?
    }

    async fn list_end(&self, topic: usize, partition: usize) -> Result<usize> {
        let response = self
            .kafka(Api::ListOffsets, &self.request(topic, partition))
            .await?;
        ensure!(
            response.code == 0,
            "ListOffsets returned error code {}",
            response.code
        );
        Ok(response.number.try_into()?)
    }

    pub(super) async fn delay(
        &mut self,
        topic: usize,
        sample: Sample,
        delay_ms: u64,
        pick: usize,
    ) -> Result<()> {
        let record = self.sample(sample).over(Protocol::Http);
        let partition = self.topics[topic].partition_for(&record, pick);
        // Commit any open transaction first. Records after the start of an open transaction cannot
        // be read, and the test must read the delayed record to check that it was stored only once.
        self.commit_if_open_in(topic, partition).await?;
        let name = &self.topics[topic].name;
        let operation =
            format!("POST /topics/{name}/publish?partition={partition}&delay_ms={delay_ms}");
        let due_ms = match self
            .caller
            .call_once(self.via, &operation, &record.http)
            .await?
        {
            Some(response) => response["due_ms"].as_i64().context("no due_ms")?,
            None => {
                self.caller.await_health().await?;
                self.await_deliveries(topic).await?;
                let known = self.topics[topic].partitions[partition].records.len();
                if self.kafka_end(topic, partition).await? == known {
                    return Ok(());
                }
                0
            }
        };
        self.delayed = Some((
            topic,
            partition,
            Expected {
                appended_ms: due_ms,
                ..record
            },
        ));
        Ok(())
    }

    /// Waits until only those delayed records are pending whose delay outlasts the run.
    async fn await_deliveries(&self, topic: usize) -> Result<()> {
        until("the delivery is recorded", async || {
            self.check_scheduled(topic).await
        })
        .await
    }

    pub(super) async fn await_delayed(&mut self) -> Result<()> {
        let Some((topic, partition, record)) = self.delayed.take() else {
            return Ok(());
        };
        self.read_new(topic, partition)
            .await
            .context("the delayed record")?;
        self.await_deliveries(topic).await?;
        let found = self.read_new(topic, partition).await?;
        ensure!(
            found.len() == 1,
            "the delayed record was stored {} times",
            found.len()
        );
        for found in found {
            // The record must not be stored before it is due. Allow a tolerance of 50 ms, because
            // the broker measures the delay on its monotonic clock, and rounds both the due time
            // and the append time.
            let earliest_ms = record.appended_ms - 50;
            ensure!(
                found["ts_ms"].as_i64() >= Some(earliest_ms),
                "due at {}: {found}",
                record.appended_ms
            );
            self.append(topic, record.clone(), &found)?;
        }
        Ok(())
    }

    pub(super) async fn republish(
        &mut self,
        topic: usize,
        protocol: Protocol,
        to: usize,
    ) -> Result<()> {
        let letters = &self.topics[topic + TOPICS];
        let records = letters
            .positions()
            .into_iter()
            .map(|position| letters.record(position));
        // Skip records of the maximum size. With the dead-letter headers added, they are too large
        // to publish.
        let newest = records
            .filter(|record| !record.is_large())
            .max_by_key(|record| record.sequence);
        self.publish(to, protocol, newest.into_iter().cloned().collect(), 0)
            .await
    }

    /// Reads one partition of the topic and one of its dead-letter topic. `pick` selects the
    /// partitions and the start offsets.
    pub(super) async fn read_some(
        &self,
        topic: usize,
        protocol: Protocol,
        pick: usize,
    ) -> Result<()> {
        for topic in [topic, topic + TOPICS] {
            if let Some(position) = self.topics[topic].pick(pick) {
                self.read(topic, protocol, position).await?;
            }
        }
        Ok(())
    }

    pub(super) async fn read_all(&self) -> Result<()> {
        for (index, topic) in self.topics.iter().enumerate() {
            for (partition, log) in topic.partitions.iter().enumerate() {
                let end = self.kafka_end(index, partition).await?;
                let expected = log.records.len();
                ensure!(
                    end == expected,
                    "{}/{partition} ends at {end}, not {expected}",
                    topic.name
                );
                self.read(index, Protocol::Http, (partition, 0)).await?;
                self.read(index, Protocol::Kafka, (partition, log.start))
                    .await?;
            }
        }
        Ok(())
    }

    /// Reads a partition from the offset `from` to its end, and compares the records with the
    /// model.
    pub(super) async fn read(
        &self,
        topic: usize,
        protocol: Protocol,
        (partition, from): Position,
    ) -> Result<()> {
        let offsets = match protocol {
            Protocol::Http => {
                let end = self.topics[topic].partitions[partition].visible_end();
                let found = self.read_http(topic, (partition, from), end).await?;
                self.check_records(topic, (partition, from), &found)?
            }
            Protocol::Kafka => self.read_kafka(topic, (partition, from)).await?,
        };
        self.check_end(topic, (partition, from), &offsets).await
    }

    /// Checks that a read reached the partition's last visible record, and returned nothing after
    /// it. This holds for a compacted topic too, because compaction removes only records that a
    /// newer record supersedes.
    async fn check_end(
        &self,
        topic: usize,
        (partition, from): Position,
        offsets: &[usize],
    ) -> Result<()> {
        let name = &self.topics[topic].name;
        let log = &self.topics[topic].partitions[partition];
        let last = log.visible().next_back();
        let end = log.visible_end();
        ensure!(
            offsets.last().copied() == last.filter(|last| *last >= from),
            "{name}/{partition} has {offsets:?} of {from}..{end}"
        );
        if end < log.records.len() {
            let path = format!(
                "/topics/{name}/records?partition={partition}&from={}",
                last.unwrap_or(end)
            );
            let page = self.caller.get(self.via, &path).await?;
            self.check_records(
                topic,
                (partition, last.unwrap_or(end)),
                items(&page["records"]),
            )?;
        }
        Ok(())
    }

    /// Compares consecutive records of one partition with the model, and returns their offsets.
    pub(super) fn check_records(
        &self,
        topic: usize,
        from: Position,
        found: &[Value],
    ) -> Result<Vec<usize>> {
        let model = &self.topics[topic];
        let offsets = found
            .iter()
            .map(|record| number(&record["offset"]))
            .collect::<Result<Vec<_>>>()?;
        model.check_order(from, &offsets)?;
        for (offset, found) in offsets.iter().zip(found) {
            let checked = model.record((from.0, *offset)).check_http(found);
            checked.with_context(|| format!("{}/{}@{offset} over HTTP", model.name, from.0))?;
        }
        Ok(offsets)
    }

    /// Reads a partition over HTTP up to offset `end`. This may take several attempts. A follower
    /// may serve the read, and followers learn of a commit slightly later than the leader.
    pub(super) async fn read_http(
        &self,
        topic: usize,
        from: Position,
        end: usize,
    ) -> Result<Vec<Value>> {
        let (partition, mut next) = from;
        let name = &self.topics[topic].name;
        let mut all = Vec::new();
        until("the records", async || {
            while next < end {
                let path = format!(
                    "/topics/{name}/records?partition={partition}&from={next}&max_records=1000"
                );
                let page = self.caller.get(self.via, &path).await?;
                let after = number(&page["next_offset"])?;
                ensure!(after > next, "{name}/{partition} has nothing at {next}");
                all.extend_from_slice(items(&page["records"]));
                next = after;
            }
            Ok(())
        })
        .await?;
        Ok(all)
    }

    async fn read_kafka(&self, topic: usize, from: Position) -> Result<Vec<usize>> {
        let model = &self.topics[topic];
        let partition = from.0.try_into()?;
        let start = from.1.try_into()?;
        let log = &model.partitions[from.0];
        let end = i64::try_from(log.stable_end())?;

        // A replaced leader may lack the newest records, as in `kafka_end`.
        let mut next_broker = self.caller.rotation(self.via);
        let read = until("the Kafka records", async || {
            let (all, found) = if log.records.iter().all(Expected::is_visible) {
                let mut kafka = self.caller.connect(next_broker()).await?;
                let all = kafka.records(&model.name, partition, start).await?;
                let found = all.last().map_or(start, |last| last.offset + 1);
                (all, found)
            } else {
                let mut client = self.caller.kafka_client(next_broker());
                // This client does its own retries, so its errors are final.
                match client.read_committed(&model.name, partition, start).await {
                    Ok(read) => read,
                    Err(error) => return Ok(Err(error)),
                }
            };
            ensure!(
                self.was_calm || found >= end,
                "they end at {found}, not {end}"
            );
            Ok(Ok((all, found)))
        });
        let (all, found) = read.await??;
        ensure!(
            found == end,
            "the last stable offset of {}/{partition} is {found}, not {end}",
            model.name
        );

        let offsets: Vec<usize> = all
            .iter()
            .map(|fetched| fetched.offset.try_into().unwrap())
            .collect();
        model.check_order(from, &offsets)?;
        model.check_deletions(from.0, &offsets)?;
        for (offset, fetched) in offsets.iter().zip(all) {
            let checked = model.record((from.0, *offset)).check_kafka(fetched.record);
            checked.with_context(|| format!("{}/{partition}@{offset} over Kafka", model.name))?;
        }
        Ok(offsets)
    }
}
