//! Finds out whether a poll's reader may have missed records (F3).

use super::{Poll, Source};
use crate::clock::trusted_ms;
use crate::service::groups::behind;
use crate::service::read::fetch::rotation::Filled;
use crate::service::read::fetch::{Cursor, nobody};
use crate::service::read::overwritten::Overwritten;
use crate::service::read::stream::gaps::may_lack_tombstones;
use pubsub_core::compaction::expiry::Expiry;
use pubsub_core::feature::Feature;
use pubsub_core::group::Reader;
use pubsub_core::ids::{Offset, TopicPartition};
use pubsub_core::position::{Position, Resume};
use pubsub_core::wire::gap::{Gap, GapReason};
use std::collections::BTreeMap;

impl Poll<'_> {
    /// Notes the partitions whose log starts after the offset that the reader needs.
    pub(super) fn note_deleted(&mut self, filled: &Filled) {
        // A read with a filter moves its own cursors.
        let cursors = self.assignment.cursors.iter();
        let starts: BTreeMap<TopicPartition, Offset> = cursors.map(|it| (it.at, it.from)).collect();

        for (cursor, page) in &filled.pages {
            let from = starts.get(&cursor.at).copied().unwrap_or(cursor.from);
            let missed = page.log_start.min(page.from).saturating_sub(from);
            // A new reader starts at offset 0 to get the oldest record that is left.
            let has_position = from > 0 || self.assignment.resumed.contains(&cursor.at);
            if missed > 0
                && has_position
                && let Some(topic) = self.topics.iter().find(|it| it.id == cursor.at.topic)
            {
                let gap = Gap::deleted(topic.name.as_str(), page.partition, missed);
                self.gaps.insert(gap);
            }
        }
    }

    /// Notes the topics in which the reader passes offsets whose tombstones may have expired. A new
    /// reader needs none of those, because it never got the records that they deleted.
    pub(super) async fn note_expired_tombstones(&mut self, filled: &Filled) {
        let service = self.session.service;
        for (cursor, page) in &filled.pages {
            let begun_ms = self.assignment.begun_ms.get(&cursor.at).copied();
            let polled_ms = || match &self.wanted.source {
                Source::Topic(one) => one.read_ms(cursor.at.partition),
                Source::Selector(..) => self.wanted.position.as_ref()?.written_ms(cursor.at),
            };
            let continues = cursor.from >= behind(cursor.committed).max(1);
            let passes_removed = || cursor.from + (page.records().count() as u64) < page.end();

            if let Some(read_ms) = begun_ms.or_else(polled_ms).filter(|_| continues)
                && let Some(topic) = self.topics.iter().find(|it| it.id == cursor.at.topic)
                && Expiry::of(&topic.entry).outdates(read_ms, trusted_ms())
                && !self.gaps.contains(&topic.gap(GapReason::Compacted))
                && passes_removed()
                && Box::pin(may_lack_tombstones(
                    service,
                    topic,
                    *cursor,
                    Some(page.replica),
                ))
                .await
            {
                self.gaps.insert(topic.gap(GapReason::Compacted));
            }
        }
    }

    /// Verifies the position that the reader of a selector has sent, if logs may have lost records
    /// since it was written.
    pub(super) async fn verify(&mut self, position: &mut Position) {
        if std::mem::take(&mut self.is_position_unchecked) {
            let (doubt, gaps) = self.losses.doubt_position(&self.topics, position);
            self.doubt = doubt;
            self.gaps.extend(gaps);
        }
        let Some(doubt) = &mut self.doubt else {
            return;
        };

        let overwritten = doubt.verify(self.session.service, &self.topics).await;
        for Overwritten { at, resume } in overwritten {
            self.note_truncated(position, at, resume);
        }
    }

    /// The same for the start offsets of a reader of one topic. Returns whether it must go back, to
    /// the cursors of the partitions that have a gap. It then gets no records, and so knows where.
    pub(super) async fn verify_offsets(&mut self) -> bool {
        let Source::Topic(one) = &self.wanted.source else {
            return false;
        };
        if std::mem::take(&mut self.is_position_unchecked) {
            let timed = |it: &Cursor| Some((it.at, (it.from, one.read_ms(it.at.partition)?)));
            let offsets = self.assignment.cursors.iter().filter_map(timed);
            self.doubt = self.losses.doubt_offsets(offsets);
        }
        let Some(doubt) = &mut self.doubt else {
            return false;
        };

        let mut goes_back = false;
        let overwritten = Box::pin(doubt.verify(self.session.service, &self.topics)).await;
        for Overwritten { at, resume } in overwritten {
            let mut cursors = self.assignment.cursors.iter_mut();
            if let Some(cursor) = cursors.find(|it| it.at == at && it.from > resume) {
                cursor.from = resume;
                let mut gap = self.topics[0].gap(GapReason::Truncated);
                gap.partition = Some(at.partition);
                self.gaps.insert(gap);
                goes_back = true;
            }
        }
        self.hold_back_unverified();
        goes_back
    }

    /// Reads nothing from the partitions that could not be verified.
    pub(super) fn hold_back_unverified(&mut self) {
        let Some(doubt) = &self.doubt else {
            return;
        };
        let cursors = &mut self.assignment.cursors;
        for cursor in cursors.extract_if(.., |cursor| doubt.holds_back(cursor.at)) {
            let error = nobody(cursor.at.partition);
            self.assignment.errors.insert(cursor.at.topic, error);
        }
    }

    /// Notes the unclean elections during the poll. Returns whether there was one.
    pub(super) fn note_new_losses(&mut self) -> bool {
        let lost = self.losses.take_new(self.topics.iter().map(|it| it.id));
        self.is_position_unchecked |= !lost.is_empty();
        let Some(mut position) = self.position.take() else {
            return !lost.is_empty();
        };

        let topics = self.topics.iter().filter(|it| lost.contains(&it.id));
        for (topic, count) in Vec::from_iter(topics.map(|it| (it.id, it.partitions()))) {
            for partition in 0..count {
                let at = TopicPartition { topic, partition };
                self.note_truncated(&mut position, at, Offset::MAX);
            }
        }
        self.position = Some(position);
        !lost.is_empty()
    }

    /// Notes a gap. A reader with stored offsets continues at those, and any other at `resume`.
    fn note_truncated(&mut self, position: &mut Position, at: TopicPartition, resume: Offset) {
        if let Some(topic) = self.topics.iter().find(|topic| topic.id == at.topic) {
            self.gaps.insert(topic.gap(GapReason::Truncated));
        }

        if let Resume::At(next) = position.start(at.topic, at.partition) {
            let next = match self.wanted.who.reader {
                Reader::Anonymous => next.min(resume),
                Reader::Group(_) | Reader::Consumer(_) => 0,
            };
            position.set(at.topic, at.partition, Some(next));
        }
    }

    /// Gives the position of a selector its time, from which the next poll can detect a loss.
    pub(super) fn stamp_position(&mut self) {
        // Clients leave a broker that responds early with the position that they sent.
        let service = self.session.service;
        if service.is_stopping() && self.position == self.wanted.position {
            return;
        }

        let has_time = service.all_support(Feature::Release0_6);
        let unverified = self.doubt.as_ref().map(|doubt| doubt.unverified());
        if let Some(position) = &mut self.position {
            position.stamp(has_time.then(trusted_ms), &unverified.unwrap_or_default());
        }
    }
}
