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
pub use pubsub_core::wire::work::{Acked, Taken, TakenRecord};

use crate::transport::{Answer, CallError, Request, Transport};
use pubsub_core::ids::{ConsumerId, GroupId, InvalidName};
use pubsub_core::wire::work::{AckRequest, TakeRequest};
use reqwest::Method;
use run::Run;
use std::time::Duration;

/// How much longer than it may wait for records an answer is waited for. What is taken for a client that has gone is given back.
const ANSWER_SLACK: Duration = Duration::from_secs(5);

/// Why a worker ended.
#[derive(Clone, Debug, thiserror::Error)]
pub enum WorkError {
    /// A group's name that no broker takes.
    #[error(transparent)]
    Name(#[from] InvalidName),
    /// No broker answered at the start, or one refused.
    #[error(transparent)]
    Call(#[from] CallError),
}

/// What became of records, by the receipts with which they came.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Verdicts {
    /// Finished for good.
    pub done: Vec<String>,
    /// Failed: to be handed out again later.
    pub retry: Vec<String>,
    /// Hopeless: to be set aside at once.
    pub dead: Vec<String>,
    /// Still worked on: their time begins anew.
    pub renew: Vec<String>,
    /// Not begun: they come again at once, and it was no try.
    pub back: Vec<String>,
    /// Why, for `retry` and `dead`; the first 256 bytes are kept with a dead letter.
    pub reason: Option<String>,
    /// For `retry`: when to hand out again, a day at most; else after 1 s, and four times as long after each further failure.
    pub delay: Option<Duration>,
}

/// The standard name of [`Verdicts`].
pub type Acknowledgements = Verdicts;

impl Verdicts {
    /// Returns whether they are about no record.
    pub fn is_empty(&self) -> bool {
        [&self.done, &self.retry, &self.dead, &self.renew, &self.back]
            .iter()
            .all(|receipts| receipts.is_empty())
    }

    fn delay_ms(&self) -> Option<u64> {
        self.delay
            .map(|delay| u64::try_from(delay.as_millis()).unwrap_or(u64::MAX))
    }
}

/// Takes records of one topic for one group. Made by [`crate::Client::worker`]; cloning is cheap.
#[derive(Clone, Debug)]
pub struct Worker {
    transport: Transport,
    config: WorkConfig,
    group: GroupId,
    consumer: Option<ConsumerId>,
    grace_period: Option<Duration>,
}

impl Worker {
    /// Checks the names.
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
            grace_period: None,
        })
    }

    /// Limits how long [`Worker::run`] waits for running handlers after it was told to stop. When the period ends, their
    /// futures are dropped and their records are released without counting the attempt. By default it waits until they return.
    #[must_use]
    pub fn with_grace_period(self, period: Duration) -> Self {
        Self {
            grace_period: Some(period),
            ..self
        }
    }

    /// Takes up to `records_max` records that no other worker of the group has, and says what became of former ones.
    ///
    /// It waits for a record, at most [`WorkConfig::wait`]. Records come one at a time for each key, and alone if a worker
    /// fell silent over them. [`Taken::refused`] lists receipts of `verdicts` that held no more.
    ///
    /// # Errors
    /// `CONFLICT` if members of the group read the topic in order, and whatever [`CallError`] tells. What became of the
    /// verdicts is then not known; saying them again is harmless.
    ///
    /// # Cancel safety
    /// Records that come too late for this are given back, or come again when their time is up.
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
        let Verdicts {
            done,
            retry,
            dead,
            renew,
            back,
            reason,
            ..
        } = verdicts.clone();
        let body = TakeRequest {
            topic: self.config.topic.clone(),
            group_id: self.group.clone(),
            consumer_id: self.consumer.clone(),
            max_records: Some(records_max),
            timeout_ms: Some(u64::try_from(wait.as_millis()).unwrap_or(u64::MAX)),
            done,
            retry,
            dead,
            renew,
            back,
            reason,
            delay_ms: verdicts.delay_ms(),
        };
        let request = Request::new(Method::POST, "/take")
            .json(&body)
            .held_for(wait + ANSWER_SLACK);
        self.transport.send(request).await
    }

    /// Says what became of records.
    ///
    /// # Errors
    /// `RECEIPT_EXPIRED` if some were handed out again, or set aside, before this came: `refused` of
    /// [`CallError::problem`] lists them, and the others are done. Else whatever [`CallError`] tells.
    ///
    /// # Cancel safety
    /// Dropping the future leaves it unknown whether it was done; saying it again is harmless.
    pub async fn ack(&self, verdicts: &Verdicts) -> Result<Acked, CallError> {
        self.transport.json(self.acknowledgement(verdicts)).await
    }

    fn acknowledgement(&self, verdicts: &Verdicts) -> Request {
        let Verdicts {
            done,
            retry,
            dead,
            renew,
            back,
            reason,
            ..
        } = verdicts.clone();
        let body = AckRequest {
            topic: self.config.topic.clone(),
            group_id: self.group.clone(),
            done,
            retry,
            dead,
            renew,
            back,
            reason,
            delay_ms: verdicts.delay_ms(),
        };
        Request::new(Method::POST, "/ack").json(&body)
    }

    /// Takes records and calls `handler` for each, [`WorkConfig::at_once`] at a time, until `stop` completes.
    ///
    /// `Ok` finishes a record; [`Failed`] has it come again, or sets it aside. While the handler runs, the record is kept from
    /// other workers for up to [`WorkConfig::work_max`]. Handlers that run when `stop` completes are waited for, and
    /// what was not begun is given back. An outage of the brokers is waited for once one has answered.
    ///
    /// A handler that panics fails only its record, with the panic's message as the reason. [`Worker::with_grace_period`]
    /// limits the wait for running handlers.
    ///
    /// All handlers run in the task that polls this future: those that compute for long should spawn tasks of their own.
    ///
    /// # Errors
    /// When no broker answers at the start, or one refuses: the topic does not exist, or members of the group read it in
    /// order. Running handlers are waited for first.
    ///
    /// # Cancel safety
    /// Dropping the future drops running handlers. Their records come again once the group's `ack_wait_ms` is over.
    pub async fn run<T, F: Future<Output = Result<(), Failed>>>(
        &self,
        stop: impl Future<Output = T>,
        handler: impl Fn(TakenRecord) -> F,
    ) -> Result<(), CallError> {
        Run::new(self).until(stop, handler).await
    }
}
