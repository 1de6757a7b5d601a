//! Converts the state of work queues and transactions, as group coordinators report it, into
//! response bodies of the HTTP API.

use crate::control::image::Image;
use crate::group::kafka::{self, Summary};
use crate::group::transactions::{Description, State, TransactionalId};
use crate::group::work::{WorkingOn, warnings};
use crate::wire::admin::GroupAssignment;
use crate::wire::transactions::{
    TRANSACTIONS_LISTED_MAX, TransactionDetail, TransactionList, TransactionTopic,
};
use crate::wire::work::{BeginAt, WorkStatus};
use std::cmp::Reverse;

/// Describes a group's queue in one topic, with the counts of all partitions added up.
pub fn work_status(topic: String, working_on: &WorkingOn) -> WorkStatus {
    let mut status = WorkStatus::idle(topic);

    let settings = &working_on.settings;
    if let Some(name) = &settings.dead_letter_topic {
        status.dead_letter_topic = name.to_string();
    }
    if settings.from_end {
        status.from = BeginAt::Latest;
    }
    settings.show_plain(&mut status);
    status.filter = settings.filter.clone();
    status.warnings = warnings::of_settings(settings);

    let counts = working_on.totals();
    status.blocked.clone_from(&working_on.blocked);
    status.waiting_workers = working_on.waiting_workers;
    status.out = counts.out;
    status.retries = counts.waiting;
    status.dying = counts.dying;
    if let Some(pending) = working_on.dead_letters {
        status.pending_dead_letters = Some(pending.count);
        status.pending_dead_letters_partial = pending.is_partial;
    }
    status.expired = counts.expired;
    status.filtered = counts.filtered;
    status.skipped_dead_letters = counts.skipped_dead_letters;
    status
}

/// Lists the transactions in `all` that are incomplete, oldest first. If `topic` is given, lists
/// only those that write to that topic.
pub fn transactions(
    mut all: Vec<(TransactionalId, Description)>,
    topic: Option<&str>,
    image: &Image,
) -> TransactionList {
    let writes_to = |description: &Description, name: &str| {
        let ids = description.participants.topics.keys();
        let mut topics = ids.filter_map(|id| image.topics.get(id));
        topics.any(|entry| entry.name.as_str() == name)
    };
    all.retain(|(_, description)| {
        description.open_ms.is_some() && topic.is_none_or(|name| writes_to(description, name))
    });
    all.sort_by_key(|(_, description)| Reverse(description.open_ms));

    let mut list = TransactionList::default();
    list.total = all.len();
    list.transactions = all
        .iter()
        .take(TRANSACTIONS_LISTED_MAX)
        .map(|(id, description)| transaction(id.as_str(), description, image))
        .collect();
    list
}

/// Describes a transaction, without the topics that have been deleted.
pub fn transaction(
    transactional_id: &str,
    description: &Description,
    image: &Image,
) -> TransactionDetail {
    let state = match description.state {
        State::Empty => "empty",
        State::Ongoing => "ongoing",
        State::PrepareCommit => "prepare_commit",
        State::PrepareAbort => "prepare_abort",
        State::CompleteCommit => "complete_commit",
        State::CompleteAbort => "complete_abort",
    };

    let mut detail = TransactionDetail::default();
    detail.transactional_id = transactional_id.to_owned();
    detail.state = state.to_owned();
    detail.producer_id = description.producer.id.to_string();
    detail.producer_epoch = description.producer.epoch;
    detail.timeout_ms = description.timeout_ms;
    detail.open_ms = description.open_ms;

    let participants = &description.participants;
    detail.groups = participants
        .groups
        .iter()
        .map(ToString::to_string)
        .collect();
    for (id, partitions) in &participants.topics {
        if let Some(topic) = image.topics.get(id) {
            let partitions = partitions.iter().copied().collect();
            detail
                .topics
                .push(TransactionTopic::new(topic.name.to_string(), partitions));
        }
    }
    detail
        .topics
        .sort_by(|one, other| one.topic.cmp(&other.topic));
    detail
}

impl From<Summary> for GroupAssignment {
    fn from(summary: Summary) -> Self {
        let mut assignment = Self::default();
        assignment.protocol_type = summary.kind;
        assignment.assignor = summary.protocol;
        assignment.client_side = summary.members_assign;
        assignment.consumer_protocol = summary.has_subscribers;
        assignment.rebalancing = summary.state != kafka::State::Stable;
        assignment
    }
}
