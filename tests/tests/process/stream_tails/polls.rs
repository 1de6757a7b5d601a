//! Polls say what their readers have missed, and no reader takes an unknown lag for 0.

use super::gaps::restart_with;
use super::*;
use pubsub_client::Client;
use pubsub_client::consumer::ConsumerConfig;
use pubsub_core::wire::client::READ_MS_HEADER;
use pubsub_tests::cluster::process::binary;
use pubsub_tests::http::{Content, items};
use std::sync::Arc;

#[tokio::test(flavor = "multi_thread")]
async fn a_group_that_a_purge_has_passed_is_told_so() {
    let it = Fixture::new(1).await;
    let name = &it.topic.name;
    it.publish(vec![json!({"value": 1}); 10]).await;
    let commit = json!({"topic": name, "group_id": name, "offset": 1});
    it.post("/commit", commit).await.expect(200);
    let purge = json!({"partition": 0, "before_offset": 6});
    it.administer("POST", "/purge", purge).await;

    let described = it.get(&format!("/groups/{name}")).await;
    assert_eq!(described["partitions"][0]["missed"], 4);
    let (stdout, _) = pubsub(&it, &["group", "describe", name]).await;
    assert!(stdout.contains("missed 4 deleted offset(s)"), "{stdout}");

    let warning = format!("missed 4 offset(s) of {name}/0");
    for topic in [name, &format!("{name}*")] {
        let options = ["--group-id", name, "--no-commit", "--until-end", "--quiet"];
        let (_, stderr) = pubsub(&it, &[&["subscribe", topic], &options[..]].concat()).await;
        assert_eq!(stderr.matches(&warning).count(), 1, "{stderr}");
    }

    let gaps = json!([{"topic": name, "partition": 0, "reason": "deleted", "missed": 4}]);
    for source in ["topic", "topics"] {
        let poll = format!("/poll?{source}={name}&timeout_ms=0");
        let member = it
            .get(&format!("{poll}&group_id={name}&consumer_id=c"))
            .await;
        assert_eq!(member["gaps"], gaps, "{source}");
        assert_eq!(it.get(&poll).await["gaps"], Value::Null, "a new reader");
    }
    assert_eq!(it.poll("from_offset=2").await["gaps"], gaps);
    assert_eq!(it.poll("from_offset=6").await["gaps"], Value::Null);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_queue_that_a_purge_has_passed_tells_one_worker() {
    let it = Fixture::new(1).await;
    let name = &it.topic.name;
    it.publish(vec![json!({"value": 1}); 10]).await;
    let take = async |group: &str| {
        let queue = json!({"topic": name, "group_id": format!("{name}-{group}")});
        it.post("/take", queue).await.expect(200)
    };
    for group in ["http", "cli"] {
        assert_eq!(take(group).await["gaps"], Value::Null);
    }
    let purge = json!({"partition": 0, "before_offset": 6});
    it.administer("POST", "/purge", purge).await;

    let gaps = json!([{"topic": name, "partition": 0, "reason": "deleted", "missed": 6}]);
    assert_eq!(take("http").await["gaps"], gaps);
    assert_eq!(take("http").await["gaps"], Value::Null);
    assert_eq!(take("new").await["gaps"], Value::Null);

    let group = format!("{name}-cli");
    let work = [
        "work", name, "--group", &group, "--max", "1", "--exec", "cat",
    ];
    let (_, stderr) = pubsub(&it, &work).await;
    assert!(stderr.contains("missed 6 offset(s)"), "{stderr}");
}

/// Runs the command-line tool, and returns its standard output and its standard error.
async fn pubsub(it: &Fixture, arguments: &[&str]) -> (String, String) {
    let mut command = tokio::process::Command::new(binary("pubsub"));
    command
        .env("PUBSUB_BROKERS", it.cluster.url(1))
        .kill_on_drop(true);
    let output = command.args(arguments).output().await.unwrap();
    assert!(output.status.success(), "{output:?}");
    [output.stdout, output.stderr]
        .map(|bytes| String::from_utf8(bytes).unwrap())
        .into()
}

#[tokio::test(flavor = "multi_thread")]
async fn every_reader_with_a_position_notices_restored_volumes() {
    let it = Fixture::new(1).await;
    let name = &it.topic.name;
    let base = it.cluster.url(1);
    let named = format!("/topics/{name}/stream?group_id={name}&consumer_id=c");
    let streams = [
        format!("/topics/{name}/stream"),
        format!("/topics/{name}/stream?partition=0"),
        format!("/stream?topics={name}"),
        named.clone(),
    ];
    let open = async |path: &str, id: &str| {
        let opened = EventStream::open(&format!("{base}{path}"), id).await;
        opened.unwrap()
    };
    let poll = format!("/poll?topics={name}&timeout_ms=0");

    it.publish(vec![json!({"value": "kept"}); 2]).await;
    let commit = json!({"topic": name, "group_id": name, "offset": 1});
    it.post("/commit", commit).await.expect(200);
    restart_with(&it.cluster, Cluster::copy_volume).await;
    it.publish(vec![json!({"value": "lost"}); 3]).await;
    let mut ids = Vec::new();
    for path in &streams {
        let mut stream = open(path, "").await;
        while next_record(&mut stream).await["offset"] != 4 {}
        ids.push(stream.last_id);
    }
    let position = it.get(&poll).await["position"].clone();

    restart_with(&it.cluster, Cluster::roll_volume_back).await;
    it.publish(vec![json!({"value": "new"}); 6]).await;
    for (path, id) in streams.iter().zip(ids) {
        let mut stream = open(path, &id).await;
        let gap = stream.next_of("gap", scaled(TIMEOUT)).await;
        assert_eq!(gap.expect(path).data["reason"], "truncated");
        if *path == named {
            expect_offsets(&mut stream, 2..8).await;
            let control = stream.next_of("control", scaled(TIMEOUT)).await.unwrap();
            assert_eq!(control.data["partitions"][0]["committed"], 1);
        }
    }

    let resume = async |position: &Value| {
        let position = position.as_str().unwrap();
        it.get(&format!("{poll}&position={position}")).await
    };
    let polled = resume(&position).await;
    let gaps = json!([{"topic": name, "reason": "truncated"}]);
    assert_eq!(polled["gaps"], gaps);
    assert_eq!(resume(&polled["position"]).await["gaps"], Value::Null);
}

#[tokio::test(flavor = "multi_thread")]
async fn offsets_from_before_restored_volumes_pass_no_new_record() {
    let it = Fixture::new(1).await;
    let name = &it.topic.name;
    it.publish(vec![json!({"value": "kept"}); 2]).await;
    restart_with(&it.cluster, Cluster::copy_volume).await;
    it.publish(vec![json!({"value": "lost"}); 3]).await;

    let polled = it.topic.poll(1, "from_offset=0").await.unwrap();
    let read_ms = polled.header(READ_MS_HEADER);
    let client = Client::new(&[it.cluster.url(1)]).unwrap();
    let config = ConsumerConfig {
        group: None,
        ..ConsumerConfig::group(name, "g", "running")
    };
    let mut consumer = client.consumer(config).await.unwrap();
    assert_eq!(consumer.poll().await.unwrap().records.len(), 5);

    restart_with(&it.cluster, Cluster::roll_volume_back).await;
    it.publish(vec![json!({"value": "new"}); 6]).await;

    let send = async |method: &str, path: &str, content: Content| {
        let url = format!("{}{path}", it.cluster.url(1));
        let content = content.with(READ_MS_HEADER, &read_ms);
        let answer = it.http.send(method, &url, content).await;
        answer.unwrap().expect(200)
    };
    let poll = format!("/poll?topic={name}&from_offset=5&timeout_ms=0");
    let polled = send("GET", &poll, Content::default()).await;
    let gaps = json!([{"topic": name, "partition": 0, "reason": "truncated"}]);
    assert_eq!(
        (&polled["gaps"], &polled["next_offset"]),
        (&gaps, &json!(2))
    );

    let commit = json!({"topic": name, "group_id": name, "offset": 4});
    let committed = send("POST", "/commit", Content::json(commit.to_string())).await;
    assert_eq!(committed["committed"], 1);

    let reads = async {
        loop {
            if let Some(first) = consumer.poll().await.unwrap().records.first() {
                return first.offset;
            }
        }
    };
    let first = tokio::time::timeout(scaled(TIMEOUT), reads).await.unwrap();
    assert!(first <= 2, "{first}");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_unavailable_partition_has_an_unknown_lag() {
    let _alone = alone().await;
    let cluster = Arc::new(Cluster::ready(Settings::default()).await);
    let topic = Topic::create(&cluster, 1, "lag", "rf=1&partitions=3&wait=ready").await;
    let mut streams = Vec::new();
    for query in ["", "format=compact"] {
        let url = topic.url(2, &format!("stream?{query}"));
        let mut stream = EventStream::open(&url, "").await.unwrap();
        await_lag(&mut stream, json!(0)).await;
        streams.push(stream);
    }

    cluster.kill9(1);
    for stream in &mut streams {
        await_lag(stream, Value::Null).await;
    }
    let polled = topic.poll(2, "timeout_ms=0").await.unwrap().expect(200);
    let partitions = items(&polled["partitions"]).iter();
    let unknown = partitions.filter(|it| it["lag"].is_null() && it["high_watermark"].is_null());
    assert_eq!(unknown.count(), 1, "{polled}");

    cluster.start_broker(1);
    await_lag(&mut streams[0], json!(0)).await;
}

async fn await_lag(stream: &mut EventStream, lag: Value) {
    eventually("the stream reports its lag", 2 * TIMEOUT, async || {
        let control = stream.next_of("control", TIMEOUT).await?.data;
        ensure!(control.get("lag") == Some(&lag), "{control}");
        Ok(())
    })
    .await;
}
