//! When a server process stops. This module is not part of the client's API.

use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::oneshot;
use tokio_util::sync::CancellationToken;

/// Starts watching for SIGTERM, SIGINT and, if enabled, the end of standard input. The future
/// returns which one occurred. Standard input ends even if the parent process is killed.
///
/// # Errors
/// Fails if the signal handlers cannot be installed.
pub fn requested(on_stdin_eof: bool) -> std::io::Result<impl Future<Output = &'static str>> {
    let mut terminate = signal(SignalKind::terminate())?;
    let mut interrupt = signal(SignalKind::interrupt())?;
    Ok(async move {
        tokio::select! {
            _ = terminate.recv() => "SIGTERM",
            _ = interrupt.recv() => "SIGINT",
            () = input_ended(), if on_stdin_eof => "end of standard input",
        }
    })
}

/// Like [`requested`], but cancels the returned token.
pub fn token(on_stdin_eof: bool) -> std::io::Result<CancellationToken> {
    let requested = requested(on_stdin_eof)?;
    let stop = CancellationToken::new();
    let cancelled = stop.clone();
    tokio::spawn(async move {
        requested.await;
        cancelled.cancel();
    });
    Ok(stop)
}

async fn input_ended() {
    let (ended, end) = oneshot::channel();
    // Use a plain thread, because a read of standard input can't be cancelled and must not block
    // the runtime's shutdown.
    std::thread::spawn(move || {
        let copied = std::io::copy(&mut std::io::stdin().lock(), &mut std::io::sink());
        // If the receiver was dropped, the process is already exiting.
        let _ = ended.send(copied.is_ok());
    });
    // Ignore an error. It means that the thread exited without sending a result, which also counts
    // as the end of the input.
    let _ = end.await;
}
