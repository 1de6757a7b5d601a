//! Removes the operator's finalizer from all objects, so that they can be deleted without an
//! operator. Also marks the objects as unmanaged in their status.
//!
//! An administrator runs this as a command before uninstalling the operator. The operator also runs
//! it when its own namespace is deleted, because Kubernetes deletes the namespace's pods first.
//! Without an operator to remove the finalizers, the deletion of the namespace would never finish.

use crate::config::{Installation, Watched};
use crate::controller::watch::Kind;
use crate::crd::{FINALIZER, Topic, TopicStatus};
use crate::kubernetes;
use crate::lease::{LeaseLock, hold_off_identity};
use crate::reconcile::apply_status;
use crate::reconcile::kubernetes::names_ending;
use crate::status::{Differs, Outcome, Seen, compare, status};
use crate::{grants, subscriptions, tenants};
use anyhow::Context;
use futures::StreamExt;
use jiff::Timestamp;
use k8s_openapi::api::coordination::v1::Lease;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use kube::Api;
use kube::api::{ListParams, Patch, PatchParams, PostParams};
use kube::core::DeserializeGuard;
use serde::Serialize;
use serde_json::json;
use std::time::Duration;
use tracing::{info, warn};

/// How long the `release` command holds the Lease. This keeps a running operator inactive until it
/// is uninstalled. Otherwise that operator would add the finalizers again.
///
/// The Lease names the service account of the blocked operator. An operator of a later installation
/// has a different account, and may therefore take the Lease immediately.
const HELD_OFF: Duration = Duration::from_secs(120);
/// How long a running operator may take to notice that it lost the Lease. Its renewal interval is
/// shorter than this.
const NOTICED_AFTER: Duration = Duration::from_secs(4);
/// The page size for listing objects.
const PAGE: u32 = 500;
/// The number of objects that are written concurrently. Concurrency is needed because an operator
/// that is terminating has only seconds to update all objects.
const WRITES_AT_ONCE: usize = 16;
/// The time limit for marking objects as unmanaged in their status. Updating every status is less
/// important than letting the uninstallation continue.
const FAREWELL_TIME_MAX: Duration = Duration::from_secs(20);
/// The timeout for checking whether the namespace is being deleted. A terminating operator must not
/// hang.
const ENDING_TIMEOUT: Duration = Duration::from_secs(2);

/// Takes the Lease from any running operator, and removes the finalizer from all objects in the
/// watched namespaces. Namespaces in `except` are skipped.
pub(crate) async fn release(place: Installation, except: &[String]) -> anyhow::Result<()> {
    let kube = kubernetes().await?;
    let identity = hold_off_identity(&place.identity);
    let mut lease = LeaseLock::new(
        kube.clone(),
        &place.namespace,
        &place.lease,
        &identity,
        HELD_OFF,
    );
    lease
        .seize(HELD_OFF)
        .await
        .context("take the Lease from the operator")?;
    tokio::time::sleep(NOTICED_AFTER).await;
    abandon(&kube, &place.watched, except).await
}

/// Removes the finalizer from all objects outside the namespaces in `except`, and then marks them
/// as unmanaged in their status.
pub(crate) async fn abandon(
    kube: &kube::Client,
    watched: &Watched,
    except: &[String],
) -> anyhow::Result<()> {
    let scopes: Vec<Option<&str>> = match watched {
        Watched::All => vec![None],
        Watched::Namespaces(names) => names.iter().map(|name| Some(name.as_str())).collect(),
    };
    let mut released = 0_u32;
    for namespace in &scopes {
        released += release_all(kube, *namespace, except).await?;
    }
    info!(
        released,
        "finalizers removed; topics and their records stay"
    );
    let told = async {
        for namespace in scopes {
            let topics = tell_all(kube, namespace, except, farewell).await;
            let subscriptions = tell_all(kube, namespace, except, subscriptions::farewell).await;
            let grants = tell_all(kube, namespace, except, grants::farewell).await;
            let tenants = if namespace.is_none() {
                tenants::abandon(kube).await
            } else {
                Ok(())
            };
            if let Err(error) = topics.and(subscriptions).and(grants).and(tenants) {
                warn!(namespace, %error, "some objects could not be marked as unmanaged");
            }
        }
    };
    if tokio::time::timeout(FAREWELL_TIME_MAX, told).await.is_err() {
        warn!("some objects could not be marked as unmanaged in time");
    }
    Ok(())
}

/// Returns whether the operator's namespace is being deleted. The operator has no permission to
/// read namespaces, so it tries to create a Lease in a dry run instead. A terminating namespace
/// rejects that request with a specific cause.
pub(crate) async fn is_ending(kube: &kube::Client, place: &Installation) -> bool {
    let api: Api<Lease> = Api::namespaced(kube.clone(), &place.namespace);
    let metadata = ObjectMeta {
        name: Some(place.lease.clone()),
        ..ObjectMeta::default()
    };
    let lease = Lease {
        metadata,
        ..Lease::default()
    };
    let only_try = PostParams {
        dry_run: true,
        ..PostParams::default()
    };
    match tokio::time::timeout(ENDING_TIMEOUT, api.create(&only_try, &lease)).await {
        Ok(Err(kube::Error::Api(refusal))) => names_ending(&refusal),
        Ok(Ok(_) | Err(_)) | Err(_) => false,
    }
}

fn objects<K>(kube: &kube::Client, namespace: Option<&str>) -> Api<K>
where
    K: kube::Resource<DynamicType = (), Scope = kube::core::NamespaceResourceScope>,
{
    match namespace {
        Some(namespace) => Api::namespaced(kube.clone(), namespace),
        None => Api::all(kube.clone()),
    }
}

/// Removes the finalizer from all objects in one namespace, or in all namespaces other than those
/// in `except`.
async fn release_all(
    kube: &kube::Client,
    namespace: Option<&str>,
    except: &[String],
) -> anyhow::Result<u32> {
    let api: Api<Topic> = objects(kube, namespace);
    let mut params = ListParams::default().limit(PAGE);
    let mut released = 0;
    loop {
        let page = match api.list_metadata(&params).await {
            Err(kube::Error::Api(status)) if is_gone(status.code, namespace) => {
                warn!(namespace, error = %status, "Topics cannot be listed; existing ones keep their finalizers");
                return Ok(released);
            }
            page => page.context("list Topics")?,
        };
        let held = page
            .items
            .into_iter()
            .map(|object| object.metadata)
            .filter(|object| is_held(object, except));
        let ended: Vec<_> = futures::stream::iter(held)
            .map(|object| let_go(kube, object))
            .buffer_unordered(WRITES_AT_ONCE)
            .collect()
            .await;
        // Check for errors only after all writes for this page have finished. If one write fails,
        // the finalizers of the other objects on the page are still removed.
        for done in ended {
            released += u32::from(done?);
        }
        match page.metadata.continue_.filter(|token| !token.is_empty()) {
            Some(token) => params = params.continue_token(&token),
            None => return Ok(released),
        }
    }
}

fn is_held(object: &ObjectMeta, except: &[String]) -> bool {
    let managed = object
        .namespace
        .as_ref()
        .is_some_and(|namespace| except.contains(namespace));
    !managed
        && object
            .finalizers
            .iter()
            .flatten()
            .any(|finalizer| finalizer == FINALIZER)
}

/// Removes the finalizer from an object, and returns whether the object still existed.
async fn let_go(kube: &kube::Client, object: ObjectMeta) -> anyhow::Result<bool> {
    let name = object.name.unwrap_or_default();
    let namespace = object.namespace.unwrap_or_default();
    let mut finalizers = object.finalizers.unwrap_or_default();
    finalizers.retain(|finalizer| finalizer != FINALIZER);
    let patch = json!({"metadata": {"uid": object.uid, "finalizers": finalizers}});
    let api: Api<Topic> = Api::namespaced(kube.clone(), &namespace);
    match api
        .patch_metadata(&name, &PatchParams::default(), &Patch::Merge(patch))
        .await
    {
        Ok(_) => Ok(true),
        // The object was deleted, or deleted and recreated, after it was listed. The listed object
        // no longer exists, so there is no finalizer to remove.
        Err(kube::Error::Api(status)) if status.code == 404 || status.code == 409 => Ok(false),
        Err(error) => Err(error).with_context(|| format!("release Topic {namespace}/{name}")),
    }
}

/// Marks all objects of a kind as unmanaged in their status, in one namespace or in all namespaces
/// other than those in `except`.
async fn tell_all<K: Kind, S: Serialize>(
    kube: &kube::Client,
    namespace: Option<&str>,
    except: &[String],
    farewell: fn(&K, Timestamp) -> Option<S>,
) -> Result<(), kube::Error> {
    // `DeserializeGuard` lets the listing succeed even if an object cannot be parsed, such as one
    // written for a newer operator. Such an object is skipped.
    let api: Api<DeserializeGuard<K>> = objects(kube, namespace);
    let mut params = ListParams::default().limit(PAGE);
    loop {
        let page = match api.list(&params).await {
            Err(kube::Error::Api(status)) if is_gone(status.code, namespace) => return Ok(()),
            page => page?,
        };
        let objects = page.items.into_iter().filter_map(|object| object.0.ok());
        let writes = objects.filter_map(|object| {
            let home = object
                .meta()
                .namespace
                .clone()
                .filter(|home| !except.contains(home))?;
            let status = farewell(&object, Timestamp::now())?;
            let api: Api<K> = Api::namespaced(kube.clone(), &home);
            Some(async move { apply_status(&api, object.meta(), &status).await })
        });
        let written: Vec<_> = futures::stream::iter(writes)
            .buffer_unordered(WRITES_AT_ONCE)
            .collect()
            .await;
        for done in written {
            match done {
                Err(kube::Error::Api(status)) if status.code == 404 || status.code == 409 => {}
                done => drop(done?),
            }
        }
        match page.metadata.continue_.filter(|token| !token.is_empty()) {
            Some(token) => params = params.continue_token(&token),
            None => return Ok(()),
        }
    }
}

/// Returns the status that marks a `Topic` object as no longer managed by an operator. Returns
/// `None` if the object has no status, or if its status needs no change.
fn farewell(topic: &Topic, now: Timestamp) -> Option<TopicStatus> {
    let before = topic.status.as_ref()?;
    let text = "no operator manages this object any more; the topic is unchanged";
    let outcome = Outcome::Abandoned(text.to_owned());
    let last = status(&Seen {
        topic,
        observed: None,
        outcome: &outcome,
        groups: None,
        now,
    });
    (compare(Some(before), &last) != Differs::None).then_some(last)
}

/// Returns whether an error code from listing Topics means that no Topics are left. Deleting a
/// namespace also deletes the Role that granted access, which causes a 403. Deleting the CRD also
/// deletes all Topics, and causes a 404. These errors must not stop the removal of finalizers in
/// other namespaces.
fn is_gone(code: u16, namespace: Option<&str>) -> bool {
    code == 404 || code == 403 && namespace.is_some()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::fixtures::{object, refusal, scripted_api_server};
    use crate::status::condition;
    use axum::http::{Method, StatusCode};
    use std::sync::{Arc, Mutex};

    #[tokio::test]
    async fn a_namespace_that_is_gone_does_not_keep_the_others_from_being_released() {
        let refused = async |code, namespace| {
            let kube = scripted_api_server(move |_, _, _| refusal(code)).await;
            release_all(&kube, namespace, &[]).await
        };
        for (code, namespace) in [(403, Some("gone")), (404, Some("gone")), (404, None)] {
            assert_eq!(
                refused(code, namespace).await.unwrap(),
                0,
                "{code} {namespace:?}"
            );
        }
        for (code, namespace) in [(500, Some("here")), (403, None)] {
            assert!(
                refused(code, namespace).await.is_err(),
                "{code} {namespace:?}: Topics may be there"
            );
        }
    }

    #[tokio::test]
    async fn objects_lose_their_finalizer_first_and_then_say_that_nobody_looks() {
        let held = |name: &str, namespace: &str| {
            let mut topic = object(name, 1);
            topic.metadata.namespace = Some(namespace.to_owned());
            topic.metadata.finalizers = Some(vec!["other/one".to_owned(), FINALIZER.to_owned()]);
            topic.status = Some(TopicStatus::default());
            topic
        };
        let listed = json!({
            "apiVersion": "pubsub.dev/v1alpha1", "kind": "TopicList", "metadata": {"resourceVersion": "9"},
            "items": [held("a", "here"), held("b", "kept")],
        });
        let writes: Arc<Mutex<Vec<(String, String)>>> = Arc::default();
        let seen = Arc::clone(&writes);
        let kube = scripted_api_server(move |method, path, body| {
            if method == Method::GET {
                return (StatusCode::OK, listed.to_string());
            }
            seen.lock().unwrap().push((path.to_owned(), body));
            (StatusCode::OK, json!(object("a", 1)).to_string())
        })
        .await;
        abandon(&kube, &Watched::All, &["kept".to_owned()])
            .await
            .unwrap();
        let writes = writes.lock().unwrap();
        let [(first, finalizers), (second, status)] = &writes[..] else {
            panic!("{writes:?}")
        };
        assert!(
            first.ends_with("/namespaces/here/topics/a") && second.ends_with("/topics/a/status")
        );
        assert!(
            finalizers.contains(r#""finalizers":["other/one"]"#),
            "{finalizers}"
        );
        assert!(status.contains("NoOperator"), "{status}");
    }

    #[test]
    fn the_last_status_keeps_what_was_seen_and_is_written_once() {
        let mut topic = object("t", 3);
        let now = jiff::Timestamp::UNIX_EPOCH;
        assert_eq!(farewell(&topic, now), None, "it never said anything");
        topic.status = Some(TopicStatus {
            isr: Some("3/3".to_owned()),
            ..TopicStatus::default()
        });
        let last = farewell(&topic, now).unwrap();
        assert_eq!(
            (condition(&last, "Ready"), last.isr.as_deref()),
            (Some("Unknown"), Some("3/3"))
        );
        topic.status = Some(last);
        assert_eq!(farewell(&topic, now), None);
    }

    #[tokio::test]
    async fn only_a_refusal_that_names_the_cause_says_that_a_namespace_is_ending() {
        let watched = Watched::All;
        let text = String::new;
        let place = Installation {
            watched,
            namespace: "n".to_owned(),
            identity: text(),
            lease: "l".to_owned(),
        };
        let because = |cause: &str| {
            let details = json!({"causes": [{"reason": cause, "message": "m", "field": "metadata.namespace"}]});
            json!({"kind": "Status", "status": "Failure", "code": 403, "details": details})
                .to_string()
        };
        let cases = [
            (
                (StatusCode::FORBIDDEN, because("NamespaceTerminating")),
                true,
            ),
            ((StatusCode::FORBIDDEN, because("Other")), false),
            // The remaining responses do not mean that the namespace is being deleted. They are a
            // denied permission to create a Lease (403), an existing Lease (409), and a successful
            // creation.
            (refusal(403), false),
            (refusal(409), false),
            (
                (StatusCode::CREATED, json!(Lease::default()).to_string()),
                false,
            ),
        ];
        for (answer, ending) in cases {
            let said = answer.clone();
            let kube = scripted_api_server(move |_, _, _| said.clone()).await;
            assert_eq!(is_ending(&kube, &place).await, ending, "{answer:?}");
        }
    }
}
