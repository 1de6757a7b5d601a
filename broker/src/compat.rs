//! Translates typed peer requests for brokers of release 0.2.0. That release has no typed requests,
//! and uses client API requests over links instead.

pub(crate) mod fetch;
pub(crate) mod tunnel;

use crate::peer::link::{LinkError, Links};
use bytes::Bytes;
use pubsub_core::control::image::Image;
use pubsub_core::ids::{At, BrokerId, ControllerEpoch, TopicId, TopicName, TopicPartition};
use pubsub_core::peer::{Applied, Change, Request, Start, TopicChange};
use pubsub_core::wire::admin::TopicsCreated;
use pubsub_core::wire::client::{METADATA_HEADER, Polled, TOPIC_ID_HEADER};
use pubsub_core::wire::error::Problem;
use pubsub_core::peer::link::{Kind, RequestHead, write_head};
use pubsub_core::wire::moment::{Unit, time_meant};
use serde_json::{Value, json};
use std::fmt::Write;
use std::time::Duration;

/// Sends a typed request as HTTP, and returns the response as a newer broker would encode it.
///
/// # Errors
/// See [`LinkError`]. Returns `Older` for a request that 0.2.0 cannot serve.
pub(crate) async fn ask(
    links: &Links,
    to: BrokerId,
    request: &Request,
    image: &Image,
    timeout: Duration,
) -> Result<Bytes, LinkError> {
    if let Request::Fetch(wanted) = request {
        return fetch::ask(links, to, wanted, image, timeout).await;
    }
    let response = send(
        links,
        to,
        as_http(to, request, image).ok_or(LinkError::Older)?,
        timeout,
    )
    .await?;
    as_typed(request, &response, image).ok_or(LinkError::NoAnswer)
}

async fn send(
    links: &Links,
    to: BrokerId,
    (head, body): (RequestHead, Value),
    timeout: Duration,
) -> Result<http::Response<Bytes>, LinkError> {
    let body = if body.is_null() {
        Bytes::new()
    } else {
        body.to_string().into()
    };
    let response = links
        .ask(to, Kind::Request, [write_head(&head), body], timeout)
        .await?;
    tunnel::read_answer(response).ok_or(LinkError::NoAnswer)
}

/// Returns a request for the records of a partition.
fn records(image: &Image, at: TopicPartition, query: &str) -> Option<RequestHead> {
    let name = escaped(image.topics.get(&at.topic)?.name.as_str());
    Some(RequestHead {
        method: "GET".to_owned(),
        path: format!("/topics/{name}/records?partition={}&{query}", at.partition),
        headers: vec![(TOPIC_ID_HEADER.to_owned(), at.topic.0.to_string())],
    })
}

fn as_http(to: BrokerId, request: &Request, image: &Image) -> Option<(RequestHead, Value)> {
    let headers = vec![("content-type".to_owned(), "application/json".to_owned())];
    let (method, path, body) = match request {
        Request::ListOffset(at, start) => {
            // Release 0.2.0 rejects a timestamp that looks as if it were not in milliseconds. Such
            // a time is long before or long after any record, so request the earliest or latest
            // offset instead.
            let unit = if let Start::Timestamp(ms) = start {
                time_meant(i128::from(*ms))
            } else {
                None
            };
            let start = match unit {
                None | Some((Unit::Milliseconds, _)) => *start,
                Some((Unit::Seconds, _)) => Start::Earliest,
                Some(_) => Start::Latest,
            };
            return Some((
                records(
                    image,
                    *at,
                    &format!("from={start}&max_records=1&max_bytes=1"),
                )?,
                Value::Null,
            ));
        }
        Request::Describe(name) => (
            "GET",
            format!("/admin/topics/{}", escaped(name.as_str())),
            Value::Null,
        ),
        Request::Load => ("GET", format!("/admin/brokers/{to}/load"), Value::Null),
        Request::Propose {
            changes,
            timeout_ms,
            ..
        } => {
            let changes = changes
                .iter()
                .map(Change::without_extras)
                .collect::<Option<Vec<_>>>()?;
            let (method, path, body) = match &changes[..] {
                [change] => change_route(change)?,
                changes => batch_route(changes)?,
            };
            let separator = if path.contains('?') { '&' } else { '?' };
            (
                method,
                format!("{path}{separator}timeout_ms={}", timeout_ms.max(&1)),
                body,
            )
        }
        Request::Fetch(_)
        | Request::ExportRecords(..)
        | Request::ImportRecords { .. }
        | Request::ExportProgress(_)
        | Request::ExportDelayed(_)
        | Request::Delayed(..)
        | Request::Purge { .. }
        | Request::DropCached(_)
        | Request::SearchTime(..)
        | Request::FindKey(..)
        | Request::LookUp { .. }
        | Request::ReadRecord(..)
        | Request::ListEpochs(_)
        | Request::ListOpenTransactions
        | Request::ReplicaSizes
        | Request::ListProducers(_)
        | Request::TenantUsage
        | Request::CountBytes(..) => return None,
    };
    Some((
        RequestHead {
            method: method.to_owned(),
            path,
            headers,
        },
        body,
    ))
}

/// A method, a path with its query, and a body.
type Route = (&'static str, String, Value);

/// Returns the HTTP request for a change, or `None` if the previous release does not support the
/// change.
fn change_route(change: &Change) -> Option<Route> {
    Some(match change {
        Change::SetTenant(..) | Change::DeleteTenant(_) => return None,
        Change::Topic {
            name,
            owner_uid,
            change,
            ..
        } => {
            let (method, mut path, body) = topic_route(name, change)?;
            if let Some(uid) = owner_uid {
                path = format!(
                    "{path}{}owner_uid={}",
                    if path.contains('?') { '&' } else { '?' },
                    escaped(uid)
                );
            }
            (method, path, body)
        }
        Change::Drain(broker) => (
            "POST",
            format!("/admin/brokers/{broker}/drain"),
            Value::Null,
        ),
        Change::CancelDrain(broker) => (
            "DELETE",
            format!("/admin/brokers/{broker}/drain"),
            Value::Null,
        ),
        Change::SetGrant(name, grant) => (
            "PUT",
            format!("/admin/grants/{}", escaped(name)),
            json!(grant),
        ),
        Change::DeleteGrant(name) => (
            "DELETE",
            format!("/admin/grants/{}", escaped(name)),
            Value::Null,
        ),
        Change::RecordBackup(_) => return None,
        Change::ForgetBroker(_) | Change::StartRebalance | Change::CancelRebalance => return None,
        Change::SetAccountKeys(keys) => ("PUT", "/admin/account-keys".to_owned(), keys.clone()),
    })
}

fn topic_route(name: &TopicName, change: &TopicChange) -> Option<Route> {
    let topic = format!("/admin/topics/{}", escaped(name.as_str()));
    Some(match change {
        TopicChange::Unpin => return None,
        TopicChange::Create {
            request,
            take_ownership,
            ..
        } => (
            "POST",
            format!("/admin/topics?take_ownership={take_ownership}"),
            json!(request),
        ),
        TopicChange::Alter {
            settings,
            take_ownership,
        } => (
            "PATCH",
            format!("{topic}?take_ownership={take_ownership}"),
            json!(settings),
        ),
        TopicChange::Delete { if_empty } => (
            "DELETE",
            format!("{topic}?if_empty={if_empty}"),
            Value::Null,
        ),
        TopicChange::AddReplica(broker) => {
            ("POST", format!("{topic}/replicas/{broker}"), Value::Null)
        }
        TopicChange::RemoveReplica(broker) => {
            ("DELETE", format!("{topic}/replicas/{broker}"), Value::Null)
        }
        TopicChange::Reassign(moves) => {
            let moves = moves
                .iter()
                .map(|(partition, replicas)| json!({"partition": partition, "replicas": replicas}));
            (
                "POST",
                format!("{topic}/reassign"),
                json!({"moves": moves.collect::<Vec<_>>()}),
            )
        }
        TopicChange::CancelMoves => ("DELETE", format!("{topic}/reassign"), Value::Null),
        TopicChange::Elect {
            partition,
            broker,
            unclean,
        } => {
            let partition = partition
                .map(|partition| format!("&partition={partition}"))
                .unwrap_or_default();
            let broker = broker
                .map(|broker| format!("&broker_id={broker}"))
                .unwrap_or_default();
            (
                "POST",
                format!("{topic}/elect?unclean={unclean}{partition}{broker}"),
                Value::Null,
            )
        }
    })
}

/// Returns the route that creates several topics at once, or `None` unless every change creates a
/// topic.
fn batch_route(changes: &[Change]) -> Option<Route> {
    let (mut topics, mut take) = (Vec::new(), false);
    for change in changes {
        let Change::Topic { change, .. } = change else {
            return None;
        };
        let TopicChange::Create {
            request,
            take_ownership,
            ..
        } = &**change
        else {
            return None;
        };
        topics.push(request);
        take = *take_ownership;
    }
    Some((
        "POST",
        format!("/admin/topics:batch?take_ownership={take}"),
        json!({ "topics": topics }),
    ))
}

fn escaped(text: &str) -> String {
    text.bytes().fold(String::new(), |mut escaped, byte| {
        write!(escaped, "%{byte:02X}").expect("writing to memory can't fail");
        escaped
    })
}

fn as_typed(request: &Request, response: &http::Response<Bytes>, image: &Image) -> Option<Bytes> {
    let (header, body) = (
        |name| response.headers().get(name)?.to_str().ok(),
        response.body(),
    );
    if !response.status().is_success() {
        let problem: Problem = serde_json::from_slice(body).ok()?;
        return Some(match request {
            Request::Propose { changes, .. } if changes.len() == 1 && problem.status < 500 => {
                write_head(&json!({"Ok": [{"Err": problem}]}))
            }
            _ => write_head(&json!({ "Err": problem })),
        });
    }
    let head = match request {
        Request::ListOffset(..) => {
            let polled: Polled = serde_json::from_slice(body).ok()?;
            json!(
                polled
                    .records
                    .first()
                    .map_or(polled.next_offset, |record| record.offset)
            )
        }
        Request::Propose { changes, .. } => {
            let (epoch, version) = header(METADATA_HEADER)?.split_once('.')?;
            let at = At {
                epoch: ControllerEpoch(epoch.parse().ok()?),
                version: version.parse().ok()?,
            };
            json!(results(changes, at, body, image)?)
        }
        _ => serde_json::from_slice(body).ok()?,
    };
    Some(write_head(&json!({ "Ok": head })))
}

fn results(
    changes: &[Change],
    at: At,
    body: &[u8],
    image: &Image,
) -> Option<Vec<Result<Applied, Problem>>> {
    if let [change] = changes {
        let body: Value = serde_json::from_slice(body).ok()?;
        // Responses to replica changes do not include the topic's id, so look it up in the image.
        let known = match change {
            Change::Topic { name, .. } => image.topic_by_name(name).map(|(id, _)| id),
            _ => None,
        };
        let topic = serde_json::from_value(body["id"].clone())
            .ok()
            .or(known)
            .unwrap_or(TopicId(uuid::Uuid::nil()));
        return Some(vec![Ok(Applied {
            at,
            topic,
            created: body["created"] == true,
        })]);
    }
    let TopicsCreated { results } = serde_json::from_slice(body).ok()?;
    let results = results.into_iter().map(|result| match result.done {
        Some(done) => Some(Ok(Applied {
            at: done.at,
            topic: done.id,
            created: done.created,
        })),
        None => result.problem.map(Err),
    });
    results.collect()
}
