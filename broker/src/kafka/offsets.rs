//! `ListOffsets` and `OffsetForLeaderEpoch`: look up the start or end offset of a partition, the
//! offset for a timestamp, or the end offset of a leader epoch.

use super::fetch::{ResolvedPartition, check_epoch, epoch_number, place_in};
use super::{Begun, Conversation, deferred, each, topic_code};
use crate::service::Service;
use crate::service::context::Context;
use crate::service::read::offsets;
use crate::service::read::offsets::{LeaderView, epoch_end, first_epoch, search_time};
use futures::future::join_all;
use pubsub_core::ids::{LeaderEpoch, Offset};
use pubsub_core::isolation::Isolation;
use pubsub_core::kafka::Code;
use pubsub_core::kafka::answers::{self, Listed};
use pubsub_core::kafka::codec::{Reader, Writer};
use pubsub_core::kafka::requests::{self, ListOffset, OffsetSpec};
use pubsub_core::record::timestamps::TimeQuery;

impl Conversation {
    /// Responds with the end offsets of earlier leader epochs. Consumers use them to detect that
    /// records they have already read were truncated.
    pub(super) fn epoch_ends(&self, request: &mut Reader<'_>, mut to: Writer, v: i16) -> Begun {
        let wanted = requests::epoch_ends(request, v)?;
        let wanted = each(wanted, |name, index, epochs| {
            (self.place(name, index), epochs)
        });
        let (service, cx) = self.caller();
        let only_here = self.kafka.outside.is_none();
        Ok(deferred(async move {
            let end = async |place: ResolvedPartition, (current, epoch): (i32, i32)| {
                let view = leader_view(&service, &cx, place, current, only_here).await?;
                let Ok(epoch) = u32::try_from(epoch).map(LeaderEpoch) else {
                    return Ok(None);
                };
                // Clients of the outside port (those that can reach only one broker address) do not
                // send the current leader epoch. Their request may therefore reach a former leader
                // that does not know the requested epoch. Limit the requested epoch to that
                // leader's epoch. Otherwise the response would be "unknown epoch", which makes the
                // client reset its offset.
                let epoch = if only_here {
                    epoch
                } else {
                    epoch.min(view.ends().leader_epoch)
                };
                let found = epoch_end(&service, &view, epoch).await;
                Ok(found
                    .map_err(|error| topic_code(&error))?
                    .map(|(epoch, end)| (epoch_number(epoch), end)))
            };
            let mut all = Vec::with_capacity(wanted.len());
            for (name, partitions) in wanted {
                let mut ends = Vec::with_capacity(partitions.len());
                for (index, (place, epochs)) in partitions {
                    ends.push((index, end(place, epochs).await));
                }
                all.push((name, ends));
            }
            answers::epoch_ends(&mut to, &all);
            to
        }))
    }

    /// Responds with the start or end offsets of partitions, or with the first record at or after a
    /// timestamp.
    pub(super) fn list_offsets(&self, request: &mut Reader<'_>, mut to: Writer, v: i16) -> Begun {
        let wanted = requests::list_offsets(request, v)?;
        let topic = |name: &str| self.kafka.service.topic_to_list_offsets(&self.cx, name);
        let wanted = each(wanted, |name, index, asked| {
            (place_in(topic(name), index), asked)
        });
        let (service, cx) = self.caller();
        let only_here = self.kafka.outside.is_none();
        Ok(deferred(async move {
            let service = &service;
            let cx = &cx;
            let mut all = Vec::with_capacity(wanted.len());
            for (name, partitions) in wanted {
                let found = partitions
                    .into_iter()
                    .map(|(index, (place, asked))| async move {
                        match asked {
                            Some(asked) => (
                                index,
                                listed(service, cx, place, (asked, v), only_here).await,
                            ),
                            None => (index, Listed::nothing(Code::InvalidRequest)),
                        }
                    });
                all.push((name, join_all(found).await));
            }
            answers::list_offsets(&mut to, v, &all);
            to
        }))
    }
}

/// Returns the result for one partition of a `ListOffsets` request of version `v`.
///
/// If `only_here` is true, this broker must be the partition's leader. It is false for clients of
/// the outside listener, because they can reach only one address. Responses to those clients
/// contain no leader epoch.
pub(crate) async fn listed(
    service: &Service,
    cx: &Context,
    place: ResolvedPartition,
    (asked, v): (ListOffset, i16),
    only_here: bool,
) -> Listed {
    let found = async {
        let spec = asked.spec(v).ok_or(Code::UnsupportedVersion)?;
        let view = leader_view(service, cx, place, asked.leader_epoch, only_here).await?;
        look_up(service, &view, (spec, asked.isolation), only_here).await
    };
    match found.await {
        Ok(Some((offset, timestamp_ms, epoch))) => Listed {
            code: Code::None,
            timestamp_ms,
            offset: Some(offset),
            leader_epoch: if only_here { epoch_number(epoch) } else { -1 },
        },
        Ok(None) => Listed::nothing(Code::None),
        Err(Code::OffsetNotAvailable) if v < 5 => Listed::nothing(Code::LeaderNotAvailable),
        Err(code) => Listed::nothing(code),
    }
}

/// Returns the offset that `spec` selects, with its timestamp and leader epoch. Returns `None` if
/// there is no such offset.
async fn look_up(
    service: &Service,
    view: &LeaderView,
    (spec, isolation): (OffsetSpec, Isolation),
    only_here: bool,
) -> Result<Option<(Offset, Option<i64>, LeaderEpoch)>, Code> {
    let ends = view.ends();
    // A new leader's high watermark may at first be lower than the previous leader's. Consumers may
    // already have read past it. The new leader must therefore not report an end offset until its
    // high watermark has caught up (KIP-207).
    let knows_end = ends.high_watermark >= ends.acked_end;
    match spec {
        OffsetSpec::Earliest if only_here => {
            let epoch = first_epoch(service, view)
                .await
                .map_err(|error| topic_code(&error))?;
            Ok(Some((ends.log_start, None, epoch)))
        }
        OffsetSpec::Earliest => Ok(Some((ends.log_start, None, ends.leader_epoch))),
        OffsetSpec::LatestTiered => Ok(None),
        OffsetSpec::Latest | OffsetSpec::Time(TimeQuery::Greatest) if !knows_end => {
            Err(Code::OffsetNotAvailable)
        }
        OffsetSpec::Latest => Ok(Some((view.end(isolation), None, ends.leader_epoch))),
        OffsetSpec::Time(query) => match search_time(service, view, query, isolation).await {
            Ok(None) if !knows_end => Err(Code::OffsetNotAvailable),
            Ok(found) => {
                Ok(found.map(|found| (found.offset, Some(found.timestamp_ms), found.leader_epoch)))
            }
            Err(error) => Err(topic_code(&error)),
        },
    }
}

/// Returns the leader's view of a partition, if the leader is in the epoch that the client expects.
async fn leader_view(
    service: &Service,
    cx: &Context,
    place: ResolvedPartition,
    expected_epoch: i32,
    only_here: bool,
) -> Result<LeaderView, Code> {
    let (topic, at) = place?;
    let view = offsets::leader_view(service, cx, &topic, at, only_here)
        .await
        .map_err(|error| topic_code(&error))?;
    let expected = u32::try_from(expected_epoch).ok().filter(|_| only_here);
    check_epoch(expected.map(LeaderEpoch), view.ends().leader_epoch)?;
    Ok(view)
}
