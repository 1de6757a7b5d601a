//! Tests of the chart's network objects: which clients can reach which port, and through which
//! Kubernetes objects.

use crate::helm::{notes, refused, render};
use crate::objects::{self, Object};
use serde_json::{Value, json};

fn spec<'a>(objects: &'a [Object], kind: &str, name: &str) -> &'a Value {
    &objects
        .iter()
        .find(|object| object.kind() == kind && object.name() == name)
        .unwrap()
        .value["spec"]
}

#[test]
fn scrapers_reach_only_ports_that_serve_metrics() {
    let scraper = json!({"podSelector": {"matchLabels": {"app": "prometheus"}}});
    let policy =
        json!({"clientsFrom": [{"ipBlock": {"cidr": "192.0.2.0/24"}}], "metricsFrom": [scraper]});
    let kafka = "kafka.enabled=true,kafka.outside.enabled=true";
    let objects = objects::parse(&render(&[
        "--set-json",
        &format!("networkPolicy={policy}"),
        "--set",
        kafka,
    ]));
    for name in ["broker", "operator", "discovery"] {
        let rules = spec(&objects, "NetworkPolicy", &format!("pubsub-{name}"))["ingress"]
            .as_array()
            .unwrap();
        let admits = |rule: &&Value| {
            rule["from"]
                .as_array()
                .is_none_or(|peers| peers.contains(&scraper))
        };
        let open: Vec<_> = rules
            .iter()
            .filter(admits)
            .map(|rule| &rule["ports"])
            .collect();
        assert_eq!(open, [&json!([{"port": 8090}])], "{name}");
    }
}

#[test]
fn in_an_ambient_mesh_every_rule_admits_the_tunnel_and_probes_arrive() {
    for is_scraped in [false, true] {
        let settings = format!(
            "networkPolicy.istioAmbient=true,broker.managed=true,metrics.serviceMonitor.enabled={is_scraped}"
        );
        let objects = objects::parse(&render(&["--set", &settings]));
        for name in [
            "pubsub-broker",
            "pubsub-operator",
            "pubsub-discovery",
            "pubsub-broker-rollout",
        ] {
            let rules = spec(&objects, "NetworkPolicy", name)["ingress"].as_array();
            let (probes, others) = rules.unwrap().split_last().unwrap();
            assert_eq!(probes["from"][0]["ipBlock"]["cidr"], "169.254.7.127/32");
            for rule in others {
                let ports = rule["ports"].as_array().unwrap();
                assert!(ports.contains(&json!({"port": 15008})), "{name}: {rule}");
            }
        }
    }
}

#[test]
fn a_common_name_is_one_of_the_host_names() {
    let settings = "tls.enabled=true,tls.issuerRef.name=vault,tls.commonName=a.example";
    let objects = objects::parse(&render(&["--set", settings]));
    let certificate = spec(&objects, "Certificate", "pubsub-tls");
    assert_eq!(certificate["commonName"], "a.example");
    assert!(certificate["dnsNames"].to_string().contains("a.example"));
}

#[test]
fn service_ports_have_the_application_protocol_that_is_set() {
    let settings = "kafka.enabled=true,kafka.outside.enabled=true,kafka.appProtocol=example.com/kafka,\
                    broker.service.appProtocol=https,discovery.appProtocol=tcp";
    let objects = objects::parse(&render(&["--set", settings]));
    for (name, expected) in [
        ("pubsub", json!(["https", "example.com/kafka"])),
        (
            "pubsub-broker",
            json!(["https", null, null, "example.com/kafka"]),
        ),
        ("pubsub-kafka", json!(["example.com/kafka"])),
        ("pubsub-discovery", json!(["tcp", null])),
    ] {
        let ports = spec(&objects, "Service", name)["ports"].as_array().unwrap();
        assert_eq!(
            ports
                .iter()
                .map(|port| port["appProtocol"].clone())
                .collect::<Value>(),
            expected,
            "{name}"
        );
    }
}

#[test]
fn a_mesh_does_not_take_the_discovery_port_for_plain_http() {
    let objects = objects::parse(&render(&[]));
    let port = &spec(&objects, "Service", "pubsub-discovery")["ports"][0];
    assert_eq!(port["appProtocol"], "tcp");
}

#[test]
fn a_public_issuer_is_asked_only_for_the_listed_names() {
    let names = |settings: &str| {
        let objects = objects::parse(&render(&["--set", settings]));
        spec(&objects, "Certificate", "pubsub-tls")["dnsNames"].clone()
    };
    let issuer = "tls.enabled=true,tls.issuerRef.name=acme";
    let public = format!("{issuer},tls.internalNames=false");

    assert!(names(issuer).to_string().contains("pubsub.pubsub.svc"));
    assert_eq!(
        names(&format!("{public},tls.names={{a.example}}")),
        json!(["a.example"])
    );
    assert!(refused(&["--set", &public]).contains("tls.names is empty"));
}

#[test]
fn source_ranges_need_a_load_balancer() {
    for (setting, name) in [
        ("broker.service", "pubsub"),
        ("kafka.outside.service", "pubsub-kafka"),
    ] {
        let ranges = format!(
            "kafka.outside.enabled=true,{setting}.loadBalancerSourceRanges={{192.0.2.0/24,2001:db8::/32}}"
        );
        let balancer = format!("{setting}.type=LoadBalancer");
        let objects = objects::parse(&render(&["--set", &ranges, "--set", &balancer]));
        let rendered = &spec(&objects, "Service", name)["loadBalancerSourceRanges"];
        assert_eq!(rendered, &json!(["192.0.2.0/24", "2001:db8::/32"]));
        let said = refused(&["--set", &ranges]);
        assert!(said.contains(&format!("set {balancer}")), "{said}");
    }
}

#[test]
fn the_ingress_leads_to_the_client_service() {
    assert!(
        objects::parse(&render(&[]))
            .iter()
            .all(|object| object.kind() != "Ingress")
    );
    let plain = "ingress.enabled=true,ingress.hosts={a.example}";
    let secured = format!("{plain},ingress.className=own,ingress.tlsSecret=public");
    let backend = json!({"service": {"name": "pubsub", "port": {"name": "http"}}});
    let paths = json!([{"path": "/", "pathType": "Prefix", "backend": backend}]);
    let expected = json!({
        "ingressClassName": "own",
        "tls": [{"secretName": "public", "hosts": ["a.example"]}],
        "rules": [{"host": "a.example", "http": {"paths": paths}}],
    });
    assert_eq!(
        spec(
            &objects::parse(&render(&["--set", &secured])),
            "Ingress",
            "pubsub"
        ),
        &expected
    );
    assert!(!notes(&["--set", &secured]).contains("WARNING"));
    let said = notes(&["--set", plain, "--set", "auth.mode=warn"]);
    assert!(
        said.contains("anyone who can reach the Ingress") && said.contains("tlsSecret is empty"),
        "{said}"
    );
}
