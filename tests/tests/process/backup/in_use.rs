//! Restores into a cluster whose topics are in use.

use super::{call, done, failed, pubsub};
use pubsub_tests::cluster::{Cluster, Settings};
use serde_json::{Value, json};

const DAY_MS: u64 = 86_400_000;

async fn run(cluster: &Cluster, line: &str) -> Value {
    let arguments: Vec<_> = line.split(' ').collect();
    done(&pubsub(cluster, &arguments).await)
}

async fn retention_ms(cluster: &Cluster, topic: &str) -> Value {
    let found = call(cluster, &format!("GET /admin/topics/{topic}"), Value::Null).await;
    found["config"]["retention_ms"].clone()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_topic_in_use_keeps_its_settings_and_gets_no_cancelled_record_back() {
    let settings = Settings {
        brokers: 1,
        voters: vec![1],
        ..Settings::default()
    };
    let cluster = Cluster::ready(settings).await;
    let dir = cluster.dir().join("backup").display().to_string();
    run(&cluster, "topic create mails --retention 1d").await;
    for group in ["kept", "deleted"] {
        let settings = json!({"topic": "mails", "max_attempts": 3});
        call(&cluster, &format!("PATCH /groups/{group}"), settings).await;
    }
    let later = format!("POST /topics/mails/publish?delay_ms={DAY_MS}");
    let delayed = call(&cluster, &later, json!({"value": 1})).await;
    run(&cluster, &format!("backup {dir} --topic mails")).await;

    run(&cluster, "topic alter mails --retention 30d").await;
    let id = delayed["id"].as_str().unwrap();
    run(&cluster, &format!("delayed cancel mails {id}")).await;
    let settings = json!({"topic": "mails", "max_attempts": 7});
    call(&cluster, "PATCH /groups/kept", settings).await;
    call(&cluster, "DELETE /groups/deleted", Value::Null).await;
    run(&cluster, &format!("restore {dir}")).await;

    assert_eq!(retention_ms(&cluster, "mails").await, 30 * DAY_MS);
    for (group, attempts) in [("kept", 7), ("deleted", 3)] {
        let found = call(&cluster, &format!("GET /groups/{group}"), Value::Null).await;
        assert_eq!(found["work"][0]["max_attempts"], attempts, "{group}");
    }
    let pending = call(&cluster, "GET /topics/mails/delayed", Value::Null).await;
    assert_eq!(pending["records"], json!([]), "{pending}");

    // The saved topic is empty, so no record shows that this is another one.
    run(&cluster, "topic create other --retention 30d").await;
    let records = json!({"records": [{"value": 1}, {"value": 2}]});
    call(&cluster, "POST /topics/other/publish", records).await;
    run(&cluster, &format!("restore {dir} --topic mails --as other")).await;
    assert_eq!(retention_ms(&cluster, "other").await, 30 * DAY_MS);

    let dir = format!("{dir}-of-other");
    run(&cluster, &format!("backup {dir} --topic other")).await;
    run(&cluster, "topic purge other --yes").await;
    let purged = failed(&pubsub(&cluster, &["restore", &dir]).await, 1);
    assert!(purged.contains("2 deleted record(s) were not restored"));
}
