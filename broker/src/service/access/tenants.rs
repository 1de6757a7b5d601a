//! Describing tenants, and restricting what members may do to their tenant's topics.

use crate::service::Service;
use crate::service::context::Context;
use crate::service::error::{ServiceError, ServiceResult, refusal};
use pubsub_core::access::{Action, What, quoted};
use pubsub_core::control::check_replication_factor;
use pubsub_core::control::image::PartitionEntry;
use pubsub_core::ids::BrokerId;
use pubsub_core::peer::{Change, TopicChange};
use pubsub_core::wire::error::ProblemCode;
use pubsub_core::wire::tenants::{Members, Tenant, TenantDescription};

/// Returns the tenants of which the caller is a member, or all tenants if the caller may
/// monitor the cluster.
///
/// # Errors
/// Fails with 401 if the caller is not authenticated, and with 503 if this broker has not
/// joined a cluster yet.
pub(crate) async fn tenants(
    service: &Service,
    cx: &Context,
) -> ServiceResult<Vec<TenantDescription>> {
    cx.is_authenticated()?;
    let image = service.confirmed_image().await?;
    let monitors = cx.principal.monitors();
    let listed = image
        .tenants
        .iter()
        .filter(|(name, _)| monitors || cx.principal.is_member(name));
    Ok(listed
        .map(|(name, tenant)| describe_tenant(service, cx, name, tenant))
        .collect())
}

/// Returns one tenant. The caller must be a member or have the permission to monitor.
///
/// # Errors
/// Fails with 401 if the caller is not authenticated. Fails with 403 if the caller lacks
/// permission, whether or not the tenant exists. Otherwise fails with 404 if the tenant does
/// not exist, or with 503 if this broker has not joined a cluster yet.
pub(crate) async fn tenant(
    service: &Service,
    cx: &Context,
    name: &str,
) -> ServiceResult<TenantDescription> {
    if cx.principal.is_member(name) {
        cx.is_authenticated()
    } else {
        cx.may_monitor()
    }?;
    let image = service.confirmed_image().await?;
    let tenant = image
        .tenants
        .get(name)
        .ok_or_else(|| tenant_not_found(name))?;
    Ok(describe_tenant(service, cx, name, tenant))
}

fn describe_tenant(
    service: &Service,
    cx: &Context,
    name: &str,
    tenant: &Tenant,
) -> TenantDescription {
    let mut tenant = tenant.clone();
    // Only administrators may see a tenant's members, just as only they may see grants.
    if !cx.principal.holds(Action::Manage, What::Cluster) {
        tenant.members = Members::default();
    }
    TenantDescription::new(name.to_owned(), tenant, service.quotas.tenant_usage(name))
}

/// Rejects a change that chooses the brokers for a tenant's topic, unless the caller has
/// permission to manage all topics. Otherwise a tenant could overload one broker, move replicas
/// endlessly, or prevent a broker from being drained.
pub(in crate::service) fn may_place(
    service: &Service,
    cx: &Context,
    change: &Change,
) -> ServiceResult<()> {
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
        service
            .broker
            .image()
            .is_some_and(|image| image.tenant_of(name.as_str()).is_some())
    };
    if !chooses_brokers || !has_tenant() || cx.principal.holds(Action::Manage, What::AllTopics) {
        return Ok(());
    }
    let detail = format!(
        "topic {name} belongs to a tenant, so choosing its brokers needs `manage` on all topics: let the \
         cluster place it, or ask an administrator"
    );
    Err(ServiceError::new(ProblemCode::Forbidden, detail))
}

/// Rejects a move that gives a partition more or fewer replicas than its tenant allows.
/// Administrators are exempt, because they may need such a move to repair the cluster.
pub(in crate::service) fn check_replica_counts(
    service: &Service,
    cx: &Context,
    change: &Change,
) -> ServiceResult<()> {
    let (Change::Topic { name, change, .. }, Some(image)) = (change, service.broker.image()) else {
        return Ok(());
    };
    let Some((_, topic)) = image.topic_by_name(name) else {
        return Ok(());
    };
    if cx.principal.is_administrator() {
        return Ok(());
    }

    for (partition, entry) in (0..).zip(&topic.partitions) {
        if let Some(count) = changed_replica_count(change, partition, entry) {
            let count = u32::try_from(count).unwrap_or(u32::MAX);
            check_replication_factor(&image, name.as_str(), count)
                .map_err(|refused| refusal(&refused))?;
        }
    }
    Ok(())
}

/// Returns how many replicas a partition has after a move, or `None` if `change` does not alter
/// their number by a move.
fn changed_replica_count(
    change: &TopicChange,
    partition: u32,
    entry: &PartitionEntry,
) -> Option<usize> {
    let stays = |id: &BrokerId| entry.replicas.contains(id) && !entry.removing.contains(id);
    let before = entry.replicas.iter().filter(|id| stays(id)).count();
    let after = match change {
        TopicChange::AddReplica(id) => before + usize::from(!stays(id)),
        TopicChange::RemoveReplica(id) => before - usize::from(stays(id)),
        TopicChange::Reassign(moves) => {
            let (_, wanted) = moves.iter().find(|(moved, _)| *moved == partition)?;
            wanted.len()
        }
        TopicChange::Create { .. }
        | TopicChange::Alter { .. }
        | TopicChange::Delete { .. }
        | TopicChange::Elect { .. }
        | TopicChange::CancelMoves
        | TopicChange::Unpin => before,
    };
    (after != before).then_some(after)
}

pub(in crate::service) fn tenant_not_found(name: &str) -> ServiceError {
    ServiceError::new(
        ProblemCode::TenantNotFound,
        format!("there is no tenant {:?}", quoted(name)),
    )
}
