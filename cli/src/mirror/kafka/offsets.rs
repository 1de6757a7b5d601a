//! The start and end offsets of partitions.

use super::client::Client;
use super::error::{Error, check};
use super::layout::{Results, runs};
use super::options::Address;
use crate::mirror::content::End;
use futures::future::join_all;
use pubsub_core::ids::Offset;
use pubsub_core::kafka::Api;
use pubsub_core::kafka::codec::Writer;
use pubsub_core::mirror::wire::{ItemResult, Position};

#[derive(Clone, Copy)]
pub(super) enum Bound {
    LogStart,
    LastStable,
    HighWatermark,
}

/// Returns each partition's high watermark, which is final if no transaction is open below it.
pub(super) async fn ends(
    client: &Client,
    positions: &[Position],
) -> Result<Vec<ItemResult<End>>, Error> {
    let watermarks = list(client, positions, Bound::HighWatermark).await?;
    let stable = list(client, positions, Bound::LastStable).await?;

    let end = |(watermark, stable): (ItemResult<Offset>, ItemResult<Offset>)| -> ItemResult<End> {
        let offset = watermark?;
        Ok(End {
            offset,
            is_final: stable? == offset,
        })
    };
    Ok(watermarks.into_iter().zip(stable).map(end).collect())
}

/// Returns an offset for each position, in order.
pub(super) async fn list(
    client: &Client,
    positions: &[Position],
    bound: Bound,
) -> Result<Vec<ItemResult<Offset>>, Error> {
    let layout = client.layout().await?;
    let requests = layout
        .by_leader(positions)
        .into_iter()
        .map(|(leader, share)| async move {
            let results = request(client, leader, &share, bound).await;
            (leader.clone(), results)
        });
    let responses = join_all(requests).await;

    let outcomes = layout.in_order(positions, responses);
    client.note(&outcomes);
    Ok(outcomes)
}

async fn request(
    client: &Client,
    leader: &Address,
    positions: &[&Position],
    bound: Bound,
) -> Result<Results<Offset>, Error> {
    let (isolation, timestamp) = match bound {
        Bound::LogStart => (0, -2),
        Bound::LastStable => (1, -1),
        Bound::HighWatermark => (0, -1),
    };
    let body = |to: &mut Writer, _: i16| {
        // The replica id and the leader epochs are −1, as a consumer may send them.
        to.i32(-1).i8(isolation).list(&runs(positions), |to, run| {
            to.string(run[0].topic.as_str()).list(run, |to, position| {
                to.i32(position.partition.cast_signed())
                    .i32(-1)
                    .i64(timestamp);
            });
        });
    };
    // Both versions have the same fields. Redpanda lacks version 5.
    let response = client
        .call(leader, Api::ListOffsets, &[5, 4], &body)
        .await?;

    let mut results = Results::new();
    let mut from = response.reader();
    let _throttle_ms = from.i32()?;
    from.list(|from| {
        let topic = from.string()?;
        from.list(|from| {
            let partition = from.i32()?.cast_unsigned();
            let code = from.i16()?;
            let _timestamp = from.i64()?;
            let offset = from.i64()?;
            let _leader_epoch = from.i32()?;
            results.insert((topic.to_owned(), partition), outcome(code, offset));
            Ok(())
        })?;
        Ok(())
    })?;
    Ok(results)
}

fn outcome(code: i16, offset: i64) -> ItemResult<Offset> {
    check(code).map_err(|error| error.to_string())?;
    Offset::try_from(offset).map_err(|_| "Kafka returned no offset".to_owned())
}
