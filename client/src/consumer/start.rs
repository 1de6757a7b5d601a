//! Resolves a start position to an offset by querying a broker.

use super::Start;
use super::places::Beginning;
use crate::transport::{CallError, Request, Transport, segment};
use pubsub_api::ids::Offset;
use pubsub_api::wire::client::Polled;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// Returns this machine's current time, in milliseconds since 1970.
pub(super) fn now_ms() -> i64 {
    let now = SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .unwrap_or_default();
    i64::try_from(now.as_millis()).unwrap_or(i64::MAX)
}

/// Returns the offset at which reading starts in a partition, or `None` to keep the consumer's
/// previous position. A failed request to a broker is retried until `deadline` has elapsed.
///
/// # Errors
/// See [`CallError`]. Nothing is changed.
pub(super) async fn find(
    transport: &Transport,
    (topic, partition): (&str, u32),
    beginning: Beginning,
    deadline: Duration,
) -> Result<Option<Offset>, CallError> {
    let first_of = async |from: &str| {
        let request = Request::get(format!("/topics/{}/records", segment(topic)))
            .query("partition", partition)
            .query("from", from)
            .query("max_records", 1)
            .query("wait_ms", 0)
            .deadline(deadline);
        transport.json::<Polled>(request).await
    };
    Ok(match beginning {
        Beginning::Kept => None,
        Beginning::At(offset) => Some(offset),
        Beginning::Latest => {
            let polled = first_of("latest").await?;
            Some(polled.high_watermark.unwrap_or(polled.next_offset))
        }
        Beginning::Since(ms) => {
            let polled =
                first_of(&Start::Timestamp(ms).to_parameter_by(transport.by_created)).await?;
            Some(
                polled
                    .records
                    .first()
                    .map_or(polled.next_offset, |record| record.offset),
            )
        }
    })
}
