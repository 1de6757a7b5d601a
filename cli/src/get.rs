//! `pubsub get`: prints the newest record of a key.

use crate::connection::Connection;
use crate::exit::Failure;
use crate::formats::FormatArgs;
use crate::subscribe::format::{Format, formats_for, print_one};
use base64::Engine;
use base64::prelude::BASE64_STANDARD_NO_PAD;
use clap::Args;
use std::time::Duration;

const TIMEOUT: Duration = Duration::from_secs(10);

/// The examples at the end of the command's help.
pub(crate) const EXAMPLES: &str = "\
Examples:
  pubsub get prices tea                          the current value of the key
  pubsub get prices tea -o json                  the whole record
  pubsub get sessions /wAB --base64              a binary key

The topic must be compacted. If no record has the key, or the key was deleted, the exit code is 1.";

/// Arguments of `pubsub get`.
#[derive(Debug, Args)]
pub(crate) struct GetArgs {
    /// The topic
    topic: String,
    /// The key
    #[arg(allow_negative_numbers = true)]
    key: String,
    /// The key is given in base64, as binary keys are printed
    #[arg(long)]
    base64: bool,
    /// Output format [default: `labeled` on a terminal, otherwise `value`]
    #[arg(short = 'o', long, visible_alias = "output", value_enum)]
    format: Option<Format>,
    #[command(flatten)]
    formats: FormatArgs,
    #[command(flatten)]
    connection: Connection,
}

/// Looks up the newest record of a key, and prints it.
pub(crate) async fn run(args: GetArgs) -> Result<(), Failure> {
    let key = if args.base64 {
        let standard = args
            .key
            .trim_end_matches('=')
            .replace('-', "+")
            .replace('_', "/");
        BASE64_STANDARD_NO_PAD
            .decode(standard)
            .map_err(|_| Failure::usage("the key is not valid base64"))?
    } else {
        args.key.into_bytes()
    };
    let Some(record) = args
        .connection
        .client(TIMEOUT)
        .await?
        .with_formats(formats_for(args.format, args.formats))
        .get(&args.topic, key)
        .await?
    else {
        let topic = args.topic;
        return Err(Failure::local(format!(
            "topic {topic} has no record with this key, or the key was deleted"
        )));
    };
    print_one(args.format, record)
}
