//! Where a backup is written: into files, or into chunks in a bucket.

use super::files::FileWriter;
use super::manifest::{Manifest, SavedFile, SavedLog, hex};
use super::upload::Upload;
use crate::exit::Failure;
use pubsub_core::backup::chunks::{CHUNK_BYTES, Chunk, Cutter, Extent, Uploaded};
use pubsub_core::ids::{Offset, TopicId};
use pubsub_core::record::Batch;
use serde::Serialize;
use sha2::{Digest, Sha256};
use std::path::{Path, PathBuf};

/// The destination of one backup.
#[derive(Clone, Copy)]
pub(super) enum Destination<'a> {
    Directory(&'a Path),
    Bucket(&'a Upload<'a>),
}

impl<'a> Destination<'a> {
    /// Saves the manifest of a backup that is still in progress. Does nothing for a bucket, where
    /// checkpoints record the progress instead.
    pub(super) fn save_progress(self, manifest: &Manifest) -> Result<(), Failure> {
        match self {
            Self::Directory(dir) => manifest.store(dir),
            Self::Bucket(_) => Ok(()),
        }
    }

    /// Returns whether the destination has failed, so that nothing more can be written.
    pub(super) fn has_failed(self) -> bool {
        matches!(self, Self::Bucket(upload) if upload.bucket.has_failed())
    }

    /// Removes a file that the stored manifest does not list. In a bucket, pruning does that.
    pub(super) fn discard(self, file: &Path) {
        if let Self::Directory(dir) = self {
            // The error is ignored, because a leftover file only takes up space.
            let _ = std::fs::remove_file(dir.join(file));
        }
    }

    /// Starts a file of JSON lines.
    pub(super) fn lines(self, file: PathBuf) -> Result<LineWriter<'a>, Failure> {
        let to = match self {
            Self::Directory(dir) => LinesTo::File(FileWriter::create(dir.join(&file))?),
            Self::Bucket(upload) => LinesTo::Chunks {
                upload,
                content: Vec::new(),
                sum: Sha256::new(),
            },
        };
        Ok(LineWriter {
            to,
            saved: SavedFile {
                file,
                ..SavedFile::default()
            },
        })
    }

    /// Writes values as lines of JSON. Creates no file if there are no values.
    pub(super) async fn write_lines<T: Serialize>(
        self,
        file: PathBuf,
        values: impl IntoIterator<Item = T>,
    ) -> Result<Option<SavedFile>, Failure> {
        let mut values = values.into_iter().peekable();
        if values.peek().is_none() {
            return Ok(None);
        }
        let mut writer = self.lines(file)?;
        for value in values {
            writer
                .write(serde_json::to_vec(&value).expect("keys are strings"))
                .await?;
        }
        writer.finish().await.map(Some)
    }
}

/// Writes lines of JSON.
pub(super) struct LineWriter<'a> {
    to: LinesTo<'a>,
    saved: SavedFile,
}

enum LinesTo<'a> {
    File(FileWriter),
    Chunks {
        upload: &'a Upload<'a>,
        content: Vec<u8>,
        sum: Sha256,
    },
}

impl LineWriter<'_> {
    /// Appends one line. `line` is a serialized JSON value without a trailing newline.
    pub(super) async fn write(&mut self, mut line: Vec<u8>) -> Result<(), Failure> {
        line.push(b'\n');
        self.saved.entries += 1;
        self.saved.bytes += line.len() as u64;
        match &mut self.to {
            LinesTo::File(file) => file.write(&line),
            LinesTo::Chunks {
                upload,
                content,
                sum,
            } => {
                if !content.is_empty() && content.len() + line.len() > CHUNK_BYTES {
                    self.saved
                        .chunks
                        .push(upload.add_lines(std::mem::take(content)).await?);
                }
                sum.update(&line);
                content.extend(line);
                Ok(())
            }
        }
    }

    /// Finishes writing, and returns the file's entry for the manifest.
    pub(super) async fn finish(mut self) -> Result<SavedFile, Failure> {
        self.saved.sha256 = match self.to {
            LinesTo::File(file) => file.finish()?.1,
            LinesTo::Chunks {
                upload,
                content,
                sum,
            } => {
                self.saved.chunks.push(upload.add_lines(content).await?);
                hex(sum)
            }
        };
        Ok(self.saved)
    }
}

/// Writes the batches of one partition.
pub(super) enum LogWriter<'a> {
    File { file: FileWriter, records: u64 },
    Chunks(ChunkWriter<'a>),
}

/// Splits a partition's batches into chunks, and uploads the chunks that are not in the bucket yet.
pub(super) struct ChunkWriter<'a> {
    upload: &'a Upload<'a>,
    partition: (TopicId, u32),
    /// Whether a later backup must read the records again, because the topic is compacted or
    /// corrupt records were skipped.
    is_provisional: bool,
    /// This partition's chunks that earlier backup runs uploaded. The first `known.complete` chunks
    /// are reused without reading their records again.
    known: Uploaded,
    done: Vec<Chunk>,
    cutter: Cutter,
}

impl<'a> ChunkWriter<'a> {
    pub(super) fn new(
        upload: &'a Upload<'a>,
        partition: (TopicId, u32),
        compacted: bool,
        known: Uploaded,
    ) -> Self {
        let done = known.chunks[..known.complete].to_vec();
        let cutter = Cutter::new(&known.chunks);
        Self {
            upload,
            partition,
            is_provisional: compacted,
            known,
            done,
            cutter,
        }
    }

    async fn add(&mut self, cut: Option<(Vec<u8>, Extent)>) -> Result<(), Failure> {
        let Some((content, extent)) = cut else {
            return Ok(());
        };
        let known = &self.known.chunks;
        let same = known
            .binary_search_by_key(&extent.start, |chunk| chunk.extent.start)
            .ok()
            .map(|at| &known[at]);
        let chunk = self.upload.add(content, extent, same).await?;
        let is_new = same != Some(&chunk);
        self.done.push(chunk);
        if is_new {
            let uploaded = Uploaded::new(self.known.start, &self.done, known, self.is_provisional);
            self.upload
                .note(self.partition.0, self.partition.1, uploaded);
        }
        Ok(())
    }
}

impl LogWriter<'_> {
    /// Discards everything written so far, and restarts the partition's backup at the offset
    /// `start`. This is needed when retention deletes records before they are saved, because the
    /// backup would otherwise have a gap in its offsets.
    pub(super) fn restart(&mut self, start: Offset) -> Result<(), Failure> {
        match self {
            Self::File { file, records } => {
                *records = 0;
                file.clear()
            }
            Self::Chunks(writer) => {
                writer.cutter.cut();
                writer.done = Vec::new();
                writer.known.start = start;
                Ok(())
            }
        }
    }

    /// Notes that records were skipped, which a later backup may be able to read.
    pub(super) fn note_gap(&mut self) {
        if let Self::Chunks(writer) = self {
            writer.is_provisional = true;
        }
    }

    /// Adds the next batch, which has `count` records.
    pub(super) async fn write(&mut self, batch: &Batch, count: u64) -> Result<(), Failure> {
        match self {
            Self::File { file, records } => {
                *records += count;
                file.write(batch.bytes())
            }
            Self::Chunks(writer) => {
                let cut = writer.cutter.push(batch, count);
                writer.add(cut).await
            }
        }
    }

    /// Finishes writing, and returns the manifest entry `log` with the record count, the size, and
    /// the checksum or chunks filled in.
    pub(super) async fn finish(self, log: SavedLog) -> Result<SavedLog, Failure> {
        match self {
            Self::File { file, records } => {
                let (bytes, sha256) = file.finish()?;
                Ok(SavedLog {
                    records: Some(records),
                    bytes,
                    sha256,
                    ..log
                })
            }
            Self::Chunks(mut writer) => {
                let cut = writer.cutter.cut();
                writer.add(cut).await?;
                // Do not count records below the log start. The first chunk may be reused from an
                // earlier backup, and so may hold records that have since been deleted.
                let live = |chunk: &Chunk| {
                    chunk
                        .extent
                        .records
                        .min(chunk.extent.end.saturating_sub(log.start))
                };
                let records = writer.done.iter().map(live).sum();
                let bytes = writer.done.iter().map(|it| it.bytes).sum();
                Ok(SavedLog {
                    records: Some(records),
                    bytes,
                    chunks: writer.done,
                    ..log
                })
            }
        }
    }
}
