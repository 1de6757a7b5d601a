//! Backups of mirrors and of frozen topics.

use super::{
    await_committed, await_copy, await_field, call, clusters, commit, create, done, get,
    one_broker, promote, publish, start_worker,
};
use pubsub_tests::cluster::Cluster;
use pubsub_tests::cluster::process::binary;
use serde_json::{Value, json};
use std::process::Stdio;
use tokio::process::Command;

const DELAYED: &str = "/topics/t/delayed";

/// Backs up `standby`, restores the backup into a new cluster, and checks that clients can use it.
async fn assert_restores_writable(standby: &Cluster, mode: &str) {
    await_field(standby, "/admin/topics/t", "/mirror/mode", json!(mode)).await;
    let restored = Cluster::ready(one_broker()).await;
    let backup = standby.dir().join("backup");
    for (action, cluster) in [("backup", standby), ("restore", &restored)] {
        let mut command = Command::new(binary("pubsub"));
        command
            .arg(action)
            .arg(&backup)
            .env("PUBSUB_BROKERS", cluster.url(1))
            .stdin(Stdio::null())
            .kill_on_drop(true);
        done(&mut command).await;
    }

    assert_eq!(await_copy(standby, &restored, "t", 0).await.len(), 5);
    await_committed(&restored, "readers", 2).await;
    await_field(&restored, DELAYED, "/count", json!(1)).await;
    let described = get(&restored, "/admin/topics/t").await.unwrap();
    assert_eq!(described["mirror"], Value::Null);

    publish(&restored, "t", 5..6).await;
    commit(&restored, "t", "readers", 5).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_backup_of_a_mirror_or_a_frozen_topic_restores_an_ordinary_topic() {
    let (source, target) = clusters(one_broker).await;
    create(&source, json!({"name": "t"})).await;
    publish(&source, "t", 0..5).await;
    commit(&source, "t", "readers", 2).await;
    let in_an_hour = "POST /topics/t/publish?delay_ms=3600000";
    call(&source, in_an_hour, json!({"value": 100})).await;

    let _worker = start_worker(&source, &target, "t");
    let has_snapshot = "/mirror/copy/has_snapshot";
    await_field(&target, "/admin/topics/t", has_snapshot, json!(true)).await;
    assert_restores_writable(&target, "mirror").await;

    promote(&source, &target).await;
    assert_restores_writable(&source, "frozen").await;
}
