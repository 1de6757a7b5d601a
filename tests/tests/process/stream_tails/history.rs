//! The last records of a key, and a key's order across partitions.

use super::*;
use pubsub_tests::cluster::process::binary;
use pubsub_tests::http::items;

/// Publishes numbered records to 50 keys in turn.
async fn publish_numbers(it: &Fixture, numbers: std::ops::Range<u64>) {
    let record = |number| json!({"key": format!("user/{}", number % 50), "value": number});
    for some in Vec::from_iter(numbers).chunks(1_000) {
        it.publish(some.iter().copied().map(record).collect()).await;
    }
}

/// Pages back to the start of the topic, and returns all values, oldest first.
async fn whole_history(it: &Fixture, query: &str) -> Vec<u64> {
    let (mut values, mut page) = (Vec::new(), it.read(query).await);
    loop {
        let records = items(&page["records"]).iter();
        values.splice(..0, records.map(|record| record["value"].as_u64().unwrap()));
        match page["before"].as_str() {
            Some(before) => page = it.read(&format!("{query}&before={before}")).await,
            None => return values,
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_history_is_the_same_with_and_without_the_index() {
    let it = Fixture::new(1).await;
    publish_numbers(&it, 0..70_000).await;
    let check = async |first, end| {
        for query in [
            "key=user/7&last=333",
            "key_prefix=user/7&last=1000&max_bytes=20000",
        ] {
            let expected = Vec::from_iter((first..end).step_by(50));
            assert!(whole_history(&it, query).await == expected, "{query}");
        }
    };
    check(7, 70_000).await;

    it.administer("PATCH", "", json!({"index_keys": true}))
        .await;
    eventually("the index is saved", TIMEOUT, async || {
        ensure!(it.cluster.place(1).data.join("key-history.sqlite").exists());
        ensure!(it.metric("key_index_bytes").await? > 400_000);
        Ok(())
    })
    .await;
    publish_numbers(&it, 70_000..71_000).await;
    check(7, 71_000).await;

    it.administer(
        "POST",
        "/purge",
        json!({"partition": 0, "before_offset": 66_010}),
    )
    .await;
    check(66_057, 71_000).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stream_continues_a_history_or_begins_with_one() {
    let it = Fixture::new(3).await;
    publish_numbers(&it, 0..500).await;
    let page = it.read("key=user/7&last=2").await;
    let mut from_last = it.open("key=user/7&last=2", "").await;
    publish_numbers(&it, 500..550).await;

    let mut continued = it
        .open("key=user/7&last=2", page["last_event_id"].as_str().unwrap())
        .await;
    assert_eq!(next_record(&mut continued).await["value"], 507);
    for value in [407, 457, 507] {
        assert_eq!(next_record(&mut from_last).await["value"], value);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_key_keeps_its_order_when_partitions_are_added_and_after_a_restore() {
    let it = Fixture::new(2).await;
    let empty = it.read("last=1").await;
    for (partitions, numbers) in [(2, 0..3_000), (3, 3_000..6_000), (7, 6_000..9_000)] {
        it.administer(
            "PATCH",
            "",
            json!({"partitions": partitions, "index_keys": true}),
        )
        .await;
        publish_numbers(&it, numbers).await;
    }

    expect_keys_in_order(&it, empty["last_event_id"].as_str().unwrap()).await;

    let dir = tempfile::tempdir().unwrap();
    let (backup, name) = (dir.path().to_str().unwrap(), &*it.topic.name);
    let run = async |action| {
        let mut command = tokio::process::Command::new(binary("pubsub"));
        command
            .args([action, backup, "--topic", name])
            .env("PUBSUB_BROKERS", it.cluster.url(1));
        let output = command.output().await.unwrap();
        assert!(output.status.success(), "{output:?}");
    };
    run("backup").await;
    it.administer("DELETE", "", json!({})).await;
    run("restore").await;
    expect_keys_in_order(&it, "").await;
}

async fn expect_keys_in_order(it: &Fixture, last_id: &str) {
    for query in ["from=earliest", "from=earliest&key_prefix=user/"] {
        let mut stream = it.open(query, last_id).await;
        let mut next = Vec::from_iter(0..50);
        for _ in 0..9_000 {
            let value = next_record(&mut stream).await["value"].as_u64().unwrap();
            let expected = &mut next[(value % 50) as usize];
            assert_eq!(value, *expected, "{query}");
            *expected += 50;
        }
    }
    let values = whole_history(it, "key=user/7&last=50").await;
    assert_eq!(values, Vec::from_iter((7..9_000).step_by(50)));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_history_does_not_read_the_publishes_that_arrived_with_its_records() {
    let it = Fixture::new(1).await;
    it.administer("PATCH", "", json!({"index_keys": true}))
        .await;
    let record = |key: u32| json!({"key": key.to_string(), "value": "x".repeat(20_000)});
    futures::future::join_all((0..40).map(|key| it.publish(vec![record(key)]))).await;

    eventually("the index has the record", TIMEOUT, async || {
        let before = it.metric("store_read_bytes_total").await?;
        assert_eq!(it.read("key=20&last=2").await["records"][0]["key"], "20");
        let read = it.metric("store_read_bytes_total").await? - before;
        ensure!(read < 40_000, "{read} bytes were read");
        Ok(())
    })
    .await;
}
