//! Throttles a connection whose tenant exceeds a rate quota, as in KIP-219. The response is sent
//! immediately with a throttle time, and no request is read until that time has passed. No batch is
//! rejected, so throttling causes no gaps in a producer's sequence numbers.

use super::frames::{Frame, FrameError, Frames};
use crate::service::Service;
use crate::service::context::Context;
use pubsub_core::kafka::Api;
use pubsub_core::quota::{Exceeded, Rate};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::io::AsyncRead;
use tokio::time::Instant;

/// The maximum throttle time reported to a client, in milliseconds. With a longer time, a client
/// could keep sleeping long after its quota was raised.
const THROTTLE_MS_MAX: u64 = 20_000;
/// The maximum time that a connection is muted, in milliseconds. No requests are read from a muted
/// connection.
const MUTED_MS_MAX: u64 = 24 * 3_600_000;

/// The throttling state of a connection. While a connection is muted, no requests are read from it.
/// The state records which quota was exceeded and when the muting ends. Clones share the state.
#[derive(Clone, Default)]
pub(super) struct Throttle(Arc<Mutex<State>>);

#[derive(Default)]
struct State {
    muted: Option<(Exceeded, Instant)>,
    has_produced: bool,
}

impl Throttle {
    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// If a quota is exceeded, mutes the connection, so that no requests are read from it for a
    /// while. Returns the throttle time to put in the response, in milliseconds.
    pub(super) fn mute(&self, exceeded: Option<Exceeded>) -> i32 {
        let Some(exceeded) = exceeded else { return 0 };
        let throttle_ms = i32::try_from(exceeded.wait_ms.min(THROTTLE_MS_MAX)).unwrap_or(i32::MAX);
        let until = Instant::now() + Duration::from_millis(exceeded.wait_ms.min(MUTED_MS_MAX));
        let muted = &mut self.state().muted;
        if muted.as_ref().is_none_or(|(_, before)| *before < until) {
            *muted = Some((exceeded, until));
        }
        throttle_ms
    }

    /// Waits until the connection is no longer muted, and then returns the next request. No memory
    /// is reserved for the request during the wait.
    ///
    /// # Errors
    /// Fails if the request cannot be read, as [`Frames::next`] does. The connection must then be
    /// closed.
    ///
    /// # Cancel safety
    /// As with [`Frames::next`], bytes that were read and memory that was reserved are kept for the
    /// next call.
    pub(super) async fn next_frame(
        &self,
        (service, cx): (&Service, &Context),
        frames: &mut Frames<impl AsyncRead + Unpin>,
        login_deadline: Option<Instant>,
    ) -> Result<Option<Frame>, FrameError> {
        if login_deadline.is_none() && !frames.holds_memory() && service.quotas.has_tenants() {
            // Wait for the start of the next request before waiting out the throttle time. This
            // detects a client that has disconnected, so that it stops counting against the
            // connection quota.
            let Some(api) = frames.next_api().await? else {
                return Ok(None);
            };
            // Check the quota before a connection's first Produce request. Otherwise a producer
            // could escape its throttle time by reconnecting.
            if api == Api::Produce as i16
                && !std::mem::replace(&mut self.state().has_produced, true)
            {
                self.mute(
                    service
                        .quotas
                        .throttle(cx, std::iter::empty(), Rate::Publish),
                );
            }
            let muted = self.state().muted.clone();
            if let Some((exceeded, until)) = muted {
                frames.restart_timeout();
                Box::pin(service.quotas.wait_out(&exceeded, until)).await;
                self.state().muted = None;
            }
        }
        frames.next(&cx.principal, login_deadline).await
    }
}
