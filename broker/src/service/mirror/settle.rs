//! Confirms that a change of modes has taken effect in the whole cluster.

use super::{PEER_WAIT, admit_change};
use crate::service::Service;
use crate::service::admin::known_here;
use crate::service::context::Context;
use crate::service::delayed::leader::settle_delayed;
use crate::service::error::{ServiceError, ServiceResult, topic_not_found, unavailable};
use crate::service::router::Operation;
use futures::future::try_join_all;
use pubsub_core::control::image::Image;
use pubsub_core::group::{GroupError, requests};
use pubsub_core::ids::{BrokerId, LeaderEpoch, TopicPartition};
use pubsub_core::limits::DELAY_TOPIC;
use pubsub_core::mirror::wire::{Settle, Settled};
use pubsub_core::peer::request;
use std::time::Duration;

/// Partitions of the internal topics, each with its leader's epoch.
type Terms = Vec<(TopicPartition, LeaderEpoch)>;

/// Succeeds once every live broker has the metadata, and every coordinator and scheduler has
/// committed what it had accepted for the topics before.
pub(crate) async fn settle(
    service: &Service,
    cx: &Context,
    request: Settle,
) -> ServiceResult<Settled> {
    admit_change(service, cx, request.topics.len()).await?;
    let image = known_here(service, request.at.unwrap_or_default()).await?;

    let mut stamp = 0_u64;
    let mut topics = Vec::new();
    for name in &request.topics {
        let found = image.topic_by_name(name);
        let (id, entry) = found.ok_or_else(|| topic_not_found(name.as_str()))?;
        stamp = stamp.wrapping_add(entry.mirroring.generation);
        topics.push(id);
    }

    let mut queries = Vec::new();
    for broker in image.brokers.keys().copied() {
        if image.is_alive(broker) {
            queries.push(service.ask(broker, request::Settle(image.at, topics.clone())));
        }
    }
    let mut confirmed = Terms::new();
    for (led, _) in try_join_all(queries).await? {
        confirmed.extend(led);
    }

    for term in terms(&image, None) {
        if !confirmed.contains(&term) {
            return Err(leaders_changed());
        }
        stamp = stamp.wrapping_add(u64::from(term.1.0));
    }
    Ok(Settled { stamp })
}

/// Returns the partitions of the internal topics that `leader` leads, or all of them.
fn terms(image: &Image, leader: Option<BrokerId>) -> Terms {
    image
        .partitions()
        .filter(|(_, topic, _)| topic.name.is_internal())
        .filter(|(_, _, entry)| leader.is_none() || entry.leader == leader)
        .map(|(at, _, entry)| (at, entry.leader_epoch))
        .collect()
}

fn leaders_changed() -> ServiceError {
    unavailable("a partition of an internal topic has no leader that is ready; try again")
}

impl Operation for request::Settle {
    /// The internal partitions that the broker leads, and a list that only brokers before 0.6.0 fill.
    type Reply = (Terms, Vec<serde_json::Value>);
    const TIMEOUT: Duration = PEER_WAIT;

    async fn run(self, service: &Service) -> ServiceResult<Self::Reply> {
        let Self(at, topics) = self;
        let image = known_here(service, at).await?;
        let led = terms(&image, Some(service.id));

        // The tasks of the coordinators and of the replicas apply a new image before their next
        // request. Whatever they handle after these requests therefore sees the new modes.
        let groups = &service.groups;
        let settled = groups.ask_locally(requests::settle(topics.clone())).await;
        settled.map_err(|error| match error {
            GroupError::NotEmpty => unavailable("an open transaction has offsets of the topics"),
            _ => leaders_changed(),
        })?;

        for term in led.clone() {
            let topic = image.topics.get(&term.0.topic);
            if topic.is_some_and(|topic| topic.name.as_str() == DELAY_TOPIC) {
                settle_delayed(service, term, topics.clone()).await?;
            }
        }

        let newest = service.image().await?;
        if terms(&newest, Some(service.id)) != led {
            return Err(leaders_changed());
        }
        Ok((led, Vec::new()))
    }
}
