//! Checks that the records of a compressed Kafka batch stay readable when they are converted.

use super::large::DEAD_LETTER_BYTES;
use super::marks::Conversion;
use super::{Batch, kafka};

impl Batch {
    /// Checks that each record of a Kafka batch fits into a batch of `bytes_max` bytes, both when
    /// it is converted for HTTP readers and when it is copied as a dead letter.
    ///
    /// This converts every record, so call it only if one exceeds its topic's record limit.
    ///
    /// # Errors
    /// Returns a message for the producer that names the exceeded limit.
    pub fn check_kafka_conversion(&self, bytes_max: usize) -> Result<(), String> {
        let most = bytes_max.saturating_sub(DEAD_LETTER_BYTES);
        let body = self.kafka_body().map_err(|error| error.to_string())?;

        for record in kafka::records(&body, 0) {
            let record = record.map_err(|error| error.to_string())?;
            let (json_headers, _, value) = record.plain(Conversion::Strings);

            // A dead letter has Kafka's format, in which repeated header names take more space.
            let mut kafka_headers = Vec::new();
            record.headers.write(&mut kafka_headers);
            let headers = json_headers.len().max(kafka_headers.len());

            let bytes = record.key.map_or(0, <[u8]>::len) + headers + value.len();
            if bytes > most {
                return Err(format!(
                    "a record has {bytes} bytes when it is decompressed and its text is escaped as JSON; \
                     the limit is {most}: raise the topic's max.message.bytes"
                ));
            }
        }
        Ok(())
    }
}
