//! Tests two teams that share one Helm release of Pubsub. Each team has its own namespace.

use crate::{NAMESPACE_END_MAX, OTHER_NAMESPACE, release};
use pubsub_tests::brokers::Brokers;
use pubsub_tests::cluster::topic::Topic;
use pubsub_tests::http::Http;
use pubsub_tests::kind::objects::Namespace;
use pubsub_tests::kind::release::Release;
use pubsub_tests::kind::topics::{OPERATOR_DEADLINE, TopicObject, object};
use serde_json::json;
use std::sync::Arc;

async fn records(release: &Arc<Release>, topic: &str) -> usize {
    let read = Http::new()
        .get(&Topic::named(release, topic).url(1, "records?from=earliest"))
        .await;
    read.unwrap().expect(200)["records"]
        .as_array()
        .unwrap()
        .len()
}

async fn delete(namespace: &Namespace, name: &str) {
    let object = TopicObject::named(namespace, name).object();
    namespace.remove(&object).await;
    namespace.wait_gone(&object, OPERATOR_DEADLINE).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs a kind cluster: make kind-test"]
async fn records_pass_to_another_namespace_only_with_consent() {
    let _held = release().await;
    let (one, other) = tokio::join!(
        Namespace::fresh("pubsub-team-a"),
        Namespace::fresh("pubsub-team-b")
    );
    let settings = format!(
        "crds.install=false,operator.watch={{{},{}}}",
        one.name, other.name
    );
    let release = Release::install(OTHER_NAMESPACE, &["--set", &settings]).await;
    TopicObject::ready(&one, "jobs", &json!({})).await;
    TopicObject::ready(
        &one,
        "gift",
        &json!({"deletionPolicy": "Retain", "transferTo": other.name}),
    )
    .await;
    for name in ["jobs.dead", "unmanaged"] {
        Http::new()
            .post(&format!("{}/admin/topics?name={name}", release.url(1)))
            .await
            .unwrap()
            .expect(200);
    }
    let wanted = [
        ("jobs.dead", "NameConflict"),
        ("unmanaged", "ExistsUnmanaged"),
        ("jobs", "NameConflict"),
        ("gift", "NameConflict"),
    ];
    for (name, reason) in wanted {
        Topic::named(&release, name).publish(1, "private").await;
        other
            .apply(&object(name, &json!({"adoptionPolicy": "Adopt"})))
            .await
            .unwrap();
        TopicObject::named(&other, name)
            .wait_condition("Accepted", "False", reason)
            .await;
    }
    for name in ["jobs.dead", "unmanaged"] {
        delete(&other, name).await;
        assert_eq!(
            records(&release, name).await,
            1,
            "{name} was deleted by a namespace that never owned it"
        );
    }

    TopicObject::ready(&one, "jobs.dead", &json!({})).await;
    for name in ["jobs.dead", "jobs", "gift"] {
        delete(&one, name).await;
    }
    for (name, inherited) in [("jobs", 0), ("gift", 1)] {
        TopicObject::named(&other, name).wait_ready().await;
        assert_eq!(records(&release, name).await, inherited, "{name}");
    }
    release.uninstall().await;
    let end = 2 * NAMESPACE_END_MAX;
    tokio::join!(
        release.namespace.delete(end),
        one.delete(end),
        other.delete(end)
    );
}
