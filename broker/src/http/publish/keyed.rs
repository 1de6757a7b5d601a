//! A request whose records have their own idempotency keys. Each record is a publish of its own, so
//! that any other request can repeat it. They run concurrently, and so share their commits.

use super::body::Body;
use super::json::{KeyedRecord, NewRecord};
use super::prepare::{Prepared, Request};
use crate::service::error::{ServiceError, ServiceResult, partly};
use crate::service::publish::dedup::Search;
use axum::response::{IntoResponse, Response};
use futures::future::{join_all, try_join_all};
use pubsub_core::dedup::{Claim, KeyHash};
use pubsub_core::ids::Offset;
use pubsub_core::wire::error::ProblemCode;
use serde::Serialize;
use std::collections::BTreeMap;

/// A record that has passed all checks.
struct Checked<'a> {
    index: usize,
    claim: Claim,
    prepared: Prepared,
    record: NewRecord<'a>,
}

/// What decides which records are stored one after the other.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Line<'a> {
    /// The request has chosen the partition, whose order then matters.
    Partition,
    RecordKey(&'a [u8]),
    IdempotencyKey(KeyHash),
}

#[derive(Serialize)]
struct Stored {
    partition: u32,
    offset: Offset,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    duplicate: bool,
}

impl Request<'_> {
    pub(super) async fn keyed(
        &self,
        records: Vec<KeyedRecord<'_>>,
        has_own_key: bool,
    ) -> ServiceResult<Response> {
        let wanted = &self.wanted;
        let is_tied = self.producer.is_some() || wanted.expected_offset.is_some();
        if has_own_key || is_tied || wanted.schedule.is_some() {
            let msg = "records with an idempotency_key cannot be combined with a delay, a producer \
                id, an expected offset or the header Idempotency-Key";
            return Err(ServiceError::field(
                "value_error",
                &["body", "records"],
                msg,
            ));
        }

        // A request with one bad record stores nothing.
        let checks = records.into_iter().enumerate();
        let checks = Vec::from_iter(checks.map(|(index, record)| self.check(index, record)));
        let checked = try_join_all(checks).await?;
        let mut uses = BTreeMap::new();
        for Checked { claim, index, .. } in &checked {
            if *uses.entry(claim.key).or_insert(claim.used.fingerprint) != claim.used.fingerprint {
                return Err(reused_by(*index));
            }
        }

        let results = self.store_all(&checked).await?;
        let topic = self.topic.name.as_str();
        Ok(axum::Json(serde_json::json!({"topic": topic, "results": results})).into_response())
    }

    async fn check<'b>(
        &self,
        index: usize,
        (key, record): KeyedRecord<'b>,
    ) -> ServiceResult<Checked<'b>> {
        let body = Body::One(record);
        self.check_sizes(&body)?;
        let claimed = self.claim(&key, &body, Search::Always).await;
        let (claim, is_repeat) = claimed.map_err(|error| match error.code() {
            ProblemCode::IdempotencyKeyReused => reused_by(index),
            _ => error,
        })?;
        let (mut prepared, Body::One(record)) = self.prepare(body, Some(claim)).await? else {
            unreachable!("a single record stays one");
        };

        if let Some(invalid) = &mut prepared.invalid {
            invalid.move_into_list(index);
            if let Some(rejection) = invalid.rejection().filter(|_| !is_repeat) {
                return Err(rejection);
            }
        }
        Ok(Checked {
            index,
            claim,
            prepared,
            record,
        })
    }

    /// Returns the results in the order of the request.
    async fn store_all(&self, all: &[Checked<'_>]) -> ServiceResult<Vec<Stored>> {
        let mut lines = BTreeMap::<Line<'_>, Vec<&Checked<'_>>>::new();
        for checked in all {
            let line = match (self.wanted.partition, &checked.record.key) {
                (Some(_), _) => Line::Partition,
                (None, Some(key)) => Line::RecordKey(key),
                (None, None) => Line::IdempotencyKey(checked.claim.key),
            };
            lines.entry(line).or_default().push(checked);
        }

        let lines = Vec::from_iter(lines.values().map(|line| self.store_in_order(line)));
        let outcomes = BTreeMap::from_iter(join_all(lines).await.into_iter().flatten());
        let may_be_stored =
            |it: &ServiceResult<Stored>| it.as_ref().err().is_none_or(ServiceError::is_ambiguous);
        let is_partial = outcomes.values().any(may_be_stored);

        let results = outcomes.into_values().collect::<ServiceResult<_>>();
        results.map_err(|error| match is_partial {
            true => partly(error, "some of the records may have been published"),
            false => error,
        })
    }

    /// Stops at the first record that fails. Returns each outcome with the record's index.
    async fn store_in_order(&self, line: &[&Checked<'_>]) -> Vec<(usize, ServiceResult<Stored>)> {
        let mut outcomes = Vec::new();
        for checked in line {
            let published = self.state(&checked.prepared).one(&checked.record).await;
            let has_failed = published.is_err();
            let stored = published.map(|it| Stored {
                partition: it.partition,
                offset: it.offset,
                duplicate: it.duplicate,
            });
            outcomes.push((checked.index, stored));
            if has_failed {
                break;
            }
        }
        outcomes
    }
}

fn reused_by(index: usize) -> ServiceError {
    let detail = format!(
        "the idempotency_key of record {index} was already used for a different record or partition, \
         and nothing was written: use a new key for each new record"
    );
    ServiceError::new(ProblemCode::IdempotencyKeyReused, detail)
}
