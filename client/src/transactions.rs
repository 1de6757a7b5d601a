//! Listing and aborting the transactions of Kafka producers.

use crate::admin::Admin;
use crate::transport::{CallError, Effect, Request, segment};
use pubsub_api::wire::transactions::{
    AbortHangingRequest, HangingTransaction, TransactionDetail, TransactionList,
};
use reqwest::Method;

impl Admin {
    /// Returns the incomplete transactions and the hanging transactions. A transaction hangs if it
    /// is open in a partition but no coordinator knows it, so that no timeout ends it. If `topic`
    /// is set, returns only the transactions that write to that topic.
    ///
    /// # Errors
    /// `TOPIC_NOT_FOUND`; otherwise see [`CallError`].
    pub async fn transactions(&self, topic: Option<&str>) -> Result<TransactionList, CallError> {
        self.transport
            .json(Request::get("/admin/transactions").query_opt("topic", topic))
            .await
    }

    /// Aborts the open transaction of a transactional id, as its timeout would.
    ///
    /// # Errors
    /// `CONFLICT` if no transaction is open; otherwise see [`CallError`]. A request whose response
    /// is lost is not retried, because the retry could abort the next transaction.
    pub async fn abort_transaction(
        &self,
        transactional_id: &str,
    ) -> Result<TransactionDetail, CallError> {
        let path = format!("/admin/transactions/{}/abort", segment(transactional_id));
        self.transport
            .json(Request::new(Method::POST, path).effect(Effect::Once))
            .await
    }

    /// Aborts a transaction that [`TransactionList::hanging`] lists.
    ///
    /// # Errors
    /// `CONFLICT` if the transaction is no longer open; otherwise see [`CallError`].
    pub async fn abort_hanging_transaction(
        &self,
        request: &AbortHangingRequest,
    ) -> Result<HangingTransaction, CallError> {
        let request = Request::new(Method::POST, "/admin/transactions/abort").json(request);
        self.transport.json(request.effect(Effect::Once)).await
    }
}
