//! Names for the invariants of `docs/internals/protocol.md`, shared by the code, the metrics and
//! the simulator.

use serde::{Deserialize, Serialize};

/// An invariant's id.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Invariant {
    /// At most one controller per epoch.
    E1,
    /// An election promise is synced to disk before it is sent, and the promised epoch never
    /// decreases.
    E2,
    /// Committed images form one chain, and the applied image never regresses.
    M1,
    /// Every acknowledged admin change is in all later committed images until undone.
    M2,
    /// Acknowledged `acks=all` records are never lost.
    R1,
    /// Two replicas have the same epoch and bytes at every offset that is below both high
    /// watermarks.
    R2,
    /// Committed offsets are never reused; the high watermark grows within a leader epoch.
    R3,
    /// There is at most one leader per partition and leader epoch, and a process becomes leader at
    /// most once in each epoch.
    R4,
    /// A replica never truncates below its own high watermark.
    R5,
    /// Consumers see strictly increasing offsets of committed records only.
    R6,
    /// A restarted replica leads only once its log is known to hold all committed records.
    R7,
    /// A producer's sequence is stored at most once per partition.
    P1,
    /// At most one member owns a partition, and commits of fenced members are rejected.
    G1,
    /// If consumers commit after processing, every produced record is processed.
    G2,
    /// Every partition of a group's topics has a live member as its target owner.
    G3,
    /// A job whose acknowledgement was confirmed to the worker is not redelivered.
    W1,
    /// Records with the same key are delivered one at a time, in order.
    W2,
    /// No record or offset of an aborted or undecided transaction is read as committed.
    X1,
    /// A transaction commits in all its partitions and groups or in none, and an acknowledged
    /// commit is kept.
    X2,
    /// A fenced producer commits nothing.
    X3,
    /// After faults stop, every transaction ends.
    X4,
    /// A replica's transaction state is determined by its log.
    X5,
    /// A rebalance starts a move only in a healthy cluster, and never lowers the number of
    /// replicas.
    B1,
    /// Every replica is on a registered broker.
    B2,
    /// Data is removed only after a tombstone or a replica move, or if it is below the log start.
    /// That log start is never above the high watermark.
    T1,
    /// After faults stop, leadership and ISRs recover.
    V1,
    /// While one broker is slow, hung or partly cut off, the others serve without it.
    V2,
    /// Discovery and gossip never change a persisted decision.
    D1,
}
