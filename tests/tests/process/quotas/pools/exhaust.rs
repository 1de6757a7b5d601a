//! How a tenant exhausts the pools that take more than a few requests. Each function also checks
//! that the pool, or the tenant's share of it, is exhausted.

use super::super::dead_letters::{fail_job, work};
use super::super::groups::of_one_coordinator;
use super::super::replicas::{Placement, kafka_create};
use super::super::{WAIT_MAX, await_status, get};
use super::await_metric;
use anyhow::ensure;
use futures::StreamExt;
use futures::future::join_all;
use pubsub_core::access::GRANTS_MAX;
use pubsub_core::delay::partition_of;
use pubsub_core::group::transactions::TENANT_IDS_MAX;
use pubsub_core::ids::{TopicId, TopicPartition};
use pubsub_core::kafka::Api;
use pubsub_core::kafka::codec::{Reader, Writer};
use pubsub_core::limits::{
    BODIES_BYTES_MAX, BODY_BYTES_MAX, DEDUP_BYTES_MAX, DELAY_WAITING_MAX, GROUP_SESSION_MS_MAX,
    LARGE_RECORD_BYTES_MAX, METADATA_BYTES_MAX, PRODUCERS_MAX, WORK_SHARED_WEIGHT_MAX,
};
use pubsub_core::wire::client::partition_of_key;
use pubsub_tests::cluster::await_condition::eventually;
use pubsub_tests::http::Content;
use pubsub_tests::kafka::Connection;
use pubsub_tests::kafka::batch::{Producer, Record, encode};
use pubsub_tests::kafka::client::Client;
use pubsub_tests::kafka::transactions::{Transactor, Version};
use pubsub_tests::quotas::Team;
use serde_json::{Value, json};
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;

const INVALID_PRODUCER_ID_MAPPING: i16 = 49;
const PRODUCE: i16 = 0;

/// Creates topics with large owner fields. The team's share must be 1 %.
pub(super) async fn metadata(team: &Team) {
    const NOTE_BYTES: usize = 4_000;
    let owner = json!({"note": "x".repeat(NOTE_BYTES)});

    for number in 0..=METADATA_BYTES_MAX / 100 / NOTE_BYTES {
        let topic = json!({"name": format!("{}.{number}", team.name), "rf": 1, "owner": owner});
        let answer = team.json(1, "POST /admin/topics", &topic).await;
        if answer.status != 200 {
            let problem = answer.expect_problem(409, "CONFLICT");
            let detail = problem["detail"].to_string();
            assert!(detail.contains("pool_percent"), "{detail}");
            return;
        }
    }
    panic!("the tenant has more than its share of the metadata");
}

/// Makes a queue track jobs that all wait for the first two. The team's share must be 1 %.
pub(super) async fn queue_memory(team: &Team) {
    // Consecutive records of one key would need almost no memory.
    let record = |index: usize| json!({"key": (index % 2).to_string(), "value": 1});
    let body = json!({"records": Vec::from_iter((0..10_000).map(record))});
    for _ in 0..(WORK_SHARED_WEIGHT_MAX / 60).div_ceil(10_000) {
        let published = team.json(1, "POST /topics/TOPIC/publish", &body).await;
        published.expect(200);
    }

    let group = of_one_coordinator(team, "blocked").next().unwrap();
    let take = json!({"topic": team.topic, "group_id": group, "max_records": 1, "timeout_ms": 200});
    eventually("the queue is out of memory", WAIT_MAX, async || {
        let taken = team.json(1, "POST /take", &take).await.expect(200);
        ensure!(taken["blocked"]["cause"] == "coordinator_memory", "{taken}");
        Ok(())
    })
    .await;
}

/// Fills the internal partition that holds the neighbor's delayed records. The team's share must be
/// 1 %.
pub(super) async fn delayed_publishes(team: &Team, neighbor: &Team) {
    const SHARE: usize = DELAY_WAITING_MAX / 100;
    let internal = |topic, partition| partition_of(TopicPartition { topic, partition });
    let shared = internal(topic_id(neighbor).await, 0);
    let own = topic_id(team).await;
    let partition = (0..1_000).find(|it| internal(own, *it) == shared).unwrap();
    alter(team, &team.topic, json!({"partitions": partition + 1})).await;

    let operation = format!("POST /topics/TOPIC/publish?delay_ms=3600000&partition={partition}");
    let record = json!({"value": 1});
    futures::stream::iter(0..SHARE)
        .for_each_concurrent(32, |_| async {
            team.json(1, &operation, &record).await.expect(202);
        })
        .await;

    let series = "pubsub_pool_usage{pool=\"delayed_publishes\"}";
    await_metric(team, series, SHARE as u64).await;
    await_status(503, async || team.json(1, &operation, &record).await).await;
}

async fn topic_id(team: &Team) -> TopicId {
    let mut described = get(team, 1, "/admin/topics/TOPIC").await.expect(200);
    serde_json::from_value(described["id"].take()).unwrap()
}

async fn alter(team: &Team, topic: &str, settings: Value) {
    let operation = format!("PATCH /admin/topics/{topic}");
    team.json(1, &operation, &settings).await.expect(200);
}

/// Exceeds the team's share of one coordinator's ids, and checks that only the team loses ids.
pub(super) async fn transactional_ids(team: &Team, neighbor: &Team) {
    let ids = |team: &Team, stem: &str, count: usize| -> Vec<String> {
        of_one_coordinator(team, stem).take(count).collect()
    };

    let mut oldest = start_producers(team, &ids(team, "oldest", 1)).await;
    let mut other = start_producers(neighbor, &ids(neighbor, "first", 1)).await;

    let leaked = ids(team, "leaked", TENANT_IDS_MAX);
    join_all(leaked.chunks(50).map(|ids| start_producers(team, ids))).await;

    let expired = oldest.end(false).await.unwrap();
    assert_eq!(expired, INVALID_PRODUCER_ID_MAPPING);
    assert_eq!(other.end(false).await.unwrap(), 0);
}

/// Starts a producer with each id, and returns the last one.
async fn start_producers(team: &Team, ids: &[String]) -> Transactor {
    let client = Client::new(team.cluster.place(1).kafka, Some(&team.token));
    let mut producer = Transactor::new(client, "", Version::Two);
    for id in ids {
        producer = Transactor::new(producer.client, id, Version::Two);
        assert_eq!(producer.start(60_000).await.unwrap(), 0, "{id}");
    }
    producer
}

/// Fills the memory of broker 1. A key counts once for each partition that its request writes to,
/// so each request writes to many partitions of that broker.
pub(super) async fn idempotency_keys(team: &Team) {
    const PARTITIONS: u32 = 128;
    // A key that arrives alone takes 512 bytes.
    const REQUESTS: usize = DEDUP_BYTES_MAX / 512 / PARTITIONS as usize + 20;

    let topic = format!("{}.wide", team.name);
    let brokers: &[i32] = &[1];
    let assigned = [brokers; PARTITIONS as usize];
    let placement = Placement::Assigned(&assigned);
    let (code, message) = kafka_create(&team.administrator(), &topic, placement).await;
    assert_eq!(code, 0, "{message}");
    let settings = json!({"partitioner": "crc32c", "dedup_window_ms": 3_600_000});
    alter(team, &topic, settings).await;

    let record_for = |partition: u32| {
        let mut keys = (0..u32::MAX).map(|number| number.to_string());
        let key = keys.find(|key| partition_of_key(key.as_bytes(), PARTITIONS) == partition);
        json!({"key": key.unwrap(), "value": 1})
    };
    let records: Vec<Value> = (0..PARTITIONS).map(record_for).collect();
    let body = json!({"records": records}).to_string();
    let operation = format!("POST /topics/{topic}/publish?timeout_ms=60000");
    for number in 0..REQUESTS {
        let content = Content::json(body.clone()).with("Idempotency-Key", &number.to_string());
        team.send(1, &operation, content).await.expect(200);
    }

    await_metric(team, "pubsub_dedup_evicted_keys_total", 1).await;
}

/// Writes to one partition with more producers than it remembers.
pub(super) async fn idempotent_producers(team: &Team) {
    let first_batch = |id: i64| {
        let producer = Producer {
            id,
            epoch: 0,
            sequence: 0,
        };
        encode(&[Record::of("x")], Some(producer))
    };
    let mut kafka = team.kafka(0).await;

    let ids: Vec<i64> = (100..).take(PRODUCERS_MAX + 50).collect();
    for ids in ids.chunks(30) {
        for id in ids {
            let batch = first_batch(*id);
            let sent = kafka.send_produce(&team.topic, 0, -1, &batch).await;
            sent.unwrap();
        }
        for _ in ids {
            assert_eq!(kafka.produced().await.unwrap().0, 0);
        }
    }

    // The first producer is forgotten, so its repeated batch is stored again.
    let repeated = kafka.produce(&team.topic, 0, &first_batch(ids[0])).await;
    assert_eq!(repeated.unwrap(), (0, i64::try_from(ids.len()).unwrap()));
}

/// Begins Kafka requests of the largest size, and returns their connections without finishing them.
/// The team's share must be 80 %, which has room for all but one of them.
pub(super) async fn request_memory(team: &Team) -> Vec<TcpStream> {
    let address = team.cluster.place(1).kafka;
    let length = u32::try_from(BODY_BYTES_MAX).unwrap();
    let mut sockets = Vec::new();
    for _ in 0..BODIES_BYTES_MAX / BODY_BYTES_MAX {
        let kafka = Connection::authenticated(address, &team.token).await;
        let mut socket = kafka.unwrap().stream;
        socket.write_u32(length).await.unwrap();
        socket.write_i16(PRODUCE).await.unwrap();
        sockets.push(socket);
    }

    let series = "pubsub_pool_usage{pool=\"request_memory\"}";
    await_metric(team, series, (BODIES_BYTES_MAX - BODY_BYTES_MAX) as u64).await;

    // HTTP bodies count toward the same share. This one would fit in the pool.
    let refused = team.publish(1, BODY_BYTES_MAX / 2).await;
    refused.expect_problem(503, "OVERLOADED");
    sockets
}

/// Requests a record that is larger than a socket's buffers many times, and returns the connections
/// without reading the responses.
pub(super) async fn response_memory(team: &Team) -> Vec<TcpStream> {
    let settings = json!({"max_record_bytes": LARGE_RECORD_BYTES_MAX});
    alter(team, &team.topic, settings).await;
    let value = vec![b'x'; LARGE_RECORD_BYTES_MAX];
    let record = Content::of("application/octet-stream", value);
    let operation = "POST /topics/TOPIC/publish?timeout_ms=60000";
    team.send(1, operation, record).await.expect(200);

    let request = format!(
        "GET /topics/{}/export HTTP/1.1\r\nhost: localhost\r\nauthorization: Bearer {}\r\n\r\n",
        team.topic, team.token
    );
    let address = team.cluster.place(1).http;
    let mut sockets = Vec::new();
    for _ in 0..12 {
        let mut socket = TcpStream::connect(address).await.unwrap();
        socket.write_all(request.as_bytes()).await.unwrap();
        sockets.push(socket);
    }

    // A broker disconnects slow readers only while other reads wait for memory.
    await_metric(team, "pubsub_stalled_connections_closed_total", 1).await;
    sockets
}

/// Fails a job in more queues than a broker has writers. The team's quota on partitions must leave
/// no room for a dead-letter topic, so that brokers keep retrying the dead letters.
pub(super) async fn dead_letter_writers(team: &Team) {
    team.publish(1, 1).await.expect(200);

    let mut last = String::new();
    for group in of_one_coordinator(team, "failing").take(40) {
        let (_, unprefixed) = group.split_once('.').unwrap();
        last = fail_job(team, &team.topic, unprefixed).await;
    }

    eventually("the dead letter cannot be written", WAIT_MAX, async || {
        let work = work(team, &last).await;
        ensure!(work["dead_letter_error"].is_string(), "{work}");
        Ok(())
    })
    .await;
}

/// Leaks more members than broker 1 remembers, and checks that a member of the neighbor stays in
/// its group, although its session ends sooner than theirs.
pub(super) async fn kafka_members(team: &Team, neighbor: &Team) {
    const MEMBERS: usize = 50_100;
    const PIPELINED: usize = 30;
    let address = team.cluster.place(1).kafka;

    // Members of a missing topic are known to this broker only, so they join quickly.
    let missing = format!("{}.missing", team.name);
    let session_ms = i32::try_from(GROUP_SESSION_MS_MAX).unwrap();
    let kafka = Connection::authenticated(address, &team.token).await;
    let mut kafka = kafka.unwrap();
    for first in (0..MEMBERS).step_by(PIPELINED) {
        for number in first..first + PIPELINED {
            let group = format!("{}.{number}", team.name);
            send_join(&mut kafka, &group, &missing, session_ms).await;
        }
        for _ in 0..PIPELINED {
            receive_generation(&mut kafka).await;
        }
    }
    await_metric(team, "pubsub_pool_usage{pool=\"kafka_members\"}", 49_000).await;

    let group = format!("{}.kafka", neighbor.name);
    let kafka = Connection::authenticated(address, &neighbor.token).await;
    let mut kafka = kafka.unwrap();
    send_join(&mut kafka, &group, &neighbor.topic, 60_000).await;
    let generation = receive_generation(&mut kafka).await;
    let heartbeat = kafka.call(Api::Heartbeat, 0, |to| {
        to.string(&group).i32(generation).string("member")
    });
    let response = heartbeat.await.unwrap();
    assert_eq!(Reader::new(&response, false).i16(), Ok(0));
}

async fn send_join(kafka: &mut Connection, group: &str, topic: &str, session_ms: i32) {
    let mut subscription = Writer::bare();
    subscription.i16(0).i32(1).string(topic).i32(-1);
    let subscription = [subscription.into_bytes()];

    let sent = kafka.send(Api::JoinGroup, 0, |to| {
        to.string(group).i32(session_ms).string("member");
        to.string("consumer").i32(1).string("range");
        to.bytes(&subscription)
    });
    sent.await.unwrap();
}

async fn receive_generation(kafka: &mut Connection) -> i32 {
    let response = kafka.receive().await.unwrap();
    let mut from = Reader::new(&response, false);
    assert_eq!(from.i16(), Ok(0));
    from.i32().unwrap()
}

/// Has an administrator fill the cluster with grants for the team, which cannot create any itself.
pub(super) async fn grants(team: &Team) {
    let accounts = [format!("{}/app", team.name)];
    let grant = json!({"service_accounts": accounts, "topics": [team.topic], "allow": ["read"]});
    let route = |number: usize| format!("PUT /admin/grants/{}-{number}", team.name);
    assert_eq!(team.json(1, &route(0), &grant).await.status, 403);

    let administrator = team.administrator();
    let routes: Vec<String> = (0..GRANTS_MAX).map(route).collect();
    for routes in routes.chunks(32) {
        let sent = routes.iter().map(|it| administrator.json(1, it, &grant));
        for answer in join_all(sent).await {
            answer.expect(200);
        }
    }

    let refused = administrator.json(1, &route(GRANTS_MAX), &grant).await;
    assert_eq!(refused.status, 422, "{refused}");

    eventually("health names the pool", WAIT_MAX, async || {
        let health = get(&administrator, 2, "/healthz/cluster").await.expect(200);
        let is_named = health["warnings"]
            .to_string()
            .contains("grants is at 100 %");
        ensure!(is_named && health["status"] == "degraded", "{health}");
        Ok(())
    })
    .await;
}
