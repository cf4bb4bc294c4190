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

use crate::arguments::StreamCommand;
use crate::exit::{self, Status};
use crate::{confirm, output, setup};
use anyhow::{Context as _, Result};
use highwater_client::{
    Answer, Append, Client, Create, Expiry, From, Head, Nodes, Options, Outcome, Read, Rejection, Stream, StreamUrl,
};
use serde_json::json;
use std::sync::Arc;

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

/// The stream at a URL, authenticated with the token from the environment.
pub fn open(url: &str, nodes: &Nodes) -> Result<Stream> {
    let url = StreamUrl::parse(url).with_context(|| format!("{url} is not a stream URL"))?;
    let client = Client::new(Options::from_environment()).context("cannot set up the HTTP client")?;
    Ok(Stream::new(Arc::new(client.with_nodes(nodes.clone())), url))
}

/// The successful result, or an error with the cause and advice.
pub fn into_result<T>(stream: &Stream, answer: Answer<T>) -> Result<T> {
    let mut message = answer.describe();
    let url = stream.url();
    if !matches!(answer.outcome, Outcome::Done(_)) {
        setup::check(stream.client(), url.as_str())?;
    }
    if let Outcome::Refused(rejection) = &answer.outcome {
        message.push_str(&advice(url.as_str(), rejection));
    }
    match answer.outcome {
        Outcome::Done(done) => Ok(done),
        Outcome::Refused(rejection) if matches!(rejection.status, 404 | 410) => {
            Err(exit::with(Status::NotFound, format!("{url}: {message}")))
        }
        Outcome::Refused(rejection) if rejection.status == 503 || rejection.status == 429 => {
            Err(exit::with(Status::Later, format!("{url}: {message}; this request had no effect, try again")))
        }
        Outcome::Refused(_) => Err(exit::with(Status::Failed, format!("{url}: {message}; this request had no effect"))),
        Outcome::Redirected => {
            Err(exit::with(Status::Failed, format!("{url}: redirects are not followed; use the final URL")))
        }
        Outcome::Unknown if answer.status == 0 => {
            Err(exit::with(Status::Later, format!("{url}: no response ({message}); {}", setup::NO_RESPONSE)))
        }
        Outcome::Unknown => Err(exit::with(
            Status::Later,
            format!("{url}: {message}; the outcome is unknown, so check before retrying"),
        )),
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

/// Advice for rejections whose message gives none. HEAD responses have no message.
fn advice(url: &str, rejection: &Rejection) -> String {
    match (rejection.status, rejection.next) {
        _ if highwater_client::backend::is_bucket(url) => String::new(),
        (403 | 404, _) if !url.contains("/v1/stream/") => "; stream URLs contain /v1/stream/".to_owned(),
        (403 | 404, _) if url.split('/').skip(3).take(2).ne(["v1", "stream"]) => {
            "; the path usually starts with /v1/stream/, so check the URL, --url or HIGHWATER_URL".to_owned()
        }
        (401, _) => "; set a valid API key in HIGHWATER_TOKEN_FILE or HIGHWATER_TOKEN".to_owned(),
        (403, _) if rejection.producer.is_none() => {
            "; check the key's scopes and prefixes (HIGHWATER_TOKEN_FILE or HIGHWATER_TOKEN)".to_owned()
        }
        (404, _) => "; create the stream or correct the path".to_owned(),
        (410, Some(retained)) => {
            format!("; data before offset {0} is no longer retained; continue with --offset {0}", retained.0)
        }
        (410, None) => {
            "; deleted streams are kept only for their forks, which `highwater stream forks` lists".to_owned()
        }
        (429, _) => "; the account has reached a limit of its plan".to_owned(),
        _ => String::new(),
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

pub fn fetch_head(stream: &Stream) -> Result<Head> {
    let (_, head) = stream.head();
    if head.answer.status != 503 {
        return into_result(stream, head.answer);
    }
    // The reason is in the body, which the response to a HEAD lacks.
    let read = Read { from: From::Now, bytes_max: None, leader: true, incarnation: None, wait_ms: None };
    into_result(stream, stream.read(&read).1)?;
    into_result(stream, stream.head().1.answer)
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
