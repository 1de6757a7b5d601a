//! Tests of how clients discover brokers. A client needs only one broker's address to find the
//! other brokers. It must never use a discovered address that belongs to another cluster.

use super::{CLUSTER, DEADLINE, run, shell, single, soon, succeed, terminate, text};
use pubsub_tests::cluster::await_condition::eventually;
use pubsub_tests::cluster::topic::unique;
use pubsub_tests::cluster::{Cluster, Settings};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::process::Child;

async fn send(publisher: &mut Child, line: &str) {
    publisher
        .stdin
        .as_mut()
        .unwrap()
        .write_all(format!("{line}\n").as_bytes())
        .await
        .unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn publish_and_work_survive_the_only_broker_that_they_were_given() {
    let cluster = Cluster::ready(Settings::default()).await;
    succeed(&cluster, "pubsub topic create t --rf 3").await;
    let mut publisher = shell(&cluster, "exec pubsub publish t --retry-for 40")
        .spawn()
        .unwrap();
    let mut worker = shell(
        &cluster,
        "exec pubsub work t --group g --exec sh -c 'cat; echo'",
    )
    .spawn()
    .unwrap();
    let mut jobs = BufReader::new(worker.stdout.take().unwrap()).lines();
    send(&mut publisher, "before").await;
    assert_eq!(soon(jobs.next_line()).await.unwrap().unwrap(), "before");
    cluster.kill9(1);
    send(&mut publisher, "after").await;
    let published = soon(publisher.wait_with_output()).await.unwrap();
    assert!(published.status.success(), "{}", text(&published.stderr));
    // Skip output until the job `after` appears. The earlier job may be delivered a second time
    // after the broker failure.
    soon(async { while jobs.next_line().await.unwrap().unwrap() != "after" {} }).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_advertised_address_of_another_cluster_is_neither_written_nor_read() {
    let local = CLUSTER.get().await;
    let environment = vec![("BROKER_API_BASE".to_owned(), local.url(1))];
    let remote = Cluster::ready(Settings {
        environment,
        ..single()
    })
    .await;
    let topic = unique("twin");
    succeed(
        &local,
        &format!("pubsub topic create {topic} && seq 3 | pubsub publish {topic}"),
    )
    .await;
    succeed(&remote, &format!("pubsub topic create {topic}")).await;
    for command in [
        format!("bench publish --topic {topic} --seconds 1"),
        format!("check {topic}"),
        "cluster status".to_owned(),
    ] {
        let output = run(&remote, &format!("pubsub {command} 2>&1")).await;
        let printed = text(&output.stdout);
        assert!(
            !output.status.success() && printed.contains("another cluster"),
            "{command}: {printed}"
        );
    }
    let mut publisher = shell(
        &remote,
        &format!("exec pubsub publish {topic} --retry-for 5"),
    )
    .spawn()
    .unwrap();
    let mut reader = shell(
        &remote,
        &format!("exec pubsub subscribe {topic} --group-id {topic}"),
    )
    .spawn()
    .unwrap();
    let mut records = BufReader::new(reader.stdout.take().unwrap()).lines();
    let mut messages = BufReader::new(reader.stderr.take().unwrap()).lines();
    send(&mut publisher, "remote").await;
    assert_eq!(soon(records.next_line()).await.unwrap().unwrap(), "remote");
    remote.kill9(1);
    send(&mut publisher, "lost").await;
    let published = soon(publisher.wait_with_output()).await.unwrap();
    assert!(!published.status.success());
    let warned = async {
        while !messages
            .next_line()
            .await
            .unwrap()
            .unwrap()
            .contains("another cluster")
        {}
    };
    tokio::select! {
        () = soon(warned) => {}
        record = records.next_line() => panic!("it read {record:?} from the other cluster"),
    }
    assert!(
        text(&published.stderr).contains("belongs to another cluster"),
        "{}",
        text(&published.stderr)
    );
    assert_eq!(
        succeed(&local, &format!("pubsub subscribe {topic} --until-end")).await,
        "1\n2\n3\n"
    );
    assert!(!succeed(&local, "pubsub group list").await.contains(&topic));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cluster_that_was_recreated_at_a_given_address_is_accepted_with_a_warning() {
    let cluster = Cluster::ready(Settings {
        discovery: false,
        static_peers: true,
        ..single()
    })
    .await;
    succeed(&cluster, "pubsub topic create t").await;
    let mut publisher = shell(&cluster, "exec pubsub publish t --acks leader")
        .spawn()
        .unwrap();
    send(&mut publisher, "old").await;
    assert_eq!(
        succeed(&cluster, "pubsub subscribe t --max 1").await,
        "old\n"
    );
    cluster.kill9(1);
    cluster.wipe(1);
    cluster.start_broker(1);
    cluster.wait_ready().await;
    succeed(&cluster, "pubsub topic create t").await;
    send(&mut publisher, "new").await;
    let published = soon(publisher.wait_with_output()).await.unwrap();
    let messages = text(&published.stderr);
    assert!(
        published.status.success() && messages.matches("was recreated").count() == 1,
        "{messages}"
    );
    assert!(
        succeed(&cluster, "pubsub subscribe t --until-end")
            .await
            .ends_with("new\n")
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn publish_reports_what_was_stored_when_it_is_terminated() {
    let cluster = CLUSTER.get().await;
    let topic = unique("terminated");
    succeed(&cluster, &format!("pubsub topic create {topic}")).await;
    let mut publisher = shell(&cluster, &format!("exec pubsub publish {topic}"))
        .spawn()
        .unwrap();
    send(&mut publisher, "1\n2").await;
    let _open = publisher.stdin.take();
    eventually("both records", DEADLINE, async || {
        anyhow::ensure!(
            succeed(&cluster, &format!("pubsub subscribe {topic} --until-end")).await == "1\n2\n"
        );
        Ok(())
    })
    .await;
    terminate(&publisher);
    let output = soon(publisher.wait_with_output()).await.unwrap();
    assert_eq!(output.status.code(), Some(130));
    assert!(
        text(&output.stderr).contains("--from-line 3"),
        "{}",
        text(&output.stderr)
    );
}
