//! Shared support for all routes: requests and their parameters, and the formats of responses and
//! errors.

pub(crate) mod call;
pub(crate) mod cluster_id;
pub(crate) mod dots;
mod encoding;
pub(crate) mod error;
pub(crate) mod headers;
pub(crate) mod json;
pub(crate) mod leased;
pub(crate) mod names;
pub(crate) mod origin;
pub(crate) mod query;
pub(crate) mod requests;
pub(crate) mod slots;
pub(crate) mod sse;

use crate::service::Service;
use crate::service::limits::memory::Memory;
use crate::service::monitoring::stream_usage;
use axum::extract::FromRef;
pub(crate) use call::{Call, Segments, Whole};
use pubsub_core::limits::EVENT_STREAMS_MAX;
use std::ops::Deref;
use std::sync::Arc;

/// The state that all handlers share. Cloning is cheap.
#[derive(Clone)]
pub(crate) struct App(Arc<AppState>);

/// The state that all HTTP handlers share. Handlers access it through [`App`].
pub(crate) struct AppState {
    service: Service,
    /// Request metrics.
    pub(crate) requests: requests::Requests,
    /// The open streams of cluster events.
    pub(crate) event_streams: slots::Slots,
    /// The open streams of records.
    pub(crate) record_streams: slots::Slots,
}

impl Deref for App {
    type Target = AppState;
    fn deref(&self) -> &AppState {
        &self.0
    }
}

impl Deref for AppState {
    type Target = Service;

    fn deref(&self) -> &Service {
        &self.service
    }
}

impl FromRef<App> for Memory {
    fn from_ref(app: &App) -> Self {
        app.memory.clone()
    }
}

impl App {
    pub(crate) fn new(service: Service, max_streams: usize) -> Self {
        let usage = stream_usage(&service, max_streams);
        Self(Arc::new(AppState {
            service,
            requests: requests::Requests::new(),
            event_streams: slots::Slots::new(EVENT_STREAMS_MAX, "events"),
            record_streams: slots::Slots::new(max_streams, "records").shown_in(usage),
        }))
    }
}
