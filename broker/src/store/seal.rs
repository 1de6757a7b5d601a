//! Encryption at rest: each batch is encrypted (sealed) once with AES-256-GCM before it reaches the
//! writer.
//!
//! The stored bytes are `nonce (12) · ciphertext · tag (16)`. The topic id, partition, base offset,
//! count and key id are authenticated as associated data, so a batch that is moved elsewhere fails
//! to decrypt.
//!
//! At every startup the broker derives a new key (HMAC-SHA-256 of a random salt), and uses a
//! counter as the nonce. A nonce is therefore never reused, not even on a copied volume. With
//! random nonces, the key would have to be rotated after 2^32 batches.

use super::key_id::KeyId;
use aes_gcm::aead::{Aead, AeadInOut, Payload};
use aes_gcm::{Aes256Gcm, KeyInit, Nonce};
use base64::Engine;
use base64::engine::{DecodePaddingMode, GeneralPurpose, GeneralPurposeConfig};
use bytes::Bytes;
use hmac::{Hmac, Mac};
use pubsub_core::ids::{StorageId, TopicPartition};
use pubsub_core::record::Batch;
use rusqlite::{Connection, params};
use sha2::{Digest, Sha256};
use std::collections::BTreeMap;
use std::fmt;

use std::sync::atomic::{AtomicU64, Ordering};

const NONCE_BYTES: usize = 12;
const TAG_BYTES: usize = 16;
const CHECK_TEXT: &[u8] = b"pubsub storage key check";

/// The key with which a broker's records are encrypted. It is never printed.
#[derive(Clone, PartialEq, Eq)]
pub struct StorageKey([u8; 32]);

impl fmt::Debug for StorageKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "StorageKey({})", self.id())
    }
}

/// The error for text that is not a valid storage key. It contains none of the text.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "a storage key must be 32 bytes in base64 (standard or URL-safe): generate one with `openssl rand \
    -base64 32`"
)]
pub struct InvalidKey;

impl TryFrom<&str> for StorageKey {
    type Error = InvalidKey;
    fn try_from(text: &str) -> Result<Self, InvalidKey> {
        let config =
            GeneralPurposeConfig::new().with_decode_padding_mode(DecodePaddingMode::Indifferent);
        let engine = GeneralPurpose::new(&base64::alphabet::STANDARD, config);
        let standard = text.trim().replace('-', "+").replace('_', "/");
        let bytes = engine.decode(standard).map_err(|_| InvalidKey)?;
        Ok(Self(bytes.try_into().map_err(|_| InvalidKey)?))
    }
}

impl StorageKey {
    /// Returns the key's id, which is not secret.
    pub fn id(&self) -> KeyId {
        let digest = Sha256::digest(self.0);
        KeyId(digest[..8].try_into().expect("a digest of 32 bytes"))
    }

    /// Derives a session key from this storage key and `salt`. A session key encrypts the batches
    /// of one run of the broker process. Also returns a check value that verifies the session key
    /// without revealing it.
    fn session(&self, salt: &[u8]) -> ([u8; 32], [u8; 32]) {
        let mac = |key: &[u8], text: &[u8]| -> [u8; 32] {
            let mut mac = <Hmac<Sha256> as KeyInit>::new_from_slice(key)
                .expect("HMAC takes keys of any length");
            mac.update(text);
            mac.finalize().into_bytes().into()
        };
        let key = mac(&self.0, salt);
        (key, mac(&key, CHECK_TEXT))
    }
}

/// Returns the keyed hash function for a volume's key index. Without the storage key, an attacker
/// cannot use the hashes to test a guess of a record's key.
pub(super) fn index_hasher(key: Option<&StorageKey>, storage_id: StorageId) -> Hmac<Sha256> {
    // This salt has a different length than the salts from which batch encryption keys are derived.
    // The derived hashing key therefore differs from every batch encryption key.
    let salt = [b"key index".as_slice(), storage_id.0.as_bytes()].concat();
    let (derived, _) = key.unwrap_or(&StorageKey([0; 32])).session(&salt);
    <Hmac<Sha256> as KeyInit>::new_from_slice(&derived).expect("HMAC takes keys of any length")
}

/// An encryption key that was derived from a storage key for one run of the broker process.
struct RunKey {
    key_id: KeyId,
    cipher: Aes256Gcm,
}

/// Encrypts new batches and decrypts stored ones. Shared by all threads.
pub(crate) struct Sealer {
    sessions: BTreeMap<i64, RunKey>,
    /// The id of the row in the table `key` that identifies the key used to encrypt new batches.
    /// `None` if new batches are stored unencrypted.
    active: Option<i64>,
    nonces: AtomicU64,
}

/// The error for a stored batch that could not be decrypted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Unopened;

impl Sealer {
    /// Builds a `Sealer` that can decrypt stored batches. Each run of the broker encrypted with its
    /// own session key, which a row of the table `key` describes. This function derives those
    /// session keys again from the storage keys in `keys`.
    ///
    /// Also returns the row id and storage key id of each row that matches none of `keys`.
    pub(super) fn load<'a>(
        connection: &Connection,
        keys: impl Iterator<Item = &'a StorageKey> + Clone,
    ) -> rusqlite::Result<(Self, Vec<(i64, String)>)> {
        let mut sealer = Self {
            sessions: BTreeMap::new(),
            active: None,
            nonces: AtomicU64::new(0),
        };
        let mut unknown = Vec::new();
        for (seal, key_id, salt, check) in stored_sessions(connection)? {
            let known = keys
                .clone()
                .find(|key| key.id().to_string() == key_id)
                .map(|key| (key, key.session(&salt)));
            match known {
                Some((key, (session, expected))) if expected[..] == check[..] => {
                    sealer.add(seal, key.id(), &session)
                }
                _ => unknown.push((seal, key_id)),
            }
        }
        Ok((sealer, unknown))
    }

    /// Derives a new session key from the storage key `key`, and uses it to encrypt new batches
    /// from now on. Stores the session key's salt in the table `key`, so that later runs of the
    /// broker can derive the session key again.
    pub(super) fn start(
        &mut self,
        connection: &Connection,
        key: &StorageKey,
    ) -> rusqlite::Result<()> {
        let salt: [u8; 32] = rand::random();
        let (session, check) = key.session(&salt);
        connection.execute(
            "INSERT INTO key(key_id, salt, check_value) VALUES (?1, ?2, ?3)",
            params![key.id().to_string(), &salt[..], &check[..]],
        )?;
        let seal = connection.last_insert_rowid();
        self.add(seal, key.id(), &session);
        self.active = Some(seal);
        Ok(())
    }

    fn key_of(&self, seal: Option<i64>) -> Option<KeyId> {
        Some(self.sessions.get(&seal?)?.key_id)
    }

    /// Returns the id of the key that encrypts new batches.
    pub(super) fn key_id(&self) -> Option<String> {
        self.key_of(self.active).map(|id| id.to_string())
    }

    /// Returns whether a batch must be re-encrypted with the current key. Without a current key,
    /// batches stay as they are.
    pub(super) fn is_stale(&self, seal: Option<i64>) -> bool {
        self.is_sealing() && self.key_of(seal) != self.key_of(self.active)
    }

    pub(super) fn can_open(&self, seal: Option<i64>) -> bool {
        seal.is_none() || self.key_of(seal).is_some()
    }

    /// Returns whether the volume has ever been used with one of the storage keys that this
    /// `Sealer` was given.
    pub(super) fn has_keys(&self) -> bool {
        !self.sessions.is_empty()
    }

    fn add(&mut self, seal: i64, key_id: KeyId, key: &[u8; 32]) {
        let cipher = Aes256Gcm::new_from_slice(key).expect("a key of 32 bytes");
        self.sessions.insert(seal, RunKey { key_id, cipher });
    }

    /// Returns whether new batches are encrypted.
    pub(crate) fn is_sealing(&self) -> bool {
        self.active.is_some()
    }

    /// Returns the bytes to store for a batch, and the id of the row in the table `key` that
    /// identifies their encryption key. If encryption is off, returns the batch's bytes unchanged
    /// and `None`.
    pub(crate) fn seal(&self, partition: TopicPartition, batch: &Batch) -> (Bytes, Option<i64>) {
        self.seal_bytes(partition, batch.base_offset(), batch.count(), batch.bytes())
    }

    /// Like [`Sealer::seal`], but encrypts arbitrary bytes. `partition`, `base_offset` and `count`
    /// are authenticated as associated data, so decryption needs the same values.
    pub(super) fn seal_bytes(
        &self,
        partition: TopicPartition,
        base_offset: u64,
        count: u32,
        plain: &Bytes,
    ) -> (Bytes, Option<i64>) {
        let Some(seal) = self.active else {
            return (plain.clone(), None);
        };
        let session = &self.sessions[&seal];
        let mut nonce = [0; NONCE_BYTES];
        nonce[4..].copy_from_slice(&self.nonces.fetch_add(1, Ordering::Relaxed).to_be_bytes());
        let mut stored = Vec::with_capacity(NONCE_BYTES + plain.len() + TAG_BYTES);
        stored.extend_from_slice(&nonce);
        stored.extend_from_slice(plain);
        let bound = bound_to(partition, base_offset, count, session.key_id);
        let tag = session
            .cipher
            .encrypt_inout_detached(
                &Nonce::from(nonce),
                &bound,
                (&mut stored[NONCE_BYTES..]).into(),
            )
            .expect("a batch is far below the 64 GiB that AES-GCM takes");
        stored.extend_from_slice(&tag);
        (stored.into(), Some(seal))
    }

    /// Decrypts `stored`, the output of [`Sealer::seal`], and returns the bytes of the batch.
    pub(crate) fn open_batch(
        &self,
        partition: TopicPartition,
        base_offset: u64,
        count: u32,
        seal: i64,
        stored: &[u8],
    ) -> Result<Bytes, Unopened> {
        let session = self.sessions.get(&seal).ok_or(Unopened)?;
        let (nonce, msg) = stored.split_at_checked(NONCE_BYTES).ok_or(Unopened)?;
        let nonce: [u8; NONCE_BYTES] = nonce.try_into().expect("split there");
        let aad = &bound_to(partition, base_offset, count, session.key_id)[..];
        let opened = session
            .cipher
            .decrypt(&Nonce::from(nonce), Payload { msg, aad })
            .map_err(|_| Unopened)?;
        Ok(opened.into())
    }
}

fn bound_to(partition: TopicPartition, base_offset: u64, count: u32, key_id: KeyId) -> Vec<u8> {
    let mut bound = Vec::with_capacity(40);
    bound.extend_from_slice(partition.topic.0.as_bytes());
    bound.extend_from_slice(&partition.partition.to_le_bytes());
    bound.extend_from_slice(&base_offset.to_le_bytes());
    bound.extend_from_slice(&count.to_le_bytes());
    bound.extend_from_slice(&key_id.0);
    bound
}

type StoredSession = (i64, String, Vec<u8>, Vec<u8>);

fn stored_sessions(connection: &Connection) -> rusqlite::Result<Vec<StoredSession>> {
    let mut statement =
        connection.prepare("SELECT seal, key_id, salt, check_value FROM key ORDER BY seal")?;
    let rows = statement.query_map([], |row| {
        Ok((row.get(0)?, row.get(1)?, row.get(2)?, row.get(3)?))
    })?;
    rows.collect()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn keys_are_taken_in_both_alphabets_and_never_printed() {
        let standard = "+/+/+/+/+/+/+/+/+/+/+/+/+/+/+/+/+/+/+/+/+/8=";
        let urlsafe = "-_-_-_-_-_-_-_-_-_-_-_-_-_-_-_-_-_-_-_-_-_8";
        let key = StorageKey::try_from(standard).unwrap();
        assert_eq!(key, StorageKey::try_from(urlsafe).unwrap());
        assert_eq!(format!("{key:?}"), format!("StorageKey({})", key.id()));
        for bad in ["", "c2hvcnQ=", "not base64 at all!", &standard[4..]] {
            assert_eq!(StorageKey::try_from(bad), Err(InvalidKey));
        }
    }
}
