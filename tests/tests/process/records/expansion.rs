//! Tests of small Kafka requests that could make a broker build a huge response or do excessive
//! work, for example by naming the same partition many times.

use super::{CLUSTER, kafka_records, to_leader};
use bytes::Bytes;
use pubsub_core::kafka::Api;
use pubsub_core::kafka::codec::{Reader, Writer};
use pubsub_tests::cluster::topic::Topic;
use pubsub_tests::kafka::batch::{Record, encode};
use pubsub_tests::kafka::skip_to_first_partition;

const INVALID_REQUEST: i16 = 42;
const INVALID_RECORD: i16 = 87;

/// Writes a request that repeats a topic, partition or group `times` times.
fn repeating<'w>(to: &'w mut Writer, api: Api, name: &str, times: usize) -> &'w mut Writer {
    match api {
        Api::Fetch => to.i32(-1).i32(0).i32(0).i32(1 << 20).i8(0),
        Api::ListOffsets => to.i32(-1),
        Api::OffsetCommit => to.string(name).i32(-1).string("").i64(-1),
        Api::OffsetFetch => to.string(name),
        _ => &mut *to,
    };
    to.list(&vec![(); times], |to, ()| {
        match api {
            Api::Fetch => to.string(name).i32(1).i32(0).i64(0).i32(1 << 20),
            Api::ListOffsets => to.string(name).i32(1).i32(0).i64(-1),
            Api::OffsetCommit => to.string(name).i32(1).i32(0).i64(1).string(""),
            Api::OffsetFetch => to.string(name).i32(1).i32(0),
            Api::OffsetForLeaderEpoch => to.string(name).i32(1).i32(0).i32(-1).i32(0),
            Api::DescribeConfigs => to.i8(2).string(name).no_list(),
            _ => to.string(name),
        };
    })
    .i8(0)
}

#[tokio::test(flavor = "multi_thread")]
async fn what_a_kafka_request_repeats_is_answered_once() {
    let cluster = CLUSTER.get().await;
    let topic = Topic::create(&cluster, 1, "repeats", "rf=3").await;
    let mut kafka = to_leader(&cluster, &topic).await;
    assert_eq!(
        kafka
            .produce(&topic.name, 0, &encode(&[Record::of("1")], None))
            .await
            .unwrap()
            .0,
        0
    );
    let mut grown = Vec::new();
    for (api, version) in [
        (Api::Metadata, 1),
        (Api::Fetch, 4),
        (Api::ListOffsets, 1),
        (Api::OffsetForLeaderEpoch, 2),
        (Api::OffsetCommit, 2),
        (Api::OffsetFetch, 1),
        (Api::DescribeGroups, 0),
        (Api::DescribeConfigs, 1),
    ] {
        let once = kafka
            .call(api, version, |to| repeating(to, api, &topic.name, 1))
            .await
            .unwrap();
        let often = kafka
            .call(api, version, |to| repeating(to, api, &topic.name, 100))
            .await
            .unwrap();
        // Repeating a name in the request must not multiply the size of the response. Allow up to
        // twice the size, because the cluster metadata may change between the two requests.
        grown.extend((often.len() > 2 * once.len()).then_some((api, once.len(), often.len())));
    }
    assert_eq!(grown, []);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_ambiguous_repeat_is_refused_and_changes_nothing() {
    let cluster = CLUSTER.get().await;
    let topic = Topic::create(&cluster, 1, "ambiguous", "rf=3").await;
    let name = topic.name.as_str();
    let mut kafka = to_leader(&cluster, &topic).await;
    let listed = kafka
        .call(Api::ListOffsets, 1, |to| {
            repeating(to, Api::ListOffsets, name, 2)
        })
        .await
        .unwrap();
    let mut from = Reader::new(&listed, false);
    skip_to_first_partition(&mut from).unwrap();
    assert_eq!(from.i16(), Ok(INVALID_REQUEST));

    let only_code = |response: Bytes| {
        let mut from = Reader::new(&response, false);
        let _throttle_ms = from.i32();
        let count = from.i32();
        let _name = from.string();
        assert_eq!(count, Ok(1));
        from.i16().unwrap()
    };
    let deleted = kafka.call(Api::DeleteTopics, 1, |to| {
        to.i32(2).string(name).string(name).i32(1_000)
    });
    assert_eq!(only_code(deleted.await.unwrap()), INVALID_REQUEST);
    let created = kafka.call(Api::CreateTopics, 2, |to| {
        to.list(&[1, 2], |to, count| {
            _ = to.string("twice").i32(*count).i16(1).i32(0).i32(0)
        })
        .i32(1_000)
        .i8(0)
    });
    assert_eq!(only_code(created.await.unwrap()), INVALID_REQUEST);

    let batch = [encode(&[Record::of("1")], None)];
    let produced = kafka.call(Api::Produce, 3, |to| {
        to.nullable_string(None)
            .i16(-1)
            .i32(1_000)
            .i32(1)
            .string(name);
        to.i32(2).i32(0).bytes(&batch).i32(0).bytes(&batch)
    });
    assert!(produced.await.is_err(), "the connection is closed");
    assert_eq!(kafka_records(&cluster, &topic).await, []);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_kafka_record_has_at_most_ten_thousand_headers() {
    let cluster = CLUSTER.get().await;
    let topic = Topic::create(&cluster, 1, "many-headers", "rf=3").await;
    let mut kafka = to_leader(&cluster, &topic).await;
    let with = |count| {
        [Record {
            headers: vec![(String::new(), None); count],
            ..Record::of("1")
        }]
    };
    for (count, code) in [(10_001, INVALID_RECORD), (10_000, 0)] {
        assert_eq!(
            kafka
                .produce(&topic.name, 0, &encode(&with(count), None))
                .await
                .unwrap()
                .0,
            code
        );
    }
    assert!(kafka_records(&cluster, &topic).await == with(10_000));
}
