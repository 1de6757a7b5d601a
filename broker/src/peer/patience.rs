//! Waiting for a broker that no other broker can replace.
//!
//! Requests between brokers have short timeouts, so that the sender can soon try another broker. If
//! there is none, a timeout only makes the sender repeat its request. A busy broker would then
//! begin the same work again and again, and never finish it in time.

use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// How long a request may take beyond its timeout.
const EXTENSION: Duration = Duration::from_secs(15);

/// Sends a request with `send`, which receives the extended timeout. Once `timeout` has passed,
/// gives up and returns `None` as soon as the receiver is no longer responsible for the request.
///
/// A broker that hangs or is cut off does not cause the full wait. It loses its responsibility, or
/// its link is closed for lack of responses to pings.
pub(crate) async fn while_responsible<Metadata, F: Future>(
    mut metadata: watch::Receiver<Option<Arc<Metadata>>>,
    is_responsible: impl Fn(&Metadata) -> bool,
    timeout: Duration,
    send: impl FnOnce(Duration) -> F,
) -> Option<F::Output> {
    let replaced = async {
        tokio::time::sleep(timeout).await;

        // An error means that this broker is stopping, which also ends the wait.
        let is_replaced =
            |newest: &Option<Arc<Metadata>>| !newest.as_deref().is_some_and(&is_responsible);
        let _ = metadata.wait_for(is_replaced).await;
    };

    tokio::select! {
        biased;
        response = send(timeout + EXTENSION) => Some(response),
        () = replaced => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::time::{Instant, sleep};

    /// Sends a request with a timeout of 1 s. Returns whether it got its response, and after how many
    /// seconds the wait ended.
    async fn outcome(responds_after: u64, replaced_after: u64) -> (bool, u64) {
        let (leader, metadata) = watch::channel(Some(Arc::new(1)));
        tokio::spawn(async move {
            sleep(Duration::from_secs(replaced_after)).await;
            leader.send_replace(Some(Arc::new(2)));
        });

        let started = Instant::now();
        let send =
            |timeout| tokio::time::timeout(timeout, sleep(Duration::from_secs(responds_after)));
        let timeout = Duration::from_secs(1);
        let response = while_responsible(metadata, |leader| *leader == 1, timeout, send).await;
        (response == Some(Ok(())), started.elapsed().as_secs())
    }

    #[tokio::test(start_paused = true)]
    async fn a_busy_broker_may_finish_unless_it_is_replaced() {
        assert_eq!(outcome(5, 60).await, (true, 5));
        assert_eq!(outcome(5, 3).await, (false, 3));
        assert_eq!(
            outcome(5, 0).await,
            (false, 1),
            "the timeout is the least wait"
        );
        assert_eq!(outcome(50, 60).await, (false, 1 + EXTENSION.as_secs()));
    }
}
