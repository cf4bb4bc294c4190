//! Turns the files that were read into entries, and decides what follows a torn read.

use super::host::Host;
use super::jobs::Uploaded;
use super::pending::Job;
use super::reading::{self, CLEAN_READ_WAIT_MS, HotChunks, Reader as _, is_torn};
use super::state::Cutter;
use crate::error::Result;
use crate::files::catalog::Change;
use crate::files::entry::Entry;
use crate::files::name::Name;
use highwater_base::planted::{Bug, active};
use std::io::{self, ErrorKind};

/// Torn reads of ever new files must not keep a cut from ending.
const TORN_FILES_WAIT_MS: u64 = 5 * CLEAN_READ_WAIT_MS;

impl<H: Host> Cutter<H> {
    /// Reads the pinned files again. One that has changed is revisited.
    pub(super) fn check_pinned(&mut self) {
        let mut spool = Default::default();
        let mut files = Vec::from_iter(std::mem::take(&mut self.draft.pinned));
        files.sort_by_key(|(_, file)| !file.reading.has_hot_chunks());
        for (name, mut file) in files {
            match file.reading.check(self.host.reader(), &mut spool) {
                Ok(()) => _ = self.draft.pinned.insert(name, file),
                Err(error) => self.note_failure(name, &error),
            }
        }
    }

    pub(super) fn upload_pinned(&mut self) -> Result<()> {
        let mut pinned = std::mem::take(&mut self.draft.pinned);
        if active(Bug::FilesSkipPin) {
            pinned.retain(|name, _| self.host.reader().pin(name).is_ok());
        }
        let (names, files): (Vec<_>, Vec<_>) = pinned.into_iter().map(|(name, it)| (name, it.reading)).unzip();
        for ((name, file), content) in names.into_iter().zip(&files).zip(reading::store(self.host.reader(), &files)?) {
            match content {
                Ok(content) => _ = self.draft.entries.insert(name, Entry { attributes: file.stat.attributes, content }),
                Err(error) => self.note_failure(name, &error),
            }
        }
        Ok(())
    }

    /// Invariant 4: a file without a clean read keeps its stored version, and becomes pending.
    pub(super) fn note_failure(&mut self, name: Name, error: &io::Error) {
        if !is_torn(error) {
            return self.note_trouble(&name, error);
        }
        let now_ms = self.host.reader().now_ms();
        let (since_ms, hot) = self.draft.torn.entry(name.clone()).or_insert((now_ms, HotChunks::default()));
        hot.note(error);
        let waited_ms = since_ms.abs_diff(now_ms);
        let is_late = self.draft.torn.values().any(|(since_ms, _)| since_ms.abs_diff(now_ms) >= TORN_FILES_WAIT_MS);
        if waited_ms < CLEAN_READ_WAIT_MS && !is_late {
            self.draft.wants_pause = true;
            return self.revisit(name);
        }
        let bytes = self.known.paths().get(&name).map_or(0, |version| version.stamp.bytes);
        self.pending.add(&name, bytes, None, now_ms);
        self.pending.note_busy(&name, now_ms);
        self.draft.marked.insert(name);
    }

    pub(super) fn finish_job(&mut self, job: &Job, result: io::Result<Uploaded>) {
        if !self.pending.is_current(job) {
            return;
        }
        self.draft.marked.insert(job.name.clone());
        match result {
            Ok(Uploaded { entry, is_torn }) => {
                self.draft.entries.insert(job.name.clone(), entry);
                self.pending.finish(job, !is_torn);
                if is_torn {
                    self.pending.note_busy(&job.name, self.host.reader().now_ms());
                    self.draft.flaws.insert(job.name.clone(), vec![Change::Torn(job.name.clone())]);
                }
            }
            Err(error) if error.kind() == ErrorKind::NotFound => {
                self.pending.finish(job, false);
                self.host.inbox(|inbox| inbox.events.changed.insert(job.name.clone()));
            }
            Err(error) if is_torn(&error) => {
                self.pending.finish(job, false);
                self.pending.note_busy(&job.name, self.host.reader().now_ms());
            }
            Err(error) => self.note_trouble(&job.name, &error),
        }
        // A sidecar's program may outlive it, and must not keep its stop from ending.
        if self.is_closing && job.is_last && self.pending.is_uploading(&job.name) {
            self.note_trouble(&job.name, &io::Error::other("it is still being written"));
        }
    }
}
