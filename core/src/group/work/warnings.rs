//! Warnings about work queue settings and requests that are valid, but may not do what the user
//! expects.

use super::{Settings, SettingsChange, Verdicts, WorkingOn};
use crate::control::image::StoredConfig;
use crate::group::GroupDescription;
use crate::ids::{TopicId, TopicName};
use crate::limits::WORK_RATE_PERIOD_MS_DEFAULT;

/// Returns the warnings that apply for as long as a queue has these settings.
pub fn of_settings(settings: &Settings) -> Vec<String> {
    let mut warnings = Vec::new();

    let backoff = settings.backoff;
    if backoff.initial_ms > backoff.max_ms {
        warnings.push(format!(
            "the initial backoff of {} ms is shortened to the maximum backoff of {} ms: raise the \
             maximum to get the longer delay",
            backoff.initial_ms, backoff.max_ms
        ));
    }
    if settings.ordered && settings.max_in_flight_per_key > 1 {
        let text = "the limit per key has no effect, because an ordered queue runs one job of a key \
            at a time: turn ordering off";
        warnings.push(text.to_owned());
    }
    if settings.rate.jobs == 0 && settings.rate.period_ms != WORK_RATE_PERIOD_MS_DEFAULT {
        warnings.push("the rate period has no effect, because the rate limit is 0".to_owned());
    }
    warnings
}

/// Returns the warnings about the outcomes that a worker reports.
pub fn of_verdicts(verdicts: &Verdicts) -> Vec<String> {
    let has_delay = verdicts.delay_ms.is_some_and(|ms| ms > 0);
    if !has_delay || !verdicts.retry.is_empty() {
        return Vec::new();
    }

    let advice = match (verdicts.back.is_empty(), verdicts.renew.is_empty()) {
        (false, _) => {
            "the records in back are redelivered immediately: use snooze and snooze_ms to delay them"
        }
        (true, false) => "the records in renew keep their timeout: use ack_wait_ms to change it",
        (true, true) => "it has no effect in this request",
    };
    vec![format!("delay_ms applies only to retry, so {advice}")]
}

/// Returns the warning about setting the retention time of the dead-letter topic `topic`, if any.
pub fn of_dead_letter_retention(topic: &TopicName, config: &StoredConfig) -> Option<String> {
    (!config.retention_groups.is_empty() && !config.keep_finished).then(|| {
        format!(
            "the dead-letter retention has no effect while the topic {topic} has retention groups \
             without keep_finished"
        )
    })
}

/// The state of a group in one topic, just before its settings for that topic change.
#[derive(Clone, Copy, Debug)]
pub struct Before<'a> {
    group_exists: bool,
    /// Whether consumers of the group are reading the topic.
    has_consumers: bool,
    /// Whether the group has a committed offset in the topic.
    has_offsets: bool,
    pub queue: Option<&'a WorkingOn>,
}

impl<'a> Before<'a> {
    /// Extracts the state from a group's description, which is `None` if there is no such group.
    pub fn of(group: Option<&'a GroupDescription>, topic: TopicId) -> Self {
        let members = group.iter().flat_map(|group| &group.members);
        let mut assigned = members.flat_map(|member| &member.assigned);
        let mut committed = group.iter().flat_map(|group| &group.committed);
        let mut queues = group.into_iter().flat_map(|group| &group.working_on);
        Self {
            group_exists: group.is_some(),
            has_consumers: assigned.any(|(id, _)| *id == topic),
            has_offsets: committed.any(|(id, ..)| *id == topic),
            queue: queues.find(|queue| queue.topic == topic),
        }
    }
}

/// Returns the warnings about one change of settings.
pub fn of_change(before: Before<'_>, change: &SettingsChange) -> Vec<String> {
    let mut warnings = Vec::new();

    if !before.group_exists {
        warnings.push("the group did not exist, and was created".to_owned());
    } else if before.has_consumers {
        warnings.push(
            "consumers read this topic in the group, and work queue settings do not apply to them"
                .to_owned(),
        );
    } else if before.queue.is_none() {
        warnings.push("the group had no work queue on this topic, and one was created".to_owned());
    }

    if change.begin.is_some() && before.has_offsets {
        warnings.push(
            "the setting `from` has no effect, because the group already has committed offsets in \
             this topic: reset the group to move it"
                .to_owned(),
        );
    }

    if let Some(queue) = before.queue {
        warnings.extend(not_retroactive(queue, change));
    }
    warnings
}

/// Returns a warning for each changed setting that does not apply to jobs the queue already has.
fn not_retroactive(queue: &WorkingOn, change: &SettingsChange) -> Vec<String> {
    let old = &queue.settings;
    let new = old.clone().changed(change.clone());
    let counts = queue.totals();

    let cases = [
        (
            new.ack_wait_ms < old.ack_wait_ms,
            counts.out,
            "job(s) in flight keep their longer visibility timeout",
        ),
        (
            new.backoff != old.backoff,
            counts.waiting,
            "waiting job(s) keep their current delay: retry them to end it",
        ),
        (
            new.ordered && !old.ordered,
            counts.out + counts.waiting,
            "open job(s) stay unordered among themselves",
        ),
        (
            new.dead_letter_topic != old.dead_letter_topic,
            queue.dead_letters.map_or(0, |pending| pending.count),
            "pending dead letter(s) stay in the previous topic: to list or redrive them, name it again",
        ),
        (
            new.filter != old.filter,
            counts.filtered,
            "record(s) that the previous filter skipped stay skipped: reset the group to get them",
        ),
        (
            new.dead_letters != old.dead_letters && old.dead_letters.is_own(),
            counts.skipped_dead_letters,
            "dead letter(s) of other groups stay skipped: reset the group to get them",
        ),
    ];
    cases
        .into_iter()
        .filter(|(is_changed, count, _)| *is_changed && *count > 0)
        .map(|(_, count, text)| format!("{count} {text}"))
        .collect()
}
