//! Tests of the quotas that limit a tenant's rates of publishing and reading.

use super::*;
use pubsub_client::Client;
use pubsub_client::credentials::Credentials;
use pubsub_client::record::NewRecord;
use pubsub_client::transport::TransportConfig;
use pubsub_core::access::Subject;
use pubsub_core::kafka::Api;
use pubsub_core::kafka::codec::Reader;
use pubsub_core::record::{BatchBuilder, Compression, ValueKind};
use pubsub_core::wire::client::BATCH_MEDIA_TYPE;
use pubsub_tests::kafka::batch::{Producer, Record, encode};
use pubsub_tests::quotas::{produced, token_of};

const PUBLISH: &str = "publish_bytes_per_second";
const READ: &str = "read_bytes_per_second";
const SLOW: u64 = 100;

async fn await_throttled(team: &Team, quota: &str, requests: u64) {
    eventually("requests are throttled", WAIT_MAX, async || {
        let mut throttled = 0;
        for via in team.cluster.ids() {
            throttled += metric(team, via, "throttled_total", quota).await.unwrap();
        }
        ensure!(throttled >= requests, "{throttled}");
        Ok(())
    })
    .await;
}

async fn high_watermark(team: &Team) -> String {
    get(&team.administrator(), 1, "/topics/TOPIC/records")
        .await
        .header("x-pubsub-high-watermark")
}

#[tokio::test(flavor = "multi_thread")]
async fn a_large_publish_is_admitted_and_then_every_broker_refuses_the_tenant_alone() {
    let cluster = CLUSTER.get().await;
    let (team, other) = tokio::join!(
        Team::create(&cluster, 1, json!({PUBLISH: SLOW})),
        Team::create(&cluster, 1, json!({PUBLISH: SLOW}))
    );
    // A broker uses another broker's first usage report only as a baseline, so earlier usage does
    // not count against the quota. Wait until the brokers have exchanged reports. They have done so
    // once the tenant's stored bytes include all three replicas.
    team.administrator().publish(1, LARGE).await.expect(200);
    team.await_description("all replicas are counted", |described| {
        stored_bytes(described) >= 3 * LARGE
    })
    .await;

    team.publish(1, LARGE).await.expect(200);
    assert_refused(team.publish(1, 4 << 20).await, &team, PUBLISH);
    for via in cluster.ids() {
        // Send empty publishes until this broker responds with 429, which shows that it knows of
        // the tenant's usage on broker 1. The earlier responses reject the empty publish as
        // invalid, so these probes use no quota.
        let probe = async || {
            team.send(via, "POST /topics/TOPIC/publish", Content::json(""))
                .await
        };
        assert_refused(await_status(429, probe).await, &team, PUBLISH);
        for operation in [
            "POST /v1/topics/TOPIC/publish?delay_ms=1000",
            "POST /topics/TOPIC/import",
        ] {
            assert_refused(
                team.json(via, operation, &json!({"value": 1})).await,
                &team,
                PUBLISH,
            );
        }
        get(&team, via, "/topics/TOPIC/records").await.expect(200);
        other.publish(via, 1).await.expect(200);
    }
    assert_eq!(
        team.administrator().publish(1, 1).await.expect(200)["offset"],
        2,
        "nothing refused was stored"
    );
    assert_eq!(metric(&team, 1, "quota", PUBLISH).await, Some(SLOW));
    assert_eq!(metric(&team, 1, "throttled_total", PUBLISH).await, Some(4));
    assert_eq!(metric(&team, 1, "quota", READ).await, None);

    team.set_quotas(json!({})).await;
    team.publish(1, LARGE).await.expect(200);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_caller_without_a_tenant_uses_the_rate_of_the_topic_and_a_member_its_own() {
    let cluster = CLUSTER.get().await;
    let (owner, guest) = tokio::join!(
        Team::create(&cluster, 1, json!({PUBLISH: SLOW})),
        Team::create(&cluster, 1, json!({}))
    );
    let accounts = ["outside/*".to_owned(), format!("{}/*", guest.name)];
    let guest = owner.with_token(guest.token);
    let outsider = owner.with_token(token_of(Subject::ServiceAccount("outside/app".into())));
    outsider
        .publish(1, LARGE)
        .await
        .expect_problem(403, "FORBIDDEN");
    let grant =
        json!({"service_accounts": accounts, "topics": [owner.topic], "allow": ["publish"]});
    owner
        .administrator()
        .json(1, &format!("PUT /admin/grants/{}", owner.name), &grant)
        .await
        .expect(200);

    guest.publish(1, LARGE).await.expect(200);
    outsider.publish(1, LARGE).await.expect(200);
    assert_refused(outsider.publish(1, 1).await, &owner, PUBLISH);
    assert_refused(owner.publish(1, 1).await, &owner, PUBLISH);
    guest.publish(1, 1).await.expect(200);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lookup_counts_against_the_read_rate() {
    let team = Team::create(&*CLUSTER.get().await, 1, json!({READ: SLOW})).await;
    team.administrator()
        .json(1, "PATCH /admin/topics/TOPIC", &json!({"compact": true}))
        .await
        .expect(200);
    let record = json!({"key": "k", "value": "x".repeat(LARGE)});
    team.json(1, "POST /topics/TOPIC/publish", &record)
        .await
        .expect(200);
    await_status(200, async || get(&team, 1, "/topics/TOPIC/keys/k").await).await;
    assert_refused(
        get(&team, 1, "/topics/TOPIC/keys/absent").await,
        &team,
        READ,
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_scan_counts_against_the_read_rate_even_if_nothing_matches() {
    let cluster = CLUSTER.get().await;
    let scans = [
        "/topics/TOPIC/records?key=absent",
        "/poll?topic=TOPIC&from_offset=0&timeout_ms=0&key=absent",
        "/poll?topics=TOPIC*&timeout_ms=0&key=absent",
    ];
    let scenarios = scans.into_iter().map(async |scan| {
        let team = Team::create(&cluster, 1, json!({READ: SLOW})).await;
        team.publish(1, LARGE).await.expect(200);

        let page = get(&team, 1, scan).await.expect(200);
        assert_eq!(page["records"], json!([]), "{scan}");
        assert_refused(get(&team, 1, scan).await, &team, READ);
    });
    futures::future::join_all(scenarios).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_compressed_batch_counts_with_the_size_of_its_records() {
    let cluster = CLUSTER.get().await;
    let team = Team::create(&cluster, 1, json!({PUBLISH: 1_000})).await;
    let mut builder = BatchBuilder::new();
    builder.push(None, b"", ValueKind::Bytes, &vec![0; LARGE]);
    let batch = builder
        .build(0, Default::default(), 0)
        .unwrap()
        .compressed(Compression::Zstd)
        .unwrap();
    assert!(batch.bytes().len() < 1_000);
    team.send(
        2,
        "POST /topics/TOPIC/publish",
        Content::of(BATCH_MEDIA_TYPE, batch.bytes().to_vec()),
    )
    .await
    .expect(200);
    assert_refused(team.publish(2, 1).await, &team, PUBLISH);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_kafka_producer_that_ignores_its_throttle_time_is_held_back_and_loses_nothing() {
    let cluster = CLUSTER.get().await;
    let team = Team::create(&cluster, 1, json!({PUBLISH: SLOW})).await;
    let mut kafka = team.kafka(0).await;
    for (sequence, bytes) in [(0, LARGE), (1, 1), (2, 1)] {
        let batch = encode(
            &[Record::of(vec![b'x'; bytes])],
            Some(Producer {
                id: 7,
                epoch: 0,
                sequence,
            }),
        );
        kafka
            .send_produce(&team.topic, 0, -1, &batch)
            .await
            .unwrap();
    }
    assert_eq!(produced(&mut kafka).await.unwrap(), (0, 0, 20_000));
    // Opening a new connection must not bypass the publish quota. The new connection can still read
    // records, but its produce request is throttled.
    let mut again = team.kafka(0).await;
    assert_eq!(again.records(&team.topic, 0, 0).await.unwrap().len(), 1);
    again
        .send_produce(&team.topic, 0, -1, &encode(&[Record::of("y")], None))
        .await
        .unwrap();
    await_throttled(&team, PUBLISH, 2).await;
    assert_eq!(high_watermark(&team).await, "1");

    team.set_quotas(json!({})).await;
    let second = produced(&mut kafka).await.unwrap();
    let third = produced(&mut kafka).await.unwrap();
    assert!(
        matches!((second, third), ((0, before, 0), (0, after, 0)) if before < after),
        "{second:?} {third:?}"
    );
    assert_eq!(produced(&mut again).await.unwrap().0, 0);
    assert_eq!(high_watermark(&team).await, "4");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_client_publishes_every_record_once_through_a_rate_limit() {
    let cluster = CLUSTER.get().await;
    let team = Team::create(&cluster, 1, json!({PUBLISH: 20_000})).await;
    let config = TransportConfig {
        credentials: Credentials::Token(team.token.clone()),
        ..TransportConfig::default()
    };
    let producer = Client::with_config(&cluster.urls(), config)
        .unwrap()
        .producer(&team.topic);
    for offset in 0..4 {
        let delivery = producer
            .publish(&NewRecord::text(&"x".repeat(21_000)))
            .await
            .unwrap();
        assert_eq!(delivery.placed.offset, offset);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn every_way_of_reading_counts_and_is_refused_but_progress_is_not() {
    let cluster = CLUSTER.get().await;
    let reads = [
        "GET /topics/TOPIC/records?from=0",
        "GET /poll?topic=TOPIC&timeout_ms=5000&from_offset=0",
        "GET /topics/TOPIC/export",
        "POST /take",
    ];
    let scenarios = (0..).zip(reads).map(async |(turn, first)| {
        let team = Team::create(&cluster, 1, json!({READ: SLOW})).await;
        let via = turn % 3 + 1;
        for _ in 0..2 {
            team.publish(1, LARGE).await.expect(200);
        }
        let take =
            json!({"topic": team.topic, "group_id": format!("{}.workers", team.name), "timeout_ms": 20_000});
        let read = async |operation: &str| match operation.starts_with("GET") {
            true => team.send(via, operation, Content::default()).await,
            false => team.json(via, operation, &take).await,
        };
        let admitted = read(first).await;
        assert!(admitted.status == 200 && admitted.body.len() >= LARGE, "{admitted}");
        for operation in reads {
            assert_refused(read(operation).await, &team, READ);
        }
        team.publish(via, 1).await.expect(200);
        let consumer = format!("{}.reader", team.name);
        team.json(via, "POST /commit", &json!({"topic": team.topic, "consumer_id": consumer, "offset": 0}))
            .await
            .expect(200);
        if first == "POST /take" {
            let mut done = take.clone();
            done["done"] = json!([admitted.json()["records"][0]["receipt"]]);
            assert_eq!(team.json(via, first, &done).await.expect(200)["records"], json!([]));
            team.set_quotas(json!({})).await;
            assert_eq!(read(first).await.expect(200)["records"][0]["offset"], 1);
            let group = get(&team, via, &format!("/groups/{}.workers", team.name)).await.text();
            assert!(group.contains("\"committed\":0"), "{group}");
        }
    });
    futures::future::join_all(scenarios).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stream_pauses_over_the_read_rate_and_continues_where_it_was() {
    let cluster = CLUSTER.get().await;
    let team = Team::create(&cluster, 1, json!({READ: SLOW})).await;
    for _ in 0..2 {
        team.publish(1, LARGE).await.expect(200);
    }
    let url = format!("{}/topics/{}/records?from=0", cluster.url(2), team.topic);
    let content = Content::default()
        .with("accept", "text/event-stream")
        .with("authorization", &format!("Bearer {}", team.token));
    let mut stream = pubsub_tests::http::Http::new()
        .stream(&url, content)
        .await
        .unwrap();
    let mut text = String::new();
    let mut records_until = async |end: &str| {
        while !text.contains(end) {
            text += str::from_utf8(&stream.chunk().await.unwrap().unwrap()).unwrap();
        }
        (
            text.matches("event: record").count(),
            text.contains("event: error"),
        )
    };
    // The stream still sends control events while the quota holds its records back.
    assert_eq!(records_until("\"next_offset\":1").await, (1, false));
    team.set_quotas(json!({})).await;
    assert_eq!(records_until("\"offset\":1").await, (2, false));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_kafka_consumer_over_the_read_rate_gets_a_throttle_time_and_no_records() {
    let cluster = CLUSTER.get().await;
    let team = Team::create(&cluster, 1, json!({READ: SLOW})).await;
    for _ in 0..2 {
        team.publish(1, LARGE).await.expect(200);
    }
    let mut kafka = team.kafka(0).await;
    let response = kafka.call(Api::Fetch, 4, |to| {
        to.i32(-1).i32(20_000).i32(1).i32(8 << 20).i8(0);
        to.i32(1)
            .string(&team.topic)
            .i32(1)
            .i32(0)
            .i64(0)
            .i32(8 << 20)
    });
    let response = response.await.unwrap();
    assert_eq!(Reader::new(&response, false).i32().unwrap(), 20_000);
    assert!(
        (LARGE..2 * LARGE).contains(&response.len()),
        "one batch is more than enough"
    );

    let (code, high_watermark, batches) =
        team.kafka(0).await.fetch(&team.topic, 0, 1).await.unwrap();
    assert_eq!((code, high_watermark, batches.len()), (0, 2, 0));
    // The connection `kafka` was throttled earlier, and the broker has stopped reading from it. The
    // broker therefore serves this fetch only after the quotas have been removed.
    let (fetched, ()) = tokio::join!(kafka.fetch(&team.topic, 0, 1), team.set_quotas(json!({})));
    assert!(fetched.unwrap().2.len() > LARGE);
}
