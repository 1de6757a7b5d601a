//! Bodies that come compressed, as `Content-Encoding` says: read as what they hold, within the limits of any other body.

use crate::service::error::{ServiceError, ServiceResult};
use async_compression::tokio::bufread::{GzipDecoder, ZstdDecoder};
use axum::body::Body;
use futures::TryStreamExt;
use http::{HeaderMap, header};
use pubsub_core::wire::error::ErrorCode;
use std::io::Error;
use tokio_util::io::{ReaderStream, StreamReader};

/// Bytes that are decompressed at a time.
const PIECE_BYTES: usize = 64 << 10;

/// Returns a body that gives what was compressed, and takes the header back that said so.
///
/// # Errors
/// 415 for an encoding that is not read.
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
            Err(ServiceError::new(ErrorCode::UnsupportedMediaType, detail))
        }
    }
}
