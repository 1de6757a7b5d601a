//! Verifies client certificates, and reads their names.
//!
//! rustls rejects certificates of X.509 version 1, which OpenSSL before 3.2 issues unless it is given
//! an extension. Many Kafka keystores hold one, so this module verifies those itself.

use crate::auth::ClientCertificate;
use anyhow::Context;
use der::{Any, Decode, Encode};
use pubsub_core::access::Identity;
use pubsub_core::access::certificate::CertificateIdentity;
use rustls::client::danger::HandshakeSignatureValid;
use rustls::crypto::{
    CryptoProvider, WebPkiSupportedAlgorithms, verify_tls13_signature_with_raw_key,
};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, SignatureVerificationAlgorithm, UnixTime};
use rustls::server::WebPkiClientVerifier;
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{
    CertificateError, DigitallySignedStruct, DistinguishedName, Error, RootCertStore,
    SignatureScheme,
};
use std::sync::Arc;
use x509_cert::attr::AttributeTypeAndValue;
use x509_cert::ext::pkix::name::GeneralName;
use x509_cert::ext::pkix::{NameConstraints, SubjectAltName};
use x509_cert::name::Name;
use x509_cert::{Certificate, Version};

/// The attribute types that Java writes by name. It encodes the others, such as an email address.
const JAVA_ATTRIBUTES: [&str; 9] = ["CN", "L", "ST", "O", "OU", "C", "STREET", "DC", "UID"];

/// Accepts clients without a certificate, and those whose certificate is from a trusted CA.
#[derive(Debug)]
pub(super) struct Verifier {
    of_version_3: Arc<dyn ClientCertVerifier>,
    /// The CAs that may sign certificates of version 1.
    authorities: Vec<Certificate>,
    algorithms: WebPkiSupportedAlgorithms,
}

impl Verifier {
    pub(super) fn new(pem: &[u8], provider: &Arc<CryptoProvider>) -> anyhow::Result<Self> {
        let mut roots = RootCertStore::empty();
        let mut authorities = Vec::new();
        for authority in CertificateDer::pem_slice_iter(pem) {
            let authority = authority?;
            // Only rustls checks name constraints.
            let parsed = Certificate::from_der(&authority).ok();
            authorities.extend(parsed.filter(|it| {
                matches!(
                    it.tbs_certificate().get_extension::<NameConstraints>(),
                    Ok(None)
                )
            }));
            roots.add(authority)?;
        }

        let builder = WebPkiClientVerifier::builder_with_provider(roots.into(), provider.clone());
        Ok(Self {
            of_version_3: builder.build().context("it has no PEM certificate")?,
            authorities,
            algorithms: provider.signature_verification_algorithms,
        })
    }

    /// Requires that a trusted CA has signed the certificate itself, without an intermediate one.
    fn verify_version_1(
        &self,
        certificate: &Certificate,
        now: UnixTime,
    ) -> Result<(), CertificateError> {
        let content = certificate.tbs_certificate();
        let validity = content.validity();
        if now.as_secs() < validity.not_before.to_unix_duration().as_secs() {
            return Err(CertificateError::NotValidYet);
        }
        if now.as_secs() > validity.not_after.to_unix_duration().as_secs() {
            return Err(CertificateError::Expired);
        }

        let message = content
            .to_der()
            .map_err(|_| CertificateError::BadEncoding)?;
        let signature = certificate.signature().raw_bytes();
        let mut algorithms = self.algorithms.all.to_vec();
        algorithms.retain(|it| is_encoded_as(content.signature(), &it.signature_alg_id()));
        let is_issuer = |authority: &Certificate| {
            authority.tbs_certificate().subject() == content.issuer()
                && has_signed(authority, &algorithms, &message, signature)
        };
        if !self.authorities.iter().any(is_issuer) {
            return Err(CertificateError::UnknownIssuer);
        }
        Ok(())
    }
}

impl ClientCertVerifier for Verifier {
    fn client_auth_mandatory(&self) -> bool {
        false
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.of_version_3.root_hint_subjects()
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }

    fn verify_client_cert(
        &self,
        presented: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        let certificate = parse(presented)?;
        let content = certificate.tbs_certificate();
        if content.version() != Version::V1 || content.extensions().is_some() {
            return self
                .of_version_3
                .verify_client_cert(presented, intermediates, now);
        }

        self.verify_version_1(&certificate, now)?;
        Ok(ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        presented: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let certificate = parse(presented)?;
        let is_valid = self.algorithms.mapping.iter().any(|(scheme, algorithms)| {
            *scheme == signed.scheme
                && has_signed(&certificate, algorithms, message, signed.signature())
        });
        if !is_valid {
            return Err(CertificateError::BadSignature.into());
        }
        Ok(HandshakeSignatureValid::assertion())
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        presented: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let key = parse(presented)?
            .tbs_certificate()
            .subject_public_key_info()
            .to_der();
        let key = key.map_err(|_| CertificateError::BadEncoding)?;
        verify_tls13_signature_with_raw_key(message, &key.into(), signed, &self.algorithms)
    }
}

/// Returns the names and the expiry of a certificate that [`Verifier`] has accepted.
pub(super) fn describe(verified: &CertificateDer<'_>) -> Option<ClientCertificate> {
    let certificate = parse(verified).ok()?;
    let content = certificate.tbs_certificate();
    let alternatives = content.get_extension::<SubjectAltName>().ok().flatten();
    let alternatives = alternatives.into_iter().flat_map(|(_, names)| names.0);
    let uris = alternatives.filter_map(|name| match name {
        GeneralName::UniformResourceIdentifier(uri) => Some(uri.to_string()),
        _ => None,
    });

    let subject = content.subject();
    let identity = CertificateIdentity::new([subject.to_string(), as_in_kafka(subject)?], uris);
    let last_second = content.validity().not_after.to_unix_duration().as_secs();
    Some(ClientCertificate {
        identity: Identity::Certificate(identity.into()),
        ends_ms: i64::try_from((last_second + 1) * 1_000).ok()?,
    })
}

/// Formats a subject as Java does, and so as Kafka's ACLs name it.
fn as_in_kafka(subject: &Name) -> Option<String> {
    let mut parts = Vec::new();
    for part in subject.iter_rdn() {
        let attributes: Option<Vec<_>> = part.iter().map(attribute_as_in_kafka).collect();
        parts.push(attributes?.join("+"));
    }
    parts.reverse();
    Some(parts.join(","))
}

fn attribute_as_in_kafka(attribute: &AttributeTypeAndValue) -> Option<String> {
    let text = attribute.to_string();
    let (kind, value) = text.split_once('=')?;
    if JAVA_ATTRIBUTES.contains(&kind) {
        // Only a leading `#` is escaped already.
        let value = value
            .strip_prefix('\\')
            .filter(|it| it.starts_with('#'))
            .unwrap_or(value);
        let value = value.replace('#', r"\#").replace('=', r"\=");
        return Some(format!("{kind}={value}"));
    }

    let encoded = attribute.value.to_der().ok()?;
    let digits = data_encoding::HEXLOWER.encode(&encoded);
    Some(format!("{}=#{digits}", attribute.oid))
}

fn parse(presented: &CertificateDer<'_>) -> Result<Certificate, CertificateError> {
    Certificate::from_der(presented).map_err(|_| CertificateError::BadEncoding)
}

/// Returns whether the key of `signer` has signed a message with one of the algorithms.
fn has_signed(
    signer: &Certificate,
    algorithms: &[&dyn SignatureVerificationAlgorithm],
    message: &[u8],
    signature: &[u8],
) -> bool {
    let info = signer.tbs_certificate().subject_public_key_info();
    let key = info.subject_public_key.raw_bytes();
    algorithms.iter().any(|algorithm| {
        is_encoded_as(&info.algorithm, &algorithm.public_key_alg_id())
            && algorithm.verify_signature(key, message, signature).is_ok()
    })
}

/// rustls identifies an algorithm by its encoding, without the outer tag and length.
fn is_encoded_as(algorithm: &x509_cert::AlgorithmIdentifier, id: &[u8]) -> bool {
    Any::encode_from(algorithm).is_ok_and(|encoded| encoded.value() == id)
}
