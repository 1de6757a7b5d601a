//! Frames of a link, a long-lived connection between two brokers. A response carries the number of
//! its request, so many requests can be in flight and responses can arrive in any order.
//!
//! Integers are little-endian. A frame is `body length u32 · number u32 · kind u8 · body`. The
//! format of the body depends on the kind of request.
//!
//! A replication request has the format of [`crate::peer::replicate`].
//!
//! An [`AppendRequest`] is `topic 16 bytes · partition u32 · acks u8 · expected log end u64 ·
//! timeout in milliseconds u32 · receipts · batch`. An expected log end of `u64::MAX` matches any
//! log end. The receipts record the batch's idempotency keys, and are omitted if it has none.
//!
//! A request of the kind `Rpc` and its response are
//! `head length u32 · head as JSON · remaining bytes`.
//!
//! All other requests and responses are JSON, or empty.

use crate::ids::{Offset, TopicId, TopicPartition};
use crate::limits::LINK_BODY_BYTES_MAX;
use crate::partition::Acks;
use crate::record::{Batch, BatchError};
use bytes::{Buf, BufMut, Bytes, BytesMut};
use serde::Serialize;
use serde::de::DeserializeOwned;
use uuid::Uuid;

/// The type of a request. A response has the same kind as its request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum Kind {
    /// A leader's records for a follower. The response is a
    /// [`crate::peer::messages::ReplicateReply`].
    Replicate = 1,
    /// A publisher's records for the partition's leader. The response is a `Result` of
    /// [`crate::partition::Appended`].
    Append = 2,
    /// An empty request. The response shows that the other broker is still working.
    Ping = 3,
    /// A [`crate::group::GroupRequest`] for the coordinator. The response is a `Result` of
    /// [`crate::group::GroupReply`].
    Group = 4,
    /// A request that lists partitions. The response has the
    /// [`crate::peer::messages::PartitionEnds`] of each listed partition that the receiving broker
    /// leads.
    Ends = 5,
    // Release 0.2.0 used the numbers 6 and 7.
    /// A [`crate::group::work::Peek`], which scans the records of a work queue. The response is an
    /// `Option` of [`crate::group::work::Found`].
    Look = 8,
    /// Asks how many delayed publishes for a target topic are waiting in one partition of the
    /// internal topic for delayed records. The request names that partition, its leader epoch and
    /// the target topic. The response is an `Option` of the count.
    Delayed = 9,
    /// A [`super::request::Request`], such as a fetch or a proposed metadata change. The type of the
    /// response depends on the request.
    Rpc = 10,
}

impl Kind {
    /// The most recently added request kind. Older releases may not support it, but every release
    /// that has links supports the kinds up to [`Kind::Ping`].
    pub const NEWEST: Self = Self::Rpc;
}

/// One request or response.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Frame {
    /// Chosen by the sender of the request, and echoed in the response.
    pub number: u32,
    /// The type of the request.
    pub kind: Kind,
    /// The payload, whose format depends on `kind`.
    pub body: Bytes,
}

/// Why bytes are not a valid frame. The connection is unusable afterwards.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum FrameError {
    /// The body exceeds the size limit.
    #[error("a body of {length} bytes exceeds the limit")]
    TooLong {
        /// The length in the frame header.
        length: usize,
    },
    /// The kind is unknown.
    #[error("request kind {kind} is not known to this broker")]
    Kind {
        /// The kind in the frame header.
        kind: u8,
    },
}

const HEAD_BYTES: usize = 9;

/// Appends one frame to `out`. The frame's body is the concatenation of `parts`.
pub fn put(number: u32, kind: Kind, parts: &[&[u8]], out: &mut BytesMut) {
    let length = parts.iter().map(|part| part.len()).sum::<usize>();
    out.reserve(HEAD_BYTES + length);
    out.put_u32_le(u32::try_from(length).expect("bodies are bounded by limits"));
    out.put_u32_le(number);
    out.put_u8(kind as u8);
    parts.iter().for_each(|part| out.put_slice(part));
}

/// Removes the first frame from `input`, or returns `None` if it is still incomplete. The body
/// shares the memory of `input`.
///
/// # Errors
/// Returns a [`FrameError`] if the frame's kind is unknown, or if its declared body length exceeds
/// the limit. No memory is allocated for such a body.
pub fn take(input: &mut BytesMut) -> Result<Option<Frame>, FrameError> {
    let Some(mut head) = input.get(..HEAD_BYTES) else {
        return Ok(None);
    };
    let length = usize::try_from(head.get_u32_le()).unwrap_or(usize::MAX);
    let number = head.get_u32_le();
    let kind = head.get_u8();
    if length > LINK_BODY_BYTES_MAX {
        return Err(FrameError::TooLong { length });
    }
    let kind = match kind {
        1 => Kind::Replicate,
        2 => Kind::Append,
        3 => Kind::Ping,
        4 => Kind::Group,
        5 => Kind::Ends,
        8 => Kind::Look,
        9 => Kind::Delayed,
        10 => Kind::Rpc,
        kind => return Err(FrameError::Kind { kind }),
    };
    if input.len() < HEAD_BYTES + length {
        input.reserve(HEAD_BYTES + length - input.len());
        return Ok(None);
    }
    input.advance(HEAD_BYTES);
    Ok(Some(Frame {
        number,
        kind,
        body: input.split_to(length).freeze(),
    }))
}

/// Encodes `head`, the part of a message that precedes its body, as length-prefixed JSON.
pub fn write_head(head: &impl Serialize) -> Bytes {
    let text = serde_json::to_vec(head).expect("names and texts");
    let mut written = BytesMut::with_capacity(4 + text.len());
    written.put_u32_le(u32::try_from(text.len()).expect("heads are short"));
    written.put_slice(&text);
    written.freeze()
}

/// Splits a message into its head and body, or returns `None` if it has no valid head.
pub fn read_head<T: DeserializeOwned>(mut whole: Bytes) -> Option<(T, Bytes)> {
    let length = usize::try_from(whole.try_get_u32_le().ok()?).ok()?;
    let head = (length <= whole.len()).then(|| whole.split_to(length))?;
    Some((serde_json::from_slice(&head).ok()?, whole))
}

/// Records that are forwarded to the leader of their partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AppendRequest {
    /// The destination partition.
    pub partition: TopicPartition,
    /// When to acknowledge the publish.
    pub acks: Acks,
    /// Reject the append unless the log ends at this offset.
    pub expected_offset: Option<Offset>,
    /// How long the leader may take to respond to this request, in milliseconds.
    pub timeout_ms: u32,
    /// The records to append.
    pub batch: Batch,
}

const APPEND_HEAD_BYTES: usize = 33;
const ANY_END: u64 = u64::MAX;

impl AppendRequest {
    /// Encodes the fields that precede the batch.
    pub fn head(&self) -> Bytes {
        let mut head = BytesMut::with_capacity(APPEND_HEAD_BYTES);
        head.put_slice(self.partition.topic.0.as_bytes());
        head.put_u32_le(self.partition.partition);
        head.put_u8(match self.acks {
            Acks::All => 0,
            Acks::Leader => 1,
            Acks::None => 2,
        });
        // Encode "no expected offset" as `u64::MAX`. This is unambiguous, because no log ever
        // reaches that offset.
        head.put_u64_le(
            self.expected_offset
                .map_or(ANY_END, |end| end.min(ANY_END - 1)),
        );
        head.put_u32_le(self.timeout_ms);
        self.batch.put_receipts(&mut head);
        head.freeze()
    }

    /// Decodes a request body and validates its batch.
    ///
    /// # Errors
    /// Fails if the batch is invalid, or if the body is too short to contain one.
    pub fn decode(mut body: Bytes) -> Result<Self, BatchError> {
        if body.len() < APPEND_HEAD_BYTES {
            return Batch::decode(Bytes::new()).map(|_| unreachable!("a batch must not be empty"));
        }
        let mut topic = [0; 16];
        body.copy_to_slice(&mut topic);
        let partition = TopicPartition {
            topic: TopicId(Uuid::from_bytes(topic)),
            partition: body.get_u32_le(),
        };
        let acks = match body.get_u8() {
            0 => Acks::All,
            1 => Acks::Leader,
            _ => Acks::None,
        };
        let expected_offset = Some(body.get_u64_le()).filter(|end| *end != ANY_END);
        let timeout_ms = body.get_u32_le();
        Ok(Self {
            partition,
            acks,
            expected_offset,
            timeout_ms,
            batch: Batch::take_from_link(&mut body)?,
        })
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::ids::LeaderEpoch;
    use crate::record::{BatchBuilder, ValueKind};
    use proptest::prelude::*;

    fn request(acks: Acks, expected_offset: Option<Offset>) -> AppendRequest {
        let mut builder = BatchBuilder::new();
        builder.push(Some(b"k"), b"", ValueKind::Bytes, b"v");
        let batch = builder.build(0, LeaderEpoch(0), 9).unwrap();
        let partition = TopicPartition {
            topic: TopicId(Uuid::from_u128(7)),
            partition: 3,
        };
        AppendRequest {
            partition,
            acks,
            expected_offset,
            timeout_ms: 250,
            batch,
        }
    }

    #[test]
    fn an_append_is_read_back_unchanged() {
        for (acks, end) in [
            (Acks::All, None),
            (Acks::Leader, Some(0)),
            (Acks::None, Some(u64::MAX - 1)),
        ] {
            let request = request(acks, end);
            let body = [&request.head()[..], request.batch.bytes()].concat();
            assert_eq!(AppendRequest::decode(body.clone().into()).unwrap(), request);
            for cut in 0..body.len() {
                assert!(
                    AppendRequest::decode(Bytes::copy_from_slice(&body[..cut])).is_err(),
                    "{cut} bytes"
                );
            }
        }
    }

    #[test]
    fn a_head_is_parted_from_its_body_and_a_lie_about_its_length_is_noticed() {
        let head = (200, "a".to_owned());
        let whole = [&write_head(&head)[..], b"body"].concat();
        assert_eq!(
            read_head(whole.clone().into()),
            Some((head, Bytes::from_static(b"body")))
        );
        for cut in 0..whole.len() - 4 {
            assert_eq!(
                read_head::<(u16, String)>(Bytes::copy_from_slice(&whole[..cut])),
                None,
                "{cut} bytes"
            );
        }
    }

    proptest! {
        #[test]
        fn frames_come_back_whole_however_the_stream_is_cut(
            bodies in prop::collection::vec(prop::collection::vec(any::<u8>(), 0..40), 0..6), piece in 1_usize..30,
        ) {
            let mut stream = BytesMut::new();
            for (number, body) in (0..).zip(&bodies) {
                let (first, second) = body.split_at(body.len() / 2);
                put(number, if number % 2 == 0 { Kind::Append } else { Kind::Replicate }, &[first, second], &mut stream);
            }
            let mut input = BytesMut::new();
            let mut found = vec![];
            for bytes in stream.chunks(piece) {
                input.extend_from_slice(bytes);
                while let Some(frame) = take(&mut input).unwrap() {
                    prop_assert_eq!(frame.number as usize, found.len());
                    found.push(frame.body.to_vec());
                }
            }
            prop_assert_eq!(found, bodies);
        }
    }

    #[test]
    fn an_invented_length_or_kind_ends_the_connection_and_reserves_nothing() {
        let mut input = BytesMut::from(&[0xff, 0xff, 0xff, 0x7f, 0, 0, 0, 0, 1][..]);
        assert_eq!(
            take(&mut input),
            Err(FrameError::TooLong {
                length: 0x7fff_ffff
            })
        );
        assert!(input.capacity() < 1_000);
        let mut input = BytesMut::from(&b"GET / HTTP/1.1"[..]);
        assert!(take(&mut input).is_err());
    }
}
