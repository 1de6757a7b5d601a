//! Work queues: take single records for a group, and say what became of each.
//!
//! A [`Worker`] does the whole of it in [`Worker::run`]: it calls a handler for each record, keeps the record from other
//! workers while the handler runs, and has failed ones come again. [`Worker::take`] and [`Worker::ack`] are the same by hand.
//!
//! ```no_run
//! # use pubsub_client::Client;
//! # async fn send_mail(_: &str) -> std::io::Result<()> { Ok(()) }
//! # async fn example(client: Client) -> Result<(), Box<dyn std::error::Error>> {
//! client
//!     .work("orders", "mailers", async |order| {
//!         send_mail(order.record.value.get()).await?;
//!         Ok(())
//!     })
//!     .await?;
//! # Ok(())
//! # }
//! ```

mod config;
mod failed;
mod renewal;
mod run;

pub use config::WorkConfig;
pub use failed::Failed;
pub use pubsub_api::wire::work::{Acked, Blocked, BlockedBy, Taken, TakenRecord};

use crate::transport::{Answer, CallError, Request, Transport};
use pubsub_api::ids::{ConsumerId, GroupId, InvalidName};
use pubsub_api::selector::Selector;
use pubsub_api::wire::work::{AckBody, TakeBody};
use reqwest::Method;
use run::Run;
use std::time::Duration;

/// The margin that is added to a long-poll's wait time to get the client's response timeout. If the
/// client times out despite this margin and disconnects, the broker releases the records that it
/// had reserved for the request.
const ANSWER_SLACK: Duration = Duration::from_secs(5);

/// Why a worker failed.
#[derive(Clone, Debug, thiserror::Error)]
pub enum WorkError {
    /// The group name is invalid.
    #[error(transparent)]
    Name(#[from] InvalidName),
    /// No broker responded at startup, or a broker rejected a request.
    #[error(transparent)]
    Call(#[from] CallError),
}

/// The processing outcomes that a worker reports to the broker. Each list holds receipts. A receipt
/// is the string that identifies one delivery of a record.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Verdicts {
    /// Records that were processed successfully and are acknowledged.
    pub done: Vec<String>,
    /// Records that failed and are to be redelivered later.
    pub retry: Vec<String>,
    /// Records that failed permanently and are to be dead-lettered immediately.
    pub dead: Vec<String>,
    /// Records that are still being processed. Their acknowledgment timeout restarts.
    pub renew: Vec<String>,
    /// Records that were not started. They are redelivered immediately, and the attempt does not
    /// count.
    pub back: Vec<String>,
    /// The failure reason for `retry` and `dead`. The first 256 bytes are stored with a dead
    /// letter.
    pub reason: Option<String>,
    /// The delay before the records in `retry` are redelivered, at most a year. The default is 1
    /// s, multiplied by four after each further failure.
    pub delay: Option<Duration>,
}

/// An alias of [`Verdicts`].
pub type Acknowledgements = Verdicts;

impl Verdicts {
    /// Returns whether all lists of receipts are empty.
    pub fn is_empty(&self) -> bool {
        [&self.done, &self.retry, &self.dead, &self.renew, &self.back]
            .iter()
            .all(|receipts| receipts.is_empty())
    }
}

fn milliseconds(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

/// Takes records of one or several topics for one group. Created by [`crate::Client::worker`].
/// Cloning is cheap.
#[derive(Clone, Debug)]
pub struct Worker {
    transport: Transport,
    config: WorkConfig,
    group: GroupId,
    consumer: Option<ConsumerId>,
    ack_wait: Option<Duration>,
    grace_period: Option<Duration>,
    has_priority: bool,
    blocked_notice: Option<fn(&Blocked)>,
    warning_notice: Option<fn(&str)>,
}

impl Worker {
    /// Creates a worker. Fails if the group or consumer id is invalid.
    pub(crate) fn new(transport: Transport, config: WorkConfig) -> Result<Self, InvalidName> {
        let group = GroupId::try_from(config.group.as_str())?;
        let consumer = config
            .consumer
            .as_deref()
            .map(ConsumerId::try_from)
            .transpose()?;
        Ok(Self {
            transport,
            config,
            group,
            consumer,
            ack_wait: None,
            grace_period: None,
            has_priority: false,
            blocked_notice: None,
            warning_notice: None,
        })
    }

    /// Gives the records that this worker takes or renews a visibility timeout of their own, from
    /// 1 s to 12 h, instead of the queue's. Requires feature level 10.
    #[must_use]
    pub fn with_ack_wait(self, timeout: Duration) -> Self {
        Self {
            ack_wait: Some(timeout),
            ..self
        }
    }

    /// Limits how long [`Worker::run`] waits for running handlers after a stop request. When the
    /// period ends, the handlers' futures are dropped, and their records are released without
    /// counting the attempt. By default, the worker waits until the handlers return.
    #[must_use]
    pub fn with_grace_period(self, period: Duration) -> Self {
        Self {
            grace_period: Some(period),
            ..self
        }
    }

    /// Makes [`Worker::run`] call `notice`, instead of logging, when it gets no record because the
    /// queue is blocked. Either happens at most once a minute.
    #[must_use]
    pub fn with_blocked_notice(self, notice: fn(&Blocked)) -> Self {
        Self {
            blocked_notice: Some(notice),
            ..self
        }
    }

    /// Makes [`Worker::run`] call `notice`, instead of logging, with each new warning about a
    /// matching topic that the worker does not take from.
    #[must_use]
    pub fn with_warning_notice(self, notice: fn(&str)) -> Self {
        Self {
            warning_notice: Some(notice),
            ..self
        }
    }

    /// Takes from the names and patterns in [`WorkConfig::topic`] in their order: from a later one
    /// only while no earlier one has a record to deliver. By default, all topics take turns.
    #[must_use]
    pub fn with_priority(self) -> Self {
        Self {
            has_priority: true,
            ..self
        }
    }

    /// Returns the same worker for one topic. A worker of several topics needs it to report
    /// outcomes by hand, with the [`Taken::topic`] that the records came from.
    #[must_use]
    pub fn for_topic(&self, topic: &str) -> Self {
        let mut worker = self.clone();
        topic.clone_into(&mut worker.config.topic);
        worker
    }

    fn has_selector(&self) -> bool {
        Selector::is_meant(&self.config.topic)
    }

    /// Takes up to `records_max` records that no other worker of the group holds. The same request
    /// reports `verdicts`, the outcomes of earlier records.
    ///
    /// Waits at most [`WorkConfig::wait`] for a record. Records with the same key are delivered one
    /// at a time. If a record's previous delivery timed out, the response contains only that
    /// record. [`Taken::refused`] lists the receipts in `verdicts` that had expired.
    ///
    /// With several topics, `verdicts` must be empty; see [`Worker::for_topic`].
    ///
    /// # Errors
    /// `CONFLICT` if the group has ordinary (non-queue) consumers on the topic; otherwise see
    /// [`CallError`]. After an error, it is unknown whether the verdicts were applied. Sending them
    /// again is harmless.
    ///
    /// # Cancel safety
    /// Records that arrive after the future is dropped are released, or are redelivered when their
    /// acknowledgment timeout expires.
    pub async fn take(&self, records_max: u32, verdicts: &Verdicts) -> Result<Taken, CallError> {
        self.take_within(self.config.wait, records_max, verdicts)
            .await?
            .json()
    }

    async fn take_within(
        &self,
        wait: Duration,
        records_max: u32,
        verdicts: &Verdicts,
    ) -> Result<Answer, CallError> {
        let mut body = TakeBody::new(self.outcomes(verdicts));
        body.consumer_id.clone_from(&self.consumer);
        body.max_records = Some(records_max);
        body.timeout_ms = Some(milliseconds(wait));
        body.ack_wait_ms = self.ack_wait.map(milliseconds);
        body.value_format = self.transport.formats.value;
        body.key_format = self.transport.formats.key;

        let request = Request::new(Method::POST, "/take");
        let request = if self.has_selector() {
            // Send the text as it is, so that the broker explains what is wrong with an invalid one.
            let topics = std::mem::take(&mut body.topic);
            body.priority = self.has_priority;
            let mut body = serde_json::json!(body);
            body["topics"] = topics.into();
            request.json(&body)
        } else {
            request.json(&body)
        };
        self.transport
            .send(request.held_for(wait + ANSWER_SLACK))
            .await
    }

    /// Reports the outcomes of records.
    ///
    /// # Errors
    /// `RECEIPT_EXPIRED` if some records had already been redelivered or dead-lettered. The
    /// `refused` field of [`CallError::problem`] lists them, and the other verdicts were applied.
    /// Otherwise see [`CallError`].
    ///
    /// # Cancel safety
    /// If the future is dropped, it is unknown whether the verdicts were applied. Sending them
    /// again is harmless.
    pub async fn ack(&self, verdicts: &Verdicts) -> Result<Acked, CallError> {
        self.transport.json(self.acknowledgement(verdicts)).await
    }

    /// Puts records back into the queue for `delay`, at most a year, without counting an attempt.
    ///
    /// # Errors
    /// `UNSUPPORTED` or `VALIDATION_FAILED` while a broker runs release 0.3.0. Otherwise as for
    /// [`Worker::ack`].
    ///
    /// # Cancel safety
    /// See [`Worker::ack`].
    pub async fn snooze(&self, receipts: &[String], delay: Duration) -> Result<Acked, CallError> {
        let mut body = self.outcomes(&Verdicts::default());
        body.snooze = receipts.to_vec();
        body.snooze_ms = Some(milliseconds(delay));

        let request = Request::new(Method::POST, "/ack").json(&body);
        self.transport.json(request).await
    }

    fn acknowledgement(&self, verdicts: &Verdicts) -> Request {
        Request::new(Method::POST, "/ack").json(&self.outcomes(verdicts))
    }

    fn outcomes(&self, verdicts: &Verdicts) -> AckBody {
        let verdicts = verdicts.clone();
        let mut body = AckBody::new(self.config.topic.as_str(), self.group.clone());
        body.done = verdicts.done;
        body.retry = verdicts.retry;
        body.dead = verdicts.dead;
        body.renew = verdicts.renew;
        if !body.renew.is_empty() {
            body.ack_wait_ms = self.ack_wait.map(milliseconds);
        }
        body.back = verdicts.back;
        body.reason = verdicts.reason;
        body.delay_ms = verdicts.delay.map(milliseconds);
        body
    }

    /// Takes records and calls `handler` for each, [`WorkConfig::at_once`] at a time, until `stop`
    /// completes.
    ///
    /// Returning `Ok` acknowledges the record. Returning [`Failed`] redelivers or dead-letters it.
    /// While the handler runs, the record is reserved for this worker for up to
    /// [`WorkConfig::work_max`]. When `stop` completes, the worker waits for running handlers and
    /// releases the records that it has not started. After the first response from any broker, the
    /// worker keeps retrying during broker outages instead of failing.
    ///
    /// A handler that panics fails only its record, with the panic's message as the reason.
    /// [`Worker::with_grace_period`] limits the wait for running handlers.
    ///
    /// After `work_max`, the handler's future is dropped, and the attempt fails. A record can be
    /// redelivered earlier if its renewals fail. At most two handlers then run for it, or one if
    /// `at_once` is below 3, and further deliveries fail without a call of `handler`.
    ///
    /// All handlers run in the task that polls this future, so handlers with long computations
    /// should spawn their own tasks.
    ///
    /// # Errors
    /// Fails if no broker responds at startup, or if a broker rejects a request. A broker rejects
    /// the request if the topic does not exist, or if the group has ordinary (non-queue) consumers
    /// on the topic. Running handlers finish before the error is returned.
    ///
    /// # Cancel safety
    /// Dropping the future drops running handlers. Their records are redelivered after the group's
    /// `ack_wait_ms`.
    pub async fn run<T, F: Future<Output = Result<(), Failed>>>(
        &self,
        stop: impl Future<Output = T>,
        handler: impl Fn(TakenRecord) -> F,
    ) -> Result<(), CallError> {
        self.run_with_topic(stop, move |_, record| handler(record))
            .await
    }

    /// Like [`Worker::run`], but also passes the name of each record's topic to `handler`.
    ///
    /// # Errors
    /// See [`Worker::run`].
    ///
    /// # Cancel safety
    /// See [`Worker::run`].
    pub async fn run_with_topic<T, F: Future<Output = Result<(), Failed>>>(
        &self,
        stop: impl Future<Output = T>,
        handler: impl Fn(String, TakenRecord) -> F,
    ) -> Result<(), CallError> {
        // With a name, the brokers keep apart the records that may have crashed a worker.
        let mut named = self.clone();
        if named.consumer.is_none() {
            named.consumer = ConsumerId::try_from(uuid::Uuid::new_v4().to_string()).ok();
        }
        Run::new(&named).until(stop, handler).await
    }
}
