//! The idempotency key of a publish.

use crate::limits::IDEMPOTENCY_KEY_BYTES_MAX;

/// Request header: publishes with the same key are stored only once within the topic's
/// deduplication window.
pub const IDEMPOTENCY_KEY_HEADER: &str = "idempotency-key";

/// Validates an idempotency key.
///
/// # Errors
/// Returns the rule that the key violates.
pub fn check_idempotency_key(key: &str) -> Result<(), &'static str> {
    if (1..=IDEMPOTENCY_KEY_BYTES_MAX).contains(&key.len())
        && key.bytes().all(|byte| byte.is_ascii_graphic())
    {
        return Ok(());
    }
    Err("an idempotency key must have 1 to 255 visible ASCII characters, without spaces")
}
