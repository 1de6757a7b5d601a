//! Applies the tenant's read rate quota, and an end user's limit on scanned bytes, to a client's
//! reads.

use super::rotation::{Filled, Memory, Slot};
use super::{Cursor, Reading};
use crate::service::error::ServiceResult;
use crate::service::topics::Topic;
use pubsub_core::quota::Rate;
use tokio::time::Instant;

impl Reading<'_> {
    /// Returns a page or an error for every cursor. Returns as soon as any cursor has records, the
    /// deadline `until` passes, or this broker stops.
    ///
    /// If the tenant would still be over its read quota at `until`, every cursor gets a 429 error.
    /// Kafka clients (`self.exact`) get watermarks without records instead.
    ///
    /// If `self.whole_batches` is set, this method charges the batches to the quota. Otherwise the
    /// caller must charge the records that it includes in its response.
    ///
    /// # Cancel safety
    /// This method is cancel safe. It charges the quota only after its last `await`, so a cancelled
    /// call charges nothing.
    pub(crate) async fn each(&self, cursors: Vec<Cursor>, until: Instant) -> Filled {
        // Check the quota only for authorized callers. Other callers must get an authorization
        // error, and learn nothing about the topic's tenant.
        let may_read = |topic: &Topic| self.cx.may_consume(topic.name.as_str(), self.group).is_ok();
        let has_limit = self.service.quotas.has_tenants() || self.cx.principal.end_user().is_some();
        let is_counted = has_limit && self.topics.iter().all(may_read);
        let admitted = if is_counted {
            self.admit(until).await
        } else {
            Ok(usize::MAX)
        };

        let filled = match admitted {
            Ok(quota_bytes) => {
                let within_quota = Self {
                    bytes_max: self.bytes_max.min(quota_bytes),
                    ..*self
                };
                within_quota.run(cursors, until, Memory::Reserve).await
            }
            Err(_) if self.exact => Box::pin(self.watermarks(cursors)).await,
            Err(error) => {
                let mut refused = Filled::default();
                let failures = cursors.into_iter().map(|cursor| (cursor, error.clone()));
                refused.failed.extend(failures);
                refused
            }
        };

        if is_counted {
            self.charge(&filled);
        }
        filled
    }

    /// Waits until the caller is within its limits. Returns the size limit of the response.
    pub(in crate::service) async fn admit(&self, until: Instant) -> ServiceResult<usize> {
        self.service.quotas.admit_scan(self.cx, until).await?;
        self.service
            .quotas
            .admit_read(self.cx, self.topics, until)
            .await
    }

    async fn watermarks(&self, cursors: Vec<Cursor>) -> Filled {
        let mut slots: Vec<Slot> = cursors.into_iter().map(Slot::new).collect();
        self.authorize(&mut slots);
        self.probe(&mut slots).await;
        Filled::default().with(slots)
    }

    /// Charges whole batches, and the records that replicas left out, to the read quota.
    fn charge(&self, filled: &Filled) {
        for (cursor, page) in &filled.pages {
            if page.batches.is_empty() {
                continue;
            }
            if let Some(topic) = self.topics.iter().find(|topic| topic.id == cursor.at.topic) {
                let (quotas, name) = (&self.service.quotas, topic.name.as_str());
                if self.whole_batches {
                    quotas.charge(self.cx, name, Rate::Read, page.bytes());
                }
                if let Some(bytes) = page.omitted_bytes {
                    quotas.charge_omitted(self.cx, name, bytes);
                }
            }
        }
    }
}
