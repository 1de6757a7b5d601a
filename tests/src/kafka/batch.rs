//! Uncompressed Kafka record batches (format 2), encoded and decoded without the broker's code.

use anyhow::ensure;
use bytes::{Buf, BufMut, Bytes};

/// The batch attribute flag that is set on a transaction's records and markers.
pub const TRANSACTIONAL: u8 = 0x10;
/// The batch attribute flag that is set on transaction markers.
pub const CONTROL: u8 = 0x20;

/// A record as Kafka clients see it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Record {
    /// The key, or null.
    pub key: Option<Vec<u8>>,
    /// The value, or null.
    pub value: Option<Vec<u8>>,
    /// Headers in order; names may repeat.
    pub headers: Vec<(String, Option<Vec<u8>>)>,
    /// The producer's timestamp.
    pub timestamp_ms: i64,
}

impl Record {
    /// Returns a record with a value and a fixed timestamp.
    pub fn of(value: impl Into<Vec<u8>>) -> Self {
        Self {
            value: Some(value.into()),
            timestamp_ms: 1_700_000_000_000,
            ..Self::default()
        }
    }
}

/// A record with its offset.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Fetched {
    /// The offset in its partition.
    pub offset: i64,
    pub record: Record,
}

/// The producer id, epoch and first sequence number of an idempotent producer's batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Producer {
    /// The producer id.
    pub id: i64,
    /// The producer epoch.
    pub epoch: i16,
    /// The sequence of the first record.
    pub sequence: i32,
}

/// Encodes one batch of at least one record.
pub fn encode(records: &[Record], producer: Option<Producer>) -> Bytes {
    encode_with(0, records, producer)
}

/// As [`encode`], for records of a transaction.
pub fn encode_in_transaction(records: &[Record], producer: Producer) -> Bytes {
    encode_with(TRANSACTIONAL, records, Some(producer))
}

/// Encodes one batch like [`encode`], but sets the batch's attribute flags to `attributes`.
pub fn encode_with(attributes: u8, records: &[Record], producer: Option<Producer>) -> Bytes {
    let Producer {
        id,
        epoch,
        sequence,
    } = producer.unwrap_or(Producer {
        id: -1,
        epoch: -1,
        sequence: -1,
    });
    let count = i32::try_from(records.len()).expect("a small batch");
    let base_ms = records[0].timestamp_ms;
    let mut body = Vec::new();
    body.put_i16(attributes.into());
    body.put_i32(count - 1);
    body.put_i64(base_ms);
    body.put_i64(
        records
            .iter()
            .map(|record| record.timestamp_ms)
            .fold(base_ms, i64::max),
    );
    body.put_i64(id);
    body.put_i16(epoch);
    body.put_i32(sequence);
    body.put_i32(count);
    for (delta, record) in (0..).zip(records) {
        let mut one = vec![0];
        put_varint(&mut one, record.timestamp_ms - base_ms);
        put_varint(&mut one, delta);
        put_bytes(&mut one, record.key.as_deref());
        put_bytes(&mut one, record.value.as_deref());
        put_varint(
            &mut one,
            i64::try_from(record.headers.len()).expect("a small record"),
        );
        for (name, value) in &record.headers {
            put_bytes(&mut one, Some(name.as_bytes()));
            put_bytes(&mut one, value.as_deref());
        }
        put_bytes(&mut body, Some(&one));
    }
    let checksum = crc_fast::checksum(crc_fast::CrcAlgorithm::Crc32Iscsi, &body);
    let mut batch = Vec::new();
    batch.put_i64(0);
    batch.put_i32(i32::try_from(body.len() + 9).expect("a small batch"));
    batch.put_i32(-1);
    batch.put_u8(2);
    batch.put_u32(u32::try_from(checksum).expect("32 bits"));
    batch.extend(body);
    batch.into()
}

/// Decodes consecutive batches, and returns their records and the offset after the last batch.
///
/// # Errors
/// Fails if a batch is compressed.
pub fn decode(mut batches: Bytes) -> anyhow::Result<(Vec<Fetched>, i64)> {
    let mut all = Vec::new();
    let mut end = -1;
    while batches.has_remaining() {
        let base_offset = batches.get_i64();
        let length = usize::try_from(batches.get_i32())?;
        // Skip the first 9 bytes: the leader epoch, the magic byte and the checksum.
        let mut batch = batches.split_to(length).split_off(9);
        let attributes = batch.get_i16();
        ensure!(
            attributes & 7 == 0,
            "the batch at {base_offset} is compressed"
        );
        end = base_offset + i64::from(batch.get_i32()) + 1;
        let base_ms = batch.get_i64();
        let max_ms = batch.get_i64();
        // Skip the producer id, epoch and base sequence.
        batch.advance(14);
        for _ in 0..batch.get_i32() {
            let _length = get_varint(&mut batch);
            let _attributes = batch.get_u8();
            let after_ms = get_varint(&mut batch);
            let delta = get_varint(&mut batch);
            let key = get_bytes(&mut batch);
            let value = get_bytes(&mut batch);
            let mut headers = Vec::new();
            for _ in 0..get_varint(&mut batch) {
                let name = String::from_utf8(get_bytes(&mut batch).unwrap_or_default())?;
                headers.push((name, get_bytes(&mut batch)));
            }
            let is_log_append_time = attributes & 8 != 0;
            let timestamp_ms = if is_log_append_time {
                max_ms
            } else {
                base_ms + after_ms
            };
            let record = Record {
                key,
                value,
                headers,
                timestamp_ms,
            };
            all.push(Fetched {
                offset: base_offset + delta,
                record,
            });
        }
    }
    Ok((all, end))
}

fn put_varint(to: &mut Vec<u8>, number: i64) {
    let mut rest = ((number << 1) ^ (number >> 63)).cast_unsigned();
    while rest > 0x7f {
        to.push(rest.to_le_bytes()[0] | 0x80);
        rest >>= 7;
    }
    to.push(rest.to_le_bytes()[0]);
}

fn put_bytes(to: &mut Vec<u8>, bytes: Option<&[u8]>) {
    put_varint(
        to,
        bytes.map_or(-1, |bytes| {
            i64::try_from(bytes.len()).expect("a small record")
        }),
    );
    to.extend_from_slice(bytes.unwrap_or_default());
}

fn get_varint(from: &mut Bytes) -> i64 {
    let mut number = 0_u64;
    for shift in (0..64).step_by(7) {
        let byte = from.get_u8();
        number |= u64::from(byte & 0x7f) << shift;
        if byte & 0x80 == 0 {
            break;
        }
    }
    (number >> 1).cast_signed() ^ -(number & 1).cast_signed()
}

fn get_bytes(from: &mut Bytes) -> Option<Vec<u8>> {
    let length = usize::try_from(get_varint(from)).ok()?;
    Some(from.split_to(length).to_vec())
}
