//! The requests of share consumers (KIP-932).

pub(in crate::kafka) mod admin;

use super::super::{Begun, Conversation, Ended, Reply, deferred, now, topic_code};
use super::member_code;
use crate::service::groups::members;
use crate::service::groups::members::Refused;
use crate::service::groups::members::share::leave_share_group;
use crate::service::queue::share::session::{Failure, OfPartition, Served};
use futures::FutureExt;
use futures::future::Either;
use pubsub_core::group::GroupError;
use pubsub_core::group::classic::MemberError;
use pubsub_core::group::kafka::share::session::Refusal;
use pubsub_core::group::kafka::share::session::kafka_offset;
use pubsub_core::group::kafka::share::{ASSIGNOR, HEARTBEAT_MS};
use pubsub_core::ids::ConsumerId;
use pubsub_core::kafka::codec::{Reader, Writer};
use pubsub_core::kafka::groups::consumer::{self, Assigned};
use pubsub_core::kafka::groups::share::{self, Heartbeat, Partition, Response};
use pubsub_core::kafka::{Api, Code};
use pubsub_core::quota::Rate;
use pubsub_core::wire::error::ProblemCode;

/// The heartbeat interval of a member that waits for a topic's queue, in milliseconds.
const WAITING_INTERVAL_MS: i32 = 500;

impl Conversation {
    pub(super) fn share_heartbeat(&self, request: &mut Reader<'_>, mut to: Writer) -> Begun {
        let heartbeat = Heartbeat::read(request)?;
        let member = heartbeat.check().and_then(|()| {
            ConsumerId::try_from(heartbeat.member.as_str())
                .map_err(|_| "a member id has 1 to 255 bytes, without control characters")
        });
        let profile = match member {
            Ok(member) => self.profile(member, ASSIGNOR),
            Err(reason) => {
                let refusal = Err((Code::InvalidRequest, reason.to_owned()));
                return Ok(now(to, |to| consumer::assigned(to, refusal)));
            }
        };

        let (service, cx) = self.caller();
        Ok(deferred(async move {
            let Heartbeat {
                group,
                member,
                epoch,
                names,
            } = heartbeat;
            let unassigned = Assigned {
                member: Some(member),
                epoch,
                interval_ms: 0,
                partitions: None,
            };

            let result = if epoch < 0 {
                let left = leave_share_group(&service, &cx, &group, profile.id).await;
                left.map(|()| unassigned)
            } else {
                let renewed =
                    members::share::share_heartbeat(&service, &cx, &group, profile, names).await;
                let renewed = renewed.and_then(|assigned| match epoch <= assigned.epoch {
                    true => Ok(assigned),
                    false => Err(GroupError::Fenced.into()),
                });
                renewed.map(|assigned| Assigned {
                    epoch: assigned.epoch,
                    interval_ms: if assigned.is_waiting {
                        WAITING_INTERVAL_MS
                    } else {
                        HEARTBEAT_MS
                    },
                    partitions: assigned.partitions,
                    ..unassigned
                })
            };
            consumer::assigned(&mut to, result.map_err(heartbeat_refusal));
            to
        }))
    }

    /// Begins a `ShareFetch` or `ShareAcknowledge` request.
    pub(in crate::kafka) fn share_session_request(
        &self,
        api: Api,
        request: &mut Reader<'_>,
        mut to: Writer,
        v: i16,
    ) -> Result<Reply, Ended> {
        let is_fetch = api == Api::ShareFetch;
        let request = if is_fetch {
            share::fetch(request, v)?
        } else {
            share::acknowledge(request, v)?
        };

        let (service, cx) = self.caller();
        let only_led = self.kafka.outside.is_none();
        let slot = self.share_session.clone();
        let throttle = self.throttle.clone();
        let reply = async move {
            let serving = slot.serve(service.clone(), cx.clone(), request, only_led);
            let (code, served) = match serving.await {
                Ok(served) => (Code::None, served),
                Err(failure) => (request_code(&failure), Served::default()),
            };

            let mut throttle_ms = 0;
            if !served.topics.is_empty() {
                let names = served.topics.iter().map(|topic| topic.name.as_str());
                throttle_ms = throttle.mute(service.quotas.throttle(&cx, names, Rate::Read));
            }
            let results = served.partitions.into_iter();
            let response = Response {
                throttle_ms,
                code,
                lock_ms: served.lock_ms,
                partitions: results.map(|(at, it)| (at, partition(it))).collect(),
            };

            if is_fetch {
                response.write_fetch(&mut to);
            } else {
                response.write_acknowledge(&mut to, v);
            }
            served.lease.send(to.finish().into())
        };
        Ok(Either::Right(reply.boxed()))
    }
}

fn heartbeat_refusal(refused: Refused) -> (Code, String) {
    let code = match &refused {
        Refused::Member(MemberError::Coordinator(GroupError::Fenced)) => Code::FencedMemberEpoch,
        Refused::Topic(error) if error.code() == ProblemCode::ValidationFailed => {
            Code::InvalidRequest
        }
        Refused::Topic(error) if error.0.status != 403 => Code::CoordinatorNotAvailable,
        other => member_code(other),
    };
    (code, refused.to_string())
}

/// Converts a partition's result. Errors have no message, which could reveal a topic's name.
fn partition(result: OfPartition) -> Partition {
    let acknowledge_code = match &result.unacknowledged {
        None => Code::None,
        // The coordinator may have applied the acknowledgements, and they can be repeated.
        Some(Failure::Service(error)) if error.0.status >= 500 => Code::RequestTimedOut,
        Some(failure) => partition_code(failure),
    };
    let jobs = result.acquired.jobs.into_iter();
    Partition {
        fetch_code: result.unfetched.as_ref().map_or(Code::None, partition_code),
        acknowledge_code,
        batches: result.acquired.batches,
        acquired: jobs
            .map(|(job, attempt)| (kafka_offset(&job), attempt))
            .collect(),
    }
}

fn request_code(failure: &Failure) -> Code {
    match failure {
        Failure::Service(error) => match error.0.status {
            403 => Code::GroupAuthorizationFailed,
            422 => Code::InvalidRequest,
            // This makes the client open a new session.
            _ => Code::ShareSessionNotFound,
        },
        other => partition_code(other),
    }
}

fn partition_code(failure: &Failure) -> Code {
    match failure {
        Failure::Session(Refusal::NotFound) => Code::ShareSessionNotFound,
        Failure::Session(Refusal::InvalidEpoch) => Code::InvalidShareSessionEpoch,
        Failure::Session(Refusal::InvalidRequest) => Code::InvalidRequest,
        Failure::Session(Refusal::NotAcquired) => Code::InvalidRecordState,
        Failure::NoMemory => Code::ShareSessionLimitReached,
        Failure::NotLeader => Code::NotLeaderOrFollower,
        Failure::Service(error) if error.code() == ProblemCode::TopicNotFound => {
            Code::UnknownTopicId
        }
        // The group is a consumer group.
        Failure::Service(error) if error.code() == ProblemCode::Conflict => Code::GroupIdNotFound,
        Failure::Service(error) => topic_code(error),
    }
}
