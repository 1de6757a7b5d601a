//! Users that Kafka clients log in as with SASL SCRAM (RFC 5802).
//!
//! A name alone identifies nobody, because any tenant can write any name into its grants. As with a
//! token, the secret is the identity: a client holds the grants that list its name with its
//! password.

use super::quoted;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use std::fmt;
use std::sync::Arc;

/// The maximum number of SCRAM users in a grant. Each password costs milliseconds to hash.
pub const SCRAM_USERS_MAX: usize = 16;
/// The length of a salt, in bytes.
pub const SALT_BYTES: usize = 16;
const NAME_BYTES_MAX: usize = 255;
const PASSWORD_BYTES_MAX: usize = 1_024;

/// A user of SCRAM-SHA-256 and SCRAM-SHA-512. Send a name with either a password or a verifier.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct ScramUser {
    /// The user name: 1 to 255 printable ASCII characters.
    pub name: String,
    /// The password, of at most 1,024 bytes. It is never stored or returned.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub password: Option<String>,
    /// What brokers store instead of the password. It is returned only for backups.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub verifier: Option<ScramVerifier>,
}

impl ScramUser {
    /// Creates a user as the brokers list it, without password or verifier.
    pub fn named(name: impl Into<String>) -> Self {
        Self {
            name: name.into(),
            password: None,
            verifier: None,
        }
    }

    /// Creates a user with a password.
    pub fn new(name: impl Into<String>, password: impl Into<String>) -> Self {
        Self {
            password: Some(password.into()),
            ..Self::named(name)
        }
    }

    /// Returns whether `identity` logged in with this user's name and password.
    pub fn is(&self, identity: &ScramIdentity) -> bool {
        let matches = |verifier: &ScramVerifier| verifier.fingerprint() == identity.fingerprint;
        self.name == identity.name && self.verifier.as_ref().is_some_and(matches)
    }

    /// Returns an error message if the name, the password or the verifier is invalid. The message
    /// quotes only the name.
    pub fn fault(&self) -> Option<String> {
        let is_printable = self.name.bytes().all(|byte| matches!(byte, b' '..=b'~'));
        let is_name = is_printable && (1..=NAME_BYTES_MAX).contains(&self.name.len());
        let fault = match (&self.password, &self.verifier) {
            _ if !is_name => {
                format!("needs a name of 1 to {NAME_BYTES_MAX} printable ASCII characters")
            }
            (Some(_), Some(_)) => "has both a password and a verifier".to_owned(),
            (Some(password), None) if !(1..=PASSWORD_BYTES_MAX).contains(&password.len()) => {
                format!("needs a password of 1 to {PASSWORD_BYTES_MAX} bytes")
            }
            (None, Some(verifier)) if !verifier.is_valid() => {
                "has a verifier whose salt or keys are not base64 of the right length".to_owned()
            }
            _ => return None,
        };
        Some(format!("SCRAM user {:?} {fault}", quoted(&self.name)))
    }
}

impl fmt::Debug for ScramUser {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ScramUser")
            .field("name", &self.name)
            .finish_non_exhaustive()
    }
}

/// The data with which a broker checks a password, derived with 4,096 iterations.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct ScramVerifier {
    /// The salt: 16 bytes in base64. All users with the same name have the same salt.
    pub salt: String,
    /// The keys for SCRAM-SHA-256.
    pub sha256: ScramKeys,
    /// The keys for SCRAM-SHA-512.
    pub sha512: ScramKeys,
}

impl ScramVerifier {
    /// Creates a verifier.
    pub fn new(salt: &[u8], sha256: ScramKeys, sha512: ScramKeys) -> Self {
        Self {
            salt: STANDARD.encode(salt),
            sha256,
            sha512,
        }
    }

    /// Returns the identity of a client that has proven the password of this verifier.
    pub fn identity(&self, name: &str) -> Arc<ScramIdentity> {
        Arc::new(ScramIdentity {
            name: name.to_owned(),
            fingerprint: self.fingerprint(),
        })
    }

    fn fingerprint(&self) -> String {
        let keys = format!("{},{}", self.sha256.stored_key, self.sha512.stored_key);
        STANDARD.encode(Sha256::digest(keys.as_bytes()))
    }

    fn is_valid(&self) -> bool {
        let fields = [
            (&self.salt, SALT_BYTES),
            (&self.sha256.stored_key, 32),
            (&self.sha256.server_key, 32),
            (&self.sha512.stored_key, 64),
            (&self.sha512.server_key, 64),
        ];
        fields
            .into_iter()
            .all(|(text, length)| STANDARD.decode(text).is_ok_and(|it| it.len() == length))
    }
}

/// The keys of one SCRAM mechanism.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct ScramKeys {
    /// The key that checks a client's proof, in base64.
    pub stored_key: String,
    /// The key with which a broker proves itself to the client, in base64.
    pub server_key: String,
}

impl ScramKeys {
    /// Encodes a pair of keys.
    pub fn new(stored_key: &[u8], server_key: &[u8]) -> Self {
        Self {
            stored_key: STANDARD.encode(stored_key),
            server_key: STANDARD.encode(server_key),
        }
    }
}

impl fmt::Debug for ScramKeys {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("ScramKeys(redacted)")
    }
}

/// A client that has logged in with SCRAM.
#[derive(Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ScramIdentity {
    /// The user name.
    pub name: String,
    /// A hash of the verifier, which distinguishes users with the same name.
    fingerprint: String,
}

impl fmt::Debug for ScramIdentity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ScramIdentity")
            .field("name", &self.name)
            .finish_non_exhaustive()
    }
}

/// Returns an error message if the SCRAM users of a grant are invalid.
pub(super) fn users_fault(users: &[ScramUser]) -> Option<String> {
    let count = users.len();
    if count > SCRAM_USERS_MAX {
        return Some(format!(
            "scram_users has {count} entries; the limit is {SCRAM_USERS_MAX}"
        ));
    }
    users.iter().find_map(ScramUser::fault)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mistakes_are_named_and_secrets_are_not_shown() {
        let keys = ScramKeys::new(b"hunter2", b"hunter2");
        let mut short = ScramUser::named("ann");
        short.verifier = Some(ScramVerifier::new(&[0; SALT_BYTES], keys.clone(), keys));

        assert_eq!(ScramUser::new("ann", "hunter2").fault(), None);
        for (user, expected) in [
            (ScramUser::new("a\nb", "hunter2"), "printable"),
            (ScramUser::new("ann", ""), "needs a password"),
            (ScramUser::new("ann", "hunter2".repeat(200)), "1024 bytes"),
            (short, "right length"),
        ] {
            let shown = format!("{:?} {user:?} {:?}", user.fault(), user.verifier);
            assert!(shown.contains(expected), "{shown}");
            assert!(!shown.contains("hunter2") && !shown.contains("aHVudGVy"));
        }
    }
}
