//! Verifies AWS Signature Version 4, in the `Authorization` header.

use super::TARGET_HEADER;
use super::fault::{Kind, Outcome};
use crate::auth::Access;
use crate::auth::sqs::AccessKey;
use crate::http::serve::call::header_text;
use crate::http::serve::origin::host_of;
use axum::extract::Request;
use data_encoding::{HEXLOWER, HEXLOWER_PERMISSIVE};
use http::header;
use jiff::civil::DateTime;
use jiff::tz::Offset;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use ring::{digest, hmac};
use std::sync::Arc;

const ALGORITHM: &str = "AWS4-HMAC-SHA256";
const DATE_HEADER: &str = "x-amz-date";
/// How far a client's clock may be off, as in AWS. A request can be replayed for that long.
const SKEW_MS_MAX: u64 = 15 * 60_000;
/// Without one of these, a signature would also fit another cluster, time or action.
const REQUIRED_HEADERS: [&str; 3] = ["host", DATE_HEADER, TARGET_HEADER];
/// The characters of a path that are encoded once more.
const PATH_ESCAPES: &AsciiSet = &NON_ALPHANUMERIC
    .remove(b'/')
    .remove(b'-')
    .remove(b'_')
    .remove(b'.')
    .remove(b'~');

/// The signature of a request with a known key, before the body has arrived.
pub(super) struct Signature {
    key: Arc<AccessKey>,
    time: String,
    /// `DATE/REGION/sqs/aws4_request`. Any region is accepted.
    scope: String,
    /// The canonical request, without the hash of the body at its end.
    head: String,
    claimed: Vec<u8>,
}

impl Signature {
    pub(super) fn of(access: &Access, request: &Request) -> Outcome<Self> {
        let authorization = header_text(request.headers(), header::AUTHORIZATION);
        let Some(fields) = authorization.strip_prefix(ALGORITHM) else {
            let message = "sign the request with the credentials from `pubsub token sqs`";
            return Err(Kind::MissingAuthenticationToken.because(message));
        };
        let field = |name: &str| {
            let mut fields = fields.split(',').filter_map(|it| it.trim().split_once('='));
            let value = fields.find_map(|(found, value)| (found == name).then_some(value));
            value.ok_or_else(|| {
                Kind::IncompleteSignature.because(format!("the Authorization header lacks {name}"))
            })
        };

        let (id, scope) = field("Credential")?.split_once('/').unwrap_or_default();
        let signed: Vec<&str> = field("SignedHeaders")?.split(';').collect();
        let time = header_text(request.headers(), DATE_HEADER);
        check_coverage(&signed, scope, time)?;
        check_time(time)?;

        let claimed = HEXLOWER_PERMISSIVE.decode(field("Signature")?.as_bytes());
        Ok(Self {
            claimed: claimed.unwrap_or_default(),
            key: access.access_key(id)?,
            time: time.to_owned(),
            scope: scope.to_owned(),
            head: canonical_head(request, &signed),
        })
    }

    /// Returns the key, if it has signed the request with this body.
    pub(super) fn verify(&self, body: &[u8]) -> Outcome<&AccessKey> {
        let sha256 =
            |bytes: &[u8]| HEXLOWER.encode(digest::digest(&digest::SHA256, bytes).as_ref());
        let keyed = |bytes: &[u8]| hmac::Key::new(hmac::HMAC_SHA256, bytes);

        let request = sha256(format!("{}{}", self.head, sha256(body)).as_bytes());
        let text = format!("{ALGORITHM}\n{}\n{}\n{request}", self.time, self.scope);
        let first = keyed(format!("AWS4{}", self.key.secret).as_bytes());
        let key = self.scope.split('/').fold(first, |key, part| {
            keyed(hmac::sign(&key, part.as_bytes()).as_ref())
        });

        match hmac::verify(&key, text.as_bytes(), &self.claimed) {
            Ok(()) => Ok(&self.key),
            Err(_) => Err(Kind::SignatureDoesNotMatch.because(
                "the signature does not match: check the secret access key, and that no proxy \
                 changes the Host header or the path",
            )),
        }
    }
}

fn check_coverage(signed: &[&str], scope: &str, time: &str) -> Outcome<()> {
    let incomplete = |message: String| Err(Kind::IncompleteSignature.because(message));
    if let Some(name) = REQUIRED_HEADERS.iter().find(|it| !signed.contains(it)) {
        return incomplete(format!("the signature must cover the header {name}"));
    }
    // A repeated name would let a small request grow to a huge canonical one.
    if !signed.is_sorted_by(|one, next| one < next) {
        return incomplete("SignedHeaders must be sorted, and name each header once".to_owned());
    }

    match scope.split('/').collect::<Vec<_>>()[..] {
        [date, _region, "sqs", "aws4_request"] if time.get(..8) == Some(date) => Ok(()),
        _ => incomplete(
            "Credential must be KEY/DATE/REGION/sqs/aws4_request, with the date of X-Amz-Date"
                .to_owned(),
        ),
    }
}

fn check_time(time: &str) -> Outcome<()> {
    let signed_at = DateTime::strptime("%Y%m%dT%H%M%SZ", time)
        .and_then(|time| Offset::UTC.to_timestamp(time))
        .map_err(|_| {
            Kind::IncompleteSignature.because("X-Amz-Date must be like 20270104T093000Z")
        })?;

    let skew_ms = signed_at.as_millisecond().abs_diff(crate::clock::wall_ms());
    if skew_ms > SKEW_MS_MAX {
        return Err(Kind::RequestExpired.because(format!(
            "the request's time is {} minutes from the broker's; the limit is {}",
            skew_ms / 60_000,
            SKEW_MS_MAX / 60_000
        )));
    }
    Ok(())
}

fn canonical_head(request: &Request, signed: &[&str]) -> String {
    let uri = request.uri();
    let path = utf8_percent_encode(uri.path(), PATH_ESCAPES);

    let pairs = uri.query().unwrap_or_default().split('&');
    let mut pairs: Vec<_> = pairs
        .filter(|pair| !pair.is_empty())
        .map(|pair| pair.split_once('=').unwrap_or((pair, "")))
        .collect();
    pairs.sort_unstable();
    let pairs = pairs.iter().map(|(name, value)| format!("{name}={value}"));
    let query = pairs.collect::<Vec<_>>().join("&");

    let mut head = format!("POST\n{path}\n{query}\n");
    for name in signed {
        head += &format!("{name}:{}\n", canonical_value(request, name));
    }
    head + "\n" + &signed.join(";") + "\n"
}

fn canonical_value(request: &Request, name: &str) -> String {
    // HTTP/2 has the host in the URI.
    if name == "host" {
        return host_of(request.uri(), request.headers()).to_owned();
    }

    let values = request.headers().get_all(name).iter().map(|value| {
        let text = String::from_utf8_lossy(value.as_bytes());
        text.split_ascii_whitespace().collect::<Vec<_>>().join(" ")
    });
    values.collect::<Vec<_>>().join(",")
}
