//! Requests and responses of consumer group members. `v` is the request's version.

pub mod consumer;
pub mod describe;
pub mod offsets;
pub mod share;

use super::Code;
use super::answers::Node;
use super::codec::{Malformed, Reader, Writer};
use super::repeats;
use crate::group::kafka::{CONSUMER, Joined, Opaque, Subscriptions, is_standard_assignor, split};
use crate::limits::{GROUP_NAME_BYTES_MAX, PARTITIONS_MAX};
use bytes::Bytes;
use std::collections::BTreeMap;

/// The maximum number of assignors that one member can list. Any further assignors are ignored.
const ASSIGNORS_MAX: usize = 32;
/// Empty instead of null, which `@platformatic/kafka` cannot parse.
const NO_USER_DATA: &[Bytes] = &[];

/// Topic names, each with its partitions and a value for each partition.
pub type Places<T> = Vec<(String, Vec<(i32, T)>)>;

/// A member's assignment: topics, and the partitions of each.
pub type Assigned = Vec<(String, Vec<i32>)>;

/// A FindCoordinator request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FindCoordinator<'a> {
    /// Whether the request is for transaction coordinators rather than group coordinators.
    pub transactions: bool,
    /// The group ids or transactional ids.
    pub keys: Vec<&'a str>,
}

impl<'a> FindCoordinator<'a> {
    /// Reads the request.
    ///
    /// # Errors
    /// Returns [`Malformed`] if the request is truncated or invalid.
    pub fn read(from: &mut Reader<'a>, v: i16) -> Result<Self, Malformed> {
        if v >= 4 {
            let transactions = from.i8()? != 0;
            let keys = repeats::unique(from.list(Reader::string)?.unwrap_or_default());
            return Ok(Self { transactions, keys });
        }
        let keys = vec![from.string()?];
        Ok(Self {
            transactions: v >= 1 && from.i8()? != 0,
            keys,
        })
    }

    /// Writes the response, with the coordinator or an error for each key.
    pub fn answer<'n>(
        &self,
        to: &mut Writer,
        v: i16,
        find: impl Fn(&str) -> Result<&'n Node, (Code, String)>,
    ) {
        let place = |to: &mut Writer, node: Option<&Node>| match node {
            Some(node) => _ = to.i32(node.id).string(&node.host).i32(node.port.into()),
            None => _ = to.i32(-1).string("").i32(-1),
        };
        let outcome = |to: &mut Writer, error: Option<(Code, String)>| {
            to.i16(error.as_ref().map_or(Code::None, |(code, _)| *code) as i16);
            if v >= 1 {
                to.nullable_string(error.as_ref().map(|(_, why)| why.as_str()));
            }
        };
        if v >= 1 {
            to.i32(0);
        }
        if v >= 4 {
            to.list(&self.keys, |to, key| {
                let found = find(key);
                place(to.string(key), found.as_ref().ok().copied());
                outcome(to, found.err());
                to.tags();
            });
        } else {
            let found = find(self.keys[0]);
            let node = found.as_ref().ok().copied();
            outcome(to, found.err());
            place(to, node);
        }
        to.tags();
    }
}

/// Parses the subscription metadata that a consumer sends with each assignor in a JoinGroup
/// request. Client libraries in all languages use this standard format.
///
/// # Errors
/// Returns [`Malformed`] if the metadata has another format.
fn subscriptions(bytes: &[u8]) -> Result<Subscriptions, Malformed> {
    let mut from = Reader::new(bytes, false);
    let version = from.i16()?;
    let topics = repeats::unique(from.list(Reader::string)?.unwrap_or_default());
    let _own_data = from.bytes()?;
    // segmentio/kafka-go announces version 1, but omits the list of owned partitions.
    let owned = if version >= 1 {
        partitions(&mut from).unwrap_or_default()
    } else {
        Vec::new()
    };
    let mut owned: BTreeMap<_, _> = owned.into_iter().collect();
    let with_owned = |name: &str| {
        let indices = owned
            .remove(name)
            .into_iter()
            .flatten()
            .map(i32::cast_unsigned);
        (
            name.to_owned(),
            indices.filter(|index| *index < PARTITIONS_MAX).collect(),
        )
    };
    Ok(topics.into_iter().map(with_owned).collect())
}

fn partitions<'a>(from: &mut Reader<'a>) -> Result<Vec<(&'a str, Vec<i32>)>, Malformed> {
    let topics =
        from.list(|from| Ok((from.string()?, from.list(Reader::i32)?.unwrap_or_default())));
    Ok(repeats::indices(topics?.unwrap_or_default()))
}

/// Encodes a subscription in the standard consumer format.
fn subscription(topics: &[&str]) -> Bytes {
    let mut to = Writer::bare();
    to.i16(0)
        .list(topics, |to, topic| _ = to.string(topic))
        .bytes(NO_USER_DATA);
    to.into_bytes()
}

/// Returns the partitions in a member's encoded assignment, or `None` if it is not in the standard
/// consumer format.
pub fn assigned_topics(bytes: &[u8]) -> Option<Assigned> {
    let mut from = Reader::new(bytes, false);
    let _version = from.i16().ok()?;
    Some(
        partitions(&mut from)
            .ok()?
            .into_iter()
            .map(|(name, indices)| (name.to_owned(), indices))
            .collect(),
    )
}

/// A JoinGroup request, with which a client joins or rejoins a group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct JoinGroup<'a> {
    /// The group id.
    pub group: &'a str,
    /// The member id. Empty if the client has none yet.
    pub member: &'a str,
    /// The instance id of a static member, which is stable across restarts.
    pub instance: Option<&'a str>,
    /// The session timeout, in milliseconds.
    pub session_ms: u64,
    /// How long a rebalance waits for the member, in milliseconds.
    pub rebalance_ms: u64,
    /// The group's protocol type, such as `consumer`.
    pub kind: &'a str,
    /// The assignors that the member supports, without duplicates. Each name is paired with the
    /// metadata that the member provides to that assignor.
    pub protocols: Vec<(&'a str, &'a [u8])>,
}

impl<'a> JoinGroup<'a> {
    /// Reads the request.
    ///
    /// # Errors
    /// Returns [`Malformed`] if the request is truncated or invalid.
    pub fn read(from: &mut Reader<'a>, v: i16) -> Result<Self, Malformed> {
        let group = from.string()?;
        let session_ms = u64::try_from(from.i32()?).unwrap_or_default();
        let rebalance_ms = if v >= 1 {
            u64::try_from(from.i32()?).unwrap_or(session_ms)
        } else {
            session_ms
        };
        let member = from.string()?;
        let instance = if v >= 5 {
            from.nullable_string()?
        } else {
            None
        };
        let kind = from.string()?;
        let protocols = from.list(|from| {
            let protocol = (from.string()?, from.bytes()?.unwrap_or_default());
            from.tags()?;
            Ok(protocol)
        });
        let mut protocols = repeats::merged(protocols?.unwrap_or_default(), |_, _| {});
        // The assignor names and the protocol type are stored for as long as the member exists, so
        // limit their length. An overlong name drops that assignor, and an overlong protocol type
        // drops all assignors.
        protocols.retain(|(name, _)| {
            name.len() <= GROUP_NAME_BYTES_MAX && kind.len() <= GROUP_NAME_BYTES_MAX
        });
        protocols.truncate(ASSIGNORS_MAX);
        Ok(Self {
            group,
            member,
            instance,
            session_ms,
            rebalance_ms,
            kind,
            protocols,
        })
    }

    fn is_standard(&self) -> bool {
        self.protocols
            .first()
            .is_some_and(|(name, _)| is_standard_assignor(name))
    }

    /// Returns the member's subscription. Returns `None` if the member cannot use an assignment
    /// that the coordinator computes, as is the case for Kafka Streams members.
    ///
    /// # Errors
    /// [`Malformed`] if the member's metadata for a standard assignor cannot be parsed. Other
    /// assignors may use their own format, so their unparsable metadata yields `None` instead.
    pub fn subscription(&self) -> Result<Option<Subscriptions>, Malformed> {
        let first = self
            .protocols
            .first()
            .filter(|(name, _)| self.kind == CONSUMER && *name != "stream");
        match first.map(|(_, input)| subscriptions(input)).transpose() {
            Err(Malformed) if !self.is_standard() => Ok(None),
            read => read,
        }
    }
}

/// Writes a JoinGroup response. On success, `joined` holds the group's protocol type and the result
/// of the join.
pub fn join_group(to: &mut Writer, v: i16, joined: Result<(&str, &Joined), Code>, member: &str) {
    let (number, protocol, led) = match joined {
        Ok((_, Joined::ByCoordinator(number, protocol))) => (*number, Some(protocol), None),
        Ok((_, Joined::ByMember(generation))) => (
            generation.number,
            Some(&generation.protocol),
            Some(generation),
        ),
        Err(_) => (-1, None, None),
    };
    let skips = led.is_some_and(|led| led.is_assigned && led.leader.as_str() == member);
    // If the assignment already exists, the group leader must not compute a new one. Responses
    // before version 9 have no field for that, so they treat the leader as an ordinary member.
    let led = led.filter(|_| v >= 9 || !skips);
    if v >= 2 {
        to.i32(0);
    }
    to.i16(joined.err().unwrap_or_default() as i16).i32(number);
    if v >= 7 {
        to.nullable_string(joined.ok().map(|(kind, _)| kind));
    }
    to.nullable_string(protocol.map(String::as_str).or((v < 7).then_some("")));
    to.string(led.map_or("", |led| led.leader.as_str()));
    if v >= 9 {
        to.i8(skips.into());
    }
    to.string(member).list(
        led.map_or(&[][..], |led| &led.members),
        |to, (id, input)| {
            to.string(id.as_str());
            if v >= 5 {
                let (name, process) = split(id);
                to.nullable_string(process.map(|_| name.as_str()));
            }
            to.bytes(std::slice::from_ref(&input.0)).tags();
        },
    );
    to.tags();
}

/// The identity that a member claims in a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Member<'a> {
    /// The group id.
    pub group: &'a str,
    /// The generation id, or −1 for none.
    pub generation: i32,
    /// The member id. Empty if the client is not a member.
    pub member: &'a str,
}

impl<'a> Member<'a> {
    /// Reads the first fields of a Heartbeat, SyncGroup or OffsetCommit request.
    ///
    /// # Errors
    /// Returns [`Malformed`] if the request is truncated or invalid.
    pub fn read(from: &mut Reader<'a>) -> Result<Self, Malformed> {
        Ok(Self {
            group: from.string()?,
            generation: from.i32()?,
            member: from.string()?,
        })
    }
}

/// A SyncGroup request, with which a member fetches its assignment. The group leader's request also
/// supplies the assignments of all members.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SyncGroup<'a> {
    /// The requesting member.
    pub member: Member<'a>,
    /// The group's protocol type, such as `consumer`. Requests have this field from version 5 on.
    pub kind: Option<&'a str>,
    /// The assignments that the group leader supplies, as pairs of a member id and that member's
    /// encoded assignment. Each member id appears once.
    pub shares: Vec<(&'a str, &'a [u8])>,
}

impl<'a> SyncGroup<'a> {
    /// Reads the request.
    ///
    /// # Errors
    /// Returns [`Malformed`] if the request is truncated or invalid.
    pub fn read(from: &mut Reader<'a>, v: i16) -> Result<Self, Malformed> {
        let member = Member::read(from)?;
        let mut since = |first| {
            if v >= first {
                from.nullable_string()
            } else {
                Ok(None)
            }
        };
        let _instance = since(3)?;
        let kind = since(5)?;
        let _protocol = since(5)?;
        let shares = from.list(|from| {
            let share = (from.string()?, from.bytes()?.unwrap_or_default());
            from.tags()?;
            Ok(share)
        });
        Ok(Self {
            member,
            kind,
            shares: repeats::merged(shares?.unwrap_or_default(), repeats::keep_last),
        })
    }
}

/// Writes a SyncGroup response, with the protocol type, the assignor and the member's assignment.
pub fn sync_group(to: &mut Writer, v: i16, synced: Result<(String, String, Opaque), Code>) {
    if v >= 1 {
        to.i32(0);
    }
    to.i16(synced.as_ref().err().copied().unwrap_or_default() as i16);
    let synced = synced.ok();
    if v >= 5 {
        let (kind, protocol) = synced
            .as_ref()
            .map(|(kind, protocol, _)| (kind.as_str(), protocol.as_str()))
            .unzip();
        to.nullable_string(kind).nullable_string(protocol);
    }
    to.bytes(&[synced.unwrap_or_default().2.0]).tags();
}

/// Encodes an assignment in the standard format that consumers in all languages read.
pub fn assignment(assigned: &[(String, Vec<i32>)]) -> Bytes {
    let mut to = Writer::bare();
    to.i16(0).list(assigned, |to, (topic, partitions)| {
        to.string(topic).list(partitions, |to, partition| {
            to.i32(*partition);
        });
    });
    to.bytes(NO_USER_DATA);
    to.into_bytes()
}

/// Writes a Heartbeat response.
pub fn heartbeat(to: &mut Writer, v: i16, code: Code) {
    if v >= 1 {
        to.i32(0);
    }
    to.i16(code as i16).tags();
}

/// The member id and instance id of a leaving member. An admin tool may leave the member id empty.
pub type Leaving = (String, Option<String>);

/// Reads a LeaveGroup request. Returns the group and the leaving members.
///
/// # Errors
/// Returns [`Malformed`] if the request is truncated or invalid.
pub fn leave_group<'a>(
    from: &mut Reader<'a>,
    v: i16,
) -> Result<(&'a str, Vec<Leaving>), Malformed> {
    let group = from.string()?;
    if v < 3 {
        return Ok((group, vec![(from.string()?.to_owned(), None)]));
    }
    let members = from.list(|from| {
        let member = (
            from.string()?.to_owned(),
            from.nullable_string()?.map(str::to_owned),
        );
        if v >= 5 {
            let _reason = from.nullable_string()?;
        }
        from.tags()?;
        Ok(member)
    });
    Ok((group, repeats::unique(members?.unwrap_or_default())))
}

/// Writes a LeaveGroup response, with the result for the group and for each member.
pub fn left(to: &mut Writer, v: i16, code: Code, members: &[(String, Option<String>, Code)]) {
    if v >= 1 {
        to.i32(0);
    }
    if v < 3 {
        to.i16(members.first().map_or(code, |(.., code)| *code) as i16);
        return;
    }
    to.i16(code as i16)
        .list(members, |to, (member, instance, code)| {
            to.string(member)
                .nullable_string(instance.as_deref())
                .i16(*code as i16)
                .tags();
        });
    to.tags();
}
