//! Tenants that share a topic: their producer ids, transactions and consumer offsets.

use super::{CLUSTER, account, administrator, create_topic, expect_output, settings, tenant};
use crate::caller::{Caller, NO_BODY, items, until};
use anyhow::{Result, ensure};
use pubsub_core::kafka::Api;
use pubsub_tests::cluster::Cluster;
use pubsub_tests::kafka::batch::{Producer, Record, encode};
use pubsub_tests::kafka::client::Client;
use pubsub_tests::kafka::request::{RETRIABLE, Request};
use pubsub_tests::kafka::transactions::{Transactor, Version};
use serde_json::{Value, json};
use std::sync::Arc;

const INVALID_PRODUCER_ID_MAPPING: i16 = 49;

/// A topic that three clients share. It belongs to the tenant `NAME-a`. The tenant `NAME-b` may use
/// it too, and so may the namespace `NAME-c`, which is not a tenant. `NAME` is the name passed to
/// `Sharing::new`.
struct Sharing {
    topic: String,
    admin: Caller,
    a: Caller,
    b: Caller,
    plain: Caller,
}

impl Sharing {
    async fn new(cluster: &Arc<Cluster>, name: &str) -> Result<Self> {
        let admin = administrator(cluster);
        let topic = format!("{name}-a.shared");
        let accounts = [format!("{name}-b/*"), format!("{name}-c/*")];
        let grant = json!({"service_accounts": accounts, "topics": [topic], "allow": ["publish", "read", "manage"]});
        admin
            .call(1, &format!("PUT /admin/grants/{name}"), &grant)
            .await?;
        let a = tenant(&admin, &format!("{name}-a"), json!({})).await?;
        let b = tenant(&admin, &format!("{name}-b"), json!({})).await?;
        create_topic(&a, &topic, 1).await?;
        Ok(Self {
            topic,
            plain: account(&admin, &format!("{name}-c")),
            admin,
            a,
            b,
        })
    }

    /// Publishes a record with sequence number 0, and returns its offset. Every caller uses the
    /// same producer id.
    async fn publish(&self, caller: &Caller, via: u32, epoch: u16) -> Result<Value> {
        let content = caller
            .content(&json!({"value": 1}))
            .with("Producer-Seq", "0");
        let content = content.with("Producer-Id", "6f1b0c1e-58a4-4c55-9d0b-2f6a1f0e7c11");
        let content = content.with("Producer-Epoch", &epoch.to_string());
        let response = caller
            .send_content(
                via,
                &format!("POST /topics/{}/publish", self.topic),
                content,
            )
            .await?;
        ensure!(response.status == 200, "{response}");
        Ok(response.json()["offset"].clone())
    }

    /// Like `publish`, over the Kafka protocol. Returns the error code and the offset.
    async fn produce(&self, caller: &Caller, id: i64, epoch: i16) -> Result<(i16, i64)> {
        let batch = encode(
            &[Record::of("idempotent")],
            Some(Producer {
                id,
                epoch,
                sequence: 0,
            }),
        );
        let request = Request {
            topic: self.topic.clone(),
            batch,
            ..Request::default()
        };
        let mut via = 0;
        until("the leader responds", async || {
            via = via % 3 + 1;
            let response = request
                .send(&mut caller.connect(via).await?, Api::Produce)
                .await?;
            ensure!(!RETRIABLE.contains(&response.code), "{response:?}");
            Ok((response.code, response.number))
        })
        .await
    }

    async fn fill(&self) -> Result<()> {
        let records = json!({"records": vec![json!({"value": 1}); 9]});
        self.a
            .call(1, &format!("POST /topics/{}/publish", self.topic), &records)
            .await
            .map(drop)
    }

    async fn commit(&self, caller: &Caller, consumer: Option<&str>, offset: i64) -> Result<()> {
        let body = json!({"topic": self.topic, "consumer_id": consumer, "offset": offset});
        caller.call(2, "POST /commit", &body).await.map(drop)
    }

    /// Returns the offset at which a consumer's poll starts. Also checks that `/subscribe` reports
    /// the same start offset.
    async fn start(&self, caller: &Caller, consumer: Option<&str>) -> Result<Value> {
        let named = consumer
            .map(|name| format!("&consumer_id={name}"))
            .unwrap_or_default();
        let polled = caller
            .get(3, &format!("/poll?topic={}{named}", self.topic))
            .await?;
        let body = json!({"topic": self.topic, "consumer_id": consumer});
        let subscribed = caller.call(1, "POST /subscribe", &body).await?;
        ensure!(
            polled["records"][0]["offset"] == subscribed["start_offset"],
            "{polled} {subscribed}"
        );
        Ok(subscribed["start_offset"].clone())
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_same_producer_id_is_another_producer_in_each_tenant() -> Result<()> {
    let cluster = CLUSTER.get().await;
    let it = Sharing::new(&cluster, "producers").await?;
    // All callers send the same producer id, and each caller has a lower epoch than the previous
    // caller. If the broker treated them as one producer, it would fence the later callers. The
    // requests through the second and third broker are retries, and must return the same offsets.
    for via in cluster.ids() {
        for (caller, epoch, offset) in [(&it.b, 2, 0), (&it.plain, 1, 2), (&it.a, 0, 4)] {
            assert_eq!(it.publish(caller, via, epoch).await?, offset);
            assert_eq!(
                it.produce(caller, 7, epoch.cast_signed()).await?,
                (0, offset + 1)
            );
        }
    }
    assert_eq!(
        it.publish(&it.admin, 1, 1).await?,
        2,
        "callers without a tenant share their ids"
    );
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn the_same_idempotency_key_is_another_key_in_each_tenant() -> Result<()> {
    let cluster = CLUSTER.get().await;
    let it = Sharing::new(&cluster, "keys").await?;
    let publish = format!("POST /topics/{}/publish", it.topic);
    // All callers send the same idempotency key, each with a different value. If the tenants shared
    // the key, the broker would reject the later callers. The requests through the second and third
    // broker are retries, and must return the same offsets.
    for via in cluster.ids() {
        for (caller, offset) in [(&it.a, 0), (&it.b, 1), (&it.plain, 2)] {
            let content = caller
                .content(&json!({"value": offset}))
                .with("Idempotency-Key", "order-1");
            assert_eq!(
                caller
                    .send_content(via, &publish, content)
                    .await?
                    .expect(200)["offset"],
                offset
            );
        }
    }
    let stranger = account(&it.admin, "keys-stranger");
    let probe = stranger
        .content(&json!({"value": 9}))
        .with("Idempotency-Key", "order-1");
    stranger
        .send_content(1, &publish, probe)
        .await?
        .expect_problem(403, "FORBIDDEN");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_tenant_cancels_the_delayed_records_of_others_only_if_it_manages_the_topic() -> Result<()>
{
    let cluster = CLUSTER.get().await;
    let it = Sharing::new(&cluster, "delays").await?;
    let grant = json!({"service_accounts": ["delays-guest/*"], "topics": [it.topic], "allow": ["publish", "read"]});
    it.admin
        .call(1, "PUT /admin/grants/delays-guest", &grant)
        .await?;
    let guest = tenant(&it.admin, "delays-guest", json!({})).await?;
    let schedule = async |caller: &Caller| {
        let publish = format!("POST /topics/{}/publish?delay_ms=3600000", it.topic);
        let scheduled = caller.call(2, &publish, &json!({"value": 1})).await?;
        anyhow::Ok(format!(
            "DELETE /topics/{}/delayed/{}",
            it.topic,
            scheduled["id"].as_str().unwrap()
        ))
    };
    for other in [&it.b, &it.plain] {
        let cancel = schedule(other).await?;
        guest
            .send(3, &cancel, NO_BODY)
            .await?
            .expect_problem(403, "FORBIDDEN");
        assert_eq!(it.a.call(1, &cancel, NO_BODY).await?["cancelled"], 1);
    }
    assert_eq!(
        guest.call(3, &schedule(&guest).await?, NO_BODY).await?["cancelled"],
        1
    );
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_tenant_can_neither_write_in_nor_fence_the_transaction_of_another() -> Result<()> {
    let cluster = CLUSTER.get().await;
    for (name, version) in [("version1", Version::One), ("version2", Version::Two)] {
        let it = Sharing::new(&cluster, name).await?;
        let client = |caller: &Caller| Client::new(cluster.place(1).kafka, caller.token.as_deref());
        let mut own = Transactor::new(client(&it.a), &format!("{name}-a.app"), version);
        let mut other = Transactor::new(client(&it.b), &format!("{name}-b.app"), version);
        assert_eq!(
            [own.start(900_000).await?, other.start(900_000).await?],
            [0, 0]
        );
        assert_eq!(
            own.produce(&it.topic, 0, &[Record::of("first")]).await?,
            (0, 0)
        );
        assert_eq!(
            other
                .produce(&it.topic, 0, &[Record::of("aborted")])
                .await?,
            (0, 1)
        );

        let foreign = own.next_batch(&it.topic, 0, &[Record::of("foreign")]);
        assert_eq!(
            other.send_batch(&it.topic, 0, &foreign).await?.0,
            INVALID_PRODUCER_ID_MAPPING
        );
        assert_eq!(
            it.produce(&it.b, own.producer.0, own.producer.1 + 1)
                .await?,
            (0, 2)
        );

        // Switch the producer to a new connection. It must be able to continue its open transaction
        // there.
        own.client = client(&it.a);
        assert_eq!(
            own.produce(&it.topic, 0, &[Record::of("second")]).await?,
            (0, 3)
        );
        own.commit().await?;
        other.abort().await?;
        let (records, _) = own.client.read_committed(&it.topic, 0, 0).await?;
        assert_eq!(
            records
                .iter()
                .map(|record| record.offset)
                .collect::<Vec<_>>(),
            [0, 2, 3]
        );
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn consumers_without_a_group_have_their_own_offsets_in_each_tenant() -> Result<()> {
    let cluster = CLUSTER.get().await;
    let it = Sharing::new(&cluster, "offsets").await?;
    it.fill().await?;
    let long = "x".repeat(255);
    for consumer in [Some("worker"), Some(long.as_str()), None] {
        it.commit(&it.a, consumer, 3).await?;
        assert_eq!(
            [
                it.start(&it.b, consumer).await?,
                it.start(&it.plain, consumer).await?
            ],
            [0, 0]
        );
        it.commit(&it.b, consumer, 5).await?;
        it.commit(&it.plain, consumer, 1).await?;
        for (caller, start) in [(&it.a, 4), (&it.b, 6), (&it.plain, 2), (&it.admin, 2)] {
            assert_eq!(it.start(caller, consumer).await?, start, "{consumer:?}");
        }
    }
    let mut stream =
        it.b.stream(
            1,
            &format!("/topics/{}/stream?consumer_id=worker", it.topic),
        )
        .await?;
    let mut text = String::new();
    while !text.contains("\"offset\":8") {
        text += &String::from_utf8_lossy(&stream.chunk().await?.expect("the stream stays open"));
    }
    assert!(
        text.contains("\"offset\":6") && !text.contains("\"offset\":5"),
        "{text}"
    );

    let stored = "__tenant/offsets-a/worker";
    let exported = async |caller: &Caller| {
        anyhow::Ok(json!(caller.pages(1, "/export/progress").await?).to_string())
    };
    assert!(exported(&it.a).await?.contains(stored));
    let import = format!("POST /topics/{}/import/progress", it.topic);
    for caller in [&it.b, &it.plain] {
        assert!(!exported(caller).await?.contains(stored));
        let commit = json!({"topic": it.topic, "consumer_id": stored, "offset": 7});
        assert_eq!(caller.send(2, "POST /commit", &commit).await?.status, 422);
        let progress = json!({"partition": 0, "consumer_id": stored, "committed": 7});
        assert_eq!(caller.send(2, &import, &progress).await?.status, 403);
    }
    it.a.call(
        2,
        &import,
        &json!({"partition": 0, "consumer_id": "worker", "committed": 4}),
    )
    .await?;
    assert_eq!(
        [
            it.start(&it.a, Some("worker")).await?,
            it.start(&it.plain, Some("worker")).await?
        ],
        [5, 2]
    );
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_member_continues_where_it_was_without_a_tenant() -> Result<()> {
    let cluster = CLUSTER.get().await;
    let it = Sharing::new(&cluster, "joining").await?;
    let worker = Some("worker");
    it.fill().await?;
    it.commit(&it.plain, worker, 3).await?;
    let member = tenant(&it.admin, "joining-c", json!({})).await?;
    assert_eq!(it.start(&member, worker).await?, 4);
    it.commit(&member, worker, -1).await?;
    assert_eq!(
        [
            it.start(&member, worker).await?,
            it.start(&it.admin, worker).await?
        ],
        [0, 4]
    );
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn tenants_and_their_ids_survive_a_restart_and_a_restore() -> Result<()> {
    let cluster = Arc::new(Cluster::ready(settings()).await);
    let it = Sharing::new(&cluster, "kept").await?;
    let worker = Some("worker");
    tenant(&it.admin, "kept-a", json!({"partitions": 0})).await?;
    assert_eq!(
        [
            it.publish(&it.a, 1, 0).await?,
            it.publish(&it.b, 2, 0).await?
        ],
        [0, 1]
    );
    assert_eq!(
        [
            it.produce(&it.a, 7, 0).await?,
            it.produce(&it.b, 7, 0).await?
        ],
        [(0, 2), (0, 3)]
    );
    it.commit(&it.a, worker, 0).await?;
    it.commit(&it.b, worker, 2).await?;
    let definitions = async || {
        let all = it.admin.get(2, "/admin/tenants").await?;
        let fields =
            |one: &Value| ["name", "prefix", "members", "quotas"].map(|field| one[field].clone());
        anyhow::Ok(items(&all).iter().map(fields).collect::<Vec<_>>())
    };
    let before = definitions().await?;

    cluster.ids().into_iter().for_each(|id| cluster.kill9(id));
    cluster
        .ids()
        .into_iter()
        .for_each(|id| cluster.start_broker(id));
    cluster.wait_ready().await;
    assert_eq!(
        [
            it.publish(&it.a, 3, 0).await?,
            it.publish(&it.b, 3, 0).await?
        ],
        [0, 1]
    );
    assert_eq!(
        [
            it.produce(&it.a, 7, 0).await?,
            it.produce(&it.b, 7, 0).await?
        ],
        [(0, 2), (0, 3)]
    );
    assert_eq!(
        [
            it.start(&it.a, worker).await?,
            it.start(&it.b, worker).await?
        ],
        [1, 3]
    );

    expect_output(&it.admin, "backup backup", 0, "2 tenant(s)").await?;
    for path in [
        &format!("topics/{}", it.topic),
        "tenants/kept-a",
        "tenants/kept-b",
    ] {
        it.admin
            .call(1, &format!("DELETE /admin/{path}"), NO_BODY)
            .await?;
    }
    it.admin
        .everywhere("/admin/tenants", |found| found.json() == json!([]))
        .await?;
    expect_output(
        &it.admin,
        "restore backup --rf 4",
        4,
        "tenant kept-a is not created until",
    )
    .await?;
    expect_output(&it.admin, "restore backup", 0, "2 tenant(s)").await?;
    it.b.everywhere("/admin/tenants/kept-b", |found| found.status == 200)
        .await?;
    it.a.everywhere("/admin/tenants/kept-a", |found| found.status == 200)
        .await?;
    assert_eq!(definitions().await?, before);
    assert_eq!(
        [
            it.start(&it.a, worker).await?,
            it.start(&it.b, worker).await?
        ],
        [1, 3]
    );

    tenant(&it.admin, "kept-a", json!({})).await?;
    let copy = format!("restore backup --topic {} --as kept-a.copy", it.topic);
    expect_output(&it.a, &copy, 4, "the rest of the topic is restored").await?;
    tenant(&it.admin, "kept-a", json!({"stored_bytes": 0})).await?;
    expect_output(&it.admin, "restore backup", 0, "").await?;
    let copied = Sharing {
        topic: "kept-a.copy".to_owned(),
        ..it
    };
    assert_eq!(copied.start(&copied.a, worker).await?, 1);
    Ok(())
}
