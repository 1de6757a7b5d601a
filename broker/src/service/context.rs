//! Who sent a request and how, and the audit log.

use crate::auth::{Principal, Via};
use crate::net::connection::Connection;
use crate::service::error::{ServiceError, ServiceResult};
use pubsub_core::access::quoted;
use pubsub_core::ids::TopicId;
use pubsub_core::wire::error::ErrorCode;

/// The protocol of requests that another broker forwarded.
pub(crate) const PEER: &str = "peer";
/// The context of work that the brokers do for themselves.
pub(crate) static SYSTEM: Context = Context::new(Principal::System, "internal", None);

/// What every operation knows about its caller.
#[derive(Clone)]
pub(crate) struct Context {
    pub(crate) principal: Principal,
    /// For the audit log.
    pub(crate) protocol: &'static str,
    pub(crate) via: Option<Via>,
    pub(crate) request_id: Option<String>,
    pub(crate) routing: Routing,
    /// Where the response goes; `None` for work of the brokers themselves.
    pub(crate) connection: Option<Connection>,
}

/// Whether a request may go on to another broker.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Routing {
    /// It may.
    Anywhere,
    /// It has had its one hop. The sender may name the topic that it means, because names are reused.
    Forwarded(Option<TopicId>),
}

impl Context {
    pub(crate) const fn new(
        principal: Principal,
        protocol: &'static str,
        via: Option<Via>,
    ) -> Self {
        Self {
            principal,
            protocol,
            via,
            request_id: None,
            routing: Routing::Anywhere,
            connection: None,
        }
    }

    pub(crate) fn is_forwarded(&self) -> bool {
        self.routing != Routing::Anywhere
    }

    /// Runs a change, and writes its audit line if the caller has no grant for it. Changes that are sent on write their own.
    pub(super) async fn audit_if_forbidden<T>(
        &self,
        action: &str,
        resource: &str,
        change: impl Future<Output = ServiceResult<T>>,
    ) -> ServiceResult<T> {
        change.await.inspect_err(|error| {
            if error.code() == ErrorCode::Forbidden {
                self.audit(action, resource, Some(error));
            }
        })
    }

    /// Writes the audit line of a change or login, on the broker that the client reached. It has the error's code only,
    /// because an error's text may quote the request.
    pub(crate) fn audit(&self, action: &str, resource: &str, error: Option<&ServiceError>) {
        if self.protocol == PEER {
            return;
        }
        let outcome = error.map_or("ok", |error| error.0.code_name());
        tracing::info!(
            principal = self.principal.name(),
            protocol = self.protocol,
            from = self.via.map(|via| tracing::field::display(via.from)),
            request_id = self.request_id,
            action,
            resource = &*quoted(resource),
            outcome,
            "audit"
        );
    }
}
