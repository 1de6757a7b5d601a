//! Plans the changes that make the brokers match an object's spec, as a pure function of the spec
//! and the brokers' state.
//!
//! A topic is changed only for the object that owns it. The brokers store the owner and the last
//! applied generation of its spec atomically with the settings. If that generation is current and a
//! setting still differs, the topic was changed outside the operator, and the difference is
//! corrected as drift.

pub mod desired;
pub mod namespaces;

use crate::crd::{AdoptionPolicy, Encryption, TopicSpec};
use crate::owner::{Assignment, Owner};
use desired::{Desired, Difference};
use pubsub_core::wire::admin::{
    BrokerDescription, BrokerStanding, TopicCreation, TopicDescription, TopicPatch,
};

/// A snapshot of the state that the brokers report.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Observed {
    /// The topic, if there is one of that name.
    pub topic: Option<TopicDescription>,
    /// The registered brokers.
    pub brokers: Vec<BrokerDescription>,
    /// Whether a controller is known. Without one, a broker reports its last known state, and all
    /// other brokers may be down by now.
    pub controller: bool,
    /// The cluster's id, if the brokers report it.
    pub cluster_id: Option<String>,
}

impl Observed {
    /// Returns how many brokers can accept a replica. A broker that is down counts for a new topic,
    /// because it gets its replicas when it returns. It does not count when replicas are added to
    /// an existing topic, because that change would stall until the broker returns.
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

/// An object's claim to a topic, and any competing objects.
#[derive(Clone, Debug)]
pub struct Claim {
    /// The object that is being reconciled.
    pub me: Owner,
    /// The oldest other object in the same namespace that declares a topic of this name.
    pub rival: Option<Owner>,
    /// The oldest object in another watched namespace that declares a topic of this name. Its age
    /// gives it priority only if the topic does not exist yet.
    pub foreign_rival: Option<Owner>,
    /// Whether the stored owner belongs to a watched namespace but no longer exists.
    pub owner_is_gone: bool,
    /// The topic's [companion](namespaces::companion), if it exists. Not needed once the object
    /// owns the topic.
    pub companion: Option<TopicDescription>,
    /// Whether the object's namespace may adopt topics that belong to no namespace.
    pub may_adopt_unmanaged: bool,
    /// Whether the topic has the prefix of the namespace's tenant.
    pub has_own_prefix: bool,
}

/// Why an object can't have its topic; becomes the reason of `Accepted`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Objection {
    /// Another object owns the topic or has priority over this one.
    NameConflict,
    /// The topic exists without an owner, and the policy forbids adopting it.
    ExistsUnmanaged,
    /// This cluster does not support the spec.
    NotSupported,
    /// The operator does not serve the object's namespace.
    NotATenant,
}

/// Why nothing can be done for now; becomes the reason of `Programmed`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Obstacle {
    /// Fewer brokers are active than replicas are wanted.
    InsufficientBrokers,
    /// The change would require discarding records.
    RejectedByBroker,
    /// It would exceed a quota of the tenant.
    QuotaExceeded,
}

/// Why a topic is changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Why {
    /// The spec has changed since it was last applied.
    Updated,
    /// The topic was changed by someone else.
    Drifted,
    /// The topic had no owner, or its owner no longer exists.
    Adopted,
    /// A younger object owned it.
    TakenOver,
}

/// A change to an existing topic.
#[derive(Clone, Debug, PartialEq)]
pub struct Change {
    /// The request to the brokers, including the owner.
    pub request: TopicPatch,
    /// Whether the brokers should replace the stored owner.
    pub take_ownership: bool,
    pub why: Why,
    /// The settings that differ from the spec.
    pub differences: Vec<Difference>,
}

/// What to do.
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
    let desired = match supported(spec, observed) {
        Ok(desired) => desired,
        Err(message) => return refuse(Objection::NotSupported, message),
    };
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
    /// Plans for a topic that does not exist.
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
            // A topic that is only assigned to a namespace belongs to no object.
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

        // The owner is an older object that another operator manages. If this operator managed it,
        // the check of `claim.rival` in `plan` would have refused already.
        refuse(Objection::NameConflict, conflict(name, &owner, false))
    }

    /// Plans for a topic that this object owns. `stored` has the generation that was last applied.
    fn update(&self, topic: &TopicDescription, stored: &Owner) -> Plan {
        let why = if stored.generation == self.claim.me.generation {
            Why::Drifted
        } else {
            Why::Updated
        };

        match self.change(topic, why, false) {
            // Pausing the object creates a new generation without changing any setting. That
            // generation is stored on the brokers only when the object is resumed.
            Plan::Alter(change) if self.spec.paused && change.differences.is_empty() => {
                Plan::Nothing
            }
            plan => plan,
        }
    }

    /// Plans for a topic that no object owns, as the adoption policy allows.
    fn adopt(&self, topic: &TopicDescription, take_ownership: bool) -> Plan {
        let name = self.name;
        let differences = self.desired.differences(topic);

        match self.spec.adoption_policy {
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
        // A new owner or generation must be stored even if no setting differs. Drift has neither.
        let differences = self.desired.differences(topic);
        if differences.is_empty() && why == Why::Drifted {
            return Plan::Nothing;
        }

        if let Some(message) = self.desired.shrinks(topic) {
            return Plan::Wait {
                obstacle: Obstacle::RejectedByBroker,
                message,
            };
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

/// Returns the message for a name conflict. `ours` is whether this operator also manages the other
/// object. Only in that case are the records kept for this object when the other object is deleted.
fn conflict(name: &str, other: &Owner, ours: bool) -> String {
    let way_out = if ours {
        "when that Topic is deleted, the topic stays and this Topic adopts it with its records, subject to its adoptionPolicy"
    } else {
        "another operator manages that Topic: set its deletionPolicy to Retain before you delete it, or the records are deleted with it"
    };
    format!(
        "topic {name} belongs to Topic {other}, which is older; {way_out}; or give this one another topicName"
    )
}

/// Returns whether the stored owner has the same namespace and name as this object. Two such
/// objects cannot coexist, so the owner is an earlier object that was deleted and recreated as this
/// one.
fn same_place(owner: &Owner, me: &Owner) -> bool {
    owner.namespace == me.namespace && owner.name == me.name
}

/// Converts the spec, or returns why this cluster does not support it.
fn supported(spec: &TopicSpec, observed: &Observed) -> Result<Desired, String> {
    // Ignore brokers that were removed, which stay in the list with their last known state.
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

    Desired::of(spec)
}

/// Returns a message if the spec wants more replicas than there are brokers. A topic that already
/// has that many replicas passes.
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
