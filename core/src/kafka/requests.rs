//! Decoders for requests. They keep only the fields that Pubsub uses. `v` is the request's version.

use super::codec::{Malformed, Reader};
use super::{ByTopic, TopicKey, repeats};
use crate::isolation::Isolation;
use crate::limits::{PARTITIONS_MAX, TOPIC_NAME_BYTES_MAX};
use crate::record::timestamps::TimeQuery;
use uuid::Uuid;

/// A partition index with the request's data for that partition.
pub type OfPartition<T> = (i32, T);
/// A topic, and its partitions.
pub type OfTopic<'a, T> = (&'a str, Vec<OfPartition<T>>);
type Keyed<K, T> = (K, Vec<OfPartition<T>>);

/// The first version of `Produce` and `Fetch` that identifies topics by id.
const TOPIC_IDS_FROM: i16 = 13;

/// Reads a list of topics, each with its partitions. If a partition is listed twice, `merge`
/// combines the two entries.
///
/// The request is malformed if a topic exceeds the limit on name length or partition count. The
/// response repeats the name in every partition's error, so it could otherwise be huge. Real
/// clients list only partitions that exist, and so stay within both limits.
fn keyed_topics<'a, K: Ord + Clone, T>(
    from: &mut Reader<'a>,
    key: impl Fn(&mut Reader<'a>) -> Result<K, Malformed>,
    mut partition: impl FnMut(&mut Reader<'a>) -> Result<OfPartition<T>, Malformed>,
    merge: impl FnMut(&mut T, T),
) -> Result<Vec<Keyed<K, T>>, Malformed> {
    let topic = |from: &mut Reader<'a>| {
        let key = key(from)?;
        let partitions = from.list(|from| {
            let read = partition(from)?;
            from.tags()?;
            Ok(read)
        });
        let partitions = partitions?.unwrap_or_default();
        from.tags()?;
        Ok((key, partitions))
    };
    let topics = repeats::partitions(from.list(topic)?.unwrap_or_default(), merge);

    let most = PARTITIONS_MAX as usize;
    if topics.iter().any(|(_, listed)| listed.len() > most) {
        return Err(Malformed);
    }
    Ok(topics)
}

/// Like [`keyed_topics`], for requests that identify topics by name in every version.
fn topics<'a, T>(
    from: &mut Reader<'a>,
    partition: impl FnMut(&mut Reader<'a>) -> Result<OfPartition<T>, Malformed>,
    merge: impl FnMut(&mut T, T),
) -> Result<Vec<OfTopic<'a, T>>, Malformed> {
    keyed_topics(from, topic_name, partition, merge)
}

fn topic_name<'a>(from: &mut Reader<'a>) -> Result<&'a str, Malformed> {
    let name = from.string()?;
    if name.len() > TOPIC_NAME_BYTES_MAX {
        return Err(Malformed);
    }
    Ok(name)
}

fn topic_key(from: &mut Reader<'_>, v: i16) -> Result<TopicKey, Malformed> {
    if v >= TOPIC_IDS_FROM {
        from.uuid().map(TopicKey::Id)
    } else {
        topic_name(from).map(|name| TopicKey::Name(name.to_owned()))
    }
}

/// A `Produce` request, with one batch for each partition.
#[derive(Debug, PartialEq, Eq)]
pub struct Produce<'a> {
    /// Set by clients that write in transactions.
    pub transactional_id: Option<&'a str>,
    /// The required acknowledgements. −1 waits for all in-sync replicas, and 1 waits for the leader
    /// only. With 0, the broker does not wait and sends no response.
    pub acks: i16,
    /// How long to wait for the acknowledgements, in milliseconds.
    pub timeout_ms: i32,
    /// The record batch for each partition, grouped by topic.
    pub topics: ByTopic<&'a [u8]>,
}

impl<'a> Produce<'a> {
    /// Reads the request.
    ///
    /// # Errors
    /// [`Malformed`]. A request that lists a partition twice is also malformed, because the
    /// response has only one result per partition and could not report on both batches.
    pub fn read(from: &mut Reader<'a>, v: i16) -> Result<Self, Malformed> {
        let transactional_id = from.nullable_string()?;
        let acks = from.i16()?;
        let timeout_ms = from.i32()?;
        let mut repeated = false;
        let batch = |from: &mut Reader<'a>| Ok((from.i32()?, from.bytes()?.unwrap_or_default()));
        let key = |from: &mut Reader<'a>| topic_key(from, v);
        let topics = keyed_topics(from, key, batch, |_, _| repeated = true)?;
        if repeated {
            Err(Malformed)
        } else {
            Ok(Self {
                transactional_id,
                acks,
                timeout_ms,
                topics,
            })
        }
    }
}

/// One partition of a `Fetch` request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FetchFrom {
    /// The leader epoch that the client knows, or −1 for none.
    pub leader_epoch: i32,
    /// The first offset to read.
    pub offset: i64,
    /// The approximate size limit for this partition, in bytes.
    pub bytes_max: i32,
}

/// A `Fetch` request.
#[derive(Debug, PartialEq, Eq)]
pub struct Fetch<'a> {
    /// How long to wait for `bytes_min` bytes, in milliseconds.
    pub wait_ms: i32,
    /// The minimum number of bytes to wait for.
    pub bytes_min: i32,
    /// The approximate size limit for the whole response, in bytes.
    pub bytes_max: i32,
    /// The isolation level, which determines how far the client reads.
    pub isolation: Isolation,
    /// The fetch session, or 0 for none.
    pub session_id: i32,
    /// 0 opens a session, and −1 uses none. Any other epoch continues a session.
    pub session_epoch: i32,
    /// Whether this version identifies topics by id.
    pub uses_topic_ids: bool,
    /// The partitions and offsets to read.
    pub topics: ByTopic<FetchFrom>,
    /// The partitions to remove from the session.
    pub forgotten: Vec<(TopicKey, Vec<i32>)>,
    /// The consumer's `client.rack`.
    pub zone: Option<&'a str>,
}

impl<'a> Fetch<'a> {
    /// Reads the request.
    ///
    /// # Errors
    /// [`Malformed`].
    pub fn read(from: &mut Reader<'a>, v: i16) -> Result<Self, Malformed> {
        if v < 15 {
            let _replica = from.i32()?;
        }
        let wait_ms = from.i32()?;
        let bytes_min = from.i32()?;
        let bytes_max = from.i32()?;
        let isolation = isolation(from)?;
        let (session_id, session_epoch) = if v >= 7 {
            (from.i32()?, from.i32()?)
        } else {
            (0, -1)
        };
        let partition = |from: &mut Reader<'a>| {
            let index = from.i32()?;
            let leader_epoch = if v >= 9 { from.i32()? } else { -1 };
            let offset = from.i64()?;
            if v >= 12 {
                let _last_epoch = from.i32()?;
            }
            if v >= 5 {
                let _log_start = from.i64()?;
            }
            Ok((
                index,
                FetchFrom {
                    leader_epoch,
                    offset,
                    bytes_max: from.i32()?,
                },
            ))
        };
        let key = |from: &mut Reader<'a>| topic_key(from, v);
        let topics = keyed_topics(from, key, partition, repeats::keep_last)?;
        let forgotten = if v >= 7 { forgotten(from, v)? } else { vec![] };
        let zone = if v >= 11 {
            from.nullable_string()?
        } else {
            None
        };

        Ok(Self {
            wait_ms,
            bytes_min,
            bytes_max,
            isolation,
            session_id,
            session_epoch,
            uses_topic_ids: v >= TOPIC_IDS_FROM,
            topics,
            forgotten,
            zone: zone.filter(|zone| !zone.is_empty()),
        })
    }

    /// Returns whether the client asks for a new fetch session.
    pub fn opens_session(&self) -> bool {
        self.session_epoch == 0
    }

    /// Returns whether the request lists only what has changed since the previous request of its
    /// fetch session.
    pub fn is_incremental(&self) -> bool {
        !matches!(self.session_epoch, -1 | 0)
    }
}

fn forgotten(from: &mut Reader<'_>, v: i16) -> Result<Vec<(TopicKey, Vec<i32>)>, Malformed> {
    let topics = from.list(|from| {
        let key = topic_key(from, v)?;
        let indices = from.list(Reader::i32)?.unwrap_or_default();
        from.tags()?;
        Ok((key, indices))
    })?;

    let topics = repeats::merged(topics.unwrap_or_default(), Extend::extend).into_iter();
    let topics = topics.map(|(key, indices)| (key, repeats::unique(indices)));
    Ok(topics.collect())
}

fn isolation(from: &mut Reader<'_>) -> Result<Isolation, Malformed> {
    match from.i8()? {
        0 => Ok(Isolation::ReadUncommitted),
        1 => Ok(Isolation::ReadCommitted),
        _ => Err(Malformed),
    }
}

/// One partition of a `ListOffsets` request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ListOffset {
    /// The leader epoch that the client knows, or −1 for none.
    pub leader_epoch: i32,
    /// Milliseconds since the Unix epoch, or a negative number that stands for an [`OffsetSpec`].
    pub timestamp: i64,
    /// The isolation level. With `read_committed`, the latest offset is the last stable offset
    /// instead of the high watermark.
    pub isolation: Isolation,
}

/// Which offset of a partition is requested.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OffsetSpec {
    /// The log's start.
    Earliest,
    /// The end of the readable log: the high watermark, or the last stable offset for a
    /// `read_committed` client.
    Latest,
    /// The last offset in tiered storage, which Pubsub does not have.
    LatestTiered,
    /// The offset of a record that is found by its timestamp.
    Time(TimeQuery),
}

impl ListOffset {
    /// Interprets the request's `timestamp` field. Returns `None` for a negative value that API
    /// version `v` does not define.
    pub fn spec(self, v: i16) -> Option<OffsetSpec> {
        match (self.timestamp, v) {
            (0.., _) => Some(OffsetSpec::Time(TimeQuery::AtOrAfter(self.timestamp))),
            (-1, _) => Some(OffsetSpec::Latest),
            // −4 requests the first offset that is stored locally rather than in tiered storage.
            // Pubsub has no tiered storage, so that is the log start.
            (-2, _) | (-4, 8..) => Some(OffsetSpec::Earliest),
            (-3, 7..) => Some(OffsetSpec::Time(TimeQuery::Greatest)),
            (-5, 9..) => Some(OffsetSpec::LatestTiered),
            _ => None,
        }
    }
}

/// Reads a `ListOffsets` request. If a partition is listed more than once, its value is `None`. The
/// caller must fail that partition with `INVALID_REQUEST`, as Kafka does.
///
/// # Errors
/// [`Malformed`].
pub fn list_offsets<'a>(
    from: &mut Reader<'a>,
    v: i16,
) -> Result<Vec<OfTopic<'a, Option<ListOffset>>>, Malformed> {
    let _replica = from.i32()?;
    let isolation = if v >= 2 {
        isolation(from)?
    } else {
        Isolation::ReadUncommitted
    };
    let partition = |from: &mut Reader<'a>| {
        let index = from.i32()?;
        let leader_epoch = if v >= 4 { from.i32()? } else { -1 };
        Ok((
            index,
            Some(ListOffset {
                leader_epoch,
                timestamp: from.i64()?,
                isolation,
            }),
        ))
    };
    topics(from, partition, |asked, _| *asked = None)
}

/// Reads an `OffsetForLeaderEpoch` request. Each partition has the client's current leader epoch,
/// and the epoch whose end offset is requested.
///
/// # Errors
/// [`Malformed`].
pub fn epoch_ends<'a>(
    from: &mut Reader<'a>,
    v: i16,
) -> Result<Vec<OfTopic<'a, (i32, i32)>>, Malformed> {
    if v >= 3 {
        let _replica = from.i32()?;
    }
    topics(
        from,
        |from| Ok((from.i32()?, (from.i32()?, from.i32()?))),
        repeats::keep_last,
    )
}

/// The topics of a `Metadata` request, without duplicates.
#[derive(Debug, PartialEq, Eq)]
pub enum WantedTopics {
    /// All topics that the caller may see.
    All,
    /// The topics with these names.
    Names(Vec<String>),
    /// The topics with these ids. As in Kafka, names are ignored if a request has any id.
    Ids(Vec<Uuid>),
}

/// The flags of a `Metadata` request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MetadataOptions {
    /// Whether the client wants missing topics to be created.
    pub allows_creation: bool,
    /// Whether to include the client's authorized operations on the cluster.
    pub cluster_operations: bool,
    /// Whether to include the client's authorized operations on each topic.
    pub topic_operations: bool,
}

/// Reads a `Metadata` request.
///
/// # Errors
/// [`Malformed`].
pub fn metadata(
    from: &mut Reader<'_>,
    v: i16,
) -> Result<(WantedTopics, MetadataOptions), Malformed> {
    let topics = from.list(|from| {
        let id = if v >= 10 { from.uuid()? } else { Uuid::nil() };
        let name = from.nullable_string()?.unwrap_or_default();
        from.tags()?;
        Ok((id, name))
    })?;
    let options = MetadataOptions {
        allows_creation: v < 4 || from.bool()?,
        cluster_operations: (8..=10).contains(&v) && from.bool()?,
        topic_operations: v >= 8 && from.bool()?,
    };
    // Version 0 has no null list, so an empty list means all topics.
    let Some(topics) = topics.filter(|topics| v > 0 || !topics.is_empty()) else {
        return Ok((WantedTopics::All, options));
    };
    let (mut ids, names): (Vec<_>, Vec<_>) = topics.into_iter().unzip();
    ids.retain(|id| !id.is_nil());
    let wanted = match ids.is_empty() {
        true => WantedTopics::Names(
            repeats::unique(names)
                .into_iter()
                .map(str::to_owned)
                .collect(),
        ),
        false => WantedTopics::Ids(repeats::unique(ids)),
    };
    Ok((wanted, options))
}

/// Reads the mechanism of a `SaslHandshake` request.
///
/// # Errors
/// [`Malformed`].
pub fn sasl_handshake<'a>(from: &mut Reader<'a>) -> Result<&'a str, Malformed> {
    from.string()
}

/// Reads the SASL message of a `SaslAuthenticate` request.
///
/// # Errors
/// [`Malformed`].
pub fn sasl_message<'a>(from: &mut Reader<'a>) -> Result<&'a [u8], Malformed> {
    Ok(from.bytes()?.unwrap_or_default())
}

/// Returns the token in a SASL message: `authzid NUL user NUL password` for PLAIN (RFC 4616), or
/// `n,,\x01auth=Bearer TOKEN\x01\x01` for OAUTHBEARER (RFC 7628).
pub fn token_in(message: &[u8]) -> Option<&str> {
    let message = str::from_utf8(message).ok()?;
    if message.contains('\0') {
        return message.split('\0').nth(2);
    }
    let (scheme, token) = message
        .split('\x01')
        .find_map(|pair| pair.strip_prefix("auth="))?
        .split_once(' ')?;
    scheme
        .eq_ignore_ascii_case("bearer")
        .then(|| token.trim_start())
}
