//! The binary encoding of deduplication receipts. A receipt records that a publish with an
//! idempotency key was appended. The encoding is used between brokers and on disk, and is specified
//! in `docs/internals/record-batch.md`.

use super::{KeyHash, KeyUse, Layout, Receipt, Receipts};
use crate::ids::TopicId;
use crate::partitioner::Partitioner;
use bytes::{Buf, BufMut};
use uuid::Uuid;

/// The encoded size of [`Receipts`] without the list, in bytes.
pub const HEAD_BYTES: usize = 40;
/// The encoded size of a [`Receipt`], in bytes.
pub const RECEIPT_BYTES: usize = 35;

/// Returns how many bytes [`put`] writes.
pub fn length(receipts: &Receipts) -> usize {
    HEAD_BYTES + RECEIPT_BYTES * receipts.list.len()
}

/// Encodes `receipts` and appends them to `out`.
pub fn put(receipts: &Receipts, out: &mut impl BufMut) {
    out.put_slice(receipts.topic.0.as_bytes());
    out.put_u64_le(receipts.base_offset);
    out.put_i64_le(receipts.timestamp_ms);
    out.put_u32_le(receipts.left_ms);
    out.put_u32_le(
        u32::try_from(receipts.list.len()).expect("a batch has no more receipts than records"),
    );
    for Receipt {
        key,
        used,
        piece,
        delta,
    } in receipts.list.iter()
    {
        out.put_u64_le(key.0[0]);
        out.put_u64_le(key.0[1]);
        out.put_u64_le(used.fingerprint);
        out.put_u16_le(used.layout.partitions);
        out.put_u8(match used.layout.partitioner {
            Partitioner::Crc32c => 0,
            Partitioner::Murmur2 => 1,
        });
        out.put_u32_le(*piece);
        out.put_u32_le(*delta);
    }
}

/// Decodes receipts from the front of `bytes`, and advances `bytes` past them. Returns `None` if
/// the receipts are truncated or malformed.
pub fn take(bytes: &mut &[u8]) -> Option<Receipts> {
    let mut head = bytes.split_off(..HEAD_BYTES)?;
    let topic = TopicId(Uuid::from_u128(head.get_u128()));
    let base_offset = head.get_u64_le();
    let timestamp_ms = head.get_i64_le();
    let left_ms = head.get_u32_le();
    let length = usize::try_from(head.get_u32_le())
        .ok()?
        .checked_mul(RECEIPT_BYTES)?;
    let list = bytes
        .split_off(..length)?
        .chunks(RECEIPT_BYTES)
        .map(receipt)
        .collect::<Option<_>>()?;
    Some(Receipts {
        topic,
        base_offset,
        timestamp_ms,
        left_ms,
        list,
    })
}

fn receipt(mut bytes: &[u8]) -> Option<Receipt> {
    let key = KeyHash([bytes.get_u64_le(), bytes.get_u64_le()]);
    let fingerprint = bytes.get_u64_le();
    let partitions = bytes.get_u16_le();
    let partitioner = match bytes.get_u8() {
        0 => Partitioner::Crc32c,
        1 => Partitioner::Murmur2,
        _ => return None,
    };
    let used = KeyUse {
        fingerprint,
        layout: Layout {
            partitions,
            partitioner,
        },
    };
    Some(Receipt {
        key,
        used,
        piece: bytes.get_u32_le(),
        delta: bytes.get_u32_le(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn receipts_are_read_back_and_truncated_ones_are_refused(
            (topic, base_offset, timestamp_ms, left_ms) in any::<(u128, u64, i64, u32)>(),
            list in prop::collection::vec(any::<([u64; 2], u64, u16, bool, u32, u32)>(), 0..4),
        ) {
            let list = list.into_iter().map(|(key, fingerprint, partitions, is_kafka, piece, delta)| {
                let partitioner = if is_kafka { Partitioner::Murmur2 } else { Partitioner::Crc32c };
                let used = KeyUse { fingerprint, layout: Layout { partitions, partitioner } };
                Receipt { key: KeyHash(key), used, piece, delta }
            });
            let topic = TopicId(Uuid::from_u128(topic));
            let receipts = Receipts { topic, base_offset, timestamp_ms, left_ms, list: list.collect() };
            let mut bytes = Vec::new();
            put(&receipts, &mut bytes);
            prop_assert_eq!(bytes.len(), length(&receipts));
            prop_assert!((0..bytes.len()).all(|cut| take(&mut &bytes[..cut]).is_none()));
            prop_assert_eq!(take(&mut &bytes[..]), Some(receipts));
        }
    }
}
