//! The topics of one stream, with its progress in each, and the event ids that describe it.

use super::StreamOptions;
use super::format::Ids;
use crate::service::read::selection::Selection;
use crate::service::topics::Topic;
use pubsub_core::compaction::expiry::Expiry;
use pubsub_core::group::Reader;
use pubsub_core::group::selectors::{Limit, Matches};
use pubsub_core::group::stream::{Commits, EventId, Stream};
use pubsub_core::ids::{Offset, TopicId, TopicPartition};
use pubsub_core::position::{Position, Resume};
use pubsub_core::selector::Selector;
use pubsub_core::wire::gap::{Gap, GapReason};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write;
use std::ops::{Deref, DerefMut};
use tokio::time::Instant;

/// This many partitions need about as much memory as an idle stream.
const PARTITIONS_PER_SLOT: usize = 64;
/// A topic needs about as much memory as this many partitions.
const PARTITIONS_PER_TOPIC: usize = 8;

/// One topic of a stream.
pub(crate) struct Lane {
    pub(crate) topic: Topic,
    pub(crate) stream: Stream,
    /// Lacks the partitions that are unavailable.
    pub(crate) high_watermarks: BTreeMap<u32, Offset>,
    /// The number of offsets that wait for an open transaction.
    pub(crate) held_back: u64,
    /// The partitions in which tombstones may have expired since the stream's position.
    pub(super) unchecked: BTreeSet<u32>,
    /// When the lane was opened, or all its partitions last became unchecked.
    pub(super) checked_at: Instant,
    /// How the topic's tombstones expired at that time.
    pub(super) checked_expiry: Expiry,
    /// Why the stream could not join the topic, if it could not.
    pub(super) warning: Option<String>,
}

impl Lane {
    pub(crate) fn new(topic: Topic, stream: Stream) -> Self {
        Self {
            checked_expiry: Expiry::of(&topic.entry),
            topic,
            stream,
            high_watermarks: BTreeMap::new(),
            held_back: 0,
            unchecked: BTreeSet::new(),
            checked_at: Instant::now(),
            warning: None,
        }
    }

    /// Returns the partitions that the lane reads, or all that it may read if it has none yet.
    pub(super) fn partitions(&self, only: Option<u32>) -> impl Iterator<Item = TopicPartition> {
        let placed = self.positions().into_iter().map(|(partition, _)| partition);
        let mut partitions: Vec<u32> = placed.chain(self.stream.unplaced()).collect();
        if partitions.is_empty() {
            partitions = only.map_or_else(|| (0..self.topic.partitions()).collect(), |it| vec![it]);
        }

        let topic = self.topic.id;
        let partitions = partitions.into_iter();
        partitions.map(move |partition| TopicPartition { topic, partition })
    }

    /// Returns each partition that the lane reads, with its next offset.
    pub(super) fn positions(&self) -> Vec<(u32, Offset)> {
        let cursors = self.stream.cursors().into_iter();
        cursors.map(|(number, next, _)| (number, next)).collect()
    }
}

/// What a stream of a selector knows in addition to its lanes.
pub(super) struct Selected {
    pub(super) selector: Selector,
    /// The version of the metadata in which the lanes were selected, or `None` if they must be
    /// selected again.
    pub(super) version: Option<u64>,
    /// The position at which the client resumed. It may have topics that this broker does not know.
    resumed: Position,
    /// Whether no topics have been selected yet.
    is_first: bool,
    /// The partitions to which `from` applies. All others are read from their start.
    first_topics: Matches,
    /// Whether events have ids. A wide stream with stored offsets does without them.
    has_ids: bool,
    /// See [`Selection::warning`].
    warning: Option<String>,
}

impl Selected {
    fn open_lane(&self, topic: Topic, commits: Commits) -> Lane {
        let starts = (0..).map(|partition| (partition, self.resumed.start(topic.id, partition)));

        let mut known_partitions = 0;
        let mut last_received = BTreeMap::new();
        for (partition, start) in starts.take_while(|(_, start)| *start != Resume::New) {
            known_partitions = partition + 1;
            if let Resume::At(next) = start {
                last_received.insert(partition, i64::try_from(next).unwrap_or(i64::MAX) - 1);
            }
        }

        // `from` applies to this many partitions, and the others are read from their start.
        let partitions = match (self.first_topics.get(&topic.id).copied(), commits) {
            (Some(first), _) if known_partitions == 0 => first,
            (Some(first), _) => first.min(known_partitions),
            (None, Commits::Never) => known_partitions,
            (None, Commits::Auto | Commits::Manual) => 0,
        };
        let stream = Stream::new(topic.id, partitions, commits, last_received);
        Lane::new(topic, stream)
    }
}

/// The lanes of a stream. A stream of one topic has exactly one.
#[derive(Default)]
pub(crate) struct Lanes {
    lanes: Vec<Lane>,
    selected: Option<Box<Selected>>,
    pub(crate) ids: Ids,
    /// Whether each record names its topic, because there are several or the client commits.
    pub(crate) names_topics: bool,
    /// The gaps to announce before anything else.
    pub(crate) gaps: BTreeSet<Gap>,
}

impl From<Lane> for Lanes {
    fn from(lane: Lane) -> Self {
        Self {
            lanes: vec![lane],
            ..Self::default()
        }
    }
}

impl Lanes {
    /// `is_doubted` says whether the id is from before a possible loss of records.
    pub(super) fn of_topic(
        topic: Topic,
        mut id: Option<EventId>,
        wanted: &StreamOptions,
        is_doubted: bool,
    ) -> Self {
        let mut gap = None;
        if let (Some(id), Some(inherited)) = (&mut id, &topic.entry.mirroring.inherited)
            && id.inherit(topic.id, inherited)
        {
            gap = Some(GapReason::Truncated);
        }
        if id.as_ref().is_some_and(|id| id.is_foreign_to(topic.id)) {
            gap = Some(GapReason::Replaced);
        }

        let counted = id.as_ref().and_then(|id| id.partitions_of(topic.id));
        let mut resumed = id
            .map(|id| id.places_in(topic.id, topic.partitions()))
            .unwrap_or_default();
        resumed.retain(|partition, _| wanted.only.is_none_or(|only| only == *partition));

        // Determine how many partitions the topic had when the client received its last event. If
        // the reader has no group and reads all partitions, the event id lists every partition that
        // existed then. The count is therefore the highest listed partition plus one.
        let alone = !matches!(wanted.who.reader, Reader::Group(_)) && wanted.only.is_none();
        let known = resumed
            .last_key_value()
            .filter(|_| alone)
            .map(|(highest, _)| highest.saturating_add(1));
        let mut partitions = counted.or(known).unwrap_or(topic.partitions());

        // A restore can undo added partitions. If they are added again, they have other records.
        if is_doubted {
            partitions = partitions.min(topic.partitions());
            let undone = resumed.split_off(&topic.partitions());
            if undone.values().any(|last| *last >= 0) {
                gap = Some(GapReason::Truncated);
            }
        }

        let stream = Stream::new(topic.id, partitions, wanted.commits, resumed);
        let mut lanes = Self::from(Lane::new(topic, stream));
        if let Some(gap) = gap {
            lanes.note_gap(0, gap);
        }
        lanes
    }

    pub(super) fn note_gap(&mut self, lane: usize, reason: GapReason) {
        self.gaps.insert(self.lanes[lane].topic.gap(reason));
    }

    /// See [`Stream::return_to_commit`].
    pub(super) fn return_to_commit(&mut self, lane: usize, partition: u32) {
        let Lane { topic, stream, .. } = &mut self.lanes[lane];
        stream.return_to_commit(partition);
        if let Some(selected) = &mut self.selected {
            selected.resumed.set(topic.id, partition, None);
        }
    }

    /// Returns a selector's lanes, of which there are none before [`Self::select`].
    pub(super) fn of_selector(
        selector: Selector,
        resumed: Position,
        first_topics: Matches,
    ) -> Self {
        let selected = Selected {
            selector,
            version: None,
            resumed,
            first_topics,
            has_ids: true,
            is_first: true,
            warning: None,
        };
        Self {
            selected: Some(Box::new(selected)),
            ..Self::default()
        }
    }

    pub(super) fn selected(&self) -> Option<&Selected> {
        self.selected.as_deref()
    }

    /// Returns whether the stream has a selector.
    pub(crate) fn has_selector(&self) -> bool {
        self.selected.is_some()
    }

    pub(super) fn outdate_selection(&mut self) {
        if let Some(selected) = &mut self.selected {
            selected.version = None;
        }
    }

    /// Returns whether the lanes have exactly these topics and their partitions.
    pub(super) fn have_layout_of(&self, topics: &[Topic]) -> bool {
        let layout = |topic: &Topic| (topic.id, topic.partitions());
        let own = self.lanes.iter().map(|lane| layout(&lane.topic));
        own.eq(topics.iter().map(layout))
    }

    /// Keeps the lanes of the selected topics, and opens those that are missing.
    pub(super) fn select(&mut self, selection: Selection, commits: Commits) {
        let Some(selected) = &mut self.selected else {
            return;
        };
        for topic in &selection.topics {
            let inherited = topic.entry.mirroring.inherited.as_ref();
            if inherited.is_some_and(|it| selected.resumed.is_ahead_of(it)) {
                self.gaps.insert(topic.gap(GapReason::Truncated));
            }
        }
        selection.inherit(&mut selected.resumed);
        let Selection {
            topics,
            version,
            warning,
            ..
        } = selection;

        let partitions: usize = topics.iter().map(|it| it.entry.partitions.len()).sum();
        selected.has_ids = commits == Commits::Never || partitions <= Limit::EVENT_ID.partitions();
        selected.warning = warning;

        let ids: Vec<TopicId> = topics.iter().map(|topic| topic.id).collect();
        if std::mem::take(&mut selected.is_first) && selected.resumed.has_lost_topics(version, &ids)
        {
            self.gaps.insert(Gap::new(None, GapReason::Replaced));
        }
        selected.resumed.retain_selected(version, &ids);
        selected.version = Some(version);

        let open = self.lanes.drain(..).map(|lane| (lane.topic.id, lane));
        let mut open: BTreeMap<_, _> = open.collect();
        for topic in topics {
            let kept = open.remove(&topic.id);
            let lane = kept.unwrap_or_else(|| selected.open_lane(topic, commits));
            self.lanes.push(lane);
        }

        // If a topic returns, `from` must not skip what was published in the meantime.
        selected.first_topics.retain(|id, _| !open.contains_key(id));
        let lost = open.into_values();
        self.gaps
            .extend(lost.map(|lane| lane.topic.gap(GapReason::Replaced)));
    }

    /// Says which matching topics the stream does not read, and why.
    pub(crate) fn warnings(&self) -> impl Iterator<Item = &str> {
        let omitted = self.selected().and_then(|it| it.warning.as_deref());
        let refused = self.lanes.iter().filter_map(|lane| lane.warning.as_deref());
        omitted.into_iter().chain(refused)
    }

    /// Returns the index of a topic's lane.
    pub(crate) fn index_of(&self, topic: TopicId) -> Option<usize> {
        self.lanes.iter().position(|lane| lane.topic.id == topic)
    }

    pub(super) fn partition_count(&self) -> usize {
        let lanes = self.lanes.iter();
        lanes.map(|lane| lane.topic.entry.partitions.len()).sum()
    }

    /// Returns how many idle streams need as much memory as these lanes.
    pub(crate) fn weight(&self) -> usize {
        let more_topics = self.lanes.len().saturating_sub(1);
        1 + (self.partition_count() + more_topics * PARTITIONS_PER_TOPIC) / PARTITIONS_PER_SLOT
    }

    /// Writes the id of the next event. Writes nothing if the stream reads no partition, or if its
    /// position is too large for an id.
    pub(crate) fn write_id(&self, out: &mut String) {
        let Some(selected) = &self.selected else {
            return self.lanes[0].stream.write_id(out);
        };
        if !selected.has_ids {
            return;
        }

        let mut position = selected.resumed.clone();
        for Lane { topic, stream, .. } in &self.lanes {
            for partition in 0..topic.partitions() {
                let next = stream.next_offset(partition);
                let is_known = position.start(topic.id, partition) != Resume::New;
                if next.is_some() || is_known || !stream.is_newer(partition) {
                    position.set(topic.id, partition, next);
                }
            }
        }
        write!(out, "{position}").expect("text can be written to memory");
    }
}

impl Deref for Lanes {
    type Target = [Lane];

    fn deref(&self) -> &[Lane] {
        &self.lanes
    }
}

impl DerefMut for Lanes {
    fn deref_mut(&mut self) -> &mut [Lane] {
        &mut self.lanes
    }
}
