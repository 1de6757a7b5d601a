//! Checks that a Topic's `Ready` condition is accurate, by comparing it with the state that the
//! brokers report while a test injects faults.

use super::release::{Release, at};
use super::topics::TopicObject;
use crate::brokers::Brokers;
use crate::http::{Content, Http};
use crate::workload::Stop;
use serde_json::Value;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::task::{JoinHandle, JoinSet};

/// The timeout of a request to a broker.
const ANSWER_MAX: Duration = Duration::from_secs(2);
/// The interval between samples.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// One observation of the brokers and of the Topic object.
#[derive(Clone, Copy, Debug)]
struct Sample {
    at: Instant,
    /// Whether every partition has a leader and enough in-sync replicas. `None` when no broker
    /// responded.
    whole: Option<bool>,
    ready: bool,
}

/// A background task that takes samples until it is stopped.
#[derive(Debug)]
pub struct Witness {
    stop: Stop,
    samples: JoinHandle<Vec<Sample>>,
}

/// A summary of how accurate a Topic's `Ready` condition was while it was sampled.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Testimony {
    /// The total time for which the brokers reported that the topic does not accept records.
    pub broken: Duration,
    /// The longest time that `Ready` stayed `True` while the brokers reported that the topic does
    /// not accept records.
    pub lie: Duration,
    /// The longest time that `Ready` stayed `True` while no broker responded.
    pub stale: Duration,
}

impl Witness {
    /// Starts sampling a topic and the Topic object of the same name.
    pub fn of(release: &Arc<Release>, name: &str) -> Self {
        let stop = Stop::default();
        let samples = tokio::spawn(sample(Arc::clone(release), name.to_owned(), stop.clone()));
        Self { stop, samples }
    }

    /// Stops sampling and returns the summary.
    ///
    /// # Panics
    /// When the sampling task panicked.
    pub async fn testify(self) -> Testimony {
        self.stop.stop();
        Testimony::of(&self.samples.await.expect("it looks until told to stop"))
    }
}

async fn sample(release: Arc<Release>, name: String, stop: Stop) -> Vec<Sample> {
    let object = TopicObject::named(&release.namespace, &name);
    let http = Http::new();
    let mut samples = Vec::new();
    while !stop.stopped() {
        let said = said(&release, &http, &name).await;
        // Skip this sample if the Kubernetes API server does not respond. Without the `Ready`
        // condition, there is nothing to compare the brokers' reports with.
        if let Ok(condition) = object.condition("Ready").await {
            let whole = (!said.is_empty()).then(|| said.contains(&true));
            samples.push(Sample {
                at: Instant::now(),
                whole,
                ready: condition["status"] == "True",
            });
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    samples
}

/// Returns one value for each broker that responds: whether that broker reports the topic as
/// available. A single broker may have stale metadata, so the topic counts as unavailable only if
/// every responding broker reports it as unavailable.
async fn said(release: &Release, http: &Http, name: &str) -> Vec<bool> {
    let mut asked = JoinSet::new();
    for id in release.ids() {
        let url = format!("{}/admin/topics/{name}", release.url(id));
        let http = http.clone();
        asked.spawn(async move {
            let answer = http
                .try_send("GET", &url, Content::default(), ANSWER_MAX)
                .await
                .ok()?;
            (answer.status == 200).then(|| whole(&answer.json()))
        });
    }
    asked.join_all().await.into_iter().flatten().collect()
}

/// Returns whether a topic accepts records, according to a broker's description of it.
fn whole(topic: &Value) -> bool {
    let least = at(topic, "/config/min_isr").as_u64().unwrap_or(1);
    let fine = |partition: &Value| {
        let in_sync = partition["isr"].as_array().map_or(0, Vec::len);
        partition["leader"].is_u64() && u64::try_from(in_sync).is_ok_and(|in_sync| in_sync >= least)
    };
    topic["partitions"]
        .as_array()
        .is_some_and(|partitions| partitions.iter().all(fine))
}

impl Testimony {
    fn of(samples: &[Sample]) -> Self {
        let mut seen = Self::default();
        let mut began: Option<(Option<bool>, Instant)> = None;
        // The time of the latest sample in which `Ready` was not `True`. An inaccurate `Ready` is
        // measured from this time, if it is later than the start of the outage. This matters at the
        // end of an outage: a sample queries the brokers first, so it can see the outage and then a
        // `Ready` that is already `True` again.
        let mut not_ready: Option<Instant> = None;
        for sample in samples {
            let since = match began {
                Some((whole, since)) if whole == sample.whole => since,
                Some((Some(false), since)) => {
                    seen.broken += sample.at - since;
                    sample.at
                }
                Some(_) | None => sample.at,
            };
            began = Some((sample.whole, since));
            let lasted = if sample.ready {
                sample.at - not_ready.map_or(since, |at| at.max(since))
            } else {
                Duration::ZERO
            };
            not_ready = if sample.ready {
                not_ready
            } else {
                Some(sample.at)
            };
            match sample.whole {
                Some(true) => {}
                Some(false) => seen.lie = seen.lie.max(lasted),
                None => seen.stale = seen.stale.max(lasted),
            }
        }
        seen
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_ready_that_outlasts_what_the_brokers_say_is_a_lie_and_one_that_outlasts_their_answers_is_stale()
     {
        let began = Instant::now();
        let samples = [
            (0, Some(true), true),
            (10, Some(false), true),
            (13, Some(false), true),
            (14, Some(false), false),
            (18, Some(false), false),
            (19, Some(false), true),
            (20, Some(true), true),
            (30, None, true),
            (36, None, true),
            (37, None, false),
        ];
        let samples = samples.map(|(at, whole, ready)| Sample {
            at: began + Duration::from_secs(at),
            whole,
            ready,
        });
        let [broken, lie, stale] = [10, 3, 6].map(Duration::from_secs);
        assert_eq!(Testimony::of(&samples), Testimony { broken, lie, stale });
    }

    #[test]
    fn a_topic_is_whole_if_each_partition_has_a_leader_and_enough_in_sync() {
        let topic = |partitions: Value| serde_json::json!({"config": {"min_isr": 2}, "partitions": partitions});
        assert!(whole(&topic(
            serde_json::json!([{"leader": 1, "isr": [1, 2]}])
        )));
        assert!(!whole(&topic(
            serde_json::json!([{"leader": 1, "isr": [1, 2]}, {"leader": null, "isr": [1, 2]}])
        )));
        assert!(!whole(&topic(
            serde_json::json!([{"leader": 1, "isr": [1]}])
        )));
    }
}
