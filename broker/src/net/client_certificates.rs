//! Verifies client certificates, and reads their names.
//!
//! rustls rejects certificates of X.509 version 1, which OpenSSL before 3.2 issues unless it is given
//! an extension. Many Kafka keystores hold one, so this module verifies those itself.

mod refusal;
mod subject;

pub(super) use refusal::log_refusal;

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
use subject::as_in_kafka;
use x509_cert::Version;
use x509_cert::certificate::{CertificateInner, Raw};
use x509_cert::ext::pkix::name::GeneralName;
use x509_cert::ext::pkix::{NameConstraints, SubjectAltName};

/// The default profile rejects serial numbers of more than 20 bytes, which rustls, OpenSSL and Java
/// accept.
type Certificate = CertificateInner<Raw>;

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
        let signature_algorithm_id = algorithm_id(content.signature())?;
        let mut algorithms = self.algorithms.all.to_vec();
        algorithms.retain(|it| *it.signature_alg_id() == *signature_algorithm_id);
        if algorithms.is_empty() {
            return Err(CertificateError::UnsupportedSignatureAlgorithmContext {
                signature_algorithm_id,
                supported_algorithms: Vec::new(),
            });
        }

        // A renewed CA may have the name of its predecessor.
        let mut outcome = Err(CertificateError::UnknownIssuer);
        for authority in &self.authorities {
            if authority.tbs_certificate().subject() == content.issuer() {
                outcome = outcome.or_else(|_| verify(authority, &algorithms, &message, signature));
            }
        }
        outcome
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
        let mut schemes = self.algorithms.mapping.iter();
        let (_, algorithms) = schemes
            .find(|(scheme, _)| *scheme == signed.scheme)
            .ok_or(CertificateError::BadSignature)?;
        verify(&parse(presented)?, algorithms, message, signed.signature())?;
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

fn parse(presented: &CertificateDer<'_>) -> Result<Certificate, CertificateError> {
    Certificate::from_der(presented).map_err(|_| CertificateError::BadEncoding)
}

/// Verifies that the key of `signer` has signed a message with one of the algorithms.
fn verify(
    signer: &Certificate,
    algorithms: &[&dyn SignatureVerificationAlgorithm],
    message: &[u8],
    signature: &[u8],
) -> Result<(), CertificateError> {
    let info = signer.tbs_certificate().subject_public_key_info();
    let public_key_algorithm_id = algorithm_id(&info.algorithm)?;
    let algorithm = algorithms
        .iter()
        .find(|it| *it.public_key_alg_id() == *public_key_algorithm_id);
    let Some(algorithm) = algorithm else {
        return Err(
            CertificateError::UnsupportedSignatureAlgorithmForPublicKeyContext {
                signature_algorithm_id: Vec::new(),
                public_key_algorithm_id,
            },
        );
    };

    algorithm
        .verify_signature(info.subject_public_key.raw_bytes(), message, signature)
        .map_err(|_| CertificateError::BadSignature)
}

/// rustls identifies an algorithm by its encoding, without the outer tag and length.
fn algorithm_id(algorithm: &x509_cert::AlgorithmIdentifier) -> Result<Vec<u8>, CertificateError> {
    let encoded = Any::encode_from(algorithm).map_err(|_| CertificateError::BadEncoding)?;
    Ok(encoded.value().to_vec())
}
