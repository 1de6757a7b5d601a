//! Routes for monitoring: probes, counters and metrics.

use crate::http::admin::overview::Health;
use crate::http::serve::call::{accepts, header_text};
use crate::http::serve::{App, Call};
use crate::net::expiry::Expiry;
use crate::service::admin::describe::followers;
use crate::service::error::ServiceResult;
use crate::service::{mirror, monitoring};
use axum::Json;
use axum::extract::State;
use axum::response::{IntoResponse, Response};
use http::{HeaderValue, header};
use jiff::Timestamp;
use pubsub_core::control::Risks;
use pubsub_core::control::image::{Image, TopicEntry};
use pubsub_core::wire::metrics::negotiated;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::fmt::Write;
use std::sync::Arc;
use std::time::{SystemTime, UNIX_EPOCH};

/// Liveness probe: succeeds while the process is running.
#[utoipa::path(get, path = "/livez", tag = "operations", responses((status = 200, description = "It runs")))]
pub(crate) async fn livez() -> Json<Value> {
    Json(json!({ "status": "ok" }))
}

/// Readiness probe: succeeds if this broker is ready for requests.
#[utoipa::path(get, path = "/readyz", tag = "operations", responses((status = 200, description = "Ready"), (status = 503, description = "Not ready; the body gives the reason")))]
pub(crate) async fn readyz(State(app): State<App>) -> Response {
    match app.ready() {
        Ok(()) => Json(json!({ "status": "ok", "broker_id": app.id })).into_response(),
        Err(why) => crate::service::error::unavailable(why).into_response(),
    }
}

/// Returns cluster health. For probes, use `/livez` and `/readyz` instead.
#[utoipa::path(get, path = "/healthz/cluster", tag = "operations", responses((status = 200, description = "The \
    cluster's status (`ok`, `degraded` or `down`) and the reasons for it")))]
pub(crate) async fn cluster_health(
    State(app): State<App>,
    call: Call,
) -> ServiceResult<Json<Value>> {
    let monitor = monitoring::monitor(&app, &call.cx)?;
    let image = app.image().await?;
    let status = monitor.status();
    let health = Health::of(&image, &status, &monitor, usize::MAX);
    let unreplicated: Vec<_> = visible(&image)
        .filter(|topic| topic.config.replication_factor == 1)
        .map(|topic| topic.name.as_str())
        .collect();
    let mut body = json!({
        "status": health.status,
        "controller": status.controller,
        "brokers": image.brokers.len(),
        "brokers_down": health.brokers_down,
        "partitions_without_leader": health.partitions_without_leader.first,
        "partitions_below_min_isr": health.partitions_below_min_isr.first,
        "partitions_with_replicas_behind": health.partitions_with_replicas_behind.first,
        "partitions_without_disk_space": health.partitions_without_disk_space.first,
        "brokers_with_full_disk": health.brokers_with_full_disk,
        "brokers_without_vote": health.brokers_without_vote,
        "topics_with_one_replica": unreplicated,
        "faults": health.faults,
        "warnings": health.warnings,
    });

    let mirrors: BTreeMap<_, _> = mirror::copies(&image).collect();
    if !mirrors.is_empty() {
        body["mirrors"] = json!(mirrors);
    }
    Ok(Json(body))
}

/// Shows counters of election, gossip, replication and storage.
#[utoipa::path(get, path = "/stats", tag = "operations", responses((status = 200, description = "Counters since the process started")))]
pub(crate) async fn stats(State(app): State<App>, call: Call) -> ServiceResult<Json<Value>> {
    let monitor = monitoring::monitor(&app, &call.cx)?;
    let status = monitor.status();
    let image = app.current_image();
    let ids: Vec<_> = image
        .iter()
        .flat_map(|image| image.brokers.keys().copied())
        .collect();
    let mut metrics = serde_json::to_value(status.counters).expect("plain numbers");
    metrics["coordinator_changes"] = status.counters.controller_changes.into();
    metrics["last_election_duration_ms"] = status.counters.last_election_ms.into();
    let election = json!({
        "current_leader": status.controller,
        "is_leader": status.leading,
        "in_election": status.electing,
        "controller_epoch": status.epoch,
        "peers_count": ids.iter().filter(|id| **id != app.id).count(),
        "higher_ids": ids.iter().filter(|id| **id > app.id).collect::<Vec<_>>(),
        "metrics": metrics,
    });
    let streams =
        json!({ "records": app.record_streams.taken(), "events": app.event_streams.taken() });
    let mut body = json!({ "broker_id": app.id, "timestamp": unix_seconds(), "election": election, "streams": streams });
    for (name, value) in monitor.stats().as_object().into_iter().flatten() {
        body[name] = value.clone();
    }
    for (name, value) in gossip_view(&monitor.gossip()) {
        body["gossip"][name] = value;
    }
    if let Some(image) = image {
        let topics: BTreeMap<_, _> = visible(&image)
            .map(|entry| (entry.name.to_string(), placement(&app, entry)))
            .collect();
        body["replication"]["topics_count"] = topics.len().into();
        body["replication"]["topics"] = json!(topics);
    }
    Ok(Json(body))
}

/// Counts the gossip members in each state.
fn states(gossip: &[Value]) -> BTreeMap<&'static str, usize> {
    let mut states = BTreeMap::from([("alive", 0), ("suspect", 0), ("dead", 0)]);
    for member in gossip {
        let state = member
            .get("state")
            .or_else(|| member.get("status"))
            .and_then(Value::as_str);
        if let Some(count) = state.and_then(|state| states.get_mut(state)) {
            *count += 1;
        }
    }
    states
}

/// Returns the gossip members by id, and the number in each state.
fn gossip_view(gossip: &[Value]) -> BTreeMap<String, Value> {
    let id = |member: &Value| {
        member
            .get("broker_id")
            .or_else(|| member.get("id"))
            .map(Value::to_string)
    };
    let members: BTreeMap<_, _> = gossip
        .iter()
        .filter_map(|member| Some((id(member)?, member)))
        .collect();
    let counts = states(gossip)
        .into_iter()
        .map(|(state, count)| (state.to_owned(), count.into()));
    let all = [
        ("total_members".to_owned(), gossip.len().into()),
        ("members".to_owned(), json!(members)),
    ];
    all.into_iter().chain(counts).collect()
}

fn visible(image: &Image) -> impl Iterator<Item = &Arc<TopicEntry>> {
    image
        .topics
        .values()
        .filter(|entry| !entry.name.is_internal())
}

fn placement(app: &App, entry: &TopicEntry) -> Value {
    let Some(first) = entry.partitions.first() else {
        return Value::Null;
    };
    json!({
        "owner": first.leader,
        "is_owner": first.leader == Some(app.id),
        "followers": followers(first),
        "isr": first.isr,
        "isr_count": first.isr.len(),
        "replica_count": first.replicas.len(),
    })
}

fn unix_seconds() -> f64 {
    SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .unwrap_or_default()
        .as_secs_f64()
}

/// Returns metrics in the Prometheus text format, or as JSON on request.
#[utoipa::path(
    get, path = "/metrics", tag = "operations",
    params(("format" = Option<String>, Query, description = "Set to `json` to get the metrics as JSON; this \
        has the same effect as `Accept: application/json`")),
    responses((status = 200, description = "This broker's metrics, including consumer group assignments, the \
        partitions that it leads, the state of each broker, and counters",
        content((String = "text/plain"), (serde_json::Value = "application/json"))))
)]
pub(crate) async fn metrics(State(app): State<App>, call: Call) -> ServiceResult<Response> {
    let mut query = call.query();
    let formats = [("json", true), ("prometheus", false), ("text", false)];
    let json = query.choice("format", &formats, "use json or prometheus");
    query.finish()?;
    let monitor = monitoring::monitor(&app, &call.cx)?;
    let leases = monitor.leases().await;
    let led = led(&app);
    if json.unwrap_or_else(|| accepts(&call.headers, "application/json")) {
        let owned: Vec<_> = led.keys().collect();
        let body = json!({ "broker_id": app.id, "leases": leases, "owned_topics": owned, "gossip": monitor.gossip() });
        return Ok(Json(body).into_response());
    }
    let mut out = monitor.metrics_text();
    if let Some(end) = out.rfind("# EOF") {
        out.truncate(end);
    }
    write_view(&mut out, &leases, &led, &monitor.gossip());
    write_risks(&mut out, &monitor.status().risks);
    write_certificates(&mut out, &monitor.certificates());
    app.requests.write(&mut out);
    let (media, out) = negotiated(out, header_text(&call.headers, header::ACCEPT));
    Ok((
        [(header::CONTENT_TYPE, HeaderValue::from_static(media))],
        out,
    )
        .into_response())
}

/// Returns how many partitions of each topic this broker leads.
fn led(app: &App) -> BTreeMap<String, usize> {
    let mut led = BTreeMap::new();
    for entry in app.current_image().iter().flat_map(|image| visible(image)) {
        let count = entry
            .partitions
            .iter()
            .filter(|partition| partition.leader == Some(app.id))
            .count();
        if count > 0 {
            led.insert(entry.name.to_string(), count);
        }
    }
    led
}

fn write_view(
    out: &mut String,
    leases: &BTreeMap<String, f64>,
    led: &BTreeMap<String, usize>,
    gossip: &[Value],
) {
    let led = led
        .iter()
        .map(|(topic, count)| (format!("{{topic=\"{topic}\"}}"), *count));
    write_gauge(
        out,
        "pubsub_partitions_led",
        "Partitions of a topic that this broker leads",
        led,
    );
    let help = "Topics assigned to members of consumer groups";
    write_gauge(
        out,
        "pubsub_group_leases",
        help,
        [(String::new(), leases.len())],
    );
    let states = states(gossip)
        .into_iter()
        .map(|(state, count)| (format!("{{state=\"{state}\"}}"), count));
    write_gauge(
        out,
        "pubsub_gossip_members",
        "Brokers by state, according to gossip",
        states,
    );
}

fn write_risks(out: &mut String, risks: &Risks) {
    let help = "Brokers that cannot vote because they are new or their volume changed";
    write_gauge(
        out,
        "pubsub_brokers_without_vote",
        help,
        [(String::new(), risks.without_vote.len())],
    );
    let sharing = risks.shared_nodes.values().map(Vec::len).sum();
    let help = "Voters (brokers that elect the controller) that share a node with another voter";
    write_gauge(
        out,
        "pubsub_voters_sharing_node",
        help,
        [(String::new(), sharing)],
    );
}

fn write_certificates(out: &mut String, certificates: &[Expiry]) {
    let label = |expiry: &Expiry| format!("{{certificate=\"{}\"}}", expiry.name);
    let ends = certificates.iter().map(|expiry| {
        let seconds = usize::try_from(expiry.unix_seconds()).unwrap_or_default();
        (label(expiry), seconds)
    });
    let help = "When a certificate that this broker serves or trusts expires";
    write_gauge(
        out,
        "pubsub_certificate_expiry_timestamp_seconds",
        help,
        ends,
    );

    let now = Timestamp::now();
    let expiring = certificates
        .iter()
        .map(|expiry| (label(expiry), usize::from(expiry.warning(now).is_some())));
    let help = "1 if a certificate expires soon or is not valid";
    write_gauge(out, "pubsub_certificate_expiring", help, expiring);
}

/// Writes a gauge. Each item of `series` is a label set, including its braces, and a value.
fn write_gauge(
    out: &mut String,
    name: &str,
    help: &str,
    series: impl IntoIterator<Item = (String, usize)>,
) {
    writeln!(out, "# HELP {name} {help}.\n# TYPE {name} gauge")
        .expect("writing to memory can't fail");
    for (labels, value) in series {
        writeln!(out, "{name}{labels} {value}").expect("writing to memory can't fail");
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn the_view_names_topics_led_and_counts_members() {
        let mut out = String::new();
        let gossip = [
            json!({"status": "alive"}),
            json!({"state": "dead"}),
            json!({}),
        ];
        write_view(
            &mut out,
            &BTreeMap::from([("a|g".into(), 1.0)]),
            &BTreeMap::from([("a".into(), 2)]),
            &gossip,
        );
        assert!(out.contains("pubsub_partitions_led{topic=\"a\"} 2\n"));
        assert!(out.contains("pubsub_group_leases 1\n"));
        assert!(out.contains("pubsub_gossip_members{state=\"dead\"} 1\n"));
    }
}
