//! Handles Kafka's CreatePartitions request, which adds partitions to existing topics.

use super::{AT_ONCE, Admin, broker_ids, refused};
use crate::kafka::{Begun, Conversation, deferred};
use crate::service::admin;
use crate::service::admin::check_change;
use crate::service::router::concurrency::concurrently;
use pubsub_core::control::Extras;
use pubsub_core::kafka::Code;
use pubsub_core::kafka::cluster::{CodedResult, CreatePartitions, NewPartitions};
use pubsub_core::kafka::codec::{Reader, Writer};
use pubsub_core::peer::{Change, TopicChange};
use pubsub_core::wire::admin::TopicPatch;

impl Conversation {
    pub(super) fn create_partitions(&self, request: &mut Reader<'_>, mut to: Writer) -> Begun {
        let CreatePartitions {
            topics,
            timeout_ms,
            validate_only,
        } = CreatePartitions::read(request)?;
        let admin = self.admin(timeout_ms);
        Ok(deferred(async move {
            let admin = &admin;
            let changes = topics.into_iter().map(|(name, wanted)| async move {
                let outcome = admin.add_partitions(&name, wanted, validate_only).await;
                (name, outcome)
            });
            let all = concurrently(AT_ONCE, changes).await;
            CreatePartitions::respond(&mut to, &all);
            to
        }))
    }
}

impl Admin {
    async fn add_partitions(
        &self,
        name: &str,
        wanted: Option<NewPartitions>,
        validate_only: bool,
    ) -> CodedResult {
        let repeated = || {
            (
                Code::InvalidRequest,
                "the request names this topic more than once".into(),
            )
        };
        let NewPartitions { count, assignments } = wanted.ok_or_else(repeated)?;
        let topic = self.topic(name, "topic.alter").await?;
        let present = topic.partitions();
        let Some(count) = u32::try_from(count).ok().filter(|count| *count > present) else {
            let message = format!(
                "topic {name} already has {present} partition(s), so {count} is no increase"
            );
            return Err((Code::InvalidPartitions, message.into()));
        };
        let added = (present..count).len();
        if let Some(assigned) = assignments
            .as_ref()
            .map(Vec::len)
            .filter(|assigned| *assigned != added)
        {
            let message = format!(
                "the request adds {added} partition(s), but assigns replicas to {assigned}"
            );
            return Err((Code::InvalidReplicaAssignment, message.into()));
        }
        let invalid = if assignments.is_some() {
            Code::InvalidReplicaAssignment
        } else {
            Code::InvalidPartitions
        };
        let replicas = assignments
            .iter()
            .flatten()
            .map(|brokers| broker_ids(brokers))
            .collect::<Result<_, _>>()?;
        let settings = TopicPatch::default().with_partitions(Some(count));
        let change = Change::topic(
            topic.name,
            None,
            TopicChange::Alter {
                settings,
                take_ownership: false,
            },
        );
        let change = change.with(Extras {
            replicas,
            ..Extras::default()
        });
        let result = if validate_only {
            check_change(&self.service, &self.cx, &change)
                .await
                .map(drop)
        } else {
            admin::change(&self.service, &self.cx, change, self.deadline)
                .await
                .map(drop)
        };
        result.map_err(|error| refused(&error, invalid))
    }
}
