//! The effect of an operation that deletes, skips or repeats records: how it is counted, how it is
//! described, and when a confirmation still matches it.

use crate::ids::Offset;
use crate::wire::preview::{GroupEffect, OffsetMove, Preview, Proposal, TopicEffect};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

/// The offsets that a group has finished in one partition.
#[derive(Clone, Debug, Default)]
pub struct Finished {
    /// All offsets below this one are finished.
    pub next: Offset,
    /// The finished jobs after `next`, as disjoint ranges.
    pub ahead: Vec<Range<Offset>>,
}

impl Finished {
    /// Counts the finished offsets in a range.
    pub fn count(&self, within: &Range<Offset>) -> u64 {
        let ahead = self.ahead.iter().map(|it| it.start.max(self.next)..it.end);
        std::iter::once(0..self.next)
            .chain(ahead)
            .map(|it| length(&(it.start.max(within.start)..it.end.min(within.end))))
            .sum()
    }

    /// Counts the unfinished offsets in a range.
    pub fn lacking(&self, within: &Range<Offset>) -> u64 {
        length(within).saturating_sub(self.count(within))
    }
}

/// Returns the number of offsets in a range, which may be reversed.
pub fn length(range: &Range<Offset>) -> u64 {
    range.end.saturating_sub(range.start)
}

/// Returns whether an operation may be applied for someone who was `shown` one effect, and would get
/// another one `now`. Work that was finished in between makes the effect smaller, which is harmless.
pub fn is_confirmed(shown: &Preview, now: &Preview) -> bool {
    let moves_group = matches!(
        now.proposal,
        Proposal::Reset { .. } | Proposal::DeleteGroup { .. }
    );
    // A setting goes on deleting the records that nobody needs, so their number may grow.
    let is_lasting = matches!(
        now.proposal,
        Proposal::AlterTopic { .. } | Proposal::ConfigureQueue { .. }
    );

    let by_id = BTreeMap::from_iter(shown.topics.iter().map(|it| (it.topic_id, it)));
    // The first attempt to configure a queue may have created its dead-letter topic.
    let may_add_topic = matches!(now.proposal, Proposal::ConfigureQueue { .. });
    now.topics.iter().all(|now| {
        let is_harmless = may_add_topic && sentences(now).is_empty();
        is_harmless
            || by_id.get(&now.topic_id).is_some_and(|shown| {
                covers(shown, now)
                    && (is_lasting || now.deleted_records <= shown.deleted_records)
                    && (!moves_group || is_unmoved(shown, now) || now.groups.is_empty())
            })
    })
}

fn covers(shown: &TopicEffect, now: &TopicEffect) -> bool {
    let partitions =
        |of: &TopicEffect| BTreeSet::from_iter(of.partitions.iter().map(|it| it.partition));
    let counts = |of: &TopicEffect| {
        let sum = |count: fn(&GroupEffect) -> u64| {
            of.groups.iter().map(count).fold(0, u64::saturating_add)
        };
        [
            of.delayed_records,
            of.moves_keys.into(),
            sum(|it| it.lost),
            sum(|it| it.repeated),
            sum(|it| it.dead_letters),
        ]
    };

    let mut counts = counts(shown).into_iter().zip(counts(now));
    partitions(now).is_subset(&partitions(shown)) && counts.all(|(shown, now)| now <= shown)
}

/// A group that has moved may have been reset already. Resetting it again would repeat the work that
/// it has done since, although that is less than what was shown.
fn is_unmoved(shown: &TopicEffect, now: &TopicEffect) -> bool {
    let progress = |it: &OffsetMove| (it.from, it.finished_ahead);
    let before = shown.partitions.iter().map(progress);
    before.eq(now.partitions.iter().map(progress))
}

/// Describes the effect on a topic, in one sentence for each kind of loss.
pub fn sentences(effect: &TopicEffect) -> Vec<String> {
    let topic = &effect.topic;
    let about = match (effect.is_upper_bound, effect.is_estimate) {
        (true, _) => "up to ",
        (false, true) => "about ",
        (false, false) => "",
    };

    let mut all = Vec::new();
    let mut add = |count: u64, sentence: String| all.extend((count > 0).then_some(sentence));
    let (deleted, delayed) = (effect.deleted_records, effect.delayed_records);
    add(
        deleted,
        format!("Topic {topic} loses {about}{deleted} record(s)."),
    );
    add(
        delayed,
        format!("Topic {topic} loses {delayed} delayed record(s)."),
    );

    let is_replay = !effect.replayed.is_empty();
    for group in &effect.groups {
        let GroupEffect {
            group_id,
            lost,
            repeated,
            dead_letters,
            ..
        } = group;
        let (subject, open, done) = match group.is_queue {
            true if is_replay => ("Queue", "unfinished job(s)", "finished job(s)"),
            true => ("Queue", "unfinished job(s)", "finished or cancelled job(s)"),
            false => ("Group", "unread record(s)", "processed record(s)"),
        };
        let subject = format!("{subject} {group_id}");
        add(
            *lost,
            format!("{subject} never gets {about}{lost} {open} of {topic}."),
        );
        add(
            *repeated,
            format!("{subject} gets {about}{repeated} {done} of {topic} again."),
        );
        add(
            *dead_letters,
            format!(
                "Queue {group_id} loses up to {dead_letters} pending dead letter(s) in {topic}."
            ),
        );
    }

    let cancelled = effect.cancelled_jobs;
    add(
        cancelled,
        format!("{cancelled} cancelled job(s) stay cancelled."),
    );

    if effect.compacts {
        all.push("Compaction removes a record once a newer one has the same key.".to_owned());
    }
    if effect.moves_keys {
        all.push(format!(
            "Keys of {topic} move to other partitions. Their old records stay, and tombstones no \
             longer delete them."
        ));
    }
    let kept = effect.kept_topics.iter();
    all.extend(
        kept.map(|name| format!("The dead letters in {name} stay until you delete that topic.")),
    );
    all
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::TopicId;
    use crate::wire::admin::{ResetGroupRequest, ResetTo};

    #[test]
    fn jobs_that_were_finished_out_of_order_count_once() {
        let finished = Finished {
            next: 3,
            ahead: vec![2..4, 6..9],
        };
        for (within, count, lacking) in [(0..10, 7, 3), (4..7, 1, 2), (9..20, 0, 11), (5..5, 0, 0)]
        {
            assert_eq!(finished.count(&within), count, "{within:?}");
            assert_eq!(finished.lacking(&within), lacking, "{within:?}");
        }
    }

    /// Returns the preview of a reset to offset 0 for a queue with this progress.
    fn rewind(from: u64, finished_ahead: u64) -> Preview {
        let mut moved = OffsetMove::new(0, from, 0);
        moved.finished_ahead = finished_ahead;
        let id = TopicId(uuid::Uuid::nil());
        let mut effect = TopicEffect::new("t".to_owned(), id, vec![moved]);
        let mut group = GroupEffect::default();
        group.repeated = from + finished_ahead;
        effect.groups.extend((group.repeated > 0).then_some(group));

        let offsets = ResetGroupRequest {
            topic: None,
            partitions: None,
            to: ResetTo::Offset(0),
            dry_run: false,
        };
        let group = "g".to_owned();
        Preview::new(Proposal::Reset { group, offsets }, 0, vec![effect])
    }

    #[test]
    fn a_reset_is_confirmed_only_before_the_group_has_done_more() {
        for (shown, now, expected) in [
            ((50, 0), (50, 0), true),
            ((50, 0), (0, 0), true),
            ((50, 0), (20, 0), false),
            ((50, 0), (51, 0), false),
            ((0, 50), (0, 20), false),
        ] {
            let confirmed = is_confirmed(&rewind(shown.0, shown.1), &rewind(now.0, now.1));
            assert_eq!(confirmed, expected, "{shown:?}, {now:?}");
        }
    }
}
