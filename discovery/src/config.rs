//! Command-line flags and environment variables of the discovery service, validated once into a
//! typed configuration.

use anyhow::{Context, bail};
use clap::Parser;
use pubsub_client::peer_auth::PeerSecret;
use pubsub_core::ids::BrokerId;
use std::collections::BTreeSet;

/// Helps the brokers of a Pubsub cluster find each other.
#[derive(Parser)]
#[command(name = "pubsub-discovery", version)]
pub struct Arguments {
    /// Host name or address to listen on. A non-loopback address requires PUBSUB_CLUSTER_SECRET.
    #[arg(long, env = "DISCOVERY_HOST", default_value = "127.0.0.1")]
    pub host: String,
    /// Port to listen on; 0 picks a free one.
    #[arg(long, env = "DISCOVERY_PORT", default_value_t = 9090)]
    pub port: u16,
    /// Additional port that serves only metrics and probes, so that a firewall can admit scrapers without exposing the API.
    #[arg(long, env = "DISCOVERY_METRICS_PORT")]
    pub metrics_port: Option<u16>,
    /// Secret shared by all processes of the cluster, at least 16 bytes. The secret signs the brokers' registrations and the
    /// address updates that this service sends to brokers.
    #[arg(
        long,
        env = "PUBSUB_CLUSTER_SECRET",
        hide_env_values = true,
        default_value = "",
        hide_default_value = true
    )]
    pub cluster_secret: String,
    /// A second secret that is accepted while the cluster secret is being rotated.
    #[arg(long, env = "PUBSUB_CLUSTER_SECRET_OTHER", hide_env_values = true)]
    pub cluster_secret_other: Option<String>,
    /// Use only encrypted connections to brokers.
    #[arg(long, env = "PUBSUB_TLS_ONLY")]
    pub tls_only: bool,
    /// Ids of the brokers that vote on metadata changes in a new cluster. Brokers use this list if they do not set VOTERS. The
    /// list can be empty.
    #[arg(long, env = "GENESIS_VOTERS", default_value = "1,2,3")]
    pub genesis_voters: String,
    /// Exit when standard input is closed, so that the service stops with the process that started it.
    #[arg(long)]
    pub stop_on_stdin_eof: bool,
}

/// The validated configuration of the discovery service.
#[derive(Clone, Debug)]
pub struct Config {
    /// The host name or address to listen on.
    pub host: String,
    /// The port to listen on. 0 picks a free port.
    pub port: u16,
    /// A second port on the same host, for metrics and probes only.
    pub metrics_port: Option<u16>,
    /// The secret that signs the address updates sent to brokers, and authenticates the brokers'
    /// registrations. Without a secret, the service listens only on loopback.
    pub secret: Option<PeerSecret>,
    /// Whether the service requires TLS, both for its address updates to brokers and for incoming
    /// requests. Probes and metrics are exempt.
    pub tls_only: bool,
    /// The founding voters of a new cluster, which the service sends to brokers.
    pub genesis_voters: Option<Vec<BrokerId>>,
}

impl TryFrom<Arguments> for Config {
    type Error = anyhow::Error;

    fn try_from(arguments: Arguments) -> anyhow::Result<Self> {
        let secret = match arguments.cluster_secret.trim() {
            "" => None,
            text => Some(PeerSecret::new(text).context("read PUBSUB_CLUSTER_SECRET")?),
        };
        let secret = match (
            secret,
            arguments
                .cluster_secret_other
                .as_deref()
                .filter(|text| !text.is_empty()),
        ) {
            (Some(secret), Some(other)) => Some(
                secret
                    .accepting(other)
                    .context("read PUBSUB_CLUSTER_SECRET_OTHER")?,
            ),
            (secret, _) => secret,
        };
        let genesis_voters = voters(&arguments.genesis_voters).context("read GENESIS_VOTERS")?;
        Ok(Self {
            host: arguments.host,
            port: arguments.port,
            metrics_port: arguments.metrics_port,
            secret,
            tls_only: arguments.tls_only,
            genesis_voters,
        })
    }
}

fn voters(text: &str) -> anyhow::Result<Option<Vec<BrokerId>>> {
    let mut ids = BTreeSet::new();
    for part in text
        .split(',')
        .map(str::trim)
        .filter(|part| !part.is_empty())
    {
        let id = part
            .parse()
            .with_context(|| format!("{part:?} is not a broker id; write ids as in 1,2,3"))?;
        if !ids.insert(BrokerId(id)) {
            bail!("broker {id} is listed twice");
        }
    }
    Ok((!ids.is_empty()).then(|| ids.into_iter().collect()))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn voters_are_sorted_ids_or_none_at_all() {
        assert_eq!(
            voters("3, 1,2").unwrap(),
            Some(vec![BrokerId(1), BrokerId(2), BrokerId(3)])
        );
        assert_eq!(voters("").unwrap(), None);
        assert!(voters("1,x").is_err());
        assert!(voters("1,1").is_err());
    }

    #[test]
    fn a_short_secret_is_refused_instead_of_ignored() {
        let arguments = Arguments::parse_from(["pubsub-discovery", "--cluster-secret", "short"]);
        let text = format!("{:#}", Config::try_from(arguments).unwrap_err());
        assert!(text.contains("PUBSUB_CLUSTER_SECRET"), "{text}");
    }

    #[test]
    fn a_configuration_that_is_printed_does_not_show_the_secret() {
        let arguments =
            Arguments::parse_from(["pubsub-discovery", "--cluster-secret", "0123456789abcdef"]);
        let config = Config::try_from(arguments).unwrap();
        assert!(!format!("{config:?}").contains("0123456789"));
    }
}
