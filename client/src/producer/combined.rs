//! Lets the `publish` calls that wait for a partition share its next request.
//!
//! All calls of a request drive the same future, so cancelling one does not affect the others.

use super::lanes::{Lane, Lanes};
use super::queued::{Call, Queued, Sending};
use super::{Delivery, Producer, PublishError};
use crate::record::{Bodies, NewRecord};
use futures::FutureExt;
use futures::future::Shared;
use pubsub_api::wire::error::ProblemCode;
use std::sync::Arc;
use tokio::sync::{mpsc, oneshot};
use tokio::time::Instant;

const RECORDS_MAX: usize = 1_000;
/// A combined body stays below the 1 MB that proxies commonly allow.
const BYTES_MAX: usize = 256 << 10;
/// A request has the deadline of its first call. That costs a later call at most one in this many
/// parts of its time.
const DEADLINE_PARTS: u32 = 10;

/// Returns whether a record can share a request. Brokers store those from Kafka apart.
pub(super) fn can_combine(record: &NewRecord) -> bool {
    !record.has_kafka_form() && record.bytes() <= BYTES_MAX
}

impl Producer {
    /// Publishes a record after the earlier ones of its partition.
    pub(super) async fn publish_combined(
        &self,
        lanes: &Arc<Lanes>,
        partition: u32,
        record: &NewRecord,
        begun: Instant,
    ) -> Result<Delivery, PublishError> {
        let (result, received) = oneshot::channel();
        let record = record.clone();
        self.enqueue(lanes, partition, Call { record, result }, begun)
            .await;
        received
            .await
            .expect("every call of a request gets a result")
    }

    fn enqueue(
        &self,
        lanes: &Arc<Lanes>,
        partition: u32,
        mut call: Call,
        begun: Instant,
    ) -> Shared<Sending> {
        let bytes = call.record.bytes();
        let mut queued = lanes.queued();
        if let Some(last) = queued.get_mut(&partition)
            && last.bytes + bytes <= BYTES_MAX
            && begun.max(last.begun) - begun.min(last.begun) <= self.left(begun) / DEADLINE_PARTS
            && let Some(sending) = last.sending.upgrade()
        {
            last.bytes += bytes;
            match last.calls.try_send(call) {
                Ok(()) => return sending,
                Err(refused) => call = refused.into_inner(),
            }
        }

        let (calls, later) = mpsc::channel(RECORDS_MAX - 1);
        let sending = self
            .clone()
            .send_in_turn(Arc::clone(lanes), partition, begun, call, later);
        let sending = sending.boxed().shared();
        let last = Queued {
            calls,
            sending: sending.downgrade().expect("it has not been polled"),
            bytes,
            begun,
        };
        queued.insert(partition, last);
        sending
    }

    async fn send_in_turn(
        self,
        lanes: Arc<Lanes>,
        partition: u32,
        begun: Instant,
        first: Call,
        mut later: mpsc::Receiver<Call>,
    ) {
        let mut lane = self.await_turn(&lanes, partition, begun).await;
        let mut calls = vec![first];
        later.close();
        while let Some(call) = later.recv().await {
            calls.push(call);
        }

        // The last part is sent first.
        let mut parts = vec![calls];
        while let Some(mut calls) = parts.pop() {
            calls.retain(|call| !call.result.is_closed());
            let sent = match &mut lane {
                Ok(lane) => {
                    self.send_calls(&lanes, lane, partition, begun, &calls)
                        .await
                }
                Err(error) => Err(error.clone()),
            };

            // Nothing was stored. Halving finds the calls that the broker rejects on their own.
            if calls.len() > 1 && sent.as_ref().is_err_and(depends_on_records) {
                parts.push(calls.split_off(calls.len() / 2));
                parts.push(calls);
                continue;
            }
            for (index, call) in calls.into_iter().enumerate() {
                let result = sent.as_ref().map(|deliveries| deliveries[index]);
                // The call may have been cancelled.
                let _ = call.result.send(result.map_err(PublishError::clone));
            }
        }
    }

    async fn send_calls(
        &self,
        lanes: &Lanes,
        lane: &mut Lane,
        partition: u32,
        begun: Instant,
        calls: &[Call],
    ) -> Result<Vec<Delivery>, PublishError> {
        let request = self.request(Some(partition));
        let request = match calls {
            [] => return Ok(Vec::new()),
            [only] => request.json(&only.record.body()),
            _ => request.json(&Bodies {
                records: calls.iter().map(|call| call.record.body()).collect(),
            }),
        };

        let count = u32::try_from(calls.len()).expect("at most RECORDS_MAX");
        let answer = self
            .send_in_sequence(lanes, lane, request, count, begun)
            .await?;
        match count {
            1 => Ok(vec![self.only_delivery(&answer)?]),
            _ => self.deliveries(&answer, calls.len()),
        }
    }
}

/// Returns whether an error is a definite rejection that some of the records may not get alone.
fn depends_on_records(error: &PublishError) -> bool {
    let PublishError::No(error) = error else {
        return false;
    };
    error.problem_code().is_some_and(|code| {
        !matches!(
            code,
            ProblemCode::DuplicateSequence
                | ProblemCode::Forbidden
                | ProblemCode::OutOfOrder
                | ProblemCode::ProducerFenced
                | ProblemCode::StorageFull
                | ProblemCode::TopicNotFound
                | ProblemCode::Unauthenticated
        )
    })
}
