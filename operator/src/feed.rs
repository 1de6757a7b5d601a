//! Listens to the brokers' event feed. An event only triggers a reconciliation, which then reads
//! the actual state from the brokers. While the feed is unavailable, topics are reconciled at the
//! resync interval.
//!
//! Each broker reports its own view of the cluster. The operator listens to two brokers at once,
//! over connections called lanes. A failed machine does not close its connections, so its feed just
//! goes silent for a while. With a single lane, the operator would miss the events about that
//! failure, which matter most.

use crate::metrics::Metrics;
use pubsub_client::Client;
use pubsub_client::events::{EventStream, Observed};
use pubsub_client::retry::{Backoff, RetryPolicy};
use pubsub_core::wire::admin::{BrokerDescription, BrokerStanding};
use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::mpsc;
use tracing::{debug, info};

/// The number of brokers to listen to at the same time.
const LANES: usize = 2;
/// The backoff between attempts to connect to a broker's event feed. The attempts never stop.
///
/// The maximum delay is short so that the operator reconnects soon after a broker recovers. While
/// disconnected, the operator listens to only one other broker, and would not notice if that broker
/// failed too.
const RETRY: RetryPolicy = RetryPolicy {
    first: Duration::from_millis(250),
    cap: Duration::from_secs(3),
    deadline: Duration::MAX,
};

/// What an event affects.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Heard {
    /// Something happened to a topic.
    Topic(String),
    /// Something happened that may concern every topic, or something may have been missed.
    Anything,
}

fn heard(observed: Observed) -> Heard {
    match observed {
        Observed::Event(event) => event.topic.map_or(Heard::Anything, Heard::Topic),
        Observed::Reset => Heard::Anything,
    }
}

/// The brokers whose event feeds the operator is listening to. Each feed connection, called a lane,
/// must use a different broker. Otherwise one broker failure would interrupt both connections.
#[derive(Clone, Default)]
struct Taken(Arc<Mutex<BTreeSet<String>>>);

/// Reserves a broker for one event feed connection. Dropping this value releases the broker.
struct TakenBroker {
    broker: String,
    taken: Taken,
}

impl Taken {
    /// Reserves a live broker whose event feed the operator is not listening to yet. Successive
    /// values of `turn` rotate through these brokers. Returns `None` if there is no such broker.
    fn take(&self, brokers: &[BrokerDescription], turn: usize) -> Option<TakenBroker> {
        let mut taken = self
            .0
            .lock()
            .expect("no code panics while it holds the set");

        let alive = brokers
            .iter()
            .filter(|broker| broker.state != BrokerStanding::Fenced);
        let free: Vec<&str> = alive
            .map(|broker| broker.api_base.as_str())
            .filter(|broker| !taken.contains(*broker))
            .collect();

        let index = turn.checked_rem(free.len())?;
        let broker = free[index].to_owned();
        taken.insert(broker.clone());
        Some(TakenBroker {
            broker,
            taken: self.clone(),
        })
    }
}

impl Drop for TakenBroker {
    fn drop(&mut self) {
        self.taken
            .0
            .lock()
            .expect("no code panics while it holds the set")
            .remove(&self.broker);
    }
}

/// Forwards events until the receiver is dropped. A slow receiver slows the feed.
///
/// # Cancel safety
/// Dropping the future closes the connections.
pub async fn listen(client: Client, metrics: Arc<Metrics>, to: mpsc::Sender<Heard>) {
    let taken = Taken::default();
    let lane = |lane| {
        follow(
            lane,
            taken.clone(),
            client.clone(),
            Arc::clone(&metrics),
            to.clone(),
        )
    };
    futures::future::join_all((0..LANES).map(lane)).await;
}

async fn follow(
    lane: usize,
    taken: Taken,
    client: Client,
    metrics: Arc<Metrics>,
    to: mpsc::Sender<Heard>,
) {
    let mut backoff = Backoff::start(RETRY);
    let mut turn = lane;

    while !to.is_closed() {
        let listed = client.admin().brokers().await;
        let brokers = listed.map(|list| list.brokers).unwrap_or_default();

        let reservation = taken.take(&brokers, turn);
        let broker_client = reservation
            .as_ref()
            .and_then(|reserved| client.only(&reserved.broker).ok());
        if let Some(stream) = broker_client.map(|only| only.admin().follow_events(None)) {
            forward_events(stream, &metrics, &to, &mut backoff).await;
        }
        drop(reservation);

        turn += 1;
        // The deadline is infinite, so there is always another attempt.
        backoff.wait(Duration::ZERO).await;
    }
}

/// Forwards one broker's events until its stream ends or the receiver is dropped.
async fn forward_events(
    mut stream: EventStream,
    metrics: &Metrics,
    to: &mpsc::Sender<Heard>,
    backoff: &mut Backoff,
) {
    let mut is_connected = false;
    loop {
        match stream.next().await {
            Ok(observed) => {
                debug!(?observed, "event heard");

                let event = if is_connected {
                    heard(observed)
                } else {
                    is_connected = true;
                    metrics.feeds_heard.inc();
                    info!("event feed connected");

                    // Events that occurred before this stream connected were missed, so any topic
                    // may have changed.
                    Heard::Anything
                };

                backoff.reset();
                if to.send(event).await.is_err() {
                    return;
                }
            }
            Err(error) => {
                debug!(%error, "event feed is unavailable");
                if is_connected {
                    metrics.feeds_heard.dec();
                }
                return;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use pubsub_core::ids::BrokerId;
    use pubsub_core::wire::admin::ClusterEvent;

    #[test]
    fn no_two_lanes_listen_to_one_broker_whatever_they_knew_when_they_began() {
        let broker = |id: u32, state| BrokerDescription {
            broker_id: BrokerId(id),
            api_base: format!("http://b:{id}"),
            state,
            draining: false,
            voter: true,
            controller: false,
            zone: None,
            sealed: None,
            leads: 0,
            holds: 0,
        };
        let up = BrokerStanding::Active;
        let down = BrokerStanding::Fenced;
        let taken = Taken::default();
        let of = |place: &Option<TakenBroker>| place.as_ref().map(|place| place.broker.clone());
        // The first feed connection reserves its broker while broker 1 is down. The later
        // reservations happen after broker 1 has recovered.
        let early = taken.take(&[broker(1, down), broker(2, up), broker(3, up)], 1);
        assert_eq!(of(&early).as_deref(), Some("http://b:3"));
        let three = [broker(1, up), broker(2, up), broker(3, up)];
        let turns: Vec<_> = (0..4)
            .map(|turn| of(&taken.take(&three, turn)).unwrap())
            .collect();
        assert_eq!(
            turns,
            ["http://b:1", "http://b:2", "http://b:1", "http://b:2"]
        );
        let late = taken.take(&[broker(3, up)], 0);
        assert_eq!(of(&late), None, "the only one is listened to");
        drop(early);
        assert!(taken.take(&[broker(3, up)], 0).is_some());
        assert!(taken.take(&[], 0).is_none());
    }

    #[test]
    fn an_event_that_names_no_topic_may_concern_all() {
        let event = |topic: Option<&str>| ClusterEvent {
            id: "1".to_owned(),
            at_ms: 0,
            event: "isr_changed".to_owned(),
            topic: topic.map(str::to_owned),
            partition: None,
            broker: None,
            details: serde_json::Map::new(),
        };
        assert_eq!(
            heard(Observed::Event(event(Some("orders")))),
            Heard::Topic("orders".to_owned())
        );
        assert_eq!(heard(Observed::Event(event(None))), Heard::Anything);
        assert_eq!(heard(Observed::Reset), Heard::Anything);
    }
}
