//! The Pubsub command line. Commands talk to brokers through `pubsub-client`. `pubsub local` runs a
//! cluster as child processes of this same executable.

mod args;
mod backup;
mod check;
mod cluster;
mod confirm;
mod connection;
mod delayed;
mod exit;
mod formats;
mod get;
mod grant;
mod group;
mod history;
mod inspect;
mod local;
mod mirror;
mod output;
mod profile;
mod programs;
mod publish;
mod quota;
mod restore;
mod signals;
mod snapshot;
mod subscribe;
mod tenant;
mod token;
mod topic;
mod transaction;
mod work;

use args::{Cli, Command};
use exit::Failure;
use programs::Program;
use std::process::ExitCode;

/// Runs the program with the process's arguments and returns its exit code.
pub fn main() -> ExitCode {
    let mut args = std::env::args_os();
    let program = args.next().as_deref().and_then(Program::called);
    let outcome = match program {
        Some(program) => program.run(args.collect()),
        None => run(args::parse()),
    };
    match (outcome, output::failure()) {
        (Ok(()), None) => ExitCode::SUCCESS,
        (Ok(()), Some(text)) => Failure::local(text)
            .hint("the command itself succeeded; only its output was lost")
            .report(),
        (Err(failure), _) => failure.report(),
    }
}

fn run(cli: Cli) -> Result<(), Failure> {
    match cli.command {
        Command::RunBroker { args } => Program::Broker("pubsub run-broker").run(args),
        Command::RunDiscovery { args } => Program::Discovery("pubsub run-discovery").run(args),
        Command::Completions { shell } => {
            let mut script = Vec::new();
            clap_complete::generate(shell, &mut args::command(), "pubsub", &mut script);
            output::line(&String::from_utf8_lossy(&script));
            Ok(())
        }
        command => {
            let runtime = tokio::runtime::Runtime::new()
                .map_err(|error| Failure::local(format!("can't start the runtime: {error}")))?;
            let outcome = runtime.block_on(command_of(command));
            // Do not wait for background work. A thread may still be blocked reading from the
            // terminal, and nothing else needs to finish.
            runtime.shutdown_background();
            outcome
        }
    }
}

async fn command_of(command: Command) -> Result<(), Failure> {
    match command {
        Command::Local(args) => local::run(args).await,
        Command::Topic(command) => topic::run(command).await,
        Command::Grant(command) => grant::run(command).await,
        Command::Tenant(command) => tenant::run(command).await,
        Command::Quota(command) => quota::run(command).await,
        Command::Profile(command) => profile::run(command),
        Command::Token(args) => token::run(args).await,
        Command::Publish(args) => publish::run(args).await,
        Command::Delayed(command) => delayed::run(command).await,
        Command::Subscribe(args) => subscribe::run(args).await,
        Command::Get(args) => get::run(args).await,
        Command::History(args) => history::run(args).await,
        Command::Work(args) => work::run(args).await,
        Command::Group(command) => group::run(command).await,
        Command::Transaction(command) => transaction::run(command).await,
        Command::Cluster(command) => cluster::run(command).await,
        Command::Check(args) => check::run(args).await,
        Command::Inspect(args) => inspect::run(&args),
        Command::Downgrade { data, to, force } => {
            pubsub_broker::store::downgrade(&data, to, force).map_err(inspect::failure)?;
            output::line(match to {
                pubsub_broker::store::Release::V0_2 => {
                    "version 0.2.0 can open this directory, unless the cluster has reached feature level 8"
                }
                _ => {
                    "version 0.3.0 can open this directory, unless the cluster has reached a feature level that it does not support"
                }
            });
            Ok(())
        }
        Command::Backup(args) => backup::run(args).await,
        Command::Backups(command) => backup::catalog::run(command).await,
        Command::Restore(args) => restore::run(args).await,
        Command::Mirror(command) => mirror::run(command).await,
        Command::Bench(args) => pubsub_bench::run(args)
            .await
            .map_err(|error| Failure::local(format!("{error:#}"))),
        Command::Completions { .. } | Command::RunBroker { .. } | Command::RunDiscovery { .. } => {
            unreachable!("answered before a runtime is made")
        }
    }
}
