//! Tokens of Kubernetes' service accounts: signed texts (RFC 7519), checked with the keys that the cluster publishes.

use crate::auth::Denied;
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use ring::signature::{
    ECDSA_P256_SHA256_FIXED, RSA_PKCS1_2048_8192_SHA256, RsaPublicKeyComponents, UnparsedPublicKey,
};
use serde_json::Value;
use sha2::{Digest, Sha256};

/// How wrong clocks may be, ms.
const CLOCKS_MS: i64 = 30_000;

fn decoded(text: &str) -> Option<Vec<u8>> {
    URL_SAFE_NO_PAD.decode(text).ok()
}

fn json(text: &str) -> Option<Value> {
    serde_json::from_slice(&decoded(text)?).ok()
}

/// Identifies a key by its numbers, whatever else is listed with it.
pub(super) fn fingerprint(key: &Value) -> String {
    let numbers = ["n", "e", "x", "y"].map(|name| key[name].as_str().unwrap_or_default()).join(".");
    URL_SAFE_NO_PAD.encode(Sha256::digest(numbers))
}

/// Returns whether a key signed a text.
fn signed_by(key: &Value, algorithm: &str, text: &[u8], signature: &[u8]) -> bool {
    let part = |name: &str| key[name].as_str().and_then(decoded).unwrap_or_default();
    match (algorithm, key["kty"].as_str()) {
        ("RS256", Some("RSA")) => RsaPublicKeyComponents { n: part("n"), e: part("e") }
            .verify(&RSA_PKCS1_2048_8192_SHA256, text, signature)
            .is_ok(),
        ("ES256", Some("EC")) => {
            let point = [&[4][..], &part("x"), &part("y")].concat();
            UnparsedPublicKey::new(&ECDSA_P256_SHA256_FIXED, point).verify(text, signature).is_ok()
        }
        _ => false,
    }
}

/// Returns whether a token is meant for the Kubernetes API, as the one is that every pod has. Its audience is the issuer's name unless
/// the cluster has another one, which begins so.
fn is_kubernetes(meant: &Value, issuer: &Value) -> bool {
    meant.as_str().is_some_and(|name| meant == issuer || name.starts_with("https://kubernetes.default.svc"))
}

/// Returns the service account that a token is of, `namespace/name`, when it ends, in ms since 1970, and the key that signed it.
///
/// # Errors
/// Why it is not accepted; [`Denied::Undecided`] until the operator has supplied the keys.
pub(super) fn read(
    token: &str,
    keys: Option<&Value>,
    audience: Option<&str>,
    now_ms: i64,
) -> Result<(String, i64, Value), Denied> {
    let refused = |why: &str| Denied::Unknown(why.to_owned());
    let unread = || {
        refused(
            "the token is neither a Pubsub token nor a service account token: check for quotes or extra text around it",
        )
    };
    let (text, signature) = token.rsplit_once('.').ok_or_else(unread)?;
    let (head, claims) = text.split_once('.').ok_or_else(unread)?;
    let (head, claims, signature) = (
        json(head).ok_or_else(unread)?,
        json(claims).ok_or_else(unread)?,
        decoded(signature).ok_or_else(unread)?,
    );
    let audience = audience.ok_or_else(|| {
        refused(
            "service account tokens are not accepted here: to accept them, set \
            PUBSUB_AUDIENCE on the brokers",
        )
    })?;
    let keys = keys.and_then(|keys| keys["keys"].as_array()).ok_or(Denied::Undecided)?;
    let algorithm = head["alg"].as_str().unwrap_or_default();
    let meant = |key: &&Value| head["kid"].is_null() || key["kid"] == head["kid"];
    let Some(key) =
        keys.iter().filter(meant).find(|key| signed_by(key, algorithm, text.as_bytes(), &signature))
    else {
        return Err(refused("the token is not signed with a key of this Kubernetes cluster"));
    };
    let fits = |meant: &Value| *meant == audience || is_kubernetes(meant, &claims["iss"]);
    let is_meant = match &claims["aud"] {
        Value::Array(all) => all.iter().any(fits),
        one => fits(one),
    };
    if !is_meant {
        return Err(refused(&format!("the token's audience is {}, not {audience}", claims["aud"])));
    }
    let seconds = |claim: &Value| claim.as_i64().map(|seconds| seconds.saturating_mul(1_000));
    // Kubernetes may give a token a year and want it renewed after an hour.
    let ends = [seconds(&claims["exp"]), seconds(&claims["kubernetes.io"]["warnafter"])];
    let ends = ends.into_iter().flatten().min().ok_or_else(unread)?;
    if now_ms >= ends + CLOCKS_MS {
        return Err(refused("the token has expired"));
    }
    if seconds(&claims["nbf"]).is_some_and(|begins| now_ms + CLOCKS_MS < begins) {
        return Err(refused("the token is not valid yet"));
    }
    let account = claims["sub"].as_str().and_then(|subject| subject.strip_prefix("system:serviceaccount:"));
    let account = account.and_then(|account| account.split_once(':')).ok_or_else(unread)?;
    Ok((format!("{}/{}", account.0, account.1), ends + CLOCKS_MS, key.clone()))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use ring::rand::SystemRandom;
    use ring::signature::{ECDSA_P256_SHA256_FIXED_SIGNING, EcdsaKeyPair, KeyPair};
    use serde_json::json;

    const NOW: i64 = 1_800_000_000_000;

    fn key() -> (EcdsaKeyPair, Value) {
        let random = SystemRandom::new();
        let document = EcdsaKeyPair::generate_pkcs8(&ECDSA_P256_SHA256_FIXED_SIGNING, &random).unwrap();
        let pair =
            EcdsaKeyPair::from_pkcs8(&ECDSA_P256_SHA256_FIXED_SIGNING, document.as_ref(), &random).unwrap();
        let point = pair.public_key().as_ref().to_vec();
        let part = |from: usize| URL_SAFE_NO_PAD.encode(&point[from..from + 32]);
        let keys = json!({"keys": [{"kty": "EC", "kid": "k", "crv": "P-256", "x": part(1), "y": part(33)}]});
        (pair, keys)
    }

    fn token(pair: &EcdsaKeyPair, change: impl FnOnce(&mut Value)) -> String {
        let mut claims = json!({"aud": ["pubsub.here"], "exp": NOW / 1_000 + 600, "sub": "system:serviceaccount:shop:web"});
        change(&mut claims);
        let text = [json!({"alg": "ES256", "kid": "k"}), claims]
            .map(|part| URL_SAFE_NO_PAD.encode(part.to_string()));
        let text = text.join(".");
        let signature = pair.sign(&SystemRandom::new(), text.as_bytes()).unwrap();
        format!("{text}.{}", URL_SAFE_NO_PAD.encode(signature))
    }

    #[test]
    fn only_a_token_for_this_cluster_that_lasts_and_that_kubernetes_signed_is_taken() {
        let ((pair, keys), (other, _)) = (key(), key());
        let ask = |token: &str| read(token, Some(&keys), Some("pubsub.here"), NOW);
        assert_eq!(ask(&token(&pair, |_| ())).unwrap().0, "shop/web");
        let of_every_pod = token(&pair, |claims| claims["aud"] = json!(["https://kubernetes.default.svc"]));
        assert_eq!(ask(&of_every_pod).unwrap().0, "shop/web");
        for (wrong, why) in [
            (token(&other, |_| ()), "not signed"),
            (token(&pair, |claims| claims["aud"] = json!(["vault"])), "audience is"),
            (token(&pair, |claims| claims["aud"] = json!(null)), "audience is"),
            (token(&pair, |claims| claims["exp"] = json!(NOW / 1_000 - 60)), "expired"),
            (
                token(&pair, |claims| claims["kubernetes.io"] = json!({"warnafter": NOW / 1_000 - 60})),
                "expired",
            ),
            (token(&pair, |claims| claims["nbf"] = json!(NOW / 1_000 + 60)), "not valid yet"),
            (token(&pair, |claims| claims["sub"] = json!("somebody")), "neither"),
            ("a.b".to_owned(), "neither"),
        ] {
            assert!(ask(&wrong).unwrap_err().to_string().contains(why), "{why}");
        }
        let unsigned = token(&pair, |_| ()).replacen(
            &URL_SAFE_NO_PAD.encode(r#"{"alg":"ES256","kid":"k"}"#),
            &URL_SAFE_NO_PAD.encode(r#"{"alg":"none"}"#),
            1,
        );
        assert!(ask(&unsigned).unwrap_err().to_string().contains("not signed"));
        assert!(
            read(&token(&pair, |_| ()), None, Some("pubsub.here"), NOW)
                .unwrap_err()
                .to_string()
                .contains("operator")
        );
    }
}
