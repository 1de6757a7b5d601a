//! Streaming responses. The transport waits for the headers, and the caller reads the body as it
//! arrives.

use super::notice::Progress;
use super::{CallError, Failure, Request, Transport, Verdict, problem_of, read_body};
use crate::retry::Backoff;
use std::time::Duration;
use tokio::time::Instant;

/// The maximum lifetime of a stream. Brokers close their streams sooner.
const LIFE: Duration = Duration::from_secs(3_600);

impl Transport {
    /// Tries one broker after another until one starts to respond. Returns that broker's address
    /// and its response.
    ///
    /// # Errors
    /// See [`CallError`]. The request only reads, so nothing was changed.
    ///
    /// # Cancel safety
    /// Dropping the future closes the connection.
    pub(crate) async fn open(
        &self,
        request: &Request,
    ) -> Result<(String, reqwest::Response), CallError> {
        let progress = Progress::default();
        self.watched(&progress, false, self.try_to_open(request, &progress))
            .await
    }

    async fn try_to_open(
        &self,
        request: &Request,
        progress: &Progress,
    ) -> Result<(String, reqwest::Response), CallError> {
        let policy = self.config.retry;
        let mut backoff =
            Backoff::start(policy.within(request.deadline.unwrap_or(policy.deadline)));
        let request_id = self.ids.next();
        let mut tries = 0_u32;
        let mut round = 0_usize;
        let mut last = String::new();
        loop {
            let broker = self.with_book(|book| book.pick(Instant::now()).to_owned());
            progress.asks(&broker);
            let sent = self.exchange(&broker, request, &request_id, LIFE);
            let failure = match tokio::time::timeout(self.config.answer_timeout, sent).await {
                Ok(Ok(response)) if response.status().is_success() => {
                    self.with_book(|book| book.succeeded(&broker));
                    self.keep_discovering(&broker).await;
                    return Ok((broker, response));
                }
                Ok(Ok(response)) => {
                    let status = response.status();
                    let headers = response.headers().clone();
                    let body = read_body(response).await.ok().flatten().unwrap_or_default();
                    self.rejected(&broker, status, problem_of(status, &headers, &body))
                }
                Ok(Err(failure)) => failure,
                Err(_) => Failure {
                    verdict: Verdict::Unknown,
                    what: format!("{broker}: the request timed out"),
                },
            };
            self.note_failure(&mut last, &broker, &failure);
            let at_least = match failure.verdict {
                Verdict::No(problem) => return Err(CallError::Refused { broker, problem }),
                Verdict::Again { at_least } | Verdict::SlowDown { at_least } => at_least,
                Verdict::Unreached | Verdict::NotHere(_) | Verdict::Unknown => Duration::ZERO,
            };
            progress.failed(&last);
            tries = tries.saturating_add(1);
            round += 1;
            self.avoid(&broker);
            if round < self.with_book(|book| book.len()) && !backoff.left().is_zero() {
                continue;
            }
            round = 0;
            if !backoff.wait(at_least.min(policy.cap)).await {
                return Err(CallError::Unavailable {
                    tries,
                    waited: backoff.elapsed(),
                    last,
                });
            }
        }
    }
}
