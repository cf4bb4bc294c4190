//! Reading a stream to its end, or following it.

use super::{into_result, is_json, is_transient};
use crate::output;
use anyhow::{Context as _, Result};
use highwater_client::{Answer, From, Offset, Outcome, Read, ReadResponse, Stream};
use serde::Serialize;
use serde_json::value::RawValue;
use std::io::Write as _;
use std::time::Duration;

/// How long a long poll waits at the server: well below the ten seconds after which the client gives up on a silent connection.
const WAIT_MS: u64 = 5_000;

/// Prints the stream from `offset`, or from its first retained byte, to its end.
pub fn all(stream: &Stream, offset: Option<From>, leader: bool, json: bool) -> Result<()> {
    let from = offset.unwrap_or(From::Start);
    let mut read = Read { from, bytes_max: None, leader, incarnation: None, wait_ms: None };
    loop {
        let (_, answer) = stream.read(&read);
        if let (From::Start, Some(retained)) = (read.from, first_retained_offset(&answer)) {
            eprintln!(
                "highwater: {}: data before offset {} is no longer retained; starting there",
                stream.url(),
                retained.0
            );
            read.from = From::At(retained);
        } else if advance(stream, &mut read, answer, json)?.up_to_date {
            return Ok(());
        }
    }
}

/// Prints new data until the stream is closed.
pub fn tail(stream: &Stream, offset: Option<From>, json: bool) -> Result<()> {
    let from = offset.unwrap_or(From::Now);
    // The first read does not wait. It turns "now" into an offset, so that no retry skips anything.
    let mut read = Read { from, bytes_max: None, leader: false, incarnation: None, wait_ms: None };
    loop {
        let (_, answer) = stream.read(&read);
        if let (From::Start, Some(retained)) = (read.from, first_retained_offset(&answer)) {
            read.from = From::At(retained);
        } else if is_transient(stream, &answer) {
            // A reader changes nothing, so it may retry for ever; the incarnation ID shows whether the stream is still the same.
            eprintln!("highwater: {}: {}; trying again", stream.url(), answer.describe());
            std::thread::sleep(Duration::from_secs(1));
        } else if advance(stream, &mut read, answer, json)?.closed {
            return Ok(());
        } else {
            read.wait_ms = Some(WAIT_MS);
        }
    }
}

/// Prints a response and moves `read` past it. An error after the first response says how far the output is complete.
fn advance(stream: &Stream, read: &mut Read, answer: Answer<ReadResponse>, json: bool) -> Result<ReadResponse> {
    let printed = into_result(stream, answer).and_then(|chunk| print(&chunk, json).map(|()| chunk));
    let chunk = match (read.from, read.incarnation) {
        (From::At(at), Some(_)) => printed.with_context(|| format!("the output is complete up to offset {}", at.0))?,
        _ => printed?,
    };
    read.from = From::At(chunk.next);
    read.incarnation = Some(chunk.incarnation);
    Ok(chunk)
}

/// The first retained offset, if a read was rejected for starting below it.
fn first_retained_offset(answer: &Answer<ReadResponse>) -> Option<Offset> {
    match &answer.outcome {
        Outcome::Refused(rejection) if rejection.status == 410 => rejection.next,
        _ => None,
    }
}

/// The `--json` output for one chunk. Messages are kept as raw text, because parsing them could lose digits, duplicate
/// names and key order.
#[derive(Serialize)]
struct Part<'a> {
    offset: u64,
    next_offset: u64,
    bytes_hex: Option<String>,
    messages: Option<Vec<&'a RawValue>>,
}

/// Prints a read's bytes unchanged, or one line for each message of a JSON stream.
fn print(chunk: &ReadResponse, json: bool) -> Result<()> {
    if chunk.body.is_empty() {
        return Ok(());
    }
    if is_json(&chunk.content_type) {
        return print_messages(chunk, json);
    }
    if json {
        let hex: String = chunk.body.iter().map(|byte| format!("{byte:02x}")).collect();
        let start = chunk.next.0.saturating_sub(chunk.body.len() as u64);
        return output::json(&Part { offset: start, next_offset: chunk.next.0, bytes_hex: Some(hex), messages: None });
    }
    output::data(&chunk.body)
}

fn print_messages(chunk: &ReadResponse, json: bool) -> Result<()> {
    let messages: Vec<&RawValue> =
        serde_json::from_slice(&chunk.body).context("the server's response is not a valid JSON array of messages")?;
    if messages.is_empty() {
        return Ok(());
    }
    if json {
        // Each stored message ends with one byte, which the array replaces with a comma or bracket. The opening bracket
        // is extra.
        let start = chunk.next.0.saturating_sub(chunk.body.len() as u64 - 1);
        let next_offset = chunk.next.0;
        return output::json(&Part { offset: start, next_offset, bytes_hex: None, messages: Some(messages) });
    }
    let mut lines = Vec::with_capacity(chunk.body.len());
    for message in messages {
        writeln!(lines, "{message}")?;
    }
    output::data(&lines)
}
