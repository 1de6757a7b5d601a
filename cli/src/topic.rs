//! `pubsub topic`: create, list, describe, alter, move, purge, delete.

mod batch;
mod elect;
mod moves;
mod options;
mod purge;
mod unpin;

use crate::confirm::{ConfirmArgs, Confirmation};
use crate::connection::Connection;
use crate::exit::Failure;
use crate::output::{OutputArgs, list, or_dash, table};
use clap::{Args, Subcommand};
use indicatif::HumanBytes;
use options::OptionArgs;
use pubsub_client::admin::Guard;
use pubsub_client::transport::{Request, segment};
use pubsub_core::amount;
use pubsub_core::ids::{BrokerId, TopicName};
use pubsub_core::limits::{PARTITIONS_MAX, REPLICATION_FACTOR_MAX};
use pubsub_core::mirror::Mode;
use pubsub_core::mirror::described::DescribedTopic;
use pubsub_core::record::Compression;
use pubsub_core::wire::admin::{
    PartitionDescription, TopicCreation, TopicDescription, TopicList, TopicPatch,
};
use pubsub_core::wire::preview::Proposal;
use serde_json::Value;
use std::time::Duration;

const RETRY_DEADLINE: Duration = Duration::from_secs(10);

/// Commands on topics.
#[derive(Debug, Subcommand)]
pub(crate) enum TopicCommand {
    /// Create a topic; repeating the same command is not an error
    #[command(after_help = "Examples:\n  pubsub topic create demo-topic --rf 3\n  \
                            pubsub topic create events --partitions 6 --rf 3 --min-isr 2 --retention 7d")]
    Create(CreateArgs),
    /// Create many topics at once; topics that already exist are not an error
    #[command(
        after_help = "Examples:\n  echo '[{\"name\": \"a\"}, {\"name\": \"b\", \"partitions\": 3}]' | pubsub topic create-all -\n  \
                      pubsub topic create-all topics.yaml\n  \
                      pubsub topic list -o json > topics.json; pubsub topic create-all topics.json --broker http://other:8081"
    )]
    CreateAll(batch::CreateAllArgs),
    /// List topics with their leaders and in-sync replicas
    #[command(
        after_help = "Examples:\n  pubsub topic list\n  pubsub topic list --internal -o json"
    )]
    #[command(visible_alias = "ls")]
    List {
        /// Also list internal topics
        #[arg(long)]
        internal: bool,
        #[command(flatten)]
        output: OutputArgs,
        #[command(flatten)]
        connection: Connection,
    },
    /// Show one topic: settings, and every partition's replicas
    #[command(
        after_help = "Examples:\n  pubsub topic describe demo-topic\n  pubsub topic describe demo-topic -o json"
    )]
    Describe {
        /// Name of the topic
        name: String,
        #[command(flatten)]
        output: OutputArgs,
        #[command(flatten)]
        connection: Connection,
    },
    /// Change a topic's settings; settings that you omit keep their values
    #[command(
        after_help = "Examples:\n  pubsub topic alter events --retention 24h\n  \
                            pubsub topic alter events --retention none --min-isr 1"
    )]
    Alter(AlterArgs),
    /// Reassign a partition to other brokers, and wait until its replicas have moved
    #[command(
        after_help = "Examples:\n  pubsub topic move events --partition 2 --to 4,1,5\n  \
                            pubsub topic move events --cancel"
    )]
    Move(moves::MoveArgs),
    /// Elect new partition leaders: each partition's preferred replica, or a broker that you choose
    #[command(after_help = "Examples:\n  pubsub topic elect events\n  \
                            pubsub topic elect events --partition 2 --broker-id 4\n  \
                            pubsub topic elect events --partition 2 --unclean --yes-lose-records")]
    Elect(elect::ElectArgs),
    /// Let rebalances move a topic's partitions again, after they were moved or elected manually
    #[command(after_help = "Examples:\n  pubsub topic unpin events")]
    Unpin(unpin::UnpinArgs),
    /// Delete a topic's records, or only the older ones; the topic keeps its settings and groups
    #[command(after_help = purge::EXAMPLES)]
    Purge(purge::PurgeArgs),
    /// Delete a topic and all of its records
    #[command(
        after_help = "Examples:\n  pubsub topic delete demo-topic\n  pubsub topic delete demo-topic --if-empty --yes"
    )]
    Delete {
        /// Name of the topic
        name: String,
        /// Delete the topic only if it holds no records
        #[arg(long)]
        if_empty: bool,
        /// Fail if the topic has an owner whose uid differs from this one. An owner is a program that manages the topic, such as
        /// the Pubsub Kubernetes operator
        #[arg(long, value_name = "UID")]
        owner_uid: Option<String>,
        #[command(flatten)]
        confirm: ConfirmArgs,
        #[command(flatten)]
        output: OutputArgs,
        #[command(flatten)]
        connection: Connection,
    },
}

/// Arguments of `pubsub topic create`.
#[derive(Debug, Args)]
pub(crate) struct CreateArgs {
    /// Name of the topic: letters, digits, '.', '_' and '-'
    name: String,
    /// Replicas of each partition [default: 3, or the number of brokers if fewer]
    #[arg(long, visible_alias = "replication-factor", value_parser = clap::value_parser!(u32).range(1..=i64::from(REPLICATION_FACTOR_MAX)))]
    rf: Option<u32>,
    /// Number of partitions [default: 1]
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..=i64::from(PARTITIONS_MAX)))]
    partitions: Option<u32>,
    /// Minimum number of in-sync replicas needed to accept a publish [default: 2 with three or more replicas, otherwise 1]
    #[arg(long)]
    min_isr: Option<u32>,
    /// Broker that should lead partition 0
    #[arg(long, value_name = "ID")]
    owner_id: Option<u32>,
    /// Delete records older than this, such as 90m, 12h or 7d [default: keep them forever]
    #[arg(long, value_name = "TIME", value_parser = time_or_none, conflicts_with = "retention_ms")]
    retention: Option<Limit>,
    /// The same as --retention, in milliseconds
    #[arg(long, value_name = "MS")]
    retention_ms: Option<u64>,
    /// Delete the oldest records when a partition exceeds this size, such as 500M or 10Gi
    #[arg(long, value_name = "BYTES", value_parser = size)]
    retention_bytes: Option<u64>,
    /// Keep only the newest record of each key
    #[arg(long)]
    compact: bool,
    /// Reject records larger than this, such as 65536 or 64Ki [default: 1Mi, maximum: 10Mi]
    #[arg(long, value_name = "BYTES", value_parser = size)]
    max_record_bytes: Option<u64>,
    /// How brokers compress batches that arrive uncompressed
    #[arg(long, value_name = "lz4|zstd|none", value_parser = compression)]
    compression: Option<Compressed>,
    /// Elect an out-of-sync replica when no in-sync replica is available; this can lose acknowledged records
    #[arg(long)]
    unclean_election: bool,
    #[command(flatten)]
    options: OptionArgs,
    /// Set the topic's owner: the program that manages the topic, such as the Pubsub Kubernetes operator. Give a JSON object
    /// whose `uid` field identifies the owner
    #[arg(long, value_name = "JSON", value_parser = json)]
    owner: Option<Value>,
    /// If the topic already exists, replace its current owner with the one in --owner
    #[arg(long, requires = "owner")]
    take_ownership: bool,
    #[command(flatten)]
    output: OutputArgs,
    #[command(flatten)]
    connection: Connection,
}

/// Arguments of `pubsub topic alter`.
#[derive(Debug, Args)]
pub(crate) struct AlterArgs {
    /// Name of the topic
    name: String,
    /// New number of partitions; the number can only be increased
    #[arg(long)]
    partitions: Option<u32>,
    /// New number of replicas of each partition; the command waits until the replicas have been added or removed
    #[arg(long, visible_alias = "replication-factor", value_parser = clap::value_parser!(u32).range(1..=i64::from(REPLICATION_FACTOR_MAX)))]
    rf: Option<u32>,
    /// Do not wait until the replicas for a new --rf have been added or removed
    #[arg(long)]
    no_wait: bool,
    /// Minimum number of in-sync replicas needed to accept a publish. The default is 2 with three or more replicas, otherwise 1.
    /// If the topic uses that default, the minimum is recalculated when you change `--rf`
    #[arg(long)]
    min_isr: Option<u32>,
    /// Delete records older than this, such as 90m, 12h or 7d; `none` keeps them forever
    #[arg(long, value_name = "TIME|none", value_parser = time_or_none, conflicts_with = "retention_ms")]
    retention: Option<Limit>,
    /// The same as --retention, in milliseconds
    #[arg(long, value_name = "MS|none", value_parser = number_or_none)]
    retention_ms: Option<Limit>,
    /// Delete the oldest records when a partition exceeds this size, such as 10Gi; `none` removes the limit
    #[arg(long, value_name = "BYTES|none", value_parser = size_or_none)]
    retention_bytes: Option<Limit>,
    /// Keep only the newest record of each key
    #[arg(long)]
    compact: Option<bool>,
    /// Reject records larger than this, such as 65536 or 64Ki; `none` restores the default of 1Mi
    #[arg(long, value_name = "BYTES|none", value_parser = size_or_none)]
    max_record_bytes: Option<Limit>,
    /// How brokers compress batches that arrive uncompressed
    #[arg(long, value_name = "lz4|zstd|none", value_parser = compression)]
    compression: Option<Compressed>,
    /// Elect an out-of-sync replica when no in-sync replica is available; this can lose acknowledged records
    #[arg(long, value_name = "true|false")]
    unclean_election: Option<bool>,
    #[command(flatten)]
    options: OptionArgs,
    /// Set the topic's owner: the program that manages the topic, such as the Pubsub Kubernetes operator. Give a JSON object
    /// whose `uid` field identifies the owner. `null` removes the owner
    #[arg(long, value_name = "JSON", value_parser = json)]
    owner: Option<Value>,
    /// Fail if the topic has an owner whose uid differs from this one. An owner is a program that manages the topic, such as the
    /// Pubsub Kubernetes operator
    #[arg(long, value_name = "UID")]
    owner_uid: Option<String>,
    /// Apply --owner even if the topic already has a different owner
    #[arg(long, requires = "owner")]
    take_ownership: bool,
    #[command(flatten)]
    confirm: ConfirmArgs,
    #[command(flatten)]
    output: OutputArgs,
    #[command(flatten)]
    connection: Connection,
}

/// A topic's limit as given on the command line. `None` removes the limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Limit(Option<u64>);

fn number_or_none(text: &str) -> Result<Limit, String> {
    if text == "none" {
        return Ok(Limit(None));
    }
    text.parse()
        .map(|number| Limit(Some(number)))
        .map_err(|_| format!("{text:?} is neither a number nor `none`"))
}

fn time_or_none(text: &str) -> Result<Limit, String> {
    match amount::milliseconds(text) {
        None if text != "none" => {
            Err("use a time with a unit, such as 12h or 7d, or `none`".to_owned())
        }
        limit => Ok(Limit(limit)),
    }
}

fn size(text: &str) -> Result<u64, String> {
    let bytes = text.parse().ok().or_else(|| amount::bytes(text));
    bytes.ok_or_else(|| "use a number of bytes, or a size such as 500M or 10Gi".to_owned())
}

fn size_or_none(text: &str) -> Result<Limit, String> {
    if text == "none" {
        Ok(Limit(None))
    } else {
        size(text).map(|bytes| Limit(Some(bytes)))
    }
}

/// A topic's compression; `None` disables it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Compressed(Option<Compression>);

fn compression(text: &str) -> Result<Compressed, String> {
    match text {
        "none" => Ok(Compressed(None)),
        "lz4" => Ok(Compressed(Some(Compression::Lz4))),
        "zstd" => Ok(Compressed(Some(Compression::Zstd))),
        _ => Err("use lz4, zstd or none".to_owned()),
    }
}

fn json(text: &str) -> Result<Value, String> {
    serde_json::from_str(text).map_err(|error| format!("not JSON: {error}"))
}

/// Runs a `pubsub topic` subcommand.
pub(crate) async fn run(command: TopicCommand) -> Result<(), Failure> {
    match command {
        TopicCommand::Create(args) => create(args).await,
        TopicCommand::CreateAll(args) => batch::run(args).await,
        TopicCommand::List {
            internal,
            output,
            connection,
        } => {
            let topics = connection
                .client(RETRY_DEADLINE)
                .await?
                .admin()
                .topics(internal)
                .await?;
            output.print(&topics, list_table);
            Ok(())
        }
        TopicCommand::Describe {
            name,
            output,
            connection,
        } => {
            let client = connection.client(RETRY_DEADLINE).await?;
            let request = Request::get(format!("/admin/topics/{}", segment(&checked(&name)?)));
            let described: DescribedTopic = client.transport().json(request).await?;
            output.print(&described, describe_with_mode);
            Ok(())
        }
        TopicCommand::Alter(args) => alter(args).await,
        TopicCommand::Unpin(args) => unpin::run(args).await,
        TopicCommand::Elect(args) => elect::run(args).await,
        TopicCommand::Move(args) => moves::run(args).await,
        TopicCommand::Purge(args) => purge::run(args).await,
        TopicCommand::Delete {
            name,
            if_empty,
            owner_uid,
            confirm,
            output,
            connection,
        } => {
            let name = checked(&name)?;
            let admin = &connection.client(RETRY_DEADLINE).await?.admin();
            let owner_uid = owner_uid.as_deref();
            let deleted = if confirm.skips_preview() || (if_empty && !confirm.dry_run) {
                Some(admin.delete_topic_as(&name, if_empty, owner_uid).await?)
            } else {
                let confirmation = Confirmation {
                    admin,
                    proposal: Proposal::DeleteTopic {
                        topic: name.clone(),
                    },
                    owner_uid,
                    question: format!("delete topic {name} with its records and queues"),
                    name: &name,
                };
                confirmation.run(confirm, &output).await?
            };
            if let Some(deleted) = deleted {
                output.print(&deleted, |it| format!("deleted topic {}", it.topic));
            }
            Ok(())
        }
    }
}

fn checked(name: &str) -> Result<String, Failure> {
    TopicName::try_from(name)
        .map(String::from)
        .map_err(|error| Failure::usage(error.to_string()))
}

async fn create(args: CreateArgs) -> Result<(), Failure> {
    let retention = args.retention.map(|limit| limit.0);
    let settings = args
        .options
        .patch()
        .with_partitions(args.partitions)
        .with_replication_factor(args.rf)
        .with_min_isr(args.min_isr)
        .with_retention_ms(retention.or(args.retention_ms.map(Some)))
        .with_retention_bytes(args.retention_bytes.map(Some))
        .with_compact(args.compact.then_some(true))
        .with_max_record_bytes(args.max_record_bytes.map(Some))
        .with_compression(args.compression.map(|how| how.0))
        .with_unclean_election(args.unclean_election.then_some(true))
        .with_owner(args.owner.map(Some));
    let name = checked(&args.name)?;
    let request = TopicCreation::new(name, settings).with_owner_id(args.owner_id.map(BrokerId));
    let guard = Guard {
        take_ownership: args.take_ownership,
        ..Guard::default()
    };

    let admin = args.connection.client(RETRY_DEADLINE).await?.admin();
    let created = admin.ensure_topic(&request, &guard).await?;

    // `TopicCreated` has no field for warnings, such as for a misspelt group, so get them from a
    // change that alters nothing. The topic exists even if that change fails.
    if request.retention_groups.is_some() || request.schema.is_some() {
        let same = TopicPatch::default()
            .with_retention_groups(request.retention_groups.clone())
            .with_schema(request.schema.clone().map(Some));
        if let Ok(altered) = admin.patch_topic(&request.name, &same, &guard).await {
            for warning in &altered.warnings {
                crate::signals::say(&format!("[WARN] {warning}"));
            }
        }
    }

    args.output.print(&created, |created| {
        let outcome = if created.created {
            "created topic"
        } else {
            "found existing topic"
        };
        let led = if created.partitions == 1 {
            "led"
        } else {
            "partition 0 led"
        };
        format!(
            "{outcome} {}: {} partition(s), {} replica(s), {led} by broker {}",
            created.topic,
            created.partitions,
            created.replication_factor,
            or_dash(created.owner_id)
        )
    });
    Ok(())
}

async fn alter(args: AlterArgs) -> Result<(), Failure> {
    let change = args
        .options
        .patch()
        .with_partitions(args.partitions)
        .with_replication_factor(args.rf)
        .with_min_isr(args.min_isr)
        .with_retention_ms(args.retention.or(args.retention_ms).map(|limit| limit.0))
        .with_retention_bytes(args.retention_bytes.map(|limit| limit.0))
        .with_compact(args.compact)
        .with_max_record_bytes(args.max_record_bytes.map(|limit| limit.0))
        .with_compression(args.compression.map(|how| how.0))
        .with_unclean_election(args.unclean_election)
        .with_owner(
            args.owner
                .map(|owner| Some(owner).filter(|owner| !owner.is_null())),
        );
    if change == TopicPatch::default() {
        return Err(Failure::usage("no setting to change was specified")
            .hint("see `pubsub topic alter --help`"));
    }
    let client = args.connection.client(RETRY_DEADLINE).await?;
    let guard = Guard {
        owner_uid: args.owner_uid,
        take_ownership: args.take_ownership,
    };
    let (admin, name) = (&client.admin(), checked(&args.name)?);
    let altered = if args
        .confirm
        .skips_preview_of_change(change.may_lose_records())
    {
        admin.patch_topic(&name, &change, &guard).await?
    } else {
        let confirmation = Confirmation {
            admin,
            proposal: Proposal::AlterTopic {
                topic: name.clone(),
                settings: Box::new(change),
                take_ownership: guard.take_ownership,
            },
            owner_uid: guard.owner_uid.as_deref(),
            question: format!("change topic {name}"),
            name: &name,
        };
        match confirmation.run(args.confirm, &args.output).await? {
            Some(altered) => altered,
            None => return Ok(()),
        }
    };
    altered
        .warnings
        .iter()
        .for_each(|warning| crate::signals::say(&format!("[WARN] {warning}")));
    let topic = altered.topic;
    let waits = args.rf.is_some() && !args.no_wait;
    let topic = if waits {
        moves::until_over(&client, topic).await?
    } else {
        topic
    };
    args.output.print(&topic, describe);
    match args.rf {
        Some(rf) if waits => {
            let asked = |part: &PartitionDescription| u32::try_from(part.replicas.len()) == Ok(rf);
            moves::expect(&topic, asked, &format!("{rf} broker(s)"))
        }
        Some(_) | None => Ok(()),
    }
}

fn list_table(topics: &TopicList) -> String {
    if topics.topics.is_empty() {
        return "no topics are visible to you; create one with `pubsub topic create NAME`"
            .to_owned();
    }
    let mut rows = table(&[
        "topic",
        "partitions",
        "rf",
        "leader",
        "replicas",
        "isr",
        "under-replicated",
    ]);
    for topic in &topics.topics {
        let behind = topic
            .partitions
            .iter()
            .filter(|part| part.isr.len() < part.replicas.len())
            .count();
        rows.add_row([
            topic.name.clone(),
            topic.partition_count.to_string(),
            topic.replication_factor.to_string(),
            or_dash(topic.leader),
            list(&topic.replicas),
            list(&topic.isr),
            behind.to_string(),
        ]);
    }
    rows.to_string()
}

fn describe_with_mode(described: &DescribedTopic) -> String {
    let text = describe(&described.topic);
    match described.mode() {
        Mode::Writable => text,
        mode => format!(
            "{text}\n\nThe topic is read-only (mode: {}). See `pubsub mirror status`.",
            mode.as_str()
        ),
    }
}

fn describe(topic: &TopicDescription) -> String {
    let config = &topic.config;
    let age = config
        .retention_ms
        .map_or("forever".to_owned(), pubsub_core::amount::duration);
    let rule = pubsub_core::retention::Rule::of(&config.clone().into());
    let age = match (rule.age_ms, rule.groups.is_empty()) {
        (Some(0), _) => "until the retention groups have finished".to_owned(),
        (Some(_), false) => format!("{age} and until the retention groups have finished"),
        (None, _) if rule.follows_sources => {
            "while pending, then as in the source topic".to_owned()
        }
        (None, _) | (Some(_), true) => age,
    };
    let size = config
        .retention_bytes
        .map_or("any size".to_owned(), |limit| {
            format!("{limit} bytes ({}) per partition", HumanBytes(limit))
        });
    let mut rows = table(&[
        "partition",
        "leader",
        "epoch",
        "replicas",
        "isr",
        "moving",
        "log start",
        "high watermark",
        "log end",
    ]);
    for part in &topic.partitions {
        rows.add_row([
            part.id.to_string(),
            or_dash(part.leader),
            part.leader_epoch.to_string(),
            list(&part.replicas),
            list(&part.isr),
            moves::change(part),
            or_dash(part.log_start),
            or_dash(part.high_watermark),
            or_dash(part.log_end),
        ]);
    }
    format!(
        "topic            {}\nid               {}\nreplicas         {}\nmin in-sync      {}\nretention        {}, {}\n\
         compacted        {}\nmax record size  {}\ncompression      {}\nunclean leaders  {}\nowner            {}\n{}\n{rows}",
        topic.name,
        topic.id,
        topic.replication_factor,
        config.min_isr,
        age,
        size,
        if config.compact { "yes" } else { "no" },
        config
            .max_record_bytes
            .map_or("default".to_owned(), |most| format!("{most} bytes")),
        match config.compression {
            Some(Compression::Lz4) => "lz4",
            Some(Compression::Zstd) => "zstd",
            None => "as sent by the producer",
        },
        if config.unclean_election {
            "yes, records may be lost"
        } else {
            "no"
        },
        or_dash(config.owner.as_ref()),
        options::describe(config),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_limit_can_be_set_and_taken_away() {
        assert_eq!(number_or_none("none"), Ok(Limit(None)));
        assert_eq!(number_or_none("5"), Ok(Limit(Some(5))));
        assert!(number_or_none("-1").is_err());
    }
}
