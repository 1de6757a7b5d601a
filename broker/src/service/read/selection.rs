//! Finds the topics that a selector matches for a caller.

use crate::service::Service;
use crate::service::context::Context;
use crate::service::error::{ServiceError, ServiceResult};
use crate::service::topics::Topic;
use pubsub_core::access::{Action, What};
use pubsub_core::control::image::Image;
use pubsub_core::limits::SELECTED_PARTITIONS_MAX;
use pubsub_core::position::Position;
use pubsub_core::selector::Selector;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};
use tokio::time::Instant;

/// The maximum number of selectors whose matches are cached.
const CACHED_SELECTORS_MAX: usize = 256;

/// The topics that a selector matches, and that the caller may read.
pub(crate) struct Selection {
    /// The topics, ordered by their rank in the selector and then by name.
    pub(crate) topics: Vec<Topic>,
    /// The version of the metadata in which they were selected.
    pub(crate) version: u64,
}

impl Selection {
    /// Translates what a reader's position says about the sources of promoted mirrors.
    pub(in crate::service) fn inherit(&self, position: &mut Position) {
        for topic in &self.topics {
            if let Some(inherited) = &topic.entry.mirroring.inherited {
                position.inherit(topic.id, inherited);
            }
        }
    }
}

/// Caches the matches of selectors until the metadata changes, so that a request does not compare
/// its selector with every topic.
#[derive(Default)]
pub(in crate::service) struct Matches(Mutex<Cache>);

#[derive(Default)]
struct Cache {
    version: u64,
    topics: BTreeMap<Selector, Arc<[Topic]>>,
}

impl Matches {
    /// Returns the matching topics, regardless of grants.
    fn of(&self, image: &Image, selector: &Selector) -> Arc<[Topic]> {
        let lock = || self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let version = image.at.version;
        let cached = |cache: &Cache| {
            let topics = cache.topics.get(selector);
            topics.filter(|_| cache.version == version).cloned()
        };
        if let Some(topics) = cached(&lock()) {
            return topics;
        }

        let topics = matching_topics(image, selector);
        if topics.len() <= SELECTED_PARTITIONS_MAX {
            let mut cache = lock();
            if cache.version != version || cache.topics.len() >= CACHED_SELECTORS_MAX {
                cache.topics.clear();
                cache.version = version;
            }
            cache.topics.insert(selector.clone(), Arc::clone(&topics));
        }
        topics
    }
}

fn matching_topics(image: &Image, selector: &Selector) -> Arc<[Topic]> {
    let ranked: BTreeMap<_, _> = image
        .topics
        .iter()
        .filter_map(|(id, entry)| Some(((selector.rank(entry.name.as_str())?, &entry.name), *id)))
        .collect();

    let ids = ranked.into_values();
    ids.filter_map(|id| Topic::of(image, id)).collect()
}

/// Returns the topics that `selector` matches. A pattern matches only topics that the caller may
/// read, so it reveals nothing about the others.
///
/// # Errors
/// 403 or 404 for a topic that the selector lists by name; 422 if the topics have more than
/// [`SELECTED_PARTITIONS_MAX`] partitions.
pub(crate) async fn select_topics(
    service: &Service,
    cx: &Context,
    selector: &Selector,
) -> ServiceResult<Selection> {
    cx.is_authenticated()?;
    let names: Vec<&str> = selector.names().collect();
    for name in names {
        cx.may_consume(name, None)?;
        service.topic(cx, name).await?;
    }

    let image = service.image().await?;
    let is_readable = |topic: &&Topic| {
        let what = What::Topic(topic.name.as_str());
        cx.principal.holds(Action::Read, what)
    };
    let matches = service.matches.of(&image, selector);
    let topics: Vec<Topic> = matches.iter().filter(is_readable).cloned().collect();

    let partitions: usize = topics.iter().map(|it| it.entry.partitions.len()).sum();
    if partitions > SELECTED_PARTITIONS_MAX {
        let msg = format!(
            "{selector} matches {partitions} partitions, and the limit is \
             {SELECTED_PARTITIONS_MAX}: use a narrower pattern"
        );
        return Err(ServiceError::field("value_error", &["topics"], msg));
    }

    let version = image.at.version;
    Ok(Selection { topics, version })
}

/// Waits until this broker has metadata that is newer than `version`, until the deadline, or
/// until this broker stops.
pub(crate) async fn await_image_after(service: &Service, version: u64, until: Instant) {
    tokio::select! {
        _ = service.image_where(until, |image| image.at.version > version) => {}
        () = service.stopping() => {}
    }
}
