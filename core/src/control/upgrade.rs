//! Keeps brokers of release 0.2.0 and older out of a cluster with this release. They understand
//! control messages but not typed requests, so such a cluster would elect a controller and then
//! fail its clients.
//!
//! Only a message proves that an outdated broker is running. A registration in the image does not,
//! because a cluster that was stopped as a whole for its upgrade still has the old registrations.

use super::image::Image;
use super::machine::Control;
use crate::Mono;
use crate::ids::{BrokerId, RunId};
use crate::peer::messages::Message;
use std::ops::ControlFlow;

/// The feature level that every running broker must support. Release 0.3.0 introduced it.
const PEER_LEVEL_MIN: u16 = 8;
/// How long a process must have been registered before it stays even if the outdated broker is
/// registered too. A starting process meets the running brokers within a few rounds of gossip. One
/// that appears later was cut off, and its return must not stop the rest of the cluster.
const ESTABLISHED_AFTER_MS: Mono = 30_000;

impl Control {
    /// Reacts if a message reveals an outdated process. Returns whether to handle the message.
    pub(super) fn screen_release(
        &mut self,
        now: Mono,
        from: BrokerId,
        message: &Message,
    ) -> ControlFlow<()> {
        let Some((id, run_id)) = outdated_process(from, message) else {
            return ControlFlow::Continue(());
        };

        let reason = outdated_broker_message(id);
        if !self.takes_precedence(now, id, run_id) {
            self.halt(reason);
            return ControlFlow::Break(());
        }
        self.send(id, Message::RegisterRefused { run_id, reason });

        // Gossip is still merged, because the refusal may need the address in it.
        if matches!(message, Message::Gossip(_)) {
            ControlFlow::Continue(())
        } else {
            ControlFlow::Break(())
        }
    }

    /// Returns whether this process stays and the outdated one exits. The one that is joining the
    /// cluster exits. If both are, this one does, because the other may be serving clients.
    fn takes_precedence(&self, now: Mono, id: BrokerId, run_id: RunId) -> bool {
        let Some(image) = &self.applied else {
            return false;
        };
        if image.feature_level >= PEER_LEVEL_MIN {
            return true;
        }

        let is_other_joining = image.registered(id, run_id).is_none();
        let is_established = now >= self.unregistered_at + ESTABLISHED_AFTER_MS;
        self.is_registered() && (is_other_joining || is_established)
    }
}

/// Returns the running process of an outdated release that a message reveals, if any.
fn outdated_process(from: BrokerId, message: &Message) -> Option<(BrokerId, RunId)> {
    if let Message::Register(registration) = message {
        let is_outdated = registration.versions.1 < PEER_LEVEL_MIN;
        return is_outdated.then_some((registration.id, registration.run_id));
    }

    // A process that is already registered sends no versions, but its gossip lacks `founders`. Only
    // the sender's own entry counts: the others may describe stopped processes, and an outdated
    // broker drops the field from the entries that it passes on.
    let Message::Gossip(gossip) = message else {
        return None;
    };
    let own = gossip.entries.iter().find(|entry| entry.id == from)?;
    own.founders.is_none().then_some((from, own.run_id))
}

/// Returns whether a starting broker must look for outdated brokers, given the image on its volume.
pub fn may_have_outdated_brokers(stored: Option<&Image>) -> bool {
    stored.is_none_or(|image| {
        let mut brokers = image.brokers.values();
        image.feature_level < PEER_LEVEL_MIN
            && brokers.any(|entry| entry.versions.1 < PEER_LEVEL_MIN)
    })
}

/// Returns the exit message of a broker that is refused because broker `id` is outdated.
pub fn outdated_broker_message(id: BrokerId) -> String {
    format!(
        "broker {id} runs release 0.2.0 or older, which cannot be in one cluster with release 0.4.0 \
         or later: upgrade all brokers to 0.3.0 first, or stop all of them before you start the \
         newer release"
    )
}
