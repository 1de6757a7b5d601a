//! Checks a batch against transaction and producer state to decide whether the leader appends it.

use crate::partition::AppendError::{NotInTransaction, ProducerFenced};
use crate::partition::log::Log;
use crate::partition::producers::{Original, Verdict};
use crate::record::transaction::{Part, ProducerEpoch, TransactionNumber};
use crate::record::{Batch, Producer};
use crate::rules::{Rules, Weakening};

impl Log {
    /// `predates_topic` returns whether a Kafka producer may have written to a deleted topic of the
    /// same name.
    pub(in crate::partition) fn check(
        &self,
        batch: &Batch,
        predates_topic: &dyn Fn(u64) -> bool,
        rules: Rules,
    ) -> Verdict {
        let is_open = |id| self.producers.transactions.open(id).is_some();
        let sequence = || self.check_sequence(batch, predates_topic, rules);
        match batch.transaction() {
            Some((producer, Part::Records)) => {
                self.check_records(batch, producer, sequence(), rules)
            }
            Some((producer, Part::Commit | Part::Abort)) => {
                self.check_marker(batch, producer, rules)
            }
            None => match batch.producer() {
                Some(producer)
                    if producer.is_of_markers() || producer.kafka_number().is_some_and(is_open) =>
                {
                    Verdict::Refused(NotInTransaction)
                }
                _ => sequence(),
            },
        }
    }

    fn check_sequence(
        &self,
        batch: &Batch,
        predates_topic: &dyn Fn(u64) -> bool,
        rules: Rules,
    ) -> Verdict {
        let producer = batch
            .producer()
            .filter(|_| !rules.without(Weakening::NoSequenceCheck));
        producer.map_or(Verdict::New, |producer| {
            let may_be_deleted =
                || self.start > 0 || producer.kafka_number().is_some_and(predates_topic);
            self.producers
                .check(producer, batch.count(), may_be_deleted)
        })
    }

    fn check_records(
        &self,
        batch: &Batch,
        producer: ProducerEpoch,
        sequence: Verdict,
        rules: Rules,
    ) -> Verdict {
        let is_checked = !rules.without(Weakening::UnverifiedTransactions);

        // A marker with a higher epoch fences the producer's earlier epochs (X3).
        let last_marker = self.producers.last(Producer::markers_id(producer.id));
        let last_marker = last_marker
            .filter(|_| is_checked)
            .map(|marker| marker.producer);
        if let Some(Producer { epoch, .. }) = last_marker
            && epoch > producer.epoch
        {
            return Verdict::Refused(ProducerFenced { epoch });
        }

        // The batch must not belong to a transaction that has already ended. The sequence field of
        // the producer's last marker holds the number of the last transaction that ended. Only a
        // transaction's first batch must carry a transaction number, so later batches are checked
        // only if they have one.
        let has_not_ended = |number: TransactionNumber| {
            last_marker
                .is_none_or(|marker| number.is_after(TransactionNumber(marker.first_sequence)))
        };
        let belongs = match self.producers.transactions.open(producer.id) {
            Some(open) => {
                open.producer == producer && batch.verified_for().is_none_or(has_not_ended)
            }
            None => batch.verified_for().is_some_and(has_not_ended),
        };

        match sequence {
            Verdict::New if is_checked && !belongs => Verdict::Refused(NotInTransaction),
            verdict => verdict,
        }
    }

    fn check_marker(&self, batch: &Batch, producer: ProducerEpoch, rules: Rules) -> Verdict {
        let open = self.producers.transactions.open(producer.id);
        let open = open.map(|open| open.producer);

        let Some(numbered) = batch.producer() else {
            return if open == Some(producer) {
                Verdict::New
            } else {
                Verdict::Refused(NotInTransaction)
            };
        };

        if rules.without(Weakening::RepeatedMarkers) {
            return Verdict::New;
        }

        // A coordinator resends a marker until every partition has it, so a partition can receive
        // the same marker twice. Treat the second copy as a duplicate, so that it does not end the
        // producer's next transaction.
        let number = TransactionNumber(numbered.first_sequence);
        if let Some(last) = self.producers.last(numbered.id)
            && !number.is_after(TransactionNumber(last.producer.first_sequence))
        {
            return Verdict::Duplicate(Original {
                base_offset: last.base_offset,
                timestamp_ms: last.timestamp_ms,
            });
        }

        match open {
            Some(ProducerEpoch { epoch, .. }) if epoch > producer.epoch => {
                Verdict::Refused(ProducerFenced { epoch })
            }
            Some(_) | None => Verdict::New,
        }
    }
}
