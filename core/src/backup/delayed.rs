//! Converts between the log of delayed records and its form in a backup.

use super::keys::{ExportedKeys, adopted};
use crate::dedup::{Receipt, Receipts, codec};
use crate::delay::records::{Entry, Schedule, Stored, Wait, bytes_max, push_wait};
use crate::ids::{At, LeaderEpoch, Offset, TopicId, TopicPartition};
use crate::limits::DELAY_DELIVERY_REQUESTS_MAX;
use crate::record::{Batch, BatchBuilder, Producer, Record};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use pubsub_api::backup::{
    DelayedBatch, DelayedDelivery, DelayedImport, DelayedPage, ImportError, cursor, cursor_after,
    imported_batch,
};
use sha2::{Digest, Sha256};

/// Builds one page of a backup of delayed records. `batches` were read from `partition` of
/// `__later`. `log` is that partition's range of committed offsets, looked up after the batches
/// were read.
pub fn delayed_page(
    partition: u32,
    batches: &[Batch],
    log: std::ops::Range<Offset>,
    keys: &ExportedKeys,
    name_of: impl Fn(TopicId) -> Option<String>,
) -> DelayedPage {
    let id = |offset| cursor(partition, offset);
    let read_end = batches
        .last()
        .map(Batch::end_offset)
        .filter(|end| *end < log.end);

    let mut page = DelayedPage::default();
    page.end = id(log.end);
    page.next = read_end.map(id).or(cursor_after(partition));
    // Report all offsets below the log start as removed, which means that their delayed records are
    // no longer pending. This is correct because the log is trimmed only up to the first delayed
    // record that is still pending.
    page.removed.push((id(0), id(log.start)));

    let delivery = |topic, offsets: &[Offset], offset| {
        let ids = offsets.iter().copied().map(id).collect();
        name_of(topic).map(|topic| DelayedDelivery::new(topic, ids, offset))
    };
    for record in batches.iter().flat_map(Batch::records) {
        let gone = match Entry::of(&record) {
            Entry::Wait(wait) => {
                let added = name_of(wait.to.topic)
                    .map(|name| delayed(id(record.offset), name, (&wait, &record), keys));
                page.added.extend(added);
                page.deliveries.extend(
                    wait.intent
                        .and_then(|_| delivery(wait.to.topic, &[record.offset], None)),
                );
                wait.instead_of.into_iter().collect()
            }
            Entry::Intent(claim) => {
                page.deliveries
                    .extend(delivery(claim.to.topic, &claim.offsets, None));
                Vec::new()
            }
            Entry::Done(offsets) => {
                let stored = Stored::of(&record);
                page.deliveries
                    .extend(stored.and_then(|it| delivery(it.topic, &offsets, Some(it.offset))));
                offsets
            }
            Entry::Other => Vec::new(),
        };
        page.removed
            .extend(gone.into_iter().map(|offset| (id(offset), id(offset) + 1)));
    }
    page
}

fn delayed(
    id: u64,
    topic: String,
    (wait, record): (&Wait, &Record<'_>),
    keys: &ExportedKeys,
) -> DelayedBatch {
    let due_ms = wait.due_ms(record.timestamp_ms);
    let mut batch = DelayedBatch::new(id, topic, wait.to.partition, due_ms, record.value);
    batch.keyed_among = wait.keyed_among;
    batch.publish_id = Some(wait.id_of(record));
    batch.receipt = keys.of(record.offset..record.offset + 1).first().map(|it| {
        let mut bytes = Vec::new();
        codec::put(it, &mut bytes);
        STANDARD.encode(bytes)
    });
    batch
}

/// Where and when exported delayed records are imported.
#[derive(Clone, Copy, Debug)]
pub struct Destination {
    pub to: TopicPartition,
    /// A version of the metadata that has the topic.
    pub known_at: At,
    /// The generation of a mirror's worker.
    pub generation: Option<u64>,
    pub now_ms: i64,
}

/// Converts exported entries of one partition into a batch for `__later`. Each record keeps its due
/// time, and is due immediately if that time has passed.
///
/// # Errors
/// Fails if an entry is invalid, or is for another partition.
pub fn delayed_to_log(
    entries: &[DelayedBatch],
    destination: Destination,
    producer: Option<Producer>,
) -> Result<Batch, ImportError> {
    const NO_BASE64: ImportError = ImportError::Invalid("batch and receipt must be Base64");
    let Destination {
        to,
        known_at,
        generation,
        now_ms,
    } = destination;
    let mut builder = BatchBuilder::new();
    let mut receipts = Vec::new();

    for (index, entry) in entries.iter().enumerate() {
        let bytes = STANDARD.decode(&entry.batch).map_err(|_| NO_BASE64)?;
        let records = imported_batch(bytes.into(), index)?;
        let fits = records.is_plain() && records.bytes().len() <= bytes_max(&records, true);
        if !fits || entry.partition != to.partition {
            return Err(ImportError::Invalid(
                "delayed batches must be uncompressed, under 4 MiB (12 MiB with one record) and all for the same partition",
            ));
        }
        if let Some(text) = &entry.receipt {
            let bytes = STANDARD.decode(text).map_err(|_| NO_BASE64)?;
            let delta = builder.count();
            let place = |it: &Receipt| Receipt { delta, ..*it };
            receipts.extend(codec::take(&mut &bytes[..]).map(|exported| Receipts {
                list: exported.list.iter().take(1).map(place).collect(),
                ..exported
            }));
        }

        let due_ms = entry.due_ms;
        let schedule = Schedule::At { due_ms, now_ms };
        let wait = Wait {
            generation,
            ..Wait::new(to, known_at, entry.keyed_among, entry.publish_id, schedule)
        };
        push_wait(&mut builder, &wait, records.bytes());
    }

    if let Some(producer) = producer {
        builder.producer(producer);
    }
    let built = builder.build(0, LeaderEpoch(0), 0);
    let batch = built.map_err(|error| ImportError::Batch { index: 0, error })?;
    Ok(adopted(batch.with_receipts(&receipts), to.topic, now_ms))
}

/// Like [`delayed_to_log`], for a restore. Its sequence makes a repeated request harmless.
///
/// # Errors
/// Returns an [`ImportError`] if the import has too many batches, an invalid batch, or a sequence
/// number that is too large.
pub fn delayed_import_batch(
    import: &DelayedImport,
    destination: Destination,
) -> Result<Batch, ImportError> {
    if import.delayed.len() > DELAY_DELIVERY_REQUESTS_MAX {
        return Err(ImportError::TooMany {
            what: "delayed batches",
            most: DELAY_DELIVERY_REQUESTS_MAX,
        });
    }
    let count = u32::try_from(import.delayed.len()).expect("bounded above");
    if import.sequence.checked_add(count).is_none() {
        return Err(ImportError::Invalid(
            "the sequence field is too large: set it to the number of \
            entries already sent for this backup and partition",
        ));
    }
    // Derive the producer id from the target partition and the backup, instead of accepting an id
    // from the client. Otherwise a client could choose the producer id that an import into another
    // topic uses, and interfere with that import.
    let name = serde_json::to_vec(&(destination.to, &import.backup)).expect("plain data");
    let name = Sha256::digest(name);
    let id = uuid::Uuid::from_slice(&name[..16]).expect("sixteen bytes");
    let producer = Producer {
        id,
        epoch: 0,
        first_sequence: import.sequence,
    };
    delayed_to_log(&import.delayed, destination, Some(producer))
}
