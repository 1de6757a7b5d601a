//! The context of a request, such as its principal and protocol, and the audit log.

use crate::auth::{Principal, Via};
use crate::net::connection::Connection;
use crate::service::error::{ServiceError, ServiceResult};
use pubsub_core::access::quoted;
use pubsub_core::ids::TopicId;
use pubsub_core::wire::error::ProblemCode;

/// The protocol of requests that another broker forwarded.
pub(crate) const PEER: &str = "peer";
/// The context of work that the brokers do for themselves.
pub(crate) static SYSTEM: Context = Context::new(Principal::System, "internal", None);

/// Information about the caller, which is passed to every operation.
#[derive(Clone)]
pub(crate) struct Context {
    pub(crate) principal: Principal,
    /// For the audit log.
    pub(crate) protocol: &'static str,
    pub(crate) via: Option<Via>,
    pub(crate) request_id: Option<String>,
    pub(crate) routing: Routing,
    /// The client's connection, or `None` for the brokers' own work.
    pub(crate) connection: Option<Connection>,
}

/// Whether a request may be forwarded to another broker.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Routing {
    /// The request may be forwarded.
    Anywhere,
    /// The request has already been forwarded once. The sender may include the topic's id, because
    /// topic names can be reused.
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

    /// Runs a change, and writes an audit line if the caller lacks the grant for it. A change that
    /// passes authorization writes its own audit line.
    pub(super) async fn audit_if_forbidden<T>(
        &self,
        action: &str,
        resource: &str,
        change: impl Future<Output = ServiceResult<T>>,
    ) -> ServiceResult<T> {
        change.await.inspect_err(|error| {
            if error.code() == ProblemCode::Forbidden {
                self.audit(action, resource, Some(error));
            }
        })
    }

    /// Writes the audit line of a change or login, on the broker that the client connected to. It
    /// includes only the error's code, because an error's message may quote the request.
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
