//! A cluster's state besides its records, as backups and mirrors read it.
//!
//! Both read the groups first and the ends of the logs last, so that no saved progress counts on a
//! record that the copy lacks.

mod entry;
mod groups;
mod outage;

pub(crate) use entry::Entry;
pub(crate) use groups::GroupState;
pub(crate) use outage::{Outage, is_unavailable};

use pubsub_client::Client;
use pubsub_client::transport::{CallError, Request};
use pubsub_core::access::GrantSpecs;
use pubsub_core::backup::{DelayedPage, WITH_KEYS_HEADER, cursor_after, split_cursor};
use pubsub_core::mirror::wire::{Listing, METADATA_VERSION_HEADER};
use pubsub_core::wire::tenants::Tenant;
use reqwest::header::HeaderValue;
use std::collections::BTreeMap;
use std::time::Duration;

/// The timeout for a page of state, for which a broker may replay a log.
const STATE_TIMEOUT: Duration = Duration::from_secs(30);

pub(crate) const TRUE: HeaderValue = HeaderValue::from_static("true");

/// Lists the topics that were ever frozen or a mirror, or with `all` every topic.
pub(crate) async fn topics(client: &Client, all: bool) -> Result<Listing, CallError> {
    let request = Request::get("/admin/mirrors").query_opt("all", all.then_some(true));
    client.transport().json(request.probed()).await
}

/// Returns whether a topic belongs to a schema registry. A tenant's has the tenant's prefix.
pub(crate) fn holds_schemas(topic: &str) -> bool {
    topic.ends_with("_schemas")
}

/// Who may use a cluster.
#[derive(Default, PartialEq)]
pub(crate) struct Access {
    pub(crate) grants: GrantSpecs,
    pub(crate) tenants: BTreeMap<String, Tenant>,
}

impl Access {
    /// Reads the grants with the verifiers of their SCRAM users. That needs an administrator.
    pub(crate) async fn read(client: &Client) -> Result<Self, CallError> {
        let admin = client.admin();
        let grants = admin.export_grants().await?;
        let tenants = admin.tenants().await?.into_iter();
        let tenants = tenants.map(|it| (it.name, it.tenant)).collect();
        Ok(Self { grants, tenants })
    }
}

/// Returns a request that only a broker with this version of the metadata serves.
fn state_page(path: &'static str, cursor: u64, version: u64) -> Request {
    Request::get(path)
        .header(METADATA_VERSION_HEADER, HeaderValue::from(version))
        .query("cursor", cursor)
        .patience(STATE_TIMEOUT)
        .probed()
}

/// Where reading continues in one partition of the log of delayed records.
#[derive(Clone, Copy)]
pub(crate) struct DelayedCursor(pub(crate) u64);

impl DelayedCursor {
    pub(crate) fn starts() -> Vec<Self> {
        let starts = std::iter::successors(Some(0), |at| cursor_after(split_cursor(*at).0));
        starts.map(Self).collect()
    }

    pub(crate) fn partition(self) -> u32 {
        split_cursor(self.0).0
    }

    /// Reads the next page from a broker that has this version of the metadata.
    pub(crate) async fn read(
        self,
        client: &Client,
        version: u64,
    ) -> Result<DelayedPage, CallError> {
        let request = state_page("/export/delayed", self.0, version).header(WITH_KEYS_HEADER, TRUE);
        client.transport().json(request).await
    }

    /// Moves past the page that was read here. Returns whether the partition has more.
    pub(crate) fn advance(&mut self, page: &DelayedPage) -> bool {
        let next = page
            .next
            .filter(|next| Self(*next).partition() == self.partition());
        self.0 = self.0.max(next.unwrap_or(page.end));
        next.is_some()
    }
}
