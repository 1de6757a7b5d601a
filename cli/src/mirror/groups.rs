//! Finds the changes that make the target's groups equal to a snapshot of the source's.

use super::content::GroupState;
use super::plan::Link;
use pubsub_core::backup::Progress;
use pubsub_core::ids::{GroupId, Offset, Reader, TopicName};
use pubsub_core::mirror::wire::{Part, StateChange, StateEdit};
use pubsub_core::wire::work::WorkSettings;
use std::collections::BTreeMap;
use std::mem::take;

/// The log end of each partition in a snapshot, by topic name and partition.
pub(super) type Ends = BTreeMap<(String, u32), Offset>;

/// What is replaced as a whole: a reader's progress in one partition, or the redriven dead letters
/// of one queue in all partitions.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Unit {
    Partition(u32),
    DeadLetters(TopicName),
}

type Units = BTreeMap<(String, Reader, Unit), Vec<Progress>>;

/// How a snapshot is applied.
#[derive(Clone, Copy)]
pub(super) struct Terms {
    /// The time since the source's state was read, by which its jobs are closer to their retries.
    pub(super) age_ms: u64,
    /// A queue is not copied again if only its delays differ, by no more than this. They are
    /// relative to the time of an export, so they are never equal.
    pub(super) tolerance_ms: u64,
    /// See [`super::plan::Plan::stages`].
    pub(super) stages: bool,
}

/// Returns the changes in rounds, which must be applied in order. Takes the progress out of both
/// states, because it can be too large to copy.
pub(super) fn changes(
    links: &[Link],
    ends: &Ends,
    (wanted, current): (&mut GroupState, &mut GroupState),
    terms: Terms,
) -> Vec<Vec<StateChange>> {
    // Progress never passes the records that the snapshot waited for.
    let within_ends = take(&mut wanted.progress)
        .into_iter()
        .filter_map(|mut progress| {
            for retry in &mut progress.retries {
                retry.wait_ms = retry.wait_ms.saturating_sub(terms.age_ms);
            }
            let end = ends.get(&(progress.topic.clone(), progress.partition))?;
            Some(progress.before(*end))
        });
    let current_units = units(take(&mut current.progress).into_iter());
    let by_reader = progress_changes(links, units(within_ends), current_units, terms);

    let mut rounds = vec![
        Vec::new(),
        queue_changes(links, wanted, current),
        Vec::new(),
    ];
    for (reader, changes) in by_reader {
        if terms.stages && changes.iter().any(needs_others) {
            rounds.extend(transfer(reader, changes));
            continue;
        }
        for change in changes {
            let round = match &change.edit {
                StateEdit::RemoveProgress(_) => 0,
                StateEdit::SetProgress(it) if it.part > 0 => 2,
                _ => 1,
            };
            rounds[round].push(change);
        }
    }
    rounds
}

/// Returns whether a change is one of several that replace a unit.
fn needs_others(change: &StateChange) -> bool {
    match &change.edit {
        StateEdit::SetProgress(it) => it.part > 0 || it.redriven.is_some(),
        _ => false,
    }
}

/// Returns the two rounds that make a reader's changes take effect together.
fn transfer(reader: Reader, changes: Vec<StateChange>) -> [Vec<StateChange>; 2] {
    let transfer = rand::random();
    let commit = StateChange {
        topic: changes[0].topic.clone(),
        generation: changes[0].generation,
        edit: StateEdit::Commit {
            reader,
            transfer,
            count: u32::try_from(changes.len()).unwrap_or(u32::MAX),
        },
    };
    let staged = (0..).zip(changes).map(|(index, change)| StateChange {
        edit: StateEdit::Stage(Part { transfer, index }, Box::new(change.edit)),
        ..change
    });
    [staged.collect(), vec![commit]]
}

fn units(all: impl Iterator<Item = Progress>) -> Units {
    let mut units = Units::new();
    for progress in all {
        let unit = match &progress.redriven {
            Some(redriven) => Unit::DeadLetters(redriven.topic.clone()),
            None => Unit::Partition(progress.partition),
        };
        let key = (progress.topic.clone(), progress.reader(), unit);
        units.entry(key).or_default().push(progress);
    }

    for entries in units.values_mut() {
        entries.sort_by_key(|progress| (progress.partition, progress.part));
    }
    units
}

/// Returns each reader's removals, followed by its other changes.
fn progress_changes(
    links: &[Link],
    mut wanted: Units,
    mut current: Units,
    terms: Terms,
) -> BTreeMap<Reader, Vec<StateChange>> {
    wanted.retain(|key, entries| {
        let found = current.get_mut(key);
        let is_current = found.is_some_and(|found| is_like(found, entries, terms.tolerance_ms));
        // Redriven dead letters can only be added to, so those that differ are removed first.
        if is_current || matches!(key.2, Unit::Partition(_)) {
            current.remove(key);
        }
        !is_current
    });

    let mut by_reader = BTreeMap::<Reader, Vec<StateChange>>::new();
    for ((topic, reader, _), entries) in current {
        let first = entries.into_iter().take(1).map(Box::new);
        let edits = first.map(StateEdit::RemoveProgress);
        let changes = edits.filter_map(|edit| change(links, &topic, edit));
        by_reader.entry(reader).or_default().extend(changes);
    }
    for ((topic, reader, _), entries) in wanted {
        let edits = entries
            .into_iter()
            .map(Box::new)
            .map(StateEdit::SetProgress);
        let changes = edits.filter_map(|edit| change(links, &topic, edit));
        by_reader.entry(reader).or_default().extend(changes);
    }
    by_reader
}

/// Compares two units, after giving `current` those delays of `wanted` that are close to its own.
fn is_like(current: &mut [Progress], wanted: &[Progress], tolerance_ms: u64) -> bool {
    let ours = current.iter_mut().flat_map(|it| &mut it.retries);
    for (ours, theirs) in ours.zip(wanted.iter().flat_map(|it| &it.retries)) {
        if ours.wait_ms.abs_diff(theirs.wait_ms) <= tolerance_ms {
            ours.wait_ms = theirs.wait_ms;
        }
    }
    *current == *wanted
}

fn queue_changes(links: &[Link], wanted: &GroupState, current: &GroupState) -> Vec<StateChange> {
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
            changes.extend(change(links, topic, edit));
        }
    }
    for (group, topic) in left.into_keys() {
        let edit = StateEdit::SetQueue(group.clone(), None);
        changes.extend(change(links, topic, edit));
    }
    changes
}

/// Returns `None` if the topic is not one of the links.
fn change(links: &[Link], topic: &str, edit: StateEdit) -> Option<StateChange> {
    Some(links[Link::index_of(links, topic)?].change(edit))
}
