//! `highwater stream copy`: copies a stream's bytes or messages unchanged, also between servers.

use super::append::Appender;
use super::{fetch_head, into_result, is_json, is_transient};
use crate::exit::{self, Status};
use crate::output::{self, Progress};
use anyhow::{Context as _, Result, ensure};
use highwater_api::Code;
use highwater_base::limits::READ_BYTES_MAX;
use highwater_client::{Create, From, Head, Offset, Read, ReadResponse, Stream};
use serde::Serialize;
use std::ops::Range;
use std::time::{Duration, Instant};

/// How long a read is retried, as during a failover.
const RETRY_FOR: Duration = Duration::from_secs(30);
const RETRY_PAUSE: Duration = Duration::from_millis(200);

const BASE_HINT: &str = " (a copy that began after offset 0 needs --offset)";

/// What a copy did.
#[derive(Serialize)]
pub struct Copied {
    copied_bytes: u64,
    next_offset: u64,
    closed: bool,
    /// The source's offset of the copy's first byte.
    #[serde(skip)]
    pub base: Offset,
}

impl Copied {
    pub fn print(&self, destination: &Stream) {
        println!("{} bytes copied; {} ends at {}", self.copied_bytes, destination.url(), self.next_offset);
    }
}

pub fn run(source: &Stream, destination: &Stream, base: Option<Offset>, json: bool) -> Result<()> {
    let announce = |base: Offset| {
        eprintln!(
            "highwater: the copy begins at offset {0}; continue it with --offset {0}. Only a restore copies a snapshot",
            base.0
        );
    };
    let copied = copy(source, destination, base, None, &announce)?;
    if json {
        return output::json(&copied);
    }
    copied.print(destination);
    Ok(())
}

/// Copies the source's current data, or that before `end`. If the destination already holds a prefix of it, the copy
/// resumes from there. `base` is the source's offset of the copy's first byte; `announce` gets it if a new copy's is not 0.
pub fn copy(
    source: &Stream,
    destination: &Stream,
    base: Option<Offset>,
    end: Option<Offset>,
    announce: &dyn Fn(Offset),
) -> Result<Copied> {
    let from = head_until(source, end)?;
    if from.retained > Offset(0) && from.content_type == highwater_sqlite::batch::CONTENT_TYPE {
        let text = "this database cannot be restored without its snapshot; use `highwater db restore` and `db bind`";
        return Err(exit::with(Status::Wrong, text));
    }
    let to = match fetch_head(destination) {
        Err(error) if exit::is(&error, Status::NotFound) => create(destination, &from)?,
        found => found?,
    };
    let base = base.unwrap_or(if to.next == Offset(0) { from.retained } else { Offset(0) });
    let start = Offset(base.0.saturating_add(to.next.0));
    let differs = |text: &str| exit::with(Status::Differs, format!("{} {text}; nothing was copied", destination.url()));
    let hint = if from.retained > base { BASE_HINT } else { "" };
    if start < from.retained {
        let (end, retained) = (start.0, from.retained.0);
        return Err(differs(&format!("ends at offset {end}, but the source retains data only from {retained}{hint}")));
    }
    let shared = from.retained.max(Offset(base.0.saturating_add(to.retained.0)));
    let is_prefix = to.content_type == from.content_type
        && start <= from.next
        && digest(destination, &to, Offset(shared.since(base))..to.next)? == digest(source, &from, shared..start)?;
    if !is_prefix {
        return Err(differs(&format!("holds other data than the start of the source{hint}")));
    }
    if base > Offset(0) && to.next == Offset(0) {
        announce(base);
    }
    // Of two runs that append at the same position, the server rejects the second. It also rejects a lower base.
    let stream_seq = |at: Offset| format!("{:020}:{:020}", base.0, at.0);
    let incomplete = format!("the copy is incomplete; if no other copy is running, run the command again{hint}");
    let mut appender = Appender::new(destination, &to, from.content_type.clone());
    let mut progress = Progress::new("copying");
    let mut at = start;
    while at < from.next {
        let chunk = read(source, &from, at)?;
        appender.append(&chunk.body, false, Some(&stream_seq(at))).with_context(|| incomplete.clone())?;
        at = chunk.next;
        progress.set(at.since(base), from.next.since(base));
    }
    if from.closed && !to.closed {
        appender.append(&[], true, Some(&stream_seq(at)))?;
    }
    Ok(Copied {
        copied_bytes: appender.appended_bytes,
        next_offset: appender.next.0,
        closed: from.closed || to.closed,
        base,
    })
}

/// Writes the source's current data. JSON messages are written as one array per line.
pub fn write(source: &Stream, end: Option<Offset>, out: &mut dyn std::io::Write) -> Result<()> {
    let head = head_until(source, end)?;
    let mut at = head.retained;
    while at < head.next {
        let chunk = read(source, &head, at)?;
        out.write_all(&chunk.body)?;
        if is_json(&head.content_type) {
            out.write_all(b"\n")?;
        }
        at = chunk.next;
    }
    Ok(())
}

/// The offset of the first byte, or JSON message, that cannot be read.
pub fn first_unreadable(source: &Stream) -> Result<Option<Offset>> {
    let head = fetch_head(source)?;
    let mut at = head.retained;
    while at < head.next {
        match read_intact(source, &head, at, head.next.since(at)) {
            Some(chunk) => at = chunk.next,
            None => return Ok(Some(at)),
        }
    }
    Ok(None)
}

/// A read fails whole if any of its bytes is corrupt, so this tries shorter and shorter ones.
fn read_intact(source: &Stream, head: &Head, at: Offset, bytes_max: u64) -> Option<ReadResponse> {
    let first = bytes_max.min(READ_BYTES_MAX);
    let mut lengths = std::iter::successors(Some(first), |bytes| (*bytes > 1).then_some(bytes / 2));
    lengths.find_map(|bytes| {
        let request = Read { bytes_max: Some(bytes), ..read_request(head, at) };
        source.read(&request).1.done().filter(|chunk| chunk.next > at)
    })
}

fn head_until(source: &Stream, end: Option<Offset>) -> Result<Head> {
    let mut head = fetch_head(source)?;
    head.next = end.unwrap_or(head.next);
    head.closed &= end.is_none();
    Ok(head)
}

fn read_request(head: &Head, at: Offset) -> Read {
    Read { from: From::At(at), bytes_max: None, leader: true, incarnation: Some(head.incarnation), wait_ms: None }
}

pub fn create(stream: &Stream, like: &Head) -> Result<Head> {
    let create = Create { content_type: &like.content_type, expiry: like.expiry.clone(), close: false, body: None };
    into_result(stream, stream.create_with(&create).1)?;
    fetch_head(stream)
}

/// A chunk with data. It may reach past `head`'s end if the stream has grown.
fn read(stream: &Stream, head: &Head, at: Offset) -> Result<ReadResponse> {
    let request = read_request(head, at);
    let started = Instant::now();
    loop {
        let (_, answer) = stream.read(&request);
        // The damage may be after the bytes that are wanted.
        if answer.code == Code::StoredBytesDamaged.name()
            && let Some(chunk) = read_intact(stream, head, at, head.next.since(at))
        {
            return Ok(chunk);
        }
        if !is_transient(stream, &answer) || started.elapsed() > RETRY_FOR {
            let chunk = into_result(stream, answer)?;
            ensure!(chunk.next > at, "{}: no data at offset {}", stream.url(), at.0);
            return Ok(chunk);
        }
        std::thread::sleep(RETRY_PAUSE);
    }
}

/// A hash of a range, which does not depend on where responses are cut.
fn digest(stream: &Stream, head: &Head, Range { start, end }: Range<Offset>) -> Result<blake3::Hash> {
    let mut hasher = blake3::Hasher::new();
    let mut progress = Progress::new("comparing");
    let mut at = start;
    while at < end {
        let chunk = read(stream, head, at)?;
        let mut stored = chunk.body.to_vec();
        if is_json(&head.content_type) {
            // `[a,b]` becomes `a,b,`, which has the length of the stored messages.
            stored.remove(0);
            stored.pop();
            stored.push(b',');
        }
        stored.truncate(usize::try_from(end.since(at)).unwrap_or(usize::MAX));
        hasher.update(&stored);
        at = chunk.next;
        progress.set(at.since(start), end.since(start));
    }
    Ok(hasher.finalize())
}
