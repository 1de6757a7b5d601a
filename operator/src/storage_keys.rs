//! Keeps a copy of the storage keys, in a Secret that the brokers read while encryption is off.
//!
//! A revision from before encryption cannot know the name of the user's Secret. Without the copy, a
//! rollback to it would leave the brokers unable to open their volumes.

use crate::keep;
use crate::reconcile::Context;
use anyhow::Context as _;
use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, STANDARD_NO_PAD};
use futures::StreamExt;
use k8s_openapi::api::core::v1::{ConfigMap, Secret};
use kube::api::{Api, Patch, PatchParams};
use kube::runtime::{WatchStreamExt, watcher};
use serde_json::json;
use std::collections::BTreeSet;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::timeout;
use tracing::{info, warn};

const OLD_KEYS: &str = "storage-keys-old";
const KEY_BYTES: usize = 32;
const PASS_TIME_MAX: Duration = Duration::from_secs(60);
/// Short, so that the copy exists before the first broker has restarted with the key.
const RETRY_AFTER: Duration = Duration::from_secs(1);

/// Copies the keys of the Secret that the chart's ConfigMap names. Runs until the future is dropped,
/// which is safe at any point.
pub(crate) async fn follow(context: Arc<Context>) {
    let Some(name) = context.config.statefulset.as_deref() else {
        return;
    };
    let namespace = &context.config.place.namespace;
    let secrets: Api<Secret> = Api::namespaced(context.kube.clone(), namespace);
    let maps: Api<ConfigMap> = Api::namespaced(context.kube.clone(), namespace);
    let only = watcher::Config::default().fields(&format!("metadata.name={name}"));
    let mut maps = pin!(watcher(maps, only).default_backoff().applied_objects());

    let target = format!("{name}-rollback-keys");
    let mut source = None;
    let mut logged = None;
    loop {
        let pause = match logged {
            Some(_) => RETRY_AFTER,
            None => context.config.resync,
        };
        if let Ok(Some(Ok(map))) = timeout(pause, maps.next()).await {
            source = map.data.and_then(|mut data| data.remove("keySecret"));
        }
        let Some(source) = &source else { continue };

        let copied = timeout(PASS_TIME_MAX, copy(&secrets, source, &target)).await;
        let failure = copied.context("timed out").flatten().err();
        let failure = failure.map(|error| format!("{error:#}"));
        if let Some(reason) = failure.as_ref().filter(|_| failure != logged) {
            warn!(reason, "the storage keys were not copied; retrying");
        }
        logged = failure;
    }
}

/// Adds the keys of `source` to `target`. Removes none, because the copy may be the last one.
async fn copy(secrets: &Api<Secret>, source: &str, target: &str) -> anyhow::Result<()> {
    let given = keys(&secrets.get(source).await?);
    anyhow::ensure!(
        !given.is_empty(),
        "Secret {source} has no valid storage key"
    );
    let kept = keys(&secrets.get_opt(target).await?.unwrap_or_default());
    if given.is_subset(&kept) {
        return Ok(());
    }

    let all = Vec::from_iter(&given | &kept).join(",");
    let secret = json!({
        "apiVersion": "v1",
        "kind": "Secret",
        "metadata": {"name": target, "annotations": keep::annotations()},
        "data": {OLD_KEYS: STANDARD.encode(all)},
    });
    let params = PatchParams::apply("pubsub-operator").force();
    secrets
        .patch(target, &params, &Patch::Apply(secret))
        .await?;
    info!(secret = target, "copied the storage keys for a rollback");
    Ok(())
}

/// Returns the keys of a Secret. A broker would not start with an invalid one, so it is left out.
fn keys(secret: &Secret) -> BTreeSet<String> {
    let parse = |text: &str| {
        let standard = text
            .trim()
            .trim_end_matches('=')
            .replace('-', "+")
            .replace('_', "/");
        let bytes = STANDARD_NO_PAD.decode(standard).ok()?;
        (bytes.len() == KEY_BYTES).then(|| STANDARD.encode(bytes))
    };

    ["storage-key", OLD_KEYS]
        .into_iter()
        .filter_map(|name| str::from_utf8(&secret.data.as_ref()?.get(name)?.0).ok())
        .flat_map(|list| list.split(','))
        .filter_map(parse)
        .collect()
}
