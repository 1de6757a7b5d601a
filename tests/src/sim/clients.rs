//! Simulated publishers, admins and consumers, and the responses that they received.

use super::checks::logs::Extended;
use super::checks::{Broken, Checked, ensure};
use pubsub_core::control::{Command, CommittedChange, Refusal, Ticket};
use pubsub_core::ids::{Offset, TopicId, TopicName, TopicPartition};
use pubsub_core::invariants::Invariant;
use pubsub_core::partition::{Acks, AppendError, Appended};
use pubsub_core::record::{Batch, BatchBuilder, ValueKind};
use std::collections::BTreeMap;

/// One publish and its outcome.
#[derive(Clone, Debug)]
pub struct Publish {
    /// The target partition.
    pub partition: TopicPartition,
    /// The requested acknowledgement level.
    pub acks: Acks,
    /// The response, once it has arrived.
    pub outcome: Option<Result<Appended, AppendError>>,
    /// The offset at which the record was committed.
    pub committed_at: Option<Offset>,
}

/// One admin request and its outcome.
#[derive(Clone, Debug)]
pub struct Admin {
    /// The request.
    pub command: Command,
    /// The response, once it has arrived.
    pub outcome: Option<Result<CommittedChange, Refusal>>,
}

/// A consumer that polls arbitrary replicas.
#[derive(Clone, Debug, Default)]
pub struct Consumer {
    /// The next offset to read in each partition.
    pub positions: BTreeMap<TopicPartition, Offset>,
    /// The number of records that the consumer has read.
    pub records: u64,
}

/// The state of all simulated publishers, admins and consumers.
#[derive(Debug, Default)]
pub struct Clients {
    next_ticket: u64,
    /// All publishes, keyed by ticket (the simulator's id of a request).
    pub publishes: BTreeMap<u64, Publish>,
    /// All admin requests, keyed by ticket (the simulator's id of a request).
    pub admins: BTreeMap<u64, Admin>,
    pub consumers: Vec<Consumer>,
    /// Topics whose creation was acknowledged.
    pub topics: BTreeMap<TopicName, TopicId>,
    /// The number of publishes with `acks=all` that were acknowledged.
    pub acknowledged: u64,
}

impl Clients {
    /// Returns a new ticket, which is the id that matches a request with its response.
    pub fn ticket(&mut self) -> Ticket {
        self.next_ticket += 1;
        Ticket(self.next_ticket)
    }

    /// Returns a record value that identifies one publish. It consists of the publish's id
    /// (`ticket`), followed by `filler` bytes of padding.
    pub fn value(ticket: Ticket, filler: usize) -> Vec<u8> {
        let mut value = ticket.0.to_le_bytes().to_vec();
        value.resize(8 + filler, b'.');
        value
    }

    /// Returns a batch of one record, whose value identifies the publish with the id `ticket`.
    pub fn batch(ticket: Ticket, filler: usize) -> Batch {
        let mut builder = BatchBuilder::new();
        builder.push(None, b"", ValueKind::Bytes, &Self::value(ticket, filler));
        builder
            .build(0, pubsub_core::ids::LeaderEpoch(0), 0)
            .expect("one small record is within the limits")
    }

    /// Records the response to a publish and checks it against the committed log. The check is
    /// skipped if `excused` is true.
    ///
    /// # Errors
    /// Fails if a record that was acknowledged with `acks=all` is not committed at its offset, or
    /// if a rejected record is committed (R1). Records that are committed twice (R3) are detected
    /// by the method `committed` instead.
    pub fn published(
        &mut self,
        ticket: Ticket,
        result: Result<Appended, AppendError>,
        committed: impl Fn(TopicPartition, Offset) -> Option<u64>,
        excused: bool,
    ) -> Checked {
        let Some(publish) = self.publishes.get_mut(&ticket.0) else {
            return Ok(());
        };
        publish.outcome = Some(result.clone());
        if excused {
            return Ok(());
        }
        match result {
            Ok(appended) if publish.acks == Acks::All => {
                self.acknowledged += 1;
                let found = committed(publish.partition, appended.base_offset);
                ensure(found == Some(ticket.0), Invariant::R1, || {
                    format!(
                        "publish {ticket:?} was acknowledged at {appended:?}, committed there is {found:?}"
                    )
                })
            }
            Ok(_) | Err(AppendError::Unknown | AppendError::TimedOut) => Ok(()),
            Err(error) => ensure(publish.committed_at.is_none(), Invariant::R1, || {
                format!(
                    "publish {ticket:?} was refused ({error}) but is committed at {:?}",
                    publish.committed_at
                )
            }),
        }
    }

    /// Records newly committed batches, and checks the publishes in them.
    ///
    /// # Errors
    /// Fails if a publish is committed twice or in the wrong partition (R3), or if a rejected
    /// publish is committed (R1). A second commit is allowed if retention has deleted the first,
    /// that is, if the first is below the log start `start`.
    pub fn committed(&mut self, extended: &Extended, start: Offset) -> Checked {
        for record in extended
            .batches
            .iter()
            .filter(|batch| batch.is_plain())
            .flat_map(Batch::records)
        {
            let Some(publish) =
                ticket_of(record.value).and_then(|ticket| self.publishes.get_mut(&ticket))
            else {
                continue;
            };
            let before = publish.committed_at.replace(record.offset);
            let once = before.is_none_or(|before| before < start);
            ensure(
                once && publish.partition == extended.partition,
                Invariant::R3,
                || format!("{publish:?} was committed twice or elsewhere: {before:?}"),
            )?;
            let refused = match &publish.outcome {
                Some(Err(AppendError::Unknown | AppendError::TimedOut) | Ok(_)) | None => None,
                Some(Err(error)) => Some(error),
            };
            ensure(refused.is_none(), Invariant::R1, || {
                format!("{publish:?} was refused but is committed")
            })?;
        }
        Ok(())
    }

    /// Checks at the end of a run that every record acknowledged with `acks=all` is still at its
    /// offset. Partitions for which `excused` returns true are skipped. Returns the number of
    /// publishes checked.
    ///
    /// # Errors
    /// Fails if an acknowledged record was lost (R1).
    pub fn all_kept(
        &self,
        committed: impl Fn(TopicPartition, Offset) -> Option<u64>,
        excused: impl Fn(TopicPartition) -> bool,
    ) -> Result<u64, Broken> {
        let mut kept = 0;
        for (ticket, publish) in &self.publishes {
            let Some(Ok(appended)) = &publish.outcome else {
                continue;
            };
            if publish.acks != Acks::All || excused(publish.partition) {
                continue;
            }
            let found = committed(publish.partition, appended.base_offset);
            ensure(found == Some(*ticket), Invariant::R1, || {
                format!(
                    "publish {ticket} was acknowledged at {appended:?}, at the end {found:?} is there"
                )
            })?;
            kept += 1;
        }
        Ok(kept)
    }
}

/// Returns the id (ticket) of the publish that wrote this record value.
pub fn ticket_of(value: &[u8]) -> Option<u64> {
    value
        .get(..8)
        .and_then(|bytes| bytes.try_into().ok())
        .map(u64::from_le_bytes)
}
