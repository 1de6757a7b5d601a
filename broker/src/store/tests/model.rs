//! Model-based test: after any sequence of writes that a replica may issue, the store matches a
//! simple list of batches, even after a crash.

use super::*;
use proptest::prelude::*;

/// The expected state of a replica.
#[derive(Clone, Debug, Default)]
struct Model {
    stored: bool,
    log_start: Offset,
    log_end: Offset,
    leader_epoch: u32,
    batches: Vec<Batch>,
    epochs: Vec<(LeaderEpoch, Offset)>,
    producers: Vec<ProducerBatch>,
}

#[derive(Clone, Debug)]
enum Step {
    /// Append batches with these record counts.
    Append(Vec<u64>),
    /// Append batches of idempotent producers, with the record counts in the first field. The same
    /// write also deletes the earlier deduplication state of the producer whose id is the second
    /// field.
    Produce(Vec<u64>, u8),
    /// Remove this many batches from the end of the log, then append one batch in a new leader
    /// epoch.
    Truncate(usize),
    /// Reset the log to start this many offsets after its end.
    Reset(u64),
    /// Advance the log start by this many records.
    Trim(u64),
    Delete,
    /// Append a batch of this many bytes. A large enough batch is written directly to a segment
    /// instead of to the head.
    Large(usize),
    /// Wait until the store has no background work left. If the field is `true`, first flush the
    /// batches in the head into segments.
    Drain(bool),
    /// Simulate compaction by replacing batches with a placeholder for removed records (a gap). The
    /// fields are the index of the first batch and the number of batches.
    Compact(usize, usize),
    /// Simulate a crash: continue with a copy of the files, taken without closing the store.
    Crash,
    Close,
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        8 => prop::collection::vec(1..5_u64, 1..4).prop_map(Step::Append),
        4 => (prop::collection::vec(1..3_u64, 1..4), 0..6_u8).prop_map(|(counts, who)| Step::Produce(counts, who)),
        3 => (0..4_usize).prop_map(Step::Truncate),
        1 => (0..9_u64).prop_map(Step::Reset),
        3 => (1..9_u64).prop_map(Step::Trim),
        1 => Just(Step::Delete),
        4 => (100..3_000_usize).prop_map(Step::Large),
        2 => any::<bool>().prop_map(Step::Drain),
        3 => (0..20_usize, 1..5_usize).prop_map(|(first, count)| Step::Compact(first, count)),
        1 => Just(Step::Crash),
        1 => Just(Step::Close),
    ]
}

impl Model {
    /// Builds the write that performs `step`, and applies it to the model.
    fn plan(&mut self, partition: TopicPartition, step: &Step) -> ReplicaWrite {
        let mut write = bare(partition, 0, 0);
        match step {
            Step::Append(counts) => counts
                .iter()
                .for_each(|count| self.append(&mut write, *count)),
            Step::Produce(counts, who) => {
                write.forgotten = vec![(uuid::Uuid::from_u128((*who).into()), self.log_end)];
                for count in counts {
                    self.take(
                        &mut write,
                        produced(self.log_end, *count, self.leader_epoch),
                    );
                }
            }
            Step::Truncate(cut) => {
                let kept = self.batches.len() - (*cut).min(self.batches.len());
                let end = self
                    .batches
                    .get(kept)
                    .map_or(self.log_end, Batch::base_offset)
                    .max(self.log_start);
                // Truncate only at batch boundaries. `end` lies inside a batch only if it is the
                // log start. In that case, keep the whole batch and move `end` to the batch's end.
                self.batches.retain(|batch| batch.base_offset() < end);
                let end = self
                    .batches
                    .last()
                    .map_or(end, |batch| batch.end_offset().max(end));
                self.epochs.retain(|(_, start)| *start < end);
                self.log_end = end;
                write.truncate_to = Some(end);
                self.leader_epoch += 1;
                self.epochs.push((LeaderEpoch(self.leader_epoch), end));
                write.epoch_starts = vec![(LeaderEpoch(self.leader_epoch), end)];
                self.append(&mut write, 2);
            }
            Step::Reset(ahead) => {
                let start = self.log_end + ahead;
                *self = Self {
                    log_start: start,
                    log_end: start,
                    leader_epoch: self.leader_epoch,
                    ..Self::default()
                };
                write.reset_to = Some(start);
                self.append(&mut write, 1);
            }
            Step::Trim(by) => {
                self.log_start = (self.log_start + by).min(self.log_end);
                self.batches
                    .retain(|batch| batch.end_offset() > self.log_start);
            }
            Step::Delete => {
                *self = Self::default();
                write.delete = true;
                return write;
            }
            Step::Large(bytes) => {
                let batch = large(self.log_end, *bytes).placed(
                    self.log_end,
                    LeaderEpoch(self.leader_epoch),
                    5,
                );
                self.take(&mut write, batch);
            }
            Step::Crash | Step::Close | Step::Drain(_) | Step::Compact(..) => {}
        }
        write.remember(&mut self.producers);
        self.stored = true;
        write.leader_epoch = LeaderEpoch(self.leader_epoch);
        write.log_start = self.log_start;
        write.log_end = self.log_end;
        write.high_watermark = self.log_start;
        write
    }

    fn append(&mut self, write: &mut ReplicaWrite, count: u64) {
        self.take(write, batch(self.log_end, count, self.leader_epoch));
    }

    fn take(&mut self, write: &mut ReplicaWrite, batch: Batch) {
        self.log_end = batch.end_offset();
        self.batches.push(batch.clone());
        write.batches.push(batch);
    }

    /// Returns compaction changes that remove up to `count` batches, starting at index `first`. The
    /// removed batches are replaced with one or more placeholders (gaps).
    fn compact(&self, first: usize, count: usize) -> Vec<Change> {
        let first = first % self.batches.len().max(1);
        let mut changes = Vec::<Change>::new();
        for old in self
            .batches
            .iter()
            .skip(first)
            .take(count)
            .filter(|old| old.base_offset() % 5 != 4)
        {
            let before = changes
                .iter_mut()
                .rev()
                .find_map(|change| change.new.as_mut());
            let before = before.filter(|gap| gap.end_offset() == old.base_offset());
            let gap = old.gap_after(before.as_deref());
            let new = match before.filter(|_| gap.base_offset() < old.base_offset()) {
                Some(before) => {
                    *before = gap;
                    None
                }
                None => Some(gap),
            };
            changes.push(Change {
                old: old.clone(),
                new,
            });
        }
        changes
    }

    fn as_stored(&self, partition: TopicPartition) -> Option<StoredReplica> {
        self.stored.then(|| StoredReplica {
            verified: Default::default(),
            partition,
            leader_epoch: LeaderEpoch(self.leader_epoch),
            log_start: self.log_start,
            log_end: self.log_end,
            high_watermark: self.log_start,
            epochs: self.epochs.clone(),
            producers: self.producers.clone(),
            transactions: Vec::new(),
            receipts: Vec::new(),
        })
    }
}

async fn compare(store: &Store, partition: TopicPartition, model: &Model, from: Offset) {
    let read = store.read(partition, from, u64::MAX, usize::MAX).await;
    if !model.stored {
        assert!(matches!(read, Err(StoreError::UnknownPartition { .. })));
        return;
    }
    let from = from.max(model.log_start);
    let expected: Vec<&Batch> = model
        .batches
        .iter()
        .filter(|batch| batch.end_offset() > from)
        .collect();
    assert_eq!(read.unwrap().iter().collect::<Vec<_>>(), expected);
}

async fn run(steps: Vec<(bool, Step)>, sealed: bool, segment_bytes: u64) {
    let open = |config| open_tuned(config, Tuning { segment_bytes });
    let config_of = |dir: &Path| {
        if sealed {
            with_key(dir, KEY_1)
        } else {
            config(dir)
        }
    };
    let mut dirs = vec![TempDir::new().unwrap()];
    let mut opened = open(config_of(dirs[0].path())).unwrap();
    let mut models = [(A, Model::default()), (B, Model::default())];
    for (second, step) in steps {
        if matches!(step, Step::Crash | Step::Close) {
            let before = opened;
            if matches!(step, Step::Crash) {
                dirs.push(copy_of(&before.store).await);
                drop(before);
            } else {
                close(before).await;
            }
            opened = open(config_of(dirs[dirs.len() - 1].path())).unwrap();
            let expected: Vec<_> = models
                .iter()
                .filter_map(|(partition, model)| model.as_stored(*partition))
                .collect();
            assert_eq!(opened.replicas, expected);
        } else if let Step::Drain(flushes) = step {
            opened.store.drain(flushes).await;
            let sizes = opened.store.sizes();
            for (partition, model) in models.iter().filter(|(_, model)| model.stored) {
                let bytes = model
                    .batches
                    .iter()
                    .map(|batch| batch.bytes().len() + if sealed { 28 } else { 0 });
                assert_eq!(sizes[partition], bytes.sum::<usize>() as u64);
            }
        } else if let Step::Compact(first, count) = step {
            let (partition, model) = &mut models[usize::from(second)];
            let changes = model.compact(first, count);
            // The store may reject the compaction if it is flushing batches from the head into
            // segments at the same time.
            if opened
                .store
                .compact(opened.store.version(*partition), 0, changes.clone(), None)
                .await
                .unwrap()
            {
                model
                    .batches
                    .retain(|batch| changes.iter().all(|change| change.old != *batch));
                model
                    .batches
                    .extend(changes.into_iter().filter_map(|change| change.new));
                model.batches.sort_by_key(Batch::base_offset);
            }
        } else {
            let (partition, model) = &mut models[usize::from(second)];
            let planned = model.plan(*partition, &step);
            write(&opened.store, vec![planned]).await.unwrap();
        }
        for (partition, model) in &models {
            compare(&opened.store, *partition, model, 0).await;
            compare(
                &opened.store,
                *partition,
                model,
                (model.log_start + model.log_end) / 2,
            )
            .await;
        }
    }
    close(opened).await;
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 60, failure_persistence: None, ..ProptestConfig::default() })]
    #[test]
    fn the_store_holds_what_a_list_would(
        steps in prop::collection::vec((any::<bool>(), step()), 1..60),
        sealed: bool,
        segment_bytes in prop::sample::select(vec![4_096, 16_384, SMALL, 64 << 20]),
    ) {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap();
        runtime.block_on(run(steps, sealed, segment_bytes));
    }
}
