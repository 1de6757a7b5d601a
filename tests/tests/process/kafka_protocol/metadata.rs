//! Tests of Kafka's `Metadata` request.

use super::{CLUSTER, WAIT_MAX, exchange, read_list, settings, versions};
use anyhow::ensure;
use pubsub_core::kafka::Api;
use pubsub_core::kafka::codec::{Malformed, Reader};
use pubsub_tests::cluster::Cluster;
use pubsub_tests::cluster::await_condition::eventually;
use pubsub_tests::cluster::shared::alone;
use pubsub_tests::cluster::topic::Topic;
use pubsub_tests::http::{Content, Http};
use pubsub_tests::kafka::Connection;
use serde_json::json;
use std::sync::Arc;
use uuid::Uuid;

pub(super) const UNKNOWN_TOPIC: i16 = 3;
pub(super) const INVALID_TOPIC: i16 = 17;
const UNKNOWN_TOPIC_ID: i16 = 100;

/// The parameters of a `Metadata` request.
#[derive(Clone, Copy, Default)]
pub(super) struct Wanted<'a> {
    pub(super) names: &'a [&'a str],
    pub(super) ids: &'a [Uuid],
    pub(super) allows_creation: bool,
    pub(super) operations: bool,
}

#[derive(Debug)]
pub(super) struct Metadata {
    /// The id and rack of each broker.
    brokers: Vec<(i32, Option<String>)>,
    controller: Option<i32>,
    pub(super) topics: Vec<TopicMetadata>,
    pub(super) operations: Option<i32>,
}

#[derive(Debug)]
pub(super) struct TopicMetadata {
    pub(super) code: i16,
    pub(super) name: Option<String>,
    pub(super) id: Option<Uuid>,
    is_internal: bool,
    /// The leader and the offline replicas of each partition.
    pub(super) partitions: Vec<(i32, Vec<i32>)>,
    pub(super) operations: Option<i32>,
}

pub(super) async fn describe(kafka: &mut Connection, v: i16, wanted: Wanted<'_>) -> Metadata {
    let named = wanted.names.iter().map(|name| (Uuid::nil(), Some(*name)));
    let topics: Vec<_> = named
        .chain(wanted.ids.iter().map(|id| (*id, None)))
        .collect();
    let flags = [
        (4..=99, wanted.allows_creation),
        (8..=10, wanted.operations),
        (8..=99, wanted.operations),
    ];
    let described = exchange(
        kafka,
        (Api::Metadata, v),
        |to| {
            to.list(&topics, |to, (id, name)| {
                _ = (if v >= 10 { to.uuid(*id) } else { to })
                    .nullable_string(*name)
                    .tags()
            });
            flags
                .into_iter()
                .filter(|(versions, _)| versions.contains(&v))
                .fold(to, |to, (_, flag)| to.i8(flag.into()))
        },
        |from| read_metadata(from, v),
    );
    described.await.unwrap()
}

fn read_metadata(from: &mut Reader<'_>, v: i16) -> Result<Metadata, Malformed> {
    let _throttle_ms = (v >= 3).then(|| from.i32());
    let brokers = read_list(from, |from| {
        let id = from.i32()?;
        let _host = from.string()?;
        let _port = from.i32()?;
        Ok((
            id,
            if v >= 1 {
                from.nullable_string()?.map(str::to_owned)
            } else {
                None
            },
        ))
    })?;
    let _cluster_id = (v >= 2).then(|| from.string());
    let controller = (v >= 1).then(|| from.i32()).transpose()?;
    let topics = read_list(from, |from| {
        let code = from.i16()?;
        let name = from.nullable_string()?.map(str::to_owned);
        let id = (v >= 10).then(|| from.uuid()).transpose()?;
        let is_internal = v >= 1 && from.bool()?;
        let partitions = read_list(from, |from| {
            let _code = from.i16()?;
            let _index = from.i32()?;
            let leader = from.i32()?;
            let _leader_epoch = (v >= 7).then(|| from.i32());
            let _replicas = from.list(Reader::i32)?;
            let _isr = from.list(Reader::i32)?;
            Ok((
                leader,
                if v >= 5 {
                    from.list(Reader::i32)?.unwrap()
                } else {
                    vec![]
                },
            ))
        })?;
        Ok(TopicMetadata {
            code,
            name,
            id,
            is_internal,
            partitions,
            operations: (v >= 8).then(|| from.i32()).transpose()?,
        })
    })?;
    let operations = (8..=10).contains(&v).then(|| from.i32()).transpose()?;
    if v >= 13 {
        assert_eq!(from.i16()?, 0, "the error code");
    }
    Ok(Metadata {
        brokers,
        controller,
        topics,
        operations,
    })
}

impl Metadata {
    pub(super) fn codes(&self) -> Vec<i16> {
        self.topics.iter().map(|topic| topic.code).collect()
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn every_version_tells_known_unknown_and_invalid_names_apart_and_creates_nothing_by_default()
{
    let cluster = CLUSTER.get().await;
    let topic = Topic::create(&cluster, 1, "described", "partitions=2").await;
    let mut kafka = Connection::open(cluster.place(1).kafka).await.unwrap();
    let names = [
        topic.name.as_str(),
        "never-created",
        "no blanks",
        "",
        "..",
        "__groups",
    ];
    for v in versions(Api::Metadata) {
        let found = describe(
            &mut kafka,
            v,
            Wanted {
                names: &names,
                allows_creation: true,
                ..Wanted::default()
            },
        )
        .await;
        assert_eq!(
            found.codes(),
            [
                0,
                UNKNOWN_TOPIC,
                INVALID_TOPIC,
                INVALID_TOPIC,
                INVALID_TOPIC,
                UNKNOWN_TOPIC
            ]
        );
        assert!(
            found
                .topics
                .iter()
                .map(|topic| topic.name.as_deref().unwrap())
                .eq(names),
            "{found:?}"
        );
        assert_eq!(found.topics[0].partitions.len(), 2);
        assert!(
            [found.operations, found.topics[0].operations]
                .into_iter()
                .flatten()
                .all(|bits| bits == i32::MIN)
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_dead_letter_topic_is_internal_only_in_the_list_that_patterns_are_matched_against() {
    let cluster = CLUSTER.get().await;
    let topic = Topic::create(&cluster, 1, "matched", "rf=3").await;
    let dead = format!("{}.dead", topic.name);
    let url = format!("{}/admin/topics?wait=ready", cluster.url(1));
    let creation = Content::json(json!({"name": dead}).to_string());
    let created = Http::new().send("POST", &url, creation).await;
    created.unwrap().expect(200);

    let names = [topic.name.as_str(), dead.as_str()];
    let flags = |metadata: Metadata| {
        names.map(|name| {
            let mut topics = metadata.topics.iter();
            let found = topics.find(|it| it.name.as_deref() == Some(name));
            found.unwrap().is_internal
        })
    };
    let mut kafka = Connection::open(cluster.place(1).kafka).await.unwrap();

    let all = exchange(
        &mut kafka,
        (Api::Metadata, 1),
        |to| to.no_list(),
        |from| read_metadata(from, 1),
    );
    assert_eq!(flags(all.await.unwrap()), [false, true]);

    let wanted = Wanted {
        names: &names,
        ..Wanted::default()
    };
    assert_eq!(flags(describe(&mut kafka, 1, wanted).await), [false; 2]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_topic_is_found_by_its_id() {
    let cluster = CLUSTER.get().await;
    let topic = Topic::create(&cluster, 1, "by-id", "partitions=2").await;
    let mut kafka = Connection::open(cluster.place(1).kafka).await.unwrap();
    let named = describe(
        &mut kafka,
        12,
        Wanted {
            names: &[&topic.name],
            ..Wanted::default()
        },
    )
    .await;
    let id = named.topics[0].id.unwrap();
    let unknown = Uuid::from_u128(7);
    for v in versions(Api::Metadata).filter(|v| *v >= 10) {
        let found = describe(
            &mut kafka,
            v,
            Wanted {
                ids: &[id, unknown, id],
                ..Wanted::default()
            },
        )
        .await;
        let found: Vec<_> = found
            .topics
            .iter()
            .map(|one| (one.code, one.name.as_deref(), one.id, one.partitions.len()))
            .collect();
        let missing = (UNKNOWN_TOPIC_ID, (v < 12).then_some(""), Some(unknown), 0);
        assert_eq!(
            found,
            [(0, Some(topic.name.as_str()), Some(id), 2), missing]
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_dead_broker_is_not_listed_and_its_replicas_are_offline_until_it_returns() {
    let _alone = alone().await;
    let mut settings = settings();
    settings
        .environment
        .push(("PUBSUB_ZONE".to_owned(), "north".to_owned()));
    let cluster = Arc::new(Cluster::ready(settings).await);
    let topic = Topic::create(&cluster, 1, "offline", "rf=3").await;
    let mut kafka = Connection::open(cluster.place(1).kafka).await.unwrap();
    let mut expect = async |live: &[i32], offline: &[i32]| {
        eventually("Metadata shows the live brokers", WAIT_MAX, async || {
            let found = describe(
                &mut kafka,
                12,
                Wanted {
                    names: &[&topic.name],
                    ..Wanted::default()
                },
            )
            .await;
            let brokers: Vec<_> = live
                .iter()
                .map(|id| (*id, Some("north".to_owned())))
                .collect();
            let (leader, reported) = &found.topics[0].partitions[0];
            ensure!(
                found.brokers == brokers && reported == offline && live.contains(leader),
                "{found:?}"
            );
            assert!(live.contains(&found.controller.unwrap()), "{found:?}");
            Ok(())
        })
        .await;
    };
    expect(&[1, 2, 3], &[]).await;
    cluster.kill9(3);
    expect(&[1, 2], &[3]).await;
    cluster.start_broker(3);
    expect(&[1, 2, 3], &[]).await;
}
