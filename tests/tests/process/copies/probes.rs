//! Observes a cluster through its APIs.

use super::kinds::{Fate, KINDS, Probe, Way};
use anyhow::{Context, Result, ensure};
use pubsub_core::kafka::Api;
use pubsub_tests::cluster::{Cluster, Settings};
use pubsub_tests::http::{Answer, Content, Http, items};
use pubsub_tests::kafka::client::{Client, Target, first_partition, one_partition};
use serde_json::{Value, json};
use std::fmt;

/// A cluster with one HTTP client, because creating a client costs far more than a request.
pub(super) struct Site {
    pub(super) cluster: Cluster,
    http: Http,
}

impl Site {
    /// Starts two brokers. With one, the replication settings could not vary.
    pub(super) async fn start() -> Self {
        let settings = Settings {
            brokers: 2,
            voters: vec![1],
            kafka: true,
            ..Settings::default()
        };
        Self {
            cluster: Cluster::ready(settings).await,
            http: Http::new(),
        }
    }
}

/// One value that a cluster has shown, or the error that it gave instead.
pub(super) struct Observation {
    pub(super) subject: String,
    pub(super) value: Result<Value, String>,
}

impl fmt::Display for Observation {
    fn fmt(&self, to: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.value {
            Ok(value) => write!(to, "{value}"),
            Err(error) => write!(to, "failed: {error}"),
        }
    }
}

/// Observes every kind of state that is copied this way, always in the same order.
pub(super) async fn observe(site: &Site, way: Way) -> Vec<Observation> {
    let mut all = Vec::new();
    for kind in KINDS {
        let Fate::Copied(probe, pointers) = kind.fate else {
            continue;
        };
        if kind.except.is_some_and(|(exempt, _)| exempt == way) {
            continue;
        }

        let document = read(site, probe).await;
        let pointers: Vec<String> = if pointers.contains("{}") {
            let fields = kind.names().map(|(_, field)| pointers.replace("{}", field));
            fields.collect()
        } else {
            pointers.split(' ').map(str::to_owned).collect()
        };
        all.extend(pointers.iter().map(|pointer| Observation {
            subject: format!("{} ({probe:?} {pointer})", kind.names),
            value: match &document {
                Ok(document) => Ok(select(document, pointer)),
                Err(error) => Err(format!("{error:#}")),
            },
        }));
    }
    all
}

/// Follows a JSON pointer, in which `*` stands for all elements that have the rest of it.
fn select(value: &Value, pointer: &str) -> Value {
    let Some((list, rest)) = pointer.split_once("/*") else {
        return value.pointer(pointer).cloned().unwrap_or_default();
    };
    let list = select(value, list);
    let selected = items(&list).iter().map(|item| select(item, rest));
    selected.filter(|it| !it.is_null()).collect()
}

async fn read(site: &Site, probe: Probe) -> Result<Value> {
    match probe {
        Probe::Get(path) => get(site, path).await,
        Probe::Topic(name) => {
            let all = get(site, "/admin/mirrors?all=true").await?;
            let topic = items(&all["topics"]).iter().find(|it| it["name"] == name);
            let mut settings = topic.context("no such topic")?["settings"].clone();
            // A mirror changes the retention a little later than its source.
            let expired_ms = &mut settings["tombstones_expired_ms"];
            *expired_ms = json!(expired_ms.as_i64().map(minutes_from_now));
            Ok(settings)
        }
        Probe::Export(path) => export(site, path).await,
        Probe::Waiting(group, topic) => waiting_jobs(site, group, topic).await,
        Probe::Unfinished(group, topic, partition, end) => {
            let mut offsets = Vec::new();
            for offset in 0..end {
                let path = format!("/groups/{group}/jobs/{partition}/{offset}?topic={topic}");
                let job = get(site, &path).await?;
                if job["state"] != "finished" && job["cancelled"] != true {
                    offsets.push(offset);
                }
            }
            Ok(json!(offsets))
        }
        Probe::KafkaOffset(group, topic) => kafka_offset(site, group, topic).await,
        Probe::Publish(path, key) => {
            let content = Content::json(r#"{"value": 1}"#).with("idempotency-key", key);
            let stored = success(send(site, "POST", path, content).await?)?;
            let fields = [
                "duplicate",
                "offset",
                "timestamp_ms",
                "id",
                "due_ms",
                "warnings",
            ];
            Ok(json!(fields.map(|field| &stored[field])))
        }
        Probe::RefusedPurge(topic) => {
            let path = format!("/admin/topics/{topic}/purge");
            let response = send(site, "POST", &path, Content::json("{}")).await?;
            ensure!(response.json()["code"] == "CONFLICT", "{response}");
            Ok(response.json())
        }
    }
}

async fn export(site: &Site, path: &str) -> Result<Value> {
    let mut entries = Vec::new();
    let mut next = Some(0);
    while let Some(cursor) = next {
        let path = format!("{path}?cursor={cursor}");
        let page = success(send(site, "GET", &path, Content::default()).await?)?;
        entries.extend_from_slice(items(&page["progress"]));
        entries.extend_from_slice(items(&page["added"]));
        next = page["next"].as_u64();
    }
    Ok(entries.into())
}

/// Rounds to ten minutes, for times that shift by as long as the copy takes.
fn minutes_from_now(ms: i64) -> i64 {
    (ms - jiff::Timestamp::now().as_millisecond() + 300_000).div_euclid(600_000) * 10
}

async fn waiting_jobs(site: &Site, group: &str, topic: &str) -> Result<Value> {
    let path = format!("/groups/{group}/jobs?topic={topic}&state=waiting");
    let mut jobs = get(site, &path).await?["jobs"].take();
    for job in jobs.as_array_mut().context("no jobs")? {
        let due_ms = job["next_attempt_ms"].take().as_i64().context("no time")?;
        job["minutes"] = json!(minutes_from_now(due_ms));
    }
    Ok(jobs)
}

async fn kafka_offset(site: &Site, group: &str, topic: &str) -> Result<Value> {
    let mut client = Client::new(site.cluster.place(1).kafka, None);
    let fetched = client.call(
        Target::Group(group),
        (Api::OffsetFetch, 7),
        |to| {
            one_partition(to.string(group), topic, |to| to.i32(0))
                .i8(0)
                .tags()
        },
        |from| {
            let _throttle_ms = from.i32()?;
            first_partition(from, |from| {
                let (offset, _leader_epoch) = (from.i64()?, from.i32()?);
                let committed = json!({"offset": offset, "metadata": from.nullable_string()?});
                Ok((from.i16()?, committed))
            })
        },
    );
    let (code, committed) = fetched.await?;
    ensure!(code == 0, "OffsetFetch failed with code {code}");
    Ok(committed)
}

pub(super) async fn get(site: &Site, path: &str) -> Result<Value> {
    success(send(site, "GET", path, Content::default()).await?)
}

pub(super) async fn send(
    site: &Site,
    method: &str,
    path: &str,
    content: Content,
) -> Result<Answer> {
    let url = format!("{}{path}", site.cluster.url(1));
    site.http.send(method, &url, content).await
}

pub(super) fn success(response: Answer) -> Result<Value> {
    ensure!(response.status < 300, "{response}");
    Ok(response.json())
}
