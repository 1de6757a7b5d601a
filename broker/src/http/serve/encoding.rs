//! Decompresses request bodies according to `Content-Encoding`. The decompressed body has the same
//! limits as any other.

use crate::service::error::{ServiceError, ServiceResult};
use async_compression::tokio::bufread::{GzipDecoder, ZstdDecoder};
use axum::body::Body;
use futures::TryStreamExt;
use http::{HeaderMap, header};
use pubsub_core::wire::error::ProblemCode;
use std::io::Error;
use tokio_util::io::{ReaderStream, StreamReader};

/// The number of bytes that are decompressed at a time.
const PIECE_BYTES: usize = 64 << 10;

/// Returns a body that decompresses `body`, and removes the `Content-Encoding` header.
///
/// # Errors
/// 415 for an unsupported encoding.
pub(crate) fn decoded(body: Body, headers: &mut HeaderMap) -> ServiceResult<Body> {
    let Some(encoding) = headers.remove(header::CONTENT_ENCODING) else {
        return Ok(body);
    };
    let encoding = String::from_utf8_lossy(encoding.as_bytes())
        .trim()
        .to_ascii_lowercase();
    if encoding.is_empty() || encoding == "identity" {
        return Ok(body);
    }
    let source = StreamReader::new(body.into_data_stream().map_err(Error::other));
    match encoding.as_str() {
        "gzip" | "x-gzip" => {
            let mut decoder = GzipDecoder::new(source);
            decoder.multiple_members(true);
            Ok(Body::from_stream(ReaderStream::with_capacity(
                decoder,
                PIECE_BYTES,
            )))
        }
        "zstd" => {
            let mut decoder = ZstdDecoder::new(source);
            decoder.multiple_members(true);
            Ok(Body::from_stream(ReaderStream::with_capacity(
                decoder,
                PIECE_BYTES,
            )))
        }
        other => {
            let detail = format!(
                "Content-Encoding {other:?} is not supported; use gzip or zstd, or omit it"
            );
            Err(ServiceError::new(ProblemCode::UnsupportedMediaType, detail))
        }
    }
}
