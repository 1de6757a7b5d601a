//! Runs the move tasks and finishes the deletions of the queues whose first partition this broker
//! leads. The work is stored in the topics, so it passes on with that leadership.

use super::mover;
use crate::http::serve::App;
use crate::service::queue::sqs::{Queue, deletion};
use crate::service::topics::Topic;

use pubsub_core::control::image::Image;
use pubsub_core::ids::{BrokerId, TopicId};
use pubsub_core::sqs::moves::{is_active, runner};
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;
use uuid::Uuid;

/// The pause before work that has stopped is looked at again.
const MOVE_PAUSE: Duration = Duration::from_secs(1);
const DELETION_PAUSE: Duration = Duration::from_secs(10);

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Work {
    Move(Uuid),
    Delete,
}

/// # Errors
/// Fails if some of the work has panicked.
pub(in crate::http) async fn run(app: App, cancel: CancellationToken) -> anyhow::Result<()> {
    let mut images = app.images();
    let mut begun: BTreeSet<(TopicId, Work)> = BTreeSet::new();
    let mut running = JoinSet::new();
    loop {
        let image = images.borrow_and_update().clone();
        for (queue, work) in image.iter().flat_map(|image| due(image, app.id)) {
            let key = (queue.topic.id, work);
            if begun.insert(key) {
                let app = app.clone();
                running.spawn(async move {
                    perform(app, queue, work).await;
                    key
                });
            }
        }
        drop(image);

        tokio::select! {
            () = cancel.cancelled() => return Ok(()),
            Ok(()) = images.changed() => {}
            Some(ended) = running.join_next() => {
                begun.remove(&ended?);
            }
        }
    }
}

fn due(image: &Image, me: BrokerId) -> impl Iterator<Item = (Queue, Work)> {
    image.topics.iter().filter_map(move |(id, entry)| {
        let sqs = entry
            .config
            .sqs
            .as_ref()
            .filter(|_| runner(entry) == Some(me))?;
        let work = match sqs.deleted_before {
            Some(_) => Work::Delete,
            None => Work::Move(sqs.move_tasks.iter().find(|task| is_active(task))?.id),
        };
        Some((Queue::of(Topic::of(image, *id)?)?, work))
    })
}

async fn perform(app: App, queue: Queue, work: Work) {
    let pause = match work {
        Work::Move(id) => {
            mover::run(app, queue, id).await;
            MOVE_PAUSE
        }
        Work::Delete => {
            if let Err(error) = deletion::finish(&app, &queue).await {
                tracing::debug!(queue = queue.name(), %error, "the topic of a deleted queue is kept for now");
            }
            DELETION_PAUSE
        }
    };
    tokio::time::sleep(pause).await;
}
