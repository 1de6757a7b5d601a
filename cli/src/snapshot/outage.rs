//! Lets a backup continue without the partitions that are unavailable.

use crate::signals::say;
use pubsub_client::Client;
use pubsub_client::transport::CallError;
use pubsub_core::wire::error::ProblemCode;
use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::time::Instant;

/// How long a partition is assumed to have no leader before the brokers are asked again.
const REFRESH_AFTER: Duration = Duration::from_secs(5);

/// The partitions that had no leader when a request ran out of retries. The backup has waited for
/// them once. Waiting for each in turn would delay the available partitions by hours.
pub(crate) struct Outage<'a> {
    pub(crate) client: &'a Client,
    leaderless: RefCell<BTreeSet<(String, u32)>>,
    refreshed: Cell<Instant>,
    /// What was left out. `None` if nothing may be.
    skipped: Option<RefCell<BTreeSet<String>>>,
}

impl<'a> Outage<'a> {
    /// For a backup, which is better incomplete than missing.
    pub(crate) fn tolerated(client: &'a Client) -> Self {
        Self {
            skipped: Some(RefCell::default()),
            ..Self::fatal(client)
        }
    }

    /// For a mirror, which would remove whatever was left out.
    pub(crate) fn fatal(client: &'a Client) -> Self {
        Self {
            client,
            leaderless: RefCell::default(),
            refreshed: Cell::new(Instant::now()),
            skipped: None,
        }
    }

    /// Notes something that was left out.
    pub(crate) fn note(&self, what: String) {
        if let Some(skipped) = &self.skipped {
            skipped.borrow_mut().insert(what);
        }
    }

    pub(crate) fn skipped(&self) -> BTreeSet<String> {
        self.skipped.clone().unwrap_or_default().into_inner()
    }

    /// Returns whether a partition is to be skipped without waiting for it.
    pub(crate) async fn includes(&self, topic: &str, partition: u32) -> bool {
        let key = (topic.to_owned(), partition);
        let is_listed = || self.leaderless.borrow().contains(&key);
        if is_listed() && self.refreshed.get().elapsed() >= REFRESH_AFTER {
            return self.refresh().await.is_ok() && is_listed();
        }
        is_listed()
    }

    /// Looks up the partitions without a leader. Fails if the whole cluster is unavailable.
    pub(crate) async fn refresh(&self) -> Result<(), CallError> {
        let topics = match self.client.admin().topics(true).await {
            Ok(list) => list.topics,
            Err(CallError::Refused { .. }) => Vec::new(),
            Err(error) => return Err(error),
        };

        let mut leaderless = BTreeSet::new();
        for topic in &topics {
            let partitions = topic.partitions.iter().filter(|it| it.leader.is_none());
            leaderless.extend(partitions.map(|it| (topic.name.clone(), it.id)));
        }
        *self.leaderless.borrow_mut() = leaderless;
        self.refreshed.set(Instant::now());
        Ok(())
    }

    /// Sends a request that needs one partition. Returns `None` if that partition is unavailable.
    pub(crate) async fn read<T>(
        &self,
        topic: &str,
        partition: u32,
        request: impl Future<Output = Result<T, CallError>>,
    ) -> Result<Option<T>, CallError> {
        if self.includes(topic, partition).await {
            return Ok(None);
        }
        self.tolerate(request.await).await
    }

    /// Turns the error of a request for unavailable data into `None`, if the cluster still responds.
    pub(crate) async fn tolerate<T>(
        &self,
        response: Result<T, CallError>,
    ) -> Result<Option<T>, CallError> {
        match response {
            Err(error) if self.skipped.is_some() && is_unavailable(&error) => {
                self.refresh().await?;
                say(&format!("[WARN] continuing after an error: {error}"));
                Ok(None)
            }
            response => response.map(Some),
        }
    }
}

/// Returns whether the brokers cannot serve the requested data, as opposed to rejecting the request.
pub(crate) fn is_unavailable(error: &CallError) -> bool {
    matches!(error, CallError::Unavailable { .. })
        || matches!(
            error.problem_code(),
            Some(ProblemCode::CorruptRecord | ProblemCode::Internal)
        )
}
