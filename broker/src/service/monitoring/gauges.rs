//! Sets the metrics of groups, replicas and the store, which are computed when they are scraped.

use crate::metrics::{CauseLabel, GroupLabel, PartitionLabel, Series, StateLabel, gauge};
use crate::service::{Service, mirror};
use pubsub_core::control::image::Image;
use pubsub_core::control::rebalance::obstacle;
use pubsub_core::ids::{TopicName, TopicPartition};
use pubsub_core::partition::{ReplicaView, Role};
use std::collections::BTreeMap;
use std::sync::atomic::Ordering;

/// The maximum number of partitions for which last stable offset metrics are exported. Only
/// partitions with an open transaction have these metrics.
const UNSTABLE_SHOWN_MAX: usize = 1_000;

/// Sets the group metrics from the latest lag measurement. Omits groups that another broker now
/// coordinates.
pub(super) fn show_lags(service: &Service) {
    let metrics = &service.metrics;
    let coordinated = service.groups.coordinated();
    metrics.group_lag.clear();
    metrics.group_paused.clear();
    metrics.group_oldest.clear();
    metrics.group_open.clear();
    metrics.group_pending_dead_letters.clear();
    for family in [
        &metrics.group_dead_letters,
        &metrics.group_expired,
        &metrics.group_filtered,
        &metrics.group_skipped_dead_letters,
    ] {
        family.clear();
    }
    metrics.group_redeliveries.clear();
    let lags = service.broker.lags();
    for lag in lags
        .iter()
        .filter(|lag| coordinated.contains(&lag.coordinated_in))
    {
        let group = lag.group.to_string();
        let topic = lag.topic.to_string();

        let label = GroupLabel {
            group: group.clone(),
            topic: topic.clone(),
        };
        if lag.complete {
            metrics.group_lag.show(&label, lag.records);
        }
        let Some(open) = lag.open else { continue };
        metrics.group_paused.show(&label, lag.paused);
        if let Some(seconds) = lag.oldest_seconds {
            metrics.group_oldest.show(&label, seconds);
        }
        if let Some(count) = lag.dead_letters {
            metrics.group_pending_dead_letters.show(&label, count);
        }
        let with = |state| StateLabel {
            group: group.clone(),
            topic: topic.clone(),
            state,
        };
        for (state, count) in [
            ("out", open.out),
            ("waiting", open.waiting),
            ("dying", open.dying),
        ] {
            metrics.group_open.show(&with(state), count);
        }
        for (cause, count) in [("failed", open.failed), ("silent", open.silent)] {
            let label = CauseLabel {
                group: group.clone(),
                topic: topic.clone(),
                cause,
            };
            metrics.group_redeliveries.show(&label, count);
        }
        metrics.group_dead_letters.show(&label, open.dead);
        metrics.group_expired.show(&label, open.expired);
        metrics.group_filtered.show(&label, open.filtered);
        metrics
            .group_skipped_dead_letters
            .show(&label, open.skipped_dead_letters);
    }
}

/// Sets the gauges that are derived from the broker's current state.
pub(super) fn show_state(service: &Service) {
    let metrics = &service.metrics;
    let status = service.broker.status();
    metrics.controller_epoch.set(gauge(status.epoch.0));
    metrics
        .delayed_waiting
        .set(gauge(service.delayed.waiting()));
    metrics.is_controller.set(i64::from(status.leading));
    metrics.registered.set(i64::from(status.registered));
    let Some(image) = service.broker.image() else {
        return;
    };

    // A replica that has moved to another broker can still be on this broker's disk.
    let mut views = service.replicas.views();
    views.retain(|at, _| {
        let entry = image.partition(*at);
        entry.is_some_and(|entry| entry.replicas.contains(&service.id))
    });
    metrics.partitions_held.set(gauge(views.len()));
    show_replicas(service, &image, &views);
    show_unstable(service, &image, &views);
    metrics.mirrors.set(mirror::copies(&image));
    metrics.validation.retain(|name| {
        TopicName::try_from(name).is_ok_and(|name| image.topic_by_name(&name).is_some())
    });
    let partitions = image.topics.values().flat_map(|topic| &topic.partitions);
    metrics.partitions_without_leader.set(gauge(
        partitions.filter(|entry| entry.leader.is_none()).count(),
    ));
    metrics
        .last_backup
        .set(image.last_backup_ms.unwrap_or(0) / 1_000);
    let running = image.balancing.is_running();
    let left = image
        .partitions()
        .filter(|(_, _, entry)| entry.placement.planned().is_some());
    let is_unhealthy = || obstacle(&image).is_some() || !status.risks.disk_full.is_empty();
    metrics.rebalance_running.set(i64::from(running));
    metrics
        .rebalance_waiting
        .set(i64::from(running && is_unhealthy()));
    metrics.rebalance_moves_left.set(gauge(left.count()));
    metrics.brokers_down.set(gauge(image.missed().count()));
    let store = service.store.stats();
    metrics.store_free_bytes.set(gauge(store.free_bytes));
    metrics
        .store_free_bytes_min
        .set(gauge(store.free_bytes_min));
    metrics.store_wal_bytes.set(gauge(store.wal_bytes));
    metrics.store_commits.set(gauge(store.commits));
    let read_bytes = service.store.read_bytes();
    metrics
        .store_read_bytes
        .inner()
        .store(read_bytes, Ordering::Relaxed);
}

fn show_replicas(service: &Service, image: &Image, views: &BTreeMap<TopicPartition, ReplicaView>) {
    let metrics = &service.metrics;
    let mut below = 0;
    let mut replicas = Vec::new();
    for (at, view) in views {
        let Some(topic) = image.topics.get(&at.topic) else {
            continue;
        };
        let entry = image.partition(*at);
        // Count only the ISR members that are alive. A broker that is down stays in the ISR if the
        // ISR is already at its minimum size. Writes then have to wait for that broker.
        let in_sync = entry.map(|entry| (entry, image.count_alive(&entry.isr)));
        let is_healthy = in_sync.is_some_and(|(entry, in_sync)| in_sync >= entry.replicas.len());
        let led = in_sync.filter(|_| view.role == Role::Leader);
        below += i64::from(
            led.is_some_and(|(entry, in_sync)| in_sync < entry.floor(&topic.config) as usize),
        );
        replicas.push((
            is_healthy,
            &topic.name,
            at.partition,
            view,
            led.map(|(_, in_sync)| in_sync),
        ));
    }
    metrics.partitions_below_min_isr.set(below);
    for family in [&metrics.high_watermark, &metrics.log_end, &metrics.isr_size] {
        family.clear();
    }
    replicas.sort_unstable_by_key(|(is_healthy, topic, partition, ..)| {
        (*is_healthy, topic.is_internal(), *topic, *partition)
    });
    for (_, topic, partition, view, in_sync) in replicas.into_iter().take(metrics.partitions_max) {
        let label = PartitionLabel {
            topic: topic.to_string(),
            partition,
        };
        metrics.high_watermark.show(&label, view.high_watermark);
        metrics.log_end.show(&label, view.log_end);
        if let Some(in_sync) = in_sync {
            metrics.isr_size.show(&label, in_sync);
        }
    }
}

/// Sets the last stable offset metrics for the partitions that this broker leads. A partition is
/// included only if an open transaction blocks its readers. If there are too many, those with the
/// largest gap between last stable offset and high watermark are chosen.
fn show_unstable(service: &Service, image: &Image, views: &BTreeMap<TopicPartition, ReplicaView>) {
    let metrics = &service.metrics;
    let lag = |view: &ReplicaView| view.high_watermark - view.last_stable();
    let mut unstable: Vec<_> = views
        .iter()
        .filter(|(_, view)| view.role == Role::Leader && lag(view) > 0)
        .collect();
    unstable.sort_by_key(|(_, view)| std::cmp::Reverse(lag(view)));
    metrics.last_stable_offset.clear();
    metrics.last_stable_offset_lag.clear();
    for (at, view) in unstable
        .into_iter()
        .take(metrics.partitions_max.min(UNSTABLE_SHOWN_MAX))
    {
        let Some(topic) = image.topics.get(&at.topic) else {
            continue;
        };
        let label = PartitionLabel {
            topic: topic.name.to_string(),
            partition: at.partition,
        };
        metrics.last_stable_offset.show(&label, view.last_stable());
        metrics.last_stable_offset_lag.show(&label, lag(view));
    }
}
