//! Collects the parts of a mirrored or restored queue, so that it arrives whole or not at all.
//!
//! The parts are not logged. After a change of coordinator, their sender starts over.

use crate::Mono;
use crate::group::mirrored::MirrorEdit;
use crate::group::records::Record;
use crate::group::{GroupError, Reader};
use crate::ids::TopicId;
use crate::mirror::wire::Part;
use std::collections::BTreeMap;

/// A transfer is dropped if no part arrives for this long, because its worker may be gone.
const IDLE_MS_MAX: Mono = 120_000;
/// The most retries and acknowledged ranges in all transfers. A broker's queues hold fewer.
const ENTRIES_MAX: usize = 10_000_000;

/// An edit, with the topic and the generation of the mirror that it is for.
pub(super) type Staged = ((TopicId, u64), MirrorEdit);

#[derive(Debug, Default)]
pub(super) struct Transfers {
    /// The newest transfer of each reader.
    staged: BTreeMap<Reader, Transfer>,
    /// During a replay, the records of a transfer whose end has not come yet, with their ages.
    pub(super) logged: Option<Vec<(Record, u64)>>,
}

#[derive(Debug, Default)]
struct Transfer {
    id: u64,
    parts: BTreeMap<u32, Option<Staged>>,
    entries: usize,
    touched: Mono,
}

impl Transfers {
    pub(super) fn is_empty(&self) -> bool {
        self.staged.is_empty()
    }

    pub(super) fn stage(
        &mut self,
        now: Mono,
        reader: &Reader,
        part: Part,
        staged: Option<Staged>,
    ) -> Result<(), GroupError> {
        if self
            .staged
            .get(reader)
            .is_some_and(|it| it.id != part.transfer)
        {
            self.staged.remove(reader);
        }
        let entries = match &staged {
            Some((_, MirrorEdit::SetProgress(it) | MirrorEdit::Import(it))) => {
                1 + it.retries.len() + it.acknowledged.len()
            }
            Some(_) | None => 1,
        };
        if entries + self.staged.values().map(|it| it.entries).sum::<usize>() > ENTRIES_MAX {
            return Err(GroupError::Unavailable);
        }

        let transfer = self.staged.entry(reader.clone()).or_default();
        transfer.id = part.transfer;
        transfer.touched = now;
        if transfer.parts.insert(part.index, staged).is_none() {
            transfer.entries += entries;
        }
        Ok(())
    }

    /// Ends a transfer. Returns its edits in order, if it is complete.
    pub(super) fn take(&mut self, reader: &Reader, id: u64, count: u32) -> Option<Vec<Staged>> {
        self.staged.get(reader).filter(|it| it.id == id)?;
        let parts = self.staged.remove(reader)?.parts;
        let is_complete = parts.keys().copied().eq(0..count);
        is_complete.then(|| parts.into_values().flatten().collect())
    }

    pub(super) fn expire(&mut self, now: Mono) {
        self.staged.retain(|_, it| now < it.touched + IDLE_MS_MAX);
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    const READER: Reader = Reader::Anonymous;

    /// Stages parts whose generation is their index.
    fn staged(parts: &[(u64, u32)]) -> Transfers {
        let mut transfers = Transfers::default();
        for &(transfer, index) in parts {
            let mirror = (TopicId(uuid::Uuid::nil()), index.into());
            let edit = Some((mirror, MirrorEdit::SetQueue(None)));
            let part = Part { transfer, index };
            transfers.stage(0, &READER, part, edit).unwrap();
        }
        transfers
    }

    #[test]
    fn parts_that_arrive_in_any_order_and_twice_are_applied_once_in_order() {
        let mut transfers = staged(&[(7, 2), (7, 0), (7, 2), (7, 1)]);
        let edits = transfers.take(&READER, 7, 3).unwrap();
        assert!(edits.iter().map(|((_, index), _)| *index).eq(0..3));
        assert!(transfers.is_empty());
    }

    #[test]
    fn a_transfer_that_lacks_a_part_is_not_applied() {
        for parts in [[(7, 0), (7, 2)], [(6, 0), (7, 1)], [(6, 0), (6, 1)]] {
            assert_eq!(staged(&parts).take(&READER, 7, 2), None, "{parts:?}");
        }

        let mut abandoned = staged(&[(7, 0)]);
        abandoned.expire(IDLE_MS_MAX);
        assert!(abandoned.is_empty());
    }
}
