//! Applies valid `Grant` resources to the brokers, and writes a status for every `Grant`. [`plan`]
//! decides which are valid.
//!
//! Each pass compares all objects with the brokers' grants and revokes the grants of deleted
//! objects, so no finalizer is needed. Grants that were created manually on the brokers under other
//! names are left alone.

mod passwords;
mod plan;

use crate::config::Watched;
use crate::controller::watch::{Seen, Watch};
use crate::crd::grant::{Grant, GrantStatus};
use crate::reconcile::Context;
use crate::reconcile::kubernetes::apply_status_if_unchanged;
use crate::status::updated;
use crate::tenancy::Tenancy;
use anyhow::Context as _;
use futures::FutureExt;
use jiff::Timestamp;
use kube::ResourceExt;
use kube::api::{Api, ListParams};
use kube::core::DeserializeGuard;
use plan::{IGNORED, OF_TENANTS, Planned};
use pubsub_client::Client;
use pubsub_client::transport::Request;
use pubsub_core::access::GrantSpec;
use pubsub_core::access::scram::ScramUser;
use pubsub_core::wire::error::ProblemCode;
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use tracing::{info, warn};

/// The interval at which all `Grant` objects are reconciled when no watch event arrives.
const RESYNC: Duration = Duration::from_secs(30);
/// The delay before a failed reconciliation is retried.
const AGAIN: Duration = Duration::from_secs(3);
/// How long to wait for further watch events before reconciling, so that one reconciliation covers
/// them all.
const TOGETHER: Duration = Duration::from_millis(100);
/// The condition reason for a `Grant` with a SCRAM user whose password cannot be read.
const SECRET_UNAVAILABLE: &str = "SecretUnavailable";

/// The status, reason and message of an object's `Ready` condition.
type Verdict = (&'static str, &'static str, String);

/// Applies grants to the brokers.
pub(crate) struct Grants {
    context: Arc<Context>,
    brokers: Client,
    /// The operator's namespace.
    home: String,
    /// The watched namespaces, plus the operator's own namespace.
    watched: Watched,
    /// The SCRAM users that were last sent for each grant. The brokers list only their names, so
    /// this is how a changed password is noticed.
    sent: BTreeMap<String, Vec<ScramUser>>,
}

impl Grants {
    pub(crate) fn new(context: Arc<Context>, brokers: Client) -> Self {
        let home = context.config.place.namespace.clone();
        let mut watched = context.config.place.watched.clone();
        if let Watched::Namespaces(names) = &mut watched {
            names.insert(home.clone());
        }
        Self {
            context,
            brokers,
            home,
            watched,
            sent: BTreeMap::new(),
        }
    }

    /// Keeps the brokers' grants in sync with the `Grant` objects until the future is dropped.
    /// Dropping the future is safe, because every reconciliation compares the complete state.
    pub(crate) async fn follow(mut self) {
        let mut watch = Watch::<Grant>::start(&self.context.kube, &self.watched);
        let mut tenancy = self.context.tenancy.subscribe();
        let mut logged = None;
        loop {
            let now = tenancy.borrow_and_update().clone();
            let failed = self
                .pass(now.as_deref())
                .await
                .err()
                .map(|error| format!("{error:#}"));
            let wait = if failed.is_some() { AGAIN } else { RESYNC };
            if let Some(reason) = failed.as_ref().filter(|_| failed != logged) {
                warn!(reason, "brokers may not have all grants; retrying");
            }
            logged = failed;
            tokio::select! {
                () = async { while matches!(watch.next().await, Seen::Refused { .. }) {} } => {}
                Ok(()) = tenancy.changed() => {}
                () = tokio::time::sleep(wait) => {}
            }
            tokio::time::sleep(TOGETHER).await;
            while watch.next().now_or_never().is_some() {}
        }
    }

    /// Reconciles all `Grant` objects once. `tenancy` is `None` until the tenants are known. In
    /// that case, only the objects in the operator's own namespace are reconciled.
    async fn pass(&mut self, tenancy: Option<&Tenancy>) -> anyhow::Result<()> {
        let home = &self.home.clone();
        let none = Tenancy::default();
        let scope = tenancy.map_or_else(
            || Watched::Namespaces([home.clone()].into()),
            |_| self.watched.clone(),
        );
        let tenancy = tenancy.unwrap_or(&none);
        let (objects, mut declared) = self.list(&scope).await?;
        let known = self
            .brokers
            .admin()
            .grant_specs()
            .await
            .context("list the brokers' grants")?;
        let session: Value = self
            .brokers
            .transport()
            .json(Request::get("/session"))
            .await?;
        let name = |object: &Grant| {
            plan::name(
                home,
                &object.namespace().unwrap_or_default(),
                &object.name_any(),
            )
        };
        let planned = plan::plan(home, tenancy, &objects);
        declared.extend(
            planned
                .iter()
                .filter(|(_, planned)| planned.is_ok())
                .map(|(object, _)| name(object)),
        );
        let own = format!("{home}/");
        let is_ours = |name: &str| {
            name.starts_with(&own) || tenancy.is_enabled() && name.starts_with(OF_TENANTS)
        };
        // Revoke obsolete grants first, so that a failure to apply another grant cannot delay a
        // revocation.
        for name in known
            .keys()
            .filter(|name| is_ours(name) && !declared.contains(*name))
        {
            self.revoke(name).await?;
        }
        self.sent.retain(|name, _| declared.contains(name));
        // If the status of one object cannot be written, continue with the remaining objects and
        // return the error at the end. One object's failure must not block the grants of other
        // teams.
        let mut result = Ok(());
        for (object, planned) in &planned {
            let name = name(object);
            let verdict = self
                .apply(
                    &name,
                    object,
                    planned,
                    known.get(&name),
                    !session["subject"].is_null(),
                )
                .await?;
            result = result.and(
                self.report(object, planned, verdict, known.contains_key(&name))
                    .await,
            );
        }
        result
    }

    /// Returns the `Grant` objects in `scope`. Also returns the names of the grants in the
    /// operator's namespace whose objects cannot be parsed. Those grants must be left unchanged on
    /// the brokers.
    ///
    /// In contrast, a tenant's grant is revoked if its object cannot be parsed. It would otherwise
    /// stay in force without counting against the tenant's limits.
    async fn list(&self, scope: &Watched) -> anyhow::Result<(Vec<Grant>, BTreeSet<String>)> {
        let kube = || self.context.kube.clone();
        let apis: Vec<(Api<DeserializeGuard<Grant>>, bool)> = match scope {
            Watched::All => vec![(Api::all(kube()), true)],
            Watched::Namespaces(names) => names
                .iter()
                .map(|name| (Api::namespaced(kube(), name), *name == self.home))
                .collect(),
        };
        let mut objects = Vec::new();
        let mut unreadable = BTreeSet::new();
        for (api, is_needed) in apis {
            let listed = match api.list(&ListParams::default()).await {
                // Skip a namespace that cannot be listed, unless it is the operator's own. The
                // watch already reports the failure. No grant is lost: namespaces are listed
                // separately only without tenancy, and then only the Grants in the operator's
                // namespace are applied.
                Err(_) if !is_needed => continue,
                listed => listed.context("list grants")?,
            };
            for object in listed {
                let namespace = object.namespace().unwrap_or_default();
                let name = plan::name(&self.home, &namespace, &object.name_any());
                match object.0 {
                    Ok(object) => objects.push(object),
                    Err(_) if namespace == self.home => {
                        unreadable.insert(name);
                    }
                    Err(_) => {}
                }
            }
        }
        Ok((objects, unreadable))
    }

    async fn revoke(&self, name: &str) -> anyhow::Result<()> {
        match self.brokers.admin().delete_grant(name).await {
            Err(error)
                if error
                    .problem()
                    .is_none_or(|problem| problem.code() != ProblemCode::GrantNotFound) =>
            {
                return Err(error).context("revoke a grant");
            }
            _ => info!(grant = name, "removed from the brokers"),
        }
        self.context.topic_is_ready.notify_one();
        Ok(())
    }

    async fn apply(
        &mut self,
        name: &str,
        object: &Grant,
        planned: &Planned,
        was: Option<&GrantSpec>,
        is_enforced: bool,
    ) -> anyhow::Result<Verdict> {
        let mut grant = match planned {
            Ok(grant) => grant.clone(),
            Err((reason, message)) => return Ok(("False", reason, message.clone())),
        };
        let still = if was.is_some() {
            "; the previous version is still in force"
        } else {
            ""
        };

        let found = match passwords::read(&self.context.kube, object).await {
            Ok(found) => found,
            Err(error) => {
                let message = format!("cannot read a Secret: {error}{still}");
                return Ok(("False", SECRET_UNAVAILABLE, message));
            }
        };
        grant.scram_users = found.users;

        let is_current = was == Some(&grant.clone().without_secrets())
            && (grant.scram_users.is_empty() || self.sent.get(name) == Some(&grant.scram_users));
        if found.missing.is_some() && !grant.has_principals() {
            if was.is_some() {
                self.revoke(name).await?;
            }
        } else if !is_current {
            // After a failure, it is unknown which passwords the brokers have.
            self.sent.remove(name);
            if let Err(error) = self.brokers.admin().set_grant_spec(name, &grant).await {
                let Some(problem) = error.problem() else {
                    return Err(error).context("apply a grant");
                };
                return Ok(("False", "Refused", format!("{}{still}", problem.detail)));
            }
            self.sent.insert(name.to_owned(), grant.scram_users);
            info!(grant = name, "applied to the brokers");
            self.context.topic_is_ready.notify_one();
        }

        if let Some(message) = found.missing {
            return Ok(("False", SECRET_UNAVAILABLE, message));
        }
        Ok(if is_enforced {
            (
                "True",
                "InForce",
                "the brokers enforce this grant".to_owned(),
            )
        } else {
            (
                "True",
                "NotAsked",
                "the brokers have this grant, but authentication is off (auth.mode)".to_owned(),
            )
        })
    }

    async fn report(
        &self,
        object: &Grant,
        planned: &Planned,
        verdict: Verdict,
        was_known: bool,
    ) -> anyhow::Result<()> {
        let before = object.status.clone().unwrap_or_default();
        let generation = object.metadata.generation;
        let namespace = object.namespace().unwrap_or_default();
        // Do not overwrite the status of a `Grant` that this operator ignores, because the operator
        // of another Helm release may own it. Make an exception if this operator applied the grant
        // earlier. In that case the brokers still have the grant, or the status lists topics or
        // groups, which it does only for a tenant's grant.
        let was_ours = was_known || !before.topics.is_empty() || !before.groups.is_empty();
        let is_settled = before
            .conditions
            .iter()
            .any(|old| match old.reason.as_str() {
                IGNORED => old.observed_generation == generation,
                reason => reason != crate::tenancy::TENANT_NOT_READY,
            });
        if verdict.1 == IGNORED && is_settled && !was_ours {
            return Ok(());
        }
        let confined = planned
            .as_ref()
            .ok()
            .filter(|_| namespace != self.home)
            .cloned()
            .unwrap_or_default();
        let ready = updated(
            &before.conditions,
            "Ready",
            generation,
            verdict,
            Timestamp::now(),
        );
        let status = GrantStatus {
            topics: confined.topics,
            groups: confined.groups,
            conditions: vec![ready],
        };
        if status == before {
            return Ok(());
        }
        let api: Api<Grant> = Api::namespaced(self.context.kube.clone(), &namespace);
        match apply_status_if_unchanged(&api, &object.metadata, &status).await {
            // The object was deleted or changed after it was read. That change triggers another
            // reconciliation, so the error can be ignored.
            Err(kube::Error::Api(refusal)) if [404, 409].contains(&refusal.code) => Ok(()),
            written => written.map(drop).context("write a grant's status"),
        }
    }
}

/// Returns the last status to write to a `Grant` when the operator stops managing it for good.
/// Returns `None` if the grant was not in force.
pub(crate) fn farewell(object: &Grant, now: Timestamp) -> Option<GrantStatus> {
    let before = object
        .status
        .clone()
        .filter(|it| it.conditions.iter().any(|ready| ready.status == "True"))?;
    let verdict = (
        "Unknown",
        "NoOperator",
        "no operator manages this object any more".to_owned(),
    );
    let ready = updated(
        &before.conditions,
        "Ready",
        object.metadata.generation,
        verdict,
        now,
    );
    Some(GrantStatus {
        conditions: vec![ready],
        ..before
    })
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::fixtures::{cut_off, scripted_api_server};
    use axum::http::StatusCode;
    use pubsub_client::transport::TransportConfig;
    use serde_json::json;

    #[tokio::test]
    async fn only_the_administrators_grant_outlasts_an_edit_that_cannot_be_parsed() {
        let context = cut_off();
        let home = context.config.place.namespace.clone();
        // The API server accepts this expiry time, but the operator cannot parse it, because it is
        // beyond the range of `Timestamp`.
        let token = json!({"sha256": "0".repeat(64), "expires": "9999-12-31T23:59:59Z"});
        let spec = json!({"tokens": [token], "topics": ["orders"], "allow": ["read"]});
        let items = [home.as_str(), "team"].map(
            |namespace| json!({"metadata": {"namespace": namespace, "name": "g"}, "spec": spec}),
        );
        let list = json!({"metadata": {}, "items": items}).to_string();
        let kube = scripted_api_server(move |_, _, _| (StatusCode::OK, list.clone())).await;
        let brokers =
            Client::with_config(&context.config.brokers, TransportConfig::default()).unwrap();
        let grants = Grants::new(Arc::new(Context { kube, ..context }), brokers);
        let (objects, kept) = grants.list(&Watched::All).await.unwrap();
        assert!(objects.is_empty());
        assert_eq!(kept, BTreeSet::from([format!("{home}/g")]));
    }
}
