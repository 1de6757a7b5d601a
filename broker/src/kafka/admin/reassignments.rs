//! AlterPartitionReassignments and ListPartitionReassignments.

use super::{Admin, Refused, broker_ids, partition, refused, select_partitions};
use crate::kafka::{Begun, Conversation, deferred, now};
use crate::service::topics::Topic;
use futures::FutureExt;
use futures::future::BoxFuture;
use pubsub_core::control::image::PartitionEntry;
use pubsub_core::control::replicas_after_cancel;
use pubsub_core::kafka::Code;
use pubsub_core::kafka::answers::OfTopic;
use pubsub_core::kafka::cluster::{self, AlterReassignments, CodedResult};
use pubsub_core::kafka::codec::{Reader, Writer};
use pubsub_core::peer::TopicChange;
use pubsub_core::wire::error::ProblemCode;

impl Conversation {
    pub(super) fn alter_reassignments(&self, request: &mut Reader<'_>, mut to: Writer) -> Begun {
        let AlterReassignments { topics, timeout_ms } = AlterReassignments::read(request)?;
        let admin = self.admin(timeout_ms);
        Ok(deferred(async move {
            let all = admin
                .change_partitions(topics, "topic.reassign", reassign)
                .await;
            AlterReassignments::respond(&mut to, &all);
            to
        }))
    }

    pub(super) fn list_reassignments(&self, request: &mut Reader<'_>, to: Writer) -> Begun {
        let found = self.reassignments(cluster::list_reassignments(request)?);
        Ok(now(to, |to| match found {
            Ok(all) => cluster::reassignments(to, &Ok(()), &all),
            Err(error) => cluster::reassignments(to, &Err(error), &[]),
        }))
    }

    fn reassignments(
        &self,
        named: Option<Vec<OfTopic<()>>>,
    ) -> Result<Vec<OfTopic<PartitionEntry>>, Refused> {
        let service = &self.kafka.service;
        let moving = |entry: &PartitionEntry| is_moving(entry).then(|| entry.clone());
        let Some(named) = named else {
            let starting = || {
                (
                    Code::RequestTimedOut,
                    "this broker has not joined the cluster yet".into(),
                )
            };
            return Ok(select_partitions(
                &self.cx,
                &*service.current_image().ok_or_else(starting)?,
                moving,
            ));
        };
        let mut all = Vec::new();
        for (name, indices) in named {
            let topic = match service.topic_to_describe(&self.cx, &name) {
                Ok(topic) => topic,
                Err(error) if error.code() == ProblemCode::TopicNotFound => continue,
                Err(error) => return Err(refused(&error, Code::InvalidRequest)),
            };
            let found = indices
                .iter()
                .filter_map(|(index, ())| Some((*index, moving(partition(&topic, *index)?.1)?)));
            all.push((name, found.collect::<Vec<_>>()));
        }
        all.retain(|(_, partitions)| !partitions.is_empty());
        Ok(all)
    }
}

fn is_moving(entry: &PartitionEntry) -> bool {
    !entry.adding.is_empty() || !entry.removing.is_empty()
}

fn reassign<'a>(
    admin: &'a Admin,
    topic: &'a Topic,
    (partition, entry): (u32, &'a PartitionEntry),
    replicas: Option<Vec<i32>>,
) -> BoxFuture<'a, CodedResult> {
    let reassigned = async move {
        let replicas = match replicas {
            Some(replicas) => broker_ids(&replicas)?,
            // Cancel the move by reassigning only this partition. `TopicChange::CancelMoves` is not
            // suitable, because it would also cancel the moves of the topic's other partitions.
            None if is_moving(entry) => replicas_after_cancel(&topic.entry.config, entry),
            None => {
                return Err((
                    Code::NoReassignmentInProgress,
                    "the partition is not being reassigned".into(),
                ));
            }
        };
        let changed = admin
            .change(topic, TopicChange::Reassign(vec![(partition, replicas)]))
            .await;
        changed
            .map(drop)
            .map_err(|error| refused(&error, Code::InvalidReplicaAssignment))
    };
    reassigned.boxed()
}
