//! This process's cache of the outbox relay's state, which all processes of a database share through a file.

use crate::local::engine::{Engine, wall};
use crate::local::outbox::machine::{Machine, View};
use crate::local::outbox::schema::{PRUNE_EVERY, Stamp};
use crate::local::outbox::state;
use crate::local::shared::Word;
use crate::remote::branch;
use crate::sys::guard::lock;
use std::path::Path;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, Mutex};

/// A database's outbox, as the SQL functions and the relay see it.
pub(crate) struct Outbox {
    pub(super) engine: Arc<Engine>,
    source: String,
    /// The machine, and the `Word::OutboxVersion` that it has.
    cached: Mutex<Option<(u64, Arc<Machine>)>>,
    /// The version at this process's last pruning.
    pruned_version: AtomicU64,
    /// This process has created the table, which does not count as used before its first row.
    pub(super) was_created: AtomicBool,
}

impl Outbox {
    pub fn new(engine: Arc<Engine>) -> Self {
        let source = Stamp::source_of(engine.binding().lineage);
        let pruned_version = AtomicU64::new(u64::MAX);
        Self { engine, source, cached: Mutex::new(None), pruned_version, was_created: AtomicBool::new(false) }
    }

    /// The stamp of the commit being written, which the relay will scan. The caller holds the write lock.
    pub fn stamp(&self) -> String {
        let commit = self.engine.last_lsn() + 1;
        // Before the commit, so that other processes find the rows if this one dies right after it.
        self.engine.shared.raise(Word::OutboxCommit, commit);
        Stamp::text(&self.source, commit)
    }

    pub fn note_created(&self) {
        self.was_created.store(true, SeqCst);
    }

    /// The database file.
    pub fn database_path(&self) -> &Path {
        &self.engine.layout().database
    }

    /// The path of the database's stream on its server.
    pub fn stream_path(&self) -> String {
        branch::split_url(&self.engine.binding().url).1.to_owned()
    }

    /// That path, if the stream is a branch.
    pub fn branch_path(&self) -> Option<String> {
        // If `branch.json` cannot be read, assume a branch.
        let is_branch = !matches!(branch::source(self.engine.disk(), &self.engine.layout().database), Ok(None));
        is_branch.then(|| self.stream_path())
    }

    /// Whether the insert of this row should delete sent rows. Most need not, which saves their commits a page.
    pub fn is_prune_due(&self, id: i64) -> bool {
        let version = self.engine.shared.get(Word::OutboxVersion);
        let pruned_version = self.pruned_version.swap(version, SeqCst);
        (pruned_version != version || id % PRUNE_EVERY == 0) && self.machine().prunable_ids().is_some()
    }

    /// Whether the database may have an outbox.
    pub fn is_used(&self) -> bool {
        self.engine.shared.get(Word::OutboxCommit) != 0
    }

    /// The last commit that may have inserted rows.
    pub fn changed_commit(&self) -> u64 {
        self.engine.shared.get(Word::OutboxCommit).min(self.engine.last_lsn())
    }

    pub(super) fn view(&self) -> View {
        View {
            now_ms: wall().0,
            changed_commit: self.changed_commit(),
            acknowledged_commit: self.engine.progress().acknowledged_lsn,
            standby: self.engine.is_standby(),
        }
    }

    /// The latest state. An older one is used if the file cannot be read.
    pub fn machine(&self) -> Arc<Machine> {
        let version = self.engine.shared.get(Word::OutboxVersion);
        let mut cached = lock(&self.cached);
        if let Some((cached_version, machine)) = &*cached
            && *cached_version == version
        {
            return machine.clone();
        }
        let machine = match state::read(self.engine.disk(), &self.engine.layout().outbox(), &self.source) {
            Some(mut machine) => {
                if version == 0 {
                    // It was saved before the database was last opened. A power loss may have undone commits since.
                    machine.restart();
                }
                Arc::new(machine)
            }
            None => cached.take().map(|(_, machine)| machine).unwrap_or_default(),
        };
        *cached = Some((version, machine.clone()));
        machine
    }

    /// Publishes a new state. The caller holds the relay lock.
    pub(super) fn save(&self, machine: Machine) {
        let written = state::write(self.engine.disk(), &self.engine.layout().outbox(), &self.source, &machine);
        let shared = &self.engine.shared;
        let mut cached = lock(&self.cached);
        // On a full disk each process continues from its own copy.
        let version = match written {
            Ok(()) => shared.increment(Word::OutboxVersion),
            Err(_) => shared.get(Word::OutboxVersion),
        };
        *cached = Some((version, Arc::new(machine)));
    }
}
