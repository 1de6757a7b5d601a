//! Parses YAML or JSON files that declare topics. A file can contain API request bodies, the output
//! of `pubsub topic list -o json`, or Kubernetes manifests.

mod manifest;

use manifest::Manifest;
use pubsub_core::control::image::TopicConfig;
use pubsub_core::wire::admin::{TopicCreation, TopicPatch};
use serde::de::{Error, IgnoredAny};
use serde::{Deserialize, Deserializer};
use serde_json::Value;
use std::collections::BTreeSet;

/// The topics that a file declares.
#[derive(Debug, Default)]
pub(super) struct Declared {
    pub(super) topics: Vec<TopicCreation>,
    /// The settings in the file that this command cannot apply.
    pub(super) left_out: BTreeSet<String>,
}

/// Parses all documents of a file.
///
/// # Errors
/// Returns a message with the problem and its line number.
pub(super) fn declared(text: &str) -> Result<Declared, String> {
    let mut declared = Declared::default();
    // Try JSON first. A JSON file may contain several documents in a row without a separator, so
    // parse it as a stream.
    let json: Result<Vec<Value>, _> = serde_json::Deserializer::from_str(text)
        .into_iter()
        .collect();
    let no_json = match json {
        Ok(documents) => {
            let mut from = serde_json::Deserializer::from_str(text);
            for document in &documents {
                declared
                    .add(document, &mut from)
                    .map_err(|error| error.to_string())?;
            }
            return Ok(declared);
        }
        Err(error) => error,
    };
    // If the text looks like JSON and is not valid YAML either, report the JSON error.
    let unread = |error: serde_yaml::Error| match text.trim_start().starts_with(['{', '[']) {
        true => no_json.to_string(),
        false => error.to_string(),
    };
    let documents = || serde_yaml::Deserializer::from_str(text);
    for (document, from) in documents().zip(documents()) {
        let document = Value::deserialize(document).map_err(unread)?;
        declared
            .add(&document, from)
            .map_err(|error| error.to_string())?;
    }
    Ok(declared)
}

/// Several topics in one document.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct List<T> {
    #[serde(alias = "items")]
    topics: Vec<T>,
    #[serde(rename = "apiVersion")]
    _api_version: Option<IgnoredAny>,
    #[serde(rename = "kind")]
    _kind: Option<IgnoredAny>,
    #[serde(rename = "metadata")]
    _metadata: Option<IgnoredAny>,
}

/// The fields of a printed topic description that are needed to create the same topic again.
#[derive(Deserialize)]
struct Printed {
    name: String,
    partition_count: u32,
    config: TopicConfig,
}

impl Declared {
    /// Adds the topics of one document. `document` is already parsed, and is used only to detect
    /// its kind. The text is then deserialized again through `from`, so that errors include a line
    /// number.
    fn add<'de, D: Deserializer<'de>>(
        &mut self,
        document: &Value,
        from: D,
    ) -> Result<(), D::Error> {
        let list = ["topics", "items"]
            .iter()
            .find_map(|name| document.get(name))
            .unwrap_or(document);
        let first = list.get(0).unwrap_or(document);
        if document.is_null() {
            // An empty document, between two separators or after the last one.
            IgnoredAny::deserialize(from)?;
        } else if let Some(kind) = first.get("kind") {
            if kind != "Topic" {
                return Err(D::Error::custom(format!(
                    "the manifest's kind is {kind}, not Topic"
                )));
            }
            for manifest in topics::<Manifest, D>(document, from)? {
                self.topics.push(manifest.request(&mut self.left_out));
            }
        } else if first.get("partition_count").is_some() {
            for printed in topics::<Printed, D>(document, from)? {
                let request = self.request(printed);
                self.topics.push(request);
            }
        } else {
            self.topics
                .extend(topics::<TopicCreation, D>(document, from)?);
        }
        Ok(())
    }

    fn request(&mut self, printed: Printed) -> TopicCreation {
        let config = printed.config;
        if config.owner.is_some() {
            // Do not copy the owner, because the program that manages the original topic does not
            // manage the new one. Report the setting as ignored.
            self.left_out.insert("owner".to_owned());
        }
        let partitions = Some(printed.partition_count);
        let settings = TopicPatch::like(&config).with_partitions(partitions);
        TopicCreation::new(printed.name, settings)
    }
}

/// Deserializes a document that is a list of topics, contains such a list, or is a single topic.
fn topics<'de, T: Deserialize<'de>, D: Deserializer<'de>>(
    document: &Value,
    from: D,
) -> Result<Vec<T>, D::Error> {
    if document.is_array() {
        Vec::deserialize(from)
    } else if document.get("topics").or(document.get("items")).is_some() {
        List::deserialize(from).map(|list| list.topics)
    } else {
        T::deserialize(from).map(|topic| vec![topic])
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use pubsub_core::wire::admin::Partitioner;
    use pubsub_core::wire::formats::ValueFormat;

    fn names(text: &str) -> Vec<String> {
        declared(text)
            .unwrap()
            .topics
            .into_iter()
            .map(|topic| topic.name)
            .collect()
    }

    #[test]
    fn a_file_holds_lists_bodies_or_single_topics_in_yaml_or_json() {
        for text in [
            r#"[{"name": "a", "rf": 2}, {"name": "b"}]"#,
            r#"{"topics": [{"name": "a", "rf": 2}, {"name": "b"}]}"#,
            "{\"name\": \"a\", \"rf\": 2}\n{\"name\": \"b\"}\n",
            "- name: a\n  rf: 2\n- {name: b}\n",
            "topics:\n  - name: a\n    replication_factor: 2\n  - name: b\n",
            "---\nname: a\nrf: 2\n---\n# nothing\n---\nname: b\n---\n",
        ] {
            let found = declared(text).unwrap().topics;
            assert_eq!(found[0].replication_factor, Some(2), "{text}");
            assert_eq!(names(text), ["a", "b"], "{text}");
        }
        assert_eq!(names(""), Vec::<String>::new());
    }

    #[test]
    fn what_is_wrong_is_named_with_its_line() {
        for (text, field, line) in [
            (
                "[\n  {\"name\": \"a\"},\n  {\"name\": \"b\", \"partitons\": 3}\n]",
                "`partitons`",
                "line 3",
            ),
            (
                "name: a\n---\nname: b\npartitons: 3\n",
                "`partitons`",
                "line 4",
            ),
            ("name: a\npartitions: many\n", "partitions", "line 2"),
            (
                "topics:\n- name: a\npartitions: 3\n",
                "`partitions`",
                "line 3",
            ),
            (
                "{\"name\": \"a\",\n \"rf\": 2\n \"min_isr\": 1}",
                "",
                "line 3",
            ),
            ("- partitions: 2\n", "`name`", "line 1"),
        ] {
            let error = declared(text).unwrap_err();
            assert!(
                error.contains(field) && error.contains(line),
                "{text}: {error}"
            );
        }
    }

    #[test]
    fn what_this_program_prints_makes_the_same_topics_elsewhere() {
        let printed = r#"{"topic": "a", "name": "a", "owner": 1, "replicas": [1, 2], "partition_count": 4, "replication_factor": 2,
            "config": {"replication_factor": 2, "min_isr": 1, "retention_ms": 5, "compact": false, "partitioner": "murmur2", "owner": {"uid": "u"}}}"#;
        for text in [printed, &format!("{{\"topics\": [{printed}]}}")] {
            let declared = declared(text).unwrap();
            let expected = TopicCreation::named("a".to_owned())
                .with_partitions(Some(4))
                .with_replication_factor(Some(2))
                .with_min_isr(Some(1))
                .with_retention_ms(Some(5))
                .with_value_format(Some(ValueFormat::Legacy))
                .with_partitioner(Some(Partitioner::Murmur2));
            assert_eq!(declared.topics, [expected]);
            assert!(declared.left_out.contains("owner"));
        }
    }
}
