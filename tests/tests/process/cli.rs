//! The `pubsub` command line against real brokers, as it is used in a shell.

use anyhow::bail;
use pubsub_client::peer_auth::PeerSecret;
use pubsub_client::ticket;
use pubsub_core::access::Subject;
use pubsub_core::record::{Batch, BatchBuilder, ValueKind};
use pubsub_tests::cluster::await_condition::eventually;
use pubsub_tests::cluster::ports;
use pubsub_tests::cluster::process::binary;
use pubsub_tests::cluster::shared::{Shared, alone};
use pubsub_tests::cluster::topic::{Topic, unique};
use pubsub_tests::cluster::{Cluster, Settings};
use pubsub_tests::http::{Content, Http};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::path::Path;
use std::process::{Output, Stdio};
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader, Lines};
use tokio::process::{Child, ChildStdout, Command};

static CLUSTER: Shared = Shared::new(Settings::default);

/// Longest time that one command of these tests may take.
const COMMAND_DEADLINE: Duration = Duration::from_secs(90);

fn pubsub(cluster: &Cluster, arguments: &[&str]) -> Command {
    let mut command = Command::new(binary("pubsub"));
    command
        .args(arguments)
        .env_remove("BROKER_API")
        .env("PUBSUB_BROKERS", cluster.urls().join(","))
        .current_dir(cluster.dir())
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .kill_on_drop(true);
    command
}

async fn run(cluster: &Cluster, arguments: &[&str]) -> Output {
    let output = pubsub(cluster, arguments).output();
    tokio::time::timeout(COMMAND_DEADLINE, output)
        .await
        .expect("the command ends")
        .unwrap()
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

#[track_caller]
fn assert_success(output: &Output) {
    let out = text(&output.stdout);
    let err = text(&output.stderr);
    let start: String = out.chars().take(500).collect();
    assert!(
        output.status.success(),
        "{}\nstdout: {start}\nstderr: {err}",
        output.status
    );
}

async fn start_publish(cluster: &Cluster, topic: &str) -> Child {
    pubsub(cluster, &["publish", topic])
        .stdin(Stdio::piped())
        .spawn()
        .unwrap()
}

async fn write_lines(child: &mut Child, lines: std::ops::RangeInclusive<u32>) {
    let numbers: String = lines.map(|n| format!("{n}\n")).collect();
    let stdin = child.stdin.as_mut().unwrap();
    tokio::time::timeout(COMMAND_DEADLINE, stdin.write_all(numbers.as_bytes()))
        .await
        .expect("it reads")
        .unwrap();
}

/// Waits for a publisher to finish, and returns the number of records that it reports as possible
/// duplicates.
async fn end_publish(mut child: Child) -> usize {
    drop(child.stdin.take());
    let output = tokio::time::timeout(COMMAND_DEADLINE, child.wait_with_output())
        .await
        .expect("it ends")
        .unwrap();
    assert_success(&output);
    let summary = text(&output.stderr)
        .lines()
        .last()
        .unwrap_or_default()
        .to_owned();
    eprintln!("publish says: {summary}");
    let twice = summary
        .split_once("possibly duplicated ")
        .map(|(_, rest)| rest.split(|c: char| !c.is_ascii_digit()));
    twice
        .and_then(|mut numbers| numbers.next()?.parse().ok())
        .unwrap_or_default()
}

fn subscribe(cluster: &Cluster, topic: &str, group: &str, most: &str) -> Command {
    let urls = cluster.urls().join(",");
    let arguments = [
        ["subscribe", topic],
        ["--group-id", group],
        ["--consumer-id", "c1"],
        ["--brokers", urls.as_str()],
        ["--from", "earliest"],
        ["--max", most],
    ];
    pubsub(cluster, &arguments.concat())
}

#[track_caller]
fn assert_numbers(lines: &[String], last: u32) {
    let wrong = lines
        .iter()
        .zip(1_u32..)
        .find(|(line, number)| **line != number.to_string());
    assert_eq!(wrong, None, "line and the number that it should be");
    assert_eq!(lines.len(), usize::try_from(last).unwrap());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_hundred_thousand_lines_go_in_and_exactly_those_come_out() {
    let _alone = alone().await;
    let cluster = CLUSTER.exclusive().await;
    let topic = unique("demo-topic");
    assert_success(&run(&cluster, &["topic", "create", &topic, "--rf", "3"]).await);
    let start = Instant::now();
    let mut publish = start_publish(&cluster, &topic).await;
    write_lines(&mut publish, 1..=100_000).await;
    assert_eq!(end_publish(publish).await, 0, "nothing went wrong");
    eprintln!("published in {:?}", start.elapsed());
    let start = Instant::now();
    let output = subscribe(&cluster, &topic, "g1", "100000").output();
    let output = tokio::time::timeout(COMMAND_DEADLINE, output)
        .await
        .expect("it ends")
        .unwrap();
    assert_success(&output);
    let lines: Vec<String> = text(&output.stdout).lines().map(str::to_owned).collect();
    assert_numbers(&lines, 100_000);
    eprintln!("subscribed in {:?}", start.elapsed());
}

async fn read_lines(from: &mut Lines<BufReader<ChildStdout>>, count: usize) -> Vec<String> {
    let mut lines = Vec::new();
    while lines.len() < count {
        let line = tokio::time::timeout(COMMAND_DEADLINE, from.next_line())
            .await
            .expect("it goes on")
            .unwrap();
        lines.push(line.unwrap_or_else(|| panic!("it ended after {} lines", lines.len())));
    }
    lines
}

#[tokio::test(flavor = "multi_thread")]
async fn the_lines_come_out_in_order_while_brokers_are_killed_during_publishing_and_reading() {
    let _alone = alone().await;
    let cluster = CLUSTER.exclusive().await;
    let topic = Topic::create(&cluster, 1, "demo-killed", "rf=3").await;
    topic.wait_isr(1, &cluster.ids()).await;
    let first = topic.leader().await;
    let mut publish = start_publish(&cluster, &topic.name).await;
    write_lines(&mut publish, 1..=50_000).await;
    cluster.kill9(first);
    write_lines(&mut publish, 50_001..=100_000).await;
    let twice = end_publish(publish).await;
    cluster.start_broker(first);
    cluster.wait_broker_ready(first).await;
    let log = topic.equal_log(&cluster.ids()).await;
    let stored: Vec<String> = log
        .iter()
        .map(|record| record.value.as_str().unwrap().to_owned())
        .collect();
    let most = stored.len().to_string();
    let mut child = subscribe(&cluster, &topic.name, &unique("g"), &most)
        .spawn()
        .unwrap();
    let mut out = BufReader::new(child.stdout.take().unwrap()).lines();
    let mut lines = read_lines(&mut out, 30_000).await;
    let second = topic.leader().await;
    cluster.kill9(second);
    lines.extend(read_lines(&mut out, stored.len() - 30_000).await);
    assert_eq!(
        out.next_line().await.unwrap(),
        None,
        "more lines came out than were asked for"
    );
    assert!(
        lines == stored,
        "what was read is not what is stored, record by record"
    );
    // The publisher resends a record whose response was lost, so the log may contain duplicates.
    // Their number must not exceed the number of possible duplicates that the publisher reported.
    let mut seen = BTreeSet::new();
    let once: Vec<String> = lines
        .iter()
        .filter(|line| seen.insert((*line).clone()))
        .cloned()
        .collect();
    assert_numbers(&once, 100_000);
    let repeated = lines.len() - once.len();
    assert!(
        repeated <= twice,
        "{repeated} lines came twice, the publisher spoke of {twice}"
    );
    let output = tokio::time::timeout(COMMAND_DEADLINE, child.wait_with_output())
        .await
        .expect("it ends")
        .unwrap();
    assert_success(&output);
    cluster.start_broker(second);
    cluster.wait_broker_ready(second).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_second_subscriber_of_the_group_goes_on_behind_the_first() {
    let _alone = alone().await;
    let cluster = CLUSTER.exclusive().await;
    let topic = Topic::create(&cluster, 1, "demo-continued", "rf=3").await;
    topic
        .publish_many(1, (1..=30).map(|n| Value::from(n.to_string())))
        .await;
    let group = unique("g");
    for (broker, first) in [(1, 1), (3, 11), (2, 21)] {
        let url = cluster.url(broker);
        let arguments = [
            "subscribe",
            &topic.name,
            "--group-id",
            &group,
            "--consumer-id",
            "c1",
            "--broker",
            &url,
        ];
        let output = run(&cluster, &[&arguments[..], &["--max", "10"]].concat()).await;
        assert_success(&output);
        let expected: String = (first..first + 10).map(|n| format!("{n}\n")).collect();
        assert_eq!(text(&output.stdout), expected, "through broker {broker}");
    }
}

/// Starts a `pubsub subscribe` process, and waits until its standard error contains the text
/// `says`. Callers pass the message that the process prints when it starts reading, or when it
/// starts waiting for a partition.
async fn worker(
    cluster: &Cluster,
    topic: &str,
    group: &str,
    says: &str,
) -> (Child, Lines<BufReader<ChildStdout>>) {
    let mut child = pubsub(cluster, &["subscribe", topic, "--group-id", group])
        .spawn()
        .unwrap();
    let mut said = BufReader::new(child.stderr.take().unwrap()).lines();
    let told = async {
        while !said
            .next_line()
            .await
            .unwrap()
            .expect("it goes on")
            .contains(says)
        {}
    };
    tokio::time::timeout(COMMAND_DEADLINE, told)
        .await
        .unwrap_or_else(|_| panic!("it does not say {says:?}"));
    // Keep reading the process's standard error, so that the process does not block on a full pipe.
    tokio::spawn(async move { while let Ok(Some(_)) = said.next_line().await {} });
    let out = BufReader::new(child.stdout.take().unwrap()).lines();
    (child, out)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_second_worker_waits_as_a_spare_and_takes_over_when_the_first_leaves() {
    let cluster = CLUSTER.get().await;
    let topic = Topic::create(&cluster, 1, "demo-spare", "rf=3").await;
    let group = unique("g");
    let (mut first, mut out) = worker(&cluster, &topic.name, &group, "partitions=[0]").await;
    topic.publish(1, "one").await;
    assert_eq!(read_lines(&mut out, 1).await, ["one"]);
    for value in ["two", "three"] {
        let (second, mut next) = worker(&cluster, &topic.name, &group, "waiting").await;
        kill_process(
            Pid::from_raw(i32::try_from(first.id().unwrap()).unwrap()).unwrap(),
            Signal::TERM,
        )
        .unwrap();
        assert!(first.wait().await.unwrap().success());
        topic.publish(1, value).await;
        let status = Http::new()
            .get(&format!("{}/groups/{group}", cluster.url(1)))
            .await
            .unwrap();
        let members = status.expect(200)["members"].as_array().unwrap().len();
        assert_eq!(
            members, 1,
            "the first has left, so the second need not wait for a session timeout"
        );
        assert_eq!(
            read_lines(&mut next, 1).await,
            [value],
            "each record is printed once"
        );
        assert_eq!(
            out.next_line().await.unwrap(),
            None,
            "the first one printed nothing more"
        );
        first = second;
        out = next;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn of_two_workers_with_one_name_the_later_takes_over_and_the_former_ends() {
    let cluster = CLUSTER.get().await;
    let topic = Topic::create(&cluster, 1, "demo-named", "rf=3").await;
    topic.publish(1, "one").await;
    let arguments = [
        "subscribe",
        &topic.name,
        "--group-id",
        &unique("g"),
        "--consumer-id",
        "c",
        "--quiet",
    ];
    let start = || {
        let mut child = pubsub(&cluster, &arguments).spawn().unwrap();
        let out = BufReader::new(child.stdout.take().unwrap()).lines();
        (child, out)
    };
    let (former, mut out) = start();
    assert_eq!(read_lines(&mut out, 1).await, ["one"]);
    let (_latter, mut next) = start();
    let ended = tokio::time::timeout(COMMAND_DEADLINE, former.wait_with_output())
        .await
        .expect("it ends")
        .unwrap();
    let said = text(&ended.stderr);
    assert!(
        said.lines().count() == 1 && said.contains("has taken over"),
        "{said}"
    );
    topic.publish(1, "two").await;
    // Skip lines until the second record arrives. The first record is delivered again if the
    // previous consumer's commit was still in flight at the takeover.
    while read_lines(&mut next, 1).await != ["two"] {}
}

#[tokio::test(flavor = "multi_thread")]
async fn workers_of_one_line_share_the_records() {
    let cluster = CLUSTER.get().await;
    let topic = Topic::create(&cluster, 1, "demo-shared", "rf=3&partitions=2").await;
    let group = unique("g");
    let (_first, mut one) = worker(&cluster, &topic.name, &group, "partitions=[0, 1]").await;
    let (_second, mut other) = worker(&cluster, &topic.name, &group, "partitions=[").await;
    // The keys spread the records over both partitions.
    let records: Vec<Value> = (0..1_000)
        .map(|n| json!({"key": format!("k{n}"), "value": n}))
        .collect();
    topic
        .post(
            1,
            "",
            Content::json(json!({"records": records}).to_string()),
        )
        .await
        .unwrap()
        .expect(200);
    let mut seen = BTreeSet::new();
    let mut by_one = 0;
    let mut by_other = 0;
    while seen.len() < 1_000 {
        let (line, count) = tokio::select! {
            line = one.next_line() => (line, &mut by_one),
            line = other.next_line() => (line, &mut by_other),
            () = tokio::time::sleep(COMMAND_DEADLINE) => panic!("only {} lines came", seen.len()),
        };
        *count += 1;
        let line = line.unwrap().expect("it goes on");
        assert!(seen.insert(line.clone()), "{line} was printed twice");
    }
    assert!(by_one > 0 && by_other > 0, "{by_one} and {by_other}");
}

#[tokio::test(flavor = "multi_thread")]
async fn what_is_asked_of_an_unknown_topic_or_no_broker_fails_with_a_reason() {
    let _alone = alone().await;
    let cluster = CLUSTER.exclusive().await;
    let unknown = unique("unknown");
    for arguments in [
        &["topic", "describe", &unknown][..],
        &["publish", &unknown],
        &["check", &unknown],
    ] {
        let mut command = pubsub(&cluster, arguments)
            .stdin(Stdio::piped())
            .spawn()
            .unwrap();
        // Ignore a write error, because a command that fails immediately exits without reading its
        // input.
        let _ = command.stdin.take().unwrap().write_all(b"line\n").await;
        let output = command.wait_with_output();
        let output = tokio::time::timeout(COMMAND_DEADLINE, output)
            .await
            .expect("it ends")
            .unwrap();
        assert!(
            !output.status.success(),
            "{arguments:?} succeeded: {}",
            text(&output.stdout)
        );
        assert!(
            text(&output.stderr).contains(&unknown),
            "{arguments:?} says {}",
            text(&output.stderr)
        );
    }
    let output = run(
        &cluster,
        &["topic", "list", "--brokers", "http://127.0.0.1:9"],
    )
    .await;
    assert_eq!(
        output.status.code(),
        Some(3),
        "no broker could be reached: {}",
        text(&output.stderr)
    );
    let output = run(&cluster, &["no-such-command"]).await;
    assert_eq!(
        output.status.code(),
        Some(2),
        "wrong usage: {}",
        text(&output.stderr)
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn topics_groups_and_the_cluster_are_shown_as_json() {
    let _alone = alone().await;
    let cluster = CLUSTER.exclusive().await;
    let topic = Topic::create(&cluster, 1, "demo-shown", "rf=3").await;
    topic.publish(1, "one").await;
    let group = unique("g");
    topic.subscribe(1, &group, "c1").await.unwrap().expect(200);
    for (arguments, expected) in [
        (&["topic", "list", "-o", "json"][..], topic.name.as_str()),
        (
            &["topic", "describe", &topic.name, "-o", "json"],
            topic.name.as_str(),
        ),
        (&["group", "list", "-o", "json"], group.as_str()),
        (&["group", "describe", &group, "-o", "json"], "c1"),
        (&["cluster", "status", "-o", "json"], "1"),
    ] {
        let output = run(&cluster, arguments).await;
        assert_success(&output);
        let shown = text(&output.stdout);
        serde_json::from_str::<Value>(&shown)
            .unwrap_or_else(|error| panic!("{arguments:?}: {error}: {shown}"));
        assert!(
            shown.contains(expected),
            "{arguments:?} does not show {expected}: {shown}"
        );
    }
    let refused = run(&cluster, &["group", "reset", &group, "--to", "latest"]).await;
    assert!(
        text(&refused.stderr).contains("members"),
        "{}",
        text(&refused.stderr)
    );
    let leave = json!({"topic": topic.name, "group_id": group, "consumer_id": "c1"});
    let unsubscribe = format!("{}/unsubscribe", cluster.url(2));
    Http::new()
        .post_json(&unsubscribe, &leave)
        .await
        .unwrap()
        .expect(200);
    topic.commit(3, &group, "c1", -1).await.unwrap().expect(200);
    let reset = [
        "group",
        "reset",
        &group,
        "--topic",
        &topic.name,
        "--partition",
        "0",
        "--to",
        "latest",
        "--yes",
        "-o",
        "json",
    ];
    let output = run(&cluster, &reset).await;
    assert_success(&output);
    let shown: Value = serde_json::from_str(&text(&output.stdout)).unwrap();
    assert_eq!(shown["partitions"][0]["next_offset"], 1, "{shown}");
    assert_success(&run(&cluster, &["topic", "delete", &topic.name]).await);
    let output = run(&cluster, &["topic", "list", "-o", "json"]).await;
    assert!(!text(&output.stdout).contains(&topic.name));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_group_moves_by_a_shift_and_never_to_a_signed_offset() {
    let cluster = CLUSTER.get().await;
    let topic = Topic::create(&cluster, 1, "shifted", "rf=3").await;
    topic.publish_many(1, (0..10).map(Value::from)).await;
    let group = unique("g");
    topic.commit(1, &group, "c1", 5).await.unwrap().expect(200);
    // Returns the next offset, or the error message.
    let reset = async |group: &str, options: &str| {
        let line = format!("group reset {group} -o json {options}");
        let output = run(&cluster, &line.split(' ').collect::<Vec<_>>()).await;
        if !output.status.success() {
            return Err(text(&output.stderr));
        }
        let shown: Value = serde_json::from_slice(&output.stdout).unwrap();
        Ok(shown["partitions"][0]["next_offset"].as_u64().unwrap())
    };

    for options in ["--to +1", "--to -1", "--to 1 --shift-by 1", "--dry-run"] {
        let error = reset(&group, options).await.unwrap_err();
        assert!(error.contains("--shift-by"), "{options}: {error}");
    }
    let url = format!("{}/groups/{group}/reset", cluster.url(1));
    let signed = Http::new().post_json(&url, &json!({"to": "+1"})).await;
    signed.unwrap().expect(422);

    for (options, next) in [
        ("--shift-by 3 --dry-run", Some(9)),
        ("--shift-by +1", None),
        ("--shift-by +1 --yes", Some(7)),
        ("--shift-by 4", None),
        ("--shift-by -2", Some(5)),
        ("--shift-by -100", Some(0)),
    ] {
        assert_eq!(reset(&group, options).await.ok(), next, "{options}");
    }

    let purge = ["topic", "purge", &topic.name, "--before", "4", "--yes"];
    assert_success(&run(&cluster, &purge).await);
    assert_eq!(reset(&group, "--shift-by 1 --yes").await, Ok(5));

    let wide = Topic::create(&cluster, 1, "shifted", "rf=3&partitions=2").await;
    let group = unique("g");
    let commit = json!({"topic": wide.name, "partition": 0, "group_id": group, "offset": -1});
    let url = format!("{}/commit", cluster.url(1));
    let committed = Http::new().post_json(&url, &commit).await;
    committed.unwrap().expect(200);
    let error = reset(&group, "--shift-by 0").await.unwrap_err();
    assert!(error.contains("--partition"), "{error}");
    let one = format!("--shift-by 0 --topic {} --partition 1", wide.name);
    assert_eq!(reset(&group, &one).await, Ok(0));
}

/// Replaces `value` with `forged` in a broker's stored batch, and keeps the batch valid. The broker
/// cannot detect the change by itself, so only a comparison with other replicas reveals it.
fn forge(data: &Path, value: &str, forged: &str) {
    let database = rusqlite::Connection::open(data.join("pubsub.sqlite")).unwrap();
    let mut found = Vec::new();
    {
        let mut select = database.prepare("SELECT id, data FROM head_0").unwrap();
        let rows = select
            .query_map([], |row| {
                Ok((row.get::<_, i64>(0)?, row.get::<_, Vec<u8>>(1)?))
            })
            .unwrap();
        for row in rows {
            let (id, data) = row.unwrap();
            let batch = Batch::decode(data.into()).unwrap();
            if batch
                .records()
                .any(|record| record.value == value.as_bytes())
            {
                found.push((id, batch));
            }
        }
    }
    let [(id, batch)] = found.as_slice() else {
        panic!("{value} is stored {} times", found.len())
    };
    let mut builder = BatchBuilder::new();
    let mut timestamp = 0;
    for record in batch.records() {
        let value = if record.value == value.as_bytes() {
            forged.as_bytes()
        } else {
            record.value
        };
        assert_eq!(record.kind, ValueKind::Json);
        builder.push(record.key, record.headers, record.kind, value);
        timestamp = record.timestamp_ms;
    }
    let forged = builder
        .build(batch.base_offset(), batch.leader_epoch(), timestamp)
        .unwrap();
    let crc = i64::from(forged.checksum());
    let bytes = forged.bytes().to_vec();
    let changed = database.execute(
        "UPDATE head_0 SET data = ?1, crc = ?2 WHERE id = ?3",
        rusqlite::params![bytes, crc, id],
    );
    assert_eq!(changed.unwrap(), 1);
}

/// Flips a bit of a stored value, as a bad disk does.
fn flip(data: &Path, value: &str) {
    let database = rusqlite::Connection::open(data.join("pubsub.sqlite")).unwrap();
    let mut select = database.prepare("SELECT id, data FROM head_0").unwrap();
    let rows = select
        .query_map([], |row| {
            Ok((row.get::<_, i64>(0)?, row.get::<_, Vec<u8>>(1)?))
        })
        .unwrap();
    let mut flipped = 0;
    for row in rows {
        let (id, mut data) = row.unwrap();
        if let Some(at) = data
            .windows(value.len())
            .position(|window| window == value.as_bytes())
        {
            data[at] ^= 1;
            flipped += database
                .execute(
                    "UPDATE head_0 SET data = ?1 WHERE id = ?2",
                    rusqlite::params![data, id],
                )
                .unwrap();
        }
    }
    assert_eq!(flipped, 1, "{value} is stored once");
}

async fn damaged_check(
    cluster: &Arc<Cluster>,
    topic: &Topic,
    damage: impl FnOnce(&Path),
) -> Output {
    let leader = topic.leader().await;
    let victim = cluster.others(leader)[0];
    cluster.sigterm(victim).await.unwrap();
    damage(&cluster.place(victim).data);
    cluster.start_broker(victim);
    cluster.wait_broker_ready(victim).await;
    topic.wait_isr(leader, &cluster.ids()).await;
    run(cluster, &["check", &topic.name]).await
}

#[tokio::test(flavor = "multi_thread")]
async fn check_finds_replicas_equal_or_names_the_first_difference() {
    let _alone = alone().await;
    let cluster = Arc::new(Cluster::ready(Settings::default()).await);
    let topic = Topic::create(&cluster, 1, "checked", "rf=3").await;
    for n in 0..60 {
        topic.publish(1, format!("value-{n:03}")).await;
    }
    topic.equal_log(&cluster.ids()).await;
    let output = run(&cluster, &["check", &topic.name]).await;
    assert_success(&output);
    // A stored string ends with a tab.
    let forged = |data: &Path| forge(data, "\"value-037\"\t", "\"value-XXX\"\t");
    let output = damaged_check(&cluster, &topic, forged).await;
    let shown = format!("{}{}", text(&output.stdout), text(&output.stderr));
    assert_eq!(output.status.code(), Some(1), "replicas differ: {shown}");
    assert!(
        shown.contains("37"),
        "the first difference, offset 37, is not named: {shown}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_flipped_bit_is_mended_from_another_replica_and_no_reader_is_given_it() {
    let _alone = alone().await;
    let cluster = Arc::new(Cluster::ready(Settings::default()).await);
    let topic = Topic::create(&cluster, 1, "flipped", "rf=3").await;
    for n in 0..60 {
        topic.publish(1, format!("value-{n:03}")).await;
    }
    topic.equal_log(&cluster.ids()).await;
    // No client reads the corrupt replica beforehand, so `pubsub check` is the first to encounter
    // the corruption.
    let output = damaged_check(&cluster, &topic, |data| flip(data, "value-037")).await;
    assert!(
        matches!(output.status.code(), Some(0 | 1)),
        "whole again, or not yet: {output:?}"
    );
    for id in cluster.ids() {
        let answer = topic
            .poll(id, "from_offset=0&max_records=1000&timeout_ms=1000")
            .await
            .unwrap();
        assert!(
            !answer.text().contains("walue-037"),
            "broker {id} gave the damaged record: {answer}"
        );
    }
    let check = async || {
        let output = run(&cluster, &["check", &topic.name]).await;
        if output.status.success() {
            Ok(())
        } else {
            bail!("{}", text(&output.stderr))
        }
    };
    eventually(
        "the damaged batch was replaced",
        Duration::from_secs(30),
        check,
    )
    .await;
    let mut mended = 0;
    for url in cluster.urls() {
        let metrics = Http::new().get(&format!("{url}/metrics")).await.unwrap();
        mended += usize::from(metrics.text().contains("pubsub_batches_mended_total 1"));
    }
    assert_eq!(mended, 1, "the damage was found and counted");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cluster_goes_on_with_the_one_volume_that_is_left() {
    let _alone = alone().await;
    let cluster = Arc::new(Cluster::ready(Settings::default()).await);
    let topic = Topic::create(&cluster, 1, "kept", "rf=3").await;
    topic.publish_many(1, (0..100).map(Value::from)).await;
    topic.equal_log(&cluster.ids()).await;
    let output = run(&cluster, &["cluster", "found-anew"]).await;
    assert!(
        text(&output.stderr).contains("the cluster works"),
        "{output:?}"
    );
    cluster.ids().into_iter().for_each(|id| cluster.kill9(id));
    [2, 3].into_iter().for_each(|id| cluster.wipe(id));
    cluster
        .ids()
        .into_iter()
        .for_each(|id| cluster.start_broker(id));
    let plan = async || {
        let output = run(&cluster, &["cluster", "found-anew"]).await;
        let shown = text(&output.stdout);
        if shown.contains("--lost 2 --lost 3") {
            Ok(shown)
        } else {
            bail!("{output:?}")
        }
    };
    let plan = eventually(
        "the command says what is left",
        Duration::from_secs(20),
        plan,
    )
    .await;
    assert!(plan.contains("still has an in-sync replica"), "{plan}");
    assert_success(
        &run(
            &cluster,
            &["cluster", "found-anew", "--lost", "2", "--lost", "3"],
        )
        .await,
    );
    topic.equal_log(&cluster.ids()).await;
    topic.wait_isr(2, &cluster.ids()).await;
    topic.publish(2, "new").await;
    let log = topic.equal_log(&cluster.ids()).await;
    assert_eq!(
        log.len(),
        101,
        "what the survivor held is at all brokers again"
    );
}

async fn json(cluster: &Cluster, arguments: &[&str]) -> Value {
    let output = run(cluster, &[arguments, &["-o", "json"]].concat()).await;
    assert_success(&output);
    serde_json::from_slice(&output.stdout).unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn replicas_move_and_a_drained_broker_is_taken_away_without_losing_a_record() {
    let _alone = alone().await;
    let cluster = Arc::new(Cluster::ready(Settings::default()).await);
    cluster.add_broker(4);
    cluster.wait_broker_ready(4).await;
    let topic = Topic::create(&cluster, 1, "moved", "rf=2").await;
    topic.publish_many(1, (0..500).map(Value::from)).await;

    let grown = json(&cluster, &["topic", "alter", &topic.name, "--rf", "3"]).await;
    let partition = &grown["partitions"][0];
    assert_eq!(partition["isr"].as_array().unwrap().len(), 3, "{grown}");
    assert!(
        partition.get("adding").is_none() && partition.get("removing").is_none(),
        "{grown}"
    );

    let moved = json(&cluster, &["topic", "move", &topic.name, "--to", "4,1,2"]).await;
    assert_eq!(
        moved["partitions"][0]["replicas"],
        serde_json::json!([4, 1, 2])
    );
    json(
        &cluster,
        &["topic", "elect", &topic.name, "--broker-id", "4"],
    )
    .await;
    topic.publish_many(2, (500..600).map(Value::from)).await;

    let refused = run(&cluster, &["topic", "elect", &topic.name, "--unclean"]).await;
    assert_eq!(
        refused.status.code(),
        Some(2),
        "unclean without a confirmation: {}",
        text(&refused.stderr)
    );
    let refused = run(&cluster, &["cluster", "drain", "9"]).await;
    assert!(
        text(&refused.stderr).contains("Unknown broker_id 9"),
        "{}",
        text(&refused.stderr)
    );

    let drained = json(&cluster, &["cluster", "drain", "4", "--wait"]).await;
    assert_eq!(
        (&drained["state"], &drained["holds"]),
        (&Value::from("drained"), &Value::from(0))
    );
    let refused = run(&cluster, &["cluster", "drain", "3"]).await;
    assert!(
        text(&refused.stderr).contains("has 3 replicas"),
        "{}",
        text(&refused.stderr)
    );
    cluster.sigterm(4).await.unwrap();
    assert_eq!(topic.publish(1, "after").await, 600);
    assert_eq!(topic.equal_log(&[1, 2, 3]).await.len(), 601);
    // The cluster must report itself as healthy although broker 4 is stopped, because broker 4 was
    // drained first.
    let health = format!("{}/healthz/cluster", cluster.url(1));
    eventually(
        "the cluster is whole without broker 4",
        Duration::from_secs(30),
        async || {
            let health = Http::new().get(&health).await?.expect(200);
            if health["status"] == "ok" {
                Ok(())
            } else {
                bail!("{health}")
            }
        },
    )
    .await;
    assert_success(&run(&cluster, &["cluster", "status"]).await);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_broker_is_let_go_once_the_others_can_do_without_it() {
    let _alone = alone().await;
    let cluster = Arc::new(Cluster::ready(Settings::default()).await);
    let leave = async |id: u32, within: &str| {
        let place = cluster.place(id);
        let broker = format!("http://{}", place.http);
        let peer = format!("http://{}", place.peer);
        let arguments = [
            "cluster", "leave", "--broker", &broker, "--peer", &peer, "--within", within,
        ];
        let output = pubsub(&cluster, &arguments)
            .envs(cluster.broker_environment(&place))
            .output();
        let output = tokio::time::timeout(COMMAND_DEADLINE, output)
            .await
            .expect("it ends")
            .unwrap();
        (output.status.code(), text(&output.stderr))
    };
    let (code, said) = leave(3, "30").await;
    assert_eq!(code, Some(0), "all is well: {said}");

    cluster.kill9(1);
    let (code, said) = leave(3, "8").await;
    assert!(
        code == Some(1) && said.contains("1 of 3 voters would be up: waiting for broker 1"),
        "{said}"
    );
    assert!(
        cluster
            .whole_log(3)
            .contains("about to be stopped, but not yet"),
        "the broker's log says why"
    );
    let back = async {
        tokio::time::sleep(Duration::from_secs(3)).await;
        cluster.restart(1);
    };
    let ((code, said), ()) = tokio::join!(leave(3, "60"), back);
    assert!(
        code == Some(0) && said.contains("the other brokers can continue without it"),
        "{said}"
    );

    cluster.kill9(1);
    let began = Instant::now();
    let (two, three) = tokio::join!(leave(2, "60"), leave(3, "60"));
    for (code, said) in [two, three] {
        assert!(
            code == Some(0) && said.contains("the other brokers are stopping too"),
            "{said}"
        );
    }
    assert!(
        began.elapsed() < Duration::from_secs(30),
        "nobody is left to be waited for"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn topics_of_a_file_are_created_guarded_and_followed_by_what_happens_to_them() {
    let _alone = alone().await;
    let cluster = CLUSTER.exclusive().await;
    let one = unique("one");
    let two = unique("two");
    let mut follow = pubsub(
        &cluster,
        &[
            "cluster", "events", "--follow", "--after", "0", "-o", "json",
        ],
    );
    let mut follow = follow.spawn().unwrap();
    let mut events = BufReader::new(follow.stdout.take().unwrap()).lines();
    let file = cluster.dir().join("topics.json");
    let owned = serde_json::json!({"uid": "u1"});
    let list =
        serde_json::json!([{"name": one, "rf": 2, "owner": owned}, {"name": two, "partitions": 2}]);
    std::fs::write(&file, list.to_string()).unwrap();
    let file = file.to_str().unwrap();
    for outcome in ["created", "already exists"] {
        let output = run(&cluster, &["topic", "create-all", file]).await;
        assert_success(&output);
        assert_eq!(
            text(&output.stdout).matches(outcome).count(),
            2,
            "{}",
            text(&output.stdout)
        );
    }
    loop {
        let line = read_lines(&mut events, 1).await.remove(0);
        let event: Value = serde_json::from_str(&line).unwrap();
        if event["event"] == "topic_created" && event["topic"] == two.as_str() {
            assert_eq!(event["partitions"], 2, "{event}");
            break;
        }
    }
    follow.kill().await.unwrap();
    let shown = run(&cluster, &["cluster", "events", "--limit", "1000"]).await;
    assert_success(&shown);
    assert!(
        text(&shown.stdout).contains(&one),
        "{}",
        text(&shown.stdout)
    );
    let other = [
        "topic",
        "alter",
        one.as_str(),
        "--owner-uid",
        "u2",
        "--max-record-bytes",
        "10",
    ];
    let refused = run(&cluster, &other).await;
    assert!(
        !refused.status.success() && text(&refused.stderr).contains("TOPIC_OWNED"),
        "{refused:?}"
    );
    assert_success(
        &run(
            &cluster,
            &["topic", "alter", &one, "--max-record-bytes", "10"],
        )
        .await,
    );
    let described = run(&cluster, &["topic", "describe", &one]).await;
    assert!(
        text(&described.stdout).contains("10 bytes"),
        "{}",
        text(&described.stdout)
    );
    let deletion = [
        "topic",
        "delete",
        one.as_str(),
        "--yes",
        "--if-empty",
        "--owner-uid",
        "u1",
    ];
    assert_success(&run(&cluster, &deletion).await);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_local_cluster_outlives_its_terminal_under_nohup_and_stops_in_good_order() {
    let _alone = alone().await;
    let dir = tempfile::tempdir().unwrap();
    let [clients, peers, discovery] = [1, 1, 0].map(|id| (ports::free().port() - id).to_string());
    let mut local = Command::new("sh");
    // Ignore SIGHUP, as `nohup` does.
    local
        .args(["-c", r#"trap '' HUP; exec "$0" local --brokers 1 "$@""#])
        .arg(binary("pubsub"));
    local.arg("--data").arg(dir.path()).args([
        "--port-base",
        &clients,
        "--election-port-base",
        &peers,
    ]);
    local
        .args(["--discovery-port", &discovery])
        .stdin(Stdio::null())
        .stdout(Stdio::piped());
    // Use a pipe without a reader as standard error. Writes to it fail, like writes to a closed
    // terminal.
    let (_, errors) = std::io::pipe().unwrap();
    let mut local = local.stderr(errors).kill_on_drop(true).spawn().unwrap();
    let mut out = BufReader::new(local.stdout.take().unwrap()).lines();
    while !read_lines(&mut out, 1).await[0].starts_with("Ctrl-C stops the cluster") {}
    let id = local.id().unwrap();
    let status = std::fs::read_to_string(format!("/proc/{id}/status")).unwrap();
    let ignored = status
        .lines()
        .find_map(|line| line.strip_prefix("SigIgn:\t"))
        .unwrap();
    assert_eq!(
        u64::from_str_radix(ignored, 16).unwrap() & 1,
        1,
        "SIGHUP is no longer ignored: {ignored}"
    );
    kill_process(
        Pid::from_raw(i32::try_from(id).unwrap()).unwrap(),
        Signal::TERM,
    )
    .unwrap();
    let ended = tokio::time::timeout(COMMAND_DEADLINE, local.wait())
        .await
        .expect("it stops")
        .unwrap();
    assert_eq!(ended.code(), Some(0));
}

#[tokio::test]
async fn bench_measures_with_the_token_of_the_environment() {
    let settings = crate::damage::settings(1, &[("PUBSUB_AUTH", "on")]);
    let cluster = Cluster::ready(settings).await;
    let secret = PeerSecret::new(pubsub_tests::cluster::SECRET).unwrap();
    let token = ticket::issue(&secret, Subject::Administrator, Duration::from_secs(600));
    let run = async |line: &str, token: &str| {
        let mut command = tokio::process::Command::new(binary("pubsub"));
        command
            .args(line.split(' '))
            .env("PUBSUB_BROKERS", cluster.url(1))
            .env("PUBSUB_TOKEN", token);
        command.output().await.unwrap()
    };
    assert_success(&run("topic create bench", &token).await);

    let bench = "bench publish --clients 1 --seconds 1";
    assert_success(&run(bench, &token).await);
    assert!(text(&run(bench, "").await.stderr).contains("set PUBSUB_TOKEN"));
}

#[tokio::test]
async fn bench_measures_with_one_line_of_json() {
    let cluster = CLUSTER.get().await;
    let topic = unique("bench");
    assert_success(&run(&cluster, &["topic", "create", &topic, "--rf", "3"]).await);
    for mode in ["publish", "bulk", "poll"] {
        let output = run(
            &cluster,
            &[
                "bench",
                mode,
                "--topic",
                &topic,
                "--clients",
                "2",
                "--seconds",
                "1",
            ],
        )
        .await;
        assert_success(&output);
        let figures: Value = serde_json::from_slice(&output.stdout).unwrap();
        assert!(
            figures
                .as_object()
                .is_some_and(|members| !members.is_empty()),
            "{mode}: {figures}"
        );
    }
    let missing = run(&cluster, &["bench", "publish", "--topic", "no-such-topic"]).await;
    assert_eq!(missing.status.code(), Some(1));
    assert!(
        text(&missing.stderr).contains("does topic"),
        "{}",
        text(&missing.stderr)
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn reading_begins_at_a_time() {
    let cluster = CLUSTER.get().await;
    let topic = Topic::create(&cluster, 1, "timed", "rf=3").await;
    let publish = async |value: u32| {
        let content = Content::json(json!({ "value": value }).to_string());
        topic.post(1, "", content).await.unwrap().expect(200)["timestamp_ms"]
            .as_i64()
            .unwrap()
    };
    let first = publish(0).await;
    let mut value = 0;
    let later = loop {
        value += 1;
        let at = publish(value).await;
        if at > first {
            break at;
        }
    };
    publish(value + 1).await;
    let from = format!("timestamp:{later}");
    let output = run(
        &cluster,
        &["subscribe", &topic.name, "--from", &from, "--max", "1"],
    )
    .await;
    assert_success(&output);
    assert_eq!(text(&output.stdout).trim(), value.to_string(), "{from}");
}
