//! Scopes a caller's producer ids, consumer ids and delayed publish ids to the caller's tenant. See
//! [`pubsub_core::tenancy`].

use crate::service::context::Context;
use crate::service::error::{ServiceError, ServiceResult};
use pubsub_core::access::{Action, What};
use pubsub_core::backup::Progress;
use pubsub_core::group::Reader;
use pubsub_core::ids::ConsumerId;
use pubsub_core::record::Batch;
use pubsub_core::tenancy::{
    RESERVED_CONSUMERS, is_publish_of, scoped_batch, scoped_consumer, tagged_publish,
    tenant_of_reader,
};
use pubsub_core::wire::error::ProblemCode;
use uuid::Uuid;

impl Context {
    /// Returns the batch with its producer id scoped to the caller's tenant, so that no other
    /// tenant can use the same id. The batch is unchanged if it has no producer id or the caller
    /// has no tenant.
    pub(in crate::service) fn own_batch(&self, batch: Batch) -> Batch {
        match batch.producer().and_then(|_| self.principal.tenant()) {
            Some(tenant) => scoped_batch(&tenant, batch),
            None => batch,
        }
    }

    /// Tags the id of a delayed publish with the caller's tenant. Other tenants may see the tagged
    /// id in listings, but the tag prevents them from cancelling the publish.
    pub(crate) fn own_publish(&self, id: Uuid) -> Uuid {
        self.principal
            .tenant()
            .map_or(id, |tenant| tagged_publish(&tenant, id))
    }

    /// Checks that the caller may cancel the delayed publish `id`. A member of a tenant may cancel
    /// only that tenant's publishes, unless the member has the `manage` permission on the topic.
    pub(in crate::service) fn may_cancel(&self, topic: &str, id: Uuid) -> ServiceResult<()> {
        if self
            .principal
            .tenant()
            .is_none_or(|tenant| is_publish_of(&tenant, id))
            || self.principal.holds(Action::Manage, What::Topic(topic))
        {
            return Ok(());
        }
        let detail = format!(
            "this id is not from a delayed publish of the caller's tenant: cancelling it needs `manage` on topic {topic}"
        );
        Err(ServiceError::new(ProblemCode::Forbidden, detail))
    }

    /// Returns the consumer id under which a reader's offsets are stored for the caller's tenant.
    /// Returns `None` for a group, or if the caller has no tenant.
    pub(in crate::service) fn own_consumer(
        &self,
        reader: &Reader,
    ) -> ServiceResult<Option<ConsumerId>> {
        if tenant_of_reader(reader).is_some() {
            let detail = format!(
                "consumer ids that start with {RESERVED_CONSUMERS} are reserved: choose another one"
            );
            return Err(ServiceError::field("value_error", &["consumer_id"], detail));
        }
        let consumer = match reader {
            Reader::Group(_) => return Ok(None),
            Reader::Consumer(consumer) => Some(consumer),
            Reader::Anonymous => None,
        };
        Ok(self
            .principal
            .tenant()
            .map(|tenant| scoped_consumer(&tenant, consumer)))
    }

    /// Returns whether the caller may export the committed offsets in `progress`. A tenant's
    /// offsets are exported only to its members, and to callers that may read or monitor all
    /// topics.
    pub(in crate::service) fn lists_progress(&self, progress: &Progress) -> bool {
        tenant_of_reader(&progress.reader())
            .is_none_or(|tenant| self.principal.is_member(tenant) || self.principal.monitors())
    }

    /// Prepares committed offsets that the caller imports from a backup. A caller that manages all
    /// topics imports them unchanged. A tenant's member can import offsets only for that tenant, so
    /// a consumer id is scoped to the tenant.
    ///
    /// # Errors
    /// 403 for the offsets of another tenant, unless the caller manages all topics.
    pub(in crate::service) fn own_progress(
        &self,
        mut progress: Progress,
    ) -> ServiceResult<Progress> {
        let reader = progress.reader();
        if self.principal.holds(Action::Manage, What::AllTopics) {
            return Ok(progress);
        }
        match tenant_of_reader(&reader) {
            Some(tenant) if self.principal.is_member(tenant) => {}
            Some(_) => {
                let detail =
                    "importing the consumer offsets of another tenant needs `manage` on all topics";
                return Err(ServiceError::new(ProblemCode::Forbidden, detail));
            }
            None => progress.consumer_id = self.own_consumer(&reader)?.or(progress.consumer_id),
        }
        Ok(progress)
    }
}
