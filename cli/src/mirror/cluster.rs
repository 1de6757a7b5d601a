//! The mirroring API of a Pubsub cluster, which can be the source or the target.
//!
//! Requests that are harmless when they arrive late are [probed](Request::probed), so that they
//! leave a hung broker early. Changes of modes and of state are not: a broker that only paused
//! would apply an abandoned change after newer ones.

use super::content::{End, Page, SourceTopic, SourceTopics, only};
use crate::connection::Connection;
use crate::exit::Failure;
use crate::snapshot::{self, Access, DelayedCursor, GroupState, Outage, TRUE};
use bytes::Bytes;
use pubsub_client::Client;
use pubsub_client::admin::Admin;
use pubsub_client::brokers::parse_list;
use pubsub_client::credentials::Credentials;
use pubsub_client::transport::{Request, TransportConfig, segment};
use pubsub_core::backup::{DelayedPage, WITH_KEYS_HEADER};
use pubsub_core::health::assessment::Cause;
use pubsub_core::ids::{At, Offset, Reader, TopicName};
use pubsub_core::mirror::wire::{
    Action, Export, Exported, FRAMED_MEDIA_TYPE, ITEMS_MAX, Import, Imported, ItemResult, Listing,
    ModeChange, ModeChanges, ModesChanged, Position, Settle, Settled, StateChange, StateChanges,
    frame, unframe,
};
use pubsub_core::record::Batch;
use pubsub_core::tenancy::tenant_of_reader;
use pubsub_core::wire::admin::TopicPatch;
use pubsub_core::wire::error::ProblemCode;
use pubsub_core::wire::tenants::TenantDescription;
use reqwest::Method;
use serde_json::Value;
use std::cell::Cell;
use std::time::Duration;
use tokio::time::Instant;

/// How long a request is retried at other brokers. The worker then starts over.
const RETRY_DEADLINE: Duration = Duration::from_secs(10);

/// The timeout of one attempt. It exceeds the time that a broker waits for a leader.
const TIMEOUT: Duration = Duration::from_secs(20);

/// Changes of state share a request up to this many bytes.
const STATE_BYTES_MAX: usize = 1 << 20;

/// A cluster whose metadata stays older than this program's changes for this long has lost them.
const REBUILT_AFTER: Duration = Duration::from_secs(10);

pub(super) struct Cluster {
    client: Client,
    /// The version of the metadata that has this program's changes.
    changed_at: Cell<At>,
    /// Since when every listing was older than that.
    behind_since: Cell<Option<Instant>>,
}

impl Cluster {
    /// Connects to the cluster that the usual options name.
    pub(super) async fn connect(connection: &Connection) -> Result<Self, Failure> {
        Ok(Self::of(connection.lasting_client(RETRY_DEADLINE).await?))
    }

    /// Prepares a connection that takes nothing from the environment.
    pub(super) fn at(
        addresses: &str,
        credentials: Credentials,
        ca_pem: Option<Vec<u8>>,
    ) -> Result<Self, Failure> {
        let urls = parse_list(addresses).map_err(|error| Failure::usage(error.to_string()))?;
        let mut config = TransportConfig {
            credentials,
            ca_pem: ca_pem.into_iter().collect(),
            ..TransportConfig::default()
        };
        config.retry.deadline = RETRY_DEADLINE;

        let client = Client::with_config(&urls, config)
            .map_err(|error| Failure::usage(error.to_string()))?;
        Ok(Self::of(client))
    }

    fn of(client: Client) -> Self {
        Self {
            client,
            changed_at: Cell::default(),
            behind_since: Cell::default(),
        }
    }

    /// Lists the topics that were ever frozen or a mirror, or with `all` every topic.
    pub(super) async fn list(&self, all: bool) -> Result<Listing, Failure> {
        let listing = snapshot::topics(&self.client, all).await?;

        // Old metadata would make a worker believe that it has lost its topics.
        if listing.at < self.changed_at.get() {
            let since = self.behind_since.get().unwrap_or_else(Instant::now);
            self.behind_since.set(Some(since));
            return Err(Failure::local("the broker's metadata is not current yet"));
        }
        self.behind_since.set(None);
        Ok(listing)
    }

    /// Stops waiting for changes that a rebuilt or restored cluster will never have.
    pub(super) fn forget_lost_changes(&self) {
        let since = self.behind_since.get();
        if since.is_some_and(|since| since.elapsed() >= REBUILT_AFTER) {
            self.changed_at.take();
        }
    }

    pub(super) async fn source_topics(&self) -> Result<SourceTopics, Failure> {
        let listing = self.list(true).await?;
        let topics = listing.topics.into_iter().map(|topic| SourceTopic {
            name: topic.name,
            id: topic.id.to_string(),
            settings: topic.settings,
            mirror: topic.mirror,
        });
        Ok(SourceTopics {
            cluster_id: listing.cluster_id.to_string(),
            topics: topics.collect(),
        })
    }

    /// Returns the result of each change, in order.
    pub(super) async fn change(
        &self,
        changes: &[ModeChange],
    ) -> Result<Vec<ItemResult<()>>, Failure> {
        let mut results = Vec::new();
        for some in changes.chunks(ITEMS_MAX) {
            let body = ModeChanges {
                changes: some.to_vec(),
            };
            let request = post("/admin/mirrors").json(&body);
            let changed: ModesChanged = self.client.transport().json(request).await?;
            self.changed_at.set(self.changed_at.get().max(changed.at));
            results.extend(one_each(changed.results, some.len())?);
        }
        Ok(results)
    }

    /// Like [`Self::change`], but fails if any change does.
    pub(super) async fn change_all(&self, changes: &[ModeChange]) -> Result<(), Failure> {
        let results = self.change(changes).await?;
        results
            .into_iter()
            .collect::<Result<(), String>>()
            .map_err(Failure::local)
    }

    pub(super) async fn set_replication_factor(
        &self,
        topic: &TopicName,
        factor: u32,
    ) -> Result<(), Failure> {
        let patch = TopicPatch::default().with_replication_factor(Some(factor));
        let path = format!("/admin/topics/{}", segment(topic.as_str()));
        let request = Request::new(Method::PATCH, path).held_for(TIMEOUT);
        self.client.transport().send(request.json(&patch)).await?;
        Ok(())
    }

    /// Confirms that this program's changes to the topics have taken effect on every broker.
    pub(super) async fn settle(&self, topics: &[TopicName]) -> Result<Settled, Failure> {
        let mut all = Settled::default();
        for some in topics.chunks(ITEMS_MAX) {
            let body = Settle {
                at: Some(self.changed_at.get()),
                topics: some.to_vec(),
            };
            let request = post("/mirror/settle").json(&body).probed();
            let settled: Settled = self.client.transport().json(request).await?;
            all.stamp = all.stamp.wrapping_add(settled.stamp);
        }
        Ok(all)
    }

    /// Stops the consumers first. Deliveries of delayed records that have begun can then finish, so
    /// that each such record is either in the log or pending.
    pub(super) async fn freeze(&self, topics: &[TopicName]) -> Result<Settled, Failure> {
        self.change_all(&for_each(topics, &Action::StopConsumers))
            .await?;
        self.settle(topics).await?;

        self.change_all(&for_each(topics, &Action::Freeze)).await?;
        self.settle(topics).await
    }

    pub(super) async fn read(
        &self,
        positions: Vec<Position>,
        bytes_max: usize,
        wait: Duration,
    ) -> Result<Vec<ItemResult<Page>>, Failure> {
        let export = Export {
            positions,
            bytes_max,
            wait_ms: u64::try_from(wait.as_millis()).unwrap_or(u64::MAX),
        };
        let (pages, was_retried) = self.export(&export).await?;
        let pages = pages.into_iter();
        Ok(pages
            .map(|(head, body)| page(head?, body, was_retried))
            .collect())
    }

    /// Reads one partition without waiting.
    pub(super) async fn page(
        &self,
        topic: &TopicName,
        partition: u32,
        from: Offset,
        bytes_max: usize,
    ) -> ItemResult<Page> {
        let position = Position {
            topic: topic.clone(),
            topic_id: None,
            partition,
            from,
        };
        only(self.read(vec![position], bytes_max, Duration::ZERO).await)
    }

    pub(super) async fn ends(
        &self,
        positions: Vec<Position>,
    ) -> Result<Vec<ItemResult<End>>, Failure> {
        let export = Export {
            positions,
            bytes_max: 0,
            wait_ms: 0,
        };
        let end = |head: Exported| End {
            offset: head.end,
            is_final: head.is_final,
        };
        let pages = self.export(&export).await?.0.into_iter();
        Ok(pages.map(|(head, _)| head.map(end)).collect())
    }

    /// Also returns whether the request was retried.
    async fn export(
        &self,
        export: &Export,
    ) -> Result<(Vec<(ItemResult<Exported>, Bytes)>, bool), Failure> {
        let request = post("/mirror/export").header(WITH_KEYS_HEADER, TRUE);
        let request = request.json(export).probed();
        let answer = self.client.transport().send(request).await?;
        let pages = unframe(answer.body.clone()).ok_or_else(malformed)?;
        Ok((one_each(pages, export.positions.len())?, answer.retries > 0))
    }

    /// Extends the logs of mirrors, and returns the committed end of each.
    pub(super) async fn import(
        &self,
        parts: Vec<(Import, Bytes)>,
    ) -> Result<Vec<ItemResult<Offset>>, Failure> {
        let count = parts.len();
        let body = Bytes::from(frame(&parts));
        drop(parts);

        let request = post("/mirror/import").body(FRAMED_MEDIA_TYPE, body);
        let imported: Imported = self.client.transport().json(request.probed()).await?;
        one_each(imported.ends, count)
    }

    /// Applies changes of offsets, queues and delayed records, in no particular order.
    pub(super) async fn apply(
        &self,
        changes: impl IntoIterator<Item = StateChange>,
    ) -> Result<(), Failure> {
        let mut sized = changes
            .into_iter()
            .map(|it| (serde_json::to_vec(&it).expect("plain data").len(), it))
            .peekable();
        while let Some((mut bytes, first)) = sized.next() {
            let mut changes = vec![first];
            while changes.len() < ITEMS_MAX
                && let Some((size, next)) = sized.next_if(|it| bytes + it.0 <= STATE_BYTES_MAX)
            {
                bytes += size;
                changes.push(next);
            }
            let request = post("/mirror/state").json(&StateChanges { changes });
            self.client.transport().send(request).await?;
        }
        Ok(())
    }

    pub(super) async fn groups(&self) -> Result<GroupState, Failure> {
        GroupState::read(&Outage::fatal(&self.client), self.changed_at.get().version).await
    }

    pub(super) async fn has_corrupt_data(&self) -> Result<bool, Failure> {
        let request = Request::get("/healthz/cluster").probed();
        let health: Value = self.client.transport().json(request).await?;
        let mut faults = health["faults"].as_array().into_iter().flatten();
        Ok(faults.any(|fault| fault["cause"] == Cause::CorruptData.name()))
    }

    /// Returns the grants and tenants without secrets, and whether authentication is on.
    pub(super) async fn access(&self) -> Result<(Access, bool), Failure> {
        let transport = self.client.transport();
        let get = |path: &'static str| Request::get(path).probed();
        let session: Value = transport.json(get("/session")).await?;
        let grants = transport.json(get("/admin/grants")).await?;
        let tenants: Vec<TenantDescription> = transport.json(get("/admin/tenants")).await?;

        let tenants = tenants.into_iter().map(|it| (it.name, it.tenant)).collect();
        Ok((Access { grants, tenants }, !session["subject"].is_null()))
    }

    pub(super) async fn export_access(&self) -> Result<Access, Failure> {
        Ok(Access::read(&self.client).await?)
    }

    pub(super) fn admin(&self) -> Admin {
        self.client.admin()
    }

    /// Returns whether the cluster confirms that it has no such topic.
    pub(super) async fn lacks_topic(&self, topic: &TopicName) -> Result<bool, Failure> {
        let request = Request::get(format!("/admin/topics/{}", segment(topic.as_str())));
        let missing = ProblemCode::TopicNotFound;
        Ok(self.refusal(request, missing).await? == Some(missing))
    }

    /// Returns whether [`Self::groups`] omits the reader's progress for lack of a permission. No
    /// route reports that, so this tries one that needs the same permission.
    pub(super) async fn hides(&self, reader: &Reader, topic: &str) -> Result<bool, Failure> {
        let (request, missing) = if let Reader::Group(group) = reader {
            let request = Request::get(format!("/groups/{}/jobs", segment(group.as_str())))
                .query("topic", topic)
                .query("limit", 1);
            (request, ProblemCode::GroupNotFound)
        } else if let Some(tenant) = tenant_of_reader(reader) {
            let request = Request::get(format!("/admin/tenants/{}", segment(tenant)));
            (request, ProblemCode::TenantNotFound)
        } else {
            return Ok(false);
        };
        Ok(self.refusal(request, missing).await? == Some(ProblemCode::Forbidden))
    }

    /// Returns the code if a request is forbidden, or its subject is `missing`. Any other error
    /// says nothing about the subject, and is a failure.
    async fn refusal(
        &self,
        request: Request,
        missing: ProblemCode,
    ) -> Result<Option<ProblemCode>, Failure> {
        let Err(error) = self.client.transport().send(request.probed()).await else {
            return Ok(None);
        };
        match error.problem_code() {
            Some(code) if code == missing || code == ProblemCode::Forbidden => Ok(Some(code)),
            _ => Err(error.into()),
        }
    }

    pub(super) async fn delayed(&self, cursor: DelayedCursor) -> Result<DelayedPage, Failure> {
        let version = self.changed_at.get().version;
        Ok(cursor.read(&self.client, version).await?)
    }

    pub(super) async fn count_delayed(&self, topic: &TopicName) -> Result<u64, Failure> {
        Ok(self.client.admin().count_delayed(topic.as_str()).await?)
    }
}

/// Returns the same change for each of the topics.
pub(super) fn for_each(topics: &[TopicName], action: &Action) -> Vec<ModeChange> {
    let change = |topic: &TopicName| ModeChange {
        topic: topic.clone(),
        action: action.clone(),
    };
    topics.iter().map(change).collect()
}

fn post(path: &'static str) -> Request {
    Request::new(Method::POST, path).held_for(TIMEOUT)
}

fn page(head: Exported, body: Bytes, was_retried: bool) -> ItemResult<Page> {
    Ok(Page {
        batches: Batch::all_from_link(body).map_err(|error| error.to_string())?,
        next: head.next,
        log_start: head.log_start,
        end: head.end,
        was_retried,
        term: head.term,
        began_ms: head.began_ms,
    })
}

fn one_each<T>(results: Vec<T>, count: usize) -> Result<Vec<T>, Failure> {
    if results.len() == count {
        return Ok(results);
    }
    Err(malformed())
}

fn malformed() -> Failure {
    Failure::local("the broker's response does not fit the request")
        .hint("use the `pubsub` version of the brokers")
}
