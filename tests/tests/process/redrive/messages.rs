//! The warnings and errors that commands print about a queue's jobs and dead letters.

use super::{CLUSTER, Queue};

#[tokio::test(flavor = "multi_thread")]
async fn setting_the_dead_letter_retention_warns_if_retention_groups_override_it() {
    let cluster = CLUSTER.get().await;
    let queue = Queue::create(&cluster, "rf=3").await;
    let (group, topic) = (&queue.group, &queue.topic.name);
    let set = format!("group set {group} --topic {topic} --dead-letter-retention 1h");
    let warning = format!("no effect while the topic {topic}.dead has retention groups");

    let (code, output) = queue.cli(&set).await;
    assert!(code == 0 && !output.contains(&warning), "{output}");

    let alter = format!("topic alter {topic}.dead --retention-group {group} --keep-finished false");
    let (code, output) = queue.cli(&alter).await;
    assert_eq!(code, 0, "{output}");

    let (code, output) = queue.cli(&set).await;
    assert!(code == 0 && output.contains(&warning), "{output}");
}

#[tokio::test(flavor = "multi_thread")]
async fn looking_up_a_job_in_an_empty_partition_reports_that_it_is_empty() {
    let cluster = CLUSTER.get().await;
    let queue = Queue::create(&cluster, "rf=3").await;
    let (group, topic) = (&queue.group, &queue.topic.name);

    let lookup = format!("group job {group} 0:99 --topic {topic}");
    let (code, output) = queue.cli(&lookup).await;
    let cause = format!("partition {topic}/0 is empty");
    assert!(code != 0 && output.contains(&cause), "{output}");
}
