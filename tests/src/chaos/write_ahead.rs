//! Checks that the brokers keep the size of SQLite's write-ahead logs bounded.

use crate::cluster::Cluster;
use crate::history::History;
use crate::history::check::{Rule, Violation};
use crate::workload::Stop;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

/// The size above which a broker's write-ahead log counts as unbounded.
const LIMIT: u64 = 64 << 20;
/// The interval between measurements.
const BETWEEN: Duration = Duration::from_millis(50);

/// Records the size of the largest write-ahead log of any broker until `stop` is signaled.
pub(super) async fn measure(cluster: Arc<Cluster>, stop: Stop) -> History {
    let mut history = History::default();
    while !stop.stopped() {
        for id in cluster.ids() {
            history.write_ahead_max = history
                .write_ahead_max
                .max(largest(&cluster.place(id).data));
        }
        tokio::time::sleep(BETWEEN).await;
    }
    history
}

/// Returns a violation if the largest measured write-ahead log exceeds the limit.
pub(super) fn judge(history: &History) -> Option<Violation> {
    let largest = history.write_ahead_max;
    let what = || format!("a write-ahead log grew to {largest} bytes, past {LIMIT}");
    (largest > LIMIT).then(|| Violation::of(Rule::WriteAheadIsBounded, what()))
}

fn largest(data: &Path) -> u64 {
    let logs = ["pubsub.sqlite-wal", "meta.sqlite-wal"].map(|name| data.join(name));
    logs.iter()
        .filter_map(|log| Some(log.metadata().ok()?.len()))
        .max()
        .unwrap_or_default()
}
