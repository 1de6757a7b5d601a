//! Requests that list, describe and abort transactions.

use super::super::answers::OfTopic;
use super::super::codec::{Malformed, Reader, Writer};
use super::super::{Code, cluster, repeats};
use super::{producer, write_producer};
use crate::active_producers::ActiveProducer;
use crate::group::transactions::{Description, State, TransactionalId};
use crate::record::transaction::ProducerEpoch;
use std::collections::BTreeSet;

/// Kafka's names for transaction states. Pubsub never uses the last two.
const STATES: [&str; 8] = [
    "Empty",
    "Ongoing",
    "PrepareCommit",
    "PrepareAbort",
    "CompleteCommit",
    "CompleteAbort",
    "PrepareEpochFence",
    "Dead",
];

fn name(state: State) -> &'static str {
    STATES[match state {
        State::Empty => 0,
        State::Ongoing => 1,
        State::PrepareCommit => 2,
        State::PrepareAbort => 3,
        State::CompleteCommit => 4,
        State::CompleteAbort => 5,
    }]
}

/// A ListTransactions request. An empty filter selects everything.
#[derive(Debug, Default)]
pub struct ListTransactions {
    states: BTreeSet<String>,
    producer_ids: BTreeSet<i64>,
    /// Selects transactions that have been open for longer than this many milliseconds.
    open_ms: Option<u64>,
    /// A regular expression that transactional ids must match. This type does not apply the filter,
    /// so the caller must do that.
    pub pattern: Option<String>,
}

impl ListTransactions {
    /// Reads the request.
    ///
    /// # Errors
    /// [`Malformed`].
    pub fn read(from: &mut Reader<'_>, v: i16) -> Result<Self, Malformed> {
        let states = from
            .list(Reader::string)?
            .into_iter()
            .flatten()
            .map(str::to_owned)
            .collect();
        let producer_ids = from.list(Reader::i64)?.into_iter().flatten().collect();
        let open_ms = if v >= 1 {
            u64::try_from(from.i64()?).ok()
        } else {
            None
        };
        let pattern = if v >= 2 {
            from.nullable_string()?
        } else {
            None
        };
        let pattern = pattern
            .filter(|pattern| !pattern.is_empty())
            .map(str::to_owned);
        Ok(Self {
            states,
            producer_ids,
            open_ms,
            pattern,
        })
    }

    fn selects(&self, it: &Description) -> bool {
        (self.states.is_empty() || self.states.contains(name(it.state)))
            && (self.producer_ids.is_empty()
                || self.producer_ids.contains(&it.producer.id.cast_signed()))
            && self
                .open_ms
                .is_none_or(|least| it.open_ms.is_some_and(|open_ms| open_ms > least))
    }

    /// Writes the response, with those transactions that the filters select.
    pub fn respond(&self, to: &mut Writer, all: Result<Vec<(TransactionalId, Description)>, Code>) {
        to.i32(0)
            .i16(all.as_ref().err().copied().unwrap_or_default() as i16);
        let unknown: Vec<_> = self
            .states
            .iter()
            .filter(|state| !STATES.contains(&state.as_str()))
            .collect();
        let selected: Vec<_> = all
            .into_iter()
            .flatten()
            .filter(|(_, it)| self.selects(it))
            .collect();
        to.list(&unknown, |to, state| _ = to.string(state))
            .list(&selected, |to, (id, it)| {
                to.string(id.as_str())
                    .i64(it.producer.id.cast_signed())
                    .string(name(it.state))
                    .tags();
            });
        to.tags();
    }
}

/// A transactional id's state, and the partitions of its transaction by topic name.
pub type Described = (Description, Vec<(String, Vec<u32>)>);

/// Writes a DescribeTransactions response. The request has no decoder of its own, because it is
/// only a list of names. `now_ms` is the current time in milliseconds since the Unix epoch.
pub fn described(to: &mut Writer, all: &[(String, Result<Described, Code>)], now_ms: i64) {
    to.i32(0).list(all, |to, (id, result)| {
        to.i16(result.as_ref().err().copied().unwrap_or_default() as i16)
            .string(id);
        let it = result.as_ref().ok().map(|(it, _)| it);
        let timeout_ms = it.map_or(0, |it| i32::try_from(it.timeout_ms).unwrap_or(i32::MAX));
        let began_ms = it
            .and_then(|it| it.open_ms)
            .map_or(-1, |ms| now_ms.saturating_sub_unsigned(ms));
        to.string(it.map_or("", |it| name(it.state)))
            .i32(timeout_ms)
            .i64(began_ms);
        write_producer(to, it.map(|it| it.producer));
        to.list(
            result.as_ref().map_or(&[], |(_, topics)| &topics[..]),
            |to, (topic, partitions)| {
                to.string(topic)
                    .list(partitions, |to, index| _ = to.i32(index.cast_signed()))
                    .tags();
            },
        );
        to.tags();
    });
    to.tags();
}

/// Reads a DescribeProducers request.
///
/// # Errors
/// [`Malformed`].
pub fn describe_producers(from: &mut Reader<'_>) -> Result<Vec<OfTopic<()>>, Malformed> {
    Ok(cluster::topics(from, cluster::index)?.unwrap_or_default())
}

/// Writes a DescribeProducers response.
pub fn producers(to: &mut Writer, all: &[OfTopic<Result<Vec<ActiveProducer>, Code>>]) {
    cluster::write_topics(to.i32(0), all, |to, result| {
        to.i16(result.as_ref().err().copied().unwrap_or_default() as i16)
            .nullable_string(None);
        to.list(result.as_deref().unwrap_or_default(), |to, it| {
            to.i64(it.producer.id.cast_signed())
                .i32(it.producer.epoch.into());
            to.i32(it.last_sequence.map_or(-1, u32::cast_signed))
                .i64(it.last_timestamp_ms);
            // The coordinator epoch of the producer's last transaction marker, or −1 if it has no
            // marker. Pubsub writes all markers with coordinator epoch 0.
            to.i32(if it.has_marker { 0 } else { -1 });
            to.i64(it.open_since.map_or(-1, u64::cast_signed)).tags();
        });
    });
}

/// One producer's entry in a WriteTxnMarkers request: the producer, whether the markers commit
/// (true) or abort (false), and the partitions to write them to.
pub type Markers<T> = ((ProducerEpoch, bool), Vec<OfTopic<T>>);

/// Reads a WriteTxnMarkers request.
///
/// # Errors
/// [`Malformed`].
pub fn write_markers(from: &mut Reader<'_>) -> Result<Vec<Markers<()>>, Malformed> {
    let all = from.list(|from| {
        let marker = (producer(from)?, from.bool()?);
        let topics = cluster::topics(from, cluster::index)?.unwrap_or_default();
        let _coordinator_epoch = from.i32()?;
        from.tags().map(|()| (marker, topics))
    })?;
    let merged = repeats::merged(all.unwrap_or_default(), Extend::extend).into_iter();
    Ok(merged
        .map(|(marker, topics)| (marker, repeats::partitions(topics, repeats::keep_last)))
        .collect())
}

/// Writes a WriteTxnMarkers response.
pub fn markers_written(to: &mut Writer, all: &[Markers<Code>]) {
    to.list(all, |to, ((producer, _), topics)| {
        cluster::write_topics(to.i64(producer.id.cast_signed()), topics, |to, code| {
            _ = to.i16(*code as i16)
        });
    });
    to.tags();
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::group::transactions::Participants;

    #[test]
    fn every_filter_must_select_a_transaction() {
        let producer = ProducerEpoch { id: 7, epoch: 0 };
        let participants = Participants::default();
        let open = Description {
            producer,
            state: State::Ongoing,
            timeout_ms: 1,
            open_ms: Some(50),
            participants,
        };
        let ended = Description {
            state: State::CompleteAbort,
            open_ms: None,
            ..open.clone()
        };
        let selected = |filter: ListTransactions| (filter.selects(&open), filter.selects(&ended));
        let all = ListTransactions::default;
        let states = |name: &str| [name.to_owned()].into();
        assert_eq!(selected(all()), (true, true));
        assert_eq!(
            selected(ListTransactions {
                states: states("CompleteAbort"),
                ..all()
            }),
            (false, true)
        );
        assert_eq!(
            selected(ListTransactions {
                states: states("Unheard"),
                ..all()
            }),
            (false, false)
        );
        assert_eq!(
            selected(ListTransactions {
                producer_ids: [7].into(),
                ..all()
            }),
            (true, true)
        );
        assert_eq!(
            selected(ListTransactions {
                open_ms: Some(49),
                ..all()
            }),
            (true, false)
        );
        assert_eq!(
            selected(ListTransactions {
                open_ms: Some(50),
                ..all()
            }),
            (false, false)
        );
        let both = ListTransactions {
            states: states("Ongoing"),
            producer_ids: [8].into(),
            ..all()
        };
        assert_eq!(selected(both), (false, false));
    }
}
