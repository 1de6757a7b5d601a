//! Handles the Kafka requests that commit and fetch the offsets of consumer groups.

use super::super::{Begun, Conversation, deferred, topic_code};
use super::{member, member_code, outcome};
use crate::service::Service;
use crate::service::context::Context;
use crate::service::groups::members::admin::{delete_offsets, group_state};
use crate::service::groups::members::commit_all;
use crate::service::router::concurrency::concurrently;
use pubsub_core::group::GroupDescription;
use pubsub_core::kafka::Code;
use pubsub_core::kafka::codec::{Reader, Writer};
use pubsub_core::kafka::groups::Places;
use pubsub_core::kafka::groups::offsets::{self, Committed, Positions, Wanted};
use std::collections::BTreeMap;
use std::sync::Arc;

/// The maximum number of groups of one `OffsetFetch` request that are looked up concurrently.
const LOOKUPS_MAX: usize = 32;

impl Conversation {
    pub(super) fn offset_commit(&self, request: &mut Reader<'_>, mut to: Writer, v: i16) -> Begun {
        let (whose, places) = offsets::commit(request, v)?;
        let (service, cx) = self.caller();
        let member = member(&whose);
        let state = Arc::clone(&self.member);
        Ok(deferred(async move {
            let _in_flight = state.in_flight.read().await;
            let all: Vec<_> = flat(&places)
                .map(|(name, partition, it)| (name, partition, it.next, &it.annotation))
                .collect();
            let codes = match commit_all(&service, &cx, &member, &all).await {
                Ok(results) => results.into_iter().map(outcome).collect(),
                Err(refused) => vec![member_code(&refused); all.len()],
            };
            offsets::committed(&mut to, v, &with_codes(&places, codes));
            to
        }))
    }

    pub(super) fn offset_delete(&self, request: &mut Reader<'_>, mut to: Writer) -> Begun {
        let (group, places) = offsets::delete(request)?;
        let (service, cx) = self.caller();
        Ok(deferred(async move {
            let all: Vec<_> = flat(&places)
                .map(|(name, partition, ())| (name, partition))
                .collect();
            match delete_offsets(&service, &cx, &group, &all).await {
                Ok(results) => {
                    let codes = results.into_iter().map(outcome).collect();
                    offsets::deleted(&mut to, Code::None, &with_codes(&places, codes));
                }
                Err(refused) => offsets::deleted(&mut to, member_code(&refused), &Vec::new()),
            }
            to
        }))
    }

    pub(super) fn offset_fetch(&self, request: &mut Reader<'_>, mut to: Writer, v: i16) -> Begun {
        let (wanted, stable) = offsets::fetch(request, v)?;
        let (service, cx) = self.caller();
        Ok(deferred(async move {
            let lookups = wanted
                .into_iter()
                .map(|asked| positions(&service, &cx, asked, stable));
            let all = concurrently(LOOKUPS_MAX, lookups).await;
            offsets::positions(&mut to, v, &all);
            to
        }))
    }
}

pub(in crate::kafka) fn flat<T>(places: &Places<T>) -> impl Iterator<Item = (&str, u32, &T)> {
    places.iter().flat_map(|(name, all)| {
        all.iter()
            .map(move |(index, it)| (name.as_str(), index.cast_unsigned(), it))
    })
}

/// Pairs the partitions of a request with their results. `codes` must be in the order in which
/// [`flat`] returns the partitions.
pub(in crate::kafka) fn with_codes<T, C>(places: &Places<T>, codes: Vec<C>) -> Places<C> {
    let mut codes = codes.into_iter();
    let of_topic = |(name, partitions): &(String, Vec<(i32, T)>)| {
        (
            name.clone(),
            partitions
                .iter()
                .map(|(index, _)| *index)
                .zip(&mut codes)
                .collect(),
        )
    };
    places.iter().map(of_topic).collect()
}

/// Returns a group's committed offsets. An offset that was committed in a transaction stays pending
/// until that transaction ends. If `stable` is set, a partition that has a pending offset gets a
/// retryable error.
async fn positions(service: &Service, cx: &Context, asked: Wanted, stable: bool) -> Positions {
    // Repeat a group-level error for every partition. Version 1 of the response has no error code
    // for the group as a whole, and clients would interpret an omitted partition as having no
    // committed offset.
    let refused = |code| {
        let failed = |indices: &[i32]| indices.iter().map(|index| (*index, Err(code))).collect();
        let topics = asked
            .topics
            .iter()
            .flatten()
            .map(|(name, indices)| (name.clone(), failed(indices)));
        Positions {
            group: asked.group.clone(),
            code,
            topics: topics.collect(),
        }
    };
    let (described, image) =
        match group_state(service, cx, &asked.group, asked.member.is_some()).await {
            Ok((described, image)) => (described.unwrap_or_default(), image),
            Err(error) => return refused(member_code(&error)),
        };
    if let Err(code) = asked.check_member(&described) {
        return refused(code);
    }
    let GroupDescription {
        committed,
        annotations,
        pending,
        ..
    } = described;
    let mut annotations: BTreeMap<_, _> = annotations
        .into_iter()
        .map(|(topic, index, it)| ((topic, index), it))
        .collect();
    let mut known: BTreeMap<String, BTreeMap<i32, Result<Committed, Code>>> = BTreeMap::new();
    for (topic, partition, finished) in committed {
        let Some(entry) = image.topics.get(&topic) else {
            continue;
        };
        let annotation = annotations.remove(&(topic, partition)).unwrap_or_default();
        let of_topic = known.entry(entry.name.to_string()).or_default();
        of_topic.insert(
            partition.cast_signed(),
            Ok(Committed {
                next: annotation.negative_offset.unwrap_or(finished + 1),
                annotation,
            }),
        );
    }
    for (topic, partition) in pending.into_iter().filter(|_| stable) {
        let Some(entry) = image.topics.get(&topic) else {
            continue;
        };
        let of_topic = known.entry(entry.name.to_string()).or_default();
        of_topic.insert(partition.cast_signed(), Err(Code::UnstableOffsetCommit));
    }
    let topics = match asked.topics {
        None => {
            let found = |(index, committed): (i32, Result<_, _>)| (index, committed.map(Some));
            known
                .into_iter()
                .map(|(name, of)| (name, of.into_iter().map(found).collect()))
                .collect()
        }
        Some(wanted) => {
            let topic = |(name, indices): (String, Vec<i32>)| {
                // A topic that does not exist is not an error here. Its partitions are reported as
                // having no committed offset.
                let seen = match service
                    .topic_to_describe(cx, &name)
                    .map_err(|error| topic_code(&error))
                {
                    Ok(_) | Err(Code::UnknownTopicOrPartition) => Ok(()),
                    Err(code) => Err(code),
                };
                let mut of = known.remove(&name).unwrap_or_default();
                (
                    name,
                    indices
                        .into_iter()
                        .map(|index| (index, seen.and_then(|()| of.remove(&index).transpose())))
                        .collect(),
                )
            };
            wanted.into_iter().map(topic).collect()
        }
    };
    Positions {
        group: asked.group,
        code: Code::None,
        topics,
    }
}
