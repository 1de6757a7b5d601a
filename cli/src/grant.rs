//! `pubsub grant`: manages authorization rules.

use crate::connection::Connection;
use crate::exit::Failure;
use crate::output::{OutputArgs, table};
use clap::{Args, Subcommand, ValueEnum};
use pubsub_core::access::scram::ScramUser;
use pubsub_core::access::{GrantSpec, GrantSpecs, Permission, TokenHash};
use std::time::Duration;

const RETRY_DEADLINE: Duration = Duration::from_secs(10);

const SET_EXAMPLES: &str = "\
Examples:
  pubsub grant set billing --service-account billing/worker --topic orders --allow publish
  pubsub grant set readers --service-account 'audit/*' --topic 'in.*' --group 'audit.*' --allow read
  pubsub grant set partner --token-sha256 HASH --topic orders --allow publish
  pubsub grant set shop --scram-user shop=password.txt --topic orders --allow publish
  pubsub grant set on-call --user-group corp:sre --topic '*' --group '*' --allow monitor

An existing grant with the same name is replaced entirely.";

/// Commands on grants.
#[derive(Debug, Subcommand)]
pub(crate) enum GrantCommand {
    /// Create or replace a grant: a rule that gives service accounts, tokens or users access to topics and groups
    #[command(after_help = SET_EXAMPLES)]
    Set(Box<SetArgs>),
    /// List all grants
    #[command(after_help = "Example:\n  pubsub grant list")]
    #[command(visible_alias = "ls")]
    List {
        #[command(flatten)]
        output: OutputArgs,
        #[command(flatten)]
        connection: Connection,
    },
    /// Delete a grant (an access rule). Streaming reads that depend on this grant are closed within seconds
    #[command(after_help = "Example:\n  pubsub grant delete billing")]
    Delete {
        /// Name of the grant
        name: String,
        #[command(flatten)]
        connection: Connection,
    },
}

/// Arguments of `pubsub grant set`.
#[derive(Debug, Args)]
pub(crate) struct SetArgs {
    /// Name of the grant
    name: String,
    /// Grant access to this service account, `namespace/name` or `namespace/*`
    #[arg(long, value_name = "ACCOUNT")]
    service_account: Vec<String>,
    /// Grant access to the token that has this SHA-256 hash; `pubsub token new` prints the hash
    #[arg(long, value_name = "HASH")]
    token_sha256: Vec<String>,
    /// Grant access to this OIDC user, such as corp:alice. The part before the colon is the issuer's configured name
    #[arg(long, value_name = "ISSUER:USER")]
    user: Vec<String>,
    /// Grant access to the members of this OIDC group, such as corp:team-a
    #[arg(long, value_name = "ISSUER:GROUP")]
    user_group: Vec<String>,
    /// Grant access to Kafka clients that log in through SCRAM with this user name and the password in this file
    #[arg(long, value_name = "NAME=FILE")]
    scram_user: Vec<String>,
    /// Grant access to client certificates with this subject or URI name, such as CN=shop,O=Example or a SPIFFE id
    #[arg(long, value_name = "NAME")]
    certificate: Vec<String>,
    /// A topic that the grant covers, or a prefix such as 'invoices.*'
    #[arg(long, value_name = "TOPIC")]
    topic: Vec<String>,
    /// A group that the grant covers, or a prefix such as 'billing.*'
    #[arg(long, value_name = "GROUP")]
    group: Vec<String>,
    /// The actions to allow
    #[arg(long, value_delimiter = ',', required = true)]
    allow: Vec<Allowed>,
    #[command(flatten)]
    connection: Connection,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum Allowed {
    /// Publish to topics
    Publish,
    /// Read topics, with or without a consumer group
    Read,
    /// Create, change and delete topics; reset and delete groups
    Manage,
    /// Describe topics and groups with their lag, without records. On the topic '*', also see health, metrics and events
    Monitor,
}

/// Runs a `pubsub grant` subcommand.
pub(crate) async fn run(command: GrantCommand) -> Result<(), Failure> {
    match command {
        GrantCommand::Set(args) => {
            let permission = |allowed: Allowed| match allowed {
                Allowed::Publish => Permission::Publish,
                Allowed::Read => Permission::Read,
                Allowed::Manage => Permission::Manage,
                Allowed::Monitor => Permission::Monitor,
            };
            let token = |hash: String| TokenHash {
                sha256: hash.to_lowercase(),
                expires_ms: None,
            };
            let mut grant = GrantSpec::default();
            grant.service_accounts = args.service_account;
            grant.tokens = args.token_sha256.into_iter().map(token).collect();
            grant.users = args.user;
            grant.user_groups = args.user_group;
            for argument in &args.scram_user {
                grant.scram_users.push(scram_user(argument)?);
            }
            grant.certificates = args.certificate;
            grant.topics = args.topic;
            grant.groups = args.group;
            grant.allow = args.allow.into_iter().map(permission).collect();
            args.connection
                .client(RETRY_DEADLINE)
                .await?
                .admin()
                .set_grant_spec(&args.name, &grant)
                .await?;
            crate::output::line(&format!("grant {} is in effect", args.name));
        }
        GrantCommand::List { output, connection } => {
            let grants = connection
                .client(RETRY_DEADLINE)
                .await?
                .admin()
                .grant_specs()
                .await?;
            output.print(&grants, listed);
        }
        GrantCommand::Delete { name, connection } => {
            connection
                .client(RETRY_DEADLINE)
                .await?
                .admin()
                .delete_grant(&name)
                .await?;
            crate::output::line(&format!("deleted grant {name}"));
        }
    }
    Ok(())
}

/// Reads `NAME=FILE`. Errors do not quote the file name, which may be a password by mistake.
fn scram_user(argument: &str) -> Result<ScramUser, Failure> {
    let (name, file) = argument.split_once('=').ok_or_else(|| {
        Failure::usage("--scram-user takes NAME=FILE, where the file holds the password")
    })?;
    let text = pubsub_client::text::read_file(file.as_ref()).map_err(|error| {
        Failure::local(format!("cannot read the password file of {name}: {error}"))
    })?;
    Ok(ScramUser::new(name, text.trim_end_matches(['\r', '\n'])))
}

fn listed(grants: &GrantSpecs) -> String {
    if grants.is_empty() {
        return "no grants; create one with `pubsub grant set`".to_owned();
    }
    let mut rows = table(&["grant", "for", "topics", "groups", "allow"]);
    for (name, grant) in grants {
        let tokens = grant
            .tokens
            .iter()
            .map(|token| format!("token {}…", token.sha256.get(..8).unwrap_or_default()));
        let mut subjects: Vec<_> = grant
            .service_accounts
            .iter()
            .cloned()
            .chain(tokens)
            .collect();
        subjects.extend(grant.users.iter().map(|user| format!("user {user}")));
        subjects.extend(
            grant
                .user_groups
                .iter()
                .map(|group| format!("user group {group}")),
        );
        let scram_users = grant.scram_users.iter();
        subjects.extend(scram_users.map(|user| format!("SCRAM user {}", user.name)));
        let certificates = grant.certificates.iter();
        subjects.extend(certificates.map(|name| format!("certificate {name}")));
        let allow: Vec<_> = grant.allow.iter().map(ToString::to_string).collect();
        rows.add_row([
            name.clone(),
            subjects.join(", "),
            grant.topics.join(", "),
            grant.groups.join(", "),
            allow.join(", "),
        ]);
    }
    rows.to_string()
}
