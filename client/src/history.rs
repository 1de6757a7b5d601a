//! The last records of a topic or of some keys, in pages that lead further back.

use crate::Client;
use crate::filtering::with_filter;
use crate::transport::{CallError, Request, segment};
use pubsub_api::filter::Filter;
use pubsub_api::limits::POLL_RECORDS_MAX;
use pubsub_api::wire::history::History;

impl Client {
    /// Returns the `last` records that match a filter, or fewer if there are no more. `before` is
    /// [`History::before`] of a newer page. It is fast for whole keys in a topic with `index_keys`.
    ///
    /// # Errors
    /// `VALIDATION_FAILED` from brokers before 0.5.0, and `UNSUPPORTED` during that upgrade;
    /// otherwise see [`CallError`].
    ///
    /// # Cancel safety
    /// May be dropped at any time.
    pub async fn history(
        &self,
        topic: &str,
        filter: &Filter,
        last: usize,
        before: Option<&str>,
    ) -> Result<History, CallError> {
        let request = |count: usize, before: Option<&str>| {
            let request = Request::get(format!("/topics/{}/records", segment(topic)))
                .formats(self.transport.formats);
            let request =
                with_filter(request, filter).query("last", count.min(POLL_RECORDS_MAX as usize));
            before
                .into_iter()
                .fold(request, |request, before| request.query("before", before))
        };

        // A broker ends a long search early.
        let mut history: History = self.transport.json(request(last, before)).await?;
        while history.before.is_some() && history.records.len() < last {
            let request = request(last - history.records.len(), history.before.as_deref());
            let older: History = self.transport.json(request).await?;
            history.records.splice(..0, older.records);
            history.before = older.before;
        }
        Ok(history)
    }
}
