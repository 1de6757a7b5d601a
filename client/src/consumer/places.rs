//! Where a consumer is in each partition, and where it takes up one that it is given. Pure: what a configured start means
//! now is found out by the caller.
//!
//! A partition that comes back is read on from where this consumer was, as long as the group's position is the one that it
//! knows, or asked for: a renewed membership jumps over no record that nobody has read. If somebody else moved the group,
//! that counts.

use super::config::{ConsumerConfig, Start};
use pubsub_core::ids::{Offset, TopicId};
use pubsub_core::wire::client::{ReadRecord, SubscribedPartition};
use std::collections::BTreeMap;

/// A place in one partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Position {
    /// The record to be handed out next.
    next: Offset,
    /// The last one that was handed out.
    finished: Option<Offset>,
    /// The last one that the group has finished, as last known (−1: none).
    committed: i64,
    /// The last offset that this consumer asked to commit, unless that was refused: it may be committed.
    tried: Option<i64>,
    /// Where uncommitted work begins.
    start: Offset,
    /// Whether the start is to be committed although nothing was finished.
    keep: bool,
}

impl Position {
    fn at(next: Offset, committed: i64) -> Self {
        Self {
            next,
            finished: None,
            committed,
            tried: None,
            start: next,
            keep: false,
        }
    }

    fn committed(&mut self, offset: i64) {
        self.committed = offset;
        self.start = behind(offset);
        self.keep = false;
    }
}

/// Where a partition that was just given is taken up.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Beginning {
    /// Where this consumer was.
    Kept,
    /// At an offset.
    At(Offset),
    /// At the partition's end for readers.
    Latest,
    /// At the first record since a time, milliseconds since 1970.
    Since(i64),
}

impl Beginning {
    /// Returns what it means for a reader who is to miss nothing that came since a time, milliseconds since 1970.
    pub(super) fn late(self, since: Option<i64>) -> Self {
        match (self, since) {
            (Self::Latest, Some(ms)) => Self::Since(ms),
            (beginning, _) => beginning,
        }
    }
}

/// All places of one consumer.
#[derive(Debug)]
pub(super) struct Places {
    topic: Option<TopicId>,
    start: Start,
    grouped: bool,
    commit_start: bool,
    by_partition: BTreeMap<u32, Position>,
}

impl Places {
    pub(super) fn new(config: &ConsumerConfig) -> Self {
        Self {
            topic: None,
            start: config.start,
            grouped: config.group.is_some(),
            commit_start: config.commit_start,
            by_partition: BTreeMap::new(),
        }
    }

    /// Takes note of the topic's identity. Returns true if it is another one than before: the topic was deleted and made
    /// again. Then no place means anything any more, and all records are newer than this consumer, whose configured start no
    /// longer counts.
    pub(super) fn is_other_topic(&mut self, id: Option<TopicId>) -> bool {
        let before = self.topic;
        self.topic = id.or(before);
        let other = before.is_some() && self.topic != before;
        if other {
            self.by_partition.clear();
            self.start = Start::Committed;
        }
        other
    }

    /// Returns where a partition that was just given is taken up; `first` says that the consumer has just subscribed.
    pub(super) fn beginning(&self, given: &SubscribedPartition, first: bool) -> Beginning {
        let place = self.by_partition.get(&given.partition);
        let known = |place: &Position| {
            [Some(place.committed), place.tried].contains(&Some(given.committed))
        };
        if place.is_some_and(|place| !self.grouped || known(place)) {
            return Beginning::Kept;
        }
        // A group goes on where it is, unless this is to read again.
        let first = first && (!self.keeps_starts() || has_no_position(given));
        let open = place.is_none() && (first || (self.grouped && has_no_position(given)));
        match self.start {
            Start::Latest if open => Beginning::Latest,
            Start::Timestamp(ms) if open => Beginning::Since(ms),
            Start::Offset(offset) if first => Beginning::At(offset),
            Start::Earliest if first => Beginning::At(0),
            Start::Committed
            | Start::Latest
            | Start::Timestamp(_)
            | Start::Offset(_)
            | Start::Earliest => {
                // What is in a partition that was added is newer than a reader without a group.
                Beginning::At(if first || self.grouped {
                    behind(given.committed)
                } else {
                    0
                })
            }
        }
    }

    /// Whether this is a group's member that begins where the group is, and sees to it that others do.
    fn keeps_starts(&self) -> bool {
        self.grouped && self.commit_start
    }

    /// Returns where the group goes on in a partition that was just given, if a start was configured and does not count.
    pub(super) fn resumes(&self, given: &SubscribedPartition) -> Option<Offset> {
        let new = !self.by_partition.contains_key(&given.partition);
        let passed_over =
            self.keeps_starts() && self.start != Start::Committed && !has_no_position(given);
        (new && passed_over).then(|| behind(given.committed))
    }

    /// Takes a partition up, `at` an offset or where this consumer was.
    pub(super) fn begin(&mut self, given: &SubscribedPartition, at: Option<Offset>) {
        let committed = given.committed;
        let keeps_starts = self.keeps_starts();
        let fresh = Position::at(at.unwrap_or_else(|| behind(committed)), committed);
        let place = self.by_partition.entry(given.partition).or_insert(fresh);
        if at.is_some() {
            *place = fresh;
        } else if place.committed != committed {
            // The answer to a commit was lost.
            place.committed(committed);
        }
        // Such a start means something else later on, or counts no more, and must be the same for a member that takes over.
        let moves = matches!(
            self.start,
            Start::Latest | Start::Timestamp(_) | Start::Offset(_)
        );
        place.keep = keeps_starts && moves && has_no_position(given);
    }

    /// Returns the starts that are to be committed: partition and the offset before (−1: none).
    pub(super) fn unkept_starts(&self) -> Vec<(u32, i64)> {
        let unkept = self.by_partition.iter().filter(|(_, place)| place.keep);
        unkept
            .map(|(partition, place)| (*partition, signed(place.start) - 1))
            .collect()
    }

    /// Takes note that a start can't be committed.
    pub(super) fn forget_start(&mut self, partition: u32) {
        if let Some(place) = self.by_partition.get_mut(&partition) {
            place.keep = false;
        }
    }

    /// Returns the offset to read next.
    pub(super) fn next(&self, partition: u32) -> Offset {
        self.by_partition
            .get(&partition)
            .map_or(0, |place| place.next)
    }

    /// Takes what was read from [`Self::next`] on, and returns what of it is handed out: each record once, in order.
    pub(super) fn hand_out(
        &mut self,
        partition: u32,
        mut records: Vec<ReadRecord>,
        next_offset: Offset,
    ) -> Vec<ReadRecord> {
        let place = self
            .by_partition
            .entry(partition)
            .or_insert(Position::at(0, -1));
        records.retain(|record| {
            let fresh = record.partition == partition && record.offset >= place.next;
            if fresh {
                place.next = record.offset + 1;
                place.finished = Some(record.offset);
            }
            fresh
        });
        // Compaction and retention leave offsets without records behind; the broker says where the next ones are.
        place.next = place.next.max(next_offset);
        records
    }

    /// Reads on from `offset`.
    pub(super) fn seek(&mut self, partition: u32, offset: Offset) {
        let place = self
            .by_partition
            .entry(partition)
            .or_insert(Position::at(offset, -1));
        *place = Position {
            next: offset,
            finished: None,
            start: offset,
            ..*place
        };
    }

    /// Returns what was handed out and is not committed: partition and last record.
    pub(super) fn due(&self) -> Vec<(u32, i64)> {
        let finished = |place: &Position| {
            place
                .finished
                .map(signed)
                .filter(|offset| *offset > place.committed)
        };
        self.by_partition
            .iter()
            .filter_map(|(no, place)| Some((*no, finished(place)?)))
            .collect()
    }

    /// Takes note that a commit is about to be asked for.
    pub(super) fn committing(&mut self, partition: u32, offset: i64) {
        if let Some(place) = self.by_partition.get_mut(&partition) {
            place.tried = Some(offset);
        }
    }

    /// Takes note that it was made.
    pub(super) fn committed(&mut self, partition: u32, offset: i64) {
        if let Some(place) = self.by_partition.get_mut(&partition) {
            place.committed(offset);
        }
    }

    /// Takes note that it was refused: the partition is another's. What is not committed is read again, there or here.
    pub(super) fn fenced(&mut self, partition: u32) {
        if let Some(place) = self.by_partition.get_mut(&partition) {
            *place = Position {
                start: place.start,
                ..Position::at(place.start, place.committed)
            };
        }
    }
}

/// Whether nobody has said where the group is. An older broker doesn't tell of positions before the first record.
fn has_no_position(given: &SubscribedPartition) -> bool {
    given.committed < 0 && !given.has_position
}

/// Returns the offset behind one (−1: none).
fn behind(offset: i64) -> Offset {
    u64::try_from(offset.saturating_add(1)).unwrap_or_default()
}

fn signed(offset: Offset) -> i64 {
    i64::try_from(offset).unwrap_or(i64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    const FIRST: bool = true;
    const RENEWED: bool = false;

    /// A partition of which `committed` was finished; −1: nobody has said where the group is.
    fn given(committed: i64) -> SubscribedPartition {
        SubscribedPartition {
            partition: 0,
            start_offset: behind(committed),
            committed,
            has_position: committed >= 0,
            leader: None,
        }
    }

    /// A partition that somebody began to read at its first record.
    fn begun() -> SubscribedPartition {
        SubscribedPartition {
            has_position: true,
            ..given(-1)
        }
    }

    fn record(offset: Offset) -> ReadRecord {
        let text = format!(
            r#"{{"partition":0,"offset":{offset},"ts_ms":0,"key":null,"value":0,"headers":{{}}}}"#
        );
        serde_json::from_str(&text).expect("it is a record")
    }

    fn member(start: Start) -> Places {
        Places::new(&ConsumerConfig {
            start,
            ..ConsumerConfig::group("t", "g", "c")
        })
    }

    /// A member that was given a partition of which `committed` was finished, and has handed out the records below `end`.
    fn reading(committed: i64, end: Offset) -> Places {
        let mut places = member(Start::Committed);
        places.begin(&given(committed), Some(behind(committed)));
        places.hand_out(0, (behind(committed)..end).map(record).collect(), end);
        places
    }

    #[test]
    fn a_configured_start_counts_where_the_group_has_no_position() {
        let cases = [
            (Start::Earliest, Beginning::At(0), Beginning::At(0)),
            (Start::Offset(7), Beginning::At(7), Beginning::At(0)),
            (Start::Committed, Beginning::At(0), Beginning::At(0)),
            (Start::Latest, Beginning::Latest, Beginning::Latest),
            (
                Start::Timestamp(5),
                Beginning::Since(5),
                Beginning::Since(5),
            ),
        ];
        for (start, first, later) in cases {
            let places = member(start);
            assert_eq!(places.beginning(&given(-1), FIRST), first, "{start:?}");
            assert_eq!(places.beginning(&given(-1), RENEWED), later, "{start:?}");
            for when in [FIRST, RENEWED] {
                assert_eq!(
                    places.beginning(&given(3), when),
                    Beginning::At(4),
                    "{start:?}"
                );
                let set = places.beginning(&begun(), when);
                assert_eq!(
                    set,
                    Beginning::At(0),
                    "{start:?}: the group is at the first record"
                );
            }
            let resumes = (start != Start::Committed).then_some(4);
            assert_eq!(
                (places.resumes(&given(3)), places.resumes(&given(-1))),
                (resumes, None),
                "{start:?}"
            );
        }
    }

    #[test]
    fn who_reads_again_begins_at_the_configured_start_once() {
        for (start, first) in [
            (Start::Earliest, Beginning::At(0)),
            (Start::Latest, Beginning::Latest),
        ] {
            let group = ConsumerConfig::worker("t", "g");
            let places = Places::new(&ConsumerConfig {
                start,
                commit_start: false,
                ..group
            });
            assert_eq!(places.beginning(&given(3), FIRST), first);
            assert_eq!(places.beginning(&given(3), RENEWED), Beginning::At(4));
            assert_eq!(places.resumes(&given(3)), None);
        }
    }

    #[test]
    fn a_partition_that_comes_back_is_read_on_from_where_it_was() {
        let mut places = reading(4, 10);
        assert_eq!(places.beginning(&given(4), RENEWED), Beginning::Kept);
        places.begin(&given(4), None);
        assert_eq!((places.next(0), places.due()), (10, vec![(0, 9)]));
        places.committing(0, 7);
        assert_eq!(
            places.beginning(&given(7), RENEWED),
            Beginning::Kept,
            "the answer was lost"
        );
        places.begin(&given(7), None);
        assert_eq!((places.next(0), places.due()), (10, vec![(0, 9)]));
        places.fenced(0);
        assert_eq!(places.next(0), 8, "that commit was made");
    }

    #[test]
    fn a_group_that_somebody_else_moved_is_followed() {
        for committed in [-1, 2, 6, 20] {
            let mut places = reading(4, 10);
            let beginning = places.beginning(&given(committed), RENEWED);
            assert_eq!(beginning, Beginning::At(behind(committed)));
            places.begin(&given(committed), Some(behind(committed)));
            assert_eq!((places.next(0), places.due()), (behind(committed), vec![]));
        }
    }

    #[test]
    fn what_was_refused_to_be_committed_is_read_again_from_the_last_commit() {
        let mut places = reading(4, 10);
        places.committing(0, 6);
        places.committed(0, 6);
        places.committing(0, 9);
        places.fenced(0);
        assert_eq!((places.next(0), places.due()), (7, vec![]));
        assert_eq!(places.beginning(&given(6), RENEWED), Beginning::Kept);
        let done = places.beginning(&given(9), RENEWED);
        assert_eq!(
            done,
            Beginning::At(10),
            "whoever has it now has finished the same records"
        );
    }

    #[test]
    fn a_start_that_moves_is_committed_where_the_group_has_no_position() {
        let unkept = |start: Start, given: SubscribedPartition, at| {
            let mut places = member(start);
            places.begin(&given, Some(at));
            places.unkept_starts()
        };
        assert_eq!(unkept(Start::Latest, given(-1), 5), [(0, 4)]);
        assert_eq!(unkept(Start::Timestamp(1), given(-1), 0), [(0, -1)]);
        assert_eq!(unkept(Start::Offset(5), given(-1), 5), [(0, 4)]);
        assert_eq!(unkept(Start::Earliest, given(-1), 0), []);
        assert_eq!(unkept(Start::Latest, given(3), 5), []);
        assert_eq!(unkept(Start::Latest, begun(), 5), []);
        let config = ConsumerConfig {
            start: Start::Latest,
            ..ConsumerConfig::group("t", "g", "c")
        };
        for config in [
            ConsumerConfig {
                commit_start: false,
                ..config.clone()
            },
            ConsumerConfig {
                group: None,
                ..config
            },
        ] {
            let mut places = Places::new(&config);
            places.begin(&given(-1), Some(5));
            assert_eq!(places.unkept_starts(), [], "{config:?}");
        }
    }

    #[test]
    fn a_start_is_committed_until_that_is_answered() {
        let mut places = member(Start::Latest);
        places.begin(&given(-1), Some(5));
        places.committing(0, 4);
        assert_eq!(places.unkept_starts(), [(0, 4)]);
        places.committed(0, 4);
        assert_eq!(places.unkept_starts(), []);
        places.begin(&given(-1), Some(5));
        places.fenced(0);
        assert_eq!(places.unkept_starts(), [], "it is another's");
    }

    #[test]
    fn a_reader_without_a_group_begins_added_partitions_at_their_first_record() {
        for start in [
            Start::Latest,
            Start::Offset(7),
            Start::Timestamp(5),
            Start::Committed,
        ] {
            let places = Places::new(&ConsumerConfig {
                start,
                ..ConsumerConfig::anonymous("t")
            });
            assert_eq!(
                places.beginning(&given(-1), RENEWED),
                Beginning::At(0),
                "{start:?}"
            );
            assert_eq!(
                places.beginning(&given(4), RENEWED),
                Beginning::At(0),
                "{start:?}"
            );
        }
    }

    #[test]
    fn of_a_topic_that_was_made_again_every_record_is_read() {
        let id = |number| Some(TopicId(uuid::Uuid::from_u128(number)));
        let mut places = member(Start::Latest);
        assert!(!places.is_other_topic(id(1)));
        places.begin(&given(4), Some(5));
        assert!(!places.is_other_topic(None), "an older broker does not say");
        assert!(!places.is_other_topic(id(1)));
        assert!(places.is_other_topic(id(2)));
        assert_eq!(places.beginning(&given(-1), RENEWED), Beginning::At(0));
        assert_eq!(
            places.beginning(&given(4), RENEWED),
            Beginning::At(5),
            "another member was there"
        );
    }

    #[test]
    fn each_record_is_handed_out_once_and_gaps_are_passed_over() {
        let mut places = reading(-1, 3);
        let records = places.hand_out(0, [1, 2, 3, 5].map(record).to_vec(), 9);
        assert_eq!(
            records
                .iter()
                .map(|record| record.offset)
                .collect::<Vec<_>>(),
            [3, 5]
        );
        assert_eq!((places.next(0), places.due()), (9, vec![(0, 5)]));
        places.seek(0, 1);
        assert_eq!((places.next(0), places.due()), (1, vec![]));
    }
}
