//! Copies records so that a copy looks identical to its original to both HTTP and Kafka clients.
//!
//! Converting a Kafka record to Pubsub's own format, the plain form, loses the producer's
//! timestamp, the order of the headers, and the distinction between raw text and a JSON string.
//! [`KafkaForm`] holds exactly that information. A copy can therefore be edited in its plain form
//! and then stored as a Kafka record again.

use super::kafka::{self, KafkaRecord, Writer, headers};
use super::marks::Conversion;
use super::{Batch, BatchBuilder, BatchError, KafkaForm, Record, ValueKind};
use crate::ids::{LeaderEpoch, Offset};
use serde::Deserialize;
use serde::de::{Deserializer, MapAccess, Visitor};

use serde_json::value::RawValue;
use std::borrow::Cow;
use std::ops::Range;

impl Batch {
    /// Returns a `KafkaForm` for each record whose offset is in `wanted`. The result is empty
    /// unless this is a Kafka batch.
    ///
    /// # Errors
    /// Same as [`Batch::plain`].
    pub fn kafka_forms(
        &self,
        wanted: Range<Offset>,
    ) -> Result<Vec<(Offset, KafkaForm)>, BatchError> {
        let mut forms = Vec::new();
        if !self.is_kafka() {
            return Ok(forms);
        }
        for record in kafka::records(&self.kafka_body()?, self.delta_of(wanted.start)) {
            let record = record?;
            let offset = self.base_offset() + u64::from(record.delta);
            if offset >= wanted.end {
                break;
            }
            let (_, _, plain) = record.plain(Conversion::Strings);
            let form = KafkaForm {
                timestamp_ms: self.kafka_timestamp_ms(&record),
                text: record.value.is_some_and(|value| *value != *plain),
                json_null: record.value == Some(b"null".as_slice()),
                header_order: record
                    .headers
                    .iter()
                    .map(|(name, _)| name.to_owned())
                    .collect(),
            };
            forms.push((offset, form));
        }
        Ok(forms)
    }

    /// Converts a batch in Pubsub's own format to a Kafka batch with the same producer. `forms`
    /// holds the `KafkaForm` of each record.
    ///
    /// # Errors
    /// [`BatchError::Limits`] if the result is too large, [`BatchError::Frame`] if a form is
    /// missing.
    pub fn in_kafka_form(&self, forms: &[&KafkaForm]) -> Result<Self, BatchError> {
        let first_ms = forms.first().map_or(0, |form| form.timestamp_ms);
        let max_ms = forms
            .iter()
            .map(|form| form.timestamp_ms)
            .fold(first_ms, i64::max);
        let mut out = Writer::new(self.bytes.len());
        let mut reader = headers::Reader::new();
        for (delta, record) in (0..).zip(self.records()) {
            let form = forms
                .get(delta as usize)
                .ok_or(BatchError::Frame { frame: delta })?;
            let value = record.kafka_value(form);
            let headers = reader.read(record.headers, &form.header_order);
            let timestamp_delta = form.timestamp_ms.wrapping_sub(first_ms);
            let key = record.key;
            out.push(&KafkaRecord {
                delta,
                timestamp_delta,
                key,
                value: value.as_deref(),
                headers,
            });
        }
        let count = self.count();
        let producer = self.producer();
        let builder = BatchBuilder {
            frames: out.finish(count, first_ms, max_ms),
            count,
            producer,
            flags: kafka::FLAGS,
        };
        builder.build(
            self.base_offset(),
            self.leader_epoch(),
            self.base_timestamp_ms(),
        )
    }
}

impl<'a> Record<'a> {
    /// Returns the value of the Kafka record that this one is a copy of.
    pub fn kafka_value(&self, form: &KafkaForm) -> Option<Cow<'a, [u8]>> {
        if self.kind == ValueKind::None {
            return form.json_null.then_some(b"null".into());
        }
        let text = form.text.then(|| self.string()).flatten();
        Some(text.unwrap_or(self.unmarked_value().into()))
    }

    /// Returns a batch with a copy of the record. Pass `form` if the original is a Kafka record.
    /// The headers in `set` are added after the record's own headers, and replace any with the same
    /// name. An entry of `set` without a value removes that header.
    ///
    /// # Errors
    /// [`BatchError::Limits`] if the copy does not fit into a batch.
    pub fn copy(
        &self,
        form: Option<&KafkaForm>,
        set: &[(&str, Option<String>)],
    ) -> Result<Batch, BatchError> {
        let is_kept = |name: &str| set.iter().all(|(other, _)| *other != name);
        let quoted = |text: &str| serde_json::to_string(text).expect("any text is a string");
        let Members(own) = serde_json::from_slice(self.headers).unwrap_or_default();
        let own = own.iter().filter(|(name, _)| is_kept(name));
        let own = own.map(|(name, value)| format!("{}:{}", quoted(name), value.get()));
        let added = set.iter().filter_map(|(name, value)| {
            Some(format!("{}:{}", quoted(name), quoted(value.as_ref()?)))
        });
        let members = own.chain(added).collect::<Vec<_>>().join(",");
        let headers = if members.is_empty() {
            members
        } else {
            format!("{{{members}}}")
        };
        let mut builder = BatchBuilder::new();
        builder.push(self.key, headers.as_bytes(), self.kind, self.value);
        let plain = builder.build(0, LeaderEpoch::default(), 0)?;
        let Some(mut form) = form.cloned() else {
            return Ok(plain);
        };
        form.header_order.retain(|name| is_kept(name));
        plain.in_kafka_form(&[&form])
    }
}

/// The members of a JSON object, in order and with their values as they were written.
#[derive(Default)]
struct Members<'a>(Vec<(String, &'a RawValue)>);

impl<'de> Deserialize<'de> for Members<'de> {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        from.deserialize_map(Self::default())
    }
}

impl<'de> Visitor<'de> for Members<'de> {
    type Value = Self;

    fn expecting(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("an object")
    }

    fn visit_map<A: MapAccess<'de>>(mut self, mut map: A) -> Result<Self, A::Error> {
        while let Some(member) = map.next_entry()? {
            self.0.push(member);
        }
        Ok(self)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use proptest::prelude::*;

    fn bytes() -> impl Strategy<Value = Option<Vec<u8>>> {
        let texts = [
            "null",
            "\"a\"",
            "a",
            "",
            " 1",
            "{\n\"a\": 1.0}",
            "1e999",
            r#"{"base64":"AA=="}"#,
            "[]",
        ];
        let text = prop::sample::select(texts.to_vec()).prop_map(|text| text.as_bytes().to_vec());
        prop::option::of(prop_oneof![text, prop::collection::vec(any::<u8>(), 0..6)])
    }

    proptest! {
        #[test]
        fn a_kafka_batch_is_rebuilt_from_its_plain_records_and_their_forms(
            records in prop::collection::vec(
                (bytes(), bytes(), prop::collection::vec(("[ab\"]?", bytes()), 0..5), -1_i64..1_000), 1..5,
            ),
        ) {
            let mut out = Writer::new(0);
            let first_ms = records[0].3;
            for (delta, (key, value, all, ms)) in (0..).zip(&records) {
                let all = all.iter().map(|(name, value)| (name.as_str(), value.as_deref()));
                let key = key.as_deref();
                let value = value.as_deref();
                let headers = all.collect();
                out.push(&KafkaRecord { delta, timestamp_delta: ms - first_ms, key, value, headers });
            }
            let max_ms = records.iter().map(|record| record.3).max().unwrap();
            let sent = out.finish(u32::try_from(records.len()).unwrap(), first_ms, max_ms);
            let stored = Batch::of_kafka(&sent).unwrap().0.placed(40, LeaderEpoch(1), 7);
            let forms = stored.kafka_forms(0..100).unwrap();
            let forms: Vec<_> = forms.iter().map(|(_, form)| form).collect();
            prop_assert_eq!(stored.plain().unwrap().in_kafka_form(&forms).unwrap(), stored);
        }
    }

    #[test]
    fn a_copy_keeps_the_order_and_text_of_headers_and_replaces_those_that_are_set() {
        let headers = br#"{"z":1.10,"old":"x","a":12345678901234567890123,"gone":1}"#;
        let record = Record {
            offset: 0,
            timestamp_ms: 0,
            key: None,
            headers,
            kind: ValueKind::None,
            value: b"",
        };
        let copy = record
            .copy(None, &[("old", Some("new".to_owned())), ("gone", None)])
            .unwrap();
        let copied = copy.records().next().unwrap().headers;
        assert_eq!(
            str::from_utf8(copied).unwrap(),
            r#"{"z":1.10,"a":12345678901234567890123,"old":"new"}"#
        );
    }
}
