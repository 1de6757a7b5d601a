//! Every version of the transactional producers' requests, and requests that are rejected.

use super::{CLUSTER, INVALID_REQUEST, INVALID_TXN_STATE, committed, start, write};
use bytes::Bytes;
use pubsub_core::kafka::Api;
use pubsub_core::kafka::codec::{Malformed, Reader};
use pubsub_tests::kafka::batch::{self, CONTROL, Producer, Record, TRANSACTIONAL};
use pubsub_tests::kafka::client::{Client, Target, first_partition, one_partition};
use pubsub_tests::kafka::transactions::{Transactor, Version};
use pubsub_tests::kafka::{Connection, skip_to_first_partition};

/// Reads the throttle time and then calls `read`, and checks that the response ends there.
fn whole<T>(
    from: &mut Reader<'_>,
    read: impl Fn(&mut Reader<'_>) -> Result<T, Malformed>,
) -> Result<T, Malformed> {
    let _throttle_ms = from.i32()?;
    let result = read(from)?;
    let () = from.tags()?;
    assert_eq!(from.i8(), Err(Malformed), "the response ends here");
    Ok(result)
}

fn by_partition(from: &mut Reader<'_>) -> Result<(i16, ()), Malformed> {
    whole(from, |from| {
        first_partition(from, |from| Ok((from.i16()?, ())))
    })
}

#[tokio::test(flavor = "multi_thread")]
async fn a_transaction_commits_in_every_offered_version() {
    let cluster = CLUSTER.get().await;
    let (name, mut producer) = start(&cluster, Version::One).await;
    let (name, coordinator) = (name.as_str(), Target::Transaction(&name));
    for v in 0..=5_i16 {
        let init = producer.client.call(
            coordinator,
            (Api::InitProducerId, v),
            |to| {
                if v >= 3 {
                    to.string(name).i32(900_000).i64(-1).i16(-1).tags()
                } else {
                    to.string(name).i32(900_000).tags()
                }
            },
            |from| whole(from, |from| Ok((from.i16()?, (from.i64()?, from.i16()?)))),
        );
        let (code, (id, epoch)) = init.await.unwrap();
        assert_eq!((code, id, epoch), (0, producer.producer.0, v + 1));
        let client = &mut producer.client;
        let partition = client.call(
            coordinator,
            (Api::AddPartitionsToTxn, v.min(3)),
            |to| one_partition(to.string(name).i64(id).i16(epoch), name, |to| to.i32(0)).tags(),
            by_partition,
        );
        assert_eq!(partition.await.unwrap().0, 0);
        let group = client.call(
            coordinator,
            (Api::AddOffsetsToTxn, v.min(4)),
            |to| to.string(name).i64(id).i16(epoch).string(name).tags(),
            |from| whole(from, |from| Ok((from.i16()?, ()))),
        );
        assert_eq!(group.await.unwrap().0, 0);
        assert_eq!(commit_offset(client, name, (id, epoch), v).await, 0);
        let end = client.call(
            coordinator,
            (Api::EndTxn, v),
            |to| to.string(name).i64(id).i16(epoch).i8(1).tags(),
            |from| {
                whole(from, |from| {
                    Ok((
                        from.i16()?,
                        if v == 5 {
                            Some((from.i64()?, from.i16()?))
                        } else {
                            None
                        },
                    ))
                })
            },
        );
        assert_eq!(end.await.unwrap(), (0, (v == 5).then_some((id, epoch + 1))));
        producer.await_state("CompleteCommit").await.unwrap();
        assert_eq!(
            producer.client.offset(name, name, 0, true).await.unwrap(),
            (0, v.into())
        );
    }
}

/// Sends TxnOffsetCommit in version `v`, with `v` also as the committed offset. Returns the error
/// code.
async fn commit_offset(client: &mut Client, name: &str, (id, epoch): (i64, i16), v: i16) -> i16 {
    let committed = client.call(
        Target::Group(name),
        (Api::TxnOffsetCommit, v),
        |to| {
            to.string(name).string(name).i64(id).i16(epoch);
            if v >= 3 {
                to.i32(-1).string("").nullable_string(None);
            }
            one_partition(to, name, |to| {
                to.i32(0).i64(v.into());
                if v >= 2 { to.i32(-1) } else { to }
                    .nullable_string(None)
                    .tags()
            })
            .tags()
        },
        by_partition,
    );
    committed.await.unwrap().0
}

#[tokio::test(flavor = "multi_thread")]
async fn version_2_is_announced_as_a_finalized_feature() {
    let cluster = CLUSTER.get().await;
    let (name, mut producer) = start(&cluster, Version::Two).await;
    let coordinator = producer
        .client
        .find(Target::Transaction(&name))
        .await
        .unwrap();
    let mut connection = Connection::open(coordinator).await.unwrap();
    let response = connection
        .call_any(Api::ApiVersions, 3, |to| {
            to.string("test").string("1").tags()
        })
        .await;
    // The expected tagged fields at the end of the ApiVersions response. Tag 1 is the epoch of the
    // finalized features. Tag 2 lists the finalized feature `transaction.version`, with its highest
    // and lowest level.
    let tags = b"\x01\x08\0\0\0\0\0\0\0\x08\x02\x1a\x02\x14transaction.version\0\x02\0\x02\0";
    assert!(response.as_ref().unwrap().ends_with(tags), "{response:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn only_the_coordinator_serves_a_request_that_could_act_on_a_later_transaction() {
    let cluster = CLUSTER.get().await;
    let (name, mut producer) = start(&cluster, Version::One).await;
    write(&mut producer, &name, 0, "kept").await;
    let coordinator = producer
        .client
        .find(Target::Transaction(&name))
        .await
        .unwrap();
    let other = cluster
        .ids()
        .into_iter()
        .map(|id| cluster.place(id).kafka)
        .find(|it| it.port() != coordinator.port());
    let mut connection = Connection::open(other.unwrap()).await.unwrap();
    let (id, epoch) = producer.producer;
    let abort = connection
        .call(Api::EndTxn, 0, |to| {
            to.string(&name).i64(id).i16(epoch).i8(0)
        })
        .await
        .unwrap();
    let init = connection
        .call(Api::InitProducerId, 0, |to| to.string(&name).i32(1_000))
        .await
        .unwrap();
    assert_eq!([&abort[4..6], &init[4..6]], [[0, 16]; 2], "NOT_COORDINATOR");
    producer.commit().await.unwrap();
    assert_eq!(committed(&mut producer.client, &name, 0).await, ["kept"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn partitions_are_added_all_or_none() {
    let cluster = CLUSTER.get().await;
    let (name, mut producer) = start(&cluster, Version::One).await;
    let (id, epoch) = producer.producer;
    let added = producer.client.call(
        Target::Transaction(&name),
        (Api::AddPartitionsToTxn, 0),
        |to| {
            to.string(&name)
                .i64(id)
                .i16(epoch)
                .i32(1)
                .string(&name)
                .i32(2)
                .i32(0)
                .i32(7)
        },
        |from| {
            from.i32()
                .and_then(|_throttle_ms| skip_to_first_partition(from))?;
            Ok((from.i16()?, (from.i32()?, from.i16()?)))
        },
    );
    // The request names partitions 0 and 7. Partition 7 does not exist, and gets
    // `UNKNOWN_TOPIC_OR_PARTITION` (3). That fails the whole request, so partition 0 gets
    // `OPERATION_NOT_ATTEMPTED` (55).
    assert_eq!(added.await.unwrap(), (55, (7, 3)));
    producer.await_state("Empty").await.unwrap();
    producer.producer.0 = -1;
    assert_eq!(
        producer.add_partition(&name, 0).await.unwrap(),
        49,
        "INVALID_PRODUCER_ID_MAPPING"
    );
    producer.id = String::new();
    assert_eq!(producer.start(1_000).await.unwrap(), INVALID_REQUEST);
}

/// Sends version 3 of the Produce request, and returns the error code.
async fn produce(
    producer: &mut Transactor,
    topic: &str,
    id: Option<&str>,
    acks: i16,
    batch: Bytes,
) -> i16 {
    let batch = [batch];
    let produced = producer.client.call(
        Target::Leader(topic, 0),
        (Api::Produce, 3),
        |to| {
            one_partition(to.nullable_string(id).i16(acks).i32(30_000), topic, |to| {
                to.i32(0).bytes(&batch)
            })
        },
        |from| skip_to_first_partition(from).and_then(|()| Ok((from.i16()?, ()))),
    );
    produced.await.unwrap().0
}

#[tokio::test(flavor = "multi_thread")]
async fn a_batch_that_does_not_belong_to_its_transaction_is_refused() {
    let cluster = CLUSTER.get().await;
    let (name, mut producer) = start(&cluster, Version::One).await;
    let (id, epoch) = producer.producer;
    let batch = |attributes, sequence| {
        batch::encode_with(
            attributes,
            &[Record::of("refused")],
            Some(Producer {
                id,
                epoch,
                sequence,
            }),
        )
    };
    let not_added = produce(
        &mut producer,
        &name,
        Some(&name),
        -1,
        batch(TRANSACTIONAL, 0),
    )
    .await;
    assert_eq!(not_added, INVALID_TXN_STATE);
    write(&mut producer, &name, 0, "kept").await;
    let cases = [
        (Some(name.as_str()), 1, TRANSACTIONAL, 21),
        (None, -1, TRANSACTIONAL, 53),
        (Some(name.as_str()), -1, TRANSACTIONAL | CONTROL, 87),
        (Some(name.as_str()), -1, 0, INVALID_TXN_STATE),
    ];
    for (id, acks, attributes, code) in cases {
        assert_eq!(
            produce(&mut producer, &name, id, acks, batch(attributes, 1)).await,
            code
        );
    }
    producer.commit().await.unwrap();
    assert_eq!(committed(&mut producer.client, &name, 0).await, ["kept"]);
}
