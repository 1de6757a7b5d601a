//! Splits the records of a request into one batch per partition, in the format in which the topic
//! stores them.

use super::body::Body;
use super::json::NewRecord;
use super::{Publish, kafka};
use crate::service::error::{ServiceError, ServiceResult};
use pubsub_core::control::image::StoredConfig;
use pubsub_core::limits::{BATCH_BYTES_MAX, BATCH_RECORDS_MAX};
use pubsub_core::quota::Rate;
use pubsub_core::record::{Batch, BatchBuilder};
use pubsub_core::wire::admin::Partitioner;
use pubsub_core::wire::error::ProblemCode;
use pubsub_core::wire::formats::ValueFormat;
use std::collections::BTreeMap;

/// The records of one partition, with the index of each in the request.
#[derive(Default)]
struct Share {
    builder: BatchBuilder,
    indices: Vec<usize>,
}

/// Chooses a record's partition: the given one, otherwise by its key, otherwise round-robin.
fn choose(
    given: Option<u32>,
    key: Option<&[u8]>,
    (by, partitions): (Partitioner, u32),
    turn: u32,
) -> u32 {
    match (given, key) {
        (Some(partition), _) => partition,
        (None, Some(key)) => by.partition(key, partitions),
        (None, None) => turn % partitions.max(1),
    }
}

pub(super) fn push(builder: &mut BatchBuilder, record: &NewRecord<'_>, format: ValueFormat) {
    let (kind, value) = record.stored_value(format);
    builder.push(record.key.as_deref(), &record.headers, kind, &value);
}

impl Publish<'_> {
    /// Splits `records` into one batch per partition. Returns each partition with its batch, and
    /// with the indexes that the batch's records have in the request. `first` is the index of
    /// `records[0]` in the request.
    pub(super) fn batches(
        &self,
        records: &[NewRecord<'_>],
        first: usize,
    ) -> ServiceResult<Vec<(u32, Batch, Vec<usize>)>> {
        let turn = self.app.turn();
        let mut shares: BTreeMap<u32, Share> = BTreeMap::new();
        for (index, record) in records.iter().enumerate() {
            let share = shares
                .entry(self.choose(record.key.as_deref(), turn))
                .or_default();
            push(&mut share.builder, record, self.format());
            share.indices.push(first + index);
        }
        let batches = shares.into_iter().map(|(partition, mut share)| {
            self.sign(&mut share.builder, first)?;
            let own = share.indices.iter().map(|index| &records[index - first]);
            let batch = self
                .build(share.builder, own)?
                .claimed(self.claim, share.indices[0]);
            Ok((partition, batch, share.indices))
        });
        batches.collect()
    }

    /// Returns the partition of a record. `turn` is the round-robin counter. If the request has an
    /// idempotency key, a value derived from that key replaces `turn`. Every broker then chooses
    /// the same partition for a retry.
    pub(super) fn choose(&self, key: Option<&[u8]>, turn: u32) -> u32 {
        let turn = self.claim.map_or(turn, |claim| claim.key.turn());
        choose(
            self.wanted.partition,
            key,
            (self.layout.partitioner(), self.layout.partitions()),
            turn,
        )
    }

    /// Builds the batch from `builder`, which must already contain `records`.
    pub(super) fn build<'a>(
        &self,
        builder: BatchBuilder,
        records: impl IntoIterator<Item = &'a NewRecord<'a>> + Clone,
    ) -> ServiceResult<Batch> {
        let count = builder.count();
        let length = builder.len();
        let config = &self.topic.entry.config;
        let bytes_max = config.batch_bytes_max();
        let plain = (length <= bytes_max)
            .then(|| builder.build(0, Default::default(), 0).ok())
            .flatten();
        let plain = plain.ok_or_else(|| too_large(count, length, config))?;
        match self
            .traced(&plain)
            .map(|traced| kafka::in_form(traced, records.clone(), bytes_max))
        {
            Some(Ok(traced)) => Ok(traced),
            Some(Err(_)) | None => kafka::in_form(plain, records, bytes_max),
        }
    }

    /// Adds the request's trace context to the records of a binary batch. Any other kind of body is
    /// returned unchanged, because [`Self::build`] adds the trace context to its records.
    pub(super) fn traced_body<'a>(&self, body: Body<'a>) -> Body<'a> {
        let Body::Batch { sent, plain } = &body else {
            return body;
        };
        let Some(plain) = self.traced(plain) else {
            return body;
        };
        Body::like(sent, plain)
    }

    fn traced(&self, plain: &Batch) -> Option<Batch> {
        let traced = self
            .trace?
            .added_to(plain, self.topic.entry.config.record_bytes_max())?;
        self.app.quotas.charge(
            self.cx,
            self.topic.name.as_str(),
            Rate::Publish,
            traced.bytes().len() - plain.bytes().len(),
        );
        Some(traced)
    }
}

fn too_large(count: u32, length: usize, config: &StoredConfig) -> ServiceError {
    let bytes_max = config.batch_bytes_max();
    let detail = if count == 1 {
        format!(
            "the record takes {length} bytes with its JSON escapes; the limit is {bytes_max}: publish the value as \
             binary data"
        )
    } else {
        let alone = if config.allows_large_records() {
            ": send each large record in its own request"
        } else {
            ""
        };
        format!(
            "the request has {count} records in {length} bytes for one partition; the limit per request is \
             {BATCH_RECORDS_MAX} records and {BATCH_BYTES_MAX} bytes{alone}"
        )
    };
    ServiceError::new(ProblemCode::RecordTooLarge, detail)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn a_given_partition_wins_over_the_key_and_the_key_over_turns() {
        let among = (Partitioner::Crc32c, 8);
        assert_eq!(choose(Some(5), Some(b"123456789"), among, 1), 5);
        assert_eq!(choose(None, Some(b"123456789"), among, 1), 4);
        assert_eq!(
            [6, 7, 8, 9].map(|turn| choose(None, None, among, turn)),
            [6, 7, 0, 1]
        );
    }
}
