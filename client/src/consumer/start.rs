//! What a beginning means now: the offset that a broker says it is.

use super::places::Beginning;
use crate::transport::{CallError, Request, Transport, segment};
use pubsub_core::ids::Offset;
use pubsub_core::wire::client::Polled;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// Returns the time by this machine's clock, milliseconds since 1970.
pub(super) fn now_ms() -> i64 {
    let now = SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .unwrap_or_default();
    i64::try_from(now.as_millis()).unwrap_or(i64::MAX)
}

/// Returns the offset at which a partition is taken up; `None` for where the consumer was. Tries may begin for as long as
/// `deadline` says.
///
/// # Errors
/// See [`CallError`]; nothing is changed.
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
        Beginning::Latest => Some(first_of("latest").await?.high_watermark),
        Beginning::Since(ms) => {
            let polled = first_of(&format!("timestamp:{ms}")).await?;
            Some(
                polled
                    .records
                    .first()
                    .map_or(polled.next_offset, |record| record.offset),
            )
        }
    })
}
