//! The ids of a stream's events.
//!
//! An id is `OFFSETS@MARK.PARTITIONS~TIME`, with packed offsets and the time in milliseconds since
//! 1970. A client may append `~partition:offset~time` for each record that it has received since.
//!
//! Users hold ids of earlier releases, which list their offsets as `partition:offset,…` and may lack
//! everything after them. Those are parsed, and never written.

use crate::ids::{Offset, TopicId};
use crate::limits::PARTITIONS_MAX;
use crate::mirror::Inherited;
use std::collections::BTreeMap;
use std::fmt::Write;

/// Packed offsets begin with this letter. Each partition then has one number: the difference from
/// the previous partition, with the sign in its lowest bit.
const PACKED: char = 'p';
/// Each digit holds five bits of a number, lowest first. One of the second half is not the last.
const DIGITS: &[u8; 64] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_";
const BASE: u8 = 32;
/// The packed offset of a partition that the id does not have.
const ABSENT: i64 = -2;

/// The id of a stream event, which a client sends back when it reconnects. It holds the offset of
/// the last event in each partition, and identifies the topic.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct EventId {
    /// For each partition, the offset of the last record that the client received (−1 for none).
    places: BTreeMap<u32, i64>,
    /// The low 32 bits of the topic id, if the event id includes them.
    mark: Option<u32>,
    /// The topic's partition count when the client started streaming, if the event id includes it.
    partitions: Option<u32>,
    /// The latest time in the id. The client has passed no record that is newer.
    written_ms: Option<i64>,
}

impl EventId {
    /// Returns `None` if the text is not a valid id.
    pub fn parse(text: &str) -> Option<Self> {
        let mut appended = text.split('~');
        let text = appended.next()?;
        let (places, of) = text
            .split_once('@')
            .map_or((text, None), |(places, of)| (places, Some(of)));
        let (mark, partitions) = match of.map(|of| of.split_once('.').unwrap_or((of, ""))) {
            None => (None, None),
            Some((mark, "")) => (Some(mark), None),
            Some((mark, count)) => (Some(mark), Some(count.parse().ok()?)),
        };
        let mark = mark
            .map(|mark| u32::from_str_radix(mark, 16))
            .transpose()
            .ok()?;
        let place = |pair: &str| {
            let (partition, offset) = pair.split_once(':')?;
            Some((partition.parse().ok()?, offset.parse().ok()?))
        };
        let mut places = match places.strip_prefix(PACKED) {
            Some(packed) => unpack(packed)?,
            None => places.split(',').map(place).collect::<Option<_>>()?,
        };
        let mut written_ms = None;
        for item in appended {
            match item.parse() {
                Ok(ms) => written_ms = written_ms.max(Some(ms)),
                Err(_) => places.extend([place(item)?]),
            }
        }

        let is_valid = places
            .values()
            .all(|offset| (-1..i64::MAX).contains(offset));
        is_valid.then_some(Self {
            places,
            mark,
            partitions,
            written_ms,
        })
    }

    /// Returns a time after which none of the records that the client has passed was appended.
    pub fn written_ms(&self) -> Option<i64> {
        self.written_ms
    }

    /// If the id belongs to the source of the promoted mirror `topic`, makes it an id of `topic`.
    /// Returns whether the client has passed records that the mirror lacks.
    pub fn inherit(&mut self, topic: TopicId, inherited: &Inherited) -> bool {
        if !self.is_inherited(inherited) {
            return false;
        }

        self.mark = Some(mark_of(topic));
        let mut is_ahead = false;
        for (partition, last) in &mut self.places {
            let end = inherited.ends.get(*partition as usize);
            let copied = before(end.copied().unwrap_or(0));
            is_ahead |= *last > copied;
            *last = copied.min(*last);
        }
        is_ahead
    }

    /// Returns whether the id belongs to the source of a promoted mirror.
    pub fn is_inherited(&self, inherited: &Inherited) -> bool {
        self.mark == Some(mark_of(inherited.source))
    }

    /// Returns the offsets that the client needs next.
    pub fn next_offsets(&self) -> BTreeMap<u32, Offset> {
        self.places
            .iter()
            .map(|(partition, last)| (*partition, behind(*last)))
            .collect()
    }

    /// Returns whether the id belongs to a topic other than `topic`.
    pub fn is_foreign_to(&self, topic: TopicId) -> bool {
        self.mark.is_some_and(|mark| mark != mark_of(topic))
    }

    /// Returns the partition count of `topic` when the client started streaming, if the id includes
    /// it and belongs to that topic.
    pub fn partitions_of(&self, topic: TopicId) -> Option<u32> {
        self.partitions
            .filter(|_| self.mark == Some(mark_of(topic)))
    }

    /// Returns the client's last offset in each partition of `topic`. If the topic was recreated
    /// under the same name, every offset is −1, because the client has received nothing from the
    /// new topic.
    pub fn places_in(self, topic: TopicId, partitions: u32) -> BTreeMap<u32, i64> {
        if self.is_foreign_to(topic) {
            (0..partitions).map(|partition| (partition, -1)).collect()
        } else {
            self.places
        }
    }
}

/// Returns the part of a topic id that event ids include.
fn mark_of(topic: TopicId) -> u32 {
    u32::try_from(topic.0.as_u128() & u128::from(u32::MAX)).expect("32 bits")
}

/// Returns the offset after `offset`.
pub(super) fn behind(offset: i64) -> Offset {
    u64::try_from(offset.saturating_add(1)).unwrap_or_default()
}

/// Returns the offset before `offset` (−1 for none).
pub(super) fn before(offset: Offset) -> i64 {
    i64::try_from(offset).unwrap_or(i64::MAX) - 1
}

/// Writes an id with the last offsets of ascending partitions. Writes nothing if there are none.
pub(super) fn write_id(
    out: &mut String,
    (topic, partitions): (TopicId, u32),
    offsets: impl Iterator<Item = (u32, i64)>,
) {
    let mut offsets = offsets.peekable();
    if offsets.peek().is_none() {
        return;
    }

    pack(out, offsets);
    write!(out, "@{:x}.{partitions}", mark_of(topic)).expect("text can be written to memory");
}

/// Returns the packed id of a client that needs these offsets next.
pub fn packed_id(of: (TopicId, u32), next: &BTreeMap<u32, Offset>) -> String {
    let mut id = String::new();
    let offsets = next
        .iter()
        .map(|(partition, next)| (*partition, before(*next)));
    write_id(&mut id, of, offsets);
    id
}

/// Appends the current time to an id. See [`EventId::written_ms`].
pub fn append_time(id: &mut String, now_ms: i64) {
    write!(id, "~{now_ms}").expect("text can be written to memory");
}

fn pack(out: &mut String, offsets: impl Iterator<Item = (u32, i64)>) {
    out.push(PACKED);
    let mut previous = 0;
    let mut push = |offset: i64| {
        let difference = offset.wrapping_sub(std::mem::replace(&mut previous, offset));
        let mut number = ((difference << 1) ^ (difference >> 63)).cast_unsigned();
        loop {
            let digit = number.to_le_bytes()[0] % BASE;
            number /= u64::from(BASE);
            if number == 0 {
                return out.push(DIGITS[usize::from(digit)].into());
            }
            out.push(DIGITS[usize::from(BASE + digit)].into());
        }
    };

    // A client can claim any partition number.
    let mut next = 0;
    for (partition, offset) in offsets.take_while(|(partition, _)| *partition < PARTITIONS_MAX) {
        (next..partition).for_each(|_| push(ABSENT));
        push(offset);
        next = partition + 1;
    }
}

fn unpack(text: &str) -> Option<BTreeMap<u32, i64>> {
    let digit = |byte| {
        (0..)
            .zip(DIGITS)
            .find_map(|(digit, it)| (*it == byte).then_some(digit))
    };
    let digits: Vec<u8> = text.bytes().map(digit).collect::<Option<_>>()?;
    digits.last().filter(|last| **last < BASE)?;

    let mut places = BTreeMap::new();
    let mut offset = 0_i64;
    for (partition, digits) in (0..PARTITIONS_MAX).zip(digits.split_inclusive(|it| *it < BASE)) {
        let number = digits.iter().try_rfold(0_u64, |number, digit| {
            Some(number.checked_mul(BASE.into())? + u64::from(digit % BASE))
        })?;
        offset = offset.wrapping_add((number >> 1).cast_signed() ^ -(number & 1).cast_signed());
        if offset != ABSENT {
            places.insert(partition, offset);
        }
    }
    Some(places)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use proptest::collection::btree_map;
    use proptest::prelude::*;

    const TOPIC: TopicId = TopicId(uuid::Uuid::from_u128(0xabc));

    fn written(offsets: &BTreeMap<u32, i64>) -> String {
        let mut text = String::new();
        write_id(&mut text, (TOPIC, 7), offsets.clone().into_iter());
        text
    }

    proptest! {
        #[test]
        fn an_id_is_read_back(
            offsets in btree_map(0..PARTITIONS_MAX, prop_oneof![-1..99_i64, 0..i64::MAX], 1..20),
        ) {
            let id = EventId::parse(&written(&offsets)).unwrap();
            prop_assert_eq!(id.partitions_of(TOPIC), Some(7));
            prop_assert_eq!(&id.places, &offsets);
        }
    }

    #[test]
    fn the_widest_topic_fits_into_a_proxys_header() {
        let uneven = (0..PARTITIONS_MAX).map(|it| (it, i64::from(it % 2) * 10_000_000_000));
        assert!(written(&uneven.collect()).len() < 7_100);
    }

    #[test]
    fn appended_records_replace_offsets() {
        assert_eq!(
            EventId::parse("pKC@abc.2~1:9~2:0"),
            EventId::parse("0:5,1:9,2:0@abc.2")
        );
        let timed = EventId::parse("pKC@abc.2~70~1:9~90~2:0~80").unwrap();
        assert_eq!(timed.written_ms(), Some(90));
        for text in ["p", "pK_", "pF", "p*", "pK~", "pK~0:-2", "p______________B"] {
            assert_eq!(EventId::parse(text), None, "{text}");
        }
    }
}
