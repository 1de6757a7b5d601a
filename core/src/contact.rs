//! Tracks whether a broker is still in contact with its cluster, and which partitions the broker
//! may serve after it has lost contact.
//!
//! A broker that has lost contact with the controller cannot know whether the cluster has continued
//! without it, or has no controller at all. However, a partition can commit records only with the
//! help of an ISR member. So the broker's information about a partition is still current if all ISR
//! members respond, and none reports the broker as fenced.
//!
//! A broker that is in contact with the controller knows each partition's leader. It can serve a
//! partition only if it can reach that leader.
//!
//! Time is measured in ticks, which are counted only while this process runs. A pause of this
//! process therefore does not make other brokers appear unresponsive.

use crate::control::Status;
use crate::control::image::{Image, PartitionEntry};
use crate::health::assessment::Assessment;
use crate::ids::{At, BrokerId, ClusterId};
use crate::rules::{Rules, Weakening};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// The time between two ticks, in milliseconds, before it is multiplied by `PUBSUB_TIMEOUT_SCALE`.
pub const TICK_MS: u64 = 250;
/// How many ticks after its last confirmation from the controller this broker queries the
/// controller again.
const PROBE_TICKS: u64 = 4;
/// After this many ticks without confirmation from the controller, this broker asks all other
/// brokers and the discovery service which brokers are alive.
const SEARCH_TICKS: u64 = 8;
/// The number of ticks for which a response from another broker counts as proof of contact. The
/// period is long enough for several controller elections.
const TIMEOUT_TICKS: u64 = 20;

/// One broker's view of which brokers are alive. Brokers exchange this view directly and through
/// the discovery service.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Membership {
    /// The sender's cluster.
    pub cluster_id: ClusterId,
    /// The position (epoch and version) of the metadata image that the sender has applied.
    pub at: At,
    /// The brokers that are not fenced in the sender's image, including brokers that are draining.
    pub alive: BTreeSet<BrokerId>,
    /// Whether the sender has a controller, is registered, and has a working disk.
    pub is_serving: bool,
}

/// The state that a broker knows locally, without querying others.
#[derive(Clone, Debug)]
pub struct Local {
    /// This broker's view of the membership.
    pub membership: Membership,
    /// The controller whose heartbeats this broker receives. If this broker is the controller, its
    /// own id.
    pub controller: Option<BrokerId>,
    /// Whether this broker's disk has stopped completing writes.
    pub is_disk_stalled: bool,
    /// The live brokers to which this broker's links are down.
    pub cut_from: BTreeSet<BrokerId>,
    /// Whether this broker has more links down than each of the brokers in `cut_from`.
    pub has_most_cuts: bool,
}

impl Local {
    /// Collects this broker's local state from the image that it has applied, its control plane's
    /// status and its health monitor's assessment.
    pub fn new(me: BrokerId, image: &Image, status: &Status, health: &Assessment) -> Self {
        let is_disk_stalled = health.is_stalled(me);
        let membership = Membership {
            cluster_id: image.cluster_id,
            at: image.at,
            alive: image
                .brokers
                .keys()
                .copied()
                .filter(|id| image.is_alive(*id))
                .collect(),
            is_serving: status.controller.is_some() && status.registered && !is_disk_stalled,
        };

        let cuts = |id| health.cut_from(id).filter(|peer| image.is_alive(*peer));
        let cut_from: BTreeSet<_> = cuts(me).collect();
        let has_most_cuts = cut_from
            .iter()
            .all(|peer| cuts(*peer).count() < cut_from.len());
        Self {
            membership,
            controller: status.controller,
            is_disk_stalled,
            cut_from,
            has_most_cuts,
        }
    }
}

/// Where a [`Membership`] is requested from.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Source {
    /// Another broker.
    Broker(BrokerId),
    /// The discovery service, which returns the membership that the controller recently sent it.
    Discovery,
}

/// The state of a broker that has lost contact with the controller or another live broker, or whose
/// disk is stalled.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Detached {
    /// This broker, plus the brokers that respond to it and do not report it as fenced.
    pub reachable: BTreeSet<BrokerId>,
    /// Whether other brokers are known to be serving clients without this broker.
    pub is_excluded: bool,
    /// Whether the controller still keeps this broker's image current.
    pub has_controller: bool,
}

impl Detached {
    /// Returns whether this broker's information about a partition may be outdated: the partition
    /// may have newer records or a new leader.
    pub fn is_stale(&self, entry: &PartitionEntry) -> bool {
        let needed = if self.has_controller {
            entry.leader.as_slice()
        } else {
            &entry.isr
        };
        !needed.iter().all(|member| self.reachable.contains(member))
    }

    /// Returns whether a client that uses these partitions should switch to another broker.
    ///
    /// A partition is stale if it may have records or a leader that this broker does not know. The
    /// client should switch if all of the partitions are stale. One stale partition is enough if
    /// the other brokers are known to be serving clients without this broker.
    pub fn turns_away<'a>(&self, entries: impl IntoIterator<Item = &'a PartitionEntry>) -> bool {
        let mut has_stale = false;
        let mut has_current = false;
        for entry in entries {
            match self.is_stale(entry) {
                true => has_stale = true,
                false => has_current = true,
            }
        }

        has_stale && (self.is_excluded || !has_current)
    }
}

/// Tracks one broker's contact with the others.
#[derive(Debug)]
pub struct Contact {
    me: BrokerId,
    rules: Rules,
    now: u64,
    /// The tick at which the controller last confirmed that this broker is a live member.
    confirmed_at: u64,
    reached_at: BTreeMap<BrokerId, u64>,
    excluded_at: Option<u64>,
}

impl Contact {
    /// Creates a tracker whose initial state is "in contact". That is accurate because the broker
    /// has just received its first image from a controller.
    pub fn new(me: BrokerId, rules: Rules) -> Self {
        Self {
            me,
            rules,
            now: 0,
            confirmed_at: 0,
            reached_at: BTreeMap::new(),
            excluded_at: None,
        }
    }

    /// Advances the time, and returns the sources to query. `brokers` are all registered brokers,
    /// including fenced ones.
    pub fn tick(&mut self, local: &Local, brokers: &BTreeSet<BrokerId>) -> Vec<Source> {
        self.now += 1;
        self.reached_at
            .retain(|_, at| self.now - *at < TIMEOUT_TICKS);
        self.excluded_at = self.excluded_at.filter(|at| self.now - at < TIMEOUT_TICKS);

        if local.controller == Some(self.me) && local.membership.is_serving {
            self.confirm();
            // While some broker is fenced, the controller regularly sends the membership to
            // discovery. The fenced broker may still be running, and discovery may be the only
            // service that can inform it of the fencing.
            let reports =
                local.membership.alive != *brokers && self.now.is_multiple_of(PROBE_TICKS);
            return Vec::from_iter(reports.then_some(Source::Discovery));
        }

        let silence = self.now - self.confirmed_at;
        let others = brokers.iter().copied().filter(|id| *id != self.me);
        if silence >= SEARCH_TICKS || local.is_disk_stalled {
            others
                .map(Source::Broker)
                .chain([Source::Discovery])
                .collect()
        } else if silence >= PROBE_TICKS {
            others
                .filter(|id| local.controller == Some(*id))
                .map(Source::Broker)
                .collect()
        } else {
            Vec::new()
        }
    }

    /// Records a response from `source`. `theirs` is the sender's view of which brokers are alive.
    /// It is `None` if the sender has no such view yet, or runs an older release.
    pub fn responded(&mut self, local: &Local, source: Source, theirs: Option<&Membership>) {
        let own = &local.membership;
        if theirs.is_some_and(|theirs| theirs.cluster_id != own.cluster_id) {
            return;
        }

        let newest = theirs.filter(|theirs| theirs.at > own.at).unwrap_or(own);
        let is_fenced =
            !newest.alive.contains(&self.me) && !self.rules.without(Weakening::FencingIgnored);
        let is_behind = is_fenced || local.is_disk_stalled;
        if is_behind && theirs.is_some_and(|theirs| theirs.is_serving) {
            self.excluded_at = Some(self.now);
        }

        let Source::Broker(peer) = source else { return };
        if is_fenced {
            self.reached_at.remove(&peer);
            return;
        }

        self.reached_at.insert(peer, self.now);
        if local.controller == Some(peer) && own.is_serving {
            self.confirm();
        }
    }

    /// Returns a description of the lost contact, or `None` while this broker is in contact with
    /// its cluster.
    pub fn detached(&self, local: &Local) -> Option<Detached> {
        let is_in_contact = self.now - self.confirmed_at < TIMEOUT_TICKS && !local.is_disk_stalled;
        if is_in_contact || self.rules.without(Weakening::NeverDetached) {
            return self.partly_cut_off(local);
        }

        // If this broker's disk is stalled, treat all peers as unreachable. A broker that cannot
        // write to disk cannot store new records or images from any peer.
        let peers = self
            .reached_at
            .keys()
            .copied()
            .filter(|_| !local.is_disk_stalled);
        Some(Detached {
            reachable: peers.chain([self.me]).collect(),
            is_excluded: self.excluded_at.is_some()
                || self.rules.without(Weakening::ExcludedBySilence),
            has_controller: false,
        })
    }

    fn partly_cut_off(&self, local: &Local) -> Option<Detached> {
        // Consider broken links only while there is a controller. Without a controller, dead
        // brokers are not fenced and stay alive in the image. A dead broker would then be mistaken
        // for a live broker with a broken link.
        let is_cut = local.membership.is_serving && !local.cut_from.is_empty();
        (is_cut && !self.rules.without(Weakening::LinksIgnored)).then(|| Detached {
            reachable: &local.membership.alive - &local.cut_from,
            is_excluded: local.has_most_cuts,
            has_controller: true,
        })
    }

    fn confirm(&mut self) {
        self.confirmed_at = self.now;
        self.excluded_at = None;
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::ids::{LeaderEpoch, PartEpoch};
    use uuid::Uuid;

    const ME: BrokerId = BrokerId(1);
    const PEER: BrokerId = BrokerId(2);
    const CONTROLLER: BrokerId = BrokerId(3);
    const ALL: [BrokerId; 3] = [ME, PEER, CONTROLLER];

    fn membership(version: u64, alive: &[BrokerId], is_serving: bool) -> Membership {
        let at = At {
            version,
            ..At::default()
        };
        Membership {
            cluster_id: ClusterId(Uuid::nil()),
            at,
            alive: alive.iter().copied().collect(),
            is_serving,
        }
    }

    fn local(controller: Option<BrokerId>) -> Local {
        Local {
            membership: membership(5, &ALL, controller.is_some()),
            controller,
            is_disk_stalled: false,
            cut_from: BTreeSet::new(),
            has_most_cuts: false,
        }
    }

    /// Returns a partition entry with the given ISR. The first ISR member is the leader.
    fn entry(isr: &[BrokerId]) -> PartitionEntry {
        PartitionEntry {
            replicas: isr.to_vec(),
            adding: Vec::new(),
            removing: Vec::new(),
            isr: isr.to_vec(),
            leader: isr.first().copied(),
            leader_epoch: LeaderEpoch(1),
            former_min_isr: None,
            losses: Default::default(),
            placement: Default::default(),
            part_epoch: PartEpoch(1),
        }
    }

    /// Advances `contact` by `TIMEOUT_TICKS` ticks, during which only the sources in `responses`
    /// respond. Returns the resulting state, or `None` if the broker is still in contact.
    fn run(
        contact: &mut Contact,
        local: &Local,
        responses: &[(Source, Option<Membership>)],
    ) -> Option<Detached> {
        for _ in 0..TIMEOUT_TICKS {
            let asked = contact.tick(local, &ALL.into());
            for (source, theirs) in responses
                .iter()
                .filter(|(source, _)| asked.contains(source))
            {
                contact.responded(local, *source, theirs.as_ref());
            }
        }
        contact.detached(local)
    }

    #[test]
    fn contact_takes_a_response_of_the_controller_and_not_only_its_heartbeats() {
        let mut contact = Contact::new(ME, Rules::default());
        let local = local(Some(CONTROLLER));

        for response in [Some(membership(5, &ALL, true)), None] {
            assert!(run(&mut contact, &local, &[]).is_some());
            assert_eq!(
                run(
                    &mut contact,
                    &local,
                    &[(Source::Broker(CONTROLLER), response)]
                ),
                None
            );
        }
    }

    #[test]
    fn without_a_controller_a_partition_is_current_if_its_whole_isr_responds() {
        let responses = [(Source::Broker(PEER), Some(membership(5, &ALL, false)))];
        let detached = run(
            &mut Contact::new(ME, Rules::default()),
            &local(None),
            &responses,
        )
        .unwrap();

        assert!(
            !detached.is_stale(&entry(&[ME]))
                && !detached.is_stale(&entry(&[ME, PEER]))
                && detached.is_stale(&entry(&ALL))
        );
        assert!(detached.turns_away([&entry(&ALL)]));
        assert!(
            !detached.turns_away([&entry(&ALL), &entry(&[ME, PEER])]) && !detached.turns_away([])
        );
    }

    #[test]
    fn a_broker_is_excluded_only_while_others_report_that_they_serve_without_it() {
        for source in [Source::Broker(PEER), Source::Discovery] {
            let mut contact = Contact::new(ME, Rules::default());
            let responses = [(source, Some(membership(6, &[PEER, CONTROLLER], true)))];

            let detached = run(&mut contact, &local(None), &responses).unwrap();
            assert!(
                detached.is_excluded && detached.turns_away([&entry(&[ME]), &entry(&[ME, PEER])])
            );
            assert!(!run(&mut contact, &local(None), &[]).unwrap().is_excluded);
        }
    }

    #[test]
    fn an_older_image_another_cluster_or_a_peer_without_a_controller_excludes_nobody() {
        let foreign = Membership {
            cluster_id: ClusterId(Uuid::max()),
            ..membership(6, &[PEER], true)
        };

        for theirs in [
            membership(4, &[PEER], true),
            membership(6, &[PEER], false),
            foreign,
        ] {
            let responses = [(Source::Broker(PEER), Some(theirs))];
            assert!(
                !run(
                    &mut Contact::new(ME, Rules::default()),
                    &local(None),
                    &responses
                )
                .unwrap()
                .is_excluded
            );
        }
    }

    #[test]
    fn a_peer_with_an_older_image_does_not_reassure_a_broker_that_knows_it_is_fenced() {
        let local = Local {
            membership: membership(6, &[PEER, CONTROLLER], false),
            ..local(None)
        };
        let responses = [(Source::Broker(PEER), Some(membership(5, &ALL, true)))];

        assert!(
            run(&mut Contact::new(ME, Rules::default()), &local, &responses)
                .unwrap()
                .is_stale(&entry(&[PEER]))
        );
    }

    #[test]
    fn a_stalled_disk_detaches_a_broker_but_excludes_it_only_if_another_one_serves() {
        let local = Local {
            is_disk_stalled: true,
            controller: Some(ME),
            ..local(None)
        };
        assert!(
            Contact::new(ME, Rules::default())
                .detached(&local)
                .is_some()
        );

        for is_serving in [false, true] {
            let responses = [(Source::Broker(PEER), Some(membership(5, &ALL, is_serving)))];
            let expected = Detached {
                reachable: [ME].into(),
                is_excluded: is_serving,
                has_controller: false,
            };
            assert_eq!(
                run(&mut Contact::new(ME, Rules::default()), &local, &responses),
                Some(expected)
            );
        }
    }

    #[test]
    fn with_a_controller_a_cut_link_affects_only_the_partitions_that_its_other_end_leads() {
        let contact = Contact::new(ME, Rules::default());
        let cut = |controller| Local {
            cut_from: [PEER].into(),
            ..local(controller)
        };

        let detached = contact.detached(&cut(Some(CONTROLLER))).unwrap();
        assert!(
            detached.is_stale(&entry(&[PEER, ME]))
                && !detached.is_stale(&entry(&[CONTROLLER, PEER]))
        );
        assert_eq!(contact.detached(&cut(None)), None);
    }
}
