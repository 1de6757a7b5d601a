//! Signs requests of the Amazon SQS API. `tests/sqs` checks the brokers against real SDKs.

use crate::http::{Answer, Content};
use data_encoding::HEXLOWER;
use ring::{digest, hmac};
use serde_json::Value;
use std::fmt::Display;

/// The variables that turn the SQS API on.
pub const ENVIRONMENT: [(&str, &str); 2] = [
    ("PUBSUB_SQS", "true"),
    ("PUBSUB_SQS_SECRET", "sqs-secret-for-tests-only"),
];
const ALGORITHM: &str = "AWS4-HMAC-SHA256";
const SIGNED_HEADERS: &str = "host;x-amz-date;x-amz-target";

/// An access key. The default one is valid only if authentication is off.
#[derive(Clone, Default)]
pub struct Key {
    pub id: String,
    pub secret: String,
}

impl Key {
    /// Returns the key in a response to `POST /session/sqs`.
    pub fn of(credentials: &Value) -> Self {
        let text = |name: &str| credentials[name].as_str().unwrap_or_default().to_owned();
        Self {
            id: text("access_key_id"),
            secret: text("secret_access_key"),
        }
    }

    /// Returns a request to post to the path `/` of the broker at `url`.
    pub fn sign(&self, url: &str, action: &str, input: impl Display) -> Content {
        self.sign_at(jiff::Timestamp::now(), url, action, input)
    }

    /// Like [`Key::sign`], with a clock that shows `now`.
    pub fn sign_at(
        &self,
        now: jiff::Timestamp,
        url: &str,
        action: &str,
        input: impl Display,
    ) -> Content {
        let host = url.trim_start_matches("http://");
        let time = now.strftime("%Y%m%dT%H%M%SZ").to_string();
        let scope = format!("{}/eu-west-1/sqs/aws4_request", &time[..8]);
        let (target, body) = (format!("AmazonSQS.{action}"), input.to_string());

        let headers = format!("host:{host}\nx-amz-date:{time}\nx-amz-target:{target}\n");
        let request = format!("POST\n/\n\n{headers}\n{SIGNED_HEADERS}\n{}", sha256(&body));
        let text = format!("{ALGORITHM}\n{time}\n{scope}\n{}", sha256(&request));
        let mut signature = format!("AWS4{}", self.secret).into_bytes();
        for part in scope.split('/').chain([text.as_str()]) {
            let key = hmac::Key::new(hmac::HMAC_SHA256, &signature);
            signature = hmac::sign(&key, part.as_bytes()).as_ref().to_vec();
        }

        let authorization = format!(
            "{ALGORITHM} Credential={}/{scope}, SignedHeaders={SIGNED_HEADERS}, Signature={}",
            self.id,
            HEXLOWER.encode(&signature)
        );
        Content::of("application/x-amz-json-1.0", body)
            .with("authorization", &authorization)
            .with("x-amz-date", &time)
            .with("x-amz-target", &target)
    }
}

/// Returns the type of an error, or an empty string for a success.
pub fn error_of(response: &Answer) -> String {
    let body = response.json();
    let name = body["__type"].as_str().unwrap_or_default();
    let (_, name) = name.split_once('#').unwrap_or_default();
    name.trim_end_matches("Exception").to_owned()
}

/// Returns a hash in the form in which grants list tokens.
pub fn sha256(text: &str) -> String {
    HEXLOWER.encode(digest::digest(&digest::SHA256, text.as_bytes()).as_ref())
}
