//! Selecting and connecting to the brokers that a command uses.

use crate::exit::Failure;
use crate::profile::{self, Profile};
use crate::signals::say_after;
use clap::Args;
use pubsub_client::Client;
use pubsub_client::brokers::parse_list;
use pubsub_client::credentials::Credentials;
use pubsub_client::transport::{CallError, Notice, Request, Transport, TransportConfig};
use std::io::IsTerminal;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

/// The addresses of the brokers that `pubsub local` starts.
const DEFAULT_BROKERS: &str = "http://127.0.0.1:8081,http://127.0.0.1:8082,http://127.0.0.1:8083";

/// How long a command waits for a broker to respond to the initial probe before it tries the next
/// address.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

/// Whether `--quiet` was given. This is a global flag because only some commands have that option,
/// while the code in this module that prints connection notices is shared by all commands.
static QUIET: AtomicBool = AtomicBool::new(false);

/// Suppresses the notices that a command prints while it retries unresponsive brokers.
pub(crate) fn be_quiet() {
    QUIET.store(true, Ordering::Relaxed);
}

fn tell(notice: &Notice) {
    match notice {
        Notice::Waiting { last } => say_after(
            line_start(),
            &format!("[WARN] no broker has responded yet, retrying; last error: {last}"),
        ),
        Notice::Answered { broker } => {
            say_after(line_start(), &format!("[info] {broker} is responding"))
        }
    }
}

/// Prints a warning from the client's transport. `--quiet` does not suppress these warnings,
/// because they concern which brokers receive the user's records.
fn warn(text: &str) {
    say_after(line_start(), &format!("[WARN] {text}"));
}

/// Returns the escape sequence that clears the progress line, if standard error is a terminal.
fn line_start() -> &'static str {
    if std::io::stderr().is_terminal() {
        "\r\x1b[K"
    } else {
        ""
    }
}

/// Options of every command that talks to brokers.
#[derive(Clone, Debug, Default, Args)]
#[command(next_help_heading = "Brokers")]
pub(crate) struct Connection {
    /// Broker addresses, separated by commas [default: the environment variable PUBSUB_BROKERS if it is set, otherwise the
    /// variable BROKER_API, otherwise the profile that is in use, otherwise ports 8081 to 8083 on 127.0.0.1]
    #[arg(long, value_name = "URLS")]
    brokers: Option<String>,
    /// The broker to try first
    #[arg(long, value_name = "URL")]
    broker: Option<String>,
    /// Use the brokers and credentials of this profile
    #[arg(long, value_name = "NAME")]
    profile: Option<String>,
    /// CA certificates (PEM) for verifying https:// brokers
    #[arg(long, value_name = "FILE", env = "PUBSUB_CA_FILE")]
    ca_file: Option<PathBuf>,
}

impl Connection {
    /// Returns the broker addresses that the options or the environment name. A profile that was
    /// named for this command overrides the environment.
    fn list(&self, environment: impl Fn(&str) -> Option<String>) -> Option<String> {
        match (&self.broker, &self.brokers) {
            (Some(first), Some(others)) => Some(format!("{first},{others}")),
            (Some(one), None) | (None, Some(one)) => Some(one.clone()),
            (None, None) if self.profile.is_some() => None,
            (None, None) => ["PUBSUB_BROKERS", "BROKER_API"]
                .into_iter()
                .filter_map(environment)
                .find(|value| !value.trim().is_empty()),
        }
    }

    /// Returns where to connect, and with which files.
    fn destination(&self) -> Result<Profile, Failure> {
        let listed = self.list(|name| std::env::var(name).ok());
        // The token of the profile that is in use must not go to other brokers.
        let profile = match (&listed, self.profile.as_deref()) {
            (Some(_), None) => None,
            (_, name) => profile::find(name)?,
        };
        let profile = profile.unwrap_or_else(|| Profile {
            brokers: DEFAULT_BROKERS.to_owned(),
            token_file: None,
            ca_file: None,
        });

        Ok(Profile {
            brokers: listed.unwrap_or(profile.brokers),
            ca_file: self.ca_file.clone().or(profile.ca_file),
            token_file: profile.token_file,
        })
    }

    /// Creates a client that retries for `patience` before it reports that no broker can be
    /// reached.
    pub(crate) async fn client(&self, patience: Duration) -> Result<Client, Failure> {
        let destination = self.destination()?;
        let urls =
            parse_list(&destination.brokers).map_err(|error| Failure::usage(error.to_string()))?;
        let notice = (!QUIET.load(Ordering::Relaxed)).then_some(tell as fn(&Notice));
        let mut config = TransportConfig {
            notice,
            ..TransportConfig::default()
        };
        if let Some(file) = destination.token_file {
            config.credentials = Credentials::File(file);
        }
        if let Some(fault) = config.credentials.fault() {
            return Err(Failure::usage(fault));
        }
        config.retry.deadline = patience;
        if let Some(file) = &destination.ca_file {
            let pem = pubsub_client::text::read_file(file).map_err(|error| {
                Failure::usage(format!("can't read {}: {error}", file.display()))
            })?;
            config.ca_pem.push(pem.into_bytes());
        }
        let client = Client::with_config(&urls, config)
            .map_err(|error| Failure::usage(error.to_string()))?;
        client.transport().on_warning(warn);
        skip_hung_brokers(client.transport()).await;
        Ok(client)
    }

    /// Like [`Connection::client`], for a long-running command. The client discovers the other
    /// brokers immediately, so that it keeps working if the broker that the user specified fails.
    pub(crate) async fn lasting_client(&self, patience: Duration) -> Result<Client, Failure> {
        let client = self.client(patience).await?;
        let transport = client.transport().clone();
        tokio::spawn(async move { transport.discover().await });
        Ok(client)
    }
}

/// Probes the broker addresses in order, and makes the transport prefer the first one that
/// responds. A hung broker still accepts connections, so a request to it would use up the command's
/// whole timeout. The user would then not know whether a requested change was applied.
async fn skip_hung_brokers(transport: &Transport) {
    let urls = transport.brokers();
    if urls.len() < 2 {
        return;
    }

    for url in urls {
        let Ok(broker) = transport.only(&url) else {
            continue;
        };
        let probe = Request::get("/livez")
            .patience(PROBE_TIMEOUT)
            .deadline(Duration::ZERO);
        if !matches!(broker.send(probe).await, Err(CallError::Unavailable { .. })) {
            return transport.prefer(&url);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn connection(brokers: Option<&str>, broker: Option<&str>) -> Connection {
        Connection {
            brokers: brokers.map(str::to_owned),
            broker: broker.map(str::to_owned),
            ..Connection::default()
        }
    }

    #[test]
    fn options_come_before_the_environment_and_that_before_the_default() {
        let environment = |name: &str| Some(format!("http://{name}:1"));
        assert_eq!(
            connection(Some("http://b:1"), Some("http://a:1"))
                .list(environment)
                .as_deref(),
            Some("http://a:1,http://b:1")
        );
        assert_eq!(
            connection(None, None).list(environment).as_deref(),
            Some("http://PUBSUB_BROKERS:1")
        );
        let seed = |name: &str| (name == "BROKER_API").then(|| "http://x:1".to_owned());
        assert_eq!(
            connection(None, None).list(seed).as_deref(),
            Some("http://x:1")
        );
        assert_eq!(connection(None, None).list(|_| Some(String::new())), None);
    }
}
