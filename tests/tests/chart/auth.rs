//! The authentication settings that are passed to the brokers.

use crate::helm::{refused, render};
use crate::objects;
use serde_json::{Value, json};

#[test]
fn issuers_audiences_and_administrators_reach_the_brokers_as_written() {
    let ca = "-----BEGIN CERTIFICATE-----\nAA==\n-----END CERTIFICATE-----\n";
    let oidc =
        json!([{"name": "corp", "issuer": "https://id.example", "clientId": "console", "ca": ca}]);
    let auth = json!({"oidc": oidc, "admins": ["ops/*", "group:corp:Site Ops"],
        "existingSecret": "cluster", "serviceAccountAudiences": ["a", "b"], "serviceAccountIssuers": ["https://kops"]});
    let objects = objects::parse(&render(&["--set-json", &format!("auth={auth}")]));
    let brokers = objects
        .iter()
        .find(|object| object.kind() == "StatefulSet")
        .unwrap();
    let env = brokers.value["spec"]["template"]["spec"]["containers"][0]["env"]
        .as_array()
        .unwrap();
    let variable = |name: &str| {
        env.iter().find(|entry| entry["name"] == name).unwrap()["value"]
            .as_str()
            .unwrap()
    };
    assert_eq!(
        serde_json::from_str::<Value>(variable("PUBSUB_OIDC_ISSUERS")).unwrap(),
        oidc
    );
    assert_eq!(variable("PUBSUB_ADMINS"), "ops/*,group:corp:Site Ops");
    assert_eq!(variable("PUBSUB_ACCOUNT_AUDIENCES"), "a,b");
    assert_eq!(variable("PUBSUB_ACCOUNT_ISSUERS"), "https://kops");
}

#[test]
fn an_issuer_that_brokers_would_refuse_is_refused_before_they_restart() {
    for (entry, why) in [
        (
            json!({"name": "corp", "issuer": "http://id.example", "audiences": ["a"]}),
            "/auth/oidc/0/issuer",
        ),
        (
            json!({"name": "corp", "issuer": "https://id.example"}),
            "missing property 'audiences'",
        ),
    ] {
        let refusal = refused(&["--set-json", &format!("auth.oidc=[{entry}]")]);
        assert!(refusal.contains(why), "{refusal}");
    }
}
