//! Warns of redrives that a restore does not undo.
//!
//! Redriven dead letters stay marked when their queue's topic is deleted. If that topic is then
//! restored from an earlier backup, its queue lacks their jobs, and no redrive returns them again.

use crate::backup::is_unsupported;
use crate::signals::say;
use pubsub_client::backup::Backup;
use pubsub_client::transport::CallError;
use pubsub_core::ids::{GroupId, TopicName};
use std::collections::BTreeSet;
use std::time::Duration;

/// The restore continues without the check if a coordinator does not respond in this time.
const TIMEOUT: Duration = Duration::from_secs(10);

/// Warns of each queue that has redriven dead letters to a predecessor of one of `new_topics`. Must
/// be called before any progress is imported.
pub(super) async fn warn_of_earlier(backup: &Backup, new_topics: &BTreeSet<&str>) {
    if new_topics.is_empty() {
        return;
    }
    let queues = match tokio::time::timeout(TIMEOUT, redriven_queues(backup)).await {
        Ok(Ok(queues)) => queues,
        // Brokers before 0.3.0 have neither this export nor redrives.
        Ok(Err(error)) if is_unsupported(&error) => return,
        Ok(Err(error)) => return warn_unchecked(&error.to_string()),
        Err(_) => return warn_unchecked("a coordinator did not respond in time"),
    };

    for (group, topic) in queues {
        if new_topics.contains(topic.as_str()) {
            say(&format!(
                "[WARN] group {group} has redriven dead letters to an earlier topic {topic}: jobs that \
                 were redriven after the backup are not restored, and no redrive repeats them. List \
                 them with `pubsub group dead-letters --include-redriven`, and publish those that \
                 have not run"
            ));
        }
    }
}

fn warn_unchecked(reason: &str) {
    say(&format!(
        "[WARN] can't check whether jobs were redriven after the backup, which would not be restored: {reason}"
    ));
}

/// Returns the group and topic of each queue that has redriven dead letters.
async fn redriven_queues(backup: &Backup) -> Result<BTreeSet<(GroupId, TopicName)>, CallError> {
    let mut queues = BTreeSet::new();
    let mut next = Some(0);
    while let Some(cursor) = next {
        let page = backup.export_progress(cursor).await?;
        queues.extend(page.progress.into_iter().filter_map(|progress| {
            let letters = progress.redriven.filter(|it| !it.ranges.is_empty())?;
            Some((progress.group_id?, letters.topic))
        }));
        next = page.next;
    }
    Ok(queues)
}
