//! The simulated shell around a broker's group coordinator. In the simulator, the internal topic
//! that stores the groups has only one partition.

use super::checks::Checked;
use super::workers::TICK_MS;
use super::world::{Flow, Happening, World};
use pubsub_core::control::Ticket;
use pubsub_core::group::GroupRequest;
use pubsub_core::group::coordinator::{Action, Groups, Input};
use pubsub_core::group::records::{Record, barrier};
use pubsub_core::ids::{BrokerId, LeaderEpoch, Offset, TopicId, TopicPartition};
use pubsub_core::partition::{self, Acks, AppendError, Appended, Role};
use pubsub_core::record::{Batch, BatchBuilder, ValueKind};
use pubsub_core::rules::Rules;
use std::collections::BTreeMap;

/// The name of the topic that holds the groups. The simulator does not use the real internal topic,
/// because that topic can't be created with only one partition.
const TOPIC: &str = "groups";
/// How long the coordinator waits for an append to complete or for its leadership to be confirmed,
/// in milliseconds.
const TIMEOUT_MS: u64 = 6_000;
/// The coordinator's log is trimmed once it is larger than twice the groups' current state plus
/// this many bytes. The value is small, so that trimming happens often.
const SPARE_BYTES: usize = 4_000;
/// The delay before a failed load of the log is retried, in milliseconds.
const LOAD_AGAIN_MS: u64 = 100;

/// A broker process's group coordinator for one leader epoch of the groups' partition.
#[derive(Debug)]
pub struct Coordinated {
    leader_epoch: LeaderEpoch,
    /// The coordinator's state machine. It is `None` while the groups are being loaded from the
    /// log.
    groups: Option<Box<Groups>>,
}

/// An input to a simulated broker process that concerns its group coordinator.
#[derive(Debug)]
pub(crate) enum GroupInput {
    /// A client's request.
    Request {
        ticket: Ticket,
        request: GroupRequest,
    },
    /// Appends a batch to the coordinator's log, unless the leader epoch has changed since the
    /// batch was created.
    Append { ticket: Ticket, batch: Batch },
    /// An append, or a request to confirm the coordinator's leadership, has timed out.
    TimedOut { ticket: Ticket },
    /// Retries loading the groups from the log, if `leader_epoch` is still the current leader
    /// epoch.
    LoadAgain { leader_epoch: LeaderEpoch },
    /// An input for the coordinator's state machine, such as the result of one of its actions. The
    /// input is valid only while `leader_epoch` is the current leader epoch.
    Step {
        leader_epoch: LeaderEpoch,
        input: Input,
    },
}

/// The kind of operation that a coordinator has started and is waiting for.
#[derive(Debug)]
enum Purpose {
    /// The first append of a new coordinator. The coordinator loads the groups from the log only
    /// after this append has been committed.
    Barrier,
    /// An append of records to the coordinator's log. If the append succeeds and `snapshot` is not
    /// empty, that snapshot of the groups' state is appended next.
    Records { snapshot: Vec<Record> },
    /// An append of a snapshot of the groups' state to the coordinator's log.
    Snapshot,
    /// A request to confirm that the coordinator's broker still leads the partition.
    Proof,
}

#[derive(Debug)]
struct UnderWay {
    process: u64,
    leader_epoch: LeaderEpoch,
    purpose: Purpose,
}

/// The id of the internal topic that stores the groups, and the in-flight operations of all group
/// coordinators.
#[derive(Debug, Default)]
pub struct Coordinators {
    topic: Option<TopicId>,
    under_way: BTreeMap<u64, UnderWay>,
    /// How many times a coordinator trimmed its log.
    pub cuts: u64,
}

impl World {
    /// Creates the internal topic that stores the groups. From then on, the workload includes group
    /// members that consume the topic `orders`.
    ///
    /// # Errors
    /// Returns [`super::world::Stop`] if an invariant is violated. If the topic cannot be created
    /// in time, that counts as a failure of the cluster to recover (V1).
    pub fn begin_groups(&mut self) -> Flow {
        self.coordinators.topic = Some(self.create_topic(TOPIC, 1, 3, 2)?);
        Ok(())
    }

    /// Whether the run has groups.
    pub fn has_groups(&self) -> bool {
        self.coordinators.topic.is_some()
    }

    /// Returns the partition that holds the groups.
    pub fn groups_partition(&self) -> Option<TopicPartition> {
        self.coordinators.topic.map(|topic| TopicPartition {
            topic,
            partition: 0,
        })
    }

    /// Returns whether `partition` holds the groups.
    pub(crate) fn is_groups(&self, partition: TopicPartition) -> bool {
        self.groups_partition() == Some(partition)
    }

    /// Delivers a group request to broker `id` after `after_ms` milliseconds. The response will
    /// carry the same `ticket`. Returns whether the broker is up.
    pub(crate) fn ask_group(
        &mut self,
        id: BrokerId,
        after_ms: u64,
        ticket: Ticket,
        request: GroupRequest,
    ) -> bool {
        let process = self.nodes.get(&id).and_then(|node| node.process.as_ref());
        let Some(process) = process.map(|process| process.serial) else {
            return false;
        };
        let input = Box::new(GroupInput::Request { ticket, request });
        self.schedule(
            self.now + after_ms,
            id,
            Happening::Groups { process, input },
        );
        true
    }

    /// Starts or stops a broker's group coordinator when the broker gains or loses the leadership
    /// of the partition that stores the groups.
    pub(crate) fn follow_groups(&mut self, id: BrokerId, partition: TopicPartition) -> Checked {
        if !self.is_groups(partition) {
            return Ok(());
        }
        let Some(process) = self
            .nodes
            .get_mut(&id)
            .and_then(|node| node.process.as_mut())
        else {
            return Ok(());
        };
        let view = process
            .views
            .get(&partition)
            .filter(|view| view.role == Role::Leader);
        let led = view.map(|view| view.leader_epoch);
        if process.groups.as_ref().map(|held| held.leader_epoch) == led {
            return Ok(());
        }
        let was = process.groups.take();
        if let Some(leader_epoch) = led {
            process.groups = Some(Coordinated {
                leader_epoch,
                groups: None,
            });
        }
        let local = process.clock.local(self.now);
        if let Some(mut groups) = was.and_then(|held| held.groups) {
            // The old coordinator is shutting down, so fail its pending requests. This takes two
            // steps of its state machine: one for the operation in flight, and one for the requests
            // queued behind it.
            for _ in 0..2 {
                for action in groups.step(
                    local,
                    Input::Settled {
                        sure: false,
                        snapshot_at: None,
                    },
                ) {
                    if let Action::Reply { ticket, result } = action {
                        self.member_answered(ticket, result)?;
                    }
                }
            }
            for action in groups.end() {
                if let Action::Reply { ticket, result } = action {
                    self.member_answered(ticket, result)?;
                }
            }
        }
        if let Some(leader_epoch) = led {
            self.load_groups(id, leader_epoch);
        }
        Ok(())
    }

    fn load_groups(&mut self, id: BrokerId, leader_epoch: LeaderEpoch) {
        self.append_groups(id, leader_epoch, &[barrier()], Purpose::Barrier);
    }

    fn append_groups(
        &mut self,
        id: BrokerId,
        leader_epoch: LeaderEpoch,
        records: &[Record],
        purpose: Purpose,
    ) {
        let batch = batch_of(records);
        if let Some((process, ticket)) = self.begin_wait(id, leader_epoch, purpose) {
            let input = Box::new(GroupInput::Append { ticket, batch });
            self.schedule_inner(id, Happening::Groups { process, input });
        }
    }

    fn begin_wait(
        &mut self,
        id: BrokerId,
        leader_epoch: LeaderEpoch,
        purpose: Purpose,
    ) -> Option<(u64, Ticket)> {
        let process = self.nodes.get(&id)?.process.as_ref()?.serial;
        let ticket = self.clients.ticket();
        self.coordinators.under_way.insert(
            ticket.0,
            UnderWay {
                process,
                leader_epoch,
                purpose,
            },
        );
        let input = Box::new(GroupInput::TimedOut { ticket });
        self.schedule(
            self.now + TIMEOUT_MS,
            id,
            Happening::Groups { process, input },
        );
        Some((process, ticket))
    }

    pub(crate) fn groups_input(&mut self, id: BrokerId, input: GroupInput) -> Checked {
        self.note(id, "groups", 0, || format!("{input:?}"));
        self.steps += 1;
        match input {
            GroupInput::Request { ticket, request } => {
                self.step_groups(id, None, Input::Request { ticket, request })
            }
            GroupInput::Append { ticket, batch } => self.append_in_term(id, ticket, batch),
            GroupInput::TimedOut { ticket } => self.ended(id, ticket, None).map(drop),
            GroupInput::Step {
                leader_epoch,
                input,
            } => {
                let again = matches!(input, Input::Tick);
                let held = self.nodes[&id]
                    .process
                    .as_ref()
                    .and_then(|process| process.groups.as_ref()?.groups.as_ref());
                if !again
                    || self.workers.is_at_work()
                    || held.is_some_and(|groups| groups.is_timed())
                {
                    self.step_groups(id, Some(leader_epoch), input)?;
                }
                if again {
                    self.tick_groups(id, leader_epoch);
                }
                Ok(())
            }
            GroupInput::LoadAgain { leader_epoch } => {
                let held = self.nodes[&id]
                    .process
                    .as_ref()
                    .and_then(|process| process.groups.as_ref());
                if held
                    .is_some_and(|held| held.leader_epoch == leader_epoch && held.groups.is_none())
                {
                    self.load_groups(id, leader_epoch);
                }
                Ok(())
            }
        }
    }

    /// Appends a coordinator's batch, unless the leader epoch has changed since the batch was
    /// created. Otherwise the stale batch could be written after a newer coordinator has loaded the
    /// log and appended its own records.
    fn append_in_term(&mut self, id: BrokerId, ticket: Ticket, batch: Batch) -> Checked {
        let (Some(partition), Some(waits)) = (
            self.groups_partition(),
            self.coordinators.under_way.get(&ticket.0),
        ) else {
            return Ok(());
        };
        let process = self.nodes[&id].process.as_ref();
        let view = process.and_then(|process| process.replicas.view(partition));
        if view.map(|view| view.leader_epoch) != Some(waits.leader_epoch) {
            return self.ended(id, ticket, None).map(drop);
        }
        let acks = Acks::All;
        self.replicas_input(
            id,
            partition::Input::Append {
                ticket,
                partition,
                batch,
                acks,
                expected_offset: None,
            },
        )
    }

    /// Handles the response to an append that a group coordinator requested. Returns `false` if the
    /// append did not come from a coordinator.
    ///
    /// # Errors
    /// Fails if the coordinator then sends a group member a response that violates an invariant.
    pub(crate) fn groups_appended(
        &mut self,
        id: BrokerId,
        serial: u64,
        ticket: Ticket,
        result: &Result<Appended, AppendError>,
    ) -> Result<bool, super::checks::Broken> {
        let ours = self
            .coordinators
            .under_way
            .get(&ticket.0)
            .is_some_and(|waits| waits.process == serial);
        if ours {
            self.ended(
                id,
                ticket,
                result.as_ref().ok().map(|appended| appended.base_offset),
            )?;
        }
        Ok(ours)
    }

    /// Like [`Self::groups_appended`], but handles the response to a coordinator's request to
    /// confirm its leadership.
    ///
    /// # Errors
    /// Fails if the coordinator then sends a group member a response that violates an invariant.
    pub(crate) fn groups_confirmed(
        &mut self,
        id: BrokerId,
        serial: u64,
        ticket: Ticket,
        leads: bool,
    ) -> Result<bool, super::checks::Broken> {
        let ours = self
            .coordinators
            .under_way
            .get(&ticket.0)
            .is_some_and(|waits| waits.process == serial);
        if ours {
            self.ended(id, ticket, leads.then_some(0))?;
        }
        Ok(ours)
    }

    /// Resumes a coordinator after its append or its leadership confirmation has ended. `at` is the
    /// offset of the append, or 0 for a successful confirmation. It is `None` if the operation
    /// failed or its outcome is unknown.
    fn ended(&mut self, id: BrokerId, ticket: Ticket, at: Option<Offset>) -> Checked {
        let Some(waits) = self.coordinators.under_way.remove(&ticket.0) else {
            return Ok(());
        };
        let term = waits.leader_epoch;
        let sure = at.is_some();
        match waits.purpose {
            Purpose::Barrier => {
                match at {
                    Some(end) => self.read_groups(id, term, end),
                    None => {
                        let input = Box::new(GroupInput::LoadAgain { leader_epoch: term });
                        let happening = Happening::Groups {
                            process: waits.process,
                            input,
                        };
                        self.schedule(self.now + LOAD_AGAIN_MS, id, happening);
                    }
                }
                Ok(())
            }
            Purpose::Records { snapshot } if sure && !snapshot.is_empty() => {
                self.append_groups(id, term, &snapshot, Purpose::Snapshot);
                Ok(())
            }
            Purpose::Snapshot => self.step_groups(
                id,
                Some(term),
                Input::Settled {
                    sure,
                    snapshot_at: at,
                },
            ),
            Purpose::Records { .. } | Purpose::Proof => self.step_groups(
                id,
                Some(term),
                Input::Settled {
                    sure,
                    snapshot_at: None,
                },
            ),
        }
    }

    /// Loads the groups from the log up to offset `end`, and starts the coordinator. `end` is the
    /// offset of the barrier, which is the first append of a new coordinator.
    fn read_groups(&mut self, id: BrokerId, term: LeaderEpoch, end: Offset) {
        let Some(partition) = self.groups_partition() else {
            return;
        };
        let rules = Rules::all_but(&self.setup.weakened);
        let now = self.now;
        let Some(node) = self.nodes.get_mut(&id) else {
            return;
        };
        let Some(process) = node.process.as_mut() else {
            return;
        };
        let Some(held) = process
            .groups
            .as_mut()
            .filter(|held| held.leader_epoch == term)
        else {
            return;
        };
        let mut groups = Groups::with(SPARE_BYTES, rules);
        if let Some(log) = node.disk.written.get(&partition) {
            for record in log
                .range(log.log_start, end)
                .iter()
                .flat_map(Batch::records)
            {
                if record.offset >= log.log_start && record.offset < end {
                    let value = (record.kind != ValueKind::None).then_some(record.value);
                    groups.replay(record.key.unwrap_or_default(), value, 0);
                }
            }
        }
        groups.begin(process.clock.local(now));
        held.groups = Some(Box::new(groups));
        self.tick_groups(id, term);
    }

    /// Schedules the coordinator's next tick, if the run has workers or transactions.
    fn tick_groups(&mut self, id: BrokerId, term: LeaderEpoch) {
        let process = self.nodes.get(&id).and_then(|node| node.process.as_ref());
        let held = process.and_then(|process| process.groups.as_ref());
        let needs_time = self.workers.is_at_work() || self.transactors.are_active();
        if needs_time && held.is_some_and(|held| held.leader_epoch == term) {
            self.give_coordinator(id, term, TICK_MS, Input::Tick);
        }
    }

    fn step_groups(&mut self, id: BrokerId, term: Option<LeaderEpoch>, input: Input) -> Checked {
        let now = self.now;
        let Some(process) = self
            .nodes
            .get_mut(&id)
            .and_then(|node| node.process.as_mut())
        else {
            return Ok(());
        };
        let serial = process.serial;
        let local = process.clock.local(now);
        let held = process.groups.as_mut();
        let held = held.filter(|held| term.is_none_or(|term| held.leader_epoch == term));
        let Some(Coordinated {
            leader_epoch,
            groups: Some(groups),
        }) = held
        else {
            // This broker is not the coordinator, or is still loading the log. Reject new requests
            // and ignore all other inputs. Requests from an earlier leader epoch already got their
            // responses when that epoch ended.
            return match input {
                Input::Request { ticket, .. } => {
                    self.member_answered(ticket, Err(pubsub_core::group::GroupError::Unavailable))
                }
                Input::Settled { .. }
                | Input::Metadata(_)
                | Input::Deleted { .. }
                | Input::Trimmed { .. }
                | Input::Backlogs(_)
                | Input::Peeked { .. }
                | Input::DeadLetterWritten { .. }
                | Input::MarkersWritten { .. }
                | Input::Tallies(_)
                | Input::Tick => Ok(()),
            };
        };
        let leader_epoch = *leader_epoch;
        for action in groups.step(local, input) {
            self.perform_groups(id, serial, leader_epoch, action)?;
        }
        Ok(())
    }

    fn perform_groups(
        &mut self,
        id: BrokerId,
        serial: u64,
        term: LeaderEpoch,
        action: Action,
    ) -> Checked {
        self.note(id, "does", 3, || format!("{action:?}"));
        let Some(partition) = self.groups_partition() else {
            return Ok(());
        };
        match action {
            Action::Peek(_) | Action::WriteDeadLetter(_) => self.serve_workers(id, term, action),
            Action::Reply { ticket, result } => self.member_answered(ticket, result)?,
            Action::Append { records, snapshot } if records.is_empty() => {
                self.append_groups(id, term, &snapshot, Purpose::Snapshot);
            }
            Action::Append { records, snapshot } => {
                self.append_groups(id, term, &records, Purpose::Records { snapshot });
            }
            Action::Confirm => {
                if let Some((process, ticket)) = self.begin_wait(id, term, Purpose::Proof) {
                    let input = Box::new(partition::Input::Confirm {
                        ticket,
                        partition,
                        leader_epoch: term,
                    });
                    self.schedule_inner(id, Happening::Replicas { process, input });
                }
            }
            Action::Trim { to } => {
                self.coordinators.cuts += 1;
                let input = Box::new(partition::Input::Trim {
                    partition,
                    leader_epoch: term,
                    to,
                });
                self.schedule_inner(
                    id,
                    Happening::Replicas {
                        process: serial,
                        input,
                    },
                );
            }
            Action::WriteMarkers(ending) => self.start_marker_writer(id, serial, term, ending),
            Action::Expired(_) => unreachable!("expiry is disabled"),
            Action::Reload => {
                let process = self
                    .nodes
                    .get_mut(&id)
                    .and_then(|node| node.process.as_mut());
                if let Some(held) = process.and_then(|process| process.groups.as_mut()) {
                    let waiting = held
                        .groups
                        .take()
                        .map(|mut groups| groups.end())
                        .unwrap_or_default();
                    self.load_groups(id, term);
                    for action in waiting {
                        self.perform_groups(id, serial, term, action)?;
                    }
                }
            }
        }
        Ok(())
    }
}

fn batch_of(records: &[Record]) -> Batch {
    let mut batch = BatchBuilder::new();
    for (key, value) in records {
        let kind = if value.is_some() {
            ValueKind::Bytes
        } else {
            ValueKind::None
        };
        batch.push(Some(key), b"", kind, value.as_deref().unwrap_or_default());
    }
    batch
        .build(0, LeaderEpoch(0), 0)
        .expect("few groups fit a batch")
}
