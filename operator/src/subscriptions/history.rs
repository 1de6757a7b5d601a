//! What the brokers' topics show of the time before a namespace's current prefix.

use crate::owner::{Assignment, Owner};
use crate::tenancy::Tenancy;
use pubsub_core::wire::admin::TopicDescription;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The topics of a namespace that belong to no tenant, and the prefixes in their names.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct History {
    pub(super) topics: BTreeSet<String>,
    pub(super) prefixes: BTreeSet<String>,
}

impl History {
    pub(super) fn by_namespace(
        tenancy: &Tenancy,
        topics: &[TopicDescription],
    ) -> BTreeMap<String, Arc<Self>> {
        let mut all = BTreeMap::<String, Arc<Self>>::new();
        // A tenant can forge the owner of its topics.
        for topic in topics.iter().filter(|it| !tenancy.has_tenant(&it.name)) {
            let stored = topic.config.owner.as_ref();
            let Some(assignment) = stored.and_then(Assignment::read) else {
                continue;
            };

            let history = Arc::make_mut(all.entry(assignment.namespace).or_default());
            let prefix = stored.and_then(Owner::read).map(|owner| owner.prefix);
            history.topics.insert(topic.name.clone());
            history.prefixes.insert(String::new());
            history.prefixes.extend(prefix);
        }
        all
    }
}
