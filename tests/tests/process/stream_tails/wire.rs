//! Streams with short events.

use super::*;

#[tokio::test(flavor = "multi_thread")]
async fn a_compact_stream_has_an_id_at_once_and_resumes_from_it() {
    let it = Fixture::new(48).await;
    let query = "format=compact&from=latest&key=ann";
    let mut stream = it.open(query, "").await;
    let start = stream.next(scaled(TIMEOUT)).await.unwrap().unwrap();
    assert!(start.kind == "start" && start.id.len() < 80, "{start:?}");
    let control = stream.next_of("control", scaled(TIMEOUT)).await.unwrap();
    assert_eq!(control.data, json!({"lag": 0}));

    it.publish(vec![json!({"key": "ann", "value": 1}); 3]).await;
    let mut resumed = it.open(query, &start.id).await;
    let first = next_record(&mut resumed).await;
    assert_eq!(first["offset"], 0);

    let appended = format!("{}~{}:0", start.id, first["partition"]);
    for id in [&resumed.last_id, &appended] {
        expect_offsets(&mut it.open("", id).await, [1, 2]).await;
    }
}
