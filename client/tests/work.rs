//! Tests of workers against a fake queue, which is a small HTTP server on loopback.
#![allow(clippy::unwrap_used)]

use axum::extract::State;
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use axum::routing::post;
use axum::{Json, Router};
use pubsub_api::wire::error::{Problem, ProblemCode};
use pubsub_client::Client;
use pubsub_client::retry::RetryPolicy;
use pubsub_client::transport::{CallError, TransportConfig};
use pubsub_client::work::{Failed, TakenRecord, Verdicts, WorkConfig, Worker};
use serde_json::{Value, json};
use std::collections::VecDeque;
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::net::TcpListener;
use tokio::sync::{Barrier, Notify, Semaphore};

/// How long a test waits for an expected event.
const DEADLINE: Duration = Duration::from_secs(30);

/// The state of a fake work queue: the records to deliver, and the requests that workers have sent.
#[derive(Clone, Default)]
struct Queue {
    /// The records to deliver, as offset and attempt number.
    records: Arc<Mutex<VecDeque<(u64, u32)>>>,
    takes: Arc<Mutex<Vec<Value>>>,
    acks: Arc<Mutex<Vec<Value>>>,
    /// Notified of each request.
    asked: Arc<Notify>,
    /// The number of upcoming requests for records that fail as unavailable.
    outage: Arc<AtomicU32>,
    /// If set, each request for records waits for a permit.
    gate: Option<Arc<Semaphore>>,
    ack_wait_ms: Option<u64>,
    /// Whether the queue rejects a snooze, as a cluster does during an upgrade.
    rejects_snooze: bool,
    /// Whether responses without records say that the queue is blocked.
    is_blocked: bool,
}

impl Queue {
    fn of(offsets: std::ops::Range<u64>) -> Self {
        let records = Arc::new(Mutex::new(offsets.map(|offset| (offset, 1)).collect()));
        Self {
            records,
            ..Self::default()
        }
    }

    /// Returns all verdicts that were received, as kind, receipts and reason.
    fn said(&self) -> Vec<(String, Vec<String>, Option<String>)> {
        let takes = self.takes.lock().unwrap();
        let acks = self.acks.lock().unwrap();
        let mut said = Vec::new();
        for body in takes.iter().chain(acks.iter()) {
            for what in ["done", "retry", "dead", "renew", "back", "snooze"] {
                if let Some(receipts) = body.get(what) {
                    let reason = body
                        .get("reason")
                        .and_then(Value::as_str)
                        .map(str::to_owned);
                    said.push((
                        what.to_owned(),
                        serde_json::from_value(receipts.clone()).unwrap(),
                        reason,
                    ));
                }
            }
        }
        said
    }

    /// Returns the receipts with one kind of verdict, however they were divided among requests.
    fn reported(&self, kind: &str) -> Vec<String> {
        let of_kind = self.said().into_iter().filter(|(what, ..)| what == kind);
        let mut receipts = Vec::from_iter(of_kind.flat_map(|(_, receipts, _)| receipts));
        receipts.sort();
        receipts
    }

    async fn wait_for(&self, is_so: impl Fn(&Self) -> bool) {
        let seen = async {
            loop {
                let asked = self.asked.notified();
                if is_so(self) {
                    return;
                }
                asked.await;
            }
        };
        tokio::time::timeout(DEADLINE, seen)
            .await
            .expect("it happens");
    }

    async fn client(&self) -> Client {
        let router = Router::new()
            .route("/take", post(take))
            .route("/ack", post(ack))
            .with_state(self.clone());
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        tokio::spawn(async move { axum::serve(listener, router).await });
        let retry = RetryPolicy {
            first: Duration::from_millis(2),
            cap: Duration::from_millis(10),
            deadline: Duration::from_millis(100),
        };
        Client::with_config(
            &[url],
            TransportConfig {
                retry,
                ..TransportConfig::default()
            },
        )
        .unwrap()
    }

    async fn worker(&self, config: WorkConfig) -> Worker {
        self.client().await.worker(config).unwrap()
    }
}

async fn take(State(queue): State<Queue>, Json(body): Json<Value>) -> Response {
    let fewer = |left: u32| left.checked_sub(1);
    if queue
        .outage
        .try_update(Ordering::SeqCst, Ordering::SeqCst, fewer)
        .is_ok()
    {
        let problem = Problem::of(ProblemCode::Unavailable, "no coordinator");
        return (StatusCode::SERVICE_UNAVAILABLE, Json(problem)).into_response();
    }
    let count = body["max_records"].as_u64().unwrap();
    queue.takes.lock().unwrap().push(body);
    queue.asked.notify_waiters();
    if let Some(gate) = &queue.gate {
        gate.acquire().await.unwrap().forget();
    }
    let next: Vec<_> = (0..count)
        .filter_map(|_| queue.records.lock().unwrap().pop_front())
        .collect();
    let waiting_for = next.is_empty().then_some("records");
    let records: Vec<Value> = next.iter()
        .map(|(offset, attempt)| {
            json!({
                "receipt": format!("0:{offset}:1"), "attempt": attempt, "partition": 0, "offset": offset, "ts_ms": 0,
                "key": null, "value": offset, "headers": {},
            })
        })
        .collect();
    let ack_wait_ms = queue.ack_wait_ms.unwrap_or(30_000);
    let mut response = json!({"topic": "t", "records": records, "ack_wait_ms": ack_wait_ms, "waiting_for": waiting_for, "replica_id": 1});
    if queue.is_blocked && next.is_empty() {
        response["blocked"] = json!({"cause": "open_jobs", "message": "it is full"});
    }
    Json(response).into_response()
}

async fn ack(State(queue): State<Queue>, Json(body): Json<Value>) -> Response {
    if queue.rejects_snooze && body.get("snooze").is_some() {
        let problem = Problem::of(ProblemCode::Unsupported, "not yet");
        return (StatusCode::UNPROCESSABLE_ENTITY, Json(problem)).into_response();
    }
    queue.acks.lock().unwrap().push(body);
    queue.asked.notify_waiters();
    Json(json!({"topic": "t", "group_id": "g", "acked": 1, "replica_id": 1})).into_response()
}

fn until_empty() -> WorkConfig {
    WorkConfig {
        until_empty: true,
        ..WorkConfig::new("t", "g")
    }
}

fn receipts(offsets: impl IntoIterator<Item = u64>) -> Vec<String> {
    offsets
        .into_iter()
        .map(|offset| format!("0:{offset}:1"))
        .collect()
}

#[tokio::test]
async fn what_became_of_a_record_travels_with_the_request_for_the_next() {
    let queue = Queue::of(0..3);
    let worker = queue.worker(until_empty()).await;
    worker
        .run(std::future::pending::<()>(), async |_| Ok(()))
        .await
        .unwrap();
    let done = queue
        .takes
        .lock()
        .unwrap()
        .iter()
        .map(|body| body["done"][0].clone())
        .collect::<Vec<_>>();
    assert_eq!(
        done,
        [json!(null), json!("0:0:1"), json!("0:1:1"), json!("0:2:1")]
    );
    assert_eq!(
        queue.acks.lock().unwrap().len(),
        0,
        "one request a record is enough"
    );
}

#[tokio::test]
async fn an_error_is_the_reason_for_another_try_and_hopeless_records_are_set_aside() {
    let queue = Queue::of(0..4);
    let worker = queue.worker(until_empty()).await;
    let handler = async |taken: TakenRecord| match taken.record.offset {
        0 => Err("smtp 421".into()),
        1 => Err(Failed::retry_after(Duration::from_secs(60), "busy")),
        2 => Err(Failed::hopeless("no address")),
        _ => {
            // Any error type converts to `Failed`.
            let number: i32 = "x".parse()?;
            panic!("{number} is no number")
        }
    };
    worker
        .run(std::future::pending::<()>(), handler)
        .await
        .unwrap();
    let said: Vec<String> = queue
        .said()
        .iter()
        .map(|(what, _, reason)| format!("{what} {reason:?}"))
        .collect();
    let expected = [
        r#"retry Some("smtp 421")"#,
        r#"retry Some("busy")"#,
        r#"dead Some("no address")"#,
        r#"retry Some("invalid digit found in string")"#,
    ];
    assert_eq!(said, expected);
    let delays: Vec<_> = queue
        .takes
        .lock()
        .unwrap()
        .iter()
        .map(|body| body["delay_ms"].clone())
        .collect();
    assert_eq!(
        delays,
        [
            json!(null),
            json!(null),
            json!(60_000),
            json!(null),
            json!(null)
        ]
    );
}

#[tokio::test]
async fn a_record_is_kept_from_others_while_its_handler_runs() {
    let queue = Queue {
        ack_wait_ms: Some(300),
        ..Queue::of(0..1)
    };
    let worker = queue.worker(until_empty()).await;
    let renewals = |queue: &Queue| {
        queue
            .said()
            .iter()
            .filter(|(what, ..)| what == "renew")
            .count()
    };
    let handler = async |_| {
        queue.wait_for(|queue| renewals(queue) >= 3).await;
        Ok(())
    };
    worker
        .run(std::future::pending::<()>(), handler)
        .await
        .unwrap();
    assert_eq!(
        queue.said().first().unwrap(),
        &("done".to_owned(), receipts([0]), None)
    );
}

#[tokio::test]
async fn a_handler_that_takes_longer_than_it_may_lets_others_have_the_record() {
    let queue = Queue {
        ack_wait_ms: Some(300),
        ..Queue::of(0..1)
    };
    let work_max = Duration::from_millis(250);
    let worker = queue
        .worker(WorkConfig {
            work_max,
            ..until_empty()
        })
        .await;
    let handler = async |_| {
        // The worker renews the record's reservation after 100 ms and 200 ms. `work_max` should
        // prevent a third renewal. Sleep long enough that a wrong third renewal would be sent.
        tokio::time::sleep(Duration::from_millis(500)).await;
        Ok(())
    };
    worker
        .run(std::future::pending::<()>(), handler)
        .await
        .unwrap();
    assert_eq!(
        queue
            .said()
            .iter()
            .filter(|(what, ..)| what == "renew")
            .count(),
        2
    );
}

#[tokio::test]
async fn several_records_are_worked_on_at_a_time_if_asked_for() {
    let queue = Queue::of(0..6);
    let worker = queue
        .worker(WorkConfig {
            at_once: 3,
            ..until_empty()
        })
        .await;
    let together = Barrier::new(3);
    let handler = async |_| {
        together.wait().await;
        Ok(())
    };
    worker
        .run(std::future::pending::<()>(), handler)
        .await
        .unwrap();
    let mut done: Vec<String> = queue
        .said()
        .into_iter()
        .flat_map(|(_, receipts, _)| receipts)
        .collect();
    done.sort();
    assert_eq!(done, receipts(0..6));
}

#[tokio::test]
async fn a_worker_that_is_stopped_finishes_what_runs_and_takes_no_more() {
    let queue = Queue::of(0..9);
    let worker = queue
        .worker(WorkConfig {
            at_once: 2,
            ..WorkConfig::new("t", "g")
        })
        .await;
    let running = Barrier::new(2);
    let stop = Notify::new();
    let handler = async |_| {
        running.wait().await;
        stop.notify_one();
        // Yield so that the worker sees the stop request.
        tokio::task::yield_now().await;
        Ok(())
    };
    worker.run(stop.notified(), handler).await.unwrap();
    assert_eq!(queue.reported("done"), receipts(0..2));
    assert_eq!(queue.takes.lock().unwrap().len(), 1);
}

#[tokio::test]
async fn records_that_come_to_a_worker_that_ends_are_given_back() {
    let gate = Arc::new(Semaphore::new(0));
    let queue = Queue {
        gate: Some(Arc::clone(&gate)),
        ..Queue::of(0..2)
    };
    let worker = queue
        .worker(WorkConfig {
            at_once: 2,
            ..WorkConfig::new("t", "g")
        })
        .await;
    let calls = AtomicU32::new(0);
    let handler = async |_| {
        calls.fetch_add(1, Ordering::SeqCst);
        Ok(())
    };
    // Stop the worker after it has requested records, but before they arrive.
    let stop = async {
        queue
            .wait_for(|queue| queue.takes.lock().unwrap().len() == 1)
            .await;
        gate.add_permits(1);
    };
    worker.run(stop, handler).await.unwrap();
    assert_eq!(queue.reported("back"), receipts(0..2));
    assert_eq!(calls.load(Ordering::SeqCst), 0, "none was begun");
}

#[tokio::test]
async fn a_worker_goes_on_after_an_outage_and_forgets_nothing() {
    let queue = Queue::of(0..2);
    let worker = queue.worker(until_empty()).await;
    let handler = async |_| {
        // Simulate an outage that fails the next 30 attempts. A single request reaches its deadline
        // before it has retried that often.
        queue.outage.store(30, Ordering::SeqCst);
        Ok(())
    };
    worker
        .run(std::future::pending::<()>(), handler)
        .await
        .unwrap();
    let done: Vec<String> = queue
        .said()
        .into_iter()
        .flat_map(|(_, receipts, _)| receipts)
        .collect();
    assert_eq!(done, receipts(0..2));
}

#[tokio::test]
async fn without_a_broker_a_worker_says_so_instead_of_waiting_for_ever() {
    let socket = tokio::net::TcpSocket::new_v4().unwrap();
    socket.bind("127.0.0.1:0".parse().unwrap()).unwrap();
    let url = format!("http://{}", socket.local_addr().unwrap());
    let retry = RetryPolicy {
        deadline: Duration::from_millis(50),
        ..RetryPolicy::default()
    };
    let client = Client::with_config(
        &[url],
        TransportConfig {
            retry,
            ..TransportConfig::default()
        },
    )
    .unwrap();
    let worker = client.worker(WorkConfig::new("t", "g")).unwrap();
    let error = worker
        .run(std::future::pending::<()>(), async |_| Ok(()))
        .await
        .unwrap_err();
    assert!(matches!(error, CallError::Unavailable { .. }), "{error}");
}

#[tokio::test]
async fn a_worker_ends_after_as_many_records_as_it_was_told() {
    let queue = Queue::of(0..9);
    let config = WorkConfig {
        at_once: 4,
        calls_max: Some(3),
        ..WorkConfig::new("t", "g")
    };
    queue
        .worker(config)
        .await
        .run(std::future::pending::<()>(), async |_| Ok(()))
        .await
        .unwrap();
    assert_eq!(queue.reported("done"), receipts(0..3));
    assert_eq!(queue.records.lock().unwrap().len(), 6);
}

#[tokio::test]
async fn a_snooze_is_reported_once_and_becomes_a_retry_if_the_cluster_rejects_it() {
    for rejects_snooze in [false, true] {
        let queue = Queue {
            rejects_snooze,
            ..Queue::of(0..1)
        };
        let handler = async |_: TakenRecord| Err(Failed::snooze(Duration::from_secs(5)));
        let worker = queue.worker(until_empty()).await;
        worker
            .run(std::future::pending::<()>(), handler)
            .await
            .unwrap();

        let (expected, delay_ms) = if rejects_snooze {
            ("retry", queue.takes.lock().unwrap()[1]["delay_ms"].clone())
        } else {
            ("snooze", queue.acks.lock().unwrap()[0]["snooze_ms"].clone())
        };
        let said = queue.said();
        assert_eq!((said.len(), said[0].0.as_str()), (1, expected));
        assert_eq!(delay_ms, 5_000);
    }
}

#[tokio::test]
async fn an_idle_worker_reports_a_blocked_queue_once_for_many_responses() {
    static NOTICES: AtomicU32 = AtomicU32::new(0);
    let queue = Queue {
        is_blocked: true,
        ..Queue::default()
    };
    let worker = queue.worker(WorkConfig::new("t", "g")).await;
    let worker = worker.with_blocked_notice(|blocked| {
        assert_eq!(blocked.message, "it is full");
        NOTICES.fetch_add(1, Ordering::SeqCst);
    });

    let stop = queue.wait_for(|queue| queue.takes.lock().unwrap().len() >= 3);
    worker.run(stop, async |_| Ok(())).await.unwrap();
    assert_eq!(NOTICES.load(Ordering::SeqCst), 1);
}

#[tokio::test]
async fn records_are_taken_and_acknowledged_by_hand() {
    let queue = Queue::of(0..2);
    let worker = queue.worker(WorkConfig::new("t", "g")).await;
    let taken = worker.take(1, &Verdicts::default()).await.unwrap();
    let done = Verdicts {
        done: vec![taken.records[0].receipt.clone()],
        ..Verdicts::default()
    };
    let taken = worker.take(1, &done).await.unwrap();
    let again = Verdicts {
        retry: vec![taken.records[0].receipt.clone()],
        delay: Some(Duration::from_secs(5)),
        ..Verdicts::default()
    };
    assert_eq!(worker.ack(&again).await.unwrap().acked, 1);
    assert_eq!(queue.acks.lock().unwrap()[0]["delay_ms"], 5_000);
}

#[tokio::test]
async fn a_worker_may_run_in_a_task_of_its_own() {
    let queue = Queue::of(0..2);
    let client = queue.client().await;
    let prefix = "value ".to_owned();
    let working = tokio::spawn(async move {
        let handler = async |taken: TakenRecord| {
            tokio::task::yield_now().await;
            assert!(format!("{prefix}{}", taken.record.value.get()).starts_with("value "));
            Ok(())
        };
        client.work("t", "g", handler).await
    });
    queue.wait_for(|queue| queue.said().len() == 2).await;
    working.abort();
}

#[tokio::test]
async fn a_handler_that_panics_fails_only_its_record() {
    let queue = Queue::of(0..3);
    let handler = |taken: TakenRecord| {
        assert!(taken.record.offset != 0, "before the future");
        async move {
            assert!(
                taken.record.offset != 1,
                "at offset {}",
                taken.record.offset
            );
            Ok(())
        }
    };
    queue
        .worker(until_empty())
        .await
        .run(std::future::pending::<()>(), handler)
        .await
        .unwrap();
    let said: Vec<_> = queue
        .said()
        .iter()
        .map(|(what, _, reason)| format!("{what} {reason:?}"))
        .collect();
    let expected = [
        r#"retry Some("panic: before the future")"#,
        r#"retry Some("panic: at offset 1")"#,
        "done None",
    ];
    assert_eq!(said, expected);
}

#[tokio::test]
async fn a_record_is_released_when_the_grace_period_ends() {
    let queue = Queue::of(0..2);
    let worker = queue
        .worker(WorkConfig::new("t", "g"))
        .await
        .with_grace_period(Duration::from_millis(10));
    let started = Notify::new();
    let handler = async |_| {
        started.notify_one();
        std::future::pending().await
    };
    tokio::time::timeout(DEADLINE, worker.run(started.notified(), handler))
        .await
        .unwrap()
        .unwrap();
    assert_eq!(queue.said(), [("back".to_owned(), receipts([0]), None)]);
}

#[tokio::test]
async fn redeliveries_of_a_hung_record_do_not_occupy_the_whole_worker() {
    for (at_once, hung_max) in [(2, 1), (5, 2)] {
        let queue = Queue::default();
        let deliveries = (1..=6).map(|attempt| (0, attempt)).chain([(1, 1)]);
        queue.records.lock().unwrap().extend(deliveries);
        let worker = queue.worker(until_empty().with_concurrency(at_once)).await;
        let hung = AtomicU32::new(0);
        let handler = async |taken: TakenRecord| {
            if taken.record.offset == 0 {
                hung.fetch_add(1, Ordering::SeqCst);
                std::future::pending::<()>().await;
            }
            Ok(())
        };

        let count = |kind| u32::try_from(queue.reported(kind).len()).unwrap();
        tokio::select! {
            ended = worker.run(std::future::pending::<()>(), handler) => panic!("the worker ended: {ended:?}"),
            () = queue.wait_for(|_| count("done") == 1 && count("retry") == 6 - hung_max) => {}
        }
        assert!(hung.load(Ordering::SeqCst) <= hung_max);
    }
}

#[tokio::test]
async fn a_hung_handler_is_cancelled_and_its_attempt_fails() {
    let queue = Queue::of(0..2);
    let config = WorkConfig {
        work_max: Duration::from_millis(10),
        ..until_empty()
    };
    let worker = queue.worker(config).await;
    let handler = async |taken: TakenRecord| {
        if taken.record.offset == 0 {
            std::future::pending::<()>().await;
        }
        Ok(())
    };

    tokio::time::timeout(DEADLINE, worker.run(std::future::pending::<()>(), handler))
        .await
        .unwrap()
        .unwrap();

    let reason = "the handler was cancelled at its work timeout (`work_max`)";
    let expected = [
        ("retry".to_owned(), receipts([0]), Some(reason.to_owned())),
        ("done".to_owned(), receipts([1]), None),
    ];
    assert_eq!(queue.said(), expected);
}

#[tokio::test]
async fn handlers_that_end_together_share_a_request_for_as_many_records() {
    let queue = Queue::of(0..128);
    let config = WorkConfig {
        at_once: 64,
        until_empty: true,
        ..WorkConfig::new("t", "g")
    };
    let worker = queue.worker(config).await;
    let never = std::future::pending::<()>();
    worker.run(never, async |_| Ok(())).await.unwrap();

    let takes = queue.takes.lock().unwrap();
    let sizes = takes.iter().map(|body| {
        let done = body["done"].as_array().map_or(0, Vec::len);
        (done, body["max_records"].as_u64().unwrap())
    });
    assert_eq!(Vec::from_iter(sizes), [(0, 64), (64, 64), (64, 64)]);
}
