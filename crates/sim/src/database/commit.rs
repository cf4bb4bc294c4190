//! Simulates an application's use of a replicated SQLite database: the transactions, syncs and checkpoints that the VFS
//! would pass to the engine.

use super::{Context, Database, pages};
use crate::swarm::chance;
use highwater_base::{Millis, Random};
use highwater_disk::File;
use highwater_sqlite::engine::{AppendFailed, CommitShape, Engine, Refused, StopCode, StopReason};
use highwater_sqlite::replicator::machine::Event;
use std::io;
use std::sync::Arc;

/// Bytes of the largest database.
const DATABASE_BYTES_MAX: u32 = 96 << 10;

impl Database {
    /// Runs one transaction. It is admitted and logged, and then either confirmed or truncated like a failed commit.
    pub fn commit(&mut self, context: &mut Context<'_>) {
        let Some(engine) = self.engine.clone() else { return };
        if let Err(refused) = engine.admit_write() {
            if matches!(refused, Refused::BacklogFull { .. }) {
                context.trace.cover("a backlog was full");
            }
            context.trace.note(context.now_ms, format_args!("{} may not write: {}", self.name(), refused.code()));
            return;
        }
        engine.set_simulated_time(Millis(context.server_time.0.saturating_add_signed(self.clock_error_ms)));
        let before = self.model(context.oracle).current();
        let pages_max = DATABASE_BYTES_MAX / self.page_size;
        let transaction = pages::transaction(&before, self.page_size, pages_max, &mut self.random);
        let shape = CommitShape {
            page_size: self.page_size,
            pages_after: transaction.after.len() as u32,
            pages: &transaction.pages,
        };
        let mut read_page = |index: usize, buffer: &mut [u8]| -> io::Result<()> {
            let page = &transaction.after[transaction.pages[index] as usize - 1];
            buffer.copy_from_slice(page);
            Ok(())
        };
        if let Err(failed) = engine.append_commit(shape, &mut read_page) {
            context.trace.note(context.now_ms, format_args!("{} failed to commit: {failed}", self.name()));
            if matches!(failed, AppendFailed::Full) {
                context.trace.cover("a database's disk was full");
            }
            if matches!(failed, AppendFailed::Stopped(_)) {
                // The truncation failed too. The next start determines whether the record is committed.
                self.model(context.oracle).logged(transaction.after);
            }
            return;
        }
        let lsn = self.model(context.oracle).logged(transaction.after.clone());
        if chance(&mut self.random, 40) {
            let cut = engine.cut().is_ok();
            context.trace.note(context.now_ms, format_args!("{} cut commit {lsn} off: {cut}", self.name()));
            if cut {
                self.model(context.oracle).cut();
            }
            return;
        }
        if chance(&mut self.random, 10) {
            // The process dies between the record and its confirmation.
            context.trace.note(context.now_ms, format_args!("{} stops before it confirms {lsn}", self.name()));
            self.crash(crate::crash::CrashKind::Process);
            return;
        }
        engine.confirm();
        self.standby = false;
        self.has_written = true;
        self.model(context.oracle).confirmed();
        let pages = transaction.pages.len();
        context.trace.note(context.now_ms, format_args!("{} commit {lsn}, {pages} pages", self.name()));
        if chance(&mut self.random, 300) {
            self.sync(context);
        }
        self.step(Event::Wanted, context);
    }

    /// The sync of `synchronous=FULL`, or the timer's.
    pub fn sync(&mut self, context: &mut Context<'_>) {
        let Some(engine) = self.engine.clone() else { return };
        if engine.sync_log().is_ok() {
            self.model(context.oracle).synced();
        }
    }

    /// A complete checkpoint, in SQLite's order: sync the log, write, truncate and sync the file, then release the log.
    pub fn checkpoint(&mut self, context: &mut Context<'_>) {
        let Some(engine) = self.engine.clone() else { return };
        if engine.stop_reason().is_some() || engine.sync_log().is_err() {
            return;
        }
        self.model(context.oracle).synced();
        let done = self.write_file(&engine, context);
        context.trace.note(context.now_ms, format_args!("{} checkpoint: {done:?}", self.name()));
    }

    fn write_file(&mut self, engine: &Arc<Engine>, context: &mut Context<'_>) -> io::Result<()> {
        let image = self.model(context.oracle).current();
        let (file, size) = (engine.database(), u64::from(self.page_size));
        let held = self.file_image.take();
        for (index, page) in image.iter().enumerate() {
            let same = held.as_ref().and_then(|held| held.get(index)).is_some_and(|held| Arc::ptr_eq(held, page));
            if !same {
                file.write_at(page, index as u64 * size)?;
            }
        }
        file.set_length(image.len() as u64 * size)?;
        if chance(&mut self.random, 100) {
            // An interrupted checkpoint: the file is written but not synced, and the log is kept.
            return Ok(());
        }
        sync_file(&*file, engine)?;
        engine.checkpointed(engine.confirmed_end())?;
        self.file_image = Some(image);
        Ok(())
    }

    /// Chooses the application's next action.
    pub fn act(&mut self, quiet: bool, context: &mut Context<'_>) {
        let Some(progress) = self.engine.as_ref().map(|engine| engine.progress()) else { return };
        // A standby only reads for a while, and never writes in the middle of catching up.
        if self.standby && (progress.acknowledged_lsn < progress.last_lsn || chance(&mut self.random, 700)) {
            return;
        }
        if quiet || self.reads_only {
            if self.random.below(4) == 0 {
                self.synced(context);
            }
            return;
        }
        match self.random.below(20) {
            0..=12 => self.commit(context),
            13..=14 => self.checkpoint(context),
            15 => {
                if let Some(engine) = self.engine.clone() {
                    engine.tick();
                    if engine.stop_reason().is_none() {
                        self.model(context.oracle).synced();
                    }
                }
            }
            16..=18 => self.synced(context),
            _ => {
                self.back_up(context.oracle);
                self.publish_snapshot(context);
            }
        }
    }
}

/// Syncs the database file. After a failure its contents are unknown, so the database must be reopened.
fn sync_file(file: &dyn File, engine: &Engine) -> io::Result<()> {
    let result = file.sync_data();
    if let Err(error) = &result {
        engine.stop(StopReason::new(StopCode::LogFailed, format!("the database file cannot be synced: {error}")));
    }
    result
}
