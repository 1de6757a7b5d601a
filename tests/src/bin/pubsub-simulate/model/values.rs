//! Value formats and validation. A topic has the format `auto`, except while it validates. It then
//! has the format `json`, and a schema that accepts only objects.

use super::caller::until;
use super::operation::{Action, Protocol};
use super::record::{Expected, Headers, Key, Payload, Sample};
use super::run::{Run, TOPICS};
use super::state::number;
use anyhow::{Result, ensure};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use pubsub_core::wire::formats::Validation;
use pubsub_tests::http::items;
use serde_json::{Value, json};

impl Expected {
    fn is_valid(&self) -> bool {
        let is_object = |bytes: &[u8]| {
            serde_json::from_slice::<Value>(bytes).is_ok_and(|value| value.is_object())
        };
        self.kafka.value.as_deref().is_none_or(is_object)
    }
}

impl Action {
    /// Returns whether the model can predict this action while a topic rejects invalid records.
    pub(super) fn allows_enforcement(&self) -> bool {
        matches!(
            self,
            Self::Publish { .. }
                | Self::Read { .. }
                | Self::ReadBytes
                | Self::Restart { .. }
                | Self::Disturb { .. }
                | Self::BackUpAndRestore
                | Self::AwaitMirror
                | Self::Wait { .. }
        )
    }
}

impl Run {
    /// Stores an invalid record, and then lets the topic reject such records. A repeat of the
    /// request must still be acknowledged.
    pub(super) async fn enforce(&mut self, topic: usize, protocol: Protocol) -> Result<()> {
        let sample = Sample(Key::Text, Payload::Binary, Headers::None);
        let batch = vec![self.sample(sample).over(protocol)];
        let partition = self.topics[topic].partition_for(&batch[0], 0);
        let producer = Some(rand::random_range(1..i64::MAX));

        self.set_validation(topic, Validation::Report).await?;
        let stored = self.send_batch(topic, protocol, partition, &batch, producer);
        let offset = stored.await?.accepted()?;
        self.append_batch(topic, (partition, offset), batch.clone())?;
        self.read_first_time(topic, (partition, offset)).await?;

        self.set_validation(topic, Validation::Enforce).await?;
        let repeated = self.send_batch(topic, protocol, partition, &batch, producer);
        let again = repeated.await?.accepted()?;
        ensure!(again == offset, "the repeat got {again}, not {offset}");
        Ok(())
    }

    /// Lets the topics that reject invalid records accept any again.
    pub(super) async fn relax_validation(&mut self) -> Result<()> {
        for topic in 0..TOPICS {
            if self.topics[topic].validation == Validation::Enforce {
                self.set_validation(topic, Validation::Off).await?;
            }
        }
        Ok(())
    }

    async fn set_validation(&mut self, topic: usize, validation: Validation) -> Result<()> {
        let logs = self.topics[topic].partitions.iter_mut();
        for record in logs.flat_map(|log| &mut log.records) {
            record.may_be_parsed = true;
        }

        let settings = match validation {
            Validation::Off => json!({"value_format": "auto", "schema": null, "validation": "off"}),
            _ => json!({"schema": {"type": "object"}, "validation": validation}),
        };
        self.alter(topic, settings).await?;
        self.topics[topic].validation = validation;
        self.await_metadata(topic).await
    }

    /// Returns whether the topic must reject a batch as invalid.
    pub(super) fn rejects(&self, topic: usize, batch: &[Expected]) -> bool {
        self.topics[topic].validation == Validation::Enforce
            && !batch.iter().all(Expected::is_valid)
    }

    /// Checks that HTTP readers can get the bytes that Kafka consumers get, of records and of dead
    /// letters.
    pub(super) async fn read_bytes(&self, topic: usize) -> Result<()> {
        for topic in [topic, topic + TOPICS] {
            for partition in 0..self.topics[topic].partitions.len() {
                self.check_bytes(topic, partition).await?;
            }
        }
        Ok(())
    }

    async fn check_bytes(&self, topic: usize, partition: usize) -> Result<()> {
        let model = &self.topics[topic];
        let (name, log) = (&model.name, &model.partitions[partition]);
        let formats = "value_format=bytes&key_format=bytes";

        let mut next = log.start;
        while next < log.visible_end() {
            let path =
                format!("/topics/{name}/records?partition={partition}&from={next}&{formats}");
            let page = until("the records", async || {
                let page = self.caller.get(self.via, &path).await?;
                ensure!(number(&page["next_offset"])? > next, "nothing at {next}");
                Ok(page)
            });
            let page = page.await?;

            let records = items(&page["records"]);
            let offsets = records.iter().map(|record| number(&record["offset"]));
            let offsets = offsets.collect::<Result<Vec<_>>>()?;
            model.check_order((partition, next), &offsets)?;
            for (found, offset) in records.iter().zip(offsets) {
                let expected = &log.records[offset].kafka;
                for (field, bytes) in [("key", &expected.key), ("value", &expected.value)] {
                    let encoded = bytes.as_ref().map(|bytes| STANDARD.encode(bytes));
                    ensure!(
                        found[field] == json!(encoded),
                        "{name}/{partition}@{offset} has other bytes in its {field}: {:.400}",
                        found.to_string()
                    );
                }
            }
            next = number(&page["next_offset"])?;
        }
        Ok(())
    }
}
