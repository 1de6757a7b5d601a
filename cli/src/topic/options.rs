//! The partitioner and Kafka settings, for `pubsub topic create` and `alter`.

use clap::Args;
use pubsub_core::control::image::TopicConfig;
use pubsub_core::wire::admin::{Partitioner, TopicOptions};

#[derive(Debug, Args)]
pub(super) struct OptionArgs {
    /// How a record's key selects its partition; murmur2 agrees with Kafka's Java client. New topics default to crc32c
    #[arg(long, value_name = "crc32c|murmur2", value_parser = partitioner)]
    partitioner: Option<Partitioner>,
    /// Set a Kafka topic setting, such as delete.retention.ms=3600000; a NAME alone restores its default. Repeat the option for
    /// more settings
    #[arg(long, value_name = "NAME=VALUE")]
    kafka_setting: Vec<String>,
}

impl OptionArgs {
    pub(super) fn options(&self) -> TopicOptions {
        let mut options = TopicOptions::default().with_partitioner(self.partitioner);
        options.kafka_settings.extend(self.kafka_setting.iter().map(|text| match text.split_once('=') {
            Some((name, value)) => (name.to_owned(), Some(value.to_owned())),
            None => (text.clone(), None),
        }));
        options
    }
}

fn partitioner(text: &str) -> Result<Partitioner, String> {
    serde_json::from_value(text.into()).map_err(|_| "use crc32c or murmur2".to_owned())
}

/// Returns a line for each option that a topic sets.
pub(super) fn describe(config: &TopicConfig) -> String {
    let partitioner = Some(config.partitioner).filter(|partitioner| !partitioner.is_default());
    let partitioner = partitioner.map(|partitioner| format!("partitioner      {}\n", partitioner.name()));
    let settings =
        config.kafka_settings.iter().map(|(name, value)| format!("Kafka setting    {name}={value}\n"));
    partitioner.into_iter().chain(settings).collect()
}
