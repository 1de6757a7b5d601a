//! Makes the target's pending delayed records equal to the source's.
//!
//! The worker follows the logs of delayed records in both clusters, and keeps only a fingerprint of
//! each pending publish. A missing publish is added at once, because it stays dormant. One that the
//! source has delivered is removed only after the mirror has the delivered records.

use super::cluster::Cluster;
use super::plan::{Link, Plan};
use super::source::Source;
use crate::exit::Failure;
use crate::snapshot::DelayedCursor;
use pubsub_core::backup::{DelayedBatch, DelayedPage, cursor_after, split_cursor};
use pubsub_core::mirror::delayed::{Fingerprint, fingerprint};
use pubsub_core::mirror::wire::StateEdit;
use std::collections::{BTreeMap, BTreeSet};

/// The maximum number of publishes that one change removes.
const REMOVALS_MAX: usize = 1_000;

/// How often a removal is repeated. It misses the publishes that the target moves meanwhile.
const REMOVAL_ATTEMPTS_MAX: u32 = 10;

type Counts = BTreeMap<Fingerprint, usize>;

/// The pending publishes of the mirrored topics in one cluster.
struct Index {
    /// Where to continue reading each partition of the log.
    cursors: Vec<DelayedCursor>,
    /// The index of the link and the fingerprint, by the id in the export.
    entries: BTreeMap<u64, (usize, Fingerprint)>,
    counts: Counts,
}

impl Default for Index {
    fn default() -> Self {
        Self {
            cursors: DelayedCursor::starts(),
            entries: BTreeMap::new(),
            counts: Counts::new(),
        }
    }
}

impl Index {
    /// Applies the next page of a partition of the log. Returns whether more pages follow.
    fn apply(&mut self, partition: usize, page: &DelayedPage, links: &[Link]) -> bool {
        for added in &page.added {
            if let Some(link) = Link::index_of(links, &added.topic)
                && !self.entries.contains_key(&added.id)
            {
                let fingerprint = fingerprint(added);
                self.entries.insert(added.id, (link, fingerprint));
                *self.counts.entry(fingerprint).or_default() += 1;
            }
        }
        for &(first, end) in page.removed.iter().filter(|(first, end)| first < end) {
            for (_, (_, fingerprint)) in self.entries.extract_if(first..end, |_, _| true) {
                take_one(&mut self.counts, fingerprint);
            }
        }

        self.cursors[partition].advance(page)
    }

    async fn read_target(&mut self, target: &Cluster, links: &[Link]) -> Result<(), Failure> {
        for partition in 0..self.cursors.len() {
            loop {
                let page = target.delayed(self.cursors[partition]).await?;
                if !self.apply(partition, &page, links) {
                    break;
                }
            }
        }
        Ok(())
    }
}

/// Tells publishes that a rollback took from the source from those that it delivered or cancelled.
/// Unlike an [`Index`], it outlives failures.
#[derive(Default)]
pub(super) struct Witness {
    /// The due time and the fingerprint of each pending publish, by the id in the export.
    pending: BTreeMap<u64, (i64, Fingerprint)>,
    /// The publishes that were missing when their place in the log was read again.
    vanished: BTreeSet<Fingerprint>,
}

impl Witness {
    /// Compares the page at `cursor` with what was there before. `index` has applied that page.
    fn observe(&mut self, cursor: u64, page: &DelayedPage, index: &Index) {
        let partition_end = cursor_after(split_cursor(cursor).0).unwrap_or(u64::MAX);
        let page_end = page.next.unwrap_or(u64::MAX).clamp(cursor, partition_end);
        let log_start = page.removed.first().map_or(0, |(_, end)| *end);
        let found: BTreeSet<_> = page.added.iter().map(|it| (it.id, it.due_ms)).collect();

        for (id, (due_ms, fingerprint)) in self.pending.extract_if(cursor..page_end, |_, _| true) {
            if id >= log_start && !found.contains(&(id, due_ms)) {
                self.vanished.insert(fingerprint);
            }
        }

        for (id, due_ms) in found {
            if let Some((_, fingerprint)) = index.entries.get(&id) {
                self.pending.insert(id, (due_ms, *fingerprint));
            }
        }
        for &(first, end) in page.removed.iter().filter(|(first, end)| first < end) {
            self.pending
                .extract_if(first..end, |_, _| true)
                .for_each(drop);
        }
    }
}

/// After any failure, this must be replaced by the default, which reads both logs again.
#[derive(Default)]
pub(super) struct Delayed {
    source: Index,
    target: Index,
}

impl Delayed {
    /// Reads the source's log to its end, and adds what the target lacks.
    pub(super) async fn add_missing(
        &mut self,
        source: &Source,
        target: &Cluster,
        plan: &Plan,
        witness: &mut Witness,
    ) -> Result<(), Failure> {
        let links = &plan.links[..];
        self.target.read_target(target, links).await?;
        let mut stored = self.target.counts.clone();

        for partition in 0..self.source.cursors.len() {
            let mut has_more = true;
            while has_more {
                let cursor = self.source.cursors[partition];
                let mut page = source.delayed(cursor).await?;
                for entry in &mut page.added {
                    entry.receipt.take_if(|_| !plan.has_level_11);
                }
                has_more = self.source.apply(partition, &page, links);
                witness.observe(cursor.0, &page, &self.source);

                let missing = self.missing(page.added, &mut stored).into_iter();
                let changes = missing
                    .map(|((link, _), entries)| links[link].change(StateEdit::AddDelayed(entries)));
                target.apply(changes).await?;
            }
        }
        Ok(())
    }

    /// Returns the indexes of the links that have the only copy of a vanished publish. Call it after
    /// [`Self::add_missing`] has succeeded.
    pub(super) fn take_losses(&self, witness: &mut Witness) -> BTreeSet<usize> {
        let mut lost = std::mem::take(&mut witness.vanished);
        // The source moves publishes, so a rollback may have left one at its earlier place.
        lost.retain(|fingerprint| !self.source.counts.contains_key(fingerprint));

        let copies = self.target.entries.values();
        copies
            .filter(|(_, it)| lost.contains(it))
            .map(|(link, _)| *link)
            .collect()
    }

    /// Returns the entries of a page that are pending and not among the `stored` ones, by link and
    /// partition. They count as stored afterwards.
    fn missing(
        &self,
        added: Vec<DelayedBatch>,
        stored: &mut Counts,
    ) -> BTreeMap<(usize, u32), Vec<DelayedBatch>> {
        let mut missing = BTreeMap::<_, Vec<_>>::new();
        for entry in added {
            let Some(&(link, fingerprint)) = self.source.entries.get(&entry.id) else {
                continue;
            };

            let wanted = self.source.counts.get(&fingerprint).copied().unwrap_or(0);
            let count = stored.entry(fingerprint).or_default();
            if *count < wanted {
                *count += 1;
                missing
                    .entry((link, entry.partition))
                    .or_default()
                    .push(entry);
            }
        }
        missing
    }

    /// Removes what the source did not have at the last [`Self::add_missing`], and confirms that
    /// both clusters then have the same publishes. Links that are not `current` keep theirs.
    pub(super) async fn remove_surplus(
        &mut self,
        target: &Cluster,
        links: &[Link],
        current: &[Link],
    ) -> Result<(), Failure> {
        let is_current = |link: &Link| Link::index_of(current, link.name.as_str()).is_some();
        for _ in 0..REMOVAL_ATTEMPTS_MAX {
            self.target.read_target(target, links).await?;
            if self.target.counts == self.source.counts {
                return Ok(());
            }

            let mut unmatched = self.source.counts.clone();
            let mut surplus = BTreeMap::<usize, Vec<u64>>::new();
            for (id, (link, fingerprint)) in &self.target.entries {
                if !take_one(&mut unmatched, *fingerprint) && is_current(&links[*link]) {
                    surplus.entry(*link).or_default().push(*id);
                }
            }
            if surplus.is_empty() && unmatched.is_empty() {
                return Ok(());
            }
            if surplus.is_empty() {
                break;
            }

            let mut changes = Vec::new();
            for (link, ids) in surplus {
                let edits = ids.chunks(REMOVALS_MAX).map(<[u64]>::to_vec);
                changes.extend(edits.map(|ids| links[link].change(StateEdit::RemoveDelayed(ids))));
            }
            target.apply(changes).await?;
        }
        Err(Failure::local(
            "the delayed records differ from the source's, and will be compared again",
        ))
    }
}

/// Lowers a count, and returns whether it was above zero.
fn take_one(counts: &mut Counts, fingerprint: Fingerprint) -> bool {
    let Some(count) = counts.get_mut(&fingerprint) else {
        return false;
    };
    *count -= 1;
    if *count == 0 {
        counts.remove(&fingerprint);
    }
    true
}
