//! How current the cluster's mirrors are.

use super::Series;
use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;
use pubsub_core::mirror::CopyStatus;

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct TopicLabel {
    topic: String,
}

#[derive(Default)]
pub(crate) struct MirrorMetrics {
    snapshot_age: Family<TopicLabel, Gauge>,
    lag: Family<TopicLabel, Gauge>,
    expired: Family<TopicLabel, Counter>,
}

impl MirrorMetrics {
    pub(super) fn register(&self, registry: &mut Registry) {
        let to = registry.sub_registry_with_prefix("pubsub_mirror");
        let help = "Time since a mirror's last complete snapshot";
        to.register("snapshot_age_seconds", help, self.snapshot_age.clone());
        let help = "Offsets that a mirror had not copied at its last contact with the source";
        to.register("lag_records", help, self.lag.clone());
        let help = "Offsets that a mirror's source deleted before they were copied";
        to.register("expired_records", help, self.expired.clone());
    }

    /// Replaces all series.
    pub(crate) fn set<'a>(&self, mirrors: impl Iterator<Item = (&'a str, CopyStatus)>) {
        self.snapshot_age.clear();
        self.lag.clear();
        self.expired.clear();

        for (topic, copy) in mirrors {
            let label = TopicLabel {
                topic: topic.to_owned(),
            };
            self.snapshot_age.show(&label, copy.snapshot_age_ms / 1_000);
            if let Some(lag) = copy.known_lag() {
                self.lag.show(&label, lag);
            }
            self.expired.show(&label, copy.expired_records);
        }
    }
}
