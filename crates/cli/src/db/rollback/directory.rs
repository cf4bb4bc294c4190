//! Takes all the databases and files of a directory back to one time.
//!
//! The directory's record names the rollback until it has finished. The same command, or a start, goes on from there.

use super::files::Files;
use super::plan::Plan;
use super::record::Mark;
use crate::db::capture::failure;
use crate::db::described::Described;
use crate::db::files::options;
use crate::db::subject::Subject;
use crate::db::times;
use crate::{output, scratch};
use anyhow::{Context as _, Result, ensure};
use highwater_base::Millis;
use highwater_client::Nodes;
use highwater_protect::files::Takeover;
use highwater_sqlite::capture::{RollbackRecord, key_flag, quoted};
use serde_json::{Value, json};
use std::io::{IsTerminal as _, stdin};
use std::path::Path;

/// A rollback that has fenced the program, and has changed nothing yet.
struct Fenced {
    takeover: Option<Takeover>,
    record: RollbackRecord,
}

#[derive(Default)]
struct Outcome {
    databases: Vec<Value>,
    changed_paths: Option<usize>,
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
    let mut mark = Mark::new(&subject.url, nodes);
    let earlier = mark.read()?;
    let is_unfinished = earlier.as_ref().is_some_and(|earlier| !earlier.finished);
    let earlier = earlier.filter(|earlier| earlier.at_ms == at.0);
    // The mistake may be only on the machine's disk. A script without --yes is not asked just for that.
    let may_be_unsent = plan.is_protected && (earlier.is_none() || is_unfinished);
    let has_work = plan.has_changes() || (may_be_unsent && (yes || stdin().is_terminal()));
    plan.print(has_work);
    let created_later = plan.later_names();
    let mut outcome = Outcome::default();
    let mut undo_at = None;
    if has_work {
        if !yes {
            subject.confirm("roll it back")?;
        }
        let resume = format!("finish it with {} before you start the program", command(subject, at));
        eprintln!("If this is interrupted, {resume}.");
        let Fenced { takeover, record } = fence(&mut plan, earlier.as_ref()).context("nothing was rolled back")?;
        undo_at = record.undo_ms.map(Millis);
        if plan.is_protected {
            mark.begin(record).with_context(|| format!("nothing was rolled back yet; {resume}"))?;
        }
        if let Err(error) = apply(plan, takeover, &mark, json, &mut outcome) {
            let is_finished = mark.await_successor();
            if !is_finished {
                return Err(error.context(resume));
            }
            eprintln!("highwater: the program was started again, and that start has finished the rollback");
        }
    } else {
        outcome.databases = plan.steps.into_iter().map(|step| step.apply(false, json)).collect::<Result<_>>()?;
    }
    let Outcome { databases, changed_paths } = outcome;
    if json {
        return output::json(
            &json!({ "databases": databases, "created_later": created_later, "changed_paths": changed_paths, "undo_at": times::show(undo_at) }),
        );
    }
    if let Some(count) = changed_paths {
        println!("{count} other path(s) are as they were");
    }
    match undo_at {
        Some(time) => println!("undo it with {}", command(subject, time)),
        None if has_work => println!("the writer's clock was ahead, so undo it for each database, with --commit"),
        None => println!("nothing was changed"),
    }
    Ok(())
}

/// For a start. It changes nothing if something was written since the rollback, because that would be undone unasked.
pub(in crate::db) fn finish(url: &str, nodes: Option<&Nodes>) -> Result<()> {
    let mut mark = Mark::new(url, nodes);
    let Some(earlier) = mark.read()?.filter(|earlier| !earlier.finished) else { return Ok(()) };
    let Some(subject) = Subject::directory_at(url, &options(nodes))? else { return Ok(()) };
    let scratch = scratch::private_directory("highwater-rollback-")?;
    // A command that is still running gives way from here on.
    mark.begin(earlier.clone())?;
    let mut plan = Plan::read(&subject, Millis(earlier.at_ms), nodes, scratch.path())?;
    if !continues(&plan, &Described::of(&subject, nodes)?, &earlier) {
        return Ok(());
    }
    eprintln!(
        "highwater: finishing the interrupted rollback of {url} to {}",
        times::show(Some(plan.at)).unwrap_or_default()
    );
    let Fenced { takeover, record } = fence(&mut plan, Some(&earlier))?;
    ensure!(record.id == earlier.id, "a database was written meanwhile");
    apply(plan, takeover, &mark, true, &mut Outcome::default())?;
    if let Some(undo_ms) = earlier.undo_ms {
        eprintln!("highwater: undo it with {}", command(&subject, Millis(undo_ms)));
    }
    Ok(())
}

/// Whether nothing but the `earlier` rollback has written since that began.
fn continues(plan: &Plan<'_>, described: &Described, earlier: &RollbackRecord) -> bool {
    !earlier.finished
        && plan.files.as_ref().is_none_or(|files| files.current.is_held_by_rollback())
        && plan.undone_commits(described).iter().all(|(name, commit)| earlier.commits.get(name) == Some(commit))
}

fn fence(plan: &mut Plan<'_>, earlier: Option<&RollbackRecord>) -> Result<Fenced> {
    plan.fence()?;
    let takeover = plan.files.as_ref().map(Files::fence).transpose()?;
    let described = Described::of(plan.subject, plan.nodes)?;
    if let Some(earlier) = earlier.filter(|earlier| continues(plan, &described, earlier)) {
        return Ok(Fenced { takeover, record: earlier.clone() });
    }
    let mut record = RollbackRecord::default();
    record.at_ms = plan.at.0;
    record.undo_ms =
        plan.await_undo_time(&described, takeover.as_ref().map(Takeover::last_time_ms))?.map(|time| time.0);
    record.commits = plan.undone_commits(&described);
    Ok(Fenced { takeover, record })
}

fn apply(
    plan: Plan<'_>,
    mut takeover: Option<Takeover>,
    mark: &Mark<'_>,
    is_quiet: bool,
    outcome: &mut Outcome,
) -> Result<()> {
    const AT_FILES: &str = "the rollback stopped at the other files";
    let (at_ms, created_later) = (plan.at.0, plan.later_names());
    let returned = takeover.as_mut().map_or(Ok(0), |it| it.bring_back_deleted(at_ms, &created_later));
    let returned = returned.map_err(failure).context(AT_FILES)?;
    for step in plan.steps {
        let name = &step.member.name;
        let applied = mark.require_own().and_then(|()| step.apply(plan.is_protected, is_quiet));
        outcome.databases.push(applied.with_context(|| format!("the rollback stopped at {name}"))?);
    }
    let changed = takeover.map(|it| it.roll_back(at_ms, &created_later)).transpose().map_err(failure);
    outcome.changed_paths = changed.context(AT_FILES)?.map(|count| count + returned);
    mark.end()
}

/// With an absolute time, because one such as "10m ago" moves on.
fn command(subject: &Subject, at: Millis) -> String {
    let time = times::show(Some(at)).unwrap_or_default();
    format!("`highwater db rollback {} --at {time}{}`", quoted(&subject.url), key_flag(&subject.url))
}
