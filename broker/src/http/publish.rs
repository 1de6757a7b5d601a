//! `POST /topics/{topic}/publish`: converts a body into one batch per partition, and sends the
//! batches to their leaders.

#[cfg(test)]
mod any_body;
mod body;
mod dedup;
mod delayed;

pub(crate) mod json;
mod kafka;
mod keyed;
mod keys;
mod lines;
mod options;
mod pieces;
mod prepare;
pub(super) mod records;
mod trace;
mod values;

use crate::http::publish::json::NewRecord;
use crate::http::publish::lines::Lines;
use crate::http::serve::headers::LEADER_EPOCH;
use crate::http::serve::{App, Call, Segments};
use crate::service::context::Context;
use crate::service::error::{ServiceError, ServiceResult, partly, unavailable};
use crate::service::publish::dedup::Search;
use crate::service::publish::{Append, together};
use crate::service::topics::Topic;
use axum::extract::State;
use axum::response::{IntoResponse, Response};
use body::{Body, Parsed, expansion, producer, read};
use futures::future::join_all;
use http::HeaderValue;
use http::header::CONTENT_TYPE;
use options::{PublishOptions, wanted};
use pieces::push;
use prepare::Request;
use pubsub_core::dedup::{Claim, Layout};
use pubsub_core::feature::Feature;
use pubsub_core::ids::{LeaderEpoch, Offset};
use pubsub_core::limits::PRODUCER_BATCHES_MAX;
use pubsub_core::partition::{Appended, ONLY_IF_DUPLICATE};
use pubsub_core::quota::Rate;
use pubsub_core::record::{Batch, BatchBuilder, Producer};
use pubsub_core::wire::client::{
    EXPECTED_OFFSET_HEADER, PRODUCER_ID_HEADER, PRODUCER_SEQ_HEADER, Placed, Published,
    PublishedBatch, PublishedMany,
};
use pubsub_core::wire::delayed::Scheduled;
use pubsub_core::wire::error::{Problem, ProblemCode};
use serde::Serialize;
use tokio::time::Instant;
use trace::Trace;
use values::InvalidRecord;

/// Fills a result until its record is published.
const UNPLACED: Placed = Placed {
    partition: 0,
    offset: 0,
};

/// Publishes one record, several, or a batch.
///
/// In a `records` array, each record can have its own `idempotency_key`. Each result then says whether it is a `duplicate`.
#[utoipa::path(
    post, path = "/topics/{topic}/publish", tag = "publish",
    params(
        ("acks" = Option<String>, Query, description = "Which replicas must store the records before the response: `all` in-sync replicas \
            (default), the `leader`, or `none`"),
        ("partition" = Option<u32>, Query, minimum = 0, description = "Target partition; default: by the key's hash, or round-robin \
            without a key"),
        ("partitioner" = Option<String>, Query, description = "The partitioner with which the client chose `partition`: \
            `crc32c` or `murmur2`. If it is not the topic's, a key that belongs to another partition is refused"),
        ("delay_ms" = Option<u64>, Query, minimum = 0, maximum = 2592000000_u64, description = "Delay before the records can be read, in milliseconds, up to 30 days; 0 publishes immediately"),
        ("deliver_at_ms" = Option<i64>, Query, minimum = 0, description = "Time at which the records can be read, in milliseconds \
            since 1970, up to 30 days ahead; a past time is due at once. Not with `delay_ms`"),
        ("timeout_ms" = Option<u64>, Query, minimum = 1, maximum = 60000, description = "Timeout in milliseconds; default 10000"),
        ("dedup" = Option<bool>, Query, description = "Requires `Idempotency-Key`. Brokers that would ignore that header \
            reject this parameter"),
        ("Idempotency-Key" = Option<String>, Header, description = "1 to 255 visible ASCII characters. Within the topic's \
            `dedup_window_ms`, a repeat of the request stores nothing and returns the first result with `duplicate` set"),
        ("traceparent" = Option<String>, Header, description = "W3C Trace Context. It becomes a header of each record \
            that has no `traceparent`. An invalid value is ignored"),
        ("tracestate" = Option<String>, Header, description = "Copied into records together with `traceparent`"),
        ("Pubsub-Expected-Offset" = Option<u64>, Header, description = "The offset that you expect the \
            first record of this request to get. If the partition's next offset is different, nothing is \
            published and the response is 412"),
        ("Producer-Id" = Option<String>, Header, description = "A UUID chosen by an idempotent producer; requires `Producer-Epoch` \
            and `Producer-Seq`. All records must go to one partition"),
        ("Producer-Epoch" = Option<u16>, Header, description = "The idempotent producer's epoch; start with \
            0. A higher epoch restarts the sequence numbers, and requests with a lower epoch are then \
            rejected"),
        ("Producer-Seq" = Option<u32>, Header, description = "Sequence number of the request's first record, \
            counted per partition. If the records are already stored, the response has `duplicate` set"),
        ("Pubsub-Key" = Option<String>, Header, description = "The record's key, if the body is a single \
            record. Request headers named `Pubsub-Header-*` become the record's headers"),
    ),
    request_body(content(
        (pubsub_core::wire::client::PublishMany<'static> = "application/json"),
        (String = "application/x-ndjson"),
        (Vec<u8> = "application/octet-stream"),
        (Vec<u8> = "application/vnd.pubsub.batch"),
    )),
    responses(
        (status = 200, description = "Acknowledged", body = Published),
        (status = 202, description = "With `delay_ms` or `deliver_at_ms`: the records are stored, and will be published when they are due", body = Scheduled),
        (status = 403, description = "PRODUCER_FENCED", body = Problem),
        (status = 409, description = "OUT_OF_ORDER, DUPLICATE_SEQUENCE", body = Problem),
        (status = 412, description = "UNEXPECTED_END", body = Problem),
        (status = 413, description = "RECORD_TOO_LARGE, BODY_TOO_LARGE", body = Problem),
        (status = 415, description = "UNSUPPORTED_MEDIA_TYPE", body = Problem),
        (status = 422, description = "VALIDATION_FAILED, also for a value that the topic's validation rejects; UNSUPPORTED; \
            IDEMPOTENCY_KEY_REUSED", body = Problem),
        (status = 503, description = "Nothing was written: NOT_ENOUGH_REPLICAS, NOT_LEADER, OVERLOADED, \
            UNAVAILABLE, BROKER_UNREACHABLE", body = Problem),
        (status = 504, description = "The records may or may not be stored: COMMIT_TIMEOUT, \
            OUTCOME_UNKNOWN", body = Problem),
        (status = 507, description = "STORAGE_FULL", body = Problem),
    )
)]
pub(crate) async fn publish(
    State(app): State<App>,
    Segments(name): Segments<String>,
    call: Call,
) -> ServiceResult<Response> {
    let wanted = wanted(&call)?;
    let key = dedup::idempotency_key(&call)?;
    let producer = producer(&call.headers)?;
    let forwarded = call.cx.is_forwarded();
    let mut bytes = call.body().await?;
    let deadline = Instant::now() + wanted.timeout;
    let topic = app.user_topic(&bytes.cx, &name).await?;
    if let Some(partition) = wanted.partition {
        // If this request was forwarded, the forwarding broker has already seen the partition. If
        // this broker does not know the partition, its metadata is merely out of date, so return a
        // retryable error.
        let soon = || {
            unavailable(format!(
                "partition {partition} is new, and this broker has not received its metadata \
                yet; try again"
            ))
            .partition(partition)
        };
        topic
            .partition(partition)
            .map_err(|error| if forwarded { soon() } else { error })?;
    }
    app.quotas
        .admit_publish(&bytes.cx, &name, bytes.body.len())?;
    let config = &topic.entry.config;
    let expanded = expansion(&bytes.body).map(|length| length.min(config.batch_bytes_max()));
    if let Some(length) = expanded {
        bytes.reserve_more(&app.memory, length)?;
    }
    let request = Request {
        app: &app,
        topic: &topic,
        whole: &bytes,
        wanted,
        deadline,
        producer,
    };
    let body = match read(&bytes.headers, &bytes.body, config)? {
        Parsed::Whole(body) => body,
        Parsed::Keyed(records) => return Box::pin(request.keyed(records, key.is_some())).await,
    };
    if let Body::Batch { plain, .. } = &body {
        // The quota counts the uncompressed size of records, so also charge the bytes that
        // decompression added.
        app.quotas.charge(
            &bytes.cx,
            &name,
            Rate::Publish,
            plain.bytes().len().saturating_sub(bytes.body.len()),
        );
    }

    request.check_sizes(&body)?;
    let claim = match key {
        Some(key) => Some(
            Box::pin(request.claim(&key, &body, Search::IfNeeded))
                .await?
                .0,
        ),
        None => None,
    };
    let (prepared, body) = request.prepare(body, claim).await?;
    let at = request.state(&prepared);
    if let Some(rejection) = at.rejection().filter(|_| !at.may_be_retry(&body)) {
        return Err(rejection);
    }

    if let Some(schedule) = wanted.schedule {
        return Box::pin(at.publish_delayed(body, schedule)).await;
    }
    // Box the futures of the larger branches to keep this function's future small, because the
    // future is copied several times for each request.
    match body {
        Body::One(record) => at
            .one(&record)
            .await
            .map(|it| acknowledgement(it.leader_epoch, &it)),
        Body::Many(records) => Box::pin(at.many(records)).await,
        Body::Lines(lines) => Box::pin(at.lines(lines)).await,
        // If the client sent a compressed batch, store it compressed, provided that this saves
        // space and every broker supports compressed batches.
        Body::Batch { sent, plain }
            if sent.bytes().len() < plain.bytes().len()
                && app.reaches(Feature::CompressedBatches) =>
        {
            drop(plain);
            at.batch(sent).await
        }
        Body::Batch { plain, .. } if plain.is_gap() && !app.reaches(Feature::Compaction) => {
            Err(unavailable(
                "the batch has no records and only skips offsets, and some brokers cannot store such batches \
             yet: retry when the cluster's upgrade or restart has finished",
            ))
        }
        Body::Batch { plain, .. } => at.batch(plain).await,
    }
}

/// Builds the most frequent response, with less work than `axum::Json`.
fn acknowledgement(epoch: LeaderEpoch, published: &impl Serialize) -> Response {
    let body = serde_json::to_vec(published).expect("plain data");
    let mut response = Response::new(body.into());
    let headers = response.headers_mut();
    headers.insert(
        CONTENT_TYPE,
        const { HeaderValue::from_static("application/json") },
    );
    headers.insert(&LEADER_EPOCH, HeaderValue::from(epoch.0));
    response
}

/// The state of one publish request.
#[derive(Clone, Copy)]
struct Publish<'a> {
    app: &'a App,
    topic: &'a Topic,
    /// The partition count and partitioner that choose each record's partition. Normally these are
    /// the topic's current settings. A retry with an idempotency key uses the settings of its first
    /// attempt.
    layout: Layout,
    wanted: PublishOptions,
    deadline: Instant,
    /// For an idempotent producer, its id, its epoch and the sequence number of the first record.
    producer: Option<Producer>,
    /// The request's idempotency key and the details needed for deduplication, if the request has
    /// such a key.
    claim: Option<&'a Claim>,
    trace: Option<&'a Trace>,
    invalid: Option<&'a InvalidRecord>,
    cx: &'a Context,
}

impl Publish<'_> {
    async fn one(&self, record: &NewRecord<'_>) -> ServiceResult<Published> {
        self.check_place(self.producer.is_some(), record.key.is_some())?;
        let partition = self.choose(record.key.as_deref(), self.app.turn());
        let mut builder = BatchBuilder::new();
        push(&mut builder, record, self.format());
        self.sign(&mut builder, 0)?;
        let appended = self
            .append(
                partition,
                self.build(builder, [record])?.claimed(self.claim, 0),
            )
            .await?;
        self.report_invalid(|_| Some((partition, appended.base_offset)));
        Ok(Published {
            topic: self.topic.name.to_string(),
            partition,
            offset: appended.base_offset,
            timestamp_ms: appended.timestamp_ms,
            leader_epoch: appended.leader_epoch,
            isr: appended.isr,
            duplicate: appended.duplicate,
        })
    }

    async fn batch(&self, batch: Batch) -> ServiceResult<Response> {
        if self.producer.is_some() {
            let msg = "a binary batch contains its own producer id: omit the Producer-Id header";
            return Err(ServiceError::field(
                "value_error",
                &["header", PRODUCER_ID_HEADER],
                msg,
            ));
        }
        let count = batch.count();
        self.check_place(batch.producer().is_some(), false)?;
        let partition = self.choose(None, self.app.turn());
        let appended = self.append(partition, batch.claimed(self.claim, 0)).await?;
        self.report_invalid(|index| Some((partition, appended.base_offset + index as Offset)));
        let epoch = appended.leader_epoch;
        let published = PublishedBatch {
            topic: self.topic.name.to_string(),
            partition,
            base_offset: appended.base_offset,
            count,
            timestamp_ms: appended.timestamp_ms,
            leader_epoch: epoch,
            isr: appended.isr,
            duplicate: appended.duplicate,
        };
        Ok(acknowledgement(epoch, &published))
    }

    async fn many(&self, records: Vec<NewRecord<'_>>) -> ServiceResult<Response> {
        self.check_places(|holds| records.iter().all(holds))?;
        let mut results = vec![UNPLACED; records.len()];
        let duplicate = self
            .shares(&records, 0, |index, at, _| results[index] = at)
            .await?;
        Ok(self.placed(results, duplicate))
    }

    /// Publishes the records of an NDJSON body. If they do not fit into one batch, they are
    /// published as several batches, in order but not atomically.
    async fn lines(&self, lines: Lines<'_>) -> ServiceResult<Response> {
        self.check_places(|holds| lines.all(holds))?;
        self.check_repeatable(lines.batches())?;
        let mut results = vec![UNPLACED; lines.count];
        let mut done = 0;
        let mut duplicate = true;
        for records in lines.into_batches() {
            let note = |index: usize, at, _| results[index] = at;
            let placed = self.behind(done).shares(&records, done, note).await;
            duplicate &= placed.map_err(|error| match done {
                0 => error,
                _ => partly(error, &format!("the first {done} lines were published")),
            })?;
            done += records.len();
        }
        Ok(self.placed(results, duplicate))
    }

    fn placed(&self, results: Vec<Placed>, duplicate: bool) -> Response {
        self.report_invalid(|index| Some((results[index].partition, results[index].offset)));
        let body = PublishedMany {
            topic: self.topic.name.to_string(),
            results,
            duplicate,
        };
        axum::Json(body).into_response()
    }

    /// Publishes records as one batch per partition, and calls `note` with the index, position and
    /// timestamp of each. The indexes start at `first`. Returns whether all of the records were
    /// duplicates, that is, already stored by an earlier attempt.
    async fn shares(
        &self,
        records: &[NewRecord<'_>],
        first: usize,
        mut note: impl FnMut(usize, Placed, i64),
    ) -> ServiceResult<bool> {
        let appends =
            self.batches(records, first)?
                .into_iter()
                .map(async |(partition, batch, indices)| {
                    self.append(partition, batch)
                        .await
                        .map(|appended| (partition, appended, indices))
                });
        let mut failed = Vec::new();
        let mut any = false;
        let mut duplicate = true;
        for outcome in join_all(appends).await {
            match outcome {
                Ok((partition, appended, indices)) => {
                    any = true;
                    duplicate &= appended.duplicate;
                    for (offset, index) in (appended.base_offset..).zip(indices) {
                        note(index, Placed { partition, offset }, appended.timestamp_ms);
                    }
                }
                Err(error) => failed.push(error),
            }
        }
        match together(failed, any) {
            None => Ok(any && duplicate),
            Some(error) => Err(error),
        }
    }

    /// If a header restricts the request to a single partition, returns that header's name and the
    /// reason for the restriction.
    fn tie(&self, idempotent: bool) -> Option<(&'static str, &'static str)> {
        match self.wanted.expected_offset {
            Some(_) => Some((
                EXPECTED_OFFSET_HEADER,
                "an expected offset applies to one partition",
            )),
            None if idempotent => Some((
                PRODUCER_SEQ_HEADER,
                "sequence numbers apply to one partition",
            )),
            None => None,
        }
    }

    /// Rejects a request that has an expected offset or a producer sequence number, but neither a
    /// partition nor a record key. Both numbers apply to one specific partition. The broker would
    /// choose the partition round-robin, so a retry could go to a different one.
    fn check_place(&self, idempotent: bool, keyed: bool) -> ServiceResult<()> {
        if keyed || self.wanted.partition.is_some() || self.layout.partitions() == 1 {
            return Ok(());
        }
        let Some((header, why)) = self.tie(idempotent) else {
            return Ok(());
        };
        let msg =
            format!("{why}: specify the partition with ?partition=, or give the record a key");
        Err(ServiceError::field("value_error", &["header", header], msg))
    }

    /// Rejects a request that spans several partitions and has an expected offset or a producer
    /// sequence number. The callback `all` tests a predicate on every record of the request.
    fn check_places(
        &self,
        all: impl Fn(&mut dyn FnMut(&NewRecord<'_>) -> bool) -> bool,
    ) -> ServiceResult<()> {
        let Some((header, why)) = self.tie(self.producer.is_some()) else {
            return Ok(());
        };
        self.check_place(
            self.producer.is_some(),
            all(&mut |record| record.key.is_some()),
        )?;
        let mut first = None;
        let same = all(&mut |record| {
            let partition = self.choose(record.key.as_deref(), 0);
            *first.get_or_insert(partition) == partition
        });
        if same {
            return Ok(());
        }
        let msg = format!(
            "{why}, but the records belong to several partitions: specify one with \
            ?partition="
        );
        Err(ServiceError::field("value_error", &["header", header], msg))
    }

    /// Rejects an NDJSON body from an idempotent producer if it needs more batches than the broker
    /// remembers per producer.
    ///
    /// Such a request could not be retried after a partial failure. The broker would no longer
    /// remember the first batches, and would reject them. The retry would stop there, so the
    /// remaining batches would never be stored.
    fn check_repeatable(&self, batches: usize) -> ServiceResult<()> {
        if self.producer.is_none() || batches <= PRODUCER_BATCHES_MAX {
            return Ok(());
        }
        let msg = format!(
            "send fewer lines per request: this request would be stored as {batches} batches. The broker \
             detects duplicates only among a producer's last {PRODUCER_BATCHES_MAX} batches, so a retry \
             would not be safe"
        );
        Err(ServiceError::field(
            "value_error",
            &["header", PRODUCER_SEQ_HEADER],
            msg,
        ))
    }

    /// Returns the publish state for the remaining records, after the first `done` records of the
    /// request have been published.
    fn behind(&self, done: usize) -> Self {
        let expected_offset = self
            .wanted
            .expected_offset
            .map(|offset| offset.saturating_add(done.try_into().unwrap_or(u64::MAX)));
        Self {
            wanted: PublishOptions {
                expected_offset,
                ..self.wanted
            },
            ..*self
        }
    }

    /// Sets the producer id and sequence number on a batch that starts with the request's record
    /// `index`.
    fn sign(&self, builder: &mut BatchBuilder, index: usize) -> ServiceResult<()> {
        let Some(producer) = self.producer else {
            return Ok(());
        };
        let first = u32::try_from(index)
            .ok()
            .and_then(|index| producer.first_sequence.checked_add(index));
        let last = first.and_then(|first| first.checked_add(builder.count().saturating_sub(1)));
        let (Some(first_sequence), Some(_)) = (first, last) else {
            let msg = "this producer epoch has no sequence numbers left: use a higher Producer-Epoch, and \
                restart Producer-Seq at 0";
            return Err(ServiceError::field(
                "value_error",
                &["header", PRODUCER_SEQ_HEADER],
                msg,
            ));
        };
        builder.producer(Producer {
            first_sequence,
            ..producer
        });
        Ok(())
    }

    fn rejection(&self) -> Option<ServiceError> {
        self.invalid.and_then(InvalidRecord::rejection)
    }

    /// Returns whether leaders could recognize the request as a repetition of a stored one.
    fn may_be_retry(&self, body: &Body<'_>) -> bool {
        let has_producer = matches!(body, Body::Batch { plain, .. } if plain.producer().is_some());
        has_producer || self.producer.is_some() || self.claim.is_some()
    }

    /// Returns the offset at which the request's batches must be appended. A request with a rejected
    /// record stores nothing, but succeeds if it was stored before the topic's schema changed.
    fn expected_offset(&self) -> Option<Offset> {
        match self.rejection() {
            Some(_) => Some(ONLY_IF_DUPLICATE),
            None => self.wanted.expected_offset,
        }
    }

    /// Returns the real cause of an append's error.
    fn cause_of(&self, error: ServiceError) -> ServiceError {
        match self.rejection() {
            Some(mut rejection) if error.code() == ProblemCode::UnexpectedEnd => {
                rejection.0.ambiguous = error.0.ambiguous;
                rejection
            }
            _ => error,
        }
    }

    async fn append(&self, partition: u32, batch: Batch) -> ServiceResult<Appended> {
        let append = Append {
            service: self.app,
            cx: self.cx,
            topic: self.topic,
            acks: self.wanted.acks,
            expected_offset: self.expected_offset(),
            deadline: self.deadline,
        };
        let appended = append.run(partition, batch).await;
        appended.map_err(|error| self.cause_of(error))
    }
}
