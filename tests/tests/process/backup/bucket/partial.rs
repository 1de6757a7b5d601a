//! Tests of backups that lack something, in a bucket and in a directory.

use super::{World, call, done, failed, output, proxy, records, single_broker};
use crate::damage;
use object_store::ObjectStoreExt;
use pubsub_core::backup::cursor;
use pubsub_core::limits::GROUP_PARTITIONS;
use pubsub_core::wire::client::partition_of_key;
use pubsub_tests::cluster::Cluster;
use serde_json::{Value, json};
use std::process::Output;
use std::sync::{Arc, Mutex};

fn printed(output: &Output) -> Value {
    serde_json::from_slice(&output.stdout).unwrap()
}

async fn offsets(world: &World, topic: &str, partition: u32) -> Vec<Value> {
    let all = records(&world.cluster, topic, partition).await;
    all.iter().map(|record| record["offset"].clone()).collect()
}

async fn commit(world: &World) {
    let commit = json!({"topic": "orders", "partition": 0, "group_id": "readers", "offset": 0});
    call(&world.cluster, "POST /commit", commit).await;
}

async fn committed(world: &World, topic: &str) -> Value {
    let group = call(&world.cluster, "GET /groups/readers", Value::Null).await;
    let mut places = group["partitions"].as_array().unwrap().iter();
    let place = places.find(|it| it["topic"] == topic && it["partition"] == 0);
    place.unwrap()["committed"].clone()
}

/// Backs up through a proxy that fails the requests whose URI satisfies `is_down`.
pub(super) async fn back_up_without(
    world: &World,
    arguments: &str,
    is_down: impl Fn(&str) -> bool + Clone + Send + Sync + 'static,
) -> Output {
    let broker = proxy::start(world.cluster.url(1), move |request| {
        match request.uri.path_and_query().unwrap().as_str() {
            // With the brokers' addresses, the command would bypass the proxy.
            "/admin/brokers" => Some((200, "{}")),
            uri => is_down(uri).then_some((503, "")),
        }
    })
    .await;
    let line = format!("backup {arguments} --brokers http://{broker}");
    output(&mut world.command(world.server.address, &line)).await
}

#[tokio::test(flavor = "multi_thread")]
async fn what_is_intact_is_restored_at_its_offsets_and_the_rest_is_listed() {
    let world = World::start().await;
    world.create(json!({"name": "orders"})).await;
    for text in ["a", "b", "c"] {
        world.publish("orders", 1, text).await;
        commit(&world).await;
        world.back_up().await;
    }
    let in_bucket = world.run("restore URL --dry-run").await;

    // The backup loses the second record and the consumers' progress.
    let object = |chunk: &Value| format!("prod/data/{}", chunk["object"].as_str().unwrap());
    let topic = &in_bucket["topics"][0];
    let second = object(&topic["logs"][0]["chunks"][1]);
    let mut content = world.get(&second).await;
    content[500] ^= 1;
    world.put(&second, content).await;
    let progress = object(&topic["progress"]["chunks"][0]);
    world.store.delete(&progress.as_str().into()).await.unwrap();

    let line = "restore URL --topic orders --as copy";
    assert!(failed(&world.attempt(line).await, 1).contains("--allow-partial"));
    for _ in 0..2 {
        let partial = world.attempt(&format!("{line} --allow-partial")).await;
        let errors = failed(&partial, 1);
        assert!(
            errors.contains("partition 0: records at offsets 1 to 1"),
            "{errors}"
        );
        let restored = printed(&partial);
        assert_eq!(restored["topics"][0]["records"], 2, "{errors}");
        assert_eq!(restored["missing"].as_array().unwrap().len(), 2);
    }
    assert_eq!(offsets(&world, "copy", 0).await, [0, 2]);
    assert_eq!(committed(&world, "copy").await, 0);

    // The next backup does not build on the missing object.
    world.back_up().await;
    let next = printed(&world.attempt("restore URL --dry-run --allow-partial").await);
    let mut topics = next["topics"].as_array().unwrap().iter();
    let orders = topics.find(|it| it["name"] == "orders").unwrap();
    assert_ne!(object(&orders["progress"]["chunks"][0]), progress);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_tenant_is_not_created_before_its_damaged_topic_is_restored() {
    let (world, target) = tokio::join!(World::start(), single_broker());
    let tenant = json!({"quotas": {"partitions": 9}});
    call(&world.cluster, "PUT /admin/tenants/shop", tenant).await;
    world.create(json!({"name": "shop.orders"})).await;
    world.publish("shop.orders", 1, "a").await;
    world.back_up().await;

    let saved = world.run("restore URL --dry-run").await;
    let name = &saved["topics"][0]["logs"][0]["chunks"][0]["object"];
    let object = format!("prod/data/{}", name.as_str().unwrap());
    world.store.delete(&object.as_str().into()).await.unwrap();

    // The tenant's quotas could reject the records of the second restore.
    for (flag, tenants) in [("", 0), (" --allow-partial", 1)] {
        let line = format!("restore URL --brokers {}{flag}", target.url(1));
        let restored = world.attempt(&line).await;
        let errors = failed(&restored, 1);
        assert_eq!(printed(&restored)["tenants"], tenants, "{errors}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_backup_without_a_partition_is_incomplete_and_displaces_no_complete_one() {
    let world = World::start().await;
    world
        .create(json!({"name": "orders", "partitions": 2, "value_format": "legacy"}))
        .await;
    world.publish("orders", 2, "a").await;
    let (complete, _) = world.back_up().await;
    world.publish("orders", 2, "b").await;
    let dir = world.server.dir().join("saved").display().to_string();
    let is_down = |uri: &str| uri.starts_with("/topics/orders/export?partition=1");

    let in_dir = format!("{dir} --wait-for 1s");
    let (first, second) = tokio::join!(
        back_up_without(&world, "URL --keep 1ms --wait-for 1s", is_down),
        back_up_without(&world, &in_dir, is_down),
    );
    for backup in [&first, &second] {
        assert!(failed(backup, 1).contains("topic orders, partition 1: all records"));
    }
    let listed = world.run("backups list URL").await;
    assert_eq!(listed[0]["id"], complete);
    assert_eq!(listed[1]["missing"][0]["partition"], 1);

    for (source, copy) in [("URL", "one"), (dir.as_str(), "two")] {
        let line = format!("restore {source} --topic orders --as {copy}");
        assert!(failed(&world.attempt(&line).await, 1).contains("--allow-partial"));
        failed(&world.attempt(&format!("{line} --allow-partial")).await, 1);
        assert_eq!(offsets(&world, copy, 0).await, [0, 1]);
        assert_eq!(offsets(&world, copy, 1).await.len(), 0);
    }

    world.run("backup URL --keep 1ms").await;
    assert_eq!(world.ids().await.len(), 1);
    world.run(&format!("backup {dir}")).await;
    world
        .run(&format!("restore {dir} --topic orders --as three"))
        .await;
    assert_eq!(offsets(&world, "three", 1).await, [0, 1]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_backup_continues_without_a_coordinator_and_a_partition_of_delayed_records() {
    let world = World::start().await;
    world.create(json!({"name": "orders"})).await;
    world.publish("orders", 1, "a").await;
    commit(&world).await;

    let other = (partition_of_key(b"readers", GROUP_PARTITIONS) + 1) % GROUP_PARTITIONS;
    let coordinator = format!("/export/progress?cursor={}", cursor(other, 0));
    let is_down = move |uri: &str| {
        ["/groups", "/export/delayed?cursor=0", coordinator.as_str()].contains(&uri)
    };
    let errors = failed(
        &back_up_without(&world, "URL --wait-for 1s", is_down).await,
        1,
    );
    for part in [
        "the settings of groups",
        "of __groups",
        "partition 0 of __later",
    ] {
        assert!(errors.contains(part), "{errors}");
    }

    let line = "restore URL --topic orders --as copy --allow-partial";
    let restored = world.attempt(line).await;
    failed(&restored, 1);
    assert_eq!(printed(&restored)["groups"], 1);
    assert_eq!(committed(&world, "copy").await, 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn schemas_are_read_after_all_other_records() {
    let world = World::start().await;
    for name in ["_schemas", "shop._schemas", "tickets"] {
        world.create(json!({"name": name})).await;
        world.publish(name, 1, "a").await;
    }

    let exports = Arc::new(Mutex::new(Vec::new()));
    let seen = exports.clone();
    let observe = move |uri: &str| {
        if uri.ends_with("/export?partition=0&from=0") {
            seen.lock().unwrap().push(uri.contains("_schemas"));
        }
        false
    };
    done(&back_up_without(&world, "URL", observe).await);

    let mut order = exports.lock().unwrap().clone();
    order.dedup();
    assert_eq!(order, [false, true]);
}

#[tokio::test(flavor = "multi_thread")]
async fn records_that_were_corrupt_are_in_the_next_backup_once_they_can_be_read() {
    let world = World::with(Cluster::ready(damage::settings(1, &[]))).await;
    world.create(json!({"name": "orders"})).await;
    for text in ["before", "doomed"].into_iter().chain(["after"; 150]) {
        world.publish("orders", 1, text).await;
    }
    let overwrite = async |text, new| {
        world.cluster.kill9(1);
        assert!(damage::overwrite(&world.cluster.place(1).data, text, new));
        world.cluster.start_broker(1);
        world.cluster.wait_ready().await;
    };

    overwrite("doomed", "DOOMED").await;
    for _ in 0..2 {
        let errors = failed(&world.attempt("backup URL").await, 1);
        assert!(
            errors.contains("corrupt records at offsets 1 to 1"),
            "{errors}"
        );
    }

    overwrite("DOOMED", "doomed").await;
    world.back_up().await;
    world.assert_restores("orders", 1).await;
}
