//! Tokens for end users. Such a token narrows its issuer's `read` permission to some keys of one
//! topic. Brokers store nothing about it: the token names its issuer, whose credential and grants
//! are checked whenever it is used.

mod issuer;

use super::{Access, Denied, Principal, Via, jwt};
use crate::clock::wall_ms;
use crate::net::connection::Loan;
use pubsub_client::peer_auth::PeerSecret;
use pubsub_client::ticket::{Claims, Kind, TICKET_LIFE_MAX};
use pubsub_core::access::{Action, What};
use pubsub_core::feature::Feature;
use pubsub_core::filter::Filter;
use pubsub_core::ids::{ClusterId, TopicId, TopicName};
use pubsub_core::wire::tokens::{EndUserToken, LONG_TOKEN_BYTES_MAX};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::sync::{Arc, OnceLock};

const RESTRICTED: &str = "a token for end users can only read its own keys in its topic, with a stream \
    (GET /topics/TOPIC/stream, or a client's stream()) or a plain read of the records, keys or poll URL. \
    Everything else needs an ordinary token, including consumers and `pubsub subscribe`";

/// What a token allows, and to whom. Unknown fields are rejected, because a later release may add a
/// restriction that must not be ignored.
#[derive(Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Scope {
    pub(crate) subject: String,
    pub(crate) cluster: ClusterId,
    pub(crate) topic: TopicName,
    pub(crate) topic_id: TopicId,
    /// A version of the metadata that contains the topic. It distinguishes a deleted topic from one
    /// that a broker has not heard of yet.
    pub(crate) version: u64,
    pub(crate) keys: BTreeSet<String>,
    pub(crate) key_prefixes: BTreeSet<String>,
}

/// The signed contents of a token.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Contents {
    scope: Scope,
    expires_ms: i64,
    /// `None` if the issuer was not authenticated, which only the modes `off` and `warn` allow.
    issuer: Option<Claims>,
}

impl Contents {
    fn read(secret: &PeerSecret, token: &str) -> Option<Self> {
        let mut contents: Self = Kind::END_USER.read(secret, token)?;
        if let Some(claims) = contents.issuer {
            contents.issuer = Some(issuer::decrypt(secret, claims)?);
        }
        Some(contents)
    }
}

/// The holder of a verified token, for the duration of one request or stream.
pub(crate) struct EndUser {
    access: Access,
    name: Arc<str>,
    scope: Scope,
    expires_ms: i64,
    issuer: Principal,
    loan: OnceLock<Arc<Loan>>,
}

impl EndUser {
    /// Keeps the request's connection counted until the request ends.
    pub(crate) fn keep(&self, loan: Arc<Loan>) {
        self.loan.get_or_init(|| loan);
    }

    /// Returns a name that identifies the subject and its issuer.
    pub(crate) fn name(&self) -> &Arc<str> {
        &self.name
    }

    pub(crate) fn key_count(&self) -> usize {
        self.scope.keys.len()
    }

    pub(crate) fn topic_id(&self) -> TopicId {
        self.scope.topic_id
    }

    pub(super) fn expires_ms(&self) -> i64 {
        self.expires_ms
    }

    /// Checks that the token is for `topic`, and that the token, the topic and the issuer's
    /// permission all still exist. This runs before each delivery, so it allocates only on failure.
    pub(crate) fn may_read(&self, topic: &str) -> Result<(), Denied> {
        self.check_expiry()?;
        if topic != self.scope.topic.as_str() {
            return Err(Denied::Forbidden(
                "this token is for another topic".to_owned(),
            ));
        }

        // The issuer's own denial describes its grants, which are not the end user's business.
        let revoked = || "the issuer of this token may no longer read the topic".to_owned();
        match self.issuer.may(Action::Read, What::Topic(topic)) {
            Ok(()) => self.check_topic(),
            Err(Denied::Unknown(_)) => Err(Denied::Unknown(revoked())),
            Err(Denied::Forbidden(_)) => Err(Denied::Forbidden(revoked())),
            Err(undecided @ (Denied::Undecided | Denied::KeyPending(_))) => Err(undecided),
        }
    }

    fn check_expiry(&self) -> Result<(), Denied> {
        if wall_ms() < self.expires_ms {
            Ok(())
        } else {
            Err(Denied::Unknown(jwt::EXPIRED.to_owned()))
        }
    }

    fn check_topic(&self) -> Result<(), Denied> {
        let images = self.access.0.images.borrow();
        let image = images.as_ref().ok_or(Denied::Undecided)?;
        if image.topics.contains_key(&self.scope.topic_id) {
            return Ok(());
        }
        if image.at.version >= self.scope.version {
            return Err(Denied::Unknown(
                "the topic that this token was issued for has been deleted".to_owned(),
            ));
        }

        // This broker is behind. The lookup of an unknown name waits for newer metadata, but a
        // known name still refers to an earlier topic.
        match image.topic_by_name(&self.scope.topic) {
            None => Ok(()),
            Some(_) => Err(Denied::Undecided),
        }
    }

    /// Limits a request's filter to the token's keys.
    ///
    /// # Errors
    /// [`Denied::Forbidden`] if the filter names a key or a prefix outside the token.
    pub(crate) fn narrow(&self, mut filter: Filter) -> Result<Filter, Denied> {
        let Scope {
            keys, key_prefixes, ..
        } = &self.scope;
        if !filter.restricts_keys() {
            filter.keys.clone_from(keys);
            filter.key_prefixes.clone_from(key_prefixes);
            return Ok(filter);
        }

        let is_under_prefix =
            |text: &String| key_prefixes.iter().any(|it| text.starts_with(it.as_str()));
        let is_allowed = |key: &String| keys.contains(key) || is_under_prefix(key);
        if filter.keys.iter().all(is_allowed) && filter.key_prefixes.iter().all(is_under_prefix) {
            Ok(filter)
        } else {
            Err(Denied::Forbidden(
                "the request names a key or key prefix that this token does not allow".to_owned(),
            ))
        }
    }
}

/// Returns the reason why an end user fails an ordinary check.
pub(super) fn refusal(known: &Result<Arc<EndUser>, Denied>) -> Denied {
    let invalid = match known {
        Ok(user) => user.check_expiry().err(),
        Err(denied) => Some(denied.clone()),
    };
    invalid.unwrap_or_else(|| Denied::Forbidden(RESTRICTED.to_owned()))
}

impl Principal {
    /// Returns the end user, if the caller has a verified token for one.
    pub(crate) fn end_user(&self) -> Option<&EndUser> {
        match self {
            Self::EndUser {
                known: Ok(user), ..
            } => Some(user),
            _ => None,
        }
    }

    /// Returns the end user, if the operation applies its filter. Only then may it read.
    pub(crate) fn filtered_end_user(&self) -> Option<&EndUser> {
        match self {
            Self::EndUser {
                is_filtered: true, ..
            } => self.end_user(),
            _ => None,
        }
    }

    pub(super) fn issuer_or_self(&self) -> &Self {
        self.end_user().map_or(self, |user| &user.issuer)
    }

    /// Returns the claims that name the caller as a token's issuer, or `None` if the caller is not
    /// authenticated.
    fn as_issuer(&self) -> Option<Claims> {
        let Self::Somebody { access, known, .. } = self else {
            return None;
        };
        let rights = access.rights(access.valid(known).ok()?);
        let credential = known.as_ref().ok()?;
        let mut claims = credential.claims(self.to_store()?, TICKET_LIFE_MAX);

        // A static token expires through the grants that list it.
        claims.expires_ms = claims.expires_ms.min(rights.until_ms.unwrap_or(i64::MAX));
        Some(claims)
    }
}

impl Access {
    /// Signs a token that expires after `ttl_ms`, or with the credential of `issuer` if that is
    /// earlier. Returns `None` if there is no cluster secret. The caller must have checked that
    /// `issuer` may read the topic.
    pub(crate) fn sign_for_end_user(
        &self,
        issuer: &Principal,
        scope: Scope,
        ttl_ms: u64,
    ) -> Option<EndUserToken> {
        let secret = self.0.secret.as_ref()?;
        let now_ms = wall_ms();
        let mut issuer = issuer.as_issuer();
        let image = self.0.images.borrow().clone();
        if image.is_some_and(|image| image.has(Feature::EncryptedIssuers)) {
            issuer = issuer.map(|claims| issuer::encrypt(secret, claims));
        }
        let issuer_ends = issuer.as_ref().map_or(i64::MAX, |it| it.expires_ms);
        let expires_ms = now_ms.saturating_add_unsigned(ttl_ms).min(issuer_ends);

        let contents = Contents {
            scope,
            expires_ms,
            issuer,
        };
        let token = Kind::END_USER.sign(secret, &contents);
        let granted_ms = u64::try_from(expires_ms - now_ms).unwrap_or(0);
        Some(EndUserToken::new(token, expires_ms, granted_ms))
    }

    /// Authenticates a request by a token that must be one for end users. This is done in every
    /// access mode, so that an application behaves the same while authentication is off.
    pub(crate) fn end_user(&self, token: &str, via: Option<Via>) -> Principal {
        Principal::EndUser {
            known: self.read_end_user(token, via).map(Arc::new),
            is_filtered: false,
        }
    }

    fn read_end_user(&self, token: &str, via: Option<Via>) -> Result<EndUser, Denied> {
        let Contents {
            scope,
            expires_ms,
            issuer,
        } = self.verified_contents(token)?;

        let issuer_name = issuer.as_ref().map_or_else(
            || "anonymous".to_owned(),
            |claims| claims.subject.to_string(),
        );
        let issuer = self.principal(via, || {
            let why = "a token for an end user was issued without authentication";
            self.credential_of(issuer.ok_or_else(|| Denied::Unknown(why.to_owned()))?)
        });
        Ok(EndUser {
            access: self.clone(),
            name: format!("end user {:?} of {issuer_name}", scope.subject).into(),
            scope,
            expires_ms,
            issuer,
            loan: OnceLock::new(),
        })
    }

    fn verified_contents(&self, token: &str) -> Result<Contents, Denied> {
        let unknown = |why: &str| Denied::Unknown(why.to_owned());
        if !Kind::END_USER.is_prefix_of(token) {
            return Err(unknown(
                "only a token for end users may be in the URL: send other tokens in the header \
                 `Authorization: Bearer TOKEN`",
            ));
        }

        let images = &self.0.images;
        let cluster = images.borrow().as_ref().map(|image| image.cluster_id);
        let cluster = cluster.ok_or(Denied::Undecided)?;
        let secret = self.0.secret.as_ref();
        secret
            .filter(|_| token.len() <= LONG_TOKEN_BYTES_MAX)
            .and_then(|secret| Contents::read(secret, token))
            .filter(|Contents { scope, .. }| {
                // A filter without keys would match every record.
                let has_keys = !scope.keys.is_empty() || !scope.key_prefixes.is_empty();
                scope.cluster == cluster && has_keys
            })
            .ok_or_else(|| unknown("the token was not issued by this cluster, or is truncated"))
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::auth::{AccessConfig, AccessMode};
    use pubsub_core::access::Identity;
    use pubsub_core::control::image::Image;
    use pubsub_core::ids::ControllerEpoch;
    use tokio::sync::watch;
    use uuid::Uuid;

    const OLD: &str = "the secret before the rotation";
    const NEW: &str = "the secret after the rotation";

    fn access(mode: AccessMode, secret: PeerSecret, cluster: u128) -> Access {
        let cluster = ClusterId(Uuid::from_u128(cluster));
        let image = Image::genesis(cluster, ControllerEpoch(1), Default::default());
        let config = AccessConfig {
            mode,
            ..AccessConfig::default()
        };
        let (_, images) = watch::channel(Some(Arc::new(image)));
        Access::new(config, Some(Arc::new(secret)), images, || true)
    }

    fn secret(text: &str) -> PeerSecret {
        PeerSecret::new(text).unwrap()
    }

    /// Returns a token that was issued without authentication, for a topic that is too new to be in
    /// the metadata.
    fn token() -> String {
        let scope = Scope {
            subject: "ann".to_owned(),
            cluster: ClusterId(Uuid::from_u128(1)),
            topic: TopicName::try_from("inbox").unwrap(),
            topic_id: TopicId(Uuid::from_u128(2)),
            version: u64::MAX,
            keys: ["ann".to_owned()].into(),
            key_prefixes: BTreeSet::new(),
        };
        let access = access(AccessMode::Off, secret(OLD), 1);
        let issued = access.sign_for_end_user(&Principal::Anybody, scope, 600_000);
        issued.unwrap().token
    }

    #[test]
    fn an_end_user_fails_the_ordinary_checks_in_every_mode() {
        for mode in [AccessMode::Off, AccessMode::Warn, AccessMode::On] {
            let who = access(mode, secret(OLD), 1).who(Some(&token()), None);
            let forbidden = Err(Denied::Forbidden(RESTRICTED.to_owned()));

            assert_eq!(who.is_known(), forbidden);
            assert_eq!(who.may(Action::Read, What::Topic("inbox")), forbidden);
            assert!(!who.sees("inbox") && who.filtered_end_user().is_none());
            assert!(matches!(who.rights(), Some(Err(_))));
        }
    }

    #[test]
    fn a_token_without_an_issuer_ends_when_authentication_is_required() {
        let reads = |mode| {
            let who = access(mode, secret(OLD), 1).who(Some(&token()), None);
            who.end_user().unwrap().may_read("inbox")
        };

        assert_eq!(reads(AccessMode::Off), Ok(()));
        assert_eq!(reads(AccessMode::Warn), Ok(()));
        assert!(matches!(reads(AccessMode::On), Err(Denied::Unknown(_))));
    }

    #[test]
    fn a_token_is_valid_in_its_own_cluster_while_its_secret_is_accepted() {
        let is_valid = |secret, cluster| {
            let who = access(AccessMode::Off, secret, cluster).who(Some(&token()), None);
            who.end_user().is_some()
        };

        assert!(is_valid(secret(NEW).accepting(OLD).unwrap(), 1));
        assert!(!is_valid(secret(NEW), 1));
        assert!(!is_valid(secret(OLD), 7));
    }

    #[test]
    fn an_encrypted_issuer_survives_a_rotation_of_the_secret() {
        let claims = Claims::new(Identity::Token("ab".repeat(32)), TICKET_LIFE_MAX);
        let encrypted = issuer::encrypt(&secret(OLD), claims.clone());
        let both = secret(NEW).accepting(OLD).unwrap();

        assert_eq!(issuer::decrypt(&both, encrypted.clone()), Some(claims));
        assert_eq!(issuer::decrypt(&secret(NEW), encrypted), None);
    }
}
