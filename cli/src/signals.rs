//! Being asked to stop, and telling so even where nobody reads it any more.

use std::io::Write;
use tokio::signal::unix::{SignalKind, signal};

/// Waits for Ctrl-C, SIGTERM or the end of the terminal; returns which it was.
///
/// # Cancel safety
/// Signals that come while nobody waits are lost, but no longer end the process once this has been looked at.
pub(crate) async fn stop_signal() -> &'static str {
    let mut terminate =
        signal(SignalKind::terminate()).expect("signal handlers can be installed at the start");
    // A handler would undo `nohup`, which has the signal ignored so that the program outlives its terminal.
    let mut hang_up = (!ignores_hang_up()).then(|| {
        signal(SignalKind::hangup()).expect("signal handlers can be installed at the start")
    });
    tokio::select! {
        _ = tokio::signal::ctrl_c() => "Ctrl-C",
        _ = terminate.recv() => "SIGTERM",
        Some(()) = async { hang_up.as_mut()?.recv().await } => "terminal closed",
    }
}

/// Waits until standard input is closed. A parent process closes it however it exits.
pub(crate) async fn stdin_closed() {
    // An input that can't be read counts as closed.
    let _ = tokio::io::copy(&mut tokio::io::stdin(), &mut tokio::io::sink()).await;
}

/// Returns whether this process ignores SIGHUP; without `/proc` that is not known, and taken for no.
fn ignores_hang_up() -> bool {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let ignored = status.lines().find_map(|line| line.strip_prefix("SigIgn:"));
    let mask = ignored
        .and_then(|mask| u64::from_str_radix(mask.trim(), 16).ok())
        .unwrap_or_default();
    // The lowest bit is signal 1, which is SIGHUP.
    mask & 1 == 1
}

/// Prints a line to standard error.
pub(crate) fn say(line: &str) {
    say_after("", line);
}

/// Prints a terminal control sequence unchanged, and then a line in which control characters are escaped.
pub(crate) fn say_after(control: &'static str, line: &str) {
    // The terminal may be closed, and what runs has to go on, or to stop in good order, all the same.
    let _ = writeln!(
        std::io::stderr(),
        "{control}{}",
        crate::output::escaped_lines(line)
    );
}
