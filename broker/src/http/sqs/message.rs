//! How a message is stored as a record. Its attributes are headers, and what else SQS knows of it is
//! in headers with the prefix `AWS.`, which SQS reserves.

use super::fault::{Kind, Outcome};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use data_encoding::HEXLOWER;
use md5::{Digest, Md5};
use pubsub_core::group::redrive::ADDED_HEADERS;
use pubsub_core::group::work::dead_letters::TOPIC_ID_HEADER;
use pubsub_core::ids::Offset;
use pubsub_core::limits::KEY_AND_HEADERS_BYTES_MAX;
use pubsub_core::record::header_bytes;
use pubsub_core::sqs::Origin;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};
use std::collections::BTreeMap;
use uuid::{Builder, Uuid};

/// The text of a JSON object with the type of each attribute that is not a `String`.
const TYPES_HEADER: &str = "AWS.types";
/// Precedes the name in a second header for an attribute whose first one a dead letter overwrites.
const KEPT_PREFIX: &str = "AWS.kept.";
/// The id of a delayed message, which has no offset when it is sent.
pub(super) const ID_HEADER: &str = "AWS.id";
pub(super) const DEDUPLICATION_HEADER: &str = "AWS.deduplication-id";
pub(super) const TRACE_HEADER: &str = "AWS.trace";
pub(super) const TRACE_ATTRIBUTE: &str = "AWSTraceHeader";

const ATTRIBUTES_MAX: usize = 10;
const NAME_BYTES_MAX: usize = 256;
/// Added to offsets, so that sequence numbers have 20 digits and also sort as text.
const SEQUENCE_BASE: u128 = 10_u128.pow(19);

pub(super) type Headers = Map<String, Value>;

/// An attribute as clients send and receive it.
#[derive(Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct WireAttribute {
    #[serde(default)]
    data_type: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    string_value: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    binary_value: Option<String>,
    #[serde(skip_serializing)]
    string_list_values: Option<Vec<String>>,
    #[serde(skip_serializing)]
    binary_list_values: Option<Vec<String>>,
}

impl WireAttribute {
    /// Returns what an attribute adds to a message's size, even if it is not valid.
    pub(super) fn bytes(&self, name: &str) -> usize {
        let text_bytes = self.string_value.as_ref().map_or(0, String::len);
        let encoded = self.binary_value.as_deref().unwrap_or_default();
        let binary_bytes = encoded.trim_end_matches('=').len() * 3 / 4;
        name.len() + self.data_type.len() + text_bytes + binary_bytes
    }
}

pub(super) type WireAttributes = BTreeMap<String, WireAttribute>;

struct Attribute {
    /// `String`, `Number` or `Binary`, and optionally a dot and a label.
    data_type: String,
    /// UTF-8 unless the type is binary.
    value: Vec<u8>,
}

impl Attribute {
    fn parse(name: &str, wire: WireAttribute) -> Outcome<Self> {
        let invalid = |why: &str| {
            Kind::InvalidParameterValue.because(format!("the message attribute {name} {why}"))
        };
        let lists = [wire.string_list_values, wire.binary_list_values];
        if lists.iter().flatten().any(|list| !list.is_empty()) {
            let message =
                format!("the message attribute {name} has a list, which SQS does not support");
            return Err(Kind::UnsupportedOperation.because(message));
        }
        if wire.data_type.len() > NAME_BYTES_MAX {
            return Err(invalid(&format!(
                "has a type of over {NAME_BYTES_MAX} bytes"
            )));
        }

        let value = match (
            base_type(&wire.data_type),
            wire.string_value,
            wire.binary_value,
        ) {
            ("String", Some(text), None) if !is_allowed_text(&text) => {
                return Err(invalid("has a character that SQS does not allow"));
            }
            ("Number", Some(text), None) if !text.parse().is_ok_and(f64::is_finite) => {
                return Err(invalid("is not a number"));
            }
            ("String" | "Number", Some(text), None) => text.into_bytes(),
            ("Binary", None, Some(text)) => STANDARD
                .decode(text)
                .map_err(|_| invalid("is not base64"))?,
            ("String" | "Number", ..) => return Err(invalid("needs a StringValue, and no other")),
            ("Binary", ..) => return Err(invalid("needs a BinaryValue, and no other")),
            _ => return Err(invalid("needs the type String, Number or Binary")),
        };
        if value.is_empty() {
            return Err(invalid("is empty"));
        }
        Ok(Self {
            data_type: wire.data_type,
            value,
        })
    }

    /// Returns the attribute for a header. It has the bytes that Kafka consumers get.
    fn of_header(value: &Value, listed_type: Option<&str>) -> Option<Self> {
        let is_binary = value.get("base64").is_some();
        let own_type = if value.is_number() {
            "Number"
        } else {
            "String"
        };
        let bytes = header_bytes(value.clone())?;

        // A worker may have copied the list of types, and changed the header.
        let data_type = match listed_type.map(|listed| (listed, base_type(listed))) {
            Some((listed, "Binary")) => listed,
            _ if is_binary && str::from_utf8(&bytes).is_err() => "Binary",
            Some((listed, "String" | "Number")) => listed,
            _ => own_type,
        };
        Some(Self {
            data_type: data_type.to_owned(),
            value: bytes,
        })
    }

    fn text(&self) -> Option<&str> {
        let text = str::from_utf8(&self.value).ok();
        text.filter(|_| base_type(&self.data_type) != "Binary")
    }
}

fn base_type(data_type: &str) -> &str {
    data_type
        .split_once('.')
        .map_or(data_type, |(base, _)| base)
}

/// The attributes of one message, by name.
#[derive(Default)]
pub(super) struct Attributes(BTreeMap<String, Attribute>);

impl Attributes {
    pub(super) fn parse(wire: Option<WireAttributes>) -> Outcome<Self> {
        let wire = wire.unwrap_or_default();
        if wire.len() > ATTRIBUTES_MAX {
            let message = format!(
                "the message has {} attributes; the limit is {ATTRIBUTES_MAX}",
                wire.len()
            );
            return Err(Kind::InvalidParameterValue.because(message));
        }

        let mut all = BTreeMap::new();
        for (name, attribute) in wire {
            if !is_attribute_name(&name) {
                return Err(Kind::InvalidParameterValue.because(format!(
                    "{name:?} cannot name a message attribute: use up to {NAME_BYTES_MAX} letters, \
                     digits, hyphens, underscores and single inner dots, without the prefix AWS. or Amazon."
                )));
            }
            let attribute = Attribute::parse(&name, attribute)?;
            all.insert(name, attribute);
        }
        Ok(Self(all))
    }

    /// Returns the headers that have valid names, and that `is_wanted` selects.
    pub(super) fn of_headers(headers: &Headers, is_wanted: impl Fn(&str) -> bool) -> Self {
        let types = headers.get(TYPES_HEADER).cloned().and_then(header_bytes);
        let types: BTreeMap<String, String> = types
            .and_then(|text| serde_json::from_slice(&text).ok())
            .unwrap_or_default();

        let mut all = BTreeMap::new();
        let has_failed = headers.contains_key(TOPIC_ID_HEADER);
        for (header, value) in headers {
            let name = header.strip_prefix(KEPT_PREFIX).unwrap_or(header);
            if is_attribute_name(name)
                && !(has_failed && ADDED_HEADERS.contains(&header.as_str()))
                && is_wanted(name)
                && let Some(attribute) =
                    Attribute::of_header(value, types.get(name).map(String::as_str))
            {
                all.insert(name.to_owned(), attribute);
            }
        }
        Self(all)
    }

    pub(super) fn insert_text(&mut self, name: &str, text: &str) {
        let attribute = Attribute {
            data_type: "String".to_owned(),
            value: text.into(),
        };
        self.0.insert(name.to_owned(), attribute);
    }

    /// Returns the text of the attribute `name`, unless there are others.
    pub(super) fn only_text(&self, name: &str) -> Option<&str> {
        self.0.get(name).filter(|_| self.0.len() == 1)?.text()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the digest that SDKs check, or `None` without attributes.
    pub(super) fn md5(&self) -> Option<String> {
        let with_length = |digest: &mut Md5, bytes: &[u8]| {
            digest.update(u32::try_from(bytes.len()).unwrap_or(u32::MAX).to_be_bytes());
            digest.update(bytes);
        };

        let mut digest = Md5::new();
        for (name, attribute) in &self.0 {
            with_length(&mut digest, name.as_bytes());
            with_length(&mut digest, attribute.data_type.as_bytes());
            digest.update([if attribute.text().is_some() { 1 } else { 2 }]);
            with_length(&mut digest, &attribute.value);
        }
        (!self.is_empty()).then(|| HEXLOWER.encode(&digest.finalize()))
    }

    pub(super) fn to_headers(&self) -> Headers {
        // Escapes can double the size of a text, while base64 adds only a third.
        let texts = self.0.values().filter_map(Attribute::text);
        let is_too_long = texts.map(escaped_bytes).sum::<usize>() > KEY_AND_HEADERS_BYTES_MAX;
        let stays_text = |text: &&str| !is_too_long || escaped_bytes(text) <= text.len() * 4 / 3;

        let mut headers = Headers::new();
        let mut types = Map::new();
        for (name, attribute) in &self.0 {
            let value = match attribute.text().filter(stays_text) {
                Some(text) => text.into(),
                None => json!({"base64": STANDARD.encode(&attribute.value)}),
            };
            if ADDED_HEADERS.contains(&name.as_str()) {
                headers.insert(format!("{KEPT_PREFIX}{name}"), value.clone());
            }
            headers.insert(name.clone(), value);
            if attribute.data_type != "String" {
                types.insert(name.clone(), attribute.data_type.clone().into());
            }
        }

        // This is text, which Kafka clients copy unchanged.
        if !types.is_empty() {
            headers.insert(
                TYPES_HEADER.to_owned(),
                Value::from(types).to_string().into(),
            );
        }
        headers
    }

    pub(super) fn into_wire(self) -> WireAttributes {
        let convert = |(name, attribute): (String, Attribute)| {
            let string_value = attribute.text().map(str::to_owned);
            let wire = WireAttribute {
                binary_value: string_value
                    .is_none()
                    .then(|| STANDARD.encode(&attribute.value)),
                string_value,
                data_type: attribute.data_type,
                ..WireAttribute::default()
            };
            (name, wire)
        };
        self.0.into_iter().map(convert).collect()
    }
}

/// Returns the size of an allowed text in a JSON string.
fn escaped_bytes(text: &str) -> usize {
    let is_escaped = |byte: &u8| matches!(byte, b'"' | b'\\' | b'\t' | b'\n' | b'\r');
    text.len() + text.bytes().filter(is_escaped).count()
}

fn is_attribute_name(name: &str) -> bool {
    let is_allowed = |it: char| it.is_alphanumeric() || matches!(it, '-' | '_');
    let is_reserved = name.split_once('.').is_some_and(|(first, _)| {
        first.eq_ignore_ascii_case("aws") || first.eq_ignore_ascii_case("amazon")
    });
    let mut parts = name.split('.');
    name.len() <= NAME_BYTES_MAX
        && !is_reserved
        && parts.all(|part| !part.is_empty() && part.chars().all(is_allowed))
}

/// Returns whether a text has only the characters of XML.
pub(super) fn is_allowed_text(text: &str) -> bool {
    let is_control = |byte: u8| byte < b' ' && !matches!(byte, b'\t' | b'\n' | b'\r');
    !text.bytes().any(is_control) && (text.is_ascii() || !text.contains(['\u{fffe}', '\u{ffff}']))
}

pub(super) fn md5(bytes: &[u8]) -> String {
    HEXLOWER.encode(&Md5::digest(bytes))
}

/// Returns the id of a message that has these headers.
pub(super) fn id_of(origin: &Origin, headers: &Headers) -> Uuid {
    let given = text_of(headers, ID_HEADER).and_then(|id| id.parse().ok());
    given.unwrap_or_else(|| {
        message_id(
            &origin.topic,
            origin.partition,
            origin.offset,
            origin.timestamp_ms,
        )
    })
}

pub(super) fn text_of<'a>(headers: &'a Headers, name: &str) -> Option<&'a str> {
    headers.get(name)?.as_str()
}

/// Returns the id of the message in a record. Restores and mirrors keep all that it depends on.
pub(super) fn message_id(topic: &str, partition: u32, offset: Offset, timestamp_ms: i64) -> Uuid {
    let digest = Md5::new()
        .chain_update(partition.to_be_bytes())
        .chain_update(offset.to_be_bytes())
        .chain_update(timestamp_ms.to_be_bytes())
        .chain_update(topic);
    Builder::from_md5_bytes(digest.finalize().into()).into_uuid()
}

pub(super) fn sequence_number(offset: Offset) -> String {
    (SEQUENCE_BASE + u128::from(offset)).to_string()
}
