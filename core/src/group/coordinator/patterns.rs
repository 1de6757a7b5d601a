//! Handles requests about a selector. Decides which matching topics a group uses as work queues,
//! and gives them the selector's default settings.

use super::round::HeldReply;
use super::selectors::Stored;
use super::work::{Admitted, QueueId};
use super::{Action, Groups};
use crate::Mono;
use crate::access::DEAD_LETTERS;
use crate::control::Ticket;
use crate::group::selectors::{
    Configure, LeftOut, Operation, SelectorReply, TakeAny, Target, is_listed,
};
use crate::group::work::{Begin, DeadLetters, SettingsChange};
use crate::group::{GroupError, GroupReply, Reader};
use crate::ids::{GroupId, TopicId, TopicName};
use crate::limits::TOPIC_NAME_BYTES_MAX;
use crate::selector::Selector;
use crate::sqs;
use std::collections::BTreeSet;

/// The names of the topics that receive a group's dead letters.
type Destinations = BTreeSet<String>;

impl Groups {
    pub(super) fn selector_request(
        &mut self,
        now: Mono,
        ticket: Ticket,
        (reader, selector): (&Reader, &Selector),
        operation: Operation,
        actions: &mut Vec<Action>,
    ) {
        let records_before = self.next.records.len();
        let outcome = match (operation, reader.group()) {
            (Operation::Take(request), Some(group)) => {
                match self.take_any(now, ticket, (group, selector), request, actions) {
                    Ok(None) => return,
                    Ok(Some(outcome)) => Ok(outcome),
                    Err(error) => Err(error),
                }
            }
            (Operation::Configure(request), Some(group)) => {
                self.configure_selector(group, selector, *request)
            }
            (Operation::Take(_) | Operation::Configure(_), None) => Err(GroupError::NotFound),
            (Operation::FirstMatches(matches), _) => {
                let log = &mut self.next.records;
                log.extend(self.selectors.evict(&self.positions));
                let stored = self.selectors.store(reader, selector, matches, None, log);
                Ok(first_matches(stored))
            }
            (Operation::ReservedFirstMatches { principal, matches }, _) => {
                let log = &mut self.next.records;
                let stored = self
                    .selectors
                    .store_reserved(reader, selector, matches, principal, log);
                Ok(first_matches(stored))
            }
        };

        let is_write = matches!(outcome, Ok(SelectorReply::Configured(_)));
        let changes = is_write && self.next.records.len() > records_before;
        self.next.replies.push(HeldReply {
            ticket,
            result: outcome.map(|outcome| GroupReply::Selector { outcome }),
            changes,
        });
    }

    /// Adds a worker to those that wait for the same topics. Returns `None` if it now waits.
    fn take_any(
        &mut self,
        now: Mono,
        ticket: Ticket,
        (group, selector): (&GroupId, &Selector),
        request: TakeAny,
        actions: &mut Vec<Action>,
    ) -> Result<Option<SelectorReply>, GroupError> {
        let id = (group.clone(), request.digest);
        if !self.work.has_place_for_worker(group) {
            return Err(GroupError::Unavailable);
        }
        if let Some(candidates) = request.candidates {
            self.work.add_selection(now, &id, selector, candidates);
        }
        if !self.work.has_selection(&id) {
            return Ok(Some(SelectorReply::NeedsCandidates));
        }

        let admitted = if self.work.needs_admission(now, &id) {
            Some(self.admit(group, selector, request.digest)?)
        } else {
            None
        };
        let worker = (ticket, request.take);
        self.work
            .wait_for_any(now, &id, worker, admitted, &mut self.next, actions);
        Ok(None)
    }

    /// Decides which of a selection's candidates its workers take from, and prepares their queues.
    fn admit(
        &mut self,
        group: &GroupId,
        selector: &Selector,
        digest: u64,
    ) -> Result<Admitted, GroupError> {
        let mut candidates = self.work.candidates(&(group.clone(), digest));
        candidates.retain(|candidate| !self.deleted.contains(&candidate.topic));
        self.require_known(candidates.iter().map(|candidate| candidate.topic))?;

        let names = candidates.iter().map(|candidate| &candidate.name);
        let destinations = self.destinations(group, names);
        let mut admitted = Admitted::default();
        for candidate in candidates {
            let name = candidate.name;
            if candidate.only.is_none() && !selects(selector, &name, &destinations) {
                continue;
            }
            if self.members.reads(group, candidate.topic) {
                if is_listed(selector, &name) {
                    return Err(GroupError::Polls);
                }
                admitted.left_out.push((name, LeftOut::Consumed));
                continue;
            }

            let id = QueueId::new(group, candidate.topic);
            self.apply_defaults(&id, &name, &destinations);
            if lacks_default_destination(&name) && !self.work.names_dead_letter_topic(&id) {
                admitted.left_out.push((name, LeftOut::NoDeadLetterTopic));
                continue;
            }

            self.work
                .add_queues(&id, candidate.partitions, &self.positions);
            admitted.ranks.insert(candidate.topic, candidate.rank);
            if let Some(only) = candidate.only {
                admitted.only.insert(candidate.topic, only);
            }
        }
        Ok(admitted)
    }

    fn configure_selector(
        &mut self,
        group: &GroupId,
        selector: &Selector,
        request: Configure,
    ) -> Result<SelectorReply, GroupError> {
        let Configure {
            change,
            mut targets,
        } = request;
        targets.retain(|target| !self.deleted.contains(&target.topic));
        self.require_known(targets.iter().map(|target| target.topic))?;

        let reader = Reader::Group(group.clone());
        let matches = targets.iter().map(|it| (it.topic, it.partitions)).collect();
        let log = &mut self.next.records;
        let defaults = Some(change.clone());
        let Some(stored) = self
            .selectors
            .store(&reader, selector, matches, defaults, log)
        else {
            return Ok(SelectorReply::TooManySelectors);
        };

        let destinations = self.destinations(group, targets.iter().map(|target| &target.name));
        let mut left_out = Vec::new();
        for Target {
            topic, name, ends, ..
        } in targets
        {
            if !selects(selector, &name, &destinations) {
                continue;
            }
            let id = QueueId::new(group, topic);
            let consumers = self.consumer_activity(group, topic);
            if self.work.is_consumer_group(&id, consumers, &self.positions) {
                left_out.push((name, LeftOut::Consumed));
                continue;
            }

            let begin = match ends {
                Some(ends) => stored.first.get(&topic).map(|count| {
                    // Partitions that were added since then start at their first record.
                    let numbered = (0_u32..).zip(ends);
                    let starts = numbered.map(|(no, end)| if no < *count { end } else { 0 });
                    Begin::Ends(starts.collect())
                }),
                None => change.begin.clone(),
            };
            let own = SettingsChange {
                begin,
                ..change.clone()
            };
            let own = self.keeping_backlog(&id, own);
            self.apply_defaults(&id, &name, &destinations);
            self.work
                .configure(&id, own, consumers, &mut self.positions, &mut self.next)?;
        }

        let is_selected = |name: &TopicName| selects(selector, name, &destinations);
        self.work
            .configure_deleted(group, is_selected, &change, &mut self.next);
        self.work.reselect(group, &mut self.next);
        Ok(SelectorReply::Configured(left_out))
    }

    /// Makes `latest` skip nothing in a topic whose records are all newer than an earlier `latest`
    /// of the group (W6). Until a worker has come, no committed offset protects those records.
    pub(super) fn keeping_backlog(
        &self,
        id: &QueueId,
        mut change: SettingsChange,
    ) -> SettingsChange {
        if let Some(Begin::Ends(ends)) = &mut change.begin
            && let Some(entry) = self.work.entry(id.topic)
            && self.selectors.is_later_match(
                &id.group,
                (id.topic, entry.name.as_str()),
                self.share_groups.has_group(&id.group),
            )
        {
            ends.fill(0);
        }
        change
    }

    /// Gives a queue its group's default settings, before a request that names only its topic.
    pub(super) fn apply_defaults_to(&mut self, id: &QueueId) -> Result<(), GroupError> {
        if self.work.is_configured(id) {
            return Ok(());
        }
        let defaults = self.selectors.defaults_of(&id.group);
        let is_sqs = self.sqs_defaults(id).is_some();
        if (defaults.is_empty() && !is_sqs) || self.deleted.contains(&id.topic) {
            return Ok(());
        }

        let entry = self.work.entry(id.topic).ok_or(GroupError::Unavailable)?;
        let name = entry.name.clone();
        let mut selectors = defaults.iter().map(|(selector, _)| selector);
        if is_sqs || selectors.any(|selector| selector.rank(name.as_str()).is_some()) {
            let destinations = self.destinations(&id.group, std::iter::empty());
            self.apply_defaults(id, &name, &destinations);
        }
        Ok(())
    }

    pub(super) fn sqs_defaults(&self, id: &QueueId) -> Option<SettingsChange> {
        let topic = self.work.entry(id.topic)?;
        (sqs::group_of(topic)? == id.group).then(|| sqs::queue_defaults(&topic.name))
    }

    /// Gives a queue that has no settings those of SQS if it is an SQS queue, and then the defaults
    /// of all selectors that match its topic. The queue starts at the topic's beginning (W6).
    fn apply_defaults(&mut self, id: &QueueId, name: &TopicName, destinations: &Destinations) {
        if self.work.is_configured(id) {
            return;
        }

        let all = self.selectors.defaults_of(&id.group).into_iter();
        let selected = all
            .filter(|(selector, _)| selects(selector, name, destinations))
            .map(|(_, defaults)| defaults.clone());
        let all = self.sqs_defaults(id).into_iter().chain(selected);
        if let Some(defaults) = all.reduce(SettingsChange::then) {
            self.work.change_settings(id, defaults, &mut self.next);
        }
    }

    /// Returns the dead-letter topics of a group's queues and selectors, and the default ones of
    /// `topics`.
    fn destinations<'a>(
        &self,
        group: &GroupId,
        topics: impl Iterator<Item = &'a TopicName>,
    ) -> Destinations {
        let mut all: Destinations = topics.map(|name| format!("{name}{DEAD_LETTERS}")).collect();
        all.extend(self.work.dead_letter_topics(group));
        for (_, defaults) in self.selectors.defaults_of(group) {
            if let Some(DeadLetters::Named(name)) = &defaults.dead_letter_topic {
                all.insert(name.to_string());
            }
        }
        all
    }

    /// Makes a request wait until this coordinator's metadata has its topics. A recreated topic may
    /// yet inherit settings, and leaving it out could put a later topic's jobs first.
    fn require_known(&self, mut topics: impl Iterator<Item = TopicId>) -> Result<(), GroupError> {
        if self.image.is_some() && topics.any(|topic| self.work.entry(topic).is_none()) {
            return Err(GroupError::Unavailable);
        }
        Ok(())
    }
}

/// Returns whether a selector covers a topic for work queues. A pattern never covers the group's
/// own dead letters, because workers would get their failed jobs back.
fn selects(selector: &Selector, name: &TopicName, destinations: &Destinations) -> bool {
    selector.rank(name.as_str()).is_some()
        && (!destinations.contains(name.as_str()) || is_listed(selector, name))
}

fn lacks_default_destination(name: &TopicName) -> bool {
    let name = name.as_str();
    name.len() + DEAD_LETTERS.len() > TOPIC_NAME_BYTES_MAX && !name.ends_with(DEAD_LETTERS)
}

fn first_matches(stored: Option<Stored>) -> SelectorReply {
    stored.map_or(SelectorReply::TooManySelectors, |it| {
        SelectorReply::FirstMatches(it.first)
    })
}
