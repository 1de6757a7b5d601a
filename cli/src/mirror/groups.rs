//! Makes the target's offsets and queues equal to a snapshot of the source's.

use super::cluster::Cluster;
use super::plan::Link;
use crate::exit::Failure;
use crate::snapshot::{Entry, GroupState};
use pubsub_core::backup::Progress;
use pubsub_core::ids::{GroupId, Offset, Reader, TopicName};
use pubsub_core::mirror::wire::{Part, StateChange, StateEdit};
use pubsub_core::wire::work::WorkSettings;
use std::collections::BTreeMap;
use tokio::time::Instant;

/// The log end of each partition in a snapshot, by topic name and partition.
pub(super) type Ends = BTreeMap<(String, u32), Offset>;

/// What is replaced as a whole: a reader's progress in one partition, or the redriven dead letters
/// of one queue in all partitions.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Unit<'a> {
    Partition(u32),
    DeadLetters(&'a TopicName),
}

type Units<'a> = BTreeMap<(&'a str, Reader, Unit<'a>), Vec<&'a Entry>>;

/// A change whose jobs stay packed until it is sent.
#[derive(Clone, Copy)]
struct Edit<'a> {
    link: &'a Link,
    entry: &'a Entry,
    removes: bool,
}

/// Applies one snapshot.
pub(super) struct Groups<'a> {
    pub(super) target: &'a Cluster,
    pub(super) links: &'a [Link],
    pub(super) ends: &'a Ends,
    /// When the source's state was read. Its jobs have come closer to their retries since.
    pub(super) read: Instant,
    /// A queue is not copied again if only its delays differ, by no more than this. They are
    /// relative to the time of an export, so they are never equal.
    pub(super) tolerance_ms: u64,
    /// Whether the target can collect the parts of a queue before it applies them.
    pub(super) stages: bool,
}

impl<'a> Groups<'a> {
    pub(super) async fn copy(
        &self,
        wanted: &'a GroupState,
        current: &'a GroupState,
    ) -> Result<(), Failure> {
        let mut by_reader = self.edits(wanted, current);
        let is_large = |edits: &[Edit<'_>]| {
            self.stages
                && edits
                    .iter()
                    .any(|it| !it.removes && it.entry.needs_others())
        };
        let large = Vec::from_iter(by_reader.extract_if(.., |_, edits| is_large(edits)));

        // The changes of one request are applied in no particular order.
        let small = |is_in_round: fn(&Edit<'_>) -> bool| {
            let edits = by_reader.values().flatten().copied().filter(is_in_round);
            edits.map(|it| it.link.change(self.unpack(it)))
        };
        self.target.apply(small(|it| it.removes)).await?;
        let firsts = small(|it| !it.removes && it.entry.head.part == 0);
        let settings = self.queue_changes(wanted, current).into_iter();
        self.target.apply(settings.chain(firsts)).await?;
        let others = small(|it| !it.removes && it.entry.head.part > 0);
        self.target.apply(others).await?;

        for (reader, edits) in large {
            self.transfer(reader, &edits).await?;
        }
        Ok(())
    }

    /// Makes a reader's edits take effect together.
    async fn transfer(&self, reader: Reader, edits: &[Edit<'_>]) -> Result<(), Failure> {
        let transfer = rand::random();
        for (index, edit) in (0..).zip(edits) {
            let staged = StateEdit::Stage(Part { transfer, index }, Box::new(self.unpack(*edit)));
            self.target.apply([edit.link.change(staged)]).await?;
        }
        let commit = StateEdit::Commit {
            reader,
            transfer,
            count: u32::try_from(edits.len()).unwrap_or(u32::MAX),
        };
        self.target.apply([edits[0].link.change(commit)]).await
    }

    fn unpack(&self, edit: Edit<'_>) -> StateEdit {
        if edit.removes {
            StateEdit::RemoveProgress(Box::new(edit.entry.head.clone()))
        } else {
            StateEdit::SetProgress(Box::new(self.wanted(edit.entry)))
        }
    }

    fn end_of(&self, Entry { head, .. }: &Entry) -> Option<Offset> {
        self.ends
            .get(&(head.topic.clone(), head.partition))
            .copied()
    }

    /// Returns what the target should have now for an entry of the source. Progress never passes the
    /// records that the snapshot waited for.
    fn wanted(&self, entry: &Entry) -> Progress {
        let age_ms = u64::try_from(self.read.elapsed().as_millis()).unwrap_or(u64::MAX);
        let mut progress = entry.unpack();
        for retry in &mut progress.retries {
            retry.wait_ms = retry.wait_ms.saturating_sub(age_ms);
        }
        progress.before(self.end_of(entry).unwrap_or_default())
    }

    /// Returns each reader's removals, followed by its other edits.
    fn edits(
        &self,
        wanted: &'a GroupState,
        current: &'a GroupState,
    ) -> BTreeMap<Reader, Vec<Edit<'a>>> {
        let mut current = units(current.progress.iter());
        let with_ends = wanted.progress.iter();
        let mut wanted = units(with_ends.filter(|it| self.end_of(it).is_some()));
        wanted.retain(|key, theirs| {
            let is_current = current.get(key).is_some_and(|ours| {
                let mut pairs = ours.iter().zip(&*theirs);
                ours.len() == theirs.len() && pairs.all(|(own, their)| self.is_like(own, their))
            });
            // Redriven dead letters can only be added to, so those that differ are removed first.
            if is_current || matches!(key.2, Unit::Partition(_)) {
                current.remove(key);
            }
            !is_current
        });

        let removed = current.into_values().map(|entries| (entries[0], true));
        let set = wanted.into_values().flatten().map(|entry| (entry, false));
        let mut by_reader = BTreeMap::<_, Vec<_>>::new();
        for (entry, removes) in removed.chain(set) {
            if let Some(link) = self.link(&entry.head.topic) {
                let edits = by_reader.entry(entry.head.reader()).or_default();
                edits.push(Edit {
                    link,
                    entry,
                    removes,
                });
            }
        }
        by_reader
    }

    fn is_like(&self, own: &Entry, their: &Entry) -> bool {
        let (mut own, wanted) = (own.unpack(), self.wanted(their));
        for (own, wanted) in own.retries.iter_mut().zip(&wanted.retries) {
            if own.wait_ms.abs_diff(wanted.wait_ms) <= self.tolerance_ms {
                own.wait_ms = wanted.wait_ms;
            }
        }
        own == wanted
    }

    fn queue_changes(&self, wanted: &GroupState, current: &GroupState) -> Vec<StateChange> {
        let mut left: BTreeMap<(&GroupId, &str), &WorkSettings> = current
            .queues
            .iter()
            .map(|(group, settings)| ((group, settings.topic.as_str()), settings))
            .collect();

        let mut changes = Vec::new();
        for (group, settings) in &wanted.queues {
            let topic = settings.topic.as_str();
            if left.remove(&(group, topic)) != Some(settings) {
                let edit = StateEdit::SetQueue(group.clone(), Some(Box::new(settings.clone())));
                changes.extend(self.link(topic).map(|link| link.change(edit)));
            }
        }
        for (group, topic) in left.into_keys() {
            let edit = StateEdit::SetQueue(group.clone(), None);
            changes.extend(self.link(topic).map(|link| link.change(edit)));
        }
        changes
    }

    fn link(&self, topic: &str) -> Option<&'a Link> {
        Some(&self.links[Link::index_of(self.links, topic)?])
    }
}

fn units<'a>(all: impl Iterator<Item = &'a Entry>) -> Units<'a> {
    let mut units = Units::new();
    for entry in all {
        let head = &entry.head;
        let unit = match &head.redriven {
            Some(redriven) => Unit::DeadLetters(&redriven.topic),
            None => Unit::Partition(head.partition),
        };
        let key = (head.topic.as_str(), head.reader(), unit);
        units.entry(key).or_default().push(entry);
    }

    for entries in units.values_mut() {
        entries.sort_by_key(|it| (it.head.partition, it.head.part));
    }
    units
}
