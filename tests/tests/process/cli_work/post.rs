//! `pubsub work --post` against real brokers and an HTTP server on loopback.

use super::{CLUSTER, COMMAND_DEADLINE, assert_success, pubsub, text};
use axum::Router;
use axum::http::{HeaderMap, StatusCode};
use futures::future::join_all;
use pubsub_tests::cluster::Cluster;
use pubsub_tests::cluster::topic::{Topic, unique};
use pubsub_tests::http::{Content, Http};
use serde_json::{Value, json};
use std::process::Output;
use std::time::{Duration, Instant};
use tokio::net::TcpListener;
use tokio::process::Command;
use tokio::sync::mpsc;

const SECRET: &str = "hunter22";

struct Request {
    headers: HeaderMap,
    body: String,
    received: Instant,
}

impl Request {
    /// Returns all values of a header.
    fn header(&self, name: &str) -> Vec<&str> {
        let values = self.headers.get_all(name).iter();
        values.map(|value| value.to_str().unwrap()).collect()
    }
}

/// Responds with the status in the request's body, or with 200 if the body is not a status. Like
/// many error pages, the response quotes the request's headers. The body `busy` gets 429 with
/// `Retry-After`.
struct Endpoint {
    url: String,
    requests: mpsc::Receiver<Request>,
}

impl Endpoint {
    async fn start() -> Self {
        let (sender, requests) = mpsc::channel(1_000);
        let respond = move |headers: HeaderMap, body: String| async move {
            let status = StatusCode::from_bytes(body.as_bytes()).unwrap_or(StatusCode::OK);
            let mut response_headers = HeaderMap::new();
            let status = if body == "busy" {
                response_headers.insert("retry-after", "1".parse().unwrap());
                StatusCode::TOO_MANY_REQUESTS
            } else {
                status
            };
            let page = format!("{:?}", headers.get("authorization"));
            let request = Request {
                headers,
                body,
                received: Instant::now(),
            };
            // This fails only if the test has seen all the requests that it needs.
            let _ = sender.send(request).await;
            (status, response_headers, page)
        };

        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}/", listener.local_addr().unwrap());
        let router: Router = Router::new().fallback(respond);
        tokio::spawn(async move { axum::serve(listener, router).await.unwrap() });
        Self { url, requests }
    }

    /// Returns a worker that posts the topic's records here. Its group is named like the topic.
    fn worker(&self, cluster: &Cluster, topic: &str, options: &[&str]) -> Command {
        let mut worker = pubsub(cluster, &["work", topic, "--group", topic]);
        worker.arg("--post").arg(&self.url).args(options);
        worker
    }

    async fn next(&mut self) -> Request {
        let request = tokio::time::timeout(COMMAND_DEADLINE, self.requests.recv()).await;
        request.expect("a request arrives").unwrap()
    }
}

async fn finish(worker: &mut Command) -> Output {
    let output = tokio::time::timeout(COMMAND_DEADLINE, worker.output()).await;
    output.expect("the worker exits").unwrap()
}

async fn publish(topic: &Topic, value: Value, headers: Value) {
    let record = json!({"value": value, "headers": headers});
    let response = topic.post(1, "", Content::json(record.to_string())).await;
    response.unwrap().expect(200);
}

#[tokio::test(flavor = "multi_thread")]
async fn thirty_failing_records_do_not_starve_the_thirty_behind_them() {
    let cluster = CLUSTER.get().await;
    let check = async |statuses: Vec<u16>| {
        let topic = Topic::create(&cluster, 1, "starved", "rf=3").await;
        let bad = statuses.into_iter().cycle().take(30).map(Value::from);
        let good = vec![Value::from("good"); 30];
        topic.publish_many(1, bad.chain(good)).await;

        // Without a delay, a retry is due between any two new records.
        let mut endpoint = Endpoint::start().await;
        let mut worker = endpoint.worker(&cluster, &topic.name, &["--delay", "0", "--quiet"]);
        let _running = worker.spawn().unwrap();

        let deliveries = async {
            for _ in 0..30 {
                while endpoint.next().await.body != "good" {}
            }
        };
        let delivered = tokio::time::timeout(COMMAND_DEADLINE, deliveries).await;
        assert!(delivered.is_ok(), "the good records are starved");
    };

    let mixed = vec![302, 401, 403, 405, 410, 429, 502, 503, 504];
    join_all([vec![404], mixed].map(check)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_worker_slows_down_while_every_request_fails() {
    let cluster = CLUSTER.get().await;
    let topic = Topic::create(&cluster, 1, "outage", "rf=3").await;
    topic.publish(1, 404).await;
    let mut endpoint = Endpoint::start().await;

    let options = ["--delay", "0", "--max", "10"];
    assert_success(&finish(&mut endpoint.worker(&cluster, &topic.name, &options)).await);

    let first = endpoint.next().await.received;
    let mut last = first;
    for _ in 1..10 {
        last = endpoint.next().await.received;
    }
    // With the least jitter, the pauses add up to 1.1 s. A slow machine only lengthens them.
    assert!(last - first > Duration::from_secs(1), "{:?}", last - first);
}

#[tokio::test(flavor = "multi_thread")]
async fn extra_headers_reach_only_the_endpoint_and_no_record_overrides_them() {
    let cluster = CLUSTER.get().await;
    let bearer = format!("Bearer {SECRET}");
    let lines = format!("Authorization: {bearer}\r\n\r\nce-type:fixed\n");
    let file = unique("headers");
    std::fs::write(cluster.dir().join(&file), &lines).unwrap();

    for from_file in [true, false] {
        let topic = Topic::create(&cluster, 1, "extra", "rf=3").await;
        let forged = json!({"authorization": "forged", "x-team": "forged", "ce_type": "forged"});
        publish(&topic, json!(500), forged).await;
        let mut endpoint = Endpoint::start().await;

        let options = ["--max", "1", "--post-header", "X-Team: shop:eu"];
        let mut worker = endpoint.worker(&cluster, &topic.name, &options);
        if from_file {
            worker.arg("--post-header-file").arg(&file);
        } else {
            worker.env("PUBSUB_POST_HEADERS", &lines);
        }
        let output = finish(&mut worker).await;
        assert_success(&output);

        let request = endpoint.next().await;
        assert_eq!(request.header("authorization"), [bearer.as_str()]);
        assert_eq!(request.header("x-team"), ["shop:eu"]);
        assert_eq!(request.header("ce-type"), ["fixed"]);

        assert!(!text(&output.stderr).contains(SECRET));
        let url = format!("{}/groups/{1}/jobs?topic={1}", cluster.url(1), topic.name);
        let jobs = Http::new().get(&url).await.unwrap().expect(200);
        assert_eq!(
            jobs["jobs"][0]["last_error"],
            "HTTP 500 Internal Server Error"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_invalid_extra_header_is_refused_without_being_quoted() {
    let cluster = CLUSTER.get().await;
    let endpoint = Endpoint::start().await;
    let refused = async |options: &[&str], lines: &str, message: &str| {
        let mut worker = endpoint.worker(&cluster, "unused", options);
        let output = finish(worker.env("PUBSUB_POST_HEADERS", lines)).await;
        let error = text(&output.stderr);
        assert_eq!(output.status.code(), Some(2), "{error}");
        assert!(error.contains(message), "{error}");
        assert!(!error.contains(SECRET), "{error}");
    };

    for (lines, message) in [
        ("a: 1\nhunter22", "line 2: use the form"),
        ("Bearer hunter22: 1", "not a valid HTTP header name"),
        ("hunter22:", "the value is empty"),
        ("a: 1\nA: hunter22", "already set"),
        ("Content-Length: hunter22", "reserved"),
        ("Pubsub-Attempt: hunter22", "reserved"),
        ("\n", "found no headers"),
    ] {
        refused(&[], lines, message).await;
    }
    let two_lines = ["--post-header", "a: hunter22\r\nb: 1"];
    refused(&two_lines, "c: 1", "control character").await;
    refused(&["--post-header-file", SECRET], "c: 1", "can't read").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_valid_content_type_of_a_record_is_passed_on_only_on_request() {
    const TEXT: &str = "text/plain; charset=utf-8";
    const JSON: &str = "application/json";
    // The value, its declared content type, and the request's expected content type and body.
    let cases = [
        ("<order/>", "text/xml", "text/xml", "<order/>"),
        ("[1]", JSON, JSON, "[1]"),
        ("order", JSON, JSON, "order"),
        ("order", "text/html\r\nx-added: 1", TEXT, "order"),
    ];
    let cluster = CLUSTER.get().await;

    for is_passed in [true, false] {
        let topic = Topic::create(&cluster, 1, "typed", "rf=3").await;
        for (value, declared, ..) in cases {
            publish(&topic, json!(value), json!({"Content-Type": declared})).await;
        }
        let mut endpoint = Endpoint::start().await;

        let mut worker = endpoint.worker(&cluster, &topic.name, &["--max", "4"]);
        worker.args(is_passed.then_some("--post-record-content-type"));
        assert_success(&finish(&mut worker).await);

        for (value, _, passed_type, passed_body) in cases {
            let (content_type, body) = if is_passed {
                (passed_type, passed_body)
            } else {
                (TEXT, value)
            };
            let request = endpoint.next().await;
            assert_eq!(request.header("content-type"), [content_type]);
            assert_eq!(request.body, body);
            assert!(request.header("x-added").is_empty());
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_record_is_snoozed_only_on_request_and_with_retry_after() {
    let cluster = CLUSTER.get().await;
    let check = async |(value, snoozes, second_attempt): (Value, bool, &'static str)| {
        let topic = Topic::create(&cluster, 1, "busy", "rf=3").await;
        publish(&topic, value, json!({})).await;
        let mut endpoint = Endpoint::start().await;

        let mut worker = endpoint.worker(&cluster, &topic.name, &["--delay", "0", "--max", "2"]);
        worker.args(snoozes.then_some("--post-snooze"));
        assert_success(&finish(&mut worker).await);

        for attempt in ["1", second_attempt] {
            assert_eq!(endpoint.next().await.header("pubsub-attempt"), [attempt]);
        }
    };

    let cases = [
        (json!("busy"), true, "1"),
        (json!("busy"), false, "2"),
        (json!(429), true, "2"),
    ];
    join_all(cases.map(check)).await;
}
