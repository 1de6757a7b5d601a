//! `pubsub inspect`: list, verify, dump and query the records in a broker's data directory.

use crate::exit::Failure;
use crate::output::{self, Output, OutputArgs, escaped};
use crate::signals::say;
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use pubsub_broker::store::{Cell, Inspector, StorageKey, Verified};
use serde_json::{Value, json};
use std::ops::ControlFlow;
use std::path::PathBuf;

pub(crate) const EXAMPLES: &str = r#"Examples:
  pubsub inspect --data pubsub-data/broker-1                         list the replicas
  pubsub inspect --data pubsub-data/broker-1 --verify                check all files
  pubsub inspect --data pubsub-data/broker-1 --dump --topic orders   print records, one line of JSON each
  pubsub inspect --data pubsub-data/broker-1 --sql "$query"          run an SQL query on all files

A query is, for example: SELECT topic, count(*) FROM v_records GROUP BY topic

The broker may be running or stopped. Encrypted records need the keys in PUBSUB_STORAGE_KEY and
PUBSUB_STORAGE_KEYS_OLD; without them, each encrypted batch is one record of kind `sealed`."#;

const SELECTED: &str =
    r#"WHERE (?1 IS NULL OR topic = ?1) AND (?2 IS NULL OR "partition" = CAST(?2 AS INTEGER))"#;

/// The arguments.
#[derive(Debug, clap::Args)]
#[command(group = clap::ArgGroup::new("action").args(["verify", "dump", "sql"]))]
pub(crate) struct InspectArgs {
    /// The broker's data directory
    #[arg(long, value_name = "DIR", env = "PUBSUB_DATA_DIR")]
    data: PathBuf,
    /// Verify the checksums of all batches, the catalog and the metadata. Exit code 1 means that something is corrupt or could not be checked
    #[arg(long)]
    verify: bool,
    /// Print each record as one line of JSON
    #[arg(long)]
    dump: bool,
    /// Run a query on the views v_topics, v_partitions, v_batches, v_records and v_keys, across all files. Prints one line per
    /// row: tab-separated, or with `-o json` an object
    #[arg(long, value_name = "QUERY", conflicts_with_all = ["topic", "partition"])]
    sql: Option<String>,
    /// Only this topic
    #[arg(long)]
    topic: Option<String>,
    /// Only this partition
    #[arg(long, requires = "topic")]
    partition: Option<u32>,
    #[command(flatten)]
    output: OutputArgs,
}

impl InspectArgs {
    fn selects(&self, topic: &str, partition: u32) -> bool {
        self.topic.as_deref().is_none_or(|wanted| wanted == topic)
            && self.partition.is_none_or(|wanted| wanted == partition)
    }
}

/// Runs the command.
///
/// # Errors
/// Fails if the directory cannot be read, the query is invalid, or a batch is corrupt.
pub(crate) fn run(args: &InspectArgs) -> Result<(), Failure> {
    let inspector = Inspector::open(&args.data, &keys()?).map_err(failure)?;
    if let Some(statement) = &args.sql {
        return stream(&inspector, statement, &[], args.output.output);
    }
    let selection = [
        args.topic.clone(),
        args.partition.map(|partition| partition.to_string()),
    ];
    let mut replicas = Vec::new();
    let mut table = None;
    let listing = inspector.query(
        &format!("SELECT * FROM v_partitions {SELECTED}"),
        &selection,
        |names, cells| {
            let headings = || names.iter().map(String::as_str).collect::<Vec<_>>();
            table
                .get_or_insert_with(|| output::table(&headings()))
                .add_row(cells.iter().map(text));
            replicas.push(
                names
                    .iter()
                    .cloned()
                    .zip(cells.iter().map(value))
                    .collect::<Value>(),
            );
            ControlFlow::Continue(())
        },
    );
    listing.map_err(failure)?;
    if let (Some(topic), true) = (&args.topic, replicas.is_empty()) {
        let partition = args
            .partition
            .map(|partition| format!("partition {partition} of "))
            .unwrap_or_default();
        return Err(Failure::local(format!(
            "{} has no replica of {partition}topic {topic}",
            args.data.display()
        )));
    }
    if args.verify {
        verify(&inspector, args)
    } else if args.dump {
        dump(&inspector, args, &selection)
    } else {
        args.output.print(&replicas, |_| {
            table.map_or("no replicas".to_owned(), |table| table.to_string())
        });
        Ok(())
    }
}

pub(crate) fn failure(error: impl Into<anyhow::Error>) -> Failure {
    // Drop the causes that start with "Error code", because they only repeat the SQLite error that
    // precedes them.
    let mut causes: Vec<String> = error.into().chain().map(ToString::to_string).collect();
    causes.retain(|cause| !cause.starts_with("Error code "));
    Failure::local(causes.join(": "))
}

/// Reads the storage keys from environment variables. The keys cannot be passed as command-line
/// options, because other users of the machine can see command lines.
fn keys() -> Result<Vec<StorageKey>, Failure> {
    let mut keys = Vec::new();
    for variable in ["PUBSUB_STORAGE_KEY", "PUBSUB_STORAGE_KEYS_OLD"] {
        for text in std::env::var(variable)
            .unwrap_or_default()
            .split(',')
            .filter(|text| !text.trim().is_empty())
        {
            keys.push(
                StorageKey::try_from(text)
                    .map_err(|error| Failure::usage(format!("{variable}: {error}")))?,
            );
        }
    }
    Ok(keys)
}

/// Prints all intact records and skips corrupt batches, because a dump may be the only way left to
/// rescue the records of a corrupt volume. Fails at the end if any batch was skipped.
fn dump(
    inspector: &Inspector,
    args: &InspectArgs,
    selection: &[Option<String>],
) -> Result<(), Failure> {
    inspector.skip_corrupt();
    stream(
        inspector,
        &format!("SELECT * FROM v_records {SELECTED}"),
        selection,
        Output::Json,
    )?;
    if !inspector.has_skipped() {
        return Ok(());
    }

    let replicas = inspector
        .verify(|topic, partition| args.selects(topic, partition))
        .map_err(failure)?;
    problem_lines(&replicas).for_each(|line| say(&line));
    Err(Failure::local("the corrupt batches above were left out"))
}

fn problem_lines(replicas: &[Verified]) -> impl Iterator<Item = String> {
    replicas.iter().flat_map(
        |Verified {
             topic,
             partition,
             problems,
             ..
         }| {
            problems
                .iter()
                .map(move |problem| format!("{topic}/{partition}, {problem}"))
        },
    )
}

/// Prints each row as it is found, because a volume may hold more than fits in memory.
fn stream(
    inspector: &Inspector,
    statement: &str,
    parameters: &[Option<String>],
    form: Output,
) -> Result<(), Failure> {
    let mut lines = String::new();
    let result = inspector.query(statement, parameters, |names, cells| {
        lines += &match form {
            Output::Table => cells.iter().map(text).collect::<Vec<_>>().join("\t"),
            Output::Json => object(names, cells),
        };
        lines.push('\n');
        if lines.len() < 64 << 10 {
            return ControlFlow::Continue(());
        }
        output::rows(&std::mem::take(&mut lines))
    });
    let _ = output::rows(&lines);
    result.map_err(failure)
}

/// Returns a row as a JSON object with its columns in their order.
fn object(names: &[String], cells: &[Cell<'_>]) -> String {
    let members = names
        .iter()
        .zip(cells)
        .map(|(name, cell)| format!("{}:{}", json!(name), value(cell)));
    output::escaped_lines(&format!("{{{}}}", members.collect::<Vec<_>>().join(",")))
}

/// Converts a cell to JSON. Binary data, and text that is not UTF-8, become `{"base64": …}`.
fn value(cell: &Cell<'_>) -> Value {
    let encoded = |bytes| json!({"base64": BASE64_STANDARD.encode(bytes)});
    match *cell {
        Cell::Integer(number) => number.into(),
        Cell::Real(number) => number.into(),
        Cell::Text(bytes) => str::from_utf8(bytes).map_or_else(|_| encoded(bytes), Value::from),
        Cell::Blob(bytes) => encoded(bytes),
        _ => Value::Null,
    }
}

fn text(cell: &Cell<'_>) -> String {
    match value(cell) {
        Value::Null => String::new(),
        Value::String(text) => escaped(&text).into_owned(),
        other => other.to_string(),
    }
}

fn verify(inspector: &Inspector, args: &InspectArgs) -> Result<(), Failure> {
    let files = inspector.verify_files();
    let replicas = inspector
        .verify(|topic, partition| args.selects(topic, partition))
        .map_err(failure)?;
    let sum = |count: fn(&Verified) -> u64| replicas.iter().map(count).sum::<u64>();
    let intact = sum(|replica| replica.batches);
    let encrypted = sum(|replica| replica.encrypted);
    let problems = sum(|replica| replica.problems.len() as u64) + files.len() as u64;
    args.output.print(&replicas, |replicas| {
        let lines = problem_lines(replicas).map(|line| line + "\n");
        format!(
            "{}replicas: {}, intact batches: {intact}, problems: {problems}",
            lines.collect::<String>(),
            replicas.len()
        )
    });
    if !files.is_empty() {
        Err(Failure::local(files.join("; "))
            .hint("restart the broker, which then repairs what it has another copy of"))
    } else if problems > 0 {
        Err(Failure::local("some batches are corrupt").hint(
            "a running broker repairs them from other replicas when they are read: run `pubsub check TOPIC`, after a \
             restart if a file was deleted",
        ))
    } else if encrypted > 0 {
        Err(Failure::local(format!(
            "encrypted batches that were not checked: {encrypted}"
        ))
        .hint("set PUBSUB_STORAGE_KEY, and PUBSUB_STORAGE_KEYS_OLD if the key was rotated"))
    } else {
        Ok(())
    }
}
