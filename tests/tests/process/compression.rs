//! Tests of compressed batches. Once the cluster's feature level allows compression, brokers store
//! such batches as they were received. HTTP readers get them uncompressed.

use anyhow::ensure;
use pubsub_core::ids::LeaderEpoch;
use pubsub_core::record::{Batch, BatchBuilder, Compression, ValueKind};
use pubsub_core::wire::client::BATCH_MEDIA_TYPE;
use pubsub_tests::cluster::await_condition::eventually;
use pubsub_tests::cluster::shared::alone;
use pubsub_tests::cluster::topic::{Topic, records_of};
use pubsub_tests::cluster::{Cluster, Settings};
use pubsub_tests::http::Content;
use serde_json::json;
use std::sync::Arc;
use std::time::Duration;

const RECORDS: u32 = 300;

fn batch() -> Batch {
    let mut builder = BatchBuilder::new();
    for number in 0..RECORDS {
        let value =
            json!({"order": number, "status": "created", "customer": "the same one each time"});
        builder.push(None, b"", ValueKind::Json, value.to_string().as_bytes());
    }
    builder.build(0, LeaderEpoch(0), 0).unwrap()
}

/// Returns the stored size of a broker's newest batch with `RECORDS` records, in bytes.
fn newest(cluster: &Cluster, broker: u32) -> anyhow::Result<usize> {
    let file = cluster.place(broker).data.join("pubsub.sqlite");
    let connection =
        rusqlite::Connection::open_with_flags(file, rusqlite::OpenFlags::SQLITE_OPEN_READ_ONLY)?;
    let query = "SELECT bytes FROM v_batches WHERE records = ?1 ORDER BY base_offset DESC LIMIT 1";
    Ok(usize::try_from(connection.query_row(
        query,
        [RECORDS],
        |row| row.get::<_, i64>(0),
    )?)?)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_compressed_batch_is_stored_as_it_came_and_read_as_what_it_holds() {
    let _alone = alone().await;
    let cluster = Arc::new(Cluster::ready(Settings::default()).await);
    let topic = Topic::create(&cluster, 1, "compressed", "rf=3").await;
    for (how, via) in [(Compression::Lz4, 1), (Compression::Zstd, 2)] {
        let sent = batch().compressed(how).unwrap();
        let publish = async || {
            let content = Content::of(BATCH_MEDIA_TYPE, sent.bytes().to_vec());
            let answer = topic.post(via, "?partition=0", content).await?.expect(200);
            for broker in cluster.ids() {
                let stored = newest(&cluster, broker)?;
                ensure!(
                    stored == sent.bytes().len(),
                    "broker {broker} stores {stored} bytes of {how:?}"
                );
            }
            Ok(answer["base_offset"].as_u64().unwrap())
        };
        // Publish until a batch is stored compressed. Brokers store batches uncompressed until the
        // cluster has raised its feature level to the level that allows compression.
        let offset = eventually(
            "batches are stored compressed",
            Duration::from_secs(20),
            publish,
        )
        .await;
        for broker in cluster.ids() {
            let query = format!(
                "from_offset={}&max_records=1000&timeout_ms=2000",
                offset + 7
            );
            let read = records_of(&topic.poll(broker, &query).await.unwrap().expect(200)).unwrap();
            assert_eq!(
                read.len(),
                RECORDS as usize - 7,
                "{how:?} from broker {broker}"
            );
            assert_eq!(
                (read[0].offset, &read[0].value["order"]),
                (offset + 7, &json!(7))
            );
        }
    }
    // A reader that requests whole batches must also get them uncompressed, because clients of the
    // previous release request batches and do not support compression.
    let url = topic.url(3, "records?partition=0&from=0&max_records=1000");
    let content = Content::default().with("accept", BATCH_MEDIA_TYPE);
    let answer = pubsub_tests::http::Http::new()
        .send("GET", &url, content)
        .await
        .unwrap();
    let first = Batch::decode(answer.body).unwrap();
    assert_eq!(
        (first.compression(), first.records().count()),
        (None, RECORDS as usize)
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_topic_says_how_batches_are_compressed_that_come_plain() {
    let _alone = alone().await;
    let cluster = Arc::new(Cluster::ready(Settings::default()).await);
    let topic = Topic::create(&cluster, 2, "topics-own", "rf=3&compression=zstd").await;
    let plain = batch();
    for (compression, via) in [(json!("zstd"), 1), (json!(null), 2), (json!("lz4"), 3)] {
        let change = Content::json(json!({"compression": compression}).to_string());
        let url = format!("{}/admin/topics/{}", cluster.url(via), topic.name);
        let altered = pubsub_tests::http::Http::new()
            .send("PATCH", &url, change)
            .await
            .unwrap()
            .expect(200);
        assert_eq!(altered["config"]["compression"], compression);
        // Retry the publish until the new `compression` setting has taken effect. The partition's
        // leader may learn of the setting slightly later than the broker that acknowledged the
        // change.
        let publish = async || {
            let content = Content::of(BATCH_MEDIA_TYPE, plain.bytes().to_vec());
            let answer = topic.post(via, "", content).await?.expect(200);
            let stored = newest(&cluster, via)?;
            let small = stored * 3 < plain.bytes().len();
            ensure!(
                small != compression.is_null(),
                "{compression}: {stored} of {} bytes",
                plain.bytes().len()
            );
            Ok(answer["base_offset"].as_u64().unwrap())
        };
        let offset = eventually(
            "it is stored as the topic says",
            Duration::from_secs(20),
            publish,
        )
        .await;
        for broker in cluster.ids() {
            let query = format!("from_offset={offset}&max_records=1000&timeout_ms=2000");
            let read = records_of(&topic.poll(broker, &query).await.unwrap().expect(200)).unwrap();
            assert_eq!(
                (read.len(), &read[9].value["order"]),
                (RECORDS as usize, &json!(9)),
                "{compression}"
            );
        }
    }
}
