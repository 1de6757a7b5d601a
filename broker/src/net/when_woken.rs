//! Keeps a rare event cheap to wait for in a task that is woken often.

use futures::task::AtomicWaker;
use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Wake, Waker};

struct Signal {
    is_set: AtomicBool,
    task: AtomicWaker,
}

impl Wake for Signal {
    fn wake(self: Arc<Self>) {
        self.is_set.store(true, Ordering::SeqCst);
        self.task.wake();
    }
}

/// Awaits `future`, but polls it only after it has asked to be woken. `select!` polls every branch
/// on each wake-up of its task, and polling a cancellation token takes two locks.
pub(super) async fn when_woken<F: Future>(future: F) -> F::Output {
    let mut future = pin!(future);
    let signal = Arc::new(Signal {
        is_set: AtomicBool::new(true),
        task: AtomicWaker::new(),
    });
    let waker = Waker::from(Arc::clone(&signal));

    poll_fn(|cx| {
        signal.task.register(cx.waker());
        if signal.is_set.swap(false, Ordering::SeqCst) {
            future.as_mut().poll(&mut Context::from_waker(&waker))
        } else {
            Poll::Pending
        }
    })
    .await
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::FutureExt;
    use std::cell::Cell;
    use tokio::sync::oneshot;

    #[test]
    fn the_future_is_polled_at_first_and_then_only_after_it_was_woken() {
        let polls = Cell::new(0);
        let (sender, mut receiver) = oneshot::channel();
        let mut waiting = pin!(when_woken(poll_fn(|cx| {
            polls.set(polls.get() + 1);
            receiver.poll_unpin(cx)
        })));

        for _ in 0..3 {
            assert_eq!(waiting.as_mut().now_or_never(), None);
        }
        assert_eq!(polls.get(), 1);

        sender.send(7).unwrap();
        assert_eq!(waiting.now_or_never(), Some(Ok(7)));
    }
}
