//! Limits the bytes that a leader has in flight to each follower.
//!
//! `raft` counts only messages, and repeats a probe with its entries after every heartbeat. Heartbeats pass data on the
//! way to a follower, so on a slow link it would queue one large entry again and again.

use super::Group;
use highwater_base::NodeId;
use raft::ProgressState;
use raft::eraftpb::{Message, MessageType};
use std::collections::VecDeque;

pub(super) const MESSAGES_MAX: usize = 32;
pub(super) const MESSAGE_BYTES: usize = 256 << 10;

/// Only messages with a single larger entry can fill this before they reach `MESSAGES_MAX`.
const WINDOW_BYTES: usize = MESSAGES_MAX * MESSAGE_BYTES;

/// Appends up to this size are not counted, and may be repeated as probes.
const SMALL_BYTES: usize = 4 << 10;

/// The unconfirmed appends to one follower.
#[derive(Default)]
pub(super) struct Window {
    appends: VecDeque<Sent>,
    is_full: bool,
}

struct Sent {
    last_index: u64,
    bytes: usize,
}

impl Group {
    /// Whether an append of at least `bytes` is on its way to a follower, or about to leave.
    #[must_use]
    pub fn is_sending(&self, follower: NodeId, bytes: usize) -> bool {
        let is_large = |message: &Message| message.entries.iter().any(|entry| entry.data.len() >= bytes);
        let window = self.windows.get(&follower.0);
        window.is_some_and(|window| window.appends.iter().any(|sent| sent.bytes >= bytes))
            || self.raw.raft.msgs.iter().any(|message| message.to == follower.0 && is_large(message))
    }

    /// Makes followers that lag wait for entries of more than `bytes`, until this is called again.
    pub fn limit_catch_up(&mut self, bytes: u64) {
        self.raw.mut_store().read_bytes_max = bytes;
    }

    /// Counts an outgoing append, or takes the entries out of a large probe.
    pub(super) fn limit_append(&mut self, message: &mut Message) {
        let bytes: usize = message.entries.iter().map(|entry| entry.data.len()).sum();
        if bytes <= SMALL_BYTES {
            return;
        }
        if self.raw.raft.prs().get(message.to).is_some_and(|progress| progress.state == ProgressState::Replicate) {
            let last_index = message.index + message.entries.len() as u64;
            self.windows.entry(message.to).or_default().appends.push_back(Sent { last_index, bytes });
            self.update_window(message.to);
        } else {
            message.entries.clear();
        }
    }

    /// Forgets appends that are confirmed or given up, and pauses or resumes. Returns whether it resumed.
    pub(super) fn update_window(&mut self, follower: u64) -> bool {
        let Some(window) = self.windows.get_mut(&follower) else { return false };
        let progress = self.raw.raft.prs().get(follower).filter(|progress| progress.state == ProgressState::Replicate);
        window.appends.retain(|sent| progress.is_some_and(|progress| sent.last_index > progress.matched));
        let is_full = window.appends.iter().map(|sent| sent.bytes).sum::<usize>() >= WINDOW_BYTES;
        let was_full = std::mem::replace(&mut window.is_full, is_full);
        if window.appends.is_empty() {
            self.windows.remove(&follower);
        }
        self.raw.raft.adjust_max_inflight_msgs(follower, if is_full { 0 } else { MESSAGES_MAX });
        was_full && !is_full
    }

    /// Runs on the leader after it has taken a response of its term. `accepted` is the index that it confirms.
    pub(super) fn continue_appends(&mut self, follower: u64, kind: MessageType, accepted: Option<u64>) {
        let has_resumed = self.update_window(follower);
        let raft = &mut self.raw.raft;
        let Some(progress) = raft.mut_prs().get_mut(follower) else { return };
        // `raft` ends a probe only if it confirms something new, which one without entries may not.
        let ends_probe = progress.state == ProgressState::Probe && accepted == Some(progress.matched);
        if ends_probe {
            progress.become_replicate();
        }
        let index = progress.next_idx - 1;
        let is_full = self.windows.get(&follower).is_some_and(|window| window.is_full);
        if (has_resumed || ends_probe) && index < raft.raft_log.last_index() {
            raft.send_append(follower);
        } else if is_full && kind == MessageType::MsgHeartbeatResponse {
            self.check_for_loss(follower, index);
        }
    }

    /// Sends an empty append after those in flight. The follower rejects it if they were lost.
    fn check_for_loss(&mut self, to: u64, index: u64) {
        let raft = &mut self.raw.raft;
        let Some(log_term) = raft.raft_log.term(index).ok().filter(|term| *term != 0) else {
            // The entry was compacted. A probe leads to a snapshot.
            return self.raw.report_unreachable(to);
        };
        let commit = raft.raft_log.committed;
        let mut append = Message { to, from: raft.id, term: raft.term, index, log_term, commit, ..Message::default() };
        append.set_msg_type(MessageType::MsgAppend);
        raft.msgs.push(append);
    }
}
