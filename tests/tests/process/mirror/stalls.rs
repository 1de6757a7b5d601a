//! A topic that cannot be copied does not hold up the others.

use super::{
    await_committed, await_field, await_problem, call, clusters, command, commit, create,
    one_broker, output, publish, run_command, start_worker,
};
use bytes::Bytes;
use pubsub_tests::kafka::Connection;
use pubsub_tests::kafka::batch::{self, Record};
use pubsub_tests::kafka::transactions::{Transactor, Version};
use serde_json::json;
use std::net::SocketAddr;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

#[tokio::test(flavor = "multi_thread")]
async fn an_open_transaction_holds_up_only_the_state_that_counts_on_its_topic() {
    let (source, target) = clusters(one_broker).await;
    let names = ["open", "jobs", "other"];
    for name in names {
        create(&source, json!({"name": name})).await;
        publish(&source, name, 0..3).await;
        commit(&source, name, name, 0).await;
        let delay = format!("POST /topics/{name}/publish?delay_ms=3600000");
        call(&source, &delay, json!({"value": 1})).await;
    }
    let settings = json!({"topic": "jobs", "dead_letter_topic": "open"});
    call(&source, "PATCH /groups/workers", settings).await;
    let _worker = start_worker(&source, &target, "*");
    await_committed(&target, "other", 0).await;

    let kafka = source.place(1).kafka;
    let mut transactor = Transactor::init(kafka, "id", Version::One).await.unwrap();
    let records = [Record::of("open")];
    assert_eq!(transactor.produce("open", 0, &records).await.unwrap().0, 0);
    for name in names {
        commit(&source, name, name, 1).await;
        call(
            &source,
            &format!("DELETE /topics/{name}/delayed"),
            json!(null),
        )
        .await;
    }
    let await_state = async |name: &str, committed: i64, delayed: u64| {
        await_committed(&target, name, committed).await;
        let path = format!("/topics/{name}/delayed");
        await_field(&target, &path, "/count", json!(delayed)).await;
    };

    await_state("other", 1, 0).await;
    await_problem(&target, "open", "open transaction").await;
    await_problem(&target, "jobs", "records of topic open").await;
    await_state("open", 0, 1).await;
    await_state("jobs", 0, 1).await;

    transactor.commit().await.unwrap();
    await_state("open", 1, 0).await;
    await_state("jobs", 1, 0).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_forced_promotion_names_the_missing_output_and_the_groups_ahead_of_it() {
    let (source, target) = clusters(one_broker).await;
    for name in ["input", "output", "other"] {
        create(&source, json!({"name": name})).await;
        publish(&source, name, 0..3).await;
    }
    commit(&source, "output", "readers", 0).await;
    let _worker = start_worker(&source, &target, "*");
    await_committed(&target, "readers", 0).await;

    let kafka = source.place(1).kafka;
    let mut transactor = Transactor::init(kafka, "id", Version::One).await.unwrap();
    let records = [Record::of("open")];
    assert_eq!(
        transactor.produce("output", 0, &records).await.unwrap().0,
        0
    );
    publish(&source, "output", 0..1).await;
    // The second snapshot shows that the first was reported.
    for offset in 0..2 {
        commit(&source, "input", "billing", offset).await;
        await_committed(&target, "billing", offset).await;
    }

    let forced = output(&mut command(&source, &target, &["promote", "--force"])).await;

    assert!(forced.status.success(), "{forced:?}");
    let warned = String::from_utf8_lossy(&forced.stderr);
    for text in [
        "topic output is behind",
        "newer progress: billing\n",
        "not copied: topic output, partition 0, offsets 3 to 4\n",
    ] {
        assert_eq!(warned.matches(text).count(), 1, "{text}: {warned}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_kafka_record_of_11_mb_holds_up_only_its_topic() {
    let (source, target) = clusters(one_broker).await;
    for name in ["large", "other"] {
        create(&source, json!({"name": name, "partitions": 4})).await;
    }
    let kafka = source.place(1).kafka;
    let small = batch::encode(&[Record::of("placeholder")], None);
    let large = batch::encode(&[Record::of("x".repeat(11_000_000))], None);
    let mut connection = Connection::open(kafka).await.unwrap();
    assert_eq!(connection.produce("large", 0, &small).await.unwrap().0, 0);

    let address = format!("kafka://{}", swapping_proxy(kafka, small, large).await);
    let mut run = run_command(&source, &target, "*");
    let _worker = run.env("PUBSUB_SOURCE", &address).spawn().unwrap();
    await_problem(&target, "large", "too large").await;

    publish(&source, "other", 0..3).await;
    commit(&source, "other", "readers", 2).await;
    await_committed(&target, "readers", 2).await;

    let status = output(&mut command(&source, &target, &["status"])).await;
    let printed = String::from_utf8_lossy(&status.stdout);
    assert_eq!(printed.matches("too large").count(), 1, "{printed}");

    let mut promote = command(&source, &target, &["promote", "--timeout", "3s"]);
    let refused = output(promote.env("PUBSUB_SOURCE", &address)).await;
    assert!(!refused.status.success(), "{refused:?}");
}

/// Starts a proxy that returns `large` instead of the batch `small`, because no broker stores it.
async fn swapping_proxy(broker: SocketAddr, small: Bytes, large: Bytes) -> SocketAddr {
    let listener = TcpListener::bind((broker.ip(), 0)).await.unwrap();
    let proxy = listener.local_addr().unwrap();
    let advertised = |at: SocketAddr| {
        let port = u32::from(at.port()).to_be_bytes();
        [at.ip().to_string().as_bytes(), &port].concat()
    };
    let find = |frame: &[u8], part: &[u8]| frame.windows(part.len()).position(|it| it == part);

    let rewrite = move |frame: &mut Vec<u8>| {
        let address = advertised(broker);
        if let Some(at) = find(frame, &address) {
            frame.splice(at..at + address.len(), advertised(proxy));
        }
        // Brokers change the bytes before the checksum. A varint of the length precedes the batch.
        if let Some(checksum) = find(frame, &small[17..]) {
            let at = checksum - 17;
            let mut length =
                [0, 7, 14, 21].map(|bits| ((large.len() + 1) >> bits).to_le_bytes()[0] | 0x80);
            length[3] &= 0x7f;
            *frame = [
                &frame[..at - 1],
                &length,
                &large,
                &frame[at + small.len()..],
            ]
            .concat();
        }
    };
    tokio::spawn(async move {
        while let Ok((client, _)) = listener.accept().await {
            tokio::spawn(relay(client, broker, rewrite.clone()));
        }
    });
    proxy
}

async fn relay(
    client: TcpStream,
    broker: SocketAddr,
    rewrite: impl Fn(&mut Vec<u8>),
) -> anyhow::Result<()> {
    client.set_nodelay(true)?;
    let (mut requests, mut to_client) = client.into_split();
    let (mut responses, mut to_broker) = TcpStream::connect(broker).await?.into_split();
    tokio::spawn(async move { tokio::io::copy(&mut requests, &mut to_broker).await });
    loop {
        let mut frame = vec![0; responses.read_u32().await?.try_into()?];
        responses.read_exact(&mut frame).await?;
        rewrite(&mut frame);
        to_client.write_u32(frame.len().try_into()?).await?;
        to_client.write_all(&frame).await?;
    }
}
