//! The consumer protocol (KIP-848).

use super::super::{Begun, Conversation, deferred, now};
use super::member_code;
use crate::service::groups::members::{Refused, subscribers};
use pubsub_core::group::GroupError;
use pubsub_core::group::classic::MemberError;
use pubsub_core::group::kafka::{self, Heartbeat, RANGE, Subscription, UNIFORM};
use pubsub_core::ids::ConsumerId;
use pubsub_core::kafka::Code;
use pubsub_core::kafka::codec::{Reader, Writer};
use pubsub_core::kafka::groups::consumer::{self, Assigned};

/// The heartbeat interval that the broker returns to group members, in milliseconds. A member that
/// is waiting for a partition gets the shorter `WAITING_INTERVAL_MS` instead.
const INTERVAL_MS: i32 = 3_000;
const WAITING_INTERVAL_MS: i32 = 500;

impl Conversation {
    pub(super) fn consumer_heartbeat(
        &self,
        request: &mut Reader<'_>,
        mut to: Writer,
        v: i16,
    ) -> Begun {
        let asked = consumer::Heartbeat::read(request, v)?;
        let group = asked.group.clone();
        let changed = (asked.names.is_some(), asked.pattern.is_some());
        let heartbeat = match self.checked_heartbeat(asked, v) {
            Ok(heartbeat) => heartbeat,
            Err((code, reason)) => {
                return Ok(now(to, |to| {
                    consumer::assigned(to, Err((code, reason.to_owned())))
                }));
            }
        };
        let (service, cx) = self.caller();
        Ok(deferred(async move {
            let member = Some(heartbeat.profile.id.to_string());
            let result =
                match subscribers::consumer_heartbeat(&service, &cx, &group, heartbeat, changed)
                    .await
                {
                    Ok(kafka::Assigned {
                        epoch,
                        partitions,
                        is_waiting,
                    }) => {
                        let interval_ms = if is_waiting {
                            WAITING_INTERVAL_MS
                        } else {
                            INTERVAL_MS
                        };
                        Ok(Assigned {
                            member,
                            epoch,
                            interval_ms,
                            partitions,
                        })
                    }
                    Err(refused) => Err(refusal(&refused)),
                };
            consumer::assigned(&mut to, result);
            to
        }))
    }

    fn checked_heartbeat(
        &self,
        asked: consumer::Heartbeat,
        v: i16,
    ) -> Result<Heartbeat, (Code, &'static str)> {
        asked
            .check(v)
            .map_err(|reason| (Code::InvalidRequest, reason))?;
        if asked
            .assignor
            .as_deref()
            .is_some_and(|assignor| ![UNIFORM, RANGE].contains(&assignor))
        {
            return Err((
                Code::UnsupportedAssignor,
                "the supported assignors are uniform and range",
            ));
        }
        let valid = |text: String| {
            let reason =
                "member ids and instance ids have 1 to 255 bytes, without control characters";
            ConsumerId::try_from(text).map_err(|_| (Code::InvalidRequest, reason))
        };
        let id = if asked.member.is_empty() {
            uuid::Uuid::new_v4().to_string()
        } else {
            asked.member
        };
        Ok(Heartbeat {
            profile: self.profile(valid(id)?, &asked.assignor.unwrap_or_default()),
            instance: asked.instance.map(valid).transpose()?,
            epoch: asked.epoch,
            rebalance_ms: asked.rebalance_ms,
            subscription: Subscription {
                names: asked.names.unwrap_or_default(),
                pattern: asked.pattern.unwrap_or_default(),
            },
            topics: Vec::new(),
            owned: asked.owned,
        })
    }
}

fn refusal(refused: &Refused) -> (Code, String) {
    let code = match refused {
        Refused::Member(MemberError::Coordinator(GroupError::Fenced)) => Code::FencedMemberEpoch,
        // Apache Kafka also returns `GroupIdNotFound` if the group exists but is of a different
        // type.
        Refused::Member(MemberError::Coordinator(
            GroupError::ClientAssigned
            | GroupError::Works
            | GroupError::ShareGroup
            | GroupError::Paused,
        )) => Code::GroupIdNotFound,
        other => member_code(other),
    };
    (code, refused.to_string())
}
