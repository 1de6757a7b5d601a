//! Request extractors for handlers. The method, URI and headers are available immediately, and the
//! body is read on demand.

use crate::auth::Principal;
use crate::http::serve::encoding::decoded;
use crate::http::serve::json::{check_elements, json_fault, read_value};
use crate::http::serve::query::Query;
use crate::service::Service;
use crate::service::context::Context;
use crate::service::error::{ServiceError, ServiceResult};
use crate::service::limits::memory::{Memory, RequestLease};
use crate::service::read::formats::allow_formats;
use axum::body::{Body, HttpBody as _};
use axum::extract::{FromRef, FromRequest, FromRequestParts, Path, Request};
use bytes::{Bytes, BytesMut};
use http::header::AsHeaderName;
use http::request::Parts;
use http::{HeaderMap, HeaderValue, Method, Uri, header};
use http_body_util::BodyExt;
use pubsub_core::limits::{BODY_BYTES_MAX, BODY_DISCARDED_MAX, BODY_TIMEOUT_MS, JSON_ELEMENTS_MAX};
use pubsub_core::wire::error::ProblemCode;
use pubsub_core::wire::formats::Formats;
use serde::de::DeserializeOwned;
use serde_json::{Map, Value};
use std::convert::Infallible;
use std::time::Duration;

/// The path parameters of a request.
pub(crate) struct Segments<T>(pub(crate) T);

impl<S: Send + Sync, T: DeserializeOwned + Send> FromRequestParts<S> for Segments<T> {
    type Rejection = ServiceError;

    async fn from_request_parts(head: &mut Parts, state: &S) -> Result<Self, ServiceError> {
        match Path::<T>::from_request_parts(head, state).await {
            Ok(Path(parts)) => Ok(Self(parts)),
            Err(refused) => Err(ServiceError::field(
                "value_error",
                &["path"],
                refused.body_text(),
            )),
        }
    }
}

/// A request whose body has not been read yet.
pub(crate) struct Call {
    pub(crate) method: Method,
    /// The request's path and query. The router may have removed a `/v1` prefix from the path.
    pub(crate) uri: Uri,
    pub(crate) headers: HeaderMap,
    /// The request context, including the principal.
    pub(crate) cx: Context,
    body: Body,
    memory: Memory,
}

/// A request whose body has arrived.
pub(crate) struct Whole {
    /// The request's path and query. The router may have removed a `/v1` prefix from the path.
    pub(crate) uri: Uri,
    pub(crate) headers: HeaderMap,
    /// The request context, including the principal.
    pub(crate) cx: Context,
    pub(crate) body: Bytes,
    /// The memory reservation for the body. It is released when the request is dropped.
    pub(crate) _lease: RequestLease,
}

/// Reserves memory for the data that is decoded from a body.
///
/// # Errors
/// 503 if the memory is not available.
pub(crate) fn hold(memory: &Memory, bytes: usize) -> ServiceResult<RequestLease> {
    let mut lease = RequestLease::default();
    if memory.try_grow(&mut lease, bytes) {
        Ok(lease)
    } else {
        Err(no_room())
    }
}

impl<S: Sync> FromRequest<S> for Call
where
    Memory: FromRef<S>,
{
    type Rejection = Infallible;

    async fn from_request(request: Request, state: &S) -> Result<Self, Infallible> {
        Ok(Self::of(request, &Memory::from_ref(state)))
    }
}

impl<S: Sync> FromRequest<S> for Whole
where
    Memory: FromRef<S>,
{
    type Rejection = ServiceError;

    async fn from_request(request: Request, state: &S) -> ServiceResult<Self> {
        Call::of(request, &Memory::from_ref(state)).body().await
    }
}

impl Call {
    /// Returns the formats in which the request wants records.
    ///
    /// # Errors
    /// 422 if they are invalid, or not available yet.
    pub(crate) fn formats<'a>(
        &self,
        service: &'a Service,
    ) -> impl Future<Output = ServiceResult<Formats>> + use<'a> {
        let mut query = self.query();
        let requested = query.formats();
        let parsed = query.finish();
        async move {
            parsed?;
            allow_formats(service, requested).await?;
            Ok(requested)
        }
    }

    /// Splits a request into its parts. Its body will be charged to `memory`.
    fn of(mut request: Request, memory: &Memory) -> Self {
        // If no middleware has authenticated the request, it gets a context without any
        // permissions.
        let cx = request.extensions_mut().remove();
        let cx = cx.unwrap_or_else(|| Context::new(Principal::Undecided, "http", None));
        Self::with_context(request, cx, memory)
    }

    /// Like [`Call::of`], for a request that does not carry its context.
    pub(crate) fn with_context(request: Request, cx: Context, memory: &Memory) -> Self {
        let (head, body) = request.into_parts();
        // Under the nested router, `head.uri` lacks the `/v1` prefix. Every route also exists
        // without the prefix, so the URI still works for forwarding the request to another broker.
        Self {
            method: head.method,
            uri: head.uri,
            headers: head.headers,
            cx,
            body,
            memory: memory.clone(),
        }
    }

    /// Returns the query parameters.
    pub(crate) fn query(&self) -> Query<'_> {
        Query::parse(self.uri.query())
    }

    /// Reads the body, and decompresses it if necessary.
    ///
    /// # Errors
    /// 413 if the body exceeds the limit, 415 for an unsupported encoding, 422 if it is incomplete
    /// or takes too long, and 503 while the broker's memory for requests is full.
    pub(crate) async fn body(mut self) -> ServiceResult<Whole> {
        let broken = |msg: &str| ServiceError::field("body_incomplete", &["body"], msg);
        let compressed = self.headers.contains_key(header::CONTENT_ENCODING);
        let body = decoded(self.body, &mut self.headers)?;
        let arrives = collect(body, &self.memory, &self.cx.principal);
        let (body, lease) =
            match tokio::time::timeout(Duration::from_millis(BODY_TIMEOUT_MS), arrives).await {
                Ok(Ok(Gathered::Whole(body, lease))) => (body, lease),
                Ok(Ok(Gathered::TooLarge)) => return Err(body_too_large()),
                Ok(Ok(Gathered::NoRoom)) => return Err(no_room()),
                Ok(Err(_)) if compressed => {
                    return Err(broken(
                        "the body is incomplete, or does not match its Content-Encoding",
                    ));
                }
                Ok(Err(_)) => return Err(broken("the body is incomplete")),
                Err(_) => return Err(broken("the body took too long to arrive")),
            };
        Ok(Whole {
            uri: self.uri,
            headers: self.headers,
            cx: self.cx,
            body,
            _lease: lease,
        })
    }
}

impl Whole {
    /// Returns the query parameters.
    pub(crate) fn query(&self) -> Query<'_> {
        Query::parse(self.uri.query())
    }

    /// Reserves memory for the decompressed body too.
    ///
    /// # Errors
    /// 503 if the memory is not available.
    pub(crate) fn reserve_more(&mut self, memory: &Memory, bytes: usize) -> ServiceResult<()> {
        let has_grown = memory.try_grow(&mut self._lease, self.body.len() + bytes);
        has_grown.then_some(()).ok_or_else(no_room)
    }

    /// Reserves memory for the body and a decoded copy, in the share of a principal that was not
    /// known before the body had arrived.
    ///
    /// # Errors
    /// 503 if the memory is not available.
    pub(crate) fn reserve_decoded(&mut self, memory: &Memory) -> ServiceResult<()> {
        self._lease = memory.request_lease(&self.cx.principal);
        self.reserve_more(memory, self.body.len())
    }

    /// Parses the body as JSON.
    ///
    /// # Errors
    /// 422 with the location of the error.
    pub(crate) fn json<T: DeserializeOwned>(&self) -> ServiceResult<T> {
        self.json_up_to(JSON_ELEMENTS_MAX)
    }

    /// Like [`Self::json`], with another limit on the number of elements.
    pub(crate) fn json_up_to<T: DeserializeOwned>(&self, elements_max: usize) -> ServiceResult<T> {
        let body = without_mark(&self.body);
        check_elements(body, elements_max, &["body"])?;
        if body
            .iter()
            .find(|byte| !byte.is_ascii_whitespace())
            .is_none_or(|byte| *byte != b'{')
        {
            let msg = if is_form(&self.headers) {
                FORM
            } else {
                "send a JSON object"
            };
            return Err(ServiceError::field("json_invalid", &["body"], msg));
        }
        let mut text = serde_json::Deserializer::from_slice(body);
        let read = read_value(&mut text, &["body"]);
        if let Err(refused) = &read
            && refused.is_of_added_field()
        {
            let mut fields: Map<String, Value> =
                serde_json::from_slice(body).map_err(|error| json_fault(&error, &["body"]))?;
            fields.retain(|name, _| !name.starts_with('_'));
            return read_value(Value::from(fields), &["body"]);
        }
        let value = read?;
        text.end().map_err(|error| json_fault(&error, &["body"]))?;
        Ok(value)
    }
}

/// The error message for a body that is not a JSON object and has the default content type of
/// `curl -d`.
const FORM: &str = "the body is a form (the default content type of `curl -d`); send a JSON object: -H \
    'content-type: application/json' -d '{…}'";

/// Returns whether the content type is that of a form.
fn is_form(headers: &HeaderMap) -> bool {
    let media = headers
        .get(header::CONTENT_TYPE)
        .map(HeaderValue::as_bytes)
        .unwrap_or_default();
    media
        .to_ascii_lowercase()
        .starts_with(b"application/x-www-form-urlencoded")
}

/// Returns whether the client accepts responses of this media type.
pub(crate) fn accepts(headers: &HeaderMap, media: &str) -> bool {
    header_text(headers, header::ACCEPT).contains(media)
}

/// Returns a header's value; empty if it is missing or is not visible ASCII.
pub(crate) fn header_text(headers: &HeaderMap, name: impl AsHeaderName) -> &str {
    headers
        .get(name)
        .and_then(|value| value.to_str().ok())
        .unwrap_or_default()
}

/// Strips the UTF-8 byte order mark that Windows programs put at the start of a text.
pub(crate) fn without_mark(text: &[u8]) -> &[u8] {
    text.strip_prefix(b"\xef\xbb\xbf").unwrap_or(text)
}

/// The result of reading a body.
enum Gathered {
    Whole(Bytes, RequestLease),
    TooLarge,
    NoRoom,
}

/// Collects a body. If the body is rejected, a limited amount of it is still read and discarded.
/// Otherwise a client that is still sending would see a broken connection instead of the error
/// response.
async fn collect(
    mut body: Body,
    memory: &Memory,
    principal: &Principal,
) -> Result<Gathered, axum::Error> {
    let mut whole = BytesMut::new();
    let mut lease = memory.request_lease(principal);
    let mut length = 0;
    let mut refused = None;
    while let Some(frame) = body.frame().await {
        let Ok(data) = frame?.into_data() else {
            continue;
        };
        length += data.len();
        if length > BODY_BYTES_MAX {
            refused = Some(Gathered::TooLarge);
        } else if refused.is_none() && !memory.try_grow(&mut lease, length) {
            refused = Some(Gathered::NoRoom);
        }
        if length > BODY_BYTES_MAX + BODY_DISCARDED_MAX {
            break;
        }
        if refused.is_some() {
            whole = BytesMut::new();
            lease = RequestLease::default();
        } else if body.is_end_stream() && whole.is_empty() {
            return Ok(Gathered::Whole(data, lease));
        } else {
            whole.extend_from_slice(&data);
        }
    }
    Ok(refused.unwrap_or_else(|| Gathered::Whole(whole.freeze(), lease)))
}

fn no_room() -> ServiceError {
    let detail = "this broker's memory for requests is full, or the tenant has reached its share of it (quota pool_percent), so the request was not processed; retry later or use another broker";
    ServiceError::new(ProblemCode::Overloaded, detail).retry_after_ms(1_000)
}

fn body_too_large() -> ServiceError {
    let detail = format!("the limit for a body is {BODY_BYTES_MAX} bytes; send several requests");
    ServiceError::new(ProblemCode::BodyTooLarge, detail)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use pubsub_core::memory::Share;

    async fn gathered(bytes: usize, memory: &Memory) -> Gathered {
        collect(Body::from(vec![b'x'; bytes]), memory, &Principal::System)
            .await
            .unwrap()
    }

    #[tokio::test]
    async fn bodies_share_the_budget_and_return_their_part() {
        let memory = Memory::new(Default::default());
        let most = hold(&memory, Share::Large.bytes() - (1 << 20)).unwrap();
        let Gathered::Whole(body, lease) = gathered(1 << 20, &memory).await else {
            panic!("it fits")
        };
        assert_eq!(
            (body.len(), memory.request_bytes()),
            (1 << 20, Share::Large.bytes())
        );
        assert!(matches!(gathered(1 << 20, &memory).await, Gathered::NoRoom));
        assert!(matches!(gathered(100, &memory).await, Gathered::Whole(..)));
        assert!(matches!(
            gathered(BODY_BYTES_MAX + 1, &memory).await,
            Gathered::TooLarge
        ));
        drop((most, lease));
        assert_eq!(memory.request_bytes(), 0);
    }

    #[tokio::test]
    async fn a_body_counts_among_the_large_ones_once_it_has_become_one() {
        let memory = Memory::new(Default::default());
        let _all = hold(&memory, Share::Large.bytes()).unwrap();
        let pieces = [30_000; 3].map(|bytes| Ok::<_, Infallible>(vec![b'x'; bytes]));
        let body = Body::from_stream(futures::stream::iter(pieces));
        assert!(matches!(
            collect(body, &memory, &Principal::System).await.unwrap(),
            Gathered::NoRoom
        ));
    }
}
