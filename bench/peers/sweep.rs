//! The sweep: publish-to-consume latency at rising fixed rates.

use super::figures::Outcome;
use super::load::{Load, Peers, Protocol, Work};
use super::plot::{Curve, Point};
use super::server::{Kind, System};
use super::table::{P50, P99, Table};

/// A system that delivers less than this share of the offered rate is saturated.
const DELIVERED_SHARE_MIN: f64 = 0.8;

/// Returns one load for each protocol, each with the peer that the key ratios use for it.
pub(crate) fn loads() -> Vec<Load> {
    let [http, kafka] = Load::new("sweep, 100 B", Work::Sweep, 100).in_both_protocols();
    vec![
        http.against(Peers::Only(Kind::Nats { sync: true })),
        kafka.against(Peers::Only(Kind::Kafka { sync: false })),
    ]
}

/// Returns whether a step of a sweep has saturated the system. Higher rates are then skipped,
/// because they would only measure the length of the run.
pub(crate) fn is_saturated(step: &Load, outcome: &Outcome) -> bool {
    matches!(step.work, Work::Latency(rate) if outcome.rate < DELIVERED_SHARE_MIN * f64::from(rate))
}

/// Returns a curve for each system and protocol that was measured.
pub(crate) fn curves(table: &Table, systems: &[System]) -> Vec<Curve> {
    let mut curves = Vec::new();
    for system in systems {
        for load in loads() {
            let point = |step: &Load| {
                let row = table.row(&step.name, 1, system.name)?;
                let Work::Latency(rate) = step.work else {
                    return None;
                };
                Some(Point {
                    rate,
                    p50: row.median(P50),
                    p99: row.median(P99),
                })
            };
            let protocol = match (system.kind, load.protocol(system.kind, 1)) {
                (Kind::Pubsub, Some(Protocol::Http)) => ", HTTP",
                (Kind::Pubsub, _) => ", Kafka protocol",
                (Kind::Nats { .. } | Kind::Kafka { .. }, _) => "",
            };
            curves.push(Curve {
                name: format!("{}{protocol}", system.name),
                points: load.steps().iter().filter_map(point).collect(),
            });
        }
    }
    curves.retain(|curve| !curve.points.is_empty());
    curves
}
