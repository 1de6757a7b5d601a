//! Decides whose dead letters are written next. Tenants take turns, and so do the queues of a
//! tenant and the partitions of a queue. A queue runs one turn at a time, which keeps its dead
//! letters in order unless a write fails.
//!
//! A coordinator requests a dead letter again only after it has received the outcome. The number of
//! waiting jobs is therefore bounded by the coordinators' limit on open jobs.

use crate::cluster::groups::DeadLetterJob;
use pubsub_core::ids::{GroupId, Offset, TopicId};
use std::collections::{BTreeMap, VecDeque};

/// Maximum number of turns that run at the same time. Each holds one read of the log in memory.
const AT_ONCE: usize = 32;
/// Maximum number of turns that one tenant runs at the same time. Groups without a tenant count as
/// one tenant.
const TENANT_AT_ONCE: usize = 8;

type QueueId = (GroupId, TopicId);

/// Jobs of one queue and partition, by offset and delivery number.
pub(super) type Jobs = BTreeMap<(Offset, u64), DeadLetterJob>;

/// The jobs that wait for the dead-letter task.
#[derive(Default)]
pub(super) struct Turns {
    /// The queues that are waiting for a turn or running one.
    queues: BTreeMap<QueueId, Backlog>,
    /// The tenants of those queues, in the order in which they are served.
    tenants: VecDeque<Share>,
    running: usize,
}

#[derive(Default)]
struct Backlog {
    partitions: BTreeMap<u32, Jobs>,
    /// The next turn goes to the first partition from this one on that has jobs.
    next_partition: u32,
}

struct Share {
    tenant: Option<String>,
    waiting: VecDeque<QueueId>,
    running: usize,
}

/// The right to work on one partition of a queue. It must be passed to [`Turns::end`].
pub(super) struct Turn {
    /// The jobs that are left here at the end wait for another turn.
    pub(super) jobs: Jobs,
    tenant: Option<String>,
    queue: QueueId,
    partition: u32,
}

impl Turns {
    /// Adds a job. `tenant` is the owner of the job's group.
    pub(super) fn add(&mut self, job: DeadLetterJob, tenant: Option<&str>) {
        let letter = &job.dead_letter;
        let queue = (letter.group.clone(), letter.place.topic);
        let (partition, key) = (letter.place.partition, (letter.offset, letter.delivery));

        if !self.queues.contains_key(&queue) {
            self.share(tenant).waiting.push_back(queue.clone());
        }
        let partitions = &mut self.queues.entry(queue).or_default().partitions;
        partitions.entry(partition).or_default().insert(key, job);
    }

    /// Returns the next turn, or `None` if no queue may start one now.
    pub(super) fn begin(&mut self) -> Option<Turn> {
        if self.running == AT_ONCE {
            return None;
        }
        let is_ready = |share: &Share| !share.waiting.is_empty() && share.running < TENANT_AT_ONCE;
        let position = self.tenants.iter().position(is_ready)?;

        let mut share = self.tenants.remove(position).expect("it was just found");
        let queue = share.waiting.pop_front().expect("the tenant is ready");
        let tenant = share.tenant.clone();
        share.running += 1;
        self.running += 1;
        self.tenants.push_back(share);

        let backlog = self.queues.get_mut(&queue);
        let next = backlog.and_then(Backlog::take_next);
        let (partition, jobs) = next.expect("a waiting queue has jobs");
        Some(Turn {
            jobs,
            tenant,
            queue,
            partition,
        })
    }

    /// Ends a turn. If its queue still has jobs, it waits behind the tenant's other queues.
    pub(super) fn end(&mut self, turn: Turn) {
        let mut backlog = self.queues.remove(&turn.queue).unwrap_or_default();
        backlog.put_back(turn.partition, turn.jobs);

        self.running -= 1;
        let share = self.share(turn.tenant.as_deref());
        share.running -= 1;
        if !backlog.partitions.is_empty() {
            share.waiting.push_back(turn.queue.clone());
            self.queues.insert(turn.queue, backlog);
        }
        self.tenants
            .retain(|share| share.running > 0 || !share.waiting.is_empty());
    }

    /// Returns how many turns are running, and the limit.
    pub(super) fn usage(&self) -> (usize, usize) {
        (self.running, AT_ONCE)
    }

    fn share(&mut self, tenant: Option<&str>) -> &mut Share {
        let is_same = |share: &Share| share.tenant.as_deref() == tenant;
        let position = self.tenants.iter().position(is_same);
        let position = position.unwrap_or(self.tenants.len());
        if position == self.tenants.len() {
            self.tenants.push_back(Share {
                tenant: tenant.map(str::to_owned),
                waiting: VecDeque::new(),
                running: 0,
            });
        }
        &mut self.tenants[position]
    }
}

impl Backlog {
    fn take_next(&mut self) -> Option<(u32, Jobs)> {
        let later = self.partitions.range(self.next_partition..).next();
        let partition = *later.or(self.partitions.first_key_value())?.0;
        self.next_partition = partition + 1;
        self.partitions.remove_entry(&partition)
    }

    fn put_back(&mut self, partition: u32, mut jobs: Jobs) {
        let arrived = self.partitions.remove(&partition);
        jobs.extend(arrived.unwrap_or_default());
        if !jobs.is_empty() {
            self.partitions.insert(partition, jobs);
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use pubsub_core::group::work::DeadLetter;
    use pubsub_core::ids::TopicPartition;

    fn add(turns: &mut Turns, tenant: &str, group: &str, partition: u32, offset: Offset) {
        let topic = TopicId(uuid::Uuid::nil());
        let (mut jobs, _) = DeadLetterJob::all(vec![DeadLetter {
            redriven_from: None,
            group: GroupId::try_from(group).unwrap(),
            place: TopicPartition { topic, partition },
            delivery: 1,
            offset,
            attempts: 1,
            reason: String::new(),
            by_worker: true,
            to: None,
            principal: None,
            successor: None,
            replay: None,
        }]);
        turns.add(jobs.pop().unwrap(), Some(tenant));
    }

    #[test]
    fn a_tenant_with_many_stuck_queues_leaves_turns_for_others() {
        let mut turns = Turns::default();
        for number in 0..2 * AT_ONCE {
            add(&mut turns, "a", &format!("a.{number}"), 0, 0);
        }
        let stuck: Vec<Turn> = std::iter::from_fn(|| turns.begin()).collect();
        assert_eq!(stuck.len(), TENANT_AT_ONCE);
        assert_eq!(turns.usage(), (TENANT_AT_ONCE, AT_ONCE));

        add(&mut turns, "b", "b.0", 0, 0);
        assert_eq!(turns.begin().unwrap().tenant.as_deref(), Some("b"));
    }

    #[test]
    fn a_queue_runs_one_turn_at_a_time() {
        let mut turns = Turns::default();
        add(&mut turns, "a", "a.0", 0, 1);
        let turn = turns.begin().unwrap();
        add(&mut turns, "a", "a.0", 0, 0);
        assert!(turns.begin().is_none());

        turns.end(turn);
        let offsets: Vec<_> = turns.begin().unwrap().jobs.into_keys().collect();
        assert_eq!(offsets, [(0, 1), (1, 1)]);
    }

    #[test]
    fn tenants_queues_and_partitions_alternate_until_nothing_is_left() {
        let mut turns = Turns::default();
        for (tenant, group, partition, offset) in [
            ("a", "a.0", 0, 0),
            ("a", "a.0", 0, 1),
            ("a", "a.0", 1, 0),
            ("a", "a.1", 0, 0),
            ("b", "b.0", 0, 0),
        ] {
            add(&mut turns, tenant, group, partition, offset);
        }

        let mut served = Vec::new();
        while let Some(mut turn) = turns.begin() {
            turn.jobs.pop_first();
            served.push(format!("{}/{}", turn.queue.0, turn.partition));
            turns.end(turn);
        }
        assert_eq!(served, ["a.0/0", "b.0/0", "a.1/0", "a.0/1", "a.0/0"]);
        assert!(turns.queues.is_empty() && turns.tenants.is_empty());
    }
}
