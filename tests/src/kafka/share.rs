//! A share consumer's fetches and acknowledgements in one partition.

use super::Connection;
use super::batch::{self, Record};
use anyhow::ensure;
use bytes::Bytes;
use pubsub_core::kafka::Api;
use pubsub_core::kafka::codec::{Malformed, Reader, Writer};
use uuid::Uuid;

/// The acknowledgement that finishes a record.
pub const ACCEPT: u8 = 1;
/// The acknowledgement that fails one attempt.
pub const RELEASE: u8 = 2;
/// The acknowledgement that fails a record for good.
pub const REJECT: u8 = 3;
/// The acknowledgement that restarts a record's lock.
pub const RENEW: u8 = 4;

/// A `ShareFetch` request of the member `member`.
#[derive(Clone, Copy, Debug)]
pub struct ShareFetch<'a> {
    pub group: &'a str,
    /// The topic's id and the partition's index.
    pub partition: (Uuid, i32),
    /// The session epoch. 0 opens a session.
    pub epoch: i32,
    pub records_max: i32,
    /// The offset and the type of each acknowledgement.
    pub acks: &'a [(i64, u8)],
}

/// The response to a `ShareFetch` request.
#[derive(Debug, Default)]
pub struct Fetched {
    pub code: i16,
    pub fetch_code: i16,
    pub acknowledge_code: i16,
    /// The offset and delivery count of each record.
    pub records: Vec<(i64, i16)>,
    /// The contents of `records`.
    pub contents: Vec<Record>,
}

/// Each connection stands for another consumer.
///
/// # Errors
/// Fails if the socket has no address.
pub fn member_of(kafka: &Connection) -> anyhow::Result<String> {
    Ok(kafka.stream.local_addr()?.to_string())
}

impl ShareFetch<'_> {
    /// Sends only the acknowledgements, in a `ShareAcknowledge` request.
    ///
    /// # Errors
    /// Fails without a valid response.
    pub async fn acknowledge(self, kafka: &mut Connection) -> anyhow::Result<Fetched> {
        let member = member_of(kafka)?;
        let response = kafka.call_any(Api::ShareAcknowledge, 1, |to| {
            to.string(self.group).string(&member).i32(self.epoch);
            write_partition(to, self.partition, self.acks);
            to.tags()
        });
        let response = response.await?;

        let from = &mut Reader::new(&response, true);
        let (_throttle_ms, code) = (from.i32()?, read_code(from)?);
        let mut fetched = Fetched {
            code,
            ..Fetched::default()
        };
        if code == 0 {
            let _only_partition = (from.i8()?, from.uuid()?, from.i8()?, from.i32()?);
            fetched.acknowledge_code = read_code(from)?;
        }
        Ok(fetched)
    }

    /// Sends the request, which waits briefly for records.
    ///
    /// # Errors
    /// Fails without a valid response, or unless it has exactly the acquired records.
    pub async fn send(self, kafka: &mut Connection) -> anyhow::Result<Fetched> {
        let member = member_of(kafka)?;
        let response = kafka.call_any(Api::ShareFetch, 2, |to| {
            to.string(self.group).string(&member).i32(self.epoch);
            to.i32(100).i32(1).i32(1 << 20);
            to.i32(self.records_max).i32(self.records_max).i8(1).i8(0);
            write_partition(to, self.partition, self.acks);
            to.list(&[], |_, (): &()| {}).tags()
        });
        let response = response.await?;

        let from = &mut Reader::new(&response, true);
        let (_throttle_ms, code, _lock_ms) = (from.i32()?, read_code(from)?, from.i32()?);
        let topics = from.list(|from| {
            from.uuid()?;
            let partitions = from.list(read_partition)?.unwrap_or_default();
            from.tags().map(|()| partitions)
        })?;
        let _endpoints = (from.list(Reader::i32)?, from.tags()?);
        ensure!(from.i8().is_err(), "the response has bytes left over");

        let first = topics.into_iter().flatten().flatten().next();
        let (fetched, batches) = first.unwrap_or_default();
        let (sent, _) = batch::decode(batches)?;
        let offsets = sent.iter().map(|record| record.offset);
        ensure!(
            offsets.eq(fetched.records.iter().map(|(offset, _)| *offset)),
            "the batches have other records than {:?}",
            fetched.records
        );
        Ok(Fetched {
            code,
            contents: sent.into_iter().map(|it| it.record).collect(),
            ..fetched
        })
    }
}

/// Writes a request's only partition with acknowledgements, each an offset and a type.
pub fn write_partition(to: &mut Writer, (topic, index): (Uuid, i32), acks: &[(i64, u8)]) {
    to.list(&[topic], |to, topic| {
        to.uuid(*topic).list(&[index], |to, index| {
            to.i32(*index).list(acks, |to, (offset, kind)| {
                to.i64(*offset).i64(*offset);
                to.bytes(&[Bytes::from(vec![*kind])]).tags();
            });
            to.tags();
        });
        to.tags();
    });
}

/// Reads an error code, and skips its message.
///
/// # Errors
/// The response ends early.
pub fn read_code(from: &mut Reader<'_>) -> Result<i16, Malformed> {
    let code = from.i16()?;
    from.nullable_string().map(|_message| code)
}

/// Returns a partition's result without its contents, and its batches.
fn read_partition(from: &mut Reader<'_>) -> Result<(Fetched, Bytes), Malformed> {
    let (_index, fetch_code, acknowledge_code) = (from.i32()?, read_code(from)?, read_code(from)?);
    let _leader = (from.i32()?, from.i32()?, from.tags()?);
    let batches = Bytes::copy_from_slice(from.bytes()?.unwrap_or_default());

    let mut records = Vec::new();
    from.list(|from| {
        let (first, last, count) = (from.i64()?, from.i64()?, from.i16()?);
        records.extend((first..=last).map(|offset| (offset, count)));
        from.tags()
    })?;
    from.tags()?;

    let fetched = Fetched {
        fetch_code,
        acknowledge_code,
        records,
        ..Fetched::default()
    };
    Ok((fetched, batches))
}
