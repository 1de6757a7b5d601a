//! A tenant with one member and one topic, for the tests and the benchmark of quotas.

use crate::cluster::await_condition::eventually;
use crate::cluster::topic::unique;
use crate::cluster::{Cluster, READY_DEADLINE, SECRET, Settings};
use crate::http::{Answer, Content, Http};
use crate::kafka::client::{Client, Target};
use crate::kafka::{Connection, skip_to_first_partition};
use anyhow::ensure;
use pubsub_client::peer_auth::PeerSecret;
use pubsub_client::ticket;
use pubsub_core::access::Subject;
use pubsub_core::kafka::codec::Reader;
use serde_json::{Value, json};
use std::sync::Arc;
use std::time::Duration;

/// Returns the settings for a cluster of three brokers, with authentication and the Kafka protocol
/// enabled.
pub fn settings() -> Settings {
    Settings {
        environment: vec![("PUBSUB_AUTH".into(), "on".into())],
        kafka: true,
        ..Settings::default()
    }
}

/// Returns a token that the brokers of every test cluster accept.
pub fn token_of(subject: Subject) -> String {
    ticket::issue(
        &PeerSecret::new(SECRET).expect("it is long enough"),
        subject,
        // Longer than the jumps of a simulated clock.
        Duration::from_secs(6 * 3_600),
    )
}

/// A client that accesses a tenant's topic with one token. Clones share their HTTP connections.
#[derive(Clone, Debug)]
pub struct Team {
    /// The cluster that hosts the tenant.
    pub cluster: Arc<Cluster>,
    /// The tenant's name.
    pub name: String,
    /// The tenant's topic, which has three replicas.
    pub topic: String,
    /// The token that this client sends.
    pub token: String,
    http: Http,
}

impl Team {
    /// Creates a tenant and its topic, and waits until every broker knows both. Returns a client
    /// that is a member of the tenant.
    ///
    /// # Panics
    /// All methods of this type panic when a request that must succeed fails.
    pub async fn create(cluster: &Arc<Cluster>, partitions: u32, quotas: Value) -> Self {
        let name = unique("team");
        let topic = format!("{name}.orders");
        let token = token_of(Subject::ServiceAccount(format!("{name}/app")));
        let team = Self {
            cluster: Arc::clone(cluster),
            name,
            topic,
            token,
            http: Http::new(),
        };
        let topic = json!({"name": team.topic, "rf": 3, "partitions": partitions});
        team.administrator()
            .json(1, "POST /admin/topics?wait=ready", &topic)
            .await
            .expect(200);
        team.set_quotas(quotas).await;
        team
    }

    /// Returns a client of the same topic that sends `token` and has its own connections.
    #[must_use]
    pub fn with_token(&self, token: String) -> Self {
        Self {
            token,
            http: Http::new(),
            ..self.clone()
        }
    }

    /// Returns a client of the same topic that authenticates as an administrator.
    #[must_use]
    pub fn administrator(&self) -> Self {
        self.with_token(token_of(Subject::Administrator))
    }

    /// Replaces the tenant's quotas, and waits until every broker knows them.
    pub async fn set_quotas(&self, quotas: Value) {
        let tenant = json!({"members": {"service_accounts": [format!("{}/*", self.name)]}, "quotas": quotas});
        let administrator = self.administrator();
        let operation = format!("PUT /admin/tenants/{}", self.name);
        eventually("the cluster supports tenants", READY_DEADLINE, async || {
            let answer = administrator.json(1, &operation, &tenant).await;
            ensure!(answer.status == 200, "{answer}");
            Ok(())
        })
        .await;
        self.await_description("the quotas", |described| described["quotas"] == quotas)
            .await;
    }

    /// Waits until `holds` is true of every running broker's description of the tenant.
    pub async fn await_description(&self, what: &str, holds: impl Fn(&Value) -> bool) {
        let administrator = self.administrator();
        let operation = format!("GET /admin/tenants/{}", self.name);
        for via in self
            .cluster
            .ids()
            .into_iter()
            .filter(|id| self.cluster.is_running(*id))
        {
            eventually(what, READY_DEADLINE, async || {
                let answer = administrator
                    .send(via, &operation, Content::default())
                    .await;
                ensure!(answer.status == 200 && holds(&answer.json()), "{answer}");
                Ok(())
            })
            .await;
        }
    }

    /// Sends a request to broker `via`. `operation` is an HTTP method and a path, separated by a
    /// space. The word `TOPIC` in the path is replaced with the name of the tenant's topic.
    pub async fn send(&self, via: u32, operation: &str, content: Content) -> Answer {
        let (method, path) = operation.split_once(' ').expect("a method and a path");
        let url = self.cluster.url(via) + &path.replace("TOPIC", &self.topic);
        let content = content.with("Authorization", &format!("Bearer {}", self.token));
        self.http
            .send(method, &url, content)
            .await
            .expect("the broker responds")
    }

    /// Sends a request with a JSON body.
    pub async fn json(&self, via: u32, operation: &str, body: &Value) -> Answer {
        self.send(via, operation, Content::json(body.to_string()))
            .await
    }

    /// Publishes one record of the given size.
    pub async fn publish(&self, via: u32, bytes: usize) -> Answer {
        self.send(
            via,
            "POST /topics/TOPIC/publish",
            Content::of("application/octet-stream", vec![b'x'; bytes]),
        )
        .await
    }

    /// Returns an authenticated Kafka connection to the leader of a partition.
    pub async fn kafka(&self, partition: i32) -> Connection {
        let mut client = Client::new(
            self.cluster.place(1).kafka,
            Some(&token_of(Subject::Administrator)),
        );
        let leader = client
            .find(Target::Leader(&self.topic, partition))
            .await
            .expect("it has a leader");
        Connection::authenticated(leader, &self.token)
            .await
            .expect("the token is accepted")
    }
}

/// Returns the error code, base offset and throttle time of the next Produce response.
///
/// # Errors
/// The connection failed, or the response is malformed.
pub async fn produced(kafka: &mut Connection) -> anyhow::Result<(i16, i64, i32)> {
    let response = kafka.receive().await?;
    let mut from = Reader::new(&response, false);
    skip_to_first_partition(&mut from)?;
    let code = from.i16()?;
    let base_offset = from.i64()?;
    let _append_time = from.i64()?;
    Ok((code, base_offset, from.i32()?))
}
