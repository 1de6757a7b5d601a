//! Spawning critical tasks, detecting when one exits, and shutting all of them down in order.

use crate::cluster::broker::Broker;
use crate::cluster::control::{ControlTask, ToControl};
use crate::cluster::{DependencyEnded, handover};
use crate::http::Api;
use crate::net::descriptors::Port;
use crate::net::server::serve;
use crate::net::tls::Encryption;
use crate::peer_api::links::Ending;
use crate::store::Store;
use anyhow::Context;
use axum::Router;
use futures::FutureExt;
use std::panic::AssertUnwindSafe;
use std::time::Duration;
use tokio::net::TcpListener;
use tokio::sync::{mpsc, oneshot};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

/// Longest wait for the publishes in flight before leadership is handed over.
const PUBLISHES: Duration = Duration::from_secs(2);
/// Longest wait for leaderships to be handed over.
const HAND_OVER: Duration = Duration::from_secs(3);
/// How long the other brokers get to learn of the handover. Until then they forward publishes here,
/// and those in flight when the links close would have an unknown outcome.
const ANNOUNCEMENT: Duration = Duration::from_millis(300);
/// Longest wait for appends that other brokers forwarded over links.
const APPENDS: Duration = Duration::from_secs(2);
/// More than the number of tasks, so that the cause of a failure fits behind its consequences.
const FAILURES_MAX: usize = 64;
/// Longest wait for the cause of a failure, after a task has failed because of another.
const CAUSE: Duration = Duration::from_secs(2);
/// Longest wait for blocking work after all tasks have stopped.
pub(crate) const BLOCKING_THREADS: Duration = Duration::from_secs(2);
/// The maximum time from the shutdown signal until the process exits. It is several times the sum
/// of the timeouts in [`Tasks::stop`].
const END_MAX: Duration = Duration::from_secs(50);

/// All tasks of a broker. Shutdown proceeds in this order:
///
/// 1. The readiness probe starts to fail.
/// 2. Publishes in flight finish.
/// 3. Leadership is handed over.
/// 4. The listeners finish their requests in flight.
/// 5. The remaining tasks stop.
pub(crate) struct Tasks {
    tracker: TaskTracker,
    failures: mpsc::Sender<anyhow::Error>,
    failed: tokio::sync::Mutex<mpsc::Receiver<anyhow::Error>>,
    /// Cancelling this token stops all tasks except the listeners.
    fatal: CancellationToken,
    /// Cancelled when shutdown begins. From then on, the readiness probe fails.
    stopping: CancellationToken,
    listeners: CancellationToken,
    /// Tracks the appends that other brokers have forwarded to this broker, so that shutdown can
    /// wait for them.
    appends: TaskTracker,
    store: Store,
    thread: Option<std::thread::JoinHandle<()>>,
    server: Option<tokio::task::JoinHandle<()>>,
}

impl Tasks {
    pub(crate) fn new(fatal: CancellationToken, stopping: CancellationToken, store: Store) -> Self {
        let (failures, failed) = mpsc::channel(FAILURES_MAX);
        let tracker = TaskTracker::new();
        let report = failures.clone();
        let writer = store.clone();
        tracker.spawn(async move {
            let error = writer.failed().await;
            if !matches!(*error, crate::store::StoreError::Closed) {
                let error = anyhow::anyhow!(
                    "records could not be synced, so the process must exit: {error}"
                );
                // Sending fails only if shutdown has finished.
                let _ = report.try_send(error);
            }
        });
        Self {
            tracker,
            failures,
            failed: tokio::sync::Mutex::new(failed),
            fatal,
            stopping,
            listeners: CancellationToken::new(),
            appends: TaskTracker::new(),
            store,
            thread: None,
            server: None,
        }
    }

    /// Returns the handles through which shutdown controls the links from other brokers. Shutdown
    /// uses them to stop new appends, to wait for pending responses, and to close the links.
    pub(crate) fn ending(&self) -> Ending {
        Ending {
            closing: self.listeners.clone(),
            at_work: self.appends.clone(),
            ended: self.fatal.clone(),
        }
    }

    /// Spawns a task that must not exit until it is cancelled.
    pub(crate) fn spawn<F>(&mut self, name: &'static str, task: impl FnOnce(CancellationToken) -> F)
    where
        F: Future<Output = anyhow::Result<()>> + Send + 'static,
    {
        let cancel = self.fatal.clone();
        let report = self.failures.clone();
        let future = task(cancel.clone());
        self.tracker.spawn(async move {
            let ended = caught(future).await;
            let error = match ended {
                Err(error) => error.context(format!("the {name} task failed")),
                Ok(()) if cancel.is_cancelled() => return,
                // Several tasks return as soon as the control task's channels close.
                Ok(()) => anyhow::Error::new(DependencyEnded("its input"))
                    .context(format!("the {name} task exited unexpectedly")),
            };
            // Sending fails only if shutdown has finished.
            let _ = report.try_send(error);
        });
    }

    pub(crate) fn client_server(
        &mut self,
        listener: TcpListener,
        api: Api,
        encryption: Encryption,
    ) {
        let cancel = self.listeners.clone();
        let report = self.failures.clone();
        self.server = Some(tokio::spawn(async move {
            if let Err(error) = caught(serve(listener, Port::Http, api, encryption, cancel)).await {
                // Sending fails only if shutdown has finished.
                let _ = report.try_send(error.context("the client listener failed"));
            }
        }));
    }

    /// Runs the control task and the peer listener on a thread of their own.
    pub(crate) fn control_thread(
        &mut self,
        control: ControlTask,
        listener: TcpListener,
        router: Router,
        encryption: Encryption,
    ) -> anyhow::Result<()> {
        let cancel = self.fatal.clone();
        let report = self.failures.clone();
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()?;
        let listener = listener.into_std()?;
        let body = move || {
            let ended = runtime.block_on(caught(async {
                let listener = TcpListener::from_std(listener).context("move the peer listener")?;
                let served = tokio::spawn(serve(
                    listener,
                    Port::Peer,
                    router,
                    encryption,
                    cancel.clone(),
                ));
                control.run(cancel.clone()).await?;
                served.await.context("the peer listener panicked")?
            }));
            if let Err(error) = ended {
                // Sending fails only if shutdown has finished.
                let _ = report.try_send(error);
            } else if !cancel.is_cancelled() {
                let _ = report.try_send(anyhow::anyhow!("the control thread exited unexpectedly"));
            }
        };
        let thread = std::thread::Builder::new()
            .name("pubsub-control".to_owned())
            .spawn(body)?;
        self.thread = Some(thread);
        Ok(())
    }

    pub(crate) async fn failed(&self) -> anyhow::Error {
        first_cause(&mut *self.failed.lock().await).await
    }

    pub(crate) async fn stop(mut self, broker: &Broker) {
        self.stopping.cancel();
        if !handover::pause_all(broker, PUBLISHES, PUBLISHES + HAND_OVER).await {
            tracing::warn!("publishes were still in flight when leadership was handed over");
        }
        let (done, handed_over) = oneshot::channel();
        let hand_over = async {
            if broker
                .inner
                .control
                .inbox
                .send(ToControl::Stop(done))
                .await
                .is_ok()
            {
                // An error means that the control thread has exited, so there is nothing left to
                // hand over.
                let _ = handed_over.await;
            }
        };
        if tokio::time::timeout(HAND_OVER, hand_over).await.is_err() {
            tracing::warn!("leadership was not handed over in time");
        }
        self.listeners.cancel();
        // Drain the requests in flight before stopping the other tasks, because the requests still
        // need those tasks.
        if let Some(server) = self.server.take()
            && server.await.is_err()
        {
            tracing::warn!("the client listener panicked");
        }
        if broker.image().is_some_and(|image| image.brokers.len() > 1) {
            tokio::time::sleep(ANNOUNCEMENT).await;
        }
        self.appends.close();
        if tokio::time::timeout(APPENDS, self.appends.wait())
            .await
            .is_err()
        {
            tracing::warn!("forwarded records were still not replicated at shutdown");
        }
        self.tracker.close();
        self.fatal.cancel();
        if let Err(error) = self.store.close(Duration::from_secs(2)).await {
            tracing::warn!(%error, "the store was not closed cleanly; it recovers at the next start");
        }
        if tokio::time::timeout(Duration::from_secs(2), self.tracker.wait())
            .await
            .is_err()
        {
            tracing::warn!("some tasks were still running at shutdown");
        }
        let thread = self.thread.take();
        let joined = tokio::task::spawn_blocking(|| thread.map(std::thread::JoinHandle::join));
        if tokio::time::timeout(Duration::from_secs(3), joined)
            .await
            .is_err()
        {
            tracing::warn!("the control thread was still running at shutdown");
        }
    }
}

/// Waits for a failure, and returns the error that explains it. A failing task closes its channels
/// before it reports its error, so the tasks that depend on it may report theirs first.
async fn first_cause(failures: &mut mpsc::Receiver<anyhow::Error>) -> anyhow::Error {
    let Some(first) = failures.recv().await else {
        return anyhow::anyhow!("all tasks ended");
    };
    if !first.is::<DependencyEnded>() {
        return first;
    }

    // A stop signal may end the wait, and the failure must not go unreported then.
    tracing::error!("{first:#}");

    let deadline = tokio::time::Instant::now() + CAUSE;
    while let Ok(Some(error)) = tokio::time::timeout_at(deadline, failures.recv()).await {
        if !error.is::<DependencyEnded>() {
            return error;
        }
    }
    first
}

/// Converts a task's panic into an error, so that the process exits. Otherwise the broker would
/// keep responding without the task, and would appear to be alive. Its partitions would be left
/// without a working leader.
async fn caught(task: impl Future<Output = anyhow::Result<()>>) -> anyhow::Result<()> {
    // The panic hook has already logged the location and the message.
    let panicked = |_| Err(anyhow::anyhow!("it panicked; the process must exit"));
    AssertUnwindSafe(task)
        .catch_unwind()
        .await
        .unwrap_or_else(panicked)
}

/// Starts a watchdog thread that exits the process if shutdown takes longer than `END_MAX`.
///
/// A supervisor such as Kubernetes also kills a hung process, but only when its grace period ends.
/// That can be much later, because the grace period also covers any delay before the stop signal is
/// sent.
pub(crate) fn end_at_last() {
    let ending = std::thread::Builder::new()
        .name("pubsub-end".to_owned())
        .spawn(|| {
            std::thread::sleep(END_MAX);
            tracing::error!("the process did not exit in time");
            std::process::exit(1);
        });
    if let Err(error) = ending {
        tracing::warn!(%error, "the shutdown watchdog could not be started");
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use bytes::Bytes;
    use clap::Parser;
    use http::Method;
    use http_body_util::{BodyExt, Full};
    use hyper_util::client::legacy::Client;
    use hyper_util::rt::TokioExecutor;

    fn alone(dir: &std::path::Path) -> crate::config::Config {
        let args = [
            "pubsub-broker",
            "--broker-id=1",
            "--port=0",
            "--election-port=0",
            "--discovery-url=",
            "--voters=1",
            "--data-dir",
            dir.to_str().unwrap(),
        ];
        crate::config::Args::try_parse_from(args)
            .unwrap()
            .into_config()
            .unwrap()
    }

    /// Sends a request to a broker, and returns the status and body of the response.
    async fn asked(addr: std::net::SocketAddr, method: Method, path: &str) -> (u16, String) {
        let client = Client::builder(TokioExecutor::new()).build_http::<Full<Bytes>>();
        let uri = format!("http://{addr}{path}");
        let request = http::Request::builder()
            .method(method)
            .uri(uri)
            .body(Full::default())
            .unwrap();
        let answer = client.request(request).await.unwrap();
        let status = answer.status().as_u16();
        let body = answer.into_body().collect().await.unwrap().to_bytes();
        (status, String::from_utf8(body.to_vec()).unwrap())
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn readers_that_wait_get_an_answer_when_the_broker_stops() {
        let dir = tempfile::tempdir().unwrap();
        let running = crate::start(alone(dir.path())).await.unwrap();
        let addr = running.client_addr;
        let up = async {
            while running.broker.ready().is_err() {
                tokio::task::yield_now().await
            }
        };
        tokio::time::timeout(Duration::from_secs(20), up)
            .await
            .unwrap();
        let (status, body) = asked(addr, Method::POST, "/admin/topics?name=t&partitions=1").await;
        assert!(status < 300, "{body}");
        // The waits are long, so that the reads are still waiting when the broker stops.
        let paths = [
            "/topics/t/records?wait_ms=60000",
            "/poll?topic=t&timeout_ms=60000",
        ];
        let reads = paths.map(|path| tokio::spawn(asked(addr, Method::GET, path)));
        let view = async {
            // Wait until both readers are waiting for records. Each waiting reader subscribes to
            // the state of the topic's only partition, so count those subscribers.
            let views = || {
                running
                    .broker
                    .views()
                    .into_keys()
                    .find(|at| running.broker.inner.replicas.watchers(*at) >= 2)
            };
            while views().is_none() && !reads.iter().any(tokio::task::JoinHandle::is_finished) {
                tokio::task::yield_now().await;
            }
        };
        tokio::time::timeout(Duration::from_secs(20), view)
            .await
            .unwrap();
        tokio::time::timeout(Duration::from_secs(20), running.stop())
            .await
            .unwrap();
        for read in reads {
            let (status, body) = read.await.unwrap();
            assert_eq!(status, 200, "{body}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn the_cause_of_a_failure_is_reported_even_if_its_consequences_arrive_first() {
        let consequence = |task| anyhow::anyhow!(DependencyEnded("the control task")).context(task);
        let (report, mut failures) = mpsc::channel(FAILURES_MAX);

        report.try_send(consequence("replicas")).unwrap();
        report.try_send(consequence("groups")).unwrap();
        report.try_send(anyhow::anyhow!("the cause")).unwrap();
        assert_eq!(first_cause(&mut failures).await.to_string(), "the cause");

        report.try_send(consequence("replicas")).unwrap();
        assert_eq!(first_cause(&mut failures).await.to_string(), "replicas");
    }

    #[tokio::test]
    async fn a_task_that_panics_is_noticed_like_one_that_fails() {
        let ended = caught(async { panic!("on purpose, in a test") }).await;
        assert!(ended.is_err_and(|error| error.to_string().contains("panicked")));
        assert!(caught(async { Ok(()) }).await.is_ok());
    }
}
