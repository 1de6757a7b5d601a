//! The counters and gauges of one broker. Each broker has its own registry, because several brokers
//! may run in the same process.

mod compaction;
mod health;
mod mirrors;
mod pools;
mod validation;

use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::metrics::histogram::Histogram;
use prometheus_client::registry::{Metric, Registry};
use pubsub_core::invariants::Invariant;
use std::hash::Hash;
use std::sync::atomic::Ordering::Relaxed;

/// The metric label for the outcome of a request or transaction.
#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
pub(crate) struct OutcomeLabel {
    pub(crate) outcome: &'static str,
}

/// The metric label that identifies a violated invariant.
#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
pub(crate) struct InvariantLabel {
    pub(crate) invariant: String,
}

/// The metric labels that identify a partition: the topic's name and the partition number.
#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
pub(crate) struct PartitionLabel {
    pub(crate) topic: String,
    pub(crate) partition: u32,
}

/// The metric label for the id of a storage encryption key. Its value is `none` for unencrypted
/// data.
#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
pub(crate) struct KeyLabel {
    pub(crate) key: String,
}

/// The metric labels for the name of a group and the name of a topic that the group reads.
#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
pub(crate) struct GroupLabel {
    pub(crate) group: String,
    pub(crate) topic: String,
}

/// The metric labels for a group, the topic of the group's work queue, and a job state.
#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
pub(crate) struct StateLabel {
    pub(crate) group: String,
    pub(crate) topic: String,
    pub(crate) state: &'static str,
}

/// The metric labels for a group, the topic of the group's work queue, and the cause of a
/// redelivery.
#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
pub(crate) struct CauseLabel {
    pub(crate) group: String,
    pub(crate) topic: String,
    pub(crate) cause: &'static str,
}

/// The metric labels for a tenant and one of the tenant's quotas.
#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
pub(crate) struct QuotaLabel {
    pub(crate) tenant: String,
    pub(crate) quota: &'static str,
}

/// A broker's metrics. Counters are updated as events happen, and values derived from the broker's
/// state are filled in at each scrape.
#[derive(Default)]
pub(crate) struct Metrics {
    registry: Registry,
    /// The maximum number of partition replicas for which this broker exports per-partition
    /// metrics.
    pub(crate) partitions_max: usize,
    publishes: Family<OutcomeLabel, Counter>,
    pub(crate) records_published: Counter,
    pub(crate) records_read: Counter,
    pub(crate) share_records_acquired: Counter,
    pub(crate) dead_letters_redriven: Counter,
    pub(crate) pushes: Counter,
    pub(crate) pushes_failed: Counter,
    pub(crate) bytes_pushed: Counter,
    pub(crate) batches_mended: Counter,
    pub(crate) dedup_keys: Gauge,
    pub(crate) dedup_evicted_keys: Counter,
    pub(crate) delayed_waiting: Gauge,
    pub(crate) delayed_published: Counter,
    pub(crate) delayed_dropped: Counter,
    pub(crate) delayed_cancelled: Counter,
    publish_seconds: Latency,
    alarms: Family<InvariantLabel, Counter>,
    pub(crate) compaction: compaction::CompactionMetrics,
    pub(crate) health: health::HealthMetrics,
    pub(crate) mirrors: mirrors::MirrorMetrics,
    pub(crate) pools: pools::PoolMetrics,
    pub(crate) validation: validation::ValidationMetrics,
    pub(crate) controller_epoch: Gauge,
    pub(crate) is_controller: Gauge,
    pub(crate) registered: Gauge,
    pub(crate) partitions_held: Gauge,
    pub(crate) partitions_below_min_isr: Gauge,
    pub(crate) partitions_without_leader: Gauge,
    pub(crate) last_backup: Gauge,
    pub(crate) brokers_down: Gauge,
    pub(crate) rebalance_running: Gauge,
    pub(crate) rebalance_waiting: Gauge,
    pub(crate) rebalance_moves_left: Gauge,
    pub(crate) high_watermark: Family<PartitionLabel, Gauge>,
    pub(crate) log_end: Family<PartitionLabel, Gauge>,
    pub(crate) isr_size: Family<PartitionLabel, Gauge>,
    pub(crate) group_lag: Family<GroupLabel, Gauge>,
    pub(crate) group_paused: Family<GroupLabel, Gauge>,
    pub(crate) group_open: Family<StateLabel, Gauge>,
    pub(crate) group_redeliveries: Family<CauseLabel, Counter>,
    pub(crate) group_oldest: Family<GroupLabel, Gauge>,
    pub(crate) group_dead_letters: Family<GroupLabel, Counter>,
    pub(crate) group_pending_dead_letters: Family<GroupLabel, Gauge>,
    pub(crate) group_expired: Family<GroupLabel, Counter>,
    /// The number of records that a group skipped because they did not match the group's filter.
    pub(crate) group_filtered: Family<GroupLabel, Counter>,
    /// The number of records that a group skipped because they are dead letters of another group.
    pub(crate) group_skipped_dead_letters: Family<GroupLabel, Counter>,
    pub(crate) store_free_bytes: Gauge,
    pub(crate) store_free_bytes_min: Gauge,
    pub(crate) store_wal_bytes: Gauge,
    pub(crate) store_key_bytes: Family<KeyLabel, Gauge>,
    pub(crate) store_commits: Gauge,
    pub(crate) store_read_bytes: Counter,
    pub(crate) key_index_bytes: Gauge,
    pub(crate) key_index_lag: Gauge,
    pub(crate) corrupt_replicas: Gauge,
    pub(crate) quarantined_volumes: Gauge,
    pub(crate) scrubbed_bytes: Counter,
    pub(crate) scrub_passes: Counter,
    pub(crate) memory_request_bytes: Gauge,
    pub(crate) memory_response_bytes: Gauge,
    pub(crate) stream_tails: Gauge,
    pub(crate) stream_tail_bytes: Gauge,
    pub(crate) streams_at_tail: Gauge,
    pub(crate) stalled_connections_closed: Counter,
    pub(crate) tenant_usage: Family<QuotaLabel, Gauge>,
    pub(crate) tenant_quota: Family<QuotaLabel, Gauge>,
    pub(crate) tenant_throttled: Family<QuotaLabel, Counter>,
    transactions: Family<OutcomeLabel, Counter>,
    pub(crate) last_stable_offset: Family<PartitionLabel, Gauge>,
    pub(crate) last_stable_offset_lag: Family<PartitionLabel, Gauge>,
}

/// A histogram of durations, in seconds.
struct Latency(Histogram);

impl Default for Latency {
    fn default() -> Self {
        Self(Histogram::new([
            0.0005, 0.001, 0.002, 0.005, 0.01, 0.02, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0,
        ]))
    }
}

impl Metrics {
    pub(crate) fn new(partitions_max: usize) -> Self {
        let mut metrics = Self {
            partitions_max,
            ..Self::default()
        };
        metrics.register();
        metrics.register_state();
        metrics.compaction.register(&mut metrics.registry);
        metrics.health.register(&mut metrics.registry);
        metrics.mirrors.register(&mut metrics.registry);
        metrics.pools.register(&mut metrics.registry);
        metrics.validation.register(&mut metrics.registry);
        metrics.register_work();
        metrics.register_memory();
        metrics.register_transactions();
        metrics.register_tenants();
        metrics.register_delayed("pubsub_delayed");
        let to = &mut metrics.registry;
        let help = "Delayed records cancelled on this broker";
        add(
            to,
            "pubsub_delayed_cancelled",
            help,
            &metrics.delayed_cancelled,
        );
        // Also register the delayed-record metrics under the prefix that release 0.2.0 used,
        // because dashboards may still query those names.
        metrics.register_delayed("pubsub_later");
        metrics
    }

    fn register(&mut self) {
        let to = self.registry.sub_registry_with_prefix("pubsub");
        let help = "Batches submitted to a leader on this broker, by outcome";
        add(to, "publish_batches", help, &self.publishes);
        add(
            to,
            "records_published",
            "Records acknowledged by this broker",
            &self.records_published,
        );
        add(
            to,
            "records_read",
            "Records read on this broker for consumers",
            &self.records_read,
        );
        add(
            to,
            "share_records_acquired",
            "Jobs that this broker delivered to Kafka share consumers",
            &self.share_records_acquired,
        );
        add(
            to,
            "dead_letters_redriven",
            "Dead letters that this broker redrove",
            &self.dead_letters_redriven,
        );
        add(
            to,
            "pushes",
            "Replication requests sent to followers",
            &self.pushes,
        );
        add(
            to,
            "pushes_failed",
            "Replication requests that failed",
            &self.pushes_failed,
        );
        // `batches_mended` is the name that this metric had in release 0.2.0.
        for name in ["batches_repaired", "batches_mended"] {
            add(
                to,
                name,
                "Corrupt batches repaired from another replica",
                &self.batches_mended,
            );
        }
        add(
            to,
            "dedup_keys",
            "Idempotency keys that this broker's replicas remember",
            &self.dedup_keys,
        );
        let help = "Idempotency keys that were evicted before their window ended; a repeat is then stored again";
        add(to, "dedup_evicted_keys", help, &self.dedup_evicted_keys);
        add(
            to,
            "pushed_bytes",
            "Bytes of replication requests",
            &self.bytes_pushed,
        );
        add(
            to,
            "publish_seconds",
            "Time from append to acknowledgement",
            &self.publish_seconds.0,
        );
        crate::net::descriptors::register_metrics(to);
        add(
            to,
            "alarms",
            "Invariant violations; any value above zero needs investigation",
            &self.alarms,
        );
    }

    /// Registers the metrics that [`Broker`](crate::cluster::broker::Broker) reads from its state
    /// at each scrape.
    fn register_state(&mut self) {
        let to = self.registry.sub_registry_with_prefix("pubsub");
        add(
            to,
            "controller_epoch",
            "Highest controller epoch seen",
            &self.controller_epoch,
        );
        add(
            to,
            "is_controller",
            "1 on the controller",
            &self.is_controller,
        );
        add(
            to,
            "registered",
            "1 while the cluster counts this process as alive",
            &self.registered,
        );
        add(
            to,
            "partitions_held",
            "Replicas on this broker",
            &self.partitions_held,
        );
        let help =
            "Partitions led by this broker that have fewer live in-sync replicas than min_isr";
        add(
            to,
            "partitions_below_min_isr",
            help,
            &self.partitions_below_min_isr,
        );
        let help = "Partitions in the cluster without a leader, as seen by this broker";
        add(
            to,
            "partitions_without_leader",
            help,
            &self.partitions_without_leader,
        );
        let help = "When a scheduled backup last succeeded; 0 if none has";
        add(
            to,
            "backup_last_success_timestamp_seconds",
            help,
            &self.last_backup,
        );
        add(
            to,
            "rebalance_running",
            "1 while a rebalance is running",
            &self.rebalance_running,
        );
        add(
            to,
            "rebalance_waiting",
            "1 while a rebalance waits for a healthy cluster",
            &self.rebalance_waiting,
        );
        add(
            to,
            "rebalance_moves_left",
            "Planned moves that have not started",
            &self.rebalance_moves_left,
        );
        add(
            to,
            "brokers_down",
            "Registered brokers that are down",
            &self.brokers_down,
        );
        let help = "High watermark: consumers can read below this offset";
        add(to, "high_watermark", help, &self.high_watermark);
        add(to, "log_end", "Next offset to be appended", &self.log_end);
        add(
            to,
            "isr_size",
            "Live in-sync replicas of a partition led by this broker",
            &self.isr_size,
        );
        let help = "Lag per group and topic, for groups coordinated by this broker; at most 1,000";
        add(to, "group_lag", help, &self.group_lag);
        add(
            to,
            "store_free_bytes",
            "Free bytes of the volume",
            &self.store_free_bytes,
        );
        let help = "Free bytes below which publishes are refused";
        add(to, "store_free_bytes_min", help, &self.store_free_bytes_min);
        add(
            to,
            "store_wal_bytes",
            "Bytes of SQLite's write-ahead log",
            &self.store_wal_bytes,
        );
        add(
            to,
            "store_key_bytes",
            "Stored bytes that may need a storage key",
            &self.store_key_bytes,
        );
        add(
            to,
            "store_commits",
            "Transactions synced since the start",
            &self.store_commits,
        );
        let help = "Bytes of stored batches that were read, from disk or from memory";
        add(to, "store_read_bytes", help, &self.store_read_bytes);
        add(
            to,
            "key_index_bytes",
            "Bytes of the key index of compacted topics",
            &self.key_index_bytes,
        );
        add(
            to,
            "key_index_lag",
            "Offsets that the key index has yet to read",
            &self.key_index_lag,
        );
        add(
            to,
            "corrupt_replicas",
            "Replicas with corrupt batches that await repair",
            &self.corrupt_replicas,
        );
        add(
            to,
            "quarantined_volumes",
            "Directories of corrupt files on the volume",
            &self.quarantined_volumes,
        );
        add(
            to,
            "scrubbed_bytes",
            "Bytes of batches that the scrubber has verified",
            &self.scrubbed_bytes,
        );
        add(
            to,
            "scrub_passes",
            "Times that the scrubber has read all batches",
            &self.scrub_passes,
        );
    }

    /// Registers the metrics of the work queues that this broker coordinates.
    fn register_work(&mut self) {
        let to = self.registry.sub_registry_with_prefix("pubsub_group");
        let help = "Records in flight (out), waiting for a retry, or being dead-lettered (dying)";
        add(to, "open", help, &self.group_open);
        add(
            to,
            "paused",
            "1 while the work queue is paused",
            &self.group_paused,
        );
        let help = "Records redelivered after a failure or an acknowledgement timeout";
        add(to, "redeliveries", help, &self.group_redeliveries);
        add(
            to,
            "oldest_unfinished_seconds",
            "Age of the oldest unacknowledged record",
            &self.group_oldest,
        );
        add(
            to,
            "dead_letters",
            "Records that were dead-lettered",
            &self.group_dead_letters,
        );
        add(
            to,
            "pending_dead_letters",
            "Dead letters that are not redriven, discarded or processed",
            &self.group_pending_dead_letters,
        );
        add(
            to,
            "expired",
            "Records removed from the log before they were acknowledged",
            &self.group_expired,
        );
        add(
            to,
            "filtered",
            "Records that the group's filter skipped",
            &self.group_filtered,
        );
        let help = "Dead letters of other groups that the group skipped";
        add(
            to,
            "skipped_dead_letters",
            help,
            &self.group_skipped_dead_letters,
        );
    }

    fn register_memory(&mut self) {
        let to = self.registry.sub_registry_with_prefix("pubsub");
        add(
            to,
            "memory_request_bytes",
            "Memory held by requests",
            &self.memory_request_bytes,
        );
        let help = "Memory held by responses that are being read or sent";
        add(
            to,
            "memory_response_bytes",
            help,
            &self.memory_response_bytes,
        );
        let help = "Topics whose newest records this broker shares among streams";
        add(to, "stream_tails", help, &self.stream_tails);
        let help = "Memory held by those records";
        add(to, "stream_tail_bytes", help, &self.stream_tail_bytes);
        let help = "Streams that take their records from there, counted once per topic";
        add(to, "streams_at_tail", help, &self.streams_at_tail);
        let help =
            "Connections closed because they did not read a response while others needed memory";
        add(
            to,
            "stalled_connections_closed",
            help,
            &self.stalled_connections_closed,
        );
    }

    fn register_tenants(&mut self) {
        let to = self.registry.sub_registry_with_prefix("pubsub_tenant");
        add(
            to,
            "usage",
            "What a tenant uses in the whole cluster, in the unit of the quota",
            &self.tenant_usage,
        );
        add(
            to,
            "quota",
            "The quotas that are set for a tenant",
            &self.tenant_quota,
        );
        let help = "Requests that this broker refused or delayed because of a tenant's quota";
        add(to, "throttled", help, &self.tenant_throttled);
    }

    fn register_transactions(&mut self) {
        // Create both series at 0. If a series first appeared with the value 1, Prometheus's `rate`
        // would miss that first transaction.
        for outcome in ["commit", "abort"] {
            self.transactions
                .get_or_create(&OutcomeLabel { outcome })
                .inc_by(0);
        }
        let to = self.registry.sub_registry_with_prefix("pubsub");
        let help = "Transactions that this broker completed as their coordinator, by outcome";
        add(to, "transactions_completed", help, &self.transactions);
        let help = "First offset of the oldest open transaction in a partition led by this broker";
        add(to, "last_stable_offset", help, &self.last_stable_offset);
        let help = "Offsets between the last stable offset and the high watermark";
        add(
            to,
            "last_stable_offset_lag",
            help,
            &self.last_stable_offset_lag,
        );
    }

    fn register_delayed(&mut self, prefix: &str) {
        let to = self.registry.sub_registry_with_prefix(prefix);
        add(
            to,
            "waiting",
            "Delayed publishes waiting on this broker",
            &self.delayed_waiting,
        );
        add(
            to,
            "published",
            "Delayed records published by this broker",
            &self.delayed_published,
        );
        add(
            to,
            "dropped",
            "Delayed records dropped because their topic was deleted",
            &self.delayed_dropped,
        );
    }

    pub(crate) fn publish(&self, outcome: &'static str, records: u64, seconds: f64) {
        self.publishes
            .get_or_create(&OutcomeLabel { outcome })
            .inc();
        if outcome == "acked" {
            self.records_published.inc_by(records);
            self.publish_seconds.0.observe(seconds);
        }
    }

    /// Counts a transaction whose markers are all written.
    pub(crate) fn transaction_completed(&self, commits: bool) {
        self.transactions
            .get_or_create(&OutcomeLabel {
                outcome: if commits { "commit" } else { "abort" },
            })
            .inc();
    }

    pub(crate) fn alarm(&self, id: Invariant) {
        self.alarms
            .get_or_create(&InvariantLabel {
                invariant: format!("{id:?}"),
            })
            .inc();
    }

    /// Returns all metrics in the Prometheus text format.
    pub(crate) fn text(&self) -> String {
        let mut text = String::new();
        prometheus_client::encoding::text::encode(&mut text, &self.registry)
            .expect("writing to a string works");
        text
    }
}

/// Registers a handle to a metric; clones of a metric share its value.
fn add(to: &mut Registry, name: &str, help: &str, metric: &(impl Metric + Clone)) {
    to.register(name, help, metric.clone());
}

/// A family of metrics whose values are computed elsewhere.
pub(crate) trait Series<L> {
    /// Sets the value of one series.
    fn show(&self, label: &L, value: impl TryInto<i64>);
}

impl<L: Clone + Eq + Hash> Series<L> for Family<L, Gauge> {
    fn show(&self, label: &L, value: impl TryInto<i64>) {
        self.get_or_create(label).set(gauge(value));
    }
}

impl<L: Clone + Eq + Hash> Series<L> for Family<L, Counter> {
    fn show(&self, label: &L, value: impl TryInto<i64>) {
        let total = gauge(value).cast_unsigned();
        self.get_or_create(label).inner().store(total, Relaxed);
    }
}

pub(crate) fn gauge(number: impl TryInto<i64>) -> i64 {
    number.try_into().unwrap_or(i64::MAX)
}
