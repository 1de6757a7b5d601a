//! Logs why a client certificate was refused. The client gets only a TLS alert, which has no text.

use crate::cooldown::Cooldown;
use rustls::CertificateError;
use std::net::IpAddr;
use std::sync::LazyLock;

/// Shared by all ports. A refused Kafka client reconnects several times a second.
static LOGGED: LazyLock<Cooldown> = LazyLock::new(Cooldown::for_log);

/// Logs each reason once a minute for each address.
pub(crate) fn log_refusal(error: &CertificateError, from: IpAddr) {
    let reason = explain(error).map_or_else(|| error.to_string(), str::to_owned);
    if LOGGED.start(&format!("{from} {reason}")) {
        tracing::warn!(%from, %reason, "a client certificate was refused");
    }
}

/// Returns `None` for a rare error, which is logged as rustls names it.
fn explain(error: &CertificateError) -> Option<&'static str> {
    Some(match error {
        CertificateError::Expired | CertificateError::ExpiredContext { .. } => {
            "it or an intermediate CA has expired"
        }
        CertificateError::NotValidYet | CertificateError::NotValidYetContext { .. } => {
            "it or an intermediate CA is not valid yet"
        }
        CertificateError::UnknownIssuer => {
            "its issuer is not in PUBSUB_TLS_CLIENT_CA_FILE, and the client sent no usable \
             intermediate CA"
        }
        CertificateError::BadSignature => {
            "a signature is invalid: its CA may only have the name of a trusted one, or an RSA key \
             has fewer than 2048 bits"
        }
        CertificateError::UnsupportedSignatureAlgorithmContext { .. } => {
            "it or an intermediate CA is signed with an unsupported algorithm: use SHA-256 or \
             SHA-384, and for RSA-PSS a salt as long as the digest (OpenSSL: -sigopt \
             rsa_pss_saltlen:digest)"
        }
        CertificateError::UnsupportedSignatureAlgorithmForPublicKeyContext { .. } => {
            "it or its CA has an unsupported type of key: use RSA (not a key of the type RSA-PSS), \
             P-256, P-384 or Ed25519"
        }
        CertificateError::InvalidPurpose | CertificateError::InvalidPurposeContext { .. } => {
            "its extended key usage, or that of an intermediate CA, lacks clientAuth"
        }
        CertificateError::BadEncoding => {
            "it cannot be parsed: it is not valid DER, has a name in UniversalString, or has a \
             date before 1970"
        }
        CertificateError::Other(other) => match other.0.downcast_ref()? {
            webpki::Error::UnsupportedCriticalExtension => {
                "it or an intermediate CA has an unsupported critical extension, such as \
                 certificatePolicies: issue it with that extension not marked as critical"
            }
            webpki::Error::CaUsedAsEndEntity => "it is marked as a CA: issue it with CA:FALSE",
            _ => return None,
        },
        _ => return None,
    })
}
