//! Replays recorded requests against the current broker, and compares the responses with the
//! responses that a released version gave.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use pubsub_tests::cluster::await_condition::scaled;
use pubsub_tests::cluster::{Cluster, Settings};
use pubsub_tests::http::{Content, Http};
use serde_json::Value;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime, UNIX_EPOCH};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

/// The request timeout. It is longer than the wait time of any recorded request.
const TIMEOUT: Duration = Duration::from_secs(30);
/// The key with which the fixtures' volumes and backups are encrypted. It is the Base64 encoding of
/// the 32 bytes with the values 0 to 31.
pub(super) const KEY: &str = "AAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8=";

pub(super) fn fixture(path: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("golden/released")
        .join(path)
}

pub(super) fn list(path: &str) -> Vec<Value> {
    let found: Vec<Value> = serde_json::from_slice(&std::fs::read(fixture(path)).unwrap()).unwrap();
    assert!(!found.is_empty(), "{path} is empty");
    found
}

/// Returns the relative paths of all files below a directory.
pub(super) fn files(directory: &Path) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for entry in std::fs::read_dir(directory).unwrap().map(Result::unwrap) {
        let name = PathBuf::from(entry.file_name());
        if entry.path().is_dir() {
            found.extend(files(&entry.path()).iter().map(|file| name.join(file)));
        } else {
            found.push(name);
        }
    }
    found
}

/// Kills a broker, and replaces its data directory with a copy of the fixture `name`.
pub(super) fn replace_volume(cluster: &Cluster, id: u32, name: &str) {
    cluster.kill9(id);
    cluster.wipe(id);

    let data = cluster.place(id).data;
    for file in files(&fixture(name)) {
        let copy = data.join(&file);
        std::fs::create_dir_all(copy.parent().unwrap()).unwrap();
        std::fs::copy(fixture(name).join(file), copy).unwrap();
    }
}

/// Returns the value of `PUBSUB_TEST_WALL_OFFSET_MS` that sets a broker's clock back to
/// `start["clock_ms"]`. That is the time that the fixture recorded for one start of the released
/// broker.
pub(super) fn clock_offset_ms(start: &Value) -> String {
    let now_ms = i64::try_from(
        SystemTime::now()
            .duration_since(UNIX_EPOCH)
            .unwrap()
            .as_millis(),
    )
    .unwrap();
    (start["clock_ms"].as_i64().unwrap() - now_ms).to_string()
}

/// Starts a cluster with one broker and no discovery service. The fixtures were recorded with the
/// same configuration.
pub(super) async fn single_broker() -> Cluster {
    Cluster::ready(Settings {
        brokers: 1,
        voters: vec![1],
        discovery: false,
        ..Settings::default()
    })
    .await
}

/// Compares a recorded JSON response (`then`) with the current response (`now`). Returns a
/// description of each part that is now missing or different. Object members that exist only in
/// `now` are ignored.
fn missing(then: &Value, now: &Value, at: &str) -> Vec<String> {
    match (then, now) {
        (Value::Object(then), Value::Object(_)) => then
            .iter()
            .flat_map(|(name, value)| missing(value, &now[name], &format!("{at}.{name}")))
            .collect(),
        (Value::Array(then), Value::Array(now)) if then.len() == now.len() => then
            .iter()
            .zip(now)
            .flat_map(|(then, now)| missing(then, now, &format!("{at}[]")))
            .collect(),
        _ if then == now => vec![],
        _ => vec![format!("{at} was {then} and is {now}")],
    }
}

/// Replays a request of either protocol at broker 1.
pub(super) async fn replay(cluster: &Cluster, then: &Value) {
    if then["kafka"].is_null() {
        replay_http(cluster, then).await;
    } else {
        replay_kafka(cluster.place(1).kafka, then).await;
    }
}

pub(super) async fn replay_http(cluster: &Cluster, then: &Value) {
    replay_http_at(&cluster.url(1), then).await;
}

/// Asserts that the response to an HTTP request has everything that the recorded one had.
pub(super) async fn replay_http_at(broker_url: &str, then: &Value) {
    let (method, path) = then["request"].as_str().unwrap().split_once(' ').unwrap();
    let mut content = if then["body"].is_null() {
        Content::default()
    } else {
        Content::json(then["body"].to_string())
    };
    for (name, value) in then["headers"].as_object().unwrap() {
        let defaults = &mut content.headers;
        defaults.retain(|(default, _)| !default.eq_ignore_ascii_case(name));
        content = content.with(name, value.as_str().unwrap());
    }
    let url = format!("{broker_url}{path}");
    let now = Http::new()
        .try_send(method, &url, content, scaled(TIMEOUT))
        .await
        .unwrap();
    assert_eq!(then["status"], now.status, "{now}");
    let mut expected = then["answer"].clone();
    // Version 0.2.0 reported a queue's lag as a difference of offsets. The current version counts
    // only unfinished jobs, so its lag may be lower than the recorded value, but never higher.
    let is_of_0_2_0 = expected["work"][0].get("paused").is_none();
    if expected["work"][0].is_object() && expected["partitions"].is_array() && is_of_0_2_0 {
        let mut partitions = expected["partitions"].take();
        for (index, partition) in partitions.as_array_mut().unwrap().iter_mut().enumerate() {
            let jobs = now.json()["partitions"]
                .get(index)
                .map(|now| now["lag"].clone())
                .unwrap_or_default();
            assert!(
                jobs.is_u64() && jobs.as_u64() <= partition["lag"].as_u64(),
                "{now}"
            );
            partition["lag"] = jobs;
        }
        expected["partitions"] = partitions;
    }
    let missing = missing(&expected, &now.json(), "");
    assert!(missing.is_empty(), "{now}\n{}", missing.join("\n"));
}

/// Asserts that the response to a Kafka request has the same bytes as the recorded one.
async fn replay_kafka(address: SocketAddr, then: &Value) {
    let request = STANDARD.decode(then["request"].as_str().unwrap()).unwrap();
    let exchange = async {
        let mut connection = TcpStream::connect(address).await.unwrap();
        connection
            .write_u32(u32::try_from(request.len()).unwrap())
            .await
            .unwrap();
        connection.write_all(&request).await.unwrap();
        let length = connection.read_u32().await.unwrap();
        let mut response = vec![0_u8; usize::try_from(length).unwrap()];
        connection.read_exact(&mut response).await.unwrap();
        response
    };
    let response = tokio::time::timeout(scaled(TIMEOUT), exchange)
        .await
        .expect("the broker responds");
    assert_eq!(
        then["response"].as_str().unwrap(),
        STANDARD.encode(response),
        "{}",
        then["kafka"]
    );
}
