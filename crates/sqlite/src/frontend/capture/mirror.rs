//! The mirror: a bound database that gets its commits from capture instead of a SQLite connection.

use super::context::{CaptureError, Context, Result};
use super::frames::Span;
use super::image::{Difference, Image};
use super::state::History;
use crate::formats::meta::Meta;
use crate::formats::wal_format::Transaction;
use crate::local::engine::open::open_meta;
use crate::local::engine::{AppendFailed, CommitShape, Engine, OpenError, OpenOptions, StopReason};
use crate::local::shared::Word;
use crate::remote::handover::watch::OwnerWatch;
use crate::remote::replicator::Replication;
use crate::remote::snapshot::Scheduler;
use highwater_client::Options as ClientOptions;
use highwater_disk::File;
use std::io;
use std::sync::Arc;

/// Recently logged pages that stay in memory. A page that is neither there nor in the mirror's file is logged whole.
const RECENT_BYTES: u64 = 8 << 20;

type Logged = std::result::Result<(), AppendFailed>;

pub(super) struct Mirror {
    pub engine: Arc<Engine>,
    pub replication: Arc<Replication>,
    pub snapshots: Arc<Scheduler>,
    history: History,
}

/// Writes every logged commit of a closed database into its file, even if it has stopped.
pub(super) fn recover(context: &Context, layout: &crate::local::engine::Layout) -> Result<Meta> {
    match Engine::open(context.disk.clone(), &layout.database, OpenOptions { timer: false, ..OpenOptions::default() }) {
        Ok(engine) => engine.close(),
        Err(OpenError::Reset { .. }) => {}
        // Catching up finishes a replacement that was interrupted.
        Err(OpenError::Missing { .. }) if open_meta(&*context.disk, layout)?.1.stop.is_some() => {}
        Err(error) => return Err(error.into()),
    }
    Ok(open_meta(&*context.disk, layout)?.1)
}

impl Mirror {
    /// Nothing is sent before the first commit or claim.
    pub fn open(context: &Context) -> Result<Self> {
        let history = History::open(context)?;
        let max_pending_bytes = context.options.max_pending_bytes;
        let options = OpenOptions { sync_close_ms: 0, max_pending_bytes, ..OpenOptions::default() };
        let engine = Engine::attach(context.disk.clone(), &context.mirror.database, options)?;
        engine.keep_recent_pages(RECENT_BYTES);
        let replication = Replication::start_with(engine.clone(), context.client())?;
        let owner = OwnerWatch::new(engine.clone(), ClientOptions::from_environment);
        let snapshots = Scheduler::new(engine.clone(), Box::new(ClientOptions::from_environment));
        let scheduler = snapshots.clone();
        replication.on_poll(Box::new(move |may_write| {
            owner.poll();
            if may_write {
                scheduler.poll();
            }
        }));
        let last = engine.last_commit();
        history.record(last.lsn, &[last.checksum.to_le_bytes()]);
        Ok(Self { engine, replication, snapshots, history })
    }

    pub fn is_claimed(&self) -> bool {
        self.engine.shared.get(Word::Claimed) != 0
    }

    pub fn require_running(&self, context: &Context) -> Result<()> {
        let reason = self.engine.stop_reason().or_else(|| self.engine.corruption());
        reason.map_or(Ok(()), |reason| Err(Self::error(context, AppendFailed::Stopped(reason))))
    }

    pub fn error(context: &Context, failed: AppendFailed) -> CaptureError {
        match failed {
            AppendFailed::Stopped(StopReason { code, text }) => {
                context.error(code.as_str(), format!("is no longer replicated: {text}"))
            }
            AppendFailed::Full => context.error("disk_full", "cannot be captured until its disk has more space"),
            AppendFailed::LeavesWal => context.error("journal_mode", "has left WAL mode, and cannot be captured"),
            AppendFailed::PageSize { .. } => context.error("page_size", "has a new page size; capture it to a new URL"),
            other => context.error("io", format!("cannot be captured: {other}")),
        }
    }

    /// Log bytes that are not in the mirror's file yet.
    pub fn checkpoint_lag_bytes(&self) -> u64 {
        let end = self.engine.confirmed_end();
        end.since(self.engine.meta().checkpoint.position)
    }

    pub fn checkpoint(&self) -> io::Result<()> {
        if self.checkpoint_lag_bytes() == 0 { Ok(()) } else { self.engine.replay_log() }
    }

    pub fn compare(&self, context: &Context, image: &Image) -> io::Result<Difference> {
        self.checkpoint()?;
        image.compare(context, &*self.engine.database(), self.engine.last_commit())
    }

    pub fn log_difference(&self, image: &Image, difference: &Difference) -> Logged {
        image.sync()?;
        let pages = &difference.pages;
        if !pages.is_empty() {
            let shape = CommitShape { page_size: image.source.page_size, pages_after: image.pages, pages };
            self.engine.append_commit(shape, &mut |at, page| image.read(pages[at], page))?;
            self.engine.confirm();
            self.history.record(self.engine.last_lsn(), &[difference.checksum.to_le_bytes()]);
        }
        Ok(())
    }

    fn log_transaction(&self, transaction: Transaction, read: &impl Fn(u32, &mut [u8]) -> io::Result<()>) -> Logged {
        let Transaction { frames, pages_after, end } = transaction;
        let (pages, frames): (Vec<_>, Vec<_>) = frames.into_iter().unzip();
        let shape = CommitShape { page_size: end.page_size, pages_after, pages: &pages };
        self.engine.append_commit(shape, &mut |at, page| read(frames[at], page))?;
        self.engine.confirm();
        Ok(())
    }

    /// Logs each transaction as one commit. The caller has synced the `-wal`.
    pub fn log_span(&self, span: &mut Span, wal: &dyn File) -> Logged {
        let first_lsn = self.engine.last_lsn() + 1;
        let mut checksums = Vec::new();
        while let Some(transaction) = span.next_transaction(wal)? {
            self.log_transaction(transaction, &|frame, page| span.read_page(wal, frame, page))?;
            checksums.push(self.engine.last_commit().checksum.to_le_bytes());
        }
        self.history.record(first_lsn, &checksums);
        Ok(())
    }
}

impl Drop for Mirror {
    fn drop(&mut self) {
        self.engine.close();
    }
}
