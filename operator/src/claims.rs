//! Protects the brokers' persistent volume claims from being pruned (deleted) by tools such as Argo
//! CD.
//!
//! Claims inherit the label `app.kubernetes.io/instance`, so Argo CD can mistake them for a part of
//! the application. The operator adds the protective annotations. The Helm chart cannot add them,
//! because the claim template of an existing StatefulSet is immutable.

use crate::keep;
use crate::reconcile::Context;
use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use kube::ResourceExt;
use kube::api::{Api, Patch, PatchParams};
use serde_json::json;
use std::sync::Arc;
use std::time::Duration;
use tracing::{info, warn};

/// The timeout for one round of annotating the claims. Without a timeout, a connection to the API
/// server could hang for minutes.
const PASS_TIME_MAX: Duration = Duration::from_secs(60);

/// Periodically adds the annotations that prevent pruning to the brokers' persistent volume claims.
/// Runs until the future is dropped, which is safe at any point.
pub(crate) async fn follow(context: Arc<Context>) {
    let Some(statefulset) = context.config.statefulset.as_deref() else {
        return;
    };
    loop {
        match tokio::time::timeout(PASS_TIME_MAX, annotate_claims(&context, statefulset)).await {
            Ok(Ok(())) => {}
            Ok(Err(error)) => warn!(%error, "the brokers' claims were not annotated; retrying"),
            Err(_) => warn!("annotating the brokers' claims timed out; retrying"),
        }
        tokio::time::sleep(context.config.resync).await;
    }
}

async fn annotate_claims(context: &Context, statefulset: &str) -> Result<(), kube::Error> {
    let namespace = &context.config.place.namespace;
    let statefulsets: Api<StatefulSet> = Api::namespaced(context.kube.clone(), namespace);
    let claims: Api<PersistentVolumeClaim> = Api::namespaced(context.kube.clone(), namespace);
    let replicas = statefulsets
        .get_opt(statefulset)
        .await?
        .and_then(|found| found.spec?.replicas);

    for ordinal in 0..replicas.unwrap_or_default() {
        let name = format!("data-{statefulset}-{ordinal}");
        let claim = match claims.get_metadata(&name).await {
            // Skip claims that are missing or forbidden. The Helm chart's Role grants access only
            // to the first `broker.replicaCount` claims, and to no claims if persistence is
            // disabled.
            Err(kube::Error::Api(status)) if [403, 404].contains(&status.code) => continue,
            found => found?,
        };

        // Add only the annotations that the claim lacks, so that values from the Helm chart's
        // `persistence.annotations` take precedence.
        let mut missing = keep::annotations();
        missing.retain(|name, _| !claim.annotations().contains_key(name));
        if !missing.is_empty() {
            let patch = Patch::Merge(json!({"metadata": {"annotations": missing}}));
            claims
                .patch_metadata(&name, &PatchParams::default(), &patch)
                .await?;
            info!(claim = name, "protected the claim from pruning");
        }
    }
    Ok(())
}
