//! Tests of the program in a shell pipeline, against a small in-memory broker.
#![allow(clippy::unwrap_used)]

use axum::body::Body;
use axum::extract::{Query, State};
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post};
use axum::{Json, Router};
use futures::StreamExt;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};
use std::collections::HashMap;
use std::convert::Infallible;
use std::fs::OpenOptions;
use std::io::{BufRead, BufReader, Write};
use std::process::{Child, Command, Output, Stdio};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use tokio::io::{AsyncBufRead, AsyncBufReadExt, AsyncWriteExt};
use tokio::net::TcpSocket;
use tokio::sync::Notify;

#[derive(Clone, Default)]
struct Broker {
    log: Arc<Mutex<Vec<Value>>>,
    committed: Arc<Mutex<Vec<i64>>>,
    /// If set, the broker rejects commits as fenced, as if another member had joined the group.
    fences: Arc<AtomicBool>,
    /// If set, the fencing error states that the new member has the same consumer id as the fenced
    /// consumer.
    taken_over: Arc<AtomicBool>,
    /// Whether commits get no response.
    silent: Arc<AtomicBool>,
    /// Notified of each commit that gets no response.
    commits: Arc<Notify>,
    /// How many members have left.
    left: Arc<AtomicUsize>,
}

async fn append(State(broker): State<Broker>, Json(body): Json<Value>) -> Json<Value> {
    let mut log = broker.log.lock().unwrap();
    let mut results = Vec::new();
    for record in body["records"].as_array().unwrap() {
        results.push(json!({"partition": 0, "offset": log.len()}));
        log.push(record["value"].clone());
    }
    Json(json!({"topic": "t", "results": results}))
}

async fn subscribe(State(broker): State<Broker>) -> Json<Value> {
    let committed = broker
        .committed
        .lock()
        .unwrap()
        .last()
        .copied()
        .unwrap_or(-1);
    Json(json!({
        "topic": "t", "start_offset": committed + 1, "committed": committed, "replica_id": 1,
        "partitions": [{"partition": 0, "start_offset": committed + 1, "committed": committed, "leader": 1}],
        "session_timeout_ms": 10_000,
    }))
}

async fn poll(
    State(broker): State<Broker>,
    Query(query): Query<HashMap<String, String>>,
) -> Json<Value> {
    let log = broker.log.lock().unwrap();
    let from: usize = query["from_offset"].parse().unwrap();
    let next = log
        .len()
        .min(from + query["max_records"].parse::<usize>().unwrap());
    let records: Vec<Value> = (from..next)
        .map(|at| json!({"partition": 0, "offset": at, "ts_ms": 0, "key": null, "value": log[at], "headers": {}}))
        .collect();
    Json(json!({
        "topic": "t", "records": records, "next_offset": next, "committed": -1, "high_watermark": log.len(),
        "lag": log.len() - next, "replica_id": 1,
    }))
}

/// The mock broker's handler for reading records. The response has no records, and only reports the
/// topic's end offset.
async fn records(State(broker): State<Broker>) -> Json<Value> {
    let end = broker.log.lock().unwrap().len();
    Json(json!({
        "topic": "t", "records": [], "next_offset": end, "committed": -1, "high_watermark": end, "lag": 0,
        "replica_id": 1,
    }))
}

async fn unsubscribe(State(broker): State<Broker>) -> Json<Value> {
    broker.left.fetch_add(1, Ordering::SeqCst);
    Json(json!({"topic": "t", "group_id": "g", "replica_id": 1}))
}

async fn commit(
    State(broker): State<Broker>,
    Json(body): Json<Value>,
) -> (StatusCode, Json<Value>) {
    if broker.fences.load(Ordering::SeqCst) {
        let taken_over = broker.taken_over.load(Ordering::SeqCst);
        let fenced = json!({
            "status": 409, "detail": "another has it", "code": "MEMBER_FENCED", "taken_over": taken_over,
        });
        return (StatusCode::CONFLICT, Json(fenced));
    }
    if broker.silent.load(Ordering::SeqCst) {
        broker.commits.notify_one();
        std::future::pending::<()>().await;
    }
    broker
        .committed
        .lock()
        .unwrap()
        .push(body["offset"].as_i64().unwrap());
    let committed =
        json!({"topic": "t", "partition": 0, "committed": body["offset"], "replica_id": 1});
    (StatusCode::OK, Json(committed))
}

/// Starts a broker; it lives as long as the runtime.
async fn start(broker: &Broker) -> String {
    serve(router(broker)).await
}

fn router(broker: &Broker) -> Router {
    let unknown = (
        StatusCode::NOT_FOUND,
        Json(
            json!({"status": 404, "detail": "there is no topic nothing", "code": "TOPIC_NOT_FOUND"}),
        ),
    );
    let described = Json(json!({"topic": "t", "partition_count": 1}));
    Router::new()
        .route("/topics/t/publish", post(append))
        .route(
            "/admin/topics",
            get(|| async { Json(json!({"topics": []})) }),
        )
        .route("/admin/topics/t", get(move || async move { described }))
        .route("/admin/topics/nothing", get(move || async move { unknown }))
        .route("/subscribe", post(subscribe))
        .route("/unsubscribe", post(unsubscribe))
        .route("/topics/t/records", get(records))
        .route("/poll", get(poll))
        .route("/commit", post(commit))
        .with_state(broker.clone())
}

async fn serve(router: Router) -> String {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    tokio::spawn(async move { axum::serve(listener, router).await });
    url
}

/// Runs the program with `input` on its standard input.
async fn pubsub(brokers: &str, arguments: &[&str], input: String) -> Output {
    let mut command = Command::new(env!("CARGO_BIN_EXE_pubsub"));
    command
        .args(arguments)
        .env("PUBSUB_BROKERS", brokers)
        .env_remove("BROKER_API");
    command
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped());
    let run = move || {
        let mut child = command.spawn().unwrap();
        // Ignore write errors. If the program fails immediately, it does not read its input.
        let _ = child.stdin.take().unwrap().write_all(input.as_bytes());
        child.wait_with_output().unwrap()
    };
    tokio::task::spawn_blocking(run).await.unwrap()
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

#[tokio::test(flavor = "multi_thread")]
async fn the_lines_that_went_in_come_out_and_are_committed() {
    let broker = Broker::default();
    let url = start(&broker).await;
    let lines: String = (1..=20_000).map(|number| format!("{number}\n")).collect();
    let published = pubsub(&url, &["publish", "t"], lines.clone()).await;
    assert!(published.status.success(), "{}", text(&published.stderr));
    assert!(
        text(&published.stderr).contains("acked 20000 records"),
        "{}",
        text(&published.stderr)
    );
    let arguments = [
        "subscribe",
        "t",
        "--group-id",
        "g",
        "--consumer-id",
        "c",
        "--max",
    ];
    let first = pubsub(&url, &[&arguments[..], &["5500"]].concat(), String::new()).await;
    assert!(first.status.success(), "{}", text(&first.stderr));
    assert_eq!(
        broker.committed.lock().unwrap().last(),
        Some(&5499),
        "only what was printed is committed"
    );
    let rest = pubsub(&url, &[&arguments[..], &["14500"]].concat(), String::new()).await;
    assert!(
        text(&first.stdout) + &text(&rest.stdout) == lines,
        "the lines differ"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_reader_that_stops_early_is_no_error() {
    let broker = Broker::default();
    let url = start(&broker).await;
    let lines: String = (1..=20_000).map(|number| format!("{number}\n")).collect();
    pubsub(&url, &["publish", "t", "--quiet"], lines).await;
    let script = format!(
        "'{}' subscribe t --quiet | head -n 3",
        env!("CARGO_BIN_EXE_pubsub")
    );
    let mut shell = Command::new("bash");
    shell
        .args(["-o", "pipefail", "-c", &script])
        .env("PUBSUB_BROKERS", &url);
    let output = tokio::task::spawn_blocking(move || shell.output().unwrap())
        .await
        .unwrap();
    assert_eq!(
        (text(&output.stdout).as_str(), output.status.code()),
        ("1\n2\n3\n", Some(0))
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn failures_have_their_exit_code_and_say_what_to_do() {
    let broker = Broker::default();
    let url = start(&broker).await;
    let refused = pubsub(&url, &["publish", "nothing"], "a\n".to_owned()).await;
    assert_eq!(refused.status.code(), Some(4));
    let said = text(&refused.stderr);
    assert!(
        said.contains("there is no topic nothing") && said.contains("pubsub topic create"),
        "{said}"
    );
    let wrong = pubsub(&url, &["publish", "t", "--json"], "{\n".to_owned()).await;
    assert_eq!(wrong.status.code(), Some(1));
    assert!(
        text(&wrong.stderr).contains("line 1: invalid JSON payload"),
        "{}",
        text(&wrong.stderr)
    );
    let (_socket, url) = refusing();
    let nobody = pubsub(
        &url,
        &["publish", "t", "--retry-for", "1"],
        "a\n".to_owned(),
    )
    .await;
    assert_eq!(nobody.status.code(), Some(3), "{}", text(&nobody.stderr));
    assert!(
        text(&nobody.stderr).contains("pubsub local"),
        "{}",
        text(&nobody.stderr)
    );
}

/// Returns a bound socket and its URL. The port refuses connections until the socket listens.
fn refusing() -> (TcpSocket, String) {
    let socket = TcpSocket::new_v4().unwrap();
    socket.bind("127.0.0.1:0".parse().unwrap()).unwrap();
    let url = format!("http://{}", socket.local_addr().unwrap());
    (socket, url)
}

/// Publishes a line while no broker responds at `url`, and waits until the program reports that on
/// standard error. Returns that message, the rest of standard error, and the child process.
async fn wait_for_broker(
    url: &str,
) -> (
    String,
    tokio::io::Lines<impl AsyncBufRead + Unpin>,
    tokio::process::Child,
) {
    let mut command = tokio::process::Command::new(env!("CARGO_BIN_EXE_pubsub"));
    command
        .args(["publish", "t"])
        .env("PUBSUB_BROKERS", url)
        .kill_on_drop(true);
    let mut child = command
        .stdin(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    child.stdin.take().unwrap().write_all(b"a\n").await.unwrap();
    let mut said = tokio::io::BufReader::new(child.stderr.take().unwrap()).lines();
    let told = said.next_line().await.unwrap().unwrap();
    (told, said, child)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_broker_that_is_not_there_is_told_of_once_and_so_is_its_return() {
    let (socket, url) = refusing();
    let (told, mut said, mut child) = wait_for_broker(&url).await;
    assert!(
        told.contains("no broker has responded yet") && told.contains("refused"),
        "{told}"
    );
    let listener = socket.listen(16).unwrap();
    let router = router(&Broker::default());
    tokio::spawn(async move { axum::serve(listener, router).await });
    assert_eq!(
        said.next_line().await.unwrap().unwrap(),
        format!("[info] {url} is responding")
    );
    assert!(
        said.next_line()
            .await
            .unwrap()
            .unwrap()
            .starts_with("acked 1 records")
    );
    assert!(child.wait().await.unwrap().success());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_broker_that_does_not_answer_is_told_of_but_not_to_the_quiet() {
    // The listener accepts connections but never responds.
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    let (told, ..) = wait_for_broker(&url).await;
    assert!(told.contains(&format!("{url}: no response yet")), "{told}");
    let (_socket, url) = refusing();
    let quiet = pubsub(
        &url,
        &["publish", "t", "--quiet", "--retry-for", "2"],
        "a\n".to_owned(),
    );
    assert!(text(&quiet.await.stderr).starts_with("error: "));
}

#[tokio::test(flavor = "multi_thread")]
async fn what_cannot_be_written_is_a_failure() {
    let url = start(&Broker::default()).await;
    for arguments in [
        &["topic", "list", "-o", "json"][..],
        &["completions", "bash"],
    ] {
        let mut command = Command::new(env!("CARGO_BIN_EXE_pubsub"));
        // Every write to /dev/full fails as it would on a full disk.
        let full = OpenOptions::new().write(true).open("/dev/full").unwrap();
        command
            .args(arguments)
            .env("PUBSUB_BROKERS", &url)
            .stdout(full)
            .stderr(Stdio::piped());
        let output = tokio::task::spawn_blocking(move || command.output().unwrap())
            .await
            .unwrap();
        assert_eq!(
            output.status.code(),
            Some(1),
            "{arguments:?}: {}",
            text(&output.stderr)
        );
        assert!(
            text(&output.stderr).contains("can't print"),
            "{arguments:?}: {}",
            text(&output.stderr)
        );
    }
}

fn refusal(status: StatusCode, code: &str) -> Response {
    let body = json!({"status": status.as_u16(), "detail": "no", "code": code, "ambiguous": status == 504});
    (status, Json(body)).into_response()
}

/// Runs `pubsub publish` with one line for each of two partitions, which causes two requests. The
/// mock broker holds the first request until the second has arrived, and then rejects the first.
/// The second request gets the response that `answer` returns.
async fn publish_to_two(answer: fn() -> Response) -> Output {
    let first = Arc::new(Notify::new());
    let second = Arc::new(Notify::new());
    let count = Arc::new(AtomicUsize::new(0));
    let asked = Arc::clone(&first);
    let publish = async move || {
        if count.fetch_add(1, Ordering::SeqCst) > 0 {
            second.notify_one();
            return answer();
        }
        asked.notify_one();
        second.notified().await;
        refusal(StatusCode::PAYLOAD_TOO_LARGE, "RECORD_TOO_LARGE")
    };
    let described = Json(json!({"topic": "t", "partition_count": 2}));
    let router = Router::new()
        .route("/topics/t/publish", post(publish))
        .route("/admin/topics/t", get(move || async move { described }));
    let mut command = tokio::process::Command::new(env!("CARGO_BIN_EXE_pubsub"));
    command
        .args(["publish", "t", "--retry-for", "1"])
        .env("PUBSUB_BROKERS", serve(router).await);
    let mut child = command
        .stdin(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    let mut input = child.stdin.take().unwrap();
    input.write_all(b"a\n").await.unwrap();
    first.notified().await;
    input.write_all(b"b\n").await.unwrap();
    child.wait_with_output().await.unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn what_another_partition_takes_after_a_refusal_is_counted() {
    let taken =
        || Json(json!({"topic": "t", "results": [{"partition": 1, "offset": 0}]})).into_response();
    let output = publish_to_two(taken).await;
    let said = text(&output.stderr);
    assert_eq!(output.status.code(), Some(4), "{said}");
    assert!(said.contains("acked 1 records"), "{said}");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_outcome_that_is_not_known_outweighs_a_refusal() {
    let output = publish_to_two(|| refusal(StatusCode::GATEWAY_TIMEOUT, "COMMIT_TIMEOUT")).await;
    assert_eq!(output.status.code(), Some(5), "{}", text(&output.stderr));
}

fn interrupt(child: &Child, signal: Signal) {
    let id = Pid::from_raw(i32::try_from(child.id()).unwrap()).unwrap();
    kill_process(id, signal).unwrap();
}

/// Waits until the program has printed the topic's three records, interrupts it, and returns its
/// exit code.
async fn interrupted(url: &str, signal: Signal, arguments: &[&str]) -> Option<i32> {
    // Restore the default action for SIGHUP. Under `nohup` the test process ignores that signal,
    // and the child process would inherit the setting.
    let mut command = Command::new("env");
    command.args([
        "--default-signal=HUP",
        env!("CARGO_BIN_EXE_pubsub"),
        "subscribe",
        "t",
        "--quiet",
    ]);
    command.args(arguments).env("PUBSUB_BROKERS", url);
    command.stdout(Stdio::piped()).stderr(Stdio::null());
    let run = move || {
        let mut child = command.spawn().unwrap();
        // Keep the child's standard output open until it exits, because the program would exit
        // early if its output had no reader.
        let mut lines = BufReader::new(child.stdout.take().unwrap()).lines();
        assert_eq!(
            lines
                .by_ref()
                .take(3)
                .map(Result::unwrap)
                .collect::<Vec<_>>(),
            ["1", "2", "3"]
        );
        interrupt(&child, signal);
        child.wait().unwrap().code()
    };
    tokio::task::spawn_blocking(run).await.unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn who_is_interrupted_has_not_printed_all_that_was_asked_for() {
    let broker = Broker::default();
    let url = start(&broker).await;
    pubsub(&url, &["publish", "t", "--quiet"], "1\n2\n3\n".to_owned()).await;
    assert_eq!(
        interrupted(&url, Signal::INT, &["--max", "4"]).await,
        Some(130)
    );
    assert_eq!(
        interrupted(&url, Signal::INT, &[]).await,
        Some(0),
        "there is no other way to end it"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn whoever_ends_a_worker_it_commits_and_leaves_its_group() {
    for signal in [Signal::INT, Signal::TERM, Signal::HUP] {
        let broker = Broker::default();
        let url = start(&broker).await;
        pubsub(&url, &["publish", "t", "--quiet"], "1\n2\n3\n".to_owned()).await;
        assert_eq!(
            interrupted(&url, signal, &["--group-id", "g"]).await,
            Some(0),
            "{signal:?}"
        );
        assert_eq!(
            broker.committed.lock().unwrap().last(),
            Some(&2),
            "{signal:?}"
        );
        assert_eq!(broker.left.load(Ordering::SeqCst), 1, "{signal:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_worker_whose_name_was_taken_over_says_so_in_one_line_and_ends() {
    let broker = Broker::default();
    let url = start(&broker).await;
    pubsub(&url, &["publish", "t", "--quiet"], "1\n2\n3\n".to_owned()).await;
    broker.fences.store(true, Ordering::SeqCst);
    broker.taken_over.store(true, Ordering::SeqCst);
    let arguments = ["subscribe", "t", "--group-id", "g", "--consumer-id", "c"];
    let output = pubsub(&url, &arguments, String::new()).await;
    let said = text(&output.stderr);
    let told: Vec<_> = said
        .lines()
        .filter(|line| !line.starts_with("[info] consuming"))
        .collect();
    assert!(
        told.len() == 1 && told[0].contains("has taken over"),
        "{said}"
    );
    assert_eq!(
        (output.status.code(), broker.left.load(Ordering::SeqCst)),
        (Some(1), 0)
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn reading_can_end_where_the_topic_ends() {
    let broker = Broker::default();
    let url = start(&broker).await;
    let nothing = pubsub(&url, &["subscribe", "t", "--until-end"], String::new()).await;
    assert_eq!(
        (text(&nothing.stdout).as_str(), nothing.status.code()),
        ("", Some(0))
    );
    pubsub(
        &url,
        &["publish", "t", "--quiet"],
        "1\n2\n3\n4\n".to_owned(),
    )
    .await;
    for (arguments, printed) in [
        (&[][..], "1\n2\n3\n4\n"),
        (&["--last", "2"], "3\n4\n"),
        (&["--last", "9", "--partition", "0"], "1\n2\n3\n4\n"),
        (&["--from", "3"], "4\n"),
    ] {
        let arguments = [&["subscribe", "t", "--until-end"], arguments].concat();
        let output = pubsub(&url, &arguments, String::new()).await;
        assert!(
            output.status.success(),
            "{arguments:?}: {}",
            text(&output.stderr)
        );
        assert_eq!(text(&output.stdout), printed, "{arguments:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_offset_that_the_topic_does_not_have_is_refused_with_what_was_meant() {
    let broker = Broker::default();
    let url = start(&broker).await;
    pubsub(&url, &["publish", "t", "--quiet"], "1\n".to_owned()).await;
    let output = pubsub(
        &url,
        &["subscribe", "t", "--from", "1797646553000"],
        String::new(),
    )
    .await;
    let said = text(&output.stderr);
    assert_eq!(output.status.code(), Some(2), "{said}");
    assert!(
        said.contains("the next record gets offset 1") && said.contains("timestamp:1797646553000"),
        "{said}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_worker_says_where_its_group_goes_on_if_that_is_elsewhere() {
    let broker = Broker::default();
    let url = start(&broker).await;
    pubsub(&url, &["publish", "t", "--quiet"], "1\n2\n3\n".to_owned()).await;
    broker.committed.lock().unwrap().push(1);
    let arguments = [
        "subscribe",
        "t",
        "--group-id",
        "g",
        "--from",
        "earliest",
        "--until-end",
    ];
    let output = pubsub(&url, &arguments, String::new()).await;
    assert_eq!(text(&output.stdout), "3\n");
    assert!(
        text(&output.stderr).contains("resumes at its committed offsets, 0:2"),
        "{}",
        text(&output.stderr)
    );
    broker.committed.lock().unwrap().push(1);
    let output = pubsub(
        &url,
        &[&arguments[..], &["--no-commit"]].concat(),
        String::new(),
    )
    .await;
    assert_eq!(
        text(&output.stdout),
        "1\n2\n3\n",
        "who does not commit reads again"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn who_interrupts_twice_waits_for_no_commit() {
    let broker = Broker::default();
    let url = start(&broker).await;
    pubsub(&url, &["publish", "t", "--quiet"], "1\n2\n3\n".to_owned()).await;
    broker.silent.store(true, Ordering::SeqCst);
    let mut command = Command::new(env!("CARGO_BIN_EXE_pubsub"));
    command
        .args(["subscribe", "t", "--group-id", "g", "--quiet"])
        .env("PUBSUB_BROKERS", url);
    let mut child = command
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .spawn()
        .unwrap();
    for _ in 0..2 {
        broker.commits.notified().await;
        interrupt(&child, Signal::INT);
    }
    let status = tokio::task::spawn_blocking(move || child.wait().unwrap())
        .await
        .unwrap();
    assert_eq!(status.code(), Some(130));
}

#[tokio::test(flavor = "multi_thread")]
async fn printed_records_whose_commit_was_refused_are_a_failure() {
    let broker = Broker::default();
    let url = start(&broker).await;
    pubsub(&url, &["publish", "t", "--quiet"], "1\n2\n3\n".to_owned()).await;
    broker.fences.store(true, Ordering::SeqCst);
    let arguments = ["subscribe", "t", "--group-id", "g", "--max", "3", "--quiet"];
    let output = pubsub(&url, &arguments, String::new()).await;
    assert_eq!(
        (text(&output.stdout).as_str(), output.status.code()),
        ("1\n2\n3\n", Some(1))
    );
    assert!(
        text(&output.stderr).contains("does not own partition 0"),
        "{}",
        text(&output.stderr)
    );
}

/// Runs `pubsub ARGUMENTS | head -n 3` and returns what `head` printed, and the exit code of
/// `pubsub`.
async fn first_three(url: &str, arguments: &str) -> (String, Option<i32>) {
    // Without the timeout, a command that waits for more records would hang forever.
    let script = format!(
        "timeout 60 '{}' {arguments} | head -n 3",
        env!("CARGO_BIN_EXE_pubsub")
    );
    let mut shell = Command::new("bash");
    shell
        .args(["-o", "pipefail", "-c", &script])
        .env("PUBSUB_BROKERS", url);
    let output = tokio::task::spawn_blocking(move || shell.output().unwrap())
        .await
        .unwrap();
    (text(&output.stdout), output.status.code())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_reader_that_has_enough_is_noticed_without_another_record() {
    let broker = Broker::default();
    let url = start(&broker).await;
    pubsub(&url, &["publish", "t", "--quiet"], "1\n2\n3\n".to_owned()).await;
    assert_eq!(
        first_three(&url, "subscribe t --group-id g").await,
        ("1\n2\n3\n".to_owned(), Some(0))
    );
    assert_eq!(broker.committed.lock().unwrap().last(), Some(&2));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_reader_of_events_that_has_enough_is_noticed_without_another_event() {
    let events = async || {
        let event = |id| {
            format!("id: {id}\ndata: {{\"id\": \"{id}\", \"at_ms\": 0, \"event\": \"e\"}}\n\n")
        };
        let three = futures::stream::iter((1..=3).map(move |id| Ok::<_, Infallible>(event(id))));
        let body = Body::from_stream(three.chain(futures::stream::pending()));
        ([("content-type", "text/event-stream")], body)
    };
    let url = serve(Router::new().route("/admin/events", get(events))).await;
    let (printed, code) = first_three(&url, "cluster events --follow").await;
    assert_eq!((printed.lines().count(), code), (3, Some(0)), "{printed}");
}

/// Returns the description of a topic with one partition.
fn topic(replicas: &[u32], adding: &[u32]) -> Value {
    json!({
        "topic": "t", "name": "t", "id": "00000000-0000-0000-0000-000000000001", "owner": 1, "leader": 1, "followers": [],
        "replicas": replicas, "isr": replicas, "replica_count": replicas.len(), "alive_brokers": [1, 2, 3, 4],
        "partition_count": 1, "replication_factor": 2, "config": {"replication_factor": 2, "min_isr": 1},
        "partitions": [{
            "id": 0, "leader": 1, "leader_epoch": 1, "replicas": replicas, "isr": replicas, "adding": adding,
        }],
    })
}

#[tokio::test(flavor = "multi_thread")]
async fn a_move_that_somebody_else_takes_back_is_a_failure() {
    let moving = || async { Json(topic(&[1, 2, 3], &[3])) };
    let taken_back = get(|| async { Json(topic(&[1, 2], &[])) });
    let router = Router::new()
        .route("/admin/topics/t/reassign", post(moving).delete(moving))
        .route("/admin/topics/t", taken_back.patch(moving));
    let url = serve(router).await;
    for arguments in [
        &["topic", "move", "t", "--to", "1,3"][..],
        &["topic", "alter", "t", "--rf", "3"],
    ] {
        let output = pubsub(&url, arguments, String::new()).await;
        let said = text(&output.stderr);
        assert_eq!(output.status.code(), Some(1), "{arguments:?}: {said}");
        assert!(
            said.contains("partition 0 of topic t is on brokers 1,2, not on"),
            "{arguments:?}: {said}"
        );
    }
    for arguments in [
        &["topic", "move", "t", "--cancel"][..],
        &["topic", "alter", "t", "--rf", "2"],
    ] {
        let output = pubsub(&url, arguments, String::new()).await;
        assert_eq!(
            output.status.code(),
            Some(0),
            "{arguments:?}: {}",
            text(&output.stderr)
        );
    }
}

/// Starts a mock broker with the id `id`, and returns its URL. Its replica has the offsets from
/// `begin` to 2500. Each record's value equals its offset, except that the record at offset
/// `forged` has a different value.
async fn replica(id: u32, begin: usize, forged: Option<usize>) -> String {
    let records = async move |Query(query): Query<HashMap<String, String>>| {
        let from = query["from"].parse::<usize>().unwrap().max(begin);
        let next = 2_500.min(from + 1_000);
        let value = |at| {
            if forged == Some(at) {
                json!("forged")
            } else {
                json!(at)
            }
        };
        let records: Vec<Value> = (from..next)
            .map(|at| json!({"partition": 0, "offset": at, "ts_ms": 0, "key": null, "value": value(at), "headers": {}}))
            .collect();
        Json(json!({
            "topic": "t", "records": records, "next_offset": next, "committed": -1, "high_watermark": 2_500,
            "lag": 2_500 - next, "replica_id": id,
        }))
    };
    serve(Router::new().route("/topics/t/records", get(records))).await
}

#[tokio::test(flavor = "multi_thread")]
async fn replicas_are_compared_from_where_the_last_of_them_begins() {
    for (forged, code) in [(None, 0), (Some(2_400), 1)] {
        let addresses = [replica(1, 2_300, None).await, replica(2, 0, forged).await];
        let brokers = (1..).zip(addresses).map(|(id, url)| {
            json!({
                "broker_id": id, "api_base": url, "state": "active", "voter": true, "controller": id == 1, "zone": null,
                "leads": 0, "holds": 1,
            })
        });
        let brokers = Json(json!({"leader_id": 1, "brokers": brokers.collect::<Vec<_>>()}));
        let router = Router::new()
            .route(
                "/admin/topics/t",
                get(|| async { Json(topic(&[1, 2], &[])) }),
            )
            .route("/admin/brokers", get(move || async move { brokers }));
        let output = pubsub(
            &serve(router).await,
            &["check", "t", "-o", "json"],
            String::new(),
        )
        .await;
        assert_eq!(output.status.code(), Some(code), "{}", text(&output.stderr));
        let report: Value = serde_json::from_slice(&output.stdout).unwrap();
        let found = &report["partitions"][0];
        match forged {
            Some(offset) => assert_eq!(found["finding"]["offset"], offset, "{report}"),
            None => assert_eq!(found["compared"], 200, "{report}"),
        }
    }
}
