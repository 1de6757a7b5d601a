//! Watching objects of one kind in one namespace, in several, or in all.

use super::objects::Key;
use crate::config::Watched;
use futures::StreamExt;
use futures::stream::{BoxStream, SelectAll, select_all};
use kube::core::{DeserializeGuard, NamespaceResourceScope};
use kube::runtime::WatchStreamExt;
use kube::runtime::watcher::{self, Event};
use kube::{Api, Resource};
use serde::de::DeserializeOwned;
use std::collections::BTreeSet;
use std::fmt::Debug;
use tracing::{error, warn};

type Item<K> = (usize, Result<Event<DeserializeGuard<K>>, watcher::Error>);

/// A kind of objects that can be watched.
pub(crate) trait Kind:
    Resource<DynamicType = (), Scope = NamespaceResourceScope>
    + Clone
    + Debug
    + DeserializeOwned
    + Send
    + 'static
{
}

impl<K> Kind for K where
    K: Resource<DynamicType = (), Scope = NamespaceResourceScope>
        + Clone
        + Debug
        + DeserializeOwned
        + Send
        + 'static
{
}

/// An event from a watch.
#[derive(Debug)]
pub(crate) enum Seen<K> {
    /// The current version of an object.
    Object(Box<K>),
    /// An object was deleted.
    Gone(Key),
    /// A listing is complete. Objects in its scope that are not in `keys` no longer exist.
    Listed {
        /// The objects that exist.
        keys: BTreeSet<Key>,
        /// The listed namespace, or `None` for all.
        namespace: Option<String>,
        /// Whether the initial listing is complete in all namespaces that can be listed.
        complete: bool,
    },
    /// A namespace cannot be listed. The cached objects of that namespace are kept, and the other
    /// namespaces are reconciled without waiting for it.
    Refused {
        /// Whether the initial listing is complete in all namespaces that can be listed.
        complete: bool,
    },
}

/// The state of one watch, including the objects that its current listing has found so far.
struct Scope {
    namespace: Option<String>,
    listing: BTreeSet<Key>,
    listed: bool,
    /// Whether the last listing was refused, because the namespace or the permission to list it no
    /// longer exists.
    refused: bool,
    /// The last failure that was logged. It is kept so that the same failure is not logged
    /// repeatedly.
    logged_failure: Option<String>,
}

impl Scope {
    fn new(namespace: Option<String>) -> Self {
        Self {
            namespace,
            listing: BTreeSet::new(),
            listed: false,
            refused: false,
            logged_failure: None,
        }
    }
}

/// The watches of all watched namespaces, merged into one stream of events.
pub(crate) struct Watch<K> {
    scopes: Vec<Scope>,
    events: SelectAll<BoxStream<'static, Item<K>>>,
}

impl<K: Kind> Watch<K> {
    pub(crate) fn start(client: &kube::Client, watched: &Watched) -> Self {
        let namespaces: Vec<Option<String>> = match watched {
            Watched::All => vec![None],
            Watched::Namespaces(names) => names.iter().cloned().map(Some).collect(),
        };

        let stream = |(scope, namespace): (usize, &Option<String>)| {
            let api: Api<DeserializeGuard<K>> = match namespace {
                Some(namespace) => Api::namespaced(client.clone(), namespace),
                None => Api::all(client.clone()),
            };
            watcher::watcher(api, watcher::Config::default())
                .default_backoff()
                .map(move |event| (scope, event))
                .boxed()
        };

        let events = select_all(namespaces.iter().enumerate().map(stream));
        Self {
            events,
            scopes: namespaces.into_iter().map(Scope::new).collect(),
        }
    }

    /// Returns the number of namespaces that cannot be listed.
    pub(crate) fn refused(&self) -> usize {
        self.scopes.iter().filter(|scope| scope.refused).count()
    }

    /// Returns whether the initial listing of objects is complete. Namespaces that cannot be listed
    /// are skipped, so that a deleted namespace does not block the other namespaces. At least one
    /// namespace must have been listed successfully.
    fn complete(&self) -> bool {
        let is_any_listed = self.scopes.iter().any(|scope| scope.listed);
        let is_any_pending = self
            .scopes
            .iter()
            .any(|scope| !scope.listed && !scope.refused);
        is_any_listed && !is_any_pending
    }

    /// Waits for the next event. The stream never ends, because a failed watch is restarted.
    ///
    /// # Cancel safety
    /// No event is lost.
    pub(crate) async fn next(&mut self) -> Seen<K> {
        loop {
            let Some((scope, event)) = self.events.next().await else {
                // This should not happen, because a watch stream never ends. If it does end, there
                // are no more events to return, so wait forever.
                return std::future::pending().await;
            };
            if let Some(seen) = self.handle_event(scope, event) {
                return seen;
            }
        }
    }

    fn handle_event(
        &mut self,
        index: usize,
        event: Result<Event<DeserializeGuard<K>>, watcher::Error>,
    ) -> Option<Seen<K>> {
        let scope = self.scopes.get_mut(index)?;
        match event {
            Ok(Event::Init) => {
                scope.listing.clear();
                None
            }
            Ok(Event::InitApply(object)) => {
                let object = readable(object, Some(&mut scope.listing))?;
                Some(Seen::Object(Box::new(object)))
            }
            Ok(Event::InitDone) => {
                scope.listed = true;
                scope.refused = false;
                scope.logged_failure = None;

                let keys = std::mem::take(&mut scope.listing);
                let namespace = scope.namespace.clone();
                Some(Seen::Listed {
                    keys,
                    namespace,
                    complete: self.complete(),
                })
            }
            Ok(Event::Apply(object)) => {
                readable(object, None).map(|object| Seen::Object(Box::new(object)))
            }
            Ok(Event::Delete(object)) => Some(Seen::Gone(match object.0 {
                Ok(object) => Key::of(&object),
                Err(invalid) => key(&invalid.metadata),
            })),
            Err(failure) => {
                log_failure::<K>(scope, &failure);
                scope.refused = is_refusal(&failure);
                scope.refused.then(|| Seen::Refused {
                    complete: self.complete(),
                })
            }
        }
    }
}

fn key(metadata: &k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta) -> Key {
    Key {
        namespace: metadata.namespace.clone().unwrap_or_default(),
        name: metadata.name.clone().unwrap_or_default(),
    }
}

/// Returns the object if this operator can parse it. An object that cannot be parsed, such as one
/// written for a newer operator, is skipped so that it does not block all other objects.
fn readable<K: Kind>(
    object: DeserializeGuard<K>,
    listing: Option<&mut BTreeSet<Key>>,
) -> Option<K> {
    let (key, read) = match object.0 {
        Ok(object) => (Key::of(&object), Some(object)),
        Err(invalid) => {
            let key = key(&invalid.metadata);
            warn!(kind = %K::kind(&()), object = %key, error = %invalid.error, "object cannot be parsed and is ignored");
            (key, None)
        }
    };
    if let Some(listing) = listing {
        listing.insert(key);
    }
    read
}

/// Returns whether a listing failed because one namespace does not exist or the operator may not
/// list it. Returns false for the 404 that a missing CRD causes, because that error affects all
/// namespaces.
fn is_refusal(failure: &watcher::Error) -> bool {
    let watcher::Error::InitialListFailed(kube::Error::Api(status)) = failure else {
        return false;
    };
    let kind = status.details.as_ref().map(|details| details.kind.as_str());
    status.code == 403 || status.code == 404 && kind == Some("namespaces")
}

fn log_failure<K: Kind>(scope: &mut Scope, failure: &watcher::Error) {
    let kind = K::plural(&());
    let text = failure.to_string();
    if scope.logged_failure.as_ref() == Some(&text) {
        return;
    }

    let is_not_found = matches!(
        failure,
        watcher::Error::InitialListFailed(kube::Error::Api(status)) if status.code == 404
    );
    if is_refusal(failure) {
        warn!(
            namespace = ?scope.namespace, error = %text,
            "{kind} objects of a namespace cannot be listed; the other namespaces are still reconciled"
        );
    } else if is_not_found {
        error!(
            namespace = ?scope.namespace,
            "the definition of {kind}.pubsub.dev is not installed: apply what `pubsub-operator crd` prints"
        );
    } else {
        warn!(namespace = ?scope.namespace, error = %text, "watching {kind} failed; retrying");
    }
    scope.logged_failure = Some(text);
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::crd::Topic;
    use kube::core::Status;

    type Object = DeserializeGuard<Topic>;

    fn watch(namespaces: &[&str]) -> Watch<Topic> {
        let scopes = namespaces
            .iter()
            .map(|name| Scope::new(Some((*name).to_owned())))
            .collect();
        Watch {
            scopes,
            events: SelectAll::new(),
        }
    }

    fn failed(code: u16, kind: &str) -> Result<Event<Object>, watcher::Error> {
        let status = serde_json::json!({"code": code, "details": {"kind": kind}});
        let status: Status = serde_json::from_value(status).expect("a status");
        Err(watcher::Error::InitialListFailed(kube::Error::Api(
            status.boxed(),
        )))
    }

    fn complete(seen: Option<Seen<Topic>>) -> Option<bool> {
        match seen? {
            Seen::Listed { complete, .. } | Seen::Refused { complete } => Some(complete),
            Seen::Object(_) | Seen::Gone(_) => None,
        }
    }

    #[test]
    fn a_namespace_that_can_not_be_listed_does_not_hold_up_the_others() {
        for (code, kind) in [(403, "topics"), (404, "namespaces")] {
            let mut before = watch(&["gone", "here"]);
            assert_eq!(
                complete(before.handle_event(0, failed(code, kind))),
                Some(false)
            );
            assert_eq!(
                complete(before.handle_event(1, Ok(Event::InitDone))),
                Some(true)
            );
            let mut after = watch(&["gone", "here"]);
            assert_eq!(
                complete(after.handle_event(1, Ok(Event::InitDone))),
                Some(false)
            );
            assert_eq!(
                complete(after.handle_event(0, failed(code, kind))),
                Some(true)
            );
            assert_eq!(after.refused(), 1);
            assert_eq!(
                complete(after.handle_event(0, Ok(Event::InitDone))),
                Some(true)
            );
            assert_eq!(after.refused(), 0, "it is there again");
        }
    }

    #[test]
    fn without_the_definition_or_any_listing_everything_waits() {
        let mut watch = watch(&["one", "two"]);
        watch.handle_event(0, Ok(Event::InitDone));
        assert_eq!(
            complete(watch.handle_event(1, failed(404, ""))),
            None,
            "the definition is not there"
        );
        assert_eq!(complete(watch.handle_event(1, failed(500, "topics"))), None);
        assert_eq!(watch.refused(), 0);
        let mut alone = self::watch(&["one"]);
        assert_eq!(
            complete(alone.handle_event(0, failed(403, "topics"))),
            Some(false)
        );
    }
}
