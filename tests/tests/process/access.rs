//! Authentication and authorization on every route, and checks that a rejected request has no
//! effect.

mod audit;
mod autoscaling;
mod end_users;
mod forwarding;
mod groups;
mod login;
mod redrive;
mod retention;
mod selected_polls;
mod selectors;
mod streams;

use pubsub_client::Client;
use pubsub_client::peer_auth::PeerSecret;
use pubsub_client::record::NewRecord;
use pubsub_client::ticket;
use pubsub_core::access::Subject;
use pubsub_tests::cluster::await_condition::eventually;
use pubsub_tests::cluster::shared::{Shared, alone};
use pubsub_tests::cluster::topic::Topic;
use pubsub_tests::cluster::{Cluster, SECRET, Settings};
use pubsub_tests::http::{Answer, Content, Http};
use serde_json::{Value, json};
use sha2::{Digest, Sha256};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

static CLUSTER: Shared = Shared::new(settings);

fn settings() -> Settings {
    let environment = [("PUBSUB_AUTH", "on"), ("PUBSUB_ADMINS", "ops/*")];
    let environment = environment
        .map(|(name, value)| (name.to_owned(), value.to_owned()))
        .into();
    Settings {
        environment,
        kafka: true,
        ..Settings::default()
    }
}

fn secret(text: &str) -> PeerSecret {
    PeerSecret::new(text).unwrap()
}

/// Returns a ticket for `subject`. A ticket is a bearer token that is signed with the cluster's
/// secret.
fn ticket_of(subject: Subject) -> String {
    ticket::issue(&secret(SECRET), subject, Duration::from_secs(600))
}

fn account(name: &str) -> String {
    ticket_of(Subject::ServiceAccount(name.to_owned()))
}

fn administrator() -> String {
    ticket_of(Subject::Administrator)
}

async fn ask(
    cluster: &Cluster,
    token: Option<&str>,
    operation: &str,
    body: Option<&Value>,
) -> Answer {
    // Derive the broker from the length of the operation. This spreads the requests over all
    // brokers, so that most requests have to be forwarded.
    ask_at(
        cluster,
        u32::try_from(operation.len() % 3).unwrap() + 1,
        token,
        operation,
        body,
    )
    .await
}

async fn ask_at(
    cluster: &Cluster,
    via: u32,
    token: Option<&str>,
    operation: &str,
    body: Option<&Value>,
) -> Answer {
    let (method, path) = operation.split_once(' ').unwrap();
    let content = body.map_or_else(Content::default, |body| Content::json(body.to_string()));
    let content = token.into_iter().fold(content, |content, token| {
        content.with("Authorization", &format!("Bearer {token}"))
    });
    let content = content.with("Accept", "application/json");
    Http::new()
        .send(method, &format!("{}{path}", cluster.url(via)), content)
        .await
        .unwrap()
}

async fn grant(cluster: &Cluster, name: &str, grant: &Value) {
    let made = ask(
        cluster,
        Some(&administrator()),
        &format!("PUT /admin/grants/{name}"),
        Some(grant),
    )
    .await;
    made.expect(200);
}

/// Sends a request as an administrator, and returns the body of its successful response.
async fn root_json(cluster: &Cluster, operation: &str, body: Option<&Value>) -> Value {
    ask(cluster, Some(&administrator()), operation, body)
        .await
        .expect(200)
}

async fn create(cluster: &Cluster, topic: &str) {
    root_json(
        cluster,
        "POST /admin/topics?wait=ready",
        Some(&json!({"name": topic, "rf": 3})),
    )
    .await;
}

/// Creates a grant for the service account `shop/{name}`, and waits until every broker knows the
/// grant. Returns a token for that account.
async fn granted(cluster: &Cluster, name: &str, mut rights: Value) -> String {
    rights["service_accounts"] = json!([format!("shop/{name}")]);
    grant(cluster, name, &rights).await;
    let token = account(&format!("shop/{name}"));
    for id in cluster.ids() {
        eventually(
            "every broker knows the grant",
            Duration::from_secs(10),
            async || {
                let session = ask_at(cluster, id, Some(&token), "GET /session", None).await;
                anyhow::ensure!(session.json()["grants"] == json!([name]), "{session}");
                Ok(())
            },
        )
        .await;
    }
    token
}

/// The access that an operation requires, or `None` if only administrators may use the operation.
/// The first string lists the required permissions, joined with `+`. The second string is `*` if
/// the permissions are required on all topics, and is empty otherwise.
type Needed = Option<(&'static str, &'static str)>;

/// Returns every operation with a sample request and its required permission on topic `kept` and
/// group `readers`.
fn operations() -> Vec<Operation> {
    let own = json!({"topic": "kept", "group_id": "readers", "consumer_id": "c"});
    let commit = json!({"topic": "kept", "group_id": "readers", "consumer_id": "c", "offset": -1});
    let publish = Some(("publish", ""));
    let read = Some(("read", ""));
    let manage = Some(("manage", ""));
    let all = Some(("read", "*"));
    [
        (
            "POST /topics/{topic}/publish",
            "POST /topics/kept/publish",
            Some(json!({"value": 1})),
            publish,
        ),
        (
            "GET /topics/{topic}/delayed",
            "GET /topics/kept/delayed",
            None,
            read,
        ),
        (
            "DELETE /topics/{topic}/delayed/{id}",
            "DELETE /topics/kept/delayed/none",
            None,
            publish,
        ),
        (
            "DELETE /topics/{topic}/delayed",
            "DELETE /topics/kept/delayed",
            None,
            manage,
        ),
        (
            "GET /topics/{topic}/records",
            "GET /topics/kept/records",
            None,
            read,
        ),
        ("GET /stream", "HEAD /stream?topics=kept", None, read),
        (
            "POST /topics/{topic}/tokens",
            "POST /topics/kept/tokens",
            Some(json!({"subject": "ann", "keys": ["ann"]})),
            read,
        ),
        (
            "GET /topics/{topic}/keys/{key}",
            "GET /topics/kept/keys/k",
            None,
            read,
        ),
        (
            "GET /topics/{topic}/stream",
            "HEAD /topics/kept/stream",
            None,
            read,
        ),
        (
            "GET /poll",
            "GET /poll?topic=kept&group_id=readers&consumer_id=c&timeout_ms=0",
            None,
            read,
        ),
        (
            "POST /subscribe",
            "POST /subscribe",
            Some(own.clone()),
            read,
        ),
        ("POST /commit", "POST /commit", Some(commit), read),
        ("POST /unsubscribe", "POST /unsubscribe", Some(own), read),
        ("GET /replicas/{topic}", "GET /replicas/kept", None, read),
        ("GET /groups/{group}", "GET /groups/readers", None, read),
        (
            "POST /groups/{group}/reset",
            "POST /groups/readers/reset",
            Some(json!({"topic": "kept", "to": 0})),
            manage,
        ),
        (
            "DELETE /groups/{group}",
            "DELETE /groups/readers",
            None,
            manage,
        ),
        (
            "GET /admin/topics/{name}",
            "GET /admin/topics/kept",
            None,
            read,
        ),
        (
            "POST /admin/topics",
            "POST /admin/topics",
            Some(json!({"name": "kept"})),
            manage,
        ),
        (
            "PATCH /admin/topics/{name}",
            "PATCH /admin/topics/kept",
            Some(json!({"retention_ms": 1})),
            manage,
        ),
        (
            "POST /admin/topics/{name}/replicas",
            "POST /admin/topics/kept/replicas?broker_id_to_add=9",
            None,
            manage,
        ),
        (
            "POST /admin/topics/{name}/replicas/{broker}",
            "POST /admin/topics/kept/replicas/9",
            None,
            manage,
        ),
        (
            "DELETE /admin/topics/{name}/replicas/{broker}",
            "DELETE /admin/topics/kept/replicas/9",
            None,
            manage,
        ),
        (
            "POST /admin/topics/{name}/reassign",
            "POST /admin/topics/kept/reassign",
            Some(json!({"moves": []})),
            manage,
        ),
        (
            "DELETE /admin/topics/{name}/reassign",
            "DELETE /admin/topics/kept/reassign",
            None,
            manage,
        ),
        (
            "DELETE /admin/topics/{name}/pins",
            "DELETE /admin/topics/kept/pins",
            None,
            manage,
        ),
        (
            "POST /admin/topics/{name}/elect",
            "POST /admin/topics/kept/elect",
            None,
            manage,
        ),
        (
            "DELETE /admin/topics/{name}",
            "DELETE /admin/topics/kept",
            None,
            manage,
        ),
        ("GET /admin/rebalance", "GET /admin/rebalance", None, all),
        ("GET /admin/overview", "GET /admin/overview", None, all),
        ("GET /admin/events", "GET /admin/events?limit=1", None, all),
        (
            "GET /admin/brokers/{broker}/load",
            "GET /admin/brokers/1/load",
            None,
            all,
        ),
        ("GET /stats", "GET /stats", None, all),
        ("GET /metrics", "GET /metrics", None, all),
        ("GET /healthz/cluster", "GET /healthz/cluster", None, all),
        (
            "GET /admin/tenants/{name}",
            "GET /admin/tenants/none",
            None,
            all,
        ),
    ]
    .into_iter()
    .chain(of_administrators())
    .collect()
}

/// The operations that only administrators may use.
fn of_administrators() -> Vec<Operation> {
    let lost = || Some(json!({"lost": []}));
    vec![
        ("POST /admin/backups", "POST /admin/backups", None, None),
        ("POST /admin/mirrors", "POST /admin/mirrors", None, None),
        ("POST /mirror/import", "POST /mirror/import", None, None),
        ("POST /mirror/settle", "POST /mirror/settle", None, None),
        ("POST /mirror/state", "POST /mirror/state", None, None),
        (
            "PUT /admin/tenants/{name}",
            "PUT /admin/tenants/none",
            Some(json!({"prefix": "_"})),
            None,
        ),
        (
            "DELETE /admin/tenants/{name}",
            "DELETE /admin/tenants/none",
            None,
            None,
        ),
        ("GET /admin/grants", "GET /admin/grants", None, None),
        (
            "PUT /admin/grants/{name}",
            "PUT /admin/grants/mine",
            Some(json!({})),
            None,
        ),
        (
            "DELETE /admin/grants/{name}",
            "DELETE /admin/grants/mine",
            None,
            None,
        ),
        (
            "GET /admin/account-keys",
            "GET /admin/account-keys",
            None,
            None,
        ),
        (
            "PUT /admin/account-keys",
            "PUT /admin/account-keys",
            Some(json!({})),
            None,
        ),
        (
            "POST /admin/rebalance",
            "POST /admin/rebalance?timeout_ms=0",
            None,
            None,
        ),
        (
            "DELETE /admin/rebalance",
            "DELETE /admin/rebalance",
            None,
            None,
        ),
        (
            "DELETE /admin/brokers/{broker}",
            "DELETE /admin/brokers/9",
            None,
            None,
        ),
        (
            "POST /admin/brokers/{broker}/drain",
            "POST /admin/brokers/9/drain",
            None,
            None,
        ),
        (
            "DELETE /admin/brokers/{broker}/drain",
            "DELETE /admin/brokers/9/drain",
            None,
            None,
        ),
        (
            "POST /admin/brokers/{broker}/discard",
            "POST /admin/brokers/1/discard",
            None,
            None,
        ),
        (
            "GET /admin/brokers/{broker}/recover",
            "GET /admin/brokers/1/recover",
            None,
            None,
        ),
        (
            "POST /admin/brokers/{broker}/recover",
            "POST /admin/brokers/1/recover",
            lost(),
            None,
        ),
        (
            "GET /admin/brokers/{broker}/found-anew",
            "GET /admin/brokers/1/found-anew",
            None,
            None,
        ),
        (
            "POST /admin/brokers/{broker}/found-anew",
            "POST /admin/brokers/1/found-anew",
            lost(),
            None,
        ),
    ]
}

/// Returns the work queue operations to test.
fn of_workers() -> Vec<Operation> {
    let read = Some(("read", ""));
    let manage = Some(("manage", ""));
    vec![
        (
            "POST /take",
            "POST /take",
            Some(json!({"topic": "kept", "group_id": "readers", "timeout_ms": 0})),
            read,
        ),
        (
            "POST /ack",
            "POST /ack",
            Some(json!({"topic": "kept", "group_id": "readers", "done": ["0:0:1"]})),
            read,
        ),
        (
            "GET /groups/{group}/dead-letters",
            "GET /groups/readers/dead-letters?topic=kept",
            None,
            read,
        ),
        (
            "POST /groups/{group}/redrive",
            "POST /groups/readers/redrive",
            Some(json!({"topic": "kept"})),
            Some(("publish+read", "")),
        ),
        (
            "POST /groups/{group}/discard",
            "POST /groups/readers/discard",
            Some(json!({"topic": "kept", "dead_letters": []})),
            Some(("manage+read", "")),
        ),
        (
            "POST /admin/topics/{name}/purge",
            "POST /admin/topics/kept/purge",
            Some(json!({})),
            manage,
        ),
        (
            "PATCH /groups/{group}",
            "PATCH /groups/readers",
            Some(json!({"topic": "kept"})),
            manage,
        ),
        (
            "GET /groups/{group}/jobs",
            "GET /groups/readers/jobs?topic=kept",
            None,
            read,
        ),
        (
            "GET /groups/{group}/jobs/{partition}/{offset}",
            "GET /groups/readers/jobs/0/0?topic=kept",
            None,
            read,
        ),
        (
            "POST /groups/{group}/cancel",
            "POST /groups/readers/cancel",
            Some(json!({"topic": "kept", "jobs": [{"partition": 0, "offset": 0}]})),
            manage,
        ),
        (
            "POST /groups/{group}/retry",
            "POST /groups/readers/retry",
            Some(json!({"topic": "kept"})),
            manage,
        ),
        (
            "GET /groups/{group}/lag",
            "GET /groups/readers/lag?topic=kept",
            None,
            read,
        ),
    ]
}

/// Returns the backup operations to test.
fn of_backups() -> Vec<Operation> {
    let import = Some(("manage+publish", ""));
    let progress = Some(("manage+publish+read", ""));
    vec![
        (
            "GET /topics/{topic}/export/transactions",
            "GET /topics/kept/export/transactions",
            None,
            Some(("read", "")),
        ),
        (
            "GET /topics/{topic}/export",
            "GET /topics/kept/export",
            None,
            Some(("read", "")),
        ),
        (
            "POST /mirror/export",
            "POST /mirror/export",
            Some(json!({"positions": [{"topic": "kept", "partition": 0, "from": 0}]})),
            Some(("read", "")),
        ),
        (
            "POST /topics/{topic}/import",
            "POST /topics/kept/import",
            None,
            import,
        ),
        (
            "POST /topics/{topic}/import/delayed",
            "POST /topics/kept/import/delayed",
            None,
            import,
        ),
        (
            "POST /topics/{topic}/import/progress",
            "POST /topics/kept/import/progress",
            None,
            progress,
        ),
    ]
}

/// The routes that need no token. The routes in `KNOWN`, below, accept any authenticated principal
/// and return only the data that the principal may see.
const OPEN: &[&str] = &[
    "GET /livez",
    "GET /readyz",
    "GET /docs",
    "GET /openapi.json",
];
const KNOWN: &[&str] = &[
    "GET /session",
    "POST /session",
    "POST /session/sqs",
    "GET /admin/leader",
    "GET /admin/brokers",
    "GET /groups",
    "GET /export/progress",
    "GET /export/delayed",
    "GET /admin/mirrors",
    "GET /metadata",
    "GET /admin/isr",
    "GET /admin/topics",
    "GET /admin/tenants",
    "GET /admin/transactions",
    "POST /admin/topics:batch",
];
/// Operations that are not tested here, because they need an open transaction, or the permissions of
/// another operation. The authorization matrix tests them.
const IN_MATRIX: &[&str] = &[
    "POST /admin/preview",
    "POST /admin/confirm",
    "POST /admin/transactions/{transactional_id}/abort",
    "POST /admin/transactions/abort",
];

type Operation = (&'static str, &'static str, Option<Value>, Needed);

async fn strangers_are_refused(cluster: &Cluster, operations: &[Operation]) {
    let foreign = ticket::issue(
        &secret("the secret of another cluster"),
        Subject::Administrator,
        Duration::from_secs(60),
    );
    let over = ticket::issue(&secret(SECRET), Subject::Administrator, Duration::ZERO);
    let strangers = [
        None,
        Some("pst_never-made"),
        Some("a.b.c"),
        Some(foreign.as_str()),
        Some(over.as_str()),
    ];
    for operation in OPEN {
        assert_eq!(
            ask(cluster, None, operation, None).await.status,
            200,
            "{operation}"
        );
    }
    for (operation, body) in KNOWN
        .iter()
        .map(|operation| (*operation, None))
        .chain(operations.iter().map(|it| (it.1, it.2.as_ref())))
    {
        for token in strangers {
            let refused = ask(cluster, token, operation, body).await;
            assert_eq!(
                refused.status,
                401,
                "{operation} with {token:?}: {}",
                refused.text()
            );
            assert!(
                refused.header("www-authenticate").starts_with("Bearer"),
                "{operation}"
            );
        }
    }
}

async fn those_with_other_rights_are_refused(cluster: &Cluster, operations: &[Operation]) {
    let nobody = account("shop/nobody");
    let all_but = account("shop/all-but");
    for (name, operation, body, needed) in operations {
        let refused = ask(cluster, Some(&nobody), operation, body.as_ref()).await;
        assert_eq!(refused.status, 403, "{operation}: {}", refused.text());
        // Grant every permission except the required one, on all topics and groups. The request
        // must still be rejected.
        let others: Vec<_> = ["publish", "read", "manage"]
            .into_iter()
            .filter(|action| needed.is_none_or(|(needs, _)| !needs.starts_with(*action)))
            .collect();
        let elsewhere = json!({"service_accounts": ["shop/all-but"], "topics": ["*"], "groups": ["*"], "allow": others});
        grant(cluster, "all-but", &elsewhere).await;
        // Skip the two operations that describe a topic, because any permission on the topic allows
        // them.
        if !["GET /replicas/{topic}", "GET /admin/topics/{name}"].contains(name) {
            let refused = async || {
                let refused = ask(cluster, Some(&all_but), operation, body.as_ref()).await;
                anyhow::ensure!(
                    refused.status == 403,
                    "{operation} with {others:?}: {}",
                    refused.text()
                );
                Ok(())
            };
            eventually(
                "every broker knows the grant",
                Duration::from_secs(5),
                refused,
            )
            .await;
        }
    }
}

async fn those_who_may_are_served(cluster: &Cluster, operations: &[Operation]) {
    for (name, operation, body, needed) in operations {
        let topics = if needed.is_some_and(|(_, topics)| topics == "*") {
            "*"
        } else {
            "kept"
        };
        let allow: Vec<_> = needed
            .iter()
            .flat_map(|(actions, _)| actions.split('+'))
            .collect();
        let token = match allow.is_empty() {
            true => account("ops/anybody"),
            false => {
                let just = json!({"service_accounts": ["shop/just"], "topics": [topics], "groups": ["readers"], "allow": allow});
                grant(cluster, "just", &just).await;
                account("shop/just")
            }
        };
        let done = async || {
            let answer = ask(cluster, Some(&token), operation, body.as_ref()).await;
            anyhow::ensure!(
                ![401, 403].contains(&answer.status),
                "{name}: {}",
                answer.text()
            );
            Ok(())
        };
        eventually(&format!("{name} is done"), Duration::from_secs(5), done).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn every_operation_is_done_for_those_who_may_and_for_nobody_else() {
    let cluster = CLUSTER.get().await;
    let root = administrator();
    let made = ask(
        &cluster,
        Some(&root),
        "POST /admin/topics?wait=ready",
        Some(&json!({"name": "kept", "rf": 3})),
    )
    .await;
    made.expect(200);
    ask(
        &cluster,
        Some(&root),
        "POST /topics/kept/publish",
        Some(&json!({"value": "first"})),
    )
    .await
    .expect(200);
    let document = Http::new()
        .get(&format!("{}/openapi.json", cluster.url(1)))
        .await
        .unwrap()
        .expect(200);
    let described = document["paths"]
        .as_object()
        .unwrap()
        .iter()
        .flat_map(|(path, methods)| {
            let methods = methods.as_object().unwrap().keys();
            methods.map(move |method| format!("{} {path}", method.to_uppercase()))
        });
    let operations = [of_backups(), operations(), of_workers()].concat();
    for operation in described {
        let listed = operations.iter().any(|(name, ..)| *name == operation);
        assert!(
            listed || [OPEN, KNOWN, IN_MATRIX].concat().contains(&&*operation),
            "{operation} is in no list"
        );
    }
    strangers_are_refused(&cluster, &operations).await;
    those_with_other_rights_are_refused(&cluster, &operations).await;
    // The rejected requests had no effect: the topic is unchanged, with its one record.
    let kept = ask(
        &cluster,
        Some(&root),
        "GET /admin/topics/kept?ends=true",
        None,
    )
    .await
    .expect(200);
    assert_eq!(
        (
            &kept["config"].get("retention_ms"),
            &kept["partitions"][0]["high_watermark"]
        ),
        (&None, &json!(1))
    );
    those_who_may_are_served(&cluster, &operations).await;
    // The audit log must name the principal and its address, but must never contain a credential.
    for id in cluster.ids() {
        let log = cluster.whole_log(id);
        assert!(
            log.contains("audit principal=") && log.contains("from=127.0.0.1"),
            "{log}"
        );
        for secret in ["never-made", ticket::TICKET_PREFIX, SECRET] {
            assert!(!log.contains(secret), "broker {id} logged {secret}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn lists_show_what_one_may_see_and_the_mark_of_brokers_opens_nothing() {
    let cluster = CLUSTER.get().await;
    let root = administrator();
    for name in ["seen.a", "seen.b", "hidden"] {
        ask(
            &cluster,
            Some(&root),
            "POST /admin/topics",
            Some(&json!({"name": name, "rf": 1})),
        )
        .await
        .expect(200);
    }
    let sees =
        json!({"service_accounts": ["shop/sees"], "topics": ["seen.*"], "allow": ["publish"]});
    grant(&cluster, "sees", &sees).await;
    let token = account("shop/sees");
    let lists = async || {
        let listed = ask(&cluster, Some(&token), "GET /admin/topics", None)
            .await
            .expect(200);
        let names: Vec<_> = listed["topics"]
            .as_array()
            .unwrap()
            .iter()
            .map(|topic| topic["name"].clone())
            .collect();
        anyhow::ensure!(names == ["seen.a", "seen.b"], "{names:?}");
        for path in ["GET /metadata", "GET /admin/isr"] {
            let text = ask(&cluster, Some(&token), path, None).await.text();
            anyhow::ensure!(
                text.contains("seen.b") && !text.contains("hidden"),
                "{path}: {text}"
            );
        }
        Ok(())
    };
    eventually("lists are short", Duration::from_secs(5), lists).await;
    let why = ask(
        &cluster,
        Some(&token),
        "GET /session?topic=hidden&to=publish",
        None,
    )
    .await
    .expect(200);
    assert_eq!(
        (&why["allowed"], &why["grants"]),
        (&json!(false), &json!(["sees"]))
    );
    assert!(
        why["because"].as_str().unwrap().contains("topics [hidden]"),
        "{why}"
    );
    let marked = Content::json(r#"{"value":1}"#).with("X-Pubsub-Forwarded", "1");
    let url = format!("{}/topics/hidden/publish", cluster.url(1));
    Http::new()
        .send("POST", &url, marked)
        .await
        .unwrap()
        .expect_problem(401, "UNAUTHENTICATED");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_revoked_reader_is_cut_off_and_a_new_token_follows_the_old_one_without_a_gap() {
    let cluster = CLUSTER.get().await;
    let root = administrator();
    ask(
        &cluster,
        Some(&root),
        "POST /admin/topics?wait=ready",
        Some(&json!({"name": "followed"})),
    )
    .await
    .expect(200);
    let hash = |token: &str| -> String {
        Sha256::digest(token)
            .iter()
            .map(|byte| format!("{byte:02x}"))
            .collect()
    };
    let with = |tokens: &[&str]| {
        let tokens: Vec<_> = tokens
            .iter()
            .map(|token| json!({"sha256": hash(token)}))
            .collect();
        json!({"tokens": tokens, "topics": ["followed"], "allow": ["read"]})
    };
    let old = "pst_the-old-one";
    let new = "pst_the-new-one";
    let reads = async |token: &'static str| {
        let read = async || {
            let answer = ask(&cluster, Some(token), "GET /topics/followed/records", None).await;
            anyhow::ensure!(answer.status == 200, "{}", answer.text());
            Ok(())
        };
        eventually("the token is taken", Duration::from_secs(5), read).await;
    };
    grant(&cluster, "outside", &with(&[old])).await;
    reads(old).await;
    grant(&cluster, "outside", &with(&[old, new])).await;
    reads(new).await;
    reads(old).await;
    let url = format!("{}/topics/followed/stream", cluster.url(2));
    let content = Content::default()
        .with("Authorization", &format!("Bearer {old}"))
        .with("Accept", "text/event-stream");
    let mut stream = Http::new().stream(&url, content).await.unwrap();
    assert_eq!(stream.status(), 200);
    grant(&cluster, "outside", &with(&[new])).await;
    let ended = async {
        let mut text = String::new();
        while let Some(piece) = stream.chunk().await.unwrap() {
            text.push_str(std::str::from_utf8(&piece).unwrap());
        }
        text
    };
    let text = tokio::time::timeout(Duration::from_secs(15), ended)
        .await
        .expect("the stream ends");
    assert!(
        text.contains("event: error") && text.contains("UNAUTHENTICATED"),
        "{text}"
    );
    reads(new).await;
    ask(&cluster, Some(old), "GET /topics/followed/records", None)
        .await
        .expect_problem(401, "UNAUTHENTICATED");
}

#[tokio::test(flavor = "multi_thread")]
async fn whoever_was_let_in_stays_so_while_the_controller_is_gone_and_after_all_have_started_anew()
{
    let _alone = alone().await;
    let environment = vec![("PUBSUB_AUTH".to_owned(), "on".to_owned())];
    let cluster = Cluster::ready(Settings {
        environment,
        ..Settings::default()
    })
    .await;
    let root = administrator();
    ask(
        &cluster,
        Some(&root),
        "POST /admin/topics?wait=ready",
        Some(&json!({"name": "t", "rf": 3})),
    )
    .await
    .expect(200);
    grant(
        &cluster,
        "web",
        &json!({"service_accounts": ["shop/web"], "topics": ["t"], "allow": ["publish", "read"]}),
    )
    .await;
    let web = account("shop/web");
    let other = account("shop/other");
    let judged = async || {
        for via in cluster.ids() {
            let send = async |token: &str| {
                let content = Content::json(r#"{"value":1}"#)
                    .with("Authorization", &format!("Bearer {token}"));
                Http::new()
                    .send(
                        "POST",
                        &format!("{}/topics/t/publish", cluster.url(via)),
                        content,
                    )
                    .await
            };
            let let_in = send(&web).await?;
            let refused = send(&other).await?;
            anyhow::ensure!(
                (let_in.status, refused.status) == (200, 403),
                "{} {}",
                let_in.text(),
                refused.text()
            );
        }
        Ok(())
    };
    eventually("grants count", Duration::from_secs(10), judged).await;
    let controller = ask(&cluster, Some(&root), "GET /admin/leader", None)
        .await
        .expect(200)["controller_id"]
        .clone();
    cluster.kill9(u32::try_from(controller.as_u64().unwrap()).unwrap());
    let survivor = cluster
        .ids()
        .into_iter()
        .find(|id| json!(id) != controller)
        .unwrap();
    let content = Content::default().with("Authorization", &format!("Bearer {web}"));
    let url = format!("{}/topics/t/records", cluster.url(survivor));
    assert_eq!(
        Http::new().send("GET", &url, content).await.unwrap().status,
        200
    );
    for id in cluster.ids() {
        cluster.restart(id);
    }
    cluster.wait_ready().await;
    eventually("grants still count", Duration::from_secs(20), judged).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_clusters_secret_changes_under_load_without_a_failed_publish() {
    const NEW: &str = "another-cluster-secret-for-tests-only";
    let _alone = alone().await;
    // Start the cluster as if the first step of the secret rotation were complete. All brokers
    // accept both the old and the new secret, and sign with the old secret.
    let environment = vec![("PUBSUB_CLUSTER_SECRET_OTHER".to_owned(), NEW.to_owned())];
    let cluster = Arc::new(
        Cluster::ready(Settings {
            environment,
            ..Settings::default()
        })
        .await,
    );
    let topic = Topic::create(&cluster, 1, "signed", "rf=3&wait=ready").await;
    let stop = Arc::new(AtomicBool::new(false));
    let client = Client::new(&cluster.urls()).unwrap();
    let name = topic.name.clone();
    let (progress, mut acknowledged) = tokio::sync::watch::channel(0);
    let publishing = tokio::spawn({
        let stop = stop.clone();
        async move {
            let producer = client.producer(&name);
            let mut published = 0;
            while !stop.load(Ordering::Relaxed) {
                producer
                    .publish(&NewRecord::json(&published).unwrap())
                    .await
                    .unwrap();
                published += 1;
                progress.send_replace(published);
            }
            published
        }
    });
    for (secret, other) in [(NEW, SECRET), (NEW, "")] {
        for id in cluster.ids() {
            let variables = [
                ("PUBSUB_CLUSTER_SECRET", secret),
                ("PUBSUB_CLUSTER_SECRET_OTHER", other),
            ];
            cluster.set_environment(id, &variables);
            cluster.sigterm(id).await.unwrap();
            cluster.start_broker(id);
            cluster.wait_ready().await;
            let before = *acknowledged.borrow();
            acknowledged
                .wait_for(|count| *count > before + 20)
                .await
                .expect("no publish failed");
        }
    }
    stop.store(true, Ordering::Relaxed);
    let published: u64 = publishing.await.expect("no publish failed");

    let end = async || {
        let end = topic.replicas(1).await?["partitions"][0]["high_watermark"].as_u64();
        anyhow::ensure!(end == Some(published), "{end:?} of {published}");
        Ok(())
    };
    eventually("every record is there once", Duration::from_secs(10), end).await;
}
