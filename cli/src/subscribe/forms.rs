//! Looks up the "Kafka form" of records: the Kafka-specific details of a record that a Kafka client
//! published. `--format json` prints those details so that `pubsub publish --records` can make
//! exact copies. Polls do not return them, so this module reads them from the stored batches.

use super::PAUSE;
use super::format::Original;
use crate::exit::Failure;
use crate::signals::say;
use pubsub_client::Client;
use pubsub_client::backup::Backup;
use pubsub_client::transport::CallError;
use pubsub_core::ids::Offset;
use pubsub_core::limits::POLL_RECORDS_MAX;
use pubsub_core::record::{Batch, BatchError, KafkaForm, Record, is_json};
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
    /// The batches in `span` that have records [with forms](with_forms).
    batches: Vec<Batch>,
    /// The Kafka-specific details and the values of the records that will be printed next, by
    /// offset. They are decoded in advance.
    decoded: BTreeMap<Offset, (KafkaForm, Vec<u8>)>,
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

    /// Returns what a record's copy needs besides the record, if anything.
    /// If no broker responds, it keeps retrying, as a poll does.
    pub(super) async fn of(&mut self, record: &ReadRecord) -> Result<Option<Original>, Failure> {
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
        if !batch.is_kafka() {
            let stored = batch.records().find(|it| it.offset == offset);
            let bytes = stored.and_then(|stored| stored.value_bytes());
            return Ok(bytes.map(|bytes| http_original(record, &bytes)));
        }
        if !decoded.contains_key(&offset) {
            let corrupt = |error| {
                Failure::local(format!(
                    "cannot read offset {offset} of partition {partition}: {error}"
                ))
            };
            *decoded =
                decode(batch, offset..offset + u64::from(POLL_RECORDS_MAX)).map_err(corrupt)?;
        }
        let found = decoded.remove(&offset);
        Ok(found.map(|(form, bytes)| kafka_original(record, form, bytes)))
    }

    async fn read(&mut self, partition: u32, from: Offset) -> Result<Page, Failure> {
        while !self.is_unsupported {
            match self.backup.export(&self.topic, partition, from).await {
                Ok(page) => {
                    if page.log_start > from {
                        say(&format!(
                            "[WARN] in partition {partition}, the records before offset {} were deleted while this command \
                             was reading them. Those that came from Kafka producers are printed without the `kafka` field \
                             (their original Kafka form), so publishing this output does not create exact copies of them",
                            page.log_start
                        ));
                    }
                    return Ok(Page {
                        span: from..page.next,
                        batches: page.batches.into_iter().flat_map(with_forms).collect(),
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

/// Returns the parts of a batch whose copy needs more than a poll returns.
fn with_forms(batch: Batch) -> Vec<Batch> {
    if batch.is_kafka() {
        return vec![batch];
    }
    let mut runs = batch.dense().unwrap_or_default();
    runs.retain(|run| run.records().any(|it| is_padded_json(&it)));
    runs
}

/// Returns whether a value's bytes are JSON with white space around it, which readers do not get.
fn is_padded_json(record: &Record<'_>) -> bool {
    let bytes = record.value_bytes().unwrap_or_default();
    *bytes != *bytes.trim_ascii() && is_json(&bytes)
}

/// Returns what turns a value that was published over HTTP, and read as JSON, back into its bytes.
fn http_original(record: &ReadRecord, bytes: &[u8]) -> Original {
    let json = record.value.get().as_bytes();
    if json != bytes.trim_ascii() {
        return Original::default();
    }
    Original {
        kafka: None,
        padded: (json != bytes).then(|| String::from_utf8_lossy(bytes).into_owned()),
    }
}

fn decode(
    batch: &Batch,
    offsets: Range<Offset>,
) -> Result<BTreeMap<Offset, (KafkaForm, Vec<u8>)>, BatchError> {
    let mut forms = BTreeMap::from_iter(batch.kafka_forms(offsets.clone())?);
    let runs = batch.marked_in(offsets, usize::MAX)?;
    let records = runs.iter().flat_map(Batch::records).filter_map(|record| {
        let form = forms.remove(&record.offset)?;
        let bytes = record.value_bytes().unwrap_or_default().into_owned();
        Some((record.offset, (form, bytes)))
    });
    Ok(records.collect())
}

/// Returns what turns a Kafka value, which was read in any format, back into its bytes.
fn kafka_original(record: &ReadRecord, mut form: KafkaForm, bytes: Vec<u8>) -> Original {
    let json = record.value.get();
    let is_exact = record.value_encoding.is_some() || json.as_bytes() == bytes;
    form.text = !is_exact && !record.is_tombstone();

    let is_padded = form.text && json.as_bytes() == bytes.trim_ascii();
    let padded = is_padded.then(|| String::from_utf8_lossy(&bytes).into_owned());
    Original {
        kafka: Some(form),
        padded,
    }
}
