//! `highwater stream …`: operations on one stream.

mod append;
mod batches;
pub mod copy;
pub mod fork;
mod last;
mod list;
mod producer;
mod read;
pub mod retention;
mod token;

pub use crate::stream_requests::{fetch_head, into_result, open};

use crate::arguments::StreamCommand;
use crate::{confirm, output};
use anyhow::{Context as _, Result};
use highwater_client::{Answer, Append, Create, Expiry, From, Head, Nodes, Outcome, Stream};
use serde_json::json;

/// Runs one command.
pub fn run(command: StreamCommand, nodes: &Nodes) -> Result<()> {
    let open = |url: &str| open(url, nodes);
    match command {
        StreamCommand::List { prefix, target } => list::run(&prefix.unwrap_or_default(), target, nodes),
        StreamCommand::Create { url, content_type, ttl, expires_at, closed, json } => {
            let expiry = ttl.map(Expiry::Ttl).or(expires_at.map(Expiry::At));
            create(&open(&url)?, &Create { content_type: &content_type, expiry, close: closed, body: None }, json)
        }
        StreamCommand::Fork { source, fork, offset, sub_offset, ttl, expires_at, json } => {
            let (source, url) = fork::locate(open(&source)?.url().as_str(), &fork)?;
            let (stream, expiry) = (open(&url)?, ttl.map(Expiry::Ttl).or(expires_at.map(Expiry::At)));
            let at = offset.map(|offset| (highwater_base::Offset(offset), sub_offset.unwrap_or(0)));
            report_created(&stream, stream.fork_from(&source, at, expiry.as_ref()).1, json)
        }
        StreamCommand::Append { url, file, content_type, close, json } => {
            append::run(&open(&url)?, file.as_deref(), content_type, close, json)
        }
        StreamCommand::Read { url, offset, leader, json } => read::all(&open(&url)?, offset, leader, json),
        StreamCommand::Forks { url, json } => fork::list(&open(&url)?, nodes, json),
        StreamCommand::Copy { source, destination, offset, json } => {
            copy::run(&open(&source)?, &open(&destination)?, offset.map(highwater_client::Offset), json)
        }
        StreamCommand::Tail { url, offset, last, json } => {
            let stream = open(&url)?;
            let start = last.map(|count| last::offset(&stream, count)).transpose()?;
            read::tail(&stream, start.map(From::At).or(offset), json)
        }
        StreamCommand::Head { url, json } => head(&open(&url)?, json),
        StreamCommand::Retention { url, max_age_s, max_bytes, off, json } => {
            let is_change = off || max_age_s.is_some() || max_bytes.is_some();
            retention::run(&open(&url)?, is_change.then_some(retention::Policy { max_age_s, max_bytes }), nodes, json)
        }
        StreamCommand::Token { url, prefix, scopes, expires_in_s, json } => {
            token::run(&open(&url)?, prefix, &scopes, expires_in_s, nodes, json)
        }
        StreamCommand::Close { url, json } => close(&open(&url)?, json),
        StreamCommand::Delete { url, yes } => delete(&open(&url)?, nodes, yes),
    }
}

/// Whether the same request may succeed later.
fn is_transient<T>(stream: &Stream, answer: &Answer<T>) -> bool {
    match &answer.outcome {
        Outcome::Unknown => stream.client().mistake().is_none(),
        Outcome::Refused(rejection) => matches!(rejection.status, 429 | 503),
        Outcome::Done(_) | Outcome::Redirected => false,
    }
}

fn create(stream: &Stream, create: &Create<'_>, json: bool) -> Result<()> {
    let (_, answer) = stream.create_with(create);
    if answer.status == 409
        && let Ok(head) = fetch_head(stream)
    {
        let differences = differences(&head, create).join("; ");
        return into_result(stream, answer).map(drop).with_context(|| format!("the existing stream {differences}"));
    }
    report_created(stream, answer, json)
}

/// How an existing stream differs from the one asked for.
fn differences(head: &Head, create: &Create<'_>) -> Vec<String> {
    let mut differences = Vec::new();
    if !head.content_type.eq_ignore_ascii_case(create.content_type) {
        differences.push(format!("has the content type {}, not {}", head.content_type, create.content_type));
    }
    if head.expiry != create.expiry {
        differences.push(format!("expires {}", describe_expiry(head.expiry.as_ref())));
    }
    if head.closed != create.close {
        differences.push(if head.closed { "is closed" } else { "is open" }.to_owned());
    }
    if differences.is_empty() {
        differences.push("is a fork".to_owned());
    }
    differences
}

fn describe_expiry(expiry: Option<&Expiry>) -> String {
    match expiry {
        None => "never".to_owned(),
        Some(Expiry::Ttl(ttl_s)) => format!("{ttl_s} s after it was last read or written"),
        Some(Expiry::At(at)) => at.clone(),
    }
}

fn report_created<T>(stream: &Stream, answer: Answer<T>, json: bool) -> Result<()> {
    let created = answer.status == 201;
    into_result(stream, answer)?;
    if json {
        let mut value = describe(&fetch_head(stream)?);
        value["created"] = created.into();
        return output::json(&value);
    }
    let what = if created { "created" } else { "already exists with these settings" };
    println!("{} {what}", stream.url());
    Ok(())
}

/// Whether a stream of this content type holds JSON messages.
fn is_json(content_type: &str) -> bool {
    content_type.split(';').next().is_some_and(|kind| kind.trim().eq_ignore_ascii_case("application/json"))
}

fn describe(head: &Head) -> serde_json::Value {
    let (ttl_s, expires_at) = match &head.expiry {
        None => (None, None),
        Some(Expiry::Ttl(ttl_s)) => (Some(ttl_s), None),
        Some(Expiry::At(at)) => (None, Some(at)),
    };
    json!({
        "incarnation": head.incarnation.to_string(),
        "next_offset": head.next.0,
        "retained_offset": head.retained.0,
        "closed": head.closed,
        "content_type": head.content_type,
        "ttl_s": ttl_s,
        "expires_at": expires_at,
    })
}

fn head(stream: &Stream, json: bool) -> Result<()> {
    let head = fetch_head(stream)?;
    if json {
        return output::json(&describe(&head));
    }
    let expires = describe_expiry(head.expiry.as_ref());
    output::table(&[
        ("incarnation", head.incarnation.to_string()),
        ("next offset", head.next.0.to_string()),
        ("retained offset", head.retained.0.to_string()),
        ("closed", head.closed.to_string()),
        ("content type", head.content_type),
        ("expires", expires),
    ])
}

fn close(stream: &Stream, json: bool) -> Result<()> {
    let content_type = fetch_head(stream)?.content_type;
    let append = Append { body: &[], content_type: &content_type, incarnation: None, key: None, close: true };
    let (_, answer) = stream.append(&append);
    into_result(stream, answer)?;
    if json {
        return output::json(&describe(&fetch_head(stream)?));
    }
    println!("{} is closed", stream.url());
    Ok(())
}

fn delete(stream: &Stream, nodes: &Nodes, yes: bool) -> Result<()> {
    let head = fetch_head(stream)?;
    if !yes {
        confirm_deletion(stream, &head)?;
    }
    let (_, answer) = stream.delete(Some(head.incarnation));
    into_result(stream, answer)?;
    eprintln!("{} is deleted", stream.url());
    fork::report_remaining(stream, nodes);
    Ok(())
}

/// Makes the user type the stream's name, because deletion cannot be undone.
fn confirm_deletion(stream: &Stream, head: &Head) -> Result<()> {
    let url = stream.url().as_str();
    let name = url.rsplit('/').next().unwrap_or(url);
    let prompt = format!("{url} holds {}. Type {name} to delete it:", output::bytes(head.next.0));
    confirm::by_typing(&prompt, name, "nothing was deleted")
}
