//! Takes all the databases and files of a directory back to one time.
//!
//! The directory's record names the rollback until it has finished. The same command, or a start, goes on from there.

use super::files::Files;
use super::plan::Plan;
use super::record::{Mark, Stop};
use crate::db::described::Described;
use crate::db::failure::failure;
use crate::db::files::options;
use crate::db::subject::Subject;
use crate::db::{last_commits, times, whole};
use crate::{exit, output, scratch};
use anyhow::{Context as _, Result, ensure};
use highwater_base::Millis;
use highwater_client::Nodes;
use highwater_protect::files::Takeover;
use highwater_protect::{counted, record};
use highwater_sqlite::capture::{RollbackRecord, key_flag, quoted};
use serde_json::{Value, json};
use std::io::{IsTerminal as _, stdin};
use std::path::Path;

/// How often a rollback begins again because its program has been restarted.
const ATTEMPTS_MAX: u32 = 4;

/// A rollback that has fenced the program, and has changed nothing yet.
struct Fenced {
    takeover: Option<Takeover>,
    record: RollbackRecord,
}

#[derive(Default)]
struct Outcome {
    databases: Vec<Value>,
    changed_paths: Option<usize>,
    undo_at: Option<Millis>,
}

pub(super) fn run(
    subject: &Subject,
    at: Millis,
    scratch: &Path,
    yes: bool,
    nodes: Option<&Nodes>,
    json: bool,
) -> Result<()> {
    subject.check_whole(nodes)?;
    whole::warn_if_mixed(&record::read(&subject.url, &options(nodes)).map_err(failure)?, at);
    let plan = Plan::read(subject, at, nodes, scratch)?;
    let is_repeated =
        Mark::new(&subject.url, nodes).read()?.is_some_and(|it| it.at_ms == at.0 && it.finished && !it.restarted);
    // The mistake may be only on the machine's disk. A script without --yes is not asked just for that.
    let may_be_unsent = plan.is_protected && !is_repeated;
    let has_work = plan.has_changes() || (may_be_unsent && (yes || stdin().is_terminal()));
    plan.print(has_work);
    let created_later = plan.later_names();
    let renamed = Vec::from_iter(plan.vacated.iter().map(|it| it.member.name.clone()));
    let Outcome { databases, changed_paths, undo_at } = if has_work {
        if !yes {
            subject.confirm("roll it back")?;
        }
        let resume = format!("finish it with {} before you start the program", command(subject, at));
        eprintln!("If this is interrupted, {resume}.");
        carry_out(plan, scratch, json, ATTEMPTS_MAX).map_err(|error| {
            let advice = if error.is::<NotBegun>() { "nothing was rolled back" } else { &resume };
            exit::with(exit::status_of(&error).unwrap_or(exit::Status::Failed), format!("{error:#}; {advice}"))
        })?
    } else {
        let databases = plan.steps.into_iter().map(|step| step.apply(false, json)).collect::<Result<_>>()?;
        Outcome { databases, ..Outcome::default() }
    };
    if json {
        return output::json(
            &json!({ "databases": databases, "created_later": created_later, "renamed": renamed, "changed_paths": changed_paths, "undo_at": times::show(undo_at) }),
        );
    }
    if let Some(count) = changed_paths {
        println!("{} rolled back", counted(count, "other path"));
    }
    match undo_at {
        Some(time) => println!("undo it with {}", command(subject, time)),
        None if has_work => println!("the writer's clock was ahead, so undo it for each database, with --commit"),
        None => println!("nothing was changed"),
    }
    Ok(())
}

/// A failure before the first change.
#[derive(Debug, thiserror::Error)]
#[error("cannot fence the program")]
struct NotBegun;

fn carry_out(mut plan: Plan<'_>, scratch: &Path, is_quiet: bool, attempts: u32) -> Result<Outcome> {
    let Plan { subject, at, nodes, .. } = plan;
    let mut mark = Mark::new(&subject.url, nodes);
    let last = mark.read()?.filter(|last| !last.is_adoption);
    let earlier = last.clone().filter(|earlier| earlier.at_ms == at.0);
    let fenced = fence(&mut plan, &mut mark, earlier.as_ref());
    let has_begun = attempts < ATTEMPTS_MAX || earlier.is_some_and(|earlier| !earlier.finished);
    let Fenced { takeover, mut record } =
        if has_begun { fenced.context("cannot fence the program again") } else { fenced.context(NotBegun) }?;
    // The program may have created a database between the plan and the fence.
    if plan.is_protected
        && let Some(fenced) = Subject::directory_at(&subject.url, &options(nodes))?
        && (fenced.members.iter().any(|member| subject.members.iter().all(|planned| planned.name != member.name))
            || plan.has_reused_name()?)
    {
        ensure!(attempts > 1, "the program keeps creating databases");
        drop(plan);
        let plan = Plan::read(&fenced, at, nodes, scratch)?;
        eprintln!("highwater: the program has created a database meanwhile");
        plan.print(true);
        return carry_out(plan, scratch, is_quiet, attempts - 1);
    }
    // The time just before this rollback has only a part of the interrupted one.
    if let Some(undo_ms) = last.filter(|last| !last.finished && last.at_ms != at.0).and_then(|last| last.undo_ms) {
        eprintln!("highwater: an earlier rollback was interrupted, so undoing this one goes back to before both");
        record.undo_ms = Some(undo_ms);
    }
    let mut outcome = Outcome { undo_at: record.undo_ms.map(Millis), ..Outcome::default() };
    if plan.is_protected {
        mark.begin(record)?;
    }
    let Err(error) = apply(plan, takeover, &mark, is_quiet, &mut outcome) else { return Ok(outcome) };
    match mark.find_cause() {
        Stop::Finished => Ok(outcome),
        Stop::Restarted if attempts > 1 => {
            eprintln!("highwater: the program was started again, and is fenced once more");
            // It may have created further databases.
            let subject = Subject::directory_at(&subject.url, &options(nodes))?.ok_or(error)?;
            carry_out(Plan::read(&subject, at, nodes, scratch)?, scratch, is_quiet, attempts - 1)
        }
        Stop::Restarted | Stop::Failed => Err(error),
    }
}

/// For a start. It changes nothing if something was written since the rollback, because that would be undone unasked.
pub(crate) fn finish(url: &str, nodes: Option<&Nodes>) -> Result<()> {
    let mut mark = Mark::new(url, nodes);
    let Some(earlier) = mark.read()?.filter(|earlier| !earlier.finished) else { return Ok(()) };
    let Some(subject) = Subject::directory_at(url, &options(nodes))? else { return Ok(()) };
    // A command that is still running gives way from here on.
    mark.begin(earlier.clone())?;
    let result = finish_unless_written(&subject, &mut mark, &earlier, nodes);
    result.and(mark.give_back(&earlier))
}

fn finish_unless_written(
    subject: &Subject,
    mark: &mut Mark<'_>,
    earlier: &RollbackRecord,
    nodes: Option<&Nodes>,
) -> Result<()> {
    let (url, scratch) = (&subject.url, scratch::private_directory("highwater-rollback-")?);
    let mut plan = Plan::read(subject, Millis(earlier.at_ms), nodes, scratch.path())?;
    if !continues(&plan, &Described::of(subject, nodes)?, earlier) {
        return Ok(());
    }
    eprintln!(
        "highwater: finishing the interrupted rollback of {url} to {}",
        times::show(Some(plan.at)).unwrap_or_default()
    );
    let Fenced { takeover, record } = fence(&mut plan, mark, Some(earlier))?;
    ensure!(record.id == earlier.id, "a database was written meanwhile");
    apply(plan, takeover, mark, true, &mut Outcome { undo_at: earlier.undo_ms.map(Millis), ..Outcome::default() })?;
    if let Some(undo_ms) = earlier.undo_ms {
        eprintln!("highwater: undo it with {}", command(subject, Millis(undo_ms)));
    }
    Ok(())
}

/// Whether nothing but the `earlier` rollback has written since that began.
fn continues(plan: &Plan<'_>, described: &Described, earlier: &RollbackRecord) -> bool {
    !earlier.finished
        && plan.files.as_ref().is_none_or(|files| files.current.is_held_by_rollback())
        && plan.undone_commits(described).iter().all(|(name, commit)| earlier.commits.get(name) == Some(commit))
}

fn fence(plan: &mut Plan<'_>, mark: &mut Mark<'_>, earlier: Option<&RollbackRecord>) -> Result<Fenced> {
    mark.starts = plan.fence()?;
    let mut takeover = plan.files.as_ref().map(Files::fence).transpose()?;
    if let Some(takeover) = takeover.as_mut().filter(|takeover| takeover.awaits_commits()) {
        takeover.follow_commits(&last_commits::read(&plan.subject.url, plan.nodes)?).map_err(failure)?;
    }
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
    if let Some((takeover, undo_at)) = takeover.as_mut().zip(outcome.undo_at) {
        takeover.set_undo_time(undo_at.0);
    }
    let returned = takeover.as_mut().map_or(Ok(0), |it| it.bring_back_deleted(at_ms, &created_later));
    let returned = returned.map_err(failure).context(AT_FILES)?;
    for step in plan.steps {
        let name = &step.member.name;
        let applied = mark.require_own().and_then(|()| step.apply(plan.is_protected, is_quiet));
        outcome.databases.push(applied.with_context(|| format!("the rollback stopped at {name}"))?);
    }
    // Last, so that the databases which have its rows of that time are back by then.
    for vacating in &plan.vacated {
        let applied = mark.require_own().and_then(|()| vacating.apply(&plan.subject.url, plan.nodes));
        applied.with_context(|| format!("the rollback stopped at {}", vacating.member.name))?;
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
