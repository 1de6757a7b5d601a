//! Runs Garage, a real S3 server, on the loopback interface. Also provides a proxy in front of
//! Garage that stalls or drops uploads.

use crate::cluster::await_condition::eventually;
use crate::cluster::ports;
use crate::cluster::process::{Process, Watchdog};
use crate::kind::{Call, checkout};
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tempfile::TempDir;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;

/// The name of the bucket that is created on every test S3 server.
pub const BUCKET: &str = "backups";
/// The access key of the tests.
pub const KEY_ID: &str = "GK000000000000000000000001";
/// The secret key that belongs to the access key `KEY_ID`.
pub const SECRET_KEY: &str = "1111111111111111111111111111111111111111111111111111111111111111";

/// Returns the path of the Garage executable. Installs Garage first if necessary.
///
/// # Panics
/// When Garage cannot be installed.
pub async fn program() -> String {
    let script = Call::of(&checkout("scripts/garage.sh"), []).within(Duration::from_secs(600));
    script
        .run()
        .await
        .expect("garage is installed")
        .trim()
        .to_owned()
}

/// Returns the configuration file of a standalone Garage server. The configuration has no peers, no
/// discovery and no trace sink, so the server makes no outbound connections.
pub fn config(dir: &str, rpc: SocketAddr, api: SocketAddr) -> String {
    format!(
        "metadata_dir = \"{dir}/meta\"\ndata_dir = \"{dir}/data\"\ndb_engine = \"sqlite\"\nreplication_factor = 1\n\
         compression_level = \"none\"\nrpc_bind_addr = \"{rpc}\"\nrpc_public_addr = \"{rpc}\"\nrpc_secret = \"{SECRET_KEY}\"\n\
         [s3_api]\ns3_region = \"us-east-1\"\napi_bind_addr = \"{api}\"\n"
    )
}

/// Waits until a newly started server responds, and then creates the bucket and the access key. The
/// `garage` closure must prepare a call of the Garage program with the arguments that it receives.
///
/// # Panics
/// When a command fails.
pub async fn set_up(garage: impl Fn(Vec<&str>) -> Call) {
    eventually("garage responds", Duration::from_secs(120), async || {
        garage(vec!["status"]).run().await
    })
    .await;
    let node = garage(vec!["node", "id", "--quiet"])
        .run()
        .await
        .expect("garage has an id");
    for command in [
        format!("layout assign --zone one --capacity 1G {}", &node[..16]).as_str(),
        "layout apply --version 1",
        &format!("bucket create {BUCKET}"),
        &format!("key import --yes {KEY_ID} {SECRET_KEY}"),
        &format!("bucket allow --read --write {BUCKET} --key {KEY_ID}"),
    ] {
        garage(command.split(' ').collect())
            .run()
            .await
            .expect(command);
    }
}

/// A Garage server that runs until this value is dropped.
pub struct Server {
    _process: Process,
    /// The address of the S3 API.
    pub address: SocketAddr,
    dir: TempDir,
}

impl Server {
    /// Starts a server with an empty bucket.
    ///
    /// # Panics
    /// When it does not start.
    pub async fn start() -> Self {
        let program = program().await;
        let dir = TempDir::new().expect("a directory");
        let address = ports::free();
        let place = dir.path().to_string_lossy().into_owned();
        let file = format!("{place}/garage.toml");
        std::fs::write(&file, config(&place, ports::free(), address))
            .expect("the configuration is written");
        let watchdog = Watchdog::start(dir.path()).expect("a watchdog");
        let log = dir.path().join("garage.log");
        let process = Process::start_with(
            "garage",
            Path::new(&program),
            &["-c", &file, "server"],
            &[],
            &log,
            &watchdog,
        );
        let process = process.expect("garage starts");
        set_up(|arguments| Call::of(&program, ["-c", &file].into_iter().chain(arguments))).await;
        Self {
            _process: process,
            address,
            dir,
        }
    }

    /// Returns a directory that is removed with the server.
    pub fn dir(&self) -> &Path {
        self.dir.path()
    }
}

/// How a [`Gate`] treats further requests after it has forwarded the allowed number of chunk
/// uploads.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Then {
    /// Further uploads of chunks wait until the gate is opened. Other requests pass.
    Hold,
    /// Every connection is closed, as if the server were down.
    Fail,
}

#[derive(Clone, Copy)]
struct State {
    uploads: usize,
    reached: bool,
    open: bool,
}

/// A proxy in front of the S3 server. It forwards a limited number of uploads of backup chunks, and
/// then stalls or fails further uploads.
pub struct Gate {
    /// The address that the proxy listens on.
    pub address: SocketAddr,
    state: Arc<watch::Sender<State>>,
}

impl Gate {
    /// Starts the proxy in front of `server`. The proxy forwards `uploads` chunk uploads, and then
    /// behaves as `then` specifies. It runs as long as the test's runtime.
    ///
    /// # Panics
    /// If the proxy cannot listen on a port.
    pub async fn start(server: &Server, uploads: usize, then: Then) -> Self {
        let listener = TcpListener::bind(ports::free()).await.expect("a free port");
        let state = Arc::new(watch::Sender::new(State {
            uploads,
            reached: false,
            open: false,
        }));
        let address = listener.local_addr().expect("an address");
        let target = server.address;
        let shared = state.clone();
        tokio::spawn(async move {
            while let Ok((client, _)) = listener.accept().await {
                tokio::spawn(forward(client, target, shared.clone(), then));
            }
        });
        Self { address, state }
    }

    /// Returns whether a client has attempted more uploads than this proxy is configured to
    /// forward.
    pub fn is_reached(&self) -> bool {
        self.state.borrow().reached
    }

    /// Allows all requests from now on.
    pub fn open(&self) {
        self.state.send_modify(|state| state.open = true);
    }
}

async fn forward(
    mut client: TcpStream,
    target: SocketAddr,
    state: Arc<watch::Sender<State>>,
    then: Then,
) -> std::io::Result<()> {
    let mut server = TcpStream::connect(target).await?;
    let (mut requests, mut to_client) = client.split();
    let (mut responses, mut to_server) = server.split();
    let upstream = async {
        let mut buffer = vec![0; 1 << 16];
        loop {
            let count = requests.read(&mut buffer).await?;
            let line = buffer[..count]
                .split(|byte| *byte == b'\n')
                .next()
                .unwrap_or_default();
            let mut waits = false;
            if line.starts_with(b"PUT ") && String::from_utf8_lossy(line).contains("/data/") {
                state.send_modify(|state| {
                    waits = state.uploads == 0;
                    state.uploads = state.uploads.saturating_sub(1);
                    state.reached = state.reached || waits;
                });
            }
            let State { reached, open, .. } = *state.borrow();
            if count == 0 || (then == Then::Fail && reached && !open) {
                return std::io::Result::Ok(());
            }
            if waits {
                state
                    .subscribe()
                    .wait_for(|state| state.open)
                    .await
                    .map(drop)
                    .map_err(std::io::Error::other)?;
            }
            to_server.write_all(&buffer[..count]).await?;
        }
    };
    tokio::select! {
        sent = upstream => sent,
        received = tokio::io::copy(&mut responses, &mut to_client) => received.map(drop),
    }
}
