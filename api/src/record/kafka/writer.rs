//! Encoding records as a Kafka batch.

use super::{HEAD, KafkaRecord, headers, put_bytes, put_varint, sign};
use crate::record::Batch;
use bytes::{BufMut, Bytes, BytesMut};

/// Writes a batch in Kafka's format, without compression or a producer id, because readers need
/// neither.
pub(in crate::record) struct Writer {
    out: Vec<u8>,
    /// A buffer for the current record, needed because the record's length precedes it.
    record: Vec<u8>,
    count: u32,
}

impl Writer {
    pub(in crate::record) fn new(capacity: usize) -> Self {
        let mut out = Vec::with_capacity(HEAD + capacity);
        out.resize(HEAD, 0);
        Self {
            out,
            record: Vec::new(),
            count: 0,
        }
    }

    pub(in crate::record) fn push(&mut self, record: &KafkaRecord<'_>) {
        let out = &mut self.record;
        out.clear();
        out.push(0);
        put_varint(out, record.timestamp_delta);
        put_varint(out, record.delta.into());
        put_bytes(out, record.key);
        put_bytes(out, record.value);
        record.headers.write(out);
        put_bytes(&mut self.out, Some(&self.record));
        self.count += 1;
    }

    /// Finishes the batch. `span` is the number of offsets that it covers.
    pub(in crate::record) fn finish(
        mut self,
        span: u32,
        first_timestamp_ms: i64,
        max_timestamp_ms: i64,
    ) -> BytesMut {
        let mut head = &mut self.out[16..HEAD];
        head.put_u8(2);
        head.put_u32(0);
        head.put_u16(0);
        head.put_u32(span - 1);
        head.put_i64(first_timestamp_ms);
        head.put_i64(max_timestamp_ms);
        head.put_i64(-1);
        head.put_i16(-1);
        head.put_i32(-1);
        head.put_u32(self.count);
        sign(&mut self.out);
        Bytes::from(self.out).into()
    }
}

/// Encodes an uncompressed Pubsub batch as a Kafka batch that covers `span` offsets.
pub(super) fn write_batch(plain: &Batch, span: u32) -> BytesMut {
    let first = plain
        .records()
        .next()
        .map_or(0, |record| record.timestamp_ms);
    let mut out = Writer::new(plain.bytes().len());
    let mut reader = headers::Reader::new();
    for record in plain.records() {
        let headers = reader.read(record.headers, &[]);
        out.push(&KafkaRecord {
            delta: u32::try_from(record.offset - plain.base_offset()).expect("within a batch"),
            timestamp_delta: record.timestamp_ms - first,
            key: record.key,
            value: record.value_bytes().as_deref(),
            headers,
        });
    }
    out.finish(span, first, plain.base_timestamp_ms())
}
