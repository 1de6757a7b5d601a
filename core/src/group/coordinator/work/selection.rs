//! Workers that wait for the jobs of several topics.
//!
//! Workers with the same topics share one *selection*, which the topics count as a single waiting
//! worker. It keeps its topics from one take to the next, and looks only at those with ready jobs. A
//! take therefore costs the same, however many idle topics it covers.

use super::topic::{FIRST_PEEK_MS, Topic, Wanted};
use super::{NEWEST_MS, QueueId, Work};
use crate::Mono;
use crate::control::Ticket;
use crate::control::image::Image;
use crate::group::coordinator::Action;
use crate::group::coordinator::round::Round;
use crate::group::queue::Holding;
use crate::group::selectors::{Candidate, LeftOut, SelectorReply, WorkedAny};
use crate::group::work::{Take, WaitingFor, Worked};
use crate::group::{GroupError, GroupReply};
use crate::ids::{GroupId, TopicId, TopicName};
use crate::limits::WORK_WAIT_MS_MAX;
use crate::selector::Selector;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::RangeInclusive;

/// How long a selection without workers is kept, in milliseconds, so that the next request need not
/// list its topics.
const IDLE_MS: u64 = 10_000;
/// The most selections without workers that a coordinator keeps.
const IDLE_MAX: usize = 256;
/// How long the admission of a selection's topics is valid for new workers, in milliseconds.
/// A topic that was left out can become available, for example when its consumers leave.
const READMIT_MS: u64 = 5_000;

/// A group, and the digest of a selection's candidates.
pub(in crate::group::coordinator) type SelectionId = (GroupId, u64);

fn ids_of(group: &GroupId) -> RangeInclusive<SelectionId> {
    (group.clone(), 0)..=(group.clone(), u64::MAX)
}

#[derive(Debug)]
pub(super) struct Selection {
    selector: Selector,
    candidates: Vec<Candidate>,
    /// The topics count this selection in [`Topic::selections`] exactly while they are listed here.
    admitted: Admitted,
    /// A worker that arrives from this time on needs a new admission.
    readmit_at: Mono,
    workers: VecDeque<Waiting>,
    used_at: Mono,
    /// The number of the current check that earlier topics have no jobs. It is valid for the
    /// workers that arrived before it.
    check: Option<u64>,
    /// The earlier topics whose result of that check is outstanding.
    awaited: BTreeSet<TopicId>,
}

/// The candidates that a selection's workers take from.
#[derive(Debug, Default)]
pub(in crate::group::coordinator) struct Admitted {
    pub(in crate::group::coordinator) ranks: BTreeMap<TopicId, usize>,
    /// The partitions to take from, for the topics in which these are not all.
    pub(in crate::group::coordinator) only: BTreeMap<TopicId, BTreeSet<u32>>,
    pub(in crate::group::coordinator) left_out: Vec<(TopicName, LeftOut)>,
}

#[derive(Clone, Copy, Debug)]
struct Waiting {
    ticket: Ticket,
    take: Take,
    since: Mono,
    until: Mono,
    /// The value of [`Work::checks`] when the worker arrived.
    arrival: u64,
}

impl Selection {
    pub(super) fn waiting_workers(&self) -> usize {
        self.workers.len()
    }

    /// Returns when the first waiting worker arrived. Selections are served in this order, or one of
    /// them would get all that a queue's limits allow.
    fn waiting_since(&self) -> Option<Mono> {
        self.workers.front().map(|worker| worker.since)
    }

    pub(super) fn tickets(&self) -> impl Iterator<Item = Ticket> {
        self.workers.iter().map(|worker| worker.ticket)
    }

    fn reply(&self, ticket: Ticket, topic: Option<TopicId>, worked: Worked, next: &mut Round) {
        let outcome = SelectorReply::Worked(WorkedAny {
            topic,
            worked,
            left_out: self.admitted.left_out.clone(),
        });
        next.reply_idempotent(ticket, Ok(GroupReply::Selector { outcome }));
    }
}

impl Work {
    pub(in crate::group::coordinator) fn has_selection(&self, id: &SelectionId) -> bool {
        self.selections.contains_key(id)
    }

    pub(in crate::group::coordinator) fn candidates(&self, id: &SelectionId) -> Vec<Candidate> {
        let selection = self.selections.get(id);
        selection.map_or_else(Vec::new, |selection| selection.candidates.clone())
    }

    pub(in crate::group::coordinator) fn add_selection(
        &mut self,
        now: Mono,
        id: &SelectionId,
        selector: &Selector,
        candidates: Vec<Candidate>,
    ) {
        self.selections
            .entry(id.clone())
            .or_insert_with(|| Selection {
                selector: selector.clone(),
                candidates,
                admitted: Admitted::default(),
                readmit_at: 0,
                workers: VecDeque::new(),
                used_at: now,
                check: None,
                awaited: BTreeSet::new(),
            });
    }

    pub(in crate::group::coordinator) fn needs_admission(
        &self,
        now: Mono,
        id: &SelectionId,
    ) -> bool {
        let selection = self.selections.get(id);
        selection.is_some_and(|selection| now >= selection.readmit_at)
    }

    /// Adds a worker to a selection. `admitted` must be set if [`Self::needs_admission`].
    pub(in crate::group::coordinator) fn wait_for_any(
        &mut self,
        now: Mono,
        id: &SelectionId,
        (ticket, take): (Ticket, Take),
        admitted: Option<Admitted>,
        next: &mut Round,
        actions: &mut Vec<Action>,
    ) {
        let Some(mut selection) = self.selections.remove(id) else {
            return next.reply_idempotent(ticket, Err(GroupError::Unavailable));
        };

        self.takers += 1;
        selection.workers.push_back(Waiting {
            ticket,
            take,
            since: now,
            until: now + take.wait_ms.clamp(NEWEST_MS, WORK_WAIT_MS_MAX),
            arrival: self.checks,
        });

        // Otherwise workers are already waiting, so nothing can be delivered now.
        let may_deliver = admitted.is_some() || selection.workers.len() == 1;
        if let Some(admitted) = admitted {
            self.set_topics(&id.0, &mut selection, admitted);
            selection.readmit_at = now + READMIT_MS;
            for topic in selection.admitted.ranks.keys() {
                self.serve_topic(now, &QueueId::new(&id.0, *topic), next, actions);
            }
        }
        if may_deliver {
            self.deliver_any(now, &id.0, &mut selection, next, actions);
        }
        self.put_back(now, id, selection);
    }

    /// Serves the selections that can be affected by a change to one queue.
    pub(super) fn serve_selections(
        &mut self,
        now: Mono,
        queue: &QueueId,
        next: &mut Round,
        actions: &mut Vec<Action>,
    ) {
        if self.topics.get(queue).is_none_or(|it| it.selections == 0) {
            return;
        }

        let own = self.selections_of(&queue.group);
        let mut ids: Vec<(Mono, SelectionId)> = own
            .filter(|(_, selection)| selection.admitted.ranks.contains_key(&queue.topic))
            .filter_map(|(id, selection)| Some((selection.waiting_since()?, id.clone())))
            .collect();
        ids.sort_unstable();
        for (_, id) in ids {
            let Some(mut selection) = self.selections.remove(&id) else {
                continue;
            };

            // Looking at all topics for each of their scans would take quadratic time.
            let is_last_result = selection.awaited.contains(&queue.topic)
                && self.check_topic(queue, selection.check.unwrap_or_default(), actions)
                && selection.awaited.remove(&queue.topic)
                && selection.awaited.is_empty();
            if is_last_result || self.topics.get(queue).is_some_and(Topic::may_deliver) {
                self.deliver_any(now, &id.0, &mut selection, next, actions);
            }
            self.put_back(now, &id, selection);
        }
    }

    /// Serves all selections, times out their workers, and drops those that are not used.
    pub(super) fn tick_selections(
        &mut self,
        now: Mono,
        next: &mut Round,
        actions: &mut Vec<Action>,
    ) {
        let mut selections = Vec::from_iter(std::mem::take(&mut self.selections));
        selections.sort_by_key(|(_, selection)| selection.waiting_since());

        let mut idle = 0;
        for (id, mut selection) in selections {
            if !selection.workers.is_empty() {
                self.deliver_any(now, &id.0, &mut selection, next, actions);
                self.time_out_workers(now, &id.0, &mut selection, next);
                self.put_back(now, &id, selection);
                continue;
            }

            let is_kept = now < selection.used_at + IDLE_MS && idle < IDLE_MAX;
            if !is_kept || now >= selection.readmit_at {
                self.release_topics(&id.0, &mut selection);
            }
            if is_kept {
                idle += 1;
                self.selections.insert(id, selection);
            }
        }
    }

    /// Returns a selection that was just in use to [`Work::selections`].
    fn put_back(&mut self, now: Mono, id: &SelectionId, mut selection: Selection) {
        selection.used_at = now;
        if selection.workers.is_empty() {
            selection.awaited.clear();
        }
        self.selections.insert(id.clone(), selection);
    }

    /// Makes a group's selections without workers give up their topics, which then no longer count
    /// as in use.
    pub(in crate::group::coordinator) fn release_idle_selections(&mut self, group: &GroupId) {
        let idle: Vec<(SelectionId, Selection)> = self
            .selections
            .extract_if(ids_of(group), |_, selection| selection.workers.is_empty())
            .collect();
        for (id, mut selection) in idle {
            self.release_topics(group, &mut selection);
            self.selections.insert(id, selection);
        }
    }

    fn release_topics(&mut self, group: &GroupId, selection: &mut Selection) {
        self.set_topics(group, selection, Admitted::default());
        selection.readmit_at = 0;
    }

    fn set_topics(&mut self, group: &GroupId, selection: &mut Selection, admitted: Admitted) {
        for topic in selection.admitted.ranks.keys() {
            if let Some(topic) = self.topics.get_mut(&QueueId::new(group, *topic)) {
                topic.selections -= 1;
            }
        }
        for topic in admitted.ranks.keys() {
            let topic = self.topics.entry(QueueId::new(group, *topic)).or_default();
            topic.selections += 1;
        }
        selection.admitted = admitted;
        selection.awaited.clear();
    }

    /// Reserves jobs for a selection's workers in their order of arrival, until none is left.
    fn deliver_any(
        &mut self,
        now: Mono,
        group: &GroupId,
        selection: &mut Selection,
        next: &mut Round,
        actions: &mut Vec<Action>,
    ) {
        let mut passed = 0;
        while let Some(worker) = selection.workers.get(passed).copied() {
            let Some((id, worked)) = self.take_any(now, group, selection, worker, actions) else {
                if selection.awaited.is_empty()
                    && self
                        .ready_of(group, selection)
                        .any(|(.., topic)| topic.has_suspects())
                    && self.held_by(group, selection, worker) != Holding::Nothing
                {
                    passed += 1;
                    continue;
                }
                break;
            };

            selection.workers.remove(passed);
            self.takers -= 1;
            for (receipt, _) in &worked.taken {
                self.changed.insert((id.clone(), receipt.partition));
            }
            selection.reply(worker.ticket, Some(id.topic), worked, next);

            // Resume the topic's scan now. A topic that is not being scanned counts as exhausted.
            self.serve_topic(now, &id, next, actions);
        }

        // A job of a later topic that appears from now on needs a new check.
        if selection.awaited.is_empty() {
            selection.check = None;
        }
    }

    /// Returns what a worker holds in all of its topics.
    fn held_by(&self, group: &GroupId, selection: &Selection, worker: Waiting) -> Holding {
        let topics = self.topics_of(group, selection);
        let held = topics.map(|(.., topic)| topic.held_by(worker.take));
        held.max().unwrap_or_default()
    }

    /// Reserves the jobs of one topic for `worker`: the one with the lowest rank, and among those
    /// the one that has waited longest for its turn. Topics whose jobs cannot be read come last,
    /// because those jobs return to the queue at once and would starve all later topics.
    fn take_any(
        &mut self,
        now: Mono,
        group: &GroupId,
        selection: &mut Selection,
        worker: Waiting,
        actions: &mut Vec<Action>,
    ) -> Option<(QueueId, Worked)> {
        let mut ready: Vec<(bool, usize, u64, TopicId)> = self
            .ready_of(group, selection)
            .filter(|(.., topic)| topic.may_deliver())
            .map(|(id, rank, topic)| {
                let is_unreadable = !topic.has_readable_job(self.entry(id));
                let only = selection.admitted.only.get(&id);
                (is_unreadable, rank, topic.last_delivery(only), id)
            })
            .collect();
        ready.sort_unstable();

        selection.awaited.clear();
        let mut checked_rank = 0;
        for (_, rank, _, topic) in ready {
            if rank > checked_rank && !self.check_earlier(group, selection, rank, worker, actions) {
                return None;
            }
            checked_rank = rank;

            let id = QueueId::new(group, topic);
            let conditions = self.scan_conditions(&id);
            let wanted = Wanted {
                take: worker.take,
                only: selection.admitted.only.get(&id.topic),
                holding: match self.topics.get(&id)?.has_suspects() {
                    true => self.held_by(group, selection, worker),
                    false => Holding::Nothing,
                },
            };
            let topic = self.topics.get_mut(&id)?;
            let worked = topic.reserve(now, wanted, conditions, &mut self.deliveries);
            if !worked.taken.is_empty() {
                return Some((id, worked));
            }
        }
        None
    }

    /// Returns whether all jobs are known that the topics before `rank` had when `worker` arrived
    /// (W5). Otherwise starts finding out.
    fn check_earlier(
        &mut self,
        group: &GroupId,
        selection: &mut Selection,
        rank: usize,
        worker: Waiting,
        actions: &mut Vec<Action>,
    ) -> bool {
        let check = match selection.check {
            Some(check) if check > worker.arrival => check,
            Some(_) | None => {
                self.checks += 1;
                self.checks
            }
        };
        selection.check = Some(check);

        for (topic, earlier) in &selection.admitted.ranks {
            if *earlier < rank && !self.check_topic(&QueueId::new(group, *topic), check, actions) {
                selection.awaited.insert(*topic);
            }
        }
        selection.awaited.is_empty()
    }

    fn check_topic(&mut self, id: &QueueId, check: u64, actions: &mut Vec<Action>) -> bool {
        let topic = self.topics.get_mut(id);
        topic.is_none_or(|topic| topic.check_end(id, check, actions))
    }

    /// Sends an empty response to the workers that have timed out.
    fn time_out_workers(
        &mut self,
        now: Mono,
        group: &GroupId,
        selection: &mut Selection,
        next: &mut Round,
    ) {
        if selection.workers.iter().all(|worker| now < worker.until) {
            return;
        }

        let is_scanning = !selection.awaited.is_empty()
            || self
                .topics_of(group, selection)
                .any(|(.., topic)| topic.is_scanning());
        let grace_ms = if is_scanning { FIRST_PEEK_MS } else { 0 };
        let (topic, worked) = self.without_jobs(group, selection);

        for worker in std::mem::take(&mut selection.workers) {
            if now < worker.until.max(worker.since + grace_ms) {
                selection.workers.push_back(worker);
            } else {
                self.takers -= 1;
                selection.reply(worker.ticket, topic, worked.clone(), next);
            }
        }
    }

    /// Returns the response that explains why a selection has no jobs, with the first topic that is
    /// blocked.
    fn without_jobs(&self, group: &GroupId, selection: &Selection) -> (Option<TopicId>, Worked) {
        let topics = || self.topics_of(group, selection);
        let is_memory_full = self.is_out_of_memory(group);
        let (topic, blocked) = topics()
            .find_map(|(id, _, topic)| Some((id, topic.blocked(is_memory_full)?)))
            .unzip();

        // `Records` is the lowest value, so it is reported only if all topics are exhausted.
        let unchecked = (!selection.awaited.is_empty()).then_some(WaitingFor::Unknown);
        let causes = topics().map(|(.., topic)| topic.waiting_for());
        let waiting_for = causes.chain(unchecked).max();

        let worked = Worked {
            waiting_for: waiting_for.or(Some(WaitingFor::Records)),
            paused: topics().next().is_some() && topics().all(|(.., it)| it.settings.paused),
            blocked,
            ..Worked::default()
        };
        (topic, worked)
    }

    /// Returns the id, the rank and the state of each of a selection's topics.
    fn topics_of<'a>(
        &'a self,
        group: &'a GroupId,
        selection: &'a Selection,
    ) -> impl Iterator<Item = (TopicId, usize, &'a Topic)> {
        let ranks = selection.admitted.ranks.iter();
        ranks.filter_map(move |(id, rank)| {
            Some((*id, *rank, self.topics.get(&QueueId::new(group, *id))?))
        })
    }

    /// Like [`Self::topics_of`], but leaves out the topics that have no ready job.
    fn ready_of<'a>(
        &'a self,
        group: &GroupId,
        selection: &'a Selection,
    ) -> impl Iterator<Item = (TopicId, usize, &'a Topic)> {
        self.ready.range(QueueId::all_of(group)).filter_map(|id| {
            let rank = selection.admitted.ranks.get(&id.topic)?;
            Some((id.topic, *rank, self.topics.get(id)?))
        })
    }

    fn selections_of(&self, group: &GroupId) -> impl Iterator<Item = (&SelectionId, &Selection)> {
        self.selections.range(ids_of(group))
    }

    /// Counts the workers of all selections that include a topic.
    pub(super) fn selecting_workers(&self, group: &GroupId, topic: TopicId) -> usize {
        self.selections_of(group)
            .filter(|(_, selection)| selection.admitted.ranks.contains_key(&topic))
            .map(|(_, selection)| selection.workers.len())
            .sum()
    }

    /// Makes a group's workers send their topics again, because a change of settings can affect
    /// which topics are admitted.
    pub(in crate::group::coordinator) fn reselect(&mut self, group: &GroupId, next: &mut Round) {
        self.drop_selections(|own, _| own == group, &SelectorReply::NeedsCandidates, next);
    }

    /// Makes the workers of the queues that match `is_deleted` send their topics again.
    pub(super) fn reselect_without(
        &mut self,
        is_deleted: impl Fn(&QueueId) -> bool,
        next: &mut Round,
    ) {
        let is_affected = |group: &GroupId, selection: &Selection| {
            let mut topics = selection.admitted.ranks.keys();
            topics.any(|topic| is_deleted(&QueueId::new(group, *topic)))
        };
        self.drop_selections(is_affected, &SelectorReply::NeedsCandidates, next);
    }

    /// Ends the wait of the workers whose selector matches a topic that is new in `image`.
    pub(super) fn announce_topics(&mut self, image: &Image, next: &mut Round) {
        if self.selections.is_empty() {
            return;
        }

        let new: Vec<&TopicName> = image
            .topics
            .iter()
            .filter(|(id, _)| self.entry(**id).is_none())
            .map(|(_, entry)| &entry.name)
            .collect();
        let is_affected = |_: &GroupId, selection: &Selection| {
            new.iter()
                .any(|name| selection.selector.rank(name.as_str()).is_some())
        };
        self.drop_selections(is_affected, &SelectorReply::NewTopic, next);
    }

    fn drop_selections(
        &mut self,
        is_dropped: impl Fn(&GroupId, &Selection) -> bool,
        outcome: &SelectorReply,
        next: &mut Round,
    ) {
        let dropped: Vec<(SelectionId, Selection)> = self
            .selections
            .extract_if(.., |id, selection| is_dropped(&id.0, selection))
            .collect();
        for ((group, _), mut selection) in dropped {
            self.release_topics(&group, &mut selection);
            self.takers -= selection.workers.len();
            for ticket in selection.tickets() {
                let outcome = outcome.clone();
                next.reply_idempotent(ticket, Ok(GroupReply::Selector { outcome }));
            }
        }
    }
}
