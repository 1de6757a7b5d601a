//! Listing, describing and aborting transactions, for operators.

use crate::cluster::groups::members::ask_with;
use crate::service::Service;
use crate::service::context::Context;
use crate::service::coordinator::unexpected_reply;
use crate::service::error::{ServiceError, ServiceResult, group as group_error};
use pubsub_core::group::transactions::{
    Description, Operation, Outcome, State, TransactionError, TransactionalId,
};
use pubsub_core::group::{GroupError, GroupReply, GroupRequest};
use pubsub_core::record::transaction::ProducerEpoch;
use pubsub_core::wire::error::ProblemCode;

/// The action name in the audit log.
pub(super) const ABORT: &str = "transaction.abort";

impl Service {
    /// Lists the transactional ids that the caller may describe. Covers the whole cluster if `all`
    /// is set, and otherwise only the ids that this broker coordinates.
    ///
    /// # Errors
    /// 401; 503 while a coordinator is unavailable.
    pub(crate) async fn list_transactions(
        &self,
        cx: &Context,
        all: bool,
    ) -> ServiceResult<Vec<(TransactionalId, Description)>> {
        cx.is_authenticated()?;
        let (mut listed, image) = (self.transactions(all).await?, self.image().await?);
        listed.retain(|(id, _)| cx.lists_transaction(id.as_str()));
        listed
            .iter_mut()
            .for_each(|(_, it)| cx.hide_unseen_participants(&mut it.participants, &image));
        Ok(listed)
    }

    /// Returns the state of a transactional id, if it exists, without the topics and groups that
    /// the caller may not see.
    ///
    /// # Errors
    /// 401 or 403; 503 while its coordinator is unavailable.
    pub(crate) async fn describe_transaction(
        &self,
        cx: &Context,
        id: &str,
    ) -> ServiceResult<Option<Description>> {
        cx.may_describe_transaction(id)?;
        self.described(cx, id, Operation::Describe).await
    }

    /// Aborts the open transaction of a transactional id, in the same way as a transaction timeout.
    /// Returns the new state, if the id exists.
    ///
    /// # Errors
    /// As [`Service::describe_transaction`]; 409 if the id's last transaction does not end up
    /// aborted.
    pub(crate) async fn abort_transaction(
        &self,
        cx: &Context,
        id: &str,
    ) -> ServiceResult<Option<Description>> {
        self.abort(cx, id, None).await
    }

    /// Aborts the open transaction of a transactional id. If `producer` is given, aborts it only if
    /// it belongs to that producer.
    pub(super) async fn abort(
        &self,
        cx: &Context,
        id: &str,
        producer: Option<ProducerEpoch>,
    ) -> ServiceResult<Option<Description>> {
        cx.audit_if_forbidden(ABORT, id, async { cx.may_abort_transaction(id) })
            .await?;
        let (service, cx, id) = (self.clone(), cx.clone(), id.to_owned());
        // The audit line is written even if the client disconnects.
        let task = tokio::spawn(async move {
            let aborted = service
                .described(&cx, &id, Operation::Abort(producer))
                .await;
            if !matches!(aborted, Ok(None)) {
                cx.audit(ABORT, &id, aborted.as_ref().err());
            }
            aborted
        });
        task.await.map_err(|_| group_error(&GroupError::Unknown))?
    }

    /// Like [`Service::list_transactions`], but without authorization.
    pub(super) async fn transactions(
        &self,
        all: bool,
    ) -> ServiceResult<Vec<(TransactionalId, Description)>> {
        self.image().await?;
        if !self.has_transactions() {
            return Ok(Vec::new());
        }
        self.require_coordinators()
            .map_err(|error| group_error(&error))?;
        let listed = ask_with(&self.broker, GroupRequest::ListTransactions, all).await;
        match listed.map_err(|error| group_error(&error))? {
            GroupReply::Transactions { all } => Ok(all),
            _ => Err(unexpected_reply()),
        }
    }

    async fn described(
        &self,
        cx: &Context,
        id: &str,
        operation: Operation,
    ) -> ServiceResult<Option<Description>> {
        self.image().await?;
        let (Ok(id), true) = (TransactionalId::try_from(id), self.has_transactions()) else {
            return Ok(None);
        };
        let is_abort = operation != Operation::Describe;
        match self.transact(id, operation, true).await {
            Ok(Outcome::Described(it))
                if is_abort && !matches!(it.state, State::PrepareAbort | State::CompleteAbort) =>
            {
                let detail = "the transactional id has no open transaction: none has begun, or the last one was committed";
                Err(ServiceError::new(ProblemCode::Conflict, detail))
            }
            Ok(Outcome::Described(mut it)) => {
                cx.hide_unseen_participants(&mut it.participants, &*self.image().await?);
                Ok(Some(it))
            }
            Ok(_) => Err(unexpected_reply()),
            Err(GroupError::Transaction {
                cause: TransactionError::UnknownId,
            }) => Ok(None),
            // A request that timed out may still reach the coordinator.
            Err(error @ GroupError::Unavailable) if is_abort => {
                Err(group_error(&error).perhaps_done())
            }
            Err(error) => Err(group_error(&error)),
        }
    }
}
