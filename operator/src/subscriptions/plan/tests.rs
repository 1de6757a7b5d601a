#![allow(clippy::unwrap_used)]
use super::*;
use crate::fixtures::{subscription, topic};
use pubsub_core::group::work::Settings;
use pubsub_core::wire::error::Problem;
use pubsub_core::wire::work::{DeadLetterMode, SelectorStatus};
use serde_json::{Value, json};

/// Returns a view of the brokers in which `Topic` objects of namespace `n` own topics of two
/// partitions. Each pair in `names` is an object's name and the name of its topic on the brokers.
fn owned(names: &[(&str, &str)]) -> Known {
    let found = |(object, name): &(&str, &str)| {
        let key = Key {
            namespace: "n".to_owned(),
            name: (*object).to_owned(),
        };
        (
            key,
            TopicDescription {
                name: (*name).to_owned(),
                ..topic(2, 3)
            },
        )
    };
    Known {
        owned: names.iter().map(found).collect(),
        ..Known::default()
    }
}

fn wanted(spec: &Value) -> Wanted {
    let object = subscription("mailers", 0, spec);
    let owned = owned(&[("orders", "shop.orders"), ("failed", "shop.failed")]);
    plan(
        &object,
        &Firsts::of([&object].into_iter(), &Tenancy::default()),
        &owned,
    )
    .unwrap()
}

fn refused(planned: Result<Wanted, QueueState>) -> (&'static str, String) {
    match planned {
        Err(QueueState::Refused(reason, message)) => (reason, message),
        other => panic!("{other:?}"),
    }
}

/// Returns the status of a group that consumes a topic with default settings.
fn working_on(topic: &str) -> Value {
    let Settings {
        max_attempts,
        ack_wait_ms,
        ordered,
        ..
    } = Settings::default();
    json!({
        "topic": topic, "max_attempts": max_attempts, "ack_wait_ms": ack_wait_ms,
        "dead_letter_topic": format!("{topic}.dead"), "ordered": ordered, "from": "earliest",
        "waiting_workers": 1, "out": 2, "retries": 3, "dying": 0, "expired": 0,
    })
}

fn group(work: &[Value], partitions: &[(u32, Option<u64>)], polls: &[&str]) -> GroupStatus {
    let partition = |(partition, lag): &(u32, Option<u64>)| {
        json!({
            "topic": "shop.orders", "partition": partition, "committed": 4, "next_offset": 5,
            "high_watermark": null, "lag": lag, "consumer_id": null, "stuck": false,
        })
    };
    let assigned: Vec<_> = polls
        .iter()
        .map(|topic| json!({"topic": topic, "partition": 0}))
        .collect();
    let partitions: Vec<_> = partitions.iter().map(partition).collect();
    let members = json!([{"consumer_id": "c", "assigned": assigned, "expires_in_ms": 1}]);
    let group =
        json!({"group_id": "mailers", "members": members, "partitions": partitions, "work": work});
    serde_json::from_value(group).unwrap()
}

#[test]
fn a_spec_becomes_all_settings_with_the_names_that_topics_have_at_the_brokers() {
    let plain = wanted(&json!({"topic": "orders"}));
    assert_eq!(plain.group.name, "mailers");
    let expected = json!({
        "topic": "shop.orders", "max_attempts": 10, "ack_wait_ms": 30_000, "dead_letter_topic": "",
        "ordered": true, "filter": [], "from": "earliest",
    });
    assert_eq!(serde_json::to_value(&plain.settings).unwrap(), expected);
    let full = wanted(&json!({
        "topic": "orders", "group": "Post room", "maxAttempts": 3, "ackWait": "1m30s", "deadLetterTopic": "failed",
        "ordered": false, "filter": [{"header": "kind", "equals": "mail"}, {"prefix": "eu-"}], "from": "latest",
    }));
    assert_eq!(full.group.name, "Post room");
    let expected = json!({
        "topic": "shop.orders", "max_attempts": 3, "ack_wait_ms": 90_000, "dead_letter_topic": "shop.failed",
        "ordered": false, "filter": [{"header": "kind", "equals": "mail"}, {"prefix": "eu-"}], "from": "latest",
    });
    assert_eq!(serde_json::to_value(&full.settings).unwrap(), expected);
}

#[test]
fn only_topics_of_its_own_namespace_can_be_named() {
    let planned = |spec: Value, names: &[(&str, &str)]| {
        let object = subscription("mailers", 0, &spec);
        refused(plan(
            &object,
            &Firsts::of([&object].into_iter(), &Tenancy::default()),
            &owned(names),
        ))
    };
    let (reason, message) = planned(json!({"topic": "orders"}), &[("other", "orders")]);
    assert_eq!(
        reason, "TopicMissing",
        "another object has the topic of that name"
    );
    assert!(message.contains("orders"), "{message}");
    let spec = json!({"topic": "orders", "deadLetterTopic": "secrets"});
    let (reason, message) = planned(spec, &[("orders", "orders")]);
    assert!(
        reason == "TopicMissing" && message.contains("secrets"),
        "{message}"
    );
    let spec = json!({"topic": "orders", "ackWait": "0s"});
    assert_eq!(planned(spec, &[("orders", "orders")]).0, "RejectedByBroker");
}

#[test]
fn of_two_objects_of_one_group_and_topic_the_older_one_counts() {
    let orders = json!({"topic": "orders"});
    let also = json!({"topic": "orders", "group": "b"});
    let objects = [
        subscription("b", 5, &orders),
        subscription("a", 5, &also),
        subscription("c", 4, &json!({"topic": "failed", "group": "b"})),
        subscription("d", 4, &orders),
    ];
    let before = |objects: &[Subscription]| -> Vec<Option<String>> {
        let firsts = Firsts::of(objects.iter(), &Tenancy::default());
        objects
            .iter()
            .map(|object| {
                firsts
                    .before(
                        object,
                        &Group {
                            name: object.group().to_owned(),
                            ..Group::default()
                        },
                        &Known::default(),
                    )
                    .map(str::to_owned)
            })
            .collect()
    };
    assert_eq!(
        before(&objects),
        [Some("a".to_owned()), None, None, None],
        "of one second the first by name"
    );
    let mut older = objects.clone();
    older[0] = subscription("b", 3, &orders);
    assert_eq!(before(&older), [None, Some("b".to_owned()), None, None]);
    let (reason, message) = refused(plan(
        &older[1],
        &Firsts::of(older.iter(), &Tenancy::default()),
        &owned(&[("orders", "orders")]),
    ));
    assert!(
        reason == "GroupConflict" && message.contains("Subscription b"),
        "{message}"
    );
    older[0].metadata.namespace = Some("elsewhere".to_owned());
    assert_eq!(
        before(&older),
        [None, None, None, None],
        "that is another topic"
    );
}

#[test]
fn of_two_objects_whose_selectors_overlap_the_younger_one_is_refused() {
    let known = owned(&[("eu", "orders.eu"), ("mail", "mail")]);
    for (first, second, conflicts) in [
        ("orders.*", "eu", true),
        ("eu", "orders.*", true),
        ("orders.*", "*.us", true),
        ("mail,eu", "mail", true),
        ("orders.*", "mail", false),
        ("orders.*", "offers.*", false),
    ] {
        let objects = [
            subscription("older", 1, &json!({"topic": first, "group": "g"})),
            subscription("newer", 2, &json!({"topic": second, "group": "g"})),
        ];
        let firsts = Firsts::of(objects.iter(), &Tenancy::default());
        assert!(plan(&objects[0], &firsts, &known).is_ok(), "{first}");

        let planned = plan(&objects[1], &firsts, &known);
        let reason = planned.is_err().then(|| refused(planned).0);
        let expected = conflicts.then_some("GroupConflict");
        assert_eq!(reason, expected, "{first} {second}");
    }
}

#[test]
fn settings_are_brought_if_anything_differs_and_only_then() {
    let plain = wanted(&json!({"topic": "orders"}));
    let with = |work: Value| group(&[working_on("other"), work], &[], &[]);
    assert!(
        plain
            .met_by(Some(&with(working_on("shop.orders"))))
            .is_some()
    );
    assert!(plain.met_by(None).is_none() && plain.met_by(Some(&group(&[], &[], &[]))).is_none());
    for (field, value) in [
        ("max_attempts", json!(9)),
        ("ack_wait_ms", json!(1_000)),
        ("dead_letter_topic", json!("elsewhere")),
        ("ordered", json!(false)),
        ("filter", json!([{"prefix": "a"}])),
        ("from", json!("latest")),
    ] {
        let mut work = working_on("shop.orders");
        work[field] = value;
        assert!(plain.met_by(Some(&with(work))).is_none(), "{field}");
    }
    let mut work = working_on("shop.orders");
    work["dead_letter_topic"] = json!("shop.failed");
    let named = wanted(&json!({"topic": "orders", "deadLetterTopic": "failed"}));
    assert!(named.met_by(Some(&with(work))).is_some());
}

#[test]
fn the_dead_letter_mode_is_sent_only_if_it_is_or_was_not_the_default() {
    let own = wanted(&json!({"topic": "orders"}));
    let all = wanted(&json!({"topic": "orders", "deadLetters": "all"}));
    for (wanted, observed, met, sent) in [
        (&own, "own", true, None),
        (&own, "all", false, Some(DeadLetterMode::Own)),
        (&all, "own", false, Some(DeadLetterMode::All)),
        (&all, "all", true, Some(DeadLetterMode::All)),
    ] {
        let mut work = working_on("shop.orders");
        work["dead_letters"] = json!(observed);
        let group = group(&[work], &[], &[]);
        assert_eq!(
            (
                wanted.met_by(Some(&group)).is_some(),
                wanted.request(Some(&group)).dead_letters
            ),
            (met, sent)
        );
    }
}

#[test]
fn a_pause_is_undone_only_by_a_spec_that_mentions_it() {
    for (declared, observed, met) in [
        (None, true, true),
        (Some(false), true, false),
        (Some(true), false, false),
        (Some(true), true, true),
    ] {
        let wanted = wanted(&json!({"topic": "orders", "paused": declared}));
        let mut work = working_on("shop.orders");
        work["paused"] = json!(observed);
        let group = group(&[work], &[], &[]);
        assert_eq!(
            (
                wanted.met_by(Some(&group)).is_some(),
                wanted.request(Some(&group)).paused
            ),
            (met, declared)
        );
    }
}

#[test]
fn limits_and_backoff_are_applied_and_reverted() {
    let tuned = wanted(&json!({
        "topic": "orders", "maxInFlight": 5, "backoffInitial": "0s", "backoffMultiplier": 1.5, "backoffMax": "1m",
        "backoffJitterPercent": 50, "rateLimit": 3, "ratePeriod": "1m",
    }));
    let plain = wanted(&json!({"topic": "orders"}));
    let fields = [
        "max_in_flight",
        "backoff_initial_ms",
        "backoff_multiplier",
        "backoff_max_ms",
        "backoff_jitter_percent",
        "rate_limit",
        "rate_period_ms",
    ];
    let values = |request: WorkSettings| json!(fields.map(|field| json!(request)[field].clone()));
    assert_eq!(
        values(tuned.request(None)),
        json!([5, 0, 1.5, 60_000, 50, 3, 60_000])
    );
    let mut work = working_on("shop.orders");
    fields
        .into_iter()
        .for_each(|field| work[field] = json!(tuned.settings)[field].clone());
    let group = group(&[work], &[], &[]);
    assert!(tuned.met_by(Some(&group)).is_some() && plain.met_by(Some(&group)).is_none());
    assert_eq!(
        values(plain.request(Some(&group))),
        json!([0, 1_000, 4, 600_000, 0, 0, 1_000])
    );
}

#[test]
fn the_retention_of_dead_letters_is_compared_only_if_it_is_declared() {
    let declared = wanted(&json!({"topic": "orders", "deadLetterRetention": "1m"}));
    let plain = wanted(&json!({"topic": "orders"}));

    for (found_ms, is_met) in [(0, false), (60_000, true)] {
        let mut work = working_on("shop.orders");
        work["dead_letter_retention_ms"] = json!(found_ms);
        let group = group(&[work], &[], &[]);

        assert_eq!(declared.met_by(Some(&group)).is_some(), is_met);
        assert!(plain.met_by(Some(&group)).is_some());
        assert_eq!(plain.request(Some(&group)).dead_letter_retention_ms, None);
    }
}

#[test]
fn what_is_unfinished_is_known_for_all_partitions_or_not_said() {
    let plain = wanted(&json!({"topic": "orders"}));
    // Each partition holds seven records.
    let whole = topic(2, 3);
    let unfinished =
        |positions: &[(u32, Option<u64>)], from: &str, ends: Option<&TopicDescription>| {
            let mut work = working_on("shop.orders");
            work["from"] = json!(from);
            let group = group(std::slice::from_ref(&work), positions, &[]);
            let work = serde_json::from_value(work).unwrap();
            match plain.progress(Some(&group), work, ends) {
                QueueState::Taking(at) => at.unfinished,
                other => panic!("{other:?}"),
            }
        };
    assert_eq!(
        unfinished(&[(0, Some(1)), (1, Some(2))], "earliest", None),
        Some(3)
    );
    assert_eq!(
        unfinished(&[(0, Some(1)), (1, None)], "earliest", Some(&whole)),
        None
    );
    assert_eq!(
        unfinished(&[(0, Some(1))], "earliest", Some(&whole)),
        Some(8),
        "it has to begin yet"
    );
    assert_eq!(unfinished(&[(0, Some(1))], "earliest", None), None);
    assert_eq!(
        unfinished(&[(0, Some(1))], "latest", Some(&whole)),
        Some(8),
        "it was added since"
    );
    assert!(plain.needs_ends(None) && plain.needs_ends(Some(&group(&[], &[(0, None)], &[]))));
    assert!(!plain.needs_ends(Some(&group(&[], &[(0, None), (1, None)], &[]))));
}

#[test]
fn a_group_whose_members_read_the_topic_in_order_is_not_ready_for_workers() {
    let plain = wanted(&json!({"topic": "orders"}));
    let outcome = |polls: &[&str]| {
        let work = serde_json::from_value(working_on("shop.orders")).unwrap();
        plain.progress(Some(&group(&[], &[], polls)), work, None)
    };
    assert!(matches!(outcome(&["shop.orders"]), QueueState::Polled(_)));
    let QueueState::Taking(at) = outcome(&["other"]) else {
        panic!("it reads something else")
    };
    assert_eq!((at.out, at.retries, at.waiting_workers), (2, 3, 1));
}

#[test]
fn a_failure_says_what_to_do() {
    let refused = |code: ProblemCode| {
        let problem = Box::new(Problem::of(code, "because"));
        failed(&CallError::Refused {
            broker: "http://b".to_owned(),
            problem,
        })
    };
    for (code, reason) in [
        (ProblemCode::Unsupported, "OlderBroker"),
        (ProblemCode::MethodNotAllowed, "OlderBroker"),
        (ProblemCode::TopicNotFound, "TopicMissing"),
        (ProblemCode::TopicReadOnly, "ReadOnly"),
        (ProblemCode::ValidationFailed, "RejectedByBroker"),
    ] {
        assert!(
            matches!(refused(code), QueueState::Refused(found, _) if found == reason),
            "{code:?}"
        );
    }
    let error = CallError::Unavailable {
        tries: 3,
        waited: std::time::Duration::ZERO,
        last: "gone".to_owned(),
    };
    assert!(matches!(
        failed(&error),
        QueueState::Unknown("BrokersUnreachable", _)
    ));
}

#[test]
fn a_selector_names_topics_and_is_met_once_it_is_stored_and_they_have_queues() {
    let wanted = wanted(&json!({"topic": "orders,mail.*", "maxAttempts": 3}));
    assert_eq!(wanted.settings.topic, "shop.orders,mail.*");
    let selected = wanted.selected.as_ref().unwrap();
    let stored = SelectorStatus::new(selected.selector.clone(), &wanted.settings);

    let mut found = group(&[working_on("shop.orders")], &[(0, Some(4))], &[]);
    assert!(!selected.is_met_by(&wanted.settings, Some(&found)));
    found.selectors = vec![stored.clone()];
    assert!(selected.is_met_by(&wanted.settings, Some(&found)));
    let progress = selected.progress(&wanted.group, &wanted.settings, Some(&found));
    assert_eq!((progress.unfinished, progress.out), (Some(4), 2));

    let mut without_queue = group(&[], &[], &[]);
    without_queue.selectors = vec![stored];
    assert!(!selected.is_met_by(&wanted.settings, Some(&without_queue)));
}

#[test]
fn a_pattern_stays_inside_its_tenant_or_namespace() {
    let object = subscription("mailers", 0, &json!({"topic": "*"}));
    let mut known = owned(&[]);
    let other = Key {
        namespace: "other".to_owned(),
        name: "orders".to_owned(),
    };
    let foreign = TopicDescription {
        name: "other.orders".to_owned(),
        ..topic(2, 3)
    };
    known.owned.insert(other, foreign);
    let (reason, _) = refused(plan(&object, &Firsts::default(), &known));
    assert_eq!(reason, "NotGranted");

    known.tenancy = std::sync::Arc::new(crate::fixtures::tenancy());
    let planned = plan(&object, &Firsts::default(), &known).unwrap();
    assert_eq!(planned.settings.topic, "n.*");
}
