//! Fetch sessions (KIP-227). The broker remembers a consumer's partitions, so that requests and
//! responses list only those that have changed.
//!
//! A session holds what the client asked for, never the result of a lookup or of an authorization.
//! Both are repeated for every request.

use super::answers::Fetched;
use super::requests::{Fetch, FetchFrom};
use super::{ByTopic, Code, TopicKey};
use crate::ids::Offset;
use std::collections::{BTreeMap, BTreeSet};

/// The memory that a session needs for each partition, and for each topic besides its name.
const ENTRY_BYTES: usize = 64;
/// The memory that a session needs besides its topics.
const SESSION_BYTES: usize = 256;

/// The partitions that one consumer reads from one broker.
#[derive(Debug)]
pub struct FetchSession {
    id: i32,
    /// The epoch that the next request must have.
    epoch: i32,
    uses_topic_ids: bool,
    /// The partitions, in the order in which they are read.
    topics: ByTopic<Tracked>,
}

#[derive(Debug)]
struct Tracked {
    from: FetchFrom,
    /// The watermarks that the client knows. `None` at first, and after an error.
    reported: Option<[Offset; 3]>,
}

impl FetchSession {
    /// Creates a session with the partitions of a full request.
    pub fn open(id: i32, fetch: &Fetch<'_>) -> Self {
        let mut session = Self {
            id,
            epoch: 1,
            uses_topic_ids: fetch.uses_topic_ids,
            topics: Vec::new(),
        };
        session.update(&fetch.topics);
        session.compact();
        session
    }

    /// Applies the changes of an incremental request.
    ///
    /// # Errors
    /// The code for the whole response, if the request does not continue this session. Nothing is
    /// changed then.
    pub fn advance(&mut self, fetch: &Fetch<'_>) -> Result<(), Code> {
        if fetch.session_id != self.id {
            return Err(Code::FetchSessionIdNotFound);
        }
        if fetch.session_epoch != self.epoch {
            return Err(Code::InvalidFetchSessionEpoch);
        }
        if fetch.uses_topic_ids != self.uses_topic_ids {
            return Err(Code::FetchSessionTopicIdError);
        }

        self.epoch = self.epoch.checked_add(1).unwrap_or(1);
        self.update(&fetch.topics);
        self.forget(&fetch.forgotten);
        self.compact();
        Ok(())
    }

    /// Returns the id that responses carry.
    pub fn id(&self) -> i32 {
        self.id
    }

    /// Returns whether no partition is left, which ends a session.
    pub fn is_empty(&self) -> bool {
        self.topics.is_empty()
    }

    /// Returns about how much memory the session needs.
    pub fn bytes(&self) -> usize {
        let topics = self.topics.iter().map(|(key, partitions)| {
            let name_bytes = key.name().map_or(0, str::len);
            name_bytes + ENTRY_BYTES * (1 + partitions.len())
        });
        SESSION_BYTES + topics.sum::<usize>()
    }

    /// Returns all partitions to read, as a full request would list them.
    pub fn wanted(&self) -> ByTopic<FetchFrom> {
        let topics = self.topics.iter().map(|(key, partitions)| {
            let partitions = partitions.iter().map(|(index, it)| (*index, it.from));
            (key.clone(), partitions.collect())
        });
        topics.collect()
    }

    /// Returns the results that the client does not know yet. `results` must have the order of
    /// [`Self::wanted`].
    ///
    /// Partitions that returned records move to the end, and so do their topics. Otherwise the
    /// first partitions could fill every response.
    pub fn report(&mut self, mut results: ByTopic<Fetched>) -> ByTopic<Fetched> {
        let mut served_topics = BTreeSet::new();
        for ((key, partitions), (_, fetched)) in self.topics.iter_mut().zip(&mut results) {
            let with_records = fetched.iter().filter(|(_, it)| !it.batches.is_empty());
            let served: BTreeSet<i32> = with_records.map(|(index, _)| *index).collect();

            let mut tracked = partitions.iter_mut();
            fetched.retain(|(_, result)| tracked.next().is_none_or(|(_, it)| it.note(result)));

            if !served.is_empty() {
                partitions.sort_by_key(|(index, _)| served.contains(index));
                served_topics.insert(key.clone());
            }
        }
        self.topics
            .sort_by_key(|(key, _)| served_topics.contains(key));

        results.retain(|(_, partitions)| !partitions.is_empty());
        results
    }

    /// Changes the listed partitions, and appends those that are new.
    fn update(&mut self, listed: &ByTopic<FetchFrom>) {
        let mut changes: BTreeMap<_, _> = listed.iter().map(|(key, it)| (key, it)).collect();
        for (key, partitions) in &mut self.topics {
            if let Some(changed) = changes.remove(&*key) {
                update_partitions(partitions, changed);
            }
        }

        for (key, added) in listed.iter().filter(|(key, _)| changes.contains_key(key)) {
            let mut partitions = Vec::new();
            update_partitions(&mut partitions, added);
            self.topics.push((key.clone(), partitions));
        }
    }

    fn forget(&mut self, forgotten: &[(TopicKey, Vec<i32>)]) {
        let forgotten: BTreeMap<_, _> = forgotten.iter().map(|(key, it)| (key, it)).collect();
        for (key, partitions) in &mut self.topics {
            if let Some(indices) = forgotten.get(&*key) {
                let indices: BTreeSet<i32> = indices.iter().copied().collect();
                partitions.retain(|(index, _)| !indices.contains(index));
            }
        }
    }

    /// Frees the memory that [`Self::bytes`] does not count.
    fn compact(&mut self) {
        self.topics.retain_mut(|(_, partitions)| {
            partitions.shrink_to_fit();
            !partitions.is_empty()
        });
        self.topics.shrink_to_fit();
    }
}

impl Tracked {
    /// Records a result, and returns whether the response must include it.
    fn note(&mut self, result: &Fetched) -> bool {
        let watermarks = [result.log_start, result.last_stable, result.high_watermark];
        let reported = (result.code == Code::None).then_some(watermarks);

        let has_changed = std::mem::replace(&mut self.reported, reported) != reported;
        has_changed || result.tells()
    }
}

fn update_partitions(partitions: &mut Vec<(i32, Tracked)>, listed: &[(i32, FetchFrom)]) {
    let mut changes: BTreeMap<i32, FetchFrom> = listed.iter().copied().collect();
    for (index, tracked) in partitions.iter_mut() {
        if let Some(from) = changes.remove(&*index) {
            tracked.from = from;
        }
    }

    for (index, from) in listed.iter().copied() {
        if changes.contains_key(&index) {
            let reported = None;
            partitions.push((index, Tracked { from, reported }));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::isolation::Isolation;
    use bytes::Bytes;

    const ID: i32 = 7;

    fn key(name: &str) -> TopicKey {
        TopicKey::Name(name.to_owned())
    }

    /// Returns a request that lists these partitions, each at the offset `epoch`.
    fn request(epoch: i32, topics: &[(&str, Vec<i32>)]) -> Fetch<'static> {
        let from = FetchFrom {
            leader_epoch: -1,
            offset: epoch.into(),
            bytes_max: 1,
        };
        let topics = topics.iter().map(|(name, indices)| {
            let partitions = indices.iter().map(|index| (*index, from));
            (key(name), partitions.collect())
        });

        Fetch {
            wait_ms: 0,
            bytes_min: 0,
            bytes_max: 1,
            isolation: Isolation::ReadUncommitted,
            session_id: ID,
            session_epoch: epoch,
            uses_topic_ids: false,
            topics: topics.collect(),
            forgotten: Vec::new(),
            zone: None,
        }
    }

    fn indices<T>(topics: &ByTopic<T>) -> Vec<i32> {
        let partitions = topics.iter().flat_map(|(_, partitions)| partitions);
        partitions.map(|(index, _)| *index).collect()
    }

    /// Reports `first` for partition 0 and an empty log for the others. Returns the partitions of
    /// the response.
    fn respond(session: &mut FetchSession, first: &Fetched) -> Vec<i32> {
        let results = session.wanted().into_iter().map(|(key, partitions)| {
            let partitions = partitions.into_iter().map(|(index, _)| match index {
                0 => (index, first.clone()),
                _ => (index, Fetched::default()),
            });
            (key, partitions.collect())
        });
        indices(&session.report(results.collect()))
    }

    #[test]
    fn a_response_lists_only_changes_and_errors() {
        let mut session = FetchSession::open(ID, &request(0, &[("a", vec![0, 1])]));
        let empty = Fetched::default();
        let grown = Fetched {
            high_watermark: 1,
            ..Fetched::default()
        };
        let failed = Fetched {
            code: Code::TopicAuthorizationFailed,
            ..grown.clone()
        };

        let results = [&empty, &empty, &grown, &failed, &failed, &grown, &grown];
        let lengths = results.map(|result| respond(&mut session, result).len());

        assert_eq!(lengths, [2, 0, 1, 1, 1, 1, 0]);
    }

    #[test]
    fn a_partition_that_returned_records_is_read_last() {
        let full = request(0, &[("a", vec![0, 1]), ("b", vec![2])]);
        let mut session = FetchSession::open(ID, &full);
        let records = Fetched {
            batches: vec![Bytes::from_static(b"batch")],
            ..Fetched::default()
        };

        assert_eq!(respond(&mut session, &records), [0, 1, 2]);
        assert_eq!(indices(&session.wanted()), [2, 1, 0]);
        assert_eq!(respond(&mut session, &records), [0]);
    }

    #[test]
    fn a_request_changes_adds_and_forgets_partitions() {
        let full = request(0, &[("a", vec![0, 1]), ("b", vec![2])]);
        let mut session = FetchSession::open(ID, &full);
        let mut change = request(1, &[("a", vec![1, 3]), ("c", vec![4])]);
        change.forgotten = vec![(key("b"), vec![2])];

        assert_eq!(session.advance(&change), Ok(()));

        let partitions = session.wanted().into_iter().flat_map(|(_, it)| it);
        let offsets: Vec<_> = partitions.map(|(index, it)| (index, it.offset)).collect();
        assert_eq!(offsets, [(0, 0), (1, 1), (3, 1), (4, 1)]);
        assert_eq!(session.bytes(), SESSION_BYTES + 6 * ENTRY_BYTES + 2);
    }

    #[test]
    fn only_the_next_request_of_a_session_is_accepted() {
        let mut session = FetchSession::open(ID, &request(0, &[("a", vec![0])]));
        let other = Fetch {
            session_id: ID + 1,
            ..request(1, &[])
        };
        let by_id = Fetch {
            uses_topic_ids: true,
            ..request(1, &[])
        };

        for (fetch, expected) in [
            (other, Err(Code::FetchSessionIdNotFound)),
            (by_id, Err(Code::FetchSessionTopicIdError)),
            (request(2, &[]), Err(Code::InvalidFetchSessionEpoch)),
            (request(1, &[]), Ok(())),
            (request(1, &[]), Err(Code::InvalidFetchSessionEpoch)),
        ] {
            assert_eq!(session.advance(&fetch), expected);
        }
    }

    #[test]
    fn the_epoch_wraps_around_to_one() {
        let mut session = FetchSession::open(ID, &request(0, &[("a", vec![0])]));
        session.epoch = i32::MAX;

        assert_eq!(session.advance(&request(i32::MAX, &[])), Ok(()));
        assert_eq!(session.advance(&request(1, &[])), Ok(()));
    }

    #[test]
    fn entries_are_no_larger_than_counted() {
        assert!(size_of::<(i32, Tracked)>() <= ENTRY_BYTES);
        assert!(size_of::<(TopicKey, Vec<(i32, Tracked)>)>() <= ENTRY_BYTES);
    }
}
