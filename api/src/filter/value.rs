//! Conditions on a record's value.

use crate::record::{Record, ValueKind, is_json, json_strings};
use crate::wire::formats::ValueFormat;
use memchr::memmem;
use serde::Deserialize;
use serde::de::{DeserializeSeed, Deserializer, IgnoredAny, MapAccess, SeqAccess, Visitor};
use serde_json::value::RawValue;
use std::borrow::Cow;
use std::fmt;
use std::str::FromStr;

const USAGE: &str = "use value*=TEXT, value:/json/pointer=TEXT or value:/json/pointer^=TEXT";

/// A condition on a record's value. It is parsed from, and displayed as, one of these:
///
/// - `value*=TEXT`: the value contains the text.
/// - `value:/json/pointer=TEXT`: the JSON value has this text at a place (RFC 6901).
/// - `value:/json/pointer^=TEXT`: the text at that place starts with this text.
///
/// Strings are compared without their quotes and escapes, and other JSON as it was written.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ValueCondition {
    test: Test,
    text: String,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Test {
    Contains,
    Equals { pointer: String },
    StartsWith { pointer: String },
}

impl ValueCondition {
    /// Returns whether a record meets the condition. A tombstone meets none.
    pub fn holds(&self, record: &Record<'_>) -> bool {
        let wanted = self.text.as_bytes();
        match &self.test {
            Test::Contains => contains(record, wanted),
            Test::Equals { pointer } => is_at(record, pointer, |text| text == wanted),
            Test::StartsWith { pointer } => is_at(record, pointer, |text| text.starts_with(wanted)),
        }
    }
}

fn contains(record: &Record<'_>, wanted: &[u8]) -> bool {
    let Some(bytes) = record.value_bytes() else {
        return false;
    };
    let finder = memmem::Finder::new(wanted);
    if finder.find(&bytes).is_some() {
        return true;
    }

    // Many encoders escape every character that is not ASCII.
    let has_text = |string: &[u8]| {
        let text = serde_json::from_slice::<String>(string);
        text.is_ok_and(|text| finder.find(text.as_bytes()).is_some())
    };
    let has_escapes = |text: &&[u8]| text.contains(&b'\\');
    has_escapes(&&*bytes)
        && is_json(&bytes)
        && json_strings(&bytes).filter(has_escapes).any(has_text)
}

fn is_at(record: &Record<'_>, pointer: &str, fits: impl Fn(&[u8]) -> bool) -> bool {
    let (ValueKind::Json, json) = record.value_in(ValueFormat::Json) else {
        return false;
    };
    let found = Pointer(pointer).deserialize(&mut serde_json::Deserializer::from_slice(&json));
    let Ok(Some(found)) = found else {
        return false;
    };

    match serde_json::from_str::<String>(found.get()) {
        Ok(text) => fits(text.as_bytes()),
        Err(_) => fits(found.get().as_bytes()),
    }
}

/// Finds the JSON at a pointer in one pass, without building a document.
#[derive(Clone, Copy)]
struct Pointer<'a>(&'a str);

impl Pointer<'_> {
    /// Returns the first name, and the pointer below it.
    fn split(&self) -> (Cow<'_, str>, Self) {
        let path = &self.0[1..];
        let (name, rest) = path.split_at(path.find('/').unwrap_or(path.len()));
        let name = match name.contains('~') {
            true => name.replace("~1", "/").replace("~0", "~").into(),
            false => name.into(),
        };
        (name, Self(rest))
    }
}

/// A member's name, which is borrowed if it has no escapes.
#[derive(Deserialize)]
struct Name<'a>(#[serde(borrow)] Cow<'a, str>);

impl<'de> DeserializeSeed<'de> for Pointer<'_> {
    type Value = Option<&'de RawValue>;

    fn deserialize<D: Deserializer<'de>>(self, from: D) -> Result<Self::Value, D::Error> {
        match self.0 {
            "" => <&RawValue>::deserialize(from).map(Some),
            _ => from.deserialize_any(self),
        }
    }
}

/// A scalar on the way is an error, which means that nothing is found.
impl<'de> Visitor<'de> for Pointer<'_> {
    type Value = Option<&'de RawValue>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object or an array")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut members: A) -> Result<Self::Value, A::Error> {
        let (wanted, rest) = self.split();
        let mut found = None;
        while let Some(Name(name)) = members.next_key()? {
            if name == wanted {
                found = members.next_value_seed(rest)?;
            } else {
                members.next_value::<IgnoredAny>()?;
            }
        }
        Ok(found)
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<Self::Value, A::Error> {
        let (name, rest) = self.split();
        let wanted = name.parse::<usize>().ok();
        let mut found = None;
        for index in 0.. {
            if Some(index) == wanted {
                found = items.next_element_seed(rest)?.flatten();
            } else if items.next_element::<IgnoredAny>()?.is_none() {
                break;
            }
        }
        Ok(found)
    }
}

impl FromStr for ValueCondition {
    /// A message for the user.
    type Err = String;

    fn from_str(condition: &str) -> Result<Self, String> {
        let (what, text) = condition.split_once('=').ok_or(USAGE)?;
        if what == "value*" {
            return Ok(Self {
                test: Test::Contains,
                text: text.to_owned(),
            });
        }

        let place = what.strip_prefix("value:").ok_or(USAGE)?;
        let pointer = place.strip_suffix('^').unwrap_or(place).to_owned();
        if !pointer.is_empty() && !pointer.starts_with('/') {
            return Err(format!("a pointer starts with /, as in /user/id; {USAGE}"));
        }
        if let Some(reason) = super::likely_mistake(&pointer, text) {
            return Err(format!("{reason}; {USAGE}"));
        }

        let test = match place.ends_with('^') {
            true => Test::StartsWith { pointer },
            false => Test::Equals { pointer },
        };
        let text = text.to_owned();
        Ok(Self { test, text })
    }
}

impl fmt::Display for ValueCondition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let text = &self.text;
        match &self.test {
            Test::Contains => write!(f, "value*={text}"),
            Test::Equals { pointer } => write!(f, "value:{pointer}={text}"),
            Test::StartsWith { pointer } => write!(f, "value:{pointer}^={text}"),
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    fn holds(condition: &str, kind: ValueKind, value: &[u8]) -> bool {
        let parsed: ValueCondition = condition.parse().unwrap();
        assert_eq!(parsed.to_string(), condition);
        parsed.holds(&Record {
            offset: 0,
            timestamp_ms: 0,
            key: None,
            headers: b"",
            kind,
            value,
        })
    }

    #[test]
    fn conditions_see_text_without_its_escapes() {
        let order = br#"{"city":"Malm\u00f6","a/b":[1,{"n":12}],"note":"x=\"1\"","ok":true}"#;
        for (condition, expected) in [
            ("value*=Malmö", true),
            (r#"value*="n":12"#, true),
            (r#"value*=x="1""#, true),
            ("value*=malmö", false),
            ("value:/city=Malmö", true),
            ("value:/city=Malm", false),
            ("value:/city^=Malm", true),
            ("value:/a~1b/1/n=12", true),
            ("value:/a~1b/2^=", false),
            ("value:/ok=true", true),
            ("value:/ok/deeper^=", false),
            ("value:/missing^=", false),
        ] {
            for kind in [ValueKind::Json, ValueKind::Bytes] {
                assert_eq!(holds(condition, kind, order), expected, "{condition}");
            }
        }
    }

    #[test]
    fn bytes_are_searched_and_tombstones_never_match() {
        assert!(holds("value*=ord-7", ValueKind::Bytes, b"\0\xfford-7\x02"));
        assert!(holds("value:=a", ValueKind::Json, br#""a""#));
        assert!(!holds("value:^=", ValueKind::Bytes, b"\xff"));
        assert!(!holds("value*=", ValueKind::None, b""));
    }

    #[test]
    fn a_condition_that_could_never_match_as_meant_is_rejected() {
        for text in [
            "value=a",
            "value:id=1",
            "value:/a*=b",
            "value:/a==1",
            r#"value:/a="b""#,
        ] {
            assert!(text.parse::<ValueCondition>().is_err(), "{text}");
        }
    }
}
