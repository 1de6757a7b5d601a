//! `pubsub local`: a whole cluster on one machine, one process per broker, so that each can be
//! killed on its own.

mod plan;
mod supervise;

use crate::exit::Failure;
use crate::output::{Output, OutputArgs};
use crate::signals::{say, stdin_closed, stop_signal};
use clap::Args;
use plan::{BROKERS_MAX, BusyPort, ChildPlan, KAFKA_OPTION, LocalPlan};
use pubsub_client::Client;
use pubsub_client::admin::Guard;
use pubsub_client::credentials::Credentials;
use pubsub_client::peer_auth::PeerSecret;
use pubsub_client::transport::{Request, Transport, TransportConfig};
use pubsub_core::wire::admin::TopicCreation;
use rand::seq::SliceRandom;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::io::Write;
use std::net::{Ipv4Addr, UdpSocket};
use std::ops::Range;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::time::Duration;
use supervise::{ChildEvent, Supervision, supervise};
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

/// Interval between readiness checks while the cluster starts.
const READY_POLL: Duration = Duration::from_millis(100);
/// Number of log lines that are shown when a process dies during startup.
const LOG_TAIL_LINES: usize = 15;
/// Number of bytes that are read from the end of a process's log file to find its last
/// `LOG_TAIL_LINES` lines.
const LOG_TAIL_BYTES: usize = 64 << 10;
/// Maximum number of child process events that wait to be printed.
const EVENTS_MAX: usize = 64;
/// The default base of the Kafka ports. Broker 1 then gets Kafka's standard port, 9092.
const KAFKA_PORT_BASE: u16 = 9091;
/// The range of ports that `--free-ports` chooses from. It lies below the range that operating
/// systems use for outgoing connections. An outgoing connection therefore cannot take a broker's
/// port while the broker restarts.
const FREE_PORTS: Range<u16> = 20_000..32_000;
/// The distance between the base ports that `--free-ports` chooses. The election base port is this
/// much higher than the client base port, and the Kafka base port is this much higher again.
const PORT_BASE_STEP: u16 = 10;
const _: () = assert!(BROKERS_MAX < PORT_BASE_STEP as u32);
/// Number of random bytes in a cluster secret.
const SECRET_BYTES: usize = 32;

/// Arguments of `pubsub local`.
#[derive(Debug, Args)]
pub(crate) struct LocalArgs {
    /// How many brokers to run
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..=i64::from(BROKERS_MAX)))]
    brokers: u32,
    /// Directory for data, logs and the cluster secret; delete the directory to start over
    #[arg(long, value_name = "DIR", default_value = "./pubsub-data")]
    data: PathBuf,
    /// Base port for HTTP clients: broker N listens on this port plus N
    #[arg(long, value_name = "PORT", default_value_t = 8080)]
    port_base: u16,
    /// Base port for traffic between brokers: broker N listens on this port plus N
    #[arg(long, value_name = "PORT", default_value_t = 5000)]
    election_port_base: u16,
    /// Base port for Kafka clients: broker N listens on this port plus N [default: 9091; if the default ports are in use, the
    /// cluster starts without Kafka listeners]
    #[arg(long, value_name = "PORT")]
    kafka_port_base: Option<u16>,
    /// Port of the discovery service
    #[arg(long, value_name = "PORT", default_value_t = 9090)]
    discovery_port: u16,
    /// Choose ports that are not in use, so that several clusters can run side by side
    #[arg(long, conflicts_with_all = ["port_base", "election_port_base", "kafka_port_base", "discovery_port"])]
    free_ports: bool,
    /// Create this topic once all brokers are ready, unless the topic already exists; pass "" to create no topic
    #[arg(long, value_name = "NAME", default_value = "demo-topic")]
    topic: String,
    /// Also serve the Amazon SQS API, on the HTTP ports
    #[arg(long)]
    sqs: bool,
    /// Do not restart a process that exits (by default it is restarted after 3 s)
    #[arg(long)]
    no_restart: bool,
    /// Give up if the brokers are not ready after this many seconds
    #[arg(long, value_name = "SECONDS", default_value_t = 60)]
    ready_timeout: u64,
    /// Stop the cluster when standard input is closed, so that it does not outlive the program that started it
    #[arg(long)]
    stop_on_stdin_eof: bool,
    #[command(flatten)]
    output: OutputArgs,
}

struct Cluster {
    plan: LocalPlan,
    stop: CancellationToken,
    children: JoinSet<()>,
    events: mpsc::Receiver<ChildEvent>,
    pids: BTreeMap<String, u32>,
}

/// Runs a cluster until Ctrl-C or SIGTERM.
pub(crate) async fn run(args: LocalArgs) -> Result<(), Failure> {
    let (plan, _port_claim) = prepare(&args)?;
    let secret = secret(&plan.secret_file())?;
    let sqs_env = if args.sqs {
        sqs_env(&plan)?
    } else {
        Vec::new()
    };
    let executable = std::env::current_exe().map_err(|error| {
        Failure::local(format!("can't find this program's executable: {error}"))
    })?;
    let (sender, events) = mpsc::channel(EVENTS_MAX);
    let stop = CancellationToken::new();
    let supervision = Supervision {
        executable,
        secret,
        restart: !args.no_restart,
        stop: stop.clone(),
        events: sender,
    };
    let mut cluster = Cluster {
        plan,
        stop,
        children: JoinSet::new(),
        events,
        pids: BTreeMap::new(),
    };
    let mut plans = vec![cluster.plan.discovery()];
    for id in 1..=cluster.plan.brokers {
        let mut broker = cluster.plan.broker(id);
        broker.env.extend(sqs_env.clone());
        plans.push(broker);
    }
    for child in plans {
        cluster
            .children
            .spawn(supervise(child, supervision.clone()));
    }
    // Drop this copy of the event sender, so that the channel closes when the last supervising task
    // exits.
    drop(supervision);
    let outcome = tokio::select! {
        outcome = cluster.serve(&args) => outcome,
        () = stdin_closed(), if args.stop_on_stdin_eof => {
            say("standard input closed: stopping the cluster");
            Ok(())
        }
        signal = stop_signal() => {
            say(&format!("\n{signal}: stopping the cluster"));
            Ok(())
        }
    };
    cluster.shut_down().await;
    outcome
}

/// Returns the variables that turn the SQS API on. Its secret is kept like the cluster secret.
fn sqs_env(plan: &LocalPlan) -> Result<Vec<(&'static str, String)>, Failure> {
    const SECRET: &str = "PUBSUB_SQS_SECRET";
    let secret = match std::env::var(SECRET) {
        Ok(given) if !given.is_empty() => given,
        _ => secret(&plan.data.join("sqs-secret"))?,
    };
    Ok(vec![("PUBSUB_SQS", "true".to_owned()), (SECRET, secret)])
}

/// Builds the plan, which is the local cluster's configuration, from the arguments. Also returns a
/// UDP socket, if one was bound as a lock on the plan's ports. The caller must keep that socket
/// open while the cluster runs.
fn prepare(args: &LocalArgs) -> Result<(LocalPlan, Option<UdpSocket>), Failure> {
    // Make the path absolute. A relative one would work for the child processes, but the printed
    // paths should be valid from any directory.
    let data = std::path::absolute(&args.data)
        .map_err(|error| Failure::local(format!("can't use {}: {error}", args.data.display())))?;
    let mut plan = LocalPlan {
        brokers: args.brokers,
        founders: args.brokers,
        data,
        port_base: args.port_base,
        election_port_base: args.election_port_base,
        kafka_port_base: args.kafka_port_base,
        discovery_port: args.discovery_port,
    };
    let free_claim = args
        .free_ports
        .then(|| claim_free_ports(&mut plan))
        .transpose()?;
    let busy = plan.busy_ports().map_err(Failure::usage)?;
    if !busy.is_empty() {
        return Err(busy_failure(&busy));
    }
    std::fs::create_dir_all(plan.log_dir()).map_err(|error| {
        Failure::local(format!(
            "can't create {}: {error}",
            plan.log_dir().display()
        ))
        .hint("choose another directory with --data DIR")
    })?;
    plan.founders = founders(&plan)?;
    let claim = match plan.kafka_port_base {
        Some(_) => free_claim,
        None => claim_kafka_ports(&mut plan),
    };
    if plan.kafka_port_base.is_none() {
        say(&format!(
            "the ports for Kafka clients are in use; starting without Kafka listeners. To choose other ports, \
            use {KAFKA_OPTION}"
        ));
    }
    Ok((plan, claim))
}

/// Adds the default Kafka ports (9092 and up) to `plan`, the local cluster's configuration. Returns
/// a UDP socket that acts as a lock on the plan's ports. If the ports are in use, returns `None`
/// and leaves the plan unchanged.
fn claim_kafka_ports(plan: &mut LocalPlan) -> Option<UdpSocket> {
    let with_kafka = LocalPlan {
        kafka_port_base: Some(KAFKA_PORT_BASE),
        ..plan.clone()
    };
    let claim = claim_ports(&with_kafka, KAFKA_PORT_BASE + 1)?;

    *plan = with_kafka;
    Some(claim)
}

/// Moves all of the plan's ports to a random block of unused ports. Returns a UDP socket that acts
/// as a lock on that block.
fn claim_free_ports(plan: &mut LocalPlan) -> Result<UdpSocket, Failure> {
    let mut blocks: Vec<u16> = FREE_PORTS
        .step_by(usize::from(3 * PORT_BASE_STEP))
        .collect();
    blocks.shuffle(&mut rand::rng());

    for first in blocks {
        plan.discovery_port = first;
        plan.port_base = first;
        plan.election_port_base = first + PORT_BASE_STEP;
        plan.kafka_port_base = Some(first + 2 * PORT_BASE_STEP);

        if let Some(claim) = claim_ports(plan, first) {
            return Ok(claim);
        }
    }
    Err(Failure::local(format!(
        "no ports are free from {} to {}",
        FREE_PORTS.start,
        FREE_PORTS.end - 1
    )))
}

/// If all of the plan's ports are free, binds the UDP port `lock_port` and returns the socket,
/// which acts as a lock on those ports.
///
/// Checking that the ports are free is not enough. The ports of another local cluster also appear
/// free while its brokers are starting or have been killed. A UDP port works as a lock between
/// clusters because only one process can bind it, and the operating system releases it no matter
/// how that process exits.
fn claim_ports(plan: &LocalPlan, lock_port: u16) -> Option<UdpSocket> {
    let claim = UdpSocket::bind((Ipv4Addr::LOCALHOST, lock_port)).ok()?;
    plan.busy_ports().ok()?.is_empty().then_some(claim)
}

fn busy_failure(busy: &[BusyPort]) -> Failure {
    let lines: Vec<String> = busy
        .iter()
        .map(|busy| {
            format!(
                "port {} ({}) can't be used: {}; choose another port with {}",
                busy.port, busy.purpose, busy.reason, busy.option
            )
        })
        .collect();
    Failure::local(lines.join("\n       ")).hint(format!(
        "another `pubsub local` may be running: `ss -ltnp 'sport = :{}'` shows which process uses the port",
        busy[0].port
    ))
}

/// Returns the number of brokers with which the cluster in the data directory was created. For a
/// new cluster, stores the plan's number of brokers and returns it.
///
/// Fails if the plan has fewer brokers than that. The initial brokers remain the voters, and
/// without a majority of them the cluster would hang without an error.
fn founders(plan: &LocalPlan) -> Result<u32, Failure> {
    let file = plan.data.join("founders");
    let written = match std::fs::read_to_string(&file) {
        Ok(text) => text,
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => {
            write_private(&file, &plan.brokers.to_string())?;
            return Ok(plan.brokers);
        }
        Err(error) => {
            return Err(Failure::local(format!(
                "can't read {}: {error}",
                file.display()
            )));
        }
    };
    let founders: u32 = written.trim().parse().map_err(|_| {
        Failure::local(format!(
            "file {} should contain the number of brokers, but contains {written:?}",
            file.display()
        ))
    })?;
    if plan.brokers < founders {
        return Err(Failure::usage(format!(
            "data directory {} belongs to a cluster that was created with {founders} brokers; \
             that cluster can't run with only {} broker(s)",
            plan.data.display(),
            plan.brokers
        ))
        .hint(format!(
            "use --brokers {founders}, or create a new cluster with another --data DIR"
        )));
    }
    Ok(founders)
}

fn write_private(file: &Path, text: &str) -> Result<(), Failure> {
    let write = || {
        let mut handle = std::fs::OpenOptions::new()
            .write(true)
            .create_new(true)
            .mode(0o600)
            .open(file)?;
        handle.write_all(text.as_bytes())?;
        handle.sync_all()
    };
    write().map_err(|error: std::io::Error| {
        Failure::local(format!("can't write {}: {error}", file.display()))
    })
}

/// Returns the cluster's secret, which is generated at the first start.
fn secret(file: &Path) -> Result<String, Failure> {
    match std::fs::read_to_string(file) {
        Ok(text) if text.trim().len() >= SECRET_BYTES => return Ok(text.trim().to_owned()),
        Ok(_) => {
            return Err(Failure::local(format!(
                "the secret in file {} is too short",
                file.display()
            ))
            .hint("delete the file to generate a new secret"));
        }
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => {}
        Err(error) => {
            return Err(Failure::local(format!(
                "can't read {}: {error}",
                file.display()
            )));
        }
    }
    let bytes: [u8; SECRET_BYTES] = rand::random();
    let text: String = bytes.iter().map(|byte| format!("{byte:02x}")).collect();
    write_private(file, &text)?;
    Ok(text)
}

impl Cluster {
    /// Waits for readiness, prints example commands, and reports the events of the child processes.
    /// Returns only on failure.
    async fn serve(&mut self, args: &LocalArgs) -> Result<(), Failure> {
        let topic = args.topic.as_str();
        self.wait_ready(Duration::from_secs(args.ready_timeout))
            .await?;
        if !topic.is_empty() {
            self.create_topic(topic).await?;
        }

        match args.output.output {
            Output::Table => {
                self.print_ready(topic);
                if args.sqs {
                    let url = self.plan.broker_url(1);
                    crate::output::line(&format!(
                        "For AWS SDKs: export AWS_ENDPOINT_URL_SQS={url}"
                    ));
                }
            }
            // Print the JSON on a single line. This command keeps running, so a program that reads
            // its output cannot wait for the end of the output.
            Output::Json => crate::output::line(&self.addresses().to_string()),
        }

        while let Some(event) = self.events.recv().await {
            self.note(&event);
            match event {
                ChildEvent::Started { name, pid } => say(&format!("{name} restarted (pid {pid})")),
                ChildEvent::Died {
                    name,
                    how,
                    log,
                    restarts,
                } => {
                    let next = if restarts {
                        "restarting it in 3 s"
                    } else {
                        "not restarting it (--no-restart)"
                    };
                    say(&format!("{name} {how}; {next}; log: {}", log.display()));
                }
                ChildEvent::Broken { name, reason } => {
                    say(&format!("{name} can't be restarted: {reason}"))
                }
            }
        }
        Err(Failure::local("all processes have exited"))
    }

    fn note(&mut self, event: &ChildEvent) {
        match event {
            ChildEvent::Started { name, pid } => {
                self.pids.insert(name.clone(), *pid);
            }
            ChildEvent::Died { name, .. } | ChildEvent::Broken { name, .. } => {
                self.pids.remove(name);
            }
        }
    }

    async fn wait_ready(&mut self, ready_timeout: Duration) -> Result<(), Failure> {
        let urls = self.plan.broker_urls();
        let config = TransportConfig {
            answer_timeout: Duration::from_secs(2),
            ..TransportConfig::default()
        };
        let transport =
            Transport::new(&urls, config).map_err(|error| Failure::local(error.to_string()))?;
        say(&format!(
            "starting {} brokers in {}",
            urls.len(),
            self.plan.data.display()
        ));
        let mut ready = JoinSet::new();
        for url in urls {
            let broker = transport
                .only(&url)
                .map_err(|error| Failure::local(error.to_string()))?;
            ready.spawn(until_ready(broker));
        }
        let deadline = Instant::now() + ready_timeout;
        while !ready.is_empty() {
            tokio::select! {
                _ = ready.join_next() => {}
                Some(event) = self.events.recv() => {
                    self.note(&event);
                    if let Some(failure) = failed_start(event) {
                        return Err(failure);
                    }
                }
                () = tokio::time::sleep_until(deadline) => {
                    return Err(Failure::local(format!(
                        "{} of {} brokers were not ready after {} s",
                        ready.len(), self.plan.brokers, ready_timeout.as_secs()
                    ))
                    .hint(format!("their logs are in {}", self.plan.log_dir().display())));
                }
            }
        }
        Ok(())
    }

    /// Creates the demo topic. The request specifies no settings, so if the topic already exists,
    /// its settings are left unchanged.
    async fn create_topic(&self, topic: &str) -> Result<(), Failure> {
        let failed =
            |what: String| Failure::local(format!("topic {topic} was not created: {what}"));
        // Authenticate with the cluster secret, because the brokers may run with `PUBSUB_AUTH=on`.
        let secret = PeerSecret::new(&secret(&self.plan.secret_file())?);
        let credentials = secret.map_or(Credentials::None, Credentials::Secret);
        let config = TransportConfig {
            credentials,
            ..TransportConfig::default()
        };
        let client = Client::with_config(&self.plan.broker_urls(), config);
        let client = client.map_err(|error| failed(error.to_string()))?;
        let wanted = TopicCreation::named(topic);
        client
            .admin()
            .ensure_topic(&wanted, &Guard::default())
            .await
            .map(drop)
            .map_err(|error| failed(error.to_string()))
    }

    fn addresses(&self) -> Value {
        let describe = |id: u32| {
            let ChildPlan { name, url, .. } = self.plan.broker(id);
            json!({"id": id, "url": url, "kafka": self.plan.kafka_address(id), "pid": self.pids.get(&name)})
        };
        let brokers: Vec<Value> = (1..=self.plan.brokers).map(describe).collect();

        json!({"brokers": brokers, "discovery": self.plan.discovery().url, "data": self.plan.data.to_string_lossy()})
    }

    fn print_ready(&self, topic: &str) {
        let mut table = crate::output::table(&["process", "pid", "address"]);
        let mut children = vec![self.plan.discovery()];
        children.extend((1..=self.plan.brokers).map(|id| self.plan.broker(id)));
        for ChildPlan { name, url, .. } in children {
            let pid = self.pids.get(&name).map(u32::to_string).unwrap_or_default();
            table.add_row([name, pid, url]);
        }
        let options = self.plan.client_options();
        let url = self.plan.broker_url(1);
        let program = program();
        let (topic, create) = example_topic(topic, &program, &options);
        // The brokers inherited `PUBSUB_AUTH` from this process. The variable's value here
        // therefore shows whether the brokers require a token.
        let closed = std::env::var("PUBSUB_AUTH").is_ok_and(|mode| mode == "on");
        let ticket = match closed {
            true => format!(
                "\n  export PUBSUB_TOKEN=$({program} token --data {})",
                self.plan.data.display()
            ),
            false => String::new(),
        };
        let kafka = self.plan.kafka_address(1);
        let kafka = kafka
            .map(|address| format!("\nKafka clients connect to {address}."))
            .unwrap_or_default();
        let header = if closed {
            " -H \"Authorization: Bearer $PUBSUB_TOKEN\""
        } else {
            ""
        };
        crate::output::line(&format!(
            "{table}\n\nAll brokers are ready. Open {url}/ in a browser, or try, in another terminal:\n{ticket}{create}\
             \n  seq 1 1000 | {program} publish {topic}{options}\
             \n  {program} subscribe {topic} --from earliest --max 1000{options}\
             \n  curl -X POST {url}/topics/{topic}/publish -H 'content-type: application/json' -d '{{\"value\": \"hello\"}}'{header}\
             \n  curl '{url}/poll?topic={topic}&from_offset=0'{header}\
             \n  {program} cluster status{options}\n{kafka}\
             \nKill a broker (kill -9 PID) and watch the failover. Logs: {}\nCtrl-C stops the cluster; its data stays in {}",
            self.plan.log_dir().display(),
            self.plan.data.display(),
        ));
    }

    async fn shut_down(&mut self) {
        self.stop.cancel();
        // Close the event channel, because events are not printed during shutdown. If the channel
        // stayed open and unread, the supervising tasks could block while sending to it.
        self.events.close();
        while self.children.join_next().await.is_some() {}
        say("stopped");
    }
}

/// Returns how to invoke this program in the example commands: by name if a shell finds it on
/// `PATH`, otherwise by path.
fn program() -> String {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let own = std::env::current_exe().ok();
    let found = std::env::split_paths(&path)
        .map(|dir| dir.join("pubsub"))
        .find(|file| file.is_file());
    let same = found.and_then(|file| file.canonicalize().ok())
        == own.as_deref().and_then(|file| file.canonicalize().ok());
    match own {
        Some(own) if !same => own.display().to_string(),
        Some(_) | None => "pubsub".to_owned(),
    }
}

async fn until_ready(broker: Transport) {
    let ask = || Request::get("/readyz").deadline(Duration::ZERO);
    while broker.send(ask()).await.is_err() {
        tokio::time::sleep(READY_POLL).await;
    }
}

fn failed_start(event: ChildEvent) -> Option<Failure> {
    match event {
        ChildEvent::Started { .. } => None,
        ChildEvent::Died { name, how, log, .. } => {
            let hint = format!(
                "its log is {}, ending in:\n{}",
                log.display(),
                log_tail(&log)
            );
            Some(Failure::local(format!("{name} {how} while the cluster was starting")).hint(hint))
        }
        ChildEvent::Broken { name, reason } => {
            Some(Failure::local(format!("{name} can't be started: {reason}")))
        }
    }
}

fn log_tail(log: &Path) -> String {
    let bytes = std::fs::read(log).unwrap_or_default();
    let from = bytes.len().saturating_sub(LOG_TAIL_BYTES);
    let text = String::from_utf8_lossy(&bytes[from..]).into_owned();
    let lines: Vec<&str> = text.lines().collect();
    let from = lines.len().saturating_sub(LOG_TAIL_LINES);
    lines[from..]
        .iter()
        .map(|line| format!("  {line}\n"))
        .collect()
}

/// Returns the topic for the example commands. If none was created at startup, also returns a line
/// with the command that creates it.
fn example_topic<'a>(created: &'a str, program: &str, options: &str) -> (&'a str, String) {
    if !created.is_empty() {
        return (created, String::new());
    }
    let topic = "my-topic";
    let create = format!("\n  {program} topic create {topic}{options}");
    (topic, create)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use std::os::unix::fs::PermissionsExt;

    #[test]
    fn the_examples_create_their_topic_unless_it_was_created_at_startup() {
        let example = |created| example_topic(created, "pubsub", "");
        assert_eq!(example("orders"), ("orders", String::new()));

        let create = "\n  pubsub topic create my-topic".to_owned();
        assert_eq!(example(""), ("my-topic", create));
    }

    fn plan(data: &Path, brokers: u32) -> LocalPlan {
        LocalPlan {
            brokers,
            founders: brokers,
            data: data.to_owned(),
            port_base: 8080,
            election_port_base: 5000,
            kafka_port_base: None,
            discovery_port: 9090,
        }
    }

    #[test]
    fn the_secret_is_made_once_and_only_its_owner_can_read_it() {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("cluster-secret");
        let first = secret(&file).unwrap();
        assert_eq!(first.len(), 2 * SECRET_BYTES);
        assert_eq!(secret(&file).unwrap(), first);
        assert_eq!(
            std::fs::metadata(&file).unwrap().permissions().mode() & 0o777,
            0o600
        );
        std::fs::write(&file, "short").unwrap();
        assert!(secret(&file).is_err());
    }

    #[test]
    fn a_cluster_is_not_run_with_fewer_brokers_than_founded_it() {
        let folder = tempfile::tempdir().unwrap();
        assert_eq!(founders(&plan(folder.path(), 3)).unwrap(), 3);
        assert_eq!(
            founders(&plan(folder.path(), 5)).unwrap(),
            3,
            "brokers that came later are no founders"
        );
        assert!(founders(&plan(folder.path(), 1)).is_err());
    }

    #[test]
    fn the_end_of_a_log_is_shown() {
        let folder = tempfile::tempdir().unwrap();
        let log = folder.path().join("a.log");
        let text: String = (0..100).map(|line| format!("line {line}\n")).collect();
        std::fs::write(&log, text).unwrap();
        let tail = log_tail(&log);
        assert!(
            tail.starts_with("  line 85\n") && tail.ends_with("  line 99\n"),
            "{tail}"
        );
    }
}
