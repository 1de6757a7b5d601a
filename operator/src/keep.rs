//! The annotations that stop deployment tools from deleting an object.

use std::collections::BTreeMap;

/// Returns the annotations that stop Helm, Argo CD and Flux from deleting an object. The chart's
/// template `pubsub.keep` defines the same annotations.
pub(crate) fn annotations() -> BTreeMap<String, String> {
    let all = [
        ("helm.sh/resource-policy", "keep"),
        (
            "argocd.argoproj.io/sync-options",
            "Prune=false,Delete=false",
        ),
        ("kustomize.toolkit.fluxcd.io/prune", "disabled"),
    ];
    all.map(|(name, value)| (name.to_owned(), value.to_owned()))
        .into()
}
