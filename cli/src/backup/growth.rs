//! Saves which topics have gained partitions. Streams and queues need that to keep a key's order.

use super::{Manifest, is_unsupported};
use crate::exit::Failure;
use crate::signals::say;
use pubsub_client::Client;
use pubsub_client::transport::Request;
use pubsub_core::feature::Feature;
use pubsub_core::mirror::wire::Listing;
use std::collections::BTreeSet;

pub(super) async fn add(client: &Client, manifest: &mut Manifest) -> Result<(), Failure> {
    let request = Request::get("/admin/mirrors").query("all", true);
    let listing: Listing = match client.transport().json(request).await {
        Err(error) if is_unsupported(&error) => return Ok(()),
        listed => listed?,
    };
    let grown = listing.topics.iter().filter(|topic| topic.settings.grown);
    let grown = BTreeSet::from_iter(grown.map(|topic| topic.id));

    // While the cluster can still be rolled back, release 0.4.0 must be able to read its backups.
    let level = Feature::DeclaredGrowth.level();
    for topic in manifest
        .topics
        .iter_mut()
        .filter(|it| grown.contains(&it.id))
    {
        topic.grown = listing.feature_level >= level;
        if !topic.grown {
            say(&format!(
                "[WARN] topic {} has gained partitions, which backups record only from feature level \
                 {level}: after a restore, PATCH it with {{\"grown\": true}} to keep each key's order",
                topic.name
            ));
        }
    }
    if manifest.topics.iter().any(|topic| topic.grown) {
        manifest.extend_format_for_queues();
    }
    Ok(())
}
