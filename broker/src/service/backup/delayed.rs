//! Export and import of delayed records that are not due yet.

use super::{
    COMMIT_WAIT, FORWARD_WAIT, exports_keys, import_topic, invalid, is_trusted, local_view,
    may_read, partition_of_cursor, settled_view,
};
use crate::service::Service;
use crate::service::context::Context;
use crate::service::error::{ServiceResult, unavailable, unreadable};
use crate::service::read::fetch::export::keys_of;
use crate::service::router::Operation;
use pubsub_core::backup;
use pubsub_core::backup::{DelayedImport, DelayedPage, Destination, ImportError, split_cursor};
use pubsub_core::delay::partition_of;
use pubsub_core::limits::{DELAY_TOPIC, LOAD_BYTES_MAX};
use pubsub_core::peer::request::ExportDelayed;
use pubsub_core::quota::Rate;
use pubsub_core::wire::error::ProblemCode;
use std::time::Duration;
use tokio::time::Instant;

/// Returns one page of the delayed records that the caller may read.
pub(crate) async fn export(
    service: &Service,
    cx: &Context,
    cursor: u64,
    with_keys: bool,
) -> ServiceResult<DelayedPage> {
    let partition = partition_of_cursor(service, DELAY_TOPIC, cursor).await?;
    service.quotas.admit_read(cx, &[], Instant::now()).await?;
    let Some(partition) = partition else {
        return Ok(DelayedPage::default());
    };

    let mut page = service.ask_leader(partition, ExportDelayed(cursor)).await?;
    page.added
        .retain(|delayed| may_read(&cx.principal, &delayed.topic));
    page.deliveries
        .retain(|delivery| may_read(&cx.principal, &delivery.topic));
    for delayed in &mut page.added {
        delayed.receipt.take_if(|_| !exports_keys(cx, with_keys));
        service
            .quotas
            .charge(cx, &delayed.topic, Rate::Read, delayed.batch.len());
    }
    Ok(page)
}

/// Stores exported delayed records.
pub(crate) async fn import(
    service: &Service,
    cx: &Context,
    name: &str,
    parse: impl FnOnce() -> ServiceResult<DelayedImport>,
) -> ServiceResult<()> {
    let topic = import_topic(service, name, cx).await?;

    let mut import = parse()?;
    if !is_trusted(cx) {
        import.delayed.iter_mut().for_each(|it| it.receipt = None);
    }
    let first = import.delayed.first().ok_or_else(|| {
        invalid(&ImportError::Invalid(
            "the delayed field is \
        empty: list at least one entry in it",
        ))
    })?;
    let to = topic.partition(first.partition)?;
    let (delays, known_at) = service
        .delay_topic(Instant::now() + COMMIT_WAIT / 4)
        .await?;
    let destination = Destination {
        to,
        known_at,
        generation: None,
        now_ms: crate::clock::trusted_ms(),
    };
    let batch = backup::delayed_import_batch(&import, destination);
    let batch = batch.map_err(|error| invalid(&error))?;
    service
        .quotas
        .admit_publish(cx, name, batch.bytes().len())?;
    let end = u64::from(import.sequence) + u64::from(batch.count());
    match service
        .append_internal(&delays, partition_of(to), batch, COMMIT_WAIT)
        .await
    {
        Ok(_) => {}
        // In the next two cases, the log already has this producer's sequence numbers up to the end
        // of the batch. A producer's sequence has no gaps, so the batch was already imported. Treat
        // both cases as success.
        Err(error) if error.code() == ProblemCode::DuplicateSequence => {}
        Err(error) if error.0.next_sequence.is_some_and(|next| next >= end) => {}
        Err(error) => {
            let source = delays.partition(partition_of(to))?;
            return Err(service
                .without_redirect(source, error)
                .partition(to.partition));
        }
    }
    Ok(())
}

impl Operation for ExportDelayed {
    type Reply = DelayedPage;
    const TIMEOUT: Duration = FORWARD_WAIT;

    async fn run(self, service: &Service) -> ServiceResult<Self::Reply> {
        let Some(partition) = partition_of_cursor(service, DELAY_TOPIC, self.0).await? else {
            return Ok(DelayedPage::default());
        };
        service.led_view(partition)?;

        let (_, from) = split_cursor(self.0);
        let end = settled_view(service, partition).await?.high_watermark;
        let mut batches = Vec::new();
        if from < end {
            let read = service
                .broker
                .read(partition, from, end, LOAD_BYTES_MAX)
                .await;
            batches = read.map_err(|error| unreadable(&error))?;
        }
        let view = local_view(service, partition)?;
        if batches.is_empty() && from.max(view.log_start) < view.high_watermark {
            return Err(unavailable(
                "the delayed records changed while the broker was reading them for a backup; \
            no data was lost: repeat the request",
            ));
        }
        let image = service.image().await?;
        let name_of = |id| image.topics.get(&id).map(|topic| topic.name.to_string());
        Ok(backup::delayed_page(
            partition.partition,
            &batches,
            view.log_start..view.high_watermark,
            &keys_of(service, partition, &batches).await?,
            name_of,
        ))
    }
}
