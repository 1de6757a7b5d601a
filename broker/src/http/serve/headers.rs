//! The names of the headers that every publish reads or writes. A name that is given as a string is
//! parsed again on each use.

use http::HeaderName;
use pubsub_core::dedup::fingerprint;
use pubsub_core::wire::{client, dedup};

pub(crate) static BROKER: HeaderName = HeaderName::from_static(client::BROKER_HEADER);
pub(crate) static CLUSTER_ID: HeaderName = HeaderName::from_static(client::CLUSTER_ID_HEADER);
pub(crate) static EXPECTED_OFFSET: HeaderName =
    HeaderName::from_static(client::EXPECTED_OFFSET_HEADER);
pub(crate) static FORWARDED: HeaderName = HeaderName::from_static(client::FORWARDED_HEADER);
pub(crate) static IDEMPOTENCY_KEY: HeaderName =
    HeaderName::from_static(dedup::IDEMPOTENCY_KEY_HEADER);
pub(crate) static LEADER_EPOCH: HeaderName = HeaderName::from_static(client::LEADER_EPOCH_HEADER);
pub(crate) static PRODUCER_EPOCH: HeaderName =
    HeaderName::from_static(client::PRODUCER_EPOCH_HEADER);
pub(crate) static PRODUCER_ID: HeaderName = HeaderName::from_static(client::PRODUCER_ID_HEADER);
pub(crate) static PRODUCER_SEQ: HeaderName = HeaderName::from_static(client::PRODUCER_SEQ_HEADER);
pub(crate) static REQUEST_ID: HeaderName = HeaderName::from_static(client::REQUEST_ID_HEADER);
pub(crate) static TRACEPARENT: HeaderName = HeaderName::from_static(fingerprint::TRACEPARENT);
