//! The broker that the mirror contacts in each cluster hangs or is cut off, and stays so during the
//! promotion.

use super::{await_committed, clusters, command, commit, create, publish, run_command};
use anyhow::ensure;
use pubsub_tests::cluster::await_condition::eventually;
use pubsub_tests::cluster::shared::alone;
use pubsub_tests::cluster::topic::Topic;
use pubsub_tests::cluster::{Cluster, Settings};
use pubsub_tests::http::Http;
use serde_json::{Value, json};
use std::sync::Arc;
use std::time::Duration;
use tokio::process::Command;

/// Covers a failover, and the timeout of a change that was sent to a broker that hangs.
const CATCH_UP_MAX: Duration = Duration::from_secs(90);
const PUBLISH: &str = "/topics/events/publish";

#[derive(Clone, Copy, PartialEq, Eq)]
enum Fault {
    Stopped,
    CutOff,
}

/// The faulty broker's first role for the topic `events`.
#[derive(Clone, Copy)]
enum Role {
    Leader,
    Follower,
}

/// A cluster, with the broker that gets the fault.
struct Side {
    cluster: Arc<Cluster>,
    topic: Topic,
    faulty: u32,
}

impl Side {
    async fn new(cluster: Cluster, role: Role) -> Self {
        let cluster = Arc::new(cluster);
        let topic = Topic::named(&cluster, "events");
        let leader = topic.leader().await;
        let faulty = match role {
            Role::Leader => leader,
            Role::Follower => cluster.others(leader)[0],
        };
        Self {
            cluster,
            topic,
            faulty,
        }
    }

    /// Returns the brokers' addresses. The faulty one is first, so that the commands use it.
    fn addresses(&self) -> String {
        let mut urls = vec![self.cluster.url(self.faulty)];
        let others = self.cluster.others(self.faulty).into_iter();
        urls.extend(others.map(|id| self.cluster.url(id)));
        urls.join(",")
    }

    fn healthy_url(&self, path: &str) -> String {
        let id = self.cluster.others(self.faulty)[0];
        format!("{}{path}", self.cluster.url(id))
    }

    async fn inject(&self, fault: Fault) {
        let others = self.cluster.others(self.faulty);
        match fault {
            Fault::Stopped => self.cluster.sigstop(self.faulty),
            Fault::CutOff => self.cluster.proxies().isolate(self.faulty, others.clone()),
        }
        self.topic.leader_among(&others).await;
    }

    fn heal(&self, fault: Fault) {
        match fault {
            Fault::Stopped => self.cluster.sigcont(self.faulty),
            Fault::CutOff => self.cluster.proxies().heal(),
        }
    }

    /// Repeats a request to the faulty broker until it is rejected with `status`.
    async fn await_rejection(&self, path: &str, body: Value, status: u16) {
        let url = format!("{}{path}", self.cluster.url(self.faulty));
        eventually("the faulty broker rejects it", CATCH_UP_MAX, async || {
            let response = Http::new().post_json(&url, &body).await?;
            ensure!(response.status == status, "{response}");
            Ok(())
        })
        .await;
    }

    async fn post(&self, path: &str, body: Value) -> Value {
        let url = self.healthy_url(path);
        eventually("a healthy broker accepts it", CATCH_UP_MAX, async || {
            let response = Http::new().post_json(&url, &body).await?;
            ensure!(response.status == 200, "{response}");
            Ok(response.json())
        })
        .await
    }

    /// Publishes a value and commits its offset. Returns the offset and the value.
    async fn advance(&self, value: &'static str) -> (Value, &'static str) {
        let offset = self.post(PUBLISH, json!({"value": value})).await["offset"].clone();
        let commit =
            json!({"topic": "events", "partition": 0, "group_id": "readers", "offset": offset});
        self.post("/commit", commit).await;
        (offset, value)
    }

    /// Waits until the cluster has these records, and the last one's offset is committed.
    async fn await_copy(&self, acknowledged: &[(Value, &str)]) {
        let (last, _) = acknowledged.last().unwrap();
        let records = self.healthy_url("/topics/events/records?partition=0&from=0");
        let group = self.healthy_url("/groups/readers");

        eventually("the copy has caught up", CATCH_UP_MAX, async || {
            let page = Http::new().get(&records).await?;
            ensure!(page.status == 200, "{page}");
            let page = page.json();
            for (offset, value) in acknowledged {
                let is_it = |it: &Value| it["offset"] == *offset && it["value"] == *value;
                let is_copied = page["records"].as_array().unwrap().iter().any(is_it);
                ensure!(is_copied, "{value} is not at {offset}: {page}");
            }

            let group = Http::new().get(&group).await?.json();
            ensure!(group["partitions"][0]["committed"] == *last, "{group}");
            Ok(())
        })
        .await;
    }
}

/// Starts two clusters, and lets a first worker create the mirror, so that both have a leader.
async fn start(settings: fn() -> Settings, role: Role) -> (Side, Side) {
    let (source, target) = clusters(settings).await;
    create(&source, json!({"name": "events"})).await;
    publish(&source, "events", 0..2).await;
    commit(&source, "events", "readers", 0).await;

    let mut worker = run_command(&source, &target, "events").spawn().unwrap();
    await_committed(&target, "readers", 0).await;
    worker.kill().await.unwrap();
    (Side::new(source, role).await, Side::new(target, role).await)
}

fn via_faulty(mut command: Command, source: &Side, target: &Side) -> Command {
    command
        .env("PUBSUB_SOURCE", source.addresses())
        .env("PUBSUB_BROKERS", target.addresses());
    command
}

async fn catches_up_and_is_promoted(settings: fn() -> Settings, role: Role, fault: Fault) {
    let _alone = alone().await;
    let (source, target) = start(settings, role).await;
    let run = run_command(&source.cluster, &target.cluster, "events");
    let _worker = via_faulty(run, &source, &target).spawn().unwrap();
    let mut acknowledged = vec![source.advance("before the faults").await];
    target.await_copy(&acknowledged).await;

    source.inject(fault).await;
    acknowledged.push(source.advance("during the source's fault").await);
    target.await_copy(&acknowledged).await;
    if fault == Fault::CutOff {
        // A worker would stay with a broker that responds that it has nothing new.
        let export = json!({"positions": [{"topic": "events", "partition": 0, "from": 3}]});
        source.await_rejection("/mirror/export", export, 503).await;
    }

    target.inject(fault).await;
    acknowledged.push(source.advance("during both faults").await);
    target.await_copy(&acknowledged).await;

    acknowledged.push(source.advance("just before the promotion").await);
    let arguments = ["promote", "--timeout", "4m"];
    let promote = command(&source.cluster, &target.cluster, &arguments);
    let promoted = via_faulty(promote, &source, &target).output().await;
    let promoted = promoted.unwrap();
    assert!(promoted.status.success(), "{promoted:?}");
    target.await_copy(&acknowledged).await;
    acknowledged.push(target.advance("after the promotion").await);

    // The faulty brokers have missed the promotion, and must not undo it.
    source.heal(fault);
    target.heal(fault);
    let healthy = source.cluster.others(source.faulty)[0];
    source.topic.wait_isr(healthy, &[1, 2, 3]).await;
    let late = json!({"value": "too late"});
    source.await_rejection(PUBLISH, late, 409).await;
    target.topic.equal_log(&[1, 2, 3]).await;
    target.await_copy(&acknowledged).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "waits for two failovers: make suite SUITE=mirror-faults"]
async fn a_mirror_catches_up_and_is_promoted_while_leaders_are_stopped() {
    catches_up_and_is_promoted(Settings::default, Role::Leader, Fault::Stopped).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "waits for two failovers: make suite SUITE=mirror-faults"]
async fn a_mirror_catches_up_and_is_promoted_while_contacted_followers_are_stopped() {
    catches_up_and_is_promoted(Settings::default, Role::Follower, Fault::Stopped).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "waits for two failovers: make suite SUITE=mirror-faults"]
async fn a_mirror_catches_up_and_is_promoted_while_leaders_are_cut_off() {
    // Without discovery, a cut-off broker cannot know that the others serve, and stays ready.
    let settings = || Settings {
        discovery: false,
        ..Settings::with_proxies()
    };
    catches_up_and_is_promoted(settings, Role::Leader, Fault::CutOff).await;
}
