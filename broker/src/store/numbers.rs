//! Conversions between unsigned integers and SQLite's integers, which are always signed.

use super::StoreError;
use rusqlite::Row;

/// Converts an offset or a count to an SQLite integer.
pub(crate) fn integer(value: u64) -> i64 {
    i64::try_from(value).expect("offsets are checked against their 40 bits")
}

/// Converts a number that may be too large for an SQLite integer.
///
/// # Errors
/// [`StoreError::Regress`] if it is too large.
pub(super) fn signed(value: u64) -> Result<i64, StoreError> {
    i64::try_from(value).map_err(|_| StoreError::Regress {
        detail: format!("{value} is too large to store"),
    })
}

/// Reads a number that must not be negative.
///
/// # Errors
/// An SQLite error, including for a negative number.
pub(super) fn unsigned(row: &Row<'_>, index: usize) -> rusqlite::Result<u64> {
    let value: i64 = row.get(index)?;
    u64::try_from(value).map_err(|_| rusqlite::Error::IntegralValueOutOfRange(index, value))
}
