//! The frames that wait for the mirror, and what else the lock thread, the worker and the gate share.

use super::frames::Span;
use super::hold::Progress;
use super::index::Index;
use super::locks::Observation;
use super::mirror::Mirror;
use super::source::Source;
use crate::formats::wal_format::Chain;
use crate::local::engine::AppendFailed;
use crate::sys::guard::lock;
use std::collections::VecDeque;
use std::io::{self, PipeWriter};
use std::sync::atomic::Ordering;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, OnceLock};

/// Memory for copied frames. Further ones stay in the `-wal`, which cannot be reset until they are logged.
const COPIED_BYTES_MAX: u64 = 32 << 20;
/// The most that is copied at once, since the gate waits meanwhile.
const SPAN_BYTES_MAX: u64 = 8 << 20;
/// The most that a connection of the gate logs itself.
const DIRECT_BYTES_MAX: u64 = 256 << 10;

#[derive(Default)]
pub(super) struct Shared {
    pub queue: Mutex<Queue>,
    /// Wakes the worker.
    pub work: Condvar,
    /// Wakes the gate.
    pub logged: Condvar,
    pub mirror: OnceLock<Mirror>,
    /// Held by the thread that writes the mirror: the worker, or a connection of the gate.
    pub writing: Mutex<()>,
}

#[derive(Default)]
pub(super) struct Queue {
    /// `None` while no reader lock is held. Only a comparison finds the commits of that time.
    pub tail: Option<Tail>,
    /// Counts the tails, so that the lock thread of an earlier one ends.
    pub generation: u64,
    /// The last ticket that was issued.
    pub ticket: u64,
    /// Without the acknowledgements, which are the engine's.
    pub progress: Progress,
    /// The worker must not wait for more frames.
    pub is_urgent: bool,
    /// The gate has relayed a response while the source did not exist.
    pub responded_without_source: bool,
    pub is_finishing: bool,
}

/// Spans that one thread has taken to log, and the ticket that they complete.
pub(super) struct Taken {
    source: Arc<Source>,
    spans: VecDeque<Span>,
    ticket: u64,
}

impl Queue {
    pub fn take_spans(&mut self) -> Option<Taken> {
        let tail = self.tail.as_mut()?;
        Some(Taken { source: tail.source.clone(), spans: std::mem::take(&mut tail.spans), ticket: self.ticket })
    }
}

/// The frames after a comparison.
pub(super) struct Tail {
    source: Arc<Source>,
    cursor: Option<Chain>,
    /// The frames that the last checkpoint has copied, and the header that it left in the database file.
    checkpointed: Option<(u32, [u8; 100])>,
    pub spans: VecDeque<Span>,
    // Both include the span that the worker is logging.
    copied_bytes: u64,
    uncopied_spans: usize,
    /// Frames may have been missed.
    pub error: Option<io::Error>,
    /// Closing it wakes the lock thread.
    _cancel: PipeWriter,
}

impl Tail {
    pub fn new(source: Arc<Source>, cursor: Option<Chain>, cancel: PipeWriter) -> Self {
        Self {
            source,
            cursor,
            checkpointed: None,
            spans: VecDeque::new(),
            copied_bytes: 0,
            uncopied_spans: 0,
            error: None,
            _cancel: cancel,
        }
    }

    pub fn is_copied(&self) -> bool {
        self.uncopied_spans == 0
    }

    pub fn is_replaced(&self) -> bool {
        self.source.replaced().is_some()
    }

    /// Queues the frames up to `end`.
    fn advance(&mut self, end: Option<Chain>) -> io::Result<()> {
        // An empty `-wal` leaves the cursor alone, because a recovery can bring its old frames back.
        let Some(end) = end.filter(|end| Some(*end) != self.cursor) else { return Ok(()) };
        let mut span = Span::after(self.cursor, end, &*self.source.wal)?;
        if span.bytes() <= SPAN_BYTES_MAX.min(COPIED_BYTES_MAX - self.copied_bytes) {
            span.copy(&*self.source.wal)?;
            self.copied_bytes += span.bytes();
        } else {
            self.uncopied_spans += 1;
        }
        self.spans.push_back(span);
        self.cursor = Some(end);
        Ok(())
    }

    pub fn logged(&mut self, span: &Span) {
        if span.is_copied() {
            self.copied_bytes -= span.bytes();
        } else {
            self.uncopied_spans -= 1;
        }
    }

    fn database_header(&self) -> io::Result<[u8; 100]> {
        let mut header = [0; 100];
        self.source.database.read_at(&mut header, 0)?;
        Ok(header)
    }

    fn poll(&mut self) -> io::Result<Index> {
        // Read before the index, in which a checkpoint shows before it writes.
        let header = self.database_header()?;
        let index = self.source.index()?;
        match self.checkpointed {
            _ if index.attempted != index.backfilled => self.checkpointed = None,
            Some((backfilled, expected)) if backfilled == index.backfilled => {
                if header != expected {
                    self.source.is_overwritten.store(true, Ordering::SeqCst);
                    return Err(io::Error::other("the database file was overwritten"));
                }
            }
            _ => self.checkpointed = Some((index.backfilled, self.database_header()?)),
        }
        self.advance(index.end)?;
        Ok(index)
    }
}

impl Shared {
    /// Queues every published frame, so that `queue.ticket` covers it. `None` if that needs a comparison.
    pub fn poll(&self, queue: &mut Queue) -> Option<Observation> {
        let tail = queue.tail.as_mut().filter(|tail| tail.error.is_none())?;
        let before = tail.spans.len();
        let index = match tail.poll() {
            Ok(index) => index,
            Err(error) => {
                tail.error = Some(error);
                self.hurry(queue);
                return None;
            }
        };
        let is_copied = tail.is_copied();
        if tail.spans.len() > before {
            queue.ticket += 1;
            if !is_copied {
                self.hurry(queue);
            } else if before == 0 {
                self.work.notify_one();
            }
        }
        Some(Observation {
            frames: index.frames(),
            backfilled: index.backfilled,
            attempted: index.attempted,
            is_copied,
            is_first_write: false,
        })
    }

    /// Logs spans, and lets their responses go on. The caller holds `writing`.
    pub fn log(&self, mirror: &Mirror, Taken { source, spans, ticket }: Taken) -> Result<(), AppendFailed> {
        if !spans.is_empty() {
            // Otherwise a power loss could leave the source behind its stream.
            source.wal.sync_data()?;
        }
        for mut span in spans {
            mirror.log_span(&mut span, &*source.wal)?;
            if let Some(tail) = &mut lock(&self.queue).tail {
                tail.logged(&span);
            }
        }
        let mut queue = lock(&self.queue);
        queue.progress.logged_ticket = ticket;
        queue.progress.logged_lsn = mirror.engine.last_lsn();
        drop(queue);
        self.logged.notify_all();
        Ok(())
    }

    /// Logs a few frames on the caller's thread if the worker is idle, which saves two wake-ups. The caller has just
    /// polled, and found the source in place.
    pub fn log_or_hurry<'a>(&'a self, mut queue: MutexGuard<'a, Queue>) {
        let is_small =
            queue.tail.as_ref().is_some_and(|tail| tail.is_copied() && tail.copied_bytes <= DIRECT_BYTES_MAX);
        if is_small
            && let Ok(_writing) = self.writing.try_lock()
            && let Some(mirror) = self.mirror.get().filter(|mirror| mirror.engine.admit_write().is_ok())
            && let Some(taken) = queue.take_spans()
        {
            drop(queue);
            let Err(failed) = self.log(mirror, taken) else { return };
            queue = lock(&self.queue);
            // Only a comparison can find the frames that were taken.
            if let Some(tail) = &mut queue.tail {
                tail.error = Some(io::Error::other(failed.to_string()));
            }
        }
        self.hurry(&mut queue);
    }

    pub fn hurry(&self, queue: &mut Queue) {
        queue.is_urgent = true;
        self.work.notify_one();
    }
}
