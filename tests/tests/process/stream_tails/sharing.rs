//! Long polls and streams with a consumer id at a tail.

use super::*;
use futures::future::join_all;

#[tokio::test(flavor = "multi_thread")]
async fn a_crowd_of_polls_waits_at_one_tail_and_each_gets_its_key() {
    let it = Fixture::new(3).await;
    let polls = join_all((0..40).map(async |key| {
        let query = format!("from_offset=0&key={key}&timeout_ms=20000");
        let polled = it.topic.poll(1, &query).await.unwrap().expect(200);
        assert_eq!(polled["records"][0]["value"], key, "{polled}");
        assert_eq!(polled["records"][1], Value::Null, "{polled}");
    }));
    let publish = async {
        it.await_metric("streams_at_tail", 32).await;
        for key in 0..40 {
            it.publish(vec![json!({"key": key.to_string(), "value": key})])
                .await;
        }
    };

    tokio::join!(polls, publish);
    it.await_metric("stream_tails", 0).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stream_with_a_consumer_id_commits_its_last_event_id_at_the_tail() {
    let it = Fixture::new(1).await;
    let mut stream = it.open_at_tail("consumer_id=c").await;
    it.publish(vec![json!({"value": 1}); 3]).await;
    expect_offsets(&mut stream, 0..3).await;
    let _resumed = it.open("consumer_id=c", &stream.last_id).await;

    eventually("the records are committed", TIMEOUT, async || {
        let polled = it.topic.poll(1, "consumer_id=c&timeout_ms=0").await?;
        ensure!(polled.json()["committed"] == 2, "{polled}");
        Ok(())
    })
    .await;
    it.await_metric("streams_at_tail", 2).await;
}
