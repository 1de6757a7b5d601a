//! Publishes delayed records when they are due. Delayed records wait in the internal topic
//! `__later`. This task runs one scheduler for each partition of that topic that this broker leads.

mod delivery;
mod scheduler;

use crate::cluster::DependencyEnded;
use crate::cluster::delayed::{Led, delay_topic_name};
use crate::service::Service;
use pubsub_core::control::image::Image;
use pubsub_core::ids::{BrokerId, TopicPartition};
use scheduler::schedule;
use std::collections::{BTreeMap, BTreeSet};
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

/// Runs a scheduler of delayed records for each partition of `__later` that this broker leads,
/// until cancelled. Starts and stops the schedulers as leadership changes.
///
/// # Errors
/// Fails if the control task has exited. The process must then exit.
pub(crate) async fn run(service: Service, cancel: CancellationToken) -> anyhow::Result<()> {
    let mut images = service.cluster_layer().images();
    let mut keepers: BTreeMap<Led, AbortOnDropHandle<()>> = BTreeMap::new();
    loop {
        let image = images.borrow_and_update().clone();
        let led = image
            .map(|image| led_by(&image, service.id))
            .unwrap_or_default();
        keepers.retain(|held, _| led.contains(held));
        for (partition, leader_epoch) in led {
            keepers.entry((partition, leader_epoch)).or_insert_with(|| {
                AbortOnDropHandle::new(tokio::spawn(schedule(
                    service.clone(),
                    partition,
                    leader_epoch,
                )))
            });
        }
        tokio::select! {
            () = cancel.cancelled() => return Ok(()),
            changed = images.changed() => anyhow::ensure!(changed.is_ok(), DependencyEnded("the control task")),
        }
    }
}

fn led_by(image: &Image, me: BrokerId) -> BTreeSet<Led> {
    let Some((topic, entry)) = image.topic_by_name(delay_topic_name()) else {
        return BTreeSet::new();
    };
    let led = (0..)
        .zip(&entry.partitions)
        .filter(|(_, entry)| entry.leader == Some(me));
    led.map(|(partition, entry)| (TopicPartition { topic, partition }, entry.leader_epoch))
        .collect()
}
