//! Recovers a cluster after most voters have lost their volumes. A voter that kept its volume
//! becomes the only voter.
//!
//! This code cannot prove that the other voters' volumes, and the election promises stored on them,
//! are really gone. The administrator asserts that by requesting the recovery, and the code checks
//! only what it can observe. All other brokers then join like brokers with new volumes, and
//! founders regain their votes one at a time.

use super::image::Image;
use super::machine::Control;
use super::{Action, Refusal, Ticket};
use crate::Mono;
use crate::ids::{At, BrokerId, ControllerEpoch, Start, TopicId, Voter};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use uuid::Uuid;

/// The number of epochs and versions to skip. The lost brokers may have used some that this broker
/// never saw.
const LEAP: u32 = 1 << 20;

impl Control {
    /// Makes this broker the only voter and the controller. The request is rejected if a majority
    /// of the voters remains without the `lost` brokers, or if a `lost` broker is still running on
    /// its volume.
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
        // Maps each running broker that uses a voter's volume to whether that volume was restored
        // from an old copy. A broker on such a copy cannot vote.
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
