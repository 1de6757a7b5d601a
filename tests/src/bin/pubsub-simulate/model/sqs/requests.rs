//! Sends SQS requests, and creates and deletes the queues.

use super::{PATTERN, Queue};
use crate::model::caller::{NO_BODY, until};
use crate::model::run::Run;
use anyhow::{Result, anyhow, bail, ensure};
use pubsub_tests::http::Content;
use pubsub_tests::sqs::{Key, error_of, sha256};
use serde_json::{Value, json};

const TOKEN: &str = "pst_of_the_sqs_client";

pub(super) enum Reply {
    Done(Value),
    /// The request had no effect, and may succeed later.
    Refused(String),
    Unknown(String),
    /// The type of an error that SDKs do not retry, and the response.
    Failed(String, String),
}

impl Run {
    /// Sends one request about a queue to one broker.
    pub(super) async fn sqs_attempt(
        &self,
        broker: u32,
        queue: Queue,
        action: &str,
        mut input: Value,
    ) -> Reply {
        let url = self.caller.cluster.url(broker);
        input["QueueUrl"] = format!("{url}/000000000000/{}", queue.name()).into();
        let content = self.sqs.key.sign(&url, action, &input);
        let response = match self.caller.attempt(broker, "POST /", content).await {
            Ok(response) => response,
            Err(error) if error.is_connect() => return Reply::Refused(error.to_string()),
            Err(error) => return Reply::Unknown(format!("{error:?}")),
        };

        match error_of(&response).as_str() {
            "" if response.status == 200 => Reply::Done(response.json()),
            "InternalError" => Reply::Unknown(response.to_string()),
            // The second is the response of a broker whose clock has jumped.
            "ServiceUnavailable" | "RequestExpired" => Reply::Refused(response.to_string()),
            // A new feature level waits for every broker.
            _ if response.text().contains("feature level") => Reply::Refused(response.to_string()),
            other => Reply::Failed(other.to_owned(), response.to_string()),
        }
    }

    /// Repeats a request until it succeeds. Returns null if it fails with the error `tolerated`.
    pub(super) async fn sqs_call(
        &self,
        queue: Queue,
        action: &str,
        input: Value,
        tolerated: &str,
    ) -> Result<Value> {
        let mut next_broker = self.caller.rotation(self.via);
        until(action, async || {
            let attempt = self.sqs_attempt(next_broker(), queue, action, input.clone());
            let failure = match attempt.await {
                Reply::Done(output) => return Ok(Ok(output)),
                Reply::Failed(error, _) if error == tolerated && !error.is_empty() => {
                    return Ok(Ok(Value::Null));
                }
                Reply::Failed(_, response) => return Ok(Err(anyhow!("{action}: {response}"))),
                Reply::Refused(failure) => failure,
                Reply::Unknown(failure) => {
                    self.caller.faults.calm().await;
                    failure
                }
            };
            eprintln!("          {failure:.300}");
            bail!(failure)
        })
        .await?
    }

    /// Gets the client a key that every broker of the current cluster accepts.
    pub(in crate::model) async fn authorize_sqs(&mut self) -> Result<()> {
        if !self.setup.has_sqs || !self.setup.is_authenticated {
            return Ok(());
        }
        let grant = json!({
            "tokens": [{"sha256": sha256(TOKEN)}],
            "topics": [PATTERN],
            "groups": [PATTERN],
            "allow": ["publish", "read", "manage"],
        });
        self.caller
            .call(self.via, "PUT /admin/grants/sqs", &grant)
            .await?;

        let content = Content::default().with("authorization", &format!("Bearer {TOKEN}"));
        for broker in self.caller.cluster.ids() {
            self.sqs.key = until("the grant applies", async || {
                let request = self
                    .caller
                    .attempt(broker, "POST /session/sqs", content.clone());
                let response = request.await?;
                ensure!(response.status == 200, "{response}");
                Ok(Key::of(&response.json()))
            })
            .await?;
        }
        Ok(())
    }

    /// Returns the queues, if the plan uses them.
    pub(in crate::model) fn sqs_queues(&self) -> Vec<Queue> {
        Vec::from_iter(Queue::ALL.into_iter().filter(|_| self.setup.has_sqs))
    }

    pub(in crate::model) async fn create_sqs_queue(&self, queue: Queue) -> Result<()> {
        let input = json!({"QueueName": queue.name(), "Attributes": queue.attributes()});
        self.sqs_call(queue, "CreateQueue", input, "").await?;
        Ok(())
    }

    pub(in crate::model) async fn delete_sqs_queue(&self, queue: Queue) -> Result<()> {
        self.sqs_call(queue, "DeleteQueue", json!({}), "QueueDoesNotExist")
            .await?;
        let path = format!("/admin/topics/{}", queue.name());
        self.caller.everywhere(&path, |it| it.status == 404).await
    }

    /// Deletes the queues before a restore, and any group that a fault has left behind.
    pub(in crate::model) async fn delete_sqs_queues(&mut self) -> Result<()> {
        for queue in self.sqs_queues().into_iter().rev() {
            self.delete_sqs_queue(queue).await?;
            let operation = format!("DELETE /groups/{}", queue.name());
            until("the group is deleted", async || {
                let response = self.caller.send(self.via, &operation, NO_BODY).await?;
                ensure!([200, 404].contains(&response.status), "{response}");
                Ok(())
            })
            .await?;
        }
        self.sqs.forget_topics();
        Ok(())
    }
}
