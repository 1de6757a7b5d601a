//! Tests of the controls of a work queue: listing unfinished jobs, retrying a job immediately,
//! pausing, the concurrency limit, backoff, and the total lag.

mod jobs;

use super::*;
use pubsub_tests::cluster::process::binary;

impl Group<'_> {
    async fn get(&self, via: u32, what: &str, query: &str) -> Answer {
        let url = self.topic.cluster.url(via);
        self.http
            .get(&format!(
                "{url}/groups/{}/{what}?topic={}{query}",
                self.name, self.topic.name
            ))
            .await
            .unwrap()
    }

    async fn retry(&self, via: u32, jobs: Value) -> Value {
        let url = format!("{}/groups/{}/retry", self.topic.cluster.url(via), self.name);
        let body = json!({"topic": self.topic.name, "jobs": jobs});
        self.http.post_json(&url, &body).await.unwrap().expect(200)["retried"].clone()
    }

    async fn totals(&self, via: u32) -> Value {
        let total = self.get(via, "lag", "").await.expect(200);
        json!([total["lag"], total["backlog"], total["paused"]])
    }

    /// Sends a `/take` request, and runs `wake` once the broker reports that request as waiting for
    /// jobs. Returns the response to the request.
    async fn woken_by(&self, wake: impl Future<Output = ()>) -> Value {
        let (taken, ()) = tokio::join!(self.take(3, 10, 15_000), async {
            eventually("the worker waits", WAIT_MAX, async || {
                ensure!(self.described().await["work"][0]["waiting_workers"] == 1);
                Ok(())
            })
            .await;
            wake.await;
        });
        taken
    }

    /// Runs `pubsub group COMMAND NAME OPTIONS`, and returns what it prints.
    async fn cli(&self, command: &str, options: &str) -> String {
        String::from_utf8(self.cli_output(command, options).await.stdout).unwrap()
    }

    async fn cli_output(&self, command: &str, options: &str) -> std::process::Output {
        let mut pubsub = tokio::process::Command::new(binary("pubsub"));
        pubsub
            .args(["group", command, &self.name])
            .args(options.split_whitespace());
        let output = pubsub
            .env("PUBSUB_BROKERS", self.topic.cluster.url(2))
            .output()
            .await
            .unwrap();
        assert!(output.status.success(), "{output:?}");
        output
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn failed_jobs_are_listed_and_retried_now_in_the_order_of_their_keys() {
    let cluster = CLUSTER.get().await;
    let topic = Topic::create(&cluster, 1, &unique("work"), "rf=3").await;
    let group = Group::of(&topic);
    let of = format!("--topic {}", topic.name);
    let records = ["a", "a", "b", "c"].map(|key| json!({"key": key, "value": 1}));
    topic
        .post(
            1,
            "",
            Content::json(json!({"records": records}).to_string()),
        )
        .await
        .unwrap()
        .expect(200);
    let options = format!(
        "{of} --ack-wait 1h --backoff-initial 1h --backoff-multiplier 1.5 --backoff-max 1d"
    );
    assert!(
        group
            .cli("set", &options)
            .await
            .contains("1h, multiplied by 1.5")
    );
    let taken = group.take(1, 10, 15_000).await;
    assert_eq!(offsets(&taken), [0, 2, 3]);
    group
        .ack(
            2,
            json!({"retry": receipts(&taken)[..2], "reason": "smtp\u{1b}[0m\n421"}),
        )
        .await
        .expect(200);

    let mut first = group.get(2, "jobs", "&limit=2").await.expect(200);
    let due_ms = first["jobs"][0]
        .as_object_mut()
        .unwrap()
        .remove("next_attempt_ms")
        .unwrap();
    assert!(due_ms.as_i64().unwrap() >= taken["records"][0]["ts_ms"].as_i64().unwrap() + 3_599_000);
    let failed = json!({"partition": 0, "offset": 0, "state": "waiting", "attempts": 1, "last_error": "smtp\u{1b}[0m\n421"});
    assert_eq!(first["jobs"][0], failed);
    let last = group
        .get(
            3,
            "jobs",
            &format!("&after={}", first["next"].as_str().unwrap()),
        )
        .await
        .expect(200);
    assert_eq!(
        last["jobs"],
        json!([{"partition": 0, "offset": 3, "state": "in_flight", "attempts": 1}])
    );
    assert_eq!(last.get("next"), None);
    group
        .get(1, "jobs", "&after=x")
        .await
        .expect_problem(422, "VALIDATION_FAILED");
    let table = group.cli("jobs", &format!("{of} --state waiting")).await;
    assert!(
        table.contains(r"smtp\u001b[0m\n421") && table.lines().count() == 3,
        "{table}"
    );

    let selected = json!([{"partition": 0, "offset": 0}, {"partition": 0, "offset": 3}]);
    let again = group
        .woken_by(async { assert_eq!(group.retry(1, selected).await, 1) })
        .await;
    assert_eq!(
        (offsets(&again), &again["records"][0]["attempt"]),
        (vec![0], &json!(2))
    );
    assert_eq!(group.cli("retry", &of).await, "1 job(s) are due now\n");
    assert_eq!(offsets(&group.take(1, 10, 15_000).await), [2]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_group_is_limited_paused_and_resumed_and_its_lag_reaches_zero() {
    let cluster = CLUSTER.get().await;
    let topic = Topic::create(&cluster, 1, &unique("work"), "rf=1&partitions=3").await;
    let group = Group::of(&topic);
    for partition in 0..3 {
        let records =
            json!({"records": [{"key": "wanted", "value": 1}, {"key": "other", "value": 2}]});
        let query = format!("?partition={partition}");
        topic
            .post(1, &query, Content::json(records.to_string()))
            .await
            .unwrap()
            .expect(200);
    }
    assert_eq!(
        group.totals(1).await,
        json!([6, 6, false]),
        "the group does not exist yet"
    );
    group
        .set(json!({"max_in_flight": 1, "ack_wait_ms": 600_000, "filter": [{"equals": "wanted"}]}))
        .await;
    let first = group.take(1, 10, 15_000).await;
    let limited = group.take(2, 10, 0).await;
    assert_eq!(
        (offsets(&first).len(), &limited["waiting_for"]),
        (1, &json!("open_limit"))
    );

    assert!(
        group
            .cli("pause", "")
            .await
            .contains("1 job(s) are still in flight")
    );
    group
        .ack(3, json!({"done": receipts(&first)}))
        .await
        .expect(200);
    let none = group.take(2, 10, 0).await;
    assert_eq!((offsets(&none).len(), &none["paused"]), (0, &json!(true)));
    eventually("only the wanted jobs are left", WAIT_MAX, async || {
        ensure!(group.totals(3).await == json!([2, 0, true]));
        Ok(())
    })
    .await;
    assert_eq!(
        group.cli("lag", &format!("--topic {}", topic.name)).await,
        "2 (paused)\n"
    );
    let described = group.cli("describe", "").await;
    assert!(
        described.contains(&format!("{}: 2\n", topic.name)) && !described.contains("no consumer"),
        "{described}"
    );
    let member = format!("group_id={}&consumer_id=one&timeout_ms=0", group.name);
    let refused = topic
        .poll(1, &member)
        .await
        .unwrap()
        .expect_problem(409, "CONFLICT");
    assert!(
        refused["detail"].as_str().unwrap().contains("paused"),
        "{refused}"
    );

    let second = group
        .woken_by(async { drop(group.cli("resume", "").await) })
        .await;
    let third = group
        .send(2, "POST", "/take", json!({"done": receipts(&second)}))
        .await
        .expect(200);
    assert_eq!(
        group.totals(2).await,
        json!([1, 1, false]),
        "a job in flight counts"
    );
    group
        .ack(1, json!({"done": receipts(&third)}))
        .await
        .expect(200);
    assert_eq!(group.totals(1).await, json!([0, 0, false]));

    topic.poll(1, &member).await.unwrap().expect(200);
    let path = format!("/groups/{}", group.name);
    group
        .send(1, "PATCH", &path, json!({"paused": true}))
        .await
        .expect_problem(409, "CONFLICT");
    let invalid = group
        .send(1, "PATCH", &path, json!({"backoff_multiplier": 0.5}))
        .await;
    let invalid = invalid.expect_problem(422, "VALIDATION_FAILED")["detail"].to_string();
    assert!(
        invalid.contains("backoff_multiplier") && invalid.contains("1 to 100"),
        "{invalid}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn errors_and_settings_survive_kills_and_a_lost_partition_makes_the_lag_unknown() {
    let cluster = Arc::new(Cluster::ready(Settings::default()).await);
    let topic = Topic::create(&cluster, 1, &unique("work"), "rf=1").await;
    let group = Group::of(&topic);
    publish(&topic, 3_000).await;
    group
        .set(json!({"ack_wait_ms": 600_000, "backoff_initial_ms": 600_000}))
        .await;
    let mut all = Vec::new();
    while all.len() < 3_000 {
        all.extend(receipts(&group.take(1, 1_000, 15_000).await));
    }
    // Fail all 3,000 jobs with a reason that becomes long when it is escaped as JSON. If the
    // coordinator stored the reason separately for each job, its write would exceed the maximum
    // batch size.
    let reason = "\u{1}".repeat(256);
    group
        .ack(1, json!({"retry": all, "reason": reason}))
        .await
        .expect(200);
    assert_eq!(
        group.retry(2, json!([{"partition": 0, "offset": 7}])).await,
        1
    );
    group.set(json!({"paused": true})).await;
    kill_all(&cluster).await;
    eventually(
        "the new coordinator exports the lag and the pause",
        WAIT_MAX,
        async || {
            let mut metrics = String::new();
            for url in cluster.urls() {
                metrics += &group.http.get(&format!("{url}/metrics")).await?.text();
            }
            let labels = format!(r#"{{group="{}",topic="{}"}}"#, group.name, topic.name);
            ensure!(metrics.contains(&format!("pubsub_group_lag{labels} 3000\n")));
            ensure!(metrics.contains(&format!("pubsub_group_paused{labels} 1\n")));
            Ok(())
        },
    )
    .await;
    assert_eq!(
        group.get(1, "jobs", "&limit=1000").await.expect(200)["jobs"][999]["last_error"],
        reason
    );
    group.set(json!({"paused": false})).await;
    assert_eq!(offsets(&group.take(1, 10, 15_000).await), [7]);

    let leader = topic.leader().await;
    cluster.kill9(leader);
    group
        .get(cluster.others(leader)[0], "lag", "")
        .await
        .expect_problem(503, "UNAVAILABLE");
}
