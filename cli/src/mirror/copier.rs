//! Copies records continuously. A mirror's log end is the only checkpoint.
//!
//! The partitions are spread over a few *lanes*. A lane reads all its partitions with one request,
//! and imports the result while it reads the next. A partition that fails pauses alone.

use super::cluster::Cluster;
use super::compare::{Logs, check_end};
use super::content::{Page, each};
use super::plan::{Link, Plan};
use super::source::Source;
use bytes::Bytes;
use futures::StreamExt;
use futures::future::{join, join_all};
use pubsub_core::backup::IMPORT_BATCHES_MAX;
use pubsub_core::ids::Offset;
use pubsub_core::mirror::wire::{Extension, ITEMS_MAX, Import, ItemResult};
use pubsub_core::record::Batch;
use std::cell::{Cell, RefCell};
use std::time::Duration;
use tokio::time::Instant;

/// The number of lanes, unless a request would then name too many partitions.
const LANES: usize = 4;

/// How much a lane reads at once. Four lanes then carry 80 MB/s at 100 ms per round.
const READ_BYTES: usize = 2 << 20;

/// Partitions share an import up to this many bytes, so that a large batch gets its own.
const IMPORT_BYTES_MAX: usize = 4 << 20;

/// How long a read waits for records. Paused partitions resume between reads.
const READ_WAIT: Duration = Duration::from_millis(500);

/// How long a partition pauses after a failure.
const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// How long a lane sleeps if all its partitions pause.
const IDLE_PAUSE: Duration = Duration::from_millis(100);

/// A partition that is blocked for this long is *stalled*. That exceeds a change of leaders.
const STALLED_AFTER: Duration = Duration::from_secs(10);

/// The number of partitions that a lane compares with the source concurrently.
const CHECKS_AT_ONCE: usize = 16;

/// The state of one partition's copy.
pub(super) struct Slot<'a> {
    pub(super) link: &'a Link,
    pub(super) partition: u32,
    /// The mirror's committed end, once it is known to match the source.
    pub(super) copied: Cell<Option<Offset>>,
    /// The offsets that the source deleted before this copier could read them.
    pub(super) expired: Cell<u64>,
    pub(super) error: RefCell<Option<String>>,
    /// Whether `error` says that the logs differ.
    pub(super) has_diverged: Cell<bool>,
    /// Whether a page was copied since the last pause, so that the mirror matches the source and
    /// has the log start that the source had then.
    pub(super) has_page: Cell<bool>,
    /// Where the next read starts. `None` while the partition pauses.
    next: Cell<Option<Offset>>,
    /// The source's log start, as last imported.
    log_start: Cell<Offset>,
    /// Whether nothing was copied yet. What the source deleted until then does not count as expired.
    is_new: Cell<bool>,
    resume_at: Cell<Instant>,
    /// The term of the last page.
    term: Cell<Option<u64>>,
    /// Whether the logs were compared after a page of that term was read.
    is_compared: Cell<bool>,
    /// Since when the partition fails, or the source holds its next records back.
    blocked_since: Cell<Option<Instant>>,
}

impl Slot<'_> {
    pub(super) fn is_stalled(&self) -> bool {
        let since = self.blocked_since.get();
        since.is_some_and(|since| since.elapsed() >= STALLED_AFTER)
    }

    pub(super) fn problem(&self) -> Option<String> {
        self.error.borrow().clone().or_else(|| {
            let offset = self.next.get().filter(|_| self.is_stalled())?;
            Some(format!(
                "partition {}: the source holds back the records from offset {offset} on, probably \
                 for an open transaction",
                self.partition
            ))
        })
    }

    fn block(&self) {
        let since = self.blocked_since.get().unwrap_or_else(Instant::now);
        self.blocked_since.set(Some(since));
    }

    fn pause(&self, error: String) {
        self.block();
        self.next.set(None);
        self.has_page.set(false);
        self.resume_at.set(Instant::now() + RETRY_PAUSE);
        let partition = self.partition;
        self.error
            .replace(Some(format!("partition {partition}: {error}")));
    }

    fn import(&self, from: Offset, next: Offset, log_start: Offset) -> Import {
        let extension = Extension {
            generation: self.link.generation,
            from,
            next,
            log_start,
        };
        Import {
            topic: self.link.name.clone(),
            partition: self.partition,
            extension,
        }
    }
}

/// Batches that were read, and wait for their import.
struct Part<'s, 'a> {
    slot: &'s Slot<'a>,
    import: Import,
    batches: Bytes,
}

pub(super) struct Copier<'a> {
    source: &'a Source,
    target: &'a Cluster,
    /// In the order of the plan's links.
    pub(super) slots: Vec<Slot<'a>>,
    /// Set when reading continues after a failure, or in another term.
    pub(super) has_recovered: Cell<bool>,
    /// Whether the target accepts idempotency keys.
    copies_keys: bool,
}

impl<'a> Copier<'a> {
    pub(super) fn new(source: &'a Source, target: &'a Cluster, plan: &'a Plan) -> Self {
        let mut slots = Vec::new();
        for link in &plan.links {
            let reported = plan.reported.get(&link.name);
            let is_new = !reported.is_some_and(|copy| copy.has_snapshot);
            slots.extend((0..link.partitions).map(|partition| Slot {
                link,
                partition,
                copied: Cell::new(None),
                expired: Cell::new(0),
                error: RefCell::new(None),
                has_diverged: Cell::new(false),
                has_page: Cell::new(false),
                next: Cell::new(None),
                log_start: Cell::new(0),
                is_new: Cell::new(is_new),
                resume_at: Cell::new(Instant::now()),
                term: Cell::new(None),
                is_compared: Cell::new(false),
                blocked_since: Cell::new(None),
            }));
        }
        Self {
            source,
            target,
            slots,
            has_recovered: Cell::new(false),
            copies_keys: plan.has_level_11,
        }
    }

    /// Never returns.
    pub(super) async fn run(&self) {
        // The other lanes wait for schemas, so those have lanes of their own.
        let (registries, others): (Vec<_>, Vec<_>) =
            self.slots.iter().partition(|slot| slot.holds_schemas());
        let count = LANES
            .max(others.len().div_ceil(ITEMS_MAX))
            .min(others.len());
        let slots_of = |lane| others.iter().copied().skip(lane).step_by(count).collect();
        let lanes = (0..count).map(slots_of);
        let lanes = lanes.chain(registries.chunks(ITEMS_MAX).map(<[_]>::to_vec));

        join_all(lanes.map(|slots| self.run_lane(slots, &registries))).await;
        std::future::pending().await
    }

    async fn run_lane(&self, mut slots: Vec<&Slot<'a>>, registries: &[&Slot<'a>]) {
        let mut parts: Vec<Part<'_, 'a>> = Vec::new();
        loop {
            futures::stream::iter(&parts)
                .for_each_concurrent(CHECKS_AT_ONCE, |part| self.verify(part))
                .await;
            // If a partition's previous import failed, what was read meanwhile does not fit.
            parts.retain(|part| part.slot.next.get().is_some());
            self.resume(&slots).await;

            let importing = self.import(std::mem::take(&mut parts), registries);
            parts = join(self.read(&slots), importing).await.0;

            // A read serves the first partitions first, so they take turns.
            slots.rotate_left(1);
        }
    }

    /// Resumes the paused partitions at their mirror's end.
    async fn resume(&self, slots: &[&Slot<'a>]) {
        let now = Instant::now();
        let due: Vec<&Slot<'a>> = slots
            .iter()
            .copied()
            .filter(|slot| slot.next.get().is_none() && slot.resume_at.get() <= now)
            .filter(|slot| !slot.has_diverged.get())
            .collect();
        if due.is_empty() {
            return;
        }

        // An empty import changes nothing, and returns the committed end.
        let probes = due.iter().map(|slot| (slot.import(0, 0, 0), Bytes::new()));
        let ends = each(self.target.import(probes.collect()).await, due.len());
        futures::stream::iter(due.into_iter().zip(ends))
            .for_each_concurrent(CHECKS_AT_ONCE, |(slot, end)| self.resume_at(slot, end))
            .await;
    }

    async fn resume_at(&self, slot: &Slot<'a>, end: ItemResult<Offset>) {
        let checked = match end {
            Ok(end) => self.compare(slot, end).await.map(|()| end),
            Err(error) => Err(error),
        };
        match checked {
            Ok(end) => {
                if slot.error.borrow().is_some() {
                    self.has_recovered.set(true);
                }
                slot.copied.set(Some(end));
                slot.next.set(Some(end));
                slot.log_start.set(0);
            }
            Err(error) => slot.pause(error),
        }
    }

    /// Checks that the mirror, which ends at `end`, is a prefix of the source.
    async fn compare(&self, slot: &Slot<'a>, end: Offset) -> ItemResult<()> {
        let logs = Logs {
            source: self.source,
            target: self.target,
            link: slot.link,
            partition: slot.partition,
        };
        // An empty mirror needs no comparison, but an unreadable topic would fail its lane again.
        if end == 0 && slot.error.borrow().is_some() {
            logs.source_page(0, 0).await?;
        }
        if let Some(offset) = logs.difference(end).await? {
            slot.has_diverged.set(true);
            return Err(format!("offset {offset} differs from the source"));
        }

        slot.is_compared.set(true);
        Ok(())
    }

    /// Pauses a partition whose source was replaced between two reads. This must precede the
    /// import, whose records would hide the difference from every later comparison.
    async fn verify(&self, part: &Part<'_, 'a>) {
        let slot = part.slot;
        if slot.next.get().is_some()
            && !slot.is_compared.get()
            && let Err(error) = self.compare(slot, part.import.extension.from).await
        {
            slot.pause(error);
        }
    }

    async fn read<'s>(&self, slots: &[&'s Slot<'a>]) -> Vec<Part<'s, 'a>> {
        let active: Vec<(&'s Slot<'a>, Offset)> = slots
            .iter()
            .filter_map(|slot| Some((*slot, slot.next.get()?)))
            .collect();
        if active.is_empty() {
            tokio::time::sleep(IDLE_PAUSE).await;
            return Vec::new();
        }

        let positions = active
            .iter()
            .map(|(slot, from)| slot.link.position(slot.partition, *from));
        // A promotion waits for each partition's first page, even if it has no records.
        let has_pages = active.iter().all(|(slot, _)| slot.has_page.get());
        let wait = if has_pages { READ_WAIT } else { Duration::ZERO };
        let read = self.source.read(positions.collect(), READ_BYTES, wait);
        let pages = each(read.await, active.len());
        if pages.iter().flatten().any(|page| page.was_retried) {
            self.has_recovered.set(true);
        }

        // Other partitions' batches can crowd out those of any partition but the first.
        let is_crowded = pages.iter().flatten().any(|page| !page.batches.is_empty());

        let mut parts = Vec::new();
        for (index, ((slot, from), page)) in active.into_iter().zip(pages).enumerate() {
            match page.and_then(|page| check_end(&page, from).map(|()| page)) {
                // The import that ran meanwhile has failed.
                Ok(_) if slot.next.get().is_none() => {}
                Ok(mut page) => {
                    if !self.copies_keys {
                        let batches = page.batches.into_iter();
                        page.batches = batches.map(|it| it.with_receipts(&[])).collect();
                    }
                    if from == page.end {
                        slot.blocked_since.set(None);
                    } else if page.next == from && (index == 0 || !is_crowded) {
                        slot.block();
                    }
                    let is_new_term = self.note_term(slot, page.term);
                    parts.extend(part_of(slot, from, page, is_new_term));
                }
                Err(error) => slot.pause(error),
            }
        }
        parts
    }

    /// Returns whether the term has changed.
    fn note_term(&self, slot: &Slot<'a>, term: Option<u64>) -> bool {
        let previous = slot.term.replace(term);
        if term.is_none() || term != previous {
            slot.is_compared.set(false);
        }
        let has_changed = previous.is_some() && term != previous;
        if has_changed {
            self.has_recovered.set(true);
        }
        has_changed
    }

    /// Pauses the partitions whose records may refer to schemas that cannot be copied first.
    async fn await_schemas(&self, registry: &Slot<'a>, parts: &[Part<'_, 'a>]) {
        let dependent = parts
            .iter()
            .filter(|part| !part.batches.is_empty() && registry.has_schemas_of(part.slot));
        if dependent.clone().next().is_some()
            && let Err(error) = registry.await_schemas(self.source).await
        {
            dependent.for_each(|part| part.slot.pause(error.clone()));
        }
    }

    async fn import(&self, mut parts: Vec<Part<'_, 'a>>, registries: &[&Slot<'a>]) {
        join_all(registries.iter().map(|it| self.await_schemas(it, &parts))).await;
        parts.retain(|part| part.slot.next.get().is_some());

        let mut request = Vec::new();
        let mut bytes = 0;
        for part in parts {
            if bytes + part.batches.len() > IMPORT_BYTES_MAX {
                self.send(std::mem::take(&mut request)).await;
                bytes = 0;
            }
            bytes += part.batches.len();
            request.push(part);
        }
        self.send(request).await;
    }

    async fn send(&self, parts: Vec<Part<'_, 'a>>) {
        if parts.is_empty() {
            return;
        }
        let (sent, body): (Vec<_>, Vec<_>) = parts
            .into_iter()
            .map(|part| {
                (
                    (part.slot, part.import.extension),
                    (part.import, part.batches),
                )
            })
            .unzip();
        let ends = each(self.target.import(body).await, sent.len());

        for ((slot, extension), end) in sent.into_iter().zip(ends) {
            match end {
                Ok(end) if end == extension.next => note_imported(slot, extension),
                Ok(end) => slot.pause(format!(
                    "the mirror ends at offset {end}, not at {}",
                    extension.next
                )),
                Err(error) => slot.pause(error),
            }
        }
    }
}

/// Advances a partition's read position, and returns what there is to import. In a new term, even an
/// empty part is verified, because a rolled-back source may have grown to the same end.
fn part_of<'s, 'a>(
    slot: &'s Slot<'a>,
    from: Offset,
    mut page: Page,
    is_new_term: bool,
) -> Option<Part<'s, 'a>> {
    if let Some(first_left) = page.batches.get(IMPORT_BATCHES_MAX) {
        page.next = first_left.base_offset();
        page.batches.truncate(IMPORT_BATCHES_MAX);
    }

    let next = page.next.max(page.log_start).max(from);
    if next == from && page.log_start <= slot.log_start.get() && !is_new_term {
        slot.is_new.set(false);
        slot.has_page.set(true);
        slot.error.replace(None);
        return None;
    }

    slot.next.set(Some(next));
    Some(Part {
        slot,
        import: slot.import(from, next, page.log_start),
        batches: Batch::all_to_link(&page.batches),
    })
}

fn note_imported(slot: &Slot<'_>, extension: Extension) {
    let was_new = slot.is_new.replace(false) && extension.from == 0;
    if !was_new {
        let missed = extension.log_start.saturating_sub(extension.from);
        slot.expired.set(slot.expired.get() + missed);
    }
    if extension.next > extension.from {
        slot.blocked_since.set(None);
    }

    slot.has_page.set(true);
    slot.copied.set(Some(extension.next));
    slot.log_start.set(extension.log_start);
    if slot.next.get().is_some() {
        slot.error.replace(None);
    }
}
