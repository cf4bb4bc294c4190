//! Where a capture's worker is: on its thread, asleep, or gone.

use super::worker::{Exit, Worker};
use std::thread::JoinHandle;

/// The worker's thread.
pub(crate) enum Thread {
    Running(JoinHandle<Exit>),
    Asleep(Box<Worker>),
    Ended,
}

impl Thread {
    pub fn join(&mut self) -> Option<Exit> {
        let Self::Running(thread) = std::mem::replace(self, Self::Ended) else { return None };
        thread.join().ok()
    }
}
