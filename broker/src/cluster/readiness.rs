//! Whether a broker is ready for clients, and for a rolling update to continue.

use crate::cluster::broker::Broker;
use pubsub_core::ids::TopicName;
use pubsub_core::limits::GROUPS_TOPIC;

impl Broker {
    /// Checks whether this broker can serve clients.
    ///
    /// # Errors
    /// Returns a human-readable description of what the broker is waiting for.
    pub fn ready(&self) -> Result<(), String> {
        if self.inner.stopping.is_cancelled() {
            return Err("the broker is stopping".to_owned());
        }
        let status = self.status();
        if !status.registered {
            return Err(match status.controller {
                Some(controller) => {
                    format!("waiting to be registered by the controller, broker {controller}")
                }
                None => "waiting for a controller: a majority of the voters (the brokers that elect the \
                    controller) must be up"
                    .to_owned(),
            });
        }

        // Report this broker as not ready only if the other brokers are known to be serving clients
        // without it. Losing contact is not enough. Otherwise, when a cluster has no controller,
        // every broker would become unready and be removed from the load balancer.
        if self
            .ends()
            .detached()
            .borrow()
            .as_ref()
            .is_some_and(|detached| detached.is_excluded)
        {
            return Err(
                "the other brokers serve without this one: it is cut off from some or all of them, or its \
                disk is stalled"
                    .to_owned(),
            );
        }

        self.caught_up()?;
        match status.awaits_vote {
            true => Err(
                "waiting to vote again: this broker has a new volume, so it cannot vote in \
                controller elections until the controller gives it a vote, in about 30 s"
                    .to_owned(),
            ),
            false => Ok(()),
        }
    }

    /// Checks that this broker's replicas have caught up since startup, so that a rolling update
    /// may stop the next broker. The check also passes if the replicas have made no progress for a
    /// while. Once it has passed, falling behind again does not make the broker unready.
    ///
    /// While the disk is full, the check ignores replicas that cannot grow, and its result is not
    /// final. Otherwise a cluster with full disks could not be restarted.
    /// That exception does not apply while the files of a corrupt volume take up the space.
    fn caught_up(&self) -> Result<(), String> {
        let mut state = self
            .inner
            .catch_up
            .lock()
            .expect("no holder of this lock panics");
        let (Some(catch_up), Some(image)) = (state.as_mut(), self.image()) else {
            return Ok(());
        };
        let full = self.inner.store.storage_full() && self.inner.store.quarantined_bytes() == 0;
        let reserve = self.inner.store.has_reserve();
        let can_grow = |topic: &TopicName| !full || (reserve && topic.as_str() == GROUPS_TOPIC);
        let behind: Vec<_> = image
            .behind(self.inner.id)
            .filter(|(topic, _)| can_grow(topic))
            .collect();
        let log_ends = behind
            .iter()
            .map(|(_, at)| (*at, self.last_end(*at).unwrap_or_default()))
            .collect();
        let now = u64::try_from(self.inner.started.elapsed().as_millis())
            .expect("milliseconds fit 64 bits");
        if let (true, [(topic, at), more @ ..]) = (catch_up.waits(now, log_ends), &behind[..]) {
            let partition = at.partition;
            let more = more.len();
            return Err(format!(
                "catching up: not in sync yet in {topic}/{partition}, and {more} other partitions"
            ));
        }
        if !full {
            *state = None;
        }
        Ok(())
    }
}
