//! Runs the copier, and applies snapshots of the source's other state.
//!
//! A snapshot reads the groups and the delayed records first, and the log ends last. It is applied
//! once every mirror has reached those ends. Otherwise a job could count as finished while its
//! output is missing. Only a stalled topic is left out, because it could hold up the others for
//! days. A promotion leaves nothing out.

use super::access::{self, AccessCopy};
use super::cluster::Cluster;
use super::content::{End, each};
use super::copier::{Copier, Slot};
use super::delayed::{Delayed, Witness};
use super::groups::{Ends, Groups};
use super::plan::{CLAIMED, LOST_DELAYED, Link, Plan, Planner};
use super::selectors::Selectors;
use super::source::Source;
use crate::exit::Failure;
use crate::signals::say;
use crate::snapshot::GroupState;
use pubsub_core::amount;
use pubsub_core::ids::{Offset, Reader, TopicName};
use pubsub_core::mirror::wire::{Action, ITEMS_MAX, ItemResult, ModeChange, Report};
use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use tokio::sync::OnceCell;
use tokio::time::Instant;

/// How often a snapshot checks whether the mirrors have reached its ends.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The longest pause between two reports. Other workers take a mirror without reports as abandoned.
const REPORT_INTERVAL_MAX: Duration = Duration::from_secs(10);

/// How long a reader counts as hidden before the source is asked again. That only delays a removal.
const HIDDEN_RECHECK_INTERVAL: Duration = Duration::from_secs(60);

/// How much later than in the source a mirror's job may be retried.
const DELAY_TOLERANCE_MS: u64 = 60_000;

/// Parses a duration such as `5s`.
pub(super) fn duration(text: &str) -> Result<Duration, String> {
    let ms = amount::milliseconds(text).filter(|ms| (1..=86_400_000).contains(ms));
    ms.map(Duration::from_millis)
        .ok_or_else(|| "use a duration of at most a day, such as 500ms, 5s or 10m".to_owned())
}

/// When a session ends, unless the plan changes first.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Goal {
    Forever,
    Snapshot,
    /// A snapshot whose ends can no longer change.
    FinalSnapshot,
}

struct Snapshot {
    taken: Instant,
    /// When all of `groups` had been read.
    read: Instant,
    groups: GroupState,
    /// One for each of the copier's slots. `None` if the snapshot leaves the slot's topic out.
    ends: Vec<Option<Offset>>,
}

/// Why a snapshot does not copy all of a topic's state, by the topic's name.
type Omissions = BTreeMap<String, String>;

/// The work on one plan.
struct PlanRun<'a> {
    plan: &'a Plan,
    copier: &'a Copier<'a>,
    goal: Goal,
    delayed: Delayed,
    /// The snapshot that waits for the copier.
    waiting: Option<Snapshot>,
    /// When the last applied snapshot was taken.
    applied: Option<Instant>,
    /// The same for each topic, without the snapshots that left it out.
    applied_to: BTreeMap<TopicName, Instant>,
    /// Each slot's lag in this round, if it is known.
    lags: Vec<Option<u64>>,
    /// What the last snapshot left out.
    omissions: Omissions,
    /// When the source last refused to show a reader's progress in a topic.
    hidden: BTreeMap<(String, Reader), Instant>,
    /// Whether a plan has failed. Either cluster may have been replaced since.
    has_lost_contact: bool,
}

impl PlanRun<'_> {
    fn may_leave_out(&self, slot: &Slot<'_>) -> bool {
        self.goal == Goal::Forever && slot.is_stalled()
    }
}

enum Round {
    Continue,
    Applied,
    PlanChanged,
}

pub(super) struct Worker<'a> {
    source: &'a Source,
    target: &'a Cluster,
    planner: Planner,
    interval: Duration,
    /// Present with `--grants`.
    access: Option<AccessCopy<'a>>,
    witness: Witness,
    /// The lines of the last round, which are not printed again.
    printed: BTreeSet<String>,
}

impl<'a> Worker<'a> {
    pub(super) fn new(
        source: &'a Source,
        target: &'a Cluster,
        planner: Planner,
        interval: Duration,
    ) -> Self {
        Self {
            source,
            target,
            planner,
            interval,
            access: None,
            witness: Witness::default(),
            printed: BTreeSet::new(),
        }
    }

    pub(super) fn copy_grants(&mut self) -> Result<(), Failure> {
        self.access = Some(AccessCopy::new(self.source)?);
        Ok(())
    }

    pub(super) fn copies_grants(&self) -> bool {
        self.access.is_some()
    }

    async fn update_access(&mut self) -> Result<(), Failure> {
        match &mut self.access {
            Some(access) => access.update(self.target).await,
            None => Ok(()),
        }
    }

    /// Fails if the grants cannot be read although they are to be copied. Warns if they are not.
    pub(super) async fn check_access(&self) -> Result<(), Failure> {
        if let Some(copy) = &self.access {
            return copy.read().await.map(drop);
        }
        access::warn(Some(self.source), self.target).await;
        Ok(())
    }

    /// Returns only if the very first requests are rejected, as they are with a wrong token.
    pub(super) async fn run(&mut self) -> Failure {
        let mut has_started = false;
        loop {
            match self.plan().await {
                Ok(plan) => {
                    if !has_started
                        && let Err(failure) = self.check_access().await
                        && failure.is_rejection()
                    {
                        return failure;
                    }
                    has_started = true;
                    self.session(&plan, Goal::Forever).await;
                }
                Err(failure)
                    if !has_started && failure.is_rejection() && !failure.is_unsupported() =>
                {
                    return failure;
                }
                Err(failure) => self.retry_after(&failure).await,
            }
        }
    }

    pub(super) async fn plan(&mut self) -> Result<Plan, Failure> {
        self.planner.plan(self.source, self.target).await
    }

    /// Prints a failure, and pauses before the next attempt.
    pub(super) async fn retry_after(&mut self, failure: &Failure) {
        self.print(BTreeSet::from([format!("[WARN] {}", failure.message())]));
        tokio::time::sleep(self.interval.min(REPORT_INTERVAL_MAX)).await;
    }

    /// Copies the plan's topics. Returns the ends of the snapshot that reached the goal, or `None` if
    /// the plan is outdated.
    pub(super) async fn session(&mut self, plan: &Plan, goal: Goal) -> Option<Ends> {
        // The target may have been rebuilt.
        if let Some(access) = &mut self.access {
            access.is_current = false;
        }

        let copier = Copier::new(self.source, self.target, plan);
        let mut session = PlanRun {
            plan,
            copier: &copier,
            goal,
            delayed: Delayed::default(),
            waiting: None,
            applied: None,
            applied_to: BTreeMap::new(),
            lags: Vec::new(),
            omissions: Omissions::new(),
            hidden: BTreeMap::new(),
            has_lost_contact: false,
        };

        let has_reached = tokio::select! {
            () = copier.run() => false,
            has_reached = self.supervise(&mut session) => has_reached,
        };
        let copied = copier.slots.iter().map(|it| it.copied.get());
        has_reached.then(|| ends_by_name(&copier.slots, copied))
    }

    async fn supervise(&mut self, session: &mut PlanRun<'_>) -> bool {
        loop {
            let started = Instant::now();
            let next_round = started + self.interval.min(REPORT_INTERVAL_MAX);
            let round = self.round(session, started, next_round).await;
            self.report(session, round.as_ref().err()).await;

            match round {
                Ok(Round::PlanChanged) => return false,
                Ok(Round::Applied) if session.goal != Goal::Forever => return true,
                Ok(Round::Applied | Round::Continue) | Err(_) => {
                    tokio::time::sleep_until(next_round).await;
                }
            }
        }
    }

    /// Takes a snapshot if one is due, measures the lag, and applies the snapshot if the copier
    /// reaches its ends before `until`.
    async fn round(
        &mut self,
        session: &mut PlanRun<'_>,
        taken: Instant,
        until: Instant,
    ) -> Result<Round, Failure> {
        session.lags.clear();
        let is_due = session.waiting.is_none()
            && !session.plan.links.is_empty()
            && session.applied.is_none_or(|at| taken >= at + self.interval);
        let groups = if is_due {
            Some(self.read_state(session).await)
        } else {
            None
        };

        // Only now, because the state may refer to a new partition or dead-letter topic.
        if !self.is_current(session).await? {
            return Ok(Round::PlanChanged);
        }
        if matches!(groups, Some(Ok(_))) && self.stop_for_lost_delayed(session) {
            return Ok(Round::PlanChanged);
        }

        let ends = self.read_ends(session).await;
        if let Some(groups) = groups {
            let ends = usable_ends(session, ends)?;
            session.waiting = Some(Snapshot {
                taken,
                read: Instant::now(),
                groups: groups?,
                ends,
            });
        }

        let Some(snapshot) = reached_snapshot(session, until).await else {
            return Ok(Round::Continue);
        };
        self.apply(session, &snapshot).await?;
        session.applied = Some(snapshot.taken);

        // Once clients have moved, the target's grants may be the newer ones.
        if session.goal != Goal::Forever || session.plan.promoted.is_empty() {
            self.update_access().await?;
        }
        Ok(Round::Applied)
    }

    async fn read_state(&mut self, session: &mut PlanRun<'_>) -> Result<GroupState, Failure> {
        let groups = self.source.groups().await?;
        self.planner.selection.add_dead_letter_topics(&groups);

        let mut delayed = std::mem::take(&mut session.delayed);
        // After a rollback, the cursors belong to another log.
        if session.copier.has_recovered.take() {
            delayed = Delayed::default();
        }
        delayed
            .add_missing(self.source, self.target, session.plan, &mut self.witness)
            .await?;
        session.delayed = delayed;
        Ok(groups)
    }

    /// Plans again, and returns whether the session can continue.
    async fn is_current(&mut self, session: &mut PlanRun<'_>) -> Result<bool, Failure> {
        let slots = session.copier.slots.iter();
        let diverged: Vec<_> = slots.filter(|it| it.has_diverged.get()).collect();
        let plan = self.plan().await;
        session.has_lost_contact |= plan.is_err();
        if !plan?.is_like(session.plan) || session.has_lost_contact {
            return Ok(false);
        }

        // A difference counts only now, because compaction may just have been turned on.
        for slot in &diverged {
            let place = slot.error.borrow().clone().unwrap_or_default();
            self.planner.diverged.insert(slot.link.name.clone(), place);
        }
        Ok(diverged.is_empty())
    }

    /// Stops the mirrors whose next snapshot would delete the only copy of delayed records. Returns
    /// whether there are any.
    fn stop_for_lost_delayed(&mut self, session: &PlanRun<'_>) -> bool {
        let links = session.delayed.take_losses(&mut self.witness);
        for link in &links {
            let name = session.plan.links[*link].name.clone();
            self.planner.diverged.insert(name, LOST_DELAYED.to_owned());
        }
        !links.is_empty()
    }

    /// Returns the source's end for each slot, and notes the lags.
    async fn read_ends(&self, session: &mut PlanRun<'_>) -> Vec<ItemResult<End>> {
        let slots = &session.copier.slots;
        let ends_of = |some: &[Slot<'_>]| {
            let positions = some.iter().map(|it| it.link.position(it.partition, 0));
            self.source.ends(positions.collect())
        };

        let mut ends = Vec::with_capacity(slots.len());
        for some in slots.chunks(ITEMS_MAX) {
            match ends_of(some).await {
                // One topic that may not be read fails the whole request.
                Err(failure) if failure.is_rejection() => {
                    for topic in some.chunk_by(|one, next| one.link == next.link) {
                        ends.extend(each(ends_of(topic).await, topic.len()));
                    }
                }
                read => ends.extend(each(read, some.len())),
            }
        }

        let lags = slots.iter().zip(&ends).map(|(slot, end)| {
            let end = end.as_ref().ok()?.offset;
            Some(end.saturating_sub(slot.copied.get()?))
        });
        session.lags = lags.collect();
        ends
    }

    async fn apply(&self, session: &mut PlanRun<'_>, snapshot: &Snapshot) -> Result<(), Failure> {
        let plan = session.plan;
        let ends = ends_by_name(&session.copier.slots, snapshot.ends.iter().copied());
        let held = held_topics(&session.copier.slots, snapshot);
        let mut links = plan.links.clone();
        links.retain(|link| !held.contains_key(link.name.as_str()));

        let mut current = self.target.groups().await?;
        session.omissions = self
            .spare_hidden(&links, &snapshot.groups, &mut current, &mut session.hidden)
            .await?;
        session.omissions.extend(held);
        if let Some((topic, reason)) = session.omissions.first_key_value()
            && session.goal != Goal::Forever
        {
            return Err(Failure::local(reason).about(&format!("topic {topic}")));
        }

        // Delays are relative, so they differ by the time that reading and applying them takes. A
        // fixed tolerance would make a slow worker copy millions of jobs again in every round.
        let reading_ms = u64::try_from(snapshot.read.elapsed().as_millis()).unwrap_or_default();
        let groups = Groups {
            target: self.target,
            links: &links,
            ends: &ends,
            read: snapshot.read,
            tolerance_ms: match session.goal {
                Goal::Forever | Goal::Snapshot => DELAY_TOLERANCE_MS + 3 * reading_ms,
                Goal::FinalSnapshot => 0,
            },
            stages: plan.has_level_11,
        };
        groups.copy(&snapshot.groups, &current).await?;
        // Kafka has no selectors, so those in the target were prepared for the migration.
        if !self.source.is_kafka() {
            let selectors = Selectors {
                source: self.source,
                target: self.target,
                selection: &self.planner.selection,
                links: &links,
                listing: OnceCell::new(),
            };
            selectors
                .copy(&snapshot.groups.selectors, &current.selectors)
                .await?;
        }

        let mut delayed = std::mem::take(&mut session.delayed);
        delayed
            .remove_surplus(self.target, &plan.links, &links)
            .await?;
        session.delayed = delayed;

        let applied = links.into_iter().map(|link| (link.name, snapshot.taken));
        session.applied_to.extend(applied);
        Ok(())
    }

    /// Takes the readers that the source hides out of `current`, so that they are not removed.
    async fn spare_hidden(
        &self,
        links: &[Link],
        wanted: &GroupState,
        current: &mut GroupState,
        hidden: &mut BTreeMap<(String, Reader), Instant>,
    ) -> Result<Omissions, Failure> {
        let mut absent = current.absent_from(wanted);
        absent.retain(|(topic, _)| Link::index_of(links, topic).is_some());
        hidden.retain(|key, at| absent.contains(key) && at.elapsed() < HIDDEN_RECHECK_INTERVAL);

        let mut omissions = Omissions::new();
        for (topic, reader) in absent {
            if let Entry::Vacant(unknown) = hidden.entry((topic.clone(), reader.clone())) {
                if !self.source.hides(&reader, &topic).await? {
                    continue;
                }
                unknown.insert(Instant::now());
            }

            current.remove(&topic, &reader);
            let subject = match reader {
                Reader::Group(id) => format!("group {id}"),
                Reader::Consumer(_) | Reader::Anonymous => "a tenant's consumer".to_owned(),
            };
            let reason = format!(
                "the source's credentials may not read {subject}, so its progress is not updated"
            );
            omissions.insert(topic, reason);
        }
        Ok(omissions)
    }

    /// Tells the target and the user how the round went.
    async fn report(&mut self, session: &PlanRun<'_>, failure: Option<&Failure>) {
        let plan = session.plan;
        let mut reports = link_reports(session, failure);
        let mut lines = BTreeSet::from([summary(plan)]);
        lines.extend(plan.divergence());

        for (name, stop) in &plan.stopped {
            lines.insert(match stop.reason.as_str() {
                CLAIMED => "[info] another worker or a promotion has taken over mirrors".to_owned(),
                reason => format!("[WARN] topic {name} is not copied: {reason}"),
            });
        }
        match failure {
            Some(failure) => {
                lines.insert(format!("[WARN] {}", failure.message()));
            }
            None => lines.extend(reports.iter().filter_map(|(name, _, report)| {
                Some(format!("[WARN] topic {name}, {}", report.problem.as_ref()?))
            })),
        }

        for (name, stop) in &plan.stopped {
            let report = Report {
                problem: Some(stop.reason.clone()),
                ..Report::default()
            };
            reports.extend(stop.generation.map(|generation| (name, generation, report)));
        }
        let changes: Vec<_> = reports
            .into_iter()
            .map(|(name, generation, report)| ModeChange {
                topic: name.clone(),
                action: Action::Report { generation, report },
            })
            .collect();

        // A report that is refused needs no warning, because the next plan finds the cause.
        if let Err(failure) = self.target.change(&changes).await {
            lines.insert(format!("[WARN] can't report: {}", failure.message()));
        }
        self.print(lines);
    }

    /// Returns the first warning of the last round.
    pub(super) fn last_warning(&self) -> Option<&str> {
        let mut lines = self.printed.iter();
        lines.find_map(|line| line.strip_prefix("[WARN] "))
    }

    fn print(&mut self, lines: BTreeSet<String>) {
        lines.difference(&self.printed).for_each(|line| say(line));
        self.printed = lines;
    }
}

/// Returns the offsets, unless a required end is unknown, or is not final although it must be.
fn usable_ends(
    session: &PlanRun<'_>,
    ends: Vec<ItemResult<End>>,
) -> Result<Vec<Option<Offset>>, Failure> {
    let usable = session.copier.slots.iter().zip(ends).map(|(slot, end)| {
        let reason = match end {
            Ok(end) if end.is_final || session.goal != Goal::FinalSnapshot => {
                return Ok(Some(end.offset));
            }
            Ok(_) => "waiting for open transactions and for replication in the source".to_owned(),
            Err(_) if session.may_leave_out(slot) => return Ok(None),
            Err(reason) => reason,
        };
        Err(Failure::local(format!(
            "topic {}, partition {}: {reason}",
            slot.link.name, slot.partition
        )))
    });
    usable.collect()
}

/// Takes the waiting snapshot, if the copier reaches its ends before `until`.
async fn reached_snapshot(session: &mut PlanRun<'_>, until: Instant) -> Option<Snapshot> {
    let has_reached = |slot: &Slot<'_>, end| slot.has_page.get() && slot.copied.get() >= Some(end);
    loop {
        let ends = &session.waiting.as_ref()?.ends;
        let slots = &session.copier.slots;
        let mut pairs = slots.iter().zip(ends);
        if pairs.all(|(slot, end)| {
            end.is_none_or(|end| has_reached(slot, end)) || session.may_leave_out(slot)
        }) {
            let mut snapshot = session.waiting.take()?;
            for (slot, end) in slots.iter().zip(&mut snapshot.ends) {
                end.take_if(|end| !has_reached(slot, *end));
            }
            return Some(snapshot);
        }

        if Instant::now() >= until {
            return None;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Returns the topics that lack records of the snapshot, and those whose state counts on them.
fn held_topics(slots: &[Slot<'_>], snapshot: &Snapshot) -> Omissions {
    let left_out = slots
        .iter()
        .zip(&snapshot.ends)
        .filter(|(_, end)| end.is_none());
    let stalled: BTreeSet<_> = left_out.map(|(slot, _)| slot.link.name.as_str()).collect();

    let reason = |topic| format!("snapshots wait for the records of topic {topic}");
    let mut held = Omissions::new();
    for (topic, to) in snapshot
        .groups
        .moves()
        .filter(|(_, to)| stalled.contains(to))
    {
        held.insert(topic.clone(), reason(to));
    }
    held.extend(
        stalled
            .into_iter()
            .map(|topic| (topic.to_owned(), reason(topic))),
    );
    held
}

fn ends_by_name(slots: &[Slot<'_>], ends: impl Iterator<Item = Option<Offset>>) -> Ends {
    let keys = slots
        .iter()
        .map(|slot| (slot.link.name.to_string(), slot.partition));
    keys.zip(ends)
        .filter_map(|(key, end)| Some((key, end?)))
        .collect()
}

/// Returns the name, the generation and the report of each link.
fn link_reports<'a>(
    session: &PlanRun<'a>,
    failure: Option<&Failure>,
) -> Vec<(&'a TopicName, u64, Report)> {
    let plan = session.plan;
    // The topics of one snapshot get the same age, so that a promotion can tell which it left out.
    let now = Instant::now();
    let age_ms = |at: Instant| u64::try_from((now - at).as_millis()).unwrap_or(u64::MAX);

    let mut reports = Vec::new();
    let mut first = 0;
    for link in &plan.links {
        let range = first..first + link.partitions as usize;
        first = range.end;
        let lags = session.lags.get(range.clone());
        let slots = &session.copier.slots[range];

        let earlier = plan.reported.get(&link.name);
        let expired: u64 = slots.iter().map(|slot| slot.expired.get()).sum();
        let error = slots.iter().find_map(Slot::problem);
        let report = Report {
            lag_records: lags.and_then(|lags| lags.iter().copied().sum()),
            expired_records: expired + earlier.map_or(0, |copy| copy.expired_records),
            snapshot_age_ms: session.applied_to.get(&link.name).copied().map(age_ms),
            problem: error
                .or_else(|| failure.map(|it| it.message().to_owned()))
                .or_else(|| session.omissions.get(link.name.as_str()).cloned()),
        };
        reports.push((&link.name, link.generation, report));
    }
    reports
}

fn summary(plan: &Plan) -> String {
    let copied = plan.links.len();
    match plan.promoted.len() {
        0 => format!("[info] copying {copied} topic(s)"),
        promoted => format!("[info] copying {copied} topic(s); {promoted} were promoted"),
    }
}
