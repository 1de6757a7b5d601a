//! One run's cluster and workload, with the operations that schedules use.

use crate::cluster::await_condition::{scaled, within};
use crate::cluster::{Cluster, SMALL_SEGMENTS, Settings, leader_answer};
use crate::history::check::{Rule, Violation};
use crate::history::{AdminChange, Change, Fault, History, Outcome, Place};
use crate::http::{Content, Http};
use crate::kafka::client::{Client, Target};
use crate::sim::rng::Rng;
use crate::workload::admin::{Administrator, administrate, change};
use crate::workload::group::{Member, consume};
use crate::workload::long_reader::read_again_and_again;
use crate::workload::publisher::{Plan, Retry, publish};
use crate::workload::reader::{From, read};
use crate::workload::watch::watch;
use crate::workload::worker::{Worker, prepare, work};
use crate::workload::{Crew, Stage};
use anyhow::{Context, bail};
use pubsub_core::limits::GROUP_PARTITIONS;
use pubsub_core::wire::client::partition_of_key;
use serde_json::Value;
use std::sync::{Arc, LazyLock, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

/// How publishers handle a response that leaves it unknown whether their records were stored.
pub const RETRY: Retry = Retry::SameSequence;
/// The main topic of the workload. It is replicated so that it survives the loss of one volume.
pub const ORDERS: &str = "orders";
/// A topic with two replicas. It still accepts writes when only one replica is in sync.
pub const PAIRS: &str = "pairs";
/// A topic that is repeatedly deleted and recreated.
pub const CHURNED: &str = "churned";
/// The group that reads [`ORDERS`].
pub const GROUP: &str = "readers";
/// The name of the group that consumes [`ORDERS`] as a work queue, in which workers take individual
/// records.
pub static WORKERS: LazyLock<String> = LazyLock::new(|| group_beside_readers("workers"));
/// The topic for clients that run as separate processes. Their records are not in the history.
pub const EXTERNAL: &str = "external";
/// The number of workers in the `WORKERS` group.
const WORKERS_COUNT: usize = 2;
/// How long a publisher waits after an acknowledgement before it sends its next request. The pause
/// keeps the publishers from using all of the machine's CPU, which the brokers need for elections.
const PUBLISHER_PAUSE: Duration = Duration::from_millis(15);
/// How long a publisher waits for a response before it tries another broker.
const PUBLISHER_TIMEOUT: Duration = Duration::from_secs(3);
/// The cluster counts as making progress once every publisher has received acknowledgements for
/// this many more records.
const PROGRESS: usize = 8;
/// How long the cluster may take to resume serving clients. The value is multiplied by
/// `PUBSUB_TEST_TIMEOUT_SCALE` before use.
const PROGRESS_DEADLINE: Duration = Duration::from_secs(30);
/// How long the cluster may take to become fully healthy again. The value is multiplied by
/// `PUBSUB_TEST_TIMEOUT_SCALE` before use.
pub const WHOLE_DEADLINE: Duration = Duration::from_secs(60);
const GET_TIMEOUT: Duration = Duration::from_secs(2);

/// The cluster and workload that a schedule needs.
#[derive(Clone, Debug)]
pub struct Shape {
    /// The number of brokers. All of them are voters.
    pub brokers: u32,
    /// The replication factor of [`ORDERS`].
    pub replicas: u32,
    /// The minimum number of in-sync replicas for writes.
    pub min_isr: u32,
    /// The number of partitions of [`ORDERS`].
    pub partitions: u32,
    /// Whether [`PAIRS`] exists too. This must be false if the schedule deletes volumes, because
    /// that topic may lose records when a single volume is lost.
    pub pairs: bool,
    /// Whether the run also has the topic [`CHURNED`], which is repeatedly deleted and recreated.
    /// That topic has its own publisher.
    pub churned: bool,
    /// The numbers of publishers, group members and administrators.
    pub workers: (usize, usize, usize),
    /// Whether the brokers' configuration lists the other brokers. Otherwise they find each other
    /// only through discovery.
    pub static_peers: bool,
    /// If set, each volume is a separate file system of this size, in MiB.
    pub volume_mib: Option<u64>,
    /// Whether the cluster is set up for the fault matrix (`matrix.rs`), which tests partial faults
    /// on brokers in different roles. If so, disk syncs can be delayed and the Kafka listeners are
    /// open. The leader of [`orders`] is then neither the controller nor the group coordinator.
    pub partial_faults: bool,
}

impl Default for Shape {
    fn default() -> Self {
        Self {
            brokers: 3,
            replicas: 3,
            min_isr: 2,
            partitions: 3,
            pairs: true,
            churned: false,
            workers: (6, 3, 1),
            static_peers: true,
            volume_mib: None,
            partial_faults: false,
        }
    }
}

/// Everything that belongs to one chaos run: the cluster, its workload, and the record of the
/// faults and changes that were applied.
#[derive(Debug)]
pub struct World {
    pub cluster: Arc<Cluster>,
    /// State shared by the workload's tasks.
    pub stage: Stage,
    /// The settings of this run's cluster and workload.
    pub shape: Shape,
    /// The HTTP client for the requests that the fault schedule sends, as opposed to those of the
    /// workload.
    pub http: Http,
    pub(super) writers: Crew,
    pub(super) readers: Crew,
    own: Mutex<Own>,
}

/// The state of the fault schedule, as opposed to the state of the workload. It holds the
/// schedule's random number generator, the events that the schedule recorded, and its notes for the
/// report.
#[derive(Debug)]
struct Own {
    rng: Rng,
    history: History,
    notes: Vec<String>,
}

impl World {
    /// Starts a cluster and its workload, and waits until all clients are served.
    ///
    /// # Errors
    /// Fails if the cluster does not start or does not serve all clients in time.
    pub async fn start(shape: Shape, seed: u64) -> anyhow::Result<Self> {
        let cluster = Arc::new(Cluster::start(settings(&shape)));
        let own = Own {
            rng: Rng::new(seed),
            history: History::default(),
            notes: Vec::new(),
        };
        let mut world = Self {
            stage: Stage::new(&cluster, shape.workers.0),
            cluster,
            shape,
            http: Http::new(),
            writers: Crew::default(),
            readers: Crew::default(),
            own: Mutex::new(own),
        };
        if let Err(error) = world.whole().await {
            world.cluster.print_logs();
            return Err(error.context("the cluster starts"));
        }
        let Shape {
            replicas,
            min_isr,
            partitions,
            ..
        } = world.shape;
        let mut query = format!("rf={replicas}&min_isr={min_isr}&partitions={partitions}");
        if world.shape.partial_faults {
            let coordinator = world.coordinator(GROUP).await?;
            let mut candidates = world.cluster.others(world.controller().await?);
            candidates.retain(|id| *id != coordinator);
            query = format!("{query}&owner_id={}", world.pick(&candidates)?);
        }
        world.create(ORDERS, &query).await?;
        if world.shape.pairs {
            world.create(PAIRS, "rf=2&min_isr=1&partitions=1").await?;
        }
        if world.shape.churned {
            world.create(CHURNED, "rf=3&partitions=1").await?;
        }
        if world.shape.workers.1 > 0 {
            prepare(&world.http, &world.cluster.url(1), &worker(0))
                .await
                .context("settings of workers")?;
        }
        world.employ();
        world.progress().await.context("the first records")?;
        world.whole().await.context("the topics")?;
        Ok(world)
    }

    pub(super) async fn create(&self, topic: &str, query: &str) -> anyhow::Result<()> {
        let began = self.stage.clock.now();
        let url = format!(
            "{}/admin/topics?name={topic}&{query}&wait=ready",
            self.cluster.url(1)
        );
        let answer = self.http.post(&url).await?;
        if answer.status != 200 {
            bail!("{answer}");
        }
        let topic = topic.to_owned();
        let span = self.stage.clock.since(began);
        let outcome = Outcome::Acked(());
        let made = AdminChange {
            topic,
            change: Change::Create,
            via: 1,
            span,
            outcome,
        };
        self.own().history.changes.push(made);
        Ok(())
    }

    /// Returns the partitions that publishers write to and readers read.
    pub fn places(&self) -> Vec<Place> {
        let mut places: Vec<Place> = (0..self.shape.partitions)
            .map(|partition| Place::of(ORDERS, partition))
            .collect();
        places.extend(self.shape.pairs.then(|| Place::of(PAIRS, 0)));
        places
    }

    fn employ(&mut self) {
        let places = self.places();
        let (publishers, members, administrators) = self.shape.workers;
        let stage = || self.stage.clone();
        for (number, seed) in (0..publishers).zip(self.seed()..) {
            let churns = self.shape.churned && number + 1 == publishers;
            let place = if churns {
                Place::of(CHURNED, 0)
            } else {
                places[number % places.len()].clone()
            };
            // Publisher 1 sends batches of four records, and all other publishers send single
            // records.
            let batch = if number == 1 { 4 } else { 1 };
            let pause = if self.shape.partial_faults {
                4 * PUBLISHER_PAUSE
            } else {
                PUBLISHER_PAUSE
            };
            let plan = Plan {
                number,
                place,
                batch,
                retry: RETRY,
                pause,
                timeout: PUBLISHER_TIMEOUT,
                seed,
            };
            self.writers
                .add(publish(stage(), plan, self.writers.stop.clone()));
        }
        for (number, seed) in (0..administrators).zip(self.seed()..) {
            let administrator = Administrator {
                name: format!("admin{number}"),
                seed,
            };
            self.writers.add(administrate(
                stage(),
                administrator,
                self.writers.stop.clone(),
            ));
        }
        for (number, seed) in (0..members).zip(self.seed()..) {
            let group = GROUP.to_owned();
            let topic = ORDERS.to_owned();
            let member = Member {
                group,
                name: format!("member{number}"),
                topic,
                seed,
            };
            self.readers
                .add(consume(stage(), member, self.readers.stop.clone()));
        }
        let workers = if members > 0 { WORKERS_COUNT } else { 0 };
        for (_, seed) in (0..workers).zip(self.seed()..) {
            self.readers
                .add(work(stage(), worker(seed), self.readers.stop.clone()));
        }
        self.readers.add(read(
            stage(),
            places.clone(),
            From::Any,
            self.seed(),
            self.readers.stop.clone(),
        ));
        for broker in self.cluster.ids() {
            self.watch(broker);
        }
    }

    /// Starts `readers` readers on each broker. Each reader repeatedly reads all records. Such
    /// readers may block SQLite's checkpoints, so this also starts measuring the size of SQLite's
    /// write-ahead logs.
    pub(super) fn read_at_length(&mut self, readers: usize) {
        for broker in self
            .cluster
            .ids()
            .into_iter()
            .flat_map(|id| std::iter::repeat_n(id, readers))
        {
            let places = self.places();
            let stop = self.readers.stop.clone();
            self.readers.add(read_again_and_again(
                self.stage.clone(),
                places,
                broker,
                stop,
            ));
        }
        self.readers.add(super::write_ahead::measure(
            Arc::clone(&self.cluster),
            self.readers.stop.clone(),
        ));
    }

    /// Starts two tasks for a broker. One task polls the broker's view of the cluster, and the
    /// other reads the records of the broker's own replicas.
    fn watch(&mut self, broker: u32) {
        let from = From::Own(broker);
        let stop = self.readers.stop.clone();
        self.readers.add(read(
            self.stage.clone(),
            self.places(),
            from,
            0,
            stop.clone(),
        ));
        self.readers.add(watch(self.stage.clone(), broker, stop));
    }

    fn own(&self) -> MutexGuard<'_, Own> {
        self.own.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn seed(&self) -> u64 {
        self.own().rng.bits() >> 16
    }

    /// Picks an id at random, using the run's seed.
    ///
    /// # Errors
    /// Fails if `ids` is empty.
    pub fn pick(&self, ids: &[u32]) -> anyhow::Result<u32> {
        self.own().rng.pick(ids).context("nobody to pick")
    }

    /// Records a fault that is about to be injected. If `kind` is given, the report measures how
    /// long the fault interrupts publishing, and combines the measurements of all faults of the
    /// same kind.
    pub fn fault(&self, what: impl Into<String>, kind: Option<&str>) {
        let what = what.into();
        let at = self.stage.clock.now();
        let kind = kind.map(str::to_owned);
        eprintln!(
            "    {:>7.1} s  {what}",
            Duration::from_millis(at).as_secs_f64()
        );
        self.own().history.faults.push(Fault { what, at, kind });
    }

    /// Adds a line of text to the notes in the run's report, and prints the line to standard error.
    pub fn note(&self, what: impl Into<String>) {
        let what = what.into();
        eprintln!("               {what}");
        self.own().notes.push(what);
    }

    /// Records that a broker is permanently drained.
    pub fn drained(&self, broker: u32) {
        self.own().history.drained.insert(broker);
    }

    /// Records in the run's history that the cluster has violated `rule`. `what` describes the
    /// violation.
    pub fn violate(&self, rule: Rule, what: impl Into<String>) {
        self.own().history.noticed.push(Violation::of(rule, what));
    }

    /// Removes and returns the history and the notes that the schedule itself recorded.
    pub(super) fn take_own(&self) -> (History, Vec<String>) {
        let mut own = self.own();
        (
            std::mem::take(&mut own.history),
            std::mem::take(&mut own.notes),
        )
    }

    /// Makes one admin change through a broker and keeps it in the history.
    pub async fn change(&self, via: u32, topic: &str, what: Change) -> Outcome<()> {
        let began = self.stage.clock.now();
        let outcome = change(&self.http, &self.stage.cluster, via, topic, &what).await;
        let topic = topic.to_owned();
        let span = self.stage.clock.since(began);
        let made = AdminChange {
            topic,
            change: what,
            via,
            span,
            outcome: outcome.clone(),
        };
        self.own().history.changes.push(made);
        outcome
    }

    /// Returns the running brokers.
    pub fn running(&self) -> Vec<u32> {
        self.cluster
            .ids()
            .into_iter()
            .filter(|id| self.cluster.is_running(*id))
            .collect()
    }

    /// Sends a GET request to one broker and returns the JSON body.
    ///
    /// # Errors
    /// Fails unless the broker responds with 200 in time.
    pub async fn get_json(&self, broker: u32, path: &str) -> anyhow::Result<Value> {
        let url = format!("{}{path}", self.cluster.url(broker));
        let answer = self
            .http
            .try_send("GET", &url, Content::default(), GET_TIMEOUT)
            .await?;
        if answer.status == 200 {
            Ok(answer.json())
        } else {
            bail!("{answer}")
        }
    }

    /// Returns the controller, once all running brokers agree on it.
    ///
    /// # Errors
    /// Fails if they do not agree in time.
    pub async fn controller(&self) -> anyhow::Result<u32> {
        let running = self.running();
        within(
            "all brokers agree on the controller",
            scaled(PROGRESS_DEADLINE),
            async || {
                let mut said = Vec::new();
                for id in &running {
                    said.push(leader_answer(&self.http, &self.cluster.url(*id)).await?);
                }
                let (leader, epoch, _) = *said.first().context("nobody runs")?;
                let agreed = said
                    .iter()
                    .all(|(one, at, _)| (*one, *at) == (leader, epoch));
                leader
                    .filter(|_| agreed)
                    .with_context(|| format!("they say {said:?}"))
            },
        )
        .await
    }

    /// Returns the id of a group's coordinator. The brokers' Kafka listeners must be enabled,
    /// because the lookup uses the Kafka protocol.
    pub(super) async fn coordinator(&self, group: &str) -> anyhow::Result<u32> {
        let ids = self.cluster.ids();
        let address_of = |id: u32| self.cluster.place(id).kafka;
        let named_by = async |id| {
            Client::new(address_of(id), None)
                .find(Target::Group(group))
                .await
        };

        // Require two brokers to agree, because a broker that does not know the coordinator returns
        // its own address.
        within(
            "two brokers name one coordinator",
            scaled(PROGRESS_DEADLINE),
            async || {
                let named = [named_by(ids[0]).await?, named_by(ids[1]).await?];
                ids.iter()
                    .copied()
                    .find(|id| named == [address_of(*id); 2])
                    .with_context(|| format!("{named:?}"))
            },
        )
        .await
    }

    /// Returns the leader of a partition as one broker sees it.
    ///
    /// # Errors
    /// Fails if there is no leader, or the broker does not respond.
    pub async fn leader_seen_by(&self, broker: u32, place: &Place) -> anyhow::Result<u32> {
        let seen = self
            .get_json(broker, &format!("/admin/topics/{}", place.topic))
            .await?;
        let partition = usize::try_from(place.partition)?;
        let leader = seen["partitions"][partition]["leader"]
            .as_u64()
            .context("no leader")?;
        Ok(u32::try_from(leader)?)
    }

    /// Returns the leader of a partition, once some running broker reports one.
    ///
    /// # Errors
    /// Fails if none does in time.
    pub async fn leader(&self, place: &Place) -> anyhow::Result<u32> {
        let running = self.running();
        within(
            &format!("{place} has a leader"),
            scaled(PROGRESS_DEADLINE),
            async || {
                let mut last = None;
                for broker in &running {
                    match self.leader_seen_by(*broker, place).await {
                        Ok(leader) if running.contains(&leader) => return Ok(leader),
                        Ok(leader) => last = Some(anyhow::anyhow!("broker {leader} does not run")),
                        Err(error) => last = Some(error),
                    }
                }
                Err(last.unwrap_or_else(|| anyhow::anyhow!("nobody runs")))
            },
        )
        .await
    }

    /// Waits until every publisher has received acknowledgements for `PROGRESS` more records.
    ///
    /// # Errors
    /// Fails with a list of the publishers that did not get them in time.
    pub async fn progress(&self) -> anyhow::Result<()> {
        let before = self.stage.acked();
        within(
            "every publisher is served",
            scaled(PROGRESS_DEADLINE),
            async || {
                let now = self.stage.acked();
                let waiting: Vec<usize> = (0..now.len())
                    .filter(|one| now[*one] < before[*one] + PROGRESS)
                    .collect();
                if waiting.is_empty() {
                    Ok(())
                } else {
                    bail!("publishers {waiting:?} of {} wait", now.len())
                }
            },
        )
        .await
    }

    /// Waits until every broker is running, is ready, and reports a healthy cluster. In a healthy
    /// cluster there is a controller, all brokers are alive, every partition has a leader, and all
    /// replicas are in sync.
    ///
    /// This does not wait until brokers that lost their vote are voters again, which takes half a
    /// minute.
    ///
    /// # Errors
    /// Reports what is still missing at the deadline.
    pub async fn whole(&self) -> anyhow::Result<()> {
        within("the cluster is whole", scaled(WHOLE_DEADLINE), async || {
            for id in self.cluster.ids() {
                self.cluster.check_alive(id)?;
                let health = self.get_json(id, "/healthz/cluster").await?;
                let none = |list: &str| health[list].as_array().is_some_and(Vec::is_empty);
                if none("brokers_without_vote") {
                    self.get_json(id, "/readyz").await?;
                }
                let lists = [
                    "brokers_down",
                    "brokers_with_full_disk",
                    "partitions_with_replicas_behind",
                ];
                if health["status"] == "down" || !lists.into_iter().all(none) {
                    bail!("broker {id} sees {health}");
                }
            }
            Ok(())
        })
        .await
    }

    /// Lets a fault last for a while, while the workload continues.
    pub async fn lasts(&self, duration: Duration) {
        crate::cluster::await_condition::fault_lasts(duration).await;
    }
}

/// Returns partition 0 of [`ORDERS`]. Schedules that inject a fault into a partition leader use
/// this partition's leader.
pub fn orders() -> Place {
    Place::of(ORDERS, 0)
}

/// Returns a group name that starts with `prefix` and has the same coordinator as [`GROUP`]. A
/// fault of that coordinator then affects both groups.
pub(super) fn group_beside_readers(prefix: &str) -> String {
    let partition = |group: &str| partition_of_key(group.as_bytes(), GROUP_PARTITIONS);
    let mut names = (0..1_000).map(|number| format!("{prefix}{number}"));

    names
        .find(|name| partition(name) == partition(GROUP))
        .expect("there are few partitions")
}

fn settings(shape: &Shape) -> Settings {
    let least = shape.volume_mib.map(|_| {
        (
            "PUBSUB_MIN_FREE_BYTES".to_owned(),
            FREE_BYTES_MIN.to_string(),
        )
    });
    Settings {
        brokers: shape.brokers,
        voters: (1..=shape.brokers).collect(),
        proxies: true,
        kafka: shape.partial_faults,
        sync_delay: shape.partial_faults.then_some(Duration::ZERO),
        static_peers: shape.static_peers,
        volume_mib: shape.volume_mib,
        environment: least
            .into_iter()
            .chain(
                (!shape.partial_faults)
                    .then(|| (SMALL_SEGMENTS.0.to_owned(), SMALL_SEGMENTS.1.to_owned())),
            )
            .collect(),
        ..Settings::default()
    }
}

/// The free disk space below which brokers with small volumes reject records.
pub const FREE_BYTES_MIN: u64 = 8 << 20;

fn worker(seed: u64) -> Worker {
    Worker {
        group: WORKERS.to_owned(),
        topic: ORDERS.to_owned(),
        seed,
    }
}
