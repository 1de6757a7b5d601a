//! Reports how much stored data is encrypted with each storage key. Storage keys are the keys for
//! encryption at rest.

use super::catalog::{self, PLAINTEXT};
use super::error::StoreError;
use super::numbers::unsigned;
use super::segment::Columns;
use super::shared::Shared;
use rusqlite::Connection;
use std::collections::{BTreeMap, HashMap};

/// The key id reported for batches that are not encrypted.
const NO_KEY: &str = "none";

/// Returns the number of stored bytes for each storage key, by key id. If a segment has batches
/// that are encrypted with different keys, its whole size is counted for each of those keys.
pub(super) fn bytes_by_key(
    shared: &Shared,
    sql: &Connection,
) -> Result<BTreeMap<String, u64>, StoreError> {
    // Count the batches in the head before those in segments. A concurrent flush moves batches from
    // the head to segments, so counting in the opposite order could miss some batches.
    let mut in_head = HashMap::<i64, u64>::new();
    for stored in shared.logs().values().flat_map(|log| &log.rows) {
        *in_head
            .entry(stored.row.seal.unwrap_or(PLAINTEXT))
            .or_default() += stored.row.bytes;
    }
    let mut statement = sql.prepare_cached(
        "SELECT coalesce(key_id, ?1), sum(live_bytes) FROM segment JOIN (
             SELECT DISTINCT segment AS id, key_id FROM segment_seal LEFT JOIN key USING (seal)) USING (id)
         WHERE live_bytes > 0 GROUP BY 1",
    )?;
    let rows = statement.query_map([NO_KEY], |row| Ok((row.get(0)?, unsigned(row, 1)?)))?;
    let mut bytes: BTreeMap<String, u64> = rows.collect::<Result<_, _>>()?;
    let mut key_of =
        sql.prepare_cached("SELECT coalesce((SELECT key_id FROM key WHERE seal = ?1), ?2)")?;
    for (seal, more) in in_head {
        *bytes
            .entry(key_of.query_row((seal, NO_KEY), |row| row.get(0))?)
            .or_default() += more;
    }
    Ok(bytes)
}

/// Counts the batches in all logs that are encrypted with the storage key whose number is `seal`.
/// If `seal` is `None`, counts the unencrypted batches. Stops counting at `limit`.
///
/// This reads the batch headers in every segment that has ever held such a batch.
pub(super) fn count_batches(
    shared: &Shared,
    sql: &Connection,
    seal: Option<i64>,
    limit: u64,
) -> Result<u64, StoreError> {
    let in_head = shared
        .logs()
        .values()
        .flat_map(|log| &log.rows)
        .filter(|stored| stored.row.seal == seal)
        .count();
    let mut count = in_head as u64;
    let mut statement = sql.prepare_cached("SELECT segment FROM segment_seal WHERE seal = ?1")?;
    let segments = statement.query_map([seal.unwrap_or(PLAINTEXT)], |row| row.get(0))?;
    for segment in segments.collect::<Result<Vec<i64>, _>>()? {
        for (partition, extent) in catalog::extents_in(sql, segment, usize::MAX)? {
            if count >= limit {
                return Ok(count);
            }
            let log_start = shared
                .part(partition)
                .map_or(extent.end, |part| part.log_start);
            shared.segments.walk(
                partition,
                &extent,
                (log_start..extent.end, Columns::Header),
                |row| {
                    count += u64::from(row.seal == seal);
                    count < limit
                },
            )?;
        }
    }
    Ok(count)
}
