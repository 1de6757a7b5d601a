//! Authorization checks for a principal, and the messages of denials.

use super::{Credential, Denied, Principal, Via, certificate, end_user};
use pubsub_core::access::{Action, Identity, Permission, Rights, What, quoted};
use std::sync::Arc;
use std::time::Duration;

/// The maximum length of the signed ticket in a session cookie, in bytes. Browsers drop a cookie of
/// more than 4,096 bytes, and some count the cookie's attributes toward that size.
const SESSION_TICKET_BYTES_MAX: usize = 3_900;
const GROUPS_OMITTED: &str = "; no grant for a user group applies, because the issuer left the user's groups \
    out of the token (group overage: Entra ID does this above 200 groups). Have the issuer send only the \
    groups that are assigned to the application, or use app roles";

/// What a principal may see at one point in time.
#[derive(Clone)]
pub(crate) enum Visibility {
    All,
    Granted(Arc<Rights>),
    Nothing,
}

impl Visibility {
    pub(crate) fn shows(&self, shown: impl Fn(&Rights) -> bool) -> bool {
        match self {
            Self::All => true,
            Self::Granted(rights) => shown(rights),
            Self::Nothing => false,
        }
    }

    /// Returns whether the two certainly show the same, without comparing their grants.
    pub(crate) fn is_same(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Granted(own), Self::Granted(other)) => Arc::ptr_eq(own, other),
            (Self::All, Self::All) | (Self::Nothing, Self::Nothing) => true,
            _ => false,
        }
    }
}

impl Principal {
    /// Returns the caller's identity and rights, or the reason why the caller is denied. Returns
    /// `None` for a principal whose token is not checked, such as the system, or any client while
    /// authentication is off.
    pub(crate) fn rights(&self) -> Option<Result<(Identity, Arc<Rights>), Denied>> {
        if let Self::EndUser { known, .. } = self {
            return Some(Err(end_user::refusal(known)));
        }
        let Self::Somebody { access, known, .. } = self else {
            return None;
        };
        Some(
            access
                .valid(known)
                .and_then(|subject| access.decide(subject, |rights| Ok((subject.clone(), rights)))),
        )
    }

    /// Returns the authenticated caller, if there is one.
    pub(crate) fn identity(&self) -> Option<&Identity> {
        match self {
            Self::Somebody {
                known: Ok(credential),
                ..
            } => Some(&credential.identity),
            _ => None,
        }
    }

    /// Returns the caller's identity in a form that can be stored, for example in a queue's
    /// dead-letter settings. For an OIDC user, the result keeps only the OIDC groups that currently
    /// give the user rights.
    pub(crate) fn to_store(&self) -> Option<Identity> {
        let Self::Somebody {
            access,
            known: Ok(Credential { identity, .. }),
            ..
        } = self
        else {
            return None;
        };
        Some(access.rights(identity).without_unused_groups(identity))
    }

    /// Returns the caller's actual rights, or `None` if the caller has no valid token. In `warn`
    /// mode, authorization checks allow every request, but this method still returns only the
    /// rights that were granted.
    fn held(&self) -> Option<Arc<Rights>> {
        let Self::Somebody { access, known, .. } = self else {
            return None;
        };
        Some(access.rights(access.valid(known).ok()?))
    }

    /// Returns the name of the tenant that the caller is a member of. If there are several, returns
    /// the name that sorts first. An end user counts toward the tenant of the token's issuer.
    pub(crate) fn tenant(&self) -> Option<Arc<str>> {
        self.issuer_or_self().held()?.tenants().next().cloned()
    }

    /// Returns whether the caller is a member of `tenant`.
    pub(crate) fn is_member(&self, tenant: &str) -> bool {
        self.held()
            .is_some_and(|rights| rights.tenants().any(|name| **name == *tenant))
    }

    /// Returns whether the principal is an administrator or the system. With authentication off, no
    /// client is an administrator.
    pub(crate) fn is_administrator(&self) -> bool {
        matches!(self, Self::System) || self.held().is_some_and(|rights| rights.is_administrator())
    }

    /// Returns whether the token was signed with a key that this broker has not fetched yet. If so,
    /// wait for [`Principal::key_fetched`] and then verify the token again.
    pub(crate) fn awaits_key(&self) -> bool {
        matches!(self.issuer_or_self(), Self::Somebody { access, known: Err(Denied::KeyPending(_)), .. } if !access.only_warns())
    }

    /// Waits, for a few seconds at most, until the keys of the token's issuer have been fetched
    /// again.
    pub(crate) async fn key_fetched(&self) {
        if let Self::Somebody {
            access,
            known: Err(Denied::KeyPending(name)),
            ..
        } = self.issuer_or_self()
            && let Some(issuer) = access.0.config.issuers.named(name)
        {
            issuer.fetched().await;
        }
    }

    /// Returns the principal's name for the audit log.
    pub(crate) fn name(&self) -> String {
        match (self, self.identity()) {
            (_, Some(subject)) => subject.to_string(),
            (
                Self::EndUser {
                    known: Ok(user), ..
                },
                None,
            ) => user.name().to_string(),
            (Self::System, None) => "system".to_owned(),
            _ => "anonymous".to_owned(),
        }
    }

    /// Returns the remaining lifetime of the caller's token in milliseconds, or 0 if it does not
    /// expire.
    pub(crate) fn left_ms(&self) -> i64 {
        match self {
            Self::Somebody {
                known: Ok(Credential { ends, .. }),
                ..
            } if *ends < i64::MAX => (ends - crate::clock::wall_ms()).max(1),
            Self::EndUser {
                known: Ok(user), ..
            } => (user.expires_ms() - crate::clock::wall_ms()).max(1),
            _ => 0,
        }
    }

    /// Returns whether the request arrived over an encrypted connection.
    pub(crate) fn is_encrypted(&self) -> bool {
        matches!(
            self,
            Self::Somebody {
                via: Some(Via {
                    encrypted: true,
                    ..
                }),
                ..
            }
        )
    }

    /// Checks that the principal may perform `action` on `what`. A change to the grants takes
    /// effect as soon as this broker learns of it.
    ///
    /// # Errors
    /// See [`Denied`]. In `warn` mode, fails only for an end user.
    pub(crate) fn may(&self, action: Action, what: What<'_>) -> Result<(), Denied> {
        self.check(|subject, rights| match rights.allow(action, what) {
            Some(_) => Ok(()),
            None => Err(format!(
                "{subject} may not {action} {what}: {}",
                Self::missing_grant(subject, action.into(), what)
            )),
        })
    }

    /// Checks that the principal may describe `what`, including its offsets and lag. Both `monitor`
    /// and `read` allow this.
    ///
    /// # Errors
    /// See [`Principal::may`].
    pub(crate) fn may_monitor(&self, what: What<'_>) -> Result<(), Denied> {
        self.check(|subject, rights| match rights.monitors(what) {
            true => Ok(()),
            false => Err(format!(
                "{subject} may not read {what}: {}",
                grant_for(subject, what, "read or monitor")
            )),
        })
    }

    /// Checks that the caller is authenticated.
    ///
    /// # Errors
    /// See [`Principal::may`].
    pub(crate) fn is_known(&self) -> Result<(), Denied> {
        self.check(|_, _| Ok(()))
    }

    /// Checks that the principal may see that a topic exists.
    ///
    /// # Errors
    /// See [`Principal::may`].
    pub(crate) fn may_see(&self, topic: &str) -> Result<(), Denied> {
        self.check(|subject, rights| match rights.sees(topic) {
            true => Ok(()),
            false => {
                let grant = grant_for(
                    subject,
                    What::Topic(topic),
                    "the action you need: publish, read or manage",
                );
                Err(format!(
                    "{subject} may not see topic {}: {grant}",
                    quoted(topic)
                ))
            }
        })
    }

    fn check(
        &self,
        allowed: impl Fn(&Identity, &Rights) -> Result<(), String>,
    ) -> Result<(), Denied> {
        let (access, known, via) = match self {
            Self::Somebody { access, known, via } => (access, known, *via),
            Self::EndUser { known, .. } => return Err(end_user::refusal(known)),
            Self::Undecided => return Err(Denied::Undecided),
            Self::System | Self::Anybody => return Ok(()),
        };
        let refuse = |text: String, rights: &Rights| {
            Denied::Forbidden(text + &access.prefix_hint(rights) + self.groups_hint())
        };
        let decide = |subject| {
            access.decide(subject, |rights| {
                allowed(subject, &rights).map_err(|text| refuse(text, &rights))
            })
        };
        let outcome = access
            .valid(known)
            .and_then(decide)
            .inspect_err(|denied| access.tell(denied, via));
        if access.only_warns() { Ok(()) } else { outcome }
    }

    /// Returns a hint to append to a denial message if the caller's token lacks the user's groups.
    /// The hint is empty for other callers.
    pub(crate) fn groups_hint(&self) -> &'static str {
        match self {
            Self::Somebody {
                known: Ok(credential),
                ..
            } if credential.groups_omitted => GROUPS_OMITTED,
            _ => "",
        }
    }

    /// Checks that the principal may reset or delete a group's committed offsets in `topic`. Only
    /// the permission for the topic is checked. The principal also needs `manage` for the group.
    ///
    /// # Errors
    /// See [`Principal::may`].
    pub(crate) fn may_reset(&self, topic: &str) -> Result<(), Denied> {
        let what = What::Topic(topic);
        self.check(|subject, rights| {
            if [Action::Read, Action::Manage]
                .iter()
                .any(|action| rights.allow(*action, what).is_some())
            {
                return Ok(());
            }
            let grant = grant_for(subject, what, "read or manage");
            Err(format!(
                "{subject} may not change committed offsets in {what}: {grant}"
            ))
        })
    }

    /// Returns whether this principal may see `topic` in a listing of topics.
    pub(crate) fn sees(&self, topic: &str) -> bool {
        self.lists(|rights| rights.sees(topic))
    }

    /// Returns whether this principal may see `group` in a listing of groups.
    pub(crate) fn monitors_group(&self, group: &str) -> bool {
        self.lists(|rights| rights.monitors(What::Group(group)))
    }

    /// Returns whether this principal may get a group's state in a backup export. That requires the
    /// `read` permission on the group, and `monitor` is not enough.
    pub(crate) fn may_see_group(&self, group: &str) -> bool {
        self.holds(Action::Read, What::Group(group))
    }

    /// Returns whether the principal may see health, metrics and events.
    pub(crate) fn monitors(&self) -> bool {
        self.lists(|rights| rights.monitors(What::AllTopics))
    }

    /// Returns whether the principal may create a topic under at least one name.
    pub(crate) fn manages_some_topic(&self) -> bool {
        self.lists(Rights::manages_some_topic)
    }

    /// Returns whether [`Principal::may`] would succeed.
    pub(crate) fn holds(&self, action: impl Into<Permission> + Copy, what: What<'_>) -> bool {
        self.lists(|rights| rights.allow(action, what).is_some())
    }

    /// Returns whether the principal may see an entry of a listing, by calling `shown` with the
    /// principal's rights. Unlike [`Principal::check`], this logs nothing, because omitting an
    /// entry from a listing is not a denial.
    fn lists(&self, shown: impl Fn(&Rights) -> bool) -> bool {
        self.visibility().shows(shown)
    }

    pub(crate) fn visibility(&self) -> Visibility {
        match self {
            Self::Somebody { access, .. } if access.only_warns() => Visibility::All,
            Self::Somebody { access, known, .. } => match access.valid(known) {
                Ok(subject) => Visibility::Granted(access.rights(subject)),
                Err(_) => Visibility::Nothing,
            },
            Self::Undecided | Self::EndUser { .. } => Visibility::Nothing,
            Self::System | Self::Anybody => Visibility::All,
        }
    }

    /// Returns a signed ticket for a session cookie. Returns `None` if there is no cluster secret
    /// or the caller is not authenticated. The ticket expires no later than the caller's token, so
    /// that a stolen ticket cannot be renewed forever.
    ///
    /// # Errors
    /// Fails if the user's groups do not fit into a cookie, even after dropping the groups that no
    /// grant mentions.
    pub(crate) fn session_ticket(&self, life: Duration) -> Result<Option<String>, Denied> {
        let Self::Somebody {
            access,
            known: Ok(credential),
            ..
        } = self
        else {
            return Ok(None);
        };
        let Some(secret) = &access.0.secret else {
            return Ok(None);
        };
        let sign = |identity: Identity| {
            let ticket = credential.claims(identity, life).sign(secret);
            Some(ticket).filter(|ticket| ticket.len() <= SESSION_TICKET_BYTES_MAX)
        };
        let ticket = sign(credential.identity.clone()).or_else(|| sign(self.to_store()?));
        ticket.map(Some).ok_or_else(|| {
            Denied::Forbidden(format!(
                "cannot start a login session: grants name more groups of {} than fit into a cookie; ask an \
                 administrator to give these rights through fewer groups",
                credential.identity
            ))
        })
    }

    /// Describes the grant that would give `identity` this permission.
    pub(crate) fn missing_grant(
        identity: &Identity,
        permission: Permission,
        what: What<'_>,
    ) -> String {
        grant_for(identity, what, &permission.to_string())
    }
}

fn grant_for(subject: &Identity, what: What<'_>, allow: &str) -> String {
    let who = match subject {
        Identity::ServiceAccount(name) => format!("serviceAccounts [{name}]"),
        Identity::Token(sha256) => format!("tokens [{{sha256: {sha256}}}]"),
        Identity::User(user) => format!("users [{}] (or userGroups)", user.name),
        Identity::Scram(user) => format!("scramUsers [{}]", user.name),
        Identity::Certificate(holder) => match holder.names.first() {
            Some(name) => format!("certificates [{name:?}]"),
            None => return certificate::NAMELESS.to_owned(),
        },
        _ => return "nobody may".to_owned(),
    };
    let names = match what {
        What::Topic(name) => format!("topics [{}]", quoted(name)),
        What::Group(name) | What::Transaction(name) => format!("groups [{}]", quoted(name)),
        What::AllTopics => "topics [\"*\"]".to_owned(),
        What::Cluster => {
            return "only administrators may do this: use a service account or user listed in \
            PUBSUB_ADMINS, or an administrator token from `pubsub token`"
                .to_owned();
        }
    };
    format!(
        "this requires a Grant with {who}, {names} and allow [{allow}] (without Kubernetes: `pubsub grant set`)"
    )
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::auth::{Access, AccessConfig, AccessMode};
    use crate::cooldown::LOGGED_MAX;
    use pubsub_client::peer_auth::PeerSecret;
    use pubsub_client::ticket;
    use pubsub_core::access::Subject;
    use pubsub_core::control::image::Image;
    use tokio::sync::watch;

    fn access(mode: AccessMode) -> Access {
        let secret = Arc::new(PeerSecret::new("the secret of this cluster").unwrap());
        let (_, images) = watch::channel(None);
        Access::new(
            AccessConfig {
                mode,
                ..AccessConfig::default()
            },
            Some(secret),
            images,
            || true,
        )
    }

    #[test]
    fn nobody_is_asked_unless_it_is_wanted_and_a_warning_refuses_nothing() {
        assert_eq!(
            access(AccessMode::Off)
                .who(None, None)
                .may(Action::Manage, What::Cluster),
            Ok(())
        );
        assert_eq!(
            access(AccessMode::Warn)
                .who(None, None)
                .may(Action::Manage, What::Cluster),
            Ok(())
        );
        assert!(access(AccessMode::Warn).who(None, None).sees("a"));
        let refused = access(AccessMode::On)
            .who(None, None)
            .may(Action::Publish, What::Topic("a"))
            .unwrap_err();
        assert!(matches!(refused, Denied::Unknown(why) if why.contains("Bearer")));
        assert!(!access(AccessMode::On).who(None, None).sees("a"));
    }

    #[test]
    fn a_cluster_is_as_it_was_founded_and_closed_until_that_is_known() {
        let (images_in, images) = watch::channel(None);
        let config = AccessConfig {
            mode: AccessMode::Auto,
            ..AccessConfig::default()
        };
        let access = Access::new(config, None, images, || true);
        let asked = || {
            access
                .who(None, None)
                .may(Action::Publish, What::Topic("a"))
        };
        assert_eq!(asked(), Err(Denied::Undecided));
        let cluster = pubsub_core::ids::ClusterId(uuid::Uuid::from_u128(1));
        let older = Image::genesis(
            cluster,
            pubsub_core::ids::ControllerEpoch(1),
            Default::default(),
        );
        images_in.send_replace(Some(Arc::new(older.clone())));
        assert_eq!(asked(), Ok(()));
        images_in.send_replace(Some(Arc::new(older.with_identity())));
        assert!(matches!(asked(), Err(Denied::Unknown(_))));
    }

    #[test]
    fn refused_tokens_are_not_kept_and_their_log_lines_are_bounded() {
        let access = access(AccessMode::On);
        for number in 0..2 * LOGGED_MAX {
            assert!(
                access
                    .who(Some(&format!("pst_{number}")), None)
                    .is_known()
                    .is_err()
            );
        }
        assert!(
            access.0.subjects.read().unwrap().is_empty()
                && access.0.rights.read().unwrap().is_empty()
        );
        assert!(!access.0.told.start("one more cause"));
    }

    #[test]
    fn grants_are_searched_once_also_for_a_caller_that_has_none() {
        let caller = Identity::ServiceAccount("shop/web".to_owned());
        let cluster = pubsub_core::ids::ClusterId(uuid::Uuid::from_u128(1));
        let image = Image::genesis(
            cluster,
            pubsub_core::ids::ControllerEpoch(1),
            Default::default(),
        );
        let (_, images) = watch::channel(Some(Arc::new(image)));
        let access = Access::new(AccessConfig::default(), None, images, || true);
        let rights = access.rights(&caller);
        assert!(!rights.is_known() && Arc::ptr_eq(&rights, &access.rights(&caller)));
    }

    #[test]
    fn a_ticket_is_taken_and_a_refusal_says_what_would_help() {
        let access = access(AccessMode::On);
        let secret = access.0.secret.clone().unwrap();
        let administrator = ticket::issue(&secret, Subject::Administrator, Duration::from_secs(60));
        assert_eq!(
            access
                .who(Some(&administrator), None)
                .may(Action::Manage, What::Cluster),
            Ok(())
        );
        let account = Subject::ServiceAccount("shop/web".to_owned());
        let web = ticket::issue(&secret, account, Duration::from_secs(60));
        let Err(Denied::Forbidden(why)) = access
            .who(Some(&web), None)
            .may(Action::Publish, What::Topic("orders"))
        else {
            panic!("it may not")
        };
        for part in [
            "shop/web",
            "publish topic orders",
            "serviceAccounts [shop/web], topics [orders] and allow [publish]",
        ] {
            assert!(why.contains(part), "{why}");
        }
        let page = access
            .who(Some(&administrator), None)
            .session_ticket(Duration::from_secs(3_600))
            .unwrap()
            .unwrap();
        assert!(
            ticket::read(&secret, &page).unwrap().1
                <= ticket::read(&secret, &administrator).unwrap().1
        );
        let over = ticket::issue(&secret, Subject::Administrator, Duration::ZERO);
        assert!(
            matches!(access.who(Some(&over), None).is_known(), Err(Denied::Unknown(why)) if why.contains("expired"))
        );
        assert!(matches!(
            access.who(Some("pst_nobody"), None).is_known(),
            Err(Denied::Unknown(_))
        ));
    }
}
