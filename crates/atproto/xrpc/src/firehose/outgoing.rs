//! A subscriber socket's write queue.

use super::message::{self, Kind};
use bytes::{Bytes, BytesMut};
use std::collections::VecDeque;

/// Messages up to this size are coalesced, because a copy is cheaper than a write. Larger ones are written from the
/// shared buffer.
const COPIED_BYTES_MAX: usize = 8 << 10;
/// Coalescing stops once a socket's buffer reaches this size.
const COALESCED_BYTES_MAX: usize = 64 << 10;

/// Bytes for one write, and whether they end at a message boundary.
#[derive(Debug)]
struct Chunk {
    bytes: Bytes,
    ends_message: bool,
}

/// The write queue. Pings and pongs go ahead of messages that have not started.
#[derive(Debug, Default)]
pub struct Outgoing {
    chunks: VecDeque<Chunk>,
    /// Messages not yet turned into chunks. Their buffers are shared with other subscribers.
    frames: VecDeque<Bytes>,
    /// Whether a message is partly written.
    is_mid_message: bool,
    pong: Option<Bytes>,
    ping: bool,
}

impl Outgoing {
    /// Whether nothing is queued.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.wants_messages() && self.pong.is_none() && !self.ping
    }

    /// Whether no data message is queued. A ping or pong may be.
    #[must_use]
    pub fn wants_messages(&self) -> bool {
        self.chunks.is_empty() && self.frames.is_empty()
    }

    /// Queues binary messages.
    pub fn messages(&mut self, frames: impl IntoIterator<Item = Bytes>) {
        self.frames.extend(frames);
    }

    /// Prepares the next write by coalescing small messages. It copies only one write's worth, so a stalled
    /// subscriber's backlog stays in shared buffers.
    fn prepare(&mut self) {
        let mut coalesced = BytesMut::new();
        while coalesced.len() < COALESCED_BYTES_MAX
            && let Some(frame) =
                self.frames.pop_front_if(|frame| coalesced.is_empty() || frame.len() <= COPIED_BYTES_MAX)
        {
            let header = message::header(Kind::Binary, frame.len());
            if frame.len() > COPIED_BYTES_MAX {
                self.push(header.into(), false);
                self.push(frame, true);
                return;
            }
            coalesced.extend_from_slice(&header);
            coalesced.extend_from_slice(&frame);
        }
        self.push(coalesced.freeze(), true);
    }

    fn push(&mut self, bytes: Bytes, ends_message: bool) {
        if !bytes.is_empty() {
            self.chunks.push_back(Chunk { bytes, ends_message });
        }
    }

    /// Queues a pong. Only the latest ping gets one, as the protocol permits.
    pub fn pong(&mut self, payload: &[u8]) {
        self.pong = Some(message::short(Kind::Pong, payload));
    }

    /// Queues a ping unless one is queued.
    pub fn ping(&mut self) {
        self.ping = true;
    }

    /// Drops the messages that have not started, then queues `last` and a close frame.
    pub fn close(&mut self, last: Option<Bytes>, code: u16, reason: &str) {
        let begun = if self.is_mid_message {
            self.chunks.iter().position(|chunk| chunk.ends_message).map_or(0, |end| end + 1)
        } else {
            0
        };
        self.chunks.truncate(begun);
        self.frames.clear();
        self.pong = None;
        self.ping = false;
        self.messages(last);
        self.prepare();
        self.push(message::close(code, reason), true);
    }

    /// The next bytes to write.
    pub fn next(&mut self) -> Option<&[u8]> {
        if self.chunks.is_empty() {
            self.prepare();
        }
        if !self.is_mid_message {
            if std::mem::take(&mut self.ping) {
                self.chunks.push_front(Chunk { bytes: message::short(Kind::Ping, b""), ends_message: true });
            }
            if let Some(bytes) = self.pong.take() {
                self.chunks.push_front(Chunk { bytes, ends_message: true });
            }
        }
        self.chunks.front().map(|chunk| chunk.bytes.as_ref())
    }

    /// Advances past `bytes` written bytes.
    pub fn wrote(&mut self, bytes: usize) {
        let Some(front) = self.chunks.front_mut() else { return };
        let bytes = bytes.min(front.bytes.len());
        drop(front.bytes.split_to(bytes));
        let done = front.bytes.is_empty();
        self.is_mid_message = !(done && front.ends_message);
        if done {
            self.chunks.pop_front();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Drains the queue, `step` bytes at a time.
    fn written(outgoing: &mut Outgoing, step: usize) -> Vec<u8> {
        let mut out = Vec::new();
        while let Some(next) = outgoing.next() {
            let now = next.len().min(step);
            out.extend_from_slice(&next[..now]);
            outgoing.wrote(now);
        }
        out
    }

    fn encoded(frames: &[Bytes]) -> Vec<u8> {
        frames.iter().flat_map(|frame| [message::header(Kind::Binary, frame.len()), frame.to_vec()].concat()).collect()
    }

    #[test]
    fn messages_stay_ordered_and_large_ones_are_not_copied() {
        let sizes = [1, 100, 70_000, 8 << 10, (8 << 10) + 1, 0, 5];
        let frames: Vec<Bytes> = (0u8..).zip(sizes).map(|(byte, size)| vec![byte; size].into()).collect();
        for step in [1, 10, 1_000, usize::MAX] {
            let mut outgoing = Outgoing::default();
            outgoing.messages(frames.clone());
            assert_eq!(written(&mut outgoing, step), encoded(&frames), "steps of {step}");
            assert!(outgoing.is_empty());
        }
        let mut outgoing = Outgoing::default();
        outgoing.messages([frames[2].clone()]);
        outgoing.next();
        assert!(outgoing.chunks.iter().any(|chunk| chunk.bytes.as_ptr() == frames[2].as_ptr()), "its bytes are shared");
    }

    /// Regression: each stalled subscriber had its own copy of its backlog, 400 MB for 500 of them.
    #[test]
    fn only_the_next_write_is_copied() {
        let frame: Bytes = vec![7; 1_000].into();
        let mut outgoing = Outgoing::default();
        outgoing.messages(vec![frame.clone(); 1_000]);
        let first = outgoing.next().expect("a chunk").len();
        assert!((COALESCED_BYTES_MAX..COALESCED_BYTES_MAX + 2_000).contains(&first), "{first}");
        assert_eq!(outgoing.chunks.len(), 1);
        assert!(outgoing.frames.iter().all(|waiting| waiting.as_ptr() == frame.as_ptr()));
    }

    /// A pong queued after a long replay would arrive after the client had timed out.
    #[test]
    fn pong_is_sent_at_the_next_message_boundary() {
        let large: Bytes = vec![7; 100_000].into();
        let mut outgoing = Outgoing::default();
        outgoing.messages([large.clone(), large.clone()]);
        let mut out = outgoing.next().expect("the header").to_vec();
        outgoing.wrote(out.len());
        out.extend_from_slice(&outgoing.next().expect("the message")[..10]);
        outgoing.wrote(10);
        outgoing.pong(b"first");
        outgoing.pong(b"there");
        outgoing.ping();
        out.extend(written(&mut outgoing, 4_096));
        let pong = message::short(Kind::Pong, b"there");
        let ping = message::short(Kind::Ping, b"");
        let expected = [encoded(std::slice::from_ref(&large)).as_slice(), &pong, &ping, &encoded(&[large])].concat();
        assert!(out == expected);
    }

    #[test]
    fn close_follows_the_current_message_and_drops_the_rest() {
        let large: Bytes = vec![7; 100_000].into();
        let mut outgoing = Outgoing::default();
        outgoing.messages([large.clone(), large.clone()]);
        let mut out = outgoing.next().expect("the header")[..1].to_vec();
        outgoing.wrote(1);
        outgoing.ping();
        outgoing.close(Some(Bytes::from_static(b"why")), 1008, "slow");
        out.extend(written(&mut outgoing, 1_000));
        let expected = [encoded(&[large, Bytes::from_static(b"why")]), message::close(1008, "slow").to_vec()].concat();
        assert!(out == expected);
        let mut fresh = Outgoing::default();
        fresh.messages([Bytes::from_static(b"never")]);
        fresh.close(None, 1001, "");
        assert_eq!(written(&mut fresh, 9), message::close(1001, "").to_vec());
    }
}
