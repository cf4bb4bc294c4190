//! Keeps a commit that replaces rows from its stream until the other databases are replicated.
//!
//! The program may have copied those rows into one of them. If the commit came first, the loss of the machine would
//! leave them under no name.

use super::{Logged, Mirror, ReadPage};
use crate::formats::first_page::used_bytes;
use crate::frontend::capture::decide::contents::Contents;
use crate::frontend::capture::mirror::state::State;
use crate::frontend::capture::setup::ReplacementGuard;
use crate::local::engine::{Ceiling, CommitShape, Engine, Turns};
use crate::sys::guard::lock;
use std::io;
use std::sync::{Arc, MutexGuard};

/// The first commit of a database that replaces rows, and that its stream lacks.
#[derive(Debug, Clone, Copy)]
#[non_exhaustive]
pub struct UnsentReplacement {
    /// The stream has every commit before it.
    pub is_next: bool,
    /// It or another unsent commit may have brought the rows of another database.
    pub may_have_gain: bool,
}

impl Mirror {
    /// Sends a commit after this one only while the guard awaits nothing. A mirror keeps its first guard.
    pub fn send_in_turn(&self, guard: Arc<dyn ReplacementGuard>, commit: u64) {
        let limit = move |engine: &Engine| take_due_turn(engine, &*guard).sendable_lsn(guard.awaited_bytes().is_some());
        self.engine.ceilings.turn.get_or_init(|| Ceiling::at(commit, limit));
    }

    /// Until the stream has this commit, it holds at most an earlier file of this name.
    pub fn set_file_lsn(&self, lsn: u64) {
        self.turns().file_lsn = lsn;
    }

    pub fn is_file_sent(&self) -> bool {
        self.engine.progress().acknowledged_lsn >= self.turns().file_lsn
    }

    pub fn unsent_replacement(&self) -> Option<UnsentReplacement> {
        let acknowledged_lsn = self.engine.progress().acknowledged_lsn;
        let turns = *self.turns();
        let lsn = turns.first_unsent_replacement(acknowledged_lsn)?;
        Some(UnsentReplacement {
            is_next: lsn <= acknowledged_lsn + 1,
            may_have_gain: turns.gain_lsn > acknowledged_lsn,
        })
    }

    fn turns(&self) -> MutexGuard<'_, Turns> {
        lock(&self.engine.ceilings.turns)
    }

    /// Keeps the copy that `log` adds from its stream until it is its turn.
    pub fn hold_copy_back<T>(&self, log: impl FnOnce() -> T) -> T {
        self.note_gain();
        self.hold_back(log)
    }

    /// Precedes the logging of that commit.
    fn note_gain(&self) {
        let lsn = self.engine.last_lsn() + 1;
        self.turns().gain_lsn = lsn;
    }

    fn hold_back<T>(&self, log: impl FnOnce() -> T) -> T {
        let last_lsn = self.engine.last_lsn();
        let Some(guard) = self.context.overwrite_guard().filter(|_| self.turns().request(last_lsn + 1)) else {
            return log();
        };
        // Without this record, a start after a crash would send it like any other commit.
        drop(State::update(&self.context, |state| state.replacement = Some(last_lsn + 1)));
        self.send_in_turn(guard.clone(), last_lsn);
        take_due_turn(&self.engine, &**guard);
        let logged = log();
        let last_lsn = self.engine.last_lsn();
        self.turns().forget_after(last_lsn);
        logged
    }

    /// Logs a commit of any origin, and holds it back if it removes many rows.
    pub(super) fn commit(&self, shape: CommitShape<'_>, read: ReadPage<'_>) -> Logged {
        // Without a gate, the program confirms the later commits at once. Holding them back would risk more.
        let has_gate = self.context.setup.as_ref().is_some_and(|setup| setup.has_gate);
        if !has_gate || self.context.overwrite_guard().is_none() {
            self.note_gain();
            return self.append(shape, read);
        }
        let (contents, page_bytes) = (self.contents()?, u64::from(shape.page_size));
        let mut change = contents.unchanged(shape.pages.len() as u64 * page_bytes);
        if shape.pages.first() == Some(&1) {
            let mut first_page = vec![0; shape.page_size as usize];
            read(0, &mut first_page)?;
            change.used_bytes = used_bytes(&first_page, u64::from(shape.pages_after) * page_bytes);
        }
        if contents.may_gain_rows(change) {
            self.note_gain();
        }
        // A program that is deleting the database's folder fails if a file appears there.
        if contents.loses_many_rows(change) && self.context.file_in_place().is_some() {
            self.hold_back(|| self.append(shape, read))?;
        } else {
            self.append(shape, read)?;
        }
        *lock(&self.contents) = Some(contents.after(change));
        Ok(())
    }

    fn contents(&self) -> io::Result<Contents> {
        if let Some(contents) = *lock(&self.contents) {
            return Ok(contents);
        }
        // Nothing was logged since the mirror was opened, so its file is current.
        let base = self.base();
        let mut first_page = vec![0; base.page_size as usize];
        base.read(1, &mut first_page)?;
        Ok(Contents::of(used_bytes(&first_page, u64::from(base.at.pages) * u64::from(base.page_size))))
    }
}

fn take_due_turn(engine: &Engine, guard: &dyn ReplacementGuard) -> Turns {
    let _taking = lock(&engine.ceilings.taking_turn);
    let acknowledged_lsn = engine.meta().acknowledged_lsn;
    let is_due = lock(&engine.ceilings.turns).take_due(acknowledged_lsn);
    if is_due {
        guard.note_overwrite();
    }
    *lock(&engine.ceilings.turns)
}
