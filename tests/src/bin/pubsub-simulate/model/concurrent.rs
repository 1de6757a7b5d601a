//! Clients that keep working on a topic of their own during all operations and faults. The checks
//! of the chaos tests judge their history.

use super::caller::{Caller, until};
use anyhow::{Context, Result, bail, ensure};
use pubsub_tests::cluster::ids_of;
use pubsub_tests::cluster::topic::Topic;
use pubsub_tests::history::check::check;
use pubsub_tests::history::{Ending, History, Place};
use pubsub_tests::http::Http;
use pubsub_tests::workload::group::{Member, consume};
use pubsub_tests::workload::publisher::{Plan, Retry, publish};
use pubsub_tests::workload::worker::{Worker, prepare, work};
use pubsub_tests::workload::{Crew, Stage};
use serde_json::json;
use std::time::Duration;

const TOPIC: &str = "concurrent";
const MEMBERS: &str = "concurrent-members";
const WORKERS: &str = "concurrent-workers";
const PUBLISHER_PAUSE: Duration = Duration::from_millis(400);

pub(super) struct Clients {
    publishers: Crew,
    consumers: Crew,
}

impl Clients {
    pub(super) async fn start(caller: &Caller) -> Result<Self> {
        for name in topics() {
            let topic = json!({"name": name, "rf": caller.replication_factor()});
            caller
                .call(1, "POST /admin/topics?wait=ready", &topic)
                .await?;
        }

        let stage = Stage::new(&caller.cluster, 2);
        let mut publishers = Crew::default();
        for (number, retry) in [Retry::Never, Retry::SameSequence].into_iter().enumerate() {
            let plan = Plan {
                retry,
                batch: 1 + number,
                pause: PUBLISHER_PAUSE,
                ..Plan::eager(number, Place::of(TOPIC, 0), rand::random())
            };
            publishers.add(publish(stage.clone(), plan, publishers.stop.clone()));
        }

        let member = Member {
            group: MEMBERS.to_owned(),
            name: "member".to_owned(),
            topic: TOPIC.to_owned(),
            seed: rand::random(),
        };
        let worker = Worker {
            group: WORKERS.to_owned(),
            topic: TOPIC.to_owned(),
            seed: rand::random(),
        };
        prepare(&Http::new(), &caller.cluster.url(1), &worker).await?;
        let mut consumers = Crew::default();
        consumers.add(consume(stage.clone(), member, consumers.stop.clone()));
        consumers.add(work(stage, worker, consumers.stop.clone()));
        Ok(Self {
            publishers,
            consumers,
        })
    }

    /// Stops the clients once they have processed every record, and checks their history.
    pub(super) async fn check(self, caller: &Caller) -> Result<()> {
        let (mut history, mut ending) = (History::default(), Ending::default());
        self.publishers.finish(&mut history).await;
        caller.await_health().await?;

        for group in [MEMBERS, WORKERS] {
            let committed = until("the concurrent clients finish", async || {
                let found = caller.get(1, &format!("/groups/{group}")).await?;
                let partition = &found["partitions"][0];
                ensure!(partition["lag"] == 0, "{found}");
                partition["committed"]
                    .as_i64()
                    .context("no committed offset")
            });
            ending
                .positions
                .insert((group.to_owned(), Place::of(TOPIC, 0)), committed.await?);
        }
        self.consumers.finish(&mut history).await;

        for name in topics() {
            let topic = Topic::named(&caller.cluster, &name);
            let logs = until("the replicas are complete", async || {
                let found = topic.replicas(1).await?;
                topic
                    .complete_logs(&ids_of(&found["partitions"][0]["replicas"]))
                    .await
            });
            let partitions = &mut ending.topics.entry(name).or_default().partitions;
            partitions.entry(0).or_default().logs.extend(logs.await?);
        }

        match check(&history, &ending).first() {
            Some(violation) => bail!("concurrent clients: {violation}"),
            None => Ok(()),
        }
    }
}

fn topics() -> [String; 2] {
    [TOPIC.to_owned(), format!("{TOPIC}.dead")]
}
