//! Handles stop signals, and prints to standard error without failing if it is closed.

use std::io::Write;
use tokio::signal::unix::{SignalKind, signal};

/// Waits for Ctrl-C, SIGTERM or a terminal hangup, and returns which one occurred.
///
/// # Cancel safety
/// Once this future has been polled, these signals no longer terminate the process. A signal that
/// arrives while no task is waiting is lost.
pub(crate) async fn stop_signal() -> &'static str {
    let mut terminate =
        signal(SignalKind::terminate()).expect("signal handlers can be installed at the start");
    // `nohup` ignores SIGHUP so that the program outlives its terminal. Installing a handler would
    // undo that.
    let mut hang_up = (!ignores_hang_up()).then(|| {
        signal(SignalKind::hangup()).expect("signal handlers can be installed at the start")
    });
    tokio::select! {
        _ = tokio::signal::ctrl_c() => "Ctrl-C",
        _ = terminate.recv() => "SIGTERM",
        Some(()) = async { hang_up.as_mut()?.recv().await } => "terminal closed",
    }
}

/// Waits until standard input is closed. That happens when the parent process exits, no matter how
/// it exits.
pub(crate) async fn stdin_closed() {
    // An input that can't be read counts as closed.
    let _ = tokio::io::copy(&mut tokio::io::stdin(), &mut tokio::io::sink()).await;
}

/// Returns whether this process ignores SIGHUP. Returns `false` if `/proc` is not available.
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

/// Prints a terminal control sequence unchanged, and then a line in which control characters are
/// escaped.
pub(crate) fn say_after(control: &'static str, line: &str) {
    // Ignore errors: even if the terminal is closed, the command must continue or shut down
    // cleanly.
    let _ = writeln!(
        std::io::stderr(),
        "{control}{}",
        crate::output::escaped_lines(line)
    );
}
