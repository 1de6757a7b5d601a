//! Presents grants as read-only Kafka access control entries.
//!
//! A service account appears as the principal `ServiceAccount:namespace/name`, and the tokens of a
//! grant appear as `Grant:name`. OIDC users and their groups appear as `OidcUser:issuer:name` and
//! `OidcGroup:issuer:name`, SCRAM users as `ScramUser:name`, and certificates as `Certificate:name`.
//!
//! The principal type `User` is deliberately not used. MirrorMaker can copy these entries to a
//! Kafka cluster, where `User` entries could grant permissions by accident.

use super::{CodedResult, outcomes};
use crate::access::{DEAD_LETTERS, GrantSpec, GrantSpecs, Permission};
use crate::kafka::codec::{Malformed, Reader, Writer};
use crate::kafka::{Api, Code};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The maximum number of entries in one response. A grant expands to one entry for each combination
/// of its principals, names and operations.
const ENTRIES_MAX: usize = 50_000;

/// Two values that can appear in every enum field of a filter. `UNKNOWN` is a type that the client
/// does not know, and a filter that contains it is rejected. `ANY` is a wildcard.
const UNKNOWN: i8 = 0;
const ANY: i8 = 1;
/// Kafka's codes for the types of resource that an access control entry can apply to.
const TOPIC: i8 = 2;
const GROUP: i8 = 3;
const TRANSACTIONAL_ID: i8 = 5;
/// Pattern types. A filter with the type `MATCH` selects every literal, prefixed or wildcard
/// pattern that matches the filter's resource name.
const MATCH: i8 = 2;
const LITERAL: i8 = 3;
const PREFIXED: i8 = 4;
/// The permission type of every entry. Grants can only allow operations, and cannot deny them.
const ALLOW: i8 = 3;
/// Kafka's codes for the operations that an access control entry can allow.
const READ: i8 = 3;
const WRITE: i8 = 4;
const CREATE: i8 = 5;
const DELETE: i8 = 6;
const ALTER: i8 = 7;
const DESCRIBE: i8 = 8;
const DESCRIBE_CONFIGS: i8 = 10;
const ALTER_CONFIGS: i8 = 11;

/// The resource of a Kafka access control entry, as its resource type, its name and its pattern
/// type (literal or prefixed).
type Resource = (i8, String, i8);
/// The principals and operations that are allowed on each resource.
pub type Acls = BTreeMap<Resource, BTreeSet<(Arc<str>, i8)>>;

/// A DescribeAcls request.
#[derive(Clone, Debug)]
pub struct Filter {
    resource_type: i8,
    name: Option<String>,
    pattern_type: i8,
    principal: Option<String>,
    host: Option<String>,
    operation: i8,
    permission: i8,
}

impl Filter {
    /// Parses the body of a DescribeAcls request.
    ///
    /// # Errors
    /// Fails with [`Malformed`] if the body cannot be decoded.
    pub fn read(from: &mut Reader<'_>) -> Result<Self, Malformed> {
        Ok(Self {
            resource_type: from.i8()?,
            name: from.nullable_string()?.map(str::to_owned),
            pattern_type: from.i8()?,
            principal: from.nullable_string()?.map(str::to_owned),
            host: from.nullable_string()?.map(str::to_owned),
            operation: from.i8()?,
            permission: from.i8()?,
        })
    }

    /// Expands the grants into entries, and returns those that the filter selects.
    ///
    /// # Errors
    /// Fails if the filter has an unknown type, or selects too many entries.
    pub fn select(&self, grants: &GrantSpecs) -> Result<Acls, (Code, Arc<str>)> {
        if [
            self.resource_type,
            self.pattern_type,
            self.operation,
            self.permission,
        ]
        .contains(&UNKNOWN)
        {
            return Err((
                Code::InvalidRequest,
                "the filter contains an unknown type".into(),
            ));
        }
        let mut acls = Acls::new();
        let mut entries = 0;
        if ![ANY, ALLOW].contains(&self.permission)
            || self.host.as_ref().is_some_and(|host| host != "*")
        {
            return Ok(acls);
        }
        for (name, grant) in grants {
            let mut principals = principals(name, grant);
            principals.retain(|principal| {
                self.principal
                    .as_deref()
                    .is_none_or(|wanted| wanted == &**principal)
            });
            if principals.is_empty() {
                continue;
            }
            let selected = permissions(grant)
                .into_iter()
                .filter(|(resource, operation)| {
                    [ANY, *operation].contains(&self.operation) && self.selects(resource)
                });
            for (resource, operation) in selected {
                entries += principals.len();
                if entries > ENTRIES_MAX {
                    let message = format!(
                        "more than {ENTRIES_MAX} entries match; filter by principal or resource"
                    );
                    return Err((Code::PolicyViolation, message.into()));
                }
                let allowed = principals
                    .iter()
                    .map(|principal| (Arc::clone(principal), operation));
                acls.entry(resource).or_default().extend(allowed);
            }
        }
        Ok(acls)
    }

    fn selects(&self, (resource_type, name, pattern_type): &Resource) -> bool {
        let fits = |wanted: &str| match (self.pattern_type, *pattern_type) {
            (MATCH, PREFIXED) => wanted.starts_with(name.as_str()),
            (MATCH, _) => name == wanted || name == "*",
            _ => name == wanted,
        };
        [ANY, *resource_type].contains(&self.resource_type)
            && [ANY, MATCH, *pattern_type].contains(&self.pattern_type)
            && self.name.as_deref().is_none_or(fits)
    }
}

fn principals(name: &str, grant: &GrantSpec) -> Vec<Arc<str>> {
    let lists = [
        ("ServiceAccount", &grant.service_accounts),
        ("OidcUser", &grant.users),
        ("OidcGroup", &grant.user_groups),
        ("Certificate", &grant.certificates),
    ];
    let named = lists
        .into_iter()
        .flat_map(|(kind, names)| names.iter().map(move |name| format!("{kind}:{name}")));
    let scram_users = grant.scram_users.iter();
    named
        .chain(scram_users.map(|user| format!("ScramUser:{}", user.name)))
        .chain(grant.tokens.first().map(|_| format!("Grant:{name}")))
        .map(Arc::from)
        .collect()
}

/// Returns the operations that a grant allows, with their resources.
fn permissions(grant: &GrantSpec) -> BTreeSet<(Resource, i8)> {
    let mut all = BTreeSet::new();
    let mut allow = |resource_type, pattern: &str, operations: &[i8]| {
        let resource = match pattern.strip_suffix('*') {
            None | Some("") => (resource_type, pattern.to_owned(), LITERAL),
            Some(prefix) => (resource_type, prefix.to_owned(), PREFIXED),
        };
        all.extend(
            operations
                .iter()
                .map(|operation| (resource.clone(), *operation)),
        );
    };
    for action in &grant.allow {
        let (on_topics, on_groups): (&[i8], &[i8]) = match action {
            Permission::Publish => (&[WRITE, DESCRIBE, DESCRIBE_CONFIGS], &[]),
            Permission::Read => (&[READ, DESCRIBE, DESCRIBE_CONFIGS], &[READ, DESCRIBE]),
            Permission::Manage => (
                &[
                    CREATE,
                    DELETE,
                    ALTER,
                    ALTER_CONFIGS,
                    DESCRIBE,
                    DESCRIBE_CONFIGS,
                ],
                &[DELETE],
            ),
            Permission::Monitor => (&[DESCRIBE, DESCRIBE_CONFIGS], &[DESCRIBE]),
            _ => (&[], &[]),
        };
        for topic in &grant.topics {
            allow(TOPIC, topic, on_topics);
            if matches!(action, Permission::Read | Permission::Monitor) && !topic.ends_with('*') {
                allow(TOPIC, &format!("{topic}{DEAD_LETTERS}"), on_topics);
            }
        }
        let on_transactions: &[i8] = if *action == Permission::Publish {
            &[WRITE, DESCRIBE]
        } else {
            &[DESCRIBE]
        };
        for group in &grant.groups {
            allow(GROUP, group, on_groups);
            allow(TRANSACTIONAL_ID, group, on_transactions);
        }
    }
    all
}

/// Reads a CreateAcls or DeleteAcls request. An entry to create is encoded like a filter.
///
/// # Errors
/// [`Malformed`].
pub fn read_changes(from: &mut Reader<'_>) -> Result<Vec<Filter>, Malformed> {
    let changes = from.list(|from| {
        let change = Filter::read(from)?;
        from.tags().map(|()| change)
    })?;
    Ok(changes.unwrap_or_default())
}

/// Writes a CreateAcls or DeleteAcls response that refuses every change, with the code of a Kafka
/// cluster that keeps no ACLs.
pub fn refuse_changes(to: &mut Writer, api: Api, changes: &[Filter]) {
    let why = "Pubsub has grants instead of ACLs: use `pubsub grant set` and `pubsub grant delete`, \
        or a Grant resource";
    let refusal: CodedResult = Err((Code::SecurityDisabled, why.into()));

    let mut write_outcome = outcomes();
    to.i32(0).list(changes, |to, _| {
        write_outcome(to, &refusal);
        if api == Api::DeleteAcls {
            to.list(&[(); 0], |_, ()| {});
        }
        to.tags();
    });
    to.tags();
}

/// Writes the DescribeAcls response, which contains either the selected entries or an error.
pub fn respond(to: &mut Writer, acls: Result<Acls, (Code, Arc<str>)>) {
    let (outcome, acls): (CodedResult, Vec<_>) = match acls {
        Ok(acls) => (Ok(()), acls.into_iter().collect()),
        Err(error) => (Err(error), Vec::new()),
    };
    outcomes()(to.i32(0), &outcome);
    to.list(
        &acls,
        |to, ((resource_type, name, pattern_type), entries)| {
            to.i8(*resource_type).string(name).i8(*pattern_type);
            to.list(&Vec::from_iter(entries), |to, (principal, operation)| {
                to.string(principal)
                    .string("*")
                    .i8(*operation)
                    .i8(ALLOW)
                    .tags();
            });
            to.tags();
        },
    );
    to.tags();
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use serde_json::json;

    const ALL: Filter = Filter {
        resource_type: ANY,
        name: None,
        pattern_type: ANY,
        principal: None,
        host: None,
        operation: ANY,
        permission: ANY,
    };

    fn grants() -> GrantSpecs {
        let grants = json!({
            "billing": {"tokens": [{"sha256": "ab"}], "topics": ["orders"], "groups": ["bill*"], "allow": ["read"]},
            "shop": {"service_accounts": ["shop/web"], "topics": ["ord*"], "allow": ["publish"]},
            "ops": {"service_accounts": ["ops/*"], "topics": ["*"], "allow": ["manage"]},
        });
        serde_json::from_value(grants).unwrap()
    }

    fn names(filter: &Filter) -> Vec<String> {
        filter
            .select(&grants())
            .unwrap()
            .into_keys()
            .map(|(_, name, _)| name)
            .collect()
    }

    #[test]
    fn a_grant_becomes_entries_that_name_no_token() {
        let filter = Filter {
            principal: Some("Grant:billing".to_owned()),
            operation: READ,
            ..ALL
        };
        let entries = BTreeSet::from([(Arc::from("Grant:billing"), READ)]);
        let expected = [
            (TOPIC, "orders", LITERAL),
            (TOPIC, "orders.dead", LITERAL),
            (GROUP, "bill", PREFIXED),
        ];
        let expected = expected
            .map(|(kind, name, pattern)| ((kind, name.to_owned(), pattern), entries.clone()));
        assert_eq!(filter.select(&grants()).unwrap(), Acls::from(expected));
    }

    #[test]
    fn group_patterns_cover_transactional_ids_and_publish_writes_with_them() {
        let writes = Filter {
            resource_type: TRANSACTIONAL_ID,
            operation: WRITE,
            ..ALL
        };
        let mut grants = grants();
        assert!(writes.select(&grants).unwrap().is_empty());
        grants
            .get_mut("billing")
            .unwrap()
            .allow
            .insert(Permission::Publish);
        let resources: Vec<_> = writes.select(&grants).unwrap().into_keys().collect();
        assert_eq!(resources, [(TRANSACTIONAL_ID, "bill".to_owned(), PREFIXED)]);
    }

    #[test]
    fn users_have_their_own_principal_types_and_monitor_only_describes() {
        let grant = json!({"users": ["corp:a"], "user_groups": ["corp:b"], "groups": ["g"], "allow": ["monitor"]});
        let grants = serde_json::from_value(json!({"watch": grant})).unwrap();
        let entries = ["OidcGroup:corp:b", "OidcUser:corp:a"]
            .map(|principal| (Arc::from(principal), DESCRIBE));
        assert_eq!(
            ALL.select(&grants).unwrap()[&(GROUP, "g".to_owned(), LITERAL)],
            BTreeSet::from(entries)
        );
    }

    #[test]
    fn filters_select_as_in_kafka() {
        let named = |name: &str, pattern_type| Filter {
            name: Some(name.to_owned()),
            pattern_type,
            ..ALL
        };
        assert_eq!(
            names(&ALL),
            ["*", "ord", "orders", "orders.dead", "bill", "bill"]
        );
        assert_eq!(names(&named("orders", MATCH)), ["*", "ord", "orders"]);
        assert_eq!(names(&named("orders", ANY)), ["orders"]);
        assert_eq!(names(&named("ord", PREFIXED)), ["ord"]);
        assert_eq!(
            names(&Filter {
                resource_type: GROUP,
                ..ALL
            }),
            ["bill"]
        );
        assert_eq!(
            names(&Filter {
                operation: WRITE,
                ..ALL
            }),
            ["ord"]
        );
        let host = Some("10.0.0.1".to_owned());
        for nothing in [
            named("ord", LITERAL),
            Filter {
                permission: 2,
                ..ALL
            },
            Filter { host, ..ALL },
        ] {
            assert!(names(&nothing).is_empty(), "{nothing:?}");
        }
        assert_eq!(
            named("ord", UNKNOWN).select(&grants()).unwrap_err().0,
            Code::InvalidRequest
        );
    }

    #[test]
    fn a_response_does_not_grow_with_the_product_of_a_grants_lists() {
        let many = |prefix| (0..200).map(|index| format!("{prefix}{index}")).collect();
        let allow = BTreeSet::from([Permission::Manage]);
        let mut grant = GrantSpec::default();
        grant.service_accounts = many("a/");
        grant.topics = many("t");
        grant.allow = allow;
        let grants = GrantSpecs::from([("large".to_owned(), grant)]);
        assert_eq!(ALL.select(&grants).unwrap_err().0, Code::PolicyViolation);
        assert_eq!(
            Filter {
                name: Some("t7".to_owned()),
                ..ALL
            }
            .select(&grants)
            .unwrap()
            .len(),
            1
        );
    }
}
