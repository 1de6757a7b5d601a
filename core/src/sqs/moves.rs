//! The states of move tasks. A dead-letter queue's setting `sqs` holds its tasks, and the leader of
//! its first partition runs them.

use crate::control::image::TopicEntry;
use crate::ids::BrokerId;
use crate::wire::sqs::{MOVE_TASKS_MAX, MoveStatus, MoveTask};

/// Returns the broker that does a queue's work in the background.
pub fn runner(topic: &TopicEntry) -> Option<BrokerId> {
    topic.partitions.first()?.leader
}

pub fn is_active(task: &MoveTask) -> bool {
    matches!(task.status, MoveStatus::Running | MoveStatus::Cancelling)
}

/// Adds a task. Returns `false` if another one is active.
pub fn start(tasks: &mut Vec<MoveTask>, task: &MoveTask) -> bool {
    if tasks.iter().any(|other| other.id == task.id) {
        return true;
    }
    if tasks.iter().any(is_active) {
        return false;
    }
    tasks.insert(0, task.clone());
    tasks.truncate(MOVE_TASKS_MAX);
    true
}

/// Asks a task to stop. Returns `false` if it has ended.
pub fn cancel(task: &mut MoveTask) -> bool {
    let was_active = is_active(task);
    if was_active {
        task.status = MoveStatus::Cancelling;
    }
    was_active
}

/// Notes that a task has stopped, if that is not known yet.
pub fn end(task: &mut MoveTask, failure: Option<&str>) {
    (task.principal, task.ends) = (None, Vec::new());
    match (task.status, failure) {
        (MoveStatus::Running, None) => task.status = MoveStatus::Completed,
        (MoveStatus::Running, Some(code)) => {
            task.status = MoveStatus::Failed;
            task.failure = Some(code.to_owned());
        }
        (MoveStatus::Cancelling, _) => task.status = MoveStatus::Cancelled,
        (MoveStatus::Cancelled | MoveStatus::Completed | MoveStatus::Failed, _) => {}
    }
}
