//! `pubsub work` against real brokers, as it is used in a shell.

mod post;

use pubsub_tests::cluster::await_condition::eventually;
use pubsub_tests::cluster::process::binary;
use pubsub_tests::cluster::shared::Shared;
use pubsub_tests::cluster::topic::{Topic, records_of, unique};
use pubsub_tests::cluster::{Cluster, Settings};
use pubsub_tests::http::Http;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;
use std::process::{Output, Stdio};
use std::time::Duration;
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::process::Command;

static CLUSTER: Shared = Shared::new(Settings::default);

/// Longest time that one command of these tests may take.
const COMMAND_DEADLINE: Duration = Duration::from_secs(90);

fn pubsub(cluster: &Cluster, arguments: &[&str]) -> Command {
    let mut command = Command::new(binary("pubsub"));
    command
        .args(arguments)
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
    assert!(
        output.status.success(),
        "{}\n{}\n{}",
        output.status,
        text(&output.stdout),
        text(&output.stderr)
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_command_that_fails_twice_has_its_record_again_and_a_hopeless_one_is_set_aside() {
    let cluster = CLUSTER.get().await;
    let topic = Topic::create(&cluster, 1, "jobs", "rf=3").await;
    topic
        .publish_many(1, ["good", "flaky", "bad"].map(Value::from))
        .await;
    let script = r#"job=$(cat); echo "$job $PUBSUB_ATTEMPT"
        [ "$job" = bad ] && { echo 'no such address' >&2; exit 100; }
        [ "$job" = flaky ] && [ "$PUBSUB_ATTEMPT" -lt 3 ] && { echo 'smtp 421' >&2; exit 1; }
        exit 0"#;
    let group = unique("g");
    let arguments = [
        "work",
        &topic.name,
        "--group",
        &group,
        "--until-empty",
        "--delay",
        "0",
        "--exec",
        "sh",
        "-c",
        script,
    ];
    let output = run(&cluster, &arguments).await;
    assert_success(&output);
    let mut runs: Vec<String> = text(&output.stdout).lines().map(str::to_owned).collect();
    runs.sort();
    assert_eq!(runs, ["bad 1", "flaky 1", "flaky 2", "flaky 3", "good 1"]);
    assert!(
        text(&output.stderr).contains("2 done, 2 failed, 1 failed permanently"),
        "{}",
        text(&output.stderr)
    );
    let dead = Topic::named(&cluster, &format!("{}.dead", topic.name));
    // The dead letter appears once the record has been copied.
    let letters = eventually("a dead letter", COMMAND_DEADLINE, async || {
        let letters = records_of(
            &Http::new()
                .get(&dead.url(2, "records?from=earliest"))
                .await?
                .json(),
        )?;
        anyhow::ensure!(!letters.is_empty(), "none yet");
        Ok(letters)
    });
    let letters = letters.await;
    assert_eq!((letters.len(), letters[0].value.as_str()), (1, Some("bad")));
    assert_eq!(letters[0].headers["dead-letter-reason"], "no such address");
}

#[tokio::test(flavor = "multi_thread")]
async fn after_ctrl_c_running_commands_finish_and_the_next_worker_has_all_others() {
    let cluster = CLUSTER.get().await;
    let topic = Topic::create(&cluster, 1, "stopped", "rf=3").await;
    topic
        .publish_many(1, (0..40).map(|number| Value::from(number.to_string())))
        .await;
    let group = unique("g");
    let directory = cluster.dir().join(unique("done"));
    std::fs::create_dir_all(&directory).unwrap();
    // The command waits for the file `go`, so that it exits only after its worker was interrupted.
    let script = r#"echo begun; until [ -e "$0/go" ]; do sleep 0.05; done; : > "$0/$(cat)""#;
    let place = directory.to_str().unwrap();
    let work = |more: &[&'static str]| {
        let first = ["work", &topic.name, "--group", &group, "--workers", "4"];
        let command = ["--exec", "sh", "-c", script, place];
        pubsub(&cluster, &[&first[..], more, &command[..]].concat())
    };
    let mut child = work(&[]).spawn().unwrap();
    let mut out = BufReader::new(child.stdout.take().unwrap()).lines();
    let mut said = BufReader::new(child.stderr.take().unwrap()).lines();
    let interrupted = async {
        for _ in 0..4 {
            assert_eq!(out.next_line().await.unwrap().unwrap(), "begun");
        }
        kill_process(
            Pid::from_raw(child.id().unwrap().try_into().unwrap()).unwrap(),
            Signal::INT,
        )
        .unwrap();
        while !said
            .next_line()
            .await
            .unwrap()
            .expect("it says so")
            .contains("stopping once")
        {}
        std::fs::write(directory.join("go"), "").unwrap();
        child.wait().await.unwrap()
    };
    let status = tokio::time::timeout(COMMAND_DEADLINE, interrupted)
        .await
        .expect("it ends");
    assert!(status.success(), "{status}");
    let finished = || std::fs::read_dir(&directory).unwrap().count() - 1;
    assert_eq!(
        finished(),
        4,
        "what ran was finished, and nothing else begun"
    );
    let rest = work(&["--until-empty"]).output();
    let rest = tokio::time::timeout(COMMAND_DEADLINE, rest)
        .await
        .expect("it ends")
        .unwrap();
    assert_success(&rest);
    assert_eq!(
        text(&rest.stdout).lines().count(),
        36,
        "no record came twice"
    );
    assert_eq!(finished(), 40, "no record is missing");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_command_that_cannot_be_run_costs_no_record_a_try() {
    let cluster = CLUSTER.get().await;
    let topic = Topic::create(&cluster, 1, "missing", "rf=3").await;
    topic.publish_many(1, (0..5).map(Value::from)).await;
    let group = unique("g");
    let work = [
        "work",
        &topic.name,
        "--group",
        &group,
        "--max",
        "5",
        "--exec",
    ];
    let output = run(&cluster, &[&work[..], &["no-such-command"]].concat()).await;
    assert_eq!(output.status.code(), Some(2));
    assert!(
        text(&output.stderr).contains("there is no such command"),
        "{}",
        text(&output.stderr)
    );
    let output = run(
        &cluster,
        &[&work[..], &["sh", "-c", "no-such-command"]].concat(),
    )
    .await;
    assert_eq!(output.status.code(), Some(1), "{}", text(&output.stderr));
    let output = run(
        &cluster,
        &[&work[..], &["sh", "-c", "echo $PUBSUB_ATTEMPT"]].concat(),
    )
    .await;
    assert_success(&output);
    assert_eq!(text(&output.stdout), "1\n".repeat(5));
}

#[tokio::test(flavor = "multi_thread")]
async fn settings_of_a_group_are_changed_and_shown() {
    let cluster = CLUSTER.get().await;
    let topic = Topic::create(&cluster, 1, "settings", "rf=3").await;
    let group = unique("g");
    let set = [
        "group",
        "set",
        &group,
        "--topic",
        &topic.name,
        "--max-attempts",
        "1",
        "--ack-wait",
        "2m",
    ];
    let more = [
        "--filter",
        "header:kind=order",
        "--filter",
        "key^=eu-",
        "--from",
        "latest",
    ];
    assert_success(&run(&cluster, &[&set[..], &more[..]].concat()).await);
    let shown = text(&run(&cluster, &["group", "describe", &group]).await.stdout);
    for part in [
        "1, then to settings",
        "ack wait      2m",
        "header:kind=order and key^=eu-",
        "new records only",
    ] {
        assert!(shown.contains(part), "{part} is missing: {shown}");
    }
    let output = run(
        &cluster,
        &[
            "group",
            "set",
            &group,
            "--topic",
            &topic.name,
            "--filter",
            "none",
        ],
    )
    .await;
    assert!(
        text(&output.stdout).contains("all records"),
        "{}",
        text(&output.stdout)
    );
    let nothing = run(&cluster, &["group", "set", &group, "--topic", &topic.name]).await;
    assert_eq!(nothing.status.code(), Some(2));
}

#[tokio::test(flavor = "multi_thread")]
async fn control_characters_from_other_users_are_printed_escaped() {
    let cluster = CLUSTER.get().await;
    let topic = Topic::create(&cluster, 1, "escapes", "rf=3").await;
    let group = unique("g");
    let filter = "key=a\u{1b}[2J\u{9b}0m\nb";
    assert_success(
        &run(
            &cluster,
            &[
                "group",
                "set",
                &group,
                "--topic",
                &topic.name,
                "--filter",
                filter,
            ],
        )
        .await,
    );
    let described = text(&run(&cluster, &["group", "describe", &group]).await.stdout);
    assert!(
        described.contains(r"key=a\u001b[2J\u009b0m\nb"),
        "{described:?}"
    );
    let json = text(
        &run(&cluster, &["group", "describe", &group, "-o", "json"])
            .await
            .stdout,
    );
    assert!(!json.contains('\u{9b}'), "{json:?}");
    assert_eq!(
        serde_json::from_str::<Value>(&json).unwrap()["work"][0]["filter"][0]["equals"],
        filter[4..]
    );
    let failed = text(&run(&cluster, &["restore", "missing\u{1b}[2J"]).await.stderr);
    assert!(failed.contains(r"missing\u001b[2J"), "{failed:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_group_on_a_dead_letter_topic_is_told_that_dead_letters_stay_there() {
    let cluster = CLUSTER.get().await;
    let name = format!("{}.dead", unique("q"));
    assert_success(&run(&cluster, &["topic", "create", &name]).await);
    let set = run(
        &cluster,
        &[
            "group",
            "set",
            &unique("g"),
            "--topic",
            &name,
            "--max-attempts",
            "2",
        ],
    )
    .await;
    assert!(
        text(&set.stdout).contains("2, then dead letters stay in this topic"),
        "{set:?}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn only_the_named_exit_code_snoozes_a_record() {
    let cluster = CLUSTER.get().await;
    let topic = Topic::create(&cluster, 1, "snoozed", "rf=3").await;
    topic.publish(1, 1).await;
    let work = async |code: &str| {
        let group = unique("g");
        let first = ["work", &topic.name, "--group", &group, "--max", "2"];
        let delays = ["--delay", "0", "--snooze-delay", "10ms"];
        let snooze = ["--snooze-exit-code", code];
        let command = ["--exec", "sh", "-c", "echo $PUBSUB_ATTEMPT; exit 75"];
        let arguments = [&first[..], &delays[..], &snooze[..], &command[..]].concat();
        run(&cluster, &arguments).await
    };

    for (code, attempts) in [("75", "1\n1\n"), ("76", "1\n2\n")] {
        let output = work(code).await;
        assert_success(&output);
        assert_eq!(text(&output.stdout), attempts);
    }
    for reserved in ["0", "100", "127", "256"] {
        assert_eq!(work(reserved).await.status.code(), Some(2));
    }
}
