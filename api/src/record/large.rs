//! Support for large batches. A batch is large if it exceeds [`BATCH_BYTES_MAX`]. Earlier releases
//! cannot decode such a batch.
//!
//! Only a Kafka batch, or a batch of one record, may be large. A client that reads Pubsub's own
//! format therefore receives a large batch only when a single record does not fit into an ordinary
//! batch. Code that publishes a batch must check its size against its topic's limit.

use super::Batch;
use crate::ids::TopicName;
use crate::limits::{
    BATCH_BYTES_MAX, KEY_AND_HEADERS_BYTES_MAX, LARGE_BATCH_BYTES_MAX, RECORD_BYTES_MAX,
};
use std::io::Cursor;

/// The space that a record leaves in a batch for framing and dead-letter headers, in bytes.
pub(super) const DEAD_LETTER_BYTES: usize = 64 << 10;

impl Batch {
    /// Returns whether the batch exceeds the size limit of an ordinary batch.
    pub fn is_large(&self) -> bool {
        self.bytes.len() > BATCH_BYTES_MAX
    }

    /// Returns the size limit for this batch, in bytes. Kafka batches and batches of one record
    /// have a higher limit than other batches. The limit applies to both the compressed and the
    /// uncompressed size.
    pub(super) fn bytes_max(&self) -> usize {
        if self.count() == 1 || self.is_kafka() {
            LARGE_BATCH_BYTES_MAX
        } else {
            BATCH_BYTES_MAX
        }
    }
}

/// Returns whether a value of `max_record_bytes` is above the default.
pub fn raises_record_limit(max_record_bytes: Option<u64>) -> bool {
    max_record_bytes.is_some_and(|bytes| bytes > RECORD_BYTES_MAX as u64)
}

/// Checks a published record against its topic's size limit, `most`. `bytes` is the record's total
/// size, and `beside` is the size of its key and headers.
///
/// # Errors
/// Returns a message for the producer that names the exceeded limit.
pub fn check_record_size(
    topic: &TopicName,
    most: usize,
    bytes: usize,
    beside: usize,
) -> Result<(), String> {
    if bytes > most {
        return Err(format!(
            "a record has {bytes} bytes of key, headers and value; topic {topic} accepts at most {most} \
             (max_record_bytes)"
        ));
    }
    if beside > KEY_AND_HEADERS_BYTES_MAX {
        return Err(format!(
            "a record has {beside} bytes of key and headers; the limit is {KEY_AND_HEADERS_BYTES_MAX} in every \
             topic: put large data into the value"
        ));
    }
    Ok(())
}

/// Encodes the text value of a Kafka record as a JSON string. Escaping can make the text up to six
/// times larger.
///
/// Returns `None` if the string does not fit into a batch. The batch must also have space for
/// `beside` bytes of key and headers, and for dead-letter headers. The limit for large batches
/// applies only if the unescaped text exceeds the default record limit.
pub(super) fn json_string(text: &str, beside: usize) -> Option<Vec<u8>> {
    let is_large = text.len() > RECORD_BYTES_MAX;
    let batch_bytes = if is_large {
        LARGE_BATCH_BYTES_MAX
    } else {
        BATCH_BYTES_MAX
    };
    let bytes_max = (batch_bytes - DEAD_LETTER_BYTES).checked_sub(beside)?;
    if !is_large {
        return serde_json::to_vec(text)
            .ok()
            .filter(|string| string.len() <= bytes_max);
    }
    // With a fixed-size buffer, encoding fails as soon as the limit is reached. The unused part of
    // the buffer costs no physical memory, because its pages are never touched.
    let mut buffer = Cursor::new(vec![0; bytes_max].into_boxed_slice());
    serde_json::to_writer(&mut buffer, text).ok()?;
    let length = usize::try_from(buffer.position()).ok()?;
    let mut string = buffer.into_inner().into_vec();
    string.truncate(length);
    Some(string)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::ids::LeaderEpoch;
    use crate::record::{
        BatchBuilder, BatchError, Compression, FRAME_BYTES, HEADER_BYTES, ValueKind,
    };

    fn batch(lengths: &[usize]) -> Result<Batch, BatchError> {
        let mut builder = BatchBuilder::new();
        for length in lengths {
            builder.push(None, b"", ValueKind::Bytes, &vec![7; *length]);
        }
        builder.build(0, LeaderEpoch(0), 0)
    }

    #[test]
    fn only_a_batch_of_one_record_may_be_large() {
        let most = LARGE_BATCH_BYTES_MAX - HEADER_BYTES - FRAME_BYTES;
        let largest = batch(&[most]).unwrap();
        assert!(largest.is_large() && Batch::decode(largest.bytes().clone()).is_ok());
        assert!(
            !batch(&[BATCH_BYTES_MAX - HEADER_BYTES - FRAME_BYTES])
                .unwrap()
                .is_large()
        );
        for lengths in [&[most + 1][..], &[BATCH_BYTES_MAX, 0]] {
            assert!(
                matches!(batch(lengths), Err(BatchError::Limits { .. })),
                "{lengths:?}"
            );
        }
    }

    #[test]
    fn text_becomes_a_string_unless_its_escapes_exceed_the_batch_of_its_size_class() {
        let length =
            |text: &str, times| json_string(&text.repeat(times), 0).map(|string| string.len());
        assert_eq!(length("\0", RECORD_BYTES_MAX), None);
        assert_eq!(length("\"", 5 << 20), Some((10 << 20) + 2));
        assert_eq!(length("\0", 3 << 20), None);
    }

    #[test]
    fn only_a_batch_of_one_record_is_decompressed_to_a_large_one() {
        let large = batch(&[BATCH_BYTES_MAX]).unwrap();
        let compressed = large.compressed(Compression::Zstd).unwrap();
        assert_eq!(compressed.plain_length(), Some(large.bytes().len()));
        assert_eq!(compressed.plain(), Ok(large));
        let mut bytes = compressed.bytes().to_vec();
        bytes[44] = 2;
        assert_eq!(
            Batch::decode_header(bytes.into()).unwrap().plain(),
            Err(BatchError::Compression)
        );
    }
}
