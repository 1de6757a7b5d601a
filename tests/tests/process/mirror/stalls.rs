//! A topic that cannot be copied does not hold up the others.

use super::{
    await_committed, await_field, await_problem, call, clusters, commit, create, one_broker,
    publish, start_worker,
};
use pubsub_tests::kafka::batch::Record;
use pubsub_tests::kafka::transactions::{Transactor, Version};
use serde_json::json;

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
