//! Completes the open redrive steps of topics that are being frozen.
//!
//! Only this cluster can repeat a step without duplicates, because a mirror gets neither intents
//! nor producer state. A freezing topic is the last chance: it accepts records, but no new step.

use super::source::Source;
use crate::service::Service;
use crate::service::context::SYSTEM;
use crate::service::topics::Topic;
use futures::StreamExt;
use pubsub_core::control::image::Image;
use pubsub_core::group::redrive::{Intent, LedgerId};
use pubsub_core::mirror::Mode;
use pubsub_core::mirror::wire::{ItemResult, UnfinishedRedrive};
use std::time::Duration;
use tokio::time::Instant;

/// The time for all steps together. The broker that asked must not time out meanwhile.
const TIMEOUT: Duration = Duration::from_secs(4);

/// The number of steps that are completed concurrently. Each holds a page of dead letters.
const STEPS_AT_ONCE: usize = 16;

/// Completes the steps, and returns those that stay open. They do not fail the freeze, because a
/// source that cannot store records is a reason to promote its mirrors.
pub(in crate::service) async fn complete_all(
    service: &Service,
    image: &Image,
    intents: Vec<(LedgerId, Intent)>,
) -> Vec<UnfinishedRedrive> {
    let deadline = Instant::now() + TIMEOUT;
    let mut steps = Vec::new();
    for (ledger, intent) in intents {
        steps.push(async move {
            let step = complete(service, image, &ledger, &intent);
            let outcome = tokio::time::timeout_at(deadline, step).await;
            let outcome = outcome.unwrap_or_else(|_| Err("it timed out".to_owned()));
            outcome.err().map(|reason| UnfinishedRedrive {
                group: ledger.group,
                topic: ledger.topic,
                reason,
            })
        });
    }

    let mut unfinished = Vec::new();
    let mut steps = futures::stream::iter(steps).buffer_unordered(STEPS_AT_ONCE);
    while let Some(failed) = steps.next().await {
        unfinished.extend(failed);
    }
    unfinished
}

/// # Cancel safety
/// The intent stays open, as after any other failure.
async fn complete(
    service: &Service,
    image: &Image,
    ledger: &LedgerId,
    intent: &Intent,
) -> ItemResult<()> {
    let topic = Topic::of(image, intent.topic);
    let dead_letters = Topic::of(image, ledger.dead_letter_topic);
    let (Some(topic), Some(dead_letters)) = (topic, dead_letters) else {
        return Err("one of its topics was not found".to_owned());
    };

    // In any other mode, a mirror may already have its final snapshot, or this is the mirror.
    let modes = [&topic, &dead_letters].map(|it| it.entry.mirroring.mode);
    if !modes.contains(&Mode::Freezing) {
        return Err("its topics were already frozen".to_owned());
    }

    let _admitted = service.memory.admit_copy(&dead_letters.entry.config).await;
    let source = Source {
        service,
        cx: &SYSTEM,
        group: &ledger.group,
        topic,
        dead_letters,
    };
    let completed = source.complete(intent, &[]).await;
    completed
        .map(drop)
        .map_err(|error| error.0.detail.to_string())
}
