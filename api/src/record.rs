//! The record and the record batch: one format on the wire, in SQLite, in replication and in poll answers.
//!
//! Integers are little-endian. `docs/internals/record-batch.md` specifies the bytes and gives test vectors.
//!
//! | bytes | field | |
//! |---|---|---|
//! | 0..4 | magic | `PSB1` |
//! | 4..8 | length | bytes of the whole batch, header included |
//! | 8..16 | base offset | set by the leader |
//! | 16..20 | leader epoch | set by the leader |
//! | 20..28 | base timestamp | ms since 1970, set by the leader |
//! | 28..36 | max timestamp | ms since 1970, set by the leader |
//! | 36..40 | crc | CRC-32C of bytes 40..length |
//! | 40..42 | flags | 0; how the frames are compressed: 1 LZ4, 2 Zstandard; 256: a batch of Kafka's follows instead; 512: records are missing |
//! | 42..44 | producer epoch | |
//! | 44..48 | count | records in the batch |
//! | 48..64 | producer id | all zero: none |
//! | 64..68 | first sequence | of the producer |
//! | 68.. | frames | |
//!
//! A frame is `length u32 · offset delta u32 · timestamp delta u32 · kind u8 · key length u32 · headers length u32 ·
//! key · headers · value`; length counts what follows it. `kind`: bits 0–1 value kind (0 none, 1 JSON text, 2 bytes),
//! bit 7 a key is present. `headers` is empty or the text of one JSON object.

mod acks;
mod compression;
mod conversion;
mod copy;
mod json;
mod kafka;
mod large;
mod marks;
mod receipts;
mod restore;
mod sparse;
mod split;
pub mod timestamps;
pub mod transaction;
mod values;

use crate::dedup::Receipts;
use crate::ids::{LeaderEpoch, Offset};
pub use crate::value::{KafkaForm, ValueKind};
pub use acks::Acks;
use bytes::{BufMut, Bytes, BytesMut};
pub use compression::Compression;
pub use json::{check_json_text, exceeds_json_elements, is_json, json_strings};
pub use kafka::{KafkaBatchError, KafkaSizes, LoggedBatch, header_bytes};
pub use large::{check_record_size, raises_record_limit};
pub use sparse::{Keyed, Thinned};
use std::sync::Arc;
pub use values::TypedValue;

/// The size of a batch header.
pub const HEADER_BYTES: usize = 68;
/// The size, in bytes, of the fields that precede the key in a frame, including the length field. A
/// frame is the encoding of one record in a batch.
pub const FRAME_BYTES: usize = 21;
const MAGIC: &[u8; 4] = b"PSB1";
const CRC_FROM: usize = 40;
const KIND_HAS_KEY: u8 = 0x80;

/// One record inside a batch, borrowing from it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Record<'a> {
    /// Position in the partition.
    pub offset: Offset,
    /// When the leader accepted the record, in milliseconds since the Unix epoch.
    pub timestamp_ms: i64,
    /// The key, if it has one.
    pub key: Option<&'a [u8]>,
    /// The record's headers as the text of one JSON object. Empty if the record has no headers.
    pub headers: &'a [u8],
    /// How to interpret `value`.
    pub kind: ValueKind,
    /// The value's bytes.
    pub value: &'a [u8],
}

/// Why bytes are not a valid batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BatchError {
    /// The input is shorter than a header, or than the length in the header.
    #[error("the batch is truncated: {have} of {want} bytes")]
    Short {
        /// Bytes available.
        have: usize,
        /// Bytes needed.
        want: usize,
    },
    /// Not a batch, or of an unknown version.
    #[error(
        "the batch does not start with the bytes PSB1, which identify Pubsub's binary batch format"
    )]
    Magic,
    /// Checksum mismatch: the bytes changed after they were written.
    #[error("the batch's checksum is {found:08x}, but its header says {expected:08x}")]
    Checksum {
        /// The computed checksum.
        found: u32,
        /// The checksum in the header.
        expected: u32,
    },
    /// A frame extends past the end of the batch, or the record count and the offset deltas do not
    /// agree.
    #[error("frame {frame} of the batch is malformed")]
    Frame {
        /// Index of the frame, from 0.
        frame: u32,
    },
    /// The batch is empty, or has more records or bytes than the `limits` module allows.
    #[error(
        "the batch holds {count} records in {length} bytes, which is outside the limits: it is empty, or \
        has too many records or bytes"
    )]
    Limits {
        /// The number of records in the batch.
        count: u32,
        /// The size of the batch in bytes.
        length: usize,
    },
    /// The batch has flags from a newer version, or a compression that this build cannot read.
    #[error("the batch has unknown flags {flags:#06x}")]
    Flags {
        /// The flags in the header.
        flags: u16,
    },
    /// The frames do not decompress to the declared length, or that length exceeds the batch limit.
    #[error("the frames of the batch can't be decompressed")]
    Compression,
}

/// A validated record batch. Clones share the bytes.
#[derive(Clone, PartialEq, Eq)]
pub struct Batch {
    bytes: Bytes,
    /// The deduplication receipts, which record the idempotency keys of the requests in this batch.
    /// They are present only while the batch is in transit to a leader or a follower.
    receipts: Option<Arc<[Receipts]>>,
}

impl std::fmt::Debug for Batch {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(
            f,
            "Batch[{}..{} e{}]",
            self.base_offset(),
            self.end_offset(),
            self.leader_epoch()
        )
    }
}

fn u32_at(bytes: &[u8], at: usize) -> u32 {
    u32::from_le_bytes(bytes[at..at + 4].try_into().expect("four bytes"))
}

fn u64_at(bytes: &[u8], at: usize) -> u64 {
    u64::from_le_bytes(bytes[at..at + 8].try_into().expect("eight bytes"))
}

fn crc(bytes: &[u8]) -> u32 {
    u32::try_from(crc_fast::checksum(
        crc_fast::CrcAlgorithm::Crc32Iscsi,
        bytes,
    ))
    .expect("32 bits")
}

/// The byte position at which a record starts within its batch.
#[derive(Clone, Copy, Debug)]
pub struct RecordStart(usize);

impl Batch {
    fn with_new_checksum(mut bytes: BytesMut) -> Self {
        let sum = crc(&bytes[CRC_FROM..]);
        bytes[36..40].copy_from_slice(&sum.to_le_bytes());
        Self::of_bytes(bytes.freeze())
    }

    fn of_bytes(bytes: Bytes) -> Self {
        Self {
            bytes,
            receipts: None,
        }
    }

    /// Decodes the batch at the start of `bytes`, ignoring any trailing bytes. Validates the
    /// header, checksum, limits and every frame. Compressed frames are validated later, by
    /// [`Batch::plain`].
    ///
    /// # Errors
    /// See [`BatchError`].
    pub fn decode(bytes: Bytes) -> Result<Self, BatchError> {
        let batch = Self::decode_header(bytes)?;
        let expected = u32_at(&batch.bytes, 36);
        let found = crc(&batch.bytes[CRC_FROM..]);
        if found != expected {
            return Err(BatchError::Checksum { found, expected });
        }
        if batch.form() == 0 {
            batch.check_frames()?;
        }
        Ok(batch)
    }

    /// Decodes concatenated batches.
    ///
    /// # Errors
    /// As [`Batch::decode`], also if the last batch is incomplete.
    pub fn decode_all(mut bytes: Bytes) -> Result<Vec<Self>, BatchError> {
        let mut batches = Vec::new();
        while !bytes.is_empty() {
            let batch = Self::decode(bytes.clone())?;
            bytes = bytes.split_off(batch.bytes.len());
            batches.push(batch);
        }
        Ok(batches)
    }

    /// Like [`Batch::decode`], but does not validate the checksum or the frames. Use it for bytes
    /// that this process has already validated.
    ///
    /// # Errors
    /// See [`BatchError`]. Only the header and the length are checked.
    pub fn decode_header(mut bytes: Bytes) -> Result<Self, BatchError> {
        if bytes.len() < HEADER_BYTES {
            return Err(BatchError::Short {
                have: bytes.len(),
                want: HEADER_BYTES,
            });
        }
        if &bytes[..4] != MAGIC {
            return Err(BatchError::Magic);
        }
        let length = u32_at(&bytes, 4) as usize;
        if length < HEADER_BYTES || bytes.len() < length {
            return Err(BatchError::Short {
                have: bytes.len(),
                want: length.max(HEADER_BYTES),
            });
        }
        bytes.truncate(length);
        let batch = Self::of_bytes(bytes);
        if !batch.is_kafka() {
            Compression::of(batch.form())?;
        }
        let count = batch.count();
        let count_max = if batch.is_kafka() {
            kafka::RECORDS_MAX
        } else {
            crate::limits::BATCH_RECORDS_MAX
        };
        if count == 0
            || (count as usize > count_max && !batch.is_gap())
            || length > batch.bytes_max()
            || batch.base_offset().checked_add(u64::from(count)).is_none()
        {
            return Err(BatchError::Limits { count, length });
        }
        Ok(batch)
    }

    /// Validates the encoded records (frames) and their offset deltas. Offsets may be skipped only
    /// in a sparse batch, which is a batch from which records have been removed.
    fn check_frames(&self) -> Result<(), BatchError> {
        let mut at = HEADER_BYTES;
        let mut next = 0;
        while at < self.bytes.len() {
            let end = frame_end(&self.bytes, at).ok_or(BatchError::Frame { frame: next })?;
            let delta = u32_at(&self.bytes, at + 4);
            if delta >= self.count() || delta < next || (delta > next && !self.is_sparse()) {
                return Err(BatchError::Frame { frame: next });
            }
            at = end;
            next = delta + 1;
        }
        if next == self.count() || self.is_sparse() {
            Ok(())
        } else {
            Err(BatchError::Frame { frame: next })
        }
    }

    /// Returns the header's flags. They specify the compression of the records (0 for none), and
    /// whether the batch is sparse, which means that records have been removed from it.
    pub fn flags(&self) -> u16 {
        u16::from_le_bytes([self.bytes[40], self.bytes[41]])
    }

    /// Returns the header's flags that describe how the records are encoded. The sparse flag, which
    /// only indicates that records have been removed from the batch, is cleared.
    fn form(&self) -> u16 {
        self.flags() & !sparse::SPARSE
    }

    /// Returns the batch's bytes, header included.
    pub fn bytes(&self) -> &Bytes {
        &self.bytes
    }
    /// Returns the offset of the first record.
    pub fn base_offset(&self) -> Offset {
        u64_at(&self.bytes, 8)
    }
    /// Returns the offset after the last record.
    pub fn end_offset(&self) -> Offset {
        self.base_offset() + u64::from(self.count())
    }
    /// Returns the number of offsets that the batch spans. This equals the number of records,
    /// unless records have been removed from the batch, for example by compaction.
    pub fn count(&self) -> u32 {
        u32_at(&self.bytes, 44)
    }
    /// Returns the epoch of the leader that appended the batch.
    pub fn leader_epoch(&self) -> LeaderEpoch {
        LeaderEpoch(u32_at(&self.bytes, 16))
    }
    /// Returns the timestamp that the records' timestamps are relative to, in milliseconds since
    /// the Unix epoch.
    pub fn base_timestamp_ms(&self) -> i64 {
        u64_at(&self.bytes, 20).cast_signed()
    }
    /// Returns the latest timestamp in the batch, in milliseconds since the Unix epoch.
    pub fn max_timestamp_ms(&self) -> i64 {
        u64_at(&self.bytes, 28).cast_signed()
    }
    /// Returns the stored checksum, which covers all bytes after the checksum field.
    pub fn checksum(&self) -> u32 {
        u32_at(&self.bytes, 36)
    }
    /// Returns the producer's id; all zero means none.
    pub fn producer_id(&self) -> uuid::Uuid {
        uuid::Uuid::from_slice(&self.bytes[48..64]).expect("sixteen bytes")
    }
    /// Returns the producer's id, epoch and sequence, or `None` if the batch is not from an
    /// idempotent producer.
    pub fn producer(&self) -> Option<Producer> {
        let id = self.producer_id();
        let epoch = u16::from_le_bytes([self.bytes[42], self.bytes[43]]);
        (!id.is_nil()).then(|| Producer {
            id,
            epoch,
            first_sequence: u32_at(&self.bytes, 64),
        })
    }

    /// Returns a copy with the given base offset, leader epoch and timestamp. The frames are
    /// unchanged.
    pub fn placed(&self, base_offset: Offset, epoch: LeaderEpoch, timestamp_ms: i64) -> Self {
        let mut bytes = BytesMut::from(&self.bytes[..]);
        bytes[8..16].copy_from_slice(&base_offset.to_le_bytes());
        bytes[16..20].copy_from_slice(&epoch.0.to_le_bytes());
        bytes[20..28].copy_from_slice(&timestamp_ms.to_le_bytes());
        bytes[28..36].copy_from_slice(&timestamp_ms.to_le_bytes());
        if self.uses_append_time() {
            kafka::timestamps::set_append_time(&mut bytes, timestamp_ms);
        }
        Self::of_bytes(bytes.freeze())
    }

    /// Returns whether the records can be read without decompression or conversion.
    pub fn is_plain(&self) -> bool {
        self.flags() == 0
    }

    /// Iterates over the records of the batch in order. The batch must be plain, which means
    /// uncompressed and in Pubsub's own format. Convert any other batch with [`Batch::plain`]
    /// first, because records cannot be borrowed directly from its bytes.
    pub fn records(&self) -> impl Iterator<Item = Record<'_>> {
        self.starts().map(|start| self.record_at(start))
    }

    /// Like [`Batch::records`], but yields the byte position at which each record starts, so that
    /// the caller can access individual records later.
    pub fn starts(&self) -> impl Iterator<Item = RecordStart> {
        let mut at = HEADER_BYTES;
        let count = if self.is_plain() { self.count() } else { 0 };
        debug_assert!(
            self.is_plain() || self.is_gap(),
            "the batch must be decompressed before its records are read"
        );
        (0..count).map(move |_| {
            let start = RecordStart(at);
            at += 4 + u32_at(&self.bytes, at) as usize;
            start
        })
    }

    /// Returns the record that starts at the given byte position. The position must come from
    /// [`Batch::starts`] of this same batch.
    pub fn record_at(&self, RecordStart(at): RecordStart) -> Record<'_> {
        let base_timestamp = self.base_timestamp_ms();
        let end = at + 4 + u32_at(&self.bytes, at) as usize;
        let kind = self.bytes[at + 12];
        let key_end = at + FRAME_BYTES + u32_at(&self.bytes, at + 13) as usize;
        let headers_end = key_end + u32_at(&self.bytes, at + 17) as usize;
        Record {
            offset: self.base_offset() + u64::from(u32_at(&self.bytes, at + 4)),
            // Use a saturating addition, because the base timestamp is an arbitrary value from the
            // client until the leader assigns the batch's offsets and timestamp.
            timestamp_ms: base_timestamp.saturating_add(i64::from(u32_at(&self.bytes, at + 8))),
            key: (kind & KIND_HAS_KEY != 0).then(|| &self.bytes[at + FRAME_BYTES..key_end]),
            headers: &self.bytes[key_end..headers_end],
            kind: match kind & 3 {
                0 => ValueKind::None,
                1 => ValueKind::Json,
                _ => ValueKind::Bytes,
            },
            value: &self.bytes[headers_end..end],
        }
    }
}

/// Returns the end of the frame that starts at `at`. Returns `None` if the frame is malformed, for
/// example if it extends past `bytes` or is too short for its key and headers.
fn frame_end(bytes: &[u8], at: usize) -> Option<usize> {
    if bytes.len() < at.checked_add(FRAME_BYTES)? {
        return None;
    }
    let end = at.checked_add(4)?.checked_add(u32_at(bytes, at) as usize)?;
    let parts =
        u64::from(u32_at(bytes, at + 13)) + u64::from(u32_at(bytes, at + 17)) + FRAME_BYTES as u64;
    let kind = bytes[at + 12];
    // An absent key must have length 0. Otherwise its bytes would be invisible to readers and not
    // counted by any limit.
    let keyed = kind & KIND_HAS_KEY != 0 || u32_at(bytes, at + 13) == 0;
    let known = kind & !(KIND_HAS_KEY | 3) == 0 && kind & 3 != 3 && keyed;
    (end <= bytes.len() && at as u64 + parts <= end as u64 && known).then_some(end)
}

/// Builds a batch from records. The leader assigns the offsets and timestamps later, with
/// [`Batch::placed`].
#[derive(Debug, Default)]
pub struct BatchBuilder {
    frames: BytesMut,
    count: u32,
    producer: Option<Producer>,
    flags: u16,
}

/// The fields with which an idempotent producer identifies a batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Producer {
    /// The producer's id, which the producer chooses itself. It must not be all zeros.
    pub id: uuid::Uuid,
    /// Increases when a new producer with the same id takes over.
    pub epoch: u16,
    /// Sequence of the batch's first record.
    pub first_sequence: u32,
}

impl BatchBuilder {
    /// Creates an empty builder.
    pub fn new() -> Self {
        Self::default()
    }

    /// Sets the idempotent producer that the batch comes from.
    pub fn producer(&mut self, producer: Producer) -> &mut Self {
        self.producer = Some(producer);
        self
    }

    /// Adds one record. `headers` is empty or the text of a JSON object.
    pub fn push(
        &mut self,
        key: Option<&[u8]>,
        headers: &[u8],
        kind: ValueKind,
        value: &[u8],
    ) -> &mut Self {
        let key_bytes = key.unwrap_or_default();
        let length = FRAME_BYTES - 4 + key_bytes.len() + headers.len() + value.len();
        let field = |length: usize| u32::try_from(length).expect("records are bounded by limits");
        self.frames.reserve(length + 4);
        self.frames.put_u32_le(field(length));
        self.frames.put_u32_le(self.count);
        self.frames.put_u32_le(0);
        let kind_bits = match kind {
            ValueKind::None => 0,
            ValueKind::Json => 1,
            ValueKind::Bytes => 2,
        };
        self.frames
            .put_u8(kind_bits | if key.is_some() { KIND_HAS_KEY } else { 0 });
        self.frames.put_u32_le(field(key_bytes.len()));
        self.frames.put_u32_le(field(headers.len()));
        self.frames.put_slice(key_bytes);
        self.frames.put_slice(headers);
        self.frames.put_slice(value);
        self.count += 1;
        self
    }

    /// Appends all records of `batch`, which must be uncompressed and in Pubsub's own format. This
    /// merges separate publishes into one batch, so that they are committed together.
    pub fn append(&mut self, batch: &Batch) -> &mut Self {
        let first = self.count;
        let start = self.frames.len();
        self.frames.put_slice(&batch.bytes[HEADER_BYTES..]);
        let mut at = start;
        for index in 0..batch.count() {
            self.frames[at + 4..at + 8].copy_from_slice(&(first + index).to_le_bytes());
            at += 4 + u32_at(&self.frames, at) as usize;
        }
        self.count += batch.count();
        self
    }

    /// Returns the number of records so far.
    pub fn count(&self) -> u32 {
        self.count
    }

    /// Returns the size that the finished batch will have, in bytes.
    pub fn len(&self) -> usize {
        HEADER_BYTES + self.frames.len()
    }

    /// Returns whether nothing was added.
    pub fn is_empty(&self) -> bool {
        self.count == 0
    }

    /// Builds the batch with the given base offset, leader epoch and timestamp. [`Batch::placed`]
    /// can replace these values later.
    ///
    /// # Errors
    /// [`BatchError::Limits`] if the batch is empty, or has more records or bytes than the `limits`
    /// module allows.
    pub fn build(
        self,
        base_offset: Offset,
        epoch: LeaderEpoch,
        timestamp_ms: i64,
    ) -> Result<Batch, BatchError> {
        let length = self.len();
        let mut bytes = BytesMut::with_capacity(length);
        bytes.put_slice(MAGIC);
        bytes.put_u32_le(u32::try_from(length).map_err(|_| BatchError::Limits {
            count: self.count,
            length,
        })?);
        bytes.put_u64_le(base_offset);
        bytes.put_u32_le(epoch.0);
        bytes.put_i64_le(timestamp_ms);
        bytes.put_i64_le(timestamp_ms);
        bytes.put_u32_le(0);
        bytes.put_u16_le(self.flags);
        bytes.put_u16_le(self.producer.map_or(0, |producer| producer.epoch));
        bytes.put_u32_le(self.count);
        bytes.put_slice(
            self.producer
                .map_or(uuid::Uuid::nil(), |producer| producer.id)
                .as_bytes(),
        );
        bytes.put_u32_le(self.producer.map_or(0, |producer| producer.first_sequence));
        bytes.put_slice(&self.frames);
        let sum = crc(&bytes[CRC_FROM..]);
        bytes[36..40].copy_from_slice(&sum.to_le_bytes());
        Batch::decode_header(bytes.freeze())
    }
}

#[cfg(test)]
mod tests;
