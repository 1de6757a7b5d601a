//! `pubsub check`: reads each replica of a topic separately, and reports the first difference.

mod compare;

use crate::connection::Connection;
use crate::exit::Failure;
use crate::output::{OutputArgs, table};
use clap::Args;
use compare::{Difference, Finding, Replica, Tables};
use futures::future::join_all;
use indicatif::{ProgressBar, ProgressDrawTarget, ProgressStyle};
use pubsub_client::Client;
use pubsub_core::ids::{BrokerId, Offset};
use pubsub_core::wire::admin::PartitionDescription;
use pubsub_core::wire::client::Polled;
use serde::Serialize;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::Instant;

const RETRY_DEADLINE: Duration = Duration::from_secs(10);
/// How long a replica that lags behind another one may take to catch up.
const CATCH_UP: Duration = Duration::from_secs(10);
/// Pause between two reads of a lagging replica.
const CATCH_UP_PAUSE: Duration = Duration::from_millis(200);

/// Arguments of `pubsub check`.
#[derive(Debug, Args)]
pub(crate) struct CheckArgs {
    /// The topic
    topic: String,
    /// Only this partition
    #[arg(long, value_name = "N")]
    partition: Option<u32>,
    /// Show no progress
    #[arg(long, short)]
    quiet: bool,
    #[command(flatten)]
    output: OutputArgs,
    #[command(flatten)]
    connection: Connection,
}

/// The result of checking one partition.
#[derive(Debug, Serialize)]
struct PartitionReport {
    partition: u32,
    replicas: Vec<BrokerId>,
    /// The number of records that are identical on all compared replicas.
    compared: u64,
    /// Notes about lagging replicas outside the ISR. Their lag does not count as a difference, but
    /// is worth reporting.
    notes: Vec<String>,
    finding: Option<Finding>,
}

#[derive(Debug, Serialize)]
struct Report {
    topic: String,
    consistent: bool,
    partitions: Vec<PartitionReport>,
}

/// Runs `pubsub check`, which compares the replicas of each selected partition of a topic.
pub(crate) async fn run(args: CheckArgs) -> Result<(), Failure> {
    let client = args.connection.client(RETRY_DEADLINE).await?;
    let topic = client.admin().topic(&args.topic).await?;
    let brokers = client.admin().brokers().await?.brokers;
    let addresses: BTreeMap<BrokerId, String> = brokers
        .into_iter()
        .map(|broker| (broker.broker_id, broker.api_base))
        .collect();
    let partitions: Vec<&PartitionDescription> = topic
        .partitions
        .iter()
        .filter(|part| args.partition.is_none_or(|wanted| wanted == part.id))
        .collect();
    if partitions.is_empty() {
        return Err(Failure::usage(format!(
            "--partition is out of range: topic {} has {} partitions",
            args.topic, topic.partition_count
        )));
    }
    let bar = progress(args.quiet);
    let mut reports = Vec::new();
    for partition in partitions {
        bar.set_message(format!("partition {}", partition.id));
        let check = PartitionCheck {
            client: &client,
            topic: &args.topic,
            addresses: &addresses,
            partition,
            compacted: topic.config.compact,
            bar: &bar,
        };
        reports.push(check.run().await);
    }
    bar.finish_and_clear();
    let consistent = reports.iter().all(|report| report.finding.is_none());
    let report = Report {
        topic: args.topic,
        consistent,
        partitions: reports,
    };
    args.output.print(&report, report_table);
    if consistent {
        Ok(())
    } else {
        Err(Failure::local(
            "the replicas differ, or some could not be read",
        ))
    }
}

fn progress(quiet: bool) -> ProgressBar {
    let target = if quiet {
        ProgressDrawTarget::hidden()
    } else {
        ProgressDrawTarget::stderr()
    };
    let bar = ProgressBar::with_draw_target(None, target);
    let style = ProgressStyle::with_template(
        "{spinner} {msg}: {pos} records compared, {per_sec}, {elapsed}",
    );
    bar.set_style(style.expect("the template is constant and right"));
    bar
}

struct PartitionCheck<'a> {
    client: &'a Client,
    topic: &'a str,
    addresses: &'a BTreeMap<BrokerId, String>,
    partition: &'a PartitionDescription,
    compacted: bool,
    bar: &'a ProgressBar,
}

impl PartitionCheck<'_> {
    async fn run(&self) -> PartitionReport {
        let mut report = PartitionReport {
            partition: self.partition.id,
            replicas: self.partition.replicas.clone(),
            compared: 0,
            notes: Vec::new(),
            finding: None,
        };
        let mut replicas: Vec<Replica> = self
            .partition
            .replicas
            .iter()
            .map(|id| Replica::new(*id))
            .collect();
        report.finding = self
            .walk(&mut replicas, &mut report.compared, &mut report.notes)
            .await
            .err();
        report
    }

    /// Compares all replicas side by side, up to the end of the longest one or the first
    /// difference.
    async fn walk(
        &self,
        replicas: &mut Vec<Replica>,
        compared: &mut u64,
        notes: &mut Vec<String>,
    ) -> Result<(), Finding> {
        let mut behind_since: Option<Instant> = None;
        let mut tables = self.compacted.then(Tables::default);
        loop {
            let read_on = self.fill(replicas).await?;
            let step = compare::step(replicas, tables.as_mut()).map_err(Finding::Difference)?;
            *compared += step;
            self.bar.inc(step);
            // A step can make progress without comparing any records. That happens if all the
            // records read from one replica are below the log start of another replica, and are
            // therefore skipped.
            if step > 0 || read_on {
                behind_since = None;
                continue;
            }
            let Some(longest) = replicas.iter().max_by_key(|replica| replica.end()) else {
                return Ok(());
            };
            let end = longest.end();
            let short: Vec<&Replica> = replicas
                .iter()
                .filter(|replica| replica.end() < end)
                .collect();
            if short.is_empty() {
                let difference = tables.and_then(|tables| tables.difference(replicas));
                return difference.map_or(Ok(()), |found| Err(Finding::Difference(found)));
            }
            if behind_since.get_or_insert_with(Instant::now).elapsed() < CATCH_UP {
                tokio::time::sleep(CATCH_UP_PAUSE).await;
                continue;
            }
            let in_sync = |replica: &&Replica| self.partition.isr.contains(&replica.broker);
            if let Some(replica) = short.iter().copied().find(in_sync) {
                return Err(Finding::Difference(Difference::behind(replica, longest)));
            }
            notes.extend(short.iter().map(|replica| {
                format!(
                    "the replica on broker {} is not in sync: it holds only the records before offset {}",
                    replica.broker,
                    replica.end()
                )
            }));
            replicas.retain(|replica| replica.end() >= end);
            behind_since = None;
        }
    }

    /// Reads the next page from each replica whose buffered records have all been compared. Returns
    /// whether any replica's read position advanced.
    async fn fill(&self, replicas: &mut [Replica]) -> Result<bool, Finding> {
        let reads = replicas
            .iter_mut()
            .filter(|replica| replica.needs_more())
            .map(|replica| async move {
                let page = self.read(replica.broker, replica.next()).await;
                (replica, page)
            });
        let mut read_on = false;
        for (replica, page) in join_all(reads).await {
            match page {
                Ok(page) => read_on |= replica.extend(page),
                Err(reason) => {
                    return Err(Finding::Unreadable {
                        broker: replica.broker,
                        offset: replica.next(),
                        reason,
                    });
                }
            }
        }
        Ok(read_on)
    }

    async fn read(&self, broker: BrokerId, from: Offset) -> Result<Polled, String> {
        let Some(address) = self.addresses.get(&broker) else {
            return Err("the broker's address is unknown".to_owned());
        };
        let read = self
            .client
            .admin()
            .local_records(address, self.topic, self.partition.id, from)
            .await;
        let page = read.map_err(|error| error.to_string())?;
        if page.replica_id != broker {
            // A different broker responded, so reject the page. Otherwise that broker's replica
            // would be compared with itself, and any difference in the requested replica would go
            // unnoticed.
            return Err(format!(
                "broker {} responded instead of the requested broker",
                page.replica_id
            ));
        }
        Ok(page)
    }
}

fn report_table(report: &Report) -> String {
    let mut rows = table(&["partition", "replicas", "compared", "result"]);
    for part in &report.partitions {
        let result = match &part.finding {
            Some(finding) => finding.to_string(),
            None if part.notes.is_empty() => "alike".to_owned(),
            None => format!("alike; {}", part.notes.join("; ")),
        };
        rows.add_row([
            part.partition.to_string(),
            crate::output::list(&part.replicas),
            part.compared.to_string(),
            result,
        ]);
    }
    format!("topic {}\n\n{rows}", report.topic)
}
