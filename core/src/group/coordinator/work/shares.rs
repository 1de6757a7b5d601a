//! Shares a coordinator's memory and its places for waiting workers between tenants. See
//! [`crate::pool`].

use super::topic::Topic;
use super::{QueueId, Work};
use crate::feature::Feature;
use crate::group::queue::Queue;
use crate::ids::{GroupId, TopicId};
use crate::limits::{INBOX_MAX, WORK_WEIGHT_MAX};
use crate::pool;
use crate::wire::tenants::Tenant;
use std::collections::BTreeSet;
use uuid::Uuid;

/// How much memory a coordinator's queues had left at the last check.
#[derive(Debug, Default)]
pub(super) struct Memory {
    used: usize,
    /// The entries that the broker lends to this coordinator, beyond [`WORK_WEIGHT_MAX`].
    lent: usize,
    /// Who has used up the lent entries. Large queues stop growing there, which leaves the
    /// coordinator's own entries to the small ones.
    of_lent: Shortage,
    /// Who has used up all entries.
    of_all: Shortage,
}

#[derive(Debug, Default)]
struct Shortage {
    is_general: bool,
    /// The tenants that have reached their share.
    tenants: BTreeSet<String>,
}

impl Work {
    pub(in crate::group::coordinator) fn waiting_workers(&self) -> usize {
        self.takers
    }

    /// Returns the number of entries that all queues keep in memory.
    pub(in crate::group::coordinator) fn weight(&self) -> usize {
        self.topics.values().map(Topic::weight).sum()
    }

    pub(in crate::group::coordinator) fn weight_max(&self) -> usize {
        WORK_WEIGHT_MAX + self.memory.lent
    }

    /// Returns how many of the broker's shared entries were in use here at the last check.
    pub(in crate::group::coordinator) fn borrowed(&self) -> usize {
        self.memory.used.saturating_sub(WORK_WEIGHT_MAX)
    }

    pub(in crate::group::coordinator) fn allows_large_queues(&self) -> bool {
        let image = self.image.as_ref();
        image.is_none_or(|image| image.has(Feature::LargeQueues))
    }

    pub(in crate::group::coordinator) fn has_large_queues(&self) -> bool {
        let mut queues = self.topics.values().flat_map(|it| it.queues.values());
        self.borrowed() > 0 || queues.any(Queue::is_large)
    }

    pub(in crate::group::coordinator) fn lend(&mut self, entries: usize) {
        if self.allows_large_queues() && entries != self.memory.lent {
            self.memory.lent = entries;
            self.check_memory();
        }
    }

    /// Returns whether one more worker of `group` may wait for jobs.
    pub(super) fn admits_taker(&self, group: &GroupId) -> bool {
        pool::admits(INBOX_MAX, self.takers, self.pool_percent(group), || {
            self.tenant_takers(group)
        })
    }

    /// Counts the waiting workers of the tenant that owns `group`. A tenant's queues are adjacent,
    /// because its groups share a prefix.
    fn tenant_takers(&self, group: &GroupId) -> usize {
        let Some((_, tenant)) = self.tenant_of(group) else {
            return 0;
        };
        let is_own = |(id, _): &(&QueueId, &Topic)| id.group.as_str().starts_with(&tenant.prefix);

        let first = QueueId::new(group, TopicId(Uuid::nil()));
        let before = self.topics.range(..first.clone()).rev().take_while(is_own);
        let own = before.chain(self.topics.range(first..).take_while(is_own));
        let for_one_topic: usize = own.map(|(_, topic)| topic.takers.len()).sum();

        let selections = self.selections.iter();
        let for_several: usize = selections
            .filter(|((group, _), _)| group.as_str().starts_with(&tenant.prefix))
            .map(|(_, selection)| selection.waiting_workers())
            .sum();
        for_one_topic + for_several
    }

    /// Determines which queues must save memory until the next check.
    pub(super) fn check_memory(&mut self) {
        self.memory.used = self.weight();
        self.memory.of_lent = self.shortage(self.memory.lent);
        self.memory.of_all = self.shortage(self.weight_max());
    }

    fn shortage(&self, limit: usize) -> Shortage {
        let used = self.memory.used;
        let mut tenants = BTreeSet::new();
        let image = self.image.as_ref();
        if image.is_some_and(|image| pool::is_contended(limit, used, &image.tenants)) {
            let parts = self
                .topics
                .iter()
                .map(|(id, topic)| (self.tenant_of(&id.group), topic.weight()));
            tenants = pool::tenants_at_share(limit, parts);
        }
        Shortage {
            is_general: used > limit,
            tenants: tenants.into_iter().map(str::to_owned).collect(),
        }
    }

    /// Returns whether a group's queues may exceed the sizes that every partition can reach.
    pub(super) fn may_grow(&self, group: &GroupId) -> bool {
        self.memory.lent > 0 && !self.is_affected(group, &self.memory.of_lent)
    }

    /// Returns whether a group's queues had to save memory at the last check.
    pub(super) fn is_out_of_memory(&self, group: &GroupId) -> bool {
        self.is_affected(group, &self.memory.of_all)
    }

    fn is_affected(&self, group: &GroupId, shortage: &Shortage) -> bool {
        match self.tenant_of(group) {
            Some((name, tenant)) if tenant.quotas.pool_percent.is_some() => {
                shortage.tenants.contains(name)
            }
            _ => shortage.is_general,
        }
    }

    fn pool_percent(&self, group: &GroupId) -> Option<u64> {
        let (_, tenant) = self.tenant_of(group)?;
        tenant.quotas.pool_percent
    }

    fn tenant_of(&self, group: &GroupId) -> Option<(&str, &Tenant)> {
        self.image.as_ref()?.tenants.of(group.as_str())
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::super::topic::Taker;
    use super::*;
    use crate::control::Ticket;
    use crate::control::image::Image;
    use crate::group::work::Take;
    use crate::ids::{ClusterId, ControllerEpoch};
    use std::collections::BTreeMap;
    use std::sync::Arc;

    /// Returns a coordinator's work, where tenants `a` and `b` have a share and `c` has none.
    fn with_tenants() -> Work {
        let cluster = ClusterId(Uuid::nil());
        let mut image = Image::genesis(cluster, ControllerEpoch(1), BTreeMap::new());
        for (name, percent) in [("a", Some(80)), ("b", Some(80)), ("c", None)] {
            let mut tenant = Tenant::default();
            tenant.prefix = Tenant::default_prefix(name);
            tenant.quotas.pool_percent = percent;
            Arc::make_mut(&mut image.tenants).insert(name.to_owned(), tenant);
        }
        Work {
            image: Some(Arc::new(image)),
            ..Work::default()
        }
    }

    fn group(name: &str) -> GroupId {
        GroupId::try_from(name).unwrap()
    }

    #[test]
    fn a_tenant_without_a_share_saves_memory_when_all_of_it_is_used() {
        let mut work = with_tenants();
        assert!(!work.is_out_of_memory(&group("c.first")));

        work.memory.of_all.is_general = true;
        assert!(work.is_out_of_memory(&group("c.first")));
    }

    #[test]
    fn a_tenant_with_a_share_cannot_take_every_place_for_waiting_workers() {
        let mut work = with_tenants();
        let id = QueueId::new(&group("a.first"), TopicId(Uuid::nil()));
        while work.admits_taker(&id.group) {
            let topic = work.topics.entry(id.clone()).or_default();
            topic.takers.push_back(Taker {
                ticket: Ticket(1),
                take: Take::default(),
                since: 0,
                until: 1,
                refused: Vec::new(),
            });
            work.takers += 1;
        }

        let admitted = ["a.second", "b.first", "other"].map(|name| work.admits_taker(&group(name)));
        assert_eq!(admitted, [false, true, true]);
    }
}
