//! Administration of partitions and of the cluster.

use super::{Begun, Conversation};
use pubsub_core::kafka::codec::{Reader, Writer};
use pubsub_core::kafka::{Api, HeadError};

impl Conversation {
    /// Begins one of this module's requests.
    pub(super) fn admin_request(&self, api: Api, request: &mut Reader<'_>, to: Writer, v: i16) -> Begun {
        match api {
            _ => Err(HeadError::Unknown { api: api as i16, version: v }.into()),
        }
    }
}
