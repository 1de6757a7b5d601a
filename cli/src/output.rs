//! Writing to standard output: tables for people, JSON for programs.

use clap::ValueEnum;
use comfy_table::presets::NOTHING;
use comfy_table::{ContentArrangement, Table};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::fs::{FileType, fstat, fstatvfs};
use rustix::io::{Errno, retry_on_intr};
use serde::Serialize;
use std::borrow::Cow;
use std::fmt::Display;
use std::io::Write;
use std::ops::ControlFlow;
use std::sync::OnceLock;

/// The error message used when the program that reads standard output has closed the pipe.
pub(crate) const CLOSED: &str = "standard output was closed";
/// A file system with fewer free blocks than this counts as full, because file systems reject
/// writes shortly before their last block is used.
const FREE_BLOCKS_MIN: u64 = 16;

/// The message of the first error that occurred while writing to standard output.
static FAILURE: OnceLock<String> = OnceLock::new();

/// How a command prints its result.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub(crate) enum Output {
    /// A human-readable table
    #[default]
    Table,
    /// One JSON document
    Json,
}

/// The option of every command that has a result.
#[derive(Clone, Copy, Debug, Default, clap::Args)]
pub(crate) struct OutputArgs {
    /// Output format
    #[arg(short = 'o', long, value_enum, default_value_t)]
    pub(crate) output: Output,
}

impl OutputArgs {
    /// Prints a result in the requested format.
    pub(crate) fn print<T: Serialize>(self, result: &T, table: impl FnOnce(&T) -> String) {
        match self.output {
            Output::Table => line(&table(result)),
            Output::Json => {
                line(
                    &serde_json::to_string_pretty(result)
                        .expect("answers came from JSON and go back to it"),
                );
            }
        }
    }
}

/// Creates a table with the given headings.
pub(crate) fn table(headings: &[&str]) -> Table {
    let mut table = Table::new();
    table
        .load_style(NOTHING)
        .set_content_arrangement(ContentArrangement::Disabled);
    table.set_header(headings.iter().map(|heading| heading.to_uppercase()));
    table
}

/// Prints lines to standard output. A write error does not abort the command, so that the exit code
/// can still report whether the command's actual work succeeded. The error is saved, and
/// [`failure`] returns it.
pub(crate) fn line(text: &str) {
    let _ = rows(&format!("{}\n", escaped_lines(text.trim_end())));
}

/// Prints whole lines that are already escaped. Returns `Break` if nothing more can be printed.
pub(crate) fn rows(text: &str) -> ControlFlow<()> {
    let mut out = std::io::stdout().lock();
    let Err(error) = out.write_all(text.as_bytes()).and_then(|()| out.flush()) else {
        return ControlFlow::Continue(());
    };
    // As in other tools, it is not an error if the reader closes the pipe early.
    if error.kind() != std::io::ErrorKind::BrokenPipe {
        FAILURE.get_or_init(|| format!("can't print: {error}"));
    }
    ControlFlow::Break(())
}

/// Escapes every control character except line feeds, so that no text from a broker or a file can
/// send commands to a terminal. Formatted JSON stays valid and keeps its meaning.
pub(crate) fn escaped_lines(text: &str) -> String {
    text.split('\n').map(escaped).collect::<Vec<_>>().join("\n")
}

/// Returns the text with every control character escaped as in JSON.
pub(crate) fn escaped(text: &str) -> Cow<'_, str> {
    if !text.contains(char::is_control) {
        return Cow::Borrowed(text);
    }
    let mut shown = String::with_capacity(text.len() + 8);
    for c in text.chars() {
        match c {
            '\n' => shown.push_str("\\n"),
            '\r' => shown.push_str("\\r"),
            '\t' => shown.push_str("\\t"),
            _ if c.is_control() => shown.push_str(&format!("\\u{:04x}", u32::from(c))),
            _ => shown.push(c),
        }
    }
    Cow::Owned(shown)
}

/// Returns the error if [`line()`] has failed to print.
pub(crate) fn failure() -> Option<&'static str> {
    FAILURE.get().map(String::as_str)
}

/// Returns whether the reader of standard output has closed it.
pub(crate) fn is_closed() -> bool {
    closed_within(Some(&Timespec::default()))
}

/// Returns why writing to standard output would fail now, if that can be detected without writing
/// anything.
pub(crate) fn fault() -> Option<String> {
    if is_closed() {
        return Some(CLOSED.to_owned());
    }
    let out = std::io::stdout();
    let error = match FileType::from_raw_mode(fstat(&out).ok()?.st_mode) {
        FileType::RegularFile => {
            let is_full = fstatvfs(&out)
                .is_ok_and(|disk| disk.f_blocks > 0 && disk.f_bavail < FREE_BLOCKS_MIN);
            is_full.then_some(Errno::NOSPC)
        }
        FileType::CharacterDevice => rustix::io::write(&out, &[]).err(),
        _ => None,
    };
    error.map(|error| format!("can't write to standard output: {error}"))
}

fn closed_within(timeout: Option<&Timespec>) -> bool {
    let out = std::io::stdout();
    // Request no events, because `poll` always reports errors and hang-ups.
    let mut watched = [PollFd::new(&out, PollFlags::empty())];
    let polled = retry_on_intr(|| poll(&mut watched, timeout));
    polled.is_ok()
        && watched[0]
            .revents()
            .intersects(PollFlags::ERR | PollFlags::HUP)
}

/// Waits until the program that reads standard output closes the pipe. A failed write would also
/// detect a closed pipe, but the command may have nothing to write for a long time. This function
/// never returns if the output is a file, or a terminal that stays open.
///
/// # Cancel safety
/// If the future is dropped, a thread keeps waiting until the process exits. So call this function
/// only once.
pub(crate) async fn unread() {
    if !tokio::task::spawn_blocking(|| closed_within(None))
        .await
        .unwrap_or(false)
    {
        std::future::pending().await
    }
}

/// Joins values with commas. Returns a dash if there are none.
pub(crate) fn list<T: Display>(values: impl IntoIterator<Item = T>) -> String {
    let texts: Vec<String> = values.into_iter().map(|value| value.to_string()).collect();
    if texts.is_empty() {
        "-".to_owned()
    } else {
        texts.join(",")
    }
}

/// Returns the value's text, or a dash.
pub(crate) fn or_dash<T: Display>(value: Option<T>) -> String {
    value.map_or_else(|| "-".to_owned(), |value| value.to_string())
}

/// Like [`escaped`], but ends with an ellipsis after `chars_max` characters.
pub(crate) fn shortened(text: &str, chars_max: usize) -> String {
    match text.char_indices().nth(chars_max) {
        Some((end, _)) => format!("{}…", escaped(&text[..end])),
        None => escaped(text).into_owned(),
    }
}
