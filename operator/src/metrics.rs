//! Counters and gauges of the operator.

use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::metrics::histogram::Histogram;
use prometheus_client::registry::Registry;

/// The metric label for the outcome of a reconciliation.
#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
pub struct OutcomeLabel {
    /// The name of the outcome, such as `settled`, `pending` or `rejected`.
    pub outcome: &'static str,
}

/// The label for the component that caused an error.
#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
pub struct SourceLabel {
    /// `brokers` or `api_server`.
    pub source: &'static str,
}

/// The label for the status of the `Ready` condition.
#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
pub struct ReadyLabel {
    /// `True`, `False` or `Unknown`.
    pub ready: &'static str,
}

/// The label for why a Topic's finalizer was removed although its topic may still exist.
#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
pub struct CauseLabel {
    /// `cluster_gone`, `deadline` or `definition_deleted`.
    pub cause: &'static str,
}

/// The operator's metrics.
pub struct Metrics {
    registry: Registry,
    /// The number of reconciliations, by outcome.
    pub reconciles: Family<OutcomeLabel, Counter>,
    /// The number of reconciliations that could not be finished, by the component that failed.
    pub errors: Family<SourceLabel, Counter>,
    /// The number of objects that are due for reconciliation and are waiting in the queue.
    pub queue_depth: Gauge,
    /// The time from first seeing a spec until its object was ready.
    pub ready_seconds: Histogram,
    /// The number of Topic objects, by the status of their `Ready` condition.
    pub topics: Family<ReadyLabel, Gauge>,
    /// The number of topics on the brokers that no Topic object owns.
    pub unmanaged: Gauge,
    /// Topics that were changed outside the operator and then corrected.
    pub drifts: Counter,
    /// The number of deleted Topic objects whose finalizer was removed although their topic may
    /// still exist.
    pub released: Family<CauseLabel, Counter>,
    /// Whether this operator holds the Kubernetes Lease for leader election, and is therefore
    /// active.
    pub leading: Gauge,
    /// The number of brokers whose event feed the operator is connected to.
    pub feeds_heard: Gauge,
    /// The number of times that the operator has written a Topic's status.
    pub status_writes: Counter,
    /// The wanted number of managed brokers.
    pub brokers_wanted: Gauge,
    /// The replica count of the managed StatefulSet.
    pub brokers_current: Gauge,
    /// Whether scaling or volume expansion needs manual intervention.
    pub scaling_blocked: Gauge,
    /// Whether the operator's last attempt to send the service accounts and their token signing
    /// keys to the brokers failed.
    pub account_keys_failing: Gauge,
    /// Watched namespaces whose objects can't be listed.
    pub namespaces_refused: Gauge,
}

impl Default for Metrics {
    fn default() -> Self {
        let seconds = [0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0, 30.0, 60.0, 300.0];
        let mut metrics = Self {
            registry: Registry::with_prefix("pubsub_operator"),
            reconciles: Family::default(),
            errors: Family::default(),
            queue_depth: Gauge::default(),
            ready_seconds: Histogram::new(seconds),
            topics: Family::default(),
            unmanaged: Gauge::default(),
            drifts: Counter::default(),
            released: Family::default(),
            leading: Gauge::default(),
            feeds_heard: Gauge::default(),
            status_writes: Counter::default(),
            brokers_wanted: Gauge::default(),
            brokers_current: Gauge::default(),
            scaling_blocked: Gauge::default(),
            account_keys_failing: Gauge::default(),
            namespaces_refused: Gauge::default(),
        };
        metrics.register();
        metrics
    }
}

impl Metrics {
    fn register(&mut self) {
        let registry = &mut self.registry;
        registry.register(
            "brokers_wanted",
            "The wanted number of managed brokers",
            self.brokers_wanted.clone(),
        );
        let help = "The replica count of the managed StatefulSet";
        registry.register("brokers_current", help, self.brokers_current.clone());
        let help = "Whether the wanted number of brokers or size of volumes cannot be reached";
        registry.register("scaling_blocked", help, self.scaling_blocked.clone());
        let help = "Whether brokers may lack Kubernetes' signing keys or accept tokens of deleted service accounts";
        registry.register(
            "account_keys_failing",
            help,
            self.account_keys_failing.clone(),
        );
        registry.register(
            "reconciles",
            "Topic reconciliations, by outcome",
            self.reconciles.clone(),
        );
        registry.register(
            "errors",
            "Failed reconciliations, by the source of the error",
            self.errors.clone(),
        );
        registry.register(
            "queue_depth",
            "Topics waiting in the reconcile queue",
            self.queue_depth.clone(),
        );
        let help = "Time from first seeing a spec until the topic was ready";
        registry.register("ready_seconds", help, self.ready_seconds.clone());
        registry.register(
            "topics",
            "Topics, by their condition Ready",
            self.topics.clone(),
        );
        let help =
            "Topics on the brokers that no Topic object owns; the operator never changes them";
        registry.register("topics_unmanaged", help, self.unmanaged.clone());
        registry.register(
            "drifts",
            "Topics that had drifted from their spec and were corrected",
            self.drifts.clone(),
        );
        let help = "Deleted Topics whose finalizer was removed although the topic may still exist";
        registry.register("topics_released", help, self.released.clone());
        registry.register(
            "leading",
            "Whether this operator holds the Lease",
            self.leading.clone(),
        );
        registry.register(
            "feeds_heard",
            "Brokers whose event feed is connected",
            self.feeds_heard.clone(),
        );
        registry.register(
            "status_writes",
            "Writes of a Topic's status",
            self.status_writes.clone(),
        );
        let help = "Watched namespaces whose Topics cannot be listed, because the namespace or its Role is missing";
        registry.register("namespaces_refused", help, self.namespaces_refused.clone());
    }

    /// Resets the topic metrics. Otherwise an operator that is no longer active would report stale
    /// values forever.
    pub fn forget_topics(&self) {
        self.topics.clear();
        for gauge in [&self.queue_depth, &self.unmanaged, &self.namespaces_refused] {
            gauge.set(0);
        }
    }

    /// Resets the gauges about scaling the brokers. Called when this operator does not manage the
    /// brokers.
    pub fn forget_scaling(&self) {
        for gauge in [
            &self.brokers_wanted,
            &self.brokers_current,
            &self.scaling_blocked,
        ] {
            gauge.set(0);
        }
    }

    /// Returns all metrics in Prometheus' text format.
    pub fn render(&self) -> String {
        let mut text = String::new();
        prometheus_client::encoding::text::encode(&mut text, &self.registry)
            .expect("writing to a string can't fail");
        text
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_operator_that_does_not_act_any_more_tells_nothing_of_topics() {
        let metrics = Metrics::default();
        metrics
            .topics
            .get_or_create(&ReadyLabel { ready: "True" })
            .set(3);
        metrics.unmanaged.set(2);
        assert!(
            metrics
                .render()
                .contains(r#"pubsub_operator_topics{ready="True"} 3"#)
        );
        metrics.forget_topics();
        let text = metrics.render();
        assert!(!text.contains("pubsub_operator_topics{"), "{text}");
        assert!(
            text.contains("pubsub_operator_topics_unmanaged 0"),
            "{text}"
        );
    }
}
