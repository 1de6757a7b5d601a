//! The keys and values of the records in the internal topic.
//!
//! - `g/<group>`: a group's members and their assignments.
//! - `o/<group>/<topic id>/<partition>`: a committed offset of a group.
//! - `c/<consumer>/…`: a committed offset of a consumer without a group.
//! - `a/…`: a committed offset of the anonymous reader.
//! - `epochs`: the highest epoch that any group has had.
//! - `deliveries`: the highest delivery number of any receipt.
//! - `losses`: up to which version of the image positions have followed logs that lost their ends.
//! - `barrier`: no content.
//! - `whole`: the records up to its tombstone count only together. A barrier before that voids them.
//! - `q/<group>/<topic id>/<partition>`: changes to a work queue.
//! - `s/<group>/<topic id>`: the settings of a work queue.
//! - `w/[<reader>,"<selector>"]`: a selector's first matches and default settings.
//! - `i/<group>`: how long a group has been idle.
//! - `r/<group>`: the generation of a group whose members assign the work themselves.
//! - `m/["<group>","<member>"]`: one member of such a group.
//! - `sg/<group>`: the epoch of a share group.
//! - `sm/["<group>","<member>"]`: one member of a share group.
//! - `t/<transactional id>`: a producer and its transaction.
//! - `p/<producer id>/o/…`: an offset that waits for a transaction's marker.
//! - `e/<producer id>/<group>`: the number of that producer's last transaction that ended in the
//!   group.
//! - `d/<ledger id as JSON>`: a change to the set of a queue's dead letters that are redriven.
//!
//! A record without a value is a tombstone that deletes its key. Member sessions are not stored. A
//! coordinator that takes over gives every member a fresh one.

use super::Reader;
use super::kafka::{Annotation, share};

use super::membership::Membership;
use super::queue::Changes;
use super::redrive::{Change, LedgerId};
use super::transactions::TransactionalId;
use super::work::Settings;
use crate::ids::{ConsumerId, GroupId, Offset, TopicId, TopicPartition};
use crate::record::transaction::TransactionNumber;
use crate::selector::Selector;
use serde::{Deserialize, Serialize};
use uuid::Uuid;

/// A record's key and value. A value of `None` is a tombstone.
pub type Record = (Vec<u8>, Option<Vec<u8>>);

/// Identifies a committed offset by its reader, topic and partition.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct Position(pub(super) Reader, pub(super) TopicId, pub(super) u32);

impl Position {
    pub(super) fn place(&self) -> TopicPartition {
        TopicPartition {
            topic: self.1,
            partition: self.2,
        }
    }
}

/// A committed offset as it is stored in the coordinator's log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Finished {
    /// The offset of the last processed record.
    pub(super) offset: i64,
    /// The group's epoch at the time of the commit, or 0 if the commit did not come from a group
    /// member.
    #[serde(default)]
    pub(super) member_epoch: u64,
    /// The consumer that committed the offset, if it sent its name. If this consumer later opens an
    /// event stream, it may resume after the last event that it received instead of after this
    /// offset.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) by: Option<ConsumerId>,
    #[serde(default, skip_serializing_if = "Annotation::is_empty")]
    pub(super) annotation: Annotation,
    /// The time of the first commit since the reader last went back. Tombstones that expire later
    /// may be those of records that it has read.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) begun_ms: Option<i64>,
}

impl Finished {
    /// Returns a committed offset that is not attributed to any member.
    pub(super) fn at(offset: i64) -> Self {
        Self {
            offset,
            member_epoch: 0,
            by: None,
            annotation: Annotation::default(),
            begun_ms: None,
        }
    }

    /// Returns this offset after its log has lost the records from `end` on.
    pub(super) fn rewound_to(&self, end: Offset) -> Self {
        let mut rewound = self.clone();
        // Some Kafka clients repeat the stored epoch in all their commits, which would then count as
        // late.
        rewound.annotation.leader_epoch = None;

        let last = end.cast_signed() - 1;
        if self.offset > last {
            rewound.offset = last;
            // The consumer's own position is no longer valid either.
            rewound.by = None;
        }
        rewound
    }
}

/// An offset that was committed in a transaction.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Pending {
    pub(super) number: TransactionNumber,
    pub(super) finished: Finished,
}

/// A parsed record key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Key {
    Group(GroupId),
    Position(Position),
    /// The work queue of one partition.
    Queue(GroupId, TopicId, u32),
    Settings(GroupId, TopicId),
    Selector(Reader, Selector),
    Redrive(LedgerId),
    IdleTime(GroupId),
    /// A Kafka group in which one of the members, rather than the coordinator, computes the
    /// assignment. `Member` is the key for one member of such a group.
    Rebalance(GroupId),
    Member(GroupId, ConsumerId),
    ShareGroup(GroupId),
    ShareMember(GroupId, ConsumerId),
    Transaction(TransactionalId),
    /// An offset that was committed in a transaction that has not ended yet. The number is the
    /// producer id.
    Pending(Position, u64),
    Ended(GroupId, u64),
    /// The key of the highest epoch that any consumer group has had so far.
    Epochs,
    /// The key of the highest delivery number so far. Each delivery of a job to a worker gets a new
    /// number, which makes its receipt unique.
    Deliveries,
    Losses,
    /// The key of an empty record that a new coordinator writes before it replays its log.
    Barrier,
    /// The key of the two records around those of a transfer. Needs `Feature::Release0_6`.
    Whole,
}

const EPOCHS: &str = "epochs";
const DELIVERIES: &str = "deliveries";
const LOSSES: &str = "losses";
const BARRIER: &str = "barrier";
const WHOLE: &str = "whole";

impl Key {
    /// Parses a key. Returns `None` if this version of the broker does not know the key's format.
    pub(super) fn parse(key: &[u8]) -> Option<Self> {
        let text = std::str::from_utf8(key).ok()?;
        if text.starts_with('[') {
            // The legacy key format of committed offsets, from before groups had their own records.
            return serde_json::from_str(text).ok().map(Self::Position);
        }
        match text {
            EPOCHS => return Some(Self::Epochs),
            DELIVERIES => return Some(Self::Deliveries),
            LOSSES => return Some(Self::Losses),
            BARRIER => return Some(Self::Barrier),
            WHOLE => return Some(Self::Whole),
            _ => {}
        }
        let (kind, rest) = text.split_once('/')?;
        match kind {
            "g" => return GroupId::try_from(rest).ok().map(Self::Group),
            "i" => return GroupId::try_from(rest).ok().map(Self::IdleTime),
            "r" => return GroupId::try_from(rest).ok().map(Self::Rebalance),
            "t" => return GroupId::try_from(rest).ok().map(Self::Transaction),
            "m" => {
                return serde_json::from_str(rest)
                    .ok()
                    .map(|(group, member)| Self::Member(group, member));
            }
            "sg" => return GroupId::try_from(rest).ok().map(Self::ShareGroup),
            "sm" => {
                return serde_json::from_str(rest)
                    .ok()
                    .map(|(group, member)| Self::ShareMember(group, member));
            }
            "w" => {
                return serde_json::from_str(rest)
                    .ok()
                    .map(|(reader, selector)| Self::Selector(reader, selector));
            }
            "d" => return serde_json::from_str(rest).ok().map(Self::Redrive),
            "e" => {
                let (producer_id, group) = rest.split_once('/')?;
                return Some(Self::Ended(
                    GroupId::try_from(group).ok()?,
                    producer_id.parse().ok()?,
                ));
            }
            "p" => {
                let (producer_id, position) = rest.split_once('/')?;
                let Self::Position(position) = Self::parse(position.as_bytes())? else {
                    return None;
                };
                return Some(Self::Pending(position, producer_id.parse().ok()?));
            }
            _ => {}
        }
        // In the remaining keys, a group or consumer name is followed by a topic id, and usually by
        // a partition number. Only the name can contain slashes, so split the key from the right.
        if kind == "s" {
            let (name, topic) = rest.rsplit_once('/')?;
            return Some(Self::Settings(
                GroupId::try_from(name).ok()?,
                TopicId(Uuid::try_parse(topic).ok()?),
            ));
        }
        let (rest, partition) = rest.rsplit_once('/')?;
        let (name, topic) = rest.rsplit_once('/').unwrap_or(("", rest));
        let topic = TopicId(Uuid::try_parse(topic).ok()?);
        let partition = partition.parse().ok()?;
        let reader = match kind {
            "q" => return Some(Self::Queue(GroupId::try_from(name).ok()?, topic, partition)),
            "o" => Reader::Group(GroupId::try_from(name).ok()?),
            "c" => Reader::Consumer(ConsumerId::try_from(name).ok()?),
            "a" => Reader::Anonymous,
            _ => return None,
        };
        Some(Self::Position(Position(reader, topic, partition)))
    }
}

/// Returns the log record that stores a group's members and their assignments. If `membership` is
/// `None`, returns the tombstone that deletes them.
pub(super) fn of_group(group: &GroupId, membership: Option<&Membership>) -> Record {
    let value = membership.map(json);
    (format!("g/{}", group.as_str()).into_bytes(), value)
}

/// Returns the header record of a Kafka group in which a member computes the assignment. Returns a
/// tombstone if `header` is `None`.
pub(super) fn of_rebalance(group: &GroupId, header: Option<&impl Serialize>) -> Record {
    (format!("r/{group}").into_bytes(), header.map(json))
}

/// Returns the record of one member of a Kafka group in which a member computes the assignment.
/// Returns a tombstone if `member` is `None`.
pub(super) fn of_member(
    group: &GroupId,
    name: &ConsumerId,
    member: Option<&impl Serialize>,
) -> Record {
    let key = format!("m/{}", serde_json::json!([group, name]));
    (key.into_bytes(), member.map(json))
}

/// Returns the record of a share group's epoch, or the tombstone that deletes the group.
pub(super) fn of_share_group(group: &GroupId, epoch: Option<i32>) -> Record {
    (
        format!("sg/{group}").into_bytes(),
        epoch.map(|epoch| epoch.to_string().into_bytes()),
    )
}

/// Returns the record of a share group's member, or its tombstone if `member` is `None`.
pub(super) fn of_share_member(
    group: &GroupId,
    name: &ConsumerId,
    member: Option<&share::Member>,
) -> Record {
    let key = format!("sm/{}", serde_json::json!([group, name]));
    (key.into_bytes(), member.map(json))
}

/// Returns the log record that stores a committed offset. If `finished` is `None`, returns the
/// tombstone that deletes the committed offset.
pub(super) fn of_position(position: &Position, finished: Option<&Finished>) -> Record {
    let Position(reader, topic, partition) = position;
    let key = match reader {
        Reader::Group(group) => format!("o/{}/{}/{partition}", group.as_str(), topic.0),
        Reader::Consumer(consumer) => format!("c/{}/{}/{partition}", consumer.as_str(), topic.0),
        Reader::Anonymous => format!("a/{}/{partition}", topic.0),
    };
    (key.into_bytes(), finished.map(json))
}

/// Returns the log record that stores the state of a transactional id. If `entry` is `None`,
/// returns the tombstone that deletes that state.
pub(super) fn of_transaction(id: &TransactionalId, entry: Option<&impl Serialize>) -> Record {
    (format!("t/{id}").into_bytes(), entry.map(json))
}

/// Returns the record of an offset that a producer committed in a transaction that has not ended
/// yet. Returns a tombstone if `pending` is `None`.
pub(super) fn of_pending(
    (position, producer_id): &(Position, u64),
    pending: Option<&Pending>,
) -> Record {
    let key = [
        format!("p/{producer_id}/").into_bytes(),
        of_position(position, None).0,
    ]
    .concat();
    (key, pending.map(json))
}

/// Returns the record that stores the number of the last transaction that a producer ended in a
/// group. Returns a tombstone if `number` is `None`.
pub(super) fn of_ended(
    (group, producer_id): &(GroupId, u64),
    number: Option<TransactionNumber>,
) -> Record {
    (
        format!("e/{producer_id}/{group}").into_bytes(),
        number.map(|number| number.0.to_string().into_bytes()),
    )
}

/// Returns the record of a queue's changes, or the tombstone that deletes the whole queue.
pub(super) fn of_queue(
    group: &GroupId,
    topic: TopicId,
    partition: u32,
    changes: Option<&Changes>,
) -> Record {
    let key = format!("q/{}/{}/{partition}", group.as_str(), topic.0);
    (key.into_bytes(), changes.map(json))
}

/// Returns the log record that stores a group's work queue settings for a topic. If `settings` is
/// `None`, returns the tombstone that deletes the settings.
pub(super) fn of_settings(group: &GroupId, topic: TopicId, settings: Option<&Settings>) -> Record {
    let key = format!("s/{}/{}", group.as_str(), topic.0);
    (key.into_bytes(), settings.map(json))
}

/// Returns the record of a reader's selector, or its tombstone if `stored` is `None`.
pub(super) fn of_selector(
    reader: &Reader,
    selector: &Selector,
    stored: Option<&impl Serialize>,
) -> Record {
    let key = format!("w/{}", serde_json::json!([reader, selector]));
    (key.into_bytes(), stored.map(json))
}

/// Returns the record of a change to a redrive ledger, which tracks the dead letters that have been
/// redriven. If `change` is `None`, returns the tombstone that deletes the ledger.
pub(super) fn of_redrive(id: &LedgerId, change: Option<&Change>) -> Record {
    let key = format!("d/{}", serde_json::to_string(id).expect("plain data"));
    (key.into_bytes(), change.map(json))
}

/// Returns the record of a group's idle time in milliseconds, or the tombstone that resets it.
pub(super) fn of_idle_time(group: &GroupId, idle_ms: Option<u64>) -> Record {
    (
        format!("i/{}", group.as_str()).into_bytes(),
        idle_ms.map(|idle_ms| idle_ms.to_string().into_bytes()),
    )
}

/// Returns the record of the highest epoch of any group so far, including deleted groups.
pub(super) fn of_epochs(epochs: u64) -> Record {
    (
        EPOCHS.as_bytes().to_vec(),
        Some(serde_json::to_vec(&epochs).expect("a number")),
    )
}

/// Returns the log record that stores the highest delivery number so far. Each delivery of a job to
/// a worker gets a new number. The record preserves this counter even if the work queues that used
/// the numbers are deleted.
pub(super) fn of_deliveries(deliveries: u64) -> Record {
    (
        DELIVERIES.as_bytes().to_vec(),
        Some(serde_json::to_vec(&deliveries).expect("a number")),
    )
}

/// Returns the record of how far the coordinator has followed logs that lost their ends.
pub(super) fn of_losses(versions: &impl Serialize) -> Record {
    (LOSSES.as_bytes().to_vec(), Some(json(versions)))
}

/// Returns the empty record that a coordinator writes before it replays its log. Once this record
/// is committed, all earlier records in the log are committed too.
pub fn barrier() -> Record {
    (BARRIER.as_bytes().to_vec(), Some(b"{}".to_vec()))
}

/// Returns the record that precedes those which count only together.
pub(super) fn begin_whole() -> Record {
    (WHOLE.into(), Some(b"{}".to_vec()))
}

/// Returns the record that makes those since [`begin_whole`] count.
pub(super) fn end_whole() -> Record {
    (WHOLE.into(), None)
}

fn json(value: impl Serialize) -> Vec<u8> {
    serde_json::to_vec(&value).expect("plain data")
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn a_key_is_read_back_whatever_the_names_are(name in "[a-z/\\[ ]{1,20}", topic: u128, partition: u32, kind in 0..3) {
            let reader = match kind {
                0 => Reader::Group(GroupId::try_from(name.clone()).unwrap()),
                1 => Reader::Consumer(ConsumerId::try_from(name.clone()).unwrap()),
                _ => Reader::Anonymous,
            };
            let selector: Selector = "urgent,orders.*".parse().unwrap();
            let key = of_selector(&reader, &selector, None::<&()>).0;
            prop_assert_eq!(Key::parse(&key), Some(Key::Selector(reader.clone(), selector)));
            let position = Position(reader, TopicId(Uuid::from_u128(topic)), partition);
            prop_assert_eq!(Key::parse(&of_pending(&(position.clone(), 7), None).0), Some(Key::Pending(position.clone(), 7)));
            prop_assert_eq!(Key::parse(&of_position(&position, None).0), Some(Key::Position(position)));
            let group = GroupId::try_from(name).unwrap();
            prop_assert_eq!(Key::parse(&of_group(&group, None).0), Some(Key::Group(group.clone())));
            prop_assert_eq!(Key::parse(&of_idle_time(&group, None).0), Some(Key::IdleTime(group.clone())));
            prop_assert_eq!(Key::parse(&of_rebalance(&group, None::<&()>).0), Some(Key::Rebalance(group.clone())));
            prop_assert_eq!(Key::parse(&of_transaction(&group, None::<&()>).0), Some(Key::Transaction(group.clone())));
            prop_assert_eq!(Key::parse(&of_ended(&(group.clone(), 7), None).0), Some(Key::Ended(group.clone(), 7)));
            let member = ConsumerId::try_from(group.as_str()).unwrap();
            prop_assert_eq!(Key::parse(&of_member(&group, &member, None::<&()>).0), Some(Key::Member(group.clone(), member)));
            let topic = TopicId(Uuid::from_u128(topic));
            let queue = of_queue(&group, topic, partition, None).0;
            prop_assert_eq!(Key::parse(&queue), Some(Key::Queue(group.clone(), topic, partition)));
            let settings = of_settings(&group, topic, None).0;
            prop_assert_eq!(Key::parse(&settings), Some(Key::Settings(group, topic)));
        }
    }

    #[test]
    fn positions_of_the_first_form_are_still_read() {
        let position = Position(
            Reader::Group(GroupId::try_from("g").unwrap()),
            TopicId(Uuid::from_u128(7)),
            3,
        );
        let key = serde_json::to_vec(&position).unwrap();
        assert_eq!(Key::parse(&key), Some(Key::Position(position)));
        assert_eq!(
            serde_json::from_str::<Finished>(r#"{"offset":9}"#)
                .unwrap()
                .offset,
            9
        );
    }

    #[test]
    fn a_barrier_is_about_nothing() {
        assert_eq!(Key::parse(&barrier().0), Some(Key::Barrier));
    }
}
