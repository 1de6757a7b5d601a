//! The context of a request, such as its principal and protocol, and the audit log.

use crate::auth::{Principal, Via};
use crate::net::connection::Connection;
use crate::service::error::{ServiceError, ServiceResult};
use pubsub_core::access::quoted;
use pubsub_core::ids::TopicId;
use pubsub_core::wire::error::ProblemCode;

/// The value of `Context::protocol` for requests that another broker forwarded.
pub(crate) const PEER: &str = "peer";
/// The context for internal work that a broker does on its own behalf, rather than for a client.
pub(crate) static SYSTEM: Context = Context::new(Principal::System, "internal", None);

/// Information about the caller, which is passed to every operation.
#[derive(Clone)]
pub(crate) struct Context {
    pub(crate) principal: Principal,
    /// The name of the protocol that the request arrived on. It is written to the audit log.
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
    /// The request has already been forwarded once, and must not be forwarded again. The forwarding
    /// broker may include the topic's id, because the name could refer to a topic that was deleted
    /// and recreated.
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

    /// Returns the context of a request that another broker has sent on behalf of `principal`.
    pub(super) fn of_peer(principal: Principal) -> Self {
        Self {
            routing: Routing::Forwarded(None),
            ..Self::new(principal, PEER, None)
        }
    }

    pub(crate) fn is_forwarded(&self) -> bool {
        self.routing != Routing::Anywhere
    }

    /// Writes an audit log entry if a change failed because the caller lacks a grant. An authorized
    /// change writes its own entry.
    pub(super) fn audit_if_forbidden<T>(
        &self,
        action: &str,
        resource: &str,
        result: ServiceResult<T>,
    ) -> ServiceResult<T> {
        result.inspect_err(|error| {
            if error.code() == ProblemCode::Forbidden {
                self.audit(action, resource, Some(error));
            }
        })
    }

    /// Writes the audit log entry for a change or a login. Does nothing for a forwarded request,
    /// because the broker that the client connected to writes the entry.
    ///
    /// The entry includes the error's code but not its message, because the message may quote the
    /// request.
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
