//! Runs the parts of one request with bounded concurrency.

use futures::StreamExt;

/// Runs up to `at_once` futures concurrently, and returns their results in order. A future is taken
/// from `all` only when it is about to run.
///
/// The compiler may fail to prove that the caller is `Send` if `all` contains a closure that takes
/// a reference. Collect such futures into a `Vec` first.
pub(crate) async fn concurrently<F: Future>(
    at_once: usize,
    all: impl IntoIterator<Item = F>,
) -> Vec<F::Output> {
    futures::stream::iter(all).buffered(at_once).collect().await
}
