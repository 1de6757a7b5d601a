//! Tests of `pubsub local`, and of publishing files to it and reading them back.
#![allow(clippy::unwrap_used)]

use base64::Engine;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;
use std::collections::BTreeSet;
use std::fs;
use std::io::{BufRead, BufReader, Lines, Write};
use std::net::TcpStream;
use std::path::PathBuf;
use std::process::{Child, ChildStdout, Command, Output, Stdio};
use tempfile::TempDir;
use tokio::net::TcpSocket;

/// `pubsub local` with one broker.
struct Cluster {
    process: Child,
    /// The standard output of `pubsub local`. It is kept open, because the program would exit if
    /// its output had no reader.
    _output: Lines<BufReader<ChildStdout>>,
    /// The startup message, which suggests commands to try.
    greeting: Vec<String>,
    url: String,
    dir: TempDir,
}

impl Cluster {
    fn start() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let ports = [(); 3].map(|()| reserved_port());
        let [clients, peers, discovery] = ports
            .each_ref()
            .map(|port| port.local_addr().unwrap().port());
        let mut command = Command::new(env!("CARGO_BIN_EXE_pubsub"));
        command
            .args(["local", "--brokers", "1", "--topic", "", "--data"])
            .arg(dir.path().join("data"));
        command.args(["--port-base", &(clients - 1).to_string()]);
        command.args(["--election-port-base", &(peers - 1).to_string()]);
        command.args(["--discovery-port", &discovery.to_string()]);
        let mut process = command
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        let mut lines = BufReader::new(process.stdout.take().unwrap()).lines();
        let said = lines.by_ref().map(Result::unwrap);
        let greeting: Vec<String> = said
            .take_while(|line| !line.starts_with("Ctrl-C stops"))
            .collect();
        assert!(
            greeting
                .iter()
                .any(|line| line.starts_with("All brokers are ready")),
            "it does not start"
        );
        Self {
            process,
            _output: lines,
            greeting,
            url: format!("http://127.0.0.1:{clients}"),
            dir,
        }
    }

    fn file(&self, name: &str, bytes: &[u8]) -> PathBuf {
        let path = self.dir.path().join(name);
        fs::write(&path, bytes).unwrap();
        path
    }

    fn run(&self, arguments: &[&str], input: &[u8]) -> Output {
        let mut command = Command::new(env!("CARGO_BIN_EXE_pubsub"));
        command.args(arguments).env("PUBSUB_BROKERS", &self.url);
        command
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped());
        let mut child = command.spawn().unwrap();
        // Ignore write errors. If the program fails immediately, it does not read its input.
        let _ = child.stdin.take().unwrap().write_all(input);
        child.wait_with_output().unwrap()
    }

    /// Runs a command that must succeed, and returns what it printed.
    fn done(&self, arguments: &[&str], input: &[u8]) -> Vec<u8> {
        let output = self.run(arguments, input);
        assert!(
            output.status.success(),
            "{arguments:?}: {}",
            text(&output.stderr)
        );
        output.stdout
    }

    fn topic(&self, name: &str, partitions: &str) {
        self.done(&["topic", "create", name, "--partitions", partitions], b"");
    }

    /// Returns the first records of a topic, in order of partition and offset.
    fn records(&self, topic: &str, count: usize) -> Vec<Value> {
        let arguments = [
            "subscribe",
            topic,
            "--from",
            "earliest",
            "--format",
            "json",
            "--quiet",
            "--max",
        ];
        let printed = self.done(&[&arguments[..], &[&count.to_string()]].concat(), b"");
        let mut records: Vec<Value> = text(&printed)
            .lines()
            .map(|line| serde_json::from_str(line).unwrap())
            .collect();
        records.sort_by_key(|record| (record["partition"].as_u64(), record["offset"].as_u64()));
        records
    }

    /// Returns the values of the first `count` records of a topic that has one partition.
    fn values(&self, topic: &str, count: usize) -> Vec<Value> {
        self.records(topic, count)
            .into_iter()
            .map(|mut record| record["value"].take())
            .collect()
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        let id = Pid::from_raw(i32::try_from(self.process.id()).unwrap()).unwrap();
        kill_process(id, Signal::TERM).unwrap();
        self.process.wait().unwrap();
    }
}

/// Reserves a free port by binding a socket to it without listening. Linux then does not assign
/// that port automatically to other sockets. A broker can still bind the port explicitly, because
/// the socket sets `SO_REUSEADDR`.
fn reserved_port() -> TcpSocket {
    let socket = TcpSocket::new_v4().unwrap();
    socket.set_reuseaddr(true).unwrap();
    socket.bind("127.0.0.1:0".parse().unwrap()).unwrap();
    socket
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

#[test]
fn clusters_that_start_together_all_run_and_no_two_name_the_same_port_for_kafka() {
    let starting = [(); 6].map(|()| std::thread::spawn(Cluster::start));
    let clusters = starting.map(|thread| thread.join()).map(Result::unwrap);
    let said = clusters.iter().flat_map(|cluster| &cluster.greeting);
    let offers: Vec<&String> = said.filter(|line| line.contains("Kafka")).collect();
    // At most one of the clusters can bind the default Kafka port and mention it in its startup
    // message. If another program is using that port, no cluster mentions it.
    assert!(offers.len() <= 1, "{offers:?}");
}

#[test]
fn clusters_on_free_ports_print_their_addresses_and_stop_when_their_input_closes() {
    let start = || {
        let dir = tempfile::tempdir().unwrap();
        let mut command = Command::new(env!("CARGO_BIN_EXE_pubsub"));
        command.args([
            "local",
            "--free-ports",
            "--stop-on-stdin-eof",
            "-o",
            "json",
            "--brokers",
            "2",
            "--data",
        ]);
        command
            .arg(dir.path())
            .stdin(Stdio::piped())
            .stdout(Stdio::piped());
        (command.spawn().unwrap(), dir)
    };
    let mut clusters = [start(), start()];

    let mut addresses = BTreeSet::new();
    for (process, _) in &mut clusters {
        let mut line = String::new();
        BufReader::new(process.stdout.as_mut().unwrap())
            .read_line(&mut line)
            .unwrap();
        let cluster: Value = serde_json::from_str(&line).unwrap();

        for broker in cluster["brokers"].as_array().unwrap() {
            assert!(broker["pid"].is_u64(), "{broker}");
            for address in [&broker["url"], &broker["kafka"]] {
                let address = address.as_str().unwrap().trim_start_matches("http://");
                TcpStream::connect(address).unwrap();
                addresses.insert(address.to_owned());
            }
        }
    }
    assert_eq!(addresses.len(), 8);

    for (process, _) in &mut clusters {
        drop(process.stdin.take());
        assert!(process.wait().unwrap().success());
    }
    assert!(
        addresses
            .iter()
            .all(|address| TcpStream::connect(address).is_err())
    );
}

#[test]
fn a_copied_topic_has_the_same_records_in_the_same_partitions() {
    let cluster = Cluster::start();
    for topic in ["one", "two"] {
        cluster.topic(topic, "3");
    }
    let records = br#"{"key": "a", "value": {"n": 9007199254740993, "t": "gr\u00fc\u00dfe"}, "headers": {"h": "x", "n": 1.0}}
{"key": "a", "value": null}

{"value": "AP8=", "value_encoding": "base64"}
{"key": "", "value": "text"}
"#;
    cluster.done(&["publish", "one", "--records"], records);
    let arguments = [
        "subscribe",
        "one",
        "--from",
        "earliest",
        "--format",
        "json",
        "--quiet",
        "--max",
        "4",
    ];
    let dump = cluster.done(&arguments, b"");
    cluster.done(&["publish", "two", "--records", "--keep-partitions"], &dump);
    let parts = |topic| {
        let mut records = cluster.records(topic, 4);
        records
            .iter_mut()
            .for_each(|record| record["ts_ms"] = Value::Null);
        records
    };
    assert_eq!(parts("one"), parts("two"));
    assert!(text(&dump).contains("9007199254740993"), "{}", text(&dump));
}

#[test]
fn a_file_that_fails_at_a_line_says_how_to_go_on_from_there() {
    let cluster = Cluster::start();
    cluster.topic("t", "1");
    let path = cluster.file("lines.txt", b"a\nb\n\xfc\nd\n");
    let path = path.to_str().unwrap();
    let failed = cluster.run(&["publish", "t", "--file", path], b"");
    let said = text(&failed.stderr);
    assert_eq!(failed.status.code(), Some(1), "{said}");
    for part in [
        "line 3: not UTF-8 text",
        "--bytes",
        "2 record(s) were published",
        "--from-line 3",
    ] {
        assert!(said.contains(part), "{part}: {said}");
    }
    cluster.file("lines.txt", "a\nb\nü\nd\n".as_bytes());
    let rest = ["publish", "t", "--file", path, "--from-line", "3"];
    cluster.done(&rest, b"");
    assert_eq!(cluster.values("t", 4), ["a", "b", "ü", "d"]);
    // The broker rejects a record in the middle of a batch.
    let refused = cluster.run(&["publish", "t", "--json"], b"1\n\n2\n1e999\n3\n");
    let said = text(&refused.stderr);
    assert!(
        refused.status.code() == Some(4) && said.contains("line 4: value: "),
        "{said}"
    );
}

#[test]
fn whole_files_are_single_records() {
    let cluster = Cluster::start();
    cluster.topic("t", "1");
    let document = cluster.file(
        "document.json",
        b"\xef\xbb\xbf[\r\n  1.10,\r\n  {\"a\": \" b \"}\r\n]\r\n",
    );
    let document = document.to_str().unwrap();
    let split = cluster.run(&["publish", "t", "--json", "--file", document], b"");
    assert!(
        text(&split.stderr).contains("--whole"),
        "{}",
        text(&split.stderr)
    );
    let bytes: Vec<u8> = (0..1 << 20).map(|at: u32| at.to_le_bytes()[0]).collect();
    let binary = cluster.file("binary", &bytes);
    cluster.done(
        &["publish", "t", "--json", "--whole", "--file", document],
        b"",
    );
    cluster.done(
        &[
            "publish",
            "t",
            "--bytes",
            "--whole",
            "--file",
            binary.to_str().unwrap(),
        ],
        b"",
    );
    cluster.done(&["publish", "t", "--whole"], b"a\nb\n");
    let printed = cluster.done(
        &[
            "subscribe",
            "t",
            "--from",
            "earliest",
            "--max",
            "3",
            "--format",
            "value",
            "--quiet",
        ],
        b"",
    );
    // Each record is one line. A value with line breaks is written as base64 if it is binary, and
    // as JSON if it is text.
    let bytes = base64::engine::general_purpose::STANDARD.encode(bytes);
    let expected = format!("[1.10,{{\"a\": \" b \"}}]\n{bytes}\n\"a\\nb\\n\"\n");
    assert!(printed == expected.as_bytes(), "{} bytes", printed.len());
    let directory = cluster.run(&["publish", "t", "--file", "/"], b"");
    assert!(directory.status.code() == Some(2) && text(&directory.stderr).contains("directory"));
}

#[test]
fn topics_are_made_anew_from_what_was_printed() {
    let cluster = Cluster::start();
    cluster.topic("orders", "4");
    let printed = cluster.done(&["topic", "list", "-o", "json"], b"");
    cluster.done(&["topic", "delete", "orders", "--yes"], b"");
    // UTF-16 with a byte-order mark, as a Windows shell writes it.
    let printed: Vec<u8> = format!("\u{feff}{}", text(&printed))
        .encode_utf16()
        .flat_map(u16::to_le_bytes)
        .collect();
    cluster.done(&["topic", "create-all", "-"], &printed);
    let described = cluster.done(&["topic", "describe", "orders", "-o", "json"], b"");
    assert_eq!(
        serde_json::from_slice::<Value>(&described).unwrap()["partition_count"],
        4
    );
}
