//! Principals that present a client certificate.

use super::{Access, Credential, Denied, Principal, Via};
use pubsub_core::access::Identity;
use pubsub_core::feature::Feature;

pub(super) const EXPIRED: &str = "the client certificate has expired: connect with a renewed one";
pub(super) const NAMELESS: &str = "grants do not match DNS names, so issue the certificate with a \
    subject such as CN=shop, or with a URI name";

/// A certificate that a TLS handshake has verified.
pub(crate) struct ClientCertificate {
    pub(crate) identity: Identity,
    /// The first millisecond since the Unix epoch in which the certificate is no longer valid.
    pub(crate) ends_ms: i64,
}

impl Access {
    /// Returns the principal of a client that has sent no token.
    pub(crate) fn who_connected(
        &self,
        certificate: Option<&ClientCertificate>,
        via: Option<Via>,
    ) -> Principal {
        let Some(ClientCertificate { identity, ends_ms }) = certificate else {
            return self.who(None, via);
        };

        self.principal(via, || {
            // In this mode, requests without a grant reach brokers that may not know this kind of identity.
            if self.only_warns() && !self.has_certificates() {
                return Err(Denied::Unknown(format!("no grant lists {identity}")));
            }
            Ok(Credential {
                ends: *ends_ms,
                ..Credential::lasting(identity.clone())
            })
        })
    }

    fn has_certificates(&self) -> bool {
        let image = self.0.images.borrow();
        image
            .as_ref()
            .is_some_and(|it| it.has(Feature::ClientCertificates))
    }
}

impl Principal {
    /// Returns whether the caller has presented a certificate that has expired, or that no grant lists.
    pub(crate) fn has_unusable_certificate(&self) -> bool {
        matches!(self.identity(), Some(Identity::Certificate(_)))
            && !self.visibility().shows(|rights| rights.is_known())
    }
}
