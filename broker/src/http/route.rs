//! The declaration of a route: its handlers, and the properties that the middleware and the OpenAPI
//! document read. Each handler's annotation supplies its method and path.

use super::serve::App;
use crate::service::access::authorization::Requires;
use axum::handler::Handler;
use axum::routing::{MethodRouter, any, get, post};
use http::Method;
use std::collections::HashMap;
use utoipa::openapi::path::Operation;
use utoipa_axum::router::{OpenApiRouter, UtoipaMethodRouter};

/// Declares a [`Route`] from handlers that share a path. Each handler is written as
/// `handler => Permission`, where `Permission` is the [`Requires`] variant that a caller needs.
macro_rules! route {
    ($($($handler:ident)::+ => $requires:ident),+ $(,)?) => {
        $crate::http::route::Route::described(vec![$((
            utoipa_axum::routes!($($handler)::+),
            $crate::service::access::authorization::Requires::$requires,
        )),+])
    };
}
pub(super) use route;

/// A path with its handlers and properties.
#[derive(Clone)]
pub(super) struct Route {
    handlers: Handlers,
    pub(super) properties: Properties,
}

#[derive(Clone)]
enum Handlers {
    /// Handlers that the OpenAPI document describes.
    Described(Vec<UtoipaMethodRouter<App>>),
    Undescribed(&'static str, Box<MethodRouter<App>>),
}

/// The properties of a path. Each flag is documented at the [`Route`] method that sets it.
#[derive(Clone, Debug)]
pub(super) struct Properties {
    methods: Vec<(Method, Requires)>,
    other_methods: Requires,
    is_audited: bool,
    pub(super) serves_end_users: bool,
    pub(super) is_probe: bool,
    pub(super) is_on_probe_port: bool,

    // The remaining properties affect only the generated OpenAPI document. That document also
    // determines which query parameters the route accepts.
    pub(super) is_local: bool,
    pub(super) is_changed_by_controller: bool,
    pub(super) checks_owner: bool,
    pub(super) selects_partition: bool,
    pub(super) returns_records: bool,
    pub(super) adds_to_tenant: bool,
    pub(super) ignores_body: bool,
    pub(super) amend_changes: Option<fn(&mut Operation)>,
}

impl Properties {
    /// The properties that apply to a path without declared properties. Every method requires an
    /// administrator.
    pub(super) const DEFAULT: Self = Self {
        methods: Vec::new(),
        other_methods: Requires::Administrator,
        is_audited: false,
        serves_end_users: false,
        is_probe: false,
        is_on_probe_port: false,
        is_local: false,
        is_changed_by_controller: false,
        checks_owner: false,
        selects_partition: false,
        returns_records: false,
        adds_to_tenant: false,
        ignores_body: false,
        amend_changes: None,
    };

    /// Returns the permission that a request with this method requires.
    pub(super) fn requires(&self, method: &Method) -> Requires {
        let method = match *method {
            // Browsers send preflight requests without credentials.
            Method::OPTIONS => return Requires::Nothing,
            Method::HEAD => &Method::GET,
            _ => method,
        };
        let declared = self.methods.iter().find(|(known, _)| known == method);
        declared.map_or(self.other_methods, |(_, requires)| *requires)
    }

    /// Returns whether none of the path's handlers needs a token.
    pub(super) fn is_public(&self) -> bool {
        let is_open = |(_, requires): &(Method, Requires)| *requires == Requires::Nothing;
        !self.methods.is_empty() && self.methods.iter().all(is_open)
    }

    /// Returns whether a forbidden request with this method is written to the audit log.
    pub(super) fn is_audited(&self, method: &Method) -> bool {
        self.is_audited && ![Method::GET, Method::HEAD, Method::OPTIONS].contains(method)
    }
}

impl Route {
    /// Declares a route from handlers that have OpenAPI annotations and serve the same paths. See
    /// [`route!`].
    pub(super) fn described(handlers: Vec<(UtoipaMethodRouter<App>, Requires)>) -> Self {
        let mut properties = Properties::DEFAULT;
        for ((_, described, _), requires) in &handlers {
            for item in described.paths.values() {
                let operations = [
                    (Method::GET, &item.get),
                    (Method::POST, &item.post),
                    (Method::PUT, &item.put),
                    (Method::PATCH, &item.patch),
                    (Method::DELETE, &item.delete),
                ];
                for (method, operation) in operations {
                    if operation.is_some() {
                        properties.methods.push((method, *requires));
                    }
                }
            }
        }

        let handlers = handlers.into_iter().map(|(handler, _)| handler).collect();
        Self {
            handlers: Handlers::Described(handlers),
            properties,
        }
    }

    /// Declares a `GET` route that is not in the OpenAPI document.
    pub(super) fn get<T: 'static>(
        path: &'static str,
        handler: impl Handler<T, App>,
        requires: Requires,
    ) -> Self {
        Self::undescribed(path, get(handler), vec![(Method::GET, requires)])
    }

    /// Declares a `POST` route that is not in the OpenAPI document.
    pub(super) fn post<T: 'static>(
        path: &'static str,
        handler: impl Handler<T, App>,
        requires: Requires,
    ) -> Self {
        Self::undescribed(path, post(handler), vec![(Method::POST, requires)])
    }

    /// Declares a route for all methods that is not in the OpenAPI document.
    pub(super) fn any<T: 'static>(
        path: &'static str,
        handler: impl Handler<T, App>,
        requires: Requires,
    ) -> Self {
        Self::undescribed(path, any(handler), Vec::new()).other_methods(requires)
    }

    fn undescribed(
        path: &'static str,
        handler: MethodRouter<App>,
        methods: Vec<(Method, Requires)>,
    ) -> Self {
        Self {
            handlers: Handlers::Undescribed(path, Box::new(handler)),
            properties: Properties {
                methods,
                ..Properties::DEFAULT
            },
        }
    }

    /// Sets the permission that is required for HTTP methods that have no handler on this path. A
    /// caller with that permission gets 405 Method Not Allowed, and other callers are denied. By
    /// default, an administrator is required.
    pub(super) fn other_methods(mut self, requires: Requires) -> Self {
        self.properties.other_methods = requires;
        self
    }

    /// Logs write requests to this route in the audit log if they are denied for lack of
    /// permission. Set this on every route that changes anything other than records and committed
    /// offsets.
    pub(super) fn audited(mut self) -> Self {
        self.properties.is_audited = true;
        self
    }

    /// Lets a token for end users reach the route's handler, which must call
    /// `Context::for_filtered_read` and apply the filter that it returns.
    pub(super) fn serves_end_users(mut self) -> Self {
        self.properties.serves_end_users = true;
        self
    }

    /// Serves the route even while the broker is over its connection limit.
    pub(super) fn probe(mut self) -> Self {
        self.properties.is_probe = true;
        self
    }

    /// Also serves the route on the probe port, **without authentication**.
    pub(super) fn on_probe_port(mut self) -> Self {
        self.properties.is_on_probe_port = true;
        self
    }

    /// Declares in the OpenAPI document that the route responds from this process's own state, and
    /// therefore never returns `UNAVAILABLE`.
    pub(super) fn local(mut self) -> Self {
        self.properties.is_local = true;
        self
    }

    /// Declares in the OpenAPI document that the route's write requests are forwarded to the
    /// controller, and that they accept the parameter `timeout_ms`.
    pub(super) fn changed_by_controller(mut self) -> Self {
        self.properties.is_changed_by_controller = true;
        self
    }

    /// Declares in the OpenAPI document that the route's write requests accept the parameter
    /// `owner_uid`, and that they fail if the topic has a different owner.
    pub(super) fn checks_owner(mut self) -> Self {
        self.properties.checks_owner = true;
        self
    }

    /// Declares in the OpenAPI document that a request can name a partition, and can therefore fail
    /// with `PARTITION_NOT_FOUND`.
    pub(super) fn selects_partition(mut self) -> Self {
        self.properties.selects_partition = true;
        self
    }

    /// Declares in the OpenAPI document that the route's `GET` accepts the parameters
    /// `value_format` and `key_format`.
    pub(super) fn returns_records(mut self) -> Self {
        self.properties.returns_records = true;
        self
    }

    /// Declares in the OpenAPI document that the route's write requests with a body can fail with
    /// `QUOTA_EXCEEDED`, because they add records or partitions to a tenant.
    pub(super) fn adds_to_tenant(mut self) -> Self {
        self.properties.adds_to_tenant = true;
        self
    }

    /// Declares in the OpenAPI document that the route's write requests without a documented body
    /// ignore any body instead of rejecting it.
    pub(super) fn ignores_body(mut self) -> Self {
        self.properties.ignores_body = true;
        self
    }

    /// Sets a function that edits the OpenAPI description of the route's write requests. Use it for
    /// details that the handlers' annotations cannot express.
    pub(super) fn amend_changes(mut self, amend: fn(&mut Operation)) -> Self {
        self.properties.amend_changes = Some(amend);
        self
    }

    /// Returns the route's path template, and any legacy path at which the route is still served.
    pub(super) fn paths(&self) -> Vec<&str> {
        match &self.handlers {
            Handlers::Described(handlers) => {
                let paths = handlers.iter().flat_map(|(_, all, _)| all.paths.keys());
                let mut paths: Vec<&str> = paths.map(String::as_str).collect();
                paths.dedup();
                paths
            }
            Handlers::Undescribed(path, _) => vec![path],
        }
    }
}

/// Returns a router that serves `routes` and holds their OpenAPI description.
pub(super) fn router(routes: impl IntoIterator<Item = Route>) -> OpenApiRouter<App> {
    let mut router = OpenApiRouter::new();
    for route in routes {
        router = match route.handlers {
            Handlers::Described(handlers) => {
                handlers.into_iter().fold(router, OpenApiRouter::routes)
            }
            Handlers::Undescribed(path, handler) => router.route(path, *handler),
        };
    }
    router
}

/// The properties of routes, by path template.
pub(super) struct RouteIndex(HashMap<String, Properties>);

impl RouteIndex {
    /// Indexes the properties of `routes`.
    ///
    /// # Panics
    /// If two routes have the same path, because one's properties would hide the other's.
    pub(super) fn new<'a>(routes: impl IntoIterator<Item = &'a Route>) -> Self {
        let mut by_path = HashMap::new();
        for route in routes {
            for path in route.paths() {
                let earlier = by_path.insert(path.to_owned(), route.properties.clone());
                assert!(earlier.is_none(), "{path} is declared twice");
            }
        }
        Self(by_path)
    }

    /// Returns the properties of the route with the path template `path`, which must not include
    /// the API version prefix. An unknown path gets the default properties.
    pub(super) fn get(&self, path: &str) -> &Properties {
        static UNDECLARED: Properties = Properties::DEFAULT;
        self.0.get(path).unwrap_or(&UNDECLARED)
    }
}

/// The route that a request has matched.
#[derive(Clone, Copy)]
pub(super) struct Matched<'a> {
    /// The path template, without the version prefix.
    pub(super) path: &'a str,
    pub(super) properties: &'a Properties,
}
