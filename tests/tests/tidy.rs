//! Automated checks of conventions that reviewers would otherwise verify by hand: file names, the
//! direction of dependencies between crates, and the accuracy of documents.
#![allow(clippy::unwrap_used)]

#[path = "tidy/layers.rs"]
mod layers;
#[path = "tidy/modules.rs"]
mod modules;
#[path = "tidy/source.rs"]
mod source;

use modules::Modules;
use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

/// File names that say nothing about the file's contents.
const NAMES_REFUSED: &[&str] = &[
    "mod.rs",
    "util.rs",
    "utils.rs",
    "helper.rs",
    "helpers.rs",
    "common.rs",
    "misc.rs",
    "impls.rs",
];
/// The crates that each crate may depend on. Broker, discovery and operator don't depend on each
/// other.
const DIRECTIONS: &[(&str, &[&str])] = &[
    ("api", &[]),
    ("core", &["api"]),
    ("client", &["api"]),
    ("broker", &["core", "client"]),
    ("discovery", &["core", "client"]),
    ("operator", &["core", "client"]),
    (
        "cli",
        &["core", "client", "broker", "discovery", "operator", "bench"],
    ),
    ("bench", &["core"]),
    (
        "tests",
        &["core", "client", "broker", "discovery", "operator", "cli"],
    ),
];

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR"))
        .parent()
        .unwrap()
        .to_owned()
}

fn read(path: &str) -> String {
    fs::read_to_string(root().join(path)).unwrap_or_else(|error| panic!("{path}: {error}"))
}

/// Returns the sorted paths, relative to the project root, of all files with that suffix.
fn files(ending: &str) -> Vec<String> {
    let mut found = Vec::new();
    let mut directories = vec![root()];
    while let Some(directory) = directories.pop() {
        for entry in fs::read_dir(&directory).unwrap() {
            let path = entry.unwrap().path();
            let name = path.file_name().unwrap().to_str().unwrap().to_owned();
            if path.is_dir() && !name.starts_with('.') && name != "target" && name != "node_modules"
            {
                directories.push(path);
            } else if name.ends_with(ending) {
                found.push(
                    path.strip_prefix(root())
                        .unwrap()
                        .to_str()
                        .unwrap()
                        .to_owned(),
                );
            }
        }
    }
    found.sort();
    found
}

fn assert_none(complaints: Vec<String>, rule: &str) {
    assert!(
        complaints.is_empty(),
        "{rule}\n  {}",
        complaints.join("\n  ")
    );
}

#[test]
fn file_names_say_what_is_inside() {
    let named = |path: &String| NAMES_REFUSED.contains(&path.rsplit('/').next().unwrap());
    let complaints = files(".rs").into_iter().filter(named).collect();
    assert_none(
        complaints,
        "name a file by what it holds; modules are `name.rs` and `name/part.rs`",
    );
}

#[test]
fn every_channel_has_a_bound() {
    // Each forbidden string is built from two parts. Otherwise the search would find the string in
    // this source file.
    let refused = [
        ["unbounded", "_channel"].concat(),
        ["mpsc::", "channel()"].concat(),
        ["Unbounded", "Sender"].concat(),
    ];
    let mut complaints = Vec::new();
    for path in files(".rs") {
        let text = read(&path);
        complaints.extend(
            refused
                .iter()
                .filter(|word| text.contains(*word))
                .map(|word| format!("{path}: {word}")),
        );
    }
    assert_none(
        complaints,
        "a queue without a bound hides overload until memory ends",
    );
}

fn modules_of(package: &str) -> Modules {
    let directory = format!("{package}/src/");
    let sources = files(".rs").into_iter();
    let modules = Modules::parse(
        sources.filter_map(|path| Some((path.strip_prefix(&directory)?.to_owned(), read(&path)))),
    );
    assert!(modules.0.len() > 1, "{package} has no modules");
    modules
}

const CYCLE_ADVICE: &str = "move what two files need from each other into a third one below them";

#[test]
fn imports_have_no_cycles() {
    let mut complaints = Vec::new();
    for package in ["api", "core", "client", "discovery", "operator", "cli"] {
        let mut modules = modules_of(package);
        // Deprecated items use their successors, whose modules re-export them under their old paths.
        for (name, source) in &mut modules.0 {
            if name.first().is_some_and(|top| top == "deprecated") {
                source.paths.clear();
            }
        }
        complaints.extend(
            modules
                .cycles()
                .iter()
                .map(|import| format!("{package}: {import}")),
        );
    }
    assert_none(complaints, CYCLE_ADVICE);
}

#[test]
fn broker_imports_have_no_cycles() {
    assert_none(modules_of("broker").cycles(), CYCLE_ADVICE);
}

#[test]
fn broker_paths_lead_down() {
    assert_none(
        layers::upward_paths(&modules_of("broker")),
        "a module uses only its own layer and those below",
    );
}

#[test]
fn broker_adapters_go_through_the_service() {
    let complaints = layers::paths_around_the_service(&modules_of("broker"));
    assert_none(
        complaints,
        "adapters and tasks do not use each other, and http and kafka call the service",
    );
}

#[test]
fn broker_service_and_tasks_use_no_protocol_types() {
    assert_none(
        layers::protocol_types(&modules_of("broker")),
        "only adapters know HTTP and Kafka requests",
    );
}

#[test]
fn broker_grants_are_checked_only_in_the_service() {
    assert_none(
        layers::grant_checks(&modules_of("broker")),
        "let the service authorize the operation",
    );
}

/// Returns the project's crates that a manifest names as dependencies of any kind.
fn dependencies_within(manifest: &str) -> BTreeSet<String> {
    let mut section = String::new();
    let mut found = BTreeSet::new();
    for line in manifest.lines() {
        if line.starts_with('[') {
            section = line.to_owned();
        } else if section.contains("dependencies")
            && let Some(name) = line.strip_prefix("pubsub-")
        {
            found.insert(name.split(['.', ' ', '=']).next().unwrap().to_owned());
        }
    }
    found
}

#[test]
fn crates_depend_on_each_other_in_one_direction() {
    let mut complaints = Vec::new();
    for path in files("Cargo.toml").iter().filter(|path| path.contains('/')) {
        let name = path.split('/').next().unwrap();
        let Some((_, allowed)) = DIRECTIONS.iter().find(|(known, _)| *known == name) else {
            complaints.push(format!("{path}: say in DIRECTIONS what {name} may use"));
            continue;
        };
        let used = dependencies_within(&read(path));
        complaints.extend(
            used.iter()
                .filter(|used| !allowed.contains(&used.as_str()))
                .map(|used| format!("{name} uses {used}")),
        );
    }
    assert_none(
        complaints,
        "api <- {core, client} <- {broker, discovery, operator} <- cli, tests",
    );
}

#[test]
fn every_crate_takes_the_lints_of_the_workspace() {
    // The simulation's library replaces C functions, so it cannot forbid unsafe code.
    let without = |path: &String| {
        path.contains('/')
            && path != "tests/preload/Cargo.toml"
            && !read(path).contains("[lints]\nworkspace = true")
    };
    assert_none(
        files("Cargo.toml").into_iter().filter(without).collect(),
        "add [lints] workspace = true",
    );
}

#[test]
fn the_rules_keep_the_settings_of_all_crates_and_add_their_own() {
    let core = read("core/clippy.toml");
    let missing = |line: &&str| !line.starts_with('#') && !core.contains(*line);
    let complaints = read("clippy.toml")
        .lines()
        .filter(missing)
        .map(str::to_owned)
        .collect();
    assert_none(
        complaints,
        "core/clippy.toml replaces clippy.toml and must repeat its settings",
    );
    assert!(core.contains("disallowed-types") && core.contains("disallowed-methods"));
}

/// Returns the inline code spans of a document.
fn code_spans(text: &str) -> impl Iterator<Item = &str> {
    text.lines()
        .flat_map(|line| line.split('`').skip(1).step_by(2))
}

/// Returns the words in all inline code spans.
fn words_in_code(text: &str) -> BTreeSet<&str> {
    code_spans(text)
        .flat_map(|span| span.split(|c: char| !c.is_ascii_alphanumeric() && c != '_'))
        .collect()
}

#[test]
fn every_path_on_the_map_exists() {
    let tops = [
        "api/",
        "core/",
        "client/",
        "clients/",
        "broker/",
        "discovery/",
        "operator/",
        "cli/",
        "console/",
        "tests/",
        "docs/",
        "scripts/",
        "charts/",
    ];
    let map = read("ARCHITECTURE.md");
    let is_path = |span: &&str| tops.iter().any(|top| span.starts_with(top));
    let complaints = code_spans(&map)
        .filter(is_path)
        .filter(|path| !root().join(path).exists())
        .map(str::to_owned)
        .collect();
    assert_none(complaints, "ARCHITECTURE.md names paths that do not exist");
}

/// Returns the anchors that GitHub generates for a document's headings.
fn anchors(text: &str) -> BTreeSet<String> {
    let mut found = BTreeSet::new();
    let mut in_code = false;
    for line in text.lines() {
        in_code ^= line.starts_with("```");
        let Some(title) = line.trim_start_matches('#').strip_prefix(' ') else {
            continue;
        };
        if in_code || !line.starts_with('#') {
            continue;
        }
        let kept = title
            .trim()
            .chars()
            .filter(|c| c.is_alphanumeric() || matches!(c, ' ' | '-' | '_'));
        let anchor = kept.collect::<String>().replace(' ', "-").to_lowercase();
        // If several headings have the same text, GitHub appends a number to the anchors of all but
        // the first.
        let same = (1..).map(|number: u32| format!("{anchor}-{number}"));
        let free = std::iter::once(anchor.clone())
            .chain(same)
            .find(|anchor| !found.contains(anchor));
        found.extend(free);
    }
    found
}

#[test]
fn links_between_documents_lead_somewhere() {
    let mut complaints = Vec::new();
    for path in files(".md") {
        let text = read(&path);
        let directory = root().join(&path).parent().unwrap().to_owned();
        let links = text
            .split("](")
            .skip(1)
            .filter_map(|rest| rest.split(')').next());
        for link in links.filter(|link| !link.contains("://")) {
            let (target, anchor) = link.split_once('#').unwrap_or((link, ""));
            let file = if target.is_empty() {
                root().join(&path)
            } else {
                directory.join(target)
            };
            let has_anchor =
                || anchors(&fs::read_to_string(&file).unwrap_or_default()).contains(anchor);
            if !file.exists() || (!anchor.is_empty() && !has_anchor()) {
                complaints.push(format!("{path}: {link}"));
            }
        }
    }
    assert_none(complaints, "links that lead nowhere");
}

#[test]
fn documents_that_programs_and_the_chart_name_exist() {
    let is_name = |c: char| c.is_ascii_alphanumeric() || matches!(c, '/' | '-' | '_');
    let mut complaints = Vec::new();
    for path in [".rs", ".yaml", ".tpl", ".py", ".js", ".sh"]
        .into_iter()
        .flat_map(files)
    {
        for rest in read(&path).split("docs/").skip(1) {
            let name = rest.split(|c: char| !is_name(c)).next().unwrap();
            let document = format!("docs/{name}.md");
            if rest[name.len()..].starts_with(".md") && !root().join(&document).exists() {
                complaints.push(format!("{path}: {document}"));
            }
        }
    }
    assert_none(complaints, "documents that do not exist");
}

#[test]
fn an_anchor_is_made_of_the_text_of_its_heading() {
    let text = "# A `code` word, and more!\n```sh\n# no heading\n```\n## Twice\n## Twice\n#none\n";
    let expected = ["a-code-word-and-more", "twice", "twice-1"].map(str::to_owned);
    assert_eq!(anchors(text), BTreeSet::from(expected));
}

#[test]
fn documents_name_only_make_targets_that_exist() {
    let makefile = read("Makefile");
    let exists = |target: &str| {
        makefile
            .lines()
            .any(|line| line.starts_with(&format!("{target}:")))
    };
    let mut complaints = Vec::new();
    for path in files(".md") {
        for span in code_spans(&read(&path)).filter_map(|span| span.strip_prefix("make ")) {
            let target = span.split(' ').next().unwrap();
            if !exists(target) {
                complaints.push(format!("{path}: make {target}"));
            }
        }
    }
    assert_none(complaints, "make targets that do not exist");
}

#[test]
fn documents_name_only_suites_and_measurements_that_exist() {
    let mut complaints = Vec::new();
    for (command, script) in [
        ("make suite SUITE=", "scripts/suite.sh"),
        ("make bench NAME=", "bench/run.sh"),
    ] {
        let usage = read(script);
        for path in files(".md") {
            for rest in read(&path).split(command).skip(1) {
                let name = rest.split([' ', '`', '\n']).next().unwrap();
                if name != "help" && !usage.contains(&format!("#   {name} ")) {
                    complaints.push(format!("{path}: {command}{name}"));
                }
            }
        }
    }
    assert_none(complaints, "suites and measurements that do not exist");
}

/// Returns the ids in the first column of the table of invariants, e.g. `R1`.
fn documented_invariants() -> BTreeSet<String> {
    let is_id = |cell: &&str| {
        let mut letters = cell.chars();
        letters
            .next()
            .is_some_and(|letter| letter.is_ascii_uppercase())
            && letters.as_str().parse::<u8>().is_ok()
    };
    let text = read("docs/internals/protocol.md");
    let first_cells = text
        .lines()
        .filter_map(|line| line.strip_prefix("| ")?.split(" |").next());
    first_cells.filter(is_id).map(str::to_owned).collect()
}

#[test]
fn documented_invariants_are_those_of_the_code() {
    let source = read("core/src/invariants.rs");
    let body = source
        .split("pub enum Invariant {")
        .nth(1)
        .unwrap()
        .split("\n}")
        .next()
        .unwrap();
    let named = body.lines().map(|line| line.trim().trim_end_matches(','));
    let in_code = named
        .filter(|line| !line.is_empty() && !line.starts_with('/'))
        .map(str::to_owned)
        .collect();
    assert_eq!(
        documented_invariants(),
        in_code,
        "docs/internals/protocol.md (left) and core/src/invariants.rs (right)"
    );
}

#[test]
fn every_invariant_is_named_where_it_is_kept() {
    let elsewhere =
        |path: &String| path != "core/src/invariants.rs" && path != "tests/tests/tidy.rs";
    let sources: Vec<String> = files(".rs")
        .into_iter()
        .filter(elsewhere)
        .map(|path| read(&path))
        .collect();
    let words: BTreeSet<&str> = sources
        .iter()
        .flat_map(|text| text.split(|c: char| !c.is_ascii_alphanumeric()))
        .collect();
    let unnamed = documented_invariants()
        .into_iter()
        .filter(|id| !words.contains(id.as_str()));
    let complaints = unnamed.map(|id| format!("{id} is named nowhere")).collect();
    assert_none(
        complaints,
        "rules and tests name the invariants of docs/internals/protocol.md that they keep",
    );
}

#[test]
fn every_dependency_has_its_reason_on_record() {
    let manifest = read("Cargo.toml");
    let section = manifest
        .split("[workspace.dependencies]")
        .nth(1)
        .unwrap()
        .split("\n[")
        .next()
        .unwrap();
    let names = section
        .lines()
        .filter_map(|line| line.split_once(" = "))
        .map(|(name, _)| name);
    let reasons = read("docs/dependencies.md");
    let table: BTreeSet<&str> = reasons
        .lines()
        .flat_map(|line| line.split([',', '|', ' ', '(', ')']))
        .collect();
    let missing = names
        .filter(|name| !name.starts_with("pubsub-") && !table.contains(name))
        .map(str::to_owned)
        .collect();
    assert_none(missing, "say in docs/dependencies.md what these are for");
}

#[test]
fn every_setting_of_the_programs_is_documented() {
    let page = read("docs/reference/configuration.md");
    let mut complaints = Vec::new();
    for path in files(".rs")
        .into_iter()
        .filter(|path| path != "tests/tests/tidy.rs")
    {
        for name in read(&path)
            .split(" env = \"")
            .skip(1)
            .filter_map(|rest| rest.split('"').next())
        {
            if !words_in_code(&page).contains(name) {
                complaints.push(format!("{path}: {name}"));
            }
        }
    }
    assert_none(
        complaints,
        "name these variables in docs/reference/configuration.md, in backticks",
    );
}

#[test]
fn no_failure_is_expected_by_panicking_and_no_test_is_skipped_without_a_reason() {
    let refused = [["#[should", "_panic"].concat(), ["#[ign", "ore]"].concat()];
    let mut complaints = Vec::new();
    for path in files(".rs") {
        let text = read(&path);
        complaints.extend(
            refused
                .iter()
                .filter(|word| text.contains(*word))
                .map(|word| format!("{path}: {word}")),
        );
    }
    assert_none(
        complaints,
        "assert what happens; say what a skipped test needs",
    );
}
