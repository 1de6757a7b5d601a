//! Compares the topics of both clusters, claims the mirrors, and copies their settings.

use super::cluster::Cluster;
use super::content::SourceTopic;
use super::selection::Selection;
use super::source::Source;
use super::takeover::{Findings, Takeover};
use crate::exit::Failure;
use crate::output::list;
use crate::signals::say;
use pubsub_core::control::kafka_settings::compaction_timing;
use pubsub_core::control::mirrored_config;
use pubsub_core::feature::Feature;
use pubsub_core::ids::{Offset, TopicName};
use pubsub_core::mirror::wire::{
    Action, Follow, ListedTopic, Listing, ModeChange, Position, StateChange, StateEdit,
};
use pubsub_core::mirror::{CopyStatus, Mode, Origin, Predecessor, promotion_stamp};
use pubsub_core::wire::formats::ValueFormat;
use std::collections::{BTreeMap, BTreeSet};
use tokio::time::Instant;

/// Why a mirror stops. Only the worker that saw the source before can find that out, so the others
/// recognize this text in the mirror's status. Do not reword it.
pub(super) const LOST_DELAYED: &str = "the source has lost delayed records that the mirror has";

/// A worker that was fenced claims a mirror again if nobody has reported for this many
/// milliseconds. That happens after an abandoned promotion.
const ABANDONED_MS: u64 = 60_000;

/// Why a worker gives way. This is no fault.
pub(super) const CLAIMED: &str = "another worker or a promotion has claimed the mirror";

pub(super) const FRESH_COPY: &str = "to copy the source again, save the records that only the \
    target has, and delete the topic there";
const DELETED: &str = "the source's topic was deleted; delete the mirror too, or keep its records \
    with `pubsub mirror promote --force --topic NAME`";
const HIDDEN: &str = "the source does not show the topic or its settings; check the permissions of \
    the source's credentials, and keep the mirror";
const UNCLEAN: &str = "the source allows unclean elections, which can give an offset to another \
    record; turn them off for the source's topic, or for Kafka, accept that risk with \
    --source-allow-unclean-elections";
/// An older target would give the strings of such a topic other bytes.
const NEEDS_LEVEL_11: &str = "its value format needs feature level 11: upgrade the target first";
const SWITCHED: &str = "other topics were promoted; to create mirrors, leave those out of --topic";
const LEFT_WRITABLE: &str = "both clusters accept writes, because the source's topic was promoted \
    while the target's stayed writable; keep clients away from the target, save the records that \
    only it has, and delete the topic there";

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Role {
    /// Gives way to a worker that claims a mirror later.
    Standby,
    /// Never gives way.
    Promotion,
}

/// A mirror that this worker has claimed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Link {
    pub(super) name: TopicName,
    pub(super) generation: u64,
    pub(super) source_id: String,
    /// 0 if the source has no modes, or was never frozen.
    pub(super) source_generation: u64,
    pub(super) partitions: u32,
    /// How long tombstones are kept, if compaction may have removed records.
    pub(super) tombstone_ms: Option<i64>,
    /// The time until which earlier settings may have removed tombstones.
    pub(super) tombstones_expired_ms: Option<i64>,
}

impl Link {
    pub(super) fn position(&self, partition: u32, from: Offset) -> Position {
        Position {
            topic: self.name.clone(),
            topic_id: Some(self.source_id.clone()),
            partition,
            from,
        }
    }

    pub(super) fn change(&self, edit: StateEdit) -> StateChange {
        StateChange {
            topic: self.name.clone(),
            generation: self.generation,
            edit,
        }
    }

    /// Finds a topic among a plan's links.
    pub(super) fn index_of(links: &[Self], topic: &str) -> Option<usize> {
        let found = links.binary_search_by(|link| link.name.as_str().cmp(topic));
        found.ok()
    }
}

/// Why a selected topic is not being copied.
pub(super) struct Stop {
    pub(super) reason: String,
    /// Whether only a person can resolve it.
    pub(super) is_permanent: bool,
    /// The mirror's generation, if the reason is to be reported there.
    pub(super) generation: Option<u64>,
}

#[derive(Default)]
pub(super) struct Plan {
    /// Sorted by name.
    pub(super) links: Vec<Link>,
    /// What earlier workers reported about the links.
    pub(super) reported: BTreeMap<TopicName, CopyStatus>,
    pub(super) stopped: BTreeMap<TopicName, Stop>,
    /// The selected topics whose mirrors were promoted.
    pub(super) promoted: Vec<TopicName>,
    /// Those of `promoted` that the source accepts writes for too.
    pub(super) writable_in_both: Vec<TopicName>,
    /// The source's topics that are not selected.
    pub(super) left_out: Vec<TopicName>,
    /// Whether the target can apply the parts of a queue together, and take idempotency keys.
    pub(super) has_level_11: bool,
    /// Whether a topic was to be reserved, so that the next plan can check it.
    has_reserved: bool,
}

impl Plan {
    pub(super) fn is_like(&self, other: &Self) -> bool {
        self.links == other.links
            && self.stopped.keys().eq(other.stopped.keys())
            && self.permanent_reasons().eq(other.permanent_reasons())
            && self.writable_in_both == other.writable_in_both
            && self.has_level_11 == other.has_level_11
    }

    fn permanent_reasons(&self) -> impl Iterator<Item = &String> {
        let stops = self.stopped.values().filter(|stop| stop.is_permanent);
        stops.map(|stop| &stop.reason)
    }

    /// Returns a warning if promoted topics can diverge from the source's.
    pub(super) fn divergence(&self) -> Option<String> {
        (!self.writable_in_both.is_empty()).then(|| {
            format!(
                "[WARN] both clusters accept writes to these topics, so their records may differ: \
                 {}. Keep clients away from one cluster, save the records that only it has, delete \
                 the topics there, and mirror them from the other",
                list(&self.writable_in_both)
            )
        })
    }

    pub(super) fn names(&self) -> Vec<TopicName> {
        self.links.iter().map(|link| link.name.clone()).collect()
    }
}

/// What to do about one topic.
enum Step {
    /// Continue with this generation, which the worker holds.
    Keep(u64),
    Claim,
    /// Claim an ordinary topic, if it has no records and no other state. An operator may have
    /// created it.
    ClaimIfUnused,
    /// Freeze an ordinary topic that seems empty, so that it can be checked reliably.
    Reserve,
    Stop(Stop),
}

pub(super) struct Planner {
    role: Role,
    pub(super) selection: Selection,
    replication_factor: Option<u32>,
    /// The generations that this worker has claimed.
    claims: BTreeMap<TopicName, u64>,
    /// The mirrors whose records differ from the source's, with the place.
    pub(super) diverged: BTreeMap<TopicName, String>,
    /// The mirrors that were seen compacted. Their gaps remain if compaction is turned off.
    compacted: BTreeSet<TopicName>,
    findings: Findings,
}

impl Planner {
    pub(super) fn new(role: Role, selection: Selection, replication_factor: Option<u32>) -> Self {
        Self {
            role,
            selection,
            replication_factor,
            claims: BTreeMap::new(),
            diverged: BTreeMap::new(),
            compacted: BTreeSet::new(),
            findings: Findings::default(),
        }
    }

    /// Brings the target's topics in line with the source's, and returns those to copy.
    pub(super) async fn plan(
        &mut self,
        source: &Source,
        target: &Cluster,
    ) -> Result<Plan, Failure> {
        // Forgetting is as safe as restarting the worker. A promotion relies on its changes.
        if self.role == Role::Standby {
            target.forget_lost_changes();
        }

        let plan = self.plan_once(source, target).await?;
        if !plan.has_reserved {
            return Ok(plan);
        }
        self.plan_once(source, target).await
    }

    async fn plan_once(&mut self, source: &Source, target: &Cluster) -> Result<Plan, Failure> {
        let mut sources = source.topics().await.map_err(Failure::of_source)?;
        let targets = target.list(true).await.map_err(|it| it.about("target"))?;
        if sources.cluster_id == targets.cluster_id.to_string() {
            return Err(Failure::usage(
                "the source and the target are the same cluster",
            ));
        }

        let has_level_11 = targets.feature_level >= Feature::Release0_6.level();
        if !matches!(source, Source::Pubsub(_)) {
            choose_formats(&mut sources.topics, &targets, has_level_11);
        }

        let mut plan = Plan {
            has_level_11,
            ..Plan::default()
        };
        let mut unmatched = self.survey(&sources.cluster_id, &targets);
        let has_switched = self.has_switched(&sources.cluster_id, &targets);
        let mut takeover = Takeover::new(target, &targets);
        let mut changes = Vec::new();
        for topic in &sources.topics {
            let origin = Origin {
                cluster_id: sources.cluster_id.clone(),
                topic_id: topic.id.clone(),
            };
            let own = unmatched.remove(&topic.name);
            if own.is_some_and(|own| is_promoted(own, &origin)) {
                if self.selection.is_open() || self.selection.contains(topic.name.as_str()) {
                    plan.promoted.push(topic.name.clone());
                    // Kafka cannot be frozen, so its topics always stay writable.
                    if matches!(source, Source::Pubsub(_)) && is_writable_in_both(topic, own) {
                        plan.writable_in_both.push(topic.name.clone());
                    }
                }
                continue;
            }
            // Skipping mirrors lets workers run in both directions, ready for switching back.
            if topic.mirror.mode == Mode::Mirror {
                continue;
            }
            if !self.selection.contains(topic.name.as_str()) {
                plan.left_out.push(topic.name.clone());
                continue;
            }

            let step = match self.step(topic, &origin, own, &targets) {
                _ if own.is_some_and(|own| was_left_writable(topic, own, &targets)) => {
                    Step::Stop(permanent(LEFT_WRITABLE, None))
                }
                _ if topic.settings.config.value_format == ValueFormat::Auto && !has_level_11 => {
                    Step::Stop(transient(NEEDS_LEVEL_11.to_owned()))
                }
                Step::Claim | Step::ClaimIfUnused if has_switched && is_ordinary(own) => {
                    Step::Stop(permanent(SWITCHED, None))
                }
                Step::ClaimIfUnused => {
                    check_unused(target, topic, own, &mut self.findings, &mut takeover).await?
                }
                step => step,
            };
            let change = |action| ModeChange {
                topic: topic.name.clone(),
                action,
            };
            let (generation, action) = match step {
                Step::Stop(stop) => {
                    if stop.is_permanent && is_reserved(own) {
                        changes.push(change(Action::Release));
                    }
                    plan.stopped.insert(topic.name.clone(), stop);
                    continue;
                }
                Step::Reserve => {
                    if let Err(failure) = self.set_replication_factor(target, own).await {
                        let reason = format!("can't apply --rf: {}", failure.message());
                        plan.stopped.insert(topic.name.clone(), transient(reason));
                        continue;
                    }
                    let follow = self.follow(topic, origin, own, &targets);
                    changes.push(change(Action::Follow(Box::new(follow))));
                    plan.stopped.insert(topic.name.clone(), being_checked());
                    plan.has_reserved = true;
                    continue;
                }
                Step::Keep(generation) => {
                    let level = targets.feature_level;
                    (generation, update(generation, topic, own, level))
                }
                Step::Claim | Step::ClaimIfUnused => {
                    let follow = self.follow(topic, origin, own, &targets);
                    (follow.generation, Some(Action::Follow(Box::new(follow))))
                }
            };

            changes.extend(action.map(change));
            if let Some(copy) = own.and_then(|own| own.mirror.copy.clone()) {
                plan.reported.insert(topic.name.clone(), copy);
            }
            if topic.settings.config.compact || own.is_some_and(|own| own.settings.config.compact) {
                self.compacted.insert(topic.name.clone());
            }
            let is_compacted = self.compacted.contains(&topic.name);
            plan.links.push(link(topic, generation, is_compacted));
        }

        for own in unmatched.into_values() {
            if is_mirror_of(own, &sources.cluster_id) && self.selection.contains(own.name.as_str())
            {
                let is_deleted = source
                    .lacks_topic(&own.name)
                    .await
                    .map_err(Failure::of_source)?;
                let stop = permanent(if is_deleted { DELETED } else { HIDDEN }, Some(own));
                plan.stopped.insert(own.name.clone(), stop);
            }
        }
        self.apply(target, &changes, &mut plan).await?;
        Ok(plan)
    }

    /// Updates what the planner remembers, and returns the target's topics by name.
    fn survey<'a>(
        &mut self,
        source_cluster: &str,
        targets: &'a Listing,
    ) -> BTreeMap<&'a TopicName, &'a ListedTopic> {
        let by_name: BTreeMap<_, _> = targets.topics.iter().map(|it| (&it.name, it)).collect();
        self.claims.retain(|name, _| by_name.contains_key(name));
        self.diverged.retain(|name, _| by_name.contains_key(name));
        self.compacted.retain(|name| by_name.contains_key(name));
        self.findings.expire(Instant::now());

        if self.selection.is_open() {
            for own in &targets.topics {
                if is_mirror_of(own, source_cluster) {
                    self.selection.add(own.name.as_str());
                }
            }
        }
        by_name
    }

    /// Returns whether the clients may have moved to the target. A new mirror could then take the name
    /// of a topic that they need, such as a dead-letter topic.
    fn has_switched(&self, source_cluster: &str, targets: &Listing) -> bool {
        let is_selected_and_promoted = |own: &ListedTopic| {
            let source = own.mirror.source.as_ref();
            source.is_some_and(|it| it.cluster_id == source_cluster && is_promoted(own, it))
                && self.selection.contains(own.name.as_str())
        };
        self.role == Role::Standby && targets.topics.iter().any(is_selected_and_promoted)
    }

    fn step(
        &self,
        topic: &SourceTopic,
        origin: &Origin,
        own: Option<&ListedTopic>,
        targets: &Listing,
    ) -> Step {
        if topic.settings.config.unclean_election {
            return Step::Stop(permanent(UNCLEAN, own));
        }
        let Some(own) = own else {
            return Step::Claim;
        };

        let status = &own.mirror;
        let as_predecessor = Predecessor {
            origin: Origin {
                cluster_id: targets.cluster_id.to_string(),
                topic_id: own.id.to_string(),
            },
            generation: status.generation,
        };
        match status.mode {
            Mode::Mirror if status.source.as_ref() == Some(origin) => self.step_for_mirror(own),
            Mode::Mirror => {
                let reason = format!(
                    "the source's topic was recreated, or the mirror is of another cluster; {FRESH_COPY}"
                );
                let is_ours = is_mirror_of(own, &origin.cluster_id);
                Step::Stop(permanent(&reason, is_ours.then_some(own)))
            }
            Mode::Frozen if topic.mirror.predecessor.as_ref() == Some(&as_predecessor) => {
                Step::Claim
            }
            Mode::Writable | Mode::Frozen if is_ordinary(Some(own)) => Step::ClaimIfUnused,
            Mode::Writable | Mode::Freezing | Mode::Frozen => Step::Stop(has_own_records()),
        }
    }

    fn step_for_mirror(&self, own: &ListedTopic) -> Step {
        if let Some(place) = self.diverged.get(&own.name) {
            return Step::Stop(permanent(&format!("{place}; {FRESH_COPY}"), Some(own)));
        }

        let generation = own.mirror.generation;
        let copy = own.mirror.copy.as_ref();
        if let Some(problem) = copy.and_then(|copy| copy.problem.as_ref())
            && problem.starts_with(LOST_DELAYED)
        {
            return Step::Stop(permanent(problem, Some(own)));
        }

        let is_abandoned = copy.is_some_and(|copy| copy.report_age_ms >= ABANDONED_MS);
        match self.claims.get(&own.name) {
            Some(claimed) if *claimed == generation => Step::Keep(generation),
            Some(_) if self.role == Role::Standby && !is_abandoned => {
                Step::Stop(transient(CLAIMED.to_owned()))
            }
            Some(_) | None => Step::Claim,
        }
    }

    /// Applies `--rf` to a topic that is about to be taken over, unless its owner would undo that.
    async fn set_replication_factor(
        &self,
        target: &Cluster,
        own: Option<&ListedTopic>,
    ) -> Result<(), Failure> {
        let Some((own, factor)) = own.zip(self.replication_factor) else {
            return Ok(());
        };
        let config = &own.settings.config;
        if config.replication_factor == factor {
            return Ok(());
        }
        if config.owner.is_some() {
            say(&format!(
                "[WARN] topic {} has an owner, whose replication factor overrides --rf",
                own.name
            ));
            return Ok(());
        }
        target.set_replication_factor(&own.name, factor).await
    }

    fn follow(
        &self,
        topic: &SourceTopic,
        source: Origin,
        own: Option<&ListedTopic>,
        targets: &Listing,
    ) -> Follow {
        let previous = own.map(|own| own.mirror.generation);
        Follow {
            source,
            predecessor: topic.mirror.predecessor.clone(),
            predecessor_may_differ: topic.mirror.may_differ,
            previous,
            promotion_stamp: stamp_of(targets),
            generation: next_generation(previous, targets),
            settings: topic.settings.clone(),
            replication_factor: self.replication_factor,
        }
    }

    /// Sends the changes, and takes the topics whose change failed out of the plan.
    async fn apply(
        &mut self,
        target: &Cluster,
        changes: &[ModeChange],
        plan: &mut Plan,
    ) -> Result<(), Failure> {
        let results = target.change(changes).await;
        for (change, result) in changes
            .iter()
            .zip(results.map_err(|it| it.about("target"))?)
        {
            let Err(reason) = result else {
                continue;
            };

            let generation = match change.action {
                Action::Update { generation, .. } => Some(generation),
                _ => None,
            };
            let stop = Stop {
                generation,
                ..transient(reason)
            };
            plan.stopped.insert(change.topic.clone(), stop);
        }

        let stopped = &plan.stopped;
        plan.links.retain(|link| !stopped.contains_key(&link.name));
        plan.links
            .sort_unstable_by(|one, other| one.name.cmp(&other.name));
        for link in &plan.links {
            self.claims.insert(link.name.clone(), link.generation);
        }
        Ok(())
    }
}

/// Returns the generation for a claim. It is at least the version of the metadata, so that a worker
/// of a deleted topic does not match a new one with the same name.
pub(super) fn next_generation(previous: Option<u64>, targets: &Listing) -> u64 {
    previous.unwrap_or(0).max(targets.at.version) + 1
}

pub(super) fn stamp_of(targets: &Listing) -> u64 {
    let topics = targets.topics.iter();
    promotion_stamp(topics.map(|it| (it.mirror.mode, it.mirror.generation)))
}

/// Returns a position for each partition of one of the target's topics.
pub(super) fn positions_of(topic: &ListedTopic) -> Vec<Position> {
    Position::starts(&topic.name, None, 0..topic.settings.partitions)
}

async fn check_unused(
    target: &Cluster,
    topic: &SourceTopic,
    own: Option<&ListedTopic>,
    findings: &mut Findings,
    takeover: &mut Takeover<'_>,
) -> Result<Step, Failure> {
    let positions = own.map(positions_of).unwrap_or_default();
    let mut is_final = true;
    for end in target.ends(positions).await? {
        match end {
            Ok(end) if end.offset == 0 => is_final &= end.is_final,
            Ok(_) => return Ok(Step::Stop(has_own_records())),
            Err(reason) => return Ok(Step::Stop(transient(reason))),
        }
    }

    if let Some(own) = own {
        if own.settings.partitions > topic.settings.partitions {
            return Ok(Step::Stop(has_more_partitions(own, topic)));
        }
        match findings.loss(own, takeover).await {
            Ok(None) => {}
            Ok(Some(loss)) => return Ok(Step::Stop(has_own_state(&loss))),
            Err(reason) => return Ok(Step::Stop(transient(reason))),
        }
    }

    Ok(match (is_reserved(own), is_final) {
        (false, _) => Step::Reserve,
        (true, false) => Step::Stop(being_checked()),
        (true, true) => Step::Claim,
    })
}

/// Gives the topics of Kafka, which has no value formats, the one that each has in the target, or
/// would get there.
fn choose_formats(topics: &mut [SourceTopic], targets: &Listing, has_auto_format: bool) {
    let existing = targets.topics.iter();
    let existing: BTreeMap<_, _> = existing
        .map(|own| (&own.name, own.settings.config.value_format))
        .collect();
    let new = match has_auto_format {
        true => ValueFormat::Auto,
        false => ValueFormat::Legacy,
    };

    for topic in topics {
        topic.settings.config.value_format = existing.get(&topic.name).copied().unwrap_or(new);
    }
}

/// Returns the change that copies the source's settings, if the mirror's differ.
fn update(
    generation: u64,
    topic: &SourceTopic,
    own: Option<&ListedTopic>,
    feature_level: u16,
) -> Option<Action> {
    let own = &own?.settings;
    let is_current = own.partitions == topic.settings.partitions
        && own.config == mirrored_config(&topic.settings.config, &own.config)
        && own.tombstones_expired_ms >= topic.settings.tombstones_expired_ms
        && [None, own.key_space].contains(&topic.settings.key_space_at(feature_level));

    (!is_current).then(|| Action::Update {
        generation,
        settings: Box::new(topic.settings.clone()),
    })
}

pub(super) fn link(topic: &SourceTopic, generation: u64, is_compacted: bool) -> Link {
    Link {
        name: topic.name.clone(),
        generation,
        source_id: topic.id.clone(),
        source_generation: topic.mirror.generation,
        partitions: topic.settings.partitions,
        tombstone_ms: is_compacted.then(|| compaction_timing(&topic.settings.config).tombstone_ms),
        tombstones_expired_ms: topic.settings.tombstones_expired_ms,
    }
}

/// Returns whether the topic is missing, is reserved, or was never frozen or a mirror.
fn is_ordinary(own: Option<&ListedTopic>) -> bool {
    own.is_none_or(|own| own.mirror.generation == 0) || is_reserved(own)
}

fn is_reserved(own: Option<&ListedTopic>) -> bool {
    own.is_some_and(|own| own.mirror.is_reserved())
}

fn is_mirror_of(own: &ListedTopic, cluster_id: &str) -> bool {
    let source = own.mirror.source.as_ref();
    own.mirror.mode == Mode::Mirror && source.is_some_and(|it| it.cluster_id == cluster_id)
}

/// A frozen topic does not count, because it may be about to become the mirror again.
fn is_promoted(own: &ListedTopic, source: &Origin) -> bool {
    own.mirror.mode == Mode::Writable && own.mirror.source.as_ref() == Some(source)
}

/// Returns whether the source of the promoted topic `own` still accepts writes. The source is
/// listed first, so a planned promotion may have frozen it since. Its generation shows that.
fn is_writable_in_both(topic: &SourceTopic, own: Option<&ListedTopic>) -> bool {
    let predecessor = own.and_then(|own| own.mirror.predecessor.as_ref());
    let was_frozen_later = predecessor.is_some_and(|it| it.generation > topic.mirror.generation);
    topic.mirror.mode == Mode::Writable && !was_frozen_later
}

/// Returns whether the source's topic is a promoted mirror of `own`, and both accept writes.
fn was_left_writable(topic: &SourceTopic, own: &ListedTopic, targets: &Listing) -> bool {
    let is_own = |origin: &Origin| {
        origin.cluster_id == targets.cluster_id.to_string() && origin.topic_id == own.id.to_string()
    };
    topic.mirror.mode == Mode::Writable
        && own.mirror.mode == Mode::Writable
        && topic.mirror.source.as_ref().is_some_and(is_own)
}

fn has_own_records() -> Stop {
    let reason = format!("the target's topic may have records that the source lacks; {FRESH_COPY}");
    permanent(&reason, None)
}

fn has_own_state(loss: &str) -> Stop {
    let reason = format!(
        "the target's topic has {loss}, which a mirror would replace; delete that, or the topic, in \
         the target"
    );
    permanent(&reason, None)
}

fn has_more_partitions(own: &ListedTopic, topic: &SourceTopic) -> Stop {
    let reason = format!(
        "the target's topic has {} partitions and the source's only {}, and partitions cannot be \
         removed; delete the topic in the target",
        own.settings.partitions, topic.settings.partitions
    );
    permanent(&reason, None)
}

fn being_checked() -> Stop {
    transient("checking that the target's topic has no records".to_owned())
}

/// The reason is reported to `own`, if that is a mirror.
fn permanent(reason: &str, own: Option<&ListedTopic>) -> Stop {
    let mirror = own.filter(|own| own.mirror.mode == Mode::Mirror);
    Stop {
        reason: reason.to_owned(),
        is_permanent: true,
        generation: mirror.map(|own| own.mirror.generation),
    }
}

fn transient(reason: String) -> Stop {
    Stop {
        reason,
        is_permanent: false,
        generation: None,
    }
}
