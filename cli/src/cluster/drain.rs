//! `pubsub cluster drain`: moves all replicas off a broker before it is removed.

use super::RETRY_DEADLINE;
use crate::connection::Connection;
use crate::exit::Failure;
use crate::output::OutputArgs;
use crate::signals::say;
use clap::Args;
use pubsub_client::Client;
use pubsub_core::ids::BrokerId;
use pubsub_core::wire::admin::{BrokerDescription, BrokerStanding};
use std::time::Duration;

/// Interval between checks of the broker's state.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Arguments of `pubsub cluster drain`.
#[derive(Debug, Args)]
pub(crate) struct DrainArgs {
    /// The broker's id
    id: u32,
    /// Wait until the broker holds no replicas
    #[arg(long)]
    wait: bool,
    /// Cancel the drain; replicas that have already moved are not moved back
    #[arg(long, conflicts_with = "wait")]
    cancel: bool,
    #[command(flatten)]
    output: OutputArgs,
    #[command(flatten)]
    connection: Connection,
}

/// Starts or cancels the drain. With `--wait`, waits until it has finished.
pub(super) async fn run(args: DrainArgs) -> Result<(), Failure> {
    let client = args.connection.client(RETRY_DEADLINE).await?;
    let broker = BrokerId(args.id);
    let mut state = if args.cancel {
        client.admin().cancel_drain(broker).await?
    } else {
        client.admin().drain(broker).await?
    };
    if args.wait {
        state = until_drained(&client, state).await?;
    }
    args.output.print(&state, described);
    Ok(())
}

async fn until_drained(
    client: &Client,
    mut state: BrokerDescription,
) -> Result<BrokerDescription, Failure> {
    let mut said = String::new();
    while state.state != BrokerStanding::Drained {
        if !state.draining {
            return Err(Failure::local(format!(
                "the drain of broker {} was cancelled",
                state.broker_id
            )));
        }
        let progress = described(&state);
        if progress != said {
            say(&progress);
            said = progress;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
        let brokers = client.admin().brokers().await?.brokers;
        let found = brokers
            .into_iter()
            .find(|broker| broker.broker_id == state.broker_id);
        state = found.ok_or_else(|| {
            Failure::local("the broker being drained is no longer in the cluster's broker list")
        })?;
    }
    Ok(state)
}

fn described(broker: &BrokerDescription) -> String {
    let id = broker.broker_id;
    let vote = if broker.voter && broker.draining {
        "; it still votes on changes to the cluster metadata"
    } else {
        ""
    };
    match broker.state {
        BrokerStanding::Drained => format!("broker {id} is drained: it holds no replicas{vote}"),
        _ if broker.draining => format!(
            "broker {id} is draining: it leads {} partition(s) and holds {} replica(s){vote}",
            broker.leads, broker.holds
        ),
        _ => format!(
            "broker {id} is not draining: it leads {} partition(s) and holds {} replica(s)",
            broker.leads, broker.holds
        ),
    }
}
