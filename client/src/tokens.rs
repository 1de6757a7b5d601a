//! Issuing tokens for end users, and credentials for SQS clients.

use crate::Client;
use crate::transport::{CallError, Effect, Request, segment};
use pubsub_api::wire::sqs::SqsCredentials;
use pubsub_api::wire::tokens::{EndUserToken, TokenRequest};
use reqwest::Method;

impl Client {
    /// Returns a short-lived token with which an end user, such as a browser, can read some keys of
    /// a topic and nothing else. The caller needs the `read` permission on the topic.
    ///
    /// # Errors
    /// `TOPIC_NOT_FOUND`; `VALIDATION_FAILED` for a request without keys or prefixes, or with a
    /// prefix that does not end in a delimiter; `UNSUPPORTED` if the brokers have no cluster secret
    /// or are not all upgraded; otherwise see [`CallError`].
    ///
    /// # Cancel safety
    /// May be dropped at any time.
    pub async fn end_user_token(
        &self,
        topic: &str,
        request: &TokenRequest,
    ) -> Result<EndUserToken, CallError> {
        let path = format!("/topics/{}/tokens", segment(topic));
        let call = Request::new(Method::POST, path).json(request);
        self.transport.json(call.effect(Effect::Repeatable)).await
    }

    /// Returns the credentials with which an AWS SDK acts as this client's token.
    ///
    /// # Errors
    /// `FORBIDDEN` unless the token is from `pubsub token new`; `UNSUPPORTED` if the SQS API or
    /// authentication is off; otherwise see [`CallError`].
    ///
    /// # Cancel safety
    /// May be dropped at any time.
    pub async fn sqs_credentials(&self) -> Result<SqsCredentials, CallError> {
        let call = Request::new(Method::POST, "/session/sqs".to_owned());
        self.transport.json(call.effect(Effect::Repeatable)).await
    }
}
