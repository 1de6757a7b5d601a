//! Finds the topics that a selector matches for a caller.

mod cache;

pub(in crate::service) use cache::Cache;

use crate::auth::Visibility;
use crate::service::Service;
use crate::service::context::Context;
use crate::service::error::{ServiceError, ServiceResult};
use crate::service::topics::Topic;
use pubsub_core::access::{Action, What};
use pubsub_core::control::image::{Image, TopicEntry};
use pubsub_core::feature::Feature;
use pubsub_core::group::selectors::Limit;
use pubsub_core::pool::NEARLY_FULL_PERCENT;
use pubsub_core::position::Position;
use pubsub_core::selector::Selector;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::time::Instant;

/// How long a selector counts as in use after a request. It exceeds the longest wait for records.
const IN_USE: Duration = Duration::from_secs(70);
/// The most selectors near their limit that a broker tracks, and names in its log.
const NEARLY_FULL_MAX: usize = 100;
/// The most omitted topics that a warning names.
const NAMED_MAX: usize = 3;

/// The topics that a selector matches, that the caller may read, and that fit into a [`Limit`].
pub(crate) struct Selection {
    /// The topics, ordered by their rank in the selector and then by name.
    pub(crate) topics: Vec<Topic>,
    /// The version of the metadata in which they were selected.
    pub(crate) version: u64,
    /// Says which topics did not fit, if any.
    pub(crate) warning: Option<String>,
    /// See [`Limit::percent`].
    percent: usize,
    /// See [`Limit::excess`].
    excess: Option<String>,
}

impl Selection {
    /// Refuses a selector that exceeds its limit.
    pub(super) fn require_within_limit(&self) -> ServiceResult<()> {
        match &self.excess {
            Some(msg) => Err(ServiceError::field("value_error", &["topics"], msg.clone())),
            None => Ok(()),
        }
    }

    /// Translates what a reader's position says about the sources of promoted mirrors.
    pub(in crate::service) fn inherit(&self, position: &mut Position) {
        for topic in &self.topics {
            if let Some(inherited) = &topic.entry.mirroring.inherited {
                position.inherit(topic.id, inherited);
            }
        }
    }
}

/// What a broker remembers about the selectors that it serves.
#[derive(Default)]
pub(in crate::service) struct Selections {
    /// The matching topics, regardless of grants.
    matches: Cache<Selector, Arc<[Topic]>>,
    nearly_full: Mutex<BTreeMap<Selector, Usage>>,
}

/// The highest recent [`Limit::percent`] of a selector, and when it was last seen.
struct Usage {
    percent: usize,
    at: Instant,
}

impl Selections {
    /// Returns the topics that `selector` matches. A pattern matches only topics that the caller
    /// may read, so it reveals nothing about the others.
    pub(in crate::service) fn select(
        &self,
        image: &Image,
        visibility: &Visibility,
        selector: &Selector,
        limit: Limit,
    ) -> Selection {
        let is_readable = |topic: &&Topic| {
            let what = What::Topic(topic.name.as_str());
            visibility.shows(|rights| rights.allow(Action::Read, what).is_some())
        };
        let matches = self.matches_of(image, selector);
        let mut topics: Vec<&Topic> = matches.iter().filter(is_readable).collect();

        let entries: Vec<&TopicEntry> = topics.iter().map(|topic| &*topic.entry).collect();
        let excess = limit.excess(selector, &entries);
        let omitted = limit.omitted(selector, &entries);
        let omitted_names: BTreeSet<_> = omitted.iter().map(|topic| &topic.name).collect();
        topics.retain(|topic| !omitted_names.contains(&topic.name));

        Selection {
            topics: topics.into_iter().cloned().collect(),
            version: image.at.version,
            warning: excess.as_ref().and_then(|excess| warning(&omitted, excess)),
            percent: limit.percent(&entries),
            excess,
        }
    }

    fn matches_of(&self, image: &Image, selector: &Selector) -> Arc<[Topic]> {
        let version = image.at.version;
        self.matches.get(version, selector).unwrap_or_else(|| {
            let topics = matching_topics(image, selector);
            self.matches
                .insert(version, selector.clone(), Arc::clone(&topics), topics.len());
            topics
        })
    }

    fn note_nearly_full(&self, selector: &Selector, percent: usize) {
        let mut nearly_full = self.nearly_full();
        let before = nearly_full.get(selector).map(|usage| usage.percent);
        let is_ignored = match before {
            Some(before) => percent < before,
            None => nearly_full.len() >= NEARLY_FULL_MAX,
        };
        if is_ignored {
            return;
        }

        if before != Some(percent) {
            tracing::warn!(%selector, percent, "a selector is near or above its limit on topics");
        }
        let at = Instant::now();
        nearly_full.insert(selector.clone(), Usage { percent, at });
    }

    /// Returns the highest [`Limit::percent`] among the selectors in use, or 0 if none is near its
    /// limit.
    pub(in crate::service) fn fullest(&self) -> usize {
        let mut nearly_full = self.nearly_full();
        nearly_full.retain(|_, usage| usage.at.elapsed() < IN_USE);
        let percents = nearly_full.values().map(|usage| usage.percent);
        percents.max().unwrap_or_default()
    }

    fn nearly_full(&self) -> MutexGuard<'_, BTreeMap<Selector, Usage>> {
        self.nearly_full
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }
}

fn warning(omitted: &[&TopicEntry], excess: &str) -> Option<String> {
    let named = omitted.iter().take(NAMED_MAX);
    let names = Vec::from_iter(named.map(|topic| topic.name.as_str())).join(", ");
    let subject = match omitted.len() {
        0 => return None,
        1 => format!("topic {names} is"),
        2..=NAMED_MAX => format!("topics {names} are"),
        count => format!("topics {names} and {} more are", count - NAMED_MAX),
    };
    Some(format!("{subject} left out, because {excess}"))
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

/// Returns the topics that `selector` matches for the caller.
///
/// # Errors
/// See [`check_names`].
pub(crate) async fn select_topics(
    service: &Service,
    cx: &Context,
    selector: &Selector,
    limit: Limit,
) -> ServiceResult<Selection> {
    check_names(service, cx, selector).await?;
    let image = service.image().await?;
    let visibility = cx.principal.visibility();
    Ok(service
        .selections
        .select(&image, &visibility, selector, limit))
}

/// Notes that a reader uses a selection, for cluster health and for the order of later topics.
pub(in crate::service) fn note_use(service: &Service, selector: &Selector, selection: &Selection) {
    let is_nearly_full = selection.percent as u64 >= NEARLY_FULL_PERCENT;
    if is_nearly_full {
        service
            .selections
            .note_nearly_full(selector, selection.percent);
    }

    // Raising the level prevents a rollback, so an upgraded cluster waits until it has to.
    let was_never_upgraded = service.current_image().is_some_and(|image| {
        let mut brokers = image.brokers.values();
        brokers.all(|it| it.was_never_upgraded() && it.supports(Feature::TopicAges))
    });
    if is_nearly_full || was_never_upgraded {
        service.reaches(Feature::TopicAges);
    }
}

/// Checks the topics that a selector lists by name.
///
/// # Errors
/// 401; 403 or 404 for one of those topics.
pub(in crate::service) async fn check_names(
    service: &Service,
    cx: &Context,
    selector: &Selector,
) -> ServiceResult<()> {
    cx.is_authenticated()?;
    let names: Vec<&str> = selector.names().collect();
    for name in names {
        cx.may_consume(name, None)?;
        service.topic(cx, name).await?;
    }
    Ok(())
}

/// Waits until this broker has metadata that is newer than `version`, until the deadline, or
/// until this broker stops.
pub(crate) async fn await_image_after(service: &Service, version: u64, until: Instant) {
    tokio::select! {
        _ = service.image_where(until, |image| image.at.version > version) => {}
        () = service.stopping() => {}
    }
}
