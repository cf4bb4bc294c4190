//! Numbers the entries that precede a checkpoint in the WAL, so that a restarted node can still send them to a replica
//! that lags.
//!
//! An entry's frame does not hold its index, and the frame that began the numbering may be released. So the oldest
//! entries are counted back from a known one, but only across frames that cannot have replaced a tail of the log.

use super::journal::{FRAME_ENTRY, FRAME_HARD_STATE, FRAME_INDEX, Stored};
use highwater_base::codec::Reader;
use highwater_consensus::{Entry, HardState};
use highwater_wal::{Location, ReplayedFrame};

#[derive(Clone, Copy)]
enum Content {
    HardState { term: u64 },
    Index(u64),
    Entry { term: u64, location: Location },
}

impl Content {
    /// The order in which the frames of one position are written.
    fn rank(self) -> u8 {
        match self {
            Self::HardState { .. } => 0,
            Self::Index(_) => 1,
            Self::Entry { .. } => 2,
        }
    }
}

/// The frames up to the position at which replay begins.
#[derive(Default)]
pub(super) struct EarlierFrames {
    frames: Vec<(u64, Content)>,
    has_invalid_frame: bool,
}

/// Consecutive entries, each with its term.
#[derive(Default)]
struct Run {
    entries: Vec<(u64, Stored)>,
    first_index: Option<u64>,
}

impl Run {
    /// Makes `index` the next one. `is_continued` says that no entry can have been replaced.
    fn seek(&mut self, index: u64, is_continued: bool) {
        let length = self.entries.len() as u64;
        let first = self.first_index.or(index.checked_sub(length).filter(|_| is_continued));
        let kept = first.and_then(|first| index.checked_sub(first)).filter(|kept| *kept <= length).unwrap_or(0);
        self.entries.truncate(kept as usize);
        self.first_index = Some(index - kept);
    }
}

impl EarlierFrames {
    pub fn add(&mut self, frame: &ReplayedFrame) {
        let (payload, location) = (frame.payload.clone(), frame.location);
        let content = match frame.kind {
            FRAME_HARD_STATE => HardState::decode(payload).map(|state| Content::HardState { term: state.term }),
            FRAME_INDEX => Reader::new(payload).u64().map(Content::Index),
            FRAME_ENTRY => Entry::decode(1, payload).map(|entry| Content::Entry { term: entry.term, location }),
            _ => return,
        };
        self.has_invalid_frame |= content.is_err();
        self.frames.extend(content.map(|content| (frame.position, content)));
    }

    /// The entries that end with `last_index`, the last one of a checkpoint whose replay begins at `start`.
    pub fn into_entries(mut self, start: u64, last_index: u64) -> Vec<(u64, Stored)> {
        // A frame that the WAL copied to a newer segment comes late, and perhaps twice. The copy counts.
        self.frames.reverse();
        self.frames.sort_by_key(|(position, content)| (*position, content.rank()));
        self.frames.dedup_by_key(|(position, content)| (*position, content.rank()));
        let mut run = Run::default();
        let (mut end, mut stated_index, mut has_new_term) = (0, None, false);
        for (position, content) in self.frames {
            if position > end {
                run = Run::default();
            }
            end = position + 1;
            let last_term = run.entries.last().map(|(term, _)| *term);
            match content {
                Content::HardState { term } => has_new_term |= last_term != Some(term),
                Content::Index(index) => stated_index = Some(index),
                Content::Entry { term, location } => {
                    // Only another term's leader replaces entries.
                    if let Some(index) = stated_index.take() {
                        run.seek(index, last_term == Some(term) && !has_new_term);
                    }
                    has_new_term = false;
                    if position < start {
                        run.entries.push((term, Stored { position, location }));
                    }
                }
            }
        }
        let ends_at_checkpoint = run.first_index.is_none_or(|first| first + run.entries.len() as u64 == last_index + 1);
        let is_usable = ends_at_checkpoint && end >= start && !self.has_invalid_frame;
        if is_usable && (run.entries.len() as u64) < last_index { run.entries } else { Vec::new() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use highwater_base::Random as _;
    use highwater_base::random::SplitMix;

    /// Writes a random log as `Journal` does. Returns its frames, and the position of each entry from index 2 on.
    fn random_log(random: &mut SplitMix, has_elections: bool) -> (Vec<(u64, Content)>, Vec<u64>) {
        let (mut frames, mut log) = (Vec::new(), Vec::new());
        let (mut term, mut next_index, mut may_replace) = (1, Some(2), false);
        for position in 2..40 {
            let is_election = has_elections && random.below(6) == 0;
            term += u64::from(is_election);
            may_replace |= is_election;
            if is_election || random.below(3) == 0 {
                frames.push((position, Content::HardState { term }));
                if position < 39 && random.below(2) == 0 {
                    next_index = None;
                    continue;
                }
            }
            if std::mem::take(&mut may_replace) {
                log.truncate(log.len().saturating_sub(random.below(4) as usize));
            }
            let index = log.len() as u64 + 2;
            if next_index.replace(index + 1) != Some(index) {
                frames.push((position, Content::Index(index)));
            }
            frames.push((position, Content::Entry { term, location: Location { segment: 0, offset: 0, length: 0 } }));
            log.push(position);
        }
        (frames, log)
    }

    #[test]
    fn entries_get_their_own_index_or_are_left_out() {
        for seed in 0..2_000 {
            let (mut random, has_elections) = (SplitMix::new(seed), seed % 4 > 0);
            let (mut frames, log) = random_log(&mut random, has_elections);
            let applied = random.below(log.len() as u64 + 1) as usize;
            let start = log.get(applied).copied().unwrap_or(40);
            let released = random.below(start);
            frames.retain(|(position, _)| (released..=start).contains(position));
            frames.extend_from_within(..random.below(frames.len() as u64) as usize);
            let entries = EarlierFrames { frames, has_invalid_frame: false }.into_entries(start, applied as u64 + 1);
            let found = Vec::from_iter(entries.iter().map(|(_, stored)| stored.position));
            assert!(log[..applied].ends_with(&found), "seed {seed}: {found:?} in {log:?}");
            let kept = log[..applied].iter().filter(|position| **position >= released).count();
            assert!(has_elections || found.len() == kept, "seed {seed}");
        }
    }
}
