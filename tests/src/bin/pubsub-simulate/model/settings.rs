//! Changes to topic settings, and the publishes that brokers must reject because of those settings.

use super::caller::until;
use super::operation::Protocol;
use super::record::Expected;
use super::run::Run;
use anyhow::{Result, ensure};
use pubsub_core::kafka::Api;
use pubsub_core::kafka::codec::Reader;
use pubsub_tests::kafka::batch::encode;
use pubsub_tests::kafka::request::Request;

/// The value of `max_record_bytes` for a topic that accepts huge records.
pub(super) const HUGE_BYTES_MAX: usize = 5 << 20;
const MESSAGE_TOO_LARGE: i16 = 10;

impl Run {
    /// Changes a topic's settings. If `pick` is odd, the request omits `segment.ms`. AlterConfigs
    /// must then reset that setting, and IncrementalAlterConfigs must keep its value.
    pub(super) async fn configure(
        &mut self,
        topic: usize,
        incremental: bool,
        allows_huge: bool,
        pick: usize,
    ) -> Result<()> {
        let model = &self.topics[topic];
        let segment_ms = pick.is_multiple_of(2).then(|| (60_000 + pick).to_string());
        let mut settings = Vec::new();
        settings.extend(segment_ms.clone().map(|value| ("segment.ms", Some(value))));
        if allows_huge || incremental {
            settings.push((
                "max.message.bytes",
                allows_huge.then(|| HUGE_BYTES_MAX.to_string()),
            ));
        }
        if model.compact && !incremental {
            settings.push(("cleanup.policy", Some("compact".to_owned())));
        }
        let api = if incremental {
            Api::IncrementalAlterConfigs
        } else {
            Api::AlterConfigs
        };
        let mut is_repeat = false;
        until(&format!("{api:?}"), async || {
            if std::mem::replace(&mut is_repeat, true) {
                self.caller.faults.calm().await;
            }
            let mut kafka = self.caller.connect(self.via).await?;
            let response = kafka.call(api, 0, |to| {
                to.i32(1)
                    .i8(2)
                    .string(&model.name)
                    .list(&settings, |to, (name, value)| {
                        to.string(name);
                        if incremental {
                            // Write the operation code of IncrementalAlterConfigs: 0 sets the
                            // value, and 1 deletes it.
                            to.i8(value.is_none().into());
                        }
                        to.nullable_string(value.as_deref());
                    });
                to.i8(0)
            });
            let response = response.await?;
            let mut from = Reader::new(&response[8..], false);
            let code = from.i16()?;
            let message = from.nullable_string()?;
            ensure!(code == 0, "error code {code}: {message:?}");
            Ok(())
        })
        .await?;
        let model = &mut self.topics[topic];
        model.allows_huge = allows_huge;
        model.segment_ms = segment_ms.or(model.segment_ms.take().filter(|_| incremental));
        self.await_metadata(topic).await
    }

    /// Returns whether the first record of `batch` exceeds the topic's size limit. If it does,
    /// checks that the broker rejects the record.
    ///
    /// Over HTTP, also checks that a topic with the `murmur2` partitioner rejects a keyed record
    /// that another partitioner has sent to the wrong partition.
    pub(super) async fn is_refused(
        &mut self,
        topic: usize,
        protocol: Protocol,
        partition: usize,
        batch: &[Expected],
    ) -> Result<bool> {
        let model = &self.topics[topic];
        let record = &batch[0];
        let is_too_large = record.is_huge() && !model.allows_huge;
        let other = (partition + 1) % model.partitions.len();
        let is_misplaced = !model.crc32c && record.kafka.key.is_some() && other != partition;
        match protocol {
            Protocol::Http if is_too_large || is_misplaced => {
                let query = format!("partition={other}&partitioner=crc32c");
                let operation = format!("POST /topics/{}/publish?{query}", model.name);
                let response = self.caller.send(self.via, &operation, &record.http).await?;
                ensure!(
                    response.status == if is_too_large { 413 } else { 422 },
                    "{response}"
                );
                self.reach("murmur2 refuses a key in another partition", is_misplaced);
            }
            Protocol::Kafka if is_too_large => {
                let batch = encode(std::slice::from_ref(&record.kafka), None);
                let code = self
                    .kafka(
                        Api::Produce,
                        &Request {
                            batch,
                            ..self.request(topic, partition)
                        },
                    )
                    .await?
                    .code;
                ensure!(
                    code == MESSAGE_TOO_LARGE,
                    "Produce above the limit returned error code {code}"
                );
            }
            Protocol::Http | Protocol::Kafka => {}
        }
        Ok(is_too_large)
    }
}
