//! Automatically creating the topics for which a Kafka client requests metadata.

use crate::service::Service;
use crate::service::admin::{change_all, creation};
use crate::service::context::Context;
use pubsub_core::ids::TopicName;
use pubsub_core::limits::BATCH_PARTITIONS_MAX;
use pubsub_core::wire::admin::TopicCreation;
use std::time::Duration;
use tokio::time::Instant;

/// The maximum number of topics that one request creates. Any remaining topics are created when the
/// client repeats its request.
const TOPICS_MAX: usize = 100;
/// How long the request waits for the topics to be created.
const WAIT: Duration = Duration::from_secs(3);

/// Creates topics with default settings. Each creation is authorized and audited in the same
/// way as an explicit request to create a topic.
pub(crate) async fn auto_create_topics(
    service: &Service,
    cx: &Context,
    mut names: Vec<TopicName>,
    partitions: u32,
) {
    // Sort the topics that the caller may not create to the end. They are rejected on every
    // request, so they must not displace other topics from the first `TOPICS_MAX`.
    names.sort_by_cached_key(|name| !cx.topic_permissions(name.as_str()).manage);
    let fitting = BATCH_PARTITIONS_MAX / u64::from(partitions);
    names.truncate(usize::try_from(fitting).unwrap_or(TOPICS_MAX));

    let request =
        |name: &TopicName| TopicCreation::named(name.to_string()).with_partitions(Some(partitions));
    let requests = names.iter().take(TOPICS_MAX).map(request);
    let changes: Vec<_> = requests
        .flat_map(|request| creation(request, None, false, "body"))
        .collect();
    // Ignore the result, because the outcome of each creation is written to the audit log. If a
    // topic is still missing, the client retries.
    let _ = change_all(service, cx, &changes, Instant::now() + WAIT).await;
}
