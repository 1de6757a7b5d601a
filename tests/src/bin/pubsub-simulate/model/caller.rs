//! A client of one cluster that outlasts faults.
//!
//! A request with an unknown outcome can still take effect later, and undo a newer one. So the
//! client waits for the faults to end before it repeats such a request, unless brokers deduplicate
//! it. Reads and refused requests go to the next broker at once.

use super::WEAKEN_VARIABLE;
use super::faults::Faults;
use super::plan::Setup;
use super::volumes::storage_key;
use anyhow::{Context, Result, bail, ensure};
use pubsub_core::access::Subject;
use pubsub_core::kafka::Api;
use pubsub_tests::cluster::await_condition::scaled;
use pubsub_tests::cluster::process::binary;
use pubsub_tests::cluster::{Cluster, SMALL_SEGMENTS, Settings, ids_of};
use pubsub_tests::http::{Answer, Content, Http};
use pubsub_tests::kafka::Connection;
use pubsub_tests::kafka::client::Client;
use pubsub_tests::kafka::request::{RETRIABLE, Request, Response};
use pubsub_tests::quotas::token_of;
use pubsub_tests::simulation;
use pubsub_tests::sqs;
use pubsub_tests::sse::EventStream;
use serde_json::Value;
use std::collections::BTreeSet;
use std::process::Stdio;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};
use tokio::process::Command;

/// How long a condition may take to hold. It covers the longest fault and the recovery from it.
const TIMEOUT: Duration = Duration::from_secs(150);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(20);
const UNKNOWN_TOPIC: i16 = 3;
/// The body of a request that has none.
pub(super) const NO_BODY: &Value = &Value::Null;

/// Repeats `check` until it succeeds. The pauses grow, because every attempt costs real time.
pub(super) async fn until<T>(what: &str, mut check: impl AsyncFnMut() -> Result<T>) -> Result<T> {
    let started = Instant::now();
    loop {
        match check().await {
            Err(_) if started.elapsed() < scaled(TIMEOUT) => {}
            outcome => return outcome.with_context(|| format!("timed out: {what}")),
        }
        tokio::time::sleep((started.elapsed() / 4).min(Duration::from_secs(1))).await;
    }
}

/// When to repeat a request whose outcome is unknown.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Repeat {
    AtOnce,
    AfterFaults,
    Never,
}

/// An `operation` is a method and a path, such as `GET /groups`. `via` is the first broker to try.
#[derive(Clone)]
pub(super) struct Caller {
    pub(super) cluster: Arc<Cluster>,
    pub(super) faults: Arc<Faults>,
    token: Option<String>,
    http: Http,
    failures: Arc<AtomicUsize>,
    /// The brokers that may be draining.
    pub(super) drained: Arc<Mutex<BTreeSet<u32>>>,
}

impl Caller {
    /// Starts a cluster.
    pub(super) async fn start(setup: &Setup) -> Self {
        if setup.splits_packets && simulation::is_active() {
            simulation::send(&simulation::Command::SplitPackets);
        }
        let settings = Settings {
            brokers: 0,
            voters: (1..=setup.brokers).collect(),
            kafka: true,
            // A simulated volume has no size until it is filled.
            volume_mib: simulation::is_active().then_some(0),
            environment: environment(setup),
            ..Settings::default()
        };
        let cluster = Arc::new(Cluster::start(settings));
        for id in 1..=setup.brokers {
            // Brokers that start together would run their periodic tasks in step.
            tokio::time::sleep(Duration::from_millis(rand::random_range(0..700))).await;
            cluster.add_broker(id);
        }
        cluster.wait_ready().await;

        Self {
            faults: Faults::supervise(&cluster),
            cluster,
            token: setup
                .is_authenticated
                .then(|| token_of(Subject::Administrator)),
            http: Http::new(),
            failures: Arc::default(),
            drained: Arc::default(),
        }
    }

    pub(super) fn replication_factor(&self) -> usize {
        self.cluster.ids().len().min(3)
    }

    /// Returns how many HTTP requests have failed after they reached a broker.
    pub(super) fn failures(&self) -> usize {
        self.failures.load(Ordering::Relaxed)
    }

    /// Returns a function that yields the brokers in turn.
    pub(super) fn rotation(&self, via: u32) -> impl FnMut() -> u32 + use<> {
        let mut brokers = self
            .cluster
            .ids()
            .into_iter()
            .cycle()
            .skip(via as usize - 1);
        move || brokers.next().expect("there is a broker")
    }

    pub(super) fn content(&self, body: &Value) -> Content {
        match body {
            Value::Null => Content::default(),
            _ => Content::json(body.to_string()),
        }
    }

    /// Adds the administrator's token, unless the request has its own.
    fn authorize(&self, path: &str, content: Content) -> Content {
        let has_token = path.contains("&token=")
            || content
                .headers
                .iter()
                .any(|(name, _)| name == "authorization");
        match self.token.as_ref().filter(|_| !has_token) {
            Some(token) => content.with("authorization", &format!("Bearer {token}")),
            None => content,
        }
    }

    /// Sends one request to one broker.
    pub(super) async fn attempt(
        &self,
        broker: u32,
        operation: &str,
        content: Content,
    ) -> reqwest::Result<Answer> {
        let (method, path) = operation.split_once(' ').expect("a method and a path");
        let url = format!("{}{path}", self.cluster.url(broker));
        let media = if path == "/metrics" {
            "text/plain"
        } else {
            "application/json"
        };
        let content = self.authorize(path, content).with("accept", media);
        self.http
            .try_send(method, &url, content, scaled(REQUEST_TIMEOUT))
            .await
    }

    pub(super) async fn get_at(&self, broker: u32, path: &str) -> Result<Answer> {
        Ok(self
            .attempt(broker, &format!("GET {path}"), Content::default())
            .await?)
    }

    /// Returns the first response that is not a temporary error, or `None` for an unknown outcome
    /// that must not be repeated.
    async fn exchange(
        &self,
        via: u32,
        operation: &str,
        content: Content,
        repeat: Repeat,
    ) -> Result<Option<Answer>> {
        let mut next_broker = self.rotation(via);
        until(operation, async || {
            let (is_unknown, failure) = match self
                .attempt(next_broker(), operation, content.clone())
                .await
            {
                Err(error) if error.is_connect() => return Err(error.into()),
                Err(error) => (true, format!("{error:?}")),
                Ok(response) => match response.status {
                    507 if response.json()["code"] == "QUOTA_EXCEEDED" => {
                        return Ok(Some(response));
                    }
                    503 | 507 => (response.json()["ambiguous"] == true, response.to_string()),
                    // A new feature level waits for every broker.
                    422 if response.text().contains("feature level") => {
                        (false, response.to_string())
                    }
                    504 => (true, response.to_string()),
                    500 if self.faults.has_failed_a_disk() => (true, response.to_string()),
                    _ => return Ok(Some(response)),
                },
            };

            eprintln!("          {failure:.300}");
            self.failures.fetch_add(1, Ordering::Relaxed);
            if is_unknown && repeat != Repeat::AtOnce {
                self.faults.calm().await;
            }
            ensure!(is_unknown && repeat == Repeat::Never, failure);
            Ok(None)
        })
        .await
    }

    /// Sends a request that changes nothing, or that brokers deduplicate.
    pub(super) async fn send_idempotent(
        &self,
        via: u32,
        operation: &str,
        content: Content,
    ) -> Result<Answer> {
        let response = self
            .exchange(via, operation, content, Repeat::AtOnce)
            .await?;
        Ok(response.expect("the request is repeated"))
    }

    /// Sends a request that has the same effect if it is applied twice in a row.
    pub(super) async fn send(&self, via: u32, operation: &str, body: &Value) -> Result<Answer> {
        let is_read = operation.starts_with("GET ") && !operation.contains("group_id=");
        let repeat = if is_read {
            Repeat::AtOnce
        } else {
            Repeat::AfterFaults
        };
        let response = self
            .exchange(via, operation, self.content(body), repeat)
            .await?;
        Ok(response.expect("the request is repeated"))
    }

    /// Like [`Caller::send`], but returns the body of a response that must be a success.
    pub(super) async fn call(&self, via: u32, operation: &str, body: &Value) -> Result<Value> {
        success(self.send(via, operation, body).await?)
    }

    /// Sends a request that must not be applied twice. Returns `None` if its outcome is unknown.
    pub(super) async fn call_once(
        &self,
        via: u32,
        operation: &str,
        body: &Value,
    ) -> Result<Option<Value>> {
        let response = self
            .exchange(via, operation, self.content(body), Repeat::Never)
            .await?;
        response.map(success).transpose()
    }

    pub(super) async fn get(&self, via: u32, path: &str) -> Result<Value> {
        self.call(via, &format!("GET {path}"), NO_BODY).await
    }

    /// Waits until every broker's response to a `GET` of `path` satisfies `check`.
    pub(super) async fn everywhere(
        &self,
        path: &str,
        check: impl Fn(&Answer) -> bool,
    ) -> Result<()> {
        for broker in self.cluster.ids() {
            until("every broker agrees", async || {
                let response = self.get_at(broker, path).await?;
                ensure!(response.status < 500 && check(&response), "{response}");
                Ok(())
            })
            .await?;
        }
        Ok(())
    }

    /// Waits until the faults are over, and the cluster has recovered from them.
    pub(super) async fn await_health(&self) -> Result<()> {
        self.faults.calm().await;
        self.everywhere("/readyz", |found| found.status == 200)
            .await?;
        self.end_drains_without_vote().await?;
        self.everywhere("/healthz/cluster", |found| found.json()["status"] == "ok")
            .await?;
        self.faults.note_recovery();
        Ok(())
    }

    /// Follows the runbook: a broker gets its vote back only after its drain is cancelled.
    async fn end_drains_without_vote(&self) -> Result<()> {
        let drained = self.drained.lock().unwrap().clone();
        for broker in drained {
            let health = self.get(broker, "/healthz/cluster").await?;
            if ids_of(&health["brokers_without_vote"]).contains(&broker) {
                let operation = format!("DELETE /admin/brokers/{broker}/drain");
                self.call(broker, &operation, NO_BODY).await?;
            }
        }
        Ok(())
    }

    pub(super) async fn stream(
        &self,
        broker: u32,
        path: &str,
        last_id: &str,
    ) -> Result<EventStream> {
        let url = format!("{}{path}", self.cluster.url(broker));
        let content = self.authorize(path, Content::default());
        EventStream::open_with_headers(&self.http, &url, last_id, content).await
    }

    pub(super) async fn connect(&self, broker: u32) -> Result<Connection> {
        let address = self.cluster.place(broker).kafka;
        match &self.token {
            Some(token) => Connection::authenticated(address, token).await,
            None => Connection::open(address).await,
        }
    }

    pub(super) fn kafka_client(&self, via: u32) -> Client {
        Client::new(self.cluster.place(via).kafka, self.token.as_deref())
    }

    /// Sends a Kafka request to the brokers in turn, while its error code is retriable.
    pub(super) async fn kafka(&self, via: u32, api: Api, request: &Request) -> Result<Response> {
        let is_idempotent = matches!(api, Api::Produce | Api::ListOffsets | Api::OffsetFetch);
        let is_final =
            |code| !RETRIABLE.contains(&code) || (api, code) == (Api::DeleteTopics, UNKNOWN_TOPIC);

        let mut next_broker = self.rotation(via);
        until(&format!("{api:?} of {}", request.topic), async || {
            let mut kafka = self.connect(next_broker()).await?;
            let failure = match request.send(&mut kafka, api).await {
                Ok(response) if is_final(response.code) => return Ok(response),
                Ok(response) => format!("error code {}", response.code),
                Err(error) => format!("{error:#}"),
            };
            if !is_idempotent {
                self.faults.calm().await;
            }
            bail!(failure)
        })
        .await
    }

    /// Returns the `pubsub` program, with an administrator's token for every cluster.
    pub(super) fn command(&self) -> Command {
        let mut command = Command::new(binary("pubsub"));
        command.env_clear().stdin(Stdio::null()).kill_on_drop(true);
        if let Some(token) = &self.token {
            command
                .env("PUBSUB_TOKEN", token)
                .env("PUBSUB_SOURCE_TOKEN", token);
        }
        command
    }

    /// Runs a command that must succeed, and returns its standard error.
    pub(super) async fn pubsub(&self, via: u32, arguments: &[&str]) -> Result<String> {
        let mut command = self.command();
        command
            .args(arguments)
            .env("PUBSUB_BROKERS", self.cluster.url(via));
        let output = tokio::time::timeout(scaled(TIMEOUT), command.output()).await;
        let output = output.with_context(|| format!("pubsub {} hangs", arguments[0]))??;

        let errors = String::from_utf8_lossy(&output.stderr);
        eprint!("{}{errors}", String::from_utf8_lossy(&output.stdout));
        ensure!(
            output.status.success(),
            "pubsub {} failed: {errors}",
            arguments[0]
        );
        Ok(errors.into_owned())
    }
}

fn success(response: Answer) -> Result<Value> {
    ensure!((200..300).contains(&response.status), "{response}");
    Ok(response.json())
}

fn environment(setup: &Setup) -> Vec<(String, String)> {
    let when = |is_set: bool, value: &str| is_set.then(|| value.to_owned());
    let setbacks: Vec<_> = setup.setbacks.iter().map(|it| format!("{it:?}")).collect();
    let variables = [
        (SMALL_SEGMENTS.0, Some(setup.segment_bytes.to_string())),
        (
            "TOKIO_WORKER_THREADS",
            Some(setup.worker_threads.to_string()),
        ),
        ("PUBSUB_AUTH", when(setup.is_authenticated, "on")),
        ("PUBSUB_BALANCE", when(setup.is_balanced, "on")),
        ("PUBSUB_SCRUB_PERIOD", when(setup.scrubs_often, "5s")),
        ("PUBSUB_TEST_VOTE_WAIT_MS", when(setup.votes_early, "3000")),
        ("PUBSUB_TEST_SMALL_PARTS", when(setup.has_small_parts, "1")),
        (
            "PUBSUB_TEST_SETBACKS",
            when(!setbacks.is_empty(), &setbacks.join(",")),
        ),
        (
            "PUBSUB_STORAGE_KEY",
            when(setup.is_encrypted, &storage_key(0)),
        ),
        // Alarms and situations are read from the logs, so other modules keep their level.
        (
            "PUBSUB_LOG",
            std::env::var("PUBSUB_TEST_LOG")
                .ok()
                .map(|it| format!("info,{it}")),
        ),
        (WEAKEN_VARIABLE, std::env::var(WEAKEN_VARIABLE).ok()),
    ];
    let set = variables
        .into_iter()
        .filter_map(|(name, value)| Some((name.to_owned(), value?)));
    let sqs = sqs::ENVIRONMENT.into_iter().filter(|_| setup.has_sqs);
    set.chain(sqs.map(|(name, value)| (name.to_owned(), value.to_owned())))
        .collect()
}
