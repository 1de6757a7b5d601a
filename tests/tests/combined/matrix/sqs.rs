//! Every SQS action, with the access keys of static tokens. A queue's name is that of its topic and
//! of its group.

use super::assert_all;
use super::principals::{ALL, Account, MANAGE, MONITOR, NONE, Need, PUBLISH, Principal, READ};
use super::world::{Role, SECRET_VALUE, World};
use crate::caller::{Caller, NO_BODY, until};
use anyhow::{Context, Result, ensure};
use pubsub_tests::http::{Answer, Content};
use pubsub_tests::sqs::{Key, error_of};
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};

const SEE: Need = Need::Grants(&[PUBLISH, READ, MANAGE, MONITOR], NONE);
const SEND: Need = Need::Grants(&[PUBLISH], NONE);
const CONSUME: Need = Need::Grants(&[READ], READ);
const CHANGE: Need = Need::Grants(&[MANAGE], MANAGE);

/// Each action with its need. [`Queue::input`] has the parameters of all of them.
const ROWS: [(&str, Need); 19] = [
    ("GetQueueUrl", SEE),
    ("ListQueues", SEE),
    ("ListDeadLetterSourceQueues", SEE),
    ("GetQueueAttributes", SEE),
    ("ListQueueTags", SEE),
    ("ListMessageMoveTasks", SEE),
    ("SendMessage", SEND),
    ("SendMessageBatch", SEND),
    ("ReceiveMessage", CONSUME),
    ("ChangeMessageVisibility", CONSUME),
    ("ChangeMessageVisibilityBatch", CONSUME),
    ("DeleteMessage", CONSUME),
    ("DeleteMessageBatch", CONSUME),
    ("CreateQueue", CHANGE),
    ("SetQueueAttributes", CHANGE),
    ("TagQueue", CHANGE),
    ("UntagQueue", CHANGE),
    ("PurgeQueue", CHANGE),
    ("DeleteQueue", CHANGE),
];

/// A client with an access key.
struct Client {
    caller: Caller,
    key: Key,
}

impl Client {
    async fn of(account: &Account) -> Result<Self> {
        let credentials = account.caller.call(1, "POST /session/sqs", NO_BODY).await?;
        Ok(Self {
            caller: account.caller.with_token(None),
            key: Key::of(&credentials),
        })
    }

    /// Returns `None` for a principal that cannot have a static token.
    async fn create(world: &World, principal: Principal) -> Result<Option<Self>> {
        let has_grant = principal
            != Principal::Team {
                topic: NONE,
                group: NONE,
            };
        let Some(grants) = principal.grants().filter(|_| has_grant) else {
            return Ok(None);
        };
        let account = Account::create_token(world, &grants).await?;
        let client = Self::of(&account).await?;
        if principal == Principal::Revoked {
            account.revoke(world, 0).await?;
            account.revoke(world, 1).await?;
            account
                .caller
                .everywhere("/session", |it| it.status == 401)
                .await?;
        }
        Ok(Some(client))
    }

    fn sign(&self, via: u32, action: &str, input: &Value) -> Content {
        self.key.sign(&self.caller.cluster.url(via), action, input)
    }

    async fn send(&self, via: u32, action: &str, input: &Value) -> Result<Answer> {
        let content = self.sign(via, action, input);
        self.caller.send_content(via, "POST /", content).await
    }

    async fn call(&self, action: &str, input: &Value) -> Result<Value> {
        let response = self.send(1, action, input).await?;
        ensure!(response.status == 200, "{action}: {response}");
        Ok(response.json())
    }
}

/// A queue with one message in flight, and one that waits.
struct Queue {
    name: String,
    handle: Value,
}

impl Queue {
    async fn create(world: &World, owner: &Client) -> Result<Self> {
        let name = world.unique("team");
        let input = json!({
            "QueueName": name,
            "QueueUrl": name,
            "MessageBody": SECRET_VALUE,
            "VisibilityTimeout": 3_600,
            "WaitTimeSeconds": 20,
            "tags": {"team": "shop"},
        });
        for action in ["CreateQueue", "SendMessage", "SendMessage"] {
            owner.call(action, &input).await?;
        }
        let received = owner.call("ReceiveMessage", &input).await?;
        let handle = received["Messages"][0]["ReceiptHandle"].clone();
        Ok(Self { name, handle })
    }

    fn arn(&self) -> String {
        format!("arn:aws:sqs:us-east-1:000000000000:{}", self.name)
    }

    fn input(&self, action: &str) -> Value {
        let mut input = json!({
            "Id": "one",
            "MessageBody": "new",
            "ReceiptHandle": self.handle,
            "VisibilityTimeout": 600,
        });
        input["Entries"] = json!([input]);
        input["QueueUrl"] = self.name.clone().into();
        input["QueueNamePrefix"] = self.name.clone().into();
        input["QueueName"] = match action {
            "CreateQueue" => format!("{}.new", self.name).into(),
            _ => self.name.clone().into(),
        };
        input["SourceArn"] = self.arn().into();
        input["AttributeNames"] = json!(["All"]);
        input["Attributes"] = json!({"VisibilityTimeout": "5", "DelaySeconds": "1"});
        input["Tags"] = json!({"added": "yes"});
        input["TagKeys"] = json!(["team"]);
        input
    }

    async fn state(&self, owner: &Client) -> Result<Vec<Value>> {
        let mut state = Vec::new();
        for action in ["GetQueueAttributes", "ListQueueTags"] {
            state.push(owner.call(action, &self.input(action)).await?);
        }
        let created = json!({"QueueNamePrefix": format!("{}.new", self.name)});
        state.push(owner.call("ListQueues", &created).await?);
        Ok(state)
    }
}

async fn owner(world: &World) -> Result<Client> {
    Client::of(&Account::create_token(world, &[("topics groups", "team.*", ALL)]).await?).await
}

async fn check(
    world: &World,
    owner: &Client,
    clients: &BTreeMap<Principal, Client>,
    (action, need): (&str, Need),
    via: u32,
) -> Result<()> {
    let queue = Queue::create(world, owner).await?;
    let input = queue.input(action);
    let before = queue.state(owner).await?;
    for (principal, client) in clients.iter().filter(|(it, _)| !need.is_met_by(**it)) {
        let response = client.send(via, action, &input).await?;
        let is_refused = match principal {
            Principal::Revoked => error_of(&response) == "InvalidClientTokenId",
            _ if action == "ListQueues" => response.json() == json!({}),
            _ => error_of(&response) == "AccessDenied",
        };
        ensure!(is_refused, "{principal} got {response}");
    }
    ensure!(before == queue.state(owner).await?, "the queue has changed");

    for principal in need.least() {
        let response = clients[&principal].send(via, action, &input).await?;
        let has_failed_entry = response.json()["Failed"].get(0).is_some();
        let is_hidden = action == "ListQueues" && !response.text().contains(&queue.name);
        ensure!(
            response.status == 200 && !has_failed_entry && !is_hidden,
            "{principal} got {response}"
        );
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn every_sqs_action_needs_exactly_its_grants() -> Result<()> {
    let world = World::get().await;
    let owner = owner(&world).await?;
    let mut principals = BTreeSet::from_iter(Principal::insufficient());
    principals.extend(ROWS.iter().flat_map(|(_, need)| need.least()));
    let mut clients = BTreeMap::new();
    for principal in principals {
        clients.extend(
            Client::create(&world, principal)
                .await?
                .map(|it| (principal, it)),
        );
    }

    let mut results = Vec::new();
    for row in ROWS {
        for role in [Role::Controller, Role::Neither] {
            let result = check(&world, &owner, &clients, row, world.broker(role)).await;
            results.push(result.with_context(|| format!("{} at {role:?}", row.0)));
        }
    }
    assert_all(results);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_signature_fits_only_its_own_request() -> Result<()> {
    let world = World::get().await;
    let owner = owner(&world).await?;
    let queue = Queue::create(&world, &owner).await?;
    let before = queue.state(&owner).await?;

    let (action, input) = ("PurgeQueue", queue.input(""));
    let url = world.admin.cluster.url(1);
    let valid = owner.sign(1, action, &input);
    let with_header = |content: &Content, name: &str, change: &dyn Fn(&str) -> String| {
        let mut content = content.clone();
        let headers = content.headers.iter_mut().filter(|it| it.0 == name);
        headers.for_each(|(_, value)| *value = change(value));
        content
    };
    let other_body = Content {
        body: valid.body.clone(),
        ..owner.sign(1, action, &json!({}))
    };
    let harmless = owner.sign(1, "ListQueueTags", &input);
    let other_action = with_header(&harmless, "x-amz-target", &|_| {
        format!("AmazonSQS.{action}")
    });
    let other_secret = Key {
        secret: "guessed".to_owned(),
        ..owner.key.clone()
    };
    let yesterday = jiff::Timestamp::now() - jiff::SignedDuration::from_hours(24);
    let authorized = |change| with_header(&valid, "authorization", change);

    for (content, expected) in [
        (other_body, "SignatureDoesNotMatch"),
        (other_action, "SignatureDoesNotMatch"),
        (owner.sign(2, action, &input), "SignatureDoesNotMatch"),
        (
            other_secret.sign(&url, action, &input),
            "SignatureDoesNotMatch",
        ),
        (
            Key::default().sign(&url, action, &input),
            "InvalidClientTokenId",
        ),
        (
            owner.key.sign_at(yesterday, &url, action, &input),
            "RequestExpired",
        ),
        (
            authorized(&|it| it.replace(";x-amz-target", "")),
            "IncompleteSignature",
        ),
        (authorized(&|_| String::new()), "MissingAuthenticationToken"),
        (
            valid.clone().with("origin", "https://shop.test"),
            "AccessDenied",
        ),
    ] {
        let response = owner.caller.send_content(1, "POST /", content).await?;
        assert_eq!(error_of(&response), expected, "{response}");
    }
    assert_eq!(before, queue.state(&owner).await?);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_long_poll_gets_nothing_once_its_key_is_revoked() -> Result<()> {
    let world = World::get().await;
    let owner = owner(&world).await?;
    let name = world.unique("team");
    let input = json!({"QueueName": name, "QueueUrl": name, "MessageBody": SECRET_VALUE, "WaitTimeSeconds": 20});
    owner.call("CreateQueue", &input).await?;
    let account = Account::create_token(&world, &[("topics groups", &name, READ)]).await?;
    let consumer = Client::of(&account).await?;

    let revoke_and_send = async {
        until("the consumer waits", async || {
            let group = world.admin.get(1, &format!("/groups/{name}")).await?;
            ensure!(group["work"][0]["waiting_workers"] == 1, "{group}");
            Ok(())
        })
        .await?;
        account.revoke(&world, 0).await?;
        account
            .caller
            .everywhere("/session", |it| it.status == 401)
            .await?;
        owner.call("SendMessage", &input).await
    };
    let (polled, _) =
        tokio::try_join!(consumer.send(2, "ReceiveMessage", &input), revoke_and_send)?;
    assert!(!polled.text().contains(SECRET_VALUE), "{polled}");

    let received = owner.call("ReceiveMessage", &input).await?;
    assert_eq!(received["Messages"][0]["Body"], SECRET_VALUE);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_redrive_policy_needs_publish_on_its_target() -> Result<()> {
    let world = World::get().await;
    let owner = owner(&world).await?;
    let source = Queue::create(&world, &owner).await?;
    let target = Queue::create(&world, &owner).await?;
    let policy = json!({"deadLetterTargetArn": target.arn(), "maxReceiveCount": 1}).to_string();
    let input = json!({"QueueUrl": source.name, "Attributes": {"RedrivePolicy": policy}});

    for (on_source, on_target, expected) in [
        (ALL, READ | MANAGE, "AccessDenied"),
        (MANAGE, PUBLISH, "AccessDenied"),
        (READ | MANAGE, PUBLISH, ""),
    ] {
        let grants = [
            ("topics groups", source.name.as_str(), on_source),
            ("topics", target.name.as_str(), on_target),
        ];
        let client = Client::of(&Account::create_token(&world, &grants).await?).await?;
        let response = client.send(1, "SetQueueAttributes", &input).await?;
        assert_eq!(error_of(&response), expected, "{response}");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_move_task_needs_read_and_manage_on_its_source_and_publish_on_its_destination()
-> Result<()> {
    let world = World::get().await;
    let owner = owner(&world).await?;
    let source = Queue::create(&world, &owner).await?;
    let destination = Queue::create(&world, &owner).await?;
    let policy = json!({"deadLetterTargetArn": source.arn()}).to_string();
    let input = json!({"QueueUrl": destination.name, "Attributes": {"RedrivePolicy": policy}});
    owner.call("SetQueueAttributes", &input).await?;

    let input = json!({
        "SourceArn": source.arn(),
        "DestinationArn": destination.arn(),
        "TaskHandle": format!("00000000-0000-0000-0000-000000000000/{}", source.name),
    });
    for (on_source, on_destination, of_cancel, of_start) in [
        (READ, ALL, "AccessDenied", "AccessDenied"),
        (MANAGE, ALL, "AccessDenied", "AccessDenied"),
        (ALL, READ | MANAGE, "ResourceNotFound", "AccessDenied"),
        (READ | MANAGE, PUBLISH, "ResourceNotFound", ""),
    ] {
        let grants = [
            ("topics groups", source.name.as_str(), on_source),
            ("topics", destination.name.as_str(), on_destination),
        ];
        let client = Client::of(&Account::create_token(&world, &grants).await?).await?;
        for (action, expected) in [
            ("CancelMessageMoveTask", of_cancel),
            ("StartMessageMoveTask", of_start),
        ] {
            let response = client.send(1, action, &input).await?;
            assert_eq!(error_of(&response), expected, "{action}: {response}");
        }
    }
    Ok(())
}
