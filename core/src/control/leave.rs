//! Decides whether a broker can be stopped safely, and which other brokers it must wait for.
//!
//! Brokers that are about to be stopped announce that to each other. The result is only advice for
//! the caller that stops the process, and does not change the image. A broker that is stopped
//! against the advice hands over its leaderships as usual.

pub use pubsub_api::leave::{Advice, LeaveRequest};

use super::Risks;
use super::image::{Image, PartitionEntry, TopicEntry};
use crate::Mono;
use crate::ids::{BrokerId, ClusterId};
use crate::limits::GROUPS_TOPIC;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// How long a broker delays its stop, in milliseconds, if too few voters are up for a majority even
/// with this broker. Restarting voters come back within this time. A voter that is down for longer
/// may never come back, so the broker then stops anyway.
const MAJORITY_WITHIN: Mono = 60_000;

/// Whether a broker will keep running or is about to be stopped, as far as is known.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Intent {
    /// The broker keeps running. This is also assumed for brokers of older releases, which cannot
    /// report an intent.
    Stays,
    /// The broker is to be stopped, and is waiting until that is safe.
    Waits,
    /// The broker is being stopped.
    Goes,
    /// The broker does not respond, and recently announced that it would be stopped.
    Gone,
    /// The broker does not respond.
    Silent,
}

/// Notifies another broker that the sender is about to be stopped. The response is the receiver's
/// own [`Intent`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeaveNotice {
    /// The sender.
    pub from: BrokerId,
    /// The intended receiver.
    pub to: BrokerId,
    /// The sender's cluster.
    pub cluster: Option<ClusterId>,
}

/// The state from which a broker decides whether it may be stopped.
#[derive(Clone, Copy, Debug)]
pub struct Leaving<'a> {
    /// The broker that is about to be stopped.
    pub me: BrokerId,
    /// Whether this broker has already been cleared to stop.
    pub going: bool,
    /// How long this broker has been waiting until it is safe to stop, in milliseconds.
    pub waited: Mono,
    /// Whether each of the other brokers will keep running or is also about to be stopped.
    pub others: &'a BTreeMap<BrokerId, Intent>,
    /// Which brokers are waiting to regain their vote, and which have a full disk.
    pub risks: &'a Risks,
}

impl Image {
    /// Returns the missing brokers, which are registered but not alive. A drained broker is
    /// excluded unless it is a voter, because it may have been removed permanently.
    pub fn missed(&self) -> impl Iterator<Item = BrokerId> {
        self.brokers
            .keys()
            .copied()
            .filter(|id| !self.is_alive(*id) && !self.is_dispensable(*id))
    }

    fn is_dispensable(&self, id: BrokerId) -> bool {
        !self.voters.contains_key(&id) && self.is_drained(id)
    }
}

impl Leaving<'_> {
    /// Returns whether this broker's process should be stopped now, or should wait. The advice is
    /// to wait only if waiting can make the stop safer. For example, a topic with a single replica
    /// does not delay the stop, because no other replica could take over.
    pub fn advice(&self, image: &Image) -> Advice {
        let others = image
            .brokers
            .keys()
            .filter(|id| **id != self.me && !image.is_dispensable(**id));
        let said: Vec<Intent> = others
            .map(|id| self.standing(*id))
            .filter(|said| *said != Intent::Silent)
            .collect();
        if !said.is_empty() && !said.contains(&Intent::Stays) {
            return Advice::go("the other brokers are stopping too");
        }
        let Some(missing) = self
            .majority_missing(image)
            .or_else(|| self.replicas_missing(image))
        else {
            return Advice::go("the other brokers can continue without it");
        };
        let with_me = self.voters_staying(image) + usize::from(votes(image, self.me));
        if with_me * 2 <= image.voters.len() && self.waited >= MAJORITY_WITHIN {
            return Advice::go(
                "too few voting brokers are up to form a majority, even if this broker keeps running",
            );
        }
        Advice::wait(missing)
    }

    fn standing(&self, id: BrokerId) -> Intent {
        self.others.get(&id).copied().unwrap_or(Intent::Silent)
    }

    /// Returns whether the broker `id` will keep running while this broker stops. If several
    /// brokers are waiting to be stopped, the broker with the highest id stops first, as in a
    /// rolling update. A broker that has already been cleared to stop has priority regardless of
    /// its id.
    fn stays(&self, image: &Image, id: BrokerId) -> bool {
        let stays = match self.standing(id) {
            Intent::Stays => true,
            Intent::Waits => self.going || id < self.me,
            Intent::Goes | Intent::Gone | Intent::Silent => false,
        };
        id != self.me && stays && image.is_alive(id)
    }

    fn voters_staying(&self, image: &Image) -> usize {
        image
            .voters
            .keys()
            .filter(|id| votes(image, **id) && self.stays(image, **id))
            .count()
    }

    /// Returns a reason to delay this broker's stop, if the remaining voters would not form a
    /// majority. Returns `None` if no other voter is missing, because waiting would not help.
    fn majority_missing(&self, image: &Image) -> Option<String> {
        let staying = self.voters_staying(image);
        let voters = image.voters.len();
        // Also wait for brokers that are about to become voters again. When a voter's volume is
        // replaced, the broker is briefly removed from the voters before it is added with the new
        // volume.
        let expected: BTreeSet<_> = image
            .voters
            .keys()
            .chain(&self.risks.regaining_vote)
            .copied()
            .collect();
        let away = |id: &BrokerId| *id != self.me && !(votes(image, *id) && self.stays(image, *id));
        let away: Vec<BrokerId> = expected.into_iter().filter(away).collect();
        let lacking = votes(image, self.me) && staying * 2 <= voters && !away.is_empty();
        let what = if away.iter().any(|id| image.lacks_vote(*id)) {
            " to vote again"
        } else {
            ""
        };
        lacking.then(|| {
            format!(
                "without this broker, only {staying} of {voters} voters would be up: waiting for {}{what}",
                named(&away)
            )
        })
    }

    /// Returns a reason to delay this broker's stop, if the stop would leave a partition with too
    /// few in-sync replicas. Ignores partitions in which no other replica could catch up.
    fn replicas_missing(&self, image: &Image) -> Option<String> {
        image.partitions().find_map(|(at, topic, entry)| {
            let away = self.replicas_away(image, topic, entry)?;
            let name = format!("{}/{}", topic.name, at.partition);
            Some(format!(
                "without this broker, {name} would have too few replicas in sync: waiting for {}",
                named(&away)
            ))
        })
    }

    fn replicas_away(
        &self,
        image: &Image,
        topic: &TopicEntry,
        entry: &PartitionEntry,
    ) -> Option<Vec<BrokerId>> {
        let in_sync = |id: &BrokerId| entry.isr.contains(id) && self.stays(image, *id);
        let left = entry.replicas.iter().filter(|id| in_sync(id)).count();
        if !entry.isr.contains(&self.me) || left >= entry.floor(&topic.config) as usize {
            return None;
        }
        // Do not wait for a replica on a full disk, because it cannot catch up. Replicas of the
        // internal `__groups` topic are the exception, because they can catch up even then.
        let stuck = |id: &BrokerId| {
            self.risks.disk_full.contains(id) && topic.name.as_str() != GROUPS_TOPIC
        };
        let away = entry
            .replicas
            .iter()
            .filter(|id| **id != self.me && !in_sync(id) && !stuck(id));
        let away: Vec<BrokerId> = away.copied().collect();
        (!away.is_empty()).then_some(away)
    }
}

/// Returns whether a broker can vote: it is listed as a voter, and its volume is not known to have
/// been replaced or rolled back.
fn votes(image: &Image, id: BrokerId) -> bool {
    image.voters.contains_key(&id) && !image.lacks_vote(id)
}

fn named(brokers: &[BrokerId]) -> String {
    let ids: Vec<String> = brokers.iter().map(BrokerId::to_string).collect();
    format!("broker {}", ids.join(", "))
}

#[cfg(test)]
mod tests {
    use super::super::fixture::{add_topic, b, done, image};
    use super::super::image::{BrokerEntry, BrokerState, Op};
    use super::Intent::{Goes, Gone, Silent, Stays, Waits};
    use super::*;

    /// Returns an image with `voters` brokers, all of them voters, and one topic that is replicated
    /// on the first three brokers. `isr` lists the in-sync replicas, and `fenced` lists the brokers
    /// that are not alive.
    fn cluster(voters: u32, isr: &[u32], fenced: &[u32]) -> Image {
        let replicas: Vec<u32> = (1..=voters.min(3)).collect();
        let min_isr = if voters < 3 { 1 } else { 2 };
        let whole = done(&image(voters), &[add_topic("orders", min_isr, &replicas)]);
        let (partition, _, entry) = whole.partitions().next().expect("there is a partition");
        let entry = PartitionEntry {
            isr: isr.iter().copied().map(b).collect(),
            ..entry.clone()
        };
        let fence = |id: &u32| {
            let entry = BrokerEntry {
                state: BrokerState::Fenced,
                ..whole.brokers[&b(*id)].clone()
            };
            Op::SetBroker { id: b(*id), entry }
        };
        let fenced = fenced.iter().map(fence);
        done(
            &whole,
            &std::iter::once(Op::SetPartition { partition, entry })
                .chain(fenced)
                .collect::<Vec<_>>(),
        )
    }

    fn advice(
        image: &Image,
        me: u32,
        others: &[(u32, Intent)],
        going: bool,
        waited: Mono,
    ) -> Advice {
        let others = others
            .iter()
            .map(|(id, standing)| (b(*id), *standing))
            .collect();
        let risks = Risks::of(image, &[b(1), b(2), b(3)], std::iter::empty());
        Leaving {
            me: b(me),
            going,
            waited,
            others: &others,
            risks: &risks,
        }
        .advice(image)
    }

    #[test]
    fn a_broker_waits_until_one_on_a_new_volume_votes_again() {
        let mut image = cluster(3, &[1, 2, 3], &[]);
        let new = super::super::fixture::storage(9);
        image
            .brokers
            .get_mut(&b(1))
            .expect("it is registered")
            .storage_id = new;
        let third =
            |image: &Image| advice(image, 3, &[(1, Stays), (2, Stays)], false, MAJORITY_WITHIN);
        assert!(
            third(&image)
                .reason
                .ends_with("waiting for broker 1 to vote again"),
            "{:?}",
            third(&image)
        );
        assert!(
            advice(&image, 1, &[(2, Stays), (3, Stays)], false, 0).may_stop,
            "it has no vote to lose"
        );
        image.voters.remove(&b(1));
        assert!(
            !third(&image).may_stop,
            "its old volume is dropped, and the new one not yet added"
        );
        let mut old_copy = image.clone();
        old_copy
            .brokers
            .get_mut(&b(1))
            .expect("it is registered")
            .rolled_back = true;
        assert!(third(&old_copy).may_stop, "that vote never returns");
        image.voters.insert(b(1), new);
        assert!(third(&image).may_stop);
    }

    #[test]
    fn a_replica_that_cannot_catch_up_on_its_full_disk_is_not_waited_for() {
        let others = BTreeMap::from([(b(1), Stays), (b(2), Stays)]);
        let risks = Risks {
            disk_full: [b(1)].into(),
            ..Risks::default()
        };
        let leaving = Leaving {
            me: b(3),
            going: false,
            waited: 0,
            others: &others,
            risks: &risks,
        };
        assert!(leaving.advice(&cluster(3, &[2, 3], &[])).may_stop);
    }

    #[test]
    fn a_broker_waits_until_the_others_can_do_without_it() {
        let whole = || cluster(3, &[1, 2, 3], &[]);
        let cases = [
            (
                "an upgrade, all is well",
                whole(),
                3,
                vec![(1, Stays), (2, Stays)],
                "can continue without it",
            ),
            (
                "another one is down",
                whole(),
                3,
                vec![(1, Silent), (2, Stays)],
                "1 of 3 voters",
            ),
            (
                "it was down before",
                cluster(3, &[2, 3], &[1]),
                3,
                vec![(1, Silent), (2, Stays)],
                "1 of 3 voters",
            ),
            (
                "it is back, not registered",
                cluster(3, &[2, 3], &[1]),
                3,
                vec![(1, Stays), (2, Stays)],
                "1 of 3 voters",
            ),
            (
                "it is back, behind",
                cluster(3, &[2, 3], &[]),
                3,
                vec![(1, Stays), (2, Stays)],
                "orders/0 would have too few replicas in sync: waiting for broker 1",
            ),
            (
                "the one that is behind goes",
                cluster(3, &[2, 3], &[]),
                1,
                vec![(2, Stays), (3, Stays)],
                "can continue without it",
            ),
            (
                "the one before is not back",
                whole(),
                2,
                vec![(1, Stays), (3, Gone)],
                "1 of 3 voters",
            ),
            (
                "all are stopped",
                whole(),
                2,
                vec![(1, Waits), (3, Waits)],
                "stopping too",
            ),
            (
                "all are stopped, some are gone",
                whole(),
                1,
                vec![(2, Goes), (3, Gone)],
                "stopping too",
            ),
            (
                "all are stopped, one was down",
                whole(),
                2,
                vec![(1, Silent), (3, Waits)],
                "stopping too",
            ),
            (
                "two are deleted, the highest goes",
                whole(),
                3,
                vec![(1, Stays), (2, Waits)],
                "can continue without it",
            ),
            (
                "and the other waits",
                whole(),
                2,
                vec![(1, Stays), (3, Waits)],
                "1 of 3 voters",
            ),
            (
                "one goes already",
                whole(),
                3,
                vec![(1, Stays), (2, Goes)],
                "1 of 3 voters",
            ),
            (
                "the only broker",
                cluster(1, &[1], &[]),
                1,
                vec![],
                "can continue without it",
            ),
            (
                "one of two",
                cluster(2, &[1, 2], &[]),
                2,
                vec![(1, Stays)],
                "can continue without it",
            ),
            (
                "the last of two",
                cluster(2, &[1, 2], &[]),
                2,
                vec![(1, Silent)],
                "0 of 2 voters",
            ),
            (
                "one of five, one is down",
                cluster(5, &[1, 2, 3], &[]),
                5,
                vec![(1, Stays), (2, Stays), (3, Stays)],
                "can continue without it",
            ),
            (
                "one of five, two are down",
                cluster(5, &[1, 2, 3], &[]),
                5,
                vec![(1, Stays), (2, Stays)],
                "2 of 5 voters",
            ),
            (
                "no majority already",
                whole(),
                3,
                vec![(1, Silent), (2, Silent)],
                "0 of 3 voters",
            ),
        ];
        for (name, image, me, others, expected) in cases {
            let said = advice(&image, me, &others, false, 0);
            assert!(said.reason.contains(expected), "{name}: {said:?}");
            assert_eq!(
                said.may_stop,
                !said.reason.contains("waiting for"),
                "{name}: {said:?}"
            );
        }
    }

    #[test]
    fn without_a_majority_it_waits_for_a_minute_and_with_one_for_as_long_as_it_is_let() {
        let image = cluster(3, &[1, 2, 3], &[]);
        for (others, before, after) in [
            ([(1, Silent), (2, Silent)], false, true),
            ([(1, Silent), (2, Stays)], false, false),
        ] {
            assert_eq!(
                advice(&image, 3, &others, false, MAJORITY_WITHIN - 1).may_stop,
                before,
                "{others:?}"
            );
            assert_eq!(
                advice(&image, 3, &others, false, MAJORITY_WITHIN).may_stop,
                after,
                "{others:?}"
            );
        }
    }

    #[test]
    fn who_goes_already_does_not_step_back_for_a_higher_one() {
        let image = cluster(3, &[1, 2, 3], &[]);
        let others = [(1, Stays), (3, Waits)];
        assert!(advice(&image, 2, &others, true, 0).may_stop);
        assert!(!advice(&image, 2, &others, false, 0).may_stop);
    }

    #[test]
    fn a_topic_with_one_copy_holds_nobody_up() {
        let image = done(
            &cluster(3, &[1, 2, 3], &[]),
            &[add_topic("single", 1, &[3])],
        );
        assert!(advice(&image, 3, &[(1, Stays), (2, Stays)], false, 0).may_stop);
    }

    #[test]
    fn a_broker_that_was_emptied_goes_at_once_and_is_missed_by_nobody() {
        let mut image = cluster(3, &[1, 2, 3], &[2]);
        let emptied = BrokerEntry {
            draining: true,
            state: BrokerState::Draining,
            ..image.brokers[&b(1)].clone()
        };
        image.brokers.insert(b(4), emptied.clone());
        assert!(advice(&image, 4, &[(1, Stays), (2, Silent), (3, Stays)], false, 0).may_stop);
        image.brokers.insert(
            b(4),
            BrokerEntry {
                state: BrokerState::Fenced,
                ..emptied
            },
        );
        assert_eq!(image.missed().collect::<Vec<_>>(), [b(2)]);
        let all_others_stop = [(1, Waits), (2, Waits), (4, Silent)];
        assert!(advice(&image, 3, &all_others_stop, false, 0).may_stop);
    }
}
