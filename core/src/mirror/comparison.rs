//! Decides whether a mirror's log is still a prefix of its source's.
//!
//! A source that was rolled back gives offsets to other records. The logs share their history up to
//! the newest record that both have, the *anchor*. After it, a record that only one log has is a
//! difference, unless compaction explains it.
//!
//! Records alone cannot show whether the source has compacted a record or never had it. Its stored
//! batches can: compaction keeps the time at which a batch began, and never merges batches of two
//! leader epochs. A rollback starts an epoch, so whatever replaces a record began after that record.

use crate::ids::Offset;
use crate::record::{Batch, BatchError};
use sha2::{Digest, Sha256};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

/// The number of keys from which a comparison verifies only the records that the mirror lacks.
const KEYS_MAX: usize = 100_000;

type KeyHash = [u8; 32];

/// The evidence about one partition.
#[derive(Debug, Default)]
pub struct Comparison {
    has_append_times: bool,
    expired_ms: Option<i64>,
    anchor: Option<Offset>,
    /// The newest offset at which the logs have different records.
    conflict: Option<Offset>,
    /// The newest record that only one log has, and that compaction cannot remove.
    missing: Option<Offset>,
    /// The newest record that only the mirror has, with its append time.
    surplus: Option<(Offset, i64)>,
    /// The records that only one log has, until the source shows a later one with the same key.
    unexplained: BTreeMap<KeyHash, Offset>,
}

#[derive(PartialEq, Eq)]
struct Content {
    appended_ms: i64,
    producer_ms: Option<i64>,
    key: Option<KeyHash>,
    is_tombstone: bool,
    /// A hash of the headers and the value.
    body: [u8; 32],
}

impl Comparison {
    /// Begins a comparison. Kafka has no append times, so those of its batches can differ between
    /// two reads. `expired_ms` is the time before which tombstones may be gone, or `None` if the
    /// topic is not compacted.
    pub fn new(has_append_times: bool, expired_ms: Option<i64>) -> Self {
        Self {
            has_append_times,
            expired_ms,
            ..Self::default()
        }
    }

    /// Compares the committed records at `offsets`, which both lists must cover completely.
    ///
    /// # Errors
    /// Same as [`Batch::plain`].
    pub fn compare(
        &mut self,
        offsets: Range<Offset>,
        source: &[Batch],
        mirror: &[Batch],
    ) -> Result<(), BatchError> {
        let mut copies = contents(mirror, &offsets)?;
        for (offset, original) in contents(source, &offsets)? {
            let Some(mut copy) = copies.remove(&offset) else {
                self.note_unmatched(offset, &original, original.is_tombstone);
                continue;
            };

            if !self.has_append_times {
                copy.appended_ms = original.appended_ms;
            }
            if copy == original {
                self.anchor = self.anchor.max(Some(offset));
            } else {
                self.conflict = self.conflict.max(Some(offset));
            }
        }

        // The source may have removed such a record and then the tombstone that deleted it.
        for (offset, copy) in copies {
            self.surplus = self.surplus.max(Some((offset, copy.appended_ms)));
            if self.unexplained.len() < KEYS_MAX {
                self.note_unmatched(offset, &copy, true);
            }
        }

        let is_after_anchor = |offset: &Offset| Some(*offset) > self.anchor;
        self.missing = self.missing.filter(is_after_anchor);
        self.surplus = self.surplus.filter(|(offset, _)| is_after_anchor(offset));
        self.unexplained.retain(|_, offset| is_after_anchor(offset));
        Ok(())
    }

    fn note_unmatched(&mut self, offset: Offset, record: &Content, can_expire: bool) {
        let Some((key, expired_ms)) = record.key.zip(self.expired_ms) else {
            self.missing = self.missing.max(Some(offset));
            return;
        };

        let may_have_expired = can_expire && record.appended_ms < expired_ms;
        if !may_have_expired {
            let newest = self.unexplained.entry(key).or_default();
            *newest = offset.max(*newest);
        }
    }

    /// Returns whether the offsets before those that were compared must be compared too.
    pub fn needs_earlier(&self) -> bool {
        self.anchor.or(self.conflict).or(self.missing).is_none()
    }

    /// Returns the offset whose stored batch [`Self::date`] needs, if it needs one.
    pub fn needs_date(&self) -> Option<Offset> {
        let (offset, _) = self.surplus?;
        self.has_append_times.then_some(offset)
    }

    /// Notes when that batch of the source began. It cannot have held an older record.
    pub fn date(&mut self, began_ms: i64) {
        if let Some((offset, appended_ms)) = self.surplus
            && appended_ms < began_ms
        {
            self.conflict = self.conflict.max(Some(offset));
        }
    }

    /// Returns the offset from which [`Self::explain`] needs the source's records, if it does.
    pub fn needs_later(&self) -> Option<Offset> {
        let oldest = self.unexplained.values().min()?;
        let is_open = self.conflict.or(self.missing).is_none();
        is_open.then_some(oldest + 1)
    }

    /// Takes the unmatched records that a batch of the source supersedes as compacted.
    ///
    /// # Errors
    /// Same as [`Batch::plain`].
    pub fn explain(&mut self, source: &Batch) -> Result<(), BatchError> {
        let visited = source.thinned(|record| {
            if let Some(key) = record.key.map(hash)
                && self.unexplained.get(&key) < Some(&record.offset)
            {
                self.unexplained.remove(&key);
            }
            false
        });
        visited.map(drop)
    }

    /// Returns an offset at which the logs differ, once there is nothing more to read.
    pub fn difference(&self) -> Option<Offset> {
        let unexplained = self.unexplained.values().max().copied();
        self.conflict.or(self.missing).or(unexplained)
    }
}

fn contents(
    batches: &[Batch],
    offsets: &Range<Offset>,
) -> Result<BTreeMap<Offset, Content>, BatchError> {
    let mut contents = BTreeMap::new();
    for batch in batches.iter().filter(|it| it.base_offset() < offsets.end) {
        let mut tombstones = BTreeSet::new();
        batch.thinned(|record| {
            tombstones.extend(record.deletes.then_some(record.offset));
            false
        })?;
        let forms = BTreeMap::from_iter(batch.kafka_forms(offsets.clone())?);
        let runs = batch.dense_in(offsets.clone(), usize::MAX)?;

        let records = runs.iter().flat_map(Batch::records);
        for record in records.filter(|record| offsets.contains(&record.offset)) {
            let body = Sha256::new_with_prefix(hash(record.headers)).chain_update(record.value);
            let content = Content {
                appended_ms: record.timestamp_ms,
                producer_ms: forms.get(&record.offset).map(|form| form.timestamp_ms),
                key: record.key.map(hash),
                is_tombstone: tombstones.contains(&record.offset),
                body: body.finalize().into(),
            };
            contents.insert(record.offset, content);
        }
    }
    Ok(contents)
}

fn hash(bytes: &[u8]) -> [u8; 32] {
    Sha256::digest(bytes).into()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::ids::LeaderEpoch;
    use crate::record::{BatchBuilder, ValueKind};

    const APPENDED_MS: i64 = 1_000;

    /// Each character is an offset: a key, a key's tombstone in upper case, `?` for a record
    /// without a key, or `.` for a gap.
    fn log(text: &str, appended_ms: i64) -> Vec<Batch> {
        let batch = |(offset, sign): (Offset, u8)| {
            let key = [sign.to_ascii_lowercase()];
            let key = (sign != b'?').then_some(&key[..]);
            let kind = if sign.is_ascii_uppercase() {
                ValueKind::None
            } else {
                ValueKind::Bytes
            };
            let mut builder = BatchBuilder::new();
            builder.push(key, b"", kind, b"");
            builder.build(offset, LeaderEpoch(1), appended_ms).unwrap()
        };
        let records = (0..).zip(text.bytes()).filter(|(_, sign)| *sign != b'.');
        records.map(batch).collect()
    }

    #[test]
    fn only_compaction_explains_a_record_that_one_log_lacks_after_the_anchor() {
        let (plain, compacted, expired) = (None, Some(0), Some(APPENDED_MS + 1));
        for (source, mirror, expired_ms, expected) in [
            ("ab.c", "ab.", plain, None),
            (".b", "ab", plain, None),
            ("ac.", "ab.", plain, Some(1)),
            ("a.b", "ab", plain, Some(1)),
            ("abb", "a.", plain, Some(1)),
            ("a.b", "ab", compacted, None),
            ("abb", "a.", compacted, None),
            ("a.c", "ab", compacted, Some(1)),
            ("b.c", "bb", compacted, Some(1)),
            ("aBc", "a.", compacted, Some(1)),
            ("a.c", "ab", expired, None),
            ("aBc", "a.", expired, None),
            ("abc", "a.", expired, Some(1)),
            ("a.?", "a?", expired, Some(1)),
        ] {
            let offsets = 0..Offset::try_from(mirror.len()).unwrap();
            let (theirs, ours) = (log(source, APPENDED_MS), log(mirror, APPENDED_MS));

            let mut comparison = Comparison::new(true, expired_ms);
            comparison.compare(offsets, &theirs, &ours).unwrap();
            for batch in &theirs {
                comparison.explain(batch).unwrap();
            }
            assert_eq!(comparison.difference(), expected, "{source} and {mirror}");
        }
    }

    #[test]
    fn a_record_that_was_published_again_differs_by_its_append_time() {
        for (has_append_times, expected) in [(true, Some(0)), (false, None)] {
            let mut comparison = Comparison::new(has_append_times, None);
            comparison
                .compare(0..1, &log("a", 2), &log("a", 1))
                .unwrap();
            assert_eq!(comparison.difference(), expected);
        }
    }
}
