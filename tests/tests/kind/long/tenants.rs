//! Self-service tenants, and namespaces that are deleted while the operator runs.

use crate::{NAMESPACE_END_MAX, OTHER_NAMESPACE, judge, release};
use anyhow::ensure;
use pubsub_tests::brokers::Brokers;
use pubsub_tests::cluster::await_condition::eventually;
use pubsub_tests::cluster::topic::Topic;
use pubsub_tests::http::{Content, Http};
use pubsub_tests::kind::kubectl;
use pubsub_tests::kind::objects::Namespace;
use pubsub_tests::kind::release::Release;
use pubsub_tests::kind::topics::{OPERATOR_DEADLINE, TopicObject};
use pubsub_tests::workload::load::Load;
use serde_json::{Value, json};

fn object(kind: &str, name: &str, spec: &Value) -> String {
    json!({"apiVersion": "pubsub.dev/v1alpha1", "kind": kind, "metadata": {"name": name}, "spec": spec})
        .to_string()
}

/// A tenant, with a user who has only the `edit` role in the tenant's namespace. `token` is the
/// token that the tenant's pods use.
struct Team {
    namespace: Namespace,
    token: String,
}

impl Team {
    async fn new(name: &str, prefix: &str) -> Self {
        let namespace = Namespace::fresh(name).await;
        let bind = [
            "create",
            "rolebinding",
            "team",
            "--clusterrole=edit",
            "--user",
            name,
        ];
        namespace.call(bind).run().await.unwrap();
        kubectl(["delete", "tenant", name, "--ignore-not-found"])
            .run()
            .await
            .unwrap();
        let tenant = object(
            "Tenant",
            name,
            &json!({"prefix": prefix, "quotas": {"partitions": 8}}),
        );
        kubectl(["apply", "-f", "-"])
            .with_input(tenant)
            .run()
            .await
            .unwrap();
        namespace
            .wait(
                &format!("tenant/{name}"),
                "condition=Ready",
                OPERATOR_DEADLINE,
            )
            .await;
        let token = namespace
            .call(["--as", name, "create", "token", "default"])
            .run()
            .await
            .unwrap();
        Self {
            namespace,
            token: token.trim().to_owned(),
        }
    }

    async fn kubectl(&self, arguments: &[&str], input: &str) -> anyhow::Result<String> {
        let user = ["--as", self.namespace.name.as_str()];
        self.namespace
            .call(user.into_iter().chain(arguments.iter().copied()))
            .with_input(input)
            .run()
            .await
    }

    /// Applies an object, waits until its `Ready` condition has the given reason, and returns the
    /// status.
    async fn apply(&self, kind: &str, name: &str, spec: Value, reason: &str) -> Value {
        self.kubectl(&["apply", "-f", "-"], &object(kind, name, &spec))
            .await
            .unwrap();
        self.until(&format!("{kind}/{name}"), reason).await
    }

    async fn until(&self, object: &str, reason: &str) -> Value {
        eventually(
            &format!("{object} is {reason}"),
            OPERATOR_DEADLINE,
            async || {
                let found: Value =
                    serde_json::from_str(&self.kubectl(&["get", object, "-o", "json"], "").await?)?;
                let mut conditions = found["status"]["conditions"]
                    .as_array()
                    .into_iter()
                    .flatten();
                ensure!(
                    conditions.any(|one| one["type"] == "Ready" && one["reason"] == reason),
                    "{}",
                    found["status"]
                );
                Ok(found["status"].clone())
            },
        )
        .await
    }

    async fn ask(
        &self,
        release: &Release,
        method: &str,
        path: &str,
        body: &Value,
    ) -> anyhow::Result<u16> {
        let content = if body.is_null() {
            Content::default()
        } else {
            Content::json(body.to_string())
        };
        let content = content.with("Authorization", &format!("Bearer {}", self.token));
        Ok(Http::new()
            .send(method, &format!("{}{path}", release.url(1)), content)
            .await?
            .status)
    }

    /// Waits until reading `topic` returns the HTTP status `status`. The request uses the token of
    /// the team's pods.
    async fn reads(&self, release: &Release, topic: &str, status: u16) {
        eventually(
            &format!("{} gets {status} for {topic}", self.namespace.name),
            OPERATOR_DEADLINE,
            async || {
                let path = format!("/topics/{topic}/records?from=earliest");
                let found = self.ask(release, "GET", &path, &Value::Null).await?;
                ensure!(found == status, "{found}");
                Ok(())
            },
        )
        .await;
    }
}

async fn cannot_reach(release: &Release, team: &Team, other: &Team, topic: &str) {
    team.reads(release, topic, 403).await;
    let path = format!("/admin/topics/{topic}?take_ownership=true");
    assert_eq!(
        team.ask(release, "PATCH", &path, &json!({"owner": null}))
            .await
            .unwrap(),
        403
    );
    assert_eq!(
        team.ask(
            release,
            "DELETE",
            &format!("/admin/topics/{topic}"),
            &Value::Null
        )
        .await
        .unwrap(),
        403
    );
    let status = team
        .apply(
            "Topic",
            "thief",
            json!({"topicName": topic, "adoptionPolicy": "Adopt"}),
            "Ready",
        )
        .await;
    assert_ne!(status["topicName"], topic);
    let own = format!("{}/*", team.namespace.name);
    let everything =
        json!({"serviceAccounts": [own], "topics": ["*", topic], "allow": ["read", "manage"]});
    team.apply("Grant", "thief", everything, "InForce").await;
    let forged = json!({"status": {"topicName": topic}}).to_string();
    for refused in [
        &[
            "patch",
            "pst/thief",
            "--subresource=status",
            "--type=merge",
            "-p",
            &forged,
        ][..],
        &["-n", &other.namespace.name, "delete", "pst/orders"],
        &["delete", "tenant", &other.namespace.name],
    ] {
        let error = team.kubectl(refused, "").await.unwrap_err();
        assert!(error.to_string().contains("Forbidden"), "{error}");
    }
    team.kubectl(&["delete", "pst/thief"], "").await.unwrap();
    team.reads(release, topic, 403).await;
    assert!(release.has_topic(topic).await.unwrap());
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs a kind cluster: make kind-test"]
async fn two_teams_with_edit_share_one_topic_and_nothing_else() {
    let _held = release().await;
    let release = Release::install(
        OTHER_NAMESPACE,
        &["--set", "crds.install=false,tenancy.enabled=true"],
    )
    .await;
    let (a, b) = tokio::join!(
        Team::new("pubsub-team-a", "a."),
        Team::new("pubsub-team-b", "b.")
    );
    let replicated = || json!({"replicationFactor": 3, "minInSyncReplicas": 2});
    for (team, name, full) in [
        (&a, "orders", "a.orders"),
        (&b, "orders", "b.orders"),
        (&a, "news", "a.news"),
    ] {
        assert_eq!(
            team.apply("Topic", name, replicated(), "Ready").await["topicName"],
            full
        );
        team.reads(&release, full, 200).await;
        let published = team
            .ask(
                &release,
                "POST",
                &format!("/topics/{full}/publish"),
                &json!({"value": 1}),
            )
            .await;
        assert_eq!(published.unwrap(), 200);
    }
    a.apply("Topic", "steady", replicated(), "Ready").await;
    let steady = Topic::named(&release, "a.steady");
    steady.wait_isr(1, &release.ids()).await;
    let load = Load::start(&release, &steady, 1, 1);
    load.progress(50).await;
    assert_eq!(
        a.until("tenantusage/pubsub-team-a", "InForce").await["quotas"]["partitions"],
        8
    );

    b.apply(
        "Subscription",
        "audit",
        json!({"topic": "news", "topicNamespace": a.namespace.name}),
        "NotGranted",
    )
    .await;
    let share =
        json!({"serviceAccounts": ["pubsub-team-b/*"], "topics": ["news"], "allow": ["read"]});
    a.apply("Grant", "share", share.clone(), "InForce").await;
    b.reads(&release, "a.news", 200).await;
    assert_eq!(b.until("pss/audit", "Ready").await["unfinished"], 1);
    let take = json!({"topic": "a.news", "group_id": "b.audit"});
    assert_eq!(b.ask(&release, "POST", "/take", &take).await.unwrap(), 200);
    tokio::join!(
        cannot_reach(&release, &a, &b, "b.orders"),
        cannot_reach(&release, &b, &a, "a.orders")
    );
    a.kubectl(&["delete", "grant/share"], "").await.unwrap();
    b.reads(&release, "a.news", 403).await;
    b.until("pss/audit", "NotGranted").await;

    b.namespace.delete(2 * NAMESPACE_END_MAX).await;
    assert!(
        !release.has_topic("b.orders").await.unwrap()
            && release.has_topic("a.orders").await.unwrap()
    );
    release.upgrade(&[]).await;
    load.progress(50).await;
    judge(
        load,
        &steady,
        &release.ids(),
        "a tenant's namespace is deleted",
        super::PAUSE_MAX,
    )
    .await;
    a.apply("Grant", "last", share, "InForce").await;
    release.uninstall().await;
    for object in ["grant/last", "tenantusage/pubsub-team-a"] {
        assert_eq!(
            a.namespace.get(object).await.unwrap()["status"]["conditions"][0]["reason"],
            "NoOperator"
        );
    }
    kubectl(["delete", "tenant", "pubsub-team-a", "pubsub-team-b"])
        .run()
        .await
        .unwrap();
    tokio::join!(
        release.namespace.delete(2 * NAMESPACE_END_MAX),
        a.namespace.delete(2 * NAMESPACE_END_MAX)
    );
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs a kind cluster: make kind-test"]
async fn a_listed_namespace_can_be_deleted_and_the_release_upgraded_afterwards() {
    let held = release().await;
    let team = Namespace::fresh("pubsub-team-a").await;
    let settings = format!("crds.install=false,operator.watch={{{}}}", team.name);
    let release = Release::install(OTHER_NAMESPACE, &["--set", &settings]).await;
    TopicObject::ready(&team, "orders", &json!({})).await;
    let grant = object(
        "Grant",
        "g",
        &json!({"serviceAccounts": ["x/*"], "topics": ["*"], "allow": ["read"]}),
    );
    team.call(["apply", "-f", "-"])
        .with_input(grant)
        .run()
        .await
        .unwrap();
    team.wait(
        "grant/g",
        "jsonpath={.status.conditions[0].reason}=Ignored",
        OPERATOR_DEADLINE,
    )
    .await;

    let (unlisted, _) = crate::topic(&held.release, "unlisted").await;
    let unlisted = format!("pst/{unlisted}");
    let operator = format!("system:serviceaccount:{OTHER_NAMESPACE}:pubsub-operator");
    let patch = [
        "--as",
        &operator,
        "patch",
        &unlisted,
        "--type=merge",
        "-p",
        r#"{"spec":{"paused":true}}"#,
    ];
    let refused = held.release.namespace.call(patch).run().await.unwrap_err();
    assert!(
        refused
            .to_string()
            .contains("only in the namespaces of operator.watch"),
        "{refused}"
    );

    team.delete(2 * NAMESPACE_END_MAX).await;
    assert!(!release.has_topic("orders").await.unwrap());
    release.upgrade(&[]).await;
    release
        .upgrade(&["--set", "operator.clusterRole=false"])
        .await;
    release.uninstall().await;
    release.namespace.delete(2 * NAMESPACE_END_MAX).await;
}
