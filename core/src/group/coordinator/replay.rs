//! Restores a coordinator's state from its log.

use super::Groups;
use super::work::QueueId;
use crate::group::Reader;
use crate::group::records::{Finished, Key, Position};
use serde::de::DeserializeOwned;

/// Parses a record's value and passes it to `take`. Returns whether parsing succeeded.
fn parsed<T: DeserializeOwned>(value: Option<&[u8]>, take: impl FnOnce(Option<T>)) -> bool {
    value
        .map(serde_json::from_slice)
        .transpose()
        .map(take)
        .is_ok()
}

impl Groups {
    /// Applies one committed record of the partition's log. Records must be passed oldest first.
    /// Unrecognized records are kept but not applied, because a later version may have written
    /// them. `age_ms` is the record's age by the wall clock.
    pub fn replay(&mut self, key: &[u8], value: Option<&[u8]>, age_ms: u64) {
        self.log.add(key, value);
        match (Key::parse(key), &mut self.transfers.logged) {
            (Some(Key::Whole), logged) if value.is_some() => *logged = Some(Vec::new()),
            (Some(Key::Whole), logged) => {
                for ((key, value), age_ms) in logged.take().unwrap_or_default() {
                    self.replay_now(Key::parse(&key), (&key, value.as_deref()), age_ms);
                }
            }
            (Some(Key::Barrier), logged) => *logged = None,
            (_, Some(logged)) => logged.push(((key.to_vec(), value.map(<[u8]>::to_vec)), age_ms)),
            (parsed, None) => self.replay_now(parsed, (key, value), age_ms),
        }
    }

    fn replay_now(&mut self, parsed: Option<Key>, record: (&[u8], Option<&[u8]>), age_ms: u64) {
        let (key, value) = record;
        self.foreign.remove(key);
        let understood = parsed.map_or(key.is_empty(), |key| self.replay_known(key, value, age_ms));
        if let (false, Some(value)) = (understood, value) {
            self.foreign.insert(key.to_vec(), value.to_vec());
        }
    }

    fn replay_known(&mut self, key: Key, value: Option<&[u8]>, age_ms: u64) -> bool {
        match key {
            Key::Barrier | Key::Whole => true,
            Key::Epochs => parsed(value, |epochs| {
                self.members.replay_epochs(epochs.unwrap_or_default())
            }),
            Key::Deliveries => parsed(value, |number| {
                self.work.number_after(number.unwrap_or_default())
            }),
            Key::Losses => parsed(value, |versions| self.losses.replay(versions)),
            Key::Group(group) => parsed(value, |membership| {
                self.members.replay_group(group, membership)
            }),
            Key::Rebalance(group) => parsed(value, |header| {
                self.members
                    .replay_rebalance(group, |group| group.replay_header(header))
            }),
            Key::Member(group, name) => parsed(value, |member| {
                self.members
                    .replay_rebalance(group, |group| group.replay_member(name, member))
            }),
            Key::ShareGroup(group) => parsed(value, |epoch| self.share_groups.replay(group, epoch)),
            Key::ShareMember(group, name) => parsed(value, |member| {
                self.share_groups.replay_member(group, name, member)
            }),
            Key::Position(position) => {
                parsed(value, |finished| self.positions.replay(position, finished))
            }
            Key::Queue(group, topic, partition) => parsed(value, |changes| {
                // The log record with a work queue's changes also holds the group's committed
                // offset in that partition.
                let id = QueueId::new(&group, topic);
                if let Some(committed) = self.work.replay(id, partition, changes, age_ms) {
                    let position = Position(Reader::Group(group), topic, partition);
                    self.positions
                        .replay(position, Some(Finished::at(committed)));
                }
            }),
            Key::Settings(group, topic) => parsed(value, |settings| {
                self.work
                    .replay_settings(QueueId { group, topic }, settings)
            }),
            Key::Selector(reader, selector) => parsed(value, |stored| {
                self.selectors.replay(reader, selector, stored)
            }),
            Key::Redrive(id) => parsed(value, |change| self.redrives.replay(id, change)),
            Key::IdleTime(group) => parsed(value, |idle_ms| self.expiry.replay(group, idle_ms)),
            Key::Transaction(id) => {
                parsed(value, |entry| self.transactions.replay(id, entry, age_ms))
            }
            Key::Pending(position, id) => parsed(value, |pending| {
                self.pending.replay((position, id), pending)
            }),
            Key::Ended(group, id) => parsed(value, |number| {
                self.pending.replay_ended((group, id), number)
            }),
        }
    }
}
