//! Encodes the deduplication receipts that brokers send each other together with a batch. A receipt
//! records the idempotency key of a publish. See [`crate::dedup`].
//!
//! On a link between brokers, a batch with receipts is preceded by the bytes `PSK1`, the length of
//! the receipts as a `u32`, and the encoded receipts.

use super::{Batch, BatchError};
use crate::dedup::{Claim, Receipts, codec};
use bytes::{Buf, BufMut, Bytes};
use std::sync::Arc;

const MAGIC: &[u8; 4] = b"PSK1";
const PREFIX_BYTES: usize = 8;

impl Batch {
    /// Attaches the deduplication receipts for `claim`, which is the publish request's idempotency
    /// key, if any. `piece` is the index, within the request, of this batch's first record.
    #[must_use]
    pub fn claimed(self, claim: Option<&Claim>, piece: usize) -> Self {
        let piece = u32::try_from(piece).expect("requests are bounded by limits");
        Self {
            receipts: claim.map(|claim| claim.receipts(piece)),
            ..self
        }
    }

    /// Returns the batch with its deduplication receipts replaced by `receipts`.
    #[must_use]
    pub fn with_receipts(self, receipts: &[Receipts]) -> Self {
        Self {
            receipts: (!receipts.is_empty()).then(|| Arc::from(receipts)),
            ..self
        }
    }

    /// Applies `change` to the batch, and reattaches the batch's receipts to the result. This is
    /// needed because every method that changes a batch's bytes drops the receipts.
    #[must_use]
    pub fn keeping_receipts(mut self, change: impl FnOnce(Self) -> Self) -> Self {
        let receipts = self.receipts.take();
        Self {
            receipts,
            ..change(self)
        }
    }

    /// Returns the receipt of a publisher's batch, which its leader must check. An imported batch has
    /// none, because its source has checked its keys.
    pub fn claim(&self) -> Option<&Receipts> {
        self.receipts().first().filter(|it| it.timestamp_ms == 0)
    }

    pub fn receipts(&self) -> &[Receipts] {
        self.receipts.as_deref().unwrap_or_default()
    }

    /// Returns the number of bytes that the batch and its receipts occupy when they are sent to
    /// another broker.
    pub fn link_length(&self) -> usize {
        self.bytes.len()
            + self
                .receipts
                .as_ref()
                .map_or(0, |_| PREFIX_BYTES + self.receipts_length())
    }

    fn receipts_length(&self) -> usize {
        self.receipts().iter().map(codec::length).sum()
    }

    /// Writes the receipts, which precede the batch's bytes on a link.
    pub fn put_receipts(&self, out: &mut impl BufMut) {
        let Some(all) = &self.receipts else { return };
        out.put_slice(MAGIC);
        out.put_u32_le(
            u32::try_from(self.receipts_length()).expect("receipts are bounded by limits"),
        );
        all.iter().for_each(|receipts| codec::put(receipts, out));
    }

    /// Encodes batches with their receipts.
    pub fn all_to_link<'a>(batches: impl IntoIterator<Item = &'a Self> + Clone) -> Bytes {
        let length = batches.clone().into_iter().map(Self::link_length).sum();
        let mut out = Vec::with_capacity(length);
        for batch in batches {
            batch.put_receipts(&mut out);
            out.put_slice(&batch.bytes);
        }
        out.into()
    }

    /// Decodes what [`Batch::all_to_link`] has encoded.
    ///
    /// # Errors
    /// Same as [`Batch::take_from_link`].
    pub fn all_from_link(mut bytes: Bytes) -> Result<Vec<Self>, BatchError> {
        let mut batches = Vec::new();
        while !bytes.is_empty() {
            batches.push(Self::take_from_link(&mut bytes)?);
        }
        Ok(batches)
    }

    /// Consumes a batch and its receipts from the front of the bytes that another broker sent.
    ///
    /// # Errors
    /// Same as [`Batch::decode`]. Malformed receipts cause [`BatchError::Magic`].
    pub fn take_from_link(bytes: &mut Bytes) -> Result<Self, BatchError> {
        let mut all = Vec::new();
        if let Some(mut rest) = bytes.strip_prefix(MAGIC) {
            let length = rest.try_get_u32_le().map_err(|_| BatchError::Magic)? as usize;
            let mut rest = rest.get(..length).ok_or(BatchError::Magic)?;
            while !rest.is_empty() {
                all.push(codec::take(&mut rest).ok_or(BatchError::Magic)?);
            }
            bytes.advance(PREFIX_BYTES + length);
        }
        let batch = Self::decode(bytes.clone())?;
        bytes.advance(batch.bytes.len());
        Ok(batch.with_receipts(&all))
    }
}
