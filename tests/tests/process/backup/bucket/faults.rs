//! Tests of S3 backups under faults: killed processes, S3 outages, corrupt objects, and pruning
//! while a backup is running.

use super::{WAIT_MAX, World, call, done, failed, output};
use anyhow::ensure;
use object_store::ObjectStoreExt;
use pubsub_core::access::Subject;
use pubsub_tests::cluster::await_condition::eventually;
use pubsub_tests::cluster::{Cluster, Settings};
use pubsub_tests::quotas::{settings, token_of};
use pubsub_tests::s3::{Gate, KEY_ID, SECRET_KEY, Then};
use serde_json::{Value, json};

/// Starts a cluster and an S3 server, and backs up a topic with six partitions. Then publishes one
/// more record to each partition. Returns the environment, and the backup's id and size.
async fn world() -> (World, String, u64) {
    let world = World::start().await;
    world
        .create(json!({"name": "orders", "partitions": 6}))
        .await;
    world.publish("orders", 6, "first").await;
    let (id, bytes) = world.back_up().await;
    world.publish("orders", 6, "second").await;
    (world, id, bytes)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_killed_backup_is_resumed_even_after_pruning() {
    let (world, first, bytes) = world().await;
    let gate = Gate::start(&world.server, 4, Then::Hold).await;
    let mut backup = world.command(gate.address, "backup URL").spawn().unwrap();
    eventually("the checkpoint has four new chunks", WAIT_MAX, async || {
        let runs = world.objects("runs").await;
        ensure!(runs.len() == 1);
        let checkpoint = String::from_utf8(world.get(&runs[0]).await)?;
        ensure!(
            checkpoint.matches("\"object\"").count() == 6 + 4,
            "{checkpoint}"
        );
        Ok(())
    })
    .await;
    backup.kill().await.unwrap();
    assert_eq!(world.ids().await, [first]);
    assert_eq!(
        world.run("backups prune URL --keep 1ms").await,
        json!({"backups": [], "objects": 0})
    );
    assert_eq!(world.back_up().await.1, bytes / 6 * 2);
    world.assert_restores("orders", 6).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_outage_fails_the_backup_and_leaves_the_previous_one_unless_it_ends_in_time() {
    let (world, first, _) = world().await;
    let gate = Gate::start(&world.server, 2, Then::Fail).await;
    let error = failed(
        &output(&mut world.command(gate.address, "backup URL --retry-for 1s --keep 1ms")).await,
        1,
    );
    assert!(
        gate.is_reached() && error.contains("can't write s3://backups/prod/"),
        "{error}"
    );
    assert!(!error.contains(SECRET_KEY));
    let verified = world.run("backups verify URL").await;
    assert_eq!(
        (verified.as_array().unwrap().len(), &verified[0]["id"]),
        (1, &json!(first))
    );
    assert_eq!(
        world.run("restore URL --topic orders --as copy").await["topics"][0]["records"],
        6
    );

    let gate = Gate::start(&world.server, 1, Then::Fail).await;
    let backup = world.command(gate.address, "backup URL").spawn().unwrap();
    eventually("the outage begins", WAIT_MAX, async || {
        ensure!(gate.is_reached());
        Ok(())
    })
    .await;
    gate.open();
    done(&backup.wait_with_output().await.unwrap());
    world.assert_restores("orders", 6).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn pruning_spares_a_running_backup_the_last_one_and_foreign_objects() {
    let (world, first, _) = world().await;
    world.put("prod/data/notes.txt", b"not ours".to_vec()).await;
    let gate = Gate::start(&world.server, 2, Then::Hold).await;
    let slow = world.command(gate.address, "backup URL").spawn().unwrap();
    eventually("the slow backup waits", WAIT_MAX, async || {
        ensure!(gate.is_reached());
        Ok(())
    })
    .await;
    // Take a full backup, which does not reuse the chunks of the first backup. Only the slow
    // backup, which is still running, then depends on those chunks, and pruning must keep them for
    // it.
    let full = world.run("backup URL --full").await["id"]
        .as_str()
        .unwrap()
        .to_owned();
    assert_eq!(
        world.run("backups prune URL --keep 1h").await,
        json!({"backups": [], "objects": 0})
    );
    assert_eq!(
        world.run("backups prune URL --keep 1ms").await,
        json!({"backups": [first], "objects": 0})
    );
    gate.open();
    let slow = done(&slow.wait_with_output().await.unwrap())["id"].clone();
    assert_eq!(
        world
            .run("backups verify URL")
            .await
            .as_array()
            .unwrap()
            .len(),
        2
    );

    assert_eq!(
        world.run("backups prune URL --keep 1ms").await,
        json!({"backups": [slow], "objects": 12})
    );
    assert_eq!(world.objects("data").await.len(), 6 + 1);
    assert!(
        failed(
            &world.attempt(&format!("backups delete URL {full}")).await,
            2
        )
        .contains("the only backup")
    );
    world.assert_restores("orders", 6).await;
    // A newer backup of only some topics must not cause the backup of all topics to be pruned.
    world.run("backup URL --topic orders --keep 1ms").await;
    assert_eq!(world.ids().await[0], full);
}

#[tokio::test(flavor = "multi_thread")]
async fn missing_and_corrupt_objects_are_named_and_later_backups_do_without_them() {
    let (world, _, bytes) = world().await;
    world.back_up().await;
    let chunks = world.objects("data").await;
    world
        .store
        .delete(&chunks[0].as_str().into())
        .await
        .unwrap();
    for line in ["backups verify URL", "restore URL --topic orders --as copy"] {
        assert!(
            failed(&world.attempt(line).await, 1).contains(&format!("{} is missing", chunks[0])),
            "{line}"
        );
    }
    assert_eq!(
        call(&world.cluster, "GET /admin/topics", Value::Null).await["topics"]
            .as_array()
            .unwrap()
            .len(),
        1
    );
    let (id, uploaded) = world.back_up().await;
    assert_eq!(uploaded, bytes / 6);
    world
        .run(&format!("backups verify URL --backup {id}"))
        .await;

    let mut content = world.get(&chunks[1]).await;
    content[500] ^= 1;
    world.put(&chunks[1], content).await;
    for line in [
        "backups verify URL",
        "restore URL --dry-run",
        "restore URL --dry-run --allow-partial",
        "restore URL --topic orders --as copy",
    ] {
        let errors = failed(&world.attempt(line).await, 1);
        let is_named = errors.contains(&format!("{} is corrupt", chunks[1]));
        assert!(is_named && errors.contains("--full"), "{line}: {errors}");
    }
    // The backups after a full one build on it, and not on the corrupt chunk.
    world.run("backup URL --full").await;
    world.back_up().await;
    world.assert_restores("orders", 6).await;

    let manifest = format!("prod/backups/{id}");
    let changed = String::from_utf8(world.get(&manifest).await)
        .unwrap()
        .replace("orders", "orderz");
    world.put(&manifest, changed.into()).await;
    let objects = world.objects("").await;
    assert!(
        failed(&world.attempt("backups prune URL --keep 1ms").await, 1).contains("backups delete")
    );
    assert_eq!(world.objects("").await, objects);
    world.run(&format!("backups delete URL {id}")).await;
    world.run("backups prune URL --keep 1ms").await;
    assert_eq!(
        world
            .run("backups verify URL")
            .await
            .as_array()
            .unwrap()
            .len(),
        1
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn credentials_come_from_a_profile_and_wrong_settings_are_reported() {
    let world = World::start().await;
    let list = |url: &str| world.command(world.server.address, &format!("backups list {url}"));
    let file = world.server.dir().join("credentials");
    std::fs::write(
        &file,
        format!("[test]\naws_access_key_id={KEY_ID}\naws_secret_access_key={SECRET_KEY}\n"),
    )
    .unwrap();
    let profile = async |name: &str| {
        let mut command = list("URL");
        command
            .env_remove("AWS_ACCESS_KEY_ID")
            .env_remove("AWS_SECRET_ACCESS_KEY");
        // If the S3 client ignored the profile, it would request credentials from the cloud's
        // instance metadata endpoint. Point that endpoint at the test's own server, so that no such
        // request leaves the test.
        command.env(
            "AWS_METADATA_ENDPOINT",
            format!("http://{}", world.server.address),
        );
        output(
            command
                .env("AWS_SHARED_CREDENTIALS_FILE", &file)
                .env("AWS_PROFILE", name),
        )
        .await
    };
    assert_eq!(done(&profile("test").await), json!([]));
    assert!(failed(&profile("other").await, 2).contains("no keys for the profile other"));
    assert!(
        failed(
            &output(list("URL").env("AWS_SECRET_ACCESS_KEY", "wrong")).await,
            1
        )
        .contains("403")
    );
    assert!(failed(&output(&mut list("s3://absent/prod")).await, 1).contains("NoSuchBucket"));
    assert!(failed(&world.attempt("restore URL").await, 2).contains("holds no backup"));
    let endpoint = format!(
        "URL --endpoint http://user:password@{}",
        world.server.address
    );
    assert!(!failed(&output(&mut list(&endpoint)).await, 2).contains("password"));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_token_that_may_read_nothing_makes_no_backup() {
    let world = World::with(Cluster::ready(Settings {
        brokers: 1,
        voters: vec![1],
        ..settings()
    }))
    .await;
    let token = token_of(Subject::ServiceAccount("nobody/default".to_owned()));
    let refused = output(
        world
            .command(world.server.address, "backup URL")
            .env("PUBSUB_TOKEN", token),
    )
    .await;
    assert!(failed(&refused, 4).contains("not allowed to read any topic"));
    assert_eq!(world.objects("").await, [""; 0]);
}
