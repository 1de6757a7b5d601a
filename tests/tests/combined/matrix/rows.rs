//! The operations that the authorization matrix tests, one per row. There is a row for every HTTP
//! route and Kafka API, with a sample request and the permissions that `docs/reference/permissions.md`
//! requires.

use super::principals::{ALL, MANAGE, MONITOR, NONE, Need, PUBLISH, READ};
use pubsub_core::kafka::Api;

const PUBLISH_TOPIC: Need = Need::Grants(&[PUBLISH], NONE);
const READ_TOPIC: Need = Need::Grants(&[READ], NONE);
const MANAGE_TOPIC: Need = Need::Grants(&[MANAGE], NONE);
const ANY: &[u8] = &[PUBLISH, READ, MANAGE, MONITOR];
const SEE_TOPIC: Need = Need::Grants(ANY, NONE);
const SEE_GROUP: Need = Need::Either(&[NONE], &[READ, MONITOR]);
const READ_GROUP: Need = Need::Grants(&[NONE], READ);
const DELETE_GROUP: Need = Need::Grants(&[NONE], MANAGE);
const CONSUME: Need = Need::Grants(&[READ], READ);
const SEE_OFFSETS: Need = Need::Either(ANY, &[READ, READ, READ, MONITOR]);
const CHANGE_OFFSETS: Need = Need::Grants(&[READ, MANAGE], MANAGE);
const CONFIGURE_QUEUE: Need = Need::Grants(&[PUBLISH, READ, MANAGE], MANAGE);
const IMPORT: Need = Need::Grants(&[MANAGE | PUBLISH], NONE);
/// Using a transactional id requires `publish` on a group of the same name, because grants for
/// groups also cover transactional ids. These tests use the name of their group as the
/// transactional id.
const TRANSACT: Need = Need::Grants(&[NONE], PUBLISH);
const PUBLISH_IN_TRANSACTION: Need = Need::Grants(&[PUBLISH], PUBLISH);
const SEE_TRANSACTION: Need = Need::Either(&[NONE], ANY);
const SEE_PARTICIPANTS: Need = Need::Either(ANY, ANY);
const ABORT_IN_PARTITION: Need = Need::Grants(&[MANAGE], MANAGE);

const MEMBER: &str = r#"{"topic": "{topic}", "group_id": "{group}", "consumer_id": "one"}"#;
const MEMBER_OF_LIST: &str =
    r#"{"topics": "{topic}", "group_id": "{group}", "consumer_id": "one"}"#;
const GRANT: &str =
    r#"{"service_accounts": ["shop/any"], "topics": ["{topic}"], "allow": ["read"]}"#;

/// The Kafka APIs that can modify a test's topic or group without a prior join or transaction.
const WRITES: &[Api] = &[
    Api::Produce,
    Api::CreateTopics,
    Api::DeleteTopics,
    Api::AlterConfigs,
    Api::IncrementalAlterConfigs,
    Api::CreatePartitions,
    Api::DeleteRecords,
    Api::AlterPartitionReassignments,
    Api::JoinGroup,
    Api::ConsumerGroupHeartbeat,
    Api::ShareGroupHeartbeat,
    Api::AlterShareGroupOffsets,
    Api::DeleteShareGroupOffsets,
    Api::OffsetCommit,
    Api::OffsetDelete,
    Api::DeleteGroups,
];

#[derive(Clone, Copy, Debug)]
pub(super) enum Operation {
    /// The method and path, as in the OpenAPI description.
    Http(&'static str),
    Kafka(Api),
}

/// One operation that the authorization matrix tests. Its strings may contain placeholders such as
/// `{topic}`, which `Fixture::fill` replaces.
#[derive(Clone, Copy, Debug)]
pub(super) struct Row {
    pub(super) operation: Operation,
    pub(super) need: Need,
    pub(super) query: &'static str,
    pub(super) body: &'static str,
    /// The method and path to send, instead of the route's own. `{via}` is replaced with the id of
    /// the broker that receives the request.
    pub(super) instead: Option<&'static str>,
    /// A request that an administrator sends before the operation is tested, as
    /// `("METHOD path", body)`.
    pub(super) preparation: Option<(&'static str, &'static str)>,
    /// Whether a Kafka consumer joins the group before the operation is tested. The tested request
    /// then uses that member's id.
    pub(super) has_member: bool,
    /// Whether a transaction is first opened in the topic and the group. The request then refers to
    /// that transaction.
    pub(super) has_transaction: bool,
    /// Whether a Kafka request changes the settings of the group instead of the topic.
    pub(super) configures_group: bool,
    /// Set for an operation that returns a list. The list must contain this name if the principal
    /// is authorized, and must not contain it otherwise.
    pub(super) lists: Option<&'static str>,
    /// The HTTP status or Kafka error code that an authorized request gets. `None` means 200 or 0,
    /// respectively.
    pub(super) result: Option<i32>,
}

pub(super) fn rows() -> Vec<Row> {
    [
        records(),
        groups(),
        topics(),
        cluster(),
        kafka_apis(),
        transactions(),
    ]
    .concat()
}

fn records() -> Vec<Row> {
    vec![
        http("POST /topics/{topic}/publish", PUBLISH_TOPIC).body(r#"{"value": 1}"#),
        http("POST /topics/{topic}/publish", PUBLISH_TOPIC)
            .query("?delay_ms=1")
            .body(r#"{"value": 1}"#)
            .result(202),
        http("GET /topics/{topic}/delayed", READ_TOPIC),
        http("DELETE /topics/{topic}/delayed/{id}", PUBLISH_TOPIC)
            .instead("DELETE /topics/{topic}/delayed/none")
            .result(404),
        http("DELETE /topics/{topic}/delayed", MANAGE_TOPIC).after(
            "POST /topics/{topic}/publish?delay_ms=3600000",
            r#"{"value": 1}"#,
        ),
        http("GET /topics/{topic}/records", READ_TOPIC),
        http("GET /topics/{topic}/keys/{key}", READ_TOPIC)
            .instead("GET /topics/{topic}/keys/k")
            .result(409),
        http("GET /topics/{topic}/keys/{key}", READ_TOPIC)
            .instead("GET /topics/{topic}/keys/")
            .result(409),
        http("GET /topics/{topic}/stream", READ_TOPIC),
        http("GET /poll", READ_TOPIC).query("?topic={topic}&consumer_id=one&timeout_ms=0"),
        http("GET /poll", READ_TOPIC).query("?topic={topic}&timeout_ms=0"),
        http("GET /poll", READ_TOPIC).query("?topics={topic}&consumer_id=one&timeout_ms=0"),
        http("GET /topics/{topic}/stream", READ_TOPIC).query("?consumer_id=one"),
        http("GET /stream", READ_TOPIC).query("?topics={topic}"),
        http("POST /topics/{topic}/tokens", READ_TOPIC)
            .body(r#"{"subject": "ann", "keys": ["ann"]}"#),
        http("GET /topics/{topic}/export", READ_TOPIC),
        http("GET /topics/{topic}/export/transactions", READ_TOPIC),
        http("POST /mirror/export", READ_TOPIC)
            .body(r#"{"positions": [{"topic": "{topic}", "partition": 0, "from": 0}]}"#),
        http("GET /export/progress", CONSUME).lists("{group}"),
        http("GET /export/delayed", READ_TOPIC)
            .lists("{topic}")
            .after(
                "POST /topics/{topic}/publish?delay_ms=3600000",
                r#"{"value": 1}"#,
            ),
        http("POST /topics/{topic}/import", IMPORT)
            .query("?partition=0&from=0&end=5")
            .result(412),
        http("POST /topics/{topic}/import/delayed", IMPORT)
            .body(r#"{"backup": "b", "sequence": 0, "delayed": []}"#)
            .result(422),
        http(
            "POST /topics/{topic}/import/progress",
            Need::Grants(&[ALL], READ),
        )
        .body(r#"{"partition": 0, "group_id": "{group}", "committed": 1}"#),
    ]
}

fn groups() -> Vec<Row> {
    vec![
        http("GET /poll", CONSUME)
            .query("?topic={topic}&group_id={group}&consumer_id=one&timeout_ms=0"),
        http("GET /topics/{topic}/stream", CONSUME).query("?group_id={group}&consumer_id=one"),
        http("POST /subscribe", CONSUME).body(MEMBER),
        http("POST /unsubscribe", CONSUME).body(MEMBER),
        http("GET /poll", CONSUME)
            .query("?topics={topic}&group_id={group}&consumer_id=one&timeout_ms=0"),
        http("GET /stream", CONSUME).query("?topics={topic}&group_id={group}&consumer_id=one"),
        http("POST /subscribe", CONSUME).body(MEMBER_OF_LIST),
        http("POST /unsubscribe", CONSUME).body(MEMBER_OF_LIST),
        http("POST /take", CONSUME)
            .body(r#"{"topics": "{topic}", "group_id": "{group}", "timeout_ms": 0}"#),
        http("POST /commit", CONSUME)
            .body(r#"{"topic": "{topic}", "group_id": "{group}", "offset": 1}"#),
        http("POST /take", CONSUME)
            .body(r#"{"topic": "{topic}", "group_id": "{group}", "timeout_ms": 0}"#),
        http("POST /ack", CONSUME)
            .body(r#"{"topic": "{topic}", "group_id": "{group}", "done": ["0:1:1"]}"#)
            .result(409),
        http("POST /ack", CONSUME)
            .body(
                r#"{"topic": "{topic}", "group_id": "{group}", "snooze": ["0:1:1"], "snooze_ms": 1}"#,
            )
            .result(409),
        http("GET /groups", SEE_GROUP).lists("{group}"),
        http("GET /groups/{group}", SEE_GROUP),
        http("GET /groups/{group}", SEE_OFFSETS).lists("{topic}"),
        http("GET /groups/{group}/lag", SEE_OFFSETS).query("?topic={topic}"),
        http("GET /groups/{group}/jobs", CONSUME).query("?topic={topic}"),
        http("GET /groups/{group}/jobs/{partition}/{offset}", CONSUME)
            .instead("GET /groups/{group}/jobs/0/1")
            .query("?topic={topic}"),
        http("POST /groups/{group}/cancel", CHANGE_OFFSETS)
            .body(r#"{"topic": "{topic}", "jobs": [{"partition": 0, "offset": 1}]}"#),
        http(
            "POST /groups/{group}/retry",
            Need::Grants(&[PUBLISH, READ, MANAGE], MANAGE),
        )
        .body(r#"{"topic": "{topic}"}"#),
        http(
            "PATCH /groups/{group}",
            Need::Grants(&[PUBLISH, READ, MANAGE], MANAGE),
        )
        .body(r#"{"topic": "{topic}", "max_attempts": 1}"#),
        // A restore stores a share group's settings, and a pattern that has no settings.
        http(
            "PATCH /groups/{group}",
            Need::Grants(&[PUBLISH, READ, MANAGE], READ | MANAGE),
        )
        .body(r#"{"topic": "*", "defaults_only": true, "max_attempts": 1}"#)
        .with_queue(),
        http(
            "PATCH /groups/{group}",
            Need::Grants(&[NONE], READ | MANAGE),
        )
        .body(r#"{"topic": "*", "defaults_only": true}"#),
        http("POST /groups/{group}/reset", CHANGE_OFFSETS)
            .body(r#"{"topic": "{topic}", "to": "latest"}"#),
        http("POST /groups/{group}/reset", CHANGE_OFFSETS).body(r#"{"to": "latest"}"#),
        http("GET /groups/{group}/dead-letters", CONSUME).query("?topic={topic}"),
        http(
            "POST /groups/{group}/redrive",
            Need::Grants(&[PUBLISH | READ], READ),
        )
        .body(r#"{"topic": "{topic}"}"#),
        http(
            "POST /groups/{group}/discard",
            Need::Grants(&[READ], READ | MANAGE),
        )
        .body(r#"{"topic": "{topic}", "dead_letters": [{"partition": 0, "offset": 0}]}"#),
        http("DELETE /groups/{group}", DELETE_GROUP),
    ]
}

fn topics() -> Vec<Row> {
    let add_replica = "POST /admin/topics/{name}/replicas/{broker}";
    vec![
        http("GET /admin/topics", SEE_TOPIC).lists("{topic}"),
        http("GET /admin/isr", SEE_TOPIC).lists("{topic}"),
        http("GET /admin/mirrors", SEE_TOPIC)
            .query("?all=true")
            .lists("{topic}"),
        http("GET /metadata", SEE_TOPIC).lists("{topic}"),
        http("GET /admin/topics/{name}", SEE_TOPIC),
        http("GET /replicas/{topic}", SEE_TOPIC),
        http("POST /admin/topics", MANAGE_TOPIC).body(r#"{"name": "{new}", "rf": 1}"#),
        http("POST /admin/topics", MANAGE_TOPIC).query("?name={new}&rf=1"),
        http("POST /admin/topics:batch", MANAGE_TOPIC)
            .body(r#"{"topics": [{"name": "{new}", "rf": 1}]}"#),
        http("POST /admin/topics:batch", MANAGE_TOPIC)
            .query("?take_ownership=true")
            .body(r#"{"topics": [{"name": "{topic}", "rf": 1, "owner": {"uid": "1"}}]}"#),
        http("PATCH /admin/topics/{name}", MANAGE_TOPIC).body(r#"{"partitions": 2}"#),
        http("DELETE /admin/topics/{name}", MANAGE_TOPIC),
        http("POST /admin/topics/{name}/purge", MANAGE_TOPIC).body("{}"),
        http("POST /admin/preview", MANAGE_TOPIC).body(r#"{"purge": {"topic": "{topic}"}}"#),
        http("POST /admin/preview", MANAGE_TOPIC).body(r#"{"delete_topic": {"topic": "{topic}"}}"#),
        http("POST /admin/preview", MANAGE_TOPIC)
            .body(r#"{"alter_topic": {"topic": "{topic}", "settings": {"min_isr": 1}}}"#),
        http("POST /admin/preview", CHANGE_OFFSETS)
            .body(r#"{"reset": {"group": "{group}", "offsets": {"to": "latest"}}}"#),
        http("POST /admin/preview", CHANGE_OFFSETS)
            .body(r#"{"replay": {"group": "{group}", "topic": "{topic}", "from": "earliest"}}"#)
            .with_queue(),
        http("POST /admin/preview", CONFIGURE_QUEUE)
            .body(r#"{"configure_queue": {"group": "{group}", "settings": {"topic": "{topic}", "max_attempts": 3}}}"#),
        http("POST /admin/preview", DELETE_GROUP).body(r#"{"delete_group": {"group": "{group}"}}"#),
        http("POST /admin/preview", MANAGE_TOPIC).body(r#"{"cancel_delayed": {"topic": "{topic}"}}"#),
        http("POST /admin/preview", PUBLISH_TOPIC)
            .body(r#"{"cancel_delayed": {"topic": "{topic}", "id": "none"}}"#)
            .result(404),
        http("POST /admin/confirm", MANAGE_TOPIC)
            .body(r#"{"proposal": {"purge": {"topic": "{topic}"}}, "at_ms": 0, "topics": []}"#)
            .result(409),
        http("DELETE /admin/topics/{name}/pins", MANAGE_TOPIC),
        http("POST /admin/topics/{name}/elect", MANAGE_TOPIC),
        http("POST /admin/topics/{name}/reassign", MANAGE_TOPIC)
            .body(r#"{"moves": [{"partition": 0, "replicas": [{broker}]}]}"#),
        http("DELETE /admin/topics/{name}/reassign", MANAGE_TOPIC),
        http("POST /admin/topics/{name}/replicas", MANAGE_TOPIC)
            .query("?broker_id_to_add={broker}"),
        http(add_replica, MANAGE_TOPIC),
        http(
            "DELETE /admin/topics/{name}/replicas/{broker}",
            MANAGE_TOPIC,
        )
        .after(add_replica, "null"),
    ]
}

fn cluster() -> Vec<Row> {
    let all = |need, routes: &[&'static str]| {
        routes
            .iter()
            .map(|route| http(route, need))
            .collect::<Vec<_>>()
    };
    let admin = |route| http(route, Need::Administrator);
    [
        all(
            Need::Nothing,
            &[
                "GET /livez",
                "GET /readyz",
                "GET /docs",
                "GET /openapi.json",
            ],
        ),
        all(
            Need::Token,
            &[
                "GET /session",
                "POST /session",
                "GET /admin/leader",
                "GET /admin/brokers",
            ],
        ),
        all(
            Need::ReadAllTopics,
            &[
                "GET /admin/overview",
                "GET /admin/rebalance",
                "GET /admin/brokers/{broker}/load",
                "GET /stats",
                "GET /metrics",
            ],
        ),
        vec![
            http("GET /healthz/cluster", Need::ReadAllTopics),
            // Only a static token is served, as in `sqs.rs`.
            http("POST /session/sqs", Need::Token).result(403),
            http("GET /admin/events", Need::ReadAllTopics).query("?limit=1"),
            admin("POST /admin/backups"),
            admin("POST /admin/mirrors").body(r#"{"changes": []}"#),
            admin("POST /mirror/import").body("{}").result(422),
            admin("POST /mirror/settle").body(r#"{"topics": []}"#),
            admin("POST /mirror/state").body(r#"{"changes": []}"#),
            http("GET /admin/tenants", Need::ReadAllTopics)
                .after("PUT /admin/tenants/{name}", "{}")
                .lists("{topic}"),
            http("GET /admin/tenants/{name}", Need::ReadAllTopics)
                .after("PUT /admin/tenants/{name}", "{}"),
            admin("PUT /admin/tenants/{name}").body("{}"),
            admin("DELETE /admin/tenants/{name}").after("PUT /admin/tenants/{name}", "{}"),
            admin("GET /admin/grants"),
            admin("PUT /admin/grants/{name}").body(GRANT),
            admin("DELETE /admin/grants/{name}").after("PUT /admin/grants/{name}", GRANT),
            admin("GET /admin/brokers/{broker}/recover")
                .instead("GET /admin/brokers/{via}/recover"),
            admin("GET /admin/brokers/{broker}/found-anew")
                .instead("GET /admin/brokers/{via}/found-anew"),
            admin("POST /admin/brokers/{broker}/discard")
                .instead("POST /admin/brokers/{via}/discard"),
            admin("GET /admin/account-keys"),
            admin("DELETE /admin/rebalance"),
            admin("DELETE /admin/brokers/{broker}").instead("DELETE /admin/brokers/9"),
            // The following requests are deliberately invalid. If they succeeded, they would change
            // the shared cluster and disturb the tests of other operations.
            admin("POST /admin/rebalance")
                .instead("POST /admin/rebalance?timeout_ms=0")
                .result(422),
            admin("PUT /admin/account-keys").body("[]").result(422),
            admin("POST /admin/brokers/{broker}/drain")
                .instead("POST /admin/brokers/9/drain")
                .result(400),
            admin("DELETE /admin/brokers/{broker}/drain")
                .instead("DELETE /admin/brokers/9/drain")
                .result(400),
            admin("POST /admin/brokers/{broker}/recover")
                .body(r#"{"lost": []}"#)
                .result(409),
            admin("POST /admin/brokers/{broker}/found-anew")
                .body(r#"{"lost": []}"#)
                .result(409),
        ],
    ]
    .concat()
}

fn kafka_apis() -> Vec<Row> {
    vec![
        kafka(Api::ApiVersions, Need::Nothing),
        kafka(Api::SaslHandshake, Need::Nothing),
        // The sample request has an unknown token, so the expected result is
        // `SASL_AUTHENTICATION_FAILED` (58).
        kafka(Api::SaslAuthenticate, Need::Nothing).result(58),
        kafka(Api::InitProducerId, Need::Token),
        kafka(
            Api::FindCoordinator,
            Need::Either(&[NONE], &[READ, MANAGE, MONITOR]),
        ),
        kafka(Api::Produce, PUBLISH_TOPIC),
        kafka(Api::Fetch, READ_TOPIC),
        kafka(Api::ListOffsets, Need::Grants(&[READ, MONITOR], NONE)),
        kafka(Api::OffsetForLeaderEpoch, READ_TOPIC),
        kafka(Api::Metadata, SEE_TOPIC),
        kafka(Api::DescribeConfigs, SEE_TOPIC),
        kafka(Api::DescribeLogDirs, SEE_TOPIC).lists("{topic}"),
        kafka(Api::CreateTopics, MANAGE_TOPIC),
        kafka(Api::DeleteTopics, MANAGE_TOPIC),
        kafka(Api::AlterConfigs, MANAGE_TOPIC),
        kafka(Api::IncrementalAlterConfigs, MANAGE_TOPIC),
        kafka(Api::CreatePartitions, MANAGE_TOPIC),
        kafka(Api::DeleteRecords, MANAGE_TOPIC),
        // The partition's only replica is already the leader, so the expected result is
        // `ELECTION_NOT_NEEDED` (84).
        kafka(Api::ElectLeaders, MANAGE_TOPIC).result(84),
        kafka(Api::AlterPartitionReassignments, MANAGE_TOPIC),
        kafka(Api::ListPartitionReassignments, SEE_TOPIC),
        kafka(Api::DescribeCluster, Need::Token),
        kafka(Api::DescribeAcls, Need::Administrator).lists("team."),
        kafka(Api::DescribeClientQuotas, Need::Token),
        kafka(Api::DescribeUserScramCredentials, Need::Administrator),
        // Everyone gets `POLICY_VIOLATION` (44).
        kafka(Api::AlterUserScramCredentials, Need::Token).result(44),
        // Everyone gets `SECURITY_DISABLED` (54).
        kafka(Api::CreateAcls, Need::Token).result(54),
        kafka(Api::DeleteAcls, Need::Token).result(54),
        kafka(Api::DescribeTopicPartitions, SEE_TOPIC),
        kafka(Api::ListConfigResources, SEE_TOPIC).lists("{topic}"),
        kafka(Api::JoinGroup, CONSUME),
        kafka(Api::SyncGroup, CONSUME).with_member(),
        kafka(Api::Heartbeat, CONSUME).with_member(),
        kafka(Api::LeaveGroup, READ_GROUP).with_member(),
        kafka(Api::OffsetCommit, CONSUME),
        kafka(Api::OffsetFetch, SEE_OFFSETS),
        kafka(Api::ListGroups, SEE_GROUP).lists("{group}"),
        kafka(Api::DescribeGroups, SEE_OFFSETS)
            .with_member()
            .lists("{topic}"),
        kafka(Api::DescribeGroups, SEE_GROUP),
        kafka(Api::DeleteGroups, DELETE_GROUP),
        kafka(Api::OffsetDelete, CHANGE_OFFSETS),
        kafka(Api::ConsumerGroupHeartbeat, CONSUME),
        kafka(Api::ConsumerGroupDescribe, SEE_OFFSETS)
            .with_member()
            .lists("{topic}"),
        // The group has no member that uses Kafka's consumer protocol, so the expected result is
        // `GROUP_ID_NOT_FOUND` (69).
        kafka(Api::ConsumerGroupDescribe, SEE_GROUP).result(69),
        kafka(Api::ShareGroupHeartbeat, CONSUME).with_queue(),
        // The group is not a share group either.
        kafka(Api::ShareGroupDescribe, SEE_GROUP).result(69),
        // These two requests list no topic. The second gets `SHARE_SESSION_NOT_FOUND` (122).
        kafka(Api::ShareFetch, READ_GROUP),
        kafka(Api::ShareAcknowledge, READ_GROUP).result(122),
        kafka(Api::DescribeShareGroupOffsets, SEE_OFFSETS).lists("{topic}"),
        kafka(Api::DescribeShareGroupOffsets, SEE_GROUP),
        kafka(Api::AlterShareGroupOffsets, CHANGE_OFFSETS).with_queue(),
        kafka(Api::DeleteShareGroupOffsets, CHANGE_OFFSETS).with_queue(),
        Row {
            configures_group: true,
            ..kafka(Api::IncrementalAlterConfigs, CONFIGURE_QUEUE).with_queue()
        },
    ]
}

fn transactions() -> Vec<Row> {
    let rows = [
        kafka(Api::FindCoordinator, SEE_TRANSACTION),
        kafka(Api::InitProducerId, TRANSACT),
        kafka(Api::AddPartitionsToTxn, PUBLISH_IN_TRANSACTION),
        kafka(Api::Produce, PUBLISH_IN_TRANSACTION),
        kafka(Api::AddOffsetsToTxn, Need::Grants(&[NONE], PUBLISH | READ)),
        kafka(Api::TxnOffsetCommit, Need::Grants(&[READ], PUBLISH | READ)),
        kafka(Api::EndTxn, TRANSACT),
        kafka(Api::ListTransactions, SEE_TRANSACTION).lists("{group}"),
        kafka(Api::DescribeTransactions, SEE_TRANSACTION),
        kafka(Api::DescribeTransactions, SEE_PARTICIPANTS).lists("{topic}"),
        kafka(Api::DescribeProducers, READ_TOPIC),
        kafka(Api::WriteTxnMarkers, ABORT_IN_PARTITION),
        http("GET /admin/transactions", SEE_TRANSACTION).lists("{group}"),
        http(
            "POST /admin/transactions/{transactional_id}/abort",
            Need::Grants(&[NONE], MANAGE),
        )
        .instead("POST /admin/transactions/{group}/abort"),
        http("POST /admin/transactions/abort", ABORT_IN_PARTITION)
            .body(r#"{"topic": "{topic}", "partition": 0, "first_offset": 2}"#),
    ];
    rows.map(|row| Row {
        has_transaction: true,
        ..row
    })
    .into()
}

fn http(route: &'static str, need: Need) -> Row {
    row(Operation::Http(route), need)
}

fn kafka(api: Api, need: Need) -> Row {
    row(Operation::Kafka(api), need)
}

fn row(operation: Operation, need: Need) -> Row {
    Row {
        operation,
        need,
        query: "",
        body: "",
        instead: None,
        preparation: None,
        has_member: false,
        has_transaction: false,
        configures_group: false,
        lists: None,
        result: None,
    }
}

impl Row {
    pub(super) fn route(&self) -> Option<&'static str> {
        match self.operation {
            Operation::Http(route) => Some(route),
            Operation::Kafka(_) => None,
        }
    }

    pub(super) fn name(&self) -> String {
        match self.operation {
            Operation::Http(route) => format!("{route}{} {}", self.query, self.body),
            Operation::Kafka(api) => {
                format!(
                    "Kafka {api:?}{}",
                    if self.has_transaction {
                        " in a transaction"
                    } else if self.configures_group {
                        " of a group"
                    } else {
                        ""
                    }
                )
            }
        }
    }

    /// Returns whether the operation changes nothing, so that it can use the same topic and group
    /// as other read-only operations.
    pub(super) fn is_read_only(&self) -> bool {
        let reads = match self.operation {
            Operation::Http(route) => {
                route.starts_with("GET ") && !self.query.contains("consumer_id")
            }
            Operation::Kafka(api) => !WRITES.contains(&api),
        };
        reads && self.preparation.is_none() && !self.has_member && !self.has_transaction
    }

    fn query(self, query: &'static str) -> Self {
        Self { query, ..self }
    }

    fn body(self, body: &'static str) -> Self {
        Self { body, ..self }
    }

    fn instead(self, operation: &'static str) -> Self {
        Self {
            instead: Some(operation),
            ..self
        }
    }

    fn after(self, operation: &'static str, body: &'static str) -> Self {
        Self {
            preparation: Some((operation, body)),
            ..self
        }
    }

    /// Makes the group a work queue, because a consumer group refuses share requests.
    fn with_queue(self) -> Self {
        let settings = r#"{"topic": "{topic}", "max_attempts": 3}"#;
        self.after("PATCH /groups/{group}", settings)
    }

    fn with_member(self) -> Self {
        Self {
            has_member: true,
            ..self
        }
    }

    fn lists(self, name: &'static str) -> Self {
        Self {
            lists: Some(name),
            ..self
        }
    }

    fn result(self, code: i32) -> Self {
        Self {
            result: Some(code),
            ..self
        }
    }
}
