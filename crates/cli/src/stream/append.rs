//! `highwater stream append`: appends standard input or a file to a stream, and retries without creating duplicates.

use super::batches::{Batches, PIPE_LINGER};
use super::producer::{self, PROBE};
use super::{fetch_head, into_result, is_json, is_transient};
use crate::{exit, output};
use anyhow::{Context as _, Result};
use highwater_base::{Backoff, Incarnation};
use highwater_client::{Append, Head, Key, Offset, Outcome, Stream, Written};
use serde::de::IgnoredAny;
use serde_json::json;
use std::fs::File;
use std::os::fd::AsFd as _;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// How long an append with an unknown outcome is retried. Its producer key makes retries idempotent.
const RETRY_FOR: Duration = Duration::from_secs(30);

/// Appends everything that the input holds.
pub fn run(stream: &Stream, file: Option<&Path>, content_type: Option<String>, close: bool, json: bool) -> Result<()> {
    let head = fetch_head(stream)?;
    // The server accepts other bytes until the database has an owner, so that a stream can be copied.
    if head.content_type == highwater_sqlite::batch::CONTENT_TYPE {
        let text = format!(
            "{} holds a database, and an append would make it unreadable; write to the database through the SQLite \
             extension, or choose another stream",
            stream.url()
        );
        return Err(exit::with(exit::Status::Wrong, text));
    }
    let input = match file.filter(|path| *path != "-" || path.exists()) {
        Some(path) => {
            File::open(path).with_context(|| format!("cannot read {}", path.display())).map_err(exit::usage_error)?
        }
        None => std::io::stdin().as_fd().try_clone_to_owned()?.into(),
    };
    let content_type = content_type.unwrap_or_else(|| head.content_type.clone());
    let linger = if input.metadata()?.is_file() { Duration::MAX } else { PIPE_LINGER };
    let mut batches = Batches::new(input, is_json(&content_type), linger);
    let mut appender = Appender::new(stream, &head, content_type);
    while !batches.ended {
        let body = batches.next().with_context(|| appender.sent.report())?;
        if body.is_empty() && !close {
            break;
        }
        appender.append(&body, batches.ended && close, None)?;
    }
    let (appended, next) = (appender.appended_bytes, appender.next.0);
    if json {
        return output::json(&json!({ "appended_bytes": appended, "next_offset": next, "closed": close }));
    }
    println!("{appended} bytes appended; the stream ends at {next}");
    Ok(())
}

/// Appends bodies in order, each exactly once.
pub struct Appender<'a> {
    stream: &'a Stream,
    incarnation: Incarnation,
    content_type: String,
    key: Key,
    _key_lock: Option<Arc<dyn highwater_disk::File>>,
    sent: Sent,
    pub appended_bytes: u64,
    /// The stream's end after the last append.
    pub next: Offset,
}

impl<'a> Appender<'a> {
    pub fn new(stream: &'a Stream, head: &Head, content_type: String) -> Self {
        let (key, _key_lock) = producer::acquire();
        let sent = Sent { json: is_json(&content_type), acknowledged: 0, unknown: 0 };
        let Head { incarnation, next, .. } = *head;
        Self { stream, incarnation, content_type, key, _key_lock, sent, appended_bytes: 0, next }
    }

    /// An error says how much was appended.
    pub fn append(&mut self, body: &[u8], close: bool, stream_seq: Option<&str>) -> Result<()> {
        let incarnation = Some(self.incarnation);
        let append = Append { body, content_type: &self.content_type, incarnation, key: None, close };
        let written = append_with_retry(self.stream, &append, stream_seq, &mut self.key, &mut self.sent)
            .with_context(|| self.sent.report())?;
        if let Written::Receipt(receipt) = written
            && let Some((start, end)) = receipt.range
        {
            self.next = end;
            self.appended_bytes += end.since(start);
        }
        self.sent.acknowledged += self.sent.size(body);
        self.sent.unknown = 0;
        self.key.seq += 1;
        Ok(())
    }
}

/// How much of the input took effect: in messages for a JSON stream, otherwise in bytes.
struct Sent {
    json: bool,
    acknowledged: usize,
    /// The size of the current append, once an attempt at it got no response.
    unknown: usize,
}

impl Sent {
    fn size(&self, body: &[u8]) -> usize {
        if self.json { serde_json::from_slice::<Vec<IgnoredAny>>(body).map_or(0, |all| all.len()) } else { body.len() }
    }

    fn report(&self) -> String {
        let unit = if self.json { "messages" } else { "bytes" };
        let appended = match self.acknowledged {
            0 => format!("0 {unit} were appended"),
            count => format!("the first {count} {unit} of the input were appended"),
        };
        match self.unknown {
            0 => appended,
            count => format!("{appended}, and the next {count} may have been; check with `highwater stream head`"),
        }
    }
}

/// Retries one append until its outcome is known.
fn append_with_retry(
    stream: &Stream,
    append: &Append<'_>,
    stream_seq: Option<&str>,
    key: &mut Key,
    sent: &mut Sent,
) -> Result<Written> {
    let begun = Instant::now();
    let mut wait_ms = 0;
    loop {
        let probing = key.seq == PROBE;
        let body = if probing { b"0" } else { append.body };
        let (_, answer) = stream.append_in_order(&Append { body, key: Some(key.clone()), ..*append }, stream_seq);
        if sent.unknown == 0
            && begun.elapsed() <= RETRY_FOR
            && let Some((epoch, seq)) = producer::correction(key, &answer.outcome)
        {
            key.epoch = epoch;
            key.seq = seq;
            continue;
        }
        // A later rejection does not show that an attempt without a response had no effect.
        if matches!(answer.outcome, Outcome::Unknown) && !probing {
            sent.unknown = sent.size(append.body);
        }
        if !is_transient(stream, &answer) || begun.elapsed() > RETRY_FOR {
            return into_result(stream, answer);
        }
        wait_ms = Backoff { min: 25, max: 5_000 }.after(wait_ms);
        std::thread::sleep(Duration::from_millis(wait_ms));
    }
}
