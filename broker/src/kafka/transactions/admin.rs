//! Requests that list, describe and abort transactions.

use crate::kafka::groups::offsets::{flat, with_codes};
use crate::kafka::{Begun, Conversation, deferred, topic_code};
use crate::service::context::Context;
use crate::service::error::ServiceError;
use crate::service::groups::members::whole_names;
use crate::service::router::concurrency::concurrently;
use crate::service::transactions::admin::describe_transaction;
use crate::service::transactions::producers::{abort_in_partition, active_producers};
use crate::service::{Service, transactions};
use pubsub_core::kafka::Code;
use pubsub_core::kafka::codec::{Reader, Writer};
use pubsub_core::kafka::groups::describe::names;
use pubsub_core::kafka::transactions::admin::{self, Described, ListTransactions};
use pubsub_core::wire::error::ProblemCode;

/// The maximum number of transactional ids of one request that are looked up concurrently.
const LOOKUPS_MAX: usize = 32;
/// The maximum number of transaction markers in one WriteTxnMarkers request. The limit is low
/// because processing a marker requires a query to every coordinator. Kafka's tools send only one
/// marker per request, so they never reach it.
const MARKERS_MAX: usize = 32;

impl Conversation {
    pub(super) fn list_transactions(
        &self,
        request: &mut Reader<'_>,
        mut to: Writer,
        v: i16,
    ) -> Begun {
        let asked = ListTransactions::read(request, v)?;
        let (service, cx) = self.caller();
        // Clients normally query every broker and merge the results. Clients of
        // `PUBSUB_KAFKA_OUTSIDE_PORT` can reach only one address, so they see only one broker. On
        // that port, list all transactions of the cluster.
        let all = self.kafka.outside.is_some();
        Ok(deferred(async move {
            let listed = async {
                let pattern = asked.pattern.as_deref().map(whole_names).transpose();
                let pattern = pattern.map_err(|_| Code::InvalidRegularExpression)?;
                // Report failures as `CoordinatorLoadInProgress`. After any other code, Java's
                // admin client gives up on this broker.
                let listed = transactions::admin::list_transactions(&service, &cx, all).await;
                let mut listed = listed.map_err(|_| Code::CoordinatorLoadInProgress)?;
                listed.retain(|(id, _)| {
                    pattern
                        .as_ref()
                        .is_none_or(|pattern| pattern.is_match(id.as_str()))
                });
                Ok(listed)
            };
            let listed = listed.await;
            asked.respond(&mut to, listed);
            to
        }))
    }

    pub(super) fn describe_transactions(&self, request: &mut Reader<'_>, mut to: Writer) -> Begun {
        let ids = names(request)?;
        let (service, cx) = self.caller();
        Ok(deferred(async move {
            let (service, cx) = (&service, &cx);
            let lookups = ids.into_iter().map(|id| async move {
                let result = describe(service, cx, &id).await;
                (id, result)
            });
            let all = concurrently(LOOKUPS_MAX, lookups).await;
            admin::described(&mut to, &all, crate::clock::wall_ms());
            to
        }))
    }

    pub(super) fn describe_producers(&self, request: &mut Reader<'_>, mut to: Writer) -> Begun {
        let places = admin::describe_producers(request)?;
        let (service, cx) = self.caller();
        let forward = self.kafka.outside.is_some();
        Ok(deferred(async move {
            let mut results = Vec::new();
            for at in Vec::from_iter(flat(&places).map(|(name, partition, ())| (name, partition))) {
                results.push(
                    active_producers(&service, &cx, at, forward)
                        .await
                        .map_err(|error| topic_code(&error)),
                );
            }
            admin::producers(&mut to, &with_codes(&places, results));
            to
        }))
    }

    pub(super) fn write_markers(&self, request: &mut Reader<'_>, mut to: Writer) -> Begun {
        let markers = admin::write_markers(request)?;
        let (service, cx) = self.caller();
        let is_too_large =
            markers.iter().flat_map(|(_, places)| flat(places)).count() > MARKERS_MAX;
        Ok(deferred(async move {
            let mut all = Vec::new();
            for ((producer, commits), places) in markers {
                let mut codes = Vec::new();
                for at in
                    Vec::from_iter(flat(&places).map(|(name, partition, ())| (name, partition)))
                {
                    // WriteTxnMarkers may only abort a transaction. Reject a commit marker, because
                    // only the transaction's coordinator may decide to commit.
                    codes.push(if commits || is_too_large {
                        Code::InvalidRequest
                    } else {
                        abort_in_partition(&service, &cx, at, producer)
                            .await
                            .err()
                            .as_ref()
                            .map_or(Code::None, abort_code)
                    });
                }
                all.push(((producer, commits), with_codes(&places, codes)));
            }
            admin::markers_written(&mut to, &all);
            to
        }))
    }
}

async fn describe(service: &Service, cx: &Context, id: &str) -> Result<Described, Code> {
    let described = describe_transaction(service, cx, id)
        .await
        .map_err(|error| match error.0.status {
            401 | 403 => Code::TransactionalIdAuthorizationFailed,
            _ => Code::CoordinatorNotAvailable,
        })?;
    let described = described.ok_or(Code::TransactionalIdNotFound)?;
    let image = service
        .current_image()
        .ok_or(Code::CoordinatorNotAvailable)?;
    let topics = described
        .participants
        .topics
        .iter()
        .filter_map(|(topic, partitions)| {
            Some((
                image.topics.get(topic)?.name.to_string(),
                partitions.iter().copied().collect(),
            ))
        });
    let topics = topics.collect();
    Ok((described, topics))
}

fn abort_code(error: &ServiceError) -> Code {
    match error.code() {
        // `ClusterAuthorizationFailed` is the only authorization error that clients expect for this
        // request.
        ProblemCode::Unauthenticated | ProblemCode::Forbidden => Code::ClusterAuthorizationFailed,
        ProblemCode::Conflict => Code::InvalidTxnState,
        ProblemCode::ProducerFenced => Code::InvalidProducerEpoch,
        _ => topic_code(error),
    }
}
