//! What clients ask for: the parts of each request that count here. `v` is the request's version.

use super::codec::{Malformed, Reader};
use super::repeats;
use crate::isolation::Isolation;
use crate::limits::{PARTITIONS_MAX, TOPIC_NAME_BYTES_MAX};
use crate::record::timestamps::TimeQuery;
use serde::{Deserialize, Serialize};
use uuid::Uuid;

/// A partition, and what is said of it.
pub type OfPartition<T> = (i32, T);
/// A topic, and its partitions.
pub type OfTopic<'a, T> = (&'a str, Vec<OfPartition<T>>);

/// Reads a list of topics, each with its partitions; `merge` resolves a repeated partition.
///
/// Clients name only partitions whose leader they know, so a topic that cannot exist is malformed. Each partition's error would
/// repeat its name.
fn topics<'a, T>(
    from: &mut Reader<'a>,
    mut partition: impl FnMut(&mut Reader<'a>) -> Result<OfPartition<T>, Malformed>,
    merge: impl FnMut(&mut T, T),
) -> Result<Vec<OfTopic<'a, T>>, Malformed> {
    let topic = |from: &mut Reader<'a>| {
        let name = from.string()?;
        let partitions = from.list(|from| {
            let read = partition(from)?;
            from.tags()?;
            Ok(read)
        });
        let partitions = partitions?.unwrap_or_default();
        from.tags()?;
        Ok((name, partitions))
    };
    let topics = repeats::partitions(from.list(topic)?.unwrap_or_default(), merge);
    let can_exist = |(name, partitions): &OfTopic<'_, T>| {
        name.len() <= TOPIC_NAME_BYTES_MAX && partitions.len() <= PARTITIONS_MAX as usize
    };
    if topics.iter().all(can_exist) {
        Ok(topics)
    } else {
        Err(Malformed)
    }
}

/// Records for several partitions, one batch each.
#[derive(Debug, PartialEq, Eq)]
pub struct Produce<'a> {
    /// Set by clients that write in transactions.
    pub transactional_id: Option<&'a str>,
    /// −1: all in-sync replicas; 1: the leader; 0: nobody, and no answer.
    pub acks: i16,
    /// How long that may take, ms.
    pub timeout_ms: i32,
    /// The batches.
    pub topics: Vec<OfTopic<'a, &'a [u8]>>,
}

impl<'a> Produce<'a> {
    /// Reads one.
    ///
    /// # Errors
    /// [`Malformed`], also for a repeated partition: its one result could not report on two batches.
    pub fn read(from: &mut Reader<'a>) -> Result<Self, Malformed> {
        let (transactional_id, acks, timeout_ms) =
            (from.nullable_string()?, from.i16()?, from.i32()?);
        let mut repeated = false;
        let batch = |from: &mut Reader<'a>| Ok((from.i32()?, from.bytes()?.unwrap_or_default()));
        let topics = topics(from, batch, |_, _| repeated = true)?;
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

/// Where one partition is to be read.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FetchFrom {
    /// The epoch that the client knows; −1: none.
    pub leader_epoch: i32,
    /// The first record wanted.
    pub offset: i64,
    /// About so many bytes of it.
    pub bytes_max: i32,
}

/// Records wanted.
#[derive(Debug, PartialEq, Eq)]
pub struct Fetch<'a> {
    /// How long to wait for the fewest bytes, ms.
    pub wait_ms: i32,
    /// The fewest bytes.
    pub bytes_min: i32,
    /// About so many bytes of everything.
    pub bytes_max: i32,
    /// How far it reads.
    pub isolation: Isolation,
    /// Whether the request lists only what has changed in a fetch session.
    pub is_incremental: bool,
    /// From where.
    pub topics: Vec<OfTopic<'a, FetchFrom>>,
}

impl<'a> Fetch<'a> {
    /// Reads one.
    ///
    /// # Errors
    /// [`Malformed`].
    pub fn read(from: &mut Reader<'a>, v: i16) -> Result<Self, Malformed> {
        let _replica = from.i32()?;
        let (wait_ms, bytes_min, bytes_max) = (from.i32()?, from.i32()?, from.i32()?);
        let isolation = isolation(from)?;
        let (_session, session_epoch) = if v >= 7 {
            (from.i32()?, from.i32()?)
        } else {
            (0, -1)
        };
        // Epoch 0 asks for a new session, and −1 for none.
        let is_incremental = !matches!(session_epoch, -1 | 0);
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
        let topics = topics(from, partition, repeats::keep_last)?;
        Ok(Self {
            wait_ms,
            bytes_min,
            bytes_max,
            isolation,
            is_incremental,
            topics,
        })
    }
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
    /// The epoch that the client knows; −1: none.
    pub leader_epoch: i32,
    /// Milliseconds since 1970, or a negative number that stands for an [`OffsetSpec`].
    pub timestamp: i64,
    /// Which end counts.
    pub isolation: Isolation,
}

/// Which offset of a partition is wanted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OffsetSpec {
    /// The log's start.
    Earliest,
    /// The high watermark, or the last stable offset.
    Latest,
    /// The last one in tiered storage, which Pubsub does not have.
    LatestTiered,
    /// That of a record with a certain timestamp.
    Time(TimeQuery),
}

impl ListOffset {
    /// Returns what the timestamp means, or `None` if this version does not define it.
    pub fn spec(self, v: i16) -> Option<OffsetSpec> {
        match (self.timestamp, v) {
            (0.., _) => Some(OffsetSpec::Time(TimeQuery::AtOrAfter(self.timestamp))),
            (-1, _) => Some(OffsetSpec::Latest),
            // −4 is the first offset that is not in tiered storage.
            (-2, _) | (-4, 8..) => Some(OffsetSpec::Earliest),
            (-3, 7..) => Some(OffsetSpec::Time(TimeQuery::Greatest)),
            (-5, 9..) => Some(OffsetSpec::LatestTiered),
            _ => None,
        }
    }
}

/// Reads which offsets are wanted. A repeated partition has `None`: Kafka fails it with `INVALID_REQUEST`.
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

/// Reads, for each partition, the current leader epoch as the client knows it, and the epoch whose end is wanted.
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

/// The topics of a `Metadata` request, each once.
#[derive(Debug, PartialEq, Eq)]
pub enum WantedTopics {
    /// All that the caller may see.
    All,
    /// Those with these names.
    Names(Vec<String>),
    /// Those with these ids. As in Kafka, names are ignored if a request has any id.
    Ids(Vec<Uuid>),
}

/// The flags of a `Metadata` request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MetadataOptions {
    /// Whether the client wants missing topics to be created.
    pub allows_creation: bool,
    /// Whether it wants to know what it may do with the cluster.
    pub cluster_operations: bool,
    /// Whether it wants to know what it may do with each topic.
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
    // Version 0 has no null list.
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

/// Reads the token of a `SaslAuthenticate` request.
///
/// # Errors
/// [`Malformed`].
pub fn sasl_token<'a>(from: &mut Reader<'a>) -> Result<Option<&'a str>, Malformed> {
    Ok(token_in(from.bytes()?.unwrap_or_default()))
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
