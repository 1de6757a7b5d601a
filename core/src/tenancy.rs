//! Isolates client-chosen ids between tenants that share a topic: producer ids, and the ids of
//! consumers without a group. The ids of delayed publishes, which brokers choose, are tagged with
//! their tenant.
//!
//! A tenant's ids are translated before they reach a partition or a coordinator, so partitions and
//! coordinators know nothing about tenants.

use crate::ids::{ConsumerId, Reader};
use crate::record::{Batch, Producer};
use sha2::{Digest, Sha256};
use uuid::Uuid;

/// The prefix of the consumer ids under which tenants' offsets are stored. Clients may not use ids
/// with this prefix.
pub const RESERVED_CONSUMERS: &str = "__tenant/";

/// Returns the batch with its producer id replaced by one that is scoped to the tenant.
///
/// A transactional batch is unchanged, because its coordinator issued the id and its markers must
/// use the same id.
pub fn scoped_batch(tenant: &str, batch: Batch) -> Batch {
    match batch.producer() {
        Some(producer) if batch.transaction().is_none() => {
            batch.with_producer_id(producer_id(tenant, producer))
        }
        _ => batch,
    }
}

fn producer_id(tenant: &str, producer: Producer) -> Uuid {
    let digest = Sha256::new()
        .chain_update(producer.id)
        .chain_update(tenant)
        .finalize();
    let id = uuid::Builder::from_custom_bytes(*digest.first_chunk().expect("32 bytes")).into_uuid();
    // Kafka producers have their own rules for sequence numbers, so the scoped id of a Kafka
    // producer must be a Kafka id too. Kafka ids have 63 bits.
    if producer.is_kafka() {
        Producer::kafka_id(id.as_u64_pair().0 >> 1)
    } else {
        id
    }
}

/// Returns the id of a delayed publish with its last four bytes replaced by a tenant's tag.
pub fn tagged_publish(tenant: &str, id: Uuid) -> Uuid {
    let mut bytes = id.into_bytes();
    let (unique, tag) = bytes.split_at_mut(12);
    tag.copy_from_slice(
        &Sha256::new()
            .chain_update(unique)
            .chain_update(tenant)
            .finalize()[..4],
    );
    Uuid::from_bytes(bytes)
}

/// Returns whether the id of a delayed publish carries this tenant's tag. A tenant gains nothing by
/// putting its own tag on another tenant's id, because the changed id no longer identifies that
/// publish.
pub fn is_publish_of(tenant: &str, id: Uuid) -> bool {
    tagged_publish(tenant, id) == id
}

/// Returns the tenant-scoped id under which a consumer's offsets are stored. If `consumer` is
/// `None`, returns the id for the offsets that the tenant commits without a consumer id.
pub fn scoped_consumer(tenant: &str, consumer: Option<&ConsumerId>) -> ConsumerId {
    let named = |rest: String| ConsumerId::try_from(format!("{RESERVED_CONSUMERS}{tenant}{rest}"));
    let id = match consumer {
        None => named(String::new()),
        Some(consumer) => named(format!("/{consumer}")).or_else(|_| {
            let digest = Sha256::digest(consumer.as_str());
            named(format!(
                "#{:032x}",
                u128::from_be_bytes(*digest.first_chunk().expect("32 bytes"))
            ))
        }),
    };
    id.expect("the controller accepts only short, plain tenant names")
}

/// Returns the tenant that a reader belongs to, if the reader is a consumer with a tenant-scoped
/// id.
pub fn tenant_of_reader(reader: &Reader) -> Option<&str> {
    let Reader::Consumer(consumer) = reader else {
        return None;
    };
    consumer
        .as_str()
        .strip_prefix(RESERVED_CONSUMERS)?
        .split(['/', '#'])
        .next()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::ids::LeaderEpoch;
    use crate::record::transaction::{Marker, ProducerEpoch, TransactionNumber};
    use crate::record::{BatchBuilder, ValueKind};
    use proptest::prelude::*;

    fn batch(producer: Option<Producer>) -> Batch {
        let mut builder = BatchBuilder::new();
        builder.push(None, b"", ValueKind::Bytes, b"x");
        if let Some(producer) = producer {
            builder.producer(producer);
        }
        builder.build(0, LeaderEpoch(0), 0).unwrap()
    }

    #[test]
    fn batches_without_a_producer_and_those_of_transactions_are_not_changed() {
        let producer = ProducerEpoch { id: 7, epoch: 0 };
        let marker = Marker {
            producer,
            commits: true,
            number: Some(TransactionNumber(1)),
        }
        .batch(0);
        for batch in [batch(None), marker] {
            assert_eq!(scoped_batch("a", batch.clone()).bytes(), batch.bytes());
        }
    }

    proptest! {
        #[test]
        fn a_delayed_publish_belongs_only_to_the_tenant_that_tagged_it(number: u128) {
            let id = tagged_publish("a", Uuid::from_u128(number));
            prop_assert!(is_publish_of("a", id) && !is_publish_of("b", id));
            prop_assert_eq!(id.as_u128() >> 32, number >> 32);
        }

        #[test]
        fn a_producer_id_is_stable_within_a_tenant_and_differs_between_tenants(number in 1u64..1 << 63, is_kafka: bool) {
            let id = if is_kafka { Producer::kafka_id(number) } else { Uuid::from_u128(number.into()) };
            let sent = Producer { id, epoch: 3, first_sequence: 9 };
            let stored = |tenant, sent| {
                Batch::decode(scoped_batch(tenant, batch(Some(sent))).bytes().clone()).unwrap().producer().unwrap()
            };
            let a = stored("a", sent);
            let b = stored("b", sent);
            prop_assert_eq!(a, Producer { id: stored("a", Producer { epoch: 4, ..sent }).id, ..sent });
            prop_assert!(a.id != b.id && a.id != id && a.is_kafka() == is_kafka);
            prop_assert_ne!(stored("b", a).id, a.id, "knowing the stored id does not help");
        }

        #[test]
        fn consumers_share_offsets_only_with_the_same_tenant_and_name(
            readers in prop::array::uniform2(("a[a.]?|a{63}", prop::option::of("[a/#]{1,2}|x{254}[xy]"))),
        ) {
            let stored = readers.clone().map(|(tenant, consumer)| {
                let consumer = consumer.map(|name| ConsumerId::try_from(name).unwrap());
                Reader::Consumer(scoped_consumer(&tenant, consumer.as_ref()))
            });
            prop_assert_eq!(stored[0] == stored[1], readers[0] == readers[1]);
            prop_assert_eq!(tenant_of_reader(&stored[0]), Some(readers[0].0.as_str()));
        }
    }
}
