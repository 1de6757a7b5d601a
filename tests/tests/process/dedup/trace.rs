//! The `traceparent` of a publish becomes a header of its records.

use super::*;

const PARENT: &str = "00-0123456789abcdef0123456789abcdef-0123456789abcdef-01";

fn traced(content: Content) -> Content {
    content
        .with("traceparent", PARENT)
        .with("tracestate", "vendor=1")
}

fn context(record: &Value) -> [Option<&str>; 2] {
    ["traceparent", "tracestate"].map(|name| record["headers"][name].as_str())
}

#[tokio::test(flavor = "multi_thread")]
async fn every_form_of_body_gets_the_context_unless_it_is_invalid_or_does_not_fit() {
    let cluster = CLUSTER.get().await;
    let topic = Topic::create(&cluster, 1, "traced", "rf=1&max_record_bytes=2000").await;
    let own = json!({"records": [{"value": 1, "headers": {"a": 1}}, {"value": 1, "headers": {"traceparent": "own"}}]});
    for content in [
        traced(Content::of("text/plain", "text")),
        traced(Content::of(NDJSON, "{\"value\":1}")),
        traced(body(&json!({"value": 1, "kafka": {"timestamp_ms": 5}}))),
        traced(batch(Some(Producer {
            id: uuid::Uuid::new_v4(),
            epoch: 0,
            first_sequence: 0,
        }))),
        traced(body(&own)),
        traced(Content::of("application/octet-stream", vec![0; 2_000])),
        body(&json!({"value": 1}))
            .with("traceparent", "00-invalid")
            .with("tracestate", "vendor=1"),
    ] {
        topic.post(2, "", content).await.unwrap().expect(200);
    }
    let stored = await_records(&topic, 1, 9).await;
    let mut expected = vec![[Some(PARENT), Some("vendor=1")]; 6];
    expected.extend([[Some("own"), None], [None; 2], [None; 2]]);
    assert_eq!(stored.iter().map(context).collect::<Vec<_>>(), expected);
    assert_eq!(stored[5]["headers"]["a"], 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_repeat_may_have_another_context() {
    let cluster = CLUSTER.get().await;
    let topic = Topic::create(&cluster, 1, "spans", "rf=1").await;
    send(&topic, 1, "", "a", &traced(body(&json!({"value": 1}))))
        .await
        .expect(200);
    for repeat in [
        json!({"value": 1}),
        json!({"value": 1, "headers": {"traceparent": "other"}}),
    ] {
        assert_eq!(
            send(&topic, 2, "", "a", &body(&repeat)).await.expect(200)["duplicate"],
            true
        );
    }
    assert_eq!(
        context(&await_records(&topic, 1, 1).await[0])[0],
        Some(PARENT)
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn the_context_survives_a_delay_a_retry_a_dead_letter_and_a_redrive() {
    let cluster = CLUSTER.get().await;
    let topic = Topic::create(&cluster, 1, "jobs", "rf=3").await;
    let group = unique("workers");
    let call = async |method: &str, path: &str, mut request: Value| {
        request["topic"] = json!(topic.name);
        Http::new()
            .send(method, &format!("{}{path}", cluster.url(1)), body(&request))
            .await
            .unwrap()
    };
    let take = async || {
        let job = eventually("the job is delivered", WAIT_MAX, async || {
            let taken = call(
                "POST",
                "/take",
                json!({"group_id": group, "timeout_ms": 1_000}),
            )
            .await;
            ensure!(
                taken.status == 200 && taken.json()["records"][0].is_object(),
                "{taken}"
            );
            Ok(taken.json()["records"][0].take())
        });
        let job = job.await;
        assert_eq!(context(&job), [Some(PARENT), Some("vendor=1")], "{job}");
        job["receipt"].clone()
    };
    topic
        .post(2, "?delay_ms=1", traced(body(&json!({"value": 1}))))
        .await
        .unwrap()
        .expect(202);
    let retry = json!({"group_id": group, "retry": [take().await], "delay_ms": 0});
    call("POST", "/ack", retry).await.expect(200);
    call(
        "POST",
        "/ack",
        json!({"group_id": group, "dead": [take().await]}),
    )
    .await
    .expect(200);
    eventually("the dead letter is redriven", WAIT_MAX, async || {
        let answer = call("POST", &format!("/groups/{group}/redrive"), json!({})).await;
        ensure!(
            answer.status == 200 && answer.json()["redriven"] == 1,
            "{answer}"
        );
        Ok(())
    })
    .await;
    take().await;
}
