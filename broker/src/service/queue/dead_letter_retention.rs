//! The queue setting `dead_letter_retention_ms`. It changes the dead-letter topic, and is not stored
//! with the queue, so the topic's `retention_ms` remains the only source of truth.

use crate::service::context::Context;
use crate::service::error::{ServiceError, ServiceResult};
use crate::service::groups::coordinator::coordinator_deadline;
use crate::service::queue::dead_letters::dead_letter_topic;
use crate::service::topics::Topic;
use crate::service::{Service, admin};
use pubsub_core::feature::Feature;
use pubsub_core::group::work::DeadLetters;
use pubsub_core::group::work::warnings::{self, Before};
use pubsub_core::ids::{GroupId, TopicName};
use pubsub_core::peer::{Change, TopicChange};
use pubsub_core::wire::admin::TopicPatch;
use pubsub_core::wire::error::ProblemCode;

/// An authorized change of a dead-letter topic's retention.
pub(super) struct RetentionChange {
    topic: TopicName,
    retention_ms: Option<u64>,
    warning: Option<String>,
}

impl RetentionChange {
    /// Authorizes the change, and creates the dead-letter topic if necessary. `chosen` is the
    /// dead-letter topic that the same request sets.
    pub(super) async fn prepare(
        service: &Service,
        cx: &Context,
        group: &GroupId,
        source: &Topic,
        chosen: Option<&DeadLetters>,
        retention_ms: u64,
    ) -> ServiceResult<Self> {
        let named = authorize(service, cx, group, source, chosen).await?;
        service
            .require_level(
                Feature::GroupRetention,
                "the setting dead_letter_retention_ms",
            )
            .await?;

        let destination = dead_letter_topic(service, source, named.as_ref()).await?;
        let retention_ms = (retention_ms > 0).then_some(retention_ms);
        let config = &destination.entry.config;
        if config.owner.is_some() && config.retention_ms != retention_ms {
            let detail = format!(
                "the dead-letter topic {} has an owner, such as a Topic resource, which would revert \
                 the change: set the retention there",
                destination.name
            );
            return Err(ServiceError::new(ProblemCode::Conflict, detail));
        }

        Ok(Self {
            warning: warnings::of_dead_letter_retention(&destination.name, config),
            topic: destination.name,
            retention_ms,
        })
    }

    /// Returns a warning if the change has no effect.
    pub(super) fn warning(&self) -> Option<String> {
        self.warning.clone()
    }

    /// Changes the topic. Call this last, so that a rejected request deletes no dead letters.
    pub(super) async fn apply(self, service: &Service, cx: &Context) -> ServiceResult<()> {
        let alter = alteration(self.retention_ms.unwrap_or_default());
        let change = Change::topic(self.topic, None, alter);

        // The queue's other settings have changed by now.
        let changed = admin::change(service, cx, change, coordinator_deadline()).await;
        changed.map(drop).map_err(ServiceError::perhaps_done)
    }
}

/// Checks that the caller may change a queue's dead-letter topic, and returns that topic unless it is
/// the default. `chosen` is the one that the same request sets.
pub(in crate::service) async fn authorize(
    service: &Service,
    cx: &Context,
    group: &GroupId,
    source: &Topic,
    chosen: Option<&DeadLetters>,
) -> ServiceResult<Option<TopicName>> {
    let named = match chosen {
        Some(DeadLetters::Named(name)) => Some(name.clone()),
        Some(DeadLetters::Usual) => None,
        None => configured_topic(service, group, source).await?,
    };
    // The topic can hold the dead letters of other groups, so using the queue is not enough.
    cx.may_manage_topic(&source.dead_letter_name(named.as_ref()))?;
    Ok(named)
}

/// Returns the change of the dead-letter topic for a value of the setting.
pub(in crate::service) fn alteration(retention_ms: u64) -> TopicChange {
    let retention_ms = (retention_ms > 0).then_some(retention_ms);
    TopicChange::Alter {
        settings: TopicPatch::default().with_retention_ms(Some(retention_ms)),
        take_ownership: false,
    }
}

/// Returns the queue's dead-letter topic, or `None` for the default.
async fn configured_topic(
    service: &Service,
    group: &GroupId,
    source: &Topic,
) -> ServiceResult<Option<TopicName>> {
    let description = service.find_group(group).await?;
    let queue = Before::of(description.as_ref(), source.id).queue;
    Ok(queue.and_then(|queue| queue.settings.dead_letter_topic.clone()))
}
