#![allow(clippy::unwrap_used)]
use super::*;
use crate::scaling::health::Placement;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

/// The revision whose pods never start.
const BAD: &str = "bad";

/// A StatefulSet, its controller, and the cluster that its pods form.
#[derive(Debug)]
struct World {
    replicas: u32,
    pods: BTreeMap<u32, BrokerPod>,
    target: String,
    hold: bool,
    /// Brokers that cannot start with any revision.
    broken: BTreeSet<u32>,
    /// Brokers whose pod is ready, but whose replicas are not in sync.
    behind: BTreeSet<u32>,
}

fn ready(revision: &str) -> BrokerPod {
    BrokerPod {
        revision: Some(revision.to_owned()),
        unready_for: None,
        fault: None,
        is_only_sidecar_failing: false,
    }
}

fn starting(revision: &str) -> BrokerPod {
    BrokerPod {
        unready_for: Some(Duration::ZERO),
        ..ready(revision)
    }
}

fn failing(revision: &str) -> BrokerPod {
    BrokerPod {
        fault: Some("cannot be scheduled".to_owned()),
        ..starting(revision)
    }
}

impl World {
    fn new(target: &str, pods: impl IntoIterator<Item = BrokerPod>) -> Self {
        let pods: BTreeMap<u32, BrokerPod> = (1..).zip(pods).collect();
        Self {
            replicas: u32::try_from(pods.len()).unwrap(),
            pods,
            target: target.to_owned(),
            hold: false,
            broken: BTreeSet::new(),
            behind: BTreeSet::new(),
        }
    }

    fn live(&self) -> BTreeSet<u32> {
        let ready = self.pods.iter().filter(|(_, pod)| pod.is_ready());
        ready.map(|(id, _)| *id).collect()
    }

    /// Brokers 1 to 3 vote, and each three adjacent brokers share a partition.
    fn health(&self) -> Health {
        let in_sync = &self.live() - &self.behind;
        let partitions = (3..=self.replicas).map(|last| {
            let replicas: BTreeSet<u32> = (last - 2..=last).collect();
            Placement {
                name: format!("orders/{}", last - 3),
                isr: &replicas & &in_sync,
                replicas,
                min_isr: 2,
            }
        });
        Health {
            live: self.live(),
            voters: (1..=3).collect(),
            without_vote: BTreeSet::new(),
            partitions: partitions.collect(),
        }
    }

    fn rollout<'a>(&'a self, health: Option<&'a Health>) -> Rollout<'a> {
        Rollout {
            name: "broker",
            replicas: self.replicas,
            pods: &self.pods,
            target: Some(&self.target),
            health,
            trusts_readiness: false,
        }
    }

    fn decide(&self) -> Decision {
        self.rollout(Some(&self.health())).decide()
    }

    fn apply(&mut self, revision: &str) {
        let health = self.health();
        let rollout = Rollout {
            target: None,
            ..self.rollout(Some(&health))
        };
        let decision = rollout.decide();
        assert_eq!(decision.replace, None);
        self.hold = decision.hold;
        revision.clone_into(&mut self.target);
    }

    fn run_operator(&mut self) {
        let decision = self.decide();
        self.hold = decision.hold;
        if let Some(id) = decision.replace {
            assert!(!self.pods[&id].is_ready(), "{self:?}");
            self.pods.insert(id, starting(&self.target));
        }
    }

    /// Takes one step of a rolling update, and checks that the cluster can bear it.
    fn run_controller(&mut self, seed: u64) {
        let is_outdated = |pod: &BrokerPod| pod.revision.as_ref() != Some(&self.target);
        let mut pods = self.pods.iter().rev();
        let front = pods.find(|(_, pod)| is_outdated(pod) || !pod.is_ready());
        let Some((&id, pod)) = front.filter(|(_, pod)| is_outdated(pod) && !self.hold) else {
            return;
        };

        if pod.is_ready() {
            assert_eq!(self.live().len(), self.pods.len(), "seed {seed}: {self:?}");
            for partition in self.health().partitions {
                let is_needed = partition.isr.contains(&id) && partition.isr.len() < 3;
                assert!(!is_needed, "seed {seed}: {self:?}");
            }
        }
        self.pods.insert(id, starting(&self.target));
    }

    fn run_kubelet(&mut self, id: u32) {
        let revision = self.pods[&id].revision.clone().unwrap();
        let pod = if revision == BAD || self.broken.contains(&id) {
            failing(&revision)
        } else {
            ready(&revision)
        };
        self.pods.insert(id, pod);
    }

    fn settle(&mut self, seed: u64) {
        for _ in 0..3 * self.replicas {
            (1..=self.replicas).for_each(|id| self.run_kubelet(id));
            self.run_operator();
            self.run_controller(seed);
        }
    }
}

#[test]
fn a_healthy_rollout_is_never_held() {
    for pods in [
        [ready("a"), ready("a"), ready("a")],
        [ready("a"), ready("a"), starting("b")],
        [ready("a"), starting("b"), ready("b")],
    ] {
        let decision = World::new("b", pods).decide();
        assert_eq!((decision.hold, decision.replace), (false, None));
        assert_eq!(decision.finding.phase, Phase::Progressing);
    }
}

#[test]
fn a_correction_replaces_the_only_failing_pod_without_a_hold() {
    let decision = World::new("a", [ready("a"), ready("a"), failing(BAD)]).decide();
    assert_eq!((decision.hold, decision.replace), (false, Some(3)));
}

#[test]
fn a_bad_revision_stops_at_the_first_broker_and_is_reported() {
    let mut world = World::new("a", [ready("a"), ready("a"), ready("a")]);

    world.apply(BAD);
    world.settle(0);

    assert_eq!(world.live(), BTreeSet::from([1, 2]));
    let blocked = Finding::new(Phase::Blocked, "PodFailing", "broker-2 cannot be scheduled");
    assert_eq!(world.decide().finding, blocked);
}

#[test]
fn a_bad_revision_takes_no_second_broker() {
    let mut world = World::new("a", [failing("a"), ready("a"), ready("a")]);
    world.broken.insert(1);

    world.apply(BAD);
    world.settle(0);

    assert_eq!(world.live(), BTreeSet::from([2, 3]));
}

#[test]
fn a_pod_keeps_a_working_revision_while_the_new_one_fails() {
    let world = World::new(BAD, [failing("a"), ready("a"), failing(BAD)]);
    let decision = world.decide();
    assert_eq!((decision.hold, decision.replace), (true, None));
}

#[test]
fn a_pod_of_a_bad_revision_is_replaced_even_while_another_broker_is_lost() {
    let world = World::new("a", [failing("a"), ready("a"), failing(BAD)]);
    assert_eq!(world.decide().replace, Some(3));
}

#[test]
fn a_broker_that_never_joins_is_replaced_without_a_reported_fault() {
    let mut world = World::new("b", [starting("a"), ready("a"), ready("a")]);
    assert_eq!(world.decide().replace, None);

    world.pods.get_mut(&1).unwrap().unready_for = Some(JOIN_WITHIN);
    assert_eq!(world.decide().replace, Some(1));
}

#[test]
fn a_broker_that_is_catching_up_is_not_replaced_while_its_health_is_briefly_unknown() {
    let mut world = World::new("b", [starting("a"), ready("a"), ready("a")]);
    world.pods.get_mut(&1).unwrap().unready_for = Some(JOIN_WITHIN);
    let mut health = world.health();
    health.live.insert(1);
    assert_eq!(world.rollout(Some(&health)).decide().replace, None);

    let mut rollout = world.rollout(None);
    assert_eq!(rollout.decide().replace, None);

    rollout.trusts_readiness = true;
    assert_eq!(rollout.decide().replace, Some(1));
}

#[test]
fn a_failing_pod_whose_broker_runs_is_replaced_only_if_the_cluster_can_do_without_it() {
    let mut health = World::new("a", [ready("a"), ready("a"), ready("a")]).health();
    let world = World::new("b", [failing("a"), failing("a"), failing("a")]);
    assert_eq!(world.rollout(Some(&health)).decide().replace, Some(3));

    let terminating = BrokerPod {
        revision: None,
        ..starting("a")
    };
    let world = World::new("b", [failing("a"), failing("a"), terminating]);
    let decision = world.rollout(Some(&health)).decide();
    assert_eq!((decision.hold, decision.replace), (true, None));

    let world = World::new("b", [ready("a"), ready("a"), failing("a")]);
    health.partitions[0].isr.remove(&1);
    let decision = world.rollout(Some(&health)).decide();
    assert_eq!((decision.hold, decision.replace), (true, None));
}

#[test]
fn without_health_pods_with_a_failing_sidecar_are_replaced_one_at_a_time() {
    let sidecar = || BrokerPod {
        is_only_sidecar_failing: true,
        ..failing(BAD)
    };
    let decide = |pods: Vec<BrokerPod>, trusts_readiness: bool| {
        let world = World::new("a", pods);
        let mut rollout = world.rollout(None);
        rollout.trusts_readiness = trusts_readiness;
        let decision = rollout.decide();
        (decision.hold, decision.replace)
    };

    assert_eq!(decide(vec![sidecar(); 3], false), (true, None));
    assert_eq!(decide(vec![sidecar(); 3], true), (true, Some(3)));
    for (last, replace) in [(starting("a"), None), (ready("a"), Some(2))] {
        let pods = vec![sidecar(), sidecar(), last];
        assert_eq!(decide(pods, true), (true, replace));
    }

    // A broker that is down is replaced before one that runs.
    let pods = vec![failing(BAD), sidecar(), sidecar()];
    assert_eq!(decide(pods, true), (true, Some(1)));

    assert_eq!(decide(vec![sidecar()], false), (true, None));
    assert_eq!(decide(vec![sidecar()], true), (false, Some(1)));
}

#[test]
fn an_unready_pod_is_named_if_there_is_nothing_to_update() {
    let world = World::new("a", [ready("a"), starting("a"), ready("a")]);
    let finding = world.decide().finding;

    assert_eq!(finding.reason, "BrokerNotReady");
    assert!(finding.message.ends_with("-1 is not ready"), "{finding:?}");
}

#[test]
fn only_replicas_that_can_catch_up_hold_a_rollout() {
    let mut world = World::new("b", [ready("a"), ready("a"), ready("a")]);
    let mut health = world.health();
    health.partitions.push(Placement {
        name: "single/0".to_owned(),
        replicas: [3].into(),
        isr: [3].into(),
        min_isr: 1,
    });
    assert!(!world.rollout(Some(&health)).decide().hold);

    world.behind.insert(1);
    let decision = world.decide();
    assert!(decision.hold);
    assert_eq!(decision.finding.reason, "BrokerNeeded");
}

#[test]
fn a_voter_that_is_down_holds_a_rollout_although_its_pod_looks_ready() {
    let world = World::new("b", [ready("a"), ready("a"), ready("a")]);
    let health = Health {
        live: [2, 3].into(),
        partitions: Vec::new(),
        ..world.health()
    };
    assert!(world.rollout(Some(&health)).decide().hold);
}

#[test]
fn a_ready_broker_that_has_lost_its_vote_holds_a_rollout() {
    let world = World::new("b", [ready("a"), ready("a"), ready("a")]);
    let lost = Health {
        voters: [2, 3].into(),
        without_vote: [1].into(),
        ..world.health()
    };
    assert!(world.rollout(Some(&lost)).decide().hold);

    let growing = Health {
        voters: [1].into(),
        without_vote: [2, 3].into(),
        ..world.health()
    };
    assert!(!world.rollout(Some(&growing)).decide().hold);
}

#[test]
fn silent_brokers_hold_a_rollout_until_readiness_is_trusted() {
    let world = World::new("b", [ready("a"), ready("a"), ready("a")]);
    let mut rollout = world.rollout(None);
    assert!(rollout.decide().hold);

    rollout.trusts_readiness = true;
    assert!(!rollout.decide().hold);
}

#[test]
fn no_needed_broker_is_taken_down_and_a_good_revision_always_completes() {
    for seed in 0..500 {
        let mut random = StdRng::seed_from_u64(seed);
        let replicas: u32 = random.random_range(3..=6);
        let first = if random.random_bool(0.2) { BAD } else { "a" };
        let mut world = World::new(first, (0..replicas).map(|_| starting(first)));

        for _ in 0..200 {
            let id = random.random_range(1..=replicas);
            match random.random_range(0..20) {
                0 => world.apply(["a", "b", BAD][random.random_range(0..3_usize)]),
                // The operator sees each fault before the controller's next step. A later fault is
                // left to the pod's pre-stop hook.
                1 => {
                    world.broken.insert(id);
                    world.run_kubelet(id);
                    world.run_operator();
                }
                2 => {
                    world.behind.insert(id);
                    world.run_operator();
                }
                3 | 4 => {
                    world.broken.clear();
                    world.behind.clear();
                }
                5..=7 => world.run_operator(),
                8..=12 => world.run_controller(seed),
                // A pod becomes ready only once its replicas are in sync.
                _ if !world.pods[&id].is_ready() => {
                    world.behind.remove(&id);
                    world.run_kubelet(id);
                }
                _ => {}
            }
        }

        world.broken.clear();
        world.behind.clear();
        world.apply("good");
        world.settle(seed);
        let decision = world.decide();
        assert_eq!(decision.finding.phase, Phase::Ready, "seed {seed}");
        assert!(!world.hold, "seed {seed}");
    }
}
