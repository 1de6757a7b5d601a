//! Checking which broker a volume belongs to, and whether its files belong together.

use super::error::{self, OpenError};
use super::meta::Copies;
use super::numbers::integer;
use super::schema;
use super::volume::Paths;
use pubsub_core::control::Hard;
use pubsub_core::ids::{At, BrokerId, ControllerEpoch, StorageId};
use rusqlite::{Connection, OptionalExtension};
use uuid::Uuid;

/// Reads the volume's identity, or initializes a new volume. Also returns the boot count that was
/// last stored in the records file, `pubsub.sqlite`.
///
/// Both the election state and the records file store the identity and the boot count. Comparing
/// them detects a lost or outdated records file. Without this check, the cluster would assume that
/// the broker still has all its records.
pub(super) fn identify(
    paths: &Paths,
    records: &Connection,
    meta: &Copies,
    broker_id: BrokerId,
) -> Result<(Hard, Option<i64>), OpenError> {
    let failed = |source| OpenError::sqlite(&paths.records, source);
    let torn = || OpenError::Torn {
        meta: paths.meta.clone(),
        records: paths.records.clone(),
    };
    let volume = stored(records)
        .map_err(failed)?
        .map(|(storage_id, _)| storage_id);
    if let Some((hard, known)) = meta.newest(volume) {
        if hard.broker_id != broker_id {
            let found = hard.broker_id;
            return Err(OpenError::ForeignBroker {
                path: paths.dir.clone(),
                found,
                expected: broker_id,
            });
        }
        let boot = compare(paths, records, &hard, known)?;
        return Ok((hard, boot));
    }
    // No election state was found, so the volume should be new. An interrupted initialization may
    // have left an empty `pubsub.sqlite`, which can be reused. If that file contains replicas, the
    // volume is inconsistent.
    let used: bool = records
        .query_row("SELECT EXISTS(SELECT 1 FROM part)", [], |row| row.get(0))
        .map_err(failed)?;
    if used {
        return Err(torn());
    }
    let storage_id = StorageId(Uuid::new_v4());
    records
        .execute(
            "INSERT OR REPLACE INTO volume(one, storage_id) VALUES (1, ?1)",
            [storage_id.0.as_bytes()],
        )
        .map_err(failed)?;
    if schema::has_checksums(records).map_err(failed)? {
        schema::checksums::reset_digest(records).map_err(failed)?;
    }
    let hard = Hard {
        cluster_id: None,
        broker_id,
        storage_id,
        boot: 0,
        epoch: ControllerEpoch(0),
        voted_for: None,
        accepted: None,
        committed: At::default(),
    };
    Ok((hard, None))
}

/// Checks that `pubsub.sqlite` matches the election state `hard`. `known` is the boot count that
/// the election state expects the file to have. Returns the file's actual boot count.
pub(super) fn compare(
    paths: &Paths,
    records: &Connection,
    hard: &Hard,
    known: Option<i64>,
) -> Result<Option<i64>, OpenError> {
    let stored = stored(records).map_err(|source| OpenError::sqlite(&paths.records, source))?;
    let meta = paths.meta.clone();
    let records = paths.records.clone();
    let Some((_, boot)) = stored.filter(|(storage_id, _)| *storage_id == hard.storage_id) else {
        return Err(OpenError::Torn { meta, records });
    };

    // Startup increments the boot count in the records file first, and then in the election state.
    // If a startup was interrupted between the two steps, the records file's count is one higher,
    // which is also valid.
    if known.is_some() && boot != known && boot != Some(integer(hard.boot + 1)) {
        return Err(OpenError::OtherTimes { meta, records });
    }
    Ok(boot)
}

/// Reads the volume's id from `pubsub.sqlite`, without verifying that file.
pub(super) fn peek_storage_id(paths: &Paths) -> Option<StorageId> {
    let records = schema::open_reader(&paths.records).ok()?;
    Some(stored(&records).ok()??.0)
}

fn stored(records: &Connection) -> rusqlite::Result<Option<(StorageId, Option<i64>)>> {
    let read =
        |row: &rusqlite::Row<'_>| Ok((StorageId(Uuid::from_bytes(row.get(0)?)), row.get(1)?));
    records
        .query_row("SELECT storage_id, boot FROM volume", [], read)
        .optional()
}

/// Stores this startup's boot count in the records file, and syncs it. Returns the count that the
/// file has afterwards.
///
/// If the disk is full, the file keeps its previous count, and that count is returned. This is not
/// an error, because a broker must be able to start on a full disk.
pub(super) fn count_start(
    paths: &Paths,
    records: &Connection,
    boot: i64,
    before: Option<i64>,
) -> Result<Option<i64>, OpenError> {
    match records.execute("UPDATE volume SET boot = ?1", [boot]) {
        Ok(_) => Ok(Some(boot)),
        Err(error) if error::is_full(&error) => Ok(before),
        Err(source) => Err(OpenError::sqlite(&paths.records, source)),
    }
}
