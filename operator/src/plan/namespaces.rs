//! Decides whether a namespace may acquire a topic. A topic's records move to another namespace
//! only with the consent of the owner (`spec.transferTo`) or of the administrator. This module does
//! no IO.
//!
//! A topic and its dead-letter topic are treated as a unit, for two reasons. Brokers copy records
//! from the topic to the dead-letter topic, and a grant to read the topic also covers its dead
//! letters.

use super::{Claim, Objection};
use crate::owner::Assignment;
use pubsub_core::access::DEAD_LETTERS;
use pubsub_core::ids::TopicName;
use pubsub_core::wire::admin::TopicDescription;

/// Returns the name of a topic's companion. For an ordinary topic, that is its dead-letter topic.
/// For a dead-letter topic, it is the source topic.
pub fn companion(name: &str) -> Option<String> {
    let other = name
        .strip_suffix(DEAD_LETTERS)
        .map_or_else(|| format!("{name}{DEAD_LETTERS}"), str::to_owned);
    TopicName::try_from(other.as_str()).is_ok().then_some(other)
}

/// Checks that the `Topic` object `claim.me` may create the topic `name`, or adopt the topic if it
/// exists.
///
/// # Errors
/// Returns the reason for the refusal, with a message that explains who can give the permission.
pub(super) fn check(
    name: &str,
    topic: Option<&TopicDescription>,
    claim: &Claim,
) -> Result<(), (Objection, String)> {
    let companion = claim.companion.as_ref();
    let assignment = topic.and_then(assignment);

    if name.ends_with(DEAD_LETTERS) {
        // Brokers create a dead-letter topic without an owner. Unless it was assigned to a
        // namespace, it belongs to the namespace of its source topic.
        return match (companion, topic) {
            (Some(source), _) if assignment.is_none() => allowed(name, source, claim),
            (_, Some(topic)) => allowed(name, topic, claim),
            (_, None) => Ok(()),
        };
    }

    if let Some(topic) = topic {
        allowed(name, topic, claim)?;
    }

    // Also check the dead-letter topic, unless the topic already belongs to this namespace. The
    // check is also skipped if the topic exists and its dead-letter topic has no owner. An unowned
    // dead-letter topic belongs to the same namespace as its source topic.
    let is_in_namespace =
        assignment.is_some_and(|assignment| assignment.namespace == claim.me.namespace);
    let follows_source =
        |dead_letters: &TopicDescription| topic.is_some() && dead_letters.config.owner.is_none();
    match companion {
        Some(dead_letters) if !is_in_namespace && !follows_source(dead_letters) => {
            allowed(name, dead_letters, claim)
        }
        Some(_) | None => Ok(()),
    }
}

fn assignment(topic: &TopicDescription) -> Option<Assignment> {
    topic.config.owner.as_ref().and_then(Assignment::read)
}

/// Checks that the `Topic` object `claim.me` may take over the records of the topic `holder`.
/// `holder` is the topic `name` itself, its dead-letter topic, or its source topic if `name` is a
/// dead-letter topic.
fn allowed(
    name: &str,
    holder: &TopicDescription,
    claim: &Claim,
) -> Result<(), (Objection, String)> {
    let held = &holder.name;
    let mine = &claim.me.namespace;
    let subject = if held == name {
        format!("topic {name}")
    } else {
        format!("topic {name} shares dead letters with topic {held}, which")
    };
    let assign = format!(
        r#"an administrator can assign it: PATCH /admin/topics/{held}?take_ownership=true with {{"owner": {{"kind": "Namespace", "namespace": "{mine}"}}}}"#
    );

    match assignment(holder) {
        Some(assignment) if assignment.allows(mine) => Ok(()),
        Some(Assignment { namespace, .. }) => Err((
            Objection::NameConflict,
            format!(
                "{subject} belongs to namespace {namespace}; use another topicName. To move the records here, its Topic can \
                 set spec.transferTo: {mine}, or {assign}"
            ),
        )),
        None if claim.may_adopt_unmanaged || claim.has_own_prefix => Ok(()),
        None => Err((
            Objection::ExistsUnmanaged,
            format!(
                "{subject} exists without a Topic, and namespace {mine} may not adopt unmanaged topics; use another \
                 topicName, or {assign}"
            ),
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::{claim_of, owner, topic};
    use serde_json::{Value, json};

    fn named(name: &str, owner: Option<Value>) -> TopicDescription {
        let mut found = TopicDescription {
            name: name.to_owned(),
            ..topic(1, 3)
        };
        found.config.owner = owner;
        found
    }

    #[test]
    fn a_namespace_acquires_only_its_own_records_or_those_that_it_was_given() {
        use Objection::{ExistsUnmanaged, NameConflict};
        let of = |namespace: &str| Some(Some(json!({"kind": "Namespace", "namespace": namespace})));
        let given = Some(Some(
            json!({"kind": "Topic", "namespace": "other", "transferTo": "n"}),
        ));
        let absent = None;
        let unmanaged = Some(None);
        // Each case lists the topic's name, the topic's owner, the companion's owner, the expected
        // objection for an ordinary namespace, and the expected objection for a namespace that may
        // adopt unmanaged topics.
        let cases = [
            ("jobs", absent.clone(), absent.clone(), None, None),
            ("jobs", of("n"), absent.clone(), None, None),
            (
                "jobs",
                of("other"),
                absent.clone(),
                Some(NameConflict),
                Some(NameConflict),
            ),
            (
                "jobs",
                unmanaged.clone(),
                absent.clone(),
                Some(ExistsUnmanaged),
                None,
            ),
            ("jobs", given.clone(), unmanaged.clone(), None, None),
            (
                "jobs",
                given.clone(),
                of("other"),
                Some(NameConflict),
                Some(NameConflict),
            ),
            ("jobs", of("n"), of("other"), None, None),
            ("jobs", absent.clone(), of("n"), None, None),
            (
                "jobs",
                absent.clone(),
                of("other"),
                Some(NameConflict),
                Some(NameConflict),
            ),
            (
                "jobs",
                absent.clone(),
                unmanaged.clone(),
                Some(ExistsUnmanaged),
                None,
            ),
            ("jobs.dead", absent.clone(), absent.clone(), None, None),
            ("jobs.dead", unmanaged.clone(), of("n"), None, None),
            (
                "jobs.dead",
                unmanaged.clone(),
                of("other"),
                Some(NameConflict),
                Some(NameConflict),
            ),
            (
                "jobs.dead",
                absent.clone(),
                of("other"),
                Some(NameConflict),
                Some(NameConflict),
            ),
            (
                "jobs.dead",
                absent.clone(),
                unmanaged.clone(),
                Some(ExistsUnmanaged),
                None,
            ),
            (
                "jobs.dead",
                unmanaged,
                absent.clone(),
                Some(ExistsUnmanaged),
                None,
            ),
            ("jobs.dead", of("n"), of("other"), None, None),
            (
                "jobs.dead",
                of("other"),
                absent,
                Some(NameConflict),
                Some(NameConflict),
            ),
        ];
        for (name, topic, other, ordinary, trusted) in cases {
            let topic = topic.map(|owner| named(name, owner));
            let other = other
                .zip(companion(name))
                .map(|(owner, name)| named(&name, owner));
            for (may_adopt_unmanaged, expected) in [(false, ordinary), (true, trusted)] {
                let claim = Claim {
                    companion: other.clone(),
                    may_adopt_unmanaged,
                    ..claim_of(owner("me", 1, 1))
                };
                let found = check(name, topic.as_ref(), &claim).err();
                assert_eq!(
                    found.map(|(objection, _)| objection),
                    expected,
                    "{name}: {topic:?} {claim:?}"
                );
            }
        }
    }

    #[test]
    fn a_tenant_adopts_what_its_pods_created_but_not_what_was_assigned_elsewhere() {
        let claim = Claim {
            may_adopt_unmanaged: false,
            has_own_prefix: true,
            ..claim_of(owner("me", 1, 1))
        };
        assert!(check("n.jobs", Some(&named("n.jobs", None)), &claim).is_ok());
        let assigned = named(
            "n.jobs",
            Some(json!({"kind": "Namespace", "namespace": "other"})),
        );
        assert!(check("n.jobs", Some(&assigned), &claim).is_err());
    }

    #[test]
    fn a_companion_is_always_a_valid_name() {
        assert_eq!(companion("jobs").as_deref(), Some("jobs.dead"));
        assert_eq!(companion("jobs.dead").as_deref(), Some("jobs"));
        assert_eq!((companion(".dead"), companion("..dead")), (None, None));
    }
}
