//! Brokers are killed, frozen and cut off while publishers and readers run. No acknowledged record
//! may be lost.

use anyhow::bail;
use pubsub_tests::cluster::await_condition::{eventually, fault_lasts, scaled};
use pubsub_tests::cluster::shared::{Shared, alone};
use pubsub_tests::cluster::topic::{Topic, unique};
use pubsub_tests::cluster::{Cluster, Settings, ids_of};
use pubsub_tests::history::Outcome;
use pubsub_tests::http::{Content, Http};
use pubsub_tests::workload::load::Load;
use pubsub_tests::workload::publisher::publish_once;
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

static CLUSTER: Shared = Shared::new(Settings::with_proxies);

/// The maximum time for which a fault may stop all acknowledgements, before the test's timeout
/// scale is applied. The product's goal is 2 seconds.
const PAUSE_MAX: Duration = Duration::from_secs(8);

fn assert_pause(fault: &str, pause: Duration) {
    assert!(
        pause < scaled(PAUSE_MAX),
        "{fault}: nothing was acknowledged for {pause:?}"
    );
}

/// Kills and restarts one broker while eight publishers and two readers run. Checks that no
/// acknowledged record is lost, and that acknowledgements do not pause for too long.
async fn kill_under_load(
    cluster: &Arc<Cluster>,
    fault: &str,
    victim: impl AsyncFnOnce(&Topic) -> u32,
) {
    let topic = Topic::create(cluster, 1, "killed", "rf=3").await;
    topic.wait_isr(1, &cluster.ids()).await;
    let victim = victim(&topic).await;
    let load = Load::start(cluster, &topic, 8, 2);
    load.progress(200).await;
    cluster.kill9(victim);
    load.progress(200).await;
    cluster.start_broker(victim);
    cluster.wait_broker_ready(victim).await;
    load.progress(100).await;
    let history = load.stop().await;
    history.report(fault);
    history.check(&topic.equal_log(&cluster.ids()).await);
    assert_pause(fault, history.longest_pause());
}

#[tokio::test(flavor = "multi_thread")]
async fn nothing_acknowledged_is_lost_when_the_partition_leader_is_killed() {
    let _alone = alone().await;
    let cluster = CLUSTER.exclusive().await;
    kill_under_load(&cluster, "kill -9 of the leader", async |topic| {
        topic.leader().await
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn nothing_acknowledged_is_lost_when_the_controller_is_killed() {
    let _alone = alone().await;
    let cluster = CLUSTER.exclusive().await;
    kill_under_load(&cluster, "kill -9 of the controller", async |_| {
        cluster.controller().await.0
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn nothing_acknowledged_is_lost_when_a_follower_is_killed() {
    let _alone = alone().await;
    let cluster = CLUSTER.exclusive().await;
    let follower = async |topic: &Topic| {
        let leader = topic.leader().await;
        let controller = cluster.controller().await.0;
        let others = cluster.others(leader);
        others
            .iter()
            .copied()
            .find(|id| *id != controller)
            .unwrap_or(others[0])
    };
    kill_under_load(&cluster, "kill -9 of a follower", follower).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn nothing_acknowledged_is_lost_when_all_brokers_are_killed_at_once() {
    let _alone = alone().await;
    let cluster = CLUSTER.exclusive().await;
    let topic = Topic::create(&cluster, 1, "all-killed", "rf=3").await;
    let load = Load::start(&cluster, &topic, 8, 2);
    load.progress(300).await;
    for id in cluster.ids() {
        cluster.kill9(id);
    }
    for id in cluster.ids() {
        cluster.start_broker(id);
    }
    load.progress(100).await;
    let history = load.stop().await;
    history.report("kill -9 of all");
    cluster.wait_ready().await;
    history.check(&topic.equal_log(&cluster.ids()).await);
}

/// Attempts to create a topic through each of the brokers in `through`, and repeats this until at
/// least one creation is acknowledged. Returns the names of all topics whose creation was
/// acknowledged.
async fn create_somehow(cluster: &Cluster, through: &[u32], name: &str) -> BTreeSet<String> {
    let http = Http::new();
    eventually(
        "a topic can be created",
        Duration::from_secs(20),
        async || {
            let mut created = BTreeSet::new();
            let mut refused = Vec::new();
            for id in through {
                let name = unique(name);
                let url = format!("{}/admin/topics?name={name}&rf=2", cluster.url(*id));
                match http
                    .try_send("POST", &url, Content::default(), Duration::from_secs(3))
                    .await
                {
                    Ok(answer) if answer.status == 200 => drop(created.insert(name)),
                    Ok(answer) => refused.push(format!("broker {id}: {answer}")),
                    Err(error) => refused.push(format!("broker {id}: {error:#}")),
                }
            }
            if created.is_empty() {
                bail!("{refused:?}")
            } else {
                Ok(created)
            }
        },
    )
    .await
}

/// Waits until all brokers list the same topics, including all of `names`.
async fn wait_listed_everywhere(cluster: &Cluster, names: &BTreeSet<String>) {
    let http = Http::new();
    eventually(
        "all brokers list the same topics, the created ones among them",
        Duration::from_secs(20),
        async || {
            let mut lists = Vec::new();
            for id in cluster.ids() {
                let metadata = http
                    .get(&format!("{}/metadata", cluster.url(id)))
                    .await?
                    .expect(200);
                let topics = metadata["topics"].as_object().cloned().unwrap_or_default();
                lists.push((
                    topics.keys().cloned().collect::<BTreeSet<_>>(),
                    metadata["version"].clone(),
                ));
            }
            match lists
                .iter()
                .find(|list| **list != lists[0] || !list.0.is_superset(names))
            {
                None => Ok(()),
                Some(list) => bail!("{:?} lacks some, or differs from {:?}", list, lists[0]),
            }
        },
    )
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_frozen_controller_is_replaced_and_commands_nobody_when_it_wakes_up() {
    let _alone = alone().await;
    let cluster = CLUSTER.exclusive().await;
    let topic = Topic::create(&cluster, 1, "frozen", "rf=3").await;
    let mut names = BTreeSet::from([topic.name.clone()]);
    let (controller, epoch) = cluster.controller().await;
    let rest = cluster.others(controller);
    let load = Load::start(&cluster, &topic, 4, 2);
    load.progress(100).await;
    cluster.sigstop(controller);
    let frozen = Instant::now();
    let (successor, next_epoch) = cluster.controller_among(&rest).await;
    eprintln!("broker {successor} took over after {:?}", frozen.elapsed());
    assert!(next_epoch > epoch);
    names.extend(create_somehow(&cluster, &rest, "while-frozen").await);
    fault_lasts(Duration::from_secs(5).saturating_sub(frozen.elapsed())).await;
    cluster.sigcont(controller);
    load.progress(100).await;
    cluster.wait_ready().await;
    names.extend(create_somehow(&cluster, &[controller], "after-waking").await);
    let history = load.stop().await;
    history.report("SIGSTOP of the controller for 5 s");
    history.check(&topic.equal_log(&cluster.ids()).await);
    wait_listed_everywhere(&cluster, &names).await;
}

/// Calls `make` to cut some links of broker `cut` while clients publish and read, and restores the
/// links after 5 seconds. In the meantime, creates topics through the other brokers, and attempts
/// to create one through broker `cut`.
async fn cut_under_load(
    fault: &str,
    cluster: &Arc<Cluster>,
    cut: u32,
    make: impl FnOnce(&Cluster),
) {
    let topic = Topic::create(cluster, 1, "cut", "rf=3").await;
    let mut names = BTreeSet::from([topic.name.clone()]);
    let rest = cluster.others(cut);
    let load = Load::start(cluster, &topic, 6, 2);
    load.progress(100).await;
    make(cluster);
    let start = Instant::now();
    names.extend(create_somehow(cluster, &rest, "during-the-cut").await);
    // The cut-off broker may accept or reject the request. If it acknowledges the topic, the topic
    // must persist.
    let doubtful = unique("on-the-cut-off-side");
    let url = format!("{}/admin/topics?name={doubtful}&rf=1", cluster.url(cut));
    let answer = Http::new()
        .try_send("POST", &url, Content::default(), Duration::from_secs(2))
        .await;
    if answer.is_ok_and(|answer| answer.status == 200) {
        names.insert(doubtful);
    }
    fault_lasts(Duration::from_secs(5).saturating_sub(start.elapsed())).await;
    cluster.proxies().heal();
    let healed = Instant::now();
    cluster.wait_ready().await;
    let (controller, epoch) = cluster.controller().await;
    eprintln!(
        "{fault}: healed to controller {controller} of epoch {epoch} in {:?}",
        healed.elapsed()
    );
    load.progress(100).await;
    let history = load.stop().await;
    history.report(fault);
    history.check(&topic.equal_log(&cluster.ids()).await);
    wait_listed_everywhere(cluster, &names).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn seed_bug_04_a_controller_cut_off_from_all_others_leaves_one_controller_and_one_history() {
    let _alone = alone().await;
    let cluster = CLUSTER.exclusive().await;
    let controller = cluster.controller().await.0;
    let isolate = |cluster: &Cluster| cluster.proxies().isolate(controller, cluster.ids());
    cut_under_load("controller cut off for 5 s", &cluster, controller, isolate).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_controller_that_sends_but_hears_nothing_is_replaced_without_loss() {
    let _alone = alone().await;
    let cluster = CLUSTER.exclusive().await;
    let controller = cluster.controller().await.0;
    let deafen = |cluster: &Cluster| {
        cluster.proxies().cut(
            cluster
                .others(controller)
                .into_iter()
                .map(|other| (other, controller)),
        );
    };
    cut_under_load("controller deaf for 5 s", &cluster, controller, deafen).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_controller_that_hears_but_sends_nothing_is_replaced_without_loss() {
    let _alone = alone().await;
    let cluster = CLUSTER.exclusive().await;
    let controller = cluster.controller().await.0;
    let mute = |cluster: &Cluster| {
        cluster.proxies().cut(
            cluster
                .others(controller)
                .into_iter()
                .map(|other| (controller, other)),
        );
    };
    cut_under_load("controller mute for 5 s", &cluster, controller, mute).await;
}

/// Deletes and recreates a topic whose only replica is on broker `leader`. The controller's link to
/// that broker is cut in the meantime, so the broker does not learn of the change.
async fn made_anew_unnoticed(cluster: &Cluster, name: &str, via: u32, leader: u32) {
    let http = Http::new();
    let controller = cluster.controller().await.0;
    let url = format!("{}/admin/topics", cluster.url(via));
    eventually(
        "the topic is made anew in time",
        Duration::from_secs(60),
        async || {
            cluster.proxies().heal();
            cluster.wait_ready().await;
            cluster.proxies().cut([(controller, leader)]);
            http.delete(&format!("{url}/{name}")).await?.expect(200);
            let made = http
                .post(&format!("{url}?name={name}&rf=1&owner_id={leader}"))
                .await?;
            if made.status == 200 {
                return Ok(());
            }
            // The controller has already detected that broker `leader` is unreachable, so the
            // creation failed. Restore the link and create the topic, because the next attempt
            // starts by deleting it.
            cluster.proxies().heal();
            cluster.wait_ready().await;
            http.post(&format!("{url}?name={name}&rf=1&owner_id={leader}"))
                .await?
                .expect(200);
            bail!("{made}")
        },
    )
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_record_for_a_topic_that_was_made_anew_never_goes_into_the_deleted_one() {
    let _alone = alone().await;
    let cluster = CLUSTER.exclusive().await;
    let others = cluster.others(cluster.controller().await.0);
    let leader = others[0];
    let via = others[1];
    let topic = Topic::create(&cluster, via, "anew", &format!("rf=1&owner_id={leader}")).await;
    topic.publish(via, "of the deleted topic").await;
    made_anew_unnoticed(&cluster, &topic.name, via, leader).await;
    let published = async {
        let http = Http::new();
        publish_once(&http, &cluster.url(via), &topic.name, "of the new topic").await
    };
    let healed = async {
        fault_lasts(Duration::from_millis(300)).await;
        cluster.proxies().heal();
    };
    let (outcome, ()) = tokio::join!(published, healed);
    cluster.wait_ready().await;
    let log = topic.equal_log(&[leader]).await;
    let values: Vec<&Value> = log.iter().map(|record| &record.value).collect();
    match outcome {
        Outcome::Acked(offset) => {
            assert_eq!((offset, values), (0, vec![&json!("of the new topic")]))
        }
        other => assert!(
            !values.contains(&&json!("of the deleted topic")),
            "{other:?} {values:?}"
        ),
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn seed_bug_01_a_follower_that_was_away_holds_every_record_before_it_may_lead() {
    let _alone = alone().await;
    let cluster = CLUSTER.exclusive().await;
    let topic = Topic::create(&cluster, 1, "away", "rf=3").await;
    topic.wait_isr(1, &cluster.ids()).await;
    let leader = topic.leader().await;
    let follower = cluster.others(leader)[0];
    let load = Load::start(&cluster, &topic, 4, 1);
    load.progress(100).await;
    cluster.kill9(follower);
    load.progress(200).await;
    cluster.start_broker(follower);
    // Keep publishing while the follower catches up. The follower must not skip the records that it
    // missed when the leader sends it newer records.
    load.progress(200).await;
    topic.wait_isr(leader, &cluster.ids()).await;
    cluster.kill9(leader);
    let rest = cluster.others(leader);
    let successor = topic.leader_among(&rest).await;
    load.progress(50).await;
    let history = load.stop().await;
    history.report("follower away, then leader killed");
    let log = topic.equal_log(&rest).await;
    history.check(&log);
    eprintln!("broker {successor} leads; {follower} was away");
    cluster.start_broker(leader);
    cluster.wait_ready().await;
    history.check(&topic.equal_log(&cluster.ids()).await);
}

#[tokio::test(flavor = "multi_thread")]
async fn seed_bug_02_a_replica_added_under_load_joins_the_isr_only_when_it_holds_everything() {
    let _alone = alone().await;
    let cluster = CLUSTER.exclusive().await;
    let topic = Topic::create(&cluster, 1, "grown", "rf=2").await;
    let leader = topic.leader().await;
    let first = topic.replicas(leader).await.unwrap();
    let two = ids_of(&Value::from_iter(
        first["replicas"]
            .as_array()
            .unwrap()
            .iter()
            .map(|replica| replica["broker_id"].clone()),
    ));
    let added = cluster
        .ids()
        .into_iter()
        .find(|id| !two.contains(id))
        .unwrap();
    let load = Load::start(&cluster, &topic, 4, 1);
    load.progress(300).await;
    let base = format!("{}/admin/topics/{}", cluster.url(added), topic.name);
    let url = format!("{base}/replicas?broker_id_to_add={added}");
    Http::new().post(&url).await.unwrap().expect(200);
    let joined = eventually(
        "the added replica joins the ISR",
        Duration::from_secs(30),
        async || {
            let seen = topic.replicas(leader).await?;
            if !ids_of(&seen["isr"]).contains(&added) {
                bail!("{seen}");
            }
            Ok(seen["partitions"][0]["high_watermark"]
                .as_u64()
                .unwrap_or_default())
        },
    )
    .await;
    let what = "a replica in the ISR holds all that was committed when it joined";
    eventually(what, Duration::from_secs(10), async || {
        let (log, _) = topic.local(added, 0).await?;
        if u64::try_from(log.len())? >= joined {
            Ok(())
        } else {
            bail!("{} of {joined}", log.len())
        }
    })
    .await;
    load.progress(100).await;
    let history = load.stop().await;
    history.report("replica added under load");
    history.check(&topic.equal_log(&cluster.ids()).await);
}

#[tokio::test(flavor = "multi_thread")]
async fn seed_bug_03_a_leader_cut_off_from_the_others_acknowledges_nothing_that_is_lost_later() {
    let _alone = alone().await;
    let cluster = CLUSTER.exclusive().await;
    let (controller, _) = cluster.controller().await;
    let leader = cluster.others(controller)[0];
    let topic = Topic::create(&cluster, 1, "zombie", &format!("rf=3&owner_id={leader}")).await;
    assert_eq!(
        topic.leader().await,
        leader,
        "owner_id names the first leader"
    );
    let load = Load::start(&cluster, &topic, 4, 2);
    load.progress(100).await;
    cluster.proxies().isolate(leader, cluster.ids());
    let rest = cluster.others(leader);
    let successor = topic.leader_among(&rest).await;
    assert_ne!(successor, leader);
    // Publish directly to the old leader, which does not know that it was replaced. It must not
    // acknowledge.
    let http = Http::new();
    let outcome = publish_once(
        &http,
        &cluster.url(leader),
        &topic.name,
        "to the old leader",
    )
    .await;
    assert!(
        !matches!(outcome, Outcome::Acked(_)),
        "the cut-off leader acknowledged: {outcome:?}"
    );
    let outcome = publish_once(
        &http,
        &cluster.url(successor),
        &topic.name,
        "to the new leader",
    )
    .await;
    assert!(
        matches!(outcome, Outcome::Acked(_)),
        "the new leader does not acknowledge: {outcome:?}"
    );
    cluster.proxies().heal();
    load.progress(100).await;
    let mut history = load.stop().await;
    history.report("leader cut off");
    let log = topic.equal_log(&cluster.ids()).await;
    history.adopt(&["to the old leader", "to the new leader"]);
    history.check(&log);
}

#[tokio::test(flavor = "multi_thread")]
async fn seed_bug_05_a_topic_outlives_the_controller_that_acknowledged_it() {
    let _alone = alone().await;
    let cluster = CLUSTER.exclusive().await;
    let mut names = BTreeSet::new();
    for _ in 0..3 {
        let (controller, _) = cluster.controller().await;
        let topic = Topic::create(&cluster, controller, "outlives", "rf=3").await;
        cluster.kill9(controller);
        names.insert(topic.name.clone());
        let rest = cluster.others(controller);
        cluster.controller_among(&rest).await;
        topic.leader_among(&rest).await;
        cluster.start_broker(controller);
        cluster.wait_ready().await;
    }
    wait_listed_everywhere(&cluster, &names).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn seed_bug_06_a_commit_outlives_the_leader_that_acknowledged_it() {
    let _alone = alone().await;
    let cluster = CLUSTER.exclusive().await;
    let topic = Topic::create(&cluster, 1, "commits", "rf=3").await;
    topic.publish_many(1, (0..50).map(Value::from)).await;
    let group = unique("group");
    for committed in [9, 19, 29] {
        let leader = topic.leader().await;
        topic
            .subscribe(leader, &group, "c")
            .await
            .unwrap()
            .expect(200);
        topic
            .commit(leader, &group, "c", committed)
            .await
            .unwrap()
            .expect(200);
        cluster.kill9(leader);
        let other = cluster.others(leader)[0];
        let answer = eventually(
            "the group can be joined again",
            Duration::from_secs(20),
            async || {
                let answer = topic.subscribe(other, &group, "c").await?;
                if answer.status == 200 {
                    Ok(answer.json())
                } else {
                    bail!("{answer}")
                }
            },
        )
        .await;
        assert_eq!(answer["committed"], committed, "{answer}");
        cluster.start_broker(leader);
        cluster.wait_ready().await;
    }
}

fn value(text: &str) -> Content {
    Content::json(json!({"value": text}).to_string())
}

#[tokio::test(flavor = "multi_thread")]
async fn seed_bug_09_a_publish_of_unknown_outcome_says_so_and_is_stored_at_most_once() {
    let _alone = alone().await;
    let cluster = CLUSTER.exclusive().await;
    let topic = Topic::create(&cluster, 1, "unknown", "rf=2").await;
    let leader = topic.leader().await;
    let isr = ids_of(&topic.replicas(leader).await.unwrap()["isr"]);
    let follower = isr.iter().copied().find(|id| *id != leader).unwrap();
    assert_eq!(topic.publish(leader, "first").await, 0);
    cluster.sigstop(follower);
    let answer = topic
        .post(leader, "?timeout_ms=300", value("second"))
        .await
        .unwrap();
    let problem = answer.expect_problem(504, "COMMIT_TIMEOUT");
    assert_eq!(problem["ambiguous"], true, "{problem}");
    eventually(
        "the next publish is acknowledged",
        Duration::from_secs(15),
        async || {
            let seen = topic.replicas(leader).await?;
            if ids_of(&seen["isr"]) == isr {
                bail!("the hung follower is in sync: {seen}")
            } else {
                Ok(())
            }
        },
    )
    .await;
    let offset = topic.publish(leader, "third").await;
    assert_eq!(offset, 2, "what was appended before is before it");
    cluster.sigcont(follower);
    let log = topic.equal_log(&isr).await;
    let values: Vec<&Value> = log.iter().map(|record| &record.value).collect();
    assert_eq!(values, ["first", "second", "third"]);
}

/// Freezes a follower, publishes a record, and checks that no broker returns the record to readers.
/// Returns whether the follower was still in the ISR after the reads. If it was not, the check
/// proves nothing, because the record may have been committed without the follower.
async fn read_while_a_follower_hangs(cluster: &Arc<Cluster>) -> bool {
    let topic = Topic::create(cluster, 1, "uncommitted", "rf=3").await;
    let leader = topic.leader().await;
    topic.wait_isr(leader, &cluster.ids()).await;
    assert_eq!(topic.publish(leader, "committed").await, 0);
    let controller = cluster.controller().await.0;
    let others = cluster.others(leader);
    let frozen = others
        .iter()
        .copied()
        .find(|id| *id != controller)
        .unwrap_or(others[0]);
    topic.equal_log(&cluster.ids()).await;
    cluster.sigstop(frozen);
    let start = Instant::now();
    let answer = topic
        .post(leader, "?timeout_ms=200", value("not committed"))
        .await
        .unwrap();
    eprintln!("published {:?} after the freeze: {answer}", start.elapsed());
    let mut reads = Vec::new();
    for id in cluster.others(frozen) {
        let url = topic.url(id, "records?partition=0&from=0");
        reads.push((id, Http::new().get(&url).await.unwrap().expect(200)));
        eprintln!("read broker {id} {:?} after the freeze", start.elapsed());
    }
    let still_in_sync = ids_of(&topic.replicas(leader).await.unwrap()["isr"]).contains(&frozen);
    cluster.sigcont(frozen);
    if still_in_sync {
        answer.expect_problem(504, "COMMIT_TIMEOUT");
        for (id, read) in reads {
            assert_eq!(
                read["records"].as_array().unwrap().len(),
                1,
                "broker {id} shows {read}"
            );
            let ends = (&read["high_watermark"], &read["next_offset"]);
            assert_eq!(ends, (&json!(1), &json!(1)), "broker {id}: {read}");
        }
    }
    assert!(topic.equal_log(&cluster.ids()).await.len() <= 2);
    still_in_sync
}

#[tokio::test(flavor = "multi_thread")]
async fn seed_bug_09_records_that_are_not_committed_are_not_readable() {
    let _alone = alone().await;
    let cluster = CLUSTER.exclusive().await;
    for _ in 0..5 {
        if read_while_a_follower_hangs(&cluster).await {
            return;
        }
        cluster.wait_ready().await;
    }
    panic!("the frozen follower always left the ISR before a broker could be read");
}

async fn timed_publish(topic: &Topic, via: u32, value: &str) -> Duration {
    let start = Instant::now();
    topic.publish(via, value).await;
    start.elapsed()
}

/// Asserts that the publish durations in `taken` are short. The median has a stricter limit than
/// the maximum, because a slow disk may delay a single publish, whereas waiting for a hung broker
/// would delay every publish.
fn assert_quick(mut taken: Vec<Duration>) {
    taken.sort();
    let median = taken[taken.len() / 2];
    let most = taken[taken.len() - 1];
    let quick =
        median < scaled(Duration::from_millis(500)) && most < scaled(Duration::from_secs(2));
    assert!(quick, "publishes took {median:?}, up to {most:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn seed_bug_10_one_hung_follower_does_not_slow_publishes_for_as_long_as_it_hangs() {
    let _alone = alone().await;
    let cluster = CLUSTER.exclusive().await;
    let topic = Topic::create(&cluster, 1, "hung-follower", "rf=3").await;
    let leader = topic.leader().await;
    let controller = cluster.controller().await.0;
    let others = cluster.others(leader);
    let hung = others
        .iter()
        .copied()
        .find(|id| *id != controller)
        .unwrap_or(others[0]);
    cluster.sigstop(hung);
    let start = Instant::now();
    eventually(
        "publishes are quick again",
        Duration::from_secs(10),
        async || {
            let start = Instant::now();
            let outcome =
                publish_once(&Http::new(), &cluster.url(leader), &topic.name, "probe").await;
            let took = start.elapsed();
            let quick =
                matches!(outcome, Outcome::Acked(_)) && took < scaled(Duration::from_millis(500));
            if quick {
                Ok(())
            } else {
                bail!("{outcome:?} after {took:?}")
            }
        },
    )
    .await;
    eprintln!("quick again {:?} after the follower hung", start.elapsed());
    let mut taken = Vec::new();
    for _ in 0..20 {
        taken.push(timed_publish(&topic, leader, "while it hangs").await);
    }
    assert_quick(taken);
    cluster.sigcont(hung);
    topic.equal_log(&cluster.ids()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn seed_bug_11_publishing_elsewhere_does_not_feel_a_hung_controller() {
    let _alone = alone().await;
    let cluster = CLUSTER.exclusive().await;
    let controller = cluster.controller().await.0;
    let rest = cluster.others(controller);
    // Create topics with two replicas until one has no replica on the controller. A few attempts
    // are enough, because the replicas of new topics are spread over all brokers.
    let mut found = None;
    for _ in 0..12 {
        let topic = Topic::create(
            &cluster,
            1,
            "elsewhere",
            &format!("rf=2&owner_id={}", rest[0]),
        )
        .await;
        topic.leader().await;
        if ids_of(&topic.replicas(rest[0]).await.unwrap()["isr"]) == rest {
            found = Some(topic);
            break;
        }
    }
    let topic = found.expect("replicas are spread over all brokers");
    let leader = topic.leader().await;
    topic.publish(leader, "before").await;
    cluster.sigstop(controller);
    let start = Instant::now();
    let mut taken = Vec::new();
    while start.elapsed() < scaled(Duration::from_secs(4)) {
        taken.push(timed_publish(&topic, leader, "meanwhile").await);
    }
    assert_quick(taken);
    cluster.sigcont(controller);
}

#[tokio::test(flavor = "multi_thread")]
async fn seed_bug_12_a_hung_leader_is_replaced_and_a_publish_given_up_on_is_not_stored_twice() {
    let _alone = alone().await;
    let cluster = CLUSTER.exclusive().await;
    let controller = cluster.controller().await.0;
    let leader = cluster.others(controller)[0];
    let topic = Topic::create(
        &cluster,
        1,
        "hung-leader",
        &format!("rf=3&owner_id={leader}"),
    )
    .await;
    assert_eq!(topic.leader().await, leader);
    assert_eq!(topic.publish(leader, "first").await, 0);
    cluster.sigstop(leader);
    let start = Instant::now();
    let direct = topic.url(leader, "publish");
    let http = Http::new();
    let given_up = http
        .try_send(
            "POST",
            &direct,
            value("given up"),
            scaled(Duration::from_secs(1)),
        )
        .await;
    given_up.expect_err("a frozen broker answers nothing");
    let other = cluster.others(leader)[0];
    let offset = eventually(
        "another broker acknowledges",
        Duration::from_secs(10),
        async || match publish_once(&http, &cluster.url(other), &topic.name, "elsewhere").await {
            Outcome::Acked(offset) => Ok(offset),
            outcome => bail!("{outcome:?}"),
        },
    )
    .await;
    eprintln!(
        "acknowledged elsewhere {:?} after the leader hung",
        start.elapsed()
    );
    cluster.sigcont(leader);
    cluster.wait_ready().await;
    let last = topic.publish(other, "last").await;
    let log = topic.equal_log(&cluster.ids()).await;
    let at = |offset: u64| &log[usize::try_from(offset).unwrap()].value;
    assert_eq!(
        (at(0), at(offset), at(last)),
        (&json!("first"), &json!("elsewhere"), &json!("last"))
    );
    let given_up = log
        .iter()
        .filter(|record| record.value == "given up")
        .count();
    assert!(given_up <= 1, "it was stored {given_up} times: {log:?}");
}

/// A leader is paused, and another broker takes over. When the old leader resumes, it receives a
/// retry of a publish that the new leader has already stored. The response must report the publish
/// as a duplicate, and must not reject it.
#[tokio::test(flavor = "multi_thread")]
async fn a_leader_that_wakes_up_replaced_denies_no_record_that_its_successor_has() {
    let _alone = alone().await;
    let cluster = CLUSTER.exclusive().await;
    let topic = Topic::create(&cluster, 1, "denied", "rf=3").await;
    topic.wait_isr(1, &cluster.ids()).await;
    let leader = topic.leader().await;
    let producer = uuid::Uuid::new_v4().to_string();
    let sent = |sequence: u32, end: u32| {
        value(&format!("number {sequence}"))
            .with("producer-id", &producer)
            .with("producer-epoch", "0")
            .with("producer-seq", &sequence.to_string())
            .with("pubsub-expected-offset", &end.to_string())
    };
    topic
        .post(leader, "", sent(0, 0))
        .await
        .unwrap()
        .expect(200);
    cluster.sigstop(leader);
    let next = topic.leader_among(&cluster.others(leader)).await;
    topic
        .publish_many(next, [json!("of another"), json!("of another")])
        .await;
    assert_eq!(
        topic.post(next, "", sent(1, 3)).await.unwrap().expect(200)["offset"],
        3
    );
    // Send the request while the old leader is still paused, so that it arrives before any message
    // about the new leader.
    let asked = tokio::spawn({
        let topic = topic.clone();
        let content = sent(1, 3);
        async move { topic.post(leader, "", content).await }
    });
    fault_lasts(Duration::from_millis(300)).await;
    cluster.sigcont(leader);
    let answer = asked.await.unwrap().unwrap().expect(200);
    assert_eq!(
        (&answer["offset"], &answer["duplicate"]),
        (&json!(3), &json!(true)),
        "{answer}"
    );
}
