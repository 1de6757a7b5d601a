//! Checks the OpenAPI description against running brokers. The tests cover every operation, every
//! parameter bound, and every error that the description lists.
//!
//! If a listed error cannot be triggered here, a table in this file must name the test that covers
//! the error. Otherwise the test `everything_described_is_shown` fails.

use anyhow::bail;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use futures::future::join_all;
use pubsub_core::limits::{self, BODY_BYTES_MAX, RECORD_BYTES_MAX};
use pubsub_core::record::{BatchBuilder, ValueKind};
use pubsub_core::wire::error::ProblemCode;
use pubsub_tests::cluster::await_condition::eventually;
use pubsub_tests::cluster::shared::{Common, Shared};
use pubsub_tests::cluster::topic::{Topic, unique};
use pubsub_tests::cluster::{Cluster, Settings, ids_of};
use pubsub_tests::http::{Answer, Content, Http};
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::time::Duration;

static CLUSTER: Shared = Shared::new(Settings::default);

/// Errors that need an injected fault, each with the test that covers it.
const SHOWN_ELSEWHERE: &[(ProblemCode, &str, &str)] = &[
    (
        ProblemCode::Internal,
        "broker/src/http.rs",
        "a_panic_is_answered_as_a_problem",
    ),
    (
        ProblemCode::ForeignOrigin,
        "broker/src/http.rs",
        "a_page_from_elsewhere_is_told_what_would_let_it_in",
    ),
    (
        ProblemCode::Unauthenticated,
        "tests/tests/process/access.rs",
        "every_operation_is_done_for_those_who_may_and_for_nobody_else",
    ),
    (
        ProblemCode::Forbidden,
        "tests/tests/process/access.rs",
        "every_operation_is_done_for_those_who_may_and_for_nobody_else",
    ),
    (
        ProblemCode::RateLimited,
        "tests/tests/process/quotas.rs",
        "connections_of_both_protocols_count_in_the_whole_cluster_until_they_close",
    ),
    (
        ProblemCode::QuotaExceeded,
        "tests/tests/combined/tenants/partitions.rs",
        "no_request_at_any_broker_adds_partitions_beyond_the_quota",
    ),
    (
        ProblemCode::CorruptRecord,
        "broker/src/http/serve/error.rs",
        "a_damaged_batch_is_named",
    ),
    (
        ProblemCode::Overloaded,
        "broker/src/http/serve/error.rs",
        "who_is_too_many_is_told_when_to_come_back",
    ),
    (
        ProblemCode::BrokerUnreachable,
        "broker/src/service/error.rs",
        "a_refused_connection_is_definite",
    ),
    (
        ProblemCode::OutcomeUnknown,
        "broker/src/service/error.rs",
        "a_connection_cut_after_sending_is_ambiguous",
    ),
    (
        ProblemCode::CommitTimeout,
        "tests/tests/process/faults.rs",
        "seed_bug_09_a_publish_of_unknown_outcome_says_so_and_is_stored_at_most_once",
    ),
    (
        ProblemCode::Unavailable,
        "tests/tests/process/conformance_contract.rs",
        "a_broker_without_a_cluster_refuses_everything_for_certain",
    ),
    (
        ProblemCode::NotEnoughReplicas,
        "tests/tests/process/conformance_contract.rs",
        "publishes_are_refused_for_certain_without_replicas_or_room",
    ),
    (
        ProblemCode::StorageFull,
        "tests/tests/process/conformance_contract.rs",
        "publishes_are_refused_for_certain_without_replicas_or_room",
    ),
];

/// Errors of one specific operation that are covered by other tests. Each entry has the operation,
/// the error code, and the file and name of the test.
const SHOWN_ELSEWHERE_OF: &[(&str, ProblemCode, &str, &str)] = &[
    (
        "POST /groups/{group}/redrive",
        ProblemCode::Conflict,
        "tests/tests/process/redrive/jobs.rs",
        "a_redrive_from_a_new_dead_letter_topic_waits_for_the_jobs_from_the_old_one",
    ),
    (
        "POST /groups/{group}/discard",
        ProblemCode::Conflict,
        "tests/tests/process/redrive/discard.rs",
        "a_queue_remembers_a_bounded_number_of_discarded_ranges",
    ),
    (
        "GET /topics/{topic}/records",
        ProblemCode::RecordTooLarge,
        "tests/tests/process/records/large.rs",
        "a_binary_reader_gets_a_large_batch_only_if_it_announces_that_it_can",
    ),
    (
        "GET /topics/{topic}/stream",
        ProblemCode::GroupBusy,
        "core/src/group/membership/tests.rs",
        "a_group_that_does_not_fit_one_record_takes_no_more_members",
    ),
    (
        "GET /topics/{topic}/stream",
        ProblemCode::MemberFenced,
        "tests/tests/process/conformance.rs",
        "of_two_consumers_with_one_name_the_later_one_reads_and_the_former_stops_for_good",
    ),
    (
        "GET /stream",
        ProblemCode::GroupBusy,
        "core/src/group/membership/tests.rs",
        "a_group_that_does_not_fit_one_record_takes_no_more_members",
    ),
    (
        "GET /stream",
        ProblemCode::MemberFenced,
        "tests/tests/process/conformance.rs",
        "of_two_consumers_with_one_name_the_later_one_reads_and_the_former_stops_for_good",
    ),
    (
        "GET /stream",
        ProblemCode::Unsupported,
        "tests/tests/process/stream_tails.rs",
        "below_the_feature_level_only_a_stream_that_stores_its_selector_is_refused",
    ),
    (
        "POST /admin/topics",
        ProblemCode::Conflict,
        "core/src/control/policy.rs",
        "the_wanted_leader_gets_the_first_partition_and_must_be_alive",
    ),
    (
        "POST /admin/topics/{name}/replicas",
        ProblemCode::Conflict,
        "core/src/control/moves/tests.rs",
        "what_can_not_be_done_is_refused",
    ),
    (
        "POST /admin/topics/{name}/replicas/{broker}",
        ProblemCode::Conflict,
        "core/src/control/moves/tests.rs",
        "what_can_not_be_done_is_refused",
    ),
    (
        "POST /admin/topics/{name}/reassign",
        ProblemCode::Conflict,
        "core/src/control/moves/tests.rs",
        "what_can_not_be_done_is_refused",
    ),
    (
        "PATCH /admin/topics/{name}",
        ProblemCode::Conflict,
        "core/src/control/moves/tests.rs",
        "what_can_not_be_done_is_refused",
    ),
];

const ABORT: &str = "POST /admin/transactions/{transactional_id}/abort";
const ABORT_HANGING: &str = "POST /admin/transactions/abort";
const RECOVER: &str = "POST /admin/brokers/{broker}/recover";

/// Operations that cannot succeed in this file's tests, because they need a larger cluster or a
/// Kafka client. Each entry names the file and the test in which the operation succeeds.
const DONE_ELSEWHERE: &[(&str, &str, &str)] = &[
    (
        "POST /admin/confirm",
        "tests/tests/process/redrive/previews.rs",
        "a_confirmation_spares_newer_records_however_often_it_is_sent",
    ),
    (
        "POST /session/sqs",
        "tests/tests/combined/matrix/sqs.rs",
        "every_sqs_action_needs_exactly_its_grants",
    ),
    (
        "POST /admin/rebalance",
        "tests/tests/process/rebalance.rs",
        "three_brokers_become_five_and_three_again_without_losing_a_record",
    ),
    (
        "POST /admin/brokers/{broker}/drain",
        "tests/tests/process/cli.rs",
        "replicas_move_and_a_drained_broker_is_taken_away_without_losing_a_record",
    ),
    (
        RECOVER,
        "tests/tests/process/resilience.rs",
        "two_replaced_volumes_are_recovered_by_the_printed_command_or_the_route",
    ),
    (
        "POST /admin/brokers/{broker}/found-anew",
        "tests/tests/process/cli.rs",
        "a_cluster_goes_on_with_the_one_volume_that_is_left",
    ),
    (
        ABORT,
        "tests/tests/process/transaction_admin.rs",
        "an_abort_succeeds_only_if_the_transaction_ends_up_aborted",
    ),
    (
        ABORT_HANGING,
        "tests/tests/process/transaction_admin.rs",
        "a_transaction_whose_marker_an_unclean_election_lost_is_listed_as_hanging_and_can_be_aborted",
    ),
];

/// One request and its expected result: a status below 400, or an error code.
struct Case {
    operation: String,
    expected: &'static str,
    url: String,
    content: Content,
}

/// An operation in the OpenAPI description.
struct Operation {
    name: String,
    method: String,
    path: String,
    described: Value,
}

impl Operation {
    fn parameters(&self) -> impl Iterator<Item = &Value> {
        self.described["parameters"]
            .as_array()
            .into_iter()
            .flatten()
    }

    /// Returns the path with values for its parameters. It names broker 1 and the first record.
    fn path_for(&self, topic: &str, group: &str) -> String {
        self.path
            .replace("{topic}", topic)
            .replace("{name}", topic)
            .replace("{group}", group)
            .replace("{broker}", "1")
            .replace("{partition}", "0")
            .replace("{offset}", "0")
    }

    /// Returns the error codes that the description lists, each with its status.
    fn errors(&self) -> BTreeSet<(u16, ProblemCode)> {
        let mut named = BTreeSet::new();
        for (status, answer) in self.described["responses"].as_object().unwrap() {
            let text = answer["description"].as_str().unwrap();
            let words: BTreeSet<&str> = text
                .split(|c: char| !c.is_ascii_uppercase() && c != '_')
                .collect();
            let codes = ProblemCode::ALL
                .iter()
                .filter(|code| words.contains(code.as_str()));
            named.extend(codes.map(|code| (status.parse::<u16>().unwrap(), *code)));
        }
        named
    }
}

async fn described(cluster: &Cluster) -> Vec<Operation> {
    let url = format!("{}/openapi.json", cluster.url(1));
    let document = Http::new().get(&url).await.unwrap().expect(200);
    let mut operations = vec![];
    for (path, item) in document["paths"].as_object().unwrap() {
        for (method, described) in item.as_object().unwrap() {
            let method = method.to_uppercase();
            if ["GET", "POST", "PUT", "PATCH", "DELETE"].contains(&method.as_str()) {
                let name = format!("{method} {path}");
                let path = path.clone();
                let described = described.clone();
                operations.push(Operation {
                    name,
                    method,
                    path,
                    described,
                });
            }
        }
    }
    operations
}

async fn ask(case: &Case) -> Answer {
    let method = case.operation.split(' ').next().unwrap();
    let mut answer = Http::new()
        .send(method, &case.url, case.content.clone())
        .await
        .unwrap();
    answer.asked = format!(
        "{} ({} wanted) {}",
        case.operation, case.expected, answer.asked
    );
    answer
}

/// The topics and groups that the cases use.
struct World {
    cluster: Common,
    /// A topic with two partitions and a replication factor of two. Each partition has three
    /// records.
    topic: Topic,
    /// A topic with one partition and two replicas. Both replicas must store each record.
    /// `follower` is the broker with the follower replica, and `stranger` is the broker without a
    /// replica.
    pair: Topic,
    follower: u32,
    stranger: u32,
    /// An empty topic that has an owner. Its leader is broker 1. `owned_follower` is the broker
    /// with its other replica, and `owned_stranger` is the broker without a replica.
    owned: Topic,
    owned_follower: u32,
    owned_stranger: u32,
    /// A group whose member `c` reads the topic `single`. The next field, `idle`, is a group
    /// without members.
    group: String,
    idle: String,
    single: Topic,
    /// A broker that has a replica of `single` but does not lead it.
    spare: u32,
}

impl World {
    async fn make() -> Self {
        let cluster = CLUSTER.get().await;
        let topic = Topic::create(&cluster, 1, "contract", "rf=2&partitions=2&wait=ready").await;
        for partition in 0..2 {
            let body = json!({"records": [{"value": 1}, {"value": 2}, {"value": 3}]}).to_string();
            topic
                .post(2, &format!("?partition={partition}"), Content::json(body))
                .await
                .unwrap()
                .expect(200);
        }
        let pair = Topic::create(&cluster, 1, "pair", "rf=2&min_isr=2&wait=ready").await;
        let leader = pair.leader().await;
        let holders = ids_of(&pair.replicas(1).await.unwrap()["partitions"][0]["replicas"]);
        let owned = Topic::named(&cluster, &unique("owned"));
        let body = json!({"name": owned.name, "owner": {"uid": "u"}, "rf": 2, "owner_id": 1});
        Http::new()
            .post_json(&format!("{}/admin/topics", cluster.url(1)), &body)
            .await
            .unwrap()
            .expect(200);
        let owned_on = ids_of(&owned.replicas(1).await.unwrap()["partitions"][0]["replicas"]);
        let single = Topic::create(&cluster, 1, "single", "rf=3").await;
        single.publish(1, "only").await;
        let spare = cluster.others(single.leader().await)[0];
        let group = unique("read");
        let idle = unique("idle");
        single
            .commit(1, &idle, "gone", 0)
            .await
            .unwrap()
            .expect(200);
        Self {
            follower: holders.iter().copied().find(|id| *id != leader).unwrap(),
            stranger: cluster
                .ids()
                .into_iter()
                .find(|id| !holders.contains(id))
                .unwrap(),
            owned_follower: owned_on.iter().copied().find(|id| *id != 1).unwrap(),
            owned_stranger: cluster
                .ids()
                .into_iter()
                .find(|id| !owned_on.contains(id))
                .unwrap(),
            cluster,
            topic,
            pair,
            owned,
            group,
            idle,
            single,
            spare,
        }
    }

    /// Creates or renews the membership of consumer `c` in `group`. Some cases expect a conflict
    /// with that membership.
    async fn hold(&self) {
        self.single
            .subscribe(1, &self.group, "c")
            .await
            .unwrap()
            .expect(200);
    }

    /// Returns the URL for a path. The broker is chosen by the path's length, which spreads the
    /// cases over all brokers.
    fn url(&self, rest: &str) -> String {
        let spread = u32::try_from(rest.len() % 3).unwrap() + 1;
        format!("{}/v1{rest}", self.cluster.url(spread))
    }

    fn case(
        &self,
        operation: &'static str,
        expected: &'static str,
        rest: &str,
        body: Option<Value>,
    ) -> Case {
        let content = body.map_or_else(Content::default, |body| Content::json(body.to_string()));
        Case {
            operation: operation.to_owned(),
            expected,
            url: self.url(rest),
            content,
        }
    }

    /// Returns the cases that every operation rejects: an unknown parameter, and a body with an
    /// unsupported compression.
    fn anywhere(&self, operation: &Operation) -> Vec<Case> {
        let path = operation.path_for(&self.topic.name, &self.group);
        let case = |expected, query: &str, content| Case {
            operation: operation.name.clone(),
            expected,
            url: self.url(&format!("{path}{query}")),
            content,
        };
        let mut cases = vec![case("VALIDATION_FAILED", "?nonsense=1", Content::default())];
        if operation
            .errors()
            .contains(&(413, ProblemCode::BodyTooLarge))
        {
            let content = good_body(operation).with("content-encoding", "br");
            cases.push(case("UNSUPPORTED_MEDIA_TYPE", "", content));
        }
        cases
    }

    fn mirroring(&self, operations: &[Operation]) -> Vec<Case> {
        let mut cases = Vec::new();
        for operation in operations.iter().filter(|it| it.path.contains("/mirror")) {
            let case = |expected, content| Case {
                operation: operation.name.clone(),
                expected,
                url: self.url(&operation.path),
                content,
            };
            cases.push(case("200", good_body(operation)));
            if operation.method == "POST" {
                let large = Content::json(vec![b' '; BODY_BYTES_MAX + 1]);
                cases.push(case("BODY_TOO_LARGE", large));
            }
        }
        cases
    }

    fn publishing(&self) -> Vec<Case> {
        const PUBLISH: &str = "POST /topics/{topic}/publish";
        let at = format!("/topics/{}/publish", self.topic.name);
        let case = |expected, rest: &str, content: Content| Case {
            operation: PUBLISH.to_owned(),
            expected,
            url: self.url(rest),
            content,
        };
        let value = || Content::json(r#"{"value":1}"#);
        let id = uuid::Uuid::new_v4().to_string();
        let once = |epoch: u32, sequence: u32| {
            let content = value()
                .with("Producer-Id", &id)
                .with("Producer-Epoch", &epoch.to_string());
            content.with("Producer-Seq", &sequence.to_string())
        };
        let to_first = format!("{at}?partition=0");
        let mut cases: Vec<Case> = (0..8)
            .map(|sequence| case("200", &to_first, once(1, sequence)))
            .collect();
        let large = |bytes: usize| Content::json(json!({"value": "x".repeat(bytes)}).to_string());
        let mut misled = case(
            "NOT_LEADER",
            &to_first,
            value().with("X-Pubsub-Forwarded", "1"),
        );
        misled.url = self.pair.url(self.follower, "publish");
        cases.extend([
            case("200", &at, value()),
            case("DUPLICATE_SEQUENCE", &to_first, once(1, 0)),
            case("OUT_OF_ORDER", &to_first, once(1, 90)),
            case("PRODUCER_FENCED", &to_first, once(0, 8)),
            case("200", &at, value().with("Idempotency-Key", &id)),
            case(
                "IDEMPOTENCY_KEY_REUSED",
                &at,
                large(1).with("Idempotency-Key", &id),
            ),
            case("TOPIC_NOT_FOUND", "/topics/no-such-topic/publish", value()),
            case("PARTITION_NOT_FOUND", &format!("{at}?partition=2"), value()),
            case(
                "UNEXPECTED_END",
                &to_first,
                value().with("Pubsub-Expected-Offset", "99999"),
            ),
            case("RECORD_TOO_LARGE", &at, large(RECORD_BYTES_MAX + 1)),
            case("BODY_TOO_LARGE", &at, large(BODY_BYTES_MAX)),
            case("UNSUPPORTED_MEDIA_TYPE", &at, Content::of("image/png", "x")),
            case("UNSUPPORTED", "/topics/__groups/publish", value()),
            case("VALIDATION_FAILED", &at, Content::json("{}")),
            misled,
        ]);
        cases
    }

    fn issuing_tokens(&self) -> Vec<Case> {
        let case = |expected, topic: &str, key: &str| {
            let body = json!({"subject": "ann", "keys": [key]});
            let path = format!("/topics/{topic}/tokens");
            self.case("POST /topics/{topic}/tokens", expected, &path, Some(body))
        };
        vec![
            case("200", &self.topic.name, "ann"),
            case("TOPIC_NOT_FOUND", "none", "ann"),
            case("UNSUPPORTED", "__groups", "ann"),
            case("BODY_TOO_LARGE", "none", &"x".repeat(BODY_BYTES_MAX)),
        ]
    }

    async fn delaying(&self) -> Vec<Case> {
        let list = "GET /topics/{topic}/delayed";
        let all = "DELETE /topics/{topic}/delayed";
        let one = "DELETE /topics/{topic}/delayed/{id}";
        let published = self
            .topic
            .post(1, "?delay_ms=3600000", Content::json(r#"{"value":1}"#))
            .await;
        let id = published.unwrap().expect(202)["id"]
            .as_str()
            .unwrap()
            .to_owned();
        let case = |operation: &'static str, expected, topic: &str| {
            let path = operation
                .split_once(' ')
                .unwrap()
                .1
                .replace("{topic}", topic)
                .replace("{id}", &id);
            self.case(operation, expected, &path, None)
        };
        let mut cases = Vec::new();
        for operation in [list, one, all] {
            cases.push(case(operation, "200", &self.topic.name));
            cases.push(case(operation, "TOPIC_NOT_FOUND", "none"));
            cases.push(case(operation, "UNSUPPORTED", "__groups"));
        }
        cases.push(case(one, "DELAYED_RECORD_NOT_FOUND", &self.topic.name));
        cases
    }

    fn reading(&self) -> Vec<Case> {
        let topic = &self.topic.name;
        let single = &self.single.name;
        let group = &self.group;
        let case = |operation, expected, rest: &str| self.case(operation, expected, rest, None);
        let mut cases = vec![];
        for (operation, path) in [
            ("GET /topics/{topic}/records", "records"),
            ("GET /topics/{topic}/stream", "stream"),
        ] {
            cases.extend([
                case(
                    operation,
                    "TOPIC_NOT_FOUND",
                    &format!("/topics/no-such-topic/{path}"),
                ),
                case(
                    operation,
                    "PARTITION_NOT_FOUND",
                    &format!("/topics/{topic}/{path}?partition=2"),
                ),
                case(
                    operation,
                    "VALIDATION_FAILED",
                    &format!("/topics/{topic}/{path}?partition=0&from=never"),
                ),
                case(
                    operation,
                    "OFFSET_OUT_OF_RANGE",
                    &format!("/topics/{topic}/{path}?partition=0&from=1797646553000"),
                ),
            ]);
        }
        for (expected, query) in [
            ("CONSUMER_REQUIRED", "topics=a.*&group_id=g"),
            ("TOPIC_NOT_FOUND", "topics=no-such-topic,a.*"),
            ("VALIDATION_FAILED", "topics=a.*&from=3"),
            ("VALIDATION_FAILED", "topics=a.*&last_event_id=0:4"),
            ("VALIDATION_FAILED", "topics=a.*&consumer_id=c&key=k"),
            ("VALIDATION_FAILED", "from=latest"),
        ] {
            cases.push(case("GET /stream", expected, &format!("/stream?{query}")));
        }
        let poll = "GET /poll";
        cases.extend([
            case(
                "GET /topics/{topic}/records",
                "200",
                &format!("/topics/{topic}/records?partition=1"),
            ),
            case(
                "GET /topics/{topic}/records",
                "CONFLICT",
                &format!("/topics/{topic}/records?last=1&before=0:5@abc.1"),
            ),
            case(
                "GET /topics/{topic}/stream",
                "CONSUMER_REQUIRED",
                &format!("/topics/{topic}/stream?group_id=g"),
            ),
            case(poll, "200", &format!("/poll?topic={topic}&timeout_ms=0")),
            case(
                poll,
                "CONSUMER_REQUIRED",
                &format!("/poll?topic={topic}&group_id=g"),
            ),
            case(poll, "TOPIC_NOT_FOUND", "/poll?topic=no-such-topic"),
            case(
                poll,
                "PARTITION_NOT_FOUND",
                &format!("/poll?topic={topic}&partition=2"),
            ),
            case(
                poll,
                "GROUP_BUSY",
                &format!("/poll?topic={single}&group_id={group}&consumer_id=d&timeout_ms=0"),
            ),
            case(
                poll,
                "MEMBER_FENCED",
                &format!("/poll?topic={single}&group_id={group}&consumer_id=d&member_epoch=1"),
            ),
            case(poll, "VALIDATION_FAILED", "/poll"),
            case(
                poll,
                "OFFSET_OUT_OF_RANGE",
                &format!("/poll?topic={topic}&partition=0&from_offset=1797646553000"),
            ),
            case(
                "GET /replicas/{topic}",
                "200",
                &format!("/replicas/{topic}"),
            ),
            case(
                "GET /replicas/{topic}",
                "TOPIC_NOT_FOUND",
                "/replicas/no-such-topic",
            ),
        ]);
        cases
    }

    async fn looking_up(&self) -> Vec<Case> {
        let compacted = Topic::create(
            &self.cluster,
            1,
            "compacted",
            "rf=2&compact=true&wait=ready",
        )
        .await;
        compacted
            .post(1, "", Content::json(r#"{"key":"k","value":1}"#))
            .await
            .unwrap()
            .expect(200);
        let case = |expected, topic: &str, key: &str| {
            self.case(
                "GET /topics/{topic}/keys/{key}",
                expected,
                &format!("/topics/{topic}/keys/{key}"),
                None,
            )
        };
        vec![
            case("200", &compacted.name, "k"),
            case("KEY_NOT_FOUND", &compacted.name, "other"),
            case(
                "VALIDATION_FAILED",
                &compacted.name,
                &"k".repeat(limits::LOOKUP_KEY_BYTES_MAX + 1),
            ),
            case("CONFLICT", &self.topic.name, "k"),
            case("TOPIC_NOT_FOUND", "no-such-topic", "k"),
            case("UNSUPPORTED", "__groups", "k"),
        ]
    }

    fn grouping(&self) -> Vec<Case> {
        let topic = &self.topic.name;
        let single = &self.single.name;
        let group = &self.group;
        let idle = &self.idle;
        let large = json!({"topic": "x".repeat(BODY_BYTES_MAX)});
        let post = |operation, expected, path: &str, body| {
            self.case(operation, expected, path, Some(body))
        };
        let as_member = |consumer: &str, more: Value| {
            let mut body = json!({"topic": single, "group_id": group, "consumer_id": consumer});
            body.as_object_mut()
                .unwrap()
                .extend(more.as_object().unwrap().clone());
            body
        };
        let subscribe = "POST /subscribe";
        let commit = "POST /commit";
        let leave = "POST /unsubscribe";
        let reset = "POST /groups/{group}/reset";
        let reset_at = |group: &str| format!("/groups/{group}/reset");
        let mut cases = vec![
            post(subscribe, "200", "/subscribe", json!({"topic": topic})),
            post(
                subscribe,
                "CONSUMER_REQUIRED",
                "/subscribe",
                json!({"topic": topic, "group_id": "g"}),
            ),
            post(
                subscribe,
                "TOPIC_NOT_FOUND",
                "/subscribe",
                json!({"topic": "no-such-topic"}),
            ),
            post(
                subscribe,
                "GROUP_BUSY",
                "/subscribe",
                as_member("d", json!({})),
            ),
            post(
                subscribe,
                "MEMBER_FENCED",
                "/subscribe",
                as_member("c", json!({"member_epoch": 99_999})),
            ),
            post(subscribe, "VALIDATION_FAILED", "/subscribe", json!({})),
            post(
                commit,
                "200",
                "/commit",
                as_member("c", json!({"offset": 0})),
            ),
            post(
                commit,
                "INVALID_OFFSET",
                "/commit",
                as_member("c", json!({"offset": -2})),
            ),
            post(
                commit,
                "OFFSET_OUT_OF_RANGE",
                "/commit",
                as_member("c", json!({"offset": 1})),
            ),
            post(
                commit,
                "MEMBER_FENCED",
                "/commit",
                as_member("d", json!({"offset": 0})),
            ),
            post(
                commit,
                "TOPIC_NOT_FOUND",
                "/commit",
                json!({"topic": "no-such-topic", "offset": 0}),
            ),
            post(
                commit,
                "PARTITION_NOT_FOUND",
                "/commit",
                json!({"topic": topic, "partition": 2, "offset": 0}),
            ),
            post(
                commit,
                "VALIDATION_FAILED",
                "/commit",
                json!({"topic": topic}),
            ),
            post(leave, "200", "/unsubscribe", as_member("d", json!({}))),
            post(
                leave,
                "TOPIC_NOT_FOUND",
                "/unsubscribe",
                json!({"topic": "none", "group_id": "g", "consumer_id": "c"}),
            ),
            post(
                leave,
                "VALIDATION_FAILED",
                "/unsubscribe",
                json!({"topic": topic}),
            ),
            self.case("GET /groups", "200", "/groups", None),
            self.case(
                "GET /groups/{group}",
                "200",
                &format!("/groups/{group}"),
                None,
            ),
            self.case(
                "GET /groups/{group}",
                "GROUP_NOT_FOUND",
                "/groups/no-such-group",
                None,
            ),
            post(reset, "200", &reset_at(idle), json!({"to": "earliest"})),
            post(
                reset,
                "GROUP_NOT_FOUND",
                &reset_at("no-such-group"),
                json!({"to": "earliest"}),
            ),
            post(
                reset,
                "TOPIC_NOT_FOUND",
                &reset_at(idle),
                json!({"to": 0, "topic": "no-such-topic"}),
            ),
            post(
                reset,
                "PARTITION_NOT_FOUND",
                &reset_at(idle),
                json!({"to": 0, "topic": topic, "partitions": [2]}),
            ),
            post(
                reset,
                "GROUP_NOT_EMPTY",
                &reset_at(group),
                json!({"to": "latest"}),
            ),
            post(
                reset,
                "OFFSET_OUT_OF_RANGE",
                &reset_at(idle),
                json!({"to": 99_999}),
            ),
            post(reset, "VALIDATION_FAILED", &reset_at(idle), json!({})),
            self.case(
                "DELETE /groups/{group}",
                "GROUP_NOT_EMPTY",
                &format!("/groups/{group}"),
                None,
            ),
            self.case(
                "DELETE /groups/{group}",
                "GROUP_NOT_FOUND",
                "/groups/no-such-group",
                None,
            ),
            self.case(
                "DELETE /groups/{group}",
                "200",
                &format!("/groups/{idle}"),
                None,
            ),
        ];
        let routes = [
            (subscribe, "/subscribe"),
            (commit, "/commit"),
            (leave, "/unsubscribe"),
        ];
        for (operation, path) in routes {
            cases.push(post(operation, "BODY_TOO_LARGE", path, large.clone()));
        }
        cases.push(post(reset, "BODY_TOO_LARGE", &reset_at(idle), large));
        cases
    }

    fn controlling_jobs(&self) -> Vec<Case> {
        let single = self.single.name.as_str();
        let group = self.group.as_str();
        let retry = |expected, group: &str, body| {
            self.case(
                "POST /groups/{group}/retry",
                expected,
                &format!("/groups/{group}/retry"),
                Some(body),
            )
        };
        let get = |operation: &'static str, expected, group: &str, topic: &str| {
            let path = operation["GET ".len()..].replace("{group}", group);
            self.case(operation, expected, &format!("{path}?topic={topic}"), None)
        };
        let jobs = "GET /groups/{group}/jobs";
        let lag = "GET /groups/{group}/lag";
        let job = json!({"partition": 9, "offset": 0});
        let pause = Some(json!({"topic": single, "paused": true}));
        let mut cases = vec![
            get(jobs, "GROUP_NOT_FOUND", "no-such-group", single),
            retry("GROUP_NOT_FOUND", "no-such-group", json!({"topic": single})),
            retry(
                "PARTITION_NOT_FOUND",
                group,
                json!({"topic": single, "jobs": [job]}),
            ),
            retry(
                "VALIDATION_FAILED",
                group,
                json!({"topic": single, "jobs": vec![job; limits::WORK_OPEN_MAX + 1]}),
            ),
            retry(
                "BODY_TOO_LARGE",
                group,
                json!({"topic": "x".repeat(BODY_BYTES_MAX)}),
            ),
            self.case(
                "PATCH /groups/{group}",
                "CONFLICT",
                &format!("/groups/{group}"),
                pause,
            ),
        ];
        for (expected, topic) in [
            ("200", single),
            ("TOPIC_NOT_FOUND", "none"),
            ("UNSUPPORTED", "__groups"),
        ] {
            cases.extend([jobs, lag].map(|operation| get(operation, expected, group, topic)));
            cases.push(retry(expected, group, json!({"topic": topic})));
        }
        cases
    }

    /// Returns the test cases for looking up and cancelling jobs. The first case makes the group
    /// `workers` a work queue.
    fn finding_and_cancelling_jobs(&self) -> Vec<Case> {
        const FIND: &str = "GET /groups/{group}/jobs/{partition}/{offset}";
        const CANCEL: &str = "POST /groups/{group}/cancel";
        let topic = self.topic.name.as_str();
        let cancel = |expected, group: &str, body| {
            let path = format!("/groups/{group}/cancel");
            self.case(CANCEL, expected, &path, Some(body))
        };

        let first = json!({"topic": self.single.name, "jobs": [{"partition": 0, "offset": 0}]});
        let none = json!({"topic": topic, "jobs": []});
        let large = json!({"topic": "x".repeat(BODY_BYTES_MAX)});
        let settings = Some(json!({"topic": topic, "max_attempts": 3}));
        let mut cases = vec![
            self.case("PATCH /groups/{group}", "200", "/groups/workers", settings),
            cancel("CONFLICT", &self.group, first),
            cancel("VALIDATION_FAILED", "workers", none),
            cancel("BODY_TOO_LARGE", "workers", large),
        ];

        for (expected, group, topic, partition, offset) in [
            ("200", "workers", topic, 0, 0),
            ("GROUP_NOT_FOUND", "no-such-group", topic, 0, 0),
            ("TOPIC_NOT_FOUND", "workers", "none", 0, 0),
            ("PARTITION_NOT_FOUND", "workers", topic, 9, 0),
            ("OFFSET_OUT_OF_RANGE", "workers", topic, 0, 99_999),
            ("UNSUPPORTED", "workers", "__groups", 0, 0),
        ] {
            let path = format!("/groups/{group}/jobs/{partition}/{offset}?topic={topic}");
            cases.push(self.case(FIND, expected, &path, None));

            let jobs = json!([{"partition": partition, "offset": offset}]);
            let body = json!({"topic": topic, "jobs": jobs});
            cases.push(cancel(expected, group, body));
        }
        cases
    }

    /// Returns the test cases for work queues. They use the group `idle`, so they must run before
    /// the cases of [`Self::grouping`], which delete that group.
    fn working(&self) -> Vec<Case> {
        let topic = &self.topic.name;
        let single = &self.single.name;
        let group = &self.group;
        let idle = &self.idle;
        let large = json!({"topic": "x".repeat(BODY_BYTES_MAX)});
        let post = |operation, expected, path: &str, body| {
            self.case(operation, expected, path, Some(body))
        };
        let take = "POST /take";
        let ack = "POST /ack";
        let set = "PATCH /groups/{group}";
        vec![
            post(take, "BODY_TOO_LARGE", "/take", large.clone()),
            post(ack, "BODY_TOO_LARGE", "/ack", large.clone()),
            post(set, "BODY_TOO_LARGE", &format!("/groups/{idle}"), large),
            post(
                take,
                "200",
                "/take",
                json!({"topic": topic, "group_id": "workers", "timeout_ms": 0}),
            ),
            post(
                take,
                "TOPIC_NOT_FOUND",
                "/take",
                json!({"topic": "none", "group_id": "g"}),
            ),
            post(
                take,
                "CONFLICT",
                "/take",
                json!({"topic": single, "group_id": group}),
            ),
            post(
                take,
                "UNSUPPORTED",
                "/take",
                json!({"topic": "__groups", "group_id": "g"}),
            ),
            post(take, "VALIDATION_FAILED", "/take", json!({"topic": topic})),
            // Acknowledging a finished job again is allowed.
            post(
                ack,
                "200",
                "/ack",
                json!({"topic": single, "group_id": idle, "done": ["0:0:1"]}),
            ),
            post(
                ack,
                "RECEIPT_EXPIRED",
                "/ack",
                json!({"topic": single, "group_id": idle, "done": ["0:9:1"]}),
            ),
            post(
                ack,
                "TOPIC_NOT_FOUND",
                "/ack",
                json!({"topic": "none", "group_id": "g", "done": ["0:0:1"]}),
            ),
            post(
                ack,
                "CONFLICT",
                "/ack",
                json!({"topic": single, "group_id": group, "done": ["0:0:1"]}),
            ),
            post(
                ack,
                "UNSUPPORTED",
                "/ack",
                json!({"topic": "__groups", "group_id": "g", "done": ["0:0:1"]}),
            ),
            post(
                ack,
                "VALIDATION_FAILED",
                "/ack",
                json!({"topic": topic, "group_id": "g"}),
            ),
            post(
                set,
                "200",
                &format!("/groups/{idle}"),
                json!({"topic": single, "max_attempts": 3}),
            ),
            post(
                set,
                "TOPIC_NOT_FOUND",
                &format!("/groups/{idle}"),
                json!({"topic": "none"}),
            ),
            post(
                set,
                "UNSUPPORTED",
                &format!("/groups/{idle}"),
                json!({"topic": "__groups"}),
            ),
            post(
                set,
                "VALIDATION_FAILED",
                &format!("/groups/{idle}"),
                json!({"topic": single, "max_attempts": 1_001}),
            ),
        ]
    }

    /// Returns the test cases for redriving dead letters. They use the group `idle`, so they must
    /// run before the cases of [`Self::grouping`], which delete that group.
    fn redriving(&self) -> Vec<Case> {
        let single = &self.single.name;
        let idle = &self.idle;
        let owned = &self.owned.name;
        let large = json!({"topic": "x".repeat(BODY_BYTES_MAX)});
        let list = |expected, group: &str, query: &str| {
            let path = format!("/groups/{group}/dead-letters?{query}");
            self.case("GET /groups/{group}/dead-letters", expected, &path, None)
        };
        let redrive = |expected, group: &str, body| {
            self.case(
                "POST /groups/{group}/redrive",
                expected,
                &format!("/groups/{group}/redrive"),
                Some(body),
            )
        };
        let discard = |expected, group: &str, body| {
            let path = format!("/groups/{group}/discard");
            self.case("POST /groups/{group}/discard", expected, &path, Some(body))
        };
        let none_of = |topic: &str| json!({"topic": topic, "dead_letters": []});
        let purge = |expected, topic: &str, query: &str, body| {
            let path = format!("/admin/topics/{topic}/purge{query}");
            self.case(
                "POST /admin/topics/{name}/purge",
                expected,
                &path,
                Some(body),
            )
        };
        let too_many = vec![json!({"partition": 0, "offset": 0}); limits::REDRIVE_STEP_LETTERS + 1];
        vec![
            list("200", idle, &format!("topic={single}")),
            list(
                "GROUP_NOT_FOUND",
                "no-such-group",
                &format!("topic={single}"),
            ),
            list("TOPIC_NOT_FOUND", idle, "topic=none"),
            list("UNSUPPORTED", idle, "topic=__groups"),
            list("VALIDATION_FAILED", idle, "limit=1"),
            redrive("200", idle, json!({"topic": single})),
            redrive("GROUP_NOT_FOUND", "no-such-group", json!({"topic": single})),
            redrive("TOPIC_NOT_FOUND", idle, json!({"topic": "none"})),
            redrive("UNSUPPORTED", idle, json!({"topic": "__groups"})),
            redrive(
                "VALIDATION_FAILED",
                idle,
                json!({"topic": single, "dead_letters": too_many}),
            ),
            redrive(
                "VALIDATION_FAILED",
                idle,
                json!({"topic": single, "after": "x"}),
            ),
            redrive("BODY_TOO_LARGE", idle, large.clone()),
            discard("200", idle, none_of(single)),
            discard("GROUP_NOT_FOUND", "no-such-group", none_of(single)),
            discard("TOPIC_NOT_FOUND", idle, none_of("none")),
            discard("UNSUPPORTED", idle, none_of("__groups")),
            discard("VALIDATION_FAILED", idle, json!({"topic": single})),
            discard("BODY_TOO_LARGE", idle, large.clone()),
            purge("200", single, "", json!({"before_offset": 0})),
            purge("TOPIC_NOT_FOUND", "none", "", json!({})),
            purge("PARTITION_NOT_FOUND", single, "", json!({"partition": 1})),
            purge(
                "OFFSET_OUT_OF_RANGE",
                single,
                "",
                json!({"before_offset": 99_999}),
            ),
            purge("TOPIC_OWNED", owned, "?owner_uid=v", json!({})),
            purge(
                "VALIDATION_FAILED",
                single,
                "",
                json!({"before_ms": 1_797_646_553}),
            ),
            purge("BODY_TOO_LARGE", single, "", large),
        ]
    }

    fn previewing(&self) -> Vec<Case> {
        let purge = |topic: &str| json!({"purge": {"topic": topic}});
        let reset = json!({"reset": {"group": "no-such-group", "offsets": {"to": "latest"}}});
        let (preview, confirm) = ("POST /admin/preview", "POST /admin/confirm");
        let outdated = |proposal| Some(json!({"proposal": proposal, "at_ms": 0, "topics": []}));

        let valid = purge(&self.single.name);
        let mut cases = vec![
            self.case(preview, "200", "/admin/preview", Some(valid.clone())),
            self.case(confirm, "CONFLICT", "/admin/confirm", outdated(valid)),
        ];
        for (expected, query, proposal) in [
            ("TOPIC_NOT_FOUND", "", purge("none")),
            ("GROUP_NOT_FOUND", "", reset),
            ("TOPIC_OWNED", "?owner_uid=v", purge(&self.owned.name)),
            ("BODY_TOO_LARGE", "", purge(&"x".repeat(BODY_BYTES_MAX))),
        ] {
            let path = format!("/admin/preview{query}");
            cases.push(self.case(preview, expected, &path, Some(proposal.clone())));
            let path = format!("/admin/confirm{query}");
            cases.push(self.case(confirm, expected, &path, outdated(proposal)));
        }
        cases
    }

    fn copying(&self) -> Vec<Case> {
        let topic = &self.topic.name;
        let pair = &self.pair.name;
        let single = &self.single.name;
        let export = "GET /topics/{topic}/export";
        let pieces = "GET /topics/{topic}/export/transactions";
        let import = "POST /topics/{topic}/import";
        let progress = "POST /topics/{topic}/import/progress";
        let delayed = "POST /topics/{topic}/import/delayed";
        let mut batch = BatchBuilder::new();
        batch.push(None, b"", ValueKind::Json, b"1");
        let batch = STANDARD.encode(batch.build(0, Default::default(), 0).unwrap().bytes());
        let waiting = |partition: u32, sequence: u32| {
            let delayed = json!([{"partition": partition, "due_ms": i64::MAX, "batch": batch}]);
            Some(json!({"backup": "b", "sequence": sequence, "delayed": delayed}))
        };
        let at = |partition: u32, committed: i64| {
            Some(json!({"partition": partition, "committed": committed}))
        };
        let case = |operation: &'static str, expected, topic: &str, query: &str, body| {
            let path = operation
                .split_once(' ')
                .unwrap()
                .1
                .replace("{topic}", topic);
            self.case(operation, expected, &format!("{path}{query}"), body)
        };
        let mut cases = vec![
            case("GET /export/progress", "200", "", "", None),
            case("GET /export/delayed", "200", "", "", None),
            case(export, "200", single, "", None),
            case(export, "PARTITION_NOT_FOUND", topic, "?partition=9", None),
            case(pieces, "200", single, "", None),
            case(pieces, "PARTITION_NOT_FOUND", topic, "?partition=9", None),
            case(import, "200", pair, "", None),
            case(import, "200", pair, "?feature_level=9", None),
            case(import, "PARTITION_NOT_FOUND", topic, "?partition=9", None),
            case(import, "UNEXPECTED_END", single, "?from=99", None),
            case(progress, "200", single, "", at(0, 0)),
            case(progress, "PARTITION_NOT_FOUND", single, "", at(9, 0)),
            case(progress, "OFFSET_OUT_OF_RANGE", single, "", at(0, 99)),
            case(delayed, "200", single, "", waiting(0, 0)),
            case(delayed, "OUT_OF_ORDER", single, "", waiting(0, 5)),
            case(delayed, "PARTITION_NOT_FOUND", single, "", waiting(9, 0)),
        ];
        let busy = json!({"partition": 0, "committed": 0, "group_id": self.group});
        cases.push(case(progress, "GROUP_NOT_EMPTY", single, "", Some(busy)));
        let last_part = "?transfer=1&index=1&count=2";
        cases.push(case(progress, "CONFLICT", single, last_part, at(0, 0)));
        for operation in [export, pieces, import, progress, delayed] {
            cases.push(case(operation, "TOPIC_NOT_FOUND", "none", "", None));
            cases.push(case(operation, "UNSUPPORTED", "__groups", "", None));
        }
        let large = || Some(json!({"backup": "x".repeat(BODY_BYTES_MAX)}));
        cases.extend(
            [import, progress, delayed]
                .map(|operation| case(operation, "BODY_TOO_LARGE", single, "", large())),
        );
        cases
    }

    fn topics(&self) -> Vec<Case> {
        let topic = &self.topic.name;
        let owned = &self.owned.name;
        let made = unique("made");
        let case = |operation, expected, rest: &str| self.case(operation, expected, rest, None);
        let send = |operation, expected, rest: &str, body| {
            self.case(operation, expected, rest, Some(body))
        };
        let create = "POST /admin/topics";
        let alter = "PATCH /admin/topics/{name}";
        let remove = "DELETE /admin/topics/{name}";
        let at = |name: &str| format!("/admin/topics/{name}");
        let large = json!({"name": "x".repeat(BODY_BYTES_MAX)});
        let batch = "POST /admin/topics:batch";
        vec![
            case("GET /admin/topics", "200", "/admin/topics"),
            case("GET /admin/topics/{name}", "200", &at(topic)),
            case(
                "GET /admin/topics/{name}",
                "TOPIC_NOT_FOUND",
                &at("no-such-topic"),
            ),
            case(create, "200", &format!("/admin/topics?name={made}")),
            case(create, "UNKNOWN_BROKER", "/admin/topics?name=a&owner_id=99"),
            case(
                create,
                "TOPIC_EXISTS",
                &format!("/admin/topics?name={topic}&partitions=7"),
            ),
            send(
                create,
                "TOPIC_OWNED",
                "/admin/topics",
                json!({"name": owned, "owner": {"uid": "v"}}),
            ),
            case(create, "TOO_FEW_BROKERS", "/admin/topics?name=a&rf=9"),
            case(create, "VALIDATION_FAILED", "/admin/topics"),
            send(create, "BODY_TOO_LARGE", "/admin/topics", large.clone()),
            send(
                batch,
                "200",
                "/admin/topics:batch",
                json!({"topics": [{"name": made}]}),
            ),
            send(batch, "VALIDATION_FAILED", "/admin/topics:batch", json!({})),
            send(
                batch,
                "BODY_TOO_LARGE",
                "/admin/topics:batch",
                large.clone(),
            ),
            send(alter, "200", &at(&made), json!({"retention_ms": 100_000})),
            send(
                alter,
                "TOPIC_NOT_FOUND",
                &at("no-such-topic"),
                json!({"min_isr": 1}),
            ),
            send(
                alter,
                "TOPIC_OWNED",
                &format!("{}?owner_uid=v", at(owned)),
                json!({"min_isr": 1}),
            ),
            send(
                alter,
                "TOO_FEW_BROKERS",
                &at(&made),
                json!({"replication_factor": 9}),
            ),
            send(
                alter,
                "VALIDATION_FAILED",
                &at(&made),
                json!({"min_isr": 0}),
            ),
            send(alter, "BODY_TOO_LARGE", &at(&made), large.clone()),
            case(remove, "TOPIC_NOT_FOUND", &at("no-such-topic")),
            case(remove, "TOPIC_OWNED", &format!("{}?owner_uid=v", at(owned))),
            case(
                remove,
                "TOPIC_NOT_EMPTY",
                &format!("{}?if_empty=true", at(topic)),
            ),
            case(
                remove,
                "VALIDATION_FAILED",
                &format!("{}?if_empty=perhaps", at(topic)),
            ),
            send(remove, "BODY_TOO_LARGE", &at(topic), large),
            case(remove, "200", &at(&made)),
        ]
    }

    fn transacting(&self) -> Vec<Case> {
        let list = "GET /admin/transactions";
        let topic = self.topic.name.as_str();
        let abort = |expected, topic: &str, partition: u32| {
            let place = json!({"topic": topic, "partition": partition, "first_offset": 0});
            self.case(
                ABORT_HANGING,
                expected,
                "/admin/transactions/abort",
                Some(place),
            )
        };
        vec![
            self.case(list, "200", "/admin/transactions", None),
            self.case(
                list,
                "TOPIC_NOT_FOUND",
                "/admin/transactions?topic=no-such-topic",
                None,
            ),
            self.case(ABORT, "CONFLICT", "/admin/transactions/unknown/abort", None),
            abort("CONFLICT", topic, 0),
            abort("PARTITION_NOT_FOUND", topic, 999),
            abort("TOPIC_NOT_FOUND", "no-such-topic", 0),
            abort("BODY_TOO_LARGE", &"x".repeat(BODY_BYTES_MAX), 0),
        ]
    }

    fn granting(&self) -> Vec<Case> {
        let name = unique("contract");
        let at = format!("/admin/grants/{name}");
        let tenant = format!("/admin/tenants/{name}");
        let get_tenant = "GET /admin/tenants/{name}";
        let put_tenant = "PUT /admin/tenants/{name}";
        let remove_tenant = "DELETE /admin/tenants/{name}";
        let grant = json!({"service_accounts": ["a/b"], "topics": ["a"], "allow": ["read"]});
        let large = json!({"topics": ["x".repeat(BODY_BYTES_MAX)]});
        let put = "PUT /admin/grants/{name}";
        let remove = "DELETE /admin/grants/{name}";
        let keys = "PUT /admin/account-keys";
        let send = |operation, expected, rest: &str, body| {
            self.case(operation, expected, rest, Some(body))
        };
        vec![
            send(put, "200", &at, grant),
            send(
                put,
                "VALIDATION_FAILED",
                &at,
                json!({"topics": ["a"], "allow": ["read"]}),
            ),
            send(put, "BODY_TOO_LARGE", &at, large.clone()),
            self.case("POST /admin/backups", "200", "/admin/backups", None),
            send(
                "POST /admin/backups",
                "BODY_TOO_LARGE",
                "/admin/backups",
                large.clone(),
            ),
            send(
                put_tenant,
                "200",
                &tenant,
                json!({"quotas": {"partitions": 1}}),
            ),
            send(
                put_tenant,
                "CONFLICT",
                &format!("{tenant}.inner"),
                json!({}),
            ),
            send(
                put_tenant,
                "VALIDATION_FAILED",
                &tenant,
                json!({"prefix": "__"}),
            ),
            send(put_tenant, "BODY_TOO_LARGE", &tenant, large.clone()),
            self.case("GET /admin/tenants", "200", "/admin/tenants", None),
            self.case(get_tenant, "200", &tenant, None),
            send(remove_tenant, "BODY_TOO_LARGE", &tenant, large.clone()),
            self.case(remove_tenant, "200", &tenant, None),
            self.case(remove_tenant, "TENANT_NOT_FOUND", &tenant, None),
            self.case(
                get_tenant,
                "TENANT_NOT_FOUND",
                "/admin/tenants/no-such-tenant",
                None,
            ),
            self.case("GET /admin/grants", "200", "/admin/grants", None),
            send(remove, "BODY_TOO_LARGE", &at, large.clone()),
            self.case(remove, "200", &at, None),
            self.case(remove, "GRANT_NOT_FOUND", &at, None),
            send(keys, "200", "/admin/account-keys", json!({"keys": []})),
            self.case(
                "GET /admin/account-keys",
                "200",
                "/admin/account-keys",
                None,
            ),
            send(
                keys,
                "VALIDATION_FAILED",
                "/admin/account-keys",
                json!({"keys": "none"}),
            ),
            send(keys, "BODY_TOO_LARGE", "/admin/account-keys", large),
        ]
    }

    fn placing(&self) -> Vec<Case> {
        let topic = &self.pair.name;
        let single = &self.single.name;
        let follower = self.follower;
        let stranger = self.stranger;
        let owned = &self.owned.name;
        let holds = self.owned_follower;
        let free = self.owned_stranger;
        let case = |operation, expected, rest: &str| self.case(operation, expected, rest, None);
        let send = |operation, expected, rest: &str, body| {
            self.case(operation, expected, rest, Some(body))
        };
        let large = json!({"x": "x".repeat(BODY_BYTES_MAX)});
        let add = "POST /admin/topics/{name}/replicas";
        let add_on = "POST /admin/topics/{name}/replicas/{broker}";
        let drop = "DELETE /admin/topics/{name}/replicas/{broker}";
        let (reassign, cancel) = (
            "POST /admin/topics/{name}/reassign",
            "DELETE /admin/topics/{name}/reassign",
        );
        let elect = "POST /admin/topics/{name}/elect";
        let unpin = "DELETE /admin/topics/{name}/pins";
        let of = |name: &str, rest: &str| format!("/admin/topics/{name}/{rest}");
        let moves = |replicas: &[u32]| json!({"moves": [{"partition": 0, "replicas": replicas}]});
        vec![
            case(
                drop,
                "TOPIC_OWNED",
                &of(owned, &format!("replicas/{holds}?owner_uid=v")),
            ),
            case(
                add,
                "TOPIC_OWNED",
                &of(
                    owned,
                    &format!("replicas?broker_id_to_add={free}&owner_uid=v"),
                ),
            ),
            case(
                add_on,
                "TOPIC_OWNED",
                &of(owned, &format!("replicas/{free}?owner_uid=v")),
            ),
            send(
                reassign,
                "TOPIC_OWNED",
                &of(owned, "reassign?owner_uid=v"),
                moves(&[1]),
            ),
            case(cancel, "TOPIC_OWNED", &of(owned, "reassign?owner_uid=v")),
            case(elect, "TOPIC_OWNED", &of(owned, "elect?owner_uid=v")),
            case(
                drop,
                "CONFLICT",
                &of(topic, &format!("replicas/{follower}")),
            ),
            case(
                drop,
                "INVALID_REPLICAS",
                &of(topic, &format!("replicas/{stranger}")),
            ),
            case(drop, "TOPIC_NOT_FOUND", &of("no-such-topic", "replicas/1")),
            case(drop, "VALIDATION_FAILED", &of(topic, "replicas/x")),
            send(
                drop,
                "BODY_TOO_LARGE",
                &of(topic, "replicas/1"),
                large.clone(),
            ),
            case(
                add,
                "200",
                &of(topic, &format!("replicas?broker_id_to_add={stranger}")),
            ),
            case(
                add,
                "UNKNOWN_BROKER",
                &of(topic, "replicas?broker_id_to_add=99"),
            ),
            case(
                add,
                "INVALID_REPLICAS",
                &of(single, "replicas?broker_id_to_add=1"),
            ),
            case(
                add,
                "TOPIC_NOT_FOUND",
                &of("no-such-topic", "replicas?broker_id_to_add=1"),
            ),
            case(add, "VALIDATION_FAILED", &of(topic, "replicas")),
            send(
                add,
                "BODY_TOO_LARGE",
                &of(topic, "replicas?broker_id_to_add=1"),
                large.clone(),
            ),
            case(
                drop,
                "200",
                &of(single, &format!("replicas/{}", self.spare)),
            ),
            case(
                add_on,
                "200",
                &of(single, &format!("replicas/{}", self.spare)),
            ),
            case(add_on, "UNKNOWN_BROKER", &of(topic, "replicas/99")),
            case(
                add_on,
                "INVALID_REPLICAS",
                &of(topic, &format!("replicas/{follower}")),
            ),
            case(
                add_on,
                "TOPIC_NOT_FOUND",
                &of("no-such-topic", "replicas/1"),
            ),
            case(add_on, "VALIDATION_FAILED", &of(topic, "replicas/x")),
            send(
                add_on,
                "BODY_TOO_LARGE",
                &of(topic, "replicas/1"),
                large.clone(),
            ),
            send(
                reassign,
                "UNKNOWN_BROKER",
                &of(single, "reassign"),
                moves(&[1, 2, 99]),
            ),
            send(
                reassign,
                "TOPIC_NOT_FOUND",
                &of("no-such-topic", "reassign"),
                moves(&[1]),
            ),
            send(
                reassign,
                "VALIDATION_FAILED",
                &of(single, "reassign"),
                json!({}),
            ),
            send(
                reassign,
                "BODY_TOO_LARGE",
                &of(single, "reassign"),
                large.clone(),
            ),
            send(reassign, "200", &of(single, "reassign"), moves(&[3, 2, 1])),
            case(cancel, "200", &of(single, "reassign")),
            case(cancel, "TOPIC_NOT_FOUND", &of("no-such-topic", "reassign")),
            case(
                cancel,
                "VALIDATION_FAILED",
                &of(single, "reassign?timeout_ms=x"),
            ),
            send(
                cancel,
                "BODY_TOO_LARGE",
                &of(single, "reassign"),
                large.clone(),
            ),
            case(elect, "200", &of(single, "elect")),
            case(elect, "TOPIC_NOT_FOUND", &of("no-such-topic", "elect")),
            case(
                elect,
                "CONFLICT",
                &of(single, "elect?partition=0&broker_id=99"),
            ),
            case(elect, "VALIDATION_FAILED", &of(single, "elect?partition=5")),
            send(elect, "BODY_TOO_LARGE", &of(single, "elect"), large.clone()),
            case(unpin, "200", &of(single, "pins")),
            case(unpin, "TOPIC_NOT_FOUND", &of("no-such-topic", "pins")),
            case(unpin, "TOPIC_OWNED", &of(owned, "pins?owner_uid=v")),
            case(unpin, "VALIDATION_FAILED", &of(single, "pins?timeout_ms=0")),
            send(unpin, "BODY_TOO_LARGE", &of(single, "pins"), large),
        ]
    }

    fn changing_brokers(&self) -> Vec<Case> {
        let case = |operation, expected, rest: &str| self.case(operation, expected, rest, None);
        let send = |operation, expected, rest: &str, body| {
            self.case(operation, expected, rest, Some(body))
        };
        let large = json!({"x": "x".repeat(BODY_BYTES_MAX)});
        let (drain, keep) = (
            "POST /admin/brokers/{broker}/drain",
            "DELETE /admin/brokers/{broker}/drain",
        );
        let forget = "DELETE /admin/brokers/{broker}";
        let anew = "POST /admin/brokers/{broker}/found-anew";
        vec![
            case(forget, "200", "/admin/brokers/99"),
            case(forget, "CONFLICT", "/admin/brokers/1"),
            case(forget, "VALIDATION_FAILED", "/admin/brokers/x"),
            send(forget, "BODY_TOO_LARGE", "/admin/brokers/99", large.clone()),
            case("GET /admin/rebalance", "200", "/admin/rebalance"),
            case(
                "POST /admin/rebalance",
                "VALIDATION_FAILED",
                "/admin/rebalance?timeout_ms=0",
            ),
            send(
                "POST /admin/rebalance",
                "BODY_TOO_LARGE",
                "/admin/rebalance",
                large.clone(),
            ),
            case("DELETE /admin/rebalance", "200", "/admin/rebalance"),
            case(
                "DELETE /admin/rebalance",
                "VALIDATION_FAILED",
                "/admin/rebalance?timeout_ms=0",
            ),
            send(
                "DELETE /admin/rebalance",
                "BODY_TOO_LARGE",
                "/admin/rebalance",
                large.clone(),
            ),
            case(drain, "UNKNOWN_BROKER", "/admin/brokers/99/drain"),
            case(drain, "CONFLICT", "/admin/brokers/1/drain"),
            case(drain, "VALIDATION_FAILED", "/admin/brokers/x/drain"),
            send(
                drain,
                "BODY_TOO_LARGE",
                "/admin/brokers/1/drain",
                large.clone(),
            ),
            send(
                "POST /admin/brokers/{broker}/discard",
                "BODY_TOO_LARGE",
                "/admin/brokers/1/discard",
                large.clone(),
            ),
            case(keep, "200", "/admin/brokers/1/drain"),
            case(keep, "UNKNOWN_BROKER", "/admin/brokers/99/drain"),
            case(keep, "VALIDATION_FAILED", "/admin/brokers/x/drain"),
            send(
                keep,
                "BODY_TOO_LARGE",
                "/admin/brokers/1/drain",
                large.clone(),
            ),
            send(
                RECOVER,
                "CONFLICT",
                "/admin/brokers/1/recover",
                json!({"lost": [2, 3]}),
            ),
            send(
                RECOVER,
                "BODY_TOO_LARGE",
                "/admin/brokers/1/recover",
                large.clone(),
            ),
            send(
                anew,
                "CONFLICT",
                "/admin/brokers/1/found-anew",
                json!({"lost": [2, 3]}),
            ),
            send(anew, "BODY_TOO_LARGE", "/admin/brokers/1/found-anew", large),
        ]
    }

    fn looking(&self) -> Vec<Case> {
        let case = |operation, expected, rest: &str| self.case(operation, expected, rest, None);
        let mut listed = case("GET /admin/events", "200", "/admin/events?limit=3");
        listed.content = listed.content.with("accept", "application/json");
        vec![
            case("GET /admin/leader", "200", "/admin/leader"),
            case("GET /admin/isr", "200", "/admin/isr"),
            case("GET /admin/brokers", "200", "/admin/brokers"),
            case("GET /admin/overview", "200", "/admin/overview"),
            case(
                "GET /admin/brokers/{broker}/load",
                "200",
                "/admin/brokers/1/load",
            ),
            case(
                "GET /admin/brokers/{broker}/load",
                "UNKNOWN_BROKER",
                "/admin/brokers/99/load",
            ),
            case(
                "GET /admin/brokers/{broker}/load",
                "VALIDATION_FAILED",
                "/admin/brokers/x/load",
            ),
            case(
                "POST /admin/brokers/{broker}/discard",
                "200",
                "/admin/brokers/1/discard",
            ),
            case(
                "POST /admin/brokers/{broker}/discard",
                "CONFLICT",
                "/admin/brokers/99/discard",
            ),
            case(
                "GET /admin/brokers/{broker}/recover",
                "200",
                "/admin/brokers/1/recover",
            ),
            case(
                "GET /admin/brokers/{broker}/recover",
                "CONFLICT",
                "/admin/brokers/99/recover",
            ),
            case(
                "GET /admin/brokers/{broker}/found-anew",
                "200",
                "/admin/brokers/1/found-anew",
            ),
            case(
                "GET /admin/brokers/{broker}/found-anew",
                "CONFLICT",
                "/admin/brokers/99/found-anew",
            ),
            case("GET /session", "200", "/session?topic=a&to=publish"),
            case("GET /session", "VALIDATION_FAILED", "/session?to=write"),
            case("POST /session", "200", "/session"),
            case("POST /session/sqs", "UNSUPPORTED", "/session/sqs"),
            case("GET /metadata", "200", "/metadata"),
            case("GET /stats", "200", "/stats"),
            case("GET /metrics", "200", "/metrics?format=json"),
            case("GET /metrics", "VALIDATION_FAILED", "/metrics?format=xml"),
            case("GET /livez", "200", "/livez"),
            case("GET /readyz", "200", "/readyz"),
            case("GET /healthz/cluster", "200", "/healthz/cluster"),
            case("GET /openapi.json", "200", "/openapi.json"),
            case("GET /docs", "200", "/docs"),
            listed,
            case(
                "GET /admin/events",
                "VALIDATION_FAILED",
                "/admin/events?limit=0",
            ),
            case(
                "GET /admin/topics",
                "VALIDATION_FAILED",
                "/admin/topics?internal=perhaps",
            ),
        ]
    }
}

/// Checks a response against the case's expected result and against the OpenAPI description.
/// Returns the case's operation and expected result, so that the caller can record them as covered.
fn check(case: &Case, answer: &Answer, operations: &[Operation]) -> (String, String) {
    let operation = operations
        .iter()
        .find(|operation| operation.name == case.operation);
    let operation = operation.unwrap_or_else(|| panic!("{} is not described", case.operation));
    if let Ok(status) = case.expected.parse::<u16>() {
        assert_eq!(answer.status, status, "{answer}");
        let described = operation.described["responses"].get(case.expected);
        assert!(
            described.is_some(),
            "{} does not describe {status}",
            case.operation
        );
        return (operation.name.clone(), case.expected.to_owned());
    }
    assert!(answer.status >= 400, "{answer}");
    let problem = answer.problem();
    assert_eq!(problem["code"], case.expected, "{answer}");
    let code: ProblemCode = serde_json::from_value(problem["code"].clone()).unwrap();
    assert_eq!(answer.status, code.status(), "{answer}");
    assert!(
        operation.errors().contains(&(answer.status, code)),
        "{} answers {code}, and does not describe it under {}: {:?}",
        operation.name,
        answer.status,
        operation.errors()
    );
    (operation.name.clone(), case.expected.to_owned())
}

/// Checks that a test exists.
fn assert_test(file: &str, test: &str) {
    let path = Path::new(env!("CARGO_MANIFEST_DIR"))
        .parent()
        .unwrap()
        .join(file);
    let text = std::fs::read_to_string(&path).unwrap_or_else(|error| panic!("{file}: {error}"));
    assert!(
        text.contains(&format!("fn {test}(")),
        "{file} has no test {test}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn everything_described_is_shown() {
    let world = World::make().await;
    let operations = described(&world.cluster).await;
    let mut shown: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
    let cases = [
        world.copying(),
        world.mirroring(&operations),
        world.publishing(),
        world.delaying().await,
        world.reading(),
        world.looking_up().await,
        world.working(),
        world.redriving(),
        world.previewing(),
        world.controlling_jobs(),
        world.finding_and_cancelling_jobs(),
        world.grouping(),
        world.topics(),
        world.placing(),
        world.changing_brokers(),
        world.transacting(),
        world.granting(),
        world.issuing_tokens(),
        world.looking(),
    ];
    let anywhere: Vec<Case> = operations
        .iter()
        .flat_map(|operation| world.anywhere(operation))
        .collect();
    for case in cases.iter().flatten().chain(&anywhere) {
        world.hold().await;
        let (operation, what) = check(case, &ask(case).await, &operations);
        shown.entry(operation).or_default().insert(what);
    }
    let topic = &world.topic.name;
    for (operation, path) in [
        (
            "GET /topics/{topic}/stream",
            format!("/topics/{topic}/stream"),
        ),
        ("GET /stream", format!("/stream?topics={topic}*")),
    ] {
        let stream = Http::new().open(&world.url(&path), "*/*").await.unwrap();
        assert_eq!(stream.status(), 200);
        let seen = shown.entry(operation.to_owned()).or_default();
        seen.insert("200".to_owned());
    }
    let mut missing = vec![];
    for operation in &operations {
        let seen = shown.remove(&operation.name).unwrap_or_default();
        if !seen.contains("200")
            && !DONE_ELSEWHERE
                .iter()
                .any(|(name, ..)| *name == operation.name)
        {
            missing.push(format!("{}: 200", operation.name));
        }
        for (_, code) in operation.errors() {
            let elsewhere = SHOWN_ELSEWHERE.iter().any(|(of, ..)| *of == code);
            let own = SHOWN_ELSEWHERE_OF
                .iter()
                .any(|(name, of, ..)| (*name, *of) == (operation.name.as_str(), code));
            if !seen.contains(code.as_str()) && !elsewhere && !own {
                missing.push(format!("{}: {code}", operation.name));
            }
        }
    }
    assert!(
        missing.is_empty(),
        "described, and shown by no test:\n  {}",
        missing.join("\n  ")
    );
    DONE_ELSEWHERE
        .iter()
        .for_each(|(_, file, test)| assert_test(file, test));
    SHOWN_ELSEWHERE
        .iter()
        .for_each(|(_, file, test)| assert_test(file, test));
    SHOWN_ELSEWHERE_OF
        .iter()
        .for_each(|(_, _, file, test)| assert_test(file, test));
}

#[test]
fn the_limits_that_are_documented_are_those_of_the_brokers() {
    let path = Path::new(env!("CARGO_MANIFEST_DIR"))
        .parent()
        .unwrap()
        .join("docs/reference/limits.md");
    let text = std::fs::read_to_string(path).unwrap();
    let table = text
        .split("## Limits of requests")
        .nth(1)
        .unwrap()
        .split("## ")
        .next()
        .unwrap();
    let numbers = [
        BODY_BYTES_MAX,
        RECORD_BYTES_MAX,
        limits::BATCH_RECORDS_MAX,
        limits::BATCH_BYTES_MAX,
        limits::LARGE_RECORD_BYTES_MAX,
        limits::DELAY_LARGE_BATCH_BYTES_MAX,
        limits::POLL_BYTES_MAX,
        limits::JSON_DEPTH_MAX,
        limits::LOOKUP_KEY_BYTES_MAX,
        limits::INFLIGHT_BYTES_MAX,
        limits::STREAMS_DEFAULT,
        limits::SELECTED_PARTITIONS_MAX,
        limits::EVENT_STREAMS_MAX,
        limits::TOPIC_NAME_BYTES_MAX,
        limits::GROUP_NAME_BYTES_MAX,
    ];
    let numbers = numbers
        .into_iter()
        .map(|number| u64::try_from(number).unwrap());
    let more = [
        limits::POLL_RECORDS_MAX.into(),
        limits::POLL_TIMEOUT_MS_MAX,
        limits::REQUEST_TIMEOUT_MS_MAX,
        limits::PARTITIONS_MAX.into(),
        limits::REPLICATION_FACTOR_MAX.into(),
        limits::GROUP_SESSION_MS,
        limits::BODY_TIMEOUT_MS / 1_000,
    ];
    let known: Vec<&str> = table
        .split(|c: char| !c.is_ascii_digit() && c != ',')
        .collect();
    for number in numbers.chain(more) {
        let digits = number.to_string();
        let grouped: Vec<&str> = digits
            .as_bytes()
            .rchunks(3)
            .rev()
            .map(|part| std::str::from_utf8(part).unwrap())
            .collect();
        let written = grouped.join(",");
        assert!(
            known.iter().any(|known| known.trim_matches(',') == written),
            "{written} is not in the table of limits"
        );
    }
}

/// Returns a valid body for the operation.
fn good_body(operation: &Operation) -> Content {
    match (operation.method.as_str(), operation.path.rsplit('/').next()) {
        ("GET", _) => Content::default(),
        _ if operation.name == ABORT_HANGING => {
            Content::json(r#"{"topic":"t","partition":0,"first_offset":0}"#)
        }
        _ if operation.name == "POST /mirror/import" => {
            Content::of("application/octet-stream", *b"\x02\0\0\0[]")
        }
        (_, Some("mirrors" | "state")) => Content::json(r#"{"changes":[]}"#),
        (_, Some("export")) => Content::json(r#"{"positions":[]}"#),
        (_, Some("settle")) => Content::json(r#"{"topics":[]}"#),
        ("PATCH", Some("{group}")) => Content::json(r#"{"topic":"t"}"#),
        (_, Some("retry")) => Content::json(r#"{"topic":"t"}"#),
        (_, Some("take")) => Content::json(r#"{"topic":"t","group_id":"g"}"#),
        (_, Some("ack")) => Content::json(r#"{"topic":"t","group_id":"g","done":["0:0:1"]}"#),
        ("PATCH", _) => Content::json(r#"{"min_isr":1}"#),
        (_, Some("reassign")) => Content::json(r#"{"moves":[{"partition":0,"replicas":[1]}]}"#),
        (_, Some("reset")) => Content::json(r#"{"topic":"t","to":0}"#),
        (_, Some("redrive")) => Content::json(r#"{"topic":"t"}"#),
        (_, Some("discard")) => Content::json(r#"{"topic":"t","dead_letters":[]}"#),
        (_, Some("cancel")) => {
            Content::json(r#"{"topic":"t","jobs":[{"partition":0,"offset":0}]}"#)
        }
        (_, Some("tokens")) => Content::json(r#"{"subject":"s","keys":["k"]}"#),
        (_, Some("preview")) => Content::json(r#"{"purge":{"topic":"t"}}"#),
        (_, Some("confirm")) => {
            Content::json(r#"{"proposal":{"purge":{"topic":"t"}},"at_ms":0,"topics":[]}"#)
        }
        (_, Some("purge")) => Content::json(r#"{"before_offset":0}"#),
        ("PUT", Some("account-keys")) => Content::json(r#"{"keys":[]}"#),
        ("PUT", _) if operation.path.contains("/admin/tenants/") => Content::json("{}"),
        ("PUT", _) => Content::json(
            r#"{"tokens":[],"service_accounts":["a/b"],"topics":["t"],"allow":["read"]}"#,
        ),
        ("POST", Some("topics")) => Content::json(r#"{"name":"t"}"#),
        (_, Some("topics:batch")) => Content::json(r#"{"topics":[{"name":"t"}]}"#),
        (_, Some("publish")) => Content::json(r#"{"value":1}"#),
        (_, Some("commit")) => Content::json(r#"{"topic":"t","offset":0}"#),
        (_, Some("subscribe" | "unsubscribe")) => {
            Content::json(r#"{"topic":"t","group_id":"g","consumer_id":"c"}"#)
        }
        _ => Content::default(),
    }
}

/// Returns values of a parameter that must be rejected.
fn refused_values(schema: &Value) -> Vec<String> {
    let kind = schema["type"].as_str().unwrap_or_default();
    match kind {
        "integer" => {
            let bound = |name: &str| {
                schema[name]
                    .to_string()
                    .split('.')
                    .next()
                    .and_then(|whole| whole.parse::<i64>().ok())
            };
            let mut values = vec![
                "x".to_owned(),
                "1.5".to_owned(),
                "18446744073709551616".to_owned(),
            ];
            values.extend(bound("minimum").map(|least| (least - 1).to_string()));
            values.extend(bound("maximum").map(|most| (most + 1).to_string()));
            values
        }
        "boolean" => vec!["perhaps".to_owned()],
        _ => vec![],
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn every_bound_of_a_parameter_is_kept_and_named() {
    let cluster = CLUSTER.get().await;
    let topic = Topic::create(&cluster, 1, "bounds", "rf=3").await;
    let mut tried = 0;
    for operation in described(&cluster).await {
        let path = operation.path_for(&topic.name, "g");
        for parameter in operation
            .parameters()
            .filter(|parameter| parameter["in"] == "query")
        {
            let name = parameter["name"].as_str().unwrap();
            let schema = &parameter["schema"];
            for value in refused_values(schema) {
                let mut query = format!("{name}={value}");
                for (needed, given) in [
                    ("topic", topic.name.as_str()),
                    ("name", topic.name.as_str()),
                ] {
                    let needs = operation
                        .parameters()
                        .any(|parameter| parameter["name"] == needed && parameter["in"] == "query");
                    if needs && name != needed {
                        query.push_str(&format!("&{needed}={given}"));
                    }
                }
                let url = format!("{}{path}?{query}", cluster.url(tried % 3 + 1));
                let answer = Http::new()
                    .send(&operation.method, &url, good_body(&operation))
                    .await
                    .unwrap();
                let problem = answer.expect_problem(422, "VALIDATION_FAILED");
                assert!(
                    problem["detail"]
                        .to_string()
                        .contains(&format!("\"{name}\"")),
                    "{} names no {name}: {problem}",
                    operation.name
                );
                tried += 1;
            }
        }
    }
    assert!(tried > 100, "{tried}");
}

#[tokio::test(flavor = "multi_thread")]
async fn answers_say_who_gave_them_to_which_request_on_every_route() {
    let cluster = CLUSTER.get().await;
    for operation in described(&cluster).await {
        for prefix in ["", "/v1"] {
            let path = operation.path.replace(['{', '}'], "");
            let url = format!("{}{prefix}{path}", cluster.url(2));
            let content = Content::default()
                .with("X-Request-Id", "contract-1")
                .with("accept", "application/json");
            let answer = Http::new()
                .send(&operation.method, &url, content)
                .await
                .unwrap();
            assert_eq!(answer.header("x-request-id"), "contract-1", "{answer}");
            assert!(!answer.header("x-pubsub-broker").is_empty(), "{answer}");
            if answer.status >= 400 {
                answer.problem();
            }
        }
        let url = format!(
            "{}{}",
            cluster.url(1),
            operation.path.replace(['{', '}'], "")
        );
        for method in ["TRACE", "OPTIONS"] {
            let answer = Http::new()
                .send(method, &url, Content::default())
                .await
                .unwrap();
            assert!(
                answer.header("allow").contains(&operation.method),
                "{answer} {:?}",
                answer.headers
            );
            answer.expect_problem(405, "METHOD_NOT_ALLOWED");
        }
        if operation.method != "GET" {
            continue;
        }
        let head = Http::new()
            .send("HEAD", &url, Content::default())
            .await
            .unwrap();
        let get = Http::new().open(&url, "*/*").await.unwrap();
        assert_eq!(
            (head.status, head.body.len()),
            (get.status().as_u16(), 0),
            "{head}"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_broker_without_a_cluster_refuses_everything_for_certain() {
    let operations = described(&*CLUSTER.get().await).await;
    let lonely = Cluster::start(Settings {
        brokers: 1,
        ..Settings::default()
    });
    let http = Http::new();
    eventually("it listens", Duration::from_secs(20), async || {
        http.get(&format!("{}/livez", lonely.url(1)))
            .await
            .map(drop)
    })
    .await;
    // Select the operations that must fail while the broker has not joined a cluster. Leave out the
    // two recovery operations, because they are designed to work on a broker that cannot join its
    // cluster. SQS credentials need the cluster only if authentication is on.
    let needs_one = |operation: &&Operation| {
        operation
            .errors()
            .contains(&(503, ProblemCode::Unavailable))
            && !operation.path.ends_with("/found-anew")
            && !operation.path.ends_with("/recover")
            && operation.path != "/session/sqs"
    };
    let asked = operations.iter().filter(needs_one);
    let answers = join_all(asked.map(async |operation| {
        let path = operation.path_for("t", "g");
        let values = [
            ("topic", "t"),
            ("name", "t"),
            ("broker_id_to_add", "1"),
            ("timeout_ms", "800"),
        ];
        let takes = |(name, _): &&(&str, &str)| {
            let named =
                |parameter: &Value| parameter["name"] == *name && parameter["in"] == "query";
            operation.parameters().any(named)
        };
        let given: Vec<_> = values
            .iter()
            .filter(takes)
            .map(|(name, value)| format!("{name}={value}"))
            .chain((path == "/stream").then(|| "topics=t".to_owned()))
            .collect();
        let url = format!("{}{path}?{}", lonely.url(1), given.join("&"));
        let content = good_body(operation);
        (
            operation,
            http.send(
                &operation.method,
                &url,
                content.with("accept", "application/json"),
            )
            .await
            .unwrap(),
        )
    }))
    .await;
    assert!(answers.len() > 20, "{}", answers.len());
    for (operation, answer) in answers {
        assert!(!answer.header("retry-after").is_empty(), "{answer}");
        let problem = answer.expect_problem(503, "UNAVAILABLE");
        assert_eq!(problem["ambiguous"], false, "{}: {problem}", operation.name);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn publishes_are_refused_for_certain_without_replicas_or_room() {
    let cluster = std::sync::Arc::new(Cluster::ready(Settings::default()).await);
    let topic = Topic::create(&cluster, 1, "starved", "rf=3&min_isr=3&wait=ready").await;
    topic.publish(1, "all are there").await;
    let leader = topic.leader().await;
    cluster.kill9(cluster.others(leader)[0]);
    // Retry until the publish is rejected. The leader rejects publishes only after it has learned
    // that the follower failed. Until then, a publish times out with an unknown outcome.
    let refused = eventually("the leader knows", Duration::from_secs(30), async || {
        let answer = topic
            .post(leader, "?timeout_ms=1000", Content::json(r#"{"value":1}"#))
            .await?;
        if answer.status == 503 {
            Ok(answer)
        } else {
            bail!("{answer}")
        }
    })
    .await;
    assert_eq!(refused.header("retry-after"), "1", "{refused}");
    let problem = refused.expect_problem(503, "NOT_ENOUGH_REPLICAS");
    assert_eq!(problem["ambiguous"], false);
    let all_of_it = (
        "PUBSUB_MIN_FREE_BYTES".to_owned(),
        (1_u64 << 60).to_string(),
    );
    let settings = Settings {
        brokers: 1,
        voters: vec![1],
        environment: vec![all_of_it],
        ..Settings::default()
    };
    let full = std::sync::Arc::new(Cluster::ready(settings).await);
    let topic = Topic::create(&full, 1, "full", "rf=1").await;
    let problem = topic
        .post(1, "", Content::json(r#"{"value":1}"#))
        .await
        .unwrap()
        .expect_problem(507, "STORAGE_FULL");
    assert_eq!(problem["ambiguous"], false);
}
