//! Simulated transactional producers, which use version 1 or version 2 of Kafka's transaction
//! protocol. They write to several partitions and commit offsets for a group. They commit, abort,
//! retry and stall, and keep running after another producer has replaced them.

mod delivery;
mod readers;

pub(crate) use delivery::Message;

use super::checks::Checked;
use super::checks::transactions::{Transaction, TransactionChecks};
use super::clients::Clients;
use super::world::World;
use crate::kafka::batch::{Producer, Record, encode_in_transaction};
use delivery::{Purpose, Writer};
use pubsub_core::control::Ticket;
use pubsub_core::group::kafka::Annotation;
use pubsub_core::group::requests::{self, Request};
use pubsub_core::group::transactions::{InTransaction, Participants, TransactionError};
use pubsub_core::group::{CommitOffset, GroupError, GroupReply, Reader};
use pubsub_core::ids::{GroupId, TopicId, TopicPartition};
use pubsub_core::partition::{AppendError, Role};
use pubsub_core::record::Batch;
use pubsub_core::record::transaction::{ProducerEpoch, TransactionNumber};
use std::collections::BTreeMap;

/// How many transactional ids there are.
const NAMES: usize = 2;
/// The maximum number of concurrent producers with one transactional id.
const PRODUCERS_MAX: usize = 3;
/// How long a producer waits before it retries a request, in milliseconds.
const RETRY_MS: u64 = 150;
/// The minimum and maximum transaction timeout, in milliseconds.
const TIMEOUT_MS: (u64, u64) = (1_000, 5_000);
/// The number of partitions for which transactions commit consumer group offsets. The number is
/// small, so that later offset commits overwrite earlier ones.
const OFFSETS: u64 = 4;

/// One producer process. Several such processes may use the same transactional id.
#[derive(Debug)]
struct Transactor {
    name: usize,
    /// Whether the producer uses version 2 of Kafka's transaction protocol. In version 2, a write
    /// implicitly adds its partition or group to the transaction, and each transaction has a new
    /// producer epoch.
    raises_epoch: bool,
    producer: Option<ProducerEpoch>,
    sequences: BTreeMap<TopicPartition, i32>,
    stage: Stage,
    /// The number of the producer's current request. A retry keeps the same number. The producer
    /// ignores responses to requests with an earlier number.
    step: u64,
    rests_until: u64,
}

#[derive(Clone, Debug)]
enum Stage {
    Init,
    Ready,
    /// The producer is sending the writes of a transaction. `writes` holds the writes that are not
    /// acknowledged yet, and the last element is the write being sent. In version 1 of the
    /// transaction protocol, the producer first adds that write's partition or group to the
    /// transaction.
    Writing {
        index: usize,
        writes: Vec<Write>,
        is_added: bool,
    },
    /// The producer is committing or aborting. `is_clean` is false if one of the transaction's
    /// writes has an unknown outcome. In that case, a producer that uses version 1 of the
    /// transaction protocol needs a new epoch afterwards.
    Ending {
        index: usize,
        commits: bool,
        is_clean: bool,
    },
    Gone,
}

#[derive(Clone, Debug)]
enum Write {
    Records(TopicPartition, Batch),
    Offset(u32),
}

/// All transactional producers, and the in-flight requests that belong to their transactions.
#[derive(Debug, Default)]
pub(crate) struct Transactors {
    /// The partitions that the transactional producers write to. Empty in a run without
    /// transactions.
    partitions: Vec<TopicPartition>,
    lives: u64,
    list: BTreeMap<u64, Transactor>,
    /// The highest producer epoch that was issued for each transactional id.
    epochs: [u16; NAMES],
    /// For each in-flight request, keyed by its id (ticket): what the request is for, and whether
    /// the simulator will drop its response.
    purposes: BTreeMap<u64, (Purpose, bool)>,
    writers: BTreeMap<u64, Writer>,
    /// Whether client faults are enabled: requests are lost, repeated and delayed, and producers
    /// give up.
    is_fallible: bool,
    /// For each transactional id, whether the last read of its consumer group's offsets found none
    /// pending. An offset is pending until the transaction that wrote it ends.
    is_settled: [bool; NAMES],
    pub(crate) checks: TransactionChecks,
}

fn id_of(name: usize) -> GroupId {
    GroupId::try_from(format!("writer-{name}")).expect("a valid name")
}

fn group_of(name: usize) -> GroupId {
    GroupId::try_from(format!("inputs-{name}")).expect("a valid name")
}

impl Transactors {
    /// Returns whether the run has transactions.
    pub(crate) fn are_active(&self) -> bool {
        !self.partitions.is_empty()
    }

    pub(crate) fn writes_to(&self, partition: TopicPartition) -> bool {
        self.partitions.contains(&partition)
    }

    /// Returns whether any producer is about to send a commit request, or is waiting for the
    /// response to a commit request.
    pub(crate) fn is_committing(&self) -> bool {
        self.list
            .values()
            .any(|it| matches!(it.stage, Stage::Ending { commits: true, .. }))
    }

    /// Kills all producers. Their requests may still arrive.
    pub(crate) fn kill_all(&mut self) {
        self.list
            .values_mut()
            .for_each(|transactor| transactor.stage = Stage::Gone);
    }

    fn running(&self) -> impl Iterator<Item = (&u64, &Transactor)> {
        self.list
            .iter()
            .filter(|(_, transactor)| !matches!(transactor.stage, Stage::Gone))
    }

    fn advance(&mut self, life: u64, stage: Stage) {
        let transactor = self.list.get_mut(&life).expect("producers stay listed");
        if !matches!(transactor.stage, Stage::Gone) {
            transactor.stage = stage;
            transactor.rests_until = 0;
            transactor.step += 1;
        }
    }

    /// Returns the producer with the serial number `life`, if it is still waiting for the response
    /// to its request number `step`.
    fn waiting(&mut self, life: u64, step: u64) -> Option<&mut Transactor> {
        self.list
            .get_mut(&life)
            .filter(|transactor| transactor.step == step)
    }
}

impl World {
    /// Makes transactional producers write to both partitions of a topic whenever clients are
    /// active.
    pub(crate) fn begin_transactions(&mut self, topic: TopicId) {
        self.transactors.partitions = (0..2)
            .map(|partition| TopicPartition { topic, partition })
            .collect();
        self.transactors.is_fallible = true;
    }

    /// Makes every producer that is not waiting send its next request, and occasionally starts a
    /// new producer.
    pub(crate) fn transactors_act(&mut self) {
        for name in 0..NAMES {
            let count = self
                .transactors
                .running()
                .filter(|(_, it)| it.name == name)
                .count();
            if count == 0 || (count < PRODUCERS_MAX && self.misbehaves(15)) {
                self.start_transactor(name);
            }
        }
        let due = self
            .transactors
            .running()
            .filter(|(_, it)| it.rests_until <= self.now);
        for life in due.map(|(life, _)| *life).collect::<Vec<_>>() {
            if self.misbehaves(5) {
                self.transactors
                    .list
                    .entry(life)
                    .and_modify(|it| it.stage = Stage::Gone);
                continue;
            }
            let rest_ms = if self.misbehaves(15) {
                self.rng.between((200, TIMEOUT_MS.1))
            } else {
                self.transactor_sends(life);
                RETRY_MS
            };
            self.transactors
                .list
                .entry(life)
                .and_modify(|it| it.rests_until = self.now + rest_ms);
        }
    }

    fn misbehaves(&mut self, per_mille: u64) -> bool {
        self.transactors.is_fallible && self.rng.chance(per_mille)
    }

    fn start_transactor(&mut self, name: usize) {
        let raises_epoch = self.rng.chance(500);
        let sequences = BTreeMap::new();
        let transactor = Transactor {
            name,
            raises_epoch,
            producer: None,
            sequences,
            stage: Stage::Init,
            step: 0,
            rests_until: 0,
        };
        self.transactors.lives += 1;
        self.transactors
            .list
            .insert(self.transactors.lives, transactor);
    }

    fn transactor_sends(&mut self, life: u64) {
        let Transactor {
            name,
            raises_epoch,
            producer,
            step,
            ref stage,
            ..
        } = self.transactors.list[&life];
        let stage = stage.clone();
        let id = id_of(name);
        let purpose = |decoder| Purpose::Step {
            life,
            step,
            decoder,
        };

        let request = match (stage, producer) {
            (Stage::Gone, _) => return,
            (Stage::Init, current) | (_, current @ None) => {
                let timeout_ms = self.rng.between(TIMEOUT_MS);
                let random_id = self.rng.bits() >> 1;
                requests::init_producer(id, timeout_ms, current, random_id)
            }
            (Stage::Ready, Some(producer)) => {
                self.plan_transaction(life, producer);
                return self.transactor_sends(life);
            }
            (Stage::Writing { index, .. }, _) if self.misbehaves(15) => {
                self.transactors.advance(
                    life,
                    Stage::Ending {
                        index,
                        commits: false,
                        is_clean: false,
                    },
                );
                return self.transactor_sends(life);
            }
            (
                Stage::Writing {
                    index,
                    mut writes,
                    is_added,
                },
                Some(producer),
            ) => {
                let write = writes.pop().expect("it ends after its last write");
                let participants = match &write {
                    Write::Records(partition, _) => Participants::of_partitions([*partition]),
                    Write::Offset(_) => Participants::of_group(group_of(name)),
                };
                if is_added {
                    let check = if raises_epoch {
                        requests::add_participants
                    } else {
                        requests::verify_participants
                    };
                    return self.send_write(
                        life,
                        step,
                        index,
                        write,
                        check(id, producer, participants),
                    );
                }
                let add = requests::add_participants(id, producer, participants);
                return self.send_to_groups(purpose(None), add.envelope);
            }
            (Stage::Ending { index, commits, .. }, Some(producer)) => {
                let transaction = &mut self.transactors.checks.all[index];
                if transaction.asked.replace(commits).is_none() {
                    transaction.is_fenced = producer.epoch < self.transactors.epochs[name];
                }
                requests::end_transaction(id, producer, commits, raises_epoch)
            }
        };
        self.send_to_groups(purpose(Some(request.decoder)), request.envelope);
    }

    fn plan_transaction(&mut self, life: u64, producer: ProducerEpoch) {
        let mut writes = Vec::new();
        let mut values = Vec::new();
        let transactor = self.transactors.list.get_mut(&life).expect("it acts");
        for _ in 0..self.rng.between((1, 3)) {
            let partition = self
                .rng
                .pick(&self.transactors.partitions)
                .expect("transactions have begun");
            let sequence = transactor.sequences.entry(partition).or_default();
            let value = self.clients.ticket();
            writes.insert(
                0,
                Write::Records(partition, batch_of(producer, *sequence, value)),
            );
            values.push(value.0);
            *sequence += 2;
        }
        let offset_of = u32::try_from(self.rng.below(OFFSETS))
            .ok()
            .filter(|_| self.rng.chance(700));
        let place = if self.rng.chance(500) {
            0
        } else {
            writes.len()
        };
        writes.splice(place..place, offset_of.map(Write::Offset));
        let name = transactor.name;
        let is_added = transactor.raises_epoch;
        let transaction = Transaction {
            name,
            producer,
            values,
            offset_of,
            asked: None,
            is_fenced: false,
            result: None,
        };
        let index = self.transactors.checks.begin(transaction);
        self.transactors.advance(
            life,
            Stage::Writing {
                index,
                writes,
                is_added,
            },
        );
    }

    /// Handles Produce and TxnOffsetCommit as a broker does. The write is first verified with the
    /// transaction coordinator, unless the transaction is already open in the target partition.
    fn send_write(
        &mut self,
        life: u64,
        step: u64,
        index: usize,
        write: Write,
        verify: Request<TransactionNumber>,
    ) {
        let Transaction { producer, .. } = self.transactors.checks.all[index];
        if let Write::Records(partition, batch) = &write {
            let view = self
                .believed_leader(*partition)
                .and_then(|leader| self.view(leader, *partition));
            if view.is_some_and(|view| view.role == Role::Leader && view.has_open(producer)) {
                return self.send_to_leader(
                    Purpose::Written { life, step },
                    *partition,
                    batch.clone(),
                    None,
                );
            }
        }
        let purpose = Purpose::Verified {
            life,
            step,
            index,
            write,
            decoder: verify.decoder,
        };
        self.send_to_groups(purpose, verify.envelope);
    }

    /// Sends a write to its partition leader or group, after the transaction coordinator has
    /// verified the write. The write is sent even if its producer is no longer waiting for the
    /// response.
    fn send_verified(
        &mut self,
        purpose: Purpose,
        index: usize,
        write: Write,
        number: TransactionNumber,
    ) {
        let Transaction { name, producer, .. } = self.transactors.checks.all[index];
        match write {
            Write::Records(partition, batch) => {
                self.send_to_leader(purpose, partition, batch.verified(number), Some(number))
            }
            Write::Offset(partition) => {
                let request = requests::commit(CommitOffset {
                    reader: Reader::Group(group_of(name)),
                    consumer: None,
                    topic: self.transactors.partitions[0].topic,
                    partition,
                    offset: i64::try_from(index).expect("few transactions"),
                    member_epoch: None,
                    again: false,
                    needs_join: false,
                    instance: None,
                    annotation: Some(Annotation::default()),
                    transaction: Some(InTransaction {
                        producer_id: producer.id,
                        number,
                    }),
                    at_ms: None,
                });
                self.send_to_groups(purpose, request.envelope);
            }
        }
    }

    /// Handles a coordinator's response, if it is for a transactional producer.
    pub(crate) fn transactor_answered(
        &mut self,
        ticket: Ticket,
        result: &Result<GroupReply, GroupError>,
    ) -> Checked {
        let Some((purpose, false)) = self.transactors.purposes.remove(&ticket.0) else {
            return Ok(());
        };
        match (purpose, result) {
            (
                Purpose::Described {
                    name,
                    known,
                    decoder,
                },
                _,
            ) => {
                return self.offsets_read(name, &known, decoder.decode(result.clone()));
            }
            (Purpose::Marker { writer, place }, Ok(_)) => self.marker_written(writer, &place),
            (Purpose::Written { life, step }, Ok(_)) => self.write_acknowledged(life, step),
            (
                Purpose::Step {
                    life,
                    step,
                    decoder,
                },
                Ok(_),
            ) => {
                let issued = decoder.and_then(|decoder| decoder.decode(result.clone()).ok());
                return self.step_acknowledged(life, step, issued);
            }
            (
                Purpose::Verified {
                    life,
                    step,
                    index,
                    write,
                    decoder,
                },
                Ok(_),
            ) => {
                if let Ok(number) = decoder.decode(result.clone())
                    && !self.is_overtaken(life, step)
                {
                    self.send_verified(Purpose::Written { life, step }, index, write, number);
                }
            }
            (
                Purpose::Step { life, step, .. }
                | Purpose::Written { life, step }
                | Purpose::Verified { life, step, .. },
                Err(GroupError::Transaction { cause }),
            ) if *cause != TransactionError::Concurrent => self.step_refused(life, step),
            (_, Err(_)) => {}
        }
        Ok(())
    }

    /// Handles a leader's response, if it belongs to a transaction.
    pub(crate) fn transactor_appended(&mut self, ticket: Ticket, error: Option<&AppendError>) {
        let Some((purpose, false)) = self.transactors.purposes.remove(&ticket.0) else {
            return;
        };
        match (purpose, error) {
            // If a marker is rejected because its producer is fenced, treat the marker as written.
            // The rejection means that the partition has seen a higher producer epoch. Only a later
            // transaction can have that epoch, so the marker's transaction has already ended in the
            // partition.
            (
                Purpose::Marker { writer, place },
                None | Some(AppendError::ProducerFenced { .. }),
            ) => self.marker_written(writer, &place),
            (Purpose::Written { life, step }, None) => self.write_acknowledged(life, step),
            (
                Purpose::Written { life, step },
                Some(AppendError::NotInTransaction | AppendError::ProducerFenced { .. }),
            ) => self.step_refused(life, step),
            _ => {}
        }
    }

    fn step_acknowledged(
        &mut self,
        life: u64,
        step: u64,
        issued: Option<ProducerEpoch>,
    ) -> Checked {
        let all = &mut self.transactors;
        let transactor = all.list.get_mut(&life).expect("producers stay listed");
        if let Some(given) = issued {
            all.epochs[transactor.name] = given.epoch.max(all.epochs[transactor.name]);
            if transactor.step == step && transactor.producer.replace(given) != Some(given) {
                transactor.sequences.clear();
            }
        }
        let next = match transactor.stage.clone() {
            _ if transactor.step != step => return Ok(()),
            Stage::Writing { index, writes, .. } => Stage::Writing {
                index,
                writes,
                is_added: true,
            },
            Stage::Ending {
                index,
                commits,
                is_clean,
            } => {
                all.checks
                    .ended(index, commits, "the response".to_owned())?;
                if is_clean || transactor.raises_epoch {
                    Stage::Ready
                } else {
                    Stage::Init
                }
            }
            Stage::Init | Stage::Ready | Stage::Gone => Stage::Ready,
        };
        all.advance(life, next);
        Ok(())
    }

    fn write_acknowledged(&mut self, life: u64, step: u64) {
        let aborts = self.misbehaves(200);
        let Some(transactor) = self.transactors.waiting(life, step) else {
            return;
        };
        let Stage::Writing {
            index, mut writes, ..
        } = transactor.stage.clone()
        else {
            return;
        };
        writes.pop();
        let next = match writes.is_empty() {
            true => Stage::Ending {
                index,
                commits: !aborts,
                is_clean: true,
            },
            false => Stage::Writing {
                index,
                writes,
                is_added: transactor.raises_epoch,
            },
        };
        self.transactors.advance(life, next);
    }

    /// Handles the rejection of a producer's request. After a rejected write, the producer attempts
    /// to abort the transaction. After a rejected commit or abort, it requests a new epoch. If that
    /// request is rejected too, the producer exits.
    fn step_refused(&mut self, life: u64, step: u64) {
        let next = match self
            .transactors
            .waiting(life, step)
            .map(|transactor| &transactor.stage)
        {
            None => return,
            Some(&Stage::Writing { index, .. }) => Stage::Ending {
                index,
                commits: false,
                is_clean: false,
            },
            Some(Stage::Ending { .. }) => Stage::Init,
            Some(Stage::Init | Stage::Ready | Stage::Gone) => Stage::Gone,
        };
        self.transactors.advance(life, next);
    }

    /// Returns whether request number `step` is outdated: its producer uses version 1 of the
    /// transaction protocol, and has already sent a later request.
    ///
    /// Version 1 cannot distinguish between a producer's transactions, so an outdated request could
    /// join or end the next transaction. The simulator therefore drops such a request, unless the
    /// coordinator has already verified it. Verified requests may be delayed arbitrarily.
    fn is_overtaken(&self, life: u64, step: u64) -> bool {
        let transactor = &self.transactors.list[&life];
        !transactor.raises_epoch && transactor.step != step
    }
}

/// Returns a transactional Kafka batch of two identical records. Their value is derived from
/// `value`, which is the id (ticket) of a request.
fn batch_of(producer: ProducerEpoch, sequence: i32, value: Ticket) -> Batch {
    let producer = Producer {
        id: producer.id.cast_signed(),
        epoch: producer.epoch.cast_signed(),
        sequence,
    };
    let record = Record::of(Clients::value(value, 0));
    let sent = encode_in_transaction(&[record.clone(), record], producer);
    Batch::of_kafka_in_transaction(&sent)
        .expect("a valid batch")
        .0
}
