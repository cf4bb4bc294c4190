//! What became of each committed job, and the check that none has disappeared.

use super::database::Database;
use crate::invariants::{Checked, Invariant, hold};
use highwater_queue::{Message, Settings};
use std::collections::{BTreeMap, BTreeSet};

/// Retention is exact to a second, and a move shifts log time by the few steps that its first request takes.
const SLACK_MS: u64 = 5_000;

#[derive(Debug)]
pub(super) struct Job {
    pub message: Message,
    pub commit: u64,
    /// The message that it became or was merged into, and when.
    arrival: Option<(u64, u64)>,
    /// Whether that message was seen to be dead, expired in a way that holds for this job too, or deleted.
    is_visibly_dropped: bool,
    /// Whether the last message with its dedup key was neither pending nor acked when it arrived.
    pub repeats_a_dropped_job: bool,
}

/// A handler's transaction that committed. If a rollback undoes it, the rollback reports that.
pub(super) struct Run {
    pub id: u64,
    pub unique_key: Option<String>,
    /// The last commit before the message was delivered.
    pub saw_commit: u64,
}

#[derive(Default)]
pub(super) struct Ledger {
    pub jobs: Vec<Job>,
    pub runs: Vec<Run>,
    /// The job that each message was stored for.
    stored: BTreeMap<u64, usize>,
    pub acked: BTreeSet<u64>,
    /// The message that the last job with each dedup key became or was merged into.
    by_dedup_key: BTreeMap<String, u64>,
    /// When a limit last kept ready messages from a worker, as far as the primary has had time to log that.
    pub withheld_at: u64,
}

impl Ledger {
    pub fn add(&mut self, message: Message, commit: u64) -> usize {
        self.jobs.push(Job { message, commit, arrival: None, is_visibly_dropped: false, repeats_a_dropped_job: false });
        self.jobs.len() - 1
    }

    /// The queue has applied the first send of this job. `pending` are its messages that are not dead.
    pub fn arrived(
        &mut self,
        number: usize,
        (id, is_duplicate): (u64, bool),
        pending: &BTreeSet<u64>,
        now: u64,
    ) -> Checked {
        let is_dropped = |id: u64| !pending.contains(&id) && !self.acked.contains(&id);
        let job = &mut self.jobs[number];
        job.arrival = Some((id, now));
        if let Some(key) = &job.message.content.key {
            job.repeats_a_dropped_job = self.by_dedup_key.insert(key.clone(), id).is_some_and(is_dropped);
        }
        if !is_duplicate {
            self.stored.insert(id, number);
        }
        hold(Invariant::JobsAreAccountedFor, !is_dropped(id), || {
            format!("job {number} was taken for a repeat of the dropped message {id}: {job:?}")
        })
    }

    fn jobs_of(&mut self, id: u64) -> impl Iterator<Item = &mut Job> {
        self.jobs.iter_mut().filter(move |job| job.arrival.is_some_and(|(own, _)| own == id))
    }

    /// An operator saw this message dead, or deleted it.
    pub fn dropped(&mut self, id: u64) {
        self.jobs_of(id).for_each(|job| job.is_visibly_dropped = true);
    }

    /// A message that was not dead has expired. That excuses only the jobs whose own time was up.
    pub fn expired(&mut self, id: u64, settings: &Settings, now: u64) -> Checked {
        let retention_ms = settings.retention_seconds * 1_000;
        // The primary logs a withholding once in an eighth of the retention.
        let withheld_at = self.withheld_at.saturating_sub(retention_ms / 8);
        let has_ttl = self.stored.get(&id).is_none_or(|job| self.jobs[*job].message.ttl_seconds.is_some());
        hold(Invariant::JobsAreAccountedFor, has_ttl || now + SLACK_MS >= withheld_at + retention_ms, || {
            format!("message {id} expired behind a limit, which withheld it at {}", self.withheld_at)
        })?;
        for job in self.jobs_of(id) {
            let life_ms = job.message.ttl_seconds.map_or(retention_ms, |seconds| retention_ms.min(seconds * 1_000));
            job.is_visibly_dropped |= job.arrival.is_some_and(|(_, at)| now + SLACK_MS >= at + life_ms);
        }
        Ok(())
    }

    /// Checks that every job of a kept commit has taken effect, is covered by a later run, or was visibly dropped.
    pub fn check(&self, database: &Database) -> Checked {
        let ran = BTreeSet::from_iter(self.runs.iter().filter_map(|run| self.stored.get(&run.id)));
        let mut accounted_keys = BTreeSet::new();
        for (number, job) in self.jobs.iter().enumerate().filter(|(_, job)| !database.is_undone(job.commit)) {
            let content = &job.message.content;
            let covers = |run: &Run| run.unique_key == content.unique_key && run.saw_commit >= job.commit;
            let is_covered = content.unique_key.is_some() && self.runs.iter().any(covers);
            // A dedup key leads to the message of the first job with it.
            let repeated = content.key.as_ref().zip(job.arrival.map(|(id, _)| id));
            let has_run = |id| self.acked.contains(&id) || self.runs.iter().any(|run| run.id == id);
            let is_repeat = repeated.is_some_and(|(key, id)| !accounted_keys.insert((key, id)) && has_run(id));
            let is_accounted_for = ran.contains(&number) || is_covered || is_repeat || job.is_visibly_dropped;
            hold(Invariant::JobsAreAccountedFor, is_accounted_for, || format!("job {number} was swallowed: {job:?}"))?;
        }
        Ok(())
    }

    /// Checks that no job was stored within the dedup window of an earlier, kept one that was not dropped.
    pub fn check_repeats(&self, database: &Database, settings: &Settings) -> Checked {
        let window_ms = settings.dedup_window_seconds * 1_000;
        let mut stored_at = BTreeMap::new();
        for (number, job) in self.jobs.iter().enumerate() {
            let (Some(key), Some((id, at))) = (&job.message.content.key, job.arrival) else { continue };
            if job.repeats_a_dropped_job {
                stored_at.remove(key);
            }
            if self.stored.get(&id) != Some(&number) || database.is_undone(job.commit) {
                continue;
            }
            let is_repeat = stored_at.insert(key, at).is_some_and(|earlier| at + SLACK_MS < earlier + window_ms);
            hold(Invariant::JobsOnceInOrder, !is_repeat, || format!("a repeat was stored: {job:?}"))?;
        }
        Ok(())
    }
}
