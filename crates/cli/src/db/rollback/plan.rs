//! What a directory's rollback has read before it changes anything.

use super::files::Files;
use super::vacating::Vacating;
use super::{explain_jobs, explain_window, progress};
use crate::db::described::Described;
use crate::db::failure::failure;
use crate::db::files::options;
use crate::db::local::disk;
use crate::db::renamed::old_names;
use crate::db::selection::existed;
use crate::db::subject::{Member, Subject};
use crate::db::{last_commits, times};
use crate::exit;
use anyhow::{Context as _, Result};
use highwater_base::{Clock as _, Millis};
use highwater_client::{Nodes, Options};
use highwater_disk::SystemClock;
use highwater_protect::{counted, record};
use highwater_sqlite::capture::{DirectoryStream, key_flag, quoted};
use highwater_sqlite::restore::RestoreMode;
use highwater_sqlite::rollback::Rollback;
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::time::Duration;
use tempfile::TempDir;

/// How long it waits for this machine's clock to pass the writer's last commit.
const CLOCK_WAIT_MS_MAX: u64 = 10_000;

pub(super) struct Step<'a> {
    pub member: &'a Member,
    rollback: Rollback,
    /// The program has renamed it since. Fencing its stream brings the name back.
    was_renamed: bool,
    _folder: TempDir,
}

pub(super) struct Plan<'a> {
    pub subject: &'a Subject,
    pub at: Millis,
    pub nodes: Option<&'a Nodes>,
    pub steps: Vec<Step<'a>>,
    pub vacated: Vec<Vacating<'a>>,
    /// The names that were vacant at that time, and are now.
    vacant: Vec<&'a str>,
    /// Without a catalog they stay, because a deletion could not be undone.
    created_later: Vec<&'a Member>,
    /// Those among them stay in any case.
    lost_history: BTreeSet<String>,
    pub files: Option<Files>,
    /// `protect` has started on the URL. Otherwise it is only the common prefix of some databases.
    pub is_protected: bool,
}

impl<'a> Plan<'a> {
    /// Restores both states of every database, so that none is changed unless all can be.
    pub fn read(subject: &'a Subject, at: Millis, nodes: Option<&'a Nodes>, scratch: &Path) -> Result<Self> {
        let described = Described::of(subject, nodes)?;
        let files = Files::read(subject, at, nodes)?;
        let is_protected = DirectoryStream::exists(&subject.url, &options(nodes)).map_err(exit::of)?;
        let lost_history = record::read(&subject.url, &options(nodes)).map_err(failure)?.lost_history;
        let mut plan = Self {
            subject,
            at,
            nodes,
            steps: Vec::new(),
            vacated: Vec::new(),
            vacant: Vec::new(),
            created_later: Vec::new(),
            lost_history,
            files,
            is_protected,
        };
        let at = plan.files.as_ref().map_or(at, |files| files.databases_at);
        let old_names_now = old_names(&subject.url, None, nodes)?;
        let old_names = old_names(&subject.url, Some(at), nodes)?;
        let mut progress = progress();
        for member in &subject.members {
            let was_renamed = old_names_now.contains(&member.name);
            if old_names.contains(&member.name) {
                if was_renamed {
                    plan.vacant.push(&member.name);
                    continue;
                }
                // A catalog says by itself which databases existed.
                if plan.files.is_none() && is_protected {
                    plan.vacated.push(Vacating::prepare(member, scratch, nodes)?);
                    continue;
                }
            }
            if plan.files.as_ref().is_some_and(|files| files.past.is_deleted(&member.name)) {
                continue;
            }
            if described.get(member).is_ok_and(|(database, _)| !existed(database, Some(at))) {
                plan.created_later.push(member);
                continue;
            }
            let folder = tempfile::tempdir_in(scratch)?;
            let (mode, client) = (RestoreMode::At(at), Options::from_environment);
            let rollback =
                Rollback::prepare(disk(), &member.url, mode, folder.path(), client, nodes.cloned(), &mut progress)
                    .map_err(exit::of)
                    .with_context(|| format!("{} cannot go back to that time, so nothing was changed", member.name))?;
            plan.steps.push(Step { member, rollback, was_renamed, _folder: folder });
        }
        if plan.steps.is_empty() && plan.files.is_none() {
            let text = format!(
                "not_found: no database of {} had a commit by that time; see `highwater db history {}{}`",
                subject.url,
                quoted(&subject.url),
                key_flag(&subject.url)
            );
            return Err(exit::with(exit::Status::NotFound, text));
        }
        Ok(plan)
    }

    /// Whether the program has put a database under a name that the plan leaves alone.
    pub fn has_reused_name(&self) -> Result<bool> {
        if self.vacant.is_empty() {
            return Ok(false);
        }
        let vacant_now = old_names(&self.subject.url, None, self.nodes)?;
        Ok(self.vacant.iter().any(|name| !vacant_now.contains(*name)))
    }

    pub fn later_names(&self) -> Vec<&'a str> {
        self.created_later
            .iter()
            .map(|member| member.name.as_str())
            .filter(|name| !self.lost_history.contains(*name))
            .collect()
    }

    /// Whether the stored directory differs from that of the time.
    pub fn has_changes(&self) -> bool {
        self.steps.iter().any(|step| !step.rollback.is_current || step.was_renamed)
            || !self.vacated.is_empty()
            || self.count_file_changes() > 0
    }

    /// The last commit of each database that does not have the contents of the time.
    pub fn undone_commits(&self, described: &Described) -> BTreeMap<String, u64> {
        let is_done =
            |member: &Member| self.steps.iter().any(|it| it.member.name == member.name && it.rollback.is_current);
        let last = |member: &Member| Some((member.name.clone(), described.get(member).ok()?.1.last.as_ref()?.commit));
        self.subject.members.iter().filter(|member| !is_done(member)).filter_map(last).collect()
    }

    fn count_file_changes(&self) -> usize {
        self.files.as_ref().map_or(0, |files| files.count_changes(&self.later_names()))
    }

    pub fn print(&self, has_work: bool) {
        eprintln!("This takes {} back to {}:", self.subject.url, times::show(Some(self.at)).unwrap_or_default());
        for Step { member, rollback, was_renamed, .. } in &self.steps {
            if *was_renamed {
                eprintln!("  {} was renamed later, and comes back", member.name);
            }
            if rollback.is_current {
                let unsent = if self.is_protected && has_work { "are set aside at its next start" } else { "stay" };
                eprintln!(
                    "  {} already has the contents of that time. Changes that its machine has not sent {unsent}",
                    member.name
                );
            } else {
                eprintln!("  {} goes from commit {} back to commit {}", member.name, rollback.last, rollback.target);
                if !rollback.can_be_undone() {
                    eprintln!("  {} has had a new page size, so only a restore can undo this", member.name);
                }
                explain_jobs(rollback);
            }
        }
        for Vacating { member, .. } in &self.vacated {
            eprintln!("  {} had been renamed at that time, and is left out again. Its history stays", member.name);
        }
        if let Some(files) = &self.files {
            files.warn_if_incomplete();
            eprintln!(
                "  {} will be written, deleted or brought back",
                counted(self.count_file_changes(), "other path")
            );
        }
        for Member { name, url, .. } in &self.created_later {
            if self.lost_history.contains(name) {
                eprintln!("  warning: {name} has lost its history of that time, and keeps its latest contents");
                continue;
            }
            if self.files.is_some() {
                eprintln!("  {name} was first stored later, and counts as deleted");
                continue;
            }
            eprintln!(
                "  {name} was first stored later, and stays. To delete it, run `highwater db delete {}{}`, and remove the \
                 file and its -capture directory from the program's disk",
                quoted(url),
                key_flag(url)
            );
        }
        let windows = self.steps.iter().filter(|step| !step.rollback.is_current).map(|step| step.rollback.retention_ms);
        if let Some(shortest) = windows.min_by_key(|window| window.unwrap_or(u64::MAX)) {
            eprintln!("A running program is fenced, and its later commits are undone too.");
            explain_window(shortest);
        }
    }

    /// Precedes the first change. A running program could otherwise still write to a database that is skipped, or after
    /// the time that undoes the rollback. The result shows any later start.
    pub fn fence(&mut self) -> Result<Option<DirectoryStream>> {
        // A writer with the extension may take its database back, so each rollback holds its own stream.
        if !self.is_protected {
            return Ok(None);
        }
        let starts = DirectoryStream::new(&self.subject.url, &options(self.nodes)).map_err(exit::of)?;
        starts.claim().map_err(exit::of)?;
        // A fence would bring a vacant name back before any record tells a start to finish the rollback. Such a stream
        // has no writer, and the claim above keeps the program from becoming one.
        let has_renamed = self.steps.iter().any(|step| step.was_renamed);
        let vacant = if has_renamed { old_names(&self.subject.url, None, self.nodes)? } else { BTreeSet::new() };
        for step in self.steps.iter_mut().filter(|step| !(step.was_renamed && vacant.contains(&step.member.name))) {
            step.rollback.fence().map_err(exit::of)?;
        }
        self.vacated.iter().try_for_each(Vacating::fence)?;
        Ok(Some(starts))
    }

    /// A time after the program's commits and before the rollback's. `None` if this machine's clock is far behind.
    pub fn await_undo_time(&self, described: &Described, last_file_ms: Option<u64>) -> Result<Option<Millis>> {
        let mut written = Vec::from_iter(last_file_ms);
        let mut rolled_back = Vec::new();
        // A name that is vacant shows a change since any earlier rollback to this time.
        let may_continue = !self.steps.iter().any(|step| step.was_renamed);
        for Step { member, rollback, .. } in &self.steps {
            let times = if may_continue && rollback.was_applied()? { &mut rolled_back } else { &mut written };
            times.extend(self.last_commit_ms(described, member)?);
        }
        for member in self.created_later.iter().copied().chain(self.vacated.iter().map(|it| it.member)) {
            written.extend(self.last_commit_ms(described, member)?);
        }
        let now_ms = SystemClock::new().wall().0;
        let undo_ms = undo_time_ms(&written, &rolled_back, now_ms);
        let wait_ms = (undo_ms + 1).saturating_sub(now_ms);
        if wait_ms > CLOCK_WAIT_MS_MAX {
            return Ok(None);
        }
        std::thread::sleep(Duration::from_millis(wait_ms));
        Ok(Some(Millis(undo_ms)))
    }

    fn last_commit_ms(&self, described: &Described, member: &Member) -> Result<Option<u64>> {
        // The program is fenced by now, so a database that can be restored must not fail the rollback here.
        let Ok((_, contents)) = described.get(member) else {
            return last_commits::replayed_time_ms(&member.url, self.nodes);
        };
        contents.last.as_ref().map_or(Ok(None), |last| last_commits::time_ms(&member.url, last, self.nodes))
    }
}

/// The arguments are the times of the databases' last commits. Rollbacks that follow every write are those of an
/// interrupted run, and must be undone with this one's.
fn undo_time_ms(written: &[u64], rolled_back: &[u64], now_ms: u64) -> u64 {
    let last_write = written.iter().copied().max().unwrap_or(0);
    let interrupted_at = rolled_back.iter().filter(|time| **time > last_write).min();
    interrupted_at.map_or(last_write.max(now_ms), |time| time - 1)
}

impl Step<'_> {
    /// With `covers_unsent`, a database that has the wanted contents gets a commit too.
    pub fn apply(mut self, covers_unsent: bool, is_quiet: bool) -> Result<Value> {
        if self.was_renamed && covers_unsent {
            self.rollback.fence().map_err(exit::of)?;
        }
        let Member { name, url, .. } = self.member;
        let Rollback { target, last, is_current, .. } = self.rollback;
        let commits = !is_current || (covers_unsent && self.rollback.force_commit()?);
        if covers_unsent && !commits {
            eprintln!(
                "highwater: warning: {name} keeps any changes that its machine has not sent, unless you move it away there"
            );
        }
        let (commit, previous, undone_job_effects) = if !commits {
            (last, last, Some(0))
        } else {
            let done = self.rollback.apply(&mut progress()).map_err(exit::of)?;
            (done.commit, done.previous, done.undone_job_effects)
        };
        let changed = commit != previous && !(is_current && previous == last);
        if changed && !is_quiet {
            println!("{name} has the contents of commit {target} again, in place of those of commit {previous}");
        }
        Ok(json!({
            "name": name, "url": url, "target": target, "commit": commit, "previous": previous, "changed": changed,
            "undone_job_effects": undone_job_effects,
        }))
    }
}

#[cfg(test)]
mod tests {
    use super::undo_time_ms;

    #[test]
    fn undo_time_follows_every_write_and_precedes_an_interrupted_run() {
        assert_eq!(undo_time_ms(&[10, 20], &[], 50), 50);
        assert_eq!(undo_time_ms(&[10, 60], &[], 50), 60);
        assert_eq!(undo_time_ms(&[10, 20], &[15], 50), 50);
        assert_eq!(undo_time_ms(&[10, 20], &[15, 30, 40], 50), 29);
    }
}
