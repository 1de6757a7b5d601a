//! Tests of transactions during broker failures, and of transactions through
//! `PUBSUB_KAFKA_OUTSIDE_PORT`. The test producer fails on any Kafka error code that is not
//! retriable.

use super::admin::{list, producers, write_marker};
use super::{UNSTABLE_OFFSET_COMMIT, VERSIONS, committed, settings, start, write};
use pubsub_core::kafka::Api;
use pubsub_core::kafka::codec::Reader;
use pubsub_tests::cluster::shared::alone;
use pubsub_tests::cluster::topic::Topic;
use pubsub_tests::cluster::{Cluster, Settings, ports};
use pubsub_tests::kafka::Connection;
use pubsub_tests::kafka::batch::{Producer, Record, encode_in_transaction};
use pubsub_tests::kafka::client::{Target, first_partition, one_partition};
use pubsub_tests::kafka::transactions::{Transactor, Version};
use std::sync::Arc;

async fn await_replicas(cluster: &Arc<Cluster>, topic: &str) {
    cluster.wait_ready().await;
    for name in ["__groups", topic] {
        Topic::named(cluster, name).wait_isr(1, &[1, 2, 3]).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_open_transaction_continues_when_its_coordinator_or_a_leader_is_killed() {
    let _alone = alone().await;
    let cluster = Arc::new(Cluster::ready(settings()).await);
    for version in VERSIONS {
        let (name, mut producer) = start(&cluster, version).await;
        for (round, target) in (1..).zip([Target::Transaction(&name), Target::Leader(&name, 0)]) {
            await_replicas(&cluster, &name).await;
            write(&mut producer, &name, 0, "before").await;
            assert_eq!(
                producer
                    .commit_offset(&name, &name, 0, round)
                    .await
                    .unwrap(),
                0
            );
            let port = producer.client.find(target).await.unwrap().port();
            let killed = cluster
                .ids()
                .into_iter()
                .find(|id| cluster.place(*id).kafka.port() == port)
                .unwrap();
            cluster.kill9(killed);

            for partition in [1, 2, 0] {
                write(&mut producer, &name, partition, "after").await;
            }
            producer.commit().await.unwrap();
            assert_eq!(
                producer.client.offset(&name, &name, 0, true).await.unwrap(),
                (0, round)
            );
            cluster.start_broker(killed);
        }
        assert_eq!(
            committed(&mut producer.client, &name, 0).await,
            ["before", "after", "before", "after"]
        );
        assert_eq!(
            committed(&mut producer.client, &name, 2).await,
            ["after", "after"]
        );
        cluster.wait_ready().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn committed_aborted_and_open_transactions_outlast_the_loss_of_all_brokers() {
    let _alone = alone().await;
    let cluster = Arc::new(Cluster::ready(settings()).await);
    let (name, mut producer) = start(&cluster, Version::Two).await;
    write(&mut producer, &name, 0, "committed").await;
    producer.commit().await.unwrap();
    write(&mut producer, &name, 0, "aborted").await;
    producer.abort().await.unwrap();
    write(&mut producer, &name, 0, "open").await;
    assert_eq!(producer.commit_offset(&name, &name, 0, 9).await.unwrap(), 0);

    cluster.ids().into_iter().for_each(|id| cluster.kill9(id));
    cluster
        .ids()
        .into_iter()
        .for_each(|id| cluster.start_broker(id));
    await_replicas(&cluster, &name).await;
    assert_eq!(write(&mut producer, &name, 0, "continued").await, 5);
    assert_eq!(
        committed(&mut producer.client, &name, 0).await,
        ["committed"]
    );
    assert_eq!(
        producer
            .client
            .offset(&name, &name, 0, true)
            .await
            .unwrap()
            .0,
        UNSTABLE_OFFSET_COMMIT
    );
    producer.commit().await.unwrap();
    assert_eq!(
        committed(&mut producer.client, &name, 0).await,
        ["committed", "open", "continued"]
    );
    assert_eq!(
        producer.client.offset(&name, &name, 0, true).await.unwrap(),
        (0, 9)
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn the_outside_port_serves_transactions_of_every_coordinator_and_leader() {
    let _alone = alone().await;
    let cluster = Arc::new(Cluster::ready(settings()).await);
    let outside = ports::free();
    cluster.set_environment(
        1,
        &[("PUBSUB_KAFKA_OUTSIDE_PORT", &outside.port().to_string())],
    );
    cluster.restart(1);
    cluster.wait_ready().await;
    let (name, _) = start(&cluster, Version::One).await;
    let ids: Vec<_> = (0..6).map(|index| format!("outside-{index}")).collect();
    let mut expected = Vec::new();
    for (index, id) in ids.iter().enumerate() {
        let mut producer = Transactor::init(outside, id, VERSIONS[index % 2])
            .await
            .unwrap();
        for partition in [0, 1, 2, 0] {
            write(&mut producer, &name, partition, id).await;
        }
        assert_eq!(producer.commit_offset(id, &name, 0, 3).await.unwrap(), 0);
        let open = producers(&mut producer.client, &name, 1)
            .await
            .into_iter()
            .filter(|it| it.3 >= 0);
        assert_eq!(Vec::from_iter(open.map(|it| it.0)), [producer.producer.0]);
        let listed = list(
            &mut producer.client,
            Target::Broker(outside),
            (&["Ongoing"], &[], -1, None),
        )
        .await;
        assert_eq!(listed, (0, vec![format!("{id} Ongoing")]));
        let offset = if index < 4 {
            producer.commit().await.unwrap();
            expected.push(id.clone());
            3
        } else {
            assert_eq!(
                write_marker(&mut producer.client, &name, producer.producer, false).await,
                0
            );
            producer.await_state("CompleteAbort").await.unwrap();
            -1
        };
        assert_eq!(
            producer.client.offset(id, &name, 0, true).await.unwrap(),
            (0, offset)
        );
        assert_eq!(committed(&mut producer.client, &name, 2).await, expected);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn below_the_feature_level_requests_are_retriable_and_no_batch_overtakes_a_refused_one() {
    let _alone = alone().await;
    let cluster = Arc::new(Cluster::ready(Settings::default().at_first_level()).await);
    let name = Topic::create(&cluster, 1, "early", "rf=1&owner_id=1&wait=ready")
        .await
        .name;
    // Kill broker 3 to keep the cluster at a feature level that does not support transactions.
    // Enabling the Kafka port below requests a higher level, but the level cannot rise while a
    // broker is down.
    cluster.kill9(3);
    cluster.set_environment(
        1,
        &[(
            "PUBSUB_KAFKA_PORT",
            &cluster.place(1).kafka.port().to_string(),
        )],
    );
    cluster.restart(1);
    cluster.wait_broker_ready(1).await;
    Topic::named(&cluster, &name).leader_among(&[1]).await;
    let mut kafka = Connection::open(cluster.place(1).kafka).await.unwrap();

    let versions = kafka
        .call_any(Api::ApiVersions, 3, |to| {
            to.string("test").string("1").tags()
        })
        .await
        .unwrap();
    assert!(
        versions.ends_with(b"\x01\0\x1a\x02\x14transaction.version\0\x01\0\x02\0"),
        "supported, but not finalized"
    );
    let found = kafka
        .call(Api::FindCoordinator, 1, |to| to.string(&name).i8(1))
        .await
        .unwrap();
    assert!(
        found[4..6] == [0, 15] && String::from_utf8_lossy(&found).contains("not available yet"),
        "{found:?}"
    );
    assert!(
        cluster
            .log(1)
            .contains("transactions are not available yet")
    );
    for (sequence, why) in [
        (0, "not available yet"),
        (1, "an earlier batch"),
        (0, "not available yet"),
    ] {
        let batch = [encode_in_transaction(
            &[Record::of("early")],
            Producer {
                id: 7,
                epoch: 0,
                sequence,
            },
        )];
        let produced = kafka.call(Api::Produce, 8, |to| {
            one_partition(to.string(&name).i16(-1).i32(30_000), &name, |to| {
                to.i32(0).bytes(&batch)
            })
        });
        let produced = produced.await.unwrap();
        let code = first_partition(&mut Reader::new(&produced, false), |from| from.i16());
        assert!(
            code == Ok(19) && String::from_utf8_lossy(&produced).contains(why),
            "{produced:?}"
        );
    }
}
