//! Kafka's Fetch request, and the records in its response.
//!
//! This module has its own batch parser. If it used the brokers' parser, a bug in that parser could
//! go undetected.

use super::kafka::list;
use anyhow::{Context, bail, ensure};
use bytes::Bytes;
use crc_fast::CrcAlgorithm::Crc32Iscsi;
use pubsub_core::kafka::codec::{Reader, Writer};

/// The version of Kafka's Fetch API that this module uses, for both the request and the response.
pub(crate) const VERSION: i16 = 4;
/// The fetch size limits, which are the defaults of Kafka's consumer.
const RESPONSE_BYTES_MAX: i32 = 50 << 20;
const PARTITION_BYTES_MAX: i32 = 1 << 20;
/// Byte positions in a record batch: the end of the length field, the checksum, the start of the
/// checksummed data, and the first record.
const LENGTH_END: usize = 12;
const CHECKSUM: usize = 17;
const ATTRIBUTES: usize = 21;
const RECORDS: usize = 61;

/// Returns the body of a Fetch request. `from` lists each partition with the offset at which to
/// start reading.
pub(crate) fn request(topic: &str, from: &[(u32, u64)], wait_ms: i32) -> Bytes {
    let mut body = Writer::bare();
    // The fields are: replica id -1 (a consumer), the maximum wait, a minimum of one byte, the
    // maximum response size, the isolation level `read_uncommitted`, and one topic.
    body.i32(-1)
        .i32(wait_ms)
        .i32(1)
        .i32(RESPONSE_BYTES_MAX)
        .i8(0)
        .i32(1)
        .string(topic);
    body.list(from, |body, (partition, offset)| {
        body.i32(partition.cast_signed())
            .offset(*offset)
            .i32(PARTITION_BYTES_MAX);
    });
    body.into_bytes()
}

/// Returns the partitions of a response, each with its batches.
///
/// # Errors
/// When any partition failed.
pub(crate) fn partitions(body: &[u8]) -> anyhow::Result<Vec<(u32, &[u8])>> {
    let mut from = Reader::new(body, false);
    let _throttle = from.i32()?;
    let topics = list(&mut from, |from| {
        from.string()?;
        list(from, |from| {
            let partition = from.i32()?;
            let error = from.i16()?;
            let _watermarks = (from.i64()?, from.i64()?);
            let _aborted = from.list(|from| Ok((from.i64()?, from.i64()?)))?;
            Ok((partition, error, from.bytes()?.unwrap_or_default()))
        })
    });
    let checked = |(partition, error, batches): (i32, i16, _)| {
        ensure!(
            error == 0,
            "Fetch from partition {partition} failed with Kafka error {error}"
        );
        Ok((partition.cast_unsigned(), batches))
    };
    topics
        .context("read a Fetch response")?
        .into_iter()
        .flatten()
        .map(checked)
        .collect()
}

/// Calls `visit` with the offset and value of each record. The last batch may be truncated, and is
/// then skipped.
///
/// # Errors
/// When a batch is corrupt or compressed, or `visit` fails.
pub(crate) fn records(
    mut batches: &[u8],
    mut visit: impl FnMut(u64, &[u8]) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    while batches.len() >= LENGTH_END {
        let mut head = Reader::new(batches, false);
        let base_offset = head.i64()?;
        let length = usize::try_from(head.i32()?)?;
        let Some((batch, after)) = batches.split_at_checked(LENGTH_END + length) else {
            break;
        };
        batches = after;
        let mut rest = batch
            .get(RECORDS..)
            .context("a batch is shorter than its header")?;
        let checksum = Reader::new(&batch[CHECKSUM..], false)
            .i32()?
            .cast_unsigned();
        ensure!(
            crc_fast::checksum(Crc32Iscsi, &batch[ATTRIBUTES..]) == u64::from(checksum),
            "a wrong checksum"
        );
        ensure!(
            batch[ATTRIBUTES + 1] & 7 == 0,
            "a batch that was published uncompressed is compressed"
        );
        while !rest.is_empty() {
            let mut record = sized(&mut rest)?.get(1..).context("an empty record")?;
            let _timestamp = varint(&mut record)?;
            let delta = varint(&mut record)?;
            let _key = sized(&mut record)?;
            visit(u64::try_from(base_offset + delta)?, sized(&mut record)?)?;
        }
    }
    Ok(())
}

fn varint(rest: &mut &[u8]) -> anyhow::Result<i64> {
    let mut zigzag = 0_u64;
    for (index, byte) in rest.iter().take(10).enumerate() {
        zigzag |= u64::from(byte & 0x7f) << (7 * index);
        if byte & 0x80 == 0 {
            *rest = &rest[index + 1..];
            return Ok((zigzag >> 1).cast_signed() ^ -(zigzag & 1).cast_signed());
        }
    }
    bail!("a record is truncated")
}

/// Reads a varint length followed by that many bytes. Null is returned as an empty slice.
fn sized<'a>(rest: &mut &'a [u8]) -> anyhow::Result<&'a [u8]> {
    let length = usize::try_from(varint(rest)?).unwrap_or(0);
    rest.split_off(..length).context("a record is truncated")
}
