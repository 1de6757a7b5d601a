#![allow(clippy::unwrap_used)]

mod rebalance;
mod subscribers;

use super::*;
use crate::Mono;
use crate::control::Ticket;
use crate::group::coordinator::{Action, Groups, Input};
use crate::group::records::Record;
use crate::group::{CommitOffset, GroupDescription, GroupError, GroupReply, GroupRequest, Reader};
use crate::ids::GroupId;
use crate::rules::Rules;

fn group() -> GroupId {
    "g".try_into().unwrap()
}

fn id(text: &str) -> ConsumerId {
    text.try_into().unwrap()
}

fn topic(number: u128) -> TopicId {
    TopicId(Uuid::from_u128(number))
}

fn profile(id: ConsumerId, assignor: &str) -> Profile {
    Profile {
        id,
        client_id: "test".to_owned(),
        host: "/127.0.0.1".to_owned(),
        assignor: assignor.to_owned(),
    }
}

/// A group coordinator and its log. The log is compacted often.
struct World {
    groups: Groups,
    log: Vec<Record>,
    now: Mono,
    /// If set, the coordinator crashes after writing this many records of its next append.
    crash_after: Option<usize>,
}

impl World {
    fn new() -> Self {
        Self {
            groups: Groups::with(2_000, Rules::default()),
            log: Vec::new(),
            now: 0,
            crash_after: None,
        }
    }

    fn fail_over(&mut self) {
        self.groups = Self::new().groups;
        self.log
            .iter()
            .for_each(|(key, value)| self.groups.replay(key, value.as_deref(), 0));
        self.groups.begin(self.now);
    }

    fn ask(&mut self, request: GroupRequest) -> Result<GroupReply, GroupError> {
        let mut actions = self.groups.step(
            self.now,
            Input::Request {
                ticket: Ticket(1),
                request,
            },
        );
        if let Some(Action::Append { records, snapshot }) = actions.pop() {
            if let Some(count) = self.crash_after.take() {
                self.log
                    .extend(records.into_iter().chain(snapshot).take(count));
                self.fail_over();
                return Err(GroupError::Unknown);
            }
            self.log.extend(records);
            if !snapshot.is_empty() {
                self.log = snapshot;
            }
        }
        match self
            .groups
            .step(
                self.now,
                Input::Settled {
                    sure: true,
                    snapshot_at: None,
                },
            )
            .remove(0)
        {
            Action::Reply { result, .. } => result,
            other => panic!("{other:?}"),
        }
    }

    fn send(&mut self, operation: Operation) -> Result<MemberReply, GroupError> {
        match self.ask(GroupRequest::Kafka {
            group: group(),
            operation,
        })? {
            GroupReply::Kafka { outcome } => Ok(outcome),
            other => panic!("{other:?}"),
        }
    }

    fn commit(
        &mut self,
        member: Option<&ConsumerId>,
        epoch: i32,
        at: (TopicId, u32),
    ) -> Result<(), GroupError> {
        let (consumer, instance) = member.map(split).unzip();
        let commit = GroupRequest::Commit(CommitOffset {
            reader: Reader::Group(group()),
            consumer,
            topic: at.0,
            partition: at.1,
            offset: 4,
            member_epoch: epoch.try_into().ok(),
            again: false,
            needs_join: false,
            instance: instance.flatten(),
            annotation: Some(Annotation {
                metadata: "note".to_owned(),
                leader_epoch: Some(3),
                negative_offset: None,
            }),
            transaction: None,
            at_ms: None,
        });
        self.ask(commit).map(drop)
    }

    fn describe(&mut self) -> GroupDescription {
        match self.ask(GroupRequest::Describe {
            group: group(),
            details: true,
        }) {
            Ok(GroupReply::Described(described)) => described,
            _ => GroupDescription::default(),
        }
    }
}

#[test]
fn only_a_static_members_id_splits_into_name_and_process() {
    let random = Uuid::from_u128(0xab);
    let dynamic = new_member_id(&format!("a\n{}", "ä".repeat(200)), None, random).unwrap();
    assert_eq!(split(&dynamic), (dynamic.clone(), None));
    let fixed = new_member_id("client", Some("pod-0"), random).unwrap();
    assert_eq!(
        split(&fixed),
        (id("pod-0"), Some(random.simple().to_string()))
    );
    let long = "x".repeat(249);
    assert_eq!(
        new_member_id("client", Some(&long), random),
        Some(id(&long))
    );
}

#[test]
fn an_annotation_survives_a_failover_and_is_deleted_with_its_offset() {
    let mut world = World::new();
    assert_eq!(
        world.send(Operation::DeleteOffsets([(topic(1), 0)].into())),
        Err(GroupError::NotFound)
    );
    (0..2).for_each(|partition| world.commit(None, -1, (topic(1), partition)).unwrap());
    assert_eq!(
        world.send(Operation::DeleteOffsets([(topic(1), 0)].into())),
        Ok(MemberReply::InUse([].into()))
    );
    world.fail_over();
    let GroupDescription {
        committed,
        annotations,
        ..
    } = world.describe();
    assert_eq!(committed, [(topic(1), 1, 4)]);
    assert_eq!(
        annotations,
        [(
            topic(1),
            1,
            Annotation {
                metadata: "note".to_owned(),
                leader_epoch: Some(3),
                negative_offset: None,
            }
        )]
    );
}
