//! Fair queues, whose jobs lie far apart in the log.

use super::*;

#[tokio::test(flavor = "multi_thread")]
async fn one_take_has_jobs_of_every_key_up_to_its_limit() {
    let cluster = CLUSTER.get().await;
    let topic = Topic::create(&cluster, 1, &unique("work"), "rf=3").await;
    let group = Group::of(&topic);
    group
        .set(json!({"fair": true, "ordered": false, "max_in_flight_per_key": 2}))
        .await;

    // Together, these batches are larger than the memory that a take reserves.
    for key in ["a", "b", "c", "d", "e", "f", "g"] {
        let records = vec![json!({"key": key, "value": key.repeat(900)}); 1_200];
        let body = Content::json(json!({"records": records}).to_string());
        topic.post(1, "", body).await.unwrap().expect(200);
    }
    let mut held = Vec::new();
    while held.len() < 14 {
        let taken = receipts(&group.take(2, 100, 10_000).await);
        assert!(!taken.is_empty());
        held.extend(taken);
    }
    assert_eq!(group.take(3, 100, 0).await["waiting_for"], "keys");

    group.ack(1, json!({"done": held})).await.expect(200);
    let taken = group.take(2, 100, 10_000).await;
    let expected = (0..7).flat_map(|key| [1_200 * key + 2, 1_200 * key + 3]);
    assert_eq!(offsets(&taken), Vec::from_iter(expected));
    for job in taken["records"].as_array().unwrap() {
        assert_eq!(job["value"], job["key"].as_str().unwrap().repeat(900));
    }
}
