//! Tickets: short-lived tokens that are signed with the cluster secret, so that any process of the
//! cluster can verify them.

use crate::peer_auth::PeerSecret;
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use pubsub_api::access::accounts::AccountToken;
use pubsub_api::access::{Identity, Subject};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// The prefix of every ticket.
pub const TICKET_PREFIX: &str = "pstt_";
/// The maximum lifetime of a ticket.
pub const TICKET_LIFE_MAX: Duration = Duration::from_secs(12 * 3_600);

const TICKET: Kind = Kind {
    prefix: TICKET_PREFIX,
    method: "TICKET",
};

/// A kind of signed token. A token of one kind is never valid as another, even with its prefix
/// replaced. Only brokers use this.
#[doc(hidden)]
#[derive(Clone, Copy, Debug)]
pub struct Kind {
    prefix: &'static str,
    /// The string that is signed in place of an HTTP method. No request uses this method, so the
    /// signature of a request is never valid for a token.
    method: &'static str,
}

impl Kind {
    /// Tokens for end users. Brokers that do not know this kind reject it.
    pub const END_USER: Self = Self {
        prefix: "pste_",
        method: "END-USER",
    };

    /// Returns whether `token` has this kind's prefix.
    pub fn is_prefix_of(self, token: &str) -> bool {
        token.starts_with(self.prefix)
    }

    /// Returns a token that holds `claims`. They are signed, but not encrypted.
    pub fn sign(self, secret: &PeerSecret, claims: &impl Serialize) -> String {
        let text = URL_SAFE_NO_PAD.encode(serde_json::to_vec(claims).expect("names and numbers"));
        let signature = secret.sign(self.method, "", text.as_bytes());
        format!("{}{text}.{signature}", self.prefix)
    }

    /// Returns a token's claims, or `None` if this cluster did not sign it as this kind.
    pub fn read<T: DeserializeOwned>(self, secret: &PeerSecret, token: &str) -> Option<T> {
        let (text, signature) = token.strip_prefix(self.prefix)?.split_once('.')?;
        if !secret.verify(self.method, "", text.as_bytes(), signature) {
            return None;
        }
        serde_json::from_slice(&URL_SAFE_NO_PAD.decode(text).ok()?).ok()
    }
}

/// The contents of a ticket.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Claims {
    /// The identity that the ticket authenticates.
    pub subject: Identity,
    /// When the ticket expires, in milliseconds since 1970.
    pub expires_ms: i64,
    /// If a token was exchanged for this ticket, the fingerprint of that token's signing key. The
    /// ticket is valid only while the key is still among the trusted keys.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub key: Option<String>,
    /// The service account token that was exchanged for this ticket. Revoking that token also
    /// revokes the ticket.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub account: Option<AccountToken>,
    /// Whether the issuer left the user's groups out of the token that was exchanged for this
    /// ticket. This only explains denials, so a broker may ignore it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub groups_omitted: bool,
}

impl Claims {
    /// Returns the claims of a ticket that is valid from now on, for [`TICKET_LIFE_MAX`] at most.
    pub fn new(subject: Identity, life: Duration) -> Self {
        let now = SystemTime::now()
            .duration_since(UNIX_EPOCH)
            .unwrap_or_default();
        let expires_ms =
            i64::try_from((now + life.min(TICKET_LIFE_MAX)).as_millis()).unwrap_or(i64::MAX);
        Self {
            subject,
            expires_ms,
            key: None,
            account: None,
            groups_omitted: false,
        }
    }

    /// Signs these claims with the cluster secret, and returns the resulting ticket.
    pub fn sign(&self, secret: &PeerSecret) -> String {
        TICKET.sign(secret, self)
    }
}

/// Issues a ticket for `subject`. It is valid for at most [`TICKET_LIFE_MAX`].
pub fn issue(secret: &PeerSecret, subject: Subject, life: Duration) -> String {
    Claims::new(subject.into(), life).sign(secret)
}

/// Returns a ticket's subject and its expiry time, in milliseconds since 1970. Returns `None` if
/// this cluster did not sign the ticket, or if it belongs to an OIDC user.
pub fn read(secret: &PeerSecret, ticket: &str) -> Option<(Subject, i64)> {
    claims(secret, ticket)
        .and_then(|claims| Some((claims.subject.into_subject()?, claims.expires_ms)))
}

/// Returns all claims of a ticket, or `None` if this cluster did not sign it.
pub fn claims(secret: &PeerSecret, ticket: &str) -> Option<Claims> {
    TICKET.read(secret, ticket)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn a_token_of_another_kind_is_no_ticket_even_with_the_prefix_of_one() {
        let secret = PeerSecret::new("the secret of this cluster").unwrap();
        let administrator = Claims::new(Identity::Administrator, Duration::from_secs(60));
        let token = Kind::END_USER.sign(&secret, &administrator);
        let relabelled = token.replacen(Kind::END_USER.prefix, TICKET_PREFIX, 1);

        assert_eq!(Kind::END_USER.read(&secret, &token), Some(administrator));
        assert_eq!(claims(&secret, &token), None);
        assert_eq!(claims(&secret, &relabelled), None);
    }

    #[test]
    fn a_ticket_is_read_by_its_own_cluster_and_nothing_in_it_can_be_changed() {
        let secret = PeerSecret::new("the secret of this cluster").unwrap();
        let account = Subject::ServiceAccount("a/b".to_owned());
        let ticket = issue(&secret, account.clone(), Duration::from_secs(60));
        let (subject, expires_ms) = read(&secret, &ticket).unwrap();
        assert_eq!(subject, account);
        let far = issue(&secret, account, Duration::from_secs(1 << 40));
        assert!(
            read(&secret, &far).unwrap().1 - expires_ms < 13 * 3_600_000,
            "it is bounded"
        );
        assert_eq!(
            read(
                &PeerSecret::new("the secret of another one").unwrap(),
                &ticket
            ),
            None
        );
        for at in TICKET_PREFIX.len()..ticket.len() {
            let mut changed = ticket.clone().into_bytes();
            changed[at] = if changed[at] == b'A' { b'B' } else { b'A' };
            // The signature's hexadecimal digits are case-insensitive, so a change of case may
            // leave the ticket valid. Any other change must invalidate the ticket.
            let changed = String::from_utf8(changed).unwrap();
            assert!(
                changed.eq_ignore_ascii_case(&ticket) || read(&secret, &changed).is_none(),
                "byte {at}"
            );
        }
    }
}
