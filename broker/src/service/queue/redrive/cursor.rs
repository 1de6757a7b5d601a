//! The pagination cursor for listing or redriving dead letters. A response returns it as `next`,
//! and the client passes it back as `after`.

use crate::service::error::{ServiceError, ServiceResult};
use crate::service::topics::Topic;
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use pubsub_core::ids::{Offset, TopicId};
use serde::{Deserialize, Serialize};
use std::fmt;

/// The next record to read in a dead-letter topic.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Position {
    pub(super) topic: TopicId,
    pub(super) partition: u32,
    pub(super) offset: Offset,
    /// The end offset of each partition when the redrive began; empty for a listing.
    pub(super) ends: Vec<Offset>,
}

impl Position {
    pub(super) fn start(dead_letters: &Topic) -> Self {
        Self {
            topic: dead_letters.id,
            partition: 0,
            offset: 0,
            ends: vec![],
        }
    }

    /// Parses the request parameter `after`. `place` names the part of the request that contains
    /// the parameter, for use in the error.
    ///
    /// # Errors
    /// 422 if the value is not a valid position in the topic `dead_letters`.
    pub(super) fn parse(
        text: Option<&str>,
        dead_letters: Option<&Topic>,
        place: &str,
    ) -> ServiceResult<Option<Self>> {
        let Some(text) = text else { return Ok(None) };
        let parsed = URL_SAFE_NO_PAD
            .decode(text)
            .ok()
            .and_then(|json| serde_json::from_slice::<Self>(&json).ok());
        let fits = |position: &Self| dead_letters.is_some_and(|topic| topic.id == position.topic);
        parsed.filter(fits).map(Some).ok_or_else(|| invalid(place))
    }
}

impl fmt::Display for Position {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&URL_SAFE_NO_PAD.encode(serde_json::to_vec(self).expect("plain data")))
    }
}

pub(super) fn invalid(place: &str) -> ServiceError {
    let msg = "use the value of next from the previous response of this route; if the group's dead-letter topic \
        was changed or recreated since, start again without after";
    ServiceError::field("value_error", &[place, "after"], msg)
}
