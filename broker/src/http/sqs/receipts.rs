//! Receipt handles, and the actions that take them: deleting messages and changing their visibility.

use super::attributes::VISIBILITY_SECONDS;
use super::batch::{Batch, checked_ids, respond_each};
use super::fault::{Fault, Kind, Outcome};
use super::{SqsCall, milliseconds, required, respond_empty, within};
use crate::service::queue::sqs::{self, Queue};
use axum::response::Response;
use futures::future::try_join_all;
use pubsub_core::group::work::{Receipt, hash_of_key};
use serde::Deserialize;
use std::collections::BTreeMap;

/// The parameters of an action on one message, or an entry of a batch.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct Held {
    queue_url: Option<String>,
    id: Option<String>,
    receipt_handle: Option<String>,
    visibility_timeout: Option<i64>,
}

/// Returns the handle of a delivery: a hash of the queue's name, its topic's id and the receipt.
pub(super) fn handle(queue: &Queue, receipt: Receipt) -> String {
    let name = hash_of_key(queue.name().as_bytes());
    format!("{name:x}/{}/{receipt}", queue.topic.id.0.simple())
}

/// Returns the receipt in a handle, or `None` if the queue was recreated or restored since.
fn receipt(queue: &Queue, held: &Held) -> Outcome<Option<Receipt>> {
    let handle = required("ReceiptHandle", &held.receipt_handle)?;
    let parse = || {
        let mut parts = handle.splitn(3, '/');
        let name = u64::from_str_radix(parts.next()?, 16).ok()?;
        let topic = uuid::Uuid::try_parse(parts.next()?).ok()?;
        let receipt: Receipt = parts.next()?.parse().ok()?;
        (name == hash_of_key(queue.name().as_bytes()))
            .then_some((topic == queue.topic.id.0).then_some(receipt))
    };
    parse().ok_or_else(|| {
        Kind::ReceiptHandleIsInvalid.because("this is not a receipt handle of this queue")
    })
}

/// Clients tell these errors from other invalid parameters by their wording.
fn unusable(reason: &str, causes: &str) -> Fault {
    Kind::InvalidParameterValue.because(format!(
        "Value for parameter ReceiptHandle is invalid. Reason: {reason}. {causes}."
    ))
}

fn not_in_flight() -> Fault {
    unusable(
        "Message does not exist or is not available for visibility timeout change",
        "It was made visible, received again, deleted or dead-lettered, or the queue was restored",
    )
}

fn expired() -> Fault {
    unusable(
        "The receipt handle has expired",
        "The message was received again, or is being dead-lettered",
    )
}

impl SqsCall<'_> {
    pub(super) async fn delete(&self, held: Held) -> Outcome<Response> {
        let (_, queue) = self.queue(&held.queue_url).await?;
        self.delete_each(&queue, &[held]).await?.remove(0)?;
        respond_empty()
    }

    pub(super) async fn delete_batch(&self, batch: Batch<Held>) -> Outcome<Response> {
        let (_, queue) = self.queue(&batch.queue_url).await?;
        let entries = batch.entries.unwrap_or_default();
        let ids = checked_ids(entries.iter().map(|entry| &entry.id))?;
        respond_each(ids, self.delete_each(&queue, &entries).await?)
    }

    pub(super) async fn change_visibility(&self, held: Held) -> Outcome<Response> {
        let (_, queue) = self.queue(&held.queue_url).await?;
        self.change_each(&queue, &[held]).await?.remove(0)?;
        respond_empty()
    }

    pub(super) async fn change_visibility_batch(&self, batch: Batch<Held>) -> Outcome<Response> {
        let (_, queue) = self.queue(&batch.queue_url).await?;
        let entries = batch.entries.unwrap_or_default();
        let ids = checked_ids(entries.iter().map(|entry| &entry.id))?;
        respond_each(ids, self.change_each(&queue, &entries).await?)
    }

    async fn delete_each(&self, queue: &Queue, entries: &[Held]) -> Outcome<Vec<Outcome<()>>> {
        let parsed = entries.iter().map(|it| receipt(queue, it));
        let parsed: Vec<_> = parsed.collect();

        let receipts = parsed.iter().flatten().flatten().copied().collect();
        let refused = sqs::delete(self.app, self.cx(), queue, receipts).await?;

        let outcomes = parsed.into_iter().map(|parsed| match parsed? {
            Some(receipt) if refused.contains(&receipt) => Err(expired()),
            _ => Ok(()),
        });
        Ok(outcomes.collect())
    }

    async fn change_each(&self, queue: &Queue, entries: &[Held]) -> Outcome<Vec<Outcome<()>>> {
        let parse = |entry: &Held| -> Outcome<(u32, Receipt)> {
            let seconds = within(
                "VisibilityTimeout",
                entry.visibility_timeout,
                VISIBILITY_SECONDS,
            )?;
            let missing = || Kind::MissingParameter.because("the change needs a VisibilityTimeout");
            let receipt = receipt(queue, entry)?.ok_or_else(not_in_flight)?;
            Ok((seconds.ok_or_else(missing)?, receipt))
        };
        let parsed: Vec<_> = entries.iter().map(parse).collect();

        // If a batch names a message several times, the last entry counts.
        let valid = parsed.iter().flatten();
        let timeouts = BTreeMap::from_iter(valid.map(|(seconds, receipt)| (*receipt, *seconds)));

        // The empty entry has the caller authorized even if no handle is valid.
        let mut by_timeout = BTreeMap::from([(0, Vec::new())]);
        for (receipt, seconds) in timeouts {
            by_timeout.entry(seconds).or_default().push(receipt);
        }
        let mut changes = Vec::new();
        for (seconds, receipts) in by_timeout {
            let timeout_ms = milliseconds(seconds);
            changes.push(sqs::change_visibility(
                self.app,
                self.cx(),
                queue,
                receipts,
                timeout_ms,
            ));
        }
        let expired = try_join_all(changes).await?.concat();

        let outcomes = parsed.into_iter().map(|parsed| match parsed? {
            (_, receipt) if expired.contains(&receipt) => Err(not_in_flight()),
            _ => Ok(()),
        });
        Ok(outcomes.collect())
    }
}
