//! Reads the directories that releases before 0.6.0 wrote: `manifest.json`, and whole files.

use super::manifest::{Manifest, Stored, hex};
use super::repository::BACKUPS;
use crate::exit::Failure;
use pubsub_core::limits::LARGE_BATCH_BYTES_MAX;
use pubsub_core::record::{Batch, HEADER_BYTES};
use sha2::{Digest, Sha256};
use std::fs::File;
use std::io::Read;
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::{Component, Path};

/// Number of bytes read at a time to compute a checksum.
const CHUNK_BYTES: usize = 1 << 20;
const MANIFEST: &str = "manifest.json";
const VERSIONS: [u64; 4] = [1, 2, 4, 6];

/// Returns the error for a failed operation on a file.
pub(super) fn at_path(what: &str, path: &Path, error: &std::io::Error) -> Failure {
    Failure::local(format!("can't {what} {}: {error}", path.display()))
}

pub(crate) fn holds_backup(dir: &Path) -> bool {
    dir.join(MANIFEST).exists() && !dir.join(BACKUPS).exists()
}

/// Reads the manifest of a finished backup.
pub(crate) fn manifest(dir: &Path) -> Result<Manifest, Failure> {
    let path = dir.join(MANIFEST);
    let text = std::fs::read(&path).map_err(|error| at_path("read", &path, &error))?;
    let wrong = |why: String| Failure::local(format!("{} can't be used: {why}", path.display()));
    let value: serde_json::Value =
        serde_json::from_slice(&text).map_err(|error| wrong(error.to_string()))?;
    if !value["version"]
        .as_u64()
        .is_some_and(|it| VERSIONS.contains(&it))
    {
        return Err(wrong(format!("its version is none of {VERSIONS:?}")));
    }

    let manifest: Manifest =
        serde_json::from_value(value).map_err(|error| wrong(error.to_string()))?;
    let is_inside = |it: &Stored<'_>| {
        let mut parts = it.file.components();
        parts.all(|part| matches!(part, Component::Normal(_)))
    };
    if let Some(Stored { file, .. }) = manifest.files().find(|it| !is_inside(it)) {
        let file = file.display();
        return Err(wrong(format!(
            "the file {file} is outside the backup directory"
        )));
    }
    if let Some((topic, _)) = manifest.logs().find(|(_, log)| log.start > log.end) {
        let name = &topic.name;
        return Err(wrong(format!(
            "a partition of topic {name} ends before it starts"
        )));
    }
    if manifest.finished.is_none() {
        return Err(wrong("the backup was interrupted".to_owned()));
    }
    Ok(manifest)
}

/// Reads some byte ranges of a file as if they were all of it.
pub(super) struct Excerpt {
    file: File,
    /// The unread ranges, last first.
    ranges: Vec<Range<u64>>,
}

impl Excerpt {
    pub(super) fn new(file: File, ranges: &[Range<u64>]) -> Self {
        let ranges = ranges.iter().rev().cloned().collect();
        Self { file, ranges }
    }
}

impl Read for Excerpt {
    fn read(&mut self, buffer: &mut [u8]) -> std::io::Result<usize> {
        let Some(range) = self.ranges.last_mut() else {
            return Ok(0);
        };
        let left = usize::try_from(range.end - range.start).unwrap_or(usize::MAX);
        let wanted = left.min(buffer.len());
        let count = self.file.read_at(&mut buffer[..wanted], range.start)?;

        range.start += count as u64;
        if count == left {
            self.ranges.pop();
        }
        Ok(count)
    }
}

/// Reads one batch.
pub(super) fn next_batch(from: &mut impl Read, path: &Path) -> Result<Batch, Failure> {
    let unread = |error: std::io::Error| at_path("read", path, &error);
    let mut bytes = vec![0; HEADER_BYTES];
    from.read_exact(&mut bytes).map_err(unread)?;
    let length = u32::from_le_bytes([bytes[4], bytes[5], bytes[6], bytes[7]]) as usize;
    let damaged = |why: String| Failure::local(format!("{} is corrupt: {why}", path.display()));
    if !(HEADER_BYTES..=LARGE_BATCH_BYTES_MAX).contains(&length) {
        return Err(damaged(format!(
            "a record batch has an invalid length of {length} bytes"
        )));
    }
    bytes.resize(length, 0);
    from.read_exact(&mut bytes[HEADER_BYTES..])
        .map_err(unread)?;
    Batch::decode(bytes.into()).map_err(|error| damaged(error.to_string()))
}

/// Verifies a file's length and checksum against the manifest. Calls `read` with the number of
/// bytes after each read.
pub(super) fn verify(
    dir: &Path,
    Stored {
        file,
        bytes,
        sha256,
        ..
    }: Stored<'_>,
    read: impl Fn(u64),
) -> Result<(), Failure> {
    let path = dir.join(file);
    let sum = || {
        let mut file = File::open(&path)?;
        let mut sum = Sha256::new();
        let mut length = 0;
        let mut chunk = vec![0; CHUNK_BYTES];
        loop {
            let count = file.read(&mut chunk)?;
            if count == 0 {
                return Ok((length, hex(sum)));
            }
            sum.update(&chunk[..count]);
            let count = u64::try_from(count).unwrap_or_default();
            length += count;
            read(count);
        }
    };
    let found = sum().map_err(|error| at_path("read", &path, &error))?;
    if found == (bytes, sha256.to_owned()) {
        return Ok(());
    }
    let text = format!(
        "backup file {} is corrupt: its length or checksum does not match the backup's manifest",
        path.display()
    );
    Err(Failure::local(text).hint("copy the backup again from its source, or use another backup"))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use pubsub_core::ids::LeaderEpoch;
    use pubsub_core::record::{BatchBuilder, ValueKind};

    #[test]
    fn batches_come_back_as_written_and_damage_is_noticed() {
        let dir = tempfile::TempDir::new().unwrap();
        let batch = |base: u64| {
            let mut builder = BatchBuilder::new();
            builder.push(
                Some(b"k"),
                b"{}",
                ValueKind::Json,
                base.to_string().as_bytes(),
            );
            builder.build(base, LeaderEpoch(1), 5).unwrap()
        };
        let file = Path::new("0.batches");
        let content = Batch::all_to_link(&[batch(7), batch(8)]);
        std::fs::write(dir.path().join(file), &content).unwrap();
        let (bytes, sha256) = (content.len() as u64, hex(Sha256::new_with_prefix(&content)));
        let stored = Stored {
            file,
            bytes,
            sha256: &sha256,
            chunks: &[],
        };
        verify(dir.path(), stored, |_| ()).unwrap();
        let path = dir.path().join(file);
        let both = |mut bytes: &[u8]| [(); 2].map(|()| next_batch(&mut bytes, &path).ok());
        let mut content = std::fs::read(&path).unwrap();
        assert_eq!(both(&content), [Some(batch(7)), Some(batch(8))]);
        assert_eq!(
            both(&content[..content.len() - 3]),
            [Some(batch(7)), None],
            "an end within a batch"
        );

        *content.last_mut().unwrap() ^= 1;
        std::fs::write(&path, &content).unwrap();
        assert!(verify(dir.path(), stored, |_| ()).is_err());
        assert_eq!(both(&content), [Some(batch(7)), None]);
    }
}
