//! The access keys of SQS clients.
//!
//! A key stands for a static token. Its id and its secret are derived from the token's hash, so
//! nothing is stored for it, and it ends when no grant or tenant lists that hash any more.

use super::{Access, AccessMode, Credential, Denied, Principal, Via, WHOLE};
use data_encoding::{HEXLOWER, HEXUPPER};
use pubsub_client::peer_auth::PeerSecret;
use pubsub_core::access::{GrantSpecs, Identity};
use pubsub_core::control::image::{Image, Tenants};
use pubsub_core::wire::sqs::SqsCredentials;
use std::collections::HashMap;
use std::sync::Arc;

/// An id has 20 characters, as in AWS: a prefix, and this many bytes in hexadecimal.
const ID_BYTES: usize = 9;
/// A secret has 40 hexadecimal digits, so that it needs no escaping in a URL.
const SECRET_BYTES: usize = 20;

/// An access key, with the token that it stands for.
pub(crate) struct AccessKey {
    pub(crate) secret: String,
    token_sha256: String,
}

/// The keys of all tokens that the grants and tenants list, by id.
pub(super) struct AccessKeys {
    grants: Arc<GrantSpecs>,
    tenants: Arc<Tenants>,
    by_id: HashMap<String, Arc<AccessKey>>,
}

impl AccessKeys {
    fn derive(secret: &PeerSecret, image: &Image) -> Self {
        let granted = image.grants.values().flat_map(|grant| &grant.tokens);
        let members = image.tenants.values().flat_map(|it| &it.members.tokens);

        let mut by_id = HashMap::new();
        for token in granted.chain(members) {
            for credentials in credentials_of(secret, &token.sha256) {
                let key = AccessKey {
                    secret: credentials.secret_access_key,
                    token_sha256: token.sha256.clone(),
                };
                by_id.insert(credentials.access_key_id, Arc::new(key));
            }
        }
        Self {
            grants: image.grants.clone(),
            tenants: image.tenants.clone(),
            by_id,
        }
    }

    fn is_of(&self, image: &Image) -> bool {
        Arc::ptr_eq(&self.grants, &image.grants) && Arc::ptr_eq(&self.tenants, &image.tenants)
    }
}

/// Returns a token's credentials under the current secret, and then those under the other one.
fn credentials_of(secret: &PeerSecret, token_sha256: &str) -> impl Iterator<Item = SqsCredentials> {
    let ids = secret.seeds(&format!("sqs access key id {token_sha256}"));
    let secrets = secret.seeds(&format!("sqs secret access key {token_sha256}"));
    ids.into_iter().zip(secrets).map(|(id, secret)| {
        let id = format!("PS{}", HEXUPPER.encode(&id[..ID_BYTES]));
        SqsCredentials::new(id, HEXLOWER.encode(&secret[..SECRET_BYTES]))
    })
}

impl Access {
    /// Returns whether any credentials are accepted.
    pub(crate) fn is_off(&self) -> bool {
        self.mode() == Some(AccessMode::Off)
    }

    /// Returns the access key with this id.
    pub(crate) fn access_key(&self, id: &str) -> Result<Arc<AccessKey>, Denied> {
        // This comes first, because the image that makes the broker ready may have the key.
        let is_ready = self.is_ready();
        let keys = self.access_keys();
        match keys.as_ref().and_then(|keys| keys.by_id.get(id)) {
            Some(key) => Ok(key.clone()),
            None if is_ready => Err(Denied::Unknown(
                "the access key id is unknown, or no grant lists its token any more: `pubsub token \
                 sqs` prints the credentials of a token"
                    .to_owned(),
            )),
            None => Err(Denied::Undecided),
        }
    }

    fn access_keys(&self) -> Option<Arc<AccessKeys>> {
        let secret = self.0.config.sqs_secret.as_ref()?;
        let image = self.0.images.borrow().clone()?;
        let cached = self.0.access_keys.read().expect(WHOLE).clone();
        if let Some(keys) = cached.filter(|keys| keys.is_of(&image)) {
            return Some(keys);
        }

        let keys = Arc::new(AccessKeys::derive(secret, &image));
        *self.0.access_keys.write().expect(WHOLE) = Some(keys.clone());
        Some(keys)
    }

    /// Returns the principal of a request, given the key whose signature was verified.
    pub(crate) fn who_signed(
        &self,
        key: Result<&AccessKey, Denied>,
        via: Option<Via>,
    ) -> Principal {
        self.principal(via, || {
            key.map(|key| Credential::lasting(Identity::Token(key.token_sha256.clone())))
        })
    }

    pub(crate) fn has_sqs_secret(&self) -> bool {
        self.0.config.sqs_secret.is_some()
    }
}

impl Principal {
    /// Returns the SQS credentials of a caller that has sent a static token itself. A ticket or a
    /// session expires, so it must not yield credentials that last.
    pub(crate) fn sqs_credentials(&self) -> Option<SqsCredentials> {
        match self {
            Self::Somebody {
                access,
                known:
                    Ok(Credential {
                        identity: Identity::Token(sha256),
                        ends: i64::MAX,
                        ..
                    }),
                ..
            } => credentials_of(access.0.config.sqs_secret.as_ref()?, sha256).next(),
            _ => None,
        }
    }
}
