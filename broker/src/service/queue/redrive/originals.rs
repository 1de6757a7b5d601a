//! Finds the records of which dead letters claim to be copies.

use crate::service::Service;
use crate::service::context::SYSTEM;
use crate::service::error::ServiceResult;
use crate::service::read::fetch::{Cursor, Reading};
use crate::service::read::page::Page;
use crate::service::topics::Topic;
use pubsub_core::group::redrive::Letter;
use pubsub_core::ids::TopicPartition;
use pubsub_core::limits::REDRIVE_STEP_LETTERS;
use tokio::time::Instant;

/// The approximate size of one read, in bytes. It is small, because failed jobs may be far apart.
const PAGE_BYTES: usize = 64 << 10;

/// Reads a queue's topic, and keeps the last page.
pub(super) struct Originals<'a> {
    service: &'a Service,
    topic: &'a Topic,
    page: Option<Page>,
}

impl<'a> Originals<'a> {
    pub(super) fn new(service: &'a Service, topic: &'a Topic) -> Self {
        Self {
            service,
            topic,
            page: None,
        }
    }

    /// Returns whether the topic has the dead letter's key and value where its headers say.
    ///
    /// # Errors
    /// 503 if that partition cannot be read.
    pub(super) async fn has(&mut self, letter: &Letter) -> ServiceResult<bool> {
        let (partition, offset) = letter.origin();
        if partition >= self.topic.partitions() {
            return Ok(false);
        }

        // No further read is needed for a record that is deleted, or was never written.
        let knows = |page: &Page| {
            let is_retained = (page.log_start..page.readable_end).contains(&offset);
            page.partition == partition
                && (!is_retained || (page.from..page.end()).contains(&offset))
        };
        if !self.page.as_ref().is_some_and(knows) {
            let reading = Reading {
                records_max: u32::try_from(REDRIVE_STEP_LETTERS).unwrap_or(u32::MAX),
                bytes_max: PAGE_BYTES,
                ..Reading::of(self.service, self.topic, &SYSTEM)
            };
            let topic = self.topic.id;
            let cursor = Cursor::new(TopicPartition { topic, partition }, offset);
            self.page = Some(reading.page(cursor, Instant::now()).await?);
        }

        let mut records = self.page.iter().flat_map(|page| page.records());
        Ok(records.any(|record| record.offset == offset && letter.is_copy_of(&record)))
    }
}
