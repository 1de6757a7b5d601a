//! The principals that send requests in the authorization matrix test, and their grants.

use super::world::World;
use crate::caller::{Caller, NO_BODY, items};
use anyhow::Result;
use serde_json::{Value, json};
use sha2::{Digest, Sha256};
use std::fmt;

/// A set of permissions.
pub(super) type Permissions = u8;
pub(super) const NONE: Permissions = 0;
pub(super) const PUBLISH: Permissions = 1;
pub(super) const READ: Permissions = 2;
pub(super) const MANAGE: Permissions = 4;
pub(super) const MONITOR: Permissions = 8;
/// All permissions. `monitor` is not listed, because `read` implies it.
pub(super) const ALL: Permissions = PUBLISH | READ | MANAGE;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Principal {
    Anonymous,
    /// A principal with these permissions on the topics and groups that the test requests refer to.
    Team {
        topic: Permissions,
        group: Permissions,
    },
    /// A principal with every permission, but only on topics and groups that the test requests do
    /// not refer to.
    OtherTeam,
    /// A principal that had every permission on the test's topics and groups, until its grants were
    /// revoked.
    Revoked,
    /// A principal with these permissions on the pattern `*`, that is, on all topics and groups.
    Wildcard(Permissions),
    Administrator,
}

/// The permissions that an operation requires.
#[derive(Clone, Copy, Debug)]
pub(super) enum Need {
    Nothing,
    Token,
    /// Requires permissions on both the topic and the group. The first field lists alternative
    /// permission sets for the topic, and any one of them is enough. The second field is the
    /// permission set required on the group.
    Grants(&'static [Permissions], Permissions),
    /// Like `Grants`, but with alternatives for the group too. The principal needs one of the
    /// permission sets in the first field on the topic, and one of the sets in the second field on
    /// the group.
    Either(&'static [Permissions], &'static [Permissions]),
    /// Requires the `read` or `monitor` permission on the pattern `*`, that is, on all topics.
    ReadAllTopics,
    Administrator,
}

impl Need {
    pub(super) fn is_met_by(self, principal: Principal) -> bool {
        let (topic, group) = match principal {
            Principal::Anonymous => return matches!(self, Self::Nothing),
            Principal::Administrator => return true,
            Principal::Team { topic, group } => (topic, group),
            Principal::Wildcard(permissions) => (permissions, permissions),
            Principal::OtherTeam | Principal::Revoked => (NONE, NONE),
        };
        match self {
            Self::Nothing | Self::Token => true,
            Self::Grants(any, of_group) => {
                any.iter().any(|set| set & !topic == 0) && of_group & !group == 0
            }
            Self::Either(any, of_group) => of_group
                .iter()
                .any(|set| Self::Grants(any, *set).is_met_by(principal)),
            Self::ReadAllTopics => {
                matches!(principal, Principal::Wildcard(_)) && topic & (READ | MONITOR) != 0
            }
            Self::Administrator => false,
        }
    }

    /// Returns the principals that have exactly the required permissions.
    pub(super) fn least(self) -> Vec<Principal> {
        match self {
            Self::Nothing => vec![Principal::Anonymous],
            Self::Token => vec![Principal::Team {
                topic: NONE,
                group: NONE,
            }],
            Self::Grants(any, group) => any
                .iter()
                .map(|topic| Principal::Team {
                    topic: *topic,
                    group,
                })
                .collect(),
            Self::Either(any, of_group) => {
                let pairs = any.iter().cycle().zip(of_group);
                pairs
                    .map(|(topic, group)| Principal::Team {
                        topic: *topic,
                        group: *group,
                    })
                    .collect()
            }
            Self::ReadAllTopics => vec![Principal::Wildcard(READ), Principal::Wildcard(MONITOR)],
            Self::Administrator => vec![Principal::Administrator],
        }
    }
}

impl Principal {
    /// Returns the principals that are used to test the rejection of requests. Each principal is
    /// tested with every operation for which it lacks the required permissions.
    pub(super) fn insufficient() -> Vec<Self> {
        let mut all = vec![
            Self::Anonymous,
            Self::OtherTeam,
            Self::Revoked,
            Self::Wildcard(ALL),
            Self::Wildcard(ALL & !READ),
            Self::Wildcard(MONITOR),
        ];
        all.extend(
            [
                NONE,
                PUBLISH,
                MONITOR,
                ALL & !PUBLISH,
                ALL & !READ,
                ALL & !MANAGE,
            ]
            .map(|topic| Self::Team { topic, group: ALL }),
        );
        all.extend(
            [NONE, PUBLISH, READ, MANAGE, MONITOR].map(|group| Self::Team { topic: ALL, group }),
        );
        all.push(Self::Team {
            topic: NONE,
            group: NONE,
        });
        all
    }

    /// Returns the grants of a principal that needs them.
    pub(super) fn grants(self) -> Option<[Grant<'static>; 2]> {
        let (pattern, topic, group) = match self {
            Self::Anonymous | Self::Administrator => return None,
            Self::Team { topic, group } => ("team.*", topic, group),
            Self::OtherTeam => ("other.*", ALL, ALL),
            Self::Revoked => ("team.*", ALL, ALL),
            Self::Wildcard(permissions) => ("*", permissions, permissions),
        };
        Some([("topics", pattern, topic), ("groups", pattern, group)])
    }

    /// Creates this principal's grants, and waits until every broker knows them. Returns a client
    /// that authenticates as the principal.
    pub(super) async fn create(self, world: &World, is_user: bool) -> Result<Caller> {
        let Some(grants) = self.grants() else {
            return Ok(match self {
                Self::Anonymous => world.admin.with_token(None),
                _ if is_user => world.user("ops"),
                _ => world.admin.clone(),
            });
        };
        let account = if is_user {
            Account::create_user(world, &grants).await?
        } else {
            Account::create(world, &grants).await?
        };
        if self == Self::Revoked {
            account.revoke(world, 0).await?;
            account.revoke(world, 1).await?;
            account.await_grants(0).await?;
        }
        Ok(account.caller)
    }
}

impl fmt::Display for Principal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {
            Self::Team { topic, group } => {
                write!(f, "topic {:?} and group {:?}", names(topic), names(group))
            }
            Self::Wildcard(permissions) => write!(f, "{:?} on *", names(permissions)),
            _ => write!(f, "{self:?}"),
        }
    }
}

fn names(permissions: Permissions) -> Vec<&'static str> {
    let all = [
        (PUBLISH, "publish"),
        (READ, "read"),
        (MANAGE, "manage"),
        (MONITOR, "monitor"),
    ];
    all.into_iter()
        .filter(|(one, _)| permissions & one != 0)
        .map(|(_, name)| name)
        .collect()
}

/// The kind of resource (`topics`, `groups` or both), a name or pattern, and the permissions on it.
pub(super) type Grant<'a> = (&'a str, &'a str, Permissions);

/// A service account or token with grants of its own.
pub(super) struct Account {
    name: String,
    pub(super) caller: Caller,
}

impl Account {
    /// Creates a service account, which remains a valid principal without any grant.
    pub(super) async fn create(world: &World, grants: &[Grant<'_>]) -> Result<Self> {
        let name = world.unique("account");
        let holder = json!({"service_accounts": [format!("shop/{name}")]});
        Self {
            caller: world.service_account(&name),
            name,
        }
        .granted(world, holder, grants)
        .await
    }

    /// Creates an OIDC user that gets its grants through one of its user groups.
    async fn create_user(world: &World, grants: &[Grant<'_>]) -> Result<Self> {
        let name = world.unique("users");
        let holder = json!({"user_groups": [format!("corp:{name}")]});
        Self {
            caller: world.user(&name),
            name,
        }
        .granted(world, holder, grants)
        .await
    }

    /// Creates an account that authenticates with a static token. The token is valid only while at
    /// least one grant lists it.
    pub(super) async fn create_token(world: &World, grants: &[Grant<'_>]) -> Result<Self> {
        let name = world.unique("pst_token");
        let hash: String = Sha256::digest(&name)
            .iter()
            .map(|byte| format!("{byte:02x}"))
            .collect();
        let account = Self {
            caller: world.admin.with_token(Some(name.clone())),
            name,
        };
        account
            .granted(world, json!({"tokens": [{"sha256": hash}]}), grants)
            .await
    }

    async fn granted(self, world: &World, mut grant: Value, grants: &[Grant<'_>]) -> Result<Self> {
        let grants: Vec<_> = grants
            .iter()
            .filter(|(.., permissions)| *permissions != NONE)
            .collect();
        for (index, (lists, pattern, permissions)) in grants.iter().enumerate() {
            (grant["topics"], grant["groups"], grant["allow"]) =
                (json!([]), json!([]), json!(names(*permissions)));
            lists
                .split(' ')
                .for_each(|list| grant[list] = json!([pattern]));
            world
                .admin
                .call(
                    1,
                    &format!("PUT /admin/grants/{}-{index}", self.name),
                    &grant,
                )
                .await?;
        }
        self.await_grants(grants.len()).await?;
        Ok(self)
    }

    /// Deletes a grant by its index.
    pub(super) async fn revoke(&self, world: &World, index: usize) -> Result<()> {
        world
            .admin
            .send(
                1,
                &format!("DELETE /admin/grants/{}-{index}", self.name),
                NO_BODY,
            )
            .await
            .map(drop)
    }

    /// Waits until every broker reports this number of grants.
    pub(super) async fn await_grants(&self, count: usize) -> Result<()> {
        self.caller
            .everywhere("/session", |session| {
                items(&session.json()["grants"]).len() == count
            })
            .await
    }
}
