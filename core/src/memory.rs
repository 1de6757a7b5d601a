//! The rules of a broker's memory budget. They decide which part of the budget a request uses, and
//! which waiting reader goes next. They also limit the size of each read, and select the
//! connections to close when memory is short.
//!
//! Just before it reads, a reader reserves enough memory for its topic's largest batch. Such a
//! reservation is called a *lease*. The reader then shrinks the lease to the size of its response,
//! and releases the lease when the response is written. A reader never waits for records or for
//! more memory while it holds a lease.

use crate::Mono;
use crate::limits::{BATCH_BYTES_MAX, BODIES_BYTES_MAX, SMALL_BODY_BYTES_MAX};
use std::collections::BTreeMap;

/// The number of bytes reserved for one read from a topic with the default batch size limit. It
/// equals the largest batch, because a read returns at least one whole batch even if fewer bytes
/// were requested.
pub const READ_BYTES: usize = BATCH_BYTES_MAX;
/// The minimum time that a reader waits for memory before it fails, in milliseconds. If the
/// request's timeout is longer, the reader waits until that timeout. This minimum is shorter than a
/// group's session timeout.
pub const READ_WAIT_MS: u64 = 5_000;
/// A response is written in chunks of this many bytes, and each chunk counts as progress.
pub const PIECE_BYTES: usize = 128 << 10;
/// If a client receives a whole response within this many milliseconds, the next response on its
/// connection gets [`Priority::Prompt`].
pub const PROMPT_MS: u64 = 2_000;
/// A response that makes no progress for this many milliseconds counts as stalled.
const STALLED_MS: u64 = 2_000;
/// A response counts as stalled if the client has not received all of it after this many
/// milliseconds, even if it makes progress. A very slow client therefore cannot hold memory that
/// other clients need.
const OVERDUE_MS: u64 = 10_000;
/// The budget counts as congested when responses hold more than this many unsent bytes. In that
/// state, reads are limited by how fast clients receive data, not by the disk.
const CONGESTED_BYTES: usize = 32 << 20;
/// While the memory budget is congested (see `CONGESTED_BYTES`), a reader that has waited this many
/// milliseconds needs extra free memory to proceed. See `HEADROOM_BYTES`.
const BACKLOG_MS: u64 = 500;
/// While the budget is congested, a reader that has waited for `BACKLOG_MS` gets memory only if
/// this many bytes remain free afterwards. The free memory lets newly arrived readers proceed
/// without waiting behind the backlog.
const HEADROOM_BYTES: usize = 16 << 20;
/// Under memory pressure, the size limit of a response shrinks, but never below this many bytes. A
/// response of this size fits in the socket's send buffer, so even a slow client does not keep it
/// in the memory budget.
const GRANT_BYTES_MIN: usize = 32 << 10;
/// The maximum size of a request in [`Share::Medium`], in bytes.
pub const MEDIUM_REQUEST_BYTES_MAX: usize = 64 << 10;

/// A part of the memory budget for incoming requests. Requests are assigned to a share regardless
/// of their protocol. A request never waits for memory that requests in another share use.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Share {
    /// Requests of connections that have not authenticated.
    Login,
    /// Small requests, such as offset commits, job acknowledgements and publishes of one small
    /// record.
    Small,
    /// Requests of medium size, such as fetches of many partitions and publishes of small batches.
    Medium,
    /// Requests that are too large for the `Small` and `Medium` shares.
    Large,
}

impl Share {
    /// All shares, in the order of their discriminants.
    pub const ALL: [Self; 4] = [Self::Login, Self::Small, Self::Medium, Self::Large];

    /// Returns the share of an authenticated request of this length.
    pub fn of(length: usize) -> Self {
        match length {
            ..=SMALL_BODY_BYTES_MAX => Self::Small,
            _ if length <= MEDIUM_REQUEST_BYTES_MAX => Self::Medium,
            _ => Self::Large,
        }
    }

    /// Returns the size of the share in bytes.
    pub fn bytes(self) -> usize {
        match self {
            Self::Login | Self::Small | Self::Medium => BODIES_BYTES_MAX / 4,
            Self::Large => BODIES_BYTES_MAX,
        }
    }
}

/// The priority of a response in the memory budget. Variants are listed from highest to lowest
/// priority. A higher priority is served first, and has a higher memory limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum Priority {
    /// A response to another broker. That broker has already reserved memory for its own client
    /// while it waits for this response. Without the higher priority, two brokers that are both out
    /// of memory would wait for each other forever.
    Peer,
    /// A response on a connection that received its last response promptly.
    Prompt,
    /// A response on a new or slow connection.
    Other,
}

impl Priority {
    const ALL: [Self; 3] = [Self::Peer, Self::Prompt, Self::Other];

    /// Returns the memory limit for this priority, in bytes. A response is admitted only if the
    /// total size of all responses stays within this limit.
    pub fn ceiling(self) -> usize {
        match self {
            Self::Peer => 128 << 20,
            Self::Prompt => 96 << 20,
            Self::Other => 64 << 20,
        }
    }
}

/// Identifies a memory reservation (a lease), or a reader that is waiting for a reservation. Ids
/// increase over time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct LeaseId(u64);

#[derive(Debug)]
struct Lease {
    bytes: usize,
    /// When the broker began to send the response, and when the client last accepted a chunk of it.
    /// `None` until sending begins.
    sending: Option<(Mono, Mono)>,
}

/// The part of the budget for responses.
#[derive(Debug, Default)]
pub struct Responses {
    leases: BTreeMap<LeaseId, Lease>,
    /// The waiting readers by priority, each with the start of its wait and the bytes that it
    /// needs.
    waiting: [BTreeMap<LeaseId, (Mono, usize)>; 3],
    used: usize,
    /// The part of `used` that is waiting for clients to read it.
    unsent: usize,
    /// Whether a response was dropped for lack of memory since the last call to [`Self::stalled`].
    refused: bool,
    /// Whether readers are still waiting from an earlier congestion. Set when stalled connections
    /// are closed, and cleared once no reader is waiting. While it is set, the budget still counts
    /// as congested. Otherwise all waiting readers would be admitted at once, and would use up the
    /// freed memory again.
    has_backlog: bool,
    last: u64,
}

impl Responses {
    /// Returns the total size of all leases, in bytes.
    pub fn used(&self) -> usize {
        self.used
    }

    /// Returns the number of waiting readers.
    pub fn waiting(&self) -> usize {
        self.waiting.iter().map(BTreeMap::len).sum()
    }

    /// Requests memory for one read. Returns the id of the reservation, and whether the memory was
    /// granted immediately. If not, the reader must wait until [`Self::admit`] returns that id.
    pub fn reserve(&mut self, now: Mono, priority: Priority, bytes: usize) -> (LeaseId, bool) {
        let id = self.next_id();
        let is_first = self.is_congested() || self.waiting[priority as usize].is_empty();
        let is_granted = is_first && self.used + bytes <= priority.ceiling();
        if is_granted {
            self.insert(id, bytes);
        } else {
            self.waiting[priority as usize].insert(id, (now, bytes));
        }
        (id, is_granted)
    }

    /// Grants memory to the next waiting reader, if enough is free. Returns that reader's lease id.
    ///
    /// Readers are normally served in order of arrival. While the budget is congested, the newest
    /// reader goes first. The older readers probably belong to the burst of slow clients that
    /// caused the congestion.
    pub fn admit(&mut self, now: Mono) -> Option<LeaseId> {
        self.has_backlog &= self.waiting() > 0;
        let is_congested = self.is_congested();
        let (priority, id, bytes) = Priority::ALL.into_iter().find_map(|priority| {
            let queue = &self.waiting[priority as usize];
            let (id, (since, bytes)) = if is_congested {
                queue.last_key_value()
            } else {
                queue.first_key_value()
            }?;
            let headroom = if is_congested && now >= since + BACKLOG_MS {
                HEADROOM_BYTES
            } else {
                0
            };
            (self.used + bytes + headroom <= priority.ceiling()).then_some((priority, *id, *bytes))
        })?;
        self.waiting[priority as usize].remove(&id);
        self.insert(id, bytes);
        Some(id)
    }

    /// Returns the maximum size of the next response, in bytes. The limit shrinks as unsent
    /// responses hold more memory. For new or slow connections, it also shrinks as reads in
    /// progress reserve memory. Without that, a burst of reads from such connections would saturate
    /// the links to other brokers.
    pub fn grant(&self, priority: Priority, wanted: usize) -> usize {
        let taken = if priority == Priority::Other {
            self.used
        } else {
            self.unsent
        };
        let free = priority.ceiling().saturating_sub(taken + 2 * READ_BYTES);
        wanted.min((free / 8).max(GRANT_BYTES_MIN))
    }

    /// Reserves memory for a response that has already been built. Returns `None` if there is not
    /// enough memory, in which case the caller must drop the response.
    pub fn hold(&mut self, priority: Priority, bytes: usize) -> Option<LeaseId> {
        // A response may be larger than the whole budget. Count at most `CONGESTED_BYTES` of it, so
        // that it can still be sent when the budget is not congested.
        if self.unsent + bytes.min(CONGESTED_BYTES) > priority.ceiling() {
            self.refused = true;
            return None;
        }
        Some(self.charge(bytes))
    }

    /// Reserves memory for a response that must not be dropped. This always succeeds, even if the
    /// budget is exceeded.
    pub fn charge(&mut self, bytes: usize) -> LeaseId {
        let id = self.next_id();
        self.insert(id, bytes);
        id
    }

    /// Changes the size of a memory reservation to `bytes`, once the actual size of the response is
    /// known.
    pub fn resize(&mut self, id: LeaseId, bytes: usize) {
        let Some(lease) = self.leases.get_mut(&id) else {
            return;
        };
        self.used = self.used - lease.bytes + bytes;
        if lease.sending.is_some() {
            self.unsent = self.unsent - lease.bytes + bytes;
        }
        lease.bytes = bytes;
    }

    /// Records that the broker has started to send a response. From now on, its memory counts as
    /// waiting for the client to read it.
    pub fn send(&mut self, now: Mono, id: LeaseId) {
        let Some(lease) = self.leases.get_mut(&id) else {
            return;
        };
        if lease.sending.replace((now, now)).is_none() {
            self.unsent += lease.bytes;
        }
    }

    /// Records that a client has accepted a chunk of its response.
    pub fn progress(&mut self, now: Mono, id: LeaseId) {
        if let Some(Lease {
            sending: Some((_, progressed)),
            ..
        }) = self.leases.get_mut(&id)
        {
            *progressed = now;
        }
    }

    /// Releases a lease, or cancels the wait for it.
    pub fn release(&mut self, id: LeaseId) {
        self.resize(id, 0);
        if self.leases.remove(&id).is_none() {
            for queue in &mut self.waiting {
                queue.remove(&id);
            }
        }
    }

    /// Returns the stalled responses whose connections must be closed to free memory. Returns
    /// nothing unless the budget is congested and other responses need memory. Selects the
    /// longest-stalled responses first, and stops when closing them would end the congestion.
    pub fn stalled(&mut self, now: Mono) -> Vec<LeaseId> {
        let is_needed = std::mem::take(&mut self.refused) || self.waiting() > 0;
        if !is_needed || self.unsent <= CONGESTED_BYTES {
            return Vec::new();
        }
        let due = self
            .leases
            .iter()
            .filter(|(_, lease)| lease.bytes > 0)
            .filter_map(|(id, lease)| {
                let (began, progressed) = lease.sending?;
                Some((
                    (progressed + STALLED_MS).min(began + OVERDUE_MS),
                    *id,
                    lease.bytes,
                ))
            });
        let mut due: Vec<_> = due.filter(|(at, ..)| *at <= now).collect();
        due.sort_unstable();
        let mut unsent = self.unsent;
        let mut stalled = Vec::new();
        for (_, id, bytes) in due {
            if unsent <= CONGESTED_BYTES {
                break;
            }
            unsent -= bytes;
            stalled.push(id);
        }
        self.has_backlog |= !stalled.is_empty();
        stalled
    }

    fn is_congested(&self) -> bool {
        self.has_backlog || self.unsent > CONGESTED_BYTES
    }

    fn next_id(&mut self) -> LeaseId {
        self.last += 1;
        LeaseId(self.last)
    }

    fn insert(&mut self, id: LeaseId, bytes: usize) {
        self.used += bytes;
        self.leases.insert(
            id,
            Lease {
                bytes,
                sending: None,
            },
        );
    }
}

#[cfg(test)]
mod tests {
    use super::Priority::{Other, Peer, Prompt};
    use super::*;
    use proptest::prelude::*;

    /// Uses up the memory that is available to new connections, with responses that start sending
    /// at `now`.
    fn flood(responses: &mut Responses, now: Mono) -> Vec<LeaseId> {
        let send = |_| {
            let (id, is_granted) = responses.reserve(now, Other, READ_BYTES);
            assert!(is_granted);
            responses.send(now, id);
            id
        };
        (0..Other.ceiling() / READ_BYTES).map(send).collect()
    }

    #[test]
    fn stalled_readers_leave_memory_to_prompt_ones_and_to_other_brokers() {
        let mut responses = Responses::default();
        assert_eq!(responses.grant(Other, READ_BYTES), READ_BYTES);
        flood(&mut responses, 0);
        assert!(!responses.reserve(0, Other, READ_BYTES).1);
        assert_eq!(responses.grant(Other, READ_BYTES), GRANT_BYTES_MIN);
        assert!(responses.hold(Other, 1).is_none() && responses.hold(Prompt, 1).is_some());
        while responses.reserve(0, Prompt, READ_BYTES).1 {}
        assert!(responses.used() > Other.ceiling() && responses.reserve(0, Peer, READ_BYTES).1);
    }

    #[test]
    fn connections_are_closed_only_when_they_are_stalled_and_others_wait() {
        let mut responses = Responses::default();
        let ids = flood(&mut responses, 0);
        assert_eq!(responses.stalled(STALLED_MS), [], "nobody waits");
        responses.reserve(0, Other, READ_BYTES);
        assert_eq!(responses.stalled(STALLED_MS - 1), []);
        responses.progress(1, ids[0]);
        assert_eq!(responses.stalled(STALLED_MS + 1), ids[1..=ids.len() / 2]);
    }

    #[test]
    fn a_trickle_keeps_its_memory_for_a_limited_time() {
        let mut responses = Responses::default();
        let ids = flood(&mut responses, 0);
        responses.reserve(0, Other, READ_BYTES);
        ids.iter()
            .for_each(|id| responses.progress(OVERDUE_MS - 1, *id));
        assert_eq!(responses.stalled(OVERDUE_MS - 1), []);
        assert_eq!(responses.stalled(OVERDUE_MS).len(), ids.len() / 2);
    }

    #[test]
    fn readers_that_wait_for_the_disk_are_served_in_order() {
        let mut responses = Responses::default();
        let reading: Vec<_> = (0..Other.ceiling() / READ_BYTES)
            .map(|_| responses.reserve(0, Other, READ_BYTES).0)
            .collect();
        let waiting = [(); 3].map(|()| responses.reserve(0, Other, READ_BYTES).0);
        for (done, next) in reading.into_iter().zip(waiting) {
            responses.release(done);
            assert_eq!(
                (responses.admit(60_000), responses.admit(60_000)),
                (Some(next), None)
            );
        }
    }

    #[test]
    fn a_new_reader_does_not_wait_behind_the_backlog_of_a_flood() {
        let mut responses = Responses::default();
        flood(&mut responses, 0);
        let backlog: Vec<_> = (0..1_000)
            .map(|_| responses.reserve(0, Other, READ_BYTES).0)
            .collect();
        responses
            .stalled(STALLED_MS)
            .into_iter()
            .for_each(|id| responses.release(id));
        let admitted: Vec<_> = std::iter::from_fn(|| responses.admit(STALLED_MS)).collect();
        assert_eq!(
            admitted,
            backlog.into_iter().rev().take(4).collect::<Vec<_>>()
        );
        assert!(responses.reserve(STALLED_MS, Other, READ_BYTES).1);
    }

    #[test]
    fn a_reader_of_large_batches_waits_for_all_its_memory_and_is_not_overtaken() {
        let mut responses = Responses::default();
        let reading: Vec<_> = (0..Other.ceiling() / READ_BYTES)
            .map(|_| responses.reserve(0, Other, READ_BYTES).0)
            .collect();
        let (large, _) = responses.reserve(0, Other, 4 * READ_BYTES);
        for id in &reading[..3] {
            responses.release(*id);
            assert!(!responses.reserve(0, Other, READ_BYTES).1);
            assert_eq!(responses.admit(0), None);
        }
        responses.release(reading[3]);
        assert_eq!(
            (responses.admit(0), responses.used()),
            (Some(large), Other.ceiling())
        );
    }

    proptest! {
        #[test]
        fn leases_stay_within_the_budget_and_return_all_of_it(
            steps in prop::collection::vec((0..4_u8, 0..3_usize, any::<prop::sample::Index>(), 0..=READ_BYTES), 0..400),
        ) {
            let mut responses = Responses::default();
            let mut ids = Vec::new();
            for (now, (step, priority, index, bytes)) in (0..).step_by(50).zip(steps) {
                match step {
                    2 if !ids.is_empty() => {
                        let id = *index.get(&ids);
                        let held = responses.leases.get(&id).map_or(0, |lease| lease.bytes);
                        responses.resize(id, bytes.min(held));
                        responses.send(now, id);
                    }
                    3 if !ids.is_empty() => responses.release(ids.swap_remove(index.index(ids.len()))),
                    _ => ids.push(responses.reserve(now, Priority::ALL[priority], READ_BYTES << (2 * step.min(1))).0),
                }
                while responses.admit(now).is_some() {}
                prop_assert!(responses.unsent <= responses.used && responses.used <= Peer.ceiling());
            }
            ids.into_iter().for_each(|id| responses.release(id));
            prop_assert_eq!((responses.used, responses.unsent, responses.waiting()), (0, 0, 0));
        }
    }
}
