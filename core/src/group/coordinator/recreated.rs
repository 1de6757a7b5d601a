//! Keeps a commit that names its topic only by name out of a new topic of that name (G2).
//!
//! Such a commit needs a sign that its consumer has read the new topic: a membership, an earlier
//! commit, or a join. Only the first two are in the log, so after a failover a consumer that has
//! neither must read again before it commits.

use super::Groups;
use crate::group::{CommitOffset, GroupError, JoinTopic, Reader};
use crate::ids::{ConsumerId, TopicId};
use std::collections::BTreeSet;

/// The number of joins that are remembered, in each of the two generations.
const JOINS_MAX: usize = 25_000;

type Join = (TopicId, Reader, Option<ConsumerId>);

/// The recent joins of recreated topics.
#[derive(Debug, Default)]
pub(super) struct RecreatedJoins {
    newer: BTreeSet<Join>,
    older: BTreeSet<Join>,
}

impl Groups {
    pub(super) fn note_recreated_join(&mut self, join: &JoinTopic) {
        // The broker that sent the join may have newer metadata.
        let image = self.image.as_ref();
        if image
            .is_some_and(|it| it.topics.contains_key(&join.topic) && !it.is_recreated(join.topic))
        {
            return;
        }

        let joins = &mut self.recreated_joins;
        if joins.newer.len() >= JOINS_MAX {
            joins.older = std::mem::take(&mut joins.newer);
        }
        joins
            .newer
            .insert((join.topic, join.reader.clone(), join.consumer.clone()));
    }

    /// Checks a commit that [`super::members::Memberships::check_commit`] has allowed in
    /// `member_epoch`, which is 0 unless a member owns the partition.
    pub(super) fn require_join(
        &self,
        commit: &CommitOffset,
        member_epoch: u64,
    ) -> Result<(), GroupError> {
        if !commit.needs_join || member_epoch > 0 {
            return Ok(());
        }

        let stored = self
            .positions
            .find(&commit.reader, commit.topic, commit.partition);
        let has_committed = stored.is_some_and(|it| it.by == commit.consumer);

        let RecreatedJoins { newer, older } = &self.recreated_joins;
        let join = (commit.topic, commit.reader.clone(), commit.consumer.clone());
        if has_committed || newer.contains(&join) || older.contains(&join) {
            Ok(())
        } else {
            Err(GroupError::Recreated)
        }
    }
}
