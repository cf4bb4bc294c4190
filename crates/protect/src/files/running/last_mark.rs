//! A stop with pending files keeps one mark until its last commits are sent. A new machine waits for the marks, and
//! would otherwise start on the last files without those commits.

use super::shared::Shared;
use crate::error::{Error, Result};
use crate::files::catalog::{Change, Cut};
use crate::files::handover::ANNOUNCE_INTERVAL;
use crate::files::name::Name;
use crate::files::summary::Summary;
use crate::files::system::now_ms;
use highwater_base::Lock as _;
use highwater_sqlite::capture::Deadline;
use std::sync::mpsc::{RecvTimeoutError, channel};
use std::thread::Builder;

pub(super) struct LastMark {
    pub name: Name,
    /// What ends the mark, and the state after that.
    pub end: Change,
    pub summary: Summary,
}

impl LastMark {
    /// The mark stays unless `send` returns `true`, so that a restore or a start reports a state that is not whole.
    pub fn keep_during<T>(&self, shared: &Shared, send: impl FnOnce() -> (T, bool)) -> T {
        let (sending, sent) = channel::<()>();
        let announce = move || {
            // After a failure, the new machine gives up and reports the mark.
            while sent.recv_timeout(ANNOUNCE_INTERVAL) == Err(RecvTimeoutError::Timeout) {
                append(shared, Change::Pending(self.name.clone()))?;
            }
            Result::Ok(())
        };
        let (result, is_whole) = std::thread::scope(|scope| {
            let _sending = sending;
            drop(Builder::new().spawn_scoped(scope, announce));
            send()
        });
        if is_whole && let Err(error) = self.end(shared) {
            log!("warning: {} is stored, but counts as pending until the next start here: {error}", self.name);
        }
        result
    }

    fn end(&self, shared: &Shared) -> Result<()> {
        append(shared, self.end.clone())?;
        *shared.summary.locked() = Some(self.summary.clone());
        shared.publish();
        Ok(())
    }
}

fn append(shared: &Shared, change: Change) -> Result<()> {
    let writer = shared.barrier.writer.get().expect("the catalog is claimed");
    // The writer no longer waits out an outage. Each attempt has the same bytes, so the stream takes them once.
    let cuts = [Cut::at(now_ms(), vec![change])];
    let offset = writer.end();
    shared.folder.locked().begin_cut(&cuts[0], offset);
    Deadline::after(shared.options.timeout).repeat(|| writer.append(&cuts), Error::is_outage, drop)
}
