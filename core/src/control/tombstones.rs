//! Drops the tombstones of deleted topics once no broker needs them.
//!
//! A broker deletes a topic's data only if the image has a tombstone for the topic (T1). The
//! tombstone must therefore be kept until every broker has recorded the deletion on disk.
//!
//! A broker starts that write when it applies the tombstone. If it crashes before the write
//! completes, it registers again after its restart. So the controller drops a tombstone in two
//! periodic checks. At the first, every broker must have applied the tombstone. By the second, none
//! may have registered again.

use super::image::{BrokerState, Image};
use super::machine::Control;
use super::state::Role;
use crate::Mono;
use crate::ids::{At, BrokerId};
use std::collections::BTreeMap;
use std::sync::Arc;

/// No tombstones are dropped until there are more than this many. Keeping them is cheap, whereas
/// dropping any sends a full image to every broker.
const KEPT: usize = 1_000;

impl Control {
    /// If the image has more than `KEPT` tombstones, proposes a new image without the tombstones
    /// that are no longer needed. Returns whether a new image was committed immediately.
    pub(super) fn forget_deleted(&mut self, now: Mono) -> bool {
        let Role::Leading(leading) = &mut self.election.role else {
            return false;
        };
        let image = &leading.current;
        if image.tombstones.len() <= KEPT || now < leading.next_forget {
            return false;
        }
        leading.next_forget = now + self.timing.tombstones;
        let applied = leading
            .sessions
            .iter()
            .map(|(id, session)| (*id, session.applied))
            .collect();
        let obeyed = obeyed_by_all(image, &applied);
        let Some(before) = std::mem::replace(&mut leading.obeyed, obeyed) else {
            return false;
        };
        let restarted = image
            .brokers
            .values()
            .any(|entry| entry.broker_epoch.0 > before);
        if obeyed.is_none()
            || restarted
            || image.tombstones.values().all(|version| *version > before)
        {
            return false;
        }
        let at = At {
            epoch: leading.epoch,
            version: image.at.version + 1,
        };
        let image = Arc::new(image.without_tombstones(before, at));
        self.send_proposal(now, image, Vec::new(), Vec::new(), Vec::new());
        matches!(&self.election.role, Role::Leading(leading) if leading.inflight.is_none())
    }
}

/// Returns the newest image version that every broker has applied, or `None` if a broker is down.
/// Drained brokers that are down are ignored.
fn obeyed_by_all(image: &Image, applied: &BTreeMap<BrokerId, At>) -> Option<u64> {
    let mut least = image.at.version;
    for (id, entry) in &image.brokers {
        if entry.state == BrokerState::Fenced {
            if image.is_drained(*id) {
                continue;
            }
            return None;
        }
        least = least.min(applied.get(id)?.version);
    }
    Some(least)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::control::fixture;

    #[test]
    fn a_tombstone_is_needed_while_a_broker_is_away_or_behind() {
        let mut image = fixture::image(3);
        image.at.version = 9;
        let at = |version| At {
            version,
            ..image.at
        };
        let mut applied: BTreeMap<_, _> = (1..=3).map(|id| (BrokerId(id), at(9))).collect();
        assert_eq!(obeyed_by_all(&image, &applied), Some(9));
        applied.insert(BrokerId(2), at(7));
        assert_eq!(obeyed_by_all(&image, &applied), Some(7));
        let mut entry = fixture::broker(3);
        entry.state = BrokerState::Fenced;
        image.brokers.insert(BrokerId(3), entry.clone());
        assert_eq!(obeyed_by_all(&image, &applied), None);
        entry.draining = true;
        image.brokers.insert(BrokerId(3), entry);
        assert_eq!(
            obeyed_by_all(&image, &applied),
            Some(7),
            "it was emptied and taken away"
        );
    }
}
