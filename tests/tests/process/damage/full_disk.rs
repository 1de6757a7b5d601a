//! A broker starts on a disk that another program keeps full.

use super::{orders, start_on_volumes};

#[tokio::test(flavor = "multi_thread")]
async fn a_broker_starts_repeatedly_without_free_bytes_or_ballast() {
    let Some(cluster) = start_on_volumes(1, &[]).await else {
        return;
    };
    let (topic, records) = orders(&cluster).await;
    let ballast = cluster.place(1).data.join("meta.ballast");

    for is_killed in [true, true, false, false, true, true] {
        match is_killed {
            true => cluster.kill9(1),
            false => assert!(cluster.sigterm(1).await.unwrap().success()),
        }
        cluster.volume(1, |volume| volume.fill(0)).unwrap();
        cluster.start_broker(1);
        cluster.wait_ready().await;
        assert_eq!(topic.equal_log(&[1]).await, records);
        // Only the first start may use it.
        if ballast.exists() {
            std::fs::remove_file(&ballast).unwrap();
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_ballast_is_enough_for_a_start_without_write_ahead_logs() {
    let Some(cluster) = start_on_volumes(1, &[]).await else {
        return;
    };
    let (topic, records) = orders(&cluster).await;
    cluster.sigterm(1).await.unwrap();
    // Both `sqlite3` and earlier releases remove these files when they exit.
    for entry in cluster.place(1).data.read_dir().unwrap().flatten() {
        if entry.file_name().to_string_lossy().contains(".sqlite-") {
            std::fs::remove_file(entry.path()).unwrap();
        }
    }

    cluster.volume(1, |volume| volume.fill(0)).unwrap();
    cluster.start_broker(1);
    cluster.wait_ready().await;
    assert_eq!(topic.equal_log(&[1]).await, records);
}
