//! Members that use Kafka's consumer protocol (KIP-848). Every heartbeat resolves the subscription
//! with the member's current grants.

use super::{Refused, forbidden_as};
use crate::service::Service;
use crate::service::context::Context;
use crate::service::groups::members;
use crate::service::groups::members::subscribed_topic;
use crate::service::topics::Topic;
use pubsub_core::access::DEAD_LETTERS;
use pubsub_core::group::kafka::{Assigned, Heartbeat, Subscription};
use pubsub_core::group::{GroupError, requests};
use pubsub_core::ids::TopicId;
use regex::{Regex, RegexBuilder};
use std::collections::BTreeMap;

/// The maximum size of a compiled regular expression, in bytes. This limit also bounds the time
/// needed to match a name.
const PATTERN_BYTES_MAX: usize = 256 << 10;

/// Sends a member's heartbeat to the group's coordinator. A heartbeat may omit the parts of the
/// subscription that have not changed. `changed.0` is whether it includes the topic names, and
/// `changed.1` is whether it includes the pattern.
pub(crate) async fn consumer_heartbeat(
    service: &Service,
    cx: &Context,
    group: &str,
    mut heartbeat: Heartbeat,
    changed: (bool, bool),
) -> Result<Assigned, Refused> {
    if heartbeat.epoch > 0 && changed != (true, true) {
        let id = heartbeat.profile.id.clone();
        let stored = members::coordinate(service, cx, group, |group| {
            requests::subscription(group, id)
        })
        .await?;
        let given = heartbeat.subscription;
        heartbeat.subscription = Subscription {
            names: if changed.0 { given.names } else { stored.names },
            pattern: if changed.1 {
                given.pattern
            } else {
                stored.pattern
            },
        };
    }
    if heartbeat.epoch >= 0 {
        cx.may_use_group(group)
            .map_err(forbidden_as(Refused::Forbidden))?;
        heartbeat.topics = resolve_subscription(service, cx, &heartbeat.subscription)?;
    }
    members::coordinate(service, cx, group, |group| {
        requests::consumer_heartbeat(group, heartbeat)
    })
    .await
}

/// Returns the id and partition count of each topic in a subscription. The member must be
/// authorized for every topic that it lists by name. A pattern matches only topics that the
/// member may read, and dead-letter topics only if it spells out their suffix.
fn resolve_subscription(
    service: &Service,
    cx: &Context,
    subscription: &Subscription,
) -> Result<Vec<(TopicId, u32)>, Refused> {
    let mut topics = BTreeMap::new();
    let mut add =
        |topic: Option<Topic>| topics.extend(topic.map(|topic| (topic.id, topic.partitions())));
    for name in &subscription.names {
        add(subscribed_topic(service, cx, name)?);
    }
    if !subscription.pattern.is_empty() {
        let pattern = whole_names(&subscription.pattern)
            .map_err(|error| Refused::Pattern(error.to_string()))?;
        let image = service.broker.image().ok_or(GroupError::Unavailable)?;
        let names = image.topics.values().map(|entry| entry.name.as_str());
        let wants_dead_letters = subscription.pattern.contains(DEAD_LETTERS);
        names
            .filter(|name| wants_dead_letters || !name.ends_with(DEAD_LETTERS))
            .filter(|name| pattern.is_match(name) && cx.topic_permissions(name).read)
            .for_each(|name| add(service.topic_to_read(cx, name).ok()));
    }
    Ok(topics.into_iter().collect())
}

/// Compiles a client's regular expression, which must match a whole name.
pub(crate) fn whole_names(pattern: &str) -> Result<Regex, regex::Error> {
    let compile = |pattern: &str| {
        RegexBuilder::new(pattern)
            .size_limit(PATTERN_BYTES_MAX)
            .build()
    };
    // Validate the pattern on its own first. Otherwise a pattern with unbalanced parentheses, such
    // as `a)|(b`, could escape from the `^(?:...)$` wrapper.
    compile(pattern).and_then(|_| compile(&format!("^(?:{pattern})$")))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::whole_names;

    #[test]
    fn a_pattern_must_match_a_whole_name_and_be_valid_alone() {
        let pattern = whole_names(r"orders|pay\w+").unwrap();
        assert_eq!(
            ["orders", "orders2", "my-payments", "payments"].map(|name| pattern.is_match(name)),
            [true, false, false, true]
        );
        for invalid in ["a)|(b", "[", "(a{1000}){1000}"] {
            assert!(whole_names(invalid).is_err(), "{invalid}");
        }
    }
}
