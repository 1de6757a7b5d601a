//! The options of `pubsub mirror`, each beside a run without it.

use super::{
    WAIT_MAX, assert_read_only, await_committed, await_copy, call, clusters, command, commit,
    create, done, get, one_broker, output, publish, records, start_worker,
};
use anyhow::ensure;
use pubsub_client::peer_auth::PeerSecret;
use pubsub_client::ticket;
use pubsub_core::access::Subject;
use pubsub_tests::cluster::await_condition::eventually;
use pubsub_tests::cluster::process::binary;
use pubsub_tests::cluster::{Cluster, SECRET, Settings};
use pubsub_tests::http::show;
use rcgen::{
    BasicConstraints, CertificateParams, CertifiedIssuer, DistinguishedName, DnType, IsCa, KeyPair,
};
use serde_json::json;
use std::time::Duration;
use tempfile::TempDir;
use tokio::process::Command;

fn command_line(source: &Cluster, target: &Cluster, line: &str) -> Command {
    let mut command = command(source, target, &line.split_whitespace().collect::<Vec<_>>());
    command
        .env_clear()
        .env("PUBSUB_SOURCE", source.url(1))
        .env("PUBSUB_BROKERS", target.url(1))
        .env("XDG_CONFIG_HOME", source.dir());
    command
}

async fn fill(cluster: &Cluster, topic: &str) {
    create(cluster, json!({"name": topic, "partitions": 1})).await;
    publish(cluster, topic, 0..3).await;
}

async fn freeze(cluster: &Cluster, topic: &str) {
    for action in ["stop_consumers", "freeze"] {
        let changes = json!({"changes": [{"topic": topic, "action": action}]});
        call(cluster, "POST /admin/mirrors", changes).await;
    }
}

async fn assert_rejects_records(cluster: &Cluster, topic: &str) {
    let operation = format!("POST /topics/{topic}/publish");
    assert_read_only(cluster, &operation, json!({"value": 0})).await;
}

async fn has_topic(cluster: &Cluster, topic: &str) -> bool {
    let path = format!("/admin/topics/{topic}");
    get(cluster, &path).await.is_ok()
}

/// Returns a directory with `ca.crt`, a broker's certificate `tls`, and the client certificate `app`.
fn certificates() -> TempDir {
    let dir = TempDir::new().unwrap();
    let write = |name: &str, pem: String| std::fs::write(dir.path().join(name), pem).unwrap();
    let named = |name: &str| {
        let mut params = CertificateParams::new(["127.0.0.1".to_owned()]).unwrap();
        params.distinguished_name = DistinguishedName::new();
        params.distinguished_name.push(DnType::CommonName, name);
        params
    };

    let mut params = named("authority");
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let authority = CertifiedIssuer::self_signed(params, KeyPair::generate().unwrap()).unwrap();
    write("ca.crt", authority.pem());
    for name in ["tls", "app"] {
        let key = KeyPair::generate().unwrap();
        let certificate = named(name).signed_by(&key, &authority).unwrap();
        write(&format!("{name}.crt"), certificate.pem());
        write(&format!("{name}.key"), key.serialize_pem());
    }
    dir
}

fn with_variables(variables: &[(&str, &str)]) -> Settings {
    let owned = |(name, value): &(&str, &str)| (name.to_string(), value.to_string());
    Settings {
        environment: variables.iter().map(owned).collect(),
        ..one_broker()
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn topic_limits_what_is_copied_promoted_and_unfrozen() {
    let (source, target) = clusters(one_broker).await;
    for topic in ["t1", "t2", "t3", "other"] {
        fill(&source, topic).await;
    }
    let _worker = start_worker(&source, &target, "t*");
    for topic in ["t1", "t2", "t3"] {
        await_copy(&source, &target, topic, 0).await;
    }
    assert!(!has_topic(&target, "other").await);

    done(&mut command_line(&source, &target, "promote --topic t1")).await;
    publish(&target, "t1", 3..4).await;
    assert_rejects_records(&target, "t2").await;
    publish(&source, "t2", 3..4).await;

    done(&mut command_line(&source, &target, "promote")).await;
    publish(&target, "t2", 4..5).await;

    done(&mut command_line(&source, &source, "unfreeze --topic t3")).await;
    publish(&source, "t3", 3..4).await;
    assert_rejects_records(&source, "t2").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn snapshot_interval_holds_back_offsets_but_not_records() {
    let (source, target) = clusters(one_broker).await;
    fill(&source, "t").await;
    commit(&source, "t", "readers", 0).await;
    let mut rare = command_line(&source, &target, "run --topic t --snapshot-interval 1h");
    let mut rare = rare.spawn().unwrap();
    await_committed(&target, "readers", 0).await;

    commit(&source, "t", "readers", 1).await;
    publish(&source, "t", 3..4).await;
    await_copy(&source, &target, "t", 0).await;
    // That exceeds the default, and the time between two of the worker's reports.
    eventually("the snapshot is 12 s old", WAIT_MAX, async || {
        let copy = &get(&target, "/admin/topics/t").await?["mirror"]["copy"];
        ensure!(copy["snapshot_age_ms"].as_u64() > Some(12_000), "{copy}");
        Ok(())
    })
    .await;
    let group = get(&target, "/groups/readers").await.unwrap();
    assert_eq!(group["partitions"][0]["committed"], 0);

    rare.kill().await.unwrap();
    let _frequent = start_worker(&source, &target, "t");
    await_committed(&target, "readers", 1).await;
    commit(&source, "t", "readers", 2).await;
    await_committed(&target, "readers", 2).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn connection_options_choose_another_target_than_the_environment() {
    let files = certificates();
    let dir = files.path().to_str().unwrap();
    let (source, target) = tokio::join!(
        Cluster::ready(one_broker()),
        Cluster::ready(with_variables(&[("PUBSUB_TLS_DIR", dir)]))
    );
    let url = target.url(1);
    let https = format!("--brokers {}", url.replace("http", "https"));
    let mut profile = Command::new(binary("pubsub"));
    profile.args(["profile", "set", "other", "--brokers", &url]);
    done(profile.env("XDG_CONFIG_HOME", source.dir())).await;

    // PUBSUB_BROKERS names the source.
    let mirror = |line: String| command_line(&source, &source, &line);
    let cases = [
        format!("--brokers {url}"),
        format!("--broker {url}"),
        "--profile other".to_owned(),
        format!("{https} --ca-file {dir}/ca.crt"),
    ];
    for (n, options) in cases.iter().enumerate() {
        let topic = &format!("t{n}");
        fill(&source, topic).await;
        let mut run = mirror(format!("run --topic {topic} {options}"));
        let mut worker = run.spawn().unwrap();
        await_copy(&source, &target, topic, 0).await;
        worker.kill().await.unwrap();

        let status = done(&mut mirror(format!("status -o json {options}"))).await;
        assert_eq!(status["topics"][n]["mirror"]["mode"], "mirror", "{status}");

        done(&mut mirror(format!("promote --topic {topic} {options}"))).await;
        publish(&target, topic, 3..4).await;

        freeze(&target, topic).await;
        done(&mut mirror(format!("unfreeze --topic {topic} {options}"))).await;
        publish(&target, topic, 4..5).await;
    }

    let untrusted = output(&mut mirror(format!("status {https}"))).await;
    assert_eq!(untrusted.status.code(), Some(3), "{untrusted:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn source_options_reach_a_source_with_tls_and_authentication() {
    let files = certificates();
    let dir = files.path().to_str().unwrap();
    let protected = with_variables(&[
        ("PUBSUB_AUTH", "on"),
        ("PUBSUB_TLS_DIR", dir),
        ("PUBSUB_TLS_CLIENT_CA_FILE", &format!("{dir}/ca.crt")),
    ]);
    let (source, target) = tokio::join!(Cluster::ready(protected), Cluster::ready(one_broker()));
    let secret = PeerSecret::new(SECRET).unwrap();
    let root = ticket::issue(&secret, Subject::Administrator, Duration::from_secs(3_600));
    show(&source.url(1), &root);
    for (name, text) in [("token", &*root), ("right", "pencil"), ("wrong", "pen")] {
        std::fs::write(files.path().join(name), format!("{text}\n")).unwrap();
    }
    let grant = json!({
        "scram_users": [{"name": "ann", "password": "pencil"}], "certificates": ["CN=app"],
        "topics": ["*"], "groups": ["*"], "allow": ["read"],
    });
    call(&source, "PUT /admin/grants/mirror", grant).await;

    // PUBSUB_SOURCE names the target.
    let mirror = |line: String| command_line(&target, &target, &line.replace("DIR", dir));
    let https = format!("--source https://{}", source.place(1).http);
    let kafka = format!("--source kafka+tls://{}", source.place(1).kafka);
    let trust = "--source-ca-file DIR/ca.crt";
    let token = "--source-token-file DIR/token";
    let login = |mechanism: &str, user: &str, password: &str| {
        format!(
            "{kafka} {trust} --source-mechanism {mechanism} --source-user {user} \
             --source-password-file DIR/{password}"
        )
    };

    fill(&source, "t").await;
    for options in [
        format!("{trust} {token}"),
        format!("{https} {token}"),
        format!("{https} {trust}"),
        format!("{kafka} {trust}"),
        login("SCRAM-SHA-256", "bob", "right"),
        login("SCRAM-SHA-256", "ann", "wrong"),
        login("SCRAM-SHA-256", "token", "token"),
    ] {
        let mut promote = mirror(format!("promote --topic t --timeout 3s {options}"));
        let refused = output(&mut promote).await;
        assert!(!refused.status.success(), "{options}");
        assert!(!has_topic(&target, "t").await, "{options}");
    }

    let accepted = [
        format!("{https} {trust} {token}"),
        format!("{kafka} {trust} --source-cert-file DIR/app.crt --source-key-file DIR/app.key"),
        login("SCRAM-SHA-256", "ann", "right"),
        login("PLAIN", "token", "token"),
    ];
    for (n, options) in accepted.iter().enumerate() {
        let topic = &format!("t{n}");
        fill(&source, topic).await;
        let mut run = mirror(format!("run --topic {topic} {options}"));
        let mut worker = run.spawn().unwrap();
        eventually("the records are copied", WAIT_MAX, async || {
            ensure!(records(&target, topic, 0).await?.len() == 3);
            Ok(())
        })
        .await;
        worker.kill().await.unwrap();

        publish(&source, topic, 3..4).await;
        let mut promote = mirror(format!("promote --topic {topic} -o json {options}"));
        let promoted = done(&mut promote).await;
        assert_eq!(promoted["topics"][0]["ends"], json!([4]), "{options}");
    }
}
