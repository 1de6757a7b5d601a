//! `pubsub tenant`: manages tenants, the teams that share a cluster.

use crate::connection::Connection;
use crate::exit::Failure;
use crate::output::{OutputArgs, line, list, or_dash, table};
use clap::{Args, Subcommand};
use pubsub_core::access::TokenHash;
use pubsub_core::wire::tenants::{Tenant, TenantDescription};
use std::time::Duration;

pub(crate) const TIMEOUT: Duration = Duration::from_secs(10);

const SET_EXAMPLES: &str = "\
Examples:
  pubsub tenant set billing --service-account 'billing/*' --user-group corp:billing
  pubsub tenant set partner --prefix partner- --token-sha256 HASH
  pubsub tenant set batch                        no members: only to put quotas on the topics batch.*

Members may publish, read and manage the topics, groups and transactional ids that start with the prefix. The
command replaces all members of an existing tenant, and keeps its quotas.";

/// Commands on tenants.
#[derive(Debug, Subcommand)]
pub(crate) enum TenantCommand {
    /// Create a tenant, or replace its members
    #[command(after_help = SET_EXAMPLES)]
    Set(SetArgs),
    /// List tenants
    #[command(after_help = "Example:\n  pubsub tenant list")]
    #[command(visible_alias = "ls")]
    List {
        #[command(flatten)]
        output: OutputArgs,
        #[command(flatten)]
        connection: Connection,
    },
    /// Delete a tenant. Its members lose their access, and its topics remain
    #[command(after_help = "Example:\n  pubsub tenant delete billing")]
    Delete {
        /// Name of the tenant
        name: String,
        #[command(flatten)]
        connection: Connection,
    },
}

/// Arguments of `pubsub tenant set`.
#[derive(Debug, Args)]
pub(crate) struct SetArgs {
    /// Name of the tenant
    name: String,
    /// What the names of its topics and groups start with [default: unchanged, or the name followed by a dot]
    #[arg(long)]
    prefix: Option<String>,
    /// Make this service account a member, `namespace/name` or `namespace/*`
    #[arg(long, value_name = "ACCOUNT")]
    service_account: Vec<String>,
    /// Make the token that has this SHA-256 hash a member; `pubsub token new` prints the hash
    #[arg(long, value_name = "HASH")]
    token_sha256: Vec<String>,
    /// Make this OIDC user a member, such as corp:alice
    #[arg(long, value_name = "ISSUER:USER")]
    user: Vec<String>,
    /// Make the users of this OIDC group members, such as corp:billing
    #[arg(long, value_name = "ISSUER:GROUP")]
    user_group: Vec<String>,
    #[command(flatten)]
    connection: Connection,
}

/// Runs a `pubsub tenant` subcommand.
pub(crate) async fn run(command: TenantCommand) -> Result<(), Failure> {
    match command {
        TenantCommand::Set(args) => set(args).await?,
        TenantCommand::List { output, connection } => {
            output.print(
                &connection.client(TIMEOUT).await?.admin().tenants().await?,
                |all| listed(all),
            );
        }
        TenantCommand::Delete { name, connection } => {
            connection
                .client(TIMEOUT)
                .await?
                .admin()
                .delete_tenant(&name)
                .await?;
            line(&format!("deleted tenant {name}; its topics remain"));
        }
    }
    Ok(())
}

async fn set(args: SetArgs) -> Result<(), Failure> {
    let admin = args.connection.client(TIMEOUT).await?.admin();
    let existing = admin
        .tenants()
        .await?
        .into_iter()
        .find(|found| found.name == args.name);
    let mut tenant = existing.map(changeable).transpose()?.unwrap_or_default();
    let token = |hash: String| TokenHash {
        sha256: hash.to_lowercase(),
        expires_ms: None,
    };
    tenant.prefix = args.prefix.unwrap_or(tenant.prefix);
    tenant.members.service_accounts = args.service_account;
    tenant.members.tokens = args.token_sha256.into_iter().map(token).collect();
    tenant.members.users = args.user;
    tenant.members.user_groups = args.user_group;
    let stored = admin.set_tenant(&args.name, &tenant).await?;
    line(&format!(
        "tenant {} owns the names that start with {}",
        stored.name, stored.tenant.prefix
    ));
    Ok(())
}

/// Returns a tenant's definition so that the caller can change it. Fails if the tenant is managed
/// by an owner, such as the Kubernetes operator, because the owner would undo the change.
pub(crate) fn changeable(
    TenantDescription { name, tenant, .. }: TenantDescription,
) -> Result<Tenant, Failure> {
    match &tenant.owner {
        Some(owner) => Err(Failure::local(format!(
            "tenant {name} is managed by {owner}, which would undo the change"
        ))
        .hint(format!(
            "change its Tenant resource instead: kubectl edit tenant {name}"
        ))),
        None => Ok(tenant),
    }
}

fn listed(all: &[TenantDescription]) -> String {
    if all.is_empty() {
        return "no tenants; create one with `pubsub tenant set`".to_owned();
    }
    let mut rows = table(&["tenant", "prefix", "members", "owner"]);
    for TenantDescription { name, tenant, .. } in all {
        let members = &tenant.members;
        let tokens = members
            .tokens
            .iter()
            .map(|token| format!("token {}…", token.sha256.get(..8).unwrap_or_default()));
        let users = members.users.iter().map(|user| format!("user {user}"));
        let groups = members
            .user_groups
            .iter()
            .map(|group| format!("group {group}"));
        let members = list(
            members
                .service_accounts
                .iter()
                .cloned()
                .chain(tokens)
                .chain(users)
                .chain(groups),
        );
        rows.add_row([
            name.clone(),
            tenant.prefix.clone(),
            members,
            or_dash(tenant.owner.as_ref()),
        ]);
    }
    rows.to_string()
}
