//! Kafka's protocol: protocol.
