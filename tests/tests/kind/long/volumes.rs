//! Tests the procedure for replacing a broker's volume that `docs/operations/kubernetes.md`
//! describes.

use super::PAUSE_MAX;
use crate::{figure, judge, release, topic};
use pubsub_tests::brokers::Brokers;
use pubsub_tests::http::Http;
use pubsub_tests::kind::release::{ROLL_DEADLINE, Release};
use pubsub_tests::kind::{Call, checkout};
use pubsub_tests::workload::load::Load;
use std::time::Instant;

/// Runs the commands in the section "Replace a volume" of `docs/operations/kubernetes.md` for a
/// broker. The commands finish when the broker's new pod is ready.
async fn replace_volume(release: &Release, id: u32) {
    let page = std::fs::read_to_string(checkout("docs/operations/kubernetes.md")).unwrap();
    let (_, section) = page
        .split_once("## Replace a volume")
        .expect("the page has this section");
    let (commands, _) = section
        .split_once("```sh\n")
        .and_then(|(_, rest)| rest.split_once("```"))
        .unwrap();
    let commands = commands.replace("pubsub-broker-1", &release.pod(id));
    let script = format!(
        "set -eu; kubectl() {{ command kubectl -n {} \"$@\"; }}\n{commands}",
        release.namespace.name
    );
    Call::of("bash", ["-c", &script])
        .within(2 * ROLL_DEADLINE)
        .run()
        .await
        .unwrap();
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs a kind cluster: make kind-test"]
async fn replacing_volumes_one_at_a_time_keeps_the_voting_majority() {
    let held = release().await;
    let release = &held.release;
    let (_, topic) = topic(release, "replaced").await;
    let load = Load::start(release, &topic, 1, 1);
    load.progress(100).await;
    // Replace the volumes of two of the three voters, one at a time. The cluster must survive,
    // although together these brokers are a majority.
    for id in [2, 1] {
        let began = Instant::now();
        replace_volume(release, id).await;
        figure("a volume is replaced and its broker ready", began.elapsed());
        let listed = Http::new()
            .get(&format!("{}/admin/brokers", release.url(3)))
            .await
            .unwrap()
            .expect(200);
        let voters = listed["brokers"]
            .as_array()
            .unwrap()
            .iter()
            .filter(|broker| broker["voter"] == true);
        assert_eq!(
            voters.count(),
            3,
            "broker {id} is ready without its vote: {listed}"
        );
    }
    release.controller().await;
    load.progress(100).await;
    judge(
        load,
        &topic,
        &release.ids(),
        "two volumes replaced",
        PAUSE_MAX,
    )
    .await;
}
