//! Follows one rollback journal, from its creation to its deletion.

use super::need::{Need, has_changed_page, is_unwritten_since};
use super::needed_log::NeededLog;
use super::state::{Changes, State};
use crate::formats::first_page::{HEADER_BYTES, change_counter, database_pages};
use crate::formats::journal_format::{Undo, free_leaves, has_header, super_journal, transaction_nonce};
use crate::formats::reserved::is_encrypted;
use crate::frontend::capture::platform::os::{Access, SHARED, Version};
use crate::frontend::capture::platform::{Files, Handle};
use std::io;
use std::sync::Arc;

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
enum Use {
    /// No transaction was seen yet.
    #[default]
    Fresh,
    /// The transaction with this nonce has not ended.
    Running(u32),
    /// The file outlasts its transactions, so any number of them can pass unseen.
    Kept,
}

/// What SQLite adds to the main database's path to name a super-journal: `-mj` and nine digits.
const SUPER_SUFFIX_BYTES: usize = 12;

/// What the next connection would do with the journal's transaction.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum Fate {
    #[default]
    Undo,
    /// The same after its writer has died. What that wrote to free pages stays.
    UndoAbandoned,
    /// Its writer has deleted its super-journal, and has died before this file.
    Keep,
    /// Its super-journal is in a place that capture cannot see.
    Unknown,
}

#[derive(Default)]
pub(super) struct Journal {
    pub file: Option<Arc<dyn Handle>>,
    usage: Use,
    pub fate: Fate,
    /// The database file may have been written under the transaction.
    pub has_written: bool,
    /// The journal's writer has closed it, so the journal explains no further write.
    pub is_closed: bool,
    /// Its writer may have died: the database was closed since its last write, or an earlier writer has closed this file.
    pub may_be_abandoned: bool,
    /// The database was written after it, as in a transaction that ends by deleting it rather than by clearing it.
    precedes_last_write: bool,
    /// The change counter cannot show a reuse of this journal, because its earlier value is not certain.
    /// The doubt ends once its first transaction's nonce is known.
    is_in_doubt: bool,
    /// With the database file at that comparison, if any write would change that.
    need: Need<Option<Version>>,
}

impl Journal {
    pub fn created(is_counter_checked: bool) -> Self {
        Self { is_in_doubt: !is_counter_checked, ..Self::default() }
    }

    pub fn doubt_counter(&mut self) {
        self.is_in_doubt |= self.usage == Use::Fresh;
    }

    /// Only a transaction that spills, or a further one, writes the journal after the database file.
    pub fn note_write(&mut self, state: &mut State) {
        self.may_be_abandoned |= self.is_closed;
        self.precedes_last_write = false;
        self.need.note_connection();
        self.need.note_new_pages();
        if self.has_written && self.is_in_doubt {
            state.miss();
        }
    }

    pub fn found(file: Arc<dyn Handle>, has_written: bool) -> Self {
        Self { file: Some(file), has_written, may_be_abandoned: true, ..Self::default() }
    }

    fn nonce(&self) -> io::Result<Option<u32>> {
        self.file.as_ref().map_or(Ok(None), |file| transaction_nonce(&**file))
    }

    /// Looks for a commit that has not deleted the journal.
    pub fn check(&mut self, files: &dyn Files, database: &dyn Handle, state: &mut State) -> io::Result<()> {
        self.is_in_doubt &= self.usage == Use::Fresh;
        let usage = self.nonce()?.map_or(Use::Kept, Use::Running);
        let is_hot = self.file.as_ref().map_or(Ok(false), |file| has_header(&**file))?;
        let fate = match &self.file {
            Some(file) if is_hot && database.other_lock(SHARED)? != Access::Exclusive => {
                match super_journal(&**file)? {
                    Some(path) if files.exists(&path) => Fate::Undo,
                    Some(path) if files.exists(&path[..path.len().saturating_sub(SUPER_SUFFIX_BYTES)]) => Fate::Keep,
                    Some(_) => Fate::Unknown,
                    None if self.is_closed && !file.is_deleted() => Fate::UndoAbandoned,
                    None => Fate::Undo,
                }
            }
            _ if usage == self.usage => self.fate,
            _ => Fate::Undo,
        };
        if std::mem::replace(&mut self.fate, fate) != fate {
            state.miss();
        }
        let covers_writes = is_hot || !self.has_written;
        match (self.usage, usage) {
            (Use::Running(_), _) if usage == self.usage && covers_writes => return Ok(()),
            (Use::Fresh | Use::Kept, Use::Kept) if !self.has_written => return Ok(()),
            // A comparison of the change counter shows whether this is the journal's first transaction.
            (Use::Fresh, Use::Running(_)) if covers_writes => state.change(&Changes::default()),
            _ => {
                state.miss();
                self.has_written = is_hot;
            }
        }
        self.usage = usage;
        Ok(())
    }

    /// Like [`Wal::check_need`](super::wal::Wal::check_need), for the journal of a writer that may have died. A transaction
    /// that is still running writes the database file again, which voids the result.
    pub fn check_need(&mut self, database: &dyn Handle, version: Option<Version>) -> io::Result<bool> {
        let Some(file) = self.file.as_deref() else { return Ok(false) };
        match self.need {
            Need::No | Need::Superseded => return Ok(false),
            Need::Yes(Some(known)) if version == Some(known) => {
                return Ok(!has_header(file)? && database.version()? == known);
            }
            _ => self.need = Need::Unknown,
        }
        if !self.may_be_abandoned || !has_header(file)? {
            return Ok(false);
        }
        if database.other_lock(SHARED)? != Access::Exclusive && !file.has_writer() {
            // A writer without locks may be about to commit by deleting it. That one has the database open.
            let is_needed = has_unfinished_writes(database, file, database.is_open_for_writing() == Some(false))?;
            if !file.is_deleted() {
                self.need = if is_needed { Need::Yes(version) } else { Need::No };
            }
        }
        Ok(false)
    }

    /// Whether its deletion has left a part of a dead writer's transaction in the database file.
    pub fn was_needed(&self, database: &dyn Handle) -> io::Result<bool> {
        Ok(match (self.need, self.file.as_deref()) {
            (Need::Yes(_), _) => true,
            (Need::Unknown, Some(file)) if self.may_be_abandoned && self.is_closed => {
                has_unfinished_writes(database, file, false)? && is_unwritten_since(database, file)?
            }
            _ => false,
        })
    }

    pub fn as_needed(&self) -> Option<NeededLog> {
        self.file.clone().filter(|_| matches!(self.need, Need::Yes(_))).map(NeededLog::Journal)
    }

    /// The database file was written, or may have been.
    pub fn supersede(&mut self) {
        self.need = Need::Superseded;
    }

    pub fn note_close(&mut self) {
        self.is_closed = true;
        self.need.note_connection();
    }

    pub fn note_database_close(&mut self) {
        // The writer may have died only now.
        self.need.note_new_pages();
        self.may_be_abandoned = true;
    }

    pub fn note_database_write(&mut self) {
        self.may_be_abandoned = self.is_closed;
        self.precedes_last_write = true;
    }

    /// Whether the database file is certain to need this deleted journal no more. A writer closes it and then deletes it,
    /// while it keeps the database open. `precedes_deletion` says that the database has been deleted since.
    pub fn has_ended_whole(&self, sees_closes: bool, precedes_deletion: bool) -> io::Result<bool> {
        // The next transaction may have opened a cleared journal just before both were deleted. Its writes cause no event.
        let may_be_reused = precedes_deletion && (!self.precedes_last_write || self.usage == Use::Kept);
        let is_orderly = sees_closes && !self.may_be_abandoned && !may_be_reused;
        Ok(self.is_closed && (is_orderly || !self.may_be_needed()?))
    }

    /// Whether it may have a transaction that is running, or that a recovery would undo.
    pub fn may_be_needed(&self) -> io::Result<bool> {
        let Some(file) = &self.file else { return Ok(true) };
        // The writer first, because it may make the journal hot just before it dies.
        Ok(file.has_writer() || has_header(&**file)?)
    }

    /// The changes of a deleted journal, if it has any. `counter` is the change counter before them.
    pub fn end(self, counter: u32) -> io::Result<Option<Changes>> {
        if !self.has_written && self.usage != Use::Kept {
            return Ok(None);
        }
        let is_only_use = self.usage == Use::Fresh || self.nonce()?.map(Use::Running) == Some(self.usage);
        Ok(Some(match self.named_pages(Some(counter))? {
            Some(changes) if is_only_use && changes.pages.contains(&1) => changes,
            _ => Changes::miss(),
        }))
    }

    /// What the transaction may have written, if it has begun to. That is a miss unless it follows `counter`.
    pub fn named_pages(&self, counter: Option<u32>) -> io::Result<Option<Changes>> {
        let Some(file) = &self.file else { return Ok(None) };
        let Some(undo) = Undo::read(&**file)? else { return Ok(None) };
        let mut changes = Changes::of_pages(undo.offsets.keys().copied().collect());
        changes.note_size(undo.pages);
        let mut page = vec![0; undo.page_size as usize];
        for (number, offset) in undo.offsets {
            // Its transaction has just ended by truncating it.
            if file.read_at(&mut page, offset)? < page.len() {
                return Ok(Some(Changes::miss()));
            }
            // The free list of an encrypted database cannot be read.
            if number == 1 && (counter.is_some_and(|counter| counter != change_counter(&page)) || is_encrypted(&page)) {
                return Ok(Some(Changes::miss()));
            }
            // The journal has the length of the file. SQLite journals no page that it adds to the database, even if the
            // file has that page already.
            if number == 1 {
                changes.note_size(database_pages(&page, undo.pages));
            }
            // SQLite reuses a free page without journaling it, but journals the trunk that lists it.
            changes.pages.extend(free_leaves(&page, undo.pages));
        }
        Ok(Some(changes))
    }
}

/// Whether the journal's transaction has written a part of the database. Unless its writer `is_dead`, one that has begun
/// its commit does not count.
fn has_unfinished_writes(database: &dyn Handle, journal: &dyn Handle, is_dead: bool) -> io::Result<bool> {
    // Its super-journal decides a transaction across several databases.
    let Some(undo) = Undo::read(journal)?.filter(|undo| !undo.has_super_journal) else { return Ok(false) };
    let mut header = [0; HEADER_BYTES];
    database.read_at(&mut header, 0)?;
    // Only a commit writes the first page. Encryption changes even a page that a rollback has restored.
    let may_be_whole = !is_dead && (is_encrypted(&header) || has_changed_page(database, journal, &undo, ..=1)?);
    Ok(!may_be_whole && has_changed_page(database, journal, &undo, ..)?)
}
