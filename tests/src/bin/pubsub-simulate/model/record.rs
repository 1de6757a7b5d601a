//! Edge-case records, and how each protocol must return them. The rules are those of
//! `docs/reference/kafka.md`.

use super::operation::Protocol;
use anyhow::{Result, ensure};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use pubsub_tests::kafka::batch::Record;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};

const RECORD_BYTES_MAX: usize = 1 << 20;
const ESCAPED_BYTES_MAX: usize = 4 << 20;
const DEAD_LETTER: &str = "dead-letter-";
/// Headers whose values the model cannot predict. Comparisons ignore them.
const OPAQUE: [&str; 3] = ["dead-letter-copy", "dead-letter-topic-id", "replay-id"];

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) struct Sample(pub(super) Key, pub(super) Payload, pub(super) Headers);

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) enum Key {
    None,
    Empty,
    Text,
    Binary,
    Numbered(u8),
}

impl Key {
    pub(super) const ALL: &[Self] = &[
        Self::None,
        Self::None,
        Self::Empty,
        Self::Text,
        Self::Binary,
    ];
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) enum Payload {
    Empty,
    Null,
    NullText,
    Text,
    QuotedText,
    Json,
    Zeros,
    Protobuf,
    Binary,
    /// A value that needs several packets and pages.
    Kilobytes,
    /// A value of many zero bytes. It is valid UTF-8, but is too large for a batch once it is
    /// escaped as a JSON string.
    ManyZeros,
    MaximumSize,
    /// A JSON array of more than 4 MiB. Only a topic with a raised `max_record_bytes` accepts it.
    Huge,
}

impl Payload {
    pub(super) const LARGE: &[Self] = &[Self::ManyZeros, Self::MaximumSize];
    pub(super) const SMALL: &[Self] = &[
        Self::Empty,
        Self::Null,
        Self::NullText,
        Self::Text,
        Self::QuotedText,
        Self::Json,
        Self::Zeros,
        Self::Protobuf,
        Self::Binary,
    ];
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) enum Headers {
    None,
    Text,
    Repeated,
    /// Dead-letter headers, as if the record had failed in queue 0 of topic 0.
    DeadLetter,
}

impl Headers {
    pub(super) const ALL: &[Self] = &[
        Self::None,
        Self::Text,
        Self::Repeated,
        Self::Repeated,
        Self::DeadLetter,
    ];
}

impl Sample {
    /// Builds the record for this sample. `topic` and `group` are the names that
    /// [`Headers::DeadLetter`] puts into the headers.
    pub(super) fn record(self, topic: &str, group: &str) -> Expected {
        let some = |bytes: &[u8]| Some(bytes.to_vec());
        let key = match self.0 {
            Key::None => None,
            Key::Empty => some(b""),
            Key::Text => some(b"key"),
            Key::Binary => some(b"\xff\x00"),
            Key::Numbered(number) => some(format!("n{number}").as_bytes()),
        };
        let value = match self.1 {
            Payload::Empty => some(b""),
            Payload::Null => None,
            Payload::NullText => some(b"null"),
            Payload::Text => some(b"hello"),
            Payload::QuotedText => some(b"\"hello\""),
            Payload::Json => some(b"{\"a\": [1.50,\n 2]}"),
            Payload::Zeros => some(&[0; 8]),
            Payload::Protobuf => some(b"\x08\x07\x12\x03Ada"),
            Payload::Binary => some(b"\xff\xfe\x00"),
            Payload::Kilobytes => Some(vec![b'k'; 6_000]),
            Payload::ManyZeros => Some(vec![0; 750_000]),
            Payload::MaximumSize => Some(vec![b'x'; RECORD_BYTES_MAX]),
            Payload::Huge => {
                Some(format!("[\"{}\"]", "x".repeat(ESCAPED_BYTES_MAX + 1)).into_bytes())
            }
        };
        let headers = match self.2 {
            Headers::None => vec![],
            Headers::Text => vec![("trace", some(b"7"))],
            Headers::Repeated => vec![
                ("z", some(b"1")),
                ("a", None),
                ("z", some(b"\xff")),
                ("m", some(b"")),
            ],
            Headers::DeadLetter => {
                vec![
                    ("dead-letter-topic", some(topic.as_bytes())),
                    ("dead-letter-group", some(group.as_bytes())),
                ]
            }
        };
        let headers = headers
            .into_iter()
            .map(|(name, value)| (name.to_owned(), value))
            .collect();
        Expected::from_kafka(Record {
            key,
            value,
            headers,
            timestamp_ms: 1_600_000_000_000,
        })
    }
}

/// The visibility of an offset to readers of committed records.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Visibility {
    /// A record that is not part of a transaction, or whose transaction has committed.
    Visible,
    /// A record of the open transaction.
    Open,
    /// A record of an aborted transaction, or a transaction's commit or abort marker.
    Hidden,
}

/// A record as the broker must return it over HTTP and over the Kafka protocol.
#[derive(Clone, Debug)]
pub(super) struct Expected {
    pub(super) kafka: Record,
    /// The key, value and headers in JSON.
    pub(super) http: Value,
    /// The protocol that the record was published with. Only a record from a Kafka producer has its
    /// own timestamp.
    pub(super) origin: Protocol,
    /// When the leader appended the record, or 0 until it is first read.
    pub(super) appended_ms: i64,
    /// The order in which the record was appended, counted across all partitions of its topic.
    pub(super) sequence: usize,
    /// Whether compaction may remove this record.
    pub(super) removable: bool,
    pub(super) visibility: Visibility,
    /// Whether its topic has had the format `json`, in which any value that parses is JSON.
    pub(super) may_be_parsed: bool,
}

impl Expected {
    fn new(kafka: Record, http: Value, origin: Protocol) -> Self {
        Self {
            kafka,
            http,
            origin,
            appended_ms: 0,
            sequence: 0,
            removable: false,
            visibility: Visibility::Visible,
            may_be_parsed: false,
        }
    }

    pub(super) fn marker() -> Self {
        Self {
            visibility: Visibility::Hidden,
            ..Self::from_kafka(Record::default())
        }
    }

    pub(super) fn is_visible(&self) -> bool {
        self.visibility == Visibility::Visible
    }

    pub(super) fn is_tombstone(&self) -> bool {
        self.kafka.key.is_some() && self.kafka.value.is_none()
    }

    /// Copies the append time from `found`, which is this record as a broker returned it. Does
    /// nothing if the append time is already known.
    pub(super) fn learn_time(&mut self, found: &Value) {
        if self.appended_ms == 0 {
            self.appended_ms = found["ts_ms"].as_i64().unwrap_or(-1);
        }
    }

    fn from_kafka(kafka: Record) -> Self {
        let mut http = json!({"key": null, "value": null, "headers": headers_over_http(&kafka)});
        for (field, bytes) in [("key", &kafka.key), ("value", &kafka.value)] {
            let Some(bytes) = bytes else { continue };
            let parsed = str::from_utf8(bytes)
                .ok()
                .and_then(|text| text.parse::<Value>().ok())
                .filter(|json| field == "value" && (json.is_object() || json.is_array()));
            let text = str::from_utf8(bytes).ok().map(Value::from);
            match parsed.or(text.filter(|text| text.to_string().len() < ESCAPED_BYTES_MAX)) {
                Some(value) => http[field] = value,
                None => {
                    http[field] = STANDARD.encode(bytes).into();
                    http[format!("{field}_encoding")] = "base64".into();
                }
            }
        }
        Self::new(kafka, http, Protocol::Kafka)
    }

    pub(super) fn from_http(http: Value) -> Self {
        let decoded = |value: &Value| STANDARD.decode(value.as_str().unwrap()).unwrap();
        let bytes = |field: &str| match &http[field] {
            Value::Null => None,
            value if http[format!("{field}_encoding")] == "base64" => Some(decoded(value)),
            Value::String(text) => Some(text.clone().into_bytes()),
            value => Some(value.to_string().into_bytes()),
        };
        let mut headers = Vec::new();
        for (name, values) in http["headers"].as_object().unwrap() {
            for value in values
                .as_array()
                .map_or(std::slice::from_ref(values), Vec::as_slice)
            {
                let text = value.as_str().map(|text| text.as_bytes().to_vec());
                headers.push((
                    name.clone(),
                    text.or_else(|| value.get("base64").map(decoded)),
                ));
            }
        }
        let kafka = Record {
            key: bytes("key"),
            value: bytes("value"),
            headers,
            timestamp_ms: 0,
        };
        Self::new(kafka, http, Protocol::Http)
    }

    /// Returns the record that is stored when a client reads this record over `protocol` and then
    /// publishes it again over the same protocol.
    pub(super) fn over(&self, protocol: Protocol) -> Self {
        match protocol {
            Protocol::Http => Self::from_http(self.http.clone()),
            Protocol::Kafka => Self::from_kafka(Record {
                timestamp_ms: self.timestamp_ms(),
                ..self.kafka.clone()
            }),
        }
    }

    /// Returns the dead letter for this record. It is a copy in which the headers in `history`
    /// replace any existing dead-letter headers.
    pub(super) fn dead_letter(&self, history: &[(&str, String)]) -> Self {
        let mut copy = Self::new(self.kafka.clone(), self.http.clone(), self.origin);
        let headers = copy.http["headers"].as_object_mut().unwrap();
        headers.retain(|name, _| !name.starts_with(DEAD_LETTER));
        copy.kafka
            .headers
            .retain(|(name, _)| !name.starts_with(DEAD_LETTER));
        for (name, value) in history {
            headers.insert(format!("{DEAD_LETTER}{name}"), value.as_str().into());
            copy.kafka.headers.push((
                format!("{DEAD_LETTER}{name}"),
                Some(value.clone().into_bytes()),
            ));
        }
        copy
    }

    /// Returns the topic and the group that this record's dead-letter headers name.
    pub(super) fn failed_in(&self) -> Option<(&str, &str)> {
        let headers = &self.http["headers"];
        headers["dead-letter-topic"]
            .as_str()
            .zip(headers["dead-letter-group"].as_str())
    }

    pub(super) fn is_large(&self) -> bool {
        self.kafka
            .value
            .as_ref()
            .is_some_and(|value| value.len() >= RECORD_BYTES_MAX)
    }

    pub(super) fn is_huge(&self) -> bool {
        self.kafka
            .value
            .as_ref()
            .is_some_and(|value| value.len() > ESCAPED_BYTES_MAX)
    }

    fn timestamp_ms(&self) -> i64 {
        if self.origin == Protocol::Kafka {
            self.kafka.timestamp_ms
        } else {
            self.appended_ms
        }
    }

    pub(super) fn check_http(&self, found: &Value) -> Result<()> {
        for field in ["key", "key_encoding", "value", "value_encoding", "headers"] {
            let [found, expected] = [found, &self.http].map(|record| {
                let mut value = record[field].clone();
                if let Some(headers) = value.as_object_mut().filter(|_| field == "headers") {
                    headers.retain(|name, _| !OPAQUE.contains(&name.as_str()));
                }
                value
            });
            let parsed = || serde_json::from_slice::<Value>(self.kafka.value.as_ref()?).ok();
            let may_be_parsed = field == "value" && self.may_be_parsed;
            ensure!(
                found == expected || (may_be_parsed && parsed().as_ref() == Some(&found)),
                "{field} is {:.400}, not {:.400}",
                found.to_string(),
                expected.to_string()
            );
        }
        // Skip the comparison if the append time is unknown (0). The model learns that time from
        // its first read of the record. That read misses the record if compaction has already
        // removed it from the replica.
        let is_timely = self.appended_ms == 0 || found["ts_ms"] == self.appended_ms;
        ensure!(
            is_timely,
            "ts_ms is {}, not {}",
            found["ts_ms"],
            self.appended_ms
        );
        Ok(())
    }

    pub(super) fn check_kafka(&self, found: Record) -> Result<()> {
        let timestamp_ms = if self.timestamp_ms() == 0 {
            found.timestamp_ms
        } else {
            self.timestamp_ms()
        };
        let expected = Record {
            timestamp_ms,
            ..self.kafka.clone()
        };
        // Sort the dead-letter headers before comparing, because their order is not specified. All
        // other headers keep their order.
        let [found, expected] = [found, expected].map(|mut record| {
            record
                .headers
                .retain(|(name, _)| !OPAQUE.contains(&name.as_str()));
            record
                .headers
                .sort_by_key(|(name, _)| name.starts_with(DEAD_LETTER).then(|| name.clone()));
            record
        });
        ensure!(
            found == expected,
            "found {}\nexpected {}",
            shown(&found),
            shown(&expected)
        );
        Ok(())
    }
}

fn headers_over_http(record: &Record) -> Map<String, Value> {
    let one = |value: &Option<Vec<u8>>| match value
        .as_deref()
        .map(|bytes| (bytes, str::from_utf8(bytes)))
    {
        None => Value::Null,
        Some((_, Ok(text))) => text.into(),
        Some((bytes, Err(_))) => json!({"base64": STANDARD.encode(bytes)}),
    };
    let all = |name: &String| {
        let values = record.headers.iter().filter(|(other, _)| other == name);
        let mut values: Vec<_> = values.map(|(_, value)| one(value)).collect();
        if values.len() == 1 {
            values.remove(0)
        } else {
            values.into()
        }
    };
    record
        .headers
        .iter()
        .map(|(name, _)| (name.clone(), all(name)))
        .collect()
}

fn shown(record: &Record) -> String {
    let text = |bytes: &Option<Vec<u8>>| match bytes {
        Some(bytes) => format!("<{}>", bytes[..bytes.len().min(60)].escape_ascii()),
        None => "null".to_owned(),
    };
    let headers: Vec<_> = record
        .headers
        .iter()
        .map(|(name, value)| format!("{name}={}", text(value)))
        .collect();
    format!(
        "key {} value {} at {} with {headers:?}",
        text(&record.key),
        text(&record.value),
        record.timestamp_ms
    )
}
