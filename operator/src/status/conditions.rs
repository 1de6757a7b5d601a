//! Computes the status, reason and message of each condition of a `Topic` object. If several
//! reasons apply to a condition, the reason that a user can best act on is reported.

use super::topic::{in_sync, worst};
use super::{Outcome, Seen, TYPES};
use crate::plan::{Objection, Observed, Obstacle};
use pubsub_core::wire::admin::{PartitionDescription, TopicDescription};

const TRUE: &str = "True";
const FALSE: &str = "False";
const UNKNOWN: &str = "Unknown";
const NO_CONTROLLER: &str = "NoController";
const NO_OPERATOR: &str = "NoOperator";

/// One condition's status, reason and message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Verdict {
    pub(super) status: &'static str,
    pub(super) reason: &'static str,
    pub(super) message: String,
}

fn verdict(status: &'static str, reason: &'static str, message: impl Into<String>) -> Verdict {
    Verdict {
        status,
        reason,
        message: message.into(),
    }
}

/// Computes the status, reason and message (the verdict) of each condition of a `Topic` object.
/// Returns the verdicts in the order of the condition types in [`TYPES`].
pub(super) fn judge(seen: &Seen<'_>) -> [Verdict; TYPES.len()] {
    let accepted = accepted(seen);
    let programmed = programmed(seen.outcome);
    let available = match described(seen) {
        Ok((topic, observed)) => available(topic, observed),
        Err(verdict) => verdict,
    };
    let replicated = match described(seen) {
        Ok((topic, _)) => replicated(topic),
        Err(verdict) => verdict,
    };

    let ready = ready(
        seen.outcome,
        [&accepted, &programmed, &available],
        seen.observed,
    );
    let stalled = stalled(seen.outcome);
    let reconciling = reconciling(seen.outcome, &ready, &stalled);

    [
        accepted,
        programmed,
        available,
        replicated,
        ready,
        reconciling,
        stalled,
    ]
}

pub(crate) fn objection(objection: Objection) -> &'static str {
    match objection {
        Objection::NameConflict => "NameConflict",
        Objection::ExistsUnmanaged => "ExistsUnmanaged",
        Objection::NotSupported => "NotSupported",
        Objection::NotATenant => crate::tenancy::NOT_A_TENANT,
    }
}

fn obstacle(obstacle: Obstacle) -> &'static str {
    match obstacle {
        Obstacle::InsufficientBrokers => "InsufficientBrokers",
        Obstacle::RejectedByBroker => "RejectedByBroker",
        Obstacle::QuotaExceeded => "QuotaExceeded",
        Obstacle::ReadOnly => "ReadOnly",
        Obstacle::RetentionSuspended => "RetentionSuspended",
        Obstacle::WouldLoseJobs => crate::brokers::preview::WOULD_LOSE_JOBS,
    }
}

fn accepted(seen: &Seen<'_>) -> Verdict {
    let owner = seen
        .observed
        .and_then(Observed::owner)
        .map(|owner| owner.uid);

    match seen.outcome {
        Outcome::Refused(why, message) => verdict(FALSE, objection(*why), message),
        // In the following three cases, `Accepted` is unknown, because the operator needs a current
        // response from the brokers to determine whether the cluster supports the spec.
        Outcome::Unreachable(message) => verdict(UNKNOWN, "BrokersUnreachable", message),
        Outcome::NoController(message) => verdict(UNKNOWN, NO_CONTROLLER, message),
        Outcome::Abandoned(message) => verdict(UNKNOWN, NO_OPERATOR, message),
        Outcome::Settled
        | Outcome::Pending(_)
        | Outcome::Paused(_)
        | Outcome::Waiting(..)
        | Outcome::Rejected(_)
        | Outcome::Deleting(_)
        | Outcome::NotEmpty(_) => {
            let owned = owner.is_some() && owner == seen.topic.metadata.uid;
            let message = if owned {
                "the topic belongs to this object"
            } else {
                "the spec is accepted; the brokers do not name this object as the topic's owner"
            };
            verdict(TRUE, "Accepted", message)
        }
    }
}

fn programmed(outcome: &Outcome) -> Verdict {
    match outcome {
        Outcome::Settled => verdict(TRUE, "Programmed", "the brokers' state matches the spec"),
        Outcome::Pending(message) => verdict(FALSE, "Pending", message),
        Outcome::Paused(message) => verdict(FALSE, "Paused", message),
        Outcome::Refused(why, message) => verdict(FALSE, objection(*why), message),
        Outcome::Waiting(why, message) => verdict(FALSE, obstacle(*why), message),
        Outcome::Rejected(message) => verdict(FALSE, "RejectedByBroker", message),
        Outcome::NoController(message) => verdict(UNKNOWN, NO_CONTROLLER, message),
        Outcome::Unreachable(message) => verdict(UNKNOWN, "BrokersUnreachable", message),
        Outcome::Abandoned(message) => verdict(UNKNOWN, NO_OPERATOR, message),
        Outcome::Deleting(message) => verdict(FALSE, "Deleting", message),
        Outcome::NotEmpty(message) => verdict(FALSE, "NotEmpty", message),
    }
}

/// Returns the topic if it exists and belongs to the `Topic` object being reconciled. Otherwise
/// returns the verdict for both the `Available` and the `Replicated` condition.
fn described<'a>(seen: &Seen<'a>) -> Result<(&'a TopicDescription, &'a Observed), Verdict> {
    let topic = seen.observed.and_then(|observed| observed.topic.as_ref());
    let lacks_controller = seen.observed.is_some_and(|observed| !observed.controller);

    match (seen.outcome, topic.zip(seen.observed)) {
        (Outcome::Unreachable(message), _) => Err(verdict(UNKNOWN, "BrokersUnreachable", message)),
        (Outcome::NoController(message), _) => Err(verdict(UNKNOWN, NO_CONTROLLER, message)),
        (Outcome::Abandoned(message), _) => Err(verdict(UNKNOWN, NO_OPERATOR, message)),
        (
            Outcome::Refused(
                why
                @ (Objection::NameConflict | Objection::ExistsUnmanaged | Objection::NotATenant),
                message,
            ),
            _,
        ) => Err(verdict(FALSE, objection(*why), message)),
        // Without a controller, the topic's health is unknown, because only the controller detects
        // which brokers are down.
        _ if lacks_controller => Err(verdict(
            UNKNOWN,
            NO_CONTROLLER,
            "the cluster has no controller right now",
        )),
        (_, Some(found)) => Ok(found),
        (_, None) => Err(verdict(FALSE, "NoLeader", "the topic does not exist")),
    }
}

fn numbers(ids: &[u32]) -> String {
    const SHOWN: usize = 8;
    let mut text = ids
        .iter()
        .take(SHOWN)
        .map(u32::to_string)
        .collect::<Vec<_>>()
        .join(", ");
    if ids.len() > SHOWN {
        text.push_str(&format!(" and {} more", ids.len() - SHOWN));
    }
    text
}

fn available(topic: &TopicDescription, observed: &Observed) -> Verdict {
    let partitions_where = |test: &dyn Fn(&PartitionDescription) -> bool| -> Vec<u32> {
        let matching = topic.partitions.iter().filter(|partition| test(partition));
        matching.map(|partition| partition.id).collect()
    };

    let leaderless = partitions_where(&|partition| partition.leader.is_none());
    if topic.partitions.is_empty() || !leaderless.is_empty() {
        let message = format!("no broker leads partition {}", numbers(&leaderless));
        return verdict(FALSE, "NoLeader", message);
    }

    let refusals = &observed.refusals;
    let name = |partition: &PartitionDescription| format!("{}/{}", topic.name, partition.id);
    let full = partitions_where(&|it| refusals.partitions_without_disk_space.contains(&name(it)));
    if !full.is_empty() {
        let message = format!(
            "broker {} has too little free disk space, so writes are refused by partition {}",
            numbers(&refusals.brokers_with_full_disk),
            numbers(&full)
        );
        return verdict(FALSE, "DiskFull", message);
    }

    // When a topic's `min_isr` is raised, each partition keeps its former value until it has enough
    // in-sync replicas for the new value.
    let min_isr = |partition: &PartitionDescription| match partition.former_min_isr {
        Some(former) => former.min(topic.config.min_isr),
        None => topic.config.min_isr,
    };
    let is_below_min_isr = |partition: &PartitionDescription| {
        let needed = usize::try_from(min_isr(partition)).unwrap_or(usize::MAX);
        in_sync(topic, partition).count() < needed
            || refusals.partitions_below_min_isr.contains(&name(partition))
    };
    let below = partitions_where(&is_below_min_isr);
    if below.is_empty() {
        let message = if observed.is_read_only {
            "every partition serves reads; the topic is a mirror or is frozen"
        } else {
            "every partition accepts writes and serves reads"
        };
        return verdict(TRUE, "Available", message);
    }

    let needed = topic
        .partitions
        .iter()
        .filter(|partition| is_below_min_isr(partition))
        .map(min_isr)
        .max();
    let message = format!(
        "fewer than {} replicas are in sync, so writes are refused by partition {}",
        needed.unwrap_or_default(),
        numbers(&below)
    );
    verdict(FALSE, "BelowMinISR", message)
}

fn replicated(topic: &TopicDescription) -> Verdict {
    let mut behind = Vec::new();
    for partition in &topic.partitions {
        let current: Vec<_> = in_sync(topic, partition).collect();
        let lagging = partition.replicas.iter().filter(|id| !current.contains(id));
        behind.extend(lagging.map(|id| id.0));
    }
    let down: std::collections::BTreeSet<u32> = behind
        .iter()
        .copied()
        .filter(|id| !topic.alive_brokers.iter().any(|alive| alive.0 == *id))
        .collect();

    let wanted = usize::try_from(topic.replication_factor).unwrap_or(usize::MAX);
    let lacks_replicas = topic
        .partitions
        .iter()
        .any(|partition| partition.replicas.len() < wanted);
    let is_moving = topic
        .partitions
        .iter()
        .any(|partition| !partition.adding.is_empty() || !partition.removing.is_empty());

    if !down.is_empty() {
        let down: Vec<u32> = down.into_iter().collect();
        verdict(
            FALSE,
            "ReplicaDown",
            format!("broker {} is not up", numbers(&down)),
        )
    } else if lacks_replicas && !is_moving {
        verdict(
            FALSE,
            "InsufficientBrokers",
            format!("not every partition has {wanted} replicas"),
        )
    } else if !behind.is_empty() || is_moving || lacks_replicas {
        verdict(FALSE, "CatchingUp", "replicas are catching up")
    } else {
        verdict(
            TRUE,
            "Replicated",
            "every replica holds every acknowledged record",
        )
    }
}

/// Derives the `Ready` condition from `conditions`. `Ready` copies the first condition that is
/// `False`, or else the first that is `Unknown`. While the object is being deleted, `Ready` is
/// `False` regardless of `conditions`.
fn ready(outcome: &Outcome, conditions: [&Verdict; 3], observed: Option<&Observed>) -> Verdict {
    match outcome {
        Outcome::Deleting(message) => return verdict(FALSE, "Deleting", message),
        Outcome::NotEmpty(message) => return verdict(FALSE, "NotEmpty", message),
        Outcome::Settled
        | Outcome::Pending(_)
        | Outcome::Paused(_)
        | Outcome::Refused(..)
        | Outcome::Waiting(..)
        | Outcome::Rejected(_)
        | Outcome::NoController(_)
        | Outcome::Unreachable(_)
        | Outcome::Abandoned(_) => {}
    }

    let first = |status: &str| {
        conditions
            .into_iter()
            .find(|verdict| verdict.status == status)
    };
    if let Some(failing) = first(FALSE).or_else(|| first(UNKNOWN)) {
        return failing.clone();
    }

    let topic = observed.and_then(|observed| observed.topic.as_ref());
    let (isr, replicas) = topic.and_then(worst).unwrap_or_default();
    let partitions = topic.map_or(0, |topic| topic.partition_count);
    verdict(
        TRUE,
        "Ready",
        format!("{partitions} partitions, at least {isr}/{replicas} replicas in sync"),
    )
}

fn stalled(outcome: &Outcome) -> Verdict {
    match outcome {
        Outcome::Refused(why, message) => verdict(TRUE, objection(*why), message),
        Outcome::Waiting(Obstacle::RejectedByBroker, message) | Outcome::Rejected(message) => {
            verdict(TRUE, "RejectedByBroker", message)
        }
        Outcome::Waiting(
            why
            @ (Obstacle::QuotaExceeded | Obstacle::RetentionSuspended | Obstacle::WouldLoseJobs),
            message,
        ) => verdict(TRUE, obstacle(*why), message),
        Outcome::NotEmpty(message) => verdict(TRUE, "NotEmpty", message),
        Outcome::Abandoned(message) => verdict(FALSE, NO_OPERATOR, message),
        Outcome::Settled
        | Outcome::Pending(_)
        | Outcome::Paused(_)
        | Outcome::Waiting(Obstacle::InsufficientBrokers | Obstacle::ReadOnly, _)
        | Outcome::NoController(_)
        | Outcome::Unreachable(_)
        | Outcome::Deleting(_) => verdict(FALSE, "Progressing", "no action is needed"),
    }
}

fn reconciling(outcome: &Outcome, ready: &Verdict, stalled: &Verdict) -> Verdict {
    if stalled.status == TRUE {
        return verdict(
            FALSE,
            "Stalled",
            "waiting for a change to the spec or the topic",
        );
    }
    if let Outcome::Paused(_) = outcome {
        return verdict(FALSE, "Paused", "the object is paused");
    }
    if let Outcome::Abandoned(message) = outcome {
        return verdict(FALSE, NO_OPERATOR, message);
    }
    if ready.status == TRUE {
        return verdict(FALSE, "Settled", "the topic matches the spec");
    }
    verdict(TRUE, ready.reason, ready.message.clone())
}
