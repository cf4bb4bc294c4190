//! Ends the capture of a database that the application has deleted, renamed or replaced.

use super::code::Code;
use super::context::Result;
use super::handle::Capture;
use super::history;
use super::machine::Input;
use super::mirror::Mirror;
use super::os::Identity;
use super::queue::Queue;
use super::setup::Predecessor;
use super::state::State;
use crate::sys::guard::lock;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// How long the comparison of a file that may have been overwritten can hold up its directory.
const VERDICT_TIMEOUT: Duration = Duration::from_secs(10);
/// Unsent commits that a request in flight is taken to hold at most.
const IN_FLIGHT_COMMITS_MAX: usize = 1_000;

impl Capture {
    /// Whether the file has been a database during this run.
    #[must_use]
    pub fn has_existed(&self) -> bool {
        self.shared.source().is_some() || self.shared.watched.get().is_some()
    }

    /// Whether the file is gone, and no connection is left that could still commit to it.
    #[must_use]
    pub fn is_deleted(&self) -> bool {
        self.is_closed() && self.is_missing()
    }

    /// Whether its name holds another file now, or none.
    #[must_use]
    pub fn has_left(&self) -> bool {
        self.is_missing()
            || self.shared.source().is_some_and(|source| source.has_left())
            || self.shared.watched.get().is_some_and(|watched| watched.has_left(&self.context))
    }

    /// Whether another database was copied over the file while that was closed. It waits for the worker to
    /// check any change so far.
    #[must_use]
    pub fn await_overwriting(&self) -> bool {
        let Some(source) = self.shared.source().filter(|source| !source.has_left()) else {
            return self.shared.watched.get().is_some_and(|watched| watched.is_overwritten(&self.context));
        };
        let is_undecided = |queue: &mut Queue| {
            let has_changed = queue.machine.is_verifying() || source.replaced().is_some();
            // A released file is compared like any watched one.
            let is_followed = self.shared.source().is_some_and(|current| Arc::ptr_eq(&current, &source));
            has_changed && is_followed && !queue.has_closed_source
        };
        let mut queue = lock(&self.shared.queue);
        queue.poll();
        let needs_worker = is_undecided(&mut queue);
        if needs_worker {
            queue.step(Input::Check);
        }
        self.shared.wake_worker(&mut queue);
        drop(queue);
        if needs_worker {
            // The end of the capture reports a failure.
            drop(self.wake());
            drop(self.shared.logged.wait_timeout_while(lock(&self.shared.queue), VERDICT_TIMEOUT, is_undecided));
        }
        source.is_handed_on.load(Ordering::SeqCst)
    }

    /// After [`Self::finish_deleted`], whether even an empty file under its name would be a new database. One that was
    /// only truncated is not, and the next start restores it.
    #[must_use]
    pub fn has_freed_name(&self) -> bool {
        self.context.predecessor().is_some_and(|predecessor| predecessor.has_moved)
    }

    /// Whether no connection has the file open, wherever that is now.
    #[must_use]
    pub fn is_closed(&self) -> bool {
        let may_be_used = self.first_lsn > 0 || lock(&self.shared.signs).had_journal;
        let has_connections = match (self.shared.source(), self.shared.watched.get()) {
            (Some(source), _) => source.has_connections(),
            (None, Some(watched)) => watched.has_connections(&self.context, may_be_used),
            (None, None) => Ok(false),
        };
        has_connections.is_ok_and(|has| !has)
    }

    fn is_missing(&self) -> bool {
        self.context.source.database.try_exists().is_ok_and(|exists| !exists)
    }

    /// Ends the capture of a closed file that [has left](Self::has_left). The stream stays. Capture's directory is
    /// removed, unless it holds something that the stream lacks.
    /// # Errors
    /// The application has gone on with a file that lacks its `-wal`, or has another's.
    pub fn finish_deleted(&self) -> Result<()> {
        // No cut can run before this returns, and the old rows must reach their stream's history.
        self.release(u64::MAX);
        // It reports that the file is gone.
        drop(self.finish());
        self.require_own_wal()?;
        if let Some(source) = self.shared.source() {
            source.remove_leftovers();
        }
        let mirror = self.shared.mirror.get();
        if let Some(mirror) = mirror {
            mirror.owner.close();
        }
        if let Some((mirror, setup)) = mirror.zip(self.context.setup.as_ref().filter(|setup| setup.root.is_some())) {
            let meta = Some(mirror.engine.meta().clone());
            let checksums = self.final_checksums(mirror);
            let has_moved = self.shared.source().is_some_and(|source| source.has_left())
                || self.shared.watched.get().is_some_and(|watched| watched.has_moved(&self.context));
            let predecessor = Predecessor { meta, checksums, has_moved, handling: self.context.handling() };
            lock(&setup.predecessors).insert(self.context.source.database.clone(), predecessor);
        }
        // The folder may have moved with the file, whose next capture needs it.
        *lock(&self.folder_lock) = None;
        let is_sent = mirror.is_none_or(|mirror| mirror.engine.pending_bytes() == 0);
        if is_sent && !self.context.mirror.lost().exists() && !self.context.is_running() {
            // The application may have removed it already.
            drop(std::fs::remove_dir_all(&self.context.folder));
        }
        Ok(())
    }

    /// Records at once that a new file has taken the name of this closed one. In an outage, [`Self::finish_deleted`]
    /// takes long, and a start after a crash would bring the old rows back.
    pub fn record_successor(&self) {
        let Some((mirror, file)) = self.shared.mirror.get().zip(Identity::at(&self.context.source.database)) else {
            return;
        };
        // After a failure, that start keeps the new file in `lost/`.
        drop(State::update(&self.context, |state| {
            if state.source != Some(file) {
                state.source = Some(file);
                state.replaces = self.final_checksums(mirror);
            }
        }));
    }

    /// Those of its last commit, and of the earlier ones at which an outage may have left its stream.
    fn final_checksums(&self, mirror: &Mirror) -> Vec<u64> {
        let mut checksums = vec![mirror.engine.last_commit().checksum];
        if mirror.engine.pending_bytes() > 0 {
            let acknowledged = mirror.engine.progress().acknowledged_lsn;
            checksums.extend(history::checksums_from(&self.context, acknowledged).take(IN_FLIGHT_COMMITS_MAX));
        }
        checksums
    }

    fn require_own_wal(&self) -> Result<()> {
        let text = match self.shared.source() {
            Some(source) if source.has_split.load(Ordering::SeqCst) => {
                "was renamed and opened at once, while its last commits were still in its -wal. The renamed file lacks \
                 them, so check or remove it. The next start restores this name from its stream. Use --leave-alone or \
                 --exclude for the names under which the program builds a database"
            }
            Some(source) if source.has_leaked.load(Ordering::SeqCst) => {
                "was replaced and opened at once, while its last commits were still in its -wal, which may have damaged \
                 the new file. The next start sets that aside, and restores the stream's database. Such a program needs \
                 --leave-alone"
            }
            _ => return Ok(()),
        };
        Err(self.context.error(Code::FileReplaced, text))
    }
}
