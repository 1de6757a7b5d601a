//! The actions on move tasks.

use super::fault::{Fault, Kind, Outcome};
use super::{SqsCall, required, respond, within};
use crate::service::access::authorization::Requires;
use crate::service::queue::sqs::{self, Queue, admin, moves};
use axum::response::Response;
use pubsub_core::sqs::moves::{cancel, start};
use pubsub_core::wire::sqs::{MOVE_TASKS_MAX, MoveStatus, MoveTask};
use serde::Deserialize;
use serde_json::{Value, json};
use std::ops::RangeInclusive;
use uuid::Uuid;

const MESSAGES_PER_SECOND: RangeInclusive<u32> = 1..=500;

/// The parameters of all these actions.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct Input {
    source_arn: Option<String>,
    destination_arn: Option<String>,
    max_number_of_messages_per_second: Option<i64>,
    task_handle: Option<String>,
    max_results: Option<i64>,
}

impl SqsCall<'_> {
    pub(super) async fn start_move(&self, input: Input) -> Outcome<Response> {
        let (app, cx) = (self.app, self.cx());
        let rate = input.max_number_of_messages_per_second;
        let rate = within("MaxNumberOfMessagesPerSecond", rate, MESSAGES_PER_SECOND)?;

        let source = self.queue_of_arn("SourceArn", &input.source_arn).await?;
        moves::authorize(cx, &source)?;
        if admin::sources_of(app, cx, &source).await?.is_empty() {
            let message = "the source must be the dead-letter queue of another queue";
            return Err(Kind::InvalidParameterValue.because(message));
        }

        let destination_arn = input.destination_arn.filter(|arn| !arn.is_empty());
        let mut destination = None;
        if destination_arn.is_some() {
            let queue = self
                .queue_of_arn("DestinationArn", &destination_arn)
                .await?;
            cx.screen(Requires::Publish, Some(queue.name()), None)?;
            if queue.name() == source.name() || queue.is_fifo() != source.is_fifo() {
                let message =
                    "the destination must be another queue of the same type as the source";
                return Err(Kind::InvalidParameterValue.because(message));
            }
            destination = Some(queue.name().to_owned());
        }

        let mut task = moves::plan(app, cx, &source).await?;
        task.destination_arn = destination_arn;
        task.destination = destination;
        task.messages_per_second = rate;
        let add = |tasks: &mut Vec<MoveTask>| match start(tasks, &task) {
            true => Ok(()),
            false => Err(Kind::InvalidParameterValue
                .because("there is already a task running for this source queue")),
        };
        moves::change(app, cx, &source, add).await?;
        respond(&json!({"TaskHandle": handle(&source, &task)}))
    }

    pub(super) async fn cancel_move(&self, input: Input) -> Outcome<Response> {
        let parts = required("TaskHandle", &input.task_handle)?.split_once('/');
        let (id, topic) = parts
            .and_then(|(id, topic)| Some((Uuid::try_parse(id).ok()?, topic)))
            .ok_or_else(|| Kind::InvalidParameterValue.because("this is not a TaskHandle"))?;
        let found = sqs::find_current(self.app, self.cx(), topic).await;
        let source = found.map_err(|error| as_resource("TaskHandle", error.into()))?;
        moves::authorize(self.cx(), &source)?;

        let edit = |tasks: &mut Vec<MoveTask>| {
            let Some(task) = tasks.iter_mut().find(|task| task.id == id) else {
                return Err(Kind::ResourceNotFoundException.because("the task does not exist"));
            };
            match cancel(task) {
                true => Ok(task.moved),
                false => Err(Kind::UnsupportedOperation.because("the task has already ended")),
            }
        };
        let moved = moves::change(self.app, self.cx(), &source, edit).await?;
        respond(&json!({"ApproximateNumberOfMessagesMoved": moved}))
    }

    pub(super) async fn list_moves(&self, input: Input) -> Outcome<Response> {
        let most = u32::try_from(MOVE_TASKS_MAX).expect("a small constant");
        let count = within("MaxResults", input.max_results, 1..=most)?.unwrap_or(1);
        let source = self.queue_of_arn("SourceArn", &input.source_arn).await?;

        let tasks = &source.sqs().move_tasks;
        let describe = |task: &MoveTask| {
            let is_running = task.status == MoveStatus::Running;
            let mut entry = json!({
                "TaskHandle": is_running.then(|| handle(&source, task)),
                "Status": task.status,
                "SourceArn": input.source_arn,
                "DestinationArn": task.destination_arn,
                "MaxNumberOfMessagesPerSecond": task.messages_per_second,
                "ApproximateNumberOfMessagesMoved": task.moved,
                "ApproximateNumberOfMessagesToMove": task.to_move,
                "FailureReason": task.failure,
                "StartedTimestamp": task.started_ms,
            });
            if let Value::Object(members) = &mut entry {
                members.retain(|_, value| !value.is_null());
            }
            entry
        };
        let results: Vec<Value> = tasks.iter().take(count as usize).map(describe).collect();
        respond(&json!({"Results": results}))
    }

    async fn queue_of_arn(&self, parameter: &str, arn: &Option<String>) -> Outcome<Queue> {
        let missing = |fault| as_resource(parameter, fault);
        let topic = self
            .topic_of_arn(required(parameter, arn)?)
            .map_err(missing)?;
        let found = sqs::find_current(self.app, self.cx(), &topic).await;
        found.map_err(|error| missing(error.into()))
    }
}

fn handle(source: &Queue, task: &MoveTask) -> String {
    format!("{}/{}", task.id, source.name())
}

/// These actions have their own error for a queue that does not exist.
fn as_resource(parameter: &str, fault: Fault) -> Fault {
    match fault.kind {
        Kind::QueueDoesNotExist => Kind::ResourceNotFoundException.because(format!(
            "the queue in the parameter {parameter} does not exist"
        )),
        _ => fault,
    }
}
