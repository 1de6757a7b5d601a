//! Tests of individual control plane rules, as message exchanges with a single machine.
#![allow(clippy::unwrap_used)]

use crate::Mono;
use crate::control::fixture::b;
use crate::control::gossip::{GossipEntry, GossipMessage};
use crate::control::image::{Image, Op};
use crate::control::{
    Action, Control, ControlConfig, Event, Hard, Input, fixture, may_have_outdated_brokers,
};
use crate::ids::{At, BrokerEpoch, BrokerId, ControllerEpoch, RunId, Start, StorageId};
use crate::peer::messages::{ImageBody, Message, Registration};
use crate::rules::Rules;
use std::sync::Arc;
use uuid::Uuid;

const ME: BrokerId = BrokerId(2);
const START: Mono = 10_000;

fn e(epoch: u64) -> ControllerEpoch {
    ControllerEpoch(epoch)
}

fn start(id: u32, boot: u64) -> Start {
    Start {
        boot,
        run_id: fixture::run(id),
    }
}

fn config() -> ControlConfig {
    ControlConfig {
        run_id: fixture::run(2),
        api_base: "http://b2:8080".to_owned(),
        peer_base: "http://b2:9090".to_owned(),
        zone: None,
        versions: crate::control::VERSIONS,
        sealed: false,
        identity: false,
        kafka: None,
        genesis: Some(vec![b(1), b(2), b(3)]),
        preempt: false,
        timeout_scale: 1,
        seed: 7,
        rules: Rules::default(),
    }
}

fn hard(accepted: Option<Image>) -> Hard {
    Hard {
        cluster_id: accepted.as_ref().map(|image| image.cluster_id),
        broker_id: ME,
        storage_id: fixture::storage(2),
        boot: 5,
        epoch: e(1),
        voted_for: Some(fixture::voter(3)),
        accepted: accepted.map(Arc::new),
        committed: At::default(),
    }
}

/// Returns the machine of broker 2, one of three voters. It has accepted the cluster's first image
/// (epoch 1, version 1).
fn voter() -> Control {
    Control::new(START, hard(Some(fixture::image(3))), config())
}

/// Returns the machine of broker 2 (one of three voters) after it has become a candidate, and the
/// current time. Broker 1 has responded that it has no controller, and broker 3 is down.
fn candidate() -> (Control, Mono) {
    let mut machine = voter();
    for peer in [1, 3] {
        machine.step(START + 5_000, Input::Unreachable { peer: b(peer) });
    }
    // Deliver each tick at its deadline. The machine treats a late tick as a pause of its process,
    // and restarts its election timer instead of starting the election.
    let mut now = START;
    while machine.hard().voted_for != Some(fixture::voter(2)) {
        now = machine.deadline().max(now);
        let actions = machine.step(now, Input::Tick);
        for message in sent(&actions).into_iter().cloned().collect::<Vec<_>>() {
            let Message::Election { round, .. } = message else {
                continue;
            };
            let ok = Message::Ok {
                round,
                epoch: e(1),
                accepted: fixture::image(3).at,
                hears: None,
                can_lead: false,
                cluster_id: Some(fixture::image(3).cluster_id),
                storage_id: fixture::storage(1),
                start: start(1, 1),
                genesis: None,
            };
            tell(&mut machine, now, 1, ok);
            machine.step(now, Input::Unreachable { peer: b(3) });
        }
        assert!(now < START + 60_000, "no candidacy");
    }
    (machine, now)
}

fn tell(machine: &mut Control, now: Mono, from: u32, message: Message) -> Vec<Action> {
    let from_storage = fixture::storage(from);
    machine.step(
        now,
        Input::Message {
            from: b(from),
            from_storage,
            message,
        },
    )
}

fn claim(epoch: u64) -> Message {
    claim_of(3, epoch)
}

fn claim_of(id: u32, epoch: u64) -> Message {
    Message::Claim {
        epoch: e(epoch),
        accepted: fixture::image(3).at,
        start: start(id, 1),
        expect_storage: fixture::storage(2),
        expect_start: Some(start(2, 1)),
        handover: false,
        genesis: None,
    }
}

fn heartbeat(epoch: u64, sequence: u64) -> Message {
    Message::Heartbeat {
        epoch: e(epoch),
        sequence,
        committed: At::default(),
    }
}

fn accept(epoch: u64, base: &Image) -> (Image, Message) {
    let at = At {
        epoch: e(epoch),
        version: base.at.version + 1,
    };
    let next = base.apply(&[], at).unwrap();
    let body = ImageBody::Delta {
        base: base.at,
        ops: Vec::<Op>::new(),
    };
    let expect_storage = fixture::storage(2);
    let expect_start = Some(start(2, 1));
    let message = Message::Accept {
        epoch: e(epoch),
        at,
        hash: next.hash,
        body,
        expect_storage,
        expect_start,
    };
    (next, message)
}

fn sent(actions: &[Action]) -> Vec<&Message> {
    let messages = actions.iter().filter_map(|action| match action {
        Action::Send { message, .. } => Some(message),
        _ => None,
    });
    messages.collect()
}

fn granted(actions: &[Action]) -> Option<bool> {
    sent(actions).into_iter().find_map(|message| match message {
        Message::Grant { granted, .. } => Some(*granted),
        _ => None,
    })
}

fn position(actions: &[Action], wanted: impl Fn(&Action) -> bool) -> Option<usize> {
    actions.iter().position(wanted)
}

fn is_persist(action: &Action) -> bool {
    matches!(action, Action::Persist(_))
}

#[test]
fn a_promise_is_persisted_before_it_is_sent_and_repeated_without_another_write() {
    let mut machine = voter();
    let actions = tell(&mut machine, START, 3, claim(2));
    let write = position(&actions, is_persist).unwrap();
    let answer = position(&actions, |action| matches!(action, Action::Send { .. })).unwrap();
    assert!(write < answer);
    let again = tell(&mut machine, START + 1, 3, claim(2));
    assert_eq!(
        (granted(&again), position(&again, is_persist)),
        (Some(true), None)
    );
}

#[test]
fn an_epoch_is_promised_to_one_candidate_only() {
    let mut machine = voter();
    assert_eq!(granted(&tell(&mut machine, START, 3, claim(2))), Some(true));
    assert_eq!(
        granted(&tell(&mut machine, START, 1, claim_of(1, 2))),
        Some(false)
    );
    assert_eq!(
        granted(&tell(&mut machine, START, 1, claim_of(1, 3))),
        Some(true)
    );
}

#[test]
fn a_promise_survives_a_restart() {
    let mut machine = voter();
    tell(&mut machine, START, 3, claim(2));
    let mut machine = Control::new(START, machine.hard().clone(), config());
    assert_eq!(
        granted(&tell(&mut machine, START, 1, claim_of(1, 2))),
        Some(false)
    );
}

#[test]
fn a_replaced_or_rolled_back_volume_makes_no_promises() {
    let mut machine = voter();
    let Message::Claim {
        epoch,
        accepted,
        handover,
        genesis,
        ..
    } = claim(2)
    else {
        panic!("not a claim")
    };
    let copied = Start {
        run_id: fixture::run(9),
        ..start(2, 5)
    };
    for (storage, known) in [
        (StorageId(Uuid::from_u128(1)), start(2, 1)),
        (fixture::storage(2), start(2, 6)),
        (fixture::storage(2), copied),
    ] {
        let genesis = genesis.clone();
        let expect_storage = storage;
        let message = Message::Claim {
            epoch,
            accepted,
            start: start(3, 1),
            expect_storage,
            expect_start: Some(known),
            handover,
            genesis,
        };
        assert_eq!(granted(&tell(&mut machine, START, 3, message)), Some(false));
    }
}

#[test]
fn a_promise_is_not_kept_for_another_volume_of_the_same_broker() {
    let mut machine = voter();
    assert_eq!(granted(&tell(&mut machine, START, 3, claim(2))), Some(true));
    let from_storage = StorageId(Uuid::from_u128(77));
    let message = claim(2);
    let actions = machine.step(
        START,
        Input::Message {
            from: b(3),
            from_storage,
            message,
        },
    );
    assert_eq!(granted(&actions), Some(false));
}

#[test]
fn a_promise_to_a_former_volume_does_not_count_for_the_new_one() {
    let (mut machine, now) = candidate();
    let epoch = machine.hard().epoch;
    let at = fixture::image(3).at;
    let promise = |to_storage| {
        let storage_id = fixture::storage(1);
        Message::Grant {
            epoch,
            granted: true,
            accepted: at,
            image: None,
            to_storage,
            storage_id,
        }
    };
    let actions = tell(&mut machine, now, 1, promise(fixture::storage(99)));
    assert!(sent(&actions).is_empty(), "{actions:?}");
    let actions = tell(&mut machine, now, 1, promise(fixture::storage(2)));
    assert!(
        sent(&actions)
            .iter()
            .any(|message| matches!(message, Message::Accept { .. })),
        "{actions:?}"
    );
}

#[test]
fn a_voter_on_an_older_copy_of_its_volume_accepts_nothing() {
    let mut machine = voter();
    let (_, message) = accept(2, &fixture::image(3));
    let Message::Accept {
        epoch,
        at,
        hash,
        body,
        expect_storage,
        ..
    } = message
    else {
        panic!("not one")
    };
    let newer = Message::Accept {
        epoch,
        at,
        hash,
        body,
        expect_storage,
        expect_start: Some(start(2, 6)),
    };
    assert!(tell(&mut machine, START, 3, newer).is_empty());
    assert_eq!(machine.hard().epoch, e(1));
}

#[test]
fn a_candidate_on_an_older_copy_of_its_volume_gets_no_promise() {
    let mut image = fixture::image(3);
    image.brokers.get_mut(&b(3)).unwrap().boot = 4;
    let mut machine = Control::new(START, hard(Some(image)), config());
    let with_boot = |boot: u64| {
        let Message::Claim {
            epoch,
            accepted,
            expect_storage,
            expect_start,
            handover,
            genesis,
            ..
        } = claim(2)
        else {
            panic!("not a claim")
        };
        let start = start(3, boot);
        Message::Claim {
            epoch,
            accepted,
            start,
            expect_storage,
            expect_start,
            handover,
            genesis,
        }
    };
    assert_eq!(
        granted(&tell(&mut machine, START, 3, with_boot(3))),
        Some(false)
    );
    assert_eq!(
        granted(&tell(&mut machine, START, 3, with_boot(4))),
        Some(true)
    );
}

#[test]
fn a_program_that_can_t_read_the_cluster_s_metadata_says_so_and_stops() {
    let mut image = fixture::image(3);
    image.feature_level = crate::control::VERSIONS.1 + 1;
    let mut machine = Control::new(START, hard(Some(image)), config());
    let actions = machine.step(START, Input::Tick);
    assert!(
        matches!(&actions[..], [Action::Halt { reason }] if reason.contains(&format!("feature level {}", crate::control::VERSIONS.1 + 1))),
        "{actions:?}"
    );
}

#[test]
fn a_voter_that_hears_a_controller_promises_nothing_unless_that_one_hands_over() {
    let mut machine = voter();
    tell(&mut machine, START, 3, heartbeat(2, 1));
    assert_eq!(
        granted(&tell(&mut machine, START + 900, 1, claim_of(1, 3))),
        Some(false)
    );
    let Message::Claim {
        epoch,
        accepted,
        expect_storage,
        expect_start,
        genesis,
        ..
    } = claim_of(1, 3)
    else {
        panic!("not a claim")
    };
    let handed = Message::Claim {
        epoch,
        accepted,
        start: start(1, 1),
        expect_storage,
        expect_start,
        handover: true,
        genesis,
    };
    assert_eq!(
        granted(&tell(&mut machine, START + 901, 1, handed)),
        Some(true)
    );
}

#[test]
fn hearsay_of_a_controller_never_renews_a_lease() {
    let mut machine = voter();
    tell(&mut machine, START, 3, heartbeat(2, 1));
    let coordinator = Message::Coordinator {
        epoch: e(2),
        committed: At::default(),
    };
    tell(&mut machine, START + 900, 3, coordinator);
    assert_eq!(
        granted(&tell(&mut machine, START + 1_001, 1, claim_of(1, 3))),
        Some(true)
    );
}

#[test]
fn proposals_and_heartbeats_of_older_epochs_are_fenced() {
    let mut machine = voter();
    tell(&mut machine, START, 3, claim(4));
    let (_, stale) = accept(3, &fixture::image(3));
    for message in [stale, heartbeat(3, 1)] {
        let actions = tell(&mut machine, START, 1, message);
        assert_eq!(sent(&actions), vec![&Message::Fenced { epoch: e(4) }]);
    }
}

#[test]
fn an_accepted_image_is_persisted_before_it_is_confirmed_and_applied_only_once_committed() {
    let mut machine = voter();
    let (next, message) = accept(2, &fixture::image(3));
    let actions = tell(&mut machine, START, 3, message);
    let confirmed = position(&actions, |action| {
        matches!(
            action,
            Action::Send {
                message: Message::Accepted { .. },
                ..
            }
        )
    });
    assert!(position(&actions, is_persist).unwrap() < confirmed.unwrap());
    assert_eq!(machine.image(), None);
    let committed = Message::Heartbeat {
        epoch: e(2),
        sequence: 1,
        committed: next.at,
    };
    tell(&mut machine, START, 3, committed);
    assert_eq!(machine.image().map(|image| image.at), Some(next.at));
}

#[test]
fn an_image_accepted_in_an_older_epoch_is_not_applied_on_a_newer_one_s_word() {
    let mut machine = voter();
    let (lost, message) = accept(2, &fixture::image(3));
    tell(&mut machine, START, 3, message);
    let committed = At {
        epoch: e(3),
        version: lost.at.version,
    };
    tell(
        &mut machine,
        START,
        1,
        Message::Heartbeat {
            epoch: e(3),
            sequence: 1,
            committed,
        },
    );
    assert_eq!(machine.image(), None);
}

#[test]
fn a_proposal_ends_a_candidacy_in_the_same_epoch_and_binds_the_promise() {
    let (mut machine, now) = candidate();
    let epoch = machine.hard().epoch;
    let (_, message) = accept(epoch.0, &fixture::image(3));
    tell(&mut machine, now, 3, message);
    assert_eq!(machine.hard().voted_for, Some(fixture::voter(3)));
    let image = machine.hard().accepted.as_ref().unwrap().clone();
    let storage_id = fixture::storage(1);
    let to_storage = fixture::storage(2);
    let grant = Message::Grant {
        epoch,
        granted: true,
        accepted: image.at,
        image: None,
        to_storage,
        storage_id,
    };
    let actions = tell(&mut machine, now, 1, grant);
    assert!(sent(&actions).is_empty(), "{actions:?}");
    assert!(!machine.status(now).electing);
}

#[test]
fn a_voter_that_was_stopped_for_long_does_not_campaign_when_it_wakes() {
    let mut machine = voter();
    tell(&mut machine, START, 3, heartbeat(2, 1));
    let actions = machine.step(START + 6_000, Input::Tick);
    assert!(
        !actions
            .iter()
            .any(|action| matches!(action, Action::Event(Event::ElectionStarted)))
    );
    tell(&mut machine, START + 6_001, 3, heartbeat(2, 2));
    assert_eq!(machine.status(START + 6_001).controller, Some(b(3)));
}

#[test]
fn an_empty_voter_grants_genesis_only_for_its_own_list_and_while_it_is_empty() {
    let genesis = |list: &[u32]| Message::Claim {
        epoch: e(2),
        accepted: At::default(),
        start: start(3, 1),
        expect_storage: fixture::storage(2),
        expect_start: Some(start(2, 5)),
        handover: false,
        genesis: Some(list.iter().map(|id| b(*id)).collect()),
    };
    let mut empty = Control::new(START, hard(None), config());
    assert_eq!(
        granted(&tell(&mut empty, START, 3, genesis(&[2, 3]))),
        Some(false)
    );
    assert_eq!(
        granted(&tell(&mut empty, START, 3, genesis(&[3, 2, 1]))),
        Some(true)
    );
    let mut member = voter();
    assert_eq!(
        granted(&tell(&mut member, START, 3, genesis(&[1, 2, 3]))),
        Some(false)
    );
}

#[test]
fn a_process_halts_once_a_newer_one_was_registered_under_its_id() {
    let mut machine = voter();
    let committed = |epoch: u64, image: Image| {
        let at = image.at;
        let hash = image.hash;
        Message::Committed {
            epoch: e(epoch),
            at,
            hash,
            body: ImageBody::Full(Arc::new(image)),
        }
    };
    let mut image = fixture::image(3);
    image.at = At {
        epoch: e(2),
        version: 5,
    };
    tell(&mut machine, START, 3, committed(2, image.clone()));
    let mut newer = image.clone();
    newer.at.version = 6;
    let entry = newer.brokers.get_mut(&ME).unwrap();
    entry.run_id = fixture::run(99);
    entry.broker_epoch = crate::ids::BrokerEpoch(6);
    let actions = tell(&mut machine, START, 3, committed(2, newer));
    assert!(
        actions
            .iter()
            .any(|action| matches!(action, Action::Halt { .. }))
    );
    assert!(
        tell(&mut machine, START, 3, heartbeat(2, 9)).is_empty(),
        "it is silent from then on"
    );
}

#[test]
fn an_image_of_another_cluster_is_never_taken() {
    let mut machine = voter();
    let mut foreign = fixture::image(3);
    foreign.cluster_id = crate::ids::ClusterId(Uuid::from_u128(666));
    foreign.at = At {
        epoch: e(9),
        version: 9,
    };
    let at = foreign.at;
    let hash = foreign.hash;
    let body = ImageBody::Full(Arc::new(foreign));
    tell(
        &mut machine,
        START,
        3,
        Message::Committed {
            epoch: e(9),
            at,
            hash,
            body,
        },
    );
    assert_eq!(machine.image(), None);
    assert_eq!(
        machine.hard().accepted.as_ref().unwrap().at,
        fixture::image(3).at
    );
}

/// The newest feature levels of releases 0.2.0 and 0.3.0.
const LEVEL_OF_0_2: u16 = 7;
const LEVEL_OF_0_3: u16 = 8;
/// A run id that is not registered in any image of these tests, so it stands for a newly started
/// process.
const NEW_RUN: RunId = RunId(Uuid::from_u128(9_000));

/// Returns the control state machine of broker 2, with the run id `run_id` and with `image` as its
/// committed image.
fn process_with(image: Image, run_id: RunId) -> Control {
    let hard = Hard {
        committed: image.at,
        ..hard(Some(image))
    };
    let mut machine = Control::new(START, hard, ControlConfig { run_id, ..config() });
    machine.step(START, Input::Tick);
    machine
}

fn registered_process() -> Control {
    process_with(fixture::image(3), fixture::run(2))
}

fn starting_process() -> Control {
    process_with(fixture::image(3), NEW_RUN)
}

fn register(id: u32, run_id: RunId, newest_level: u16) -> Message {
    Message::Register(Registration {
        id: b(id),
        storage_id: fixture::storage(id),
        boot: 2,
        run_id,
        api_base: format!("http://b{id}:8080"),
        peer_base: format!("http://b{id}:9090"),
        zone: None,
        versions: (1, newest_level),
        sealed: None,
    })
}

/// Returns a gossip message about the process `run_id` of broker `id`. Pass `None` for `founders`
/// to imitate release 0.2.0, which does not send that field.
fn gossip(id: u32, run_id: RunId, founders: Option<Vec<BrokerId>>) -> Message {
    let entry = GossipEntry {
        id: b(id),
        storage_id: fixture::storage(id),
        boot: 1,
        run_id,
        counter: 1,
        api_base: format!("http://b{id}:8080"),
        peer_base: format!("http://b{id}:9090"),
        kafka: None,
        applied: At::default(),
        node: None,
        disk_full: false,
        founders,
    };
    Message::Gossip(GossipMessage {
        open: false,
        digest: Vec::new(),
        entries: vec![entry],
    })
}

/// A process that the state machine orders to exit because all brokers must first be upgraded to
/// 0.3.0. `This` is the machine's own process. `Other` is a process whose registration the machine
/// rejects.
#[derive(Debug, PartialEq, Eq)]
enum Stopped {
    This,
    Other(BrokerId, RunId),
}

fn stopped(actions: &[Action]) -> Vec<Stopped> {
    let mut all = Vec::new();
    for action in actions {
        let (stopped, reason) = match action {
            Action::Halt { reason } => (Stopped::This, reason),
            Action::Send {
                to,
                message: Message::RegisterRefused { run_id, reason },
            } => (Stopped::Other(*to, *run_id), reason),
            _ => continue,
        };
        assert!(
            reason.contains("upgrade all brokers to 0.3.0 first"),
            "{reason}"
        );
        all.push(stopped);
    }
    all
}

#[test]
fn a_starting_broker_stops_when_it_hears_from_release_0_2() {
    for message in [
        gossip(1, fixture::run(1), None),
        register(1, NEW_RUN, LEVEL_OF_0_2),
    ] {
        let without_image = Control::new(START, hard(None), config());
        for mut machine in [starting_process(), without_image] {
            let actions = tell(&mut machine, START, 1, message.clone());
            assert_eq!(stopped(&actions), [Stopped::This], "{message:?}");
        }
    }
}

#[test]
fn a_registered_broker_refuses_a_starting_broker_of_release_0_2() {
    for message in [gossip(1, NEW_RUN, None), register(1, NEW_RUN, LEVEL_OF_0_2)] {
        let mut machine = registered_process();
        tell(&mut machine, START, 3, heartbeat(2, 1));

        let actions = tell(&mut machine, START, 1, message);

        assert_eq!(stopped(&actions), [Stopped::Other(b(1), NEW_RUN)]);
        assert_eq!(
            sent(&actions).len(),
            1,
            "the registration is not forwarded to the controller"
        );
    }
}

#[test]
fn a_forwarded_registration_of_release_0_2_is_refused_at_its_origin() {
    let message = register(4, NEW_RUN, LEVEL_OF_0_2);
    let actions = tell(&mut registered_process(), START, 1, message);
    assert_eq!(stopped(&actions), [Stopped::Other(b(4), NEW_RUN)]);
}

#[test]
fn a_broker_that_has_just_joined_a_member_of_release_0_2_stops() {
    let message = gossip(1, fixture::run(1), None);
    let actions = tell(&mut registered_process(), START + 1_000, 1, message);
    assert_eq!(stopped(&actions), [Stopped::This]);
}

#[test]
fn an_established_broker_refuses_a_returning_member_of_release_0_2() {
    let message = gossip(1, fixture::run(1), None);
    let actions = tell(&mut registered_process(), START + 30_000, 1, message);
    assert_eq!(stopped(&actions), [Stopped::Other(b(1), fixture::run(1))]);
}

#[test]
fn release_0_2_never_stops_a_broker_of_a_cluster_that_it_cannot_join() {
    let mut image = fixture::image(3);
    image.feature_level = LEVEL_OF_0_3;
    let mut machine = process_with(image, NEW_RUN);

    let actions = tell(&mut machine, START, 1, gossip(1, fixture::run(1), None));

    assert_eq!(stopped(&actions), [Stopped::Other(b(1), fixture::run(1))]);
}

/// The fixture's image lists every broker as running release 0.2.0, but those processes have
/// stopped. A starting broker exits if it hears from a running 0.2.0 broker. These leftover entries
/// must not have that effect.
#[test]
fn traces_of_stopped_brokers_of_release_0_2_stop_nobody() {
    let mut machine = starting_process();
    for message in [
        register(1, NEW_RUN, LEVEL_OF_0_3),
        gossip(1, NEW_RUN, Some(Vec::new())),
        gossip(3, fixture::run(3), None),
        heartbeat(2, 1),
    ] {
        assert_eq!(stopped(&tell(&mut machine, START, 1, message)), []);
    }
}

#[test]
fn a_start_looks_for_release_0_2_unless_the_stored_image_rules_it_out() {
    let outdated = fixture::image(3);
    let mut upgraded = outdated.clone();
    for entry in upgraded.brokers.values_mut() {
        entry.versions = (1, LEVEL_OF_0_3);
    }
    let mut raised = outdated.clone();
    raised.feature_level = LEVEL_OF_0_3;

    assert!(may_have_outdated_brokers(None));
    assert!(may_have_outdated_brokers(Some(&outdated)));
    assert!(!may_have_outdated_brokers(Some(&upgraded)));
    assert!(!may_have_outdated_brokers(Some(&raised)));
}

/// Delivers a message, and lets broker 1 accept all proposals. Returns whether a process was
/// refused.
fn refuses_after(machine: &mut Control, now: Mono, from: u32, message: Message) -> bool {
    let mut is_refused = false;
    for action in tell(machine, now, from, message) {
        let Action::Send { to, message } = action else {
            continue;
        };
        is_refused |= match message {
            Message::Accept { epoch, at, .. } if to == b(1) => {
                let accepted = Message::Accepted {
                    epoch,
                    at,
                    storage_id: fixture::storage(1),
                };
                refuses_after(machine, now, 1, accepted)
            }
            other => matches!(other, Message::RegisterRefused { .. }),
        };
    }
    is_refused
}

#[test]
fn a_suspended_controller_refuses_a_new_volume_only_if_the_old_process_answers() {
    let (mut machine, now) = candidate();
    let epoch = machine.hard().epoch;
    let promise = Message::Grant {
        epoch,
        granted: true,
        accepted: fixture::image(3).at,
        image: None,
        to_storage: fixture::storage(2),
        storage_id: fixture::storage(1),
    };
    let ack = |sequence, run_id| Message::HeartbeatAck {
        epoch,
        sequence,
        broker_epoch: BrokerEpoch(1),
        run_id,
        applied: At::default(),
        can_lead: false,
        stopping: false,
        storage_ok: true,
        needs_level: 0,
    };
    let mut request = register(3, NEW_RUN, crate::control::VERSIONS.1);
    if let Message::Register(registration) = &mut request {
        registration.storage_id = fixture::storage(99);
    }
    assert!(!refuses_after(&mut machine, now, 1, promise));
    assert!(!refuses_after(&mut machine, now, 3, ack(now, NEW_RUN)));

    let later = now + 10_000;
    machine.step(later, Input::Tick);
    assert!(!refuses_after(&mut machine, later, 3, ack(later, NEW_RUN)));
    assert!(!refuses_after(&mut machine, later, 3, request));

    let of_old_process = ack(later, fixture::run(3));
    assert!(refuses_after(&mut machine, later, 3, of_old_process));
}
