//! Publishes single keyed records at a fixed rate, on a thread of its own.

use super::api::Api;
use super::audience::TIMEOUT;
use super::servers::VALUE_BYTES;
use anyhow::Context;
use std::time::{Duration, Instant};
use tokio::sync::oneshot;
use tokio::sync::oneshot::error::TryRecvError;
use tokio::task::JoinSet;

/// A broker allows 1,024 streams on an HTTP/2 connection.
const IN_FLIGHT_MAX: usize = 1_000;

/// What to publish. The records take the keys in turn. A record's value is the time when it was
/// due, in microseconds since `start`.
pub(super) struct Plan {
    pub(super) address: String,
    pub(super) topic: String,
    pub(super) keys: usize,
    pub(super) rate: usize,
    pub(super) start: Instant,
}

/// A running publisher. Dropping it stops the publisher.
pub(super) struct Publisher {
    stop: oneshot::Sender<()>,
    done: oneshot::Receiver<anyhow::Result<Published>>,
}

#[derive(Default)]
pub(super) struct Published {
    /// For each acknowledged record, the time from when it was due.
    pub(super) latencies: Vec<Duration>,
    /// Failed requests are not repeated.
    pub(super) failures: usize,
    pub(super) last_error: Option<anyhow::Error>,
}

pub(super) fn key(index: usize) -> String {
    format!("user-{index}")
}

impl Publisher {
    pub(super) fn start(plan: Plan) -> anyhow::Result<Self> {
        let (stop, stopped) = oneshot::channel();
        let (finish, done) = oneshot::channel();

        let run = move || -> anyhow::Result<Published> {
            let runtime = tokio::runtime::Builder::new_current_thread()
                .enable_all()
                .build()?;
            runtime.block_on(publish(plan, stopped))
        };
        std::thread::Builder::new()
            .name("publisher".to_owned())
            .spawn(move || {
                // Nobody waits for the result if the measurement has failed.
                let _ = finish.send(run());
            })?;
        Ok(Self { stop, done })
    }

    /// Stops publishing, and waits for the responses to the requests in flight.
    pub(super) async fn stop(self) -> anyhow::Result<Published> {
        drop(self.stop);
        tokio::time::timeout(TIMEOUT, self.done)
            .await
            .context("a publish timed out")?
            .context("the publisher panicked")?
    }
}

impl Published {
    fn add(&mut self, outcome: anyhow::Result<Duration>) {
        match outcome {
            Ok(latency) => self.latencies.push(latency),
            Err(error) => {
                self.failures += 1;
                self.last_error = Some(error);
            }
        }
    }
}

async fn publish(plan: Plan, mut stopped: oneshot::Receiver<()>) -> anyhow::Result<Published> {
    let api = Api::open(&plan.address).await?;
    let mut requests: JoinSet<anyhow::Result<Duration>> = JoinSet::new();
    let mut published = Published::default();

    let mut number: usize = 0;
    while stopped.try_recv() == Err(TryRecvError::Empty) {
        let since_start = Duration::from_secs_f64(number as f64 / plan.rate as f64);
        let due = plan.start + since_start;
        tokio::time::sleep_until(due.into()).await;

        while let Some(outcome) = requests.try_join_next() {
            published.add(outcome?);
        }
        if requests.len() >= IN_FLIGHT_MAX
            && let Some(outcome) = requests.join_next().await
        {
            published.add(outcome?);
        }

        let (api, topic) = (api.clone(), plan.topic.clone());
        let key = key(number % plan.keys);
        let value = format!("{:0VALUE_BYTES$}", since_start.as_micros());
        requests.spawn(async move {
            api.publish(&topic, Some(&key), &value).await?;
            anyhow::Ok(due.elapsed())
        });
        number += 1;
    }

    while let Some(outcome) = requests.join_next().await {
        published.add(outcome?);
    }
    Ok(published)
}
