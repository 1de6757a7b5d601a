//! Clients that request large responses and never read them.

use super::{HOLDER, RELAY, Setup, fetched, send_fetch};
use futures::future::join_all;
use pubsub_core::limits::LARGE_RECORD_BYTES_MAX;
use pubsub_core::wire::client::LARGE_BATCH_MEDIA_TYPE;
use pubsub_tests::cluster::await_condition::scaled;
use pubsub_tests::cluster::shared::alone;
use pubsub_tests::http::{Content, Http};
use pubsub_tests::kafka::{Connection, batch};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use serde_json::json;
use std::net::SocketAddr;
use std::time::{Duration, Instant};
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;

const RECORDS: usize = 800;
const PEAK_MIB_MAX: u64 = 512;

#[derive(Clone, Copy, Debug)]
enum Kind {
    Poll,
    Records,
    Stream,
    Take,
    Export,
    Kafka,
    KafkaOutside,
}

const HTTP: [Kind; 5] = [
    Kind::Poll,
    Kind::Records,
    Kind::Stream,
    Kind::Take,
    Kind::Export,
];

/// Starts brokers with 8 MiB of records.
async fn setup() -> Setup {
    // Raise the limit on open files. The brokers inherit it.
    let maximum = getrlimit(Resource::Nofile).maximum;
    setrlimit(
        Resource::Nofile,
        Rlimit {
            current: maximum,
            maximum,
        },
    )
    .unwrap();
    Setup::new(1, 8, RECORDS / 8, 10 << 10).await
}

fn kafka_address(setup: &Setup, kind: Kind, via: u32) -> SocketAddr {
    match (kind, via) {
        (Kind::KafkaOutside, _) | (_, RELAY) => setup.outside[via as usize - 1],
        _ => setup.cluster.place(via).kafka,
    }
}

/// Opens a connection, requests 4 MiB of records, and returns the connection without reading the
/// response. A Kafka reader sends two such requests.
async fn slow_reader(setup: &Setup, kind: Kind, via: u32, number: usize) -> TcpStream {
    let topic = &setup.topic.name;
    let (target, body) = match kind {
        Kind::Poll => (
            format!("GET /poll?topic={topic}&max_records=1000&timeout_ms=0"),
            String::new(),
        ),
        Kind::Records => (
            format!("GET /topics/{topic}/records?max_records=1000"),
            String::new(),
        ),
        Kind::Stream => (format!("GET /topics/{topic}/stream"), String::new()),
        Kind::Export => (format!("GET /topics/{topic}/export"), String::new()),
        Kind::Take => {
            let take = json!({"topic": topic, "group_id": format!("g{number}"), "max_records": 400, "timeout_ms": 2_000});
            ("POST /take".to_owned(), take.to_string())
        }
        Kind::Kafka | Kind::KafkaOutside => {
            let mut kafka = Connection::open(kafka_address(setup, kind, via))
                .await
                .unwrap();
            send_fetch(&mut kafka, topic, &[0], 4 << 20).await;
            send_fetch(&mut kafka, topic, &[0], 4 << 20).await;
            return kafka.stream;
        }
    };
    let mut stream = TcpStream::connect(setup.cluster.place(via).http)
        .await
        .unwrap();
    let head = format!(
        "host: localhost\r\ncontent-type: application/json\r\ncontent-length: {}",
        body.len()
    );
    stream
        .write_all(format!("{target} HTTP/1.1\r\n{head}\r\n\r\n{body}").as_bytes())
        .await
        .unwrap();
    stream
}

/// An HTTP consumer and a Kafka consumer that behave normally, that is, they read their responses.
struct Consumers {
    http: Http,
    kafka: Connection,
    /// The duration of the slowest request of either consumer.
    slowest: Duration,
}

impl Consumers {
    async fn connect(setup: &Setup, via: u32) -> Self {
        let kafka = Connection::open(kafka_address(setup, Kind::Kafka, via))
            .await
            .unwrap();
        Self {
            http: Http::new(),
            kafka,
            slowest: Duration::ZERO,
        }
    }

    async fn read_topic(&mut self, setup: &Setup, via: u32) {
        let mut next = 0;
        while next < RECORDS as u64 {
            // Long-poll for 15 seconds, as a consumer does by default. The same timeout limits how
            // long the broker waits for memory to build the response.
            let began = Instant::now();
            let url = setup
                .topic
                .url(via, &format!("records?from={next}&wait_ms=15000"));
            let page = self.http.get(&url).await.unwrap().expect(200);
            self.slowest = self.slowest.max(began.elapsed());
            assert_eq!(page["records"][0]["offset"], next);
            next = page["next_offset"].as_u64().unwrap();
        }
        let mut next = 0;
        let mut progressed = Instant::now();
        while next < RECORDS as i64 {
            let began = Instant::now();
            send_fetch(&mut self.kafka, &setup.topic.name, &[next], 1 << 20).await;
            let batches = fetched(&self.kafka.receive().await.unwrap()).remove(0);
            self.slowest = self.slowest.max(began.elapsed());
            // The response is empty if the broker could not reserve memory in time. Fetch again, as
            // a Kafka consumer would.
            if batches.is_empty() {
                assert!(
                    progressed.elapsed() < scaled(Duration::from_secs(20)),
                    "the Kafka consumer is starved"
                );
                continue;
            }
            progressed = Instant::now();
            let (records, end) = batch::decode(batches).unwrap();
            assert_eq!(records.first().map(|first| first.offset), Some(next));
            next = end;
        }
    }
}

/// Checks that normal consumers are served while many slow readers are connected. The normal
/// consumers read the topic in two phases. In the first phase, the slow readers are still waiting
/// for their responses. In the second phase, every slow reader has an unread response, and the
/// normal consumers use new connections.
async fn flood(kinds: &[Kind], via: u32, readers: usize) {
    let _alone = alone().await;
    let setup = setup().await;
    let mut consumers = Consumers::connect(&setup, via).await;
    consumers.read_topic(&setup, via).await;
    let mut slow = Vec::new();
    let mut rounds = 0;
    let flooding = async {
        for (number, kind) in (0..readers).zip(kinds.iter().cycle()) {
            slow.push(slow_reader(&setup, *kind, via, number).await);
        }
        join_all(slow.iter().map(TcpStream::readable)).await;
    };
    let is_flooded = std::cell::Cell::new(false);
    let flooding = async {
        tokio::time::timeout(scaled(Duration::from_secs(120)), flooding)
            .await
            .expect("every reader gets a response");
        is_flooded.set(true);
    };
    let reading = async {
        while !is_flooded.get() {
            consumers.read_topic(&setup, via).await;
            rounds += 1;
        }
    };
    tokio::join!(flooding, reading);
    let mut newcomers = Consumers::connect(&setup, via).await;
    newcomers.read_topic(&setup, via).await;

    let peaks = [HOLDER, RELAY].map(|id| setup.statistic(id, "status", "VmHWM:") >> 10);
    let slowest = [consumers.slowest, newcomers.slowest];
    let result = format!(
        "{kinds:?} at {via}: peaks of {peaks:?} MiB, {rounds} rounds, slowest requests {slowest:?}"
    );
    eprintln!("{result}");
    assert!(peaks.iter().all(|peak| *peak < PEAK_MIB_MAX), "{result}");
}

#[tokio::test(flavor = "multi_thread")]
async fn many_readers_of_a_large_record_take_bounded_memory() {
    let _alone = alone().await;
    let setup = Setup::new(1, 0, 0, 0).await;
    let http = Http::new();
    let url = format!(
        "{}/admin/topics/{}",
        setup.cluster.url(HOLDER),
        setup.topic.name
    );
    let raise = Content::json(json!({"max_record_bytes": LARGE_RECORD_BYTES_MAX}).to_string());
    http.send("PATCH", &url, raise).await.unwrap().expect(200);
    let record = Content::of(
        "application/octet-stream",
        vec![0xff; LARGE_RECORD_BYTES_MAX],
    );
    setup
        .topic
        .post(HOLDER, "?timeout_ms=60000", record)
        .await
        .unwrap()
        .expect(200);
    let mut slow = Vec::new();
    for (number, kind) in (0..28).zip(
        HTTP.iter()
            .chain(&[Kind::Kafka, Kind::KafkaOutside])
            .cycle(),
    ) {
        slow.push(slow_reader(&setup, *kind, [HOLDER, RELAY][number % 2], number).await);
    }
    // Send 64 concurrent requests that each read a 10 MiB record, 640 MiB in total. The brokers'
    // peak memory use must stay below `PEAK_MIB_MAX`.
    let read = async |number: usize| {
        let url = setup
            .topic
            .url([HOLDER, RELAY][number % 2], "records?wait_ms=55000");
        let accept = Content::default().with("accept", LARGE_BATCH_MEDIA_TYPE);
        let page = http.send("GET", &url, accept).await.unwrap();
        assert!(page.body.len() > LARGE_RECORD_BYTES_MAX, "{page}");
    };
    join_all((0..64).map(read)).await;
    let peaks = [HOLDER, RELAY].map(|id| setup.statistic(id, "status", "VmHWM:") >> 10);
    eprintln!("peaks of {peaks:?} MiB");
    assert!(
        peaks.iter().all(|peak| *peak < PEAK_MIB_MAX),
        "peaks of {peaks:?} MiB"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn slow_http_readers_of_a_local_replica_take_bounded_memory_and_starve_nobody() {
    flood(&HTTP, HOLDER, 250).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn slow_http_readers_of_a_remote_replica_take_bounded_memory_and_starve_nobody() {
    flood(&HTTP, RELAY, 250).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn slow_kafka_readers_of_a_local_replica_take_bounded_memory_and_starve_nobody() {
    flood(&[Kind::Kafka, Kind::KafkaOutside], HOLDER, 200).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn slow_kafka_readers_of_a_remote_replica_take_bounded_memory_and_starve_nobody() {
    flood(&[Kind::KafkaOutside], RELAY, 200).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "takes minutes: make suite SUITE=slow-readers"]
async fn four_thousand_slow_readers_of_any_kind_leave_a_broker_below_512_mib() {
    flood(&[Kind::Kafka], HOLDER, 4_000).await;
    for kind in HTTP.into_iter().chain([Kind::KafkaOutside]) {
        for via in [HOLDER, RELAY] {
            flood(&[kind], via, 4_000).await;
        }
    }
}
