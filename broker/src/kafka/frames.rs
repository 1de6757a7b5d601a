//! Reading requests from a Kafka connection, within budgets of memory and time.

use crate::auth::Principal;
use crate::service::limits::memory::{Memory, RequestLease};
use bytes::{Buf, BytesMut};
use pubsub_core::access::TOKEN_BYTES_MAX;
use pubsub_core::limits::{BODY_BYTES_MAX, BODY_TIMEOUT_MS};
use pubsub_core::memory::{MEDIUM_REQUEST_BYTES_MAX, Share};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt};
use tokio::time::{Instant, timeout_at};

/// The size of the length prefix of each request.
const PREFIX_BYTES: usize = 4;
/// Requests up to this length need no memory budget, so that logins and heartbeats never wait for
/// memory.
const UNCHARGED_BYTES_MAX: usize = 4 << 10;
/// The maximum length in bytes of a request from a client that has not authenticated yet. It is
/// large enough for a SASL request that carries the longest allowed token.
const LOGIN_BYTES_MAX: usize = 2 * TOKEN_BYTES_MAX;

/// Why no request could be read.
#[derive(Debug, thiserror::Error)]
pub(super) enum FrameError {
    #[error("a request has {0} bytes; the limit is {BODY_BYTES_MAX}")]
    TooLong(u32),
    #[error(
        "a request before authentication has {0} bytes; the limit is {LOGIN_BYTES_MAX}. Use SASL PLAIN with a token as password"
    )]
    TooLongBeforeLogin(u32),
    #[error("the client did not authenticate in time")]
    LoginTimeout,
    #[error("a request did not arrive completely within {BODY_TIMEOUT_MS} ms")]
    Timeout,
    #[error("the connection ended in the middle of a request")]
    Truncated,
    #[error("the connection was lost")]
    Broken(#[from] std::io::Error),
}

/// A request, and the memory reserved for it. The memory stays reserved until the response is
/// ready.
pub(super) type Frame = (BytesMut, RequestLease);

/// Reads the requests of one connection.
pub(super) struct Frames<R> {
    reader: R,
    memory: Memory,
    input: BytesMut,
    /// The memory reserved for the request that is being read.
    lease: Option<RequestLease>,
    /// The deadline for receiving the rest of the request that is being read.
    deadline: Option<Instant>,
}

impl<R: AsyncRead + Unpin> Frames<R> {
    pub(super) fn new(reader: R, memory: Memory) -> Self {
        Self {
            reader,
            memory,
            input: BytesMut::new(),
            lease: None,
            deadline: None,
        }
    }

    /// Returns the next request, or `None` at the end of the stream. `login_deadline` is set until
    /// the connection has authenticated. The request's memory counts toward the share of the
    /// tenant of `principal`.
    ///
    /// # Errors
    /// See [`FrameError`]. The connection must be closed.
    ///
    /// # Cancel safety
    /// Bytes that were read and memory that was reserved are kept for the next call.
    pub(super) async fn next(
        &mut self,
        principal: &Principal,
        login_deadline: Option<Instant>,
    ) -> Result<Option<Frame>, FrameError> {
        match login_deadline {
            None => self.read(principal, true).await,
            // Check explicitly, because `timeout_at` never fires while requests are always ready to
            // read.
            Some(deadline) if deadline <= Instant::now() => Err(FrameError::LoginTimeout),
            Some(deadline) => timeout_at(deadline, self.read(principal, false))
                .await
                .unwrap_or(Err(FrameError::LoginTimeout)),
        }
    }

    /// Waits for the start of the next request, and returns its API key, or −1 if its length is
    /// invalid. Returns `None` at the end of the stream.
    ///
    /// # Errors
    /// See [`Frames::next`].
    ///
    /// # Cancel safety
    /// See [`Frames::next`].
    pub(super) async fn next_api(&mut self) -> Result<Option<i16>, FrameError> {
        if self.input.is_empty() && self.reader.read_buf(&mut self.input).await? == 0 {
            return Ok(None);
        }
        self.fill(PREFIX_BYTES).await?;
        if !matches!(
            usize::try_from((&self.input[..]).get_u32()),
            Ok(2..=BODY_BYTES_MAX)
        ) {
            return Ok(Some(-1));
        }
        self.fill(PREFIX_BYTES + 2).await?;
        Ok(Some((&self.input[PREFIX_BYTES..]).get_i16()))
    }

    /// Returns whether memory is already reserved for a partially read request.
    pub(super) fn holds_memory(&self) -> bool {
        self.lease.is_some()
    }

    /// Resets the timeout of the request that is being read. A new timeout starts when reading
    /// resumes.
    pub(super) fn restart_timeout(&mut self) {
        self.deadline = None;
    }

    async fn read(
        &mut self,
        principal: &Principal,
        is_authenticated: bool,
    ) -> Result<Option<Frame>, FrameError> {
        if self.input.is_empty() && self.reader.read_buf(&mut self.input).await? == 0 {
            return Ok(None);
        }
        self.fill(PREFIX_BYTES).await?;
        let claimed = (&self.input[..]).get_u32();
        let length = usize::try_from(claimed).unwrap_or(usize::MAX);
        let share = match (is_authenticated, length) {
            (_, ..=UNCHARGED_BYTES_MAX) => None,
            (false, ..=LOGIN_BYTES_MAX) => Some(Share::Login),
            (false, _) => return Err(FrameError::TooLongBeforeLogin(claimed)),
            (true, ..=BODY_BYTES_MAX) => Some(Share::of(length)),
            (true, _) => return Err(FrameError::TooLong(claimed)),
        };
        if let (Some(share), None) = (share, &self.lease) {
            // Nothing is read while waiting for memory, so the wait does not count toward the
            // client's timeout.
            self.deadline = None;
            self.lease = Some(self.memory.admit(principal, share, claimed).await);
        }
        self.fill(PREFIX_BYTES + length).await?;
        self.deadline = None;
        self.input.advance(PREFIX_BYTES);
        let frame = self.input.split_to(length);
        // Copy the remaining input, which would otherwise keep the request's allocation alive.
        self.input = BytesMut::from(&self.input[..]);
        // Only a large request keeps its memory reserved after it has been read. A small request
        // releases the reservation, because it may be a fetch that waits a long time for records.
        // Memory use stays bounded, because each connection can have only a limited number of
        // requests in flight.
        Ok(Some((
            frame,
            self.lease
                .take()
                .filter(|_| length > MEDIUM_REQUEST_BYTES_MAX)
                .unwrap_or_default(),
        )))
    }

    /// Reads until the input holds at least `bytes` bytes.
    async fn fill(&mut self, bytes: usize) -> Result<(), FrameError> {
        while let Some(missing @ 1..) = bytes.checked_sub(self.input.len()) {
            let timeout = Duration::from_millis(BODY_TIMEOUT_MS);
            let deadline = *self
                .deadline
                .get_or_insert_with(|| Instant::now() + timeout);
            self.input.reserve(missing);
            let read = timeout_at(deadline, self.reader.read_buf(&mut self.input)).await;
            if read.map_err(|_| FrameError::Timeout)?? == 0 {
                return Err(FrameError::Truncated);
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use futures::FutureExt;
    use tokio::io::{AsyncWriteExt, DuplexStream, duplex};

    async fn connection(memory: &Memory, sent: &[u8]) -> (DuplexStream, Frames<DuplexStream>) {
        let (mut client, server) = duplex(1 << 20);
        client.write_all(sent).await.unwrap();
        (client, Frames::new(server, memory.clone()))
    }

    fn prefix(length: usize) -> [u8; 4] {
        u32::try_from(length).unwrap().to_be_bytes()
    }

    #[tokio::test]
    async fn pipelined_requests_of_any_size_are_returned_whole_and_in_order() {
        let requests =
            [0, 1, 59, 60, 61, 5_000, 3, 70_000, 2].map(|length| vec![length as u8; length]);
        let sent: Vec<u8> = requests
            .iter()
            .flat_map(|one| [&prefix(one.len())[..], one].concat())
            .collect();
        let (client, mut frames) = connection(&Memory::new(Default::default()), &sent).await;
        drop(client);
        for request in requests {
            assert_eq!(
                frames
                    .next(&Principal::System, None)
                    .await
                    .unwrap()
                    .unwrap()
                    .0,
                request
            );
        }
        assert!(
            frames
                .next(&Principal::System, None)
                .await
                .unwrap()
                .is_none()
        );
    }

    #[tokio::test(start_paused = true)]
    async fn incomplete_requests_stay_within_the_budget_and_time_out() {
        let memory = Memory::new(Default::default());
        let mut stalled = Vec::new();
        for _ in 0..20 {
            let (client, mut frames) = connection(&memory, &prefix(BODY_BYTES_MAX)).await;
            assert!(
                frames
                    .next(&Principal::System, None)
                    .now_or_never()
                    .is_none()
            );
            stalled.push((client, frames));
        }
        let reserved = stalled
            .iter()
            .filter(|(_, frames)| frames.input.capacity() >= BODY_BYTES_MAX)
            .count();
        assert_eq!(reserved, Share::Large.bytes() / BODY_BYTES_MAX);
        for (_client, mut frames) in stalled {
            assert!(matches!(
                frames.next(&Principal::System, None).await,
                Err(FrameError::Timeout)
            ));
        }
        assert_eq!(memory.request_bytes(), 0);
    }

    #[tokio::test(start_paused = true)]
    async fn an_idle_connection_times_out_only_before_it_has_authenticated() {
        let (_client, mut frames) = connection(&Memory::new(Default::default()), &[]).await;
        let later = Instant::now() + Duration::from_secs(3_600);
        assert!(
            timeout_at(later, frames.next(&Principal::System, None))
                .await
                .is_err()
        );
        let deadline = Instant::now() + Duration::from_secs(1);
        assert!(matches!(
            frames.next(&Principal::System, Some(deadline)).await,
            Err(FrameError::LoginTimeout)
        ));
    }
}
