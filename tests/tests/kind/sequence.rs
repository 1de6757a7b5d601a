//! A seeded sequence of changes and faults in a release with `broker.managed`, under steady
//! publishing. Run it with `make suite SUITE=kind-sequence`; `SEED` and `STEPS` select the sequence.

#[path = "sequence/installation.rs"]
mod installation;
#[path = "sequence/watcher.rs"]
mod watcher;

use super::judge;
use installation::{Installation, Tool, Values};
use pubsub_tests::cluster::topic::Topic;
use pubsub_tests::kind::release::Release;
use pubsub_tests::kind::{node, process};
use pubsub_tests::workload::load::Load;
use rand::rngs::StdRng;
use rand::seq::SliceRandom;
use rand::{RngExt, SeedableRng};
use std::sync::Arc;
use std::time::{Duration, Instant};
use watcher::Watcher;

/// The maximum time without any acknowledgement. A broker that the cluster needs would be missing
/// for longer.
const PAUSE_MAX: Duration = Duration::from_secs(10);
/// A request to a pod that has just gone may hang for most of [`PAUSE_MAX`], so one publisher would
/// not show whether the cluster is available.
const PUBLISHERS: usize = 4;
/// A publisher's pause after each record, which leaves the CPUs to Kubernetes.
const PUBLISH_PAUSE: Duration = Duration::from_millis(200);

#[derive(Clone, Copy, Debug)]
enum Step {
    Upgrade,
    Rollback,
    BadValue,
    BadValueWhileABrokerIsDown,
    Scale,
    ReplaceVolume,
    KillOperator,
}

/// Each ten steps are these in a random order, so that every run of that length has all kinds.
const DECK: [Step; 10] = [
    Step::Upgrade,
    Step::Rollback,
    Step::BadValue,
    Step::BadValueWhileABrokerIsDown,
    Step::Scale,
    Step::Scale,
    Step::ReplaceVolume,
    Step::KillOperator,
    Step::KillOperator,
    Step::KillOperator,
];

/// Settings with which a broker's pod is never scheduled, and with which its process exits.
const BAD_VALUES: [&str; 2] = [
    "broker.nodeSelector.pool=typo",
    "broker.extraEnv[0].name=PUBSUB_MAX_STREAMS,broker.extraEnv[0].value=typo",
];

struct Run {
    installation: Installation,
    release: Arc<Release>,
    random: StdRng,
}

impl Run {
    /// Performs a step. Unless it kills the operator, the cluster has settled afterwards.
    async fn perform(&mut self, step: Step) {
        let mut values = self.installation.values();
        match step {
            Step::Upgrade => {
                values.edition += 1;
                self.installation.change(values).await;
                self.maybe_kill_operator().await;
            }
            Step::Rollback => {
                self.installation.roll_back().await;
                self.maybe_kill_operator().await;
            }
            Step::BadValue => {
                let bad = self.bad_value();
                self.installation.try_and_undo(bad).await;
            }
            Step::BadValueWhileABrokerIsDown => self.bad_value_while_down().await,
            Step::Scale => {
                // From 3 or 4 brokers to another count up to 5, and from 5 down.
                values.brokers = 3 + (values.brokers - 3 + self.random.random_range(1..=2_u32)) % 3;
                self.installation.change(values).await;
                self.maybe_kill_operator().await;
            }
            Step::ReplaceVolume => {
                let id = self.random.random_range(1..=values.brokers);
                self.replace_volume(id).await;
            }
            Step::KillOperator => return self.kill_operator().await,
        }
        self.installation.settled().await;
    }

    fn bad_value(&mut self) -> &'static str {
        BAD_VALUES[self.random.random_range(0..BAD_VALUES.len())]
    }

    /// Keeps a voter's pod off the node of its volume, while a bad value is applied and corrected.
    /// The pod is not the highest, with which a rolling update would begin anyway.
    async fn bad_value_while_down(&mut self) {
        let id = self.random.random_range(1..=2_u32);
        let home = self.release.node_of(id).await;
        node::close(&home).await;
        let pod = self.release.pod(id);
        let delete = self.release.namespace.call(["delete", "pod", &pod]);
        delete.run().await.unwrap();

        let bad = self.bad_value();
        self.installation.apply_until_blocked(bad).await;
        self.installation.correct().await;
        node::open(&home).await;
    }

    async fn replace_volume(&self, id: u32) {
        let pod = self.release.pod(id);
        let uid = self.release.pod_uid(id).await.unwrap();
        let namespace = &self.release.namespace;
        namespace.remove(&format!("pvc/data-{pod}")).await;
        namespace.remove(&format!("pod/{pod}")).await;
        self.release.wait_replaced(id, &uid).await;
    }

    async fn maybe_kill_operator(&mut self) {
        if self.random.random_bool(0.5) {
            self.kill_operator().await;
        }
    }

    /// Kills the operator's process, so that it cannot release its Lease, and does not wait for
    /// its successor. The pod is deleted too, because its restarts would be delayed ever longer.
    async fn kill_operator(&self) {
        let namespace = &self.release.namespace;
        let selector = "app.kubernetes.io/component=operator";
        for pod in namespace.list("pods", selector).await.unwrap() {
            let name = pod["metadata"]["name"].as_str().unwrap();
            // This fails if the operator has not started since it was last killed.
            let _ = process::signal(namespace, name, "KILL").await;
            namespace.remove(&format!("pod/{name}")).await;
        }
    }
}

fn setting(name: &str, default: u64) -> u64 {
    let text = std::env::var(name).ok().filter(|text| !text.is_empty());
    text.map_or(default, |text| text.parse().expect(name))
}

async fn run(tool: Tool) {
    let seed = setting("SEED", 1);
    let steps = setting("STEPS", 30);
    eprintln!("{tool:?}: make suite SUITE=kind-sequence SEED={seed} STEPS={steps}");
    node::start_all().await;
    let (installation, release) = Installation::new(tool).await;
    let topic = Topic::create(&release, 1, "sequence", "replication_factor=3").await;
    let load = Load::start_paced(&release, &topic, PUBLISHERS, 0, PUBLISH_PAUSE);
    let watcher = Watcher::start(&release.namespace.name).await;
    let mut run = Run {
        installation,
        release,
        random: StdRng::seed_from_u64(seed),
    };

    let mut deck = Vec::new();
    for number in 1..=steps {
        if deck.is_empty() {
            deck = DECK.to_vec();
            deck.shuffle(&mut run.random);
        }
        let step = deck.pop().unwrap();
        eprint!("{tool:?} {number}/{steps}: {step:?} ... ");
        let began = Instant::now();
        run.perform(step).await;
        load.progress(5).await;
        let Values { brokers, edition } = run.installation.values();
        eprintln!(
            "{:.1?}, {brokers} brokers of edition {edition}",
            began.elapsed()
        );
        watcher.check();
    }

    // With three brokers, the topic's replicas are known.
    let values = Values {
        brokers: 3,
        ..run.installation.values()
    };
    run.installation.change(values).await;
    run.installation.settled().await;
    watcher.check();
    judge(load, &topic, &[1, 2, 3], "a seeded sequence", PAUSE_MAX).await;
    drop(watcher);
    run.installation.remove().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs a kind cluster: make suite SUITE=kind-sequence"]
async fn helm_changes_lose_nothing_and_take_no_needed_broker() {
    run(Tool::Helm).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs a kind cluster: make suite SUITE=kind-sequence"]
async fn kubectl_changes_lose_nothing_and_take_no_needed_broker() {
    run(Tool::Kubectl).await;
}
