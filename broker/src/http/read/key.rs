//! `GET /topics/{topic}/keys/{key}`: the newest record of a key.

use crate::http::read::json::{Layout, write_record, write_value};
use crate::http::serve::leased::leased;
use crate::http::serve::query::percent_decode;
use crate::http::serve::{App, Call};
use crate::service::error::{ServiceError, ServiceResult};
use crate::service::read::lookup;
use crate::service::read::lookup::Found;
use axum::extract::State;
use axum::response::Response;
use base64::Engine;
use base64::engine::{DecodePaddingMode, GeneralPurpose, GeneralPurposeConfig};
use pubsub_core::wire::client::ReadRecord;
use pubsub_core::wire::error::Problem;

/// The newest record of a key.
#[derive(serde::Serialize, utoipa::ToSchema)]
#[allow(
    dead_code,
    reason = "it describes the response, which is written straight from the stored record"
)]
struct KeyRecord {
    /// The topic.
    topic: String,
    #[serde(flatten)]
    record: ReadRecord,
}

/// Returns the newest committed record with a key, in a compacted topic.
#[utoipa::path(
    get, path = "/topics/{topic}/keys/{key}", tag = "read",
    params(
        ("key" = String, Path, description = "The key, percent-encoded; at most 8,192 bytes"),
        ("key_encoding" = Option<String>, Query, description = "`base64` if the key is given in URL-safe base64"),
        ("token" = Option<String>, Query, description = "A token for an end user. No other kind is accepted in the URL"),
    ),
    responses(
        (status = 200, description = "The record", body = KeyRecord),
        (status = 404, description = "KEY_NOT_FOUND: no record has the key, or the newest one is a tombstone", body = Problem),
        (status = 409, description = "CONFLICT: the topic is not compacted", body = Problem),
        (status = 422, description = "UNSUPPORTED: the topic is internal, or the cluster is being upgraded", body = Problem),
        (status = 500, description = "CORRUPT_RECORD", body = Problem),
        (status = 503, description = "UNAVAILABLE: a partition has no leader, or its key index is being built; \
            OVERLOADED: the broker has no memory for the response", body = Problem),
    )
)]
pub(crate) async fn look_up(State(app): State<App>, call: Call) -> ServiceResult<Response> {
    let mut query = call.query();
    let is_base64 = query
        .choice(
            "key_encoding",
            &[("base64", ())],
            "use base64, or omit the parameter",
        )
        .is_some();
    query.finish()?;
    let requested = call.formats(&app).await?;
    // Decode the raw path here instead of using the router's path parameters, because the router
    // rejects keys that are not UTF-8.
    let mut segments = call.uri.path().rsplit('/').map(percent_decode);
    let key = segments.next().unwrap_or_default();
    let topic = segments.nth(1).unwrap_or_default();
    let key = if is_base64 { from_base64(&key)? } else { key };
    let topic = String::from_utf8_lossy(&topic);

    let Found {
        partition,
        batch,
        formats,
        lease,
    } = lookup::look_up(&app, &call.cx, &topic, &key).await?;
    let mut out = b"{\"topic\":".to_vec();
    write_value(&mut out, &topic);
    for record in batch.records() {
        // Replace the record's opening brace with a comma, so that its fields continue this object.
        let brace = out.len();
        write_record(
            &mut out,
            partition,
            &record,
            requested.or(formats),
            Layout::Document,
        );
        out[brace] = b',';
    }
    Ok(leased(lease, "application/json", out))
}

fn from_base64(text: &[u8]) -> ServiceResult<Vec<u8>> {
    let config =
        GeneralPurposeConfig::new().with_decode_padding_mode(DecodePaddingMode::Indifferent);
    GeneralPurpose::new(&base64::alphabet::URL_SAFE, config).decode(text).map_err(|_| {
        let msg =
            "with key_encoding=base64, the key must be URL-safe base64, which has - and _ instead of + and /";
        ServiceError::field("value_error", &["path", "key"], msg)
    })
}
