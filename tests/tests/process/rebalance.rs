//! A cluster that grows and shrinks while clients publish.

use anyhow::ensure;
use pubsub_client::Client;
use pubsub_client::admin::Admin;
use pubsub_core::ids::BrokerId;
use pubsub_core::wire::rebalance::RebalancePlan;
use pubsub_tests::cluster::await_condition::eventually;
use pubsub_tests::cluster::shared::alone;
use pubsub_tests::cluster::topic::Topic;
use pubsub_tests::cluster::{Cluster, Settings};
use pubsub_tests::http::Http;
use pubsub_tests::workload::load::Load;
use std::sync::Arc;
use std::time::Duration;

const DEADLINE: Duration = Duration::from_secs(180);

/// Waits until no rebalance is running and `count` brokers share replicas and leaders evenly.
async fn even(admin: &Admin, count: usize) -> RebalancePlan {
    let look = || async {
        let plan = admin.rebalance_plan().await?;
        let shares: Vec<_> = plan
            .brokers
            .iter()
            .filter(|share| share.replicas > 0)
            .collect();
        let is_even = shares.iter().all(|one| {
            shares
                .iter()
                .all(|other| one.replicas <= other.replicas + 1 && one.leaders <= other.leaders + 1)
        });
        ensure!(
            plan.is_idle() && shares.len() == count && is_even,
            "{plan:?}"
        );
        Ok(plan)
    };
    eventually("replicas and leaders are even", DEADLINE, look).await
}

/// Waits until none of the brokers 1 to 3 mentions the address of broker `id` in its status
/// responses.
async fn assert_unknown(cluster: &Cluster, id: u32) {
    for via in 1..=3 {
        let look = || async {
            for path in [
                "/admin/brokers",
                "/admin/overview",
                "/stats",
                "/healthz/cluster",
            ] {
                let text = Http::new()
                    .get(&format!("{}{path}", cluster.url(via)))
                    .await?
                    .text();
                ensure!(!text.contains(&cluster.url(id)), "{path}: {text}");
            }
            Ok(())
        };
        eventually("the broker is forgotten everywhere", DEADLINE, look).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn three_brokers_become_five_and_three_again_without_losing_a_record() {
    let _alone = alone().await;
    let environment = vec![("PUBSUB_BALANCE".to_owned(), "auto".to_owned())];
    let cluster = Arc::new(
        Cluster::ready(Settings {
            environment,
            ..Settings::default()
        })
        .await,
    );
    let admin = Client::new(&cluster.urls()).unwrap().admin();
    Topic::create(&cluster, 1, "wide", "rf=2&partitions=30").await;
    let mut loaded = Vec::new();
    for number in 0..4 {
        let topic = Topic::create(&cluster, 1, &format!("loaded-{number}"), "rf=3").await;
        loaded.push((Load::start(&cluster, &topic, 1, 1), topic));
    }
    let pinned = &loaded[0].1;
    admin
        .elect(&pinned.name, Some(0), Some(BrokerId(2)), false)
        .await
        .unwrap();

    [4, 5].into_iter().for_each(|id| cluster.add_broker(id));
    let moving = || async {
        let plan = admin.rebalance_plan().await?;
        ensure!(
            plan.brokers
                .iter()
                .any(|share| share.broker_id.0 > 3 && share.replicas > 0),
            "{plan:?}"
        );
        Ok(())
    };
    eventually("replicas move to the new brokers", DEADLINE, moving).await;
    let (controller, _) = cluster.controller().await;
    cluster.kill9(controller);
    cluster.controller_among(&cluster.others(controller)).await;
    cluster.start_broker(controller);
    let plan = even(&admin, 5).await;
    assert_eq!(
        (plan.automatic, plan.pinned_topics),
        (true, vec![pinned.name.clone()])
    );
    pinned.wait_isr(1, &[1, 2, 3]).await;
    admin.unpin(&pinned.name).await.unwrap();

    for id in [4, 5] {
        admin.drain(BrokerId(id)).await.unwrap();
        assert!(
            admin.forget_broker(BrokerId(id)).await.is_err(),
            "broker {id} still runs"
        );
    }
    assert_eq!(even(&admin, 3).await.pinned, 0);
    for id in [4, 5] {
        cluster.sigterm(id).await.unwrap();
        let forget = || async { Ok(admin.forget_broker(BrokerId(id)).await?) };
        eventually("the stopped broker is forgotten", DEADLINE, forget).await;
        assert_unknown(&cluster, id).await;
    }
    for (load, topic) in loaded {
        load.progress(10).await;
        load.stop().await.check(&topic.equal_log(&[1, 2, 3]).await);
    }

    // Broker 4 returns with its old volume, and broker 5 with a new one.
    cluster.wipe(5);
    [4, 5].into_iter().for_each(|id| cluster.start_broker(id));
    cluster.wait_ready().await;
    assert!(
        admin
            .brokers()
            .await
            .unwrap()
            .brokers
            .iter()
            .all(|broker| !broker.draining)
    );
    let cancelled = admin.cancel_rebalance().await.unwrap();
    assert!(
        !cancelled.running && cancelled.brokers.len() == 5,
        "{cancelled:?}"
    );
    assert!(admin.rebalance().await.unwrap().running);
}
