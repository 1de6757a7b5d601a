//! The size limits that follow from a topic's `max_record_bytes`.

use super::StoredConfig;
use crate::limits::{
    BATCH_BYTES_MAX, LARGE_BATCH_BYTES_MAX, LARGE_RECORD_BYTES_MAX, RECORD_BYTES_MAX,
};
use crate::record::raises_record_limit;

impl StoredConfig {
    /// Returns the limit for the combined size of a published record's key, headers and value.
    pub fn record_bytes_max(&self) -> usize {
        self.max_record_bytes.map_or(RECORD_BYTES_MAX, |bytes| {
            usize::try_from(bytes).unwrap_or(usize::MAX)
        })
    }

    /// Returns the record limit for a Kafka batch that has `sent_bytes` as sent, and
    /// `uncompressed_bytes` without compression.
    ///
    /// Kafka applies its limit to the compressed batch. The records of a batch that is within the
    /// limit in that form may therefore be larger, if they pass `Batch::check_kafka_conversion`.
    pub fn kafka_record_bytes_max(&self, sent_bytes: usize, uncompressed_bytes: usize) -> usize {
        let limit = self.record_bytes_max();
        if sent_bytes <= limit && limit < uncompressed_bytes {
            LARGE_RECORD_BYTES_MAX
        } else {
            limit
        }
    }

    /// Returns whether the topic's record limit is above the default.
    pub fn allows_large_records(&self) -> bool {
        raises_record_limit(self.max_record_bytes)
    }

    /// Returns the size limit for a batch that is published to this topic, in bytes. The limit
    /// applies to both the compressed and the uncompressed size.
    pub fn batch_bytes_max(&self) -> usize {
        if self.allows_large_records() {
            LARGE_BATCH_BYTES_MAX
        } else {
            BATCH_BYTES_MAX
        }
    }
}
