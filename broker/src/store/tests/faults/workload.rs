//! The workloads that a child process runs while the fault tests record its file operations, and
//! the expected state of the store after each step.

use super::super::migration::old_volume;
use super::super::*;

/// The contents of a store: each partition's replica state and batches.
pub(super) type State = BTreeMap<TopicPartition, (StoredReplica, Vec<Batch>)>;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Workload {
    /// Creates a volume, commits writes to it in every way that the store supports, and causes
    /// every kind of rewrite of stored batches.
    Commits,
    Reencryption,
    Migration,
    /// A migration without enough disk space to copy the old records file, so that the store must
    /// punch holes in that file.
    Punching,
}

#[derive(Clone, Debug)]
pub(super) enum Step {
    Write(Vec<ReplicaWrite>),
    /// Two writes to different partitions, which are in flight together and may be committed in
    /// either order.
    Overlap(Box<[ReplicaWrite; 2]>),
    Compact(TopicPartition, Box<Change>),
    /// Finishes the store's background work. If the flag is set, also flushes the head.
    Drain(bool),
}

/// The steps of a workload, and the expected states of the store. `states[i]` is the state before
/// step `i`, and the last entry is the state after all steps.
pub(super) struct Plan {
    pub(super) steps: Vec<Step>,
    pub(super) states: Vec<State>,
}

impl Workload {
    pub(super) const ALL: [Self; 4] = [
        Self::Commits,
        Self::Reencryption,
        Self::Migration,
        Self::Punching,
    ];

    pub(super) fn config(self, dir: &Path) -> StoreConfig {
        match self {
            Self::Commits | Self::Migration => config(dir),
            Self::Reencryption => StoreConfig {
                keys_old: vec![key(KEY_1)],
                ..with_key(dir, KEY_2)
            },
            Self::Punching => StoreConfig {
                free_bytes_min: Some(u64::MAX / 2),
                ..config(dir)
            },
        }
    }

    /// Returns the logs that the volume has before the first step.
    fn logs(self) -> Vec<(TopicPartition, Vec<Batch>)> {
        let small = (A, (0..4).map(|index| batch(index * 2, 2, 1)).collect());
        match self {
            Self::Commits => Vec::new(),
            Self::Reencryption | Self::Migration => vec![small, (B, larges(0..6, 3_000))],
            Self::Punching => vec![small, (B, larges(0..6, 30_000))],
        }
    }

    /// Creates the volume that the workload starts with.
    pub(super) async fn prepare(self, dir: &Path) {
        match self {
            Self::Commits => {}
            Self::Migration | Self::Punching => old_volume(dir, &self.logs()).await,
            Self::Reencryption => {
                let opened = open_small(with_key(dir, KEY_1)).unwrap();
                for (partition, batches) in self.logs() {
                    write(&opened.store, vec![append(partition, 0, batches)])
                        .await
                        .unwrap();
                }
                close(opened).await;
            }
        }
    }

    pub(super) fn plan(self) -> Plan {
        let mut state = State::new();
        self.logs()
            .into_iter()
            .for_each(|(at, batches)| apply(&mut state, &append(at, 0, batches)));
        let mut plan = Plan {
            steps: Vec::new(),
            states: vec![state],
        };
        if self == Self::Commits {
            commits(&mut plan);
        } else {
            plan.write([append(A, 0, vec![produced(8, 2, 1)])]);
            plan.write([ReplicaWrite {
                truncate_to: Some(4),
                ..append(B, 1, vec![batch(4, 1, 1)])
            }]);
            plan.push(Step::Drain(false));
            plan.write([append(A, 0, vec![produced(10, 1, 1)])]);
        }
        plan
    }
}

/// Adds the steps of `Workload::Commits`. With this test's settings, a commit of less than 512
/// bytes for a topic goes into the head. A commit of 8 KiB goes into a segment. An extent (a range
/// of consecutive batches in one segment) holds up to 2 KiB.
fn commits(plan: &mut Plan) {
    let in_epoch = |epoch, write| ReplicaWrite {
        leader_epoch: LeaderEpoch(epoch),
        ..write
    };
    let starts = |epoch, start, write| ReplicaWrite {
        epoch_starts: vec![(LeaderEpoch(epoch), start)],
        ..in_epoch(epoch, write)
    };
    plan.write([
        starts(
            1,
            0,
            append(A, 0, vec![produced(0, 1, 1), produced(1, 2, 1)]),
        ),
        append(B, 0, vec![batch(0, 2, 1)]),
        append(C, 0, vec![batch(0, 1, 1)]),
    ]);
    let forgotten = vec![(Uuid::from_u128(1), 3)];
    plan.write([ReplicaWrite {
        forgotten,
        ..append(A, 0, vec![produced(3, 1, 1)])
    }]);
    plan.push(Step::Drain(true));
    // The first commit is large, so it bypasses the head and goes into a new segment. The second is
    // small and goes into the head. The third is large and goes into a segment that already has
    // acknowledged batches. It also moves the second commit's batch out of the head.
    plan.write([append(A, 0, larges(4..20, 500))]);
    plan.write([append(A, 0, vec![produced(20, 2, 1)])]);
    plan.write([
        append(A, 0, larges(22..24, 9_000)),
        append(B, 0, vec![batch(2, 2, 1)]),
    ]);
    // Truncate the log in the middle of an extent (a range of consecutive batches in one segment).
    plan.write([ReplicaWrite {
        truncate_to: Some(18),
        ..starts(2, 18, append(A, 0, vec![produced(18, 2, 2)]))
    }]);
    // Compact two batches: one that is stored in a segment (partition A), and one that is in the
    // head (partition B).
    for (partition, old) in [(A, large(11, 500)), (B, batch(2, 2, 1))] {
        plan.push(Step::Compact(
            partition,
            Box::new(Change {
                new: Some(old.gap_after(None)),
                old,
            }),
        ));
    }
    // Partition B fills a segment and continues in a new one. Then the log starts of both
    // partitions advance. B's full segment becomes empty and is deleted. Most batches in A's
    // segment are now below the log start, so that segment is rewritten.
    plan.write([append(B, 0, larges(4..6, 70_000))]);
    plan.write([append(B, 0, larges(6..7, 9_000))]);
    plan.write([bare(B, 6, 7), in_epoch(2, bare(A, 8, 20))]);
    plan.push(Step::Drain(false));
    plan.write([
        ReplicaWrite {
            reset_to: Some(50),
            ..append(B, 50, vec![batch(50, 1, 1)])
        },
        ReplicaWrite {
            delete: true,
            ..bare(C, 0, 0)
        },
    ]);
    plan.push(Step::Drain(true));
    plan.write([in_epoch(2, append(A, 8, vec![produced(20, 1, 2)]))]);
    // A small commit runs while a large one is written into its segment.
    plan.push(Step::Overlap(Box::new([
        append(B, 50, larges(51..52, 9_000)),
        in_epoch(2, append(A, 8, vec![produced(21, 1, 2)])),
    ])));
}

fn larges(offsets: std::ops::Range<Offset>, bytes: usize) -> Vec<Batch> {
    offsets.map(|base| large(base, bytes)).collect()
}

impl Plan {
    /// Returns the states in which a power failure may leave the store. `notes` counts the notes
    /// that the workload had made by then with a given text.
    pub(super) fn allowed(&self, notes: impl Fn(&str) -> usize) -> Vec<State> {
        let (done, begun) = (notes("acknowledged"), notes("begun"));
        let mut allowed = self.states[done..=begun].to_vec();
        let [Step::Overlap(writes)] = &self.steps[done..begun] else {
            return allowed;
        };

        for write in writes.iter() {
            let mut alone = self.states[done].clone();
            apply(&mut alone, write);
            allowed.push(alone);
        }
        for write in writes.iter().filter(|write| notes(&synced(write)) > 0) {
            let written = self.states[begun].get(&write.partition);
            allowed.retain(|state| state.get(&write.partition) == written);
        }
        allowed
    }

    fn write(&mut self, writes: impl Into<Vec<ReplicaWrite>>) {
        self.push(Step::Write(writes.into()));
    }

    fn push(&mut self, step: Step) {
        let mut state = self.states.last().unwrap().clone();
        match &step {
            Step::Write(writes) => writes.iter().for_each(|write| apply(&mut state, write)),
            Step::Overlap(writes) => writes.iter().for_each(|write| apply(&mut state, write)),
            Step::Compact(partition, change) => {
                let batches = &mut state.get_mut(partition).unwrap().1;
                *batches
                    .iter_mut()
                    .find(|batch| **batch == change.old)
                    .unwrap() = change.new.clone().unwrap();
            }
            Step::Drain(_) => {}
        }
        self.steps.push(step);
        self.states.push(state);
    }
}

pub(super) fn apply(state: &mut State, write: &ReplicaWrite) {
    let ReplicaWrite {
        partition,
        leader_epoch,
        log_start,
        log_end,
        high_watermark,
        ..
    } = *write;
    let before = state
        .remove(&partition)
        .filter(|_| write.reset_to.is_none());
    if write.delete {
        return;
    }
    let (mut epochs, mut producers, mut batches) = before
        .map(|(replica, batches)| (replica.epochs, replica.producers, batches))
        .unwrap_or_default();
    if let Some(end) = write.truncate_to {
        epochs.retain(|(_, start)| *start < end);
        batches.retain(|batch| batch.base_offset() < end);
    }
    epochs.extend(&write.epoch_starts);
    batches.extend(write.batches.iter().cloned());
    batches.retain(|batch| batch.end_offset() > log_start);
    write.remember(&mut producers);
    let replica = StoredReplica {
        verified: Default::default(),
        partition,
        leader_epoch,
        log_start,
        log_end,
        high_watermark,
        epochs,
        producers,
        transactions: Vec::new(),
        receipts: Vec::new(),
    };
    state.insert(partition, (replica, batches));
}

/// Returns the note that is made when one of two overlapping writes is acknowledged.
fn synced(write: &ReplicaWrite) -> String {
    format!("synced {} to {}.", write.partition, write.log_end)
}

impl Step {
    /// Runs the step, and calls `acknowledge` as soon as the store acknowledges it. On failure,
    /// returns the error from [`Store::failed`].
    pub(super) async fn run(
        self,
        store: &Store,
        acknowledge: impl FnOnce() + Send + 'static,
    ) -> Result<(), Arc<StoreError>> {
        let is_done = match self {
            Self::Write(writes) => {
                let (tx, rx) = oneshot::channel();
                let done = move |_| {
                    acknowledge();
                    tx.send(()).unwrap();
                };
                store.write(WriteId(7), writes, done).await.is_ok() && rx.await.is_ok()
            }
            Self::Overlap(writes) => {
                let commit = async |write: ReplicaWrite| {
                    let (tx, rx) = oneshot::channel();
                    let text = synced(&write);
                    let done = move |_| {
                        super::note(&text);
                        tx.send(()).unwrap();
                    };
                    store.write(WriteId(7), vec![write], done).await.is_ok() && rx.await.is_ok()
                };
                let [first, second] = *writes;
                let are_synced = tokio::join!(commit(first), commit(second)) == (true, true);
                are_synced.then(acknowledge).is_some()
            }
            Self::Compact(partition, change) => loop {
                // Retry, because a compaction is rejected while the disk is full.
                match store
                    .compact(store.version(partition), 0, vec![(*change).clone()], None)
                    .await
                {
                    Ok(false) => {}
                    result => break result.map(|_| acknowledge()).is_ok(),
                }
            },
            Self::Drain(flushes) => {
                let (done, drained) = oneshot::channel();
                store.request(Request::Drain(flushes, done)).await.is_ok()
                    && drained.await.map(|()| acknowledge()).is_ok()
            }
        };
        if is_done {
            Ok(())
        } else {
            Err(store.failed().await)
        }
    }
}
