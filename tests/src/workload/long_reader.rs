//! Readers that repeatedly read whole logs, page by page, from the replicas on one broker. They put
//! pressure on that broker's storage, because SQLite cannot reset its write-ahead log while a read
//! is using an older snapshot.

use super::reader::own_replica;
use super::{PACE, Stage, Stop};
use crate::history::{History, Place};
use crate::http::Http;
use std::time::Duration;

/// How long a reader waits for a response.
const WAIT_MAX: Duration = Duration::from_secs(5);

/// Repeatedly reads all partitions in `places` from the beginning on one broker, until `stop` is
/// signaled.
pub async fn read_again_and_again(
    stage: Stage,
    places: Vec<Place>,
    broker: u32,
    stop: Stop,
) -> History {
    let http = Http::new();
    let mut history = History::default();
    while !stop.stopped() {
        for Place { topic, partition } in &places {
            let mut next = 0;
            while !stop.stopped() {
                let url = format!(
                    "{}/topics/{topic}/records?partition={partition}&from={next}&max_records=1000",
                    stage.cluster.url(broker)
                );
                let answer = http.try_send("GET", &url, own_replica(), WAIT_MAX).await;
                let Some(answer) = answer.ok().filter(|answer| answer.status == 200) else {
                    tokio::time::sleep(PACE).await;
                    break;
                };
                let records = answer.json()["records"].as_array().map_or(0, Vec::len) as u64;
                if records == 0 {
                    break;
                }
                next += records;
                history.read_again += records;
            }
        }
    }
    history
}
