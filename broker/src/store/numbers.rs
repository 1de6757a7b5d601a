//! Whole numbers as SQLite stores them, which has none without a sign.

use super::StoreError;
use rusqlite::Row;

/// Returns an offset or another count as SQLite stores it.
pub(crate) fn integer(value: u64) -> i64 {
    i64::try_from(value).expect("offsets are checked against their 40 bits")
}

/// Returns a number that may be too large.
///
/// # Errors
/// [`StoreError::Regress`].
pub(super) fn signed(value: u64) -> Result<i64, StoreError> {
    i64::try_from(value).map_err(|_| StoreError::Regress {
        detail: format!("{value} is too large to store"),
    })
}

/// Reads a number that can't be below zero.
///
/// # Errors
/// SQLite's own, also for one that is.
pub(super) fn unsigned(row: &Row<'_>, index: usize) -> rusqlite::Result<u64> {
    let value: i64 = row.get(index)?;
    u64::try_from(value).map_err(|_| rusqlite::Error::IntegralValueOutOfRange(index, value))
}
