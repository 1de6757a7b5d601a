//! Processes are killed at each stage of a planned promotion.

use super::promotion::{
    Acknowledged, PARTITIONS, acknowledge, assert_kept, consume_some, leader_of,
    publish_until_frozen, take_unfinished,
};
use super::{WAIT_MAX, await_committed, clusters, command, create, get, promote, start_worker};
use anyhow::ensure;
use pubsub_tests::cluster::await_condition::{eventually, scaled};
use pubsub_tests::cluster::shared::alone;
use pubsub_tests::cluster::{Cluster, Settings};
use pubsub_tests::http::Http;
use serde_json::json;
use std::process::Stdio;
use tokio::io::{AsyncBufReadExt, BufReader, Lines};
use tokio::process::ChildStderr;

const STAGES: [Stage; 4] = [
    Stage::CaughtUp,
    Stage::Freezing,
    Stage::Frozen,
    Stage::Promoted,
];

#[derive(Clone, Copy, Debug)]
enum Stage {
    /// The command has announced the freeze.
    CaughtUp,
    Freezing,
    Frozen,
    /// The target's topic is writable, but its brokers may not have confirmed that yet.
    Promoted,
}

#[derive(Clone, Copy, Debug)]
enum Victim {
    /// `pubsub mirror promote`, which is then run again.
    Command,
    /// A leader of each cluster. They stay down until the promotion has ended.
    Leaders,
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "switches over eight times: make suite SUITE=mirror-faults"]
async fn kills_during_planned_promotions_lose_nothing() {
    let _alone = alone().await;
    let (one, other) = clusters(Settings::default).await;
    create(&one, json!({"name": "events", "partitions": PARTITIONS})).await;
    create(&one, json!({"name": "jobs"})).await;

    let (mut source, mut target) = (&one, &other);
    let mut acknowledged = Vec::new();
    let mut first_job = 0;
    for victim in [Victim::Command, Victim::Leaders] {
        let mut was_in_time = false;
        for stage in STAGES {
            eprintln!("---- killing {victim:?} at {stage:?}");
            consume_some(source, first_job).await;
            let committed = i64::from(first_job + 5);

            let mut worker = start_worker(source, target, "*");
            let switch = async {
                await_committed(target, "readers", committed).await;
                promote_with_kill(source, target, victim, stage).await
            };
            let (published, was_running) = tokio::join!(publish_until_frozen(source), switch);
            acknowledged.extend(published);
            was_in_time |= was_running;

            assert_kept(source, target, &acknowledged).await;
            assert_rejects_writes(source).await;
            acknowledged.extend(publish_via_each_broker(target).await);
            await_committed(target, "readers", committed).await;
            acknowledge(target, &take_unfinished(target, first_job).await).await;

            worker.kill().await.unwrap();
            (source, target) = (target, source);
            first_job += 10;
        }
        // A late stage is so short that the command can exit first.
        assert!(was_in_time, "each kill of {victim:?} came too late");
    }
}

/// Completes a promotion despite a kill. Returns whether the command was still running at the kill.
async fn promote_with_kill(
    source: &Cluster,
    target: &Cluster,
    victim: Victim,
    stage: Stage,
) -> bool {
    let leaders = [
        (source, leader_of(source).await),
        (target, leader_of(target).await),
    ];
    let mut child = command(source, target, &["promote", "--timeout", "2m"])
        .stdout(Stdio::null())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    let mut lines = BufReader::new(child.stderr.take().unwrap()).lines();

    await_line(&mut lines, "freezing the source").await;
    match stage {
        Stage::CaughtUp => {}
        Stage::Freezing => await_mode(source, &["freezing", "frozen"]).await,
        Stage::Frozen => await_mode(source, &["frozen"]).await,
        Stage::Promoted => await_mode(target, &["writable"]).await,
    }
    let was_running = child.try_wait().unwrap().is_none();
    eprintln!("the command is running: {was_running}");

    match victim {
        Victim::Command => {
            if was_running {
                child.kill().await.unwrap();
            }
            promote(source, target).await;
        }
        Victim::Leaders => {
            for (cluster, leader) in leaders {
                cluster.kill9(leader);
            }
            while let Some(line) = lines.next_line().await.unwrap() {
                eprintln!("{line}");
            }
            let status = child.wait().await.unwrap();
            assert!(status.success(), "{status}");

            for (cluster, leader) in leaders {
                cluster.start_broker(leader);
            }
            tokio::join!(source.wait_ready(), target.wait_ready());
        }
    }
    was_running
}

/// The command's own timeout bounds the wait.
async fn await_line(lines: &mut Lines<BufReader<ChildStderr>>, text: &str) {
    while let Some(line) = lines.next_line().await.unwrap() {
        eprintln!("{line}");
        if line.contains(text) {
            return;
        }
    }
    panic!("the command has exited without printing {text:?}");
}

/// Polls without a pause, because a stage can be shorter than the interval of [`eventually`].
async fn await_mode(cluster: &Cluster, modes: &[&str]) {
    let reached = async {
        loop {
            if let Ok(topic) = get(cluster, "/admin/topics/events").await
                && modes.iter().any(|mode| topic["mirror"]["mode"] == *mode)
            {
                return;
            }
        }
    };
    let reached = tokio::time::timeout(scaled(WAIT_MAX), reached).await;
    assert!(reached.is_ok(), "the mode is not one of {modes:?}");
}

/// A restarted broker may be unavailable for a while, but must never accept a write.
async fn assert_rejects_writes(cluster: &Cluster) {
    let commit = json!({"topic": "jobs", "partition": 0, "group_id": "readers", "offset": 0});
    let writes = [
        ("/topics/events/publish", json!({"value": "too late"})),
        ("/topics/jobs/publish", json!({"value": "too late"})),
        ("/commit", commit),
    ];

    for broker in cluster.urls() {
        for (path, body) in &writes {
            let url = format!("{broker}{path}");
            eventually("the old primary is read-only", WAIT_MAX, async || {
                let response = Http::new().post_json(&url, body).await?;
                assert!(response.status >= 300, "{url}: {response}");
                ensure!(response.text().contains("TOPIC_READ_ONLY"), "{response}");
                Ok(())
            })
            .await;
        }
    }
}

async fn publish_via_each_broker(cluster: &Cluster) -> Vec<Acknowledged> {
    let mut acknowledged = Vec::new();
    for id in cluster.ids() {
        let partition = id % PARTITIONS;
        let url = format!(
            "{}/topics/events/publish?partition={partition}",
            cluster.url(id)
        );
        let offset = eventually("the new primary is writable", WAIT_MAX, async || {
            let response = Http::new().post_json(&url, &json!({"value": id})).await?;
            ensure!(response.status == 200, "{response}");
            Ok(response.json()["offset"].clone())
        })
        .await;
        acknowledged.push((partition, offset, id));
    }
    acknowledged
}
