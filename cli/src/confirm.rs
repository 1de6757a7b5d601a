//! Shows what an operation would delete, skip or repeat, and asks before it is applied.

use crate::exit::Failure;
use crate::output::OutputArgs;
use crate::signals::say;
use clap::Args;
use pubsub_client::admin::Admin;
use pubsub_client::transport::CallError;
use pubsub_core::wire::error::ProblemCode;
use pubsub_core::wire::preview::{Preview, Proposal};
use serde::de::DeserializeOwned;
use std::io::{BufRead, IsTerminal, Write};

/// The options of a command that has a preview.
#[derive(Clone, Copy, Debug, Args)]
pub(crate) struct ConfirmArgs {
    /// Show what would be deleted, skipped or repeated, without changing anything
    #[arg(long)]
    pub(crate) dry_run: bool,
    /// Do not show the effect or ask. Without a terminal, this is required if unread records or unfinished jobs would be lost
    #[arg(long, short)]
    pub(crate) yes: bool,
}

/// One operation on its way from the preview to the confirmation.
pub(crate) struct Confirmation<'a> {
    pub(crate) admin: &'a Admin,
    pub(crate) proposal: Proposal,
    pub(crate) owner_uid: Option<&'a str>,
    /// What the user is asked, such as `delete topic events`.
    pub(crate) question: String,
    /// The name that the user types to agree.
    pub(crate) name: &'a str,
}

impl ConfirmArgs {
    /// Returns whether the operation is sent as it is. That also works while a partition or a
    /// coordinator is unavailable, which a preview needs.
    pub(crate) fn skips_preview(self) -> bool {
        self.skips_preview_of_change(true)
    }

    /// Like [`Self::skips_preview`], for a change of settings. A harmless one needs no preview.
    pub(crate) fn skips_preview_of_change(self, may_lose_records: bool) -> bool {
        !self.dry_run && (self.yes || !may_lose_records)
    }
}

impl Confirmation<'_> {
    /// Previews the operation, and applies it if the user agrees. A dry run prints the preview
    /// instead, and returns `None`.
    pub(crate) async fn run<T: DeserializeOwned>(
        &self,
        args: ConfirmArgs,
        output: &OutputArgs,
    ) -> Result<Option<T>, Failure> {
        let preview = self
            .preview()
            .await
            .map_err(|error| self.explained(error, false))?;
        if args.dry_run {
            output.print(&preview, described);
            return Ok(None);
        }
        match args.yes {
            true => Ok(Some(self.admin.confirm(&preview, self.owner_uid).await?)),
            false => self.apply(&preview).await.map(Some),
        }
    }

    pub(crate) async fn preview(&self) -> Result<Preview, CallError> {
        self.admin.preview(&self.proposal, self.owner_uid).await
    }

    /// Shows the effect, and applies it if the user agrees.
    pub(crate) async fn apply<T: DeserializeOwned>(&self, preview: &Preview) -> Result<T, Failure> {
        preview.summary.iter().for_each(|line| say(line));

        if std::io::stdin().is_terminal() {
            // Even an empty topic has settings and groups.
            let asks = !preview.summary.is_empty()
                || matches!(self.proposal, Proposal::DeleteTopic { .. });
            if asks && !confirmed(&self.question, self.name)? {
                return Err(Failure::local("nothing was changed"));
            }
        } else if preview.loses_work {
            return Err(
                Failure::local("nothing was changed").hint("if that is intended, add --yes")
            );
        }
        let confirmed = self.admin.confirm(preview, self.owner_uid).await;
        confirmed.map_err(|error| self.explained(error, true))
    }

    /// Names `--yes` if the preview may be the obstacle. While records keep arriving, each preview of a
    /// topic's deletion is outdated.
    fn explained(&self, error: CallError, was_shown: bool) -> Failure {
        let is_outdated = was_shown && error.problem_code() == Some(ProblemCode::Conflict);
        let is_avoidable = !matches!(self.proposal, Proposal::Replay { .. });
        match is_avoidable && (is_outdated || matches!(error, CallError::Unavailable { .. })) {
            true => Failure::from(error).hint("--yes skips the preview"),
            false => error.into(),
        }
    }
}

pub(crate) fn described(preview: &Preview) -> String {
    match preview.summary.is_empty() {
        true => "No record would be deleted, skipped or repeated.".to_owned(),
        false => preview.summary.join("\n"),
    }
}

/// Asks the user to type a name.
pub(crate) fn confirmed(question: &str, name: &str) -> Result<bool, Failure> {
    let ask = || {
        write!(std::io::stderr(), "{question}? Type its name to confirm: ")?;
        let mut answer = String::new();
        std::io::stdin().lock().read_line(&mut answer)?;
        Ok(answer.trim() == name)
    };
    ask().map_err(|error: std::io::Error| {
        Failure::local(format!("can't ask for confirmation: {error}; use --yes"))
    })
}
