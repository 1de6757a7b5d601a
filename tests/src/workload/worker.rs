//! Work queue workers. They finish most records, fail some, and dead-letter some. Occasionally a
//! worker takes records and never reports a result for them.

use super::admin::sort;
use super::{Route, Stage, Stop, unanswered};
use crate::history::{Handling, History, Outcome, Place, Said, Saying};
use crate::http::{Answer, Content, Http};
use crate::sim::rng::Rng;
use anyhow::ensure;
use serde_json::{Value, json};
use std::time::Duration;

/// How long a worker waits for a response.
const WAIT_MAX: Duration = Duration::from_secs(6);
/// How long a broker waits for a record before it responds to a worker's `/take` request, in
/// milliseconds.
const WAIT_MS: u64 = 200;
/// The maximum number of records that a worker asks for in one `/take` request.
const RECORDS_MAX: u32 = 50;
/// Group settings with a short acknowledgement timeout and few attempts, so that abandoned and
/// failed records do not slow down a run.
const SETTINGS: &str = r#""ack_wait_ms": 2000, "max_attempts": 4, "ordered": false"#;

/// The configuration of one worker.
#[derive(Clone, Debug)]
pub struct Worker {
    pub group: String,
    /// The topic that the group works on.
    pub topic: String,
    /// The seed for the worker's random choices.
    pub seed: u64,
}

/// Configures a group's work queue on a topic with the settings that test runs need.
///
/// # Errors
/// When the request fails or is rejected.
pub async fn prepare(http: &Http, url: &str, worker: &Worker) -> anyhow::Result<()> {
    let body = format!(r#"{{"topic": "{}", {SETTINGS}}}"#, worker.topic);
    let url = format!("{url}/groups/{}", worker.group);
    let answer = http
        .try_send("PATCH", &url, Content::json(body), WAIT_MAX)
        .await?;
    ensure!(answer.status == 200, "{answer}");
    Ok(())
}

/// Runs one worker, which takes and processes records until `stop` is signaled. Returns the history
/// that the worker recorded.
pub async fn work(stage: Stage, worker: Worker, stop: Stop) -> History {
    let http = Http::new();
    let mut route = Route::new(&stage.cluster, worker.seed);
    let mut rng = Rng::new(worker.seed);
    let mut history = History::default();
    while !stop.stopped() {
        let Worker { group, topic, .. } = &worker;
        let take = json!({"topic": topic, "group_id": group, "max_records": RECORDS_MAX, "timeout_ms": WAIT_MS});
        let began = stage.clock.now();
        let url = stage.cluster.url(route.broker);
        let sent = http
            .try_send(
                "POST",
                &format!("{url}/take"),
                Content::json(take.to_string()),
                WAIT_MAX,
            )
            .await;
        let taken = sent
            .ok()
            .filter(|answer| answer.status == 200)
            .map(|answer| answer.json());
        let Some(taken) = taken else {
            route.failed(&stage.cluster).await;
            continue;
        };
        let records = taken["records"].as_array().cloned().unwrap_or_default();
        let mut handled: Vec<Handling> = records
            .iter()
            .map(|record| Handling {
                group: group.clone(),
                place: Place::of(topic, number(&record["partition"])),
                offset: record["offset"].as_u64().unwrap_or(u64::MAX),
                value: record["value"].as_str().unwrap_or_default().to_owned(),
                taken: stage.clock.since(began),
                said: None,
            })
            .collect();
        // Report the results of the records to the broker. Occasionally skip the report, to
        // simulate a worker that dies while it holds records.
        if !rng.chance(25) {
            let what: Vec<Saying> = handled.iter().map(|_| choose(&mut rng)).collect();
            say(
                &stage,
                &http,
                &mut route,
                &worker,
                &records,
                &what,
                &mut handled,
            )
            .await;
        }
        history.handled.append(&mut handled);
        route.answered(&stage.cluster);
    }
    history
}

fn number(value: &Value) -> u32 {
    value
        .as_u64()
        .and_then(|number| u32::try_from(number).ok())
        .unwrap_or(u32::MAX)
}

fn choose(rng: &mut Rng) -> Saying {
    match rng.below(100) {
        0 => Saying::Dead,
        1..=4 => Saying::Retry,
        _ => Saying::Done,
    }
}

async fn say(
    stage: &Stage,
    http: &Http,
    route: &mut Route,
    worker: &Worker,
    records: &[Value],
    what: &[Saying],
    handled: &mut [Handling],
) {
    if records.is_empty() {
        return;
    }
    let receipts = |saying: Saying| -> Vec<&Value> {
        let chosen = records.iter().zip(what).filter(|(_, one)| **one == saying);
        chosen.map(|(record, _)| &record["receipt"]).collect()
    };
    let body = json!({
        "topic": worker.topic, "group_id": worker.group, "delay_ms": 100, "reason": "chance",
        "done": receipts(Saying::Done), "retry": receipts(Saying::Retry), "dead": receipts(Saying::Dead),
    });
    let began = stage.clock.now();
    let url = format!("{}/ack", stage.cluster.url(route.broker));
    let sent = http
        .try_send("POST", &url, Content::json(body.to_string()), WAIT_MAX)
        .await;
    let outcome = match &sent {
        Ok(answer) => sort(answer),
        Err(error) => unanswered(error),
    };
    let expired = sent.as_ref().ok().map(refused).unwrap_or_default();
    for ((one, record), what) in handled.iter_mut().zip(records).zip(what) {
        // The broker may reject only some of the receipts in a request. If the response lists
        // rejected receipts, all receipts that it does not list were accepted.
        let outcome = match &outcome {
            Outcome::Refused(_) if !expired.is_empty() && !expired.contains(&record["receipt"]) => {
                Outcome::Acked(())
            }
            outcome => outcome.clone(),
        };
        one.said = Some(Said {
            what: *what,
            span: stage.clock.since(began),
            outcome,
        });
    }
    if !matches!(outcome, Outcome::Acked(())) && expired.is_empty() {
        route.failed(&stage.cluster).await;
    }
}

/// Returns the receipts that a response lists as expired.
fn refused(answer: &Answer) -> Vec<Value> {
    let body: Value = serde_json::from_slice(&answer.body).unwrap_or_default();
    body["refused"].as_array().cloned().unwrap_or_default()
}
