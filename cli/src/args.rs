//! The commands and their help.

use crate::backup::BackupArgs;
use crate::backup::catalog::BackupsCommand;
use crate::check::CheckArgs;
use crate::cluster::ClusterCommand;
use crate::connection::be_quiet;
use crate::delayed::DelayedCommand;
use crate::exit::EXIT_CODES;
use crate::get::GetArgs;
use crate::grant::GrantCommand;
use crate::group::GroupCommand;
use crate::history::HistoryArgs;
use crate::inspect::InspectArgs;
use crate::local::LocalArgs;
use crate::mirror::MirrorCommand;
use crate::profile::ProfileCommand;
use crate::publish::PublishArgs;
use crate::quota::QuotaCommand;
use crate::restore::RestoreArgs;
use crate::subscribe::SubscribeArgs;
use crate::tenant::TenantCommand;
use crate::token::TokenArgs;
use crate::topic::TopicCommand;
use crate::transaction::TransactionCommand;
use crate::work::WorkArgs;
use clap::{ArgMatches, CommandFactory, FromArgMatches, Parser, Subcommand};
use std::ffi::OsString;

const EXAMPLES: &str = "\
Start here:
  pubsub local                                   run three brokers on this machine
  pubsub topic create demo-topic --rf 3
  seq 1 1000 | pubsub publish demo-topic
  pubsub subscribe demo-topic --group-id g

Commands connect to the brokers that --brokers or --profile names. Otherwise they use the environment variable
PUBSUB_BROKERS, or else BROKER_API, or else the profile that is in use, or else ports 8081, 8082 and 8083 on
127.0.0.1. One address is enough: the other brokers are discovered automatically.";

const LOCAL_EXAMPLES: &str = "\
Examples:
  pubsub local                                   three brokers, data in ./pubsub-data
  pubsub local --brokers 5 --data /tmp/five
  pubsub local --port-base 18080 --election-port-base 15000 --discovery-port 19090
  pubsub local --free-ports -o json              for tests: prints the addresses when ready
  pubsub local --no-restart                      a broker that you kill stays down

Each broker is a separate process, so you can kill one and watch the other brokers take over. Ctrl-C stops the
whole cluster and keeps the data. Logs are in the `log` subdirectory of the --data directory.";

const BENCH_EXAMPLES: &str = "\
Examples:
  pubsub topic create bench --rf 3
  pubsub bench publish --topic bench --clients 64
  pubsub bench bulk --topic bench --clients 4 --records 1000
  pubsub bench poll --topic bench --clients 8 --seconds 10

The result is one line of JSON with the throughput in records per second and the request latency. The
benchmark fills the topic with dummy records, so use a topic that you created only for benchmarks. To compare
two setups, run the benchmark several times and alternate between the setups.";

const CHECK_EXAMPLES: &str = "\
Examples:
  pubsub check demo-topic                        compare all replicas of all partitions
  pubsub check demo-topic --partition 0 -o json

The command reads each replica separately and compares the replicas offset by offset. Exit code 1 means that
the replicas differ, or that a replica can't be read.";

/// Publish and consume records, and manage a Pubsub cluster
#[derive(Debug, Parser)]
#[command(name = "pubsub", version, after_help = EXAMPLES, after_long_help = format!("{EXAMPLES}\n\n{EXIT_CODES}"))]
#[command(propagate_version = true, max_term_width = 110)]
pub(crate) struct Cli {
    #[command(subcommand)]
    pub(crate) command: Command,
}

/// All commands.
#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Run a whole cluster on this machine: the brokers, and the discovery service through which they find each other
    #[command(after_help = LOCAL_EXAMPLES)]
    Local(LocalArgs),
    /// Create, list, describe, alter and delete topics
    #[command(subcommand)]
    Topic(TopicCommand),
    /// Publish records from the command line, from standard input or from a file
    #[command(visible_alias = "produce", after_help = crate::publish::EXAMPLES)]
    Publish(PublishArgs),
    /// List, count and cancel records that were published with a delay
    #[command(subcommand)]
    Delayed(DelayedCommand),
    /// Print records as they arrive
    #[command(visible_alias = "consume", after_help = crate::subscribe::EXAMPLES)]
    Subscribe(SubscribeArgs),
    /// Print the newest record of a key in a compacted topic
    #[command(after_help = crate::get::EXAMPLES)]
    Get(GetArgs),
    /// Print the last records of some keys
    #[command(after_help = crate::history::EXAMPLES)]
    History(HistoryArgs),
    /// Run a command or send an HTTP request for each record, and retry the records that fail
    #[command(after_help = crate::work::EXAMPLES, override_usage = crate::work::USAGE)]
    Work(WorkArgs),
    /// List, describe, configure, reset and delete consumer groups
    #[command(subcommand)]
    Group(GroupCommand),
    /// List and abort the transactions of Kafka producers
    #[command(subcommand)]
    Transaction(TransactionCommand),
    /// Manage authorization: grants (ACLs) for topics and groups
    #[command(subcommand)]
    Grant(GrantCommand),
    /// Manage tenants: teams that share the cluster, each with its own name prefix
    #[command(subcommand)]
    Tenant(TenantCommand),
    /// Set the quotas of tenants, and show their usage
    #[command(subcommand)]
    Quota(QuotaCommand),
    /// Create credentials: a short-lived token (a ticket), or a long-lived token for an application
    #[command(after_help = crate::token::EXAMPLES)]
    Token(TokenArgs),
    /// Save the addresses and credentials of clusters under names, and switch between them
    #[command(subcommand, after_help = crate::profile::EXAMPLES)]
    Profile(ProfileCommand),
    /// Inspect and manage the brokers
    #[command(subcommand)]
    Cluster(ClusterCommand),
    /// Compare the replicas of a topic and report the first difference
    #[command(after_help = CHECK_EXAMPLES)]
    Check(CheckArgs),
    /// List, verify, dump or query the records in a broker's data directory
    #[command(after_help = crate::inspect::EXAMPLES)]
    Inspect(InspectArgs),
    /// Convert a stopped broker's data directory so that an earlier version can open it
    #[command(after_help = "Example:\n  pubsub downgrade --data pubsub-data/broker-1")]
    Downgrade {
        /// The broker's data directory
        #[arg(long, value_name = "DIR", env = "PUBSUB_DATA_DIR")]
        data: std::path::PathBuf,
        /// The version to roll back to
        #[arg(long, value_name = "VERSION", default_value = "0.3.0")]
        to: pubsub_broker::store::Release,
        /// Convert a corrupt catalog too. A broker then trusts its contents, and may delete records on all replicas
        #[arg(long)]
        force: bool,
    },
    /// Back up the topics, records and committed offsets of a running cluster
    #[command(after_help = crate::backup::EXAMPLES)]
    Backup(BackupArgs),
    /// List, verify and prune the backups in a directory or bucket
    #[command(subcommand)]
    Backups(BackupsCommand),
    /// Restore a backup into a cluster
    #[command(after_help = crate::restore::EXAMPLES)]
    Restore(RestoreArgs),
    /// Keep a standby copy of another cluster's topics, and switch over to it
    #[command(subcommand)]
    Mirror(MirrorCommand),
    /// Measure the throughput and latency of a topic
    #[command(after_help = BENCH_EXAMPLES)]
    Bench(pubsub_bench::Args),
    /// Print a completion script for a shell
    #[command(
        after_help = "Example:\n  pubsub completions bash > ~/.local/share/bash-completion/completions/pubsub"
    )]
    Completions {
        /// The shell
        shell: clap_complete::Shell,
    },
    /// Run one broker (what `pubsub local` starts)
    #[command(hide = true, disable_help_flag = true)]
    RunBroker {
        /// The broker's own arguments
        #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
        args: Vec<OsString>,
    },
    /// Run the discovery service (what `pubsub local` starts)
    #[command(hide = true, disable_help_flag = true)]
    RunDiscovery {
        /// The service's own arguments
        #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
        args: Vec<OsString>,
    },
}

/// Parses the process's arguments. For help or a usage error, prints the message and exits the
/// process.
pub(crate) fn parse() -> Cli {
    let mut matches = command().get_matches();
    if is_quiet(&matches) {
        be_quiet();
    }
    Cli::from_arg_matches_mut(&mut matches)
        .unwrap_or_else(|error| error.format(&mut command()).exit())
}

/// Returns whether `--quiet` was given to a subcommand at any depth.
fn is_quiet(matches: &ArgMatches) -> bool {
    matches.subcommand().is_some_and(|(_, inner)| {
        matches!(inner.try_get_one::<bool>("quiet"), Ok(Some(true))) || is_quiet(inner)
    })
}

/// Returns the definition of all commands. The long help of each leaf command ends with the exit
/// codes.
pub(crate) fn command() -> clap::Command {
    with_exit_codes(with_joined_paragraphs(Cli::command()))
}

/// Removes the line breaks within paragraphs of help, because clap wraps each line separately at
/// the terminal's width.
fn with_joined_paragraphs(command: clap::Command) -> clap::Command {
    let mut command = command.mut_subcommands(with_joined_paragraphs);
    if let Some(help) = command.get_after_help().map(ToString::to_string) {
        command = command.after_help(joined(&help));
    }
    if let Some(help) = command.get_after_long_help().map(ToString::to_string) {
        command = command.after_long_help(joined(&help));
    }
    command
}

/// Joins consecutive lines of prose. Examples and tables are indented, and keep their lines.
fn joined(help: &str) -> String {
    let is_prose = |line: &str| !line.is_empty() && !line.starts_with(' ');
    let mut text = String::new();
    let mut lines = help.lines().peekable();
    while let Some(line) = lines.next() {
        text.push_str(line);
        if let Some(next) = lines.peek() {
            text.push(if is_prose(line) && is_prose(next) {
                ' '
            } else {
                '\n'
            });
        }
    }
    text
}

fn with_exit_codes(command: clap::Command) -> clap::Command {
    if command.is_disable_help_flag_set() {
        // A command without a help flag passes its arguments to another program, which prints its
        // own help. Do not add the exit codes to such a command.
        return command;
    }
    if command.has_subcommands() {
        return command.mut_subcommands(with_exit_codes);
    }
    let help = command.get_after_help().map_or_else(String::new, |help| {
        format!("{}\n\n", help.to_string().trim_end())
    });
    command.after_long_help(format!("{help}{EXIT_CODES}"))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn the_definition_of_the_commands_is_consistent() {
        command().debug_assert();
    }

    #[test]
    fn a_brokers_own_arguments_reach_it_untouched() {
        let cli =
            Cli::try_parse_from(["pubsub", "run-broker", "--stop-on-stdin-eof", "--help"]).unwrap();
        let Command::RunBroker { args } = cli.command else {
            panic!("another command")
        };
        assert_eq!(args, ["--stop-on-stdin-eof", "--help"]);
    }

    #[test]
    fn what_users_of_the_older_tools_type_is_understood() {
        for line in [
            "pubsub publish t --broker http://a:1 --key k --json --headers a=b",
            "pubsub subscribe t --brokers http://a:1,http://b:1 --group-id g --consumer-id c --no-commit --show-idle",
            "pubsub subscribe t --from-offset 5 --max-records 10 --timeout 15000 --prefer-replica 2",
            "pubsub subscribe t --format seed",
            "pubsub produce t",
            "pubsub consume t",
            "pubsub topic ls",
            "pubsub group ls",
            "pubsub topic create demo-topic --rf 3 --owner-id 1",
        ] {
            Cli::try_parse_from(line.split(' ')).unwrap_or_else(|error| panic!("{line}: {error}"));
        }
    }

    #[test]
    fn every_command_that_has_examples_shows_valid_ones() {
        for text in [
            EXAMPLES,
            LOCAL_EXAMPLES,
            crate::publish::EXAMPLES,
            crate::subscribe::EXAMPLES,
            crate::get::EXAMPLES,
            crate::history::EXAMPLES,
            BENCH_EXAMPLES,
            CHECK_EXAMPLES,
            crate::backup::EXAMPLES,
            crate::restore::EXAMPLES,
            crate::work::EXAMPLES,
            crate::profile::EXAMPLES,
        ] {
            for line in text
                .lines()
                .filter_map(|line| line.trim_start().strip_prefix("pubsub "))
            {
                let command = line
                    .split("  ")
                    .next()
                    .unwrap()
                    .split(" > ")
                    .next()
                    .unwrap();
                let words = std::iter::once("pubsub").chain(command.split_whitespace());
                Cli::try_parse_from(words).unwrap_or_else(|error| panic!("{line}: {error}"));
            }
        }
    }
}
