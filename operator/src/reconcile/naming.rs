//! Decides whether the operator manages an object's namespace, and which name the object's topic
//! has on the brokers.
//!
//! The name is written to the object's status before the topic is created. Once the status also has
//! the topic's id, the name is final. Topics cannot be renamed, so an object must keep using that
//! name even if its tenant's prefix is added or changed later. Otherwise the object would lose its
//! records. For the same reason, it gives up an empty topic once its earlier one has been restored.

use super::kubernetes::apply_status_if_unchanged;
use super::{Again, Found, Pass};
use crate::crd::Topic;
use crate::crd::tenant::Tenant;
use crate::owner::Assignment;
use crate::plan::Objection;
use crate::status::{self, Differs, Outcome, Seen};
use crate::tenancy::{self, NOT_A_TENANT, Standing, Tenancy, prefixed};
use kube::Api;
use pubsub_client::transport::CallError;
use pubsub_core::access::{DEAD_LETTERS, source_topic};
use pubsub_core::ids::TopicName;
use std::collections::BTreeSet;
use tracing::{debug, warn};

/// The names that an object's topic may have.
struct Candidates {
    /// Other names under which the object's topic may already exist, in order of preference.
    earlier: Vec<String>,
    /// The name to use for a new topic.
    new: String,
}

fn candidates(
    topic: &Topic,
    namespace: &str,
    tenancy: &Tenancy,
    prefixes: &BTreeSet<String>,
) -> Candidates {
    let new = prefixed(tenancy.prefix(namespace), topic.declared_name());

    let mut earlier = vec![
        topic.topic_name().to_owned(),
        topic.declared_name().to_owned(),
    ];
    earlier.extend(
        prefixes
            .iter()
            .map(|it| prefixed(it, topic.declared_name())),
    );
    earlier.dedup();
    earlier.retain(|name| *name != new && !tenancy.is_foreign_topic(namespace, name));

    Candidates { earlier, new }
}

/// Returns the reason why the tenant of `namespace` cannot create a topic called `name`, or `None`
/// if it can.
fn fault(name: &str, namespace: &str, tenancy: &Tenancy) -> Option<String> {
    if TopicName::try_from(name).is_ok_and(|name| name.is_internal()) {
        return Some(format!(
            "{name} is reserved for an internal topic; use another topicName"
        ));
    }
    if tenancy.prefix(namespace).is_empty() {
        return None;
    }
    if let Err(error) = TopicName::try_from(name) {
        return Some(format!(
            "with the tenant's prefix, the name is not valid: {error}"
        ));
    }

    let source = source_topic(name);
    (!tenancy.is_own_topic(namespace, name)).then(|| {
        format!("{name} is reserved for the dead letters of topic {source}; use another topicName")
    })
}

impl Pass<'_> {
    /// Determines the topic's name on the brokers. Returns `None` if the reconciliation can
    /// continue with `self.name`. Otherwise the reconciliation must end, and its outcome is
    /// returned.
    pub(super) async fn settle_name(&mut self) -> Result<Option<Found>, kube::Error> {
        let refused = |objection, message| {
            Ok(Some(Found::new(
                Outcome::Refused(objection, message),
                Again::Resync,
            )))
        };

        let tenancy = self.job.tenancy.clone();
        let namespace = self.me.namespace.clone();

        // Choose the name only if no topic has ever existed on the brokers for this object. Once
        // one has existed, the name is final.
        if !self.topic.had_topic() {
            if self.awaits_tenant().await? {
                let message = tenancy::tenant_not_ready(&namespace);
                return Ok(Some(Found::new(Outcome::Pending(message), Again::BackOff)));
            }

            let Candidates { earlier, new } =
                candidates(&self.topic, &namespace, &tenancy, &self.job.prefixes);
            let name = match self.first_of_namespace(earlier).await {
                Ok(Some(name)) => name,
                Ok(None) => match fault(&new, &namespace, &tenancy) {
                    Some(message) => return refused(Objection::NotSupported, message),
                    None => new,
                },
                Err(outcome) => return Ok(Some(Found::new(outcome, Again::BackOff))),
            };
            if name != self.name {
                return self.rename(name).await.map(Some);
            }
        }

        if tenancy.is_foreign_topic(&namespace, &self.name) {
            let message = format!(
                "topic {} has the prefix of another tenant; use another topicName",
                self.name
            );
            self.report_refusal(Objection::NameConflict, &message).await;
            return refused(Objection::NameConflict, message);
        }
        self.return_to_restored().await
    }

    /// Exchanges the object's topic for the one that it had in a restored backup.
    async fn return_to_restored(&mut self) -> Result<Option<Found>, kube::Error> {
        let restored = self.job.restored.clone().filter(|name| {
            *name != self.name
                && name.ends_with(self.topic.declared_name())
                && !self.job.tenancy.is_foreign_topic(&self.me.namespace, name)
                && !self.topic.spec.paused
        });
        let Some(name) = restored else {
            return Ok(None);
        };

        let outcome = match self.make_way_for(&name).await {
            Ok(false) => return Ok(None),
            Ok(true) => {
                let text = format!(
                    "the restored topic {name} replaces the empty topic {}",
                    self.name
                );
                self.note("Restored", &text).await;
                return self.rename(name).await.map(Some);
            }
            Err(error) if error.problem().is_some() => {
                let rejected = Outcome::Rejected(format!(
                    "this Topic's records were restored to topic {name}, but topic {} cannot be replaced: \
                     {error}. Move the records that you need, and delete one of the two topics",
                    self.name
                ));
                self.observe().await.err().unwrap_or(rejected)
            }
            Err(_) => Outcome::Unreachable(self.unreachable()),
        };
        Ok(Some(Found::new(outcome, Again::BackOff)))
    }

    /// Deletes the object's topic if it is empty. Returns false if `restored` has lost its mark.
    async fn make_way_for(&self, restored: &str) -> Result<bool, CallError> {
        let brokers = &self.context.brokers;
        let found = brokers.confirmed(restored).await?;
        if !found.is_some_and(|topic| self.me.is_restored_as(&topic)) {
            return Ok(false);
        }
        brokers.delete(&self.name, &self.me.uid, true).await?;

        // A Subscription with `deadLetterRetention` has created this topic.
        let dead_letters = format!("{}{DEAD_LETTERS}", self.name);
        if let Err(error) = brokers.delete(&dead_letters, &self.me.uid, true).await {
            debug!(topic = dead_letters, %error, "dead-letter topic is kept");
        }
        Ok(true)
    }

    /// Returns whether the object must wait because its namespace is about to become a tenant and
    /// get a prefix. This may query the API server: if a `Tenant` was applied together with this
    /// object, the watch may not have delivered it yet.
    async fn awaits_tenant(&self) -> Result<bool, kube::Error> {
        let tenancy = &self.job.tenancy;
        let namespace = &self.me.namespace;
        match tenancy.standing(namespace) {
            Standing::Pending => Ok(true),
            Standing::Plain if tenancy.is_enabled() && *namespace != tenancy.home => {
                let tenants = Api::<Tenant>::all(self.context.kube.clone());
                let tenant = tenants.get_metadata_opt(namespace).await?;
                Ok(tenant.is_some())
            }
            Standing::Plain | Standing::Tenant(_) | Standing::Ignored => Ok(false),
        }
    }

    /// Returns the first of these topics that belongs to the object's namespace. A dead-letter
    /// topic without an owner belongs to the namespace of its source topic.
    async fn first_of_namespace(&self, names: Vec<String>) -> Result<Option<String>, Outcome> {
        for name in names {
            let source = Some(source_topic(&name)).filter(|source| *source != name);
            for holder in [name.as_str()].into_iter().chain(source) {
                if TopicName::try_from(holder).is_err() {
                    continue;
                }

                let observed = self.context.brokers.observe(holder).await;
                let observed = observed.map_err(|_| Outcome::Unreachable(self.unreachable()))?;
                if !observed.controller {
                    return Err(super::no_controller());
                }

                // Use the owner of the topic itself. If the topic has no owner and is a dead-letter
                // topic, the next iteration uses the owner of its source topic.
                let Some(owner) = observed.topic.and_then(|topic| topic.config.owner) else {
                    continue;
                };
                let assignment = Assignment::read(&owner);
                if assignment.is_some_and(|assignment| assignment.namespace == self.me.namespace) {
                    return Ok(Some(name.clone()));
                }
                break;
            }
        }
        Ok(None)
    }

    /// Writes the topic's new name to the object's status, and ends this reconciliation. Another
    /// object may already use that name. Only the next reconciliation can detect this, because
    /// conflicts are looked up before a reconciliation starts.
    async fn rename(&mut self, name: String) -> Result<Found, kube::Error> {
        let outcome = Outcome::Pending(format!("the topic is named {name} on the brokers"));
        let mut status = self.status_without_brokers(&outcome);
        status.topic_name = Some(name);
        self.write_status(&status).await?;
        Ok(Found::new(outcome, Again::Soon))
    }

    fn status_without_brokers(&self, outcome: &Outcome) -> crate::crd::TopicStatus {
        let now = jiff::Timestamp::now();
        status::status(&Seen {
            topic: &self.topic,
            observed: None,
            outcome,
            groups: None,
            now,
        })
    }

    /// Handles an object in a namespace that the operator does not serve. The object's finalizer is
    /// removed and its topic is kept. If the operator of another Helm release manages the object,
    /// nothing is written.
    pub(super) async fn ignore(&mut self) -> Result<Again, kube::Error> {
        let before = self.topic.status.clone().unwrap_or_default();
        let is_marked = before
            .conditions
            .iter()
            .all(|condition| condition.type_ != "Accepted" || condition.reason == NOT_A_TENANT);
        let message = tenancy::not_a_tenant(&self.me.namespace);

        if self.has_finalizer() || !is_marked {
            let Ok(observed) = self.context.brokers.observe(&self.name).await else {
                return Ok(Again::BackOff);
            };
            let owns = observed
                .owner()
                .is_some_and(|owner| owner.uid == self.me.uid);
            let is_this_cluster =
                before.cluster_id.is_some() && before.cluster_id == observed.cluster_id;
            if !owns && !is_this_cluster {
                return Ok(Again::Resync);
            }

            if owns {
                warn!(topic = %self.me, name = self.name, "namespace is no longer a tenant; the topic is kept");
                let text = format!("topic {} and its records are kept: {message}", self.name);
                self.warn(NOT_A_TENANT, &text).await;
            }
            self.set_finalizer(false).await?;
        }

        let status = self.status_without_brokers(&Outcome::Refused(Objection::NotATenant, message));
        if status::compare(self.topic.status.as_ref(), &status) != Differs::None {
            self.topic =
                apply_status_if_unchanged(&self.api(), &self.topic.metadata, &status).await?;
            self.wrote = true;
        }
        Ok(Again::Resync)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::crd::TopicStatus;
    use crate::fixtures::{object, tenancy};

    #[test]
    fn a_topic_is_sought_under_its_earlier_names_but_never_in_another_tenant() {
        let names = |declared: &str, recorded: Option<&str>, namespace: &str| {
            let mut topic = object(declared, 1);
            topic.status = Some(TopicStatus {
                topic_name: recorded.map(str::to_owned),
                ..TopicStatus::default()
            });
            let Candidates { earlier, new } =
                candidates(&topic, namespace, &tenancy(), &BTreeSet::new());
            format!("{} > {new}", earlier.join(" "))
        };
        assert_eq!(names("orders", None, "n"), "orders > n.orders");
        assert_eq!(
            names("orders", Some("old.orders"), "n"),
            "old.orders orders > n.orders"
        );
        assert_eq!(names("n.orders", None, "n"), " > n.orders");
        assert_eq!(names("other.orders", None, "n"), " > n.other.orders");
        assert_eq!(
            names("orders", Some("other.orders"), "n"),
            "orders > n.orders"
        );
        assert_eq!(names("orders", None, "plain"), " > orders");
    }

    #[test]
    fn a_prefixed_name_must_be_valid_and_the_tenants_own() {
        let fault = |name: &str| fault(name, "n", &tenancy());
        assert_eq!((fault("n.orders"), fault("n.orders.dead")), (None, None));
        assert!(fault("n.dead").is_some_and(|message| message.contains("dead letters of topic n")));
        assert!(fault(&format!("n.{}", "x".repeat(248))).is_some());
    }
}
