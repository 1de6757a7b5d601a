//! One run of a user's command for one record.

use super::outcome::Attempted;
use super::value::value;
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use pubsub_client::trace::TraceContext;
use pubsub_client::work::TakenRecord;
use pubsub_core::limits::WORK_REASON_BYTES_MAX;
use rustix::process::{Pid, Signal, kill_process_group};
use std::ffi::{OsStr, OsString};
use std::io::{ErrorKind, Write};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::pin::pin;
use std::process::{ExitStatus, Stdio};
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::process::{Child, ChildStderr};

/// The default time limit of a command.
pub(super) const TIME_LIMIT: Duration = Duration::from_secs(3_600);
/// The default delay of a record that a command snoozes.
pub(super) const SNOOZE_DELAY: Duration = Duration::from_secs(30);
/// A command is killed if it is still running this long after SIGTERM.
pub(super) const STOP_TIMEOUT: Duration = Duration::from_secs(10);
/// How long to wait for a command's remaining error output after it exits. Its child processes may
/// keep its standard error open.
const LAST_WORDS: Duration = Duration::from_millis(500);
/// The exit code for a permanent failure, which is not retried.
const PERMANENT_FAILURE: i32 = 100;
/// The exit codes that shells use for a command that is not executable or not found.
const NOT_RUN: [i32; 2] = [126, 127];

/// Parses the exit code with which a command snoozes its record.
///
/// # Errors
/// Returns a message if it is no exit code, or one that already has a meaning.
pub(super) fn snooze_exit_code(text: &str) -> Result<i32, String> {
    text.parse::<i32>()
        .ok()
        .filter(|code| (1..=255).contains(code))
        .filter(|code| *code != PERMANENT_FAILURE && !NOT_RUN.contains(code))
        .ok_or_else(|| "use an exit code from 1 to 255, other than 100, 126 and 127".to_owned())
}

/// Why a command is stopped.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Cut {
    TooLong,
    Interrupted,
}

/// The command that runs for each record.
#[derive(Debug)]
pub(super) struct Command {
    program: OsString,
    arguments: Vec<OsString>,
    time_limit: Duration,
    snooze_code: Option<i32>,
    snooze_delay: Duration,
}

impl Command {
    /// Checks that the program exists and is executable. The check runs at startup, so that the
    /// worker does not take records from the queue that it cannot process.
    ///
    /// # Errors
    /// Returns a message for the user.
    pub(super) fn find(
        program: &OsStr,
        arguments: &[OsString],
        time_limit: Duration,
    ) -> Result<Self, String> {
        let search = std::env::var_os("PATH").unwrap_or_default();
        let places: Vec<PathBuf> = if Path::new(program).components().count() > 1 {
            vec![program.into()]
        } else {
            std::env::split_paths(&search)
                .map(|directory| directory.join(program))
                .collect()
        };
        let files: Vec<_> = places
            .iter()
            .filter_map(|place| place.metadata().ok())
            .filter(|found| found.is_file())
            .collect();
        let name = program.display();
        if files.is_empty() {
            return Err(format!("can't run {name}: there is no such command"));
        }
        if files
            .iter()
            .all(|found| found.permissions().mode() & 0o111 == 0)
        {
            return Err(format!(
                "can't run {name}: the file is not executable, see `chmod +x`"
            ));
        }
        Ok(Self {
            program: program.to_owned(),
            arguments: arguments.to_vec(),
            time_limit,
            snooze_code: None,
            snooze_delay: SNOOZE_DELAY,
        })
    }

    /// Makes the exit code `code`, if there is one, snooze the record for `delay`.
    pub(super) fn with_snooze(self, code: Option<i32>, delay: Duration) -> Self {
        Self {
            snooze_code: code,
            snooze_delay: delay,
            ..self
        }
    }

    /// Runs the command for a record until it exits, exceeds its time limit, or `stopped`
    /// completes.
    pub(super) async fn run(
        &self,
        topic: &str,
        group: &str,
        taken: &TakenRecord,
        stopped: impl Future<Output = ()>,
    ) -> Attempted {
        let name = self.program.display();
        let child = match self.start(topic, group, taken) {
            Ok(child) => child,
            Err(error) if error.kind() == ErrorKind::ArgumentListTooLong => {
                return Attempted::FailedPermanently(
                    "the record's key and headers are too long for environment variables"
                        .to_owned(),
                );
            }
            Err(error) => return Attempted::CannotRun(format!("can't run {name}: {error}")),
        };
        let (ended, cut, last_line) = self.follow(child, value(&taken.record), stopped).await;
        let status = match ended {
            Ok(status) => status,
            Err(error) => {
                return Attempted::Failed(format!("can't get the exit status of {name}: {error}"));
            }
        };
        let or = |text: String| {
            if last_line.is_empty() {
                text
            } else {
                last_line.clone()
            }
        };
        match (status.code(), cut) {
            (Some(0), _) => Attempted::Done,
            (_, Some(Cut::Interrupted)) => Attempted::Stopped,
            (_, Some(Cut::TooLong)) => Attempted::Failed(format!(
                "the command was stopped at its time limit of {} s",
                self.time_limit.as_secs_f64()
            )),
            (Some(PERMANENT_FAILURE), None) => {
                Attempted::FailedPermanently(or(format!("exit code {PERMANENT_FAILURE}")))
            }
            (Some(code), None) if NOT_RUN.contains(&code) => Attempted::CannotRun(format!(
                "the program {name} exited with code {code}, which a shell returns when it cannot find \
                 or execute a command: {}",
                or("no error output".to_owned())
            )),
            (Some(code), None) if self.snooze_code == Some(code) => {
                Attempted::Snoozed(self.snooze_delay)
            }
            (Some(code), None) => Attempted::Failed(or(format!("exit code {code}"))),
            (None, None) => {
                let said = if last_line.is_empty() {
                    String::new()
                } else {
                    format!(": {last_line}")
                };
                Attempted::Failed(format!("the command was killed, {status}{said}"))
            }
        }
    }

    fn start(&self, topic: &str, group: &str, taken: &TakenRecord) -> std::io::Result<Child> {
        let TakenRecord {
            attempt, record, ..
        } = taken;
        let mut command = tokio::process::Command::new(&self.program);
        command
            .args(&self.arguments)
            .env("PUBSUB_TOPIC", topic)
            .env("PUBSUB_GROUP", group)
            .env("PUBSUB_PARTITION", record.partition.to_string())
            .env("PUBSUB_OFFSET", record.offset.to_string())
            .env("PUBSUB_TIMESTAMP_MS", record.ts_ms.to_string())
            .env("PUBSUB_HEADERS", record.headers.get())
            .env("PUBSUB_ATTEMPT", attempt.to_string())
            // Remove inherited values of these variables. They can be set if this worker was itself
            // started by another `pubsub work`.
            .env_remove("PUBSUB_KEY")
            .env_remove("PUBSUB_KEY_ENCODING")
            .env_remove("PUBSUB_TOMBSTONE")
            .env_remove("TRACEPARENT")
            .env_remove("TRACESTATE")
            .stdin(Stdio::piped())
            .stderr(Stdio::piped())
            // Run the command in its own process group, so that Ctrl-C at a terminal reaches only
            // this worker process. The worker then lets running commands finish.
            .process_group(0);
        match &record.key {
            // Encode a key that contains a NUL character as base64, because an environment variable
            // cannot contain NUL.
            Some(key) if record.key_encoding.is_none() && key.contains('\0') => {
                command
                    .env("PUBSUB_KEY", BASE64_STANDARD.encode(key))
                    .env("PUBSUB_KEY_ENCODING", "base64");
            }
            Some(key) => {
                command.env("PUBSUB_KEY", key);
                if record.key_encoding.is_some() {
                    command.env("PUBSUB_KEY_ENCODING", "base64");
                }
            }
            None => {}
        }
        if record.is_tombstone() {
            command.env("PUBSUB_TOMBSTONE", "true");
        }
        if let Some(context) = TraceContext::of(record) {
            command.env("TRACEPARENT", context.traceparent());
            command.envs(context.tracestate().map(|state| ("TRACESTATE", state)));
        }
        command.spawn()
    }

    /// Writes `input` to the command and waits for the command to exit. Returns its exit status,
    /// the reason if this worker stopped it, and the last line of its standard error.
    async fn follow(
        &self,
        mut child: Child,
        input: Vec<u8>,
        stopped: impl Future<Output = ()>,
    ) -> (std::io::Result<ExitStatus>, Option<Cut>, String) {
        let group = child
            .id()
            .and_then(|id| i32::try_from(id).ok())
            .and_then(Pid::from_raw);
        let signal = |signal: Signal| {
            // Ignore errors, because the process may have just exited.
            let _ = group.map(|group| kill_process_group(group, signal));
        };
        let stdin = child.stdin.take();
        let stderr = child.stderr.take();
        let mut cut = None;
        let mut last_line = LastLine::default();
        let ended = {
            let fed = async {
                // Ignore write errors, because a command need not read its input.
                if let Some(mut stdin) = stdin {
                    let _ = stdin.write_all(&input).await;
                }
            };
            let mut talk = pin!(async { tokio::join!(fed, last_line.follow(stderr)) });
            let mut cut_off = pin!(async {
                cut = Some(tokio::select! {
                    () = tokio::time::sleep(self.time_limit) => Cut::TooLong,
                    () = stopped => Cut::Interrupted,
                });
                signal(Signal::TERM);
                tokio::time::sleep(STOP_TIMEOUT).await;
                signal(Signal::KILL);
            });
            let mut is_silent = false;
            let mut is_killed = false;
            let ended = loop {
                tokio::select! {
                    ended = child.wait() => break ended,
                    _ = &mut talk, if !is_silent => is_silent = true,
                    () = &mut cut_off, if !is_killed => is_killed = true,
                }
            };
            if !is_silent {
                let _ = tokio::time::timeout(LAST_WORDS, talk).await;
            }
            ended
        };
        (ended, cut, last_line.text())
    }
}

/// The last non-blank line of output, truncated to the maximum length of a failure reason.
#[derive(Debug, Default)]
struct LastLine {
    whole: Vec<u8>,
    begun: Vec<u8>,
}

impl LastLine {
    /// Copies a command's standard error to the worker's, and remembers the last line.
    async fn follow(&mut self, stderr: Option<ChildStderr>) {
        let Some(mut stderr) = stderr else { return };
        let mut buffer = vec![0; 8_192];
        while let Ok(count @ 1..) = stderr.read(&mut buffer).await {
            let said = &buffer[..count];
            // Ignore write errors, because the terminal may be closed.
            let _ = std::io::stderr().write_all(said);
            self.add(said);
        }
    }

    fn add(&mut self, said: &[u8]) {
        for byte in said {
            if matches!(byte, b'\n' | b'\r') {
                self.end_line();
            } else if self.begun.len() < WORK_REASON_BYTES_MAX {
                self.begun.push(*byte);
            }
        }
    }

    fn end_line(&mut self) {
        if !self.begun.trim_ascii().is_empty() {
            std::mem::swap(&mut self.whole, &mut self.begun);
        }
        self.begun.clear();
    }

    fn text(mut self) -> String {
        self.end_line();
        String::from_utf8_lossy(self.whole.trim_ascii()).into_owned()
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    fn record(members: &str) -> TakenRecord {
        let text =
            format!(r#"{{"partition":0,"offset":7,"ts_ms":5,"headers":{{"a":"$(b)"}},{members}}}"#);
        TakenRecord {
            receipt: "0:7:1".to_owned(),
            attempt: 2,
            record: serde_json::from_str(&text).unwrap(),
        }
    }

    async fn run(script: &str, taken: &TakenRecord) -> Attempted {
        let arguments = ["-c", script].map(OsString::from);
        let command = Command::find(OsStr::new("sh"), &arguments, Duration::from_secs(60)).unwrap();
        command
            .run("orders", "mailers", taken, std::future::pending())
            .await
    }

    #[tokio::test]
    async fn the_exit_code_says_what_becomes_of_a_record_and_the_last_line_why() {
        let taken = record(r#""key":null,"value":1"#);
        for (script, outcome) in [
            ("true", Attempted::Done),
            ("exit 3", Attempted::Failed("exit code 3".to_owned())),
            (
                "echo first >&2; echo ' smtp 421' >&2; echo >&2; exit 1",
                Attempted::Failed("smtp 421".to_owned()),
            ),
            (
                "printf 'no address' >&2; exit 100",
                Attempted::FailedPermanently("no address".to_owned()),
            ),
            (
                "kill -9 $$",
                Attempted::Failed("the command was killed, signal: 9 (SIGKILL)".to_owned()),
            ),
        ] {
            assert_eq!(run(script, &taken).await, outcome, "{script}");
        }
        let missing = run("no-such-command-at-all", &taken).await;
        assert!(
            matches!(&missing, Attempted::CannotRun(why) if why.contains("no-such-command")),
            "{missing:?}"
        );
    }

    #[tokio::test]
    async fn a_command_finds_the_record_in_its_input_and_environment() {
        let taken = record(r#""key":"`k`","value":"a\"\n$HOME""#);
        let script = r#"[ "$(cat; echo .)" = 'a"
$HOME.' ] && [ "$PUBSUB_KEY $PUBSUB_HEADERS" = '`k` {"a":"$(b)"}' ] &&
            [ "$PUBSUB_TOPIC $PUBSUB_GROUP $PUBSUB_PARTITION $PUBSUB_OFFSET $PUBSUB_ATTEMPT $PUBSUB_TIMESTAMP_MS" = 'orders mailers 0 7 2 5' ]"#;
        assert_eq!(run(script, &taken).await, Attempted::Done);
        let taken = record(r#""key":"a\u0000","value":{"b": 1.0}"#);
        let script = r#"[ "$(cat)$PUBSUB_KEY$PUBSUB_KEY_ENCODING" = '{"b": 1.0}YQA=base64' ]"#;
        assert_eq!(run(script, &taken).await, Attempted::Done);
        let taken = record(r#""key":null,"value":"AAE=","value_encoding":"base64""#);
        let script = r#"[ "$(od -An -tx1 | tr -d ' ')${PUBSUB_KEY-none}" = 0001none ]"#;
        assert_eq!(run(script, &taken).await, Attempted::Done);
    }

    #[tokio::test]
    async fn headers_that_no_environment_takes_are_hopeless() {
        let mut taken = record(r#""key":null,"value":1"#);
        let headers = format!(r#"{{"a":"{}"}}"#, "x".repeat(1 << 20));
        taken.record.headers = serde_json::value::RawValue::from_string(headers).unwrap();
        assert!(matches!(
            run("true", &taken).await,
            Attempted::FailedPermanently(_)
        ));
    }

    #[tokio::test]
    async fn neither_unread_input_nor_a_process_left_behind_holds_a_record_up() {
        let mut taken = record(r#""key":null,"value":1"#);
        let value = format!(r#""{}""#, "x".repeat(1 << 20));
        taken.record.value = serde_json::value::RawValue::from_string(value).unwrap();
        assert_eq!(run("sleep 20 & exit 0", &taken).await, Attempted::Done);
    }

    #[tokio::test]
    async fn a_command_is_stopped_when_its_time_is_over_or_the_worker_is_told_to() {
        let taken = record(r#""key":null,"value":1"#);
        let arguments = [OsString::from("600")];
        let command = |limit| Command::find(OsStr::new("sleep"), &arguments, limit).unwrap();
        let short = command(Duration::from_millis(10));
        let outcome = short.run("t", "g", &taken, std::future::pending()).await;
        assert_eq!(
            outcome,
            Attempted::Failed("the command was stopped at its time limit of 0.01 s".to_owned())
        );
        let long = command(Duration::from_secs(600));
        assert_eq!(
            long.run("t", "g", &taken, std::future::ready(())).await,
            Attempted::Stopped
        );
    }

    #[test]
    fn a_command_that_is_not_there_is_noticed_before_a_record_is_taken() {
        let find =
            |program: &str| Command::find(OsStr::new(program), &[], Duration::ZERO).unwrap_err();
        assert_eq!(
            find("no-such-command"),
            "can't run no-such-command: there is no such command"
        );
        assert!(find("./no/such/file").contains("no such command"));
        assert!(find("/etc/passwd").contains("not executable"));
    }
}
