//! Converts between Kafka's list of headers and a JSON object. Values that are not text become
//! `{"base64": "…"}`, and the values of a repeated name become an array.

use super::{put_bytes, put_varint, take_bytes, take_varint};
use crate::filter::parse_headers;
use crate::limits::BATCH_BYTES_MAX;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde_json::Value;
use std::borrow::Cow;
use std::collections::{BTreeMap, VecDeque};

/// The JSON key that wraps a header value that is not text.
const BASE64: &str = "base64";
/// How many bytes one batch may grow by when JSON arrays are expanded into repeated headers. A long
/// name with a long array could otherwise take gigabytes.
const REPEATED_BYTES_MAX: usize = 2 * BATCH_BYTES_MAX;

/// A header's name and value.
type Header<'a> = (&'a str, Option<&'a [u8]>);

/// The headers of a record, kept in Kafka's encoding to save memory. An empty header takes two
/// bytes in this encoding, and would take 16 times as much in a parsed list.
#[derive(Default)]
pub(in crate::record) struct Headers<'a> {
    count: u32,
    bytes: Cow<'a, [u8]>,
}

impl<'a> Headers<'a> {
    /// Parses and validates the headers at the end of a record. `bytes` must consist of a count
    /// followed by exactly that many headers.
    pub(super) fn parse(mut bytes: &'a [u8]) -> Option<Self> {
        let count = u32::try_from(take_varint(&mut bytes)?).ok()?;
        let mut rest = bytes;
        (0..count).try_for_each(|_| take_header(&mut rest).map(drop))?;
        rest.is_empty().then_some(Self {
            count,
            bytes: bytes.into(),
        })
    }

    pub(in crate::record) fn write(&self, out: &mut Vec<u8>) {
        put_varint(out, self.count.into());
        out.extend_from_slice(&self.bytes);
    }

    pub(super) fn count(&self) -> u32 {
        self.count
    }

    pub(in crate::record) fn iter(&self) -> impl Iterator<Item = Header<'_>> {
        let mut rest = &*self.bytes;
        std::iter::from_fn(move || take_header(&mut rest))
    }

    fn push(&mut self, name: &str, value: Option<&[u8]>) {
        put_bytes(self.bytes.to_mut(), Some(name.as_bytes()));
        put_bytes(self.bytes.to_mut(), value);
        self.count += 1;
    }

    /// Returns the headers as a JSON object sorted by name, or no bytes if there are no headers.
    /// Uses four bytes of memory per header in addition to the output.
    pub(super) fn to_json(&self) -> Vec<u8> {
        let mut starts = Vec::with_capacity(self.count as usize);
        let mut rest = &*self.bytes;
        for _ in 0..self.count {
            starts.push(u32::try_from(self.bytes.len() - rest.len()).expect("bounded by limits"));
            take_header(&mut rest);
        }
        let name = |start: &u32| take_bytes(&mut &self.bytes[*start as usize..]);
        let header =
            |start: &u32| take_header(&mut &self.bytes[*start as usize..]).expect("it was parsed");
        starts.sort_unstable_by_key(|start| (name(start), *start));
        let mut out = Vec::new();
        for same in starts.chunk_by(|a, b| name(a) == name(b)) {
            out.push(if out.is_empty() { b'{' } else { b',' });
            put_text(&mut out, header(&same[0]).0);
            out.extend_from_slice(if same.len() > 1 { b":[" } else { b":" });
            for start in same {
                put_value(&mut out, header(start).1);
                out.push(b',');
            }
            out.pop();
            out.extend((same.len() > 1).then_some(b']'));
        }
        out.extend((self.count > 0).then_some(b'}'));
        out
    }
}

#[cfg(test)]
impl<'h> FromIterator<Header<'h>> for Headers<'_> {
    fn from_iter<I: IntoIterator<Item = Header<'h>>>(headers: I) -> Self {
        let mut all = Self::default();
        headers
            .into_iter()
            .for_each(|(name, value)| all.push(name, value));
        all
    }
}

fn take_header<'a>(rest: &mut &'a [u8]) -> Option<Header<'a>> {
    Some((str::from_utf8(take_bytes(rest)??).ok()?, take_bytes(rest)?))
}

fn put_text(out: &mut Vec<u8>, text: &str) {
    serde_json::to_writer(out, text).expect("any text is a string");
}

fn put_value(out: &mut Vec<u8>, value: Option<&[u8]>) {
    match value.map(|value| (value, str::from_utf8(value))) {
        None => out.extend_from_slice(b"null"),
        Some((_, Ok(text))) => put_text(out, text),
        Some((bytes, Err(_))) => {
            out.extend(format!(r#"{{"{BASE64}":"{}"}}"#, STANDARD.encode(bytes)).bytes())
        }
    }
}

/// Converts the JSON headers of the records in one batch to Kafka headers. It limits how much the
/// batch grows when JSON arrays are expanded into repeated headers.
pub(in crate::record) struct Reader {
    repeated_bytes_left: usize,
}

impl Reader {
    pub(in crate::record) fn new() -> Self {
        Self {
            repeated_bytes_left: REPEATED_BYTES_MAX,
        }
    }

    /// Converts the JSON headers of one record to Kafka headers. The headers that are listed in
    /// `order` come first, in that order, followed by all remaining headers.
    pub(in crate::record) fn read(&mut self, json: &[u8], order: &[String]) -> Headers<'static> {
        let mut all = Headers::default();
        if json.is_empty() {
            return all;
        }
        let mut by_name: BTreeMap<String, VecDeque<Value>> = BTreeMap::new();
        for (name, value) in parse_headers(json) {
            let values = match value {
                Value::Array(list) if self.may_repeat(&name, list.len()) => list.into(),
                one => [one].into(),
            };
            by_name.insert(name, values);
        }
        for name in order {
            if let Some(value) = by_name.get_mut(name).and_then(VecDeque::pop_front) {
                all.push(name, header_bytes(value).as_deref());
            }
        }
        for (name, values) in by_name {
            values
                .into_iter()
                .for_each(|value| all.push(&name, header_bytes(value).as_deref()));
        }
        all
    }

    fn may_repeat(&mut self, name: &str, times: usize) -> bool {
        let left = self
            .repeated_bytes_left
            .checked_sub(name.len().saturating_mul(times));
        self.repeated_bytes_left = left.unwrap_or(self.repeated_bytes_left);
        left.is_some()
    }
}

/// Converts a JSON value to a header value. Strings lose their quotes, `null` becomes a null value,
/// base64 wrappers are decoded, and other values become JSON text.
#[doc(hidden)]
pub fn header_bytes(value: Value) -> Option<Vec<u8>> {
    match value {
        Value::Null => None,
        Value::String(text) => Some(text.into_bytes()),
        Value::Object(ref one) if one.len() == 1 => {
            let packed = one
                .get(BASE64)
                .and_then(Value::as_str)
                .and_then(|text| STANDARD.decode(text).ok());
            Some(packed.unwrap_or_else(|| value.to_string().into_bytes()))
        }
        other => Some(other.to_string().into_bytes()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn headers_become_an_object_sorted_by_name_with_lists_for_repeats(
            all in prop::collection::vec(("[ab\"é\n]{0,2}", prop::option::of(prop::collection::vec(any::<u8>(), 0..3))), 0..40),
        ) {
            let mut lists = BTreeMap::<&str, Vec<Value>>::new();
            for (name, value) in &all {
                lists.entry(name).or_default().push(value.as_deref().map_or(Value::Null, |bytes| {
                    str::from_utf8(bytes).map_or_else(|_| serde_json::json!({BASE64: STANDARD.encode(bytes)}), Value::from)
                }));
            }
            let member = |(name, mut list): (&str, Vec<Value>)| {
                (name.to_owned(), if list.len() == 1 { list.remove(0) } else { list.into() })
            };
            let expected = Value::Object(lists.into_iter().map(member).collect()).to_string();
            let headers: Headers<'_> = all.iter().map(|(name, value)| (name.as_str(), value.as_deref())).collect();
            let json = String::from_utf8(headers.to_json()).unwrap();
            prop_assert_eq!(json.as_str(), if all.is_empty() { "" } else { &expected });
        }
    }

    #[test]
    fn a_number_keeps_its_digits() {
        let headers = Reader::new().read(br#"{"id":123456789012345678901234567890}"#, &[]);
        let digits = b"123456789012345678901234567890".as_slice();
        assert_eq!(Vec::from_iter(headers.iter()), [("id", Some(digits))]);
    }

    #[test]
    fn a_list_whose_repeated_name_would_be_huge_stays_one_header() {
        let name = "n".repeat(500_000);
        let list = format!("[{}0]", "0,".repeat(200_000));
        let headers =
            Reader::new().read(format!(r#"{{"a":[1,2],"{name}":{list}}}"#).as_bytes(), &[]);
        let values: Vec<_> = headers
            .iter()
            .filter_map(|(_, value)| value.map(<[u8]>::to_vec))
            .collect();
        assert!(values == [b"1".to_vec(), b"2".to_vec(), list.into_bytes()]);
    }
}
