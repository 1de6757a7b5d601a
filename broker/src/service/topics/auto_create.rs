//! Automatically creating the topics for which a Kafka client requests metadata.

use crate::service::Service;
use crate::service::admin::creation;
use crate::service::context::Context;
use pubsub_core::ids::TopicName;
use pubsub_core::wire::admin::TopicCreation;
use std::time::Duration;
use tokio::time::Instant;

/// Maximum number of topics that one request creates. Clients retry for the rest.
const TOPICS_MAX: usize = 100;
/// How long the request waits for the topics to be created.
const WAIT: Duration = Duration::from_secs(3);

impl Service {
    /// Creates topics with default settings. Each is authorized and audited as any other creation.
    pub(crate) async fn auto_create_topics(&self, cx: &Context, mut names: Vec<TopicName>) {
        // Put the names that the caller may not create last. They are rejected every time, and must
        // not use up `TOPICS_MAX`.
        names.sort_by_cached_key(|name| !cx.topic_permissions(name.as_str()).manage);
        let request = |name: &TopicName| TopicCreation::named(name.to_string());
        let requests = names.iter().take(TOPICS_MAX).map(request);
        let changes: Vec<_> = requests
            .flat_map(|request| creation(request, None, false, "body"))
            .collect();
        // The outcomes are in the audit log. If a topic is still missing, the client retries.
        let _ = self.change_all(cx, &changes, Instant::now() + WAIT).await;
    }
}
