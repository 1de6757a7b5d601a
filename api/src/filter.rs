//! Filters, which select records by their keys, headers and values.

mod value;

use crate::record::Record;
use crate::work::Condition;
use serde_json::value::RawValue;
use serde_json::{Map, Value};
use std::collections::{BTreeMap, BTreeSet};
pub use value::ValueCondition;

/// The maximum number of keys, key prefixes and conditions in one filter.
pub const TERMS_MAX: usize = 100;
/// The maximum total size of a filter's keys, key prefixes and conditions, in bytes.
pub const BYTES_MAX: usize = 4 << 10;
/// The maximum number of conditions on the value in one filter. Each can parse the whole value.
pub const VALUE_CONDITIONS_MAX: usize = 8;

/// Selects the records that a read or a stream returns. The default filter matches every record.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Filter {
    /// A record must have one of these keys, or a key with one of `key_prefixes`. If both sets are
    /// empty, the key does not matter.
    pub keys: BTreeSet<String>,
    /// See `keys`.
    pub key_prefixes: BTreeSet<String>,
    /// A record must also meet all of these conditions.
    pub conditions: Vec<Condition>,
    /// A record's value must also meet all of these conditions. Streams do not accept them.
    pub values: Vec<ValueCondition>,
}

impl Filter {
    /// Returns whether the filter matches every record.
    pub fn is_empty(&self) -> bool {
        !self.restricts_keys() && !self.has_conditions()
    }

    /// Returns whether the filter has more than keys and key prefixes.
    pub fn has_conditions(&self) -> bool {
        !self.conditions.is_empty() || !self.values.is_empty()
    }

    /// Adds a condition in the syntax of [`parse_condition`] or of [`ValueCondition`].
    ///
    /// # Errors
    /// Fails with a message for the user if the text has another form, or is probably a mistake.
    pub fn add_condition(&mut self, text: &str) -> Result<(), String> {
        if text.starts_with("value") {
            self.values.push(text.parse()?);
        } else {
            self.conditions.push(parse_condition(text)?);
        }
        Ok(())
    }

    /// Returns whether the filter has keys or key prefixes.
    pub fn restricts_keys(&self) -> bool {
        !self.keys.is_empty() || !self.key_prefixes.is_empty()
    }

    /// Returns whether `key` passes the filter's keys and key prefixes. Ignores the conditions.
    pub fn allows_key(&self, key: Option<&[u8]>) -> bool {
        let is_listed = |key: &[u8]| {
            let mut prefixes = self.key_prefixes.iter();
            std::str::from_utf8(key).is_ok_and(|key| self.keys.contains(key))
                || prefixes.any(|prefix| key.starts_with(prefix.as_bytes()))
        };
        !self.restricts_keys() || key.is_some_and(is_listed)
    }

    /// Returns whether a record matches.
    pub fn matches_record(&self, record: &Record<'_>) -> bool {
        self.matches(record.key, record.headers) && self.values.iter().all(|it| it.holds(record))
    }

    /// Returns whether a record with this key and these headers, as stored JSON, matches. Ignores
    /// the conditions on the value.
    pub fn matches(&self, key: Option<&[u8]>, headers: &[u8]) -> bool {
        let headers = || header_texts(parse_headers(headers));
        self.allows_key(key)
            && (self.conditions.is_empty() || conditions_hold(&self.conditions, key, &headers()))
    }

    /// Returns whether the filter is within [`TERMS_MAX`], [`BYTES_MAX`] and
    /// [`VALUE_CONDITIONS_MAX`].
    pub fn is_within_limits(&self) -> bool {
        let terms = self.query();
        let bytes: usize = terms.iter().map(|(_, text)| text.len()).sum();
        terms.len() <= TERMS_MAX && bytes <= BYTES_MAX && self.values.len() <= VALUE_CONDITIONS_MAX
    }

    /// Returns the query parameters that express this filter.
    pub fn query(&self) -> Vec<(&'static str, String)> {
        let keys = self.keys.iter().map(|key| ("key", key.clone()));
        let prefixes = self.key_prefixes.iter();
        let prefixes = prefixes.map(|prefix| ("key_prefix", prefix.clone()));
        let conditions = self.conditions.iter().flat_map(condition_texts);
        let conditions = conditions.chain(self.values.iter().map(ToString::to_string));

        keys.chain(prefixes)
            .chain(conditions.map(|text| ("filter", text)))
            .collect()
    }
}

/// Parses a record's stored headers. A record without headers has an empty map. A number that would
/// be printed differently than it was sent, such as `1.10` or one of 30 digits, becomes its text.
pub fn parse_headers(json: &[u8]) -> Map<String, Value> {
    if json.is_empty() {
        return Map::new();
    }
    let raw: BTreeMap<String, &RawValue> = serde_json::from_slice(json).unwrap_or_default();
    let parse = |text: &str| match serde_json::from_str(text) {
        Ok(Value::Number(number)) if number.to_string() != text => text.into(),
        parsed => parsed.unwrap_or_else(|_| text.into()),
    };
    Map::from_iter(raw.into_iter().map(|(name, it)| (name, parse(it.get()))))
}

/// Replaces each header that is not a string with its JSON text.
pub fn header_texts(mut headers: Map<String, Value>) -> Map<String, Value> {
    for value in headers.values_mut().filter(|value| !value.is_string()) {
        *value = Value::String(value.to_string());
    }
    headers
}

/// Returns whether a record meets all conditions. A header that is not a string is compared as JSON.
/// Pass the result of [`header_texts`], or such a header is serialized again for each condition.
pub fn conditions_hold(
    conditions: &[Condition],
    key: Option<&[u8]>,
    headers: &Map<String, Value>,
) -> bool {
    conditions.iter().all(|condition| match &condition.header {
        None => condition.fits(key),
        Some(name) => match headers.get(name) {
            Some(Value::String(text)) => condition.fits(Some(text.as_bytes())),
            Some(other) => condition.fits(Some(other.to_string().as_bytes())),
            None => false,
        },
    })
}

/// Parses `header:NAME=TEXT`, `header:NAME^=TEXT`, `key=TEXT` or `key^=TEXT`.
///
/// # Errors
/// Fails with a message for the user if the text has another form, or is probably a mistake.
pub fn parse_condition(text: &str) -> Result<Condition, String> {
    const USAGE: &str = "use header:NAME=TEXT, header:NAME^=TEXT, key=TEXT or key^=TEXT";

    if text.starts_with("value") {
        return Err(format!("values cannot be filtered here: {USAGE}"));
    }
    let (what, wanted) = text.split_once('=').ok_or(USAGE)?;
    let (what, is_prefix) = what
        .strip_suffix('^')
        .map_or((what, false), |what| (what, true));
    if let Some(reason) = likely_mistake(what, wanted) {
        return Err(format!("{reason}; {USAGE}"));
    }

    let header = match what.strip_prefix("header:") {
        Some("") => return Err(USAGE.to_owned()),
        None if what != "key" => return Err(USAGE.to_owned()),
        header => header.map(str::to_owned),
    };
    Ok(Condition {
        header,
        equals: (!is_prefix).then(|| wanted.to_owned()),
        prefix: is_prefix.then(|| wanted.to_owned()),
    })
}

/// Describes an unsupported operator or stray quotes in a condition. Such characters would be
/// matched literally, so the condition would match nothing and every record would be skipped.
fn likely_mistake(what: &str, wanted: &str) -> Option<&'static str> {
    const QUOTES: [char; 2] = ['"', '\''];
    let name = what.strip_prefix("header:").unwrap_or(what);
    let quoted = |text: &str| text.len() > 1 && text.starts_with(QUOTES) && text.ends_with(QUOTES);

    if name.ends_with(['!', '<', '>', '~', '*', '$', '|', '+', '?', ':', '^'])
        || wanted.starts_with(['=', '~'])
    {
        Some("the only operators are = and ^=")
    } else if name.trim() != name || wanted.trim() != wanted {
        Some("spaces around the name or the text are not allowed")
    } else if quoted(name) || quoted(wanted) {
        Some("quotes around the name or the text are not allowed")
    } else {
        None
    }
}

/// Writes a condition in the syntax of [`parse_condition`], with one text for each operator.
fn condition_texts(condition: &Condition) -> Vec<String> {
    let what = match &condition.header {
        Some(name) => format!("header:{name}"),
        None => "key".to_owned(),
    };

    match (&condition.equals, &condition.prefix) {
        (Some(whole), Some(prefix)) => vec![format!("{what}={whole}"), format!("{what}^={prefix}")],
        (Some(whole), None) => vec![format!("{what}={whole}")],
        (None, prefix) => vec![format!("{what}^={}", prefix.as_deref().unwrap_or_default())],
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn filter(keys: &[&str], prefixes: &[&str], conditions: &[&str]) -> Filter {
        Filter {
            keys: keys.iter().map(|key| (*key).to_owned()).collect(),
            key_prefixes: prefixes.iter().map(|key| (*key).to_owned()).collect(),
            conditions: conditions
                .iter()
                .map(|text| parse_condition(text).unwrap())
                .collect(),
            values: Vec::new(),
        }
    }

    #[test]
    fn a_record_needs_one_of_the_keys_and_all_conditions() {
        let filter = filter(&["a"], &["eu/"], &["header:kind=order", "header:n^=1"]);
        let both = br#"{"kind":"order","n":12}"#;

        assert!(filter.matches(Some(b"a"), both));
        assert!(filter.matches(Some(b"eu/\xff"), both));
        assert!(!filter.matches(Some(b"ab"), both));
        assert!(!filter.matches(None, both));
        assert!(!filter.matches(Some(b"a"), br#"{"kind":"order"}"#));
        assert!(!filter.matches(Some(b"a"), b""));
        assert!(Filter::default().matches(None, b""));
    }

    #[test]
    fn a_number_in_a_header_is_compared_as_it_was_sent() {
        for number in ["1.10", "1e999", "123456789012345678901234567890", "7"] {
            let filter = filter(&[], &[], &[&format!("header:n={number}")]);
            assert!(filter.matches(None, format!(r#"{{"n":{number}}}"#).as_bytes()));
        }
    }

    #[test]
    fn the_query_has_the_texts_that_were_parsed() {
        let query = filter(&["a"], &["b/"], &["header:x=1=2", "key^=b/c"]).query();
        let query: Vec<_> = query.iter().map(|(name, text)| (*name, &**text)).collect();

        let expected = [
            ("key", "a"),
            ("key_prefix", "b/"),
            ("filter", "header:x=1=2"),
            ("filter", "key^=b/c"),
        ];
        assert_eq!(query, expected);
    }

    #[test]
    fn a_condition_that_could_never_match_as_meant_is_rejected() {
        for text in ["kind=a", "header:=a", "key!=a", "key==a", "key='a'", "key"] {
            assert!(parse_condition(text).is_err(), "{text}");
        }
    }
}
