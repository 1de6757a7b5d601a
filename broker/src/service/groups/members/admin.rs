//! The group operations of Kafka's admin tools: listing and describing groups, and deleting their
//! offsets.

use super::{Refused, forbidden_as};
use crate::cluster::groups::coordinator;
use crate::cluster::groups::members::ask;
use crate::service::Service;
use crate::service::context::Context;
use crate::service::error::{ServiceResult, group as group_error};
use crate::service::groups::members::send_operation;
use pubsub_core::control::image::Image;
use pubsub_core::group::kafka::Summary;
use pubsub_core::group::{GroupDescription, GroupError, Listed, requests};
use pubsub_core::ids::GroupId;
use pubsub_core::limits::GROUP_PARTITIONS;
use std::collections::BTreeMap;
use std::sync::Arc;

/// Fails while a partition of `__groups` has no leader. Without this check, a listing would
/// omit everything stored in that partition, as if it had been deleted.
pub(in crate::service) fn require_coordinators(service: &Service) -> Result<(), GroupError> {
    let image = service.broker.image().ok_or(GroupError::Unavailable)?;
    (0..GROUP_PARTITIONS)
        .try_for_each(|at| coordinator(&image, at).map(drop))
        .ok_or(GroupError::Unavailable)
}

/// Lists the groups that the caller may describe. If `all` is set, lists the groups of the
/// whole cluster. Otherwise lists only the groups that this broker coordinates.
pub(crate) async fn summaries(
    service: &Service,
    cx: &Context,
    all: bool,
) -> Result<Vec<(GroupId, Option<Summary>)>, Refused> {
    require_coordinators(service)?;
    let Listed { groups, active } = match all {
        true => ask(&service.broker, requests::list()).await?,
        false => service.groups.ask_locally(requests::list()).await?,
    };
    let mut active: BTreeMap<_, _> = active.into_iter().collect();
    let groups = groups
        .into_iter()
        .filter(|group| cx.lists_group(group.as_str()));
    Ok(groups
        .map(|group| (group.clone(), active.remove(&group)))
        .collect())
}

/// Returns a group's description, or `None` if the group does not exist. Topics that the caller
/// may not see are omitted. Also returns the cluster metadata, in which the caller can look up
/// the topic ids of the description.
pub(crate) async fn group_state(
    service: &Service,
    cx: &Context,
    group: &str,
    details: bool,
) -> Result<(Option<GroupDescription>, Arc<Image>), Refused> {
    cx.may_describe_group(group)
        .map_err(forbidden_as(Refused::Forbidden))?;
    let group = GroupId::try_from(group).map_err(|_| Refused::InvalidGroup)?;
    let described = ask(&service.broker, requests::describe(group, details)).await;
    let image = service.broker.image().ok_or(GroupError::Unavailable)?;
    match described {
        Ok(mut described) => {
            cx.hide_unseen(&mut described, &image);
            Ok((Some(described), image))
        }
        Err(GroupError::NotFound) => Ok((None, image)),
        Err(error) => Err(error.into()),
    }
}

/// Deletes committed offsets, and returns one result for each partition. The caller needs the
/// same permissions as for resetting the group's offsets.
pub(crate) async fn delete_offsets(
    service: &Service,
    cx: &Context,
    group: &str,
    partitions: &[(&str, u32)],
) -> Result<Vec<Result<(), Refused>>, Refused> {
    const ACTION: &str = "group.delete_offsets";
    let may_manage = cx.audit_if_forbidden(ACTION, group, cx.may_manage_group(group));
    may_manage.map_err(forbidden_as(Refused::Forbidden))?;
    let id = GroupId::try_from(group).map_err(|_| Refused::InvalidGroup)?;
    let place = |(name, partition): &(&str, u32)| -> ServiceResult<_> {
        cx.principal.may_reset(name)?;
        service.topic_to_describe(cx, name)?.partition(*partition)
    };
    let places: Vec<_> = partitions.iter().map(place).collect();
    let request = requests::delete_offsets(
        id,
        places
            .iter()
            .flatten()
            .map(|at| (at.topic, at.partition))
            .collect(),
    );
    let outcome = send_operation(service, request).await;
    cx.audit(
        ACTION,
        group,
        outcome.as_ref().err().map(group_error).as_ref(),
    );
    let in_use = outcome?;
    let results = places.into_iter().map(|place| match place {
        Ok(at) if in_use.contains(&at.topic) => Err(Refused::Subscribed),
        place => place.map(drop).map_err(Refused::Topic),
    });
    Ok(results.collect())
}
