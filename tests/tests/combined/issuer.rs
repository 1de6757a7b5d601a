//! A small OIDC issuer on loopback, whose keys and availability a test controls.

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use ring::rand::SystemRandom;
use ring::signature::{ECDSA_P256_SHA256_FIXED_SIGNING, EcdsaKeyPair, KeyPair};
use rustls::pki_types::PrivateKeyDer;
use rustls::{ServerConfig, ServerConnection, StreamOwned};
use serde_json::{Value, json};
use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpListener;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{SystemTime, UNIX_EPOCH};

/// The audience that brokers are configured to require.
pub(crate) const AUDIENCE: &str = "pubsub";

/// Returns the Unix time `seconds` from now, for use in a JWT claim.
pub(crate) fn in_seconds(seconds: i64) -> i64 {
    SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .unwrap()
        .as_secs()
        .cast_signed()
        + seconds
}

/// A signing key with a unique id.
pub(crate) struct Key(String, EcdsaKeyPair);

impl Key {
    pub(crate) fn new() -> Self {
        let algorithm = &ECDSA_P256_SHA256_FIXED_SIGNING;
        let random = SystemRandom::new();
        let document = EcdsaKeyPair::generate_pkcs8(algorithm, &random).unwrap();
        let pair = EcdsaKeyPair::from_pkcs8(algorithm, document.as_ref(), &random).unwrap();
        Self(uuid::Uuid::new_v4().to_string(), pair)
    }

    pub(crate) fn public(&self) -> Value {
        let part =
            |from: usize| URL_SAFE_NO_PAD.encode(&self.1.public_key().as_ref()[from..from + 32]);
        json!({"kty": "EC", "kid": self.0, "crv": "P-256", "x": part(1), "y": part(33)})
    }

    pub(crate) fn sign(&self, claims: &Value) -> String {
        let header = json!({"alg": "ES256", "kid": self.0});
        let text = [&header, claims]
            .map(|part| URL_SAFE_NO_PAD.encode(part.to_string()))
            .join(".");
        let signature = self.1.sign(&SystemRandom::new(), text.as_bytes()).unwrap();
        format!("{text}.{}", URL_SAFE_NO_PAD.encode(signature))
    }
}

/// The documents that the test OIDC issuer serves, and the number of times that its keys were
/// fetched.
pub(crate) struct State {
    pub(crate) discovery: Value,
    pub(crate) keys: Vec<Value>,
    /// Whether the issuer simulates an outage by closing every connection without a response.
    pub(crate) is_down: bool,
    pub(crate) fetches: u64,
}

/// A test issuer, which serves until the process exits.
pub(crate) struct Issuer {
    url: String,
    /// The issuer's initial signing key.
    pub(crate) key: Key,
    ca: Option<String>,
    state: Arc<Mutex<State>>,
}

impl Issuer {
    pub(crate) fn start() -> Self {
        Self::serve(None)
    }

    /// Serves HTTPS with a certificate that no system trusts.
    pub(crate) fn start_with_tls() -> Self {
        let made = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).unwrap();
        let key = PrivateKeyDer::Pkcs8(made.signing_key.serialize_der().into());
        let builder =
            ServerConfig::builder_with_provider(Arc::new(rustls::crypto::ring::default_provider()));
        let builder = builder
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_no_client_auth();
        let tls = builder
            .with_single_cert(vec![made.cert.der().clone()], key)
            .unwrap();
        Self {
            ca: Some(made.cert.pem()),
            ..Self::serve(Some(Arc::new(tls)))
        }
    }

    fn serve(tls: Option<Arc<ServerConfig>>) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let key = Key::new();
        let url = format!(
            "http{}://{}",
            if tls.is_some() { "s" } else { "" },
            listener.local_addr().unwrap()
        );
        let discovery = json!({"issuer": url, "jwks_uri": format!("{url}/keys")});
        let state = Arc::new(Mutex::new(State {
            discovery,
            keys: vec![key.public()],
            is_down: false,
            fetches: 0,
        }));
        let served = Arc::clone(&state);
        std::thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                // Ignore connection errors. A broker may be killed during its request, or may
                // reject the issuer's certificate.
                let _ = match tls.clone() {
                    Some(tls) => respond(
                        StreamOwned::new(ServerConnection::new(tls).unwrap(), stream),
                        &served,
                    ),
                    None => respond(stream, &served),
                };
            }
        });
        Self {
            url,
            key,
            ca: None,
            state,
        }
    }

    pub(crate) fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap()
    }

    /// Returns the entry that configures this issuer in the brokers' `PUBSUB_OIDC_ISSUERS` setting.
    pub(crate) fn entry(&self, name: &str) -> Value {
        json!({"name": name, "issuer": self.url, "audiences": [AUDIENCE], "ca": self.ca})
    }

    pub(crate) fn claims(&self, user: &str, groups: &[&str]) -> Value {
        json!({"iss": self.url, "aud": AUDIENCE, "exp": in_seconds(3_600), "sub": user, "groups": groups})
    }

    pub(crate) fn token(&self, user: &str, groups: &[&str]) -> String {
        self.key.sign(&self.claims(user, groups))
    }
}

fn respond(mut stream: impl Read + Write, state: &Mutex<State>) -> std::io::Result<()> {
    let lines = BufReader::new(&mut stream).lines().map_while(Result::ok);
    let head: Vec<_> = lines.take_while(|line| !line.is_empty()).collect();
    let mut state = state.lock().unwrap();
    let body = match head
        .first()
        .and_then(|line| line.split(' ').nth(1))
        .filter(|_| !state.is_down)
    {
        Some("/.well-known/openid-configuration") => state.discovery.to_string(),
        Some("/keys") => {
            state.fetches += 1;
            json!({"keys": state.keys}).to_string()
        }
        _ => return Ok(()),
    };
    drop(state);
    write!(
        stream,
        "HTTP/1.1 200 OK\r\nconnection: close\r\ncontent-length: {}\r\n\r\n{body}",
        body.len()
    )?;
    stream.flush()
}
