//! Kafka's protocol: topics.
