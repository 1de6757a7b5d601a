//! Topics and groups keep their names when their namespace gets a prefix, also in a restore.

use super::super::tenants::delete;
use super::super::{ask, described};
use super::{Manifests, Release, items, pick};
use anyhow::ensure;
use pubsub_tests::apiserver::{ApiServer, Space, TOPIC_DEADLINE};
use pubsub_tests::cluster::await_condition::eventually;
use serde_json::json;
use tempfile::TempDir;

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs a control plane: make operator"]
async fn topics_and_groups_are_restored_under_their_names_from_before_a_prefix() {
    let team = ApiServer::separate().await.namespace("team").await;
    let mut release = Release::install(&team, Manifests::default()).await;
    for (name, next_prefix) in [("invoices", "old."), ("orders", "new.")] {
        let spec = json!({"retention": {"groups": ["idle"]}, "adoptionPolicy": "Never"});
        release.declare(name, spec).await;
        let spec = json!({"topic": name, "deadLetterRetention": "24h"});
        release.subscribe(name, spec).await;
        release.work(name, 0).await;
        release.set_prefix(next_prefix).await;
    }

    let held = release.topic("invoices").await["config"].to_string();
    assert!(held.contains("idle") && !held.contains(".idle"), "{held}");
    release.check_restore().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs a control plane: make operator"]
async fn a_list_of_topics_from_before_a_prefix_is_restored_with_its_group() {
    let team = ApiServer::separate().await.namespace("team").await;
    let mut release = Release::install(&team, Manifests::default()).await;
    for name in ["urgent", "bulk"] {
        release.declare(name, json!({})).await;
    }
    release
        .subscribe("bulk", json!({"topic": "urgent,bulk"}))
        .await;
    release.work("bulk", 0).await;
    release.set_prefix("team.").await;

    release.check_restore().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs a control plane: make operator"]
async fn a_topic_with_records_does_not_make_way_for_a_restored_one() {
    let team = ApiServer::separate().await.namespace("team").await;
    let mut release = Release::install(&team, Manifests::default()).await;
    release.declare("jobs", json!({})).await;
    release.work("jobs", 0).await;

    let uid = team.get("jobs").await.unwrap().metadata.uid;
    let owner = json!({"kind": "Namespace", "namespace": team.name, "restoredFor": uid});
    let marked = json!({"name": "old.jobs", "owner": owner});
    ask(&release.cluster, "POST", "/admin/topics", &marked).await;

    team.until("jobs", "Ready", "False", "RejectedByBroker")
        .await;
    assert_eq!(items(&release.state().await.unwrap()["jobs/0"]).count(), 3);
    release.pubsub(&["topic", "delete", "jobs", "--yes"]).await;
    assert_eq!(team.ready("jobs").await.topic_name(), "old.jobs");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs a control plane: make operator"]
async fn a_renamed_resource_keeps_its_topic_from_before_a_prefix() {
    let team = ApiServer::separate().await.namespace("team").await;
    let mut release = Release::install(&team, Manifests::default()).await;
    release.set_prefix("old.").await;
    team.apply("jobs", &json!({})).await.unwrap();
    release.work("jobs", 0).await;
    release.set_prefix("new.").await;

    team.apply("tasks", &json!({"topicName": "jobs"}))
        .await
        .unwrap();
    delete(&team, "pst/jobs").await;

    assert_eq!(team.ready("tasks").await.topic_name(), "old.jobs");
    assert_eq!(
        items(&release.state().await.unwrap()["old.jobs/0"]).count(),
        3
    );
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs a control plane: make operator"]
async fn a_restore_gives_no_resource_the_records_of_another() {
    let team = ApiServer::separate().await.namespace("team").await;
    let mut release = Release::install(&team, Manifests::default()).await;
    for name in ["jobs", "bills"] {
        release.declare(name, json!({})).await;
        release.work(name, 0).await;
    }
    release.set_prefix("team.").await;
    release.declare("team.jobs", json!({})).await;
    let directory = TempDir::new().unwrap();
    let backup = directory.path().to_str().unwrap();
    release.pubsub(&["backup", backup]).await;

    let mut manifests = release.lose().await;
    manifests.topics.clear();
    let mut release = Release::install(&team, manifests).await;
    release
        .declare("invoices", json!({"topicName": "bills"}))
        .await;
    release.declare("jobs", json!({})).await;
    let stranger = json!({"kind": "Topic", "namespace": "other", "name": "bills", "uid": "1"});
    let taken = json!({"name": "bills", "owner": stranger});
    ask(&release.cluster, "POST", "/admin/topics", &taken).await;

    for topic in ["bills", "team.jobs"] {
        let refused = release.try_pubsub(&["restore", backup]).await;
        let said = String::from_utf8_lossy(&refused.stderr);
        assert!(
            !refused.status.success() && said.contains(&format!("topic {topic} belongs")),
            "{said}"
        );
        assert!(described(&release.cluster, "jobs").await.is_none());

        if topic == "team.jobs" {
            release.abandon("jobs").await;
        }
        release.pubsub(&["topic", "delete", topic, "--yes"]).await;
    }
    release.pubsub(&["restore", backup]).await;
    release.declare("jobs", json!({})).await;

    assert_eq!(release.topic("jobs").await["name"], "jobs");
    let told = team.event("invoices", "Restored").await;
    assert!(told.contains("restored topic bills"), "{told}");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs a control plane: make operator"]
async fn a_subscription_that_moved_to_a_prefixed_topic_is_restored_with_its_group() {
    let team = ApiServer::separate().await.namespace("team").await;
    let mut release = Release::install(&team, Manifests::default()).await;
    release.declare("before", json!({})).await;
    release.subscribe("jobs", json!({"topic": "before"})).await;
    release.set_prefix("team.").await;
    release.declare("jobs", json!({"partitions": 1})).await;
    let moved = json!({"topic": "jobs", "from": "latest"});
    release.subscribe("jobs", moved).await;
    release.work("jobs", 0).await;
    let purge = "/admin/topics/team.jobs/purge";
    ask(&release.cluster, "POST", purge, &json!({})).await;
    release.work("jobs", 1).await;
    assert!(release.groups_to_confirm().await.is_empty());

    let release = release.restored().await;
    assert_eq!(
        release.get("/groups").await["groups"],
        json!([{"group_id": "jobs"}])
    );
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs a control plane: make operator"]
async fn an_administrator_confirms_a_group_whose_earlier_topics_are_gone() {
    let team = ApiServer::separate().await.namespace("team").await;
    let mut release = Release::install(&team, Manifests::default()).await;
    release.declare("before", json!({})).await;
    release.subscribe("jobs", json!({"topic": "before"})).await;
    release.set_prefix("team.").await;
    release.declare("jobs", json!({})).await;
    release.abandon("before").await;
    release
        .pubsub(&["topic", "delete", "before", "--yes"])
        .await;
    release.subscribe("jobs", json!({"topic": "jobs"})).await;
    release.work("jobs", 0).await;

    assert_eq!(release.groups_to_confirm().await.len(), 1);
    release.check_restore().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs a control plane: make operator"]
async fn a_tenant_does_not_get_an_outside_group_that_reads_its_topic() {
    let team = ApiServer::separate().await.namespace("team").await;
    let mut release = Release::install(&team, Manifests::default()).await;
    release.declare("before", json!({})).await;
    release.set_prefix("team.").await;
    release.declare("jobs", json!({})).await;
    let settings = json!({"topic": "team.jobs", "max_attempts": 9});
    ask(&release.cluster, "PATCH", "/groups/audit", &settings).await;

    release.subscribe("audit", json!({"topic": "jobs"})).await;

    assert_eq!(release.status("audit").await["group"], "team.audit");
    assert_eq!(
        release.get("/groups/audit").await["work"][0]["max_attempts"],
        9
    );
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs a control plane: make operator"]
async fn a_pattern_keeps_its_backlog_and_its_group_from_before_a_prefix() {
    let team = ApiServer::separate().await.namespace("team").await;
    let mut release = Release::install(&team, Manifests::default()).await;
    release.set_prefix("old.").await;
    release.declare("jobs", json!({})).await;
    release.subscribe("jobs", json!({"topic": "j*"})).await;
    release.work("jobs", 0).await;
    release.set_prefix("new.").await;

    let status = release.selecting("jobs", "new.j*").await;
    assert_eq!(status["unfinished"], 1);
    assert!(status["warnings"].to_string().contains("topic old.jobs"));
    assert!(release.groups_to_confirm().await.is_empty());
    release.check_restore().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs a control plane: make operator"]
async fn a_retention_group_is_the_group_of_the_subscription_with_that_name() {
    let team = ApiServer::separate().await.namespace("team").await;
    let mut release = Release::install(&team, Manifests::default()).await;
    let held = |group: &str| json!({"partitions": 1, "retention": {"groups": [group]}});
    release.declare("jobs", json!({"partitions": 1})).await;
    release.subscribe("jobs", json!({"topic": "jobs"})).await;
    for name in ["bills", "mail"] {
        release.declare(name, held(name)).await;
    }
    release.work("mail", 0).await;
    let commit = json!({"topic": "mail", "partition": 0, "group_id": "mail", "offset": 0});
    ask(&release.cluster, "POST", "/commit", &commit).await;
    eventually("the finished record is gone", TOPIC_DEADLINE, async || {
        ensure!(items(&release.state().await?["mail/0"]).count() == 2);
        Ok(())
    })
    .await;
    release.set_prefix("team.").await;

    release.declare("jobs", held("jobs")).await;
    for name in ["bills", "mail"] {
        release.subscribe(name, json!({"topic": name})).await;
    }

    for (name, groups) in [
        ("jobs", json!(["jobs"])),
        ("bills", json!(["team.bills"])),
        ("mail", json!(["mail", "team.mail"])),
    ] {
        release.waiting_for(name, groups).await;
    }
    release.check_restore().await;
}

/// Returns a release whose Subscription `mail` is older than the prefix, and has three waiting jobs
/// in each of the topics `a` and `b`.
async fn with_backlog(team: &Space) -> Release<'_> {
    let mut release = Release::install(team, Manifests::default()).await;
    for name in ["a", "b", "unread"] {
        release
            .declare(name, json!({"retention": {"groups": ["mail"]}}))
            .await;
    }
    release
        .subscribe("mail", json!({"topic": "a,b", "from": "latest"}))
        .await;
    for name in ["a", "b", "unread"] {
        release.publish(name, 0).await;
    }
    release.set_prefix("team.").await;
    release
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs a control plane: make operator"]
async fn latest_skips_nothing_in_a_slow_restore_with_newer_manifests() {
    let team = ApiServer::separate().await.namespace("team").await;
    let mut release = with_backlog(&team).await;
    release.declare("c", json!({})).await;
    release.publish("c", 0).await;
    let directory = TempDir::new().unwrap();
    let backup = directory.path().to_str().unwrap();
    release.pubsub(&["backup", backup]).await;
    release
        .subscribe("mail", json!({"topic": "a,b,c", "from": "latest"}))
        .await;

    let release = Release::install(&team, release.lose().await).await;
    release
        .pubsub(&["restore", backup, "--topic", "team.c"])
        .await;
    release.pubsub(&["restore", backup, "--topic", "a"]).await;
    let status = release.selecting("mail", "a,team.b,team.c").await;
    assert_eq!(pick(&status, &["group", "unfinished"]), json!(["mail", 6]));

    release.pubsub(&["restore", backup]).await;
    let status = release.selecting("mail", "a,b,team.c").await;
    assert_eq!(pick(&status, &["group", "unfinished"]), json!(["mail", 9]));
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs a control plane: make operator"]
async fn a_subscription_that_is_recreated_with_more_topics_keeps_its_backlog() {
    let team = ApiServer::separate().await.namespace("team").await;
    let mut release = with_backlog(&team).await;
    release.declare("c", json!({})).await;

    delete(&team, "pss/mail").await;
    release
        .subscribe("mail", json!({"topic": "a,b,c", "from": "latest"}))
        .await;

    let status = release.status("mail").await;
    assert_eq!(pick(&status, &["group", "unfinished"]), json!(["mail", 6]));
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs a control plane: make operator"]
async fn a_topic_keeps_the_backlog_of_a_group_that_no_subscription_continues() {
    let team = ApiServer::separate().await.namespace("team").await;
    let mut release = with_backlog(&team).await;
    delete(&team, "pss/mail").await;
    release.declare("mail", json!({"partitions": 1})).await;
    release.subscribe("mail", json!({"topic": "mail"})).await;
    release.work("mail", 0).await;

    release
        .subscribe("mail", json!({"topic": "mail,a", "from": "latest"}))
        .await;

    let warnings = release.status("mail").await["warnings"].to_string();
    assert!(warnings.contains("group mail has a queue"), "{warnings}");
    release.waiting_for("a", json!(["mail", "team.mail"])).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs a control plane: make operator"]
async fn latest_skips_nothing_if_a_topic_without_the_group_is_restored_first() {
    let team = ApiServer::separate().await.namespace("team").await;
    let mut release = with_backlog(&team).await;
    let directory = TempDir::new().unwrap();
    let backup = directory.path().to_str().unwrap();
    release.pubsub(&["backup", backup]).await;
    release
        .subscribe("mail", json!({"topic": "a,unread", "from": "latest"}))
        .await;

    let release = Release::install(&team, release.lose().await).await;
    release
        .pubsub(&["restore", backup, "--topic", "unread"])
        .await;
    release.selecting("mail", "team.a,unread").await;
    release.pubsub(&["restore", backup]).await;

    let status = release.selecting("mail", "a,unread").await;
    assert_eq!(pick(&status, &["group", "unfinished"]), json!(["mail", 6]));
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs a control plane: make operator"]
async fn a_restored_topic_waits_for_its_earlier_group_without_a_subscription() {
    let team = ApiServer::separate().await.namespace("team").await;
    let mut release = with_backlog(&team).await;
    let mut spec = json!({"retention": {"groups": ["mail"]}});
    release.declare("c", spec.clone()).await;
    release.subscribe("mail", json!({"topic": "c"})).await;
    release.waiting_for("c", json!(["mail"])).await;
    let directory = TempDir::new().unwrap();
    let backup = directory.path().to_str().unwrap();
    release
        .pubsub(&["backup", backup, "--topic", "team.c"])
        .await;
    release.manifests.subscriptions.clear();

    let mut release = Release::install(&team, release.lose().await).await;
    release.pubsub(&["restore", backup]).await;
    release
        .subscribe("mail", json!({"topic": "c", "from": "latest"}))
        .await;

    // The operator has seen the restored groups by the time that it applies a new spec.
    spec["dedupWindow"] = json!("1m");
    release.declare("c", spec).await;
    release.waiting_for("c", json!(["mail", "team.mail"])).await;
}
