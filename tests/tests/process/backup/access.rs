//! Backup and restore with authentication, through every broker.

use super::{call, command, done, failed, output, records};
use anyhow::ensure;
use pubsub_client::peer_auth::PeerSecret;
use pubsub_client::ticket;
use pubsub_core::access::Subject;
use pubsub_tests::cluster::await_condition::eventually;
use pubsub_tests::cluster::{Cluster, SECRET, Settings};
use pubsub_tests::http::{Answer, Content, Http, show};
use pubsub_tests::kafka::batch::Record;
use pubsub_tests::kafka::client::Client;
use pubsub_tests::kafka::transactions::{Transactor, Version};
use serde_json::{Value, json};
use std::path::Path;
use std::process::Output;
use std::time::Duration;
use tempfile::TempDir;

fn token(subject: Subject) -> String {
    ticket::issue(
        &PeerSecret::new(SECRET).unwrap(),
        subject,
        Duration::from_secs(600),
    )
}

async fn cluster() -> Cluster {
    let environment = vec![("PUBSUB_AUTH".to_owned(), "on".to_owned())];
    let cluster = Cluster::ready(Settings {
        environment,
        kafka: true,
        ..Settings::default()
    })
    .await;
    cluster
        .urls()
        .iter()
        .for_each(|url| show(url, &token(Subject::Administrator)));
    cluster
}

fn rights(account: &str, allow: &[&str]) -> Value {
    json!({"service_accounts": [format!("shop/{account}")], "topics": ["shop*"], "groups": ["shop*"], "allow": allow})
}

async fn send(cluster: &Cluster, via: u32, token: &str, operation: &str, body: &Value) -> Answer {
    let (method, path) = operation.split_once(' ').unwrap();
    let content = if body.is_null() {
        Content::default()
    } else {
        Content::json(body.to_string())
    };
    let content = content.with("Authorization", &format!("Bearer {token}"));
    Http::new()
        .send(method, &format!("{}{path}", cluster.url(via)), content)
        .await
        .unwrap()
}

/// Grants a service account the permissions in `allow` on the topics and groups that match `shop*`.
/// Waits until every broker knows the grant, and returns a token for the account.
async fn granted(cluster: &Cluster, account: &str, allow: &[&str]) -> String {
    call(
        cluster,
        &format!("PUT /admin/grants/{account}"),
        rights(account, allow),
    )
    .await;
    let token = token(Subject::ServiceAccount(format!("shop/{account}")));
    for id in cluster.ids() {
        eventually(
            "every broker knows the grant",
            Duration::from_secs(20),
            async || {
                let session = send(cluster, id, &token, "GET /session", &Value::Null).await;
                ensure!(session.json()["grants"] == json!([account]), "{session}");
                Ok(())
            },
        )
        .await;
    }
    token
}

async fn run(
    cluster: &Cluster,
    via: u32,
    token: &str,
    (name, dir): (&str, &Path),
    flags: &[&str],
) -> Output {
    let mut command = command(
        &cluster.url(via),
        &[name, dir.to_str().unwrap(), "-q", "-o", "json"],
    );
    output(command.args(flags).env("PUBSUB_TOKEN", token)).await
}

/// Creates a topic and fills it with every kind of state that a backup covers. Each partition has
/// only one replica, so that a broker has to forward most requests to another broker.
async fn fill(cluster: &Cluster, topic: &str) {
    call(
        cluster,
        "POST /admin/topics?wait=ready",
        json!({"name": topic, "partitions": 3, "rf": 1, "value_format": "legacy"}),
    )
    .await;
    for partition in 0..3 {
        let publish = format!("POST /topics/{topic}/publish?partition={partition}");
        call(cluster, &publish, json!({"value": partition})).await;
        call(
            cluster,
            &format!("{publish}&delay_ms=3600000"),
            json!({"value": "later"}),
        )
        .await;
        let commit = json!({"topic": topic, "partition": partition, "offset": 0, "group_id": format!("{topic}-group")});
        call(cluster, "POST /commit", commit).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn grants_are_restored_by_administrators_only_and_never_overwritten() {
    let (source, target) = tokio::join!(cluster(), cluster());
    let root = token(Subject::Administrator);
    let dir = TempDir::new().unwrap();
    fill(&source, "shop").await;
    for account in ["kept", "new"] {
        granted(&source, account, &["read"]).await;
    }
    done(&run(&source, 2, &root, ("backup", dir.path()), &[]).await);

    let owner = granted(&target, "kept", &["publish", "read", "manage"]).await;
    let restore = ("restore", dir.path());
    let refused = failed(&run(&target, 3, &owner, restore, &[]).await, 4);
    assert!(
        refused.contains("error: grants: ") && refused.contains("--no-grants"),
        "{refused}"
    );
    assert_eq!(
        call(&target, "GET /admin/grants", Value::Null)
            .await
            .get("new"),
        None
    );
    for partition in 0..3 {
        assert_eq!(
            records(&target, "shop", partition).await,
            records(&source, "shop", partition).await
        );
    }
    done(&run(&target, 2, &owner, restore, &["--no-grants"]).await);

    let restored = run(&target, 1, &root, restore, &[]).await;
    assert_eq!(done(&restored)["grants"], 1);
    assert!(String::from_utf8_lossy(&restored.stderr).contains("grant kept exists"));
    let expected = json!({"kept": rights("kept", &["publish", "read", "manage"]), "new": rights("new", &["read"])});
    assert_eq!(
        call(&target, "GET /admin/grants", Value::Null).await,
        expected
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_backup_keeps_the_verifiers_of_scram_users() {
    const EXPORT: &str = "GET /admin/grants?verifiers=true";
    let (source, target) = tokio::join!(cluster(), cluster());
    let root = token(Subject::Administrator);
    let dir = TempDir::new().unwrap();
    fill(&source, "shop").await;
    let users = json!([{"name": "shop", "password": "correct horse"}]);
    let grant = json!({"scram_users": users, "topics": ["shop"], "allow": ["read"]});
    call(&source, "PUT /admin/grants/shop", grant).await;
    let before = call(&source, EXPORT, Value::Null).await;
    assert!(before["shop"]["scram_users"][0]["verifier"].is_object());

    done(&run(&source, 1, &root, ("backup", dir.path()), &[]).await);
    done(&run(&target, 1, &root, ("restore", dir.path()), &[]).await);
    assert_eq!(call(&target, EXPORT, Value::Null).await, before);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_backup_keeps_the_certificates_of_grants() {
    let (source, target) = tokio::join!(cluster(), cluster());
    let root = token(Subject::Administrator);
    let dir = TempDir::new().unwrap();
    fill(&source, "shop").await;
    let grant = json!({"certificates": ["CN=shop"], "topics": ["shop"], "allow": ["read"]});
    call(&source, "PUT /admin/grants/shop", grant.clone()).await;

    done(&run(&source, 1, &root, ("backup", dir.path()), &[]).await);
    done(&run(&target, 1, &root, ("restore", dir.path()), &[]).await);
    assert_eq!(
        call(&target, "GET /admin/grants", Value::Null).await["shop"],
        grant
    );
}

/// Returns the queue of the group `shop-workers`, as a token is shown it.
async fn queue(cluster: &Cluster, via: u32, token: &str) -> Value {
    let describe = "GET /groups/shop-workers";
    let group = send(cluster, via, token, describe, &Value::Null).await;
    group.json()["work"][0].clone()
}

#[tokio::test(flavor = "multi_thread")]
async fn after_a_restore_revoking_a_grant_still_stops_dead_letters() {
    const CONFIGURE: &str = "PATCH /groups/shop-workers";
    let (source, target) = tokio::join!(cluster(), cluster());
    let root = token(Subject::Administrator);
    for name in ["shop", "foreign"] {
        let topic = json!({"name": name, "partitions": 1, "value_format": "legacy"});
        call(&source, "POST /admin/topics?wait=ready", topic).await;
    }
    call(&source, "POST /topics/shop/publish", json!({"value": 1})).await;
    let owner = granted(&source, "owner", &["publish", "read", "manage"]).await;
    let letters =
        json!({"service_accounts": ["shop/owner"], "topics": ["foreign"], "allow": ["publish"]});
    call(&source, "PUT /admin/grants/letters", letters.clone()).await;

    // The owner may name itself, but nobody else.
    let own = json!({"service_account": "shop/owner"});
    for (principal, status) in [(json!("administrator"), 403), (own.clone(), 200)] {
        let settings = json!({
            "topic": "shop", "dead_letter_topic": "foreign", "dead_letter_principal": principal,
        });
        let answer = send(&source, 1, &owner, CONFIGURE, &settings).await;
        assert_eq!(answer.status, status, "{answer}");
    }

    let dir = TempDir::new().unwrap();
    done(&run(&source, 1, &root, ("backup", dir.path()), &[]).await);
    done(&run(&target, 1, &root, ("restore", dir.path()), &[]).await);
    assert_eq!(queue(&target, 1, &root).await["dead_letter_principal"], own);

    call(&target, "DELETE /admin/grants/letters", Value::Null).await;
    let wait = Duration::from_secs(20);
    for id in target.ids() {
        eventually("the broker refuses dead letters", wait, async || {
            let seen = queue(&target, id, &owner).await;
            ensure!(seen["dead_letter_error"].is_string(), "{seen}");
            ensure!(!seen.to_string().contains("shop/owner"), "{seen}");
            Ok(())
        })
        .await;
    }
    let take = json!({"topic": "shop", "group_id": "shop-workers", "timeout_ms": 15_000});
    let receipt = call(&target, "POST /take", take).await["records"][0]["receipt"].clone();
    let dead = json!({"topic": "shop", "group_id": "shop-workers", "dead": [receipt]});
    call(&target, "POST /ack", dead).await;
    assert_eq!(queue(&target, 1, &root).await["dying"], 1);
    assert!(records(&target, "foreign", 0).await.is_empty());

    call(&target, "PUT /admin/grants/letters", letters).await;
    eventually("the dead letter is written", wait, async || {
        ensure!(!records(&target, "foreign", 0).await.is_empty());
        Ok(())
    })
    .await;

    // Only an administrator's backup has the principal. Restoring any other backup warns.
    let dir = TempDir::new().unwrap();
    let only = ["--topic", "shop"];
    let saved = run(&source, 1, &owner, ("backup", dir.path()), &only).await;
    assert!(failed(&saved, 1).contains("not in the backup: topic foreign"));
    let renamed = ["--topic", "shop", "--as", "shop-copy"];
    let restored = run(&target, 1, &root, ("restore", dir.path()), &renamed).await;
    done(&restored);
    let warnings = String::from_utf8_lossy(&restored.stderr);
    assert!(
        warnings.contains("who chose the dead-letter topic foreign"),
        "{warnings}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_team_restores_the_share_group_settings_and_patterns_of_its_groups() {
    const CONFIGURE: &str = "PATCH /groups/shop-workers";
    let (source, target) = tokio::join!(cluster(), cluster());
    let topic = json!({"name": "shop", "partitions": 1});
    call(&source, "POST /admin/topics?wait=ready", topic).await;
    // The selectors are those that `kafka-configs` and a poll of a pattern store.
    for settings in [
        json!({"topic": "shop", "max_attempts": 4}),
        json!({"topic": "*", "defaults_only": true, "from": "earliest", "max_attempts": 3, "ack_wait_ms": 9_000}),
        json!({"topic": "s*", "defaults_only": true}),
    ] {
        call(&source, CONFIGURE, settings).await;
    }

    let dir = TempDir::new().unwrap();
    let mut owner = String::new();
    for (cluster, action) in [(&source, "backup"), (&target, "restore")] {
        owner = granted(cluster, "owner", &["publish", "read", "manage"]).await;
        done(
            &run(
                cluster,
                1,
                &owner,
                (action, dir.path()),
                &["--topic", "shop*"],
            )
            .await,
        );
    }
    let before = call(&source, "GET /groups/shop-workers", Value::Null).await;
    let after = call(&target, "GET /groups/shop-workers", Value::Null).await;
    assert_eq!(after["selectors"].as_array().unwrap().len(), 2);
    assert_eq!(after["selectors"], before["selectors"]);
    assert_eq!(after["work"][0]["max_attempts"], 4);

    for settings in [
        json!({"topic": "*", "max_attempts": 1}),
        json!({"topic": "*", "defaults_only": true, "paused": true}),
        json!({"topic": "*", "defaults_only": true, "dead_letter_topic": "shop-loot"}),
        json!({"topic": "s*", "defaults_only": true, "max_attempts": 1}),
        json!({"topic": "secret,s*", "defaults_only": true}),
    ] {
        let answer = send(&target, 1, &owner, CONFIGURE, &settings).await;
        assert_eq!(answer.status, 403, "{settings}: {answer}");
    }
}

/// Returns the text of all pages of an export.
async fn export(cluster: &Cluster, via: u32, token: &str, what: &str) -> String {
    let mut text = String::new();
    let mut next = Some(0);
    while let Some(cursor) = next {
        let page = send(
            cluster,
            via,
            token,
            &format!("GET /export/{what}?cursor={cursor}"),
            &Value::Null,
        )
        .await
        .expect(200);
        text += &page.to_string();
        next = page["next"].as_u64();
    }
    text
}

#[tokio::test(flavor = "multi_thread")]
async fn no_broker_exports_or_imports_what_the_grants_do_not_allow() {
    let cluster = cluster().await;
    fill(&cluster, "shop").await;
    fill(&cluster, "secret").await;
    call(
        &cluster,
        "POST /commit",
        json!({"topic": "shop", "partition": 0, "offset": 0, "group_id": "secret-spy"}),
    )
    .await;
    call(
        &cluster,
        "POST /commit",
        json!({"topic": "secret", "partition": 0, "offset": 0, "consumer_id": "c"}),
    )
    .await;
    let owner = granted(&cluster, "owner", &["publish", "read", "manage"]).await;
    let user = granted(&cluster, "user", &["publish", "read"]).await;
    let manager = granted(&cluster, "manager", &["read", "manage"]).await;
    let root = token(Subject::Administrator);
    let foreign_group = json!({"partition": 0, "committed": 0, "group_id": "secret-other"});
    for via in cluster.ids() {
        for what in ["progress", "delayed"] {
            let text = export(&cluster, via, &owner, what).await;
            assert!(
                text.matches(r#""topic":"shop""#).count() == 3 && !text.contains("secret"),
                "{text}"
            );
        }
        for (token, operation, body, status) in [
            (
                &owner,
                "GET /topics/secret/export?partition=0",
                &Value::Null,
                403,
            ),
            (
                &owner,
                "POST /topics/secret/import?partition=0&from=1&end=5",
                &Value::Null,
                403,
            ),
            (
                &user,
                "POST /topics/shop/import?partition=0&from=1&end=5",
                &Value::Null,
                403,
            ),
            (
                &manager,
                "POST /topics/shop/import?partition=0&from=1&end=5",
                &Value::Null,
                403,
            ),
            (
                &manager,
                "POST /topics/shop/import/delayed",
                &Value::Null,
                403,
            ),
            (
                &owner,
                "POST /topics/shop/import/progress",
                &foreign_group,
                403,
            ),
            (
                &root,
                "GET /topics/__later/export?partition=0",
                &Value::Null,
                422,
            ),
            (
                &root,
                "POST /topics/__groups/import?partition=0",
                &Value::Null,
                422,
            ),
        ] {
            let answer = send(&cluster, via, token, operation, body).await;
            assert_eq!(answer.status, status, "{answer}");
        }
    }

    let blind =
        json!({"service_accounts": ["shop/user"], "topics": ["secret"], "allow": ["publish"]});
    call(&cluster, "PUT /admin/grants/blind", blind).await;
    let dir = TempDir::new().unwrap();
    let saved = run(&cluster, 1, &user, ("backup", dir.path()), &[]).await;
    let warnings = failed(&saved, 1);
    let manifest: Value = serde_json::from_slice(&saved.stdout).unwrap();
    assert!(
        warnings.contains("not in the backup: grants") && warnings.contains("backup: topic secret"),
        "{warnings}"
    );
    assert_eq!(manifest["topics"].as_array().unwrap().len(), 1);
    assert_eq!(
        [
            &manifest["topics"][0]["progress"]["entries"],
            &manifest["topics"][0]["delayed"]["entries"]
        ],
        [3, 3]
    );

    // The group `secret-spy` reads the selected topic.
    let only = ["--topic", "shop"];
    let saved = run(&cluster, 2, &user, ("backup", dir.path()), &only).await;
    assert!(failed(&saved, 1).contains("not in the backup: groups of topic shop"));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_backup_waits_for_a_transaction_whose_id_its_token_may_not_see() {
    let cluster = cluster().await;
    let reader = granted(&cluster, "reader", &["read"]).await;
    let administrator = token(Subject::Administrator);
    for (topic, timeout_ms) in [("other", 900_000), ("shop", 15_000)] {
        let create = json!({"name": topic, "rf": 3});
        call(&cluster, "POST /admin/topics?wait=ready", create).await;
        let client = Client::new(cluster.place(1).kafka, Some(&administrator));
        let mut producer = Transactor::new(client, &format!("secret-{topic}"), Version::Two);
        assert_eq!(producer.start(timeout_ms).await.unwrap(), 0);
        let produced = producer.produce(topic, 0, &[Record::of("open")]).await;
        assert_eq!(produced.unwrap().0, 0);
    }
    call(&cluster, "POST /topics/shop/publish", json!({"value": 1})).await;

    let listed = send(
        &cluster,
        2,
        &reader,
        "GET /admin/transactions",
        &Value::Null,
    )
    .await;
    let listed = listed.expect(200);
    let only = &listed["transactions"][0];
    assert_eq!(
        json!([
            listed["total"],
            only["transactional_id"],
            only["producer_id"],
            only["topics"]
        ]),
        json!([1, "(hidden)", "-1", [{"topic": "shop", "partitions": [0]}]])
    );

    let dir = TempDir::new().unwrap();
    let saved = run(
        &cluster,
        2,
        &reader,
        ("backup", dir.path()),
        &["--topic", "shop"],
    )
    .await;
    assert!(saved.status.success(), "{saved:?}");
    let manifest: Value = serde_json::from_slice(&saved.stdout).unwrap();
    assert_eq!(manifest["topics"][0]["logs"][0]["records"], 1, "{manifest}");
}
