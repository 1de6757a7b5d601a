//! Authenticates callers by static tokens, by tickets that are signed with the cluster secret, by
//! the tokens of service accounts and OIDC users, by client certificates, and by SQS access keys.
//! [`pubsub_core::access::Rights`] decides what a caller may do.

mod account;
mod certificate;
mod denied;
mod end_user;
mod jwt;
pub(crate) mod oidc;
mod principal;
pub(crate) mod scram;
pub(crate) mod sqs;

pub(crate) use certificate::ClientCertificate;
pub(crate) use denied::Denied;
pub(crate) use end_user::{EndUser, Scope};
pub(crate) use oidc::LoginProvider;
pub use scram::Algorithm as ScramAlgorithm;

use crate::cooldown::Cooldown;
use account::Accounts;
use oidc::Issuers;
pub(crate) use principal::Visibility;
use pubsub_client::peer_auth::PeerSecret;
use pubsub_client::ticket::{self, Claims, Kind, TICKET_PREFIX};
use pubsub_core::access::accounts::{AccountPolicy, AccountToken};
use pubsub_core::access::{GrantSpecs, Identity, Rights, TOKEN_BYTES_MAX};
use pubsub_core::control::image::{Image, Tenants};
use sha2::{Digest, Sha256};
use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::{Arc, RwLock};
use std::time::Duration;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

/// The prefix of tokens created by `pubsub token new`.
const TOKEN_PREFIX: &str = "pst_";
/// The maximum number of entries in the token cache and in the rights cache. A full cache is
/// cleared.
const REMEMBERED_MAX: usize = 10_000;

/// Whether requests must say who sends them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, clap::ValueEnum)]
pub enum AccessMode {
    /// Allow every request, without authentication.
    #[default]
    Off,
    /// Allow every request, but log the requests that `on` would reject.
    Warn,
    /// Require a token, and allow only the requests that the caller has permission for.
    On,
    /// Act as `on` if the cluster was created with `auto`, and as `off` in older clusters.
    Auto,
}

/// Authentication and authorization settings.
#[derive(Clone, Debug, Default)]
pub struct AccessConfig {
    /// Whether requests must be authenticated.
    pub mode: AccessMode,
    /// The principals that have all permissions: `namespace/name`, `user:issuer:name` or
    /// `group:issuer:name`. Each may end in `*`.
    pub administrators: Vec<String>,
    /// Which service account tokens are accepted. With `None`, all are rejected.
    pub accounts: Option<AccountPolicy>,
    /// The OIDC issuers whose tokens are accepted.
    pub issuers: Issuers,
    /// The secret from which the access keys of SQS clients are derived.
    pub sqs_secret: Option<PeerSecret>,
}

/// The source address of a request, and whether its connection is encrypted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Via {
    pub(crate) from: IpAddr,
    pub(crate) encrypted: bool,
}

/// A verified token.
#[derive(Clone)]
pub(crate) struct Credential {
    identity: Identity,
    /// The expiry time, in milliseconds since the Unix epoch.
    ends: i64,
    /// The fingerprint of the key that signed a service account's or user's token. The token is
    /// valid only while that key is among the issuer's current keys.
    key: Option<Arc<str>>,
    /// The data needed to check whether a service account's token is revoked.
    account: Option<Arc<AccountToken>>,
    /// Whether the issuer left the user's groups out of the token. This only explains denials.
    groups_omitted: bool,
}

impl Credential {
    fn lasting(identity: Identity) -> Self {
        Self {
            identity,
            ends: i64::MAX,
            key: None,
            account: None,
            groups_omitted: false,
        }
    }

    /// Returns the claims of a ticket that stands for this credential, and that expires or is
    /// revoked with it. `identity` may have fewer user groups than the credential's own.
    fn claims(&self, identity: Identity, life: Duration) -> Claims {
        let mut claims = Claims::new(identity, life);
        claims.expires_ms = claims.expires_ms.min(self.ends);
        claims.key = self.key.as_deref().map(str::to_owned);
        claims.account = self.account.as_deref().cloned();
        claims.groups_omitted = self.groups_omitted;
        claims
    }
}

impl From<jwt::Verified> for Credential {
    fn from(
        jwt::Verified {
            identity,
            ends_ms,
            key,
            groups_omitted,
        }: jwt::Verified,
    ) -> Self {
        Self {
            identity,
            ends: ends_ms,
            key: Some(key),
            account: None,
            groups_omitted,
        }
    }
}

/// A caller's cached rights, with the grants and tenants that they were computed from.
struct Found {
    grants: Arc<GrantSpecs>,
    tenants: Arc<Tenants>,
    rights: Arc<Rights>,
}

struct Shared {
    config: AccessConfig,
    secret: Option<Arc<PeerSecret>>,
    images: watch::Receiver<Option<Arc<Image>>>,
    /// Returns whether the cluster metadata lists this broker process as admitted to the cluster.
    /// Until then, the broker's metadata may be outdated, so the broker must not deny a request
    /// based on it.
    is_admitted: Box<dyn Fn() -> bool + Send + Sync>,
    /// The credentials of accepted tokens, keyed by token. Rejected tokens are never cached.
    subjects: RwLock<HashMap<String, Credential>>,
    rights: RwLock<HashMap<Identity, Found>>,
    /// A cache of the parsed service account keys from the cluster metadata.
    accounts: RwLock<Option<Arc<Accounts>>>,
    access_keys: RwLock<Option<Arc<sqs::AccessKeys>>>,
    told: Cooldown,
}

/// Authenticates requests. Cloning is cheap.
#[derive(Clone)]
pub(crate) struct Access(Arc<Shared>);

/// The sender of a request.
#[derive(Clone)]
pub(crate) enum Principal {
    /// The brokers themselves.
    System,
    /// Any client, while authentication is off.
    Anybody,
    /// A client that arrived before this broker knew whether the cluster requires authentication.
    Undecided,
    /// A client whose token was checked. Holds its credential, or the reason why authentication
    /// failed.
    Somebody {
        access: Access,
        known: Result<Credential, Denied>,
        via: Option<Via>,
    },
    /// A client that sent a token for end users. It fails every check of a permission, in every
    /// access mode. See [`Principal::filtered_end_user`] for what it may do.
    EndUser {
        known: Result<Arc<EndUser>, Denied>,
        /// Whether the operation applies the token's filter to the records that it returns.
        is_filtered: bool,
    },
}

const KEY_REMOVED: &str = "the key that signed the token has been removed";
const WHOLE: &str = "no holder of this lock panics";

fn remember<K: std::hash::Hash + Eq, V>(in_map: &RwLock<HashMap<K, V>>, key: K, value: V) {
    let mut map = in_map.write().expect(WHOLE);
    if map.len() >= REMEMBERED_MAX {
        map.clear();
    }
    map.insert(key, value);
}

impl Access {
    pub(crate) fn new(
        config: AccessConfig,
        secret: Option<Arc<PeerSecret>>,
        images: watch::Receiver<Option<Arc<Image>>>,
        is_admitted: impl Fn() -> bool + Send + Sync + 'static,
    ) -> Self {
        let is_admitted = Box::new(is_admitted);
        let (subjects, rights, accounts, access_keys) = Default::default();
        Self(Arc::new(Shared {
            config,
            secret,
            images,
            is_admitted,
            subjects,
            rights,
            accounts,
            access_keys,
            told: Cooldown::for_log(),
        }))
    }

    /// Returns whether this broker can deny requests definitively. While this is false, the broker
    /// may still lack grants and keys that the rest of the cluster has.
    pub(crate) fn is_ready(&self) -> bool {
        !self.requires_token() || (self.0.is_admitted)()
    }

    /// Returns whether requests without a token are rejected.
    pub(crate) fn requires_token(&self) -> bool {
        !matches!(self.mode(), Some(AccessMode::Off | AccessMode::Warn))
    }

    /// Returns the effective access mode, or `None` while it is not yet known.
    fn mode(&self) -> Option<AccessMode> {
        match self.0.config.mode {
            AccessMode::Auto => {
                let identity = self
                    .0
                    .images
                    .borrow()
                    .as_ref()
                    .map(|image| image.identity)?;
                Some(if identity {
                    AccessMode::On
                } else {
                    AccessMode::Off
                })
            }
            mode => Some(mode),
        }
    }

    fn only_warns(&self) -> bool {
        self.0.config.mode == AccessMode::Warn
    }

    /// Authenticates a request by its token and returns the principal.
    pub(crate) fn who(&self, token: Option<&str>, via: Option<Via>) -> Principal {
        if let Some(token) = token.filter(|token| Kind::END_USER.is_prefix_of(token)) {
            return self.end_user(token, via);
        }

        let missing = "the request has no token: send the header `Authorization: Bearer TOKEN`";
        self.principal(via, || {
            self.subject(token.ok_or_else(|| Denied::Unknown(missing.to_owned()))?)
        })
    }

    /// Authenticates the ID token that an OIDC issuer created for a login to the web console, and
    /// returns the principal.
    pub(crate) async fn who_logged_in(
        &self,
        issuer: &str,
        id_token: &str,
        via: Option<Via>,
    ) -> Principal {
        let who = || {
            self.principal(via, || {
                let unknown = || Denied::Unknown("that OIDC issuer is not configured".to_owned());
                self.0
                    .config
                    .issuers
                    .named(issuer)
                    .ok_or_else(unknown)?
                    .verify_id_token(id_token)
                    .map(Credential::from)
            })
        };
        let first = who();
        if !first.awaits_key() {
            return first;
        }
        first.key_fetched().await;
        who()
    }

    /// Returns the OIDC issuers through which users can log in to the web console.
    pub(crate) fn login_providers(&self) -> Vec<LoginProvider> {
        if self.is_off() {
            vec![]
        } else {
            self.0.config.issuers.login_providers()
        }
    }

    /// Refreshes the OIDC issuers' keys until `cancel` is triggered.
    pub(crate) async fn refresh_keys(self, cancel: CancellationToken) -> anyhow::Result<()> {
        cancel
            .run_until_cancelled(self.0.config.issuers.refresh())
            .await;
        Ok(())
    }

    /// Returns the principal for the current access mode. `verify` is called only in modes that
    /// check tokens.
    fn principal(
        &self,
        via: Option<Via>,
        verify: impl FnOnce() -> Result<Credential, Denied>,
    ) -> Principal {
        match self.mode() {
            Some(AccessMode::Off) => Principal::Anybody,
            None => Principal::Undecided,
            Some(_) => Principal::Somebody {
                access: self.clone(),
                known: verify(),
                via,
            },
        }
    }

    fn subject(&self, token: &str) -> Result<Credential, Denied> {
        if token.len() > TOKEN_BYTES_MAX {
            return Err(Denied::Unknown(format!(
                "the token is longer than {TOKEN_BYTES_MAX} bytes"
            )));
        }
        let cached = self
            .0
            .subjects
            .read()
            .expect(WHOLE)
            .get(token)
            .cloned()
            .map(Ok);
        if let Some(known) = cached.filter(|known| self.valid(known).is_ok()) {
            return known;
        }
        let found = if token.starts_with(TICKET_PREFIX) {
            self.read_ticket(token)?
        } else if token.starts_with(TOKEN_PREFIX) {
            let sha256 = data_encoding::HEXLOWER.encode(&Sha256::digest(token.as_bytes()));
            // This `Credential` has no expiry time. A static token expires through the grant that
            // lists it.
            let found = Credential::lasting(Identity::Token(sha256));
            if !self.rights(&found.identity).is_known() {
                return Ok(found);
            }
            found
        } else {
            self.read_jwt(token)?
        };
        remember(&self.0.subjects, token.to_owned(), found.clone());
        Ok(found)
    }

    fn read_ticket(&self, token: &str) -> Result<Credential, Denied> {
        let read = self
            .0
            .secret
            .as_ref()
            .and_then(|secret| ticket::claims(secret, token));
        let why = "the ticket (a token from `pubsub token`, or a session cookie) was not signed with \
            this cluster's secret, or is truncated";
        self.credential_of(read.ok_or_else(|| Denied::Unknown(why.to_owned()))?)
    }

    /// Returns the credential that signed claims stand for.
    fn credential_of(&self, claims: Claims) -> Result<Credential, Denied> {
        let key = claims.key.map(Arc::from);
        let account = claims.account.map(Arc::new);
        let found = Credential {
            identity: claims.subject,
            ends: claims.expires_ms,
            key,
            account,
            groups_omitted: claims.groups_omitted,
        };
        // A ticket can name the key that signed the caller's original token. The broker that issued
        // the ticket knew that key, but this broker may not have received it yet. If the key may
        // still arrive, return a denial that the client can retry.
        let is_ready = self.is_ready();
        if let (Some(key), Err(denied)) = (&found.key, self.check_origin(&found)) {
            let issuer = self.issuer_of(&found.identity);
            let pending = issuer.and_then(|issuer| issuer.pending(key));
            return Err(pending.unwrap_or(if is_ready { denied } else { Denied::Undecided }));
        }
        Ok(found)
    }

    fn read_jwt(&self, token: &str) -> Result<Credential, Denied> {
        let unverified = jwt::Unverified::read(token).map_err(Denied::Unknown)?;
        if let Some(issuer) = self.0.config.issuers.at(unverified.issuer()) {
            return issuer.verify(&unverified).map(Credential::from);
        }
        let policy = account::policy_for(&unverified, self.0.config.accounts.as_ref())
            .map_err(Denied::Unknown)?;
        let is_ready = self.is_ready();
        let read = self
            .accounts()
            .ok_or(Denied::Undecided)?
            .verify(&unverified, policy);
        let (verified, account) = read.map_err(|why| {
            if is_ready {
                Denied::Unknown(why)
            } else {
                Denied::Undecided
            }
        })?;
        Ok(Credential {
            account: Some(Arc::new(account)),
            ..verified.into()
        })
    }

    /// Returns the parsed keys for verifying service account tokens. The operator supplies them
    /// through the cluster metadata.
    fn accounts(&self) -> Option<Arc<Accounts>> {
        let supplied = self.0.images.borrow().as_ref()?.account_keys.clone()?;
        if let Some(parsed) = self
            .0
            .accounts
            .read()
            .expect(WHOLE)
            .as_ref()
            .filter(|parsed| parsed.is_of(&supplied))
        {
            return Some(parsed.clone());
        }
        let parsed = Arc::new(Accounts::parse(supplied));
        *self.0.accounts.write().expect(WHOLE) = Some(parsed.clone());
        Some(parsed)
    }

    fn issuer_of(&self, identity: &Identity) -> Option<&oidc::Issuer> {
        let Identity::User(user) = identity else {
            return None;
        };
        self.0.config.issuers.named(user.issuer())
    }

    /// Returns the principal for `identity` without checking a token. Use this only for an identity
    /// that was already authenticated: one that another broker forwarded, or one that was stored
    /// with a queue's dead-letter setting.
    pub(crate) fn on_behalf_of(&self, identity: Identity) -> Principal {
        self.principal(None, || Ok(Credential::lasting(identity)))
    }

    /// Returns the identity in the credential, or an error if authentication failed or the token
    /// has expired or been revoked.
    fn valid<'a>(&self, known: &'a Result<Credential, Denied>) -> Result<&'a Identity, Denied> {
        let credential = known.as_ref().map_err(Clone::clone)?;
        if crate::clock::wall_ms() >= credential.ends {
            let why = match credential.identity {
                Identity::Certificate(_) => certificate::EXPIRED,
                _ => jwt::EXPIRED,
            };
            return Err(Denied::Unknown(why.to_owned()));
        }
        self.check_origin(credential).map(|()| &credential.identity)
    }

    /// Checks that a token's signing key is still among the issuer's current keys. For a service
    /// account's token, also checks that the account still exists.
    fn check_origin(
        &self,
        Credential {
            identity,
            key,
            account,
            ..
        }: &Credential,
    ) -> Result<(), Denied> {
        let Some(key) = key else { return Ok(()) };
        let is_listed = match identity {
            Identity::ServiceAccount(name) => match self.accounts() {
                Some(accounts)
                    if account
                        .as_ref()
                        .is_some_and(|token| accounts.revokes(name, token)) =>
                {
                    return Err(Denied::Unknown(format!(
                        "the token is revoked: {identity} was deleted"
                    )));
                }
                accounts => accounts.is_some_and(|accounts| accounts.has_key(key)),
            },
            _ => self
                .issuer_of(identity)
                .is_some_and(|issuer| issuer.has_key(key)),
        };
        if is_listed {
            Ok(())
        } else {
            Err(Denied::Unknown(KEY_REMOVED.to_owned()))
        }
    }

    /// Applies `decide` to a subject's rights. While this broker is starting, its metadata may lack
    /// grants, so a denial becomes [`Denied::Undecided`].
    fn decide<T>(
        &self,
        subject: &Identity,
        decide: impl Fn(Arc<Rights>) -> Result<T, Denied>,
    ) -> Result<T, Denied> {
        let decide = || match self.rights(subject) {
            rights if matches!(subject, Identity::Token(_)) && !rights.is_known() => {
                Err(Denied::Unknown(format!(
                    "{subject} is not listed in any grant, or has expired. A grant is a rule that gives \
                     permissions to tokens: ask an administrator to add the token's SHA-256 hash to a \
                     grant"
                )))
            }
            rights if matches!(subject, Identity::Scram(_)) && !rights.is_known() => {
                Err(Denied::Unknown(format!(
                    "no grant lists {subject} with this password any more"
                )))
            }
            rights => decide(rights),
        };
        // After a denial, check readiness and then decide again. The cluster metadata that makes
        // this broker ready may have arrived after the first decision, and may contain the missing
        // grant.
        decide().or_else(|_| {
            if self.is_ready() {
                decide()
            } else {
                Err(Denied::Undecided)
            }
        })
    }

    /// Returns a hint about the tenant's name prefix, to be appended to a denial message. When a
    /// member of a tenant is denied, the most likely cause is a name that lacks the prefix. The
    /// hint is empty for other callers.
    fn prefix_hint(&self, rights: &Rights) -> String {
        let hint = rights.tenants().next().and_then(|name| {
            let prefix = self.0.images.borrow().as_ref()?.tenants.get(&**name)?.prefix.clone();
            Some(format!(
                "; the names of tenant {name} start with `{prefix}`, and only their owner can grant other names"
            ))
        });
        hint.unwrap_or_default()
    }

    fn rights(&self, subject: &Identity) -> Arc<Rights> {
        let of = |image: &Arc<Image>| (image.grants.clone(), image.tenants.clone());
        let (grants, tenants) = self.0.images.borrow().as_ref().map(of).unwrap_or_default();
        let now_ms = crate::clock::wall_ms();
        if let Some(found) = self.0.rights.read().expect(WHOLE).get(subject)
            && Arc::ptr_eq(&found.grants, &grants)
            && Arc::ptr_eq(&found.tenants, &tenants)
            && found.rights.until_ms.is_none_or(|until| now_ms < until)
        {
            return found.rights.clone();
        }
        let rights = Arc::new(Rights::of(
            subject,
            &grants,
            &tenants,
            &self.0.config.administrators,
            now_ms,
        ));
        // Do not cache unknown tokens: any client can invent them, and they would evict valid
        // entries. Other identities are cached even if they have no rights, because a list request
        // checks the rights once per topic.
        if rights.is_known() || !matches!(subject, Identity::Token(_)) {
            remember(
                &self.0.rights,
                subject.clone(),
                Found {
                    grants,
                    tenants,
                    rights: rights.clone(),
                },
            );
        }
        rights
    }

    /// Logs a denial. The same denial is logged at most once a minute.
    fn tell(&self, denied: &Denied, via: Option<Via>) {
        let (Denied::Unknown(text) | Denied::Forbidden(text)) = denied else {
            return;
        };
        if !self.0.told.start(text) {
            return;
        }

        let from = via.map(|via| tracing::field::display(via.from));
        if self.only_warns() {
            tracing::warn!(
                reason = text,
                from,
                "PUBSUB_AUTH=on would refuse this request"
            );
        } else {
            tracing::info!(reason = text, from, "a request was refused");
        }
    }
}
