//! A request that waits for its partition's turn, and that further `publish` calls can join.

use super::{Delivery, PublishError};
use crate::record::NewRecord;
use futures::future::{BoxFuture, WeakShared};
use tokio::sync::{mpsc, oneshot};
use tokio::time::Instant;

pub(super) type Sending = BoxFuture<'static, ()>;

pub(super) struct Call {
    pub(super) record: NewRecord,
    pub(super) result: oneshot::Sender<Result<Delivery, PublishError>>,
}

#[derive(Debug)]
pub(super) struct Queued {
    /// The calls after the first. Closed once it is the request's turn.
    pub(super) calls: mpsc::Sender<Call>,
    pub(super) sending: WeakShared<Sending>,
    pub(super) bytes: usize,
    pub(super) begun: Instant,
}
