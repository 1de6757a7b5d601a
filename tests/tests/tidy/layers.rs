//! The layers of `broker/src`, and what each may use.

use crate::modules::{Modules, Target};
use crate::source::segments;

/// The top-level modules, highest layer first.
const LAYERS: &[&[&str]] = &[
    WIRING,
    ENTRY_POINTS,
    &["service"],
    &["cluster"],
    &["peer", "store"],
    BOTTOM,
];
const WIRING: &[&str] = &[
    "main",
    "lib",
    "config",
    "kafka_ports",
    "listeners",
    "shutdown",
];
/// The adapters and the tasks.
const ENTRY_POINTS: &[&str] = &["http", "kafka", "peer_api", "tasks"];
const BOTTOM: &[&str] = &[
    "auth", "login", "net", "metrics", "clock", "cooldown", "setbacks",
];

/// The crates and modules that define HTTP and Kafka request types.
const PROTOCOL_PATHS: &[&str] = &[
    "axum",
    "http",
    "http_body_util",
    "hyper",
    "hyper_util",
    "reqwest",
    "tower_http",
    "pubsub_core::kafka",
];
/// The Rust paths that code must use in order to check grants. A module that uses one of them makes
/// authorization decisions.
const GRANT_PATHS: &[&str] = &[
    "pubsub_core::access::*",
    "pubsub_core::access::Action",
    "pubsub_core::access::What",
    "pubsub_core::access::fits",
    "pubsub_core::access::Rights::allow",
    "pubsub_core::access::Rights::sees",
    "pubsub_core::access::Rights::is_administrator",
];
/// The methods of `Rights` and `Principal` that make an authorization decision. Calls are matched
/// by method name, because this test has no type information.
///
/// `allow` and `may` are not listed, because unrelated methods have the same names. Their callers
/// are still detected, because `GRANT_PATHS` lists the types of their arguments. The service's own
/// authorization methods are not listed, because they are private to the service.
const GRANT_METHODS: &[&str] = &[
    "sees",
    "is_administrator",
    "may_see",
    "may_see_group",
    "monitors_group",
    "may_reset",
];
/// The methods that let a caller act without a grant.
const UNCHECKED_METHODS: &[&str] = &["cluster_layer", "append_internal"];

fn top(module: &[String]) -> &str {
    module.first().map_or("lib", String::as_str)
}

fn file(module: &[String]) -> String {
    if module.is_empty() {
        "lib.rs".to_owned()
    } else {
        format!("{}.rs", module.join("/"))
    }
}

fn layer(top: &str) -> Option<usize> {
    LAYERS.iter().position(|layer| layer.contains(&top))
}

/// Returns a message for each forbidden dependency between top-level modules.
/// `forbidden(user, used)` decides whether the module `user` must not refer to the module `used`.
fn internal_uses(modules: &Modules, forbidden: impl Fn(&str, &str) -> bool) -> Vec<String> {
    let mut found = Vec::new();
    for name in modules.0.keys() {
        for target in modules.targets(name) {
            if let Target::Module(used) = target
                && top(name) != top(&used)
                && forbidden(top(name), top(&used))
            {
                found.push(format!("{} uses {}", file(name), file(&used)));
            }
        }
    }
    found
}

/// Returns a message for each use of one of the `paths` (items of other crates), and for each call
/// of one of the `methods`. `applies` selects the top-level modules to search, by name. Their
/// submodules are searched too.
fn external_uses(
    modules: &Modules,
    applies: impl Fn(&str) -> bool,
    paths: &[&str],
    methods: &[&str],
) -> Vec<String> {
    let mut found = Vec::new();
    for (name, source) in modules.0.iter().filter(|(name, _)| applies(top(name))) {
        let targets = modules.targets(name);
        let is_used = |path: &&&str| {
            let path = segments(path);
            targets
                .iter()
                .any(|target| matches!(target, Target::External(used) if used.starts_with(&path)))
        };
        let called = methods
            .iter()
            .filter(|method| source.methods.contains(**method));
        found.extend(
            paths
                .iter()
                .filter(is_used)
                .chain(called)
                .map(|used| format!("{} uses {used}", file(name))),
        );
    }
    found
}

/// Returns a message for each module that refers to a module in a higher layer, and for each file
/// that belongs to no layer.
pub(crate) fn upward_paths(modules: &Modules) -> Vec<String> {
    let mut found = internal_uses(modules, |user, used| {
        layer(used).is_some() && layer(used) < layer(user)
    });
    let unplaced = modules.0.keys().filter(|name| layer(top(name)).is_none());
    found.extend(unplaced.map(|name| format!("{} is in no layer", file(name))));
    found
}

/// Returns a message for each reference that bypasses the `service` module. Adapters and tasks must
/// not refer to each other. The adapters `http` and `kafka` also must not refer to the layers below
/// `service`, except for the base layer.
pub(crate) fn paths_around_the_service(modules: &Modules) -> Vec<String> {
    let mut found = internal_uses(modules, |user, used| {
        let sideways = ENTRY_POINTS.contains(&user) && ENTRY_POINTS.contains(&used);
        let below_service = layer(used) > layer("service") && !BOTTOM.contains(&used);
        sideways || (["http", "kafka"].contains(&user) && below_service)
    });
    found.extend(external_uses(
        modules,
        |top| ["http", "kafka"].contains(&top),
        &[],
        UNCHECKED_METHODS,
    ));
    found
}

/// Returns a message for each use of an HTTP or Kafka type in the modules `service` and `tasks`.
pub(crate) fn protocol_types(modules: &Modules) -> Vec<String> {
    external_uses(
        modules,
        |top| ["service", "tasks"].contains(&top),
        PROTOCOL_PATHS,
        &[],
    )
}

/// Returns a message for each place where a module other than `service` and `auth` checks grants.
pub(crate) fn grant_checks(modules: &Modules) -> Vec<String> {
    external_uses(
        modules,
        |top| !["service", "auth"].contains(&top),
        GRANT_PATHS,
        GRANT_METHODS,
    )
}

/// Returns the modules of a synthetic broker crate, in which the file at `path` contains `text` and
/// all other files are empty.
fn fixture(path: &str, text: &str) -> Modules {
    let tops = LAYERS
        .concat()
        .into_iter()
        .map(|top| (format!("{top}.rs"), String::new()));
    Modules::parse(tops.chain([(path.to_owned(), text.to_owned())]))
}

/// Tests the check `rule` against several cases. Each case has a file path, the file's source text,
/// and the violation that the check must report, or `None` if it must report nothing.
fn assert_rule(rule: fn(&Modules) -> Vec<String>, cases: &[(&str, &str, Option<&str>)]) {
    for (path, text, expected) in cases {
        let expected = Vec::from_iter(expected.map(|violation| format!("{path} {violation}")));
        assert_eq!(rule(&fixture(path, text)), expected, "{text}");
    }
}

#[test]
fn an_upward_path_is_found() {
    let cases = [
        (
            "store/log.rs",
            "fn f() { crate::cluster::run() }",
            Some("uses cluster.rs"),
        ),
        ("service.rs", "use super::http::Api;", Some("uses http.rs")),
        (
            "auth.rs",
            "fn f() { info!(now = crate::now()) }",
            Some("uses lib.rs"),
        ),
        ("other.rs", "", Some("is in no layer")),
        ("service.rs", "use crate::{cluster, store};", None),
    ];
    assert_rule(upward_paths, &cases);
}

#[test]
fn a_path_around_the_service_is_found() {
    let cases = [
        (
            "kafka/admin.rs",
            "use crate::http::Api;",
            Some("uses http.rs"),
        ),
        (
            "tasks/lag.rs",
            "fn f(_: crate::kafka::Api) {}",
            Some("uses kafka.rs"),
        ),
        (
            "http/read.rs",
            "use crate::store::Store;",
            Some("uses store.rs"),
        ),
        (
            "http/read.rs",
            "use crate::{http::Api, metrics, service};",
            None,
        ),
        ("tasks/lag.rs", "use crate::cluster::Watermarks;", None),
        (
            "kafka.rs",
            "fn f() { service.cluster_layer().read() }",
            Some("uses cluster_layer"),
        ),
        (
            "tasks/lag.rs",
            "fn f() { service.cluster_layer().read() }",
            None,
        ),
    ];
    assert_rule(paths_around_the_service, &cases);
}

#[test]
fn a_protocol_type_below_the_adapters_is_found() {
    let cases = [
        (
            "service/fetch.rs",
            "fn f(_: http::StatusCode) {}",
            Some("uses http"),
        ),
        (
            "tasks/delay.rs",
            "use pubsub_core::{ids, kafka::Fetch};",
            Some("uses pubsub_core::kafka"),
        ),
        ("service/fetch.rs", "use pubsub_core::record::kafka;", None),
        ("http/read.rs", "use axum::Json;", None),
    ];
    assert_rule(protocol_types, &cases);
}

#[test]
fn a_grant_check_outside_the_service_is_found() {
    let action = Some("uses pubsub_core::access::Action");
    let cases = [
        (
            "http/read.rs",
            "use pubsub_core::access::Action as A;",
            action,
        ),
        (
            "kafka.rs",
            "use pubsub_core::access; fn f(_: access::Action) {}",
            action,
        ),
        (
            "kafka.rs",
            "fn f() { rights.sees(topic); }",
            Some("uses sees"),
        ),
        (
            "tasks.rs",
            "fn f() { ensure!(rights.is_administrator()); }",
            Some("uses is_administrator"),
        ),
        ("http/grants.rs", "use pubsub_core::access::Grant;", None),
        ("service/fetch.rs", "use pubsub_core::access::Action;", None),
    ];
    assert_rule(grant_checks, &cases);
}
