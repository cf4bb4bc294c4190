//! The state of an object on its way into a checkpoint.

use bytes::Bytes;
use std::fmt;
use std::sync::Arc;

#[derive(Clone)]
pub(crate) enum State {
    Encoded(Bytes),
    /// Encoded by the thread that runs the checkpoint.
    Deferred(Arc<dyn Fn() -> Bytes + Send + Sync>),
}

impl State {
    pub fn to_bytes(&self) -> Bytes {
        match self {
            Self::Encoded(bytes) => bytes.clone(),
            Self::Deferred(encode) => encode(),
        }
    }
}

impl fmt::Debug for State {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("State").finish_non_exhaustive()
    }
}
