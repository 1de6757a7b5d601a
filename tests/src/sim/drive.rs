//! Operations for scenario scripts, apart from fault injection: client traffic, state queries, and
//! the check that the cluster recovers.

use super::checks::{Checked, ensure, logs};
use super::clients::{Admin, Clients, Publish};
use super::network::Packet;
use super::world::{Flow, Happening, Stop, World};
use pubsub_core::control::image::{BrokerState, Image, PartitionEntry};
use pubsub_core::control::{self, Command, CommittedChange, Refusal, Ticket};
use pubsub_core::ids::{BrokerId, TopicId, TopicName, TopicPartition};
use pubsub_core::invariants::Invariant;
use pubsub_core::partition::{self, Acks, AppendError, Appended, ReplicaView, Role};
use pubsub_core::record::Batch;
use pubsub_core::rules::Weakening;
use pubsub_core::wire::admin::TopicPatch;
use std::collections::BTreeSet;
use std::sync::Arc;

/// The time within which the cluster must fully recover after all faults have ended, in
/// milliseconds. A recovered cluster has a controller, leaders and full ISRs again (invariant V1).
pub const HEAL_MS_MAX: u64 = 10_000;
/// The longest time that a recovered cluster may take to acknowledge one publish, in milliseconds.
pub const CONVERGE_MS: u64 = 3_000;

impl World {
    /// Aborts the run because a script found a violation.
    ///
    /// # Errors
    /// Always.
    pub fn fail<T>(&mut self, invariant: Invariant, detail: String) -> Flow<T> {
        self.judge(Err((invariant, detail)));
        Err(Stop)
    }

    /// Aborts the run with a violation of `invariant` if `holds` is false.
    ///
    /// # Errors
    /// [`Stop`] if `holds` is false.
    pub fn expect(
        &mut self,
        holds: bool,
        invariant: Invariant,
        detail: impl FnOnce() -> String,
    ) -> Flow {
        if holds {
            Ok(())
        } else {
            self.fail(invariant, detail())
        }
    }

    /// Returns the running broker that considers itself the controller. If several do, returns the
    /// one with the highest epoch.
    pub fn controller(&self) -> Option<BrokerId> {
        let leading = self.nodes.values().filter_map(|node| {
            let process = node.process.as_ref()?;
            let status = process.control.status(process.clock.local(self.now));
            status.leading.then_some((status.epoch, node.id))
        });
        leading.max().map(|(_, id)| id)
    }

    /// Returns all brokers that consider themselves the controller.
    pub fn controllers(&self) -> Vec<BrokerId> {
        let status = |id: &BrokerId| self.status(*id);
        self.ids()
            .into_iter()
            .filter(|id| status(id).is_some_and(|status| status.leading))
            .collect()
    }

    /// Returns the control plane status that a running broker reports.
    pub fn status(&self, id: BrokerId) -> Option<control::Status> {
        let process = self.nodes.get(&id)?.process.as_ref()?;
        Some(process.control.status(process.clock.local(self.now)))
    }

    /// Returns the newest committed image.
    pub fn image(&self) -> Option<Arc<Image>> {
        self.metadata.newest().cloned()
    }

    /// Returns a partition's entry in the newest committed image.
    pub fn entry(&self, partition: TopicPartition) -> Option<PartitionEntry> {
        let image = self.metadata.newest()?;
        let index = usize::try_from(partition.partition).ok()?;
        image
            .topics
            .get(&partition.topic)?
            .partitions
            .get(index)
            .cloned()
    }

    /// Returns a running broker's view of a replica.
    pub fn view(&self, id: BrokerId, partition: TopicPartition) -> Option<&ReplicaView> {
        self.nodes.get(&id)?.process.as_ref()?.views.get(&partition)
    }

    /// Returns the number of brokers.
    pub fn setup_brokers(&self) -> u32 {
        self.setup.brokers
    }

    /// Returns whether the broker's current process and volume are registered in the newest image,
    /// and not fenced.
    pub fn is_active(&self, id: BrokerId) -> bool {
        let Some(node) = self.nodes.get(&id) else {
            return false;
        };
        let run_id = node.process.as_ref().map(|process| process.run_id);
        let entry = self
            .metadata
            .newest()
            .and_then(|image| image.brokers.get(&id));
        entry
            .is_some_and(|entry| Some(entry.run_id) == run_id && entry.state == BrokerState::Active)
    }

    /// Delivers a packet immediately, regardless of network faults.
    pub fn deliver(&mut self, packet: Packet) {
        self.schedule(self.now, packet.to, Happening::Packet(packet));
    }

    /// Returns whether a broker's process is up.
    pub fn is_up(&self, id: BrokerId) -> bool {
        self.nodes
            .get(&id)
            .is_some_and(|node| node.process.is_some())
    }

    /// Returns the end offset of a partition's committed records.
    pub fn committed_end(&self, partition: TopicPartition) -> u64 {
        self.logs.committed_end(partition)
    }

    /// Returns the volume of a broker.
    pub fn disk_of(&self, id: BrokerId) -> &super::disk::Disk {
        &self.nodes[&id].disk
    }

    /// Sets the minimum and maximum duration of one write to a broker's disk, in milliseconds.
    pub fn disk_delay(&mut self, id: BrokerId, delay: (u64, u64)) {
        if let Some(node) = self.nodes.get_mut(&id) {
            node.disk.delay = delay;
        }
    }

    /// Sets whether writes to a broker's promise file (its stored election state) fail, as on a
    /// full disk.
    pub fn promises_full(&mut self, id: BrokerId, full: bool) {
        if let Some(node) = self.nodes.get_mut(&id) {
            node.promises_full = full;
        }
    }

    /// Installs a release that supports this range of feature levels. It takes effect at the
    /// broker's next start.
    pub fn install(&mut self, id: BrokerId, versions: (u16, u16)) {
        if let Some(node) = self.nodes.get_mut(&id) {
            node.versions = versions;
        }
    }

    /// Sets a broker's clock drift, in parts per thousand. It takes effect at the broker's next
    /// start.
    pub fn drift(&mut self, id: BrokerId, drift: i64) {
        if let Some(node) = self.nodes.get_mut(&id) {
            node.drift = drift;
        }
    }

    /// Stops a process for `ms`, like SIGSTOP. With `frozen`, its clock stops too, as in a paused
    /// virtual machine.
    pub fn pause(&mut self, id: BrokerId, ms: u64, frozen: bool) {
        let now = self.now;
        let until = self.now + ms;
        let node = self
            .nodes
            .get_mut(&id)
            .expect("scripts name existing brokers");
        node.paused_until = node.paused_until.max(until);
        if let (true, Some(process)) = (frozen, node.process.as_mut()) {
            process.clock.freeze(now, until);
            process.control_tick = None;
            process.replicas_tick = None;
        }
        self.note(id, "pause", ms, String::new);
        self.reschedule(id);
    }

    /// Resumes a stopped process.
    pub fn resume(&mut self, id: BrokerId) {
        let now = self.now;
        let node = self
            .nodes
            .get_mut(&id)
            .expect("scripts name existing brokers");
        node.paused_until = node.paused_until.min(now);
        if let Some(process) = node.process.as_mut() {
            process.clock.thaw(now);
            process.control_tick = None;
            process.replicas_tick = None;
        }
        self.reschedule(id);
    }

    /// Returns the batches that a reader gets when it reads from offset `from` on broker `id`.
    /// These are the whole batches below the high watermark of that broker's replica.
    pub(crate) fn readable(
        &self,
        id: BrokerId,
        partition: TopicPartition,
        from: u64,
    ) -> Vec<Batch> {
        let Some(node) = self.nodes.get(&id) else {
            return Vec::new();
        };
        let Some(view) = node
            .process
            .as_ref()
            .and_then(|process| process.views.get(&partition))
        else {
            return Vec::new();
        };
        let batches = node
            .disk
            .written
            .get(&partition)
            .map_or(&[][..], |log| log.range(from, view.high_watermark));
        batches
            .iter()
            .filter(|batch| batch.end_offset() <= view.high_watermark)
            .cloned()
            .collect()
    }

    /// Simulates the discovery service sending a peer list to a broker. The broker adds the listed
    /// peers to the peers that it knows, and keeps known peers that are missing from the list.
    pub fn discover(&mut self, id: BrokerId, map: &[BrokerId]) {
        let known = self.network.known.entry(id).or_default();
        if self.setup.weakened.contains(&Weakening::DiscoveryReplaces) {
            known.clear();
        }
        known.extend(map.iter().copied());
        self.note(id, "discovered", 0, || format!("{map:?}"));
    }

    /// Gives a running broker's control plane an input now.
    pub fn inject(&mut self, id: BrokerId, input: control::Input) {
        let Some(node) = self.nodes.get_mut(&id) else {
            return;
        };
        let Some(process) = node.process.as_ref().map(|process| process.serial) else {
            return;
        };
        node.stopping |= matches!(input, control::Input::Stop);
        self.schedule(
            self.now,
            id,
            Happening::Control {
                process,
                input: Box::new(input),
            },
        );
    }

    /// Sends an admin request to a broker. Returns the request's ticket, or `None` if the broker is
    /// down.
    pub fn admin(&mut self, id: BrokerId, command: Command) -> Option<Ticket> {
        let process = self.nodes.get(&id)?.process.as_ref()?.serial;
        let ticket = self.clients.ticket();
        if let Command::DeleteTopic { name, .. } = &command {
            self.metadata.delete_asked(name);
        }
        self.clients.admins.insert(
            ticket.0,
            Admin {
                command: command.clone(),
                outcome: None,
            },
        );
        let input = Box::new(control::Input::Propose { ticket, command });
        self.schedule(self.now, id, Happening::Control { process, input });
        Some(ticket)
    }

    /// Returns the response to an admin request, if it has arrived.
    pub fn admin_outcome(&self, ticket: Ticket) -> Option<&Result<CommittedChange, Refusal>> {
        self.clients.admins.get(&ticket.0)?.outcome.as_ref()
    }

    /// Builds the command that creates a topic.
    pub fn new_topic(
        &mut self,
        name: &str,
        partitions: u32,
        replication_factor: u32,
        min_isr: u32,
    ) -> Command {
        Command::CreateTopic {
            name: TopicName::try_from(name).expect("scripts use valid names"),
            id: TopicId(self.rng.uuid()),
            settings: TopicPatch::default()
                .with_partitions(Some(partitions))
                .with_replication_factor(Some(replication_factor))
                .with_min_isr(Some(min_isr)),
            leader: None,
            take_ownership: false,
        }
    }

    /// Creates a topic through the current controller, retrying for up to 15 seconds.
    ///
    /// # Errors
    /// [`Stop`] if an invariant was violated. Failing to create the topic in time violates the
    /// invariant that the cluster recovers after faults (V1).
    pub fn create_topic(
        &mut self,
        name: &str,
        partitions: u32,
        factor: u32,
        min_isr: u32,
    ) -> Flow<TopicId> {
        let mut asked: Option<Ticket> = None;
        let mut created = None;
        self.run_until(15_000, |world| {
            let answer = asked.and_then(|ticket| world.admin_outcome(ticket).cloned());
            match answer {
                Some(Ok(outcome)) => created = Some(outcome.topic),
                Some(Err(_)) => asked = None,
                None => {}
            }
            if let (None, None, Some(controller)) = (asked, created, world.controller()) {
                // Use a new topic id for each attempt. An id whose creation was rejected must never
                // become the id of a topic.
                let command = world.new_topic(name, partitions, factor, min_isr);
                asked = world.admin(controller, command);
            }
            created.is_some()
        })?;
        match created {
            Some(topic) => Ok(topic),
            None => {
                let last = asked.and_then(|ticket| self.admin_outcome(ticket).cloned());
                self.fail(
                    Invariant::V1,
                    format!("topic {name} could not be created in 15 s: {last:?}"),
                )
            }
        }
    }

    /// Sends a publish of one record to broker `id`, even if that broker does not lead the
    /// partition. Returns the request's ticket, or `None` if the broker is down.
    pub fn publish(
        &mut self,
        id: BrokerId,
        partition: TopicPartition,
        acks: Acks,
    ) -> Option<Ticket> {
        let filler = usize::try_from(self.rng.below(40)).expect("a small number");
        self.publish_sized(id, partition, acks, filler)
    }

    /// Publishes one record, whose value is a unique id followed by `filler` bytes of padding.
    /// Returns `None` if the broker is down.
    pub fn publish_sized(
        &mut self,
        id: BrokerId,
        partition: TopicPartition,
        acks: Acks,
        filler: usize,
    ) -> Option<Ticket> {
        let process = self.nodes.get(&id)?.process.as_ref()?.serial;
        let ticket = self.clients.ticket();
        let batch = Clients::batch(ticket, filler);
        self.clients.publishes.insert(
            ticket.0,
            Publish {
                partition,
                acks,
                outcome: None,
                committed_at: None,
            },
        );
        let input = Box::new(partition::Input::Append {
            ticket,
            partition,
            batch,
            acks,
            expected_offset: None,
        });
        self.schedule(self.now, id, Happening::Replicas { process, input });
        Some(ticket)
    }

    /// Returns the response to a publish, if it has arrived.
    pub fn publish_outcome(&self, ticket: Ticket) -> Option<&Result<Appended, AppendError>> {
        self.clients.publishes.get(&ticket.0)?.outcome.as_ref()
    }

    /// Publishes with `acks=all` through the leader and waits for the acknowledgement, retrying for
    /// up to `ms` milliseconds.
    ///
    /// # Errors
    /// [`Stop`] if an invariant was violated. A publish that is not acknowledged in time violates
    /// the invariant that the cluster recovers after faults (V1).
    pub fn publish_acked(&mut self, partition: TopicPartition, ms: u64) -> Flow<u64> {
        match self.publish_until(partition, ms)? {
            Some(offset) => Ok(offset),
            None => self.unserved(partition, ms),
        }
    }

    fn unserved<T>(&mut self, partition: TopicPartition, ms: u64) -> Flow<T> {
        let entry = self.entry(partition);
        let what = format!("a publish to {partition} was not acknowledged in {ms} ms: {entry:?}");
        self.fail(Invariant::V1, what)
    }

    /// Like `publish_acked`, but gives up if the topic is deleted. Returns the offset if the
    /// publish was acknowledged.
    fn publish_until(&mut self, partition: TopicPartition, ms: u64) -> Flow<Option<u64>> {
        let mut asked: Option<Ticket> = None;
        let mut offset = None;
        self.run_until(ms, |world| {
            let answer = asked.and_then(|ticket| world.publish_outcome(ticket).cloned());
            match answer {
                Some(Ok(appended)) => offset = Some(appended.base_offset),
                Some(Err(_)) => asked = None,
                None => {}
            }
            let leader = world.entry(partition).and_then(|entry| entry.leader);
            if let (None, None, Some(leader)) = (asked, offset, leader) {
                asked = world.publish(leader, partition, Acks::All);
            }
            offset.is_some() || world.metadata.is_tombstoned(partition.topic)
        })?;
        Ok(offset)
    }

    /// Ends all faults and starts all stopped brokers. Then checks that the cluster recovers in
    /// time and accepts new records (invariant V1), and that it has kept every acknowledged record
    /// (invariant R1).
    ///
    /// # Errors
    /// [`Stop`] if any of these checks fails.
    pub fn heal_and_converge(&mut self) -> Flow {
        self.network.heal();
        self.network.no_rule();
        self.crash_rate = 0;
        self.workload_every = None;
        let ids = self.ids();
        for id in &ids {
            self.network
                .known
                .insert(*id, self.known_after_healing(*id));
            self.resume(*id);
            self.slow_syncs(*id, 0);
            self.promises_full(*id, false);
            self.inject(*id, control::Input::Storage { healthy: true });
            if self.nodes[id].stopping {
                // Finish a pending shutdown now, and restart the broker. Otherwise the broker would
                // exit in the middle of the recovery, when the other brokers rely on it.
                self.kill(*id);
            }
            self.start(*id);
        }
        let start = self.now;
        let mut restart = |world: &mut Self| {
            ids.iter().for_each(|id| world.start(*id));
            (world.now - start).is_multiple_of(50) && world.unhealed().is_none()
        };
        let healed = self.run_until(HEAL_MS_MAX, &mut restart)?;
        if !healed {
            let why = self.unhealed().unwrap_or_default();
            return self.fail(
                Invariant::V1,
                format!("not whole {HEAL_MS_MAX} ms after the faults ended: {why}"),
            );
        }
        self.note(BrokerId(0), "healed", self.now - start, String::new);
        let image = self.image();
        let partitions: Vec<_> = image
            .iter()
            .flat_map(|image| logs::partitions(image))
            .map(|(at, min, _)| (at, min))
            .collect();
        for (partition, min_isr) in &partitions {
            let lost = self
                .entry(*partition)
                .is_none_or(|entry| self.is_lost(&entry, *min_isr));
            if !lost && !self.logs.is_excused(*partition, *min_isr) {
                let offset = self.publish_until(*partition, CONVERGE_MS)?;
                // An unacknowledged publish is acceptable if the topic has been deleted. A deletion
                // that was requested before the faults ended may have taken effect only now.
                if offset.is_none() && !self.metadata.is_tombstoned(partition.topic) {
                    return self.unserved(*partition, CONVERGE_MS);
                }
            }
        }
        let whole = partitions.iter().copied().filter(|(partition, min_isr)| {
            let lost = self
                .entry(*partition)
                .is_none_or(|entry| self.is_lost(&entry, *min_isr));
            !lost && !self.logs.is_excused(*partition, *min_isr)
        });
        let whole: BTreeSet<TopicPartition> = whole.map(|(partition, _)| partition).collect();
        self.finish_transactions()?;
        self.finish_producers(&whole)?;
        self.finish_members(&whole)?;
        let kept = self.check_kept(&partitions);
        self.judge(kept);
        if self.broken.is_some() {
            Err(Stop)
        } else {
            Ok(())
        }
    }

    /// Returns the peers that a broker knows after the faults end. Ending the faults restores no
    /// peer that a wrong discovery response made the broker forget. The cluster therefore recovers
    /// only if brokers merge peer lists instead of replacing them.
    fn known_after_healing(&self, id: BrokerId) -> std::collections::BTreeSet<BrokerId> {
        self.network.known.get(&id).cloned().unwrap_or_default()
    }

    fn check_kept(&self, partitions: &[(TopicPartition, u32)]) -> Checked {
        let committed = |partition, offset| self.logs.publish_at(partition, offset);
        let living = |partition: &TopicPartition| partitions.iter().find(|(at, _)| at == partition);
        let excused = |partition| {
            living(&partition).is_none_or(|(_, min)| self.logs.is_excused(partition, *min))
        };
        self.clients.all_kept(committed, excused)?;
        for (partition, min_isr) in partitions {
            let leader = self.entry(*partition).and_then(|entry| entry.leader);
            let (Some(leader), false) = (leader, self.logs.is_excused(*partition, *min_isr)) else {
                continue;
            };
            let log = self
                .disk_of(leader)
                .durable
                .get(partition)
                .cloned()
                .unwrap_or_default();
            let wanted = self.logs.committed(*partition, log.log_start, u64::MAX);
            let kept = wanted
                .iter()
                .all(|batch| log.range(batch.base_offset(), batch.end_offset()) == [batch.clone()]);
            ensure(kept, Invariant::R1, || {
                format!("the leader {leader} of {partition} lacks committed records")
            })?;
        }
        Ok(())
    }

    /// Describes what has not recovered yet, or returns `None` if the cluster has fully recovered.
    pub fn unhealed(&self) -> Option<String> {
        let Some(image) = self.metadata.newest() else {
            return Some("there is no image".to_owned());
        };
        let controllers = self.controllers();
        let [controller] = controllers[..] else {
            return Some(format!("controllers: {controllers:?}"));
        };
        for id in self.ids() {
            let Some(status) = self.status(id) else {
                return Some(format!("broker {id} is down"));
            };
            let whole = status.controller == Some(controller)
                && status.registered
                && status.applied == image.at;
            if !whole {
                return Some(format!(
                    "broker {id}: {status:?}, newest image {}",
                    image.at
                ));
            }
            if let Some(detached) = self.detached(id) {
                return Some(format!("broker {id}: {detached:?}"));
            }
        }
        logs::partitions(image).find_map(|(partition, min_isr, entry)| {
            if self.logs.is_excused(partition, min_isr) || self.is_lost(entry, min_isr) {
                return None;
            }
            self.unhealed_partition(partition, entry)
                .map(|why| format!("{partition}: {why}; {entry:?}"))
        })
    }

    /// Returns whether a partition has no in-sync replica left because volumes were lost. This can
    /// happen if its replicas were assigned to a broker whose volume was already lost, before the
    /// controller detected that.
    fn is_lost(&self, entry: &PartitionEntry, min_isr: u32) -> bool {
        entry.isr.is_empty() && self.volumes_lost >= min_isr.max(1)
    }

    fn unhealed_partition(
        &self,
        partition: TopicPartition,
        entry: &PartitionEntry,
    ) -> Option<String> {
        let Some(leader) = entry.leader else {
            return Some("no leader".to_owned());
        };
        if !entry.adding.is_empty() || !entry.removing.is_empty() {
            return Some("a move is not over".to_owned());
        }
        if !entry
            .replicas
            .iter()
            .all(|replica| entry.isr.contains(replica))
        {
            return Some("replicas are out of sync".to_owned());
        }
        let Some(view) = self.view(leader, partition) else {
            return Some("the leader shows nothing".to_owned());
        };
        if view.role != Role::Leader
            || view.leader_epoch != entry.leader_epoch
            || view.high_watermark != view.log_end
        {
            return Some(format!("leader {leader} shows {view:?}"));
        }
        entry.replicas.iter().find_map(|replica| {
            let shown = self.view(*replica, partition);
            let whole = shown.is_some_and(|shown| {
                shown.high_watermark == view.high_watermark && shown.log_start >= view.log_start
            });
            (!whole).then(|| format!("replica {replica} shows {shown:?}, the leader {view:?}"))
        })
    }
}
