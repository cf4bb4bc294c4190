//! Prints the output of `highwater pds follow` as text or JSON.
//!
//! The *follower* verifies a PDS's firehose. Each *report* is one of its outputs, such as a verified commit or a
//! protocol violation.

use crate::output;
use anyhow::Result;
use highwater_consumer::follower::{Lacks, Output, Unverified};
use highwater_consumer::frame::ErrorFrame;
use highwater_repo::syntax::Did;
use highwater_repo::write::Operation;
use serde_json::{Value, json};

/// Prints one report.
///
/// # Errors
/// Writing to standard output failed.
pub fn print_result(report: &Output, json: bool) -> Result<()> {
    print(&describe(report), json)
}

fn print(event: &Value, json: bool) -> Result<()> {
    if json {
        return output::json(event);
    }
    let words: Vec<String> = ["sequence", "event", "did", "rev", "active", "status", "handle", "reason"]
        .iter()
        .filter(|name| !event[**name].is_null())
        .map(|name| crate::manage::text(&event[*name]))
        .collect();
    println!("{}", words.join("  "));
    for operation in event["operations"].as_array().into_iter().flatten() {
        println!("    {}  {}", crate::manage::text(&operation["action"]), crate::manage::text(&operation["path"]));
    }
    Ok(())
}

/// Prints an account's latest unverified event.
///
/// # Errors
/// Writing to standard output failed.
pub fn print_unverified(sequence: Option<u64>, did: &Did, unverified: Unverified, json: bool) -> Result<()> {
    let mut event = empty_event();
    event["event"] = "unverified".into();
    event["sequence"] = sequence.into();
    event["did"] = did.as_str().into();
    event["reason"] = format!("{}; events waiting: {}", describe_missing(unverified.lacks), unverified.events).into();
    print(&event, json)
}

/// Describes what is missing.
pub fn describe_missing(lacks: Lacks) -> &'static str {
    match lacks {
        Lacks::Key => "cannot fetch its signing key",
        Lacks::Repository => "cannot fetch its repository",
    }
}

/// Prints the final summary object.
///
/// # Errors
/// Writing to standard output failed.
pub fn print_summary(counts: &Counts, unverified: u64) -> Result<()> {
    let mut event = empty_event();
    event["event"] = "end".into();
    event["sequence"] = counts.sequence.into();
    event["messages"] = counts.messages.into();
    event["violations"] = counts.violations.into();
    event["unverified"] = unverified.into();
    output::json(&event)
}

/// Totals for the summary.
#[derive(Debug, Default)]
pub struct Counts {
    /// The number of the last event.
    pub sequence: Option<u64>,
    /// Messages received.
    pub messages: u64,
    /// Protocol violations.
    pub violations: u64,
}

/// An event object with every field null.
fn empty_event() -> Value {
    json!({
        "event": null, "sequence": null, "did": null, "rev": null, "active": null, "status": null, "handle": null,
        "reason": null, "operations": null, "messages": null, "violations": null, "unverified": null,
    })
}

/// Converts a report to JSON. Every field is present, and `null` if it does not apply.
fn describe(report: &Output) -> Value {
    let mut event = empty_event();
    let mut set = |name: &str, value: Value| event[name] = value;
    match report {
        Output::Account { sequence, did, position } => {
            set("event", "account".into());
            set("sequence", (*sequence).into());
            set("did", did.as_str().into());
            set("active", position.is_active().into());
            set("status", position.status().map(|status| status.as_str()).into());
        }
        Output::Identity { sequence, did, handle } => {
            set("event", "identity".into());
            set("sequence", (*sequence).into());
            set("did", did.as_str().into());
            set("handle", handle.as_ref().map(|handle| handle.as_str()).into());
        }
        Output::Committed { sequence, did, rev, operations, .. } => {
            set("event", "commit".into());
            set("sequence", (*sequence).into());
            set("did", did.as_str().into());
            set("rev", rev.to_string().into());
            set("operations", operations.iter().map(operation).collect());
        }
        Output::Advanced { sequence, did, rev } => {
            set("event", "sync".into());
            set("sequence", (*sequence).into());
            set("did", did.as_str().into());
            set("rev", rev.to_string().into());
        }
        Output::Ignored { sequence, did, rev, held: local_rev, .. } => {
            set("event", "ignored".into());
            set("sequence", (*sequence).into());
            set("did", did.as_str().into());
            set("rev", rev.to_string().into());
            set("reason", format!("current revision is {local_rev}").into());
        }
        Output::Desynchronized { sequence, did, cause } => {
            set("event", "desynchronized".into());
            set("sequence", (*sequence).into());
            set("did", did.as_str().into());
            set("reason", format!("{cause:?}").to_lowercase().into());
        }
        Output::Resynchronized { did, rev } => {
            set("event", "resynchronized".into());
            set("did", did.as_str().into());
            set("rev", rev.to_string().into());
        }
        Output::Outdated => set("event", "outdated".into()),
        Output::Refused(error) => {
            set("event", "refused".into());
            set("reason", describe_error(error).into());
        }
        Output::Violation { sequence, did, violation } => {
            set("event", "violation".into());
            set("sequence", (*sequence).into());
            set("did", did.as_ref().map(Did::as_str).into());
            set("reason", violation.to_string().into());
        }
        // `Follower::follow` serves these requests itself and never returns them, so they are not printed in practice.
        Output::Resolve { did } | Output::GetRepo { did } => set("did", did.as_str().into()),
    }
    event
}

/// Formats an error frame as one line.
pub fn describe_error(error: &ErrorFrame) -> String {
    let message = error.message.as_deref().map(|message| format!(": {message}")).unwrap_or_default();
    format!("{}{message}", error.error)
}

fn operation(operation: &Operation) -> Value {
    let action = match (&operation.previous, &operation.cid) {
        (None, _) => "create",
        (Some(_), Some(_)) => "update",
        (Some(_), None) => "delete",
    };
    json!({ "action": action, "path": operation.path, "cid": operation.cid.map(|cid| cid.to_string()) })
}
