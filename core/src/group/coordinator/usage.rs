//! What a coordinator's groups use of tenants' quotas and of shared pools.

use super::Groups;
use crate::group::GroupRequest;
use crate::group::kafka::{Operation, share};
use crate::group::membership::Membership;
use crate::group::transactions::IDS_MAX;
use crate::ids::{GroupId, Reader};
use crate::limits::{INBOX_MAX, WORK_SHARED_WEIGHT_MAX};
use crate::pool::Pool;
use crate::tenancy::tenant_of_reader;

impl Groups {
    /// Returns the group that `request` would create, if any.
    pub fn created_by<'a>(&self, request: &'a GroupRequest) -> Option<&'a GroupId> {
        let group = match request {
            GroupRequest::Join(join) => join.reader.group(),
            GroupRequest::Commit(commit) => commit.reader.group(),
            GroupRequest::Import { progress, .. } => progress.group_id.as_ref(),
            // Even a request that takes no jobs creates the group's queue in memory.
            GroupRequest::Work(work) => Some(&work.group),
            GroupRequest::Selector { reader, .. } => reader.group(),
            GroupRequest::Configure { group, .. } => Some(group),
            GroupRequest::Kafka { group, operation } => {
                let joins = matches!(
                    operation,
                    Operation::Join(_)
                        | Operation::ConsumerHeartbeat(_)
                        | Operation::ShareGroup(
                            share::Operation::Heartbeat(..)
                                | share::Operation::Start(_)
                                | share::Operation::Configure(_)
                        )
                );
                joins.then_some(group)
            }
            // A transaction's offsets were admitted when they became pending.
            GroupRequest::EndOffsets { .. }
            | GroupRequest::Leave { .. }
            | GroupRequest::Describe { .. }
            | GroupRequest::List
            | GroupRequest::Delete { .. }
            | GroupRequest::Reset { .. }
            | GroupRequest::Redrive { .. }
            | GroupRequest::Holds { .. }
            | GroupRequest::Purged { .. }
            | GroupRequest::Mirror { .. }
            | GroupRequest::Settle { .. }
            | GroupRequest::Jobs { .. }
            | GroupRequest::Transaction { .. }
            | GroupRequest::ListTransactions => None,
        }?;
        (!self.exists(group) && self.pending.of(group).is_empty()).then_some(group)
    }

    /// Returns the tenant for which `request` would store the first offset of a consumer without a
    /// group, if any.
    pub fn tenant_of_new_consumer(&self, request: &GroupRequest) -> Option<String> {
        let tenant_if_new = |reader: &Reader| {
            let tenant = tenant_of_reader(reader)?;
            (!self.positions.has_reader(reader)).then(|| tenant.to_owned())
        };

        match request {
            GroupRequest::Commit(commit) => tenant_if_new(&commit.reader),
            GroupRequest::Import { progress, .. } => tenant_if_new(&progress.reader()),
            _ => None,
        }
    }

    /// Returns the tenant of each consumer that has one, and that has offsets but no group.
    pub fn tenants_of_consumers(&self) -> impl Iterator<Item = &str> {
        self.positions.readers().filter_map(tenant_of_reader)
    }

    /// Lets each of a broker's coordinators use the memory for large queues that the others have
    /// left. Call this before each tick.
    pub fn share_memory(all: &mut [&mut Self]) {
        let borrowed: usize = all.iter().map(|groups| groups.work.borrowed()).sum();
        for groups in all {
            let by_others = borrowed - groups.work.borrowed();
            groups
                .work
                .lend(WORK_SHARED_WEIGHT_MAX.saturating_sub(by_others));
        }
    }

    /// Returns whether a queue has reached a limit that `Feature::LargeQueues` would lift.
    pub fn awaits_large_queues(&self) -> bool {
        !self.work.allows_large_queues() && self.work.has_large_queues()
    }

    /// Returns each of this coordinator's pools with its usage and its limit.
    pub fn pools(&self) -> [(Pool, usize, usize); 4] {
        let sizes = self.members.groups.values().map(Membership::bytes);
        let largest = sizes.max().unwrap_or_default();
        [
            (Pool::GroupSize, largest, Membership::ADMITTED_BYTES_MAX),
            (Pool::TransactionalIds, self.transactions.count(), IDS_MAX),
            (Pool::WaitingWorkers, self.work.waiting_workers(), INBOX_MAX),
            (
                Pool::QueueMemory,
                self.work.weight(),
                self.work.weight_max(),
            ),
        ]
    }
}
