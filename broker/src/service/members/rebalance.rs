//! Members of groups that assign the work themselves. They need only the group's grant: each fetch checks the topic's.

use super::{Member, Refused};
use crate::service::Service;
use crate::service::context::Context;
use pubsub_core::group::GroupError;
use pubsub_core::group::kafka::{Generation, Join, Opaque, Operation, Outcome, Share};
use pubsub_core::ids::ConsumerId;
use std::time::Duration;

/// The pauses between a waiting member's requests to its coordinator, which double from the first to the second.
const PAUSES: (Duration, Duration) = (Duration::from_millis(10), Duration::from_millis(400));

/// What a leader gives a member: its id, the bytes, and the partitions in them if they are a consumer's.
pub(crate) type Given = (String, Opaque, Vec<(String, Vec<i32>)>);

impl Service {
    /// Joins, and waits until every other member has joined or the rebalance has timed out.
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

    /// Waits for the leader's assignment, and returns the protocol type, the assignor and the member's share.
    pub(crate) async fn await_share(
        &self,
        cx: &Context,
        member: &Member,
        given: Vec<Given>,
    ) -> Result<(String, String, Opaque), Refused> {
        let (_, id) = member.authorized(cx)?;
        // Otherwise a leader could have the lag of any topic reported for its group.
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

    /// Every repetition checks the grant again. The rebalance timeout bounds the wait.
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
