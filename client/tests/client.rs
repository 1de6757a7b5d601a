//! Tests of the client against fake brokers, which are small HTTP servers on loopback.
#![allow(clippy::unwrap_used)]

use axum::extract::{Query, State};
use axum::http::{HeaderMap, StatusCode};
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post};
use axum::{Json, Router};
use pubsub_api::ids::BrokerId;
use pubsub_api::wire::admin::{ReassignRequest, TopicCreation, TopicPatch};
use pubsub_api::wire::client::partition_of_key;
use pubsub_api::wire::error::{Problem, ProblemCode};
use pubsub_client::Client;
use pubsub_client::consumer::{ConsumeError, Consumer, ConsumerConfig, Start};
use pubsub_client::events::Observed;
use pubsub_client::producer::{ProducerConfig, PublishError};
use pubsub_client::record::NewRecord;
use pubsub_client::retry::RetryPolicy;
use pubsub_client::transport::{CallError, Effect, Request, TransportConfig};
use serde_json::{Value, json};
use std::collections::{BTreeMap, HashMap};
use std::sync::atomic::{AtomicU32, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::net::TcpListener;
use tokio::sync::{Notify, Semaphore};

async fn serve(router: Router) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    tokio::spawn(async move { axum::serve(listener, router).await });
    url
}

/// An address where nothing listens.
async fn nobody() -> String {
    let socket = tokio::net::TcpSocket::new_v4().unwrap();
    socket.bind("127.0.0.1:0".parse().unwrap()).unwrap();
    let url = format!("http://{}", socket.local_addr().unwrap());
    // Keep the port reserved for as long as the process runs.
    std::mem::forget(socket);
    url
}

/// A broker that reads a request and then drops the connection.
async fn hangs_up(requests: Arc<AtomicUsize>) -> String {
    use tokio::io::AsyncReadExt;
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    tokio::spawn(async move {
        loop {
            let (mut stream, _) = listener.accept().await.unwrap();
            if stream.read(&mut [0; 4096]).await.unwrap_or(0) > 0 {
                requests.fetch_add(1, Ordering::SeqCst);
            }
        }
    });
    url
}

fn problem(problem: Problem) -> Response {
    (StatusCode::from_u16(problem.status).unwrap(), Json(problem)).into_response()
}

/// A router that counts its requests and returns the same response to each.
fn counted(
    answer: impl Fn() -> Response + Clone + Send + Sync + 'static,
) -> (Router, Arc<AtomicUsize>) {
    let count = Arc::new(AtomicUsize::new(0));
    let counter = Arc::clone(&count);
    let router = Router::new().fallback(move || {
        counter.fetch_add(1, Ordering::SeqCst);
        let answer = answer();
        async move { answer }
    });
    (router, count)
}

fn quick() -> TransportConfig {
    TransportConfig {
        retry: RetryPolicy {
            first: Duration::from_millis(2),
            cap: Duration::from_millis(10),
            deadline: Duration::from_secs(1),
        },
        ..TransportConfig::default()
    }
}

fn client(brokers: &[&String]) -> Client {
    Client::with_config(brokers, quick()).unwrap()
}

/// Advances Tokio's clock. The clock is resumed immediately, because requests would time out while
/// it is paused.
async fn pass(time: Duration) {
    tokio::time::pause();
    tokio::time::advance(time).await;
    tokio::time::resume();
}

fn change() -> Request {
    Request::new(reqwest::Method::POST, "/x").effect(Effect::Once)
}

#[tokio::test]
async fn a_broker_that_is_not_there_is_passed_over_and_not_asked_first_again() {
    let (router, count) = counted(|| Json(json!({})).into_response());
    let dead = nobody().await;
    let alive = serve(router).await;
    let client = client(&[&dead, &alive]);
    let answer = client.transport().send(change()).await.unwrap();
    assert_eq!(
        (answer.broker, answer.retries, answer.unknown_tries),
        (alive.clone(), 1, 0)
    );
    assert_eq!(client.transport().send(change()).await.unwrap().retries, 0);
    assert_eq!(count.load(Ordering::SeqCst), 2);
}

#[tokio::test]
async fn a_broker_that_cannot_serve_now_is_passed_over() {
    let (refusing, refusals) =
        counted(|| problem(Problem::of(ProblemCode::NotEnoughReplicas, "later")));
    let (router, _) = counted(|| Json(json!({})).into_response());
    let first = serve(refusing).await;
    let second = serve(router).await;
    let answer = client(&[&first, &second])
        .transport()
        .send(change())
        .await
        .unwrap();
    assert_eq!(
        (answer.broker, refusals.load(Ordering::SeqCst)),
        (second, 1)
    );
}

#[tokio::test]
async fn without_any_broker_the_failure_is_definite_and_comes_at_the_deadline() {
    let dead = nobody().await;
    let error = client(&[&dead])
        .transport()
        .send(change())
        .await
        .unwrap_err();
    let CallError::Unavailable { tries, .. } = error else {
        panic!("{error}")
    };
    assert!(tries > 5, "only {tries} tries in 300 ms");
}

#[tokio::test]
async fn a_refusal_is_not_repeated() {
    let (router, count) =
        counted(|| problem(Problem::of(ProblemCode::TopicNotFound, "no topic x")));
    let url = serve(router).await;
    let error = client(&[&url])
        .transport()
        .send(Request::get("/x"))
        .await
        .unwrap_err();
    assert_eq!(error.problem().unwrap().code(), ProblemCode::TopicNotFound);
    assert_eq!(count.load(Ordering::SeqCst), 1);
}

#[tokio::test]
async fn a_lost_answer_leaves_the_outcome_unknown_and_is_repeated_only_if_asked_for() {
    let requests = Arc::new(AtomicUsize::new(0));
    let first = hangs_up(Arc::clone(&requests)).await;
    let (router, _) = counted(|| Json(json!({})).into_response());
    let second = serve(router).await;
    let error = client(&[&first, &second])
        .transport()
        .send(change())
        .await
        .unwrap_err();
    assert!(matches!(error, CallError::Unknown { .. }), "{error}");
    assert_eq!(requests.load(Ordering::SeqCst), 1, "it was sent, and once");
    let again = change().effect(Effect::Repeatable);
    let answer = client(&[&first, &second])
        .transport()
        .send(again)
        .await
        .unwrap();
    assert_eq!((answer.retries, answer.unknown_tries), (1, 1));
}

/// A request that only a probe can end early.
fn probed() -> Request {
    let request = Request::new(reqwest::Method::POST, "/x");
    request.timeout(Duration::from_secs(3_600)).probed()
}

#[tokio::test]
async fn a_probed_request_leaves_a_hung_broker_before_its_timeout() {
    let hung = serve(Router::new().fallback(std::future::pending::<()>)).await;
    let healthy = serve(Router::new().fallback(|| async {})).await;
    let client = client(&[&hung, &healthy]);

    let sent = tokio::time::timeout(Duration::from_secs(60), client.transport().send(probed()));
    let answer = sent.await.unwrap().unwrap();
    assert_eq!((answer.broker, answer.unknown_tries), (healthy, 1));
}

#[tokio::test]
async fn a_probed_request_stays_with_a_slow_broker_that_responds_to_probes() {
    let probes = Arc::new(Semaphore::new(0));
    let counter = Arc::clone(&probes);
    let router = Router::new()
        .route("/livez", get(move || async move { counter.add_permits(1) }))
        .fallback(move || async move { probes.acquire_many(2).await.unwrap().forget() });
    let slow = serve(router).await;
    let other = serve(Router::new().fallback(|| async {})).await;

    let client = client(&[&slow, &other]);
    let answer = client.transport().send(probed()).await.unwrap();
    assert_eq!((answer.broker, answer.retries), (slow, 0));
}

/// A broker behind a congested link, which loses every probe and delays other requests.
async fn congested() -> String {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    tokio::spawn(async move {
        loop {
            let (mut stream, _) = listener.accept().await.unwrap();
            tokio::spawn(async move {
                let mut head = [0; 4096];
                let length = stream.read(&mut head).await?;
                if head[..length].starts_with(b"GET /livez") {
                    return Ok(());
                }
                tokio::time::sleep(Duration::from_millis(1_500)).await;
                stream.write_all(b"HTTP/1.1 204 No Content\r\n\r\n").await
            });
        }
    });
    url
}

#[tokio::test]
async fn a_probed_request_finishes_although_every_probe_is_lost() {
    let slow = congested().await;
    let (router, _) = counted(|| StatusCode::SERVICE_UNAVAILABLE.into_response());
    let unavailable = serve(router).await;
    let client = client(&[&slow, &unavailable]);

    let sent = tokio::time::timeout(Duration::from_secs(60), client.transport().send(probed()));
    assert_eq!(sent.await.unwrap().unwrap().broker, slow);
}

#[tokio::test]
async fn a_503_that_no_broker_wrote_leaves_the_outcome_unknown() {
    let (router, count) =
        counted(|| (StatusCode::SERVICE_UNAVAILABLE, "upstream connect error").into_response());
    let url = serve(router).await;
    let error = client(&[&url])
        .transport()
        .send(change())
        .await
        .unwrap_err();
    assert!(matches!(error, CallError::Unknown { .. }), "{error}");
    assert_eq!(count.load(Ordering::SeqCst), 1);
}

#[tokio::test]
async fn a_read_that_is_refused_after_a_lost_answer_is_refused() {
    let (router, _) = counted(|| problem(Problem::of(ProblemCode::TopicNotFound, "")));
    let first = hangs_up(Arc::default()).await;
    let second = serve(router).await;
    let error = client(&[&first, &second])
        .transport()
        .send(Request::get("/x"))
        .await
        .unwrap_err();
    assert_eq!(
        error.problem().map(|problem| problem.code()),
        Some(ProblemCode::TopicNotFound),
        "{error}"
    );
}

#[tokio::test]
async fn a_broker_that_says_perhaps_is_believed() {
    let (router, count) = counted(|| {
        problem(Problem {
            ambiguous: Some(true),
            ..Problem::of(ProblemCode::CommitTimeout, "not in time")
        })
    });
    let url = serve(router).await;
    let config = ProducerConfig {
        idempotent: false,
        ..ProducerConfig::default()
    };
    let publisher = client(&[&url]).producer_with("t", config);
    let error = publisher.publish(&NewRecord::text("a")).await.unwrap_err();
    assert!(matches!(error, PublishError::Unknown(_)), "{error}");
    assert_eq!(count.load(Ordering::SeqCst), 1);
}

#[tokio::test]
async fn a_refusal_after_an_unknown_try_is_no_definite_no() {
    let seen = Arc::new(AtomicUsize::new(0));
    let answers = Arc::clone(&seen);
    let (router, _) = counted(move || match answers.fetch_add(1, Ordering::SeqCst) {
        0 => problem(Problem {
            ambiguous: Some(true),
            ..Problem::of(ProblemCode::CommitTimeout, "")
        }),
        _ => problem(Problem::of(ProblemCode::RecordTooLarge, "")),
    });
    let url = serve(router).await;
    let request = change().effect(Effect::Repeatable);
    let error = client(&[&url]).transport().send(request).await.unwrap_err();
    assert!(matches!(error, CallError::Unknown { .. }), "{error}");
    assert_eq!(seen.load(Ordering::SeqCst), 2);
}

#[tokio::test]
async fn one_request_has_one_id_in_all_of_its_tries() {
    let ids = Arc::new(Mutex::new(Vec::new()));
    let seen = Arc::clone(&ids);
    let router = Router::new().fallback(move |headers: HeaderMap| {
        let mut ids = seen.lock().unwrap();
        ids.push(headers["x-request-id"].clone());
        let first = ids.len() == 1;
        async move {
            if first {
                problem(Problem::of(ProblemCode::Unavailable, ""))
            } else {
                Json(json!({})).into_response()
            }
        }
    });
    let url = serve(router).await;
    let client = client(&[&url]);
    client.transport().send(change()).await.unwrap();
    client.transport().send(change()).await.unwrap();
    let ids = ids.lock().unwrap();
    assert_eq!(ids[0], ids[1]);
    assert_ne!(ids[1], ids[2]);
}

type Log = Arc<Mutex<Vec<Value>>>;

/// A broker with an in-memory topic of one partition. Brokers that share a log act as replicas.
fn broker(log: &Log, id: u32, peers: Vec<String>) -> Router {
    let subscribed = json!({
        "topic": "t", "start_offset": 0, "committed": -1, "replica_id": id,
        "partitions": [{"partition": 0, "start_offset": 0, "committed": -1, "leader": 1}],
        "brokers": peers.iter().map(|url| json!({"broker_id": 9, "api_base": url})).collect::<Vec<_>>(),
    });
    Router::new()
        .route("/subscribe", post(move || async move { Json(subscribed) }))
        .route("/topics/t/publish", post(append))
        .route(
            "/topics/t/records",
            get(move |log, query| read(log, query, id)),
        )
        .route("/poll", get(move |log, query| read(log, query, id)))
        .with_state(Arc::clone(log))
}

async fn append(State(log): State<Log>, Json(body): Json<Value>) -> Json<Value> {
    let mut log = log.lock().unwrap();
    let mut results = Vec::new();
    for record in body["records"].as_array().unwrap() {
        results.push(json!({"partition": 0, "offset": log.len()}));
        log.push(record["value"].clone());
    }
    Json(json!({"topic": "t", "results": results}))
}

async fn read(
    State(log): State<Log>,
    Query(query): Query<HashMap<String, String>>,
    id: u32,
) -> Json<Value> {
    let log = log.lock().unwrap();
    let end = log.len();
    let from: usize = query
        .get("from_offset")
        .map_or(end, |from| from.parse().unwrap());
    let partition: u32 = query["partition"].parse().unwrap();
    let count: usize = query["max_records"].parse().unwrap();
    // Also return the record before the requested offset. A client that did not check offsets would
    // deliver it twice.
    let records: Vec<Value> = (from.saturating_sub(1)..end.min(from + count))
        .map(|at| json!({"partition": partition, "offset": at, "ts_ms": 0, "key": null, "value": log[at], "headers": {}}))
        .collect();
    let next = end.min(from + count);
    Json(json!({
        "topic": "t", "records": records, "next_offset": next, "committed": -1, "high_watermark": end,
        "lag": end - next, "replica_id": id,
    }))
}

#[tokio::test]
async fn batches_keep_the_order_and_answer_for_every_record() {
    let log = Log::default();
    let url = serve(broker(&log, 1, Vec::new())).await;
    let config = ProducerConfig {
        batch_records_max: 7,
        linger: Duration::ZERO,
        idempotent: false,
        ..ProducerConfig::default()
    };
    let producer = client(&[&url]).batch_producer("t", config);
    let mut tickets = Vec::new();
    for number in 0..500 {
        tickets.push(
            producer
                .send(NewRecord::json(&number).unwrap())
                .await
                .unwrap(),
        );
    }
    for (number, ticket) in tickets.into_iter().enumerate() {
        assert_eq!(
            usize::try_from(ticket.await.unwrap().placed.offset).unwrap(),
            number
        );
    }
    producer.close().await;
    let log = log.lock().unwrap();
    assert!(
        log.iter()
            .enumerate()
            .all(|(number, value)| *value == json!(number)),
        "out of order"
    );
}

#[tokio::test]
async fn after_a_failed_batch_no_later_record_overtakes_it() {
    let (router, count) = counted(|| problem(Problem::of(ProblemCode::TopicNotFound, "")));
    let url = serve(router).await;
    let config = ProducerConfig {
        batch_records_max: 1,
        linger: Duration::ZERO,
        halt_on_failure: true,
        partition: Some(0),
        ..ProducerConfig::default()
    };
    let producer = client(&[&url]).batch_producer("t", config);
    let first = producer.send(NewRecord::text("a")).await.unwrap();
    let second = producer.send(NewRecord::text("b")).await.unwrap();
    assert!(matches!(first.await, Err(PublishError::No(_))));
    assert!(matches!(second.await, Err(PublishError::Closed)));
    assert_eq!(count.load(Ordering::SeqCst), 1);
}

/// The publishes that a broker received: partition, producer id, epoch, sequence and record count.
type Seen = Arc<Mutex<Vec<(String, String, String, String, usize)>>>;

/// Returns a fake broker with a topic of four partitions, which records each publish in `seen`.
/// `answer` receives the number of the publish, counted from 1, and returns the error for that
/// publish, or `None` to accept it.
fn sequenced(
    seen: &Seen,
    answer: impl Fn(usize) -> Option<Problem> + Clone + Send + Sync + 'static,
) -> Router {
    let described = || Json(json!({"topic": "t", "partition_count": 4})).into_response();
    publishes(seen, answer).route("/admin/topics/t", get(move || async move { described() }))
}

fn publishes(
    seen: &Seen,
    answer: impl Fn(usize) -> Option<Problem> + Clone + Send + Sync + 'static,
) -> Router {
    let seen = Arc::clone(seen);
    let publish = move |Query(query): Query<HashMap<String, String>>,
                        headers: HeaderMap,
                        Json(body): Json<Value>| {
        let header = |name: &str| headers[name].to_str().unwrap().to_owned();
        let count = body["records"].as_array().map_or(1, Vec::len);
        let mut seen = seen.lock().unwrap();
        let place = query["partition"].clone();
        seen.push((
            place,
            header("producer-id"),
            header("producer-epoch"),
            header("producer-seq"),
            count,
        ));
        let refused = answer(seen.len());
        async move {
            let placed = json!({"partition": 0, "offset": 0});
            match refused {
                Some(refused) => problem(refused),
                None if count == 1 && body["records"].is_null() => Json(json!({
                    "topic": "t", "partition": 0, "offset": 0, "timestamp_ms": 0, "leader_epoch": 1, "isr": [1],
                }))
                .into_response(),
                None => Json(json!({"topic": "t", "results": vec![placed; count]})).into_response(),
            }
        }
    };
    Router::new().route("/topics/t/publish", post(publish))
}

#[tokio::test]
async fn an_idempotent_producer_sends_what_is_unknown_again_under_the_same_sequence() {
    let seen = Seen::default();
    let perhaps = || Problem {
        ambiguous: Some(true),
        ..Problem::of(ProblemCode::CommitTimeout, "")
    };
    let url = serve(sequenced(&seen, move |number| match number {
        2 => Some(perhaps()),
        3 => Some(Problem::of(ProblemCode::OutOfOrder, "a replaced leader")),
        _ => None,
    }))
    .await;
    let producer = client(&[&url]).producer("t");
    let record = || NewRecord::text("a").key("k");
    producer.publish(&record()).await.unwrap();
    let delivery = producer.publish(&record()).await.unwrap();
    assert_eq!((delivery.retries, delivery.perhaps_twice), (2, false));
    producer.publish_many(&[record(), record()]).await.unwrap();
    producer.publish(&record()).await.unwrap();
    let seen = seen.lock().unwrap();
    let told: Vec<_> = seen
        .iter()
        .map(|(_, _, epoch, sequence, _)| format!("{epoch}/{sequence}"))
        .collect();
    assert_eq!(told, ["0/0", "0/1", "0/1", "0/1", "0/2", "0/4"]);
    assert!(
        seen.iter()
            .all(|one| (&one.0, &one.1) == (&seen[0].0, &seen[0].1)),
        "one partition, one id"
    );
}

#[tokio::test]
async fn an_idempotent_producer_that_gives_up_begins_anew_with_a_higher_epoch() {
    let seen = Seen::default();
    let perhaps = || Problem {
        ambiguous: Some(true),
        ..Problem::of(ProblemCode::CommitTimeout, "")
    };
    let answered = Arc::new(AtomicUsize::new(0));
    let healthy = Arc::clone(&answered);
    let url = serve(sequenced(&seen, move |_| {
        (healthy.load(Ordering::SeqCst) == 0).then(perhaps)
    }))
    .await;
    let config = ProducerConfig {
        partition: Some(2),
        ..ProducerConfig::default()
    };
    let producer = client(&[&url]).producer_with("t", config);
    let error = producer.publish(&NewRecord::text("a")).await.unwrap_err();
    assert!(matches!(error, PublishError::Unknown(_)), "{error}");
    answered.store(1, Ordering::SeqCst);
    producer.publish(&NewRecord::text("b")).await.unwrap();
    let seen = seen.lock().unwrap();
    let last = seen.last().unwrap();
    assert_eq!(
        (last.0.as_str(), last.2.as_str(), last.3.as_str()),
        ("2", "1", "0")
    );
    assert!(
        seen[..seen.len() - 1]
            .iter()
            .all(|one| one.2 == "0" && one.3 == "0")
    );
}

#[tokio::test]
async fn a_gap_that_every_broker_finds_in_the_sequence_is_closed_by_a_higher_epoch() {
    let seen = Seen::default();
    let healthy = Arc::new(AtomicUsize::new(0));
    let state = Arc::clone(&healthy);
    let gap = move |_| {
        (state.load(Ordering::SeqCst) == 0).then(|| Problem::of(ProblemCode::OutOfOrder, ""))
    };
    let dead = nobody().await;
    let url = serve(sequenced(&seen, gap)).await;
    let config = ProducerConfig {
        partition: Some(2),
        ..ProducerConfig::default()
    };
    let producer = client(&[&url, &dead]).producer_with("t", config);
    let error = producer.publish(&NewRecord::text("a")).await.unwrap_err();
    assert!(matches!(error, PublishError::No(_)), "{error}");
    healthy.store(1, Ordering::SeqCst);
    producer.publish(&NewRecord::text("b")).await.unwrap();
    producer.publish(&NewRecord::text("c")).await.unwrap();
    let seen = seen.lock().unwrap();
    let told: Vec<_> = seen
        .iter()
        .map(|(_, _, epoch, sequence, _)| format!("{epoch}/{sequence}"))
        .collect();
    assert!(
        told.len() > 2 && told[..told.len() - 2].iter().all(|one| one == "0/0"),
        "{told:?}"
    );
    assert_eq!(told[told.len() - 2..], ["1/0", "1/1"]);
}

#[tokio::test]
async fn a_sequence_that_the_log_already_holds_is_not_used_for_other_records() {
    let seen = Seen::default();
    let held = |nth| (nth == 1).then(|| Problem::of(ProblemCode::DuplicateSequence, ""));
    let url = serve(sequenced(&seen, held)).await;
    let config = ProducerConfig {
        partition: Some(2),
        ..ProducerConfig::default()
    };
    let producer = client(&[&url]).producer_with("t", config);
    producer.publish(&NewRecord::text("a")).await.unwrap_err();
    producer.publish(&NewRecord::text("b")).await.unwrap();
    let seen = seen.lock().unwrap();
    let told: Vec<_> = seen
        .iter()
        .map(|(_, _, epoch, sequence, _)| format!("{epoch}/{sequence}"))
        .collect();
    assert_eq!(told, ["0/0", "1/0"]);
}

#[tokio::test]
async fn a_key_goes_where_it_belongs_soon_after_partitions_were_added() {
    let seen = Seen::default();
    let partitions = Arc::new(AtomicU32::new(4));
    let count = Arc::clone(&partitions);
    let describe = move || {
        let answer = match count.load(Ordering::SeqCst) {
            0 => problem(Problem::of(ProblemCode::Unavailable, "")),
            count => Json(json!({"topic": "t", "partition_count": count})).into_response(),
        };
        async move { answer }
    };
    let url = serve(publishes(&seen, |_| None).route("/admin/topics/t", get(describe))).await;
    let key = |key: u8| char::from(key).to_string();
    let moves =
        |key: &String| partition_of_key(key.as_bytes(), 4) != partition_of_key(key.as_bytes(), 8);
    let record = NewRecord::text("a").key((b'a'..=b'z').map(key).find(moves).unwrap());
    let producer = client(&[&url]).producer("t");
    let batches = client(&[&url]).batch_producer("t", ProducerConfig::default());
    let publish = async || {
        producer.publish(&record).await.unwrap();
        batches.send(record.clone()).await.unwrap().await.unwrap();
        seen.lock()
            .unwrap()
            .drain(..)
            .map(|one| one.0.parse::<u32>().unwrap())
            .collect::<Vec<_>>()
    };
    let belongs = |count| partition_of_key(record.key_text().unwrap().as_bytes(), count);
    assert_eq!(publish().await, [belongs(4); 2]);
    partitions.store(0, Ordering::SeqCst);
    pass(Duration::from_secs(60)).await;
    assert_eq!(
        publish().await,
        [belongs(4); 2],
        "nobody says how many there are now"
    );
    partitions.store(8, Ordering::SeqCst);
    pass(Duration::from_secs(60)).await;
    let went = tokio::time::timeout(Duration::from_secs(30), async {
        while publish().await != [belongs(8); 2] {}
    });
    went.await.expect("both learn it");
}

#[tokio::test]
async fn records_that_wait_for_the_number_of_partitions_fail_together() {
    let asked = Arc::new(AtomicUsize::new(0));
    let answers = Arc::new(Semaphore::new(0));
    let counter = Arc::clone(&asked);
    let gate = Arc::clone(&answers);
    let describe = async move || {
        counter.fetch_add(1, Ordering::SeqCst);
        gate.acquire().await.unwrap().forget();
        problem(Problem::of(ProblemCode::TopicNotFound, "gone"))
    };
    let url = serve(Router::new().route("/admin/topics/t", get(describe))).await;
    let producer = client(&[&url]).batch_producer("t", ProducerConfig::default());
    let mut tickets = Vec::new();
    for number in 0..100 {
        tickets.push(
            producer
                .send(NewRecord::json(&number).unwrap())
                .await
                .unwrap(),
        );
    }
    while asked.load(Ordering::SeqCst) == 0 {
        tokio::task::yield_now().await;
    }
    answers.add_permits(100);
    producer.close().await;
    for ticket in tickets {
        let error = ticket.await.unwrap_err();
        assert!(
            matches!(&error, PublishError::No(error) if error.problem().is_some()),
            "{error}"
        );
    }
    assert_eq!(asked.load(Ordering::SeqCst), 1);
}

#[tokio::test]
async fn the_number_of_partitions_is_asked_for_within_the_deadline_of_the_publish() {
    let (router, asked) = counted(|| problem(Problem::of(ProblemCode::Unavailable, "")));
    let url = serve(router).await;
    let config = ProducerConfig {
        deadline: Some(Duration::ZERO),
        ..ProducerConfig::default()
    };
    client(&[&url])
        .producer_with("t", config.clone())
        .publish(&NewRecord::text("a"))
        .await
        .unwrap_err();
    assert_eq!(asked.load(Ordering::SeqCst), 1);
    let producer = client(&[&url]).batch_producer("t", config);
    producer
        .send(NewRecord::text("a"))
        .await
        .unwrap()
        .await
        .unwrap_err();
    assert_eq!(asked.load(Ordering::SeqCst), 2);
}

#[tokio::test]
async fn a_publish_waits_for_those_before_it_within_its_deadline() {
    let asked = Arc::new(Notify::new());
    let told = Arc::clone(&asked);
    let silent = async move || {
        told.notify_one();
        std::future::pending::<StatusCode>().await
    };
    let url = serve(Router::new().fallback(silent)).await;
    let config = ProducerConfig {
        partition: Some(0),
        ..ProducerConfig::default()
    };
    let producer = client(&[&url]).producer_with("t", config);
    let record = NewRecord::text("a");
    let second = async {
        asked.notified().await;
        producer.publish(&record).await.unwrap_err()
    };
    let error = tokio::select! {
        error = second => error,
        published = producer.publish(&record) => panic!("nobody answers the first one: {published:?}"),
    };
    assert!(
        matches!(
            error,
            PublishError::No(CallError::Unavailable { tries: 0, .. })
        ),
        "{error}"
    );
}

#[tokio::test]
async fn the_deadline_of_a_batch_counts_from_its_oldest_record() {
    let asked = Arc::new(AtomicUsize::new(0));
    let answers = Arc::new(Semaphore::new(0));
    let counter = Arc::clone(&asked);
    let gate = Arc::clone(&answers);
    let publish = async move || {
        if counter.fetch_add(1, Ordering::SeqCst) > 0 {
            return problem(Problem::of(ProblemCode::Unavailable, ""));
        }
        gate.acquire().await.unwrap().forget();
        Json(json!({"topic": "t", "results": [{"partition": 0, "offset": 0}]})).into_response()
    };
    let url = serve(Router::new().route("/topics/t/publish", post(publish))).await;
    let config = ProducerConfig {
        partition: Some(0),
        batch_records_max: 1,
        ..ProducerConfig::default()
    };
    let producer = client(&[&url]).batch_producer("t", config);
    let first = producer.send(NewRecord::text("a")).await.unwrap();
    let second = producer.send(NewRecord::text("b")).await.unwrap();
    while asked.load(Ordering::SeqCst) == 0 {
        tokio::task::yield_now().await;
    }
    pass(Duration::from_secs(1)).await;
    answers.add_permits(1);
    first.await.unwrap();
    second.await.unwrap_err();
    assert_eq!(
        asked.load(Ordering::SeqCst),
        2,
        "there was time for one try"
    );
}

#[tokio::test]
async fn records_of_many_partitions_each_follow_their_own_sequence() {
    let seen = Seen::default();
    let url = serve(sequenced(&seen, |_| None)).await;
    let config = ProducerConfig {
        batch_records_max: 5,
        linger: Duration::ZERO,
        ..ProducerConfig::default()
    };
    let producer = client(&[&url]).batch_producer("t", config);
    let mut tickets = Vec::new();
    for number in 0..400 {
        let record = NewRecord::json(&number).unwrap();
        let record = if number % 2 == 0 {
            record.key(format!("k{number}"))
        } else {
            record
        };
        tickets.push(producer.send(record).await.unwrap());
    }
    for ticket in tickets {
        ticket.await.unwrap();
    }
    producer.close().await;
    let mut next: HashMap<String, usize> = HashMap::new();
    for (partition, _, epoch, sequence, count) in seen.lock().unwrap().iter() {
        let next = next.entry(partition.clone()).or_default();
        assert_eq!(
            (epoch.as_str(), sequence.parse()),
            ("0", Ok(*next)),
            "partition {partition}"
        );
        *next += count;
    }
    assert_eq!((next.len(), next.values().sum::<usize>()), (4, 400));
}

#[tokio::test]
async fn a_consumer_goes_on_at_a_learned_broker_without_gap_or_repeat() {
    let log = Log::default();
    log.lock()
        .unwrap()
        .extend((0..25).map(|number| json!(number)));
    let second = serve(broker(&log, 2, Vec::new())).await;
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let first = format!("http://{}", listener.local_addr().unwrap());
    let router = broker(&log, 1, vec![second.clone()]);
    let (kill, killed) = tokio::sync::oneshot::channel::<()>();
    let server = tokio::spawn(async move {
        let stop = async move {
            // Ignore the error that occurs if the test ends before it sends the signal.
            let _ = killed.await;
        };
        axum::serve(listener, router)
            .with_graceful_shutdown(stop)
            .await
    });
    let config = ConsumerConfig {
        max_records: 10,
        ..ConsumerConfig::anonymous("t")
    };
    let mut consumer = client(&[&first]).consumer(config).await.unwrap();
    let mut offsets: Vec<u64> = consumer
        .poll()
        .await
        .unwrap()
        .records
        .iter()
        .map(|record| record.offset)
        .collect();
    kill.send(()).unwrap();
    server.await.unwrap().unwrap();
    while offsets.len() < 25 {
        let batch = consumer.poll().await.unwrap();
        assert_eq!(batch.broker, second);
        offsets.extend(batch.records.iter().map(|record| record.offset));
    }
    assert_eq!(offsets, (0..25).collect::<Vec<u64>>());
}

#[tokio::test]
async fn reading_from_latest_skips_what_is_there_already() {
    let log = Log::default();
    log.lock()
        .unwrap()
        .extend((0..5).map(|number| json!(number)));
    let url = serve(broker(&log, 1, Vec::new())).await;
    let config = ConsumerConfig {
        start: Start::Latest,
        ..ConsumerConfig::anonymous("t")
    };
    let mut consumer = client(&[&url]).consumer(config).await.unwrap();
    log.lock().unwrap().push(json!("new"));
    let batch = consumer.poll().await.unwrap();
    assert_eq!(
        batch
            .records
            .iter()
            .map(|record| record.offset)
            .collect::<Vec<_>>(),
        [5]
    );
}

#[tokio::test]
async fn a_poll_that_is_given_up_loses_nothing() {
    let log = Log::default();
    log.lock()
        .unwrap()
        .extend((0..3).map(|number| json!(number)));
    let url = serve(broker(&log, 1, Vec::new())).await;
    let mut consumer = client(&[&url])
        .consumer(ConsumerConfig::anonymous("t"))
        .await
        .unwrap();
    for _ in 0..3 {
        let poll = std::pin::pin!(consumer.poll());
        assert!(
            futures::poll!(poll).is_pending(),
            "a request takes more than one look"
        );
    }
    assert_eq!(consumer.poll().await.unwrap().records.len(), 3);
}

#[tokio::test]
async fn a_member_that_was_fenced_joins_again_and_returns_nothing_twice() {
    let log = Log::default();
    log.lock()
        .unwrap()
        .extend((0..20).map(|number| json!(number)));
    let polls = Arc::new(AtomicUsize::new(0));
    let joins = Arc::new(AtomicUsize::new(0));
    let counted_polls = Arc::clone(&polls);
    let counted_joins = Arc::clone(&joins);
    let subscribe = move || {
        counted_joins.fetch_add(1, Ordering::SeqCst);
        // Report that the group has no committed offset. A consumer that rejoins after losing its
        // membership is therefore told to start at offset 0.
        async {
            Json(json!({
                "topic": "t", "start_offset": 0, "committed": -1, "replica_id": 1, "session_timeout_ms": 10_000,
                "partitions": [{"partition": 0, "start_offset": 0, "committed": -1, "leader": 1}],
            }))
        }
    };
    let poll = move |log: State<Log>, query: Query<HashMap<String, String>>| async move {
        if counted_polls.fetch_add(1, Ordering::SeqCst) == 1 {
            return problem(Problem {
                partition: Some(0),
                ..Problem::of(ProblemCode::MemberFenced, "")
            });
        }
        read(log, query, 1).await.into_response()
    };
    let router = Router::new()
        .route("/subscribe", post(subscribe))
        .route("/poll", get(poll))
        .with_state(log);
    let url = serve(router).await;
    let config = ConsumerConfig {
        max_records: 10,
        ..ConsumerConfig::group("t", "g", "c")
    };
    let mut consumer = client(&[&url]).consumer(config).await.unwrap();
    let mut offsets = Vec::new();
    for _ in 0..2 {
        offsets.extend(
            consumer
                .poll()
                .await
                .unwrap()
                .records
                .iter()
                .map(|record| record.offset),
        );
    }
    assert_eq!(offsets, (0..20).collect::<Vec<u64>>());
    assert_eq!(joins.load(Ordering::SeqCst), 2);
}

/// The coordinator's state for one group, or for a consumer without a group.
#[derive(Default)]
struct Group {
    topic_id: u128,
    /// The assigned partitions and their committed offsets (−1: none).
    given: Vec<(u32, i64)>,
    /// Every commit that was made.
    commits: Vec<(u32, i64)>,
    /// The partitions whose commits are rejected, with the error code.
    refused: Vec<(u32, ProblemCode)>,
    /// The current member epoch. A membership with any other epoch has expired.
    epoch: u64,
    /// The partitions whose polls get no response.
    silent: Vec<u32>,
    /// The number of polls that got no response.
    unanswered: usize,
    /// The partitions whose end offset cannot be looked up.
    leaderless: Vec<u32>,
    /// The offset that every lookup by timestamp returns.
    since: usize,
    /// The partitions that currently cannot be read.
    refused_polls: Vec<u32>,
    /// The session timeout in milliseconds. 0 means ten seconds.
    session_ms: u64,
    /// The number of requests that only renewed a session.
    heartbeats: usize,
    /// The instance id of the consumer that currently holds the consumer id. `None` for a consumer
    /// without a group.
    instance: Option<String>,
    /// The number of requests from a consumer instance whose consumer id had been taken over by
    /// another instance.
    former: usize,
}

impl Group {
    /// Returns whether a member epoch belongs to an expired membership.
    fn ended(&self, member_epoch: Option<u64>) -> bool {
        member_epoch.is_some_and(|epoch| epoch != self.epoch)
    }

    /// Returns whether a request comes from a consumer whose id another instance has taken over.
    fn is_former(&mut self, instance: Option<&str>) -> bool {
        let former = self.instance.as_deref() != instance;
        self.former += usize::from(former);
        former
    }

    /// Returns the error code with which a partition's commits are rejected, if any.
    fn refusal(&self, partition: u32) -> Option<ProblemCode> {
        self.refused
            .iter()
            .find(|refused| refused.0 == partition)
            .map(|refused| refused.1)
    }

    fn session_timeout_ms(&self) -> u64 {
        if self.session_ms == 0 {
            10_000
        } else {
            self.session_ms
        }
    }

    /// Returns the response to a subscribe request.
    fn membership(&self) -> Value {
        let given = self.given.iter().map(|(partition, committed)| {
            json!({
                "partition": partition, "start_offset": committed + 1, "committed": committed,
                "has_position": *committed >= 0, "leader": 1,
            })
        });
        json!({
            "topic": "t", "topic_id": uuid::Uuid::from_u128(self.topic_id), "start_offset": 0, "committed": -1,
            "replica_id": 1, "session_timeout_ms": self.session_timeout_ms(), "member_epoch": self.epoch,
            "partitions": given.collect::<Vec<_>>(),
        })
    }
}

fn taken_over() -> Response {
    problem(Problem {
        taken_over: Some(true),
        ..Problem::of(ProblemCode::MemberFenced, "")
    })
}

/// Returns a fake broker that coordinates `group`. Every partition of its topic serves the same
/// records, which come from `log`.
fn coordinator(log: &Log, group: &Arc<Mutex<Group>>) -> Router {
    let [joined, committed, polled, looked] = std::array::from_fn(|_| Arc::clone(group));
    let subscribe = move |Json(body): Json<Value>| async move {
        let mut group = joined.lock().unwrap();
        if body["member_epoch"].is_null() {
            group.instance = body["instance"].as_str().map(str::to_owned);
        }
        if group.is_former(body["instance"].as_str()) {
            return taken_over();
        }
        group.heartbeats += usize::from(!body["member_epoch"].is_null() && body["owned"].is_null());
        if group.ended(body["member_epoch"].as_u64()) {
            return problem(Problem::of(ProblemCode::MemberFenced, ""));
        }
        Json(group.membership()).into_response()
    };
    let commit = move |Json(body): Json<Value>| async move {
        let mut group = committed.lock().unwrap();
        if group.is_former(body["instance"].as_str()) {
            return taken_over();
        }
        let partition = u32::try_from(body["partition"].as_u64().unwrap()).unwrap();
        let offset = body["offset"].as_i64().unwrap();
        if let Some(code) = group.refusal(partition) {
            return problem(Problem::of(code, ""));
        }
        group.commits.push((partition, offset));
        group
            .given
            .iter_mut()
            .filter(|given| given.0 == partition)
            .for_each(|given| given.1 = offset);
        Json(json!({"topic": "t", "partition": partition, "committed": offset, "replica_id": 1}))
            .into_response()
    };
    let poll = move |log: State<Log>, query: Query<HashMap<String, String>>| async move {
        let silent = {
            let mut group = polled.lock().unwrap();
            if group.is_former(query.get("instance").map(String::as_str)) {
                return taken_over();
            }
            if group.ended(
                query
                    .get("member_epoch")
                    .map(|epoch| epoch.parse().unwrap()),
            ) {
                return problem(Problem::of(ProblemCode::MemberFenced, ""));
            }
            let partition = query["partition"].parse().unwrap();
            if group.refused_polls.contains(&partition) {
                return problem(Problem::of(ProblemCode::Unavailable, ""));
            }
            let silent = group.silent.contains(&partition);
            group.unanswered += usize::from(silent);
            silent
        };
        if silent {
            std::future::pending::<()>().await;
        }
        read(log, query, 1).await.into_response()
    };
    let records = move |log: State<Log>, mut query: Query<HashMap<String, String>>| async move {
        {
            let group = looked.lock().unwrap();
            if group
                .leaderless
                .contains(&query["partition"].parse().unwrap())
            {
                return problem(Problem::of(ProblemCode::Unavailable, ""));
            }
            if query["from"].starts_with("timestamp:") {
                // Add 1 because the `read` helper starts one record before the requested offset.
                // The response then starts at `group.since`.
                query.insert("from_offset".to_owned(), (group.since + 1).to_string());
            }
        }
        read(log, query, 1).await.into_response()
    };
    Router::new()
        .route("/subscribe", post(subscribe))
        .route("/commit", post(commit))
        .route("/poll", get(poll))
        .route("/topics/t/records", get(records))
        .with_state(Arc::clone(log))
}

/// Polls until there are records; returns their partition and offsets.
async fn next_records(consumer: &mut Consumer) -> (u32, Vec<u64>) {
    let records = async {
        loop {
            let batch = consumer.poll().await.unwrap();
            if !batch.records.is_empty() {
                return (
                    batch.partition.unwrap(),
                    batch.records.iter().map(|record| record.offset).collect(),
                );
            }
        }
    };
    tokio::time::timeout(Duration::from_secs(30), records)
        .await
        .expect("there are records")
}

#[tokio::test]
async fn a_member_that_begins_at_the_end_keeps_that_place_when_it_joins_again() {
    let log = Log::new(Mutex::new(vec![json!(0); 5]));
    let group = Arc::new(Mutex::new(Group {
        given: vec![(0, -1)],
        ..Group::default()
    }));
    let url = serve(coordinator(&log, &group)).await;
    let config = ConsumerConfig {
        start: Start::Latest,
        ..ConsumerConfig::group("t", "g", "c")
    };
    let mut consumer = client(&[&url]).consumer(config.clone()).await.unwrap();
    assert_eq!(
        group.lock().unwrap().commits,
        [(0, 4)],
        "who takes over begins there too"
    );
    log.lock().unwrap().extend([json!(5), json!(6)]);
    group.lock().unwrap().epoch = 1;
    assert_eq!(next_records(&mut consumer).await, (0, vec![5, 6]));
    *group.lock().unwrap() = Group {
        given: vec![(0, -1)],
        refused: vec![(0, ProblemCode::MemberFenced)],
        ..Group::default()
    };
    let late = client(&[&url])
        .consumer(config)
        .await
        .expect("a refused start is no error");
    assert_eq!(late.partitions(), [0_u32; 0], "another member has it");
}

#[tokio::test]
async fn a_refused_commit_concerns_its_partition_only() {
    let log = Log::new(Mutex::new(vec![json!(0); 3]));
    let group = Arc::new(Mutex::new(Group {
        given: vec![(0, -1), (1, -1)],
        ..Group::default()
    }));
    let url = serve(coordinator(&log, &group)).await;
    let mut consumer = client(&[&url])
        .consumer(ConsumerConfig::group("t", "g", "c"))
        .await
        .unwrap();
    let mut read = [
        next_records(&mut consumer).await,
        next_records(&mut consumer).await,
    ];
    read.sort();
    assert_eq!(read, [(0, vec![0, 1, 2]), (1, vec![0, 1, 2])]);
    group
        .lock()
        .unwrap()
        .refused
        .push((0, ProblemCode::MemberFenced));
    let error = consumer.commit().await.unwrap_err();
    assert!(
        matches!(error, ConsumeError::Fenced { partition: 0 }),
        "{error}"
    );
    assert_eq!(group.lock().unwrap().commits, [(1, 2)]);
    consumer
        .commit()
        .await
        .expect("there is nothing left to commit");
    group.lock().unwrap().refused.clear();
    pass(Duration::from_secs(5)).await;
    assert_eq!(
        next_records(&mut consumer).await,
        (0, vec![0, 1, 2]),
        "it has the partition again"
    );
}

#[tokio::test]
async fn commits_go_on_behind_a_refusal_and_stop_where_no_broker_answers() {
    let log = Log::new(Mutex::new(vec![json!(0); 3]));
    let group = Arc::new(Mutex::new(Group {
        given: vec![(0, -1), (1, -1)],
        ..Group::default()
    }));
    let url = serve(coordinator(&log, &group)).await;
    let mut consumer = client(&[&url])
        .consumer(ConsumerConfig::group("t", "g", "c"))
        .await
        .unwrap();
    next_records(&mut consumer).await;
    next_records(&mut consumer).await;
    for (code, commits) in [
        (ProblemCode::Unavailable, vec![]),
        (ProblemCode::OffsetOutOfRange, vec![(1_u32, 2_i64)]),
    ] {
        group.lock().unwrap().refused = vec![(0, code)];
        consumer.commit().await.unwrap_err();
        assert_eq!(group.lock().unwrap().commits, commits, "{code}");
    }
}

#[tokio::test]
async fn a_consumer_whose_name_was_taken_over_ends_for_good() {
    let log = Log::new(Mutex::new(vec![json!(0); 3]));
    let group = Arc::new(Mutex::new(Group {
        given: vec![(0, -1)],
        ..Group::default()
    }));
    let url = serve(coordinator(&log, &group)).await;
    let client = client(&[&url]);
    let mut former = client
        .consumer(ConsumerConfig::group("t", "g", "c"))
        .await
        .unwrap();
    next_records(&mut former).await;
    let mut latter = client
        .consumer(ConsumerConfig::group("t", "g", "c"))
        .await
        .unwrap();
    let error = former.commit().await.unwrap_err();
    assert!(matches!(error, ConsumeError::TakenOver), "{error}");
    assert!(matches!(former.poll().await, Err(ConsumeError::TakenOver)));
    assert!(matches!(
        former.commit_to(0, 2).await,
        Err(ConsumeError::TakenOver)
    ));
    former.leave().await.expect("there is nothing to leave");
    assert_eq!(
        group.lock().unwrap().former,
        1,
        "nothing more was asked under that name"
    );
    assert_eq!(next_records(&mut latter).await, (0, vec![0, 1, 2]));
}

#[tokio::test]
async fn a_consumer_whose_name_was_taken_over_while_its_caller_works_sends_no_more_heartbeats() {
    let log = Log::new(Mutex::new(vec![json!(0); 3]));
    let group = Arc::new(Mutex::new(Group {
        given: vec![(0, -1)],
        ..Group::default()
    }));
    let url = serve(coordinator(&log, &group)).await;
    let mut consumer = client(&[&url])
        .consumer(ConsumerConfig::group("t", "g", "c"))
        .await
        .unwrap();
    next_records(&mut consumer).await;
    group.lock().unwrap().instance = Some("another".to_owned());
    pass(Duration::from_secs(4)).await;
    while group.lock().unwrap().former == 0 {
        tokio::task::yield_now().await;
    }
    assert!(matches!(
        consumer.poll().await,
        Err(ConsumeError::TakenOver)
    ));
    pass(Duration::from_secs(4)).await;
    assert!(matches!(
        consumer.poll().await,
        Err(ConsumeError::TakenOver)
    ));
    let instance = group.lock().unwrap().instance.clone();
    assert_eq!(
        instance.as_deref(),
        Some("another"),
        "it did not join again"
    );
}

#[tokio::test]
async fn a_group_goes_on_where_it_is_whatever_start_its_workers_name() {
    let log = Log::new(Mutex::new(vec![json!(0); 5]));
    let group = Arc::new(Mutex::new(Group {
        given: vec![(0, 2)],
        ..Group::default()
    }));
    let client = client(&[&serve(coordinator(&log, &group)).await]);
    let config = ConsumerConfig {
        start: Start::Earliest,
        ..ConsumerConfig::worker("t", "g")
    };
    let mut worker = client.consumer(config.clone()).await.unwrap();
    assert_eq!(worker.resumed().get(&0), Some(&3));
    assert_eq!(next_records(&mut worker).await, (0, vec![3, 4]));
    let again = ConsumerConfig {
        commit_start: false,
        ..config
    };
    let mut again = client.consumer(again).await.unwrap();
    assert_eq!(next_records(&mut again).await, (0, vec![0, 1, 2, 3, 4]));
    assert!(again.resumed().is_empty());
}

#[tokio::test]
async fn a_worker_that_waits_has_a_partition_soon_after_it_became_free() {
    let log = Log::new(Mutex::new(vec![json!(0); 3]));
    let group = Arc::new(Mutex::new(Group::default()));
    let url = serve(coordinator(&log, &group)).await;
    let config = ConsumerConfig {
        wait: Duration::ZERO,
        ..ConsumerConfig::worker("t", "g")
    };
    let mut spare = client(&[&url]).consumer(config).await.unwrap();
    assert_eq!(spare.partitions(), [0_u32; 0]);
    group.lock().unwrap().given = vec![(0, 0)];
    pass(Duration::from_secs(1)).await;
    let offsets: Vec<_> = spare
        .poll()
        .await
        .unwrap()
        .records
        .iter()
        .map(|record| record.offset)
        .collect();
    assert_eq!(offsets, [1, 2]);
}

#[tokio::test]
async fn a_reader_without_a_group_reads_only_the_partitions_it_names() {
    let log = Log::new(Mutex::new(vec![json!(0); 3]));
    let group = Arc::new(Mutex::new(Group {
        given: vec![(0, -1), (1, -1)],
        ..Group::default()
    }));
    let url = serve(coordinator(&log, &group)).await;
    let config = ConsumerConfig {
        partitions: vec![1],
        ..ConsumerConfig::anonymous("t")
    };
    let mut consumer = client(&[&url]).consumer(config).await.unwrap();
    assert_eq!(consumer.partitions(), [1]);
    assert_eq!(consumer.ends().await.unwrap(), BTreeMap::from([(1, 3)]));
    assert_eq!(next_records(&mut consumer).await, (1, vec![0, 1, 2]));
    assert_eq!(consumer.position(1), 3);
}

#[tokio::test]
async fn brokers_are_tried_while_nobody_waits_for_a_poll() {
    let (polls, tries) = counted(|| problem(Problem::of(ProblemCode::Unavailable, "")));
    let subscribed =
        Json(json!({"topic": "t", "start_offset": 0, "committed": -1, "replica_id": 1}));
    let url = serve(polls.route("/subscribe", post(async move || subscribed))).await;
    let client = Client::new(&[url]).unwrap();
    let mut consumer = client
        .consumer(ConsumerConfig::anonymous("t"))
        .await
        .unwrap();
    assert!(futures::poll!(std::pin::pin!(consumer.poll())).is_pending());
    let again = async {
        while tries.load(Ordering::SeqCst) < 2 {
            tokio::task::yield_now().await;
        }
    };
    tokio::time::timeout(Duration::from_secs(30), again)
        .await
        .expect("the poll is tried again");
}

#[tokio::test]
async fn long_work_on_one_batch_is_no_failure_of_the_next_poll() {
    for config in [
        ConsumerConfig::group("t", "g", "c"),
        ConsumerConfig::anonymous("t"),
    ] {
        let log = Log::new(Mutex::new(vec![json!(0); 3]));
        let given = vec![(0, -1), (1, -1)];
        let group = Arc::new(Mutex::new(Group {
            given,
            silent: vec![1],
            ..Group::default()
        }));
        let url = serve(coordinator(&log, &group)).await;
        let mut consumer = client(&[&url]).consumer(config).await.unwrap();
        assert_eq!(next_records(&mut consumer).await, (0, vec![0, 1, 2]));
        while group.lock().unwrap().unanswered == 0 {
            tokio::task::yield_now().await;
        }
        {
            let mut group = group.lock().unwrap();
            group.epoch = 1;
            group.silent = Vec::new();
        }
        pass(Duration::from_secs(60)).await;
        assert_eq!(next_records(&mut consumer).await, (1, vec![0, 1, 2]));
    }
}

#[tokio::test]
async fn a_member_keeps_its_session_while_its_caller_works_but_not_for_ever() {
    let log = Log::new(Mutex::new(vec![json!(0); 3]));
    let group = Arc::new(Mutex::new(Group {
        given: vec![(0, -1)],
        ..Group::default()
    }));
    let url = serve(coordinator(&log, &group)).await;
    let config = ConsumerConfig {
        work_max: Duration::from_secs(9),
        ..ConsumerConfig::group("t", "g", "c")
    };
    let mut consumer = client(&[&url]).consumer(config).await.unwrap();
    next_records(&mut consumer).await;
    let beaten = || group.lock().unwrap().heartbeats;
    for beats in [1, 2] {
        pass(Duration::from_secs(4)).await;
        while beaten() < beats {
            tokio::task::yield_now().await;
        }
    }
    pass(Duration::from_secs(4)).await;
    for _ in 0..100 {
        tokio::task::yield_now().await;
    }
    assert_eq!(beaten(), 2, "a caller that hangs loses its partitions");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_keeps_its_session_while_its_caller_holds_the_thread() {
    let log = Log::new(Mutex::new(vec![json!(0); 3]));
    let group = Group {
        given: vec![(0, -1)],
        session_ms: 300,
        ..Group::default()
    };
    let group = Arc::new(Mutex::new(group));
    let url = serve(coordinator(&log, &group)).await;
    let config = ConsumerConfig {
        work_max: Duration::MAX,
        ..ConsumerConfig::group("t", "g", "c")
    };
    let mut consumer = client(&[&url]).consumer(config).await.unwrap();
    let work = tokio::spawn(async move {
        next_records(&mut consumer).await;
        let before = group.lock().unwrap().heartbeats;
        let begun = std::time::Instant::now();
        while group.lock().unwrap().heartbeats < before + 2 {
            assert!(
                begun.elapsed() < Duration::from_secs(30),
                "nobody renews the session"
            );
            std::hint::spin_loop();
        }
    });
    work.await.unwrap();
}

#[tokio::test]
async fn a_partition_that_nobody_can_read_is_told_of_while_others_have_records() {
    let log = Log::new(Mutex::new(vec![json!(0); 500]));
    let given = vec![(0, -1), (1, -1)];
    let group = Group {
        given,
        refused_polls: vec![1],
        ..Group::default()
    };
    let url = serve(coordinator(&log, &Arc::new(Mutex::new(group)))).await;
    let config = ConsumerConfig {
        max_records: 1,
        ..ConsumerConfig::anonymous("t")
    };
    let mut consumer = client(&[&url]).consumer(config).await.unwrap();
    let told = async {
        while consumer.poll().await.is_ok() {
            pass(Duration::from_secs(1)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(400), told)
        .await
        .expect("the caller is told");
}

#[tokio::test]
async fn a_partition_whose_start_nobody_knows_is_taken_up_later() {
    for config in [
        ConsumerConfig::group("t", "g", "c"),
        ConsumerConfig::anonymous("t"),
    ] {
        let log = Log::new(Mutex::new(vec![json!(0); 5]));
        let given = vec![(0, -1), (1, -1)];
        let group = Group {
            given,
            leaderless: vec![1],
            since: 5,
            ..Group::default()
        };
        let group = Arc::new(Mutex::new(group));
        let url = serve(coordinator(&log, &group)).await;
        let config = ConsumerConfig {
            start: Start::Latest,
            ..config
        };
        let mut consumer = client(&[&url]).consumer(config).await.unwrap();
        assert_eq!(consumer.partitions(), [0]);
        log.lock()
            .unwrap()
            .push(json!("published before the partition is taken up"));
        assert_eq!(next_records(&mut consumer).await, (0, vec![5]));
        group.lock().unwrap().leaderless.clear();
        pass(Duration::from_secs(10)).await;
        assert_eq!(next_records(&mut consumer).await, (1, vec![5]));
    }
}

#[tokio::test]
async fn a_broker_that_lets_go_of_its_readers_is_left() {
    let log = Log::default();
    let first = serve(broker(&log, 1, Vec::new())).await;
    let second = serve(broker(&log, 2, Vec::new())).await;
    let mut consumer = client(&[&first, &second])
        .consumer(ConsumerConfig::anonymous("t"))
        .await
        .unwrap();
    let left = async { while consumer.poll().await.unwrap().broker != second {} };
    tokio::time::timeout(Duration::from_secs(30), left)
        .await
        .expect("the other one is asked");
}

#[tokio::test]
async fn a_stream_of_events_that_ends_at_once_is_opened_at_another_broker() {
    let (stopping, _) = counted(|| "id: 1-a-5\n\nretry: 500\n\n".into_response());
    let event = "id: 2-b-1\nevent: topic_created\ndata: {\"id\":\"2-b-1\",\"at_ms\":0,\"event\":\"topic_created\"}\n\n";
    let (well, _) = counted(move || event.into_response());
    let first = serve(stopping).await;
    let second = serve(well).await;
    let mut events = client(&[&first, &second]).admin().follow_events(None);
    let observed = tokio::time::timeout(Duration::from_secs(30), events.next()).await;
    assert!(
        matches!(observed, Ok(Ok(Observed::Event(_)))),
        "{observed:?}"
    );
}

#[tokio::test]
async fn a_reader_without_a_group_notices_added_partitions_and_a_topic_made_again() {
    let log = Log::new(Mutex::new(vec![json!(0); 3]));
    let group = Arc::new(Mutex::new(Group {
        given: vec![(0, -1)],
        ..Group::default()
    }));
    let url = serve(coordinator(&log, &group)).await;
    let config = ConsumerConfig {
        start: Start::Offset(2),
        ..ConsumerConfig::anonymous("t")
    };
    let mut consumer = client(&[&url]).consumer(config).await.unwrap();
    assert_eq!(next_records(&mut consumer).await, (0, vec![2]));
    group.lock().unwrap().given.push((1, -1));
    pass(Duration::from_secs(10)).await;
    assert_eq!(next_records(&mut consumer).await, (1, vec![0, 1, 2]));
    *group.lock().unwrap() = Group {
        topic_id: 1,
        given: vec![(0, -1)],
        ..Group::default()
    };
    pass(Duration::from_secs(10)).await;
    assert_eq!(next_records(&mut consumer).await, (0, vec![0, 1, 2]));
    assert_eq!(consumer.partitions(), [0]);
}

#[tokio::test]
async fn a_broker_tells_of_a_change_before_the_client_gives_up() {
    let seen = Arc::new(Mutex::new(Vec::new()));
    let told = Arc::clone(&seen);
    let router = Router::new().fallback(move |Query(query): Query<HashMap<String, String>>| {
        told.lock().unwrap().push(query.get("timeout_ms").cloned());
        async { problem(Problem::of(ProblemCode::Conflict, "")) }
    });
    let admin = client(&[&serve(router).await]).admin();
    let guard = pubsub_client::admin::Guard::default();
    admin
        .ensure_topic(&TopicCreation::default(), &guard)
        .await
        .unwrap_err();
    admin.ensure_topics(&[], &guard).await.unwrap_err();
    admin
        .patch_topic("t", &TopicPatch::default(), &guard)
        .await
        .unwrap_err();
    admin
        .reassign("t", &ReassignRequest::default())
        .await
        .unwrap_err();
    admin.cancel_moves("t").await.unwrap_err();
    admin.delete_topic("t", false).await.unwrap_err();
    admin.drain(BrokerId(1)).await.unwrap_err();
    admin.cancel_drain(BrokerId(1)).await.unwrap_err();
    admin.elect("t", None, None, false).await.unwrap_err();
    assert_eq!(
        *seen.lock().unwrap(),
        vec![Some("9000".to_owned()); 9],
        "answers are waited for 10 seconds"
    );
}

#[tokio::test]
async fn a_deletion_whose_answer_was_lost_is_not_sent_again() {
    let requests = Arc::new(AtomicUsize::new(0));
    let admin = client(&[&hangs_up(Arc::clone(&requests)).await]).admin();
    let topic = admin.delete_topic("t", false).await.unwrap_err();
    let group = admin.delete_group("g").await.unwrap_err();
    assert!(
        matches!(
            (&topic, &group),
            (CallError::Unknown { .. }, CallError::Unknown { .. })
        ),
        "{topic}, {group}"
    );
    assert_eq!(requests.load(Ordering::SeqCst), 2);
}

/// Returns a fake broker that behaves like a release before 0.3.0: it reports its cluster id only
/// in `/metadata`. Its broker list contains `peer`. It counts the requests to all other routes, and
/// rejects those requests if `busy` is set.
fn older_broker(cluster: u128, peer: &str, busy: bool) -> (Router, Arc<AtomicUsize>) {
    let (router, count) = counted(move || match busy {
        true => problem(Problem::of(
            ProblemCode::NotEnoughReplicas,
            "too few replicas",
        )),
        false => Json(json!({})).into_response(),
    });
    let metadata = Json(json!({"cluster_id": uuid::Uuid::from_u128(cluster)}));
    let brokers = Json(json!({"brokers": [{"api_base": peer}]}));
    let router = router
        .route("/metadata", get(move || async move { metadata }))
        .route("/admin/brokers", get(move || async move { brokers }));
    (router, count)
}

#[tokio::test]
async fn a_learned_broker_of_an_older_release_is_used_only_if_it_is_of_the_same_cluster() {
    for (cluster, requests) in [(1, 1), (2, 0)] {
        let (router, count) = older_broker(cluster, "", false);
        let given = serve(older_broker(1, &serve(router).await, true).0).await;
        let client = client(&[&given]);
        assert!(client.transport().discover().await);
        let outcome = client.transport().send(change()).await;
        assert_eq!(
            (outcome.is_ok(), count.load(Ordering::SeqCst)),
            (requests == 1, requests)
        );
        assert!(
            outcome
                .err()
                .is_none_or(|error| error.to_string().contains("too few replicas"))
        );
    }
}

#[tokio::test]
async fn a_rejection_says_when_the_token_of_the_pod_was_withheld() {
    let url =
        serve(counted(|| problem(Problem::of(ProblemCode::Unauthenticated, "no token"))).0).await;
    let token = tempfile::NamedTempFile::new().unwrap();
    let credentials = pubsub_client::credentials::Credentials::Pod(token.path().to_owned());
    let client = Client::with_config(
        &[url],
        TransportConfig {
            credentials,
            ..quick()
        },
    )
    .unwrap();
    let error = client.admin().brokers().await.unwrap_err().to_string();
    assert!(
        error.contains("was not sent") && error.contains("SERVICE.NAMESPACE.svc"),
        "{error}"
    );
}
