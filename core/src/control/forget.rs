//! Removes a drained and stopped broker from the cluster metadata. If a broker with the same id
//! starts later, it joins as a new broker, and none of the data on its volume is trusted.

use super::Refusal;
use super::change::{Change, conflict};
use super::image::{Image, Op};
use super::machine::Control;
use super::rebalance::require_level;
use super::state::Role;
use crate::ids::{BrokerId, TopicId};
use crate::rules::{Rules, Weakening};

/// Returns the operation that removes a broker from the image, or no operation if the broker is not
/// in the image. The broker must be drained first, because every replica must be on a registered
/// broker (B2).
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
    // Do not remove an initial voter whose volume was restored from an older copy. Such a volume
    // has lost the broker's recent votes, so the broker must not vote with it. Only the
    // `rolled_back` flag in the broker's entry prevents that, and removing the entry would make the
    // broker a voter again.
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
    /// Stops sending messages to the brokers that the new image no longer lists, and removes them
    /// from gossip. If such a broker is still running, it is rediscovered when it sends a message.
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
