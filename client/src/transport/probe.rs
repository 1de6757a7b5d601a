//! Distinguishes a hung broker from a slow transfer: only during the latter does the broker respond
//! to other requests.

use super::{Answer, Failure, Request, Transport, Verdict};
use std::time::Duration;

/// How many attempts of one request may be abandoned. Later attempts get their whole timeout, so a
/// transfer finishes even on a link that is too congested for probes.
pub(super) const ABANDONS_MAX: u32 = 3;

/// The pause before each probe. Most attempts end before the first one.
const PROBE_INTERVAL: Duration = Duration::from_secs(1);

/// How long a broker may take to respond to a probe.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

impl Transport {
    /// Makes an attempt, or returns `None` if it was abandoned because the broker hangs.
    pub(super) async fn probed_attempt(
        &self,
        broker: &str,
        request: &Request,
        request_id: &str,
    ) -> Option<Result<Answer, Failure>> {
        tokio::select! {
            biased;
            outcome = self.attempt(broker, request, request_id) => Some(outcome),
            other = self.await_replacement(broker) => {
                self.prefer(&other);
                None
            }
        }
    }

    /// Waits until `broker` misses a probe and another broker responds to one, and returns that
    /// broker. If none responds, the network may be at fault, and switching would not help.
    async fn await_replacement(&self, broker: &str) -> String {
        loop {
            tokio::time::sleep(PROBE_INTERVAL).await;
            let mut others = self.brokers();
            others.retain(|other| other != broker);
            if others.is_empty() || self.responds(broker).await {
                continue;
            }

            for other in others {
                if self.responds(&other).await {
                    return other;
                }
            }
        }
    }

    async fn responds(&self, broker: &str) -> bool {
        let probe = Request::get("/livez");
        let request_id = self.ids.next();
        let sent = self.exchange(broker, &probe, &request_id, PROBE_TIMEOUT);
        sent.await.is_ok()
    }
}

/// Returns the failure of an abandoned attempt.
pub(super) fn abandoned(broker: &str) -> Failure {
    Failure {
        verdict: Verdict::Unknown,
        what: format!("{broker}: the broker stopped responding"),
    }
}
