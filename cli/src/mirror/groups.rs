//! Finds the changes that make the target's groups equal to a snapshot of the source's.

use super::content::GroupState;
use super::plan::Link;
use pubsub_core::backup::Progress;
use pubsub_core::ids::{GroupId, Offset, Reader, TopicName};
use pubsub_core::mirror::wire::{StateChange, StateEdit};
use pubsub_core::wire::work::WorkSettings;
use std::collections::BTreeMap;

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

/// Returns the changes in rounds, which must be applied in order.
pub(super) fn changes(
    links: &[Link],
    ends: &Ends,
    wanted: &GroupState,
    current: &GroupState,
) -> [Vec<StateChange>; 3] {
    // Progress never passes the records that the snapshot waited for.
    let within_ends = wanted.progress.iter().filter_map(|progress| {
        let end = ends.get(&(progress.topic.clone(), progress.partition))?;
        Some(progress.clone().before(*end))
    });
    let (removed, mut set) = progress_changes(
        links,
        units(within_ends),
        units(current.progress.iter().cloned()),
    );
    set.extend(queue_changes(links, wanted, current));

    // The first part of a large queue replaces its state, and the others add to it.
    let (later_parts, set) = set
        .into_iter()
        .partition(|change| matches!(&change.edit, StateEdit::SetProgress(it) if it.part > 0));
    [removed, set, later_parts]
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

/// Returns the removals, and the changes that follow them.
fn progress_changes(
    links: &[Link],
    wanted: Units,
    mut current: Units,
) -> (Vec<StateChange>, Vec<StateChange>) {
    let mut set = Vec::new();
    for (key, entries) in wanted {
        // Redriven dead letters can only be added to, so those that differ are removed first.
        let is_current = current.get(&key) == Some(&entries);
        if is_current || matches!(key.2, Unit::Partition(_)) {
            current.remove(&key);
        }
        if !is_current {
            let edits = entries
                .into_iter()
                .map(Box::new)
                .map(StateEdit::SetProgress);
            set.extend(edits.filter_map(|edit| change(links, &key.0, edit)));
        }
    }

    let removed = current.into_iter().filter_map(|((topic, ..), entries)| {
        let first = entries.into_iter().next()?;
        change(links, &topic, StateEdit::RemoveProgress(Box::new(first)))
    });
    (removed.collect(), set)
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
