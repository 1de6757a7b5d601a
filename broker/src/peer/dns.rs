//! Caches the IP addresses of other brokers. The cache is needed when a Helm release is
//! uninstalled. The Kubernetes Service is then deleted first, so the brokers' host names stop
//! resolving while the brokers still need to reach each other.

use futures::future::BoxFuture;
use hyper_util::client::legacy::connect::dns::Name;
use std::collections::HashMap;
use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll};

/// The last resolved addresses of each name, with one entry for each peer that was ever reached.
/// Clones share the entries.
#[derive(Clone, Default)]
pub(crate) struct Names(Arc<Mutex<HashMap<String, Vec<SocketAddr>>>>);

/// A DNS resolver for an HTTP connector.
#[derive(Clone)]
pub(crate) struct Resolver {
    names: Names,
    /// Whether a name that fails to resolve falls back to its last known addresses. Use this only
    /// where a response from the wrong process is harmless.
    remembers: bool,
}

impl Names {
    /// Creates a resolver that stores its results in this cache.
    pub(super) fn resolver(&self, remembers: bool) -> Resolver {
        Resolver {
            names: self.clone(),
            remembers,
        }
    }

    fn settle(
        &self,
        name: &str,
        found: io::Result<Vec<SocketAddr>>,
        remembers: bool,
    ) -> io::Result<Vec<SocketAddr>> {
        let mut known = self.0.lock().expect("no holder of this lock panics");
        match found {
            Ok(found) => {
                known.insert(name.to_owned(), found.clone());
                Ok(found)
            }
            Err(error) => known.get(name).filter(|_| remembers).cloned().ok_or(error),
        }
    }
}

impl tower::Service<Name> for Resolver {
    type Response = std::vec::IntoIter<SocketAddr>;
    type Error = io::Error;
    type Future = BoxFuture<'static, Result<Self::Response, Self::Error>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Self::Error>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, name: Name) -> Self::Future {
        let resolver = self.clone();
        Box::pin(async move {
            // Port 0 is a placeholder. The HTTP connector replaces it with the real port.
            let found = tokio::net::lookup_host((name.as_str(), 0))
                .await
                .map(Iterator::collect);
            resolver
                .names
                .settle(name.as_str(), found, resolver.remembers)
                .map(Vec::into_iter)
        })
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn a_name_that_is_gone_leads_to_where_it_led_last_if_that_is_wanted() {
        let names = Names::default();
        let gone = || Err(io::Error::other("no such name"));
        assert!(names.settle("b1", gone(), true).is_err(), "never found");
        for port in [1, 2] {
            names
                .settle(
                    "b1",
                    Ok(vec![SocketAddr::from(([127, 0, 0, 1], port))]),
                    false,
                )
                .unwrap();
        }
        assert_eq!(names.settle("b1", gone(), true).unwrap()[0].port(), 2);
        assert!(names.settle("b1", gone(), false).is_err());
    }
}
