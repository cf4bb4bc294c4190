//! Lets a lasting connection close as it would without capture, and continues afterwards.
//!
//! After that close the source is *released*: it is only watched, so the program can copy or replace it. It is followed
//! again when SQLite opens it, or after a second.

use super::{Done, Worker};
use crate::frontend::capture::context::Result;
use crate::frontend::capture::evidence::Evidence;
use crate::frontend::capture::handling::{Handling, Signs};
use crate::frontend::capture::image::Image;
use crate::frontend::capture::machine::Input;
use crate::frontend::capture::mirror::Mirror;
use crate::frontend::capture::resized::is_resized;
use crate::frontend::capture::source::{Relock, Source};
use crate::frontend::capture::state::State;
use crate::frontend::capture::tail::Yield;
use crate::frontend::capture::watching::{self, Watched};
use crate::frontend::capture::write_counter::WriteCounter;
use crate::sys::guard::lock;
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

/// Connections that come and go would each have a `-wal` of their own, and each missed one costs a comparison.
pub(super) const LASTING_MIN: Duration = Duration::from_millis(500);
/// Once a close has cost a comparison, a connection must last a second for so many bytes of the database. That keeps
/// slow comparisons rare.
const BYTES_PER_SECOND_LASTED: u64 = 16 << 20;
/// Following creates the `-wal` and the `-shm`, which must not get in the way of what the program does after its close.
const RELEASE_TIME: Duration = Duration::from_secs(1);
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);
const CLOSE_POLL: Duration = Duration::from_millis(1);

pub(super) struct Released {
    /// Set while the mirror has exactly the commits that preceded the close.
    drained: Option<Yield>,
    at: Instant,
}

impl Worker {
    fn has_lasting_connection(&self, source: &Source) -> bool {
        source.sample_connections().is_ok_and(|lasted| lasted >= Some(self.lasting_min))
    }

    fn may_yield(&self, source: &Source) -> bool {
        // A file that the command line names cannot be replaced anyway. The program of a switched one expects a
        // rollback journal, and so need not keep the lock that guards a `-wal`.
        self.context.root().is_some()
            && self.context.handling() == Handling::Followed
            && !source.had_unlocked_writer.load(Ordering::SeqCst)
            && self.has_lasting_connection(source)
            && WriteCounter::is_available()
    }

    /// Whether maintenance would drop or retake the locks. No event shows that a connection has opened, or was killed.
    pub fn has_outdated_locks(&self) -> bool {
        match &self.source {
            Some(source) if source.has_yielded() => source.is_shielded() || !self.has_lasting_connection(source),
            Some(source) => self.may_yield(source),
            None => false,
        }
    }

    pub(super) fn update_locks(&self, source: &Arc<Source>) -> io::Result<()> {
        // Without a tail, nothing stands in for the locks.
        let is_following = lock(&self.shared.queue).machine.is_following();
        if source.has_yielded() && (!is_following || self.has_outdated_locks()) {
            self.end_yield(source)?;
        }
        if is_following && !source.has_yielded() && self.may_yield(source) { self.begin_yield(source) } else { Ok(()) }
    }

    fn begin_yield(&self, source: &Arc<Source>) -> io::Result<()> {
        // The release needs it, and the name may hold another file by then.
        if let Ok(watched) = Watched::open(&self.context, source.identities[0])
            && !source.has_left()
        {
            self.shared.watched.get_or_init(|| watched);
        }
        source.forget_shield();
        // The watch comes first, so that no lock is lost unseen after the check.
        let counter = WriteCounter::start(source);
        let Some(counter) = counter.filter(|_| self.shared.watched.get().is_some() && source.are_connections_locked())
        else {
            source.decline_to_yield();
            return Ok(());
        };
        let mut queue = lock(&self.shared.queue);
        let writes = counter.read();
        source.mark_index()?;
        let position = source.index()?.position();
        // It queues the frames up to that position, and shows that the paths above led to the source's files.
        let is_ready = queue.evidence() == Evidence::Explained && position.is_marked;
        let Some(tail) = queue.tail.as_mut().filter(|_| is_ready) else { return Ok(()) };
        tail.yielded = Some(Yield::new(counter, writes, position));
        source.yield_locks()
    }

    /// Retakes the locks. Returns `false` if the source must be released instead, which the next comparison does.
    pub(super) fn end_yield(&self, source: &Source) -> io::Result<bool> {
        if !source.has_yielded() {
            return Ok(true);
        }
        let mut queue = lock(&self.shared.queue);
        let relock = source.relock()?;
        // This poll checks the last moments without the locks.
        queue.poll();
        let has_gap = queue.tail.as_ref().and_then(|tail| tail.yielded.as_ref()).is_some_and(Yield::has_gap);
        if relock != Relock::Locked || has_gap || !source.index()?.is_marked {
            queue.step(Input::Interrupted(Evidence::DatabaseChanged));
            return source.yield_locks().map(|()| false);
        }
        if let Some(tail) = &mut queue.tail {
            tail.yielded = None;
        }
        Ok(true)
    }

    /// Precedes a comparison, so every queued frame is logged.
    pub(super) fn relock_or_release(&mut self) -> Result<()> {
        let Some(source) = self.source.clone() else { return Ok(()) };
        let is_locked = self.end_yield(&source)?;
        if is_locked {
            return Ok(());
        }
        let started = Instant::now();
        while source.is_closing()? && started.elapsed() < CLOSE_TIMEOUT {
            std::thread::sleep(CLOSE_POLL);
        }
        self.require_in_place()?;
        // Its further commits would show in no file that can be watched.
        if !source.has_sidecars() && source.is_attached()? {
            return Err(io::Error::other("a connection still uses its deleted -wal or -shm").into());
        }
        let is_spent = source.are_sidecars_spent()?;
        *lock(&self.shared.signs) = Signs::default();
        let mut queue = lock(&self.shared.queue);
        let drained = queue.tail.take().and_then(|tail| tail.yielded).filter(|it| it.is_drained && is_spent);
        queue.idle_rounds = 0;
        self.released = Some(Released { drained, at: Instant::now() });
        self.source = None;
        self.shared.set_source(None);
        self.shared.logged.notify_all();
        Ok(())
    }

    /// Whether a released source is to be followed again. One that the program has taken out of shared WAL mode becomes
    /// an ordinary watched file.
    pub(super) fn review_released(&mut self) -> Result<bool> {
        let Some((released, watched)) = self.released.as_ref().zip(self.shared.watched.get()) else { return Ok(false) };
        let handling = watching::observe(&self.context, Some(watched), &self.shared.signs);
        let has_left_wal = self.context.has_rollback_journal() || is_resized(&self.context, &self.context.source);
        self.require_in_place()?;
        if has_left_wal || handling == Handling::AlwaysWatched {
            State::set_handling(&self.context, Handling::Watched)?;
            self.released = None;
            return Ok(false);
        }
        // The deletion of the old `-shm` is among the signs too.
        let is_open = handling.is_followed() && self.context.source.sidecar("-shm").exists();
        Ok((is_open || released.at.elapsed() >= RELEASE_TIME) && !watched.is_locked_exclusively())
    }

    /// Makes the mirror equal to a source that is released, or was until this job.
    pub(super) fn compare_released(&mut self, mirror: &Mirror) -> Result<Done> {
        let watched = self.shared.watched.get().expect("it was opened before the yield");
        let mut image = match &self.source {
            Some(source) => Image::take(source)?,
            None => watched.read(&self.context)?.in_pages_of(&self.context, mirror.engine.page_size())?,
        };
        self.require_in_place()?;
        let is_indexed = self.source.as_ref().is_some_and(|source| source.index().is_ok_and(|index| index.is_built));
        let released = self.released.as_mut().expect("the source was released");
        // Tested after the image was taken, whose own checks show any later write.
        let is_known = released.drained.as_ref().is_some_and(Yield::is_file_known);
        if is_known && (image.end.is_none() || is_indexed) {
            // With `synchronous=OFF`, the close has not synced the frames that it moved.
            image.sync()?;
            // Nothing was checkpointed since, so a new `-wal` has each later commit.
            image.end = None;
        } else {
            released.drained = None;
            watching::log_changes(&self.context, mirror, &image)?;
            let bytes = u64::from(image.pages) * u64::from(image.page_size);
            self.lasting_min = LASTING_MIN + Duration::from_secs(bytes / BYTES_PER_SECOND_LASTED);
        }
        if let Some(reading) = image.reading() {
            lock(&self.shared.signs).had_private_wal |= reading.has_private_wal();
            return Ok(Done::Watched(Box::new(reading.marks.clone()), mirror.engine.last_lsn()));
        }
        self.released = None;
        Ok(Done::Compared(Box::new(image)))
    }
}
