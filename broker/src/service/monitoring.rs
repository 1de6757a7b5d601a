//! Load and metrics of brokers.

pub(crate) mod console;
pub(crate) mod events;
mod gauges;

use crate::metrics::gauge;
use crate::net::expiry::Expiry;
use crate::service::Service;
use crate::service::context::Context;
use crate::service::error::ServiceResult;
use crate::service::read::fetch::session_pool::show_fetch_sessions;
use crate::service::read::tails::tail_usage;
use crate::service::router::Operation;
use gauges::{show_lags, show_state};
use prometheus_client::metrics::gauge::Gauge;
use pubsub_core::access::GRANTS_MAX;
use pubsub_core::control::Status;
use pubsub_core::feature::Feature;
use pubsub_core::group::{Listed, requests};
use pubsub_core::health::assessment::Assessment;
use pubsub_core::ids::{BrokerId, GroupId, TopicName};
use pubsub_core::limits::{DELAY_WAITING_MAX, METADATA_BYTES_MAX};
use pubsub_core::memory::{Priority, Share};
use pubsub_core::partition::Role;
use pubsub_core::peer::request;
use pubsub_core::pool::Pool;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::collections::BTreeMap;
use std::time::{Duration, SystemTime, UNIX_EPOCH};
use tokio::sync::watch;
use tokio::time::Instant;
use utoipa::ToSchema;

/// Maximum number of lagging groups that one broker reports, highest lag first.
const LAGS_SHOWN_MAX: usize = 50;

/// The maximum number of groups whose session expiry times `Monitor::leases` reports.
const GROUPS_SHOWN_MAX: usize = 64;

/// The timeout for querying groups during a monitoring request.
const GROUPS_WAIT: Duration = Duration::from_millis(500);

/// A broker's load. Compute rates from the difference between two responses.
#[derive(Debug, Default, Serialize, Deserialize, ToSchema)]
pub(crate) struct Load {
    /// Process uptime. A lower value than before means that the counters have been reset.
    uptime_ms: u64,
    /// Records that it has acknowledged as leader.
    records_published: u64,
    /// Records that it has read for consumers.
    records_read: u64,
    /// Size of its records file in bytes, including the write-ahead log.
    file_bytes: u64,
    /// Bytes that are free on its volume.
    free_bytes: u64,
    /// Free bytes below which it refuses publishes.
    free_bytes_min: u64,
    /// Lagging groups that it coordinates, highest lag first. Updated every ten seconds.
    lags: Vec<GroupLag>,
}

/// A group's lag in one topic.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub(crate) struct GroupLag {
    /// The group.
    group_id: String,
    /// The topic.
    topic: String,
    /// Records that the group has not processed. Null while a partition is unavailable.
    lag: Option<u64>,
}

/// Access to monitoring data. The data names every topic and group, so it is only for callers who
/// may monitor the cluster.
pub(crate) struct Monitor<'a>(&'a Service);

/// Checks that the caller may monitor the cluster, and returns a handle to the monitoring data.
///
/// # Errors
/// 401 or 403.
pub(crate) fn monitor<'a>(service: &'a Service, cx: &Context) -> ServiceResult<Monitor<'a>> {
    cx.may_monitor().map(|()| Monitor(service))
}

/// Returns the topic, partition and size in bytes of each local replica that the caller may
/// see.
///
/// # Errors
/// 503 while this broker has no metadata.
pub(crate) async fn replica_sizes(
    service: &Service,
    cx: &Context,
) -> ServiceResult<Vec<(TopicName, u32, u64)>> {
    let sizes = service.store.sizes();
    let image = service.image().await?;
    let listed: BTreeMap<_, _> = cx.listed_topics(&image, false).collect();
    let named = sizes
        .into_iter()
        .filter_map(|(at, bytes)| Some((listed.get(&at.topic)?.name.clone(), at.partition, bytes)));
    Ok(named.collect())
}

/// Returns the size of this broker's volume, and its free bytes.
pub(crate) fn volume_bytes(service: &Service) -> (u64, u64) {
    (service.store.volume_bytes(), service.store.free_bytes())
}

/// Sets the metrics of the pools that no task reports itself.
pub(crate) fn show_pools(service: &Service) {
    let pools = &service.metrics.pools;
    let requests = service.memory.large_request_bytes();
    pools.set(Pool::RequestMemory, requests, Share::Large.bytes());
    let responses = service.memory.response_bytes();
    pools.set(Pool::ResponseMemory, responses, Priority::Other.ceiling());
    let delayed = service.delayed.fullest();
    pools.set(Pool::DelayedPublishes, delayed, DELAY_WAITING_MAX);
    pools.set(Pool::SelectedTopics, service.selections.fullest(), 100);
    service.quotas.show_waiting_changes();
    show_fetch_sessions(service);

    if let Some(image) = service.broker.image() {
        pools.set(Pool::Metadata, image.bytes(), METADATA_BYTES_MAX);
        pools.set(Pool::Grants, image.grants.len(), GRANTS_MAX);
    }
}

/// Returns the gauge of the open streams of records.
pub(crate) fn stream_usage(service: &Service, limit: usize) -> Gauge {
    service.metrics.pools.usage_of(Pool::RecordStreams, limit)
}

impl Monitor<'_> {
    /// Returns the state of the control plane.
    pub(crate) fn status(&self) -> Status {
        self.0.broker.status()
    }

    /// Returns the faults of brokers and links that this broker sees.
    pub(crate) fn assessment(&self) -> Assessment {
        self.0.broker.inner.health.assessment.borrow().clone()
    }

    /// Returns the certificates that this broker serves or trusts.
    pub(crate) fn certificates(&self) -> Vec<Expiry> {
        self.0.broker.inner.certificates.current()
    }

    /// Returns the gossip state of each broker as a JSON object. It is informational only.
    pub(crate) fn gossip(&self) -> Vec<Value> {
        self.0.control.gossip.borrow().clone()
    }

    /// Returns gossip, replication and storage counters, for diagnostics.
    pub(crate) fn stats(&self) -> Value {
        let inner = &self.0.broker.inner;
        let views = inner.replicas.views();
        let led = views
            .values()
            .filter(|view| view.role == Role::Leader)
            .count();
        let metrics = &inner.metrics;
        serde_json::json!({
            "uptime_ms": u64::try_from(inner.started.elapsed().as_millis()).unwrap_or(u64::MAX),
            "gossip": { "known": inner.control.gossip.borrow().len() },
            "replication": {
                "replicas": views.len(),
                "leading": led,
                "metrics": {
                    "push_attempts": metrics.pushes.get(),
                    "push_success": metrics.pushes.get().saturating_sub(metrics.pushes_failed.get()),
                    "push_failed": metrics.pushes_failed.get(),
                    "bytes_pushed": metrics.bytes_pushed.get(),
                },
            },
            "storage": inner.store.stats(),
        })
    }

    /// Returns a watch that changes with each new cluster event.
    pub(crate) fn events_kept(&self) -> watch::Receiver<u64> {
        self.0.control.events.clone()
    }

    /// Returns a broker's load.
    ///
    /// # Errors
    /// 503 if it does not respond in time.
    pub(crate) async fn load_of(&self, id: BrokerId) -> ServiceResult<Load> {
        self.0.ask(id, request::Load).await
    }

    /// Returns the broker's metrics in the Prometheus text format.
    pub(crate) fn metrics_text(&self) -> String {
        let memory = &self.0.memory;
        show_lags(self.0);
        show_state(self.0);
        self.0.quotas.show_tenants();
        show_pools(self.0);
        let metrics = &self.0.metrics;
        let usage = tail_usage(self.0);
        metrics.stream_tails.set(gauge(usage.tails));
        metrics.stream_tail_bytes.set(gauge(usage.bytes));
        metrics.streams_at_tail.set(gauge(usage.subscribers));
        metrics
            .memory_request_bytes
            .set(gauge(memory.request_bytes()));
        metrics
            .memory_response_bytes
            .set(gauge(memory.response_bytes()));
        metrics.text()
    }

    /// Maps `topic|group` to the time at which the group's lease on the topic expires, in seconds
    /// since the Unix epoch. The lease is the longest remaining session among the members that are
    /// assigned partitions of the topic. Groups that cannot be described in time are omitted.
    pub(crate) async fn leases(&self) -> BTreeMap<String, f64> {
        let until = Instant::now() + GROUPS_WAIT;
        let mut leases = BTreeMap::new();
        let now = SystemTime::now()
            .duration_since(UNIX_EPOCH)
            .unwrap_or_default()
            .as_secs_f64();
        let Ok(Listed { groups, .. }) = self.0.broker.group(requests::list(), until).await else {
            return leases;
        };
        let Some(image) = self.0.broker.image() else {
            return leases;
        };
        let queries = groups
            .into_iter()
            .take(GROUPS_SHOWN_MAX)
            .map(async |group: GroupId| {
                let request = requests::describe(group.clone(), false);
                (group, self.0.broker.group(request, until).await)
            });
        for (group, outcome) in futures::future::join_all(queries).await {
            let Ok(description) = outcome else {
                continue;
            };
            for member in &description.members {
                let ends = now + Duration::from_millis(member.expires_in_ms).as_secs_f64();
                for entry in member
                    .assigned
                    .iter()
                    .filter_map(|(topic, _)| image.topics.get(topic))
                {
                    let lease: &mut f64 = leases
                        .entry(format!("{}|{group}", entry.name))
                        .or_insert(ends);
                    *lease = lease.max(ends);
                }
            }
        }
        leases
    }
}

impl Operation for request::Load {
    type Reply = Load;
    /// Short, because users watch the load interactively.
    const TIMEOUT: Duration = Duration::from_millis(700);

    async fn run(self, service: &Service) -> ServiceResult<Self::Reply> {
        let inner = &service.broker.inner;
        let store = inner.store.stats();
        let coordinated = inner.groups.coordinated();
        let lags = service.broker.lags();
        // Brokers before 0.6.0 cannot parse an unknown lag.
        let shows_unknown = service.all_support(Feature::Release0_6);
        let shown = lags.iter().filter(|lag| {
            let is_shown = if lag.complete {
                lag.records > 0
            } else {
                shows_unknown
            };
            is_shown && coordinated.contains(&lag.coordinated_in)
        });
        let lags = shown.take(LAGS_SHOWN_MAX).map(|lag| GroupLag {
            group_id: lag.group.to_string(),
            topic: lag.topic.to_string(),
            lag: lag.complete.then_some(lag.records),
        });
        Ok(Load {
            uptime_ms: u64::try_from(inner.started.elapsed().as_millis()).unwrap_or(u64::MAX),
            records_published: inner.metrics.records_published.get(),
            records_read: inner.metrics.records_read.get(),
            file_bytes: store.file_bytes + store.wal_bytes,
            free_bytes: store.free_bytes,
            free_bytes_min: store.free_bytes_min,
            lags: lags.collect(),
        })
    }
}
