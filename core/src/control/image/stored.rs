//! The storage format of images. Each topic is stored separately, and the rest of the image is
//! stored as one value, called the frame.
//!
//! This code is in `pubsub-core` for speed: that crate is compiled with optimizations even in test
//! builds.

use super::{Image, TopicEntry, Topics};

impl Image {
    /// Serializes the image as JSON, without its topics.
    ///
    /// # Errors
    /// No error is expected, because an image is plain data.
    pub fn frame_to_json(&self) -> serde_json::Result<Vec<u8>> {
        // Destructure every field, so that adding a field to `Image` causes a compile error here.
        // Cloning the other fields is cheap, because only the topics are large.
        let Self {
            cluster_id,
            at,
            hash,
            feature_level,
            voters,
            brokers,
            topics: _,
            tombstones,
            grants,
            last_backup_ms,
            account_keys,
            identity,
            balancing,
            tenants,
            deletions,
            last_loss,
        } = self;
        serde_json::to_vec(&Self {
            cluster_id: *cluster_id,
            at: *at,
            hash: *hash,
            feature_level: *feature_level,
            voters: voters.clone(),
            brokers: brokers.clone(),
            topics: Topics::default(),
            tombstones: tombstones.clone(),
            grants: grants.clone(),
            last_backup_ms: *last_backup_ms,
            account_keys: account_keys.clone(),
            identity: *identity,
            balancing: balancing.clone(),
            tenants: tenants.clone(),
            deletions: deletions.clone(),
            last_loss: *last_loss,
        })
    }

    /// Parses an image, including any topics that the JSON contains.
    ///
    /// # Errors
    /// Fails if the input is not the JSON of an image.
    pub fn from_json(stored: &[u8]) -> serde_json::Result<Self> {
        serde_json::from_slice(stored)
    }
}

impl TopicEntry {
    /// Serializes the topic as JSON.
    ///
    /// # Errors
    /// No error is expected, because a topic entry is plain data.
    pub fn to_json(&self) -> serde_json::Result<Vec<u8>> {
        serde_json::to_vec(self)
    }

    /// Parses a stored topic.
    ///
    /// # Errors
    /// Fails if the input is not the JSON of a topic.
    pub fn from_json(stored: &[u8]) -> serde_json::Result<Self> {
        serde_json::from_slice(stored)
    }
}
