//! Frames of a link, a long-lived connection between two brokers. A response carries the number of
//! its request, so many requests can be in flight and responses can arrive in any order.
//!
//! Integers are little-endian. A frame is `body length u32 · number u32 · kind u8 · body`. A
//! request body is JSON, the format of [`crate::wire::replicate`], or an [`AppendRequest`]: `topic
//! 16 bytes · partition u32 · acks u8 · expected end u64, all ones for any · timeout in
//! milliseconds u32 · receipts, if any · batch`. Responses are JSON. A forwarded client request and
//! its response are `head length u32 · head, JSON · body`.

use super::engine::{FetchFrom, Fetched};
use crate::ids::{Offset, TopicId, TopicPartition};
use crate::limits::LINK_BODY_BYTES_MAX;
use crate::record::{Acks, Batch, BatchError};
use bytes::{Buf, BufMut, Bytes, BytesMut};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use uuid::Uuid;

/// The type of a request. A response has the same kind as its request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum Kind {
    /// A leader's records for a follower. The response is a
    /// [`crate::wire::internal::ReplicateReply`].
    Replicate = 1,
    /// A publisher's records for the partition's leader. The response is a `Result` of
    /// `Appended`.
    Append = 2,
    /// An empty request. The response shows that the other broker is still working.
    Ping = 3,
    /// A `GroupRequest` for the coordinator. The response is a `Result` of
    /// `GroupReply`.
    Group = 4,
    /// A list of partitions. The response has the [`crate::wire::internal::PartitionEnds`] of those
    /// that the receiver leads.
    Ends = 5,
    /// A forwarded client request with a [`RequestHead`]. The response has an [`AnswerHead`].
    Request = 6,
    /// A forwarded request of a Kafka client, as a [`KafkaRequest`].
    Kafka = 7,
    /// A `Peek`, which scans the records of a work queue. The response is an
    /// `Option` of `Found`.
    Look = 8,
    /// A request that names a partition of the internal topic for delayed records, that partition's
    /// leader epoch, and a target topic. The response is an `Option` of the number of delayed
    /// publishes that the partition holds for the target topic.
    Delayed = 9,
    /// A `Request`.
    Rpc = 10,
}

impl Kind {
    /// The newest kind. Every release with links supports the kinds up to [`Kind::Ping`].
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

/// Appends a frame whose body comes in parts.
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
/// See [`FrameError`]. No memory is allocated for a length that exceeds the limit.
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

/// The head of a client request that is forwarded to another broker.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RequestHead {
    /// The HTTP method.
    pub method: String,
    /// Path and query.
    pub path: String,
    /// The relevant request headers.
    pub headers: Vec<(String, String)>,
}

/// The head of the response to a forwarded request.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AnswerHead {
    /// The HTTP status code.
    pub status: u16,
    /// All response headers.
    pub headers: Vec<(String, String)>,
}

/// A Kafka client's request about partitions that another broker leads.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum KafkaRequest {
    /// Fetches records. The response head lists each `Fetched` with the length of its batches,
    /// and the body holds the batches.
    Fetch {
        /// The partitions to read, and where to start in each.
        wanted: Vec<(TopicPartition, FetchFrom)>,
        /// Approximate maximum size for all partitions together.
        bytes_max: usize,
        /// How long to wait for the first records, in milliseconds.
        wait_ms: u64,
    },
    /// Looks up the offset for a timestamp, given as the Kafka client sent it. The response is a
    /// `Listed`.
    ListOffset(TopicPartition, i64),
}

/// Encodes fetched records as the response to a broker that forwarded a Kafka client's fetch.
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

/// Decodes the output of [`write_fetched`], or returns `None` if the input is malformed.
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

/// Encodes a head as length-prefixed JSON, to be sent before the body.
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
    /// How long the leader may take, in milliseconds.
    pub timeout_ms: u32,
    /// The records.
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
        // `u64::MAX` can mean "any end", because no log ever reaches that offset.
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
