//! Kafka's protocol: groups.
