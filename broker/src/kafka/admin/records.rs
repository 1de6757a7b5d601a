//! Handles Kafka's `DeleteRecords` request, which deletes the oldest records of partitions.

use super::{AT_ONCE, Admin};
use crate::kafka::{Begun, Conversation, deferred, topic_code};
use crate::service::admin::purge;
use crate::service::error::ServiceError;
use crate::service::router::concurrency::concurrently;
use pubsub_core::ids::Offset;
use pubsub_core::kafka::Code;
use pubsub_core::kafka::answers::OfTopic;
use pubsub_core::kafka::cluster::DeleteRecords;
use pubsub_core::kafka::codec::{Reader, Writer};
use pubsub_core::wire::error::ProblemCode;

impl Conversation {
    pub(super) fn delete_records(&self, request: &mut Reader<'_>, mut to: Writer) -> Begun {
        let DeleteRecords { topics, timeout_ms } = DeleteRecords::read(request)?;
        let admin = self.admin(timeout_ms);
        Ok(deferred(async move {
            let purges = topics.into_iter().map(|topic| admin.purge(topic));
            let all = concurrently(AT_ONCE, purges).await;
            DeleteRecords::respond(&mut to, &all);
            to
        }))
    }
}

impl Admin {
    async fn purge(
        &self,
        (name, partitions): OfTopic<Option<Offset>>,
    ) -> OfTopic<Result<Offset, Code>> {
        // The cast turns a negative index into a huge one, which is then reported as an unknown
        // partition.
        let wanted = partitions
            .iter()
            .map(|(index, before)| (index.cast_unsigned(), *before))
            .collect();
        let results =
            match purge::purge(&self.service, &self.cx, &name, wanted, self.deadline).await {
                Ok(results) => results
                    .into_iter()
                    .map(|result| result.map_err(|error| code(&error)))
                    .collect(),
                Err(error) => vec![Err(code(&error)); partitions.len()],
            };
        (
            name,
            partitions
                .into_iter()
                .map(|(index, _)| index)
                .zip(results)
                .collect(),
        )
    }
}

fn code(error: &ServiceError) -> Code {
    match error.code() {
        ProblemCode::OffsetOutOfRange => Code::OffsetOutOfRange,
        ProblemCode::Conflict | ProblemCode::TopicReadOnly => Code::PolicyViolation,
        ProblemCode::Unsupported => Code::UnsupportedVersion,
        ProblemCode::OutcomeUnknown => Code::RequestTimedOut,
        _ => topic_code(error),
    }
}
