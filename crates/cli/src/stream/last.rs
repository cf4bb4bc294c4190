//! Finds where the last messages or lines of a stream start, reading little more than those.

use super::{fetch_head, into_result, is_json};
use anyhow::{Context as _, Result};
use highwater_client::{From, Head, Offset, Outcome, Read, Stream};
use serde_json::value::RawValue;
use std::collections::VecDeque;

/// The first guess of their size. It is quadrupled until it is enough.
const WINDOW_BYTES: u64 = 64 << 10;

/// The offset of the last `count` messages of a JSON stream, or of the last `count` lines of any other.
pub fn offset(stream: &Stream, count: usize) -> Result<Offset> {
    let head = fetch_head(stream)?;
    let mut window = WINDOW_BYTES;
    loop {
        let from = Offset(head.next.0.saturating_sub(window)).max(head.retained);
        let starts = last_starts(stream, &head, from, count)?;
        if starts.len() == count {
            return Ok(starts.front().copied().unwrap_or(head.next));
        }
        if from == head.retained {
            return Ok(from);
        }
        window = window.saturating_mul(4);
    }
}

/// Up to `count` offsets after `from` at which a message or line starts, the last ones in order.
fn last_starts(stream: &Stream, head: &Head, mut from: Offset, count: usize) -> Result<VecDeque<Offset>> {
    let mut starts = VecDeque::new();
    while from < head.next {
        let incarnation = Some(head.incarnation);
        let (_, answer) =
            stream.read(&Read { from: From::At(from), bytes_max: None, leader: false, incarnation, wait_ms: None });
        if let Outcome::Refused(rejection) = &answer.outcome
            && rejection.status == 400
        {
            // The guess is inside a message. The server names the next one if that is near.
            let Some(next) = rejection.next.filter(|next| *next > from) else { break };
            from = next;
            continue;
        }
        let chunk = into_result(stream, answer)?;
        let lengths: Vec<usize> = if is_json(&head.content_type) {
            let messages: Vec<&RawValue> = serde_json::from_slice(&chunk.body).context("the response is not JSON")?;
            // A stored message ends with one more byte.
            messages.iter().map(|message| message.get().len() + 1).collect()
        } else {
            chunk
                .body
                .split_inclusive(|byte| *byte == b'\n')
                .filter(|line| line.ends_with(b"\n"))
                .map(<[u8]>::len)
                .collect()
        };
        let mut start = from;
        for length in lengths {
            start = Offset(start.0 + length as u64);
            if start < head.next {
                starts.push_back(start);
            }
            if starts.len() > count {
                starts.pop_front();
            }
        }
        from = if chunk.next > from { chunk.next } else { head.next };
    }
    Ok(starts)
}
