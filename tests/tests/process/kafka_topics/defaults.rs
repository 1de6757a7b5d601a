//! The names that new topics can have, and their default number of partitions.

use super::*;

const INVALID_TOPIC: i16 = 17;

#[tokio::test(flavor = "multi_thread")]
async fn debeziums_heartbeat_topic_is_ordinary_and_gets_the_default_partitions() {
    let environment = [
        ("PUBSUB_KAFKA_AUTO_CREATE_TOPICS", "true"),
        ("PUBSUB_KAFKA_NUM_PARTITIONS", "3"),
    ];
    let settings = Settings {
        brokers: 1,
        voters: vec![1],
        kafka: true,
        environment: environment
            .map(|(name, value)| (name.to_owned(), value.to_owned()))
            .into(),
        ..Settings::default()
    };
    let cluster = Cluster::ready(settings).await;
    let mut admin = Admin::at(&cluster, 1).await;

    let created = admin.create(NewTopic::new("__explicit", &[])).await;
    assert_eq!((created.code, created.shape), (0, (3, 1)), "{created:?}");
    for name in ["__groups", "__consumer_offsets", "__pubsub_next"] {
        let refused = admin.create(NewTopic::new(name, &[])).await;
        assert_eq!(refused.code, INVALID_TOPIC, "{name}");
    }
    let (_, configs, _) = admin.describe(4, "1", &["num.partitions"]).await;
    assert_eq!(configs.0["num.partitions"].0, "3");

    let name = "__debezium-heartbeat.x";
    let url = format!("{}/admin/topics/{name}", cluster.url(1));
    let shown = eventually("the topic is created", WAIT_MAX, async || {
        let mut kafka = Connection::open(cluster.place(1).kafka).await?;
        kafka
            .call(Api::Metadata, 1, |to| to.i32(1).string(name))
            .await?;
        let response = Http::new().get(&url).await?;
        ensure!(response.status == 200, "{response}");
        Ok(response.json())
    })
    .await;
    assert_eq!(shown["partitions"].as_array().unwrap().len(), 3);
}
