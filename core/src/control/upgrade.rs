//! Prevents brokers of release 0.2.0 and older from running in one cluster with this release. Those
//! outdated brokers understand control plane messages, but not the typed requests that brokers now
//! send each other. A mixed cluster would therefore elect a controller, but fail client requests.
//!
//! Only a message from an outdated broker proves that it is running. Its registration in the image
//! is no proof, because a cluster that was stopped completely for an upgrade still has the old
//! registrations.

use super::image::Image;
use super::machine::Control;
use crate::Mono;
use crate::ids::{BrokerId, RunId};
use crate::peer::messages::Message;
use std::ops::ControlFlow;

/// The feature level that every running broker must support. Release 0.3.0 introduced it.
const PEER_LEVEL_MIN: u16 = 8;
/// After this process has been registered for this many milliseconds, it no longer exits when it
/// detects a registered broker of an outdated release.
///
/// A starting process learns of all running brokers within a few rounds of gossip. An outdated
/// broker that appears later was therefore cut off from the cluster. Its return must not make all
/// other brokers exit.
const ESTABLISHED_AFTER_MS: Mono = 30_000;

impl Control {
    /// Checks whether a message shows that a broker of an outdated release is running. If so,
    /// either this process exits, or the outdated process is sent a refusal that makes it exit.
    /// Returns whether the caller should still handle the message.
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

        // Handle a gossip message even from an outdated broker. It contains that broker's address,
        // which may be needed to deliver the refusal.
        if matches!(message, Message::Gossip(_)) {
            ControlFlow::Continue(())
        } else {
            ControlFlow::Break(())
        }
    }

    /// Returns `true` if this process keeps running and the outdated process must exit, and `false`
    /// for the reverse.
    ///
    /// In general, the process that is still joining the cluster exits. If both processes are
    /// joining, this process exits, because the outdated process may be serving clients.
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

    // A process that is already registered does not send its versions again. Detect an outdated one
    // by its gossip entry, which has no `founders` field.
    //
    // Check only the sender's own entry. Other entries may describe stopped processes, or may have
    // lost the field when an outdated broker forwarded them.
    let Message::Gossip(gossip) = message else {
        return None;
    };
    let own = gossip.entries.iter().find(|entry| entry.id == from)?;
    own.founders.is_none().then_some((from, own.run_id))
}

/// Returns whether a starting broker must check for running brokers of release 0.2.0 or older.
/// `stored` is the image on its volume. The check is needed if there is no image, or if the image
/// shows that such brokers may still be in the cluster.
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
