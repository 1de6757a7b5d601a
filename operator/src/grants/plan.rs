//! Decides which `Grant` objects are applied to the brokers, and in what form. This module does no
//! IO.
//!
//! Grants in the operator's namespace belong to the administrator and apply as written. A tenant's
//! Grants apply only to names with the tenant's prefix. Grants in any other namespace are ignored,
//! because their authors could otherwise give themselves any permission.

use crate::crd::grant::{Allowed, Grant};
use crate::tenancy::{self, Standing, TENANT_NOT_READY, Tenancy, prefixed};
use kube::ResourceExt;
use pubsub_core::access::{GRANTS_MAX, GrantSpec};
use std::collections::BTreeMap;

/// The prefix for the names of tenants' grants on the brokers. The administrator's grants start
/// with the operator's namespace instead. The two cannot collide, because `_tenants` is not a valid
/// namespace name.
pub(super) const OF_TENANTS: &str = "_tenants/";
/// The condition reason for an object in a namespace whose Grants are ignored.
pub(super) const IGNORED: &str = "Ignored";
/// The maximum number of Grants per tenant. The limit is needed because every broker holds all
/// grants in its metadata.
const TENANT_GRANTS_MAX: usize = 32;
/// The maximum number of subjects, topics and groups in one Grant of a tenant.
const TENANT_ENTRIES_MAX: usize = 64;
/// The maximum number of Grants of all tenants together. It is below the brokers' limit, so that
/// the administrator can still create grants.
const ALL_TENANTS_GRANTS_MAX: usize = GRANTS_MAX * 3 / 4;

/// The grant to apply for a `Grant` object. If no grant is applied, the error holds the reason and
/// the message for the object's status condition.
pub(super) type Planned = Result<GrantSpec, (&'static str, String)>;

/// Returns the name under which the brokers store a `Grant` object. `namespace` and `name` identify
/// the object, and `home` is the operator's namespace.
pub(super) fn name(home: &str, namespace: &str, name: &str) -> String {
    let kind = if namespace == home { "" } else { OF_TENANTS };
    format!("{kind}{namespace}/{name}")
}

/// Decides for each `Grant` object which grant to apply, starting with the objects in the
/// operator's namespace. When a limit on the number of Grants is reached, older objects take
/// precedence.
pub(super) fn plan<'a>(
    home: &str,
    tenancy: &Tenancy,
    objects: &'a [Grant],
) -> Vec<(&'a Grant, Planned)> {
    let mut objects: Vec<_> = objects
        .iter()
        .map(|object| (object.namespace().unwrap_or_default(), object))
        .collect();
    objects.sort_by_key(|(namespace, object)| {
        (
            namespace != home,
            object.creation_timestamp(),
            object.name_any(),
        )
    });
    let mut counts = BTreeMap::<String, usize>::new();
    let mut total = 0;
    let mut admit = |namespace: &str, grant| {
        let count = counts.entry(namespace.to_owned()).or_default();
        let limit = if *count >= TENANT_GRANTS_MAX {
            format!("a tenant can have at most {TENANT_GRANTS_MAX} Grants")
        } else if total >= ALL_TENANTS_GRANTS_MAX {
            format!("all tenants together can have at most {ALL_TENANTS_GRANTS_MAX} Grants")
        } else {
            *count += 1;
            total += 1;
            return Ok(grant);
        };
        Err(("TooManyGrants", format!("{limit}: merge or delete some")))
    };
    let planned = |(namespace, object): (String, &'a Grant)| {
        let planned = match tenancy.standing(&namespace) {
            _ if namespace == home => Ok(GrantSpec::from(&object.spec)),
            Standing::Tenant(prefix) => {
                confined(object, prefix).and_then(|grant| admit(&namespace, grant))
            }
            Standing::Pending => Err((TENANT_NOT_READY, tenancy::tenant_not_ready(&namespace))),
            Standing::Plain | Standing::Ignored => Err((
                IGNORED,
                format!(
                    "a Grant takes effect only in namespace {home} or in a tenant, and {namespace} is not a tenant"
                ),
            )),
        };
        (object, planned)
    };
    objects.into_iter().map(planned).collect()
}

fn confined(object: &Grant, prefix: &str) -> Planned {
    let refuse = |message: String| Err(("Refused", message));
    if object.spec.allow.contains(&Allowed::Monitor) {
        return refuse(
            "a tenant cannot grant monitor: remove it, or ask an administrator".to_owned(),
        );
    }
    let mut grant = GrantSpec::from(&object.spec);
    let lists = [
        &grant.service_accounts,
        &grant.users,
        &grant.user_groups,
        &grant.certificates,
        &grant.topics,
        &grant.groups,
    ];
    let credentials = grant.tokens.len() + grant.scram_users.len();
    let entries = credentials + lists.iter().map(|list| list.len()).sum::<usize>();
    if entries > TENANT_ENTRIES_MAX {
        return refuse(format!(
            "the lists have {entries} entries; a tenant's Grant can have {TENANT_ENTRIES_MAX}"
        ));
    }
    for pattern in grant.topics.iter_mut().chain(&mut grant.groups) {
        *pattern = prefixed(prefix, pattern);
    }
    // Validate the grant here instead of letting the brokers reject it. After a rejection, the
    // grant's previous version would stay in force on the brokers without counting against the
    // tenant's limits.
    grant.fault().map_or(Ok(grant), refuse)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::fixtures::tenancy;
    use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
    use serde_json::{Value, json};

    fn object(namespace: &str, second: usize, changes: &Value) -> Grant {
        let mut spec =
            json!({"serviceAccounts": ["other/*"], "topics": ["orders"], "allow": ["read"]});
        spec.as_object_mut()
            .unwrap()
            .extend(changes.as_object().unwrap().clone());
        let mut object = Grant::new(&format!("g{second}"), serde_json::from_value(spec).unwrap());
        object.metadata.namespace = Some(namespace.to_owned());
        let created = jiff::Timestamp::from_second(second.try_into().unwrap()).unwrap();
        object.metadata.creation_timestamp = Some(Time(created));
        object
    }

    fn planned(namespace: &str, changes: &Value) -> Planned {
        plan("home", &tenancy(), &[object(namespace, 0, changes)])
            .remove(0)
            .1
    }

    #[test]
    fn a_tenant_grants_only_what_has_its_prefix() {
        let wide = json!({"topics": ["*", "other.*", "n.orders", "n*"], "groups": ["*"], "userGroups": ["corp:b"]});
        let grant = planned("n", &wide).unwrap();
        assert_eq!(grant.topics, ["n.*", "n.other.*", "n.orders", "n.n*"]);
        assert_eq!(
            (grant.groups, grant.user_groups),
            (vec!["n.*".to_owned()], vec!["corp:b".to_owned()])
        );
        assert_eq!(planned("home", &wide).unwrap().topics[0], "*");
    }

    #[test]
    fn what_a_namespace_may_not_grant_has_a_reason() {
        let monitor = json!({"allow": ["read", "monitor"]});
        assert!(planned("home", &monitor).is_ok());
        for (namespace, changes, reason) in [
            ("n", monitor, "Refused"),
            (
                "n",
                json!({"topics": vec!["t"; TENANT_ENTRIES_MAX]}),
                "Refused",
            ),
            ("n", json!({"topics": ["*x"]}), "Refused"),
            ("waiting", json!({}), TENANT_NOT_READY),
            ("plain", json!({}), IGNORED),
            ("stranger", json!({}), IGNORED),
        ] {
            assert_eq!(
                planned(namespace, &changes).unwrap_err().0,
                reason,
                "{namespace}: {changes}"
            );
        }
        let without_tenancy = [object("n", 0, &json!({}))];
        assert!(
            plan("home", &Tenancy::default(), &without_tenancy)[0]
                .1
                .is_err()
        );
    }

    #[test]
    fn the_oldest_grants_count_and_the_administrator_always_has_room() {
        let mut tenancy = tenancy();
        let mut objects = vec![object("home", 9_999, &json!({}))];
        let mut accepted = |teams: std::ops::Range<usize>| {
            for team in teams.map(|team| format!("t{team}")) {
                tenancy
                    .tenants
                    .insert(team.clone(), Some(format!("{team}.")));
                objects.extend(
                    (0..2 * TENANT_GRANTS_MAX)
                        .rev()
                        .map(|second| object(&team, second, &json!({}))),
                );
            }
            let planned = plan("home", &tenancy, &objects).into_iter();
            planned
                .filter(|(_, planned)| planned.is_ok())
                .map(|(object, _)| object.name_any())
                .collect::<Vec<_>>()
        };
        let one = accepted(0..1);
        assert_eq!(one.len(), 1 + TENANT_GRANTS_MAX);
        assert_eq!(
            [&one[0], &one[1], &one[TENANT_GRANTS_MAX]],
            ["g9999", "g0", "g31"]
        );
        assert_eq!(accepted(1..100).len(), 1 + ALL_TENANTS_GRANTS_MAX);
    }
}
