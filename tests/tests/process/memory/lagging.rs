//! Consumers that lag on many partitions, and request less than a batch at a time.

use super::{HOLDER, RELAY, Setup, fetched, send_fetch};
use pubsub_tests::http::{Content, Http};
use pubsub_tests::kafka::{Connection, batch};
use serde_json::{Value, json};
use std::net::SocketAddr;

const PARTITIONS: usize = 60;
/// The number of records per partition. The test measures how many bytes the broker reads from
/// disk. The records must be large enough in total to dwarf unrelated reads, such as those for
/// SQLite checkpoints and job ages.
const RECORDS: u64 = 500;

/// What a consumer has received.
struct Received {
    /// The next offset of each partition.
    next: [u64; PARTITIONS],
    bytes: usize,
}

impl Received {
    fn new() -> Self {
        Self {
            next: [0; PARTITIONS],
            bytes: 0,
        }
    }

    fn is_complete(&self) -> bool {
        self.next.iter().all(|next| *next == RECORDS)
    }

    fn add(&mut self, record: &Value) {
        let next = &mut self.next[record["partition"].as_u64().unwrap() as usize];
        assert_eq!(record["offset"], *next);
        *next += 1;
    }

    fn add_response(&mut self, response: pubsub_tests::http::Answer) -> Value {
        self.bytes += response.body.len();
        let page = response.expect(200);
        page["records"]
            .as_array()
            .unwrap()
            .iter()
            .for_each(|record| self.add(record));
        page
    }
}

async fn poll(setup: &Setup, via: u32) -> usize {
    let http = Http::new();
    let mut received = Received::new();
    while !received.is_complete() {
        let from: Vec<_> = (0..)
            .zip(received.next)
            .map(|(partition, next)| format!("{partition}:{next}"))
            .collect();
        let url = format!(
            "{}/poll?topic={}&from_offset={}",
            setup.cluster.url(via),
            setup.topic.name,
            from.join(",")
        );
        let page = received.add_response(http.get(&url).await.unwrap());
        let lags: Vec<_> = page["partitions"]
            .as_array()
            .unwrap()
            .iter()
            .map(|at| at["lag"].clone())
            .collect();
        assert_eq!(
            lags,
            received.next.map(|next| RECORDS - next),
            "partitions that were not read have a lag too"
        );
    }
    received.bytes
}

async fn records(setup: &Setup, via: u32) -> usize {
    let http = Http::new();
    let mut received = Received::new();
    for partition in 0..PARTITIONS {
        while let from @ ..RECORDS = received.next[partition] {
            let url = setup.topic.url(
                via,
                &format!("records?partition={partition}&from={from}&max_records=40"),
            );
            received.add_response(http.get(&url).await.unwrap());
        }
    }
    received.bytes
}

async fn stream(setup: &Setup, via: u32) -> usize {
    let mut response = Http::new()
        .open(&setup.topic.url(via, "stream"), "text/event-stream")
        .await
        .unwrap();
    let mut received = Received::new();
    let mut text = String::new();
    while !received.is_complete() {
        let chunk = response.chunk().await.unwrap().unwrap();
        received.bytes += chunk.len();
        text.push_str(std::str::from_utf8(&chunk).unwrap());
        let whole = text.rfind("\n\n").map_or(0, |end| end + 2);
        for event in text[..whole]
            .split("\n\n")
            .filter(|event| event.starts_with("event: record"))
        {
            received.add(&serde_json::from_str(event.split_once("\ndata: ").unwrap().1).unwrap());
        }
        text.drain(..whole);
    }
    received.bytes
}

async fn take(setup: &Setup, via: u32) -> usize {
    let http = Http::new();
    let mut received = Received::new();
    let mut done = Vec::new();
    while !received.is_complete() {
        let take = json!({"topic": setup.topic.name, "group_id": format!("via-{via}"), "max_records": 100, "done": done});
        let taken = received.add_response(
            http.post_json(&format!("{}/take", setup.cluster.url(via)), &take)
                .await
                .unwrap(),
        );
        done = taken["records"]
            .as_array()
            .unwrap()
            .iter()
            .map(|record| record["receipt"].clone())
            .collect();
    }
    received.bytes
}

async fn export(setup: &Setup, via: u32) -> usize {
    let http = Http::new();
    let mut bytes = 0;
    for partition in 0..PARTITIONS {
        let page = http
            .get(
                &setup
                    .topic
                    .url(via, &format!("export?partition={partition}")),
            )
            .await
            .unwrap();
        assert_eq!(page.header("x-pubsub-next-offset"), RECORDS.to_string());
        bytes += page.body.len();
    }
    bytes
}

async fn kafka(setup: &Setup, address: SocketAddr) -> usize {
    let mut kafka = Connection::open(address).await.unwrap();
    let mut next = [0; PARTITIONS];
    let mut bytes = 0;
    while next.iter().any(|next| *next < RECORDS as i64) {
        send_fetch(&mut kafka, &setup.topic.name, &next, 300 << 10).await;
        for (next, batches) in next
            .iter_mut()
            .zip(fetched(&kafka.receive().await.unwrap()))
        {
            bytes += batches.len();
            *next = batch::decode(batches).unwrap().1.max(*next);
        }
    }
    bytes
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lagging_consumer_costs_at_most_three_times_the_bytes_that_it_receives() {
    let setup = &Setup::new(PARTITIONS as u32, 4, RECORDS as usize / 4, 800).await;
    // Returns the number of bytes that the broker with the replicas has read from files. This
    // includes reads that the operating system served from its page cache.
    let read = || setup.statistic(HOLDER, "io", "rchar:");
    let mut before = read();
    let mut costs = Vec::new();
    let mut note = |consumer: &str, via: u32, received: usize| {
        let after = read();
        costs.push((
            format!("{consumer} at {via}"),
            (after - before) as f64 / received as f64,
        ));
        before = after;
    };
    note(
        "Kafka",
        HOLDER,
        kafka(setup, setup.cluster.place(HOLDER).kafka).await,
    );
    for (via, outside) in [HOLDER, RELAY].into_iter().zip(setup.outside) {
        note("Kafka outside", via, kafka(setup, outside).await);
        note("poll", via, poll(setup, via).await);
        note("records", via, records(setup, via).await);
        note("stream", via, stream(setup, via).await);
        note("export", via, export(setup, via).await);
        note("take", via, take(setup, via).await);
    }
    eprintln!("{costs:.1?}");
    assert!(costs.iter().all(|(_, cost)| *cost <= 3.0), "{costs:.1?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn partitions_take_turns_although_their_batches_never_end_with_a_response() {
    let setup = Setup::new(4, 10, 130, 100).await;
    let http = Http::new();
    let mut received = Received::new();
    for _ in 0..12 {
        let from: Vec<_> = (0..4)
            .map(|partition| format!("{partition}:{}", received.next[partition]))
            .collect();
        let url = format!(
            "{}/poll?topic={}&from_offset={}",
            setup.cluster.url(HOLDER),
            setup.topic.name,
            from.join(",")
        );
        let page = received.add_response(http.get(&url).await.unwrap());
        assert_eq!(page["records"].as_array().unwrap().len(), 100);
    }
    assert!(
        received.next[..4].iter().all(|next| *next >= 130),
        "{:?}",
        &received.next[..4]
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_poll_that_does_not_wait_finds_one_record_among_hundreds_of_partitions() {
    let setup = Setup::new(300, 0, 0, 0).await;
    let mut cursors = Vec::new();
    for (via, partition) in [(HOLDER, 299), (RELAY, 150), (RELAY, 0)] {
        let record = Content::json(json!({"value": partition}).to_string());
        setup
            .topic
            .post(HOLDER, &format!("?partition={partition}"), record)
            .await
            .unwrap()
            .expect(200);
        let from = if cursors.is_empty() {
            "0".to_owned()
        } else {
            cursors.join(",")
        };
        let page = setup
            .topic
            .poll(via, &format!("from_offset={from}&timeout_ms=0"))
            .await
            .unwrap()
            .expect(200);
        let values: Vec<_> = page["records"]
            .as_array()
            .unwrap()
            .iter()
            .map(|record| &record["value"])
            .collect();
        assert_eq!(values, [partition]);
        assert_eq!(page["partitions"].as_array().unwrap().len(), 300);
        cursors.push(format!("{partition}:1"));
    }
}
