//! Cuts the files of a backup into chunks, and uploads those that the repository lacks.

use super::manifest::{SavedFile, SavedLog, hex};
use super::upload::Upload;
use crate::exit::Failure;
use pubsub_core::backup::chunks::{CHUNK_BYTES, Chunk, Cutter, Extent, Uploaded};
use pubsub_core::ids::{Offset, TopicId};
use pubsub_core::record::Batch;
use serde::Serialize;
use sha2::{Digest, Sha256};
use std::path::PathBuf;

/// Writes values as lines of JSON. Creates no file if there are no values.
pub(super) async fn write_lines<T: Serialize>(
    upload: &Upload<'_>,
    file: PathBuf,
    values: impl IntoIterator<Item = T>,
) -> Result<Option<SavedFile>, Failure> {
    let mut writer = LineWriter::new(upload, file);
    for value in values {
        let line = serde_json::to_vec(&value).expect("keys are strings");
        writer.write(line).await?;
    }
    writer.finish().await
}

/// Writes lines of JSON.
pub(super) struct LineWriter<'a> {
    upload: &'a Upload<'a>,
    content: Vec<u8>,
    sum: Sha256,
    saved: SavedFile,
}

impl<'a> LineWriter<'a> {
    pub(super) fn new(upload: &'a Upload<'a>, file: PathBuf) -> Self {
        Self {
            upload,
            content: Vec::new(),
            sum: Sha256::new(),
            saved: SavedFile {
                file,
                ..SavedFile::default()
            },
        }
    }

    /// Appends one line. `line` is a serialized JSON value without a trailing newline.
    pub(super) async fn write(&mut self, mut line: Vec<u8>) -> Result<(), Failure> {
        line.push(b'\n');
        if self.content.len() + line.len() > CHUNK_BYTES {
            self.cut().await?;
        }
        self.saved.entries += 1;
        self.saved.bytes += line.len() as u64;
        self.sum.update(&line);
        self.content.extend(line);
        Ok(())
    }

    async fn cut(&mut self) -> Result<(), Failure> {
        if !self.content.is_empty() {
            let content = std::mem::take(&mut self.content);
            let chunk = self.upload.add_lines(content).await?;
            self.saved.chunks.push(chunk);
        }
        Ok(())
    }

    /// Returns the file's entry for the manifest, unless it is empty.
    pub(super) async fn finish(mut self) -> Result<Option<SavedFile>, Failure> {
        self.cut().await?;
        self.saved.sha256 = hex(self.sum);
        Ok(Some(self.saved).filter(|saved| saved.entries > 0))
    }
}

/// Writes the batches of one partition.
pub(super) struct LogWriter<'a> {
    upload: &'a Upload<'a>,
    partition: (TopicId, u32),
    /// Whether a later backup must read the records again, because the topic is compacted or
    /// corrupt records were skipped.
    pub(super) is_provisional: bool,
    /// This partition's chunks that earlier backup runs uploaded. The first `known.complete` chunks
    /// are reused without reading their records again.
    known: Uploaded,
    done: Vec<Chunk>,
    cutter: Cutter,
}

impl<'a> LogWriter<'a> {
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

    /// Discards everything written so far, and restarts the partition's backup at the offset
    /// `start`. This is needed when retention deletes records before they are saved, because the
    /// backup would otherwise have a gap in its offsets.
    pub(super) fn restart(&mut self, start: Offset) {
        self.cutter.cut();
        self.done = Vec::new();
        self.known.start = start;
    }

    /// Adds the next batch, which has `count` records.
    pub(super) async fn write(&mut self, batch: &Batch, count: u64) -> Result<(), Failure> {
        let cut = self.cutter.push(batch, count);
        self.add(cut).await
    }

    /// Returns the manifest entry `log` with its record count, size and chunks.
    pub(super) async fn finish(mut self, log: SavedLog) -> Result<SavedLog, Failure> {
        let cut = self.cutter.cut();
        self.add(cut).await?;
        let records = self.done.iter().map(|it| log.records_in(it)).sum();
        Ok(SavedLog {
            records: Some(records),
            bytes: self.done.iter().map(|it| it.bytes).sum(),
            chunks: self.done,
            ..log
        })
    }
}
