//! Decides which events of a stream carry an id.

use crate::clock::trusted_ms;
use pubsub_core::group::stream::append_time;

/// The bytes of ids that a short `control` event carries on average.
const ID_BYTES_PER_CONTROL: usize = 50;
/// The maximum number of consecutive records without an id. The client appends each to its own.
const RECORDS_WITHOUT_ID_MAX: u32 = 50;

/// How much a stream's events say.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Format {
    #[default]
    Full,
    /// `control` events are short, and not all of them have an id.
    Compact,
    /// Most records also have no id, so the client must track its position.
    Minimal,
}

/// What a stream's client knows of its id.
#[derive(Default)]
pub(crate) struct Ids {
    pub(crate) format: Format,
    /// A client cannot append records to the id of a selector.
    has_selector: bool,
    /// Whether ids end in a time. Brokers before 0.6.0 cannot parse one in the id of a selector.
    pub(super) has_time: bool,
    /// The time that ids hold instead of the current one. See `Doubt`.
    pub(super) doubted_ms: Option<i64>,
    /// The last id that was sent, without its time, unless the format is [`Format::Full`].
    sent: String,
    records_without: u32,
    controls_without: usize,
}

impl Ids {
    pub(super) fn new(format: Format, has_selector: bool) -> Self {
        Self {
            format,
            has_selector,
            ..Self::default()
        }
    }

    /// Notes that an id is about to be sent, and adds the time to it.
    pub(crate) fn prepare(&mut self, id: &mut String) {
        if self.format != Format::Full {
            self.sent.clone_from(id);
            self.records_without = 0;
            self.controls_without = 0;
        }

        if self.has_time && !id.is_empty() {
            append_time(id, self.doubted_ms.unwrap_or_else(trusted_ms));
        }
    }

    /// Counts a record, and returns whether it needs an id.
    pub(crate) fn is_due_with_record(&mut self) -> bool {
        let may_append = !self.has_selector && !self.sent.is_empty() && self.doubted_ms.is_none();
        if self.format != Format::Minimal || !may_append {
            return true;
        }
        self.records_without += 1;
        self.records_without > RECORDS_WITHOUT_ID_MAX
    }

    /// Counts a short `control` event, and returns whether it is worth sending `id` with it.
    pub(crate) fn is_due_with_control(&mut self, id: &str) -> bool {
        self.controls_without += 1;
        id != self.sent && self.controls_without >= id.len() / ID_BYTES_PER_CONTROL
    }
}
