//! `highwater db rollback`: makes an earlier state of a database the current one, as a new commit.

mod directory;
mod files;
mod plan;
mod record;
mod vacating;

pub(super) use directory::finish;

use super::local::disk;
use super::subject::{Prefer, resolve};
use super::{selection, times};
use crate::addresses::Operand;
use crate::output::{self, Progress};
use crate::{confirm, exit, scratch};
use anyhow::{Context as _, Result};
use highwater_base::Millis;
use highwater_client::{Nodes, Options};
use highwater_sqlite::capture::{key_flag, quoted};
use highwater_sqlite::restore::RestoreMode;
use highwater_sqlite::rollback::Rollback;
use serde_json::json;
use std::num::NonZeroU64;

const WRITER: &str = "An application with the role failover keeps running, and its writes wait for the rollback. Any other \
                     writer is fenced: restart it, and it catches up. Standbys and followers catch up by themselves.";
const JOBS: &str = "Jobs that were sent stay in their queues, and are not sent again. \
                    What inbox handlers wrote is undone, and acked messages do not return.";
const JOBS_CANCELLED: &str =
    "Workers with this inbox skip the jobs of undone commits, and AUTOINCREMENT IDs are not reused.";
const JOBS_REMAIN: &str = "warning: libsqlite3.so.0 is not installed, so the jobs of undone commits WILL run, perhaps on later \
                           rows with the same IDs. Install it (Debian: libsqlite3-0), or purge their queues.";

#[derive(Debug, clap::Args)]
#[group(skip)]
#[command(group = clap::ArgGroup::new("target").required(true))]
pub struct Arguments {
    /// URL of a database, or with --at of a directory
    pub url: Operand,
    /// Go back to this commit
    #[arg(long, value_name = "N", group = "target")]
    commit: Option<NonZeroU64>,
    /// Go back to the last commit made by this time, such as "2026-03-01 14:30" (UTC) or "10m ago"
    #[arg(long, value_name = "TIME", value_parser = times::past_time, group = "target")]
    pub at: Option<Millis>,
    /// Do not ask for confirmation
    #[arg(long)]
    yes: bool,
    /// Print the result as JSON
    #[arg(long)]
    json: bool,
}

pub fn run(arguments: &Arguments, nodes: Option<Nodes>) -> Result<()> {
    // Before the first request, because it also handles signals.
    let scratch = scratch::directory(
        "highwater-rollback-",
        "each database's rollback takes effect completely or not at all, and can be repeated",
    )?;
    let subject = resolve(&arguments.url, Prefer::Url, nodes.as_ref())?.require_url()?;
    let url = &subject.url;
    if subject.is_directory {
        let Some(at) = arguments.at else {
            let text =
                format!("not_found: each database below {url} numbers its own commits. Name one of them, or use --at");
            return Err(exit::with(exit::Status::NotFound, text));
        };
        return directory::run(&subject, at, scratch.path(), arguments.yes, nodes.as_ref(), arguments.json);
    }
    let mode = arguments.commit.map(RestoreMode::Commit).or(arguments.at.map(RestoreMode::At));
    let mode = mode.context("give --commit or --at")?;
    warn_if_deleted(url, nodes.as_ref());
    let rollback =
        Rollback::prepare(disk(), url, mode, scratch.path(), Options::from_environment, nodes, &mut progress())
            .map_err(exit::of)?;
    let Rollback { target, last, .. } = rollback;
    let print_json = |commit: u64, previous: u64, undone_job_effects: Option<u64>| {
        let changed = commit != previous;
        output::json(
            &json!({ "url": url, "target": target, "commit": commit, "previous": previous, "changed": changed, "undone_job_effects": undone_job_effects }),
        )
    };
    if rollback.is_current {
        if arguments.json {
            return print_json(last, last, Some(0));
        }
        println!("{url} already has the contents of commit {target}; nothing was changed");
        return Ok(());
    }
    explain(url, &rollback);
    if !arguments.yes {
        let name = url.rsplit('/').next().unwrap_or(url);
        confirm::by_typing(&format!("Type {name} to roll it back:"), name, "nothing was changed")?;
    }
    let done = rollback.apply(&mut progress()).map_err(exit::of)?;
    if arguments.json {
        return print_json(done.commit, done.previous, done.undone_job_effects);
    }
    println!("{url} has the contents of commit {target} again, as commit {}", done.commit);
    if let Some(count @ 1..) = done.undone_job_effects {
        println!(
            "it lacks the effects of {count} jobs that workers had finished. Enqueue those that you need again, with new \
             dedup keys: the queue still counts the old ones as done"
        );
    }
    println!("undo it with `highwater db rollback {} --commit {}{}`", quoted(url), done.previous, key_flag(url));
    Ok(())
}

/// A directory's catalog decides which of its databases exist, whatever their streams hold.
fn warn_if_deleted(url: &str, nodes: Option<&Nodes>) {
    if let Some(directory) = selection::deleted_from(url, nodes) {
        eprintln!(
            "highwater: warning: this database was deleted from {directory}, and its own rollback does not bring it back. \
             Roll that directory back instead, or restore the database to a file and move that into the running directory"
        );
    }
}

fn explain(url: &str, rollback: &Rollback) {
    let Rollback { target, last, .. } = *rollback;
    eprintln!("This undoes every commit of {url} after commit {target}: {} so far.", last.saturating_sub(target));
    explain_window(rollback.retention_ms);
    eprintln!("{WRITER}");
    explain_jobs(rollback);
}

fn explain_window(retention_ms: Option<u64>) {
    match retention_ms {
        None => eprintln!("They stay in the history, so the rollback can be undone."),
        Some(0) => eprintln!("The retention is 0, so the rollback CANNOT be undone after the next snapshot."),
        window => eprintln!("They stay in the history, so it can be undone for {}.", times::show_window(window)),
    }
}

fn explain_jobs(rollback: &Rollback) {
    let target = rollback.target;
    if rollback.has_outbox {
        eprintln!("{JOBS}");
        eprintln!("{}", if rollback.cancels_jobs() { JOBS_CANCELLED } else { JOBS_REMAIN });
    }
    if let Some(count @ 1..) = rollback.undone_job_effects {
        eprintln!(
            "warning: commit {target} lacks the effects of {count} jobs of kept commits or other senders. Workers have \
             finished them, so they do not run again."
        );
    }
}

/// A callback that shows the progress of one step after another.
pub(super) fn progress() -> impl FnMut(&'static str, u64, u64) {
    let mut shown_step = "";
    let mut shown = None;
    move |step, done, total| {
        if step != shown_step {
            shown_step = step;
            shown = None;
        }
        shown.get_or_insert_with(|| Progress::new(step)).set(done, total);
    }
}
