//! `pubsub token`: issues short-lived tickets for users and the web console, long-lived tokens for
//! applications, and tokens for an application's end users.

use crate::connection::Connection;
use crate::exit::Failure;
use crate::output::OutputArgs;
use clap::{ArgGroup, Args, Subcommand};
use pubsub_client::peer_auth::PeerSecret;
use pubsub_client::ticket;
use pubsub_core::access::Subject;
use pubsub_core::amount;
use pubsub_core::wire::tokens::TokenRequest;
use serde::Serialize;
use sha2::{Digest, Sha256};
use std::path::PathBuf;
use std::time::Duration;

const RETRY_DEADLINE: Duration = Duration::from_secs(10);

pub(crate) const EXAMPLES: &str = "\
Examples:
  export PUBSUB_TOKEN=$(pubsub token --data pubsub-data)          for a local cluster with PUBSUB_AUTH=on
  kubectl exec pubsub-broker-0 -- /pubsub token --for 8h          a ticket for the web console or a laptop
  pubsub token --as billing/worker                                to test a service account's permissions
  pubsub token new                                                for a program outside of Kubernetes
  pubsub token end-user inbox --subject ann --key ann             for a browser that reads one user's records
  PUBSUB_TOKEN=pst_... pubsub token sqs                           for an AWS SDK that acts as that token

Without a subcommand, this command prints a ticket: a short-lived token that is signed with the cluster
secret. A ticket is valid for at most 12 hours. It gives administrator rights, unless you limit it to the
rights of a service account with --as.

The `new` subcommand prints a long-lived token for an application, and the token's SHA-256 hash. A new token
has no permissions. To give it some, add its hash to a grant (an access rule) with the --token-sha256 option
of the `grant set` command.";

/// Arguments of `pubsub token`.
#[derive(Debug, Args)]
#[command(args_conflicts_with_subcommands = true)]
pub(crate) struct TokenArgs {
    #[command(subcommand)]
    command: Option<TokenCommand>,
    /// How long the ticket is valid, such as 30m or 8h
    #[arg(long = "for", value_name = "TIME", default_value = "1h", value_parser = duration)]
    life: Duration,
    /// The data directory of a `pubsub local` cluster. The command reads the cluster secret from this directory and signs the
    /// ticket with it [default: read the secret from PUBSUB_CLUSTER_SECRET, which is set in the cluster's pods]
    #[arg(long, value_name = "DIR")]
    data: Option<PathBuf>,
    /// Give the ticket the permissions of this Kubernetes service account instead of administrator rights
    #[arg(long = "as", value_name = "NAMESPACE/NAME")]
    account: Option<String>,
}

/// What else there is about tokens.
#[derive(Debug, Subcommand)]
enum TokenCommand {
    /// Create a token for an application. To give the token permissions, pass the printed hash to `pubsub grant set`
    #[command(after_help = "Example:\n  pubsub token new")]
    New {
        #[command(flatten)]
        output: OutputArgs,
    },
    /// Create a short-lived token with which an end user can read some keys of one topic, and nothing else
    #[command(
        after_help = "Examples:\n  pubsub token end-user inbox --subject ann --key ann\n  \
        pubsub token end-user inbox --subject ann --key-prefix team-7/ --for 1h"
    )]
    EndUser(Box<EndUserArgs>),
    /// Print the credentials with which an SQS client acts as your token, which must be from `pubsub token new`
    #[command(after_help = "Example:\n  PUBSUB_TOKEN=pst_... pubsub token sqs > aws.env")]
    Sqs(Box<SqsArgs>),
}

/// Arguments of `pubsub token sqs`.
#[derive(Debug, Args)]
struct SqsArgs {
    #[command(flatten)]
    output: OutputArgs,
    #[command(flatten)]
    connection: Connection,
}

/// Arguments of `pubsub token end-user`.
#[derive(Debug, Args)]
#[command(group(ArgGroup::new("allowed").required(true).multiple(true)))]
struct EndUserArgs {
    /// Name of the topic, which you must be allowed to read
    topic: String,
    /// Your application's name for the end user
    #[arg(long, value_name = "NAME")]
    subject: String,
    /// Allow the records with this key; can be repeated
    #[arg(long = "key", value_name = "KEY", group = "allowed")]
    keys: Vec<String>,
    /// Allow the records whose key starts with this text, which must end in a delimiter such as / or :; can be repeated
    #[arg(long = "key-prefix", value_name = "TEXT", group = "allowed")]
    key_prefixes: Vec<String>,
    /// How long the token is valid, such as 30m or 8h
    #[arg(long = "for", value_name = "TIME", default_value = "15m", value_parser = duration)]
    life: Duration,
    #[command(flatten)]
    output: OutputArgs,
    #[command(flatten)]
    connection: Connection,
}

fn duration(text: &str) -> Result<Duration, String> {
    let milliseconds = amount::milliseconds(text).filter(|ms| *ms > 0);
    let life = milliseconds
        .map(Duration::from_millis)
        .ok_or("use a time such as 30m or 8h")?;
    if life <= ticket::TICKET_LIFE_MAX {
        Ok(life)
    } else {
        Err("the maximum is 12h".to_owned())
    }
}

/// A new token.
#[derive(Debug, Serialize)]
struct NewToken {
    token: String,
    sha256: String,
}

/// Runs the command.
pub(crate) async fn run(args: TokenArgs) -> Result<(), Failure> {
    match args.command {
        Some(TokenCommand::New { output }) => {
            print_new(output);
            Ok(())
        }
        Some(TokenCommand::EndUser(args)) => print_for_end_user(*args).await,
        Some(TokenCommand::Sqs(args)) => print_for_sqs(*args).await,
        None => print_ticket(args.account, args.data, args.life),
    }
}

fn print_new(output: OutputArgs) {
    let random: [u8; 32] = rand::random();
    let token = format!("pst_{}", hexadecimal(&random));
    let sha256 = hexadecimal(&Sha256::digest(token.as_bytes()));
    output.print(&NewToken { token, sha256 }, |made| {
        format!(
            "token    {}\nsha256   {}\n\nThe token is shown only once. To give it permissions, pass \
             its sha256 to `pubsub grant set --token-sha256`.",
            made.token, made.sha256
        )
    });
}

async fn print_for_end_user(args: EndUserArgs) -> Result<(), Failure> {
    let mut request = TokenRequest::new(args.subject).ttl(args.life);
    request.keys = args.keys;
    request.key_prefixes = args.key_prefixes;

    let client = args.connection.client(RETRY_DEADLINE).await?;
    let issued = client.end_user_token(&args.topic, &request).await?;
    args.output.print(&issued, |issued| issued.token.clone());
    Ok(())
}

async fn print_for_sqs(args: SqsArgs) -> Result<(), Failure> {
    let client = args.connection.client(RETRY_DEADLINE).await?;
    args.output.print(&client.sqs_credentials().await?, |it| {
        format!(
            "AWS_ACCESS_KEY_ID={}\nAWS_SECRET_ACCESS_KEY={}",
            it.access_key_id, it.secret_access_key
        )
    });
    Ok(())
}

fn print_ticket(
    account: Option<String>,
    data: Option<PathBuf>,
    life: Duration,
) -> Result<(), Failure> {
    let subject = match account {
        Some(name) if name.split('/').count() == 2 => Subject::ServiceAccount(name),
        Some(name) => {
            return Err(Failure::usage(format!(
                "{name:?} is not a valid service account: use namespace/name"
            )));
        }
        None => Subject::Administrator,
    };
    crate::output::line(&ticket::issue(&secret(data)?, subject, life));
    Ok(())
}

fn secret(data: Option<PathBuf>) -> Result<PeerSecret, Failure> {
    let text = match data {
        Some(data) => {
            let file = data.join("cluster-secret");
            std::fs::read_to_string(&file)
                .map_err(|error| Failure::usage(format!("can't read {}: {error}", file.display())))?
        }
        None => std::env::var("PUBSUB_CLUSTER_SECRET").map_err(|_| {
            Failure::usage("PUBSUB_CLUSTER_SECRET is not set")
                .hint("pass the data directory of `pubsub local` as --data, or run this in a broker's pod")
        })?,
    };
    PeerSecret::new(&text).map_err(|error| Failure::usage(error.to_string()))
}

fn hexadecimal(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}
