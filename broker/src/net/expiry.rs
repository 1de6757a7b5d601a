//! The periods in which X.509 certificates are valid, and warnings before they end.

use der::asn1::{GeneralizedTime, UtcTime};
use der::{Any, Decode, Tag, Tagged};
use jiff::Timestamp;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use tokio::sync::watch;

/// The longest time before a certificate expires for which a broker warns, in seconds.
const WARNING_SECONDS_MAX: i64 = 30 * 24 * 60 * 60;
/// A broker warns only in the last fifth of a certificate's lifetime. cert-manager renews when a
/// third is left, so a certificate that is renewed on time causes no warning.
const WARNING_DIVISOR: i64 = 5;

/// The period in which a certificate is valid. Both ends are inclusive.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Validity {
    not_before: Timestamp,
    not_after: Timestamp,
}

impl Validity {
    /// Returns the period in which all certificates of a PEM chain are valid.
    pub(crate) fn of_chain(pem: &[u8]) -> Option<Self> {
        each_validity(pem).reduce(|one, other| Self {
            not_before: one.not_before.max(other.not_before),
            not_after: one.not_after.min(other.not_after),
        })
    }

    /// Returns the period of the CA certificate that expires last in a PEM bundle. The others are
    /// ignored, because a bundle keeps an old CA beside its successor.
    pub(crate) fn of_bundle(pem: &[u8]) -> Option<Self> {
        each_validity(pem).max_by_key(|validity| validity.not_after)
    }

    /// Returns why a certificate is not valid at `now`, or `None` if it is valid.
    pub(crate) fn defect(self, now: Timestamp) -> Option<String> {
        if now < self.not_before {
            return Some(format!("is not valid before {}", self.not_before));
        }
        (now > self.not_after).then(|| format!("expired at {}", self.not_after))
    }

    fn expires_soon(self, now: Timestamp) -> bool {
        let end = self.not_after.as_second();
        let lifetime = end - self.not_before.as_second();
        end - now.as_second() <= (lifetime / WARNING_DIVISOR).min(WARNING_SECONDS_MAX)
    }
}

/// A certificate that this broker serves or trusts.
#[derive(Clone, Debug)]
pub(crate) struct Expiry {
    /// `tls.crt`, `ca.crt`, `client-ca`, or `oidc/NAME` for the CA of an OIDC issuer.
    pub(crate) name: String,
    pub(crate) validity: Validity,
}

impl Expiry {
    /// Returns when the certificate expires, in seconds since the Unix epoch.
    pub(crate) fn unix_seconds(&self) -> i64 {
        self.validity.not_after.as_second()
    }

    /// Returns a warning if the certificate is not valid at `now`, or expires soon.
    pub(crate) fn warning(&self, now: Timestamp) -> Option<String> {
        let Self { name, validity } = self;
        let problem = validity.defect(now).or_else(|| {
            let soon = validity.expires_soon(now);
            soon.then(|| format!("expires at {}", validity.not_after))
        })?;
        Some(format!(
            "the certificate {name} {problem}; see \"A certificate expires\" in the runbook"
        ))
    }
}

/// All certificates that this broker serves or trusts, except the system's CA certificates.
pub(crate) struct Expiries {
    /// The certificates in the TLS directory, which change when they are renewed.
    files: Option<watch::Receiver<Vec<Expiry>>>,
    issuers: Vec<Expiry>,
}

impl Expiries {
    /// `issuers` has the name and the PEM bundle of each OIDC issuer that has its own CA.
    pub(crate) fn new<'a>(
        files: Option<watch::Receiver<Vec<Expiry>>>,
        issuers: impl Iterator<Item = (&'a str, &'a str)>,
    ) -> Self {
        let issuers = issuers.filter_map(|(name, pem)| {
            Some(Expiry {
                name: format!("oidc/{name}"),
                validity: Validity::of_bundle(pem.as_bytes())?,
            })
        });
        Self {
            files,
            issuers: issuers.collect(),
        }
    }

    pub(crate) fn current(&self) -> Vec<Expiry> {
        let mut all = Vec::new();
        if let Some(files) = &self.files {
            all.extend(files.borrow().iter().cloned());
        }
        all.extend(self.issuers.iter().cloned());
        all
    }
}

/// Returns the period of each certificate in PEM text, and skips those that cannot be parsed.
fn each_validity(pem: &[u8]) -> impl Iterator<Item = Validity> {
    let certificates = CertificateDer::pem_slice_iter(pem).map_while(Result::ok);
    certificates.filter_map(|der| parse_validity(&der))
}

fn parse_validity(bytes: &[u8]) -> Option<Validity> {
    let certificate = Vec::<Any>::from_der(bytes).ok()?;
    let fields: Vec<Any> = certificate.first()?.decode_as().ok()?;
    // The earlier sequences are the signature algorithm and the issuer (RFC 5280, section 4.1).
    let mut sequences = fields.iter().filter(|field| field.tag() == Tag::Sequence);
    let times: Vec<Any> = sequences.nth(2)?.decode_as().ok()?;

    Some(Validity {
        // The decoder rejects years before 1970.
        not_before: parse_time(times.first()?).unwrap_or(Timestamp::UNIX_EPOCH),
        not_after: parse_time(times.get(1)?)?,
    })
}

fn parse_time(time: &Any) -> Option<Timestamp> {
    let since_epoch = match time.decode_as::<UtcTime>() {
        Ok(short) => short.to_unix_duration(),
        Err(_) => time.decode_as::<GeneralizedTime>().ok()?.to_unix_duration(),
    };
    // A certificate that never expires names the end of 9999, which a `Timestamp` cannot hold.
    let timestamp = Timestamp::UNIX_EPOCH.checked_add(since_epoch);
    Some(timestamp.unwrap_or(Timestamp::MAX))
}

#[cfg(test)]
mod tests {
    use super::*;
    use base64::Engine;
    use base64::engine::general_purpose::STANDARD;

    const INTEGER: u8 = 0x02;
    const UTC_TIME: u8 = 0x17;
    const GENERALIZED_TIME: u8 = 0x18;
    const SEQUENCE: u8 = 0x30;
    const VERSION: u8 = 0xa0;

    fn element(tag: u8, contents: &[u8]) -> Vec<u8> {
        let length = u8::try_from(contents.len()).unwrap();
        let mut bytes = vec![tag];
        if length >= 0x80 {
            bytes.push(0x81);
        }
        bytes.push(length);
        bytes.extend_from_slice(contents);
        bytes
    }

    /// Returns a certificate up to its validity, with an issuer that needs a long length.
    fn der(not_before: &str, not_after: &str) -> Vec<u8> {
        let times = [not_before, not_after].map(|time| match time.len() {
            13 => element(UTC_TIME, time.as_bytes()),
            _ => element(GENERALIZED_TIME, time.as_bytes()),
        });
        let fields = [
            element(VERSION, &element(INTEGER, &[2])),
            element(INTEGER, &[1]),
            element(SEQUENCE, &[]),
            element(SEQUENCE, &[0; 130]),
            element(SEQUENCE, &times.concat()),
        ];
        element(SEQUENCE, &element(SEQUENCE, &fields.concat()))
    }

    fn pem(not_before: &str, not_after: &str) -> String {
        let text = STANDARD.encode(der(not_before, not_after));
        format!("-----BEGIN CERTIFICATE-----\n{text}\n-----END CERTIFICATE-----\n")
    }

    fn day(date: &str) -> Timestamp {
        format!("{date}T00:00:00Z").parse().unwrap()
    }

    fn period(not_before: &str, not_after: &str) -> Validity {
        Validity {
            not_before: day(not_before),
            not_after: day(not_after),
        }
    }

    #[test]
    fn a_chain_ends_with_its_first_certificate_and_a_bundle_with_its_last() {
        let both = pem("990102000000Z", "300304000000Z") + &pem("200506000000Z", "20600708000000Z");
        assert_eq!(
            Validity::of_chain(both.as_bytes()),
            Some(period("2020-05-06", "2030-03-04"))
        );
        assert_eq!(
            Validity::of_bundle(both.as_bytes()),
            Some(period("2020-05-06", "2060-07-08"))
        );
    }

    #[test]
    fn a_certificate_may_never_expire_but_must_be_complete() {
        let whole = der("200101000000Z", "99991231235959Z");
        assert_eq!(parse_validity(&whole).unwrap().not_after, Timestamp::MAX);
        assert!((0..whole.len()).all(|end| parse_validity(&whole[..end]).is_none()));
    }

    #[test]
    fn the_warning_starts_in_the_last_fifth_of_the_lifetime_and_at_most_30_days_early() {
        for (not_before, now, expected) in [
            ("2030-01-01", "2029-12-31", Some("is not valid before")),
            ("2030-01-01", "2030-03-13", None),
            ("2030-01-01", "2030-03-14", Some("expires at 2030-04-01")),
            ("2020-01-01", "2030-03-01", None),
            ("2020-01-01", "2030-03-02", Some("expires at 2030-04-01")),
            ("2020-01-01", "2030-04-02", Some("expired at 2030-04-01")),
        ] {
            let expiry = Expiry {
                name: "tls.crt".to_owned(),
                validity: period(not_before, "2030-04-01"),
            };
            match (expiry.warning(day(now)), expected) {
                (Some(warning), Some(text)) => assert!(warning.contains(text), "{warning}"),
                (warning, _) => assert_eq!(warning.as_deref(), expected, "{now}"),
            }
        }
    }
}
