//! Deserializes request JSON, and reports the location of errors.

use crate::http::serve::names::not_known;
use crate::service::error::{ServiceError, ServiceResult, UNKNOWN_FIELD};
use pubsub_core::record::exceeds_json_elements;
use serde::Deserialize;
use serde::de::{Deserializer, Error, SeqAccess, Visitor};
use serde_path_to_error::Segment;
use std::fmt;
use std::marker::PhantomData;

/// A list of at most `MOST` items. Parsing stops at the first item over the limit.
pub(crate) struct AtMost<T, const MOST: usize>(pub(crate) Vec<T>);

impl<T, const MOST: usize> Default for AtMost<T, MOST> {
    fn default() -> Self {
        Self(Vec::new())
    }
}

impl<'de, T: Deserialize<'de>, const MOST: usize> Deserialize<'de> for AtMost<T, MOST> {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        from.deserialize_seq(AtMostVisitor(PhantomData))
    }
}

struct AtMostVisitor<T, const MOST: usize>(PhantomData<T>);

impl<'de, T: Deserialize<'de>, const MOST: usize> Visitor<'de> for AtMostVisitor<T, MOST> {
    type Value = AtMost<T, MOST>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "a list of at most {MOST}")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut list: A) -> Result<Self::Value, A::Error> {
        let mut items = Vec::new();
        while let Some(item) = list.next_element()? {
            if items.len() == MOST {
                let msg = format!(
                    "this array is too long: at most {MOST} entries are allowed per request"
                );
                return Err(A::Error::custom(msg));
            }
            items.push(item);
        }
        Ok(AtMost(items))
    }
}

/// Refuses JSON that would take too much memory to decode. `at` is its location in the request.
pub(crate) fn check_elements(text: &[u8], most: usize, at: &[&str]) -> ServiceResult<()> {
    if exceeds_json_elements(text, most) {
        let msg = format!("at most {most} elements and names are allowed: send fewer per request");
        return Err(ServiceError::field("too_long", at, msg));
    }
    Ok(())
}

/// Converts a `serde_json` error into a validation error with its location.
pub(crate) fn json_fault(error: &serde_json::Error, at: &[&str]) -> ServiceError {
    let text = error.to_string();
    if error.is_syntax() || error.is_eof() {
        return ServiceError::field("json_invalid", at, format!("JSON decode error: {text}"));
    }
    if let Some(names) = text.strip_prefix("unknown field `") {
        // The serde error message lists the unknown field first and then the known fields, each in
        // backticks.
        let mut names = names.split('`').step_by(2);
        let field = names.next().unwrap_or_default();
        let known: Vec<&str> = names.filter(|name| !name.contains(' ')).collect();
        let at = at.strip_suffix(&[field]).unwrap_or(at);
        let loc = [at, &[field]].concat();
        return ServiceError::field(
            UNKNOWN_FIELD,
            &loc,
            not_known("field", field, known.iter().copied()),
        );
    }
    match text
        .strip_prefix("missing field `")
        .and_then(|rest| rest.split('`').next())
    {
        Some(field) => ServiceError::field(
            "missing",
            &[at, &[field]].concat(),
            "this field is required",
        ),
        None => ServiceError::field("value_error", at, text),
    }
}

/// Deserializes a value from text or from an already parsed value. `at` is its location in the
/// request.
///
/// # Errors
/// 422 with the location of the error, down to the innermost field.
pub(crate) fn read_value<'de, T, D>(from: D, at: &[&str]) -> ServiceResult<T>
where
    T: Deserialize<'de>,
    D: Deserializer<'de, Error = serde_json::Error>,
{
    serde_path_to_error::deserialize(from).map_err(|error| {
        let inner = error.path().iter().filter_map(|segment| match segment {
            Segment::Seq { index } => Some(index.to_string()),
            Segment::Map { key } => Some(key.clone()),
            Segment::Enum { variant } => Some(variant.clone()),
            Segment::Unknown => None,
        });
        let inner: Vec<String> = inner.collect();
        let at: Vec<&str> = at
            .iter()
            .copied()
            .chain(inner.iter().map(String::as_str))
            .collect();
        json_fault(error.inner(), &at)
    })
}
