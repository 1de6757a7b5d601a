//! The selectors that groups and consumers have stored.

use crate::group::Reader;
use crate::group::kafka::share::is_configuration;
use crate::group::positions::Positions;
use crate::group::records::{self, Record};
use crate::group::selectors::{
    MANAGED_SELECTORS_MAX, Matches, READER_SELECTORS_MAX, RESERVED_PER_PRINCIPAL, SELECTORS_MAX,
};
use crate::group::work::{Begin, SettingsChange};
use crate::ids::{GroupId, TopicId};
use crate::selector::Selector;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The summed [`Stored::weight`], about 16 MiB, above which a coordinator drops the selectors of
/// consumers without committed offsets. All other readers count against their tenant's quota.
const WEIGHT_SPARE: usize = 500_000;
/// The weight of a selector without its topics, each of which weighs 1.
const SELECTOR_WEIGHT: usize = 50;

#[derive(Debug, Default)]
pub(super) struct Selectors {
    by_reader: BTreeMap<Reader, BTreeMap<Selector, Stored>>,
    weight: usize,
    /// The weight that the last [`Self::evict`] left.
    kept_weight: usize,
}

/// A selector's record in the coordinator's log.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Stored {
    /// The partitions that matched when the selector was stored. Only they may start at their end
    /// (W6).
    pub(super) first: Matches,
    /// All changes to the selector's settings, combined.
    defaults: SettingsChange,
    /// Orders a reader's selectors by when they were stored.
    number: usize,
    /// The principal whose reserve the selector counts against.
    #[serde(skip_serializing_if = "Option::is_none")]
    principal: Option<String>,
}

impl Stored {
    fn weight(&self) -> usize {
        SELECTOR_WEIGHT + self.first.len()
    }
}

impl Selectors {
    pub(super) fn replay(&mut self, reader: Reader, selector: Selector, stored: Option<Stored>) {
        self.weight += stored.as_ref().map_or(0, Stored::weight);

        let own = self.by_reader.entry(reader.clone()).or_default();
        let replaced = match stored {
            Some(stored) => own.insert(selector, stored),
            None => own.remove(&selector),
        };
        if own.is_empty() {
            self.by_reader.remove(&reader);
        }
        self.weight -= replaced.as_ref().map_or(0, Stored::weight);
    }

    /// Stores a selector with the topics that match it now, unless it is already stored, and adds
    /// `change` to its defaults. Returns `None` if the reader has too many selectors.
    pub(super) fn store(
        &mut self,
        reader: &Reader,
        selector: &Selector,
        matches: Matches,
        change: Option<SettingsChange>,
        log: &mut Vec<Record>,
    ) -> Option<Stored> {
        let own = self.by_reader.get(reader);
        let mut stored = match own.and_then(|own| own.get(selector)) {
            Some(known) if change.is_none() => return Some(known.clone()),
            Some(known) => known.clone(),
            None => {
                let new = Stored {
                    first: matches,
                    defaults: SettingsChange::default(),
                    number: own.map_or(0, BTreeMap::len),
                    principal: None,
                };
                let limit = match change {
                    Some(_) => MANAGED_SELECTORS_MAX,
                    None => SELECTORS_MAX,
                };
                if new.number >= limit {
                    return None;
                }
                new
            }
        };
        stored.defaults = stored.defaults.then(change.unwrap_or_default());

        log.push(records::of_selector(reader, selector, Some(&stored)));
        self.replay(reader.clone(), selector.clone(), Some(stored.clone()));
        Some(stored)
    }

    /// Like [`Self::store`] without a change, but counts a new selector against the reserve of
    /// `principal`.
    pub(super) fn store_reserved(
        &mut self,
        reader: &Reader,
        selector: &Selector,
        matches: Matches,
        principal: String,
        log: &mut Vec<Record>,
    ) -> Option<Stored> {
        if let Some(stored) = self.store(reader, selector, matches.clone(), None, log) {
            return Some(stored);
        }

        let own = self.by_reader.get(reader)?;
        let principal = Some(principal);
        let used = own.values().filter(|it| it.principal == principal).count();
        if used >= RESERVED_PER_PRINCIPAL || own.len() >= READER_SELECTORS_MAX {
            return None;
        }

        let stored = Stored {
            first: matches,
            defaults: SettingsChange::default(),
            number: own.len(),
            principal,
        };
        log.push(records::of_selector(reader, selector, Some(&stored)));
        self.replay(reader.clone(), selector.clone(), Some(stored.clone()));
        Some(stored)
    }

    /// Returns a reader's selectors with their defaults, in the order in which they were stored.
    pub(super) fn of(&self, reader: &Reader) -> Vec<(&Selector, &SettingsChange)> {
        let mut own: Vec<_> = self.by_reader.get(reader).into_iter().flatten().collect();
        own.sort_by_key(|(_, stored)| stored.number);
        own.into_iter()
            .map(|(selector, stored)| (selector, &stored.defaults))
            .collect()
    }

    /// Like [`Self::of`], but leaves out the selectors that have no default settings.
    pub(super) fn defaults_of(&self, group: &GroupId) -> Vec<(&Selector, &SettingsChange)> {
        let mut own = self.of(&Reader::Group(group.clone()));
        own.retain(|(_, defaults)| **defaults != SettingsChange::default());
        own
    }

    pub(super) fn describe(&self, group: &GroupId) -> Vec<(Selector, SettingsChange)> {
        let own = self.of(&Reader::Group(group.clone())).into_iter();
        own.map(|(selector, defaults)| (selector.clone(), defaults.clone()))
            .collect()
    }

    /// Returns whether a topic began to match after the group had stored a selector with `latest`.
    /// A share group's configuration does not count, because it selects no topics.
    pub(super) fn is_later_match(
        &self,
        group: &GroupId,
        (topic, name): (TopicId, &str),
        is_share_group: bool,
    ) -> bool {
        let own = self.by_reader.get(&Reader::Group(group.clone()));
        own.into_iter().flatten().any(|(selector, stored)| {
            let is_from_kafka = is_share_group
                && stored.first.is_empty()
                && is_configuration(selector, &stored.defaults);
            matches!(stored.defaults.begin, Some(Begin::Ends(_)))
                && !is_from_kafka
                && selector.rank(name).is_some()
                && !stored.first.contains_key(&topic)
        })
    }

    pub(super) fn has_group(&self, group: &GroupId) -> bool {
        self.by_reader.contains_key(&Reader::Group(group.clone()))
    }

    pub(super) fn groups(&self) -> impl Iterator<Item = &GroupId> {
        self.by_reader.keys().filter_map(Reader::group)
    }

    /// If memory is short, deletes the selectors of consumers that have no committed offsets.
    /// Returns their tombstones.
    pub(super) fn evict(&mut self, positions: &Positions) -> Vec<Record> {
        if self.weight <= self.kept_weight + WEIGHT_SPARE {
            return Vec::new();
        }

        let unused: Vec<Reader> = self
            .by_reader
            .keys()
            .filter(|reader| reader.group().is_none() && !positions.has_reader(reader))
            .cloned()
            .collect();
        let tombstones = unused.iter().flat_map(|it| self.remove(it)).collect();
        self.kept_weight = self.weight;
        tombstones
    }

    /// Deletes a group's selectors, and returns their tombstones.
    pub(super) fn forget(&mut self, group: &GroupId) -> Vec<Record> {
        self.remove(&Reader::Group(group.clone()))
    }

    /// Deletes one selector. The later ones move up, because a new one is numbered by their count.
    pub(super) fn remove_one(
        &mut self,
        reader: &Reader,
        selector: &Selector,
        log: &mut Vec<Record>,
    ) {
        let mut own = self.by_reader.get(reader).cloned().unwrap_or_default();
        let Some(removed) = own.remove(selector) else {
            return;
        };
        log.push(records::of_selector(reader, selector, None::<&Stored>));
        self.replay(reader.clone(), selector.clone(), None);

        own.retain(|_, stored| stored.number > removed.number);
        for (later, mut stored) in own {
            stored.number -= 1;
            log.push(records::of_selector(reader, &later, Some(&stored)));
            self.replay(reader.clone(), later, Some(stored));
        }
    }

    fn remove(&mut self, reader: &Reader) -> Vec<Record> {
        let own = self.by_reader.remove(reader).unwrap_or_default();
        self.weight -= own.values().map(Stored::weight).sum::<usize>();
        own.keys()
            .map(|selector| records::of_selector(reader, selector, None::<&Stored>))
            .collect()
    }

    pub(super) fn all(&self) -> impl Iterator<Item = Record> {
        self.by_reader.iter().flat_map(|(reader, own)| {
            own.iter()
                .map(move |(selector, stored)| records::of_selector(reader, selector, Some(stored)))
        })
    }
}
