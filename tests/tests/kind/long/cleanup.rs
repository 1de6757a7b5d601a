//! Restores the cluster after a test that installs its own releases, whether it passes or not.

use crate::{NAMESPACE_END_MAX, release};
use futures::FutureExt;
use futures::future::join_all;
use pubsub_tests::kind::objects::Namespace;
use pubsub_tests::kind::release::ROLL_DEADLINE;
use pubsub_tests::kind::{Call, node};
use std::panic::{AssertUnwindSafe, resume_unwind};

/// Runs `test`, then starts all nodes and removes `namespaces` with their releases. The shared
/// release provides the CRDs meanwhile.
pub(super) async fn with_cleanup(namespaces: &[&str], test: impl Future<Output = ()>) {
    let held = release().await;
    let outcome = AssertUnwindSafe(test).catch_unwind().await;

    // A namespace cannot be deleted while it has pods on a stopped node.
    node::start_all().await;
    let namespaces: Vec<Namespace> = namespaces.iter().copied().map(Namespace::named).collect();
    if outcome.is_err() {
        join_all(namespaces.iter().map(print_state)).await;
    }
    join_all(namespaces.iter().map(remove)).await;
    let shared = &held.release.namespace;
    shared
        .rolled_out("statefulset/pubsub-broker", ROLL_DEADLINE)
        .await;

    if let Err(panic) = outcome {
        resume_unwind(panic);
    }
}

/// Prints what the logs that are saved at the end of the suite will lack.
async fn print_state(namespace: &Namespace) {
    for command in [
        "get pods,pvc,events -o wide",
        "logs -l app.kubernetes.io/instance=pubsub --tail=40 --prefix --ignore-errors",
    ] {
        let printed = namespace.call(command.split(' ')).run().await;
        eprintln!("{}", printed.unwrap_or_else(|error| format!("{error:#}")));
    }
}

async fn remove(namespace: &Namespace) {
    let name = namespace.name.as_str();
    let uninstall = ["uninstall", "pubsub", "-n", name, "--ignore-not-found"];
    let uninstall = Call::of("helm", uninstall).within(ROLL_DEADLINE);
    uninstall.run().await.unwrap();
    namespace.delete(3 * NAMESPACE_END_MAX).await;
}
