//! The response body of a stream, which asks for events as fast as the client reads them.

use super::write;
use crate::http::serve::slots::Slot;
use crate::service::error::ServiceResult;
use crate::service::limits::memory::{Lease, Pieces};
use crate::service::read::stream::{Event, Follower};
use axum::body::Body;
use bytes::Bytes;
use futures::StreamExt;
use pubsub_core::group::stream::Rebalanced;
use std::convert::Infallible;
use std::sync::Arc;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// Returns the body of a stream that has just been opened with these `changes` to its partitions.
pub(super) fn of(
    mut follower: Box<Follower>,
    changes: Vec<(usize, Rebalanced)>,
    slot: Slot,
    retry_ms: usize,
) -> Body {
    let mut greeting = write::gaps(&mut follower.lanes);
    greeting.extend(write::place_mark(&mut follower.lanes, retry_ms));
    if follower.is_member() {
        // A standby gets the event too, without any partitions.
        let mut all =
            Vec::from_iter((0..follower.lanes.len()).map(|it| (it, Rebalanced::default())));
        for (lane, change) in changes {
            all[lane].1 = change;
        }
        greeting.extend(write::rebalance(&mut follower.lanes, all));
    }

    let writer = Writer {
        follower,
        slot,
        retry_ms,
        unsent: Arc::new(Semaphore::new(1)),
    };
    let chunks = futures::stream::unfold(Some(writer), async |writer| {
        let mut writer = writer?;
        let (chunk, is_last) = writer.next().await?;
        Some((futures::stream::iter(chunk), (!is_last).then_some(writer)))
    });

    let greeting = futures::stream::iter([Bytes::from(greeting)]);
    Body::from_stream(greeting.chain(chunks.flatten()).map(Ok::<_, Infallible>))
}

struct Writer {
    follower: Box<Follower>,
    slot: Slot,
    retry_ms: usize,
    /// Has one permit, which a chunk without a memory reservation holds until it has been written.
    /// Without it, the connection would buffer many chunks for a client that has stopped reading.
    unsent: Arc<Semaphore>,
}

/// A chunk without a memory reservation.
struct Unreserved {
    events: Vec<u8>,
    _permit: OwnedSemaphorePermit,
}

impl AsRef<[u8]> for Unreserved {
    fn as_ref(&self) -> &[u8] {
        &self.events
    }
}

impl Writer {
    /// Returns the next chunk, and whether it is the last. Returns `None` if the stream has lost
    /// its slot.
    async fn next(&mut self) -> Option<(Pieces, bool)> {
        if !self.slot.keep(self.follower.weight()) {
            return None;
        }
        let lanes = self.follower.lanes.iter_mut();
        lanes.for_each(|lane| lane.stream.taken());

        let chunk = match self.chunk().await {
            Ok(Some(chunk)) => (chunk, false),
            Ok(None) => (write::come_back(self.retry_ms).into(), true),
            Err(error) => (write::failed(&error, self.retry_ms).into(), true),
        };
        Some(chunk)
    }

    /// Returns the next events as soon as there are any, or `None` when the broker stops.
    async fn chunk(&mut self) -> ServiceResult<Option<Pieces>> {
        loop {
            self.follower.idle().await;
            let permit = Arc::clone(&self.unsent).acquire_owned().await;
            let _permit = permit.expect("the semaphore is never closed");

            let Some(event) = self.follower.next().await? else {
                return Ok(None);
            };
            let gaps = write::gaps(&mut self.follower.lanes);
            let (mut events, lease) = encode(&mut self.follower, event);
            if !gaps.is_empty() {
                events = [gaps, events].concat();
            }

            match lease {
                _ if events.is_empty() => {}
                Some(lease) => return Ok(Some(lease.send(events))),
                None => {
                    let chunk = Bytes::from_owner(Unreserved { events, _permit });
                    return Ok(Some(chunk.into()));
                }
            }
        }
    }
}

/// Encodes an event, and charges its records to the read quota. Also returns the memory that is
/// reserved for it, if any.
fn encode(follower: &mut Follower, event: Event) -> (Vec<u8>, Option<Lease>) {
    match event {
        Event::Nothing => (Vec::new(), None),
        Event::Rebalance(changes) => (write::rebalance(&mut follower.lanes, changes), None),
        Event::Control => (write::control(&mut follower.lanes), None),
        Event::Records(filled) => {
            let formats = follower.formats();
            let Follower { lanes, wanted, .. } = follower;
            let limits = (wanted.limits.0, wanted.limits.1.min(filled.bytes_max));
            let (events, scanned) =
                write::records(lanes, &filled.pages, &wanted.filter, formats, limits);
            for (lane, bytes) in scanned {
                follower.charge(lane, bytes);
            }
            (events, Some(filled.lease))
        }
        Event::Shared {
            lane,
            entries,
            lease,
        } => {
            let events = write::shared(&mut follower.lanes, lane, &entries);
            follower.charge(lane, entries.iter().map(|entry| entry.charged).sum());
            (events, lease)
        }
    }
}
