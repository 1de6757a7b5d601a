//! CreatePartitions, reassignments and elections.

use super::*;
use serde_json::json;

const INVALID_PARTITIONS: i16 = 37;
const INVALID_REPLICA_ASSIGNMENT: i16 = 39;
const INVALID_REQUEST: i16 = 42;
const PREFERRED_LEADER_NOT_AVAILABLE: i16 = 80;
const ELIGIBLE_LEADERS_NOT_AVAILABLE: i16 = 83;
const ELECTION_NOT_NEEDED: i16 = 84;
const NO_REASSIGNMENT_IN_PROGRESS: i16 = 85;
const PREFERRED: i8 = 0;
const UNCLEAN: i8 = 1;

/// One topic in a CreatePartitions request: its name, its new number of partitions, and optionally
/// the replicas of each added partition.
type Increase<'a> = (&'a str, i32, Option<&'a [&'a [i32]]>);

fn numbers<'a>(to: &'a mut Writer, numbers: &[i32]) -> &'a mut Writer {
    to.list(numbers, |to, number| _ = to.i32(*number))
}

async fn add(
    connection: &mut Connection,
    topics: &[Increase<'_>],
    validate_only: bool,
) -> Vec<i16> {
    let write = |to: &mut Writer, (name, count, assignments): &Increase<'_>| {
        to.string(name).i32(*count);
        match assignments {
            Some(all) => to
                .list(all, |to, brokers| _ = numbers(to, brokers).tags())
                .tags(),
            None => to.no_list().tags(),
        };
    };
    call(
        connection,
        (Api::CreatePartitions, 3),
        |to| to.list(topics, write).i32(50_000).i8(validate_only.into()),
        |from| {
            from.list(|from| Ok((from.string()?, code(from)?, from.tags()?).1))
                .map(Option::unwrap)
        },
    )
    .await
}

async fn reassign(
    connection: &mut Connection,
    topic: &str,
    moves: &[(i32, Option<&[i32]>)],
) -> Vec<i16> {
    let write = |to: &mut Writer, (index, replicas): &(i32, Option<&[i32]>)| {
        match replicas {
            Some(replicas) => numbers(to.i32(*index), replicas).tags(),
            None => to.i32(*index).no_list().tags(),
        };
    };
    call(
        connection,
        (Api::AlterPartitionReassignments, 0),
        |to| one_topic(to.i32(50_000), topic, moves, write),
        |from| {
            assert_eq!(code(from)?, 0);
            of_partitions(from, code)
        },
    )
    .await
}

/// Writes the request field that selects partitions. If `partitions` is `None`, writes a null list,
/// which selects all partitions.
fn selection<'a>(to: &'a mut Writer, partitions: Option<(&str, &[i32])>) -> &'a mut Writer {
    match partitions {
        Some((topic, indices)) => one_topic(to, topic, indices, |to, index| _ = to.i32(*index)),
        None => to.no_list(),
    }
}

/// Returns three lists of broker ids for each partition that is being reassigned: all replicas, the
/// replicas being added, and the replicas being removed.
async fn moves(
    connection: &mut Connection,
    partitions: Option<(&str, &[i32])>,
) -> Vec<[Vec<i32>; 3]> {
    call(
        connection,
        (Api::ListPartitionReassignments, 0),
        |to| selection(to.i32(50_000), partitions),
        |from| {
            assert_eq!(code(from)?, 0);
            of_partitions(from, |from| {
                Ok([(); 3].map(|()| from.list(Reader::i32).unwrap().unwrap()))
            })
        },
    )
    .await
}

async fn elect(
    connection: &mut Connection,
    election: i8,
    partitions: Option<(&str, &[i32])>,
) -> Vec<i16> {
    call(
        connection,
        (Api::ElectLeaders, 2),
        |to| selection(to.i8(election), partitions).i32(50_000),
        |from| {
            assert_eq!(
                from.i16()?,
                if election <= UNCLEAN {
                    0
                } else {
                    INVALID_REQUEST
                }
            );
            of_partitions(from, code)
        },
    )
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn partitions_are_added_through_any_broker_unless_the_request_only_validates() {
    let cluster = CLUSTER.get().await;
    let topic = create(&cluster, &[1, 2, 3], "rf=2").await;
    let count = async |via| {
        described(&topic, via)
            .await
            .unwrap()
            .as_array()
            .unwrap()
            .len()
    };
    for via in cluster.ids() {
        let mut kafka = connect(&cluster, via).await;
        let wanted = [(&*topic.name, via.cast_signed() + 1, None)];
        await_partition(&topic, via, (via as usize - 1, "id"), json!(via - 1)).await;
        assert_eq!(
            (add(&mut kafka, &wanted, true).await, count(via).await),
            (vec![0], via as usize)
        );
        assert_eq!(
            (add(&mut kafka, &wanted, false).await, count(via).await),
            (vec![0], via as usize + 1)
        );
    }
    let mut kafka = connect(&cluster, 3).await;
    let name = &*topic.name;
    let refused: [(&[Increase<'_>], i16); 9] = [
        (&[(name, 4, None)], INVALID_PARTITIONS),
        (&[(name, -1, None)], INVALID_PARTITIONS),
        (&[(name, i32::MAX, None)], INVALID_PARTITIONS),
        (&[("no-such-topic", 2, None)], UNKNOWN_TOPIC_OR_PARTITION),
        (&[(name, 5, None), (name, 6, None)], INVALID_REQUEST),
        (&[(name, 6, Some(&[&[1, 2]]))], INVALID_REPLICA_ASSIGNMENT),
        (&[(name, 5, Some(&[&[1]]))], INVALID_REPLICA_ASSIGNMENT),
        (&[(name, 5, Some(&[&[1, 1]]))], INVALID_REPLICA_ASSIGNMENT),
        (&[(name, 5, Some(&[&[1, 9]]))], INVALID_REPLICA_ASSIGNMENT),
    ];
    for (topics, expected) in refused {
        for validate_only in [true, false] {
            assert_eq!(
                add(&mut kafka, topics, validate_only).await,
                [expected],
                "{topics:?}"
            );
        }
    }
    assert_eq!(
        add(&mut kafka, &[(name, 6, Some(&[&[3, 1], &[3, 1]]))], false).await,
        [0]
    );
    for partition in [4, 5] {
        await_partition(&topic, 3, (partition, "replicas"), json!([3, 1])).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_reassignment_moves_records_and_a_refused_partition_does_not_stop_the_others() {
    let cluster = CLUSTER.get().await;
    let topic = create(&cluster, &[1, 2, 3], "rf=1&owner_id=1&partitions=6").await;
    let mut kafka = connect(&cluster, 2).await;
    topic
        .post(
            1,
            "?partition=0",
            pubsub_tests::http::Content::json(r#"{"value": 1}"#),
        )
        .await
        .unwrap()
        .expect(200);
    let wanted: [(i32, Option<&[i32]>); 7] = [
        (1, Some(&[9])),
        (2, Some(&[2, 2])),
        (3, Some(&[])),
        (4, Some(&[-1])),
        (0, Some(&[3, 2])),
        (5, None),
        (6, Some(&[1])),
    ];
    let mut expected = vec![INVALID_REPLICA_ASSIGNMENT; 4];
    expected.extend([0, NO_REASSIGNMENT_IN_PROGRESS, UNKNOWN_TOPIC_OR_PARTITION]);
    assert_eq!(reassign(&mut kafka, &topic.name, &wanted).await, expected);
    await_partition(&topic, 2, (0, "replicas"), json!([3, 2])).await;
    assert!(
        moves(&mut kafka, Some((&topic.name, &[0, 1, 77])))
            .await
            .is_empty()
    );
    assert_eq!(topic.equal_log(&[2, 3]).await.len(), 1);
    assert_eq!(
        reassign(&mut kafka, "no-such-topic", &[(0, None)]).await,
        [UNKNOWN_TOPIC_OR_PARTITION]
    );
    assert!(
        moves(&mut kafka, Some(("no-such-topic", &[0])))
            .await
            .is_empty()
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn moves_are_listed_and_cancelled_by_partition_and_leaders_are_elected_while_a_broker_is_down()
 {
    let cluster = Arc::new(Cluster::ready(settings()).await);
    let outside = open_outside_port(&cluster, 1).await;
    let topic = create(&cluster, &[1, 2, 3], "rf=1&partitions=2").await;
    let mut kafka = Connection::open(outside).await.unwrap();
    let name = &*topic.name;
    assert_eq!(
        reassign(&mut kafka, name, &[(0, Some(&[3])), (1, Some(&[3]))]).await,
        [0, 0]
    );
    for partition in [0, 1] {
        await_partition(&topic, 1, (partition, "replicas"), json!([3])).await;
    }
    for election in [PREFERRED, UNCLEAN] {
        assert_eq!(
            elect(&mut kafka, election, Some((name, &[0, 2]))).await,
            [ELECTION_NOT_NEEDED, UNKNOWN_TOPIC_OR_PARTITION]
        );
        assert!(elect(&mut kafka, election, None).await.is_empty());
    }
    assert_eq!(
        elect(&mut kafka, 2, Some((name, &[0]))).await,
        [INVALID_REQUEST]
    );

    cluster.kill9(3);
    await_partition(&topic, 1, (0, "leader"), Value::Null).await;
    assert_eq!(
        elect(&mut kafka, PREFERRED, None).await,
        [PREFERRED_LEADER_NOT_AVAILABLE; 2]
    );
    assert_eq!(
        elect(&mut kafka, UNCLEAN, None).await,
        [ELIGIBLE_LEADERS_NOT_AVAILABLE; 2]
    );

    // Start two reassignments. The partitions have no leader, so the reassignments cannot finish,
    // and the test can list and cancel them.
    assert_eq!(
        reassign(&mut kafka, name, &[(0, Some(&[1])), (1, Some(&[2]))]).await,
        [0, 0]
    );
    let to = |broker| [vec![broker, 3], vec![broker], vec![3]];
    assert_eq!(moves(&mut kafka, None).await, [to(1), to(2)]);
    assert_eq!(moves(&mut kafka, Some((name, &[1]))).await, [to(2)]);
    assert_eq!(reassign(&mut kafka, name, &[(1, None)]).await, [0]);
    assert_eq!(moves(&mut kafka, None).await, [to(1)]);

    assert_eq!(elect(&mut kafka, UNCLEAN, Some((name, &[0]))).await, [0]);
    assert_eq!(described(&topic, 1).await.unwrap()[0]["leader"], 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_preferred_replica_leads_after_its_election() {
    let cluster = CLUSTER.get().await;
    let topic = create(&cluster, &[1, 2, 3], "rf=3&owner_id=1").await;
    let mut kafka = connect(&cluster, 3).await;
    assert_eq!(
        reassign(&mut kafka, &topic.name, &[(0, Some(&[2, 3, 1]))]).await,
        [0]
    );
    // Accept `ELECTION_NOT_NEEDED` too, because the controller's automatic balancing may already
    // have made the preferred replica the leader.
    let codes = elect(&mut kafka, PREFERRED, Some((&topic.name, &[0]))).await;
    assert!(codes == [0] || codes == [ELECTION_NOT_NEEDED], "{codes:?}");
    assert_eq!(described(&topic, 3).await.unwrap()[0]["leader"], 2);
}
