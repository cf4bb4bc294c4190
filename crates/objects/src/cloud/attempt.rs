//! Connects one call of the library with the transport below it. The library passes nothing between the two.

use super::failure::{Failure, Seen};
use std::cell::Cell;

/// Who repeats a request, and when.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Mode {
    /// The library, as it sees fit.
    Plain,
    /// The caller repeats a throttled request, because the library would do so too soon.
    LongTimeout,
    /// The caller also repeats one whose response is overdue.
    ShortTimeout,
}

struct Attempt {
    mode: Mode,
    seen: Cell<Option<Seen>>,
}

tokio::task_local! {
    static CURRENT: Attempt;
}

/// Runs a call of the library, and gives its failure a type.
pub(super) async fn run<T>(
    mode: Mode,
    endpoint_variable: &str,
    call: impl Future<Output = object_store::Result<T>>,
) -> Result<T, Failure> {
    let typed = |error| Failure::new(&error, CURRENT.with(|attempt| attempt.seen.take()).as_ref(), endpoint_variable);
    CURRENT.scope(Attempt { mode, seen: Cell::new(None) }, async { call.await.map_err(typed) }).await
}

pub(super) fn mode() -> Mode {
    CURRENT.try_with(|attempt| attempt.mode).unwrap_or(Mode::Plain)
}

/// Replaces what is known about the latest request.
pub(super) fn report(seen: Option<Seen>) {
    CURRENT.try_with(|attempt| attempt.seen.set(seen)).unwrap_or_default();
}
