//! Constructors of responses whose parameters are types of the engine.

use super::engine::{
    Description, Image, JobReport, OpenRecords, State, TopicEntry, TransactionalId, WorkingOn,
};
use crate::wire::admin::{TopicAltered, TopicDescription};
use crate::wire::transactions::{
    TRANSACTIONS_LISTED_MAX, TransactionDetail, TransactionList, TransactionTopic,
};
use crate::wire::work::{BeginAt, JobList, OpenJob, WorkStatus};
use std::num::NonZeroU32;

impl TopicAltered {
    /// Creates the response for a topic that changed from `before` to `topic`, including any
    /// warnings.
    #[deprecated(since = "0.4.0", note = "use `TopicAltered::of`")]
    pub fn new(before: Option<&TopicEntry>, topic: TopicDescription) -> Self {
        let altered = Self::of(topic);
        match before {
            Some(before) => {
                altered.compared_with(&before.config, before.partitions.len(), before.grown)
            }
            None => altered,
        }
    }
}

impl JobList {
    /// Builds the response from a page of jobs that a coordinator has just reported. `now_ms` is in
    /// milliseconds since the Unix epoch.
    #[deprecated(since = "0.4.0", note = "use `JobList::page`")]
    pub fn new(
        group: String,
        topic: String,
        page: Vec<JobReport>,
        more: bool,
        now_ms: i64,
    ) -> Self {
        let jobs = page.into_iter().map(|job| OpenJob {
            last_error: job.last_error,
            next_attempt_ms: job
                .wait_ms
                .map(|wait_ms| now_ms.saturating_add_unsigned(wait_ms)),
            ..OpenJob::new(job.id, job.state, job.attempts)
        });
        Self::page(group, topic, jobs.collect(), more)
    }
}

impl WorkStatus {
    /// Builds the status of a topic's queue from the coordinator's report.
    #[deprecated(since = "0.4.0", note = "use `WorkStatus::idle`")]
    pub fn new(topic: String, working_on: &WorkingOn) -> Self {
        let settings = working_on.settings.clone();
        let total = |count: fn(&OpenRecords) -> u64| working_on.partitions.iter().map(count).sum();
        let idle = Self::idle(topic);
        Self {
            dead_letter_topic: settings
                .dead_letter_topic
                .map_or(idle.dead_letter_topic, |name| name.to_string()),
            max_attempts: settings.max_attempts,
            ack_wait_ms: settings.ack_wait_ms,
            ordered: settings.ordered,
            filter: settings.filter,
            from: if settings.from_end {
                BeginAt::Latest
            } else {
                BeginAt::Earliest
            },
            dead_letters: settings.dead_letters,
            paused: settings.paused,
            max_in_flight: settings.max_in_flight.map_or(0, NonZeroU32::get),
            backoff_initial_ms: settings.backoff.initial_ms,
            backoff_multiplier: settings.backoff.multiplier,
            backoff_max_ms: settings.backoff.max_ms,
            waiting_workers: working_on.waiting_workers,
            out: total(|open| open.out),
            retries: total(|open| open.waiting),
            dying: total(|open| open.dying),
            expired: total(|open| open.expired),
            filtered: total(|open| open.filtered),
            skipped_dead_letters: total(|open| open.skipped_dead_letters),
            ..idle
        }
    }
}

impl TransactionList {
    /// Lists the transactions in `all` that are incomplete. If `topic` is given, lists only those
    /// that write to that topic.
    #[deprecated(since = "0.4.0", note = "only brokers create this response")]
    pub fn new(
        mut all: Vec<(TransactionalId, Description)>,
        topic: Option<&str>,
        image: &Image,
    ) -> Self {
        all.retain(|(_, description)| {
            let mut topics = description
                .participants
                .topics
                .keys()
                .filter_map(|id| image.topics.get(id));
            description.open_ms.is_some()
                && topic.is_none_or(|name| topics.any(|entry| entry.name.as_str() == name))
        });
        all.sort_by_key(|(_, description)| std::cmp::Reverse(description.open_ms));
        let listed = all.iter().take(TRANSACTIONS_LISTED_MAX);
        let transactions = listed
            .map(|(id, it)| TransactionDetail::new(&id.0, it, image))
            .collect();
        Self {
            transactions,
            total: all.len(),
            hanging: Vec::new(),
            unreachable_brokers: Vec::new(),
        }
    }
}

impl TransactionDetail {
    /// Describes a transaction, without the topics that have been deleted.
    #[deprecated(since = "0.4.0", note = "only brokers create this response")]
    pub fn new(transactional_id: &str, description: &Description, image: &Image) -> Self {
        let Description {
            producer,
            state,
            timeout_ms,
            open_ms,
            participants,
        } = description;
        let topics = participants.topics.iter().filter_map(|(id, partitions)| {
            let topic = image.topics.get(id)?.name.to_string();
            Some(TransactionTopic {
                topic,
                partitions: partitions.iter().copied().collect(),
            })
        });
        let mut topics: Vec<_> = topics.collect();
        topics.sort_by(|one, other| one.topic.cmp(&other.topic));
        let state = match state {
            State::Empty => "empty",
            State::Ongoing => "ongoing",
            State::PrepareCommit => "prepare_commit",
            State::PrepareAbort => "prepare_abort",
            State::CompleteCommit => "complete_commit",
            State::CompleteAbort => "complete_abort",
        };
        Self {
            transactional_id: transactional_id.to_owned(),
            state: state.to_owned(),
            producer_id: producer.id.to_string(),
            producer_epoch: producer.epoch,
            timeout_ms: *timeout_ms,
            open_ms: *open_ms,
            topics,
            groups: participants
                .groups
                .iter()
                .map(ToString::to_string)
                .collect(),
        }
    }
}
