//! Plans the changes that make the brokers match an object's spec. The plan is a pure function of
//! the spec and the brokers' state.
//!
//! A topic is changed only for the object that owns it. The brokers store the owner and the last
//! applied generation of its spec atomically with the topic's settings. If that generation is
//! current but a setting differs from the spec, the topic was changed outside the operator. Such a
//! difference is called drift, and is corrected.

pub mod desired;
pub mod namespaces;

use crate::crd::{AdoptionPolicy, Encryption, TopicSpec};
use crate::owner::{Assignment, Owner};
use desired::{Desired, Difference};
use pubsub_core::ids::GroupId;
use pubsub_core::wire::admin::{
    BrokerDescription, BrokerStanding, TopicCreation, TopicDescription, TopicPatch,
};
use serde::Deserialize;
use std::collections::BTreeSet;
use std::sync::Arc;

/// What the cluster's health says about refused records. Partitions are named `TOPIC/PARTITION`.
#[derive(Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct Refusals {
    /// Unlike a topic's description, this does not count replicas whose disk has stalled.
    pub partitions_below_min_isr: BTreeSet<String>,
    pub partitions_without_disk_space: BTreeSet<String>,
    pub brokers_with_full_disk: Vec<u32>,
}

/// A snapshot of the state that the brokers report.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Observed {
    /// The topic, if there is one of that name.
    pub topic: Option<TopicDescription>,
    /// Whether the topic is a mirror, or is frozen for a promotion.
    pub is_read_only: bool,
    /// Whether the topic was promoted from Kafka or by force. Such a promotion removes the
    /// retention limits that would delete unread records.
    pub may_exceed_retention: bool,
    /// The partitions of all topics that accept no records.
    pub refusals: Arc<Refusals>,
    /// The registered brokers.
    pub brokers: Vec<BrokerDescription>,
    /// Whether the responding broker knows of a controller. If it does not, it only reports its
    /// last known state, and all other brokers may have gone down since then.
    pub controller: bool,
    /// The cluster's id, if the brokers report it.
    pub cluster_id: Option<String>,
}

impl Observed {
    /// Returns how many brokers can accept a replica.
    ///
    /// For a new topic, a broker that is down counts too, because it receives its replicas when it
    /// comes back. When replicas are added to an existing topic, such a broker does not count,
    /// because the change would stall until the broker comes back.
    fn brokers_available(&self, is_new: bool) -> u32 {
        let accepts = |broker: &&BrokerDescription| match broker.state {
            BrokerStanding::Active => true,
            BrokerStanding::Fenced => is_new && !broker.draining,
            BrokerStanding::Draining | BrokerStanding::Drained => false,
        };
        u32::try_from(self.brokers.iter().filter(accepts).count()).unwrap_or(u32::MAX)
    }

    /// Returns the topic's owner as stored on the brokers.
    pub fn owner(&self) -> Option<Owner> {
        let stored = self.topic.as_ref()?.config.owner.as_ref()?;
        Owner::read(stored)
    }
}

/// The facts that decide whether a `Topic` object may own the topic that it declares, such as rival
/// objects that declare the same topic.
#[derive(Clone, Debug)]
pub struct Claim {
    /// The object that is being reconciled.
    pub me: Owner,
    /// The oldest other object in the same namespace that declares a topic of this name.
    pub rival: Option<Owner>,
    /// The oldest object in another watched namespace that declares a topic of this name. If it is
    /// older than `me` and the topic does not exist yet, `me` may not create the topic.
    pub foreign_rival: Option<Owner>,
    /// Whether the topic's stored owner is known to have been deleted. This can be known only for
    /// objects in watched namespaces.
    pub owner_is_gone: bool,
    /// The topic's [companion](namespaces::companion), if it exists. A topic and its dead-letter
    /// topic are each other's companion. The field is needed only to check whether the object may
    /// create or adopt the topic.
    pub companion: Option<TopicDescription>,
    /// Whether the object's namespace may adopt topics that belong to no namespace.
    pub may_adopt_unmanaged: bool,
    /// Whether the object's namespace is a tenant and the topic's name starts with that tenant's
    /// prefix.
    pub has_own_prefix: bool,
    /// The prefix of the namespace's tenant, or an empty string if the namespace is not a tenant.
    pub prefix: String,
    /// A group in `retention.groups` that belongs to another tenant.
    pub foreign_group: Option<String>,
    /// The groups that `retention.groups` means, if the topic exists. Some may be older than
    /// `prefix`.
    pub retention_groups: Option<BTreeSet<GroupId>>,
}

/// Why the operator refuses a `Topic` object. This becomes the reason of the object's `Accepted`
/// condition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Objection {
    /// Another object owns the topic or has priority over this one.
    NameConflict,
    /// The topic exists without an owner, and this object may not adopt it. Either the object's
    /// `adoptionPolicy` forbids that, or its namespace lacks the permission.
    ExistsUnmanaged,
    /// This cluster does not support the spec.
    NotSupported,
    /// The operator does not serve the object's namespace.
    NotATenant,
}

/// Why a topic cannot be created or changed at the moment. This becomes the reason of the object's
/// `Programmed` condition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Obstacle {
    /// The spec asks for more replicas than there are available brokers.
    InsufficientBrokers,
    /// The spec declares fewer partitions than the topic has. Partitions cannot be removed, because
    /// that would discard their records.
    RejectedByBroker,
    /// The change would exceed a quota of the tenant.
    QuotaExceeded,
    /// The topic is a mirror or is frozen, so it must keep the settings that both clusters share.
    ReadOnly,
    /// A promotion may have removed a retention limit, to keep unread records.
    RetentionSuspended,
    /// The change would delete unfinished jobs, and the spec does not allow that.
    WouldLoseJobs,
}

/// Why a topic is changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Why {
    /// The spec has changed since it was last applied.
    Updated,
    /// The topic was changed outside the operator.
    Drifted,
    /// The topic had no owner, or its owner no longer exists.
    Adopted,
    /// The topic was owned by a younger object, and this older object takes it over.
    TakenOver,
}

/// A change to an existing topic.
#[derive(Clone, Debug, PartialEq)]
pub struct Change {
    /// The request that changes the topic on the brokers. It also contains the owner to store with
    /// the topic.
    pub request: TopicPatch,
    /// Whether the brokers should replace the stored owner.
    pub take_ownership: bool,
    pub why: Why,
    /// The settings that differ from the spec.
    pub differences: Vec<Difference>,
}

/// The action that the operator should take for one `Topic` object.
#[derive(Clone, Debug, PartialEq)]
pub enum Plan {
    /// The topic already matches the spec.
    Nothing,
    /// Create the topic.
    Create(Box<TopicCreation>),
    /// Change the topic.
    Alter(Box<Change>),
    /// Change nothing, because the topic does not belong to this object or can never match the
    /// spec.
    Refuse {
        objection: Objection,
        /// A human-readable explanation.
        message: String,
    },
    /// Change nothing for now.
    Wait {
        obstacle: Obstacle,
        /// A human-readable explanation.
        message: String,
    },
}

fn refuse(objection: Objection, message: impl Into<String>) -> Plan {
    Plan::Refuse {
        objection,
        message: message.into(),
    }
}

/// Decides what to do for an object.
pub fn plan(spec: &TopicSpec, name: &str, claim: &Claim, observed: &Observed) -> Plan {
    let mut desired = match supported(spec, &claim.prefix, observed) {
        Ok(desired) => desired,
        Err(message) => return refuse(Objection::NotSupported, message),
    };
    // The operator is an administrator, so the brokers would let the log start reveal the group's
    // progress.
    if let Some(group) = &claim.foreign_group {
        let message = format!("retention.groups: group {group} has the prefix of another tenant");
        return refuse(Objection::NotSupported, message);
    }
    if claim.has_own_prefix && spec.transfer_to.is_some() {
        let message = format!(
            "topic {name} has this tenant's prefix and cannot be transferred: remove transferTo, and share the topic with a Grant"
        );
        return refuse(Objection::NotSupported, message);
    }

    let owner_uid = observed.owner().map(|owner| owner.uid);
    let owner_uid = owner_uid.as_deref();
    if let Some(rival) = &claim.rival
        && rival.goes_before(&claim.me, owner_uid)
    {
        return refuse(Objection::NameConflict, conflict(name, rival, true));
    }
    if owner_uid != Some(claim.me.uid.as_str())
        && let Err((objection, message)) = namespaces::check(name, observed.topic.as_ref(), claim)
    {
        return refuse(objection, message);
    }

    if let Some(groups) = &claim.retention_groups {
        desired.retention_groups.clone_from(groups);
    }

    let planner = Planner {
        spec,
        name,
        desired,
        claim,
        observed,
    };
    match &observed.topic {
        None => planner.create(),
        Some(topic) => planner.existing(topic, owner_uid),
    }
}

/// The inputs of a plan for a spec that the cluster supports.
struct Planner<'a> {
    spec: &'a TopicSpec,
    name: &'a str,
    desired: Desired,
    claim: &'a Claim,
    observed: &'a Observed,
}

impl Planner<'_> {
    /// Plans what to do when the object's topic does not exist yet.
    fn create(&self) -> Plan {
        let name = self.name;
        let me = &self.claim.me;

        if let Some(rival) = &self.claim.foreign_rival
            && rival.goes_before(me, None)
        {
            let message = format!(
                "the older Topic {rival} also declares topic {name}; use another topicName"
            );
            return refuse(Objection::NameConflict, message);
        }
        if let Some(message) = too_few(&self.desired, None, self.observed) {
            return Plan::Wait {
                obstacle: Obstacle::InsufficientBrokers,
                message,
            };
        }

        Plan::Create(Box::new(self.desired.creation(name, me.to_value())))
    }

    /// Plans for a topic that exists, according to who owns it.
    fn existing(&self, topic: &TopicDescription, owner_uid: Option<&str>) -> Plan {
        let name = self.name;
        let me = &self.claim.me;

        let Some(stored) = &topic.config.owner else {
            return self.adopt(topic, false);
        };
        let Some(owner) = Owner::read(stored) else {
            // The stored owner may be a namespace instead of a `Topic` object. No object owns such
            // a topic, so it can be adopted.
            if Assignment::read(stored).is_some() {
                return self.adopt(topic, true);
            }
            let message =
                format!("topic {name} is managed by something other than a Topic: {stored}");
            return refuse(Objection::NameConflict, message);
        };

        if owner.uid == me.uid {
            return self.update(topic, &owner);
        }
        if self.claim.owner_is_gone || same_place(&owner, me) {
            return self.adopt(topic, true);
        }
        if owner.namespace != me.namespace {
            let message = format!(
                "topic {name} belongs to Topic {owner}, which allows a transfer to this namespace; \
                 set its deletionPolicy to Retain and delete it"
            );
            return refuse(Objection::NameConflict, message);
        }
        if me.goes_before(&owner, owner_uid) {
            return self.change(topic, Why::TakenOver, true);
        }

        // The topic's owner is an older object, so refuse this one. That owner must be managed by
        // another operator. Otherwise it would be `claim.rival`, and `plan` would already have
        // refused this object.
        refuse(Objection::NameConflict, conflict(name, &owner, false))
    }

    /// Plans the changes to a topic that this object owns. `stored` is the owner as stored on the
    /// brokers, including the generation of the spec that was last applied.
    fn update(&self, topic: &TopicDescription, stored: &Owner) -> Plan {
        let why = if stored.generation == self.claim.me.generation {
            Why::Drifted
        } else {
            Why::Updated
        };

        match self.change(topic, why, false) {
            // Pausing the object gives its spec a new generation, but changes no topic setting. Do
            // not send that generation to the brokers. They get the current generation when the
            // object is resumed.
            Plan::Alter(change) if self.spec.paused && change.differences.is_empty() => {
                Plan::Nothing
            }
            plan => plan,
        }
    }

    /// Plans what to do with an existing topic that no object owns. The object adopts the topic if
    /// its `adoptionPolicy` allows that, and is refused otherwise.
    fn adopt(&self, topic: &TopicDescription, take_ownership: bool) -> Plan {
        let name = self.name;
        let differences = self.desired.differences(topic);

        match self.spec.adoption_policy {
            _ if self.claim.me.is_restored_as(topic) => {
                self.change(topic, Why::Adopted, take_ownership)
            }
            AdoptionPolicy::Never => {
                let message = format!(
                    "topic {name} exists and no Topic owns it; adoptionPolicy Never leaves it alone"
                );
                refuse(Objection::ExistsUnmanaged, message)
            }
            AdoptionPolicy::AdoptIfMatching if !differences.is_empty() => {
                let message = format!(
                    "topic {name} exists, no Topic owns it, and it does not match the spec ({}); \
                     change the spec, or use adoptionPolicy Adopt",
                    desired::listed(&differences)
                );
                refuse(Objection::ExistsUnmanaged, message)
            }
            AdoptionPolicy::AdoptIfMatching | AdoptionPolicy::Adopt => {
                self.change(topic, Why::Adopted, take_ownership)
            }
        }
    }

    /// Plans the request that corrects the topic's settings and stores this object as its owner.
    fn change(&self, topic: &TopicDescription, why: Why, take_ownership: bool) -> Plan {
        // A mirror's worker would undo a change to a mirrored setting within seconds.
        let is_read_only = self.observed.is_read_only;
        // Only a person knows when the groups have caught up. A new spec counts as that decision.
        let keeps_records = self.observed.may_exceed_retention && why != Why::Updated;
        // Partitions that were added outside the operator must not hold up the other settings.
        let shrinks = self.desired.shrinks(topic).filter(|_| !is_read_only);
        let all = self.desired.differences(topic).into_iter();
        let (deferred, differences): (Vec<_>, Vec<_>) = all.partition(|difference| {
            (is_read_only && difference.is_mirrored())
                || (keeps_records && difference.adds_retention_limit())
                || (shrinks.is_some() && difference.field == "partitions")
        });

        let is_owner = matches!(why, Why::Updated | Why::Drifted);
        if let Some(message) = shrinks
            && !self.claim.me.is_restored_as(topic)
            && (!is_owner || differences.is_empty())
        {
            return Plan::Wait {
                obstacle: Obstacle::RejectedByBroker,
                message,
            };
        }
        if is_owner && differences.is_empty() && !deferred.is_empty() {
            return wait_for(&deferred, is_read_only);
        }

        // If no setting differs, a change is needed only to store a new owner or a new generation.
        // With `Why::Drifted`, the owner and generation are already current, so there is nothing to
        // do.
        if differences.is_empty() && why == Why::Drifted {
            return Plan::Nothing;
        }

        if let Some(message) = too_few(&self.desired, Some(topic), self.observed) {
            return Plan::Wait {
                obstacle: Obstacle::InsufficientBrokers,
                message,
            };
        }

        let request = self
            .desired
            .alteration(&differences, self.claim.me.to_value());
        Plan::Alter(Box::new(Change {
            request,
            take_ownership,
            why,
            differences,
        }))
    }
}

/// Explains why settings of a mirror or of a promoted topic are left as they are.
fn wait_for(deferred: &[Difference], is_read_only: bool) -> Plan {
    let listed = desired::listed(deferred);
    if is_read_only {
        return Plan::Wait {
            obstacle: Obstacle::ReadOnly,
            message: format!(
                "the topic is a mirror or is frozen ({listed}); change it in the cluster that accepts writes"
            ),
        };
    }
    Plan::Wait {
        obstacle: Obstacle::RetentionSuspended,
        message: format!(
            "the topic was promoted, and a limit could delete unread records ({listed}); once its \
             groups have caught up, set it with `pubsub topic alter`. Any change of the spec sets it too"
        ),
    }
}

/// Returns the message for an object that is refused because its topic belongs to the object
/// `other`. `ours` is whether this operator also manages `other`. If so, deleting `other` leaves
/// the topic and its records for the refused object to adopt. Otherwise, deleting `other` may
/// delete the records.
fn conflict(name: &str, other: &Owner, ours: bool) -> String {
    let way_out = if ours {
        "if that Topic is deleted after this one was created, the topic stays and this Topic adopts it with its records, subject to its adoptionPolicy"
    } else {
        "another operator manages that Topic: set its deletionPolicy to Retain before you delete it, or the records are deleted with it"
    };
    format!(
        "topic {name} belongs to Topic {other}, which is older; {way_out}; or give this one another topicName"
    )
}

/// Returns whether the stored owner has the same namespace and name as the object `me`. If their
/// UIDs differ, this means that the owner was deleted and then recreated as `me`.
fn same_place(owner: &Owner, me: &Owner) -> bool {
    owner.namespace == me.namespace && owner.name == me.name
}

/// Converts the spec to the topic settings that the brokers should have. Returns an error message
/// if this cluster does not support the spec.
fn supported(spec: &TopicSpec, prefix: &str, observed: &Observed) -> Result<Desired, String> {
    // Consider only brokers that are active or hold replicas. This excludes removed brokers, which
    // stay in `observed.brokers` with their last known state.
    let stores_records =
        |broker: &&BrokerDescription| broker.holds > 0 || broker.state == BrokerStanding::Active;
    let brokers: Vec<_> = observed.brokers.iter().filter(stores_records).collect();

    match spec.encryption {
        Encryption::Inherit => {}
        Encryption::Required => {
            let unencrypted: Vec<_> = brokers
                .iter()
                .filter(|broker| broker.sealed != Some(true))
                .map(|broker| broker.broker_id.to_string())
                .collect();
            if !unencrypted.is_empty() {
                return Err(format!(
                    "encryption is Required, and brokers {} do not encrypt records at rest; give them a key ring",
                    unencrypted.join(", ")
                ));
            }
        }
        Encryption::Disabled if brokers.iter().any(|broker| broker.sealed == Some(true)) => {
            return Err(
                "encryption is Disabled, and the brokers encrypt all records; use Inherit"
                    .to_owned(),
            );
        }
        Encryption::Disabled => {}
    }

    Desired::of(spec, prefix)
}

/// Returns an error message if the spec asks for more replicas than there are available brokers.
/// Returns `None` if the topic already has that many replicas, regardless of the number of brokers.
fn too_few(
    desired: &Desired,
    topic: Option<&TopicDescription>,
    observed: &Observed,
) -> Option<String> {
    let wanted = desired.replication_factor?;
    let available = observed.brokers_available(topic.is_none());
    let has_enough = topic.is_some_and(|topic| topic.replication_factor >= wanted);
    if has_enough || wanted <= available {
        return None;
    }

    Some(format!(
        "replicationFactor {wanted} needs as many brokers, but only {available} can accept a replica; add brokers or lower it"
    ))
}

#[cfg(test)]
mod tests;
