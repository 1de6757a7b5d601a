//! Encrypts the hash of an issuer's static token. With that hash, an end user could test guesses of
//! the token offline.

use aes_gcm::aead::Aead;
use aes_gcm::{Aes256Gcm, KeyInit, Nonce};
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use pubsub_client::peer_auth::PeerSecret;
use pubsub_client::ticket::Claims;
use pubsub_core::access::Identity;

/// Marks an encrypted hash. Tokens have a plain one below `Feature::EncryptedIssuers`.
const PREFIX: &str = "aes:";
const NONCE_BYTES: usize = 12;

pub(super) fn encrypt(secret: &PeerSecret, mut issuer: Claims) -> Claims {
    if let Identity::Token(hash) = &mut issuer.subject {
        let nonce: [u8; NONCE_BYTES] = rand::random();
        let cipher = ciphers(secret).next().expect("there is a primary secret");
        let encrypted = cipher.encrypt(&Nonce::from(nonce), hash.as_bytes());
        let bytes = [nonce.to_vec(), encrypted.expect("a hash is short")].concat();
        *hash = format!("{PREFIX}{}", URL_SAFE_NO_PAD.encode(bytes));
    }
    issuer
}

/// Reverses [`encrypt`]. Returns `None` if no accepted secret encrypted the hash.
pub(super) fn decrypt(secret: &PeerSecret, mut issuer: Claims) -> Option<Claims> {
    if let Identity::Token(hash) = &mut issuer.subject
        && let Some(text) = hash.strip_prefix(PREFIX)
    {
        let bytes = URL_SAFE_NO_PAD.decode(text).ok()?;
        let (nonce, encrypted) = bytes.split_first_chunk::<NONCE_BYTES>()?;
        let nonce = Nonce::from(*nonce);
        let plain = ciphers(secret).find_map(|cipher| cipher.decrypt(&nonce, encrypted).ok())?;
        *hash = String::from_utf8(plain).ok()?;
    }
    Some(issuer)
}

fn ciphers(secret: &PeerSecret) -> impl Iterator<Item = Aes256Gcm> {
    let keys = secret.seeds("END-USER-ISSUER").into_iter();
    keys.map(|key| Aes256Gcm::new(&key.into()))
}
