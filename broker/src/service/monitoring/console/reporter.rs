//! Bounds the work that requests for an expensive report can cause. One report is computed at a
//! time, and all requests that arrive meanwhile share the next one.

use pubsub_core::limits::INBOX_MAX;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{mpsc, oneshot};
use tokio::time::Instant;

/// The pause after a report is as long as the report took, up to this limit. The limit keeps a
/// report that waited for an unreachable broker from making the next requests time out.
const PAUSE_MAX: Duration = Duration::from_millis(500);

/// A handle to the task that computes the reports. The task exits when the handle is dropped.
pub(in crate::service) struct Reporter<T>(mpsc::Sender<oneshot::Sender<Arc<T>>>);

impl<T: Send + Sync + 'static> Reporter<T> {
    pub(super) fn spawn<F>(mut compute: impl FnMut() -> F + Send + 'static) -> Self
    where
        F: Future<Output = T> + Send + 'static,
    {
        let (requests, mut inbox) = mpsc::channel::<oneshot::Sender<Arc<T>>>(INBOX_MAX);
        tokio::spawn(async move {
            let mut waiting = Vec::new();
            while inbox.recv_many(&mut waiting, INBOX_MAX).await > 0 {
                let started = Instant::now();
                let report = Arc::new(compute().await);
                for reply in waiting.drain(..) {
                    // The caller may have gone away.
                    let _ = reply.send(Arc::clone(&report));
                }
                drop(report);

                tokio::time::sleep(started.elapsed().min(PAUSE_MAX)).await;
            }
        });
        Self(requests)
    }

    /// Returns a report that was started after this call, or `None` if the task has exited.
    pub(super) async fn next_report(&self) -> Option<Arc<T>> {
        let (reply, report) = oneshot::channel();
        self.0.send(reply).await.ok()?;
        report.await.ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn requests_during_a_report_share_the_next_one_after_a_pause() {
        let origin = Instant::now();
        let reporter = Reporter::spawn(move || async move {
            let started_ms = origin.elapsed().as_millis();
            tokio::time::sleep(Duration::from_millis(100)).await;
            started_ms
        });
        let request_at = async |ms: u64| {
            tokio::time::sleep(Duration::from_millis(ms)).await;
            *reporter.next_report().await.expect("the task is running")
        };

        let (first, second, third) = tokio::join!(request_at(0), request_at(10), request_at(150));

        assert_eq!(second, third);
        assert!(second >= first + 200, "{first}, {second}");
    }
}
