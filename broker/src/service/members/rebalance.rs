//! Members of groups that compute their own assignment. These members need only a grant for the
//! group here, because each fetch checks the grant for the topic.

use super::{Member, Refused};
use crate::service::Service;
use crate::service::context::Context;
use pubsub_core::group::GroupError;
use pubsub_core::group::kafka::{Generation, Join, Opaque, Operation, Outcome, Share};
use pubsub_core::ids::ConsumerId;
use std::time::Duration;

/// The initial and maximum pause between a waiting member's requests to its coordinator. The pause
/// doubles after each request.
const PAUSES: (Duration, Duration) = (Duration::from_millis(10), Duration::from_millis(400));

/// The group leader's assignment for one member: the member id, the opaque assignment bytes, and
/// the partitions that they encode if the member is a consumer.
pub(crate) type Given = (String, Opaque, Vec<(String, Vec<i32>)>);

impl Service {
    /// Joins the group, and waits until every other member has joined or the rebalance has timed
    /// out.
    pub(crate) async fn join_to_assign(
        &self,
        cx: &Context,
        group: &str,
        join: Join,
    ) -> Result<Generation, Refused> {
        let again = Operation::AwaitJoin(join.profile.id.clone());
        match self
            .await_outcome(cx, group, Operation::Join(join), again)
            .await?
        {
            Outcome::Joined(generation) => Ok(generation),
            _ => Err(GroupError::Unavailable.into()),
        }
    }

    /// Waits for the leader's assignment, and returns the protocol type, the assignor and the
    /// member's share.
    pub(crate) async fn await_share(
        &self,
        cx: &Context,
        member: &Member,
        given: Vec<Given>,
    ) -> Result<(String, String, Opaque), Refused> {
        let (_, id) = member.authorized(cx)?;
        // Keep only the topics that the caller may read. Otherwise a group leader could assign any
        // topic to its group, and learn that topic's lag from the group's reports.
        let readable = |(name, indices): (String, Vec<i32>)| {
            let topic = self.topic_to_read(cx, &name).ok();
            let places = indices
                .into_iter()
                .filter_map(move |index| topic.as_ref()?.partition(index.cast_unsigned()).ok());
            places.map(|at| (at.topic, at.partition))
        };
        let shares = given.into_iter().filter_map(|(to, bytes, topics)| {
            let partitions = topics.into_iter().flat_map(readable).collect();
            Some((ConsumerId::try_from(to).ok()?, Share { bytes, partitions }))
        });
        let first = Operation::Sync(id.clone(), member.generation, shares.collect());
        match self
            .await_outcome(
                cx,
                &member.group,
                first,
                Operation::Sync(id, member.generation, Vec::new()),
            )
            .await?
        {
            Outcome::Synced(kind, protocol, share) => Ok((kind, protocol, share)),
            _ => Err(GroupError::Unavailable.into()),
        }
    }

    /// Sends `first`, then repeats `again` while the outcome is pending. Every request checks the
    /// grant again. The rebalance timeout bounds the wait.
    async fn await_outcome(
        &self,
        cx: &Context,
        group: &str,
        first: Operation,
        again: Operation,
    ) -> Result<Outcome, Refused> {
        let (mut outcome, mut pause) = (self.coordinate(cx, group, first).await?, PAUSES.0);
        while outcome == Outcome::Pending {
            tokio::time::sleep(pause).await;
            pause = PAUSES.1.min(pause * 2);
            outcome = self.coordinate(cx, group, again.clone()).await?;
        }
        Ok(outcome)
    }
}
