//! Issues tokens for end users, and admits their holders to reads that apply a filter.

use crate::auth::{Denied, Principal, Scope};
use crate::service::Service;
use crate::service::context::Context;
use crate::service::error::{ServiceError, ServiceResult, unavailable};
use crate::service::router::levels::LEVEL_WAIT;
use pubsub_core::access::Identity;
use pubsub_core::feature::Feature;
use pubsub_core::filter::{Filter, TERMS_MAX};
use pubsub_core::ids::TopicId;
use pubsub_core::wire::error::ProblemCode;
use pubsub_core::wire::tokens::{
    EndUserToken, KEYS_MAX, LONG_TOKEN_BYTES_MAX, SHORT_TOKEN_BYTES_MAX, TokenRequest,
};
use std::sync::Arc;
use tokio::time::Instant;

const TTL_MS_DEFAULT: u64 = 15 * 60_000;
const TTL_MS_MAX: u64 = 12 * 3_600_000;
const SUBJECT_BYTES_MAX: usize = 255;

/// Issues a token that narrows the caller's `read` permission to some keys of one topic.
///
/// # Errors
/// 401 or 403 if the caller may not read the topic, 404 if the topic does not exist, and 422
/// for an invalid request or a cluster that cannot issue tokens.
pub(crate) async fn issue_token(
    service: &Service,
    cx: &Context,
    name: &str,
    request: TokenRequest,
) -> ServiceResult<EndUserToken> {
    // An end user can pass the second check, but never the first.
    cx.is_authenticated()?;
    cx.may_consume(name, None)?;
    validate(&request)?;
    let topic = service.user_topic(cx, name).await?;
    let image = service.image().await?;

    // An older broker rejects the token, but only while it requires authentication.
    if !service.all_support(Feature::EndUserTokens) {
        return Err(ServiceError::new(
            ProblemCode::Unsupported,
            "the cluster does not support tokens for end users yet: all brokers must be upgraded",
        ));
    }

    if matches!(cx.principal.identity(), Some(Identity::Token(_))) {
        // Only the first requests wait, because after an upgrade the level takes ten minutes.
        let until = service
            .issuers_wait_until
            .get_or_init(|| Instant::now() + LEVEL_WAIT);
        service.await_level(Feature::EncryptedIssuers, *until).await;
    }

    let scope = Scope {
        subject: request.subject,
        cluster: image.cluster_id,
        topic: topic.name,
        topic_id: topic.id,
        version: image.at.version,
        keys: request.keys.into_iter().collect(),
        key_prefixes: request.key_prefixes.into_iter().collect(),
    };
    sign_token(service, cx, scope, request.ttl_ms.unwrap_or(TTL_MS_DEFAULT))
}

fn sign_token(
    service: &Service,
    cx: &Context,
    scope: Scope,
    ttl_ms: u64,
) -> ServiceResult<EndUserToken> {
    let Some(issued) = service
        .access
        .sign_for_end_user(&cx.principal, scope, ttl_ms)
    else {
        return Err(ServiceError::new(
            ProblemCode::Unsupported,
            "the brokers need PUBSUB_CLUSTER_SECRET to sign a token, and that variable is not set",
        ));
    };
    let bytes_max = if service.all_support(Feature::LongTokens) {
        LONG_TOKEN_BYTES_MAX
    } else {
        SHORT_TOKEN_BYTES_MAX
    };
    if issued.token.len() > bytes_max {
        let msg = format!(
            "the token would have {} bytes, and the maximum is {bytes_max}: use fewer keys, or a \
             key prefix",
            issued.token.len()
        );
        return Err(invalid("keys", msg));
    }
    Ok(issued)
}

impl Context {
    /// Prepares a read without a group, a consumer id or raw batches. Returns the context to read
    /// with, and the filter that **the caller must apply** to every record that it returns. For an
    /// end user, that filter is limited to the token's keys. Other callers get both unchanged.
    ///
    /// # Errors
    /// 401 if an end user's token is no longer valid, and 403 if it does not cover the request.
    pub(crate) fn for_filtered_read(
        &self,
        topic_name: &str,
        filter: Filter,
    ) -> ServiceResult<(Context, Filter)> {
        let Principal::EndUser { known, .. } = &self.principal else {
            return Ok((self.clone(), filter));
        };
        let user = known.clone()?;
        user.may_read(topic_name)?;
        if self.is_forwarded() {
            let why = "a request with a token for end users cannot be marked as forwarded";
            return Err(Denied::Forbidden(why.to_owned()).into());
        }

        let filter = user.narrow(filter)?;
        let principal = Principal::EndUser {
            known: Ok(user),
            is_filtered: true,
        };
        let cx = Context {
            principal,
            ..self.clone()
        };
        Ok((cx, filter))
    }

    /// Returns the context with which to look up `key`, and no other.
    ///
    /// # Errors
    /// See [`Self::for_filtered_read`].
    pub(in crate::service) fn for_lookup(
        &self,
        topic_name: &str,
        key: &[u8],
    ) -> ServiceResult<Context> {
        let (cx, allowed) = self.for_filtered_read(topic_name, Filter::default())?;
        if !allowed.allows_key(Some(key)) {
            return Err(Denied::Forbidden("this token does not allow the key".to_owned()).into());
        }
        Ok(cx)
    }

    /// If the caller is an end user, returns a name that identifies its subject and issuer.
    pub(crate) fn end_user(&self) -> Option<Arc<str>> {
        self.principal.end_user().map(|user| user.name().clone())
    }

    /// Checks that an end user may read the topic that a lookup of `name` found. Other callers
    /// pass, because each operation checks their grants by name.
    pub(in crate::service) fn check_end_user_topic(
        &self,
        name: &str,
        id: TopicId,
    ) -> ServiceResult<()> {
        let Some(user) = self.principal.end_user() else {
            return Ok(());
        };
        self.may_consume(name, None)?;
        if user.topic_id() == id {
            Ok(())
        } else {
            Err(unavailable(format!(
                "topic {name} was recreated, and the change has not reached every broker yet; try again"
            )))
        }
    }
}

fn validate(request: &TokenRequest) -> ServiceResult<()> {
    let subject = &request.subject;
    if !(1..=SUBJECT_BYTES_MAX).contains(&subject.len()) || subject.contains(char::is_control) {
        let msg = format!("use 1 to {SUBJECT_BYTES_MAX} bytes without control characters");
        return Err(invalid("subject", msg));
    }

    let prefixes = request.key_prefixes.len();
    if !(1..=KEYS_MAX).contains(&(request.keys.len() + prefixes)) || prefixes > TERMS_MAX {
        let msg = format!(
            "a token needs from 1 to {KEYS_MAX} keys, of which {TERMS_MAX} may be prefixes"
        );
        return Err(invalid("keys", msg));
    }
    if request.keys.iter().any(String::is_empty) {
        return Err(invalid("keys", "a key cannot be empty"));
    }

    let is_delimited = |prefix: &String| prefix.ends_with(|last: char| last.is_ascii_punctuation());
    if !request.key_prefixes.iter().all(is_delimited) {
        let msg = "a prefix must end in a delimiter, such as `/`, `:` or `.`: otherwise `user-1` would also \
            allow `user-10`";
        return Err(invalid("key_prefixes", msg));
    }

    if !(1..=TTL_MS_MAX).contains(&request.ttl_ms.unwrap_or(TTL_MS_DEFAULT)) {
        let msg = format!("use a lifetime from 1 to {TTL_MS_MAX} milliseconds");
        return Err(invalid("ttl_ms", msg));
    }
    Ok(())
}

fn invalid(field: &str, msg: impl Into<String>) -> ServiceError {
    ServiceError::field("value_error", &["body", field], msg)
}
