//! Runs an append on a thread of its own, so that its bytes cross the link before its turn.

use futures_channel::oneshot;
use futures_util::{FutureExt as _, TryFutureExt as _};
use highwater_client::backend::{Failure, Staged};
use highwater_client::{Answer, Cause, Written};
use highwater_objects::{Fault, Pending};
use std::thread::{Builder, JoinHandle};

struct StagedAppend {
    release: Option<oneshot::Sender<()>>,
    thread: JoinHandle<Answer<Written>>,
}

/// `append` gets its turn, which fails if the result is dropped first. `None` if there is no thread for it.
pub(crate) fn stage(
    append: impl FnOnce(Pending<'_, ()>) -> Answer<Written> + Send + 'static,
) -> Option<Box<dyn Staged>> {
    let (release, turn) = oneshot::channel();
    let turn = turn.map_err(|_| Fault::Unavailable("the upload was cancelled".to_owned()));
    let thread = Builder::new().name("highwater-upload".into()).spawn(move || append(turn.boxed_local())).ok()?;
    Some(Box::new(StagedAppend { release: Some(release), thread }))
}

impl Staged for StagedAppend {
    fn release(&mut self) {
        if let Some(release) = self.release.take() {
            // The append may have failed already.
            _ = release.send(());
        }
    }

    fn finish(mut self: Box<Self>) -> Answer<Written> {
        self.release();
        self.thread
            .join()
            .unwrap_or_else(|_| Failure::new(Cause::Unavailable, "an upload's thread has failed").into_answer())
    }
}
