//! Response bodies that count against the memory budget until they are written.

use crate::net::connection::Connection;
use crate::service::limits::memory::{Lease, Memory, Pieces, no_memory};
use axum::body::{Body, HttpBody, to_bytes};
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use http::{HeaderValue, Method, header};
use hyper::body::{Frame, SizeHint};
use pubsub_core::memory::PIECE_BYTES;
use std::convert::Infallible;
use std::pin::Pin;
use std::task::{Context, Poll};

/// Marks a response whose body already has a lease, which is a reservation in the broker's memory
/// budget.
#[derive(Clone, Copy)]
struct HasLease;

/// Builds a response whose body keeps `lease`, its reservation in the memory budget, until the body
/// has been sent.
pub(crate) fn leased(lease: Lease, media: &'static str, body: Vec<u8>) -> Response {
    let mut response = Response::new(Body::new(PiecesBody(lease.send(body))));
    response
        .headers_mut()
        .insert(header::CONTENT_TYPE, HeaderValue::from_static(media));
    response.extensions_mut().insert(HasLease);
    response
}

/// Returns the length of a response's body if the body is large and has no reservation in the
/// memory budget. A list of many topics is an example. Otherwise returns `None`.
pub(crate) fn unleased_bytes(response: &Response) -> Option<usize> {
    let length = usize::try_from(response.body().size_hint().exact()?).ok()?;
    (length > PIECE_BYTES && response.extensions().get::<HasLease>().is_none()).then_some(length)
}

/// Reserves memory for a large response that was built without a reservation. If the memory budget
/// is exhausted, a read-only request gets 503 instead. Other requests always get their response,
/// even if it exceeds the budget.
pub(crate) async fn lease_late(
    memory: &Memory,
    connection: &Connection,
    method: &Method,
    (response, length): (Response, usize),
) -> Response {
    let lease = match method.is_safe() {
        true => memory.hold(Some(connection), length),
        false => Some(memory.charge(Some(connection), length)),
    };
    let (head, body) = response.into_parts();
    match (lease, to_bytes(body, length).await) {
        (Some(lease), Ok(body)) => {
            Response::from_parts(head, Body::new(PiecesBody(lease.send(body.into()))))
        }
        _ => no_memory().into_response(),
    }
}

struct PiecesBody(Pieces);

impl HttpBody for PiecesBody {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        _: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        Poll::Ready(self.0.next().map(|piece| Ok(Frame::data(piece))))
    }

    fn is_end_stream(&self) -> bool {
        self.0.remaining() == 0
    }

    fn size_hint(&self) -> SizeHint {
        SizeHint::with_exact(u64::try_from(self.0.remaining()).unwrap_or(u64::MAX))
    }
}
