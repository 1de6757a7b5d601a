//! Settings that affect which records producers may send and readers see.

use super::*;
use pubsub_tests::kafka::batch::{Producer, Record, encode};

fn record(key: &str, value: Option<&str>, timestamp_ms: i64) -> Record {
    Record {
        key: Some(key.into()),
        value: value.map(Into::into),
        headers: Vec::new(),
        timestamp_ms,
    }
}

async fn produce(leader: &mut Admin, topic: &Topic, record: Record) -> i16 {
    leader
        .0
        .produce(&topic.name, 0, &encode(&[record], None))
        .await
        .unwrap()
        .0
}

async fn await_offsets(leader: &mut Admin, topic: &Topic, from: i64, expected: &[i64]) {
    eventually("the records that are left", WAIT_MAX, async || {
        let left = leader.0.records(&topic.name, 0, from).await?;
        ensure!(
            left.iter()
                .map(|fetched| fetched.offset)
                .eq(expected.iter().copied()),
            "{left:?}"
        );
        Ok(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn with_log_append_time_the_producer_and_all_readers_get_the_same_time_from_the_leader() {
    let cluster = CLUSTER.get().await;
    let (topic, mut leader) =
        led_topic(&cluster, &[("message.timestamp.type", "LogAppendTime")]).await;
    let producer = Producer {
        id: 77,
        epoch: 0,
        sequence: 0,
    };
    let batch = encode(
        &[record("a", Some("1"), 5), record("b", Some("2"), 6)],
        Some(producer),
    );
    let mut times = Vec::new();
    // Send the same batch twice. The broker treats the second request as a duplicate, and must
    // report the same offset and append time.
    for _ in 0..2 {
        leader
            .0
            .send_produce(&topic.name, 0, -1, &batch)
            .await
            .unwrap();
        let response = leader.0.receive().await.unwrap();
        let mut from = Reader::new(&response, false);
        pubsub_tests::kafka::skip_to_first_partition(&mut from).unwrap();
        assert_eq!((from.i16(), from.i64()), (Ok(0), Ok(0)));
        times.push(from.i64().unwrap());
    }
    let stored = topic.equal_log(&[1, 2, 3]).await;
    assert_eq!(times, [stored[0].ts_ms, stored[1].ts_ms]);

    // Reset `message.timestamp.type` to its default. The change must affect only new records. The
    // existing records keep the append time as their timestamp.
    assert_eq!(
        leader
            .edit(
                (2, &topic.name),
                &[(DELETE, "message.timestamp.type", "")],
                false
            )
            .await,
        0
    );
    assert_eq!(
        produce(&mut leader, &topic, record("c", Some("3"), 7)).await,
        0
    );
    let fetched = leader.0.records(&topic.name, 0, 0).await.unwrap();
    let fetched: Vec<_> = fetched
        .iter()
        .map(|fetched| fetched.record.timestamp_ms)
        .collect();
    assert_eq!(fetched, [times[0], times[0], 7]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_timestamp_outside_the_topics_limits_is_refused() {
    const DAY_MS: i64 = 86_400_000;
    let cluster = CLUSTER.get().await;
    let limits = [
        ("message.timestamp.before.max.ms", "86400000"),
        ("message.timestamp.after.max.ms", "86400000"),
    ];
    let (topic, mut leader) = led_topic(&cluster, &limits).await;
    let now_ms = i64::try_from(std::time::UNIX_EPOCH.elapsed().unwrap().as_millis()).unwrap();
    for (timestamp_ms, code) in [
        (now_ms - 2 * DAY_MS, 32),
        (now_ms + 2 * DAY_MS, 32),
        (now_ms, 0),
        (-1, 0),
    ] {
        assert_eq!(
            produce(&mut leader, &topic, record("a", Some("1"), timestamp_ms)).await,
            code,
            "{timestamp_ms}"
        );
    }
    await_offsets(&mut leader, &topic, 0, &[0, 1]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn compaction_follows_changes_of_its_settings_and_retention_waits_for_the_delete_policy() {
    let cluster = CLUSTER.get().await;
    let settings = [
        ("cleanup.policy", "compact"),
        ("retention.ms", "1"),
        ("min.compaction.lag.ms", "86400000"),
    ];
    let (topic, mut leader) = led_topic(&cluster, &settings).await;
    let resource = (2, topic.name.as_str());
    for (key, value) in [
        ("a", Some("1")),
        ("a", None),
        ("b", Some("2")),
        ("c", Some("3")),
    ] {
        assert_eq!(produce(&mut leader, &topic, record(key, value, 5)).await, 0);
    }
    await_offsets(&mut leader, &topic, 0, &[0, 1, 2, 3]).await;
    assert_eq!(
        leader
            .edit(resource, &[(SET, "min.compaction.lag.ms", "1")], false)
            .await,
        0
    );
    await_offsets(&mut leader, &topic, 0, &[1, 2, 3]).await;
    assert_eq!(
        leader
            .edit(resource, &[(SET, "delete.retention.ms", "1")], false)
            .await,
        0
    );
    await_offsets(&mut leader, &topic, 0, &[2, 3]).await;

    // Publish one more record. That is too little data to trigger compaction, so the compaction
    // that follows must be caused by setting `max.compaction.lag.ms`.
    assert_eq!(
        produce(&mut leader, &topic, record("b", Some("4"), 5)).await,
        0
    );
    assert_eq!(
        leader
            .edit(resource, &[(SET, "max.compaction.lag.ms", "1")], false)
            .await,
        0
    );
    await_offsets(&mut leader, &topic, 0, &[3, 4]).await;

    assert_eq!(
        leader
            .edit(resource, &[(APPEND, "cleanup.policy", "delete")], false)
            .await,
        0
    );
    eventually("retention deletes the records", WAIT_MAX, async || {
        ensure!(leader.0.fetch(&topic.name, 0, 3).await?.0 == 1);
        Ok(())
    })
    .await;
}
