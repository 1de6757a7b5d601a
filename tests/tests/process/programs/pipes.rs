//! Tests in which the CLI's standard input or output fails. The CLI must not commit or acknowledge
//! a record because of such a failure. It must also still report correctly which records were
//! stored.

use super::{CLUSTER, run, shell, soon, succeed, terminate, text};
use pubsub_tests::cluster::Cluster;
use pubsub_tests::cluster::topic::unique;
use tokio::io::{AsyncBufReadExt, BufReader};

/// Creates a topic that holds the numbers from 1 to `count`, and returns its name. The tests also
/// use that name for the group.
async fn numbers(cluster: &Cluster, count: u32) -> String {
    let topic = unique("numbers");
    succeed(
        cluster,
        &format!("pubsub topic create {topic} && seq {count} | pubsub publish {topic}"),
    )
    .await;
    topic
}

/// Reads a topic of numbers for the group of the same name. Returns the numbers after the group's
/// committed offset.
async fn rest(cluster: &Cluster, topic: &str) -> Vec<u32> {
    let printed = succeed(
        cluster,
        &format!("pubsub subscribe {topic} --group-id {topic} --until-end"),
    )
    .await;
    printed.lines().map(|line| line.parse().unwrap()).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn subscribe_commits_only_what_the_reader_has_read_past() {
    let cluster = CLUSTER.get().await;
    // Bash's `read` consumes one line, and `read -t 0` nothing. `head` and `sed` read far ahead.
    let reads_nothing = "until read -t 0; do sleep 0.01; done";
    for (count, options, reader, finished) in [
        (300, "", reads_nothing, 0..=0),
        (300, "--until-end", reads_nothing, 0..=0),
        (300, "--max 300", "read a; read b", 0..=2),
        (300, "", "head -1", 0..=1),
        (30_000, "", "sed 1500q", 1..=1_500),
        (
            30_000,
            "",
            "for n in $(seq 1500); do read a; done",
            1..=1_500,
        ),
    ] {
        let topic = numbers(&cluster, count).await;
        succeed(
            &cluster,
            &format!("pubsub subscribe {topic} --group-id {topic} {options} | {{ {reader}; }}"),
        )
        .await;
        let rest = rest(&cluster, &topic).await;
        let committed = rest.first().map_or(count, |first| first - 1);
        assert!(
            finished.contains(&committed) && rest == Vec::from_iter(committed + 1..=count),
            "{options} | {reader}: {committed} are committed"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn subscribe_waits_for_a_slow_reader_and_then_commits_everything() {
    let cluster = CLUSTER.get().await;
    let topic = numbers(&cluster, 300).await;
    let script = format!("exec pubsub subscribe {topic} --group-id {topic} --until-end");
    let mut reader = shell(&cluster, &script).spawn().unwrap();
    let mut messages = BufReader::new(reader.stderr.take().unwrap()).lines();
    soon(async {
        while !messages
            .next_line()
            .await
            .unwrap()
            .unwrap()
            .contains("waiting for the reader")
        {}
    })
    .await;
    let output = soon(reader.wait_with_output()).await.unwrap();
    assert_eq!(
        (output.status.code(), text(&output.stdout).lines().count()),
        (Some(0), 300)
    );
    assert!(rest(&cluster, &topic).await.is_empty());
}

#[tokio::test(flavor = "multi_thread")]
async fn subscribe_stops_on_sigterm_while_its_pipe_is_full() {
    let cluster = CLUSTER.get().await;
    let topic = unique("full");
    let fill =
        format!("pubsub topic create {topic} && seq -f %01000g 300 | pubsub publish {topic}");
    succeed(&cluster, &fill).await;
    let mut reader = shell(
        &cluster,
        &format!("exec pubsub subscribe {topic} --group-id {topic}"),
    )
    .spawn()
    .unwrap();
    let mut lines = BufReader::with_capacity(1, reader.stdout.take().unwrap()).lines();
    soon(lines.next_line()).await.unwrap();
    terminate(&reader);
    assert!(soon(reader.wait()).await.unwrap().success());
    assert_eq!(rest(&cluster, &topic).await, Vec::from_iter(1..=300));
}

/// Processes the group's remaining jobs, and returns the attempt number of each job, one per line.
async fn attempts(cluster: &Cluster, topic: &str) -> String {
    let work = format!(
        "pubsub work {topic} --group {topic} --until-empty --exec sh -c 'echo $PUBSUB_ATTEMPT'"
    );
    succeed(cluster, &work).await
}

#[tokio::test(flavor = "multi_thread")]
async fn work_releases_its_job_and_stops_when_its_output_fails() {
    let cluster = CLUSTER.get().await;
    // Test two output failures. In the first, the job's command `yes` keeps writing to a closed
    // pipe until SIGPIPE kills it. In the second, the output device is full.
    for (command, output) in [("yes", "| head -1"), ("echo job", "> /dev/full")] {
        let topic = numbers(&cluster, 5).await;
        let script = format!(
            "pubsub work {topic} --group {topic} --until-empty --delay 0 --exec {command} {output}"
        );
        let stopped = run(&cluster, &script).await;
        assert_eq!(
            stopped.status.code(),
            Some(1),
            "{output}: {}",
            text(&stopped.stderr)
        );
        assert!(
            text(&stopped.stderr).contains("standard output"),
            "{}",
            text(&stopped.stderr)
        );
        assert_eq!(
            attempts(&cluster, &topic).await,
            "1\n".repeat(5),
            "{output}"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn work_signals_its_command_and_releases_the_job_after_the_grace_period() {
    let cluster = CLUSTER.get().await;
    let topic = numbers(&cluster, 1).await;
    let command = "trap \"echo signalled; exit 1\" TERM; echo started; for n in $(seq 900); do sleep 0.1; done";
    let script = format!(
        "exec pubsub work {topic} --group {topic} --grace-period 100ms --exec sh -c '{command}'"
    );
    let mut worker = shell(&cluster, &script).spawn().unwrap();
    let mut lines = BufReader::new(worker.stdout.take().unwrap()).lines();
    assert_eq!(soon(lines.next_line()).await.unwrap().unwrap(), "started");
    terminate(&worker);
    assert_eq!(soon(lines.next_line()).await.unwrap().unwrap(), "signalled");
    assert!(soon(worker.wait()).await.unwrap().success());
    assert_eq!(attempts(&cluster, &topic).await, "1\n");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_exit_code_reports_the_outcome_when_standard_error_fails() {
    let cluster = CLUSTER.get().await;
    let topic = numbers(&cluster, 1).await;
    succeed(
        &cluster,
        &format!("echo 2 | pubsub publish {topic} 2> /dev/full"),
    )
    .await;
    assert_eq!(rest(&cluster, &topic).await, [1, 2]);
    let missing = run(
        &cluster,
        "echo 1 | pubsub publish no-such-topic 2> /dev/full",
    )
    .await;
    assert_eq!(missing.status.code(), Some(4));
    let created = run(
        &cluster,
        &format!("pubsub topic create {topic}-2 > /dev/full"),
    )
    .await;
    assert!(
        text(&created.stderr).contains("the command itself succeeded"),
        "{}",
        text(&created.stderr)
    );
}
