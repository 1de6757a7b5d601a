//! Authenticated encryption of the objects in a repository. Each object's name is authenticated
//! with its content, so an object that is copied to another name fails to decrypt.

use crate::exit::Failure;
use aes_gcm::aead::{Aead, Payload};
use aes_gcm::{Aes256Gcm, KeyInit, Nonce};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use hmac::{Hmac, Mac};
use sha2::Sha256;
use std::path::Path;

const MAGIC: &[u8] = b"PSE1";
const KEY_ID_BYTES: usize = 8;
const SALT_BYTES: usize = 32;
const HEADER_BYTES: usize = MAGIC.len() + KEY_ID_BYTES + SALT_BYTES;
const TAG_BYTES: usize = 16;
/// The number of bytes that encryption adds to an object.
pub(super) const OVERHEAD_BYTES: u64 = (HEADER_BYTES + TAG_BYTES) as u64;
const VARIABLE: &str = "PUBSUB_BACKUP_KEY";

/// The key that the user has supplied to encrypt and decrypt backups.
pub(super) struct Key(Hmac<Sha256>);

/// Why an object cannot be decrypted.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Undecrypted {
    /// The key does not match. The string is the rest of an error message that begins with the
    /// object's name, such as "is encrypted with another key".
    Key(&'static str),
    Corrupt,
}

impl Key {
    /// Loads the key from the file, or else from the environment variable. An empty key is an
    /// error, because it must not silently turn encryption off.
    pub(super) fn load(file: Option<&Path>) -> Result<Option<Self>, Failure> {
        let (text, source) = match (file, std::env::var_os(VARIABLE)) {
            (Some(file), _) => {
                let text = pubsub_client::text::read_file(file).map(String::into_bytes);
                (
                    text.map_err(|error| {
                        Failure::usage(format!("can't read --key-file: {error}"))
                    })?,
                    "--key-file",
                )
            }
            (None, Some(text)) => (text.into_encoded_bytes(), VARIABLE),
            (None, None) => return Ok(None),
        };
        let key = STANDARD
            .decode(text.trim_ascii())
            .ok()
            .and_then(|key| <[u8; 32]>::try_from(key).ok());
        let invalid = || {
            Failure::usage(format!(
                "{source} does not hold a key of 32 bytes in Base64"
            ))
            .hint("create a key with `openssl rand -base64 32`")
        };
        key.map(|key| Some(Self::new(&key))).ok_or_else(invalid)
    }

    fn new(key: &[u8; 32]) -> Self {
        Self(Hmac::new_from_slice(key).expect("HMAC accepts keys of any length"))
    }

    fn derive(&self, purpose: &[u8], salt: &[u8]) -> [u8; 32] {
        self.0
            .clone()
            .chain_update(purpose)
            .chain_update(salt)
            .finalize()
            .into_bytes()
            .into()
    }

    /// Returns the cipher for the object with this salt. Each object's key is derived from its own
    /// random salt, so a constant nonce is safe.
    fn cipher(&self, salt: &[u8]) -> Aes256Gcm {
        Aes256Gcm::new_from_slice(&self.derive(b"pubsub backup object", salt))
            .expect("a key of 32 bytes")
    }

    fn id(&self) -> Vec<u8> {
        self.derive(b"pubsub backup key id", b"")[..KEY_ID_BYTES].to_vec()
    }

    /// Encrypts `content` for the object with this name.
    pub(super) fn encrypt(&self, name: &str, content: &[u8]) -> Vec<u8> {
        let salt: [u8; SALT_BYTES] = rand::random();
        let payload = Payload {
            msg: content,
            aad: name.as_bytes(),
        };
        let encrypted = self.cipher(&salt).encrypt(&Nonce::from([0; 12]), payload);
        [
            MAGIC,
            &self.id(),
            &salt,
            &encrypted.expect("far below the limit of AES-GCM"),
        ]
        .concat()
    }
}

/// Returns an object's content, decrypted if necessary. If a key is given, an unencrypted object is
/// rejected, because it is not authenticated and could have been forged.
pub(super) fn decrypt(
    key: Option<&Key>,
    name: &str,
    object: Vec<u8>,
) -> Result<Vec<u8>, Undecrypted> {
    let key = match (key, object.starts_with(MAGIC)) {
        (None, false) => return Ok(object),
        (None, true) => return Err(Undecrypted::Key("is encrypted, but no key was given")),
        (Some(_), false) => return Err(Undecrypted::Key("is not encrypted, but a key was given")),
        (Some(key), true) => key,
    };
    let (header, msg) = object
        .split_at_checked(HEADER_BYTES)
        .ok_or(Undecrypted::Corrupt)?;
    let (id, salt) = header[MAGIC.len()..].split_at(KEY_ID_BYTES);
    if id != key.id() {
        return Err(Undecrypted::Key("is encrypted with another key"));
    }
    let payload = Payload {
        msg,
        aad: name.as_bytes(),
    };
    key.cipher(salt)
        .decrypt(&Nonce::from([0; 12]), payload)
        .map_err(|_| Undecrypted::Corrupt)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_object_opens_only_unchanged_under_its_name_and_with_its_key() {
        let key = Key::new(&[1; 32]);
        let object = key.encrypt("a", b"content");
        assert_eq!(object.len() as u64, 7 + OVERHEAD_BYTES);
        assert_ne!(object, key.encrypt("a", b"content"));
        assert_eq!(
            decrypt(Some(&key), "a", object.clone()),
            Ok(b"content".to_vec())
        );
        assert_eq!(
            decrypt(Some(&key), "b", object.clone()),
            Err(Undecrypted::Corrupt)
        );
        for other in [None, Some(&Key::new(&[2; 32]))] {
            assert!(matches!(
                decrypt(other, "a", object.clone()),
                Err(Undecrypted::Key(_))
            ));
        }
        for at in 0..object.len() {
            let mut changed = object.clone();
            changed[at] ^= 1;
            assert!(decrypt(Some(&key), "a", changed).is_err(), "byte {at}");
            assert!(
                decrypt(Some(&key), "a", object[..at].to_vec()).is_err(),
                "{at} bytes"
            );
        }
    }
}
