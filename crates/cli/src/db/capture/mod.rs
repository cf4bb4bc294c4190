//! `protect` and `db exec --capture`: turns their flags into a run, and its end into an exit status.

mod arguments;
mod catalog;
pub mod report;

pub use arguments::{Arguments, deployment_name, require_capture};

use super::bucket;
use super::failure::failure;
use crate::exit::{self, Status};
use anyhow::Result;
use highwater_protect::supervisor::Supervisor;
use highwater_protect::{Config, Ending, Error, FilesConfig, Target};
use highwater_sqlite::capture::Options;
use std::ffi::OsString;
use std::path::Path;

/// The exit status of `protect` after another machine has taken over. Few programs use it for a crash.
const FENCED: i32 = 100;

/// Exits with the command's status, unless capture fails or commits stay unsent.
pub fn run(
    supervisor: &Supervisor,
    arguments: &Arguments,
    (target, files): (Target, FilesConfig),
    (url, path): (&str, &Path),
    command: &[OsString],
    options: Options,
) -> Result<()> {
    arguments.apply_quiet();
    let mut config = Config::default();
    config.url = url.to_owned();
    config.path = path.to_owned();
    config.target = target;
    config.files = files;
    config.command = command.to_vec();
    config.options = Options { report: report::printer(arguments.quiet), ..options };
    config.release_memory = Some(highwater_allocator::release_free_pages);
    arguments.configure(&mut config);
    let catalog = catalog::Stores::new(&config);
    let ending = highwater_protect::run(supervisor, &config, &catalog).map_err(failure)?;
    bucket::finish();
    end(ending, config.target != Target::Exec)
}

fn end(ending: Ending, is_protect: bool) -> Result<()> {
    let is_fenced = ending.is_fenced();
    let stop_reason = ending.stop_reason.map(|reason| match reason {
        Error::WrongDeployment(_) => failure(reason),
        _ => exit::with(Status::Failed, reason.to_string()),
    });
    let mut errors = stop_reason.into_iter().chain(ending.errors.into_iter().map(failure));
    // The first error decides the status, and is printed last.
    let first = errors.next();
    for error in errors {
        eprintln!("highwater: {error:#}");
    }
    if let Some(host) = ending.last_host {
        eprintln!("highwater: the last start at this URL was on the host {host}");
    }
    let status = if is_fenced && is_protect { FENCED } else { ending.status.unwrap_or(0) };
    match first {
        first if status == 0 => return first.map_or(Ok(()), Err),
        Some(error) => eprintln!("highwater: {error:#}"),
        None => {}
    }
    if is_fenced && is_protect {
        eprintln!(
            "highwater: another machine has taken over, or `db rollback` or `db move` was run. If the takeover was a \
             mistake, stop that machine and start again here. Otherwise do not: a start here would fence it"
        );
    }
    std::process::exit(status);
}
