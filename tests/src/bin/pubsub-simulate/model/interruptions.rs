//! Kills a mirror's worker, a coordinator or a restore while a queue travels in parts. The target
//! must have each queue as it was before, or as the source has it.

use super::caller::{Caller, NO_BODY, until};
use super::operation::{Ending, Moment, Verdict};
use super::run::Run;
use super::state::number;
use anyhow::{Context, Result, ensure};
use pubsub_core::backup::{Progress, ProgressPage, Span};
use pubsub_core::group::coordinator::partition_of;
use pubsub_core::ids::{GroupId, Offset, Reader};
use pubsub_core::limits::GROUPS_TOPIC;
use pubsub_tests::cluster::await_condition::scaled;
use pubsub_tests::http::Content;
use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};
use tokio::time::sleep;

/// Each of these jobs becomes a part. One more part has the committed offset.
pub(super) const SCATTERED_JOBS: usize = 6;
/// Less than the 100 ms that a part takes, so that a kill can follow any of them.
const POLL_INTERVAL: Duration = Duration::from_millis(60);
/// A moment comes after this time even if its parts have not arrived.
const PARTS_WAIT: Duration = Duration::from_secs(10);
const MIRROR_ROUTE: &str = "/mirror/state";
const RESTORE_ROUTE: &str = "/topics/{topic}/import/progress";

/// The state of the run's queues, however an export has split it.
type Queues = BTreeMap<Unit, BTreeSet<(u32, Fact)>>;

/// What must arrive whole.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Unit {
    group: String,
    topic: String,
    /// `None` stands for all partitions. Those of a queue without parts arrive one by one.
    partition: Option<u32>,
}

#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Fact {
    Committed(i64),
    Acknowledged((Offset, Offset)),
    /// The offset, the attempts and the last error. The remaining wait differs in every export.
    Retry(Offset, u32, Option<String>),
    Redriven(Span),
    Discarded(Span),
    Unfinished(Span),
    Failure(u64),
}

/// The indices of a topic and of its queue.
type Scattered = (usize, usize);

impl Run {
    pub(super) async fn interrupt_mirror(
        &mut self,
        scattered: Scattered,
        moment: Moment,
        kills_coordinator: bool,
    ) -> Result<()> {
        let is_copying = self.is_mirrored && !self.is_rolled_back;
        let Some(standby) = self.standby.clone().filter(|_| is_copying) else {
            return Ok(());
        };
        self.worker = None;
        self.scatter(scattered).await?;

        let source = self.queues(self.export(&self.caller).await?, scattered);
        let earlier = self.queues(self.export(&standby).await?, scattered);
        let coordinator = self.coordinator(&standby, scattered).await?;
        let parts = Parts::watch(&standby, MIRROR_ROUTE).await?;
        self.start_worker()?;
        let arrived = self.await_moment(&parts, moment).await?;

        let situation = if kills_coordinator {
            standby.faults.restart(coordinator, true).await?;
            "a standby's coordinator is killed between two parts"
        } else {
            self.worker = None;
            "a mirror's worker is killed between two parts"
        };
        let found = self.queues(self.export(&standby).await?, scattered);
        check_whole(&found, &earlier, &source)?;
        self.reach(situation, is_midway(arrived, &found, &earlier));

        // The parts that were left behind must not get into the next transfer.
        self.start_worker()?;
        until("the standby has the source's queues", async || {
            sleep(4 * POLL_INTERVAL).await;
            let found = self.queues(self.export(&standby).await?, scattered);
            let whole = check_whole(&found, &earlier, &source);
            ensure!(
                whole.is_err() || found == source,
                "{found:?}, not {source:?}"
            );
            Ok(whole)
        })
        .await?
    }

    /// Like [`Run::back_up_and_restore`], but the first restore is killed.
    pub(super) async fn interrupt_restore(
        &mut self,
        scattered: Scattered,
        moment: Moment,
    ) -> Result<()> {
        self.scatter(scattered).await?;
        self.prepare_for_copy().await?;
        let exported = self.export(&self.caller).await?;
        let saved = exported.into_iter().map(|it| self.as_saved(it));
        let saved = self.queues(saved.collect(), scattered);
        let backup = self.back_up_and_delete().await?;

        let parts = Parts::watch(&self.caller, RESTORE_ROUTE).await?;
        let mut restore = self
            .caller
            .command()
            .args(backup.arguments("restore"))
            .env("PUBSUB_BROKERS", self.caller.cluster.url(self.via))
            .spawn()?;
        let arrived = self.await_moment(&parts, moment).await?;
        restore.kill().await?;

        let absent = Queues::new();
        let found = self.queues(self.export(&self.caller).await?, scattered);
        check_whole(&found, &absent, &saved)?;
        self.reach(
            "a restore is killed between two parts",
            is_midway(arrived, &found, &absent),
        );

        self.pubsub(&backup.arguments("restore")).await?;
        let found = self.queues(self.export(&self.caller).await?, scattered);
        ensure!(
            found == saved,
            "the repeated restore left {found:?}, not {saved:?}"
        );
        self.check_restored().await
    }

    /// Gives a queue new jobs, which are in turn waiting for a retry and finished.
    async fn scatter(&mut self, (topic, queue): Scattered) -> Result<()> {
        // Parts are recognized by their duration, which a fault would change.
        self.await_health().await?;
        self.end_transaction(Ending::Commit).await?;

        let first = self.topics[topic].partitions[0].records.len();
        self.publish_keyless(topic, SCATTERED_JOBS).await?;
        while self.topics[topic].must_deliver(queue) {
            self.take(topic, queue, 100).await?;
        }
        let verdicts = [Verdict::Retry, Verdict::Done].into_iter().cycle();
        for (offset, verdict) in (first..first + SCATTERED_JOBS).zip(verdicts) {
            self.ack(topic, queue, (0, offset), verdict).await?;
        }
        Ok(())
    }

    /// Returns how many parts are known to have arrived.
    async fn await_moment(&self, parts: &Parts, moment: Moment) -> Result<usize> {
        let deadline = Instant::now() + scaled(PARTS_WAIT);
        let mut arrived = 0;
        while self.setup.has_small_parts && arrived < moment.parts && Instant::now() < deadline {
            sleep(POLL_INTERVAL).await;
            arrived = parts.arrived().await?;
        }
        sleep(Duration::from_millis(moment.ms)).await;
        parts.arrived().await
    }

    async fn coordinator(&self, cluster: &Caller, (topic, queue): Scattered) -> Result<u32> {
        let group = GroupId::try_from(self.topics[topic].queues[queue].group.as_str())?;
        let partition = partition_of(&Reader::Group(group)) as usize;
        let path = format!("GET /replicas/{GROUPS_TOPIC}");
        let found = cluster.send(self.via, &path, NO_BODY).await?.json();
        // A new standby has no coordinators yet.
        let leader = number(&found["partitions"][partition]["leader"]);
        Ok(leader.map_or(self.via, |id| id as u32))
    }

    async fn export(&self, cluster: &Caller) -> Result<Vec<Progress>> {
        let mut all = Vec::new();
        let mut next = Some(0);
        while let Some(cursor) = next {
            let operation = format!("GET /export/progress?cursor={cursor}");
            let response = cluster.send_idempotent(self.via, &operation, Content::default());
            let response = response.await?;
            let page: ProgressPage =
                serde_json::from_slice(&response.body).with_context(|| response.to_string())?;
            all.extend(page.progress);
            next = page.next;
        }
        Ok(all)
    }

    /// A backup's log ends at its last visible record, and so does the progress in it.
    fn as_saved(&self, progress: Progress) -> Progress {
        let Some(topic) = self.topics.iter().find(|it| it.name == progress.topic) else {
            return progress;
        };
        let end = topic.partitions[progress.partition as usize].visible_end();
        progress.before(end as Offset)
    }

    fn queues(&self, exported: Vec<Progress>, (topic, queue): Scattered) -> Queues {
        let model = &self.topics[topic];
        let mut queues = Queues::new();
        for entry in exported {
            let group = entry.group_id.as_ref().map_or("", GroupId::as_str);
            if !model.queues.iter().any(|it| it.group == group) {
                continue;
            }

            let is_scattered = entry.topic == model.name && group == model.queues[queue].group;
            let has_parts =
                entry.redriven.is_some() || (is_scattered && self.setup.has_small_parts);
            let unit = Unit {
                group: group.to_owned(),
                topic: entry.topic.clone(),
                partition: (!has_parts).then_some(entry.partition),
            };
            let facts = facts(&entry).into_iter().map(|it| (entry.partition, it));
            queues.entry(unit).or_default().extend(facts);
        }
        queues.retain(|_, facts| !facts.is_empty());
        queues
    }
}

fn facts(entry: &Progress) -> Vec<Fact> {
    let retries = entry.retries.iter();
    let retries = retries.map(|it| Fact::Retry(it.offset, it.attempts, it.last_error.clone()));
    let mut facts: Vec<_> = retries.collect();
    facts.extend(entry.acknowledged.iter().copied().map(Fact::Acknowledged));

    let Some(letters) = &entry.redriven else {
        facts.push(Fact::Committed(entry.committed));
        return facts;
    };
    for (marks, fact) in [
        (&letters.ranges, Fact::Redriven as fn(Span) -> Fact),
        (&letters.discarded, Fact::Discarded),
        (&letters.unfinished, Fact::Unfinished),
    ] {
        facts.extend(marks.spans().iter().copied().map(fact));
    }
    facts.extend(
        letters
            .failures
            .as_slice()
            .iter()
            .copied()
            .map(Fact::Failure),
    );
    facts
}

fn check_whole(found: &Queues, earlier: &Queues, source: &Queues) -> Result<()> {
    for unit in found.keys().chain(earlier.keys()) {
        let [found, earlier, source] = [found, earlier, source].map(|it| it.get(unit));
        ensure!(
            found == earlier || found == source,
            "a queue is applied in part, and equals neither its earlier state nor its source: \
             {unit:?} has {found:?}, and had {earlier:?}; the source has {source:?}"
        );
    }
    Ok(())
}

/// Returns whether parts have arrived, although no queue that needs any has changed. They then
/// belong to a transfer that has not ended.
fn is_midway(arrived: usize, found: &Queues, earlier: &Queues) -> bool {
    let mut changed = found
        .iter()
        .filter(|(unit, facts)| earlier.get(*unit) != Some(*facts))
        .flat_map(|(_, facts)| facts);
    arrived > 0 && changed.all(|(_, fact)| matches!(fact, Fact::Committed(_)))
}

/// Counts the requests to a route that took as long as a part. Only the metrics show parts before
/// they take effect.
struct Parts {
    cluster: Caller,
    route: &'static str,
    before: usize,
}

impl Parts {
    async fn watch(cluster: &Caller, route: &'static str) -> Result<Self> {
        let mut parts = Self {
            cluster: cluster.clone(),
            route,
            before: 0,
        };
        parts.before = parts.arrived().await?;
        Ok(parts)
    }

    async fn arrived(&self) -> Result<usize> {
        let route = format!("route=\"{}\"", self.route);
        let mut all = 0;
        for broker in self.cluster.cluster.ids() {
            let metrics = until("the metrics", async || {
                self.cluster.get_at(broker, "/metrics").await
            });
            let metrics = metrics.await?.text();
            let within = |seconds: &str| -> Option<usize> {
                let bucket =
                    format!("pubsub_http_request_duration_seconds_bucket{{le=\"{seconds}\"");
                let mut lines = metrics.lines();
                let line = lines.find(|it| it.starts_with(&bucket) && it.contains(&route))?;
                line.rsplit(' ').next()?.parse().ok()
            };
            all += within("0.25").unwrap_or(0) - within("0.1").unwrap_or(0);
        }
        // A broker that restarts counts anew.
        Ok(all.saturating_sub(self.before))
    }
}
