//! The files of a backup, which hold batches or lines of JSON, and their checksums.

use super::manifest::{Stored, at_path, hex};
use super::private::{create_private_dir, private_file};
use crate::exit::Failure;
use pubsub_core::limits::LARGE_BATCH_BYTES_MAX;
use pubsub_core::record::{Batch, HEADER_BYTES};
use sha2::{Digest, Sha256};
use std::fs::File;
use std::io::{BufWriter, Read, Seek, Write};
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

/// Number of bytes read at a time to compute a checksum.
const CHUNK_BYTES: usize = 1 << 20;

/// Writes one file of a backup, and computes its length and checksum.
pub(super) struct FileWriter {
    path: PathBuf,
    file: BufWriter<File>,
    sum: Sha256,
    bytes: u64,
}

impl FileWriter {
    /// Creates the file, replacing anything that an earlier attempt left.
    pub(super) fn create(path: PathBuf) -> Result<Self, Failure> {
        let create = || {
            path.parent().map_or(Ok(()), create_private_dir)?;
            private_file().open(&path)
        };
        let file = create().map_err(|error| at_path("create", &path, &error))?;
        Ok(Self {
            path,
            file: BufWriter::new(file),
            sum: Sha256::new(),
            bytes: 0,
        })
    }

    pub(super) fn write(&mut self, bytes: &[u8]) -> Result<(), Failure> {
        self.sum.update(bytes);
        self.bytes += u64::try_from(bytes.len()).unwrap_or_default();
        self.file
            .write_all(bytes)
            .map_err(|error| at_path("write", &self.path, &error))
    }

    /// Discards what was written.
    pub(super) fn clear(&mut self) -> Result<(), Failure> {
        self.sum = Sha256::new();
        self.bytes = 0;
        let cleared = self
            .file
            .rewind()
            .and_then(|()| self.file.get_ref().set_len(0));
        cleared.map_err(|error| at_path("write", &self.path, &error))
    }

    /// Syncs the file and returns its length and checksum.
    pub(super) fn finish(mut self) -> Result<(u64, String), Failure> {
        let mut sync = || {
            self.file.flush()?;
            self.file.get_ref().sync_all()?;
            self.path
                .parent()
                .map_or(Ok(()), |dir| File::open(dir)?.sync_all())
        };
        sync().map_err(|error| at_path("write", &self.path, &error))?;
        Ok((self.bytes, hex(self.sum)))
    }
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
        let file = PathBuf::from("t-1/0.batches");
        let mut writer = FileWriter::create(dir.path().join(&file)).unwrap();
        writer
            .write(b"discarded")
            .and_then(|()| writer.clear())
            .unwrap();
        (7..9).for_each(|base| writer.write(batch(base).bytes()).unwrap());
        let (bytes, sha256) = writer.finish().unwrap();
        let stored = Stored {
            file: &file,
            bytes,
            sha256: &sha256,
            chunks: &[],
        };
        verify(dir.path(), stored, |_| ()).unwrap();
        let path = dir.path().join(&file);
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
