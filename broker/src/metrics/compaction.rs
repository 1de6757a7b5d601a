//! The metric of what keeps compaction from removing tombstones and transaction markers.

use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;
use pubsub_core::compaction::agreement::Hold;
use pubsub_core::ids::BrokerId;

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct HoldLabel {
    broker: u32,
    cause: &'static str,
}

#[derive(Default)]
pub(crate) struct CompactionMetrics {
    holds: Family<HoldLabel, Gauge>,
}

impl CompactionMetrics {
    pub(super) fn register(&self, to: &mut Registry) {
        let help = "Replicas that keep tombstones or transaction markers, by the broker that they wait for";
        to.register("pubsub_compaction_held_replicas", help, self.holds.clone());
    }

    pub(crate) fn show(&self, holds: Vec<(BrokerId, Hold)>) {
        self.holds.clear();
        for (broker, hold) in holds {
            let label = HoldLabel {
                broker: broker.0,
                cause: hold.name(),
            };
            self.holds.get_or_create(&label).inc();
        }
    }
}
