//! The output formats for records.

use crate::exit::Failure;
use crate::formats::FormatArgs;
use crate::output::escaped;
use crate::work::value::value as value_of;
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use clap::ValueEnum;
use jiff::tz::TimeZone;
use pubsub_core::grammar;
use pubsub_core::ids::BrokerId;
use pubsub_core::record::KafkaForm;
use pubsub_core::wire::client::ReadRecord;
use pubsub_core::wire::formats::{Formats, ValueFormat};
use serde::Serialize;
use std::borrow::Cow;
use std::io::{Error, IsTerminal, StdoutLock, Write};

/// How a record is printed. Except with `Raw`, each is on one line, whatever it holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Format {
    /// Only the value: text and binary data unchanged, and other values as JSON. A line break is an error unless you choose this
    /// format. Then such text is printed as a JSON string and binary data as base64, like control characters on a terminal
    Value,
    /// The whole record as one line of JSON
    Json,
    /// Columns: partition, offset, time, key, value
    Table,
    /// One line with labeled fields
    #[value(name = "labeled", alias = "seed")]
    Seed,
    /// The exact bytes of each value, with nothing between them
    Raw,
}

/// Returns the formats in which to request records that are printed as `format`.
pub(crate) fn formats_for(format: Option<Format>, options: FormatArgs) -> Formats {
    let exact = (format == Some(Format::Raw)).then_some(ValueFormat::Bytes);
    options.formats().or(Formats::new(exact, None))
}

/// What an exact copy needs besides the record as it was read.
#[derive(Clone, Debug, Default)]
pub(crate) struct Original {
    pub(super) kafka: Option<KafkaForm>,
    /// The value's text, if it is JSON with white space around it.
    pub(super) padded: Option<String>,
}

/// A record as `--format json` prints it. It includes everything that `pubsub publish --records`
/// needs to publish an exact copy.
#[derive(Serialize)]
struct Exact<'a> {
    #[serde(skip_serializing_if = "Option::is_none")]
    topic: Option<&'a str>,
    #[serde(flatten)]
    record: &'a ReadRecord,
    #[serde(skip_serializing_if = "Option::is_none")]
    kafka: Option<&'a KafkaForm>,
    /// The original JSON text of the value. Set only if the value had to be reformatted to fit on
    /// one line.
    #[serde(rename = "_value_text", skip_serializing_if = "Option::is_none")]
    value_text: Option<&'a str>,
}

/// Prints records in one format.
#[derive(Debug)]
pub(crate) struct Printer {
    format: Format,
    zone: TimeZone,
    headed: bool,
    /// Whether the output is a terminal, which would interpret control characters.
    terminal: bool,
    /// Whether a program reads one value per line, without having chosen how to escape line breaks.
    refuses_line_breaks: bool,
}

impl Printer {
    /// Creates a printer that uses the system's time zone. The default format depends on whether
    /// the output is a terminal.
    pub(crate) fn new(format: Option<Format>) -> Self {
        let terminal = std::io::stdout().is_terminal();
        let default_format = if terminal {
            Format::Seed
        } else {
            Format::Value
        };
        Self {
            format: format.unwrap_or(default_format),
            refuses_line_breaks: format.is_none() && !terminal,
            zone: TimeZone::system(),
            headed: false,
            terminal,
        }
    }

    /// Removes the first record whose value the output would change, and all after it. Returns the
    /// failure to report once the others are printed.
    pub(super) fn keep_printable<T>(
        &self,
        records: &mut Vec<T>,
        record_of: impl Fn(&T) -> &ReadRecord,
    ) -> Result<(), Failure> {
        let is_refused = |it: &T| self.refuses_line_breaks && has_line_break(record_of(it));
        let Some(index) = records.iter().position(is_refused) else {
            return Ok(());
        };
        let ReadRecord {
            partition, offset, ..
        } = *record_of(&records[index]);
        records.truncate(index);

        let text = format!("the value of record {partition}:{offset} has a line break");
        Err(Failure::local(text)
            .hint("use -o json for exact records, -o raw for the bytes, or -o value to escape it"))
    }

    /// Prints one record, followed by a newline.
    pub(crate) fn print(
        &mut self,
        out: &mut impl Write,
        record: &ReadRecord,
        original: Option<&Original>,
        replica: Option<BrokerId>,
    ) -> Result<(), Error> {
        self.write(out, None, record, original, replica)
    }

    /// Prints the name of a record's topic and the record, followed by a newline.
    pub(super) fn print_with_topic(
        &mut self,
        out: &mut impl Write,
        topic: &str,
        record: &ReadRecord,
    ) -> Result<(), Error> {
        self.write(out, Some(topic), record, None, None)
    }

    fn write(
        &mut self,
        out: &mut impl Write,
        topic: Option<&str>,
        record: &ReadRecord,
        original: Option<&Original>,
        replica: Option<BrokerId>,
    ) -> Result<(), Error> {
        let value = one_line(record.value.get());
        match self.format {
            Format::Value => {
                if let Some(topic) = topic {
                    write!(out, "{topic}\t")?;
                }
                out.write_all(&self.value_bytes(record))?;
                out.write_all(b"\n")
            }
            Format::Raw => out.write_all(&value_of(record)),
            Format::Json => {
                // Add the original text only if the printed value differs from it. A string that a
                // Kafka client published as plain text has no original JSON.
                let kafka = original.and_then(|it| it.kafka.as_ref());
                let is_changed = value != record.value.get() && !kafka.is_some_and(|it| it.text);
                let padded = original.and_then(|it| it.padded.as_deref());
                let exact = Exact {
                    topic,
                    record,
                    kafka,
                    value_text: padded.or(is_changed.then(|| record.value.get())),
                };
                writeln!(out, "{}", one_line(&serde_json::to_string(&exact)?))
            }
            Format::Table => {
                if !self.headed {
                    self.headed = true;
                    if topic.is_some() {
                        write!(out, "{:<24} ", "TOPIC")?;
                    }
                    writeln!(
                        out,
                        "{:>4} {:>10}  {:<19}  {:<16}  VALUE",
                        "PART", "OFFSET", "TIME", "KEY"
                    )?;
                }
                if let Some(topic) = topic {
                    write!(out, "{topic:<24} ")?;
                }
                let key = record.key.as_deref().map_or("-".into(), escaped);
                let time = self.time(record.ts_ms);
                writeln!(
                    out,
                    "{:>4} {:>10}  {time}  {key:<16}  {value}",
                    record.partition, record.offset
                )
            }
            Format::Seed => {
                let key = record
                    .key
                    .as_ref()
                    .map_or("None".to_owned(), |key| format!("'{}'", escaped(key)));
                let time = self.time(record.ts_ms);
                let headers = one_line(record.headers.get());
                let topic = topic.map_or_else(String::new, |topic| format!(" topic={topic}"));
                write!(
                    out,
                    "[{time}]{topic} offset={} key={key} headers={headers} value={value}",
                    record.offset
                )?;
                match replica {
                    Some(id) => writeln!(out, " [replica={id}]"),
                    None => writeln!(out),
                }
            }
        }
    }

    /// Returns the value as it was published: the text of a string, the raw bytes of a binary
    /// value, or otherwise the JSON text. A value that cannot be printed safely on one line is
    /// returned as JSON or base64.
    fn value_bytes(&self, record: &ReadRecord) -> Vec<u8> {
        let json = record.value.get();
        let text = json
            .starts_with('"')
            .then(|| serde_json::from_str::<String>(json).ok())
            .flatten();
        let Some(text) = text else {
            return one_line(json).into_owned().into_bytes();
        };
        if record.value_encoding.is_some() {
            let bytes = BASE64_STANDARD.decode(&text).ok();
            let is_safe = |bytes: &Vec<u8>| {
                let disturbs =
                    self.terminal && String::from_utf8_lossy(bytes).contains(char::is_control);
                !disturbs && !bytes.contains(&b'\n')
            };
            return bytes.filter(is_safe).unwrap_or_else(|| text.into_bytes());
        }
        let control = |c: char| c == '\n' || (self.terminal && c != '\t' && c.is_control());
        if text.contains(control) {
            one_line(json).into_owned().into_bytes()
        } else {
            text.into_bytes()
        }
    }

    fn time(&self, ms: i64) -> String {
        grammar::shown(ms, &self.zone)
    }
}

/// Returns whether a text or binary value has a line break. In other JSON, that is only layout.
fn has_line_break(record: &ReadRecord) -> bool {
    let breaks = |value: Vec<u8>| value.contains(&b'\n') || value.ends_with(b"\r");
    record.value.get().starts_with('"') && breaks(value_of(record))
}

/// Returns JSON on one line. Line breaks outside strings are only formatting, so they can be
/// removed.
pub(crate) fn one_line(json: &str) -> Cow<'_, str> {
    if !json.contains(char::is_control) {
        return Cow::Borrowed(json);
    }
    let laid_out = json
        .split(['\n', '\r'])
        .map(str::trim_start)
        .collect::<String>()
        .replace('\t', " ");
    Cow::Owned(escaped(&laid_out).into_owned())
}

/// Prints records to standard output. It is no error if the reader closes the pipe.
pub(crate) fn print_all(
    format: Option<Format>,
    mut records: Vec<ReadRecord>,
) -> Result<(), Failure> {
    let mut printer = Printer::new(format);
    let printable = printer.keep_printable(&mut records, |record| record);
    to_stdout(|out| {
        let mut records = records.iter();
        records.try_for_each(|record| printer.print(out, record, None, None))
    })?;
    printable
}

/// Like [`print_all`], for a command with one result, which may therefore take several lines.
pub(crate) fn print_one(format: Option<Format>, record: ReadRecord) -> Result<(), Failure> {
    if !(Printer::new(format).refuses_line_breaks && has_line_break(&record)) {
        return print_all(format, vec![record]);
    }
    to_stdout(|out| out.write_all(&[value_of(&record), vec![b'\n']].concat()))
}

fn to_stdout(print: impl FnOnce(&mut StdoutLock<'_>) -> Result<(), Error>) -> Result<(), Failure> {
    let mut out = std::io::stdout().lock();
    match print(&mut out).and_then(|()| out.flush()) {
        Err(error) if error.kind() != std::io::ErrorKind::BrokenPipe => {
            Err(Failure::local(format!("can't print: {error}")))
        }
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    fn printed(format: Format, json: &str) -> String {
        printed_to(false, format, json)
    }

    fn printed_to(terminal: bool, format: Format, json: &str) -> String {
        let record: ReadRecord = serde_json::from_str(json).unwrap();
        let mut printer = Printer {
            format,
            zone: TimeZone::UTC,
            headed: true,
            refuses_line_breaks: false,
            terminal,
        };
        let mut out = Vec::new();
        printer
            .print(&mut out, &record, None, Some(BrokerId(2)))
            .unwrap();
        String::from_utf8(out).unwrap()
    }

    const RECORD: &str = r#"{"partition":0,"offset":7,"ts_ms":1700000000000,"key":"k","value":"say \"hi\"","headers":{"a":"b"}}"#;
    const NUMBER: &str =
        r#"{"partition":0,"offset":7,"ts_ms":0,"key":null,"value":9007199254740993,"headers":{}}"#;

    #[test]
    fn a_value_is_printed_as_it_was_published() {
        assert_eq!(printed(Format::Value, RECORD), "say \"hi\"\n");
        assert_eq!(printed(Format::Value, NUMBER), "9007199254740993\n");
        let bytes = r#"{"partition":0,"offset":0,"ts_ms":0,"key":null,"value":"aGk=","value_encoding":"base64","headers":{}}"#;
        assert_eq!(printed(Format::Value, bytes), "hi\n");
    }

    #[test]
    fn the_seed_form_is_the_line_that_users_know() {
        assert_eq!(
            printed(Format::Seed, RECORD),
            "[2023-11-14 22:13:20Z] offset=7 key='k' headers={\"a\":\"b\"} value=\"say \\\"hi\\\"\" [replica=2]\n"
        );
        assert!(
            printed(Format::Seed, NUMBER).contains("key=None headers={} value=9007199254740993")
        );
    }

    #[test]
    fn json_is_the_whole_record_on_one_line() {
        assert_eq!(printed(Format::Json, RECORD), format!("{RECORD}\n"));
    }

    #[test]
    fn every_record_is_one_line_whatever_it_holds() {
        let laid_out = "{\n  \"a\": [1,\r\n\t2]\n}";
        for (value, shown) in [(r#""a\nb""#, r#""a\nb""#), (laid_out, r#"{"a": [1,2]}"#)] {
            let record = format!(
                r#"{{"partition":0,"offset":7,"ts_ms":0,"key":"k\n\u001b\t1","value":{value},"headers":{{"h":{value}}}}}"#
            );
            for format in [Format::Value, Format::Json, Format::Table, Format::Seed] {
                let line = printed(format, &record);
                assert!(
                    line.ends_with('\n') && !line.trim_end().contains(char::is_control),
                    "{line:?}"
                );
                assert!(line.contains(shown), "{line:?}");
            }
            assert!(printed(Format::Seed, &record).contains(r"key='k\n\u001b\t1'"));
        }
    }

    #[test]
    fn what_controls_a_terminal_reaches_only_pipes_and_files() {
        let coloured = r#"{"partition":0,"offset":0,"ts_ms":0,"key":null,"value":"\u001b[31m\tred\u009b","headers":{}}"#;
        assert_eq!(printed(Format::Value, coloured), "\u{1b}[31m\tred\u{9b}\n");
        let shown = printed_to(true, Format::Value, coloured);
        assert_eq!(shown, "\"\\u001b[31m\\tred\\u009b\"\n");
    }

    #[test]
    fn bytes_that_would_break_the_line_are_base64() {
        let bytes = |value: &str| {
            format!(
                r#"{{"partition":0,"offset":0,"ts_ms":0,"key":null,"value":"{value}","value_encoding":"base64","headers":{{}}}}"#
            )
        };
        assert_eq!(printed(Format::Value, &bytes("YQpi")), "YQpi\n");
        assert_eq!(printed_to(true, Format::Value, &bytes("G1sx")), "G1sx\n");
        assert_eq!(
            printed_to(true, Format::Value, &bytes("wpsx")),
            "wpsx\n",
            "U+009B is a control character too"
        );
    }
}
