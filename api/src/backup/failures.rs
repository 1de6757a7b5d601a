//! Identifies the failures whose dead letters were redriven last.

use crate::limits::REDRIVE_JOBS_REMEMBERED;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde::{Deserialize, Serialize};

/// The hashes of a queue's most recently redriven failures, oldest first. A redrive uses them to
/// recognize a dead letter that was written twice.
///
/// They are serialized as one string, with eight big-endian bytes for each, in Base64. Many JSON
/// parsers would round numbers of that size.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct FailureHashes(Vec<u64>);

impl FailureHashes {
    /// Returns the hashes, oldest first.
    pub fn as_slice(&self) -> &[u64] {
        &self.0
    }

    /// Returns whether there are no hashes.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

impl FromIterator<u64> for FailureHashes {
    fn from_iter<I: IntoIterator<Item = u64>>(hashes: I) -> Self {
        Self(hashes.into_iter().collect())
    }
}

impl From<FailureHashes> for String {
    fn from(hashes: FailureHashes) -> Self {
        let bytes: Vec<u8> = hashes.0.into_iter().flat_map(u64::to_be_bytes).collect();
        STANDARD.encode(bytes)
    }
}

impl TryFrom<String> for FailureHashes {
    type Error = String;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        match STANDARD.decode(text).as_deref().map(<[u8]>::as_chunks) {
            Ok((hashes, [])) if hashes.len() <= REDRIVE_JOBS_REMEMBERED => {
                Ok(hashes.iter().copied().map(u64::from_be_bytes).collect())
            }
            _ => Err(format!(
                "expected at most {REDRIVE_JOBS_REMEMBERED} hashes of 8 bytes each, in Base64"
            )),
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use serde_json::json;

    #[test]
    fn hashes_are_one_string_that_keeps_their_order_and_all_their_bits() {
        let hashes = FailureHashes::from_iter([u64::MAX, 1]);
        let text = serde_json::to_value(&hashes).unwrap();
        assert_eq!(text, json!("//////////8AAAAAAAAAAQ=="));
        assert_eq!(
            serde_json::from_value::<FailureHashes>(text).unwrap(),
            hashes
        );
    }

    #[test]
    fn a_partial_hash_and_too_many_hashes_are_refused() {
        let zeros = |bytes| FailureHashes::try_from(STANDARD.encode(vec![0; bytes]));
        assert!(zeros(8 * REDRIVE_JOBS_REMEMBERED).is_ok());
        assert!(zeros(8 * REDRIVE_JOBS_REMEMBERED + 8).is_err());
        assert!(zeros(9).is_err());
        assert!(FailureHashes::try_from("not Base64".to_owned()).is_err());
    }
}
