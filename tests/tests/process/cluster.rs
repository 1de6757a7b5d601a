//! A cluster of real processes in normal operation and administration: startup, use, restarts, and
//! rejection of invalid setups.

use anyhow::bail;
use base64::Engine;
use pubsub_tests::cluster::await_condition::{eventually, scaled};
use pubsub_tests::cluster::process::{Process, log_tail};
use pubsub_tests::cluster::shared::{Shared, alone};
use pubsub_tests::cluster::topic::{Topic, records_of, unique};
use pubsub_tests::cluster::{BrokerLayout, Cluster, Settings, ids_of, ports};
use pubsub_tests::http::{Content, Http};
use pubsub_tests::workload::load::Load;
use serde_json::{Value, json};
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

static CLUSTER: Shared = Shared::new(Settings::default);

fn storage_key(byte: u8) -> String {
    base64::engine::general_purpose::URL_SAFE.encode([byte; 32])
}

/// Returns the ports and file paths for an additional broker that is not a member of the cluster.
fn stranger(cluster: &Cluster, id: u32, data: &Path) -> BrokerLayout {
    let http = ports::free();
    let peer = ports::free();
    BrokerLayout {
        id,
        http,
        peer,
        kafka: ports::free(),
        api_base: format!("http://{http}"),
        peer_base: format!("http://{peer}"),
        data: data.to_owned(),
        log: cluster.dir().join(unique("stranger")).with_extension("log"),
    }
}

async fn assert_refused(cluster: &Cluster, place: &BrokerLayout, words: &[&str]) {
    let mut process: Process = cluster.start_process(place, &cluster.broker_environment(place));
    let status = process.wait_ended(scaled(Duration::from_secs(15))).await;
    let log = log_tail(&place.log, 0, 100);
    let status = status.unwrap_or_else(|error| panic!("{error:#}\n{log}"));
    assert!(
        !status.success(),
        "it ended with {status}, as if all were well:\n{log}"
    );
    let lower = log.to_lowercase();
    assert!(
        words.iter().any(|word| lower.contains(word)),
        "its log has none of {words:?}:\n{log}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn three_brokers_and_discovery_become_one_cluster_with_the_highest_id_as_controller() {
    let _alone = alone().await;
    let start = Instant::now();
    let cluster = Cluster::ready(Settings::default()).await;
    eprintln!("ready after {:?}", start.elapsed());
    assert_eq!(
        cluster.controller().await.0,
        3,
        "the highest live id wins a Bully election"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_topic_created_through_any_broker_takes_records_through_every_other_at_once() {
    let _alone = alone().await;
    let cluster = CLUSTER.exclusive().await;
    for creator in cluster.ids() {
        let topic = Topic::create(&cluster, creator, "visible", "rf=3").await;
        for (expected, id) in cluster
            .others(creator)
            .into_iter()
            .chain([creator])
            .enumerate()
        {
            let offset = topic.publish(id, format!("through {id}")).await;
            assert_eq!(
                offset,
                u64::try_from(expected).unwrap(),
                "created on {creator}, published on {id}"
            );
            // Read-your-writes: the broker that acknowledged the record also returns it.
            let query = format!("from_offset={offset}&timeout_ms=2000");
            let read = topic.poll(id, &query).await.unwrap().expect(200);
            assert_eq!(
                read["records"][0]["value"],
                format!("through {id}"),
                "broker {id} answered {read}"
            );
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn brokers_serve_each_others_clients_while_one_after_the_other_is_restarted() {
    let _alone = alone().await;
    let cluster = Arc::new(Cluster::ready(Settings::default()).await);
    let topic = Topic::create(&cluster, 1, "restarted", "rf=3&min_isr=3").await;
    let mut published = 0;
    for restarted in [0, 1, 3, 2] {
        if restarted > 0 {
            cluster.restart(restarted);
            cluster.wait_ready().await;
        }
        for via in cluster.ids() {
            let step = format!("after {restarted}, through {via}");
            assert_eq!(topic.publish(via, published).await, published, "{step}");
            published += 1;
            let kept = topic
                .commit(via, &format!("group-{published}"), "one", -1)
                .await
                .unwrap();
            assert_eq!(kept.status, 200, "{step}: {kept:?}");
            use_forwarded_operations(&cluster, via, &format!("made-{published}")).await;
        }
    }
}

/// Makes each kind of change through broker `via`, and reads a partition of which that broker has
/// no replica.
async fn use_forwarded_operations(cluster: &Cluster, via: u32, name: &str) {
    let send = async |operation: String, body: Value, status: u16| {
        let (method, path) = operation.split_once(' ').unwrap();
        let content = if body.is_null() {
            Content::default()
        } else {
            Content::json(body.to_string())
        };
        Http::new()
            .send(method, &format!("{}{path}", cluster.url(via)), content)
            .await
            .unwrap()
            .expect(status)
    };
    let other = cluster.others(via)[0];
    let topic = format!("/admin/topics/{name}");
    let none = Value::Null;
    let owner = json!({"kind": "Topic", "namespace": "shop", "name": name, "uid": "a&b"});
    for created in [true, false] {
        let request = json!({"name": name, "rf": 1, "owner_id": other, "owner": owner});
        assert_eq!(
            send("POST /admin/topics?wait=ready".into(), request, 200).await["created"],
            created
        );
    }
    let batch = json!({"topics": [{"name": format!("{name}-a")}, {"name": name, "partitions": 2}, {"name": "_ _"}]});
    let results = send("POST /admin/topics:batch".into(), batch, 200).await;
    assert_eq!(
        [0, 1, 2].map(|index| results["results"][index]["status"].clone()),
        [200, 409, 422]
    );

    send(
        format!("POST /topics/{name}/publish"),
        json!({"value": name}),
        200,
    )
    .await;
    for from in ["earliest", "0", "timestamp:1000000000000"] {
        let page = send(
            format!("GET /topics/{name}/records?from={from}"),
            none.clone(),
            200,
        )
        .await;
        assert_eq!(
            (&page["records"][0]["value"], &page["replica_id"]),
            (&json!(name), &json!(other))
        );
    }
    assert!(
        send(
            format!("GET /admin/brokers/{other}/load"),
            none.clone(),
            200
        )
        .await["uptime_ms"]
            .is_u64()
    );

    send(
        format!("PATCH {topic}?owner_uid=another"),
        json!({"retention_ms": 60_000}),
        409,
    )
    .await;
    for retention in [json!(60_000), Value::Null] {
        let altered = send(
            format!("PATCH {topic}?owner_uid=a%26b"),
            json!({"retention_ms": retention}),
            200,
        )
        .await;
        assert_eq!(altered["config"]["retention_ms"], retention);
    }
    send(
        format!("POST {topic}/elect?partition=0&broker_id={other}"),
        none.clone(),
        200,
    )
    .await;
    send(
        format!("POST {topic}/reassign"),
        json!({"moves": [{"partition": 0, "replicas": [other]}]}),
        200,
    )
    .await;
    send(format!("DELETE {topic}/reassign"), none.clone(), 200).await;
    send(format!("DELETE {topic}/replicas/{via}"), none.clone(), 400).await;
    send(format!("DELETE {topic}?if_empty=true"), none.clone(), 409).await;
    assert_eq!(
        send(format!("POST {topic}/replicas/{via}"), none.clone(), 200).await["replica_count"],
        2
    );
    send(format!("DELETE {topic}"), none.clone(), 200).await;
    send(format!("DELETE {topic}-a?if_empty=true"), none.clone(), 200).await;
    send(format!("GET {topic}"), none.clone(), 404).await;
    send(
        format!("DELETE /admin/brokers/{other}/drain"),
        none.clone(),
        200,
    )
    .await;
    send(format!("DELETE /admin/grants/{name}"), none, 404).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_hundred_thousand_records_come_back_in_order_from_every_broker() {
    let _alone = alone().await;
    let cluster = CLUSTER.exclusive().await;
    let topic = Topic::create(&cluster, 1, "bulk", "rf=3").await;
    let start = Instant::now();
    for chunk in 0..20_u64 {
        let via = u32::try_from(chunk % 3).unwrap() + 1;
        let first = topic
            .publish_many(via, (chunk * 5_000..(chunk + 1) * 5_000).map(Value::from))
            .await;
        assert_eq!(first, chunk * 5_000);
    }
    eprintln!("100000 records published in {:?}", start.elapsed());
    for id in cluster.ids() {
        let mut next = 0_u64;
        let start = Instant::now();
        while next < 100_000 {
            let query = format!("from_offset={next}&max_records=1000&timeout_ms=5000");
            let answer = topic.poll(id, &query).await.unwrap().expect(200);
            let records = records_of(&answer).unwrap();
            assert!(!records.is_empty(), "broker {id} has nothing from {next}");
            for record in records {
                assert_eq!(
                    (record.offset, record.value),
                    (next, json!(next)),
                    "broker {id}"
                );
                next += 1;
            }
            assert_eq!(answer["next_offset"], next);
        }
        eprintln!("broker {id} gave 100000 records in {:?}", start.elapsed());
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_long_poll_on_one_broker_wakes_up_when_another_takes_a_record() {
    let _alone = alone().await;
    let cluster = CLUSTER.exclusive().await;
    let topic = Topic::create(&cluster, 1, "wake", "rf=3").await;
    let leader = topic.leader().await;
    for id in cluster.ids() {
        let offset = topic.publish(leader, "before").await;
        let poller = topic.clone();
        let query = format!("from_offset={}&timeout_ms=20000", offset + 1);
        let poll = tokio::spawn(async move { (poller.poll(id, &query).await, Instant::now()) });
        let empty = topic
            .poll(id, &format!("from_offset={}&timeout_ms=100", offset + 1))
            .await
            .unwrap();
        assert_eq!(
            empty.expect(200)["records"],
            json!([]),
            "an empty poll ends at its timeout"
        );
        topic.publish(leader, "wake up").await;
        let published = Instant::now();
        let (answer, woken) = poll.await.unwrap();
        let answer = answer.unwrap().expect(200);
        assert_eq!(answer["records"][0]["value"], "wake up", "broker {id}");
        let late = woken.saturating_duration_since(published);
        assert!(
            late < Duration::from_secs(15),
            "broker {id} waited {late:?}, for the poll's timeout"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn all_brokers_restarted_continue_with_their_data() {
    let _alone = alone().await;
    let cluster = CLUSTER.exclusive().await;
    let topic = Topic::create(&cluster, 2, "kept", "rf=3").await;
    topic.publish_many(1, (0..500).map(Value::from)).await;
    let group = unique("group");
    topic.subscribe(1, &group, "c").await.unwrap().expect(200);
    topic.commit(1, &group, "c", 123).await.unwrap().expect(200);
    let epoch = cluster.controller().await.1;
    for id in cluster.ids() {
        cluster.sigterm(id).await.unwrap();
    }
    for id in cluster.ids() {
        cluster.start_broker(id);
    }
    cluster.wait_ready().await;
    assert!(
        cluster.controller().await.1 > epoch,
        "a new controller has a new epoch"
    );
    let log = topic.equal_log(&cluster.ids()).await;
    assert_eq!(log.len(), 500);
    assert_eq!(topic.publish(3, "next").await, 500);
    let answer = topic.subscribe(2, &group, "c").await.unwrap().expect(200);
    assert_eq!(
        (&answer["committed"], &answer["start_offset"]),
        (&json!(123), &json!(124))
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_running_cluster_needs_no_discovery_and_brokers_with_a_peer_list_rejoin_without_it() {
    let _alone = alone().await;
    let cluster = Arc::new(
        Cluster::ready(Settings {
            static_peers: true,
            ..Settings::default()
        })
        .await,
    );
    let topic = Topic::create(&cluster, 1, "undiscovered", "rf=3").await;
    cluster.kill_discovery();
    assert_eq!(topic.publish(2, "without discovery").await, 0);
    let second = Topic::create(&cluster, 2, "undiscovered", "rf=3").await;
    assert_eq!(second.publish(3, "and a new topic").await, 0);
    for id in cluster.ids() {
        cluster.restart(id);
        cluster.wait_broker_ready(id).await;
    }
    let (_, epoch) = cluster.controller().await;
    assert!(epoch > 0);
    assert_eq!(topic.publish(1, "after restarts").await, 1);
    assert_eq!(topic.equal_log(&cluster.ids()).await.len(), 2);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_discovery_service_that_forgot_everything_is_filled_again_by_the_brokers() {
    let _alone = alone().await;
    let cluster = CLUSTER.exclusive().await;
    let http = Http::new();
    let list = format!("{}/brokers", cluster.discovery_url());
    let expected: Vec<(u32, String)> = cluster
        .ids()
        .into_iter()
        .map(|id| (id, cluster.place(id).api_base))
        .collect();
    let filled = async || {
        let answer = http.get(&list).await?.expect(200);
        let brokers = answer["brokers"].as_array().cloned().unwrap_or_default();
        let mut known: Vec<(u32, String)> = Vec::new();
        for broker in &brokers {
            let id = u32::try_from(broker["broker_id"].as_u64().unwrap_or_default())?;
            known.push((
                id,
                broker["api_base"].as_str().unwrap_or_default().to_owned(),
            ));
        }
        known.sort();
        if known == expected {
            Ok(())
        } else {
            bail!("it knows {answer}")
        }
    };
    eventually(
        "discovery knows every broker",
        Duration::from_secs(20),
        filled,
    )
    .await;
    let before = cluster.controller().await;
    cluster.kill_discovery();
    cluster.start_discovery();
    eventually(
        "a restarted discovery knows every broker",
        Duration::from_secs(30),
        filled,
    )
    .await;
    assert_eq!(
        cluster.controller().await,
        before,
        "an empty map from discovery changes nothing"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_second_process_on_the_same_data_directory_is_refused() {
    let _alone = alone().await;
    let cluster = CLUSTER.exclusive().await;
    let place = stranger(&cluster, 2, &cluster.place(2).data);
    assert_refused(
        &cluster,
        &place,
        &[
            "in use",
            "another process",
            "another running process",
            "lock",
        ],
    )
    .await;
    cluster.wait_ready().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_broker_with_another_id_is_refused_on_a_foreign_volume() {
    let _alone = alone().await;
    let cluster = CLUSTER.exclusive().await;
    cluster.kill9(2);
    let place = stranger(&cluster, 7, &cluster.place(2).data);
    assert_refused(
        &cluster,
        &place,
        &["belongs to broker 2", "broker 2", "broker_id"],
    )
    .await;
    cluster.start_broker(2);
    cluster.wait_broker_ready(2).await;
}

fn holds_text(directory: &Path, text: &str) -> bool {
    std::fs::read_dir(directory)
        .unwrap()
        .flatten()
        .any(|entry| match std::fs::read(entry.path()) {
            Ok(bytes) => bytes
                .windows(text.len())
                .any(|window| window == text.as_bytes()),
            Err(_) => entry.path().is_dir() && holds_text(&entry.path(), text),
        })
}

#[tokio::test(flavor = "multi_thread")]
async fn with_a_storage_key_no_payload_reaches_the_disk_and_without_it_the_broker_refuses_to_start()
{
    let _alone = alone().await;
    let key = storage_key(7);
    let environment = vec![("PUBSUB_STORAGE_KEY".to_owned(), key.clone())];
    let cluster = Arc::new(
        Cluster::ready(Settings {
            environment,
            ..Settings::default()
        })
        .await,
    );
    let topic = Topic::create(&cluster, 1, "sealed", "rf=3").await;
    let secret = "a-payload-that-must-not-be-readable";
    let body = json!({"key": "key-of-the-payload", "value": secret, "headers": {"h": "header-of-the-payload"}});
    topic
        .post(2, "", Content::json(body.to_string()))
        .await
        .unwrap()
        .expect(200);
    topic
        .publish_many(2, (0..200).map(|n| json!(format!("{secret} {n}"))))
        .await;
    assert_eq!(topic.equal_log(&cluster.ids()).await.len(), 201);
    cluster.sigterm(2).await.unwrap();
    for text in [secret, "key-of-the-payload", "header-of-the-payload"] {
        assert!(
            !holds_text(&cluster.place(2).data, text),
            "{text:?} lies in plain text on the disk"
        );
        assert!(!cluster.log(2).contains(text), "{text:?} stands in the log");
    }
    for wrong in [storage_key(9), String::new()] {
        cluster.set_environment(2, &[("PUBSUB_STORAGE_KEY", &wrong)]);
        cluster.start_broker(2);
        let ended = cluster.wait_ended(2).await;
        let log = cluster.log(2);
        assert!(
            ended.is_ok_and(|status| !status.success()),
            "it runs with the key {wrong:?}:\n{log}"
        );
        assert!(
            log.to_lowercase().contains("key"),
            "its log does not speak of the key:\n{log}"
        );
        assert!(!log.contains(&key), "the key stands in the log");
    }
    cluster.set_environment(2, &[]);
    cluster.start_broker(2);
    cluster.wait_broker_ready(2).await;
    assert_eq!(topic.equal_log(&cluster.ids()).await[0].value, secret);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_that_is_asked_to_stop_hands_over_and_no_record_is_lost() {
    let _alone = alone().await;
    let cluster = CLUSTER.exclusive().await;
    let topic = Topic::create(&cluster, 1, "handed-over", "rf=3").await;
    let leader = topic.leader().await;
    let load = Load::start(&cluster, &topic, 4, 1);
    load.progress(100).await;
    let start = Instant::now();
    let status = cluster.sigterm(leader).await.unwrap();
    eprintln!(
        "broker {leader} stopped in {:?} with {status}",
        start.elapsed()
    );
    assert!(
        status.success(),
        "an orderly stop ends with 0, not {status}"
    );
    load.progress(100).await;
    let history = load.stop().await;
    history.report("SIGTERM of the leader");
    assert!(
        history.longest_pause() < scaled(Duration::from_secs(5)),
        "{:?}",
        history.longest_pause()
    );
    cluster.start_broker(leader);
    cluster.wait_broker_ready(leader).await;
    history.check(&topic.equal_log(&cluster.ids()).await);
}

#[tokio::test(flavor = "multi_thread")]
async fn brokers_that_all_restart_without_discovery_know_each_other_by_what_they_remember() {
    let _alone = alone().await;
    let cluster = Arc::new(Cluster::ready(Settings::default()).await);
    let topic = Topic::create(&cluster, 1, "remembered", "rf=3").await;
    topic.publish(1, "before").await;
    cluster.kill_discovery();
    for id in cluster.ids() {
        cluster.kill9(id);
    }
    for id in cluster.ids() {
        cluster.start_broker(id);
    }
    cluster.wait_ready().await;
    topic.publish(1, "after").await;
    assert_eq!(topic.equal_log(&cluster.ids()).await.len(), 2);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_subscriber_that_comes_back_through_another_broker_continues_after_its_last_commit() {
    let _alone = alone().await;
    let cluster = CLUSTER.exclusive().await;
    let topic = Topic::create(&cluster, 1, "continued", "rf=3").await;
    topic.publish_many(1, (0..100).map(Value::from)).await;
    topic.settle().await;
    let group = unique("group");
    let mut next = 0_u64;
    for via in [1, 2, 3, 1] {
        let answer = topic
            .subscribe(via, &group, "reader")
            .await
            .unwrap()
            .expect(200);
        assert_eq!(
            answer["start_offset"], next,
            "through broker {via}: {answer}"
        );
        let query = format!("group_id={group}&consumer_id=reader&max_records=10&timeout_ms=3000");
        let answer = topic.poll(via, &query).await.unwrap().expect(200);
        let records = records_of(&answer).unwrap();
        assert_eq!(
            (records.len(), records[0].offset),
            (10, next),
            "through broker {via}: {answer}"
        );
        // Commit only seven of the ten records. The subscription in the next round must start at
        // the eighth record.
        next += 7;
        let committed = i64::try_from(next).unwrap() - 1;
        let answer = topic
            .commit(via, &group, "reader", committed)
            .await
            .unwrap()
            .expect(200);
        assert_eq!(answer["committed"], committed);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_fourth_broker_joins_a_running_cluster_and_can_hold_replicas() {
    let _alone = alone().await;
    let cluster = Arc::new(Cluster::ready(Settings::default()).await);
    let before = cluster.controller_among(&[1, 2, 3]).await;
    cluster.add_broker(4);
    cluster.wait_broker_ready(4).await;
    let after = cluster.controller().await;
    assert_eq!(after, before, "an observer does not take over");
    let topic = Topic::create(&cluster, 4, "four", "rf=4").await;
    assert_eq!(topic.publish(2, "on four").await, 0);
    topic.wait_isr(1, &[1, 2, 3, 4]).await;
    assert_eq!(
        ids_of(&topic.replicas(4).await.unwrap()["isr"]),
        [1, 2, 3, 4]
    );
    assert_eq!(topic.equal_log(&[1, 2, 3, 4]).await.len(), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_broker_that_lost_its_volume_comes_back_empty_and_is_filled_again() {
    let _alone = alone().await;
    let cluster = Arc::new(Cluster::ready(Settings::default()).await);
    let topic = Topic::create(&cluster, 1, "refilled", "rf=3").await;
    topic.publish_many(1, (0..3_000).map(Value::from)).await;
    let leader = topic.leader().await;
    cluster.kill9(leader);
    cluster.wipe(leader);
    cluster.start_broker(leader);
    topic.wait_isr(leader, &cluster.ids()).await;
    let log = topic.equal_log(&cluster.ids()).await;
    assert_eq!(
        log.len(),
        3_000,
        "an empty replica must not lead, and must not empty the others"
    );
    assert_eq!(topic.publish(leader, "next").await, 3_000);
}

#[tokio::test(flavor = "multi_thread")]
async fn one_broker_alone_is_a_cluster() {
    let _alone = alone().await;
    let settings = Settings {
        brokers: 1,
        voters: vec![1],
        discovery: false,
        ..Settings::default()
    };
    let cluster = Arc::new(Cluster::ready(settings).await);
    let topic = Topic::create(&cluster, 1, "alone", "rf=1").await;
    assert_eq!(topic.publish(1, "one").await, 0);
    cluster.restart(1);
    cluster.wait_ready().await;
    assert_eq!(topic.publish(1, "two").await, 1);
    assert_eq!(topic.equal_log(&[1]).await.len(), 2);
}

#[tokio::test(flavor = "multi_thread")]
async fn brokers_without_a_list_of_founders_never_found_a_cluster() {
    let _alone = alone().await;
    let settings = Settings {
        brokers: 2,
        voters: vec![],
        discovery: false,
        static_peers: true,
        ..Settings::default()
    };
    let cluster = Cluster::start(settings);
    let http = Http::new();
    for id in cluster.ids() {
        let url = cluster.url(id);
        eventually("the broker answers", Duration::from_secs(15), async || {
            let answer = http.get(&format!("{url}/livez")).await?;
            if answer.status == 200 {
                Ok(())
            } else {
                bail!("{answer}")
            }
        })
        .await;
    }
    pubsub_tests::cluster::await_condition::fault_lasts(Duration::from_secs(3)).await;
    for id in cluster.ids() {
        let answer = http
            .get(&format!("{}/readyz", cluster.url(id)))
            .await
            .unwrap();
        assert_eq!(
            answer.status, 503,
            "it must wait for its founders: {answer}"
        );
        let answer = http
            .post(&format!("{}/admin/topics?name=early", cluster.url(id)))
            .await
            .unwrap();
        assert_eq!(answer.status, 503, "{answer}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_broker_that_comes_back_is_ready_once_it_is_in_sync_again() {
    let cluster = Arc::new(Cluster::start(Settings::default()));
    cluster.wait_ready().await;
    let topic = Topic::create(&cluster, 1, "returned-to", "rf=3&min_isr=1&wait=ready").await;
    let leader = topic.leader().await;
    let victim = cluster.others(leader)[0];
    cluster.kill9(victim);
    let rest: Vec<u32> = cluster
        .ids()
        .into_iter()
        .filter(|id| *id != victim)
        .collect();
    topic.wait_isr(leader, &rest).await;
    for _ in 0..20 {
        topic
            .publish_many(leader, (0..500).map(|_| json!("x".repeat(1_000))))
            .await;
    }
    cluster.start_broker(victim);
    cluster.wait_broker_ready(victim).await;
    let isr = ids_of(&topic.replicas(victim).await.unwrap()["isr"]);
    assert!(isr.contains(&victim), "ready, and not in sync: {isr:?}");
}

/// Adds `count` topics to the metadata file of a stopped broker. Each topic has an owner field of 4
/// KB, which earlier releases allowed.
fn add_topics(meta: &Path, count: u32) {
    let connection = rusqlite::Connection::open(meta).unwrap();
    let image: Vec<u8> = connection
        .query_row("SELECT image FROM accepted", [], |row| row.get(0))
        .unwrap();
    let mut image: Value = serde_json::from_slice(&image).unwrap();
    let topics = image["topics"].as_object_mut().unwrap();
    let mut rows = connection.prepare("SELECT id, entry FROM topic").unwrap();
    let rows = rows
        .query_map([], |row| {
            Ok((row.get::<_, [u8; 16]>(0)?, row.get::<_, Vec<u8>>(1)?))
        })
        .unwrap();
    for row in rows {
        let (id, entry) = row.unwrap();
        topics.insert(
            uuid::Uuid::from_bytes(id).to_string(),
            serde_json::from_slice(&entry).unwrap(),
        );
    }
    let owner = json!({"note": "x".repeat(4_000)});
    for number in 0..count {
        let config =
            json!({"replication_factor": 1, "min_isr": 1, "compact": false, "owner": owner});
        let entry = json!({"name": format!("old-{number}"), "config": config, "partitions": []});
        topics.insert(uuid::Uuid::from_u128(number.into()).to_string(), entry);
    }
    let text = serde_json::to_vec(&image).unwrap();
    let sum = <sha2::Sha256 as sha2::Digest>::digest(&text);
    connection.execute("DELETE FROM topic", []).unwrap();
    let whole = "UPDATE accepted SET image = ?1, sha256 = ?2, topics = NULL";
    connection.execute(whole, (&text, &sum[..])).unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cluster_whose_metadata_is_larger_than_a_request_starts_and_brings_others_up_to_date() {
    const TOPICS: u32 = 9_000;
    let _alone = alone().await;
    let cluster = Cluster::ready(Settings::default()).await;
    cluster.ids().into_iter().for_each(|id| cluster.kill9(id));
    for id in [2, 3] {
        // Convert the data directory to the previous release's format, so that the test can edit
        // the metadata file. The current format would reject the edit, because it stores a second
        // copy of the metadata and a digest.
        let mut downgrade =
            std::process::Command::new(pubsub_tests::cluster::process::binary("pubsub"));
        assert!(
            downgrade
                .args(["downgrade", "--data"])
                .arg(cluster.place(id).data)
                .status()
                .unwrap()
                .success()
        );
        add_topics(&cluster.place(id).data.join("meta.sqlite"), TOPICS);
    }
    cluster.wipe(1);
    cluster
        .ids()
        .into_iter()
        .for_each(|id| cluster.start_broker(id));
    // Wait only until broker 1 has the metadata, not until it is ready. Readiness also requires
    // that the broker has become a voter again, which this test does not need.
    let listed = eventually(
        "broker 1 has the metadata",
        Duration::from_secs(90),
        async || {
            let answer = Http::new()
                .get(&format!("{}/admin/topics", cluster.url(1)))
                .await?;
            if answer.status == 200 {
                Ok(answer.json())
            } else {
                bail!("{answer}")
            }
        },
    )
    .await;
    assert_eq!(
        listed["topics"].as_array().unwrap().len(),
        usize::try_from(TOPICS).unwrap()
    );
    let one_more = format!("{}/admin/topics?name=one-more&rf=1", cluster.url(1));
    let refused = Http::new().post(&one_more).await.unwrap();
    let problem = refused.expect_problem(409, "CONFLICT");
    assert!(
        problem["detail"]
            .as_str()
            .unwrap()
            .contains("delete unused topics"),
        "{problem}"
    );
    let url = format!("{}/admin/topics/old-7", cluster.url(1));
    Http::new().delete(&url).await.unwrap().expect(200);
}
