//! The responses of a Kafka connection that are ready and not yet written.

use crate::service::limits::memory::Pieces;
use bytes::Bytes;
use std::collections::VecDeque;
use tokio::io::{AsyncWrite, AsyncWriteExt};

/// Responses in the order of their requests.
#[derive(Default)]
pub(super) struct Outbox {
    responses: VecDeque<Pieces>,
    /// The unwritten remainder of the response piece that is currently being written.
    piece: Bytes,
    is_unflushed: bool,
}

impl Outbox {
    pub(super) fn push(&mut self, response: Pieces) {
        self.responses.push_back(response);
        self.is_unflushed = true;
    }

    pub(super) fn is_empty(&self) -> bool {
        !self.is_unflushed
    }

    /// Writes all responses.
    ///
    /// # Errors
    /// The connection was lost.
    ///
    /// # Cancel safety
    /// The next call continues where this one stopped.
    pub(super) async fn write(
        &mut self,
        writer: &mut (impl AsyncWrite + Unpin),
    ) -> std::io::Result<()> {
        loop {
            writer.write_all_buf(&mut self.piece).await?;
            // Drop the piece that was just written. Although it is now empty, it still references
            // the response's buffer, which would keep the buffer and its memory lease alive.
            self.piece = Bytes::new();
            let Some(response) = self.responses.front_mut() else {
                break;
            };
            match response.next() {
                Some(piece) => self.piece = piece,
                None => drop(self.responses.pop_front()),
            }
        }
        writer.flush().await?;
        self.is_unflushed = false;
        Ok(())
    }
}
