//! Mirroring with authentication in both clusters.

mod hidden;

use super::{
    await_committed, await_copy, await_field, await_problem, call, clusters, command, commit,
    create, done, get, one_broker, output, publish, run_command,
};
use pubsub_client::peer_auth::PeerSecret;
use pubsub_client::ticket;
use pubsub_core::access::Subject;
use pubsub_tests::cluster::{SECRET, Settings};
use pubsub_tests::http::show;
use serde_json::json;
use std::time::Duration;
use tokio::process::Command;

fn token(subject: Subject) -> String {
    let secret = PeerSecret::new(SECRET).unwrap();
    ticket::issue(&secret, subject, Duration::from_secs(600))
}

fn with_authentication() -> Settings {
    Settings {
        environment: vec![("PUBSUB_AUTH".to_owned(), "on".to_owned())],
        ..one_broker()
    }
}

fn with_tokens(mut command: Command, source: &str, target: &str) -> Command {
    command
        .env("PUBSUB_SOURCE_TOKEN", source)
        .env("PUBSUB_TOKEN", target);
    command
}

#[tokio::test(flavor = "multi_thread")]
async fn a_reader_can_be_mirrored_and_only_an_administrator_promotes() {
    let (source, target) = clusters(with_authentication).await;
    let root = token(Subject::Administrator);
    show(&source.url(1), &root);
    show(&target.url(1), &root);
    let reader = token(Subject::ServiceAccount("shop/mirror".to_owned()));
    let grant = json!({
        "service_accounts": ["shop/mirror"], "topics": ["*"], "groups": ["*"], "allow": ["read"],
    });
    call(&source, "PUT /admin/grants/mirror", grant).await;
    create(&source, json!({"name": "t"})).await;
    publish(&source, "t", 0..3).await;
    commit(&source, "t", "readers", 1).await;

    // The source would accept the target's token, so the first case shows that it is not sent.
    let run = || run_command(&source, &target, "t");
    for (for_source, for_target) in [("", root.as_str()), (reader.as_str(), reader.as_str())] {
        let refused = output(&mut with_tokens(run(), for_source, for_target)).await;
        assert_eq!(refused.status.code(), Some(4), "{refused:?}");
        let said = String::from_utf8_lossy(&refused.stderr);
        assert_eq!(said.contains("PUBSUB_SOURCE_TOKEN"), for_source.is_empty());
    }

    let _worker = with_tokens(run(), &reader, &root).spawn().unwrap();
    await_committed(&target, "readers", 1).await;

    let promote = || command(&source, &target, &["promote"]);
    let refused = output(&mut with_tokens(promote(), &reader, &root)).await;
    assert_eq!(refused.status.code(), Some(4), "{refused:?}");
    publish(&source, "t", 3..4).await;

    call(&source, "PUT /admin/tenants/shop", json!({})).await;
    let promoted = output(&mut with_tokens(promote(), &root, &root)).await;
    assert!(promoted.status.success(), "{promoted:?}");
    let said = String::from_utf8_lossy(&promoted.stderr);
    let (before, _) = said.split_once("freezing the source").unwrap();
    for warning in ["clients: mirror", "clients: shop", "only administrators"] {
        assert!(before.contains(warning), "{said}");
    }
    assert_eq!(await_copy(&source, &target, "t", 0).await.len(), 4);
    publish(&target, "t", 4..5).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_topic_that_is_visible_but_unreadable_does_not_hold_up_the_others() {
    let (source, target) = clusters(with_authentication).await;
    let root = token(Subject::Administrator);
    show(&source.url(1), &root);
    show(&target.url(1), &root);
    for (name, allow) in [("t", "read"), ("unreadable", "publish")] {
        let grant = json!({
            "service_accounts": ["shop/mirror"], "topics": [name], "groups": ["*"], "allow": [allow],
        });
        call(&source, &format!("PUT /admin/grants/{name}"), grant).await;
        create(&source, json!({"name": name, "partitions": 4})).await;
    }
    publish(&source, "t", 0..3).await;
    commit(&source, "t", "readers", 1).await;

    let reader = token(Subject::ServiceAccount("shop/mirror".to_owned()));
    let _worker = with_tokens(run_command(&source, &target, "*"), &reader, &root)
        .spawn()
        .unwrap();

    await_committed(&target, "readers", 1).await;
    await_problem(&target, "unreadable", "may not read").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn what_the_source_hides_is_not_taken_as_deleted() {
    for is_kafka in [false, true] {
        let (source, target) = clusters(with_authentication).await;
        let root = token(Subject::Administrator);
        show(&source.url(1), &root);
        show(&target.url(1), &root);
        let allow = async |names: &[&str]| {
            let grant = json!({
                "service_accounts": ["shop/mirror"], "topics": names, "groups": names, "allow": ["read"],
            });
            call(&source, "PUT /admin/grants/mirror", grant).await;
        };
        allow(&["*"]).await;
        create(&source, json!({"name": "t"})).await;
        publish(&source, "t", 0..3).await;
        for name in ["hidden", "deleted"] {
            create(&source, json!({"name": name})).await;
            commit(&source, "t", name, 1).await;
        }

        let reader = token(Subject::ServiceAccount("shop/mirror".to_owned()));
        let mut run = with_tokens(run_command(&source, &target, "*"), &reader, &root);
        if is_kafka {
            run.env(
                "PUBSUB_SOURCE",
                format!("kafka://{}", source.place(1).kafka),
            )
            .env("PUBSUB_SOURCE_MECHANISM", "PLAIN")
            .env("PUBSUB_SOURCE_USER", "token")
            .env("PUBSUB_SOURCE_PASSWORD", &reader);
        }
        let _worker = run.spawn().unwrap();
        await_committed(&target, "hidden", 1).await;
        await_committed(&target, "deleted", 1).await;

        call(&source, "DELETE /groups/deleted", json!(null)).await;
        call(&source, "DELETE /admin/topics/deleted", json!(null)).await;
        allow(&["t", "deleted"]).await;

        await_problem(&target, "t", "may not read group hidden").await;
        await_problem(&target, "hidden", "keep the mirror").await;
        await_problem(&target, "deleted", "was deleted").await;
        await_committed(&target, "hidden", 1).await;
        assert!(get(&target, "/groups/deleted").await.is_err());
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_kafka_source_gets_the_token_from_its_file() {
    for settings in [with_authentication, one_broker] {
        let (source, target) = clusters(settings).await;
        let root = token(Subject::Administrator);
        show(&source.url(1), &root);
        create(&source, json!({"name": "t"})).await;
        publish(&source, "t", 0..3).await;
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, format!("{root}\n")).unwrap();

        let kafka = format!("kafka://{}", source.place(1).kafka);
        let arguments = ["promote", "--topic", "t", "-o", "json", "--source", &kafka];
        let mut promote = with_tokens(command(&source, &target, &arguments), "", &root);
        let promoted = done(promote.arg("--source-token-file").arg(file.path())).await;

        assert_eq!(promoted["topics"][0]["ends"], json!([3]));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn grants_and_tenants_are_copied_on_request() {
    let (source, target) = clusters(with_authentication).await;
    let root = token(Subject::Administrator);
    show(&source.url(1), &root);
    show(&target.url(1), &root);
    let grant = |user: &str, password: &str| {
        json!({
            "service_accounts": ["shop/app"], "scram_users": [{"name": user, "password": password}],
            "topics": ["*"], "allow": ["read"],
        })
    };
    let grants = "/admin/grants?verifiers=true";
    let with_grants = |mut command: Command, for_source: &str| {
        command.arg("--grants");
        with_tokens(command, for_source, &root)
    };
    call(&source, "PUT /admin/grants/app", grant("ann", "first")).await;
    call(&source, "PUT /admin/grants/revoked", grant("bob", "first")).await;
    call(&source, "PUT /admin/tenants/shop", json!({})).await;
    create(&source, json!({"name": "shop.t"})).await;

    let run = || run_command(&source, &target, "*");
    let promote = || command(&source, &target, &["promote"]);
    let app = token(Subject::ServiceAccount("shop/app".to_owned()));
    for command in [run(), promote()] {
        let refused = output(&mut with_grants(command, &app)).await;
        assert_eq!(refused.status.code(), Some(4), "{refused:?}");
    }

    let mut worker = with_grants(run(), &root).spawn().unwrap();
    await_field(&target, "/admin/tenants/shop", "/prefix", json!("shop.")).await;
    call(&source, "DELETE /admin/grants/revoked", json!(null)).await;
    await_field(&target, grants, "", get(&source, grants).await.unwrap()).await;
    worker.kill().await.unwrap();

    call(&source, "PUT /admin/grants/app", grant("ann", "second")).await;
    call(&target, "PUT /admin/grants/own", grant("eve", "first")).await;
    publish(&source, "shop.t", 0..3).await;
    done(&mut with_grants(promote(), &root)).await;

    let copied = get(&target, grants).await.unwrap();
    assert_eq!(copied["app"], get(&source, grants).await.unwrap()["app"]);
    assert!(copied["own"].is_object(), "{copied}");
    show(&target.url(1), &app);
    assert_eq!(await_copy(&source, &target, "shop.t", 0).await.len(), 3);

    show(&target.url(1), &root);
    call(&target, "DELETE /admin/grants/app", json!(null)).await;
    done(&mut with_grants(promote(), &root)).await;
    let kept = get(&target, grants).await.unwrap();
    assert!(kept["app"].is_null(), "{kept}");
}
