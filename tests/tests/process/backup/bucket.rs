//! Backups in a real S3 server. Every command runs with a cleared environment, to which the test
//! adds a loopback endpoint and its own credentials.

mod deliveries;
mod faults;
mod increments;
mod partial;
mod providers;
mod proxy;

use super::{call, done, failed, output, records};
use futures::TryStreamExt;
use object_store::aws::{AmazonS3, AmazonS3Builder};
use object_store::{ObjectStore, ObjectStoreExt};
use pubsub_tests::cluster::process::binary;
use pubsub_tests::cluster::{Cluster, Settings};
use pubsub_tests::s3::{BUCKET, KEY_ID, SECRET_KEY, Server};
use serde_json::{Value, json};
use std::net::SocketAddr;
use std::process::{Output, Stdio};
use std::time::Duration;
use tokio::process::Command;

const URL: &str = "s3://backups/prod";
const WAIT_MAX: Duration = Duration::from_secs(60);

/// A cluster and a bucket.
struct World {
    cluster: Cluster,
    server: Server,
    store: AmazonS3,
}

async fn single_broker() -> Cluster {
    Cluster::ready(Settings {
        brokers: 1,
        voters: vec![1],
        ..Settings::default()
    })
    .await
}

impl World {
    async fn start() -> Self {
        Self::with(single_broker()).await
    }

    async fn with(cluster: impl Future<Output = Cluster>) -> Self {
        let (cluster, server) = tokio::join!(cluster, Server::start());
        pubsub_client::crypto::install();
        let store = AmazonS3Builder::new()
            .with_endpoint(format!("http://{}", server.address))
            .with_allow_http(true)
            .with_bucket_name(BUCKET)
            .with_access_key_id(KEY_ID)
            .with_secret_access_key(SECRET_KEY);
        Self {
            cluster,
            server,
            store: store.build().unwrap(),
        }
    }

    /// Builds a command line, in which `URL` stands for the bucket's URL.
    fn command(&self, endpoint: SocketAddr, line: &str) -> Command {
        let mut command = Command::new(binary("pubsub"));
        command
            .args(line.replace("URL", URL).split(' '))
            .args(["-o", "json"])
            .env_clear();
        command.env("AWS_ENDPOINT_URL", format!("http://{endpoint}"));
        command
            .env("AWS_ACCESS_KEY_ID", KEY_ID)
            .env("AWS_SECRET_ACCESS_KEY", SECRET_KEY);
        command.env("PUBSUB_BROKERS", self.cluster.urls().join(","));
        command
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .kill_on_drop(true);
        command
    }

    async fn attempt(&self, line: &str) -> Output {
        output(&mut self.command(self.server.address, line)).await
    }

    async fn run(&self, line: &str) -> Value {
        done(&self.attempt(line).await)
    }

    /// Backs up, and returns the backup's id and the bytes uploaded.
    async fn back_up(&self) -> (String, u64) {
        let saved = self.run("backup URL").await;
        (
            saved["id"].as_str().unwrap().to_owned(),
            saved["uploaded_bytes"].as_u64().unwrap(),
        )
    }

    async fn ids(&self) -> Vec<String> {
        let listed = self.run("backups list URL").await;
        listed
            .as_array()
            .unwrap()
            .iter()
            .map(|backup| backup["id"].as_str().unwrap().to_owned())
            .collect()
    }

    async fn create(&self, topic: Value) {
        call(&self.cluster, "POST /admin/topics", topic).await;
    }

    /// Publishes one record of about a kilobyte to each of the first `partitions` partitions.
    async fn publish(&self, topic: &str, partitions: u32, text: &str) {
        for partition in 0..partitions {
            let value = json!({"value": format!("{text:.<1000}")});
            call(
                &self.cluster,
                &format!("POST /topics/{topic}/publish?partition={partition}"),
                value,
            )
            .await;
        }
    }

    /// Restores a topic of the newest backup under a new name, and checks that it equals the
    /// original.
    async fn assert_restores(&self, topic: &str, partitions: u32) {
        let copy = pubsub_tests::cluster::topic::unique("copy");
        self.run(&format!("restore URL --topic {topic} --as {copy} --rf 1"))
            .await;
        for partition in 0..partitions {
            let seen = async |name| {
                let fields =
                    |it: Value| ["offset", "ts_ms", "key", "value"].map(|field| it[field].clone());
                records(&self.cluster, name, partition)
                    .await
                    .into_iter()
                    .map(fields)
                    .collect::<Vec<_>>()
            };
            assert_eq!(
                seen(&copy).await,
                seen(topic).await,
                "partition {partition}"
            );
        }
        call(
            &self.cluster,
            &format!("DELETE /admin/topics/{copy}"),
            Value::Null,
        )
        .await;
    }

    /// Returns the full names of the objects in a folder.
    async fn objects(&self, folder: &str) -> Vec<String> {
        let listed = self.store.list(Some(&format!("prod/{folder}").into()));
        listed
            .map_ok(|object| object.location.to_string())
            .try_collect()
            .await
            .unwrap()
    }

    async fn get(&self, name: &str) -> Vec<u8> {
        self.store
            .get(&name.into())
            .await
            .unwrap()
            .bytes()
            .await
            .unwrap()
            .into()
    }

    async fn put(&self, name: &str, content: Vec<u8>) {
        self.store.put(&name.into(), content.into()).await.unwrap();
    }
}

async fn take(cluster: &Cluster, topic: &str) -> Vec<Value> {
    let take =
        json!({"topic": topic, "group_id": "workers", "max_records": 100, "timeout_ms": 30_000});
    call(cluster, "POST /take", take).await["records"]
        .as_array()
        .unwrap()
        .clone()
}

async fn delayed(cluster: &Cluster, topic: &str) -> Vec<(Value, Value)> {
    let mut all = Vec::new();
    let mut cursor = json!(0);
    while !cursor.is_null() {
        let page = call(
            cluster,
            &format!("GET /export/delayed?cursor={cursor}"),
            Value::Null,
        )
        .await;
        let added = page["added"]
            .as_array()
            .unwrap()
            .iter()
            .filter(|it| it["topic"] == topic);
        all.extend(added.map(|it| (it["partition"].clone(), it["batch"].clone())));
        cursor = page["next"].clone();
    }
    all
}

#[tokio::test(flavor = "multi_thread")]
async fn groups_queues_delays_tenants_and_grants_continue_in_a_reinstalled_cluster() {
    let mut world = World::start().await;
    let old = &world.cluster;
    call(
        old,
        "PUT /admin/tenants/shop",
        json!({"quotas": {"partitions": 9}}),
    )
    .await;
    let grant = json!({"user_groups": ["corp:ops"], "topics": ["shop.*"], "allow": ["monitor"]});
    call(old, "PUT /admin/grants/ops", grant).await;
    world
        .create(json!({"name": "jobs", "max_record_bytes": 5000}))
        .await;
    for text in ["a", "b", "c", "d"] {
        world.publish("jobs", 1, text).await;
    }
    let jobs = take(old, "jobs").await;
    let acknowledged = [&jobs[0]["receipt"], &jobs[2]["receipt"]];
    call(
        old,
        "POST /ack",
        json!({"topic": "jobs", "group_id": "workers", "done": acknowledged}),
    )
    .await;
    call(
        old,
        "POST /commit",
        json!({"topic": "jobs", "partition": 0, "group_id": "readers", "offset": 2}),
    )
    .await;
    call(
        old,
        "POST /topics/jobs/publish?delay_ms=3600000",
        json!({"value": "later"}),
    )
    .await;
    let state = async |cluster: &Cluster, topic: &str| {
        let group = call(cluster, "GET /groups/readers", Value::Null).await;
        let place = group["partitions"]
            .as_array()
            .unwrap()
            .iter()
            .find(|it| it["topic"] == topic)
            .cloned();
        (
            place.unwrap()["committed"].clone(),
            delayed(cluster, topic).await,
        )
    };
    let before = state(old, "jobs").await;
    let grants = call(old, "GET /admin/grants", Value::Null).await;
    assert_eq!((&before.0, before.1.len()), (&json!(2), 1));
    let (id, _) = world.back_up().await;

    world.cluster = single_broker().await;
    let new = &world.cluster;
    // Prepare the new cluster as after a reinstallation: create a topic and a tenant as the
    // operator would, and take a backup. That backup is now the newest, but `restore` must not
    // choose it instead of the old cluster's backup.
    world
        .create(json!({"name": "jobs", "owner": {"uid": "new"}, "max_record_bytes": 7000}))
        .await;
    call(
        new,
        "PUT /admin/tenants/shop",
        json!({"quotas": {"partitions": 9}, "owner": "new"}),
    )
    .await;
    world.run("backup URL --keep 1ms").await;
    assert!(failed(&world.attempt("restore URL").await, 2).contains(&id));
    for _ in 0..2 {
        let restored = world.run(&format!("restore URL --backup {id}")).await;
        assert_eq!(
            [
                &restored["groups"],
                &restored["tenants"],
                &restored["grants"]
            ],
            [2, 1, 1]
        );
    }
    world
        .run(&format!("restore URL --backup {id} --topic jobs --as copy"))
        .await;
    assert_eq!(call(new, "GET /admin/grants", Value::Null).await, grants);
    for (topic, limit) in [("jobs", 7000), ("copy", 5000)] {
        assert_eq!(state(new, topic).await, before);
        let open: Vec<_> = take(new, topic)
            .await
            .iter()
            .map(|job| job["offset"].clone())
            .collect();
        assert_eq!(open, [1, 3]);
        let config = &call(new, &format!("GET /admin/topics/{topic}"), Value::Null).await["config"];
        assert_eq!(config["max_record_bytes"], limit);
    }
    let work = call(new, "GET /groups/workers", Value::Null).await["work"].to_string();
    assert!(
        work.contains("\"jobs.dead\"") && work.contains("\"copy.dead\""),
        "{work}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_directory_restores_under_another_name_and_a_reported_backup_sets_the_metric() {
    let world = World::start().await;
    world.create(json!({"name": "orders"})).await;
    world.publish("orders", 1, "a").await;
    let metric = async || {
        let all = super::request(&world.cluster, 1, "GET /metrics", &Value::Null)
            .await
            .text();
        let value = all
            .lines()
            .find_map(|line| line.strip_prefix("pubsub_backup_last_success_timestamp_seconds "));
        value.unwrap().parse::<u64>().unwrap()
    };
    let dir = world.server.dir().join("saved").display().to_string();
    world.run(&format!("backup {dir}")).await;
    world
        .run(&format!("restore {dir} --topic orders --as copy"))
        .await;
    assert_eq!(
        records(&world.cluster, "copy", 0).await[0]["value"],
        format!("{:.<1000}", "a")
    );
    for wrong in [
        "--as copy",
        "--topic a --topic b --as copy",
        "--topic orders --as __groups",
        "--backup x",
    ] {
        failed(&world.attempt(&format!("restore {dir} {wrong}")).await, 2);
    }
    failed(
        &world
            .attempt(&format!("backup {dir}-2 --key-file key"))
            .await,
        2,
    );
    assert_eq!(metric().await, 0);
    world.run("backup URL --report").await;
    assert!(metric().await > 1_700_000_000);
}

#[tokio::test(flavor = "multi_thread")]
async fn encrypted_backups_show_nothing_and_open_only_with_their_key() {
    let world = World::start().await;
    world.create(json!({"name": "secret-name"})).await;
    world.publish("secret-name", 1, "secret-value").await;
    let key = format!("{}=", "A".repeat(43));
    let other = format!("{}A=", "B".repeat(42));
    let with = async |key: &str, line: &str| {
        output(
            world
                .command(world.server.address, line)
                .env("PUBSUB_BACKUP_KEY", key),
        )
        .await
    };
    done(&with(&key, "backup URL").await);
    assert_eq!(done(&with(&key, "backup URL").await)["uploaded_bytes"], 0);
    let objects = world.objects("").await;
    for name in &objects {
        let content = world.get(name).await;
        assert!(
            content.starts_with(b"PSE1") && !String::from_utf8_lossy(&content).contains("secret"),
            "{name}"
        );
    }
    for line in [
        "backup URL",
        "restore URL",
        "backups list URL",
        "backups prune URL --keep 1ms",
    ] {
        assert!(
            failed(&with(&other, line).await, 1).contains("encrypted with another key"),
            "{line}"
        );
        assert!(
            failed(&world.attempt(line).await, 1).contains("no key was given"),
            "{line}"
        );
        assert!(
            failed(&with("", line).await, 2).contains("32 bytes"),
            "{line}"
        );
    }
    assert_eq!(world.objects("").await, objects);

    let file = world.server.dir().join("key");
    std::fs::write(&file, format!("{key}\n")).unwrap();
    world
        .run(&format!(
            "restore URL --topic secret-name --as copy --key-file {}",
            file.display()
        ))
        .await;
    assert_eq!(records(&world.cluster, "copy", 0).await.len(), 1);
    world
        .put(&world.objects("data").await[0], b"junk".to_vec())
        .await;
    let errors = failed(&with(&key, "backups verify URL").await, 1);
    assert!(
        errors.contains("corrupt") && !errors.contains("--key-file"),
        "{errors}"
    );
    let manifests = world.objects("backups").await;
    world
        .put(&manifests[1], world.get(&manifests[0]).await)
        .await;
    assert!(failed(&with(&key, "backups verify URL").await, 1).contains("cannot be decrypted"));
}
