//! Temporary storage for delayed records. They may not fit in memory, and they arrive unsorted.

use super::repository::DATA;
use super::upload::Upload;
use crate::exit::Failure;
use pubsub_core::backup::chunks::{Chunk, Extent};

/// Maximum number of bytes that are kept in memory, and that are read back at a time.
pub(super) const SPOOL_BYTES: usize = 32 << 20;

/// The location of an entry in the spool.
#[derive(Clone, Copy)]
pub(super) struct Location {
    position: u64,
    pub(super) length: usize,
}

/// Holds entries in the order in which they were added.
pub(super) struct Spool<'a> {
    pub(super) upload: &'a Upload<'a>,
    bytes: u64,
    /// The chunks that were uploaded to free memory, each with its position.
    spilled: Vec<(u64, Chunk)>,
    /// The later entries.
    tail: Vec<u8>,
}

impl<'a> Spool<'a> {
    pub(super) fn new(upload: &'a Upload<'a>) -> Self {
        Self {
            upload,
            bytes: 0,
            spilled: Vec::new(),
            tail: Vec::new(),
        }
    }

    pub(super) async fn add(&mut self, entry: &[u8]) -> Result<Location, Failure> {
        let position = self.bytes;
        if !self.tail.is_empty() && self.tail.len() + entry.len() > SPOOL_BYTES {
            let content = std::mem::take(&mut self.tail);
            let chunk = self.upload.add(content, Extent::default(), None).await?;
            self.spilled.push((position - chunk.bytes, chunk));
        }
        self.tail.extend_from_slice(entry);
        self.bytes += entry.len() as u64;
        Ok(Location {
            position,
            length: entry.len(),
        })
    }

    /// Returns the entries at these locations. Downloads each needed chunk only once.
    pub(super) async fn read(&self, places: &[Location]) -> Result<Vec<Vec<u8>>, Failure> {
        let mut entries = vec![Vec::new(); places.len()];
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
        copy(self.bytes - self.tail.len() as u64, &self.tail);
        for (start, chunk) in &self.spilled {
            let positions = *start..start + chunk.bytes;
            if places.iter().any(|it| positions.contains(&it.position)) {
                copy(*start, &self.upload.repository.chunk(chunk).await?);
            }
        }
        Ok(entries)
    }

    pub(super) async fn remove(self) -> Result<(), Failure> {
        let names = Vec::from_iter(self.spilled.into_iter().map(|(_, chunk)| chunk.object));
        self.upload.repository.delete(DATA, &names).await
    }
}
