//! Metrics of partial broker failures.

use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;
use pubsub_core::health::assessment::Assessment;
use pubsub_core::ids::BrokerId;
use std::sync::atomic::AtomicU64;

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct FaultLabel {
    broker: u32,
    cause: &'static str,
    /// For a faulty link between two brokers, the broker at the other end. Empty for other faults.
    peer: String,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct BrokerLabel {
    broker: u32,
}

#[derive(Default)]
pub(crate) struct HealthMetrics {
    faults: Family<FaultLabel, Gauge>,
    losses: Family<BrokerLabel, Counter>,
    pub(crate) sync_seconds: Gauge<f64, AtomicU64>,
}

impl HealthMetrics {
    pub(super) fn register(&self, to: &mut Registry) {
        let help = "1 for each fault of a broker or link that this broker sees";
        to.register("pubsub_broker_fault", help, self.faults.clone());
        let help =
            "Replicas that restarted without committed records, by the broker that lost them";
        to.register("pubsub_replica_losses", help, self.losses.clone());
        let help = "How long the latest probing write and sync of this broker's volume took";
        to.register("pubsub_disk_sync_seconds", help, self.sync_seconds.clone());
    }

    pub(crate) fn show(&self, assessment: &Assessment) {
        self.faults.clear();
        for fault in &assessment.faults {
            let peer = fault
                .cause
                .peer()
                .map(|peer| peer.to_string())
                .unwrap_or_default();
            self.faults
                .get_or_create(&FaultLabel {
                    broker: fault.broker.0,
                    cause: fault.cause.name(),
                    peer,
                })
                .set(1);
        }
    }

    pub(crate) fn count_loss(&self, broker: BrokerId) {
        self.losses
            .get_or_create(&BrokerLabel { broker: broker.0 })
            .inc();
    }
}
