//! The simulated shell around a broker's control plane. It passes inputs to the control state
//! machine and performs the actions that the machine returns.

use super::checks::{Checked, ensure};
use super::network::{Body, Packet};
use super::world::{Happening, World};
use pubsub_core::control::{self, CommittedChange, Event, Hard, Refusal, Ticket};
use pubsub_core::ids::BrokerId;
use pubsub_core::invariants::Invariant;
use pubsub_core::partition;
use pubsub_core::peer::messages::Message;

impl World {
    /// Passes one input to a broker's control plane and performs the resulting actions.
    pub(crate) fn control_input(&mut self, id: BrokerId, input: control::Input) -> Checked {
        let now = self.now;
        self.note(id, "control", 0, || format!("{input:?}"));
        let Some(node) = self.nodes.get_mut(&id) else {
            return Ok(());
        };
        let Some(process) = node.process.as_mut() else {
            return Ok(());
        };
        let serial = process.serial;
        if let Some(backlog) = &mut process.backlog {
            backlog.extend(Some(input).filter(|input| !matches!(input, control::Input::Tick)));
            return Ok(());
        }
        if let control::Input::Message {
            message:
                Message::Grant {
                    epoch,
                    granted: true,
                    image: Some(image),
                    ..
                },
            ..
        } = &input
            && *epoch == node.disk.hard.epoch
        {
            self.metadata.offered(serial, image);
        }
        let actions = process.control.step(process.clock.local(now), input);
        self.steps += 1;
        self.reschedule(id);
        self.perform_all(id, serial, actions)
    }

    /// Completes a slow write, and continues with the actions and inputs that were waiting for it.
    pub(crate) fn persisted(
        &mut self,
        id: BrokerId,
        serial: u64,
        took_ms: u64,
        mut actions: Vec<control::Action>,
    ) -> Checked {
        let process = self
            .nodes
            .get_mut(&id)
            .and_then(|node| node.process.as_mut());
        let backlog = process
            .and_then(|process| process.backlog.take())
            .unwrap_or_default();
        self.perform_control(id, serial, actions.remove(0))?;
        self.perform_all(id, serial, actions)?;
        self.control_input(id, control::Input::Persisted { took_ms })?;
        backlog
            .into_iter()
            .try_for_each(|input| self.control_input(id, input))
    }

    fn perform_all(&mut self, id: BrokerId, serial: u64, actions: Vec<control::Action>) -> Checked {
        let mut actions = actions.into_iter();
        while let Some(action) = actions.next() {
            if self.crashes_here(id) {
                return Ok(());
            }
            let node = self.nodes.get_mut(&id).expect("it has not crashed");
            if let (control::Action::Persist(_), took_ms @ 1.., Some(process)) =
                (&action, node.sync_ms, &mut node.process)
            {
                process.backlog = Some(Vec::new());
                let actions = std::iter::once(action).chain(actions).collect();
                self.schedule(
                    self.now + took_ms,
                    id,
                    Happening::Persisted {
                        process: serial,
                        took_ms,
                        actions,
                    },
                );
                return Ok(());
            }
            self.perform_control(id, serial, action)?;
        }
        self.crashes_here(id);
        Ok(())
    }

    /// Kills the broker with the probability that `crash_rate` sets. Callers use this to simulate a
    /// crash between two actions of a state machine. Returns whether the broker is down.
    pub(super) fn crashes_here(&mut self, id: BrokerId) -> bool {
        if self.crash_rate > 0 && self.rng.below(100_000) < self.crash_rate {
            self.kill(id);
        }
        self.nodes
            .get(&id)
            .is_none_or(|node| node.process.is_none())
    }

    fn perform_control(&mut self, id: BrokerId, serial: u64, action: control::Action) -> Checked {
        self.note(id, "does", 1, || format!("{action:?}"));
        match action {
            control::Action::Persist(hard) => self.persist(id, serial, *hard),
            control::Action::Send { to, message } => self.send(id, serial, to, message),
            control::Action::Apply(image) => {
                let Some(process) = self
                    .nodes
                    .get_mut(&id)
                    .and_then(|node| node.process.as_mut())
                else {
                    return Ok(());
                };
                self.metadata.applied(id, process.applied, &image)?;
                process.applied = image.at;
                let input = Box::new(partition::Input::Image(image));
                self.schedule_inner(
                    id,
                    Happening::Replicas {
                        process: serial,
                        input,
                    },
                );
                Ok(())
            }
            control::Action::Reply { ticket, result } => self.answered(ticket, result),
            control::Action::Event(event) => self.observe(id, serial, &event),
            control::Action::Pause { pause, .. } => {
                // A real leader pauses publishes before a planned leader change. The simulator
                // reports the pause as complete without stopping any publishes, to test that no
                // invariant depends on the pause.
                let input = Box::new(control::Input::Paused(pause));
                self.schedule_inner(
                    id,
                    Happening::Control {
                        process: serial,
                        input,
                    },
                );
                Ok(())
            }
            control::Action::Stopped | control::Action::Halt { .. } => {
                self.kill(id);
                Ok(())
            }
        }
    }

    fn persist(&mut self, id: BrokerId, serial: u64, hard: Hard) -> Checked {
        let Some(node) = self.nodes.get_mut(&id) else {
            return Ok(());
        };
        if node.promises_full && node.disk.hard != hard {
            // The disk is full, so the write of the election state fails. Kill the broker, because
            // it must not perform any of the actions that were waiting for this write.
            self.kill(id);
            return Ok(());
        }
        let level = hard
            .accepted
            .as_ref()
            .map_or(0, |image| image.feature_level);
        ensure(level <= node.versions.1, Invariant::M1, || {
            format!(
                "broker {id} holds metadata of level {level} and would drop what it does not know"
            )
        })?;
        let settled =
            self.metadata
                .persisted(serial, &node.disk.hard, &hard, self.volumes_lost > 0)?;
        node.disk.hard = hard;
        if settled {
            self.check_in_sync(None)
        } else {
            Ok(())
        }
    }

    fn send(&mut self, id: BrokerId, serial: u64, to: BrokerId, message: Message) -> Checked {
        let node = &self.nodes[&id];
        let hard = &node.disk.hard;
        self.metadata.sent(hard, serial, to, &message)?;
        if let (Message::Accepted { epoch, .. }, Some(process)) = (&message, &node.process) {
            let electing = process
                .control
                .status(process.clock.local(self.now))
                .electing;
            ensure(!electing, Invariant::E1, || {
                format!("broker {id} accepts for {to} in {epoch} and stays candidate")
            })?;
        }
        let packet = Packet {
            from: id,
            from_storage: hard.storage_id,
            cluster: hard.cluster_id,
            to,
            body: Body::Control(message),
        };
        self.transmit(packet);
        Ok(())
    }

    fn observe(&mut self, id: BrokerId, serial: u64, event: &Event) -> Checked {
        match event {
            Event::ControllerElected { broker, epoch } if *broker == id => {
                self.metadata.proposes(id, serial, *epoch)
            }
            Event::ControllerElected { epoch, .. } => {
                self.metadata.follows(&self.nodes[&id].disk.hard, *epoch)
            }
            Event::ElectionStarted
            | Event::BrokerRolledBack { .. }
            | Event::ControllerResigned { .. }
            | Event::BrokerSilent { .. }
            | Event::BrokerRegistered { .. }
            | Event::BrokerFenced { .. }
            | Event::BrokerActive { .. }
            | Event::BrokerDraining { .. }
            | Event::BrokerForgotten { .. }
            | Event::RebalanceStarted
            | Event::RebalanceFinished
            | Event::RebalanceCancelled
            | Event::TopicCreated { .. }
            | Event::TopicAltered { .. }
            | Event::TopicDeleted { .. }
            | Event::LeaderChanged { .. }
            | Event::IsrChanged { .. }
            | Event::ReplicasChanged { .. }
            | Event::MoreChanged { .. } => Ok(()),
        }
    }

    fn answered(&mut self, ticket: Ticket, result: Result<CommittedChange, Refusal>) -> Checked {
        let Some(admin) = self.clients.admins.get_mut(&ticket.0) else {
            return Ok(());
        };
        admin.outcome = Some(result.clone());
        match (&admin.command, result) {
            (control::Command::CreateTopic { name, id, .. }, Ok(outcome)) => {
                self.clients.topics.insert(name.clone(), outcome.topic);
                let fresh = outcome.topic == *id || !outcome.changed;
                ensure(fresh, Invariant::M2, || {
                    format!("{outcome:?} for the creation of {id}")
                })?;
                self.metadata.acknowledged(&outcome, name, false)
            }
            (control::Command::DeleteTopic { name, .. }, Ok(outcome)) => {
                self.clients.topics.remove(name);
                self.metadata.acknowledged(&outcome, name, true)
            }
            (control::Command::CreateTopic { id, .. }, Err(refusal))
                if refusal != Refusal::Unknown =>
            {
                self.metadata.refused(*id)
            }
            _ => Ok(()),
        }
    }
}
