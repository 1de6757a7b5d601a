//! Everything that happens to a publish between parsing and storing.

use super::body::Body;
use super::options::PublishOptions;
use super::trace::Trace;
use super::values::InvalidRecord;
use super::{Publish, dedup, keys};
use crate::http::serve::{App, Whole};
use crate::service::error::ServiceResult;
use crate::service::publish::dedup::{Search, claim};
use crate::service::publish::validation::is_validated;
use crate::service::topics::Topic;
use pubsub_core::dedup::{Claim, Layout};
use pubsub_core::record::Producer;
use tokio::time::Instant;

/// What all publishes of one request share.
pub(super) struct Request<'a> {
    pub(super) app: &'a App,
    pub(super) topic: &'a Topic,
    pub(super) whole: &'a Whole,
    pub(super) wanted: PublishOptions,
    pub(super) deadline: Instant,
    pub(super) producer: Option<Producer>,
}

/// What has been found out about one publish.
pub(super) struct Prepared {
    layout: Layout,
    partition: Option<u32>,
    claim: Option<Claim>,
    trace: Option<Trace>,
    pub(super) invalid: Option<InvalidRecord>,
}

impl Request<'_> {
    pub(super) fn check_sizes(&self, body: &Body<'_>) -> ServiceResult<()> {
        let most = self.topic.entry.config.max_record_bytes;
        most.map_or(Ok(()), |most| body.check_sizes(&self.topic.name, most))
    }

    /// Returns the claim of an idempotency key, and whether an earlier publish was found.
    pub(super) async fn claim(
        &self,
        key: &str,
        body: &Body<'_>,
        search: Search,
    ) -> ServiceResult<(Claim, bool)> {
        dedup::check_body(body)?;
        let to = (self.topic, self.wanted.schedule.is_some());
        let describe = |print: &mut _| dedup::describe(print, &self.wanted, body);
        let key = (key, search);
        claim(self.app, &self.whole.cx, to, key, describe, self.deadline).await
    }

    /// Places, converts and validates the records, and returns them as they are to be stored.
    pub(super) async fn prepare<'b>(
        &self,
        body: Body<'b>,
        claim: Option<Claim>,
    ) -> ServiceResult<(Prepared, Body<'b>)> {
        let layout = claim.map_or_else(|| self.topic.layout(), |claim| claim.used.layout);
        let mut prepared = Prepared {
            layout,
            partition: keys::checked_partition(self.topic, layout, &self.wanted, &body)?,
            claim,
            trace: Trace::of(&self.whole.headers, &body, &self.app.memory),
            invalid: None,
        };

        let at = self.state(&prepared);
        at.allow_kafka_form(&body).await?;
        let body = at.formatted_body(body)?;
        if is_validated(self.topic) {
            prepared.invalid = Box::pin(at.validate(&body, &self.whole.body)).await?;
        }

        let body = self.state(&prepared).traced_body(body);
        Ok((prepared, body))
    }

    pub(super) fn state<'s>(&'s self, prepared: &'s Prepared) -> Publish<'s> {
        Publish {
            app: self.app,
            topic: self.topic,
            layout: prepared.layout,
            wanted: PublishOptions {
                partition: prepared.partition,
                ..self.wanted
            },
            deadline: self.deadline,
            producer: self.producer,
            claim: prepared.claim.as_ref(),
            trace: prepared.trace.as_ref(),
            invalid: prepared.invalid.as_ref(),
            cx: &self.whole.cx,
        }
    }
}
