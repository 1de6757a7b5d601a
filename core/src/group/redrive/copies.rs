//! Keeps the marks on redriven copies valid in backups. Releases before 0.6.0 published such copies.
//! See [`crate::group::work::dead_letters`].

use crate::group::work::dead_letters::{COPY_HEADER, backup_mark, has_valid_mark};
use crate::ids::{LeaderEpoch, Offset};
use crate::record::{Batch, BatchBuilder, BatchError, KafkaForm, Producer, Record};
use std::collections::BTreeMap;

fn marked_batch<'a>(
    records: impl Iterator<Item = (Record<'a>, Option<&'a KafkaForm>)>,
    partition: u32,
) -> Result<Batch, BatchError> {
    let mut builder = BatchBuilder::new();
    let mut forms = Vec::new();
    for (record, form) in records {
        let mark = [(COPY_HEADER, Some(backup_mark(partition, record.offset)))];
        builder.append(&record.copy(None, &mark)?);
        if let Some(mut form) = form.cloned() {
            form.header_order.retain(|name| name != COPY_HEADER);
            forms.push(form);
        }
    }

    let plain = builder.build(0, LeaderEpoch::default(), 0)?;
    if forms.is_empty() {
        return Ok(plain);
    }
    plain.in_kafka_form(&forms.iter().collect::<Vec<_>>())
}

/// Returns the records of a batch that is stored in `partition`, with marks that stay valid in a
/// backup, which omits producers (W4). Records that inherited a mark keep it, and so do copies that
/// were restored before.
///
/// # Errors
/// Fails if the batch is malformed.
pub fn with_backup_marks(stored: &Batch, partition: u32) -> Result<Vec<Batch>, BatchError> {
    // Every batch of a redrive begins a new epoch, so almost no other batch has to be decoded.
    let begins_epoch = |producer: &Producer| producer.epoch > 0 && producer.first_sequence == 0;
    let Some(producer) = stored.producer().filter(begins_epoch) else {
        return Ok(vec![stored.clone()]);
    };

    let runs = stored.dense()?;
    let first = runs.iter().flat_map(Batch::records).next();
    let valid_mark = first.and_then(|record| {
        let headers = serde_json::from_slice(record.headers).ok()?;
        has_valid_mark(&headers, Some(producer), partition, record.offset)
    });
    if valid_mark != Some(true) {
        return Ok(vec![stored.clone()]);
    }

    let forms = BTreeMap::from_iter(stored.kafka_forms(0..Offset::MAX)?);
    let mut batches = Vec::new();
    for run in &runs {
        let records = run.records().map(|it| (it, forms.get(&it.offset)));
        let batch = marked_batch(records, partition)?.placed(
            run.base_offset(),
            stored.leader_epoch(),
            stored.base_timestamp_ms(),
        );
        let compressed = stored.compression().and_then(|how| batch.compressed(how));
        batches.push(compressed.unwrap_or(batch));
    }
    Ok(batches)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::group::work::dead_letters::copy_mark;
    use crate::record::{Compression, ValueKind};

    const PRODUCER: Producer = Producer {
        id: uuid::Uuid::from_u128(7),
        epoch: 3,
        first_sequence: 0,
    };

    fn copies(form: Option<&KafkaForm>) -> Batch {
        let record = Record {
            offset: 0,
            timestamp_ms: 0,
            key: Some(b"key".as_slice()),
            headers: br#"{"kind":"mail"}"#,
            kind: ValueKind::Json,
            value: b"1",
        };
        let mark = [(COPY_HEADER, Some(copy_mark(PRODUCER)))];
        let mut builder = BatchBuilder::new();
        builder.producer(PRODUCER);
        for _ in 0..20 {
            builder.append(&record.copy(None, &mark).unwrap());
        }

        let mut batch = builder.build(0, LeaderEpoch::default(), 0).unwrap();
        if let Some(form) = form {
            batch = batch.in_kafka_form(&[form; 20]).unwrap();
        }
        batch.placed(40, LeaderEpoch(2), 1_000)
    }

    #[test]
    fn a_backup_binds_only_valid_marks_to_their_partition_and_offset() {
        let form = KafkaForm::default();
        for form in [None, Some(&form)] {
            let marked = copies(form);
            let exported = with_backup_marks(&marked, 5).unwrap();
            assert_eq!(exported.len(), 1);
            assert_eq!(exported[0].bytes().len(), marked.bytes().len());

            let runs = exported[0].dense().unwrap();
            assert_eq!(runs[0].records().count(), 20);
            for record in runs[0].records() {
                let headers = serde_json::from_slice(record.headers).unwrap();
                let valid = |partition, offset| has_valid_mark(&headers, None, partition, offset);
                assert_eq!(valid(5, record.offset), Some(true));
                assert_eq!(valid(5, record.offset + 1), Some(false));
                assert_eq!(valid(6, record.offset), Some(false));
            }
            assert_eq!(with_backup_marks(&exported[0], 5).unwrap(), exported);

            let inherited = [marked.with_producer_id(uuid::Uuid::from_u128(8))];
            assert_eq!(with_backup_marks(&inherited[0], 5).unwrap(), inherited);
        }

        let zstd = |batch: &Batch| batch.compressed(Compression::Zstd).unwrap();
        let exported = with_backup_marks(&copies(None), 5).unwrap();
        assert_eq!(
            with_backup_marks(&zstd(&copies(None)), 5).unwrap(),
            [zstd(&exported[0])]
        );
    }
}
