//! Listing, describing and aborting transactions with Kafka's requests.

use super::{CLUSTER, INVALID_PRODUCER_EPOCH, INVALID_REQUEST, VERSIONS, committed, start, write};
use pubsub_core::kafka::Api;
use pubsub_core::kafka::codec::Reader;
use pubsub_tests::kafka::client::{Client, Target, first_partition, one_partition};
use pubsub_tests::kafka::transactions::{Transactor, Version};

/// The filters of a ListTransactions request: transaction states, producer ids, the minimum
/// duration in milliseconds, and a pattern for the transactional id.
type Filter<'a> = (&'a [&'a str], &'a [i64], i64, Option<&'a str>);

/// Sends ListTransactions, and returns the error code and a list. The list has the state filters
/// that the broker did not recognize, followed by each transactional id with its state.
pub(super) async fn list(
    client: &mut Client,
    at: Target<'_>,
    filter: Filter<'_>,
) -> (i16, Vec<String>) {
    let (states, ids, duration_ms, pattern) = filter;
    let listed = client.call(
        at,
        (Api::ListTransactions, 2),
        |to| {
            to.list(states, |to, state| _ = to.string(state))
                .list(ids, |to, id| _ = to.i64(*id));
            to.i64(duration_ms).nullable_string(pattern).tags()
        },
        |from| {
            let _throttle_ms = from.i32()?;
            let code = from.i16()?;
            let unknown = from.list(|from| from.string().map(str::to_owned))?;
            let listed = from.list(|from| {
                let id = from.string()?;
                let _producer = from.i64()?;
                let state = from.string()?;
                let () = from.tags()?;
                Ok(format!("{id} {state}"))
            })?;
            Ok((code, [unknown.unwrap(), listed.unwrap()].concat()))
        },
    );
    listed.await.unwrap()
}

/// Sends DescribeProducers for one partition. Returns each producer's id, epoch and last sequence
/// number, and the first offset of its open transaction.
pub(super) async fn producers(
    client: &mut Client,
    topic: &str,
    partition: i32,
) -> Vec<(i64, i32, i32, i64)> {
    let described = client.call(
        Target::Leader(topic, partition),
        (Api::DescribeProducers, 0),
        |to| one_partition(to, topic, |to| to.i32(partition)).tags(),
        |from| {
            let _throttle_ms = from.i32()?;
            first_partition(from, |from| {
                let code = from.i16()?;
                let _message = from.nullable_string()?;
                let all = from.list(|from| {
                    let id = from.i64()?;
                    let epoch = from.i32()?;
                    let sequence = from.i32()?;
                    let _timestamp_ms = from.i64()?;
                    let _coordinator_epoch = from.i32()?;
                    Ok(((id, epoch, sequence, from.i64()?), from.tags()?).0)
                })?;
                Ok((code, all.unwrap()))
            })
        },
    );
    let (code, all) = described.await.unwrap();
    assert_eq!(code, 0);
    all
}

/// Sends WriteTxnMarkers for partition 0, and returns the error code.
pub(super) async fn write_marker(
    client: &mut Client,
    topic: &str,
    (id, epoch): (i64, i16),
    commits: bool,
) -> i16 {
    let written = client.call(
        Target::Leader(topic, 0),
        (Api::WriteTxnMarkers, 1),
        |to| {
            to.list(&[()], |to, ()| {
                one_partition(to.i64(id).i16(epoch).i8(commits.into()), topic, |to| {
                    to.i32(0)
                })
                .i32(0)
                .tags();
            })
            .tags()
        },
        |from| {
            let _length = from.i8()?;
            let _id = from.i64()?;
            first_partition(from, |from| Ok((from.i16()?, ())))
        },
    );
    written.await.unwrap().0
}

/// A transaction in a DescribeTransactions response: its state, its timeout, whether it has a start
/// time, its producer id and epoch, and its partitions by topic.
type Described = (String, i32, bool, (i64, i16), Vec<(String, Vec<i32>)>);

async fn describe(client: &mut Client, id: &str) -> (i16, Described) {
    let described = client.call(
        Target::Transaction(id),
        (Api::DescribeTransactions, 0),
        |to| to.list(&[id], |to, id| _ = to.string(id)).tags(),
        |from| {
            let _throttle_ms = from.i32()?;
            let _length = from.i8()?;
            let code = from.i16()?;
            let _id = from.string()?;
            let state = from.string()?.to_owned();
            let timeout_ms = from.i32()?;
            let has_begun = from.i64()? > 0;
            let producer = (from.i64()?, from.i16()?);
            let topics = from.list(|from| {
                Ok((
                    (from.string()?.to_owned(), from.list(Reader::i32)?.unwrap()),
                    from.tags()?,
                )
                    .0)
            })?;
            Ok((
                code,
                (state, timeout_ms, has_begun, producer, topics.unwrap()),
            ))
        },
    );
    described.await.unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn transactions_and_producers_are_described() {
    let cluster = CLUSTER.get().await;
    let (name, mut producer) = start(&cluster, Version::Two).await;
    let (id, _) = producer.producer;
    assert_eq!(
        describe(&mut producer.client, &name).await,
        (0, ("Empty".into(), 900_000, false, (id, 0), vec![]))
    );
    assert_eq!(describe(&mut producer.client, "never-used").await.0, 105);
    for partition in [0, 0, 2] {
        write(&mut producer, &name, partition, "open").await;
    }
    let open = (
        "Ongoing".into(),
        900_000,
        true,
        (id, 0),
        vec![(name.clone(), vec![0, 2])],
    );
    assert_eq!(describe(&mut producer.client, &name).await, (0, open));
    assert_eq!(
        producers(&mut producer.client, &name, 0).await,
        [(id, 0, 1, 0)]
    );
    assert_eq!(producers(&mut producer.client, &name, 1).await, []);
    producer.commit().await.unwrap();
    assert_eq!(
        producers(&mut producer.client, &name, 0).await,
        [(id, 1, -1, -1)]
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_coordinator_lists_its_own_transactions_by_filters() {
    let cluster = CLUSTER.get().await;
    let (name, mut producer) = start(&cluster, Version::One).await;
    write(&mut producer, &name, 0, "open").await;
    let Transactor {
        mut client,
        producer: (id, _),
        ..
    } = producer;
    let ids = [id];
    let pattern = format!("{name}|other");
    let shown = format!("{name} Ongoing");
    let cases: [(Filter<'_>, i16, &[&str]); 7] = [
        ((&[], &ids, -1, None), 0, &[&shown]),
        (
            (&["Ongoing", "Unheard"], &ids, -1, None),
            0,
            &["Unheard", &shown],
        ),
        ((&["Empty"], &ids, -1, None), 0, &[]),
        ((&[], &ids, 900_000, None), 0, &[]),
        ((&[], &[], -1, Some(&pattern)), 0, &[&shown]),
        ((&[], &[], -1, Some("transacted")), 0, &[]),
        ((&[], &[], -1, Some("[")), 128, &[]),
    ];
    for (filter, code, expected) in cases {
        let listed = list(&mut client, Target::Transaction(&name), filter).await;
        assert!(
            listed.0 == code && listed.1 == expected,
            "{filter:?}: {listed:?}"
        );
    }
    let mut merged = Vec::new();
    for broker in cluster.ids() {
        merged.extend(
            list(
                &mut client,
                Target::Broker(cluster.place(broker).kafka),
                (&[], &ids, -1, None),
            )
            .await
            .1,
        );
    }
    assert_eq!(merged, [shown]);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_abort_in_one_partition_aborts_the_whole_transaction() {
    let cluster = CLUSTER.get().await;
    for version in VERSIONS {
        let (name, mut producer) = start(&cluster, version).await;
        write(&mut producer, &name, 0, "aborted").await;
        write(&mut producer, &name, 1, "aborted").await;
        let (id, epoch) = producer.producer;
        let client = &mut producer.client;
        assert_eq!(
            write_marker(client, &name, (id, epoch), true).await,
            INVALID_REQUEST
        );
        assert_eq!(
            write_marker(client, &name, (id, epoch + 1), false).await,
            INVALID_PRODUCER_EPOCH
        );
        assert_eq!(producers(client, &name, 0).await, [(id, 0, 0, 0)]);

        assert_eq!(write_marker(client, &name, (id, epoch), false).await, 0);
        producer.await_state("CompleteAbort").await.unwrap();
        assert_ne!(producer.end(true).await.unwrap(), 0);
        assert_eq!(
            producer.client.read_committed(&name, 1, 0).await.unwrap(),
            (vec![], 2)
        );
        let audit = format!(r#"action="transaction.abort" resource="{name}" outcome="ok""#);
        assert!(
            cluster
                .ids()
                .into_iter()
                .any(|broker| cluster.whole_log(broker).contains(&audit))
        );

        assert_eq!(producer.start(900_000).await.unwrap(), 0);
        write(&mut producer, &name, 0, "next").await;
        assert_eq!(
            write_marker(&mut producer.client, &name, (id, epoch), false).await,
            INVALID_PRODUCER_EPOCH
        );
        producer.commit().await.unwrap();
        assert_eq!(committed(&mut producer.client, &name, 0).await, ["next"]);
    }
}
