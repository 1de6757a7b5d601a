//! Signs tokens for tests.
#![allow(clippy::unwrap_used)]

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use ring::rand::SystemRandom;
use ring::signature::{ECDSA_P256_SHA256_FIXED_SIGNING, EcdsaKeyPair, KeyPair};
use serde_json::{Value, json};

/// A newly generated signing key and its key id.
pub(crate) struct Signer(&'static str, EcdsaKeyPair);

impl Signer {
    pub(crate) fn new(id: &'static str) -> Self {
        let algorithm = &ECDSA_P256_SHA256_FIXED_SIGNING;
        let random = SystemRandom::new();
        let document = EcdsaKeyPair::generate_pkcs8(algorithm, &random).unwrap();
        Self(
            id,
            EcdsaKeyPair::from_pkcs8(algorithm, document.as_ref(), &random).unwrap(),
        )
    }

    pub(crate) fn key(&self) -> Value {
        let part =
            |from: usize| URL_SAFE_NO_PAD.encode(&self.1.public_key().as_ref()[from..from + 32]);
        json!({"kty": "EC", "kid": self.0, "crv": "P-256", "x": part(1), "y": part(33)})
    }

    pub(crate) fn sign(&self, claims: &Value) -> String {
        let text = unsigned(&json!({"alg": "ES256", "kid": self.0}), claims);
        let signature = self.1.sign(&SystemRandom::new(), text.as_bytes()).unwrap();
        format!("{text}.{}", URL_SAFE_NO_PAD.encode(signature))
    }
}

pub(crate) fn unsigned(header: &Value, claims: &Value) -> String {
    [header, claims]
        .map(|part| URL_SAFE_NO_PAD.encode(part.to_string()))
        .join(".")
}

/// Returns the time that is `seconds` from now. The result is in seconds since the Unix epoch,
/// which is the format of times in a JSON web token.
pub(crate) fn in_seconds(seconds: i64) -> i64 {
    crate::clock::wall_ms() / 1_000 + seconds
}
