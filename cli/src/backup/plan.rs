//! Reads the cluster's state, and decides which of it a backup holds.

use super::manifest::{Manifest, now};
use super::upload::Upload;
use super::writers::write_lines;
use crate::exit::Failure;
use crate::snapshot::{self, Access, Entry, GroupState, Outage};
use pubsub_client::Client;
use pubsub_client::backup::Backup;
use pubsub_client::transport::CallError;
use pubsub_core::access::source_topic;
use pubsub_core::ids::Offset;
use pubsub_core::wire::error::ProblemCode;
use std::collections::{BTreeMap, BTreeSet};

/// A backup before anything is written.
pub(super) struct Plan {
    pub(super) manifest: Manifest,
    groups: GroupState,
    access: Access,
}

impl Plan {
    /// `named` has the topics and patterns that the user selected, if any. `may_copy_secrets` is
    /// whether the backup may hold what the cluster encrypts.
    pub(super) async fn read(
        outage: &Outage<'_>,
        named: &[String],
        may_copy_secrets: bool,
    ) -> Result<Self, Failure> {
        let client = outage.client;
        let started = now();
        let groups = GroupState::read(outage, 0).await;
        let groups = groups.map_err(|failure| failure.about("consumer offsets"))?;
        // Only now, because the progress may count on a new dead-letter topic.
        let listing = snapshot::topics(client, true).await?;
        if listing.encrypts_at_rest && !may_copy_secrets {
            return Err(Failure::usage("the cluster encrypts its records at rest, but the backup has no key")
                .hint("create one with `openssl rand -base64 32`, and pass it with --key-file or PUBSUB_BACKUP_KEY")
                .hint("to save the records unencrypted, add --allow-unencrypted"));
        }

        let mut plan = Self {
            manifest: Manifest::begin(started, listing, &groups),
            groups,
            access: Access::default(),
        };
        let needed = plan.select(named)?;
        match Access::read(client).await {
            Ok(access) if named.is_empty() => plan.access = access,
            Ok(_) => {}
            Err(error) if is_forbidden(&error) => plan.omit_unreadable(client, needed).await?,
            Err(error) => return Err(error.into()),
        }
        Ok(plan)
    }

    /// Keeps the named topics, and those that hold their jobs. Returns all of these, even if they do
    /// not exist or are hidden.
    fn select(&mut self, named: &[String]) -> Result<BTreeSet<String>, Failure> {
        let manifest = &mut self.manifest;
        manifest.selected = BTreeSet::from_iter(named).into_iter().cloned().collect();
        let mut topics = manifest.with_dead_letters(manifest.matching(named)?);
        // A queue may have had another dead-letter topic when it redrove a job.
        let redriven = self.groups.progress.iter();
        for Entry { head, .. } in redriven.filter(|it| it.has_redriven_jobs()) {
            if head
                .redriven
                .iter()
                .any(|it| topics.contains(it.topic.as_str()))
            {
                topics.insert(head.topic.clone());
            }
        }
        manifest.only(&topics);

        let saved = manifest.topic_names();
        // A grant on a topic covers its default dead-letter topic.
        let mut needed = manifest.dead_letter_topics(&saved);
        needed.retain(|name| !saved.contains(source_topic(name)));
        Ok(&needed | &saved)
    }

    /// Leaves out what the token, which is not an administrator's, may not read. An unreadable topic
    /// that the user has named is an error instead.
    async fn omit_unreadable(
        &mut self,
        client: &Client,
        needed: BTreeSet<String>,
    ) -> Result<(), Failure> {
        let manifest = &mut self.manifest;
        for name in needed {
            match Backup::new(client).export(&name, 0, Offset::MAX).await {
                Err(error) if is_forbidden(&error) && manifest.selected.contains(&name) => {
                    return Err(error.into());
                }
                Err(error) if is_forbidden(&error) => {
                    manifest.topics.retain(|topic| topic.name != name);
                    let what = format!("topic {name}: your token is not allowed to read it");
                    manifest.omitted.push(what);
                }
                _ if self.groups.withheld.contains(&name) => manifest.omitted.push(format!(
                    "groups of topic {name} that your token is not allowed to read"
                )),
                // Any other error will recur, and be reported, when the topic is saved.
                Ok(_) | Err(_) => {}
            }
        }
        manifest.drop_lost_positions();
        if manifest.selected.is_empty() {
            let what =
                "grants, tenants, and any other topics that your token is not allowed to read";
            manifest.omitted.push(what.to_owned());
        }

        // After its grants were revoked, a token's empty backup would supersede its earlier ones.
        if manifest.topics.is_empty() {
            let text = "your token is not allowed to read any topic";
            return Err(Failure::refused(ProblemCode::Forbidden, text));
        }
        Ok(())
    }

    /// Writes the grants, the tenants and the progress, and returns the manifest that lists them.
    pub(super) async fn write(self, upload: &Upload<'_>) -> Result<Manifest, Failure> {
        let Self {
            mut manifest,
            groups,
            access,
        } = self;
        manifest.grants = write_lines(upload, "grants.jsonl".into(), access.grants).await?;
        manifest.tenants = write_lines(upload, "tenants.jsonl".into(), access.tenants).await?;

        let mut by_topic = BTreeMap::<_, Vec<_>>::new();
        for entry in &groups.progress {
            by_topic.entry(&entry.head.topic).or_default().push(entry);
        }
        for topic in &mut manifest.topics {
            let entries = by_topic.get(&topic.name).into_iter().flatten();
            let lines = entries.map(|entry| entry.unpack());
            topic.progress = write_lines(upload, topic.file("progress.jsonl"), lines).await?;
        }
        Ok(manifest)
    }
}

fn is_forbidden(error: &CallError) -> bool {
    error.problem_code() == Some(ProblemCode::Forbidden)
}
