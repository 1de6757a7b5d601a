//! The limit on keys that are looked up in a compacted topic.

use crate::limits::LOOKUP_KEY_BYTES_MAX;

/// Checks that a key can be looked up.
///
/// # Errors
/// Returns a message for the client if the key is too long.
pub fn check_key(key: &[u8]) -> Result<(), String> {
    match key.len() {
        ..=LOOKUP_KEY_BYTES_MAX => Ok(()),
        bytes => Err(format!(
            "the key has {bytes} bytes; a lookup accepts at most {LOOKUP_KEY_BYTES_MAX}"
        )),
    }
}
