//! When the files of a corrupt volume are set aside, and when they are deleted.

use super::{
    TIMEOUT, await_metric, await_text, flip_size, orders, overwrite, pubsub, start,
    start_on_volumes,
};
use anyhow::ensure;
use pubsub_tests::cluster::Cluster;
use pubsub_tests::cluster::await_condition::eventually;
use pubsub_tests::cluster::topic::Topic;
use pubsub_tests::simulation::{self, DiskCommand};
use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

fn has_old_files(cluster: &Cluster) -> bool {
    let mut entries = cluster.place(1).data.read_dir().unwrap().flatten();
    entries.any(|entry| entry.file_name().to_string_lossy().starts_with("corrupt-"))
}

async fn stop_and_corrupt(cluster: &Cluster) {
    cluster.sigterm(1).await.unwrap();
    flip_size(&cluster.place(1).data);
}

async fn await_log(cluster: &Cluster, text: &str) {
    eventually(text, TIMEOUT, async || {
        ensure!(cluster.log(1).contains(text), "not logged");
        Ok(())
    })
    .await;
}

/// Returns a cluster whose broker 1 is stopped and corrupt, and has no space for a second copy.
async fn crowded() -> Option<(Arc<Cluster>, Topic)> {
    let cluster = start_on_volumes(3, &[("PUBSUB_MIN_FREE_BYTES", "67108864")]).await?;
    let (topic, _) = orders(&cluster).await;
    for _ in 0..30 {
        topic.publish(1, "x".repeat(150_000)).await;
    }
    stop_and_corrupt(&cluster).await;
    cluster.volume(1, |volume| volume.fill(67 << 20)).unwrap();
    Some((cluster, topic))
}

#[tokio::test(flavor = "multi_thread")]
async fn a_repair_finishes_on_a_volume_without_space_for_two_copies() {
    let Some((cluster, topic)) = crowded().await else {
        return;
    };
    cluster.start_broker(1);

    await_text(&cluster, 1, "/healthz/cluster", r#""status":"ok""#).await;
    assert_eq!(topic.equal_log(&cluster.ids()).await.len(), 330);
}

#[tokio::test(flavor = "multi_thread")]
async fn old_files_with_the_only_intact_copy_stay_and_their_broker_is_not_ready() {
    let Some((cluster, topic)) = crowded().await else {
        return;
    };
    cluster.volume(1, |volume| volume.fill(60 << 20)).unwrap();
    for id in [2, 3] {
        assert!(overwrite(&cluster.place(id).data, "order-150", "?"));
    }
    cluster.start_broker(1);

    await_text(
        &cluster,
        1,
        "/healthz/cluster",
        r#""brokers_without_vote":[]"#,
    )
    .await;
    await_text(&cluster, 1, "/readyz", "catching up").await;
    let reason = format!("no intact copy of {}/0", topic.name);
    await_log(&cluster, &reason).await;
    assert!(
        pubsub(&cluster, "cluster discard 1")
            .await
            .unwrap()
            .contains(&reason)
    );
    let refusal = pubsub(&cluster, "cluster discard 1 --files")
        .await
        .unwrap_err();
    assert!(refusal.to_string().contains(&reason), "{refusal}");
    assert!(has_old_files(&cluster));
}

#[tokio::test(flavor = "multi_thread")]
async fn health_names_old_files_and_its_command_deletes_them() {
    let cluster = start(3, &[]).await;
    let (topic, _) = orders(&cluster).await;
    stop_and_corrupt(&cluster).await;
    cluster.start_broker(1);

    let command = "cluster discard 1 --files";
    await_text(&cluster, 2, "/healthz/cluster", command).await;
    topic.wait_isr(1, &cluster.ids()).await;
    let plan = pubsub(&cluster, "cluster discard 1").await.unwrap();
    assert!(
        plan.contains("would delete") && has_old_files(&cluster),
        "{plan}"
    );

    pubsub(&cluster, command).await.unwrap();
    assert!(!has_old_files(&cluster));
    await_metric(&cluster, 1, "quarantined_volumes", |count| count == 0).await;
    await_text(&cluster, 2, "/healthz/cluster", r#""warnings":[]"#).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_volume_is_kept_if_the_other_brokers_fail_during_its_last_check() {
    let Some(cluster) = start_on_volumes(3, &[]).await else {
        return;
    };
    orders(&cluster).await;
    stop_and_corrupt(&cluster).await;
    let place = cluster.place(1);
    simulation::disk(
        place.machine(),
        DiskCommand::SyncDelay(Duration::from_secs(2)),
    );
    cluster.start_broker(1);

    await_log(&cluster, "checking whether other brokers").await;
    eventually(
        "the ports are bound for the last check",
        TIMEOUT,
        async || Ok(tokio::net::TcpStream::connect(place.http).await?),
    )
    .await;
    [2, 3].into_iter().for_each(|id| cluster.kill9(id));

    await_log(&cluster, "was kept because no majority").await;
    assert!(!has_old_files(&cluster));
}

/// Corrupts both copies of a stopped broker's election state.
fn corrupt_election_state(data: &Path) {
    for name in ["meta.sqlite", "meta-copy.sqlite"] {
        let file = File::options().write(true).open(data.join(name)).unwrap();
        let after_header =
            vec![0xff; usize::try_from(file.metadata().unwrap().len()).unwrap() - 100];
        file.write_all_at(&after_header, 100).unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_volume_without_an_intact_election_state_is_replaced() {
    let cluster = start(3, &[]).await;
    let (topic, records) = orders(&cluster).await;
    cluster.sigterm(1).await.unwrap();
    corrupt_election_state(&cluster.place(1).data);
    cluster.start_broker(1);

    await_text(&cluster, 1, "/healthz/cluster", r#""status":"ok""#).await;
    assert!(has_old_files(&cluster));
    assert_eq!(topic.equal_log(&cluster.ids()).await, records);
}

#[tokio::test(flavor = "multi_thread")]
async fn another_clusters_volume_without_an_election_state_is_kept() {
    let (cluster, other) = tokio::join!(start(3, &[]), start(1, &[]));
    cluster.sigterm(1).await.unwrap();
    other.sigterm(1).await.unwrap();

    let data = cluster.place(1).data;
    std::fs::remove_dir_all(&data).unwrap();
    std::fs::rename(other.place(1).data, &data).unwrap();
    corrupt_election_state(&data);
    cluster.start_broker(1);

    await_log(&cluster, "was kept because no majority").await;
    assert!(!has_old_files(&cluster));
}
