//! Publishing with an idempotency key. A repeated publish with the same key creates no duplicates,
//! even if a different process sends it.

use super::{Delivery, Producer, PublishError};
use crate::record::{Bodies, NewRecord};
use crate::spans::Span;
use crate::transport::{Answer, CallError, Effect, Request};
use pubsub_api::wire::dedup::{IDEMPOTENCY_KEY_HEADER, check_idempotency_key};
use pubsub_api::wire::error::{Detail, Problem, ProblemCode};
use reqwest::header::HeaderValue;
use std::str::FromStr;
use std::time::Duration;
use tokio::time::Instant;
use uuid::Uuid;

/// How long delayed publishes are sent without an idempotency key after the cluster has rejected a
/// generated key as unsupported.
const UPGRADE_CHECK_EVERY: Duration = Duration::from_secs(60);

/// Identifies one publish within its topic. It consists of 1 to 255 visible ASCII characters.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct IdempotencyKey(HeaderValue);

/// Why a string is not a valid [`IdempotencyKey`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
#[non_exhaustive]
pub struct InvalidIdempotencyKey(&'static str);

impl FromStr for IdempotencyKey {
    type Err = InvalidIdempotencyKey;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        check_idempotency_key(text).map_err(InvalidIdempotencyKey)?;
        Ok(Self(
            HeaderValue::from_str(text).expect("visible ASCII is a valid header value"),
        ))
    }
}

/// The result of [`Producer::publish_once`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Deduplicated {
    /// One delivery per record, in order. For a duplicate, these are the deliveries of the first
    /// publish.
    pub deliveries: Vec<Delivery>,
    /// Whether an earlier call, or an earlier attempt of this one, had already stored all records.
    pub duplicate: bool,
    /// For delayed records, the id with which they can be cancelled.
    pub delay_id: Option<String>,
    /// The broker's warnings, for example that the delayed records of the first publish were
    /// cancelled, and that this call has not scheduled them again.
    pub warnings: Vec<String>,
}

#[derive(serde::Deserialize)]
struct KeyedResponse {
    #[serde(default)]
    duplicate: bool,
    id: Option<String>,
    #[serde(default)]
    warnings: Vec<String>,
}

impl Producer {
    /// Publishes records in one request, unless they were published with this key within the
    /// topic's `dedup_window_ms`. Attempts whose outcome is unknown are retried, so the producer's
    /// deadline should be shorter than that window.
    ///
    /// # Errors
    /// See [`PublishError`]. Reusing the key for different records fails with
    /// `IDEMPOTENCY_KEY_REUSED`, and brokers before 0.3.0 reject every key. After any error, the
    /// same call can be retried.
    ///
    /// # Cancel safety
    /// Dropping the future leaves the outcome unknown.
    pub async fn publish_once(
        &self,
        key: &IdempotencyKey,
        records: &[NewRecord],
    ) -> Result<Deduplicated, PublishError> {
        let (span, records) = Span::send(&self.topic, records);
        self.publish_once_untraced(key, &records)
            .await
            .inspect_err(|error| error.mark(&span))
    }

    async fn publish_once_untraced(
        &self,
        key: &IdempotencyKey,
        records: &[NewRecord],
    ) -> Result<Deduplicated, PublishError> {
        if records.is_empty() {
            return Ok(Deduplicated::default());
        }
        let begun = Instant::now();
        for record in records {
            self.check(record, begun).await?;
        }
        // Unless a partition is configured, let the broker choose the partitions. The records then
        // go to the same partitions, whichever producer sends or repeats the request.
        let request = Self {
            lanes: None,
            ..self.clone()
        }
        .request(self.config.partition);
        let body = Bodies {
            records: records.iter().map(NewRecord::body).collect(),
        };
        let answer = self.send_with_key(request.json(&body), key, begun).await?;
        let KeyedResponse {
            duplicate,
            id,
            warnings,
        } = answer.json()?;
        Ok(Deduplicated {
            deliveries: self.deliveries(&answer, records.len())?,
            duplicate,
            delay_id: id,
            warnings,
        })
    }

    /// Sends an idempotent producer's delayed publish with a generated idempotency key, because a
    /// delayed publish cannot have a sequence number.
    ///
    /// Returns `None` and publishes nothing if the producer is not idempotent, if it has no delay,
    /// or if the cluster does not support idempotency keys.
    pub(super) async fn send_with_generated_key(
        &self,
        request: &Request,
        begun: Instant,
    ) -> Result<Option<Answer>, CallError> {
        let refused_at = || {
            self.key_refused_at
                .lock()
                .expect("no code panics while it holds this lock")
        };
        let is_wanted = self.config.idempotent && self.config.delay.is_some();
        if !is_wanted || refused_at().is_some_and(|at| at.elapsed() < UPGRADE_CHECK_EVERY) {
            return Ok(None);
        }
        let key = Uuid::new_v4()
            .to_string()
            .parse()
            .expect("a UUID is a valid key");
        match self.send_with_key(request.clone(), &key, begun).await {
            Err(error) if error.problem().is_some_and(lacks_deduplication) => {
                *refused_at() = Some(Instant::now());
                Ok(None)
            }
            sent => sent.map(Some),
        }
    }

    async fn send_with_key(
        &self,
        request: Request,
        key: &IdempotencyKey,
        begun: Instant,
    ) -> Result<Answer, CallError> {
        // An older broker that does not support idempotency keys would silently ignore the header.
        // Add the `dedup` query parameter as well, because such a broker rejects a request with
        // that parameter.
        let request = request
            .header(IDEMPOTENCY_KEY_HEADER, key.0.clone())
            .query("dedup", true);
        let answer = self
            .transport
            .send(
                request
                    .effect(Effect::Repeatable)
                    .deadline(self.left(begun)),
            )
            .await?;
        // Reset the count of attempts with an unknown outcome, so that the caller is not warned
        // about possible duplicates. The idempotency key prevents those attempts from creating any.
        Ok(Answer {
            unknown_tries: 0,
            ..answer
        })
    }
}

/// Returns whether `problem` shows that idempotency keys are not supported, because the broker runs
/// release 0.2.0 or the cluster is not fully upgraded.
fn lacks_deduplication(problem: &Problem) -> bool {
    let names_parameter = matches!(&problem.detail, Detail::Fields(fields) if fields.iter().any(|field| field.loc == ["query", "dedup"]));
    names_parameter || problem.code() == ProblemCode::Unsupported
}
