//! Finds out whether a stream has passed offsets that other records now have (F3). That happens
//! after an unclean election, and after a restore of all volumes.

use super::lanes::{Gap, Lanes};
use crate::cluster::losses::Losses;
use crate::service::Service;
use crate::service::context::SYSTEM;
use crate::service::read::fetch::{Cursor, Reading, WAIT_MAX};
use crate::service::topics::Topic;
use pubsub_core::group::stream::EventId;
use std::sync::Arc;
use tokio::sync::watch;
use tokio::time::Instant;

/// The losses of which an open stream knows.
pub(super) struct KnownLosses {
    known: Arc<Losses>,
    current: watch::Receiver<Arc<Losses>>,
}

impl KnownLosses {
    pub(super) fn new(service: &Service) -> Self {
        let mut current = service.broker.losses();
        let known = Arc::clone(&current.borrow_and_update());
        Self { known, current }
    }

    /// Notes a gap in each topic that has had an unclean election since the last call.
    pub(super) fn announce_new(&mut self, lanes: &mut Lanes) {
        if !self.current.has_changed().unwrap_or(false) {
            return;
        }

        let current = Arc::clone(&self.current.borrow_and_update());
        for lane in 0..lanes.len() {
            let topic = lanes[lane].topic.id;
            if current.last_ms(topic) != self.known.last_ms(topic) {
                lanes.note_gap(lane, Gap::Truncated);
            }
        }
        self.known = current;
    }

    /// Returns whether the last record that an id covers may be gone, or is newer than the id, in any
    /// partition. Only an id from before a possible loss needs these reads.
    pub(super) async fn affect(&self, service: &Service, topic: &Topic, id: &EventId) -> bool {
        let is_before_loss = |ms: &i64| *ms <= self.known.last_ms(topic.id);
        let Some(written_ms) = id.written_ms().filter(is_before_loss) else {
            return false;
        };
        if id.is_foreign_to(topic.id) {
            return false;
        }

        let reading = Reading {
            retry_for: WAIT_MAX,
            ..Reading::exact(service, std::slice::from_ref(topic), &SYSTEM)
        };
        for (partition, next) in id.next_offsets() {
            let Some(last) = next.checked_sub(1) else {
                continue;
            };
            let Ok(at) = topic.partition(partition) else {
                return true;
            };
            let read = reading.leased_page(Cursor::new(at, last), Instant::now());
            let Ok((page, ..)) = read.await else {
                return true;
            };

            let mut passed = page.batches.iter().filter(|it| it.base_offset() <= last);
            if page.log_end <= last || passed.any(|it| it.base_timestamp_ms() > written_ms) {
                return true;
            }
        }
        false
    }
}
