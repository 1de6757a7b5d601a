//! The steps of opening a volume, in order.

use super::committer::Committer;
use super::key_index::{KeyIndex, Kind};
use super::numbers::integer;
use super::reader::Readers;
use super::segment::Segments;
use super::startup::{self, Launch};
use super::tuning::Tuning;
use super::volume::{self, Paths, Space, VolumeLock};
use super::{EventLog, MetaStore, OpenError, Opened, Store, StoreConfig};
use super::{error, identity, meta, migrate, quarantine, recover, schema};
use pubsub_core::limits::STORE_READERS;
use std::sync::Arc;
use tokio::sync::Semaphore;

/// Opens a volume: locks it for this process, initializes it if it is new, and verifies it. Then
/// increments and syncs the boot count. This call blocks the thread on disk access.
///
/// The lock is held until [`MetaStore`] is dropped and the writer thread has exited.
///
/// # Errors
/// See [`OpenError`]. Each message describes the remedy.
pub fn open(config: StoreConfig) -> Result<Opened, OpenError> {
    open_tuned(config, Tuning::from_environment())
}

pub(super) fn open_tuned(config: StoreConfig, tuning: Tuning) -> Result<Opened, OpenError> {
    schema::check_sqlite()?;
    let paths = Paths::new(&config.dir);
    let lock = Arc::new(volume::take(&paths)?);
    match open_locked(&config, tuning, Arc::clone(&lock)) {
        // If the disk is full, delete the ballast file, which exists only to reserve disk space,
        // and retry. Starting needs a little disk space, and the broker cannot free space by
        // deleting records until it has started.
        Err(OpenError::Sqlite { source, .. })
            if error::is_full(&source) && volume::drop_ballast(&paths) =>
        {
            open_locked(&config, tuning, lock)
        }
        opened => opened,
    }
}

fn open_locked(
    config: &StoreConfig,
    tuning: Tuning,
    lock: Arc<VolumeLock>,
) -> Result<Opened, OpenError> {
    let paths = Paths::new(&config.dir);
    quarantine::resume(&paths)?;
    migrate::resume(&paths)?;
    let mut records = schema::open_writer(&paths.records, &schema::RECORDS)?;
    let meta = meta::Copies::open(&paths)?;
    let (hard, counted) = identity::identify(&paths, &records, &meta, config.broker_id)?;
    // Sync the directory explicitly. SQLite also syncs it after creating a write-ahead log, but
    // ignores a failure of that sync. If the log's directory entry were not durable, a crash during
    // a checkpoint could leave the database file partly written.
    let sync_directory =
        || volume::sync_directory(&paths.dir).map_err(volume::io("sync", &paths.dir));
    sync_directory()?;
    if schema::is_unsegmented(&records)
        .map_err(|source| OpenError::sqlite(&paths.records, source))?
    {
        records = migrate::to_segments(&paths, records)?;
    }
    sync_directory()?;
    let segments = Segments::new(paths.clone(), hard.storage_id);
    let (shared, found) = startup::load(
        &records,
        segments,
        (config.key.as_ref(), &config.keys_old),
        tuning,
        config.vacuum,
    )?;
    let counted = identity::count_start(&paths, &records, integer(hard.boot + 1), counted)?;
    let replicas = recover::replicas(&shared, &records)
        .map_err(|source| OpenError::sqlite(&paths.records, source))?;
    let shared = Arc::new(shared);
    let readers = Readers::open(Arc::clone(&shared))?;
    // The key index hashes record keys with a storage key (the key for encryption at rest). If only
    // old storage keys are configured, use one of them. Existing records are still encrypted, so
    // the index must not reveal their keys.
    let index_key = config.key.as_ref().or(config.keys_old.first());
    let [key_index, key_history] =
        Kind::ALL.map(|kind| Arc::new(KeyIndex::open(&paths, kind, hard.storage_id, index_key)));
    let meta = MetaStore::start(meta, paths.clone(), hard, counted, Arc::clone(&lock))?;
    let events = EventLog::open(&paths.meta, meta.hard().storage_id)?;
    sync_directory()?;

    let space = Arc::new(Space::new(&paths, config.free_bytes_min));
    let launch = Launch {
        committer: Committer::new(records, Arc::clone(&shared), Arc::clone(&space), found),
        shared: Arc::clone(&shared),
        space: Arc::clone(&space),
        vacuum: config.vacuum,
        lock,
    };
    let background = Arc::new(Semaphore::new(STORE_READERS - 1));
    let store = Store {
        threads: launch.start()?,
        readers,
        background,
        shared,
        space,
        key_index,
        key_history,
        searches: Arc::default(),
    };
    store.measure_quarantine();
    Ok(Opened {
        hard: meta.hard().clone(),
        meta,
        store,
        events,
        replicas,
    })
}
