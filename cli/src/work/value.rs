//! Converts a record's value to the bytes that a command or an endpoint receives.

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use pubsub_core::wire::client::ReadRecord;

/// Returns the value as it was published: the text of a string, the raw bytes of a binary value, or
/// otherwise the JSON text. A tombstone has no bytes.
pub(crate) fn value(record: &ReadRecord) -> Vec<u8> {
    let json = record.value.get();
    if record.is_tombstone() {
        return Vec::new();
    }
    if let Some([before, after]) = record.value_padding.as_deref() {
        return format!("{before}{json}{after}").into_bytes();
    }

    let text = json
        .starts_with('"')
        .then(|| serde_json::from_str::<String>(json).ok())
        .flatten();
    match text {
        Some(text) if record.value_encoding.is_some() => BASE64_STANDARD
            .decode(&text)
            .unwrap_or_else(|_| text.into_bytes()),
        Some(text) => text.into_bytes(),
        None => json.to_owned().into_bytes(),
    }
}
