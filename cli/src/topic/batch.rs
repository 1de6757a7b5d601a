//! `pubsub topic create-all`: creates the topics that a file lists.

mod declared;

use super::RETRY_DEADLINE;
use crate::connection::Connection;
use crate::exit::{Failure, with_nearest};
use crate::output::{OutputArgs, list, table};
use crate::signals::say;
use clap::Args;
use declared::declared;
use pubsub_client::admin::Guard;
use pubsub_client::text;
use pubsub_core::wire::admin::{TopicResult, TopicsCreated};
use std::path::{Path, PathBuf};

/// Arguments of `pubsub topic create-all`.
#[derive(Debug, Args)]
pub(crate) struct CreateAllArgs {
    /// A YAML or JSON file that lists the topics; `-` reads standard input. The file can contain request bodies for `POST
    /// /admin/topics`, the output of `pubsub topic list -o json`, or Kubernetes `Topic` manifests
    file: PathBuf,
    /// For topics that already exist, replace the owner (the program that manages the topic, such as the Pubsub Kubernetes
    /// operator) with the owner in the file
    #[arg(long)]
    take_ownership: bool,
    #[command(flatten)]
    output: OutputArgs,
    #[command(flatten)]
    connection: Connection,
}

/// Runs `pubsub topic create-all`.
pub(super) async fn run(args: CreateAllArgs) -> Result<(), Failure> {
    let text = read_input(&args.file)
        .map_err(|error| Failure::usage(format!("can't read {}: {error}", args.file.display())))?;

    let invalid = |why: &str| {
        Failure::usage(format!(
            "the input {} is not a list of topics: {why}",
            args.file.display()
        ))
    };
    let declared = declared(&text).map_err(|error| invalid(&with_nearest(&error)))?;
    if declared.topics.is_empty() {
        return Err(invalid("it contains no topics"));
    }
    if !declared.left_out.is_empty() {
        say(&format!(
            "[WARN] these settings in the file were ignored, because this command cannot apply them: {}",
            list(&declared.left_out)
        ));
    }

    let guard = Guard {
        take_ownership: args.take_ownership,
        ..Guard::default()
    };
    let admin = args.connection.client(RETRY_DEADLINE).await?.admin();
    let created = admin.ensure_topics(&declared.topics, &guard).await?;
    args.output.print(&created, results_table);

    let refused = created
        .results
        .iter()
        .filter(|result| result.problem.is_some())
        .count();
    if refused == 0 {
        Ok(())
    } else {
        Err(Failure::local(format!(
            "{refused} topic(s) were not created"
        )))
    }
}

/// Reads a file, or standard input for `-`.
fn read_input(file: &Path) -> std::io::Result<String> {
    if file.as_os_str() == "-" {
        text::read_all(std::io::stdin())
    } else {
        text::read_file(file)
    }
}

fn results_table(created: &TopicsCreated) -> String {
    let mut rows = table(&["topic", "outcome"]);
    for result in &created.results {
        rows.add_row([result.topic.clone(), outcome(result)]);
    }
    rows.to_string()
}

fn outcome(result: &TopicResult) -> String {
    match (&result.done, &result.problem) {
        (Some(done), _) if done.created => "created".to_owned(),
        (Some(_), _) => "already exists".to_owned(),
        (None, Some(problem)) => problem.to_string(),
        (None, None) => format!("status {}", result.status),
    }
}
