//! The environment of the authorization tests: a cluster with authentication enabled, the roles of
//! its brokers, and the topics and groups that the requests refer to.

use crate::authority::Authority;
use crate::caller::{Caller, NO_BODY, items, until};
use crate::issuer::Issuer;
use anyhow::{Result, ensure};
use pubsub_client::peer_auth::PeerSecret;
use pubsub_client::ticket;
use pubsub_core::access::Subject;
use pubsub_core::kafka::Api;
use pubsub_tests::cluster::shared::{Common, Shared};
use pubsub_tests::cluster::{SECRET, Settings};
use pubsub_tests::kafka::batch::{Producer, Record, encode, encode_in_transaction};
use pubsub_tests::kafka::client::Client;
use pubsub_tests::kafka::request::Request;
use pubsub_tests::kafka::transactions::{Transactor, Version};
use pubsub_tests::sqs;
use serde_json::{Value, json};
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, LazyLock};
use std::time::Duration;

/// The value of the records in the test topics. It must never appear in the response to a rejected
/// request.
pub(super) const SECRET_VALUE: &str = "for-the-team-only";
pub(super) const AUDIENCE: &str = "pubsub.test";

static ISSUER: LazyLock<Issuer> = LazyLock::new(Issuer::start);
pub(super) static AUTHORITY: LazyLock<Authority> = LazyLock::new(Authority::new);
static CLUSTER: Shared = Shared::new(|| {
    // A static is never dropped, so these files go where `cargo clean` removes them.
    let tls = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR"))
        .unwrap()
        .keep();
    AUTHORITY.install(&tls).unwrap();
    let client_ca = tls.join("ca.crt");
    let issuers = json!([ISSUER.entry("corp")]).to_string();
    let environment = [
        ("PUBSUB_AUTH", "on"),
        ("PUBSUB_AUDIENCE", AUDIENCE),
        ("PUBSUB_OIDC_ISSUERS", &issuers),
        ("PUBSUB_ADMINS", "group:corp:ops"),
        ("PUBSUB_TLS_DIR", tls.to_str().unwrap()),
        ("PUBSUB_TLS_CLIENT_CA_FILE", client_ca.to_str().unwrap()),
    ];
    let environment = environment
        .into_iter()
        .chain(sqs::ENVIRONMENT)
        .map(|(name, value)| (name.to_owned(), value.to_owned()))
        .collect();
    Settings {
        environment,
        kafka: true,
        ..Settings::default()
    }
});

/// The role of the broker that receives a request. Each test topic has a single replica, on the
/// `Leader` broker, so the other brokers must forward requests for its records.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Role {
    Controller,
    Leader,
    Neither,
}

impl Role {
    pub(super) const ALL: [Self; 3] = [Self::Controller, Self::Leader, Self::Neither];
}

pub(super) struct World {
    pub(super) admin: Caller,
    controller: u32,
    /// Prints the brokers' logs when a test fails.
    _cluster: Common,
}

/// A topic with two records, and a consumer group that has committed the first record.
#[derive(Clone)]
pub(super) struct Fixture {
    prefix: String,
    pub(super) topic: String,
    pub(super) group: String,
    pub(super) leader: u32,
    other_broker: u32,
    generation: i32,
    producer: Option<(i64, i16)>,
    /// Whether Kafka requests change the settings of the group instead of the topic.
    pub(super) configures_group: bool,
}

fn ticket_of(subject: Subject) -> Option<String> {
    Some(ticket::issue(
        &PeerSecret::new(SECRET).unwrap(),
        subject,
        Duration::from_secs(3_600),
    ))
}

impl World {
    pub(super) async fn get() -> Self {
        let cluster = CLUSTER.get().await;
        let admin = Caller::new(Arc::clone(&cluster)).with_token(ticket_of(Subject::Administrator));
        let controller = until("a controller", async || {
            Ok(serde_json::from_value(
                admin.get(1, "/admin/leader").await?["controller_id"].clone(),
            )?)
        });
        Self {
            controller: controller.await.unwrap(),
            admin,
            _cluster: cluster,
        }
    }

    pub(super) fn broker(&self, role: Role) -> u32 {
        (self.controller - 1 + role as u32) % 3 + 1
    }

    pub(super) fn unique(&self, prefix: &str) -> String {
        static NAMES: AtomicU32 = AtomicU32::new(0);
        format!("{prefix}.{}", NAMES.fetch_add(1, Ordering::Relaxed))
    }

    pub(super) fn service_account(&self, name: &str) -> Caller {
        self.admin
            .with_token(ticket_of(Subject::ServiceAccount(format!("shop/{name}"))))
    }

    /// Returns an OIDC user that is a member of `group`.
    pub(super) fn user(&self, group: &str) -> Caller {
        self.admin
            .with_token(Some(ISSUER.token("someone", &["staff", group])))
    }

    /// Creates a topic whose only replica is on the broker that `Role::Leader` denotes.
    pub(super) async fn create_topic(&self, name: &str, compact: bool) -> Result<()> {
        let topic = json!({"name": name, "rf": 1, "owner_id": self.broker(Role::Leader), "compact": compact});
        self.admin
            .call(self.controller, "POST /admin/topics?wait=ready", &topic)
            .await?;
        self.admin
            .everywhere(&format!("/admin/topics/{name}"), |found| {
                found.status == 200
            })
            .await
    }

    pub(super) async fn publish(&self, topic: &str) -> Result<()> {
        let record = json!({"key": "key", "value": SECRET_VALUE});
        self.admin
            .call(
                self.broker(Role::Leader),
                &format!("POST /topics/{topic}/publish"),
                &record,
            )
            .await
            .map(drop)
    }

    pub(super) async fn fixture(&self) -> Result<Fixture> {
        let prefix = self.unique("team") + ".";
        let leader = self.broker(Role::Leader);
        let topic = format!("{prefix}topic");
        let group = format!("{prefix}group");
        self.create_topic(&topic, false).await?;
        let records = json!({"records": [{"value": SECRET_VALUE}, {"value": SECRET_VALUE}]});
        let content = self
            .admin
            .content(&records)
            .with("Pubsub-Expected-Offset", "0");
        let published = self
            .admin
            .send_content(leader, &format!("POST /topics/{topic}/publish"), content)
            .await?;
        // The publish is conditional, so status 412 means that it was retried after an earlier
        // attempt had already stored the records.
        ensure!([200, 412].contains(&published.status), "{published}");
        self.admin
            .call(
                leader,
                "POST /commit",
                &json!({"topic": topic, "group_id": group, "offset": 0}),
            )
            .await?;
        Ok(Fixture {
            prefix,
            topic,
            group,
            leader,
            other_broker: self.broker(Role::Neither),
            generation: 0,
            producer: None,
            configures_group: false,
        })
    }

    /// Returns the broker state that a request about the fixture's topic or group could change.
    /// Values that change without any request are left out, so that two snapshots can be compared.
    pub(super) async fn snapshot(&self, fixture: &Fixture) -> Result<Value> {
        let select = |list: &Value, fields: &[&str]| -> Vec<Vec<Value>> {
            items(list)
                .iter()
                .map(|item| fields.iter().map(|field| item[*field].clone()).collect())
                .collect()
        };
        let get = async |path: &str| self.admin.get(self.controller, &fixture.fill(path)).await;
        let topics = get(&format!("/admin/topics?prefix={}", fixture.prefix)).await?;
        let log = self
            .admin
            .get(fixture.leader, &fixture.fill("/replicas/{topic}"))
            .await?;
        let group = self
            .admin
            .send(
                fixture.leader,
                &fixture.fill("GET /groups/{group}"),
                NO_BODY,
            )
            .await?
            .json();
        let tenant = self
            .admin
            .send(
                self.controller,
                &fixture.fill("GET /admin/tenants/{name}"),
                NO_BODY,
            )
            .await?;
        Ok(json!({
            "topics": select(&topics["topics"], &["name", "id", "config", "partition_count", "replicas"]),
            "log": select(&log["partitions"], &["log_start", "log_end"]),
            "members": select(&group["members"], &["consumer_id", "assigned"]),
            "offsets": select(&group["partitions"], &["topic", "committed"]),
            "queues": group["work"],
            "tenant": tenant.status,
            "grant": get("/admin/grants").await?[&fixture.topic],
        }))
    }
}

impl Fixture {
    /// Replaces the placeholders in `text` with this fixture's values. `{new}` becomes the name of
    /// a topic that does not exist. `{broker}` becomes the id of a broker that has no replica of
    /// the fixture's topic.
    pub(super) fn fill(&self, text: &str) -> String {
        let text = text
            .replace("{topic}", &self.topic)
            .replace("{name}", &self.topic)
            .replace("{group}", &self.group);
        text.replace("{new}", &format!("{}new", self.prefix))
            .replace("{broker}", &self.other_broker.to_string())
    }

    pub(super) fn json(&self, text: &str) -> Value {
        serde_json::from_str(&self.fill(text)).unwrap()
    }

    pub(super) fn request(&self, api: Api) -> Request {
        let (topic, partition) = match api {
            Api::CreateTopics => (self.fill("{new}"), 1),
            Api::CreatePartitions => (self.topic.clone(), 2),
            _ => (self.topic.clone(), 0),
        };
        let offset = (api == Api::DeleteRecords).into();
        let replicas = vec![self.other_broker.cast_signed()];
        let group = self.group.clone();
        let records = [Record::of("1")];
        let batch = match self.producer {
            Some((id, epoch)) => encode_in_transaction(
                &records,
                Producer {
                    id,
                    epoch,
                    sequence: 1,
                },
            ),
            None => encode(&records, None),
        };
        Request {
            topic,
            group,
            partition,
            offset,
            generation: self.generation,
            replicas,
            batch,
            producer: self.producer,
            configures_group: self.configures_group,
            ..Request::default()
        }
    }

    /// Opens a transaction, writes one record in it, and adds the fixture's group to it. The
    /// group's name is also the transactional id.
    pub(super) async fn begin_transaction(&mut self, caller: &Caller) -> Result<()> {
        let client = Client::new(
            caller.cluster.place(self.leader).kafka,
            caller.token.as_deref(),
        );
        let mut producer = Transactor::new(client, &self.group, Version::One);
        let codes = [
            producer.start(900_000).await?,
            producer
                .produce(&self.topic, 0, &[Record::of(SECRET_VALUE)])
                .await?
                .0,
            producer.add_group(&self.group).await?,
        ];
        ensure!(codes == [0; 3], "{codes:?}");
        self.producer = Some(producer.producer);
        Ok(())
    }

    /// Joins the fixture's group as `caller`, with Kafka's classic protocol.
    pub(super) async fn join(&mut self, caller: &Caller, via: u32) -> Result<()> {
        self.join_with(Api::JoinGroup, caller, via).await
    }

    /// Like [`Fixture::join`], but `api` selects the group protocol: JoinGroup or
    /// ConsumerGroupHeartbeat.
    pub(super) async fn join_with(&mut self, api: Api, caller: &Caller, via: u32) -> Result<()> {
        let generation = until("the member joins", async || {
            let joined = self
                .request(api)
                .send(&mut caller.connect(via).await?, api)
                .await?;
            ensure!(joined.code == 0, "{joined:?}");
            Ok(joined.number)
        });
        self.generation = generation.await?.try_into()?;
        Ok(())
    }
}
