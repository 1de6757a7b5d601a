//! `manifest.json`, which describes a backup's contents and is stored beside the files that it
//! lists.

use super::format::{
    EXTENDED_FEATURE_LEVEL, FORMAT_CHUNKED, FORMAT_CHUNKED_EXTENDED, FORMAT_CHUNKED_LEVEL_11,
    FORMAT_CHUNKED_QUEUES, FORMAT_PLAIN, FORMAT_STORED, FORMAT_STORED_EXTENDED,
    FORMAT_STORED_LEVEL_11, FORMAT_STORED_QUEUES, QUEUES_FEATURE_LEVEL,
};
use super::missing::Missing;
use super::private::private_file;
use crate::exit::Failure;
use pubsub_core::access::DEAD_LETTERS;
use pubsub_core::backup::chunks::Chunk;
use pubsub_core::control::image::TopicConfig;
use pubsub_core::feature::Feature;
use pubsub_core::ids::{ClusterId, GroupId, Offset, TopicId};
use pubsub_core::selector::Selector;
use pubsub_core::wire::admin::TopicDescription;
use pubsub_core::wire::work::WorkSettings;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::Write;
use std::ops::Range;
use std::path::{Component, Path, PathBuf};

/// Returns the error for a failed operation on a file.
pub(crate) fn at_path(what: &str, path: &Path, error: &std::io::Error) -> Failure {
    Failure::local(format!("can't {what} {}: {error}", path.display()))
}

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

const NAME: &str = "manifest.json";
/// Maximum number of characters of a topic's name that are used in its directory name.
const NAME_CHARACTERS: usize = 200;

/// The contents of a backup. Times are in RFC 3339 format.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Manifest {
    pub(crate) version: u32,
    pub(super) cluster_id: Option<ClusterId>,
    pub(crate) started: String,
    /// The time at which the backup finished, or `None` if it was interrupted. Running the same
    /// command again resumes an interrupted backup.
    pub(crate) finished: Option<String>,
    pub(crate) topics: Vec<SavedTopic>,
    pub(crate) groups: Vec<SavedGroup>,
    /// Whether consumer progress and delayed records have been saved. They are saved before the
    /// topics' records, so that they never refer to records that the backup lacks.
    #[serde(default)]
    pub(super) state_saved: bool,
    /// Whether the backup should include grants and tenants. They are saved in the same step as
    /// consumer progress and delayed records.
    #[serde(default)]
    pub(super) with_grants: bool,
    /// The file with the saved grants. Each line holds one grant and its name.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) grants: Option<SavedFile>,
    /// The file with the saved tenants. Each line holds one tenant and its name.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) tenants: Option<SavedFile>,
    /// The topics that the user named, sorted; empty if all were saved.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) selected: Vec<String>,
    /// What the backup omits, and why.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) omitted: Vec<String>,
    /// The consumer progress, group settings and records that could not be read, as text, so that
    /// earlier releases also see that the backup is incomplete. An unavailable partition is not
    /// listed here, but absent from its topic's `logs`.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub(super) unavailable: BTreeSet<String>,
    /// Whether the version is extended only because the backup is incomplete.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) basic_content: bool,
}

/// A file with one JSON value on each line.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct SavedFile {
    pub(crate) file: PathBuf,
    pub(crate) entries: u64,
    pub(crate) bytes: u64,
    pub(crate) sha256: String,
    /// The chunks that hold the file's content, if the backup is in a bucket.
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
    pub(super) id: TopicId,
    pub(crate) partitions: u32,
    /// Whether the topic has gained partitions. It needs version 6 or 7.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) grown: bool,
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
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(super) ends: BTreeMap<u32, Offset>,
}

impl From<TopicDescription> for SavedTopic {
    fn from(topic: TopicDescription) -> Self {
        Self {
            name: topic.name,
            id: topic.id,
            partitions: u32::try_from(topic.partition_count).unwrap_or(u32::MAX),
            grown: false,
            config: topic.config,
            logs: Vec::new(),
            progress: None,
            delayed: None,
            delayed_records: None,
            ends: BTreeMap::new(),
        }
    }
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
    /// The file's checksum. It is empty if the backup is in a bucket, where only chunks have
    /// checksums.
    pub(crate) sha256: String,
    /// The chunks that hold the batches, if the backup is in a bucket. The first chunk may begin
    /// before `start`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) chunks: Vec<Chunk>,
    /// The byte ranges to restore, if the file is in a directory and is missing or corrupt.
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
    /// The group's selectors with their default settings, oldest first. They need an extended
    /// format.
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
    /// Returns how many records are saved.
    pub(crate) fn records(&self) -> u64 {
        self.logs
            .iter()
            .map(|log| log.records.unwrap_or(log.end - log.start))
            .sum()
    }

    /// Returns whether every partition is saved.
    pub(super) fn is_complete(&self) -> bool {
        u32::try_from(self.logs.len()) == Ok(self.partitions)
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

    /// Returns the path of one of the topic's files. It includes part of the topic id, because
    /// names alone would collide on case-insensitive file systems, and after a topic is recreated.
    pub(super) fn file(&self, file: &str) -> PathBuf {
        let id = self.id.0.simple().to_string();
        let name: String = self.name.chars().take(NAME_CHARACTERS).collect();
        [format!("{name}-{}", &id[..8]), file.to_owned()]
            .iter()
            .collect()
    }
}

impl SavedLog {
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
    pub(super) fn begin(
        version: u32,
        cluster_id: Option<ClusterId>,
        topics: Vec<SavedTopic>,
        groups: Vec<SavedGroup>,
    ) -> Self {
        Self {
            version,
            cluster_id,
            started: now(),
            finished: None,
            topics,
            groups,
            state_saved: false,
            with_grants: false,
            grants: None,
            tenants: None,
            selected: Vec::new(),
            omitted: Vec::new(),
            unavailable: BTreeSet::new(),
            basic_content: false,
        }
    }

    /// Switches to the extended version of the backup's format.
    pub(super) fn extend_format(&mut self) {
        self.basic_content = false;
        self.version = match self.version {
            FORMAT_STORED => FORMAT_STORED_EXTENDED,
            FORMAT_CHUNKED => FORMAT_CHUNKED_EXTENDED,
            other => other,
        };
    }

    /// Switches to the version for large queues, and for the settings of feature level 10.
    pub(super) fn extend_format_for_queues(&mut self) {
        self.extend_format();
        self.version = match self.version {
            FORMAT_STORED_EXTENDED => FORMAT_STORED_QUEUES,
            FORMAT_CHUNKED_EXTENDED => FORMAT_CHUNKED_QUEUES,
            other => other,
        };
    }

    /// Switches to the version for the content of feature level 11.
    pub(super) fn extend_format_for_level_11(&mut self) {
        self.extend_format_for_queues();
        self.version = match self.version {
            FORMAT_STORED_QUEUES => FORMAT_STORED_LEVEL_11,
            FORMAT_CHUNKED_QUEUES => FORMAT_CHUNKED_LEVEL_11,
            other => other,
        };
    }

    /// Returns the feature level of the content, unless brokers of release 0.3.0 can store it.
    pub(crate) fn feature_level(&self) -> Option<u16> {
        match self.version {
            _ if self.basic_content => None,
            FORMAT_STORED_EXTENDED | FORMAT_CHUNKED_EXTENDED => Some(EXTENDED_FEATURE_LEVEL),
            FORMAT_STORED_QUEUES | FORMAT_CHUNKED_QUEUES => Some(QUEUES_FEATURE_LEVEL),
            FORMAT_STORED_LEVEL_11 | FORMAT_CHUNKED_LEVEL_11 => Some(Feature::Release0_6.level()),
            _ => None,
        }
    }

    /// Returns whether everything was available, and is saved.
    pub(super) fn is_complete(&self) -> bool {
        self.unavailable.is_empty() && self.topics.iter().all(SavedTopic::is_complete)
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

    /// Switches to a version that release 0.3.0 refuses. It would take the backup for a complete
    /// one, and prune the last backup that really is.
    pub(super) fn mark_incomplete(&mut self) {
        if self.feature_level().is_none() {
            self.extend_format();
            self.basic_content = true;
        }
    }

    /// Records that the backup lacks `what`, which is not a partition of a saved topic.
    pub(super) fn note_unavailable(&mut self, what: String) {
        self.unavailable.insert(what);
        self.mark_incomplete();
    }

    pub(super) fn omit_unreadable(&mut self, topic: &str) {
        let what = format!("topic {topic}: your token is not allowed to read it");
        if !self.omitted.contains(&what) {
            self.omitted.push(what);
        }
    }

    /// Makes the backup in a subdirectory the backup of `dir`. Its files stay where they are.
    pub(super) fn move_up(&mut self, dir: &Path, subdirectory: &str) -> Result<(), Failure> {
        let prefix = |file: &mut PathBuf| *file = Path::new(subdirectory).join(&*file);
        for topic in &mut self.topics {
            for log in &mut topic.logs {
                prefix(&mut log.file);
            }
            for saved in topic.progress.iter_mut().chain(&mut topic.delayed) {
                prefix(&mut saved.file);
            }
        }
        for saved in self.grants.iter_mut().chain(&mut self.tenants) {
            prefix(&mut saved.file);
        }
        self.store(dir)?;

        let inner = dir.join(subdirectory).join(NAME);
        std::fs::remove_file(&inner).map_err(|error| at_path("remove", &inner, &error))
    }

    /// Reads the manifest of a directory; `None` if there is none.
    pub(crate) fn load(dir: &Path) -> Result<Option<Self>, Failure> {
        let path = dir.join(NAME);
        let text = match std::fs::read(&path) {
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(None),
            text => text.map_err(|error| at_path("read", &path, &error))?,
        };
        let wrong =
            |why: String| Failure::local(format!("{} can't be used: {why}", path.display()));
        let value: serde_json::Value =
            serde_json::from_slice(&text).map_err(|error| wrong(error.to_string()))?;
        match value["version"].as_u64() {
            Some(version)
                if [
                    FORMAT_PLAIN,
                    FORMAT_STORED,
                    FORMAT_STORED_EXTENDED,
                    FORMAT_STORED_QUEUES,
                    FORMAT_STORED_LEVEL_11,
                ]
                .map(u64::from)
                .contains(&version) => {}
            Some(version) => {
                let text = format!(
                    "the backup has format version {version}, but in a directory this program reads only versions \
                     {FORMAT_PLAIN}, {FORMAT_STORED}, {FORMAT_STORED_EXTENDED}, {FORMAT_STORED_QUEUES} and \
                     {FORMAT_STORED_LEVEL_11}"
                );
                return Err(wrong(text)
                    .hint("use the `pubsub` version that created the backup, or a newer one"));
            }
            None => return Err(wrong("the file is not a backup manifest".to_owned())),
        }
        let manifest: Self =
            serde_json::from_value(value).map_err(|error| wrong(error.to_string()))?;
        let inside = |path: &Path| {
            path.components()
                .all(|part| matches!(part, Component::Normal(_)))
        };
        if let Some(Stored { file, .. }) = manifest.files().find(|stored| !inside(stored.file)) {
            return Err(wrong(format!(
                "the manifest lists the file {}, which is outside the backup directory",
                file.display()
            )));
        }
        if let Some((topic, _)) = manifest.logs().find(|(_, log)| log.start > log.end) {
            return Err(wrong(format!(
                "for a partition of topic {}, the saved start offset is greater than the saved end offset",
                topic.name
            )));
        }
        Ok(Some(manifest))
    }

    /// Writes the manifest atomically, so that either the old or the new one is always there in
    /// full.
    pub(super) fn store(&self, dir: &Path) -> Result<(), Failure> {
        let path = dir.join(NAME);
        let new = dir.join("manifest.json.new");
        let text = serde_json::to_vec_pretty(self).expect("keys are strings");
        let write = || {
            let mut file = private_file().open(&new)?;
            file.write_all(&text)?;
            file.sync_all()?;
            std::fs::rename(&new, &path)?;
            File::open(dir)?.sync_all()
        };
        write().map_err(|error| at_path("write", &path, &error))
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

#[cfg(test)]
mod tests {
    use super::*;
    use pubsub_core::backup::expiry::expired;

    #[test]
    fn a_backup_with_omissions_does_not_displace_the_last_full_one() {
        let full = Manifest::begin(FORMAT_CHUNKED, None, Vec::new(), Vec::new());
        let partial = Manifest {
            omitted: vec!["topic orders".to_owned()],
            ..full.clone()
        };
        let backups = [
            (1, full.series()),
            (2, partial.series()),
            (3, partial.series()),
        ];
        assert_eq!(expired(&backups, 10), [1]);
    }

    #[test]
    fn a_topic_is_complete_only_with_all_of_its_partitions() {
        let with_logs = |count: u32| SavedTopic {
            name: "orders".to_owned(),
            id: TopicId(uuid::Uuid::nil()),
            partitions: 2,
            grown: false,
            config: TopicConfig::with_copies(1, 1),
            logs: (0..count)
                .map(|partition| SavedLog {
                    partition,
                    ..SavedLog::default()
                })
                .collect(),
            progress: None,
            delayed: None,
            delayed_records: None,
            ends: BTreeMap::new(),
        };
        assert_eq!(
            [0, 1, 2].map(|count| with_logs(count).is_complete()),
            [false, false, true]
        );
    }
}
