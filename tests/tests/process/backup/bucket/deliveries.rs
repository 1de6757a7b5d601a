//! Delayed records that become due between two steps of a backup.

use super::partial::back_up_without;
use super::{World, call, delayed, done, records};
use pubsub_client::Client;
use pubsub_client::backup::Backup;
use serde_json::{Value, json};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

#[tokio::test(flavor = "multi_thread")]
async fn a_record_that_is_delivered_behind_a_gap_during_a_backup_is_saved_once() {
    let world = World::start().await;
    let cluster = &world.cluster;
    let dir = |name| world.server.dir().join(name).display().to_string();

    for (topic, place) in [
        ("bucket", "URL".to_owned()),
        ("directory", dir("saved")),
        ("resumed", dir("resumed")),
    ] {
        world.create(json!({"name": topic})).await;
        world.publish(topic, 1, "first").await;
        let client = Client::new(&cluster.urls()).unwrap();
        Backup::new(&client)
            .import(topic, 0, 1..5, &[])
            .await
            .unwrap();
        for delay_ms in [3_600_000, 3_000] {
            let publish = format!("POST /topics/{topic}/publish?delay_ms={delay_ms}");
            call(cluster, &publish, json!({"value": delay_ms})).await;
        }

        let is_delivered = Arc::new(AtomicBool::new(false));
        let is_open = Arc::clone(&is_delivered);
        let arguments = format!("{place} --topic {topic}");
        let backup = back_up_without(&world, &arguments, move |uri| {
            uri.ends_with("export?partition=0&from=0")
                && (topic == "resumed" || !is_open.load(Ordering::SeqCst))
        });
        let delivery = async {
            let read = format!("GET /topics/{topic}/records?from=5&wait_ms=20000");
            let page = call(cluster, &read, Value::Null).await;
            assert_eq!(page["records"][0]["value"], 3_000);
            is_delivered.store(true, Ordering::SeqCst);
        };
        if topic == "resumed" {
            // Dropping the command kills it.
            tokio::select! {
                ended = backup => panic!("{ended:?}"),
                () = delivery => {}
            }
            world.run(&format!("backup {arguments}")).await;
        } else {
            done(&tokio::join!(backup, delivery).0);
        }

        let copy = format!("{topic}-copy");
        world.run(&format!("restore {arguments} --as {copy}")).await;
        assert_eq!(
            delayed(cluster, &copy).await,
            delayed(cluster, topic).await[..1]
        );
        assert_eq!(records(cluster, &copy, 0).await.len(), 2);
    }
}
