//! The options of commands that read records, which override a topic's formats.

use pubsub_core::wire::formats::{Formats, KeyFormat, ValueFormat};

#[derive(Clone, Copy, Debug, clap::Args)]
pub(crate) struct FormatArgs {
    /// How to interpret values [default: the topic's format]
    #[arg(long, value_name = "auto|json|text|bytes")]
    value_format: Option<ValueFormat>,
    /// How to interpret keys [default: the topic's format]
    #[arg(long, value_name = "auto|bytes")]
    key_format: Option<KeyFormat>,
}

impl FormatArgs {
    pub(crate) fn formats(self) -> Formats {
        Formats::new(self.value_format, self.key_format)
    }
}
