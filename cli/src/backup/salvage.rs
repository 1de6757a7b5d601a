//! Reduces a manifest to the parts of a backup that are intact, for `restore --allow-partial`.

use super::files::{at_path, next_batch, verify};
use super::manifest::{Manifest, SavedFile, SavedLog, Stored};
use super::missing::Missing;
use super::origin::{Origin, VERIFY_AT_ONCE};
use super::partition::records_in;
use super::repository::Repository;
use crate::exit::Failure;
use futures::StreamExt;
use indicatif::ProgressBar;
use pubsub_core::backup::chunks::Chunk;
use pubsub_core::ids::Offset;
use std::fs::File;
use std::io::{BufReader, ErrorKind, Read, Seek, SeekFrom};
use std::ops::Range;
use std::path::Path;

/// The first bytes of every batch.
const MAGIC: [u8; 4] = *b"PSB1";

/// Reads the whole backup, removes from `manifest` what is missing or corrupt, and returns that.
/// Fails if the storage does, because a gap in a restored partition cannot be filled later.
pub(crate) async fn salvage(
    origin: Origin<'_>,
    manifest: &mut Manifest,
    bar: &ProgressBar,
) -> Result<Vec<Missing>, Failure> {
    let mut missing = Vec::new();
    for topic in &mut manifest.topics {
        let of_topic = |what: &str| Missing {
            topic: Some(topic.name.clone()),
            what: what.to_owned(),
            ..Missing::default()
        };
        for log in &mut topic.logs {
            for offsets in salvage_log(origin, log, bar).await? {
                let what = match offsets {
                    Some(_) => "records",
                    None => "no records, but their timestamps or offsets may be corrupt",
                };
                missing.push(Missing {
                    partition: Some(log.partition),
                    offsets,
                    ..of_topic(what)
                });
            }
        }
        if salvage_lines(origin, &mut topic.progress, bar).await? {
            missing.push(of_topic("consumer offsets and work queue state"));
        }
        if salvage_lines(origin, &mut topic.delayed, bar).await? {
            missing.push(of_topic("delayed records"));
            topic.delayed_records = None;
        }
    }

    for (what, file) in [
        ("grants", &mut manifest.grants),
        ("tenants", &mut manifest.tenants),
    ] {
        if salvage_lines(origin, file, bar).await? {
            missing.push(Missing {
                what: what.to_owned(),
                ..Missing::default()
            });
        }
    }
    Ok(missing)
}

/// Keeps the intact lines of a file. Returns whether any are lost.
async fn salvage_lines(
    origin: Origin<'_>,
    file: &mut Option<SavedFile>,
    bar: &ProgressBar,
) -> Result<bool, Failure> {
    let Some(saved) = file else {
        return Ok(false);
    };
    let is_damaged = match origin {
        Origin::Repository(repository) => !take_lost(repository, &mut saved.chunks, bar)
            .await?
            .is_empty(),
        Origin::Files(dir) => !is_intact(dir, saved.stored(), bar)?,
    };
    // Lines have no checksums of their own, so a file in a directory is lost as a whole.
    if is_damaged && saved.chunks.is_empty() {
        *file = None;
    }
    Ok(is_damaged)
}

/// Keeps the intact batches of a partition, and returns the lost offsets. An entry of `None` stands
/// for corruption that cannot be located.
async fn salvage_log(
    origin: Origin<'_>,
    log: &mut SavedLog,
    bar: &ProgressBar,
) -> Result<Vec<Option<Range<Offset>>>, Failure> {
    let dir = match origin {
        Origin::Files(dir) => dir,
        Origin::Repository(repository) => {
            let mut lost = Vec::new();
            for chunk in take_lost(repository, &mut log.chunks, bar).await? {
                let (live, extent) = (log.records_in(&chunk), chunk.extent);
                log.records = log.records.map(|records| records.saturating_sub(live));
                let offsets = extent.start.max(log.start)..extent.end;
                if !offsets.is_empty() {
                    lost.push(Some(offsets));
                }
            }
            return Ok(lost);
        }
    };
    if is_intact(dir, log.stored(), bar)? {
        return Ok(Vec::new());
    }

    let runs = intact_runs(&dir.join(&log.file), log.start..log.end);
    let mut lost = Vec::new();
    let (mut position, mut offset) = (0, log.start);
    for run in &runs {
        if run.bytes.start > position {
            lost.push(Some(offset..run.offsets.start));
        }
        (position, offset) = (run.bytes.end, run.offsets.end);
    }
    if position != log.bytes {
        lost.push(Some(offset..log.end));
    }
    lost.retain(|offsets| offsets.as_ref().is_none_or(|it| it.start < it.end));
    if lost.is_empty() && log.bytes > 0 {
        lost.push(None);
    }

    log.records = Some(runs.iter().map(|run| run.records).sum());
    log.intact = Some(runs.into_iter().map(|run| run.bytes).collect());
    Ok(lost)
}

/// Removes the missing and corrupt chunks from `chunks`, and returns them.
async fn take_lost(
    repository: &Repository,
    chunks: &mut Vec<Chunk>,
    bar: &ProgressBar,
) -> Result<Vec<Chunk>, Failure> {
    let checks = std::mem::take(chunks).into_iter().map(|chunk| async move {
        let checked = repository.chunk(&chunk).await.map(drop);
        (chunk, checked)
    });
    let mut checks = futures::stream::iter(checks).buffered(VERIFY_AT_ONCE);

    let mut lost = Vec::new();
    while let Some((chunk, checked)) = checks.next().await {
        bar.inc(chunk.bytes);
        match checked {
            Ok(()) => chunks.push(chunk),
            Err(failure) if repository.has_failed() => return Err(failure),
            Err(failure) => {
                failure.warn("skipped");
                lost.push(chunk);
            }
        }
    }
    Ok(lost)
}

fn is_intact(dir: &Path, stored: Stored<'_>, bar: &ProgressBar) -> Result<bool, Failure> {
    let path = dir.join(stored.file);
    if let Err(error) = File::open(&path)
        && error.kind() != ErrorKind::NotFound
    {
        return Err(at_path("read", &path, &error));
    }
    let verified = verify(dir, stored, |read| bar.inc(read));
    if let Err(failure) = &verified {
        failure.warn("skipping what is not intact");
    }
    Ok(verified.is_ok())
}

/// Intact batches that follow each other in a file.
struct Run {
    bytes: Range<u64>,
    offsets: Range<Offset>,
    records: u64,
}

/// Finds the batches of a corrupt file that have a valid checksum, and plausible offsets.
fn intact_runs(path: &Path, saved: Range<Offset>) -> Vec<Run> {
    let Ok(mut file) = File::open(path).map(BufReader::new) else {
        return Vec::new();
    };
    let mut runs = Vec::new();
    // A batch's checksum does not cover its offset, so the next batch has to confirm it.
    let mut unconfirmed = None::<Run>;
    let mut next = Some(0);
    while let Some(position) = next {
        let floor = runs.last().map_or(saved.start, |run: &Run| run.offsets.end);
        let found = read_batch(&mut file, path, position)
            .filter(|found| floor <= found.offsets.start && found.offsets.end <= saved.end);
        let Some(found) = found else {
            next = seek_batch(&mut file, position + 1);
            continue;
        };

        next = Some(found.bytes.end);
        match unconfirmed.take() {
            // Either offset could be the corrupt one.
            Some(last) if last.offsets.end > found.offsets.start => continue,
            Some(last) => append(&mut runs, last),
            None => {}
        }
        unconfirmed = Some(found);
    }
    if let Some(last) = unconfirmed {
        append(&mut runs, last);
    }
    runs
}

/// Reads the batch at `position`, which is the file's current position.
fn read_batch(file: &mut BufReader<File>, path: &Path, position: u64) -> Option<Run> {
    let batch = next_batch(file, path).ok()?;
    Some(Run {
        bytes: position..position + batch.bytes().len() as u64,
        offsets: batch.base_offset()..batch.end_offset(),
        records: records_in(&batch).ok()?,
    })
}

/// Moves to the first position from `from` on at which a batch might start, and returns it.
fn seek_batch(file: &mut BufReader<File>, from: u64) -> Option<u64> {
    file.seek(SeekFrom::Start(from)).ok()?;
    let mut window = [0; 4];
    while window != MAGIC {
        window.rotate_left(1);
        file.read_exact(&mut window[3..]).ok()?;
    }
    file.seek(SeekFrom::Current(-4)).ok()
}

fn append(runs: &mut Vec<Run>, next: Run) {
    match runs.last_mut() {
        Some(last) if last.bytes.end == next.bytes.start => {
            last.bytes.end = next.bytes.end;
            last.offsets.end = next.offsets.end;
            last.records += next.records;
        }
        _ => runs.push(next),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use pubsub_core::ids::LeaderEpoch;
    use pubsub_core::record::{BatchBuilder, ValueKind};

    #[test]
    fn only_batches_with_a_valid_checksum_and_offset_are_kept() {
        let batches = (0..6).map(|offset| {
            let mut builder = BatchBuilder::new();
            builder.push(None, b"", ValueKind::Bytes, b"value");
            let batch = builder.build(offset, LeaderEpoch(1), 5).unwrap();
            batch.bytes().to_vec()
        });
        let content: Vec<u8> = batches.flatten().collect();
        let length = content.len() / 6;
        let dir = tempfile::TempDir::new().unwrap();
        let path = dir.path().join("0.batches");

        // The bytes are in the third batch's magic, length, value and offset.
        for (byte, kept) in [
            (0, [0..2, 3..6]),
            (4, [0..2, 3..6]),
            (length - 1, [0..2, 3..6]),
            (8, [0..2, 4..6]),
        ] {
            let mut corrupt = content.clone();
            corrupt[2 * length + byte] ^= 1;
            std::fs::write(&path, corrupt).unwrap();

            let runs = intact_runs(&path, 0..6).into_iter();
            assert_eq!(runs.map(|run| run.offsets).collect::<Vec<_>>(), kept);
        }
    }
}
