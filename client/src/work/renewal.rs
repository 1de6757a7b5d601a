//! Keeps a record reserved while its handler runs.

use super::{Verdicts, Worker};
use pubsub_api::wire::error::ProblemCode;
use std::time::Duration;
use tokio::task::JoinSet;
use tokio::time::Instant;

/// A guard that periodically reports to the broker that a record is still being processed. The
/// reports stop when the guard is dropped. They are sent from a separate task, because the handler
/// may block its own thread.
#[derive(Debug)]
pub(super) struct Renewal {
    _task: JoinSet<()>,
}

impl Renewal {
    /// Starts renewing the reservation of the record with this receipt. `every` is the interval
    /// between renewals. Renewals stop after the worker's `work_max`.
    pub(super) fn begin(worker: &Worker, receipt: &str, every: Duration) -> Self {
        let verdicts = Verdicts {
            renew: vec![receipt.to_owned()],
            ..Verdicts::default()
        };
        // Time out after half of the renewal interval, so that one unresponsive broker cannot block
        // renewals for a whole interval.
        let patience = every / 2;
        let request = worker
            .acknowledgement(&verdicts)
            .patience(patience)
            .deadline(patience);
        let transport = worker.transport.clone();
        let topic = worker.config.topic.clone();
        let receipt = receipt.to_owned();
        let begun = Instant::now();
        let until = begun.checked_add(worker.config.work_max);
        let mut task = JoinSet::new();
        task.spawn(async move {
            let mut due = begun + every;
            while until.is_none_or(|until| due < until) {
                tokio::time::sleep_until(due).await;
                due += every;
                let failed = transport.send(request.clone()).await.err();
                if failed.is_some_and(|error| error.problem_code() == Some(ProblemCode::ReceiptExpired)) {
                    tracing::warn!(%topic, %receipt, "a record that this worker is still processing may have been redelivered to another worker");
                    return;
                }
                // After any error other than an expired receipt, keep renewing. A later renewal may
                // still succeed before the record's acknowledgment timeout expires.
            }
            tokio::time::sleep_until(until.unwrap_or(due)).await;
            tracing::warn!(%topic, %receipt, "a handler ran longer than `work_max` allows, so its record might be redelivered");
        });
        Self { _task: task }
    }
}
