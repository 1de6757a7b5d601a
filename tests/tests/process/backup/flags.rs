//! The options of `backup`, `restore` and `backups`, each beside a run without it.

use super::{call, command, done, failed, output, records, request};
use axum::http::StatusCode;
use pubsub_tests::cluster::await_condition::scaled;
use pubsub_tests::cluster::{Cluster, Settings, ports};
use pubsub_tests::kafka::batch::Record;
use pubsub_tests::kafka::transactions::{Transactor, Version};
use rcgen::generate_simple_self_signed;
use serde_json::{Value, json};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::{Output, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, Instant};
use tempfile::TempDir;
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::net::TcpListener;
use tokio::process::Command;

const STORAGE_KEY: &str = "BwcHBwcHBwcHBwcHBwcHBwcHBwcHBwcHBwcHBwcHBwc=";
const BACKUP_KEY: &str = "CAgICAgICAgICAgICAgICAgICAgICAgICAgICAgICAg=";
const SECRET_VALUE: &str = "not-for-other-eyes";

fn one_broker(variables: &[(&str, &str)]) -> Settings {
    let owned = |(name, value): &(&str, &str)| (name.to_string(), value.to_string());
    Settings {
        brokers: 1,
        voters: vec![1],
        kafka: true,
        environment: variables.iter().map(owned).collect(),
        ..Settings::default()
    }
}

/// Builds a command line, in which `DIR` stands for the cluster's temporary directory.
fn command_line(cluster: &Cluster, line: &str) -> Command {
    let line = line.replace("DIR", cluster.dir().to_str().unwrap());
    let mut command = command("", &line.split_whitespace().collect::<Vec<_>>());
    command
        .env_clear()
        .env("PUBSUB_BROKERS", cluster.url(1))
        .env("XDG_CONFIG_HOME", cluster.dir());
    command
}

async fn attempt(cluster: &Cluster, line: &str) -> Output {
    output(&mut command_line(cluster, line)).await
}

async fn run(cluster: &Cluster, line: &str) -> Value {
    done(&attempt(cluster, line).await)
}

async fn create(cluster: &Cluster, topic: &str, value: &str) {
    let settings = json!({"name": topic, "partitions": 1});
    call(cluster, "POST /admin/topics?wait=ready", settings).await;
    publish(cluster, topic, value).await;
}

async fn publish(cluster: &Cluster, topic: &str, value: &str) {
    let operation = format!("POST /topics/{topic}/publish");
    call(cluster, &operation, json!({"value": value})).await;
}

async fn values(cluster: &Cluster, topic: &str) -> Vec<String> {
    each(&json!(records(cluster, topic, 0).await), "value")
}

async fn has_topic(cluster: &Cluster, topic: &str) -> bool {
    let operation = format!("GET /admin/topics/{topic}");
    request(cluster, 1, &operation, &Value::Null).await.status == 200
}

/// Returns a text field of each element.
fn each(list: &Value, field: &str) -> Vec<String> {
    let text = |it: &Value| it[field].as_str().unwrap().to_owned();
    list.as_array().unwrap().iter().map(text).collect()
}

async fn ids(cluster: &Cluster) -> Vec<String> {
    each(&run(cluster, "backups list DIR/saved -o json").await, "id")
}

/// Returns `path` and everything below it.
fn tree(path: &Path) -> Vec<PathBuf> {
    let entries = std::fs::read_dir(path).into_iter().flatten();
    let below = entries.flat_map(|entry| tree(&entry.unwrap().path()));
    below
        .chain(path.exists().then(|| path.to_owned()))
        .collect()
}

fn files(dir: &Path) -> Vec<PathBuf> {
    tree(dir).into_iter().filter(|it| it.is_file()).collect()
}

fn holds_secret(dir: &Path) -> bool {
    let read = |file| String::from_utf8_lossy(&std::fs::read(file).unwrap()).into_owned();
    let mut contents = files(dir).into_iter().map(read);
    contents.any(|text| text.contains(SECRET_VALUE))
}

/// Returns what other users may access, with its mode.
fn shared(dir: &Path) -> Vec<String> {
    let if_shared = |path: PathBuf| {
        let mode = path.metadata().unwrap().permissions().mode() & 0o777;
        (mode & 0o077 != 0).then(|| format!("{mode:o} {}", path.display()))
    };
    tree(dir).into_iter().filter_map(if_shared).collect()
}

async fn encrypted_cluster() -> Cluster {
    let cluster = Cluster::ready(one_broker(&[("PUBSUB_STORAGE_KEY", STORAGE_KEY)])).await;
    create(&cluster, "t", SECRET_VALUE).await;
    cluster
}

#[tokio::test(flavor = "multi_thread")]
async fn with_encryption_at_rest_a_backup_without_a_key_needs_a_waiver() {
    let cluster = encrypted_cluster().await;
    let saved = cluster.dir().join("saved");

    let refused = attempt(&cluster, "backup DIR/saved").await;
    assert!(!holds_secret(&saved), "the backup holds plaintext");
    assert_eq!(files(&saved), Vec::<PathBuf>::new());
    let error = failed(&refused, 2);
    assert!(
        error.contains("--key-file") && error.contains("--allow-unencrypted"),
        "{error}"
    );

    run(&cluster, "backup DIR/saved --allow-unencrypted").await;
    assert!(holds_secret(&saved));
    assert_eq!(shared(&saved), Vec::<String>::new());
    run(&cluster, "restore DIR/saved --topic t --as copy").await;
    assert_eq!(values(&cluster, "copy").await, [SECRET_VALUE]);
}

#[tokio::test(flavor = "multi_thread")]
async fn with_encryption_at_rest_a_key_hides_a_directory_and_every_command_needs_it() {
    let cluster = encrypted_cluster().await;
    let saved = cluster.dir().join("saved");
    std::fs::write(cluster.dir().join("key"), format!("{BACKUP_KEY}\n")).unwrap();
    std::fs::write(cluster.dir().join("other"), STORAGE_KEY).unwrap();

    let first = "backup DIR/saved --key-file DIR/key";
    run(&cluster, first).await;
    // The waiver does not turn the encryption off.
    let mut second = command_line(&cluster, "backup DIR/saved --full --allow-unencrypted");
    done(&output(second.env("PUBSUB_BACKUP_KEY", BACKUP_KEY)).await);
    assert!(!holds_secret(&saved));
    assert_eq!(shared(&saved), Vec::<String>::new());

    for line in [
        "restore DIR/saved --topic t --as copy",
        "backups list DIR/saved",
        "backups verify DIR/saved",
        "backups prune DIR/saved --keep 1h",
    ] {
        for (option, cause) in [
            ("", "no key was given"),
            ("--key-file DIR/other", "another key"),
        ] {
            let error = failed(&attempt(&cluster, &format!("{line} {option}")).await, 1);
            assert!(error.contains(cause), "{line}: {error}");
        }
        run(&cluster, &format!("{line} --key-file DIR/key")).await;
    }
    assert_eq!(values(&cluster, "copy").await, [SECRET_VALUE]);
}

#[tokio::test(flavor = "multi_thread")]
async fn full_saves_everything_again_and_keep_deletes_older_backups() {
    let cluster = Cluster::ready(one_broker(&[])).await;
    create(&cluster, "t", "a").await;
    let chunks = || files(&cluster.dir().join("saved/data")).len();

    for (options, backups, stored) in [
        ("", 1, 1),
        ("", 2, 1),
        ("--full", 3, 2),
        ("--keep 1h", 4, 2),
        ("--keep 1ms", 1, 1),
        ("--full", 2, 2),
    ] {
        run(&cluster, &format!("backup DIR/saved {options}")).await;
        let found = (ids(&cluster).await.len(), chunks());
        assert_eq!(found, (backups, stored), "{options}");
    }

    let before = ids(&cluster).await;
    run(&cluster, "backups prune DIR/saved --keep 1h").await;
    assert_eq!(ids(&cluster).await, before);
    run(&cluster, "backups prune DIR/saved --keep 1ms").await;
    assert_eq!((&*ids(&cluster).await, chunks()), (&before[1..], 1));
}

#[tokio::test(flavor = "multi_thread")]
async fn options_choose_the_backup_and_the_topics_and_a_dry_run_restores_nothing() {
    let start = || Cluster::ready(one_broker(&[]));
    let (source, target) = tokio::join!(start(), start());
    for topic in ["a", "b"] {
        create(&source, topic, "old").await;
    }
    let all = run(&source, "backup DIR/saved -o json").await;
    assert_eq!(each(&all["topics"], "name"), ["a", "b"]);
    let some = run(&source, "backup DIR/some --topic b -o json").await;
    assert_eq!(each(&some["topics"], "name"), ["b"]);
    for topic in ["a", "b"] {
        publish(&source, topic, "new").await;
    }
    run(&source, "backup DIR/saved").await;
    let both = ids(&source).await;
    let older = format!("--backup {}", both[0]);

    for (option, expected) in [("", &both[..]), (&older, &both[..1])] {
        let line = format!("backups verify DIR/saved -o json {option}");
        assert_eq!(each(&run(&source, &line).await, "id"), expected);
    }

    let restore = format!("restore DIR/saved --brokers {}", target.url(1));
    run(&source, &format!("{restore} --dry-run")).await;
    assert!(!has_topic(&target, "a").await);
    run(&source, &format!("{restore} --topic a")).await;
    assert_eq!(values(&target, "a").await, ["old", "new"]);
    assert!(!has_topic(&target, "b").await);
    run(&source, &format!("{restore} --topic b {older}")).await;
    assert_eq!(values(&target, "b").await, ["old"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn rf_replaces_the_saved_replication_factor() {
    let cluster = Cluster::ready(Settings::default()).await;
    let topic = json!({"name": "t", "replication_factor": 2});
    call(&cluster, "POST /admin/topics?wait=ready", topic).await;
    run(&cluster, "backup DIR/saved").await;

    for (option, factor) in [("", 2), ("--rf 1", 1), ("--replication-factor 3", 3)] {
        let line = format!("restore DIR/saved --topic t --as copy-{factor} {option}");
        run(&cluster, &line).await;
        let describe = format!("GET /admin/topics/copy-{factor}");
        let copy = call(&cluster, &describe, Value::Null).await;
        assert_eq!(copy["replication_factor"], factor);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn output_chooses_json_and_quiet_omits_the_progress() {
    let cluster = Cluster::ready(one_broker(&[])).await;
    create(&cluster, "t", "a").await;
    let backup = "backup DIR/saved --keep 1h";
    let restore = "restore DIR/saved --topic t --as copy";

    for line in [backup, restore] {
        for (option, is_quiet) in [("", false), ("--quiet", true)] {
            let finished = attempt(&cluster, &format!("{line} {option}")).await;
            done(&finished);
            assert_eq!(finished.stderr.is_empty(), is_quiet, "{finished:?}");
        }
    }

    // `done` returns null for a table.
    for (option, is_json) in [("", false), ("--output json", true)] {
        let delete = format!("backups delete DIR/saved {}", ids(&cluster).await[0]);
        for line in [
            restore,
            backup,
            "backups list DIR/saved",
            "backups verify DIR/saved",
            "backups prune DIR/saved --keep 1h",
            &delete,
        ] {
            let finished = attempt(&cluster, &format!("{line} {option}")).await;
            assert!(!finished.stdout.is_empty(), "{line}: {finished:?}");
            assert_eq!(done(&finished).is_null(), !is_json, "{line}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn wait_for_decides_whether_a_backup_outlasts_a_transaction() {
    let cluster = Cluster::ready(one_broker(&[])).await;
    create(&cluster, "t", "before").await;
    let kafka = cluster.place(1).kafka;
    let mut producer = Transactor::init(kafka, "id", Version::Two).await.unwrap();
    let open = [Record::of("open")];
    assert_eq!(producer.produce("t", 0, &open).await.unwrap().0, 0);

    let started = Instant::now();
    let mut with_variable = command_line(&cluster, "backup DIR/other");
    let (first, second) = tokio::join!(
        attempt(&cluster, "backup DIR/saved --wait-for 2s"),
        output(with_variable.env("PUBSUB_BACKUP_WAIT_FOR", "2s")),
    );
    for impatient in [first, second] {
        assert!(failed(&impatient, 1).contains("incomplete"));
    }
    assert!(started.elapsed() < scaled(Duration::from_secs(30)));

    let mut patient = command_line(&cluster, "backup DIR/saved --wait-for 10m");
    patient.stdout(Stdio::null()).stderr(Stdio::piped());
    let mut patient = patient.spawn().unwrap();
    let mut lines = BufReader::new(patient.stderr.take().unwrap()).lines();
    let line = lines.next_line().await.unwrap().unwrap();
    assert!(line.contains("waiting for an open transaction"), "{line}");
    producer.commit().await.unwrap();
    assert!(patient.wait().await.unwrap().success());
    run(&cluster, "restore DIR/saved --topic t --as copy").await;
    assert_eq!(records(&cluster, "copy", 0).await.len(), 2);
}

/// Starts a server that is unavailable for some requests, and then responds with `status`.
async fn storage(unavailable: u32, status: StatusCode) -> String {
    let listener = TcpListener::bind(ports::free()).await.unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    let requests = Arc::new(AtomicU32::new(0));
    let handler = move || {
        let is_back = requests.fetch_add(1, Ordering::Relaxed) >= unavailable;
        std::future::ready(if is_back {
            status
        } else {
            StatusCode::SERVICE_UNAVAILABLE
        })
    };
    let router: axum::Router = axum::Router::new().fallback(handler);
    tokio::spawn(async move { axum::serve(listener, router).await });
    url
}

#[tokio::test(flavor = "multi_thread")]
async fn endpoint_chooses_the_server_and_retry_for_ends_the_retries() {
    let cluster = Cluster::ready(one_broker(&[])).await;
    let usual = storage(0, StatusCode::UNAUTHORIZED).await;

    for line in [
        "backup s3://b",
        "restore s3://b",
        "backups list s3://b",
        "backups verify s3://b",
        "backups prune s3://b --keep 1h",
        "backups delete s3://b id",
    ] {
        for (options, last_response) in [
            ("", "401 Unauthorized"),
            ("--endpoint URL", "403 Forbidden"),
            ("--endpoint URL --retry-for 1ms", "503 Service Unavailable"),
        ] {
            let options = options.replace("URL", &storage(3, StatusCode::FORBIDDEN).await);
            let mut command = command_line(&cluster, &format!("{line} {options}"));
            command.envs([
                ("AWS_ENDPOINT_URL", usual.as_str()),
                ("AWS_ACCESS_KEY_ID", "test"),
                ("AWS_SECRET_ACCESS_KEY", "test"),
            ]);
            let error = failed(&output(&mut command).await, 1);
            assert!(error.contains(last_response), "{line} {options}: {error}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn connection_options_choose_another_cluster_than_the_environment() {
    let tls = TempDir::new().unwrap();
    let made = generate_simple_self_signed(["127.0.0.1".to_owned()]).unwrap();
    let certificate = tls.path().join("tls.crt");
    std::fs::write(&certificate, made.cert.pem()).unwrap();
    std::fs::write(tls.path().join("tls.key"), made.signing_key.serialize_pem()).unwrap();
    let with_tls = one_broker(&[("PUBSUB_TLS_DIR", tls.path().to_str().unwrap())]);
    let (usual, named) = tokio::join!(Cluster::ready(one_broker(&[])), Cluster::ready(with_tls));
    create(&usual, "t", "usual").await;
    create(&named, "t", "named").await;
    let url = named.url(1);
    run(&usual, &format!("profile set other --brokers {url}")).await;
    let https = format!("--brokers {}", url.replace("http", "https"));

    let cases = [
        (String::new(), &usual, "usual"),
        (format!("--brokers {url}"), &named, "named"),
        (format!("--broker {url}"), &named, "named"),
        ("--profile other".to_owned(), &named, "named"),
        (
            format!("{https} --ca-file {}", certificate.display()),
            &named,
            "named",
        ),
    ];
    for (n, (options, cluster, value)) in cases.into_iter().enumerate() {
        run(&usual, &format!("backup DIR/{n} {options}")).await;
        let restore = format!("restore DIR/{n} --topic t --as copy-{n} {options}");
        run(&usual, &restore).await;
        assert_eq!(values(cluster, &format!("copy-{n}")).await, [value]);
    }

    for line in ["backup DIR/0 --wait-for 1s", "restore DIR/0"] {
        let error = failed(&attempt(&usual, &format!("{line} {https}")).await, 3);
        assert!(error.contains("--ca-file"), "{line}: {error}");
    }
}
