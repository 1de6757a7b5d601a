//! Handles Kafka's ElectLeaders request.

use super::{Admin, refused, select_partitions};
use crate::kafka::{Begun, Conversation, deferred, now};
use crate::service::topics::Topic;
use futures::FutureExt;
use futures::future::BoxFuture;
use pubsub_core::control::image::PartitionEntry;
use pubsub_core::ids::TopicPartition;
use pubsub_core::kafka::Code;
use pubsub_core::kafka::answers::OfTopic;
use pubsub_core::kafka::cluster::{CodedResult, ElectLeaders, Election};
use pubsub_core::kafka::codec::{Reader, Writer};
use pubsub_core::peer::TopicChange;

impl Conversation {
    pub(super) fn elect_leaders(&self, request: &mut Reader<'_>, mut to: Writer, v: i16) -> Begun {
        let ElectLeaders {
            election,
            topics,
            timeout_ms,
        } = ElectLeaders::read(request, v)?;
        let Some(election) = election else {
            let invalid: CodedResult = Err((Code::InvalidRequest, "unknown election type".into()));
            let all = with(topics.unwrap_or_default(), &invalid);
            return Ok(now(to, |to| {
                ElectLeaders::respond(to, v, Code::InvalidRequest, &all)
            }));
        };
        let topics = match (topics, self.kafka.service.current_image()) {
            (Some(named), _) => with(named, &election),
            (None, Some(image)) => select_partitions(&self.cx, &image, |entry| {
                election.is_needed(entry).then_some(election)
            }),
            (None, None) => {
                return Ok(now(to, |to| {
                    ElectLeaders::respond(to, v, Code::RequestTimedOut, &[])
                }));
            }
        };
        let action = if election == Election::Unclean {
            "topic.elect_unclean"
        } else {
            "topic.elect"
        };
        let admin = self.admin(timeout_ms);
        Ok(deferred(async move {
            let all = admin.change_partitions(topics, action, elect).await;
            ElectLeaders::respond(&mut to, v, Code::None, &all);
            to
        }))
    }
}

/// Returns `topics` with `value` as the result of every partition.
fn with<T: Clone>(topics: Vec<OfTopic<()>>, value: &T) -> Vec<OfTopic<T>> {
    let of_topic = |(name, partitions): OfTopic<()>| {
        (
            name,
            partitions
                .into_iter()
                .map(|(index, ())| (index, value.clone()))
                .collect(),
        )
    };
    topics.into_iter().map(of_topic).collect()
}

fn elect<'a>(
    admin: &'a Admin,
    topic: &'a Topic,
    (partition, entry): (u32, &'a PartitionEntry),
    election: Election,
) -> BoxFuture<'a, CodedResult> {
    let (unclean, unavailable, why) = match election {
        Election::Preferred => (
            false,
            Code::PreferredLeaderNotAvailable,
            "the preferred replica is down or not in sync",
        ),
        Election::Unclean => (
            true,
            Code::EligibleLeadersNotAvailable,
            "no replica is alive",
        ),
    };
    let elected = async move {
        if !election.is_needed(entry) {
            return Err((
                Code::ElectionNotNeeded,
                "the partition already has such a leader".into(),
            ));
        }
        let change = TopicChange::Elect {
            partition: Some(partition),
            broker: None,
            unclean,
        };
        let image = admin
            .change(topic, change)
            .await
            .map_err(|error| refused(&error, unavailable))?;
        // The controller silently skips a partition whose preferred replica cannot lead, so check
        // whether the election took place.
        match image.partition(TopicPartition {
            topic: topic.id,
            partition,
        }) {
            Some(after) if election.is_needed(after) => Err((unavailable, why.into())),
            Some(_) | None => Ok(()),
        }
    };
    elected.boxed()
}
