#![allow(clippy::unwrap_used)]
use super::*;
use crate::crd::{ByteSize, Retention};
use crate::fixtures::{broker, claim_of, observed, owner, topic};
use pubsub_core::control::image::TopicConfig;
use serde_json::json;

fn claim() -> Claim {
    claim_of(owner("me", 10, 2))
}

fn spec() -> TopicSpec {
    TopicSpec {
        partitions: 3,
        replication_factor: Some(3),
        ..TopicSpec::default()
    }
}

/// Returns an observation in which the topic matches [`spec`] and is owned by the test object at
/// its current generation.
fn settled() -> Observed {
    let mut topic = topic(3, 3);
    topic.config.owner = Some(claim().me.to_value());
    observed(Some(topic))
}

fn with_config(change: impl FnOnce(&mut TopicConfig)) -> Observed {
    let mut observed = settled();
    change(&mut observed.topic.as_mut().unwrap().config);
    observed
}

fn owned_by(owner: &Owner) -> Observed {
    with_config(|config| config.owner = Some(owner.to_value()))
}

fn planned(spec: &TopicSpec, claim: &Claim, observed: &Observed) -> Plan {
    plan(spec, "orders", claim, observed)
}

fn change(plan: Plan) -> Change {
    let Plan::Alter(change) = plan else {
        panic!("no change: {plan:?}")
    };
    *change
}

fn objection(plan: &Plan) -> Option<Objection> {
    match plan {
        Plan::Refuse { objection, .. } => Some(*objection),
        Plan::Nothing | Plan::Create(_) | Plan::Alter(_) | Plan::Wait { .. } => None,
    }
}

fn obstacle(plan: &Plan) -> Option<Obstacle> {
    match plan {
        Plan::Wait { obstacle, .. } => Some(*obstacle),
        Plan::Nothing | Plan::Create(_) | Plan::Alter(_) | Plan::Refuse { .. } => None,
    }
}

#[test]
fn a_topic_as_declared_needs_nothing() {
    assert_eq!(planned(&spec(), &claim(), &settled()), Plan::Nothing);
    let unset = TopicSpec {
        replication_factor: None,
        ..spec()
    };
    assert_eq!(
        planned(&unset, &claim(), &settled()),
        Plan::Nothing,
        "what is not given is left to the brokers"
    );
}

#[test]
fn retention_groups_keep_their_rule_unless_the_spec_states_one() {
    let stored = with_config(|config| {
        config.set_retention_groups(&["billing".try_into().unwrap()].into());
    });
    let plan = |keep_finished| {
        let retention = Retention {
            groups: vec!["billing".to_owned()],
            keep_finished,
            ..Retention::default()
        };
        let spec = TopicSpec {
            retention,
            ..spec()
        };
        planned(&spec, &claim(), &stored)
    };

    assert_eq!(plan(None), Plan::Nothing);
    assert_eq!(plan(Some(false)), Plan::Nothing);
    assert_eq!(change(plan(Some(true))).request.keep_finished, Some(true));
}

#[test]
fn a_read_only_topic_keeps_its_mirrored_settings_until_it_is_writable() {
    let mut observed = with_config(|config| config.retention_ms = Some(5));
    observed.is_read_only = true;
    for partitions in [2, 3, 4] {
        let spec = TopicSpec {
            partitions,
            ..spec()
        };
        let plan = planned(&spec, &claim(), &observed);
        assert_eq!(obstacle(&plan), Some(Obstacle::ReadOnly), "{plan:?}");
    }

    observed.is_read_only = false;
    let change = change(planned(&spec(), &claim(), &observed));
    assert_eq!(change.differences[0].field, "retention.duration");
}

#[test]
fn only_a_new_spec_restores_the_limits_that_a_promotion_removed() {
    let mut spec = spec();
    spec.retention.duration = Some("1h".to_owned());
    spec.retention.bytes_per_partition = Some(ByteSize("1Gi".to_owned()));
    spec.adoption_policy = AdoptionPolicy::Adopt;
    let promoted = |mut observed: Observed| {
        observed.may_exceed_retention = true;
        planned(&spec, &claim(), &observed)
    };

    assert_eq!(
        obstacle(&promoted(settled())),
        Some(Obstacle::RetentionSuspended)
    );
    for (observed, changed) in [
        (with_config(|config| config.owner = None), 0),
        (with_config(|config| config.min_isr = 1), 1),
        (owned_by(&owner("me", 10, 1)), 2),
    ] {
        assert_eq!(change(promoted(observed)).differences.len(), changed);
    }
}

#[test]
fn the_replication_of_a_read_only_topic_follows_the_spec() {
    let mut matching = settled();
    matching.is_read_only = true;
    assert_eq!(planned(&spec(), &claim(), &matching), Plan::Nothing);

    let mut observed = with_config(|config| {
        config.retention_ms = Some(5);
        config.min_isr = 1;
    });
    observed.is_read_only = true;
    let expected = TopicPatch::default()
        .with_owner(Some(Some(claim().me.to_value())))
        .with_min_isr(Some(2));
    let change = change(planned(&spec(), &claim(), &observed));
    assert_eq!(change.request, expected);
}

#[test]
fn a_missing_topic_is_made_with_its_owner_and_what_is_not_given_is_not_asked_for() {
    let spec = TopicSpec {
        retention: Retention {
            duration: Some("7d".to_owned()),
            bytes_per_partition: Some(ByteSize("1Ki".to_owned())),
            ..Retention::default()
        },
        replication_factor: None,
        ..spec()
    };
    let Plan::Create(request) = planned(&spec, &claim(), &observed(None)) else {
        panic!("it is made")
    };
    assert_eq!(request.name, "orders");
    assert_eq!(
        (
            request.partitions,
            request.replication_factor,
            request.min_isr
        ),
        (Some(3), None, None)
    );
    assert_eq!(
        (request.retention_ms, request.retention_bytes),
        (Some(604_800_000), Some(1024))
    );
    assert_eq!(Owner::read(&request.owner.unwrap()), Some(claim().me));
}

#[test]
fn every_setting_that_differs_is_put_right_and_no_other_is_touched() {
    let owner = || Some(Some(claim().me.to_value()));
    let base = || TopicPatch::default().with_owner(owner());
    type Case = (&'static str, Observed, TopicPatch);
    let mut fewer = settled();
    fewer.topic.as_mut().unwrap().partition_count = 2;
    let cases: Vec<Case> = vec![
        ("partitions", fewer, base().with_partitions(Some(3))),
        (
            "replicationFactor",
            with_config(|config| config.replication_factor = 2),
            base()
                .with_replication_factor(Some(3))
                .with_min_isr(Some(2)),
        ),
        (
            "minInSyncReplicas",
            with_config(|config| config.min_isr = 1),
            base().with_min_isr(Some(2)),
        ),
        (
            "retention.duration",
            with_config(|config| config.retention_ms = Some(5)),
            base().with_retention_ms(Some(None)),
        ),
        (
            "retention.bytesPerPartition",
            with_config(|config| config.retention_bytes = Some(5)),
            base().with_retention_bytes(Some(None)),
        ),
        (
            "maxRecordBytes",
            with_config(|config| config.max_record_bytes = Some(5)),
            base().with_max_record_bytes(Some(None)),
        ),
        (
            "uncleanElection",
            with_config(|config| config.unclean_election = true),
            base().with_unclean_election(Some(false)),
        ),
        (
            "cleanupPolicy",
            with_config(|config| config.compact = true),
            base().with_compact(Some(false)),
        ),
    ];
    for (field, observed, request) in cases {
        let change = change(planned(&spec(), &claim(), &observed));
        assert_eq!(change.request, request, "{field}");
        assert_eq!(
            change
                .differences
                .iter()
                .map(|found| found.field)
                .collect::<Vec<_>>(),
            [field]
        );
        assert_eq!(
            change.why,
            Why::Drifted,
            "{field}: this generation was written before"
        );
        assert!(!change.take_ownership);
    }
}

#[test]
fn a_new_generation_is_written_down_even_if_no_setting_differs() {
    let mut newer = claim();
    newer.me.generation += 1;
    let change = change(planned(&spec(), &newer, &settled()));
    assert_eq!((change.why, change.differences.len()), (Why::Updated, 0));
    assert_eq!(
        Owner::read(&change.request.owner.unwrap().unwrap()),
        Some(newer.me)
    );
}

#[test]
fn a_paused_topic_that_is_as_declared_needs_nothing() {
    let paused = TopicSpec {
        paused: true,
        ..spec()
    };
    let mut newer = claim();
    newer.me.generation += 1;
    assert_eq!(planned(&paused, &newer, &settled()), Plan::Nothing);
    let other = change(planned(
        &paused,
        &newer,
        &with_config(|config| config.min_isr = 1),
    ));
    assert_eq!(
        other.differences.len(),
        1,
        "what would be changed is still told"
    );
    let unowned = change(planned(
        &paused,
        &newer,
        &with_config(|config| config.owner = None),
    ));
    assert_eq!(
        unowned.why,
        Why::Adopted,
        "a topic of nobody is not this object's yet"
    );
}

#[test]
fn the_fewest_in_sync_replicas_follow_the_replication_factor_unless_given() {
    let mut small = settled();
    let topic = small.topic.as_mut().unwrap();
    topic.config.replication_factor = 1;
    topic.replication_factor = 1;
    topic.config.min_isr = 1;
    let raised = change(planned(&spec(), &claim(), &small)).request;
    assert_eq!(
        (raised.replication_factor, raised.min_isr),
        (Some(3), Some(2))
    );
    let given = TopicSpec {
        min_in_sync_replicas: Some(1),
        ..spec()
    };
    let request = change(planned(&given, &claim(), &small)).request;
    assert_eq!(
        request.min_isr,
        Some(1),
        "brokers would raise it with the factor"
    );
    let lowered = TopicSpec {
        replication_factor: Some(1),
        ..spec()
    };
    let request = change(planned(&lowered, &claim(), &settled())).request;
    assert_eq!(
        (request.replication_factor, request.min_isr),
        (Some(1), Some(1))
    );
    let given = TopicSpec {
        replication_factor: Some(2),
        min_in_sync_replicas: Some(2),
        ..spec()
    };
    let request = change(planned(&given, &claim(), &settled())).request;
    assert_eq!(
        request.min_isr,
        Some(2),
        "brokers would lower it with the factor"
    );
}

#[test]
fn partitions_are_never_taken_away() {
    let spec = TopicSpec {
        partitions: 2,
        ..spec()
    };
    let plan = planned(&spec, &claim(), &settled());
    assert_eq!(
        obstacle(&plan),
        Some(Obstacle::RejectedByBroker),
        "{plan:?}"
    );
}

#[test]
fn more_replicas_than_brokers_wait_for_brokers() {
    let spec = TopicSpec {
        replication_factor: Some(4),
        ..spec()
    };
    for observed in [observed(None), settled()] {
        let plan = planned(&spec, &claim(), &observed);
        assert_eq!(
            obstacle(&plan),
            Some(Obstacle::InsufficientBrokers),
            "{plan:?}"
        );
    }
    let mut fenced = settled();
    fenced.brokers[0].state = BrokerStanding::Fenced;
    assert_eq!(
        planned(
            &TopicSpec {
                replication_factor: Some(3),
                ..spec
            },
            &claim(),
            &fenced
        ),
        Plan::Nothing,
        "a broker that is down is no reason to change a topic that has its replicas"
    );
}

#[test]
fn a_topic_that_nobody_owns_is_adopted_as_the_policy_says() {
    let matching = with_config(|config| config.owner = None);
    let other = |config: &mut TopicConfig| {
        config.owner = None;
        config.retention_ms = Some(5);
    };
    let other = with_config(other);
    use AdoptionPolicy::{Adopt, AdoptIfMatching, Never};
    for (policy, observed, adopted) in [
        (AdoptIfMatching, &matching, true),
        (AdoptIfMatching, &other, false),
        (Adopt, &matching, true),
        (Adopt, &other, true),
        (Never, &matching, false),
        (Never, &other, false),
    ] {
        let plan = planned(
            &TopicSpec {
                adoption_policy: policy,
                ..spec()
            },
            &claim(),
            observed,
        );
        if adopted {
            let change = change(plan);
            assert_eq!(
                (change.why, change.take_ownership),
                (Why::Adopted, false),
                "{policy:?}"
            );
        } else {
            assert_eq!(
                objection(&plan),
                Some(Objection::ExistsUnmanaged),
                "{policy:?}"
            );
        }
    }
}

#[test]
fn of_two_objects_the_older_one_has_the_topic() {
    let older = owner("a", 5, 1);
    let younger = owner("z", 15, 1);
    let plan = planned(&spec(), &claim(), &owned_by(&older));
    assert_eq!(objection(&plan), Some(Objection::NameConflict));
    assert!(
        format!("{plan:?}").contains("n/a"),
        "it names the other object: {plan:?}"
    );
    let change = change(planned(&spec(), &claim(), &owned_by(&younger)));
    assert_eq!((change.why, change.take_ownership), (Why::TakenOver, true));
    for (rival, yields) in [(older, true), (younger, false)] {
        let claim = Claim {
            rival: Some(rival),
            ..claim()
        };
        for observed in [observed(None), settled()] {
            let refused = objection(&planned(&spec(), &claim, &observed));
            assert_eq!(refused, yields.then_some(Objection::NameConflict));
        }
    }
}

#[test]
fn whoever_follows_the_advice_in_a_conflict_loses_no_records() {
    let older = owner("a", 5, 1);
    let ours = Claim {
        rival: Some(older.clone()),
        ..claim()
    };
    let advice = |claim: &Claim| format!("{:?}", planned(&spec(), claim, &owned_by(&older)));
    // In `ours`, the topic belongs to an older `Topic` object that this operator also manages. If
    // the older object is deleted, the topic is kept for the newer one. The conflict message must
    // mention that.
    assert!(
        advice(&ours).contains("the topic stays"),
        "{}",
        advice(&ours)
    );
    assert!(
        advice(&claim()).contains("Retain before you delete it"),
        "{}",
        advice(&claim())
    );
}

#[test]
fn an_object_of_the_same_second_does_not_take_a_topic_from_the_one_that_has_it() {
    // The two `Topic` objects were created in the same second, and the UID of the second object
    // sorts before the owner's. A tie-break by UID alone would therefore take the topic from its
    // owner.
    let holder = owner("zz", 10, 1);
    let claim = Claim {
        rival: Some(holder.clone()),
        ..claim_of(owner("aa", 10, 1))
    };
    let plan = planned(&spec(), &claim, &owned_by(&holder));
    assert_eq!(objection(&plan), Some(Objection::NameConflict), "{plan:?}");
    let other = Claim {
        rival: Some(claim.me),
        ..claim_of(holder.clone())
    };
    assert_eq!(
        objection(&planned(&spec(), &other, &owned_by(&holder))),
        None
    );
}

#[test]
fn an_owner_that_is_gone_counts_as_none() {
    let older = owner("a", 5, 1);
    let gone = Claim {
        owner_is_gone: true,
        ..claim()
    };
    let taken = change(planned(&spec(), &gone, &owned_by(&older)));
    assert_eq!((taken.why, taken.take_ownership), (Why::Adopted, true));
    let never = TopicSpec {
        adoption_policy: AdoptionPolicy::Never,
        ..spec()
    };
    assert_eq!(
        objection(&planned(&never, &gone, &owned_by(&older))),
        Some(Objection::ExistsUnmanaged)
    );
    // The stored owner has the same name as the claiming object but a different UID, which means
    // that the object was deleted and recreated.
    let earlier = Owner {
        uid: "old".to_owned(),
        ..owner("me", 1, 7)
    };
    assert_eq!(
        change(planned(&spec(), &claim(), &owned_by(&earlier))).why,
        Why::Adopted
    );
}

#[test]
fn age_takes_no_topic_from_another_namespace() {
    let foreign = |second| Owner {
        namespace: "other".to_owned(),
        ..owner("theirs", second, 1)
    };
    let gone = Claim {
        owner_is_gone: true,
        ..claim()
    };
    for claim in [claim(), gone.clone()] {
        let plan = planned(&spec(), &claim, &owned_by(&foreign(15)));
        assert_eq!(objection(&plan), Some(Objection::NameConflict), "{plan:?}");
    }
    let contested = Claim {
        foreign_rival: Some(foreign(5)),
        ..claim()
    };
    assert_eq!(
        planned(&spec(), &contested, &settled()),
        Plan::Nothing,
        "the owner keeps it"
    );
    assert_eq!(
        objection(&planned(&spec(), &contested, &observed(None))),
        Some(Objection::NameConflict)
    );

    let giving = Owner {
        transfer_to: Some("n".to_owned()),
        ..foreign(15)
    };
    let early = planned(&spec(), &claim(), &owned_by(&giving));
    assert_eq!(
        objection(&early),
        Some(Objection::NameConflict),
        "the owner still exists"
    );
    let released = with_config(|config| config.owner = giving.left_behind("home"));
    for (claim, observed) in [(gone, owned_by(&giving)), (claim(), released)] {
        let taken = change(planned(&spec(), &claim, &observed));
        assert_eq!((taken.why, taken.take_ownership), (Why::Adopted, true));
    }
}

#[test]
fn what_something_else_manages_is_left_alone() {
    let plan = planned(
        &spec(),
        &claim(),
        &with_config(|config| config.owner = Some(json!("a script"))),
    );
    assert_eq!(objection(&plan), Some(Objection::NameConflict));
}

#[test]
fn what_no_broker_can_do_is_refused() {
    let bytes = |text: &str| Some(ByteSize(text.to_owned()));
    let cases = [
        TopicSpec {
            encryption: Encryption::Required,
            ..spec()
        },
        TopicSpec {
            max_record_bytes: bytes("10241Ki"),
            ..spec()
        },
        TopicSpec {
            max_record_bytes: bytes("99999999999Ti"),
            ..spec()
        },
        TopicSpec {
            retention: Retention {
                duration: Some("0s".to_owned()),
                ..Retention::default()
            },
            ..spec()
        },
        TopicSpec {
            min_in_sync_replicas: Some(4),
            replication_factor: None,
            ..spec()
        },
    ];
    for spec in cases {
        for observed in [observed(None), settled()] {
            let plan = planned(&spec, &claim(), &observed);
            assert_eq!(objection(&plan), Some(Objection::NotSupported), "{spec:?}");
        }
    }
}

#[test]
fn the_controller_of_a_cluster_with_one_broker_counts_as_one() {
    let mut one = observed(None);
    one.brokers = vec![broker(1)];
    assert!(matches!(
        planned(
            &TopicSpec {
                replication_factor: None,
                ..spec()
            },
            &claim(),
            &one
        ),
        Plan::Create(_)
    ));
    assert_eq!(
        obstacle(&planned(&spec(), &claim(), &one)),
        Some(Obstacle::InsufficientBrokers)
    );
}

#[test]
fn a_new_topic_does_not_wait_for_a_broker_that_is_down_but_for_one_that_is_taken_away() {
    let mut without = observed(None);
    without.brokers[0].state = BrokerStanding::Fenced;
    assert!(matches!(
        planned(&spec(), &claim(), &without),
        Plan::Create(_)
    ));
    without.brokers[0].draining = true;
    assert_eq!(
        obstacle(&planned(&spec(), &claim(), &without)),
        Some(Obstacle::InsufficientBrokers)
    );
}

#[test]
fn brokers_that_were_taken_away_have_no_say_in_encryption() {
    let mut observed = settled();
    observed
        .brokers
        .iter_mut()
        .for_each(|broker| broker.sealed = Some(true));
    observed.brokers.push(BrokerDescription {
        state: BrokerStanding::Fenced,
        ..broker(4)
    });
    let required = TopicSpec {
        encryption: Encryption::Required,
        ..spec()
    };
    assert_eq!(objection(&planned(&required, &claim(), &observed)), None);
    observed.brokers[3].holds = 1;
    assert_eq!(
        objection(&planned(&required, &claim(), &observed)),
        Some(Objection::NotSupported)
    );
}

#[test]
fn encryption_is_judged_by_what_every_broker_says() {
    let brokers = |sealed: [Option<bool>; 3]| {
        let mut observed = settled();
        for (broker, sealed) in observed.brokers.iter_mut().zip(sealed) {
            broker.sealed = sealed;
        }
        observed
    };
    let yes = Some(true);
    let no = Some(false);
    use Encryption::{Disabled, Inherit, Required};
    for (encryption, sealed, fits) in [
        (Inherit, [yes, no, None], true),
        (Required, [yes, yes, yes], true),
        (Required, [yes, yes, no], false),
        (Required, [yes, yes, None], false),
        (Disabled, [no, no, None], true),
        (Disabled, [no, no, yes], false),
    ] {
        let plan = planned(
            &TopicSpec {
                encryption,
                ..spec()
            },
            &claim(),
            &brokers(sealed),
        );
        assert_eq!(
            objection(&plan).is_none(),
            fits,
            "{encryption:?} {sealed:?}: {plan:?}"
        );
    }
}

#[test]
fn a_dedup_window_is_sent_only_if_it_is_declared_or_must_be_restored() {
    let sent = |window: Option<&str>, found: Option<u64>| {
        let spec = TopicSpec {
            dedup_window: window.map(str::to_owned),
            ..spec()
        };
        let topic = with_config(|config| config.dedup_window_ms = found)
            .topic
            .unwrap();
        let desired = desired::Desired::of(&spec, "")?;
        let patch = desired.alteration(&desired.differences(&topic), serde_json::Value::Null);
        Ok::<_, String>(patch.dedup_window_ms)
    };
    assert_eq!(sent(None, None), Ok(None));
    assert_eq!(sent(None, Some(5)), Ok(Some(None)));
    assert_eq!(sent(Some("1m"), None), Ok(Some(Some(60_000))));
    assert!(sent(Some("8d"), None).is_err());
}

#[test]
fn a_topic_keeps_its_format_and_validation_unless_the_spec_changes_them() {
    let schema = json!({"type": "object"});
    for (mut stored, declared, expected) in [
        (json!({}), json!({}), vec![]),
        (json!({}), json!({"valueFormat": "Auto"}), vec![]),
        (json!({"value_format": "text"}), json!({}), vec![]),
        (
            json!({"value_format": "json", "schema": schema}),
            json!({"schema": schema}),
            vec![],
        ),
        (
            json!({"value_format": "text"}),
            json!({"valueFormat": "Auto"}),
            vec!["valueFormat"],
        ),
        (
            json!({}),
            json!({"schema": schema}),
            vec!["valueFormat", "validation", "schema"],
        ),
    ] {
        stored["replication_factor"] = json!(3);
        stored["min_isr"] = json!(2);
        let mut found = topic(1, 3);
        found.config = serde_json::from_value(stored).unwrap();

        let spec: TopicSpec = serde_json::from_value(declared).unwrap();
        let differences = desired::Desired::of(&spec, "").unwrap().differences(&found);
        let fields = Vec::from_iter(differences.iter().map(|it| it.field));
        assert_eq!(fields, expected);
    }
}

#[test]
fn a_partitioner_differs_only_from_one_that_is_declared() {
    use crate::crd::Partitioner::{Crc32c, Murmur2};
    let mut found = topic(3, 3);
    found.config.partitioner = pubsub_core::wire::admin::Partitioner::Murmur2;
    found
        .config
        .kafka_settings
        .insert("segment.ms".to_owned(), "5".to_owned());
    for (partitioner, expected) in [
        (None, ""),
        (Some(Murmur2), ""),
        (Some(Crc32c), "partitioner: Murmur2 instead of Crc32c"),
    ] {
        let spec = TopicSpec {
            partitioner,
            ..spec()
        };
        let differences = desired::Desired::of(&spec, "").unwrap().differences(&found);
        assert_eq!(desired::listed(&differences), expected);
    }
}
