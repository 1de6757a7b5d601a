//! Checks that all artifacts of a release have the same version. With an outdated image tag, for
//! example, an upgrade would keep running the old image.

use pubsub_tests::cluster::process::binary;
use std::path::Path;
use std::process::Command;

const VERSION: &str = env!("CARGO_PKG_VERSION");
/// The files that state the version, each with the text that precedes the version. Every line that
/// begins with that text is checked.
const PLACES: &[(&str, &str)] = &[
    ("Cargo.toml", "version = \""),
    ("charts/pubsub/Chart.yaml", "version: "),
    ("charts/pubsub/Chart.yaml", "appVersion: "),
    ("manifests/pubsub.yaml", "app.kubernetes.io/version: "),
    ("manifests/pubsub.yaml", "image: pubsub:"),
    ("examples/recurring/report.yaml", "image: pubsub:"),
    ("examples/sidecar/mailer.yaml", "image: pubsub:"),
    ("Dockerfile", "org.opencontainers.image.version=\""),
    ("compose.yaml", "image: ${PUBSUB_IMAGE:-pubsub:"),
    ("clients/python/pyproject.toml", "version = \""),
    (
        "clients/python/src/pubsub_client/transport.py",
        "VERSION = \"",
    ),
    ("clients/javascript/package.json", "\"version\": \""),
    ("package.json", "\"version\": \""),
];

fn read(path: &str) -> String {
    let file = Path::new(env!("CARGO_MANIFEST_DIR"))
        .parent()
        .unwrap()
        .join(path);
    std::fs::read_to_string(file).unwrap_or_else(|error| panic!("{path}: {error}"))
}

/// Finds the lines of a file that begin with the text `before`. Returns the rest of each line, up
/// to the first quote or closing brace.
fn values(path: &str, before: &str) -> Vec<String> {
    let text = read(path);
    let rests = text
        .lines()
        .filter_map(|line| line.trim_start().strip_prefix(before));
    let found: Vec<String> = rests
        .map(|rest| rest.split(['"', '}']).next().unwrap().to_owned())
        .collect();
    assert!(!found.is_empty(), "no line of {path} begins with {before}");
    found
}

#[test]
fn chart_image_manifests_and_clients_have_the_version_of_the_crates() {
    for (path, before) in PLACES {
        for found in values(path, before) {
            assert_eq!(found, VERSION, "{path}: {before}");
        }
    }
}

#[test]
fn all_crates_and_the_program_have_one_version() {
    let lock = read("Cargo.lock");
    let ours: Vec<&str> = lock
        .split("[[package]]\n")
        .filter(|entry| entry.starts_with("name = \"pubsub-"))
        .collect();
    assert!(!ours.is_empty());
    for entry in ours {
        assert!(
            entry.contains(&format!("\nversion = \"{VERSION}\"\n")),
            "{entry}"
        );
    }
    let printed = Command::new(binary("pubsub"))
        .arg("--version")
        .output()
        .unwrap()
        .stdout;
    assert_eq!(
        String::from_utf8_lossy(&printed).trim(),
        format!("pubsub {VERSION}")
    );
}

#[test]
fn the_changelog_has_an_entry_for_this_version() {
    let headings = values("CHANGELOG.md", "## ");
    assert!(
        headings
            .iter()
            .any(|heading| heading.split(' ').next() == Some(VERSION)),
        "{headings:?}"
    );
}

#[test]
fn the_dockerfile_builds_with_the_rust_version_that_the_crates_require() {
    assert_eq!(
        values("Dockerfile", "ARG RUST_VERSION="),
        values("Cargo.toml", "rust-version = \"")
    );
}
