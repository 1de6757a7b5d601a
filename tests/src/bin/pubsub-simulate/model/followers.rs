//! What readers without stored offsets have received, and what they must still get or be told.

use super::record::Expected;
use super::run::{Run, TOPICS};
use super::state::{Position, Topic, position_of};
use anyhow::{Context, Result, ensure};
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};

/// The records that a reader wants.
#[derive(Clone, Copy, Debug)]
pub(super) enum Wanted {
    All,
    Key,
    /// Unlike a prefix, a whole key can be found through the index.
    WholeKey,
    Header,
}

impl Wanted {
    pub(super) fn query(self) -> &'static str {
        match self {
            Self::All => "",
            Self::Key => "&key_prefix=ke",
            Self::WholeKey => "&key=key",
            Self::Header => "&filter=header:trace=7",
        }
    }

    fn matches(self, record: &Expected) -> bool {
        match self {
            Self::All => true,
            Self::Key | Self::WholeKey => record.http["key"] == "key",
            Self::Header => record.http["headers"]["trace"] == "7",
        }
    }
}

/// A reader without stored offsets.
#[derive(Clone)]
pub(super) struct Reader {
    pub(super) wanted: Wanted,
    /// Whether it starts over if its topic is replaced. Every reader does after a truncation.
    is_page: bool,
    /// The next offset, by topic and partition.
    next: BTreeMap<(usize, usize), usize>,
    /// The end of each partition when the reader last had all its required records. Its position
    /// may lie beyond the others, so it need not get them if a rollback brings them back.
    passed: BTreeMap<(usize, usize), usize>,
    /// The reader as it was when a topic was first replaced after the snapshot, by topic.
    before_replacement: BTreeMap<usize, Reader>,
    /// The poll's position or the stream's last event id.
    pub(super) resume_at: String,
    /// The log start of each partition when a stream last announced a gap in its topic.
    excused: BTreeMap<(usize, usize), usize>,
    /// The keys for which it has received a value since then, with their topics and partitions.
    values: BTreeSet<(usize, usize, Option<Vec<u8>>)>,
    /// The topics that it has read and that were then replaced, until a gap announces that.
    replaced: BTreeSet<usize>,
    gap_reasons: BTreeSet<String>,
}

impl Reader {
    pub(super) fn new(wanted: Wanted) -> Self {
        Self {
            wanted,
            next: BTreeMap::new(),
            passed: BTreeMap::new(),
            before_replacement: BTreeMap::new(),
            resume_at: String::new(),
            is_page: false,
            excused: BTreeMap::new(),
            values: BTreeSet::new(),
            replaced: BTreeSet::new(),
            gap_reasons: BTreeSet::new(),
        }
    }

    fn page(wanted: Wanted) -> Self {
        Self {
            is_page: true,
            ..Self::new(wanted)
        }
    }

    /// Returns the wanted records of a topic that this reader has not passed yet.
    fn unread(&self, run: &Run, topic: usize) -> Vec<Position> {
        let model = &run.topics[topic];
        let mut positions = model.positions();
        positions.retain(|&(partition, offset)| {
            let next = self.next.get(&(topic, partition)).copied();
            offset >= next.unwrap_or(0) && self.wanted.matches(model.record((partition, offset)))
        });
        positions
    }

    /// Returns the unread records that compaction cannot have removed.
    pub(super) fn required(&self, run: &Run, topic: usize) -> Vec<Position> {
        let mut positions = self.unread(run, topic);
        positions.retain(|&(partition, offset)| {
            let passed = self.passed.get(&(topic, partition)).copied();
            offset >= passed.unwrap_or(0)
                && !run.topics[topic].record((partition, offset)).removable
        });
        positions
    }

    /// Notes that the reader has all the required records of `topics`.
    pub(super) fn note_caught_up(&mut self, run: &Run, topics: &[usize]) {
        for &topic in topics {
            for (partition, log) in run.topics[topic].partitions.iter().enumerate() {
                let end = log.visible_end().max(log.start);
                self.passed.insert((topic, partition), end);
            }
        }
    }

    /// Drops all that the reader knows of a topic, which a gap must announce if it had read any.
    fn forget(&mut self, topic: usize) {
        if self.next.keys().any(|(other, _)| *other == topic) {
            self.replaced.insert(topic);
        }
        for offsets in [&mut self.next, &mut self.passed, &mut self.excused] {
            offsets.retain(|(other, _), _| *other != topic);
        }
        self.values.retain(|(other, ..)| *other != topic);
    }

    /// Expects what follows from the reader's position once a topic is back at `snapshot`.
    fn roll_back(&mut self, topic: usize, snapshot: &Topic) {
        if let Some(before) = self.before_replacement.remove(&topic) {
            self.forget(topic);
            // A position that has not changed since then has its meaning again.
            if before.resume_at == self.resume_at {
                let of_topic = |((other, _), _): &((usize, usize), usize)| *other == topic;
                self.next.extend(before.next.into_iter().filter(of_topic));
                self.passed
                    .extend(before.passed.into_iter().filter(of_topic));
                if !before.replaced.contains(&topic) {
                    self.replaced.remove(&topic);
                }
            }
        }

        self.values.retain(|(other, ..)| *other != topic);
        self.excused
            .extend(self.passed.iter().filter(|((other, _), _)| *other == topic));
        for offsets in [&mut self.next, &mut self.passed, &mut self.excused] {
            for ((_, partition), offset) in offsets.range_mut((topic, 0)..(topic + 1, 0)) {
                let log = snapshot.partitions.get(*partition);
                *offset = log.map_or(0, |log| log.records.len()).min(*offset);
            }
        }
    }

    pub(super) fn expects_more(&self, run: &Run, topics: &[usize]) -> bool {
        let mut topics = topics.iter();
        topics.any(|topic| !self.required(run, *topic).is_empty())
    }

    /// Notes a gap. Returns whether the reader starts over, as a page does that reloads.
    pub(super) fn note_gap(&mut self, run: &Run, gap: &Value) -> bool {
        let reason = gap["reason"].as_str().unwrap_or_default();
        self.gap_reasons.insert(reason.to_owned());

        for (topic, model) in run.topics.iter().enumerate() {
            if gap["topic"].is_null() || gap["topic"] == model.name {
                self.replaced.remove(&topic);
                self.values.retain(|(other, ..)| *other != topic);
                let logs = model.partitions.iter().enumerate();
                self.excused
                    .extend(logs.map(|(partition, log)| ((topic, partition), log.start)));
            }
        }

        let reloads = reason == "truncated" || (self.is_page && reason == "replaced");
        if reloads {
            self.next.clear();
            self.passed.clear();
            self.excused.clear();
            self.values.clear();
            self.replaced.clear();
            self.resume_at.clear();
        }
        reloads
    }

    /// Checks that a stream has announced whatever it has missed on the way to `found` (F3).
    pub(super) fn check_announced(&self, run: &Run, topic: usize, found: &Value) -> Result<()> {
        ensure!(
            !self.replaced.contains(&topic),
            "no gap announced the new topic before {found}"
        );
        let (partition, offset) = position_of(found)?;
        let Some(next) = self.next.get(&(topic, partition)) else {
            return Ok(());
        };
        let excused = self.excused.get(&(topic, partition)).unwrap_or(&0);

        let log = &run.topics[topic].partitions[partition];
        let is_missed = |skipped: &usize| {
            let record = &log.records[*skipped];
            let is_needed = if *skipped < log.start {
                !record.removable
            } else {
                let key = &record.kafka.key;
                let newest = log.visible().rfind(|it| log.records[*it].kafka.key == *key);
                record.is_tombstone()
                    && newest == Some(*skipped)
                    && self.values.contains(&(topic, partition, key.clone()))
            };
            is_needed && record.is_visible() && self.wanted.matches(record)
        };
        let missed = (*next.max(excused)..offset.min(log.records.len())).find(is_missed);
        ensure!(
            missed.is_none(),
            "no gap announced the removed offset {missed:?} before {found}"
        );
        Ok(())
    }

    /// Checks that a record is the next wanted one of its partition.
    pub(super) fn receive(&mut self, run: &Run, topic: usize, found: &Value) -> Result<()> {
        let position = position_of(found)?;
        let (partition, offset) = position;
        let place = format!("{}/{partition}@{offset}", run.topics[topic].name);
        ensure!(
            self.unread(run, topic).contains(&position),
            "{place} is repeated, hidden, or not {:?}",
            self.wanted
        );

        let mut skipped = self.required(run, topic);
        skipped.retain(|other| other.0 == partition && other.1 < offset);
        ensure!(skipped.is_empty(), "{place} came before {skipped:?}");

        let mut expected = run.topics[topic].record(position).clone();
        expected.learn_time(found);
        expected.check_http(found).context(place)?;
        self.next.insert((topic, partition), offset + 1);

        let key = (topic, partition, expected.kafka.key.clone());
        if expected.is_tombstone() {
            self.values.remove(&key);
        } else if !run.topics[topic].may_lack_tombstones {
            // Otherwise this may be a deleted key, of which the promotion has warned.
            self.values.insert(key);
        }
        Ok(())
    }
}

/// The readers that resume throughout a run.
pub(super) struct Followers {
    /// Pairs of a poll's reader and a stream's, of a pattern.
    pub(super) of_pattern: [[Reader; 2]; 2],
    /// The streams of each topic, one with full events and one with short ones.
    pub(super) pages: [[Reader; 2]; TOPICS],
}

impl Default for Followers {
    fn default() -> Self {
        Self {
            of_pattern: [Wanted::All, Wanted::Header].map(|it| [it; 2].map(Reader::new)),
            pages: [[Wanted::All, Wanted::WholeKey]; TOPICS].map(|it| it.map(Reader::page)),
        }
    }
}

impl Followers {
    fn readers(&mut self) -> impl Iterator<Item = &mut Reader> {
        self.of_pattern.iter_mut().chain(&mut self.pages).flatten()
    }

    /// Notes that a topic was recreated or restored, so that the readers must get it from its start.
    pub(super) fn forget(&mut self, topic: usize) {
        for reader in self.readers() {
            let before = Reader {
                before_replacement: BTreeMap::new(),
                ..reader.clone()
            };
            reader.before_replacement.entry(topic).or_insert(before);
            reader.forget(topic);
        }
    }

    /// Notes that all volumes are copied, so that a rollback undoes no earlier replacement.
    pub(super) fn note_snapshot(&mut self) {
        self.readers()
            .for_each(|reader| reader.before_replacement.clear());
    }

    /// Notes that all volumes are rolled back. Every reader keeps its position, and must get each
    /// new record, or a gap.
    pub(super) fn roll_back(&mut self, snapshot: &[Topic]) {
        for reader in self.readers() {
            for (topic, model) in snapshot.iter().enumerate() {
                reader.roll_back(topic, model);
            }
        }
    }

    pub(super) fn have_had_gap(&self, reason: &str) -> bool {
        let mut readers = self.of_pattern.iter().chain(&self.pages).flatten();
        readers.any(|reader| reader.gap_reasons.contains(reason))
    }
}
