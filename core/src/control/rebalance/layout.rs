//! The planner's model of a cluster: brokers, topics and partitions as indices, with running
//! counts.

use std::ops::Range;

/// A broker's role in a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Role {
    Replica,
    Leader,
}

/// The brokers of one partition.
#[derive(Clone, Debug)]
pub(super) struct Holders {
    pub(super) replicas: Vec<usize>,
    /// The partition's preferred leader, or `None` if that broker is being drained.
    pub(super) leader: Option<usize>,
}

impl Holders {
    pub(super) fn with(&self, role: Role) -> &[usize] {
        match role {
            Role::Replica => &self.replicas,
            Role::Leader => self.leader.as_slice(),
        }
    }
}

#[derive(Clone, Debug)]
pub(super) struct Part {
    pub(super) topic: usize,
    pub(super) bytes: u64,
    /// Whether the partition counts toward the load but must not be moved.
    pub(super) fixed: bool,
    pub(super) before: Holders,
    pub(super) now: Holders,
}

/// A measure of how unbalanced an assignment of partitions to brokers is. Lower is better. The
/// fields are compared in order of importance. Per-broker counts are combined as sums of squares,
/// which are lowest when the counts are equal.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Skew {
    /// The imbalance across all topics, in order of importance: replicas that share a zone with
    /// another replica of their partition, uneven replica counts per broker, and uneven leader
    /// counts per broker.
    pub(super) overall: [usize; 3],
    /// The imbalance within individual topics: first of replicas per broker, then of leaderships
    /// per broker.
    by_topic: [usize; 2],
}

#[derive(Clone, Debug)]
pub(super) struct Layout {
    /// The zone of each broker.
    zones: Vec<usize>,
    pub(super) parts: Vec<Part>,
    /// For each topic, the range of its partitions in `parts`.
    pub(super) topics: Vec<Range<usize>>,
    /// The bytes that each broker holds.
    pub(super) bytes: Vec<u64>,
    /// The number of replicas or leaderships that each broker has across all topics. The outer
    /// index is the `Role`, and the inner index is the broker.
    totals: [Vec<usize>; 2],
    /// The number of replicas or leaderships that each broker has in each topic. The outer index is
    /// the `Role`. The inner index is `topic * brokers + broker`.
    shares: [Vec<usize>; 2],
}

impl Layout {
    /// Creates a layout, and computes its per-broker counts from the partitions in `parts`. The
    /// partitions must be sorted by topic, and topics must be numbered from 0 without gaps.
    pub(super) fn new(zones: Vec<usize>, parts: Vec<Part>) -> Self {
        let mut topics: Vec<Range<usize>> = Vec::new();
        for of_topic in parts.chunk_by(|one, next| one.topic == next.topic) {
            let start = topics.last().map_or(0, |last| last.end);
            topics.push(start..start + of_topic.len());
        }
        let brokers = zones.len();
        let mut bytes = vec![0; brokers];
        let mut totals = [vec![0; brokers], vec![0; brokers]];
        let mut shares = [
            vec![0; brokers * topics.len()],
            vec![0; brokers * topics.len()],
        ];
        for part in &parts {
            part.now
                .replicas
                .iter()
                .for_each(|broker| bytes[*broker] += part.bytes);
            for role in [Role::Replica, Role::Leader] {
                for broker in part.now.with(role) {
                    totals[role as usize][*broker] += 1;
                    shares[role as usize][part.topic * brokers + broker] += 1;
                }
            }
        }
        Self {
            zones,
            parts,
            topics,
            bytes,
            totals,
            shares,
        }
    }

    pub(super) fn brokers(&self) -> usize {
        self.zones.len()
    }

    pub(super) fn total(&self, role: Role, broker: usize) -> usize {
        self.totals[role as usize][broker]
    }

    /// Returns the number of replicas or leaderships (as selected by `role`) that `broker` has in
    /// the topic of partition `part`.
    pub(super) fn share(&self, role: Role, part: usize, broker: usize) -> usize {
        self.shares[role as usize][self.parts[part].topic * self.brokers() + broker]
    }

    /// Returns how much the topic of partition `part` would become unbalanced if the partition's
    /// replica or leadership moved from broker `from` to broker `to`. Returns 0 if the balance
    /// would not get worse.
    pub(super) fn harm(&self, role: Role, part: usize, (from, to): (usize, usize)) -> usize {
        (self.share(role, part, to) + 1).saturating_sub(self.share(role, part, from))
    }

    /// Returns how many replicas of the partition `part` are in the same zone as `broker`.
    pub(super) fn in_zone(&self, part: usize, broker: usize) -> usize {
        self.parts[part]
            .now
            .replicas
            .iter()
            .filter(|id| self.zones[**id] == self.zones[broker])
            .count()
    }

    /// Returns whether a partition's replica or leadership (as selected by `role`) may move from
    /// one broker to another. A replica never moves if that would spread the partition less evenly
    /// over zones.
    pub(super) fn allows(&self, role: Role, part: usize, (from, to): (usize, usize)) -> bool {
        let Part { fixed, now, .. } = &self.parts[part];
        if *fixed || from == to || !now.with(role).contains(&from) {
            return false;
        }
        match role {
            Role::Leader => now.replicas.contains(&to),
            Role::Replica => {
                !now.replicas.contains(&to)
                    && (self.zones[from] == self.zones[to]
                        || self.in_zone(part, to) < self.in_zone(part, from))
            }
        }
    }

    /// Moves a partition's replica or leadership (as selected by `role`) from one broker to
    /// another. If the leader's replica moves, the leadership moves with it.
    pub(super) fn shift(&mut self, role: Role, part: usize, (from, to): (usize, usize)) {
        let row = self.parts[part].topic * self.brokers();
        self.totals[role as usize][from] -= 1;
        self.totals[role as usize][to] += 1;
        self.shares[role as usize][row + from] -= 1;
        self.shares[role as usize][row + to] += 1;
        let Part { bytes, now, .. } = &mut self.parts[part];
        if role == Role::Leader {
            now.leader = Some(to);
            return;
        }
        now.replicas
            .iter_mut()
            .filter(|id| **id == from)
            .for_each(|id| *id = to);
        self.bytes[from] -= *bytes;
        self.bytes[to] += *bytes;
        if now.leader == Some(from) {
            self.shift(Role::Leader, part, (from, to));
        }
    }

    pub(super) fn skew(&self) -> Skew {
        let squares = |counts: &Vec<usize>| counts.iter().map(|count| count * count).sum();
        let neighbours = self.parts.iter().enumerate().flat_map(|(index, part)| {
            part.now
                .replicas
                .iter()
                .map(move |broker| self.in_zone(index, *broker))
        });
        let [replicas, leaders] = self.totals.each_ref().map(squares);
        Skew {
            overall: [neighbours.sum(), replicas, leaders],
            by_topic: self.shares.each_ref().map(squares),
        }
    }
}
