//! The Rust client as a writer and a reader of the test that sends values every way.
//!
//! Usage: `pubsub-values-driver BROKER write TOPIC`, with a JSON array of samples on standard input,
//! or `pubsub-values-driver BROKER copy FROM TO`.

use anyhow::{Result, bail};
use pubsub_client::Client;
use pubsub_client::filter::Filter;
use pubsub_client::record::NewRecord;
use serde::Deserialize;

const RECORDS_MAX: usize = 1_000;

#[derive(Deserialize)]
struct Sample {
    key: Vec<u8>,
    kind: String,
    value: Vec<u8>,
}

impl Sample {
    fn record(&self) -> Result<NewRecord> {
        let record = match (self.kind.as_str(), self.value.as_slice()) {
            ("tombstone", _) => NewRecord::json(&())?,
            ("json", b"null") => NewRecord::json_null(),
            ("json", json) => NewRecord::json_verbatim(str::from_utf8(json)?)?,
            ("text", text) => NewRecord::text(str::from_utf8(text)?),
            (_, bytes) => NewRecord::binary(bytes),
        };
        Ok(record.binary_key(self.key.clone()))
    }
}

#[tokio::main]
async fn main() -> Result<()> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let [broker, mode, topics @ ..] = arguments.as_slice() else {
        bail!("name a broker and a mode");
    };
    let client = Client::new(&[broker])?;

    let (target, records): (_, Result<Vec<_>>) = match (mode.as_str(), topics) {
        ("write", [topic]) => {
            let samples: Vec<Sample> = serde_json::from_reader(std::io::stdin())?;
            (topic, samples.iter().map(Sample::record).collect())
        }
        ("copy", [source, target]) => {
            let everything = Filter::default();
            let read = client
                .history(source, &everything, RECORDS_MAX, None)
                .await?;
            let copy = |record| Ok(NewRecord::try_from(record)?);
            (target, read.records.iter().map(copy).collect())
        }
        _ => bail!("use `write TOPIC` or `copy FROM TO`"),
    };
    client.producer(target).publish_many(&records?).await?;
    Ok(())
}
