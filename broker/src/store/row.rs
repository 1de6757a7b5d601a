//! A batch as it is stored, in the head or in a segment.

use super::error::StoreError;
use super::seal::Sealer;
use bytes::Bytes;
use pubsub_core::ids::{Offset, TopicPartition};
use pubsub_core::record::Batch;

/// The columns that [`Header::read`] and [`Row::read`] expect, starting at the second column of a
/// query result. The first column is for the caller, which derives the batch's offset from it.
pub(super) const HEADER_COLUMNS: &str =
    "count, leader_epoch, base_ts, max_ts, crc, flags, seal, length(data)";

/// The fields that identify a stored batch: the checksum of its records (`crc`), and values from
/// its header.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Header {
    pub(super) base: Offset,
    pub(super) count: u32,
    pub(super) leader_epoch: u32,
    pub(super) base_ts: i64,
    pub(super) max_ts: i64,
    pub(super) crc: u32,
}

impl Header {
    pub(super) fn of(batch: &Batch) -> Self {
        Self {
            base: batch.base_offset(),
            count: batch.count(),
            leader_epoch: batch.leader_epoch().0,
            base_ts: batch.base_timestamp_ms(),
            max_ts: batch.max_timestamp_ms(),
            crc: batch.checksum(),
        }
    }

    fn read(base: Offset, found: &rusqlite::Row<'_>) -> rusqlite::Result<Self> {
        Ok(Self {
            base,
            count: found.get(1)?,
            leader_epoch: found.get(2)?,
            base_ts: found.get(3)?,
            max_ts: found.get(4)?,
            crc: found.get(5)?,
        })
    }

    pub(super) fn end(&self) -> Offset {
        self.base + u64::from(self.count)
    }
}

#[derive(Clone, Debug)]
pub(super) struct Row {
    pub(super) header: Header,
    /// An upper bound of the producer timestamps of the batch's records.
    pub(super) producer_ts: i64,
    pub(super) flags: u16,
    /// The id of the row in the table `key` that identifies the batch's encryption key. `None` if
    /// the batch is not encrypted.
    pub(super) seal: Option<i64>,
    /// The length of the stored data.
    pub(super) bytes: u64,
    /// The batch's stored bytes, which may be encrypted. Empty if only the header was read.
    pub(super) data: Bytes,
}

impl Row {
    /// Builds the row that stores `batch`. The data is encrypted if the broker has a storage key.
    pub(super) fn new(partition: TopicPartition, batch: &Batch, sealer: &Sealer) -> Self {
        let (data, seal) = sealer.seal(partition, batch);
        let header = Header::of(batch);
        let producer_ts = batch.max_producer_timestamp_ms();
        Self {
            header,
            producer_ts,
            flags: batch.flags(),
            seal,
            bytes: data.len() as u64,
            data,
        }
    }

    /// Builds a `Row` from a query result that has [`HEADER_COLUMNS`] followed by the data column.
    /// If the data column is null, `data` is empty.
    pub(super) fn read(
        base: Offset,
        producer_ts: i64,
        found: &rusqlite::Row<'_>,
    ) -> rusqlite::Result<Self> {
        // If the column has the wrong type, use empty data instead of failing. The batch then fails
        // its check later, and can be repaired.
        let data = found
            .get_ref(9)?
            .as_bytes()
            .map_or(Bytes::new(), Bytes::copy_from_slice);
        Ok(Self {
            header: Header::read(base, found)?,
            producer_ts,
            flags: found.get(6)?,
            seal: found.get(7)?,
            bytes: found.get::<_, u32>(8)?.into(),
            data,
        })
    }

    /// Returns the batch, after checking every byte of it.
    ///
    /// # Errors
    /// [`StoreError::Corrupt`].
    pub(super) fn open(
        &self,
        partition: TopicPartition,
        sealer: &Sealer,
    ) -> Result<Batch, StoreError> {
        let Header { base, count, .. } = self.header;
        let corrupt = |detail: String| StoreError::Corrupt {
            partition,
            base_offset: base,
            detail,
        };
        let bytes = match self.seal {
            None => self.data.clone(),
            Some(seal) => sealer
                .open_batch(partition, base, count, seal, &self.data)
                .map_err(|_| corrupt("it cannot be decrypted".to_owned()))?,
        };
        let length = bytes.len();
        let batch = Batch::decode(bytes).map_err(|error| corrupt(error.to_string()))?;
        if Header::of(&batch) != self.header || batch.bytes().len() != length {
            return Err(corrupt(
                "the batch header does not match its database row".to_owned(),
            ));
        }
        Ok(batch)
    }
}

/// Changes to stored batches, in log order. Each entry has a batch's header, and the row that
/// replaces the batch or `None` to remove it.
pub(super) type Changes = [(Header, Option<Row>)];

/// Applies `changes` to `items`, a list with one item per stored batch, in log order. `header`
/// returns the header that identifies an item's batch. For each changed batch, `replace` returns
/// the new item, or `None` to remove the item.
///
/// Returns the new list, or `None` if a batch in `changes` is not found in `items`.
pub(super) fn changed<T>(
    items: impl IntoIterator<Item = T>,
    changes: &Changes,
    header: impl Fn(&T) -> Header,
    mut replace: impl FnMut(T, Option<&Row>) -> Option<T>,
) -> Option<Vec<T>> {
    let mut changes = changes.iter().peekable();
    let change = |item: T| match changes.next_if(|(old, _)| *old == header(&item)) {
        Some((_, new)) => replace(item, new.as_ref()),
        None => Some(item),
    };
    let items = items.into_iter().filter_map(change).collect();
    changes.peek().is_none().then_some(items)
}
