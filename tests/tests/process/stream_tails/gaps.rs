//! A stream that may have missed records says so (F3).

use super::*;
use futures::future::join_all;
use pubsub_tests::cluster::ids_of;
use std::sync::Arc;

/// Checks that a gap comes before any record. Returns the client's id at that moment.
async fn expect_gap(stream: &mut EventStream, reason: &str) -> String {
    loop {
        let event = stream.next(scaled(TIMEOUT)).await.unwrap().unwrap();
        if !["start", "control"].contains(&&*event.kind) {
            assert_eq!(
                (&*event.kind, &event.data["reason"]),
                ("gap", &json!(reason))
            );
            return event.id;
        }
    }
}

async fn id_at_end(it: &Fixture) -> String {
    it.read("last=1").await["last_event_id"]
        .as_str()
        .unwrap()
        .to_owned()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_purge_is_a_gap_only_for_a_stream_that_had_not_passed_it() {
    for has_tail in [false, true] {
        let it = Fixture::new(1).await;
        let _other = if has_tail {
            Some(it.open_at_tail("").await)
        } else {
            None
        };
        it.publish(vec![json!({"key": "ann", "value": 1}); 10])
            .await;
        it.administer(
            "POST",
            "/purge",
            json!({"partition": 0, "before_offset": 6}),
        )
        .await;

        for query in ["", "key=ann", "consumer_id=c"] {
            let mut stream = it.open(query, "0:4").await;
            let id = expect_gap(&mut stream, "deleted").await;
            assert_eq!(next_offset(&id, 0), Some(5));
            expect_offsets(&mut stream, 6..10).await;
        }
        for id in ["", "0:5"] {
            let first = it.open("", id).await.next(scaled(TIMEOUT)).await;
            assert_ne!(first.unwrap().unwrap().kind, "gap");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_id_past_the_end_is_a_gap_and_skips_no_new_record() {
    let it = Fixture::new(1).await;
    let _other = it.open_at_tail("").await;
    it.topic.publish(1, "old").await;

    let mut stream = it.open("", "0:41").await;
    expect_gap(&mut stream, "truncated").await;
    it.topic.publish(1, "new").await;
    expect_offsets(&mut stream, [1]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_id_of_another_topic_is_a_gap() {
    let foreign = id_at_end(&Fixture::new(1).await).await;
    let it = Fixture::new(1).await;
    it.publish(vec![json!({"value": 1}); 5]).await;

    for (query, first) in [("from=latest", 0), ("last=2", 3)] {
        let mut stream = it.open(query, &foreign).await;
        assert_eq!(expect_gap(&mut stream, "replaced").await, foreign);
        expect_offsets(&mut stream, first..5).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_expired_tombstone_is_a_gap() {
    let it = Fixture::new(1).await;
    it.publish(vec![json!({"key": "ann", "value": 1})]).await;
    let id = id_at_end(&it).await;
    delete_and_expire(&it).await;
    expect_gap(&mut it.open("", &id).await, "compacted").await;

    it.administer("PATCH", "", json!({"compact": false})).await;
    it.await_metric("stream_tails", 0).await;
    let _other = it.open_at_tail("from=latest").await;
    expect_gap(&mut it.open("", &id).await, "compacted").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_poll_learns_of_an_expired_tombstone_unless_its_reader_is_new() {
    let it = Fixture::new(1).await;
    let name = &it.topic.name;
    let send = async |path: String, body: Option<Value>| {
        let url = format!("{}/{path}", it.cluster.url(1));
        let http = Http::new();
        let answer = match body {
            Some(body) => http.post_json(&url, &body).await,
            None => http.get(&url).await,
        };
        answer.unwrap().expect(200)
    };
    let poll = async |query: String| send(format!("poll?timeout_ms=5000&{query}"), None).await;
    let commit = async |offset: u64| {
        let body = json!({"topic": name, "consumer_id": "away", "offset": offset});
        send("commit".to_owned(), Some(body)).await
    };

    it.publish(vec![json!({"key": "ann", "value": 1})]).await;
    let first = poll(format!("topics={name}")).await;
    let position = first["position"].as_str().unwrap();
    commit(0).await;
    delete_and_expire(&it).await;

    let away = format!("topic={name}&consumer_id=away");
    for query in [away.clone(), format!("topics={name}&position={position}")] {
        let gaps = json!([{"topic": name, "reason": "compacted"}]);
        assert_eq!(poll(query).await["gaps"], gaps);
    }
    let new = poll(format!("topic={name}&consumer_id=new")).await;
    assert_eq!(new["gaps"], Value::Null);

    commit(2).await;
    it.publish(vec![json!({"key": "amy", "value": 1})]).await;
    assert_eq!(poll(away).await["gaps"], Value::Null);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_tombstone_that_expired_under_earlier_settings_is_a_gap() {
    for compact in [true, false] {
        let it = Fixture::new(1).await;
        it.publish(vec![json!({"key": "ann", "value": 1})]).await;
        let id = id_at_end(&it).await;
        let mut stalled = it.open_at_tail("").await;
        stall_streams(&it).await;
        delete_and_expire(&it).await;

        let settings = json!({"compact": compact, "kafka_settings": {"delete.retention.ms": null}});
        it.administer("PATCH", "", settings).await;
        expect_gap(&mut it.open("", &id).await, "compacted").await;
        let gap = stalled.next_of("gap", scaled(TIMEOUT)).await.unwrap();
        assert_eq!(gap.data["reason"], "compacted");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cached_batch_does_not_outlive_the_tombstones_of_its_keys() {
    let it = Fixture::new(1).await;
    let record = |key| json!({"key": key, "value": "x".repeat(10_000)});
    it.publish(["al", "ann", "amy"].map(record).into()).await;
    it.read("partition=0&from=0&max_records=1").await;
    delete_and_expire(&it).await;

    let rest = it.read("partition=0&from=1").await;
    assert_eq!(rest["records"][0]["key"], "amy");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_tail_gives_a_poll_no_key_whose_tombstone_is_gone() {
    let it = Fixture::new(1).await;
    let poll = async |query| it.topic.poll(1, query).await.unwrap().expect(200);
    let crowd = join_all((0..20).map(|_| poll("from_offset=0&key=end&timeout_ms=20000")));
    let late = async {
        it.await_metric("streams_at_tail", 12).await;
        let record = |key| json!({"key": key, "value": 1});
        it.publish(["ann", "amy"].map(record).into()).await;
        delete_and_expire(&it).await;

        let polled = poll("from_offset=0&max_records=1&timeout_ms=1000").await;
        it.publish(vec![record("end")]).await;
        polled
    };

    let (_, polled) = tokio::join!(crowd, late);
    assert_eq!(polled["records"][0]["key"], "amy");
}

#[tokio::test(flavor = "multi_thread")]
async fn control_events_count_what_waits_for_a_transaction() {
    let it = Fixture::new(1).await;
    let name = &it.topic.name;
    let mut stream = it.open_at_tail("").await;
    let producer = Transactor::init(it.cluster.place(1).kafka, name, Version::One);
    let mut producer = producer.await.unwrap();
    producer
        .produce(name, 0, &[Record::of("open")])
        .await
        .unwrap();
    it.topic.publish(1, "plain").await;

    eventually("the stream reports it", TIMEOUT, async || {
        let control = stream.next_of("control", TIMEOUT).await?.data;
        ensure!(control["held_back"] == 2, "{control}");
        Ok(())
    })
    .await;
    producer.abort().await.unwrap();
}

/// Deletes the key `ann`, and waits until its tombstone is gone.
async fn delete_and_expire(it: &Fixture) {
    let tombstone = Record {
        key: Some("ann".into()),
        value: None,
        ..Record::of("")
    };
    it.produce(0, &[tombstone]).await;
    it.publish(vec![json!({"key": "bob", "value": 1})]).await;

    let settings = json!({"compact": true, "kafka_settings": {"delete.retention.ms": "1"}});
    it.administer("PATCH", "", settings).await;
    eventually("the tombstone expires", 3 * TIMEOUT, async || {
        ensure!(it.read("key=ann").await["records"] == json!([]));
        Ok(())
    })
    .await;
}

/// Publishes more to partition 0 than a tail and a connection hold.
async fn stall_streams(it: &Fixture) {
    for key in 0..50 {
        let key = Some(key.to_string().into());
        it.produce(
            0,
            &[Record {
                key,
                ..Record::of("x".repeat(900_000))
            }],
        )
        .await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stalled_stream_learns_of_an_expired_tombstone() {
    let it = Fixture::new(1).await;
    it.publish(vec![json!({"key": "ann", "value": 1})]).await;
    let mut stream = it.open_at_tail("").await;
    stall_streams(&it).await;
    delete_and_expire(&it).await;

    let gap = stream.next_of("gap", scaled(TIMEOUT)).await.unwrap();
    assert_eq!(gap.data["reason"], "compacted");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stalled_stream_learns_of_a_purge_in_a_partition_that_it_never_read() {
    let it = Fixture::new(2).await;
    let _first = it.open_at_tail("key=other").await;
    let mut stream = it.open_at_tail("from=earliest").await;
    stall_streams(&it).await;
    it.produce(1, &[Record::of("1")]).await;
    it.administer("POST", "/purge", json!({"partition": 1}))
        .await;

    let gap = stream.next_of("gap", scaled(TIMEOUT)).await.unwrap();
    assert_eq!(gap.data["reason"], "deleted");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restart_is_no_gap_but_a_restored_volume_is_one_although_the_log_has_grown() {
    let it = Fixture::new(1).await;
    it.topic.publish(1, "kept").await;
    let kept = id_at_end(&it).await;
    restart_with(&it.cluster, Cluster::copy_volume).await;
    it.topic.publish(1, "lost").await;
    let lost = id_at_end(&it).await;
    restart_with(&it.cluster, Cluster::roll_volume_back).await;
    it.publish(vec![json!({"value": "new"}); 2]).await;

    expect_gap(&mut it.open("", &lost).await, "truncated").await;
    let first = it.open("", &kept).await.next(scaled(TIMEOUT)).await;
    assert_ne!(first.unwrap().unwrap().kind, "gap");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restored_volume_is_a_gap_although_its_new_records_were_purged() {
    let it = Fixture::new(1).await;
    restart_with(&it.cluster, Cluster::copy_volume).await;
    it.topic.publish(1, "lost").await;
    let lost = id_at_end(&it).await;
    restart_with(&it.cluster, Cluster::roll_volume_back).await;
    it.topic.publish(1, "missed").await;
    it.administer("POST", "/purge", json!({"partition": 0}))
        .await;

    expect_gap(&mut it.open("", &lost).await, "truncated").await;
    it.topic.publish(1, "new").await;
    expect_gap(&mut it.open("", &lost).await, "truncated").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_partition_that_a_restore_has_undone_is_read_from_its_start_when_it_returns() {
    let it = Fixture::new(1).await;
    let grow = async || {
        it.administer("PATCH", "", json!({"partitions": 2})).await;
        it.produce(1, &[Record::of("1")]).await;
    };
    restart_with(&it.cluster, Cluster::copy_volume).await;
    grow().await;
    let lost = id_at_end(&it).await;
    restart_with(&it.cluster, Cluster::roll_volume_back).await;

    let mut stream = it.open("from=latest", &lost).await;
    expect_gap(&mut stream, "truncated").await;
    grow().await;
    expect_offsets(&mut stream, [0]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_id_stays_in_doubt_while_its_restored_partition_is_unavailable() {
    let _alone = alone().await;
    let cluster = Arc::new(Cluster::ready(Settings::default()).await);
    let topic = Topic::create(&cluster, 1, "doubt", "rf=1&owner_id=1&wait=ready").await;
    let open = async |id: &str| {
        let url = topic.url(2, "stream?format=compact");
        EventStream::open(&url, id).await.unwrap()
    };
    restart_with(&cluster, Cluster::copy_volume).await;
    topic.publish(2, "lost").await;
    let lost = open("").await.next_of("record", scaled(TIMEOUT)).await;
    restart_with(&cluster, Cluster::roll_volume_back).await;

    cluster.kill9(1);
    let mut stream = open(&lost.unwrap().id).await;
    stream.next_of("control", scaled(TIMEOUT)).await.unwrap();
    let id = stream.last_id.clone();
    drop(stream);

    cluster.start_broker(1);
    cluster.wait_ready().await;
    topic.publish(2, "new").await;
    let gap = open(&id).await.next_of("gap", scaled(TIMEOUT)).await;
    assert_eq!(gap.unwrap().data["reason"], "truncated");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_follower_serves_no_record_before_the_gap_that_a_dead_leader_delays() {
    let _alone = alone().await;
    let cluster = Arc::new(Cluster::ready(Settings::default()).await);
    let settings = "rf=2&min_isr=1&owner_id=1&wait=ready";
    let topic = Topic::create(&cluster, 1, "doubt", settings).await;
    let replicas = ids_of(&topic.replicas(1).await.unwrap()["isr"]);
    let outsider = (1..=3).find(|id| !replicas.contains(id)).unwrap();
    let url = topic.url(outsider, "stream?format=compact");

    restart_with(&cluster, Cluster::copy_volume).await;
    topic.publish(outsider, "lost").await;
    let mut stream = EventStream::open(&url, "").await.unwrap();
    let lost = stream.next_of("record", scaled(TIMEOUT)).await.unwrap().id;
    restart_with(&cluster, Cluster::roll_volume_back).await;
    topic.wait_isr(outsider, &replicas).await;
    for value in ["missed", "next", "last"] {
        topic.publish(outsider, value).await;
    }

    cluster.kill9(topic.leader().await);
    let mut resumed = EventStream::open(&url, &lost).await.unwrap();
    expect_gap(&mut resumed, "truncated").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stream_that_waits_to_verify_its_id_ends_when_its_topic_is_deleted() {
    let _alone = alone().await;
    let cluster = Arc::new(Cluster::ready(Settings::default()).await);
    let topic = Topic::create(&cluster, 1, "doubt", "rf=1&owner_id=1&wait=ready").await;
    let url = topic.url(2, "stream?format=compact");
    topic.publish(2, "kept").await;
    let mut stream = EventStream::open(&url, "").await.unwrap();
    let id = stream.next_of("record", scaled(TIMEOUT)).await.unwrap().id;
    restart_with(&cluster, |_, _| Ok(())).await;

    cluster.kill9(1);
    let mut waiting = EventStream::open(&url, &id).await.unwrap();
    waiting.next_of("control", scaled(TIMEOUT)).await.unwrap();
    let delete = format!("{}/admin/topics/{}", cluster.url(2), topic.name);
    eventually("the topic is deleted", TIMEOUT, async || {
        let response = Http::new().delete(&delete).await?;
        ensure!([200, 404].contains(&response.status), "{response}");
        Ok(())
    })
    .await;

    let error = waiting.next_of("error", scaled(TIMEOUT)).await.unwrap();
    assert_eq!(error.data["code"], "TOPIC_NOT_FOUND");
}

/// Changes all volumes while all brokers are stopped.
pub(super) async fn restart_with(
    cluster: &Cluster,
    change: fn(&Cluster, u32) -> anyhow::Result<()>,
) {
    let ids = cluster.ids();
    ids.iter().for_each(|id| cluster.kill9(*id));
    for id in ids {
        change(cluster, id).unwrap();
        cluster.start_broker(id);
    }
    cluster.wait_ready().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_unclean_election_is_a_gap_for_open_and_for_resumed_streams() {
    let _alone = alone().await;
    let cluster = Arc::new(Cluster::ready(Settings::default()).await);
    let settings = "rf=2&min_isr=1&owner_id=1&unclean_election=true&wait=ready";
    let topic = Topic::create(&cluster, 1, "unclean", settings).await;
    let replicas = ids_of(&topic.replicas(1).await.unwrap()["isr"]);
    let behind = replicas.into_iter().find(|id| *id != 1).unwrap();
    let watcher = 5 - behind;

    cluster.kill9(behind);
    topic.wait_isr(watcher, &[1]).await;
    topic.publish(watcher, "lost").await;
    let url = topic.url(watcher, "stream?format=compact");
    let mut open = EventStream::open(&url, "").await.unwrap();
    let id = open.next_of("record", scaled(TIMEOUT)).await.unwrap().id;

    cluster.kill9(1);
    cluster.start_broker(behind);
    let gap = open.next_of("gap", scaled(3 * TIMEOUT)).await.unwrap();
    assert_eq!(gap.data["reason"], "truncated");

    topic.publish(watcher, "new").await;
    let mut resumed = EventStream::open(&url, &id).await.unwrap();
    expect_gap(&mut resumed, "truncated").await;
}
