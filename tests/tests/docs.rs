//! Tests the examples in the documentation. Every shell block in the reference of the HTTP API and
//! in the guides must behave as documented against real brokers.
//!
//! A single bash process runs all `sh` blocks of a document in order, exactly as written. A `json`
//! or `text` block directly after an `sh` block is the expected output of that block's last
//! command. CONTRIBUTING.md describes this convention.

#![allow(clippy::unwrap_used)]

use pubsub_tests::cluster::process::binary;
use pubsub_tests::cluster::{Cluster, Settings};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::{Duration, Instant};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader, Lines};
use tokio::process::{Child, ChildStdin, ChildStdout, Command};

/// The maximum time for running all shell blocks of one document.
const DOCUMENT_DEADLINE: Duration = Duration::from_secs(120);
/// The wildcard in expected JSON output. As an object member or list element, it matches any number
/// of further members or elements.
const MORE: &str = "…";
/// Shell code that runs before a document's blocks. It wraps `curl` in a function. The function
/// ends streaming requests (`-N`) after a few seconds, because streams never end by themselves. It
/// fails if any other request gets an error response.
const PRELUDE: &str = r#"set -euo pipefail
curl() {
    case " $* " in
    *" -N "*) command curl -sS --fail-with-body --max-time 3 "$@" || [ $? = 28 ] ;;
    *) command curl -sS --fail-with-body --max-time 60 "$@" ;;
    esac
    echo
}
"#;

/// A fenced block of a document.
#[derive(Debug)]
struct Block {
    language: String,
    /// The line number, in the document, of the first line inside the block.
    line: usize,
    text: String,
    /// The broker to add before the block runs, as given by a line `<!-- broker 4 joins -->`.
    new_broker: Option<u32>,
    /// The language and text of the expected-output block that directly follows this block.
    shown: Option<(String, String)>,
}

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR"))
        .parent()
        .unwrap()
        .to_owned()
}

fn read(path: &str) -> String {
    std::fs::read_to_string(root().join(path)).unwrap_or_else(|error| panic!("{path}: {error}"))
}

/// Returns the fenced blocks of a document. An expected-output block is attached to the command
/// block before it.
fn blocks(document: &str) -> Vec<Block> {
    let mut found: Vec<Block> = Vec::new();
    let mut lines = document.lines().enumerate();
    let mut adjacent = false;
    let mut new_broker = None;
    while let Some((number, line)) = lines.next() {
        if let Some(id) = line
            .strip_prefix("<!-- broker ")
            .and_then(|rest| rest.strip_suffix(" joins -->"))
        {
            new_broker = Some(id.parse().unwrap());
        }
        let Some(language) = line.strip_prefix("```") else {
            adjacent &= line.is_empty();
            continue;
        };
        let body = lines
            .by_ref()
            .map(|(_, line)| line)
            .take_while(|line| *line != "```");
        let text = body.map(|line| format!("{line}\n")).collect::<String>();
        let shows = matches!(language, "json" | "text");
        match found.last_mut() {
            Some(before) if shows && adjacent && before.shown.is_none() => {
                before.shown = Some((language.to_owned(), text));
            }
            _ => {
                let language = language.to_owned();
                let line = number + 2;
                let new_broker = new_broker.take();
                found.push(Block {
                    language,
                    line,
                    text,
                    new_broker,
                    shown: None,
                });
            }
        }
        adjacent = true;
    }
    found
}

/// Returns whether the actual JSON `got` matches the documented JSON `shown`. In `shown`, a string
/// such as `"<anything>"` matches any value. An object member or list element `…` matches any
/// number of further members or elements.
fn fits(shown: &Value, got: &Value) -> bool {
    match (shown, got) {
        (Value::String(text), _) if is_placeholder(text) => true,
        (Value::Object(shown), Value::Object(got)) => {
            let open = shown.contains_key(MORE);
            let known = shown.iter().filter(|(name, _)| *name != MORE);
            (open || shown.len() == got.len())
                && known
                    .into_iter()
                    .all(|(name, value)| got.get(name).is_some_and(|got| fits(value, got)))
        }
        (Value::Array(shown), Value::Array(got)) => {
            let open = shown.last().is_some_and(|last| last == MORE);
            let known = &shown[..shown.len() - usize::from(open)];
            let enough = if open {
                got.len() >= known.len()
            } else {
                got.len() == known.len()
            };
            enough && known.iter().zip(got).all(|(shown, got)| fits(shown, got))
        }
        (shown, got) => shown == got,
    }
}

fn is_placeholder(text: &str) -> bool {
    text.starts_with('<') && text.ends_with('>')
}

/// Compares lines of text. `<anything>` in a line matches one or more characters, and a line `…`
/// matches any further lines.
fn fits_text(shown: &str, got: &str) -> bool {
    let shown: Vec<&str> = shown.trim().lines().collect();
    let got: Vec<&str> = got.trim().lines().collect();
    let open = shown.last().is_some_and(|last| *last == MORE);
    let known = &shown[..shown.len() - usize::from(open)];
    let enough = if open {
        got.len() >= known.len()
    } else {
        got.len() == known.len()
    };
    enough
        && known
            .iter()
            .zip(got)
            .all(|(shown, got)| fits_line(shown, got))
}

fn fits_line(shown: &str, got: &str) -> bool {
    let mut rest = got;
    let mut pattern = shown;
    while let Some((fixed, (_, after))) = pattern
        .split_once('<')
        .and_then(|(fixed, rest)| Some((fixed, rest.split_once('>')?)))
    {
        let Some(behind) = rest.strip_prefix(fixed) else {
            return false;
        };
        let until = after.split('<').next().unwrap_or_default();
        let end = if until.is_empty() {
            behind.len()
        } else {
            behind.find(until).unwrap_or(0)
        };
        if end == 0 {
            return false;
        }
        rest = &behind[end..];
        pattern = after;
    }
    rest == pattern
}

/// Replaces the broker addresses in a document with those of the test cluster.
fn addressed(cluster: &Cluster, text: &str) -> String {
    cluster.ids().into_iter().fold(text.to_owned(), |text, id| {
        text.replace(
            &format!("http://127.0.0.1:{}", 8_080 + id),
            &cluster.url(id),
        )
    })
}

/// Runs all shell blocks of a document and checks what they print.
async fn run_document(cluster: &Cluster, path: &str) {
    let blocks = blocks(&read(path));
    let shell: Vec<&Block> = blocks
        .iter()
        .filter(|block| block.language == "sh")
        .collect();
    assert!(!shell.is_empty(), "{path} has no shell block");
    let mut bash = Bash::start(cluster, path).await;
    for block in shell {
        if let Some(id) = block.new_broker {
            cluster.add_broker(id);
            cluster.wait_broker_ready(id).await;
        }
        let place = format!("{path}:{}", block.line);
        let out = bash.run(&place, &addressed(cluster, &block.text)).await;
        if let Some((language, shown)) = &block.shown {
            check_shown(cluster, &place, language, shown, &out);
        }
    }
}

/// A shell that runs blocks in sequence, so that variables carry over between them.
struct Bash {
    child: Child,
    stdin: ChildStdin,
    finished: Lines<BufReader<ChildStdout>>,
    directory: PathBuf,
    ends: Instant,
}

impl Bash {
    async fn start(cluster: &Cluster, path: &str) -> Self {
        let directory = cluster.dir().join(path.replace('/', "-"));
        std::fs::create_dir_all(&directory).unwrap();
        let programs = binary("pubsub").parent().unwrap().to_owned();
        let others = std::env::var_os("PATH").unwrap();
        let search =
            std::env::join_paths(std::iter::once(programs).chain(std::env::split_paths(&others)));
        let mut child = Command::new("bash")
            .arg("-s")
            .current_dir(&directory)
            .env("PATH", search.unwrap())
            .env("PUBSUB_BROKERS", cluster.urls().join(","))
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .kill_on_drop(true)
            .spawn()
            .unwrap();
        let mut stdin = child.stdin.take().unwrap();
        stdin.write_all(PRELUDE.as_bytes()).await.unwrap();
        let finished = BufReader::new(child.stdout.take().unwrap()).lines();
        Self {
            child,
            stdin,
            finished,
            directory,
            ends: Instant::now() + DOCUMENT_DEADLINE,
        }
    }

    /// Runs a block and returns its output.
    async fn run(&mut self, place: &str, text: &str) -> String {
        let script = format!("{{\n{text}}} </dev/null >out 2>err\necho finished\n");
        self.stdin.write_all(script.as_bytes()).await.unwrap();
        let line = tokio::time::timeout_at(self.ends.into(), self.finished.next_line()).await;
        let output = |name| std::fs::read_to_string(self.directory.join(name)).unwrap_or_default();
        let out = output("out");
        if !matches!(line, Ok(Ok(Some(_)))) {
            let status = self.child.try_wait();
            panic!(
                "{place}: failed ({status:?})\n{text}\nprinted: {out}\nand: {}",
                output("err")
            );
        }
        out
    }
}

fn check_shown(cluster: &Cluster, place: &str, language: &str, shown: &str, out: &str) {
    let shown = addressed(cluster, shown);
    if language == "text" {
        assert!(
            fits_text(&shown, out),
            "{place}\nshown: {shown}\nprinted: {out}"
        );
        return;
    }
    let expected: Value =
        serde_json::from_str(&shown).unwrap_or_else(|error| panic!("{place}: {error}"));
    let printed = serde_json::Deserializer::from_str(out).into_iter::<Value>();
    let got = printed
        .last()
        .expect("the block prints something")
        .unwrap_or_else(|error| {
            panic!("{place}: {error}\nprinted: {out}");
        });
    assert!(
        fits(&expected, &got),
        "{place}\nshown: {expected:#}\nprinted: {got:#}"
    );
}

#[tokio::test]
async fn every_line_of_the_description_of_the_api_works() {
    let cluster = Cluster::ready(Settings::default()).await;
    for page in ["topics", "publishing", "reading", "work-queues", "cluster"] {
        run_document(&cluster, &format!("docs/reference/{page}.md")).await;
    }
}

#[tokio::test]
async fn the_guide_from_curl_to_a_group_works() {
    let cluster = Cluster::ready(Settings::default()).await;
    run_document(&cluster, "docs/guides/curl-to-group.md").await;
}

#[tokio::test]
async fn the_guide_to_work_queues_works() {
    let cluster = Cluster::ready(Settings::default()).await;
    run_document(&cluster, "docs/guides/work-queues.md").await;
}

#[tokio::test]
async fn the_guide_to_wildcards_works() {
    let cluster = Cluster::ready(Settings::default()).await;
    run_document(&cluster, "docs/guides/wildcards.md").await;
}

#[tokio::test]
async fn the_guide_to_tracing_works() {
    let cluster = Cluster::ready(Settings::default()).await;
    run_document(&cluster, "docs/guides/tracing.md").await;
}

#[tokio::test]
async fn the_guide_to_values_works() {
    let cluster = Cluster::ready(Settings::default()).await;
    run_document(&cluster, "docs/guides/values.md").await;
}

/// Creates the project that a guide describes, with the client of this checkout.
fn rust_project(directory: &Path, guide: &[Block]) {
    let manifest = guide
        .iter()
        .find(|block| block.language == "toml")
        .expect("it names the dependencies");
    let client = root().join("client");
    let dependencies = manifest
        .text
        .replace("../pubsub/client", client.to_str().unwrap());
    std::fs::create_dir_all(directory.join("src")).unwrap();
    let package = "[package]\nname = \"orders\"\nversion = \"0.1.0\"\nedition = \"2024\"\n\n";
    // The project gets a copy of the workspace's lock file, so that Cargo downloads nothing. The
    // project enables different features of its dependencies than the workspace does, so Cargo must
    // compile the dependencies again. This profile compiles them without optimization or debug
    // information.
    let profile = "[profile.dev]\ndebug = false\n";
    std::fs::write(
        directory.join("Cargo.toml"),
        format!("{package}{dependencies}\n{profile}"),
    )
    .unwrap();
    std::fs::copy(root().join("Cargo.lock"), directory.join("Cargo.lock")).unwrap();
}

/// Compiles the project in the build directory of these tests, and returns the program.
async fn build_rust(directory: &Path) -> PathBuf {
    let target = binary("pubsub").ancestors().nth(2).unwrap().to_owned();
    let output = Command::new(std::env::var_os("CARGO").unwrap_or("cargo".into()))
        .args(["build", "--offline", "--quiet"])
        .current_dir(directory)
        .env("CARGO_TARGET_DIR", &target)
        .output()
        .await
        .unwrap();
    assert!(
        output.status.success(),
        "{}",
        String::from_utf8_lossy(&output.stderr)
    );
    target.join("debug/orders")
}

/// Runs a program and returns as many lines of its output as the expected output `shown` has. Set
/// `goes_on` if the program does not exit by itself. It is then interrupted after those lines.
async fn run_until_shown(program: &Path, shown: &str, goes_on: bool) -> String {
    let mut child = Command::new(program)
        .stdout(Stdio::piped())
        .kill_on_drop(true)
        .spawn()
        .unwrap();
    let mut lines = BufReader::new(child.stdout.take().unwrap()).lines();
    let printed = async {
        let mut printed = String::new();
        for _ in shown.lines() {
            printed.extend(lines.next_line().await.unwrap().map(|line| line + "\n"));
        }
        if goes_on {
            let id = i32::try_from(child.id().unwrap()).unwrap();
            kill_process(Pid::from_raw(id).unwrap(), Signal::INT).unwrap();
        }
        assert!(
            child.wait().await.unwrap().success(),
            "it printed {printed}"
        );
        printed
    };
    tokio::time::timeout(DOCUMENT_DEADLINE, printed)
        .await
        .expect("it prints what is shown")
}

#[tokio::test]
async fn the_guide_for_rust_works() {
    let cluster = Cluster::ready(Settings::default()).await;
    let path = "docs/guides/rust.md";
    let directory = cluster.dir().join("orders");
    let guide = blocks(&read(path));
    rust_project(&directory, &guide);
    for block in guide.iter().filter(|block| block.language == "rust") {
        std::fs::write(
            directory.join("src/main.rs"),
            addressed(&cluster, &block.text),
        )
        .unwrap();
        let (_, shown) = block.shown.as_ref().expect("it shows what is printed");
        let goes_on = block.text.contains("ctrl_c");
        let printed = run_until_shown(&build_rust(&directory).await, shown, goes_on).await;
        assert!(
            fits_text(shown, &printed),
            "{path}:{}\nshown: {shown}\nprinted: {printed}",
            block.line
        );
    }
}

#[test]
fn a_shown_answer_fits_what_was_printed_and_nothing_else() {
    let value = |text: &str| serde_json::from_str::<Value>(text).unwrap();
    for (shown, got, fit) in [
        (r#"{"a": 1}"#, r#"{"a": 1}"#, true),
        (r#"{"a": 1}"#, r#"{"a": 1, "b": 2}"#, false),
        (r#"{"a": 1, "…": "…"}"#, r#"{"a": 1, "b": 2}"#, true),
        (r#"{"a": 1, "…": "…"}"#, r#"{"b": 2}"#, false),
        (r#"{"a": "<milliseconds>"}"#, r#"{"a": 5}"#, true),
        (r#"{"a": "<milliseconds>"}"#, r"{}", false),
        ("[1, \"…\"]", "[1, 2, 3]", true),
        ("[1, 2]", "[1, 2, 3]", false),
        ("[1, 3, \"…\"]", "[1, 2, 3]", false),
    ] {
        assert_eq!(fits(&value(shown), &value(got)), fit, "{shown} and {got}");
    }
    for (shown, got, fit) in [
        ("id: 0:<offset>", "id: 0:17", true),
        ("id: 0:<offset>", "id: 1:17", false),
        ("at <time> by <who>.", "at 5 by me.", true),
        ("at <time> by <who>.", "at 5 by me", false),
        ("a\n…", "a\nb\nc", true),
        ("a\nb", "a\nb\nc", false),
    ] {
        assert_eq!(fits_text(shown, got), fit, "{shown} and {got}");
    }
}

#[test]
fn a_block_that_shows_belongs_to_the_one_right_before_it() {
    let text =
        "<!-- broker 4 joins -->\n```sh\nask\n```\n\n```json\n1\n```\nWords.\n\n```json\n2\n```\n";
    let found = blocks(text);
    assert_eq!((found[0].new_broker, found[1].new_broker), (Some(4), None));
    assert_eq!(found.len(), 2, "{found:?}");
    assert_eq!(found[0].shown, Some(("json".to_owned(), "1\n".to_owned())));
    assert_eq!((found[1].language.as_str(), found[1].line), ("json", 12));
}
