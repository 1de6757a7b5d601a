//! The Rust client and the CLI inside real programs: behind tunnels, in pipes, under signals, and
//! with the input that people type.

mod clusters;
mod input;
mod pipes;
mod wire;

use pubsub_tests::cluster::process::binary;
use pubsub_tests::cluster::shared::Shared;
use pubsub_tests::cluster::{Cluster, Settings};
use rustix::process::{Pid, Signal, kill_process};
use std::process::{Output, Stdio};
use std::time::Duration;
use tokio::process::{Child, Command};

/// The timeout for one step of these tests.
const DEADLINE: Duration = Duration::from_secs(90);

static CLUSTER: Shared = Shared::new(single);

fn single() -> Settings {
    Settings {
        brokers: 1,
        voters: vec![1],
        ..Settings::default()
    }
}

/// Prepares a bash command that runs `script`. The script has `pubsub` on its `PATH`, and
/// `PUBSUB_BROKERS` contains only the address of broker 1.
fn shell(cluster: &Cluster, script: &str) -> Command {
    let programs = binary("pubsub").parent().unwrap().display().to_string();
    let mut command = Command::new("bash");
    command
        .args(["-o", "pipefail", "-c", script])
        .env(
            "PATH",
            format!("{programs}:{}", std::env::var("PATH").unwrap()),
        )
        .env("PUBSUB_BROKERS", cluster.url(1))
        .current_dir(cluster.dir())
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .kill_on_drop(true);
    command
}

async fn soon<T>(future: impl Future<Output = T>) -> T {
    tokio::time::timeout(DEADLINE, future)
        .await
        .expect("it happens before the deadline")
}

async fn run(cluster: &Cluster, script: &str) -> Output {
    soon(shell(cluster, script).stdin(Stdio::null()).output())
        .await
        .unwrap()
}

/// Runs a script that must succeed, and returns its output.
async fn succeed(cluster: &Cluster, script: &str) -> String {
    let output = run(cluster, script).await;
    assert!(
        output.status.success(),
        "{script}: {}\n{}",
        output.status,
        text(&output.stderr)
    );
    text(&output.stdout)
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

fn terminate(child: &Child) {
    kill_process(
        Pid::from_raw(child.id().unwrap().try_into().unwrap()).unwrap(),
        Signal::TERM,
    )
    .unwrap();
}
