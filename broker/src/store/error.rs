//! Why a volume could not be opened, and why an open one could not do something.

use super::key_id::KeyIds;
use pubsub_core::ids::{BrokerId, Offset, TopicPartition};
use rusqlite::ErrorCode;
use std::path::{Path, PathBuf};

/// Why the store could not do something.
#[derive(Debug, thiserror::Error)]
pub enum StoreError {
    /// SQLite's own error. From a write it is fatal: the process must stop, and nothing of the write may be answered for.
    #[error("sqlite failed")]
    Sqlite(#[from] rusqlite::Error),
    /// A stored batch is not what was written: it is never served. Another replica holds it.
    #[error("the batch at {base_offset} of {partition} is corrupt: {detail}")]
    Corrupt {
        /// Where.
        partition: TopicPartition,
        /// Its first offset.
        base_offset: Offset,
        /// What does not fit.
        detail: String,
    },
    /// `pubsub.sqlite` is not what was written. Fatal; the next start decides whether the volume can be replaced.
    #[error("pubsub.sqlite is corrupt: {detail}")]
    CorruptCatalog {
        /// What does not fit.
        detail: String,
    },
    /// A segment that was being appended to is corrupt. It is closed, so that the next attempt uses a new one.
    #[error("segment {0} is corrupt")]
    CorruptSegment(i64, #[source] rusqlite::Error),
    /// No such replica is stored here.
    #[error("no replica of {partition} is stored here")]
    UnknownPartition {
        /// As asked for.
        partition: TopicPartition,
    },
    /// A write contradicts what is stored. Nothing of it was done; fatal, because memory and disk disagree.
    #[error("a write to {partition} conflicts with the stored log: {detail}")]
    Misfit {
        /// Where.
        partition: TopicPartition,
        /// What does not fit.
        detail: String,
    },
    /// The disk stayed full for longer than the store waits. Fatal; nothing of the write was done.
    #[error("the disk is full")]
    DiskFull,
    /// A promise would be taken back (E2): the machine and the disk disagree. Nothing was written; fatal.
    #[error("the write would revert election state: {detail}")]
    Regress {
        /// Which.
        detail: String,
    },
    /// An image could not be turned into bytes. Nothing was written.
    #[error("the metadata image could not be encoded")]
    Image(#[source] serde_json::Error),
    /// The writer's thread panicked; its message is on standard error. Fatal.
    #[error("the store's writer panicked")]
    Panicked,
    /// The writer did not end in time. What was answered for is on disk.
    #[error("the store did not close in time")]
    Timeout,
    /// The store was closed, or its writer stopped because of an earlier error.
    #[error("the store is closed")]
    Closed,
}

impl StoreError {
    /// Returns whether the store may go on: there was no space, another program had the file, or another segment can be used.
    pub fn is_passing(&self) -> bool {
        match self {
            Self::DiskFull | Self::CorruptSegment(..) => true,
            Self::Sqlite(error) => is_passing(error),
            _ => false,
        }
    }

    /// Returns whether there was no disk space.
    pub(super) fn is_full(&self) -> bool {
        matches!(self, Self::DiskFull) || matches!(self, Self::Sqlite(error) if is_full(error))
    }

    /// Returns whether something that is stored can't be read as it was written. Another replica may be whole.
    pub(crate) fn is_damage(&self) -> bool {
        match self {
            Self::Corrupt { .. } => true,
            Self::Sqlite(error) => Self::is_damage_of_file(error),
            _ => false,
        }
    }

    /// The same of SQLite's own errors, for reads.
    pub(crate) fn is_damage_of_file(error: &rusqlite::Error) -> bool {
        let code = error.sqlite_error_code();
        matches!(
            code,
            Some(ErrorCode::DatabaseCorrupt | ErrorCode::SystemIoFailure)
        )
    }
}

/// Why a volume could not be opened. Nothing that was on it is changed.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// The operating system's own error.
    #[error("{action} {path}")]
    Io {
        /// What was tried.
        action: &'static str,
        /// On what.
        path: PathBuf,
        /// Its error.
        #[source]
        source: std::io::Error,
    },
    /// SQLite's own error.
    #[error("open {path}")]
    Sqlite {
        /// The file.
        path: PathBuf,
        /// Its error.
        #[source]
        source: rusqlite::Error,
    },
    /// Another process has the volume.
    #[error(
        "{path} is locked by another running broker: stop that broker, or give this broker a data directory of its own"
    )]
    Locked {
        /// The lock file.
        path: PathBuf,
    },
    /// SQLite's locks and syncs can't be trusted there.
    #[error(
        "{path} is on a network file system ({kind}), where SQLite can lose records: use a local or block volume"
    )]
    NetworkFileSystem {
        /// The data directory.
        path: PathBuf,
        /// Its file system.
        kind: &'static str,
    },
    /// The volume is another broker's.
    #[error(
        "{path} belongs to broker {found}, but this is broker {expected}: check the data directory and the \
         broker id"
    )]
    ForeignBroker {
        /// The data directory.
        path: PathBuf,
        /// Whose it is.
        found: BrokerId,
        /// Who asked.
        expected: BrokerId,
    },
    /// The file is not a Pubsub file.
    #[error("{path} was not created by this program: move it away, or use another data directory")]
    NotOurs {
        /// The file.
        path: PathBuf,
    },
    /// The file was written by a newer version.
    #[error(
        "{path} has schema {found}, but this version supports up to {known}: run the newer Pubsub version \
         that last used this volume"
    )]
    Newer {
        /// The file.
        path: PathBuf,
        /// As stored.
        found: i64,
        /// As known here.
        known: usize,
    },
    /// One of the volume's two files is missing or from another volume: its broker would be taken for a replica that it is not.
    #[error(
        "{meta} and {records} are not from the same volume: restore the missing file, or move all files \
         out of the data directory so that this broker rejoins the cluster with no data"
    )]
    Torn {
        /// `meta.sqlite`.
        meta: PathBuf,
        /// `pubsub.sqlite`.
        records: PathBuf,
    },
    /// One of the volume's two files is an older copy: its broker would be taken for a replica that holds more than it does.
    #[error(
        "{meta} and {records} are from different points in time: restore the most recent file, or move all \
         files out of the data directory so that this broker rejoins the cluster with no data"
    )]
    OtherTimes {
        /// `meta.sqlite`, or a segment.
        meta: PathBuf,
        /// `pubsub.sqlite`.
        records: PathBuf,
    },
    /// The linked SQLite is known to lose data.
    #[error("SQLite {found} can lose committed records, 3.51.3 or newer is needed")]
    OldSqlite {
        /// Its version.
        found: &'static str,
    },
    /// Stored batches need a key that was not given.
    #[error(
        "records in {path} are encrypted with storage key {found}, but the configured keys are: {given}; add the missing key"
    )]
    KeyUnknown {
        /// The file.
        path: PathBuf,
        /// Id of the key that is needed.
        found: String,
        /// Ids of the keys at hand.
        given: KeyIds,
    },
    /// What is stored contradicts itself.
    #[error("{path} is corrupt at {partition}: {detail}")]
    Damaged {
        /// The file.
        path: PathBuf,
        /// The partition.
        partition: TopicPartition,
        /// What does not fit.
        detail: String,
    },
    /// A file is not what was written.
    #[error("{path} is corrupt: {detail}")]
    Meta {
        /// The file.
        path: PathBuf,
        /// What does not fit.
        detail: String,
    },
}

impl OpenError {
    pub(crate) fn sqlite(path: &Path, source: rusqlite::Error) -> Self {
        if is_corruption(&source) {
            return Self::Meta {
                path: path.to_owned(),
                detail: source.to_string(),
            };
        }
        Self::Sqlite {
            path: path.to_owned(),
            source,
        }
    }

    /// Returns whether a file is corrupt, missing or outdated, provided that the directory is known to be a broker's volume.
    pub(crate) fn is_corruption(&self) -> bool {
        matches!(
            self,
            Self::Meta { .. }
                | Self::Damaged { .. }
                | Self::NotOurs { .. }
                | Self::Torn { .. }
                | Self::OtherTimes { .. }
        )
    }

    pub(super) fn of_store(path: &Path, error: StoreError) -> Self {
        match error {
            StoreError::Sqlite(source) => Self::sqlite(path, source),
            StoreError::Misfit { partition, detail } => Self::Damaged {
                path: path.to_owned(),
                partition,
                detail,
            },
            other => Self::Meta {
                path: path.to_owned(),
                detail: other.to_string(),
            },
        }
    }
}

/// Returns whether an error is over once there is disk space or a file descriptor, or once another program is done. Nothing was
/// written then.
pub(super) fn is_passing(error: &rusqlite::Error) -> bool {
    let code = error.sqlite_error_code();
    is_full(error)
        || matches!(
            code,
            Some(ErrorCode::DatabaseBusy | ErrorCode::DatabaseLocked | ErrorCode::CannotOpen)
        )
}

/// Returns an error of the operating system as SQLite would report it.
pub(super) fn io_error(error: &std::io::Error) -> rusqlite::Error {
    use rusqlite::ffi;
    use rustix::io::Errno;
    let code = match Errno::from_io_error(error) {
        Some(Errno::NOSPC | Errno::DQUOT) => ffi::SQLITE_FULL,
        Some(Errno::MFILE | Errno::NFILE) => ffi::SQLITE_CANTOPEN,
        _ => ffi::SQLITE_IOERR,
    };
    rusqlite::Error::SqliteFailure(ffi::Error::new(code), Some(error.to_string()))
}

/// Returns whether there was no room.
pub(super) fn is_full(error: &rusqlite::Error) -> bool {
    error.sqlite_error_code() == Some(ErrorCode::DiskFull)
}

/// Returns a failed check as SQLite would report corruption.
pub(super) fn corrupt(detail: impl Into<String>) -> rusqlite::Error {
    rusqlite::Error::SqliteFailure(
        rusqlite::ffi::Error::new(rusqlite::ffi::SQLITE_CORRUPT),
        Some(detail.into()),
    )
}

/// Returns whether an error shows that a file is not what was written. The store's statements are fixed, so that includes an unknown
/// column and a value of the wrong type.
pub(super) fn is_corruption(error: &rusqlite::Error) -> bool {
    use rusqlite::{Error, ffi};
    match error {
        Error::SqliteFailure(failure, _) => {
            matches!(
                failure.code,
                ErrorCode::DatabaseCorrupt | ErrorCode::NotADatabase | ErrorCode::TooBig
            ) || matches!(
                failure.extended_code,
                ffi::SQLITE_ERROR | ffi::SQLITE_IOERR_SHORT_READ | ffi::SQLITE_READONLY_DBMOVED
            )
        }
        Error::SqlInputError { .. }
        | Error::InvalidColumnType(..)
        | Error::InvalidColumnIndex(..)
        | Error::IntegralValueOutOfRange(..)
        | Error::FromSqlConversionFailure(..)
        | Error::Utf8Error(..)
        | Error::QueryReturnedNoRows => true,
        _ => false,
    }
}
