//! Looks up the topics of `Produce` and `Fetch`, which newer versions identify by id (KIP-516).

use super::{Conversation, topic_code};
use crate::service::Service;
use crate::service::context::Context;
use crate::service::error::{ServiceError, ServiceResult};
use crate::service::topics::Topic;
use pubsub_core::ids::TopicId;
use pubsub_core::kafka::{Code, TopicKey};

impl Conversation {
    /// Finds a topic. `by_name` is the lookup that authorizes the operation.
    ///
    /// For an id, the error's message may contain a name that the client must not learn.
    pub(super) fn topic_by_key(
        &self,
        key: &TopicKey,
        by_name: fn(&Service, &Context, &str) -> ServiceResult<Topic>,
    ) -> ServiceResult<Topic> {
        let service = &self.kafka.service;
        match key {
            TopicKey::Name(name) => by_name(service, &self.cx, name),
            TopicKey::Id(id) => {
                let topic = service.topic_to_describe_by_id(&self.cx, TopicId(*id))?;
                by_name(service, &self.cx, topic.name.as_str())?;
                Ok(topic)
            }
        }
    }
}

/// Returns the error code for a failed lookup.
pub(super) fn lookup_code(key: &TopicKey, error: &ServiceError) -> Code {
    match (key, topic_code(error)) {
        (TopicKey::Id(_), Code::UnknownTopicOrPartition) => Code::UnknownTopicId,
        (_, code) => code,
    }
}
