//! Work queue workers that take records and acknowledge them with the next take request.

use super::connection::Connection;
use super::figures::Figures;
use bytes::Bytes;
use std::time::Instant;
use tokio::time::Instant as Deadline;

const RECEIPT: &str = "{\"receipt\":\"";

/// Runs one worker until the deadline `until`. The worker takes up to `most` jobs per request.
pub(crate) async fn work(
    connection: Connection,
    topic: String,
    most: usize,
    until: Deadline,
) -> anyhow::Result<Figures> {
    let mut figures = Figures::default();
    let mut done = Vec::new();
    while Deadline::now() < until {
        let body = serde_json::json!({
            "topic": topic, "group_id": "bench", "max_records": most, "timeout_ms": 1_000, "done": done,
        });
        let begun = Instant::now();
        let (status, answer) = connection
            .send(
                "POST",
                "/take",
                "application/json",
                Bytes::from(body.to_string()),
            )
            .await?;
        if status != 200 {
            figures.failure(status);
            continue;
        }
        done = receipts(&answer);
        figures.success(done.len() as u64, answer.len(), begun.elapsed());
    }
    let body = serde_json::json!({ "topic": topic, "group_id": "bench", "done": done });
    if !done.is_empty() {
        connection
            .send(
                "POST",
                "/ack",
                "application/json",
                Bytes::from(body.to_string()),
            )
            .await?;
    }
    Ok(figures)
}

/// Extracts the job receipts from a response by searching the text instead of parsing the JSON.
/// This is safe because the benchmark's record values never contain the search pattern.
fn receipts(answer: &[u8]) -> Vec<String> {
    let text = String::from_utf8_lossy(answer);
    text.split(RECEIPT)
        .skip(1)
        .filter_map(|rest| Some(rest.split('"').next()?.to_owned()))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn receipts_are_found_in_an_answer() {
        let answer =
            br#"{"topic":"t","records":[{"receipt":"0:1:2","attempt":1},{"receipt":"0:3:4"}]}"#;
        assert_eq!(receipts(answer), ["0:1:2", "0:3:4"]);
        assert!(receipts(br#"{"topic":"t","records":[]}"#).is_empty());
    }
}
