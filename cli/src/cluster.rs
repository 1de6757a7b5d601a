//! `pubsub cluster`: broker status, cluster events, rebalancing, and removing a broker.

mod discard;
mod drain;
mod events;
mod found_anew;
mod leave;
mod rebalance;

use crate::connection::Connection;
use crate::exit::Failure;
use crate::output::{OutputArgs, or_dash, table};
use crate::signals::say;
use clap::Subcommand;
use futures::future::join_all;
use pubsub_client::Client;
use pubsub_client::transport::{Request, Transport};
use pubsub_core::wire::admin::{
    BrokerDescription, BrokerList, BrokerStanding, ControllerDescription,
};
use serde::Serialize;
use std::time::Duration;

const RETRY_DEADLINE: Duration = Duration::from_secs(10);
/// A broker that does not respond to a status request within this time is shown as unresponsive.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);

/// Commands on the whole cluster.
#[derive(Debug, Subcommand)]
pub(crate) enum ClusterCommand {
    /// List the brokers. For each broker, show whether it is ready and which controller it reports
    #[command(
        after_help = "Examples:\n  pubsub cluster status\n  pubsub cluster status -o json\n\nExit code 1 means that a broker is unreachable or not ready, or that brokers disagree on the controller. \
                      A drained broker (one whose replicas were all moved to other brokers) affects the exit code only if \
                      it is a voter. Voters are the brokers that elect the controller and vote on metadata changes. \
                      The command warns on standard error if a voter is unable to vote, \
                      if a broker's disk is \
                      nearly full, or if several voters run on the same node."
    )]
    Status {
        #[command(flatten)]
        output: OutputArgs,
        #[command(flatten)]
        connection: Connection,
    },
    /// Show the cluster events, such as leader changes, that one broker has recorded
    #[command(
        after_help = "Examples:\n  pubsub cluster events\n  pubsub cluster events --follow -o json\n\n\
                      Each broker keeps its own list of events. Use --broker to query the same broker each time."
    )]
    Events(events::EventsArgs),
    /// Move all replicas off a broker before removing it
    #[command(
        after_help = "Examples:\n  pubsub cluster drain 5 --wait\n  pubsub cluster drain 5 --cancel"
    )]
    Drain(drain::DrainArgs),
    /// Remove a drained and stopped broker from the cluster's metadata
    #[command(after_help = "Examples:\n  pubsub cluster forget 5")]
    Forget(rebalance::ForgetArgs),
    /// Even out replicas and leaders across the brokers
    #[command(
        after_help = "Examples:\n  pubsub cluster rebalance --dry-run\n  pubsub cluster rebalance --wait\n  \
                            pubsub cluster rebalance --cancel"
    )]
    Rebalance(rebalance::RebalanceArgs),
    /// Recover a cluster after a majority of its voters (the brokers that vote on metadata) lost their volumes
    #[command(alias = "found-anew", after_help = found_anew::EXAMPLES)]
    Recover(found_anew::FoundAnewArgs),
    /// Show a broker's corrupt data, and discard what cannot be used
    #[command(after_help = discard::EXAMPLES)]
    Discard(discard::DiscardArgs),
    /// Wait until a broker can be stopped safely
    #[command(
        after_help = "Examples:\n  pubsub cluster leave --linger 3 --within 600\n  pubsub cluster leave --now\n\n\
                      Run this command on a broker's machine before you send the broker SIGTERM. The Helm chart runs the \
                      command as a preStop hook.\n\n\
                      The command waits until two conditions are met. First, a majority of the voters (the brokers that \
                      vote on metadata changes) must still be running after this broker stops. Second, every topic must \
                      still have enough in-sync replicas to accept publishes without this broker. \
                      If all other brokers are stopping too, the command does not wait \
                      for these conditions."
    )]
    Leave(leave::LeaveArgs),
}

#[derive(Debug, Serialize)]
struct Status {
    #[serde(flatten)]
    brokers: BrokerList,
    answers: Vec<BrokerAnswer>,
    warnings: Vec<String>,
}

#[derive(Debug, Serialize)]
struct BrokerAnswer {
    broker_id: pubsub_core::ids::BrokerId,
    ready: bool,
    controller: Option<ControllerDescription>,
    problem: Option<String>,
}

/// Runs one of the commands.
pub(crate) async fn run(command: ClusterCommand) -> Result<(), Failure> {
    match command {
        ClusterCommand::Drain(args) => drain::run(args).await,
        ClusterCommand::Forget(args) => rebalance::forget(args).await,
        ClusterCommand::Rebalance(args) => rebalance::run(args).await,
        ClusterCommand::Events(args) => events::run(args).await,
        ClusterCommand::Recover(args) => found_anew::run(args).await,
        ClusterCommand::Discard(args) => discard::run(args).await,
        ClusterCommand::Leave(args) => leave::run(args).await,
        ClusterCommand::Status { output, connection } => {
            status(output, &connection.client(RETRY_DEADLINE).await?).await
        }
    }
}

async fn status(output: OutputArgs, client: &Client) -> Result<(), Failure> {
    let mut status = observe(client, client.transport(), client.admin().brokers().await?).await;
    // The broker that returned the broker list may be disconnected from the cluster, and its list
    // may be outdated. If another broker claims to be the controller and the list disagrees, fetch
    // the list from that broker instead.
    if let Some(controller) = better_source(client, &status)
        && let Ok(brokers) = controller.json(once("/admin/brokers")).await
    {
        status = observe(client, &controller, brokers).await;
    }

    output.print(&status, status_table);
    status
        .warnings
        .iter()
        .for_each(|warning| say(&format!("warning: {warning}")));
    let problems = problems(&status);
    if problems.is_empty() {
        Ok(())
    } else {
        Err(Failure::local(problems.join("; ")))
    }
}

async fn observe(client: &Client, source: &Transport, brokers: BrokerList) -> Status {
    let asked = brokers
        .brokers
        .iter()
        .map(|broker| ask(client, broker.broker_id, &broker.api_base));
    Status {
        answers: join_all(asked).await,
        warnings: warnings(source).await,
        brokers,
    }
}

/// Returns a connection to a broker that claims to be the controller although the broker list
/// disagrees. Such a mismatch suggests that the list is outdated.
fn better_source(client: &Client, status: &Status) -> Option<Transport> {
    let (controller, _) =
        status
            .brokers
            .brokers
            .iter()
            .zip(&status.answers)
            .find(|(broker, answer)| {
                let reported = answer.controller.as_ref().and_then(|seen| seen.leader_id);
                answer.ready && reported == Some(broker.broker_id) && !broker.controller
            })?;
    client
        .transport()
        .only_advertised(&controller.api_base)
        .ok()
}

/// Returns the cluster's health warnings. The result is empty if the broker is too old to report
/// them, or the token may not read them.
async fn warnings(source: &Transport) -> Vec<String> {
    let health = source
        .json::<serde_json::Value>(once("/healthz/cluster"))
        .await
        .ok();
    health
        .and_then(|health| serde_json::from_value(health["warnings"].clone()).ok())
        .unwrap_or_default()
}

/// Builds a status request to a broker, without retries.
fn once(path: &str) -> Request {
    Request::get(path)
        .deadline(Duration::ZERO)
        .patience(ANSWER_TIMEOUT)
}

async fn ask(client: &Client, broker_id: pubsub_core::ids::BrokerId, url: &str) -> BrokerAnswer {
    let mut answer = BrokerAnswer {
        broker_id,
        ready: false,
        controller: None,
        problem: None,
    };
    match client.transport().only_advertised(url) {
        Ok(only) => {
            match only.send(once("/readyz")).await {
                Ok(_) => answer.ready = true,
                Err(error) => answer.problem = Some(error.to_string()),
            }
            answer.controller = only.json(once("/admin/leader")).await.ok();
        }
        Err(error) => answer.problem = Some(error.to_string()),
    }
    answer
}

fn problems(status: &Status) -> Vec<String> {
    let brokers = status.brokers.brokers.iter().zip(&status.answers);
    let may_be_gone =
        |broker: &BrokerDescription| broker.state == BrokerStanding::Drained && !broker.voter;
    let mut problems: Vec<String> = brokers
        .filter(|(broker, answer)| !answer.ready && !may_be_gone(broker))
        .map(|(broker, answer)| match &answer.problem {
            Some(problem) => format!("broker {} is not ready: {problem}", broker.broker_id),
            None => format!("broker {} is not ready", broker.broker_id),
        })
        .collect();
    let mut seen: Vec<_> = status
        .answers
        .iter()
        .filter_map(|answer| answer.controller.as_ref())
        .map(|seen| seen.leader_id)
        .collect();
    seen.sort_unstable();
    seen.dedup();
    if seen.len() > 1 {
        problems
            .push("the brokers do not agree on the controller (an election may be in progress, or a broker is cut off)".to_owned());
    }
    problems
}

fn status_table(status: &Status) -> String {
    let mut rows = table(&[
        "broker",
        "address",
        "state",
        "ready",
        "sees controller",
        "voter",
        "leads",
        "holds",
        "sealed",
        "zone",
    ]);
    for (broker, answer) in status.brokers.brokers.iter().zip(&status.answers) {
        let state = serde_json::to_value(broker.state).ok();
        rows.add_row([
            format!(
                "{}{}",
                broker.broker_id,
                if broker.controller { " *" } else { "" }
            ),
            broker.api_base.clone(),
            or_dash(state.as_ref().and_then(serde_json::Value::as_str)),
            if answer.ready { "yes" } else { "no" }.to_owned(),
            or_dash(answer.controller.as_ref().and_then(|seen| seen.leader_id)),
            if broker.voter { "yes" } else { "no" }.to_owned(),
            broker.leads.to_string(),
            broker.holds.to_string(),
            or_dash(
                broker
                    .sealed
                    .map(|sealed| if sealed { "yes" } else { "no" }),
            ),
            or_dash(broker.zone.as_ref()),
        ]);
    }
    format!(
        "controller: broker {} (*)\n\n{rows}",
        or_dash(status.brokers.leader_id)
    )
}
