//! Compaction of topics that keep only the newest record of each key. Every broker compacts its own
//! replicas, one at a time, while appends and deletions continue.
//!
//! A log is compacted again once it has received as many new records as the previous compaction
//! retained. This bounds the compaction work per record. It also keeps a log from growing to more
//! than twice its compacted length.

mod schedule;

pub(crate) use schedule::run;

use crate::store::{Change, Clean, LogVersion, Settling, Store, StoreError};
use pubsub_core::compaction::{Compaction, Fate, Newest, Timing};
use pubsub_core::ids::{Offset, TopicPartition};
use pubsub_core::partition::{ReplicaView, TransactionsView};
use pubsub_core::record::{Batch, BatchError};
use pubsub_core::rules::{Rules, Weakening};
use std::collections::{BTreeMap, BTreeSet};

/// Number of bytes of a log that one step processes. Publishers' writes run between steps.
const STEP_BYTES: usize = 1 << 20;

/// The inputs that decide whether records and tombstones may be removed.
#[derive(Clone, Copy)]
struct Now {
    /// The current time in milliseconds since 1970; `None` while the clock is not trusted.
    ms: Option<i64>,
    /// All replicas have compacted their logs below this offset. Tombstones and markers are removed
    /// only there (C1).
    agreed_end: Offset,
    /// Another replica waits for this log to be compacted up to this offset.
    wanted_end: Offset,
    /// Whether the cluster has `Feature::ForgottenAborts`.
    forgets_aborts: bool,
    timing: Timing,
    rules: Rules,
}

impl Now {
    /// Returns the end of the part of a log that compaction considers.
    fn end_of(self, view: &ReplicaView) -> Offset {
        match self.forgets_aborts {
            true => view.last_stable(),
            false => view.visible_end(),
        }
    }
}

/// The result of compacting a log.
struct Compacted {
    clean: Clean,
    /// The offset below which the store has just forgotten all transactions, if any.
    forgotten: Option<Offset>,
}

impl Compacted {
    fn unchanged(clean: Clean) -> Self {
        Self {
            clean,
            forgotten: None,
        }
    }
}

/// When to read a log's compaction state from the store again.
#[derive(Clone, Copy)]
enum Next {
    /// Read the state again once these conditions for compaction are met.
    Due(Due),
    /// Read the state again at this time, in milliseconds since 1970. Used if the topic has a
    /// minimum or maximum compaction lag. Whether compaction is due then depends on the ages of the
    /// records, which must be checked periodically.
    At(i64),
}

impl Next {
    fn after(clean: &Clean, end: Offset, now: Now) -> Self {
        let due = Due::after(clean, now.timing);
        match now.ms.zip(now.timing.check_every_ms()) {
            Some((now, every)) => Self::At(now.saturating_add(every)),
            None if now.timing.lag_min_ms.is_some() => Self::At(0),
            None => Self::Due(Due {
                end: due.end.max(end + 1),
                ..due
            }),
        }
    }

    fn is_now(self, end: Offset, now: Now) -> bool {
        match self {
            Self::Due(due) => {
                due.is_now(end, now) || (now.ms.is_some() && now.timing.lag_max_ms.is_some())
            }
            Self::At(at) => now.ms.is_none_or(|now| now >= at),
        }
    }
}

/// The conditions under which it is worthwhile to compact a log again.
#[derive(Clone, Copy)]
struct Due {
    /// Compaction is due once [`Now::end_of`] reaches this offset.
    end: Offset,
    /// Compaction is also due at this time, in milliseconds since 1970. By then the log's
    /// tombstones have been retained for long enough to be removed.
    settled_ms: i64,
    /// Those tombstones are below this offset.
    settled_end: Offset,
}

impl Due {
    fn after(clean: &Clean, timing: Timing) -> Self {
        let settled = |settling: Settling| settling.since_ms.saturating_add(timing.tombstone_ms);
        Self {
            end: clean.end + clean.records.max(1) + 1,
            settled_ms: clean.settling.map_or(i64::MAX, settled),
            settled_end: clean.settling.map_or(0, |settling| settling.end),
        }
    }

    fn has_expired(self, now_ms: Option<i64>) -> bool {
        now_ms.is_some_and(|now| now >= self.settled_ms)
    }

    fn is_settled(self, now: Now) -> bool {
        self.has_expired(now.ms) && self.settled_end <= now.agreed_end
    }

    fn is_now(self, end: Offset, now: Now) -> bool {
        end >= self.end || self.is_settled(now)
    }
}

/// If compaction is due, compacts a log up to [`Now::end_of`]. The work is split into rounds that
/// each handle about `keys_max` keys. Returns `None` if the log changed in the meantime and the
/// compaction must be retried.
async fn compact(
    store: &Store,
    log: LogVersion,
    view: &ReplicaView,
    now: Now,
    keys_max: usize,
) -> Result<Option<Compacted>, StoreError> {
    let partition = log.partition;
    let (mut clean, remembered) = store.clean(partition).await?;
    let stable_end = now.end_of(view);
    let Some(last) = stable_end
        .checked_sub(1)
        .filter(|_| stable_end > view.log_start)
    else {
        return Ok(Some(Compacted::unchanged(clean)));
    };
    let dirty = clean.end.clamp(view.log_start, stable_end)..stable_end;
    let end = match (now.timing.lag_min_ms, now.ms) {
        (None, _) => dirty.end,
        (Some(lag), Some(ms)) => {
            first_after(store, partition, dirty.clone(), ms.saturating_sub(lag)).await?
        }
        (Some(_), None) => return Ok(Some(Compacted::unchanged(clean))),
    };
    let is_wanted = dirty.start < now.wanted_end && now.wanted_end <= end.min(last);
    if !is_wanted
        && !Due::after(&clean, now.timing).is_now(end, now)
        && !is_overdue(store, partition, dirty, now).await?
    {
        return Ok(Some(Compacted::unchanged(clean)));
    }
    // Never compact the newest batch. A reader that skips a range of removed records then always
    // finds a batch after that range.
    let newest = store.read(partition, last, stable_end, 1).await?;
    let Some(limit) = newest.first().map(Batch::base_offset) else {
        return Ok(None);
    };
    // There is nothing to do, and a stored progress of zero would mark the log as half copied.
    if limit.min(end) == 0 {
        return Ok(Some(Compacted::unchanged(clean)));
    }

    store.key_index().begin_compaction(partition).await;
    loop {
        let fresh = clean.end.max(view.log_start)..end;
        let (newest, learned) = learn(store, (partition, view), fresh.clone(), keys_max).await?;
        let range = view.log_start..learned.min(limit);
        debug_assert!(
            range.end <= view.last_stable(),
            "X1: compaction stays below the last stable offset"
        );
        let Some(compacted) =
            round(store, (log, view), range, (newest, &remembered), clean, now).await?
        else {
            return Ok(None);
        };
        clean = compacted.clean;
        if learned >= end || clean.end <= fresh.start {
            return Ok(Some(compacted));
        }
    }
}

/// Returns the offset of the first batch in `range` that was appended after the time `ms`, or the
/// end of the range.
async fn first_after(
    store: &Store,
    partition: TopicPartition,
    mut range: std::ops::Range<Offset>,
    ms: i64,
) -> Result<Offset, StoreError> {
    while !range.is_empty() {
        let middle = range.start.midpoint(range.end);
        match store.read(partition, middle, range.end, 1).await?.first() {
            Some(batch) if batch.max_timestamp_ms() <= ms => {
                range.start = batch.end_offset().max(middle + 1)
            }
            Some(batch) => range.end = batch.base_offset().min(middle),
            None => range.end = middle,
        }
    }
    Ok(range.start)
}

/// Returns whether the oldest uncompacted batch is older than the topic's maximum compaction lag.
/// Returns false if that batch is also the newest one in the log, because the newest batch is never
/// compacted.
async fn is_overdue(
    store: &Store,
    partition: TopicPartition,
    dirty: std::ops::Range<Offset>,
    now: Now,
) -> Result<bool, StoreError> {
    let Some((ms, lag)) = now.ms.zip(now.timing.lag_max_ms) else {
        return Ok(false);
    };
    let oldest = store.read(partition, dirty.start, dirty.end, 1).await?;
    let is_old = |batch: &Batch| batch.max_timestamp_ms() <= ms.saturating_sub(lag);
    Ok(oldest
        .first()
        .is_some_and(|batch| batch.end_offset() < dirty.end && is_old(batch)))
}

/// Runs one round of compaction. Removes a record in `range` if `newest` lists a newer record with
/// the same key. Returns the log's compaction progress. Like [`compact`], returns `None` if the log
/// changed meanwhile and the compaction must be retried.
async fn round(
    store: &Store,
    (log, view): (LogVersion, &ReplicaView),
    range: std::ops::Range<Offset>,
    (newest, remembered): (Newest, &BTreeSet<Offset>),
    clean: Clean,
    now: Now,
) -> Result<Option<Compacted>, StoreError> {
    let partition = log.partition;
    let clean_end = range.end;
    let settled = clean
        .settling
        .filter(|_| Due::after(&clean, now.timing).is_settled(now));
    let records_end = view.visible_end();
    let mut way = Compaction::new(newest, settled.map_or(0, |settling| settling.end))
        .keeping_last(records_end);
    let mut at = range.start;
    while at < clean_end {
        let batches = store.read(partition, at, clean_end, STEP_BYTES).await?;
        let Some(end) = batches.last().map(Batch::end_offset) else {
            break;
        };
        let (changes, returned) = aside(partition, batches, {
            let remembered = remembered.clone();
            let view = view.clone();
            move |batches| decide(way, &remembered, &view, batches)
        })
        .await?;
        way = returned;
        let is_applied = changes.is_empty() || store.compact(log, clean_end, changes, None).await?;
        if !is_applied && !now.rules.without(Weakening::FailedRewritesCount) {
            return Ok(None);
        }
        at = end;
    }
    if let Some(settled) = settled {
        let end = settled
            .end
            .min(clean_end)
            .min(records_end.saturating_sub(1));
        store.key_index().forget_tombstones(partition, end).await;
    }

    // This round has left no transactional records in the batches that it has read, and a repair
    // brings none back.
    let has_transactions = view.transactions != TransactionsView::default();
    let forgotten = (now.forgets_aborts && has_transactions).then_some(at.min(clean_end));
    if let Some(end) = forgotten
        && !store.forget_transactions(log, view, end).await?
    {
        return Ok(None);
    }

    let settling = match clean.settling.filter(|_| settled.is_none()) {
        None if way.deletions > 0 => now.ms.map(|since_ms| Settling {
            end: clean_end,
            since_ms,
        }),
        still => still,
    };
    let clean = Clean {
        end: clean_end.max(clean.end),
        records: way.records,
        settling,
    };
    if !store
        .compact(log, clean_end, Vec::new(), Some(clean))
        .await?
    {
        return Ok(None);
    }
    tracing::debug!(%partition, end = clean.end, records = clean.records, "a log was compacted");
    Ok(Some(Compacted { clean, forgotten }))
}

/// Finds the newest record of each key in the offset range `part`, and stops once it has found
/// `keys_max` keys. Also returns the offset at which it stopped.
async fn learn(
    store: &Store,
    (partition, view): (TopicPartition, &ReplicaView),
    part: std::ops::Range<Offset>,
    keys_max: usize,
) -> Result<(Newest, Offset), StoreError> {
    let mut newest = Newest::default();
    let mut at = part.start;
    while at < part.end && newest.keys() < keys_max {
        let batches = store.read(partition, at, part.end, STEP_BYTES).await?;
        let Some(end) = batches.last().map(Batch::end_offset) else {
            break;
        };
        let view = view.clone();
        newest = aside(partition, batches, move |batches| {
            batches
                .iter()
                .try_for_each(|batch| newest.learn(batch, view.is_aborted(batch)))
                .map(|()| newest)
        })
        .await?;
        at = end;
    }
    Ok((newest, at))
}

/// Processes batches on a blocking thread, so that other tasks are not delayed.
async fn aside<T: Send + 'static>(
    partition: TopicPartition,
    batches: Vec<Batch>,
    work: impl FnOnce(Vec<Batch>) -> Result<T, BatchError> + Send + 'static,
) -> Result<T, StoreError> {
    let base_offset = batches.first().map_or(0, Batch::base_offset);
    let done = tokio::task::spawn_blocking(move || work(batches))
        .await
        .map_err(|_| StoreError::Closed)?;
    done.map_err(|error| StoreError::Corrupt {
        partition,
        base_offset,
        detail: error.to_string(),
    })
}

/// Decides how to compact a sequence of consecutive batches. Returns the changes to make to the
/// batches, and the updated compaction state for the next call.
fn decide(
    mut way: Compaction,
    remembered: &BTreeSet<Offset>,
    view: &ReplicaView,
    batches: Vec<Batch>,
) -> Result<(Vec<Change>, Compaction), BatchError> {
    let mut changes: BTreeMap<Offset, Change> = BTreeMap::new();
    for old in batches {
        let base_offset = old.base_offset();
        let before = way.gap().cloned();
        match way.next(
            &old,
            remembered.contains(&base_offset),
            view.is_aborted(&old),
        )? {
            Fate::Stays => {
                debug_assert!(!view.is_aborted(&old), "X1: aborted records do not stay");
            }
            Fate::Becomes(new) => {
                debug_assert_eq!(
                    (new.base_offset(), new.end_offset(), new.leader_epoch()),
                    (base_offset, old.end_offset(), old.leader_epoch()),
                    "R2: a compacted batch keeps its offsets and leader epoch"
                );
                debug_assert!(
                    new.is_gap() || !view.is_aborted(&old),
                    "X1: aborted records never become ordinary records"
                );
                let new = Some(new);
                changes.insert(base_offset, Change { old, new });
            }
            Fate::Joins(grown) => {
                // The removed batch is merged into the preceding gap (a placeholder batch for
                // removed records). If `changes` has no entry for that gap, the gap is already on
                // disk as `before`. In that case, add a change that replaces it.
                let gap = Change {
                    old: before.expect("what is joined lies before"),
                    new: None,
                };
                debug_assert_eq!(
                    gap.old.base_offset()..gap.old.end_offset(),
                    grown.base_offset()..base_offset,
                    "a batch joins only the gap directly before it"
                );
                let first = changes.entry(grown.base_offset()).or_insert(gap);
                first.new = Some(grown);
                changes.insert(base_offset, Change { old, new: None });
            }
        }
    }
    Ok((changes.into_values().collect(), way))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::store::{Opened, StoreConfig, open, samples};
    use pubsub_core::ids::{BrokerId, LeaderEpoch, TopicId};
    use pubsub_core::limits::COMPACTION_KEYS_MAX;
    use pubsub_core::partition::Role;
    use pubsub_core::partition::{ReplicaWrite, WriteId};
    use pubsub_core::record::{BatchBuilder, Producer, ValueKind};
    use std::path::Path;
    use std::time::Duration;
    use uuid::Uuid;

    const LOG: TopicPartition = TopicPartition {
        topic: TopicId(Uuid::from_u128(0xa)),
        partition: 0,
    };

    const DELETIONS_STAY_MS: i64 = 24 * 3_600_000;

    fn at_time(ms: Option<i64>) -> Now {
        Now {
            ms,
            agreed_end: Offset::MAX,
            wanted_end: 0,
            forgets_aborts: true,
            timing: Timing::default(),
            rules: Rules::default(),
        }
    }

    async fn compact(
        store: &Store,
        at: TopicPartition,
        view: &ReplicaView,
        now: Now,
        keys_max: usize,
    ) -> Result<Option<Clean>, StoreError> {
        let compacted = super::compact(store, store.version(at), view, now, keys_max).await?;
        Ok(compacted.map(|compacted| compacted.clean))
    }

    async fn round(
        store: &Store,
        at: TopicPartition,
        view: &ReplicaView,
        ms: Option<i64>,
    ) -> Result<Clean, StoreError> {
        Ok(compact(store, at, view, at_time(ms), COMPACTION_KEYS_MAX)
            .await?
            .unwrap())
    }

    fn opened(dir: &Path) -> Opened {
        let dir = dir.to_owned();
        let broker_id = BrokerId(1);
        let key = None;
        let keys_old = Vec::new();
        open(StoreConfig {
            dir,
            broker_id,
            key,
            keys_old,
            free_bytes_min: Some(0),
            vacuum: false,
        })
        .unwrap()
    }

    /// Writes one batch per record. Each record is a key and a value, or no value for a tombstone.
    async fn publish(store: &Store, base: Offset, records: &[(&str, Option<&str>)]) {
        publish_at(store, base, 1_000, records).await;
    }

    async fn publish_at(store: &Store, base: Offset, ms: i64, records: &[(&str, Option<&str>)]) {
        let one = |(offset, (key, value)): (Offset, &(&str, Option<&str>))| {
            let mut builder = BatchBuilder::new();
            let kind = value.map_or(ValueKind::None, |_| ValueKind::Json);
            builder.push(
                Some(key.as_bytes()),
                b"",
                kind,
                value.unwrap_or_default().as_bytes(),
            );
            if *key == "idempotent" {
                builder.producer(Producer {
                    id: Uuid::from_u128(9),
                    epoch: 0,
                    first_sequence: 0,
                });
            }
            builder.build(offset, LeaderEpoch(1), ms).unwrap()
        };
        let end = base + u64::try_from(records.len()).unwrap();
        write(store, 0, end, (base..).zip(records).map(one).collect()).await;
    }

    async fn write(store: &Store, log_start: Offset, log_end: Offset, batches: Vec<Batch>) {
        let write = ReplicaWrite {
            partition: LOG,
            delete: false,
            truncate_to: None,
            reset_to: None,
            epoch_starts: Vec::new(),
            batches,
            // A replica remembers only the last few batches of the transactional producer.
            forgotten: vec![(Producer::kafka_id(0), log_end.saturating_sub(4))],
            resolved: Vec::new(),
            receipts: Vec::new(),
            removed_receipts: Vec::new(),
            verified: None,
            leader_epoch: LeaderEpoch(1),
            log_start,
            log_end,
            high_watermark: log_end,
        };
        let (tx, rx) = tokio::sync::oneshot::channel();
        store
            .write(WriteId(1), vec![write], move |_| tx.send(()).unwrap())
            .await
            .unwrap();
        rx.await.unwrap();
    }

    fn view(log_start: Offset, high_watermark: Offset) -> ReplicaView {
        ReplicaView {
            role: Role::Follower,
            leader_epoch: LeaderEpoch(1),
            log_start,
            low_watermark: log_start,
            high_watermark,
            acked_end: high_watermark,
            log_end: high_watermark,
            followers: BTreeMap::new(),
            transactions: TransactionsView::default(),
            may_start_over: false,
        }
    }

    async fn records(store: &Store, from: Offset) -> Vec<(Offset, String)> {
        let batches = store
            .read(LOG, from, Offset::MAX, usize::MAX)
            .await
            .unwrap();
        let dense: Vec<Batch> = batches
            .iter()
            .flat_map(|batch| batch.dense().unwrap())
            .collect();
        let text = |value: &[u8]| String::from_utf8(value.to_vec()).unwrap();
        dense
            .iter()
            .flat_map(Batch::records)
            .map(|record| (record.offset, text(record.value)))
            .collect()
    }

    #[tokio::test]
    async fn only_the_newest_record_of_each_key_is_left_also_after_a_restart() {
        let dir = tempfile::TempDir::new().unwrap();
        let Opened { store, meta, .. } = opened(dir.path());
        let many: Vec<_> = (0..200).map(|at| (["a", "b"][at % 2], Some("1"))).collect();
        publish(&store, 0, &many).await;
        publish(
            &store,
            200,
            &[
                ("idempotent", Some("2")),
                ("idempotent", Some("3")),
                ("b", None),
                ("z", Some("4")),
            ],
        )
        .await;
        let clean = round(&store, LOG, &view(0, 204), Some(5)).await.unwrap();
        let left =
            [(198, "1"), (201, "3"), (202, ""), (203, "4")].map(|(at, text)| (at, text.to_owned()));
        assert_eq!(records(&store, 0).await, left);
        assert_eq!(
            clean,
            Clean {
                end: 203,
                records: 3,
                settling: Some(Settling {
                    end: 203,
                    since_ms: 5
                })
            }
        );
        let batches = store.read(LOG, 0, 204, usize::MAX).await.unwrap();
        assert_eq!(batches.len(), 7, "one gap for what was before: {batches:?}");
        assert!(
            batches[3].producer().is_some(),
            "what an idempotent producer sends again is still known"
        );
        store.close(Duration::from_secs(20)).await.unwrap();
        drop(meta);

        let Opened {
            store, replicas, ..
        } = opened(dir.path());
        assert_eq!(
            (
                replicas[0].log_end,
                replicas[0].high_watermark,
                replicas[0].producers.len()
            ),
            (204, 204, 2)
        );
        assert_eq!(records(&store, 0).await, left);
        // The previous compaction retained two records, so the next one needs two new records, and
        // one is not enough. A day later the tombstone has expired, so compaction runs and removes
        // it.
        publish(&store, 204, &[("z", Some("5"))]).await;
        assert_eq!(
            round(&store, LOG, &view(0, 205), Some(6)).await.unwrap(),
            clean
        );
        let clean = round(&store, LOG, &view(0, 205), Some(5 + DELETIONS_STAY_MS))
            .await
            .unwrap();
        assert_eq!((clean.end, clean.records, clean.settling), (204, 2, None));
        assert_eq!(
            records(&store, 199).await[..],
            [(201, "3".to_owned()), (204, "5".to_owned())]
        );
        store.close(Duration::from_secs(20)).await.unwrap();
    }

    #[tokio::test]
    async fn a_log_of_one_batch_is_not_marked_as_half_copied() {
        let dir = tempfile::TempDir::new().unwrap();
        let Opened { store, .. } = opened(dir.path());
        let mut builder = BatchBuilder::new();
        for key in [b"a", b"b", b"c"] {
            builder.push(Some(key), b"", ValueKind::Json, b"1");
        }
        let batch = builder.build(0, LeaderEpoch(1), 1_000).unwrap();
        write(&store, 0, 3, vec![batch]).await;

        round(&store, LOG, &view(0, 3), Some(5)).await.unwrap();
        store.close(Duration::from_secs(20)).await.unwrap();

        let sql = rusqlite::Connection::open(dir.path().join("pubsub.sqlite")).unwrap();
        let rows = sql.query_row("SELECT count(*) FROM compaction", [], |row| row.get(0));
        assert_eq!(rows, Ok(0));
    }

    #[tokio::test]
    async fn a_log_with_more_keys_than_a_round_holds_is_finished_without_another_publish() {
        let dir = tempfile::TempDir::new().unwrap();
        let Opened { store, .. } = opened(dir.path());
        // Use values of 100 kB, so that compaction needs several rounds. A round reads at least
        // `STEP_BYTES` whatever its key limit, so it would cover all small records at once. It
        // covers only about ten of these.
        let keys = (0..25).map(|key| key.to_string()).collect::<Vec<_>>();
        let value = format!("\"{}\"", "x".repeat(100_000));
        let twice: Vec<_> = keys
            .iter()
            .chain(&keys)
            .map(|key| (key.as_str(), Some(value.as_str())))
            .collect();
        publish(&store, 0, &twice).await;
        let clean = compact(&store, LOG, &view(0, 50), at_time(Some(5)), 5)
            .await
            .unwrap();
        assert_eq!(clean.unwrap().end, 49);
        let offsets: Vec<_> = records(&store, 0)
            .await
            .into_iter()
            .map(|(offset, _)| offset)
            .collect();
        assert_eq!(offsets, (25..50).collect::<Vec<_>>());
        store.close(Duration::from_secs(20)).await.unwrap();
    }

    async fn offsets_after(
        store: &Store,
        end: Offset,
        ms: Option<i64>,
        timing: Timing,
    ) -> Vec<Offset> {
        compact(
            store,
            LOG,
            &view(0, end),
            Now {
                timing,
                ..at_time(ms)
            },
            COMPACTION_KEYS_MAX,
        )
        .await
        .unwrap();
        records(store, 0)
            .await
            .into_iter()
            .map(|(offset, _)| offset)
            .collect()
    }

    #[tokio::test]
    async fn records_within_the_minimum_lag_stay_and_replace_nothing() {
        let dir = tempfile::TempDir::new().unwrap();
        let Opened { store, .. } = opened(dir.path());
        publish_at(&store, 0, 1_000, &[("a", Some("1")); 3]).await;
        publish_at(&store, 3, 2_000, &[("a", Some("2")); 3]).await;
        let timing = Timing {
            lag_min_ms: Some(500),
            ..Timing::default()
        };
        for ms in [None, Some(1_499)] {
            assert_eq!(
                offsets_after(&store, 6, ms, timing).await,
                [0, 1, 2, 3, 4, 5]
            );
        }
        assert_eq!(
            offsets_after(&store, 6, Some(2_499), timing).await,
            [2, 3, 4, 5]
        );
        assert_eq!(offsets_after(&store, 6, Some(2_500), timing).await, [5]);
        store.close(Duration::from_secs(20)).await.unwrap();
    }

    #[tokio::test]
    async fn the_maximum_lag_compacts_a_log_that_has_hardly_grown() {
        let dir = tempfile::TempDir::new().unwrap();
        let Opened { store, .. } = opened(dir.path());
        publish(&store, 0, &["a", "b", "c", "d"].map(|key| (key, Some("1")))).await;
        let timing = Timing {
            lag_max_ms: Some(500),
            ..Timing::default()
        };
        offsets_after(&store, 4, Some(1_000), timing).await;
        publish(&store, 4, &[("a", Some("2"))]).await;
        assert_eq!(
            offsets_after(&store, 5, Some(1_499), timing).await,
            [0, 1, 2, 3, 4]
        );
        assert_eq!(
            offsets_after(&store, 5, Some(1_500), timing).await,
            [1, 2, 3, 4]
        );
        store.close(Duration::from_secs(20)).await.unwrap();
    }

    #[tokio::test]
    async fn tombstones_stay_while_a_replica_is_out_of_sync() {
        let dir = tempfile::TempDir::new().unwrap();
        let Opened { store, .. } = opened(dir.path());
        publish(
            &store,
            0,
            &[("a", Some("1")), ("a", None), ("b", Some("2"))],
        )
        .await;
        round(&store, LOG, &view(0, 3), Some(0)).await.unwrap();
        publish(&store, 3, &[("b", Some("3")), ("b", Some("4"))]).await;
        for (agreed_end, left) in [(1, &[1, 4][..]), (2, &[4])] {
            let now = Now {
                agreed_end,
                ..at_time(Some(9 * DELETIONS_STAY_MS))
            };
            compact(&store, LOG, &view(0, 5), now, COMPACTION_KEYS_MAX)
                .await
                .unwrap();
            let offsets: Vec<_> = records(&store, 0)
                .await
                .into_iter()
                .map(|(offset, _)| offset)
                .collect();
            assert_eq!(offsets, left);
        }
        store.close(Duration::from_secs(20)).await.unwrap();
    }

    #[tokio::test]
    async fn no_deletion_is_settled_by_a_clock_that_was_not_believed() {
        let dir = tempfile::TempDir::new().unwrap();
        let Opened { store, .. } = opened(dir.path());
        publish(
            &store,
            0,
            &[("a", Some("1")), ("a", None), ("b", Some("2"))],
        )
        .await;
        assert_eq!(
            round(&store, LOG, &view(0, 3), None)
                .await
                .unwrap()
                .settling,
            None
        );
        publish(&store, 3, &[("b", Some("3")), ("b", Some("4"))]).await;
        let clean = round(&store, LOG, &view(0, 5), Some(7)).await.unwrap();
        assert_eq!(
            clean.settling,
            Some(Settling {
                end: 4,
                since_ms: 7
            }),
            "its day begins now"
        );
        assert_eq!(
            records(&store, 0).await,
            [(1, String::new()), (4, "4".to_owned())]
        );
        store.close(Duration::from_secs(20)).await.unwrap();
    }

    /// Opens the store, and returns it with the replica's view and its number of transaction rows.
    fn loaded(dir: &Path) -> (Store, ReplicaView, usize) {
        let Opened {
            store, replicas, ..
        } = opened(dir);
        let rows = replicas[0].transactions.len();
        (store, samples::view_of(replicas), rows)
    }

    /// Appends 1,000 aborted transactions of one record each.
    async fn abort_many(store: &Store, base: Offset) {
        let aborted = |offset| [samples::records(offset), samples::marker(offset + 1, false)];
        let batches = (base..base + 2_000).step_by(2).flat_map(aborted).collect();
        write(store, 0, base + 2_000, batches).await;
    }

    #[tokio::test]
    async fn a_log_that_ends_in_thousands_of_aborts_stays_small_and_keeps_its_visible_end() {
        let dir = tempfile::TempDir::new().unwrap();
        let Opened { store, .. } = opened(dir.path());
        publish(&store, 0, &[("a", Some("1")), ("a", None)]).await;
        store.close(Duration::from_secs(20)).await.unwrap();

        for base in [2, 2_002, 4_002] {
            let (store, ..) = loaded(dir.path());
            abort_many(&store, base).await;
            store.close(Duration::from_secs(20)).await.unwrap();

            // The first round removes the records and the rows, and the second one the markers.
            for ms in [0, DELETIONS_STAY_MS] {
                let (store, view, _) = loaded(dir.path());
                round(&store, LOG, &view, Some(ms)).await.unwrap();
                store.close(Duration::from_secs(20)).await.unwrap();
            }

            let (store, view, rows) = loaded(dir.path());
            let batches = store.read(LOG, 0, Offset::MAX, usize::MAX).await.unwrap();
            assert_eq!((view.visible_end(), rows), (2, 2));
            assert!(batches.len() < 10, "{batches:?}");
            assert!(store.sizes()[&LOG] < 2_000);
            assert_eq!(samples::visible(&view, &batches), [1], "the tombstone");
            store.close(Duration::from_secs(20)).await.unwrap();

            // A new replica learns the same end from the batches alone.
            let copy = tempfile::TempDir::new().unwrap();
            let Opened { store, .. } = opened(copy.path());
            write(&store, 0, view.log_end, batches).await;
            store.close(Duration::from_secs(20)).await.unwrap();
            let (store, view, _) = loaded(copy.path());
            assert_eq!(view.visible_end(), 2);
            store.close(Duration::from_secs(20)).await.unwrap();
        }
    }

    #[tokio::test]
    async fn aborts_between_records_are_forgotten_only_with_the_feature_level() {
        for (forgets_aborts, rows_left) in [(false, 2_000), (true, 0)] {
            let dir = tempfile::TempDir::new().unwrap();
            let Opened { store, .. } = opened(dir.path());
            abort_many(&store, 0).await;
            publish(&store, 2_000, &[("a", Some("1"))]).await;
            store.close(Duration::from_secs(20)).await.unwrap();

            let (store, view, _) = loaded(dir.path());
            let now = Now {
                forgets_aborts,
                ..at_time(Some(0))
            };
            let clean = compact(&store, LOG, &view, now, COMPACTION_KEYS_MAX).await;
            assert_eq!(clean.unwrap().unwrap().end, 2_000);
            store.close(Duration::from_secs(20)).await.unwrap();

            let (store, view, rows) = loaded(dir.path());
            let batches = store.read(LOG, 0, Offset::MAX, usize::MAX).await.unwrap();
            assert_eq!(rows, rows_left);
            assert_eq!(samples::visible(&view, &batches), [2_000]);
            store.close(Duration::from_secs(20)).await.unwrap();
        }
    }

    #[tokio::test]
    async fn what_was_trimmed_meanwhile_is_not_brought_back() {
        let dir = tempfile::TempDir::new().unwrap();
        let Opened { store, .. } = opened(dir.path());
        publish(
            &store,
            0,
            &[
                ("a", Some("1")),
                ("a", Some("2")),
                ("a", Some("3")),
                ("a", Some("4")),
            ],
        )
        .await;
        let old = store.read(LOG, 0, 1, 1).await.unwrap().remove(0);
        write(&store, 2, 4, Vec::new()).await;
        while store.read(LOG, 0, 4, usize::MAX).await.unwrap()[0].base_offset() < 2 {}
        let new = Some(old.gap_after(None));
        let changes = vec![Change { old, new }];
        // Compact a batch that is now below the log start. The result is ignored: such batches are
        // removed lazily, so the change may or may not be applied. In both cases, reads must not
        // return the batch.
        let _ = store
            .compact(store.version(LOG), 3, changes, None)
            .await
            .unwrap();
        assert_eq!(
            records(&store, 0).await,
            [(2, "3".to_owned()), (3, "4".to_owned())]
        );
        round(&store, LOG, &view(2, 4), Some(5)).await.unwrap();
        assert_eq!(records(&store, 0).await, [(3, "4".to_owned())]);
        store.close(Duration::from_secs(20)).await.unwrap();
    }
}
