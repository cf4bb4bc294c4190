//! The files that no response waits for: those that upload in the background, and those that cannot be read.

use crate::files::name::Name;
use std::collections::{BTreeMap, BTreeSet};

/// A file that is still being written waits for a pause of this length, but no longer than the second limit.
const QUIET_MS: u64 = 500;
const DELAY_MS_MAX: u64 = 10_000;
const BATCH_FILES_MAX: usize = 256;
const BATCH_BYTES_MAX: u64 = 128 << 20;

/// One upload in the background.
#[derive(Debug, Clone)]
pub(crate) struct Job {
    pub name: Name,
    id: u64,
}

#[derive(Debug)]
struct File {
    bytes: u64,
    /// The first pass with a write that the catalog lacks. `None` if it was only found by the start.
    since_pass: Option<u64>,
    due_ms: u64,
    deadline_ms: u64,
    job: Option<u64>,
    /// The first pass with a write after the start of that job.
    changed_in_pass: Option<u64>,
}

#[derive(Debug, Default)]
pub(crate) struct Pending {
    files: BTreeMap<Name, File>,
    /// Those without a job, the smallest first. Keys and settings then do not wait behind videos.
    waiting: BTreeSet<(u64, Name)>,
    jobs: u64,
    /// Why each of these paths cannot be stored.
    pub troubles: BTreeMap<Name, String>,
}

impl Pending {
    pub fn add(&mut self, name: &Name, bytes: u64, pass: Option<u64>, now_ms: u64) {
        let deadline_ms = pass.map_or(0, |_| now_ms + DELAY_MS_MAX);
        let new = File { bytes, since_pass: pass, due_ms: 0, deadline_ms, job: None, changed_in_pass: None };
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

    /// The result of its job is then ignored.
    pub fn remove(&mut self, name: &Name) {
        self.troubles.remove(name);
        if let Some(file) = self.files.remove(name) {
            self.waiting.remove(&(file.bytes, name.clone()));
        }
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

    pub fn oldest_pass(&self) -> Option<u64> {
        self.files.values().filter_map(|file| file.since_pass).min()
    }

    /// Starts the uploads that are due.
    pub fn next_batch(&mut self, now_ms: u64, is_closing: bool) -> Vec<Job> {
        let mut batch = Vec::new();
        let mut batch_bytes = 0;
        // A time that is further ahead shows that the clock was set back.
        let is_due = |file: &File| is_closing || file.due_ms <= now_ms || file.due_ms > now_ms + QUIET_MS;
        for (bytes, name) in self.waiting.iter().filter(|(_, name)| is_due(&self.files[name])).take(BATCH_FILES_MAX) {
            batch_bytes += bytes;
            if batch_bytes > BATCH_BYTES_MAX && !batch.is_empty() {
                break;
            }
            self.jobs += 1;
            batch.push(Job { name: name.clone(), id: self.jobs });
        }
        for Job { name, id } in &batch {
            let file = self.files.get_mut(name).expect("it was waiting");
            file.job = Some(*id);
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
        match file.changed_in_pass.take() {
            None if is_stored => return self.remove(&job.name),
            pass if is_stored => file.since_pass = pass,
            _ => {}
        }
        self.waiting.insert((file.bytes, job.name.clone()));
    }
}
