//! An SQS client with a standard queue, its dead-letter queue and a FIFO queue.
//!
//! Their visibility timeout is short, so the model does not predict when a message arrives. It knows
//! which messages must not arrive, and which must have arrived by the end.

mod requests;

use super::caller::until;
use super::run::Run;
use anyhow::{Context, Result, bail, ensure};
use pubsub_tests::http::items;
use pubsub_tests::sqs::Key;
use requests::Reply;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

/// Selects the topics and groups of these queues.
pub(super) const PATTERN: &str = "sqs-*";
/// How long the model expects deduplication. The window is five minutes.
const REPEAT_WITHIN: Duration = Duration::from_secs(120);

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Queue {
    Standard,
    /// The dead-letter queue of the standard one.
    Failed,
    Fifo,
}

impl Queue {
    /// A dead-letter queue is created before its source, and deleted after it.
    pub(super) const ALL: [Self; 3] = [Self::Failed, Self::Standard, Self::Fifo];

    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Standard => "sqs-jobs",
            Self::Failed => "sqs-failed",
            Self::Fifo => "sqs-orders.fifo",
        }
    }

    fn arn(self) -> String {
        format!("arn:aws:sqs:us-east-1:000000000000:{}", self.name())
    }

    /// Returns the queue to which the messages of this one were sent.
    fn source(self) -> Self {
        match self {
            Self::Standard | Self::Failed => Self::Standard,
            Self::Fifo => Self::Fifo,
        }
    }

    fn attributes(self) -> Value {
        let mut all = json!({"VisibilityTimeout": "2"});
        match self {
            Self::Standard => {
                let policy =
                    json!({"deadLetterTargetArn": Self::Failed.arn(), "maxReceiveCount": 2});
                all["RedrivePolicy"] = policy.to_string().into();
            }
            Self::Failed => all["MessageRetentionPeriod"] = "1209600".into(),
            Self::Fifo => all["FifoQueue"] = "true".into(),
        }
        all
    }
}

/// What a client does with a queue. `pick` selects one of the latest receipt handles.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) enum Step {
    /// Sends one message for each of these message groups. A FIFO queue ignores the delay.
    Send {
        groups: Vec<u8>,
        delay_seconds: u8,
    },
    /// Sends the FIFO queue's newest message again.
    Repeat,
    Receive,
    Delete {
        pick: usize,
    },
    /// Sets a visibility timeout that outlasts the run.
    Hold {
        pick: usize,
    },
    Release {
        pick: usize,
    },
    Purge,
    Redrive,
    /// Runs a move task on the dead-letter queue, to its end.
    Move,
    Recreate,
}

#[derive(Clone, Default)]
pub(super) struct Model {
    key: Key,
    /// In the order of sending. A request that may have failed is never repeated with the same body,
    /// unless the queue deduplicates.
    messages: Vec<Message>,
    receipts: Vec<Receipt>,
    /// The receipt of each message that is held.
    held: BTreeMap<usize, Receipt>,
    /// The FIFO queue's newest message, and when it was sent.
    repeatable: Option<(usize, Instant)>,
}

#[derive(Clone, Debug)]
struct Message {
    queue: Queue,
    body: String,
    group: u8,
    id: Option<String>,
    /// Whether a consumer must still get it, from its queue or as a dead letter.
    is_owed: bool,
    /// Whether its queue must not deliver it.
    is_barred: bool,
    /// Whether its queue has at most one copy of it.
    is_single: bool,
}

#[derive(Clone, PartialEq, Eq)]
struct Receipt {
    queue: Queue,
    message: usize,
    handle: String,
}

impl Message {
    fn attributes(&self) -> Value {
        json!({
            "group": {"DataType": "Number.u8", "StringValue": self.group.to_string()},
            "bytes": {"DataType": "Binary", "BinaryValue": "/wA="},
        })
    }

    fn entry(&self, index: usize, delay_seconds: u8) -> Value {
        let mut entry = json!({
            "Id": index.to_string(),
            "MessageBody": self.body,
            "MessageAttributes": self.attributes(),
            "MessageGroupId": self.group.to_string(),
        });
        match self.queue {
            Queue::Fifo => entry["MessageDeduplicationId"] = format!("id-{index}").into(),
            Queue::Standard | Queue::Failed => entry["DelaySeconds"] = delay_seconds.into(),
        }
        entry
    }

    fn check_id(&mut self, found: &Value) -> Result<()> {
        let found = found["MessageId"].as_str().context("no MessageId")?;
        let id = self.id.get_or_insert_with(|| found.to_owned());
        ensure!(
            id == found || !self.is_single,
            "{self:?} has another id, {found}"
        );
        Ok(())
    }
}

impl Model {
    /// Receipt handles and deduplication ids are valid only for the topic that they came from.
    pub(super) fn forget_topics(&mut self) {
        self.receipts.clear();
        self.held.clear();
        self.repeatable = None;
    }

    fn pick(&self, queue: Queue, pick: usize) -> Option<Receipt> {
        let latest = self.receipts.iter().rev().filter(|it| it.queue == queue);
        let latest: Vec<_> = latest.take(6).collect();
        latest.get(pick % latest.len().max(1)).copied().cloned()
    }

    /// Checks that a queue may deliver a message now, behind the messages `before` it in the same
    /// response.
    fn deliver(&mut self, queue: Queue, found: &Value, before: &[Receipt]) -> Result<Receipt> {
        let index = self.messages.iter().position(|it| found["Body"] == it.body);
        let index = index.context("nobody has sent it")?;
        let (earlier, rest) = self.messages.split_at_mut(index);
        let message = &mut rest[0];

        ensure!(message.queue == queue.source(), "{message:?}");
        ensure!(found["MessageAttributes"] == message.attributes());
        message.check_id(found)?;
        if queue != Queue::Failed {
            ensure!(!message.is_barred, "it was refused, deleted or purged");
            ensure!(!self.held.contains_key(&index), "another consumer holds it");
        }
        let is_ahead = |(other, it): &(usize, &Message)| {
            (it.queue, it.group) == (queue, message.group)
                && it.is_owed
                && before.iter().all(|receipt| receipt.message != *other)
        };
        if let (Queue::Fifo, Some(other)) = (queue, earlier.iter().enumerate().find(is_ahead)) {
            bail!("it has overtaken {other:?}");
        }

        let handle = found["ReceiptHandle"].as_str().context("no handle")?;
        let receipt = Receipt {
            queue,
            message: index,
            handle: handle.to_owned(),
        };
        self.receipts.push(receipt.clone());
        Ok(receipt)
    }

    /// The model does not know which messages are dead letters, so any may now come again.
    fn return_dead_letters(&mut self) {
        let all = self.messages.iter_mut();
        for message in all.filter(|it| it.queue == Queue::Standard && it.id.is_some()) {
            (message.is_barred, message.is_single) = (false, false);
        }
    }

    /// Notes that a queue has lost all its messages.
    fn empty(&mut self, queue: Queue) {
        let all = self.messages.iter_mut();
        for message in all.filter(|it| it.queue == queue.source()) {
            message.is_owed = false;
            message.is_barred |= queue != Queue::Failed;
        }
    }
}

impl Run {
    pub(super) async fn sqs_step(&mut self, queue: Queue, step: &Step) -> Result<()> {
        if !self.setup.has_sqs {
            return Ok(());
        }
        match *step {
            Step::Send {
                ref groups,
                delay_seconds,
            } => match queue {
                Queue::Fifo => self.send_in_order(groups).await,
                Queue::Standard | Queue::Failed => self.send_once(groups, delay_seconds).await,
            },
            Step::Repeat => self.repeat_message().await,
            Step::Receive => self.receive_messages(queue).await.map(drop),
            Step::Delete { pick } => {
                let picked = self.sqs.pick(queue, pick);
                self.delete_messages(queue, picked.as_slice()).await
            }
            Step::Hold { pick } => self.hold(self.sqs.pick(queue, pick)).await,
            Step::Release { pick } => self.release(self.sqs.pick(queue, pick)).await,
            Step::Purge => {
                self.sqs_call(queue, "PurgeQueue", json!({}), "").await?;
                self.sqs.empty(queue);
                Ok(())
            }
            Step::Redrive => self.redrive_messages().await,
            Step::Move => self.move_messages().await,
            Step::Recreate => {
                self.release_all().await?;
                self.delete_sqs_queue(queue.source()).await?;
                self.sqs.empty(queue.source());
                self.sqs.forget_topics();
                self.create_sqs_queue(queue.source()).await
            }
        }
    }

    /// Adds messages to the model, and returns their indexes.
    fn compose(&mut self, queue: Queue, groups: &[u8]) -> Vec<usize> {
        let first = self.sqs.messages.len();
        for (index, group) in (first..).zip(groups) {
            self.sqs.messages.push(Message {
                queue,
                // A rollback reuses indexes.
                body: format!("{{\"é\": {}.{index}0}} ", self.started),
                group: *group,
                id: None,
                is_owed: false,
                is_barred: false,
                is_single: true,
            });
        }
        (first..self.sqs.messages.len()).collect()
    }

    /// Sends messages to one broker. Returns whether all were acknowledged.
    async fn send_messages(&mut self, via: u32, indexes: &[usize], delay: u8) -> Result<bool> {
        let messages = &self.sqs.messages;
        let queue = messages[indexes[0]].queue;
        let entries = indexes.iter().map(|it| messages[*it].entry(*it, delay));
        let input = json!({"Entries": entries.collect::<Vec<_>>()});
        let reply = self.sqs_attempt(via, queue, "SendMessageBatch", input);
        let (output, is_refused) = match reply.await {
            Reply::Done(output) => (output, false),
            Reply::Refused(_) => (Value::Null, true),
            Reply::Unknown(_) => (Value::Null, false),
            Reply::Failed(_, response) => bail!(response),
        };

        for index in indexes {
            let message = &mut self.sqs.messages[*index];
            let id = json!(index.to_string());
            let in_list = |list: &str| items(&output[list]).iter().find(|it| it["Id"] == id);
            if let Some(sent) = in_list("Successful") {
                message.check_id(sent)?;
                message.is_owed |= !message.is_barred;
            } else {
                let code = in_list("Failed").map(|it| &it["Code"]);
                ensure!(in_list("Failed").is_none_or(|it| it["SenderFault"] == false));
                let is_refused = is_refused || code.is_some_and(|it| it == "ServiceUnavailable");
                message.is_barred |= is_refused && queue != Queue::Fifo;
            }
        }
        Ok(items(&output["Successful"]).len() == indexes.len())
    }

    async fn send_once(&mut self, groups: &[u8], delay_seconds: u8) -> Result<()> {
        let indexes = self.compose(Queue::Standard, groups);
        if !self
            .send_messages(self.via, &indexes, delay_seconds)
            .await?
        {
            // A late request must not land after a purge.
            self.caller.await_health().await?;
        }
        Ok(())
    }

    async fn send_in_order(&mut self, groups: &[u8]) -> Result<()> {
        let indexes = self.compose(Queue::Fifo, groups);
        self.sqs.repeatable = indexes.last().map(|it| (*it, Instant::now()));
        self.send_until_acknowledged(&indexes).await
    }

    async fn repeat_message(&mut self) -> Result<()> {
        match self.sqs.repeatable {
            Some((index, sent)) if sent.elapsed() < REPEAT_WITHIN && !self.has_clock_jumped() => {
                self.reach("a FIFO message is sent again", true);
                self.send_until_acknowledged(&[index]).await
            }
            Some(_) | None => Ok(()),
        }
    }

    fn has_clock_jumped(&self) -> bool {
        self.caller.faults.largest_clock_jump_ms() > 0
    }

    async fn send_until_acknowledged(&mut self, indexes: &[usize]) -> Result<()> {
        let mut next_broker = self.caller.rotation(self.via);
        until("the FIFO queue stores a batch", async || {
            match self.send_messages(next_broker(), indexes, 0).await {
                Ok(false) => {}
                outcome => return Ok(outcome.map(drop)),
            }
            // The jump may have ended the deduplication window.
            for index in indexes {
                self.sqs.messages[*index].is_single &= !self.has_clock_jumped();
            }
            bail!("not every entry has succeeded")
        })
        .await?
    }

    async fn receive_messages(&mut self, queue: Queue) -> Result<Vec<Receipt>> {
        // The model's own retries get the messages of an attempt whose response was lost. The id
        // changes once messages have arrived, and in each step, because a rollback forgets receipts.
        let attempt_id = format!("{}-{}", self.started, self.sqs.receipts.len());
        let input = json!({
            "MaxNumberOfMessages": 10,
            "MessageAttributeNames": ["All"],
            "ReceiveRequestAttemptId": attempt_id,
        });
        let output = self.sqs_call(queue, "ReceiveMessage", input, "").await?;

        let mut receipts: Vec<Receipt> = Vec::new();
        for found in items(&output["Messages"]) {
            let receipt = self.sqs.deliver(queue, found, &receipts);
            let receipt = receipt.with_context(|| format!("{queue:?} delivered {found}"))?;
            let group_of = |it: &Receipt| self.sqs.messages[it.message].group;
            let follows = receipts.iter().any(|it| group_of(it) == group_of(&receipt));
            receipts.push(receipt);

            self.reach("an SQS dead letter is received", queue == Queue::Failed);
            self.reach(
                "several messages of a FIFO group are in flight",
                queue == Queue::Fifo && follows,
            );
        }
        Ok(receipts)
    }

    async fn delete_messages(&mut self, queue: Queue, receipts: &[Receipt]) -> Result<()> {
        if receipts.is_empty() {
            return Ok(());
        }
        let entry =
            |it: &Receipt, id: usize| json!({"Id": id.to_string(), "ReceiptHandle": it.handle});
        let entries: Vec<_> = receipts
            .iter()
            .zip(0..)
            .map(|(it, id)| entry(it, id))
            .collect();
        let input = json!({"Entries": entries});
        let output = self
            .sqs_call(queue, "DeleteMessageBatch", input, "")
            .await?;

        for (receipt, id) in receipts.iter().zip(0_u32..) {
            let message = &mut self.sqs.messages[receipt.message];
            let id = json!(id.to_string());
            if let Some(failed) = items(&output["Failed"]).iter().find(|it| it["Id"] == id) {
                // Only a FIFO queue refuses a handle, after it has delivered the message again.
                ensure!(
                    queue == Queue::Fifo && failed["Code"] == "InvalidParameterValue",
                    "{output}"
                );
                let is_held = self.sqs.held.get(&receipt.message) == Some(receipt);
                ensure!(
                    !is_held,
                    "the handle of a held message has expired: {output}"
                );
                continue;
            }
            message.is_owed = false;
            message.is_barred |= message.is_single && queue != Queue::Failed;
        }
        Ok(())
    }

    /// Returns whether the handle is still valid.
    async fn change_visibility(&self, receipt: &Receipt, seconds: u32) -> Result<bool> {
        let input = json!({"ReceiptHandle": receipt.handle, "VisibilityTimeout": seconds});
        let (action, expired) = ("ChangeMessageVisibility", "InvalidParameterValue");
        let output = self.sqs_call(receipt.queue, action, input, expired).await?;
        Ok(!output.is_null())
    }

    async fn hold(&mut self, picked: Option<Receipt>) -> Result<()> {
        let can_hold = |it: &Receipt| {
            it.queue != Queue::Failed
                && self.sqs.messages[it.message].is_single
                && !self.sqs.held.contains_key(&it.message)
        };
        if let Some(receipt) = picked.filter(can_hold)
            && self.change_visibility(&receipt, 43_200).await?
        {
            self.sqs.held.insert(receipt.message, receipt);
        }
        Ok(())
    }

    async fn release(&mut self, picked: Option<Receipt>) -> Result<()> {
        if let Some(receipt) = picked {
            self.change_visibility(&receipt, 0).await?;
            self.sqs.held.retain(|_, held| *held != receipt);
        }
        Ok(())
    }

    async fn release_all(&mut self) -> Result<()> {
        for receipt in self.sqs.held.clone().into_values() {
            self.release(Some(receipt)).await?;
        }
        Ok(())
    }

    async fn redrive_messages(&mut self) -> Result<()> {
        self.release_all().await?;
        let name = Queue::Standard.name();
        let operation = format!("POST /groups/{name}/redrive");
        let body = json!({"topic": name});
        let first = self.caller.call(self.via, &operation, &body).await?;
        self.finish_redrive(&operation, body, first).await?;
        self.sqs.return_dead_letters();
        Ok(())
    }

    /// The task is slow, so that faults hit it. It must complete in spite of them.
    async fn move_messages(&mut self) -> Result<()> {
        self.release_all().await?;
        let queue = Queue::Failed;
        let input = json!({"SourceArn": queue.arn(), "MaxNumberOfMessagesPerSecond": 1});
        // A request whose response was lost may have started it already.
        self.sqs_call(
            queue,
            "StartMessageMoveTask",
            input,
            "InvalidParameterValue",
        )
        .await?;

        let task = until("the move task ends", async || {
            let input = json!({"SourceArn": queue.arn()});
            let found = self
                .sqs_call(queue, "ListMessageMoveTasks", input, "")
                .await?;
            ensure!(found["Results"][0]["Status"] != "RUNNING", "{found}");
            Ok(found["Results"][0].clone())
        });
        let task = task.await?;
        ensure!(task["Status"] == "COMPLETED", "{task}");
        self.reach(
            "a move task moves a message",
            task["ApproximateNumberOfMessagesMoved"] != 0,
        );
        self.sqs.return_dead_letters();
        Ok(())
    }

    /// Receives and deletes every message, and checks that the queues still have their attributes.
    pub(super) async fn drain_sqs(&mut self) -> Result<()> {
        if !self.setup.has_sqs {
            return Ok(());
        }
        self.release_all().await?;
        until("the SQS queues are drained", async || {
            for queue in Queue::ALL {
                if let Err(violation) = self.drain_available(queue).await {
                    return Ok(Err(violation));
                }
            }
            let owed = self.sqs.messages.iter().find(|it| it.is_owed);
            ensure!(owed.is_none(), "never received: {owed:?}");
            for queue in Queue::ALL {
                self.check_empty(queue).await?;
            }
            Ok(Ok(()))
        })
        .await?
    }

    async fn drain_available(&mut self, queue: Queue) -> Result<()> {
        loop {
            let receipts = self.receive_messages(queue).await?;
            if receipts.is_empty() {
                return Ok(());
            }
            self.delete_messages(queue, &receipts).await?;
        }
    }

    async fn check_empty(&self, queue: Queue) -> Result<()> {
        let input = json!({"AttributeNames": ["All"]});
        let found = self
            .sqs_call(queue, "GetQueueAttributes", input, "")
            .await?;

        let mut expected = queue.attributes();
        for count in ["", "NotVisible", "Delayed"] {
            expected[format!("ApproximateNumberOfMessages{count}")] = "0".into();
        }
        for (name, value) in expected.as_object().into_iter().flatten() {
            ensure!(found["Attributes"][name] == *value, "{name} in {found}");
        }
        Ok(())
    }
}
