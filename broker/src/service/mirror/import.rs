//! Appends a source's batches to many partitions of mirrors.

use super::{COMMIT_WAIT, ITEMS_AT_ONCE, PEER_WAIT, admit_change, invalid, leader_view, outcome};
use crate::service::Service;
use crate::service::backup::records::append;
use crate::service::context::Context;
use crate::service::error::{ServiceResult, append as append_error};
use crate::service::router::Operation;
use crate::service::router::concurrency::concurrently;
use bytes::Bytes;
use pubsub_core::control::image::Image;
use pubsub_core::ids::Offset;
use pubsub_core::mirror::wire::{Import, Imported, unframe};
use pubsub_core::partition::AppendError;
use pubsub_core::peer::request::{ImportMirror, ImportRecords};
use std::time::Duration;
use tokio::time::Instant;

/// How long a leader waits for the metadata in which the worker has claimed the topic.
const CLAIM_WAIT: Duration = Duration::from_secs(1);

/// Extends each partition that the body names, and returns the committed end of each.
pub(crate) async fn import(
    service: &Service,
    cx: &Context,
    body: Bytes,
) -> ServiceResult<Imported> {
    cx.may_administer()?;
    let parts = unframe::<Import>(body)
        .ok_or_else(|| invalid("the body is not an import of `pubsub mirror`"))?;
    admit_change(service, cx, parts.len()).await?;

    let imports = parts
        .into_iter()
        .map(|(part, batches)| extend_at_leader(service, cx, part, batches));
    let ends = concurrently(ITEMS_AT_ONCE, imports).await;
    Ok(Imported {
        ends: ends.into_iter().map(outcome).collect(),
    })
}

async fn extend_at_leader(
    service: &Service,
    cx: &Context,
    part: Import,
    batches: Bytes,
) -> ServiceResult<Offset> {
    let topic = service.user_topic(cx, part.topic.as_str()).await?;
    let at = topic.partition(part.partition)?;
    let import = ImportMirror(at, part.extension, batches);
    service.ask_leader(at, import).await
}

impl Operation for ImportMirror {
    /// The end of the log, once that is committed.
    type Reply = Offset;
    const TIMEOUT: Duration = PEER_WAIT;

    async fn run(self, service: &Service) -> ServiceResult<Self::Reply> {
        let Self(at, extension, batches) = self;
        let generation = extension.generation;
        let has_claim = move |image: &Image| {
            let topic = image.topics.get(&at.topic);
            topic.is_some_and(|topic| topic.mirroring.generation >= generation)
        };
        let image = service
            .image_where(Instant::now() + CLAIM_WAIT, has_claim)
            .await
            .ok_or_else(|| service.no_leader(at))?;
        let topic = image.topics.get(&at.topic);
        if !topic.is_some_and(|topic| topic.mirroring.accepts_records(Some(generation))) {
            return Err(append_error(&AppendError::ReadOnly, at.partition));
        }

        let view = leader_view(service, &image, at)?;
        let deadline = Instant::now() + COMMIT_WAIT;
        let continues = view.log_end == extension.from;
        let mut end = view.log_end;
        if continues && extension.next > end {
            let import = ImportRecords {
                partition: at,
                from: end,
                end: Some(extension.next),
                batches,
            };
            append(service, import, Some(generation), COMMIT_WAIT).await?;
            end = extension.next;
        }

        let epoch = view.leader_epoch;
        service
            .await_as_leader(at, epoch, deadline, move |view| view.high_watermark >= end)
            .await
            .ok_or_else(|| append_error(&AppendError::TimedOut, at.partition))?;

        // A promotion raises the epoch, so this cannot delete anything afterwards.
        if continues && extension.log_start > view.log_start {
            let start = extension.log_start.min(end);
            service.broker.trim(at, epoch, start).await;
        }
        Ok(end)
    }
}
