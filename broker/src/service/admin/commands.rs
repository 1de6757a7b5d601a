//! Converts a requested change into a command for the controller.

use super::empty::empty;
use crate::clock::trusted_ms;
use crate::service::Service;
use crate::service::access::tenants::tenant_not_found;
use crate::service::error::{ServiceError, ServiceResult, refusal, topic_not_found};
use pubsub_core::control::image::{Image, PartitionEntry};
use pubsub_core::control::rebalance::Rebalance;
use pubsub_core::control::{self, Command, Extras, Refusal};
use pubsub_core::ids::{BrokerId, TopicName, TopicPartition};
use pubsub_core::peer::{Change, TopicChange};
use pubsub_core::wire::error::ProblemCode;

/// Returns the replication factor that a new topic gets if the request does not specify one.
pub(crate) fn default_replication_factor(service: &Service) -> u32 {
    service
        .broker
        .image()
        .map_or(1, |image| control::default_replication_factor(&image))
}

/// Builds the controller command that carries out `change`. `image` is the controller's current
/// cluster metadata.
pub(super) async fn command(
    service: &Service,
    image: &Image,
    change: &Change,
) -> ServiceResult<Command> {
    let command = match change.clone() {
        Change::Topic {
            name,
            owner_uid,
            change,
            extras,
        } => topic_command(service, image, name, owner_uid, *change, extras).await?,
        Change::SetTenant(name, tenant) => Command::SetTenant {
            name,
            tenant: Some(tenant),
        },
        Change::DeleteTenant(name) if !image.tenants.contains_key(&name) => {
            return Err(tenant_not_found(&name));
        }
        Change::DeleteTenant(name) => Command::SetTenant { name, tenant: None },
        Change::ForgetBroker(broker) => Command::ForgetBroker { broker },
        Change::StartRebalance => Command::Rebalance {
            request: Rebalance::Start,
        },
        Change::CancelRebalance => Command::Rebalance {
            request: Rebalance::Cancel,
        },
        Change::Drain(broker) => Command::Drain { broker },
        Change::CancelDrain(broker) => Command::CancelDrain { broker },
        Change::SetGrant(name, grant) => Command::SetGrant {
            name,
            grant: Some(grant),
        },
        Change::DeleteGrant(name) if image.grants.contains_key(&name) => {
            Command::SetGrant { name, grant: None }
        }
        Change::DeleteGrant(name) => {
            return Err(ServiceError::new(
                ProblemCode::GrantNotFound,
                format!("there is no grant {name:?}"),
            ));
        }
        Change::Mirror {
            change,
            new_id,
            now_ms,
            inherited,
        } => Command::Mirror {
            change,
            new_id,
            now_ms,
            inherited,
        },
        Change::NoteRedrives(topic) => Command::NoteRedrives { topic },
        Change::RecordBackup(at_ms) => Command::RecordBackup { at_ms },
        Change::SetAccountKeys(keys) => Command::SetAccountKeys { keys },
    };
    Ok(command)
}

async fn topic_command(
    service: &Service,
    image: &Image,
    name: TopicName,
    owner_uid: Option<String>,
    change: TopicChange,
    extras: Extras,
) -> ServiceResult<Command> {
    let owned_topic = name.clone();
    let with_extras = |wanted| {
        if extras.is_empty() {
            wanted
        } else {
            Command::WithExtras {
                extras,
                wanted: Box::new(wanted),
            }
        }
    };

    // If the request names the topic's owner, the command must check that owner. `AlterTopic` and
    // `DeleteTopic` do so themselves, so their arms return early. All other commands are wrapped in
    // `Command::ForOwner` below.
    let wanted = match change {
        TopicChange::Create {
            request,
            id,
            take_ownership,
        } => Command::CreateTopic {
            name,
            id,
            settings: request.settings(),
            leader: request.owner_id,
            take_ownership,
        },
        TopicChange::Alter {
            settings,
            take_ownership,
        } => {
            return Ok(with_extras(Command::AlterTopic {
                name,
                change: settings,
                owner_uid,
                take_ownership,
                now_ms: trusted_ms(),
            }));
        }
        TopicChange::Delete { if_empty } => {
            let empty = if if_empty {
                Some(empty(service, image, &name).await?)
            } else {
                None
            };
            return Ok(with_extras(Command::DeleteTopic {
                name,
                owner_uid,
                empty,
            }));
        }
        TopicChange::AddReplica(broker) => {
            check_addition(image, &name, broker)?;
            Command::AddReplica { name, broker }
        }
        TopicChange::RemoveReplica(broker) => {
            check_removal(image, &name, broker)?;
            Command::RemoveReplica { name, broker }
        }
        TopicChange::Reassign(moves) => Command::Reassign { name, moves },
        TopicChange::Unpin => Command::Unpin { name },
        TopicChange::CancelMoves => Command::CancelMoves { name },
        TopicChange::Elect {
            partition,
            broker,
            unclean,
        } => Command::Elect {
            name,
            partition,
            broker,
            unclean,
        },
    };

    let wanted = with_extras(wanted);
    Ok(match owner_uid {
        Some(owner_uid) => Command::ForOwner {
            name: owned_topic,
            owner_uid,
            wanted: Box::new(wanted),
        },
        None => wanted,
    })
}

fn check_addition(image: &Image, name: &TopicName, broker: BrokerId) -> ServiceResult<()> {
    let (_, entry) = image
        .topic_by_name(name)
        .ok_or_else(|| topic_not_found(name.as_str()))?;
    if !image.brokers.contains_key(&broker) {
        return Err(refusal(&Refusal::BrokerNotFound { broker }));
    }

    let is_on_all = entry
        .partitions
        .iter()
        .all(|partition| holds(partition, broker));
    if !is_on_all {
        return Ok(());
    }

    // In the error messages of this API, "the owner" of a topic means the broker that leads
    // partition 0.
    let first = entry.partitions.first();
    let role = if first.is_some_and(|first| first.leader == Some(broker)) {
        "the owner"
    } else {
        "a replica"
    };
    Err(ServiceError::new(
        ProblemCode::InvalidReplicas,
        format!("Broker {broker} is already {role} of topic {name}"),
    ))
}

fn check_removal(image: &Image, name: &TopicName, broker: BrokerId) -> ServiceResult<()> {
    let (id, entry) = image
        .topic_by_name(name)
        .ok_or_else(|| topic_not_found(name.as_str()))?;

    let first = image.partition(TopicPartition {
        topic: id,
        partition: 0,
    });
    let refused = |text: String| Err(ServiceError::new(ProblemCode::InvalidReplicas, text));

    if first.is_some_and(|first| first.leader == Some(broker)) {
        return refused(
            "Cannot remove the owner. Reassign ownership first. Here, the owner means the broker that \
             leads partition 0. Elect another leader for partition 0, then remove the replica."
                .to_owned(),
        );
    }

    let is_on_any = entry
        .partitions
        .iter()
        .any(|partition| holds(partition, broker));
    if !is_on_any {
        return refused(format!("Broker {broker} is not a replica of topic {name}"));
    }
    Ok(())
}

fn holds(partition: &PartitionEntry, broker: BrokerId) -> bool {
    partition.replicas.contains(&broker) && !partition.removing.contains(&broker)
}

/// Returns whether a command is idempotent, so that it can be proposed again after an unknown
/// outcome.
pub(super) fn repeatable(command: &Command) -> bool {
    match command {
        Command::ForOwner { wanted, .. } | Command::WithExtras { wanted, .. } => repeatable(wanted),
        Command::CreateTopic { .. } | Command::AlterTopic { .. } | Command::Reassign { .. } => true,
        Command::RecordBackup { .. } | Command::Mirror { .. } => true,
        Command::SetTenant { .. } | Command::NoteRedrives { .. } => true,
        Command::ForgetBroker { .. } | Command::Rebalance { .. } | Command::Unpin { .. } => true,
        Command::Drain { .. } | Command::CancelDrain { .. } => true,
        Command::SetGrant { .. } | Command::SetAccountKeys { .. } => true,
        Command::DeleteTopic { .. }
        | Command::AddReplica { .. }
        | Command::RemoveReplica { .. }
        | Command::CancelMoves { .. }
        | Command::Elect { .. } => false,
    }
}
