//! Recovering a cluster after most voters lost their volumes.

use crate::service::Service;
use crate::service::admin::describe::describe_broker;
use crate::service::admin::known_here;
use crate::service::context::Context;
use crate::service::error::{ServiceResult, refusal};
use pubsub_core::control::Refusal;
use pubsub_core::control::image::Image;
use pubsub_core::ids::{At, BrokerId};
use pubsub_core::recovery::{Process, VolumeReport};
use pubsub_core::wire::admin::{BrokerDescription, Remains, RemainsOfPartition};
use std::collections::BTreeSet;
use tokio::time::Instant;

/// Returns the metadata and replicas that this broker still has.
///
/// # Errors
/// 401 or 403; 409 if this broker has no metadata or is not `broker_id`.
pub(crate) fn remains(
    service: &Service,
    cx: &Context,
    broker_id: BrokerId,
) -> ServiceResult<(Remains, VolumeReport)> {
    authorize_recovery(service, cx, broker_id)?;
    let Some(image) = service.broker.last_image() else {
        let detail = format!(
            "broker {broker_id} has no cluster metadata to recover from, because its \
            volume is new"
        );
        return Err(refusal(&Refusal::Conflict { detail }));
    };
    let partitions = image
        .partitions()
        .map(|(at, topic, entry)| RemainsOfPartition {
            topic: topic.name.to_string(),
            partition: at.partition,
            isr: entry.isr.clone(),
            log_end: service.broker.last_end(at),
        });
    let remains = Remains {
        broker_id,
        controller_epoch: image.at.epoch,
        version: image.at.version,
        voters: image.voters.keys().copied().collect(),
        addresses: image
            .brokers
            .values()
            .map(|entry| entry.api_base.clone())
            .collect(),
        partitions: partitions.collect(),
    };
    Ok((remains, volume_report(service, &image)))
}

fn volume_report(service: &Service, image: &Image) -> VolumeReport {
    let logs = service.store.ranges().into_iter();
    let mut log_ends: Vec<_> = logs.map(|(at, offsets)| (at, offsets.end)).collect();
    log_ends.sort_unstable();

    let registered = image.brokers.iter().map(|(id, entry)| {
        let storage_id = entry.storage_id;
        let start = entry.start();
        (*id, Process { storage_id, start })
    });
    VolumeReport {
        process: service.process,
        log_ends,
        registered: registered.collect(),
        assignments: image
            .partitions()
            .map(|(at, _, entry)| (at, entry.replicas.clone()))
            .collect(),
    }
}

/// Makes this broker the only voter. Returns the version of the first cluster metadata that
/// contains this change, and a description of this broker.
///
/// # Errors
/// 401 or 403; 409 if recovery is not needed or this broker is not `broker`.
pub(crate) async fn recover(
    service: &Service,
    cx: &Context,
    broker: BrokerId,
    lost: BTreeSet<BrokerId>,
    deadline: Instant,
) -> ServiceResult<(At, BrokerDescription)> {
    authorize_recovery(service, cx, broker)?;
    tracing::warn!(?lost, "cluster recovery requested");
    let founded = tokio::time::timeout_at(deadline, service.control.found_anew(lost)).await;
    let outcome = founded
        .unwrap_or(Err(Refusal::Unknown))
        .map_err(|refused| refusal(&refused));
    cx.audit(
        "cluster.recover",
        &broker.to_string(),
        outcome.as_ref().err(),
    );
    let at = outcome?.at;
    let described = describe_broker(service, &*known_here(service, at).await?, broker);
    Ok((
        at,
        described.ok_or_else(|| refusal(&Refusal::BrokerNotFound { broker }))?,
    ))
}

/// Checks that the caller is an administrator and that this broker is `broker`. The id is
/// checked because a different broker may respond at the intended broker's address.
pub(in crate::service) fn authorize_recovery(
    service: &Service,
    cx: &Context,
    broker: BrokerId,
) -> ServiceResult<()> {
    cx.may_administer()?;
    if broker == service.id {
        return Ok(());
    }
    let detail = format!(
        "this is broker {}, but the recovery request is for broker {broker}: send the \
        request to that broker's own address",
        service.id
    );
    Err(refusal(&Refusal::Conflict { detail }))
}
