//! Shares a coordinator's memory and its places for waiting workers between tenants. See
//! [`crate::pool`].

use super::topic::Topic;
use super::{QueueId, Work};
use crate::group::queue::Queue;
use crate::ids::{GroupId, TopicId};
use crate::limits::{INBOX_MAX, WORK_WEIGHT_MAX};
use crate::pool;
use crate::wire::tenants::Tenant;
use uuid::Uuid;

impl Work {
    pub(in crate::group::coordinator) fn waiting_workers(&self) -> usize {
        self.takers
    }

    /// Returns the number of entries that all queues keep in memory.
    pub(in crate::group::coordinator) fn weight(&self) -> usize {
        self.topics.values().map(weight).sum()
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
        let used = self.weight();
        self.is_memory_full = used > WORK_WEIGHT_MAX;

        self.tenants_out_of_memory.clear();
        let image = self.image.as_ref();
        if image.is_some_and(|image| pool::is_contended(WORK_WEIGHT_MAX, used, &image.tenants)) {
            let parts = self
                .topics
                .iter()
                .map(|(id, topic)| (self.tenant_of(&id.group), weight(topic)));
            let tenants = pool::tenants_at_share(WORK_WEIGHT_MAX, parts);
            self.tenants_out_of_memory = tenants.into_iter().map(str::to_owned).collect();
        }
    }

    /// Returns whether a group's queues had to save memory at the last check.
    pub(super) fn is_out_of_memory(&self, group: &GroupId) -> bool {
        match self.tenant_of(group) {
            Some((name, tenant)) if tenant.quotas.pool_percent.is_some() => {
                self.tenants_out_of_memory.contains(name)
            }
            _ => self.is_memory_full,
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

fn weight(topic: &Topic) -> usize {
    topic.queues.values().map(Queue::weight).sum()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::super::topic::Taker;
    use super::*;
    use crate::control::Ticket;
    use crate::control::image::Image;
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

        work.is_memory_full = true;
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
                jobs_max: 1,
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
