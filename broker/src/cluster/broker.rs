//! The HTTP handlers' interface to the broker: a cheaply cloned handle to the tasks that own the
//! broker's state.

use crate::cluster::control::{ControlHandle, ToControl};
use crate::cluster::delayed::Delayed;
use pubsub_core::feature::Feature;

use crate::cluster::groups::GroupsHandle;
use crate::cluster::health::HealthHandle;
use crate::cluster::losses::Losses;
use crate::cluster::replicas::{OnlyIf, ReplicasHandle};
use crate::cluster::watermarks::Ends;
use crate::metrics::Metrics;
use crate::net::expiry::Expiries;
use crate::peer::endpoints::{Endpoint, Endpoints};
use crate::peer::link::{LinkError, Links};
use crate::store::{EventLog, Form, Store, StoreError};
use pubsub_core::control::image::Image;
use pubsub_core::control::{CatchUp, Hard, Input, Status};
use pubsub_core::group::work::OpenRecords;
use pubsub_core::group::{GroupError, requests};
use pubsub_core::ids::{
    BrokerId, GroupId, LeaderEpoch, Offset, RunId, Start, TopicName, TopicPartition,
};
use pubsub_core::partition::{Acks, AppendError, Appended, ReplicaView, Role, StoredReplica};
use pubsub_core::peer::link::{AppendRequest, Kind};
use pubsub_core::record::Batch;
use pubsub_core::recovery::Process;
use pubsub_core::rules::Rules;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU16, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

/// A handle onto a running broker; cloning is cheap.
#[derive(Clone)]
pub struct Broker {
    pub(crate) inner: Arc<Inner>,
}

/// The metadata and log ends that were on the broker's volume at startup. The broker reports these
/// values while it is unable to join its cluster.
pub(crate) struct Found {
    pub(crate) process: Process,
    pub(crate) image: Option<Arc<Image>>,
    pub(crate) ends: BTreeMap<TopicPartition, Offset>,
}

impl Found {
    pub(crate) fn of(hard: &Hard, run_id: RunId, replicas: &[StoredReplica]) -> Self {
        let ends = replicas
            .iter()
            .map(|replica| (replica.partition, replica.log_end))
            .collect();
        Self {
            process: Process {
                storage_id: hard.storage_id,
                start: Start {
                    boot: hard.boot,
                    run_id,
                },
            },
            image: hard.accepted.clone(),
            ends,
        }
    }
}

/// The lag of a group in a topic: the number of records that the group has not yet processed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Lag {
    /// The partition of `__groups` whose leader coordinates the group.
    pub(crate) coordinated_in: u32,
    pub(crate) group: GroupId,
    pub(crate) topic: TopicName,
    /// The lag, in records.
    pub(crate) records: u64,
    /// Whether every partition could be counted. Otherwise `records` is too low.
    pub(crate) complete: bool,
    /// Whether the group's consumption of the topic is paused.
    pub(crate) paused: bool,
    /// For a work queue, the number of open jobs and the counters of earlier job outcomes. `None`
    /// for an ordinary consumer group, which reads records in order.
    pub(crate) open: Option<OpenRecords>,
    /// The age of the oldest record that workers have not acknowledged, if it is known.
    pub(crate) oldest_seconds: Option<u64>,
    /// A work queue's pending dead letters, if they have been counted.
    pub(crate) dead_letters: Option<u64>,
}

pub(crate) struct Inner {
    pub(crate) id: BrokerId,
    pub(crate) rules: Rules,
    pub(crate) control: ControlHandle,
    pub(crate) replicas: ReplicasHandle,
    pub(crate) groups: GroupsHandle,
    pub(crate) health: HealthHandle,
    pub(crate) ends: Ends,
    /// The most recently computed lag of each group in each of its topics.
    pub(crate) lags: Mutex<Vec<Lag>>,
    /// Tracks pending delayed records in the partitions of `__later` that this broker leads.
    pub(crate) delayed: Delayed,
    pub(crate) store: Store,
    pub(crate) events: EventLog,
    pub(crate) endpoints: Endpoints,
    /// Links for forwarding appends to the brokers that lead their partitions.
    pub(crate) links: Links,
    /// Links to other replicas for consumers' reads. They are separate from the other links, so
    /// that small requests do not wait behind large responses with records.
    pub(crate) reads: Links,
    /// Links to all brokers, for requests other than forwarded appends and consumers' reads.
    pub(crate) questions: Links,
    pub(crate) metrics: Arc<Metrics>,
    pub(crate) certificates: Expiries,
    pub(crate) stopping: CancellationToken,
    /// The metadata and log ends that were on the volume at startup.
    pub(crate) found: Found,
    pub(crate) started: Instant,
    /// The highest feature level that this broker has asked the controller to enable for the
    /// cluster.
    pub(crate) needs_level: AtomicU16,
    /// Tracks how this broker's replicas catch up with their leaders after startup. It becomes
    /// `None` when the readiness check stops waiting for them, because they are in sync or make no
    /// progress.
    pub(crate) catch_up: Mutex<Option<CatchUp>>,
}

/// The timeout for confirming that this broker still leads a partition.
const PROOF: Duration = Duration::from_secs(1);

impl Broker {
    /// Returns this broker's id.
    pub fn id(&self) -> BrokerId {
        self.inner.id
    }

    /// Returns the newest committed image that this broker acts on; `None` until it has joined a
    /// cluster.
    pub fn image(&self) -> Option<Arc<Image>> {
        self.inner.control.images.borrow().clone()
    }

    /// Returns the current committed image. Until this broker has one, returns the image that was
    /// on its volume at startup, which may be uncommitted.
    pub(crate) fn last_image(&self) -> Option<Arc<Image>> {
        self.image().or_else(|| self.inner.found.image.clone())
    }

    /// Returns the log end of this broker's replica of a partition, even if the replica is offline.
    /// If the replica is not loaded, returns the log end that was found on the volume at startup.
    pub(crate) fn last_end(&self, partition: TopicPartition) -> Option<Offset> {
        let held = self.view(partition).map(|view| view.borrow().log_end);
        held.or_else(|| self.inner.found.ends.get(&partition).copied())
    }

    /// Locks the most recently computed lags.
    pub(crate) fn lags(&self) -> MutexGuard<'_, Vec<Lag>> {
        self.inner
            .lags
            .lock()
            .expect("no holder of this lock panics")
    }

    /// Returns a watch on [`Broker::image`].
    pub fn images(&self) -> watch::Receiver<Option<Arc<Image>>> {
        self.inner.control.images.clone()
    }

    pub(crate) fn losses(&self) -> watch::Receiver<Arc<Losses>> {
        self.inner.control.losses.clone()
    }

    /// Returns the status of the control plane.
    pub fn status(&self) -> Status {
        let status = self.inner.control.status.borrow().clone();
        // If the control task is blocked on a hung disk, its published status is outdated and may
        // still name a controller. Override the status when contact with the controller is known to
        // be lost.
        if self.has_lost_controller() {
            Status {
                controller: None,
                leading: false,
                ..status
            }
        } else {
            status
        }
    }

    /// Returns whether this broker is cut off from the controller and knows that the other brokers
    /// continue to serve without it.
    pub(crate) fn has_lost_controller(&self) -> bool {
        self.ends()
            .detached()
            .borrow()
            .as_ref()
            .is_some_and(|it| it.is_excluded && !it.has_controller)
    }

    /// Returns a broker's endpoint from the image, discovery, configuration or gossip (in that
    /// order of trust).
    pub fn endpoint(&self, id: BrokerId) -> Option<Endpoint> {
        self.inner.endpoints.get(id)
    }

    /// Appends records to a partition that this broker leads, and waits up to `timeout` for the
    /// acknowledgement that `acks` requires.
    ///
    /// # Errors
    /// See [`AppendError`], which indicates whether the outcome is definite.
    ///
    /// # Cancel safety
    /// Dropping the future does not undo the append.
    pub async fn append(
        &self,
        partition: TopicPartition,
        batch: Batch,
        acks: Acks,
        expected_offset: Option<Offset>,
        timeout: Duration,
    ) -> Result<Appended, AppendError> {
        let only_if = OnlyIf {
            log_end: expected_offset,
            leader_epoch: None,
        };
        self.begin_append(partition, batch, acks, only_if, timeout)
            .await
            .await
    }

    /// Like [`Broker::append`], but returns as soon as the records are queued behind all earlier
    /// appends. The returned future waits for the acknowledgement.
    pub(crate) async fn begin_append(
        &self,
        partition: TopicPartition,
        batch: Batch,
        acks: Acks,
        only_if: OnlyIf,
        timeout: Duration,
    ) -> impl Future<Output = Result<Appended, AppendError>> + Send + use<> {
        let begun = Instant::now();
        let records = u64::from(batch.count());
        let leader_epoch = self
            .view(partition)
            .map(|view| view.borrow().leader_epoch)
            .unwrap_or_default();
        let in_flight = self.inner.replicas.gate.enter(partition, leader_epoch);
        let handed = match self.inner.delayed.refuses(partition, &batch) {
            _ if in_flight.is_none() => Err(AppendError::NotLeader { leader: None }),
            true => Err(AppendError::TooManyDelayed),
            false if self.inner.store.storage_full() => Err(AppendError::StorageFull),
            false if self.inner.store.is_backlogged() => Err(AppendError::Overloaded),
            false => {
                self.inner
                    .replicas
                    .hand_over(partition, batch, acks, only_if, timeout)
                    .await
            }
        };
        let inner = Arc::clone(&self.inner);
        async move {
            let result = match handed {
                Ok(outcome) => outcome.await,
                Err(error) => Err(error),
            };
            drop(in_flight);
            let result = match result {
                // This broker may have been replaced as leader without knowing it. Its log would
                // then lack the newest records and transaction markers, so these errors could
                // be wrong. Return them only after confirming that this broker still leads.
                Err(
                    AppendError::OutOfOrder { .. }
                    | AppendError::NotInTransaction
                    | AppendError::UnexpectedEnd { .. },
                ) if !Box::pin(inner.replicas.confirm(partition, leader_epoch, PROOF)).await => {
                    Err(AppendError::NotLeader { leader: None })
                }
                result => result,
            };
            let outcome = match &result {
                Ok(_) => "acked",
                Err(AppendError::Unknown | AppendError::TimedOut) => "ambiguous",
                Err(
                    AppendError::NotLeader { .. }
                    | AppendError::NotEnoughReplicas { .. }
                    | AppendError::UnexpectedEnd { .. }
                    | AppendError::OutOfOrder { .. }
                    | AppendError::ProducerFenced { .. }
                    | AppendError::NotInTransaction
                    | AppendError::ReadOnly
                    | AppendError::Duplicate
                    | AppendError::KeyReused
                    | AppendError::Repartitioned
                    | AppendError::StorageFull
                    | AppendError::Overloaded
                    | AppendError::TooManyDelayed,
                ) => "refused",
            };
            inner
                .metrics
                .publish(outcome, records, begun.elapsed().as_secs_f64());
            result
        }
    }

    /// Forwards an append to the broker that leads the partition, and waits for the response.
    ///
    /// # Errors
    /// Returns a [`LinkError`] if there is no response.
    ///
    /// # Cancel safety
    /// If the future is dropped, the records may or may not be appended.
    pub(crate) async fn append_at(
        &self,
        leader: BrokerId,
        request: AppendRequest,
        within: Duration,
    ) -> Result<Result<Appended, AppendError>, LinkError> {
        let parts = [request.head(), request.batch.bytes().clone()];
        let answer = self
            .inner
            .links
            .ask(leader, Kind::Append, parts, within)
            .await?;
        serde_json::from_slice(&answer).map_err(|_| LinkError::NoAnswer)
    }

    /// Advances the log start to `to`, if this broker leads the partition in `leader_epoch`.
    pub(crate) async fn trim(
        &self,
        partition: TopicPartition,
        leader_epoch: LeaderEpoch,
        to: Offset,
    ) {
        self.inner.replicas.trim(partition, leader_epoch, to).await;
    }

    /// Returns whether this broker is confirmed to lead a partition in `leader_epoch`. See
    /// [`ReplicasHandle::confirm`].
    pub(crate) async fn leads(&self, partition: TopicPartition, leader_epoch: LeaderEpoch) -> bool {
        self.inner
            .replicas
            .confirm(partition, leader_epoch, PROOF)
            .await
    }

    /// Returns a watch on one replica held here; `None` if there is none.
    pub fn view(&self, partition: TopicPartition) -> Option<watch::Receiver<ReplicaView>> {
        self.inner.replicas.view(partition)
    }

    /// Returns the current state of a replica held here; `None` if there is none, or it is offline.
    pub(crate) fn online_view(&self, partition: TopicPartition) -> Option<ReplicaView> {
        Some(self.view(partition)?.borrow().clone()).filter(|view| view.role != Role::Offline)
    }

    /// Returns whether the cluster may use a feature. If not, asks the controller to raise the
    /// feature level once all brokers support it.
    pub(crate) fn reaches(&self, feature: Feature) -> bool {
        self.reaches_level(feature.level())
    }

    /// Returns whether this broker has asked for the level of a feature, as it does by default.
    pub(crate) fn has_requested(&self, feature: Feature) -> bool {
        self.inner.needs_level.load(Ordering::Relaxed) >= feature.level()
    }

    /// Like [`Self::reaches`], for all features of a level.
    pub(crate) fn reaches_level(&self, level: u16) -> bool {
        let reached = self
            .image()
            .is_some_and(|image| image.feature_level >= level);
        let inner = &self.inner;
        // Ask for each feature level only once, because the control task remembers the request.
        if !reached
            && inner.needs_level.load(Ordering::Relaxed) < level
            && inner
                .control
                .inbox
                .try_send(ToControl::Input(Input::Need { level }))
                .is_ok()
        {
            inner.needs_level.store(level, Ordering::Relaxed);
        }
        reached
    }

    /// Reads the batches that hold the records in `[from, end)`, oldest first. The batches are
    /// uncompressed and in Pubsub's own format.
    ///
    /// Batches are returned whole, so the first may begin before `from` and the last may end after
    /// `end`. The caller must skip those extra records. Reading stops after about `bytes_max`
    /// bytes, but the first batch is returned whatever its size.
    ///
    /// # Errors
    /// Fails if the store can't be read or a batch is corrupt.
    pub async fn read(
        &self,
        partition: TopicPartition,
        from: Offset,
        end: Offset,
        bytes_max: usize,
    ) -> Result<Vec<Batch>, StoreError> {
        self.inner
            .store
            .read_as(partition, from, end, (bytes_max, Form::Plain))
            .await
    }

    /// Sends a request to a group's coordinator, on this or another broker.
    ///
    /// # Errors
    /// See [`GroupError`]. If no response arrives by `until`, the error is `Unavailable`, even for
    /// a write that may still be applied.
    ///
    /// # Cancel safety
    /// Dropping the future does not undo the request.
    pub async fn group<R>(
        &self,
        request: requests::Request<R>,
        until: Instant,
    ) -> Result<R, GroupError> {
        let asked = tokio::time::timeout_at(until, self.inner.groups.ask(request, until)).await;
        asked.unwrap_or(Err(GroupError::Unavailable))
    }

    /// Returns the handle for requesting partitions' watermarks from their leaders.
    pub(crate) fn ends(&self) -> &Ends {
        &self.inner.ends
    }

    /// Returns the current state of every replica on this broker.
    pub fn views(&self) -> BTreeMap<TopicPartition, ReplicaView> {
        self.inner.replicas.views()
    }

    /// Returns whether the broker has begun to stop.
    pub fn is_stopping(&self) -> bool {
        self.inner.stopping.is_cancelled()
    }

    /// Completes when the broker begins to stop. Requests that are waiting for records should then
    /// respond.
    pub async fn stopping(&self) {
        self.inner.stopping.cancelled().await;
    }
}
