//! Tests of share groups.

use super::metadata::{Wanted, describe};
use super::{CLUSTER, WAIT_MAX, exchange, produce_at, read_list, to_leader};
use anyhow::{Context, ensure};
use pubsub_core::kafka::Api;
use pubsub_core::kafka::codec::{Malformed, Reader};
use pubsub_tests::cluster::await_condition::eventually;
use pubsub_tests::cluster::process::binary;
use pubsub_tests::cluster::topic::{Topic, records_of, unique};
use pubsub_tests::cluster::{Cluster, Settings};
use pubsub_tests::http::{Content, Http};
use pubsub_tests::kafka::Connection;
use pubsub_tests::kafka::client::{Client, Target};
use pubsub_tests::kafka::share::{
    ACCEPT, Fetched, REJECT, RELEASE, RENEW, ShareFetch, member_of, read_code, write_partition,
};
use serde_json::json;
use std::collections::BTreeSet;
use std::process::Stdio;
use std::sync::Arc;
use std::time::{SystemTime, UNIX_EPOCH};
use uuid::Uuid;

const NOT_LEADER: i16 = 6;
const INVALID_CONFIG: i16 = 40;
const NON_EMPTY_GROUP: i16 = 68;
const GROUP_ID_NOT_FOUND: i16 = 69;
const INVALID_RECORD_STATE: i16 = 121;
const SESSION_NOT_FOUND: i16 = 122;
const INVALID_SESSION_EPOCH: i16 = 123;

/// A share consumer of partition 0 of one topic.
pub(super) struct Consumer {
    kafka: Connection,
    group: String,
    topic: String,
    /// Further subscribed topics, from which it does not fetch.
    others: Vec<String>,
    id: Uuid,
    session_epoch: i32,
}

impl Consumer {
    pub(super) async fn new(mut kafka: Connection, group: &str, topic: &str) -> Self {
        let names = [topic];
        let wanted = Wanted {
            names: &names,
            ..Wanted::default()
        };
        let id = eventually("the topic is known", WAIT_MAX, async || {
            let found = describe(&mut kafka, 12, wanted).await;
            ensure!(found.topics[0].code == 0, "{found:?}");
            Ok(found.topics[0].id.unwrap())
        })
        .await;
        Self {
            kafka,
            group: group.to_owned(),
            topic: topic.to_owned(),
            others: Vec::new(),
            id,
            session_epoch: 0,
        }
    }

    /// Sends a heartbeat, and returns the error code and the number of assigned topics.
    async fn heartbeat(&mut self, epoch: i32) -> (i16, usize) {
        let group = &self.group;
        let topics: Vec<&String> = self.others.iter().chain([&self.topic]).collect();
        let response = exchange(
            &mut self.kafka,
            (Api::ShareGroupHeartbeat, 1),
            |to| {
                to.string(group).string("member").i32(epoch);
                to.nullable_string(None)
                    .list(&topics, |to, topic| _ = to.string(topic))
            },
            |from| {
                let (_throttle_ms, code) = (from.i32()?, read_code(from)?);
                let _member = (from.nullable_string()?, from.i32()?, from.i32()?);
                if from.i8()? < 0 {
                    return Ok((code, 0));
                }
                let topics = read_list(from, |from| Ok((from.uuid()?, from.list(Reader::i32)?)))?;
                from.tags().map(|()| (code, topics.len()))
            },
        );
        response.await.unwrap()
    }

    pub(super) async fn join(&mut self) {
        eventually("the topic is assigned", WAIT_MAX, async || {
            let response = self.heartbeat(0).await;
            ensure!(response == (0, 1), "{response:?}");
            Ok(())
        })
        .await;
    }

    pub(super) async fn fetch(&mut self, records_max: i32, acks: &[(i64, u8)]) -> Fetched {
        let request = ShareFetch {
            group: &self.group,
            partition: (self.id, 0),
            epoch: self.session_epoch,
            records_max,
            acks,
        };
        self.session_epoch += 1;
        request.send(&mut self.kafka).await.unwrap()
    }

    /// Fetches until `count` records have arrived, and returns them sorted.
    pub(super) async fn receive(&mut self, count: i32) -> Vec<(i64, i16)> {
        let mut records = Vec::new();
        let mut left = count;
        eventually("the records arrive", WAIT_MAX, async || {
            let fetched = self.fetch(left, &[]).await;
            left -= i32::try_from(fetched.records.len()).unwrap();
            records.extend_from_slice(&fetched.records);
            ensure!(left <= 0, "{fetched:?}");
            Ok(())
        })
        .await;
        records.sort_unstable();
        records
    }

    /// Sends `ShareAcknowledge`, and returns the error code of the request or of its partition.
    async fn acknowledge(&mut self, acks: &[(i64, u8)]) -> i16 {
        let (group, id, epoch) = (&self.group, self.id, self.session_epoch);
        self.session_epoch += 1;
        let member = member_of(&self.kafka).unwrap();
        let renews = acks.iter().any(|(_, kind)| *kind == RENEW);
        let response = exchange(
            &mut self.kafka,
            (Api::ShareAcknowledge, 2),
            |to| {
                to.string(group).string(&member).i32(epoch);
                write_partition(to.i8(renews.into()), (id, 0), acks);
                to
            },
            |from| {
                let (_throttle_ms, code, _lock_ms) = (from.i32()?, read_code(from)?, from.i32()?);
                let topics = read_list(from, |from| {
                    from.uuid()?;
                    read_list(from, |from| {
                        let (_index, code) = (from.i32()?, read_code(from)?);
                        let _leader = (from.i32()?, from.i32()?, from.tags()?);
                        Ok(code)
                    })
                })?;
                let _endpoints = read_list(from, Reader::i32)?;
                Ok(topics.into_iter().flatten().next().unwrap_or(code))
            },
        );
        response.await.unwrap()
    }

    async fn configure(&mut self, name: &str, value: &str) {
        assert_eq!(self.try_configure(name, value).await, 0, "{name}");
    }

    /// Changes a setting of the group, and returns the error code.
    pub(super) async fn try_configure(&mut self, name: &str, value: &str) -> i16 {
        let group = &self.group;
        let response = exchange(
            &mut self.kafka,
            (Api::IncrementalAlterConfigs, 0),
            |to| {
                to.i32(1).i8(32).string(group);
                to.i32(1).string(name).i8(0).string(value).i8(0)
            },
            |from| {
                let _throttle_ms_and_count = (from.i32()?, from.i32()?);
                let code = read_code(from)?;
                let _resource = (from.i8()?, from.string()?);
                Ok(code)
            },
        );
        response.await.unwrap()
    }

    /// Returns the start offset and the lag of each partition that the group has begun.
    async fn offsets(&mut self) -> Vec<(i64, i64)> {
        let group = &self.group;
        let partition = |from: &mut Reader<'_>| -> Result<(i64, i64), Malformed> {
            let (_index, start, _epoch, lag) = (from.i32()?, from.i64()?, from.i32()?, from.i64()?);
            read_code(from).map(|_| (start, lag))
        };
        let response = exchange(
            &mut self.kafka,
            (Api::DescribeShareGroupOffsets, 1),
            |to| to.list(&[group], |to, group| _ = to.string(group).no_list().tags()),
            |from| {
                from.i32()?;
                read_list(from, |from| {
                    from.string()?;
                    let topics = read_list(from, |from| {
                        let _topic = (from.string()?, from.uuid()?);
                        read_list(from, partition)
                    })?;
                    assert_eq!(read_code(from), Ok(0));
                    Ok(topics.concat())
                })
            },
        );
        response.await.unwrap().concat()
    }

    /// Resets the group to `start`, or without it deletes its offsets. Returns the error code.
    async fn reset(&mut self, start: Option<i64>) -> i16 {
        let (group, topic) = (&self.group, &self.topic);
        let api = start.map_or(Api::DeleteShareGroupOffsets, |_| {
            Api::AlterShareGroupOffsets
        });
        let response = self.kafka.call_any(api, 0, |to| {
            to.string(group).list(&[topic], |to, topic| {
                to.string(topic);
                if let Some(start) = start {
                    to.list(&[start], |to, start| _ = to.i32(0).i64(*start).tags());
                }
                to.tags();
            });
            to.tags()
        });
        let body = response.await.unwrap();
        Reader::new(&body[4..], true).i16().unwrap()
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_share_consumer_and_a_worker_divide_the_records_that_follow_the_join() {
    let cluster = CLUSTER.get().await;
    let topic = Topic::create(&cluster, 1, "shared", "rf=3").await;
    let group = unique("shared");
    let mut kafka = to_leader(&cluster, &topic).await;
    produce_at(&mut kafka, &topic, &[1]).await;
    let mut consumer = Consumer::new(kafka, &group, &topic.name).await;
    consumer.join().await;
    produce_at(&mut consumer.kafka, &topic, &[1, 2, 3]).await;
    topic.publish_many(1, [json!(4), json!(5)]).await;

    // The worker takes a record from the middle of a batch.
    assert_eq!(consumer.receive(1).await, [(1, 1)]);
    let take = json!({"topic": topic.name, "group_id": group});
    let url = format!("{}/take", cluster.url(2));
    let taken = Http::new().post_json(&url, &take).await.unwrap();
    assert_eq!(taken.expect(200)["records"][0]["offset"], 2);
    assert_eq!(consumer.receive(2).await, [(3, 1), (4, 1)]);

    let of_worker = consumer.acknowledge(&[(2, ACCEPT)]).await;
    assert_eq!(of_worker, INVALID_RECORD_STATE);
    let acks = [(1, ACCEPT), (3, RENEW), (4, ACCEPT)];
    assert_eq!(consumer.acknowledge(&acks).await, 0);
    assert_eq!(consumer.fetch(0, &[(3, ACCEPT)]).await.acknowledge_code, 0);
    let repeated = consumer.fetch(0, &[(3, ACCEPT)]).await;
    assert_eq!(repeated.acknowledge_code, INVALID_RECORD_STATE);
    assert_eq!(consumer.offsets().await, [(2, 2)]);
}

#[tokio::test(flavor = "multi_thread")]
async fn rejected_records_and_those_at_the_delivery_limit_become_dead_letters() {
    let cluster = CLUSTER.get().await;
    let topic = Topic::create(&cluster, 1, "failing", "rf=3").await;
    let mut kafka = to_leader(&cluster, &topic).await;
    produce_at(&mut kafka, &topic, &[1, 2]).await;
    let mut consumer = Consumer::new(kafka, &unique("failing"), &topic.name).await;
    consumer
        .configure("share.auto.offset.reset", "earliest")
        .await;
    consumer.configure("share.delivery.count.limit", "2").await;
    consumer.join().await;

    assert_eq!(consumer.receive(2).await, [(0, 1), (1, 1)]);
    assert_eq!(consumer.acknowledge(&[(0, RELEASE), (1, REJECT)]).await, 0);
    assert_eq!(consumer.receive(1).await, [(0, 2)]);
    assert_eq!(consumer.acknowledge(&[(0, RELEASE)]).await, 0);

    let dead = Topic::named(&cluster, &format!("{}.dead", topic.name));
    let url = dead.url(1, "records?from=earliest&max_records=10");
    eventually("both are dead letters", WAIT_MAX, async || {
        let answer = Http::new().get(&url).await?;
        ensure!(answer.status == 200, "{answer}");
        ensure!(records_of(&answer.json())?.len() == 2, "{answer}");
        let text = answer.json().to_string();
        for reason in ["consumer released the", "consumer rejected the"] {
            ensure!(text.contains(reason), "{answer}");
        }
        Ok(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_group_with_a_duration_starts_at_the_first_record_within_it() {
    const RESET: &str = "share.auto.offset.reset";
    const HOUR_MS: i64 = 3_600_000;
    let cluster = CLUSTER.get().await;
    let topic = Topic::create(&cluster, 1, "recent", "rf=3").await;
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap();
    let now_ms = i64::try_from(now.as_millis()).unwrap();
    let timestamps = [30, 3, 40, 2].map(|hours| now_ms - hours * HOUR_MS);
    let mut kafka = to_leader(&cluster, &topic).await;
    produce_at(&mut kafka, &topic, &timestamps).await;

    let group = unique("recent");
    let mut consumer = Consumer::new(kafka, &group, &topic.name).await;
    let negative = consumer.try_configure(RESET, "by_duration:-P1D").await;
    assert_eq!(negative, INVALID_CONFIG);
    consumer.configure(RESET, "by_duration:P1D").await;
    consumer.join().await;
    assert_eq!(consumer.receive(3).await, [(1, 1), (2, 1), (3, 1)]);

    // If every record is older, the group starts at the end.
    consumer.group = unique("idle");
    consumer.configure(RESET, "by_duration:PT1H").await;
    consumer.join().await;
    assert_eq!(consumer.offsets().await, [(4, 0)]);

    // Backups and mirrors copy the setting as a default of the selector `*`.
    let url = |group: &str| format!("{}/groups/{group}", cluster.url(1));
    let described = Http::new().get(&url(&group)).await.unwrap().expect(200);
    let mut saved = described["selectors"][0]["defaults"].clone();
    assert_eq!(saved, json!({"from_duration": "P1D"}));

    consumer.group = unique("copied");
    let copy = url(&consumer.group);
    saved["topic"] = json!("*");
    let body = Content::json(saved.to_string());
    let answer = Http::new().send("PATCH", &copy, body).await.unwrap();
    assert_eq!(answer.status, 422, "{answer}");
    saved["defaults_only"] = json!(true);
    let body = Content::json(saved.to_string());
    let answer = Http::new().send("PATCH", &copy, body).await.unwrap();
    assert_eq!(answer.status, 200, "{answer}");
    consumer.join().await;
    assert_eq!(consumer.offsets().await, [(1, 3)]);
}

#[tokio::test(flavor = "multi_thread")]
async fn share_requests_are_refused_in_an_idle_consumer_group() {
    let cluster = CLUSTER.get().await;
    let topic = Topic::create(&cluster, 1, "consumed", "rf=3").await;
    let group = unique("consumed");
    let mut kafka = to_leader(&cluster, &topic).await;
    produce_at(&mut kafka, &topic, &[1, 2]).await;
    let commit = json!({"topic": topic.name, "group_id": group, "offset": 0});
    let url = format!("{}/commit", cluster.url(1));
    let committed = Http::new().post_json(&url, &commit).await.unwrap();
    assert_eq!(committed.status, 200, "{committed}");

    let mut consumer = Consumer::new(kafka, &group, &topic.name).await;
    let codes = [
        consumer.heartbeat(0).await.0,
        consumer.fetch(1, &[]).await.fetch_code,
        consumer.reset(Some(0)).await,
        consumer.reset(None).await,
        consumer
            .try_configure("share.delivery.count.limit", "2")
            .await,
    ];
    assert_eq!(codes, [GROUP_ID_NOT_FOUND; 5]);
}

#[tokio::test(flavor = "multi_thread")]
async fn records_are_released_when_their_session_or_its_connection_ends() {
    let cluster = CLUSTER.get().await;
    let topic = Topic::create(&cluster, 1, "released", "rf=3").await;
    let group = unique("released");
    let kafka = to_leader(&cluster, &topic).await;
    let mut first = Consumer::new(kafka, &group, &topic.name).await;
    first
        .configure("share.record.lock.duration.ms", "3600000")
        .await;
    first.join().await;
    produce_at(&mut first.kafka, &topic, &[1, 2]).await;

    assert_eq!(first.receive(2).await, [(0, 1), (1, 1)]);
    first.session_epoch += 1;
    assert_eq!(first.fetch(1, &[]).await.code, INVALID_SESSION_EPOCH);
    first.session_epoch = -1;
    assert_eq!(first.acknowledge(&[(0, ACCEPT)]).await, 0);
    first.session_epoch = 1;
    assert_eq!(first.fetch(1, &[]).await.code, SESSION_NOT_FOUND);

    first.session_epoch = 0;
    assert_eq!(first.receive(1).await, [(1, 2)]);
    drop(first);
    let kafka = to_leader(&cluster, &topic).await;
    let mut second = Consumer::new(kafka, &group, &topic.name).await;
    assert_eq!(second.receive(1).await, [(1, 3)]);

    let follower = cluster.others(topic.leader().await)[0];
    let kafka = Connection::open(cluster.place(follower).kafka).await;
    let mut misdirected = Consumer::new(kafka.unwrap(), &group, &topic.name).await;
    assert_eq!(misdirected.fetch(1, &[]).await.fetch_code, NOT_LEADER);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_record_on_which_its_consumer_exits_cleanly_fails_only_itself() {
    const BAD: i64 = 10;
    let cluster = CLUSTER.get().await;
    let topic = Topic::create(&cluster, 1, "poisoned", "rf=3").await;
    let group = unique("poisoned");
    let mut kafka = to_leader(&cluster, &topic).await;
    produce_at(&mut kafka, &topic, &Vec::from_iter(0..100)).await;
    let mut admin = Consumer::new(kafka, &group, &topic.name).await;
    admin.configure("share.auto.offset.reset", "earliest").await;
    admin.join().await;

    let mut processed = BTreeSet::new();
    let kafka = to_leader(&cluster, &topic).await;
    let mut consumer = Consumer::new(kafka, &group, &topic.name).await;
    for _ in 0..200 {
        let fetched = consumer.fetch(100, &[]).await;
        let offsets = fetched.records.iter().map(|(offset, _)| *offset);
        let before: Vec<i64> = offsets.take_while(|offset| *offset != BAD).collect();
        let exits = before.len() < fetched.records.len();
        if exits {
            consumer.session_epoch = -1;
        }

        let acks: Vec<(i64, u8)> = before.iter().map(|offset| (*offset, ACCEPT)).collect();
        assert_eq!(consumer.acknowledge(&acks).await, 0);
        processed.extend(before);
        if processed.len() == 99 {
            break;
        }
        if exits {
            let kafka = to_leader(&cluster, &topic).await;
            consumer = Consumer::new(kafka, &group, &topic.name).await;
        }
    }
    assert_eq!(processed.len(), 99, "{processed:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn only_a_group_without_members_can_be_reset_or_lose_its_offsets() {
    let cluster = CLUSTER.get().await;
    let topic = Topic::create(&cluster, 1, "rewound", "rf=3").await;
    let mut kafka = to_leader(&cluster, &topic).await;
    produce_at(&mut kafka, &topic, &[1, 2, 3]).await;
    let mut consumer = Consumer::new(kafka, &unique("rewound"), &topic.name).await;
    consumer.join().await;
    assert_eq!(consumer.offsets().await, [(3, 0)]);
    assert_eq!(consumer.reset(Some(1)).await, NON_EMPTY_GROUP);
    assert_eq!(consumer.reset(None).await, NON_EMPTY_GROUP);

    assert_eq!(consumer.heartbeat(-1).await, (0, 0));
    assert_eq!(consumer.reset(None).await, 0);
    assert!(consumer.offsets().await.is_empty());
    assert_eq!(consumer.reset(Some(1)).await, 0);
    assert_eq!(consumer.offsets().await, [(1, 2)]);

    consumer.join().await;
    assert_eq!(consumer.receive(2).await, [(1, 1), (2, 1)]);
}

async fn single_broker() -> Arc<Cluster> {
    let settings = Settings {
        brokers: 1,
        voters: vec![1],
        ..super::settings()
    };
    Arc::new(Cluster::ready(settings).await)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_read_only_topic_does_not_stop_a_member_from_consuming_its_other_topics() {
    let cluster = single_broker().await;
    let topic = Topic::create(&cluster, 1, "writable", "rf=1&wait=ready").await;
    let frozen = Topic::create(&cluster, 1, "frozen", "rf=1&wait=ready").await;
    let changes = json!({"changes": [{"topic": frozen.name, "action": "stop_consumers"}]});
    let url = format!("{}/admin/mirrors", cluster.url(1));
    let answer = Http::new().post_json(&url, &changes).await.unwrap();
    assert!(answer.status < 300, "{answer}");

    // The coordinator may learn of the change later, so each attempt uses a new group.
    let mut consumer = eventually("only one topic is assigned", WAIT_MAX, async || {
        let kafka = to_leader(&cluster, &topic).await;
        let mut consumer = Consumer::new(kafka, &unique("partly"), &topic.name).await;
        consumer.others.push(frozen.name.clone());
        let response = consumer.heartbeat(0).await;
        ensure!(response == (0, 1), "{response:?}");
        Ok(consumer)
    })
    .await;

    produce_at(&mut consumer.kafka, &topic, &[1]).await;
    assert_eq!(consumer.receive(1).await, [(0, 1)]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restored_group_keeps_its_configuration_and_progress() {
    let (source, target) = tokio::join!(single_broker(), single_broker());
    let topic = Topic::create(&source, 1, "saved", "rf=1&wait=ready").await;
    let mut kafka = to_leader(&source, &topic).await;
    produce_at(&mut kafka, &topic, &[1, 2, 3]).await;
    let mut consumer = Consumer::new(kafka, "saved", &topic.name).await;
    consumer
        .configure("share.auto.offset.reset", "earliest")
        .await;
    consumer.join().await;
    assert_eq!(consumer.receive(2).await, [(0, 1), (1, 1)]);
    assert_eq!(consumer.acknowledge(&[(0, RELEASE), (1, ACCEPT)]).await, 0);

    let dir = tempfile::tempdir().unwrap();
    for (cluster, action) in [(&source, "backup"), (&target, "restore")] {
        let mut command = tokio::process::Command::new(binary("pubsub"));
        command.arg(action).arg(dir.path()).stdin(Stdio::null());
        let output = command.env("PUBSUB_BROKERS", cluster.url(1)).output();
        let output = output.await.unwrap();
        assert!(output.status.success(), "{output:?}");
    }

    let kafka = to_leader(&target, &Topic::named(&target, &topic.name)).await;
    let mut restored = Consumer::new(kafka, "saved", &topic.name).await;
    restored.join().await;
    assert_eq!(restored.receive(2).await, [(0, 2), (2, 1)]);

    // Without the configuration, the group would start at the end of a new topic.
    let later = Topic::create(&target, 1, "later", "rf=1&wait=ready").await;
    let mut kafka = to_leader(&target, &later).await;
    produce_at(&mut kafka, &later, &[1]).await;
    let mut newcomer = Consumer::new(kafka, "saved", &later.name).await;
    assert_eq!(newcomer.receive(1).await, [(0, 1)]);
}

/// Returns a group's coordinator. A broker that does not know it names itself, so two must agree.
async fn coordinator_of(cluster: &Cluster, group: &str) -> u32 {
    eventually("two brokers name one coordinator", WAIT_MAX, async || {
        let mut named = Vec::new();
        for id in [1, 2] {
            let mut client = Client::new(cluster.place(id).kafka, None);
            named.push(client.find(Target::Group(group)).await?);
        }
        let mut ids = cluster.ids().into_iter();
        let found = ids.find(|id| named == [cluster.place(*id).kafka; 2]);
        found.with_context(|| format!("{named:?}"))
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn held_records_survive_their_coordinator_and_are_redelivered_after_their_leader_dies() {
    const LOCK: &str = "share.record.lock.duration.ms";
    let cluster = Arc::new(Cluster::ready(super::settings()).await);
    let group = "failover";
    let coordinator = coordinator_of(&cluster, group).await;
    let leader = cluster.others(coordinator)[0];
    let query = format!("rf=3&owner_id={leader}&wait=ready");
    let topic = Topic::create(&cluster, 1, "failover", &query).await;
    let kafka = to_leader(&cluster, &topic).await;
    let mut first = Consumer::new(kafka, group, &topic.name).await;
    first.configure(LOCK, "3600000").await;
    first.join().await;
    produce_at(&mut first.kafka, &topic, &[1, 2]).await;
    assert_eq!(first.receive(1).await, [(0, 1)]);

    cluster.restart(coordinator);
    cluster.wait_ready().await;
    first.join().await;
    eventually("the record is accepted", WAIT_MAX, async || {
        // The first attempt may time out, and succeed nevertheless.
        first.acknowledge(&[(0, ACCEPT)]).await;
        let group = format!("{}/groups/{group}", cluster.url(leader));
        let url = format!("{group}/jobs/0/0?topic={}", topic.name);
        let answer = Http::new().get(&url).await?;
        ensure!(answer.json()["state"] == "finished", "{answer}");
        Ok(())
    })
    .await;

    first.configure(LOCK, "1000").await;
    assert_eq!(first.receive(1).await[0].0, 1);
    topic.wait_isr(leader, &[1, 2, 3]).await;
    cluster.kill9(leader);

    let successor = topic.leader_among(&cluster.others(leader)).await;
    let kafka = Connection::open(cluster.place(successor).kafka).await;
    let mut second = Consumer::new(kafka.unwrap(), group, &topic.name).await;
    second.join().await;
    assert_eq!(second.receive(1).await[0].0, 1);
}
