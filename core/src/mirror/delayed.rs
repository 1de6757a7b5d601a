//! The delayed records of a mirror.

use crate::backup::{DelayedBatch, Destination, ImportError, delayed_to_log};
use crate::limits::DELAY_DELIVERY_REQUESTS_MAX;
use crate::record::Batch;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use sha2::{Digest, Sha256};

/// Entries share a batch of `__later` up to this many bytes.
const SHARED_BYTES_MAX: usize = 1 << 20;

/// Identifies an exported entry across clusters. Several entries can have the same fingerprint.
pub type Fingerprint = [u8; 16];

/// Returns a hash of everything in an entry that an import keeps.
pub fn fingerprint(entry: &DelayedBatch) -> Fingerprint {
    let fields = (
        &entry.topic,
        entry.partition,
        entry.due_ms,
        entry.publish_id,
    );
    let mut hash = Sha256::new().chain_update(serde_json::to_vec(&fields).expect("plain data"));

    // A corrupt entry gets a fingerprint too. Its import then reports the fault.
    let bytes = STANDARD.decode(&entry.batch).unwrap_or_default();
    if let Ok(batch) = Batch::decode(bytes.into()) {
        hash.update(batch.without_producer().bytes());
    }

    let mut fingerprint = Fingerprint::default();
    fingerprint.copy_from_slice(&hash.finalize()[..16]);
    fingerprint
}

/// Converts the exported entries of one partition into batches for `__later`.
///
/// # Errors
/// See [`delayed_to_log`].
pub fn batches(
    entries: &[DelayedBatch],
    destination: Destination,
) -> Result<Vec<Batch>, ImportError> {
    let mut batches = Vec::new();
    let mut rest = entries;
    while !rest.is_empty() {
        let mut bytes = 0;
        let fitting = rest
            .iter()
            .take(DELAY_DELIVERY_REQUESTS_MAX)
            .take_while(|entry| {
                bytes += entry.batch.len();
                bytes <= SHARED_BYTES_MAX
            });
        let (some, later) = rest.split_at(fitting.count().max(1));
        batches.push(delayed_to_log(some, destination, None)?);
        rest = later;
    }
    Ok(batches)
}
