//! The state of a streaming reader: its partitions, its read offsets, and what it has confirmed.
//!
//! Sending a record proves nothing about its processing, so a stream commits only its start offset
//! and the event id with which its client reconnects.
//!
//! A client that reconnects normally resumes after its last event, regardless of the committed
//! offset. If another consumer has committed an offset meanwhile, the stream resumes after that
//! offset instead.
//!
//! When a partition is being revoked, the stream stops reading it immediately, and notifies the
//! client. The next renewal releases the partition, so that the client has time to commit.

mod event_id;
pub mod order;

pub use event_id::{EventId, append_time, packed_id};

use super::Held;
use crate::ids::{Offset, TopicId};
use event_id::{before, behind, write_id};
use std::collections::BTreeMap;

/// How a stream's offsets are committed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Commits {
    /// The id from which the client resumes is committed. It may also send separate requests.
    Auto,
    /// The client commits only with separate requests.
    Manual,
    /// Nothing is committed, because the reader has no stored offsets.
    Never,
}

/// A partition that a reader may read, with the committed offset that the coordinator reported.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Readable {
    pub partition: u32,
    /// The offset of the last processed record (−1 for none).
    pub committed: i64,
    /// Whether `committed` was set by a client other than this consumer.
    pub by_other: bool,
    /// Whether any offset has been committed for this partition. This can be true even if
    /// `committed` is −1, when a consumer committed its start position without processing a record.
    pub is_set: bool,
}

/// The change in a stream's assigned partitions after a response from the coordinator.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Rebalanced {
    /// Newly assigned partitions.
    pub gained: Vec<u32>,
    /// Revoked partitions.
    pub lost: Vec<u32>,
}

/// One partition of a stream.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Position {
    /// The offset of the next record to send. `None` until the partition's start offset has been
    /// determined.
    next: Option<Offset>,
    committed: i64,
    /// The start offset or the confirmed offset that the stream has yet to commit.
    due: Option<i64>,
    /// The offset of the last received record, as the client reported when it reconnected. It does
    /// not count as processed until the partition is known to contain that record.
    claimed: Option<i64>,
    /// Whether the stream continues at the committed offset that the next join reports.
    awaits_commit: bool,
    /// Set if the partition is being revoked. The value is whether the client has been notified.
    leaving: Option<bool>,
    /// Whether the reader wants the oldest record that is left, and has not learned its offset yet.
    awaits_log_start: bool,
    /// Whether the position is an earlier reader's, which [`Stream::take_resumed`] has not returned.
    is_resumed: bool,
}

/// The partitions that a stream reads, and its progress in each.
#[derive(Clone, Debug)]
pub struct Stream {
    topic: TopicId,
    /// The topic's partition count when the client started streaming. Partitions that were added
    /// later are read from their first record.
    partitions: u32,
    commits: Commits,
    /// The offset of the last record that the client received in each partition, as it reported
    /// when it reconnected. An entry is kept until the stream resumes reading that partition.
    resumed: BTreeMap<u32, i64>,
    member_epoch: Option<u64>,
    places: BTreeMap<u32, Position>,
}

impl Stream {
    /// Creates a stream. `partitions` is the topic's partition count when the client started
    /// streaming. `resumed` holds the client's last offset in each partition, and is empty on the
    /// first connection.
    pub fn new(
        topic: TopicId,
        partitions: u32,
        commits: Commits,
        resumed: BTreeMap<u32, i64>,
    ) -> Self {
        Self {
            topic,
            partitions,
            commits,
            resumed,
            member_epoch: None,
            places: BTreeMap::new(),
        }
    }

    /// Creates a new stream without stored offsets, whose start offsets are known.
    pub fn starting_at(topic: TopicId, partitions: u32, starts: &BTreeMap<u32, Offset>) -> Self {
        let mut stream = Self::new(topic, partitions, Commits::Never, BTreeMap::new());
        for (&partition, &from) in starts {
            let place = stream.begin_place(&Readable {
                partition,
                committed: -1,
                by_other: false,
                is_set: false,
            });
            stream.places.insert(partition, place);
            stream.begin(partition, from, false);
        }
        stream
    }

    /// Returns whether a partition was added after the client started streaming.
    pub fn is_newer(&self, partition: u32) -> bool {
        partition >= self.partitions
    }

    /// Returns the last member epoch that the group's coordinator reported to this stream.
    pub fn member_epoch(&self) -> Option<u64> {
        self.member_epoch
    }

    /// Returns the member epoch and the owned partitions, to be sent to the coordinator. Returns
    /// `None` before the first join. The coordinator treats `None` as a new member.
    ///
    /// Also releases each revoked partition whose revocation has been sent to the client.
    pub fn held(&mut self) -> Option<Held> {
        self.places.retain(|_, place| place.leaving != Some(true));
        let owned = self.places.keys().copied().collect();
        self.member_epoch.map(|member_epoch| Held {
            member_epoch,
            owned: Some(owned),
        })
    }

    /// Applies the coordinator's response to a join.
    pub fn joined(&mut self, member_epoch: u64, standings: &[Readable]) -> Rebalanced {
        self.member_epoch = Some(member_epoch);
        let mut change = Rebalanced::default();
        for (partition, place) in &mut self.places {
            let stays = standings
                .iter()
                .any(|standing| standing.partition == *partition);
            if !stays && place.leaving.is_none() {
                place.leaving = Some(false);
                change.lost.push(*partition);
            }
        }
        for standing in standings {
            let place = self.places.get_mut(&standing.partition);
            match place {
                Some(place) => {
                    if place.leaving.take().is_some() {
                        change.gained.push(standing.partition);
                    }
                    place.committed = standing.committed;
                    place
                        .due
                        .take_if(|due| standing.is_set && *due <= standing.committed);
                    if std::mem::take(&mut place.awaits_commit) {
                        place.next = standing.is_set.then(|| behind(standing.committed));
                    }
                }
                None => {
                    let place = self.begin_place(standing);
                    self.places.insert(standing.partition, place);
                    change.gained.push(standing.partition);
                }
            }
        }
        change
    }

    fn begin_place(&mut self, standing: &Readable) -> Position {
        let committed = standing.committed;
        let has = self
            .resumed
            .remove(&standing.partition)
            .filter(|_| !standing.by_other);
        let next = has
            .map(behind)
            .or(standing.is_set.then(|| behind(committed)));
        let claimed = has.filter(|_| self.commits == Commits::Auto);
        // If the stream starts at the first record and the group has no committed offset, commit
        // the start offset. Otherwise a member that takes over the partition would not know that it
        // must start at the first record.
        let due = has.filter(|last| *last == -1 && !standing.is_set);
        Position {
            next,
            committed,
            due,
            claimed,
            awaits_commit: false,
            leaving: None,
            awaits_log_start: false,
            is_resumed: next > Some(0),
        }
    }

    /// Returns the partitions for which the caller must still choose a start offset, because they
    /// have no committed offset.
    pub fn unplaced(&self) -> Vec<u32> {
        let missing = self.places.iter().filter(|(_, place)| {
            place.next.is_none() && place.leaving.is_none() && !place.awaits_commit
        });
        missing.map(|(partition, _)| *partition).collect()
    }

    /// Sets `from` as the start offset of a partition that [`Self::unplaced`] returned.
    ///
    /// If `keep` is true, the start offset is committed, and all earlier records count as
    /// processed. A member that takes over the partition then starts at the same offset. Set `keep`
    /// if `from` stands for something that moves over time, such as the end of the log.
    pub fn begin(&mut self, partition: u32, from: Offset, keep: bool) {
        if let Some(place) = self.places.get_mut(&partition) {
            place.next = Some(from);
            if keep {
                place.due = Some(before(from));
            }
        }
    }

    /// Starts a partition at its oldest record, so that earlier deletions are no gap. `known` is a
    /// log start that may be outdated.
    pub fn begin_at_log_start(&mut self, partition: u32, known: Offset) {
        if let Some(place) = self.places.get_mut(&partition) {
            place.next = Some(known);
            place.awaits_log_start = true;
        }
    }

    /// Moves to a partition's log start. Returns whether the reader has missed offsets before it.
    pub fn deleted_below(&mut self, partition: u32, log_start: Offset) -> bool {
        let Some(place) = self.places.get_mut(&partition) else {
            return false;
        };
        let is_first = std::mem::take(&mut place.awaits_log_start);
        let has_missed = place.next < Some(log_start) && !is_first;
        place.next = place.next.max(Some(log_start));
        has_missed
    }

    /// Moves back to the end of a log that lacks records which the client has received.
    pub fn truncated_to(&mut self, partition: u32, end: Offset) {
        if let Some(place) = self.places.get_mut(&partition) {
            place.next = Some(end);
            place.claimed = None;
        }
    }

    /// Gives up the position in a partition whose offsets other records may now have. A committed
    /// offset follows the log back, so the stream continues there after its next join.
    pub fn return_to_commit(&mut self, partition: u32) {
        self.resumed.remove(&partition);
        if let Some(place) = self.places.get_mut(&partition) {
            place.next = None;
            place.due = None;
            place.claimed = None;
            place.awaits_commit = true;
        }
    }

    /// Returns the partitions that have resumed since the last call.
    pub fn take_resumed(&mut self) -> Vec<u32> {
        let resumed = self.places.iter_mut().filter_map(|(partition, place)| {
            std::mem::take(&mut place.is_resumed).then_some(*partition)
        });
        resumed.collect()
    }

    /// Returns the partitions to read, as `(partition, next offset, committed offset)` tuples.
    pub fn cursors(&self) -> Vec<(u32, Offset, i64)> {
        let read = self
            .places
            .iter()
            .filter(|(_, place)| place.leaving.is_none());
        read.filter_map(|(partition, place)| Some((*partition, place.next?, place.committed)))
            .collect()
    }

    /// Records that the partition's offsets below `end` exist and are readable.
    ///
    /// A client that reconnects reports the last offset that it received. That offset counts as
    /// processed only once it is below `end`. Committing an offset beyond the log end could make
    /// the group skip records that are published later.
    pub fn readable(&mut self, partition: u32, end: Offset) {
        if let Some(place) = self.places.get_mut(&partition)
            && let Some(offset) = place.claimed.filter(|offset| behind(*offset) <= end)
        {
            place.claimed = None;
            if offset > place.committed {
                place.due = Some(offset);
            }
        }
    }

    /// Tracks a record that is added to the chunk being written.
    pub fn sent(&mut self, partition: u32, offset: Offset) {
        if let Some(place) = self.places.get_mut(&partition) {
            place.next = Some(offset + 1);
        }
    }

    /// Skips to `from`, because the partition no longer has earlier records.
    pub fn skipped_to(&mut self, partition: u32, from: Offset) {
        if let Some(place) = self.places.get_mut(&partition) {
            place.next = place.next.max(Some(from));
            place.awaits_log_start = false;
        }
    }

    /// Records that the connection has accepted the latest chunk of events. The client then counts
    /// as notified of any revoked partitions.
    pub fn taken(&mut self) {
        for place in self.places.values_mut() {
            if let Some(told) = &mut place.leaving {
                *told = true;
            }
        }
    }

    /// Returns the partitions and offsets that the stream has to commit.
    pub fn due(&self) -> Vec<(u32, i64)> {
        if self.commits == Commits::Never {
            return vec![];
        }
        let places = self.places.iter();
        places
            .filter_map(|(partition, place)| Some((*partition, place.due?)))
            .collect()
    }

    /// Records that `offset` was successfully committed for the partition.
    pub fn committed(&mut self, partition: u32, offset: i64) {
        if let Some(place) = self.places.get_mut(&partition) {
            place.committed = offset;
            place.due = None;
        }
    }

    /// Returns the offset of the next record that the client needs in a partition, if it is known.
    pub fn next_offset(&self, partition: u32) -> Option<Offset> {
        match self.places.get(&partition) {
            Some(place) => place.next.filter(|_| place.leaving.is_none()),
            None => self.resumed.get(&partition).copied().map(behind),
        }
    }

    /// Writes the id of the next event, which holds the client's last offset in every partition.
    /// See [`EventId::parse`]. Writes nothing if there are no partitions.
    pub fn write_id(&self, out: &mut String) {
        let of = (self.topic, self.partitions);
        let read = self
            .places
            .iter()
            .filter(|(_, place)| place.leaving.is_none())
            .filter_map(|(partition, place)| Some((*partition, before(place.next?))));

        // This runs for every delivery, so the usual case allocates nothing.
        if self.resumed.is_empty() {
            write_id(out, of, read);
        } else {
            let mut all = self.resumed.clone();
            all.extend(read);
            write_id(out, of, all.into_iter());
        }
    }
}

#[cfg(test)]
mod tests;
