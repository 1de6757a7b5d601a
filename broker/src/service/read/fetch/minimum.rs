//! Waits until enough data is available for a response of a minimum size. During the wait, replicas
//! count bytes but return no records, so no memory is reserved.

use super::rotation::{SLICE, Slot};
use super::{Cursor, NETWORK_GRACE, Reading};
use crate::service::Service;
use crate::service::error::{ServiceResult, unreadable};
use crate::service::router::Operation;
use pubsub_core::ids::{BrokerId, Offset, TopicPartition};
use pubsub_core::peer::request::CountBytes;
use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;
use tokio::time::Instant;

/// An offset range for each of several partitions.
type Ranges = Vec<(TopicPartition, Range<Offset>)>;

impl Reading<'_> {
    /// Waits until about `bytes_min` bytes can be read, or until `until`. Returns early if there is
    /// an error to report to the reader, or if this broker stops.
    ///
    /// # Cancel safety
    /// This method is cancel safe, because it changes nothing.
    pub(crate) async fn await_bytes(&self, cursors: &[Cursor], bytes_min: u64, until: Instant) {
        let mut slots: Vec<Slot> = cursors.iter().copied().map(Slot::new).collect();

        let mut missing_bytes = bytes_min;
        loop {
            self.authorize(&mut slots);
            self.probe(&mut slots).await;
            if !slots.iter().all(Slot::is_open) {
                return;
            }

            // Each iteration counts only the records that have arrived since the previous
            // iteration.
            let mut uncounted = BTreeMap::<BrokerId, Ranges>::new();
            for slot in &mut slots {
                if let Some(skipped) = slot.skip_to_end() {
                    let ranges = uncounted.entry(skipped.replica).or_default();
                    ranges.push((skipped.at, skipped.offsets));
                }
            }

            for (replica, ranges) in uncounted {
                let count = CountBytes(ranges, missing_bytes);
                let Ok(bytes) = self.service.ask(replica, count).await else {
                    // The bytes could not be counted, so stop waiting. The caller reads the records
                    // next, and reports an error if that read also fails.
                    return;
                };

                missing_bytes = missing_bytes.saturating_sub(bytes);
                if missing_bytes == 0 {
                    return;
                }
            }

            let now = Instant::now();
            let is_stale = cursors
                .iter()
                .any(|cursor| self.service.is_stale(cursor.at));
            if now >= until || is_stale || self.service.is_stopping() {
                return;
            }
            self.wait(&mut slots, until.min(now + SLICE)).await;
        }
    }
}

impl Operation for CountBytes {
    type Reply = u64;
    const TIMEOUT: Duration = NETWORK_GRACE;

    async fn run(self, service: &Service) -> ServiceResult<Self::Reply> {
        let Self(ranges, enough) = self;
        let store = &service.store;

        let mut bytes = 0;
        for (at, offsets) in ranges {
            let counted = store.count_bytes(at, offsets, enough - bytes).await;
            bytes += counted.map_err(|error| unreadable(&error))?;
            if bytes >= enough {
                break;
            }
        }
        Ok(bytes)
    }
}
