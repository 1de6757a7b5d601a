//! Makes the selectors of the target's groups equal to a snapshot of the source's.
//!
//! A group's selectors and their defaults only grow, until the group is deleted. A selector that
//! cannot grow into the source's is therefore of a deleted group, and is removed first.

use super::cluster::Cluster;
use super::plan::Link;
use super::selection::Selection;
use super::source::Source;
use crate::exit::Failure;
use pubsub_core::ids::{GroupId, Reader, TopicName};
use pubsub_core::mirror::wire::{Listing, StateEdit};
use pubsub_core::selector::Selector;
use pubsub_core::wire::work::WorkSettings;
use serde_json::json;
use std::collections::BTreeMap;
use tokio::sync::OnceCell;

pub(super) struct Selectors<'a> {
    pub(super) source: &'a Source,
    pub(super) target: &'a Cluster,
    pub(super) selection: &'a Selection,
    pub(super) links: &'a [Link],
    /// The target's topics, once a removal needs them.
    pub(super) listing: OnceCell<Listing>,
}

struct Stored<'a> {
    selector: Selector,
    defaults: &'a WorkSettings,
    /// The mirror whose generation fences the selector's changes.
    link: &'a Link,
}

impl<'a> Selectors<'a> {
    pub(super) async fn copy(
        &self,
        wanted: &'a [(GroupId, WorkSettings)],
        current: &'a [(GroupId, WorkSettings)],
    ) -> Result<(), Failure> {
        let wanted = self.by_group(wanted);
        let mut kept = BTreeMap::new();
        for (group, ours) in self.by_group(current) {
            let mut theirs: Vec<_> = wanted.get(group).into_iter().flatten().collect();
            for own in ours {
                let is_outdated = !theirs
                    .first()
                    .is_some_and(|it| can_grow(own.defaults, it.defaults));
                if is_outdated && self.may_remove(group, &own).await? {
                    let edit = StateEdit::RemoveSelector(group.clone(), own.selector.clone());
                    self.target.apply(vec![own.link.change(edit)]).await?;
                    continue;
                }
                theirs.retain(|it| it.selector != own.selector);
                kept.insert((group, own.selector), own.defaults);
            }
        }

        // The order of a group's selectors matters, so each has its own request.
        for (group, theirs) in wanted {
            for stored in theirs {
                if kept.get(&(group, stored.selector)) != Some(&stored.defaults) {
                    let defaults = Box::new(stored.defaults.clone());
                    let edit = StateEdit::SetSelector(group.clone(), defaults);
                    self.target.apply(vec![stored.link.change(edit)]).await?;
                }
            }
        }
        Ok(())
    }

    /// Returns the selectors that match a mirror, or topics that would become mirrors.
    fn by_group(
        &self,
        all: &'a [(GroupId, WorkSettings)],
    ) -> BTreeMap<&'a GroupId, Vec<Stored<'a>>> {
        let mut groups = BTreeMap::<_, Vec<_>>::new();
        for (group, defaults) in all {
            let Ok(selector) = defaults.topic.parse::<Selector>() else {
                continue;
            };
            let is_selected = selector.items().any(|item| self.selection.contains(item));
            let matching = self
                .links
                .iter()
                .find(|link| selector.rank(link.name.as_str()).is_some());
            if let Some(link) = matching.or(self.links.first().filter(|_| is_selected)) {
                groups.entry(group).or_default().push(Stored {
                    selector,
                    defaults,
                    link,
                });
            }
        }
        groups
    }

    /// Returns false if the target's own clients may use a selector, or the source may hide it.
    async fn may_remove(&self, group: &GroupId, own: &Stored<'_>) -> Result<bool, Failure> {
        let is_other = |name: &&str| Link::index_of(self.links, name).is_none();
        let listing = self.listing.get_or_try_init(|| self.target.list(true));
        let mut others = listing
            .await?
            .topics
            .iter()
            .map(|it| it.name.as_str())
            .filter(is_other);
        let matches = |name: &str| own.selector.rank(name).is_some();
        if !matches(own.link.name.as_str()) || others.any(matches) {
            return Ok(false);
        }

        // A description omits the selectors that name a hidden topic.
        for name in own
            .selector
            .names()
            .filter(is_other)
            .flat_map(TopicName::try_from)
        {
            if !self.source.lacks_topic(&name).await? {
                return Ok(false);
            }
        }
        let reader = Reader::Group(group.clone());
        Ok(!self.source.hides(&reader, own.link.name.as_str()).await?)
    }
}

/// Returns whether `wanted` is the same selector, and replaces every default of `own`.
fn can_grow(own: &WorkSettings, wanted: &WorkSettings) -> bool {
    let ours = json!(own);
    let theirs = json!(wanted);
    let mut fields = ours.as_object().into_iter().flatten();
    own.topic == wanted.topic
        && fields.all(|(name, value)| value.is_null() || !theirs[name].is_null())
}
