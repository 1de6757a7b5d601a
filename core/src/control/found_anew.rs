//! Recovers a cluster after a majority of its voters have lost their volumes. A voter that kept its
//! volume becomes the only voter.
//!
//! Recovery is safe only if the other voters' volumes, and the votes recorded on them, are really
//! gone. This code cannot prove that. The administrator asserts it by requesting the recovery, and
//! the code checks only what it can observe.
//!
//! After the recovery, all other brokers join as if they had new volumes. The configured initial
//! voters then become voters again, one at a time.

use super::image::Image;
use super::machine::Control;
use super::{Action, Refusal, Ticket};
use crate::Mono;
use crate::ids::{At, BrokerId, ControllerEpoch, Start, TopicId, Voter};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use uuid::Uuid;

/// How far a recovery advances the epoch and version counters. The brokers that lost their volumes
/// may have used values that this broker never saw, and those values must not be used again.
const LEAP: u32 = 1 << 20;

impl Control {
    /// Recovers the cluster by making this broker the only voter and the controller. `lost` lists
    /// the brokers whose volumes are gone. The request is rejected if the voters outside `lost`
    /// still form a majority, or if a broker in `lost` is still running on its volume.
    pub(super) fn found_anew(&mut self, now: Mono, ticket: Ticket, lost: &BTreeSet<BrokerId>) {
        let accepted = match self.last_of_its_kind(now, lost) {
            Ok(accepted) => accepted,
            Err(detail) => {
                return self.act(Action::Reply {
                    ticket,
                    result: Err(Refusal::Conflict { detail }),
                });
            }
        };
        let me = Voter {
            id: self.me,
            storage_id: self.hard.storage_id,
        };
        self.hard.epoch = ControllerEpoch(self.hard.epoch.max(self.seen_epoch).0 + u64::from(LEAP));
        self.hard.voted_for = Some(me);
        let image = Arc::new(accepted.with_only_voter(me, self.hard.epoch, LEAP));
        // Act as if no broker had an image yet, so that the whole image is sent. The new image
        // cannot be expressed as operations on the old one.
        let nothing = Arc::new(Image {
            at: At::default(),
            ..Image::clone(&image)
        });
        self.enter_office(now, nothing, BTreeMap::from([(self.me, At::default())]));
        let replies = vec![(ticket, TopicId(Uuid::nil()), true)];
        self.send_proposal(now, image, Vec::new(), replies, Vec::new());
    }

    /// Returns the image to recover from, or the reason why recovery is not allowed.
    fn last_of_its_kind(&self, now: Mono, lost: &BTreeSet<BrokerId>) -> Result<Arc<Image>, String> {
        if let Some(controller) = self
            .election
            .controller
            .filter(|_| self.hears_controller(now))
        {
            return Err(format!(
                "broker {controller} is controller: the cluster works and needs no recovery"
            ));
        }
        let accepted = self.hard.accepted.clone().ok_or_else(|| {
            format!(
                "broker {} has no cluster metadata: use a broker that kept its volume",
                self.me
            )
        })?;
        // Collect the running voters that still have the volume with which they became voters. Each
        // maps to `true` if that volume was restored from an old copy. Such a broker cannot vote.
        let seen = std::iter::once(&self.gossip.own).chain(self.gossip.lively(now, &self.timing));
        let running: BTreeMap<BrokerId, bool> = seen
            .filter(|entry| accepted.is_voter(entry.id, entry.storage_id))
            .map(|entry| {
                let voter = Voter {
                    id: entry.id,
                    storage_id: entry.storage_id,
                };
                (
                    entry.id,
                    self.is_old_copy(
                        voter,
                        Start {
                            boot: entry.boot,
                            run_id: entry.run_id,
                        },
                    ),
                )
            })
            .collect();
        let intact = |id: &&BrokerId| !accepted.lacks_vote(**id) && running.get(id) != Some(&true);
        let left = accepted
            .voters
            .keys()
            .filter(intact)
            .filter(|id| !lost.contains(id))
            .count();
        if left * 2 > accepted.voters.len() {
            return Err(format!(
                "no recovery is needed, because {left} of {} voters are not lost. Voters are the brokers \
                 that elect the controller, and a majority is enough: start the remaining voters",
                accepted.voters.len()
            ));
        }
        match lost
            .iter()
            .filter(intact)
            .find(|id| running.contains_key(id))
        {
            Some(id) => Err(format!(
                "broker {id} is running with its volume, so it is not lost"
            )),
            None => Ok(accepted),
        }
    }
}
