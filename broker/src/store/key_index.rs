//! The key indexes. For each replica, an index maps each key to the offset of its newest record, or
//! to those of all its records; see [`Kind`].
//!
//! The index is built by reading the logs, and is not updated as part of a commit. New entries
//! collect in memory, and one background task saves them in sorted order. A lookup never waits for
//! that task. If the end of the log is not indexed yet, the lookup indexes those records.

mod file;
mod history;
mod upkeep;

use super::error::StoreError;
use super::seal::{StorageKey, index_hasher};
use super::volume::Paths;
pub(crate) use file::Kind;
pub(super) use file::verify;
use file::{Hash, IndexFile, SavedLog};
use hmac::{Hmac, Mac};
use pubsub_core::ids::{Offset, StorageId, TopicId, TopicPartition};
use pubsub_core::limits::KEY_INDEX_UNSAVED_MAX;
use pubsub_core::lookup::{Entry, Progress};
use pubsub_core::partition::ReplicaView;
use pubsub_core::record::Batch;
use pubsub_core::search::KeyHasher;
use pubsub_core::search::windows::Posting;
use pubsub_core::search::written::Written;
use sha2::Sha256;
use std::collections::{BTreeMap, HashMap};
use tokio::sync::Mutex;

/// An index that is at most this many offsets behind its log may use up to twice the usual memory
/// limit for unsaved entries. An index that is further behind, for example during a rebuild, must
/// stop at the usual limit.
const NEAR_OFFSETS: u64 = 10_000;

/// The key indexes of all replicas on one volume.
pub(crate) struct KeyIndex {
    hasher: Hmac<Sha256>,
    file: IndexFile,
    state: Mutex<State>,
    written: std::sync::Mutex<Written>,
}

#[derive(Default)]
struct State {
    logs: HashMap<TopicPartition, Log>,
    last_id: i64,
    /// The number of index entries that are in memory and not yet saved to the index file, across
    /// all replicas.
    unsaved: usize,
    /// The ids of discarded replica indexes, whose entries may still have to be deleted from the
    /// file.
    discarded: Vec<i64>,
}

/// The index of one replica.
#[derive(Default)]
struct Log {
    mark: Mark,
    /// How far the log has been indexed in the index file. `None` if nothing of this index has been
    /// saved yet.
    saved: Option<Progress>,
    unsaved: BTreeMap<Hash, Entry>,
    /// The unsaved entries of a history, in the order of their offsets.
    postings: Vec<Posting>,
    /// The value of the store's truncation counter when this index was last verified against the
    /// log. If the counter has changed since, the index must be verified again.
    verified: Option<u64>,
    /// If set, compaction has removed the log's tombstones below this offset, but their entries
    /// have yet to be deleted from the index file.
    tombstones_end: Option<Offset>,
    /// The index file has no entries of this replica below this offset.
    swept_start: Offset,
}

/// The state of a replica's index at one moment.
#[derive(Clone, Copy, Default)]
pub(super) struct Mark {
    /// The index's id. An index that is rebuilt gets a new id.
    pub(super) id: i64,
    /// The id that the store uses for the replica's log. It changes if the log is deleted and
    /// recreated.
    pub(super) part: i64,
    pub(super) progress: Progress,
    /// The number of compactions of this log that have begun. A lookup compares the values before
    /// and after its search to detect a concurrent compaction.
    pub(super) compactions: u64,
}

impl KeyIndex {
    /// Opens the index file, if it exists. A file that cannot be used is deleted. This call blocks
    /// the thread on disk access.
    pub(super) fn open(
        paths: &Paths,
        kind: Kind,
        storage_id: StorageId,
        key: Option<&StorageKey>,
    ) -> Self {
        let hasher = index_hasher(key, storage_id);
        let (file, saved) = IndexFile::open(paths, kind, hash(&hasher, &[kind.format()]));
        let mut state = State::default();
        for SavedLog {
            id,
            partition,
            part,
            progress,
        } in saved
        {
            state.discard(partition);
            let mark = Mark {
                id,
                part,
                progress,
                compactions: 0,
            };
            state.logs.insert(
                partition,
                Log {
                    mark,
                    saved: Some(progress),
                    ..Log::default()
                },
            );
            state.last_id = id;
        }
        Self {
            hasher,
            file,
            state: Mutex::new(state),
            written: std::sync::Mutex::default(),
        }
    }

    /// Returns the total size of the index file and its write-ahead log, in bytes.
    pub(crate) fn file_bytes(&self) -> u64 {
        self.file.bytes()
    }

    /// Reads the whole file. If it is corrupt, all indexes are rebuilt.
    pub(crate) async fn scrub(&self) {
        // The error is ignored, because `IndexFile` logs and records it.
        let _ = self.file.scrub().await;
    }

    /// Counts a compaction in [`Mark::compactions`], so that concurrent lookups can detect it. Must
    /// be called after the compaction has chosen its range and before it removes anything.
    pub(crate) async fn begin_compaction(&self, partition: TopicPartition) {
        if let Some(log) = self.state.lock().await.logs.get_mut(&partition) {
            log.mark.compactions += 1;
        }
    }

    /// Records that compaction has removed all tombstones below `end`.
    pub(crate) async fn forget_tombstones(&self, partition: TopicPartition, end: Offset) {
        if let Some(log) = self.state.lock().await.logs.get_mut(&partition) {
            log.tombstones_end = Some(end);
        }
    }

    /// Returns the state of a replica's index, and creates the index if the log has none. Also
    /// returns whether the index is known to match the log. `truncations` is the current value of
    /// the store's truncation counter. An existing index is known to match if it was last verified
    /// at that value.
    pub(super) async fn begin(
        &self,
        partition: TopicPartition,
        part: i64,
        truncations: u64,
    ) -> (Mark, bool) {
        let mut state = self.state.lock().await;
        if let Some(log) = state
            .logs
            .get(&partition)
            .filter(|log| log.mark.part == part)
        {
            return (log.mark, log.verified == Some(truncations));
        }
        state.discard(partition);
        state.last_id += 1;
        let mark = Mark {
            id: state.last_id,
            part,
            ..Mark::default()
        };
        state.logs.insert(
            partition,
            Log {
                mark,
                verified: Some(truncations),
                ..Log::default()
            },
        );
        (mark, true)
    }

    pub(super) async fn has(&self, partition: TopicPartition) -> bool {
        self.state.lock().await.logs.contains_key(&partition)
    }

    pub(super) async fn set_verified(&self, partition: TopicPartition, id: i64, truncations: u64) {
        if let Some(log) = self.state.lock().await.log(partition, id) {
            log.verified = Some(truncations);
        }
    }

    /// Discards an index, so that it is rebuilt.
    pub(super) async fn discard(&self, partition: TopicPartition, id: i64) {
        let mut state = self.state.lock().await;
        if state.log(partition, id).is_some() {
            state.discard(partition);
        }
    }

    /// Returns the current state of an index, unless it was discarded.
    pub(super) async fn mark(&self, partition: TopicPartition, id: i64) -> Option<Mark> {
        self.state
            .lock()
            .await
            .log(partition, id)
            .map(|log| log.mark)
    }

    /// Returns whether an index that is `lag` offsets behind its log may add more entries in
    /// memory. If not, the index must wait until unsaved entries have been written to the index
    /// file.
    pub(super) async fn has_memory(&self, lag: u64) -> bool {
        let most = if lag <= NEAR_OFFSETS {
            2 * KEY_INDEX_UNSAVED_MAX
        } else {
            KEY_INDEX_UNSAVED_MAX
        };
        self.state.lock().await.unsaved < most
    }

    /// Adds `batches` to a replica's index. `from` is the state of the index when the batches were
    /// read. Does nothing if another caller has advanced the index since. This call blocks the
    /// thread.
    pub(super) fn add(
        &self,
        partition: TopicPartition,
        from: Mark,
        view: &ReplicaView,
        batches: &[Batch],
    ) -> Result<(), StoreError> {
        let mut progress = from.progress;
        let mut entries = Vec::new();
        let mut postings = Vec::new();
        let hasher = self.short_hasher(partition.topic);
        for batch in batches.chunks(1) {
            let unread = progress.unread(view).unwrap_or_default();
            let read = progress.read(view, batch, |key, entry| match self.file.kind {
                Kind::Newest => entries.push((self.hash(partition.topic, key), entry)),
                Kind::History if unread.contains(&entry.offset) => postings.push(Posting {
                    offset: entry.offset,
                    hash: hasher.hash(key),
                }),
                Kind::History => {}
            });
            let base_offset = batch[0].base_offset();
            read.map_err(|error| StoreError::Corrupt {
                partition,
                base_offset,
                detail: error.to_string(),
            })?;
        }
        let mut state = self.state.blocking_lock();
        let Some(log) = state
            .log(partition, from.id)
            .filter(|log| log.mark.progress == from.progress)
        else {
            return Ok(());
        };
        let before = log.unsaved.len();
        for (hash, entry) in entries {
            let known = log.unsaved.entry(hash).or_insert(entry);
            *known = entry.max(*known);
        }
        log.mark.progress = progress;
        let added = log.unsaved.len() - before + postings.len();
        log.postings.extend(postings);
        state.unsaved += added;
        Ok(())
    }

    /// Returns the entry of a key. The result is invalid if the index is discarded during the call,
    /// so the caller must check for that afterwards.
    pub(super) async fn entry(
        &self,
        partition: TopicPartition,
        id: i64,
        key: &[u8],
    ) -> Result<Option<Entry>, StoreError> {
        let hash = self.hash(partition.topic, key);
        // Check the entries in memory before the file. A concurrent save moves entries from memory
        // to the file, so checking in the opposite order could miss an entry.
        let (unsaved, has_saved) = match self.state.lock().await.log(partition, id) {
            Some(log) => (log.unsaved.get(&hash).copied(), log.saved.is_some()),
            None => (None, false),
        };
        let saved = if has_saved {
            self.file.entry(id, hash).await?
        } else {
            None
        };
        Ok(unsaved.max(saved))
    }

    /// Returns the hasher with which searches select a topic's batches.
    pub(super) fn short_hasher(&self, topic: TopicId) -> KeyHasher {
        KeyHasher::new(&hash(&self.hasher, &[b"search", topic.0.as_bytes()]))
    }

    /// Hashes a record's key together with its topic id, so that the file does not show which
    /// topics share a key.
    fn hash(&self, topic: TopicId, key: &[u8]) -> Hash {
        hash(&self.hasher, &[topic.0.as_bytes(), key])
    }
}

impl State {
    fn log(&mut self, partition: TopicPartition, id: i64) -> Option<&mut Log> {
        self.logs
            .get_mut(&partition)
            .filter(|log| log.mark.id == id)
    }

    /// Returns a replica's index if it has progress to save.
    fn changed(&self, partition: TopicPartition) -> Option<&Log> {
        let log = self.logs.get(&partition)?;
        (log.saved.unwrap_or_default() != log.mark.progress).then_some(log)
    }

    fn discard(&mut self, partition: TopicPartition) {
        if let Some(log) = self.logs.remove(&partition) {
            self.unsaved -= log.unsaved.len() + log.postings.len();
            self.discarded.push(log.mark.id);
        }
    }
}

fn hash(hasher: &Hmac<Sha256>, parts: &[&[u8]]) -> Hash {
    let mut mac = hasher.clone();
    parts.iter().for_each(|part| mac.update(part));
    let sum: [u8; 32] = mac.finalize().into_bytes().into();
    *sum.first_chunk().expect("half of the digest")
}
