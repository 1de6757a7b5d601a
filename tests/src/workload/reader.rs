//! Readers that do not belong to a consumer group. Each reader reads partitions sequentially,
//! either from the replicas on one specific broker or from any replica.

use super::{Route, Stage, Stop};
use crate::cluster::topic::Stored;
use crate::history::check::{Rule, Violation};
use crate::history::{History, Place, Read};
use crate::http::{Answer, Content, Http};
use anyhow::{Context, bail};
use serde_json::Value;
use std::collections::BTreeMap;
use std::time::Duration;

/// How long a reader waits for a response. It is longer than `WAIT_MS`, the time for which the
/// broker waits for new records.
const WAIT_MAX: Duration = Duration::from_secs(5);
/// How long a broker waits for a new record before it responds to a read, in milliseconds.
const WAIT_MS: u64 = 200;
/// The interval between two reads of the same replica. The pause lets several records accumulate
/// for each read.
const BETWEEN: Duration = Duration::from_millis(40);

/// The replica that a reader reads from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum From {
    /// Only this broker's own replica.
    Own(u32),
    /// Any replica, through any broker.
    Any,
}

/// Returns a header that makes a broker read from its own replica. The header marks the request as
/// already forwarded, and brokers never forward a request twice. A broker that cannot serve the
/// request itself returns an error.
pub fn own_replica() -> Content {
    Content::default().with("x-pubsub-forwarded", "0")
}

/// Reads all partitions in `places` until `stop` is signaled.
pub async fn read(stage: Stage, places: Vec<Place>, from: From, seed: u64, stop: Stop) -> History {
    let name = match from {
        From::Own(broker) => format!("reader of broker {broker}"),
        From::Any => format!("reader {seed}"),
    };
    let http = Http::new();
    let mut route = Route::new(&stage.cluster, seed);
    let mut next: BTreeMap<Place, u64> = BTreeMap::new();
    let mut history = History::default();
    while !stop.stopped() {
        for place in &places {
            let (broker, content) = match from {
                From::Own(broker) => (broker, own_replica()),
                From::Any => (route.broker, Content::default()),
            };
            let next = next.entry(place.clone()).or_default();
            let Place { topic, partition } = place;
            let url = format!(
                "{}/topics/{topic}/records?partition={partition}&from={next}&max_records=1000&wait_ms={WAIT_MS}",
                stage.cluster.url(broker)
            );
            let began = stage.clock.now();
            let answer = http.try_send("GET", &url, content, WAIT_MAX).await;
            let Some(answer) = answer.ok().filter(|answer| answer.status == 200) else {
                route.failed(&stage.cluster).await;
                continue;
            };
            route.answered(&stage.cluster);
            match records(&answer, from) {
                Ok(records) if records.is_empty() => {}
                Ok(records) => {
                    let group = None;
                    let via = broker;
                    let from = Some(*next);
                    *next = records.last().map_or(*next, |(offset, _)| offset + 1);
                    let reader = name.clone();
                    let place = place.clone();
                    let span = stage.clock.since(began);
                    history.reads.push(Read {
                        reader,
                        group,
                        place,
                        via,
                        from,
                        records,
                        span,
                    });
                }
                Err(error) => {
                    history.noticed.push(Violation::of(
                        Rule::ReadInOrder,
                        format!("{name}: {url}: {error:#}"),
                    ));
                }
            }
        }
        tokio::time::sleep(BETWEEN).await;
    }
    history
}

/// Returns the offsets and values in a response. Fails if the response comes from a replica other
/// than the requested one.
fn records(answer: &Answer, from: From) -> anyhow::Result<Vec<(u64, String)>> {
    let body: Value = serde_json::from_slice(&answer.body).context("an answer that is no JSON")?;
    if let From::Own(broker) = from
        && body["replica_id"] != broker
    {
        bail!("the answer is of replica {}", body["replica_id"]);
    }
    values(&body["records"])
}

/// Returns the offsets and values of a list of records.
///
/// # Errors
/// When a record has no offset, or its value is not a string.
pub fn values(list: &Value) -> anyhow::Result<Vec<(u64, String)>> {
    let list = list.as_array().context("no records")?;
    let value = |record: &Value| -> anyhow::Result<(u64, String)> {
        let stored = Stored::of(record)?;
        let value = stored
            .value
            .as_str()
            .with_context(|| format!("no text in {record}"))?;
        Ok((stored.offset, value.to_owned()))
    };
    list.iter().map(value).collect()
}
