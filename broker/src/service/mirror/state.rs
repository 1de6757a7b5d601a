//! Replaces the committed offsets, queues and delayed records of mirrors.

use super::{COMMIT_WAIT, ITEMS_AT_ONCE, admit_change, invalid};
use crate::service::Service;
use crate::service::backup::progress::{commit, stage};
use crate::service::context::Context;
use crate::service::delayed::discard_delayed;
use crate::service::error::ServiceResult;
use crate::service::queue::redrive::holds;
use crate::service::queue::settings;
use crate::service::topics::Topic;
use futures::StreamExt;
use pubsub_core::access::DEAD_LETTERS;
use pubsub_core::backup::{DelayedBatch, Destination, split_cursor};
use pubsub_core::delay::partition_of;
use pubsub_core::group::mirrored::{MirrorEdit, RESTORE_GENERATION};
use pubsub_core::group::work::SettingsChange;
use pubsub_core::group::{Reader, requests};
use pubsub_core::ids::Offset;
use pubsub_core::mirror::delayed;
use pubsub_core::mirror::wire::{StateChange, StateChanges, StateEdit};
use pubsub_core::selector::Selector;
use pubsub_core::wire::work::WorkSettings;
use std::collections::BTreeMap;
use tokio::time::Instant;

/// Applies all changes, and returns the first error. Each can be repeated, except that a repeated
/// addition stores its delayed records twice.
pub(crate) async fn apply(
    service: &Service,
    cx: &Context,
    request: StateChanges,
) -> ServiceResult<()> {
    admit_change(service, cx, request.changes.len()).await?;

    let mut changes = Vec::with_capacity(request.changes.len());
    for change in request.changes {
        changes.push(apply_one(service, cx, change));
    }
    let mut results = futures::stream::iter(changes).buffer_unordered(ITEMS_AT_ONCE);
    while let Some(result) = results.next().await {
        result?;
    }
    Ok(())
}

async fn apply_one(service: &Service, cx: &Context, change: StateChange) -> ServiceResult<()> {
    let topic = service.user_topic(cx, change.topic.as_str()).await?;
    let generation = change.generation;
    if generation == RESTORE_GENERATION {
        return Err(invalid("a mirror's generation is above 0"));
    }

    let (part, edit) = match change.edit {
        StateEdit::Stage(part, edit) => (Some(part), *edit),
        edit => (None, edit),
    };

    let mut is_admitted = true;
    let (reader, edit) = match edit {
        StateEdit::SetProgress(progress) => {
            progress
                .check()
                .map_err(|error| invalid(error.to_string()))?;
            topic.partition(progress.partition)?;
            is_admitted = holds::admit_import(service, topic.id, &progress).await?;
            (progress.reader(), MirrorEdit::SetProgress(*progress))
        }
        StateEdit::RemoveProgress(progress) => {
            (progress.reader(), MirrorEdit::RemoveProgress(*progress))
        }
        StateEdit::SetQueue(group, settings) => {
            let change = match settings {
                Some(saved) => Some(settings_change(service, &saved).await?),
                None => None,
            };
            (Reader::Group(group), MirrorEdit::SetQueue(change))
        }
        StateEdit::SetSelector(group, defaults) => {
            let selector = defaults.topic.parse::<Selector>();
            let selector = selector.map_err(|error| invalid(error.to_string()))?;
            let change = settings_change(service, &defaults).await?;
            let edit = MirrorEdit::SetSelector(selector, change);
            (Reader::Group(group), edit)
        }
        StateEdit::RemoveSelector(group, selector) => {
            (Reader::Group(group), MirrorEdit::RemoveSelector(selector))
        }
        StateEdit::AddDelayed(entries) => {
            return add_delayed(service, &topic, generation, &entries).await;
        }
        StateEdit::RemoveDelayed(ids) => {
            return remove_delayed(service, &topic, generation, ids).await;
        }
        StateEdit::Commit {
            reader,
            transfer,
            count,
        } if part.is_none() => {
            return commit(service, (reader, topic.id, generation), transfer, count).await;
        }
        StateEdit::Stage(..) | StateEdit::Commit { .. } => {
            return Err(invalid("this edit cannot be staged"));
        }
    };
    match part {
        Some(part) => {
            let edit = is_admitted.then_some(edit);
            stage(service, (reader, topic.id, generation), part, edit).await
        }
        None if is_admitted => {
            let request = requests::mirror(reader, topic.id, generation, edit);
            service.group(request, Instant::now() + COMMIT_WAIT).await
        }
        None => Ok(()),
    }
}

async fn settings_change(service: &Service, saved: &WorkSettings) -> ServiceResult<SettingsChange> {
    settings::require_levels(service, saved).await?;

    // A description names the default dead-letter topic too, which for a queue of dead letters is
    // its own topic. Only a principal shows that somebody chose that name.
    let mut request = saved.clone();
    let default = format!("{}{DEAD_LETTERS}", saved.topic);
    if let Some(name) = &mut request.dead_letter_topic
        && (*name == saved.topic || (*name == default && saved.dead_letter_principal.is_none()))
    {
        name.clear();
    }

    // The committed offsets are copied separately, so `latest` must not set any.
    let mut change = settings::change(&request)?;
    change.dead_letter_principal = request.dead_letter_principal;
    Ok(change)
}

async fn add_delayed(
    service: &Service,
    topic: &Topic,
    generation: u64,
    entries: &[DelayedBatch],
) -> ServiceResult<()> {
    let Some(first) = entries.first() else {
        return Ok(());
    };
    let to = topic.partition(first.partition)?;
    let (delays, known_at) = service.delay_topic(Instant::now() + COMMIT_WAIT).await?;

    let destination = Destination {
        to,
        known_at,
        generation: Some(generation),
        now_ms: crate::clock::trusted_ms(),
    };
    let batches = delayed::batches(entries, destination);
    let batches = batches.map_err(|error| invalid(error.to_string()))?;
    for batch in batches {
        service
            .append_internal(&delays, partition_of(to), batch, COMMIT_WAIT)
            .await?;
    }
    Ok(())
}

async fn remove_delayed(
    service: &Service,
    topic: &Topic,
    generation: u64,
    ids: Vec<u64>,
) -> ServiceResult<()> {
    let mut by_partition = BTreeMap::<u32, Vec<Offset>>::new();
    for id in ids {
        let (partition, offset) = split_cursor(id);
        by_partition.entry(partition).or_default().push(offset);
    }

    let (delays, _) = service.delay_topic(Instant::now() + COMMIT_WAIT).await?;
    for (partition, offsets) in by_partition {
        let source = delays.partition(partition)?;
        discard_delayed(service, source, (topic.id, generation), offsets).await?;
    }
    Ok(())
}
