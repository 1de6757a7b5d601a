//! Log messages about changes in the cluster.
//!
//! One metadata change may affect a thousand partitions, so the events are summarized. Each event
//! about a broker gets one line, which also describes the event's effects on partitions. All
//! remaining changes are summarized together. The individual events are logged at level DEBUG.

use pubsub_core::control::image::Image;
use pubsub_core::control::{Event, IsrCause, Risks};
use pubsub_core::ids::BrokerId;
use std::collections::BTreeSet;

/// One line of the log.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Line {
    /// A line that may need an administrator's attention.
    Warn(String),
    /// A line that gives context to someone reading the log later.
    Info(String),
}

impl Line {
    pub(crate) fn log(&self) {
        match self {
            Self::Warn(text) => tracing::warn!("{text}"),
            Self::Info(text) => tracing::info!("{text}"),
        }
    }
}

/// The state that the event log keeps from one cluster change to the next.
#[derive(Debug, Default)]
pub(crate) struct News {
    /// The brokers that are active again after being down, and whose replicas have not caught up
    /// yet.
    returning: BTreeSet<BrokerId>,
    /// The number of consecutive seconds for which the cluster has had no controller.
    headless: u32,
    /// The most recently logged warnings about voters that run on the same machine.
    shared_nodes: Vec<String>,
}

/// The number of seconds without a controller after which a warning is logged.
const HEADLESS_TOLD_AFTER: u32 = 5;

impl News {
    /// Returns a warning, once, when the cluster has had no controller for a while. Must be called
    /// every second.
    pub(crate) fn second(
        &mut self,
        controller: Option<BrokerId>,
        image: Option<&Image>,
    ) -> Option<Line> {
        let Some(image) = image.filter(|_| controller.is_none()) else {
            self.headless = 0;
            return None;
        };
        self.headless = self.headless.saturating_add(1);
        (self.headless == HEADLESS_TOLD_AFTER).then(|| {
            let voters: Vec<_> = image.voters.keys().map(ToString::to_string).collect();
            Line::Warn(format!(
                "there is no controller: partitions with a live leader accept records, but leaders cannot fail over and nothing can \
                 be changed until more than half of the voters (brokers {}) reach each other",
                voters.join(", ")
            ))
        })
    }

    /// Returns warnings about voters that run on the same machine. A warning is not repeated while
    /// the placement stays the same.
    pub(crate) fn placement(&mut self, risks: &Risks) -> Vec<Line> {
        let before = std::mem::replace(&mut self.shared_nodes, risks.node_warnings().collect());
        self.shared_nodes
            .iter()
            .filter(|text| !before.contains(text))
            .cloned()
            .map(Line::Warn)
            .collect()
    }

    /// Returns the log lines for a group of related events. `image` is the image that resulted from
    /// them.
    pub(crate) fn lines(
        &mut self,
        me: BrokerId,
        events: &[Event],
        image: Option<&Image>,
    ) -> Vec<Line> {
        let mut lines = Vec::new();
        let mut gone = BTreeSet::new();
        for event in events {
            match event {
                Event::BrokerFenced { broker } => {
                    gone.insert(*broker);
                    self.returning.remove(broker);
                    let who = if *broker == me {
                        "the other brokers considered this broker down".to_owned()
                    } else {
                        format!("broker {broker} is down")
                    };
                    lines.push(Line::Warn(who + &consequences(*broker, events)));
                }
                Event::BrokerActive { broker } => {
                    let whole = image.is_some_and(|image| image.behind(*broker).next().is_none());
                    if !whole {
                        self.returning.insert(*broker);
                    }
                    lines.push(Line::Info(format!("broker {broker} is active")));
                }
                Event::BrokerForgotten { broker } => lines.push(Line::Info(format!("broker {broker} was forgotten"))),
                Event::RebalanceStarted => lines.push(Line::Info("a rebalance started".to_owned())),
                Event::RebalanceFinished => lines.push(Line::Info("the rebalance finished".to_owned())),
                Event::RebalanceCancelled => lines.push(Line::Info("the rebalance was cancelled".to_owned())),
                Event::BrokerDraining { broker } => {
                    lines.push(Line::Info(format!("broker {broker} is draining")));
                }
                Event::BrokerRegistered { broker, volume_replaced: true } => lines.push(Line::Warn(format!(
                    "broker {broker} restarted with a different volume: it is copying all of its replicas again"
                ))),
                Event::BrokerRolledBack { broker } => lines.push(Line::Warn(format!(
                    "broker {broker} runs on an older copy of its volume and no longer votes in controller \
                     elections: give the broker an empty volume"
                ))),
                Event::ControllerElected { broker, epoch } if *broker == me => {
                    lines.push(Line::Info(format!("this broker is now the controller, in epoch {epoch}")));
                }
                Event::ControllerElected { broker, epoch } => {
                    lines.push(Line::Info(format!("broker {broker} is now the controller, in epoch {epoch}")));
                }
                Event::ControllerResigned { reason, .. } => {
                    lines.push(Line::Info(format!("this broker is no longer controller: {reason}")));
                }
                _ => {}
            }
        }
        lines.extend(others(events, &gone));
        if let Some(image) = image {
            self.returning.retain(|id| {
                let behind = image.behind(*id).next().is_some();
                if !behind {
                    lines.push(Line::Info(format!(
                        "broker {id} has caught up: all of its replicas are in sync"
                    )));
                }
                behind
            });
        }
        lines
    }
}

/// Describes the effects of a broker's failure on partitions.
fn consequences(gone: BrokerId, events: &[Event]) -> String {
    let mut led = 0;
    let mut leaderless = 0;
    let mut lacking = 0;
    let mut untold = 0;
    for event in events {
        match event {
            Event::LeaderChanged {
                before,
                leader: None,
                ..
            } if *before == Some(gone) => leaderless += 1,
            Event::LeaderChanged { before, .. } if *before == Some(gone) => led += 1,
            Event::IsrChanged { left, .. } if left.contains(&gone) => lacking += 1,
            Event::MoreChanged { count } => untold = *count,
            _ => {}
        }
    }
    let said = [
        ("without a leader until it is back", leaderless),
        ("with another leader", led),
        ("with one fewer in-sync replica", lacking),
        ("and further changes", untold),
    ];
    let said: Vec<_> = said
        .iter()
        .filter(|(_, count)| *count > 0)
        .map(|(what, count)| format!("{what}: {count}"))
        .collect();
    if said.is_empty() {
        String::new()
    } else {
        format!(". Partitions {}", said.join("; "))
    }
}

/// Summarizes the partition changes that were not caused by the loss of the `gone` brokers.
fn others(events: &[Event], gone: &BTreeSet<BrokerId>) -> Vec<Line> {
    let mut moved = Vec::new();
    let mut leaderless = Vec::new();
    let mut slow = BTreeSet::new();
    for event in events {
        match event {
            Event::LeaderChanged {
                topic,
                partition,
                leader,
                before,
                ..
            } if before.is_none_or(|before| !gone.contains(&before)) => {
                let found = format!("{topic}/{partition}");
                if leader.is_some() {
                    moved.push(found)
                } else {
                    leaderless.push(found)
                }
            }
            Event::IsrChanged {
                left,
                cause: IsrCause::Lagged,
                ..
            } => {
                slow.extend(left.iter().copied().filter(|id| !gone.contains(id)));
            }
            _ => {}
        }
    }
    let some = |names: &[String]| match names {
        [] => None,
        [one] => Some(one.clone()),
        [first, ..] => Some(format!("{} partitions, {first} among them,", names.len())),
    };
    let slow = slow.iter().map(|id| {
        Line::Warn(format!(
            "broker {id} is falling behind: some of its replicas are out of sync"
        ))
    });
    let moved = some(&moved).map(|names| Line::Info(format!("{names} got a new leader")));
    let leaderless = some(&leaderless).map(|names| Line::Warn(format!("{names} got no leader")));
    slow.chain(moved).chain(leaderless).collect()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use pubsub_core::ids::{ControllerEpoch, LeaderEpoch, TopicName};

    const ME: BrokerId = BrokerId(1);
    const GONE: BrokerId = BrokerId(3);

    fn led(partition: u32, before: BrokerId, leader: Option<BrokerId>) -> Event {
        let topic = TopicName::try_from("orders").unwrap();
        Event::LeaderChanged {
            topic,
            partition,
            leader,
            before: Some(before),
            leader_epoch: LeaderEpoch(2),
        }
    }

    fn left(partition: u32, who: BrokerId, cause: IsrCause) -> Event {
        let topic = TopicName::try_from("orders").unwrap();
        Event::IsrChanged {
            topic,
            partition,
            isr: vec![ME],
            joined: vec![],
            left: vec![who],
            cause,
        }
    }

    fn said(events: &[Event]) -> Vec<String> {
        let line = |line: &Line| match line {
            Line::Warn(text) => format!("WARN {text}"),
            Line::Info(text) => format!("INFO {text}"),
        };
        News::default()
            .lines(ME, events, None)
            .iter()
            .map(line)
            .collect()
    }

    #[test]
    fn the_loss_of_a_broker_is_one_line_that_says_what_follows() {
        let mut events = vec![Event::BrokerFenced { broker: GONE }];
        events.extend((0..7).map(|partition| led(partition, GONE, Some(ME))));
        events.push(led(7, GONE, None));
        events.extend((0..21).map(|partition| left(partition, GONE, IsrCause::Fenced)));
        assert_eq!(
            said(&events),
            [
                "WARN broker 3 is down. Partitions without a leader until it is back: 1; with another leader: 7; with one \
                 fewer in-sync replica: 21"
            ]
        );
        assert_eq!(
            said(&[Event::BrokerFenced { broker: GONE }]),
            ["WARN broker 3 is down"]
        );
        assert_eq!(
            said(&[Event::BrokerFenced { broker: ME }]),
            ["WARN the other brokers considered this broker down"]
        );
        let many = [
            Event::BrokerFenced { broker: GONE },
            led(0, GONE, Some(ME)),
            Event::MoreChanged { count: 9 },
        ];
        assert_eq!(
            said(&many),
            ["WARN broker 3 is down. Partitions with another leader: 1; and further changes: 9"]
        );
    }

    #[test]
    fn what_happens_to_partitions_otherwise_is_summed_up() {
        let two = BrokerId(2);
        assert_eq!(
            said(&[led(4, two, Some(ME))]),
            ["INFO orders/4 got a new leader"]
        );
        let several = [
            led(4, two, Some(ME)),
            led(5, two, Some(ME)),
            led(6, two, None),
        ];
        let lines = said(&several);
        assert_eq!(
            lines[0],
            "INFO 2 partitions, orders/4 among them, got a new leader"
        );
        assert_eq!(lines[1], "WARN orders/6 got no leader");
        let slow = [
            left(1, two, IsrCause::Lagged),
            left(2, two, IsrCause::Lagged),
        ];
        assert_eq!(
            said(&slow),
            ["WARN broker 2 is falling behind: some of its replicas are out of sync"]
        );
        assert_eq!(said(&[left(1, two, IsrCause::Moved)]), [""; 0]);
    }

    #[test]
    fn who_came_back_is_named_again_once_it_has_caught_up() {
        let mut news = News::default();
        let image = Image::genesis(
            pubsub_core::ids::ClusterId(uuid::Uuid::from_u128(1)),
            ControllerEpoch(1),
            Default::default(),
        );
        let back = news.lines(ME, &[Event::BrokerActive { broker: GONE }], None);
        assert_eq!(back, [Line::Info("broker 3 is active".to_owned())]);
        let caught_up =
            Line::Info("broker 3 has caught up: all of its replicas are in sync".to_owned());
        assert_eq!(news.lines(ME, &[], Some(&image)), [caught_up]);
        assert_eq!(news.lines(ME, &[], Some(&image)), []);
        let whole = news.lines(ME, &[Event::BrokerActive { broker: GONE }], Some(&image));
        assert_eq!(
            whole,
            [Line::Info("broker 3 is active".to_owned())],
            "it had nothing to catch up with"
        );
    }

    #[test]
    fn a_cluster_without_a_controller_is_told_of_once() {
        let cluster = pubsub_core::ids::ClusterId(uuid::Uuid::from_u128(1));
        let image = Image::genesis(cluster, ControllerEpoch(1), Default::default());
        let mut news = News::default();
        let mut told = |controller, seconds: u32| {
            (0..seconds)
                .filter_map(|_| news.second(controller, Some(&image)))
                .count()
        };
        assert_eq!(
            (told(None, 4), told(Some(ME), 1), told(None, 4)),
            (0, 0, 0),
            "an election takes a moment"
        );
        assert_eq!((told(None, 1), told(None, 600)), (1, 0));
        assert_eq!((told(Some(ME), 1), told(None, 5)), (0, 1), "the next time");
    }
}
