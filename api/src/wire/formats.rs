//! How a topic's keys and values are shown to HTTP readers, and which values it accepts.

use serde::{Deserialize, Deserializer, Serialize, Serializer};
use serde_json::Value;
use std::fmt;
use std::str::FromStr;
use std::sync::Arc;

/// The `type` of the validation error for a value that does not match its topic's format or schema.
pub const INVALID_VALUE: &str = "invalid_value";

/// Declares a setting that has one of several names. The first is the one that stored settings
/// leave unstated.
macro_rules! named_setting {
    (
        $(#[$doc:meta])* $type:ident, $usage:literal;
        $(#[$default_doc:meta])* $default:ident = $default_name:literal,
        $($(#[$variant_doc:meta])* $variant:ident = $name:literal,)*
    ) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
        #[serde(rename_all = "lowercase")]
        #[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
        #[non_exhaustive]
        pub enum $type {
            $(#[$default_doc])*
            #[default]
            $default,
            $($(#[$variant_doc])* $variant,)*
        }

        impl $type {
            /// Returns the name that the API uses.
            pub const fn name(self) -> &'static str {
                match self {
                    Self::$default => $default_name,
                    $(Self::$variant => $name,)*
                }
            }

            /// Returns whether stored settings leave this one unstated.
            pub fn is_default(&self) -> bool {
                *self == Self::$default
            }
        }

        impl FromStr for $type {
            type Err = &'static str;

            fn from_str(name: &str) -> Result<Self, Self::Err> {
                match name {
                    $default_name => Ok(Self::$default),
                    $($name => Ok(Self::$variant),)*
                    _ => Err($usage),
                }
            }
        }

        impl fmt::Display for $type {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str(self.name())
            }
        }
    };
}

named_setting! {
    /// How values are returned over HTTP. Kafka consumers always get the stored bytes.
    ValueFormat, "use auto, json, text, bytes or legacy";
    /// The format of topics that were created without one up to release 0.5.0, and of settings that name none. Like `auto`, but any Kafka value that parses is JSON, and a string that is published over HTTP keeps its quotes.
    Legacy = "legacy",
    /// As it was published over HTTP. A Kafka value is JSON if it is an object or an array, otherwise a string if it is UTF-8, otherwise base64. New topics get this format.
    Auto = "auto",
    /// As JSON if the bytes are valid JSON, and otherwise like `auto`.
    Json = "json",
    /// As a string, or as base64 if the bytes are not UTF-8.
    Text = "text",
    /// Always as base64.
    Bytes = "bytes",
}

named_setting! {
    /// How keys are returned over HTTP.
    KeyFormat, "use auto or bytes";
    /// As a string, or as base64 if the key is not UTF-8.
    Auto = "auto",
    /// Always as base64.
    Bytes = "bytes",
}

named_setting! {
    /// What happens to a value that does not match its topic's format or schema.
    Validation, "use off, report or enforce";
    /// Values are not checked.
    Off = "off",
    /// The record is stored, counted and logged.
    Report = "report",
    /// The record is rejected, together with its request or Kafka batch.
    Enforce = "enforce",
}

impl ValueFormat {
    /// Returns whether this format is a topic's because it declares none.
    pub fn is_undeclared(self) -> bool {
        matches!(self, Self::Legacy | Self::Auto)
    }
}

/// The formats in which a reader gets records. A format that is not set is the topic's.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub struct Formats {
    /// The format of values.
    pub value: Option<ValueFormat>,
    /// The format of keys.
    pub key: Option<KeyFormat>,
}

impl Formats {
    /// Creates the formats from their parts.
    pub const fn new(value: Option<ValueFormat>, key: Option<KeyFormat>) -> Self {
        Self { value, key }
    }

    /// Takes the formats that are not set from `defaults`.
    #[must_use]
    pub fn or(self, defaults: Self) -> Self {
        Self::new(self.value.or(defaults.value), self.key.or(defaults.key))
    }

    /// Returns the query parameters that request these formats.
    pub fn query(self) -> impl Iterator<Item = (&'static str, String)> {
        let value = self.value.map(|it| ("value_format", it.to_string()));
        let key = self.key.map(|it| ("key_format", it.to_string()));
        value.into_iter().chain(key)
    }
}

/// A JSON Schema. It is kept as compact text with sorted members, which takes a fraction of the
/// memory of a parsed document. Clones share the text.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Schema(Arc<str>);

impl Schema {
    /// Returns the schema as JSON text.
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// Returns the parsed schema, or `null` if it is nested too deeply to be parsed.
    pub fn to_value(&self) -> Value {
        serde_json::from_str(&self.0).unwrap_or_default()
    }
}

impl From<Value> for Schema {
    fn from(mut schema: Value) -> Self {
        schema.sort_all_objects();
        Self(schema.to_string().into())
    }
}

impl Serialize for Schema {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        self.to_value().serialize(to)
    }
}

impl<'de> Deserialize<'de> for Schema {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        Value::deserialize(from).map(Self::from)
    }
}
