//! The console's overview: cluster health and each broker's load. Any broker can serve it, and the
//! size of the response is bounded regardless of the number of topics.

use crate::http::admin::broker_in_path;
use crate::http::serve::{App, Call, Segments};
use crate::service::admin::describe::describe_brokers;
use crate::service::error::{ServiceResult, refusal, unavailable};
use crate::service::monitoring::{Load, Monitor};
use crate::service::{mirror, monitoring};
use axum::Json;
use axum::extract::State;
use futures::future::join_all;
use jiff::Timestamp;
use pubsub_core::control::image::Image;
use pubsub_core::control::{Refusal, Status};
use pubsub_core::health::assessment::{Cause, Fault};
use pubsub_core::ids::BrokerId;
use pubsub_core::limits::GROUPS_TOPIC;
use pubsub_core::pool::Pool;
use pubsub_core::wire::admin::BrokerDescription;
use pubsub_core::wire::error::Problem;
use serde::Serialize;
use std::collections::BTreeMap;
use utoipa::ToSchema;

/// The maximum number of partitions that the overview lists by name for each kind of problem, such
/// as having no leader. Any further partitions are only counted.
const NAMED_MAX: usize = 20;

/// Response to `GET /admin/overview`.
#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct Overview {
    /// The responding broker.
    #[schema(value_type = u32)]
    broker_id: BrokerId,
    /// The controller, if this broker has heard from it recently.
    #[schema(value_type = Option<u32>)]
    controller: Option<BrokerId>,
    /// Highest controller epoch that this broker has seen.
    controller_epoch: u64,
    /// Whether this broker is taking part in an election.
    electing: bool,
    /// Number of topics, excluding internal ones.
    topics: usize,
    /// Cluster health.
    health: Health,
    /// Sorted by id.
    brokers: Vec<BrokerOverview>,
}

/// One broker of an overview.
#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct BrokerOverview {
    /// As in `/admin/brokers`.
    #[serde(flatten)]
    broker: BrokerDescription,
    /// Its state according to the responding broker's gossip: `alive`, `suspect` or `dead`.
    gossip: Option<String>,
    /// Its load; `null` if it did not respond in time.
    load: Option<Load>,
}

/// Health status, with the affected brokers and partitions.
#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct Health {
    /// `ok`, `degraded` or `down`.
    pub(crate) status: &'static str,
    /// Brokers that are down.
    #[schema(value_type = Vec<u32>)]
    pub(crate) brokers_down: Vec<BrokerId>,
    /// Partitions that accept no writes and serve no new records.
    pub(crate) partitions_without_leader: Troubled,
    /// Partitions that accept no writes because fewer than `min_isr` in-sync replicas are alive.
    pub(crate) partitions_below_min_isr: Troubled,
    /// Partitions with a replica that is out of sync.
    pub(crate) partitions_with_replicas_behind: Troubled,
    /// Partitions that accept no records because their leader, or too many in-sync replicas, have a full disk.
    pub(crate) partitions_without_disk_space: Troubled,
    /// Brokers that are below their free-space threshold.
    #[schema(value_type = Vec<u32>)]
    pub(crate) brokers_with_full_disk: Vec<BrokerId>,
    /// Brokers that should vote in controller elections but cannot, because they are new or their volume was replaced or rolled back.
    #[schema(value_type = Vec<u32>)]
    pub(crate) brokers_without_vote: Vec<BrokerId>,
    /// What is wrong with single brokers and links.
    pub(crate) faults: Vec<BrokerFault>,
    /// A sentence for each fault, nearly full pool, lost vote, broker that partitions wait for, and node that runs several
    /// voting brokers, and for too few voters, expiring certificates and the files of corrupt volumes. The last four do not affect `status`.
    pub(crate) warnings: Vec<String>,
}

/// A fault of a broker, or of the link between two.
#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct BrokerFault {
    /// The broker; for a link, the end with the lower id.
    #[schema(value_type = u32)]
    broker: BrokerId,
    /// `disk_stalled`, `disk_slow`, `disk_failing`, `disk_full`, `corrupt_data`, `cpu_starved`, `network_slow`, `connection_limit`, `unreachable` or `link_down`.
    cause: &'static str,
    /// For `link_down`, the other end.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<u32>)]
    peer: Option<BrokerId>,
}

impl From<&Fault> for BrokerFault {
    fn from(fault: &Fault) -> Self {
        Self {
            broker: fault.broker,
            cause: fault.cause.name(),
            peer: fault.cause.peer(),
        }
    }
}

/// Partitions that have one kind of problem.
#[derive(Debug, Default, Serialize, ToSchema)]
pub(crate) struct Troubled {
    /// Number of affected partitions.
    count: usize,
    /// The first few, as `topic/partition`.
    pub(crate) first: Vec<String>,
}

impl Health {
    /// Computes the cluster's health by checking every partition. For each kind of problem, at most
    /// `named_max` partitions are listed by name.
    pub(crate) fn of(
        image: &Image,
        seen: &Status,
        monitor: &Monitor<'_>,
        named_max: usize,
    ) -> Self {
        let assessment = monitor.assessment();
        let risks = &seen.risks;
        let [mut offline, mut below, mut behind, mut full]: [Troubled; 4] = Default::default();
        for (at, topic, partition) in image.partitions() {
            // Count only the ISR members that are up. An ISR never shrinks below its minimum size,
            // so it may contain a broker that is down, and writes then wait for that broker.
            let in_sync = partition
                .isr
                .iter()
                .filter(|id| image.is_alive(**id) && !assessment.is_stalled(**id))
                .count();
            let floor = usize::try_from(partition.floor(&topic.config)).unwrap_or(usize::MAX);
            let is_full =
                |id: &BrokerId| risks.disk_full.contains(id) && topic.name.as_str() != GROUPS_TOPIC;
            let writable = partition
                .isr
                .iter()
                .filter(|id| image.is_alive(**id) && !is_full(id))
                .count();
            let kind = if partition.leader.is_none() {
                &mut offline
            } else if in_sync < floor {
                &mut below
            } else if writable < floor || partition.leader.as_ref().is_some_and(is_full) {
                &mut full
            } else if in_sync < partition.replicas.len() {
                &mut behind
            } else {
                continue;
            };
            kind.count += 1;
            if kind.first.len() < named_max {
                kind.first.push(format!("{}/{}", topic.name, at.partition));
            }
        }
        let down: Vec<_> = image.missed().collect();
        let fine =
            seen.controller.is_some() && offline.count == 0 && below.count == 0 && full.count == 0;
        // The cluster metadata is more recent than the health assessment. Ignore an `Unreachable`
        // fault if the metadata shows that the broker is up again.
        let is_current =
            |fault: &&Fault| fault.cause != Cause::Unreachable || down.contains(&fault.broker);
        let faults: Vec<_> = assessment
            .faults
            .iter()
            .filter(is_current)
            .take(named_max)
            .collect();
        let warnings = faults
            .iter()
            .filter(|fault| fault.needs_warning())
            .map(ToString::to_string);
        let now = Timestamp::now();
        let certificates = monitor.certificates();
        let warnings = warnings
            .chain(awaited_brokers(image))
            .chain(assessment.quarantined_bytes.iter().map(quarantine_warning))
            .chain(assessment.full_pools.iter().map(pool_warning))
            .chain(mirror_warnings(image).take(named_max))
            .chain(risks.warnings())
            .chain(certificates.iter().filter_map(|expiry| expiry.warning(now)))
            .collect();
        let safe = risks.without_vote.is_empty() && risks.disk_full.is_empty() && faults.is_empty();
        let has_room = Pool::CRITICAL.iter().all(|pool| {
            let percent = assessment.full_pools.get(pool.name());
            percent.is_none_or(|percent| *percent < 100)
        });
        let status = match (
            fine,
            safe && has_room && down.is_empty() && behind.count == 0,
        ) {
            (true, true) => "ok",
            (true, false) => "degraded",
            (false, _) => "down",
        };
        Self {
            status,
            brokers_down: down,
            partitions_without_leader: offline,
            partitions_below_min_isr: below,
            partitions_with_replicas_behind: behind,
            partitions_without_disk_space: full,
            brokers_with_full_disk: risks.disk_full.iter().copied().collect(),
            brokers_without_vote: risks.without_vote.iter().copied().collect(),
            faults: faults.into_iter().map(BrokerFault::from).collect(),
            warnings,
        }
    }
}

fn quarantine_warning((id, bytes): (&BrokerId, &u64)) -> String {
    format!(
        "broker {id} keeps {} MiB of a corrupt volume in corrupt-TIME/; check its disk, and run \
         `pubsub cluster discard {id} --files`",
        bytes.div_ceil(1 << 20)
    )
}

fn pool_warning((pool, percent): (&String, &u64)) -> String {
    if pool == Pool::SelectedTopics.name() {
        return format!(
            "a selector matches {percent} % of what its reader can have, and above 100 % \
             the newest are not read; the brokers' logs name it, and docs/reference/selectors.md has the limits"
        );
    }
    format!(
        "the shared pool {pool} is at {percent} % of its limit; docs/reference/limits.md says \
         what it refuses, and how to free it"
    )
}

fn mirror_warnings(image: &Image) -> impl Iterator<Item = String> {
    mirror::copies(image).filter_map(|(topic, copy)| copy.warning(topic))
}

/// Returns a warning for each broker that is down and that leaderless partitions are waiting for. A
/// partition waits if its other in-sync replicas have all restarted. Those replicas cannot lead
/// until they have compared their logs with that broker's log.
fn awaited_brokers(image: &Image) -> impl Iterator<Item = String> {
    let mut awaited = BTreeMap::<BrokerId, usize>::new();
    for (_, _, entry) in image.partitions() {
        if entry.leader.is_none() && image.count_alive(&entry.isr) > 0 {
            entry
                .isr
                .iter()
                .filter(|id| !image.is_alive(**id))
                .for_each(|id| *awaited.entry(*id).or_default() += 1);
        }
    }
    awaited.into_iter().map(|(id, count)| {
        format!(
            "{count} partition(s) wait for broker {id}, because their other in-sync replicas have restarted and cannot \
             verify their logs alone; start broker {id}, with an empty volume if its own is lost"
        )
    })
}

/// Returns cluster health and each broker's load, in a response of bounded size.
#[utoipa::path(get, path = "/admin/overview", tag = "admin", responses((status = 200, description = "Cluster \
    health as seen by this broker, and the load that each broker reports", body = Overview)))]
pub(crate) async fn overview(State(app): State<App>, call: Call) -> ServiceResult<Json<Overview>> {
    let monitor = monitoring::monitor(&app, &call.cx)?;
    let image = app.image().await?;
    let status = monitor.status();
    let gossip = monitor.gossip();
    let brokers = describe_brokers(&image, status.controller)
        .into_iter()
        .map(async |broker| {
            let id = broker.broker_id;
            let said = gossip.iter().find(|member| member["broker_id"] == id.0);
            let gossip = said
                .and_then(|member| member["status"].as_str())
                .map(str::to_owned);
            // Request the load only from live brokers. Waiting for a broker that is known to be
            // down would delay the whole response.
            let load = if image.is_alive(id) {
                monitor.load_of(id).await.ok()
            } else {
                None
            };
            BrokerOverview {
                broker,
                gossip,
                load,
            }
        });
    Ok(Json(Overview {
        broker_id: app.id,
        controller: status.controller,
        controller_epoch: status.epoch.0,
        electing: status.electing,
        topics: image
            .topics
            .values()
            .filter(|topic| !topic.name.is_internal())
            .count(),
        health: Health::of(&image, &status, &monitor, NAMED_MAX),
        brokers: join_all(brokers).await,
    }))
}

/// Returns a broker's load: record counts since it started, and disk usage.
#[utoipa::path(
    get, path = "/admin/brokers/{broker}/load", tag = "admin",
    responses(
        (status = 200, description = "The load, as reported by the requested broker", body = Load),
        (status = 400, description = "UNKNOWN_BROKER", body = Problem),
        (status = 503, description = "UNAVAILABLE: the requested broker does not respond", body = Problem),
    )
)]
pub(crate) async fn load(
    State(app): State<App>,
    Segments(broker): Segments<String>,
    call: Call,
) -> ServiceResult<Json<Load>> {
    let monitor = monitoring::monitor(&app, &call.cx)?;
    let id = broker_in_path(&broker)?;
    if !app.image().await?.brokers.contains_key(&id) {
        return Err(refusal(&Refusal::BrokerNotFound { broker: id }));
    }
    if call.cx.is_forwarded() && id != app.id {
        return Err(unavailable(format!(
            "the request was forwarded to broker {id}, but a different broker now answers at that address; \
             try again"
        )));
    }
    monitor.load_of(id).await.map(Json)
}
