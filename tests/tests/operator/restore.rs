//! Whatever changes a release went through, its manifests and its backup give the same one again.

#[path = "restore/namesakes.rs"]
mod namesakes;
#[path = "restore/prefixes.rs"]
mod prefixes;

use super::tenants::{apply, delete, make_tenant, until};
use super::{ask, described};
use anyhow::{Context, ensure};
use pubsub_core::selector::Selector;
use pubsub_tests::apiserver::{ApiServer, Operator, Space, TOPIC_DEADLINE};
use pubsub_tests::cluster::await_condition::eventually;
use pubsub_tests::cluster::process::binary;
use pubsub_tests::cluster::{Cluster, SECRET, Settings};
use pubsub_tests::http::Http;
use rand::prelude::*;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use tempfile::TempDir;

const STEPS: usize = 20;

/// The resources of one namespace. A Subscription has the name of its Topic.
#[derive(Default)]
struct Manifests {
    prefix: Option<&'static str>,
    topics: BTreeMap<String, Value>,
    subscriptions: BTreeMap<String, Value>,
}

struct Release<'a> {
    team: &'a Space,
    home: Space,
    cluster: Cluster,
    operator: Operator,
    manifests: Manifests,
}

impl<'a> Release<'a> {
    async fn install(team: &'a Space, manifests: Manifests) -> Self {
        let cluster = Cluster::ready(Settings::default()).await;
        let home = team.server.namespace("home").await;
        let operator = start_operator(&home, team, &cluster.urls());
        let mut release = Self {
            team,
            home,
            cluster,
            operator,
            manifests: Manifests::default(),
        };

        if let Some(prefix) = manifests.prefix {
            release.set_prefix(prefix).await;
        }
        for (name, spec) in manifests.topics {
            release.declare(&name, spec).await;
        }
        for (name, spec) in manifests.subscriptions {
            release.subscribe(&name, spec).await;
        }
        release
    }

    /// Removes the brokers and all resources. No Topic has a finalizer.
    async fn lose(self) -> Manifests {
        self.operator.kill();
        let all = ["-n", &self.team.name, "delete", "pst,pss,tenants", "--all"];
        self.team.server.kubectl(&all).await.unwrap();
        self.manifests
    }

    async fn pubsub(&self, arguments: &[&str]) {
        let output = self.try_pubsub(arguments).await;
        assert!(output.status.success(), "{arguments:?}: {output:?}");
    }

    async fn try_pubsub(&self, arguments: &[&str]) -> std::process::Output {
        let mut command = tokio::process::Command::new(binary("pubsub"));
        command
            .args(arguments)
            .env("PUBSUB_BROKERS", self.cluster.urls().join(","));
        command.kill_on_drop(true).output().await.unwrap()
    }

    async fn get(&self, path: &str) -> Value {
        ask(&self.cluster, "GET", path, &Value::Null).await
    }

    async fn set_prefix(&mut self, prefix: &'static str) {
        if self.manifests.prefix.replace(prefix).is_some() {
            delete(self.team, &format!("tenant/{}", self.team.name)).await;
        }
        make_tenant(self.team, json!({"prefix": prefix})).await;
    }

    /// Waits until the brokers have the spec of a Topic, and returns its topic.
    async fn topic(&self, name: &str) -> Value {
        eventually("the spec is applied", TOPIC_DEADLINE, async || {
            let object = self.team.get(name).await?;
            let topic = described(&self.cluster, object.topic_name())
                .await
                .context("no topic")?;
            ensure!(
                topic["config"]["owner"]["generation"] == json!(object.metadata.generation)
                    && object.had_topic(),
                "{:?}",
                object.status
            );
            ensure!(
                items(&topic["partitions"])
                    .all(|it| it["adding"].is_null() && it["removing"].is_null())
            );
            Ok(topic)
        })
        .await
    }

    async fn declare(&mut self, name: &str, mut spec: Value) {
        spec["deletionPolicy"] = json!("Retain");
        self.team.apply(name, &spec).await.unwrap();
        self.manifests.topics.insert(name.to_owned(), spec);
        self.topic(name).await;
    }

    async fn subscribe(&mut self, name: &str, spec: Value) {
        apply(self.team, "Subscription", name, spec.clone()).await;
        let get = ["-n", &self.team.name, "get", "pss", name, "-o", "json"];
        eventually("the spec is observed", TOPIC_DEADLINE, async || {
            let object: Value = serde_json::from_str(&self.team.server.kubectl(&get).await?)?;
            ensure!(object["status"]["observedGeneration"] == object["metadata"]["generation"]);
            Ok(())
        })
        .await;
        self.status(name).await;
        self.manifests.subscriptions.insert(name.to_owned(), spec);
    }

    async fn status(&self, subscription: &str) -> Value {
        until(self.team, &format!("pss/{subscription}"), "Ready").await
    }

    /// Returns the status patch for each Subscription that warns that it needs one after a restore.
    async fn groups_to_confirm(&self) -> BTreeMap<String, String> {
        let mut patches = BTreeMap::new();
        for name in self.manifests.subscriptions.keys() {
            let status = self.status(name).await;
            if status["warnings"].to_string().contains("after a restore") {
                let kept = json!({"group": status["group"], "groupPrefix": status["groupPrefix"]});
                patches.insert(name.clone(), json!({"status": kept}).to_string());
            }
        }
        patches
    }

    /// Publishes three records, and returns the topic's name.
    async fn publish(&self, name: &str, step: usize) -> Value {
        let topic = self.topic(name).await["name"].take();
        for index in 0..3 {
            let record = json!({"key": format!("{step}-{index}"), "value": step});
            let path = format!("/topics/{}/publish", text(&topic));
            ask(&self.cluster, "POST", &path, &record).await;
        }
        topic
    }

    /// Waits until a topic has these retention groups.
    async fn waiting_for(&self, name: &str, groups: Value) {
        eventually("the groups are set", TOPIC_DEADLINE, async || {
            let found = self.topic(name).await["config"]["retention_groups"].take();
            ensure!(found == groups, "{name}: {found}");
            Ok(())
        })
        .await;
    }

    /// Waits until a Subscription has these topics, and returns its status.
    async fn selecting(&self, subscription: &str, topics: &str) -> Value {
        eventually("the topics are selected", TOPIC_DEADLINE, async || {
            let status = self.status(subscription).await;
            ensure!(status["topicName"] == topics, "{status}");
            Ok(status)
        })
        .await
    }

    /// Publishes three records. With a Subscription, finishes one job and gives up another.
    async fn work(&self, name: &str, step: usize) {
        let topic = self.publish(name, step).await;
        if !self.manifests.subscriptions.contains_key(name) {
            return;
        }

        let group = self.status(name).await["group"].take();
        for verdict in ["done", "dead"] {
            let take = json!({"topic": topic, "group_id": group, "max_records": 1});
            let taken = ask(&self.cluster, "POST", "/take", &take).await;
            let ack = json!({"topic": topic, "group_id": group, verdict: [taken["records"][0]["receipt"]]});
            ask(&self.cluster, "POST", "/ack", &ack).await;
        }
    }

    /// Changes a setting that the operator does not revert.
    async fn alter(&self, name: &str, random: &mut StdRng) {
        let topic = self.topic(name).await;
        let grown = format!("--partitions {}", items(&topic["partitions"]).count() + 1);
        let changes = [
            (None, grown.as_str()),
            (None, "--kafka-setting delete.retention.ms=7000"),
            (Some("partitioner"), "--partitioner crc32c"),
            (Some("replicationFactor"), "--rf 2 --min-isr 1"),
        ];
        let (field, flags) = changes.choose(random).unwrap();
        if field.is_none_or(|field| self.manifests.topics[name][field].is_null()) {
            let line = format!("topic alter {} {flags} --yes", text(&topic["name"]));
            self.pubsub(&Vec::from_iter(line.split(' '))).await;
        }
    }

    /// Deletes a Topic, whose records stay in the namespace.
    async fn abandon(&mut self, name: &str) {
        let path = format!("/admin/topics/{}", text(&self.topic(name).await["name"]));
        self.manifests.topics.remove(name);
        delete(self.team, &format!("pst/{name}")).await;
        eventually("the topic is released", TOPIC_DEADLINE, async || {
            ensure!(self.get(&path).await["config"]["owner"]["kind"] == "Namespace");
            Ok(())
        })
        .await;
    }

    async fn change(&mut self, step: usize, random: &mut StdRng) {
        let Manifests {
            prefix,
            topics,
            subscriptions,
        } = &self.manifests;
        let name = topics.keys().choose(random).unwrap().clone();
        let mut named = subscriptions
            .values()
            .flat_map(|spec| text(&spec["topic"]).split(','));
        let is_subscribed = named.any(|topic| topic == name);

        match random.random_range(0..12) {
            0 if prefix.is_none() => self.set_prefix("team.").await,
            1 | 2 => self.declare(&format!("t{step}"), spec(random, 2)).await,
            3 => {
                let partitions = items(&self.topic(&name).await["partitions"]).count();
                self.declare(&name, spec(random, partitions)).await;
            }
            4 | 5 => self.alter(&name, random).await,
            6 if !is_subscribed && topics.len() > 1 => self.abandon(&name).await,
            7 | 8 => {
                let other = topics.keys().choose(random).unwrap();
                let topic = match random.random_range(0..3) {
                    0 if *other != name => format!("{name},{other}"),
                    1 if prefix.is_some() => format!("{name},t*"),
                    _ => name.clone(),
                };
                let from = ["earliest", "latest"].choose(random);
                let spec = json!({"topic": topic, "maxAttempts": step + 1, "from": from});
                self.subscribe(&name, spec).await
            }
            _ => self.work(&name, step).await,
        }
    }

    /// Returns what users see of the resources, topics and groups. Ids differ after a restore.
    async fn state(&self) -> anyhow::Result<BTreeMap<String, Value>> {
        let mut state = BTreeMap::new();
        let topics = self.get("/admin/topics").await["topics"].take();
        for topic in items(&topics) {
            let name = text(&topic["name"]);
            let mut config = topic["config"].clone();
            config["owner"] = pick(&config["owner"], &["kind", "namespace", "name"]);
            state.insert(format!("settings of {name}"), config);

            for partition in items(&topic["partitions"]).map(|it| &it["id"]) {
                let path = format!("/topics/{name}/records?from=earliest&partition={partition}");
                state.insert(
                    format!("{name}/{partition}"),
                    self.get(&path).await["records"].take(),
                );
            }
        }

        for name in self.manifests.subscriptions.keys() {
            let status = self.status(name).await;
            // Just after a restore, the status may name a group that went with its empty topic.
            let url = format!("{}/groups/{}", self.cluster.url(1), text(&status["group"]));
            let group = Http::new().get(&url).await?;
            ensure!(group.status == 200, "{url}: {}", group.text());
            let group = group.json();
            let selector: Selector = text(&status["topicName"]).parse()?;
            for topic in items(&topics).filter(|it| it["config"]["owner"]["kind"] == "Topic") {
                let has_queue = items(&group["work"]).any(|it| it["topic"] == topic["name"]);
                ensure!(
                    has_queue || selector.rank(text(&topic["name"])).is_none(),
                    "{group}"
                );
            }

            let progress =
                items(&group["partitions"]).map(|it| pick(it, &["topic", "partition", "lag"]));
            let queues = items(&group["work"])
                .map(|it| pick(it, &["topic", "max_attempts", "dead_letter_topic"]));
            state.insert(
                format!("Subscription {name}"),
                pick(&status, &["topicName", "group"]),
            );
            // The order of a group's topics differs between clusters.
            let mut rows: Vec<_> = progress.chain(queues).collect();
            rows.sort_by_key(Value::to_string);
            state.insert(format!("group of {name}"), json!(rows));
        }
        Ok(state)
    }

    async fn check_restore(self) {
        self.restored().await.lose().await;
    }

    /// Backs up, restores into a new release as the manual says, and compares the two.
    async fn restored(self) -> Self {
        let directory = TempDir::new().unwrap();
        let backup = directory.path().to_str().unwrap();
        let expected = eventually("all queues exist", TOPIC_DEADLINE, async || {
            self.state().await
        })
        .await;
        self.pubsub(&["backup", backup]).await;
        let patches = self.groups_to_confirm().await;

        let restored = Self::install(self.team, self.lose().await).await;
        restored.pubsub(&["restore", backup]).await;

        eventually(
            "the resources have their topics",
            TOPIC_DEADLINE,
            async || {
                let topics = restored.get("/admin/topics").await.to_string();
                ensure!(!topics.contains("restoredFor"), "{topics}");
                Ok(())
            },
        )
        .await;
        for (name, patch) in patches {
            let team = restored.team;
            let line = format!(
                "-n {} patch pss {name} --subresource=status --type=merge -p {patch}",
                team.name
            );
            team.server
                .kubectl(&Vec::from_iter(line.split(' ')))
                .await
                .unwrap();
        }
        eventually("the release is as before", TOPIC_DEADLINE, async || {
            let found = restored.state().await?;
            for key in expected.keys().chain(found.keys()) {
                let (before, after) = (json!(expected.get(key)), json!(found.get(key)));
                ensure!(before == after, "{key} was {before}, and is {after}");
            }
            Ok(())
        })
        .await;
        restored
    }
}

fn start_operator(home: &Space, team: &Space, brokers: &[String]) -> Operator {
    let settings = [
        ("PUBSUB_TENANCY", "true"),
        ("PUBSUB_WATCH", &team.name),
        ("PUBSUB_RESYNC_SECONDS", "1"),
        ("PUBSUB_CLUSTER_SECRET", SECRET),
    ];
    Operator::start(home, "operator-0", brokers, &settings)
}

fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap()
}

fn pick(object: &Value, fields: &[&str]) -> Value {
    fields.iter().map(|field| object[field].clone()).collect()
}

/// Returns a spec with a random half of some settings. None of them deletes a record in this test.
fn spec(random: &mut StdRng, partitions: usize) -> Value {
    let mut spec = json!({"partitions": partitions});
    let cleanups = [
        ("retention", json!({"duration": "7d"})),
        ("retention", json!({"groups": ["idle"]})),
        ("cleanupPolicy", json!("Compact")),
    ];
    for (field, value) in [
        cleanups.choose(random).unwrap().clone(),
        ("partitioner", json!("Crc32c")),
        ("replicationFactor", json!(random.random_range(2..=3))),
        ("kafkaSettings", json!({"min.compaction.lag.ms": "3600000"})),
        ("dedupWindow", json!("10m")),
    ] {
        if random.random() {
            spec[field] = value;
        }
    }
    spec
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs a control plane: make operator"]
async fn a_release_is_restored_after_random_changes() {
    let seeds = std::env::var("RESTORE_SEEDS").unwrap_or_else(|_| "0..2".to_owned());
    let (first, end) = seeds.split_once("..").expect("a range such as 0..50");
    let team = ApiServer::separate().await.namespace("team").await;

    for seed in first.parse().unwrap()..end.parse().unwrap() {
        eprintln!("seed {seed}");
        let random = &mut StdRng::seed_from_u64(seed);
        let mut release = Release::install(&team, Manifests::default()).await;
        release.declare("first", spec(random, 1)).await;
        for step in 0..STEPS {
            release.change(step, random).await;
        }
        assert!(release.groups_to_confirm().await.is_empty());
        release.check_restore().await;
    }
}
