//! How transactions appear in the HTTP API: in polls, streams, work queues, committed offsets and
//! lag.

use super::{CLUSTER, Log, MIXED, WAIT_MAX, offsets};
use anyhow::ensure;
use pubsub_core::record::Batch;
use pubsub_core::wire::client::{BATCH_MEDIA_TYPE, NDJSON};
use pubsub_tests::cluster::await_condition::eventually;
use pubsub_tests::cluster::topic::unique;
use pubsub_tests::http::{Answer, Content, Http};
use pubsub_tests::kafka::batch::Record;
use pubsub_tests::sse::EventStream;
use serde_json::{Value, json};

impl Log {
    async fn get_as(&self, via: u32, path: &str, media: &str) -> Answer {
        let response = Http::new()
            .send(
                "GET",
                &self.topic.url(via, path),
                Content::default().with("accept", media),
            )
            .await;
        response
            .inspect(|response| assert_eq!(response.status, 200, "{response}"))
            .unwrap()
    }

    /// Requests `path` in the binary batch format, and returns the offsets of the records in the
    /// response.
    pub(super) async fn in_batches(&self, via: u32, path: &str) -> Vec<u64> {
        let mut rest = self.get_as(via, path, BATCH_MEDIA_TYPE).await.body;
        let mut all = Vec::new();
        while !rest.is_empty() {
            let batch = Batch::decode(rest.clone()).unwrap();
            assert_eq!(batch.transaction(), None);
            all.extend(
                batch
                    .dense()
                    .unwrap()
                    .iter()
                    .flat_map(Batch::records)
                    .map(|record| record.offset),
            );
            rest = rest.split_off(batch.bytes().len());
        }
        all
    }

    async fn post(&self, path: &str, mut body: Value) -> Value {
        body["topic"] = json!(self.topic.name);
        Http::new()
            .post_json(&format!("{}{path}", self.cluster.url(1)), &body)
            .await
            .unwrap()
            .expect(200)
    }

    /// Takes jobs from the work queue of `group`, and asserts that the response contains at least
    /// one.
    async fn take(&self, group: &str) -> Value {
        let taken = self
            .post(
                "/take",
                json!({"group_id": group, "max_records": 100, "timeout_ms": 20_000}),
            )
            .await;
        assert!(!offsets(&taken).is_empty(), "{taken}");
        taken
    }

    pub(super) async fn group(&self, via: u32, group: &str) -> Value {
        Http::new()
            .get(&format!("{}/groups/{group}", self.cluster.url(via)))
            .await
            .unwrap()
            .expect(200)
    }

    async fn await_exported_lag(&self, group: &str, lag: u64) {
        eventually("the lag is exported", WAIT_MAX, async || {
            let mut found = Vec::new();
            for url in self.cluster.urls() {
                let text = Http::new().get(&format!("{url}/metrics")).await?.text();
                let name = format!("pubsub_group_lag{{group=\"{group}\",");
                let lines = text.lines().filter(|line| line.starts_with(&name));
                found.extend(lines.map(|line| line.rsplit(' ').next().unwrap().to_owned()));
            }
            ensure!(found == [lag.to_string()], "{found:?}");
            Ok(())
        })
        .await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn every_format_has_only_committed_records_at_a_leader_a_follower_and_a_broker_without_a_replica()
 {
    let log = Log::mixed(&*CLUSTER.get().await, "rf=2").await;
    let mut producer = log.producer().await;
    log.write(&mut producer, 12..13).await;
    assert_eq!(log.topic.publish(1, 13).await, 13);
    for via in log.cluster.ids() {
        for records_max in [1, 2, 100] {
            assert_eq!(log.read(via, records_max).await, MIXED);
        }
        assert_eq!(log.in_batches(via, "records?from=0").await, MIXED);
        let lines = log.get_as(via, "records?from=0", NDJSON).await.text();
        let records: Vec<Value> = lines
            .lines()
            .map(|line| serde_json::from_str(line).unwrap())
            .collect();
        assert_eq!(offsets(&json!({"records": records})), MIXED);
        let polled = log
            .topic
            .poll(via, "from_offset=0&max_records=100")
            .await
            .unwrap()
            .expect(200);
        assert_eq!(
            (offsets(&polled), &polled["lag"]),
            (MIXED.to_vec(), &json!(0))
        );
        let url = format!(
            "{}/admin/topics?ends=true&prefix={}",
            log.cluster.url(via),
            log.topic.name
        );
        let listed = Http::new().get(&url).await.unwrap().expect(200);
        assert_eq!(
            listed["topics"][0]["partitions"][0]["high_watermark"], 9,
            "{listed}"
        );
    }
    // A reader that starts at the current end must get the open transaction's records once it
    // commits.
    log.await_end(9).await;
    let waiting = log
        .cluster
        .ids()
        .into_iter()
        .map(|via| log.page(via, "from=9&wait_ms=25000"));
    let (pages, ()) = tokio::join!(
        futures::future::join_all(waiting),
        log.finish(&mut producer, true, 14)
    );
    for page in pages {
        assert_eq!(offsets(&page), [12, 13]);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_time_within_an_aborted_transaction_starts_at_the_next_committed_record() {
    let log = Log::mixed(&*CLUSTER.get().await, "rf=3").await;
    let all = log.page(1, "from=0").await;
    let time = |index: usize| all["records"][index]["ts_ms"].as_i64().unwrap();
    for ms in [time(0), time(1) + 1, time(4), time(4) + 1] {
        let expected: Vec<u64> = (0..5)
            .filter(|index| time(*index) >= ms)
            .map(|index| MIXED[index])
            .collect();
        assert_eq!(
            offsets(&log.page(2, &format!("from=timestamp:{ms}")).await),
            expected
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stream_gets_a_transaction_when_it_commits_and_reports_no_lag_after_it() {
    let log = Log::mixed(&*CLUSTER.get().await, "rf=3").await;
    let mut producer = log.producer().await;
    log.write(&mut producer, 12..13).await;
    let mut stream = EventStream::open(&log.topic.url(2, "stream?from=0"), "")
        .await
        .unwrap();
    for offset in MIXED {
        assert_eq!(
            stream.next_of("record", WAIT_MAX).await.unwrap().data["offset"],
            offset
        );
    }
    log.finish(&mut producer, false, 13).await;
    log.transact(&mut producer, 14..15, true).await;
    assert_eq!(
        stream.next_of("record", WAIT_MAX).await.unwrap().data["offset"],
        14
    );
    let control = stream.next(WAIT_MAX).await.unwrap().unwrap();
    assert_eq!(
        (control.kind.as_str(), &control.data["lag"]),
        ("control", &json!(0))
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn lag_is_zero_after_the_last_committed_record_and_after_the_last_marker() {
    let log = Log::mixed(&*CLUSTER.get().await, "rf=2").await;
    let groups = [
        (unique("behind"), 7, 1),
        (unique("http"), 8, 0),
        (unique("kafka"), 11, 0),
    ];
    for (group, committed, _) in &groups {
        log.topic
            .commit(3, group, "gone", *committed)
            .await
            .unwrap()
            .expect(200);
    }
    log.topic
        .commit(3, &unique("beyond"), "gone", 12)
        .await
        .unwrap()
        .expect_problem(422, "OFFSET_OUT_OF_RANGE");
    for (group, _, lag) in &groups {
        for via in log.cluster.ids() {
            assert_eq!(log.group(via, group).await["partitions"][0]["lag"], *lag);
        }
        log.await_exported_lag(group, *lag).await;
    }
    let mut producer = log.producer().await;
    log.write(&mut producer, 12..13).await;
    let reset = log
        .post(
            &format!("/groups/{}/reset", groups[0].0),
            json!({"to": "latest"}),
        )
        .await;
    assert_eq!(reset["partitions"][0]["next_offset"], 9);
    log.finish(&mut producer, true, 13).await;
    for (group, ..) in &groups {
        let query = format!("group_id={group}&consumer_id=one&timeout_ms=25000");
        assert_eq!(
            offsets(&log.topic.poll(1, &query).await.unwrap().expect(200)),
            [12]
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn workers_get_only_committed_jobs_and_a_queue_moves_past_the_rest() {
    let log = Log::mixed(&*CLUSTER.get().await, "rf=3").await;
    let group = unique("workers");
    let mut producer = log.producer().await;
    log.write(&mut producer, 12..13).await;
    let mut jobs = Vec::new();
    let mut receipts = Vec::new();
    while jobs.len() < MIXED.len() {
        let taken = log.take(&group).await;
        jobs.extend(offsets(&taken));
        receipts.extend(
            taken["records"]
                .as_array()
                .unwrap()
                .iter()
                .map(|job| job["receipt"].clone()),
        );
    }
    assert_eq!(jobs, MIXED);
    log.post("/ack", json!({"group_id": group, "done": receipts}))
        .await;
    log.await_exported_lag(&group, 0).await;

    let (taken, ()) = tokio::join!(log.take(&group), log.finish(&mut producer, true, 13));
    assert_eq!(offsets(&taken), [12]);
    assert_eq!(
        log.group(1, &group).await["partitions"][0]["lag"],
        1,
        "the marker is not a finished job"
    );
    log.post(
        "/ack",
        json!({"group_id": group, "dead": [taken["records"][0]["receipt"]]}),
    )
    .await;
    eventually(
        "the job is dead-lettered, and the marker passed",
        WAIT_MAX,
        async || {
            let described = log.group(1, &group).await;
            ensure!(described["partitions"][0]["committed"] == 13, "{described}");
            Ok(())
        },
    )
    .await;
    let url = format!(
        "{}/topics/{}.dead/records?from=0&wait_ms=25000",
        log.cluster.url(1),
        log.topic.name
    );
    assert_eq!(
        Http::new().get(&url).await.unwrap().expect(200)["records"][0]["value"],
        12
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn readers_get_past_a_hundred_megabytes_of_aborted_records() {
    let log = Log::create(&*CLUSTER.get().await, "rf=1").await;
    let mut producer = log.producer().await;
    let large = [Record::of(vec![b'x'; 1_000_000])];
    log.transact(&mut producer, 0..1, true).await;
    for marker in [52, 103] {
        for _ in 0..50 {
            assert_eq!(
                producer
                    .produce(&log.topic.name, 0, &large)
                    .await
                    .unwrap()
                    .0,
                0
            );
        }
        log.finish(&mut producer, false, marker).await;
    }
    log.await_end(1).await;
    log.transact(&mut producer, 104..105, true).await;
    for via in log.cluster.ids() {
        for records_max in [1, 1_000] {
            assert_eq!(log.read(via, records_max).await, [0, 104]);
        }
        assert_eq!(log.in_batches(via, "records?from=30").await, [104]);
    }
    let group = unique("workers");
    let mut jobs = Vec::new();
    while jobs.len() < 2 {
        jobs.extend(offsets(&log.take(&group).await));
    }
    assert_eq!(jobs, [0, 104]);
    Http::new()
        .delete(&format!(
            "{}/admin/topics/{}",
            log.cluster.url(1),
            log.topic.name
        ))
        .await
        .unwrap()
        .expect(200);
}
