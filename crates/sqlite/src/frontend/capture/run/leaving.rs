//! Ends the capture of a database that has left its name, in three steps.
//!
//! [`Capture::leave`] makes no request, so the next database of that name can join at once, even in an outage.
//! [`Capture::send_rest`] can take as long as the outage. Until it returns, that database leaves the mirror alone.
//! [`Capture::conclude`] says what can be removed.

use super::handle::Capture;
use crate::frontend::capture::context::Result;
use crate::frontend::capture::end::{End, Outcome, Remains};
use crate::frontend::capture::folder::UnusedFolder;
use crate::frontend::capture::mirror::Mirror;
use crate::frontend::capture::setup::Predecessor;
use crate::sys::guard::lock;
use std::cell::Cell;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

/// How often a wait for an end looks for progress.
const PROGRESS_POLL: Duration = Duration::from_millis(100);
/// After this many of those without a response, the next file of its name downloads the stream.
const OWNERSHIP_POLLS_MAX: u32 = 20;

impl Capture {
    /// Ends the capture of a closed file that [has left](Self::has_left). The stream stays. Capture's directory is
    /// removed, unless it holds something that the stream lacks.
    /// # Errors
    /// None at present.
    pub fn finish_deleted(&self) -> Result<()> {
        self.leave();
        self.send_rest(&|| true);
        self.context.setup.iter().for_each(|setup| setup.close_spare_mirror(self.context.member_path()));
        if let Some(folder) = self.conclude() {
            folder.remove();
        }
        Ok(())
    }

    /// The first step of [`Self::finish_deleted`]. It frees the name for another capture.
    pub fn leave(&self) {
        let end = self.shared.end.get_or_init(|| {
            Arc::new(End {
                name: self.context.member_path().to_owned(),
                file: self.shared.source().map(|source| source.database.id()),
                folder: self.shared.folder,
                has_moved: self.has_moved(),
                is_rebuilt: self.shared.has_lost_mirror() && !self.has_left(),
                engine: self.shared.mirror.get().map(|mirror| Arc::downgrade(&mirror.engine)).unwrap_or_default(),
                folder_lock: Mutex::new(lock(&self.folder_lock).take()),
                has_ceded_folder: self.context.has_ceded_folder.clone(),
                outcome: Outcome::default(),
            })
        });
        if let Some(setup) = &self.context.setup {
            lock(&setup.ends).push(end.clone());
        }
        if end.is_rebuilt {
            self.context.notice("capture's private copy was changed or damaged, and is rebuilt");
        }
        self.record_successor();
        // No later cut has this database, and its rows must reach their stream's history.
        self.release_all();
        self.begin_finish();
        self.note_predecessor(end);
    }

    /// The second step. It sends the last commits, and waits out an outage. Once `is_closing` says that the run ends, it
    /// waits only for the timeout.
    /// # Panics
    /// Before [`Self::leave`].
    pub fn send_rest(&self, is_closing: &dyn Fn() -> bool) {
        let end = self.shared.end.get().expect("it has left");
        // After a panic, too, the next capture of its name must go on.
        let remains = catch_unwind(AssertUnwindSafe(|| self.finish_and_close(end, is_closing)));
        *lock(&end.folder_lock) = None;
        end.outcome.set(remains.unwrap_or(Remains::Unsent));
    }

    fn finish_and_close(&self, end: &End, is_closing: &dyn Fn() -> bool) -> Remains {
        let captured = self.end_worker();
        // The worker may have logged one more commit, and its last write of the state may have overtaken the first record.
        self.record_successor();
        self.note_predecessor(end);
        // It may also have opened its mirror only now.
        self.release_all();
        if self.departure().is_some_and(|departure| departure.may_be_rename()) {
            self.await_claim(is_closing);
        }
        // Before the sending, because a response's thread may still be logging frames.
        let is_idle = !lock(&self.shared.queue).machine.progress().is_working;
        let mirror = self.shared.mirror.get();
        let has_to_send = mirror.is_some_and(|mirror| mirror.engine.pending_bytes() > 0);
        let is_deferred = Cell::new(false);
        let gives_up = || {
            is_deferred.set(is_closing());
            is_deferred.get()
        };
        let sent = self.send(&captured, self.context.options.timeout, &gives_up);
        let may_hand_over = is_idle && sent.is_ok() && self.is_replaced(end);
        // In an outage, the next file must stay unlogged, so that a start can still undo its rotation as a whole.
        let hand_over =
            |mirror: &Mirror| may_hand_over && (has_to_send || is_owner(mirror)) && mirror.hand_over().is_ok();
        if let Some(mirror) = mirror.filter(|mirror| !hand_over(mirror)) {
            // It reports that the file is gone.
            drop(self.close(captured, sent));
            mirror.owner.close();
        }
        self.record_successor();
        self.note_predecessor(end);
        let inherited = |remains| lock(&self.context.awaited_ends).iter().any(|end| end.outcome.is(remains));
        let is_sent = mirror.is_none_or(|mirror| mirror.engine.pending_bytes() == 0);
        if is_deferred.get() || inherited(Remains::Deferred) {
            Remains::Deferred
        } else if (is_sent || end.is_rebuilt) && !inherited(Remains::Unsent) {
            Remains::Unused
        } else {
            Remains::Unsent
        }
    }

    /// Whether another file has its name, and its own is under no other. The record of a rename needs a stream that ends.
    fn is_replaced(&self, end: &End) -> bool {
        let is_gone = !end.has_moved || self.departure().is_some_and(|departure| !departure.may_be_rename());
        self.context.root().is_some() && !end.is_rebuilt && is_gone && self.context.file_in_place().is_some()
    }

    /// A start honors a rename only at the exact end of the old stream, which a claim that arrived later would move.
    fn await_claim(&self, is_closing: &dyn Fn() -> bool) {
        let Some(mirror) = self.shared.mirror.get().filter(|mirror| mirror.replication.is_active()) else { return };
        let started = Instant::now();
        let gives_up = || {
            let is_delayed =
                !mirror.replication.trouble().is_empty() || started.elapsed() >= self.context.options.timeout;
            let may_not_claim = self.context.claim_guard().is_some_and(|guard| guard.has_refused());
            may_not_claim || mirror.is_refused() || (is_delayed && is_closing())
        };
        while mirror.replication.wait_until(PROGRESS_POLL, |_| mirror.is_claimed()) == Ok(false) && !gives_up() {
            mirror.replication.push();
        }
    }

    /// Lets the next database of this name continue the stream.
    fn note_predecessor(&self, end: &End) {
        let setup = self.context.setup.as_ref().filter(|setup| setup.root.is_some());
        let Some((mirror, setup)) = self.shared.mirror.get().zip(setup) else { return };
        let meta = Some(mirror.engine.meta().clone());
        // The stream of a renamed one may have the only copy of its rows, whatever becomes of the next file.
        let end_at_deletion = self.departure().filter(|it| !it.may_be_rename()).map(|it| it.end);
        let checksums = self.final_checksums(mirror);
        let log = self.shared.source().filter(|_| !end.is_rebuilt).and_then(|source| source.log_version());
        let predecessor = Predecessor { meta, checksums, has_moved: end.has_moved, log, end_at_deletion };
        lock(&setup.predecessors).insert(end.name.clone(), predecessor);
    }

    /// Waits for [`Self::send_rest`] on another thread. Returns `false` after `timeout` without progress.
    #[must_use]
    pub fn await_end(&self, timeout: Duration) -> bool {
        let Some(end) = self.shared.end.get() else { return false };
        let pending_bytes = || self.shared.mirror.get().map(|mirror| mirror.engine.pending_bytes());
        let (mut last_bytes, mut progressed_at) = (pending_bytes(), Instant::now());
        while end.outcome.wait(timeout.min(PROGRESS_POLL)).is_none() {
            if pending_bytes() != last_bytes {
                (last_bytes, progressed_at) = (pending_bytes(), Instant::now());
            } else if progressed_at.elapsed() >= timeout {
                return false;
            }
        }
        true
    }

    /// The last step. Returns the capture directory if it holds nothing that a stream lacks. A later capture may have it.
    #[must_use]
    pub fn conclude(&self) -> Option<UnusedFolder> {
        let end = self.shared.end.get()?;
        if let Some(setup) = &self.context.setup {
            lock(&setup.ends).retain(|other| !Arc::ptr_eq(other, end));
        }
        let is_unused = |end: &Arc<End>| end.outcome.is(Remains::Unused);
        // A database that came and went during an earlier end has left the mirror to that.
        let is_removable = is_unused(end) && lock(&self.context.awaited_ends).iter().all(is_unused);
        is_removable.then(|| UnusedFolder(self.context.clone()))
    }
}

/// Asks whether its stream is still its own. `false` after the first failed request.
fn is_owner(mirror: &Mirror) -> bool {
    let is_trouble_free = || mirror.replication.trouble().is_empty();
    let point = (mirror.is_claimed() && is_trouble_free()).then(|| mirror.replication.sync_point());
    let Some(Ok(point)) = point else { return false };
    let polls = (0..OWNERSHIP_POLLS_MAX).take_while(|_| is_trouble_free());
    polls.map(|_| mirror.replication.wait(point, Some(PROGRESS_POLL))).any(|result| result.is_ok())
}
