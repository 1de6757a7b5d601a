//! Keeps a schema registry's topic ahead of the records that refer to it.
//!
//! A producer registers a schema before it publishes a record with it. So a record that was read
//! from the source has its schema in the mirror, once the registry's topic is copied up to an end
//! that was looked up afterwards.

use super::copier::Slot;
use super::source::Source;
use crate::snapshot::holds_schemas;
use pubsub_core::mirror::wire::ItemResult;
use std::time::Duration;
use tokio::time::Instant;

/// How long records wait for their schemas before their partitions pause.
const WAIT_MAX: Duration = Duration::from_secs(5);
const CHECK_EVERY: Duration = Duration::from_millis(5);

impl Slot<'_> {
    pub(super) fn holds_schemas(&self) -> bool {
        holds_schemas(self.link.name.as_str())
    }

    /// Returns whether the records of `other` may refer to schemas in this partition. A tenant's
    /// registry, such as `shop._schemas`, serves the topics with its prefix.
    pub(super) fn has_schemas_of(&self, other: &Slot<'_>) -> bool {
        let name = self.link.name.as_str();
        let prefix = &name[..name.rfind('.').map_or(0, |dot| dot + 1)];

        // A mirror that has diverged never catches up, and its status says so.
        !other.holds_schemas()
            && other.link.name.as_str().starts_with(prefix)
            && !self.has_diverged.get()
    }

    /// Waits until this partition is copied up to the source's current end.
    pub(super) async fn await_schemas(&self, source: &Source) -> ItemResult<()> {
        let until = Instant::now() + WAIT_MAX;
        let behind = |cause: &str| format!("the schemas in {} {cause}", self.link.name);

        let from = self.copied.get().unwrap_or(0);
        let positions = vec![self.link.position(self.partition, from)];
        let page = super::content::only(source.read(positions, 0, Duration::ZERO).await);
        let end = page
            .map_err(|error| behind(&format!("cannot be read: {error}")))?
            .end;

        while self.copied.get().unwrap_or(0) < end {
            if Instant::now() >= until {
                return Err(behind("are not copied yet"));
            }
            tokio::time::sleep(CHECK_EVERY).await;
        }
        Ok(())
    }
}
