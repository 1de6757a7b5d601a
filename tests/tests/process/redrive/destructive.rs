//! Which routes, settings and fields of resources can delete, skip or repeat records.
//!
//! The admin calls of Kafka and SQS are not listed, because they keep their own semantics.

use super::previews::{half_finished, preview};
use pubsub_client::wire::preview::Proposal;
use serde::Deserialize;
use serde_json::{Value, json};
use std::collections::BTreeSet;

#[derive(Clone, Copy)]
enum Class {
    Harmless,
    /// The request names each record, job or offset that it affects.
    Named,
    /// It affects dead letters, which this route lists first.
    Listed(&'static str),
    /// It gives up what an outage has made unreachable, so no broker can count that.
    Recovery,
    /// This proposal, with `$T` for the topic and `$G` for the group, shows the effect.
    Previewed(&'static str),
    /// The same, for these settings of a topic.
    Topic(&'static str),
    /// The same, for these settings of a queue.
    Queue(&'static str),
}

use Class::{Harmless, Listed, Named, Previewed, Queue, Recovery, Topic};

const PURGE: Class = Previewed(r#"{"purge": {"topic": "$T"}}"#);
const DELETE_TOPIC: Class = Previewed(r#"{"delete_topic": {"topic": "$T"}}"#);
const DELETE_GROUP: Class = Previewed(r#"{"delete_group": {"group": "$G"}}"#);
const RESET: Class = Previewed(r#"{"reset": {"group": "$G", "offsets": {"to": "latest"}}}"#);
const REPLAY: Class =
    Previewed(r#"{"replay": {"group": "$G", "topic": "$T", "from": "earliest"}}"#);
const CANCEL_DELAYED: Class = Previewed(r#"{"cancel_delayed": {"topic": "$T"}}"#);
const CANCEL_REQUEST: Class = Previewed(r#"{"cancel_delayed": {"topic": "$T", "id": "$ID"}}"#);
const AGE: Class = Topic(r#"{"retention_ms": 1}"#);
const SIZE: Class = Topic(r#"{"retention_bytes": 1}"#);
const GROUPS: Class = Topic(r#"{"retention_groups": ["$G"], "keep_finished": false}"#);
const COMPACTION: Class = Topic(r#"{"compact": true}"#);
const GROWTH: Class = Topic(r#"{"partitions": 2, "compact": true}"#);
const FOLLOWING: Class = Topic(r#"{"follow_source_retention": true, "retention_ms": null}"#);
const FILTER: Class = Queue(r#"{"topic": "$T", "filter": [{"equals": "none"}]}"#);
const OWN_LETTERS: Class = Queue(r#"{"topic": "$T.dead", "dead_letters": "own"}"#);
const LETTER_AGE: Class = Queue(r#"{"topic": "$T", "dead_letter_retention_ms": 1}"#);

/// Names are separated by commas.
type Table = &'static [(Class, &'static str)];

const ROUTES: Table = &[
    (
        Harmless,
        "PUT /admin/account-keys, POST /admin/backups, DELETE /admin/brokers/{broker}, \
         POST /admin/brokers/{broker}/drain, DELETE /admin/brokers/{broker}/drain, \
         PUT /admin/grants/{name}, DELETE /admin/grants/{name}, POST /admin/preview, \
         POST /admin/rebalance, DELETE /admin/rebalance, PUT /admin/tenants/{name}, \
         DELETE /admin/tenants/{name}, POST /admin/topics, POST /admin/topics:batch, \
         DELETE /admin/topics/{name}/pins, POST /admin/topics/{name}/reassign, \
         DELETE /admin/topics/{name}/reassign, POST /admin/topics/{name}/replicas, \
         POST /admin/topics/{name}/replicas/{broker}, DELETE /admin/topics/{name}/replicas/{broker}, \
         POST /groups/{group}/retry, POST /mirror/export, POST /session, POST /session/sqs, \
         POST /subscribe, POST /take, POST /unsubscribe, POST /topics/{topic}/publish, \
         POST /topics/{topic}/import, POST /topics/{topic}/import/delayed, POST /topics/{topic}/tokens",
    ),
    (
        Named,
        "POST /ack, POST /commit, POST /groups/{group}/cancel, POST /admin/transactions/abort, \
         POST /admin/transactions/{transactional_id}/abort, POST /topics/{topic}/import/progress, \
         POST /mirror/import, POST /mirror/settle, POST /mirror/state",
    ),
    (
        Listed("GET /groups/{group}/dead-letters"),
        "POST /groups/{group}/discard, POST /groups/{group}/redrive",
    ),
    (
        Recovery,
        "POST /admin/brokers/{broker}/discard, POST /admin/brokers/{broker}/found-anew, \
         POST /admin/brokers/{broker}/recover, POST /admin/topics/{name}/elect, POST /admin/mirrors",
    ),
    (PURGE, "POST /admin/topics/{name}/purge"),
    (DELETE_TOPIC, "DELETE /admin/topics/{name}"),
    (AGE, "PATCH /admin/topics/{name}"),
    (FILTER, "PATCH /groups/{group}"),
    (DELETE_GROUP, "DELETE /groups/{group}"),
    (RESET, "POST /groups/{group}/reset"),
    (REPLAY, "POST /admin/confirm"),
    (CANCEL_DELAYED, "DELETE /topics/{topic}/delayed"),
    (CANCEL_REQUEST, "DELETE /topics/{topic}/delayed/{id}"),
];

const TOPIC_SETTINGS: Table = &[
    (
        Harmless,
        "grown, key_space, replication_factor, min_isr, index_keys, value_format, key_format, \
         validation, schema, sqs, max_record_bytes, compression, owner, partitioner, dedup_window_ms, \
         kafka_settings",
    ),
    (Recovery, "unclean_election"),
    (AGE, "retention_ms"),
    (SIZE, "retention_bytes"),
    (GROUPS, "retention_groups, keep_finished"),
    (FOLLOWING, "follow_source_retention"),
    (COMPACTION, "compact"),
    (GROWTH, "partitions"),
];

/// A start only applies to a queue without progress, and a job without attempts becomes a dead letter.
const QUEUE_SETTINGS: Table = &[
    (
        Harmless,
        "topic, defaults_only, max_attempts, ack_wait_ms, dead_letter_topic, dead_letter_principal, \
         ordered, fair, max_in_flight_per_key, from, from_duration, paused, max_in_flight, \
         backoff_initial_ms, backoff_multiplier, backoff_max_ms, backoff_jitter_percent, rate_limit, \
         rate_period_ms",
    ),
    (FILTER, "filter"),
    (OWN_LETTERS, "dead_letters"),
    (LETTER_AGE, "dead_letter_retention_ms"),
];

const RESOURCE_FIELDS: Table = &[
    (
        Harmless,
        "Topic.adoptionPolicy, Topic.allowLoss, Topic.compression, Topic.dedupWindow, Topic.encryption, \
         Topic.indexKeys, Topic.kafkaSettings, Topic.keyFormat, Topic.maxRecordBytes, \
         Topic.minInSyncReplicas, Topic.partitioner, Topic.paused, Topic.replicationFactor, Topic.schema, \
         Topic.sqs, Topic.topicName, Topic.transferTo, Topic.validation, Topic.valueFormat, \
         Subscription.ackWait, Subscription.allowLoss, Subscription.backoffInitial, \
         Subscription.backoffJitterPercent, Subscription.backoffMax, Subscription.backoffMultiplier, \
         Subscription.deadLetterTopic, Subscription.fair, Subscription.from, Subscription.group, \
         Subscription.maxAttempts, Subscription.maxInFlight, Subscription.maxInFlightPerKey, \
         Subscription.ordered, Subscription.paused, Subscription.rateLimit, Subscription.ratePeriod, \
         Subscription.topic, Subscription.topicNamespace, \
         Grant.allow, Grant.certificates, Grant.groups, Grant.scramUsers, Grant.serviceAccounts, \
         Grant.tokens, Grant.topics, Grant.userGroups, Grant.users, \
         Tenant.prefix, Tenant.quotas, Tenant.userGroups, Tenant.users",
    ),
    (Recovery, "Topic.uncleanElection"),
    (AGE, "Topic.retention"),
    (COMPACTION, "Topic.cleanupPolicy"),
    (GROWTH, "Topic.partitions"),
    (DELETE_TOPIC, "Topic.deletionPolicy"),
    (FILTER, "Subscription.filter"),
    (OWN_LETTERS, "Subscription.deadLetters"),
    (LETTER_AGE, "Subscription.deadLetterRetention"),
];

fn keys(object: &Value) -> impl Iterator<Item = String> {
    object
        .as_object()
        .into_iter()
        .flatten()
        .map(|(key, _)| key.clone())
}

fn assert_complete(table: Table, existing: impl IntoIterator<Item = String>) {
    let listed = table.iter().flat_map(|(_, names)| names.split(", "));
    let listed = BTreeSet::from_iter(listed.map(str::to_owned));
    let existing = BTreeSet::from_iter(existing);
    let differing = Vec::from_iter(listed.symmetric_difference(&existing));
    assert!(
        differing.is_empty(),
        "not classified, or gone: {differing:?}"
    );
}

#[test]
fn every_route_setting_and_field_is_classified() {
    let api: Value = serde_json::from_str(include_str!("../../../golden/openapi.json")).unwrap();
    let mut routes = Vec::new();
    for path in keys(&api["paths"]) {
        let methods = keys(&api["paths"][&path]);
        routes.extend(methods.map(|method| format!("{} {path}", method.to_uppercase())));
    }
    for (class, _) in ROUTES {
        if let Listed(list) = class {
            assert!(routes.iter().any(|route| route == list), "{list}");
        }
    }
    assert_complete(
        ROUTES,
        routes.into_iter().filter(|it| !it.starts_with("GET ")),
    );

    let settings = |name: &str| keys(&api["components"]["schemas"][name]["properties"]);
    assert_complete(TOPIC_SETTINGS, settings("AlterTopicRequest"));
    assert_complete(QUEUE_SETTINGS, settings("GroupSettingsRequest"));

    let mut fields = Vec::new();
    for document in
        serde_yaml::Deserializer::from_str(include_str!("../../../../manifests/crd.yaml"))
    {
        let spec = &Value::deserialize(document).unwrap()["spec"];
        let own = &spec["versions"][0]["schema"]["openAPIV3Schema"]["properties"]["spec"];
        let kind = spec["names"]["kind"].as_str().unwrap_or_default();
        fields.extend(keys(&own["properties"]).map(|field| format!("{kind}.{field}")));
    }
    assert_complete(RESOURCE_FIELDS, fields);
}

#[tokio::test(flavor = "multi_thread")]
async fn everything_that_is_destructive_has_a_preview_which_shows_its_effect() {
    let queue = half_finished().await;
    let (topic, group) = (&queue.topic.name, &queue.group);
    let failing = super::Queue::on(&queue.cluster, topic, &format!("{group}-failing")).await;
    failing.fail(1).await;
    let letters = json!({"topic": format!("{topic}.dead"), "dead_letters": "all"});
    queue.call(&format!("PATCH /groups/{group}"), letters).await;
    let later = format!("POST /topics/{topic}/publish?delay_ms=3600000");
    let delayed = queue
        .send(1, &later, json!({"value": 1}))
        .await
        .unwrap()
        .expect(202);

    for (class, names) in [ROUTES, TOPIC_SETTINGS, QUEUE_SETTINGS, RESOURCE_FIELDS].concat() {
        let text = match class {
            Harmless | Named | Listed(_) | Recovery => continue,
            Previewed(proposal) => proposal.to_owned(),
            Topic(settings) => {
                format!(r#"{{"alter_topic": {{"topic": "$T", "settings": {settings}}}}}"#)
            }
            Queue(settings) => {
                format!(r#"{{"configure_queue": {{"group": "$G", "settings": {settings}}}}}"#)
            }
        };
        let text = text.replace("$T", topic).replace("$G", group);
        let proposal =
            serde_json::from_str(&text.replace("$ID", delayed["id"].as_str().unwrap())).unwrap();

        // The command-line tool asks for a preview only if this holds.
        match &proposal {
            Proposal::AlterTopic { settings, .. } => {
                assert!(settings.may_lose_records(), "{names}")
            }
            Proposal::ConfigureQueue { settings, .. } => {
                assert!(settings.may_lose_records(), "{names}")
            }
            _ => {}
        }
        let shown = preview(&queue, json!(proposal)).await;
        assert_ne!(shown["summary"], json!([]), "{names}: {shown}");
    }
}
