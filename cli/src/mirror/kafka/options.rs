//! The options that reach a Kafka cluster: addresses, TLS and SASL.

use crate::mirror::secret::Secret;
use crate::signals::say;
use clap::{Args, ValueEnum};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{ClientConfig, InconsistentKeys, RootCertStore};
use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use tokio_rustls::TlsConnector;

const PLAINTEXT_SCHEME: &str = "kafka://";
const TLS_SCHEME: &str = "kafka+tls://";
const PASSWORD_VARIABLE: &str = "PUBSUB_SOURCE_PASSWORD";

// A doc comment here would replace the description of each command that includes these options.
#[derive(Debug, Default, Args)]
pub(in crate::mirror) struct KafkaArgs {
    /// The SASL user for a Kafka source
    #[arg(long, value_name = "NAME", env = "PUBSUB_SOURCE_USER")]
    source_user: Option<String>,
    /// A file with that user's password. The variable PUBSUB_SOURCE_PASSWORD can hold the password instead
    #[arg(long, value_name = "FILE", env = "PUBSUB_SOURCE_PASSWORD_FILE")]
    source_password_file: Option<PathBuf>,
    /// The SASL mechanism for a Kafka source
    #[arg(
        long,
        value_name = "NAME",
        env = "PUBSUB_SOURCE_MECHANISM",
        ignore_case = true
    )]
    source_mechanism: Option<Mechanism>,
    /// A client certificate (PEM) for a Kafka source
    #[arg(long, value_name = "FILE", env = "PUBSUB_SOURCE_CERT_FILE")]
    source_cert_file: Option<PathBuf>,
    /// The private key (PEM) of that certificate
    #[arg(long, value_name = "FILE", env = "PUBSUB_SOURCE_KEY_FILE")]
    source_key_file: Option<PathBuf>,
    /// Also copy Kafka topics with unclean.leader.election.enable=true. A mirror stops if it notices that an election has lost records
    #[arg(long, env = "PUBSUB_SOURCE_ALLOW_UNCLEAN_ELECTIONS")]
    pub(super) source_allow_unclean_elections: bool,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
pub(super) enum Mechanism {
    #[value(name = "PLAIN")]
    Plain,
    #[value(name = "SCRAM-SHA-256")]
    ScramSha256,
    #[value(name = "SCRAM-SHA-512")]
    ScramSha512,
    /// A token implies it.
    #[value(skip)]
    OauthBearer,
}

pub(super) struct Options {
    pub(super) bootstrap: Vec<Address>,
    pub(super) tls: Option<TlsConnector>,
    pub(super) login: Option<Login>,
}

pub(super) struct Login {
    pub(super) mechanism: Mechanism,
    pub(super) user: String,
    pub(super) secret: Secret,
}

/// The address of a broker.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Address {
    pub(super) host: String,
    pub(super) port: u16,
}

/// Returns whether a value of `--source` names a Kafka cluster.
pub(in crate::mirror) fn is_kafka(addresses: &str) -> bool {
    let addresses = addresses.trim_start();
    addresses.starts_with(PLAINTEXT_SCHEME) || addresses.starts_with(TLS_SCHEME)
}

impl KafkaArgs {
    /// Returns whether any of the options is set.
    pub(in crate::mirror) fn is_used(&self) -> bool {
        self.source_user.is_some()
            || self.source_password_file.is_some()
            || self.source_mechanism.is_some()
            || self.source_cert_file.is_some()
            || self.source_key_file.is_some()
            || self.source_allow_unclean_elections
    }

    pub(super) fn options(
        &self,
        addresses: &str,
        ca_pem: Option<&[u8]>,
        token: Option<Secret>,
    ) -> Result<Options, String> {
        let has_tls = addresses.trim_start().starts_with(TLS_SCHEME);
        let scheme = if has_tls {
            TLS_SCHEME
        } else {
            PLAINTEXT_SCHEME
        };
        let bootstrap = addresses
            .split(',')
            .map(|text| Address::parse(text.trim().trim_start_matches(scheme)))
            .collect::<Option<Vec<Address>>>()
            // The value is not quoted, because a user may have put a password into it.
            .ok_or_else(|| format!("--source must have the form {scheme}HOST:PORT,HOST:PORT"))?;

        let has_identity = self.source_cert_file.is_some() || self.source_key_file.is_some();
        if !has_tls && (ca_pem.is_some() || has_identity) {
            return Err(format!(
                "certificates need a --source that starts with {TLS_SCHEME}"
            ));
        }
        Ok(Options {
            bootstrap,
            tls: has_tls.then(|| self.tls(ca_pem)).transpose()?,
            login: self.login(token)?,
        })
    }

    fn tls(&self, ca_pem: Option<&[u8]>) -> Result<TlsConnector, String> {
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(match ca_pem {
            Some(pem) => certificates(pem, "--source-ca-file")?,
            None => rustls_native_certs::load_native_certs().certs,
        });
        if roots.is_empty() {
            return Err("found no CA certificate for the source: set --source-ca-file".to_owned());
        }

        let provider = pubsub_client::crypto::provider();
        let builder = ClientConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .expect("the provider knows them")
            .with_root_certificates(roots);
        let config = match (&self.source_cert_file, &self.source_key_file) {
            (None, None) => builder.with_no_client_auth(),
            (Some(chain), Some(key)) => {
                let chain = certificates(read(chain)?.as_bytes(), "--source-cert-file")?;
                let key = PrivateKeyDer::from_pem_slice(read(key)?.as_bytes())
                    .map_err(|_| "--source-key-file is not an unencrypted PEM private key")?;
                let identity = certified_key(chain, key)
                    .map_err(|error| format!("can't use the client certificate: {error}"))?;
                builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(identity)))
            }
            _ => return Err("set both --source-cert-file and --source-key-file".to_owned()),
        };
        Ok(TlsConnector::from(Arc::new(config)))
    }

    fn login(&self, token: Option<Secret>) -> Result<Option<Login>, String> {
        let password = Secret::of(PASSWORD_VARIABLE, self.source_password_file.as_deref());
        let (mechanism, user, secret) = match (self.source_mechanism, &self.source_user, password) {
            (None, None, None) => match token {
                Some(token) => (Mechanism::OauthBearer, String::new(), token),
                None => return Ok(None),
            },
            (Some(mechanism), Some(user), Some(password)) => {
                if token.is_some() {
                    say("[WARN] --source-user overrides the token for the source");
                }
                (mechanism, user.clone(), password)
            }
            _ => {
                return Err(format!(
                    "SASL needs --source-mechanism, --source-user, and a password in \
                     --source-password-file or {PASSWORD_VARIABLE}"
                ));
            }
        };

        secret.current()?;
        Ok(Some(Login {
            mechanism,
            user,
            secret,
        }))
    }
}

/// Leaves it to Kafka to judge a certificate that rustls cannot parse, such as one of X.509 version 1.
fn certified_key(
    chain: Vec<CertificateDer<'static>>,
    key: PrivateKeyDer<'static>,
) -> Result<CertifiedKey, rustls::Error> {
    let certified = CertifiedKey::new(chain, rustls::crypto::ring::sign::any_supported_type(&key)?);
    match certified.keys_match() {
        Err(error @ rustls::Error::InconsistentKeys(InconsistentKeys::KeyMismatch)) => Err(error),
        Ok(()) | Err(_) => Ok(certified),
    }
}

fn read(file: &Path) -> Result<String, String> {
    pubsub_client::text::read_file(file)
        .map_err(|error| format!("can't read {}: {error}", file.display()))
}

fn certificates(pem: &[u8], option: &str) -> Result<Vec<CertificateDer<'static>>, String> {
    let all: Result<Vec<CertificateDer<'static>>, _> =
        CertificateDer::pem_slice_iter(pem).collect();
    all.ok()
        .filter(|all| !all.is_empty())
        .ok_or_else(|| format!("{option} is not a PEM certificate"))
}

impl Address {
    fn parse(text: &str) -> Option<Self> {
        let (host, port) = text.rsplit_once(':')?;
        let host = host.trim_start_matches('[').trim_end_matches(']');
        if host.is_empty() || host.contains(['/', '@']) {
            return None;
        }
        Some(Self {
            host: host.to_owned(),
            port: port.parse().ok()?,
        })
    }
}

impl fmt::Display for Address {
    fn fmt(&self, to: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(to, "Kafka at {}:{}", self.host, self.port)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_address_decides_the_scheme_of_all() {
        let options = KafkaArgs::default().options("kafka://a:1, kafka://b:2,[::1]:3", None, None);
        let bootstrap = options.unwrap().bootstrap;
        let found: Vec<_> = bootstrap.iter().map(|it| (&*it.host, it.port)).collect();

        assert_eq!(found, [("a", 1), ("b", 2), ("::1", 3)]);
    }

    #[test]
    fn mistakes_are_named_and_never_fall_back_to_plaintext() {
        let nothing = KafkaArgs::default();
        let only_user = KafkaArgs {
            source_user: Some("ann".to_owned()),
            ..KafkaArgs::default()
        };
        let text = Some(&b"text"[..]);
        for (args, addresses, ca_pem, expected) in [
            (&nothing, "kafka://a", None, "HOST:PORT"),
            (&nothing, "kafka://a:1,kafka+tls://b:2", None, "HOST:PORT"),
            (&nothing, "kafka://ann:hunter2@a:1", None, "HOST:PORT"),
            (&nothing, "kafka://a:1", text, "kafka+tls://"),
            (&nothing, "kafka+tls://a:1", text, "not a PEM certificate"),
            (&only_user, "kafka://a:1", None, "--source-mechanism"),
        ] {
            let error = args.options(addresses, ca_pem, None).err().unwrap();
            assert!(error.contains(expected), "{addresses}: {error}");
            assert!(!error.contains("hunter2"));
        }
    }
}
