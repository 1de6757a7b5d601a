//! The model test's operations on the consumer group: joining, polling, committing offsets, and
//! deleting offsets or the group.

use super::caller::{NO_BODY, until};
use super::operation::{Membership, Protocol};
use super::run::Run;
use super::state::Position;
use anyhow::{Context, Result, ensure};
use pubsub_core::kafka::Api;
use pubsub_core::kafka::codec::{Reader, Writer};
use pubsub_core::kafka::groups::{assigned_topics, assignment};
use pubsub_tests::http::items;
use pubsub_tests::kafka::request::Request;
use pubsub_tests::kafka::{Connection, skip_to_first_partition};
use serde_json::{Value, json};

const SESSION_MS: i32 = 300_000;
const UNKNOWN_MEMBER_ID: i16 = 25;
const NON_EMPTY_GROUP: i16 = 68;
const GROUP_ID_NOT_FOUND: i16 = 69;
const MEMBER_ID_REQUIRED: i16 = 79;

impl Run {
    pub(super) async fn commit(
        &mut self,
        topic: usize,
        protocol: Protocol,
        pick: usize,
    ) -> Result<()> {
        match self.topics[topic].pick(pick) {
            Some(position) => self.commit_at(topic, protocol, position).await,
            None => Ok(()),
        }
    }

    /// Returns the id without which a recreated topic takes commits only from its readers.
    pub(super) async fn topic_id(&self, topic: usize) -> Result<Value> {
        let name = &self.topics[topic].name;
        let path = format!("/topics/{name}/records?partition=0&from=latest");
        Ok(self.caller.get(self.via, &path).await?["topic_id"].take())
    }

    pub(super) async fn commit_at(
        &mut self,
        topic: usize,
        protocol: Protocol,
        (partition, offset): Position,
    ) -> Result<()> {
        let metadata = match protocol {
            Protocol::Http => {
                let name = &self.topics[topic].name;
                let topic_id = self.topic_id(topic).await?;
                let body = json!({
                    "topic": name, "topic_id": topic_id, "group_id": self.group,
                    "partition": partition, "offset": offset,
                });
                self.commit_over_http(topic, &body).await?;
                String::new()
            }
            Protocol::Kafka => {
                let request = self.commit_request(topic, (partition, offset))?;
                let code = self.kafka(Api::OffsetCommit, &request).await?.code;
                ensure!(code == 0, "OffsetCommit returned error code {code}");
                request.metadata
            }
        };
        self.transaction.offsets.remove(&(topic, partition));
        self.topics[topic]
            .commits
            .insert(partition, (offset + 1, metadata));
        Ok(())
    }

    /// After a loss, a group may have to poll again before it commits.
    async fn commit_over_http(&self, topic: usize, body: &Value) -> Result<()> {
        let commit = async || self.caller.call(self.via, "POST /commit", body).await;
        if !self.topics[topic].has_lost_end {
            return commit().await.map(drop);
        }
        until("a commit follows a poll", async || {
            self.poll(topic).await?;
            commit().await.map(drop)
        })
        .await
    }

    /// Polls as the only member of the consumer group. Checks that the returned records start after
    /// the group's committed offsets.
    pub(super) async fn poll(&self, topic: usize) -> Result<()> {
        let model = &self.topics[topic];
        let group = &self.group;
        let next = |partition| model.commits.get(&partition).map_or(0, |(next, _)| *next);
        let is_behind = model
            .positions()
            .into_iter()
            .any(|(partition, offset)| offset >= next(partition));
        let path = format!(
            "/poll?topic={}&group_id={group}&consumer_id=one&timeout_ms=0",
            model.name
        );
        let member = json!({"topic": model.name, "group_id": group, "consumer_id": "one"});
        self.caller
            .call(self.via, "POST /subscribe", &member)
            .await?;
        let page = until("a poll returns records", async || {
            let page = self.caller.get(self.via, &path).await?;
            ensure!(!is_behind || !items(&page["records"]).is_empty(), "{page}");
            Ok(page)
        });
        let page = page.await?;
        for partition in 0..model.partitions.len() {
            let found = items(&page["records"])
                .iter()
                .filter(|record| record["partition"] == partition);
            self.check_records(
                topic,
                (partition, next(partition)),
                &found.cloned().collect::<Vec<_>>(),
            )?;
        }
        self.caller
            .call(self.via, "POST /unsubscribe", &member)
            .await
            .map(drop)
    }

    /// Compares the consumer group's offsets and lag with the model.
    pub(super) async fn check_commits(&self, topic: usize) -> Result<()> {
        let model = &self.topics[topic];
        for (partition, log) in model.partitions.iter().enumerate() {
            let next = model.commits.get(&partition).cloned();
            let found = self
                .kafka(Api::OffsetFetch, &self.request(topic, partition))
                .await?;
            let mut from = Reader::new(&found.body, false);
            skip_to_first_partition(&mut from)?;
            let offset = from.i64()?;
            let metadata = from.nullable_string()?.unwrap_or_default();
            let found = (
                found.code,
                usize::try_from(offset)
                    .ok()
                    .map(|offset| (offset, metadata.to_owned())),
            );
            ensure!(
                found == (0, next.clone()),
                "OffsetFetch of {}/{partition} returned {found:?}, not {next:?}",
                model.name
            );
            let Some((next, _)) = next else { continue };
            let lag = log.visible_end().saturating_sub(next.max(log.start));
            until(
                &format!(
                    "{}/{partition} has next offset {next} and lag {lag}",
                    model.name
                ),
                async || {
                    let group = self
                        .caller
                        .get(self.via, &format!("/groups/{}", self.group))
                        .await?;
                    let expected = [json!(model.name), json!(partition), json!(next), json!(lag)];
                    let fields = |row: &Value| {
                        ["topic", "partition", "next_offset", "lag"].map(|name| row[name].clone())
                    };
                    ensure!(
                        items(&group["partitions"])
                            .iter()
                            .any(|row| fields(row) == expected),
                        "{group}"
                    );
                    Ok(())
                },
            )
            .await?;
        }
        Ok(())
    }

    /// Joins the consumer group as its only member, commits an offset, and leaves. Checks that the
    /// member is assigned every partition.
    pub(super) async fn join(
        &mut self,
        topic: usize,
        membership: Membership,
        pick: usize,
    ) -> Result<()> {
        let Some((partition, offset)) = self.topics[topic].pick(pick) else {
            return Ok(());
        };
        let commit = self.commit_request(topic, (partition, offset))?;
        let count = self.topics[topic].partitions.len();
        let all: Vec<i32> = (0..count.try_into()?).collect();
        let id = if membership == Membership::Subscriber {
            "member"
        } else {
            ""
        }
        .to_owned();
        let mut member = Member {
            kafka: until("a connection", async || self.caller.connect(self.via).await).await?,
            membership,
            id,
            epoch: 0,
            is_leader: false,
        };
        // Retry the join and the commit on errors. The member may lose its coordinator, and then
        // rejoins with the same member id.
        let owned = until("a member joins and commits", async || {
            let attempt = async {
                let owned = member.join(&commit, &all).await?;
                member.commit(&commit).await.map(|()| owned)
            };
            let outcome = attempt.await;
            self.reconnect_after(outcome, &mut member).await
        });
        let owned = owned.await?;
        ensure!(owned == all, "the only member got the partitions {owned:?}");
        self.refuses_deletion().await?;
        if membership == Membership::ClientAssigned {
            let poll = format!(
                "GET /poll?topic={}&group_id={}&consumer_id=one&timeout_ms=0",
                commit.topic, self.group
            );
            let response = self.caller.send(self.via, &poll, NO_BODY).await?;
            ensure!(response.status == 409, "{response}");
        } else if member.is_leader {
            self.meet_http_consumer(&mut member, &commit, &all).await?;
        }
        until("the member leaves", async || {
            let outcome = member.leave(&commit.group).await;
            self.reconnect_after(outcome, &mut member).await
        })
        .await?;
        self.transaction.offsets.remove(&(topic, partition));
        self.topics[topic]
            .commits
            .insert(partition, (offset + 1, commit.metadata));
        self.reach(
            "a member that assigns commits",
            membership == Membership::ClientAssigned,
        );
        self.reach(
            "a member of the consumer protocol commits",
            membership == Membership::Subscriber,
        );
        Ok(())
    }

    /// Lets an HTTP consumer join and leave a group whose only member has assigned itself `all`.
    async fn meet_http_consumer(
        &mut self,
        member: &mut Member,
        commit: &Request,
        all: &[i32],
    ) -> Result<()> {
        let other = json!({"topic": commit.topic, "group_id": commit.group, "consumer_id": "one"});
        let subscribe = async || self.caller.call(self.via, "POST /subscribe", &other).await;
        let joined = subscribe().await?;
        ensure!(
            items(&joined["partitions"]).is_empty(),
            "a partition has two owners: {joined}"
        );

        until("the member commits before it releases", async || {
            let outcome = member.commit(commit).await;
            self.reconnect_after(outcome, member).await
        })
        .await?;
        let mut rejoin = async || {
            let outcome = member.join(commit, all).await;
            self.reconnect_after(outcome, member).await
        };
        let owned = until("the member joins again", &mut rejoin).await?;

        // With one partition, a consumer whose session has expired would be refused.
        if all.len() > 1 {
            let joined = subscribe().await?;
            let is_shared = |it: &Value| owned.iter().any(|index| it["partition"] == *index);
            ensure!(
                !items(&joined["partitions"]).iter().any(is_shared),
                "a partition has two owners: {owned:?} and {joined}"
            );
        }

        self.caller
            .call(self.via, "POST /unsubscribe", &other)
            .await?;
        until("the member gets all partitions back", async || {
            let owned = rejoin().await?;
            ensure!(owned == all, "it has {owned:?}");
            Ok(())
        })
        .await?;
        self.reach("the broker takes an assignment over", !member.is_leader);
        Ok(())
    }

    async fn reconnect_after<T>(&self, outcome: Result<T>, member: &mut Member) -> Result<T> {
        if outcome
            .as_ref()
            .is_err_and(|error| error.is::<std::io::Error>())
        {
            self.caller.faults.calm().await;
            member.kafka = self.caller.connect(self.via).await?;
        }
        outcome
    }

    /// Builds a Kafka offset commit that marks the record at `offset` in `partition` as processed.
    pub(super) fn commit_request(
        &self,
        topic: usize,
        (partition, offset): Position,
    ) -> Result<Request> {
        let metadata = if offset % 3 == 2 {
            String::new()
        } else {
            format!("après \"{offset}\"")
        };
        Ok(Request {
            offset: i64::try_from(offset)? + 1,
            metadata,
            ..self.request(topic, partition)
        })
    }

    pub(super) async fn delete_offset(&mut self, topic: usize, pick: usize) -> Result<()> {
        let commits = &self.topics[topic].commits;
        let Some(&partition) = commits.keys().nth(pick % commits.len().max(1)) else {
            return Ok(());
        };
        self.delete_in_group(Api::OffsetDelete, &self.request(topic, partition))
            .await?;
        self.topics[topic].commits.remove(&partition);
        self.reach("an offset is deleted", true);
        self.check_commits(topic).await
    }

    pub(super) async fn delete_group(&mut self) -> Result<()> {
        if !self.transaction.offsets.is_empty() {
            return self.refuses_deletion().await;
        }
        self.delete_in_group(Api::DeleteGroups, &self.request(0, 0))
            .await?;
        self.reach(
            "a group with offsets is deleted",
            self.topics.iter().any(|topic| !topic.commits.is_empty()),
        );
        self.topics
            .iter_mut()
            .for_each(|topic| topic.commits.clear());
        Ok(())
    }

    /// Checks that the group cannot be deleted. Call this while the group has members, or has
    /// offsets that are pending in an open transaction.
    async fn refuses_deletion(&self) -> Result<()> {
        let code = self
            .kafka(Api::DeleteGroups, &self.request(0, 0))
            .await?
            .code;
        ensure!(
            code == NON_EMPTY_GROUP,
            "deleting a group that is in use returned error code {code}"
        );
        Ok(())
    }

    /// Sends a Kafka request that deletes the group or some of its offsets. Treats
    /// `GROUP_ID_NOT_FOUND` as success, because the request may be a retry of an attempt that
    /// deleted the group.
    async fn delete_in_group(&self, api: Api, request: &Request) -> Result<()> {
        let code = self.kafka(api, request).await?.code;
        ensure!(
            [0, GROUP_ID_NOT_FOUND].contains(&code),
            "{api:?} returned error code {code}"
        );
        Ok(())
    }
}

/// A Kafka consumer. Its methods fail on any error code.
struct Member {
    kafka: Connection,
    membership: Membership,
    id: String,
    /// The member's generation id in the classic group protocol, or its member epoch in the
    /// consumer protocol (KIP-848).
    epoch: i32,
    /// Whether the member's last join made it assign the partitions.
    is_leader: bool,
}

impl Member {
    /// Joins the group and returns the member's partitions. If the member becomes the group's
    /// leader, it assigns all partitions in `all` to itself.
    async fn join(
        &mut self,
        Request { group, topic, .. }: &Request,
        all: &[i32],
    ) -> Result<Vec<i32>> {
        let assignor = match self.membership {
            Membership::Subscriber => return self.heartbeat(group, Some(topic)).await,
            Membership::BrokerAssigned => "range",
            Membership::ClientAssigned => "own",
        };
        let mut subscription = Writer::bare();
        subscription.i16(0).i32(1).string(topic).i32(-1);
        let response = self.kafka.call(Api::JoinGroup, 4, |to| {
            to.string(group)
                .i32(SESSION_MS)
                .i32(SESSION_MS)
                .string(&self.id)
                .string("consumer");
            to.i32(1)
                .string(assignor)
                .bytes(&[subscription.into_bytes()])
        });
        let response = response.await?;
        let mut from = Reader::new(&response[4..], false);
        let code = from.i16()?;
        let generation = from.i32()?;
        let _assignor = from.nullable_string()?;
        self.is_leader = !from.string()?.is_empty();
        if [0, MEMBER_ID_REQUIRED].contains(&code) {
            self.id = from.string()?.to_owned();
            self.epoch = generation;
        }
        if code == UNKNOWN_MEMBER_ID {
            self.id.clear();
        }
        ensure!(code == 0, "JoinGroup returned error code {code}");
        let shares = self
            .is_leader
            .then(|| assignment(&[(topic.clone(), all.to_vec())]));
        let response = self.kafka.call(Api::SyncGroup, 0, |to| {
            to.string(group).i32(self.epoch).string(&self.id);
            to.list(shares.as_slice(), |to, share| {
                _ = to.string(&self.id).bytes(std::slice::from_ref(share))
            })
        });
        let response = response.await?;
        let mut from = Reader::new(&response, false);
        let code = from.i16()?;
        ensure!(code == 0, "SyncGroup returned error code {code}");
        let heartbeat = self.kafka.call(Api::Heartbeat, 0, |to| {
            to.string(group).i32(self.epoch).string(&self.id)
        });
        let code = Reader::new(&heartbeat.await?, false).i16()?;
        ensure!(code == 0, "Heartbeat returned error code {code}");

        let topics =
            assigned_topics(from.bytes()?.unwrap_or_default()).context("a malformed assignment")?;
        Ok(topics
            .into_iter()
            .flat_map(|(_, partitions)| partitions)
            .collect())
    }

    /// Subscribes to `topic` and returns the assigned partitions. Leaves the group if `topic` is
    /// `None`.
    async fn heartbeat(&mut self, group: &str, topic: Option<&str>) -> Result<Vec<i32>> {
        let response = self.kafka.call_any(Api::ConsumerGroupHeartbeat, 1, |to| {
            to.string(group)
                .string(&self.id)
                .i32(if topic.is_some() { 0 } else { -1 });
            to.nullable_string(None)
                .nullable_string(None)
                .i32(SESSION_MS);
            to.list(topic.as_slice(), |to, topic| _ = to.string(topic));
            to.nullable_string(None)
                .nullable_string(None)
                .list(&[(); 0], |_, ()| {})
                .tags()
        });
        let response = response.await?;
        let mut from = Reader::new(&response[4..], true);
        let code = from.i16()?;
        let _message = from.nullable_string()?;
        let _id = from.nullable_string()?;
        if topic.is_none() && [0, UNKNOWN_MEMBER_ID].contains(&code) {
            return Ok(Vec::new());
        }
        ensure!(
            code == 0,
            "ConsumerGroupHeartbeat returned error code {code}"
        );
        let epoch = from.i32()?;
        let _interval_ms = from.i32()?;
        let _has_assignment = from.i8()?;
        let _topics = from.i8()?;
        self.epoch = epoch;
        Ok(from
            .uuid()
            .and_then(|_| from.list(Reader::i32))?
            .unwrap_or_default())
    }

    async fn commit(&mut self, request: &Request) -> Result<()> {
        let response = self.kafka.call_any(Api::OffsetCommit, 9, |to| {
            to.string(&request.group)
                .i32(self.epoch)
                .string(&self.id)
                .nullable_string(None);
            to.list(&[()], |to, ()| _ = to.string(&request.topic));
            to.list(&[()], |to, ()| _ = to.i32(request.partition));
            to.i64(request.offset)
                .i32(-1)
                .string(&request.metadata)
                .tags()
                .tags()
                .tags()
        });
        let response = response.await?;
        let mut from = Reader::new(&response[4..], true);
        let _topics = from.i8()?;
        let _name = from.string()?;
        let _partitions = from.i8()?;
        let _index = from.i32()?;
        let code = from.i16()?;
        ensure!(code == 0, "OffsetCommit returned error code {code}");
        Ok(())
    }

    async fn leave(&mut self, group: &str) -> Result<()> {
        if self.membership == Membership::Subscriber {
            return self.heartbeat(group, None).await.map(drop);
        }
        let response = self
            .kafka
            .call(Api::LeaveGroup, 0, |to| to.string(group).string(&self.id))
            .await?;
        let code = Reader::new(&response, false).i16()?;
        ensure!(
            [0, UNKNOWN_MEMBER_ID].contains(&code),
            "LeaveGroup returned error code {code}"
        );
        Ok(())
    }
}
