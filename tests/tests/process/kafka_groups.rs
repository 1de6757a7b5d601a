//! Kafka consumer groups across brokers, alongside HTTP consumers, and during coordinator failure.

use anyhow::ensure;
use bytes::Bytes;
use pubsub_core::group::coordinator::partition_of;
use pubsub_core::kafka::Api;
use pubsub_core::kafka::codec::{Reader, Writer};
use pubsub_core::kafka::groups::{assigned_topics, assignment};
use pubsub_tests::cluster::await_condition::eventually;
use pubsub_tests::cluster::shared::{Shared, alone};
use pubsub_tests::cluster::topic::{Topic, unique};
use pubsub_tests::cluster::{Cluster, Settings};
use pubsub_tests::http::{Content, Http};
use pubsub_tests::kafka::{Connection, skip_to_first_partition};
use serde_json::{Value, json};
use std::sync::Arc;
use std::time::Duration;

static CLUSTER: Shared = Shared::new(settings);

const TIMEOUT: Duration = Duration::from_secs(60);
const SESSION_MS: i32 = 300_000;
const ILLEGAL_GENERATION: i16 = 22;
const UNKNOWN_MEMBER_ID: i16 = 25;
const REBALANCE_IN_PROGRESS: i16 = 27;

fn settings() -> Settings {
    Settings {
        kafka: true,
        ..Settings::default()
    }
}

async fn connect(cluster: &Cluster, via: u32) -> Connection {
    Connection::open(cluster.place(via).kafka).await.unwrap()
}

/// Creates a topic with ten records in partition 0, and waits for the groups' coordinators.
async fn topic(cluster: &Arc<Cluster>) -> Topic {
    let topic = Topic::create(cluster, 1, "grouped", "partitions=2&wait=ready").await;
    let records =
        json!({"records": (0..10).map(|value| json!({"value": value})).collect::<Vec<_>>()});
    Http::new()
        .post_json(&topic.url(1, "publish?partition=0"), &records)
        .await
        .unwrap()
        .expect(200);
    topic.leader().await;
    eventually("groups can be listed", TIMEOUT, async || {
        get(cluster, 1, "groups").await
    })
    .await;
    topic
}

async fn get(cluster: &Cluster, via: u32, path: &str) -> anyhow::Result<Value> {
    let response = Http::new()
        .get(&format!("{}/{path}", cluster.url(via)))
        .await?;
    ensure!(response.status == 200, "{response}");
    Ok(response.json())
}

/// A group member that uses version 0 of Kafka's classic group protocol. In that version, the first
/// join succeeds directly, without the extra `MEMBER_ID_REQUIRED` round trip.
struct Member {
    kafka: Connection,
    group: String,
    id: String,
    generation: i32,
}

impl Member {
    async fn at(cluster: &Cluster, via: u32, group: &str) -> Self {
        Self {
            kafka: connect(cluster, via).await,
            group: group.to_owned(),
            id: String::new(),
            generation: -1,
        }
    }

    async fn send_join(&mut self, assignor: &str, topic: &str) {
        let mut input = Writer::bare();
        input.i16(0).i32(1).string(topic).i32(-1);
        let sent = self.kafka.send(Api::JoinGroup, 0, |to| {
            to.string(&self.group)
                .i32(SESSION_MS)
                .string(&self.id)
                .string("consumer");
            to.i32(1).string(assignor).bytes(&[input.into_bytes()])
        });
        sent.await.unwrap();
    }

    /// Joins the group. If this member is chosen to assign the partitions, returns the ids of the
    /// members to assign them to.
    async fn join(&mut self, assignor: &str, topic: &str) -> Vec<String> {
        self.send_join(assignor, topic).await;
        let response = self.kafka.receive().await.unwrap();
        let mut from = Reader::new(&response, false);
        assert_eq!(from.i16(), Ok(0));
        self.generation = from.i32().unwrap();
        let protocol = from.string().unwrap();
        let _leader = from.string();
        assert_eq!(protocol, assignor);
        self.id = from.string().unwrap().to_owned();
        from.list(|from| Ok((from.string()?.to_owned(), from.bytes()?).0))
            .unwrap()
            .unwrap()
    }

    /// Joins a new group in which the broker assigns, because an HTTP consumer was there first.
    async fn join_after_http(&mut self, topic: &Topic) {
        topic
            .subscribe(1, &self.group, "http")
            .await
            .unwrap()
            .expect(200);
        assert!(self.join("range", &topic.name).await.is_empty());

        let http = self.kafka.call(Api::LeaveGroup, 0, |to| {
            to.string(&self.group).string("http")
        });
        assert_eq!(Reader::new(&http.await.unwrap(), false).i16(), Ok(0));
        self.join("range", &topic.name).await;
    }

    /// Assigns partition `n` to the `n`th of `members`, and returns this member's partitions.
    async fn sync(&mut self, topic: &str, members: &[String]) -> Vec<i32> {
        let shares: Vec<(&String, Bytes)> = members
            .iter()
            .zip(0..)
            .map(|(id, n)| (id, assignment(&[(topic.to_owned(), vec![n])])))
            .collect();
        let response = self.kafka.call(Api::SyncGroup, 0, |to| {
            to.string(&self.group).i32(self.generation).string(&self.id);
            to.list(&shares, |to, (id, share)| {
                _ = to.string(id).bytes(std::slice::from_ref(share))
            })
        });
        let response = response.await.unwrap();
        let mut from = Reader::new(&response, false);
        assert_eq!(from.i16(), Ok(0));
        let topics = assigned_topics(from.bytes().unwrap().unwrap()).unwrap();
        topics
            .into_iter()
            .flat_map(|(_, partitions)| partitions)
            .collect()
    }

    async fn await_heartbeat(&mut self, expected: i16) {
        let Self {
            kafka,
            group,
            id,
            generation,
        } = self;
        eventually(
            "the heartbeat has the expected result",
            TIMEOUT,
            async || {
                let response = kafka
                    .call(Api::Heartbeat, 0, |to| {
                        to.string(group).i32(*generation).string(id)
                    })
                    .await?;
                let code = Reader::new(&response, false).i16()?;
                ensure!(code == expected, "{code}");
                Ok(())
            },
        )
        .await;
    }

    async fn commit(&mut self, topic: &str, next: i64, metadata: &str) -> i16 {
        let response = self.kafka.call(Api::OffsetCommit, 2, |to| {
            to.string(&self.group)
                .i32(self.generation)
                .string(&self.id)
                .i64(-1);
            to.i32(1)
                .string(topic)
                .i32(1)
                .i32(0)
                .i64(next)
                .string(metadata)
        });
        let response = response.await.unwrap();
        let mut from = Reader::new(&response, false);
        skip_to_first_partition(&mut from).unwrap();
        from.i16().unwrap()
    }

    async fn committed(&mut self, topic: &str) -> (i64, String, i16) {
        let response = self.kafka.call(Api::OffsetFetch, 1, |to| {
            to.string(&self.group).i32(1).string(topic).i32(1).i32(0)
        });
        let response = response.await.unwrap();
        let mut from = Reader::new(&response, false);
        skip_to_first_partition(&mut from).unwrap();
        (
            from.i64().unwrap(),
            from.string().unwrap().to_owned(),
            from.i16().unwrap(),
        )
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn members_that_assign_keep_their_generation_and_metadata_when_the_coordinator_is_killed() {
    let _alone = alone().await;
    let cluster = Arc::new(Cluster::ready(settings()).await);
    let topic = topic(&cluster).await;
    let group = "assigning";
    let partition =
        partition_of(&pubsub_core::ids::Reader::Group(group.try_into().unwrap())) as usize;
    let groups = Topic::named(&cluster, "__groups");
    groups.wait_isr(1, &[1, 2, 3]).await;
    let leader = &get(&cluster, 1, "admin/topics/__groups").await.unwrap()["partitions"][partition]
        ["leader"];
    let coordinator = u32::try_from(leader.as_u64().unwrap()).unwrap();
    let name = topic.name.as_str();
    let others = cluster.others(coordinator);
    let mut first = Member::at(&cluster, others[0], group).await;
    let mut second = Member::at(&cluster, others[1], group).await;

    let members = first.join("stream", name).await;
    assert_eq!(first.sync(name, &members).await, [0]);
    let leads = async {
        first.await_heartbeat(REBALANCE_IN_PROGRESS).await;
        let mut members = first.join("stream", name).await;
        members.sort_by_key(|id| *id != first.id);
        first.sync(name, &members).await
    };
    let follows = async {
        assert!(second.join("stream", name).await.is_empty());
        second.sync(name, &[]).await
    };
    assert_eq!(tokio::join!(leads, follows), (vec![0], vec![1]));
    assert_eq!(first.commit(name, 4, "stream time").await, 0);
    topic
        .subscribe(others[0], group, "http")
        .await
        .unwrap()
        .expect_problem(409, "CONFLICT");

    cluster.kill9(coordinator);
    first.await_heartbeat(0).await;
    second.await_heartbeat(0).await;
    assert_eq!(
        second.committed(name).await,
        (4, "stream time".to_owned(), 0)
    );
    eventually(
        "the group shows its members and its lag",
        TIMEOUT,
        async || {
            let shown = &get(&cluster, others[0], &format!("groups/{group}")).await?["partitions"];
            ensure!(
                shown[0]["lag"] == 6
                    && shown[0]["consumer_id"] == first.id
                    && shown[1]["consumer_id"] == second.id,
                "{shown}"
            );
            Ok(())
        },
    )
    .await;
    let progress = get(
        &cluster,
        others[0],
        &format!("export/progress?cursor={}", partition << 48),
    )
    .await
    .unwrap();
    assert!(
        progress.to_string().contains(r#""metadata":"stream time""#),
        "{progress}"
    );
    second.id = "stranger".to_owned();
    second.await_heartbeat(UNKNOWN_MEMBER_ID).await;
    assert_eq!(second.commit(name, 9, "").await, UNKNOWN_MEMBER_ID);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_that_joined_before_its_topic_existed_is_told_to_join_again() {
    let cluster = CLUSTER.get().await;
    let name = unique("later");
    let group = unique("early");
    let mut other = Member::at(&cluster, 1, &group).await;
    other.join_after_http(&topic(&cluster).await).await;
    let mut member = Member::at(&cluster, 2, &group).await;
    member.join("range", &name).await;
    assert!(member.sync(&name, &[]).await.is_empty());
    member.await_heartbeat(0).await;
    let url = format!("{}/admin/topics?name={name}&partitions=2", cluster.url(1));
    Http::new().post(&url).await.unwrap().expect(200);
    member.await_heartbeat(REBALANCE_IN_PROGRESS).await;
    member.join("range", &name).await;
    assert_eq!(member.sync(&name, &[]).await, [0, 1]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_position_in_a_deleted_topic_is_not_committed_in_its_successor() {
    let cluster = CLUSTER.get().await;
    let name = &topic(&cluster).await.name;
    let mut member = Member::at(&cluster, 1, &unique("recreated")).await;
    let members = member.join("range", name).await;
    assert_eq!(member.sync(name, &members).await, [0]);

    let topics = format!("{}/admin/topics", cluster.url(1));
    let deleted = Http::new().delete(&format!("{topics}/{name}")).await;
    assert!(deleted.unwrap().status < 300);
    let url = format!("{topics}?name={name}&wait=ready");
    Http::new().post(&url).await.unwrap().expect(200);
    Topic::named(&cluster, name).publish(1, "new").await;
    member.await_heartbeat(REBALANCE_IN_PROGRESS).await;
    assert_eq!(member.commit(name, 1, "").await, ILLEGAL_GENERATION);

    let members = member.join("range", name).await;
    member.sync(name, &members).await;
    assert_eq!(member.commit(name, 1, "").await, 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_join_during_a_takeover_does_not_overtake_heartbeats() {
    const HEARTBEATS: usize = 10;
    let cluster = CLUSTER.get().await;
    let topic = topic(&cluster).await;
    let group = unique("pipelined");
    let mut member = Member::at(&cluster, 1, &group).await;
    let members = member.join("range", &topic.name).await;
    member.sync(&topic.name, &members).await;
    topic
        .subscribe(1, &group, "http")
        .await
        .unwrap()
        .expect(200);

    for _ in 0..HEARTBEATS {
        let sent = member.kafka.send(Api::Heartbeat, 0, |to| {
            to.string(&group).i32(member.generation).string(&member.id)
        });
        sent.await.unwrap();
    }
    member.send_join("range", &topic.name).await;

    for _ in 0..HEARTBEATS {
        let response = member.kafka.receive().await.unwrap();
        assert_eq!(
            Reader::new(&response, false).i16(),
            Ok(REBALANCE_IN_PROGRESS)
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_join_is_held_until_the_previous_owner_of_its_partitions_is_gone() {
    let cluster = CLUSTER.get().await;
    let topic = topic(&cluster).await;
    let name = topic.name.as_str();
    let group = unique("restarted");
    let mut old = Member::at(&cluster, 1, &group).await;
    let mut new = Member::at(&cluster, 2, &group).await;
    old.join_after_http(&topic).await;
    assert_eq!(old.sync(name, &[]).await, [0, 1]);

    let leaves = async {
        old.await_heartbeat(REBALANCE_IN_PROGRESS).await;
        let left = old
            .kafka
            .call(Api::LeaveGroup, 0, |to| to.string(&group).string(&old.id));
        assert_eq!(Reader::new(&left.await.unwrap(), false).i16(), Ok(0));
    };
    tokio::join!(new.join("range", name), leaves);

    assert_eq!(new.sync(name, &[]).await, [0, 1]);
}

#[tokio::test(flavor = "multi_thread")]
async fn only_a_current_member_commits_in_a_topic_that_nobody_subscribes_to() {
    let cluster = CLUSTER.get().await;
    let (subscribed, other) = (topic(&cluster).await, topic(&cluster).await);
    let mut member = Member::at(&cluster, 1, &unique("elsewhere")).await;
    member.join_after_http(&subscribed).await;

    assert_eq!(member.commit(&other.name, 4, "").await, 0);
    member.generation += 1;
    assert_eq!(member.commit(&other.name, 9, "").await, ILLEGAL_GENERATION);
    assert_eq!(member.committed(&other.name).await, (4, String::new(), 0));
}

#[tokio::test(flavor = "multi_thread")]
async fn members_that_assign_leave_other_topics_to_the_groups_workers() {
    let cluster = CLUSTER.get().await;
    let (consumed, queued) = (topic(&cluster).await, topic(&cluster).await);
    let group = unique("both");
    let take = async |topic: &Topic| {
        let body = json!({"topic": topic.name, "group_id": group});
        let url = format!("{}/take", cluster.url(1));
        Http::new().post_json(&url, &body).await.unwrap()
    };
    take(&queued).await.expect(200);

    let mut member = Member::at(&cluster, 1, &group).await;
    assert_eq!(member.join("range", &consumed.name).await.len(), 1);
    take(&queued).await.expect(200);
    take(&consumed).await.expect(409);
}

/// Sends a heartbeat of Kafka's new consumer protocol (KIP-848), and returns the member's epoch and
/// partitions. `pattern` is the topic subscription, which is sent only when joining.
async fn heartbeat(
    kafka: &mut Connection,
    (group, epoch): (&str, i32),
    pattern: Option<&str>,
    owned: &[(uuid::Uuid, Vec<i32>)],
) -> (i32, Vec<(uuid::Uuid, Vec<i32>)>) {
    let response = kafka.call_any(Api::ConsumerGroupHeartbeat, 1, |to| {
        to.string(group)
            .string("member")
            .i32(epoch)
            .nullable_string(None)
            .nullable_string(None)
            .i32(SESSION_MS);
        to.no_list().nullable_string(pattern).nullable_string(None);
        to.list(owned, |to, (id, all)| {
            _ = to
                .uuid(*id)
                .list(all, |to, index| _ = to.i32(*index))
                .tags()
        })
        .tags()
    });
    let response = response.await.unwrap();
    let mut from = Reader::new(&response, true);
    let _throttle = from.i32();
    let code = from.i16().unwrap();
    let message = from.nullable_string();
    assert_eq!(code, 0, "{message:?}");
    let _member = from.string();
    let epoch = from.i32().unwrap();
    let _interval = from.i32();
    let _present = from.i8();
    let topics = from.list(|from| {
        let topic = (from.uuid()?, from.list(Reader::i32)?.unwrap());
        from.tags().map(|()| topic)
    });
    (epoch, topics.unwrap().unwrap())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_subscriber_shares_a_group_with_http_and_may_change_brokers() {
    let cluster = CLUSTER.get().await;
    let topic = topic(&cluster).await;
    let group = unique("mixed");
    let pattern = format!("{}|other", topic.name);
    let (epoch, all) = heartbeat(
        &mut connect(&cluster, 1).await,
        (&group, 0),
        Some(&pattern),
        &[],
    )
    .await;
    assert_eq!((all.len(), &all[0].1), (1, &vec![0, 1]));
    let subscribe = async || {
        topic
            .subscribe(3, &group, "http")
            .await
            .unwrap()
            .expect(200)["partitions"]
            .clone()
    };
    assert_eq!(subscribe().await, json!([]));

    let mut elsewhere = connect(&cluster, 2).await;
    let (epoch, kept) = heartbeat(&mut elsewhere, (&group, epoch), None, &all).await;
    assert_eq!(kept[0].1, [0]);
    assert_eq!(
        subscribe().await,
        json!([]),
        "the partition has not been given up yet"
    );
    assert_eq!(
        heartbeat(&mut elsewhere, (&group, epoch), None, &kept)
            .await
            .1,
        kept
    );
    assert_eq!(subscribe().await[0]["partition"], 1);
    let shown = &get(&cluster, 1, &format!("groups/{group}")).await.unwrap()["partitions"][0];
    assert_eq!(
        (&shown["consumer_id"], &shown["lag"]),
        (&json!("member"), &json!(10))
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_pattern_matches_a_dead_letter_topic_only_if_it_has_the_suffix() {
    let cluster = CLUSTER.get().await;
    let topic = topic(&cluster).await;
    let url = format!("{}/admin/topics?wait=ready", cluster.url(1));
    let creation = json!({"name": format!("{}.dead", topic.name), "partitions": 3});
    let creation = Content::json(creation.to_string());
    let created = Http::new().send("POST", &url, creation).await;
    created.unwrap().expect(200);

    // The number of partitions tells the two topics apart.
    let mut kafka = connect(&cluster, 1).await;
    for (ending, expected) in [(r"(\..*)?", [2]), (r".*\.dead", [3])] {
        let (group, pattern) = (unique("matching"), format!("{}{ending}", topic.name));
        let (_, assigned) = heartbeat(&mut kafka, (&group, 0), Some(&pattern), &[]).await;
        let sizes: Vec<_> = assigned.iter().map(|(_, all)| all.len()).collect();
        assert_eq!(sizes, expected, "{pattern}");
    }
}
