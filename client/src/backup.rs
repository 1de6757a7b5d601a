//! Export and import of everything that a backup holds.

use crate::transport::{CallError, Request, Transport, segment};
use bytes::Bytes;
use pubsub_api::backup::{
    DelayedImport, DelayedPage, LOG_START_HEADER, NEXT_OFFSET_HEADER, Progress, ProgressPage,
    TransactionPage, WITH_DISCARDED_HEADER, WITH_KEYS_HEADER, WITH_PARTS_HEADER,
};
use pubsub_api::ids::Offset;
use pubsub_api::record::Batch;
use pubsub_api::wire::client::{BATCH_MEDIA_TYPE, HIGH_WATERMARK_HEADER, LOG_END_HEADER};
use reqwest::Method;
use reqwest::header::HeaderValue;
use std::ops::Range;
use std::time::Duration;

/// The timeout of one request attempt. A broker may delay its response while it waits for a
/// partition to get a leader. This timeout is longer than that delay, so that the client does not
/// give up first.
const TIMEOUT: Duration = Duration::from_secs(30);

/// Committed batches of a partition, as they are stored.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct ExportPage {
    /// The batches, oldest first, with the receipts of their idempotency keys. Offsets that retention
    /// or compaction removed are missing.
    pub batches: Vec<Batch>,
    /// The offset at which the next page starts.
    pub next: Offset,
    /// The first offset that the partition retains.
    pub log_start: Offset,
    /// The high watermark. Records below it are committed.
    pub high_watermark: Offset,
    /// The offset that the next record gets.
    pub log_end: Offset,
}

/// The backup and restore API. Each call may be dropped at any time, and can be repeated without
/// storing anything twice.
#[derive(Clone, Debug)]
pub struct Backup {
    transport: Transport,
}

impl Backup {
    /// Creates the backup API for a client's cluster.
    pub fn new(client: &crate::Client) -> Self {
        Self {
            transport: client.transport().fork(),
        }
    }

    /// Returns about 4 MiB of batches, starting with the one that contains `from`.
    ///
    /// # Errors
    /// See [`CallError`].
    pub async fn export(
        &self,
        topic: &str,
        partition: u32,
        from: Offset,
    ) -> Result<ExportPage, CallError> {
        let request = Request::get(format!("/topics/{}/export", segment(topic)));
        let request = request.query("partition", partition).query("from", from);
        let request = request.header(WITH_KEYS_HEADER, HeaderValue::from_static("true"));
        let answer = self.transport.send(request.patience(TIMEOUT)).await?;
        let malformed = |reason: String| CallError::Malformed {
            broker: answer.broker.clone(),
            reason,
        };
        let offset = |name: &str| {
            let value = answer.header(name).and_then(|text| text.parse().ok());
            value.ok_or_else(|| malformed(format!("it has no valid {name} header")))
        };
        let batches = Batch::all_from_link(answer.body.clone())
            .map_err(|error| malformed(error.to_string()))?;
        Ok(ExportPage {
            batches,
            next: offset(NEXT_OFFSET_HEADER)?,
            log_start: offset(LOG_START_HEADER)?,
            high_watermark: offset(HIGH_WATERMARK_HEADER)?,
            log_end: offset(LOG_END_HEADER)?,
        })
    }

    /// Describes the transactional batches of a partition from an offset on. Needs feature level 11.
    ///
    /// # Errors
    /// See [`CallError`].
    pub async fn export_transactions(
        &self,
        topic: &str,
        partition: u32,
        from: Offset,
    ) -> Result<TransactionPage, CallError> {
        let request = Request::get(format!("/topics/{}/export/transactions", segment(topic)));
        let request = request.query("partition", partition).query("from", from);
        self.transport.json(request.patience(TIMEOUT)).await
    }

    /// Appends batches to a partition at their original offsets. The log must currently end at
    /// `span.start`, and it ends at `span.end` afterwards. If `batches` is empty and the partition
    /// has no records, the log start also moves to `span.end`.
    ///
    /// # Errors
    /// `UNEXPECTED_END` if the log does not end at `span.start`, possibly because an earlier
    /// attempt succeeded; otherwise see [`CallError`].
    pub async fn import(
        &self,
        topic: &str,
        partition: u32,
        span: Range<Offset>,
        batches: &[Batch],
    ) -> Result<(), CallError> {
        let request = post(topic, "")
            .query("partition", partition)
            .query("from", span.start);
        let request = request
            .query("end", span.end)
            .read_only(span == (0..0) && batches.is_empty())
            .body(BATCH_MEDIA_TYPE, Batch::all_to_link(batches));
        self.transport.send(request).await.map(drop)
    }

    /// Checks that the cluster has reached a feature level, and asks the cluster to raise its level
    /// if necessary. The check is an import of nothing into `topic`, and needs the same permissions.
    ///
    /// # Errors
    /// `UNSUPPORTED` if the level is not reached, or `VALIDATION_FAILED` if the broker does not know
    /// the level. `TOPIC_NOT_FOUND` and `UNEXPECTED_END` mean that the level is reached. Otherwise
    /// see [`CallError`].
    pub async fn require_feature_level(&self, topic: &str, level: u16) -> Result<(), CallError> {
        let request = post(topic, "")
            .query("partition", 0)
            .query("feature_level", level)
            .read_only(true)
            .body(BATCH_MEDIA_TYPE, Bytes::new());
        self.transport.send(request).await.map(drop)
    }

    /// Returns a page of committed offsets and acknowledged jobs. Pass 0 as `cursor` for the first
    /// page, and the previous page's `next` for each later page.
    ///
    /// # Errors
    /// See [`CallError`].
    pub async fn export_progress(&self, cursor: u64) -> Result<ProgressPage, CallError> {
        self.transport
            .json(
                Request::get("/export/progress")
                    .header(WITH_DISCARDED_HEADER, HeaderValue::from_static("true"))
                    .header(WITH_PARTS_HEADER, HeaderValue::from_static("true"))
                    .query("cursor", cursor)
                    .patience(TIMEOUT),
            )
            .await
    }

    /// Restores the progress of a group or consumer in a topic, by advancing it to the exported
    /// `progress`.
    ///
    /// # Errors
    /// `GROUP_NOT_EMPTY` while the group consumes the topic; otherwise see [`CallError`].
    pub async fn import_progress(&self, topic: &str, progress: &Progress) -> Result<(), CallError> {
        self.transport
            .send(post(topic, "/progress").json(progress))
            .await
            .map(drop)
    }

    /// Like [`Self::import_progress`], for the entry at `index` among `count` that take effect
    /// together, once the last has arrived. `transfer` is a random number that they share. Needs
    /// feature level 11.
    ///
    /// # Errors
    /// `CONFLICT` if the coordinator has lost earlier entries; otherwise as above.
    pub async fn import_part(
        &self,
        topic: &str,
        progress: &Progress,
        transfer: u64,
        (index, count): (u32, u32),
    ) -> Result<(), CallError> {
        let request = post(topic, "/progress")
            .query("transfer", transfer)
            .query("index", index)
            .query_opt("count", (index + 1 == count).then_some(count));
        self.transport.send(request.json(progress)).await.map(drop)
    }

    /// Returns a page of delayed records. Pass 0 as `cursor` for the first page, and the previous
    /// page's `next` for each later page.
    ///
    /// # Errors
    /// See [`CallError`].
    pub async fn export_delayed(&self, cursor: u64) -> Result<DelayedPage, CallError> {
        self.transport
            .json(
                Request::get("/export/delayed")
                    .header(WITH_KEYS_HEADER, HeaderValue::from_static("true"))
                    .query("cursor", cursor)
                    .patience(TIMEOUT),
            )
            .await
    }

    /// Imports delayed records of one partition.
    ///
    /// # Errors
    /// See [`CallError`].
    pub async fn import_delayed(
        &self,
        topic: &str,
        import: &DelayedImport,
    ) -> Result<(), CallError> {
        self.transport
            .send(post(topic, "/delayed").json(import))
            .await
            .map(drop)
    }
}

impl crate::admin::Admin {
    /// Records the current time as the time of the last successful scheduled backup. Brokers export
    /// that time as a metric.
    ///
    /// # Errors
    /// See [`CallError`].
    pub async fn record_backup(&self) -> Result<(), CallError> {
        self.transport
            .send(self.change(Method::POST, "/admin/backups"))
            .await
            .map(drop)
    }
}

fn post(topic: &str, what: &str) -> Request {
    Request::new(
        Method::POST,
        format!("/topics/{}/import{what}", segment(topic)),
    )
    .patience(TIMEOUT)
}
