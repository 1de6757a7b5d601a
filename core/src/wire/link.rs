//! Frames of a lasting connection between two brokers. A request carries a number, and so does its answer: many are in flight,
//! and answers come in any order.
//!
//! Integers are little-endian. A frame is `length of the body u32 · number u32 · kind u8 · body`. Bodies are
//! [`crate::wire::replicate`]'s, or [`AppendRequest`]'s: `topic 16 bytes · partition u32 · acks u8 · expected end u64, all ones
//! for any · time to wait, ms, u32 · receipts, if any · batch`, or JSON. Answers are JSON. A client's request, and its answer, are `length of the head
//! u32 · head, JSON · body`.

use crate::ids::{Offset, TopicId, TopicPartition};
use crate::kafka::answers::Fetched;
use crate::kafka::requests::FetchFrom;
use crate::limits::LINK_BODY_BYTES_MAX;
use crate::partition::Acks;
use crate::record::{Batch, BatchError};
use bytes::{Buf, BufMut, Bytes, BytesMut};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use uuid::Uuid;

/// What a frame asks for. An answer has the kind of its request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum Kind {
    /// A leader's records for a follower; answered by [`crate::wire::internal::ReplicateReply`].
    Replicate = 1,
    /// A publisher's records for their leader; answered by a `Result` of [`crate::partition::Appended`].
    Append = 2,
    /// Nothing: an answer shows that the other broker still works.
    Ping = 3,
    /// A [`crate::group::GroupRequest`] for the coordinator; answered by a `Result` of [`crate::group::GroupReply`].
    Group = 4,
    /// Partitions whose ends are wanted; answered by [`crate::wire::internal::PartitionEnds`] of those led there.
    Ends = 5,
    /// What a client asked another broker, with a [`RequestHead`]; answered with an [`AnswerHead`].
    Request = 6,
    /// What a Kafka client asked another broker, a [`KafkaRequest`].
    Kafka = 7,
    /// A [`crate::group::work::Look`] at records that are taken one by one; answered by an `Option` of
    /// [`crate::group::work::Found`].
    Look = 8,
    /// A partition of the delayed records with its leader epoch, and a topic; answered by an `Option` of how many publishes
    /// wait there for that topic.
    Delayed = 9,
    /// A [`crate::peer::Request`].
    Rpc = 10,
}

impl Kind {
    /// The newest kind. Those up to [`Kind::Ping`] are as old as links.
    pub const NEWEST: Self = Self::Rpc;
}

/// One request, or one answer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Frame {
    /// Chosen by whoever asks.
    pub number: u32,
    /// What it is about.
    pub kind: Kind,
    /// The rest.
    pub body: Bytes,
}

/// Why bytes are no frame. The connection can't be used any more.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum FrameError {
    /// A longer body than any request has.
    #[error("a body of {length} bytes exceeds the limit")]
    TooLong {
        /// The length that was claimed.
        length: usize,
    },
    /// No such kind.
    #[error("request kind {kind} is not known to this broker")]
    Kind {
        /// What was claimed.
        kind: u8,
    },
}

const HEAD_BYTES: usize = 9;

/// Appends a frame whose body comes in parts.
pub fn put(number: u32, kind: Kind, parts: &[&[u8]], out: &mut BytesMut) {
    let length = parts.iter().map(|part| part.len()).sum::<usize>();
    out.reserve(HEAD_BYTES + length);
    out.put_u32_le(u32::try_from(length).expect("bodies are bounded by limits"));
    out.put_u32_le(number);
    out.put_u8(kind as u8);
    parts.iter().for_each(|part| out.put_slice(part));
}

/// Takes the first frame off `input`; `None` until it is whole. Its body shares the memory of `input`.
///
/// # Errors
/// See [`FrameError`]. Nothing is reserved for a length that can't be.
pub fn take(input: &mut BytesMut) -> Result<Option<Frame>, FrameError> {
    let Some(mut head) = input.get(..HEAD_BYTES) else {
        return Ok(None);
    };
    let length = usize::try_from(head.get_u32_le()).unwrap_or(usize::MAX);
    let (number, kind) = (head.get_u32_le(), head.get_u8());
    if length > LINK_BODY_BYTES_MAX {
        return Err(FrameError::TooLong { length });
    }
    let kind = match kind {
        1 => Kind::Replicate,
        2 => Kind::Append,
        3 => Kind::Ping,
        4 => Kind::Group,
        5 => Kind::Ends,
        6 => Kind::Request,
        7 => Kind::Kafka,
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

/// Head of a client's request that another broker answers.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RequestHead {
    /// As in HTTP.
    pub method: String,
    /// Path and query.
    pub path: String,
    /// Those that matter.
    pub headers: Vec<(String, String)>,
}

/// Head of the answer to it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AnswerHead {
    /// As in HTTP.
    pub status: u16,
    /// All of them.
    pub headers: Vec<(String, String)>,
}

/// What a client that speaks Kafka's protocol wants to know of partitions that another broker leads.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum KafkaRequest {
    /// Records; answered with each [`Fetched`] and the length of its batches, as a head, and the batches.
    Fetch {
        /// Where from.
        wanted: Vec<(TopicPartition, FetchFrom)>,
        /// About so many bytes of everything.
        bytes_max: usize,
        /// How long to wait for the first ones, ms.
        wait_ms: u64,
    },
    /// The offset of a time in a partition, as clients give it; answered by [`crate::kafka::answers::Listed`].
    ListOffset(TopicPartition, i64),
}

/// Writes records for a client of another broker.
pub fn write_fetched(all: &[Fetched]) -> Vec<u8> {
    let length = |fetched: &Fetched| fetched.batches.iter().map(Bytes::len).sum::<usize>();
    let heads: Vec<_> = all
        .iter()
        .map(|fetched| (fetched, length(fetched)))
        .collect();
    let mut written = write_head(&heads).to_vec();
    all.iter()
        .flat_map(|fetched| &fetched.batches)
        .for_each(|batch| written.extend_from_slice(batch));
    written
}

/// Reads what [`write_fetched`] wrote; `None` if it is something else.
pub fn read_fetched(whole: Bytes) -> Option<Vec<Fetched>> {
    let (heads, mut body) = read_head::<Vec<(Fetched, usize)>>(whole)?;
    let with_batches = |(fetched, length): (Fetched, usize)| {
        let batches = (length <= body.len()).then(|| body.split_to(length))?;
        Some(Fetched {
            batches: Some(batches)
                .filter(|all| !all.is_empty())
                .into_iter()
                .collect(),
            ..fetched
        })
    };
    heads.into_iter().map(with_batches).collect()
}

/// Returns what stands in front of a body that has a head.
pub fn write_head(head: &impl Serialize) -> Bytes {
    let text = serde_json::to_vec(head).expect("names and texts");
    let mut written = BytesMut::with_capacity(4 + text.len());
    written.put_u32_le(u32::try_from(text.len()).expect("heads are short"));
    written.put_slice(&text);
    written.freeze()
}

/// Parts a head from its body; `None` if there is none.
pub fn read_head<T: DeserializeOwned>(mut whole: Bytes) -> Option<(T, Bytes)> {
    let length = usize::try_from(whole.try_get_u32_le().ok()?).ok()?;
    let head = (length <= whole.len()).then(|| whole.split_to(length))?;
    Some((serde_json::from_slice(&head).ok()?, whole))
}

/// Records on their way to the leader of their partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AppendRequest {
    /// Where to.
    pub partition: TopicPartition,
    /// When the publisher is to be answered.
    pub acks: Acks,
    /// Refuse unless the log ends here.
    pub expected_offset: Option<Offset>,
    /// How long the leader may take, ms.
    pub timeout_ms: u32,
    /// The records.
    pub batch: Batch,
}

const APPEND_HEAD_BYTES: usize = 33;
const ANY_END: u64 = u64::MAX;

impl AppendRequest {
    /// Returns what stands in front of the batch.
    pub fn head(&self) -> Bytes {
        let mut head = BytesMut::with_capacity(APPEND_HEAD_BYTES);
        head.put_slice(self.partition.topic.0.as_bytes());
        head.put_u32_le(self.partition.partition);
        head.put_u8(match self.acks {
            Acks::All => 0,
            Acks::Leader => 1,
            Acks::None => 2,
        });
        // No log ends as far as the greatest number.
        head.put_u64_le(
            self.expected_offset
                .map_or(ANY_END, |end| end.min(ANY_END - 1)),
        );
        head.put_u32_le(self.timeout_ms);
        self.batch.put_receipts(&mut head);
        head.freeze()
    }

    /// Reads a body, and checks the batch in it.
    ///
    /// # Errors
    /// What is wrong with the batch; a body that is too short has none.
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
        let head = AnswerHead {
            status: 200,
            headers: vec![("a".to_owned(), "b".to_owned())],
        };
        let whole = [&write_head(&head)[..], b"body"].concat();
        assert_eq!(
            read_head(whole.clone().into()),
            Some((head, Bytes::from_static(b"body")))
        );
        for cut in 0..whole.len() - 4 {
            assert_eq!(
                read_head::<AnswerHead>(Bytes::copy_from_slice(&whole[..cut])),
                None,
                "{cut} bytes"
            );
        }
    }

    #[test]
    fn records_for_a_client_of_another_broker_come_back_with_their_partitions() {
        let fetched = |high_watermark, batches: &'static [u8]| Fetched {
            high_watermark,
            batches: Some(Bytes::from_static(batches))
                .filter(|all| !all.is_empty())
                .into_iter()
                .collect(),
            ..Fetched::default()
        };
        let all = [fetched(3, b"abc"), fetched(0, b""), fetched(9, b"d")];
        let written = write_fetched(&all);
        assert_eq!(read_fetched(written.clone().into()), Some(all.to_vec()));
        for cut in 0..written.len() {
            assert_eq!(
                read_fetched(Bytes::copy_from_slice(&written[..cut])),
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
            let (mut input, mut found) = (BytesMut::new(), vec![]);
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
