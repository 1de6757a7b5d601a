//! Tokens for end users: what they read, when they end, and where they may be sent.

use super::{CLUSTER, administrator, ask, ask_at, create, granted, root_json, secret, settings};
use pubsub_client::ticket;
use pubsub_core::access::Subject;
use pubsub_core::wire::client::BATCH_MEDIA_TYPE;
use pubsub_core::wire::tokens::TOKEN_MEDIA_TYPE;
use pubsub_tests::cluster::await_condition::eventually;
use pubsub_tests::cluster::shared::alone;
use pubsub_tests::cluster::{Cluster, SECRET, Settings};
use pubsub_tests::http::{Answer, Content, Http};
use pubsub_tests::sse::EventStream;
use serde_json::{Value, json};
use sha2::{Digest, Sha256};
use std::time::Duration;

const WAIT: Duration = Duration::from_secs(30);
const PAGE: &str = "http://page.example";

/// Creates a topic with one record for each of several keys. A record's value is its key.
async fn inbox(cluster: &Cluster, topic: &str) {
    let body = json!({"name": topic, "rf": 1});
    let root = administrator();
    let create = "POST /admin/topics?wait=ready";
    ask_at(cluster, 1, Some(&root), create, Some(&body))
        .await
        .expect(200);

    let keys = ["bob", "ann", "anna", "team-1/a", "team-10/a", "team-1/b"];
    let mut records = vec![json!({"value": "no key"})];
    records.extend(keys.map(|key| json!({"key": key, "value": key})));
    let publish = format!("POST /topics/{topic}/publish");
    let body = json!({"records": records});
    ask_at(cluster, 1, Some(&root), &publish, Some(&body))
        .await
        .expect(200);
}

fn for_ann() -> Value {
    json!({"subject": "ann", "keys": ["ann"], "key_prefixes": ["team-1/"]})
}

async fn request(cluster: &Cluster, issuer: Option<&str>, topic: &str, body: &Value) -> Answer {
    let operation = format!("POST /topics/{topic}/tokens");
    ask_at(cluster, 1, issuer, &operation, Some(body)).await
}

async fn issue(cluster: &Cluster, issuer: Option<&str>, topic: &str, body: &Value) -> String {
    let issued = request(cluster, issuer, topic, body).await.expect(200);
    issued["token"].as_str().unwrap().to_owned()
}

async fn get(cluster: &Cluster, token: &str, path: &str) -> Answer {
    ask_at(cluster, 1, Some(token), &format!("GET {path}"), None).await
}

/// Lets only this static token read `inbox.static`, and returns its hash.
async fn grant_static(cluster: &Cluster, token: &str) -> String {
    let digest = Sha256::digest(token);
    let hash: String = digest.iter().map(|byte| format!("{byte:02x}")).collect();
    let grant =
        json!({"tokens": [{"sha256": hash}], "topics": ["inbox.static"], "allow": ["read"]});
    let put = "PUT /admin/grants/inbox-static";
    ask_at(cluster, 1, Some(&administrator()), put, Some(&grant))
        .await
        .expect(200);
    hash
}

fn contents(token: &str) -> Value {
    ticket::Kind::END_USER.read(&secret(SECRET), token).unwrap()
}

fn values(answer: Answer) -> Vec<Value> {
    let body = answer.expect(200);
    let records = body["records"].as_array().unwrap();
    records.iter().map(|it| it["value"].clone()).collect()
}

async fn follow(cluster: &Cluster, topic: &str, token: &str) -> EventStream {
    let base = cluster.url(1);
    let url = format!("{base}/topics/{topic}/stream?from=earliest&token={token}");
    EventStream::open(&url, "").await.unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_token_reads_its_keys_and_no_others() {
    let cluster = CLUSTER.get().await;
    inbox(&cluster, "inbox.keys").await;
    let token = issue(&cluster, Some(&administrator()), "inbox.keys", &for_ann()).await;
    let own = ["ann", "team-1/a", "team-1/b"];

    for path in [
        "/topics/inbox.keys/records?max_records=100",
        "/poll?topic=inbox.keys&timeout_ms=1000",
    ] {
        let read = async |query: &str| get(&cluster, &token, &format!("{path}{query}")).await;
        assert_eq!(values(read("").await), own);
        assert_eq!(values(read("&key=team-1/b").await), ["team-1/b"]);
        assert_eq!(values(read("&key_prefix=team-1/a").await), ["team-1/a"]);
        for outside in ["&key=bob", "&key=ann&key=anna", "&key_prefix=team-1"] {
            read(outside).await.expect_problem(403, "FORBIDDEN");
        }
    }

    let mut stream = follow(&cluster, "inbox.keys", &token).await;
    for value in own {
        let record = stream.next_of("record", WAIT).await.unwrap();
        assert_eq!(record.data["value"], value);
    }

    let url = format!("{}/topics/inbox.keys/records?token={token}", cluster.url(1));
    for (name, value) in [("accept", BATCH_MEDIA_TYPE), ("x-pubsub-forwarded", "1")] {
        let content = Content::default().with(name, value);
        let refused = Http::new().send("GET", &url, content).await.unwrap();
        refused.expect_problem(403, "FORBIDDEN");
    }
    let dead_letters = get(&cluster, &token, "/topics/inbox.keys.dead/records").await;
    dead_letters.expect_problem(403, "FORBIDDEN");
    assert!(!cluster.whole_log(1).contains("pste_"));
}

#[tokio::test(flavor = "multi_thread")]
async fn only_a_token_for_end_users_may_be_in_the_url_and_it_takes_precedence() {
    let cluster = CLUSTER.get().await;
    inbox(&cluster, "inbox.url").await;
    let root = administrator();
    let token = issue(&cluster, Some(&root), "inbox.url", &for_ann()).await;
    let with = |token: &str| format!("/topics/inbox.url/records?token={token}");

    assert_eq!(values(get(&cluster, &root, &with(&token)).await).len(), 3);

    let as_ticket = token.replacen("pste_", ticket::TICKET_PREFIX, 1);
    for invalid in [root.as_str(), as_ticket.as_str(), &token[..token.len() - 2]] {
        let refused = get(&cluster, &root, &with(invalid)).await;
        assert!(!refused.text().contains(invalid));
        refused.expect_problem(401, "UNAUTHENTICATED");
    }
    let session = get(&cluster, &as_ticket, "/session").await;
    session.expect_problem(401, "UNAUTHENTICATED");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_invalid_request_for_a_token_names_its_field() {
    let cluster = CLUSTER.get().await;
    create(&cluster, "inbox.invalid").await;
    let root = administrator();

    for (field, body) in [
        ("keys", json!({"subject": "ann"})),
        ("keys", json!({"subject": "ann", "keys": [""]})),
        (
            "keys",
            json!({"subject": "ann", "keys": ["k".repeat(320 << 10)]}),
        ),
        (
            "key_prefixes",
            json!({"subject": "ann", "key_prefixes": ["user-1"]}),
        ),
        (
            "key_prefixes",
            json!({"subject": "ann", "key_prefixes": [""]}),
        ),
        ("subject", json!({"subject": "", "keys": ["ann"]})),
        (
            "ttl_ms",
            json!({"subject": "ann", "keys": ["ann"], "ttl_ms": 0}),
        ),
    ] {
        let refused = request(&cluster, Some(&root), "inbox.invalid", &body).await;
        let problem = refused.expect_problem(422, "VALIDATION_FAILED");
        assert_eq!(problem["detail"][0]["loc"], json!(["body", field]));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_token_expires_no_later_than_its_issuer_and_that_ends_its_stream() {
    let cluster = CLUSTER.get().await;
    inbox(&cluster, "inbox.expiry").await;
    let life = Duration::from_secs(4);
    let issuer = ticket::issue(&secret(SECRET), Subject::Administrator, life);

    let issued = request(&cluster, Some(&issuer), "inbox.expiry", &for_ann()).await;
    let issued = issued.expect(200);
    let (_, issuer_ends) = ticket::read(&secret(SECRET), &issuer).unwrap();
    assert_eq!(issued["expires_ms"], issuer_ends);
    assert!(issued["ttl_ms"].as_u64().unwrap() <= 4_000);

    let token = issued["token"].as_str().unwrap();
    let mut stream = follow(&cluster, "inbox.expiry", token).await;
    let error = stream.next_of("error", WAIT).await.unwrap();
    assert_eq!(error.data["code"], "UNAUTHENTICATED");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_token_ends_with_the_grant_behind_it() {
    let cluster = CLUSTER.get().await;
    inbox(&cluster, "inbox.revoked").await;
    let rights = json!({"topics": ["inbox.revoked"], "allow": ["read"]});
    let backend = granted(&cluster, "inbox-backend", rights).await;
    let token = issue(&cluster, Some(&backend), "inbox.revoked", &for_ann()).await;
    let mut stream = follow(&cluster, "inbox.revoked", &token).await;

    root_json(&cluster, "DELETE /admin/grants/inbox-backend", None).await;

    let error = stream.next_of("error", WAIT).await.unwrap();
    assert_eq!(error.data["code"], "FORBIDDEN");
    let refused = get(&cluster, &token, "/topics/inbox.revoked/records").await;
    assert!(!refused.text().contains("inbox-backend"), "{refused}");
    refused.expect_problem(403, "FORBIDDEN");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_token_hides_the_hash_of_its_issuer_and_ends_with_it() {
    let cluster = CLUSTER.get().await;
    inbox(&cluster, "inbox.static").await;
    let hash = grant_static(&cluster, "pst_backend").await;

    let token = issue(&cluster, Some("pst_backend"), "inbox.static", &for_ann()).await;
    assert!(!contents(&token).to_string().contains(&hash[..8]));
    let path = "/topics/inbox.static/records";
    get(&cluster, &token, path).await.expect(200);

    grant_static(&cluster, "pst_another").await;
    get(&cluster, &token, path).await.expect(401);
}

#[tokio::test(flavor = "multi_thread")]
async fn below_the_feature_level_a_token_has_the_released_form_which_stays_valid() {
    let _alone = alone().await;
    let cluster = Cluster::ready(settings().at_first_level()).await;
    inbox(&cluster, "inbox.static").await;
    let hash = grant_static(&cluster, "pst_backend").await;
    let next_token =
        async || issue(&cluster, Some("pst_backend"), "inbox.static", &for_ann()).await;
    let is_plain = |token: &str| contents(token)["issuer"]["subject"] == json!({"token": hash});

    // The feature level cannot rise without the other voters.
    cluster.kill9(2);
    cluster.kill9(3);
    let early = next_token().await;
    assert!(is_plain(&early));

    cluster.restart(2);
    cluster.restart(3);
    eventually(
        "the level has risen, and the token reads",
        WAIT,
        async || {
            anyhow::ensure!(!is_plain(&next_token().await));
            let read = get(&cluster, &early, "/topics/inbox.static/records").await;
            anyhow::ensure!(read.status == 200, "{read}");
            Ok(())
        },
    )
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_token_does_not_read_a_recreated_topic() {
    let cluster = CLUSTER.get().await;
    inbox(&cluster, "inbox.again").await;
    let root = administrator();
    let token = issue(&cluster, Some(&root), "inbox.again", &for_ann()).await;

    let delete = "DELETE /admin/topics/inbox.again";
    ask(&cluster, Some(&root), delete, None).await.expect(200);
    eventually("broker 1 knows of the deletion", WAIT, async || {
        let found = get(&cluster, &root, "/admin/topics/inbox.again").await;
        anyhow::ensure!(found.status == 404, "{found}");
        Ok(())
    })
    .await;
    inbox(&cluster, "inbox.again").await;

    let refused = get(&cluster, &token, "/topics/inbox.again/records").await;
    refused.expect_problem(401, "UNAUTHENTICATED");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_page_is_restricted_without_authentication_too_and_can_read_why() {
    let _alone = alone().await;
    for mode in ["off", "warn"] {
        let environment = [("PUBSUB_AUTH", mode), ("PUBSUB_CORS_ORIGINS", PAGE)];
        let cluster = Cluster::ready(Settings {
            brokers: 1,
            voters: vec![1],
            environment: environment
                .map(|(name, value)| (name.to_owned(), value.to_owned()))
                .into(),
            ..settings()
        })
        .await;
        inbox(&cluster, "inbox").await;
        let token = issue(&cluster, None, "inbox", &for_ann()).await;

        let own = get(&cluster, &token, "/topics/inbox/records").await;
        assert_eq!(values(own), ["ann", "team-1/a", "team-1/b"], "{mode}");

        for (path, status) in [
            (format!("/topics/inbox/records?token={token}"), 200),
            (format!("/topics/inbox/records?key=bob&token={token}"), 403),
            (format!("/admin/topics?token={token}"), 403),
            ("/topics/inbox/stream?token=pste_cut".to_owned(), 401),
        ] {
            let url = format!("{}{path}", cluster.url(1));
            let content = Content::default().with("origin", PAGE);
            let answer = Http::new().send("GET", &url, content).await.unwrap();
            assert_eq!(answer.status, status, "{mode}: {answer}");
            assert_eq!(answer.header("access-control-allow-origin"), PAGE);
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_long_token_in_a_body_reads_its_keys_and_changes_nothing() {
    let cluster = CLUSTER.get().await;
    inbox(&cluster, "inbox.rooms").await;
    let root = administrator();
    let compact = json!({"compact": true});
    ask_at(
        &cluster,
        1,
        Some(&root),
        "PATCH /admin/topics/inbox.rooms",
        Some(&compact),
    )
    .await
    .expect(200);

    let mut keys = Vec::from_iter((1..5_000).map(|room| format!("room/{room:036}")));
    keys.push("ann".to_owned());
    let token = issue(
        &cluster,
        Some(&root),
        "inbox.rooms",
        &json!({"subject": "ann", "keys": keys}),
    )
    .await;
    let post = async |token: &str, path: &str| {
        let url = format!("{}/topics/inbox.rooms/{path}", cluster.url(1));
        Http::new()
            .send("POST", &url, Content::of(TOKEN_MEDIA_TYPE, token))
            .await
            .unwrap()
    };

    assert_eq!(values(post(&token, "records?last=20").await), ["ann"]);
    assert_eq!(post(&token, "keys/ann").await.expect(200)["value"], "ann");
    for path in [
        "keys/anna",
        "keys/missing",
        "records?last=1&key=bob",
        "publish",
    ] {
        post(&token, path).await.expect_problem(403, "FORBIDDEN");
    }
    post(&root, "publish").await.expect(405);
    post(&token[..100_000], "records")
        .await
        .expect_problem(401, "UNAUTHENTICATED");
}
