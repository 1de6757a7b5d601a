//! Finds the open transactions that block readers.
//!
//! A transaction is called hanging if it is open in a partition but no coordinator knows it. This
//! can happen if an unclean leader election loses the transaction's commit or abort marker. A
//! hanging transaction never times out.

use super::admin::ABORT;
use crate::service::Service;
use crate::service::context::Context;
use crate::service::error::{ServiceError, ServiceResult};
use crate::service::router::Operation;
use crate::service::transactions::admin::abort_transaction;
use crate::service::transactions::producers::abort_in_partition;
use crate::service::transactions::{admin, has_transactions};
use pubsub_core::describe;
use pubsub_core::ids::{BrokerId, Offset, TopicPartition};
use pubsub_core::partition::Role;
use pubsub_core::peer::request::ListOpenTransactions;
use pubsub_core::record::transaction::ProducerEpoch;
use pubsub_core::wire::error::ProblemCode;
use pubsub_core::wire::transactions::{HangingTransaction, TransactionDetail, TransactionList};
use std::collections::{BTreeMap, BTreeSet};

/// Replaces a transactional id that the caller may not see.
const HIDDEN_ID: &str = "(hidden)";

/// An open transaction in one partition: the partition, the producer, and the offset of the
/// transaction's first record in that partition.
type Open = (TopicPartition, ProducerEpoch, Offset);

/// Lists the transactions that the caller may see and that are incomplete or hanging. An
/// incomplete transaction is still open, or its commit or abort markers are still being
/// written. A hanging transaction is open in a partition, but no coordinator knows it. If
/// `topic` is given, lists only the transactions that write to that topic.
///
/// Other transactions are listed without their identity if they write to a topic that the caller
/// may see, because its readers and backups must wait for them.
///
/// # Errors
/// Returns 401 or 403 if the caller is not authenticated or not authorized, 404 if `topic` does
/// not exist, and 503 while a coordinator is unavailable.
pub(crate) async fn incomplete_transactions(
    service: &Service,
    cx: &Context,
    topic: Option<&str>,
) -> ServiceResult<TransactionList> {
    if let Some(topic) = topic {
        cx.may_describe_topic(topic)?;
        // Fail for an unknown topic. An empty list for a misspelled name would wrongly suggest
        // that nothing is blocked.
        service.topic(cx, topic).await?;
    }
    cx.is_authenticated()?;
    let mut all = admin::transactions(service, true).await?;
    let image = service.image().await?;
    all.retain_mut(|(id, it)| {
        cx.hide_unseen_participants(&mut it.participants, &image);
        cx.lists_transaction(id.as_str()) || !it.participants.topics.is_empty()
    });

    let mut list = describe::transactions(all, topic, &image);
    for transaction in &mut list.transactions {
        if !cx.lists_transaction(&transaction.transactional_id) {
            hide_identity(transaction);
        }
    }
    if !has_transactions(service) {
        return Ok(list);
    }
    let listed = cx.listed_topics(&image, false);
    let topics: BTreeMap<_, _> = listed
        .filter(|(_, entry)| topic.is_none_or(|name| entry.name.as_str() == name))
        .collect();
    let leaders = topics
        .values()
        .flat_map(|entry| &entry.partitions)
        .filter_map(|entry| entry.leader);
    let (hanging, unreachable) = hanging(service, &leaders.collect()).await?;
    let named = hanging
        .into_iter()
        .filter_map(|(at, producer, first_offset)| {
            let topic = topics.get(&at.topic)?.name.to_string();
            Some(HangingTransaction::new(
                topic,
                at.partition,
                first_offset,
                producer,
            ))
        });
    list.set_hanging(named.collect(), unreachable);
    Ok(list)
}

fn hide_identity(transaction: &mut TransactionDetail) {
    HIDDEN_ID.clone_into(&mut transaction.transactional_id);
    // Kafka's value for a missing producer id.
    "-1".clone_into(&mut transaction.producer_id);
    transaction.producer_epoch = 0;
    transaction.groups.clear();
}

/// Like [`abort_transaction`], but the result includes topic names.
///
/// # Errors
/// Returns the errors of `abort_transaction`, and `CONFLICT` if the transactional id does not
/// exist.
pub(crate) async fn abort_incomplete(
    service: &Service,
    cx: &Context,
    id: &str,
) -> ServiceResult<TransactionDetail> {
    let image = service.image().await?;
    let unknown = || {
        ServiceError::new(
            ProblemCode::Conflict,
            format!("transactional id {id} does not exist"),
        )
    };
    let aborted = abort_transaction(service, cx, id)
        .await?
        .ok_or_else(unknown)?;
    Ok(describe::transaction(id, &aborted, &image))
}

/// Aborts the oldest open transaction of a partition, if that transaction begins at
/// `first_offset`.
///
/// # Errors
/// `CONFLICT` if no transaction is open, or if the oldest transaction begins at another offset.
/// Also returns the errors of [`abort_in_partition`].
pub(crate) async fn abort_at_offset(
    service: &Service,
    cx: &Context,
    (name, partition): (&str, u32),
    first_offset: Offset,
) -> ServiceResult<HangingTransaction> {
    cx.audit_if_forbidden(ABORT, name, cx.may_manage_topic(name))?;
    let at = service.topic(cx, name).await?.partition(partition)?;
    let open = if has_transactions(service) {
        service.ask_leader(at, ListOpenTransactions).await?
    } else {
        Vec::new()
    };
    let Some((_, producer, _)) = open
        .into_iter()
        .find(|open| (open.0, open.2) == (at, first_offset))
    else {
        let detail =
            format!("{name}/{partition} is not blocked by a transaction at offset {first_offset}");
        return Err(ServiceError::new(ProblemCode::Conflict, detail));
    };
    abort_in_partition(service, cx, (name, partition), producer).await?;
    Ok(HangingTransaction::new(
        name.to_owned(),
        partition,
        first_offset,
        producer,
    ))
}

/// Returns the hanging transactions at these leaders, and the leaders that did not respond.
async fn hanging(
    service: &Service,
    leaders: &BTreeSet<BrokerId>,
) -> ServiceResult<(BTreeSet<Open>, Vec<BrokerId>)> {
    let (mut open, unreachable) = oldest_open(service, leaders).await;
    if !open.is_empty() {
        let all = admin::transactions(service, true).await?;
        let known: BTreeMap<_, _> = all
            .iter()
            .map(|(_, it)| (it.producer.id, &it.participants))
            .collect();
        open.retain(|(at, producer, _)| {
            !known.get(&producer.id).is_some_and(|known| known.has(*at))
        });
    }
    if open.is_empty() {
        return Ok((open, unreachable));
    }
    // A transaction may have ended normally since the leaders were queried, so that its
    // coordinator no longer lists it. Query the leaders again to avoid reporting it as hanging.
    let (still_open, more) = oldest_open(service, leaders).await;
    let unreachable: BTreeSet<_> = unreachable.into_iter().chain(more).collect();
    Ok((&open & &still_open, unreachable.into_iter().collect()))
}

async fn oldest_open(
    service: &Service,
    leaders: &BTreeSet<BrokerId>,
) -> (BTreeSet<Open>, Vec<BrokerId>) {
    let mut silent = Vec::from_iter(leaders.iter().copied());
    let replies = service.survey(silent.clone(), ListOpenTransactions).await;
    silent.retain(|leader| !replies.contains_key(leader));
    (replies.into_values().flatten().collect(), silent)
}

impl Operation for ListOpenTransactions {
    type Reply = Vec<Open>;

    async fn run(self, service: &Service) -> ServiceResult<Self::Reply> {
        let views = service.replicas.views();
        let led = views.iter().filter(|(_, view)| view.role == Role::Leader);
        let oldest = led.filter_map(|(at, view)| {
            let oldest = view
                .open_transactions()
                .min_by_key(|open| open.first_offset)?;
            Some((*at, oldest.producer, oldest.first_offset))
        });
        Ok(oldest.collect())
    }
}
