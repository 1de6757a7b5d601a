//! The retention groups, key index, formats, validation, SQS queue, partitioner, deduplication window and Kafka settings, for
//! `pubsub topic create` and `alter`.

use super::Limit;
use crate::output::{escaped, shortened};
use clap::Args;
use pubsub_client::text::read_file;
use pubsub_core::amount;
use pubsub_core::control::image::TopicConfig;
use pubsub_core::ids::{GroupId, InvalidName};
use pubsub_core::wire::admin::{Partitioner, TopicPatch};
use pubsub_core::wire::formats::{KeyFormat, Schema, Validation, ValueFormat};
use pubsub_core::wire::sqs::SqsQueue;

/// `-o json` has the whole schema.
const SCHEMA_CHARS_SHOWN: usize = 80;

#[derive(Debug, Args)]
pub(super) struct OptionArgs {
    /// Keep a record beyond the retention time until this group has finished it. Repeat the option to wait for more groups; together
    /// they replace the current list
    #[arg(long, value_name = "GROUP", value_parser = group_name)]
    retention_group: Vec<GroupId>,
    /// Remove the retention groups, so that the retention time also deletes unfinished records
    #[arg(long, conflicts_with = "retention_group")]
    no_retention_groups: bool,
    /// With false, delete a record as soon as the retention groups have finished it, whatever its age. Defaults to true when a topic
    /// gets its first retention groups
    #[arg(long, value_name = "true|false", hide_possible_values = true)]
    keep_finished: Option<bool>,
    /// Without a retention time, delete the dead letters that are no longer needed at the retention time of the topic in which they
    /// failed. On in the dead-letter topics that brokers create
    #[arg(long, value_name = "true|false", hide_possible_values = true)]
    follow_source_retention: Option<bool>,
    /// Index the records of each key, so that reads by key need not scan the topic
    #[arg(long)]
    index_keys: bool,
    /// Delete the index of each key's records
    #[arg(long, conflicts_with = "index_keys")]
    no_index_keys: bool,
    /// How values are returned over HTTP, and what validation requires of them. New topics default to auto
    #[arg(long, value_name = "auto|json|text|bytes")]
    value_format: Option<ValueFormat>,
    /// How keys are returned over HTTP. New topics default to auto
    #[arg(long, value_name = "auto|bytes")]
    key_format: Option<KeyFormat>,
    /// What happens to a value that does not match the format or the schema. Defaults to enforce with a schema, and otherwise to off
    #[arg(long, value_name = "off|report|enforce")]
    validation: Option<Validation>,
    /// A file with the JSON Schema of the values. A first schema implies --value-format json and --validation enforce
    #[arg(long, value_name = "FILE", value_parser = schema)]
    schema: Option<Schema>,
    /// Remove the schema
    #[arg(long, conflicts_with = "schema")]
    no_schema: bool,
    /// Serve the topic as an SQS queue, optionally with attributes such as --sqs='{"delay_seconds": 5}'. Requires the value format
    /// text or json
    #[arg(long, value_name = "JSON", num_args = 0..=1, require_equals = true, default_missing_value = "{}", value_parser = sqs)]
    sqs: Option<Box<SqsQueue>>,
    /// Stop serving the topic as an SQS queue
    #[arg(long, conflicts_with = "sqs")]
    no_sqs: bool,
    /// How a record's key selects its partition; murmur2 agrees with Kafka's Java client. New topics default to murmur2
    #[arg(long, value_name = "crc32c|murmur2", value_parser = partitioner)]
    partitioner: Option<Partitioner>,
    /// How long idempotency keys are remembered, such as 30s or 1h; at most 7d. `default` restores the default of 2m
    #[arg(long, value_name = "TIME", value_parser = window)]
    dedup_window: Option<Limit>,
    /// Set a Kafka topic setting, such as delete.retention.ms=3600000; a NAME alone restores its default. Repeat the option for
    /// more settings
    #[arg(long, value_name = "NAME=VALUE")]
    kafka_setting: Vec<String>,
}

impl OptionArgs {
    /// Returns a patch that sets only these options.
    pub(super) fn patch(&self) -> TopicPatch {
        let mut options = TopicPatch::default().with_partitioner(self.partitioner);
        options.dedup_window_ms = self.dedup_window.map(|window| window.0);
        options.index_keys = (self.index_keys || self.no_index_keys).then_some(self.index_keys);
        options.keep_finished = self.keep_finished;
        options.follow_source_retention = self.follow_source_retention;
        options.value_format = self.value_format;
        options.key_format = self.key_format;
        options.validation = self.validation;
        options.schema = (self.no_schema || self.schema.is_some()).then(|| self.schema.clone());
        options.sqs = (self.no_sqs || self.sqs.is_some()).then(|| self.sqs.clone());
        if self.no_retention_groups || !self.retention_group.is_empty() {
            options.retention_groups = Some(self.retention_group.iter().cloned().collect());
        }

        let kafka_settings = self
            .kafka_setting
            .iter()
            .map(|text| match text.split_once('=') {
                Some((name, value)) => (name.to_owned(), Some(value.to_owned())),
                None => (text.clone(), None),
            });
        options.kafka_settings.extend(kafka_settings);
        options
    }
}

fn group_name(text: &str) -> Result<GroupId, InvalidName> {
    GroupId::try_from(text)
}

fn schema(file: &str) -> Result<Schema, String> {
    let text = read_file(file.as_ref()).map_err(|error| format!("can't read the file: {error}"))?;
    serde_json::from_str(&text).map_err(|error| format!("the file is not JSON: {error}"))
}

fn sqs(text: &str) -> Result<Box<SqsQueue>, serde_json::Error> {
    serde_json::from_str(text)
}

fn partitioner(text: &str) -> Result<Partitioner, String> {
    serde_json::from_value(text.into()).map_err(|_| "use crc32c or murmur2".to_owned())
}

fn window(text: &str) -> Result<Limit, String> {
    match amount::milliseconds(text) {
        None if text != "default" => {
            Err("use a time with a unit, such as 30s or 1h, or `default`".to_owned())
        }
        window => Ok(Limit(window)),
    }
}

/// Returns lines for a topic's value format and partitioner, and for each other option that it sets.
pub(super) fn describe(config: &TopicConfig) -> String {
    let partitioner = format!("partitioner      {}\n", config.partitioner.name());
    let window = config
        .dedup_window_ms
        .map(|ms| format!("dedup window     {}\n", pubsub_core::amount::duration(ms)));
    let settings = config
        .kafka_entries()
        .map(|(name, value)| format!("Kafka setting    {name}={value}\n"));
    let groups = config
        .retention_groups()
        .into_iter()
        .map(|group| format!("retention group  {}\n", escaped(group.as_str())));
    let index = config
        .index_keys()
        .then(|| "keys indexed     yes\n".to_owned());
    let (value, key, validation) = (
        config.value_format(),
        config.key_format(),
        config.validation(),
    );
    let values = [
        Some(format!("value format     {value}\n")),
        (!key.is_default()).then(|| format!("key format       {key}\n")),
        (!validation.is_default()).then(|| format!("validation       {validation}\n")),
        config.schema().map(|it| {
            format!(
                "schema           {}\n",
                shortened(it.as_str(), SCHEMA_CHARS_SHOWN)
            )
        }),
        config
            .sqs()
            .map(|it| format!("SQS queue        {}\n", escaped(&it.to_json()))),
    ];
    groups
        .chain(index)
        .chain(values.into_iter().flatten())
        .chain([partitioner])
        .chain(window)
        .chain(settings)
        .collect()
}
