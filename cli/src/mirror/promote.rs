//! `pubsub mirror promote` and `pubsub mirror unfreeze`.

use super::access;
use super::cluster::{Cluster, for_each};
use super::content::each;
use super::groups::Ends;
use super::late_writes;
use super::losses::{self, Promoted};
use super::plan::{Link, Plan, Planner, Role, next_generation, positions_of, stamp_of};
use super::retention;
use super::selection::Selection;
use super::source::{Source, SourceArgs};
use super::status::{NOT_FROZEN, ago, last_snapshot};
use super::worker::{self, Goal, Worker};
use crate::connection::Connection;
use crate::exit::Failure;
use crate::output::{OutputArgs, line, list, or_dash, table};
use crate::signals::say;
use clap::Args;
use pubsub_core::ids::TopicName;
use pubsub_core::mirror::Mode;
use pubsub_core::mirror::wire::{Action, Follow, ListedTopic, Listing, ModeChange, Settled};
use pubsub_core::selector::Selector;
use pubsub_core::wire::error::ProblemCode;
use serde::Serialize;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// How soon a step of a planned promotion is repeated.
const RETRY_INTERVAL: Duration = Duration::from_millis(500);

/// How long a promotion that has timed out waits for a sign of life from each cluster.
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);

/// Arguments of `pubsub mirror promote`.
#[derive(Debug, Args)]
pub(crate) struct PromoteArgs {
    /// A topic to promote, or a pattern with *. Repeat the option for more. Dead-letter topics are included [default: all mirrors]
    #[arg(long = "topic", value_name = "PATTERN")]
    topics: Vec<Selector>,
    /// Do not wait for the source or freeze it. Whatever was not copied yet is lost. If the source responds afterwards, the missing offsets are listed
    #[arg(long)]
    force: bool,
    /// Also copy all grants (access rules) and tenants, replacing those with the same names. Needs an administrator's token for the source
    #[arg(long, conflicts_with = "force")]
    grants: bool,
    /// How long the promotion may take
    #[arg(long, value_name = "DURATION", default_value = "10m", value_parser = worker::duration)]
    timeout: Duration,
    #[command(flatten)]
    output: OutputArgs,
    #[command(flatten)]
    source: SourceArgs,
    #[command(flatten)]
    connection: Connection,
}

/// Arguments of `pubsub mirror unfreeze`.
#[derive(Debug, Args)]
pub(crate) struct UnfreezeArgs {
    /// A frozen topic, or a pattern with *. Repeat the option for more. Dead-letter topics are included
    #[arg(long = "topic", value_name = "PATTERN", required = true)]
    topics: Vec<Selector>,
    #[command(flatten)]
    connection: Connection,
}

#[derive(Serialize)]
struct Promotion {
    forced: bool,
    topics: Vec<Promoted>,
    /// Whether an error follows, because Kafka may have records that were not copied.
    #[serde(skip)]
    is_in_doubt: bool,
    /// See [`Planned::may_differ`].
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    may_differ: bool,
}

pub(super) async fn run(args: PromoteArgs) -> Result<(), Failure> {
    let mut checked = Ok(());
    let mut may_differ = false;
    let (topics, target) = if args.force {
        let forced = async {
            let target = Cluster::connect(&args.connection).await?;
            Ok::<_, Failure>((force(&target, &args).await?, target))
        };
        tokio::time::timeout(args.timeout, forced)
            .await
            .map_err(|_| {
                Failure::local("the promotion timed out").hint(Stage::Promoting.hint(false))
            })??
    } else {
        let source = Source::new(&args.source)?;
        let target = Cluster::connect(&args.connection).await?;
        let mut planned = Planned::new(&source, &target, Selection::new(args.topics));
        if args.grants {
            planned.worker.copy_grants()?;
        }
        let topics = planned.run(args.timeout).await?;
        may_differ = planned.may_differ;
        if source.is_kafka() {
            checked = late_writes::check(&source, &target, &planned.promoted).await;
        }
        drop(planned);
        (topics, target)
    };

    let promotion = Promotion {
        forced: args.force,
        topics,
        is_in_doubt: checked.is_err(),
        may_differ,
    };
    args.output.print(&promotion, shown);
    if args.force {
        losses::warn_of_records(&args.source, &target, &promotion.topics).await;
    }
    checked
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Stage {
    /// The source still serves its clients.
    CatchingUp,
    Freezing,
    Promoting,
}

impl Stage {
    /// Returns what to do if a promotion fails in this stage.
    fn hint(self, is_kafka: bool) -> &'static str {
        match self {
            Self::CatchingUp if is_kafka => "nothing was promoted. If Kafka is lost, add --force",
            Self::CatchingUp => {
                "this run has not frozen the source. If the source is lost, add --force"
            }
            Self::Freezing if is_kafka => {
                "nothing was promoted: stop Kafka's producers and consumers, and run the command again"
            }
            Self::Freezing => {
                "the source's topics may be frozen: run the command again, or give up with \
                 `pubsub mirror unfreeze` in the source"
            }
            Self::Promoting => "some mirrors may be writable already: run the command again",
        }
    }
}

/// A promotion that loses nothing.
struct Planned<'a> {
    source: &'a Source,
    target: &'a Cluster,
    worker: Worker<'a>,
    stage: Stage,
    /// The selected topics that this run or an earlier one has promoted.
    promoted: BTreeSet<TopicName>,
    /// Whether a warning has named records or deletions that a mirror may lack.
    may_differ: bool,
}

impl<'a> Planned<'a> {
    fn new(source: &'a Source, target: &'a Cluster, selection: Selection) -> Self {
        let planner = Planner::new(Role::Promotion, selection, None);
        Self {
            source,
            target,
            worker: Worker::new(source, target, planner, RETRY_INTERVAL),
            stage: Stage::CatchingUp,
            promoted: BTreeSet::new(),
            may_differ: false,
        }
    }

    async fn run(&mut self, timeout: Duration) -> Result<Vec<Promoted>, Failure> {
        let attempts = async {
            loop {
                match self.attempt().await {
                    Ok(Some(promoted)) => return Ok(promoted),
                    Ok(None) => {}
                    Err(failure) if failure.is_rejection() => return Err(failure),
                    Err(failure) => self.worker.retry_after(&failure).await,
                }
            }
        };
        let result = tokio::time::timeout(timeout, attempts).await;
        let result = match result {
            Ok(result) => result,
            Err(_) => Err(self.timed_out().await),
        };

        let hint = self.stage.hint(self.source.is_kafka());
        result.map_err(|failure| failure.hint(hint))
    }

    /// Finds out why the time ran out. A request may still have been retrying, so that no failure
    /// is known yet.
    async fn timed_out(&self) -> Failure {
        let (source, target) = tokio::join!(
            tokio::time::timeout(PROBE_TIMEOUT, self.source.topics()),
            tokio::time::timeout(PROBE_TIMEOUT, self.target.list(false)),
        );
        let cause = match self.worker.last_warning() {
            Some(warning) => warning,
            None if !matches!(source, Ok(Ok(_))) => "the source does not respond",
            None if !matches!(target, Ok(Ok(_))) => "the target does not respond",
            None => "copying had not finished",
        };
        Failure::local(format!("the promotion timed out: {cause}"))
    }

    /// Returns `None` if another attempt must follow.
    async fn attempt(&mut self) -> Result<Option<Vec<Promoted>>, Failure> {
        let plan = self.complete_plan().await?;
        self.promoted.extend(plan.promoted.iter().cloned());
        let names = plan.names();
        if names.is_empty() {
            return self.finish_earlier(&plan).await.map(Some);
        }

        // Copy while the source still works. That shortens the outage, and finds faults early.
        if self.stage == Stage::CatchingUp {
            self.worker.check_access().await?;
            if self.worker.session(&plan, Goal::Snapshot).await.is_some() {
                let is_complete =
                    retention::check_log_starts(self.source, self.target, &plan.links).await?;
                let is_kafka = self.source.is_kafka();
                let plan = self.complete_plan().await?;
                warn_of_omissions(&plan, is_kafka);
                self.may_differ = warn_of_tombstones(&plan) || !is_complete;
                if self.target.has_corrupt_data().await? {
                    say(
                        "[WARN] the target has corrupt data: keep the source's topics until `pubsub check` passes for the promoted ones",
                    );
                    self.may_differ = true;
                }
                say(if is_kafka {
                    "[info] the mirrors have caught up; checking that Kafka's producers and \
                     consumers have stopped, because Kafka keeps accepting writes"
                } else {
                    "[info] the mirrors have caught up; freezing the source"
                });
                self.stage = Stage::Freezing;
            }
            return Ok(None);
        }

        let frozen = self.freeze(&names).await?;
        let plan = self.complete_plan().await?;
        if plan.names() != names {
            return Ok(None);
        }

        // From here on, no broker of the target accepts anything from an earlier worker.
        self.target.settle(&names).await?;
        let Some(ends) = self.worker.session(&plan, Goal::FinalSnapshot).await else {
            return Ok(None);
        };
        // A Pubsub source has been applying the same limits itself.
        if self.source.is_kafka() {
            retention::keep_unread(self.target, &names).await?;
        }
        if self.freeze(&names).await?.stamp != frozen.stamp {
            return Ok(None);
        }

        self.stage = Stage::Promoting;
        let is_kafka = self.source.is_kafka();
        let change_of = |link: &Link| promotion_of(link, &ends, is_kafka);
        let changes: Vec<_> = plan.links.iter().map(change_of).collect();
        self.target.change_all(&changes).await?;
        confirm(self.target, &names).await;
        self.promoted.extend(names);

        let promoted = plan.links.iter().map(|link| promoted(link, &ends));
        Ok(Some(promoted.collect()))
    }

    async fn freeze(&self, names: &[TopicName]) -> Result<Settled, Failure> {
        self.source.freeze(names).await.map_err(Failure::of_source)
    }

    /// Returns a plan in which every selected topic is copied.
    async fn complete_plan(&mut self) -> Result<Plan, Failure> {
        let plan = self.worker.plan().await?;
        let worst = plan.stopped.iter().max_by_key(|(_, it)| it.is_permanent);
        let Some((name, stop)) = worst else {
            return Ok(plan);
        };

        let text = format!("topic {name} cannot be copied: {}", stop.reason);
        // Only a mirror has a generation, and only a mirror can be promoted by force.
        let hint = match stop.generation {
            Some(_) => "leave it out with --topic, or promote it as it is with --force",
            None => "to promote the other topics without it, name them with --topic",
        };
        Err(if stop.is_permanent {
            Failure::refused(ProblemCode::Conflict, text).hint(hint)
        } else {
            Failure::local(text)
        })
    }

    /// Succeeds if an earlier run has promoted the source's topics.
    async fn finish_earlier(&self, plan: &Plan) -> Result<Vec<Promoted>, Failure> {
        if plan.promoted.is_empty() {
            return Err(no_mirrors());
        }
        // Clients have moved, so a copy could bring back a grant that the target has revoked.
        if self.worker.copies_grants() {
            say(
                "[WARN] grants and tenants were not copied, because the mirrors were already promoted",
            );
            access::warn(Some(self.source), self.target).await;
        }
        confirm(self.target, &plan.promoted).await;
        if let Some(warning) = plan.divergence() {
            say(&warning);
        }
        Ok(Vec::new())
    }
}

fn warn_of_omissions(plan: &Plan, is_kafka: bool) {
    if let Some(warning) = plan.divergence() {
        say(&warning);
    }
    if !plan.left_out.is_empty() {
        let consequence = if is_kafka {
            "so their clients must keep using Kafka"
        } else {
            "and stay writable in the source"
        };
        say(&format!(
            "[WARN] these topics are not promoted, {consequence}: {}",
            list(&plan.left_out)
        ));
    }
}

/// Names the mirrors that may keep deleted keys, and returns whether there are any.
fn warn_of_tombstones(plan: &Plan) -> bool {
    let mut has_warned = false;
    for link in &plan.links {
        let reported = plan.reported.get(&link.name);
        has_warned |= losses::warn_of_deleted_keys(&link.name, reported, link.tombstone_ms);
    }
    has_warned
}

fn promotion_of(link: &Link, ends: &Ends, is_kafka: bool) -> ModeChange {
    let copied_ends = if is_kafka {
        let copied = promoted(link, ends).ends.into_iter();
        copied.map(Option::unwrap_or_default).collect()
    } else {
        Vec::new()
    };
    let action = Action::Promote {
        generation: Some(link.generation),
        source_generation: Some(link.source_generation).filter(|generation| *generation > 0),
        copied_ends,
    };
    ModeChange {
        topic: link.name.clone(),
        action,
    }
}

fn promoted(link: &Link, ends: &Ends) -> Promoted {
    let end_of = |partition| ends.get(&(link.name.to_string(), partition)).copied();
    Promoted {
        topic: link.name.clone(),
        ends: (0..link.partitions).map(end_of).collect(),
        copy: None,
        source: None,
    }
}

/// Promotes the mirrors as they are. Only the promotion itself must succeed, because the target
/// may be degraded too.
async fn force(target: &Cluster, args: &PromoteArgs) -> Result<Vec<Promoted>, Failure> {
    let selectors = &args.topics;
    let listing = target.list(false).await?;
    let selected = select(target, &listing, Selection::new(selectors.clone())).await;
    let selected = of_one_source(selected, args).await?;
    let was_mirror = |topic: &&ListedTopic| topic.mirror.source.is_some();
    if !selected.iter().any(was_mirror) {
        return Err(no_mirrors());
    }
    // A worker that was interrupted may have left topics reserved.
    let reserved = selected.iter().filter(|topic| topic.mirror.is_reserved());
    let reserved: Vec<_> = reserved.map(|topic| topic.name.clone()).collect();
    let mirrors: Vec<_> = selected
        .into_iter()
        .filter(|topic| topic.mirror.mode == Mode::Mirror)
        .collect();
    let names: Vec<_> = mirrors.iter().map(|topic| topic.name.clone()).collect();

    access::warn(None, target).await;
    losses::warn_of_unmatched(selectors, &listing.topics);
    losses::warn_of_problems(&mirrors);
    losses::warn_of_groups(target, &mirrors).await;

    // Fence the workers first, so that the ends are those at which clients continue.
    let claims: Vec<_> = mirrors
        .iter()
        .filter_map(|topic| claim_of(topic, &listing))
        .collect();
    match target.change_all(&claims).await {
        Ok(()) => confirm(target, &names).await,
        Err(failure) if failure.is_rejection() => return Err(failure),
        Err(failure) => say(&format!("[WARN] {}", failure.message())),
    }
    losses::warn_of_tombstones(target, &mirrors).await;

    if let Err(failure) = retention::keep_unread(target, &names).await {
        failure.warn("retention may delete unread records, because they could not be checked");
    }

    let mut promoted = Vec::new();
    for topic in mirrors {
        let positions = positions_of(topic);
        let count = positions.len();
        let ends = each(target.ends(positions).await, count).into_iter();
        promoted.push(Promoted {
            topic: topic.name.clone(),
            ends: ends.map(|end| end.ok().map(|end| end.offset)).collect(),
            copy: topic.mirror.copy.clone(),
            source: topic.mirror.source.clone(),
        });
    }

    let action = Action::Promote {
        generation: None,
        source_generation: None,
        copied_ends: Vec::new(),
    };
    let mut changes = for_each(&names, &action);
    changes.extend(for_each(&reserved, &Action::Release));
    target.change_all(&changes).await?;
    confirm(target, &names).await;
    if !names.is_empty() {
        say(&format!("[WARN] {NOT_FROZEN}: {}", list(&names)));
    }
    Ok(promoted)
}

/// Leaves out the mirrors of other clusters than the source, because those may be healthy. A source
/// that is lost cannot say which are its own, so the user must.
async fn of_one_source<'a>(
    selected: Vec<&'a ListedTopic>,
    args: &PromoteArgs,
) -> Result<Vec<&'a ListedTopic>, Failure> {
    let mut by_cluster = BTreeMap::<&str, Vec<&ListedTopic>>::new();
    for &topic in &selected {
        if let Some(origin) = &topic.mirror.source {
            by_cluster
                .entry(&origin.cluster_id)
                .or_default()
                .push(topic);
        }
    }
    if by_cluster.len() < 2 {
        return Ok(selected);
    }

    let asked = async { Source::new(&args.source)?.topics().await };
    if let Ok(Ok(source)) = tokio::time::timeout(PROBE_TIMEOUT, asked).await
        && let Some(own) = by_cluster.remove(source.cluster_id.as_str())
    {
        return Ok(own);
    }
    let mut text = "nothing was promoted, because these topics have different sources".to_owned();
    for (cluster, topics) in &by_cluster {
        let names = list(topics.iter().map(|topic| &topic.name));
        text += &format!("\n  cluster {cluster}: {names}");
    }
    Err(Failure::usage(text).hint("name the topics of one source with --topic"))
}

fn claim_of(topic: &ListedTopic, listing: &Listing) -> Option<ModeChange> {
    let previous = Some(topic.mirror.generation);
    let follow = Follow {
        source: topic.mirror.source.clone()?,
        predecessor: None,
        predecessor_may_differ: false,
        previous,
        promotion_stamp: stamp_of(listing),
        generation: next_generation(previous, listing),
        settings: topic.settings.clone(),
        replication_factor: None,
    };
    Some(ModeChange {
        topic: topic.name.clone(),
        action: Action::Follow(Box::new(follow)),
    })
}

pub(super) async fn unfreeze(args: UnfreezeArgs) -> Result<(), Failure> {
    let cluster = Cluster::connect(&args.connection).await?;
    let listing = cluster.list(false).await?;
    let names: Vec<_> = select(&cluster, &listing, Selection::new(args.topics))
        .await
        .into_iter()
        .filter(|topic| matches!(topic.mirror.mode, Mode::Freezing | Mode::Frozen))
        .map(|topic| topic.name.clone())
        .collect();

    cluster
        .change_all(&for_each(&names, &Action::Unfreeze))
        .await?;
    confirm(&cluster, &names).await;
    line(&format!("writable again: {}", list(&names)));
    Ok(())
}

/// Returns the listed topics that are selected, or all if the user named none.
async fn select<'a>(
    cluster: &Cluster,
    listing: &'a Listing,
    mut selection: Selection,
) -> Vec<&'a ListedTopic> {
    if selection.is_open() {
        return listing.topics.iter().collect();
    }

    match cluster.groups().await {
        Ok(groups) => selection.add_dead_letter_topics(&groups),
        Err(failure) => say(&format!(
            "[WARN] dead-letter topics with custom names are left out: {}",
            failure.message()
        )),
    }
    let topics = listing.topics.iter();
    topics
        .filter(|topic| selection.contains(topic.name.as_str()))
        .collect()
}

/// Waits until every broker has applied the new modes. They are committed even if that fails.
async fn confirm(cluster: &Cluster, topics: &[TopicName]) {
    if let Err(failure) = cluster.settle(topics).await {
        say(&format!(
            "[WARN] not every broker has confirmed the change yet: {}",
            failure.message()
        ));
    }
}

fn no_mirrors() -> Failure {
    Failure::usage("the target has no such mirrors")
        .hint("`pubsub mirror status` lists them; --brokers names the target")
}

fn shown(promotion: &Promotion) -> String {
    if promotion.topics.is_empty() {
        return "the mirrors were already promoted".to_owned();
    }

    let headings = ["topic", "partition", "end", "last contact", "last snapshot"];
    let mut rows = table(&headings[..if promotion.forced { 5 } else { 3 }]);
    for topic in &promotion.topics {
        for (partition, end) in topic.ends.iter().enumerate() {
            let mut row = vec![
                topic.topic.to_string(),
                partition.to_string(),
                or_dash(*end),
            ];
            if let Some(copy) = &topic.copy {
                row.extend([ago(copy.contact_age_ms), last_snapshot(copy)]);
            }
            rows.add_row(row);
        }
    }

    let outcome = if promotion.forced {
        "The topics are writable. Records that the source has at or after these ends are missing, and a transaction \
         may be incomplete. Jobs, offsets and delayed records are as of the last snapshot, so some may be repeated, \
         and delayed records published since then may be missing. Keep clients away from the source."
    } else if promotion.is_in_doubt {
        "The topics are writable. Records that Kafka has at or after these ends are missing."
    } else if promotion.may_differ {
        "The topics are writable, but may differ from the source's: see the warnings. Restart the clients with \
         this cluster's address."
    } else {
        "The topics are writable, and nothing was lost. Restart the clients with this cluster's address."
    };
    format!("{rows}\n\n{outcome}")
}

#[cfg(test)]
mod tests {
    use super::Stage;

    #[test]
    fn hints_mention_freezing_only_for_a_source_that_can_be_frozen() {
        assert!(Stage::Freezing.hint(false).contains("unfreeze"));
        for stage in [Stage::CatchingUp, Stage::Freezing, Stage::Promoting] {
            let hint = stage.hint(true);
            assert!(!hint.contains("freeze") && !hint.contains("frozen"));
        }
    }
}
