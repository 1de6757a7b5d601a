//! Tests which offsets a consumer can commit in a transaction, and that its group membership is
//! checked when it commits and fetches them.

use super::{CLUSTER, VERSIONS, settings, start};
use bytes::Bytes;
use pubsub_core::kafka::Api;
use pubsub_core::kafka::codec::Writer;
use pubsub_tests::cluster::Cluster;
use pubsub_tests::cluster::shared::alone;
use pubsub_tests::cluster::topic::Topic;
use pubsub_tests::http::Http;
use pubsub_tests::kafka::client::{Client, Target};
use pubsub_tests::kafka::transactions::{Commit, Transactor, Version};
use serde_json::json;
use std::sync::Arc;

const ILLEGAL_GENERATION: i16 = 22;
const UNKNOWN_MEMBER_ID: i16 = 25;

/// Joins the group `name` and subscribes to the topic `name`. Uses Kafka's classic protocol if an
/// `assignor` is given, and Kafka's consumer protocol otherwise. Returns the member id, and the
/// generation or member epoch.
async fn join(client: &mut Client, name: &str, assignor: Option<&str>) -> (String, i32) {
    let Some(assignor) = assignor else {
        let joined = client.call(
            Target::Group(name),
            (Api::ConsumerGroupHeartbeat, 0),
            |to| {
                to.string(name)
                    .string("member")
                    .i32(0)
                    .nullable_string(None)
                    .nullable_string(None)
                    .i32(300_000);
                to.list(&[name], |to, name| _ = to.string(name))
                    .nullable_string(None)
                    .list(&[], |_, (): &()| {})
                    .tags()
            },
            |from| {
                let _throttle_ms = from.i32()?;
                let code = from.i16()?;
                let _message = from.nullable_string()?;
                Ok((
                    code,
                    (
                        from.nullable_string()?.unwrap_or_default().to_owned(),
                        from.i32()?,
                    ),
                ))
            },
        );
        let (code, member) = joined.await.unwrap();
        assert_eq!(code, 0);
        return member;
    };
    let mut subscription = Writer::bare();
    subscription.i16(0).i32(1).string(name).i32(-1);
    let subscription: [Bytes; 1] = [subscription.into_bytes()];
    let joined = client.call(
        Target::Group(name),
        (Api::JoinGroup, 0),
        |to| {
            to.string(name)
                .i32(300_000)
                .string("")
                .string("consumer")
                .i32(1)
                .string(assignor)
                .bytes(&subscription)
        },
        |from| {
            let code = from.i16()?;
            let generation = from.i32()?;
            let _assignor = from.string()?;
            let _leader = from.string()?;
            Ok((code, (from.string()?.to_owned(), generation)))
        },
    );
    let (code, member) = joined.await.unwrap();
    assert_eq!(code, 0);
    member
}

#[tokio::test(flavor = "multi_thread")]
async fn only_a_current_member_or_none_commits_in_every_kind_of_group() {
    let cluster = CLUSTER.get().await;
    // With the classic protocol, the member in this test joins but does not send SyncGroup, so the
    // group is still waiting for its partition assignment. A transactional offset commit must
    // succeed in that state too.
    for (assignor, version) in [Some("range"), Some("stream"), None]
        .into_iter()
        .zip(VERSIONS.into_iter().cycle())
    {
        let (name, mut producer) = start(&cluster, version).await;
        let (id, generation) = join(&mut producer.client, &name, assignor).await;
        let commit = |member, next| Commit {
            group: &name,
            topic: &name,
            member,
            next,
            ..Commit::default()
        };

        assert_eq!(
            producer.commit_with(commit(None, 1)).await.unwrap(),
            0,
            "{assignor:?}"
        );
        assert_eq!(
            producer
                .commit_with(commit(Some((&id, generation)), 2))
                .await
                .unwrap(),
            0,
            "{assignor:?}"
        );
        let other = producer
            .commit_with(commit(Some((&id, generation + 7)), 3))
            .await
            .unwrap();
        let unknown = producer
            .commit_with(commit(Some(("stranger", generation)), 4))
            .await
            .unwrap();
        assert_eq!(
            (other, unknown),
            (ILLEGAL_GENERATION, UNKNOWN_MEMBER_ID),
            "{assignor:?}"
        );
        producer.commit().await.unwrap();
        assert_eq!(
            producer.client.offset(&name, &name, 0, true).await.unwrap(),
            (0, 2),
            "{assignor:?}"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_of_the_consumer_protocol_fetches_offsets_only_in_its_current_epoch() {
    let cluster = CLUSTER.get().await;
    let (name, mut producer) = start(&cluster, Version::Two).await;
    let (id, epoch) = join(&mut producer.client, &name, None).await;
    let cases = [
        (Some(&*id), epoch, 0),
        (None, -1, 0),
        (Some(&*id), epoch + 1, 113),
        (Some("stranger"), epoch, UNKNOWN_MEMBER_ID),
    ];
    for (member, epoch, code) in cases {
        let fetched = producer.client.call(
            Target::Group(&name),
            (Api::OffsetFetch, 9),
            |to| {
                to.list(&[&name], |to, name| {
                    _ = to
                        .string(name)
                        .nullable_string(member)
                        .i32(epoch)
                        .no_list()
                        .tags()
                })
                .i8(1)
                .tags()
            },
            |from| {
                let _throttle_ms = from.i32()?;
                let _groups = from.i8()?;
                let _name = from.string()?;
                let _no_topics = from.i8()?;
                Ok((from.i16()?, ()))
            },
        );
        assert_eq!(fetched.await.unwrap().0, code, "{member:?} in {epoch}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_negative_offset_is_fetched_as_it_was_committed_and_is_not_exported() {
    let cluster = CLUSTER.get().await;
    let (name, mut producer) = start(&cluster, Version::Two).await;
    let is_exported = async || {
        let first_page = format!("{}/export/progress", cluster.url(1));
        let mut url = first_page.clone();
        loop {
            let page = Http::new().get(&url).await.unwrap().expect(200);
            if page.to_string().contains(&format!("\"{name}\"")) {
                return true;
            }
            let Some(cursor) = page["next"].as_u64() else {
                return false;
            };
            url = format!("{first_page}?cursor={cursor}");
        }
    };

    for next in [5, -1, -2, 0, i64::MIN] {
        let code = producer.commit_offset(&name, &name, 0, next).await.unwrap();
        assert_eq!(code, 0);
        producer.commit().await.unwrap();

        let found = producer.client.offset(&name, &name, 0, true).await;
        assert_eq!(found.unwrap(), (0, next));
        assert_eq!(is_exported().await, next >= 0, "{next}");

        // Lag and retention follow this offset.
        let group = Http::new()
            .get(&format!("{}/groups/{name}", cluster.url(1)))
            .await;
        let group = group.unwrap().expect(200);
        assert_eq!(group["partitions"][0]["committed"], next.max(0) - 1);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn below_the_feature_level_a_negative_offset_becomes_the_log_start() {
    let _alone = alone().await;
    let cluster = Arc::new(Cluster::ready(settings().at_first_level()).await);
    let name = Topic::create(&cluster, 1, "purged", "rf=1&owner_id=1&wait=ready")
        .await
        .name;
    let records = json!({"records": vec![json!({"value": 1}); 5]});
    for (path, body) in [
        (format!("topics/{name}/publish"), records),
        (
            format!("admin/topics/{name}/purge"),
            json!({"before_offset": 3}),
        ),
    ] {
        let url = format!("{}/{path}", cluster.url(1));
        Http::new()
            .post_json(&url, &body)
            .await
            .unwrap()
            .expect(200);
    }

    // The feature level cannot rise while a voter is down.
    cluster.kill9(3);
    cluster.controller_among(&[1, 2]).await;
    let producer = Transactor::init(cluster.place(1).kafka, &name, Version::Two);
    let mut producer = producer.await.unwrap();
    for next in [-2, -1] {
        let code = producer.commit_offset(&name, &name, 0, next).await.unwrap();
        assert_eq!(code, 0);
        producer.commit().await.unwrap();

        let found = producer.client.offset(&name, &name, 0, true).await;
        assert_eq!(found.unwrap(), (0, 3));
    }
}
