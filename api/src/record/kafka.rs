//! Kafka record batches (message format 2). They are stored as received, with a Pubsub batch header
//! prepended, so that Kafka clients read back exactly what was sent. For all other readers they are
//! converted to plain batches.

mod codecs;
pub(super) mod headers;
mod logged;
mod suffix;
pub(super) mod timestamps;
mod writer;

use super::marks::{Conversion, SCALAR_MARK, TEXT_MARK};
use super::{
    Batch, BatchBuilder, BatchError, FRAME_BYTES, HEADER_BYTES, Producer, ValueKind,
    check_json_text, crc,
};
use crate::ids::LeaderEpoch;
use crate::limits::{BATCH_BYTES_MAX, BATCH_RECORDS_MAX, LARGE_BATCH_BYTES_MAX};
use bytes::{Bytes, BytesMut};
use codecs::{compressed, decompressed};
use headers::Headers;
pub use headers::header_bytes;
pub use logged::LoggedBatch;
use serde_json::value::RawValue;
use std::borrow::Cow;
use uuid::Uuid;
pub(super) use writer::Writer;
use writer::write_batch;

/// The header flags that identify a Kafka batch.
pub(super) const FLAGS: u16 = 0x100;
/// The maximum number of records in a Kafka batch. Kafka batches have no separate limit on the
/// record count, so this value is the maximum batch size divided by seven bytes, the size of the
/// smallest record.
pub(super) const RECORDS_MAX: usize = BATCH_BYTES_MAX / 7;

/// The maximum number of headers in a record from a Kafka client. The size limit alone would allow
/// far more, because a header can be as small as two bytes, and takes almost no space when
/// compressed.
const HEADERS_MAX: u32 = 10_000;

/// The size of Kafka's own batch header, in bytes.
pub(super) const HEAD: usize = 61;
const CRC_FROM: usize = 21;
const MAX_TIMESTAMP_AT: usize = 35;
const CODEC: u16 = 7;
/// Attribute bit: all records have the batch's maximum timestamp.
const LOG_APPEND_TIME: u16 = 8;
/// Attribute bit: the batch holds records of a transaction. If [`CONTROL`] is also set, the batch
/// is the marker that ends the transaction.
pub(super) const TRANSACTIONAL: u8 = 0x10;
pub(super) const CONTROL: u8 = 0x20;
/// The high bits of the UUID that represents a Kafka producer. The low 64 bits hold the producer's
/// numeric Kafka id.
const PRODUCER: u128 = 0x6b61_666b_6100_0000 << 64;

/// Why a Kafka batch is rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum KafkaBatchError {
    /// The batch is truncated, was corrupted in transit, or is malformed.
    #[error("the batch is corrupt")]
    Damaged,
    /// The batch has a message format that Kafka itself no longer supports.
    #[error(
        "message format {0} is not supported: use a client that writes format 2 (Kafka 0.11 or newer)"
    )]
    OldFormat(u8),
    /// The batch is one of these:
    /// - A transaction marker, which only brokers may write.
    /// - A transactional batch from a producer that does not use transactions.
    /// - A non-transactional batch from a transactional producer.
    #[error(
        "a transactional batch needs a transactional.id, all batches of such a producer must be transactional, \
         and only brokers write markers"
    )]
    Transactional,
    /// The batch exceeds the size limit.
    #[error(
        "a batch can have at most {BATCH_BYTES_MAX} bytes, compressed or not, or {LARGE_BATCH_BYTES_MAX} if its \
        topic raises max.message.bytes: lower batch.size"
    )]
    TooLarge,
    /// A record has too many headers.
    #[error("a record can have at most {HEADERS_MAX} headers")]
    TooManyHeaders,
}

/// Measurements of a Kafka batch, for checking it against limits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct KafkaSizes {
    /// The combined size of the key, headers and value of the largest record.
    pub record_bytes_max: usize,
    /// The largest combined size of key and headers in any record.
    pub key_and_headers_bytes_max: usize,
    /// Whether the batch would exceed the limits of a batch in Pubsub's own format. Such a batch is
    /// accepted only if the cluster has reached feature level 8.
    pub is_large: bool,
    /// The uncompressed size of the batch.
    pub uncompressed_bytes: usize,
    /// The greatest timestamp of a record, relative to the batch's first timestamp.
    timestamp_delta_max: i64,
}

/// One encoded record, with the fields that compaction needs. `bytes` is in the format of the
/// record's batch, which is either Pubsub's or Kafka's.
pub(super) struct Piece<'a> {
    /// The record's offset relative to the batch's base offset.
    pub(super) delta: u32,
    pub(super) key: Option<&'a [u8]>,
    pub(super) deletes: bool,
    pub(super) bytes: &'a [u8],
}

/// One record of a Kafka batch.
pub(super) struct KafkaRecord<'a> {
    /// The record's offset relative to the batch's base offset.
    pub(super) delta: u32,
    /// The record's timestamp relative to the batch's first timestamp, in milliseconds.
    pub(super) timestamp_delta: i64,
    pub(super) key: Option<&'a [u8]>,
    pub(super) value: Option<&'a [u8]>,
    pub(super) headers: Headers<'a>,
}

impl<'a> KafkaRecord<'a> {
    pub(super) fn without_headers(key: &'a [u8], value: &'a [u8]) -> Self {
        Self {
            delta: 0,
            timestamp_delta: 0,
            key: Some(key),
            value: Some(value),
            headers: Headers::default(),
        }
    }

    /// Converts the record to Pubsub's own format, and returns the headers, the value kind and the
    /// value.
    pub(super) fn plain(&self, conversion: Conversion) -> (Vec<u8>, ValueKind, Cow<'a, [u8]>) {
        let headers = self.headers.to_json();
        let Some(value) = self.value else {
            return (headers, ValueKind::None, Cow::Borrowed(&[]));
        };
        let Ok(text) = str::from_utf8(value) else {
            return (headers, ValueKind::Bytes, value.into());
        };

        let is_marked = conversion == Conversion::Marked;
        let is_json = serde_json::from_str::<&RawValue>(text).is_ok_and(|raw| {
            raw.get().len() == value.len() || (is_marked && raw.get().starts_with(['{', '[']))
        });
        if is_json && check_json_text(value).is_ok() {
            let json = match is_marked && !text.trim_start().starts_with(['{', '[']) {
                true => [value, &[SCALAR_MARK]].concat().into(),
                false => value.into(),
            };
            return (headers, ValueKind::Json, json);
        }

        let beside = self.key.map_or(0, <[u8]>::len) + headers.len();
        let string = match conversion {
            Conversion::Bytes => None,
            Conversion::Strings | Conversion::Marked => super::large::json_string(text, beside),
        };
        match string {
            Some(mut string) => {
                string.extend(is_marked.then_some(TEXT_MARK));
                (headers, ValueKind::Json, string.into())
            }
            None => (headers, ValueKind::Bytes, value.into()),
        }
    }
}

fn be<const N: usize>(bytes: &[u8], at: usize) -> [u8; N] {
    bytes[at..at + N].try_into().expect("as many bytes")
}

impl Producer {
    /// Returns the Pubsub producer id for a Kafka producer id.
    pub fn kafka_id(id: u64) -> Uuid {
        Uuid::from_u128(PRODUCER | u128::from(id))
    }

    /// Returns the idempotent producer that the header of a Kafka batch names.
    pub fn of_kafka(sent: &[u8]) -> Option<Self> {
        let head = sent.get(..HEAD)?;
        Some(Self {
            id: Self::kafka_id(u64::try_from(i64::from_be_bytes(be(head, 43))).ok()?),
            epoch: u16::from_be_bytes(be(head, 51)),
            first_sequence: u32::from_be_bytes(be(head, 53)),
        })
    }

    /// Returns whether this is a Kafka producer.
    pub fn is_kafka(&self) -> bool {
        self.id.as_u128() >> 64 == PRODUCER >> 64
    }

    /// Returns how far the sequence number `sequence` is ahead of the sequence number `of`. For
    /// Pubsub producers, sequence numbers only increase. For Kafka producers, they wrap to 0 after
    /// 2³¹ − 1.
    pub fn ahead(&self, sequence: u32, of: u64) -> i64 {
        const ALL: i64 = 1 << 31;
        let distance = i64::from(sequence) - i64::try_from(of).expect("a sum of two sequences");
        if !self.is_kafka() {
            return distance;
        }
        let distance = distance.rem_euclid(ALL);
        if distance < ALL / 2 {
            distance
        } else {
            distance - ALL
        }
    }
}

impl Batch {
    /// Validates one batch from a Kafka client, including every record, and returns it with a
    /// Pubsub header prepended.
    ///
    /// # Errors
    /// See [`KafkaBatchError`].
    pub fn of_kafka(sent: &[u8]) -> Result<(Self, KafkaSizes), KafkaBatchError> {
        Self::of_kafka_within(sent, false, BATCH_BYTES_MAX)
    }

    /// Like [`Batch::of_kafka`], but for records of a transaction.
    ///
    /// # Errors
    /// See [`KafkaBatchError`].
    pub fn of_kafka_in_transaction(sent: &[u8]) -> Result<(Self, KafkaSizes), KafkaBatchError> {
        Self::of_kafka_within(sent, true, BATCH_BYTES_MAX)
    }

    /// Like [`Batch::of_kafka`], but limits both the compressed and the uncompressed size to the
    /// topic's `bytes_max`.
    ///
    /// # Errors
    /// See [`KafkaBatchError`].
    pub fn of_kafka_within(
        sent: &[u8],
        in_transaction: bool,
        bytes_max: usize,
    ) -> Result<(Self, KafkaSizes), KafkaBatchError> {
        let (_, count) = check_head(sent, if in_transaction { TRANSACTIONAL } else { 0 })?;
        let wrap = |inner: &[u8]| {
            if HEADER_BYTES + inner.len() > bytes_max {
                return Err(KafkaBatchError::TooLarge);
            }
            let producer = Producer::of_kafka(sent);
            let builder = BatchBuilder {
                frames: BytesMut::from(inner),
                count,
                producer,
                flags: FLAGS,
            };
            builder
                .build(0, LeaderEpoch::default(), 0)
                .map_err(|_| KafkaBatchError::TooLarge)
        };
        let batch = wrap(sent)?;
        let sizes = batch.check_kafka_records(HEADERS_MAX, bytes_max)?;
        let batch = batch.with_create_time(sizes.timestamp_delta_max);
        if !is_linked(sent) {
            return Ok((batch, sizes));
        }
        let records = batch.kafka_body().map_err(|_| KafkaBatchError::Damaged)?;
        Ok((wrap(&batch.kafka_with(count, &records))?, sizes))
    }

    /// Validates a stored Kafka batch. The batch may be sparse, which means that records were
    /// removed from it. The checks are those of [`Batch::of_kafka`], except that a record may have
    /// any number of headers, and the size limit is `LARGE_BATCH_BYTES_MAX`.
    ///
    /// # Errors
    /// See [`KafkaBatchError`].
    pub fn check_kafka(&self) -> Result<KafkaSizes, KafkaBatchError> {
        let (span, _) = check_head(&self.bytes[HEADER_BYTES..], 0)?;
        if span == self.count() {
            self.check_kafka_records(u32::MAX, LARGE_BATCH_BYTES_MAX)
        } else {
            Err(KafkaBatchError::Damaged)
        }
    }

    fn check_kafka_records(
        &self,
        headers_max: u32,
        bytes_max: usize,
    ) -> Result<KafkaSizes, KafkaBatchError> {
        let body = self
            .kafka_body_within(bytes_max)
            .map_err(|error| match error {
                BatchError::Limits { .. } => KafkaBatchError::TooLarge,
                _ => KafkaBatchError::Damaged,
            })?;
        let mut next = 0;
        let mut count = 0;
        let mut plain_bytes = HEADER_BYTES;
        let mut record_bytes_max = 0;
        let mut timestamp_delta_max = i64::MIN;
        let mut key_and_headers_bytes_max = 0;
        for record in records(&body, 0) {
            let record = record
                .ok()
                .filter(|record| (next..self.count()).contains(&record.delta));
            let KafkaRecord {
                delta,
                timestamp_delta,
                key,
                value,
                headers,
            } = record.ok_or(KafkaBatchError::Damaged)?;
            if headers.count() > headers_max {
                return Err(KafkaBatchError::TooManyHeaders);
            }
            let beside = key.map_or(0, <[u8]>::len) + headers.to_json().len();
            let bytes = beside + value.map_or(0, <[u8]>::len);
            key_and_headers_bytes_max = key_and_headers_bytes_max.max(beside);
            next = delta + 1;
            count += 1;
            plain_bytes += FRAME_BYTES + bytes;
            record_bytes_max = record_bytes_max.max(bytes);
            timestamp_delta_max = timestamp_delta_max.max(timestamp_delta);
        }
        let head = &self.bytes[HEADER_BYTES..];
        let span = u32::from_be_bytes(be(head, 23)).saturating_add(1);
        if count != u32::from_be_bytes(be(head, 57)) || (count != span && !self.is_sparse()) {
            return Err(KafkaBatchError::Damaged);
        }
        let is_large = self.count() as usize > BATCH_RECORDS_MAX || plain_bytes > BATCH_BYTES_MAX;
        let uncompressed_bytes = HEAD + body.len();
        Ok(KafkaSizes {
            record_bytes_max,
            key_and_headers_bytes_max,
            is_large,
            uncompressed_bytes,
            timestamp_delta_max,
        })
    }

    /// Returns whether this is a Kafka batch.
    pub fn is_kafka(&self) -> bool {
        self.form() == FLAGS
    }

    /// Returns the latest timestamp that a Kafka producer set on the records. Returns the broker's
    /// timestamp if the batch is not in Kafka's format, or if its topic uses log append time.
    pub fn max_producer_timestamp_ms(&self) -> i64 {
        let sent = self
            .bytes()
            .get(HEADER_BYTES + MAX_TIMESTAMP_AT..)
            .filter(|_| self.is_kafka());
        sent.and_then(<[u8]>::first_chunk)
            .map_or(self.max_timestamp_ms(), |bytes| i64::from_be_bytes(*bytes))
    }

    /// Converts a Kafka batch to one uncompressed batch in Pubsub's own format. With `exact`, a
    /// text value that is not JSON stays bytes instead of becoming a JSON string. Below feature
    /// level 5, brokers convert Kafka batches with `exact` before storing them.
    ///
    /// # Errors
    /// [`BatchError::Limits`] if the records do not fit into one batch. Otherwise the same as
    /// [`Batch::plain`].
    pub fn plain_of_kafka(&self, exact: bool) -> Result<Self, BatchError> {
        let conversion = match exact {
            true => Conversion::Bytes,
            false => Conversion::Strings,
        };
        let mut builder = BatchBuilder {
            producer: self.producer(),
            ..BatchBuilder::new()
        };
        for record in records(&self.kafka_body()?, 0) {
            let record = record?;
            if record.delta != builder.count() {
                return Err(BatchError::Frame {
                    frame: record.delta,
                });
            }
            let (headers, kind, value) = record.plain(conversion);
            builder.push(record.key, &headers, kind, &value);
            if builder.len() > BATCH_BYTES_MAX {
                return Err(BatchError::Limits {
                    count: self.count(),
                    length: builder.len(),
                });
            }
        }
        if builder.count() != self.count() {
            return Err(BatchError::Frame {
                frame: builder.count(),
            });
        }
        builder.build(
            self.base_offset(),
            self.leader_epoch(),
            self.base_timestamp_ms(),
        )
    }

    /// Returns the timestamp that Kafka clients see on one of this batch's records.
    pub(super) fn kafka_timestamp_ms(&self, record: &KafkaRecord<'_>) -> i64 {
        let head = &self.bytes[HEADER_BYTES..];
        match u16::from_be_bytes(be(head, 21)) & LOG_APPEND_TIME {
            0 => i64::from_be_bytes(be(head, 27)).wrapping_add(record.timestamp_delta),
            _ => i64::from_be_bytes(be(head, 35)),
        }
    }

    /// Returns the decompressed bytes of a Kafka batch's records.
    pub(super) fn kafka_body(&self) -> Result<Bytes, BatchError> {
        self.kafka_body_within(LARGE_BATCH_BYTES_MAX)
    }

    fn kafka_body_within(&self, bytes_max: usize) -> Result<Bytes, BatchError> {
        let inner = &self.bytes[HEADER_BYTES..];
        if inner.len() < HEAD {
            return Err(BatchError::Compression);
        }
        match u16::from_be_bytes(be(inner, 21)) & CODEC {
            0 => Ok(self.bytes.slice(HEADER_BYTES + HEAD..)),
            codec => decompressed(codec, &inner[HEAD..], bytes_max).map(Bytes::from),
        }
    }

    /// Returns the inner Kafka batch with its records replaced, using the same compression. The
    /// offset range is unchanged, as Kafka clients expect of compacted topics.
    pub(super) fn kafka_with(&self, count: u32, records: &[u8]) -> Vec<u8> {
        let inner = &self.bytes[HEADER_BYTES..];
        let mut out = inner[..HEAD].to_vec();
        out[57..61].copy_from_slice(&count.to_be_bytes());
        out.extend(compressed(
            u16::from_be_bytes(be(inner, 21)) & CODEC,
            records,
        ));
        sign(&mut out);
        out
    }

    /// Returns the batch in Kafka's wire format.
    ///
    /// # Errors
    /// Same as [`Batch::plain`].
    pub fn to_kafka(&self) -> Result<Bytes, BatchError> {
        let mut out = if self.is_kafka() {
            BytesMut::from(&self.bytes[HEADER_BYTES..])
        } else if self.is_sparse() {
            write_batch(&self.listed()?, self.count())
        } else {
            write_batch(&self.plain()?, self.count())
        };
        if out.len() < HEAD {
            return Err(BatchError::Compression);
        }
        // These two fields can be overwritten without updating Kafka's checksum, which covers
        // neither the base offset nor the leader epoch.
        out[..8].copy_from_slice(&self.base_offset().to_be_bytes());
        out[12..16].copy_from_slice(&self.leader_epoch().0.to_be_bytes());
        Ok(out.freeze())
    }
}

/// Validates the header of a Kafka batch, and returns the number of offsets that it spans and its
/// declared record count. The batch's transactional and control bits must equal `attributes`.
fn check_head(sent: &[u8], attributes: u8) -> Result<(u32, u32), KafkaBatchError> {
    use KafkaBatchError::{Damaged, OldFormat, Transactional};
    let magic = *sent.get(16).ok_or(Damaged)?;
    if magic != 2 {
        return Err(OldFormat(magic));
    }
    let length = sent
        .len()
        .checked_sub(12)
        .and_then(|length| i32::try_from(length).ok());
    if sent.len() < HEAD || Some(i32::from_be_bytes(be(sent, 8))) != length {
        return Err(Damaged);
    }
    if crc(&sent[CRC_FROM..]) != u32::from_be_bytes(be(sent, 17)) {
        return Err(Damaged);
    }
    if sent[22] & (TRANSACTIONAL | CONTROL) != attributes
        || (attributes != 0 && Producer::of_kafka(sent).is_none())
    {
        return Err(Transactional);
    }
    let span = u32::from_be_bytes(be(sent, 23)).saturating_add(1);
    let count = u32::from_be_bytes(be(sent, 57));
    if (1..=span).contains(&count) {
        Ok((span, count))
    } else {
        Err(Damaged)
    }
}

/// Returns whether the records are compressed with linked LZ4 blocks, which Java clients cannot
/// read.
fn is_linked(sent: &[u8]) -> bool {
    const INDEPENDENT: u8 = 0x20;
    let settings = sent.get(HEAD + 4).copied().unwrap_or_default();
    u16::from_be_bytes(be(sent, 21)) & CODEC == 3 && settings & INDEPENDENT == 0
}

/// Writes the length and the checksum into the header of a Kafka batch.
pub(super) fn sign(batch: &mut [u8]) {
    let length = u32::try_from(batch.len() - 12).expect("bounded by limits");
    batch[8..12].copy_from_slice(&length.to_be_bytes());
    let sum = crc(&batch[CRC_FROM..]);
    batch[17..21].copy_from_slice(&sum.to_be_bytes());
}

/// Consumes a zigzag-encoded varint from the front of `rest`.
fn take_varint(rest: &mut &[u8]) -> Option<i64> {
    let mut number = 0_u64;
    for shift in (0..64).step_by(7) {
        let (first, others) = rest.split_first()?;
        *rest = others;
        number |= u64::from(first & 0x7f) << shift;
        if first & 0x80 == 0 {
            return Some((number >> 1).cast_signed() ^ -(number & 1).cast_signed());
        }
    }
    None
}

/// Consumes length-prefixed bytes. A negative length means null.
fn take_bytes<'a>(rest: &mut &'a [u8]) -> Option<Option<&'a [u8]>> {
    let Ok(length) = usize::try_from(take_varint(rest)?) else {
        return Some(None);
    };
    let (bytes, others) = rest.split_at_checked(length)?;
    *rest = others;
    Some(Some(bytes))
}

/// Consumes a record, and returns the parts that compaction needs.
pub(super) fn take_piece<'a>(rest: &mut &'a [u8]) -> Option<Piece<'a>> {
    let whole = *rest;
    let record = take_record(rest)?;
    let bytes = &whole[..whole.len() - rest.len()];
    Some(Piece {
        delta: record.delta,
        key: record.key,
        deletes: record.value.is_none(),
        bytes,
    })
}

/// Iterates over the records of an uncompressed body, starting at offset delta `from`. Earlier
/// records are skipped without being fully parsed.
pub(super) fn records(
    body: &[u8],
    from: u32,
) -> impl Iterator<Item = Result<KafkaRecord<'_>, BatchError>> {
    let mut rest = body;
    let mut ahead = body;
    let mut frame = from;
    while take_start(&mut ahead).is_some_and(|(delta, ..)| delta < from) {
        rest = ahead;
    }
    std::iter::from_fn(move || {
        if rest.is_empty() {
            return None;
        }
        let record = take_record(&mut rest).ok_or(BatchError::Frame { frame });
        match &record {
            Ok(record) => frame = record.delta.saturating_add(1),
            Err(_) => rest = &[],
        }
        Some(record)
    })
}

/// Consumes a record, and returns its offset delta, its timestamp delta and the bytes that follow
/// them.
fn take_start<'a>(rest: &mut &'a [u8]) -> Option<(u32, i64, &'a [u8])> {
    // Skip the attributes byte, in which Kafka defines no attributes yet.
    let mut record = take_bytes(rest)??.get(1..)?;
    let timestamp_delta = take_varint(&mut record)?;
    let delta = u32::try_from(take_varint(&mut record)?).ok()?;
    Some((delta, timestamp_delta, record))
}

fn take_record<'a>(rest: &mut &'a [u8]) -> Option<KafkaRecord<'a>> {
    let (delta, timestamp_delta, mut record) = take_start(rest)?;
    let key = take_bytes(&mut record)?;
    let value = take_bytes(&mut record)?;
    Some(KafkaRecord {
        delta,
        timestamp_delta,
        key,
        value,
        headers: Headers::parse(record)?,
    })
}

fn put_varint(out: &mut Vec<u8>, number: i64) {
    let mut rest = (number << 1 ^ number >> 63).cast_unsigned();
    while rest > 0x7f {
        out.push(u8::try_from(rest & 0x7f).expect("seven bits") | 0x80);
        rest >>= 7;
    }
    out.push(u8::try_from(rest).expect("seven bits"));
}

fn put_bytes(out: &mut Vec<u8>, bytes: Option<&[u8]>) {
    let length = bytes.map_or(-1, |bytes| {
        i64::try_from(bytes.len()).expect("bounded by limits")
    });
    put_varint(out, length);
    out.extend_from_slice(bytes.unwrap_or_default());
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::record::Producer;
    use std::io::{Read, Write};

    fn ours() -> Batch {
        let mut builder = BatchBuilder::new();
        builder.push(
            Some(b"k"),
            br#"{"a":"1","b":{"base64":"/w=="},"c":["x",null]}"#,
            ValueKind::Json,
            b"{\"n\":1}",
        );
        builder.push(None, b"", ValueKind::Json, br#""a text""#);
        builder.push(Some(b""), b"", ValueKind::Bytes, b"\xff\0");
        builder.push(Some(b"gone"), b"", ValueKind::None, b"");
        builder
            .build(40, LeaderEpoch(3), 1_700_000_000_000)
            .unwrap()
    }

    /// Returns the sample records as a Kafka client would send them, with its own producer id.
    fn sent(codec: u16, pack: impl FnOnce(&[u8]) -> Vec<u8>) -> Vec<u8> {
        let plain = ours().to_kafka().unwrap();
        let mut bytes = plain[..HEAD].to_vec();
        bytes.extend(pack(&plain[HEAD..]));
        bytes[21..23].copy_from_slice(&codec.to_be_bytes());
        bytes[43..51].copy_from_slice(&7_i64.to_be_bytes());
        bytes[51..53].copy_from_slice(&2_i16.to_be_bytes());
        bytes[53..57].copy_from_slice(&9_i32.to_be_bytes());
        signed(bytes)
    }

    fn signed(mut bytes: Vec<u8>) -> Vec<u8> {
        let length = u32::try_from(bytes.len() - 12).unwrap();
        bytes[8..12].copy_from_slice(&length.to_be_bytes());
        let sum = crc(&bytes[CRC_FROM..]);
        bytes[17..21].copy_from_slice(&sum.to_be_bytes());
        bytes
    }

    fn snapped(bytes: &[u8]) -> Vec<u8> {
        snap::raw::Encoder::new().compress_vec(bytes).unwrap()
    }

    #[test]
    fn what_kafka_clients_send_in_any_compression_is_read_by_everybody() {
        let framed = |bytes: &[u8]| {
            let mut out = b"\x82SNAPPY\0\0\0\0\x01\0\0\0\x01".to_vec();
            for half in bytes.chunks(bytes.len() / 2 + 1).map(snapped) {
                out.extend(u32::try_from(half.len()).unwrap().to_be_bytes());
                out.extend(half);
            }
            out
        };
        let zipped = |bytes: &[u8]| {
            let mut out = Vec::new();
            flate2::read::GzEncoder::new(bytes, flate2::Compression::fast())
                .read_to_end(&mut out)
                .unwrap();
            out
        };
        let lz4 = |bytes: &[u8]| {
            let mut encoder = lz4_flex::frame::FrameEncoder::new(Vec::new());
            encoder.write_all(bytes).unwrap();
            encoder.finish().unwrap()
        };
        let zstd = |bytes: &[u8]| zstd::stream::encode_all(bytes, 3).unwrap();
        let all = [
            sent(0, <[u8]>::to_vec),
            sent(1, zipped),
            sent(2, snapped),
            sent(2, framed),
            sent(3, lz4),
            sent(4, zstd),
        ];
        for bytes in all {
            let (kept, _) = Batch::of_kafka(&bytes).unwrap();
            let plain = kept.plain_of_kafka(true).unwrap();
            assert_eq!(
                kept.producer(),
                Some(Producer {
                    id: Producer::kafka_id(7),
                    epoch: 2,
                    first_sequence: 9
                })
            );
            let placed = kept.placed(40, LeaderEpoch(3), 1_700_000_000_000);
            let read = Batch::decode(placed.bytes().clone()).unwrap();
            assert_eq!(
                read.plain().unwrap(),
                plain.placed(40, LeaderEpoch(3), 1_700_000_000_000)
            );
            let records = |batch: &Batch| format!("{:?}", batch.records().collect::<Vec<_>>());
            assert_eq!(records(&read.plain().unwrap()), records(&ours()));
            // Readers get the batch unchanged, except for its base offset and leader epoch.
            assert_eq!(read.to_kafka().unwrap()[16..], bytes[16..]);
            assert_eq!(read.to_kafka().unwrap()[..8], 40_u64.to_be_bytes());
        }
    }

    #[test]
    fn text_that_is_no_json_for_every_reader_becomes_a_string() {
        let plain = |value: &[u8]| {
            let record = KafkaRecord {
                delta: 0,
                timestamp_delta: 0,
                key: None,
                value: Some(value),
                headers: Headers::default(),
            };
            let (_, kind, value) = record.plain(Conversion::Strings);
            (kind, value.into_owned())
        };
        assert_eq!(
            plain(b"{\"a\": 1}"),
            (ValueKind::Json, b"{\"a\": 1}".into())
        );
        let deep = "[".repeat(101) + &"]".repeat(101);
        for text in ["a text", " 1", "", "1e999", r#""\ud800""#, &deep] {
            assert_eq!(
                plain(text.as_bytes()),
                (ValueKind::Json, serde_json::to_vec(text).unwrap())
            );
        }
        assert_eq!(
            plain(&vec![0; 750_000]).0,
            ValueKind::Bytes,
            "the string would not fit into a batch"
        );
    }

    #[test]
    fn a_record_with_too_many_headers_is_refused_but_stays_readable_once_stored() {
        let with = |count: u32| {
            let mut out = Writer::new(0);
            let headers = (0..count).map(|_| ("", None)).collect();
            out.push(&KafkaRecord {
                delta: 0,
                timestamp_delta: 0,
                key: None,
                value: None,
                headers,
            });
            out.finish(1, 0, 0)
        };
        assert!(Batch::of_kafka(&with(HEADERS_MAX)).is_ok());
        assert_eq!(
            Batch::of_kafka(&with(HEADERS_MAX + 1)),
            Err(KafkaBatchError::TooManyHeaders)
        );
        let stored = BatchBuilder {
            frames: with(200_000),
            count: 1,
            producer: None,
            flags: FLAGS,
        };
        let stored = stored.build(0, LeaderEpoch(1), 0).unwrap();
        assert!(stored.check_kafka().is_ok());
        let plain = stored.dense().unwrap().remove(0);
        let headers: serde_json::Value =
            serde_json::from_slice(plain.records().next().unwrap().headers).unwrap();
        assert_eq!(headers[""].as_array().unwrap().len(), 200_000);
    }

    #[test]
    fn a_large_batch_in_any_compression_is_accepted_only_within_the_limit_of_its_topic() {
        let value = vec![0xff; BATCH_BYTES_MAX];
        let mut out = Writer::new(0);
        out.push(&KafkaRecord::without_headers(b"k", &value));
        let plain = out.finish(1, 0, 0);
        for codec in 0..=4_u16 {
            let mut bytes = [&plain[..HEAD], &compressed(codec, &plain[HEAD..])].concat();
            bytes[21..23].copy_from_slice(&codec.to_be_bytes());
            let bytes = signed(bytes);
            assert_eq!(Batch::of_kafka(&bytes), Err(KafkaBatchError::TooLarge));
            let (batch, _) = Batch::of_kafka_within(&bytes, false, LARGE_BATCH_BYTES_MAX).unwrap();
            assert!(
                batch.dense().unwrap()[0].records().next().unwrap().value == value,
                "codec {codec}"
            );
        }
    }

    #[test]
    fn a_changed_batch_in_any_compression_is_refused_or_readable() {
        for codec in 0..=4 {
            let good = sent(codec, |records| compressed(codec, records));
            for (at, byte) in (CRC_FROM..good.len())
                .flat_map(|at| [0, 1, 0x7f, 0x80, 0xff].map(|byte| (at, byte)))
            {
                let mut changed = good.clone();
                changed[at] = byte;
                let Ok((batch, _)) = Batch::of_kafka(&signed(changed)) else {
                    continue;
                };
                let stored =
                    Batch::decode(batch.placed(40, LeaderEpoch(3), 7).bytes().clone()).unwrap();
                let is_readable = stored.dense().is_ok() && stored.kafka_forms(0..100).is_ok();
                assert!(
                    is_readable && stored.to_kafka().is_ok(),
                    "codec {codec}, byte {at} = {byte}"
                );
            }
        }
    }

    #[test]
    fn damage_is_noticed_whether_or_not_the_checksum_was_made_again() {
        let good = sent(0, <[u8]>::to_vec);
        for at in 0..good.len() {
            let mut bad = good.clone();
            bad[at] ^= 0x41;
            // The results are ignored, because some mutations produce another valid batch. The
            // calls only must not panic.
            let _ = Batch::of_kafka(&signed(bad.clone()));
            let _ = Batch::of_kafka(&good[..at]);
            if at >= CRC_FROM {
                assert_eq!(Batch::of_kafka(&bad), Err(KafkaBatchError::Damaged));
            }
        }
        let mut transactional = good;
        transactional[22] |= 0x10;
        assert_eq!(
            Batch::of_kafka(&signed(transactional)),
            Err(KafkaBatchError::Transactional)
        );
    }
}
