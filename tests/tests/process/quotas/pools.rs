//! One tenant exhausts each quota and shared pool in turn, and another tenant does not notice.

mod exhaust;

use super::dead_letters::{await_dead_letter, fail_job};
use super::groups::{create, of_one_coordinator};
use super::{LARGE, WAIT_MAX, await_status, get};
use anyhow::ensure;
use futures::StreamExt;
use pubsub_core::limits::INBOX_MAX;
use pubsub_tests::cluster::Cluster;
use pubsub_tests::cluster::await_condition::{eventually, scaled};
use pubsub_tests::cluster::process::binary;
use pubsub_tests::cluster::shared::alone;
use pubsub_tests::cluster::topic::unique;
use pubsub_tests::http::{Content, Http};
use pubsub_tests::quotas::{Team, settings};
use serde_json::{Value, json};
use std::process::Stdio;
use std::sync::Arc;
use tokio::net::TcpStream;
use tokio::task::JoinSet;

/// The limit on streams of records that these tests give each broker.
const STREAMS_MAX: usize = 256;

#[derive(Clone, Copy, Debug)]
enum Pool {
    StoredBytes,
    Partitions,
    Groups,
    Consumers,
    PublishRate,
    Connections,
    Streams,
    LagSeries,
    WaitingWorkers,
    Metadata,
    QueueMemory,
    DelayedPublishes,
    TransactionalIds,
    IdempotencyKeys,
    IdempotentProducers,
    RequestMemory,
    ResponseMemory,
    DeadLetterWriters,
    KafkaMembers,
    Grants,
}

/// What keeps a pool exhausted until it is dropped.
#[derive(Default)]
struct Held {
    streams: Vec<reqwest::Response>,
    sockets: Vec<TcpStream>,
    workers: JoinSet<()>,
}

#[tokio::test(flavor = "multi_thread")]
async fn a_tenant_that_exhausts_each_pool_in_turn_does_not_disturb_another() {
    exhaust_in_turn(vec![
        (Pool::StoredBytes, json!({"stored_bytes": LARGE})),
        (Pool::Partitions, json!({"partitions": 1})),
        (Pool::Groups, json!({"groups": 3})),
        (Pool::Consumers, json!({"groups": 3})),
        (Pool::PublishRate, json!({"publish_bytes_per_second": 100})),
        (Pool::Connections, json!({"connections": 1})),
        (Pool::Streams, json!({"pool_percent": 80})),
        (Pool::QueueMemory, json!({"pool_percent": 1})),
        (Pool::TransactionalIds, json!({})),
        (Pool::IdempotentProducers, json!({})),
        (Pool::ResponseMemory, json!({})),
        (Pool::Metadata, json!({"pool_percent": 1})),
        (Pool::DeadLetterWriters, json!({"partitions": 1})),
        // This comes last, because brokers free the memory only some time after the row ends.
        (Pool::RequestMemory, json!({"pool_percent": 80})),
    ])
    .await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs thousands of groups, connections and publishes: see tests/README.md"]
async fn a_tenant_that_exhausts_a_large_pool_does_not_disturb_another() {
    exhaust_in_turn(vec![
        (Pool::WaitingWorkers, json!({"pool_percent": 80})),
        (Pool::DelayedPublishes, json!({"pool_percent": 1})),
        (Pool::IdempotencyKeys, json!({})),
        (Pool::LagSeries, json!({})),
        (Pool::KafkaMembers, json!({})),
        (Pool::Grants, json!({})),
    ])
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_tenant_without_a_quota_can_open_four_fifths_of_the_streams() {
    let _alone = alone().await;
    let cluster = start_cluster().await;
    let team = Team::create(&cluster, 1, json!({})).await;

    let mut streams = Vec::new();
    for _ in 0..(STREAMS_MAX * 4).div_ceil(5) {
        streams.push(open_stream(&team).await);
    }

    assert!(streams.iter().all(|stream| stream.status() == 200));
    assert_eq!(open_stream(&team).await.status(), 503);
}

async fn start_cluster() -> Arc<Cluster> {
    let mut settings = settings();
    let streams = ("PUBSUB_MAX_STREAMS".to_owned(), STREAMS_MAX.to_string());
    settings.environment.push(streams);
    Arc::new(Cluster::ready(settings).await)
}

/// For each row, creates a tenant with the row's quotas, and has it exhaust the pool. Then checks
/// that every pool has its metrics.
async fn exhaust_in_turn(rows: Vec<(Pool, Value)>) {
    let _alone = alone().await;
    let cluster = start_cluster().await;
    let neighbor = Team::create(&cluster, 1, json!({})).await;
    let window = json!({"dedup_window_ms": 3_600_000});
    let altered = neighbor.json(1, "PATCH /admin/topics/TOPIC", &window).await;
    altered.expect(200);
    publish_with_key(&neighbor).await;

    for (round, (pool, quotas)) in (0..).zip(rows) {
        eprintln!("exhausting {pool:?}");
        let greedy = Team::create(&cluster, 1, quotas).await;
        let _held = exhaust(pool, &greedy, &neighbor).await;

        let group = work_as_usual(&neighbor, round).await;
        back_up(&neighbor, round, &group).await;
        if matches!(pool, Pool::LagSeries) {
            let series = format!("pubsub_group_lag{{group=\"{group}\"");
            await_metric(&neighbor, &series, 1).await;
        }
    }

    for pool in pubsub_core::pool::Pool::ALL {
        let series = format!("pubsub_pool_limit{{pool=\"{}\"}}", pool.name());
        await_metric(&neighbor, &series, 1).await;
    }
}

/// Has `team` exhaust a pool or its share of it, and checks that it did. If the cluster has several
/// instances of the pool, this is one that `neighbor` uses.
async fn exhaust(pool: Pool, team: &Team, neighbor: &Team) -> Held {
    let mut held = Held::default();
    let new_name = || format!("{}.{}", team.name, unique("leaked"));
    match pool {
        Pool::StoredBytes => {
            team.publish(1, LARGE).await.expect(200);
            await_status(507, async || team.publish(1, 1).await).await;
        }
        Pool::Partitions => {
            let topic = json!({"name": new_name()});
            let refused = team.json(1, "POST /admin/topics", &topic).await;
            refused.expect_problem(507, "QUOTA_EXCEEDED");
        }
        Pool::Groups => {
            await_status(507, async || create(team, &new_name()).await).await;
        }
        Pool::Consumers => {
            team.publish(1, 1).await.expect(200);
            await_status(507, async || {
                let commit = json!({"topic": team.topic, "consumer_id": new_name(), "offset": 0});
                team.json(1, "POST /commit", &commit).await
            })
            .await;
        }
        Pool::PublishRate => {
            team.publish(1, LARGE).await.expect(200);
            team.publish(1, 1).await.expect_problem(429, "RATE_LIMITED");
        }
        Pool::Connections => {
            held.streams.push(open_stream(team).await);
            assert_eq!(open_stream(team).await.status(), 429);
        }
        Pool::Streams => {
            let mut stream = open_stream(team).await;
            while stream.status() == 200 && held.streams.len() < STREAMS_MAX {
                held.streams.push(stream);
                stream = open_stream(team).await;
            }
            assert_eq!(stream.status(), 503);
            await_metric(team, "pubsub_pool_usage{pool=\"record_streams\"}", 190).await;
        }
        Pool::LagSeries => {
            // Each leaked group lags more than the neighbor's.
            for _ in 0..20 {
                team.publish(1, 1).await.expect(200);
            }
            futures::stream::iter(0..5_000)
                .for_each_concurrent(32, |_| async {
                    create(team, &new_name()).await.expect(200);
                })
                .await;
        }
        Pool::WaitingWorkers => {
            let group = of_one_coordinator(team, "idle").next().unwrap();
            for _ in 0..INBOX_MAX + 100 {
                held.workers
                    .spawn(take_forever(team.clone(), group.clone()));
            }
            await_metric(team, "pubsub_pool_usage{pool=\"waiting_workers\"}", 3_000).await;
        }
        Pool::Metadata => exhaust::metadata(team).await,
        Pool::QueueMemory => exhaust::queue_memory(team).await,
        Pool::DelayedPublishes => exhaust::delayed_publishes(team, neighbor).await,
        Pool::TransactionalIds => exhaust::transactional_ids(team, neighbor).await,
        Pool::IdempotencyKeys => exhaust::idempotency_keys(team).await,
        Pool::IdempotentProducers => exhaust::idempotent_producers(team).await,
        Pool::RequestMemory => held.sockets = exhaust::request_memory(team).await,
        Pool::ResponseMemory => held.sockets = exhaust::response_memory(team).await,
        Pool::DeadLetterWriters => exhaust::dead_letter_writers(team).await,
        Pool::KafkaMembers => exhaust::kafka_members(team, neighbor).await,
        Pool::Grants => exhaust::grants(team).await,
    }
    held
}

async fn open_stream(team: &Team) -> reqwest::Response {
    let url = format!("{}/topics/{}/stream", team.cluster.url(1), team.topic);
    let content = Content::default().with("Authorization", &format!("Bearer {}", team.token));
    Http::new().stream(&url, content).await.unwrap()
}

async fn take_forever(team: Team, group: String) {
    let take = json!({"topic": team.topic, "group_id": group, "timeout_ms": 20_000});
    loop {
        team.json(1, "POST /take", &take).await;
    }
}

/// Waits until some broker reports at least `least` for a series whose name starts with `series`.
async fn await_metric(team: &Team, series: &str, least: u64) {
    let administrator = team.administrator();
    eventually(series, WAIT_MAX, async || {
        let mut highest = 0;
        for via in team.cluster.ids() {
            let text = get(&administrator, via, "/metrics").await.text();
            for line in text.lines().filter(|line| line.starts_with(series)) {
                highest = line
                    .rsplit(' ')
                    .next()
                    .unwrap()
                    .parse::<u64>()?
                    .max(highest);
            }
        }
        ensure!(highest >= least, "it is {highest}");
        Ok(())
    })
    .await;
}

/// Publishes the same record with the same idempotency key each time.
async fn publish_with_key(team: &Team) -> Value {
    let content = Content::json(r#"{"value": 1}"#).with("Idempotency-Key", "first");
    let published = team.send(1, "POST /topics/TOPIC/publish", content).await;
    published.expect(200)
}

/// Publishes, consumes, and dead-letters a job in a new group. Returns that group, whose
/// coordinator is the one that the other tenant's workers use.
async fn work_as_usual(team: &Team, round: u64) -> String {
    assert_eq!(publish_with_key(team).await["duplicate"], true);
    // These requests need the memory for large ones.
    for _ in 0..2 {
        team.publish(1, LARGE / 5).await.expect(200);
    }
    let delayed = "POST /topics/TOPIC/publish?delay_ms=3600000";
    team.json(1, delayed, &json!({"value": 1}))
        .await
        .expect(202);

    let offset = 1 + 2 * round;
    let path = format!("/topics/TOPIC/records?from={offset}&wait_ms=10000");
    let read = get(team, 1, &path).await.expect(200);
    assert_eq!(read["records"][0]["offset"], offset);
    assert_eq!(open_stream(team).await.status(), 200);

    let group = of_one_coordinator(team, &format!("round{round}-"))
        .next()
        .unwrap();
    let (_, unprefixed) = group.split_once('.').unwrap();
    fail_job(team, &team.topic, unprefixed).await;
    await_dead_letter(team, &group).await;
    group
}

/// Runs `pubsub backup` with the team's token. Checks that the backup has the records and delayed
/// records of all rounds so far, and the progress of `group`.
async fn back_up(team: &Team, round: u64, group: &str) {
    let directory = tempfile::tempdir_in(team.cluster.dir()).unwrap();
    let backup = directory.path().join("backup");
    let mut command = tokio::process::Command::new(binary("pubsub"));
    command
        .arg("backup")
        .arg(&backup)
        .args(["--topic", "*"])
        .env("PUBSUB_BROKERS", team.cluster.url(1))
        .env("PUBSUB_TOKEN", &team.token)
        .stdin(Stdio::null())
        .kill_on_drop(true);
    let finished = tokio::time::timeout(scaled(2 * WAIT_MAX), command.output()).await;
    let output = finished.expect("the backup finishes").unwrap();
    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{errors}");

    let mut envelopes = std::fs::read_dir(backup.join("backups")).unwrap();
    let envelope = std::fs::read(envelopes.next().unwrap().unwrap().path()).unwrap();
    let envelope: Value = serde_json::from_slice(&envelope).unwrap();
    let manifest = &envelope["content"];
    let mut topics = manifest["topics"].as_array().unwrap().iter();
    let topic = topics.find(|topic| topic["name"] == team.topic).unwrap();
    assert_eq!(topic["logs"][0]["end"], 3 + 2 * round, "{topic}");
    assert_eq!(topic["delayed_records"], 1 + round, "{topic}");

    let chunks = topic["progress"]["chunks"].as_array().unwrap();
    let has_group = chunks.iter().any(|chunk| {
        let lines =
            std::fs::read_to_string(backup.join("data").join(chunk["object"].as_str().unwrap()));
        lines.unwrap().contains(group)
    });
    assert!(has_group, "{group} is not in the backup");
}
