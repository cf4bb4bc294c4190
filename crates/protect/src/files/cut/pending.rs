//! The files that no response waits for: those that upload in the background, and those that cannot be read.
//! While there is one, the stored state is not whole.

use crate::files::catalog::{Catalog, Obstacle};
use crate::files::entry::{CHUNK_BYTES_MAX, Content};
use crate::files::name::Name;
use std::collections::{BTreeMap, BTreeSet};

/// A file that is still being written waits for a pause of this length, but no longer than the second limit.
const QUIET_MS: u64 = 500;
const DELAY_MS_MAX: u64 = 10_000;
/// After each job without a clean read, a busy file rests for one more step.
const REST_STEP_MS: u64 = 1_000;
const REST_MS_MAX: u64 = 10_000;
const BATCH_FILES_MAX: usize = 256;
const BATCH_BYTES_MAX: u64 = 128 << 20;

/// One upload in the background.
#[derive(Debug, Clone)]
pub(crate) struct Job {
    pub name: Name,
    pub(super) previous: Option<Content>,
    /// The file was written during its last read.
    pub(super) is_changing: bool,
    /// The run was closing when the job before it began, so any write since then is not the command's.
    pub(super) is_last: bool,
    id: u64,
}

#[derive(Debug, Default)]
struct File {
    bytes: u64,
    /// The first pass with a write that the catalog lacks. `None` if it was only found by the start.
    since_pass: Option<u64>,
    due_ms: u64,
    deadline_ms: u64,
    job: Option<u64>,
    /// The first pass with a write after the start of that job.
    changed_in_pass: Option<u64>,
    is_changing: bool,
    /// The run was closing when its last job began.
    was_closing: bool,
    /// How often in a row it has had no clean read.
    failures: u64,
    rests_until_ms: u64,
}

impl File {
    fn is_busy(&self) -> bool {
        self.failures > 0
    }

    fn is_due(&self, now_ms: u64) -> bool {
        // A time that is further ahead shows that the clock was set back.
        let has_come = |time_ms: u64, ahead_ms_max: u64| time_ms <= now_ms || time_ms > now_ms + ahead_ms_max;
        has_come(self.due_ms, QUIET_MS) && has_come(self.rests_until_ms, REST_MS_MAX)
    }
}

#[derive(Debug, Default)]
pub(crate) struct Pending {
    files: BTreeMap<Name, File>,
    /// Those without a job, the smallest first. Keys and settings then do not wait behind videos.
    waiting: BTreeSet<(u64, Name)>,
    jobs: u64,
    /// Why each of these paths cannot be stored.
    pub troubles: BTreeMap<Name, String>,
    /// The last cut has stored these, but has found no instant at which they were all as it read them.
    pub unsettled: BTreeSet<Name>,
    /// A process can write these through a mapping, which causes no event.
    pub mapped: BTreeSet<Name>,
    /// A provisional cut has stored or deleted these, and a reader may still undo that. Each has the number of that cut.
    pub unconfirmed: BTreeMap<Name, u64>,
    /// During a stop this path keeps its mark, so that a new machine also waits for the last commits.
    pub held: Option<Name>,
}

impl Pending {
    pub fn add(&mut self, name: &Name, bytes: u64, pass: Option<u64>, now_ms: u64) {
        let deadline_ms = pass.map_or(0, |_| now_ms + DELAY_MS_MAX);
        let new = File { bytes, deadline_ms, ..File::default() };
        let file = self.files.entry(name.clone()).or_insert(new);
        self.waiting.remove(&(file.bytes, name.clone()));
        file.bytes = bytes;
        file.since_pass = file.since_pass.or(pass);
        file.due_ms = file.deadline_ms.min(now_ms + QUIET_MS);
        if file.job.is_some() {
            file.changed_in_pass = file.changed_in_pass.or(pass);
        } else {
            self.waiting.insert((bytes, name.clone()));
        }
    }

    /// Notes that a pending file has had no clean read.
    pub fn note_busy(&mut self, name: &Name, now_ms: u64) {
        let file = self.files.get_mut(name).expect("it is pending");
        file.failures += 1;
        file.is_changing = true;
        file.rests_until_ms = now_ms + (file.failures * REST_STEP_MS).min(REST_MS_MAX);
    }

    pub fn is_busy(&self, name: &Name) -> bool {
        self.files.get(name).is_some_and(File::is_busy)
    }

    pub fn busy(&self) -> impl Iterator<Item = &Name> {
        self.files.iter().filter(|(_, file)| file.is_busy()).map(|(name, _)| name).chain(&self.unsettled)
    }

    /// A file that was written again during its last upload.
    pub fn first_changing(&self) -> Option<&Name> {
        self.files.iter().find(|(_, file)| file.is_changing).map(|(name, _)| name)
    }

    /// Whether the catalog must mark the path as pending.
    pub fn needs_mark(&self, name: &Name) -> bool {
        self.has_own_cause(name) || self.unconfirmed.contains_key(name)
    }

    /// Whether the path would need its mark even if every commit were stored.
    pub fn has_own_cause(&self, name: &Name) -> bool {
        self.contains(name)
            || self.unsettled.contains(name)
            || self.mapped.contains(name)
            || self.held.as_ref() == Some(name)
    }

    pub fn obstacle(&self, name: &Name) -> Obstacle {
        if self.troubles.contains_key(name) && self.held.as_ref() != Some(name) {
            Obstacle::Operator
        } else if self.is_busy(name) || self.unsettled.contains(name) || self.mapped.contains(name) {
            Obstacle::Program
        } else {
            Obstacle::Upload
        }
    }

    /// A path that a new machine waits for.
    pub fn first_awaited(&self) -> Option<&Name> {
        self.held.as_ref().or_else(|| self.names().find(|name| self.obstacle(name) != Obstacle::Operator))
    }

    /// Every path whose contents may not be stored.
    pub fn names(&self) -> impl Iterator<Item = &Name> {
        let stored = self.mapped.union(&self.unsettled).filter(|name| !self.contains(name));
        let unconfirmed = self.unconfirmed.keys().filter(|name| !self.has_own_cause(name));
        self.troubles.keys().chain(stored).chain(self.files.keys()).chain(unconfirmed)
    }

    /// The uploads that have waited longest, and that can be expected to end.
    pub fn oldest_uploads(&self, count: usize) -> Vec<Name> {
        let mut uploads = Vec::from_iter(self.files.iter().filter(|(_, file)| !file.is_busy()));
        uploads.sort_by_key(|(_, file)| file.since_pass);
        uploads.into_iter().take(count).map(|(name, _)| name.clone()).collect()
    }

    /// The result of its job is then ignored.
    pub fn remove(&mut self, name: &Name) {
        self.troubles.remove(name);
        if let Some(file) = self.files.remove(name) {
            self.waiting.remove(&(file.bytes, name.clone()));
        }
    }

    /// The number of the first provisional cut for which a mark waits.
    pub fn first_awaited_cut(&self) -> Option<u64> {
        self.unconfirmed.values().min().copied()
    }

    pub fn is_uploading(&self, name: &Name) -> bool {
        self.files.contains_key(name)
    }

    pub fn contains(&self, name: &Name) -> bool {
        self.is_uploading(name) || self.troubles.contains_key(name)
    }

    pub fn uploads(&self) -> impl ExactSizeIterator<Item = (&Name, u64)> {
        self.files.iter().map(|(name, file)| (name, file.bytes))
    }

    /// A busy file may stay pending for good, so it holds back no deletion.
    pub fn oldest_pass(&self) -> Option<u64> {
        self.files.values().filter(|file| !file.is_busy()).filter_map(|file| file.since_pass).min()
    }

    /// Starts the uploads that are due.
    pub fn next_batch(&mut self, catalog: &Catalog, now_ms: u64, is_closing: bool) -> Vec<Job> {
        let mut batch = Vec::new();
        let mut batch_bytes = 0;
        let is_due = |file: &File| is_closing || file.is_due(now_ms);
        for (bytes, name) in self.waiting.iter().filter(|(_, name)| is_due(&self.files[name])).take(BATCH_FILES_MAX) {
            batch_bytes += bytes;
            // A batch is recorded as a whole, so small files do not share one with a far larger file.
            let is_outsized = *bytes > CHUNK_BYTES_MAX.max(batch_bytes - bytes) * 2;
            if (batch_bytes > BATCH_BYTES_MAX || is_outsized) && !batch.is_empty() {
                break;
            }
            self.jobs += 1;
            batch.push(Job {
                name: name.clone(),
                previous: catalog.entries.get(name).map(|entry| entry.content.clone()),
                is_changing: self.files[name].is_changing,
                is_last: self.files[name].was_closing,
                id: self.jobs,
            });
        }
        for Job { name, id, .. } in &batch {
            let file = self.files.get_mut(name).expect("it was waiting");
            file.job = Some(*id);
            file.was_closing = is_closing;
            file.deadline_ms = now_ms + DELAY_MS_MAX;
            self.waiting.remove(&(file.bytes, name.clone()));
        }
        batch
    }

    /// `false` once its name has held something else, which its result must not replace.
    pub fn is_current(&self, job: &Job) -> bool {
        self.files.get(&job.name).is_some_and(|file| file.job == Some(job.id))
    }

    /// Ends a current job. A file that has changed meanwhile stays pending, as does one that was not stored.
    pub fn finish(&mut self, job: &Job, is_stored: bool) {
        let file = self.files.get_mut(&job.name).expect("the job is current");
        file.job = None;
        file.is_changing = file.changed_in_pass.is_some();
        if is_stored {
            file.failures = 0;
        }
        match file.changed_in_pass.take() {
            None if is_stored => return self.remove(&job.name),
            pass if is_stored => file.since_pass = pass,
            _ => {}
        }
        self.waiting.insert((file.bytes, job.name.clone()));
    }
}
