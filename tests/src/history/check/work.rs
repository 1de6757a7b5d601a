//! Rules for work queues: every record is eventually finished or dead-lettered, and a finished
//! record is not redelivered.

use super::{Rule, Violation};
use crate::history::{Ending, Handling, History, Ms, Outcome, Place, Saying};
use std::collections::{BTreeMap, BTreeSet};

/// The name suffix of dead-letter topics.
pub(super) const DEAD: &str = ".dead";

/// Returns the violations of the work queue rules.
pub(super) fn check(history: &History, ending: &Ending) -> Vec<Violation> {
    let mut of_record: BTreeMap<(&str, &Place, u64), Vec<&Handling>> = BTreeMap::new();
    for one in &history.handled {
        of_record
            .entry((&one.group, &one.place, one.offset))
            .or_default()
            .push(one);
    }
    let mut broken = came_again(&of_record);
    for ((group, place), position) in &ending.positions {
        let end = ending
            .topics
            .get(&place.topic)
            .and_then(|topic| topic.partitions.get(&place.partition));
        let (Some(end), true) = (end, history.handled.iter().any(|one| one.group == *group)) else {
            continue;
        };
        let dead = dead_letters(ending, &place.topic);
        let behind = u64::try_from(position + 1).unwrap_or_default();
        let lost: Vec<u64> = end
            .log()
            .iter()
            .filter(|record| {
                record.offset < behind
                    && !record
                        .value
                        .as_str()
                        .is_some_and(|value| dead.contains(value))
            })
            .map(|record| record.offset)
            .filter(|offset| {
                !of_record
                    .get(&(group.as_str(), place, *offset))
                    .is_some_and(|all| may_be_done(all))
            })
            .collect();
        if let Some(first) = lost.first() {
            let count = lost.len();
            let what = format!(
                "group {group} in {place}: {count} records count as finished that nobody finished or gave up, offset {first} the first"
            );
            broken.push(Violation::of(Rule::WorkEnds, what));
        }
    }
    broken
}

fn may_be_done(all: &[&Handling]) -> bool {
    let done = |one: &&Handling| {
        let said = one.said.as_ref();
        said.is_some_and(|said| {
            said.what == Saying::Done && !matches!(said.outcome, Outcome::Refused(_))
        })
    };
    all.iter().any(done)
}

fn dead_letters<'a>(ending: &'a Ending, topic: &str) -> BTreeSet<&'a str> {
    let dead = ending.topics.get(&format!("{topic}{DEAD}"));
    let logs = dead.into_iter().flat_map(|topic| topic.partitions.values());
    logs.flat_map(|end| end.log())
        .filter_map(|record| record.value.as_str())
        .collect()
}

/// Finds records that were delivered again after the broker confirmed that a worker had finished
/// them.
fn came_again(of_record: &BTreeMap<(&str, &Place, u64), Vec<&Handling>>) -> Vec<Violation> {
    let ended = |one: &&Handling| -> Option<Ms> {
        let said = one.said.as_ref()?;
        (said.what != Saying::Retry && said.outcome.acked().is_some()).then_some(said.span.ended)
    };
    let mut broken = Vec::new();
    for ((group, place, offset), all) in of_record {
        let Some(ended) = all.iter().filter_map(ended).min() else {
            continue;
        };
        if let Some(again) = all.iter().find(|one| one.taken.began > ended) {
            let at = again.taken.began;
            let what = format!(
                "group {group} in {place}: offset {offset} was finished at {ended} ms and came again at {at} ms"
            );
            broken.push(Violation::of(Rule::FinishedStaysFinished, what));
        }
    }
    broken
}
