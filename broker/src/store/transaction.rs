//! One SQLite transaction on `pubsub.sqlite`. The transaction changes drafts of the logs' in-memory
//! state. The drafts replace the real in-memory state only after the commit.

use super::append::{Appended, covering};
use super::catalog::{self, Extent};
use super::digest;
use super::error::StoreError;
use super::head::{Head, HeadRow};
use super::parts::{self, Logs, Part};
use super::producers::Update;
use super::shared::Shared;
use pubsub_core::ids::{TopicId, TopicPartition};
use rusqlite::Connection;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

static NO_ROWS: VecDeque<Arc<HeadRow>> = VecDeque::new();

/// A change to a log's in-memory state. The first `skip` rows are removed from the log's head, and
/// the rows in `added` are appended.
pub(super) struct Change {
    pub(super) part: Part,
    pub(super) skip: usize,
    pub(super) added: Vec<Arc<HeadRow>>,
}

/// The state that a log will have after the SQLite transaction commits.
pub(super) struct Draft<'a> {
    pub(super) partition: TopicPartition,
    pub(super) part: Part,
    old: &'a VecDeque<Arc<HeadRow>>,
    skip: usize,
    pub(super) added: Vec<Arc<HeadRow>>,
}

impl Draft<'_> {
    pub(super) fn empty(partition: TopicPartition, id: i64) -> Self {
        Self {
            partition,
            part: Part {
                id,
                ..Part::default()
            },
            old: &NO_ROWS,
            skip: 0,
            added: Vec::new(),
        }
    }

    pub(super) fn rows(&self) -> impl DoubleEndedIterator<Item = &Arc<HeadRow>> {
        self.old.range(self.skip..).chain(&self.added)
    }

    /// Removes all rows from the head and returns them. The caller puts the rows to keep back into
    /// `added`.
    pub(super) fn take_rows(&mut self) -> Vec<Arc<HeadRow>> {
        let rows = self.rows().cloned().collect();
        self.skip = self.old.len();
        self.added = Vec::new();
        rows
    }

    /// Removes the first `count` rows from the head. They must have been written by an earlier
    /// transaction.
    pub(super) fn skip_rows(&mut self, count: usize) {
        self.skip += count;
        debug_assert!(
            self.skip <= self.old.len(),
            "only committed rows are flushed"
        );
    }

    /// Updates the replica's row in the table `part`, and its stored producer state.
    pub(super) fn save(&mut self, sql: &Connection) -> rusqlite::Result<()> {
        let newest_first = self.rows().rev().map(|stored| &**stored);
        let unsaved: Vec<&HeadRow> = newest_first
            .take_while(|stored| stored.row.header.base >= self.part.saved_end)
            .collect();

        let producers = Update::of(unsaved.into_iter().rev());
        producers.write(sql, self.part.id)?;
        parts::save(sql, self.partition, &mut self.part)
    }

    /// Replaces the extents `old` with `new` in the catalog. This changes the replica's size, so
    /// the caller must call `save` afterwards.
    pub(super) fn swap(
        &mut self,
        sql: &Connection,
        old: &[Extent],
        new: &[Extent],
    ) -> rusqlite::Result<()> {
        debug_assert!(
            old.iter()
                .chain(new)
                .all(|extent| extent.part == self.part.id),
            "a log changes only its own extents"
        );

        for extent in old {
            catalog::remove(sql, extent)?;
            self.part.bytes = self.part.bytes.saturating_sub(extent.bytes);
        }
        for extent in new {
            catalog::insert(sql, extent)?;
            self.part.bytes += extent.bytes;
        }
        Ok(())
    }

    fn into_change(self) -> Change {
        Change {
            part: self.part,
            skip: self.skip,
            added: self.added,
        }
    }
}

/// The rows of one log that move from the head into a segment.
pub(super) struct MovedRows {
    pub(super) partition: TopicPartition,
    pub(super) part: i64,
    pub(super) rows: Vec<Arc<HeadRow>>,
}

pub(super) struct Transaction<'a> {
    pub(super) sql: &'a Connection,
    pub(super) shared: &'a Shared,
    logs: &'a Logs,
    /// The state that each log used by this transaction will have after the commit. The value is
    /// `None` for a deleted log.
    drafts: BTreeMap<TopicPartition, Option<Draft<'a>>>,
    pub(super) head: Head,
    /// Head rows with this id or a higher one are new in this transaction. They are not inserted
    /// until the transaction ends.
    first_new_id: i64,
    pub(super) next_part: i64,
    pub(super) truncates: bool,
}

impl<'a> Transaction<'a> {
    pub(super) fn new(
        sql: &'a Connection,
        shared: &'a Shared,
        logs: &'a Logs,
        head: Head,
        next_part: i64,
    ) -> Self {
        Self {
            sql,
            shared,
            logs,
            drafts: BTreeMap::new(),
            head,
            first_new_id: head.next_id,
            next_part,
            truncates: false,
        }
    }

    /// Removes a log's draft from the transaction and returns it, creating the draft if necessary.
    /// Returns `None` if the log does not exist. Unless an error occurs, the caller must hand the
    /// draft back with `put`, or all changes to the log are lost.
    pub(super) fn take(&mut self, partition: TopicPartition) -> Option<Draft<'a>> {
        if let Some(draft) = self.drafts.remove(&partition) {
            return draft;
        }

        let log = self.logs.get(&partition)?;
        Some(Draft {
            partition,
            part: log.part,
            old: &log.rows,
            skip: 0,
            added: Vec::new(),
        })
    }

    pub(super) fn put(&mut self, partition: TopicPartition, draft: Option<Draft<'a>>) {
        debug_assert!(
            !self.drafts.contains_key(&partition),
            "a draft is taken before it is put back"
        );
        debug_assert!(
            draft
                .as_ref()
                .is_none_or(|draft| draft.partition == partition),
            "a draft is put back under its own partition"
        );

        self.drafts.insert(partition, draft);
    }

    /// Applies `edit` to a log and saves the result. Does nothing if the log no longer has the id
    /// `part`, which means that it was deleted or reset. Returns whether the log was changed.
    pub(super) fn edit(
        &mut self,
        partition: TopicPartition,
        part: i64,
        edit: impl FnOnce(&mut Self, &mut Draft<'a>) -> Result<bool, StoreError>,
    ) -> Result<bool, StoreError> {
        let mut draft = self.take(partition);
        let mut is_edited = false;

        if let Some(draft) = draft.as_mut().filter(|draft| draft.part.id == part) {
            // Save the replica's producer state before the edit, which may remove head rows. Until
            // it is saved, the latest state can be recovered only from those rows.
            if draft.part.is_unsaved {
                draft.save(self.sql)?;
            }
            is_edited = edit(self, draft)?;
            if is_edited {
                draft.save(self.sql)?;
            }
        }

        self.put(partition, draft);
        Ok(is_edited)
    }

    /// Updates the row in the table `part` of each replica whose row is out of date. Covers the
    /// replicas that this transaction has touched, and those in `others`.
    pub(super) fn save_all(
        &mut self,
        others: impl Iterator<Item = TopicPartition>,
    ) -> rusqlite::Result<()> {
        // Create a draft for each log in `others`, so that the next loop includes it. `take`
        // creates the draft, and `put` stores it.
        for partition in others {
            let draft = self.take(partition);
            self.put(partition, draft);
        }

        for draft in self.drafts.values_mut().flatten() {
            if draft.part.is_unsaved {
                draft.save(self.sql)?;
            }
        }
        Ok(())
    }

    /// Deletes a row from the head table. Does nothing for a row that was added in this
    /// transaction, because such a row has not been inserted yet.
    pub(super) fn delete_row(&mut self, stored: &HeadRow) -> rusqlite::Result<()> {
        if stored.id < self.first_new_id {
            self.head.delete(self.sql, stored.dead())?;
        }
        Ok(())
    }

    /// Returns the rows that must be appended to segments so that the new batches of `topics` can
    /// bypass the head. In each log, the batches in segments must precede the batches in the head,
    /// so any older batches in the head are included.
    pub(super) fn rows_to_move(&self, topics: &BTreeSet<TopicId>) -> Vec<MovedRows> {
        let is_moved = |draft: &&Draft<'_>| {
            let newest = draft.added.last();
            topics.contains(&draft.partition.topic)
                && newest.is_some_and(|row| row.id >= self.first_new_id)
        };

        let drafts = self.drafts.values().flatten().filter(is_moved);
        let moved = drafts.map(|draft| MovedRows {
            partition: draft.partition,
            part: draft.part.id,
            rows: draft.rows().cloned().collect(),
        });
        moved.collect()
    }

    /// Replaces the head rows of the logs in `moved` with the extents to which they were appended.
    pub(super) fn bypass_head(
        &mut self,
        moved: &[MovedRows],
        appended: &Appended,
    ) -> Result<(), StoreError> {
        debug_assert_eq!(
            moved.len(),
            appended.extents.len(),
            "every moved log has a list of extents"
        );

        for (log, extents) in moved.iter().zip(&appended.extents) {
            self.edit(log.partition, log.part, |transaction, draft| {
                // Since the rows were copied, the rewriter may have moved the oldest ones out of
                // the head. After any other change, the copy is useless and the rows stay there.
                // A row and its copy share their data, so the address identifies them.
                let address = |stored: &Arc<HeadRow>| stored.row.data.as_ptr();
                let mut copied = log.rows.iter().rev().map(address);
                let mut current = draft.rows().rev().map(address);
                let is_unchanged = current.all(|row| copied.next() == Some(row));
                drop(current);
                if !is_unchanged {
                    return Ok(false);
                }

                let rows = draft.take_rows();
                for stored in &rows {
                    transaction.delete_row(stored)?;
                }
                let kept = covering(extents, rows.iter().map(|stored| &stored.row));
                draft.swap(transaction.sql, &[], &kept)?;
                Ok(true)
            })?;
        }

        for usage in &appended.usage {
            catalog::record(self.sql, usage)?;
        }
        Ok(())
    }

    /// Inserts the new head rows in id order, so that SQLite appends them to the table. If anything
    /// was written, also stores the file's digest (whole-file checksum). `has_written` reports
    /// writes other than these rows. Returns the changes to apply to the logs' in-memory state.
    pub(super) fn finish(
        &mut self,
        has_written: bool,
    ) -> rusqlite::Result<Vec<(TopicPartition, Option<Change>)>> {
        let drafts = std::mem::take(&mut self.drafts);

        let added_rows = drafts
            .values()
            .flatten()
            .flat_map(|draft| draft.added.iter().map(|row| (draft.part.id, row)));
        let mut new_rows: Vec<_> = added_rows
            .filter(|(_, row)| row.id >= self.first_new_id)
            .collect();
        new_rows.sort_unstable_by_key(|(_, row)| row.id);
        debug_assert!(
            new_rows.windows(2).all(|pair| pair[0].1.id < pair[1].1.id),
            "new head rows have distinct ids"
        );

        // The file's digest (whole-file checksum) is stored in the last new head row. If the
        // transaction wrote something but added no head rows, store the digest separately.
        for (index, (part, row)) in new_rows.iter().enumerate() {
            let is_last = index + 1 == new_rows.len();
            self.head.insert(self.sql, *part, row, is_last)?;
        }
        if new_rows.is_empty() && has_written {
            let other_tables = digest::tracked(self.sql)?;
            self.head.save_digest(self.sql, other_tables)?;
        }

        let changes = drafts
            .into_iter()
            .map(|(partition, draft)| (partition, draft.map(Draft::into_change)));
        Ok(changes.collect())
    }
}
