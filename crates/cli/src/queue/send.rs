//! `highwater queue send`.

use super::arguments::Send;
use crate::exit::{self, Status};
use crate::output;
use anyhow::{Result, anyhow};
use highwater_client::queue::{Body, NewMessage, Queues};
use highwater_queue::limits::{BATCH_MAX, MESSAGE_BYTES_MAX};
use std::io::{BufRead as _, BufReader, Read, Write as _, stdin, stdout};

/// Enough to tell that a message is too large, even after a byte order mark and a line ending are removed.
const READ_BYTES_MAX: u64 = MESSAGE_BYTES_MAX as u64 + 8;

pub fn run(send: Send, queues: &Queues, json: bool) -> Result<()> {
    let plain = |body: Vec<u8>| NewMessage {
        body: Body::new(body),
        key: send.dedup_key.clone(),
        group: send.group.clone(),
        priority: send.priority,
        delay_seconds: send.delay_seconds,
        ttl_seconds: send.ttl_seconds,
        attributes: send.attribute.iter().cloned().collect(),
    };
    let message = |body| match &send.unique_key {
        Some(key) if send.follow_up => plain(body).with_unique_key(key).with_follow_up(),
        Some(key) => plain(body).with_unique_key(key),
        None => plain(body),
    };
    let mut count = 0;
    let mut flush = |bodies: Vec<Vec<u8>>| {
        if bodies.iter().any(|body| body.len() > MESSAGE_BYTES_MAX) {
            return Err(exit::with(Status::Wrong, format!("a message holds at most {MESSAGE_BYTES_MAX} bytes")));
        }
        let sent = queues.send(&send.name, &Vec::from_iter(bodies.into_iter().map(message)));
        let sent = sent.map_err(|error| super::mistakes::explain_swap(error, queues, send.body.as_deref()))?;
        count += sent.len();
        sent.iter().try_for_each(|sent| if json { output::json(sent) } else { Ok(writeln!(stdout(), "{}", sent.id)?) })
    };
    if send.lines {
        let result = lines(send.attribute.iter().map(|(name, value)| name.len() + value.len()).sum(), flush);
        // A new error, so that the exit status does not claim that nothing was done.
        return result
            .map_err(|error| if count == 0 { error } else { anyhow!("after {count} messages were sent: {error:#}") });
    }
    let mut body = send.body.clone().unwrap_or_default().into_encoded_bytes();
    if send.body.is_none() {
        stdin().take(READ_BYTES_MAX).read_to_end(&mut body)?;
    }
    flush(vec![body])
}

/// Turns each carriage return into a line feed. CRLF then leaves an empty line, which is skipped like any other.
struct LineFeeds<R>(R);

impl<R: Read> Read for LineFeeds<R> {
    fn read(&mut self, buffer: &mut [u8]) -> std::io::Result<usize> {
        let count = self.0.read(buffer)?;
        for byte in buffer[..count].iter_mut().filter(|byte| **byte == b'\r') {
            *byte = b'\n';
        }
        Ok(count)
    }
}

/// Sends each line of standard input as a message. A batch takes only lines that have already arrived, so that a slow
/// pipe delays none.
fn lines(attribute_bytes: usize, mut flush: impl FnMut(Vec<Vec<u8>>) -> Result<()>) -> Result<()> {
    let (mut input, mut batch) =
        (BufReader::with_capacity(256 << 10, LineFeeds(crate::input::text(stdin())?)), Vec::<Vec<u8>>::new());
    loop {
        let mut line = Vec::new();
        if input.by_ref().take(READ_BYTES_MAX).read_until(b'\n', &mut line)? == 0 {
            return Ok(());
        }
        line.pop_if(|byte| *byte == b'\n');
        let line = line.strip_prefix("\u{feff}".as_bytes()).unwrap_or(&line);
        if !line.is_empty() {
            batch.push(line.to_vec());
        }
        let bytes: usize = batch.iter().map(|body| body.len() + attribute_bytes).sum();
        let next = input.buffer().iter().position(|byte| *byte == b'\n');
        let fits =
            batch.len() < BATCH_MAX && next.is_some_and(|next| bytes + next + attribute_bytes <= MESSAGE_BYTES_MAX);
        if !fits && !batch.is_empty() {
            flush(std::mem::take(&mut batch))?;
        }
    }
}
