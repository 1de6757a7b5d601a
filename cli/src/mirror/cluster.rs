//! The mirroring API of a Pubsub cluster, which can be the source or the target.
//!
//! Requests that are harmless when they arrive late are [probed](Request::probed), so that they
//! leave a hung broker early. Changes of modes and of state are not: a broker that only paused
//! would apply an abandoned change after newer ones.

use super::content::{End, GroupState, Page, SourceTopic, SourceTopics, only};
use crate::connection::Connection;
use crate::exit::Failure;
use bytes::Bytes;
use futures::{StreamExt, TryStreamExt};
use pubsub_client::Client;
use pubsub_client::admin::Admin;
use pubsub_client::brokers::parse_list;
use pubsub_client::credentials::Credentials;
use pubsub_client::transport::{Request, TransportConfig, segment};
use pubsub_core::access::GrantSpecs;
use pubsub_core::backup::{DelayedPage, ProgressPage, WITH_DISCARDED_HEADER, WITH_PARTS_HEADER};
use pubsub_core::health::assessment::Cause;
use pubsub_core::ids::{At, GroupId, Offset, Reader, TopicName};
use pubsub_core::mirror::wire::{
    Action, Export, Exported, FRAMED_MEDIA_TYPE, ITEMS_MAX, Import, Imported, ItemResult, Listing,
    METADATA_VERSION_HEADER, ModeChange, ModeChanges, ModesChanged, Position, Settle, Settled,
    StateChange, StateChanges, frame, unframe,
};
use pubsub_core::record::Batch;
use pubsub_core::tenancy::tenant_of_reader;
use pubsub_core::wire::admin::{GroupList, GroupStatus, TopicPatch};
use pubsub_core::wire::error::ProblemCode;
use pubsub_core::wire::tenants::{Tenant, TenantDescription};
use pubsub_core::wire::work::WorkSettings;
use reqwest::Method;
use reqwest::header::HeaderValue;
use serde_json::Value;
use std::cell::Cell;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::Instant;

/// How long a request is retried at other brokers. The worker then starts over.
const RETRY_DEADLINE: Duration = Duration::from_secs(10);

/// The timeout of one attempt. It exceeds the time that a broker waits for a leader.
const TIMEOUT: Duration = Duration::from_secs(20);

/// The timeout for a page of state, for which a broker may replay a log.
const STATE_TIMEOUT: Duration = Duration::from_secs(30);

/// The number of groups that are described concurrently.
const GROUPS_AT_ONCE: usize = 16;

/// Changes of state share a request up to this many bytes.
const STATE_BYTES_MAX: usize = 1 << 20;

/// A cluster whose metadata stays older than this program's changes for this long has lost them.
const REBUILT_AFTER: Duration = Duration::from_secs(10);

/// Who may use a cluster.
#[derive(Default, PartialEq)]
pub(super) struct Access {
    /// Whether authentication is on.
    pub(super) is_enforced: bool,
    pub(super) grants: GrantSpecs,
    pub(super) tenants: BTreeMap<String, Tenant>,
}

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
        let request = Request::get("/admin/mirrors").query_opt("all", all.then_some(true));
        let listing: Listing = self.client.transport().json(request.probed()).await?;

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
        let request = post("/mirror/export").json(export).probed();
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
    pub(super) async fn apply(&self, changes: Vec<StateChange>) -> Result<(), Failure> {
        let mut requests: Vec<Vec<StateChange>> = Vec::new();
        let mut bytes = 0;
        for change in changes {
            let size = serde_json::to_vec(&change).expect("plain data").len();
            match requests.last_mut() {
                Some(last) if last.len() < ITEMS_MAX && bytes + size <= STATE_BYTES_MAX => {
                    bytes += size;
                    last.push(change);
                }
                _ => {
                    bytes = size;
                    requests.push(vec![change]);
                }
            }
        }

        for changes in requests {
            let request = post("/mirror/state").json(&StateChanges { changes });
            self.client.transport().send(request).await?;
        }
        Ok(())
    }

    pub(super) async fn groups(&self) -> Result<GroupState, Failure> {
        let mut state = GroupState::default();

        let mut next = Some(0);
        while let Some(cursor) = next {
            let request = self
                .state_page("/export/progress", cursor)
                .header(WITH_DISCARDED_HEADER, HeaderValue::from_static("true"))
                .header(WITH_PARTS_HEADER, HeaderValue::from_static("true"));
            let page: ProgressPage = self.client.transport().json(request).await?;
            state.progress.extend(page.progress);
            next = page.next;
        }

        let request = Request::get("/groups").probed();
        let listed: GroupList = self.client.transport().json(request).await?;
        let mut described = futures::stream::iter(listed.groups)
            .map(|group| self.describe(group.group_id))
            .buffered(GROUPS_AT_ONCE);
        while let Some(found) = described.try_next().await? {
            if let Some(group) = found {
                add_settings(&mut state, group)?;
            }
        }
        Ok(state)
    }

    /// Returns `None` if the group was deleted after it was listed.
    async fn describe(&self, group: String) -> Result<Option<GroupStatus>, Failure> {
        let request = Request::get(format!("/groups/{}", segment(&group))).probed();
        match self.client.transport().json::<GroupStatus>(request).await {
            Ok(status) => Ok(Some(status)),
            Err(error) if error.problem_code() == Some(ProblemCode::GroupNotFound) => Ok(None),
            Err(error) => Err(error.into()),
        }
    }

    pub(super) async fn has_corrupt_data(&self) -> Result<bool, Failure> {
        let request = Request::get("/healthz/cluster").probed();
        let health: Value = self.client.transport().json(request).await?;
        let mut faults = health["faults"].as_array().into_iter().flatten();
        Ok(faults.any(|fault| fault["cause"] == Cause::CorruptData.name()))
    }

    pub(super) async fn access(&self) -> Result<Access, Failure> {
        let transport = self.client.transport();
        let get = |path: &'static str| Request::get(path).probed();
        let session: Value = transport.json(get("/session")).await?;
        let grants = transport.json(get("/admin/grants")).await?;
        let tenants: Vec<TenantDescription> = transport.json(get("/admin/tenants")).await?;

        let entry = |it: TenantDescription| (it.name, it.tenant);
        Ok(Access {
            is_enforced: !session["subject"].is_null(),
            grants,
            tenants: tenants.into_iter().map(entry).collect(),
        })
    }

    /// Like [`Self::access`], with the verifiers of SCRAM users.
    pub(super) async fn export_access(&self) -> Result<Access, Failure> {
        let mut access = self.access().await?;
        access.grants = self.admin().export_grants().await?;
        Ok(access)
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

    pub(super) async fn delayed(&self, cursor: u64) -> Result<DelayedPage, Failure> {
        let request = self.state_page("/export/delayed", cursor);
        Ok(self.client.transport().json(request).await?)
    }

    pub(super) async fn count_delayed(&self, topic: &TopicName) -> Result<u64, Failure> {
        Ok(self.client.admin().count_delayed(topic.as_str()).await?)
    }

    /// Returns a request that only a broker with this program's changes serves.
    fn state_page(&self, path: &'static str, cursor: u64) -> Request {
        let version = HeaderValue::from(self.changed_at.get().version);
        Request::get(path)
            .header(METADATA_VERSION_HEADER, version)
            .query("cursor", cursor)
            .patience(STATE_TIMEOUT)
            .probed()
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
        batches: Batch::decode_all(body).map_err(|error| error.to_string())?,
        next: head.next,
        log_start: head.log_start,
        end: head.end,
        was_retried,
        term: head.term,
        began_ms: head.began_ms,
    })
}

fn add_settings(state: &mut GroupState, group: GroupStatus) -> Result<(), Failure> {
    let name = GroupId::try_from(group.group_id.as_str())
        .map_err(|error| Failure::local(error.to_string()))?;

    for selector in &group.selectors {
        let defaults = selector.settings().map_err(|error| {
            Failure::local(format!(
                "group {name} has settings that this program can't copy: {error}"
            ))
        })?;
        state.selectors.push((name.clone(), defaults));
    }

    for mut queue in group.work {
        let principal = queue.dead_letter_principal.take();
        let mut settings = WorkSettings::from(queue);
        settings.dead_letter_principal = principal;
        state.queues.push((name.clone(), settings));
    }
    Ok(())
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
