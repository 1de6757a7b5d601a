//! The plan of what `pubsub local` runs, computed before anything is started. It does no IO, except
//! for [`LocalPlan::busy_ports`].

use std::ffi::OsString;
use std::net::{Ipv4Addr, TcpListener};
use std::path::{Path, PathBuf};

/// Maximum number of brokers in a local cluster. It equals the maximum replication factor.
pub(crate) const BROKERS_MAX: u32 = pubsub_core::limits::REPLICATION_FACTOR_MAX;

/// The requested configuration of a local cluster.
#[derive(Clone, Debug)]
pub(crate) struct LocalPlan {
    /// The number of brokers. Their ids start at 1.
    pub(crate) brokers: u32,
    /// The number of brokers with which the cluster was first created. Those brokers are its
    /// voters, so the number stays the same for the cluster's lifetime.
    pub(crate) founders: u32,
    /// The directory for data, logs and the cluster secret.
    pub(crate) data: PathBuf,
    /// A broker's client port is this plus its id.
    pub(crate) port_base: u16,
    /// A broker's election port is this plus its id.
    pub(crate) election_port_base: u16,
    /// A broker's Kafka port is this plus its id. `None` disables the Kafka listeners.
    pub(crate) kafka_port_base: Option<u16>,
    /// Port of the discovery service.
    pub(crate) discovery_port: u16,
}

/// The option that changes the Kafka ports.
pub(crate) const KAFKA_OPTION: &str = "--kafka-port-base";

/// The environment variable that enables automatic topic creation for Kafka clients. `pubsub local`
/// sets it to true unless the user has set it, because programs written for Kafka expect topics to
/// be created automatically.
const AUTO_CREATE: &str = "PUBSUB_KAFKA_AUTO_CREATE_TOPICS";

/// One child process.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ChildPlan {
    /// The display name, which is also the name of the log file.
    pub(crate) name: String,
    /// The command-line arguments. The child runs the same executable as this process.
    pub(crate) args: Vec<OsString>,
    /// Environment variables to set. An empty value removes the variable. The cluster secret is
    /// added when the process is started.
    pub(crate) env: Vec<(&'static str, String)>,
    /// The file that receives the process's output.
    pub(crate) log: PathBuf,
    /// The base URL of the process's HTTP listener.
    pub(crate) url: String,
}

/// A port that is already in use.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct BusyPort {
    pub(crate) port: u16,
    /// What the port was to be used for.
    pub(crate) purpose: String,
    /// The option that changes the port.
    pub(crate) option: &'static str,
    /// The operating system's error message.
    pub(crate) reason: String,
}

impl LocalPlan {
    /// Returns the client, election, Kafka and discovery ports, each with its purpose and the
    /// option that changes it.
    ///
    /// # Errors
    /// Fails if a port would exceed 65535 or be used twice. The message names the option to change.
    pub(crate) fn ports(&self) -> Result<Vec<(u16, String, &'static str)>, String> {
        let mut ports = vec![(
            self.discovery_port,
            "discovery".to_owned(),
            "--discovery-port",
        )];
        for id in 1..=self.brokers {
            ports.push((
                self.port(self.port_base, id, "--port-base")?,
                format!("clients of broker {id}"),
                "--port-base",
            ));
            let election = self.port(self.election_port_base, id, "--election-port-base")?;
            ports.push((
                election,
                format!("peers of broker {id}"),
                "--election-port-base",
            ));
            if let Some(base) = self.kafka_port_base {
                let port = self.port(base, id, KAFKA_OPTION)?;
                ports.push((port, format!("Kafka clients of broker {id}"), KAFKA_OPTION));
            }
        }
        let mut seen = std::collections::BTreeMap::new();
        for (port, purpose, option) in &ports {
            if let Some(other) = seen.insert(*port, purpose.clone()) {
                return Err(format!(
                    "port {port} would be used twice, for {other} and for {purpose}: \
                     choose another port with {option}"
                ));
            }
        }
        Ok(ports)
    }

    fn port(&self, base: u16, id: u32, option: &str) -> Result<u16, String> {
        let id = u16::try_from(id).expect("a local cluster has few brokers");
        base.checked_add(id).ok_or_else(|| {
            format!("with {option} {base}, the brokers would need ports above 65535: choose a lower port")
        })
    }

    /// Returns the ports that can't be bound now.
    ///
    /// # Errors
    /// Fails if a port would exceed 65535 or be used twice, as [`LocalPlan::ports`] does.
    pub(crate) fn busy_ports(&self) -> Result<Vec<BusyPort>, String> {
        let busy = |(port, purpose, option): (u16, String, &'static str)| {
            let error = TcpListener::bind((Ipv4Addr::LOCALHOST, port)).err()?;
            Some(BusyPort {
                port,
                purpose,
                option,
                reason: error.to_string(),
            })
        };
        Ok(self.ports()?.into_iter().filter_map(busy).collect())
    }

    /// Returns the base URL of a broker's client listener.
    pub(crate) fn broker_url(&self, id: u32) -> String {
        format!("http://127.0.0.1:{}", u32::from(self.port_base) + id)
    }

    /// Returns every broker's base URL, in order of id.
    pub(crate) fn broker_urls(&self) -> Vec<String> {
        (1..=self.brokers).map(|id| self.broker_url(id)).collect()
    }

    /// Returns the file in which the cluster secret is kept.
    pub(crate) fn secret_file(&self) -> PathBuf {
        self.data.join("cluster-secret")
    }

    /// Returns the directory that holds the log files of the child processes.
    pub(crate) fn log_dir(&self) -> PathBuf {
        self.data.join("log")
    }

    fn voters(&self) -> String {
        (1..=self.founders)
            .map(|id| id.to_string())
            .collect::<Vec<_>>()
            .join(",")
    }

    /// Returns the plan for starting the discovery service's process.
    pub(crate) fn discovery(&self) -> ChildPlan {
        ChildPlan {
            name: "discovery".to_owned(),
            args: ["run-discovery", "--stop-on-stdin-eof"]
                .map(OsString::from)
                .to_vec(),
            env: vec![
                ("DISCOVERY_HOST", "127.0.0.1".to_owned()),
                ("DISCOVERY_PORT", self.discovery_port.to_string()),
                ("GENESIS_VOTERS", self.voters()),
            ],
            log: self.log_dir().join("discovery.log"),
            url: format!("http://127.0.0.1:{}", self.discovery_port),
        }
    }

    /// Returns a broker's address for Kafka clients, if it has one.
    pub(crate) fn kafka_address(&self, id: u32) -> Option<String> {
        self.kafka_port_base
            .map(|base| format!("127.0.0.1:{}", u32::from(base) + id))
    }

    /// Returns the plan for starting the process of the broker `id`.
    pub(crate) fn broker(&self, id: u32) -> ChildPlan {
        let name = format!("broker-{id}");
        let mut env = vec![
            ("BROKER_ID", id.to_string()),
            ("BROKER_HTTP_HOST", "127.0.0.1".to_owned()),
            (
                "BROKER_HTTP_PORT",
                (u32::from(self.port_base) + id).to_string(),
            ),
            ("BROKER_API_BASE", self.broker_url(id)),
            ("ELECTION_HOST", "127.0.0.1".to_owned()),
            (
                "ELECTION_PORT",
                (u32::from(self.election_port_base) + id).to_string(),
            ),
            (
                "DISCOVERY_URL",
                format!("http://127.0.0.1:{}", self.discovery_port),
            ),
            ("PUBSUB_DATA_DIR", path_text(&self.data.join(&name))),
            ("VOTERS", self.voters()),
        ];
        if let Some(base) = self.kafka_port_base {
            env.push(("PUBSUB_KAFKA_PORT", (u32::from(base) + id).to_string()));
            // Let the broker start without its Kafka listener if another program takes the port
            // first.
            env.push(("PUBSUB_KAFKA_IF_FREE", "true".to_owned()));
            env.push((
                AUTO_CREATE,
                std::env::var(AUTO_CREATE).unwrap_or_else(|_| "true".to_owned()),
            ));
        }
        if id > 1 {
            // Remove the settings of the listener for external Kafka clients from every broker
            // except broker 1. All brokers would inherit the same port from the environment, and
            // only one process can listen on it.
            env.extend(
                [
                    "PUBSUB_KAFKA_OUTSIDE_PORT",
                    "PUBSUB_KAFKA_OUTSIDE_ADVERTISED",
                ]
                .map(|name| (name, String::new())),
            );
        }
        ChildPlan {
            args: ["run-broker", "--stop-on-stdin-eof"]
                .map(OsString::from)
                .to_vec(),
            env,
            log: self.log_dir().join(format!("{name}.log")),
            url: self.broker_url(id),
            name,
        }
    }

    /// Returns the options that commands need to find this cluster; empty for the default ports.
    pub(crate) fn client_options(&self) -> String {
        if self.port_base == 8080 && self.brokers == 3 {
            return String::new();
        }
        format!(" --brokers {}", self.broker_urls().join(","))
    }
}

fn path_text(path: &Path) -> String {
    path.to_string_lossy().into_owned()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    fn plan() -> LocalPlan {
        LocalPlan {
            brokers: 3,
            founders: 3,
            data: PathBuf::from("/data"),
            port_base: 8080,
            election_port_base: 5000,
            kafka_port_base: None,
            discovery_port: 9090,
        }
    }

    #[test]
    fn brokers_get_the_ports_that_users_know() {
        let ports: Vec<u16> = plan()
            .ports()
            .unwrap()
            .into_iter()
            .map(|(port, ..)| port)
            .collect();
        assert_eq!(ports, [9090, 8081, 5001, 8082, 5002, 8083, 5003]);
        let spoken = LocalPlan {
            kafka_port_base: Some(9091),
            ..plan()
        };
        assert!(
            spoken
                .broker(1)
                .env
                .contains(&("PUBSUB_KAFKA_PORT", "9092".to_owned()))
        );
        assert!(
            spoken
                .broker(2)
                .env
                .contains(&(AUTO_CREATE, "true".to_owned()))
        );
        assert_eq!(spoken.kafka_address(1).unwrap(), "127.0.0.1:9092");
        let broker = plan().broker(2);
        assert_eq!(broker.url, "http://127.0.0.1:8082");
        assert!(broker.env.contains(&("ELECTION_PORT", "5002".to_owned())));
        let outside = ("PUBSUB_KAFKA_OUTSIDE_PORT", String::new());
        assert!(broker.env.contains(&outside) && !plan().broker(1).env.contains(&outside));
        assert!(broker.env.contains(&("VOTERS", "1,2,3".to_owned())));
        assert!(
            broker
                .env
                .contains(&("PUBSUB_DATA_DIR", "/data/broker-2".to_owned()))
        );
    }

    #[test]
    fn ports_that_collide_or_do_not_exist_are_refused_with_the_option_to_change() {
        let past = LocalPlan {
            port_base: 65_534,
            ..plan()
        };
        assert!(past.ports().unwrap_err().contains("--port-base"));
        let collide = LocalPlan {
            election_port_base: 8080,
            ..plan()
        };
        assert!(
            collide
                .ports()
                .unwrap_err()
                .contains("--election-port-base")
        );
    }

    #[test]
    fn a_busy_port_is_found_before_anything_starts() {
        let holder = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
        let port = holder.local_addr().unwrap().port();
        let busy = LocalPlan {
            discovery_port: port,
            brokers: 0,
            ..plan()
        }
        .busy_ports()
        .unwrap();
        assert_eq!(busy.len(), 1);
        assert_eq!((busy[0].port, busy[0].option), (port, "--discovery-port"));
    }

    #[test]
    fn the_hints_name_brokers_only_when_they_are_not_the_default_ones() {
        assert_eq!(plan().client_options(), "");
        assert_eq!(
            LocalPlan {
                brokers: 1,
                ..plan()
            }
            .client_options(),
            " --brokers http://127.0.0.1:8081"
        );
    }
}
