//! A Kafka cluster's groups: their committed offsets, and whether they have members.

use super::client::Client;
use super::error::{Error, check};
use super::layout::{Layout, read_address};
use super::options::Address;
use futures::future::{ready, try_join_all};
use futures::{StreamExt, TryStreamExt, stream};
use pubsub_core::backup::Progress;
use pubsub_core::ids::GroupId;
use pubsub_core::kafka::codec::{Malformed, Reader, Writer};
use pubsub_core::kafka::groups::assigned_topics;
use pubsub_core::kafka::{Api, Code};
use pubsub_core::limits::OFFSET_METADATA_BYTES_MAX;
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};

/// The number of groups that are read at once.
const CONCURRENCY: usize = 16;
const OFFSETS_TOPIC: &str = "__consumer_offsets";

#[derive(Default)]
pub(super) struct Groups {
    /// The groups that had offsets at the last read. A listing misses a group whose coordinator
    /// moves meanwhile, and the mirror would then lose the group's offsets.
    known: RefCell<BTreeSet<GroupId>>,
}

pub(super) struct Group {
    pub(super) id: GroupId,
    pub(super) offsets: Vec<Committed>,
    /// Reliable only in a detailed read.
    pub(super) has_members: bool,
    /// The topics that are assigned to members of a classic group. Only in a detailed read.
    pub(super) assigned: BTreeSet<String>,
}

pub(super) struct Committed {
    pub(super) topic: String,
    pub(super) partition: u32,
    /// The next offset to read, or −1.
    pub(super) next: i64,
    pub(super) metadata: String,
    /// Whether an open transaction may change the offset. Only in a detailed read.
    pub(super) is_pending: bool,
}

impl Groups {
    /// Returns all groups. A detailed read also finds out whether they are active.
    pub(super) async fn read(
        &self,
        client: &Client,
        is_detailed: bool,
    ) -> Result<Vec<Group>, Error> {
        let layout = client.fresh_layout().await?;
        check_coordinators(&layout)?;
        let listings = layout.brokers.values().map(|broker| list(client, broker));
        let listings = try_join_all(listings).await?;

        let known = self.known.borrow().clone();
        let mut all: BTreeMap<GroupId, bool> = known.into_iter().map(|id| (id, false)).collect();
        for (name, has_members) in listings.into_iter().flatten() {
            match GroupId::try_from(name) {
                Ok(id) => *all.entry(id).or_default() |= has_members,
                Err(error) => client.warn(&format!("a Kafka group is not mirrored: {error}")),
            }
        }

        let groups: Vec<Group> = stream::iter(all)
            .map(|(id, has_members)| read_group(client, id, has_members, is_detailed))
            .buffered(CONCURRENCY)
            .filter(|read| ready(is_permitted(client, read)))
            .try_collect()
            .await?;
        let with_offsets = groups.iter().filter(|group| !group.offsets.is_empty());
        *self.known.borrow_mut() = with_offsets.map(|group| group.id.clone()).collect();
        Ok(groups)
    }
}

impl Group {
    pub(super) fn progress(&self) -> Vec<Progress> {
        let progress = |offset: &Committed| {
            let kept = offset
                .metadata
                .floor_char_boundary(OFFSET_METADATA_BYTES_MAX);
            let mut progress = Progress::default();
            progress.topic.clone_from(&offset.topic);
            progress.partition = offset.partition;
            progress.group_id = Some(self.id.clone());
            progress.committed = offset.next - 1;
            progress.metadata = offset.metadata[..kept].to_owned();
            progress
        };
        let committed = self.offsets.iter().filter(|offset| offset.next >= 0);
        committed.map(progress).collect()
    }

    async fn read_offsets(
        &mut self,
        client: &Client,
        coordinator: &Address,
        is_detailed: bool,
    ) -> Result<(), Error> {
        let body = |to: &mut Writer, version: i16| {
            // A null list means all topics. Version 7 can report pending offsets.
            to.string(self.id.as_str()).no_list();
            if version >= 7 {
                to.i8(1);
            }
        };
        let versions: &[i16] = if is_detailed { &[7, 5] } else { &[5] };
        let response = client
            .call(coordinator, Api::OffsetFetch, versions, &body)
            .await?;

        let mut from = response.reader();
        let _throttle_ms = from.i32()?;
        let topics = from.list(read_committed)?.unwrap_or_default();
        let code = from.i16()?;
        // The group was deleted, or is of a type that commits no offsets.
        if code == Code::GroupIdNotFound as i16 {
            return Ok(());
        }
        check(code)?;

        for (code, offset) in topics.into_iter().flatten() {
            if !offset.is_pending {
                check(code)?;
            }
            self.offsets.push(offset);
        }
        Ok(())
    }

    /// Finds the members of a classic group. For other types, only the listing shows them.
    async fn read_members(&mut self, client: &Client, coordinator: &Address) -> Result<(), Error> {
        let body = |to: &mut Writer, _: i16| _ = to.i32(1).string(self.id.as_str());
        let response = client
            .call(coordinator, Api::DescribeGroups, &[2], &body)
            .await?;

        let mut from = response.reader();
        let _throttle_ms = from.i32()?;
        let _groups = from.i32()?;
        check(from.i16()?)?;
        let _id_and_state = (from.string()?, from.string()?);
        let is_consumer = from.string()? == "consumer";
        let _assignor = from.string()?;
        let assignments = from.list(|from| {
            let _ids_and_host = (from.string()?, from.string()?, from.string()?);
            let _subscription = from.bytes()?;
            Ok(from.bytes()?.unwrap_or_default())
        })?;

        for assignment in assignments.unwrap_or_default() {
            self.has_members = true;
            if is_consumer && let Some(topics) = assigned_topics(assignment) {
                self.assigned
                    .extend(topics.into_iter().map(|(topic, _)| topic));
            }
        }
        Ok(())
    }
}

/// A user that may describe the cluster gets all groups listed, including those of other teams.
/// The worker notices if it has copied a forbidden group before.
fn is_permitted(client: &Client, read: &Result<Group, Error>) -> bool {
    let Err(Error::Denied(why)) = read else {
        return true;
    };
    client.warn(&format!(
        "{why}; its offsets are not copied. If it reads a mirrored topic, give the user the \
         permission Describe on it"
    ));
    false
}

/// Fails if some groups have no coordinator, because no broker would list them.
fn check_coordinators(layout: &Layout) -> Result<(), Error> {
    let Some(topic) = layout.topics.get(OFFSETS_TOPIC) else {
        return Ok(());
    };
    if topic
        .leaders
        .values()
        .all(|id| layout.brokers.contains_key(id))
    {
        return Ok(());
    }
    Err(Error::Failed(format!(
        "a partition of {OFFSETS_TOPIC} has no leader in Kafka"
    )))
}

/// Returns the groups that a broker coordinates, each with whether it is known to have members.
async fn list(client: &Client, broker: &Address) -> Result<Vec<(String, bool)>, Error> {
    let body = |to: &mut Writer, version: i16| {
        if version >= 4 {
            // An empty filter matches every state.
            to.list(&[], |_, (): &()| {});
        }
    };
    let response = client.call(broker, Api::ListGroups, &[4, 2], &body).await?;

    let mut from = response.reader();
    let _throttle_ms = from.i32()?;
    check(from.i16()?).map_err(|error| error.about("listing the groups"))?;
    let groups = from.list(|from| {
        let name = from.string()?.to_owned();
        let _protocol_type = from.string()?;
        let has_members = response.version >= 4 && !matches!(from.string()?, "Empty" | "Dead");
        from.tags()?;
        Ok((name, has_members))
    })?;
    Ok(groups.unwrap_or_default())
}

pub(super) async fn is_hidden(client: &Client, id: &GroupId) -> Result<bool, Error> {
    match read_group(client, id.clone(), false, false).await {
        Ok(_) => Ok(false),
        Err(Error::Denied(_)) => Ok(true),
        Err(error @ Error::Failed(_)) => Err(error),
    }
}

async fn read_group(
    client: &Client,
    id: GroupId,
    has_members: bool,
    is_detailed: bool,
) -> Result<Group, Error> {
    let subject = format!("group {id}");
    let about = |error: Error| error.about(&subject);
    let coordinator = find_coordinator(client, &id).await.map_err(about)?;

    let mut group = Group {
        id,
        offsets: Vec::new(),
        has_members,
        assigned: BTreeSet::new(),
    };
    // A member commits before it leaves, so the offsets are read after the members.
    if is_detailed {
        group
            .read_members(client, &coordinator)
            .await
            .map_err(about)?;
    }
    group
        .read_offsets(client, &coordinator, is_detailed)
        .await
        .map_err(about)?;
    Ok(group)
}

async fn find_coordinator(client: &Client, group: &GroupId) -> Result<Address, Error> {
    const OF_GROUP: i8 = 0;

    let body = |to: &mut Writer, _: i16| _ = to.string(group.as_str()).i8(OF_GROUP);
    let broker = client.contact();
    let response = client
        .call(&broker, Api::FindCoordinator, &[2], &body)
        .await?;

    let mut from = response.reader();
    let _throttle_ms = from.i32()?;
    check(from.i16()?)?;
    let _message = from.nullable_string()?;
    let _broker_id = from.i32()?;
    Ok(read_address(&mut from)?)
}

/// Reads the offsets of one topic, each with its error code.
fn read_committed(from: &mut Reader<'_>) -> Result<Vec<(i16, Committed)>, Malformed> {
    let topic = from.string()?;
    let offsets = from.list(|from| {
        let partition = from.i32()?.cast_unsigned();
        let next = from.i64()?;
        let _leader_epoch = from.i32()?;
        let metadata = from.nullable_string()?.unwrap_or_default().to_owned();
        let code = from.i16()?;
        from.tags()?;

        let offset = Committed {
            topic: topic.to_owned(),
            partition,
            next,
            metadata,
            is_pending: code == Code::UnstableOffsetCommit as i16,
        };
        Ok((code, offset))
    })?;
    from.tags()?;
    Ok(offsets.unwrap_or_default())
}
