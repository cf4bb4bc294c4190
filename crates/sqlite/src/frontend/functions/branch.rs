//! The SQL function `highwater_branch(source_url, new_url[, options])`, which creates a branch on the server.

use super::bind::Options;
use crate::frontend::vfs::failure::Failure;
use crate::remote::branch::{self, BranchOptions, BranchPoint};
use crate::sys::ffi::code;
use highwater_base::Millis;
use serde_json::{Map, Value};

/// Creates a branch, and returns it as JSON. The options are `commit` or `time_ms`, `replace`, `expires_seconds`, and
/// the connection options of `highwater_bind`.
/// # Errors
/// `SQLITE_ERROR` with the reason.
pub fn branch(source: &str, new: &str, options: &str) -> Result<String, Failure> {
    let usage = |text: &dyn std::fmt::Display| Failure::new(code::ERROR, format!("usage: invalid options: {text}"));
    let options = if options.trim().is_empty() { "{}" } else { options };
    let mut options: Map<String, Value> = serde_json::from_str(options).map_err(|error| usage(&error))?;
    let commit = serde_json::from_value(options.remove("commit").unwrap_or_default());
    let time_ms = serde_json::from_value(options.remove("time_ms").unwrap_or_default());
    let point = match (commit.map_err(|error| usage(&error))?, time_ms.map_err(|error| usage(&error))?) {
        (None, None) => BranchPoint::Latest,
        (Some(commit), None) => BranchPoint::Commit(commit),
        (None, Some(ms)) => BranchPoint::At(Millis(ms)),
        (Some(_), Some(_)) => return Err(usage(&"give a commit or a time, not both")),
    };
    let replace = serde_json::from_value::<Option<bool>>(options.remove("replace").unwrap_or_default());
    let expires_seconds = serde_json::from_value(options.remove("expires_seconds").unwrap_or_default());
    let branch_options = BranchOptions {
        replace: replace.map_err(|error| usage(&error))?.unwrap_or(false),
        expires_seconds: expires_seconds.map_err(|error| usage(&error))?,
    };
    let client = Options::parse(&Value::Object(options).to_string())?.client();
    let created = branch::create_with(source, new, point, branch_options, client)
        .map_err(|error| Failure::new(code::ERROR, error.to_string()))?;
    Ok(serde_json::json!(created).to_string())
}
