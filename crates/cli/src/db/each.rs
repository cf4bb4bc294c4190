//! Runs a command for each database that its argument names, and joins the results.

use super::subject::{Member, Subject};
use crate::exit::{self, Status};
use crate::output;
use anyhow::Result;
use serde_json::{Value, json};

/// Takes one database's result with `--json`. Otherwise the command prints text itself.
pub(super) struct Page {
    pub is_json: bool,
    value: Value,
}

impl Page {
    pub fn set(&mut self, value: &impl serde::Serialize) -> Result<()> {
        self.value = serde_json::to_value(value)?;
        Ok(())
    }
}

/// A database that fails does not stop the others.
pub(super) fn run(subject: &Subject, is_json: bool, command: &dyn Fn(&Member, &mut Page) -> Result<()>) -> Result<()> {
    run_with_files(subject, is_json, command, None)
}

/// The part of a command that covers a directory's other files.
pub(super) type ForFiles<'a> = &'a dyn Fn(&mut Page) -> Result<()>;

/// Like [`run`], and then `files` if the directory has them.
pub(super) fn run_with_files(
    subject: &Subject,
    is_json: bool,
    command: &dyn Fn(&Member, &mut Page) -> Result<()>,
    files: Option<ForFiles<'_>>,
) -> Result<()> {
    let mut pages = Vec::new();
    let mut failures = Vec::new();
    for (index, member) in subject.members.iter().enumerate() {
        if subject.is_directory && !is_json {
            if index > 0 {
                println!();
            }
            println!("{}:", member.name);
        }
        let mut page = Page { is_json, value: Value::Null };
        let result = command(member, &mut page);
        if !subject.is_directory || result.as_ref().is_err_and(exit::is_closed_output) {
            if !page.value.is_null() {
                output::json(&page.value)?;
            }
            return result;
        }
        if result.is_err() && member.is_gone() {
            eprintln!("highwater: {} has been deleted or renamed meanwhile", member.name);
            continue;
        }
        page.value["name"] = member.name.as_str().into();
        if let Err(error) = result {
            eprintln!("highwater: {}: {error:#}", member.name);
            page.value["error"] = format!("{error:#}").into();
            failures.push(exit::status_of(&error).unwrap_or(Status::Failed));
        }
        pages.push(page.value);
    }
    let mut all = json!({ "databases": pages });
    let mut files_result = Ok(());
    if let Some(files) = files.filter(|_| subject.has_files) {
        if !is_json {
            if !pages.is_empty() {
                println!();
            }
            println!("other files:");
        }
        let mut page = Page { is_json, value: Value::Null };
        files_result = files(&mut page);
        if let Err(error) = &files_result {
            page.value["error"] = format!("{error:#}").into();
        }
        all["files"] = page.value;
    }
    if is_json {
        output::json(&all)?;
    }
    let Some(&first) = failures.first() else { return files_result };
    if let Err(error) = files_result {
        eprintln!("highwater: {error:#}");
    }
    let status = if failures.iter().all(|status| *status == first) { first } else { Status::Failed };
    Err(exit::with(status, format!("the command failed for {} of {} databases", failures.len(), pages.len())))
}
