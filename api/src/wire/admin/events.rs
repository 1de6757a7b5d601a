//! Response bodies for cluster events, as observed by one broker.

use crate::ids::BrokerId;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

/// One event: an element of [`EventList`], and the `data` of a server-sent event.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct ClusterEvent {
    /// Its id, which is meaningful only to the responding broker.
    pub id: String,
    /// When the responding broker stored the event, in ms since 1970.
    pub at_ms: i64,
    /// Its type, e.g. `isr_changed`. New types may be added.
    pub event: String,
    /// The topic that the event is about, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub topic: Option<String>,
    /// The partition that the event is about, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub partition: Option<u32>,
    /// The broker that the event is about, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[cfg_attr(feature = "openapi", schema(value_type = Option<u32>))]
    pub broker: Option<BrokerId>,
    /// Additional fields, depending on the type.
    #[serde(flatten)]
    #[cfg_attr(feature = "openapi", schema(value_type = Object))]
    pub details: Map<String, Value>,
}

/// Response to `GET /admin/events` with `Accept: application/json`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct EventList {
    /// The responding broker. It reports only events that it saw itself.
    #[cfg_attr(feature = "openapi", schema(value_type = u32))]
    pub broker_id: BrokerId,
    /// The events, oldest first.
    pub events: Vec<ClusterEvent>,
    /// The id to pass as `after` in the next request.
    pub last_id: String,
    /// True if events might be missing, because `after` was too old or from another broker or volume. If so, reload all state.
    pub reset: bool,
}
