//! Describing tenants, and restricting what members may do to their tenant's topics.

use crate::service::Service;
use crate::service::context::Context;
use crate::service::error::{ServiceError, ServiceResult};
use pubsub_core::access::{Action, What, quoted};
use pubsub_core::peer::{Change, TopicChange};
use pubsub_core::wire::error::ProblemCode;
use pubsub_core::wire::tenants::{Members, Tenant, TenantDescription};

impl Service {
    /// Returns the tenants of which the caller is a member, or all tenants if the caller may
    /// monitor the cluster.
    ///
    /// # Errors
    /// Fails with 401 if the caller is not authenticated, and with 503 if this broker has not
    /// joined a cluster yet.
    pub(crate) async fn tenants(&self, cx: &Context) -> ServiceResult<Vec<TenantDescription>> {
        cx.is_authenticated()?;
        let image = self.image().await?;
        let monitors = cx.principal.monitors();
        let listed = image
            .tenants
            .iter()
            .filter(|(name, _)| monitors || cx.principal.is_member(name));
        Ok(listed
            .map(|(name, tenant)| self.describe_tenant(cx, name, tenant))
            .collect())
    }

    /// Returns one tenant. The caller must be a member or have the permission to monitor.
    ///
    /// # Errors
    /// Fails with 401 if the caller is not authenticated. Fails with 403 if the caller lacks
    /// permission, whether or not the tenant exists. Otherwise fails with 404 if the tenant does
    /// not exist, or with 503 if this broker has not joined a cluster yet.
    pub(crate) async fn tenant(
        &self,
        cx: &Context,
        name: &str,
    ) -> ServiceResult<TenantDescription> {
        if cx.principal.is_member(name) {
            cx.is_authenticated()
        } else {
            cx.may_monitor()
        }?;
        let image = self.image().await?;
        let tenant = image
            .tenants
            .get(name)
            .ok_or_else(|| tenant_not_found(name))?;
        Ok(self.describe_tenant(cx, name, tenant))
    }

    fn describe_tenant(&self, cx: &Context, name: &str, tenant: &Tenant) -> TenantDescription {
        let mut tenant = tenant.clone();
        // Only administrators may see a tenant's members, just as only they may see grants.
        if !cx.principal.holds(Action::Manage, What::Cluster) {
            tenant.members = Members::default();
        }
        TenantDescription::new(name.to_owned(), tenant, self.tenant_usage(name))
    }

    /// Rejects a change that chooses the brokers for a tenant's topic, unless the caller has
    /// permission to manage all topics. Otherwise a tenant could overload one broker, move replicas
    /// endlessly, or prevent a broker from being drained.
    pub(super) fn may_place(&self, cx: &Context, change: &Change) -> ServiceResult<()> {
        let Change::Topic {
            name,
            change,
            extras,
            ..
        } = change
        else {
            return Ok(());
        };
        let chooses_brokers = match &**change {
            TopicChange::Create { request, .. } => {
                request.owner_id.is_some() || !extras.replicas.is_empty()
            }
            TopicChange::Alter { .. } => !extras.replicas.is_empty(),
            TopicChange::Elect { broker, .. } => broker.is_some(),
            TopicChange::Delete { .. } => false,
            TopicChange::AddReplica(_)
            | TopicChange::RemoveReplica(_)
            | TopicChange::Reassign(_)
            | TopicChange::CancelMoves
            | TopicChange::Unpin => true,
        };
        let has_tenant = || {
            self.broker
                .image()
                .is_some_and(|image| image.tenant_of(name.as_str()).is_some())
        };
        if !chooses_brokers || !has_tenant() || cx.principal.holds(Action::Manage, What::AllTopics)
        {
            return Ok(());
        }
        let detail = format!(
            "topic {name} belongs to a tenant, so choosing its brokers needs `manage` on all topics: let the \
             cluster place it, or ask an administrator"
        );
        Err(ServiceError::new(ProblemCode::Forbidden, detail))
    }
}

pub(super) fn tenant_not_found(name: &str) -> ServiceError {
    ServiceError::new(
        ProblemCode::TenantNotFound,
        format!("there is no tenant {:?}", quoted(name)),
    )
}
