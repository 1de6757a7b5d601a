//! Query parameters. They are parsed without building a map and validated one by one, and all
//! errors are reported together.

use crate::service::error::{ServiceError, ServiceResult};
use crate::service::read::offsets::{has_passed, parse_start};
use pubsub_core::filter::{self, Filter};
use pubsub_core::limits::{POLL_BYTES_MAX, POLL_RECORDS_MAX};
use pubsub_core::peer::Start;
use pubsub_core::wire::error::FieldError;
use pubsub_core::wire::formats::Formats;
use std::borrow::Cow;
use std::str::FromStr;

const RECORDS_DEFAULT: u32 = 100;

/// The query parameters of one request, and the validation errors found so far.
pub(crate) struct Query<'a> {
    pairs: Vec<(Cow<'a, str>, Cow<'a, str>)>,
    faults: Vec<FieldError>,
}

impl<'a> Query<'a> {
    /// Parses the query string of a URI.
    pub(crate) fn parse(text: Option<&'a str>) -> Self {
        let pieces = text
            .unwrap_or_default()
            .split('&')
            .filter(|piece| !piece.is_empty());
        let pairs = pieces
            .map(|piece| {
                let (name, value) = piece.split_once('=').unwrap_or((piece, ""));
                (decode(name), decode(value))
            })
            .collect();
        Self {
            pairs,
            faults: vec![],
        }
    }

    /// Reads `max_records` and `max_bytes`.
    pub(crate) fn limits(&mut self) -> (u32, usize) {
        let records = self
            .number("max_records", 1, POLL_RECORDS_MAX)
            .unwrap_or(RECORDS_DEFAULT);
        let bytes = self
            .number("max_bytes", 1, u64::MAX)
            .and_then(|bytes| usize::try_from(bytes).ok());
        (records, bytes.unwrap_or(POLL_BYTES_MAX).min(POLL_BYTES_MAX))
    }

    /// Returns the name and value of every parameter in request order, including repeated and empty
    /// parameters.
    pub(crate) fn given(&self) -> impl Iterator<Item = (&str, &str)> {
        self.pairs
            .iter()
            .map(|(name, value)| (name.as_ref(), value.as_ref()))
    }

    /// Returns a parameter's value, or `None` if it is missing or empty. If the parameter is
    /// repeated, the last value is used.
    pub(crate) fn text(&self, name: &str) -> Option<&str> {
        let pair = self.pairs.iter().rev().find(|(key, _)| key == name);
        pair.map(|(_, value)| value.as_ref())
            .filter(|value| !value.is_empty())
    }

    /// Records a validation error for a parameter.
    pub(crate) fn fault(&mut self, kind: &str, name: &str, msg: impl Into<String>) {
        let loc = vec!["query".to_owned(), name.to_owned()];
        self.faults.push(FieldError {
            kind: kind.to_owned(),
            loc,
            msg: msg.into(),
        });
    }

    /// Returns a parameter's text, or records an error if it is missing.
    pub(crate) fn required(&mut self, name: &str) -> &str {
        if self.text(name).is_none() {
            self.fault("missing", name, format!("add ?{name}=…"));
        }
        self.text(name).unwrap_or_default()
    }

    /// Converts the parameter `name` to a `T`. Returns `None` if the parameter is missing or
    /// invalid, and records a validation error if it is invalid.
    pub(crate) fn checked<T>(&mut self, name: &str) -> Option<T>
    where
        T: for<'t> TryFrom<&'t str, Error = pubsub_core::ids::InvalidName>,
    {
        match T::try_from(self.text(name)?) {
            Ok(value) => Some(value),
            Err(error) => {
                self.fault("value_error", name, error.to_string());
                None
            }
        }
    }

    /// Parses the parameter `name` as a whole number within `least..=most`. Returns `None` if the
    /// parameter is missing or invalid, and records a validation error if it is invalid.
    pub(crate) fn number<T>(&mut self, name: &str, least: T, most: T) -> Option<T>
    where
        T: FromStr + PartialOrd + std::fmt::Display + Copy,
    {
        let text = self.text(name)?;
        match text.parse::<T>().ok() {
            Some(value) if value >= least && value <= most => Some(value),
            parsed => {
                let digits = text.strip_prefix(['-', '+']).unwrap_or(text);
                let whole = !digits.is_empty() && digits.bytes().all(|byte| byte.is_ascii_digit());
                let kind = match (
                    whole,
                    text.starts_with('-') || parsed.is_some_and(|value| value < least),
                ) {
                    (false, _) => "int_parsing",
                    (true, true) => "greater_than_equal",
                    (true, false) => "less_than_equal",
                };
                let msg = format!("this parameter must be a whole number from {least} to {most}");
                self.fault(kind, name, msg);
                None
            }
        }
    }

    /// Looks up the parameter `name` in `choices`, and returns the matching value. If nothing
    /// matches, records a validation error with the message `msg`.
    pub(crate) fn choice<T: Copy>(
        &mut self,
        name: &str,
        choices: &[(&str, T)],
        msg: &str,
    ) -> Option<T> {
        let text = self.text(name)?;
        let chosen = choices.iter().find(|(choice, _)| *choice == text);
        if chosen.is_none() {
            self.fault("enum", name, msg);
        }
        chosen.map(|(_, value)| *value)
    }

    /// Parses the parameter `name` as a boolean. `true`, `1`, `yes` and `on` mean true. `false`,
    /// `0`, `no` and `off` mean false, and so does a missing parameter. Any other value records a
    /// validation error.
    pub(crate) fn flag(&mut self, name: &str) -> bool {
        let Some(text) = self.text(name) else {
            return false;
        };
        match text.to_ascii_lowercase().as_str() {
            "true" | "1" | "yes" | "on" => true,
            "false" | "0" | "no" | "off" => false,
            _ => {
                self.fault("bool_parsing", name, "use true or false");
                false
            }
        }
    }

    /// Parses the parameter `name` as the position at which to start reading. The default is the
    /// earliest record. Records a validation error if the value is invalid.
    pub(crate) fn start(&mut self, name: &str) -> Start {
        let start = parse_start(self.text(name).unwrap_or("earliest"));
        start.and_then(has_passed).unwrap_or_else(|msg| {
            self.fault("value_error", name, msg);
            Start::Earliest
        })
    }

    /// Reads `last`, which cannot be combined with the parameters `excluded`.
    pub(crate) fn last(&mut self, excluded: &[&str]) -> Option<usize> {
        let count = self.number("last", 1, POLL_RECORDS_MAX as usize)?;
        for name in excluded {
            if self.text(name).is_some() {
                self.fault("value_error", name, format!("omit {name} when last is set"));
            }
        }
        Some(count)
    }

    /// Reads the parameters `key`, `key_prefix` and `filter`, each of which can be repeated.
    pub(crate) fn filter(&mut self) -> Filter {
        let mut filter = Filter::default();
        let mut mistakes = Vec::new();
        for (name, text) in self.given() {
            match name {
                "key" => filter.keys.extend([text.to_owned()]),
                "key_prefix" => filter.key_prefixes.extend([text.to_owned()]),
                "filter" => mistakes.extend(filter.add_condition(text).err()),
                _ => {}
            }
        }

        if !filter.is_within_limits() {
            mistakes.push(format!(
                "a filter can have up to {} keys, key prefixes and conditions, of {} bytes in total, \
                 and up to {} conditions on the value",
                filter::TERMS_MAX,
                filter::BYTES_MAX,
                filter::VALUE_CONDITIONS_MAX
            ));
        }
        for msg in mistakes {
            self.fault("value_error", "filter", msg);
        }
        filter
    }

    /// Reads `value_format` and `key_format`.
    pub(crate) fn formats(&mut self) -> Formats {
        Formats::new(self.parsed("value_format"), self.parsed("key_format"))
    }

    /// Parses the parameter `name`. Returns `None` if the parameter is missing or invalid, and
    /// records a validation error if it is invalid.
    pub(crate) fn parsed<T: FromStr<Err: ToString>>(&mut self, name: &str) -> Option<T> {
        let parsed = self.text(name)?.parse::<T>();
        parsed
            .map_err(|error| self.fault("value_error", name, error.to_string()))
            .ok()
    }

    /// Finishes validation.
    ///
    /// # Errors
    /// 422 with all recorded errors.
    pub(crate) fn finish(self) -> ServiceResult<()> {
        if self.faults.is_empty() {
            Ok(())
        } else {
            Err(ServiceError::fields(self.faults))
        }
    }
}

/// Decodes percent and plus encoding. Invalid UTF-8 is replaced, so that names that contain it are
/// rejected later.
pub(crate) fn decode(text: &str) -> Cow<'_, str> {
    if !text.bytes().any(|byte| byte == b'%' || byte == b'+') {
        return Cow::Borrowed(text);
    }
    Cow::Owned(String::from_utf8_lossy(&percent_decode(&text.replace('+', " "))).into_owned())
}

/// Decodes percent-encoding. A percent sign that starts no valid escape is kept as is.
pub(crate) fn percent_decode(text: &str) -> Vec<u8> {
    let bytes = text.as_bytes();
    let mut out = Vec::with_capacity(bytes.len());
    let mut at = 0;
    while at < bytes.len() {
        let escaped = bytes
            .get(at + 1..at + 3)
            .filter(|two| two.iter().all(u8::is_ascii_hexdigit))
            .and_then(|two| u8::from_str_radix(std::str::from_utf8(two).ok()?, 16).ok());
        match (bytes[at], escaped) {
            (b'%', Some(byte)) => {
                out.push(byte);
                at += 3;
                continue;
            }
            (byte, _) => out.push(byte),
        }
        at += 1;
    }
    out
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    use proptest::prelude::*;
    use proptest::sample::select;
    use pubsub_core::ids::GroupId;
    use pubsub_core::wire::error::Detail;

    #[test]
    fn faults_are_listed_together_and_never_panic() {
        let mut query = Query::parse(Some(
            "max_records=0&timeout_ms=-5&from_offset=1180591620717411303424&partition=x",
        ));
        assert_eq!(query.number::<u32>("max_records", 1, 1000), None);
        assert_eq!(query.number::<u64>("timeout_ms", 0, 60_000), None);
        assert_eq!(query.number::<u64>("from_offset", 0, u64::MAX), None);
        assert_eq!(query.number::<u32>("partition", 0, 999), None);
        query.required("topic");
        let Err(error) = query.finish() else {
            panic!("there are faults")
        };
        let Detail::Fields(fields) = error.0.detail else {
            panic!("a list")
        };
        let kinds: Vec<_> = fields.iter().map(|field| field.kind.as_str()).collect();
        assert_eq!(
            kinds,
            [
                "greater_than_equal",
                "greater_than_equal",
                "less_than_equal",
                "int_parsing",
                "missing"
            ]
        );
    }

    #[test]
    fn an_empty_parameter_counts_as_not_given() {
        assert_eq!(
            Query::parse(Some("group_id=&topic=a+b%2Fc")).text("group_id"),
            None
        );
        assert_eq!(
            Query::parse(Some("group_id=&topic=a+b%2Fc")).text("topic"),
            Some("a b/c")
        );
        assert_eq!(decode("%+5"), "% 5");
    }

    fn parameters() -> impl Strategy<Value = String> {
        let name = prop_oneof![
            9 => select(vec!["partition", "max_records", "timeout_ms", "group_id", "from", "include_history"])
                .prop_map(str::to_owned),
            1 => "[^=&]{0,8}",
        ];
        let value = prop_oneof![
            "[-+]?[0-9]{0,22}",
            "(timestamp:|2026-|earliest|latest|true|off|%[0-9a-g]{0,2}|%f[0-9]|[a-z.+-]){0,5}",
            "\\PC{0,12}",
            "[0-9]{4}-[0-9]{2}-[0-9]{2}[T ][0-9]{2}:[0-9]{2}:[0-9]{2}(\\.[0-9]{1,12})?(Z|[+-][0-9]{2}:[0-9]{2})?",
        ];
        let pair = (name, prop::option::of(value)).prop_map(|(name, value)| match value {
            Some(value) => format!("{name}={value}"),
            None => name,
        });
        prop::collection::vec(pair, 0..8).prop_map(|pairs| pairs.join("&"))
    }

    proptest! {
        #[test]
        fn any_query_is_read_within_its_bounds_or_refused(text in parameters()) {
            let given = Query::parse(Some(&text));
            let mut query = Query::parse(Some(&text));
            let mut read = vec![
                ("partition", query.number("partition", 0, 999_u32).is_some_and(|number| number <= 999)),
                ("max_records", query.number("max_records", 1, 1000_u32).is_some_and(|number| (1..=1000).contains(&number))),
                ("timeout_ms", query.number("timeout_ms", 0, 60_000_u64).is_some_and(|number| number <= 60_000)),
                ("group_id", query.checked::<GroupId>("group_id").is_some_and(|id| query.text("group_id") == Some(id.as_str()))),
            ];
            query.flag("include_history");
            if let Some(start) = query.text("from").map(parse_start) {
                read.push(("from", start.is_ok()));
                query.start("from");
            }
            read.retain(|(name, _)| given.text(name).is_some());
            match query.finish() {
                Ok(()) => prop_assert!(read.iter().all(|(_, read)| *read), "{:?}", read),
                Err(error) => {
                    prop_assert_eq!(error.0.status, 422);
                    let Detail::Fields(fields) = error.0.detail else { panic!("a list") };
                    for (name, read) in read {
                        prop_assert_eq!(read, fields.iter().all(|field| field.loc[1] != name), "{}", name);
                    }
                }
            }
        }

        #[test]
        fn any_text_survives_percent_encoding(text in "\\PC{0,40}") {
            let encoded: String = text.bytes().map(|byte| format!("%{byte:02x}")).collect();
            prop_assert_eq!(decode(&encoded), text);
        }

        #[test]
        fn decoding_takes_anything(text in ".{0,60}") {
            decode(&text);
        }
    }
}
