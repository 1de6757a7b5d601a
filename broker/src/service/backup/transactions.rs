//! Tells a backup which records belong to which transaction.

use super::{FORWARD_WAIT, admit_export, settled_view};
use crate::service::Service;
use crate::service::context::Context;
use crate::service::error::{ServiceResult, unreadable};
use crate::service::router::Operation;
use pubsub_core::backup::TransactionPage;
use pubsub_core::backup::transactions::piece;
use pubsub_core::feature::Feature;
use pubsub_core::ids::Offset;
use pubsub_core::limits::LOAD_BYTES_MAX;
use pubsub_core::peer::request::ExportTransactions;
use pubsub_core::record::Batch;
use std::time::Duration;

/// Describes the transactional batches of a partition from an offset on.
pub(crate) async fn export(
    service: &Service,
    cx: &Context,
    (name, partition): (&str, Option<u32>),
    from: Offset,
) -> ServiceResult<TransactionPage> {
    let at = admit_export(service, cx, name, partition).await?;
    service
        .require_level(Feature::Release0_6, "an export of transactions")
        .await?;
    service.ask_leader(at, ExportTransactions(at, from)).await
}

impl Operation for ExportTransactions {
    type Reply = TransactionPage;
    const TIMEOUT: Duration = FORWARD_WAIT;

    async fn run(self, service: &Service) -> ServiceResult<Self::Reply> {
        let Self(at, from) = self;
        let view = settled_view(service, at).await?;
        let (from, end) = (from.max(view.log_start), view.high_watermark);

        let store = &service.store;
        let mut batches = Vec::new();
        if from < end {
            let _turn = store.background_turn().await;
            let read = store.read(at, from, end, LOAD_BYTES_MAX).await;
            batches = read.map_err(|error| unreadable(&error))?;
        }
        let compacted_end = store.compacted_end(at).await;

        let mut page = TransactionPage::default();
        page.pieces = batches.iter().filter_map(piece).collect();
        page.next = batches.last().map_or(end, Batch::end_offset);
        page.end = end;
        page.compacted_end = compacted_end.map_err(|error| unreadable(&error))?;
        Ok(page)
    }
}
