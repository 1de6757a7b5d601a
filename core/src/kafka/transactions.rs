//! Requests of transactional producers. `v` is the request's version.

pub mod admin;

use super::codec::{Malformed, Reader, Writer};
use super::groups::offsets::{self, Committed};
use super::groups::{Member, Places};
use super::{Api, Code, cluster};
use crate::group::transactions::TransactionError;
use crate::record::transaction::ProducerEpoch;

/// The value that is used when a request has a negative producer id or epoch. It never matches a
/// real producer.
const NOBODY: ProducerEpoch = ProducerEpoch {
    id: 1 << 63,
    epoch: 0,
};

/// The identity of a producer in a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Sender {
    /// The transactional id.
    pub id: String,
    /// The producer id and epoch.
    pub producer: ProducerEpoch,
}

impl Sender {
    fn read(from: &mut Reader<'_>) -> Result<Self, Malformed> {
        Ok(Self {
            id: from.string()?.to_owned(),
            producer: producer(from)?,
        })
    }
}

fn producer(from: &mut Reader<'_>) -> Result<ProducerEpoch, Malformed> {
    Ok(producer_epoch(from.i64()?, from.i16()?))
}

fn producer_epoch(id: i64, epoch: i16) -> ProducerEpoch {
    let valid = u64::try_from(id).ok().zip(u16::try_from(epoch).ok());
    valid.map_or(NOBODY, |(id, epoch)| ProducerEpoch { id, epoch })
}

fn write_producer(to: &mut Writer, producer: Option<ProducerEpoch>) -> &mut Writer {
    let (id, epoch) = producer.map_or((-1, -1), |it| (it.id.cast_signed(), it.epoch.cast_signed()));
    to.i64(id).i16(epoch)
}

/// Returns the producer of a batch whose header marks it as transactional. The batch is not
/// validated.
pub fn producer_of(batch: &[u8]) -> Option<ProducerEpoch> {
    const ATTRIBUTES_AT: usize = 22;
    const PRODUCER_AT: usize = 43;
    let named = producer(&mut Reader::new(batch.get(PRODUCER_AT..)?, false)).ok();
    named.filter(|_| batch[ATTRIBUTES_AT] & 0x10 != 0)
}

/// Returns whether a request belongs to version 2 of the transaction protocol (KIP-890). In that
/// version, a write adds its partition or group to the transaction, and each transaction has its
/// own epoch.
pub fn is_version_2(api: Api, v: i16) -> bool {
    matches!(
        (api, v),
        (Api::Produce, 12..) | (Api::TxnOffsetCommit | Api::EndTxn, 5..)
    )
}

/// Maps a coordinator's error to a code that clients of this API version understand.
pub fn code_of(error: TransactionError, api: Api, v: i16) -> Code {
    use TransactionError::{
        Concurrent, Fenced, InvalidState, InvalidTimeout, TooLarge, TooManyIds, UnknownId,
        UnknownProducer,
    };
    let fenced = match (api, v) {
        (Api::InitProducerId, 4..)
        | (Api::AddPartitionsToTxn | Api::AddOffsetsToTxn | Api::EndTxn, 2..) => {
            Code::ProducerFenced
        }
        _ => Code::InvalidProducerEpoch,
    };
    match error {
        Fenced => fenced,
        UnknownProducer if api == Api::InitProducerId => fenced,
        UnknownId | UnknownProducer => Code::InvalidProducerIdMapping,
        // Older clients do not retry a Produce request after `CONCURRENT_TRANSACTIONS`. Send them
        // `NOT_ENOUGH_REPLICAS` instead, which they do retry.
        Concurrent if api == Api::Produce && !is_version_2(api, v) => Code::NotEnoughReplicas,
        Concurrent => Code::ConcurrentTransactions,
        InvalidState if matches!((api, v), (Api::Produce, 11..) | (Api::TxnOffsetCommit, 4..)) => {
            Code::TransactionAbortable
        }
        InvalidState => Code::InvalidTxnState,
        InvalidTimeout => Code::InvalidTransactionTimeout,
        TooManyIds | TooLarge => Code::PolicyViolation,
    }
}

/// An InitProducerId request.
#[derive(Debug)]
pub struct InitProducerId {
    /// The transactional id. `None` for a producer that is idempotent but not transactional.
    pub id: Option<String>,
    /// The transaction timeout, in milliseconds. A negative value is read as 0.
    pub timeout_ms: u64,
    /// The current id and epoch of a running producer that requests a new epoch.
    pub current: Option<ProducerEpoch>,
}

impl InitProducerId {
    /// Reads the request.
    ///
    /// # Errors
    /// Returns [`Malformed`] if the request is truncated or invalid.
    pub fn read(from: &mut Reader<'_>, v: i16) -> Result<Self, Malformed> {
        let id = from.nullable_string()?.map(str::to_owned);
        let timeout_ms = u64::try_from(from.i32()?).unwrap_or(0);
        let current = if v >= 3 { Some(producer(from)?) } else { None };
        Ok(Self {
            id,
            timeout_ms,
            current: current.filter(|current| *current != NOBODY),
        })
    }

    /// Writes the response.
    pub fn respond(to: &mut Writer, result: Result<ProducerEpoch, Code>) {
        write_producer(
            to.i32(0).i16(result.err().unwrap_or_default() as i16),
            result.ok(),
        )
        .tags();
    }
}

/// Reads an AddPartitionsToTxn request. [`respond_by_partition`] writes the response.
///
/// # Errors
/// Returns [`Malformed`] if the request is truncated or invalid.
pub fn add_partitions(from: &mut Reader<'_>) -> Result<(Sender, Places<()>), Malformed> {
    Ok((
        Sender::read(from)?,
        cluster::topics(from, cluster::index)?.unwrap_or_default(),
    ))
}

/// Writes a response that has one error code for each partition, as for AddPartitionsToTxn and
/// TxnOffsetCommit.
pub fn respond_by_partition(to: &mut Writer, all: &Places<Code>) {
    cluster::write_topics(to.i32(0), all, |to, code| _ = to.i16(*code as i16));
}

/// Reads an AddOffsetsToTxn request. Returns the producer and the group id.
///
/// # Errors
/// Returns [`Malformed`] if the request is truncated or invalid.
pub fn add_offsets(from: &mut Reader<'_>) -> Result<(Sender, String), Malformed> {
    Ok((Sender::read(from)?, from.string()?.to_owned()))
}

/// Writes an AddOffsetsToTxn response.
pub fn offsets_added(to: &mut Writer, code: Code) {
    to.i32(0).i16(code as i16).tags();
}

/// Reads a TxnOffsetCommit request. [`respond_by_partition`] writes the response.
///
/// # Errors
/// Returns [`Malformed`] if the request is truncated or invalid.
pub fn commit_offsets<'a>(
    from: &mut Reader<'a>,
    v: i16,
) -> Result<(Sender, Member<'a>, Places<Committed>), Malformed> {
    let id = from.string()?.to_owned();
    let group = from.string()?;
    let sender = Sender {
        id,
        producer: producer(from)?,
    };
    let (generation, member, _instance) = if v >= 3 {
        (from.i32()?, from.string()?, from.nullable_string()?)
    } else {
        (-1, "", None)
    };
    Ok((
        sender,
        Member {
            group,
            generation,
            member,
        },
        offsets::read_offsets(from, v >= 2)?,
    ))
}

/// Reads an EndTxn request. Returns the producer and whether to commit.
///
/// # Errors
/// Returns [`Malformed`] if the request is truncated or invalid.
pub fn end(from: &mut Reader<'_>) -> Result<(Sender, bool), Malformed> {
    Ok((Sender::read(from)?, from.bool()?))
}

/// Writes an EndTxn response, with the producer id and epoch for the next transaction.
pub fn ended(to: &mut Writer, v: i16, result: Result<ProducerEpoch, Code>) {
    to.i32(0).i16(result.err().unwrap_or_default() as i16);
    if v >= 5 {
        write_producer(to, result.ok());
    }
    to.tags();
}

#[cfg(test)]
mod tests {
    use super::*;
    use TransactionError::{Concurrent, Fenced, InvalidState, UnknownProducer};

    #[test]
    fn a_client_gets_only_codes_that_its_version_knows() {
        let cases = [
            (Fenced, Api::InitProducerId, 3, 47),
            (Fenced, Api::InitProducerId, 4, 90),
            (UnknownProducer, Api::InitProducerId, 4, 90),
            (Fenced, Api::AddPartitionsToTxn, 1, 47),
            (Fenced, Api::AddOffsetsToTxn, 2, 90),
            (Fenced, Api::EndTxn, 2, 90),
            (Fenced, Api::Produce, 12, 47),
            (Fenced, Api::TxnOffsetCommit, 5, 47),
            (UnknownProducer, Api::EndTxn, 5, 49),
            (Concurrent, Api::Produce, 11, 19),
            (Concurrent, Api::Produce, 12, 51),
            (InvalidState, Api::Produce, 10, 48),
            (InvalidState, Api::Produce, 11, 120),
            (InvalidState, Api::TxnOffsetCommit, 3, 48),
            (InvalidState, Api::TxnOffsetCommit, 4, 120),
            (InvalidState, Api::EndTxn, 5, 48),
        ];
        for (error, api, v, code) in cases {
            assert_eq!(
                code_of(error, api, v) as i16,
                code,
                "{error:?} in {api:?} {v}"
            );
        }
    }

    #[test]
    fn only_a_transactional_batch_names_a_producer() {
        let mut batch = [0; 61];
        (batch[50], batch[52]) = (7, 3);
        assert_eq!(producer_of(&batch), None);
        batch[22] = 0x10;
        assert_eq!(producer_of(&batch), Some(ProducerEpoch { id: 7, epoch: 3 }));
        assert_eq!(producer_of(&batch[..52]), None);
        batch[51] = 0xff;
        assert_eq!(producer_of(&batch), Some(NOBODY));
    }
}
