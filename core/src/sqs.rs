//! The rules of topics that are Amazon SQS queues. Such a queue is the work queue of the group with
//! the topic's name.

pub mod moves;
mod origin;

pub use origin::{ORIGIN_HEADER, Origin};

use crate::control::image::{StoredConfig, TopicEntry};
use crate::group::work::SettingsChange;
use crate::group::work::dead_letters::DeadLetterMode;
use crate::ids::{GroupId, TopicName};
use crate::limits::WORK_IN_FLIGHT_MAX;
use crate::wire::formats::ValueFormat;
use crate::wire::sqs::is_fifo;

/// Returns the group of a topic's SQS consumers, if the topic is an SQS queue.
pub fn group_of(topic: &TopicEntry) -> Option<GroupId> {
    topic.config.sqs.as_ref()?;
    GroupId::try_from(topic.name.as_str()).ok()
}

/// Returns the settings with which a work queue behaves as SQS does.
pub fn queue_defaults(name: &TopicName) -> SettingsChange {
    let is_fifo = is_fifo(name.as_str());
    SettingsChange {
        max_attempts: Some(0),
        ordered: Some(is_fifo),
        fair: Some(!is_fifo),
        // Any queue can be the dead-letter queue of others.
        dead_letters: Some(DeadLetterMode::All),
        max_in_flight: Some(WORK_IN_FLIGHT_MAX),
        backoff_initial_ms: Some(0),
        backoff_max_ms: Some(0),
        ..SettingsChange::default()
    }
}

/// Returns whether a change of a group's settings would let a FIFO queue deliver out of order.
pub fn breaks_order(topic: &TopicEntry, group: &GroupId, change: &SettingsChange) -> bool {
    change.ordered == Some(false)
        && is_fifo(topic.name.as_str())
        && group_of(topic).as_ref() == Some(group)
}

/// Returns an error message if a topic cannot have its setting `sqs`.
pub(crate) fn fault(name: &TopicName, config: &StoredConfig, partitions: u32) -> Option<String> {
    let queue = config.sqs.as_ref()?;
    let fault = if !matches!(config.value_format, ValueFormat::Text | ValueFormat::Json) {
        "an SQS queue needs the value_format text or json"
    } else if config.compact {
        "an SQS queue cannot be compacted, because a message would replace the others of its group"
    } else if is_fifo(name.as_str()) && partitions > 1 {
        "a FIFO queue has one partition, which detects duplicates and numbers the messages"
    } else {
        return queue.fault(name.as_str());
    };
    Some(fault.to_owned())
}

/// Returns an error message if a queue cannot change its settings in this way.
pub(crate) fn change_fault(
    name: &TopicName,
    before: &StoredConfig,
    after: &StoredConfig,
) -> Option<String> {
    let is_shorter = after.sqs.as_ref()?.delay_seconds < before.sqs.as_ref()?.delay_seconds;
    (is_shorter && is_fifo(name.as_str())).then(|| {
        "the delay of a FIFO queue cannot be shortened, because new messages would overtake \
         delayed ones: create another queue"
            .to_owned()
    })
}
