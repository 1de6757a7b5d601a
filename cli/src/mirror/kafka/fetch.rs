//! Fetches partitions from their leaders, as a `read_committed` consumer.

use super::batches::Fetched;
use super::client::Client;
use super::connection::Response;
use super::error::{Error, check};
use super::layout::{Layout, Results, runs};
use super::offsets::{self, Bound};
use super::options::Address;
use crate::mirror::content::Page;
use bytes::Bytes;
use futures::future::join_all;
use pubsub_core::ids::{Offset, TopicName};
use pubsub_core::kafka::codec::{Malformed, Reader, Writer};
use pubsub_core::kafka::{Api, Code};
use pubsub_core::mirror::wire::{ItemResult, Position};
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::{Instant, sleep_until};
use uuid::Uuid;

/// The first version that can return Zstandard batches.
const BY_NAME: i16 = 10;
/// The first version that names topics by id, and so cannot read a recreated topic by mistake.
const BY_ID: i16 = 13;
/// A read waits for all its leaders, so an idle one delays the others' records by up to this long.
const WAIT_MAX: Duration = Duration::from_millis(500);
/// How long a fetch that does not wait for new records may take to read from tiered storage. Kafka
/// 3.7 cancels such a read when the fetch's time is over.
const TIERED_WAIT: Duration = Duration::from_secs(10);
/// How long a fetch is repeated while Kafka throttles it. A quota's window is 11 s by default.
const THROTTLED_MAX: Duration = Duration::from_secs(60);

/// The result for a partition. `None` means that the offset is outside the log.
type Found = ItemResult<Option<Fetched>>;

/// The index of a position, and the offset up to which no batch follows it.
type Gap = (usize, Offset);

pub(super) async fn pages(
    client: &Client,
    positions: &[Position],
    bytes_max: usize,
    wait: Duration,
    is_compacted: &dyn Fn(&TopicName) -> bool,
) -> Result<Vec<ItemResult<Page>>, Error> {
    // The first round does not wait, so that idle leaders do not slow down a backlog.
    let mut found = fetch(client, positions, bytes_max, Duration::ZERO).await?;
    let is_idle = |found: &Found| matches!(found, Ok(Some(fetched)) if fetched.records.is_empty());
    if !wait.is_zero() && found.iter().all(is_idle) {
        found = fetch(client, positions, bytes_max, wait.min(WAIT_MAX)).await?;
    }

    let outside: Vec<Position> = positions
        .iter()
        .zip(&found)
        .filter(|(_, found)| matches!(found, Ok(None)))
        .map(|(position, _)| position.clone())
        .collect();
    let mut empty_pages = pages_outside(client, &outside).await?.into_iter();

    let mut starts: Vec<Offset> = positions.iter().map(|position| position.from).collect();
    let gaps = suspected_gaps(positions, &found, is_compacted);
    if !gaps.is_empty() && are_empty(client, positions, &gaps).await? {
        for (index, end) in gaps {
            starts[index] = end;
        }
    }

    let now_ms = jiff::Timestamp::now().as_millisecond();
    let term = Some(client.term());
    let page = |(from, found): (Offset, Found)| -> ItemResult<Page> {
        let page = match found? {
            Some(fetched) => fetched.page(from, now_ms),
            None => empty_pages.next().expect("each such position has a result"),
        };
        Ok(Page { term, ..page? })
    };
    Ok(starts.into_iter().zip(found).map(page).collect())
}

/// Returns the positions after which compaction seems to have removed every stable batch. Kafka
/// returns nothing for those until the partition gets another record.
///
/// Other topics are left out, because a slow read from tiered storage returns nothing too.
fn suspected_gaps(
    positions: &[Position],
    found: &[Found],
    is_compacted: &dyn Fn(&TopicName) -> bool,
) -> Vec<Gap> {
    let mut gaps = Vec::new();
    for (index, (position, found)) in positions.iter().zip(found).enumerate() {
        let Ok(Some(fetched)) = found else {
            continue;
        };
        // The response may have had no space for later partitions. They take turns at being first.
        if !fetched.records.is_empty() {
            break;
        }
        if position.from < fetched.last_stable && is_compacted(&position.topic) {
            gaps.push((index, fetched.last_stable));
        }
    }
    gaps
}

/// Fetches the gaps again, at their last offsets and at their first. A broker returns its first batch
/// whatever the limit, so only responses without any records prove that the gaps are empty.
async fn are_empty(client: &Client, positions: &[Position], gaps: &[Gap]) -> Result<bool, Error> {
    let first = |gap: &Gap| positions[gap.0].clone();
    let last = |gap: &Gap| Position {
        from: gap.1 - 1,
        ..first(gap)
    };
    let at_last: Vec<Position> = gaps.iter().map(last).collect();
    let at_first: Vec<Position> = gaps.iter().map(first).collect();

    for probes in [at_last, at_first] {
        if !confirms(&fetch(client, &probes, 1, WAIT_MAX).await?, gaps) {
            return Ok(false);
        }
    }
    Ok(true)
}

/// A new leader's last stable offset can lag, and it returns nothing beyond that.
fn confirms(found: &[Found], gaps: &[Gap]) -> bool {
    found.iter().zip(gaps).all(|(found, (_, end))| {
        matches!(found, Ok(Some(it)) if it.records.is_empty() && it.last_stable >= *end)
    })
}

/// Returns pages that only show where the logs start and end. A failed fetch does not include that.
async fn pages_outside(
    client: &Client,
    positions: &[Position],
) -> Result<Vec<ItemResult<Page>>, Error> {
    if positions.is_empty() {
        return Ok(Vec::new());
    }
    let starts = offsets::list(client, positions, Bound::LogStart).await?;
    let ends = offsets::list(client, positions, Bound::HighWatermark).await?;

    let mut pages = Vec::new();
    for ((position, start), end) in positions.iter().zip(starts).zip(ends) {
        pages.push(start.and_then(|log_start| {
            end.map(|end| Page {
                batches: Vec::new(),
                next: position.from.max(log_start),
                log_start,
                end,
                ..Page::default()
            })
        }));
    }
    Ok(pages)
}

async fn fetch(
    client: &Client,
    positions: &[Position],
    bytes_max: usize,
    wait: Duration,
) -> Result<Vec<Found>, Error> {
    let layout = client.layout().await?;
    let layout: &Layout = &layout;
    let shares = layout.by_leader(positions);
    let bytes_max = bytes_max / shares.len().max(1);

    let requests = shares.into_iter().map(|(leader, share)| async move {
        let request = Request {
            positions: &share,
            ids: topic_ids(layout, &share),
            bytes_max: bytes_max.max(1),
            wait,
        };
        let results = request.send(client, leader).await;
        (leader.clone(), results)
    });
    let responses = join_all(requests).await;

    let found = layout.in_order(positions, responses);
    client.note(&found);
    Ok(found)
}

/// Returns the ids of the positions' topics, or none if any topic lacks one.
fn topic_ids(layout: &Layout, positions: &[&Position]) -> BTreeMap<String, Uuid> {
    let ids = positions.iter().map(|position| {
        let name = position.topic.to_string();
        let id = layout.topics.get(&name)?.id?;
        Some((name, id))
    });
    ids.collect::<Option<BTreeMap<_, _>>>().unwrap_or_default()
}

/// A fetch from one leader.
struct Request<'a> {
    positions: &'a [&'a Position],
    ids: BTreeMap<String, Uuid>,
    bytes_max: usize,
    wait: Duration,
}

impl Request<'_> {
    async fn send(
        &self,
        client: &Client,
        leader: &Address,
    ) -> Result<Results<Option<Fetched>>, Error> {
        let versions: &[i16] = if self.ids.is_empty() {
            &[BY_NAME]
        } else {
            &[BY_ID, BY_NAME]
        };
        let deadline = Instant::now() + THROTTLED_MAX;
        while Instant::now() < deadline {
            let bytes_max = client.fetch_limit.apply(self.bytes_max);
            let body = |to: &mut Writer, version: i16| self.write(to, version, bytes_max);
            let response = client.call(leader, Api::Fetch, versions, &body).await?;

            // A fetch that exceeds the quota has no partitions.
            let (throttle, results) = self.read(&response)?;
            if throttle.is_zero() || !results.is_empty() {
                client.fetch_limit.note_received(response.body.len());
                return Ok(results);
            }
            client.fetch_limit.note_throttled(bytes_max);
            sleep_until(deadline.min(Instant::now() + throttle)).await;
        }
        Err(Error::Failed(format!(
            "{leader} throttles every fetch: raise the consumer_byte_rate of the mirror's user"
        )))
    }

    /// Returns the throttle time and the partitions of a response.
    fn read(&self, response: &Response) -> Result<(Duration, Results<Option<Fetched>>), Error> {
        let mut from = response.reader();
        let throttle = Duration::from_millis(u64::try_from(from.i32()?).unwrap_or(0));
        check(from.i16()?)?;
        let _session = from.i32()?;

        let names: BTreeMap<Uuid, &str> = self
            .ids
            .iter()
            .map(|(name, id)| (*id, name.as_str()))
            .collect();
        let mut results = Results::new();
        from.list(|from| {
            let topic = match response.version {
                BY_ID => names.get(&from.uuid()?).copied().ok_or(Malformed)?,
                _ => from.string()?,
            };
            from.list(|from| {
                let partition = from.i32()?.cast_unsigned();
                let mut found = read_partition(from, response.version, &response.body)?;
                if !throttle.is_zero()
                    && let Ok(Some(fetched)) = &mut found
                {
                    fetched.last_stable = 0;
                }
                results.insert((topic.to_owned(), partition), found);
                Ok(())
            })?;
            from.tags()
        })?;
        Ok((throttle, results))
    }

    fn write(&self, to: &mut Writer, version: i16, bytes_max: usize) {
        const CONSUMER: i32 = -1;
        const READ_COMMITTED: i8 = 1;
        const UNKNOWN_EPOCH: i32 = -1;

        let bytes_max = i32::try_from(bytes_max).unwrap_or(i32::MAX);
        let (wait, bytes_min) = match self.wait {
            Duration::ZERO => (TIERED_WAIT, 0),
            wait => (wait, 1),
        };
        to.i32(CONSUMER)
            .i32(i32::try_from(wait.as_millis()).unwrap_or(i32::MAX))
            .i32(bytes_min)
            .i32(bytes_max);
        // Session 0 at epoch −1 is a fetch without a session.
        to.i8(READ_COMMITTED).i32(0).i32(-1);
        to.list(&runs(self.positions), |to, run| {
            let name = run[0].topic.as_str();
            match version {
                BY_ID => to.uuid(self.ids[name]),
                _ => to.string(name),
            };
            to.list(run, |to, position| {
                to.i32(position.partition.cast_signed())
                    .i32(UNKNOWN_EPOCH)
                    .offset(position.from);
                if version == BY_ID {
                    to.i32(UNKNOWN_EPOCH);
                }
                // Only followers send their log start.
                to.i64(-1).i32(bytes_max).tags();
            });
            to.tags();
        });

        // There are no forgotten topics, and no rack.
        to.list(&[], |_, (): &()| {});
        if version == BY_ID {
            to.string("");
        }
    }
}

fn read_partition(from: &mut Reader<'_>, version: i16, body: &Bytes) -> Result<Found, Malformed> {
    let code = from.i16()?;
    let high_watermark = from.i64()?;
    let last_stable = from.i64()?;
    let log_start = from.i64()?;
    let aborted = from.list(|from| {
        let transaction = (from.i64()?, from.i64()?.cast_unsigned());
        from.tags()?;
        Ok(transaction)
    })?;
    if version == BY_ID {
        let _preferred_replica = from.i32()?;
    }
    let records = body.slice_ref(from.bytes()?.unwrap_or_default());
    from.tags()?;

    if code == Code::OffsetOutOfRange as i16 {
        return Ok(Ok(None));
    }
    if let Err(error) = check(code) {
        return Ok(Err(error.to_string()));
    }
    Ok(Ok(Some(Fetched {
        records,
        aborted: aborted.unwrap_or_default(),
        log_start: Offset::try_from(log_start).unwrap_or_default(),
        high_watermark: Offset::try_from(high_watermark).unwrap_or_default(),
        last_stable: Offset::try_from(last_stable).unwrap_or_default(),
    })))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    fn fetched(records: &'static [u8], last_stable: Offset) -> Fetched {
        Fetched {
            records: Bytes::from_static(records),
            aborted: Vec::new(),
            log_start: 0,
            high_watermark: 20,
            last_stable,
        }
    }

    fn found(records: &'static [u8], last_stable: Offset) -> Found {
        Ok(Some(fetched(records, last_stable)))
    }

    #[test]
    fn only_stable_offsets_of_a_compacted_topic_with_space_in_the_response_can_be_a_gap() {
        let position = |topic: &str| Position {
            topic: TopicName::try_from(topic).unwrap(),
            topic_id: None,
            partition: 0,
            from: 5,
        };
        let (positions, results): (Vec<_>, Vec<_>) = [
            (position("plain"), found(b"", 9)),
            (position("open"), found(b"", 5)),
            (position("failed"), Err("no leader".to_owned())),
            (position("gap"), found(b"", 9)),
            (position("busy"), found(b"batch", 9)),
            (position("starved"), found(b"", 9)),
        ]
        .into_iter()
        .unzip();

        let is_compacted = |topic: &TopicName| topic.as_str() != "plain";
        assert_eq!(
            suspected_gaps(&positions, &results, &is_compacted),
            [(3, 9)]
        );
        assert_eq!(fetched(b"", 9).page(9, 0).unwrap().next, 9);
    }

    #[test]
    fn any_record_error_or_lagging_leader_refutes_all_gaps() {
        let gaps = [(0, 9), (1, 9)];
        assert!(confirms(&[found(b"", 9), found(b"", 12)], &gaps));

        let failed = Err("no leader".to_owned());
        for other in [found(b"batch", 9), found(b"", 8), Ok(None), failed] {
            assert!(!confirms(&[found(b"", 9), other], &gaps));
        }
    }
}
