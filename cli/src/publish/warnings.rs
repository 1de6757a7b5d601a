//! Warnings about input lines that are probably not published as the user meant.

use crate::signals::say;
use pubsub_core::record::is_json;
use std::sync::Once;

/// Prints each warning once.
#[derive(Debug)]
pub(super) struct Warnings {
    json: Once,
    empty: Once,
}

impl Warnings {
    pub(super) fn new() -> Self {
        Self {
            json: Once::new(),
            empty: Once::new(),
        }
    }

    /// Warns of a line that is about to become a record.
    pub(super) fn note(&self, is_text: bool, line: &[u8]) {
        let is_document = |text: &[u8]| matches!(text, [b'{' | b'[', ..]) && is_json(text);
        if is_text && !self.json.is_completed() && is_document(line.trim_ascii()) {
            self.json.call_once(|| {
                say(
                    "[WARN] the input looks like JSON, but is published as text: add --json to \
                     publish it as JSON, or --text if you meant text",
                );
            });
        }

        if line.is_empty() {
            self.empty.call_once(|| {
                say(
                    "[WARN] an empty line is published as a record with an empty value: to skip \
                     empty lines, pipe the input through `grep .`",
                );
            });
        }
    }
}
