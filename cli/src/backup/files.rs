//! The files of a backup, which hold batches or lines of JSON, and their checksums.

use super::manifest::{SavedFile, SavedLog, at_path};
use crate::exit::Failure;
use pubsub_core::limits::LARGE_BATCH_BYTES_MAX;
use pubsub_core::record::{Batch, HEADER_BYTES};
use serde::Serialize;
use serde::de::DeserializeOwned;
use sha2::{Digest, Sha256};
use std::fs::File;
use std::io::{BufReader, BufWriter, Read, Write};
use std::path::{Path, PathBuf};

/// Read at once for a checksum.
const CHUNK_BYTES: usize = 1 << 20;

fn hex(sum: Sha256) -> String {
    sum.finalize().iter().map(|byte| format!("{byte:02x}")).collect()
}

/// Writes one file.
pub(super) struct LogWriter {
    path: PathBuf,
    file: BufWriter<File>,
    sum: Sha256,
    bytes: u64,
}

impl LogWriter {
    /// Begins the file anew, whatever an earlier try left.
    pub(super) fn create(path: PathBuf) -> Result<Self, Failure> {
        let create = || {
            path.parent().map_or(Ok(()), std::fs::create_dir_all)?;
            File::create(&path)
        };
        let file = create().map_err(|error| at_path("create", &path, &error))?;
        Ok(Self { path, file: BufWriter::new(file), sum: Sha256::new(), bytes: 0 })
    }

    pub(super) fn write(&mut self, bytes: &[u8]) -> Result<(), Failure> {
        self.sum.update(bytes);
        self.bytes += u64::try_from(bytes.len()).unwrap_or_default();
        self.file.write_all(bytes).map_err(|error| at_path("write", &self.path, &error))
    }

    /// Syncs the file and returns its length and checksum.
    pub(super) fn finish(mut self) -> Result<(u64, String), Failure> {
        let mut sync = || {
            self.file.flush()?;
            self.file.get_ref().sync_all()?;
            self.path.parent().map_or(Ok(()), |dir| File::open(dir)?.sync_all())
        };
        sync().map_err(|error| at_path("write", &self.path, &error))?;
        Ok((self.bytes, hex(self.sum)))
    }
}

/// Writes values as lines of JSON.
pub(super) fn write_lines<T: Serialize>(
    dir: &Path,
    file: PathBuf,
    values: impl IntoIterator<Item = Result<T, Failure>>,
) -> Result<SavedFile, Failure> {
    let (mut writer, mut entries) = (LogWriter::create(dir.join(&file))?, 0);
    for value in values {
        writer.write(&serde_json::to_vec(&value?).expect("keys are strings"))?;
        writer.write(b"\n")?;
        entries += 1;
    }
    let (bytes, sha256) = writer.finish()?;
    Ok(SavedFile { file, entries, bytes, sha256 })
}

/// Reads what [`write_lines`] wrote.
pub(crate) fn read_lines<T: DeserializeOwned>(
    dir: &Path,
    saved: &SavedFile,
) -> Result<impl Iterator<Item = Result<T, Failure>> + use<T>, Failure> {
    let path = dir.join(&saved.file);
    let file = File::open(&path).map_err(|error| at_path("read", &path, &error))?;
    let values = serde_json::Deserializer::from_reader(BufReader::new(file)).into_iter();
    Ok(values.map(move |value| value.map_err(|error| at_path("read", &path, &error.into()))))
}

/// Reads batches back.
pub(crate) struct LogReader {
    path: PathBuf,
    file: BufReader<File>,
}

impl LogReader {
    pub(crate) fn open(dir: &Path, log: &SavedLog) -> Result<Self, Failure> {
        let path = dir.join(&log.file);
        let file = File::open(&path).map_err(|error| at_path("read", &path, &error))?;
        Ok(Self { path, file: BufReader::new(file) })
    }

    /// Returns the next batch; `None` at the end.
    pub(crate) fn next(&mut self) -> Result<Option<Batch>, Failure> {
        let unread = |error: std::io::Error| at_path("read", &self.path, &error);
        if std::io::BufRead::fill_buf(&mut self.file).map_err(unread)?.is_empty() {
            return Ok(None);
        }
        let mut bytes = vec![0; HEADER_BYTES];
        self.file.read_exact(&mut bytes).map_err(unread)?;
        let length = u32::from_le_bytes([bytes[4], bytes[5], bytes[6], bytes[7]]) as usize;
        let damaged = |why: String| Failure::local(format!("{} is corrupt: {why}", self.path.display()));
        if !(HEADER_BYTES..=LARGE_BATCH_BYTES_MAX).contains(&length) {
            return Err(damaged(format!("a record batch has an invalid length of {length} bytes")));
        }
        bytes.resize(length, 0);
        self.file.read_exact(&mut bytes[HEADER_BYTES..]).map_err(unread)?;
        Batch::decode(bytes.into()).map(Some).map_err(|error| damaged(error.to_string()))
    }
}

/// Compares a file with what the manifest says of it; `read` is told how many bytes were looked at.
pub(crate) fn verify(
    dir: &Path,
    (file, bytes, sha256): (&Path, u64, &str),
    read: impl Fn(u64),
) -> Result<(), Failure> {
    let path = dir.join(file);
    let sum = || {
        let (mut file, mut sum, mut length) = (File::open(&path)?, Sha256::new(), 0);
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
            builder.push(Some(b"k"), b"{}", ValueKind::Json, base.to_string().as_bytes());
            builder.build(base, LeaderEpoch(1), 5).unwrap()
        };
        let file = PathBuf::from("t-1/0.batches");
        let mut writer = LogWriter::create(dir.path().join(&file)).unwrap();
        (7..9).for_each(|base| writer.write(batch(base).bytes()).unwrap());
        let (bytes, sha256) = writer.finish().unwrap();
        let log = SavedLog {
            partition: 0,
            file,
            at: String::new(),
            start: 7,
            end: 9,
            records: None,
            bytes,
            sha256,
        };
        let checksum = (log.file.as_path(), log.bytes, log.sha256.as_str());
        verify(dir.path(), checksum, |_| ()).unwrap();
        let mut reader = LogReader::open(dir.path(), &log).unwrap();
        assert_eq!(reader.next().unwrap(), Some(batch(7)));
        assert_eq!(reader.next().unwrap(), Some(batch(8)));
        assert_eq!(reader.next().unwrap(), None);

        let path = dir.path().join(&log.file);
        let mut damaged = std::fs::read(&path).unwrap();
        *damaged.last_mut().unwrap() ^= 1;
        std::fs::write(&path, &damaged).unwrap();
        assert!(verify(dir.path(), checksum, |_| ()).is_err());
        let mut reader = LogReader::open(dir.path(), &log).unwrap();
        reader.next().unwrap();
        assert!(reader.next().is_err());
        std::fs::write(&path, &damaged[..damaged.len() - 3]).unwrap();
        let mut reader = LogReader::open(dir.path(), &log).unwrap();
        reader.next().unwrap();
        assert!(reader.next().is_err(), "an end within a batch");
    }
}
