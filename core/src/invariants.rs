//! Names for the invariants of `docs/internals/protocol.md`, shared by the code, the metrics and
//! the simulator.

use serde::{Deserialize, Serialize};

/// An invariant's id.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Invariant {
    /// At most one controller per epoch.
    E1,
    /// When a broker promises an epoch in an election, it syncs the promise to disk before sending
    /// it. The promised epoch never decreases.
    E2,
    /// Each committed image (version of the cluster metadata) is derived from the previous one, and
    /// a broker never goes back to an older image.
    M1,
    /// Once an admin change is acknowledged, every later committed image contains it, unless
    /// another change undoes it.
    M2,
    /// Records acknowledged with `acks=all` survive the loss of volumes, within two limits. At most
    /// `min_isr - 1` in-sync replicas may lose their volumes, and only a minority of the voters may
    /// lose theirs.
    R1,
    /// Two replicas have the same epoch and bytes at every offset that is below both high
    /// watermarks.
    R2,
    /// The offsets of committed records are never reused. Within a leader epoch, the high watermark
    /// only increases.
    R3,
    /// There is at most one leader per partition and leader epoch, and a process becomes leader at
    /// most once in each epoch.
    R4,
    /// A replica never truncates below its own high watermark.
    R5,
    /// Consumers see strictly increasing offsets of committed records only.
    R6,
    /// A restarted replica becomes leader only after its log is known to hold all committed
    /// records.
    R7,
    /// A log that holds a deleted or transactional record also gets its tombstone or marker,
    /// whichever replicas it is copied from.
    C1,
    /// A partition stores each sequence number of a producer at most once.
    P1,
    /// At most one member owns a partition, and commits of fenced members are rejected.
    G1,
    /// If consumers commit after processing, every produced record is processed.
    G2,
    /// Every partition of a group's topics is assigned to a live member, which owns the partition
    /// or is due to take it over.
    G3,
    /// After a log has lost its end, no stored position or late report skips a later record.
    G4,
    /// A job whose acknowledgement was confirmed to the worker is not redelivered.
    W1,
    /// Records with the same key are delivered one at a time, in order.
    W2,
    /// Each dead letter is redriven at most once, and one that was reported as redriven is a job of
    /// its queue.
    W3,
    /// A redriven job reaches only the group in which it failed. A record that inherits the job's
    /// headers reaches every group.
    W4,
    /// With priorities, a job is delivered only if no earlier topic has one that could be.
    W5,
    /// A topic that matches a stored selector later is read from its beginning.
    W6,
    /// An acknowledged delayed record that is not cancelled is stored in its topic exactly once, and
    /// not before it is due.
    L1,
    /// A delayed record that was reported as cancelled is never delivered.
    L2,
    /// A delayed record never overtakes one with the same key or explicit partition that was stored
    /// before it and is due no later, also if partitions are added in between.
    L3,
    /// Within the deduplication window, a request with an idempotency key is stored at most once,
    /// and each repeat returns the first result.
    I1,
    /// Once a request is acknowledged, another request with the same idempotency key is rejected for
    /// the rest of the window.
    I2,
    /// A reader of committed records never gets a record or a consumer offset of an aborted or
    /// undecided transaction.
    X1,
    /// A transaction commits in all its partitions and groups or in none, and an acknowledged
    /// commit is kept.
    X2,
    /// Once a transactional id has a newer epoch, its earlier producers are fenced and can commit
    /// nothing.
    X3,
    /// After faults stop, every transaction ends.
    X4,
    /// A replica's transaction state is determined by its log.
    X5,
    /// A cluster rebalance starts moving a replica only while the cluster is healthy. It never
    /// lowers a partition's number of replicas.
    B1,
    /// Every replica is on a registered broker.
    B2,
    /// Data is removed only if its topic was deleted, if its replica was moved to another broker,
    /// if its log starts over (C1), or if it is below the log start offset. The log start offset is
    /// never above the high watermark.
    T1,
    /// After faults stop, leadership and ISRs recover.
    V1,
    /// While one broker is slow, hung or partly disconnected, the other brokers continue to serve
    /// clients without it.
    V2,
    /// Discovery and gossip never change a persisted decision.
    D1,
    /// A subscriber of a shared tail takes every matching record from its start on, once and in
    /// order, or learns that it is behind.
    F1,
    /// A search by key returns what a filtered scan would.
    F2,
    /// A client learns of a gap before it gets an id that lies past the gap.
    F3,
}
