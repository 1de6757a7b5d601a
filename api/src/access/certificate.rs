//! Callers that present a client certificate.

use serde::{Deserialize, Serialize};

/// The names in a verified client certificate.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[non_exhaustive]
pub struct CertificateIdentity {
    /// The URI names, such as a SPIFFE id, followed by the subject in the form of RFC 4514, and as
    /// Kafka writes it if that differs.
    pub names: Vec<String>,
}

impl CertificateIdentity {
    /// Creates an identity. An empty subject is left out, and so is a URI that could be mistaken
    /// for a subject or could break a line of a log.
    pub fn new(
        subjects: impl IntoIterator<Item = String>,
        uris: impl IntoIterator<Item = String>,
    ) -> Self {
        let mut names: Vec<String> = uris.into_iter().filter(|uri| is_uri(uri)).collect();
        names.extend(subjects.into_iter().filter(|it| !it.is_empty()));
        names.dedup();
        Self { names }
    }
}

/// Returns whether `text` starts with a URI's scheme or an attribute's type, and then `separator`.
fn starts_with_word(text: &str, separator: char) -> bool {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"+-.".contains(&byte);
    text.split_once(separator)
        .is_some_and(|(word, _)| !word.is_empty() && word.bytes().all(is_plain))
}

fn is_uri(text: &str) -> bool {
    starts_with_word(text, ':') && text.bytes().all(|byte| byte.is_ascii_graphic())
}

fn is_subject(text: &str) -> bool {
    let unescaped = text.replace(r"\\", "_").replace(r"\,", "_");
    unescaped.split(',').all(|part| {
        let mut kind = part.chars().take_while(|it| *it != '=');
        part == "*" || (starts_with_word(part, '=') && !kind.any(char::is_lowercase))
    })
}

/// Returns an error message if a grant's entry could never match a certificate.
pub(super) fn names_fault(patterns: &[String]) -> Option<String> {
    // The common name of a wildcard certificate has a literal `*`.
    let plain: Vec<_> = patterns.iter().map(|it| it.replace("=*.", "=_.")).collect();
    if let Some(fault) = super::patterns_fault("certificates", &plain) {
        return Some(fault);
    }

    // Java's keytool prints this name.
    if let Some(pattern) = patterns.iter().find(|it| it.contains("EMAILADDRESS=")) {
        return Some(format!(
            "{pattern:?} must have EMAIL= in place of EMAILADDRESS="
        ));
    }

    // Kafka's ACLs put this before a subject.
    let is_valid = |it: &str| !it.starts_with("User:") && (is_uri(it) || is_subject(it));
    let pattern = patterns.iter().find(|it| !is_valid(it))?;
    Some(format!(
        "{pattern:?} does not name a certificate: use a URI such as spiffe://example.org/shop, or \
         a subject such as CN=shop,O=Example, with upper-case types and no spaces after the commas"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_grant_takes_only_names_that_a_certificate_can_have() {
        for valid in [
            "CN=shop",
            r"CN=a b,O=Acme\, Inc.",
            "CN=shop,*",
            "CN=*.example.org",
            "1.2.840.113549.1.9.1=#1603614062,CN=shop",
            "spiffe://a/b*",
            "*",
        ] {
            assert_eq!(names_fault(&[valid.to_owned()]), None);
        }
        for invalid in [
            "shop",
            "cn=shop",
            "CN=*,O=Example",
            "CN = shop",
            "CN=a, O=b",
            "/CN=a",
            "User:CN=a",
            "EMAILADDRESS=a@b,CN=shop",
        ] {
            assert!(names_fault(&[invalid.to_owned()]).is_some(), "{invalid}");
        }
    }

    #[test]
    fn a_uri_cannot_pose_as_a_subject() {
        let uris = ["CN=admin", "CN=a:b", "urn:a\nb", "urn:a"].map(str::to_owned);
        assert_eq!(
            CertificateIdentity::new([String::new()], uris).names,
            ["urn:a"]
        );
    }
}
