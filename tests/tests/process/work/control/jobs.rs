//! Tests of granted timeouts, snoozing, the rate limit, looking up and cancelling jobs, and the
//! explanations and warnings that come with them.

use super::*;

impl Group<'_> {
    async fn job(&self, offset: u64) -> Answer {
        self.get(1, &format!("jobs/0/{offset}"), "").await
    }

    async fn cancel(&self, offsets: &[u64]) -> Answer {
        let jobs: Vec<Value> = offsets
            .iter()
            .map(|offset| json!({"partition": 0, "offset": offset}))
            .collect();
        let url = format!("{}/groups/{}/cancel", self.topic.cluster.url(3), self.name);
        let body = json!({"topic": self.topic.name, "jobs": jobs});
        self.http.post_json(&url, &body).await.unwrap()
    }

    /// Runs a `pubsub group` command on this queue, and returns its standard error.
    async fn warnings_of(&self, command: &str, options: &str) -> String {
        let options = format!("--topic {} {options}", self.topic.name);
        String::from_utf8(self.cli_output(command, &options).await.stderr).unwrap()
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lower_timeout_and_a_restart_do_not_take_a_job_from_its_worker() {
    let settings = Settings {
        brokers: 1,
        voters: vec![1],
        discovery: false,
        ..Settings::default()
    };
    let cluster = Arc::new(Cluster::ready(settings).await);
    let topic = Topic::create(&cluster, 1, "orders", "rf=1").await;
    let group = Group::of(&topic);
    publish(&topic, 2).await;
    group
        .set(json!({"ack_wait_ms": 600_000, "backoff_initial_ms": 0}))
        .await;
    assert_eq!(offsets(&group.take(1, 1, 15_000).await), [0]);

    group.set(json!({"ack_wait_ms": 1_000})).await;
    cluster.restart(1);
    cluster.wait_ready().await;

    // The second job gets the short timeout after the restart. By the time it is redelivered, the
    // same timeout would have expired for the first job.
    for attempt in [1, 2] {
        let taken = group.take(1, 1, 15_000).await;
        assert_eq!(offsets(&taken), [1]);
        assert_eq!(taken["records"][0]["attempt"], attempt);
    }
    let first = group.get(1, "jobs", "").await.expect(200)["jobs"][0].clone();
    assert_eq!(first["state"], "in_flight", "{first}");
}

#[tokio::test(flavor = "multi_thread")]
async fn one_request_snoozes_retries_and_releases_with_separate_delays() {
    let cluster = CLUSTER.get().await;
    let topic = Topic::create(&cluster, 1, &unique("work"), "rf=3").await;
    let group = Group::of(&topic);
    group.set(json!({"ack_wait_ms": 600_000})).await;
    publish(&topic, 3).await;
    let taken = receipts(&group.take(1, 3, 15_000).await);

    group
        .ack(2, json!({"snooze": [taken[0]]}))
        .await
        .expect_problem(422, "VALIDATION_FAILED");
    let outcomes = json!({
        "snooze": [taken[0]], "snooze_ms": 7_200_000,
        "retry": [taken[1]], "delay_ms": 3_600_000,
        "back": [taken[2]], "max_records": 3,
    });
    let released = group.send(2, "POST", "/take", outcomes).await.expect(200);
    assert_eq!(offsets(&released), [2]);

    let snoozed = group.job(0).await.expect(200);
    let retried = group.job(1).await.expect(200);
    assert_eq!(
        json!([snoozed["state"], snoozed["attempts"], retried["attempts"]]),
        json!(["waiting", 0, 1])
    );
    let due_ms = |job: &Value| job["next_attempt_ms"].as_i64().unwrap();
    assert!(due_ms(&snoozed) - due_ms(&retried) > 3_000_000);

    group.retry(1, json!([{"partition": 0, "offset": 0}])).await;
    let again = group.take(3, 3, 15_000).await;
    assert_eq!(offsets(&again), [0]);
    assert_eq!(again["records"][0]["attempt"], 1);

    let misplaced = json!({"back": receipts(&again), "delay_ms": 5_000});
    let acked = group.ack(1, misplaced).await.expect(200);
    assert!(acked["warnings"].to_string().contains("snooze"), "{acked}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rate_limit_holds_jobs_back_says_so_and_wakes_workers() {
    let cluster = CLUSTER.get().await;
    let topic = Topic::create(&cluster, 1, &unique("work"), "rf=3").await;
    let group = Group::of(&topic);
    publish(&topic, 3).await;
    let options = format!(
        "--topic {} --rate-limit 1/h --backoff-jitter 50 --ack-wait 1h",
        topic.name
    );
    let shown = group.cli("set", &options).await;
    assert!(
        shown.contains("1 record(s) per 1h") && shown.contains("up to 50%"),
        "{shown}"
    );

    assert_eq!(offsets(&group.take(1, 10, 15_000).await), [0]);
    let limited = group.take(2, 10, 0).await;
    assert_eq!(
        json!([limited["waiting_for"], limited["blocked"]["cause"]]),
        json!(["open_limit", "rate_limit"])
    );
    let described = group.cli("describe", "").await;
    assert!(described.contains("reached its rate limit"), "{described}");

    group.set(json!({"rate_period_ms": 400})).await;
    for offset in [1, 2] {
        assert_eq!(offsets(&group.take(3, 10, 15_000).await), [offset]);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn jobs_are_looked_up_and_cancelled_without_dead_letters() {
    let cluster = CLUSTER.get().await;
    let topic = Topic::create(&cluster, 1, &unique("work"), "rf=3").await;
    let group = Group::of(&topic);
    let of = format!("--topic {}", topic.name);
    let records =
        [0, 1, 2].map(|n| json!({"key": "a", "value": {"n": n}, "headers": {"kind": "mail"}}));
    let body = Content::json(json!({"records": records}).to_string());
    topic.post(1, "", body).await.unwrap().expect(200);
    group.job(0).await.expect_problem(404, "GROUP_NOT_FOUND");

    group.set(json!({"ack_wait_ms": 600_000})).await;
    assert_eq!(group.job(0).await.expect(200)["state"], "pending");
    let taken = group.take(1, 10, 15_000).await;
    let blocked = group.job(1).await.expect(200);
    let record = &blocked["record"];
    assert_eq!(
        json!([
            blocked["state"],
            record["key"],
            record["value"],
            record["headers"]
        ]),
        json!(["blocked", "a", {"n": 1}, {"kind": "mail"}])
    );

    for refused in [group.job(3).await, group.cancel(&[2, 3]).await] {
        refused.expect_problem(422, "OFFSET_OUT_OF_RANGE");
    }
    let options = format!("{of} --job 0:0 --job 0:1");
    assert_eq!(
        group.cli("cancel", &options).await,
        "cancelled 2 job(s); 1 in flight will not be interrupted\n"
    );
    let listed = group.cli("jobs", &of).await;
    assert!(listed.contains("in_flight, cancelled"), "{listed}");
    let shown = group.cli("job", &format!("0:0 {of}")).await;
    assert!(
        shown.contains("in_flight, cancelled") && shown.contains(r#"{"n":0}"#),
        "{shown}"
    );

    let late = json!({"dead": receipts(&taken)});
    let next = group.send(2, "POST", "/take", late).await.expect(200);
    assert_eq!(offsets(&next), [2]);
    assert_eq!(group.job(0).await.expect(200)["state"], "finished");
    assert_eq!(group.cancel(&[0, 1]).await.expect(200)["cancelled"], 0);
    assert_eq!((group.committed().await, group.dead().await), (1, vec![]));

    let purge = format!("{}/admin/topics/{}/purge", cluster.url(1), topic.name);
    let purged = group.http.post_json(&purge, &json!({})).await.unwrap();
    purged.expect(200);
    eventually("the record is gone", WAIT_MAX, async || {
        let job = group.job(0).await.expect(200);
        ensure!(
            job["state"] == "removed" && job["record"].is_null(),
            "{job}"
        );
        Ok(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn surprising_settings_succeed_with_a_warning() {
    let cluster = CLUSTER.get().await;
    let topic = Topic::create(&cluster, 1, &unique("work"), "rf=3").await;
    let created = Group::of(&topic).set(json!({"paused": true})).await;
    assert_eq!(
        created["warnings"],
        json!(["the group did not exist, and was created"])
    );

    let group = Group::of(&topic);
    for (command, options, expected) in [
        ("pause", "", "did not exist"),
        ("set", "--from latest", ""),
        ("set", "--from earliest", "already has committed offsets"),
        ("set", "--dead-letter-topic misspelt", "does not exist yet"),
        ("set", "--backoff-initial 1h", "maximum backoff of 600000"),
        ("set", "--backoff-max 2h", ""),
    ] {
        let printed = group.warnings_of(command, options).await;
        let warnings = printed.matches("[WARN] group ").count();
        assert!(
            printed.contains(expected) && warnings == usize::from(!expected.is_empty()),
            "{command} {options}: {printed}"
        );
    }
}
