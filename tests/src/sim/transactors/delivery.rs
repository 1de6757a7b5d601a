//! Simulates the delivery of transaction requests, and the broker task that writes commit and abort
//! markers.

use super::Write;
use crate::sim::checks::Checked;
use crate::sim::coordinators::GroupInput;
use crate::sim::world::{Happening, World};
use pubsub_core::control::Ticket;
use pubsub_core::group::coordinator::Input;
use pubsub_core::group::requests::{self, Decoder};
use pubsub_core::group::transactions::Ending;
use pubsub_core::group::{GroupDescription, GroupRequest};
use pubsub_core::ids::{BrokerId, GroupId, LeaderEpoch, TopicPartition};
use pubsub_core::partition::{self, Acks};
use pubsub_core::record::Batch;
use pubsub_core::record::transaction::{ProducerEpoch, TransactionNumber};
use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

/// The maximum delay of a request, in milliseconds. It is long enough for several later
/// transactions to run before the request arrives.
pub(super) const LATE_MS: u64 = 2_000;
/// The pause between attempts to write a marker, in milliseconds.
const MARKER_RETRY_MS: u64 = 200;

/// The kind of an in-flight request, with the data that is needed to handle its response.
#[derive(Clone, Debug)]
pub(super) enum Purpose {
    /// A producer's request to its coordinator.
    Step {
        life: u64,
        step: u64,
        /// The decoder for the response. Set only if the response contains the producer's next id
        /// and epoch.
        decoder: Option<Decoder<ProducerEpoch>>,
    },
    /// A request for the transaction coordinator to verify that the transaction `index` may perform
    /// `write`. The write is sent after the verification succeeds.
    Verified {
        life: u64,
        step: u64,
        index: usize,
        write: Write,
        decoder: Decoder<TransactionNumber>,
    },
    Written {
        life: u64,
        step: u64,
    },
    Marker {
        writer: u64,
        place: Participant,
    },
    /// A read of a group's offsets. `known` holds the offsets that were known to be committed when
    /// the request was sent.
    Described {
        name: usize,
        known: BTreeMap<u32, usize>,
        decoder: Decoder<GroupDescription>,
    },
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Participant {
    Partition(TopicPartition),
    Group(GroupId),
}

/// A task that writes the commit or abort markers of one transaction. The task keeps running even
/// after another broker has become the coordinator, as long as its own broker process is alive.
#[derive(Debug)]
pub(super) struct Writer {
    broker: BrokerId,
    process: u64,
    term: LeaderEpoch,
    ending: Ending,
    missing: Vec<Participant>,
}

/// A transaction-related message to a broker.
#[derive(Debug)]
#[allow(clippy::large_enum_variant, reason = "most messages are requests")]
pub(crate) enum Message {
    Request(Ticket, GroupRequest),
    /// A batch to append, and the number of its transaction. For a batch of records, the number is
    /// the one that the coordinator returned when it verified the write. For a marker, the number
    /// identifies the transaction that the marker ends.
    Append(Ticket, TopicPartition, Batch, Option<TransactionNumber>),
    WriteMarkers(u64),
}

impl World {
    /// Returns the partition's leader according to a random broker.
    pub(super) fn believed_leader(&mut self, partition: TopicPartition) -> Option<BrokerId> {
        let asked = self.rng.pick(&self.ids())?;
        self.nodes[&asked]
            .process
            .as_ref()?
            .control
            .image()?
            .partition(partition)?
            .leader
    }

    pub(super) fn send_to_groups(&mut self, purpose: Purpose, request: GroupRequest) {
        let Some(partition) = self.groups_partition() else {
            return;
        };
        self.send_copies(partition, &purpose, |ticket| {
            Message::Request(ticket, request.clone())
        });
    }

    pub(super) fn send_to_leader(
        &mut self,
        purpose: Purpose,
        partition: TopicPartition,
        batch: Batch,
        number: Option<TransactionNumber>,
    ) {
        self.send_copies(partition, &purpose, |ticket| {
            Message::Append(ticket, partition, batch.clone(), number)
        });
    }

    fn send_copies(
        &mut self,
        partition: TopicPartition,
        purpose: &Purpose,
        message: impl Fn(Ticket) -> Message,
    ) {
        let first = self.misbehaves(40);
        for is_late in [first]
            .into_iter()
            .chain(self.misbehaves(120).then_some(true))
        {
            let Some(leader) = self.believed_leader(partition) else {
                continue;
            };
            let ticket = self.clients.ticket();
            let purpose = (purpose.clone(), self.misbehaves(30));
            self.transactors.purposes.insert(ticket.0, purpose);
            let at = self.now
                + self
                    .rng
                    .between(if is_late { (10, LATE_MS) } else { (1, 5) });
            self.schedule(
                at,
                leader,
                Happening::Transactions(Box::new(message(ticket))),
            );
        }
    }

    pub(crate) fn transactions_input(&mut self, id: BrokerId, message: Message) -> Checked {
        match message {
            Message::WriteMarkers(writer) => self.write_markers(writer),
            Message::Request(ticket, request) => {
                let is_overtaken = matches!(
                    self.transactors.purposes.get(&ticket.0),
                    Some((Purpose::Step { life, step, .. } | Purpose::Verified { life, step, .. }, _)) if self.is_overtaken(*life, *step)
                );
                if !is_overtaken {
                    return self.groups_input(id, GroupInput::Request { ticket, request });
                }
            }
            Message::Append(ticket, partition, batch, number) => {
                let (producer, _) = batch.transaction().expect("it belongs to a transaction");
                let checks = &self.transactors.checks;
                let start = self.logs.start(partition);
                if !number.is_some_and(|number| {
                    checks.is_forgotten((partition, producer.id), number, start)
                }) {
                    let input = partition::Input::Append {
                        ticket,
                        partition,
                        batch,
                        acks: Acks::All,
                        expected_offset: None,
                    };
                    return self.replicas_input(id, input);
                }
                // This request belongs to a transaction that has already ended, and retention has
                // deleted the transaction's marker. Without the marker, the partition cannot
                // recognize the request as late, so the simulator drops the request. If the dropped
                // request is a repeated write of the marker, report that write as successful.
                if batch.is_marker() {
                    self.transactor_appended(ticket, None);
                }
            }
        }
        Ok(())
    }

    pub(crate) fn start_marker_writer(
        &mut self,
        broker: BrokerId,
        process: u64,
        term: LeaderEpoch,
        ending: Ending,
    ) {
        let groups = ending
            .participants
            .groups
            .iter()
            .cloned()
            .map(Participant::Group);
        let missing = ending
            .participants
            .partitions()
            .map(Participant::Partition)
            .chain(groups)
            .collect();
        let writer = self.clients.ticket().0;
        self.transactors.writers.insert(
            writer,
            Writer {
                broker,
                process,
                term,
                ending,
                missing,
            },
        );
        self.write_markers(writer);
    }

    fn write_markers(&mut self, writer: u64) {
        let Some(Writer {
            broker,
            process,
            ending,
            missing,
            ..
        }) = self.transactors.writers.get(&writer)
        else {
            return;
        };
        let broker = *broker;
        let marker = ending.marker;
        if !self.nodes[&broker].runs(*process) {
            self.transactors.writers.remove(&writer);
            return;
        }
        for place in missing.clone() {
            let purpose = Purpose::Marker {
                writer,
                place: place.clone(),
            };
            match place {
                Participant::Partition(partition) => {
                    self.send_to_leader(purpose, partition, marker.batch(0), marker.number)
                }
                Participant::Group(group) => {
                    self.send_to_groups(purpose, requests::end_offsets(group, marker).envelope)
                }
            }
        }
        self.schedule(
            self.now + MARKER_RETRY_MS,
            broker,
            Happening::Transactions(Box::new(Message::WriteMarkers(writer))),
        );
    }

    pub(super) fn marker_written(&mut self, writer: u64, place: &Participant) {
        let Entry::Occupied(mut entry) = self.transactors.writers.entry(writer) else {
            return;
        };
        entry.get_mut().missing.retain(|other| other != place);
        if entry.get().missing.is_empty() {
            let Writer {
                broker,
                process,
                term,
                ending: Ending { id, marker, .. },
                ..
            } = entry.remove();
            let input = Box::new(GroupInput::Step {
                leader_epoch: term,
                input: Input::MarkersWritten { id, marker },
            });
            self.schedule(self.now, broker, Happening::Groups { process, input });
        }
    }
}
