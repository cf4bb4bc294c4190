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
        if !subject.is_directory {
            if !page.value.is_null() {
                output::json(&page.value)?;
            }
            return result;
        }
        page.value["name"] = member.name.as_str().into();
        if let Err(error) = result {
            eprintln!("highwater: {}: {error:#}", member.name);
            page.value["error"] = format!("{error:#}").into();
            failures.push(exit::status_of(&error).unwrap_or(Status::Failed));
        }
        pages.push(page.value);
    }
    if is_json {
        output::json(&json!({ "databases": pages }))?;
    }
    let Some(&first) = failures.first() else { return Ok(()) };
    let status = if failures.iter().all(|status| *status == first) { first } else { Status::Failed };
    Err(exit::with(status, format!("the command failed for {} of {} databases", failures.len(), pages.len())))
}
