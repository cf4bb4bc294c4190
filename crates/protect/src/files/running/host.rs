//! Gives the cuts the real directory, databases and store.

use super::reader::OsReader;
use super::shared::{Members, Membership, Shared};
use crate::config::FilesConfig;
use crate::error::{Error, Result};
use crate::files::catalog::{Catalog, Change, Cut};
use crate::files::cut::{Host, Inbox, Lag, Note, Pending};
use crate::files::entry::{Content, Stat};
use crate::files::local::deleted_databases;
use crate::files::name::Name;
use crate::files::provisional::Unsent;
use crate::files::store::writer::Writer;
use crate::files::stream_ends::last_commits;
use crate::files::summary::Summary;
use crate::files::system::now_ms;
use crate::member::Database;
use crate::tree::exclude::is_excluded;
use highwater_base::Lock as _;
use highwater_sqlite::capture::Started;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::time::{Duration, Instant};

/// A ticket would lock a database that was written this recently, and is still being created.
const CREATION_GAP: Duration = Duration::from_millis(100);
/// A stopped program may hold a lock that a note waits for, and stays stopped meanwhile.
const PAUSED_NOTE_MAX: Duration = Duration::from_millis(250);

pub(super) struct OsHost {
    pub shared: Arc<Shared>,
    pub members: Arc<dyn Members>,
    pub writer: Arc<Writer>,
    /// That of the current cut.
    pub reader: OsReader,
    pub config: FilesConfig,
    /// The databases that have left, and that no note of a cut has named yet.
    pub departed: Vec<Name>,
}

impl OsHost {
    fn may_take_ticket(&self, database: &Database) -> bool {
        let idle = || database.name.file.metadata().ok()?.modified().ok()?.elapsed().ok();
        database.capture.logged_commit() > 0
            || self.shared.barrier.is_awaited()
            || idle().is_none_or(|it| it >= CREATION_GAP)
    }
}

/// The commits of a note.
#[derive(Clone)]
pub(super) struct Commits {
    logged: Vec<(Arc<Database>, u64)>,
    /// The program may have made further ones in these databases, whose captures have paused or not begun.
    doubtful: Vec<Name>,
}

/// No earlier state of the directory lacks a database that the start has found, so no cut waits for it.
fn is_first_upload(Database { capture, .. }: &Database) -> bool {
    capture.started() == Started::Uploading && capture.acknowledged_commit() == 0
}

impl Host for OsHost {
    type Commits = Commits;
    type Reader = OsReader;

    fn reader(&mut self) -> &mut OsReader {
        &mut self.reader
    }

    fn latest_ms(&self) -> u64 {
        now_ms().max(self.writer.store.server_time_ms().unwrap_or(0))
    }

    fn sleep(&mut self, ms: u64) {
        std::thread::sleep(Duration::from_millis(ms));
    }

    fn inbox<T>(&mut self, use_it: impl FnOnce(&mut Inbox) -> T) -> T {
        self.shared.barrier.inbox(use_it)
    }

    fn note(&mut self) -> Note<Self::Commits> {
        let Membership { all, awake, departed, is_failing, postponed } = self.members.refresh();
        let name_of = |file: &Path| Name::within(&self.shared.barrier.disk.root, file);
        let tickets = Vec::from_iter(
            awake.iter().map(|it| self.may_take_ticket(it).then(|| it.capture.ticket_without_response())),
        );
        let deadline = self.reader.is_paused().then(|| Instant::now() + PAUSED_NOTE_MAX);
        let await_logged = |Database { capture, .. }: &Database, ticket| match deadline {
            Some(deadline) => capture.await_logged_until(ticket, deadline),
            None => capture.await_logged(ticket),
        };
        // As a file, such a database would displace the one that had its name, whose rows may be nowhere else yet.
        let mut databases = BTreeSet::from_iter(postponed.iter().filter_map(|it| name_of(it)));
        let mut is_complete = !is_failing && postponed.is_empty();
        for (database, ticket) in awake.iter().zip(tickets) {
            let is_logged = !is_failing && ticket.is_some_and(|ticket| await_logged(database, ticket));
            if !is_logged {
                is_complete = false;
                databases.extend(name_of(&database.name.file));
            }
        }
        let commits = Commits {
            logged: awake.iter().map(|it| (it.clone(), it.capture.logged_commit())).collect(),
            doubtful: if is_failing { Vec::new() } else { databases.iter().cloned().collect() },
        };
        // Any other member only looks like a database, and is stored as a file.
        let captured = all.iter().filter(|it| it.capture.logged_commit() > 0 || !it.name.is_in_directory());
        databases.extend(captured.filter_map(|it| name_of(&it.name.file)));
        let mut departed = Vec::from_iter(departed.iter().filter_map(|it| name_of(it)));
        departed.append(&mut self.departed);
        Note { databases, departed, commits, is_complete, is_failing }
    }

    fn release(&mut self, commits: &Self::Commits) {
        for (database, commit) in &commits.logged {
            database.capture.release(*commit);
        }
    }

    fn is_replicated(&self, commits: &Self::Commits) -> bool {
        // The stream of a database that has left gets no further commit.
        let has_left = |database| !self.members.all().iter().any(|it| Arc::ptr_eq(it, database));
        commits.logged.iter().all(|(it, commit)| it.capture.acknowledged_commit() >= *commit || has_left(it))
    }

    fn unsent(&self, Commits { logged, doubtful }: &Self::Commits) -> Vec<Unsent> {
        let known = logged.iter().filter(|(it, _)| !is_first_upload(it)).filter_map(|(it, needed)| {
            let database = Name::parse(it.name.relative.as_bytes())?;
            Some(Unsent { database, stored: it.capture.acknowledged_commit(), needed: *needed })
        });
        known.filter(|it| it.stored < it.needed).chain(doubtful.iter().cloned().map(Unsent::unknown)).collect()
    }

    fn awaits_first_upload(&self, commits: &Self::Commits) -> bool {
        commits.logged.iter().any(|(database, commit)| *commit > 0 && is_first_upload(database))
    }

    fn note_if_later(&mut self, commits: &Self::Commits) -> Option<Note<Self::Commits>> {
        let mut later = self.note();
        self.departed = std::mem::take(&mut later.departed);
        let is_new = |(database, commit): &(Arc<Database>, u64)| {
            let noted = commits.logged.iter().find(|(other, _)| Arc::ptr_eq(other, database));
            *commit > noted.map_or_else(|| database.capture.acknowledged_commit(), |(_, noted)| *noted)
        };
        (!later.is_complete || later.commits.logged.iter().any(is_new)).then_some(later)
    }

    fn last_commits(&self, databases: BTreeSet<&Name>) -> BTreeMap<Name, u64> {
        last_commits(|| self.members.all(), &databases)
    }

    fn stat(&mut self, name: &Name) -> io::Result<Option<Stat>> {
        let barrier = &self.shared.barrier;
        let stat = barrier.disk.stat(name)?;
        if let Some(stat) = stat {
            barrier.move_warnings.check_stored(&barrier.disk, name, stat.stamp.inode);
        }
        Ok(stat)
    }

    fn list(&mut self, folder: &Name) -> io::Result<Vec<Name>> {
        let barrier = &self.shared.barrier;
        // A long scan must not look like an outage to the gate.
        barrier.activity.progress.fetch_add(1, SeqCst);
        barrier.watch(folder)?;
        let names = barrier.disk.list(folder, &mut Vec::new())?;
        barrier.note_listing(folder, &names);
        Ok(names)
    }

    fn read_link(&mut self, name: &Name) -> io::Result<Vec<u8>> {
        self.shared.barrier.disk.read_link(name)
    }

    fn lag(&self, name: &Name) -> Lag {
        if !is_excluded(&self.config.logs, name.path()) {
            Lag::Nothing
        } else if self.config.has_default_logs() {
            Lag::AppendedText
        } else {
            Lag::Everything
        }
    }

    fn keep(&mut self, content: &Content) -> bool {
        content.chunks().iter().all(|chunk| self.writer.keep(&self.reader.lease, chunk.id))
    }

    fn record_deletions(&mut self, names: Vec<Name>) {
        if names.is_empty() {
            return;
        }
        // A scan may have found them, without an event.
        let barrier = &self.shared.barrier;
        barrier.inbox(|inbox| {
            let mut journal = barrier.journal.locked();
            names.into_iter().for_each(|name| journal.note_event(name, inbox.next_pass() - 1));
        });
        self.shared.record_deletions();
    }

    fn report(&mut self, catalog: &Catalog, pending: &Pending) {
        let summary = Summary::of(&self.shared.url, catalog, pending, self.config.may_pause);
        let is_protected = summary.condition.is_none();
        let before = self.shared.summary.locked().replace(summary);
        // Invariant 8: `db status` must know before a response passes.
        if !is_protected && before.is_none_or(|before| before.condition.is_none()) {
            self.shared.publish();
        }
    }

    /// Invariant 10: the files of a lost mount look deleted, and new ones would go to the disk beneath it.
    fn require_in_place(&self) -> Result<()> {
        if !self.shared.is_in_place() {
            return Err(Error::DirectoryReplaced(self.shared.barrier.disk.root.clone()));
        }
        let barrier = &self.shared.barrier;
        match barrier.mounts.locked().find_change(&barrier.disk) {
            Some(mount) => Err(Error::MountChanged(mount.clone())),
            None => Ok(()),
        }
    }

    fn append(&mut self, cut: &Cut) -> Result<()> {
        let mut announcement = self.shared.announcement.locked();
        announcement.precede(cut);
        let offset = self.writer.end();
        let mut folder = self.shared.folder.locked();
        folder.begin_cut(cut, offset);
        let lines = self.shared.barrier.journal.locked().take_back(cut);
        folder.append_to_journal(&lines);
        if !folder.exists() && cut.changes.iter().any(|change| matches!(change, Change::Put(..))) {
            // On a full disk, storing the files matters more. The next cut tries again.
            drop(folder.save(true));
        }
        drop(folder);
        self.writer.append(std::slice::from_ref(cut))?;
        let mut deleted = self.shared.barrier.deleted_databases.locked();
        let mut has_changed = false;
        for change in &cut.changes {
            has_changed |= match change {
                Change::DeleteDatabase(name, _) => deleted.insert(name.clone()),
                Change::ForgetDeletion(name) => deleted.remove(name),
                _ => false,
            };
        }
        if has_changed {
            deleted_databases::save(&self.shared.barrier.disk.root, &deleted);
        }
        Ok(())
    }
}
