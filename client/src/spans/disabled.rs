//! A no-op implementation of `Span`, used without the `opentelemetry` feature. It has the same
//! interface as the `enabled` module.

use crate::record::NewRecord;
use pubsub_api::wire::work::TakenRecord;
use std::borrow::Cow;
use std::fmt::Display;

pub(crate) struct Span;

impl Span {
    pub(crate) fn send<'a>(_topic: &str, records: &'a [NewRecord]) -> (Self, Cow<'a, [NewRecord]>) {
        (Self, Cow::Borrowed(records))
    }

    pub(crate) fn create(_topic: &str, record: NewRecord) -> NewRecord {
        record
    }

    pub(crate) fn process(_topic: &str, _group: &str, _taken: &TakenRecord) -> Self {
        Self
    }

    pub(crate) fn around<F: Future>(&self, future: F) -> F {
        future
    }

    pub(crate) fn fail(&self, _error_type: &str, _description: &dyn Display) {}
}
