//! The entries of an index of [`Kind::History`](super::Kind), which lists all records of each key.
//! [`pubsub_core::search::windows`] defines their layout.

use super::file::{SavedLog, find_row, write_log};
use super::{KeyIndex, Mark};
use crate::store::error::StoreError;
use pubsub_core::ids::{Offset, TopicPartition};
use pubsub_core::lookup::Progress;
use pubsub_core::partition::ReplicaWrite;
use pubsub_core::search::Knowledge;
use pubsub_core::search::windows::{Posting, bucket_key, bucket_of, decode, encode, window_of};
use pubsub_core::search::written::Written;
use rusqlite::Connection;
use std::collections::BTreeSet;
use std::sync::{MutexGuard, PoisonError};

impl KeyIndex {
    pub(super) fn written(&self) -> MutexGuard<'_, Written> {
        self.written.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(in crate::store) fn note_writes(&self, writes: &[ReplicaWrite]) {
        let mut written = self.written();
        for write in writes {
            if write.delete || write.truncate_to.is_some() || write.reset_to.is_some() {
                written.forget(write.partition);
            }
            written.append(write.partition, &write.batches);
        }
    }

    /// Advances an index toward `end` without reading the log. Returns whether it could.
    pub(in crate::store) async fn add_written(
        &self,
        partition: TopicPartition,
        id: i64,
        end: Offset,
    ) -> bool {
        let mut state = self.state.lock().await;
        let Some(log) = state.log(partition, id) else {
            return false;
        };
        let mut written = self.written();
        written.watch(partition, self.short_hasher(partition.topic));
        let Some((postings, progress)) = written.take(partition, log.mark.progress, end) else {
            return false;
        };

        log.mark.progress = progress;
        log.postings.extend(&postings);
        state.unsaved += postings.len();
        true
    }

    /// Returns the offsets that may have one of `hashes`, in the indexed part of the window around
    /// `offset`. Returns `None` if the index does not cover `offset`, or cannot be used now.
    pub(in crate::store) async fn candidates(
        &self,
        partition: TopicPartition,
        id: i64,
        hashes: &BTreeSet<u32>,
        offset: Offset,
    ) -> Option<Knowledge> {
        let mut window = window_of(offset);
        let mut found = BTreeSet::new();
        let mut note = |posting: Posting| {
            if hashes.contains(&posting.hash) {
                found.insert(posting.offset);
            }
        };

        // Memory comes first, because a concurrent save moves postings from there to the file.
        let saved_end = {
            let mut state = self.state.lock().await;
            let log = state.log(partition, id)?;
            window.end = window.end.min(log.mark.progress.stable_end);
            if !window.contains(&offset) {
                return None;
            }

            let [first, end] = [window.start, window.end]
                .map(|offset| log.postings.partition_point(|it| it.offset < offset));
            log.postings[first..end].iter().copied().for_each(&mut note);
            log.saved.map_or(0, |saved| saved.stable_end)
        };

        let start = window.start;
        if start < saved_end {
            let buckets = BTreeSet::from_iter(hashes.iter().copied().map(bucket_of));
            let read = self.file.read_if_verified(move |sql| {
                let read = |bucket| read_bucket(sql, id, &bucket_key(start, bucket));
                buckets.into_iter().map(read).collect()
            });
            let buckets: Vec<Vec<u8>> = read.await?;
            let postings = buckets.iter().flat_map(|bucket| decode(start, bucket));
            postings.filter(|it| it.offset < window.end).for_each(note);
        }

        // The buckets of a discarded index may have been deleted during the read.
        self.mark(partition, id).await?;
        Some(Knowledge::Candidates(window, found))
    }

    pub(super) async fn save_postings(&self, partition: TopicPartition) -> Result<(), StoreError> {
        let (mark, postings) = match self.state.lock().await.changed(partition) {
            Some(log) => (log.mark, log.postings.clone()),
            None => return Ok(()),
        };
        self.file.create().await?;

        for some in postings.chunk_by(|a, b| window_of(a.offset) == window_of(b.offset)) {
            let end = window_of(some[0].offset).end.min(mark.progress.stable_end);
            self.save_window(partition, mark, some.to_vec(), end)
                .await?;
        }
        // The newest records may have no keys.
        let end = mark.progress.stable_end;
        self.save_window(partition, mark, Vec::new(), end).await
    }

    /// Moves the oldest postings to the file. They are all that are left below `end`.
    async fn save_window(
        &self,
        partition: TopicPartition,
        Mark {
            id, part, progress, ..
        }: Mark,
        postings: Vec<Posting>,
        end: Offset,
    ) -> Result<(), StoreError> {
        let count = postings.len();
        let progress = Progress {
            stable_end: end,
            ..progress
        };
        let written = self.file.write(move |sql| {
            write_log(
                sql,
                SavedLog {
                    id,
                    partition,
                    part,
                    progress,
                },
            )?;
            let mut replace = sql.prepare_cached(
                "INSERT OR REPLACE INTO entry VALUES (?1, ?2, ?3, checksum(?1, ?2, ?3))",
            )?;
            for (bucket, added) in encode(&postings) {
                let key = bucket_key(window_of(postings[0].offset).start, bucket);
                replace.execute((id, key, [read_bucket(sql, id, &key)?, added].concat()))?;
            }
            Ok(())
        });
        written.await?;

        let mut state = self.state.lock().await;
        if let Some(log) = state.log(partition, id) {
            log.postings = log.postings.split_off(count);
            log.saved = Some(progress);
            state.unsaved -= count;
        }
        Ok(())
    }
}

fn read_bucket(sql: &Connection, id: i64, key: &[u8]) -> rusqlite::Result<Vec<u8>> {
    find_row(sql, id, key, |row| row.get(2)).map(Option::unwrap_or_default)
}
