//! Temporary storage for delayed records. They may not fit in memory, and they arrive unsorted.

use super::bucket::DATA;
use super::destination::Destination;
use super::manifest::at_path;
use super::private::private_file;
use super::upload::Upload;
use crate::exit::Failure;
use pubsub_core::backup::chunks::{Chunk, Extent};
use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

/// Maximum number of bytes that are kept in memory, and that are read back at a time.
pub(super) const SPOOL_BYTES: usize = 32 << 20;
const FILE: &str = "delayed.tmp";

/// The location of an entry in the spool.
#[derive(Clone, Copy)]
pub(super) struct Location {
    position: u64,
    pub(super) length: usize,
}

/// Temporary storage that holds entries in the order in which they were added. It uses a local
/// file, or chunks in the backup's bucket.
pub(super) struct Spool<'a> {
    bytes: u64,
    backing: Backing<'a>,
}

enum Backing<'a> {
    File {
        path: PathBuf,
        file: File,
    },
    /// `spilled` lists the chunks that were uploaded to free memory, each with its position in the
    /// spool. `tail` holds the later entries in memory.
    Bucket {
        upload: &'a Upload<'a>,
        spilled: Vec<(u64, Chunk)>,
        tail: Vec<u8>,
    },
}

impl<'a> Spool<'a> {
    pub(super) fn create(to: Destination<'a>) -> Result<Self, Failure> {
        let backing = match to {
            Destination::Directory(dir) => {
                let path = dir.join(FILE);
                let file = private_file().read(true).open(&path);
                // The open file stays usable, and an interrupted backup does not leave it behind.
                to.discard(Path::new(FILE));
                Backing::File {
                    file: file.map_err(|error| at_path("create", &path, &error))?,
                    path,
                }
            }
            Destination::Bucket(upload) => Backing::Bucket {
                upload,
                spilled: Vec::new(),
                tail: Vec::new(),
            },
        };
        Ok(Self { bytes: 0, backing })
    }

    pub(super) async fn add(&mut self, entry: &[u8]) -> Result<Location, Failure> {
        let position = self.bytes;
        match &mut self.backing {
            Backing::File { path, file } => {
                file.write_all_at(entry, position)
                    .map_err(|error| at_path("write", path, &error))?;
            }
            Backing::Bucket {
                upload,
                spilled,
                tail,
            } => {
                if !tail.is_empty() && tail.len() + entry.len() > SPOOL_BYTES {
                    let chunk = upload
                        .add(std::mem::take(tail), Extent::default(), None)
                        .await?;
                    spilled.push((position - chunk.bytes, chunk));
                }
                tail.extend_from_slice(entry);
            }
        }
        self.bytes += entry.len() as u64;
        Ok(Location {
            position,
            length: entry.len(),
        })
    }

    /// Returns the entries at these locations. Downloads each needed chunk only once.
    pub(super) async fn read(&self, places: &[Location]) -> Result<Vec<Vec<u8>>, Failure> {
        let mut entries = vec![Vec::new(); places.len()];
        match &self.backing {
            Backing::File { path, file } => {
                for (entry, place) in entries.iter_mut().zip(places) {
                    entry.resize(place.length, 0);
                    file.read_exact_at(entry, place.position)
                        .map_err(|error| at_path("read", path, &error))?;
                }
            }
            Backing::Bucket {
                upload,
                spilled,
                tail,
            } => {
                let mut copy = |start: u64, content: &[u8]| {
                    for (entry, place) in entries.iter_mut().zip(places) {
                        let at = place
                            .position
                            .checked_sub(start)
                            .and_then(|at| usize::try_from(at).ok());
                        if let Some(found) = at.and_then(|at| content.get(at..at + place.length)) {
                            *entry = found.to_vec();
                        }
                    }
                };
                copy(self.bytes - tail.len() as u64, tail);
                for (start, chunk) in spilled {
                    if places
                        .iter()
                        .any(|place| (*start..start + chunk.bytes).contains(&place.position))
                    {
                        copy(*start, &upload.bucket.chunk(chunk).await?);
                    }
                }
            }
        }
        Ok(entries)
    }

    pub(super) async fn remove(self) -> Result<(), Failure> {
        match self.backing {
            Backing::File { .. } => Ok(()),
            Backing::Bucket {
                upload, spilled, ..
            } => {
                let names: Vec<_> = spilled.into_iter().map(|(_, chunk)| chunk.object).collect();
                upload.bucket.delete(DATA, &names).await
            }
        }
    }
}
