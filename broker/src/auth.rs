//! Who asks: tokens, tickets, service accounts. What somebody may do is decided by [`pubsub_core::access`].

mod account;

use pubsub_client::peer_auth::PeerSecret;
use pubsub_client::ticket::{self, TICKET_PREFIX};
use pubsub_core::access::{Action, Grants, Rights, Subject, TOKEN_BYTES_MAX, What, quoted};
use pubsub_core::control::image::Image;
use sha2::{Digest, Sha256};
use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::{Arc, RwLock};
use std::time::{Duration, Instant};
use tokio::sync::watch;

/// What tokens begin with that `pubsub token new` makes.
const TOKEN_PREFIX: &str = "pst_";
/// Tokens and subjects that are remembered; with more, all are forgotten.
const REMEMBERED_MAX: usize = 10_000;
/// Most different refusals that are logged within [`TOLD_EVERY`].
const LOGGED_MAX: usize = 1_000;
/// How often one refusal is logged.
const TOLD_EVERY: Duration = Duration::from_secs(60);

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

/// Settings of the check.
#[derive(Clone, Debug, Default)]
pub struct AccessConfig {
    /// Whether requests must say who sends them.
    pub mode: AccessMode,
    /// Service accounts that may do everything, `namespace/name` or `namespace/*`.
    pub administrators: Vec<String>,
    /// For whom service accounts' tokens must be meant.
    pub audience: Option<String>,
}

/// How a request came to this broker.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Via {
    pub(crate) from: IpAddr,
    pub(crate) encrypted: bool,
}

/// Why somebody is not let in.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Denied {
    /// Nobody knows who asks.
    #[error("{0}")]
    Unknown(String),
    /// Who asks may not do it.
    #[error("{0}")]
    Forbidden(String),
    /// This broker lacks what it needs to decide. The caller should retry.
    #[error(
        "this broker cannot check tokens yet: either the broker has not joined its cluster, or the Pubsub \
         operator has not yet supplied the keys that verify Kubernetes service account tokens; retry"
    )]
    Undecided,
}

/// A verified token.
#[derive(Clone)]
pub(crate) struct Credential {
    subject: Subject,
    /// When it expires, in ms since 1970.
    ends: i64,
    /// The key that signed a service account's token. The token is valid only while the cluster lists that key.
    signed_by: Option<Arc<serde_json::Value>>,
}

/// What a subject may do, and the grants that say so.
struct Found {
    of: Arc<Grants>,
    rights: Arc<Rights>,
}

struct Shared {
    config: AccessConfig,
    secret: Option<Arc<PeerSecret>>,
    images: watch::Receiver<Option<Arc<Image>>>,
    /// Returns whether the image is recent enough to refuse by: it has admitted this process.
    is_admitted: Box<dyn Fn() -> bool + Send + Sync>,
    /// Whom accepted tokens belong to, and until when. Refused tokens are never kept.
    subjects: RwLock<HashMap<String, Credential>>,
    rights: RwLock<HashMap<Subject, Found>>,
    told: RwLock<HashMap<String, Instant>>,
}

/// Tells who asks; cloning is cheap.
#[derive(Clone)]
pub(crate) struct Access(Arc<Shared>);

/// Who sent a request.
#[derive(Clone)]
pub(crate) enum Principal {
    /// The brokers themselves.
    System,
    /// Any client, while authentication is off.
    Anybody,
    /// It is not known yet whether to ask.
    Undecided,
    /// Somebody, or why nobody knows.
    Somebody { access: Access, known: Result<Credential, Denied>, via: Option<Via> },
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
        let (subjects, rights, told) = Default::default();
        Self(Arc::new(Shared { config, secret, images, is_admitted, subjects, rights, told }))
    }

    /// Returns whether a refusal would be final. Until then, grants and keys may be missing here that the cluster has.
    pub(crate) fn is_ready(&self) -> bool {
        !self.requires_token() || (self.0.is_admitted)()
    }

    /// Returns whether requests without a token are refused.
    pub(crate) fn requires_token(&self) -> bool {
        !matches!(self.mode(), Some(AccessMode::Off | AccessMode::Warn))
    }

    /// Returns whether requests must say who sends them; `None` while that is not known.
    fn mode(&self) -> Option<AccessMode> {
        match self.0.config.mode {
            AccessMode::Auto => {
                let identity = self.0.images.borrow().as_ref().map(|image| image.identity)?;
                Some(if identity { AccessMode::On } else { AccessMode::Off })
            }
            mode => Some(mode),
        }
    }

    fn only_warns(&self) -> bool {
        self.0.config.mode == AccessMode::Warn
    }

    /// Returns who sent a request with that token.
    pub(crate) fn who(&self, token: Option<&str>, via: Option<Via>) -> Principal {
        let missing = "the request has no token: send the header `Authorization: Bearer TOKEN`";
        self.principal(via, || self.subject(token.ok_or_else(|| Denied::Unknown(missing.to_owned()))?))
    }

    /// Returns the principal that the mode calls for; `verify` runs only while tokens are checked.
    fn principal(&self, via: Option<Via>, verify: impl FnOnce() -> Result<Credential, Denied>) -> Principal {
        match self.mode() {
            Some(AccessMode::Off) => Principal::Anybody,
            None => Principal::Undecided,
            Some(_) => Principal::Somebody { access: self.clone(), known: verify(), via },
        }
    }

    fn subject(&self, token: &str) -> Result<Credential, Denied> {
        if token.len() > TOKEN_BYTES_MAX {
            return Err(Denied::Unknown(format!("the token is longer than {TOKEN_BYTES_MAX} bytes")));
        }
        let cached = self.0.subjects.read().expect(WHOLE).get(token).cloned().map(Ok);
        // A key may have been listed again with other fields, so a token that is no longer valid is verified anew.
        if let Some(known) = cached.filter(|known| self.valid(known).is_ok()) {
            return known;
        }
        let mut signed_by = None;
        let (subject, ends) = if token.starts_with(TICKET_PREFIX) {
            let read = self.0.secret.as_ref().and_then(|secret| ticket::claims(secret, token));
            let why = "the ticket (a token from `pubsub token`, or a session cookie) was not signed with \
                this cluster's secret, or is truncated";
            let claims = read.ok_or_else(|| Denied::Unknown(why.to_owned()))?;
            signed_by = claims.key.map(|fingerprint| self.signing_key(&fingerprint)).transpose()?;
            (claims.subject, claims.expires_ms)
        } else if token.starts_with(TOKEN_PREFIX) {
            let digest = Sha256::digest(token.as_bytes());
            // Its grant says when it ends.
            let found = (Subject::Token(digest.iter().map(|byte| format!("{byte:02x}")).collect()), i64::MAX);
            if !self.rights(&found.0).is_known() {
                return Ok(Credential { subject: found.0, ends: found.1, signed_by });
            }
            found
        } else {
            let is_ready = self.is_ready();
            let keys = self.account_keys();
            let audience = self.0.config.audience.as_deref();
            let read = account::read(token, keys.as_deref(), audience, crate::clock::wall_ms());
            let (account, ends, key) =
                read.map_err(|denied| if is_ready { denied } else { Denied::Undecided })?;
            signed_by = Some(Arc::new(key));
            (Subject::ServiceAccount(account), ends)
        };
        let found = Credential { subject, ends, signed_by };
        remember(&self.0.subjects, token.to_owned(), found.clone());
        Ok(found)
    }

    fn account_keys(&self) -> Option<Arc<serde_json::Value>> {
        self.0.images.borrow().as_ref()?.account_keys.clone()
    }

    /// Returns the listed key that has this fingerprint.
    fn signing_key(&self, fingerprint: &str) -> Result<Arc<serde_json::Value>, Denied> {
        let refusal =
            if self.is_ready() { Denied::Unknown(KEY_REMOVED.to_owned()) } else { Denied::Undecided };
        let keys = self.account_keys();
        let mut listed = keys.iter().filter_map(|keys| keys["keys"].as_array()).flatten();
        listed.find(|key| account::fingerprint(key) == fingerprint).cloned().map(Arc::new).ok_or(refusal)
    }

    /// Returns the principal for a subject that another broker has authenticated, or that is stored with a setting.
    pub(crate) fn on_behalf_of(&self, subject: Subject) -> Principal {
        self.principal(None, || Ok(Credential { subject, ends: i64::MAX, signed_by: None }))
    }

    /// Returns the subject of a token that has not expired, and whose signing key is still listed.
    fn valid<'a>(&self, known: &'a Result<Credential, Denied>) -> Result<&'a Subject, Denied> {
        let Credential { subject, ends, signed_by } = known.as_ref().map_err(Clone::clone)?;
        if crate::clock::wall_ms() >= *ends {
            return Err(Denied::Unknown("the token has expired".to_owned()));
        }
        if let Some(key) = signed_by {
            let keys = self.account_keys();
            if !keys.is_some_and(|keys| keys["keys"].as_array().is_some_and(|keys| keys.contains(key))) {
                return Err(Denied::Unknown(KEY_REMOVED.to_owned()));
            }
        }
        Ok(subject)
    }

    /// Returns what `decide` makes of a subject's rights. A refusal is [`Denied::Undecided`] while this broker starts.
    fn decide<T>(
        &self,
        subject: &Subject,
        decide: impl Fn(Arc<Rights>) -> Result<T, Denied>,
    ) -> Result<T, Denied> {
        let decide = || match self.rights(subject) {
            rights if matches!(subject, Subject::Token(_)) && !rights.is_known() => {
                Err(Denied::Unknown(format!(
                    "{subject} is not listed in any grant, or has expired. A grant is a rule that gives \
                     permissions to tokens: ask an administrator to add the token's SHA-256 hash to a \
                     grant"
                )))
            }
            rights => decide(rights),
        };
        // The second decision follows the check, because the image that admits this broker may arrive between the two.
        decide().or_else(|_| if self.is_ready() { decide() } else { Err(Denied::Undecided) })
    }

    fn rights(&self, subject: &Subject) -> Arc<Rights> {
        let grants = self.0.images.borrow().as_ref().map(|image| image.grants.clone()).unwrap_or_default();
        let now_ms = crate::clock::wall_ms();
        if let Some(Found { of, rights }) = self.0.rights.read().expect(WHOLE).get(subject)
            && Arc::ptr_eq(of, &grants)
            && rights.until_ms.is_none_or(|until| now_ms < until)
        {
            return rights.clone();
        }
        let rights = Arc::new(Rights::of(subject, &grants, &self.0.config.administrators, now_ms));
        // Anybody can invent tokens, which must not displace the valid ones.
        if rights.is_known() {
            remember(&self.0.rights, subject.clone(), Found { of: grants, rights: rights.clone() });
        }
        rights
    }

    /// Logs a refusal, each once a minute.
    fn tell(&self, denied: &Denied, via: Option<Via>) {
        let (Denied::Unknown(text) | Denied::Forbidden(text)) = denied else { return };
        let lately = |at: &Instant| at.elapsed() < TOLD_EVERY;
        if self.0.told.read().expect(WHOLE).get(text).is_some_and(lately) {
            return;
        }
        {
            let mut told = self.0.told.write().expect(WHOLE);
            if told.len() >= LOGGED_MAX {
                told.retain(|_, at| lately(at));
            }
            if told.len() >= LOGGED_MAX {
                return;
            }
            told.insert(text.clone(), Instant::now());
        }
        let from = via.map(|via| tracing::field::display(via.from));
        if self.only_warns() {
            tracing::warn!(reason = text, from, "PUBSUB_AUTH=on would refuse this request");
        } else {
            tracing::info!(reason = text, from, "a request was refused");
        }
    }
}

impl Principal {
    /// Returns who it is and what that one may do; `None` where nobody is asked.
    pub(crate) fn rights(&self) -> Option<Result<(Subject, Arc<Rights>), Denied>> {
        let Self::Somebody { access, known, .. } = self else { return None };
        Some(
            access
                .valid(known)
                .and_then(|subject| access.decide(subject, |rights| Ok((subject.clone(), rights)))),
        )
    }

    /// Returns the authenticated subject, if there is one.
    pub(crate) fn subject(&self) -> Option<&Subject> {
        match self {
            Self::Somebody { known: Ok(credential), .. } => Some(&credential.subject),
            _ => None,
        }
    }

    /// Returns the principal's name for the audit log.
    pub(crate) fn name(&self) -> String {
        match (self, self.subject()) {
            (_, Some(subject)) => subject.to_string(),
            (Self::System, None) => "system".to_owned(),
            _ => "anonymous".to_owned(),
        }
    }

    /// Returns for how long the token that was shown is good, ms; 0 where that has no end.
    pub(crate) fn left_ms(&self) -> i64 {
        match self {
            Self::Somebody { known: Ok(Credential { ends, .. }), .. } if *ends < i64::MAX => {
                (ends - crate::clock::wall_ms()).max(1)
            }
            _ => 0,
        }
    }

    /// Returns whether nobody could listen to the request.
    pub(crate) fn is_encrypted(&self) -> bool {
        matches!(self, Self::Somebody { via: Some(Via { encrypted: true, .. }), .. })
    }

    /// Checks whether something may be done now. What grants say counts from the moment that this broker knows it.
    ///
    /// # Errors
    /// See [`Denied`]; while only a warning is wanted, none.
    pub(crate) fn may(&self, action: Action, what: What<'_>) -> Result<(), Denied> {
        self.check(|subject, rights| match rights.allow(action, what) {
            Some(_) => Ok(()),
            None => Err(format!("{subject} may not {action} {what}: {}", missing(subject, action, what))),
        })
    }

    /// Checks whether anybody is known to ask.
    ///
    /// # Errors
    /// As [`Principal::may`].
    pub(crate) fn is_known(&self) -> Result<(), Denied> {
        self.check(|_, _| Ok(()))
    }

    /// Checks whether a topic may be known of.
    ///
    /// # Errors
    /// As [`Principal::may`].
    pub(crate) fn may_see(&self, topic: &str) -> Result<(), Denied> {
        self.check(|subject, rights| match rights.sees(topic) {
            true => Ok(()),
            false => {
                let grant =
                    grant_for(subject, What::Topic(topic), "the action you need: publish, read or manage");
                Err(format!("{subject} may not see topic {}: {grant}", quoted(topic)))
            }
        })
    }

    fn check(&self, allowed: impl Fn(&Subject, &Rights) -> Result<(), String>) -> Result<(), Denied> {
        let (access, known, via) = match self {
            Self::Somebody { access, known, via } => (access, known, *via),
            Self::Undecided => return Err(Denied::Undecided),
            Self::System | Self::Anybody => return Ok(()),
        };
        let decide =
            |subject| access.decide(subject, |rights| allowed(subject, &rights).map_err(Denied::Forbidden));
        let outcome = access.valid(known).and_then(decide).inspect_err(|denied| access.tell(denied, via));
        if access.only_warns() { Ok(()) } else { outcome }
    }

    /// Checks whether a group's committed offsets in a topic may be reset or deleted, given `manage` for the group.
    ///
    /// # Errors
    /// As [`Principal::may`].
    pub(crate) fn may_reset(&self, topic: &str) -> Result<(), Denied> {
        let what = What::Topic(topic);
        self.check(|subject, rights| {
            if [Action::Read, Action::Manage].iter().any(|action| rights.allow(*action, what).is_some()) {
                return Ok(());
            }
            let grant = grant_for(subject, what, "read or manage");
            Err(format!("{subject} may not change committed offsets in {what}: {grant}"))
        })
    }

    /// Returns whether a topic is to be in lists.
    pub(crate) fn sees(&self, topic: &str) -> bool {
        self.lists(|rights| rights.sees(topic))
    }

    /// Returns whether a group is to be in lists.
    pub(crate) fn may_see_group(&self, group: &str) -> bool {
        self.lists(|rights| rights.allow(Action::Read, What::Group(group)).is_some())
    }

    /// Returns whether [`Principal::may`] would succeed.
    pub(crate) fn holds(&self, action: Action, what: What<'_>) -> bool {
        self.lists(|rights| rights.allow(action, what).is_some())
    }

    /// Unlike [`Principal::check`] this logs nothing: leaving an entry out of a list is no refusal.
    fn lists(&self, shown: impl Fn(&Rights) -> bool) -> bool {
        match self {
            Self::Somebody { access, known, .. } => {
                access.only_warns() || access.valid(known).is_ok_and(|subject| shown(&access.rights(subject)))
            }
            Self::Undecided => false,
            Self::System | Self::Anybody => true,
        }
    }

    /// Makes a ticket for the same one, for a page in a browser that can't send headers; `None` where there is no secret or nobody.
    /// It ends with the token that was shown: nobody who finds a ticket can have it renewed for ever.
    pub(crate) fn ticket(&self, life: Duration) -> Option<String> {
        let Self::Somebody { access, known: Ok(Credential { subject, ends, signed_by }), .. } = self else {
            return None;
        };
        let key = signed_by.as_deref().map(account::fingerprint);
        Some(ticket::issue_limited(access.0.secret.as_ref()?, subject.clone(), life, *ends, key))
    }
}

/// Says which grant would allow something.
pub(crate) fn missing(subject: &Subject, action: Action, what: What<'_>) -> String {
    grant_for(subject, what, &action.to_string())
}

fn grant_for(subject: &Subject, what: What<'_>, allow: &str) -> String {
    let who = match subject {
        Subject::ServiceAccount(name) => format!("serviceAccounts [{name}]"),
        Subject::Token(sha256) => format!("tokens [{{sha256: {sha256}}}]"),
        Subject::Administrator => return "nobody may".to_owned(),
    };
    let names = match what {
        What::Topic(name) => format!("topics [{}]", quoted(name)),
        What::Group(name) | What::Transaction(name) => format!("groups [{}]", quoted(name)),
        What::AllTopics => "topics [\"*\"]".to_owned(),
        What::Cluster => {
            return "only administrators may do this: use a service account listed in \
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

    fn access(mode: AccessMode) -> Access {
        let secret = Arc::new(PeerSecret::new("the secret of this cluster").unwrap());
        let (_, images) = watch::channel(None);
        Access::new(AccessConfig { mode, ..AccessConfig::default() }, Some(secret), images, || true)
    }

    #[test]
    fn nobody_is_asked_unless_it_is_wanted_and_a_warning_refuses_nothing() {
        assert_eq!(access(AccessMode::Off).who(None, None).may(Action::Manage, What::Cluster), Ok(()));
        assert_eq!(access(AccessMode::Warn).who(None, None).may(Action::Manage, What::Cluster), Ok(()));
        assert!(access(AccessMode::Warn).who(None, None).sees("a"));
        let refused =
            access(AccessMode::On).who(None, None).may(Action::Publish, What::Topic("a")).unwrap_err();
        assert!(matches!(refused, Denied::Unknown(why) if why.contains("Bearer")));
        assert!(!access(AccessMode::On).who(None, None).sees("a"));
    }

    #[test]
    fn a_cluster_is_as_it_was_founded_and_closed_until_that_is_known() {
        let (images_in, images) = watch::channel(None);
        let config = AccessConfig { mode: AccessMode::Auto, ..AccessConfig::default() };
        let access = Access::new(config, None, images, || true);
        let asked = || access.who(None, None).may(Action::Publish, What::Topic("a"));
        assert_eq!(asked(), Err(Denied::Undecided));
        let cluster = pubsub_core::ids::ClusterId(uuid::Uuid::from_u128(1));
        let older = Image::genesis(cluster, pubsub_core::ids::ControllerEpoch(1), Default::default());
        images_in.send_replace(Some(Arc::new(older.clone())));
        assert_eq!(asked(), Ok(()));
        images_in.send_replace(Some(Arc::new(older.with_identity())));
        assert!(matches!(asked(), Err(Denied::Unknown(_))));
    }

    #[test]
    fn refused_tokens_are_not_kept_and_their_log_lines_are_bounded() {
        let access = access(AccessMode::On);
        for number in 0..2 * LOGGED_MAX {
            assert!(access.who(Some(&format!("pst_{number}")), None).is_known().is_err());
        }
        assert!(access.0.subjects.read().unwrap().is_empty() && access.0.rights.read().unwrap().is_empty());
        assert_eq!(access.0.told.read().unwrap().len(), LOGGED_MAX);
    }

    #[test]
    fn a_ticket_is_taken_and_a_refusal_says_what_would_help() {
        let access = access(AccessMode::On);
        let secret = access.0.secret.clone().unwrap();
        let administrator = ticket::issue(&secret, Subject::Administrator, Duration::from_secs(60));
        assert_eq!(access.who(Some(&administrator), None).may(Action::Manage, What::Cluster), Ok(()));
        let account = Subject::ServiceAccount("shop/web".to_owned());
        let web = ticket::issue(&secret, account, Duration::from_secs(60));
        let Err(Denied::Forbidden(why)) =
            access.who(Some(&web), None).may(Action::Publish, What::Topic("orders"))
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
        let page = access.who(Some(&administrator), None).ticket(Duration::from_secs(3_600)).unwrap();
        assert!(ticket::read(&secret, &page).unwrap().1 <= ticket::read(&secret, &administrator).unwrap().1);
        let over = ticket::issue(&secret, Subject::Administrator, Duration::ZERO);
        assert!(
            matches!(access.who(Some(&over), None).is_known(), Err(Denied::Unknown(why)) if why.contains("expired"))
        );
        assert!(matches!(access.who(Some("pst_nobody"), None).is_known(), Err(Denied::Unknown(_))));
    }
}
