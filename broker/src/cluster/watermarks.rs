//! Requests the start and end offsets of partitions from their leaders, with one request per leader
//! regardless of the number of partitions and readers.
//!
//! A follower can learn that a record is committed after the publisher has received its
//! acknowledgement. So when a reader reaches the end of the local replica, the broker asks the
//! leader for its end offset. It then waits until the local replica has caught up. This is Raft's
//! ReadIndex technique, except that the leader does not confirm its leadership.
//!
//! A broker that has been cut off from the cluster for a few seconds may have missed new records.
//! It reports no watermarks for the partitions that could be affected.

use crate::cluster::replicas::ReplicasHandle;
use crate::peer::link::Links;
use bytes::Bytes;
use futures::future::join_all;
use pubsub_core::contact::Detached;
use pubsub_core::control::image::Image;
use pubsub_core::ids::{BrokerId, Offset, TopicPartition};
use pubsub_core::partition::{ReplicaView, Role};
use pubsub_core::peer::link::Kind;
use pubsub_core::peer::messages::PartitionEnds;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::Instant;

/// The maximum number of partitions in one request.
const ASKED_MAX: usize = 10_000;
/// The timeout for a leader's response to a watermark request. A reader that waits for the local
/// replica to catch up uses the shorter `NEWEST_WITHIN` instead.
const WAIT_MAX: Duration = Duration::from_secs(1);

/// How long a reader waits for the local replica to catch up with the leader.
const NEWEST_WITHIN: Duration = Duration::from_millis(250);
/// The delay before a watermark request is retried while the partition's leader is unavailable or
/// being replaced.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The watermarks that leaders reported, by partition. A partition is omitted if the queried broker
/// does not lead it.
type Said = BTreeMap<TopicPartition, Watermarks>;

/// The offsets that describe a replica's log, such as its start, high watermark, last stable offset
/// and end.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct Watermarks {
    #[serde(flatten)]
    pub(crate) ends: PartitionEnds,
    last_stable: Offset,
    visible_end: Offset,
    log_end: Offset,
}

impl Watermarks {
    fn of(partition: TopicPartition, seen: &ReplicaView) -> Self {
        let ReplicaView {
            leader_epoch,
            log_start,
            high_watermark,
            acked_end,
            log_end,
            ..
        } = *seen;
        Self {
            ends: PartitionEnds {
                partition,
                leader_epoch,
                log_start,
                high_watermark,
                acked_end,
            },
            last_stable: seen.last_stable(),
            visible_end: seen.visible_end(),
            log_end,
        }
    }

    /// Returns the last stable offset, below which every transaction is committed or aborted. See
    /// [`ReplicaView::last_stable`].
    pub(crate) fn last_stable(&self) -> Offset {
        self.last_stable
    }

    /// Returns whether the log contains nothing that consumers can see, that is, only transaction
    /// markers and aborted records.
    pub(crate) fn is_all_hidden(&self) -> bool {
        self.visible_end == self.ends.log_start && self.last_stable == self.log_end
    }

    /// Returns the partition's start and end offsets as readers of committed records see them. The
    /// high watermark is replaced by [`ReplicaView::visible_end`], the offset after the last record
    /// that those readers can see.
    fn visible(self) -> PartitionEnds {
        PartitionEnds {
            high_watermark: self.visible_end,
            ..self.ends
        }
    }
}

/// The reason why a leader returned no watermarks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Unheard {
    /// The leader did not respond. It may be down, and may be replaced soon.
    Silent,
    /// The leader's response is malformed.
    Unable,
}

/// Combines the watermark requests that concurrent readers send to one leader. Only one request is
/// in flight at a time, and all readers that arrive in the meantime share the next request.
///
/// These readers cannot use the request that is already in flight. Its response may omit a publish
/// that was acknowledged just before they arrived.
#[derive(Default)]
struct Line {
    wanted: Mutex<BTreeSet<TopicPartition>>,
    /// The time at which the last request was sent, and its response.
    last: tokio::sync::Mutex<Option<(Instant, Result<Said, Unheard>)>>,
}

/// A client for requesting watermarks from leaders. Cloning is cheap.
#[derive(Clone)]
pub(crate) struct Ends {
    me: BrokerId,
    images: watch::Receiver<Option<Arc<Image>>>,
    replicas: ReplicasHandle,
    questions: Links,
    detached: watch::Sender<Option<Detached>>,
    lines: Arc<Mutex<HashMap<BrokerId, Arc<Line>>>>,
}

impl Ends {
    pub(crate) fn new(
        me: BrokerId,
        images: watch::Receiver<Option<Arc<Image>>>,
        replicas: ReplicasHandle,
        questions: Links,
    ) -> Self {
        Self {
            me,
            images,
            replicas,
            questions,
            detached: watch::Sender::default(),
            lines: Arc::default(),
        }
    }

    /// Returns the watch channel that shows whether this broker is cut off, and from which brokers.
    /// Only the task in `cluster::contact` updates the channel.
    pub(crate) fn detached(&self) -> &watch::Sender<Option<Detached>> {
        &self.detached
    }

    /// Returns whether this broker is cut off and may therefore have missed new records or a leader
    /// change in the partition. See [`Detached::is_stale`].
    pub(crate) fn is_stale(&self, partition: TopicPartition) -> bool {
        self.detached.borrow().as_ref().is_some_and(|detached| {
            let image = self.images.borrow();
            let entry = image
                .as_deref()
                .and_then(|image| image.partition(partition));
            entry.is_some_and(|entry| detached.is_stale(entry))
        })
    }

    /// Returns the watermarks of those partitions that this broker leads, for a response to another
    /// broker.
    pub(crate) fn led_here(&self, partitions: &[TopicPartition]) -> Vec<Watermarks> {
        let led = partitions
            .iter()
            .filter_map(|at| self.held_here(*at, |role| role == Role::Leader));
        led.collect()
    }

    /// Returns a partition's watermarks from the broker `leader`. Returns `None` if that broker
    /// does not respond or does not lead the partition.
    pub(crate) async fn at_leader(
        &self,
        leader: BrokerId,
        partition: TopicPartition,
    ) -> Option<Watermarks> {
        if leader == self.me {
            return self.held_here(partition, |role| role == Role::Leader);
        }
        self.ask(leader, &[partition], WAIT_MAX)
            .await
            .ok()?
            .remove(&partition)
    }

    fn held_here(
        &self,
        partition: TopicPartition,
        fits: impl Fn(Role) -> bool,
    ) -> Option<Watermarks> {
        let view = self
            .replicas
            .view(partition)
            .filter(|_| !self.is_stale(partition))?;
        let seen = view.borrow();
        fits(seen.role).then(|| Watermarks::of(partition, &seen))
    }

    /// Returns the start and end offsets of partitions for readers of committed records. They come
    /// from the local replica if it is in sync, and otherwise from the leader. Partitions for which
    /// no response arrives in time are omitted.
    ///
    /// # Cancel safety
    /// This method is cancel safe, because it changes nothing.
    pub(crate) async fn of(
        &self,
        partitions: BTreeSet<TopicPartition>,
    ) -> BTreeMap<TopicPartition, PartitionEnds> {
        self.gather(partitions, |role| role != Role::Offline).await
    }

    /// Like [`Ends::of`], but uses only leaders, because a follower can lack the newest records or
    /// be cut off.
    pub(crate) async fn of_leaders(
        &self,
        partitions: BTreeSet<TopicPartition>,
    ) -> BTreeMap<TopicPartition, PartitionEnds> {
        self.gather(partitions, |role| role == Role::Leader).await
    }

    async fn gather(
        &self,
        partitions: BTreeSet<TopicPartition>,
        fits: fn(Role) -> bool,
    ) -> BTreeMap<TopicPartition, PartitionEnds> {
        let Some(image) = self.images.borrow().clone() else {
            return BTreeMap::new();
        };
        let mut known = Said::new();
        let mut elsewhere = BTreeMap::<BrokerId, Vec<TopicPartition>>::new();
        for partition in partitions {
            let Some(entry) = image.partition(partition) else {
                continue;
            };
            let here = entry
                .isr
                .contains(&self.me)
                .then(|| self.held_here(partition, fits));
            match (here.flatten(), entry.leader) {
                (Some(ends), _) => drop(known.insert(partition, ends)),
                (None, Some(leader)) if leader != self.me => {
                    elsewhere.entry(leader).or_default().push(partition)
                }
                (None, _) => {}
            }
        }
        let asked = elsewhere
            .iter()
            .flat_map(|(leader, all)| all.chunks(ASKED_MAX).map(move |some| (*leader, some)));
        let said = join_all(asked.map(|(leader, some)| self.ask(leader, some, WAIT_MAX))).await;
        known.extend(said.into_iter().flatten().flatten());
        known
            .into_iter()
            .map(|(partition, found)| (partition, found.visible()))
            .collect()
    }

    /// Waits until readers of the local replica can see every record that was acknowledged before
    /// this call. Gives up after 250 ms, for example if the leader does not respond.
    ///
    /// # Cancel safety
    /// This method is cancel safe, because it changes nothing.
    pub(crate) async fn catch_up(&self, partition: TopicPartition) {
        // A timeout can be ignored. Any records that the local replica still lacks are returned by
        // a later read.
        let _ = tokio::time::timeout(NEWEST_WITHIN, self.caught_up(partition)).await;
    }

    async fn caught_up(&self, partition: TopicPartition) -> Option<()> {
        let mut view = self.replicas.view(partition)?;
        let mut images = self.images.clone();
        let end = loop {
            let (role, leader_epoch, acked_end) = {
                let seen = view.borrow_and_update();
                (seen.role, seen.leader_epoch, seen.acked_end)
            };
            match role {
                Role::Leader => break acked_end,
                Role::Follower => {}
                Role::Offline => return None,
            }
            let leader = images
                .borrow_and_update()
                .as_deref()
                .and_then(|image| image.partition(partition)?.leader);
            if let Some(leader) = leader.filter(|leader| *leader != self.me) {
                match self.ask_with_others(leader, partition).await {
                    // Ignore a response from an older leader epoch, because a leader that has been
                    // replaced may not know what the new leader has acknowledged.
                    Ok(Some(ends)) if ends.leader_epoch >= leader_epoch => break ends.acked_end,
                    Ok(_) | Err(Unheard::Silent) => {}
                    Err(Unheard::Unable) => return None,
                }
            }
            tokio::select! {
                changed = images.changed() => changed.ok()?,
                () = tokio::time::sleep(POLL_INTERVAL) => {}
            }
        };
        view.wait_for(|seen| seen.high_watermark >= end || seen.role == Role::Offline)
            .await
            .ok()?;
        Some(())
    }

    /// Requests a partition's start and end offsets from `leader`, sharing one request with
    /// concurrent callers. Returns `None` if that broker does not lead the partition.
    async fn ask_with_others(
        &self,
        leader: BrokerId,
        partition: TopicPartition,
    ) -> Result<Option<PartitionEnds>, Unheard> {
        const WHOLE: &str = "no holder of this lock panics";
        let line = Arc::clone(self.lines.lock().expect(WHOLE).entry(leader).or_default());
        line.wanted.lock().expect(WHOLE).insert(partition);
        // Note the arrival time. Any request to the leader that is sent after this time includes
        // this partition, and its response is recent enough for this caller.
        let came = Instant::now();
        // The lock is held while a request is in flight, so other callers queue here.
        let mut last = line.last.lock().await;
        if last.as_ref().is_none_or(|(asked_at, _)| *asked_at <= came) {
            // Yield so that callers that arrive at the same time can share the request.
            tokio::task::yield_now().await;
            let asked_at = Instant::now();
            let mut wanted = std::mem::take(&mut *line.wanted.lock().expect(WHOLE));
            // Insert the partition again. Another caller may have taken it from the shared set for
            // its own request, and been cancelled before the response arrived.
            wanted.insert(partition);
            let answer = self
                .ask(leader, &Vec::from_iter(wanted), NEWEST_WITHIN)
                .await;
            *last = Some((asked_at, answer));
        }
        let (_, answer) = last.as_ref().expect("it was asked");
        answer
            .as_ref()
            .map(|said| said.get(&partition).map(|found| found.ends))
            .map_err(|unheard| *unheard)
    }

    /// Requests watermarks from another broker.
    async fn ask(
        &self,
        leader: BrokerId,
        partitions: &[TopicPartition],
        within: Duration,
    ) -> Result<Said, Unheard> {
        let body = Bytes::from(serde_json::to_vec(partitions).expect("plain data"));
        let answer = self
            .questions
            .ask(leader, Kind::Ends, [body, Bytes::new()], within)
            .await;
        let answer = answer.map_err(|_| Unheard::Silent)?;
        let said: Vec<Watermarks> = serde_json::from_slice(&answer).map_err(|_| Unheard::Unable)?;
        Ok(said
            .into_iter()
            .map(|found| (found.ends.partition, found))
            .collect())
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use pubsub_core::ids::{LeaderEpoch, TopicId};

    #[test]
    fn watermarks_are_exchanged_as_the_ends_with_three_more_fields() {
        let partition = TopicPartition {
            topic: TopicId(uuid::Uuid::from_u128(7)),
            partition: 3,
        };
        let ends = PartitionEnds {
            partition,
            leader_epoch: LeaderEpoch(2),
            log_start: 9,
            high_watermark: 9,
            acked_end: 10,
        };
        let mut sent = serde_json::to_value(ends).unwrap();
        sent["last_stable"] = 9.into();
        sent["visible_end"] = 9.into();
        sent["log_end"] = 10.into();

        let read: Watermarks = serde_json::from_value(sent.clone()).unwrap();

        assert_eq!(
            (read.visible(), read.last_stable(), read.is_all_hidden()),
            (ends, 9, false)
        );
        assert_eq!(serde_json::to_value(read).unwrap(), sent);
    }
}
