//! A Kafka producer. As in Kafka's own clients, records that are waiting at the same time share a
//! request.

use super::wire::{Answer, Wire};
use anyhow::{Context, ensure};
use bytes::Bytes;
use crc_fast::CrcAlgorithm::Crc32Iscsi;
use pubsub_core::kafka::Api;
use pubsub_core::kafka::codec::{Malformed, Reader, Writer};
use std::io::Write;

/// The maximum number of requests in flight per producer, as in Kafka clients.
const REQUESTS_MAX: u32 = 5;

/// A producer that publishes to the partitions of one leader in rotation.
pub(crate) struct Kafka {
    topic: String,
    partitions: Vec<u32>,
    /// Index of the partition that gets the next batch.
    next: usize,
    records: Records,
    waiting: u32,
}

/// The contents of a producer's requests.
pub(crate) enum Records {
    /// Each request carries the same pre-encoded batch. The number is the batch's record count.
    Batch(Bytes, u32),
    /// Each request carries all records that are waiting to be sent, spread evenly over the
    /// partitions. The vector holds a pre-encoded batch for each size: the batch at index `n` has
    /// `n + 1` records.
    Waiting(Vec<Bytes>),
}

fn int(number: usize) -> [u8; 4] {
    i32::try_from(number)
        .expect("requests are small")
        .to_be_bytes()
}

/// Appends a request: length, API, version, correlation id, client id and body.
pub(crate) fn request(api: Api, version: i16, number: u32, body: &[u8], out: &mut Vec<u8>) {
    let mut head = Writer::bare();
    head.i16(api as i16)
        .i16(version)
        .i32(number.cast_signed())
        .string("bench");
    let head = head.into_bytes();
    out.extend_from_slice(&int(head.len() + body.len()));
    out.extend_from_slice(&head);
    out.extend_from_slice(body);
}

/// Returns the correlation id, the body and the total length of the first response, once it is
/// complete.
pub(crate) fn response(input: &[u8]) -> Option<(u32, &[u8], usize)> {
    let (length, rest) = input.split_first_chunk::<4>()?;
    let length = usize::try_from(u32::from_be_bytes(*length)).ok()?;
    let (number, body) = rest.get(..length)?.split_first_chunk::<4>()?;
    Some((u32::from_be_bytes(*number), body, length + 4))
}

/// Reads a list that is never null.
pub(crate) fn list<'a, T>(
    from: &mut Reader<'a>,
    element: impl FnMut(&mut Reader<'a>) -> Result<T, Malformed>,
) -> Result<Vec<T>, Malformed> {
    from.list(element)?.ok_or(Malformed)
}

/// Writes a signed integer in the format of Kafka records: zigzag-encoded, seven bits per byte.
fn varint(number: i64, out: &mut Vec<u8>) {
    let mut rest = ((number << 1) ^ (number >> 63)).cast_unsigned();
    while rest >= 0x80 {
        out.push(rest.to_le_bytes()[0] | 0x80);
        rest >>= 7;
    }
    out.push(rest.to_le_bytes()[0]);
}

const LZ4: u8 = 3;

/// Encodes `values` as a Kafka record batch in message format 2.
pub(crate) fn batch(values: &[Vec<u8>], compressed: bool) -> Bytes {
    let mut records = Vec::new();
    for (offset, value) in (0..).zip(values) {
        let mut record = vec![0];
        // Timestamp delta, offset delta, null key, value, and no headers.
        for number in [
            0,
            offset,
            -1,
            i64::try_from(value.len()).expect("small values"),
        ] {
            varint(number, &mut record);
        }
        record.extend_from_slice(value);
        varint(0, &mut record);
        varint(
            i64::try_from(record.len()).expect("small records"),
            &mut records,
        );
        records.append(&mut record);
    }
    if compressed {
        let mut frame = lz4_flex::frame::FrameEncoder::new(Vec::new());
        frame.write_all(&records).expect("memory takes everything");
        records = frame.finish().expect("memory takes everything");
    }
    let now = std::time::SystemTime::now()
        .duration_since(std::time::UNIX_EPOCH)
        .unwrap_or_default();
    let now = i64::try_from(now.as_millis())
        .unwrap_or_default()
        .to_be_bytes();
    // Build the part of the batch that the checksum covers: the attributes, the last offset delta,
    // the first and the maximum timestamp, the unset producer fields, the record count and the
    // records.
    let mut summed = vec![0, if compressed { LZ4 } else { 0 }];
    summed.extend_from_slice(&int(values.len() - 1));
    summed.extend_from_slice(&[now, now].concat());
    summed.extend_from_slice(&[0xff; 14]);
    summed.extend_from_slice(&int(values.len()));
    summed.extend_from_slice(&records);
    let mut out = vec![0; 8];
    out.extend_from_slice(&int(summed.len() + 9));
    out.extend_from_slice(&[0; 4]);
    out.push(2);
    let sum = u32::try_from(crc_fast::checksum(Crc32Iscsi, &summed)).expect("32 bits");
    out.extend_from_slice(&sum.to_be_bytes());
    out.extend_from_slice(&summed);
    out.into()
}

/// Appends a Produce request with a batch for each of these partitions.
pub(crate) fn produce(topic: &str, batches: &[(u32, Bytes)], number: u32, out: &mut Vec<u8>) {
    let mut head = Writer::bare();
    // The fields are: a null transactional id, `acks=all`, a timeout of 30 seconds, and one topic.
    head.nullable_string(None)
        .i16(-1)
        .i32(30_000)
        .i32(1)
        .string(topic);
    let start = out.len();
    request(Api::Produce, 3, number, &head.into_bytes(), out);
    // Append the batches directly to `out` instead of to the request body above, so that they are
    // copied only once. The request's length is corrected afterwards.
    out.extend_from_slice(&int(batches.len()));
    for (partition, batch) in batches {
        out.extend_from_slice(&partition.to_be_bytes());
        out.extend_from_slice(&int(batch.len()));
        out.extend_from_slice(batch);
    }
    let length = int(out.len() - start - 4);
    out[start..start + 4].copy_from_slice(&length);
}

/// Checks the body of a Produce response.
///
/// # Errors
/// When any partition failed.
pub(crate) fn produced(body: &[u8]) -> anyhow::Result<()> {
    let mut from = Reader::new(body, false);
    let _topic = (from.i32()?, from.string()?);
    let results = list(&mut from, |from| {
        Ok((from.i32()?, from.i16()?, from.i64()?, from.i64()?))
    });
    for (partition, error, ..) in results.context("read a Produce response")? {
        ensure!(
            error == 0,
            "Produce to partition {partition} failed with Kafka error {error}"
        );
    }
    Ok(())
}

impl Kafka {
    pub(crate) fn new(topic: &str, partitions: Vec<u32>, records: Records) -> Self {
        Self {
            topic: topic.to_owned(),
            partitions,
            next: 0,
            records,
            waiting: 0,
        }
    }
}

impl Wire for Kafka {
    fn request(&mut self, number: u32, idle: u32, out: &mut Vec<u8>) -> u32 {
        if idle == 0 || self.waiting == REQUESTS_MAX {
            return 0;
        }
        let partitions = self.partitions.iter().copied().cycle().skip(self.next);
        let (batches, records): (Vec<_>, u32) = match &self.records {
            Records::Batch(_, records) if idle < *records => return 0,
            Records::Batch(batch, records) => (partitions.zip([batch.clone()]).collect(), *records),
            Records::Waiting(batches) => {
                let used = self.partitions.len().min(idle as usize);
                let shares =
                    (0..used).map(|index| batches[(idle as usize + index) / used - 1].clone());
                (partitions.zip(shares).collect(), idle)
            }
        };
        self.next = (self.next + batches.len()) % self.partitions.len();
        self.waiting += 1;
        produce(&self.topic, &batches, number, out);
        records
    }

    fn answer(&mut self, input: &[u8]) -> anyhow::Result<Option<Answer>> {
        let Some((number, body, bytes)) = response(input) else {
            return Ok(None);
        };
        produced(body)?;
        self.waiting -= 1;
        Ok(Some(Answer {
            bytes,
            number: Some(number),
        }))
    }
}
