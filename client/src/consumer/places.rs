//! Tracks a consumer's position in each partition, and decides where reading starts in a newly
//! assigned partition. This module does no IO, so the caller must look up the offset for a start
//! position such as "latest".
//!
//! A consumer that is assigned the same partition again continues at its previous position, so
//! renewing a membership skips no record. However, if another client has changed the group's
//! committed offset meanwhile, the consumer resumes from that offset.

use super::config::{ConsumerConfig, Start};
use pubsub_api::ids::{Offset, TopicId};
use pubsub_api::wire::client::{ReadRecord, SubscribedPartition, Truncation};
use std::collections::BTreeMap;

/// The consumer's position in one partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Position {
    /// The offset of the next record to return to the caller.
    next: Offset,
    /// The offset of the last record that was returned to the caller.
    finished: Option<Offset>,
    /// The group's last known committed offset (−1: none).
    committed: i64,
    /// The offset in this consumer's most recent commit request, or `None` if that request was
    /// rejected. If the response was lost, this offset may or may not be committed.
    tried: Option<i64>,
    /// The first offset that is not committed.
    start: Offset,
    /// Whether the start position must be committed even though no record was processed.
    keep: bool,
    /// The time of the poll that led here. By it, brokers tell if the log has lost records since.
    read_ms: Option<i64>,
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
            read_ms: None,
        }
    }

    /// Forgets the records from `end` on, whose offsets other records now have.
    fn rewind_to(&mut self, end: Offset) {
        let last = signed(end) - 1;
        self.next = self.next.min(end);
        self.start = self.start.min(end);
        self.finished = self.finished.min(end.checked_sub(1));
        self.committed = self.committed.min(last);
        self.tried = self.tried.min(Some(last));
    }

    fn committed(&mut self, offset: i64) {
        self.committed = offset;
        self.start = behind(offset);
        self.keep = false;
    }
}

/// Where reading starts in a newly assigned partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Beginning {
    /// At this consumer's previous position.
    Kept,
    /// Start at this offset.
    At(Offset),
    /// At the end of the partition's readable records.
    Latest,
    /// Start at the first record whose timestamp is at or after this time, in milliseconds
    /// since 1970.
    Since(i64),
}

impl Beginning {
    /// If `since` is given, replaces `Latest` with `Since(since)`. `since` is normally the
    /// consumer's creation time, in milliseconds since 1970. The consumer then gets the records
    /// published after that time, even if it starts reading the partition later.
    pub(super) fn late(self, since: Option<i64>) -> Self {
        match (self, since) {
            (Self::Latest, Some(ms)) => Self::Since(ms),
            (beginning, _) => beginning,
        }
    }
}

/// A consumer's positions in all partitions.
#[derive(Debug)]
pub(super) struct Places {
    topic: Option<TopicId>,
    start: Start,
    grouped: bool,
    commit_start: bool,
    by_partition: BTreeMap<u32, Position>,
    /// The highest version of a truncation that the positions have followed.
    truncation_version: u64,
}

impl Places {
    pub(super) fn new(config: &ConsumerConfig) -> Self {
        Self {
            topic: None,
            start: config.start,
            grouped: config.group.is_some(),
            commit_start: config.commit_start,
            by_partition: BTreeMap::new(),
            truncation_version: 0,
        }
    }

    /// Returns the id of the topic to which the positions belong.
    pub(super) fn topic(&self) -> Option<TopicId> {
        self.topic
    }

    /// Records the topic's id. Returns true if the id has changed, which means that the topic was
    /// deleted and recreated. In that case all positions are discarded. The configured start
    /// position is discarded too, because every record of the new topic was published after this
    /// consumer started and must be read.
    pub(super) fn is_other_topic(&mut self, id: Option<TopicId>) -> bool {
        let before = self.topic;
        self.topic = id.or(before);
        let other = before.is_some() && self.topic != before;
        if other {
            self.by_partition.clear();
            self.truncation_version = 0;
            self.start = Start::Committed;
        }
        other
    }

    /// Moves the positions back to where their partitions have lost records since the last call.
    /// Returns whether there were such losses.
    pub(super) fn follow(&mut self, truncations: &[Truncation]) -> bool {
        let known = self.truncation_version;
        for truncation in truncations.iter().filter(|it| it.version > known) {
            self.truncation_version = self.truncation_version.max(truncation.version);
            self.rewind(truncation.partition, truncation.offset);
        }
        self.truncation_version > known
    }

    /// Returns where reading starts in a newly assigned partition. `first` is true if the consumer
    /// has just subscribed.
    pub(super) fn beginning(&self, given: &SubscribedPartition, first: bool) -> Beginning {
        let place = self.by_partition.get(&given.partition);
        let known = |place: &Position| {
            [Some(place.committed), place.tried].contains(&Some(given.committed))
        };
        if place.is_some_and(|place| !self.grouped || known(place)) {
            return Beginning::Kept;
        }
        // For a group member with `commit_start`, the group's committed offset overrides the
        // configured start position. For any other consumer, the configured start position wins
        // when the consumer first subscribes.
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
                // This consumer has a new partition. If it has no group and subscribed earlier, the
                // partition must just have been created. All of its records are then newer than the
                // consumer, so read from offset 0.
                Beginning::At(if first || self.grouped {
                    behind(given.committed)
                } else {
                    0
                })
            }
        }
    }

    /// Returns whether this consumer is a group member with `commit_start` enabled. Such a member
    /// resumes at the group's committed offset. If there is none, it commits its own start
    /// position.
    fn keeps_starts(&self) -> bool {
        self.grouped && self.commit_start
    }

    /// Returns the offset after the group's committed offset, if that overrides the configured
    /// start position in a newly assigned partition. Otherwise returns `None`.
    pub(super) fn resumes(&self, given: &SubscribedPartition) -> Option<Offset> {
        let new = !self.by_partition.contains_key(&given.partition);
        let passed_over =
            self.keeps_starts() && self.start != Start::Committed && !has_no_position(given);
        (new && passed_over).then(|| behind(given.committed))
    }

    /// Starts reading a partition at the offset `at`. If `at` is `None`, continues from this
    /// consumer's previous position in the partition.
    pub(super) fn begin(&mut self, given: &SubscribedPartition, at: Option<Offset>) {
        let committed = given.committed;
        let keeps_starts = self.keeps_starts();
        let fresh = Position::at(at.unwrap_or_else(|| behind(committed)), committed);
        let place = self.by_partition.entry(given.partition).or_insert(fresh);
        if at.is_some() {
            *place = fresh;
        } else if place.committed != committed {
            // The group's committed offset has changed. If another client had changed it, `at`
            // would be set. So it comes from this consumer's last commit, which succeeded although
            // its response was lost.
            place.committed(committed);
        }
        // Commit a start position of `Latest`, `Timestamp` or `Offset`, in case another member
        // takes over the partition. Without a committed offset, that member would resolve `Latest`
        // or `Timestamp` again, possibly to a different offset. It would ignore `Offset`.
        let moves = matches!(
            self.start,
            Start::Latest | Start::Timestamp(_) | Start::Offset(_)
        );
        place.keep = keeps_starts && moves && has_no_position(given);
    }

    /// Returns the start positions that still have to be committed. Each entry is a partition and
    /// the offset to commit, which is the start offset minus one (−1 for a start at offset 0).
    pub(super) fn unkept_starts(&self) -> Vec<(u32, i64)> {
        let unkept = self.by_partition.iter().filter(|(_, place)| place.keep);
        unkept
            .map(|(partition, place)| (*partition, signed(place.start) - 1))
            .collect()
    }

    /// Gives up on committing a partition's start position. Called when the broker rejects that
    /// commit because the offset is beyond the partition's end.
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

    /// Processes the records of a poll that began at [`Self::next`], and advances the position past
    /// them. Returns them in order, omitting any that the application has already received.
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
        // Advance to the broker's `next_offset` if it is higher. That skips offsets whose records
        // were removed by compaction or retention.
        place.next = place.next.max(next_offset);
        records
    }

    pub(super) fn read_ms(&self, partition: u32) -> Option<i64> {
        self.by_partition.get(&partition)?.read_ms
    }

    pub(super) fn note_read(&mut self, partition: u32, read_ms: Option<i64>) {
        if let Some(place) = self.by_partition.get_mut(&partition) {
            place.read_ms = read_ms;
        }
    }

    /// Goes back to `end`, from where on the partition has other records than those that were read.
    pub(super) fn rewind(&mut self, partition: u32, end: Offset) {
        if let Some(place) = self.by_partition.get_mut(&partition) {
            place.rewind_to(end);
        }
    }

    /// Continues reading from `offset`.
    pub(super) fn seek(&mut self, partition: u32, offset: Offset) {
        let place = self
            .by_partition
            .entry(partition)
            .or_insert(Position::at(offset, -1));
        *place = Position {
            next: offset,
            finished: None,
            start: offset,
            read_ms: None,
            ..*place
        };
    }

    /// Returns the partitions with records that were returned to the caller but are not committed
    /// yet. Each partition comes with the offset of its last such record.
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

    /// Records that a commit is about to be sent.
    pub(super) fn committing(&mut self, partition: u32, offset: i64) {
        if let Some(place) = self.by_partition.get_mut(&partition) {
            place.tried = Some(offset);
        }
    }

    /// Records that a commit has succeeded.
    pub(super) fn committed(&mut self, partition: u32, offset: i64) {
        if let Some(place) = self.by_partition.get_mut(&partition) {
            place.committed(offset);
        }
    }

    /// Records that a commit was rejected because another consumer owns the partition. Uncommitted
    /// records are read again, by that consumer or by this one.
    pub(super) fn fenced(&mut self, partition: u32) {
        if let Some(place) = self.by_partition.get_mut(&partition) {
            *place = Position {
                read_ms: place.read_ms,
                ..Position::at(place.start, place.committed)
            };
        }
    }
}

/// Returns whether the group has no committed offset in the partition. Older brokers do not send
/// `has_position`. With them, this function also returns true if the group has committed the
/// position before the first record (offset −1).
fn has_no_position(given: &SubscribedPartition) -> bool {
    given.committed < 0 && !given.has_position
}

/// Returns the offset at which reading resumes after the committed offset `offset`. A committed
/// offset of −1 (nothing committed) gives 0.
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

    /// A partition with the committed offset `committed`. −1 means that the group has no committed
    /// offset.
    fn given(committed: i64) -> SubscribedPartition {
        SubscribedPartition {
            partition: 0,
            start_offset: behind(committed),
            committed,
            has_position: committed >= 0,
            leader: None,
        }
    }

    /// A partition in which the group has committed a position at the very start, before the first
    /// record.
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

    /// Returns the positions of a group member that owns partition 0. The member started after the
    /// committed offset `committed`, and has returned all records below `end` to the application.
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
