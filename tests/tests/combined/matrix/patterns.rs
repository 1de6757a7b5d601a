//! A topic pattern matches only what the caller may read, and does not reveal the rest.

use super::principals::{Account, READ};
use super::world::{Role, World};
use crate::caller::{NO_BODY, until};
use anyhow::ensure;
use serde_json::json;

#[tokio::test(flavor = "multi_thread")]
async fn a_pattern_reveals_nothing_without_a_grant() {
    let world = World::get().await;
    let prefix = world.unique("matched");
    let (hidden, open) = (format!("{prefix}.hidden"), format!("{prefix}.open"));
    for topic in [&hidden, &open] {
        world.create_topic(topic, false).await.unwrap();
        world.publish(topic).await.unwrap();
    }
    let pattern = format!("{prefix}.*");
    let grants = [("topics", &*open, READ), ("groups", &*pattern, READ)];
    let caller = Account::create(&world, &grants).await.unwrap().caller;
    let via = world.broker(Role::Neither);

    let poll = format!("GET /poll?topics={pattern}&timeout_ms=1000");
    let member =
        json!({"topics": pattern, "group_id": format!("{prefix}.a"), "consumer_id": "one"});
    let take = json!({"topics": pattern, "group_id": format!("{prefix}.b"), "timeout_ms": 1000});
    for (operation, body) in [
        (poll.as_str(), NO_BODY),
        ("POST /subscribe", &member),
        ("POST /take", &take),
    ] {
        let shown = until("the open topic is shown", async || {
            let text = caller.call(via, operation, body).await?.to_string();
            assert!(!text.contains(&hidden), "{operation}: {text}");
            ensure!(text.contains(&open), "{operation}: {text}");
            Ok(())
        });
        shown.await.unwrap();
    }

    // Topics are selected in the order of their names, so the hidden one would come first.
    let path = format!("/stream?topics={pattern}&from=earliest");
    let mut stream = caller.stream(via, &path).await.unwrap();
    let mut text = String::new();
    while !text.contains("event: record") {
        let chunk = stream.chunk().await.unwrap().unwrap();
        text += &String::from_utf8_lossy(&chunk);
    }
    assert!(text.contains(&open) && !text.contains(&hidden), "{text}");

    // A pattern that matches only a hidden topic is like one that matches nothing.
    let poll = format!("GET /poll?topics={prefix}.h*&timeout_ms=0");
    let empty = caller.call(via, &poll, NO_BODY).await.unwrap().to_string();
    assert!(!empty.contains(&hidden), "{empty}");
}
