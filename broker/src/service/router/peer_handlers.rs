//! Serves the requests that other brokers send to this broker.

use crate::service::Service;
use crate::service::context::SYSTEM;
use crate::service::delayed::leader::Query;
use crate::service::error::{ServiceError, ServiceResult};
use crate::service::limits::memory::Lease;
use crate::service::read::fetch::reserve_read;
use crate::service::router::{Operation, reply};
use pubsub_core::ids::TopicPartition;
use pubsub_core::limits::{PEER_RESPONSE_BYTES_MAX, POLL_BYTES_MAX};
use pubsub_core::peer::request::{self, Delayed, DelayedQuery, Request};
use pubsub_core::wire::error::ProblemCode;

/// Returns the encoded response to another broker's request.
pub(crate) async fn answer(service: &Service, mut request: Request) -> Vec<u8> {
    // The lease may end with this function, because the link then counts the response.
    let response = match reserve(service, &mut request).await {
        Ok(_lease) => dispatch(service, request).await,
        Err(error) => reply::encode::<()>(Err(error)),
    };
    if response.len() <= PEER_RESPONSE_BYTES_MAX {
        return response;
    }

    let detail = "your request was forwarded to another broker, whose response is too large to \
        send between brokers";
    reply::encode::<()>(Err(ServiceError::new(ProblemCode::Internal, detail)))
}

/// Reserves memory for the records that a request reads, and lowers its size limit to fit.
async fn reserve(service: &Service, request: &mut Request) -> ServiceResult<Lease> {
    let (partitions, bytes_max) = match request {
        _ if !request.reads_records() => return Ok(Lease::default()),
        Request::Fetch(fetch) => {
            let partitions = fetch.partitions.iter().map(|wanted| wanted.partition);
            (partitions.collect(), &mut fetch.bytes_max)
        }
        Request::ExportMirror(request::ExportMirror(positions, bytes_max)) => {
            *bytes_max = POLL_BYTES_MAX.min(*bytes_max);
            (positions.iter().map(|(at, _)| *at).collect(), bytes_max)
        }
        Request::ExportRecords(request::ExportRecords(at, _, bytes_max)) => {
            *bytes_max = POLL_BYTES_MAX;
            (vec![*at], bytes_max)
        }
        Request::ReadLast(read) => (vec![read.partition], &mut read.bytes_max),
        Request::ReadRecord(request::ReadRecord(at, _)) => (vec![*at], &mut 1),
        &mut Request::Delayed(Delayed(at, topic, _)) => {
            (vec![TopicPartition { topic, ..at }], &mut 1)
        }
        _ => (Vec::new(), &mut 1),
    };

    let (lease, granted) = reserve_read(service, &SYSTEM, &partitions, *bytes_max).await?;
    *bytes_max = granted;
    Ok(lease)
}

async fn dispatch(service: &Service, request: Request) -> Vec<u8> {
    match request {
        Request::CountBytes(it) => serve(service, it).await,
        Request::Describe(it) => serve(service, it).await,
        Request::DropCached(it) => serve(service, it).await,
        Request::ExportDelayed(it) => serve(service, it).await,
        Request::ExportMirror(it) => serve(service, it).await,
        Request::ExportProgress(it) => serve(service, it).await,
        Request::ExportRecords(it) => serve(service, it).await,
        Request::ExportTransactions(it) => serve(service, it).await,
        Request::Fetch(it) => serve(service, it).await,
        Request::FindKey(it) => serve(service, it).await,
        Request::ImportMirror(it) => serve(service, it).await,
        Request::ImportRecords(it) => serve(service, it).await,
        Request::LacksTombstones(it) => serve(service, it).await,
        Request::ListEpochs(it) => serve(service, it).await,
        Request::ListOffset(it) => serve(service, it).await,
        Request::ListProducers(it) => serve(service, it).await,
        Request::LookUp(it) => serve(service, it).await,
        Request::Propose(it) => serve(service, it).await,
        Request::Purge(it) => serve(service, it).await,
        Request::ReadLast(it) => serve(service, it).await,
        Request::ReadRecord(it) => serve(service, it).await,
        Request::SearchTime(it) => serve(service, it).await,
        Request::Settle(it) => serve(service, it).await,
        Request::GroupReports => serve(service, request::GroupReports).await,
        Request::ImageVersion => serve(service, request::ImageVersion).await,
        Request::ListOpenTransactions => serve(service, request::ListOpenTransactions).await,
        Request::Load => serve(service, request::Load).await,
        Request::ReplicaSizes => serve(service, request::ReplicaSizes).await,
        Request::TenantUsage => serve(service, request::TenantUsage).await,
        Request::Delayed(Delayed(at, topic, query)) => match query {
            DelayedQuery::Cancel(it) => serve(service, Query(at, topic, it)).await,
            DelayedQuery::CancelSelected(it) => serve(service, Query(at, topic, it)).await,
            DelayedQuery::CountSelected(it) => serve(service, Query(at, topic, it)).await,
            DelayedQuery::Discard(it) => serve(service, Query(at, topic, it)).await,
            DelayedQuery::List(it) => serve(service, Query(at, topic, it)).await,
            DelayedQuery::Read(it) => serve(service, Query(at, topic, it)).await,
        },
    }
}

async fn serve(service: &Service, operation: impl Operation) -> Vec<u8> {
    reply::encode(operation.run(service).await)
}
