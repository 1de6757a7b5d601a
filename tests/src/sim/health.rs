//! Simulates brokers that fail only in part. This covers slow disks, logs that lose their latest
//! writes, and the brokers' health monitors with the one-way messages (notices) that they exchange.

use super::checks::Checked;
use super::disk::Log;
use super::network::{Body, Packet};
use super::world::{Happening, World};
use pubsub_core::health::assessment::Fault;
use pubsub_core::health::{Observation, SAMPLE_MS, TICK_MS};
use pubsub_core::ids::{BrokerId, TopicPartition};
use pubsub_core::peer::notice::Notice;
use pubsub_core::{control, partition};
use std::collections::BTreeMap;

/// A broker's logs as they were on its disk at some time.
type Logs = BTreeMap<TopicPartition, Log>;

impl World {
    /// Makes every disk sync of a broker take `ms` milliseconds. This applies to records, to the
    /// election state and to the health monitor's disk probe. A value of 0 restores the normal
    /// speed.
    pub fn slow_syncs(&mut self, id: BrokerId, ms: u64) {
        self.disk_delay(id, (ms + 1, ms + 4));
        self.nodes
            .get_mut(&id)
            .expect("scripts name existing brokers")
            .sync_ms = ms;
    }

    /// Kills a broker and reverts its logs to `older`, as a corrupt write-ahead log would. The
    /// broker cannot detect the loss at startup.
    pub fn lose_writes(&mut self, id: BrokerId, older: Logs) {
        self.kill(id);
        let node = self
            .nodes
            .get_mut(&id)
            .expect("scripts name existing brokers");
        self.logs
            .volume_lost(id, &node.disk, self.metadata.newest().map(AsRef::as_ref));
        self.logs.rolled_back(id, node.disk.hard.storage_id);
        node.disk.written.clone_from(&older);
        node.disk.durable = older;
        node.has_lost_writes = true;
        self.gone_volumes.push((id, node.disk.hard.storage_id));
        self.volumes_lost += 1;
        self.note(id, "writes-lost", 0, String::new);
    }

    /// Returns the faults that a running broker reports.
    pub fn faults_seen_by(&self, id: BrokerId) -> Vec<Fault> {
        self.nodes[&id]
            .process
            .iter()
            .flat_map(|it| &it.monitor.assessment().faults)
            .copied()
            .collect()
    }

    pub(crate) fn health_tick(&mut self, id: BrokerId) {
        let now = self.now;
        let Some(node) = self.nodes.get_mut(&id) else {
            return;
        };
        let Some(process) = node.process.as_mut() else {
            return;
        };
        let serial = process.serial;
        let local = process.clock.local(now);

        let mut observation = Observation {
            unresponsive: process.replicas.unresponsive(),
            at_connection_limit: process.at_connection_limit,
            ..Observation::default()
        };
        match now.checked_sub(process.probe_at) {
            Some(age) if age >= node.sync_ms => {
                observation.sync_ms = Some(node.sync_ms);
                process.probe_at = now.max(process.probe_at + SAMPLE_MS);
            }
            age => observation.unfinished_ms = age.unwrap_or(0),
        }

        let before = process.monitor.assessment().clone();
        let reports = process.monitor.step(
            local,
            process.control.image().map(AsRef::as_ref),
            observation,
        );
        let after = process.monitor.assessment().clone();
        for (to, report) in reports {
            self.send_body(id, to, Body::Notice(Notice::Report(report)));
        }
        if after != before {
            let input = Box::new(control::Input::Health(after.clone()));
            self.schedule_inner(
                id,
                Happening::Control {
                    process: serial,
                    input,
                },
            );
            let input = Box::new(partition::Input::Health(after));
            self.schedule_inner(
                id,
                Happening::Replicas {
                    process: serial,
                    input,
                },
            );
        }
        self.schedule(now + TICK_MS, id, Happening::HealthTick { process: serial });
    }

    pub(crate) fn send_body(&mut self, from: BrokerId, to: BrokerId, body: Body) {
        let hard = &self.nodes[&from].disk.hard;
        let packet = Packet {
            from,
            from_storage: hard.storage_id,
            cluster: hard.cluster_id,
            to,
            body,
        };
        if from == to {
            self.deliver(packet)
        } else {
            self.transmit(packet)
        }
    }

    pub(crate) fn notice_arrives(
        &mut self,
        from: BrokerId,
        to: BrokerId,
        notice: Notice,
    ) -> Checked {
        match notice {
            Notice::Report(report) => {
                if let Some(process) = self
                    .nodes
                    .get_mut(&to)
                    .and_then(|node| node.process.as_mut())
                {
                    process.monitor.receive(from, report);
                }
                Ok(())
            }
            Notice::Compare(message) => {
                self.replicas_input(to, partition::Input::Compare { from, message })
            }
            Notice::Decline(declines) => self.control_input(to, control::Input::Declined(declines)),
        }
    }
}
