//! Readers of committed transactional data, and the check that all transactions end (X4).

use super::delivery::{LATE_MS, Purpose};
use super::{NAMES, TIMEOUT_MS, group_of};
use crate::sim::checks::{Checked, ensure};
use crate::sim::world::{Flow, World};
use pubsub_core::group::{GroupDescription, GroupError, requests};
use pubsub_core::ids::TopicPartition;
use pubsub_core::invariants::Invariant;
use pubsub_core::partition::ReplicaView;
use std::collections::BTreeMap;

/// The time within which an abandoned transaction must be aborted, in milliseconds. The request
/// that begins the transaction may be delayed by up to `LATE_MS`. The longest transaction timeout
/// is counted twice, because a new coordinator restarts the timeout from the last record.
const FINISH_MS: u64 = LATE_MS + 2 * TIMEOUT_MS.1;

impl World {
    /// Randomly performs up to two reads. One reads the committed offsets of a group, and the other
    /// reads the committed records from a random replica.
    pub(crate) fn read_committed(&mut self) -> Checked {
        if self.rng.chance(300) {
            let name = usize::from(self.rng.chance(500));
            self.read_offsets(name);
        }
        if self.rng.chance(700) {
            return Ok(());
        }
        let (Some(partition), Some(id)) = (
            self.rng.pick(&self.transactors.partitions),
            self.rng.pick(&self.ids()),
        ) else {
            return Ok(());
        };
        let Some(view) = self.view(id, partition) else {
            return Ok(());
        };
        let batches = self.readable(id, partition, view.log_start);
        let mut stable = batches
            .iter()
            .take_while(|batch| batch.base_offset() < view.last_stable());
        stable.try_for_each(|batch| {
            self.transactors
                .checks
                .read(partition, batch, view.hides(batch))
        })
    }

    fn read_offsets(&mut self, name: usize) {
        let request = requests::describe(group_of(name), false);
        let purpose = Purpose::Described {
            name,
            known: self.transactors.checks.offsets(name),
            decoder: request.decoder,
        };
        self.send_to_groups(purpose, request.envelope);
    }

    /// Checks the result of reading a group's offsets. `known` has the newest offset that is known
    /// to be committed in each partition. The group must report at least that offset, unless the
    /// partition's offset is pending in a transaction.
    pub(super) fn offsets_read(
        &mut self,
        name: usize,
        known: &BTreeMap<u32, usize>,
        result: Result<GroupDescription, GroupError>,
    ) -> Checked {
        let group = match result {
            Ok(group) => group,
            Err(GroupError::NotFound) => GroupDescription::default(),
            Err(_) => return Ok(()),
        };
        let index = |offset: i64| usize::try_from(offset).expect("transactions commit their index");
        let found: BTreeMap<_, _> = group
            .committed
            .iter()
            .map(|(_, partition, offset)| (*partition, index(*offset)))
            .collect();
        for index in found.values() {
            self.transactors
                .checks
                .ended(*index, true, "its offset".to_owned())?;
        }
        for (partition, index) in known {
            let is_pending = group
                .pending
                .iter()
                .any(|(_, pending)| pending == partition);
            ensure(
                is_pending || found.get(partition) >= Some(index),
                Invariant::X2,
                || {
                    format!(
                        "transaction {index} of id {name} has committed, but its offset is not in {group:?}"
                    )
                },
            )?;
        }
        self.transactors.is_settled[name] = group.pending.is_empty();
        Ok(())
    }

    /// Abandons all open transactions, and checks that they time out. Then checks that new
    /// producers can commit transactions, and that no transaction is left partly applied.
    ///
    /// # Errors
    /// [`crate::sim::world::Stop`] if an invariant broke.
    pub(crate) fn finish_transactions(&mut self) -> Flow {
        if !self.transactors.are_active() {
            return Ok(());
        }
        self.transactors.is_fallible = false;
        self.await_stable()?;
        let first = self.transactors.checks.all.len();
        let committed = self.run_until(FINISH_MS, |world| {
            world.transactors_act();
            let new = &world.transactors.checks.all[first..];
            (0..NAMES).all(|name| new.iter().any(|it| it.name == name && it.has_committed()))
        })?;
        if !committed {
            return self.fail(
                Invariant::X4,
                format!("new producers commit nothing: {:?}", self.transactors.list),
            );
        }
        self.await_stable()?;
        let kept = self.transactors.checks.all_kept();
        self.judge(kept);
        self.run_for(0)
    }

    fn await_stable(&mut self) -> Flow {
        self.transactors.kill_all();
        self.run_for(LATE_MS)?;
        let is_stable = self.run_until(FINISH_MS, |world| world.unstable().is_none())?;
        if !is_stable {
            return self.fail(
                Invariant::X4,
                format!("a transaction hangs in {:?}", self.unstable()),
            );
        }
        for name in 0..NAMES {
            self.transactors.is_settled[name] = false;
            let end = self.now + FINISH_MS;
            while !self.transactors.is_settled[name] {
                self.expect(self.now < end, Invariant::X4, || {
                    format!("offsets of id {name} stay pending")
                })?;
                self.read_offsets(name);
                self.run_for(200)?;
            }
        }
        Ok(())
    }

    /// Returns a replica whose last stable offset is not its log end.
    fn unstable(&self) -> Option<(TopicPartition, &ReplicaView)> {
        self.transactors.partitions.iter().find_map(|partition| {
            let mut views = self
                .nodes
                .keys()
                .filter_map(|id| self.view(*id, *partition));
            views
                .find(|view| view.last_stable() < view.log_end)
                .map(|view| (*partition, view))
        })
    }
}
