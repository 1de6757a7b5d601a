//! What a running mirror copies, and what it refuses.

use super::{
    WAIT_MAX, assert_read_only, await_committed, await_copy, await_field, call, clusters, command,
    commit, create, done, get, one_broker, output, publish, records, request, run_command,
    start_worker,
};
use anyhow::{Context, ensure};
use pubsub_core::ids::TopicName;
use pubsub_core::mirror::wire::{
    Action, Extension, FRAMED_MEDIA_TYPE, Import, ModeChange, Report, frame,
};
use pubsub_core::record::Batch;
use pubsub_tests::cluster::await_condition::eventually;
use pubsub_tests::cluster::{Cluster, Settings};
use pubsub_tests::http::{Content, Http};
use pubsub_tests::kafka::Connection;
use pubsub_tests::kafka::batch::{self, Record};
use pubsub_tests::kafka::client::Client;
use pubsub_tests::kafka::transactions::{Transactor, Version};
use serde_json::{Value, json};

const POLICY_VIOLATION: i16 = 44;

/// Returns the Kafka error code.
async fn produce(cluster: &Cluster, topic: &str, records: &[Record]) -> i16 {
    let mut connection = Connection::open(cluster.place(1).kafka).await.unwrap();
    let batch = batch::encode(records, None);
    connection.produce(topic, 0, &batch).await.unwrap().0
}

fn keyed(key: &str, value: &str) -> Record {
    Record {
        key: Some(key.into()),
        ..Record::of(value)
    }
}

/// Returns the value of the metric `pubsub_mirror_{name}` for the topic `t`.
async fn metric(cluster: &Cluster, name: &str) -> anyhow::Result<u64> {
    let metrics = request(cluster, "GET /metrics", Value::Null).await?.text();
    let series = format!("pubsub_mirror_{name}{{topic=\"t\"}} ");
    let value = metrics.lines().find_map(|line| line.strip_prefix(&series));
    Ok(value.with_context(|| format!("no {series}"))?.parse()?)
}

/// Returns the time from which retention counts the age of a topic's first batch.
async fn append_time(cluster: &Cluster, topic: &str) -> i64 {
    let export = format!("GET /topics/{topic}/export");
    let answer = request(cluster, &export, Value::Null).await.unwrap();
    Batch::decode(answer.body).unwrap().max_timestamp_ms()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_mirror_has_the_same_offsets_and_bytes_and_refuses_writes() {
    let (source, target) = clusters(one_broker).await;
    create(&source, json!({"name": "mixed", "compression": "zstd"})).await;
    create(&source, json!({"name": "compacted", "compact": true})).await;

    publish(&source, "mixed", 0..200).await;
    let binary = Record {
        headers: vec![("z".to_owned(), Some(vec![0xff])), ("z".to_owned(), None)],
        timestamp_ms: 1_600_000_000_123,
        ..keyed("k", "\u{8}\u{7}")
    };
    for _ in 0..2 {
        let records = std::slice::from_ref(&binary);
        assert_eq!(produce(&source, "mixed", records).await, 0);
    }
    let kafka = source.place(1).kafka;
    let mut transactor = Transactor::init(kafka, "id", Version::One).await.unwrap();
    for (value, commits) in [("aborted", false), ("committed", true), ("aborted", false)] {
        let records = [Record::of(value)];
        assert_eq!(transactor.produce("mixed", 0, &records).await.unwrap().0, 0);
        assert_eq!(transactor.end(commits).await.unwrap(), 0);
    }

    for (key, value) in [("a", "1"), ("b", "2"), ("a", "3"), ("c", "4")] {
        assert_eq!(produce(&source, "compacted", &[keyed(key, value)]).await, 0);
    }
    eventually("compaction has run", WAIT_MAX, async || {
        ensure!(records(&source, "compacted", 0).await?.len() == 3);
        Ok(())
    })
    .await;

    let _worker = start_worker(&source, &target, "mixed,compacted");
    publish(&source, "mixed", 200..201).await;
    for (topic, count) in [("mixed", 204), ("compacted", 3)] {
        eventually("Kafka clients read the same", WAIT_MAX, async || {
            let copied = await_copy(&source, &target, topic, 0).await;
            ensure!(copied.len() == count, "{copied:?}");

            let first = copied[0]["offset"].as_i64().unwrap();
            let mut theirs = Client::new(kafka, None);
            let mut ours = Client::new(target.place(1).kafka, None);
            let theirs = theirs.read_committed(topic, 0, first).await?;
            let ours = ours.read_committed(topic, 0, first).await?;
            ensure!(theirs == ours, "{theirs:?} and {ours:?}");
            Ok(())
        })
        .await;
    }
    assert_eq!(
        append_time(&target, "mixed").await,
        append_time(&source, "mixed").await
    );

    let refused = produce(&target, "mixed", &[Record::of("no")]).await;
    assert_eq!(refused, POLICY_VIOLATION);
    let queue = json!({"topic": "mixed", "group_id": "g"});
    let member = json!({"topic": "mixed", "group_id": "g", "consumer_id": "c"});
    for (operation, body) in [
        ("POST /topics/mixed/publish", json!({"value": 1})),
        ("POST /topics/mixed/publish?delay_ms=1", json!({"value": 1})),
        ("DELETE /topics/mixed/delayed", Value::Null),
        ("POST /admin/topics/mixed/purge", json!({})),
        ("POST /commit", json!({"topic": "mixed", "offset": 0})),
        ("POST /subscribe", member),
        ("POST /take", queue),
    ] {
        assert_read_only(&target, operation, body).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn resets_deletions_settings_partitions_and_dead_letters_carry_over() {
    let (source, target) = clusters(one_broker).await;
    create(&source, json!({"name": "jobs", "retention_ms": 600_000})).await;
    // An operator may have created the topic in the target already.
    create(&target, json!({"name": "jobs"})).await;
    publish(&source, "jobs", 0..10).await;
    commit(&source, "jobs", "readers", 7).await;

    let _worker = start_worker(&source, &target, "jobs");
    await_committed(&target, "readers", 7).await;

    let reset = json!({"topic": "jobs", "to": 3});
    call(&source, "POST /groups/readers/reset", reset).await;
    await_committed(&target, "readers", 2).await;

    call(&source, "DELETE /groups/readers", Value::Null).await;
    await_field(&target, "/groups", "/groups", json!([])).await;

    let patch = json!({"partitions": 2, "retention_ms": null, "max_record_bytes": 5000});
    call(&source, "PATCH /admin/topics/jobs", patch).await;
    let second = "POST /topics/jobs/publish?partition=1";
    call(&source, second, json!({"value": "new"})).await;
    assert_eq!(await_copy(&source, &target, "jobs", 1).await.len(), 1);
    let described = get(&source, "/admin/topics/jobs").await.unwrap();
    let config = described["config"].clone();
    await_field(&target, "/admin/topics/jobs", "/config", config).await;

    create(&source, json!({"name": "failures"})).await;
    let settings = json!({"topic": "jobs", "dead_letter_topic": "failures", "max_attempts": 9});
    call(&source, "PATCH /groups/workers", settings).await;
    let take = json!({"topic": "jobs", "group_id": "workers", "timeout_ms": 15_000});
    let receipt = call(&source, "POST /take", take).await["records"][0]["receipt"].clone();
    let dead = json!({"topic": "jobs", "group_id": "workers", "dead": [receipt]});
    call(&source, "POST /ack", dead).await;

    let letters = "/topics/failures/records";
    await_field(&target, letters, "/records/0/offset", json!(0)).await;
    await_field(&target, "/groups/workers", "/work/0/max_attempts", json!(9)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_empty_topic_with_state_of_its_own_is_not_taken_over() {
    let (source, target) = clusters(one_broker).await;
    for name in ["jobs", "timed"] {
        create(&source, json!({"name": name})).await;
        create(&target, json!({"name": name})).await;
        publish(&source, name, 0..3).await;
    }
    create(&source, json!({"name": "wide", "partitions": 1})).await;
    create(&target, json!({"name": "wide", "partitions": 2})).await;
    let settings = json!({"topic": "jobs", "max_attempts": 9});
    call(&target, "PATCH /groups/workers", settings).await;
    let delay = "POST /topics/timed/publish?delay_ms=3600000";
    call(&target, delay, json!({"value": 1})).await;

    for (name, cause) in [
        ("jobs", "group workers"),
        ("timed", "1 delayed record(s)"),
        ("wide", "2 partitions and the source's only 1"),
    ] {
        let refused = output(&mut command(
            &source,
            &target,
            &["promote", "--topic", name],
        ))
        .await;
        let text = String::from_utf8_lossy(&refused.stderr);
        assert_eq!(refused.status.code(), Some(4), "{text}");
        assert!(text.contains(cause) && text.contains("; delete "), "{text}");
        assert!(!text.contains("promote it as it is"), "{text}");
    }
    await_field(&target, "/groups/workers", "/work/0/max_attempts", json!(9)).await;
    await_field(&target, "/topics/timed/delayed", "/count", json!(1)).await;

    call(&target, "DELETE /groups/workers", Value::Null).await;
    call(&target, "DELETE /topics/timed/delayed", Value::Null).await;
    let _worker = start_worker(&source, &target, "*");
    for name in ["jobs", "timed"] {
        assert_eq!(await_copy(&source, &target, name, 0).await.len(), 3);
    }

    let status = done(&mut command(&source, &target, &["status", "-o", "json"])).await;
    assert_eq!(status["other_topics"], json!(["wide"]));
    let status = output(&mut command(&source, &target, &["status"])).await;
    let text = String::from_utf8_lossy(&status.stdout);
    assert!(text.contains("nothing is copied to them: wide"), "{text}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_mirror_follows_the_log_start_and_counts_what_expired_uncopied() {
    let (source, target) = clusters(one_broker).await;
    let purge = async |before: u64| {
        let body = json!({"before_offset": before});
        call(&source, "POST /admin/topics/t/purge", body).await;
    };
    let await_start = async |offset: u64| {
        let start = "/partitions/0/log_start";
        await_field(&target, "/admin/topics/t", start, json!(offset)).await;
    };
    create(&source, json!({"name": "t"})).await;
    publish(&source, "t", 0..10).await;
    purge(2).await;

    let mut worker = start_worker(&source, &target, "t");
    await_start(2).await;
    let has_snapshot = "/mirror/copy/has_snapshot";
    await_field(&target, "/admin/topics/t", has_snapshot, json!(true)).await;
    purge(5).await;
    await_start(5).await;
    assert_eq!(await_copy(&source, &target, "t", 0).await.len(), 5);

    worker.kill().await.unwrap();
    publish(&source, "t", 10..20).await;
    purge(13).await;

    // Report as a worker that is an hour behind would. The killed one's last report may arrive later.
    let described = get(&target, "/admin/topics/t").await.unwrap();
    let behind = ModeChange {
        topic: TopicName::try_from("t").unwrap(),
        action: Action::Report {
            generation: described["mirror"]["generation"].as_u64().unwrap(),
            report: Report {
                lag_records: Some(10),
                snapshot_age_ms: Some(3_600_000),
                ..Report::default()
            },
        },
    };
    eventually("the metrics show the lag", WAIT_MAX, async || {
        call(
            &target,
            "POST /admin/mirrors",
            json!({"changes": [&behind]}),
        )
        .await;
        let lag = metric(&target, "lag_records").await?;
        let age = metric(&target, "snapshot_age_seconds").await?;
        ensure!(lag == 10 && (3_600..7_200).contains(&age), "{lag}, {age} s");
        Ok(())
    })
    .await;

    let _worker = start_worker(&source, &target, "t");
    await_start(13).await;
    assert_eq!(await_copy(&source, &target, "t", 0).await.len(), 7);

    eventually("the metrics show no lag", WAIT_MAX, async || {
        let lag = metric(&target, "lag_records").await?;
        let age = metric(&target, "snapshot_age_seconds").await?;
        ensure!(lag == 0 && age < 60, "{lag}, {age} s");
        Ok(())
    })
    .await;

    let expired = "/mirrors/t/expired_records";
    await_field(&target, "/healthz/cluster", expired, json!(3)).await;
    let health = get(&target, "/healthz/cluster").await.unwrap();
    assert!(health["warnings"].to_string().contains("3 record(s)"));
    assert_eq!(metric(&target, "expired_records_total").await.unwrap(), 3);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_recreated_source_stops_only_its_own_mirror() {
    let (source, target) = clusters(one_broker).await;
    for name in ["gone", "kept"] {
        create(&source, json!({"name": name})).await;
        publish(&source, name, 0..3).await;
    }
    let _worker = start_worker(&source, &target, "*");
    let copied = await_copy(&source, &target, "gone", 0).await;

    call(&source, "DELETE /admin/topics/gone", Value::Null).await;
    create(&source, json!({"name": "gone"})).await;
    publish(&source, "gone", 100..110).await;
    eventually("the status names the cause", WAIT_MAX, async || {
        let status = done(&mut command(&source, &target, &["status", "-o", "json"])).await;
        let problem = status["topics"][0]["mirror"]["copy"]["problem"].to_string();
        ensure!(problem.contains("delete the topic"), "{status}");
        Ok(())
    })
    .await;

    publish(&source, "kept", 3..6).await;
    assert_eq!(await_copy(&source, &target, "kept", 0).await.len(), 6);
    assert_eq!(records(&target, "gone", 0).await.unwrap(), copied);

    // The promotion fails before it has frozen anything.
    let refused = output(&mut command(&source, &target, &["promote"])).await;
    assert_eq!(refused.status.code(), Some(4), "{refused:?}");
    publish(&source, "kept", 6..7).await;

    call(&target, "DELETE /admin/topics/gone", Value::Null).await;
    assert_eq!(await_copy(&source, &target, "gone", 0).await.len(), 10);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_mirror_does_not_expire_what_its_source_keeps() {
    let (source, target) = clusters(one_broker).await;
    create(&source, json!({"name": "t"})).await;
    publish(&source, "t", 0..3).await;
    let mut worker = start_worker(&source, &target, "t");
    await_copy(&source, &target, "t", 0).await;
    worker.kill().await.unwrap();

    let patch = json!({"retention_ms": 1_000});
    call(&target, "PATCH /admin/topics/t", patch).await;

    // Retention has run once it has deleted records that are younger than the mirror's.
    create(&target, json!({"name": "own", "retention_ms": 1_000})).await;
    publish(&target, "own", 0..3).await;
    let start = "/partitions/0/log_start";
    await_field(&target, "/admin/topics/own", start, json!(3)).await;
    assert_eq!(records(&target, "t", 0).await.unwrap().len(), 3);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_mirror_whose_records_differ_stops_and_is_not_promoted() {
    let (source, target) = clusters(one_broker).await;
    for name in ["t", "other"] {
        create(&source, json!({"name": name})).await;
    }
    let mut worker = start_worker(&source, &target, "t");
    let has_snapshot = "/mirror/copy/has_snapshot";
    await_field(&target, "/admin/topics/t", has_snapshot, json!(true)).await;
    worker.kill().await.unwrap();

    // Give the mirror another topic's records, as if the source had lost and replaced them.
    publish(&source, "other", 100..103).await;
    let exported = request(&source, "GET /topics/other/export", Value::Null).await;
    let described = get(&target, "/admin/topics/t").await.unwrap();
    let part = Import {
        topic: TopicName::try_from("t").unwrap(),
        partition: 0,
        extension: Extension {
            generation: described["mirror"]["generation"].as_u64().unwrap(),
            from: 0,
            next: 3,
            log_start: 0,
        },
    };
    let body = Content::of(FRAMED_MEDIA_TYPE, frame(&[(part, exported.unwrap().body)]));
    let url = format!("{}/mirror/import", target.url(1));
    let imported = Http::new().send("POST", &url, body).await.unwrap();
    assert_eq!(imported.json()["ends"], json!([{"Ok": 3}]));
    publish(&source, "t", 0..5).await;

    let mut worker = start_worker(&source, &target, "t");
    eventually("the status names the offset", WAIT_MAX, async || {
        let described = get(&target, "/admin/topics/t").await?;
        let problem = described["mirror"]["copy"]["problem"].to_string();
        ensure!(problem.contains("offset 2 differs"), "{described}");
        Ok(())
    })
    .await;
    worker.kill().await.unwrap();

    let refused = output(&mut command(&source, &target, &["promote"])).await;
    assert_eq!(refused.status.code(), Some(4), "{refused:?}");
    assert_eq!(records(&target, "t", 0).await.unwrap().len(), 3);
    publish(&source, "t", 5..6).await;

    // Unclean elections replace records in that way, so a topic that allows them is not copied.
    let unclean = json!({"unclean_election": true});
    call(&source, "PATCH /admin/topics/other", unclean).await;
    let promote = ["promote", "--topic", "other"];
    let refused = output(&mut command(&source, &target, &promote)).await;
    let text = String::from_utf8_lossy(&refused.stderr);
    assert_eq!(refused.status.code(), Some(4), "{text}");
    assert!(text.contains("allows unclean elections"), "{text}");
    assert!(text.contains("turn them off for the source"), "{text}");
    let mirror = request(&target, "GET /admin/topics/other", Value::Null).await;
    assert_eq!(mirror.unwrap().status, 404);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_topic_that_is_taken_over_gets_the_replication_factor() {
    let (source, target) = tokio::join!(
        Cluster::ready(one_broker()),
        Cluster::ready(Settings::default())
    );
    for (name, factor) in [("fewer", 1), ("more", 3)] {
        create(&source, json!({"name": name})).await;
        publish(&source, name, 0..3).await;
        create(&target, json!({"name": name, "replication_factor": factor})).await;
    }

    let mut run = run_command(&source, &target, "*");
    let _worker = run.args(["--rf", "2"]).spawn().unwrap();

    for name in ["fewer", "more"] {
        await_copy(&source, &target, name, 0).await;
        let path = format!("/admin/topics/{name}");
        await_field(&target, &path, "/replication_factor", json!(2)).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_topic_that_is_taken_over_learns_that_its_source_has_grown() {
    let (source, target) = clusters(one_broker).await;
    create(&source, json!({"name": "t"})).await;
    call(&source, "PATCH /admin/topics/t", json!({"partitions": 2})).await;
    create(&target, json!({"name": "t", "partitions": 2})).await;

    done(&mut command(&source, &target, &["promote", "--topic", "t"])).await;

    let listing = get(&target, "/admin/mirrors").await.unwrap();
    assert_eq!(listing["topics"][0]["settings"]["grown"], true);
}
