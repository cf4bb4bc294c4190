//! Takes all the databases of a directory back to one time.
//!
//! It stores no progress. A database that has the wanted contents is skipped, so the same command resumes.

use super::files::Files;
use super::{explain_jobs, explain_window, progress};
use crate::db::capture::failure;
use crate::db::described::Described;
use crate::db::local::disk;
use crate::db::renamed::old_names;
use crate::db::restore::existed;
use crate::db::subject::{Member, Subject};
use crate::db::{connect_options, times};
use crate::{exit, output};
use anyhow::{Context as _, Result};
use highwater_base::{Clock as _, Millis};
use highwater_client::{Nodes, Options};
use highwater_disk::SystemClock;
use highwater_sqlite::batch::Until;
use highwater_sqlite::capture::{self, DirectoryStream, key_flag, quoted};
use highwater_sqlite::restore::{self, RestoreMode};
use highwater_sqlite::rollback::Rollback;
use serde_json::{Value, json};
use std::path::Path;
use std::time::Duration;
use tempfile::TempDir;

/// How long it waits for this machine's clock to pass the writer's last commit.
const CLOCK_WAIT_MS_MAX: u64 = 10_000;

struct Step<'a> {
    member: &'a Member,
    rollback: Rollback,
    /// The program has renamed it since. Fencing its stream brings the name back.
    was_renamed: bool,
    _folder: TempDir,
}

struct Plan<'a> {
    subject: &'a Subject,
    at: Millis,
    nodes: Option<&'a Nodes>,
    steps: Vec<Step<'a>>,
    /// Without a catalog they stay, because a deletion could not be undone.
    created_later: Vec<&'a Member>,
    files: Option<Files>,
}

pub(super) fn run(
    subject: &Subject,
    at: Millis,
    scratch: &Path,
    yes: bool,
    nodes: Option<&Nodes>,
    json: bool,
) -> Result<()> {
    let mut plan = Plan::read(subject, at, nodes, scratch)?;
    plan.print();
    let has_work =
        plan.steps.iter().any(|step| !step.rollback.is_current || step.was_renamed) || plan.count_file_changes() > 0;
    let created_later = plan.later_names();
    let mut takeover = None;
    let resume = format!("finish it with {} before you start the program", command(subject, at));
    let mut undo_at = None;
    if has_work {
        if !yes {
            subject.confirm("roll it back")?;
        }
        eprintln!("If this is interrupted, {resume}.");
        plan.fence().context("nothing was rolled back")?;
        takeover = plan.files.as_ref().map(Files::fence).transpose().context("nothing was rolled back")?;
        undo_at =
            plan.await_undo_time(takeover.as_ref().map(|it| it.last_time_ms())).context("nothing was rolled back")?;
    }
    let stopped_at_files = || format!("the rollback stopped at the other files; {resume}");
    let returned = takeover.as_mut().map_or(Ok(0), |it| it.bring_back_deleted(at.0, &created_later));
    let returned = returned.map_err(failure).with_context(stopped_at_files)?;
    let mut pages = Vec::new();
    for step in plan.steps {
        let name = &step.member.name;
        pages.push(step.apply(json).with_context(|| format!("the rollback stopped at {name}; {resume}"))?);
    }
    let changed_paths = takeover.map(|it| it.roll_back(at.0, &created_later)).transpose().map_err(failure);
    let changed_paths = changed_paths.with_context(stopped_at_files)?.map(|count| count + returned);
    if let Some(count) = changed_paths
        && !json
    {
        println!("{count} other path(s) are as they were");
    }
    if json {
        return output::json(
            &json!({ "databases": pages, "created_later": created_later, "changed_paths": changed_paths, "undo_at": times::show(undo_at) }),
        );
    }
    match undo_at {
        Some(time) => println!("undo it with {}", command(subject, time)),
        None if has_work => println!("the writer's clock was ahead, so undo it for each database, with --commit"),
        None => println!("nothing was changed"),
    }
    Ok(())
}

/// With an absolute time, because one such as "10m ago" moves on.
fn command(subject: &Subject, at: Millis) -> String {
    let time = times::show(Some(at)).unwrap_or_default();
    format!("`highwater db rollback {} --at {time}{}`", quoted(&subject.url), key_flag(&subject.url))
}

impl<'a> Plan<'a> {
    /// Restores both states of every database, so that none is changed unless all can be.
    fn read(subject: &'a Subject, at: Millis, nodes: Option<&'a Nodes>, scratch: &Path) -> Result<Self> {
        let described = Described::of(subject, nodes)?;
        let files = Files::read(subject, at, nodes)?;
        let mut plan = Self { subject, at, nodes, steps: Vec::new(), created_later: Vec::new(), files };
        let at = plan.files.as_ref().map_or(at, |files| files.databases_at);
        let old_names_now = old_names(&subject.url, None, nodes)?;
        let old_names = old_names(&subject.url, Some(at), nodes)?;
        let mut progress = progress();
        for member in subject.members.iter().filter(|member| !old_names.contains(&member.name)) {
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
            let was_renamed = old_names_now.contains(&member.name);
            plan.steps.push(Step { member, rollback, was_renamed, _folder: folder });
        }
        if plan.steps.is_empty() && plan.files.is_none() {
            let text = format!(
                "not_found: no database of {} had a commit by that time; see `highwater db history`",
                subject.url
            );
            return Err(exit::with(exit::Status::NotFound, text));
        }
        Ok(plan)
    }

    fn later_names(&self) -> Vec<&'a str> {
        self.created_later.iter().map(|member| member.name.as_str()).collect()
    }

    fn count_file_changes(&self) -> usize {
        self.files.as_ref().map_or(0, |files| files.count_changes(&self.later_names()))
    }

    fn print(&self) {
        eprintln!("This takes {} back to {}:", self.subject.url, times::show(Some(self.at)).unwrap_or_default());
        for Step { member, rollback, was_renamed, .. } in &self.steps {
            if *was_renamed {
                eprintln!("  {} was renamed later, and comes back", member.name);
            }
            if rollback.is_current {
                eprintln!(
                    "  {} already has the contents of that time. Changes that its machine has not sent stay",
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
        if self.files.is_some() {
            eprintln!("  {} other path(s) are written, deleted or brought back", self.count_file_changes());
        }
        for Member { name, url, .. } in &self.created_later {
            if self.files.is_some() {
                eprintln!("  {name} was created later, and counts as deleted");
                continue;
            }
            eprintln!(
                "  {name} was created later, and stays; `highwater db delete {}{}` deletes it",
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
    /// the time that undoes the rollback.
    fn fence(&mut self) -> Result<()> {
        let options = capture::Options { nodes: self.nodes.cloned(), ..Default::default() };
        let mut fence = || {
            // A writer with the extension may take its database back, so each rollback holds its own stream.
            if !DirectoryStream::exists(&self.subject.url, &options)? {
                return Ok(());
            }
            DirectoryStream::new(&self.subject.url, &options)?.claim()?;
            self.steps.iter_mut().try_for_each(|step| step.rollback.fence())
        };
        fence().map_err(exit::of)
    }

    /// A time after the program's commits and before the rollback's. `None` if this machine's clock is far behind.
    fn await_undo_time(&self, last_file_ms: Option<u64>) -> Result<Option<Millis>> {
        let described = Described::of(self.subject, self.nodes)?;
        let mut written = Vec::from_iter(last_file_ms);
        let mut rolled_back = Vec::new();
        for Step { member, rollback, .. } in &self.steps {
            let times = if rollback.was_applied()? { &mut rolled_back } else { &mut written };
            times.extend(self.last_commit_ms(&described, member)?);
        }
        for member in &self.created_later {
            written.extend(self.last_commit_ms(&described, member)?);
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
        let Some(last) = &described.get(member)?.1.last else { return Ok(None) };
        if last.time_ms.is_some() {
            return Ok(last.time_ms);
        }
        // A listing does not reach the start of a large commit.
        let history = restore::history(&member.url, connect_options(self.nodes), Until::END, 0, &mut |_| ())?;
        Ok(history.last.time.map(|time| time.0))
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
    fn apply(self, json: bool) -> Result<Value> {
        let Member { name, url, .. } = self.member;
        let Rollback { target, last, is_current, .. } = self.rollback;
        let (commit, previous, undone_job_effects) = if is_current {
            (last, last, Some(0))
        } else {
            let done = self.rollback.apply(&mut progress()).map_err(exit::of)?;
            (done.commit, done.previous, done.undone_job_effects)
        };
        let changed = commit != previous;
        if changed && !json {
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
