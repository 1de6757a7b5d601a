//! Deletes the dead letters that their queues no longer need, at the age limit of the topics in which
//! they failed. A log is trimmed from its start, so the first record that must stay keeps the rest.

use super::groups::finished_end;
use super::held::Trimmer;
use super::{POLL_INTERVAL, Sighting, leader_view};
use crate::service::Service;
use crate::service::context::SYSTEM;
use crate::service::error::ServiceResult;
use crate::service::groups::retention::confirmed_offsets;
use crate::service::queue::redrive::holds;
use crate::service::read::fetch::{Cursor, Reading};
use crate::service::topics::Topic;
use pubsub_core::control::image::Image;
use pubsub_core::group::redrive::{LedgerId, Settled, queue_of};
use pubsub_core::ids::{BrokerId, GroupId, Offset, TopicName, TopicPartition};
use pubsub_core::limits::REDRIVE_BATCH_BYTES;
use pubsub_core::mirror::Mode;
use pubsub_core::partition::ReplicaView;
use pubsub_core::record::Record;
use pubsub_core::retention::Rule;
use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;
use tokio::time::Instant;

/// A check reads no further page after this time, so that a long log does not delay the others.
const READING_TIME: Duration = Duration::from_millis(500);
/// An old dead letter can stay pending for good. The pause between two checks is therefore the time
/// for which it has been waited for, divided by this, up to a maximum.
const PAUSE_FRACTION: u32 = 10;
const PAUSE_MAX: Duration = Duration::from_secs(60);

/// A partition of a dead-letter topic that this broker leads.
struct Log {
    at: TopicPartition,
    sighting: Option<Sighting>,
    stop: Option<Stop>,
}

type Logs = BTreeMap<TopicPartition, Log>;

/// The record at which the last check of a log stopped. It spares most passes the read.
struct Stop {
    letter: Letter,
    checked: Instant,
    /// Since when the record has been old enough.
    old_since: Option<Instant>,
}

/// What is known about a record without asking a coordinator.
struct Letter {
    offset: Offset,
    appended_ms: i64,
    /// `None` if the record is not a dead letter.
    queue: Option<Queue>,
}

/// The group and the topic in which a job failed.
type Queue = (GroupId, TopicName);

/// The result of reading a log from its start.
#[derive(Default)]
struct Scan {
    /// The records below this offset may be deleted.
    end: Offset,
    /// The record at `end`, if it is known to be needed.
    kept: Option<Letter>,
    /// The responses about the queues of those records.
    settled: BTreeMap<Queue, Settled>,
}

/// Trims logs until the future is dropped.
pub(super) async fn run(service: &Service) {
    let broker = service.cluster_layer();
    let mut images = broker.images();
    let mut logs = Logs::new();
    images.mark_changed();

    loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        if images.has_changed().unwrap_or(false) {
            let image = images.borrow_and_update().clone();
            logs = image
                .map(|image| led_logs(&image, broker.id(), logs))
                .unwrap_or_default();
        }

        for (partition, log) in &mut logs {
            if let Err(error) = log.check(service).await {
                tracing::debug!(%partition, %error, "retention could not check dead letters");
            }
        }
    }
}

/// Returns the logs that this loop serves, carrying over their state from `known`.
fn led_logs(image: &Image, me: BrokerId, mut known: Logs) -> Logs {
    let mut logs = Logs::new();
    for (id, topic) in &image.topics {
        if !Rule::of(&topic.config).follows_sources || topic.mirroring.mode == Mode::Mirror {
            continue;
        }

        let partitions = (0..).zip(&topic.partitions);
        for (partition, _) in partitions.filter(|(_, entry)| entry.leader == Some(me)) {
            let at = TopicPartition {
                topic: *id,
                partition,
            };
            let log = known.remove(&at).unwrap_or(Log {
                at,
                sighting: None,
                stop: None,
            });
            logs.insert(at, log);
        }
    }
    logs
}

impl Log {
    async fn check(&mut self, service: &Service) -> ServiceResult<()> {
        let broker = service.cluster_layer();
        let Some((image, view)) = broker.image().zip(leader_view(broker, self.at)) else {
            return Ok(());
        };
        self.follow(&view);
        if view.log_start >= view.high_watermark || !self.is_due(&image) {
            return Ok(());
        }
        let Some(topic) = Topic::of(&image, self.at.topic) else {
            return Ok(());
        };

        // The groups come first, so that the dead letters that they keep are not read again and again.
        let rule = Rule::of(&topic.entry.config);
        let confirmed = confirmed_offsets(service, rule.groups.clone()).await;
        let finished = finished_end(broker, &rule, self.at, &view, &confirmed).unwrap_or(0);
        let offsets = view.log_start..rule.held_by_groups(view.high_watermark, finished);
        if !rule.follows_sources || offsets.is_empty() {
            return Ok(());
        }
        let scan = self.scan(service, &image, &topic, offsets).await?;

        // Someone may have raised a limit while the coordinators were being asked.
        let Some(current) = broker.image() else {
            return Ok(());
        };
        let sources = scan.settled.keys().map(|(_, source)| source);
        let mut names = sources.chain([&topic.name]);
        if names.any(|name| rule_of(&image, name) != rule_of(&current, name)) {
            return Ok(());
        }

        if scan.end > view.log_start {
            let mut trimmer = Trimmer::new(service);
            trimmer.trim(self.at, view.leader_epoch, scan.end).await;
        }
        let before = self.stop.take().filter(|it| it.letter.offset == scan.end);
        self.stop = scan.kept.map(|letter| Stop {
            letter,
            checked: Instant::now(),
            old_since: before.and_then(|before| before.old_since),
        });
        Ok(())
    }

    /// Forgets what is known about deleted records. In another epoch, the same offsets may hold newer
    /// records.
    fn follow(&mut self, view: &ReplicaView) {
        let epoch = self.sighting.as_ref().map(|seen| seen.leader_epoch);
        let is_new_epoch = epoch != Some(view.leader_epoch);
        self.stop
            .take_if(|stop| is_new_epoch || stop.letter.offset < view.log_start);
        self.sighting
            .take_if(|seen| is_new_epoch || seen.end <= view.log_start);

        self.sighting.get_or_insert(Sighting {
            leader_epoch: view.leader_epoch,
            end: view.high_watermark,
            at: Instant::now(),
        });
    }

    fn is_due(&mut self, image: &Image) -> bool {
        let stop = self.stop.as_ref();
        let is_old = stop.is_some_and(|stop| self.is_old(image, &stop.letter));
        let Some(stop) = &mut self.stop else {
            return true;
        };
        if !is_old {
            stop.old_since = None;
            return false;
        }

        let waited = stop.old_since.get_or_insert_with(Instant::now).elapsed();
        stop.checked.elapsed() >= (waited / PAUSE_FRACTION).min(PAUSE_MAX)
    }

    /// Returns whether the topic in which the job failed exists, and would not keep a record this old.
    fn is_old(&self, image: &Image, letter: &Letter) -> bool {
        let by_clock = crate::clock::deletion_ms()
            .and_then(|now| u64::try_from(now.saturating_sub(letter.appended_ms)).ok());
        let seen = self.sighting.as_ref().filter(|it| letter.offset < it.end);
        let held = seen.and_then(|seen| u64::try_from(seen.at.elapsed().as_millis()).ok());
        let age_ms = by_clock.max(held).unwrap_or(0);

        let source = letter.queue.as_ref().map(|(_, source)| source);
        let rule = source.and_then(|source| rule_of(image, source));
        rule.is_some_and(|rule| rule.is_old(age_ms))
    }

    async fn scan(
        &self,
        service: &Service,
        image: &Image,
        topic: &Topic,
        offsets: Range<Offset>,
    ) -> ServiceResult<Scan> {
        let mut scan = Scan {
            end: offsets.start,
            ..Scan::default()
        };
        let Some(entry) = image.partition(self.at) else {
            return Ok(scan);
        };
        let reading = Reading {
            only_here: true,
            records_max: u32::MAX,
            bytes_max: REDRIVE_BATCH_BYTES,
            retry_for: Duration::ZERO,
            ..Reading::of(service, topic, &SYSTEM)
        };

        let until = Instant::now() + READING_TIME;
        while scan.end < offsets.end && Instant::now() < until {
            let cursor = Cursor::new(self.at, scan.end);
            let page = reading.page(cursor, Instant::now()).await?;
            let records = page.records().filter(|record| record.offset < offsets.end);
            let letters: Vec<Letter> = records.map(|record| Letter::of(&record)).collect();
            if letters.is_empty() {
                break;
            }

            for letter in letters {
                scan.end = letter.offset;
                let queue = letter.queue.as_ref();
                let queue = queue.filter(|_| self.is_old(image, &letter));
                if let Some(queue) = queue.filter(|queue| !scan.settled.contains_key(*queue)) {
                    let settled = self.ask_coordinator(service, queue).await?;
                    scan.settled.insert(queue.clone(), settled);
                }

                let settled = queue.and_then(|queue| scan.settled.get(queue));
                if !settled.is_some_and(|it| it.contains(letter.offset, &entry.losses)) {
                    scan.kept = Some(letter);
                    return Ok(scan);
                }
                scan.end += 1;
            }
        }
        Ok(scan)
    }

    async fn ask_coordinator(&self, service: &Service, queue: &Queue) -> ServiceResult<Settled> {
        let (group, topic) = queue.clone();
        let ledger = LedgerId {
            group,
            topic,
            dead_letter_topic: self.at.topic,
        };
        holds::settled(service, ledger, self.at.partition).await
    }
}

impl Letter {
    fn of(record: &Record<'_>) -> Self {
        let queue = queue_of(record).and_then(|(group, topic)| {
            let group = GroupId::try_from(group.as_str()).ok()?;
            Some((group, TopicName::try_from(topic.as_str()).ok()?))
        });
        Self {
            offset: record.offset,
            appended_ms: record.timestamp_ms,
            queue,
        }
    }
}

fn rule_of(image: &Image, topic: &TopicName) -> Option<Rule> {
    Some(Rule::of(&image.topic_by_name(topic)?.1.config))
}
