//! The states of move tasks. A dead-letter queue's setting `sqs` holds its tasks, and the broker
//! that accepted a task runs it.

use crate::control::image::Image;
use crate::ids::BrokerId;
use crate::wire::sqs::{MOVE_TASKS_MAX, MoveStatus, MoveTask};

/// The failure of a task whose broker has stopped. The messages that it has not moved stay.
pub const INTERRUPTED: &str = "ServiceUnavailable";

/// Returns what identifies the current process of a broker, if that is alive.
pub fn runner(image: &Image, broker: BrokerId) -> Option<(u32, u64)> {
    let entry = image
        .brokers
        .get(&broker)
        .filter(|_| image.is_alive(broker))?;
    Some((broker.0, entry.broker_epoch.0))
}

pub fn is_active(task: &MoveTask) -> bool {
    matches!(task.status, MoveStatus::Running | MoveStatus::Cancelling)
}

/// Returns the stored tasks, with those ended whose broker has stopped.
pub fn current(stored: &[MoveTask], image: &Image) -> Vec<MoveTask> {
    let mut tasks = stored.to_vec();
    for task in &mut tasks {
        if runner(image, BrokerId(task.runner.0)) != Some(task.runner) {
            end(task, Some(INTERRUPTED));
        }
    }
    tasks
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
    task.status = match task.status {
        MoveStatus::Running => MoveStatus::Cancelling,
        // If its start was reported as failed, no broker may be there to end it.
        MoveStatus::Cancelling => MoveStatus::Cancelled,
        MoveStatus::Cancelled | MoveStatus::Completed | MoveStatus::Failed => return false,
    };
    true
}

/// Notes that a task has stopped, if that is not known yet.
pub fn end(task: &mut MoveTask, failure: Option<&str>) {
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
