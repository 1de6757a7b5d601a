//! Supervising child processes: starting, monitoring and restarting them, and stopping them with a
//! timeout.

use super::plan::ChildPlan;
use anyhow::Context;
use rustix::process::{Pid, Signal, kill_process};
use std::fs::OpenOptions;
use std::os::unix::process::ExitStatusExt;
use std::path::PathBuf;
use std::process::{ExitStatus, Stdio};
use std::time::Duration;
use tokio::process::{Child, Command};
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;

/// A child that died is restarted after this pause, so that a crash loop does not use up a CPU.
const RESTART_PAUSE: Duration = Duration::from_secs(3);
/// A child that was signalled to stop is killed after this time.
const STOP_TIMEOUT: Duration = Duration::from_secs(10);

/// An event in the life of a child process.
#[derive(Debug)]
pub(crate) enum ChildEvent {
    /// The child was started.
    Started { name: String, pid: u32 },
    /// The child exited unexpectedly.
    Died {
        name: String,
        /// A human-readable description of how it exited.
        how: String,
        /// The child's log file.
        log: PathBuf,
        /// Whether the child will be restarted.
        restarts: bool,
    },
    /// The child could not be started.
    Broken { name: String, reason: String },
}

/// The settings for running child processes.
#[derive(Clone, Debug)]
pub(crate) struct Supervision {
    /// The executable that runs both the brokers and the discovery service.
    pub(crate) executable: PathBuf,
    /// The cluster secret. Every child gets it through the environment, because arguments are
    /// visible to every user of the machine.
    pub(crate) secret: String,
    /// Whether a child that died is restarted.
    pub(crate) restart: bool,
    /// Stops all children when cancelled.
    pub(crate) stop: CancellationToken,
    /// The channel on which child events are reported.
    pub(crate) events: mpsc::Sender<ChildEvent>,
}

/// Runs one child until `stop` is cancelled, and restarts it if `restart` is set.
///
/// # Cancel safety
/// Dropping the future kills the child immediately.
pub(crate) async fn supervise(plan: ChildPlan, supervision: Supervision) {
    let name = plan.name.clone();
    loop {
        let mut child = match start(&plan, &supervision) {
            Ok(child) => child,
            Err(error) => {
                tell(
                    &supervision,
                    ChildEvent::Broken {
                        name,
                        reason: format!("{error:#}"),
                    },
                )
                .await;
                return;
            }
        };
        // Take the pipe to the child's standard input out of `child`, and keep it open here.
        // Otherwise `Child::wait` would close the pipe, and the child stops when its standard input
        // is closed.
        let lifeline = child.stdin.take();
        let pid = child.id().unwrap_or_default();
        tell(
            &supervision,
            ChildEvent::Started {
                name: name.clone(),
                pid,
            },
        )
        .await;
        let how = tokio::select! {
            status = child.wait() => match status {
                Ok(status) => describe(status),
                Err(error) => format!("has an unknown exit status: {error}"),
            },
            () = supervision.stop.cancelled() => {
                stop(&mut child).await;
                return;
            }
        };
        drop(lifeline);
        let restarts = supervision.restart;
        tell(
            &supervision,
            ChildEvent::Died {
                name: name.clone(),
                how,
                log: plan.log.clone(),
                restarts,
            },
        )
        .await;
        if !restarts {
            return;
        }
        tokio::select! {
            () = tokio::time::sleep(RESTART_PAUSE) => {}
            () = supervision.stop.cancelled() => return,
        }
    }
}

async fn tell(supervision: &Supervision, event: ChildEvent) {
    // A failed send is ignored, because the receiver is closed only while the cluster shuts down.
    let _ = supervision.events.send(event).await;
}

fn start(plan: &ChildPlan, supervision: &Supervision) -> anyhow::Result<Child> {
    let open = || OpenOptions::new().create(true).append(true).open(&plan.log);
    let log = open().with_context(|| format!("open the log {}", plan.log.display()))?;
    let errors = log.try_clone().context("share the log")?;
    let mut command = Command::new(&supervision.executable);
    for (name, value) in &plan.env {
        if value.is_empty() {
            command.env_remove(name)
        } else {
            command.env(name, value)
        };
    }
    command
        .args(&plan.args)
        .env("PUBSUB_CLUSTER_SECRET", &supervision.secret)
        // Nothing is written to this pipe. It closes when the supervisor exits, even after
        // `kill -9`, and the child then stops.
        .stdin(Stdio::piped())
        .stdout(log)
        .stderr(errors)
        // With its own process group, the child does not get a Ctrl-C from the terminal. Only the
        // supervisor does, and it then stops the children gracefully.
        .process_group(0)
        .kill_on_drop(true)
        .spawn()
        .with_context(|| format!("start {}", supervision.executable.display()))
}

async fn stop(child: &mut Child) {
    let pid = child
        .id()
        .and_then(|id| i32::try_from(id).ok())
        .and_then(Pid::from_raw);
    if let Some(pid) = pid {
        // The error is ignored, because the child may have just exited on its own.
        let _ = kill_process(pid, Signal::TERM);
    }
    if tokio::time::timeout(STOP_TIMEOUT, child.wait())
        .await
        .is_err()
    {
        // The error is ignored, because the child may have just exited on its own.
        let _ = child.kill().await;
    }
}

/// Describes how a process exited, in the terms that a shell uses.
fn describe(status: ExitStatus) -> String {
    match (status.code(), status.signal()) {
        (Some(code), _) => format!("exited with code {code}"),
        (None, Some(signal)) => format!("was killed by signal {signal} ({})", signal_name(signal)),
        (None, None) => "ended".to_owned(),
    }
}

fn signal_name(signal: i32) -> &'static str {
    match signal {
        1 => "SIGHUP",
        2 => "SIGINT",
        3 => "SIGQUIT",
        6 => "SIGABRT",
        7 => "SIGBUS",
        9 => "SIGKILL",
        11 => "SIGSEGV",
        13 => "SIGPIPE",
        15 => "SIGTERM",
        _ => "see `kill -l`",
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use std::ffi::OsString;

    struct Scene {
        supervision: Supervision,
        events: mpsc::Receiver<ChildEvent>,
        folder: tempfile::TempDir,
    }

    fn scene(restart: bool) -> Scene {
        let (sender, events) = mpsc::channel(16);
        let supervision = Supervision {
            executable: PathBuf::from("/bin/sh"),
            secret: "a secret".to_owned(),
            restart,
            stop: CancellationToken::new(),
            events: sender,
        };
        Scene {
            supervision,
            events,
            folder: tempfile::tempdir().unwrap(),
        }
    }

    fn child(scene: &Scene, script: &str) -> ChildPlan {
        ChildPlan {
            name: "child".to_owned(),
            args: ["-c", script].map(OsString::from).to_vec(),
            env: vec![("GREETING", "hello".to_owned())],
            log: scene.folder.path().join("child.log"),
            url: String::new(),
        }
    }

    #[tokio::test]
    async fn a_child_that_is_killed_is_reported_with_its_signal() {
        let mut scene = scene(false);
        let plan = child(&scene, "echo $GREETING; kill -9 $$");
        let running = tokio::spawn(supervise(plan, scene.supervision.clone()));
        assert!(matches!(
            scene.events.recv().await,
            Some(ChildEvent::Started { .. })
        ));
        let Some(ChildEvent::Died {
            how, log, restarts, ..
        }) = scene.events.recv().await
        else {
            panic!("not told")
        };
        assert!(how.contains("SIGKILL"), "{how}");
        assert!(!restarts);
        assert_eq!(std::fs::read_to_string(log).unwrap(), "hello\n");
        running.await.unwrap();
    }

    #[tokio::test]
    async fn a_child_is_asked_to_stop_and_can_take_its_time() {
        let mut scene = scene(true);
        let script = "trap 'echo bye; exit 0' TERM; echo up; while :; do sleep 0.05; done";
        let plan = child(&scene, script);
        let log = plan.log.clone();
        let running = tokio::spawn(supervise(plan, scene.supervision.clone()));
        assert!(matches!(
            scene.events.recv().await,
            Some(ChildEvent::Started { .. })
        ));
        while std::fs::read_to_string(&log).unwrap_or_default() != "up\n" {
            tokio::task::yield_now().await;
        }
        scene.supervision.stop.cancel();
        running.await.unwrap();
        assert_eq!(std::fs::read_to_string(&log).unwrap(), "up\nbye\n");
    }

    #[tokio::test]
    async fn a_child_sees_the_end_of_its_supervisor_on_its_standard_input() {
        let mut scene = scene(false);
        let plan = child(&scene, "cat; echo over");
        let log = plan.log.clone();
        let mut process = start(&plan, &scene.supervision).unwrap();
        drop(process.stdin.take());
        process.wait().await.unwrap();
        assert_eq!(std::fs::read_to_string(&log).unwrap(), "over\n");
        scene.events.close();
    }

    #[tokio::test]
    async fn a_program_that_is_not_there_is_told_and_not_tried_again() {
        let mut scene = scene(true);
        scene.supervision.executable = PathBuf::from("/does/not/exist");
        let plan = child(&scene, "");
        supervise(plan, scene.supervision.clone()).await;
        assert!(matches!(
            scene.events.recv().await,
            Some(ChildEvent::Broken { .. })
        ));
    }
}
