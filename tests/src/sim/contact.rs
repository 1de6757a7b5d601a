//! Simulates how each broker checks whether it is cut off from the cluster. In the simulator, the
//! discovery service never responds. That is the harder case, because each broker must rely on the
//! responses of its peers alone.

use super::network::Body;
use super::world::World;
use pubsub_core::contact::{Detached, Local, Membership, Source};
use pubsub_core::control::image::Image;
use pubsub_core::ids::BrokerId;

// The simulator uses a single event to tick both the contact state machine and the health monitor,
// so their tick intervals must be equal.
const _: () = assert!(pubsub_core::contact::TICK_MS == pubsub_core::health::TICK_MS);

impl World {
    /// Returns the image that a running broker has applied.
    pub(crate) fn image_of(&self, id: BrokerId) -> Option<&Image> {
        self.nodes[&id]
            .process
            .as_ref()?
            .control
            .image()
            .map(AsRef::as_ref)
    }

    /// If a running broker has detected that it is cut off from the cluster, returns the details of
    /// that state. Otherwise returns `None`.
    pub(crate) fn detached(&self, id: BrokerId) -> Option<Detached> {
        self.nodes[&id]
            .process
            .as_ref()?
            .contact
            .detached(&self.local_contact(id)?)
    }

    pub(crate) fn local_contact(&self, id: BrokerId) -> Option<Local> {
        let health = self.nodes[&id].process.as_ref()?.monitor.assessment();
        Some(Local::new(
            id,
            self.image_of(id)?,
            &self.status(id)?,
            health,
        ))
    }

    pub(crate) fn contact_tick(&mut self, id: BrokerId) {
        let (Some(local), Some(image)) = (self.local_contact(id), self.image_of(id)) else {
            return;
        };
        let brokers = image.brokers.keys().copied().collect();
        let Some(process) = self
            .nodes
            .get_mut(&id)
            .and_then(|node| node.process.as_mut())
        else {
            return;
        };

        for source in process.contact.tick(&local, &brokers) {
            if let Source::Broker(peer) = source {
                self.send_body(id, peer, Body::MembershipRequest);
            }
        }
    }

    pub(crate) fn report_membership(&mut self, from: BrokerId, to: BrokerId) {
        let own = self.local_contact(from).map(|local| local.membership);
        self.send_body(from, to, Body::Membership(own));
    }

    pub(crate) fn membership_arrives(
        &mut self,
        from: BrokerId,
        to: BrokerId,
        theirs: Option<&Membership>,
    ) {
        let Some(local) = self.local_contact(to) else {
            return;
        };
        if let Some(process) = self
            .nodes
            .get_mut(&to)
            .and_then(|node| node.process.as_mut())
        {
            process
                .contact
                .responded(&local, Source::Broker(from), theirs);
        }
    }
}
