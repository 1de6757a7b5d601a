//! The manifest, which describes a backup's contents.

use super::missing::Missing;
use crate::exit::Failure;
use crate::snapshot::GroupState;
use pubsub_core::access::DEAD_LETTERS;
use pubsub_core::backup::chunks::Chunk;
use pubsub_core::control::image::TopicConfig;
use pubsub_core::ids::{ClusterId, GroupId, Offset, TopicId};
use pubsub_core::mirror::wire::{ListedTopic, Listing};
use pubsub_core::selector::Selector;
use pubsub_core::wire::work::WorkSettings;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::path::{Path, PathBuf};

/// The format that this program writes. A released one is never extended, because an older program
/// would reject the new content or silently drop it.
pub(super) const VERSION: u32 = 8;

/// Returns a SHA-256 checksum in hexadecimal.
pub(super) fn hex(sum: Sha256) -> String {
    sum.finalize()
        .iter()
        .map(|byte| format!("{byte:02x}"))
        .collect()
}

/// Returns the SHA-256 checksum of `bytes` in hexadecimal.
pub(super) fn checksum(bytes: &[u8]) -> String {
    hex(Sha256::new_with_prefix(bytes))
}

/// The contents of a backup. Times are in RFC 3339 format.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Manifest {
    pub(crate) version: u32,
    /// The feature level of the cluster, which a restore needs too. Versions before 8 do not have it.
    #[serde(default)]
    pub(crate) feature_level: Option<u16>,
    pub(super) cluster_id: Option<ClusterId>,
    pub(crate) started: String,
    pub(crate) finished: Option<String>,
    pub(crate) topics: Vec<SavedTopic>,
    pub(crate) groups: Vec<SavedGroup>,
    /// The file with the saved grants. Each line holds one grant and its name.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) grants: Option<SavedFile>,
    /// The file with the saved tenants. Each line holds one tenant and its name.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) tenants: Option<SavedFile>,
    /// The topics that the user named, sorted; empty if all were saved.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) selected: Vec<String>,
    /// What the backup's token could not read.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) omitted: Vec<String>,
    /// What could not be read, as text. An unavailable partition is not listed here, but absent from
    /// its topic's `logs`.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub(super) unavailable: BTreeSet<String>,
}

/// A file with one JSON value on each line.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct SavedFile {
    pub(crate) file: PathBuf,
    pub(crate) entries: u64,
    pub(crate) bytes: u64,
    pub(crate) sha256: String,
    /// The chunks that hold the file's content, if the backup is in a repository.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) chunks: Vec<Chunk>,
}

/// The path, length, checksum and chunks of any file of a backup.
#[derive(Clone, Copy)]
pub(crate) struct Stored<'a> {
    pub(super) file: &'a Path,
    pub(crate) bytes: u64,
    pub(super) sha256: &'a str,
    pub(super) chunks: &'a [Chunk],
}

/// A topic, with its settings.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct SavedTopic {
    pub(crate) name: String,
    pub(crate) id: TopicId,
    pub(crate) partitions: u32,
    /// Whether the topic has gained partitions.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) grown: bool,
    /// The id with which the saved idempotency keys are hashed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) key_space: Option<TopicId>,
    pub(crate) config: TopicConfig,
    /// Partitions whose records are saved.
    pub(crate) logs: Vec<SavedLog>,
    /// The file with the progress of the topic's consumers. Each line is a `Progress`, which
    /// describes one group or consumer in one partition.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) progress: Option<SavedFile>,
    /// A file with one `DelayedBatch` on each line, sorted by partition and due time.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) delayed: Option<SavedFile>,
    /// The number of records in `delayed`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) delayed_records: Option<u64>,
    /// The end offset of each partition at the time when the pending delayed records were saved.
    /// The partition is saved only up to this offset. A saved delayed record may be delivered after
    /// this offset, and the backup would otherwise contain it twice.
    #[serde(skip)]
    pub(super) ends: BTreeMap<u32, Offset>,
}

/// The saved records of a partition: all that were committed and not yet deleted at one point in
/// time.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SavedLog {
    pub(crate) partition: u32,
    /// The file of batches, concatenated in the form in which brokers store them.
    /// docs/internals/record-batch.md describes the format.
    pub(crate) file: PathBuf,
    /// The time at which the end offset was looked up.
    pub(crate) at: String,
    /// Offset of the first record.
    pub(crate) start: Offset,
    /// Offset after the last record.
    pub(crate) end: Offset,
    /// The number of records, which is less than `end - start` if compaction removed some. Older
    /// backups do not have it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) records: Option<u64>,
    pub(crate) bytes: u64,
    /// The file's checksum. It is empty if the backup is in a repository, where only chunks have
    /// checksums.
    pub(crate) sha256: String,
    /// The chunks that hold the batches, if the backup is in a repository. The first chunk may begin
    /// before `start`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) chunks: Vec<Chunk>,
    /// The offsets of transactions that the backup holds only in part. A restore leaves them out.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) torn: Vec<Range<Offset>>,
    /// The byte ranges to restore, if the file has no chunks, and is missing or corrupt.
    #[serde(skip)]
    pub(crate) intact: Option<Vec<Range<u64>>>,
}

/// A consumer group's committed offsets and queue settings. The backup fetches them before it saves
/// the topics' records, so that no committed offset is past the end of the saved records.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct SavedGroup {
    pub(crate) group: GroupId,
    pub(crate) positions: Vec<SavedPosition>,
    /// The work queue settings for each topic that the group uses as a queue.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) work: Vec<WorkSettings>,
    /// The group's selectors with their default settings, oldest first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) selectors: Vec<WorkSettings>,
}

/// A group's committed offset in one partition.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SavedPosition {
    pub(crate) topic: String,
    pub(crate) partition: u32,
    /// The offset of the last record that was processed, or −1 if there is none.
    pub(crate) committed: i64,
}

pub(super) fn now() -> String {
    let now = jiff::Timestamp::now();
    jiff::Timestamp::from_millisecond(now.as_millisecond())
        .unwrap_or(now)
        .to_string()
}

impl SavedTopic {
    pub(super) fn all_of(listing: Listing) -> impl Iterator<Item = Self> {
        let level = listing.feature_level;
        let saved = move |ListedTopic {
                              name, id, settings, ..
                          }| Self {
            name: name.to_string(),
            id,
            partitions: settings.partitions,
            grown: settings.grown,
            key_space: settings.key_space_at(level),
            config: settings.config.into(),
            logs: Vec::new(),
            progress: None,
            delayed: None,
            delayed_records: None,
            ends: BTreeMap::new(),
        };
        listing.topics.into_iter().map(saved)
    }

    /// Returns how many records are saved.
    pub(crate) fn records(&self) -> u64 {
        self.logs
            .iter()
            .map(|log| log.records.unwrap_or(log.end - log.start))
            .sum()
    }

    /// Returns the partitions that are not saved.
    pub(super) fn unsaved(&self) -> Vec<u32> {
        let saved: BTreeSet<_> = self.logs.iter().map(|log| log.partition).collect();
        (0..self.partitions)
            .filter(|it| !saved.contains(it))
            .collect()
    }

    /// Returns the topic's files with their lengths and checksums.
    pub(crate) fn files(&self) -> impl Iterator<Item = Stored<'_>> {
        let logs = self.logs.iter().map(SavedLog::stored);
        logs.chain(
            self.progress
                .iter()
                .chain(&self.delayed)
                .map(SavedFile::stored),
        )
    }

    /// Returns the name by which messages refer to one of the topic's files.
    pub(super) fn file(&self, file: &str) -> PathBuf {
        Path::new(&self.name).join(file)
    }
}

impl SavedLog {
    /// Returns how many of a chunk's records count. One from an earlier backup may have deleted ones.
    pub(super) fn records_in(&self, Chunk { extent, .. }: &Chunk) -> u64 {
        extent.records.min(extent.end.saturating_sub(self.start))
    }

    /// Returns the file's path, length and checksum.
    pub(super) fn stored(&self) -> Stored<'_> {
        Stored {
            file: &self.file,
            bytes: self.bytes,
            sha256: &self.sha256,
            chunks: &self.chunks,
        }
    }
}

impl SavedGroup {
    /// The offsets are in the files too. These stand in for a lost file.
    fn all_of(state: &GroupState) -> Vec<Self> {
        let mut all = BTreeMap::new();
        fn saved<'a>(
            all: &'a mut BTreeMap<GroupId, SavedGroup>,
            id: &GroupId,
        ) -> &'a mut SavedGroup {
            all.entry(id.clone()).or_insert_with(|| SavedGroup {
                group: id.clone(),
                positions: Vec::new(),
                work: Vec::new(),
                selectors: Vec::new(),
            })
        }

        for head in state
            .progress
            .iter()
            .filter(|it| !it.needs_others())
            .map(|it| &it.head)
        {
            if let Some(id) = &head.group_id {
                saved(&mut all, id).positions.push(SavedPosition {
                    topic: head.topic.clone(),
                    partition: head.partition,
                    committed: head.committed,
                });
            }
        }
        for (id, settings) in &state.queues {
            saved(&mut all, id).work.push(settings.clone());
        }
        for (id, defaults) in &state.selectors {
            saved(&mut all, id).selectors.push(defaults.clone());
        }
        all.into_values().collect()
    }
}

impl SavedFile {
    /// Returns the file's path, length and checksum.
    pub(crate) fn stored(&self) -> Stored<'_> {
        Stored {
            file: &self.file,
            bytes: self.bytes,
            sha256: &self.sha256,
            chunks: &self.chunks,
        }
    }
}

impl Manifest {
    pub(super) fn begin(started: String, listing: Listing, groups: &GroupState) -> Self {
        Self {
            version: VERSION,
            feature_level: Some(listing.feature_level),
            cluster_id: Some(listing.cluster_id),
            started,
            finished: None,
            topics: SavedTopic::all_of(listing).collect(),
            groups: SavedGroup::all_of(groups),
            grants: None,
            tenants: None,
            selected: Vec::new(),
            omitted: Vec::new(),
            unavailable: BTreeSet::new(),
        }
    }

    /// Returns whether the backup is meant to have every topic, and may read them.
    pub(super) fn is_of_whole_cluster(&self) -> bool {
        self.selected.is_empty() && self.omitted.is_empty()
    }

    /// Returns what was unavailable while a finished backup was taken.
    pub(crate) fn missing(&self) -> Vec<Missing> {
        let mut all = Vec::new();
        for topic in &self.topics {
            let whole = |partition| Missing::in_partition(&topic.name, partition, "all records");
            all.extend(topic.unsaved().into_iter().map(whole));
        }
        all.extend(self.unavailable.iter().map(|text| Missing::parse(text)));
        all
    }

    pub(crate) fn topic_names(&self) -> BTreeSet<String> {
        self.topics.iter().map(|topic| topic.name.clone()).collect()
    }

    /// Returns the names that the dead-letter topics of `topics` have, or would have.
    pub(crate) fn dead_letter_topics(&self, topics: &BTreeSet<String>) -> BTreeSet<String> {
        let queues = self.groups.iter().flat_map(|group| &group.work);
        let queues = queues.filter(|queue| topics.contains(&queue.topic));
        let named = queues.filter_map(|queue| queue.dead_letter_topic.clone());
        let usual = topics.iter().map(|name| format!("{name}{DEAD_LETTERS}"));
        named.chain(usual).filter(|name| !name.is_empty()).collect()
    }

    /// Returns the topics that match names or patterns. Fails if one of those matches none.
    pub(crate) fn matching(&self, selectors: &[String]) -> Result<BTreeSet<String>, Failure> {
        let known = self.topic_names();
        let mut found = BTreeSet::new();
        for text in selectors {
            let selector = text.parse::<Selector>().ok();
            let matches = |name: &&String| {
                *name == text || selector.as_ref().is_some_and(|it| it.rank(name).is_some())
            };
            if !known.iter().any(|name| matches(&name)) {
                return Err(Failure::usage(format!("there is no topic {text}"))
                    .hint(format!("known topics: {}", crate::output::list(&known))));
            }
            found.extend(known.iter().filter(matches).cloned());
        }
        Ok(found)
    }

    /// Adds the dead-letter topics of `topics`, and theirs in turn. A job counts as finished once
    /// its dead letter is written, so a copy without those topics would lose it.
    pub(crate) fn with_dead_letters(&self, mut topics: BTreeSet<String>) -> BTreeSet<String> {
        let known = self.topic_names();
        loop {
            let more = &self.dead_letter_topics(&topics) & &known;
            if more.is_subset(&topics) {
                return topics;
            }
            topics.extend(more);
        }
    }

    /// If `names` is not empty, keeps only those topics, and removes the grants and tenants from
    /// the manifest.
    pub(crate) fn only(&mut self, names: &BTreeSet<String>) {
        if !names.is_empty() {
            self.topics.retain(|topic| names.contains(&topic.name));
            self.unavailable.retain(|what| {
                let topic = Missing::parse(what).topic;
                topic.is_none_or(|topic| names.contains(&topic))
            });
            self.grants = None;
            self.tenants = None;
            for group in &mut self.groups {
                group.selectors.retain(|saved| selects_any(saved, names));
            }
        }
        self.drop_lost_positions();
    }

    /// Removes committed offsets and queue settings for topics that are not in the backup.
    pub(super) fn drop_lost_positions(&mut self) {
        for group in &mut self.groups {
            group
                .positions
                .retain(|place| self.topics.iter().any(|topic| topic.name == place.topic));
            group
                .work
                .retain(|work| self.topics.iter().any(|topic| topic.name == work.topic));
        }
        self.groups.retain(|group| {
            !group.positions.is_empty() || !group.work.is_empty() || !group.selectors.is_empty()
        });
    }

    /// Renames the backup's only topic. A queue that uses the default dead-letter topic switches to
    /// the default for the new name.
    pub(crate) fn rename(&mut self, name: &str) {
        for topic in &mut self.topics {
            name.clone_into(&mut topic.name);
            topic.config.owner = None;
        }
        for group in &mut self.groups {
            // They are about the topics with the original names.
            group.selectors.clear();
            group
                .positions
                .iter_mut()
                .for_each(|place| name.clone_into(&mut place.topic));
            for work in &mut group.work {
                work.dead_letter_topic
                    .take_if(|dead| *dead == format!("{}.dead", work.topic));
                if work.dead_letter_topic.is_none() {
                    work.dead_letter_principal = None;
                }
                name.clone_into(&mut work.topic);
            }
        }
    }

    /// Returns the key of this backup's series. Within a series, a newer backup supersedes the
    /// older ones. Backups are in the same series if they agree on the cluster, the selected
    /// topics, and whether any data was omitted.
    pub(super) fn series(&self) -> (Option<ClusterId>, Vec<String>, bool) {
        (
            self.cluster_id,
            self.selected.clone(),
            self.omitted.is_empty(),
        )
    }

    /// Returns all files that the manifest lists.
    pub(crate) fn files(&self) -> impl Iterator<Item = Stored<'_>> {
        let access = self
            .grants
            .iter()
            .chain(&self.tenants)
            .map(SavedFile::stored);
        self.topics.iter().flat_map(SavedTopic::files).chain(access)
    }

    /// Returns the chunks of all files.
    pub(super) fn chunks(&self) -> impl Iterator<Item = &Chunk> {
        self.files().flat_map(|file| file.chunks)
    }

    /// Returns all saved partitions with their topics.
    pub(crate) fn logs(&self) -> impl Iterator<Item = (&SavedTopic, &SavedLog)> {
        self.topics
            .iter()
            .flat_map(|topic| topic.logs.iter().map(move |log| (topic, log)))
    }
}

/// Returns whether a saved selector matches one of `topics`.
fn selects_any(saved: &WorkSettings, topics: &BTreeSet<String>) -> bool {
    let selector = saved.topic.parse::<Selector>();
    selector.is_ok_and(|selector| topics.iter().any(|name| selector.rank(name).is_some()))
}
