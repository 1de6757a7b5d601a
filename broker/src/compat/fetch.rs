//! Fetches to and from brokers of release 0.2.0. They read plain batches through the HTTP route for
//! a single partition, and batches in their stored form through Kafka requests.

use super::{records, send};
use crate::kafka::fetch::fetched;
use crate::kafka::offsets::listed;
use crate::peer::link::{LinkError, Links};
use crate::service::Service;
use crate::service::context::SYSTEM;
use crate::service::fetch::nobody;
use crate::service::topics::Topic;
use bytes::Bytes;
use futures::FutureExt;
use futures::future::{select_all, try_join_all};
use pubsub_core::control::image::Image;
use pubsub_core::ids::{BrokerId, LeaderEpoch, Offset, TopicPartition};
use pubsub_core::isolation::Isolation;
use pubsub_core::kafka::Code;
use pubsub_core::kafka::answers::{Fetched, Listed};
use pubsub_core::kafka::requests::{FetchFrom, ListOffset};
use pubsub_core::peer::{Fetch, FetchPartition, PageHead};
use pubsub_core::record::Batch;
use pubsub_core::wire::client::{
    AS_IT_IS_HEADER, BATCH_MEDIA_TYPE, HIGH_WATERMARK_HEADER, LEADER_EPOCH_HEADER, LOG_END_HEADER,
};
use pubsub_core::wire::error::{ProblemCode, Problem};
use pubsub_core::peer::link::{KafkaRequest, Kind, read_fetched, write_fetched, write_head};
use serde_json::Value;
use std::time::Duration;
use tokio::time::Instant;

/// The maximum number of partitions that one reader long-polls on a broker of 0.2.0, with one
/// request each. With more partitions, the reader polls at intervals.
const WAITS_MAX: usize = 64;
const PROBE_EVERY: Duration = Duration::from_millis(250);

/// A [`pubsub_core::peer::FetchedPartition`] and its batches.
type Part = (usize, Result<PageHead, Box<Problem>>, Bytes);

/// Sends a fetch to a broker of 0.2.0, and returns the response as a newer broker would encode it.
pub(super) async fn ask(
    links: &Links,
    to: BrokerId,
    fetch: &Fetch,
    image: &Image,
    timeout: Duration,
) -> Result<Bytes, LinkError> {
    let plain = async |index: usize, wait_ms: u64| {
        let FetchPartition {
            partition, from, ..
        } = fetch.partitions[index];
        let Fetch {
            records_max,
            bytes_max,
            ..
        } = *fetch;
        // 0.2.0 returns a batch whenever there is one, so to get only watermarks, read from past
        // the end.
        let from = if bytes_max == 0 && wait_ms == 0 {
            Offset::MAX
        } else {
            from
        };
        let query = format!(
            "from={from}&max_records={records_max}&max_bytes={}&wait_ms={wait_ms}",
            bytes_max.max(1)
        );
        let mut head = records(image, partition, &query).ok_or(LinkError::Older)?;
        head.headers
            .push(("accept".to_owned(), BATCH_MEDIA_TYPE.to_owned()));
        head.headers
            .extend((!fetch.newest).then(|| (AS_IT_IS_HEADER.to_owned(), "1".to_owned())));
        let response = send(links, to, (head, Value::Null), timeout).await?;
        plain_part(fetch, index, &response).ok_or(LinkError::NoAnswer)
    };
    let indices = 0..fetch.partitions.len();
    let parts = match fetch {
        Fetch { exact: true, .. } => stored(links, to, fetch, timeout).await?,
        Fetch { bytes_max: 1.., .. } => vec![plain(0, 0).await?],
        Fetch {
            wait_ms: wait_ms @ 1..,
            ..
        } if indices.len() <= WAITS_MAX => {
            vec![
                select_all(indices.map(|index| plain(index, *wait_ms).boxed()))
                    .await
                    .0?,
            ]
        }
        Fetch { wait_ms, .. } => {
            if *wait_ms > 0 {
                tokio::time::sleep(Duration::from_millis(*wait_ms).min(PROBE_EVERY)).await;
            }
            try_join_all(indices.map(|index| plain(index, 0))).await?
        }
    };
    let (heads, bodies): (Vec<_>, Vec<_>) = parts
        .into_iter()
        .map(|(index, head, body)| ((index, head), body))
        .unzip();
    Ok([vec![write_head(&Ok::<_, ()>(heads))], bodies]
        .concat()
        .concat()
        .into())
}

fn plain_part(fetch: &Fetch, index: usize, response: &http::Response<Bytes>) -> Option<Part> {
    if !response.status().is_success() {
        return Some((
            index,
            Err(serde_json::from_slice(response.body()).ok()?),
            Bytes::new(),
        ));
    }
    let number = |name| {
        response
            .headers()
            .get(name)?
            .to_str()
            .ok()?
            .parse::<u64>()
            .ok()
    };
    // 0.2.0 sends a batch even if none was requested.
    let body = if fetch.bytes_max == 0 {
        Bytes::new()
    } else {
        response.body().clone()
    };
    let first = Batch::decode(response.body().clone()).map_or(0, |first| first.base_offset());
    let head = PageHead {
        from: first.max(fetch.partitions[index].from),
        log_start: 0,
        high_watermark: number(HIGH_WATERMARK_HEADER)?,
        log_end: number(LOG_END_HEADER)?,
        leader_epoch: LeaderEpoch(number(LEADER_EPOCH_HEADER)?.try_into().ok()?),
        bytes: body.len(),
        ..PageHead::default()
    };
    Some((index, Ok(head), body))
}

async fn stored(
    links: &Links,
    to: BrokerId,
    fetch: &Fetch,
    timeout: Duration,
) -> Result<Vec<Part>, LinkError> {
    let wanted = fetch.partitions.iter().map(|wanted| {
        let offset = i64::try_from(wanted.from).unwrap_or(i64::MAX);
        let bytes_max = i32::try_from(wanted.bytes_max).unwrap_or(i32::MAX);
        (
            wanted.partition,
            FetchFrom {
                leader_epoch: -1,
                offset,
                bytes_max,
            },
        )
    });
    // 0.2.0 ends a wait only when it has records to return.
    let bytes_max = fetch.bytes_max.max(usize::from(fetch.wait_ms > 0));
    let request = KafkaRequest::Fetch {
        wanted: wanted.collect(),
        bytes_max,
        wait_ms: fetch.wait_ms,
    };
    let body = serde_json::to_vec(&request).expect("plain data").into();
    let response = links
        .ask(to, Kind::Kafka, [body, Bytes::new()], timeout)
        .await?;
    let all = read_fetched(response).filter(|all| all.len() == fetch.partitions.len());
    // Drop the empty results, which 0.2.0 returns for the partitions that it did not get to read.
    let read = all.ok_or(LinkError::NoAnswer)?.into_iter().enumerate();
    let read = read.filter(|(_, fetched)| fetch.bytes_max == 0 || fetched.tells());
    read.map(|(index, fetched)| stored_part(fetch, index, &fetched))
        .collect::<Option<_>>()
        .ok_or(LinkError::NoAnswer)
}

fn stored_part(fetch: &Fetch, index: usize, fetched: &Fetched) -> Option<Part> {
    let FetchPartition {
        partition, from, ..
    } = fetch.partitions[index];
    let Fetched {
        log_start,
        high_watermark,
        ..
    } = *fetched;
    let log_end = match fetched.code {
        Code::None => high_watermark.max(from),
        Code::OffsetOutOfRange => high_watermark,
        Code::CorruptMessage | Code::KafkaStorageError => {
            let problem = Problem::of(
                ProblemCode::Internal,
                "another broker could not read its log".to_owned(),
            );
            return Some((index, Err(Box::new(problem)), Bytes::new()));
        }
        _ => return Some((index, Err(nobody(partition.partition).0), Bytes::new())),
    };
    let mut body = Vec::new();
    for batches in fetched.batches.iter().filter(|_| fetch.bytes_max > 0) {
        Batch::of_fetched(batches)?
            .iter()
            .for_each(|batch| body.extend_from_slice(batch.bytes()));
    }
    let (from, bytes) = (from.max(log_start), body.len());
    let head = PageHead {
        from,
        log_start,
        high_watermark,
        log_end,
        bytes,
        ..PageHead::default()
    };
    Some((index, Ok(head), body.into()))
}

/// The newest version of Kafka's ListOffsets request that release 0.2.0 supports.
const LIST_OFFSETS_VERSION: i16 = 7;

/// Serves a request that a broker of 0.2.0 sends on behalf of a Kafka client. That broker has
/// already authorized the client.
pub(crate) async fn serve(service: &Service, request: KafkaRequest) -> Vec<u8> {
    let image = service.cluster_layer().image();
    let topic = |at: TopicPartition| Topic::of(image.as_deref()?, at.topic);
    // There are no transactions while a broker of 0.2.0 is in the cluster.
    let isolation = Isolation::ReadUncommitted;
    match request {
        KafkaRequest::Fetch {
            wanted,
            bytes_max,
            wait_ms,
        } => {
            let topics: Vec<Topic> = wanted.iter().filter_map(|(at, _)| topic(*at)).collect();
            let until = Instant::now() + Duration::from_millis(wait_ms);
            let read = fetched(
                service,
                &SYSTEM,
                (&topics, &wanted),
                (1, bytes_max),
                until,
                (isolation, true),
            );
            write_fetched(&read.await.0)
        }
        KafkaRequest::ListOffset(at, timestamp) => {
            let found = topic(at)
                .map(|topic| (topic, at))
                .ok_or(Code::NotLeaderOrFollower);
            let asked = ListOffset {
                leader_epoch: -1,
                timestamp,
                isolation,
            };
            let listed =
                match listed(service, &SYSTEM, found, (asked, LIST_OFFSETS_VERSION), true).await {
                    // 0.2.0 does not know this error code.
                    Listed {
                        code: Code::OffsetNotAvailable,
                        ..
                    } => Listed::nothing(Code::LeaderNotAvailable),
                    listed => listed,
                };
            serde_json::to_vec(&listed).expect("plain data")
        }
    }
}
