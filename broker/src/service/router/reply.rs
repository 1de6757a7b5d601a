//! The encoding of replies between brokers: a JSON header, and a body for records.

use crate::service::error::{ServiceError, ServiceResult};
use bytes::Bytes;
use pubsub_core::peer::link::{read_head, write_head};
use pubsub_core::record::Batch;
use pubsub_core::wire::error::Problem;
use serde::Serialize;
use serde::de::DeserializeOwned;

pub(in crate::service) trait Reply: Sized + Send {
    type Head: Serialize + DeserializeOwned;

    /// Returns the header, and the pieces of the body.
    fn split(self) -> (Self::Head, Vec<Bytes>);

    /// Returns `None` if the body is malformed.
    fn join(head: Self::Head, body: Bytes) -> Option<Self>;
}

impl<T: Serialize + DeserializeOwned + Send> Reply for T {
    type Head = T;

    fn split(self) -> (T, Vec<Bytes>) {
        (self, Vec::new())
    }

    fn join(head: T, _: Bytes) -> Option<T> {
        Some(head)
    }
}

/// A reply whose body consists of batches, with their receipts.
pub(in crate::service) struct WithBatches<T>(pub T, pub Vec<Batch>);

impl<T: Serialize + DeserializeOwned + Send> Reply for WithBatches<T> {
    type Head = T;

    fn split(self) -> (T, Vec<Bytes>) {
        let body = self.1.iter().map(|batch| match batch.receipts() {
            [] => batch.bytes().clone(),
            _ => Batch::all_to_link([batch]),
        });
        (self.0, body.collect())
    }

    fn join(head: T, body: Bytes) -> Option<Self> {
        Some(Self(head, Batch::all_from_link(body).ok()?))
    }
}

pub(in crate::service) fn encode<R: Reply>(reply: ServiceResult<R>) -> Vec<u8> {
    let (head, mut pieces) = match reply.map(R::split) {
        Ok((head, body)) => (Ok(head), body),
        Err(error) => (Err(error.0), Vec::new()),
    };
    pieces.insert(0, write_head(&head));
    pieces.concat()
}

/// Returns `None` if the response is malformed.
pub(super) fn decode<R: Reply>(response: Bytes) -> Option<ServiceResult<R>> {
    match read_head::<Result<R::Head, Box<Problem>>>(response)? {
        (Ok(head), body) => R::join(head, body).map(Ok),
        (Err(problem), _) => Some(Err(ServiceError(problem))),
    }
}
