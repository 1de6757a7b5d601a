//! Balances the number of replicas, or of leaderships, per broker over a range of partitions.
//!
//! Each step shifts one replica or leadership from a source broker to a target broker that has at
//! least two fewer. If no partition can shift directly between them, the step uses a chain of
//! shifts through intermediate brokers. These chains are the augmenting paths of a flow problem.
//! When no such path is left, no allowed assignment is better balanced.

use super::layout::{Layout, Role};
use std::cmp::Reverse;
use std::collections::VecDeque;
use std::ops::Range;

/// The maximum number of candidate partitions that are compared when choosing which partition to
/// shift between two brokers. Comparing all candidates would make the planning time quadratic in
/// the number of partitions.
const CANDIDATES_MAX: usize = 16;
/// The maximum number of times that one search skips a partition because shifting it would
/// unbalance the partition's topic. After that, the search accepts any partition.
///
/// The limit matters if many partitions are pinned, which means that they were placed manually and
/// must not move. Every possible shift may then unbalance some topic, and searching for a harmless
/// shift each time would take quadratic time.
const PASSED_OVER_MAX: usize = 1_000_000;

/// Balances the number of replicas or leaderships (as selected by `role`) per broker. Considers
/// only the partitions in the range `parts`, which covers either one topic or all topics.
pub(super) fn even(layout: &mut Layout, role: Role, parts: Range<usize>) {
    let brokers = layout.brokers();
    let mut counts = vec![0; brokers];
    for part in &layout.parts[parts.clone()] {
        part.now
            .with(role)
            .iter()
            .for_each(|broker| counts[*broker] += 1);
    }
    if counts
        .iter()
        .max()
        .zip(counts.iter().min())
        .is_none_or(|(most, least)| most - least <= 1)
    {
        return;
    }
    let held = vec![VecDeque::new(); brokers];
    let options = vec![0; brokers * brokers];
    let mut search = Search {
        layout,
        role,
        counts,
        held,
        options,
        passed_over: 0,
    };
    for part in parts {
        search.count_options(part, 1);
        for broker in search.layout.parts[part].now.with(role) {
            search.held[*broker].push_back(part);
        }
    }
    while let Some(path) = search.path() {
        for pair in path.windows(2).map(|pair| (pair[0], pair[1])) {
            let Some(part) = search.take(pair) else {
                return;
            };
            search.shift(part, pair);
        }
    }
}

struct Search<'a> {
    layout: &'a mut Layout,
    role: Role,
    /// For each broker, the number of partitions of which it is a replica or the leader, depending
    /// on `role`.
    counts: Vec<usize>,
    /// For each broker, the indices of the partitions of which it is a replica or the leader,
    /// depending on `role`.
    held: Vec<VecDeque<usize>>,
    /// For each pair of brokers, the number of partitions whose replica or leadership could shift
    /// from the first broker to the second.
    options: Vec<i32>,
    /// How many times a partition was skipped because shifting it would unbalance its topic. See
    /// [`PASSED_OVER_MAX`].
    passed_over: usize,
}

impl Search<'_> {
    fn count_options(&mut self, part: usize, change: i32) {
        let brokers = self.layout.brokers();
        for from in self.layout.parts[part].now.with(self.role) {
            for to in (0..brokers).filter(|to| self.layout.allows(self.role, part, (*from, *to))) {
                self.options[from * brokers + to] += change;
            }
        }
    }

    /// Returns a shortest chain of brokers along which replicas or leaderships can be shifted. The
    /// last broker in the chain holds at least two fewer than the first. The chain starts at the
    /// most loaded broker that has such a chain.
    fn path(&self) -> Option<Vec<usize>> {
        let brokers = self.layout.brokers();
        let load = |broker: &usize| (self.counts[*broker], self.layout.total(self.role, *broker));
        let mut sources: Vec<_> = (0..brokers).collect();
        sources.sort_by_key(|broker| Reverse(load(broker)));
        // `previous` marks the visited brokers, and need not be reset between sources. Sources are
        // tried from most to least loaded. If a broker is too loaded to be the target for one
        // source, it is also too loaded for all later sources.
        let mut previous: Vec<Option<usize>> = vec![None; brokers];
        for source in sources {
            if previous[source].is_some() {
                continue;
            }
            previous[source] = Some(source);
            let mut level = vec![source];
            while !level.is_empty() {
                for from in std::mem::take(&mut level) {
                    for (to, before) in previous.iter_mut().enumerate() {
                        if before.is_none() && self.options[from * brokers + to] > 0 {
                            *before = Some(from);
                            level.push(to);
                        }
                    }
                }
                let emptiest = level.iter().copied().min_by_key(load);
                if let Some(end) =
                    emptiest.filter(|end| self.counts[*end] + 2 <= self.counts[source])
                {
                    let back = |broker: &usize| previous[*broker].filter(|before| before != broker);
                    let mut path: Vec<_> = std::iter::successors(Some(end), back).collect();
                    path.reverse();
                    return Some(path);
                }
            }
        }
        None
    }

    /// Chooses a partition whose replica or leadership will move from broker `pair.0` to broker
    /// `pair.1`. Removes that partition from `held[pair.0]`.
    fn take(&mut self, pair: (usize, usize)) -> Option<usize> {
        let mut best = None;
        let mut suitable = 0;
        for _ in 0..self.held[pair.0].len() {
            let part = self.held[pair.0].pop_front()?;
            let mut rejected = Some(part);
            if self.layout.allows(self.role, part, pair) {
                let cost = self.cost(part, pair);
                self.passed_over += usize::from(cost.0 > 0);
                suitable += usize::from(cost.0 == 0 || self.passed_over > PASSED_OVER_MAX);
                if best.is_none_or(|(least, _)| cost < least) {
                    rejected = best.replace((cost, part)).map(|(_, part)| part);
                }
            }
            self.held[pair.0].extend(rejected);
            if suitable == CANDIDATES_MAX {
                break;
            }
        }
        best.map(|(_, part)| part)
    }

    /// Returns the cost of shifting a partition's replica or leadership between two brokers. The
    /// cost has three components, in order of importance:
    ///
    /// - how much the shift unbalances the partition's topic,
    /// - how many changes the shift adds to the plan,
    /// - how far the partition's size is from the ideal size for this shift.
    fn cost(&self, part: usize, (from, to): (usize, usize)) -> (usize, usize, u64) {
        let layout = &*self.layout;
        let role = self.role;
        let before = layout.parts[part].before.with(role);
        let changes = usize::from(before.contains(&from)) + usize::from(!before.contains(&to));
        // Compute the ideal size of a partition to move. If every moved partition had this size,
        // the two brokers would hold the same number of bytes once they hold the same number of
        // replicas.
        let shifts = layout
            .total(role, from)
            .saturating_sub(layout.total(role, to))
            .max(2);
        let ideal = layout.bytes[from].saturating_sub(layout.bytes[to])
            / u64::try_from(shifts).unwrap_or(u64::MAX);
        let misfit = if role == Role::Replica {
            layout.parts[part].bytes.abs_diff(ideal)
        } else {
            0
        };
        (layout.harm(role, part, (from, to)), changes, misfit)
    }

    fn shift(&mut self, part: usize, (from, to): (usize, usize)) {
        self.count_options(part, -1);
        self.layout.shift(self.role, part, (from, to));
        self.count_options(part, 1);
        self.counts[from] -= 1;
        self.counts[to] += 1;
        self.held[to].push_back(part);
    }
}
