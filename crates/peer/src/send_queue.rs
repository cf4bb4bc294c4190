//! Decides in which order a connection's frames are sent. It does no I/O, so the simulator uses it too.
//!
//! *Urgent* frames go first. Every other frame belongs to a *flow*, such as one partition's log or one call. A flow's
//! frames keep their order, and the flows take turns, one fragment each.

use crate::compression::{Compressor, PLAIN_BYTES_MAX};
use crate::framing::{
    FRAGMENT_BYTES, FRAGMENTS_VERSION, FRAME_BYTES_MAX, INCOMPLETE_BYTES_MAX, write_compressed, write_fragment,
    write_length,
};
use bytes::Bytes;
use std::collections::{BTreeMap, VecDeque};

/// Frames of idle flows count as urgent while no more than this is urgent, so that they can share one write.
const URGENT_BYTES: usize = 64 << 10;

/// Bytes of flows in one write. An urgent frame may have to wait for them.
const CHUNK_BYTES: usize = 2 * FRAGMENT_BYTES;

/// A flow, and the whole queue, take no further frame from these sizes on.
const FLOW_BYTES_MAX: usize = 32 << 20;
const QUEUE_BYTES_MAX: usize = 128 << 20;

/// Frames up to this size may exceed those limits, so that heartbeats and small writes outlast bulk data.
const SMALL_BYTES: usize = URGENT_BYTES;

/// Only so many large frames are begun at once. More would finish no sooner, and each takes its receiver's memory.
const LARGE_BYTES: usize = 1 << 20;
const LARGE_FRAMES_MAX: usize = 2;

const _: () = assert!(QUEUE_BYTES_MAX + 2 * FRAME_BYTES_MAX <= INCOMPLETE_BYTES_MAX);

/// A frame in two parts, so that a large body can be shared between connections.
struct Frame {
    head: Bytes,
    body: Bytes,
}

impl Frame {
    fn len(&self) -> usize {
        self.head.len() + self.body.len()
    }

    /// Up to a fragment's bytes from `offset` on, all of one part.
    fn fragment(&self, offset: usize) -> &[u8] {
        let rest =
            offset.checked_sub(self.head.len()).map_or_else(|| &self.head[offset..], |offset| &self.body[offset..]);
        &rest[..rest.len().min(FRAGMENT_BYTES)]
    }
}

#[derive(Default)]
struct Flow {
    frames: VecDeque<Frame>,
    bytes: usize,
    /// How much of the first frame was sent.
    offset: usize,
}

struct Urgent {
    frame: Bytes,
    is_repetitive: bool,
}

/// The frames that wait for one connection.
#[derive(Default)]
pub struct SendQueue {
    urgent: VecDeque<Urgent>,
    compressor: Option<Compressor>,
    urgent_bytes: usize,
    flows: BTreeMap<u64, Flow>,
    /// Each flow once, the next one first.
    turns: VecDeque<u64>,
    flow_bytes: usize,
    large_begun: usize,
    /// A frame without fragments is partly sent, so nothing can pass it.
    is_inside_frame: bool,
    pub(crate) totals: Totals,
}

/// Counters that outlast a connection.
#[derive(Default, Clone, Copy)]
pub(crate) struct Totals {
    pub accepted_bytes: u64,
    pub dropped_frames: u64,
    pub fragments: u64,
}

impl SendQueue {
    /// Whether nothing waits.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.urgent.is_empty() && self.turns.is_empty()
    }

    pub(crate) fn clear(&mut self) {
        *self = Self { totals: self.totals, ..Self::default() };
    }

    /// Whether `bytes` of a flow may go into an urgent frame, without passing that flow or delaying the others.
    #[must_use]
    pub fn may_hurry(&self, flow: u64, bytes: usize) -> bool {
        self.urgent_bytes + bytes <= URGENT_BYTES && !self.flows.contains_key(&flow)
    }

    /// Queues a frame that passes all flows. `false` means that it will never be sent.
    pub fn push_urgent(&mut self, frame: Bytes) -> bool {
        self.add_urgent(frame, false)
    }

    /// As [`Self::push_urgent`], for a frame that mostly repeats earlier ones. It is compressed, so it must hold no
    /// secret.
    pub fn push_repetitive(&mut self, frame: Bytes) -> bool {
        let is_repetitive = (1..=PLAIN_BYTES_MAX).contains(&frame.len());
        self.add_urgent(frame, is_repetitive)
    }

    fn add_urgent(&mut self, frame: Bytes, is_repetitive: bool) -> bool {
        if !self.admit(frame.len(), self.urgent_bytes < FLOW_BYTES_MAX) {
            return false;
        }
        self.urgent_bytes += frame.len();
        self.urgent.push_back(Urgent { frame, is_repetitive });
        true
    }

    /// Queues a frame after the earlier ones of its flow. `false` means that it will never be sent.
    pub fn push(&mut self, flow: u64, frame: Bytes) -> bool {
        if self.may_hurry(flow, frame.len()) {
            return self.push_urgent(frame);
        }
        self.add_to_flow(flow, Frame { head: Bytes::new(), body: frame })
    }

    /// As [`Self::push`], for the frame that `head` and `body` make up. A large body is not copied.
    pub fn push_parts(&mut self, flow: u64, head: Bytes, body: Bytes) -> bool {
        if body.len() <= SMALL_BYTES {
            return self.push(flow, [head, body].concat().into());
        }
        self.add_to_flow(flow, Frame { head, body })
    }

    fn add_to_flow(&mut self, flow: u64, frame: Frame) -> bool {
        let reserve = if frame.len() <= SMALL_BYTES { FRAME_BYTES_MAX } else { 0 };
        let own_bytes = self.flows.get(&flow).map_or(0, |queued| queued.bytes);
        if !self.admit(frame.len(), own_bytes < FLOW_BYTES_MAX + reserve && self.flow_bytes < QUEUE_BYTES_MAX + reserve)
        {
            return false;
        }
        let queued = self.flows.entry(flow).or_default();
        if queued.frames.is_empty() {
            self.turns.push_back(flow);
        }
        self.flow_bytes += frame.len();
        queued.bytes += frame.len();
        queued.frames.push_back(frame);
        true
    }

    fn admit(&mut self, bytes: usize, has_space: bool) -> bool {
        let is_admitted = has_space && bytes <= FRAME_BYTES_MAX;
        if is_admitted {
            self.totals.accepted_bytes += bytes as u64;
        } else {
            self.totals.dropped_frames += 1;
        }
        is_admitted
    }

    /// Appends the bytes of the next write to a peer of this protocol version.
    pub fn take_chunk(&mut self, version: u16, out: &mut Vec<u8>) {
        let mut flow_bytes = 0;
        loop {
            if !self.is_inside_frame {
                for Urgent { frame, is_repetitive } in self.urgent.drain(..) {
                    if is_repetitive && version >= FRAGMENTS_VERSION {
                        write_compressed(out, &self.compressor.get_or_insert_with(Compressor::new).compress(&frame));
                    } else {
                        write_length(out, frame.len());
                        out.extend_from_slice(&frame);
                    }
                }
                self.urgent_bytes = 0;
            }
            let Some(flow) = self.turns.pop_front_if(|_| flow_bytes < CHUNK_BYTES) else { return };
            flow_bytes += self.take_turn(flow, version >= FRAGMENTS_VERSION, out);
        }
    }

    /// Returns how many bytes of the flow it sent.
    fn take_turn(&mut self, flow: u64, has_fragments: bool, out: &mut Vec<u8>) -> usize {
        let queued = self.flows.get_mut(&flow).expect("a flow with a turn has frames");
        let frame = &queued.frames[0];
        let is_large = frame.len() > LARGE_BYTES;
        if is_large && queued.offset == 0 {
            if self.large_begun == LARGE_FRAMES_MAX {
                self.turns.push_back(flow);
                return 0;
            }
            self.large_begun += 1;
        }
        let part = frame.fragment(queued.offset);
        let sent = part.len();
        if has_fragments && sent < frame.len() {
            write_fragment(out, flow, frame.len(), part);
            self.totals.fragments += 1;
        } else {
            if queued.offset == 0 {
                write_length(out, frame.len());
            }
            out.extend_from_slice(part);
        }
        queued.offset += sent;
        if queued.offset == frame.len() {
            self.large_begun -= usize::from(is_large);
            self.flow_bytes -= frame.len();
            queued.bytes -= frame.len();
            queued.offset = 0;
            queued.frames.pop_front();
        }
        self.is_inside_frame = !has_fragments && queued.offset > 0;
        if queued.frames.is_empty() {
            self.flows.remove(&flow);
        } else if self.is_inside_frame {
            self.turns.push_front(flow);
        } else {
            self.turns.push_back(flow);
        }
        sent
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::framing::FrameReader;
    use highwater_base::Random as _;
    use highwater_base::random::SplitMix;

    fn transfer(queue: &mut SendQueue, reader: &mut FrameReader, version: u16) -> Vec<Bytes> {
        let mut chunk = Vec::new();
        queue.take_chunk(version, &mut chunk);
        reader.extend(&chunk);
        reader.take_frames().expect("valid frames")
    }

    #[test]
    fn a_frame_in_two_parts_arrives_as_one() {
        for (version, length) in [(7, 100), (7, 100_000), (8, 100), (8, 100_000)] {
            let (mut queue, mut reader, mut frames) = (SendQueue::default(), FrameReader::default(), Vec::new());
            let (head, body) = (Bytes::from("head"), Bytes::from_iter((0..length).map(|byte: u32| byte as u8)));
            assert!(queue.push_parts(1, head.clone(), body.clone()));
            while !queue.is_empty() {
                frames.extend(transfer(&mut queue, &mut reader, version));
            }
            assert_eq!(frames, [[head, body].concat()]);
        }
    }

    #[test]
    fn every_flow_arrives_whole_and_in_order() {
        for seed in 0..20 {
            let version = 7 + seed as u16 % 2;
            let mut random = SplitMix::new(seed);
            let (mut queue, mut reader) = (SendQueue::default(), FrameReader::default());
            let (mut sent, mut received) = (Vec::new(), Vec::new());
            while sent.len() < 60 || !queue.is_empty() {
                if sent.len() < 60 && random.below(3) == 0 {
                    let flow = random.below(5);
                    let length = [1, 900, FRAGMENT_BYTES, 50_000, LARGE_BYTES][random.below(5) as usize];
                    let mut frame = vec![sent.len() as u8; length + random.below(2) as usize];
                    frame[0] = flow as u8;
                    sent.push(Bytes::from(frame.clone()));
                    assert!(queue.push(flow, frame.into()));
                } else {
                    received.extend(transfer(&mut queue, &mut reader, version));
                }
            }
            sent.sort_by_key(|frame| frame[0]);
            received.sort_by_key(|frame| frame[0]);
            assert!(sent == received, "seed {seed}");
            assert_eq!(reader.fragments > 0, version == 8, "an older peer cannot read fragments");
        }
    }

    #[test]
    fn small_frames_pass_a_full_queue() {
        let (mut queue, mut reader) = (SendQueue::default(), FrameReader::default());
        let large = Bytes::from(vec![0; 32 << 20]);
        assert_eq!((0..9).filter(|flow| queue.push(*flow, large.clone())).count(), 4);
        assert!(transfer(&mut queue, &mut reader, 8).is_empty());
        assert!(
            queue.push_urgent("heartbeat".into()) && queue.push(9, "write".into()) && queue.push(0, "later".into())
        );
        assert_eq!(transfer(&mut queue, &mut reader, 8), ["heartbeat", "write"]);
    }

    #[test]
    fn repetitive_frames_shrink_only_for_a_peer_that_can_read_them() {
        let mut random = SplitMix::new(1);
        let mut report = Vec::from_iter((0..2_000).map(|_| random.next_u64() as u8));
        for (version, expected) in [(7, 2_004..2_005), (8, 1..100)] {
            let (mut queue, mut reader, mut sent) = (SendQueue::default(), FrameReader::default(), 0);
            for clock in 0..1_000 {
                report[9] = clock as u8;
                let mut chunk = Vec::new();
                assert!(queue.push_repetitive(report.clone().into()));
                queue.take_chunk(version, &mut chunk);
                sent += chunk.len();
                reader.extend(&chunk);
                assert!(reader.take_frames().expect("valid frames") == [&report]);
            }
            assert!(expected.contains(&(sent / 1_000)), "version {version}: {sent}");
        }
    }

    #[test]
    fn compressed_frames_keep_their_meaning() {
        // A zstd header and a raw block, a plain frame, and a run-length block of the same stream.
        let mut reader = FrameReader::default();
        reader.extend(b"\x0b\0\0\x40\x28\xb5\x2f\xfd\0\x40\x10\0\0hi\x01\0\0\0-\x04\0\0\x40\x1a\0\0x");
        assert_eq!(reader.take_frames().expect("valid frames"), ["hi", "-", "xxx"]);
    }

    #[test]
    fn fragments_keep_their_bytes() {
        let golden = include_bytes!("../golden/fragments-8.bin");
        let large = Bytes::from(vec![7; URGENT_BYTES + 1]);
        let (mut queue, mut bytes) = (SendQueue::default(), Vec::new());
        queue.push(5, large.clone());
        queue.take_chunk(8, &mut bytes);
        queue.push_urgent("hi".into());
        while !queue.is_empty() {
            queue.take_chunk(8, &mut bytes);
        }
        assert!(bytes == golden);
        let mut reader = FrameReader::default();
        reader.extend(golden);
        assert!(reader.take_frames().expect("valid frames") == ["hi".into(), large]);
    }
}
