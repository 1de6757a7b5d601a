//! Implements peeks. A peek is the request with which a work queue's coordinator asks a partition's
//! leader which records are available as jobs.

use crate::cluster::control::ControlHandle;
use crate::cluster::replicas::ReplicasHandle;
use crate::peer::link::Links;
use crate::peer::patience::while_responsible;
use crate::store::Store;
use bytes::Bytes;
use pubsub_core::control::image::Image;
use pubsub_core::filter::{conditions_hold, header_texts, parse_headers};
use pubsub_core::group::work::dead_letters::{
    GROUP_HEADER, has_valid_mark, is_dead_letter_in, is_for_another_group, original_offset,
};
use pubsub_core::group::work::{Condition, Found, Peek, hash_of_key};
use pubsub_core::ids::{BrokerId, Offset, TopicName};
use pubsub_core::limits::{WORK_PEEK_BYTES, WORK_PEEK_RECORDS};
use pubsub_core::partition::Role;
use pubsub_core::peer::link::Kind;
use pubsub_core::record::{Batch, Record};
use serde_json::{Map, Value};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// The extra time that a peek (a request for a work queue's next jobs) is allowed for network
/// delay. It is added to the time that the peek may wait for new records.
const GRACE: Duration = Duration::from_secs(1);

/// A client that asks the leader of any partition for the next records that a work queue can
/// deliver.
#[derive(Clone)]
pub(super) struct PeekClient {
    pub(super) me: BrokerId,
    pub(super) control: ControlHandle,
    pub(super) replicas: ReplicasHandle,
    pub(super) store: Store,
    pub(super) questions: Links,
}

impl PeekClient {
    /// Sends a peek, which is a request for a work queue's next jobs, to the partition's leader.
    /// Returns `None` if the leader is unknown, does not respond in time, or cannot serve the peek.
    pub(super) async fn find(&self, peek: &Peek) -> Option<Found> {
        let image = self.control.images.borrow().clone()?;
        let leader = image.partition(peek.place)?.leader?;
        if leader == self.me {
            return found_here(&self.replicas, &self.store, Some(image), peek).await;
        }

        let body = Bytes::from(serde_json::to_vec(peek).expect("plain data"));
        let send = |timeout| {
            let parts = [body, Bytes::new()];
            self.questions.ask(leader, Kind::Look, parts, timeout)
        };
        let still_leads = |image: &Image| {
            let entry = image.partition(peek.place);
            entry.is_some_and(|entry| entry.leader == Some(leader))
        };

        let images = self.control.images.clone();
        let timeout = Duration::from_millis(peek.wait_ms) + GRACE;
        let response = while_responsible(images, still_leads, timeout, send).await?;
        serde_json::from_slice(&response.ok()?).ok()?
    }
}

/// Serves a peek, which is a request for a work queue's next jobs, on a partition that this broker
/// leads. Returns immediately if there are new records. Otherwise waits until records arrive or the
/// peek's wait time expires.
pub(crate) async fn found_here(
    replicas: &ReplicasHandle,
    store: &Store,
    image: Option<Arc<Image>>,
    peek: &Peek,
) -> Option<Found> {
    let topic = image?.topics.get(&peek.place.topic)?.name.clone();
    let until = Instant::now() + Duration::from_millis(peek.wait_ms);
    let mut view = replicas.view(peek.place)?;

    loop {
        let seen = view.borrow_and_update().clone();
        if seen.role != Role::Leader {
            return None;
        }

        let log_start = seen.log_start;
        let end = seen.visible_end();
        let last_stable = seen.last_stable();
        let from = peek.from.max(log_start);
        if from < end {
            // Thousands of groups may scan for new jobs at once, so each read must first acquire a
            // permit from the store. If no permit becomes available in time, return `None`, and the
            // coordinator retries.
            let _turn = tokio::time::timeout_at(until + GRACE / 2, store.background_turn())
                .await
                .ok()?;
            let stop = peek.until.filter(|it| (from + 1..end).contains(it));
            let wanted = from..stop.unwrap_or(end);
            let batches = store
                .read_visible(peek.place, &seen, wanted.clone(), WORK_PEEK_BYTES)
                .await
                .ok()?;

            // Retention may have deleted records during the read, so get the log start again.
            // Otherwise the coordinator would assume that the group's filter had excluded the
            // deleted records.
            let current = view.borrow().clone();
            if batches.is_empty() && current.leader_epoch != seen.leader_epoch {
                // The leader epoch changed during the read, so the log may have been truncated.
                return None;
            }

            let mut found = Found {
                log_start: current.log_start,
                end,
                ..scan(&batches, wanted, peek, &topic)
            };
            // If the scan has passed the last visible record, advance to the last stable offset.
            // The offsets in between hold only transaction markers and aborted records.
            if !found.more || batches.is_empty() {
                found.next = stop.unwrap_or(last_stable);
                found.more = stop.is_some();
            }
            return Some(found);
        }

        if from < last_stable {
            // The offsets from `from` to the last stable offset hold only transaction markers and
            // aborted records, so advance the work queue past them now. Otherwise the queue would
            // count these offsets as lost jobs once they are deleted from the log.
            return Some(Found {
                log_start,
                next: last_stable,
                ..Found::default()
            });
        }

        let changed = tokio::time::timeout_at(until, view.changed()).await;
        match changed {
            Ok(Ok(())) => {}
            Ok(Err(_)) => return None,
            Err(_) => {
                return Some(Found {
                    log_start,
                    next: from,
                    ..Found::default()
                });
            }
        }
    }
}

/// Classifies each record in `offsets` as either a job for the group or a record that the group
/// skips.
fn scan(batches: &[Batch], offsets: Range<Offset>, peek: &Peek, topic: &TopicName) -> Found {
    let mut found = Found {
        next: offsets.start,
        ..Found::default()
    };

    for batch in batches {
        let producer = batch.producer();
        for record in batch
            .records()
            .filter(|record| offsets.contains(&record.offset))
        {
            if found.records.len() >= WORK_PEEK_RECORDS {
                found.more = true;
                return found;
            }

            found.next = record.offset + 1;
            let published_ms = u64::try_from(record.timestamp_ms).unwrap_or_default();
            if found
                .times
                .last()
                .is_none_or(|(_, newest)| *newest < published_ms)
            {
                found.times.push((record.offset, published_ms));
            }

            let headers = headers(&record, &peek.filter);
            let partition = peek.place.partition;
            let valid_mark = has_valid_mark(&headers, producer, partition, record.offset);
            let (sources, group) = (&peek.dead_letters_of, &peek.group);
            let original = original_offset(&headers, valid_mark, peek.place, group);
            let is_observed = peek.is_observer && is_dead_letter_in(&headers, topic);
            if peek.dead_letters.is_own()
                && !is_observed
                && is_for_another_group(&headers, valid_mark, topic, sources, group)
            {
                extend(&mut found.skipped_dead_letters, record.offset);
            } else if conditions_hold(&peek.filter, record.key, &header_texts(headers)) {
                found
                    .records
                    .push((record.offset, record.key.map(hash_of_key)));
                if let Some(original) = original {
                    found.copies.push((record.offset, original));
                }
            } else {
                extend(&mut found.filtered, record.offset);
            }
        }
        found.next = batch.end_offset().min(offsets.end);
    }
    found.more = found.next < offsets.end;
    found
}

fn extend(ranges: &mut Vec<(Offset, Offset)>, offset: Offset) {
    match ranges.last_mut() {
        Some((_, end)) if *end == offset => *end += 1,
        _ => ranges.push((offset, offset + 1)),
    }
}

/// Parses a record's headers if they are needed, and otherwise returns an empty map. They are
/// needed if the filter tests a header, or if the record may have the dead-letter header
/// `GROUP_HEADER`.
fn headers(record: &Record<'_>, filter: &[Condition]) -> Map<String, Value> {
    let needed = filter.iter().any(|condition| condition.header.is_some())
        || record
            .headers
            .windows(GROUP_HEADER.len())
            .any(|part| part == GROUP_HEADER.as_bytes());
    if needed {
        parse_headers(record.headers)
    } else {
        Map::new()
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use pubsub_core::ids::{LeaderEpoch, TopicId, TopicPartition};
    use pubsub_core::record::{BatchBuilder, ValueKind};

    fn found(filter: Vec<Condition>) -> Vec<Offset> {
        let mut builder = BatchBuilder::new();
        for (key, headers) in [
            (Some("eu-1"), r#"{"kind":"order","size":3}"#),
            (Some("us-1"), r#"{"kind":"order"}"#),
            (None, r#"{"kind":"refund"}"#),
            (
                Some("eu-2"),
                r#"{"dead-letter-group":"mailers","kind":"order"}"#,
            ),
            (
                Some("eu-3"),
                r#"{"dead-letter-group":"others","dead-letter-topic":"orders"}"#,
            ),
            (Some("eu-4"), ""),
        ] {
            builder.push(
                key.map(str::as_bytes),
                headers.as_bytes(),
                ValueKind::Json,
                b"1",
            );
        }
        let batch = builder.build(10, LeaderEpoch(1), 0).unwrap();
        let place = TopicPartition {
            topic: TopicId(uuid::Uuid::nil()),
            partition: 0,
        };
        let peek = serde_json::json!({"place": place, "from": 10, "wait_ms": 0, "group": "mailers", "filter": filter});
        let peek = serde_json::from_value(peek).unwrap();
        let found = scan(&[batch], 10..16, &peek, &"orders".try_into().unwrap());
        assert_eq!(found.skipped_dead_letters, [(14, 15)]);
        assert_eq!((found.next, found.more), (16, false));
        found
            .records
            .into_iter()
            .map(|(offset, _)| offset)
            .collect()
    }

    #[test]
    fn a_group_sees_what_its_filter_names_and_no_dead_letters_of_others() {
        let header = |name: &str, equals: &str| Condition {
            header: Some(name.into()),
            equals: Some(equals.into()),
            prefix: None,
        };
        let key = |prefix: &str| Condition {
            header: None,
            equals: None,
            prefix: Some(prefix.into()),
        };
        assert_eq!(found(vec![]), [10, 11, 12, 13, 15]);
        assert_eq!(found(vec![header("kind", "order")]), [10, 11, 13]);
        assert_eq!(found(vec![header("size", "3")]), [10]);
        assert_eq!(found(vec![key("eu-")]), [10, 13, 15]);
        assert_eq!(found(vec![key("eu-"), header("kind", "order")]), [10, 13]);
    }
}
