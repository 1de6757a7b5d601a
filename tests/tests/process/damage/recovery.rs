//! Most voters' volumes fail at once. `pubsub cluster recover` does what its dry run reports.

use super::{TIMEOUT, await_text, flip_size, orders, pubsub, start};
use anyhow::ensure;
use pubsub_tests::cluster::Cluster;
use pubsub_tests::cluster::await_condition::eventually;
use pubsub_tests::cluster::topic::Topic;
use serde_json::{Value, json};

/// Waits for a plan that recovers from broker 1 with this result, and carries it out.
async fn recover(cluster: &Cluster, incomplete: Value) {
    eventually("the dry run predicts the result", TIMEOUT, async || {
        let plan: Value = serde_json::from_str(&pubsub(cluster, "cluster recover -o json").await?)?;
        let found = json!([plan["broker"], plan["lost"], plan["incomplete"]]);
        ensure!(found == json!([1, [2, 3], incomplete]), "{plan}");
        Ok(())
    })
    .await;
    // The request is refused while gossip still lists the lost brokers.
    eventually("the recovery is accepted", TIMEOUT, async || {
        pubsub(cluster, "cluster recover --lost 2 --lost 3").await
    })
    .await;
}

fn replace_volumes(cluster: &Cluster, ids: &[u32]) {
    ids.iter().for_each(|id| cluster.kill9(*id));
    ids.iter().for_each(|id| cluster.wipe(*id));
    ids.iter().for_each(|id| cluster.start_broker(*id));
}

#[tokio::test(flavor = "multi_thread")]
async fn two_corrupt_catalogs_are_replaced_after_a_recovery() {
    let cluster = start(3, &[]).await;
    let (topic, records) = orders(&cluster).await;
    [2, 3].into_iter().for_each(|id| cluster.kill9(id));
    for id in [2, 3] {
        flip_size(&cluster.place(id).data);
        cluster.start_broker(id);
    }

    recover(&cluster, json!([])).await;
    await_text(&cluster, 3, "/healthz/cluster", r#""status":"ok""#).await;
    assert_eq!(topic.equal_log(&cluster.ids()).await, records);
}

async fn restore_old_copies(restored: &[u32], replaced: &[u32]) {
    let cluster = start(3, &[]).await;
    let single = Topic::create(&cluster, 1, "single", "rf=1&owner_id=2&wait=ready").await;
    single.publish(2, "in the copy").await;
    for id in restored {
        cluster.sigterm(*id).await.unwrap();
        cluster.copy_volume(*id).unwrap();
        cluster.start_broker(*id);
        cluster.wait_ready().await;
    }
    let (topic, records) = orders(&cluster).await;
    single.publish(2, "lost").await;

    restored.iter().for_each(|id| cluster.kill9(*id));
    replace_volumes(&cluster, replaced);
    for id in restored {
        cluster.roll_volume_back(*id).unwrap();
        cluster.start_broker(*id);
    }

    recover(
        &cluster,
        json!([{"topic": single.name, "partition": 0, "best": 2, "log_end": 1}]),
    )
    .await;
    assert_eq!(single.leader().await, 2);
    assert_eq!(single.publish(2, "new").await, 1);
    assert_eq!(topic.equal_log(&cluster.ids()).await, records);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_old_copy_is_reported_as_lost_and_leads_what_only_it_has() {
    restore_old_copies(&[2], &[3]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn two_old_copies_do_not_displace_the_intact_volume() {
    restore_old_copies(&[2, 3], &[]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn volumes_that_were_copied_one_after_the_other_ask_for_a_recovery() {
    let cluster = start(3, &[]).await;
    orders(&cluster).await;
    for id in cluster.ids() {
        cluster.sigterm(id).await.unwrap();
        cluster.copy_volume(id).unwrap();
        cluster.start_broker(id);
        cluster.wait_ready().await;
    }

    for id in cluster.ids() {
        cluster.kill9(id);
        cluster.roll_volume_back(id).unwrap();
    }
    cluster
        .ids()
        .into_iter()
        .for_each(|id| cluster.start_broker(id));
    for id in cluster.ids() {
        eventually("the log names the way out", TIMEOUT, async || {
            ensure!(
                cluster.log(id).contains("run `pubsub cluster recover`"),
                "broker {id}"
            );
            Ok(())
        })
        .await;
    }
}
