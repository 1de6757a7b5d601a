//! Restores the settings of work queues.
//!
//! Dead letters are written with the grants of whoever chose their topic. That principal is restored
//! too, because revoking its grants would otherwise no longer stop the dead letters.

use crate::backup::{Failures, Manifest, SavedGroup};
use crate::signals::say;
use pubsub_client::admin::Admin;
use pubsub_client::transport::CallError;
use pubsub_core::access::DEAD_LETTERS;
use pubsub_core::wire::error::ProblemCode;
use pubsub_core::wire::work::WorkSettings;
use std::collections::BTreeSet;

/// Returns the groups that already have a queue on the topic.
pub(super) async fn existing<'a>(
    admin: &Admin,
    topic: &str,
    groups: &[&'a SavedGroup],
) -> Result<BTreeSet<&'a str>, CallError> {
    let mut names = BTreeSet::new();
    for group in groups.iter().filter(|it| !it.work.is_empty()) {
        let name = group.group.as_str();
        let work = match admin.group_status(name).await {
            Err(error) if error.problem_code() == Some(ProblemCode::GroupNotFound) => continue,
            status => status?.work,
        };
        if work.iter().any(|it| it.topic == topic) {
            names.insert(name);
        }
    }
    Ok(names)
}

/// Stores the groups' selectors. The restored queues keep their own settings, and every topic
/// without a committed offset starts at its beginning.
pub(super) async fn store_selectors(admin: &Admin, manifest: &Manifest, failures: &mut Failures) {
    for group in &manifest.groups {
        let name = group.group.as_str();
        for saved in &group.selectors {
            let mut request = saved.clone();
            request.defaults_only = true;
            if let Err(error) = configure(admin, manifest, name, &request).await {
                let subject = format!("group {name}, topics {}", saved.topic);
                failures.add_about(subject, error.into());
            }
        }
    }
}

/// Applies a queue's saved settings. Warns if the queue's dead letters depend on a principal that
/// cannot be restored.
pub(super) async fn configure(
    admin: &Admin,
    manifest: &Manifest,
    group: &str,
    saved: &WorkSettings,
) -> Result<(), CallError> {
    let reason = if saved.dead_letter_principal.is_none() {
        "the backup does not say who chose"
    } else {
        match admin.configure_group(group, saved).await {
            Err(error) if error.problem_code() == Some(ProblemCode::Forbidden) => {
                "only an administrator can restore who chose"
            }
            configured => return configured.map(drop),
        }
    };

    // An empty name selects the default topic. Its full name would lend the caller's grants to the
    // queue, whose dead letters could then overwrite the records of a compacted topic.
    let default = format!("{}{DEAD_LETTERS}", saved.topic);
    let mut request = saved.clone();
    request.dead_letter_principal = None;
    if request.dead_letter_topic.as_ref() == Some(&default) {
        request.dead_letter_topic = Some(String::new());
    }
    admin.configure_group(group, &request).await?;

    let Some(to) = saved.dead_letter_topic.as_ref().filter(|to| !to.is_empty()) else {
        return Ok(());
    };
    let is_compacted = || {
        let mut topics = manifest.topics.iter();
        topics.any(|topic| topic.name == *to && topic.config.compact)
    };
    let effect = if *to != default {
        "dead letters are now written with your permissions, whichever other grants are revoked"
    } else if is_compacted() {
        "failed jobs stay in the queue, because that topic is compacted"
    } else {
        return Ok(());
    };
    say(&format!(
        "[WARN] topic {}, group {group}: {reason} the dead-letter topic {to}. With authentication, {effect}. \
         To change that, set the group's dead-letter topic again with its owner's token",
        saved.topic
    ));
    Ok(())
}
