//! Makes the state of a few jobs travel like that of millions, so that the simulation can interrupt
//! it. Only a build for tests reads `PUBSUB_TEST_SMALL_PARTS`.

use pubsub_core::backup::Progress;
use std::time::Duration;

const PART_TIME: Duration = Duration::from_millis(100);

fn is_on() -> bool {
    cfg!(feature = "weakened") && std::env::var_os("PUBSUB_TEST_SMALL_PARTS").is_some()
}

/// Gives each retry and each acknowledged range of a queue its own part.
pub(super) fn split(all: &mut Vec<Progress>) {
    if !is_on() {
        return;
    }
    let mut later = Vec::new();
    for first in all.iter_mut().filter(|it| it.redriven.is_none()) {
        let ranges = std::mem::take(&mut first.acknowledged).into_iter();
        let retries = std::mem::take(&mut first.retries).into_iter();
        let ranges = ranges.map(|range| (vec![range], vec![]));
        let contents = ranges.chain(retries.map(|retry| (vec![], vec![retry])));
        for (part, (acknowledged, retries)) in (1..).zip(contents) {
            let mut entry = first.clone();
            (entry.cancelled, entry.replays) = Default::default();
            (entry.part, entry.acknowledged, entry.retries) = (part, acknowledged, retries);
            later.push(entry);
        }
    }
    all.extend(later);
}

/// Takes the time that a large part would.
pub(in crate::service) async fn receive() {
    if is_on() {
        tokio::time::sleep(PART_TIME).await;
    }
}
