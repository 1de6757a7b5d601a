//! The outside port, for clients that can reach only one address, such as those outside Kubernetes.
//! They see a single virtual broker that leads and coordinates everything. The broker that they
//! actually reach forwards their requests to the leaders.

use super::Conversation;
use crate::service::publish::Appending;
use anyhow::Context;
use pubsub_core::ids::TopicPartition;
use pubsub_core::kafka::Code;
use pubsub_core::kafka::answers::{Metadata, Node, PartitionMetadata};
use pubsub_core::partition::AppendError;
use pubsub_core::record::Producer;
use tokio::sync::oneshot;

/// The id of the virtual broker, which is the same on every broker. No real broker has this id.
const ID: i32 = 0;

/// Parses the address that is advertised to outside clients.
///
/// # Errors
/// Fails if it is not `host:port`.
pub(crate) fn node(address: &str) -> anyhow::Result<Node> {
    parse_node(ID, address)
        .with_context(|| format!("PUBSUB_KAFKA_OUTSIDE_ADVERTISED is {address:?}: use host:port"))
}

/// Rewrites a `Metadata` response so that `node` appears to be the cluster's only broker. Clients
/// of the outside port reach any broker through one address, so all brokers must report the same
/// metadata. Brokers learn of a new leader at different times, so leader epochs are omitted.
pub(super) fn as_only(node: &Node, described: &mut Metadata) {
    described.nodes = vec![node.clone()];
    described.controller = ID;
    for partition in described
        .topics
        .iter_mut()
        .flat_map(|topic| &mut topic.partitions)
    {
        *partition = PartitionMetadata {
            code: Code::None,
            leader: ID,
            leader_epoch: -1,
            replicas: vec![ID],
            isr: vec![ID],
            offline: Vec::new(),
        };
    }
}

/// Returns whether `batch` must wait for `failed` to be resent, because it comes later in the same
/// producer's sequence.
///
/// If `batch` reached the leader first, the leader would report a sequence gap. Some clients react
/// to a gap by restarting their sequence and resending records that were already stored.
pub(super) fn is_early(failed: Option<Producer>, batch: Option<Producer>) -> bool {
    let of_same = |(failed, batch): &(Producer, Producer)| {
        (failed.id, failed.epoch) == (batch.id, batch.epoch)
    };
    failed
        .zip(batch)
        .filter(of_same)
        .is_some_and(|(failed, batch)| {
            batch.ahead(batch.first_sequence, failed.first_sequence.into()) > 0
        })
}

impl Conversation {
    /// Sends records to the partition's leader, which may be this broker or another broker. Appends
    /// to the same partition run one at a time, because concurrent appends could be reordered on
    /// the way to another broker.
    pub(super) fn append_in_line(
        &mut self,
        place: TopicPartition,
        producer: Option<Producer>,
        append: Appending,
    ) -> Appending {
        let (done, next) = oneshot::channel();
        let before = self.lines.insert(place, next);

        // Spawn a task so that the append runs even if the returned future is never polled. That
        // can happen if the client expects no response and sends no further requests.
        let appended = tokio::spawn(async move {
            let failed = match before {
                Some(before) => before.await.ok().flatten(),
                None => None,
            };

            let (appended, failed) = if is_early(failed, producer) {
                (Err(AppendError::NotLeader { leader: None }), failed)
            } else {
                let appended = append.await;
                // After most failures, reject the producer's later batches until it resends the
                // failed one. Do not do so after an error about the sequence number, the
                // transaction or an invalid value, because the client might never resend that batch.
                let decided = matches!(
                    appended,
                    Ok(_)
                        | Err(AppendError::Duplicate
                            | AppendError::OutOfOrder { .. }
                            | AppendError::UnexpectedEnd { .. }
                            | AppendError::NotInTransaction)
                );
                (appended, producer.filter(|_| !decided))
            };
            // Sending fails if no later append is waiting for this append, which is harmless.
            let _ = done.send(failed);
            appended
        });
        Box::pin(async move { appended.await.unwrap_or(Err(AppendError::Unknown)) })
    }
}

/// Parses `host:port`. Returns `None` if the address is malformed.
pub(super) fn parse_node(id: i32, address: &str) -> Option<Node> {
    let (host, port) = address.rsplit_once(':')?;
    let host = host.trim_matches(['[', ']']).to_owned();
    Some(Node {
        id,
        host,
        port: port.parse().ok()?,
        rack: None,
    })
    .filter(|node| !node.host.is_empty())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::is_early;
    use pubsub_core::record::Producer;
    use uuid::Uuid;

    #[test]
    fn behind_a_batch_that_failed_nothing_of_its_producer_is_taken_until_it_comes_again() {
        let batch = |epoch, first_sequence| {
            Some(Producer {
                id: Uuid::from_u128(7),
                epoch,
                first_sequence,
            })
        };
        assert!(is_early(batch(0, 5), batch(0, 9)));
        assert!(!is_early(batch(0, 5), batch(0, 5)), "it is there");
        assert!(
            !is_early(batch(0, 5), batch(0, 0)),
            "an earlier one is repeated first"
        );
        assert!(
            !is_early(batch(0, 5), batch(1, 0)),
            "the producer began anew"
        );
        assert!(!is_early(None, batch(0, 9)) && !is_early(batch(0, 5), None));
    }

    #[test]
    fn an_address_that_clients_could_not_use_is_refused_with_its_name() {
        let node = |address| super::node(address).map(|node| (node.host, node.port));
        assert_eq!(
            node("kafka.example.com:9095").unwrap(),
            ("kafka.example.com".to_owned(), 9095)
        );
        assert_eq!(node("[::1]:9095").unwrap(), ("::1".to_owned(), 9095));
        for address in ["kafka.example.com", ":9095", "host:port", "host:70000"] {
            let refused = node(address).unwrap_err().to_string();
            assert!(
                refused.contains("PUBSUB_KAFKA_OUTSIDE_ADVERTISED"),
                "{refused}"
            );
        }
    }
}
