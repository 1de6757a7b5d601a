//! Committing, fetching and deleting offsets.

use super::super::codec::{Malformed, Reader, Writer};
use super::super::{Code, repeats};
use super::{Member, Places};
use crate::group::GroupDescription;
use crate::group::kafka::Annotation;

/// A committed offset.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Committed {
    /// The offset of the next record to read. If it is negative, the client's reset policy decides.
    pub next: i64,
    /// The extra data that the client stores with the offset.
    pub annotation: Annotation,
}

/// Reads an `OffsetCommit` request: the member, and the next offset to read in each partition.
///
/// # Errors
/// Returns [`Malformed`] if the request is truncated or contains an invalid value.
pub fn commit<'a>(
    from: &mut Reader<'a>,
    v: i16,
) -> Result<(Member<'a>, Places<Committed>), Malformed> {
    let member = Member::read(from)?;
    if v >= 7 {
        let _instance = from.nullable_string()?;
    }
    if v <= 4 {
        let _retention_ms = from.i64()?;
    }
    Ok((member, read_offsets(from, v >= 6)?))
}

pub(in crate::kafka) fn read_offsets(
    from: &mut Reader<'_>,
    has_epochs: bool,
) -> Result<Places<Committed>, Malformed> {
    let partition = |from: &mut Reader<'_>| {
        let index = from.i32()?;
        let next = from.i64()?;
        let leader_epoch =
            Some(if has_epochs { from.i32()? } else { -1 }).filter(|epoch| *epoch >= 0);
        let metadata = from.nullable_string()?.unwrap_or_default().to_owned();
        from.tags()?;
        Ok((
            index,
            Committed {
                next,
                annotation: Annotation {
                    metadata,
                    leader_epoch,
                    negative_offset: None,
                },
            },
        ))
    };
    let topics = from.list(|from| {
        let topic = (
            from.string()?.to_owned(),
            from.list(partition)?.unwrap_or_default(),
        );
        from.tags()?;
        Ok(topic)
    });
    Ok(repeats::partitions(
        topics?.unwrap_or_default(),
        repeats::keep_last,
    ))
}

/// Writes an `OffsetCommit` response.
pub fn committed(to: &mut Writer, v: i16, all: &Places<Code>) {
    if v >= 3 {
        to.i32(0);
    }
    results(to, all);
}

/// Reads the group and the partitions of an `OffsetDelete` request.
///
/// # Errors
/// Returns [`Malformed`] if the request is truncated or contains an invalid value.
pub fn delete(from: &mut Reader<'_>) -> Result<(String, Places<()>), Malformed> {
    let group = from.string()?.to_owned();
    let partition = |from: &mut Reader<'_>| Ok((from.i32()?, ()));
    let topics = from.list(|from| {
        Ok((
            from.string()?.to_owned(),
            from.list(partition)?.unwrap_or_default(),
        ))
    });
    Ok((
        group,
        repeats::partitions(topics?.unwrap_or_default(), repeats::keep_last),
    ))
}

/// Writes an `OffsetDelete` response.
pub fn deleted(to: &mut Writer, code: Code, all: &Places<Code>) {
    results(to.i16(code as i16).i32(0), all);
}

fn results(to: &mut Writer, all: &Places<Code>) {
    to.list(all, |to, (topic, partitions)| {
        to.string(topic).list(partitions, |to, (index, code)| {
            to.i32(*index).i16(*code as i16).tags();
        });
        to.tags();
    });
    to.tags();
}

/// One group in an `OffsetFetch` request.
#[derive(Debug)]
pub struct Wanted {
    /// The group id.
    pub group: String,
    /// The id and epoch of the requesting member, if it uses the consumer protocol.
    pub member: Option<(String, i32)>,
    /// The partitions whose offsets are requested, or `None` for all partitions in which the group
    /// has committed an offset.
    pub topics: Option<Vec<(String, Vec<i32>)>>,
}

impl Wanted {
    fn new(
        group: &str,
        member: Option<(&str, i32)>,
        topics: Option<Vec<(&str, Vec<i32>)>>,
    ) -> Self {
        let owned = |all| {
            repeats::indices(all)
                .into_iter()
                .map(|(name, of)| (name.to_owned(), of))
                .collect()
        };
        Self {
            group: group.to_owned(),
            member: member.map(|(id, epoch)| (id.to_owned(), epoch)),
            topics: topics.map(owned),
        }
    }

    /// Checks that the requesting member belongs to the group, and that its member epoch is
    /// current. `group` must include member details. Only groups that use Kafka's consumer protocol
    /// (KIP-848) are checked.
    ///
    /// # Errors
    /// Returns `UnknownMemberId` or `StaleMemberEpoch`, which the response must report for the
    /// whole group.
    pub fn check_member(&self, group: &GroupDescription) -> Result<(), Code> {
        let has_subscribers = group
            .summary
            .as_ref()
            .is_some_and(|summary| summary.has_subscribers);
        let Some((id, epoch)) = self.member.as_ref().filter(|_| has_subscribers) else {
            return Ok(());
        };
        let mut all = group
            .members
            .iter()
            .filter_map(|member| member.details.as_ref());
        let found = all.find(|details| {
            details
                .profile
                .as_ref()
                .is_some_and(|profile| profile.id.as_str() == id)
        });
        match found.and_then(|details| details.subscriber.as_ref()) {
            Some((current, _)) if current == epoch => Ok(()),
            Some(_) => Err(Code::StaleMemberEpoch),
            None => Err(Code::UnknownMemberId),
        }
    }
}

/// Reads an `OffsetFetch` request. Returns the requested groups and the `require_stable` flag. If
/// the flag is set, an offset must not be returned while an open transaction is about to change it.
///
/// # Errors
/// Returns [`Malformed`] if the request is truncated or contains an invalid value.
pub fn fetch<'a>(from: &mut Reader<'a>, v: i16) -> Result<(Vec<Wanted>, bool), Malformed> {
    let topics = |from: &mut Reader<'a>| {
        from.list(|from| {
            let topic = (from.string()?, from.list(Reader::i32)?.unwrap_or_default());
            from.tags()?;
            Ok(topic)
        })
    };
    if v < 8 {
        let wanted = Wanted::new(from.string()?, None, topics(from)?);
        return Ok((vec![wanted], v >= 7 && from.bool()?));
    }
    let groups = from.list(|from| {
        let name = from.string()?;
        let (member, epoch) = if v >= 9 {
            (from.nullable_string()?, from.i32()?)
        } else {
            (None, -1)
        };
        let group = (
            name,
            (
                member.zip(Some(epoch)).filter(|_| epoch >= 0),
                topics(from)?,
            ),
        );
        from.tags()?;
        Ok(group)
    });
    let groups = repeats::merged(
        groups?.unwrap_or_default(),
        |(_, earlier), (_, later)| match (earlier, later) {
            (Some(earlier), Some(later)) => earlier.extend(later),
            (earlier, _) => *earlier = None,
        },
    );
    let wanted = groups
        .into_iter()
        .map(|(group, (member, topics))| Wanted::new(group, member, topics));
    Ok((wanted.collect(), from.bool()?))
}

/// The committed offsets of one group, or an error.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Positions {
    /// The group id.
    pub group: String,
    /// The error code for the whole group.
    pub code: Code,
    /// For each partition, the committed offset if there is one, or an error code if the offset
    /// cannot be returned.
    pub topics: Places<Result<Option<Committed>, Code>>,
}

/// Writes an `OffsetFetch` response.
pub fn positions(to: &mut Writer, v: i16, groups: &[Positions]) {
    let topics = |to: &mut Writer, all: &Positions| {
        to.list(&all.topics, |to, (topic, partitions)| {
            to.string(topic).list(partitions, |to, (index, offset)| {
                let committed = offset.as_ref().ok().and_then(Option::as_ref);
                to.i32(*index).i64(committed.map_or(-1, |it| it.next));
                if v >= 5 {
                    to.i32(
                        committed
                            .and_then(|it| it.annotation.leader_epoch)
                            .unwrap_or(-1),
                    );
                }
                to.string(committed.map_or("", |it| &it.annotation.metadata));
                to.i16(offset.as_ref().err().copied().unwrap_or(all.code) as i16)
                    .tags();
            });
            to.tags();
        });
    };
    if v >= 3 {
        to.i32(0);
    }
    if v >= 8 {
        to.list(groups, |to, group| {
            to.string(&group.group);
            topics(to, group);
            to.i16(group.code as i16).tags();
        });
    } else if let Some(group) = groups.first() {
        topics(to, group);
        if v >= 2 {
            to.i16(group.code as i16);
        }
    }
    to.tags();
}
