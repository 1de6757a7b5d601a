//! Applies a topic's format and validation to the values of a publish.

use super::Publish;
use super::body::Body;
use super::json::NewRecord;
use crate::service::error::{ServiceError, ServiceResult, internal};
use crate::service::publish::validation::{self, Invalid, Values};
use bytes::Bytes;
use pubsub_core::ids::Offset;
use pubsub_core::record::{Record, TypedValue, ValueKind};
use pubsub_core::wire::error::ProblemCode;
use pubsub_core::wire::formats::{INVALID_VALUE, ValueFormat};
use std::borrow::Cow;

/// The first invalid record of a request.
pub(super) struct InvalidRecord {
    found: Invalid,
    /// Where the request has the record, as in other validation errors.
    location: Vec<String>,
}

impl InvalidRecord {
    /// Names a record that was checked by itself by its index in the request.
    pub(super) fn move_into_list(&mut self, index: usize) {
        self.location
            .extend(["records".to_owned(), index.to_string()]);
    }

    /// Returns the error for the request, unless the topic only reports invalid records.
    pub(super) fn rejection(&self) -> Option<ServiceError> {
        self.found.is_rejected.then(|| {
            let location = self.location.iter().map(String::as_str);
            let location: Vec<_> = location.chain(["value"]).collect();
            ServiceError::field(INVALID_VALUE, &location, self.found.violation.to_string())
        })
    }
}

impl NewRecord<'_> {
    /// Returns the value as a topic with this format stores it. A copy of a Kafka record says itself
    /// whether its string has quotes.
    pub(super) fn stored_value(&self, format: ValueFormat) -> TypedValue<'_> {
        match self.kafka {
            Some(_) => (self.kind, Cow::Borrowed(&self.value)),
            None => self.as_record().stored_in(format),
        }
    }

    /// Returns what Kafka consumers will receive as the value.
    fn value_bytes(&self, format: ValueFormat) -> Option<Cow<'_, [u8]>> {
        match (&self.kafka, self.stored_value(format)) {
            (Some(form), _) => self.as_record().kafka_value(form),
            (None, (ValueKind::None, _)) => None,
            (None, (_, bytes)) => Some(bytes),
        }
    }

    fn as_record(&self) -> Record<'_> {
        Record {
            offset: 0,
            timestamp_ms: 0,
            key: self.key.as_deref(),
            headers: &self.headers,
            kind: self.kind,
            value: &self.value,
        }
    }
}

impl Publish<'_> {
    pub(super) fn format(&self) -> ValueFormat {
        self.topic.entry.config.value_format
    }

    /// Converts the values of a binary batch as the topic stores them. Other bodies are converted
    /// when their batches are built.
    pub(super) fn formatted_body<'a>(&self, body: Body<'a>) -> ServiceResult<Body<'a>> {
        let format = self.format();
        match &body {
            Body::Batch { sent, plain } => {
                let converted = plain.with_values(|record| record.stored_in(format));
                let converted = converted.map_err(|error| internal("convert values", &error))?;
                match &converted[..] {
                    [same] if same == plain => Ok(body),
                    [other] => Ok(Body::like(sent, other.clone())),
                    _ => Err(ServiceError::new(
                        ProblemCode::RecordTooLarge,
                        "the batch is too large, because each string is stored with one more byte: \
                         send fewer records",
                    )),
                }
            }
            _ => Ok(body),
        }
    }

    /// Checks all values of a request, whose text is `text`.
    pub(super) async fn validate(
        &self,
        body: &Body<'_>,
        text: &Bytes,
    ) -> ServiceResult<Option<InvalidRecord>> {
        let (found, place) = match body {
            Body::One(record) => {
                let found = self.check(std::slice::from_ref(record), text).await?;
                (found, Vec::new())
            }
            Body::Many(records) => {
                let found = self.check(records, text).await?;
                let index = found.as_ref().map_or(0, |it| it.index);
                (found, vec!["records".to_owned(), index.to_string()])
            }
            Body::Lines(lines) => {
                let mut first = None;
                let mut done = 0;
                for records in lines.each_batch() {
                    let found = self.check(&records, text).await?;
                    first = first.or(found.map(|it| Invalid {
                        index: done + it.index,
                        ..it
                    }));
                    done += records.len();
                }
                let line = first.as_ref().map_or(0, |it| lines.number_of(it.index));
                (first, vec![line.to_string()])
            }
            Body::Batch { plain, .. } => {
                let values = Values::Batch(plain.clone(), plain.bytes().len());
                let found =
                    validation::first_invalid(self.app, self.cx, self.topic, values).await?;
                let index = found.as_ref().map_or(0, |it| it.index);
                (found, vec![index.to_string()])
            }
        };

        let location = [vec!["body".to_owned()], place].concat();
        Ok(found.map(|found| InvalidRecord { found, location }))
    }

    async fn check(
        &self,
        records: &[NewRecord<'_>],
        text: &Bytes,
    ) -> ServiceResult<Option<Invalid>> {
        // Most values are slices of the request, which another thread can share.
        let shared = |value: Cow<'_, [u8]>| match text.as_ptr_range().contains(&value.as_ptr()) {
            true => text.slice_ref(&value),
            false => value.into_owned().into(),
        };
        let values = records
            .iter()
            .map(|it| it.value_bytes(self.format()).map(shared));
        let values = Values::Listed(values.collect());
        validation::first_invalid(self.app, self.cx, self.topic, values).await
    }

    /// Logs the request's first invalid record after it was stored. `place_of` returns the partition
    /// and offset of the record with an index.
    pub(super) fn report_invalid(&self, place_of: impl FnOnce(usize) -> Option<(u32, Offset)>) {
        if let Some(InvalidRecord { found, .. }) = self.invalid.filter(|it| !it.found.is_rejected) {
            let place = place_of(found.index);
            validation::report(self.app, &self.topic.name, &found.violation, place);
        }
    }
}
