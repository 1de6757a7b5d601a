//! `pubsub cluster leave`: waits until a broker can be stopped safely. The Helm chart runs this
//! command in each broker's pod before the broker receives its stop signal.

use crate::exit::Failure;
use crate::signals::say;
use clap::Args;
use pubsub_client::leave::Leaving;
use pubsub_client::peer_auth::PeerSecret;
use pubsub_client::transport::CallError;
use pubsub_core::control::leave::LeaveRequest;
use std::time::{Duration, Instant};

/// Interval between requests to the broker.
const ASK_EVERY: Duration = Duration::from_secs(1);
/// A broker that does not respond for this long is not serving any clients, so it may be stopped.
const SILENT_MAX: Duration = Duration::from_secs(5);

/// Arguments of `pubsub cluster leave`.
#[derive(Debug, Args)]
pub(crate) struct LeaveArgs {
    /// URL at which clients reach the broker that you want to stop
    #[arg(long, value_name = "URL", default_value = "http://127.0.0.1:8080")]
    broker: String,
    /// URL at which other brokers reach the broker that you want to stop. The command signs its requests to this URL with the
    /// secret in PUBSUB_CLUSTER_SECRET
    #[arg(long, value_name = "URL", default_value = "http://127.0.0.1:5000")]
    peer: String,
    /// Wait at least this long, so that a load balancer or Kubernetes Service has time to route clients to other brokers
    #[arg(long, value_name = "SECONDS", default_value_t = 0)]
    linger: u64,
    /// Wait at most this long. If the broker still cannot be stopped safely, exit with code 1
    #[arg(long, value_name = "SECONDS", default_value_t = 600)]
    within: u64,
    /// Tell a `pubsub cluster leave` that is already running for this broker to stop waiting, so that the broker can stop now
    #[arg(long)]
    now: bool,
}

/// Polls the broker until it may be stopped.
pub(super) async fn run(args: LeaveArgs) -> Result<(), Failure> {
    let broker = Leaving::new(&args.broker, &args.peer, secret()?);
    let broker = broker.map_err(|error| Failure::usage(error.to_string()))?;
    if args.now {
        let advice = broker.ask(LeaveRequest { now: true }).await?;
        say(&advice.reason);
        return Ok(());
    }
    let linger = Duration::from_secs(args.linger);
    let within = Duration::from_secs(args.within);
    let start = Instant::now();
    let mut heard = Instant::now();
    let mut reason = String::new();
    loop {
        let may_stop = match broker.ask(LeaveRequest::default()).await {
            Ok(advice) => {
                heard = Instant::now();
                if reason != advice.reason {
                    say(&advice.reason);
                    reason = advice.reason;
                }
                advice.may_stop
            }
            Err(error @ CallError::Refused { .. }) => {
                tokio::time::sleep(linger.saturating_sub(start.elapsed())).await;
                return Err(error.into());
            }
            Err(error) => {
                say(&error.to_string());
                heard.elapsed() >= SILENT_MAX
            }
        };
        if may_stop && start.elapsed() >= linger {
            return Ok(());
        }
        if start.elapsed() >= within.max(linger) {
            return Err(Failure::local(format!(
                "it is not yet safe to stop the broker: {reason}"
            )));
        }
        tokio::time::sleep(ASK_EVERY).await;
    }
}

fn secret() -> Result<Option<PeerSecret>, Failure> {
    let given = std::env::var("PUBSUB_CLUSTER_SECRET")
        .ok()
        .filter(|text| !text.trim().is_empty());
    let secret = given.map(|text| PeerSecret::new(&text)).transpose();
    secret.map_err(|error| Failure::usage(format!("PUBSUB_CLUSTER_SECRET: {error}")))
}
