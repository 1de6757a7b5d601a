//! Messages between brokers that exceed the size limit of one request, such as the metadata of very
//! many topics. They are sent in pieces and reassembled before they are parsed.

use bytes::Bytes;
use pubsub_core::ids::BrokerId;
use pubsub_core::limits::{PIECE_BYTES, PIECES_MAX};
use serde::Deserialize;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

/// Identifies the piece that a request carries.
#[derive(Clone, Copy, Debug, Deserialize)]
pub(crate) struct Piece {
    /// The sender.
    from: BrokerId,
    /// The number of the message that this piece belongs to. It distinguishes different messages
    /// from the same sender.
    body: u64,
    /// The zero-based index of this piece within the message.
    index: usize,
    /// The total number of pieces in the message.
    count: usize,
}

/// Returns the pieces of a body, each with the path that it is sent to.
pub(crate) fn cut(
    from: BrokerId,
    number: u64,
    body: &Bytes,
) -> impl Iterator<Item = (String, Bytes)> {
    let count = body.len().div_ceil(PIECE_BYTES);
    (0..count).map(move |index| {
        let path = format!(
            "/internal/messages/piece?from={from}&body={number}&index={index}&count={count}"
        );
        let start = index * PIECE_BYTES;
        (path, body.slice(start..body.len().min(start + PIECE_BYTES)))
    })
}

/// The message bodies for which only some pieces have arrived. At most one such body is kept per
/// sender.
#[derive(Clone, Debug, Default)]
pub(crate) struct Pieces(Arc<Mutex<BTreeMap<BrokerId, Incomplete>>>);

/// The number that identifies a message body, and the pieces of that body that have arrived so far.
type Incomplete = (u64, Vec<Bytes>);

/// A piece arrived out of order. The sender must start again.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct OutOfTurn;

impl Pieces {
    /// Adds the next piece of a message body, and returns the body if it is now complete.
    ///
    /// # Errors
    /// Returns [`OutOfTurn`] if the piece arrived out of order. The earlier pieces of the body are
    /// then dropped.
    pub(crate) fn take(&self, piece: Piece, bytes: Bytes) -> Result<Option<Bytes>, OutOfTurn> {
        let mut open = self.0.lock().expect("no holder of this lock panics");
        let mut pieces = match open.remove(&piece.from) {
            Some((body, pieces)) if body == piece.body && piece.index > 0 => pieces,
            Some(_) | None => Vec::new(),
        };
        if piece.index != pieces.len() || piece.index >= piece.count || piece.count > PIECES_MAX {
            return Err(OutOfTurn);
        }
        pieces.push(bytes);
        if pieces.len() == piece.count {
            return Ok(Some(pieces.concat().into()));
        }
        open.insert(piece.from, (piece.body, pieces));
        Ok(None)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use axum::extract::Query;

    fn sent(from: u32, number: u64, body: &Bytes) -> Vec<(Piece, Bytes)> {
        let read = |(path, bytes): (String, Bytes)| {
            let Query(piece) = Query::try_from_uri(&path.parse().unwrap()).unwrap();
            (piece, bytes)
        };
        cut(BrokerId(from), number, body).map(read).collect()
    }

    #[test]
    fn a_body_arrives_as_it_was_cut_whatever_others_send_meanwhile() {
        let body = |fill: u8| Bytes::from(vec![fill; 2 * PIECE_BYTES + 7]);
        let pieces = Pieces::default();
        let one = sent(1, 5, &body(1));
        let two = sent(2, 5, &body(2));
        assert_eq!(one.len(), 3);
        for ((piece, bytes), (other, others)) in one.into_iter().zip(two) {
            let last = piece.index == 2;
            assert_eq!(pieces.take(piece, bytes), Ok(last.then(|| body(1))));
            assert_eq!(pieces.take(other, others), Ok(last.then(|| body(2))));
        }
    }

    #[test]
    fn what_is_missing_is_not_made_up_for() {
        let body = Bytes::from(vec![7; 2 * PIECE_BYTES + 1]);
        let pieces = Pieces::default();
        let [first, second, third] = sent(1, 1, &body).try_into().unwrap();
        assert_eq!(
            pieces.take(second.0, second.1.clone()),
            Err(OutOfTurn),
            "nothing came before it"
        );
        assert_eq!(pieces.take(first.0, first.1.clone()), Ok(None));
        assert_eq!(
            pieces.take(third.0, third.1.clone()),
            Err(OutOfTurn),
            "the second one is missing"
        );
        assert_eq!(
            pieces.take(second.0, second.1.clone()),
            Err(OutOfTurn),
            "it is to begin again"
        );
        let [again, ..] = <[_; 3]>::try_from(sent(1, 2, &body)).unwrap();
        assert_eq!(pieces.take(first.0, first.1), Ok(None));
        assert_eq!(
            pieces.take(again.0, again.1),
            Ok(None),
            "another body replaces the first"
        );
        assert_eq!(
            pieces.take(second.0, second.1),
            Err(OutOfTurn),
            "it is of the first"
        );
    }
}
