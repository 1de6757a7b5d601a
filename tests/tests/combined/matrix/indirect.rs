//! Indirect permissions: an action that a broker takes on a principal's behalf needs that
//! principal's grants too.

use super::principals::{ALL, Account, MANAGE, Need, PUBLISH, Principal, READ};
use super::rows::{Operation, rows};
use super::world::{Fixture, Role, World};
use super::{Outcome, assert_all, send};
use crate::caller::{Caller, NO_BODY, items, until};
use anyhow::{Context, Result, ensure};
use pubsub_core::kafka::Api;
use serde_json::{Value, json};

/// Takes a job from `topic` as a worker of the fixture's group, and reports the job as permanently
/// failed.
async fn fail_job(worker: &Caller, via: u32, topic: &str, fixture: &Fixture) -> Result<()> {
    let take =
        json!({"topic": topic, "group_id": fixture.group, "max_records": 1, "timeout_ms": 1_000});
    let job = until("a job", async || {
        worker.call(via, "POST /take", &take).await?["records"]
            .get(0)
            .cloned()
            .context("none")
    });
    let ack = json!({"topic": topic, "group_id": fixture.group, "dead": [job.await?["receipt"]]});
    worker.call(via, "POST /ack", &ack).await.map(drop)
}

/// Waits until the broker has written a failed job's dead letter or has refused to write it.
/// Returns the queue's description.
async fn settled(world: &World, topic: &str, fixture: &Fixture) -> Result<Value> {
    until("the dead letter is written or refused", async || {
        let group = world.admin.get(1, &fixture.fill("/groups/{group}")).await?;
        let work = items(&group["work"])
            .iter()
            .find(|work| work["topic"] == topic)
            .context("no queue")?;
        ensure!(
            work["dying"] == 0 || work["dead_letter_error"].is_string(),
            "{work}"
        );
        Ok(work.clone())
    })
    .await
}

async fn log_end(world: &World, topic: &str) -> Result<Value> {
    Ok(world
        .admin
        .get(world.broker(Role::Leader), &format!("/replicas/{topic}"))
        .await?["partitions"][0]["log_end"]
        .take())
}

/// Checks that a failed job is still waiting to be dead-lettered, and that the reported error names
/// the dead-letter topic.
fn ensure_open(work: &Value, destination: &str) -> Result<()> {
    let reason = work["dead_letter_error"].as_str().unwrap_or_default();
    ensure!(work["dying"] == 1 && reason.contains(destination), "{work}");
    Ok(())
}

async fn at_every_role(check: impl AsyncFn(&World, u32, Fixture) -> Result<()>) {
    let world = World::get().await;
    let mut results = Vec::new();
    for role in Role::ALL {
        let checked = check(&world, world.broker(role), world.fixture().await.unwrap()).await;
        results.push(checked.with_context(|| format!("at {role:?}")));
    }
    assert_all(results);
}

#[tokio::test(flavor = "multi_thread")]
async fn dead_letters_stop_when_the_grant_for_their_topic_is_revoked() {
    at_every_role(async |world, via, fixture| {
        let topic = fixture.topic.as_str();
        let letters = fixture.fill("{new}");
        world.create_topic(&letters, false).await?;
        let grants = [
            ("topics", letters.as_str(), PUBLISH),
            ("topics", topic, READ),
            ("groups", &fixture.group, ALL),
        ];
        let owner = Account::create(world, &grants).await?;
        let settings = json!({"topic": topic, "dead_letter_topic": letters});
        owner
            .caller
            .call(via, &fixture.fill("PATCH /groups/{group}"), &settings)
            .await?;
        fail_job(&owner.caller, via, topic, &fixture).await?;
        ensure!(
            settled(world, topic, &fixture).await?["dying"] == 0,
            "the first dead letter was refused"
        );
        let written = log_end(world, &letters).await?;
        owner.revoke(world, 0).await?;
        owner.await_grants(2).await?;
        world.publish(topic).await?;
        fail_job(&owner.caller, via, topic, &fixture).await?;
        ensure_open(&settled(world, topic, &fixture).await?, &letters)?;
        ensure!(
            written != 0 && log_end(world, &letters).await? == written,
            "{letters} did not stay at {written}"
        );
        Ok(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn reading_a_topic_never_creates_the_dead_letter_topic_of_its_dead_letter_topic() {
    at_every_role(async |world, via, fixture| {
        let letters = fixture.fill("{topic}.dead");
        for pattern in ["{topic}", "{topic}*"] {
            let grants = [("topics", &*fixture.fill(pattern), READ), ("groups", &fixture.group, READ)];
            let reader = Account::create(world, &grants).await?.caller;
            for topic in ["{topic}.dead", "{topic}.dead.dead", "{topic}.dead.dead.dead"] {
                let take = json!({"topic": fixture.fill(topic), "group_id": fixture.group, "timeout_ms": 0});
                reader.send(via, "POST /take", &take).await?;
            }
            // Fail a job in the original topic, which creates the dead-letter topic `{topic}.dead`.
            // Then take the resulting dead letter as a job from that topic, and fail it too.
            world.publish(&fixture.fill("{topic}")).await?;
            for topic in [fixture.fill("{topic}"), letters.clone()] {
                fail_job(&reader, via, &topic, &fixture).await?;
                settled(world, &topic, &fixture).await?;
            }
            let path = format!("/admin/topics?prefix={letters}.");
            let created = world.admin.get(world.broker(Role::Controller), &path).await?;
            let names: Vec<_> =
                items(&created["topics"]).iter().filter_map(|topic| topic["name"].as_str()).collect();
            ensure!(names.is_empty(), "read on {pattern} created {names:?}");
        }
        Ok(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn redirecting_dead_letters_needs_read_on_the_topic_and_the_group() {
    at_every_role(async |world, via, fixture| {
        let own = fixture.fill("{new}");
        let before = world.snapshot(&fixture).await?;
        let settings = json!({"topic": fixture.topic, "dead_letter_topic": own});
        for (topic, group, status) in [
            (ALL & !READ, ALL, 403),
            (ALL, MANAGE, 403),
            (ALL, READ, 403),
            (READ, READ | MANAGE, 200),
        ] {
            let grants = [
                ("topics", own.as_str(), ALL),
                ("topics", &fixture.topic, topic),
                ("groups", &fixture.group, group),
            ];
            let caller = Account::create(world, &grants).await?.caller;
            let response = caller
                .send(via, &fixture.fill("PATCH /groups/{group}"), &settings)
                .await?;
            ensure!(
                response.status == status,
                "{}: {response}",
                Principal::Team { topic, group }
            );
            ensure!(
                status == 200 || world.snapshot(&fixture).await? == before,
                "a refusal changed the group"
            );
        }
        Ok(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn dead_letters_overwrite_keys_of_a_compacted_topic_only_with_a_publish_grant() {
    at_every_role(async |world, via, fixture| {
        let (topic, letters) = (fixture.topic.as_str(), fixture.fill("{topic}.dead"));
        world.create_topic(&letters, true).await?;
        let source = ("topics", topic, READ);
        let group = ("groups", fixture.group.as_str(), ALL);
        let worker = Account::create(world, &[source, group]).await?.caller;
        let configure = fixture.fill("PATCH /groups/{group}");
        let settings = json!({"topic": topic, "dead_letter_topic": letters});
        // The worker has no grant for the dead-letter topic that it configures here. The broker may
        // accept or reject the setting. In either case, it must not write to that topic on the
        // worker's behalf.
        worker.send(via, &configure, &settings).await?;
        fail_job(&worker, via, topic, &fixture).await?;
        ensure_open(&settled(world, topic, &fixture).await?, &letters)?;
        ensure!(
            log_end(world, &letters).await? == 0,
            "{letters} was written to"
        );
        let publisher = Account::create(world, &[source, group, ("topics", &letters, PUBLISH)])
            .await?
            .caller;
        publisher.call(via, &configure, &settings).await?;
        until("the open job is dead-lettered", async || {
            ensure!(log_end(world, &letters).await? != 0, "{letters} is empty");
            Ok(())
        })
        .await
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn no_grant_reaches_an_internal_topic() {
    at_every_role(async |world, via, mut fixture| {
        let mut served = Vec::new();
        for (pattern, topic) in [("*", "__groups"), ("*", "__later"), ("__*", "__groups")] {
            let caller = Account::create(world, &[("topics", pattern, ALL), ("groups", "*", ALL)])
                .await?
                .caller;
            topic.clone_into(&mut fixture.topic);
            for row in rows().iter().filter(|row| {
                matches!(
                    row.need,
                    Need::Grants([1..=ALL, ..], _) | Need::Either([1..=ALL, ..], _)
                ) && row.lists.is_none()
            }) {
                let names_topic = match row.operation {
                    Operation::Http(_) => {
                        row.name().contains("{topic}") || row.name().contains("{name}")
                    }
                    Operation::Kafka(api) => {
                        !row.has_member && ![Api::CreateTopics, Api::DeleteGroups].contains(&api)
                    }
                };
                let outcome = match row.operation {
                    _ if !names_topic => continue,
                    // Send the Kafka request directly, without the helper that retries. An internal
                    // topic is reported as unknown, and the helper would keep retrying that error.
                    Operation::Kafka(api) => {
                        let code = fixture
                            .request(api)
                            .send(&mut caller.connect(via).await?, api)
                            .await?
                            .code;
                        Outcome::Kafka {
                            code,
                            body: String::new(),
                        }
                    }
                    Operation::Http(_) => send(&caller, via, row, &fixture).await?,
                };
                if !matches!(
                    outcome,
                    Outcome::Http {
                        status: 403 | 404 | 422,
                        ..
                    } | Outcome::Kafka { code: 1.., .. }
                ) {
                    served.push(format!(
                        "\n  {pattern} on {topic}: {}: {outcome}",
                        row.name()
                    ));
                }
            }
            let listed = caller
                .send(via, "GET /admin/topics?internal=true", NO_BODY)
                .await?;
            served.extend(
                listed
                    .text()
                    .contains(topic)
                    .then(|| format!("\n  {pattern} lists {topic}")),
            );
            world
                .admin
                .get(via, &format!("/topics/{topic}/records?partition=0"))
                .await?;
        }
        ensure!(served.is_empty(), "{}", served.concat());
        Ok(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_refused_abort_does_not_name_the_transactional_id() {
    at_every_role(async |world, via, mut fixture| {
        fixture.begin_transaction(&world.admin).await?;
        let manager = Account::create(world, &[("topics", &fixture.topic, ALL)])
            .await?
            .caller;
        let place = json!({"topic": fixture.topic, "partition": 0, "first_offset": 2});
        let refused = manager
            .send(via, "POST /admin/transactions/abort", &place)
            .await?;
        ensure!(
            refused.status == 403 && !refused.text().contains(&fixture.group),
            "{refused}"
        );
        Ok(())
    })
    .await;
}
