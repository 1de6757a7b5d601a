//! The error messages of a queue's open jobs. Jobs that failed with the same message share it.

use crate::limits::WORK_OPEN_MAX;
use std::collections::BTreeSet;
use std::sync::Arc;

/// A shared message. Unlike an `Arc<str>`, it takes only eight bytes of each job.
pub(super) type Message = Arc<String>;

/// Replaces a new message once a queue has [`WORK_OPEN_MAX`] different ones.
const NOT_KEPT: &str = "the error was not kept, because the partition has too many different ones";
/// The approximate size of a message without its text.
const OVERHEAD_BYTES: usize = 80;

#[derive(Debug, Default)]
pub(super) struct Errors {
    messages: BTreeSet<Message>,
    bytes: usize,
}

impl Errors {
    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Returns `text` if it can replace `old` within the limit, and otherwise a notice.
    pub(super) fn admit<'a>(&self, old: Option<&Message>, text: &'a str) -> &'a str {
        let fits = self.messages.len() < WORK_OPEN_MAX
            || old.is_some_and(has_one_job)
            || self.messages.contains(&String::from(text));
        if fits { text } else { NOT_KEPT }
    }

    pub(super) fn share(&mut self, text: &str) -> Message {
        let text = text.to_owned();
        if let Some(known) = self.messages.get(&text) {
            return Arc::clone(known);
        }

        self.bytes += OVERHEAD_BYTES + text.len();
        let message = Arc::new(text);
        self.messages.insert(Arc::clone(&message));
        message
    }

    /// Takes back the message that a job no longer needs.
    pub(super) fn release(&mut self, message: Option<Message>) {
        if let Some(message) = message.filter(has_one_job) {
            self.messages.remove(&message);
            self.bytes -= OVERHEAD_BYTES + message.len();
        }
    }
}

/// The other reference is that of [`Errors`].
fn has_one_job(message: &Message) -> bool {
    Arc::strong_count(message) == 2
}
