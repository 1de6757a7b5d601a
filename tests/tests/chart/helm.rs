//! Helpers that run helm and kubectl.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};

/// The namespace that these tests install the chart in.
pub(crate) const NAMESPACE: &str = "pubsub";
/// The Kubernetes version to render the chart for. It is set explicitly because a `helm` binary
/// that was built from source as a Go module assumes a very old Kubernetes version by default.
pub(crate) const KUBERNETES: &str = "1.34.0";

/// Returns the project's directory.
pub(crate) fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR"))
        .parent()
        .unwrap()
        .to_owned()
}

/// Returns the path of a program. It is looked up first in the cache that all checkouts share, and
/// then on the `PATH`.
fn program(name: &str) -> PathBuf {
    let cache = std::env::var_os("PUBSUB_K8S_CACHE")
        .map(PathBuf::from)
        .unwrap_or_else(|| {
            Path::new(&std::env::var_os("HOME").unwrap_or_default()).join(".cache/pubsub/k8s")
        });
    let cached = cache.join("bin").join(name);
    let path = std::env::var_os("PATH").unwrap_or_default();
    let found = std::iter::once(cached)
        .chain(std::env::split_paths(&path).map(|directory| directory.join(name)));
    found
        .into_iter()
        .find(|file| file.is_file())
        .unwrap_or_else(|| {
            panic!(
                "{name} is missing, which the chart's tests call: `scripts/helm.sh` installs helm"
            )
        })
}

/// Runs helm in the project's directory.
pub(crate) fn helm(args: &[&str]) -> Output {
    Command::new(program("helm"))
        .args(args)
        .current_dir(root())
        .output()
        .unwrap()
}

fn template(chart: &str, args: &[&str]) -> Output {
    let secret = root().join("tests/tests/chart/without-cluster-values.yaml");
    let secret = secret.to_str().unwrap();
    let base = [
        "template",
        "pubsub",
        chart,
        "--namespace",
        NAMESPACE,
        "--kube-version",
        KUBERNETES,
        "-f",
        secret,
    ];
    helm(
        &base
            .into_iter()
            .chain(args.iter().copied())
            .collect::<Vec<_>>(),
    )
}

/// Returns what the chart renders.
pub(crate) fn render(args: &[&str]) -> String {
    render_chart("charts/pubsub", args)
}

/// Renders the chart with `defaults` in place of its `values.yaml`. This simulates
/// `helm upgrade --reuse-values`.
pub(crate) fn render_reusing(defaults: &str, args: &[&str]) -> String {
    let copy = copy();
    let chart = copy.path().join("pubsub");
    fs::write(chart.join("values.yaml"), defaults).unwrap();
    render_chart(chart.to_str().unwrap(), args)
}

/// Returns a directory with a copy of the chart in `pubsub`.
fn copy() -> tempfile::TempDir {
    let copy = tempfile::tempdir().unwrap();
    let copied = Command::new("cp")
        .arg("-r")
        .arg(root().join("charts/pubsub"))
        .arg(copy.path())
        .status();
    assert!(copied.unwrap().success());
    copy
}

fn render_chart(chart: &str, args: &[&str]) -> String {
    let output = template(chart, args);
    assert!(
        output.status.success(),
        "{args:?}: {}",
        String::from_utf8_lossy(&output.stderr)
    );
    String::from_utf8(output.stdout).unwrap()
}

/// Returns the error with which helm rejects these arguments.
pub(crate) fn refused(args: &[&str]) -> String {
    let output = template("charts/pubsub", args);
    match output.status.success() {
        true => "nothing, and rendered it".to_owned(),
        false => String::from_utf8(output.stderr).unwrap(),
    }
}

/// Returns the chart's post-install notes. Helm prints the notes only during a real installation.
/// This function therefore renders a copy of the chart in which the notes are embedded in an
/// object.
pub(crate) fn notes(args: &[&str]) -> String {
    let copy = copy();
    let chart = copy.path().join("pubsub");
    fs::rename(chart.join("templates/NOTES.txt"), chart.join("NOTES.tpl")).unwrap();
    let object = "kind: Notes\ntext: |\n  {{- tpl (.Files.Get \"NOTES.tpl\") . | nindent 2 }}\n";
    fs::write(chart.join("templates/notes.yaml"), object).unwrap();
    let args: Vec<&str> = args
        .iter()
        .copied()
        .chain(["--show-only", "templates/notes.yaml"])
        .collect();
    let output = template(chart.to_str().unwrap(), &args);
    assert!(
        output.status.success(),
        "{}",
        String::from_utf8_lossy(&output.stderr)
    );
    let text = String::from_utf8(output.stdout).unwrap();
    serde_yaml::from_str::<serde_json::Value>(&text).unwrap()["text"]
        .as_str()
        .unwrap()
        .to_owned()
}

/// Returns the name and path of each values file that these tests render.
pub(crate) fn variants() -> Vec<(String, String)> {
    let variant = |entry: std::io::Result<fs::DirEntry>| {
        let path = entry.unwrap().path();
        let name = path
            .file_name()
            .unwrap()
            .to_str()
            .unwrap()
            .strip_suffix("-values.yaml")?
            .to_owned();
        Some((name, path.to_str().unwrap().to_owned()))
    };
    let mut all: Vec<_> = fs::read_dir(root().join("charts/pubsub/ci"))
        .unwrap()
        .filter_map(variant)
        .collect();
    all.sort();
    assert!(all.len() >= 5, "{all:?}");
    all
}
