//! Reads and writes one of the two files that store the election state. `meta.sqlite` and
//! `meta-copy.sqlite` each hold a complete copy of that state.

use crate::store::checkpoint::LogKeeper;
use crate::store::numbers::{signed, unsigned};
use crate::store::schema::checksums::META_TABLES;
use crate::store::volume::Paths;
use crate::store::{OpenError, StoreError, digest, metadata, schema};
use pubsub_core::control::Hard;
use pubsub_core::ids::{At, BrokerId, ClusterId, ControllerEpoch, StorageId, Voter};
use rusqlite::{Connection, OptionalExtension, params};
use std::path::Path;
use uuid::Uuid;

/// The contents of one of the two files that store the election state.
#[derive(Clone)]
pub(super) struct State {
    pub(super) hard: Hard,
    /// A copy of the boot count, which is the number of broker starts on this volume. The copy was
    /// taken from `pubsub.sqlite` when that database was last opened. `None` if the count is
    /// unknown.
    pub(super) counted: Option<i64>,
    /// How often the state has been written since the broker's latest start, which `hard.boot`
    /// counts. Used to decide which of the two files has the newer state.
    pub(super) generation: i64,
}

pub(super) struct MetaFile {
    pub(super) connection: Connection,
    pub(super) log: LogKeeper,
    /// The state that this file currently stores. `None` if the file is new.
    pub(super) state: Option<State>,
}

impl MetaFile {
    /// Opens or creates one of the two files that store the election state, and verifies the whole
    /// file.
    pub(super) fn open(path: &Path) -> Result<Self, OpenError> {
        let connection = schema::open_writer(path, &schema::META)?;
        let (state, digest) = read_verified(&connection, path)?;
        digest::track(&connection, META_TABLES, digest)
            .map_err(|source| OpenError::sqlite(path, source))?;
        Ok(Self {
            connection,
            log: LogKeeper::of_promises(),
            state,
        })
    }

    /// Writes the parts of the state that changed, and syncs them.
    pub(super) fn write(&mut self, state: &State) -> Result<(), StoreError> {
        let transaction = self.connection.transaction()?;
        let before = self
            .state
            .as_ref()
            .and_then(|old| old.hard.accepted.as_deref());
        if self
            .state
            .as_ref()
            .is_none_or(|old| old.hard.boot != state.hard.boot)
        {
            before.map_or(Ok(()), |image| metadata::split(&transaction, image))?;
            transaction.execute(
                "INSERT OR REPLACE INTO records_file(one, boot) VALUES (1, ?1)",
                [state.counted],
            )?;
        }
        if let Some(image) = &state.hard.accepted
            && before.is_none_or(|old| (old.at, old.hash) != (image.at, image.hash))
        {
            metadata::write(&transaction, before, image)?;
        }
        write_volume(&transaction, &state.hard)?;

        transaction
            .prepare_cached("UPDATE last_write SET generation = ?1, digest = ?2")?
            .execute([
                state.generation,
                digest::tracked(&transaction)? ^ state.generation,
            ])?;
        transaction.commit()?;
        self.state = Some(state.clone());
        Ok(())
    }
}

/// Verifies one of the two files that store the election state, without changing it. Returns the
/// same values as [`super::Copies::newest`]: the election state, and the number of broker starts
/// that `pubsub.sqlite` recorded when that state was written.
pub(in crate::store) fn verify(path: &Path) -> Result<Option<(Hard, Option<i64>)>, OpenError> {
    let (state, _) = read_verified(&schema::open_reader(path)?, path)?;
    Ok(state.map(|state| (state.hard, state.counted)))
}

/// Reads the election state of the volume in `dir`. The volume is not locked, migrated or verified,
/// so the result is only a hint. Returns `None` if the volume is new or unreadable. This call
/// blocks the thread on disk access.
pub(crate) fn peek_election_state(dir: &Path) -> Option<Hard> {
    let path = Paths::new(dir).meta;
    let connection = schema::open_reader(&path).ok()?;
    read_hard(&connection, &path).ok()?
}

/// Reads and verifies one of the two files that store the election state. Returns the state, and
/// the digest (combined checksum) of the file's tables.
fn read_verified(connection: &Connection, path: &Path) -> Result<(Option<State>, i64), OpenError> {
    let failed = |source| OpenError::sqlite(path, source);
    let sql = connection.unchecked_transaction().map_err(failed)?;
    digest::verify_pages(&sql).map_err(failed)?;

    let (generation, stored): (i64, i64) = sql
        .query_row("SELECT generation, digest FROM last_write", [], |row| {
            row.try_into()
        })
        .map_err(failed)?;
    let computed = digest::compute(&sql, META_TABLES).map_err(failed)?;
    digest::verify(computed ^ generation, stored).map_err(failed)?;

    let counted = read_counted(&sql, path)?;
    Ok((
        read_hard(&sql, path)?.map(|hard| State {
            hard,
            counted,
            generation,
        }),
        computed,
    ))
}

fn write_volume(connection: &Connection, hard: &Hard) -> Result<(), StoreError> {
    connection
        .prepare_cached(
            "INSERT OR REPLACE INTO volume(one, cluster_id, broker_id, storage_id, boot, epoch, voted_for,
                 voted_storage, committed_epoch, committed_version) VALUES (1, ?1, ?2, ?3, ?4, ?5, ?6, ?7, ?8, ?9)",
        )?
        .execute(params![
            hard.cluster_id.map(|id| id.0.into_bytes()),
            hard.broker_id.0,
            hard.storage_id.0.as_bytes(),
            signed(hard.boot)?,
            signed(hard.epoch.0)?,
            hard.voted_for.map(|to| to.id.0),
            hard.voted_for.map(|to| to.storage_id.0.into_bytes()),
            signed(hard.committed.epoch.0)?,
            signed(hard.committed.version)?,
        ])?;
    Ok(())
}

/// Reads this file's copy of the boot count, which is the number of broker starts on this volume.
/// The copy was taken from `pubsub.sqlite` when that database was last opened. Returns `None` if
/// the count is unknown.
fn read_counted(connection: &Connection, path: &Path) -> Result<Option<i64>, OpenError> {
    let read = connection
        .query_row("SELECT boot FROM records_file", [], |row| row.get(0))
        .optional();
    Ok(read
        .map_err(|source| OpenError::sqlite(path, source))?
        .flatten())
}

/// Reads the election state; `None` if the volume was never initialized.
///
/// # Errors
/// [`OpenError::Meta`] if the image is corrupt, or an SQLite error.
fn read_hard(connection: &Connection, path: &Path) -> Result<Option<Hard>, OpenError> {
    let failed = |source| OpenError::sqlite(path, source);
    let hard = connection
        .query_row(
            "SELECT cluster_id, broker_id, storage_id, boot, epoch, voted_for, committed_epoch, committed_version,
                    voted_storage
             FROM volume",
            [],
            |row| {
                let version = unsigned(row, 7)?;
                let volume = row.get::<_, Option<[u8; 16]>>(8)?.map_or(Uuid::nil(), Uuid::from_bytes);
                let voter = |id| Voter { id: BrokerId(id), storage_id: StorageId(volume) };
                Ok(Hard {
                    cluster_id: row.get::<_, Option<[u8; 16]>>(0)?.map(|id| ClusterId(Uuid::from_bytes(id))),
                    broker_id: BrokerId(row.get(1)?),
                    storage_id: StorageId(Uuid::from_bytes(row.get(2)?)),
                    boot: unsigned(row, 3)?,
                    epoch: ControllerEpoch(unsigned(row, 4)?),
                    voted_for: row.get::<_, Option<u32>>(5)?.map(voter),
                    accepted: None,
                    committed: At { epoch: ControllerEpoch(unsigned(row, 6)?), version },
                })
            },
        )
        .optional()
        .map_err(failed)?;
    let Some(mut hard) = hard else {
        return Ok(None);
    };
    hard.accepted = metadata::read(connection, path)?;
    Ok(Some(hard))
}
