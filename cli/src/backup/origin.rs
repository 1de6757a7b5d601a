//! Where a backup is read from: files, or chunks in a repository.

use super::failures::Failures;
use super::files::{Excerpt, at_path, next_batch, verify};
use super::manifest::{Manifest, SavedFile, SavedLog, Stored};
use super::repository::{DATA, Listing, Repository};
use crate::exit::Failure;
use bytes::Bytes;
use futures::{StreamExt, TryStreamExt};
use indicatif::ProgressBar;
use pubsub_core::backup::chunks::Chunk;
use pubsub_core::ids::Offset;
use pubsub_core::record::Batch;
use serde::de::DeserializeOwned;
use std::cell::RefCell;
use std::collections::BTreeSet;
use std::fs::File;
use std::io::{BufRead, BufReader};
use std::ops::Range;
use std::path::{Path, PathBuf};

/// Maximum number of chunks that are downloaded concurrently for verification.
pub(super) const VERIFY_AT_ONCE: usize = 4;

/// The location of a backup.
#[derive(Clone, Copy)]
pub(crate) enum Origin<'a> {
    /// A directory from before 0.6.0.
    Files(&'a Path),
    Repository(&'a Repository),
}

impl<'a> Origin<'a> {
    /// Opens a saved partition for reading at or before the last batch that precedes `offset`.
    /// Earlier chunks may be skipped.
    pub(crate) fn log(self, log: &'a SavedLog, offset: Offset) -> Result<Reader<'a>, Failure> {
        let first = log
            .chunks
            .partition_point(|chunk| chunk.extent.start < offset)
            .saturating_sub(1);
        Ok(Reader {
            start: log.start,
            torn: &log.torn,
            ..self.open(&log.file, &log.chunks[first..], log.intact.as_deref())?
        })
    }

    /// Opens a file of JSON lines.
    pub(crate) fn lines(self, saved: &'a SavedFile) -> Result<Reader<'a>, Failure> {
        self.open(&saved.file, &saved.chunks, None)
    }

    fn open(
        self,
        file: &Path,
        chunks: &'a [Chunk],
        intact: Option<&[Range<u64>]>,
    ) -> Result<Reader<'a>, Failure> {
        let (path, content) = match self {
            Self::Repository(from) => (
                file.to_owned(),
                Content::Chunks(from, chunks.iter(), Bytes::new()),
            ),
            Self::Files(dir) => {
                let path = dir.join(file);
                let open = || File::open(&path).map_err(|error| at_path("read", &path, &error));
                let bytes: Box<dyn BufRead> = match intact {
                    None => Box::new(BufReader::new(open()?)),
                    Some([]) => Box::new(std::io::empty()),
                    Some(ranges) => Box::new(BufReader::new(Excerpt::new(open()?, ranges))),
                };
                (path, Content::File(bytes))
            }
        };
        Ok(Reader {
            path,
            content,
            start: 0,
            torn: &[],
        })
    }
}

/// Reads batches or lines. No batch or line spans two chunks.
pub(crate) struct Reader<'a> {
    path: PathBuf,
    content: Content<'a>,
    /// Records before this offset are skipped. A chunk inherited from an earlier backup may hold
    /// deleted records.
    start: Offset,
    /// See [`SavedLog::torn`].
    torn: &'a [Range<Offset>],
}

enum Content<'a> {
    File(Box<dyn BufRead>),
    /// The chunks to download, and the rest of the last one.
    Chunks(&'a Repository, std::slice::Iter<'a, Chunk>, Bytes),
}

impl Reader<'_> {
    async fn has_more(&mut self) -> Result<bool, Failure> {
        match &mut self.content {
            Content::File(file) => match file.fill_buf() {
                Ok(rest) => Ok(!rest.is_empty()),
                Err(error) => Err(at_path("read", &self.path, &error)),
            },
            Content::Chunks(repository, chunks, rest) => {
                while rest.is_empty()
                    && let Some(chunk) = chunks.next()
                {
                    *rest = repository.chunk(chunk).await?.into();
                }
                Ok(!rest.is_empty())
            }
        }
    }

    /// Returns the next batch; `None` at the end.
    pub(crate) async fn batch(&mut self) -> Result<Option<Batch>, Failure> {
        while self.has_more().await? {
            let corrupt =
                |error| Failure::local(format!("{} is corrupt: {error}", self.path.display()));
            let batch = match &mut self.content {
                Content::File(file) => next_batch(file, &self.path)?,
                Content::Chunks(.., rest) => Batch::take_from_link(rest).map_err(corrupt)?,
            };

            let offset = batch.base_offset();
            let next_torn = self.torn.partition_point(|it| it.end <= offset);
            if self
                .torn
                .get(next_torn)
                .is_some_and(|it| it.start <= offset)
            {
                continue;
            }
            if offset >= self.start {
                return Ok(Some(batch));
            }
            if let Some(kept) = batch.suffix(self.start).map_err(corrupt)? {
                return Ok(Some(kept));
            }
        }
        Ok(None)
    }

    /// Returns the value of the next line; `None` at the end.
    pub(crate) async fn line<T: DeserializeOwned>(&mut self) -> Result<Option<T>, Failure> {
        if !self.has_more().await? {
            return Ok(None);
        }
        let mut line = Vec::new();
        let read = match &mut self.content {
            Content::File(file) => file.read_until(b'\n', &mut line),
            Content::Chunks(.., rest) => bytes::Buf::reader(rest).read_until(b'\n', &mut line),
        };
        read.and_then(|_| Ok(serde_json::from_slice(&line)?))
            .map_err(|error| at_path("read", &self.path, &error))
            .map(Some)
    }
}

/// Verifies stored files and chunks against manifests.
pub(crate) struct Verifier<'a> {
    origin: Origin<'a>,
    /// The listing of the repository's chunks, for a quick verification. If this is `Some`, the
    /// verifier does not download chunks, and only checks that each one is listed with the expected
    /// length.
    data: Option<Listing>,
    /// The chunks verified so far. Backups share chunks, and each needs to be read only once.
    verified: RefCell<BTreeSet<String>>,
}

impl<'a> Verifier<'a> {
    /// Creates a verifier. If `thorough` is false, chunks in a repository are only checked for their
    /// presence and length. Their checksums are still verified later, when the chunks are read.
    pub(crate) async fn new(origin: Origin<'a>, thorough: bool) -> Result<Self, Failure> {
        let data = match origin {
            Origin::Repository(repository) if !thorough => Some(repository.list(DATA).await?),
            Origin::Repository(_) | Origin::Files(_) => None,
        };
        Ok(Self {
            origin,
            data,
            verified: RefCell::default(),
        })
    }

    /// Verifies the files of a backup. If the files of a topic, of the grants or of the tenants are
    /// missing or corrupt, removes that entry from `manifest`. Returns an error for each removed
    /// entry.
    pub(crate) async fn check(
        &self,
        manifest: &mut Manifest,
        bar: &ProgressBar,
    ) -> Result<Failures, Failure> {
        let mut failures = Failures::default();
        for topic in &manifest.topics {
            if let Some(failure) = self.first_fault(topic.files(), bar).await? {
                failures.add(&topic.name, failure);
            }
        }
        manifest.topics.retain(|topic| !failures.has(&topic.name));
        for (subject, file) in [
            ("grants", &mut manifest.grants),
            ("tenants", &mut manifest.tenants),
        ] {
            let fault = self
                .first_fault(file.iter().map(SavedFile::stored), bar)
                .await?;
            if let Some(failure) = fault {
                failures.add_about(subject.to_owned(), failure);
                *file = None;
            }
        }
        Ok(failures)
    }

    /// Returns the first problem found in `files`. Returns `Err` only if the storage itself fails.
    async fn first_fault(
        &self,
        files: impl Iterator<Item = Stored<'_>>,
        bar: &ProgressBar,
    ) -> Result<Option<Failure>, Failure> {
        let repository = match self.origin {
            Origin::Repository(repository) => repository,
            Origin::Files(dir) => {
                return Ok(files
                    .filter_map(|file| verify(dir, file, |read| bar.inc(read)).err())
                    .next());
            }
        };
        let checks = files.flat_map(|file| file.chunks).map(|chunk| async move {
            if let Some(data) = &self.data {
                repository.check_listed(data, chunk)?;
            } else if !self.verified.borrow().contains(&chunk.object) {
                repository.chunk(chunk).await?;
                self.verified.borrow_mut().insert(chunk.object.clone());
            }
            bar.inc(chunk.bytes);
            Ok::<_, Failure>(())
        });
        match futures::stream::iter(checks)
            .buffered(VERIFY_AT_ONCE)
            .try_collect::<()>()
            .await
        {
            Err(failure) if repository.has_failed() => Err(failure),
            checked => Ok(checked.err()),
        }
    }
}
