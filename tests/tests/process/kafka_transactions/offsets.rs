//! Tests that a consumer's group membership is checked when it commits offsets in a transaction,
//! and when it fetches offsets.

use super::{CLUSTER, VERSIONS, start};
use bytes::Bytes;
use pubsub_core::kafka::Api;
use pubsub_core::kafka::codec::Writer;
use pubsub_tests::kafka::client::{Client, Target};
use pubsub_tests::kafka::transactions::{Commit, Version};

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
