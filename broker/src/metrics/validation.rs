//! The records that do not match their topic's format or schema.

use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::registry::Registry;
use pubsub_core::wire::formats::Validation;
use std::collections::HashSet;
use std::sync::{Mutex, PoisonError};

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct ValidationLabel {
    topic: String,
    validation: &'static str,
}

#[derive(Default)]
pub(crate) struct ValidationMetrics {
    invalid: Family<ValidationLabel, Counter>,
    /// The labels of `invalid`, which a family cannot list.
    labels: Mutex<HashSet<ValidationLabel>>,
}

impl ValidationMetrics {
    pub(super) fn register(&self, registry: &mut Registry) {
        let help = "Invalid records that were sent to this broker, including repeated attempts";
        registry.register("pubsub_invalid_records", help, self.invalid.clone());
    }

    pub(crate) fn count(&self, topic: &str, validation: Validation, records: u64) {
        let label = ValidationLabel {
            topic: topic.to_owned(),
            validation: validation.name(),
        };
        let mut labels = self.labels.lock().unwrap_or_else(PoisonError::into_inner);
        self.invalid.get_or_create(&label).inc_by(records);
        labels.insert(label);
    }

    /// Removes the series of deleted topics.
    pub(crate) fn retain(&self, exists: impl Fn(&str) -> bool) {
        let mut labels = self.labels.lock().unwrap_or_else(PoisonError::into_inner);
        for label in labels.extract_if(|label| !exists(&label.topic)) {
            self.invalid.remove(&label);
        }
    }
}
