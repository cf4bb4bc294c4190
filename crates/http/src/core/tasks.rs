//! Starts tasks that are not on a hot path. Tokio's task code is compiled again for each type of future, closure and
//! result, so these functions erase the types.

use std::any::Any;
use std::pin::Pin;
use tokio::task::JoinError;

type BoxedWork = Box<dyn FnOnce() -> Box<dyn Any + Send> + Send>;

/// A future to spawn.
pub(crate) fn boxed<T>(task: impl Future<Output = T> + Send + 'static) -> Pin<Box<dyn Future<Output = T> + Send>> {
    Box::pin(task)
}

/// As Tokio's `spawn_blocking`: the work starts before the result is awaited.
pub(crate) fn spawn_blocking<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> impl Future<Output = Result<T, JoinError>> {
    let work: BoxedWork = Box::new(move || Box::new(work()));
    let result = tokio::task::spawn_blocking(work);
    async { Ok(*result.await?.downcast().expect("the result has the type that the work returns")) }
}
