//! The binary encoding of a [`ReplicateRequest`], the body of `POST /internal/replicate`. The
//! response is JSON.
//!
//! Integers are little-endian. A request is `from epoch u64 · to epoch u64 · item count u32`,
//! followed by its items. An item is `topic 16 bytes · partition u32 · leader epoch u32 · from u64
//! · previous epoch u32 · high watermark u64 · log start u64 · length of the batches u32 ·
//! batches`. Each batch is encoded as [`crate::record`] specifies. If a batch has deduplication
//! receipts, which record the idempotency keys of its requests, they precede the batch.
//!
//! The batches may begin with the keys of deleted records: `PSS1 · from u64 · count u32 · receipts`.

use crate::dedup::codec;
use crate::ids::{BrokerEpoch, LeaderEpoch, TopicId, TopicPartition};
use crate::limits::{REPLICATE_BODY_BYTES_MAX, REPLICATE_ITEM_BYTES};
use crate::peer::messages::{ReplicateItem, ReplicateRequest, Skipped};
use crate::record::{Batch, BatchError};
use bytes::{Buf, BufMut, Bytes, BytesMut};
use uuid::Uuid;

const REQUEST_BYTES: usize = 20;
const ITEM_BYTES: usize = 56;
const SKIPPED_MAGIC: &[u8; 4] = b"PSS1";
const SKIPPED_HEAD_BYTES: usize = 16;
/// Copying a batch up to this size costs less than handling it as a piece of its own.
const COPIED_BYTES_MAX: usize = 4 << 10;
const _: () = assert!(
    ITEM_BYTES <= REPLICATE_ITEM_BYTES,
    "the bound of an item without batches must hold"
);

/// Why bytes are not a replication request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ReplicateDecodeError {
    /// The request exceeds the size limit.
    #[error("the request has {length} bytes, more than the limit")]
    TooLong {
        /// The size of the request in bytes.
        length: usize,
    },
    /// The request is truncated, or is followed by extra bytes.
    #[error("the request's length does not fit its contents: found {have} bytes, expected {want}")]
    Length {
        /// The number of bytes that were left in the request at this point.
        have: usize,
        /// The number of bytes that the decoder expected at this point of the request.
        want: usize,
    },
    /// A batch is corrupt.
    #[error("a batch of item {item} is corrupt")]
    Batch {
        /// Index of the item, from 0.
        item: usize,
        /// Why the batch is invalid.
        #[source]
        source: BatchError,
    },
    /// An item's batches do not begin at the item's start offset, or are not contiguous.
    #[error("the batches of item {item} are not contiguous")]
    Gap {
        /// Index of the item, from 0.
        item: usize,
    },
    /// The idempotency keys of an item's deleted records are malformed.
    #[error("the idempotency keys of item {item} are malformed")]
    Skipped {
        /// Index of the item, from 0.
        item: usize,
    },
}

impl Skipped {
    /// Returns the encoded size in bytes.
    pub(crate) fn link_length(&self) -> usize {
        SKIPPED_HEAD_BYTES + self.receipts.iter().map(codec::length).sum::<usize>()
    }

    fn put(&self, out: &mut BytesMut) {
        out.put_slice(SKIPPED_MAGIC);
        out.put_u64_le(self.from);
        out.put_u32_le(field(self.receipts.len()));
        for receipts in &self.receipts {
            codec::put(receipts, out);
        }
    }

    /// Decodes what follows the magic bytes.
    fn parse(mut bytes: &[u8]) -> Option<Self> {
        let from = bytes.try_get_u64_le().ok()?;
        let count = bytes.try_get_u32_le().ok()?;
        let receipts = (0..count).map(|_| codec::take(&mut bytes));
        Some(Self {
            from,
            receipts: receipts.collect::<Option<_>>()?,
        })
    }
}

impl ReplicateItem {
    /// Returns the encoded size of the batches and of all idempotency keys, in bytes.
    pub(crate) fn body_length(&self) -> usize {
        let batches: usize = self.batches.iter().map(Batch::link_length).sum();
        batches + self.skipped.as_ref().map_or(0, Skipped::link_length)
    }
}

fn field(length: usize) -> u32 {
    u32::try_from(length).expect("requests are bounded by limits")
}

/// Returns the pieces that make up the request's bytes. A large batch is a piece of its own, so that
/// it is not copied.
pub fn encode(request: &ReplicateRequest) -> Vec<Bytes> {
    let is_copied = |batch: &&Batch| batch.bytes().len() <= COPIED_BYTES_MAX;
    let copied = request
        .items
        .iter()
        .flat_map(|item| &item.batches)
        .filter(is_copied);
    let copied_bytes: usize = copied.map(Batch::link_length).sum();

    let mut pieces = Vec::new();
    let mut bytes =
        BytesMut::with_capacity(REQUEST_BYTES + ITEM_BYTES * request.items.len() + copied_bytes);
    bytes.put_u64_le(request.from_epoch.0);
    bytes.put_u64_le(request.to_epoch.0);
    bytes.put_u32_le(field(request.items.len()));
    for item in &request.items {
        bytes.put_slice(item.partition.topic.0.as_bytes());
        bytes.put_u32_le(item.partition.partition);
        bytes.put_u32_le(item.leader_epoch.0);
        bytes.put_u64_le(item.from);
        bytes.put_u32_le(item.prev_epoch.0);
        bytes.put_u64_le(item.high_watermark);
        bytes.put_u64_le(item.log_start);
        bytes.put_u32_le(field(item.body_length()));
        if let Some(skipped) = &item.skipped {
            skipped.put(&mut bytes);
        }
        for batch in &item.batches {
            batch.put_receipts(&mut bytes);
            if is_copied(&batch) {
                bytes.put_slice(batch.bytes());
            } else {
                pieces.extend([bytes.split().freeze(), batch.bytes().clone()]);
            }
        }
    }

    pieces.push(bytes.freeze());
    pieces
}

/// Decodes a request and validates every batch in it. The batches share the memory of `bytes`.
///
/// # Errors
/// See [`ReplicateDecodeError`].
pub fn decode(mut bytes: Bytes) -> Result<ReplicateRequest, ReplicateDecodeError> {
    if bytes.len() > REPLICATE_BODY_BYTES_MAX {
        return Err(ReplicateDecodeError::TooLong {
            length: bytes.len(),
        });
    }
    need(&bytes, REQUEST_BYTES)?;
    let from_epoch = BrokerEpoch(bytes.get_u64_le());
    let to_epoch = BrokerEpoch(bytes.get_u64_le());
    let count = usize::try_from(bytes.get_u32_le()).unwrap_or(usize::MAX);
    // Check the count against the available bytes before allocating memory for it.
    need(&bytes, count.saturating_mul(ITEM_BYTES))?;
    let mut items = Vec::with_capacity(count);
    for index in 0..count {
        items.push(decode_item(&mut bytes, index)?);
    }
    if bytes.is_empty() {
        Ok(ReplicateRequest {
            from_epoch,
            to_epoch,
            items,
        })
    } else {
        Err(ReplicateDecodeError::Length {
            have: bytes.len(),
            want: 0,
        })
    }
}

fn need(bytes: &Bytes, want: usize) -> Result<(), ReplicateDecodeError> {
    let have = bytes.len();
    if have < want {
        Err(ReplicateDecodeError::Length { have, want })
    } else {
        Ok(())
    }
}

fn decode_item(bytes: &mut Bytes, item: usize) -> Result<ReplicateItem, ReplicateDecodeError> {
    need(bytes, ITEM_BYTES)?;
    let mut topic = [0; 16];
    bytes.copy_to_slice(&mut topic);
    let partition = TopicPartition {
        topic: TopicId(Uuid::from_bytes(topic)),
        partition: bytes.get_u32_le(),
    };
    let leader_epoch = LeaderEpoch(bytes.get_u32_le());
    let from = bytes.get_u64_le();
    let prev_epoch = LeaderEpoch(bytes.get_u32_le());
    let high_watermark = bytes.get_u64_le();
    let log_start = bytes.get_u64_le();
    let length = usize::try_from(bytes.get_u32_le()).unwrap_or(usize::MAX);
    need(bytes, length)?;
    let mut body = bytes.split_to(length);
    let mut skipped = None;
    if let Some(rest) = body.strip_prefix(SKIPPED_MAGIC) {
        let found = Skipped::parse(rest).ok_or(ReplicateDecodeError::Skipped { item })?;
        body.advance(found.link_length());
        skipped = Some(found);
    }
    let mut batches: Vec<Batch> = Vec::new();
    let mut end = from;
    while !body.is_empty() {
        let batch = Batch::take_from_link(&mut body)
            .map_err(|source| ReplicateDecodeError::Batch { item, source })?;
        if batch.base_offset() != end {
            return Err(ReplicateDecodeError::Gap { item });
        }
        end = batch.end_offset();
        batches.push(batch);
    }
    Ok(ReplicateItem {
        partition,
        leader_epoch,
        from,
        prev_epoch,
        batches,
        high_watermark,
        log_start,
        skipped,
    })
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::dedup::{KeyHash, KeyUse, Layout, Receipt, Receipts};
    use crate::record::{BatchBuilder, ValueKind};
    use crate::wire::admin::Partitioner;
    use proptest::prelude::*;

    fn encode(request: &ReplicateRequest) -> Bytes {
        super::encode(request).concat().into()
    }

    /// A batch of three or more records is too large to be copied.
    fn batch(base_offset: u64, records: u32, epoch: u32) -> Batch {
        let mut builder = BatchBuilder::new();
        for index in 0..records {
            let repeats = if index == 2 { COPIED_BYTES_MAX / 4 } else { 1 };
            let value = index.to_le_bytes().repeat(repeats);
            builder.push(Some(b"k"), b"", ValueKind::Bytes, &value);
        }
        builder.build(base_offset, LeaderEpoch(epoch), 9).unwrap()
    }

    fn receipts(count: u32) -> Receipts {
        let topic = TopicId(Uuid::from_u128(1));
        let receipt = |piece: u32| Receipt {
            key: KeyHash::new(topic, None, "key"),
            used: KeyUse {
                fingerprint: 2,
                layout: Layout::new(Partitioner::Crc32c, 3),
            },
            piece,
            delta: piece,
        };
        Receipts {
            topic,
            base_offset: 4,
            timestamp_ms: 5,
            left_ms: 6,
            list: (0..count).map(receipt).collect(),
        }
    }

    fn request(shape: &[(u128, u32, u32, u64, Vec<u32>)]) -> ReplicateRequest {
        let items = shape.iter().map(|(topic, partition, epoch, from, counts)| {
            let mut end = *from;
            let batches = counts.iter().map(|count| {
                let batch = batch(end, *count, *epoch);
                end = batch.end_offset();
                batch
            });
            ReplicateItem {
                partition: TopicPartition {
                    topic: TopicId(Uuid::from_u128(*topic)),
                    partition: *partition,
                },
                leader_epoch: LeaderEpoch(*epoch),
                from: *from,
                prev_epoch: LeaderEpoch(epoch / 2),
                batches: batches.collect(),
                high_watermark: from / 2,
                log_start: from / 3,
                skipped: (epoch % 2 == 0).then(|| Skipped {
                    from: from / 4,
                    receipts: counts.iter().map(|count| receipts(*count)).collect(),
                }),
            }
        });
        ReplicateRequest {
            from_epoch: BrokerEpoch(7),
            to_epoch: BrokerEpoch(8),
            items: items.collect(),
        }
    }

    proptest! {
        #[test]
        fn what_is_encoded_is_read_back_unchanged(shape in prop::collection::vec(
            (any::<u128>(), any::<u32>(), any::<u32>(), 0..u64::MAX / 2, prop::collection::vec(1_u32..4, 0..3)), 0..4)) {
            let request = request(&shape);
            prop_assert_eq!(decode(encode(&request)).unwrap(), request);
        }

        #[test]
        fn a_changed_or_missing_byte_never_panics(at in any::<prop::sample::Index>(), value: u8, cut: bool) {
            let whole = encode(&request(&[(1, 2, 3, 40, vec![2, 1])]));
            let at = at.index(whole.len());
            let mut bytes = BytesMut::from(&whole[..]);
            if cut {
                bytes.truncate(at);
                prop_assert!(decode(bytes.freeze()).is_err());
            } else {
                bytes[at] = value;
                // Decoding may succeed or fail, because header fields have no checksum.
                let _ = decode(bytes.freeze());
            }
        }
    }

    #[test]
    fn a_batch_damaged_on_the_way_is_refused() {
        let mut bytes = BytesMut::from(&encode(&request(&[(1, 2, 3, 40, vec![2])]))[..]);
        let last = bytes.len() - 1;
        bytes[last] ^= 1;
        let error = decode(bytes.freeze()).unwrap_err();
        assert!(matches!(
            error,
            ReplicateDecodeError::Batch {
                item: 0,
                source: BatchError::Checksum { .. }
            }
        ));
    }

    #[test]
    fn batches_that_do_not_start_where_the_item_says_are_refused() {
        let mut wrong = request(&[(1, 2, 3, 40, vec![2, 1])]);
        wrong.items[0].from = 41;
        assert_eq!(
            decode(encode(&wrong)),
            Err(ReplicateDecodeError::Gap { item: 0 })
        );
    }

    #[test]
    fn an_invented_item_count_reserves_nothing() {
        let mut bytes = BytesMut::new();
        bytes.put_u64_le(1);
        bytes.put_u64_le(1);
        bytes.put_u32_le(u32::MAX);
        assert!(matches!(
            decode(bytes.freeze()),
            Err(ReplicateDecodeError::Length { .. })
        ));
    }
}
