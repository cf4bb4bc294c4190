//! `highwater db promote`: makes this machine's copy of a database the writer.

use super::{captured, directory};
use crate::exit::{self, Status};
use crate::output;
use anyhow::Result;
use highwater_parallel::Jobs;
use highwater_protect::counted;
use highwater_sqlite::promote::Promoted;
use serde_json::{Value, json};
use std::path::Path;

/// A promotion mostly waits for round trips.
const THREADS: usize = 16;

pub fn run(file: &Path, json: bool) -> Result<()> {
    let result = promote(file, json)?;
    if json { output::json(&result) } else { Ok(()) }
}

/// A database that fails does not stop the others.
pub fn run_all(folder: &Path, json: bool) -> Result<()> {
    let mut results = Vec::new();
    let mut failed = 0;
    let files = directory::find(folder)?;
    let outcomes = Jobs::new(THREADS, &files).map(|file| promote(file, json));
    for (file, outcome) in files.into_iter().zip(outcomes) {
        results.push(outcome.unwrap_or_else(|error| {
            eprintln!("highwater: {}: {error:#}", file.display());
            failed += 1;
            directory::error_json(&file, &error)
        }));
    }
    if json {
        output::json(&json!({ "databases": results }))?;
    }
    if failed == 0 {
        Ok(())
    } else {
        Err(exit::with(Status::Failed, format!("{} could not be promoted", counted(failed, "database"))))
    }
}

fn promote(file: &Path, json: bool) -> Result<Value> {
    let name = file.display();
    if captured::is_captured(file) {
        return Err(exit::with(
            Status::Wrong,
            format!("{name} is captured, and becomes the writer when `protect` or `db exec --capture` starts"),
        ));
    }
    let Promoted { changed, epoch, commit, .. } = highwater_sqlite::promote::promote(file).map_err(exit::of)?;
    if !json {
        println!("{name} is {} the writer, at commit {commit}", if changed { "now" } else { "already" });
    }
    Ok(json!({ "path": file, "changed": changed, "epoch": epoch, "commit": commit }))
}
