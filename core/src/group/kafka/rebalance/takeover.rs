//! The coordinator takes a group's assignment over when a consumer joins that cannot take part in a
//! rebalance.
//!
//! The group then enters a rebalance that never completes. A member leaves it by joining without
//! partitions, and can commit until then. The coordinator assigns nothing until every member has
//! left or has timed out (G1).

use super::{Group, Member};
use crate::Mono;
use crate::group::GroupError;
use crate::group::kafka::{CONSUMER, Join, MemberReply, Opaque, State, split};
use bytes::Bytes;

/// An assignment in the consumers' format: version 0, no topics and empty user data.
const NO_PARTITIONS: Opaque = Opaque(Bytes::from_static(&[0; 10]));

impl Group {
    pub(in crate::group) fn is_taken_over(&self) -> bool {
        self.header.is_taken_over
    }

    /// A group in which every member prefers an assignor of its own depends on that assignor.
    pub(in crate::group) fn allows_takeover(&self) -> bool {
        let members = || self.members.values();
        self.is_taken_over()
            || (members().all(|it| it.topics.is_some()) && members().any(Member::is_standard))
    }

    pub(in crate::group) fn begin_takeover(&mut self, now: Mono) {
        if std::mem::replace(&mut self.header.is_taken_over, true) {
            return;
        }
        for member in self.members.values_mut() {
            member.has_joined = false;
        }
        self.enter(now, State::Preparing);
    }

    /// Handles a join during the takeover. [`GroupError::Polls`] makes the member's broker request
    /// the coordinator's assignment.
    pub(super) fn release(&mut self, now: Mono, join: &Join) -> Result<MemberReply, GroupError> {
        let id = &join.profile.id;
        let name = split(id).0;
        if !join.is_new && self.has(&name) {
            self.renew(now, id)?;

            // A cooperative consumer keeps reading until an assignment omits its partitions.
            if join.owns_partitions() {
                return Ok(self.revoking_generation());
            }
        }

        self.remove(now, |other, _| *other == name);
        Err(GroupError::Polls)
    }

    /// Returns a response to a join, after which the member's sync gets [`Self::revocation`].
    pub(super) fn revoking_generation(&self) -> MemberReply {
        MemberReply::Revoked(self.header.generation, self.header.protocol.clone())
    }

    /// Returns the response to the sync of a member that must release its partitions.
    pub(super) fn revocation(&self) -> MemberReply {
        let assignor = self.header.protocol.clone();
        MemberReply::Synced(CONSUMER.to_owned(), assignor, NO_PARTITIONS)
    }
}
