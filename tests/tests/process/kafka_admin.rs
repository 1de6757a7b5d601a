//! Kafka's protocol: admin.
