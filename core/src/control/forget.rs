//! Forgetting a broker that was drained and stopped. If a broker with its id starts again, it joins as a new one, and is trusted
//! with nothing that its volume holds.

use super::Refusal;
use super::change::{Change, conflict};
use super::image::{Image, Op};
use super::machine::Control;
use super::rebalance::require_level;
use super::state::Role;
use crate::ids::{BrokerId, TopicId};
use crate::rules::{Rules, Weakening};

/// Returns the operation that removes a broker from the image (B2); none if it is not there.
pub(super) fn forget(
    image: &Image,
    broker: BrokerId,
    founders: &[BrokerId],
    rules: Rules,
) -> Result<Change, Refusal> {
    let topic = TopicId(uuid::Uuid::nil());
    if image.voters.contains_key(&broker) {
        return Err(conflict(format!(
            "broker {broker} is a voter, and voters cannot be forgotten"
        )));
    }
    let Some(entry) = image.brokers.get(&broker) else {
        return Ok(Change {
            topic,
            ops: Vec::new(),
        });
    };
    let is_drained = image.is_drained(broker)
        || (entry.draining && rules.without(Weakening::ForgetWithReplicas));
    if !is_drained {
        return Err(conflict(format!(
            "broker {broker} is not drained; run `pubsub cluster drain {broker} --wait` first"
        )));
    }
    if image.is_alive(broker) {
        return Err(conflict(format!(
            "broker {broker} is still running, and would join again; stop it first"
        )));
    }
    // Without the entry, that volume would get its vote back although it has forgotten promises.
    if entry.rolled_back && founders.contains(&broker) {
        return Err(conflict(format!(
            "broker {broker} is an initial voter whose volume was rolled back; start it once with an empty volume first"
        )));
    }
    require_level(image, "forgetting a broker")?;
    Ok(Change {
        topic,
        ops: vec![Op::RemoveBroker { id: broker }],
    })
}

impl Control {
    /// Stops sending to the brokers that an image has removed, and gossiping about them. One that still runs is found again by
    /// its own messages.
    pub(super) fn drop_forgotten(&mut self, before: &Image, image: &Image) {
        for (id, entry) in before
            .brokers
            .iter()
            .filter(|(id, _)| !image.brokers.contains_key(id))
        {
            self.known.remove(id);
            self.gossip.forget(*id, entry.storage_id, entry.boot);
            if let Role::Leading(leading) = &mut self.election.role {
                leading.sessions.remove(id);
                leading.registrations.remove(id);
            }
        }
    }
}
