//! Looks up the "Kafka form" of records: the Kafka-specific details of a record that a Kafka client
//! published. `--format json` prints those details so that `pubsub publish --records` can make
//! exact copies. Polls do not return them, so this module reads them from the stored batches.

use super::PAUSE;
use crate::exit::Failure;
use crate::signals::say;
use pubsub_client::Client;
use pubsub_client::backup::Backup;
use pubsub_client::transport::CallError;
use pubsub_core::ids::Offset;
use pubsub_core::limits::POLL_RECORDS_MAX;
use pubsub_core::record::{Batch, KafkaForm};
use pubsub_core::wire::client::ReadRecord;
use pubsub_core::wire::error::ProblemCode;
use std::collections::BTreeMap;
use std::ops::Range;

/// The maximum size of the cached batches, for all partitions together.
const KEPT_BYTES_MAX: usize = 128 << 20;

/// Looks up the Kafka-specific details (`KafkaForm`) of one topic's records.
pub(super) struct Forms {
    backup: Backup,
    topic: String,
    pages: BTreeMap<u32, Page>,
    /// Whether the brokers are too old to export batches.
    is_unsupported: bool,
}

/// The stored batches that were last read from one partition.
#[derive(Default)]
struct Page {
    span: Range<Offset>,
    /// The Kafka batches in `span`. Other batches are omitted.
    batches: Vec<Batch>,
    /// The Kafka-specific details of the records that will be printed next, by offset. They are
    /// decoded in advance.
    decoded: BTreeMap<Offset, KafkaForm>,
}

impl Forms {
    pub(super) fn new(client: &Client, topic: &str) -> Self {
        let backup = Backup::new(client);
        let topic = topic.to_owned();
        Self {
            backup,
            topic,
            pages: BTreeMap::new(),
            is_unsupported: false,
        }
    }

    /// Returns a record's Kafka-specific details, or `None` if the record was not published by a
    /// Kafka client. If no broker responds, it keeps retrying, as a poll does.
    pub(super) async fn of(&mut self, record: &ReadRecord) -> Result<Option<KafkaForm>, Failure> {
        let ReadRecord {
            partition, offset, ..
        } = *record;
        if !self
            .pages
            .get(&partition)
            .is_some_and(|page| page.span.contains(&offset))
        {
            let page = self.read(partition, offset).await?;
            let batches = self.pages.values().flat_map(|page| &page.batches);
            if batches.map(|batch| batch.bytes().len()).sum::<usize>() > KEPT_BYTES_MAX {
                self.pages.clear();
            }
            self.pages.insert(partition, page);
        }
        let Page {
            batches, decoded, ..
        } = self.pages.entry(partition).or_default();
        let batch = batches.get(batches.partition_point(|batch| batch.end_offset() <= offset));
        let Some(batch) = batch.filter(|batch| batch.base_offset() <= offset) else {
            return Ok(None);
        };
        if !decoded.contains_key(&offset) {
            let forms = batch.kafka_forms(offset..offset + u64::from(POLL_RECORDS_MAX));
            let corrupt = |error| {
                Failure::local(format!(
                    "cannot read offset {offset} of partition {partition}: {error}"
                ))
            };
            *decoded = forms.map_err(corrupt)?.into_iter().collect();
        }
        Ok(decoded.remove(&offset))
    }

    async fn read(&mut self, partition: u32, from: Offset) -> Result<Page, Failure> {
        while !self.is_unsupported {
            match self.backup.export(&self.topic, partition, from).await {
                Ok(mut page) => {
                    if page.log_start > from {
                        say(&format!(
                            "[WARN] in partition {partition}, the records before offset {} were deleted while this command \
                             was reading them. Those that came from Kafka producers are printed without the `kafka` field \
                             (their original Kafka form), so publishing this output does not create exact copies of them",
                            page.log_start
                        ));
                    }
                    page.batches.retain(Batch::is_kafka);
                    return Ok(Page {
                        span: from..page.next,
                        batches: page.batches,
                        ..Page::default()
                    });
                }
                Err(error)
                    if matches!(
                        error.problem_code(),
                        Some(ProblemCode::RouteNotFound | ProblemCode::Unsupported)
                    ) =>
                {
                    say(
                        "[WARN] until all brokers are upgraded, records from Kafka producers are printed without the \
                         `kafka` field (their original Kafka form), so publishing this output does not create exact \
                         copies of them",
                    );
                    self.is_unsupported = true;
                }
                Err(CallError::Unavailable { .. }) => tokio::time::sleep(PAUSE).await,
                Err(error) => return Err(error.into()),
            }
        }
        Ok(Page {
            span: 0..Offset::MAX,
            ..Page::default()
        })
    }
}
