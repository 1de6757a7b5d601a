//! Conversions between unsigned integers and SQLite's integers, which are always signed.

use super::StoreError;
use rusqlite::Row;

/// Converts an offset or a count to an SQLite integer.
pub(crate) fn integer(value: u64) -> i64 {
    i64::try_from(value).expect("offsets are checked against their 40 bits")
}

/// Converts a number to an SQLite integer, for values that may exceed `i64::MAX`.
///
/// # Errors
/// Returns [`StoreError::Regress`] if the value exceeds `i64::MAX`.
pub(super) fn signed(value: u64) -> Result<i64, StoreError> {
    i64::try_from(value).map_err(|_| StoreError::Regress {
        detail: format!("{value} is too large to store"),
    })
}

/// Reads column `index` of `row` as an unsigned integer.
///
/// # Errors
/// Returns an SQLite error if the column cannot be read as an integer, or if its value is negative.
pub(super) fn unsigned(row: &Row<'_>, index: usize) -> rusqlite::Result<u64> {
    let value: i64 = row.get(index)?;
    u64::try_from(value).map_err(|_| rusqlite::Error::IntegralValueOutOfRange(index, value))
}
