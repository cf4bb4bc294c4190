//! Lets a deterministic simulator run the handlers without sockets or a thread pool.

use axum::http::StatusCode;
use serde_json::Value;
use std::any::Any;
use std::cell::Cell;
use tokio::task::JoinError;

type BoxedWork = Box<dyn FnOnce() -> Box<dyn Any + Send> + Send>;

thread_local! {
    static IS_SIMULATED: Cell<bool> = const { Cell::new(false) };
}

/// A model of the PLC directory.
pub trait Directory: Send + Sync + std::fmt::Debug {
    /// Posts `operation` to a path, or gets the path. Blocks in virtual time, and returns `None` for a timeout.
    fn exchange(&self, path: &str, operation: Option<&Value>) -> Option<(StatusCode, Value)>;
}

/// Makes the handlers that this thread polls do their blocking work on it.
pub fn adopt_thread() {
    IS_SIMULATED.set(true);
}

pub(crate) async fn spawn_blocking<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, JoinError> {
    if IS_SIMULATED.get() {
        return Ok(work());
    }
    // Tokio's task code is compiled again for each type of closure and result, so all callers share one of each.
    let work: BoxedWork = Box::new(move || Box::new(work()));
    let result = tokio::task::spawn_blocking(work).await?;
    Ok(*result.downcast().expect("the result has the type that the work returns"))
}
